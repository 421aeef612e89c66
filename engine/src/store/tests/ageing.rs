//! Segments and producers age the same with and without restarts.

use super::*;

const LIMIT_S: i64 = 30;
const LIMIT_MS: u64 = LIMIT_S as u64 * 1_000;

/// Where a restart finds the appends.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Restarts {
    Never,
    FromJournal,
    FromSnapshot,
}

const RESTARTS: [Restarts; 3] = [Restarts::Never, Restarts::FromJournal, Restarts::FromSnapshot];

fn start(settings: LogSettings) -> Rig {
    let cfg = StoreConfig {
        producer_expiry_ms: LIMIT_MS,
        ..config()
    };
    Rig::with(SimDisk::new(1, SimConfig::default()), 1, cfg, settings).unwrap()
}

/// Seconds until `happened`, to the nearest ten below, with a restart every eight.
fn seconds_until(mut rig: Rig, restarts: Restarts, happened: impl Fn(&mut Rig) -> bool) -> Option<i64> {
    for second in 1..2 * LIMIT_S {
        if second % 8 == 0 && restarts != Restarts::Never {
            if restarts == Restarts::FromSnapshot {
                rig.checkpoint();
            }
            rig = rig.restart(Crash::Power);
        }
        rig.store.set_high_watermark(P, rig.view(P).log_end);
        rig.pass(1_000);
        if happened(&mut rig) {
            return Some((rig.now().wall_ms - START_MS) / 10_000 * 10);
        }
    }
    None
}

/// When the first of `batches` batches is deleted, whose timestamps cycle through `times`.
fn deleted_after(times: &[i64], batches: usize, restarts: Restarts) -> Option<i64> {
    let mut rig = start(LogSettings {
        retention_ms: Some(LIMIT_MS),
        ..settings()
    });
    for time in times.iter().cycle().take(batches) {
        rig.append_batch(P, &batch_of(&[1; 20_000], *time, None));
        rig.settle();
    }
    seconds_until(rig, restarts, |rig| rig.view(P).log_start > Offset(0))
}

#[test]
fn retention_does_not_depend_on_restarts() {
    let old = START_MS - 20_000;
    for (times, expected) in [
        (&[START_MS][..], LIMIT_S),
        (&[old], LIMIT_S - 20),
        (&[i64::MAX], LIMIT_S),
        (&[-1], LIMIT_S),
        (&[old, -1], LIMIT_S),
    ] {
        // The active segment alone, and behind a sealed one.
        for batches in [2, 18] {
            let found = RESTARTS.map(|restarts| deleted_after(times, batches, restarts));
            assert_eq!(found, [Some(expected); 3], "{batches} batches at {times:?}");
        }
    }
}

#[test]
fn expired_records_stay_until_the_next_retention_check() {
    use crate::canary::Canary;

    for (canary, waits) in [(None, true), (Some(Canary::RetentionIgnoresInterval), false)] {
        Canary::set(canary);
        let cfg = StoreConfig {
            retention_check_ms: LIMIT_MS,
            ..config()
        };
        let settings = LogSettings {
            retention_ms: Some(1),
            ..settings()
        };
        let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, cfg, settings).unwrap();
        rig.append_durably(b"expired");
        let seconds = seconds_until(rig, Restarts::Never, |rig| rig.view(P).log_start > Offset(0)).unwrap();
        assert_eq!(seconds == LIMIT_S, waits, "{seconds} s");
    }
}

#[test]
fn segment_ms_does_not_depend_on_restarts() {
    for restarts in RESTARTS {
        let mut rig = start(LogSettings {
            segment_ms: LIMIT_MS,
            ..settings()
        });
        rig.append_durably(b"first");
        let rolled = seconds_until(rig, restarts, |rig| {
            rig.append_durably(b"more");
            rig.store.find(P).unwrap().active().base > Offset(0)
        });
        assert_eq!(rolled, Some(LIMIT_S), "{restarts:?}");
    }
}

#[test]
fn producer_expiry_does_not_depend_on_restarts() {
    for restarts in RESTARTS {
        let mut rig = start(settings());
        rig.append_batch(P, &batch_of(b"value", START_MS, Some((1, 0))));
        rig.settle();
        let expired = seconds_until(rig, restarts, |rig| rig.store.producers(P).count() == 0);
        assert_eq!(expired, Some(LIMIT_S), "{restarts:?}");
    }
}
