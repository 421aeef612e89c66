//! Serves reads from the [`Cache`], a bounded amount in each turn, so that readers of a backlog do not delay producers.

use std::collections::VecDeque;
use std::ops::Range;
use std::task::Poll;

use crate::canary::Canary;
use crate::io::buf::BufSlice;
use crate::partition::checks::{Checked, check_bytes};
use crate::partition::log::Log;
use crate::partition::segment::Segment;
use crate::store::cache::{Cache, Found};
use crate::types::Pos;

/// A turn begins no read once it has served this much. The time goes to each page, and to the header of each batch.
const TURN_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(in crate::store) struct CachedReads {
    cache: Option<Cache>,
    /// Reads go to the files, where they meet injected faults.
    is_bypassed: bool,
    /// Since the end of the last turn.
    served: usize,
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

    /// Views of the range, unless the kernel has reclaimed some of it.
    /// A job that is pending comes up in [`CachedReads::next_waiting`], and then asks again.
    pub(super) fn read(
        &mut self,
        job: u64,
        log: &Log,
        segment: &Segment,
        range: Range<Pos>,
        found: &Found,
    ) -> Poll<Option<Vec<BufSlice>>> {
        if !self.has_room() || (self.admitted.take() != Some(job) && self.has_waiting()) {
            self.waiting.push_back(job);
            return Poll::Pending;
        }
        let Some(mut views) = self.cache.as_mut().and_then(|it| it.lend(found)) else {
            return Poll::Ready(None);
        };
        self.served += (range.end.0 - range.start.0) as usize;
        if segment.tail.start() < range.end {
            views.extend(segment.tail.views(segment.tail.start(), range.end));
        }
        debug_assert!(
            Canary::CacheIsTrusted.is_on()
                || log.has_losses()
                || !is_damaged(log, segment, range.start, &views),
            "the cache has the segment's bytes"
        );
        Poll::Ready(Some(views))
    }

    fn has_room(&self) -> bool {
        self.served < TURN_BYTES
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn needs_new_turn(&self) -> bool {
        self.served > 0 || self.has_waiting()
    }

    pub(super) fn end_turn(&mut self) {
        self.served = 0;
    }

    pub(super) fn next_waiting(&mut self) -> Option<u64> {
        self.admitted = self.has_room().then(|| self.waiting.pop_front())?;
        self.admitted
    }
}

fn is_damaged(log: &Log, segment: &Segment, from: Pos, views: &[BufSlice]) -> bool {
    let bytes = views.iter().map(|it| &**it).collect::<Vec<_>>().concat();
    matches!(check_bytes(log, segment.base, from, &bytes), Checked::Bad(_))
}
