//! Crashes, a full disk and damage while a log is cleaned.

use super::*;
use crate::io::fault::{Fault, FaultKind, OpKind, When};

/// A log that was cleaned once, with an expired tombstone and new records; and all that was ever written to it.
fn due_for_a_pass(seed: u64) -> (Rig, Vec<Entry>) {
    let mut rig = new_rig(seed);
    rig.put("deleted", Some(b"1"));
    rig.churn(P, 20, 60);
    rig.put("deleted", None);
    rig.put("kept", Some(b"1"));
    let mut written = rig.entries();
    rig.clean();
    rig.store.set_compaction(P, None);
    rig.pass(RETENTION_MS);
    rig.put("deleted now", Some(b"1"));
    rig.churn(P, 10, 60);
    // Its snapshot has a segment open that the pass replaces.
    rig.checkpoint();
    rig.churn(P, 20, 60);
    rig.put("deleted now", None);
    let end = written.len() as u64;
    written.extend(rig.entries().into_iter().filter(|entry| entry.0 >= end));
    rig.commit_all(P);
    rig.store.set_compaction(P, Some(eager()));
    (rig, written)
}

/// Every record is one that was written, and every key has its latest value, or none if it was deleted.
fn judge(rig: &mut Rig, written: &[Entry]) -> Result<(), String> {
    let entries = rig.try_entries(P).map_err(|error| error.to_string())?;
    if !entries
        .iter()
        .all(|entry| written.get(entry.0 as usize) == Some(entry))
    {
        return Err("a record was changed".to_owned());
    }
    let values = |entries| latest(entries).into_iter().filter(|entry| entry.2.is_some());
    values(&entries)
        .eq(values(written))
        .then_some(())
        .ok_or("a key has another value".to_owned())
}

/// After the fault has ended, cleaning completes and leaves no file behind.
fn judge_recovery(mut rig: Rig, written: &[Entry]) -> Result<(), String> {
    judge(&mut rig, written)?;
    rig.clean();
    rig.run_cleaner(RETENTION_MS + 5_000);
    judge(&mut rig, written)?;
    let (keys, names) = (rig.keys(), rig.file_names(P));
    let segments = rig.store.find(P).expect("known").segments.len() - 1;
    if keys.len() + 1 == latest(written).len() && names.len() == 2 + 2 * segments {
        Ok(())
    } else {
        Err(format!(
            "{} keys and {segments} segments in {names:?}",
            keys.len()
        ))
    }
}

fn lose_newest_snapshot(disk: &mut SimDisk) {
    let number = |path: &String| {
        let bytes = disk.peek(path)?;
        let header = crate::partition::snapshot::SnapshotHeader::decode(&bytes, bytes.len() as u64).ok()?;
        crate::partition::snapshot::decode_body(
            &header,
            &bytes[4096..][..header.body_bytes as usize],
            &config(),
        )
        .ok()?;
        Some(header.number)
    };
    let paths = crate::names::SNAPSHOT_FILES.map(|name| format!("journal/1/0/{name}"));
    let newest = paths.into_iter().max_by_key(number).expect("three files");
    assert!(disk.flip_bit(&newest, 40, 1));
}

/// The first violation among crashes at every boundary of a pass; each has one of four endings.
fn crash_everywhere() -> Result<u64, String> {
    let (mut rig, _) = due_for_a_pass(0);
    let first = rig.disk.boundaries();
    rig.run_cleaner(500);
    let count = rig.disk.boundaries() - first;
    for (at, ending) in (0..count).flat_map(|at| [(at, at % 2), (at, 2 + at / 2 % 2)]) {
        let (mut rig, written) = due_for_a_pass(0);
        rig.disk.stop_at(Some(first + at));
        rig.run_cleaner(500);
        let rig = match ending {
            0 | 1 => rig.restart(Crash::Power),
            2 => rig
                .try_restart(Crash::Power, lose_newest_snapshot)
                .expect("recovery"),
            _ => {
                // The listing sees names that are not durable.
                let mut rig = rig.restart(Crash::Kill);
                judge(&mut rig, &written)?;
                rig.restart(Crash::Power)
            }
        };
        judge_recovery(rig, &written).map_err(|why| format!("boundary {at}, ending {ending}: {why}"))?;
    }
    Ok(count)
}

#[test]
fn a_crash_at_any_step_leaves_the_old_or_the_new_segments() {
    assert!(crash_everywhere().unwrap() > 60);
}

#[test]
fn the_canaries_of_the_swap_are_caught() {
    for canary in [Canary::SwapBeforeSync, Canary::SwapBeforeCheckpoints] {
        Canary::set(Some(canary));
        assert!(crash_everywhere().is_err(), "{canary:?}");
    }
}

