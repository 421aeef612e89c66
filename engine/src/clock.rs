//! Wall time for timers that outlive the process, on a host whose clock may be wrong for a while.
//!
//! A [`Clock`] keeps a *steady* time, which the monotonic clock advances. It begins at the host's time, or at the last run's if
//! the host's is far from that. When the two differ, either may be the right one. So the later one is stored and the earlier one
//! decides what has expired. A clock on its own follows the host once a step has lasted for [`SETTLE_MS`], and one in a cluster
//! follows the time that it is [given](Clock::direct). A [`Correction`] then shifts the stored times to match.

use std::ops::RangeInclusive;

use crate::canary::Canary;
use crate::types::Now;

/// A step of the host's clock that lasts this long is a correction. NTP polls at least every 17 minutes.
pub const SETTLE_MS: i64 = 30 * 60_000;
/// Smaller steps are followed at once.
const TOLERANCE_MS: i64 = 1_000;
/// A host's clock drifts while it is off, so NTP may step it by this much after a downtime.
const DRIFT_MS: u64 = 30_000;
/// The longest gap since the last run that passes for an ordinary restart. A wrong time zone is beyond it.
pub const RESTART_MS: i64 = 3_600_000;
/// A producer's timestamp this close to a time confirms it.
const CONFIRMS_MS: u64 = 3_600_000;

/// The monotonic time in milliseconds.
#[must_use]
pub fn mono_ms(now: Now) -> i64 {
    (now.mono / 1_000_000).cast_signed()
}

fn is_near(a: i64, b: i64) -> bool {
    a.abs_diff(b) <= TOLERANCE_MS.cast_unsigned()
}

/// What the steady time follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Host,
    /// The offset on which the cluster agrees, once it is known.
    Cluster(Option<i64>),
}

/// Tracks steps of the host's clock. Offsets are wall time minus monotonic time; other fields are monotonic times. All
/// are in milliseconds.
#[derive(Debug, Clone)]
pub struct Clock {
    steady_offset: i64,
    host_offset: i64,
    started: i64,
    /// The last step of the host's clock, or the start.
    stepped: i64,
    is_settled: bool,
    source: Source,
    /// The steady time continues the last run's, and the host's clock has not jumped since the start.
    is_resumed: bool,
}

impl Clock {
    /// Trusts the host's clock as it is now.
    #[must_use]
    pub fn new(now: Now) -> Clock {
        let offset = now.wall_ms.saturating_sub(mono_ms(now));
        Clock {
            steady_offset: offset,
            host_offset: offset,
            started: mono_ms(now),
            stepped: mono_ms(now),
            is_settled: false,
            source: Source::Host,
            is_resumed: false,
        }
    }

    /// Starts after a run that was still going at `last_ms`. A large jump since then counts as a step.
    #[must_use]
    pub fn after_run(now: Now, last_ms: i64) -> Clock {
        let gap = now.wall_ms.saturating_sub(last_ms);
        if (-TOLERANCE_MS..=RESTART_MS).contains(&gap) || Canary::TrustsClockAtStart.is_on() {
            return Clock::new(now);
        }
        Clock {
            steady_offset: last_ms.saturating_sub(mono_ms(now)),
            is_resumed: true,
            ..Clock::new(now)
        }
    }

    /// From now on, only [`Clock::direct`] moves the steady time.
    pub fn join_cluster(&mut self) {
        self.source = Source::Cluster(None);
    }

    /// Makes the steady time the monotonic one plus `offset_ms`, at the next [`Clock::settle`].
    pub fn direct(&mut self, offset_ms: i64) {
        self.source = Source::Cluster(Some(offset_ms));
    }

    /// Whether the cluster is still expected to say what time it is. Until then, the steady time may be the host's error.
    pub(crate) fn awaits_cluster(&self) -> bool {
        self.source == Source::Cluster(None) && !self.is_settled && !Canary::TrustsClockAtStart.is_on()
    }

    /// Whether the host's clock shows the steady time, or has not stepped for [`SETTLE_MS`].
    pub fn is_host_stable(&mut self, now: Now) -> bool {
        self.read(now).step_ms() == 0 || mono_ms(now) - self.stepped >= SETTLE_MS
    }

