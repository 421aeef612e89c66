//! Connects the store to its [`Clock`].

use crate::clock::{Clock, WallTime};
use crate::store::Store;
use crate::types::Now;

impl Store {
    /// Replaces the clock that trusts the host at its first reading. Call it before any other method that takes the time.
    pub fn set_clock(&mut self, clock: Clock) {
        self.clock = Some(clock);
    }

    /// See [`Clock::direct`].
    pub fn direct_clock(&mut self, now: Now, offset_ms: i64) {
        self.clock
            .get_or_insert_with(|| Clock::new(now))
            .direct(offset_ms);
        self.settle_clock(now);
    }

    /// See [`Clock::after_downtime`].
    #[doc(hidden)]
    #[must_use]
    pub fn is_after_downtime(&self, now: Now) -> bool {
        self.clock
            .as_ref()
            .is_some_and(|it| it.after_downtime(now).is_some())
    }

    /// The time that retention goes by. A disk that is short of space cannot wait until a long downtime is certain.
    pub(super) fn retention_time(&mut self, now: Now) -> WallTime {
        let time = self.wall_time(now);
        let clock = self.clock.as_ref();
        let clock = clock.filter(|_| time.step_ms() > 0 && (self.is_disk_full() || self.needs_every_block()));
        clock.and_then(|clock| clock.after_downtime(now)).unwrap_or(time)
    }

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
            let shard = self.logged_shard;
            tracing::warn!(
                shard,
                step_ms,
                "the host's clock stepped; nothing expires by the new time yet"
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
            tracing::info!(shard, step_ms, "the time that retention goes by has moved");
            self.erasure.forget_time();
        }
        self.logs
            .iter_mut()
            .flatten()
            .for_each(|log| log.correct_times(&correction));
        self.request_checkpoint();
    }
}
