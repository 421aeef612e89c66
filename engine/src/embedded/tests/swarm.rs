//! The library's simulator: every call in random order, with crashes, few descriptors, a full disk and lost writes.
//!
//! No call may panic or hang. Each log must be as a prefix of its changes left it, which includes all that were acknowledged,
//! and a write must be in all its logs or in none. `LIBRARY_SEEDS=FIRST..END` chooses the seeds.

use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::task::Poll;

use super::model::{Found, Id, State, Step, batch_of, bytes_of, id_of};
use super::node::{Node, poll};
use crate::canary::Canary;
use crate::embedded::storage::LogNumber;
use crate::embedded::{EngineError, Fetched, LogHandle, Options, Pending, WriteBatch};
use crate::error::{AppendError, CommandError, ReadError};
use crate::io::FileClass;
use crate::io::fault::{Fault, FaultKind, When};
use crate::io::rng::Rng;
use crate::io::sim::{Crash, SimConfig, SimDisk};
use crate::types::{LeaderEpoch, Offset};

const ROUNDS: usize = 14;

/// The offsets of a change's appends, or the numbers that a query has returned.
type Answer = Result<Vec<u64>, EngineError>;
/// Waits for it if it gets the node.
type Outcome = Box<dyn FnOnce(Option<&mut Node>) -> Option<Answer>>;

fn outcome<T: 'static>(mut pending: Pending<T>, numbers: fn(T) -> Vec<u64>) -> Outcome {
    Box::new(move |node| match (poll(&mut pending), node) {
        (Poll::Ready(result), _) => Some(result.map(numbers)),
        (Poll::Pending, node) => Some(node?.result(pending).map(numbers)),
    })
}

fn done<T: 'static>(pending: Pending<T>) -> Outcome {
    outcome(pending, |_| Vec::new())
}

#[derive(Debug)]
enum Call {
    /// Each with its log.
    Change(Vec<(usize, Step)>),
    Read(usize, u64),
    Status(usize),
    Value(usize),
    Logs,
}

/// A log's states after each change of a round that did not fail, each with the number of that call.
struct History {
    states: Vec<(usize, State)>,
    acknowledged: usize,
    has_failed: bool,
}

impl History {
    fn last(&self) -> &State {
        &self.states.last().unwrap().1
    }

    /// The state since which the log exists.
    fn creation(&self) -> usize {
        let last_absent = self.states.iter().rposition(|(_, it)| !it.exists);
        last_absent.map_or(0, |at| at + 1)
    }
}

struct Run {
    rng: Rng,
    node: Node,
    handles: Vec<LogHandle>,
    /// At the start of the round, and as they are if all its calls succeed.
    settled: Vec<State>,
    expected: Vec<State>,
    calls: Vec<(Call, Outcome)>,
    last_id: Id,
    record_bytes: &'static [usize],
    /// From then on, calls may fail for it.
    was_full: bool,
    has_lost_writes: bool,
    /// The loss of the last write before a crash looks as if that had not completed, so this round ends quietly.
    is_losing: bool,
}

impl Run {
    fn new(seed: u64) -> Run {
        let mut rng = Rng::new(seed);
        let options = Options::default()
            .journal_bytes(*rng.pick(&[8 << 20, 8 << 20, 32 << 20]))
            .memory_bytes(*rng.pick(&[1 << 20, 8 << 20]))
            .segment_bytes(*rng.pick(&[4 << 10, 256 << 20]))
            .open_files(*rng.pick(&[32, 1_000]));
        let config = SimConfig {
            reserves_all: rng.odds(1, 2),
            grain: *rng.pick(&[4 << 10, 4 << 10, 16 << 10]),
            ..SimConfig::default()
        };
        let (mut node, logs) = (
            Node::open(SimDisk::new(seed, config), options),
            *rng.pick(&[1, 3, 12, 40]),
        );
        node.patience_ms = 30_000;
        let mut state = State::default();
        state.apply(&Step::Open);
        Run {
            handles: (0..logs).map(|number| node.log(number)).collect(),
            settled: vec![state.clone(); logs as usize],
            expected: vec![state; logs as usize],
            record_bytes: rng.pick::<&[usize]>(&[
                &[8, 300],
                &[300, 1_000],
                &[8, 300, 9_000],
                &[300, 9_000, 18_000],
                &[18_000],
            ]),
            rng,
            node,
            calls: Vec::new(),
            last_id: 0,
            was_full: false,
            has_lost_writes: false,
            is_losing: false,
        }
    }

