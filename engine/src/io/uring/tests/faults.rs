//! Injected faults on real files: the result that the caller gets, and the bytes on disk.

use std::assert_matches;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::disk::{FILE, block, bytes, ok, open, opened, reactor, read, run, write};
use crate::io::buf::BufSlice;
use crate::io::fault::{CERTAIN, Effect, Fault, FaultKind, OpKind, When};
use crate::io::uring::{Injector, IoEvent, Reactor, RingConfig};
use crate::io::{Disk, DiskError, DiskOp, Done, FileClass, OpId};

const EIO: DiskError = DiskError::Io(5);
const BLOCKS: usize = 4;
const LEN: usize = BLOCKS * 4096;

/// A segment filled with ones, and a fault that fires once.
fn with_fault(fault: Fault) -> (TempDir, Reactor) {
    let dir = TempDir::new().unwrap();
    let mut disk = reactor(dir.path());
    disk.inject(Injector::new(0, 7));
    opened(&mut disk, open("logs", FileClass::Segment));
    ok(&mut disk, write(0, vec![block(1, BLOCKS)]));
    disk.injector().unwrap().insert(1, fault.at_most(1));
    (dir, disk)
}

fn always(what: FaultKind) -> Fault {
    let when = When::Chance {
        after: 0,
        per_million: CERTAIN,
    };
    Fault::new(what, when).class(FileClass::Segment)
}

/// Overwrites the ones with twos. Returns the result, and the value of each sector on disk.
fn overwrite(disk: &mut Reactor) -> (Result<(), DiskError>, Vec<u8>) {
    let mine = block(2, BLOCKS);
    let result = run(disk, write(0, vec![mine.slice(0..4096), mine.slice(4096..LEN)])).map(|_| ());
    assert!(
        mine.iter().all(|byte| *byte == 2),
        "the caller's buffer is not touched"
    );
    let there = bytes(disk, read(0, LEN));
    let sectors = there.chunks(512).map(|sector| {
        assert!(sector.iter().all(|byte| *byte == sector[0]), "sectors are whole");
        sector[0]
    });
    (result, sectors.collect())
}

#[test]
fn a_torn_write_lands_in_part_and_fails() {
    let (_dir, mut disk) = with_fault(always(FaultKind::TornWrite));
    let (result, sectors) = overwrite(&mut disk);
    assert_eq!(result, Err(EIO));
    assert_eq!(sectors.len(), LEN / 512);
    assert!(sectors.contains(&1) && sectors.contains(&2), "{sectors:?}");
    let (result, sectors) = overwrite(&mut disk);
    assert_eq!(result, Ok(()), "it strikes once");
    assert!(sectors.iter().all(|byte| *byte == 2));
    let injector = disk.injector().unwrap();
    assert_eq!((injector.rules()[0].seen, injector.rules()[0].fired), (2, 1));
    let column = Effect::ALL.iter().position(|e| *e == Effect::TornWrite).unwrap();
    assert_eq!(injector.fired()[2][column], 1, "counted under segment");
}

#[test]
fn a_short_write_lands_up_to_a_sector_and_fails() {
    let (_dir, mut disk) = with_fault(always(FaultKind::ShortWrite));
    let (result, sectors) = overwrite(&mut disk);
    assert_eq!(result, Err(EIO));
    let landed = sectors.iter().take_while(|byte| **byte == 2).count();
    assert!(landed < sectors.len());
    assert!(sectors[landed..].iter().all(|byte| *byte == 1), "{sectors:?}");
}

#[test]
fn torn_and_short_writes_of_the_end_of_a_buffered_file() {
    for what in [FaultKind::TornWrite, FaultKind::ShortWrite] {
        let dir = TempDir::new().unwrap();
        let mut disk = reactor(dir.path());
        let mut injector = Injector::new(0, 3);
        injector.insert(1, Fault::new(what, When::From(0)).path("meta"));
        disk.inject(injector);
        opened(&mut disk, open("some.meta", FileClass::Meta));
        let result = run(&mut disk, write(0, vec![BufSlice::copy_of(&[9; 1300])]));
        assert_eq!(result.map(|_| ()), Err(EIO));
        let there = bytes(&mut disk, read(0, 4096));
        assert!(there.len() <= 1300 && there.iter().all(|byte| [0, 9].contains(byte)));
        assert!(there.iter().filter(|byte| **byte == 9).count() < 1300);
    }
}

