//! Leader epochs that are older than the in-memory table are looked up exactly, from the segments.

use super::*;
use crate::formats::epochs::EpochOf;

const EPOCHS: u64 = 160;

/// Epoch `e` (1 to 160) has the records `3 (e - 1)` to `3 e - 1`; most of them lie below the table of 100 entries.
fn many_epochs() -> Rig {
    let mut rig = Rig::new();
    for epoch in 1..=EPOCHS as u32 {
        rig.call(|store, now, out| store.begin_epoch(now, 1, P, LeaderEpoch(epoch), out));
        (0..3).for_each(|i| rig.append_durably(&vec![epoch as u8; 3_000 + i]));
    }
    rig
}

impl Rig {
    fn read_epochs(&mut self, of: EpochOf) -> Result<(), ReadError> {
        self.call(|store, now, out| store.read_epochs(now, 77, P, of, out));
        self.wait(|event| match event {
            StoreEvent::EpochsRead {
                token: 77, result, ..
            } => Some(result.clone()),
            _ => None,
        })
    }

    fn end_of(&mut self, epoch: u32) -> (u32, u64) {
        let epoch = LeaderEpoch(epoch);
        let mut found = self.store.end_offset_for(P, epoch);
        if found.is_err() {
            self.read_epochs(EpochOf::End(epoch)).expect("a healthy log");
            found = self.store.end_offset_for(P, epoch);
        }
        let (epoch, end) = found.expect("it was read").expect("the log has epochs");
        (epoch.0, end.0)
    }

    fn last_epoch(&mut self) -> Option<u32> {
        let mut found = self.store.last_record_epoch(P);
        if found.is_err() {
            self.read_epochs(EpochOf::LastRecord).expect("a healthy log");
            found = self.store.last_record_epoch(P);
        }
        found.expect("it was read").map(|epoch| epoch.0)
    }

    fn check_ends(&mut self, from: u32, to: u32) {
        for epoch in from..=to {
            assert_eq!(self.end_of(epoch), (epoch, 3 * u64::from(epoch)));
        }
    }

    fn segments(&self) -> Vec<u64> {
        let no = self.store.find_no(P).expect("known");
        let log = self.store.log(no).expect("known");
        log.segments.iter().map(|segment| segment.base.0).collect()
    }
}

#[test]
fn every_epoch_of_the_log_has_its_end() {
    let mut rig = many_epochs();
    assert!(rig.segments().len() > 4);
    rig.check_ends(1, EPOCHS as u32);
    assert_eq!(rig.end_of(0), (0, 0), "older than the log");
    rig.checkpoint();
    // Also with no index in memory, and without index files and the epoch checkpoint file.
    for lost in [false, true] {
        let without = |disk: &mut SimDisk| {
            let dir = format!("logs/{}", P.dir_name());
            for name in disk.names(&dir).expect("a directory") {
                if lost && (name.name.ends_with(".index") || name.name == "leader-epoch-checkpoint") {
                    let path = format!("{dir}/{}", name.name);
                    crate::io::Disk::run(disk, vec![DiskOp::Unlink { path }]).expect("the disk runs");
                }
            }
        };
        rig.cfg.term = Term(EPOCHS + 1);
        rig = rig.try_restart(Crash::Power, without).expect("recovery");
        assert_eq!(rig.store.end_offset_for(P, LeaderEpoch(20)), Err(Unread));
        rig.check_ends(1, EPOCHS as u32);
        assert_eq!(rig.last_epoch(), Some(EPOCHS as u32));
    }
    // The lost files are rewritten once the directory is listed.
    rig.settle();
    let names = rig
        .disk
        .names(&format!("logs/{}", P.dir_name()))
        .expect("a directory");
    let file = names.iter().find(|name| name.name == "leader-epoch-checkpoint");
    assert!(file.is_some_and(|file| file.len > 16), "{names:?}");
}

#[test]
fn a_lookup_reads_few_indexes() {
    let mut rig = many_epochs();
    rig.checkpoint();
    rig.cfg.term = Term(EPOCHS + 1);
    let mut rig = rig.restart(Crash::Power);
    let read = rig.store.stats().read_bytes;
    assert_eq!(rig.end_of(20), (20, 60));
    let no = rig.store.find_no(P).expect("known");
    let segments = &rig.store.log(no).expect("known").segments;
    let loaded = segments
        .iter()
        .filter(|s| matches!(s.index, crate::partition::segment::IndexState::Ready(_)));
    assert!(loaded.count() <= 4, "of {}", segments.len());
    assert_eq!(rig.store.stats().read_bytes, read, "no segment was walked");
}

/// The truncation removes every epoch in the table. The segments supply the remaining ones, before and after a restart,
/// and the log continues with later epochs.
#[test]
fn a_truncation_far_below_the_table_leaves_every_epoch_known() {
    for checkpoints in [false, true] {
        let mut rig = many_epochs();
        rig.call(|store, now, out| store.truncate(now, 50, P, Offset(59), out));
        assert_eq!(rig.done(50), Ok(()));
        for restarted in [false, true] {
            if restarted {
                if checkpoints {
                    rig.checkpoint();
                }
                rig.cfg.term = Term(EPOCHS + 1);
                rig = rig.restart(Crash::Power);
            }
            assert_eq!(rig.view(P).log_end, Offset(59));
            assert_eq!(rig.last_epoch(), Some(20));
            rig.check_ends(1, 19);
            assert_eq!(rig.end_of(20), (20, 59));
        }
        rig.call(|store, now, out| store.begin_epoch(now, 1, P, LeaderEpoch(500), out));
        rig.append_durably(&small(1));
        assert_eq!((rig.end_of(499), rig.end_of(500)), ((20, 59), (500, 60)));
        assert_eq!(rig.last_epoch(), Some(500));
    }
}

#[test]
fn below_the_log_start_no_epoch_is_reported() {
    let mut rig = many_epochs();
    rig.store.set_high_watermark(P, Offset(480));
    rig.call(|store, now, out| store.set_log_start(now, 41, P, Offset(40), out));
    assert_eq!(rig.done(41), Ok(()));
    assert_eq!(rig.end_of(13), (13, 40));
    assert_eq!(rig.end_of(14), (14, 42));
    rig.check_ends(14, 160);
}
