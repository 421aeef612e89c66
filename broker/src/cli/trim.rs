//! `ringfence topics trim`: deletes the oldest records of partitions.

use std::collections::BTreeMap;

use clap::Args;
use ringfence_client::{Client, Lookups, StartAt, name_topic};
use ringfence_core::settings::{TopicState, tier};
use ringfence_engine::limits::MIN_FREED_BYTES;
use ringfence_engine::types::{Offset, PartitionId};
use ringfence_protocol::native::TopicDescription;
use ringfence_protocol::topic_name::is_internal_topic;
use ringfence_server::tier_sums::TierSums;
use serde_json::json;

use super::Remote;
use super::confirmation::{Confirmation, ask};
use super::consume::choose_partitions;
use super::names::TopicName;
use super::output::{self, CliError, Table, or_dash};
use super::position::Position;
use super::preview::{grace_note, has_flag, is_protected};

/// Delete the records before an offset or a time
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence topics trim events --before -7d
  ringfence topics trim events --partition 3 --before 1200 --execute
  ringfence topics trim events --before end --execute")]
pub(super) struct Trim {
    #[command(flatten)]
    name: TopicName,
    /// Only these partitions [default: all]
    #[arg(long, short, alias = "partitions", value_name = "P", value_delimiter = ',')]
    partition: Vec<u32>,
    /// The first record to keep: an offset, -N to keep the last N offsets, a time such as 2026-12-01 or -7d, or end to keep none
    #[arg(long, value_name = "end|OFFSET|-N|TIME", allow_hyphen_values = true)]
    before: Position,
    /// Delete the records; without it the new start offsets are only shown
    #[arg(long)]
    execute: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    remote: Remote,
}

struct Change {
    old_start: Offset,
    new_start: Offset,
    end: Offset,
    error: Option<String>,
}

type Changes = BTreeMap<PartitionId, Change>;

