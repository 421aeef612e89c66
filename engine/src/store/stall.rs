//! Detects a disk that hangs without failing, from how long appends wait for it.
//!
//! [`StallWatch`] holds only the detection logic. From the longest current wait and the latency of completed writes, it
//! decides when a stall begins and ends. The owner chooses the reaction, such as rejecting appends or resigning
//! leadership. The store reports two kinds of wait: for journal writes in flight, and for room in the journal and
//! memory, which write-back and checkpoints free.
//!
//! ```text
//! flowing ──a wait reaches the limit──> stalled ──no wait of half the limit, and a write took less──> flowing
//! ```
//!
//! Invariants:
//!
//! - A disk that makes progress is slow, not stalled.
//! - Only a fast write ends a stall. While none is in flight, an empty journal frame probes the disk.
//! - An append that cannot get segment space or room within the limit fails.
//! - A hanging journal write is still awaited, and its records are acknowledged only once durable.

use std::collections::BTreeSet;

use crate::error::AppendError;
use crate::partition::log::Log;
use crate::store::{Outbox, Store, StoreEvent, earliest, log_in};
use crate::types::{LogNo, Now};

/// What appends are waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StallCause {
    /// A journal write in flight.
    Journal,
    /// Room in journal or memory.
    Room,
}

impl std::fmt::Display for StallCause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            StallCause::Journal => "a journal write is stalled",
            StallCause::Room => "write-back or a checkpoint is stalled, leaving no room for records",
        })
    }
}

/// An ongoing wait. A stall is represented by the wait that began it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wait {
    /// What the wait is for.
    pub cause: StallCause,
    /// Monotonic time (ns) at which the wait began.
    pub since: u64,
}

impl Wait {
    /// Its length so far, in nanoseconds.
    #[must_use]
    pub fn lasted(&self, now: u64) -> u64 {
        now.saturating_sub(self.since)
    }
}

/// A transition reported by a [`StallWatch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StallChange {
    /// A wait reached the limit.
    Began(Wait),
    /// The disk has recovered. `lasted` is in nanoseconds since the wait began.
    Ended { lasted: u64 },
}

/// Detects disk stalls. Times are monotonic nanoseconds.
#[derive(Debug)]
pub struct StallWatch {
    limit: u64,
    stalled: Option<Wait>,
    /// The last write that completed during this stall took less than half the limit.
    last_write_was_fast: bool,
    ended: u64,
    ended_ns: u64,
}

impl StallWatch {
    /// Creates a watch that treats a wait of `limit` nanoseconds as a stall; 0 disables it.
    #[must_use]
    pub(crate) fn new(limit: u64) -> StallWatch {
        StallWatch {
            limit,
            stalled: None,
            last_write_was_fast: false,
            ended: 0,
            ended_ns: 0,
        }
    }

    /// The current stall, if any.
    #[must_use]
    pub(crate) fn stalled(&self) -> Option<Wait> {
        self.stalled
    }

    /// The number of stalls, including the current one.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.ended + u64::from(self.stalled.is_some())
    }

    /// The total duration of all stalls in nanoseconds, including the current one.
    #[must_use]
    pub fn total_ns(&self, now: u64) -> u64 {
        self.ended_ns + self.stalled.map_or(0, |stall| stall.lasted(now))
    }

    /// Records a successful write that took `nanos`.
    pub(crate) fn completed(&mut self, nanos: u64) {
        self.last_write_was_fast = nanos < self.limit / 2;
    }

    /// Updates the state from the longest current wait, and returns the transition, if any.
    pub(crate) fn update(&mut self, now: u64, longest: Option<Wait>) -> Option<StallChange> {
        let lasted = longest.map_or(0, |wait| wait.lasted(now));
        match (self.stalled, longest) {
            (None, Some(wait)) if self.limit > 0 && lasted >= self.limit => {
                self.stalled = Some(wait);
                self.last_write_was_fast = false;
                Some(StallChange::Began(wait))
            }
            (Some(stall), _) if self.last_write_was_fast && lasted < self.limit / 2 => {
                Some(self.end(now, stall))
            }
            _ => None,
        }
    }

    fn end(&mut self, now: u64, stall: Wait) -> StallChange {
        let lasted = stall.lasted(now);
        self.stalled = None;
        self.ended += 1;
        self.ended_ns += lasted;
        StallChange::Ended { lasted }
    }

    /// Ends the current stall, if any, because nothing waits for the disk any more.
    pub(crate) fn give_up(&mut self, now: u64) -> Option<StallChange> {
        self.stalled.map(|stall| self.end(now, stall))
    }

    /// Whether a probe write is needed to find out if the stall is over.
    #[must_use]
    pub(crate) fn needs_probe(&self) -> bool {
        self.stalled.is_some() && !self.last_write_was_fast
    }

    /// Returns the time at which the `longest` wait becomes a stall.
    #[must_use]
    pub(crate) fn due(&self, longest: Option<Wait>) -> Option<u64> {
        let wait = longest.filter(|_| self.limit > 0 && self.stalled.is_none())?;
        Some(wait.since.saturating_add(self.limit))
    }
}

