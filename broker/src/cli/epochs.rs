//! `ringfence epochs`: the epoch timeline of a partition.

use std::collections::BTreeSet;
use std::ops::Range;

use clap::Args;
use ringfence_core::util::text::joined;
use ringfence_protocol::history::{Detail, Timeline};
use ringfence_protocol::timeline::ReplicaLog;

use super::Remote;
use super::cluster::REQUEST_TIMEOUT;
use super::damage::time;
use super::output::{self, CliError, Table, or_dash};

/// Offsets on the axis; older ones are left to `--json`.
const MAX_TICKS: usize = 10;
const LABEL_WIDTH: usize = 12;

/// Show the leader epochs of every replica, and recent elections, ISR changes and truncations
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence epochs events --partition 3
  ringfence epochs events --partition 3 --json | jq .verdict

JSON ranges exclude their end. Brokers remember events until they restart.")]
pub(super) struct Epochs {
    /// The topic
    topic: String,
    /// The partition
    #[arg(long, short, value_name = "P", default_value_t = 0)]
    partition: u32,
    #[command(flatten)]
    remote: Remote,
}

impl Epochs {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let client = self.remote.connect().await?;
        let timeline = client
            .timeline(&self.topic, self.partition, REQUEST_TIMEOUT)
            .await?;
        if self.remote.json {
            return output::json(&timeline);
        }
        let Timeline {
            topic,
            partition,
            leader_epoch,
            ..
        } = &timeline;
        let (leader, isr) = (or_dash(timeline.leader), joined(&timeline.isr));
        let head =
            format!("{topic} partition {partition}: leader {leader}, epoch {leader_epoch}, ISR {isr}\n");
        let verdict = timeline.verdict.text.replace(". ", ".\n") + "\n";
        let parts = [
            head,
            verdict,
            chart(&timeline),
            replicas(&timeline),
            events(&timeline),
        ];
        output::print(
            &parts
                .into_iter()
                .filter(|part| !part.is_empty())
                .collect::<Vec<_>>()
                .join("\n"),
        )
    }
}

fn truncations(timeline: &Timeline) -> impl Iterator<Item = (u32, u32, Range<u64>)> {
    timeline.events.iter().filter_map(|event| match event.detail {
        Detail::Truncation {
            broker,
            epoch,
            from,
            to,
            ..
        } => Some((broker, epoch, to..from)),
        _ => None,
    })
}

/// Every offset at which something changes gets a column, so that a short tail shows on a long log.
fn ticks(timeline: &Timeline) -> Vec<u64> {
    let mut offsets: BTreeSet<u64> = truncations(timeline)
        .flat_map(|(.., range)| [range.start, range.end])
        .collect();
    for log in timeline
        .replicas
        .iter()
        .filter_map(|replica| replica.log.as_ref())
    {
        offsets.extend([log.log_start, log.high_watermark, log.durable_end, log.log_end]);
        offsets.extend(log.epochs.iter().map(|epoch| epoch.start));
    }
    let skipped = offsets.len().saturating_sub(MAX_TICKS);
    offsets.into_iter().skip(skipped).collect()
}

/// The epoch and the fill of the column that starts at `offset`.
fn cell(log: &ReplicaLog, offset: u64) -> Option<(Option<u32>, char)> {
    let epoch = log
        .epochs
        .iter()
        .find(|epoch| (epoch.start..epoch.end).contains(&offset));
    let fill = match offset {
        _ if offset < log.high_watermark => '=',
        _ if offset < log.durable_end => '-',
        _ => '.',
    };
    (log.log_start..log.log_end)
        .contains(&offset)
        .then_some((epoch.map(|epoch| epoch.epoch), fill))
}

fn chart(timeline: &Timeline) -> String {
    let ticks = ticks(timeline);
    let Some((last, starts @ [_, ..])) = ticks.split_last() else {
        return String::new();
    };
    let width = (last.to_string().len() + 1).max(9);
    let bar = |label: String, cell: &dyn Fn(u64) -> Option<(Option<u32>, char)>| {
        let mut line = format!("{label:LABEL_WIDTH$}");
        for start in starts {
            let (epoch, fill) = cell(*start).unwrap_or((None, ' '));
            let name = epoch.map_or_else(String::new, |epoch| format!("|e{epoch} "));
            line.extend(name.chars().chain(std::iter::repeat(fill)).take(width));
        }
        line
    };
    let axis: String = ticks.iter().map(|offset| format!("{offset:<width$}")).collect();
    let mut lines = vec![format!("{:LABEL_WIDTH$}{axis}", "offset")];
    for replica in &timeline.replicas {
        let log = replica.log.as_ref();
        lines.push(bar(format!("broker {}", replica.broker), &|offset| {
            cell(log?, offset)
        }));
        for (_, epoch, range) in truncations(timeline)
            .filter(|(broker, _, range)| *broker == replica.broker && range.end > starts[0])
        {
            lines.push(bar("  truncated".to_owned(), &|offset| {
                range.contains(&offset).then_some((Some(epoch), 'x'))
            }));
        }
    }
    lines.push("(= committed, - synced, . not synced, x truncated; not to scale)".to_owned());
    lines
        .iter()
        .map(|line| format!("{}\n", line.trim_end()))
        .collect()
}

fn replicas(timeline: &Timeline) -> String {
    let mut table = Table::new(&[
        "BROKER",
        "ROLE",
        "LOG START",
        "HIGH WATERMARK",
        "DURABLE END",
        "LOG END",
        "LAST EPOCH",
        "PROBLEM",
    ]);
    for replica in &timeline.replicas {
        let log = replica.log.as_ref();
        let offset = |get: fn(&ReplicaLog) -> u64| or_dash(log.map(get));
        table.row(vec![
            replica.broker.to_string(),
            replica.role.to_owned(),
            offset(|log| log.log_start),
            offset(|log| log.high_watermark),
            offset(|log| log.durable_end),
            offset(|log| log.log_end),
            or_dash(log.and_then(|log| log.epochs.last()).map(|epoch| epoch.epoch)),
            or_dash(replica.error.as_ref().or(log.and_then(|log| log.fenced.as_ref()))),
        ]);
    }
    table.text()
}

fn events(timeline: &Timeline) -> String {
    let mut table = Table::new(&["TIME", "EVENT", "CAUSE"]);
    for event in &timeline.events {
        let cause = event
            .cause
            .as_deref()
            .unwrap_or("not known to any running broker");
        table.row(vec![time(event.time_ms), event.text.clone(), cause.to_owned()]);
    }
    if table.is_empty() { String::new() } else { table.text() }
}
