//! `ringfence repair`: reports a partition's lost records, and gives them up on confirmation.

mod crossing;
mod scan;
mod survey;
mod transactions;

use std::ops::Range;

use clap::{ArgGroup, Args};
use ringfence_client::{Client, ClientError};
use ringfence_engine::types::Offset;
use ringfence_protocol::native::{LossReport, Neighbour, NodeId, RepairCommand, RepairKind, Repaired};
use serde_json::{Value, json};

use super::Remote;
use super::confirmation::{Confirmation, ask};
use super::damage::{loss_object, time};
use super::output::{self, CliError, line};
use survey::Survey;

/// Report lost records of a partition, and give them up so that clients can continue
#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("what").required(true),
    after_help = "Examples:
  ringfence repair orders --partition 3 --skip-range 1200..1260
  ringfence repair orders --partition 3 --skip-range 1200..1260 --confirm
  ringfence repair orders --partition 3 --skip-damaged --dry-run --json
  ringfence repair orders --partition 3 --accept-loss --confirm

Without --confirm this only reports what would be lost, and the transactions that cross it. `ringfence cluster` shows
damaged ranges. Run `ringfence scrub` first: it clears ranges that read correctly again."
)]
pub(super) struct Repair {
    /// The topic
    topic: String,
    /// The partition
    #[arg(long, short, value_name = "P")]
    partition: u32,
    /// Give up these damaged offsets; consumers continue at the second one
    #[arg(long, value_name = "FROM..TO", group = "what", value_parser = range)]
    skip_range: Option<(u64, u64)>,
    /// Give up every damaged range of the partition
    #[arg(long, group = "what")]
    skip_damaged: bool,
    /// Make a partition writable again although unknown records after its end may be lost
    #[arg(long, group = "what")]
    accept_loss: bool,
    /// Apply the repair; this cannot be undone
    #[arg(long, conflicts_with = "dry_run")]
    confirm: bool,
    /// Only report; the default
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    remote: Remote,
}

/// Reads `FROM..TO`.
fn range(text: &str) -> Result<(u64, u64), String> {
    let most = i64::MAX as u64;
    let number = |text: &str| text.trim().parse::<u64>().ok().filter(|number| *number <= most);
    match text.split_once("..").map(|(from, to)| (number(from), number(to))) {
        Some((Some(from), Some(to))) if from < to => Ok((from, to)),
        _ => Err("expected FROM..TO, for instance 1200..1260".to_owned()),
    }
}

impl Repair {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let client = self.remote.connect().await?;
        let topic = client.topic(&self.topic).await?;
        let partition = topic.checked_partition(self.partition)?;
        let (first, next) = self.skip_range.unwrap_or_default();
        let command = |confirmed| RepairCommand {
            partition,
            kind: match (self.skip_damaged, self.accept_loss) {
                (true, _) => RepairKind::Damaged,
                (_, true) => RepairKind::LogEnd,
                _ => RepairKind::Range,
            },
            first: Offset(first),
            next: Offset(next),
            confirmed,
        };
        let mut response = send(&client, command(false)).await?;
        let end = response.log_end.0;
        let lost: Vec<_> = ranges(&response)
            .chain(self.accept_loss.then_some(end..end))
            .collect();
        // A repair may change what the leader knows of its transactions.
        let mut survey = Survey::take(&client, &topic, self.partition, &lost, end).await;
        if !self.accept_loss {
            for node in self.replicas_down(&client).await.unwrap_or_default() {
                eprintln!(
                    "note: broker {node} is down and may have these records; they are repaired if it returns before they are given up"
                );
            }
        }
        if self.confirm {
            if !lost.is_empty() && self.confirmation.is_needed(self.remote.json) {
                self.print_losses(&response, &survey)?;
                ask("Give up these records?")?;
            }
            response = send(&client, command(true)).await?;
            survey.note_unexamined(ranges(&response).filter(|range| !lost.contains(range)));
        }
        if self.remote.json {
            output::json(&self.object(&response, &survey))
        } else {
            self.print(&response, &survey)
        }
    }

    /// The replicas that the leader cannot ask for their copies.
    async fn replicas_down(&self, client: &Client) -> Result<Vec<NodeId>, ClientError> {
        let live = client.cluster_info().await?.brokers;
        let partitions = client.describe_topic(&self.topic).await?.partitions.into_iter();
        let replicas = partitions
            .filter(|it| it.index == self.partition)
            .flat_map(|it| it.replicas);
        Ok(replicas
            .filter(|node| live.iter().all(|broker| broker.node != *node))
            .collect())
    }

    fn object(&self, response: &Repaired, survey: &Survey) -> Value {
        json!({
            "topic": self.topic,
            "partition": self.partition,
            "done": response.done,
            "log_end": response.log_end.0,
            "unnamed_bytes": response.unnamed_bytes,
            "losses": response.losses.iter().map(report_object).collect::<Vec<_>>(),
            "kept": Some(&response.message).filter(|it| !it.is_empty()),
            "transactions": transactions::object(survey),
        })
    }

    fn print(&self, response: &Repaired, survey: &Survey) -> Result<(), CliError> {
        self.print_losses(response, survey)?;
        line(if response.done {
            "Done: this is given up permanently."
        } else {
            "Nothing was changed; --confirm gives it up permanently."
        })
    }

    fn print_losses(&self, response: &Repaired, survey: &Survey) -> Result<(), CliError> {
        let (topic, partition) = (&self.topic, self.partition);
        if self.accept_loss {
            line(&format!(
                "{topic} partition {partition}: {}",
                describe_tail_loss(response)
            ))?;
        } else {
            line(&format!(
                "{topic} partition {partition}: {}",
                sum(&response.losses)
            ))?;
            response.losses.iter().try_for_each(print_report)?;
            line("Consumers skip these offsets and see a gap.")?;
            if !response.message.is_empty() {
                line(&format!("Kept: {}.", response.message))?;
            }
        }
        transactions::print(survey)
    }
}

