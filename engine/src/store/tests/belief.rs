//! What recovery may trust: state after failed syncs, and snapshots at the edges of journal files.

use super::*;
use crate::io::DiskError;
use crate::io::FileClass;
use crate::io::sim::{Fault, FaultKind, OpKind, When};
use crate::names::SNAPSHOT_FILES;
use crate::partition::snapshot::SnapshotHeader;
use crate::store::checkpoint::Phase;

const DIR: &str = "journal/1/0";

fn failed_sync(class: FileClass, from: u64) -> Fault {
    let eio = FaultKind::Error(DiskError::Io(5));
    Fault::new(eio, When::From(from)).kind(OpKind::Sync).class(class)
}

/// LSNs of the snapshots, by file.
fn snapshots(disk: &SimDisk) -> [Option<u64>; SNAPSHOT_FILES.len()] {
    SNAPSHOT_FILES.map(|name| {
        let bytes = disk.peek(&format!("{DIR}/{name}"))?;
        let header = SnapshotHeader::decode(&bytes, bytes.len() as u64).ok()?;
        Some(header.lsn.0)
    })
}

/// A checkpoint begins at the end of a journal file's last frame, and the next frame does not fit after it. The file is
/// reused while that snapshot is the older one, and then the newer one is corrupted.
#[test]
fn a_snapshot_at_the_end_of_a_file_does_not_need_the_file() {
    let cfg = StoreConfig {
        checkpoint_bytes: 64 << 20,
        ..config()
    };
    let disk = SimDisk::new(1, SimConfig::default());
    let mut rig = Rig::with(disk, 1, cfg, settings()).expect("recovery");
    let large = |i: u8| vec![i; 100_000];
    let capacity = rig.store.commit.file_capacity();
    let mut values = Vec::new();
    let mut append = |rig: &mut Rig| {
        values.push(large(values.len() as u8));
        rig.append_durably(&values[values.len() - 1]);
    };
    while rig.store.commit.next_lsn().0 + 100_000 < capacity {
        append(&mut rig);
    }
    rig.checkpoint();
    let end = rig.store.commit.next_lsn().0;
    assert!(end < capacity);
    append(&mut rig);
    rig.checkpoint();
    let taken = rig.store.commit_stats().files_taken;
    while rig.store.commit_stats().files_taken == taken {
        append(&mut rig);
    }
    let newer = snapshots(&rig.disk).map(|lsn| lsn.is_some_and(|lsn| lsn > end));
    let newer = SNAPSHOT_FILES.into_iter().zip(newer).filter(|(_, newer)| *newer);
    let [(newest, _)] = newer.collect::<Vec<_>>()[..] else {
        panic!("one snapshot is newer than that at the end");
    };
    let mut rig = rig
        .try_restart(Crash::Power, |disk| {
            assert!(disk.flip_bit(&format!("{DIR}/{newest}"), 50, 0));
        })
        .expect("the older snapshot is enough");
    assert_eq!(rig.read_all(), values);
}

/// A snapshot's sync fails, yet the next recovery finds it intact. Power is then lost while another snapshot overwrites
/// its predecessor.
#[test]
fn a_snapshot_whose_sync_failed_is_not_the_only_one() {
    // Small, so that files of the journal are used again.
    let cfg = StoreConfig {
        journal_file_bytes: 65 * 4096,
        journal_files: 5,
        frame_bytes: 32 << 10,
        ..config()
    };
    let values: Vec<Vec<u8>> = (0..100).map(|i| vec![i; 20_000]).collect();
    for seed in 0..40 {
        let disk = SimDisk::new(seed, SimConfig::default());
        let mut rig = Rig::with(disk, 1, cfg.clone(), settings()).expect("recovery");
        values.iter().for_each(|value| rig.append_durably(value));
        assert!(rig.store.commit_stats().files_taken > 5);
        // A checkpoint's first sync precedes the write of its snapshot.
        rig.disk.add_fault(failed_sync(FileClass::Checkpoint, 1));
        rig.store.request_checkpoint();
        while rig.store.fenced().is_none() {
            rig.turn();
        }
        rig.disk.clear_faults();
        let mut rig = rig.restart(Crash::Kill);
        rig.store.request_checkpoint();
        while rig.store.checkpoint.phase() != Phase::Writing {
            rig.turn();
        }
        for _ in 0..seed % 4 {
            rig.turn();
        }
        let again = rig.try_restart(Crash::Power, |_| ());
        let mut rig = again.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!(rig.read_all(), values, "seed {seed}");
    }
}