    fn new_ids(&mut self, most: u64) -> (Vec<Id>, usize) {
        let first = self.last_id + 1;
        self.last_id += self.rng.between(1, most);
        (
            (first..=self.last_id).collect(),
            *self.rng.pick(self.record_bytes),
        )
    }

    fn push(&mut self, steps: Vec<(usize, Step)>, outcome: Outcome) {
        steps
            .iter()
            .for_each(|(log, step)| _ = self.expected[*log].apply(step));
        self.calls.push((Call::Change(steps), outcome));
    }

    fn change(&mut self, at: usize) {
        let (log, state) = (self.handles[at].clone(), &self.expected[at]);
        let (start, end, epoch) = (state.start, state.end(), state.epoch);
        let within = self.rng.between(start, end);
        let near_end = end - self.rng.below(8).min(end - start);
        let offset = *self
            .rng
            .pick(&[within, within, near_end, near_end, near_end, start, end]);
        let outside = self.rng.below(end + 20);
        let (ids, len) = self.new_ids(6);
        let offsets = |pending| outcome(pending, |it: Offset| vec![it.0]);
        let (step, outcome) = match self.rng.below(200) {
            0..25 => {
                let append = |id: &Id| {
                    (
                        Step::Append(None, vec![*id]),
                        offsets(log.append(bytes_of(*id, len))),
                    )
                };
                let mut appends = Vec::from_iter(ids.iter().map(append));
                let last = appends.pop().unwrap();
                appends
                    .into_iter()
                    .for_each(|(step, outcome)| self.push(vec![(at, step)], outcome));
                last
            }
            25..80 => (
                Step::Append(None, ids.clone()),
                offsets(log.append_batch(batch_of(&ids, len))),
            ),
            80..120 => {
                let append = log.append_at(Offset(end), batch_of(&ids, len));
                (Step::Append(Some(end), ids), offsets(append))
            }
            120..145 => (Step::SetValue(ids[0]), done(log.set_value(bytes_of(ids[0], len)))),
            145..165 => (Step::Truncate(offset), done(log.truncate(Offset(offset)))),
            165..180 => (Step::Trim(offset), done(log.trim(Offset(offset)))),
            180..190 => (
                Step::StartEpoch(epoch + 2),
                done(log.start_epoch(LeaderEpoch(epoch + 2))),
            ),
            190..192 => (Step::Truncate(outside), done(log.truncate(Offset(outside)))),
            192..194 => (Step::Trim(end + 9), done(log.trim(Offset(end + 9)))),
            194..197 => (Step::Reset(outside), done(log.reset(Offset(outside)))),
            197 => (
                Step::Invalid,
                done(log.append(vec![0; self.node.max_batch_bytes()])),
            ),
            _ => {
                self.push(vec![(at, Step::Delete)], done(log.delete()));
                (Step::Open, done(LogHandle::open(log.number(), &self.node.shared)))
            }
        };
        self.push(vec![(at, step)], outcome);
    }

