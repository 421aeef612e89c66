//! Counts the memory of a shard's tails, and evicts their written bytes to the [`Cache`], oldest first.

use std::collections::VecDeque;

use crate::limits::BLOCK;
use crate::partition::log::Log;
use crate::partition::segment::{Segment, Tail};
use crate::store::cache::{Cache, Origin, cache_for};
use crate::types::{LogNo, Offset, Pos};

/// Bounds the list of written ranges, so that it cannot outgrow the data that it describes.
const MAX_RANGES: usize = 1 << 16;

#[derive(Debug, Default)]
pub(super) struct Tails {
    memory: u64,
    /// The ends of written ranges, oldest first.
    written: VecDeque<(LogNo, Offset, Pos)>,
}

impl Tails {
    pub(super) fn memory(&self) -> u64 {
        self.memory
    }

    pub(super) fn add(&mut self, memory: u64) {
        self.memory += memory;
    }

    pub(super) fn remove(&mut self, memory: u64) {
        self.memory = self.memory.saturating_sub(memory);
    }

    /// Keeps the segment's written bytes until their memory is needed.
    pub(super) fn keep(&mut self, no: LogNo, segment: &Segment) {
        let end = segment.written.min(segment.end());
        self.written.push_back((no, segment.base, end));
    }

    /// Evicts the segment's written bytes below `end`.
    pub(super) fn evict(&mut self, segment: &mut Segment, end: Pos, cache: Option<&mut Cache>) {
        // A truncation may have removed the range. Bytes appended there since may not be in the file yet, or may end sooner.
        let floor = end.min(segment.written).min(segment.end()).floor(BLOCK as u64);
        self.move_out(segment, floor, cache, |tail| {
            tail.evict(floor) + tail.shrink(floor)
        });
    }

    pub(super) fn release(&mut self, segment: &mut Segment, cache: Option<&mut Cache>) {
        self.move_out(segment, segment.end(), cache, Tail::release);
    }

    /// `free` removes bytes below `end` from the tail, and returns the memory that they had.
    fn move_out(
        &mut self,
        segment: &mut Segment,
        end: Pos,
        cache: Option<&mut Cache>,
        free: impl FnOnce(&mut Tail) -> u64,
    ) {
        let from = segment.tail.start();
        let cache = cache.filter(|it| from < end && it.takes_written());
        let mut slices = cache
            .as_ref()
            .map(|_| segment.tail.slices(from, end))
            .unwrap_or_default();
        self.remove(free(&mut segment.tail));
        if let Some(cache) = cache {
            // A chunk that stays is cached when it leaves.
            let (mut pos, kept) = (from, segment.tail.start());
            slices.retain(|it| {
                pos = pos.plus(it.len() as u64);
                pos <= kept
            });
            let key = cache.key_of(segment);
            cache.insert(Origin::Written, key, from, &slices);
        }
    }

    #[inline]
    pub(super) fn shrink_to(
        &mut self,
        limit: u64,
        logs: &mut [Option<Box<Log>>],
        mut cache: Option<&mut Cache>,
    ) {
        while (self.memory > limit || self.written.len() > MAX_RANGES)
            && let Some((no, base, end)) = self.written.pop_front()
        {
            let Some(log) = logs[no.0 as usize].as_deref_mut() else {
                continue;
            };
            let cache = cache_for(log, cache.as_deref_mut());
            if let Some(segment) = log.segment_mut(base) {
                self.evict(segment, end, cache);
            }
        }
    }
}
