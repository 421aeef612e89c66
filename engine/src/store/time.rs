//! Connects the store to its [`Clock`].

use crate::clock::{Clock, SETTLE_MS, WallTime};
use crate::store::Store;
use crate::types::Now;

impl Store {
    /// Returns the wall time that the store's timers use.
    #[inline]
    pub fn wall_time(&mut self, now: Now) -> WallTime {
        match self.last_reading {
            Some((at, time)) if at == now => time,
            _ => self.read_clock(now),
        }
    }

    fn read_clock(&mut self, now: Now) -> WallTime {
        let clock = self.clock.get_or_insert_with(|| Clock::new(now));
        if let Some(step_ms) = clock.observe(now) {
            let (shard, minutes) = (self.logged_shard, SETTLE_MS / 60_000);
            tracing::warn!(
                shard,
                step_ms,
                "the host's clock stepped; nothing expires by the new time until it has lasted {minutes} minutes"
            );
        }
        let time = clock.peek(now);
        self.last_reading = Some((now, time));
        time
    }

    /// `now` with the wall time that may be stored.
    pub(super) fn stamped(&mut self, now: Now) -> Now {
        Now {
            wall_ms: self.wall_time(now).stamp(),
            ..now
        }
    }

    pub(super) fn settle_clock(&mut self, now: Now) {
        self.wall_time(now);
        let Some(correction) = self.clock.as_mut().and_then(|clock| clock.settle(now)) else {
            return;
        };
        self.last_reading = None;
        if correction.step_ms() != 0 {
            let (shard, step_ms) = (self.logged_shard, correction.step_ms());
            tracing::info!(
                shard,
                step_ms,
                "the step of the host's clock has lasted, and counts from now on"
            );
        }
        self.logs
            .iter_mut()
            .flatten()
            .for_each(|log| log.correct_times(&correction));
        self.request_checkpoint();
    }
}
