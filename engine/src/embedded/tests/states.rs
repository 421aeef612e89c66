//! Every call in every state of a log or its engine, with the errors that the manual names.

use std::assert_matches;
use std::sync::Arc;

use super::node::Node;
use super::{batch, small};
use crate::embedded::change::{Change, Operation};
use crate::embedded::sequencer::{Order, Sequencer};
use crate::embedded::storage::{Edit, LogNumber};
use crate::embedded::{EngineError, LogHandle, Pending, WriteBatch};
use crate::error::{AppendError, CommandError, ReadError};
use crate::io::fault::{Fault, FaultKind, OpKind, When};
use crate::io::sim::Crash;
use crate::io::{DiskError, FileClass};
use crate::types::{LeaderEpoch, Offset};

static RECORD: [u8; 50_000] = [7; 50_000];

/// Log 0 has a value and three records. Log 1 is empty, and there is no log 2.
struct Rig {
    node: Node,
    log: LogHandle,
}

impl Rig {
    fn new() -> Rig {
        let mut node = Node::new(1, small());
        let (log, _) = (node.log(0), node.log(1));
        (0..3).for_each(|_| drop(log.append(RECORD)));
        node.wait(log.set_value("vote"));
        Rig { node, log }
    }

    fn fail(&mut self, operation: OpKind, class: Option<FileClass>) {
        let fault = Fault::new(FaultKind::Error(DiskError::Io(5)), When::From(0)).kind(operation);
        self.node
            .disk
            .add_fault(class.into_iter().fold(fault, Fault::class));
    }

    fn checkpoint(mut self) -> Rig {
        self.node.checkpoint();
        self
    }

    fn restart(self, touch: impl FnOnce(&mut Node)) -> Rig {
        let mut node = self.checkpoint().node;
        touch(&mut node);
        let mut node = node.crash(Crash::Kill, 1);
        let log = node.log(0);
        node.run_for(200);
        Rig { node, log }
    }

    fn fail_journal_in<T>(mut self, change: impl FnOnce(&LogHandle) -> Pending<T>) -> Rig {
        self.node.run_for(100);
        self.fail(OpKind::Write, Some(FileClass::Journal));
        assert_eq!(self.outcome(change(&self.log)), "Fenced");
        self
    }

    fn outcome<T>(&mut self, pending: Pending<T>) -> &'static str {
        name(self.node.result(pending))
    }

    fn write(&mut self) -> &'static str {
        let mut write = WriteBatch::new();
        write
            .append(&self.log, batch(&["a"]))
            .set_value(&self.log, "next");
        self.outcome(write.submit(self.log.shared()))
    }
}

fn name<T>(result: Result<T, EngineError>) -> &'static str {
    match result {
        Ok(_) => "ok",
        Err(EngineError::Fenced(_)) => "Fenced",
        Err(EngineError::Deleted(0)) => "Deleted",
        Err(EngineError::Closed) => "Closed",
        Err(EngineError::Cancelled(_)) => "Cancelled",
        Err(EngineError::Read(ReadError::Damaged { .. })) => "Damaged",
        Err(EngineError::Append(AppendError::NoSpace) | EngineError::Command(CommandError::NoSpace)) => {
            "NoSpace"
        }
        Err(other) => format!("{other:?}").leak(),
    }
}

type Call = fn(&mut Rig) -> &'static str;

