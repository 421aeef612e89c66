//! A hanging disk: which appends wait, which fail, and how the stall ends.

use std::assert_matches;

use super::*;
use crate::canary::Canary;
use crate::io::sim::{Fault, FaultKind, OpKind, When};
use crate::io::{DiskError, FileClass};
use crate::store::stall::{StallCause, Wait};

const SECOND: u64 = 1_000_000_000;
/// Longer than anything here waits.
const LONG: u64 = 60 * SECOND;

fn hang(kind: OpKind, nanos: u64) -> Fault {
    Fault::new(FaultKind::Stall(nanos), When::From(0)).kind(kind)
}

impl Rig {
    /// Lets time pass as an owner does: calls the store whenever it is due, even with I/O in flight.
    fn run_for(&mut self, nanos: u64) {
        let end = self.disk.now() + nanos;
        while self.disk.now() < end {
            self.call(|store, now, out| store.turn_end(now, out));
            let due = self.store.next_wake().unwrap_or(end);
            let until = due.min(end).max(self.disk.now() + 1_000);
            if let Some(completion) = self.disk.step(until) {
                self.call(|store, now, out| store.handle(now, completion, out));
            }
            self.call(|store, now, out| store.tick(now, out));
        }
        self.call(|store, now, out| store.turn_end(now, out));
    }

    fn began(&mut self) -> Option<Wait> {
        let began = |event: &StoreEvent| matches!(event, StoreEvent::StallBegan(_));
        let at = self.events.iter().position(began)?;
        match self.events.remove(at) {
            StoreEvent::StallBegan(wait) => Some(wait),
            _ => None,
        }
    }

    fn ended(&mut self) -> Option<u64> {
        self.events.iter().find_map(|event| match event {
            StoreEvent::StallEnded { lasted } => Some(*lasted),
            _ => None,
        })
    }

    /// The results of the appends so far.
    fn responses(&mut self) -> Vec<Result<Appended, AppendError>> {
        let is_answer = |event: &mut StoreEvent| matches!(event, StoreEvent::Appended { .. });
        let answers = self.events.extract_if(.., is_answer);
        answers
            .filter_map(|event| match event {
                StoreEvent::Appended { result, .. } => Some(result),
                _ => None,
            })
            .collect()
    }
}

#[test]
fn a_journal_that_hangs_refuses_appends_and_keeps_what_it_took() {
    let mut rig = Rig::new();
    rig.append_durably(&small(0));
    rig.responses();
    let fault = hang(OpKind::Write, 8 * SECOND).class(FileClass::Journal);
    rig.disk.add_fault(fault.at_most(1));
    rig.append(&small(1));
    rig.run_for(5 * SECOND - 1_000_000);
    rig.append(&small(2));
    assert!(rig.responses().iter().all(Result::is_ok));
    assert_eq!((rig.began(), rig.store.stalled()), (None, None));
    rig.run_for(2_000_000);
    let cause = StallCause::Journal;
    assert_eq!(rig.began().map(|wait| wait.cause), Some(cause));
    rig.append(&small(3));
    assert_eq!(rig.responses(), [Err(AppendError::Stalled)]);
    assert_eq!(
        rig.view(P).durable_end,
        Offset(1),
        "nothing is durable that is not"
    );
    assert_eq!(rig.read(P, Offset(0)).map(|bytes| bytes.next), Ok(Offset(3)));
    rig.run_for(4 * SECOND);
    assert_eq!(
        rig.view(P).durable_end,
        Offset(3),
        "what was accepted is durable now"
    );
    let lasted = rig.ended().expect("the disk is well again");
    assert!((8 * SECOND..9 * SECOND).contains(&lasted), "{lasted}");
    assert_eq!(rig.store.stall_watch().count(), 1);
    rig.append_durably(&small(4));
    assert!(rig.responses()[0].is_ok());
    assert_eq!(rig.read_all().len(), 4);
}

