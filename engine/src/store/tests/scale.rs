//! What must not grow with the stored bytes, the readers or the partitions.

use std::assert_matches;

use super::timestamps::found;
use super::*;
use crate::io::FileClass;
use crate::io::sim::{Fault, FaultKind, OpKind, When};
use crate::partition::segment::{FileState, SegmentState};

/// Each batch has its offset as its timestamp.
fn filled(segment_bytes: u64, batches: i64) -> Rig {
    let settings = LogSettings {
        segment_bytes,
        retention_ms: None,
        ..LogSettings::default()
    };
    let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, config(), settings).unwrap();
    for time in 0..batches {
        rig.append_batch(P, &batch_of(&[7; 33_000], time, None));
        rig.settle();
    }
    rig.store.set_high_watermark(P, Offset(batches as u64));
    rig.checkpoint();
    rig.checkpoint();
    rig
}

fn look_up(rig: &mut Rig, time: i64) {
    let limit = rig.view(P).log_end;
    rig.call(|store, now, out| store.offset_for_time(now, 1, P, time, limit, out));
    assert_eq!(found(rig), Some((time as u64, time)));
}

#[test]
fn indexes_stay_within_their_budget_after_lookups_and_a_full_read() {
    let mut rig = filled(300 << 10, 200);
    let budget = rig.store.index_bytes() / 8;
    assert!(budget > 0);
    for _ in 0..2 {
        rig.store.indexes.set_budget(budget);
        for time in [190, 3, 100] {
            look_up(&mut rig, time);
        }
        assert_eq!(rig.read_all().len(), 200);
        rig.settle();
        let sealed = rig.store.find(P).unwrap().segments.iter().rev().skip(1);
        assert!(sealed.map(|it| it.index_memory()).sum::<u64>() <= budget);
        rig = rig.restart(Crash::Power);
    }
}

#[test]
fn a_lookup_by_time_skips_a_large_segment_by_its_seal() {
    let mut rig = filled(20 << 20, 650).restart(Crash::Power);
    look_up(&mut rig, 649);
    assert_eq!(rig.store.index_bytes(), 0);
    look_up(&mut rig, 5);
    assert!(rig.store.index_bytes() > 0);
}

#[test]
fn a_sequential_reader_seldom_reloads_an_index_that_exceeds_the_budget() {
    let mut rig = filled(20 << 20, 650).restart(Crash::Power);
    rig.store.indexes.set_budget(16 << 10);
    let counter = Fault::new(FaultKind::Stall(1), When::From(0));
    rig.disk
        .add_fault(counter.kind(OpKind::Read).class(FileClass::Index));
    let mut offset = Offset(0);
    while offset < Offset(600) {
        offset = rig.read(P, offset).unwrap().next;
        rig.settle();
        assert!(rig.store.index_bytes() <= 16 << 10);
    }
    let loads: u64 = rig.disk.fired().values().sum();
    assert!((2..=15).contains(&loads), "{loads} loads for 200 reads");

    // What an excerpt locates is verified too.
    rig.read(P, Offset(0)).unwrap();
    rig.settle();
    let log = rig.store.find(P).unwrap();
    let (pos, _) = log.segments[0]
        .excerpt
        .as_ref()
        .unwrap()
        .range(Offset(40), 1)
        .unwrap();
    assert!(rig.disk.flip_bit(&log.path(Offset(0), "log"), pos.0 + 500, 0));
    assert_eq!(
        rig.read(P, Offset(40)).unwrap_err(),
        ReadError::Damaged {
            from: Offset(40),
            to: Offset(41)
        }
    );
}

#[test]
fn readers_of_the_same_old_records_share_a_read() {
    let mut rig = filled(300 << 10, 20).restart(Crash::Power);
    look_up(&mut rig, 0);
    rig.settle();
    for token in 0..100 {
        let request = ReadRequest {
            token,
            partition: P,
            offset: Offset(0),
            limit: Offset(20),
            max_bytes: 200_000,
        };
        rig.call(|store, now, out| store.read(now, request, out));
    }
    assert_eq!(
        rig.store
            .ops
            .pending
            .values()
            .filter(|it| matches!(it, Pending::Read { .. }))
            .count(),
        1
    );
    rig.settle();
    assert_eq!(
        rig.events
            .iter()
            .filter(|it| matches!(it, StoreEvent::Read { result: Ok(bytes), .. } if bytes.next > Offset(3)))
            .count(),
        100
    );
}

#[test]
fn an_idle_partition_gives_back_its_descriptor_and_the_memory_of_sealed_segments() {
    let mut rig = filled(300 << 10, 20);
    rig.pass(30_000);
    let open = rig.store.ops.files.in_use();
    rig.pass(40_000);
    assert!(rig.store.ops.files.in_use() < open);
    assert_eq!(rig.store.find(P).unwrap().segments[0].tail.memory(), 0);
    rig.append_durably(b"again");
    rig.checkpoint();
    assert_eq!(rig.read_all().len(), 21);
    assert_eq!(rig.restart(Crash::Power).read_all().len(), 21);
}

#[test]
fn a_partition_in_use_keeps_its_descriptor_and_its_segment() {
    let mut rig = filled(1 << 30, 20);

    for _ in 0..5 {
        rig.append_durably(b"again");
        rig.checkpoint();
        rig.pass(30_000);
        assert_matches!(rig.store.find(P).unwrap().active().file, FileState::Open(_));
    }
    assert_eq!(rig.store.find(P).unwrap().segments.len(), 1);
}

#[test]
fn rolls_do_not_outrun_sealing() {
    let mut rig = filled(4 << 10, 0);
    (0..300).for_each(|_| rig.append(&[1; 3_000]));
    for _ in 0..20_000 {
        rig.turn();
        assert!(
            rig.store
                .find(P)
                .unwrap()
                .segments
                .iter()
                .filter(|it| it.state() == SegmentState::Sealing)
                .count()
                <= 64
        );
    }
    assert_eq!(rig.read_all().len(), 300);
}