fn ranges(response: &Repaired) -> impl Iterator<Item = Range<u64>> {
    response
        .losses
        .iter()
        .map(|report| report.loss.first.0..report.loss.next.0)
}

async fn send(client: &Client, command: RepairCommand) -> Result<Repaired, ClientError> {
    let response = client.repair(command).await?;
    match response.error {
        Some(error) => Err(ClientError::refused(error, &response.message)),
        None => Ok(response),
    }
}

/// Describes a possible loss after the log end.
fn describe_tail_loss(response: &Repaired) -> String {
    let end = response.log_end;
    let bytes = match response.unnamed_bytes {
        0 => "the journal is inconsistent".to_owned(),
        bytes => format!("{bytes} bytes of the journal are damaged"),
    };
    format!(
        "the log ends at offset {end}, and {bytes}, so later records may have existed.\nAny that were \
         acknowledged are lost, and cannot be identified. New records start at offset {end}: consumers that \
         had read further\nmust seek back to {end}, and producers start a new epoch."
    )
}

fn sum(losses: &[LossReport]) -> String {
    let records: u64 = losses
        .iter()
        .map(|report| report.loss.next.0 - report.loss.first.0)
        .sum();
    let bytes: u64 = losses.iter().map(|report| report.loss.bytes).sum();
    format!(
        "{} range(s), at most {records} record(s) and {bytes} bytes",
        losses.len()
    )
}

fn print_report(report: &LossReport) -> Result<(), CliError> {
    let loss = &report.loss;
    line(&format!(
        "  offsets {}..{}: {}, found {}",
        loss.first,
        loss.next,
        loss.cause,
        time(loss.since_ms)
    ))?;
    for (side, batch) in [
        ("before", report.before.first()),
        ("behind", report.behind.first()),
    ] {
        line(&format!(
            "    {side}: {}",
            batch.map_or_else(|| "nothing that can be read".to_owned(), neighbour)
        ))?;
    }
    match sequences(report) {
        Some(text) => line(&format!("    {text}")),
        None => Ok(()),
    }
}

fn neighbour(batch: &Neighbour) -> String {
    let sender = match batch.producer_id {
        0.. => format!(
            ", producer {}, sequences {} to {}",
            batch.producer_id, batch.first_sequence, batch.last_sequence
        ),
        _ => ", from a producer without an id".to_owned(),
    };
    format!(
        "offsets {}..{}, latest time {}{sender}",
        batch.first,
        batch.next,
        time(batch.timestamp)
    )
}

/// If one producer wrote the batches on both sides, the gap in its sequences shows which records it lost.
fn sequences(report: &LossReport) -> Option<String> {
    let (before, behind) = (report.before.first()?, report.behind.first()?);
    let same = before.producer_id >= 0 && before.producer_id == behind.producer_id;
    let (first, last) = (before.last_sequence + 1, behind.first_sequence - 1);
    (same && first <= last).then(|| {
        format!(
            "of producer {} sequences {first} to {last} are lost: {} record(s)",
            before.producer_id,
            last - first + 1
        )
    })
}

fn report_object(report: &LossReport) -> Value {
    let mut object = loss_object(&report.loss);
    object["before"] = json!(report.before.first().map(neighbour_object));
    object["behind"] = json!(report.behind.first().map(neighbour_object));
    object
}

fn neighbour_object(batch: &Neighbour) -> Value {
    json!({
        "from": batch.first.0,
        "to": batch.next.0,
        "timestamp": batch.timestamp,
        "producer_id": (batch.producer_id >= 0).then_some(batch.producer_id),
        "first_sequence": batch.first_sequence,
        "last_sequence": batch.last_sequence,
    })
}
