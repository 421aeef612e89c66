//! `ringfence topics take-over`: moves the claim to a bucket between two clusters that descend from the same disks.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;

use super::archive::{Archive, ArchivedTopic, Location, TOPICS_AT_ONCE};
use super::partitions::{Action, Partitions, Task};
use super::report::{Outcome, Report};
use super::target::Target;
use crate::cli::Remote;
use crate::cli::confirmation::{Confirmation, ask};
use crate::cli::output::{CliError, line};
use crate::core::tier::TierError;
use crate::core::tier::claim::Claim;
use crate::core::tuning::TierTuning;

/// Let this cluster write to a bucket that a copy of it, or its original, holds
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence topics take-over --broker-config /etc/ringfence/ringfence.toml
  ringfence topics take-over --url s3://logs/staging --discard-uploads --execute

Of two clusters that descend from the same disks, only one writes to a bucket or deletes from it. The other only reads.
A staging copy needs its own copy of the bucket. Run this on it only once it has one.")]
pub(in crate::cli) struct TakeOver {
    #[command(flatten)]
    location: Location,
    /// Give up the records that the other cluster has uploaded since the two parted
    #[arg(long)]
    discard_uploads: bool,
    /// Keep those records, as when this is a backup of a broker that is lost
    #[arg(long, conflicts_with = "discard_uploads")]
    keep_uploads: bool,
    /// Take the bucket over; without this, only show what that would do
    #[arg(long)]
    execute: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    remote: Remote,
}

impl TakeOver {
    pub(in crate::cli) async fn run(self) -> Result<(), CliError> {
        let (archive, target) = (
            &Archive::open_at(&self.location)?,
            &Target::of(self.remote.connect().await?).await?,
        );
        let Some(claim) = self.foreign_claim(archive, target).await? else {
            return match self.remote.json {
                true => Report::of(target).finish(true, &[]),
                false => line("This cluster holds the bucket already."),
            };
        };
        let topics = own_topics(archive, target).await?;
        let preview = self.visit(archive, target, &topics, false).await?;
        let effect = format!(
            "{} is held by {}, which could then neither write to it nor delete from it.",
            archive.url,
            claim.holder()
        );
        if !self.execute || !preview.problems.is_empty() {
            eprintln!("Nothing was changed. {effect}");
            return preview.finish(self.remote.json, &[]);
        }
        if preview.discarded() > 0 && !self.discard_uploads {
            preview.print_warnings();
            return Err(CliError::failed(
                "the other cluster has uploaded records that this one lacks; choose --keep-uploads or --discard-uploads",
            ));
        }
        if self.confirmation.is_needed(self.remote.json) {
            preview.show()?;
            eprintln!("{effect} This cluster's retention applies to it at once.");
            ask("Take the bucket over?")?;
        }
        self.apply(archive, target, &topics, &claim).await
    }

    /// `None` if the cluster holds the bucket.
    async fn foreign_claim(&self, archive: &Archive, target: &Target) -> Result<Option<Claim>, CliError> {
        if let Some(cause) = target.other_url(archive).await {
            return Err(CliError::failed(format!(
                "this cluster does not use the bucket {}: {cause}; give this command the configuration file of one of its brokers",
                archive.url
            )));
        }
        let (claim, brokers) = (
            archive.requests.claim(target.prefix()).await,
            target.incarnations(),
        );
        match claim {
            _ if brokers.is_empty() => Err(CliError::failed(
                "no broker has a claim to a bucket; upgrade the brokers, and set remote.storage.url",
            )),
            Err(TierError::Corrupt(_)) => Ok(Some(Claim::default())),
            claim => Ok(claim?.filter(|it| brokers.iter().any(|(node, own)| !it.is_held_by(*node, *own)))),
        }
    }

    /// Nobody holds the bucket while its manifests change. The command can be repeated if it fails meanwhile.
    async fn apply(
        &self,
        archive: &Archive,
        target: &Target,
        topics: &[ArchivedTopic],
        claim: &Claim,
    ) -> Result<(), CliError> {
        let (prefix, pause) = (
            target.prefix(),
            Duration::from_millis(2 * TierTuning::default().proof_ms()),
        );
        archive
            .requests
            .set_claim(prefix, claim.granted_to(&BTreeMap::new()))
            .await?;
        // The former holder relies on its last look at the claim for so long.
        tokio::time::sleep(pause).await;
        let mut report = self.visit(archive, target, topics, true).await?;
        if report.problems.is_empty() || self.keep_uploads {
            // So does a leader here on the manifest that it has loaded.
            tokio::time::sleep(pause).await;
            archive
                .requests
                .set_claim(prefix, claim.granted_to(&target.incarnations()))
                .await?;
        } else {
            report
                .problems
                .push("no cluster holds the bucket now; run this again".to_owned());
        }
        let advice = "Restart a single broker now, so that its logs continue at the end of the bucket.";
        report.finish(self.remote.json, self.keep_uploads.then_some(advice).as_slice())
    }

    async fn visit(
        &self,
        archive: &Archive,
        target: &Target,
        topics: &[ArchivedTopic],
        writes: bool,
    ) -> Result<Report, CliError> {
        let (partitions, mut report) = (Partitions::new(&archive.requests, topics), Report::of(target));
        for some in topics.chunks(TOPICS_AT_ONCE) {
            let visits = some
                .iter()
                .map(|it| self.topic((archive, target, &partitions), it, writes));
            for (topic, outcome) in some.iter().zip(join_all(visits).await) {
                report.add(topic, outcome)?;
            }
        }
        // Neither choice could bring missing objects back.
        report.downgrade_damage();
        Ok(report)
    }

    async fn topic(
        &self,
        (archive, target, partitions): (&Archive, &Target, &Partitions<'_>),
        topic: &ArchivedTopic,
        writes: bool,
    ) -> Outcome {
        let task = match self.keep_uploads {
            true => Task::new(topic, Action::Inspect),
            false => Task {
                leaders: &target.remembered(topic).await?,
                restores: writes.then_some(topic.descriptor.restores + 1),
                ..Task::new(
                    topic,
                    Action::Rewind {
                        may_discard: self.discard_uploads || !writes,
                    },
                )
            },
        };
        let found = partitions.run(task).await?;
        if !writes {
            return Ok(("held elsewhere", found));
        }
        // That lets this cluster's leaders succeed the other's, whatever their epochs.
        let count = (!self.keep_uploads).then_some(task.leaders.len() as u32);
        archive.set_owner(topic, target.view.info.cluster, count).await?;
        Ok(("taken over", found))
    }
}

/// The latest generation of each of the cluster's topics, even if the other cluster has deleted it.
async fn own_topics(archive: &Archive, target: &Target) -> Result<Vec<ArchivedTopic>, CliError> {
    let (mut problems, mut own) = (Vec::new(), Vec::new());
    for topic in archive.all(&mut problems).await? {
        if topic.is_latest
            && topic.descriptor.cluster == target.view.info.cluster.to_string()
            && target.name_of(&topic).is_some()
            && (!topic.is_deleted() || target.is_tiered(&topic).await?)
        {
            own.push(topic);
        }
    }
    problems.iter().for_each(|it| eprintln!("warning: {it}"));
    Ok(own)
}
