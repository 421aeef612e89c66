//! `ringfence topics take-over`: moves the claim to a bucket between two clusters that descend from the same disks.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use ringfence_core::limits::tuning::TierTuning;
use ringfence_core::tier::TierError;
use ringfence_core::tier::claim::Claim;

use super::archive::{Archive, ArchivedTopic, Location, TOPICS_AT_ONCE};
use super::partitions::{Action, Partitions, Task};
use super::report::{Outcome, Report};
use super::target::Target;
use super::{discards, holders};
use crate::cli::Remote;
use crate::cli::confirmation::{Confirmation, ask};
use crate::cli::output::{CliError, line};

const IF_HOLDER_LIVES: &str = "Give a staging copy a copy of the bucket under another URL. Only if that cluster is lost or has stopped for good, add --holder-is-gone";

/// Let this cluster write to a bucket that a copy of it, or its original, holds
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence topics take-over --broker-config /etc/ringfence/ringfence.toml
  ringfence topics take-over --url s3://logs/staging --discard-uploads --execute
  ringfence topics take-over --url s3://logs/prod --holder-is-gone --keep-uploads --execute

Of two clusters that descend from the same disks, only one writes to a bucket or deletes from it. The other only reads.
A staging copy needs its own copy of the bucket, under another URL.")]
pub(in crate::cli) struct TakeOver {
    #[command(flatten)]
    location: Location,
    /// Give up the records that the other cluster has uploaded since the two parted
    #[arg(long)]
    discard_uploads: bool,
    /// Keep those records, as when this is a backup of a broker that is lost
    #[arg(long, conflicts_with = "discard_uploads")]
    keep_uploads: bool,
    /// The cluster that uses this very bucket is lost, or has stopped for good
    #[arg(long)]
    holder_is_gone: bool,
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
            return if self.remote.json {
                Report::of(target).finish(true, &[])
            } else {
                line("This cluster holds the bucket already.")
            };
        };
        let topics = own_topics(archive, target).await?;
        let mut preview = self.visit(archive, target, &topics, None).await?;
        let (url, holder) = (&archive.url, claim.holder());
        let is_copy = is_copy_of_bucket(archive, target, &claim, &preview);
        let effect = if is_copy {
            preview.ignore_other_cluster();
            let later = match preview.discarded() {
                0 => String::new(),
                records => format!(" --discard-uploads drops {records} later records from the copy."),
            };
            format!("{url} is a copy of the bucket of {holder}, which keeps its own.{later}")
        } else {
            format!(
                "{url} is the very bucket that {holder} uses, which could then neither write to it nor delete from it."
            )
        };
        let refusal = (!is_copy && !self.holder_is_gone).then_some(IF_HOLDER_LIVES);
        if let Some(refusal) = refusal.filter(|_| self.execute) {
            return Err(CliError::failed(format!(
                "{effect} Nothing was changed. {refusal}"
            )));
        }
        if !self.execute || !preview.problems.is_empty() {
            if let Some(refusal) = refusal {
                preview.refuse(refusal.to_owned(), false);
            }
            eprintln!("Nothing was changed. {effect}");
            return preview.finish(self.remote.json, &[]);
        }
        if preview.discarded() > 0 && !self.discard_uploads {
            preview.print_warnings();
            return Err(CliError::failed(
                "the other cluster has uploaded records that this one lacks; choose --keep-uploads or --discard-uploads",
            ));
        }
        if !is_copy && self.confirmation.is_needed(self.remote.json) {
            preview.show()?;
            eprintln!("{effect} This cluster's retention applies to it at once.");
            ask("Take the bucket over?")?;
        }
        let mut report = self.apply(archive, target, &topics, &claim).await?;
        if is_copy {
            report.ignore_other_cluster();
        }
        let advice = "Restart a single broker now, so that its logs continue at the end of the bucket.";
        report.finish(self.remote.json, self.keep_uploads.then_some(advice).as_slice())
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
    ) -> Result<Report, CliError> {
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
        let mut report = self.visit(archive, target, topics, Some(claim)).await?;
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
        Ok(report)
    }

    /// Only a preview lacks the claim that was `revoked`.
    async fn visit(
        &self,
        archive: &Archive,
        target: &Target,
        topics: &[ArchivedTopic],
        revoked: Option<&Claim>,
    ) -> Result<Report, CliError> {
        let (partitions, mut report) = (Partitions::new(&archive.requests, topics), Report::of(target));
        for some in topics.chunks(TOPICS_AT_ONCE) {
            let visits = some
                .iter()
                .map(|it| self.topic((archive, target, &partitions), it, revoked));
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
        revoked: Option<&Claim>,
    ) -> Outcome {
        let (own, leaders) = if self.keep_uploads {
            Default::default()
        } else {
            (target.places(), target.remembered(topic).await?)
        };
        let rewind = |saved| Action::Rewind {
            may_discard: self.discard_uploads || revoked.is_none(),
            own: &own,
            saved,
        };
        let task = Task {
            leaders: &leaders,
            ..Task::new(
                topic,
                if self.keep_uploads { Action::Inspect } else { rewind(None) },
            )
        };
        let mut found = partitions.run(task).await?;
        let Some(holders) = revoked.map(Claim::places) else {
            return Ok(("held elsewhere", found));
        };
        if !self.keep_uploads {
            let saved = discards::save((archive, target, partitions), topic, &found).await?;
            let task = Task {
                action: rewind(saved.map(|it| (it.prefix.topic, &holders[..]))),
                restores: Some(topic.descriptor.restores + 1),
                ..task
            };
            partitions.count_again(topic);
            found = partitions.run(task).await?;
        }
        // That lets this cluster's leaders succeed the other's, whatever their epochs.
        let count = (!self.keep_uploads).then_some(leaders.len() as u32);
        archive.set_owner(topic, target.id(), count).await?;
        Ok(("taken over", found))
    }
}

/// Whether the holder uses another bucket, of which this is a copy. If the claim does not say, the manifests do.
fn is_copy_of_bucket(archive: &Archive, target: &Target, claim: &Claim, preview: &Report) -> bool {
    holders::is_copy(archive, &claim.sites_without(&target.incarnations())).unwrap_or_else(|| {
        let mut locations = preview.locations().peekable();
        locations.peek().is_some() && !locations.any(|it| target.has_location(it))
    })
}

/// The latest generation of each of the cluster's topics, even if the other cluster has deleted it.
async fn own_topics(archive: &Archive, target: &Target) -> Result<Vec<ArchivedTopic>, CliError> {
    let (mut problems, mut own) = (Vec::new(), Vec::new());
    for topic in archive.all(&mut problems).await? {
        if topic.is_latest
            && topic.descriptor.cluster == target.id().to_string()
            && target.name_of(&topic).is_some()
            && (!topic.is_deleted() || target.is_tiered(&topic).await?)
        {
            own.push(topic);
        }
    }
    problems.iter().for_each(|it| eprintln!("warning: {it}"));
    Ok(own)
}
