//! `ringfence topics restore`: creates topics from the bucket of tiered storage, or takes them back from another cluster.

mod archive;
mod partitions;
mod rebuild;
mod report;
mod requests;
mod target;

use std::collections::BTreeMap;

use clap::Args;
use futures_util::future::join_all;

use self::archive::{Archive, ArchivedTopic, Source, TOPICS_AT_ONCE};
use self::partitions::{Action, Partitions, Task};
pub(super) use self::rebuild::Rebuild;
use self::report::{Outcome, PartitionReport, Report};
use self::target::Target;
use super::output::CliError;
use super::{Remote, key_value};
use crate::client::{ClusterView, NewTopic};
use crate::settings::goal::MIN_ISR;
use crate::settings::tier::{self, TierState};

/// Clients may have seen leader epochs that never reached the bucket, and ignore lower ones.
const EPOCH_MARGIN: u32 = 1_000;
const NOT_RESTORED: &str = "Not in the bucket: records from END on, topics that were not tiered, offsets of groups, users, ACLs and quotas.\nA transaction near the end may be restored only in part.";
const UNCHANGED: &str = "Nothing was changed. With --execute, this cluster takes the topics over from their owner, even if that still runs.";
const UNDO: &str = "To undo this, run the same command on the former owner. Deleting a topic here before that deletes its objects.";

/// Bring tiered topics back from their bucket, into a new cluster or their former one
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence topics restore --broker-config /etc/ringfence/ringfence.toml
  ringfence topics restore orders --url s3://logs/prod --config retention.ms=-1 --execute

No records are copied. The cluster that had the topics loses the use of their objects.
To undo a restore, run this command on that cluster.")]
pub(super) struct Restore {
    #[command(flatten)]
    source: Source,
    /// Replicas of each partition [default: as before, or as many as there are brokers]
    #[arg(long, short, value_name = "R", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// A setting that differs from the stored one, for instance retention.ms=-1
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
    /// End each partition at its first gap, and give up the records after it
    #[arg(long)]
    stop_at_gap: bool,
    /// When undoing a restore, give up the records that the other cluster has uploaded
    #[arg(long)]
    discard_uploads: bool,
    /// Restore them; without this, only show what the bucket has
    #[arg(long)]
    execute: bool,
    #[command(flatten)]
    remote: Remote,
}

struct Context<'a> {
    archive: &'a Archive,
    target: &'a Target,
    partitions: Partitions<'a>,
    is_own_bucket: bool,
}

