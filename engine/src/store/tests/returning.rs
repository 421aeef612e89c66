//! Files that were missing or incomplete at a start, and return.

use std::assert_matches;

use super::*;
use crate::io::buf::AppendBuf;
use crate::io::{Disk, FileClass, OpenHow};
use crate::limits::BLOCK;
use crate::names::SNAPSHOT_FILES;

/// Several rounds of maintenance.
pub(super) const SEARCH_MS: u64 = 1_000;

pub(super) fn record(i: usize) -> Vec<u8> {
    vec![i as u8 + 1; if i % 4 == 3 { 90 } else { 20_000 + i }]
}

pub(super) fn dir() -> String {
    format!("logs/{}", P.dir_name())
}

pub(super) fn segment(base: u64) -> String {
    format!("{}/{base:020}.log", dir())
}

fn run(disk: &mut SimDisk, ops: impl IntoIterator<Item = DiskOp>) {
    for op in ops {
        let done = Disk::run(disk, vec![op]).expect("the disk runs");
        assert!(done.iter().all(Result::is_ok), "{done:?}");
    }
}

fn rename(disk: &mut SimDisk, from: &str, to: &str) {
    let (from, to) = (from.to_owned(), to.to_owned());
    run(
        disk,
        [
            DiskOp::Rename { from, to },
            DiskOp::SyncDir {
                path: "logs".to_owned(),
            },
        ],
    );
}

/// Removes a file, and returns its bytes.
pub(super) fn take(disk: &mut SimDisk, path: &str) -> Vec<u8> {
    let bytes = disk.peek(path).expect("a file");
    disk.lose_file(path);
    sync_parent(disk, path);
    bytes
}

/// Overwrites whatever has that name, as `cp` does.
pub(super) fn copy(disk: &mut SimDisk, path: &str, bytes: &[u8]) {
    let (file, len) = (FileId(u32::MAX), bytes.len().next_multiple_of(BLOCK));
    let mut blocks = AppendBuf::with_capacity(len);
    blocks.append(bytes);
    blocks.append_zeros(len - bytes.len());
    let how = OpenHow {
        class: FileClass::Segment,
        create: true,
        write: true,
    };
    let ops = [
        DiskOp::Open {
            file,
            path: path.to_owned(),
            how,
        },
        DiskOp::Write {
            file,
            pos: 0,
            bufs: vec![blocks.freeze()],
            sync: false,
        },
        DiskOp::Resize {
            file,
            len: bytes.len() as u64,
        },
        DiskOp::Sync { file },
        DiskOp::Close { file },
    ];
    run(disk, ops);
    sync_parent(disk, path);
}

fn sync_parent(disk: &mut SimDisk, path: &str) {
    let path = path.rsplit_once('/').expect("a directory").0.to_owned();
    run(disk, [DiskOp::SyncDir { path }]);
}

impl Rig {
    /// A store like a broker's, with so many records. Only the journal has the last two.
    pub(super) fn watching(cfg: StoreConfig, records: usize) -> Rig {
        PREPARE.set(|store| {
            store.check_files();
            store.watch_for_returned_files();
        });
        let mut rig = Rig::with(SimDisk::new(1, SimConfig::default()), 1, cfg, settings()).expect("recovery");
        rig.append_records(records - 2);
        rig.checkpoint();
        rig.append_records(2);
        rig
    }

    pub(super) fn append_records(&mut self, count: usize) {
        let end = self.view(P).log_end.0 as usize;
        (end..end + count).for_each(|i| self.append_durably(&record(i)));
    }

    /// Restarts without a file, and returns that too.
    pub(super) fn restart_without(self, path: &str) -> (Rig, Vec<u8>) {
        let mut bytes = Vec::new();
        let mut rig = self
            .try_restart(Crash::Kill, |disk| bytes = take(disk, path))
            .expect("recovery");
        rig.pass(SEARCH_MS);
        (rig, bytes)
    }