const CALLS: [(&str, Call); 25] = [
    ("append", |it| it.outcome(it.log.append([0; 100_000]))),
    ("append_batch", |it| {
        it.outcome(it.log.append_batch(batch(&["a"])))
    }),
    ("append_at", |it| {
        it.outcome(it.log.append_at(Offset(3), batch(&["a"])))
    }),
    ("write", Rig::write),
    ("set_value", |it| it.outcome(it.log.set_value("next"))),
    ("start_epoch", |it| it.outcome(it.log.start_epoch(LeaderEpoch(9)))),
    ("truncate", |it| it.outcome(it.log.truncate(Offset(2)))),
    ("trim", |it| it.outcome(it.log.trim(Offset(2)))),
    ("reset", |it| it.outcome(it.log.reset(Offset(9)))),
    ("delete", |it| it.outcome(it.log.delete())),
    ("read", |it| it.outcome(it.log.read(Offset(1), 1))),
    ("read_range", |it| {
        it.outcome(it.log.read_range(Offset(1)..Offset(3), 1))
    }),
    ("read_one", |it| it.outcome(it.log.read_one(Offset(1)))),
    ("read_at_end", |it| it.outcome(it.log.read_one(Offset(3)))),
    ("status", |it| it.outcome(it.log.status())),
    ("pending_status", |it| it.outcome(it.log.with_pending().status())),
    ("epoch_end", |it| it.outcome(it.log.epoch_end(LeaderEpoch(0)))),
    ("value", |it| it.outcome(it.log.value())),
    ("wait_for", |it| it.outcome(it.log.wait_for(Offset(1)))),
    ("ready", |it| it.outcome(it.log.ready())),
    ("log", |it| {
        it.outcome(LogHandle::open(LogNumber(0), it.log.shared()))
    }),
    ("new_log", |it| {
        it.outcome(LogHandle::open(LogNumber(2), it.log.shared()))
    }),
    ("existing_log", |it| {
        it.outcome(LogHandle::find(LogNumber(0), it.log.shared()))
    }),
    ("logs", |it| {
        it.outcome(it.log.shared().call((Order::All, None), Sequencer::list))
    }),
    ("close", |it| name(it.node.try_close())),
];

/// All changes but `delete`.
const CHANGES: &str = "append append_batch append_at write set_value start_epoch truncate trim reset";
const READS: &str = "read read_range read_one";
/// What tells where a log ends, or what else it has besides records.
const BOUNDS: &str = "read_at_end status pending_status epoch_end value wait_for";
const FENCED_ENGINE: &str = "delete value new_log logs close";

