//! A follower's state of one open fetch.

use std::collections::VecDeque;

use ringfence_protocol::native::push::{PartHeader, PushedPart};

use crate::{MonoTime, Now};

/// How long awaited parts wait for a log that takes none. They hold credit that the link's other partitions may need.
const MAX_HOLD_MS: u64 = 1_000;

/// A fetch of which a part has been applied, and that the leader continues.
#[derive(Debug, Default)]
pub(super) struct OpenFetch {
    /// The newest part that went to the store.
    applied: PartHeader,
    /// The parts that have arrived while the store was busy with it.
    held: VecDeque<PushedPart>,
    held_until: Option<MonoTime>,
    /// A commit may wait for one of them, and so for all before it.
    holds_awaited: bool,
}

impl OpenFetch {
    #[inline]
    pub(super) fn applied(&self) -> PartHeader {
        self.applied
    }

    #[inline]
    pub(super) fn on_applying(&mut self, header: PartHeader) {
        self.applied = header;
    }

    pub(super) fn hold(&mut self, part: PushedPart) {
        self.holds_awaited |= !part.header.is_catch_up && part.record_bytes() > 0;
        self.held.push_back(part);
    }

    pub(super) fn holds_awaited(&self) -> bool {
        self.holds_awaited
    }

    pub(super) fn next_held(&mut self) -> Option<PushedPart> {
        self.held_until = None;
        let part = self.held.pop_front();
        if self.held.is_empty() {
            self.held.shrink_to_fit();
            self.holds_awaited = false;
        }
        part
    }

    /// Gives the held parts a deadline and returns it, unless they have one or only catch up.
    pub(super) fn begin_waiting(&mut self, now: Now) -> Option<MonoTime> {
        (self.holds_awaited && self.held_until.is_none())
            .then(|| *self.held_until.insert(now.instant().after_ms(MAX_HOLD_MS)))
    }

    pub(super) fn is_overdue(&self, now: Now) -> bool {
        self.held_until.is_some_and(|at| at <= now.instant())
    }

    pub(super) fn into_held(self) -> VecDeque<PushedPart> {
        self.held
    }
}