/// The stall detection state of a store.
#[derive(Debug)]
pub(crate) struct Stalls {
    pub(crate) watch: StallWatch,
    /// The issue time of the oldest write that acknowledgements waited for at the last check.
    oldest_write: Option<u64>,
    /// When the last write completed that was not behind the oldest.
    advanced_at: u64,
    /// Since when appends have waited for room without any progress.
    no_room_since: Option<u64>,
    /// The accepted batches and the bytes written to segments at the last check.
    accepted: u64,
    written: u64,
    /// One entry per log with waiting appends, ordered by a lower bound on when its oldest append began to wait.
    waiting: BTreeSet<(u64, LogNo)>,
}

impl Stalls {
    pub(crate) fn new(limit: u64) -> Stalls {
        Stalls {
            watch: StallWatch::new(limit),
            oldest_write: None,
            advanced_at: 0,
            no_room_since: None,
            accepted: 0,
            written: 0,
            waiting: BTreeSet::new(),
        }
    }

    /// Notes a successful write that acknowledgements waited for. On a slow disk, a write's wait counts from the completion of
    /// those that were issued before it. Later ones prove nothing about a file that hangs.
    #[inline]
    pub(crate) fn note_write(&mut self, now: Now, issued_at: u64) {
        if self.oldest_write.is_some_and(|oldest| issued_at <= oldest) {
            self.advanced_at = now.mono;
        }
    }

    /// Starts the timeout for a log whose append begins to wait.
    pub(crate) fn watch_log(&mut self, now: Now, no: LogNo, logs: &mut [Option<Box<Log>>]) {
        if let Some(log) = log_in(logs, no).filter(|log| !log.watched) {
            log.watched = true;
            self.waiting.insert((now.mono, no));
        }
    }
}

impl Store {
    /// The current stall, if any. During a stall, appends fail with [`AppendError::Stalled`].
    #[must_use]
    pub fn stalled(&self) -> Option<Wait> {
        self.stalls.watch.stalled()
    }

    /// The stall detector, with its metrics.
    #[must_use]
    pub fn stall_watch(&self) -> &StallWatch {
        &self.stalls.watch
    }

    /// What has been waited for longest.
    fn longest_wait(&self) -> Option<Wait> {
        let wait = |cause| move |since| Wait { cause, since };
        let journal = self
            .oldest_journal_write()
            .map(|since| since.max(self.stalls.advanced_at));
        let journal = journal.map(wait(StallCause::Journal));
        let room = self.stalls.no_room_since.map(wait(StallCause::Room));
        room.filter(|room| journal.is_none_or(|journal| room.since < journal.since))
            .or(journal)
    }

    /// Returns when [`Store::watch_for_stalls`] must run even without an event.
    pub(crate) fn stall_due(&self) -> Option<u64> {
        if self.fenced.is_some() || self.cfg.stall_ns == 0 {
            return None;
        }
        let overdue = self.stalls.waiting.first();
        let overdue = overdue.map(|(since, _)| since.saturating_add(self.cfg.stall_ns));
        let stall = self.stalls.watch.due(self.longest_wait());
        earliest([stall, overdue])
    }

    /// Begins and ends stalls, and fails appends that have waited too long for segment space. Called once per turn.
    pub(crate) fn watch_for_stalls(&mut self, now: Now, out: &mut Outbox) {
        if self.cfg.stall_ns == 0 {
            return;
        }
        self.stalls.oldest_write = self.oldest_journal_write();
        self.track_room_wait(now);
        let change = match self.fenced {
            None => self.stalls.watch.update(now.mono, self.longest_wait()),
            Some(_) => self.stalls.watch.give_up(now.mono),
        };
        match change {
            Some(StallChange::Began(wait)) => {
                // Reported first, so that the owner knows why the appends fail.
                out.events.push(StoreEvent::StallBegan(wait));
                self.refuse_all_waiting(out);
            }
            Some(StallChange::Ended { lasted }) => out.events.push(StoreEvent::StallEnded { lasted }),
            None => {}
        }
        self.commit.probe_requested = self.stalls.watch.needs_probe();
        self.refuse_overdue(now, out);
    }

