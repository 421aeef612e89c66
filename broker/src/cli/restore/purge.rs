//! `ringfence topics purge`: deletes the objects of deleted topics without waiting for their grace period.

use clap::Args;
use ringfence_core::tier::{LISTING_KEYS, Op};
use serde_json::json;

use super::archive::{Archive, ArchivedTopic, Source};
use super::holders::Holders;
use super::report::Report;
use super::target::Target;
use crate::cli::Remote;
use crate::cli::confirmation::{Confirmation, ask};
use crate::cli::output::{self, CliError, Table, line};

const IF_HOLDER_LIVES: &str = "That cluster could then no longer restore them, so run this against it, or leave its topics out with --owner CLUSTER";

/// Delete the objects of a deleted tiered topic now, instead of after their grace period
#[derive(Debug, Args)]
#[command(mut_arg("names", |arg| arg.help("The deleted topics; name at least one")))]
#[command(after_help = "Examples:
  ringfence topics purge orders --broker-config /etc/ringfence/ringfence.toml --execute

This also works while the bucket is full. For a topic that still exists, set remote.storage.delete.delay.ms=0 on it instead.")]
pub(in crate::cli) struct Purge {
    #[command(flatten)]
    source: Source,
    /// Delete them; without this, only count them
    #[arg(long)]
    execute: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    remote: Remote,
}

impl Purge {
    pub(in crate::cli) async fn run(self) -> Result<(), CliError> {
        let archive = Archive::open(&self.source)?;
        if self.source.names.is_empty() {
            return Err(CliError::Usage(
                "name the topics; `ringfence topics restore` lists the deleted ones".to_owned(),
            ));
        }
        let target = Target::of(self.remote.connect().await?).await?;
        let topics = self.select(&archive, &target).await?;
        let holders = Holders::of(&archive, Some(target.id()), &topics).await?;
        if let Some(refusal) = holders.refusal(self.source.holder_is_gone, IF_HOLDER_LIVES) {
            let mut report = Report::default();
            report.refuse(refusal, self.execute);
            report.finish(false, &[])?;
        }
        let (mut table, mut found, mut all) =
            (Table::new(&["TOPIC", "ID", "OBJECTS"]), Vec::new(), Vec::new());
        for topic in &topics {
            let (name, id) = (&topic.descriptor.name, topic.prefix.topic.to_string());
            let keys = archive.requests.keys(topic.prefix.partitions()).await?;
            found.push(json!({"name": name, "id": id, "objects": keys.len()}));
            table.row(vec![name.clone(), id, keys.len().to_string()]);
            all.push(keys);
        }
        if !self.remote.json {
            table.print()?;
        }
        if self.execute {
            if self.confirmation.is_needed(self.remote.json) {
                ask("These objects are the only copy of their records. Delete them for good?")?;
            }
            for (topic, keys) in topics.iter().zip(all) {
                delete(&archive, topic, &keys).await?;
            }
        }
        match (self.remote.json, self.execute) {
            (true, _) => output::json(&json!({"executed": self.execute, "topics": found})),
            (false, true) => line("The objects are deleted."),
            (false, false) => {
                line("Nothing was changed. With --execute, these topics can no longer be restored.")
            }
        }
    }

    /// The named topics that are marked as deleted, or that their own cluster no longer has.
    async fn select(&self, archive: &Archive, target: &Target) -> Result<Vec<ArchivedTopic>, CliError> {
        if let Some(cause) = target.mismatch(archive).await? {
            return Err(CliError::failed(format!("{cause}, so nothing was deleted")));
        }
        let mut problems = Vec::new();
        let mut topics = archive.all(&mut problems).await?;
        topics.retain(|it| {
            let is_gone = match target.name_of(it) {
                None => it.is_deleted() || it.descriptor.cluster == target.id().to_string(),
                Some(_) => it.is_deleted(),
            };
            is_gone && self.source.names.iter().any(|name| it.is_named(name))
        });
        match self
            .source
            .names
            .iter()
            .find(|name| !topics.iter().any(|it| it.is_named(name)))
        {
            Some(name) => {
                problems.push(format!("the bucket has no objects of a deleted topic {name}; to free those of an existing topic, set remote.storage.delete.delay.ms=0 on it"));
                Err(CliError::failed(problems.join("\n")))
            }
            None => Ok(topics),
        }
    }
}

/// A full bucket takes the mark only once the objects are gone.
async fn delete(archive: &Archive, topic: &ArchivedTopic, keys: &[String]) -> Result<(), CliError> {
    archive.check_unchanged(topic).await?;
    for some in keys.chunks(LISTING_KEYS) {
        archive.requests.execute(&Op::Delete(some.to_vec())).await?;
    }
    if !topic.is_deleted() {
        archive.mark_deleted(topic).await?;
    }
    Ok(())
}
