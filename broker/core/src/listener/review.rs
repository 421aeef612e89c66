//! The periodic look at connections that wait: it frees what waits for them, finds closed ones, and notices a lock.

use ringfence_engine::io::{ConnId, NetOp};

use super::Listener;
use super::assembler::Assembler;
use super::backpressure::LEAST_IN_PROGRESS_DIVISOR;
use super::connection::{Connection, Slot, Stage};
use crate::listener::call::Seq;
use crate::{Canary, MonoTime, Now};

const REVIEW_INTERVAL_MS: u64 = 250;
/// Each probe is a system call.
const REVIEWS_PER_PROBE: u32 = 4;
/// Reviews are counted rather than timed, so that a pause of the process is no lock.
const LOCKED_REVIEWS: u32 = 20;

/// Whether the connections that wait for the shard's budget get anywhere.
#[derive(Debug, Default)]
pub(super) struct Progress {
    review_at: MonoTime,
    reviews: u32,
    /// Some were waiting at the last review, and none has advanced since.
    stands_still: bool,
    /// The reviews in a row that found no cause for that.
    unexplained: u32,
}

impl Progress {
    pub(super) fn review_at(&self) -> MonoTime {
        self.review_at
    }

    pub(super) fn on_advance(&mut self) {
        self.stands_still = false;
    }
}

impl<S> Listener<S> {
    pub(super) fn has_waiters(&self) -> bool {
        !self.starved.is_empty() || !self.deferred.is_empty()
    }

    pub(crate) fn is_review_due(&self, now: Now) -> bool {
        self.progress.review_at <= now.instant()
    }

    /// Returns whether the parked fetches must respond now, because they may wait for a produce that waits for their memory.
    pub(crate) fn review(&mut self, now: Now, net: &mut Vec<NetOp>) -> bool {
        self.progress.review_at = now.instant().after_ms(REVIEW_INTERVAL_MS);
        self.progress.reviews = self.progress.reviews.wrapping_add(1);
        if self
            .ration
            .on_review(self.backlog_bytes, self.limits.max_shard_bytes)
        {
            self.apply_ration(net);
        }
        if self.progress.stands_still && self.has_waiters() {
            self.exempt_rebalances();
        }
        // Room can also come without a response, as when a limit is raised or a request turns out to be a fetch.
        self.feed_starved(now, net);
        let (is_paused, stands_still) = (
            self.stats.paused_connections.get() > 0,
            self.progress.stands_still,
        );
        if is_paused && self.progress.reviews.is_multiple_of(REVIEWS_PER_PROBE) {
            let paused = self.ids_where(|it| it.reads_stopped && !it.eof && !it.is_broker);
            net.extend(paused.into_iter().map(|conn| NetOp::Probe { conn }));
        }
        self.note_lock(is_paused && stands_still && self.waits_for_nothing());
        self.progress.stands_still = is_paused || self.has_waiters();
        stands_still && self.has_waiters() && !Canary::LongPollsKeepBudget.is_on()
    }

    /// In a fixed order, so that a simulated run depends only on its seed.
    pub(super) fn ids_where(&self, is_wanted: impl Fn(&Connection<S>) -> bool) -> Vec<ConnId> {
        let ids = self.conns.keys().copied();
        let mut ids = Vec::from_iter(ids.filter(|id| self.conns.get(id).is_some_and(&is_wanted)));
        ids.sort_unstable();
        ids
    }

    fn exempt_rebalances(&mut self) {
        for id in self.ids_where(|it| !it.slots.is_empty()) {
            let Some(conn) = self.conns.get_mut(&id) else {
                continue;
            };
            let mut freed = 0;
            for (seq, slot) in (conn.first..).zip(&mut conn.slots) {
                if let Slot::Waiting {
                    reserved,
                    timer: Some(timer),
                    ..
                } = slot
                    && self.rebalances.exempt(timer.api(), (id, Seq(seq)), *reserved)
                {
                    freed += std::mem::take(reserved);
                }
            }
            conn.held -= freed;
            conn.busy -= freed;
            self.release(freed);
            self.resume_dispatch(id);
        }
    }

    /// Whether a connection is paused although it has nothing in progress, and the shard has too little to be waiting for a disk, a
    /// follower or a client. Only a bug leads there, so this trusts neither the shard's totals nor its queues.
    fn waits_for_nothing(&self) -> bool {
        let conns = || self.conns.values();
        let bytes = conns().map(|it| it.held.own().saturating_sub(it.assembler.backlog_len()));
        let requests: usize = conns().map(|it| it.in_flight).sum();
        let is_idle = |it: &Connection<S>| it.in_flight == 0 && it.unsent.0 == 0 && it.muted_until.is_none();
        bytes.sum::<usize>() <= self.limits.max_shard_bytes / LEAST_IN_PROGRESS_DIVISOR
            && requests.saturating_sub(self.fetches) < self.limits.max_requests
            && conns().any(|it| it.paused && it.stage == Stage::Open && is_idle(it))
    }

    fn note_lock(&mut self, is_unexplained: bool) {
        let reviews = &mut self.progress.unexplained;
        *reviews = if is_unexplained { reviews.saturating_add(1) } else { 0 };
        if *reviews == LOCKED_REVIEWS {
            tracing::error!(
                "a shard reads no requests although it has room; restart the broker, and report this as a bug"
            );
        }
        self.stats.shard_locked.set((*reviews >= LOCKED_REVIEWS).into());
    }

    /// Handles the result of a probe. Requests that have arrived whole keep their turn, as after any end of input.
    pub(crate) fn hung_up(&mut self, now: Now, id: ConnId, unread: usize, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id).filter(|it| it.paused) else {
            return;
        };
        if conn.assembler.missing().is_some_and(|it| it > unread) {
            let (backlog, deposit) = (conn.assembler.backlog_len(), conn.assembler.deposit());
            conn.assembler = Assembler::new(conn.assembler.protocol());
            conn.held -= backlog + deposit;
            self.backlog_bytes -= backlog;
            self.release(backlog + deposit);
            self.end_of_input(id, net);
            self.feed_starved(now, net);
        }
    }
}