impl Restore {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let (archive, mut report) = (&Archive::open(&self.source)?, Report::default());
        let target = &Target::of(self.remote.connect().await?).await?;
        report.cluster = Some(target.view.info.cluster.to_string());
        let topics = archive.select(&self.source.names, &mut report.problems).await?;
        let mismatch = target.mismatch(archive).await?;
        if let Some(cause) = &mismatch {
            let refusal = format!(
                "{cause}, so nothing can be restored; give this command the configuration file of one of its brokers, and try that with `ringfence doctor --config FILE`"
            );
            if self.execute {
                report.problems.push(refusal);
                return report.finish(self.remote.json, &[]);
            }
            report.warnings.push(refusal);
        }
        self.check_names(&topics)?;
        let cx = Context {
            archive,
            target,
            partitions: Partitions::new(&archive.requests, &topics),
            is_own_bucket: mismatch.is_none(),
        };
        for some in topics.chunks(TOPICS_AT_ONCE) {
            let outcomes = join_all(some.iter().map(|it| self.restore(&cx, it))).await;
            some.iter()
                .zip(outcomes)
                .try_for_each(|(topic, outcome)| report.add(topic, outcome))?;
        }
        drop(cx);
        report.finish(
            self.remote.json,
            &[NOT_RESTORED, if self.execute { UNDO } else { UNCHANGED }],
        )
    }

    fn check_names(&self, topics: &[ArchivedTopic]) -> Result<(), CliError> {
        match topics
            .windows(2)
            .find(|pair| pair[0].descriptor.name == pair[1].descriptor.name)
        {
            Some([a, b]) if self.execute => Err(CliError::failed(format!(
                "{} and {} are both named {}; choose one by its id",
                a.prefix.topic, b.prefix.topic, a.descriptor.name
            ))),
            _ => Ok(()),
        }
    }

    async fn restore(&self, cx: &Context<'_>, topic: &ArchivedTopic) -> Outcome {
        let action = Action::TakeOver {
            stops_at_gap: self.stop_at_gap,
        };
        let task = Task {
            topic,
            leaders: &BTreeMap::new(),
            action,
            restores: None,
        };
        match cx.target.namesake(topic) {
            None => self.take_over(cx, task).await,
            Some(other) if other != topic.prefix.topic => Err(CliError::failed(
                "this cluster has another topic of that name; stop its clients, and delete it first",
            )),
            Some(_) if !cx.is_own_bucket => Ok(("present", cx.partitions.run(task).await?)),
            Some(_) => {
                let task = Task {
                    leaders: &cx.target.remembered(topic).await?,
                    ..task
                };
                match cx.target.owns(topic) {
                    true => Ok(("present", cx.partitions.run(task).await?)),
                    false => self.take_back(cx, task).await,
                }
            }
        }
    }

    async fn take_over(&self, cx: &Context<'_>, task: Task<'_>) -> Outcome {
        let (Target { client, view, .. }, topic) = (cx.target, task.topic);
        let (name, had, brokers) = (
            &topic.descriptor.name,
            topic.descriptor.replication_factor,
            view.live.len(),
        );
        if self.replication_factor.is_none() && usize::from(had) > brokers {
            eprintln!(
                "warning: {name} had {had} replicas, but gets {brokers}, and at most that {MIN_ISR}; start more brokers first, or raise both afterwards"
            );
        }
        if !self.execute {
            return Ok(("restorable", cx.partitions.run(task).await?));
        }
        // Before the old cluster loses the topic.
        client.check_topic(self.definition(view, topic, 0)).await?;
        let restores = Some(cx.archive.set_owner(topic, view.info.cluster).await?);
        let partitions = cx.partitions.run(Task { restores, ..task }).await?;
        let epoch = partitions.iter().map(PartitionReport::epoch).max().unwrap_or(0);
        client.create_topic(self.definition(view, topic, epoch)).await?;
        Ok(("restored", partitions))
    }

    /// The descriptor changes last, because this cluster's leaders must not load a manifest with the other's records.
    async fn take_back(&self, cx: &Context<'_>, task: Task<'_>) -> Outcome {
        let cluster = cx.target.view.info.cluster;
        let action = Action::TakeBack {
            cluster: &cluster.to_string(),
            may_discard: self.discard_uploads || !self.execute,
        };
        let found = cx.partitions.run(Task { action, ..task }).await?;
        if !self.execute {
            return Ok(("returnable", found));
        }
        cx.partitions.count_again(task.topic);
        let restores = Some(task.topic.descriptor.restores + 1);
        let partitions = cx
            .partitions
            .run(Task {
                action,
                restores,
                ..task
            })
            .await?;
        cx.archive.set_owner(task.topic, cluster).await?;
        Ok(("returned", partitions))
    }

    fn definition(
        &self,
        view: &ClusterView,
        ArchivedTopic { prefix, descriptor }: &ArchivedTopic,
        last_epoch: u32,
    ) -> NewTopic {
        let replication_factor = self
            .replication_factor
            .unwrap_or(descriptor.replication_factor.min(view.live.len() as u16));
        let state = TierState {
            generation: prefix.generation,
            is_created: true,
            bucket: None,
            restored: Some((prefix.topic, last_epoch + EPOCH_MARGIN)),
        };
        let mut settings = descriptor.settings.clone();
        settings.retain(|key, value| {
            key != MIN_ISR || value.parse().is_ok_and(|min: u16| min <= replication_factor)
        });
        settings
            .entry(crate::settings::compaction::POLICY.to_owned())
            .or_insert_with(|| "delete".to_owned());
        settings.extend(self.config.clone());
        settings.extend([
            (tier::STATE.to_owned(), state.to_string()),
            (tier::ENABLE.to_owned(), true.to_string()),
        ]);
        NewTopic {
            name: descriptor.name.clone(),
            partitions: descriptor.partitions,
            replication_factor,
            assignment: Vec::new(),
            settings: settings.into_iter().collect(),
        }
    }
}
