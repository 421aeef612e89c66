//! `ringfence cluster rebalance`: shows the plan that evens out the cluster, and has the controller execute it.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::HumanBytes;
use ringfence_client::{Client, ClusterView};
use ringfence_core::controller::planner::{self, Availability, Healing, Layout, Move, Scope};
use ringfence_core::util::text::joined;
use ringfence_protocol::native::balance::{BalanceRequest, BalanceStatus, BrokerStatus};
use ringfence_protocol::native::{NodeId, PartitionStatus};
use serde::Serialize;
use serde_json::json;

use super::balance::{Moving, report, wait};
use crate::cli::Remote;
use crate::cli::output::{self, CliError, Table, line};
use crate::cli::reassign::target;

/// Enough for brokers with very many partitions.
const VIEW_TIMEOUT: Duration = Duration::from_secs(10);
const MOVES_SHOWN: usize = 20;

/// Even out replicas, leaders and bytes over the brokers
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence cluster rebalance
  ringfence cluster rebalance --execute --wait
  ringfence cluster rebalance --cancel

Without --execute this only shows the plan. With it, the controller plans for the cluster as it is then, and again
whenever a broker comes or goes. The setting auto.balance.enable does this continuously.")]
pub(super) struct Rebalance {
    /// Start the moves
    #[arg(long)]
    execute: bool,
    #[command(flatten)]
    moving: Moving,
    /// Start no further moves
    #[arg(long, conflicts_with_all = ["execute", "wait", "throttle"])]
    cancel: bool,
    #[command(flatten)]
    remote: Remote,
}

impl Rebalance {
    pub(super) async fn run(self) -> Result<(), CliError> {
        if !self.execute && (self.moving.wait || self.moving.throttle.is_some()) {
            return Err(CliError::Usage("--wait and --throttle need --execute".to_owned()));
        }
        let client = self.remote.connect().await?;
        if self.cancel {
            let status = client.balance(BalanceRequest::CancelRebalance).await?;
            return report(
                &self.remote,
                &status,
                &format!(
                    "no further moves start; {} running will finish",
                    status.moves_running
                ),
            );
        }
        if !self.execute {
            return self.show(&client).await;
        }
        let status = client
            .balance(BalanceRequest::Rebalance {
                throttle: self.moving.throttle,
            })
            .await?;
        if self.moving.wait {
            report(
                &self.remote,
                &wait(&client, |status| !status.rebalancing).await?,
                "the rebalance has ended",
            )
        } else {
            report(
                &self.remote,
                &status,
                "rebalancing; `ringfence cluster status` shows the progress",
            )
        }
    }

    async fn show(&self, client: &Client) -> Result<(), CliError> {
        let status = client.balance(BalanceRequest::Status).await?;
        for down in status
            .brokers
            .iter()
            .filter(|it| !it.live && it.replicas > 0 && !it.decommissioning)
        {
            eprintln!(
                "Broker {} is down. Start or decommission it before you execute a plan.",
                down.node
            );
        }
        let preview = Preview::new(client.cluster_view(VIEW_TIMEOUT).await?, &status);
        if self.remote.json { preview.print_json() } else { preview.print() }
    }
}

#[derive(Debug, Clone, Copy, Default, Serialize)]
struct Load {
    replicas: u64,
    /// Preferred ones.
    leaders: u64,
    bytes: u64,
}

struct Preview {
    /// With their topics.
    moves: Vec<(String, Move)>,
    /// Before and after.
    loads: BTreeMap<NodeId, [Load; 2]>,
    planning: Duration,
    /// Partitions that keep a replica on a failed drive.
    unhealed: usize,
}

impl Preview {
    fn new(mut cluster: ClusterView, status: &BalanceStatus) -> Preview {
        cluster.info.partitions.sort_by_key(|it| it.partition);
        let (layout, began) = (layout(&cluster, status), Instant::now());
        let moves = planner::plan(&layout);
        let planning = began.elapsed();
        let unhealed = cluster
            .info
            .partitions
            .iter()
            .filter(|it| healing(&layout.brokers, it) == Healing::Blocked)
            .count();
        let names: HashMap<_, _> = cluster
            .info
            .topics
            .into_iter()
            .map(|it| (it.id, it.name))
            .collect();
        let loads = loads(&layout, &moves);
        let mut moves: Vec<_> = moves
            .into_iter()
            .map(|it| (names.get(&it.partition.topic).cloned().unwrap_or_default(), it))
            .collect();
        moves.sort_by(|a, b| (&a.0, a.1.partition).cmp(&(&b.0, b.1.partition)));
        Preview {
            moves,
            loads,
            planning,
            unhealed,
        }
    }

    /// The number of copies, and their bytes.
    fn cost(&self) -> (u64, u64) {
        (self.moves.iter()).fold((0, 0), |(copies, bytes), (_, it)| {
            (copies + it.copies(), bytes + it.copies() * it.bytes)
        })
    }

