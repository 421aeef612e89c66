//! Unreadable sectors in a segment whose index has to be rebuilt, without another replica.

use std::assert_matches;

use super::scrub::position_of;
use super::*;
use crate::io::sim::{Fault, FaultKind, OpKind, When};
use crate::io::{DiskError, FileClass};
use crate::partition::damage::Cause;

const RECORDS: u64 = 60;

fn lose_index(disk: &mut SimDisk) {
    disk.lose_file(&format!("logs/{}/{:020}.index", P.dir_name(), 0));
}

/// One segment of 3 MB, with bad sectors from the middle of record 30 on.
fn with_bad_sectors(count: u64) -> Rig {
    let settings = LogSettings {
        segment_bytes: 16 << 20,
        retention_ms: None,
        ..settings()
    };
    let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, config(), settings).expect("recovery");
    (0..RECORDS).for_each(|_| rig.append_durably(&vec![7; 50_000]));
    rig.reopen(|disk| {
        let (path, pos) = position_of(disk, 30);
        (0..count).for_each(|block| disk.spoil(&path, pos + block * 4096));
        lose_index(disk);
    })
}

fn assert_reads_all_except(mut rig: Rig, lost: std::ops::Range<u64>) {
    assert_eq!(rig.give_up(lost.clone()), Ok(()));
    let expected: Vec<_> = (0..RECORDS).filter(|offset| !lost.contains(offset)).collect();
    for touch in [|_: &mut SimDisk| (), lose_index, |_: &mut SimDisk| ()] {
        assert_eq!(rig.consume(0), Ok(expected.clone()));
        assert_eq!(rig.damaged(), [(lost.start, lost.end, Cause::GivenUp)]);
        rig = rig.reopen(touch);
    }
}

#[test]
fn a_lasting_bad_sector_costs_only_its_batch() {
    let mut rig = with_bad_sectors(2);
    assert!(rig.consume(0).is_err());
    rig.pass(30_000);
    assert_eq!(rig.consume(31), Ok((31..RECORDS).collect()));
    assert_eq!(rig.damaged(), [(30, 31, Cause::Unreadable)]);
    assert_reads_all_except(rig, 30..31);
}

#[test]
fn a_salvaged_segment_is_never_repaired_in_place() {
    let mut rig = with_bad_sectors(1);
    for _ in 0..2 {
        assert!(rig.consume(0).is_err());
        rig.pass(30_000);
        assert!(rig.consume(31).is_ok());
        let range = rig.store.repairable_range(P, 0, Offset(u64::MAX));
        assert!(range.is_none_or(|range| range.ask_yourself));
        rig = rig.reopen(|_| ());
    }
}

#[test]
fn the_records_before_an_unreadable_end_are_served_once_it_is_given_up() {
    for count in [1, 200] {
        let mut rig = with_bad_sectors(count);
        assert!(rig.consume(0).is_err());
        let (first, next, _) = rig.damaged()[0];
        assert!(first > 0);
        assert_reads_all_except(rig, first..next);
    }
}

#[test]
fn a_long_outage_leaves_no_damage() {
    let mut rig = with_bad_sectors(0);
    let outage = Fault::new(FaultKind::Error(DiskError::Io(5)), When::From(0));
    rig.disk
        .add_fault(outage.class(FileClass::Segment).kind(OpKind::Read));
    for _ in 0..2 {
        assert_matches!(rig.consume(0), Err(ReadError::Disk(_)));
        rig.pass(30_000);
    }
    rig.disk.clear_faults();
    assert_eq!(rig.consume(0), Ok((0..RECORDS).collect()));
    assert_eq!(rig.damaged(), []);
}
