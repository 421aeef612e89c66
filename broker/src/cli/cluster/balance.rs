//! `ringfence cluster decommission`, `drain` and `status`, and the progress of the balancer.

use std::time::{Duration, Instant};

use clap::Args;
use clap::builder::TypedValueParser;
use indicatif::HumanBytes;
use ringfence_client::Client;
use ringfence_protocol::native::NodeId;
use ringfence_protocol::native::balance::{BalanceRequest, BalanceStatus};

use super::REQUEST_TIMEOUT;
use crate::cli::Remote;
use crate::cli::groups::printable;
use crate::cli::output::{self, CliError, Table, line, or_dash};

const POLL: Duration = Duration::from_millis(250);
const REPORT_EVERY: Duration = Duration::from_secs(2);

/// Move all replicas off a broker, and remove it from the cluster
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence cluster decommission 3 --wait
  ringfence cluster decommission 3 --throttle 20MiB
  ringfence cluster decommission 3 --cancel

The broker may be running or dead. It gets no new replicas, and keeps each one until the copy is in sync. Once it is
empty it is unregistered, and its process ends. The controller does the work, so this command may be interrupted.")]
pub(super) struct Decommission {
    /// Broker id
    #[arg(value_name = "ID", value_parser = super::node_id().map(NodeId))]
    node: NodeId,
    #[command(flatten)]
    moving: Moving,
    /// Proceed although partitions end up on fewer racks, or the other disks seem too small
    #[arg(long, conflicts_with = "cancel")]
    force: bool,
    /// Keep the broker: running moves are reverted, finished ones stay
    #[arg(long, conflicts_with_all = ["wait", "throttle"])]
    cancel: bool,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Debug, Args)]
pub(super) struct Moving {
    /// Show the progress until all moves are complete
    #[arg(long)]
    pub(super) wait: bool,
    /// What each broker may send to new replicas; 0 is unlimited [default: balance.throttled.rate]
    #[arg(long, value_name = "BYTES_PER_SECOND", value_parser = ringfence_core::settings::units::rate)]
    pub(super) throttle: Option<u64>,
}

impl Decommission {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let Decommission { node, force, .. } = self;
        let client = self.remote.connect().await?;
        let before = client.balance(BalanceRequest::Status).await?;
        if self.cancel {
            return self.cancel(&client, &before).await;
        }
        if !force && !is_decommissioning(&before, node) {
            super::space::check(&client, &before, node.0).await?;
        }
        let mut status = client
            .balance(BalanceRequest::Decommission {
                node,
                force,
                throttle: self.moving.throttle,
            })
            .await?;
        if self.moving.wait {
            status = wait(&client, |status| !is_decommissioning(status, node)).await?;
        }
        let text = match status.broker(node) {
            None => format!("broker {node} is decommissioned"),
            Some(broker) if broker.decommissioning => format!(
                "decommissioning broker {node}, which has {} replica(s); `ringfence cluster status` shows the progress",
                broker.replicas
            ),
            Some(_) => {
                return Err(CliError::failed(format!(
                    "the decommission of broker {node} was cancelled"
                )));
            }
        };
        report(&self.remote, &status, &text)
    }

    async fn cancel(&self, client: &Client, before: &BalanceStatus) -> Result<(), CliError> {
        let node = self.node;
        if !is_decommissioning(before, node) && !before.removed.contains(&node) {
            return Err(CliError::failed(format!(
                "broker {node} is not being decommissioned; see `ringfence cluster status`"
            )));
        }
        let status = client
            .balance(BalanceRequest::CancelDecommission { node })
            .await?;
        let state = status
            .broker(node)
            .map_or("was removed already, and may now be started again", |_| "stays");
        report(
            &self.remote,
            &status,
            &format!("broker {node} {state}; `ringfence cluster rebalance` gives it its share back"),
        )
    }
}

fn is_decommissioning(status: &BalanceStatus, node: NodeId) -> bool {
    status.broker(node).is_some_and(|broker| broker.decommissioning)
}

/// Move all leadership off a broker, for maintenance
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence cluster drain 2
  ringfence cluster drain 2 --cancel

Nothing is copied. The broker keeps following, and stays drained across restarts. It still leads a partition that no
other replica can lead.")]
pub(super) struct Drain {
    /// Broker id
    #[arg(value_name = "ID", value_parser = super::node_id().map(NodeId))]
    node: NodeId,
    /// Proceed although some partitions have no other in-sync replica
    #[arg(long, conflicts_with = "cancel")]
    force: bool,
    /// Give the broker its leadership back
    #[arg(long)]
    cancel: bool,
    #[command(flatten)]
    remote: Remote,
}

