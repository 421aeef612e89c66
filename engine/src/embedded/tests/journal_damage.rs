//! A drive loses adjacent blocks anywhere in the journal. Every log is then as its calls left it, or the engine does not open.

use std::assert_matches;

use super::model::{Found, State, Step, batch_of, bytes_of};
use super::node::Node;
use super::small;
use crate::canary::Canary;
use crate::embedded::storage::LogNumber;
use crate::embedded::{EngineError, LogHandle};
use crate::io::FileClass;
use crate::io::fault::{Fault, FaultKind, When};
use crate::io::sim::{Crash, SimDisk};
use crate::limits::BLOCK;
use crate::recovery::RecoverError;
use crate::types::{LeaderEpoch, Offset};

const JOURNAL: &str = "journal/0/000002";
const LOGS: usize = 4;

/// Each takes one block of the journal. The appends after each other change tell nothing of it.
fn script() -> Vec<(usize, Step)> {
    let append = |log, id| (log, Step::Append(None, vec![id]));
    vec![
        (0, Step::Open),
        append(0, 1),
        (0, Step::SetValue(2)),
        (0, Step::SetValue(3)),
        append(0, 4),
        (1, Step::Open),
        (1, Step::SetValue(5)),
        (0, Step::StartEpoch(2)),
        append(0, 6),
        append(0, 7),
        (0, Step::Truncate(3)),
        append(0, 8),
        (0, Step::Trim(1)),
        (2, Step::Open),
        (2, Step::SetValue(9)),
        append(2, 10),
        (3, Step::Open),
        (3, Step::Delete),
        append(0, 11),
        (0, Step::SetValue(12)),
    ]
}

fn perform(node: &mut Node, log: usize, step: &Step) {
    let log = node.log(log as u32);
    match *step {
        Step::Append(_, ref ids) => _ = node.wait(log.append_batch(batch_of(ids, 8))),
        Step::SetValue(id) => node.wait(log.set_value(bytes_of(id, 8))),
        Step::StartEpoch(epoch) => node.wait(log.start_epoch(LeaderEpoch(epoch))),
        Step::Truncate(offset) => node.wait(log.truncate(Offset(offset))),
        Step::Trim(offset) => node.wait(log.trim(Offset(offset))),
        Step::Reset(offset) => node.wait(log.reset(Offset(offset))),
        Step::Delete => node.wait(log.delete()),
        Step::Open | Step::Invalid => {}
    }
}

fn run(script: &[(usize, Step)]) -> (Node, [State; LOGS]) {
    let (mut node, mut states) = (Node::new(1, small()), <[State; LOGS]>::default());
    for (log, step) in script {
        perform(&mut node, *log, step);
        assert!(states[*log].apply(step));
    }
    node.run_for(10);
    (node, states)
}

/// The disk after a kill. A frame without its header's magic is as lost as one of zeros.
fn lose(node: Node, frames: std::ops::Range<usize>) -> SimDisk {
    let mut disk = node.disk.crash(Crash::Kill, 1);
    for frame in frames {
        assert!(disk.flip_bit(JOURNAL, (frame * BLOCK) as u64, 0));
    }
    disk
}

fn frames(node: &mut Node) -> usize {
    node.stats().journal_writes as usize
}

fn is_right(node: &mut Node, states: &[State]) -> bool {
    (0..).zip(states).all(|(number, state)| {
        let log = node.wait(LogHandle::find(LogNumber(number), &node.shared));
        state.matches(log.map(|it| Found::read(node, &it)).as_ref())
    })
}

#[test]
fn one_lost_frame_is_known_from_the_next() {
    for first in 0..frames(&mut run(&script()).0) {
        let (node, states) = run(&script());
        assert!(
            is_right(&mut Node::open(lose(node, first..first + 1), small()), &states),
            "{first}"
        );
    }
}