    fn write(&mut self) {
        let (mut write, mut steps) = (WriteBatch::new(), Vec::new());
        for _ in 0..self.rng.between(2, 5) {
            let (at, (ids, len)) = (
                self.rng.below(self.handles.len() as u64) as usize,
                self.new_ids(2),
            );
            let (log, len, state) = (&self.handles[at], len.min(9_000), &self.expected[at]);
            let (within, epoch) = (self.rng.between(state.start, state.end()), state.epoch + 2);
            let (step, _) = match self.rng.below(30) {
                0..12 => (
                    Step::Append(None, ids.clone()),
                    write.append(log, batch_of(&ids, len)),
                ),
                12..20 => (
                    Step::SetValue(ids[0]),
                    write.set_value(log, bytes_of(ids[0], len)),
                ),
                20..23 => (Step::Truncate(within), write.truncate(log, Offset(within))),
                23..27 => (Step::Trim(within), write.trim(log, Offset(within))),
                27..29 => (
                    Step::StartEpoch(epoch),
                    write.start_epoch(log, LeaderEpoch(epoch)),
                ),
                _ => (Step::Reset(within + 3), write.reset(log, Offset(within + 3))),
            };
            steps.push((at, step));
        }
        let offsets = |offsets: Vec<Offset>| offsets.iter().map(|it| it.0).collect();
        self.push(steps, outcome(self.node.write(write), offsets));
    }

    fn query(&mut self, at: usize) {
        let (log, state) = (self.handles[at].with_pending(), &self.expected[at]);
        let offset = self.rng.between(state.start, state.end());
        self.calls.push(match self.rng.below(4) {
            0 if offset % 2 == 1 => (
                Call::Logs,
                outcome(self.node.logs(), |it| it.into_iter().map(u64::from).collect()),
            ),
            0 => (
                Call::Status(at),
                outcome(log.status(), |it| vec![it.start.0, it.end.0, it.epoch.0.into()]),
            ),
            1 => (
                Call::Value(at),
                outcome(log.value(), |it| Vec::from_iter(it.as_deref().map(id_of))),
            ),
            _ => {
                drop((
                    log.epoch_end(LeaderEpoch(state.epoch / 2)),
                    log.wait_for(Offset(offset)),
                    log.ready(),
                ));
                let read = log.read_one(Offset(offset));
                let ids = |read: Fetched| {
                    read.records()
                        .map(|it| id_of(it.unwrap().value.unwrap()))
                        .collect()
                };
                (Call::Read(at, offset), outcome(read, ids))
            }
        });
    }

    fn is_excused(&self, error: &EngineError) -> bool {
        match error {
            EngineError::Append(AppendError::NoSpace) | EngineError::Command(CommandError::NoSpace) => {
                self.was_full
            }
            EngineError::Read(ReadError::Damaged { .. }) | EngineError::ValueLost(_) => self.has_lost_writes,
            // The log's deletion was followed by an open that found no space.
            EngineError::Deleted(_) => self.was_full,
            _ => false,
        }
    }

    fn check_change(
        &self,
        number: usize,
        steps: &[(usize, Step)],
        answer: Option<Answer>,
        logs: &mut [History],
    ) {
        let touched = BTreeSet::from_iter(steps.iter().map(|(log, _)| *log));
        let is_open = matches!(steps[0].1, Step::Open);
        let is_cancelled = !is_open && touched.iter().any(|log| logs[*log].has_failed);
        let mut after: Vec<_> = touched
            .iter()
            .map(|log| (*log, logs[*log].last().clone()))
            .collect();
        let (mut offsets, mut is_valid) = (Vec::new(), true);
        for (log, step) in steps {
            let (_, state) = after.iter_mut().find(|it| it.0 == *log).unwrap();
            offsets.extend(matches!(step, Step::Append(..)).then(|| state.end()));
            is_valid &= state.apply(step);
        }
        match &answer {
            Some(Ok(found)) => assert!(
                is_valid && !is_cancelled && *found == offsets,
                "{steps:?} gave {found:?}"
            ),
            Some(Err(error)) => {
                let frees = |it: &Step| {
                    matches!(
                        it,
                        Step::Truncate(_) | Step::Trim(_) | Step::Reset(_) | Step::Delete
                    )
                };
                let must_succeed = steps.iter().all(|(_, it)| frees(it));
                let is_excused = !must_succeed && self.is_excused(error);
                assert!(!is_valid || is_cancelled || is_excused, "{steps:?}: {error}");
            }
            None => {}
        }
        for (log, state) in after {
            let log = &mut logs[log];
            if !is_valid || is_cancelled || matches!(answer, Some(Err(_))) {
                log.has_failed |= !is_open;
                continue;
            }
            // Opening a log that exists is no change. It vouches for the log's creation, and not for the appends in flight.
            let changes = !(is_open && log.last().exists);
            if changes {
                log.states.push((number, state));
            }
            if answer.is_some() {
                let vouched = if changes { log.states.len() - 1 } else { log.creation() };
                log.acknowledged = log.acknowledged.max(vouched);
            }
        }
    }

