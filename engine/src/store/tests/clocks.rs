//! Timers on a host whose clock is wrong for a while.

use super::*;
use crate::clock::{Clock, SETTLE_MS, mono_ms};
use crate::formats::batch::TimestampType;
use crate::partition::compaction::CompactionPolicy;

const LIMIT_MS: u64 = 20_000;
const YEAR: i64 = 365 * 86_400_000;
/// Leaves room to go back by a year.
const RIGHT: i64 = 50 * YEAR;

/// A timer of [`LIMIT_MS`] that a write starts.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Timer {
    UntimedRetention,
    AppendTimeRetention,
    SegmentRoll,
    ProducerExpiry,
    Tombstone,
    MinLag,
    MaxLag,
}

const TIMERS: [Timer; 7] = [
    Timer::UntimedRetention,
    Timer::AppendTimeRetention,
    Timer::SegmentRoll,
    Timer::ProducerExpiry,
    Timer::Tombstone,
    Timer::MinLag,
    Timer::MaxLag,
];

fn set_clock_error(ms: i64) {
    CLOCK_ERROR_MS.set(RIGHT + ms);
}

impl Timer {
    fn rig(self, limit_ms: u64) -> Rig {
        let cfg = StoreConfig {
            producer_expiry_ms: limit_ms,
            ..config()
        };
        let is_retention = matches!(self, Timer::UntimedRetention | Timer::AppendTimeRetention);
        let settings = LogSettings {
            retention_ms: is_retention.then_some(limit_ms),
            segment_ms: if self == Timer::SegmentRoll { limit_ms } else { u64::MAX },
            timestamp_type: match self {
                Timer::AppendTimeRetention => TimestampType::LogAppendTime,
                _ => TimestampType::CreateTime,
            },
            ..settings()
        };
        let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, cfg, settings).unwrap();
        self.configure(&mut rig);
        rig
    }

    fn configure(self, rig: &mut Rig) {
        let (mut policy, limit_ms) = (CompactionPolicy::default(), rig.cfg.producer_expiry_ms);
        match self {
            Timer::Tombstone => (policy.delete_retention_ms, policy.min_dirty_ratio) = (limit_ms, 0.0),
            Timer::MinLag => policy.min_lag_ms = limit_ms,
            Timer::MaxLag => policy.max_lag_ms = limit_ms,
            _ => return,
        }
        rig.store.set_compaction(P, Some(policy));
        rig.store.set_high_watermark(P, rig.view(P).log_end);
    }

    /// Writes a key, its tombstone and another key.
    fn start(self, rig: &mut Rig) {
        for (sequence, (key, value)) in
            (0..).zip([(b"a", Some(&b"value"[..])), (b"a", None), (b"b", Some(b"last"))])
        {
            let mut builder = BatchBuilder::new();
            builder.producer(1, 0, sequence);
            let record = NewRecord {
                key: Some(key),
                value,
                timestamp: -1,
                ..NewRecord::default()
            };
            builder.push(record).unwrap();
            rig.append_batch(P, &builder.finish().unwrap());
            rig.settle();
        }
        rig.store.set_high_watermark(P, rig.view(P).log_end);
        if matches!(self, Timer::Tombstone | Timer::MinLag) {
            let no = rig.store.find_no(P).unwrap();
            rig.call(|store, _, out| store.roll(no, out));
        }
        rig.pass(1_000);
    }

    fn has_fired(self, rig: &mut Rig) -> bool {
        match self {
            Timer::UntimedRetention | Timer::AppendTimeRetention => rig.view(P).log_start > Offset(0),
            Timer::SegmentRoll => {
                rig.append_durably(b"more");
                rig.store.find(P).unwrap().active().base > Offset(0)
            }
            Timer::ProducerExpiry => rig.store.producers(P).count() == 0,
            Timer::Tombstone => rig.store.horizon(P).purged > Offset(0),
            Timer::MinLag | Timer::MaxLag => rig.store.horizon(P).removed > Offset(0),
        }
    }

    /// It fires between `not_before` and `by` milliseconds from now.
    #[track_caller]
    fn assert_fires(self, rig: &mut Rig, not_before: u64, by: u64) {
        rig.pass(not_before);
        assert!(!self.has_fired(rig), "{self:?} is early");
        rig.pass(by - not_before);
        assert!(self.has_fired(rig), "{self:?} is late");
    }
}

#[test]
fn a_passing_step_neither_fires_a_timer_nor_delays_it() {
    for (timer, error) in TIMERS
        .into_iter()
        .flat_map(|timer| [(timer, YEAR), (timer, -YEAR)])
    {
        set_clock_error(0);
        let mut rig = timer.rig(LIMIT_MS);
        timer.start(&mut rig);
        set_clock_error(error);
        rig.pass(5_000);
        set_clock_error(0);
        timer.assert_fires(&mut rig, 10_000, 18_000);
    }
}

#[test]
fn a_timer_that_starts_during_a_step_fires_in_time_with_and_without_a_restart() {
    for (timer, error) in TIMERS
        .into_iter()
        .flat_map(|timer| [(timer, YEAR), (timer, -YEAR)])
    {
        for restarts in [false, true] {
            set_clock_error(0);
            let mut rig = timer.rig(LIMIT_MS);
            set_clock_error(error);
            timer.start(&mut rig);
            set_clock_error(0);
            if restarts {
                rig.checkpoint();
                rig = rig.restart(Crash::Power);
                timer.configure(&mut rig);
            }
            timer.assert_fires(&mut rig, 15_000, 25_000);
        }
    }
}

