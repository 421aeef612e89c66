//! What tiering sees of its shard, and what it asks of it.

use std::collections::VecDeque;
use std::fmt::Display;

use ringfence_engine::clock::WallTime;
use ringfence_engine::formats::remote_span::RemoteSpan;
use ringfence_engine::store::{ReadBytes, ReadRequest, Store};
use ringfence_protocol::native::ClusterId;

use super::bucket::{Op, Prefix, Reply, TierError};
use super::gate::Gates;
use super::identity::Identity;
use super::manifest::{Manifest, Settings};
use super::reader::{Caches, Reader};
use super::rollback::Rollback;
use crate::limits::tuning::TierTuning;
use crate::metadata::closing::TailReport;
use crate::metadata::topic::Topic;
use crate::metadata::topic::command::{Alteration, HeldDecision, TopicCommand};
use crate::metadata_cache::MetadataCache;
use crate::settings::tier::{CopyTag, TierState};
use crate::stats::ShardStats;
use crate::{LeaderEpoch, MonoTime, Now, Offset, PartitionId, TopicId};

const MIN_BACKOFF_MS: u64 = 100;
const MAX_BACKOFF_MS: u64 = 5_000;
const MAX_STRETCH_MS: u64 = 120_000;
const PAUSE_MS: u64 = 200;

/// The shard's part in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Serving,
    /// Its epoch has not begun, and nothing else changes its log.
    Waiting,
    Following,
    Busy,
}

/// The shard's partitions.
pub(crate) trait Replicas {
    fn phase(&self, id: PartitionId) -> Phase;

    /// All replicas that could be elected know that the records below this are deleted.
    fn replicated_start(&self, id: PartitionId) -> Offset;

    /// The end of a leader's log, once its topic is closed and no record is on its way into it.
    fn final_end(&self, id: PartitionId, store: &Store) -> Option<Offset>;
}

#[derive(Clone, Copy)]
pub(crate) struct Env<'a> {
    pub(crate) now: Now,
    pub(crate) time: WallTime,
    pub(crate) metadata: &'a MetadataCache,
    pub(crate) store: &'a Store,
    pub(crate) stats: &'a ShardStats,
    pub(crate) replicas: &'a dyn Replicas,
    /// Differs between a data directory and a copy of it.
    pub(crate) directory: u64,
}

impl Env<'_> {
    /// The id by which the bucket knows the cluster. A copy goes by that of its original.
    pub(super) fn cluster(&self) -> ClusterId {
        CopyTag::swap(self.metadata.settings().tier.copy, self.metadata.node().cluster)
    }
}

/// What the jobs of a shard share.
pub(super) struct Context<'a> {
    pub(super) env: Env<'a>,
    pub(super) tuning: TierTuning,
    pub(super) caches: &'a mut Caches,
    pub(super) gates: &'a mut Gates,
    pub(super) identity: &'a mut Identity,
    pub(super) rollback: &'a mut Rollback,
    pub(super) outputs: &'a mut Outputs,
    /// See [`Manifest::location`].
    pub(super) location: u32,
    /// The number of tiered partitions.
    pub(super) partitions: usize,
    /// The budget has room for another object.
    pub(super) may_upload: bool,
    /// No partition is searching for orphans.
    pub(super) may_sweep: bool,
}

impl Context<'_> {
    pub(super) fn reader<'a>(&'a mut self, prefix: Prefix, manifest: &'a Manifest) -> Reader<'a> {
        Reader {
            now: self.env.now,
            prefix,
            manifest,
            caches: self.caches,
        }
    }
}

/// Each gets exactly one [`Outcome`] or error.
#[derive(Debug)]
pub(crate) enum Io {
    Bucket(Op),
    Read(ReadRequest),
    /// Records a span, and then raises the local start.
    Record(PartitionId, Option<RemoteSpan>, Offset),
    /// Empties the local log, and restarts it at the offset if that lies outside it.
    Restart(PartitionId, Offset),
}

#[derive(Debug)]
pub(crate) enum Outcome {
    Bucket(Reply),
    Read(ReadBytes),
    Done,
}

impl Outcome {
    pub(super) fn into_read(self) -> ReadBytes {
        match self {
            Outcome::Read(read) => read,
            other => unreachable!("{other:?} from a read"),
        }
    }