    fn check_query(&self, call: &Call, answer: &Answer, logs: &[History]) {
        let (Call::Read(log, _) | Call::Status(log) | Call::Value(log)) = *call else {
            let existing = (0..).zip(logs).filter(|(_, log)| log.last().exists);
            let numbers: Vec<u64> = existing.map(|(number, _)| number).collect();
            return assert_eq!(answer.as_ref().ok(), Some(&numbers));
        };
        let state = logs[log].last();
        let expected = match *call {
            _ if !state.exists => None,
            Call::Read(_, offset) => (state.start..=state.end())
                .contains(&offset)
                .then(|| Vec::from_iter(state.records.get((offset - state.start) as usize).map(|it| it.0))),
            Call::Status(_) => Some(vec![state.start, state.end(), state.epoch.into()]),
            _ => Some(Vec::from_iter(state.value)),
        };
        let is_right = answer.as_ref().ok() == expected.as_ref();
        assert!(
            is_right || answer.as_ref().is_err_and(|it| self.is_excused(it)),
            "{call:?} gave {answer:?}, not {expected:?}"
        );
    }

    /// Takes the results of the round's calls, and with `waits` all of them.
    fn histories(&mut self, waits: bool) -> Vec<History> {
        let begin = |state: &State| History {
            states: vec![(0, state.clone())],
            acknowledged: 0,
            has_failed: false,
        };
        let mut logs: Vec<_> = self.settled.iter().map(begin).collect();
        for ((call, outcome), number) in std::mem::take(&mut self.calls).into_iter().zip(1..) {
            match (outcome(waits.then_some(&mut self.node)), &call) {
                (answer, Call::Change(steps)) => self.check_change(number, steps, answer, &mut logs),
                (Some(answer), query) => self.check_query(query, &answer, &logs),
                (None, _) => {}
            }
        }
        logs
    }

    /// Finds out which of its states each log is in.
    fn settle(&mut self, logs: Vec<History>) {
        let (mut present, mut absent) = (BTreeSet::new(), BTreeSet::new());
        for (at, log) in logs.into_iter().enumerate() {
            let handle = self
                .node
                .result(LogHandle::find(LogNumber(at as u32), &self.node.shared));
            let found = handle.unwrap().map(|it| Found::read(&mut self.node, &it));
            let is_damaged = found
                .as_ref()
                .is_some_and(|it| it.records.contains(&None) || it.value.is_none());
            assert!(
                self.has_lost_writes || !is_damaged,
                "log {at} is damaged: {found:?}"
            );
            let possible: Vec<_> = (log.acknowledged..log.states.len())
                .filter(|it| log.states[*it].1.matches(found.as_ref()))
                .collect();
            let (Some(&first), Some(&last)) = (possible.first(), possible.last()) else {
                panic!(
                    "log {at} is {found:?}, and not one of {:?}",
                    &log.states[log.acknowledged..]
                );
            };
            present.extend(log.states[1..=first].iter().map(|it| it.0));
            absent.extend(log.states[last + 1..].iter().map(|it| it.0));
            self.settled[at] = log.states[last].1.clone();
            self.handles[at] = self.node.log(at as u32);
            self.settled[at].apply(&Step::Open);
            self.pin_trimmed_epoch(at, first < last);
        }
        assert!(
            present.is_disjoint(&absent),
            "a write is in only some of its logs"
        );
        self.expected = self.settled.clone();
    }

    /// States that read alike may differ in the epoch of their deleted records, which a reset sets.
    fn pin_trimmed_epoch(&mut self, at: usize, is_ambiguous: bool) {
        let state = &mut self.settled[at];
        if is_ambiguous && state.records.is_empty() {
            self.node.wait(self.handles[at].reset(Offset(state.start)));
            state.apply(&Step::Reset(state.start));
        }
    }

