//! Lets the shards of a file system checkpoint together, so that one `syncfs` serves them all. It decides only when they do.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// A busy shard notices a new round within this time.
const JOIN_NS: u64 = 50_000_000;

#[derive(Debug, Default)]
pub(crate) struct CheckpointRounds {
    members: AtomicUsize,
    deadline: AtomicU64,
    open_until: AtomicU64,
    hurries_until: AtomicU64,
    /// Has a clone for each [`Preparing`].
    preparing: Arc<()>,
}

/// Held by a checkpoint until it asks for its sync.
#[derive(Debug)]
pub(crate) struct Preparing {
    _count: Arc<()>,
}

impl CheckpointRounds {
    pub(super) fn add_member(&self) {
        self.members.fetch_add(1, Relaxed);
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.members.load(Relaxed) > 1
    }

    /// The time of the next round by the clock, at most `interval` from now.
    pub(crate) fn deadline(&self, now: u64, interval: u64) -> u64 {
        let next = |known| (known <= now || !self.is_shared()).then_some(now + interval);
        self.deadline
            .try_update(Relaxed, Relaxed, next)
            .map_or_else(|known| known, |_| now + interval)
    }

    /// Invites the other shards to checkpoint now.
    pub(crate) fn open(&self, now: u64) {
        if self.is_shared() && !self.is_open(now) {
            self.open_until.store(now + JOIN_NS, Relaxed);
        }
    }

    #[inline]
    pub(crate) fn is_open(&self, now: u64) -> bool {
        now < self.open_until.load(Relaxed)
    }

    pub(crate) fn prepare(&self) -> Preparing {
        Preparing {
            _count: Arc::clone(&self.preparing),
        }
    }

    /// A shard is about to run out of journal, so its sync waits for no other.
    pub(crate) fn hurry(&self, now: u64) {
        self.hurries_until.store(now + JOIN_NS, Relaxed);
    }

    /// Whether a sync should wait for further checkpoints.
    pub(crate) fn is_gathering(&self, now: u64) -> bool {
        (self.is_open(now) || Arc::strong_count(&self.preparing) > 1)
            && now >= self.hurries_until.load(Relaxed)
    }
}
