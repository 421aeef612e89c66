//! Directories that are not as the store left them: missing segments, foreign files, unfinished or moved journals.

use std::assert_matches;

use super::*;
use crate::io::{Disk, DiskGone, FileClass, OpenHow};
use crate::names::segment_base;
use crate::partition::damage::Cause;
use crate::recovery::{open_moved_set, open_set};

/// Several sealed segments that only the directory knows of, and the bases of all segments.
fn filled() -> (Rig, Vec<u64>) {
    let settings = LogSettings {
        retention_ms: None,
        ..settings()
    };
    let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, config(), settings).unwrap();
    (0..60).for_each(|i| rig.append_durably(&value(i)));
    rig.checkpoint();
    let names = rig.disk.names(&format!("logs/{P}")).unwrap();
    let bases: Vec<u64> = names
        .iter()
        .filter_map(|n| Some(segment_base(&n.name, "log")?.0))
        .collect();
    assert!(bases.len() > 4);
    (rig, bases)
}

fn checked(rig: Rig, touch: impl FnOnce(&mut SimDisk)) -> Rig {
    let mut rig = rig.try_restart(Crash::Power, touch).unwrap();
    rig.store.check_files();
    rig.settle();
    rig
}

#[test]
fn every_missing_segment_is_noticed_without_a_reader() {
    for at in 0..filled().1.len() {
        let (rig, bases) = filled();
        let rig = checked(rig, |disk| {
            for extension in ["log", "index", "producers"] {
                disk.lose_file(&format!("logs/{P}/{:020}.{extension}", bases[at]));
            }
        });
        let expected = match bases.get(at + 1) {
            Some(next) => (bases[at]..*next, Cause::Missing),
            None => (bases[at]..60, Cause::Lost),
        };
        let found: Vec<_> = rig
            .store
            .losses(P)
            .into_iter()
            .map(|loss| (loss.offsets, loss.cause))
            .collect();
        assert_eq!(found, [expected]);
    }
}

#[test]
fn the_leftovers_of_a_crash_are_removed_from_an_idle_partition() {
    let zero = format!("{:020}", 0);
    let leftovers = [
        format!("{zero}.{:020}.3.cleaning", 6),
        format!("{zero}.refill"),
        format!("{zero}.log.1.7-delete"),
        format!("{:020}.log", 9_000),
    ];
    for (name, records) in leftovers.iter().flat_map(|name| [(name, 0), (name, 1)]) {
        let mut rig = Rig::with(
            SimDisk::new(1, SimConfig::default()),
            1,
            config(),
            LogSettings::default(),
        )
        .unwrap();
        (0..records).for_each(|i| rig.append_durably(&value(i)));
        rig.checkpoint();
        let mut rig = checked(rig, |disk| {
            let path = format!("logs/{P}");
            if disk.names(&path).is_none() {
                disk.run(vec![DiskOp::MakeDir { path }]).unwrap();
            }
            create(disk, name);
        });
        for _ in 0..3 {
            rig.pass(60_000);
            rig.checkpoint();
        }
        let names = rig.disk.names(&format!("logs/{P}")).unwrap();
        assert!(!names.iter().any(|it| it.name.starts_with(name)), "{names:?}");
        assert_eq!(rig.view(P).fenced, None);
    }
}

fn create(disk: &mut SimDisk, name: &str) {
    let (file, path) = (FileId(0), format!("logs/{P}/{name}"));
    let how = OpenHow {
        class: FileClass::Meta,
        create: true,
        write: true,
    };
    disk.run(vec![DiskOp::Open { file, path, how }]).unwrap();
    disk.run(vec![DiskOp::Close { file }]).unwrap();
}

#[test]
fn a_missing_directory_is_noticed_without_a_writer() {
    let rig = checked(filled().0, |disk| {
        let (from, to) = (format!("logs/{P}"), "elsewhere".to_owned());
        disk.run(vec![DiskOp::Rename { from, to }]).unwrap();
    });
    assert_eq!(rig.view(P).fenced, Some(FenceReason::FilesMissing));
    assert_eq!(rig.view(Q).fenced, None);
}

