//! `ringfence cluster`: the state of brokers and partitions, once or continuously.

mod balance;
mod forget;
mod overview;
mod rebalance;
mod space;
mod text;
mod value;
mod wait;

use std::collections::HashMap;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use clap::{Args, Subcommand};
use ringfence_client::{Client, ClusterView};
use ringfence_engine::types::TopicId;
use ringfence_protocol::native::{ClusterInfo, Inspected, Inspection, PartitionStatus};

use super::Remote;
use super::damage::{self, Named};
use super::output::{self, CliError};

/// A broker that takes longer to respond is shown as unresponsive.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Show brokers, partitions, leaders, ISRs and problems
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:
  ringfence cluster
  ringfence cluster --topic events --watch
  ringfence cluster --figures
  ringfence cluster --json | jq '.partitions[] | select(.leader == null)'
  ringfence cluster wait --timeout 10m
  ringfence cluster rebalance
  ringfence cluster decommission 3 --wait

On a terminal, problems come first, and healthy and internal partitions are folded.
Unhealthy partitions are listed first. Offsets are those of the leader."
)]
pub(super) struct Cluster {
    #[command(subcommand)]
    action: Option<Action>,
    /// Only partitions of this topic
    #[arg(long, short, value_name = "NAME")]
    topic: Option<String>,
    /// List every partition on a terminal too
    #[arg(long, short)]
    all: bool,
    /// Refresh until interrupted
    #[arg(long, short)]
    watch: bool,
    /// Seconds between refreshes
    #[arg(long, value_name = "S", default_value_t = 1, requires = "watch", value_parser = |text: &str| ringfence_core::settings::units::duration::<u64, 1_000_000>(text).and_then(super::positive))]
    interval: u64,
    /// Also show the metrics of every shard
    #[arg(long)]
    figures: bool,
    #[command(flatten)]
    remote: Remote,
}

#[derive(Debug, Subcommand)]
enum Action {
    Status(balance::Status),
    Wait(wait::Wait),
    Rebalance(rebalance::Rebalance),
    Drain(balance::Drain),
    Decommission(balance::Decommission),
    Forget(forget::Forget),
}

pub(super) fn node_id() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(..=i64::from(i32::MAX))
}

impl Cluster {
    pub(super) async fn run(self) -> Result<(), CliError> {
        match self.action {
            Some(Action::Status(status)) => status.run().await,
            Some(Action::Wait(wait)) => wait.run().await,
            Some(Action::Rebalance(rebalance)) => rebalance.run().await,
            Some(Action::Drain(drain)) => drain.run().await,
            Some(Action::Decommission(decommission)) => decommission.run().await,
            Some(Action::Forget(forget)) => forget.run().await,
            None => self.show().await,
        }
    }

    async fn show(&self) -> Result<(), CliError> {
        let client = self.remote.connect().await?;
        let mut shown = self.render(&client).await?;
        if !self.watch {
            return output::print(&shown);
        }
        loop {
            if !self.remote.json && std::io::stdout().is_terminal() {
                redraw(&shown)?;
            } else {
                output::print(&shown)?;
            }
            tokio::time::sleep(Duration::from_secs(self.interval)).await;
            shown = match self.render(&client).await {
                Ok(shown) => shown,
                // Keep watching: the cluster may come back.
                Err(CliError::Failed(why)) if !self.remote.json => format!("{why}\n"),
                Err(error) => return Err(error),
            };
        }
    }

    /// Queries the cluster and renders the output.
    async fn render(&self, client: &Client) -> Result<String, CliError> {
        let mut view = client.cluster_view(REQUEST_TIMEOUT).await?;
        self.keep_topic(&mut view.info)?;
        let found = find_damage(client, &view.info).await?;
        let balancer = client.balance_status(&view).await;
        if self.remote.json {
            let mut value = value::cluster(&view, &found);
            value["balancer"] = serde_json::json!(balancer);
            return Ok(format!("{value}\n"));
        }
        let damage = damage::text(&found);
        let mut shown = if std::io::stdout().is_terminal() {
            let mut shown = overview::cluster(&view, &damage, !self.all && self.topic.is_none());
            shown.extend(self.figures.then(|| text::shards(&view.info.shards)));
            shown
        } else {
            text::cluster(&view, self.figures) + &damage
        };
        shown.extend(balancer.iter().map(balance::notes));
        Ok(shown)
    }