    pub(super) fn put_back(mut self, path: &str, bytes: &[u8], while_running: bool) -> Rig {
        if while_running {
            copy(&mut self.disk, path, bytes);
            return self;
        }
        self.try_restart(Crash::Kill, |disk| copy(disk, path, bytes))
            .expect("recovery")
    }

    /// Checks that everything is served, in this run and in the next ones, and that no stand-in remains.
    #[track_caller]
    pub(super) fn assert_whole(mut self, records: usize, case: &str) {
        for life in 0..3 {
            self.pass(SEARCH_MS);
            assert_eq!(
                (self.damaged(), self.view(P).fenced),
                (vec![], None),
                "{case}, life {life}"
            );
            assert!(
                self.read_all() == (0..records + life).map(record).collect::<Vec<_>>(),
                "{case}, life {life}"
            );
            self.append_records(1);
            self = self.restart(Crash::Power);
        }
        // A power cut may have undone its last rename, and an unused one is only found by the listing at a roll.
        self.call(|store, _, out| _ = store.begin_segment(P, out));
        self.checkpoint();
        self.pass(SEARCH_MS);
        let names = self.disk.names(&dir()).expect("a directory");
        assert!(
            !names.iter().any(|it| it.name.ends_with(".standin")),
            "{case}: {names:?}"
        );
    }
}

#[test]
fn an_active_segment_is_served_again_with_the_records_appended_meanwhile() {
    for cfg in [config(), direct_config()] {
        for bits in 0..16 {
            let [is_checkpointed, appends, restarts, while_running] = [1, 2, 4, 8].map(|bit| bits & bit != 0);
            let case = format!("extents from {}, {bits:04b}", cfg.extent_bytes);
            let mut rig = Rig::watching(cfg.clone(), 10);
            if is_checkpointed {
                rig.checkpoint();
            }
            let (mut rig, bytes) = rig.restart_without(&segment(0));
            assert!(rig.survey(P).1.contains(&0), "{case}");
            let appended = if appends { 5 } else { 0 };
            rig.append_records(appended);
            if restarts {
                rig = rig.restart(Crash::Power);
                rig.pass(SEARCH_MS);
            }
            assert_eq!(rig.disk.peek(&segment(0)), None, "{case}: the name stays free");
            rig.put_back(&segment(0), &bytes, while_running)
                .assert_whole(10 + appended, &case);
        }
    }
}

#[test]
fn a_copy_that_is_still_being_made_is_only_read() {
    for records in [10, 30] {
        for while_running in [false, true] {
            let case = format!("{records} records, {while_running}");
            let (path, mut bytes) = (segment(0), Vec::new());
            let mut rig = Rig::watching(config(), records).reopen(|disk| {
                bytes = take(disk, &path);
                copy(disk, &path, &bytes[..50_000]);
            });
            rig.pass(SEARCH_MS);
            rig.append_records(3);
            let (served, damaged) = rig.survey(P);
            assert_eq!((served[1].0, damaged[0]), (1, 2), "{case}");
            rig.checkpoint();
            assert!(
                rig.disk.peek(&path).as_deref() == Some(&bytes[..50_000]),
                "{case}"
            );
            rig.put_back(&path, &bytes, while_running)
                .assert_whole(records + 3, &case);
        }
    }
}

#[test]
fn a_sealed_segment_is_served_again() {
    let bases = |rig: &Rig| {
        rig.store
            .find(P)
            .expect("known")
            .segments
            .iter()
            .map(|it| it.base.0)
            .collect::<Vec<_>>()
    };
    for index in 0..3 {
        for while_running in [false, true] {
            let case = format!("segment {index}, {while_running}");
            let mut rig = Rig::watching(config(), 70);
            rig.checkpoint();
            let base = bases(&rig)[index];
            let (mut rig, bytes) = rig.restart_without(&segment(base));
            assert_eq!(rig.survey(P).1[0], base, "{case}");
            rig.append_records(3);
            rig.checkpoint();
            rig.put_back(&segment(base), &bytes, while_running)
                .assert_whole(73, &case);
        }
    }
}