/// Each call gets a rig of its own. It must give the error whose list names it, and otherwise succeed.
#[track_caller]
fn check(state: impl Fn(Rig) -> Rig, errors: &[(&str, &[&str])]) {
    let differs = |(call, run): (&'static str, Call)| {
        let has_call = |lists: &[&str]| lists.iter().flat_map(|it| it.split(' ')).any(|it| it == call);
        let expected = errors.iter().find(|it| has_call(it.1)).map_or("ok", |it| it.0);
        let found = run(&mut state(Rig::new()));
        (found != expected).then(|| format!("{call} gives {found}, not {expected}"))
    };
    let wrong: Vec<_> = CALLS.into_iter().filter_map(differs).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn healthy() {
    check(|rig| rig, &[]);
}

#[test]
fn cancelled() {
    let state = |rig: Rig| {
        drop(rig.log.truncate(Offset(99)));
        rig
    };
    check(state, &[("Cancelled", &[CHANGES, "delete"])]);
}

#[test]
fn deleted() {
    let state = |rig: Rig| {
        drop((rig.log.delete(), rig.log.append("its failure says less")));
        rig
    };
    check(state, &[("Deleted", &[CHANGES, "delete", READS, BOUNDS])]);
}

#[test]
fn closed() {
    let state = |Rig { mut node, log }| {
        node.close();
        let node = node.crash(Crash::Kill, 1);
        Rig { node, log }
    };
    let others = "delete ready log new_log existing_log logs";
    check(state, &[("Closed", &[CHANGES, READS, BOUNDS, others])]);
}

#[test]
fn full_disk() {
    let state = |mut rig: Rig| {
        rig.node.run_for(100);
        rig.node.fill_disk(0);
        let filler = rig.node.log(1);
        while rig.node.result(filler.append([0; 20_000])).is_ok() {}
        rig.restart(|_| ())
    };
    check(state, &[("NoSpace", &["append append_batch append_at write"])]);
}

#[test]
fn failed_journal_write_of_an_append() {
    let state = |rig: Rig| rig.fail_journal_in(|log| log.append("unknown"));
    check(state, &[("Fenced", &[CHANGES, FENCED_ENGINE])]);
}

#[test]
fn failed_journal_write_of_another_change() {
    let errors = [CHANGES, FENCED_ENGINE, BOUNDS, "log existing_log"];
    check(
        |rig| rig.fail_journal_in(LogHandle::delete),
        &[("Fenced", &errors), ("Fenced", &[READS])],
    );
    let changes: [fn(&LogHandle) -> Pending<()>; 4] = [
        |log| log.set_value("unknown"),
        |log| log.start_epoch(LeaderEpoch(1)),
        |log| log.trim(Offset(1)),
        |log| log.truncate(Offset(2)),
    ];
    for change in changes {
        check(|rig| rig.fail_journal_in(change), &[("Fenced", &errors)]);
    }
}

#[test]
fn failed_sync() {
    let state = |mut rig: Rig| {
        rig.fail(OpKind::Write, Some(FileClass::Checkpoint));
        rig.checkpoint()
    };
    check(state, &[("Fenced", &[CHANGES, FENCED_ENGINE])]);
}

#[test]
fn damaged_records() {
    let flip = |node: &mut Node| {
        let (path, first) = node.place_of(&RECORD);
        assert!(
            [75_000, 125_000]
                .iter()
                .all(|pos| node.disk.flip_bit(&path, first + pos, 0))
        );
    };
    check(|rig| rig.restart(flip), &[("Damaged", &[READS])]);
}

#[test]
fn damaged_log() {
    let state = |mut rig: Rig| {
        let fence = Change::of(LogNumber(0), Operation::Edit(Edit::Fence));
        rig.node.wait(rig.node.shared.change(fence, None, |(), _| ()));
        rig.restart(|_| ())
    };
    check(state, &[("Fenced", &[CHANGES, BOUNDS, "close"])]);
}

#[test]
fn a_wait_ends_with_any_fence() {
    for class in [FileClass::Journal, FileClass::Checkpoint] {
        let mut rig = Rig::new();
        let before = rig.log.wait_for(Offset(9));
        rig.fail(OpKind::Write, Some(class));
        let mut rig = rig.checkpoint();
        let after = rig.log.wait_for(Offset(9));
        assert_eq!([before, after].map(|it| rig.outcome(it)), ["Fenced"; 2]);
    }
}

#[test]
fn a_change_in_flight_is_fenced_when_the_ring_fails() {
    let mut rig = Rig::new();
    let change = rig.log.set_value("unknown");
    rig.node.shared.end();
    assert_eq!(rig.outcome(change), "Fenced");
}

#[test]
fn a_log_whose_creation_was_fenced_is_not_found() {
    let create = |log: &LogHandle| LogHandle::open(LogNumber(2), log.shared());
    let mut rig = Rig::new().fail_journal_in(create);
    assert_eq!(
        rig.outcome(LogHandle::find(LogNumber(2), rig.log.shared())),
        "Fenced"
    );
}

#[test]
fn the_error_of_one_log_frees_no_other() {
    for receives_own in [false, true] {
        let Rig { mut node, log } = Rig::new();
        let (other, refused) = (node.log(1), log.truncate(Offset(99)));
        let mut write = WriteBatch::new();
        write.append(&log, batch(&["a"])).append(&other, batch(&["a"]));
        let write = node.write(write);
        node.result(refused).unwrap_err();
        if receives_own {
            assert_matches!(node.result(write), Err(EngineError::Cancelled(_)));
        }
        let results = [log.append("b"), other.append("b")].map(|it| name(node.result(it)));
        assert_eq!(results, ["ok", if receives_own { "ok" } else { "Cancelled" }]);
    }
}

#[test]
fn a_failure_outlasts_the_deletion_and_the_creation_of_its_log() {
    let Rig { mut node, log } = Rig::new();
    drop((log.delete(), log.append("first")));
    let log = node.log(0);
    let second = log.append_at(Offset(1), batch(&["second"]));
    assert_matches!(node.result(second), Err(EngineError::Cancelled(cause)) if matches!(*cause, EngineError::Deleted(0)));
    assert_eq!(node.wait(log.append("first")), Offset(0));
}

#[test]
fn a_listing_shows_the_earlier_calls_and_no_later_one() {
    let Rig { mut node, log } = Rig::new();
    let (other, commands) = (node.log(1), Arc::clone(&node.shared));
    let first = node.logs();
    drop(log.delete());
    let second = node.logs();
    drop((
        LogHandle::open(LogNumber(0), &commands),
        other.delete(),
        LogHandle::open(LogNumber(2), &commands),
    ));
    let third = node.logs();
    drop(log.delete());
    let lists = [first, second, third].map(|it| node.wait(it));
    assert_eq!(lists, [&[0, 1][..], &[1], &[0, 2]]);
}