/// The hanging write completes, but the next one hangs too. The probe detects that, without an append.
#[test]
fn a_stall_lasts_until_the_disk_has_proved_itself() {
    let mut rig = Rig::new();
    let fault = hang(OpKind::Write, 10 * SECOND).class(FileClass::Journal);
    rig.disk.add_fault(fault.at_most(3));
    rig.append(&small(0));
    for _ in 0..29 {
        rig.run_for(SECOND);
        if rig.store.stalled().is_some() {
            rig.append(&small(1));
        }
    }
    assert_eq!(
        rig.responses().iter().filter(|response| response.is_ok()).count(),
        1
    );
    assert_eq!(rig.ended(), None);
    rig.run_for(2 * SECOND);
    assert!(rig.ended().is_some_and(|lasted| lasted >= 30 * SECOND));
    assert_eq!(rig.view(P).durable_end, Offset(1));
}

/// Journal writes continue, but write-back hangs. Appends fail once they have waited for the limit.
#[test]
fn write_back_that_hangs_refuses_appends_when_there_is_no_room() {
    for (kind, class) in [(OpKind::Write, Some(FileClass::Segment)), (OpKind::SyncAll, None)] {
        let mut rig = Rig::new();
        rig.append_durably(&small(0));
        rig.responses();
        let fault = hang(kind, LONG);
        rig.disk.add_fault(match class {
            Some(class) => fault.class(class),
            None => fault,
        });
        let mut taken = 1;
        let waits = loop {
            rig.append(&value(7));
            rig.run_for(1_000_000);
            match rig.responses().pop() {
                Some(answer) => assert!(answer.is_ok(), "{answer:?}"),
                None => break rig.disk.now(),
            }
            taken += 1;
            assert!(taken < 10_000, "there is always room");
        };
        rig.run_for(5 * SECOND);
        assert_eq!(rig.responses(), [Err(AppendError::Stalled)], "{kind:?}");
        let began = rig.began().expect("a stall");
        assert_eq!(began.cause, StallCause::Room);
        assert!(began.since <= waits);
        rig.append(&value(7));
        assert_eq!(rig.responses(), [Err(AppendError::Stalled)], "at once");
        assert_eq!(rig.view(P).durable_end, Offset(taken));
        rig.disk.clear_faults();
        rig.run_for(2 * LONG);
        assert!(rig.ended().is_some(), "{kind:?}");
        rig.append_durably(&value(7));
        assert!(rig.responses()[0].is_ok());
        assert_eq!(rig.read_all().len() as u64, taken + 1);
    }
}

/// One partition's file hangs: its appends are refused in time, and those of others do not notice.
#[test]
fn an_allocation_that_times_out_refuses_the_appends_that_wait_for_it() {
    for kind in [OpKind::MakeDir, OpKind::Open, OpKind::Allocate] {
        let mut rig = Rig::new();
        rig.append_durably(&small(0));
        rig.responses();
        let path = format!("logs/{}", Q.dir_name());
        rig.disk.add_fault(hang(kind, LONG).path(&path).at_most(1));
        rig.append_to(Q, &small(1));
        rig.run_for(4 * SECOND);
        rig.append_to(Q, &small(2));
        rig.append(&small(1));
        let responses = rig.responses();
        assert_matches!(responses[..], [Ok(_)], "{kind:?}: {responses:?}");
        rig.run_for(2 * SECOND);
        assert_eq!(
            rig.responses(),
            [Err(AppendError::Stalled), Err(AppendError::Stalled)]
        );
        assert_eq!(rig.store.stalled(), None);
        rig.run_for(LONG);
        rig.append_to(Q, &small(3));
        rig.run_for(SECOND);
        assert_matches!(rig.responses()[..], [Ok(Appended { base: Offset(0), .. })]);
    }
}

#[test]
fn a_full_disk_is_no_stall() {
    let mut rig = Rig::new();
    rig.append_durably(&small(0));
    rig.responses();
    let refuse = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
    rig.disk.add_fault(refuse.kind(OpKind::Allocate));
    let mut refused = None;
    while refused.is_none() {
        rig.append(&value(7));
        rig.run_for(SECOND);
        refused = rig.responses().into_iter().find_map(Result::err);
    }
    rig.run_for(20 * SECOND);
    assert_eq!((refused, rig.began()), (Some(AppendError::NoSpace), None));
}