#[test]
fn a_clock_that_was_wrong_at_the_start_and_is_corrected_keeps_timers_in_time() {
    for (timer, error) in TIMERS
        .into_iter()
        .flat_map(|timer| [(timer, YEAR), (timer, -YEAR)])
    {
        set_clock_error(error);
        let mut rig = timer.rig(LIMIT_MS);
        timer.start(&mut rig);
        set_clock_error(0);
        timer.assert_fires(&mut rig, 15_000, 25_000);
    }
}

/// Lets much time pass in few ticks.
fn skip(rig: &mut Rig, ms: i64) {
    rig.pass(200);
    rig.disk
        .pass_time(rig.disk.now() + ms.cast_unsigned() * 1_000_000);
    rig.pass(1_000);
}

#[test]
fn a_lasting_correction_moves_the_stored_times_along() {
    for timer in TIMERS
        .into_iter()
        .filter(|timer| *timer != Timer::AppendTimeRetention)
    {
        for error in [YEAR, -YEAR] {
            set_clock_error(error);
            let mut rig = timer.rig(3 * SETTLE_MS.cast_unsigned());
            timer.start(&mut rig);
            set_clock_error(0);
            skip(&mut rig, SETTLE_MS);
            rig = rig.restart(Crash::Power);
            timer.configure(&mut rig);
            skip(&mut rig, SETTLE_MS);
            assert!(!timer.has_fired(&mut rig), "{timer:?} is early");
            skip(&mut rig, SETTLE_MS);
            assert!(timer.has_fired(&mut rig), "{timer:?} is late");
        }
    }
}

#[test]
fn retention_by_timestamps_follows_only_a_lasting_step() {
    set_clock_error(0);
    let mut rig = Timer::UntimedRetention.rig(86_400_000);
    rig.append_batch(P, &batch_of(b"value", rig.now().wall_ms, None));
    rig.settle();
    rig.store.set_high_watermark(P, Offset(1));
    set_clock_error(YEAR);
    skip(&mut rig, SETTLE_MS - 10_000);
    assert_eq!(rig.view(P).log_start, Offset(0));
    skip(&mut rig, 10_000);
    assert_eq!(rig.view(P).log_start, Offset(1));
}

#[test]
fn log_append_time_is_right_during_a_step_and_after_a_correction() {
    for (at_start, later) in [(0, YEAR), (0, -YEAR), (YEAR, 0), (-YEAR, 0)] {
        set_clock_error(at_start);
        let mut rig = Timer::AppendTimeRetention.rig(LIMIT_MS);
        set_clock_error(later);
        let right = rig.now().wall_ms - later;
        rig.append_batch(P, &batch_of(b"value", right - 500, None));
        let stamped = rig.appended().unwrap().log_append_time;
        assert!(
            (right..right + 100).contains(&stamped),
            "{at_start}, {later}: {stamped}"
        );
    }
}

#[test]
fn a_start_with_a_clock_far_ahead_expires_nothing_unless_the_disk_is_short() {
    for (is_short, is_outvoted) in [(false, false), (true, false), (true, true)] {
        set_clock_error(0);
        let timer = Timer::AppendTimeRetention;
        let mut rig = timer.rig(LIMIT_MS);
        timer.start(&mut rig);
        let (last, mut rig) = (rig.now(), rig.restart(Crash::Power));
        set_clock_error(YEAR);
        rig.store.set_clock(Clock::after_run(rig.now(), last.wall_ms));
        if is_outvoted {
            rig.store.direct_clock(rig.now(), last.wall_ms - mono_ms(last));
        }
        rig.store.set_high_watermark(P, rig.view(P).log_end);
        rig.store.reclaim_space(is_short);
        rig.pass(5_000);
        assert_eq!(timer.has_fired(&mut rig), is_short && !is_outvoted);
        rig.pass(LIMIT_MS);
        assert!(timer.has_fired(&mut rig));
    }
}

#[test]
fn a_member_without_a_recorded_time_keeps_its_producers_until_the_cluster_tells_the_time() {
    for is_clock_right in [false, true] {
        set_clock_error(0);
        let timer = Timer::ProducerExpiry;
        let mut rig = timer.rig(LIMIT_MS);
        timer.start(&mut rig);
        let (last, mut rig) = (rig.now(), rig.restart(Crash::Power));
        set_clock_error(YEAR);
        let mut clock = Clock::new(rig.now());
        clock.join_cluster();
        rig.store.set_clock(clock);
        rig.pass(3_000);
        assert!(!timer.has_fired(&mut rig));
        let agreed = if is_clock_right { rig.now() } else { last };
        rig.store
            .direct_clock(rig.now(), agreed.wall_ms - mono_ms(agreed));
        rig.pass(3_000);
        assert_eq!(timer.has_fired(&mut rig), is_clock_right);
        rig.pass(LIMIT_MS);
        assert!(timer.has_fired(&mut rig));
    }
}

#[test]
fn records_that_age_from_their_append_stay_for_the_whole_retention() {
    set_clock_error(0);
    let settings = LogSettings {
        retention_ms: Some(LIMIT_MS),
        ages_from_append: true,
        ..settings()
    };
    let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, config(), settings).unwrap();
    for i in 0..30 {
        rig.append_batch(P, &batch_of(&value(i), YEAR, None));
        rig.settle();
    }
    rig = rig.restart(Crash::Power);
    rig.store.set_high_watermark(P, rig.view(P).log_end);
    Timer::UntimedRetention.assert_fires(&mut rig, LIMIT_MS - 3_000, LIMIT_MS + 3_000);
    assert_eq!(rig.view(P).log_start, Offset(30));
}