    fn keep_topic(&self, info: &mut ClusterInfo) -> Result<(), CliError> {
        let Some(name) = &self.topic else {
            return Ok(());
        };
        let topic = info.topics.iter().find(|topic| topic.name == *name);
        let id = topic
            .map(|topic| topic.id)
            .ok_or_else(|| CliError::no_topic(name))?;
        info.partitions
            .retain(|partition| partition.partition.topic == id);
        Ok(())
    }
}

/// Redraws the screen without flicker, clipped to the terminal's size.
pub(super) fn redraw(text: &str) -> Result<(), CliError> {
    let (rows, columns) = match rustix::termios::tcgetwinsize(std::io::stdout()) {
        Ok(size) if size.ws_row > 1 && size.ws_col > 0 => (size.ws_row as usize, size.ws_col as usize),
        _ => (24, 80),
    };
    let mut screen = "\x1b[H".to_owned();
    for line in fit(text, rows - 1) {
        screen.extend(output::escaped(line.as_bytes()).chars().take(columns));
        // Erase to the end of the line.
        screen += "\x1b[K\n";
    }
    // Erase to the end of the screen.
    screen += "\x1b[J";
    let mut out = std::io::stdout().lock();
    out.write_all(screen.as_bytes())?;
    out.flush()?;
    Ok(())
}

/// The first lines of a text; the last one says how many are missing.
fn fit(text: &str, rows: usize) -> Vec<String> {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    if lines.len() > rows {
        let more = lines.len() + 1 - rows;
        lines.truncate(rows - 1);
        lines.push(format!("... {more} more lines"));
    }
    lines
}

/// Collects the damaged and skipped ranges. Partitions are inspected only if some shard's metrics show any.
async fn find_damage(client: &Client, info: &ClusterInfo) -> Result<Vec<(Named, Inspected)>, CliError> {
    let figures = ["damaged_ranges", "given_up_offsets"].map(|name| metric_total(info, name).unwrap_or(0));
    if figures == [0, 0] {
        return Ok(Vec::new());
    }
    let names = names(info);
    let named = |partition: &PartitionStatus| Named {
        topic: names
            .get(&partition.partition.topic)
            .copied()
            .unwrap_or_default()
            .to_owned(),
        id: partition.partition,
    };
    let partitions: Vec<Named> = info.partitions.iter().map(named).collect();
    damage::inspect(client, Inspection::Tell, 0, &partitions).await
}

fn names(info: &ClusterInfo) -> HashMap<TopicId, &str> {
    let names = info.topics.iter().map(|topic| (topic.id, topic.name.as_str()));
    names.collect()
}

/// A metric summed over the shards; `None` if no shard reports it.
fn metric_total(info: &ClusterInfo, name: &str) -> Option<u64> {
    let figures = info.shards.iter().flat_map(|shard| &shard.figures);
    let values = figures
        .filter(|metric| metric.name == name)
        .map(|metric| metric.value);
    values.reduce(u64::saturating_add)
}

/// Re-exported for the other commands.
pub(super) use ringfence_server::partition_state::{is_moving, state};

/// A single snapshot of the cluster, for other commands.
pub(super) async fn view(client: &Client) -> Result<ClusterView, CliError> {
    Ok(client.cluster_view(REQUEST_TIMEOUT).await?)
}

/// As [`view`], but `None` without DESCRIBE on the cluster.
pub(super) async fn view_if_allowed(client: &Client) -> Result<Option<ClusterView>, CliError> {
    match client.cluster_view(REQUEST_TIMEOUT).await {
        Err(error)
            if error.wire() == Some(ringfence_protocol::error::WireError::TopicAuthorizationFailed) =>
        {
            eprintln!("Reassignments and damage are not shown: {error}");
            Ok(None)
        }
        view => Ok(Some(view?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_does_not_fit_is_counted() {
        assert_eq!(fit("a\nb\nc\n", 3), ["a", "b", "c"]);
        assert_eq!(fit("a\nb\nc\nd\n", 3), ["a", "b", "... 2 more lines"]);
    }
}
