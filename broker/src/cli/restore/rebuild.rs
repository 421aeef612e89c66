//! `ringfence topics rebuild`: makes manifests from the objects in the bucket.

use std::collections::BTreeMap;

use clap::Args;
use futures_util::future::join_all;

use super::archive::{Archive, ArchivedTopic, Source, TOPICS_AT_ONCE};
use super::holders::Holders;
use super::partitions::{Action, Partitions, Task};
use super::report::{Outcome, PartitionReport, Report};
use super::target::Target;
use crate::cli::Remote;
use crate::cli::output::CliError;

const IF_HOLDER_LIVES: &str = "Only that cluster knows what the manifests must hold, so run this against it, or leave its topics out with --owner CLUSTER";

/// Rebuild the missing, corrupt or stale manifests of tiered topics from their objects
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence topics rebuild --broker-config /etc/ringfence/ringfence.toml
  ringfence topics rebuild orders --url s3://logs/copy --execute

Nothing is deleted, and the brokers need no restart. A copy of a bucket needs no cluster.")]
pub(in crate::cli) struct Rebuild {
    #[command(flatten)]
    source: Source,
    /// Write the manifests; without this, only show what they would have
    #[arg(long)]
    execute: bool,
    #[command(flatten)]
    remote: Remote,
}

impl Rebuild {
    pub(in crate::cli) async fn run(self) -> Result<(), CliError> {
        let (archive, mut report) = (Archive::open(&self.source)?, Report::default());
        let target = self.target(&archive, &mut report).await?;
        let topics = archive.select(&self.source.names, &mut report).await?;
        let holders = Holders::of(&archive, target.as_ref().map(Target::id), &topics).await?;
        if let Some(refusal) = holders.refusal(self.source.holder_is_gone, IF_HOLDER_LIVES) {
            report.refuse(refusal, self.execute);
            if self.execute {
                return report.finish(self.remote.json, &[]);
            }
        }
        let partitions = Partitions::new(&archive.requests, &topics);
        for some in topics.chunks(TOPICS_AT_ONCE) {
            let outcomes = join_all(
                some.iter()
                    .map(|it| self.rebuild(&partitions, target.as_ref(), it)),
            )
            .await;
            some.iter()
                .zip(outcomes)
                .try_for_each(|(topic, outcome)| report.add(topic, outcome))?;
        }
        drop(partitions);
        let footer = (!self.execute)
            .then_some("Nothing was changed. With --execute, each manifest that is not ok is replaced.");
        report.finish(self.remote.json, footer.as_slice())
    }

    /// The cluster, if it uses this bucket.
    async fn target(&self, archive: &Archive, report: &mut Report) -> Result<Option<Target>, CliError> {
        let cause = match self.remote.connect().await {
            Err(error) => error.to_string(),
            Ok(client) => {
                let target = Target::of(client).await?;
                report.cluster = Some(target.id().to_string());
                match target.mismatch(archive).await? {
                    Some(cause) => cause,
                    None => return Ok(Some(target)),
                }
            }
        };
        report.warnings.push(format!(
            "the bucket is not compared with what its brokers remember: {cause}"
        ));
        Ok(None)
    }

    async fn rebuild(
        &self,
        partitions: &Partitions<'_>,
        target: Option<&Target>,
        topic: &ArchivedTopic,
    ) -> Outcome {
        let leaders = &match target.filter(|it| it.owns(topic)) {
            Some(target) => target.remembered(topic).await?,
            None => BTreeMap::new(),
        };
        let restores = self.execute.then_some(topic.descriptor.restores);
        let found = partitions
            .run(Task {
                leaders,
                restores,
                ..Task::new(topic, Action::Rebuild)
            })
            .await?;
        let state = match found.iter().all(PartitionReport::is_sound) {
            _ if found.iter().any(PartitionReport::is_damaged) => "damaged",
            true => "sound",
            false if self.execute => "rebuilt",
            false => "rebuildable",
        };
        Ok((state, found))
    }
}
