//! `ringfence cluster wait`: returns once the cluster, or one broker, is in sync.

use std::time::{Duration, Instant};

use clap::Args;
use ringfence_client::{Client, ClientError, ClusterView};
use ringfence_core::metadata::unreached::UnreachedBrokers;
use ringfence_core::settings::units;
use ringfence_protocol::health::Impact;
use ringfence_protocol::native::{NodeId, PartitionStatus};
use serde_json::json;

use super::{REQUEST_TIMEOUT, names};
use crate::cli::Remote;
use crate::cli::output::{self, CliError, line};
use ringfence_server::partition_state::{State, is_moving, out_of_sync, state};

const POLL: Duration = Duration::from_millis(250);
/// Each poll makes every shard list its partitions, so a large cluster is asked less often.
const POLL_PER_PARTITION: Duration = Duration::from_micros(100);
const REPORT_EVERY: Duration = Duration::from_secs(2);

/// Wait until all replicas are in sync, as between the steps of a rolling restart
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence cluster wait
  ringfence cluster wait --broker 2 --timeout 10m

It returns when the cluster can fail over, and every partition has a leader, a full ISR and no running move.
With --broker it returns when that broker has rejoined its ISRs. Partitions without a leader do not count then,
so use it to start a stopped cluster one broker at a time. Brokers that cannot be reached yet are retried.")]
pub(super) struct Wait {
    /// Wait only for this broker
    #[arg(long, value_name = "ID", value_parser = super::node_id())]
    broker: Option<u32>,
    /// Fail after this many seconds, or a duration such as 10m [default: no limit]
    #[arg(long, value_name = "S", value_parser = |text: &str| units::duration::<u64, 1_000_000>(text).and_then(crate::cli::positive))]
    timeout: Option<u64>,
    #[command(flatten)]
    remote: Remote,
}

impl Wait {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let limit = self.timeout.map_or(Duration::MAX, Duration::from_secs);
        let subject = self
            .broker
            .map_or_else(|| "the cluster".to_owned(), |node| format!("broker {node}"));
        let mut reason = format!(
            "{} does not respond",
            ringfence_protocol::connection::redact(&self.remote.bootstrap)
        );
        let Ok(result) = tokio::time::timeout(limit, self.poll(&mut reason)).await else {
            return Err(CliError::failed(format!(
                "{subject} is not in sync after {}: {reason}; see `ringfence cluster`, or raise --timeout",
                humantime::format_duration(limit)
            )));
        };
        result?;
        if self.remote.json {
            output::json(&json!({"node": self.broker, "in_sync": true}))
        } else {
            line(&format!("{subject} is in sync"))
        }
    }

    /// Keeps in `reason` what it is waiting for, and reports that on standard error.
    async fn poll(&self, reason: &mut String) -> Result<(), ClientError> {
        let (mut client, mut pause) = (None, POLL);
        let (mut shown, mut show_at) = (String::new(), Instant::now());
        loop {
            *reason = match self.fetch(&mut client).await {
                Ok(view) => {
                    pause = POLL.max(POLL_PER_PARTITION.mul_f64(view.info.partitions.len() as f64));
                    let Some(reason) = obstacle(&view, self.broker.map(NodeId)) else {
                        return Ok(());
                    };
                    reason
                }
                Err(error) if error.retriable() || matches!(error, ClientError::GaveUp { .. }) => {
                    error.to_string()
                }
                Err(error) => return Err(error),
            };
            if *reason != shown && Instant::now() >= show_at {
                eprintln!("waiting: {}", output::escaped(reason.as_bytes()));
                (shown, show_at) = (reason.clone(), Instant::now() + REPORT_EVERY);
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// The client is kept, because it knows other brokers in case the bootstrap broker stops.
    async fn fetch(&self, client: &mut Option<Client>) -> Result<ClusterView, ClientError> {
        let client = match client {
            Some(client) => client,
            None => client.insert(self.remote.connect().await?),
        };
        client.cluster_view(REQUEST_TIMEOUT).await
    }
}

/// Why the broker, or else the whole cluster, is not in sync.
fn obstacle(view: &ClusterView, broker: Option<NodeId>) -> Option<String> {
    if view.info.controller.is_none() {
        return Some("there is no controller".to_owned());
    }
    let keeps_up = |node| has_gauge(view, node, "evicted_keeps_up");
    match broker {
        // The rule of `/readyz/in-sync`.
        Some(node) => broker_obstacle(view, node).or_else(|| {
            partition_obstacle(view, |it| it.leader.is_some() && out_of_sync(it).contains(&node))
                .filter(|_| !keeps_up(node))
        }),
        None => partition_obstacle(view, |it| match state(it, &view.live) {
            State::Healthy | State::Unclean => false,
            State::UnderReplicated { without } => is_moving(it) || !without.into_iter().all(keeps_up),
            _ => true,
        })
        .or_else(|| {
            view.info
                .brokers
                .iter()
                .find_map(|it| broker_obstacle(view, it.node))
        }),
    }
}

/// ISRs alone do not tell: they list a killed broker until the controller notices.
fn broker_obstacle(view: &ClusterView, node: NodeId) -> Option<String> {
    if view.info.brokers.iter().all(|broker| broker.node != node) {
        return Some(format!("broker {node} is down, or not in this cluster"));
    }
    if view.silent.contains(&node) {
        return Some(format!("broker {node} does not respond"));
    }
    if view.without_controller.contains(&node) {
        return Some(format!("broker {node} has no session with the controller"));
    }
    if has_gauge(view, node, "unreached") {
        return Some(format!("broker {node}: {}", UnreachedBrokers::ADVICE));
    }
    let shards = || view.info.shards.iter().filter(|shard| shard.node == node);
    if let Some(shard) = shards().find(|shard| !shard.fenced.is_empty()) {
        return Some(format!(
            "shard {} of broker {node}: {}",
            shard.shard, shard.fenced
        ));
    }
    view.listed_problems()
        .find(|(of, it)| *of == node && it.impact >= Impact::StopsRollout)
        .map(|(_, problem)| format!("broker {node}: {problem}"))
}

/// Whether all shards of a broker have raised this gauge.
fn has_gauge(view: &ClusterView, node: NodeId, name: &str) -> bool {
    let figures = view
        .info
        .shards
        .iter()
        .filter(|it| it.node == node)
        .flat_map(|it| &it.figures);
    figures.filter(|it| it.name == name).map(|it| it.value).min() > Some(0)
}

fn partition_obstacle(view: &ClusterView, is_awaited: impl Fn(&PartitionStatus) -> bool) -> Option<String> {
    let mut awaited = view.info.partitions.iter().filter(|it| is_awaited(it));
    let first = awaited.next()?;
    let topic = names(&view.info)
        .get(&first.partition.topic)
        .copied()
        .unwrap_or_default();
    Some(format!(
        "{} partition(s), such as {topic}-{} ({})",
        awaited.count() + 1,
        first.partition.index,
        state(first, &view.live)
    ))
}
