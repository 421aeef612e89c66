//! How many bytes a leader may push to a follower.
//!
//! The follower's limit bounds the memory on both sides. Within it, the leader keeps little more in flight than the path holds,
//! because a new record waits behind all that has been pushed.

use super::capacity::Capacity;
use crate::settings::Limits;
use crate::{Canary, MonoTime};

/// Any burst of this size leaves at once, whatever is known about the path.
const MIN_BURST_BYTES: usize = 3 << 20;
/// The share of a window that only partitions with few new bytes may use.
const RESERVE_DIVISOR: usize = 16;
/// Pushes of a catch-up beside producers are at least this large.
const MIN_PIECE_BYTES: usize = 256 << 10;

/// The flow control of one kind of pushes on one connection. The batch that fills it may exceed it.
#[derive(Debug)]
pub(super) struct Window {
    announced: usize,
    /// What all such windows of the shard share.
    budget: usize,
    size: usize,
    /// Pushed, and not yet credited.
    in_flight: usize,
    capacity: Capacity,
    race: Race,
}

/// Compares a catch-up with what the shard's producers write meanwhile.
#[derive(Debug, Default)]
struct Race {
    pushed: usize,
    produced_before: u64,
    /// In the last lap, they wrote over two thirds as much.
    is_close: bool,
}

impl Race {
    fn on_pushed(&mut self, bytes: usize, produced: u64, lap_bytes: usize) {
        if self.pushed == 0 {
            self.produced_before = produced;
        }
        self.pushed += bytes;
        if self.pushed >= lap_bytes {
            let pushed = std::mem::take(&mut self.pushed) as u64;
            self.is_close = 3 * (produced - self.produced_before) > 2 * pushed;
        }
    }
}

impl Window {
    /// For the records that commits may wait for.
    pub(super) fn new(announced: usize, limits: &Limits) -> Window {
        Window::with_share(announced, limits, 2)
    }

    pub(super) fn for_catch_up(announced: usize, limits: &Limits) -> Window {
        Window::with_share(announced, limits, 4)
    }

    fn with_share(announced: usize, limits: &Limits, divisor: usize) -> Window {
        Window {
            // A connection beyond its limit would not be read, and acknowledgements would wait.
            announced: announced.min(limits.max_connection_bytes / divisor),
            budget: limits.max_shard_bytes / divisor,
            size: 0,
            in_flight: 0,
            capacity: Capacity::default(),
            race: Race::default(),
        }
    }

    /// Makes it one of `windows`.
    pub(super) fn resize(&mut self, windows: usize) {
        self.size = self.announced.min(self.budget / windows).max(1);
    }

    /// Twice the capacity, so that a rising load finds room.
    #[inline]
    fn limit(&self) -> usize {
        let most = self.size - self.size / RESERVE_DIVISOR;
        if Canary::BurstFillsWindow.is_on() {
            most
        } else {
            (2 * self.capacity.bytes()).max(MIN_BURST_BYTES).min(most)
        }
    }

    #[inline]
    pub(super) fn room(&self) -> usize {
        self.limit().saturating_sub(self.in_flight)
    }

    /// The same for a partition with few new bytes, which need not wait for its turn behind a burst.
    pub(super) fn room_with_reserve(&self) -> usize {
        (self.limit() + self.size / RESERVE_DIVISOR).saturating_sub(self.in_flight)
    }

    /// The size of the next read for a catch-up. `reserved` bytes are being read already. `preferred` is the drive's
    /// transfer size while producers are active.
    pub(super) fn catch_up_room(&self, reserved: usize, preferred: Option<usize>) -> usize {
        // The surplus lets the limit grow, and delays new records. A follower whose credit comes unevenly needs the larger one.
        let surplus = self.capacity.bytes() / if self.race.is_close { 2 } else { 6 };
        let measured =
            if Canary::CatchUpIgnoresDistance.is_on() { 0 } else { self.capacity.bytes() + surplus };
        let least = preferred.map_or(MIN_BURST_BYTES / 2, |bytes| bytes.max(MIN_PIECE_BYTES));
        let limit = measured.max(2 * least).min(self.size);
        // The last piece is as large as the others. A remainder would cost a read and a write of its own, and keep the
        // capacity from showing.
        match self.in_flight + reserved {
            used if used < limit => (limit / 8).max(least).min(self.size - used),
            _ => 0,
        }
    }

    pub(super) fn on_pushed(&mut self, now: MonoTime, bytes: usize) {
        self.capacity.on_pushed(now, self.in_flight, bytes);
        self.in_flight += bytes;
    }

    /// `produced` counts all bytes that the shard's producers have written.
    pub(super) fn on_backlog_pushed(&mut self, now: MonoTime, bytes: usize, produced: u64) {
        let lap_bytes = (4 * self.capacity.bytes()).max(MIN_BURST_BYTES);
        self.race.on_pushed(bytes, produced, lap_bytes);
        self.on_pushed(now, bytes);
    }

    pub(super) fn on_credit(&mut self, now: MonoTime, bytes: usize) {
        self.capacity.on_credit(now, bytes);
        self.in_flight = self.in_flight.saturating_sub(bytes);
    }
}
