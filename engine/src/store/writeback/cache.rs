//! Counts the memory of a shard's tails, and evicts their written bytes, oldest first.

use std::collections::VecDeque;

use crate::limits::BLOCK;
use crate::partition::log::Log;
use crate::partition::segment::Segment;
use crate::types::{LogNo, Offset, Pos};

/// Bounds the list of written ranges, so that it cannot outgrow the data that it describes.
const MAX_RANGES: usize = 1 << 16;

#[derive(Debug, Default)]
pub(super) struct TailCache {
    memory: u64,
    /// The ends of written ranges, oldest first.
    written: VecDeque<(LogNo, Offset, Pos)>,
}

impl TailCache {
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
    pub(super) fn evict(&mut self, segment: &mut Segment, end: Pos) {
        // A truncation may have removed the range, and bytes appended there since are not in the file yet.
        let floor = end.min(segment.written).floor(BLOCK as u64);
        self.remove(segment.tail.evict(floor) + segment.tail.shrink(floor));
    }

    #[inline]
    pub(super) fn shrink_to(&mut self, limit: u64, logs: &mut [Option<Box<Log>>]) {
        while (self.memory > limit || self.written.len() > MAX_RANGES)
            && let Some((no, base, end)) = self.written.pop_front()
        {
            let log = logs[no.0 as usize].as_deref_mut();
            if let Some(segment) = log.and_then(|log| log.segment_mut(base)) {
                self.evict(segment, end);
            }
        }
    }
}
