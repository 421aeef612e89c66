//! The shard's memory budget: pauses connections that find no room, and resumes them when there is some.

use ringfence_engine::io::{ConnId, NetOp};

use super::Listener;
use super::connection::{Connection, Stage};
use crate::{Canary, Now};

/// Frames above this size may not use the last quarter of the shard's budget, so that a few of them cannot block all
/// small ones.
const LARGE_FRAME: usize = 1 << 20;

/// This fraction of the budget may be in progress whatever the backlogs hold.
pub(super) const LEAST_IN_PROGRESS_DIVISOR: usize = 8;

/// A pass over the starved connections ends after this many have found no room.
const MAX_MISSES: usize = 16;

impl<S> Listener<S> {
    /// Bytes of the shard's budget still free.
    #[must_use]
    pub(crate) fn free_bytes(&self) -> usize {
        self.limits.max_shard_bytes.saturating_sub(self.held)
    }

    /// The free bytes that a connection's address may use.
    pub(crate) fn free_bytes_for(&self, id: Option<ConnId>) -> usize {
        let conn = id.and_then(|id| self.conns.get(&id));
        conn.map_or(usize::MAX, |conn| conn.address_room(&self.limits))
            .min(self.free_bytes())
    }

    /// Whether unsent responses alone exceed the shard's budget.
    pub(crate) fn is_full_of_responses(&self) -> bool {
        self.response_bytes > self.limits.max_shard_bytes
    }

    /// Sets how many of the requests in progress are fetches.
    pub(crate) fn note_fetches(&mut self, fetches: usize) {
        self.fetches = fetches;
    }

    /// Keeps `data` in the backlog and pauses reading. A connection is starved if it waits for the shard's budget; one
    /// over its own budget waits only for its own responses.
    pub(super) fn block(&mut self, id: ConnId, data: &[u8], is_starved: bool, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        conn.assembler.keep(data);
        conn.held += data.len();
        if is_starved && !conn.starved {
            conn.starved = true;
            self.starved.push_back(id);
        }
        if !conn.paused {
            conn.paused = true;
            self.stats.paused_connections.add(1);
        }
        conn.stop_reading(id, net);
        let is_crowded_out = is_starved && conn.held.total() < self.limits.max_shard_bytes / 4;
        self.hold_backlog(data.len(), net);
        if is_crowded_out {
            self.evict_hoarders(net);
        }
    }

    pub(super) fn hold_backlog(&mut self, bytes: usize, net: &mut Vec<NetOp>) {
        self.backlog_bytes += bytes;
        self.hold(bytes);
        if self
            .ration
            .on_backlogs(self.backlog_bytes, self.limits.max_shard_bytes)
        {
            self.apply_ration(net);
        }
    }

    pub(super) fn ration_bytes(&self) -> Option<u32> {
        self.ration.bytes(self.limits.max_shard_bytes, self.conns.len())
    }

    #[cold]
    pub(super) fn apply_ration(&self, net: &mut Vec<NetOp>) {
        let (clients, bytes) = (self.ids_where(|it| !it.is_broker), self.ration_bytes());
        net.extend(clients.into_iter().map(|conn| NetOp::Ration { conn, bytes }));
    }

    /// Closes the stalled connections of an address that is over its share and blocks another address. Bytes that
    /// arrive before a pause takes effect can push an address past its share.
    fn evict_hoarders(&mut self, net: &mut Vec<NetOp>) {
        let eighth = self.limits.max_shard_bytes / 8;
        if self.backlog_bytes < eighth {
            return;
        }
        let hoards = |conn: &Connection<S>| {
            // One that its own response has resumed stays in the queue.
            conn.paused
                && conn.stage == Stage::Open
                && conn.in_flight == 0
                && conn.address_room(&self.limits) == 0
                && conn.held.total() > 5 * eighth
        };
        let waiting = self.starved.iter().copied();
        let hoarders: Vec<ConnId> = waiting
            .filter(|id| self.conns.get(id).is_some_and(hoards))
            .collect();
        for id in hoarders {
            self.close(id, true, net);
        }
    }

    /// Resumes a paused connection, and others that wait for the shard's budget.
    #[inline]
    pub(super) fn proceed(&mut self, now: Now, id: ConnId, net: &mut Vec<NetOp>) {
        if self.conns.get(&id).is_some_and(|conn| conn.paused || conn.eof) {
            self.unpause(now, id, net);
            self.close_if_drained(id, net);
        }
        if !self.starved.is_empty() {
            self.feed_starved(now, net);
        }
    }

    /// Resumes starved connections as far as the shard's budget allows.
    pub(super) fn feed_starved(&mut self, now: Now, net: &mut Vec<NetOp>) {
        let mut misses = 0;
        for _ in 0..self.starved.len() {
            let Some(next) = self.starved.pop_front() else {
                break;
            };
            let Some(conn) = self.conns.get_mut(&next) else {
                continue;
            };
            conn.starved = false;
            let in_flight = conn.in_flight;
            self.unpause(now, next, net);
            self.close_if_drained(next, net);
            let is_miss = |conn: &Connection<S>| conn.starved && conn.in_flight == in_flight;
            if self.conns.get(&next).is_some_and(is_miss) {
                // A large frame may find no room where a small one does.
                misses += 1;
            } else {
                self.progress.on_advance();
            }
            if misses == MAX_MISSES {
                break;
            }
        }
    }

    fn unpause(&mut self, now: Now, id: ConnId, net: &mut Vec<NetOp>) {
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        if !conn.paused
            || !matches!(conn.stage, Stage::Open)
            || conn.in_flight >= conn.max_in_flight(&self.limits)
            || conn.waits_for_quota()
        {
            return;
        }
        let backlog = conn.assembler.take_backlog();
        conn.held -= backlog.len();
        self.backlog_bytes -= backlog.len();
        self.release(backlog.len());
        self.feed(now, id, &backlog, net);
        let Some(conn) = self.conns.get_mut(&id) else {
            return;
        };
        if conn.paused && !conn.assembler.has_backlog() && conn.stage == Stage::Open {
            conn.paused = false;
            self.stats.paused_connections.sub(1);
            if std::mem::take(&mut conn.reads_stopped) {
                net.push(NetOp::Resume { conn: id });
            }
        }
    }

    pub(super) fn count(&mut self, in_flight: usize) {
        self.in_flight = in_flight;
        self.stats.requests_in_flight.set(in_flight as u64);
    }

    pub(super) fn hold(&mut self, bytes: usize) {
        self.held += bytes;
        self.stats.held_bytes.set(self.held as u64);
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.held -= bytes;
        self.stats.held_bytes.set(self.held as u64);
    }
}

/// Whether a frame without room should wait for the bytes that other requests and responses hold.
///
/// Backlogs can exceed the budget, and shrink only when their frames are admitted. A little is always held by parked
/// fetches, which may wait for those very frames. So an eighth of the budget may be in progress whatever the backlogs hold.
#[inline]
pub(super) fn is_worth_waiting(in_progress: usize, budget: usize) -> bool {
    if Canary::BacklogsLockBudget.is_on() {
        in_progress > 0
    } else {
        in_progress > budget / LEAST_IN_PROGRESS_DIVISOR
    }
}

/// Whether a frame of `len` bytes may be reserved with `free` of `budget` bytes left. A large frame must leave a
/// quarter of the budget free. It counts as half of the budget at most, or it might never get its turn.
#[inline]
pub(super) fn fits(len: usize, free: usize, budget: usize) -> bool {
    if len > LARGE_FRAME { len.min(budget / 2) + budget / 4 <= free } else { len <= free }
}
