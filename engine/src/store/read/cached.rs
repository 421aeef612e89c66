//! Serves reads from the [`Cache`], a bounded amount in each turn, so that readers of a backlog do not delay producers.

use std::collections::VecDeque;
use std::ops::Range;
use std::task::Poll;

use crate::canary::Canary;
use crate::io::buf::{AppendBuf, BufSlice};
use crate::partition::checks::{Checked, check_bytes};
use crate::partition::log::Log;
use crate::partition::segment::{CacheKey, Segment};
use crate::store::cache::{Cache, Found};
use crate::types::{Offset, Pos};

/// What a turn copies: a usual fetch, or beside producers about as much as the turn can send.
const TURN_BYTES: usize = 1280 << 10;
const SHARED_TURN_BYTES: usize = 256 << 10;

/// A read that continues in the next turn.
#[derive(Debug)]
struct Unfinished {
    job: u64,
    source: (CacheKey, Range<Pos>),
    bytes: AppendBuf,
}

#[derive(Debug, Default)]
pub(in crate::store) struct CachedReads {
    cache: Option<Cache>,
    /// Reads go to the files, where they meet injected faults.
    is_bypassed: bool,
    /// Since the end of the last turn.
    copied: usize,
    /// Its job is the first that waits.
    unfinished: Option<Unfinished>,
    waiting: VecDeque<u64>,
    /// The job whose wait has just ended.
    admitted: Option<u64>,
}

impl CachedReads {
    pub(in crate::store) fn set_cache(&mut self, cache: Cache) {
        self.cache = Some(cache);
    }

    #[inline]
    pub(in crate::store) fn cache(&mut self) -> Option<&mut Cache> {
        self.cache.as_mut()
    }

    pub(in crate::store) fn bytes(&self) -> u64 {
        self.cache.as_ref().map_or(0, Cache::bytes)
    }

    pub(in crate::store) fn set_bypassed(&mut self, is_bypassed: bool) {
        self.is_bypassed = is_bypassed;
    }

    /// Finds the part of a range that lies before the segment's tail.
    pub(super) fn find(&mut self, segment: &Segment, range: &Range<Pos>) -> Option<Found> {
        let cache = self.cache.as_mut().filter(|_| !self.is_bypassed)?;
        cache.find(
            segment.cache_key?,
            range.start..range.end.min(segment.tail.start()),
        )
    }

    /// The leading batches of the range that pass their checks. If there are none, the cache forgets the range.
    /// A job that is pending comes up in [`CachedReads::next_waiting`], and then asks again.
    pub(super) fn read(
        &mut self,
        job: u64,
        log: &Log,
        base: Offset,
        range: Range<Pos>,
        found: &Found,
    ) -> Poll<Option<BufSlice>> {
        let room = self.room();
        if room == 0 || (self.admitted.take() != Some(job) && self.has_waiting()) {
            self.waiting.push_back(job);
            return Poll::Pending;
        }
        let Some((cache, segment)) = self.cache.as_mut().zip(log.segment(base)) else {
            return Poll::Ready(None);
        };
        let (source, len) = ((found.key, range.clone()), (range.end.0 - range.start.0) as usize);
        let begun = self.unfinished.take().filter(|it| it.source == source);
        let mut bytes = begun.map_or_else(|| AppendBuf::with_capacity(len), |it| it.bytes);
        self.copied += room.min(len - bytes.len());
        if !cache.copy(found, &mut bytes, room) {
            self.unfinished = Some(Unfinished { job, source, bytes });
            self.waiting.push_front(job);
            return Poll::Pending;
        }
        if bytes.len() < len {
            let rest = segment
                .tail
                .views(range.start.plus(bytes.len() as u64), range.end);
            rest.for_each(|it| bytes.append(&it));
        }
        let good = verified_len(log, segment, range.start, &bytes);
        if good.is_none() {
            cache.forget(found);
        }
        Poll::Ready(good.map(|len| bytes.slice(0..len)))
    }

    /// The bytes that this turn may still copy.
    fn room(&self) -> usize {
        let is_shared = self.cache.as_ref().is_some_and(Cache::has_producers);
        (if is_shared { SHARED_TURN_BYTES } else { TURN_BYTES }).saturating_sub(self.copied)
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn needs_new_turn(&self) -> bool {
        self.copied > 0 || self.has_waiting() || self.unfinished.is_some()
    }

    pub(super) fn end_turn(&mut self) {
        self.copied = 0;
    }

    pub(super) fn next_waiting(&mut self) -> Option<u64> {
        let next = (self.room() > 0).then(|| self.waiting.pop_front())?;
        // Its job may have ended, or gone to the drive.
        self.unfinished.take_if(|it| Some(it.job) != next);
        self.admitted = next;
        next
    }
}

fn verified_len(log: &Log, segment: &Segment, from: Pos, bytes: &[u8]) -> Option<usize> {
    match &segment.excerpt {
        _ if Canary::CacheIsTrusted.is_on() => Some(bytes.len()),
        Some(excerpt) => excerpt.verify(from, bytes).then_some(bytes.len()),
        None => match check_bytes(log, segment.base, from, bytes) {
            Checked::Good(len) => Some(len),
            Checked::StaleIndex | Checked::Bad(_) => None,
        },
    }
}