    fn disturb(&mut self, loses_writes: bool) {
        self.node.let_callers_write();
        match self.rng.below(16) {
            0 | 8 => {
                self.node.fill_disk(*self.rng.pick(&[0, 100_000, 1 << 20]));
                self.was_full = true;
            }
            // Two in a row would be refused.
            1 | 2 if loses_writes && !self.has_lost_writes => {
                let fault = Fault::new(FaultKind::Lose, When::Nth(self.rng.below(20)));
                self.node.disk.add_fault(fault.class(FileClass::Journal));
                (self.has_lost_writes, self.is_losing) = (true, true);
            }
            3..8 => self.node.request_checkpoint(),
            _ => {}
        }
    }

    fn submit_calls(&mut self) {
        let busy = self.rng.between(1, self.handles.len() as u64);
        let (count, pause) = (*self.rng.pick(&[3, 20, 150]), *self.rng.pick(&[1, 3, 20]));
        for _ in 0..count {
            let at = self.rng.below(busy) as usize;
            match self.rng.below(10) {
                0 => self.query(at),
                1 => self.write(),
                _ => self.change(at),
            }
            if self.rng.below(40) == 0 {
                self.node.request_checkpoint();
            }
            match self.rng.below(pause) {
                // A writer that waits for its changes.
                2 if pause == 3 => _ = self.node.result(self.handles[at].status()),
                steps => (0..steps).for_each(|_| self.node.step()),
            }
        }
    }

    fn round(mut self, loses_writes: bool) -> Run {
        self.disturb(loses_writes);
        self.submit_calls();
        let (crashes, steps) = (self.rng.below(2) == 0, *self.rng.pick(&[1, 10, 300]));
        (0..self.rng.below(steps)).for_each(|_| self.node.step());
        let logs = self.histories(!crashes || self.is_losing);
        self.node.disk.clear_faults();
        if std::mem::take(&mut self.is_losing) {
            self.node.run_for(100);
        }
        if !crashes {
            self.node.run_for(*self.rng.pick(&[0, 0, 30, 70_000]));
        }
        let closes = !crashes && self.rng.below(4) == 0;
        if closes {
            self.node.close();
        }
        for _ in 0..if crashes { self.rng.between(1, 2) } else { closes.into() } {
            let kind = *self.rng.pick(&[Crash::Power, Crash::Kill]);
            self.node = self.node.crash(kind, self.rng.bits());
            (0..self.rng.below(30)).for_each(|_| self.node.step());
        }
        self.node.disk.set_capacity(None);
        if std::mem::take(&mut self.was_full) {
            self.node.run_for(1_500);
        }
        self.settle(logs);
        self
    }
}

fn run(seed: u64) {
    (0..ROUNDS).fold(Run::new(seed), |run, _| run.round(seed % 4 == 3));
}

fn passes(seed: u64) -> bool {
    catch_unwind(|| run(seed))
        .inspect_err(|_| eprintln!("that was seed {seed}"))
        .is_ok()
}

#[test]
fn every_log_is_a_prefix_of_its_calls() {
    let seeds = std::env::var("LIBRARY_SEEDS").unwrap_or_else(|_| "0..24".to_owned());
    let (first, end) = seeds.split_once("..").expect("LIBRARY_SEEDS is FIRST..END");
    let failed: Vec<_> = (first.parse().unwrap()..end.parse().unwrap())
        .filter(|seed| !passes(*seed))
        .collect();
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn the_canaries_are_caught() {
    let canaries = [
        Canary::EmbeddedAckBeforeSync,
        Canary::FailureCancelsNothing,
        Canary::TornBatchIsReplayed,
        Canary::CheckpointBeforeSync,
        Canary::NoDirectorySync,
        Canary::SmallGrain,
    ];
    for canary in canaries {
        Canary::set(Some(canary));
        assert!(!(0..300).all(passes), "{canary:?}");
    }
}