    /// Tracks how long appends have waited for room. A full disk is not a stall: it has its own error.
    fn track_room_wait(&mut self, now: Now) {
        let got_in = std::mem::replace(&mut self.stalls.accepted, self.stats.batches) != self.stats.batches;
        let written = self.stats.written_back_bytes + self.stats.extent_bytes;
        let has_written = std::mem::replace(&mut self.stalls.written, written) != written;
        let since = self.stalls.no_room_since.filter(|_| !got_in);
        let since = since.map(|since| if has_written { now.mono } else { since });
        self.stalls.no_room_since = match self.admission.is_empty() {
            _ if self.is_out_of_space() => None,
            false => since.or(Some(now.mono)),
            // The waiting appends have failed. The wait continues until checkpoints have freed room for a batch of any
            // size.
            true => since.filter(|_| !self.has_room(self.commit.max_batch_bytes() as u64)),
        };
    }

    fn refuse_all_waiting(&mut self, out: &mut Outbox) {
        for no in std::mem::take(&mut self.admission) {
            if let Some(log) = self.log_mut(no) {
                log.awaits_room = false;
            }
        }
        for (_, no) in std::mem::take(&mut self.stalls.waiting) {
            if let Some(log) = self.log_mut(no) {
                log.watched = false;
            }
            self.refuse_waiting(no, &AppendError::Stalled, out);
        }
    }

    /// Fails appends that have waited the whole limit for segment space or an earlier step. Appends that wait for room
    /// are timed together instead, because they are admitted one after another.
    fn refuse_overdue(&mut self, now: Now, out: &mut Outbox) {
        let limit = self.cfg.stall_ns;
        while let Some((since, no)) = self.stalls.waiting.first().copied()
            && since.saturating_add(limit) <= now.mono
        {
            self.stalls.waiting.pop_first();
            let Some(log) = self.log_mut(no) else { continue };
            let first = log.waiting.front().map(|waiting| waiting.since);
            let again = match first {
                Some(_) if log.awaits_room => Some(now.mono),
                Some(first) if first.saturating_add(limit) > now.mono => Some(first),
                _ => None,
            };
            log.watched = again.is_some();
            match again {
                Some(since) => {
                    self.stalls.waiting.insert((since, no));
                }
                None => self.refuse_waiting(no, &AppendError::Stalled, out),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 1_000;

    fn hangs_since(since: u64) -> Option<Wait> {
        let cause = StallCause::Journal;
        Some(Wait { cause, since })
    }

    #[test]
    fn a_wait_of_the_limit_is_a_stall_and_a_shorter_one_is_not() {
        let mut watch = StallWatch::new(LIMIT);
        assert_eq!(watch.due(hangs_since(10)), Some(1_010));
        assert_eq!(watch.update(1_009, hangs_since(10)), None);
        let wait = hangs_since(10).unwrap();
        assert_eq!(watch.update(1_010, Some(wait)), Some(StallChange::Began(wait)));
        assert_eq!(watch.update(1_500, Some(wait)), None, "it is said once");
        assert_eq!(watch.due(Some(wait)), None);
        assert_eq!((watch.count(), watch.total_ns(1_500)), (1, 1_490));
    }

    #[test]
    fn it_takes_a_quick_write_to_end_a_stall() {
        let mut watch = StallWatch::new(LIMIT);
        watch.completed(5);
        watch.update(1_000, hangs_since(0));
        assert!(
            watch.needs_probe(),
            "what was quick before the stall proves nothing"
        );
        watch.completed(3_000);
        assert_eq!(watch.update(3_000, None), None);
        assert!(watch.needs_probe());
        watch.completed(400);
        assert_eq!(watch.update(3_400, hangs_since(2_600)), None, "another one hangs");
        assert!(!watch.needs_probe());
        let ended = Some(StallChange::Ended { lasted: 3_500 });
        assert_eq!(watch.update(3_500, hangs_since(3_100)), ended);
        assert_eq!((watch.stalled(), watch.count()), (None, 1));
        assert_eq!(watch.total_ns(9_000), 3_500);
    }

    #[test]
    fn without_a_limit_nothing_is_a_stall() {
        let mut watch = StallWatch::new(0);
        assert_eq!(watch.update(u64::MAX, hangs_since(0)), None);
        assert_eq!(watch.due(hangs_since(0)), None);
    }
}