    /// The host's time, if it differs from the steady one only by what may have been downtime.
    #[must_use]
    pub fn after_downtime(&self, now: Now) -> Option<WallTime> {
        let is_open = self.is_resumed && !matches!(self.source, Source::Cluster(Some(_)));
        (is_open && self.peek(now).step_ms() > 0).then(|| WallTime::trusted(now))
    }

    /// A copy of this clock that starts at `now`, for taking over times that another host or run has stored.
    #[must_use]
    pub fn restarted(&self, now: Now) -> Clock {
        Clock {
            steady_offset: self.steady_offset,
            source: self.source,
            ..Clock::new(now)
        }
    }

    /// Records a step of the host's clock, if there was one, and returns its size.
    pub fn observe(&mut self, now: Now) -> Option<i64> {
        let offset = now.wall_ms.saturating_sub(mono_ms(now));
        if is_near(offset, self.host_offset) {
            return None;
        }
        (self.stepped, self.is_settled) = (mono_ms(now), false);
        self.is_resumed &= offset.abs_diff(self.host_offset) <= DRIFT_MS;
        Some(offset.saturating_sub(std::mem::replace(&mut self.host_offset, offset)))
    }

    /// The current time, for storing and for checking stored times for expiry.
    pub fn read(&mut self, now: Now) -> WallTime {
        self.observe(now);
        self.peek(now)
    }

    /// Like [`Clock::read`], but does not record a step. This is enough for expiry checks.
    pub(crate) fn peek(&self, now: Now) -> WallTime {
        if Canary::TrustsWallClock.is_on() {
            return WallTime::trusted(now);
        }
        let at = |moment: i64| moment.saturating_add(self.steady_offset);
        let steady = at(mono_ms(now));
        let is_noted = is_near(now.wall_ms, mono_ms(now).saturating_add(self.host_offset));
        WallTime {
            steady: if is_near(steady, now.wall_ms) { now.wall_ms } else { steady },
            host: now.wall_ms,
            started: at(self.started),
            stepped: if is_noted { at(self.stepped) } else { steady },
        }
    }

    /// Returns the correction to apply to every stored time. One is due when the clock was directed to another time, and
    /// once the host's clock has run for [`SETTLE_MS`] since its last step or the start.
    pub fn settle(&mut self, now: Now) -> Option<Correction> {
        let before = self.read(now);
        let lasted = mono_ms(now) - self.stepped;
        let has_settled = !self.is_settled && lasted >= SETTLE_MS;
        let offset = match self.source {
            Source::Host if has_settled => self.host_offset,
            Source::Cluster(Some(offset)) => offset,
            Source::Host | Source::Cluster(None) => self.steady_offset,
        };
        if !has_settled && offset == self.steady_offset {
            return None;
        }
        // Other brokers were running meanwhile, so that time has really passed.
        let was_downtime = self.is_resumed && lasted < SETTLE_MS / 2;
        self.is_resumed &= offset == self.steady_offset;
        (self.steady_offset, self.is_settled) = (offset, self.is_settled || has_settled);
        let after = self.peek(now);
        let by = after.steady.saturating_sub(before.steady);
        // Any other jump ahead may be an error, and must not age what earlier runs have stored either.
        let from = if by > 0 && !was_downtime { 0 } else { before.started };
        Some(Correction {
            stored: from..=before.steady,
            by,
            after,
        })
    }
}

/// One reading of a [`Clock`], in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WallTime {
    steady: i64,
    host: i64,
    started: i64,
    stepped: i64,
}

impl WallTime {
    /// For a caller that has no [`Clock`].
    pub(crate) fn trusted(now: Now) -> WallTime {
        WallTime {
            steady: now.wall_ms,
            host: now.wall_ms,
            started: now.wall_ms,
            stepped: now.wall_ms,
        }
    }

    /// The time to store. One that is too late only delays a timer; one that is too early would fire it.
    #[must_use]
    pub fn stamp(self) -> i64 {
        self.steady.max(self.host)
    }

    /// A lower bound on the true time.
    #[must_use]
    pub fn earliest(self) -> i64 {
        self.steady.min(self.host)
    }

    /// The steady time, which temporary steps do not affect. For timers that are not stored.
    #[must_use]
    pub fn steady(self) -> i64 {
        self.steady
    }