#[test]
fn errors_reach_nothing() {
    for (error, expect) in [(EIO, EIO), (DiskError::NoSpace, DiskError::NoSpace)] {
        let (_dir, mut disk) = with_fault(always(FaultKind::Error(error)).kind(OpKind::Write));
        let (result, sectors) = overwrite(&mut disk);
        assert_eq!(result, Err(expect));
        assert!(sectors.iter().all(|byte| *byte == 1));
    }
    let (_dir, mut disk) = with_fault(always(FaultKind::Error(EIO)));
    let grow = DiskOp::Resize {
        file: FILE,
        len: 8 * 4096,
    };
    assert_eq!(run(&mut disk, grow).map(|_| ()), Err(EIO));
    assert_eq!(bytes(&mut disk, read(0, 1 << 20)).len(), LEN);
}

#[test]
fn an_open_that_fails_leaves_the_id_free() {
    let dir = TempDir::new().unwrap();
    let mut disk = reactor(dir.path());
    let mut injector = Injector::new(0, 3);
    injector.insert(1, Fault::new(FaultKind::Error(DiskError::NoSpace), When::Nth(0)));
    disk.inject(injector);
    let failed = run(&mut disk, open("a", FileClass::Index)).map(|_| ());
    assert_eq!(failed, Err(DiskError::NoSpace));
    assert!(!dir.path().join("a").exists());
    assert_eq!(opened(&mut disk, open("a", FileClass::Index)), 0);
}

#[test]
fn a_lost_write_is_reported_as_done() {
    let (_dir, mut disk) = with_fault(always(FaultKind::Lose));
    let (result, sectors) = overwrite(&mut disk);
    assert_eq!(result, Ok(()));
    assert!(sectors.iter().all(|byte| *byte == 1));
}

fn wrong_bits(bytes: &[u8], expect: u8) -> u32 {
    bytes.iter().map(|byte| (byte ^ expect).count_ones()).sum()
}

#[test]
fn a_bit_flips_on_the_disk() {
    let (_dir, mut disk) = with_fault(always(FaultKind::FlipOnWrite));
    ok(&mut disk, write(0, vec![block(2, BLOCKS)]));
    for _ in 0..2 {
        assert_eq!(wrong_bits(&bytes(&mut disk, read(0, LEN)), 2), 1);
    }
}

#[test]
fn a_bit_flips_in_memory() {
    let (_dir, mut disk) = with_fault(always(FaultKind::FlipOnRead));
    let wrong = bytes(&mut disk, read(1000, 5000));
    assert_eq!((wrong.len(), wrong_bits(&wrong, 1)), (5000, 1));
    assert_eq!(wrong_bits(&bytes(&mut disk, read(1000, 5000)), 1), 0);
}

#[test]
fn a_stall_delays_its_operation_and_no_other() {
    const STALL: Duration = Duration::from_secs(3);
    let fault = always(FaultKind::Stall(STALL.as_nanos() as u64)).kind(OpKind::Write);
    let (_dir, mut disk) = with_fault(fault);
    let start = Instant::now();
    disk.submit_disk(OpId(1), write(0, vec![block(2, 1)]));
    disk.submit_disk(OpId(2), write(4096, vec![block(3, 1)]));
    let mut ends = Vec::new();
    while disk.disk_pending() > 0 {
        disk.turn(None, &mut |event| {
            let IoEvent::Disk(completion) = event else {
                panic!("{event:?}")
            };
            assert_matches!(completion.result, Ok(Done::Ok), "{completion:?}");
            ends.push((completion.op, start.elapsed()));
        })
        .unwrap();
    }
    assert_eq!(ends.iter().map(|(op, _)| op.0).collect::<Vec<_>>(), [2, 1]);
    assert!(ends[0].1 < STALL && ends[1].1 >= STALL, "{ends:?}");
    assert_eq!(disk.stats().stale, 0);
    assert!(bytes(&mut disk, read(0, 4096)).iter().all(|byte| *byte == 2));
}

