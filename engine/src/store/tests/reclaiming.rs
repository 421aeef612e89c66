//! Deleted records give their space back before the rest of their segment.

use super::*;
use crate::io::FileClass;
use crate::io::fault::{Fault, FaultKind, OpKind, When};

const RECORDS: u64 = 40;
const RECORD_BYTES: u64 = 100_000;
/// The delay for deletions, and time for the steps after it.
const FREEING_MS: u64 = 3_000;

fn record(i: u64) -> Vec<u8> {
    vec![i as u8 + 1; RECORD_BYTES as usize]
}

impl Rig {
    /// One segment, whose records are a second apart.
    fn with_one_segment() -> Rig {
        PREPARE.set(|store| store.reclaim_space(false));
        let mut rig = Rig::with(
            SimDisk::new(1, SimConfig::default()),
            1,
            config(),
            LogSettings::default(),
        )
        .expect("recovery");
        for i in 0..RECORDS {
            rig.append_batch(
                P,
                &batch_of(&record(i), 1_000 * (i as i64 + 1), Some((7, i as i32))),
            );
            rig.settle();
        }
        rig.store.set_high_watermark(P, Offset(RECORDS));
        rig.checkpoint();
        rig
    }

    fn trim(&mut self, start: u64) {
        self.call(|store, now, out| store.set_log_start(now, 3, P, Offset(start), out));
        assert_eq!(self.done(3), Ok(()));
    }

    /// The number of records whose bytes are in a file.
    fn stored(&self) -> u64 {
        let dir = format!("logs/{}", P.dir_name());
        let names = self.disk.names(&dir).expect("a directory");
        let files = names.iter().filter(|it| it.name.contains(".log"));
        let bytes = files.flat_map(|it| self.disk.peek(&format!("{dir}/{}", it.name)).expect("a file"));
        (bytes.filter(|byte| *byte != 0).count() as u64 + RECORD_BYTES / 2) / RECORD_BYTES
    }

    #[track_caller]
    fn assert_serves(&mut self, offsets: std::ops::Range<u64>) {
        assert!(self.read_all() == Vec::from_iter(offsets.map(record)));
        assert_eq!(self.damaged(), []);
    }
}

#[test]
fn a_trim_frees_the_space_of_the_only_segment_after_the_delay() {
    let mut rig = Rig::with_one_segment();
    let used = rig.disk.used();
    rig.trim(25);
    rig.pass(500);
    assert_eq!(rig.stored(), RECORDS);
    rig.pass(FREEING_MS);
    assert_eq!(rig.stored(), 15);
    assert!(rig.disk.used() + 24 * RECORD_BYTES < used);
    rig.assert_serves(25..RECORDS);
    for (start, stored) in [(27, 15), (38, 2), (RECORDS, 0)] {
        rig.trim(start);
        rig.pass(FREEING_MS);
        assert_eq!(rig.stored(), stored, "from {start}");
        rig.assert_serves(start..RECORDS);
    }
}

#[test]
fn a_freed_prefix_is_no_damage_even_without_its_index() {
    for loses_index in [false, true] {
        let mut rig = Rig::with_one_segment();
        rig.trim(25);
        rig.pass(FREEING_MS);
        rig.trim(27);
        rig.cfg.scrub_bytes_per_second = 64 << 20;
        rig.cfg.scrub_interval_ms = 50;
        let mut rig = rig.reopen(|disk| {
            if loses_index {
                disk.lose_file(&format!("logs/{}/{:020}.index", P.dir_name(), 0));
            }
        });
        rig.scrub_round();
        rig.assert_serves(27..RECORDS);
        assert_eq!(
            super::reading::lookup(&mut rig, 0),
            Ok(Some((Offset(27), 28_000)))
        );
        rig.call(|store, now, out| store.offset_of_max_timestamp(now, 1, P, Offset(RECORDS), out));
        assert_eq!(super::timestamps::found(&mut rig), Some((39, 40_000)));
    }
}

#[test]
fn a_truncation_above_a_freed_prefix_keeps_the_producers() {
    let mut rig = Rig::with_one_segment().restart(Crash::Kill);
    rig.store.set_high_watermark(P, Offset(30));
    rig.trim(25);
    rig.pass(FREEING_MS);
    assert_eq!(rig.stored(), 15);
    rig.call(|store, now, out| store.truncate(now, 4, P, Offset(35), out));
    assert_eq!(rig.done(4), Ok(()));
    rig.events.clear();
    for (sequence, is_retry) in [(34, true), (35, false)] {
        rig.append_batch(P, &batch_of(&record(sequence), 5, Some((7, sequence as i32))));
        assert_eq!(
            rig.appended().map(|it| (it.base.0, it.duplicate)),
            Ok((sequence, is_retry))
        );
    }
    rig.settle();
    rig.restart(Crash::Power).assert_serves(25..36);
}

#[test]
fn a_disk_that_is_too_full_for_snapshots_gets_its_space_back() {
    let mut rig = Rig::with_one_segment();
    let full = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
    rig.disk
        .add_fault(full.kind(OpKind::Write).class(FileClass::Checkpoint));
    rig.disk.set_capacity(Some(0));
    rig.trim(25);
    rig.pass(FREEING_MS);
    assert_eq!(rig.stored(), 15);
    let heal = |disk: &mut SimDisk| {
        disk.clear_faults();
        disk.set_capacity(None);
    };
    let mut rig = rig.try_restart(Crash::Power, heal).expect("recovery");
    rig.pass(FREEING_MS);
    rig.assert_serves(25..RECORDS);
    assert_eq!(rig.stored(), 15);
}

#[test]
fn retention_deletes_a_part_of_a_segment_only_while_space_is_scarce() {
    let by_size = LogSettings {
        retention_bytes: Some(10 * RECORD_BYTES),
        ..LogSettings::default()
    };
    // Record 29 is just beyond the limit after both waits, and record 30 is not.
    let by_time = |rig: &Rig| LogSettings {
        retention_ms: Some((rig.now().wall_ms - 30_000) as u64 + 2 * FREEING_MS - 500),
        ..LogSettings::default()
    };
    for is_by_size in [true, false] {
        let mut rig = Rig::with_one_segment();
        rig.store
            .alter(P, if is_by_size { by_size.clone() } else { by_time(&rig) });
        rig.pass(FREEING_MS);
        assert_eq!((rig.view(P).log_start, rig.stored()), (Offset(0), RECORDS));
        rig.store.reclaim_space(true);
        rig.pass(FREEING_MS);
        rig.assert_serves(30..RECORDS);
        assert!(rig.stored() <= 12, "{}", rig.stored());
    }
}

#[test]
fn a_store_frees_no_prefix_unless_its_owner_asks() {
    let mut rig = Rig::with_one_segment();
    PREPARE.set(|_| ());
    rig = rig.restart(Crash::Kill);
    rig.store.set_high_watermark(P, Offset(RECORDS));
    rig.trim(25);
    rig.pass(FREEING_MS);
    assert_eq!(rig.stored(), RECORDS);
}