/// A frame is in flight when the process is killed, a start fails because a sync does, and the next one finds the frame.
#[test]
fn a_frame_that_was_seen_stays_though_a_sync_had_failed() {
    for seed in 0..60 {
        let mut rig = Rig::start(SimDisk::new(seed, SimConfig::default()), 1);
        rig.append_durably(&small(0));
        rig.append(&small(1));
        rig.call(|store, now, out| store.turn_end(now, out));
        let (cfg, settings) = (rig.cfg.clone(), rig.settings.clone());
        let mut disk = rig.disk.crash(Crash::Kill, seed);
        disk.add_fault(failed_sync(FileClass::Journal, 0));
        let now = now_of(&disk);
        let term = |n| StoreConfig {
            term: Term(n),
            ..cfg.clone()
        };
        assert!(Store::recover(&mut disk, term(2), now).is_err());
        disk.clear_faults();
        let disk = disk.crash(Crash::Kill, seed);
        let mut rig = Rig::with(disk, 3, cfg.clone(), settings).expect("recovery");
        let seen = rig.read_all();
        let mut rig = rig.restart(Crash::Power);
        assert_eq!(rig.read_all(), seen, "seed {seed}");
    }
}

/// The process is killed during a checkpoint, and again during the next, which has the same number and entry lengths.
/// The first one's body must not validate under the second one's header.
#[test]
fn what_a_broken_off_checkpoint_left_does_not_pass_for_the_next_one() {
    let break_off = |mut rig: Rig, seed: u64| {
        rig.store.request_checkpoint();
        while rig.store.checkpoint.phase() != Phase::Writing {
            rig.turn();
        }
        let (cfg, settings) = (rig.cfg.clone(), rig.settings.clone());
        let disk = rig.disk.crash(Crash::Kill, seed);
        Rig::with(disk, cfg.term.0 + 1, cfg, settings).expect("recovery")
    };
    // So that another epoch does not make the entries longer.
    let cfg = StoreConfig {
        epoch_entries: 1,
        ..config()
    };
    for seed in 0..400 {
        let disk = SimDisk::new(seed, SimConfig::default());
        let mut rig = Rig::with(disk, 1, cfg.clone(), settings()).expect("recovery");
        (0..4).for_each(|i| rig.append_durably(&small(i)));
        rig.checkpoint();
        rig.checkpoint();
        let mut rig = break_off(rig, seed);
        let all = rig.view(P).log_end;
        rig.store.set_high_watermark(P, all);
        rig.call(|store, now, out| store.set_log_start(now, 77, P, Offset(3), out));
        assert_eq!(rig.done(77), Ok(()));
        rig.settle();
        let rig = break_off(rig, seed + 1_000);
        assert_eq!(rig.view(P).log_start, Offset(3), "seed {seed}");
    }
}

/// A misdirected write replaced this shard's newest snapshot with another shard's. The other snapshots and the journal
/// are intact.
#[test]
fn a_snapshot_of_another_shard_is_one_that_is_lost() {
    let mut rig = Rig::new();
    for i in 0..30 {
        rig.append_durably(&small(i));
        if i % 10 == 9 {
            rig.checkpoint();
        }
    }
    let newest = |disk: &SimDisk| {
        let number = |path: &String| {
            let file = disk.peek(path)?;
            SnapshotHeader::decode(&file, file.len() as u64)
                .ok()
                .map(|header| header.number)
        };
        let paths = SNAPSHOT_FILES.map(|name| format!("{DIR}/{name}"));
        paths.into_iter().max_by_key(number).expect("there are some")
    };
    let rig = rig.try_restart(Crash::Kill, |disk| {
        let path = newest(disk);
        let file = disk.peek(&path).expect("a snapshot");
        let mut header = SnapshotHeader::decode(&file, file.len() as u64).expect("a whole one");
        header.shard = 5;
        for (at, (new, old)) in header.encode().iter().zip(&file).enumerate() {
            let bits = (0..8).filter(|bit| (new ^ old) >> bit & 1 == 1);
            bits.for_each(|bit| assert!(disk.flip_bit(&path, at as u64, bit)));
        }
    });
    let mut rig = rig.expect("two others are whole");
    assert_eq!(rig.read_all(), (0..30).map(small).collect::<Vec<_>>());
}