impl Trim {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let client = self.remote.connect().await?;
        let topic = self.check_topic(&client).await?;
        let grace = self.grace_note(&client, &topic).await;
        let planned = self.plan(&client).await;
        let mut changes = planned.map_err(|error| error.naming(topic.id, &topic.name))?;
        if self.execute {
            self.confirm(&changes, grace.as_deref())?;
            apply(&client, &topic.name, &mut changes).await;
        }
        let printed = self.print(&changes);
        grace
            .iter()
            .filter(|_| !self.execute)
            .for_each(|it| eprintln!("{it}"));
        let errors: Vec<_> = changes.values().filter_map(|it| it.error.as_ref()).collect();
        match errors.first() {
            Some(error) => Err(CliError::failed(format!(
                "{} of {} partition(s) did not confirm the deletion: {error}",
                errors.len(),
                changes.len()
            ))),
            None => printed,
        }
    }

    /// For the preview of a tiered topic. A user who may not describe the cluster gets none.
    async fn grace_note(&self, client: &Client, topic: &TopicDescription) -> Option<String> {
        let is_shown = !self.remote.json && (!self.execute || self.confirmation.is_needed(false));
        (is_shown && has_flag(topic, tier::ENABLE)).then_some(())?;
        let view = super::cluster::view_if_allowed(client).await.ok()??;
        let sums = TierSums::of(Some(&view), topic.id, &topic.settings)?;
        let mut note = grace_note(sums.grace_ms?);
        let is_stuck = has_flag(topic, tier::COPY_DISABLE) || sums.failing_partitions > Some(0);
        if is_stuck && let Some(lag @ 1..) = sums.upload_lag_bytes {
            let lag = indicatif::HumanBytes(lag);
            note += &format!(
                " Uploads are paused or failing, so the topic's newest {lag} cannot be brought back."
            );
        }
        if sums.is_partial {
            note += " Not every leader reports, so it is unknown how much in all is not uploaded.";
        }
        Some(note)
    }

    fn confirm(&self, changes: &Changes, grace: Option<&str>) -> Result<(), CliError> {
        let count = |below: fn(&Change) -> Offset| {
            changes
                .values()
                .map(|it| below(it).0 - it.old_start.0)
                .sum::<u64>()
        };
        let (records, all) = (count(|it| it.new_start), count(|it| it.end));
        if records == 0 || !self.confirmation.is_needed(self.remote.json) {
            return Ok(());
        }
        eprintln!(
            "Up to {records} records of {all} in {} partition(s) would be deleted.",
            changes.len()
        );
        explain_space();
        grace.into_iter().for_each(|it| eprintln!("{it}"));
        ask(&format!("Trim topic {}?", self.name.as_str()))
    }

    /// Refuses what the brokers would, so that a preview does not promise it.
    async fn check_topic(&self, client: &Client) -> Result<TopicDescription, CliError> {
        let name = self.name.as_str();
        if is_internal_topic(name) {
            return Err(CliError::failed(format!(
                "topic '{name}' is internal, and only the brokers delete its records"
            )));
        }
        let topic = client.describe_topic(name).await?;
        if topic
            .settings
            .iter()
            .any(|it| it.key == "cleanup.policy" && it.value == "compact")
        {
            return Err(CliError::failed(format!(
                "topic '{name}' is only compacted; delete its keys with tombstones, or add delete to its cleanup.policy"
            )));
        }
        let state = client
            .topic_info(name)
            .await?
            .and_then(|it| TopicState::of_info(&it).ok());
        if state
            .and_then(|it| it.mark)
            .is_some_and(|it| it.drill().is_some())
        {
            return Err(CliError::failed(format!(
                "topic '{name}' is a copy in a drill, which could not undo this; run `ringfence mirror drill end` first"
            )));
        }
        if is_protected(&topic) {
            eprintln!(
                "note: topic '{name}' has deletion.protection, which keeps the topic but not its records"
            );
        }
        Ok(topic)
    }

    async fn plan(&self, client: &Client) -> Result<Changes, CliError> {
        let (mut lookups, mut changes) = (Lookups::new(), Changes::new());
        for partition in choose_partitions(&client.topic(self.name.as_str()).await?, &self.partition)? {
            let (client, before) = (client.clone(), self.before);
            lookups.begin(partition, async move {
                let old_start = StartAt::Beginning.resolve(&client, partition).await?;
                Ok(Change {
                    old_start,
                    new_start: before.resolve(&client, partition, None).await?.max(old_start),
                    end: StartAt::End.resolve(&client, partition).await?,
                    error: None,
                })
            });
        }
        while let Some((partition, change)) = lookups.next().await {
            let change = change.map_err(|error| CliError::failed(format!("nothing was deleted: {error}")))?;
            changes.insert(partition, change);
        }
        if let Some((partition, change)) = changes.iter().find(|(_, it)| it.new_start > it.end) {
            return Err(CliError::failed(format!(
                "offset {} is past the end {} of partition {}, so nothing was deleted; choose partitions with --partition, write a time like 2026-12-01T00:00:00Z, or delete all records with --before end",
                change.new_start, change.end, partition.index
            )));
        }
        Ok(changes)
    }

    fn print(&self, changes: &Changes) -> Result<(), CliError> {
        let mut table = Table::new(&["PARTITION", "OLD-START", "NEW-START", "END"]);
        let mut objects = Vec::new();
        for (partition, it) in changes {
            let new_start = it.error.is_none().then_some(it.new_start.0);
            objects.push(json!({"partition": partition.index, "old_start": it.old_start.0, "new_start": new_start, "end": it.end.0, "error": it.error}));
            table.row(vec![
                partition.index.to_string(),
                it.old_start.to_string(),
                or_dash(new_start),
                it.end.to_string(),
            ]);
        }
        if self.remote.json {
            return output::json(
                &json!({"topic": self.name.as_str(), "executed": self.execute, "partitions": objects}),
            );
        }
        table.print()?;
        if !self.execute {
            explain_space();
            eprintln!("Nothing was changed; add --execute to delete the records before NEW-START.");
        }
        Ok(())
    }
}

fn explain_space() {
    eprintln!(
        "note: the space returns after file.delete.delay.ms. About {} MiB per partition may stay unless the disk is nearly full, \
         or a whole segment if it has a hard link or its file system cannot punch holes.",
        MIN_FREED_BYTES >> 20
    );
}

/// Includes partitions whose leader starts there already: after a timeout, their followers may not.
async fn apply(client: &Client, name: &str, changes: &mut Changes) {
    let mut deletions = Lookups::new();
    for (&partition, change) in changes.iter() {
        let (client, before) = (client.clone(), change.new_start);
        deletions.begin(partition, async move {
            client.delete_records(partition, before).await
        });
    }
    while let Some((partition, result)) = deletions.next().await {
        let error = result
            .err()
            .map(|it| name_topic(&it.to_string(), partition.topic, name));
        changes.entry(partition).and_modify(|it| it.error = error);
    }
}
