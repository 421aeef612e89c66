//! Chooses and locks the records of one read for one member.

use std::ops::Range;

use ringfence_engine::formats::batch::BatchHeader;
use ringfence_protocol::kafka::share::AcquiredRecords;

use super::message::{Allowance, Outcome};
use super::pace::{Candidates, Pace};
use super::window::{Lock, Window};
use crate::Canary;
use crate::settings::share::{MAX_LOCKS, ShareSettings};
use crate::util::pieces::{headers, select};
use crate::work::FetchResult;

/// Even one batch does not extend a window beyond this, which bounds its stored size.
const MAX_WINDOW: u64 = 2 * MAX_LOCKS;

pub(super) struct Delivery<'a> {
    pub(super) window: &'a mut Window,
    pub(super) settings: &'a ShareSettings,
    pub(super) lock: Lock,
    /// The locks that there is memory for.
    pub(super) room: u64,
    pub(super) pace: &'a mut Pace,
    pub(super) allowance: &'a mut Allowance,
    pub(super) outcome: &'a mut Outcome,
}

/// The offset from which nothing new is delivered until the start advances.
pub(super) fn horizon(window: &Window, settings: &ShareSettings) -> u64 {
    window
        .end()
        .max(window.start() + u64::from(settings.max_locks.unsigned_abs()))
}

impl Delivery<'_> {
    /// Returns the offset after the read, unless a limit has kept it from getting there.
    pub(super) fn run(mut self, from: u64, read: &FetchResult) -> Option<u64> {
        let is_withheld = read.stability.marker_or_aborted();
        let takes_markers = self.allowance.takes_markers;
        let is_hidden = |it: &BatchHeader| match it {
            // Empty batches stand for compacted or given-up offsets.
            BatchHeader { count: 0, .. } => true,
            _ if it.is_marker() => !takes_markers,
            _ => is_withheld(it) && !Canary::ShareDeliversAborted.is_on(),
        };
        let (mut next, mut position, mut sent) = (from, 0, Vec::<Range<usize>>::new());
        let is_whole = headers(&read.fetched.records).all(|header| {
            debug_assert!(
                header.base_offset.0 <= next,
                "empty batches cover the gaps of a log"
            );
            let (offsets, bytes) = (
                next..next.max(header.next_offset().0),
                position..position + header.size,
            );
            (next, position) = (offsets.end, bytes.end);
            let before = self.window.version();
            let is_done = if is_hidden(&header) {
                self.window.skip(offsets);
                true
            } else {
                let is_done = self.take_batch(offsets, header.size as u32);
                match sent.last_mut() {
                    _ if self.window.version() == before => {}
                    Some(last) if last.end == bytes.start => last.end = bytes.end,
                    _ => sent.push(bytes),
                }
                is_done
            };
            if let Some(epoch) = header.leader_epoch.filter(|_| self.window.version() > before) {
                self.window
                    .note_epoch(epoch.0.cast_signed(), header.base_offset.0);
            }
            is_done
        });
        self.window.settle();
        self.outcome.records.extend(select(&read.fetched.records, &sent));
        is_whole.then_some(next)
    }

    /// Returns whether none of its records is left available.
    fn take_batch(&mut self, mut offsets: Range<u64>, bytes: u32) -> bool {
        let mut is_sent = false;
        loop {
            let (free, failed) = self.window.available(offsets.start);
            if free.start >= offsets.end {
                return true;
            }
            // Alone, so that one bad record cannot discard its neighbours. Like Kafka, it spares the first two attempts.
            let is_last_attempt = failed >= 2 && i32::from(failed) + 1 >= self.settings.delivery_limit;
            let fits = is_sent
                || !self.allowance.has_records
                || (self.allowance.records > 0 && bytes <= self.allowance.bytes);
            let end = free
                .end
                .min(offsets.end)
                .min(self.limit(free.start, is_last_attempt));
            if !fits || end <= free.start {
                return false;
            }
            let candidates = Candidates {
                offsets: free.start..end,
                failed,
                batch_end: offsets.end,
            };
            let limits = (self.allowance.lot_size.into(), self.settings.delivery_limit);
            let Some(end) = self.pace.admit(self.window, &candidates, limits) else {
                return false;
            };
            if !std::mem::replace(&mut is_sent, true) {
                self.allowance.bytes = self.allowance.bytes.saturating_sub(bytes);
            }
            self.acquire(free.start..end, failed);
            if is_last_attempt {
                self.allowance.records = 0;
                return false;
            }
            offsets.start = end;
        }
    }

    /// The end of what may be acquired from `first` on.
    fn limit(&self, first: u64, is_last_attempt: bool) -> u64 {
        let horizon = horizon(self.window, self.settings);
        let end = match self.allowance {
            _ if first >= horizon => first,
            _ if is_last_attempt => first + u64::from(!self.allowance.has_records),
            Allowance { is_strict: true, .. } => horizon.min(first + u64::from(self.allowance.records)),
            _ => horizon.max(self.window.start() + MAX_WINDOW),
        };
        end.min(first + self.room)
    }

    fn acquire(&mut self, offsets: Range<u64>, failed: i8) {
        let count = offsets.end - offsets.start;
        self.room -= count;
        self.allowance.records = self.allowance.records.saturating_sub(count as u32);
        (self.allowance.has_records, self.allowance.min_bytes) = (true, 0);
        let (first, last) = (offsets.start.cast_signed(), offsets.end.cast_signed() - 1);
        let delivery_count = i16::from(failed) + 1;
        let continues_lot = !self.pace.begins_lot(offsets.start);
        match self.outcome.acquired.last_mut().filter(|_| continues_lot) {
            Some(before) if (before.last + 1, before.delivery_count) == (first, delivery_count) => {
                before.last = last;
            }
            _ => self.outcome.acquired.push(AcquiredRecords {
                first,
                last,
                delivery_count,
            }),
        }
        self.window.acquire(offsets, &self.lock);
    }
}
