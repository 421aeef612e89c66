//! Random calls and crashes. A log must come back as some prefix of its calls left it, which includes all completed ones.

use std::task::Poll;

use super::simulated::{Node, poll};
use super::small;
use crate::canary::Canary;
use crate::embedded::{Batch, LogHandle, Pending};
use crate::io::rng::Rng;
use crate::io::sim::Crash;
use crate::types::{LeaderEpoch, Offset};

const SEEDS: u64 = 10;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct State {
    start: u64,
    /// Each is known by a number.
    records: Vec<u64>,
    value: Option<u64>,
    /// `None` after a truncation, which the model does not follow.
    epoch: Option<u32>,
}

impl State {
    fn end(&self) -> u64 {
        self.start + self.records.len() as u64
    }

    fn trim(&mut self, offset: u64) {
        let count = (offset.min(self.end()) - self.start) as usize;
        self.records.drain(..count);
        self.start = offset;
    }

    fn admits(&self, found: &State) -> bool {
        let epoch = self.epoch.or(found.epoch);
        State {
            epoch,
            ..self.clone()
        } == *found
    }

    fn read(node: &mut Node, log: &LogHandle) -> State {
        let number = |bytes: &[u8]| u64::from_be_bytes(bytes[..8].try_into().unwrap());
        let status = node.wait(log.status());
        let mut state = State {
            start: status.start.0,
            records: Vec::new(),
            value: node.wait(log.value()).as_deref().map(number),
            epoch: Some(status.epoch.0),
        };
        while state.end() < status.end.0 {
            let read = node.wait(log.read(Offset(state.end()), 1 << 20));
            assert!(!read.is_empty());
            state
                .records
                .extend(read.records().map(|it| number(it.unwrap().value.unwrap())));
        }
        state
    }
}

/// Whether a call has completed.
type Outcome = Box<dyn FnMut() -> bool>;

fn outcome<T: 'static>(mut pending: Pending<T>) -> Outcome {
    Box::new(move || matches!(poll(&mut pending).map(Result::unwrap), Poll::Ready(_)))
}

struct Script {
    rng: Rng,
    last_number: u64,
    /// Every state that a crash may leave, in order.
    states: Vec<State>,
    /// Each with the index of the state after it.
    calls: Vec<(usize, Outcome)>,
}

impl Script {
    fn bytes(&mut self) -> (u64, Vec<u8>) {
        self.last_number += 1;
        let mut bytes = self.last_number.to_be_bytes().to_vec();
        bytes.resize([8, 300, 9_000][self.rng.below(3) as usize], 0);
        (self.last_number, bytes)
    }

    fn call(&mut self, log: &LogHandle) {
        let mut state = self.states.last().unwrap().clone();
        let within = state.start + self.rng.below(state.records.len() as u64 + 1);
        let call = match self.rng.below(12) {
            0..5 => {
                let (numbers, values): (Vec<_>, Vec<_>) =
                    (0..=self.rng.below(6)).map(|_| self.bytes()).unzip();
                let batch = Batch::of_values(values.iter().map(Vec::as_slice)).unwrap();
                let append = log.append_at(Offset(state.end()), batch);
                state.records.extend(numbers);
                outcome(append)
            }
            5 | 6 => {
                let offset = within.saturating_sub(self.rng.below(2));
                state.start = state.start.min(offset);
                state.records.truncate((offset - state.start) as usize);
                state.epoch = None;
                outcome(log.truncate(Offset(offset)))
            }
            7 => {
                state.trim(within);
                outcome(log.trim(Offset(within)))
            }
            8 => self.restart(log, &mut state),
            9 => {
                self.last_number += 1;
                state.epoch = Some(self.last_number as u32);
                outcome(log.start_epoch(LeaderEpoch(self.last_number as u32)))
            }
            _ => {
                let (number, bytes) = self.bytes();
                state.value = Some(number);
                outcome(log.set_value(bytes))
            }
        };
        self.calls.push((self.states.len(), call));
        self.states.push(state);
    }

    fn restart(&mut self, log: &LogHandle, state: &mut State) -> Outcome {
        // It first trims all records.
        state.trim(state.end());
        self.states.push(state.clone());
        let offset = self.rng.below(2 * state.start + 50);
        match std::mem::replace(&mut state.start, offset) < offset {
            true => outcome(log.trim(Offset(offset))),
            false => outcome(log.reset(Offset(offset))),
        }
    }

    /// The states that are still possible.
    fn take_unsettled(&mut self) -> Vec<State> {
        let calls = self.calls.drain(..);
        let done = calls
            .filter_map(|(index, mut is_done)| is_done().then_some(index))
            .max();
        std::mem::take(&mut self.states).split_off(done.unwrap_or(0))
    }
}

fn survives(seed: u64) -> bool {
    let mut script = Script {
        rng: Rng::new(seed),
        last_number: 0,
        states: vec![State::default()],
        calls: Vec::new(),
    };
    let mut node = Node::new(seed, small().segment_bytes(64 << 10));
    let mut log = node.log(0);
    for _ in 0..12 {
        (0..=script.rng.below(8)).for_each(|_| script.call(&log));
        (0..script.rng.below(150)).for_each(|_| node.step());
        let possible = script.take_unsettled();
        // The second crash may interrupt the completion of a rewrite.
        for steps in [script.rng.below(30), 0] {
            let kind = [Crash::Power, Crash::Kill][script.rng.below(2) as usize];
            node = node.crash(kind, script.rng.bits());
            log = node.log(0);
            drop(log.status());
            (0..steps).for_each(|_| node.step());
        }
        script.states = vec![State::read(&mut node, &log)];
        if !possible.iter().any(|it| it.admits(&script.states[0])) {
            eprintln!(
                "seed {seed} leaves {:?}, and not one of {possible:?}",
                script.states[0]
            );
            return false;
        }
    }
    true
}

#[test]
fn a_crash_leaves_a_prefix_of_the_calls() {
    (0..SEEDS).for_each(|seed| assert!(survives(seed), "seed {seed}"));
}

#[test]
fn the_canaries_do_not() {
    for canary in [Canary::RewriteIsNotSaved, Canary::ValueOvertakesAppends] {
        Canary::set(Some(canary));
        assert!(!(0..200).all(survives), "{canary:?}");
    }
}