impl Drain {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let Drain { node, force, .. } = self;
        let (request, state) = if self.cancel {
            (BalanceRequest::CancelDrain { node }, "back in service")
        } else {
            (BalanceRequest::Drain { node, force }, "drained")
        };
        let status = self.remote.connect().await?.balance(request).await?;
        let leaders = status.broker(node).map_or(0, |broker| broker.leaders);
        report(
            &self.remote,
            &status,
            &format!("broker {node} is {state}, and leads {leaders} partition(s)"),
        )
    }
}

/// Show all registered brokers, and the progress of decommissions and rebalances
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  ringfence cluster status")]
pub(super) struct Status {
    #[command(flatten)]
    remote: Remote,
}

impl Status {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let client = self.remote.connect().await?;
        let mut status = client.balance(BalanceRequest::Status).await?;
        let cluster = client.cluster_view(REQUEST_TIMEOUT).await.ok();
        if let Some(cluster) = &cluster {
            status = cluster.measure(status);
        }
        let mut table = Table::new(&["BROKER", "RACK", "STATE", "MODE", "REPLICAS", "LEADERS"]);
        for broker in &status.brokers {
            let problems = cluster
                .as_ref()
                .map(|it| it.broker_problem_names(broker.node).join(", "));
            let liveness = if broker.live { "up" } else { "down" };
            table.row(vec![
                broker.node.to_string(),
                or_dash(Some(printable(&broker.rack)).filter(|rack| !rack.is_empty())),
                problems
                    .filter(|it| !it.is_empty())
                    .unwrap_or_else(|| liveness.to_owned()),
                or_dash(broker.mode()),
                broker.replicas.to_string(),
                broker.leaders.to_string(),
            ]);
        }
        report(
            &self.remote,
            &status,
            &format!("{}\n{}", table.text(), progress(&status)),
        )
    }
}

/// The controller's own figures stay if no broker responds in time.
async fn measured(client: &Client, status: BalanceStatus) -> BalanceStatus {
    match client.cluster_view(REQUEST_TIMEOUT).await {
        Ok(cluster) => cluster.measure(status),
        Err(_) => status,
    }
}

pub(super) fn report(remote: &Remote, status: &BalanceStatus, text: &str) -> Result<(), CliError> {
    if remote.json { output::json(status) } else { line(text) }
}

fn progress(status: &BalanceStatus) -> String {
    let BalanceStatus {
        moves_running,
        moves_waiting,
        ..
    } = status;
    let has_work = status.rebalancing || status.brokers.iter().any(|it| it.decommissioning);
    let mut text = match moves_running + moves_waiting {
        0 if has_work && status.blocked.is_none() => "the controller is planning".to_owned(),
        0 => "no moves in progress".to_owned(),
        _ => format!(
            "{moves_running} move(s) running, {moves_waiting} waiting, {} to copy",
            HumanBytes(status.bytes_left)
        ),
    };
    if status.throttle > 0 {
        text += &format!(", throttled to {}/s per broker", HumanBytes(status.throttle));
    }
    text.extend(status.blocked.iter().map(|why| format!("; blocked: {why}")));
    text
}

/// What `ringfence cluster` adds about the balancer, if anything.
pub(super) fn notes(status: &BalanceStatus) -> String {
    let brokers = status.brokers.iter().filter_map(|broker| {
        let is_unseen = !broker.live && broker.replicas == 0;
        let state = broker
            .mode()
            .or(is_unseen.then_some("down and empty, but still registered"))?;
        Some(format!("broker {} is {state}\n", broker.node))
    });
    let is_busy = status.moves_running + status.moves_waiting > 0 || status.blocked.is_some();
    let notes: String = brokers
        .chain(is_busy.then(|| format!("balancer: {}\n", progress(status))))
        .collect();
    if notes.is_empty() { notes } else { format!("\n{notes}") }
}

/// Reports the progress on standard error until `is_done`.
pub(super) async fn wait(
    client: &Client,
    is_done: impl Fn(&BalanceStatus) -> bool,
) -> Result<BalanceStatus, CliError> {
    let (mut shown, mut show_at) = (progress(&BalanceStatus::default()), Instant::now());
    loop {
        let status = client.balance(BalanceRequest::Status).await?;
        if is_done(&status) {
            return Ok(status);
        }
        if Instant::now() >= show_at {
            let text = progress(&measured(client, status).await);
            if text != shown {
                eprintln!("{text}");
                shown = text;
            }
            show_at = Instant::now() + REPORT_EVERY;
        }
        tokio::time::sleep(POLL).await;
    }
}