#[test]
fn a_stall_that_ends_in_an_error_ends_as_a_fence() {
    let mut rig = Rig::new();
    rig.append_durably(&small(0));
    rig.responses();
    let hangs = hang(OpKind::Write, LONG).class(FileClass::Journal);
    rig.disk.add_fault(hangs.at_most(1));
    rig.append(&small(1));
    rig.run_for(6 * SECOND);
    assert!(rig.began().is_some());
    // Commands are still accepted. The write after the hanging one fails.
    let fails = Fault::new(FaultKind::Error(DiskError::Io(5)), When::From(0));
    rig.disk.add_fault(fails.class(FileClass::Journal));
    rig.call(|store, now, out| store.begin_epoch(now, 3, P, LeaderEpoch(2), out));
    rig.run_for(SECOND);
    assert_eq!(rig.store.fenced(), Some(FenceReason::JournalFailed));
    assert!(rig.ended().is_some() && rig.store.stalled().is_none());
    rig.append(&small(2));
    let fenced = AppendError::Fenced(FenceReason::JournalFailed);
    assert!(rig.responses().contains(&Err(fenced)));
    let wake = rig.store.next_wake();
    assert!(
        wake.is_none_or(|at| at > rig.disk.now()),
        "a fenced store does not spin"
    );
}

/// Devices complete out of order. A completed frame that waits for an older one does not count as in flight.
#[test]
fn one_slow_frame_does_not_hold_up_the_next_ones() {
    const MIB: u64 = 1 << 20;
    let cfg = StoreConfig {
        journal_file_bytes: 4 * MIB,
        dirty_bytes: 32 * MIB,
        memory_bytes: 64 * MIB,
        ..config()
    };
    let settings = LogSettings {
        segment_bytes: 64 * MIB,
        ..LogSettings::default()
    };
    let disk = SimDisk::new(1, SimConfig::default());
    let mut rig = Rig::with(disk, 1, cfg, settings).expect("recovery");
    rig.append_durably(&vec![1; 200_000]);
    let frames = rig.store.commit_stats().frames;
    let fault = hang(OpKind::Write, SECOND).class(FileClass::Journal);
    rig.disk.add_fault(fault.at_most(1));
    (0..30).for_each(|_| rig.append(&vec![2; 200_000]));
    rig.run_for(SECOND / 2);
    let most = 2 * crate::limits::MAX_FRAMES_IN_FLIGHT as u64;
    assert_eq!(rig.store.commit_stats().frames - frames, most);
    assert_eq!(
        rig.view(P).durable_end,
        Offset(1),
        "nothing overtakes the slow one"
    );
    rig.settle();
    assert_eq!(rig.view(P).durable_end, Offset(31));
}

#[test]
fn while_there_is_time_write_back_goes_in_small_pieces_and_lets_others_go_first() {
    let cfg = StoreConfig {
        calm_bytes: 8192,
        ..config()
    };
    let disk = SimDisk::new(1, SimConfig::default());
    let mut rig = Rig::with(disk, 1, cfg, settings()).expect("recovery");
    rig.append(&vec![1; 100_000]);
    while rig.view(P).durable_end < Offset(1) {
        rig.turn();
    }
    assert_eq!(rig.segment_writes(), [], "who was just answered may send more");
    let due = rig.store.next_wake().expect("write-back waits");
    rig.disk.pass_time(due);
    assert_eq!(rig.segment_writes(), [(8192, false)]);
    assert_eq!(rig.segment_writes(), [], "one at a time");
    // A failed sync may affect more than this piece.
    let fails = Fault::new(FaultKind::Error(DiskError::Io(5)), When::Nth(0)).kind(OpKind::Sync);
    rig.disk.add_fault(fails.class(FileClass::Segment));
    rig.settle();
    assert_eq!(
        rig.store.fenced,
        Some(FenceReason::SyncFailed),
        "the shard is not fenced"
    );
    let mut rig = rig.restart(Crash::Power);
    assert_eq!(rig.read_all(), [vec![1; 100_000]]);
}

