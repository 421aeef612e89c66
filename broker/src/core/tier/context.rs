//! What tiering sees of its shard, and what it asks of it.

use std::collections::VecDeque;
use std::fmt::Display;

use ringfence_engine::clock::WallTime;
use ringfence_engine::store::{ReadBytes, ReadRequest, Store};
use ringfence_engine::types::{LeaderEpoch, Now, Offset, PartitionId, TopicId};

use super::bucket::{Op, Reply, TierError};
use crate::core::metadata_cache::MetadataCache;
use crate::core::stats::ShardStats;
use crate::protocol::native::AlterTopic;

const MIN_BACKOFF_MS: u64 = 100;
const MAX_BACKOFF_MS: u64 = 5_000;

/// How far the shard is with leading a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Serving,
    /// Its epoch has not begun, and nothing else changes its log.
    Waiting,
    Busy,
}

#[derive(Clone, Copy)]
pub(crate) struct Env<'a> {
    pub(crate) now: Now,
    pub(crate) time: WallTime,
    pub(crate) metadata: &'a MetadataCache,
    pub(crate) store: &'a Store,
    pub(crate) stats: &'a ShardStats,
    pub(crate) phase: &'a dyn Fn(PartitionId) -> Phase,
}

/// Each gets exactly one [`Outcome`] or error.
#[derive(Debug)]
pub(crate) enum Io {
    Bucket(Op),
    Read(ReadRequest),
    RaiseStart(PartitionId, Offset),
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
    pub(super) fn into_reply(self) -> Reply {
        match self {
            Outcome::Bucket(reply) => reply,
            other => unreachable!("{other:?} from the bucket"),
        }
    }
}

/// A part of a DeleteRecords request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deletion {
    pub(crate) waiter: (u64, u32),
    pub(crate) before: Offset,
    pub(crate) deadline: u64,
}

#[derive(Debug)]
pub(crate) enum Output {
    Io(u64, Io),
    /// Readers of the partition may get further.
    Wake(PartitionId),
    /// The local log continues the bucket, so the epoch may begin.
    Verified(PartitionId, LeaderEpoch),
    /// With whether the bucket has the new start. Otherwise the leadership has ended.
    Deleted(PartitionId, Deletion, bool),
    Alter(AlterTopic),
    /// For the control command with this token.
    Purged(u64),
}

pub(super) type Outputs = VecDeque<Output>;

/// The retries of a job.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    failures: u32,
    until: u64,
}

impl Backoff {
    pub(super) fn is_over(&self, now: Now) -> bool {
        self.until <= now.mono
    }

    pub(super) fn hurry(&mut self, now: Now) {
        self.until = self.until.min(now.after_ms(MIN_BACKOFF_MS));
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failures > 0
    }

    /// Logs ever more rarely.
    pub(super) fn on_failure(&mut self, env: &Env<'_>, topic: TopicId, job: impl Display, error: &TierError) {
        self.until = env
            .now
            .after_ms((MIN_BACKOFF_MS << self.failures.min(10)).min(MAX_BACKOFF_MS));
        self.failures = self.failures.saturating_add(1);
        env.stats.remote_errors.add(1);
        if self.failures.is_power_of_two() {
            let topic = env
                .metadata
                .topic(topic)
                .map_or_else(|| topic.to_string(), |it| it.name.clone());
            tracing::warn!(
                topic,
                failures = self.failures,
                "tiered storage cannot {job}, and retries: {error}"
            );
        }
    }
}