#[test]
fn checking_a_whole_log_reads_only_the_seals() {
    let (rig, bases) = filled();
    let rig = checked(rig, SimDisk::watch_reads);
    assert_eq!(rig.store.losses(P), []);
    for base in &bases[..bases.len() - 1] {
        let was_read = |extension, pos| {
            rig.disk
                .has_read(&rig.disk, &format!("logs/{P}/{base:020}.{extension}"), pos)
        };
        assert_eq!(
            [was_read("log", 0), was_read("index", 0), was_read("index", 4096)],
            [false, false, true]
        );
    }
}

#[test]
fn a_deleted_partition_leaves_only_foreign_files() {
    let rig = filled().0;
    let foreign = ["00000000000000000000.log~", "do-not-delete"];
    let mut rig = checked(rig, |disk| {
        foreign.iter().for_each(|name| create(disk, name));
    });
    rig.pass(3_000);
    rig.call(|store, now, out| store.drop_partition(now, 77, P, out));
    rig.done(77).unwrap();
    rig.pass(5_000);
    let dir = &rig.disk.names("logs").unwrap()[0].name;
    let left = rig.disk.names(&format!("logs/{dir}")).unwrap();
    assert_eq!(left.iter().map(|entry| &entry.name).collect::<Vec<_>>(), foreign);
}

/// Starts `shards` shards and kills them.
fn start_all(disk: &mut SimDisk, cfg: &StoreConfig, shards: u16) -> Result<(), RecoverError> {
    let set = open_set(disk, cfg, shards, Now::default())?;
    (0..shards).try_for_each(|shard| {
        let cfg = StoreConfig {
            shard: ShardId(shard),
            generation: set.generation,
            term: set.term,
            ..cfg.clone()
        };
        let started = Store::recover(disk, cfg, Now::default());
        *disk = disk.clone().crash(Crash::Kill, 1);
        started.map(drop)
    })
}

#[test]
fn a_first_start_without_space_does_not_block_a_smaller_one() {
    for (shards, journal_files) in [(2, 8), (1, 30)] {
        let mut disk = SimDisk::new(1, SimConfig::default());
        disk.set_capacity(Some(18 << 20));
        let failed = start_all(
            &mut disk,
            &StoreConfig {
                journal_files,
                ..config()
            },
            shards,
        );
        assert_matches!(
            failed,
            Err(RecoverError::Disk {
                error: DiskError::NoSpace,
                ..
            })
        );
        // Also when power is cut during the start that discards it.
        for after in (1..200).step_by(7) {
            let mut disk = disk.clone();
            disk.stop_at(Some(disk.boundaries() + after));
            let _interrupted = open_set(&mut disk, &config(), 1, Now::default());
            assert_eq!(
                start_all(&mut disk.crash(Crash::Power, after), &config(), 1),
                Ok(()),
                "{after}"
            );
        }
        for _ in 0..2 {
            assert_eq!(start_all(&mut disk, &config(), 1), Ok(()));
        }
    }
}

/// The same files on a device with another grain.
struct Moved<'a>(&'a mut SimDisk, usize);

impl Disk for Moved<'_> {
    fn run(&mut self, ops: Vec<DiskOp>) -> Result<Vec<Result<Done, DiskError>>, DiskGone> {
        self.0.run(ops)
    }

    fn grain(&self) -> usize {
        self.1
    }

    fn secret(&mut self) -> u128 {
        self.0.secret()
    }
}

#[test]
fn a_journal_moves_between_devices_of_different_grain() {
    let mut disk = SimDisk::new(1, SimConfig::default());
    open_set(&mut disk, &config(), 1, Now::default()).unwrap();
    let mut rig = Rig::start(disk, 1);
    (0..10).for_each(|i| rig.append_durably(&small(i)));
    let (mut disk, mut cfg) = (rig.disk.crash(Crash::Power, 1), config());
    for (from, to) in [(4096, 8192), (8192, 4096)] {
        let mut moved = Moved(&mut disk, to);
        let set = open_moved_set(&mut moved, &cfg, 1, from, Now::default()).unwrap();
        (cfg.generation, cfg.term) = (set.generation, set.term);
        Store::recover(&mut moved, cfg.clone(), Now::default()).unwrap();
        disk = disk.crash(Crash::Power, 1);
    }
    let mut rig = Rig::with(disk, 4, cfg, settings()).unwrap();
    assert_eq!(rig.read_all(), (0..10).map(small).collect::<Vec<_>>());
}