    /// `version` and `partitions` are those of a plan for `ringfence reassign`.
    fn print_json(&self) -> Result<(), CliError> {
        let (copies, bytes) = self.cost();
        let moves = (self.moves.iter()).map(|(topic, it)| json!({"topic": topic, "partition": it.partition.index, "from": it.from, "replicas": it.to}));
        let brokers = (self.loads.iter())
            .map(|(node, [before, after])| json!({"node": node, "before": before, "after": after}));
        output::json(&json!({
            "version": 1,
            "partitions": Vec::from_iter(moves),
            "brokers": Vec::from_iter(brokers),
            "copies": copies,
            "bytes": bytes,
            "left_on_failed_drives": self.unhealed,
            "planning_ms": self.planning.as_millis() as u64,
        }))
    }

    fn print(&self) -> Result<(), CliError> {
        let mut brokers = Table::new(&["BROKER", "REPLICAS", "PREFERRED LEADERS", "SIZE"]);
        for (node, [before, after]) in &self.loads {
            brokers.row(vec![
                node.to_string(),
                format!("{} -> {}", before.replicas, after.replicas),
                format!("{} -> {}", before.leaders, after.leaders),
                format!("{} -> {}", HumanBytes(before.bytes), HumanBytes(after.bytes)),
            ]);
        }
        line(&brokers.text())?;
        if self.unhealed > 0 {
            line(&format!(
                "{} partition(s) keep a replica on a failed drive: no other broker can take it, or no working leader can send it. \
                 Restore the drive that `ringfence cluster` names, or add a broker.",
                self.unhealed
            ))?;
        }
        if self.moves.is_empty() {
            return line(match self.unhealed {
                0 => "The cluster is balanced: nothing to move.",
                _ => "There is nothing else to move.",
            });
        }
        let mut moves = Table::new(&["TOPIC", "PARTITION", "FROM", "TO"]);
        for (topic, it) in self.moves.iter().take(MOVES_SHOWN) {
            moves.row(vec![
                topic.clone(),
                it.partition.index.to_string(),
                joined(&it.from),
                joined(&it.to),
            ]);
        }
        moves.print()?;
        if self.moves.len() > MOVES_SHOWN {
            line(&format!(
                "and {} more, which --json lists",
                self.moves.len() - MOVES_SHOWN
            ))?;
        }
        let (copies, bytes) = self.cost();
        line(&format!(
            "\n{copies} replica(s) with {} would be copied. Nothing was changed; --execute starts the moves.",
            HumanBytes(bytes)
        ))
    }
}

fn layout(cluster: &ClusterView, status: &BalanceStatus) -> Layout {
    let broker = |broker: &BrokerStatus| {
        let live = cluster.info.brokers.iter().find(|it| it.node == broker.node);
        planner::Broker::of_status(broker, live.map_or(1, |it| it.shards))
    };
    let brokers: Vec<_> = status.brokers.iter().map(broker).collect();
    let partition = |status: &PartitionStatus| {
        let replicas = target(status);
        let is_leaving =
            |it: &planner::Broker| it.availability == Availability::Leaving && replicas.contains(&it.node);
        let is_movable = match healing(&brokers, status) {
            Healing::Unneeded => !super::is_moving(status),
            Healing::Due => true,
            Healing::Blocked => brokers.iter().any(is_leaving),
        };
        planner::Partition {
            id: status.partition,
            factor: replicas.len(),
            bytes: cluster.bytes(
                status.partition,
                &replicas.iter().copied().map(|it| it.0).collect::<Vec<_>>(),
            ),
            replicas,
            is_movable: status.leader.is_some() && is_movable,
        }
    };
    Layout {
        partitions: cluster.info.partitions.iter().map(partition).collect(),
        brokers,
        scope: Scope::Rebalance,
    }
}

fn healing(brokers: &[planner::Broker], status: &PartitionStatus) -> Healing {
    let has_working_leader = status.leader.is_some() && status.fenced.is_empty();
    Healing::of(brokers, status.partition, &target(status), has_working_leader)
}

fn loads(layout: &Layout, moves: &[Move]) -> BTreeMap<NodeId, [Load; 2]> {
    let targets: HashMap<_, _> = moves.iter().map(|it| (it.partition, &it.to)).collect();
    let mut loads: BTreeMap<NodeId, [Load; 2]> = layout
        .brokers
        .iter()
        .map(|it| (it.node, Default::default()))
        .collect();
    for partition in &layout.partitions {
        let after = targets.get(&partition.id).copied().unwrap_or(&partition.replicas);
        for (when, replicas) in [&partition.replicas, after].into_iter().enumerate() {
            for node in replicas {
                let load = &mut loads.entry(*node).or_default()[when];
                load.replicas += 1;
                load.leaders += u64::from(*node == replicas[0]);
                load.bytes += partition.bytes;
            }
        }
    }
    loads
}
