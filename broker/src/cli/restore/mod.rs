//! `ringfence topics restore`: creates topics from the bucket of tiered storage, or takes them back from another cluster.

mod archive;
mod discards;
mod expiry;
mod holders;
mod partitions;
mod positions;
mod purge;
mod rebuild;
mod report;
mod requests;
mod take_over;
mod target;

use clap::Args;
use futures_util::future::join_all;
use ringfence_client::ClientError;
use ringfence_core::metadata::topic::command::Creation;
use ringfence_engine::types::TopicId;

use self::archive::{Archive, ArchivedTopic, Source, TOPICS_AT_ONCE};
use self::holders::Holders;
use self::partitions::{Action, Partitions, Task};
pub(super) use self::purge::Purge;
pub(super) use self::rebuild::Rebuild;
use self::report::{Outcome, PartitionReport, Report};
pub(super) use self::requests::Requests;
pub(super) use self::take_over::TakeOver;
use ringfence_client::{ClusterView, NewTopic};
use ringfence_core::settings::goal::MIN_ISR;
use ringfence_core::settings::tier::{self, Limits, TierState};
use ringfence_core::tier::{Descriptor, TopicPrefix};

use self::target::Target;
use super::confirmation::{Confirmation, ask};
use super::output::CliError;
use super::{Remote, key_value};
use ringfence_server::control::random_id;

/// Clients may have seen leader epochs that never reached the bucket, and ignore lower ones.
const EPOCH_MARGIN: u32 = 1_000;
const UNLIMITED_RETENTION: [(&str, &str); 2] = [("retention.ms", "-1"), ("retention.bytes", "-1")];
const NOT_RESTORED: &str = "Not in the bucket: records from END on, topics that were not tiered, offsets of groups, users, ACLs and quotas.\nA cluster keeps the offsets in a topic that it has deleted. A transaction near the end may be restored only in part.";
const UNCHANGED: &str =
    "Nothing was changed. With --execute, this cluster takes the topics over from their owner.";
const IF_HOLDER_LIVES: &str =
    "A restore would take them from it, so rehearse on a copy of the bucket, or copy a topic with --as NAME";
const UNDO: &str = "To undo this, run the same command with --holder-is-gone on the former owner. Deleting a topic here before that deletes its objects.";

/// Bring tiered topics back from their bucket: into a new cluster, into their former one, or after a deletion
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence topics restore --broker-config /etc/ringfence/ringfence.toml
  ringfence topics restore orders --url s3://logs/prod --config retention.ms=-1 --holder-is-gone --execute
  ringfence topics restore orders --url s3://logs/prod --as orders-restored --execute

Without --as, no records are copied, and the cluster that had the topics loses the use of their objects.
If that is another cluster, and this is not a copy of its bucket, the command needs --holder-is-gone.
To undo a restore, run this command on that cluster. A deleted topic is restored only if it is named.")]
pub(super) struct Restore {
    #[command(flatten)]
    source: Source,
    /// Replicas of each partition [default: as before, or as many as there are brokers]
    #[arg(long, short, value_name = "R", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// A setting that differs from the stored one, for instance retention.ms=-1
    #[arg(long, short, value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
    /// Copy one topic into a new one, with the deleted records that the bucket still has, and without retention
    #[arg(long = "as", value_name = "NAME")]
    copy_name: Option<String>,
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
    confirmation: Confirmation,
    #[command(flatten)]
    remote: Remote,
}

struct Context<'a> {
    archive: &'a Archive,
    target: &'a Target,
    partitions: Partitions<'a>,
    is_own_bucket: bool,
    writes: bool,
}