    pub(super) fn into_reply(self) -> Reply {
        match self {
            Outcome::Bucket(reply) => reply,
            other => unreachable!("{other:?} from the bucket"),
        }
    }
}

#[derive(Debug)]
pub(crate) enum Output {
    Io(u64, Io),
    /// Readers of the partition may get further.
    Wake(PartitionId),
    /// The epoch may begin. With the control command that waits for it.
    Verified(PartitionId, LeaderEpoch, Option<u64>),
    /// The bucket has records at the offsets that this leader would assign next. With its end, if they are this cluster's.
    Behind(PartitionId, Option<Offset>),
    /// The log continues the bucket.
    Current(PartitionId),
    /// The hold on the topic's retention has begun or ended.
    Retention(TopicId),
    Command(Box<TopicCommand>),
    /// The partition's open transactions hold back its last upload.
    AbortTransactions(PartitionId),
    /// The control command with this token need not wait any longer.
    Applied(u64),
}

impl Output {
    pub(super) fn report(topic: &Topic, state: TierState) -> Output {
        let is_created = true;
        Output::alter(
            topic,
            Alteration::ReportTier(topic.id, TierState { is_created, ..state }),
        )
    }

    pub(super) fn keep(topic: &Topic, settings: &Settings) -> Output {
        Output::alter(
            topic,
            Alteration::Held(topic.id, HeldDecision::Keep(settings.clone())),
        )
    }

    pub(super) fn tail(topic: &Topic, report: TailReport) -> Output {
        Output::Command(Box::new(TopicCommand::ReportTail(topic.name.clone(), report)))
    }

    pub(super) fn alter(topic: &Topic, alteration: Alteration) -> Output {
        Output::Command(Box::new(TopicCommand::Alter(topic.name.clone(), alteration)))
    }
}

pub(super) type Outputs = VecDeque<Output>;

/// The retries of a job.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    failures: u32,
    until: MonoTime,
    error: Option<Box<TierError>>,
}

impl Backoff {
    pub(super) fn is_over(&self, now: Now) -> bool {
        self.until <= now.instant()
    }

    pub(super) fn until(&self) -> MonoTime {
        self.until
    }

    pub(super) fn hurry(&mut self, now: Now) {
        self.until = self.until.min(now.instant().after_ms(MIN_BACKOFF_MS));
    }

    pub(super) fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    pub(super) fn error(&self) -> Option<&TierError> {
        self.error.as_deref()
    }

    pub(super) fn failures(&self) -> u32 {
        self.failures
    }

    /// Waits a little, without a failure.
    pub(super) fn pause(&mut self, now: Now) {
        self.until = now.instant().after_ms(PAUSE_MS);
    }

    /// The job is held back because others have failed.
    pub(super) fn share(&mut self, cause: &TierError) {
        self.error.get_or_insert_with(|| Box::new(cause.clone()));
    }

    /// No gate spaces the looks at a damaged bucket, which needs an operator.
    pub(super) fn stretch(&mut self, cx: &Context<'_>, error: &TierError) {
        if !error.is_outage() && self.failures > 1 {
            self.until = self.until.max(
                cx.env
                    .now
                    .instant()
                    .after_ms((MIN_BACKOFF_MS * cx.partitions as u64).min(MAX_STRETCH_MS)),
            );
        }
    }

    /// Logs ever more rarely.
    pub(super) fn on_failure(
        &mut self,
        env: &Env<'_>,
        topic: Option<TopicId>,
        job: impl Display,
        error: &TierError,
    ) {
        self.until = env
            .now
            .instant()
            .after_ms((MIN_BACKOFF_MS << self.failures.min(10)).min(MAX_BACKOFF_MS));
        self.failures = self.failures.saturating_add(1);
        self.error = Some(Box::new(error.clone()));
        env.stats.remote_errors.add(1);
        if self.failures.is_power_of_two() {
            let topic = topic.map(|id| {
                env.metadata
                    .topic(id)
                    .map_or_else(|| id.to_string(), |it| it.name.clone())
            });
            tracing::warn!(
                topic,
                failures = self.failures,
                "tiered storage cannot {job}, and retries: {error}"
            );
        }
    }
}