#[test]
fn a_crash_at_any_step_leaves_a_returning_file_its_records() {
    for cfg in [config(), direct_config()] {
        for (turns, is_back) in (0..70).flat_map(|turns| [(turns, false), (turns, true)]) {
            let mut rig = Rig::watching(cfg.clone(), 10);
            rig.disk = rig.disk.crash(Crash::Kill, 2);
            let (bytes, now) = (take(&mut rig.disk, &segment(0)), rig.now());
            rig.cfg.term = Term(2);
            rig.store = Store::recover(&mut rig.disk, rig.cfg.clone(), now)
                .expect("recovery")
                .0;
            PREPARE.get()(&mut rig.store);
            rig.store.create(P, "topic", settings());
            if is_back {
                rig.pass(SEARCH_MS);
                copy(&mut rig.disk, &segment(0), &bytes);
            }
            for _ in 0..turns {
                rig.call(|store, now, out| store.tick(now, out));
                rig.turn();
            }
            let rig = rig.try_restart([Crash::Kill, Crash::Power][turns % 2], |disk| {
                if !is_back {
                    copy(disk, &segment(0), &bytes);
                }
            });
            let case = format!("extents from {}, {turns} turns, {is_back}", cfg.extent_bytes);
            rig.expect("recovery").assert_whole(10, &case);
        }
    }
}

#[test]
fn a_missing_directory_is_not_replaced_by_an_empty_one() {
    for cfg in [config(), direct_config()] {
        let case = format!("extents from {}", cfg.extent_bytes);
        let mut rig = Rig::watching(cfg, 30);
        let mut away: fn(&mut SimDisk) = |disk| rename(disk, &dir(), "logs/away");
        for _ in 0..2 {
            rig = rig
                .try_restart(Crash::Kill, std::mem::replace(&mut away, |_| ()))
                .expect("recovery");
            rig.pass(SEARCH_MS);
            rig.checkpoint();
            assert_eq!(rig.view(P).fenced, Some(FenceReason::FilesMissing), "{case}");
            assert_eq!(rig.disk.names(&dir()), None, "{case}");
        }
        let rig = rig.try_restart(Crash::Kill, |disk| rename(disk, "logs/away", &dir()));
        rig.expect("recovery").assert_whole(30, &case);
    }
}

#[test]
fn the_age_of_one_segment_does_not_delete_the_missing_one_after_it() {
    let mut rig = Rig::watching(config(), 2);
    rig.settings.retention_ms = Some(500_000);
    for time in [5, START_MS, START_MS] {
        rig.call(|store, _, out| _ = store.begin_segment(P, out));
        rig.append_batch(P, &batch_of(&record(0), time, None));
        rig.settle();
    }
    rig.checkpoint();
    let base = rig.store.find(P).expect("known").segments[2].base;
    let before = rig.store.find(P).expect("known").segments[1].base;
    let (mut rig, bytes) = rig.restart_without(&segment(base.0));
    let end = rig.view(P).log_end;
    rig.store.set_high_watermark(P, end);
    rig.pass(SEARCH_MS);
    assert_eq!(rig.view(P).log_start, before);
    let mut rig = rig.put_back(&segment(base.0), &bytes, true);
    rig.pass(SEARCH_MS);
    assert_eq!(rig.view(P).log_start, base);
    assert_eq!(rig.read_all().len(), 2);
}

#[test]
fn a_refused_start_leaves_the_names_of_missing_snapshots_free() {
    let mut rig = Rig::new();
    (0..600).for_each(|i| rig.append_durably(&value(i)));
    let paths = SNAPSHOT_FILES.map(|name| format!("journal/1/0/{name}"));
    let mut disk = rig.disk.crash(Crash::Kill, 2);
    paths.iter().for_each(|path| disk.lose_file(path));
    let (cfg, now) = (
        StoreConfig {
            term: Term(2),
            ..config()
        },
        now_of(&disk),
    );
    assert_matches!(
        Store::recover(&mut disk, cfg, now).err(),
        Some(RecoverError::Damaged { .. })
    );
    assert_eq!(paths.map(|path| disk.peek(&path)), [None, None, None]);
}