#[test]
fn adjacent_lost_frames_are_refused_until_the_program_accepts_that() {
    let all = frames(&mut run(&script()).0);
    // Without a later frame, the loss looks like a crash before these were durable.
    let holes = [2, 3]
        .into_iter()
        .flat_map(|len| (0..all - len).map(move |first| first..first + len));
    for hole in holes {
        let mut disk = lose(run(&script()).0, hole.clone());
        for options in [small(), small()] {
            let (error, refused) = *Node::try_open(disk, options).err().expect("it is refused");
            assert_matches!(&error, EngineError::Recover(RecoverError::Damaged { what, .. }) if what.contains("accept_loss"),
                "{hole:?}: {error}");
            disk = refused.crash(Crash::Kill, 1);
        }
        let mut node = Node::open(disk, small().accept_loss(true));
        node.close();
        let mut node = Node::open(node.disk.crash(Crash::Power, 1), small());
        for number in 0..LOGS as u32 {
            let log = node.log(number);
            Found::read(&mut node, &log);
            let offset = node.wait(log.append("next"));
            assert!(!node.wait(log.read_one(offset)).is_empty(), "{hole:?}");
        }
    }
}

#[test]
fn after_a_close_even_the_last_frames_may_be_lost() {
    // Removals would make the close erase the journal.
    let script = &script()[..7];
    for first in 0..frames(&mut run(script).0) - 1 {
        let (mut node, states) = run(script);
        node.close();
        assert!(
            is_right(&mut Node::open(lose(node, first..first + 2), small()), &states),
            "{first}"
        );
    }
}

#[test]
fn a_lost_frame_at_the_end_or_the_start_of_a_file_is_known_from_the_next() {
    let fill = || {
        let mut node = Node::new(1, small());
        let log = node.log(0);
        // It keeps snapshots from passing the end of the file.
        let stall = Fault::new(FaultKind::Stall(60_000_000_000), When::From(0));
        node.disk.add_fault(stall.class(FileClass::Checkpoint));
        (0..260).for_each(|id| node.wait(log.set_value(bytes_of(id, 8))));
        node.run_for(10);
        node.disk.clear_faults();
        node.disk.crash(Crash::Kill, 1)
    };
    let disk = fill();
    let begins_a_frame = |path: &String| disk.peek(path).is_some_and(|it| it.starts_with(b"RFlf"));
    let next = (3..9)
        .map(|it| format!("journal/0/{it:06}"))
        .find(begins_a_frame)
        .unwrap();
    for (path, frame) in [(JOURNAL, 254), (JOURNAL, 255), (&next, 0), (&next, 1)] {
        let mut disk = disk.clone();
        assert!(disk.flip_bit(path, (frame * BLOCK) as u64, 0));
        let mut node = Node::open(disk, small());
        let value = node.log(0).value();
        assert_eq!(node.wait(value), Some(bytes_of(259, 8)), "{path} {frame}");
    }
    let mut disk = disk.clone();
    disk.lose_file(&next);
    let error = Node::try_open(disk, small()).err().unwrap().0.to_string();
    assert!(error.contains(&next) && error.contains("Put back"), "{error}");
}

/// A crash tears a frame, and leaves the next. The program then repeats only the first change.
fn change_returns(seed: u64) -> bool {
    let (mut node, _) = run(&script()[..2]);
    let (log, first) = (node.log(0), frames(&mut node));
    for value in ["first", "second"] {
        drop(log.set_value(value));
        node.turn();
    }
    while frames(&mut node) == first + 2 && node.storage(|it| it.unsynced_bytes()) > 0 {
        node.step();
    }
    let mut node = Node::open(lose(node, first..first + 1), small());
    let log = node.log(0);
    node.wait(log.set_value("first"));
    let mut node = node.crash(Crash::Kill, seed);
    let value = node.log(0).value();
    node.wait(value).unwrap() != b"first"
}

#[test]
fn a_frame_from_before_a_crash_never_follows_a_new_one_and_with_the_canary_it_does() {
    assert!(!change_returns(1));
    Canary::set(Some(Canary::NoNewTerm));
    assert!(change_returns(1));
}
