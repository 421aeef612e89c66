//! A follower's state of one open fetch.

use std::collections::VecDeque;

use ringfence_engine::types::Now;

use crate::protocol::native::push::{PartHeader, PushedPart};

/// How long parts wait for a log that takes none. They hold credit that the link's other partitions may need.
const MAX_HOLD_MS: u64 = 100;

/// A fetch of which a part has been applied, and that the leader continues.
#[derive(Debug, Default)]
pub(super) struct OpenFetch {
    /// The newest part that went to the store.
    applied: PartHeader,
    /// The parts that have arrived while the store was busy with it.
    held: VecDeque<PushedPart>,
    held_until: Option<u64>,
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
        self.held.push_back(part);
    }

    pub(super) fn next_held(&mut self) -> Option<PushedPart> {
        self.held_until = None;
        let part = self.held.pop_front();
        if self.held.is_empty() {
            self.held.shrink_to_fit();
        }
        part
    }

    /// Gives the held parts a deadline and returns it, unless they have one.
    pub(super) fn begin_waiting(&mut self, now: Now) -> Option<u64> {
        (!self.held.is_empty() && self.held_until.is_none())
            .then(|| *self.held_until.insert(now.after_ms(MAX_HOLD_MS)))
    }

    pub(super) fn is_overdue(&self, now: Now) -> bool {
        self.held_until.is_some_and(|at| at <= now.mono)
    }

    pub(super) fn into_held(self) -> VecDeque<PushedPart> {
        self.held
    }
}