#[test]
#[should_panic(expected = "the shard is not fenced")]
fn a_failed_sync_of_a_write_back_that_spares_the_shard_is_caught() {
    Canary::set(Some(Canary::WriteBackSyncFailsAlone));
    while_there_is_time_write_back_goes_in_small_pieces_and_lets_others_go_first();
}

/// Frames after one that was never written survive a power loss, but are not part of the log.
#[test]
fn what_lies_behind_a_lost_frame_is_not_believed() {
    let cfg = StoreConfig {
        journal_file_bytes: 2 << 20,
        dirty_bytes: 32 << 20,
        memory_bytes: 64 << 20,
        ..config()
    };
    let settings = LogSettings {
        segment_bytes: 64 << 20,
        ..LogSettings::default()
    };
    for crash in [Crash::Kill, Crash::Power] {
        let disk = SimDisk::new(1, SimConfig::default());
        let mut rig = Rig::with(disk, 1, cfg.clone(), settings.clone()).expect("recovery");
        rig.append_durably(&small(1));
        let fault = hang(OpKind::Write, LONG).class(FileClass::Journal);
        rig.disk.add_fault(fault.at_most(1));
        (0..20).for_each(|_| rig.append(&vec![2; 200_000]));
        rig.run_for(SECOND);
        let behind = rig.store.commit_stats().bytes;
        assert!(behind > rig.cfg.journal_file_bytes, "they fill more than a file");
        let mut rig = rig.restart(crash);
        let found = rig.read_all().len();
        assert!(found == 1 || (crash == Crash::Kill && found <= 21));
        rig.append_durably(&small(3));
        let mut rig = rig.restart(Crash::Power);
        assert_eq!(rig.read_all()[found..], [small(3)]);
    }
}

/// Nothing waits for acknowledgements, as with `durability=memory`.
#[test]
fn producers_that_outrun_a_slow_disk_are_slowed_evenly() {
    for cfg in [config(), direct_config()] {
        let disk = SimDisk::new(1, SimConfig::default());
        let mut rig = Rig::with(disk, 1, cfg, LogSettings::default()).expect("recovery");
        rig.disk.add_fault(hang(OpKind::Write, SECOND / 5));
        let (mut waiting, mut taken_at, mut pause) = (0, rig.disk.now(), 0);
        for _ in 0..1_500 {
            (waiting..100).for_each(|i| rig.append_to([P, Q][i % 2], &small(i)));
            rig.run_for(SECOND / 50);
            let responses = rig.responses();
            assert!(responses.iter().all(Result::is_ok));
            waiting = 100 - responses.len();
            taken_at = if responses.is_empty() { taken_at } else { rig.disk.now() };
            pause = pause.max(rig.disk.now() - taken_at);
            assert!(rig.store.write_path.backlog(&rig.store.commit) < rig.cfg.dirty_bytes / 3);
        }
        assert!(pause < 2 * SECOND && rig.began().is_none(), "{pause}");
        assert!(rig.store.stats().accepted_bytes > 2 * rig.cfg.dirty_bytes);
    }
}

/// Each frame completes three seconds after the one before it.
#[test]
fn a_write_that_queues_behind_others_is_no_stall() {
    let mut rig = Rig::new();
    rig.append_durably(&small(0));
    for seconds in [3, 6] {
        let fault = hang(OpKind::Write, seconds * SECOND).class(FileClass::Journal);
        rig.disk.clear_faults();
        rig.disk.add_fault(fault.at_most(1));
        rig.append(&small(1));
        rig.run_for(1_000_000);
    }
    rig.run_for(7 * SECOND);
    assert_eq!((rig.began(), rig.view(P).durable_end), (None, Offset(3)));
}