impl Restore {
    pub(super) async fn run(self) -> Result<(), CliError> {
        let archive = &Archive::open(&self.source)?;
        let target = &Target::of(self.remote.connect().await?).await?;
        let mut report = Report::of(target);
        if self.execute && self.copy_name.is_none() && !self.source.names.is_empty() {
            // The brokers may be about to mark a topic as deleted.
            let is_named = |name: &String| self.source.names.contains(name);
            target
                .await_deletions(|it| is_named(&it.name) || is_named(&it.id.to_string()))
                .await?;
        }
        let topics = archive.select(&self.source.names, &mut report).await?;
        let mismatch = target.mismatch(archive).await?;
        let taken = if self.copy_name.is_some() { &[] } else { &topics[..] };
        let holders = Holders::of(archive, Some(target.id()), taken).await?;
        if let Some(refusal) = self.refusal(mismatch.as_deref(), &holders) {
            report.refuse(refusal, self.execute);
            if self.execute {
                return report.finish(self.remote.json, &[]);
            }
        }
        self.check_names(target, &topics)?;
        let context = |writes| Context {
            archive,
            target,
            partitions: Partitions::new(&archive.requests, &topics),
            is_own_bucket: mismatch.is_none(),
            writes,
        };
        if self.execute && self.confirmation.is_needed(self.remote.json) {
            let preview = self.restore_all(context(false), &topics, Report::of(target));
            confirm(&preview.await?, &holders)?;
        }
        let mut report = self.restore_all(context(self.execute), &topics, report).await?;
        if self.execute {
            report.refuse_namesakes();
        }
        let footer = match (self.copy_name.is_some(), self.execute) {
            (false, false) => &[NOT_RESTORED, UNCHANGED][..],
            (false, true) => &[NOT_RESTORED, UNDO],
            (true, false) => {
                &["Nothing was changed. With --execute, these records are copied into the new topic."]
            }
            (true, true) => &[],
        };
        report.finish(self.remote.json, footer)
    }

    fn refusal(&self, mismatch: Option<&str>, holders: &Holders) -> Option<String> {
        match mismatch {
            Some(cause) => Some(format!(
                "{cause}, so nothing can be restored; give this command the configuration file of one of its brokers, and try that with `ringfence doctor --config FILE`"
            )),
            None => holders.refusal(self.source.holder_is_gone, IF_HOLDER_LIVES),
        }
    }

    fn check_names(&self, target: &Target, topics: &[ArchivedTopic]) -> Result<(), CliError> {
        if self.copy_name.is_some() && self.source.names.len() != 1 {
            return Err(CliError::Usage("with --as, name exactly one topic".to_owned()));
        }
        let is_new = |it: &&ArchivedTopic| self.copy_name.is_some() || target.name_of(it).is_none();
        let new: Vec<_> = topics.iter().filter(is_new).collect();
        let clashes = |pair: &&[&ArchivedTopic]| self.name(pair[0]) == self.name(pair[1]);
        match new.windows(2).find(clashes) {
            Some([a, b]) if self.execute => Err(CliError::failed(format!(
                "{} and {} are both named {}; choose one by its id",
                a.address(),
                b.address(),
                a.descriptor.name
            ))),
            _ => Ok(()),
        }
    }

    fn name<'a>(&'a self, topic: &'a ArchivedTopic) -> &'a str {
        self.copy_name.as_ref().unwrap_or(&topic.descriptor.name)
    }

    async fn restore_all(
        &self,
        cx: Context<'_>,
        topics: &[ArchivedTopic],
        mut report: Report,
    ) -> Result<Report, CliError> {
        for some in topics.chunks(TOPICS_AT_ONCE) {
            let outcomes = join_all(some.iter().map(|it| self.restore(&cx, it))).await;
            some.iter()
                .zip(outcomes)
                .try_for_each(|(topic, outcome)| report.add(topic, outcome))?;
        }
        Ok(report)
    }

    async fn restore(&self, cx: &Context<'_>, topic: &ArchivedTopic) -> Outcome {
        if self.copy_name.is_some() || cx.target.name_of(topic).is_none() {
            return self.create(cx, topic).await;
        }
        let task = Task::new(topic, Action::Inspect);
        if !cx.is_own_bucket {
            return Ok(("present", cx.partitions.run(task).await?));
        }
        if !topic.is_latest || (topic.is_deleted() && !cx.target.is_tiered(topic).await?) {
            return Err(CliError::failed(
                "its tiering has ended; copy the records that it had in the bucket into a new topic with --as NAME",
            ));
        }
        // A broker from a backup has a topic that was deleted since.
        if topic.is_deleted() && topic.descriptor.cluster == cx.target.id().to_string() {
            let found = cx.partitions.run(task).await?;
            if cx.writes {
                cx.archive.set_owner(topic, cx.target.id(), None).await?;
            }
            return Ok((if cx.writes { "restored" } else { "restorable" }, found));
        }
        let task = Task {
            leaders: &cx.target.remembered(topic).await?,
            ..task
        };
        if cx.target.owns(topic) {
            Ok(("present", cx.partitions.run(task).await?))
        } else {
            self.take_back(cx, task).await
        }
    }