    /// By how much the host's clock is ahead of the steady time.
    #[must_use]
    pub fn step_ms(self) -> i64 {
        self.host.saturating_sub(self.steady)
    }

    /// Milliseconds that have surely passed since a [`WallTime::stamp`], which may be from an earlier run or from another host.
    #[must_use]
    pub fn age(self, stamp: i64) -> u64 {
        let since = |now: i64, then: i64| u64::try_from(now.saturating_sub(then)).unwrap_or(0);
        if stamp < self.started {
            since(self.earliest(), stamp).max(since(self.steady, self.started))
        } else if !is_ahead(stamp, self.steady) {
            since(self.steady, stamp)
        } else if !is_ahead(stamp, self.host) {
            since(self.host, stamp).min(since(self.steady, self.stepped))
        } else {
            // The clock that produced the stamp has been set back since.
            since(self.steady, self.stepped)
        }
    }

    /// Whether a record's timestamp is certainly more than `keep_ms` old.
    pub(crate) fn has_outlived(self, timestamp: i64, keep_ms: u64) -> bool {
        u64::try_from(self.earliest().saturating_sub(timestamp)).is_ok_and(|age| age > keep_ms)
    }

    /// The `LogAppendTime` for a batch with the producer timestamp `created`. It cannot be corrected later, so the
    /// producer's clock decides between the steady and the host time.
    pub(crate) fn append_time(self, created: i64) -> i64 {
        let [early, late] = [self.earliest(), self.stamp()].map(|time| time.abs_diff(created));
        if early < late.min(CONFIRMS_MS) { self.earliest() } else { self.stamp() }
    }
}

/// Whether `stamp` is ahead of `now` by more than two tolerated steps.
fn is_ahead(stamp: i64, now: i64) -> bool {
    stamp.saturating_sub(now) > 2 * TOLERANCE_MS
}

/// Brings stored times in line with a clock that has settled, so that their ages also survive a restart.
#[derive(Debug, Clone)]
pub struct Correction {
    /// The times that move along.
    stored: RangeInclusive<i64>,
    by: i64,
    after: WallTime,
}

impl Correction {
    /// By how much the steady time has moved.
    #[must_use]
    pub(crate) fn step_ms(&self) -> i64 {
        self.by
    }