#[test]
fn a_full_disk_or_an_error_at_any_step_leaves_the_old_or_the_new_segments() {
    let steps = [
        OpKind::Open,
        OpKind::Write,
        OpKind::Resize,
        OpKind::Sync,
        OpKind::Rename,
    ];
    for (kind, error) in steps
        .into_iter()
        .flat_map(|kind| [(kind, DiskError::NoSpace), (kind, DiskError::Io(libc::EIO))])
    {
        for nth in 0..3 {
            let (mut rig, written) = due_for_a_pass(nth);
            rig.disk.add_fault(
                Fault::new(FaultKind::Error(error), When::Nth(nth))
                    .kind(kind)
                    .path(".cleaning"),
            );
            rig.run_cleaner(500);
            let (stats, case) = (rig.store.cleaner_stats(), format!("{kind:?} {nth}: {error}"));
            assert_eq!((stats.failures, stats.blocked_logs), (1, 1), "{case}");
            assert_eq!(
                rig.store.fenced().is_some(),
                kind == OpKind::Sync,
                "a failed sync is never retried: {case}"
            );
            judge(&mut rig, &written).expect(&case);
            if rig.view(P).fenced.is_some() {
                rig = rig.restart(Crash::Power);
            }
            judge_recovery(rig, &written).expect(&case);
        }
    }
}

#[test]
fn cleaning_goes_on_when_a_full_disk_has_room_again() {
    for room in (0..40).map(|blocks| blocks * 4096) {
        let (mut rig, written) = due_for_a_pass(room);
        rig.disk.set_capacity(Some(rig.disk.used() + room));
        rig.run_cleaner(500);
        judge(&mut rig, &written).unwrap();
        assert!(room > 0 || rig.store.cleaner_stats().failures > 0);
        rig.disk.set_capacity(None);
        judge_recovery(rig, &written).unwrap();
    }
}

#[test]
fn a_deletion_or_a_resync_at_any_step_leaves_nothing_behind() {
    for (turns, drops) in (0..150).map(|turns| (turns, turns % 2 == 0)) {
        let (mut rig, _) = due_for_a_pass(0);
        rig.disk.pass_time(rig.disk.now() + 200_000_000);
        rig.call(|store, now, out| store.tick(now, out));
        (0..turns).for_each(|_| _ = rig.turn());
        rig.call(
            |store, now, out| {
                if drops { store.drop_partition(now, 4, P, out) } else { store.clear(now, 4, P, out) }
            },
        );
        rig.done(4).unwrap();
        rig.run_cleaner(100);
        let mut rig = rig.restart(Crash::Power);
        rig.put("new", Some(b"1"));
        rig.clean();
        assert_eq!(rig.restart(Crash::Power).keys(), ["new"], "after {turns} turns");
    }
}

/// Returns whether a pass left a damaged log unchanged, reported that, and still cleaned the other partition.
fn damage_stops_one_partition() -> (Rig, bool) {
    let mut rig = new_rig(1);
    for partition in [P, Q] {
        rig.churn(partition, 40, 5);
        rig.commit_all(partition);
    }
    (0..2).for_each(|_| rig.checkpoint());
    let (path, names) = (
        format!("logs/{}/{}.log", P.dir_name(), rig.segment_names()[1]),
        rig.segment_names(),
    );
    let mut rig = rig
        .try_restart(Crash::Kill, |disk| assert!(disk.flip_bit(&path, 200, 1)))
        .expect("recovery");
    [P, Q]
        .into_iter()
        .for_each(|partition| rig.store.set_compaction(partition, Some(eager())));
    rig.run_cleaner(3_000);
    assert_eq!(rig.try_entries(Q).expect("readable").len(), 5);
    let is_stopped = rig.segment_names() == names && rig.store.cleaner_stats().blocked_logs == 1;
    (rig, is_stopped)
}

#[test]
fn damage_stops_the_cleaning_of_its_partition_until_it_is_given_up() {
    let (mut rig, is_stopped) = damage_stops_one_partition();
    assert!(is_stopped);
    let lost = rig.store.losses(P).remove(0).offsets;
    rig.call(|store, now, out| store.give_up(now, 4, P, lost.clone(), out));
    rig.done(4).unwrap();
    rig.run_cleaner(3_000);
    assert_eq!(
        (rig.entries().len(), rig.store.cleaner_stats().blocked_logs),
        (5, 0)
    );
    let mut rig = rig.restart(Crash::Power);
    assert!(
        rig.batches_from(P, Offset(lost.start)).unwrap()[0]
            .0
            .is_given_up()
    );
    assert_eq!(rig.entries().len(), 5);
    Canary::set(Some(Canary::CleanerSkipsDamage));
    assert!(!damage_stops_one_partition().1, "the canary is caught");
}

#[test]
fn a_failed_pass_blocks_nothing_once_its_records_are_deleted() {
    for is_emptied in [false, true] {
        let (mut rig, _) = due_for_a_pass(0);
        let full = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
        rig.disk.add_fault(full.kind(OpKind::Write).path(".cleaning"));
        rig.run_cleaner(5_000);
        assert_eq!(rig.store.cleaner_stats().blocked_logs, 1);
        let end = rig.view(P).log_end;
        if !is_emptied {
            rig.put("active", Some(b"1"));
        }
        rig.call(|store, now, out| store.set_log_start(now, 4, P, end, out));
        rig.done(4).unwrap();
        rig.run_cleaner(10_000);
        assert_eq!(rig.store.cleaner_stats().blocked_logs, 0, "emptied: {is_emptied}");
    }
}