    async fn create(&self, cx: &Context<'_>, topic: &ArchivedTopic) -> Outcome {
        let Target { client, view, .. } = cx.target;
        self.check_creation(cx, topic).await?;
        let action = Action::TakeOver {
            stops_at_gap: self.stop_at_gap,
            revives: self.copy_name.is_some(),
        };
        let task = Task {
            retention: expiry::retention(
                &self.settings(&topic.descriptor, topic.descriptor.replication_factor),
            )?,
            ..Task::new(topic, action)
        };
        if !cx.writes {
            return Ok(("restorable", cx.partitions.run(task).await?));
        }
        let copy = self
            .copy_name
            .as_deref()
            .map(|it| copy_of(topic, it, cx.target))
            .transpose()?;
        let new = copy.as_ref().unwrap_or(topic);
        // Before the old cluster loses the topic.
        cx.target.check_topic(&self.definition(view, new, 0)?).await?;
        if let Some(copy) = &copy {
            cx.archive.describe(copy).await?;
            cx.partitions.copy(topic, copy.prefix).await?;
        }
        let restores = Some(cx.archive.set_owner(new, cx.target.id(), None).await?);
        let partitions = cx
            .partitions
            .run(Task {
                topic: new,
                restores,
                ..task
            })
            .await?;
        let epoch = partitions.iter().map(PartitionReport::epoch).max().unwrap_or(0);
        super::topic_command::create(client, self.definition(view, new, epoch)?).await?;
        if copy.is_none() && topic.is_deleted() {
            positions::limit_to_ends(client, &topic.descriptor.name, &partitions).await;
        }
        Ok(("restored", partitions))
    }

    async fn check_creation(&self, cx: &Context<'_>, topic: &ArchivedTopic) -> Result<(), CliError> {
        let (name, had, brokers) = (
            self.name(topic),
            topic.descriptor.replication_factor,
            cx.target.view.live.len(),
        );
        if cx.target.has_name(name) {
            return Err(CliError::failed(
                "this cluster has another topic of that name; keep both with --as NAME, or, if its records are not needed, stop its clients and delete it first",
            ));
        }
        // A restore gives it the same id.
        if self.copy_name.is_none()
            && cx.writes
            && !cx
                .target
                .await_deletions(|it| it.id == topic.prefix.topic)
                .await?
        {
            return Err(CliError::failed(
                "its deletion has not finished; start the brokers that `ringfence topics list` names, or restore a copy with --as NAME",
            ));
        }
        if self.replication_factor.is_none() && usize::from(had) > brokers && cx.writes == self.execute {
            eprintln!(
                "warning: {name} had {had} replicas, but gets {brokers}, and at most that {MIN_ISR}; start more brokers first, or raise both afterwards"
            );
        }
        Ok(())
    }

    /// The descriptor changes last, because this cluster's leaders must not load a manifest with the other's records.
    async fn take_back(&self, cx: &Context<'_>, task: Task<'_>) -> Outcome {
        let cluster = cx.target.id();
        let action = Action::TakeBack {
            cluster: &cluster.to_string(),
            may_discard: self.discard_uploads || !self.execute,
        };
        let found = cx.partitions.run(Task { action, ..task }).await?;
        if !cx.writes {
            return Ok(("returnable", found));
        }
        discards::save((cx.archive, cx.target, &cx.partitions), task.topic, &found).await?;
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
        cx.archive
            .set_owner(task.topic, cluster, Some(task.leaders.len() as u32))
            .await?;
        Ok(("returned", partitions))
    }

