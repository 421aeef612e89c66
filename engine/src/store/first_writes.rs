//! Accepts the first batches of a partition before it has files, and then has those created, a few at a time.
//!
//! Invariant: all such bytes together fit into a snapshot's preallocated space. If their files cannot be created, checkpoints
//! carry them, even on a full disk.

use std::collections::VecDeque;

use crate::canary::Canary;
use crate::partition::log::{Listing, Log};
use crate::types::{LogNo, Now, Pos};

/// More would only queue for the directory's lock, and take the cores from the shards.
const MAX_ALLOCATING: usize = 2;

#[derive(Debug, Default)]
pub(super) struct FirstWrites {
    is_enabled: bool,
    queued: VecDeque<LogNo>,
    allocating: Vec<LogNo>,
    /// Accepted since both lists were last empty.
    bytes: u64,
}

/// What the store has to spare.
pub(super) struct Spare {
    pub(super) snapshot_bytes: u64,
    pub(super) descriptors: usize,
}

impl FirstWrites {
    pub(super) fn set_enabled(&mut self, is_enabled: bool) {
        self.is_enabled = is_enabled;
    }

    #[inline]
    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.bytes == 0
    }

    /// Returns whether the log may accept a batch of `bytes` without space for it.
    pub(super) fn admit(&mut self, no: LogNo, log: &Log, bytes: u64, spare: &Spare) -> bool {
        let active = log.active();
        let is_new = log.segments.len() == 1
            && (active.allocated, active.written) == (Pos(0), Pos(0))
            && log.listing == Listing::Known
            && !log.expects_dir;
        let is_first = active.end() == Pos(0);
        let fits = self.bytes + bytes <= spare.snapshot_bytes || Canary::FirstWritesOutgrowSnapshot.is_on();
        let is_listed = || self.allocating.contains(&no) || self.queued.contains(&no);
        let has_descriptor = self.queued.len() + 2 * MAX_ALLOCATING < spare.descriptors;
        let is_admitted = self.is_enabled && is_new && fits && has_descriptor && (is_first || is_listed());
        if is_admitted {
            self.bytes += bytes;
            self.queued.extend(is_first.then_some(no));
        }
        is_admitted
    }

    /// The logs whose allocation should take its next step. It begins once their first batch is acknowledged.
    pub(super) fn due(&mut self, now: Now, logs: &[Option<Box<Log>>]) -> Vec<LogNo> {
        let waiting = |no: &LogNo| {
            logs[no.0 as usize].as_deref().filter(|log| {
                log.fenced.is_none()
                    && !log.is_dropping()
                    && (log.active().allocated < log.active().end() || log.lacks_allocated_space())
            })
        };
        self.allocating.retain(|no| waiting(no).is_some());
        while self.allocating.len() < MAX_ALLOCATING
            && let Some(first) = self.queued.front()
            && waiting(first).is_none_or(|log| log.active().durable > Pos(0) || log.is_sealing())
        {
            self.allocating
                .extend(self.queued.pop_front().filter(|no| waiting(no).is_some()));
        }
        if self.allocating.is_empty() && self.queued.is_empty() {
            self.bytes = 0;
        }
        let may_retry = |no: &LogNo| waiting(no).is_some_and(|log| log.place_retry_at <= now.mono);
        self.allocating.iter().copied().filter(may_retry).collect()
    }
}