    /// Corrects a stamp, and returns whether it changed. 0 means an unknown time, and is left unchanged.
    pub fn apply(&self, stamp: &mut i64) -> bool {
        let corrected = match *stamp {
            0 => 0,
            own if self.stored.contains(&own) => own.saturating_add(self.by),
            future if is_ahead(future, self.after.steady) => self.after.stepped,
            other => other,
        };
        std::mem::replace(stamp, corrected) != corrected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: i64 = 1_700_000_000_000;
    const YEAR: i64 = 365 * 86_400_000;

    /// `ms` after the start, on a host whose clock is off by `error`.
    fn at(ms: i64, error: i64) -> Now {
        Now {
            mono: (ms + 5_000).cast_unsigned() * 1_000_000,
            wall_ms: START + ms + error,
        }
    }

    #[test]
    fn a_passing_step_ages_nothing_and_stops_no_timer() {
        for error in [YEAR, -YEAR] {
            let mut clock = Clock::new(at(0, 0));
            let before = clock.read(at(10_000, 0)).stamp();
            let during = clock.read(at(20_000, error)).stamp();
            let wrong = clock.read(at(30_000, error));
            assert_eq!([before, during].map(|stamp| wrong.age(stamp)), [20_000, 10_000]);
            assert!(!wrong.has_outlived(START, 60_000));
            assert!(wrong.age(START - 5_000) <= 35_000, "from an earlier run");
            clock.read(at(40_000, 0));
            let after = clock.read(at(100_000, 0));
            assert_eq!(after.age(before), 90_000);
            assert!((60_000..=80_000).contains(&after.age(during)));
        }
    }

    #[test]
    fn a_lasting_step_is_followed_and_keeps_the_ages_of_this_run() {
        for error in [YEAR, -YEAR] {
            let mut clock = Clock::new(at(0, error));
            let mut stamps = [at(10_000, error), at(20_000, 0)].map(|now| clock.read(now).stamp());
            assert!(clock.settle(at(SETTLE_MS, 0)).is_none());
            let now = at(SETTLE_MS + 20_000, 0);
            let correction = clock.settle(now).expect("it has lasted");
            stamps.iter_mut().for_each(|stamp| _ = correction.apply(stamp));
            assert_eq!(stamps, [START + 10_000, START + 20_000]);
            assert_eq!(
                (clock.read(now).stamp(), clock.read(now).earliest()),
                (now.wall_ms, now.wall_ms)
            );
            assert!(clock.settle(now).is_none());
        }
    }

    #[test]
    fn a_future_time_of_an_earlier_run_counts_from_the_start() {
        let (mut clock, mut stamp) = (Clock::new(at(0, 0)), START + YEAR);
        assert_eq!(clock.read(at(7_000, 0)).age(stamp), 7_000);
        assert!(
            clock
                .settle(at(SETTLE_MS, 0))
                .expect("it has lasted")
                .apply(&mut stamp)
        );
        assert_eq!(stamp, START);
    }

    #[test]
    fn a_large_jump_across_a_restart_is_a_step_and_a_small_one_is_not() {
        for (gap, step) in [(0, 0), (RESTART_MS, 0), (YEAR, YEAR), (-YEAR, -YEAR)] {
            let time = Clock::after_run(at(0, gap), START).read(at(10, gap));
            assert_eq!(time.step_ms(), step);
        }
        let (mut clock, mut stamp) = (Clock::after_run(at(0, YEAR), START), START - 5_000);
        assert!(!clock.read(at(10, YEAR)).has_outlived(stamp, 60_000));
        assert!(clock.after_downtime(at(10, YEAR)).is_some());
        let now = at(SETTLE_MS, YEAR);
        clock.settle(now).expect("it has lasted").apply(&mut stamp);
        assert_eq!(clock.read(now).age(stamp), SETTLE_MS as u64 + 5_000);
        assert_eq!(clock.after_downtime(now), None);
    }

    #[test]
    fn a_downtime_stays_one_when_the_drift_is_corrected_but_not_after_a_jump() {
        for (step, is_downtime) in [(5_000, true), (-5_000, true), (RESTART_MS, false)] {
            let mut clock = Clock::after_run(at(0, YEAR), START);
            assert_eq!(clock.observe(at(10, YEAR + step)), Some(step));
            assert_eq!(clock.after_downtime(at(20, YEAR + step)).is_some(), is_downtime);
        }
    }

    #[test]
    fn in_a_cluster_only_the_given_time_is_followed() {
        let right = START - mono_ms(at(0, 0));
        let mut clock = Clock::new(at(0, YEAR));
        clock.join_cluster();
        clock.direct(right);
        assert_eq!(clock.settle(at(10, YEAR)).expect("directed").step_ms(), -YEAR);
        for ms in [SETTLE_MS, 100 * SETTLE_MS] {
            clock.settle(at(ms, YEAR));
            assert_eq!(clock.read(at(ms, YEAR)).earliest(), START + ms);
        }
    }

    #[test]
    fn downtime_that_the_cluster_confirms_counts_as_age() {
        let (mut clock, mut stamp) = (Clock::after_run(at(0, YEAR), START), START - 5_000);
        clock.direct(START + YEAR - mono_ms(at(0, 0)));
        assert_eq!(clock.after_downtime(at(10, YEAR)), None);
        assert!(!clock.settle(at(10, YEAR)).expect("directed").apply(&mut stamp));
        assert!(clock.read(at(20, YEAR)).age(stamp) > YEAR as u64);
    }

    #[test]
    fn a_small_step_back_does_not_make_a_fresh_stamp_old() {
        let mut clock = Clock::new(at(0, 0));
        let stamp = clock.read(at(900_000, 900)).stamp();
        assert_eq!(clock.read(at(900_001, -900)).age(stamp), 0);
    }

    #[test]
    fn the_producer_decides_between_two_append_times() {
        for (at_start, later) in [(0, YEAR), (0, -YEAR), (YEAR, 0), (-YEAR, 0)] {
            let time = Clock::new(at(0, at_start)).read(at(50, later));
            assert_eq!(time.append_time(START), START + 50);
            assert_eq!(time.append_time(-1), time.stamp());
        }
    }
}
