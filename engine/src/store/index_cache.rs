//! Keeps the indexes in memory within a budget, however many bytes are stored.
//!
//! The oldest entry is evicted first. The index of a segment that takes appends cannot be, so the segment is rolled early instead.

use std::collections::VecDeque;

use foldhash::HashMap;

use crate::partition::log::{Log, LogState};
use crate::partition::segment::{FileState, Segment, SegmentState};
use crate::types::{LogNo, Offset, Pos};

/// Of the shard's memory.
const BUDGET_PARTS: u64 = 16;
const MIN_BUDGET: u64 = 4 << 20;
/// A smaller index of an active segment counts as a cost of its partition. Segments would otherwise become tiny.
const MIN_ACTIVE_BYTES: u64 = 32 << 10;
/// A loaded index stays until its reader's turn at the disk, so this bounds the excess over the budget.
const MAX_LOADS: usize = 16;

pub(super) type Key = (LogNo, Offset);

#[derive(Debug, Default, Clone, Copy)]
struct Size {
    bytes: u64,
    /// The part that grows with appends.
    growing: u64,
    /// The part that is left of evicted indexes.
    excerpts: u64,
}

impl Size {
    fn of(segment: &Segment) -> Size {
        let (bytes, is_active) = (segment.index_memory(), segment.state() == SegmentState::Active);
        match is_active && bytes < MIN_ACTIVE_BYTES {
            _ if segment.excerpt.is_some() => Size {
                bytes,
                growing: 0,
                excerpts: bytes,
            },
            true => Size::default(),
            false => Size {
                bytes,
                excerpts: 0,
                growing: if is_active && segment.allocated > Pos(0) { bytes } else { 0 },
            },
        }
    }
}

/// What must happen before an index can be evicted.
pub(super) enum Need {
    Roll(LogNo),
    Seal(Key),
}

#[derive(Debug, Default)]
pub(super) struct IndexCache {
    budget: u64,
    total: Size,
    sizes: HashMap<Key, Size>,
    /// The keys of `sizes`, the oldest first.
    order: VecDeque<Key>,
    loading: Vec<Key>,
    waiting: VecDeque<Key>,
}

fn segment(logs: &[Option<Box<Log>>], (no, base): Key) -> Option<&Segment> {
    logs[no.0 as usize].as_ref()?.segment(base)
}

impl IndexCache {
    pub(super) fn new(memory_bytes: u64) -> IndexCache {
        IndexCache {
            budget: (memory_bytes / BUDGET_PARTS).max(MIN_BUDGET),
            ..IndexCache::default()
        }
    }

    #[cfg(test)]
    pub(super) fn set_budget(&mut self, budget: u64) {
        self.budget = budget;
    }

    pub(super) fn bytes(&self) -> u64 {
        self.total.bytes
    }

    #[inline]
    pub(super) fn is_over_budget(&self) -> bool {
        self.total.bytes > self.budget
    }

    #[inline]
    pub(super) fn has_work(&self) -> bool {
        self.is_over_budget() || !self.waiting.is_empty()
    }

    /// Takes note of an index that has been loaded, or has grown.
    pub(super) fn measure(&mut self, logs: &[Option<Box<Log>>], key: Key) {
        let size = segment(logs, key).map(Size::of).unwrap_or_default();
        if size.bytes > 0 {
            let old = self.sizes.insert(key, size);
            self.order.extend(old.is_none().then_some(key));
            self.replace(old.unwrap_or_default(), size);
        }
    }

    fn replace(&mut self, old: Size, new: Size) {
        self.total = Size {
            bytes: self.total.bytes - old.bytes + new.bytes,
            growing: self.total.growing - old.growing + new.growing,
            excerpts: self.total.excerpts - old.excerpts + new.excerpts,
        };
    }

    /// Returns whether a reader's load may begin. If not, [`Self::next_load`] returns it later.
    pub(super) fn admit(&mut self, logs: &[Option<Box<Log>>], key: Key) -> bool {
        let is_admitted = self.has_room_to_load(logs) || self.loading.contains(&key);
        match is_admitted {
            true if self.loading.contains(&key) => {}
            true => self.loading.push(key),
            false => self.waiting.push_back(key),
        }
        is_admitted
    }

    pub(super) fn next_load(&mut self, logs: &[Option<Box<Log>>]) -> Option<Key> {
        self.has_room_to_load(logs).then(|| self.waiting.pop_front())?
    }

    fn has_room_to_load(&mut self, logs: &[Option<Box<Log>>]) -> bool {
        self.loading
            .retain(|key| segment(logs, *key).is_some_and(Segment::is_loading));
        self.loading.len() < MAX_LOADS
    }

    /// Examines the oldest entry: forgets it if its index is gone, and evicts that if the cache is over its budget.
    pub(super) fn sweep(
        &mut self,
        logs: &mut [Option<Box<Log>>],
        is_pinned: impl Fn(Key) -> bool,
    ) -> Option<Need> {
        let key = self.order.pop_front()?;
        let log = logs[key.0.0 as usize].as_deref_mut();
        let evictable =
            log.filter(|log| self.is_over_budget() && log.state == LogState::Open && !is_pinned(key));
        let need = evictable.and_then(|log| self.evict(log, key));
        let old = self.sizes.remove(&key).unwrap_or_default();
        self.replace(old, Size::default());
        self.measure(logs, key);
        need
    }

    fn evict(&self, log: &mut Log, key: Key) -> Option<Need> {
        // A repair and the reads around it rely on the index of a damaged segment.
        let is_intact = log
            .damage
            .iter()
            .chain(&log.unreadable)
            .all(|it| it.segment != key.1);
        if let Some(active) = log.segments.back().filter(|it| it.base == key.1) {
            // Retention would otherwise load the index again in each round.
            log.append_times.remember(active);
        }
        let segment = log
            .segment_mut(key.1)
            .filter(|it| is_intact && it.readers == 0 && it.file != FileState::Opening)?;
        match segment.state() {
            // Excerpts have the quarter that active segments leave.
            _ if segment.excerpt.is_some() => {
                _ = segment.excerpt.take_if(|_| self.total.excerpts > self.budget / 4);
            }
            SegmentState::Sealing => {}
            SegmentState::Sealed if !segment.index_sealed => return Some(Need::Seal(key)),
            SegmentState::Active if segment.allocated > Pos(0) => {
                return (self.total.growing > self.budget / 4 * 3).then_some(Need::Roll(key.0));
            }
            SegmentState::Active | SegmentState::Sealed => segment.evict_index(),
        }
        None
    }
}