#[test]
fn stalls_keep_to_the_depth_and_lose_nothing_that_waits() {
    let dir = TempDir::new().unwrap();
    let mut cfg = RingConfig::new(dir.path());
    cfg.disk_depth = 1;
    let mut disk = Reactor::new(&cfg).unwrap();
    let mut injector = Injector::new(0, 1);
    injector.insert(1, Fault::new(FaultKind::Stall(1_000_000), When::From(0)));
    disk.inject(injector);
    // The first names a file that is not open: it fails as soon as the stall is over.
    let ops = vec![read(0, 4096), DiskOp::SyncAll, open("a", FileClass::Segment)];
    let results = disk.run(ops).unwrap();
    assert_matches!(results[0], Err(DiskError::Io(libc::EBADF)));
    assert_matches!(results[1], Ok(Done::Ok));
    assert_matches!(results[2], Ok(Done::Opened { len: 0 }));
}

#[test]
fn a_reactor_dropped_during_a_stall_ends_at_once() {
    let (_dir, mut disk) = with_fault(always(FaultKind::Stall(600_000_000_000)));
    disk.submit_disk(OpId(1), write(0, vec![block(2, 1)]));
    disk.turn(Some(0), &mut |_| {}).unwrap();
    let start = Instant::now();
    drop(disk);
    assert!(start.elapsed() < Duration::from_secs(4));
}

#[test]
fn same_seed_same_order_same_bytes() {
    let run = || {
        let (_dir, mut disk) = with_fault(always(FaultKind::TornWrite));
        overwrite(&mut disk).1
    };
    assert_eq!(run(), run());
}

/// Shards share the file system. A failed sync may lose data of all of them, but the kernel reports it only once.
#[test]
fn no_sync_of_everything_succeeds_after_one_that_failed() {
    for operation in [OpKind::SyncAll, OpKind::Sync] {
        let dir = TempDir::new().unwrap();
        let config = RingConfig::new(dir.path());
        let mut one = Reactor::new(&config).unwrap();
        let mut other = Reactor::new(&config).unwrap();
        let mut unrelated = reactor(dir.path());
        one.inject(Injector::new(0, 7));
        opened(&mut one, open("checkpoint", FileClass::Checkpoint));
        opened(&mut other, open("other", FileClass::Checkpoint));
        ok(&mut other, DiskOp::SyncAll);
        let once = When::Chance {
            after: 0,
            per_million: CERTAIN,
        };
        let fault = Fault::new(FaultKind::Error(EIO), once).kind(operation);
        one.injector().unwrap().insert(1, fault.at_most(1));
        let sync = match operation {
            OpKind::Sync => DiskOp::Sync { file: FILE },
            _ => DiskOp::SyncAll,
        };
        assert_eq!(run(&mut one, sync).map(|_| ()), Err(EIO));
        // A checkpoint whose own sync of everything came just before the failure learns of it with its flush.
        assert_eq!(run(&mut other, DiskOp::Sync { file: FILE }).map(|_| ()), Err(EIO));
        assert_eq!(run(&mut other, DiskOp::SyncAll).map(|_| ()), Err(EIO));
        ok(&mut unrelated, DiskOp::SyncAll);
    }
}

#[test]
fn a_failed_synced_write_fails_the_syncs_of_other_shards() {
    for (class, sync, what, is_flush) in [
        (FileClass::Segment, true, FaultKind::Error(EIO), true),
        (FileClass::Journal, false, FaultKind::TornWrite, true),
        (FileClass::Segment, false, FaultKind::Error(EIO), false),
        (
            FileClass::Segment,
            true,
            FaultKind::Error(DiskError::NoSpace),
            false,
        ),
    ] {
        let dir = TempDir::new().unwrap();
        let config = RingConfig::new(dir.path());
        let [mut one, mut other] = [(); 2].map(|()| Reactor::new(&config).unwrap());
        one.inject(Injector::new(0, 7));
        opened(&mut one, open("one", class));
        opened(&mut other, open("other", FileClass::Checkpoint));
        one.injector()
            .unwrap()
            .insert(1, Fault::new(what, When::From(0)).kind(OpKind::Write));
        let (file, pos, bufs) = (FILE, 0, vec![block(1, BLOCKS)]);
        assert!(
            run(
                &mut one,
                DiskOp::Write {
                    file,
                    pos,
                    bufs,
                    sync
                }
            )
            .is_err()
        );
        assert_eq!(
            run(&mut other, DiskOp::Sync { file }).is_err(),
            is_flush,
            "{class} {what:?}"
        );
    }
}