    fn definition(
        &self,
        view: &ClusterView,
        ArchivedTopic {
            prefix, descriptor, ..
        }: &ArchivedTopic,
        last_epoch: u32,
    ) -> Result<Creation, ClientError> {
        let replication_factor = self
            .replication_factor
            .unwrap_or(descriptor.replication_factor.min(view.live.len() as u16));
        // The brokers drop these once their own defaults keep as much.
        let is_default = |key: &str| {
            descriptor.defaults.iter().any(|it| it == key) || !descriptor.settings.contains_key(key)
        };
        let is_chosen = |key: &str| self.copy_name.is_some() || self.config.iter().any(|(it, _)| it == key);
        let state = TierState {
            stand_ins: Limits::such_that(|key| is_default(key) && !is_chosen(key)),
            generation: prefix.generation,
            is_created: true,
            bucket: None,
            revision: Some(descriptor.revision),
            restored: Some((prefix.topic, last_epoch + EPOCH_MARGIN)),
        };
        let topic = NewTopic {
            name: descriptor.name.clone(),
            partitions: descriptor.partitions,
            replication_factor,
            assignment: Vec::new(),
            settings: self.settings(descriptor, replication_factor),
        };
        Ok(Creation {
            request: topic.into_request(false)?,
            restored: Some(state),
            mark: None,
        })
    }

    fn settings(&self, descriptor: &Descriptor, replication_factor: u16) -> Vec<(String, String)> {
        let mut settings = descriptor.settings.clone();
        settings.retain(|key, value| {
            key != MIN_ISR || value.parse().is_ok_and(|min: u16| min <= replication_factor)
        });
        settings
            .entry(ringfence_core::settings::compaction::POLICY.to_owned())
            .or_insert_with(|| "delete".to_owned());
        if self.copy_name.is_some() {
            settings.extend(UNLIMITED_RETENTION.map(|(key, value)| (key.to_owned(), value.to_owned())));
        }
        settings.extend(self.config.clone());
        settings.insert(tier::ENABLE.to_owned(), true.to_string());
        settings.into_iter().collect()
    }
}

/// Asks if records would go, or another cluster would lose its topics.
fn confirm(preview: &Report, holders: &Holders) -> Result<(), CliError> {
    let (records, taken) = (preview.losses(), holders.description());
    if records == 0 && taken.is_none() {
        return Ok(());
    }
    preview.show()?;
    if let Some(taken) = taken {
        eprintln!("warning: {taken}. It could then neither change nor keep their objects.");
    }
    if records > 0 {
        eprintln!("Up to {records} records would be deleted.");
    }
    ask("Restore all the same?")
}

/// A new topic for a copy of this one's objects.
fn copy_of(topic: &ArchivedTopic, name: &str, target: &Target) -> Result<ArchivedTopic, CliError> {
    let id = random_id().map_err(|error| CliError::failed(format!("cannot choose a topic id: {error}")))?;
    Ok(ArchivedTopic {
        prefix: TopicPrefix {
            topic: TopicId(id),
            generation: 0,
        },
        descriptor: Descriptor {
            cluster: target.id().to_string(),
            name: name.to_owned(),
            deleted_ms: None,
            ..topic.descriptor.clone()
        },
        is_latest: true,
    })
}

/// Names the first records of a topic whose objects the bucket lacks.
pub(super) async fn first_gap(requests: &Requests, prefix: TopicPrefix) -> Result<Option<String>, CliError> {
    let Some(topic) = ArchivedTopic::read(requests, prefix)
        .await?
        .filter(|it| !it.is_deleted())
    else {
        return Ok(None);
    };
    let (name, partitions) = (
        &topic.descriptor.name,
        Partitions::new(requests, std::slice::from_ref(&topic)),
    );
    let found = partitions.run(Task::new(&topic, Action::Inspect)).await?;
    Ok(match found.iter().find_map(PartitionReport::first_gap) {
        Some((index, gap)) => Some(format!(
            "offsets {} to {} of {name}/{index}",
            gap.start,
            gap.end - 1
        )),
        None => {
            (found.iter().position(PartitionReport::is_absent)).map(|index| format!("all of {name}/{index}"))
        }
    })
}
