//! The transactional ids of one partition of the transactions topic: loading, timers, and what waits for the log.

#[cfg(any(test, feature = "sim"))]
mod invariants;

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use super::entries::Entries;
use super::entry::{Decision, Entry, NEEDS_ID, State};
use super::markers::{Delivery, Markers};
use super::records::record;
use super::timers::Timers;
use super::{Context, Output, TransactionRequest, TransactionResponse, TransactionResult, UNAVAILABLE};
use crate::coordinator::{Loader, LogOperation, LogResult, LogWriter, Position, Term, Ticket};
use crate::limits::budget::Budget;
use crate::{Canary, GroupError, MonoTime, Now, WireError};

/// Records share a batch up to this size, which the smallest journal takes.
const BATCH_BYTES: usize = 32 << 10;
/// How long a request waits for the markers of the previous transaction, before its client has to repeat it.
/// That covers distant replicas, and a handover of a marker's partition.
const PARK_MS: u64 = 1_000;
/// How long it waits for a producer id, which may take a request to the controller.
const ID_WAIT_MS: u64 = 2_000;
/// The record of a completion waits so long for the producer's next change, which it would otherwise delay.
const COMPLETION_DELAY_MS: u64 = 100;
/// How long a response waits for the log.
const COMMIT_TIMEOUT_MS: u64 = 5_000;
/// A new coordinator may not have heard of a topic for this long.
const METADATA_LAG_MS: u64 = 5_000;
/// No id expires sooner after a failover, because the stored times are from another clock.
const MIN_EXPIRY_AFTER_LOAD_MS: u64 = 3_600_000;

/// What happens once the log is committed up to a position.
#[derive(Debug)]
enum Effect {
    Respond(Ticket, TransactionResult),
    WriteMarkers(String),
}

#[derive(Debug)]
struct Held {
    position: Position,
    deadline: MonoTime,
    effect: Effect,
}

#[derive(Debug)]
struct Parked {
    deadline: MonoTime,
    ticket: Ticket,
    request: TransactionRequest,
    cause: GroupError,
}

#[derive(Debug)]
pub(super) struct StatePartition {
    term: Term,
    /// Until the log is read.
    loader: Option<Loader>,
    entries: Entries,
    log: LogWriter,
    held: VecDeque<Held>,
    parked: VecDeque<Parked>,
    /// The log refuses or delays writes, so requests are refused.
    is_stalled: bool,
    /// The partition is being handed over: what is decided gets written, and nothing more is decided.
    is_frozen: bool,
    timers: Timers,
    markers: Markers,
    trusts_metadata_at: MonoTime,
}

fn millis(value: i64) -> u64 {
    u64::try_from(value).unwrap_or(0)
}

impl StatePartition {
    pub(super) fn new(term: Term, budget: &Budget) -> StatePartition {
        StatePartition {
            term,
            loader: Some(Loader::new(term.partition)),
            entries: Entries::new(term.epoch, budget),
            log: LogWriter::default(),
            held: VecDeque::new(),
            parked: VecDeque::new(),
            is_stalled: false,
            is_frozen: false,
            timers: Timers::default(),
            markers: Markers::default(),
            trusts_metadata_at: MonoTime::MAX,
        }
    }

    pub(super) fn term(&self) -> Term {
        self.term
    }

    pub(super) fn open_transactions(&self) -> usize {
        self.entries.usage().open_transactions()
    }

    pub(super) fn is_loading(&self) -> bool {
        self.loader.as_ref().is_some_and(Loader::is_healthy)
    }

    pub(super) fn is_writing(&self) -> bool {
        !self.log.is_idle() && !self.is_stalled
    }

    /// Returns whether that is a change.
    pub(super) fn set_frozen(&mut self, is_frozen: bool) -> bool {
        std::mem::replace(&mut self.is_frozen, is_frozen) != is_frozen
    }

    /// Fails every request that waits. Decisions stay, and take effect once the log has them.
    pub(super) fn fail_waiting(&mut self, error: GroupError, out: &mut Vec<Output>) {
        debug_assert!(error.may_follow_append());
        self.held.retain(|held| match held.effect {
            Effect::Respond(ticket, _) => {
                out.push(Output::Respond(ticket, Err(error)));
                false
            }
            Effect::WriteMarkers(_) => true,
        });
        out.extend((self.parked.drain(..)).map(|parked| Output::Respond(parked.ticket, Err(error))));
    }

    pub(super) fn handle(&mut self, cx: &mut Context<'_>, ticket: Ticket, request: TransactionRequest) {
        self.attempt(cx, ticket, request, cx.now.instant().after_ms(PARK_MS));
        self.release(cx);
    }

    fn attempt(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        request: TransactionRequest,
        mut deadline: MonoTime,
    ) {
        if self.loader.is_some() || self.is_stalled {
            let error = if self.is_stalled { UNAVAILABLE } else { GroupError::LOAD_IN_PROGRESS };
            return cx.out.push(Output::Respond(ticket, Err(error)));
        }
        let id = &self.entries.subject(&request);
        let before = self.entries.get(id).map(|entry| entry.state);
        let result = self.entries.apply(cx, id, &request);
        self.store(cx, id, before);
        match result {
            Err(cause @ (GroupError::CONCURRENT_TRANSACTIONS | NEEDS_ID)) => {
                if cause == NEEDS_ID {
                    cx.out.push(Output::WantProducerId(self.term.partition));
                    deadline = cx.now.instant().after_ms(ID_WAIT_MS);
                }
                let at = self.parked.partition_point(|other| other.deadline <= deadline);
                let parked = Parked {
                    deadline,
                    ticket,
                    request,
                    cause,
                };
                self.parked.insert(at, parked);
            }
            result => {
                let position = self.awaited(id, &request, &result);
                self.hold(cx.now, position, Effect::Respond(ticket, result));
            }
        }
    }

    /// How far the log must be committed before a result is revealed.
    fn awaited(&mut self, id: &str, request: &TransactionRequest, result: &TransactionResult) -> Position {
        match (request, result, self.entries.get(id)) {
            (TransactionRequest::Admit(admission), Ok(_), Some(entry)) => {
                if admission.awaits_registration || entry.reuses_epoch() {
                    entry.stored_at
                } else {
                    Position::default()
                }
            }
            (TransactionRequest::Inquire(_), Ok(TransactionResponse::Done), _) => Position::default(),
            (_, Err(error), _) if error.is_transient() => Position::default(),
            (TransactionRequest::Describe(_) | TransactionRequest::List, ..) => self.log.pushed(),
            (_, _, Some(entry)) if Canary::DeposedCoordinatorResponds.is_on() => entry.stored_at,
            // A deposed coordinator would respond from old state, but it cannot commit a new record. No id is empty.
            _ => {
                if !self.log.has_unsent() {
                    self.log.push(vec![record(&String::new(), None)], BATCH_BYTES);
                }
                self.log.pushed()
            }
        }
    }

    /// Writes an entry if it has changed, and starts what its new state calls for.
    fn store(&mut self, cx: &Context<'_>, id: &Rc<str>, before: Option<State>) {
        let Some(entry) = self.entries.get_mut(id) else {
            return;
        };
        let Some(value) = entry.take_change(cx.now.wall_ms) else {
            return;
        };
        self.log
            .push(vec![record(&id.to_string(), Some(&value))], BATCH_BYTES);
        entry.stored_at = self.log.pushed();
        match entry.state {
            State::Ongoing if before == Some(State::Ongoing) => {}
            State::Ongoing => {
                (self.timers).set(
                    id,
                    Some(cx.now.instant().after_ms(millis(entry.timeout_ms.into()))),
                );
            }
            State::PrepareCommit | State::PrepareAbort => {
                self.timers.set(id, None);
                self.hold(cx.now, self.log.pushed(), Effect::WriteMarkers(id.to_string()));
            }
            _ => (self.timers).set(id, Some(cx.now.instant().after_ms(cx.config.id_expiration_ms))),
        }
    }

    fn hold(&mut self, now: Now, position: Position, effect: Effect) {
        let at = self.held.partition_point(|other| other.position <= position);
        self.held.insert(
            at,
            Held {
                position,
                deadline: now.instant().after_ms(COMMIT_TIMEOUT_MS),
                effect,
            },
        );
    }

    fn release(&mut self, cx: &mut Context<'_>) {
        let is_ready = |held: &&Held| {
            self.log.is_committed(held.position) || Canary::TransactionActsBeforeCommit.is_on()
        };
        let ready = self.held.iter().take_while(is_ready).count();
        for held in self.held.drain(..ready).collect::<Vec<_>>() {
            match held.effect {
                Effect::Respond(ticket, result) => cx.out.push(Output::Respond(ticket, result)),
                Effect::WriteMarkers(id) => {
                    if let Some(decision) = self.entries.get_mut(&id).map(Entry::begin_markers) {
                        self.write_markers(id, decision);
                    }
                }
            }
        }
    }

    fn write_markers(&mut self, id: String, decision: Decision) {
        self.markers.begin(id, decision, self.entries.stamp_decision());
    }

    /// Repeats the parked requests that `is_ready` selects.
    fn resume(&mut self, cx: &mut Context<'_>, is_ready: impl Fn(&Parked) -> bool) {
        let (ready, waiting): (VecDeque<_>, _) = self.parked.drain(..).partition(is_ready);
        self.parked = waiting;
        for parked in ready {
            self.attempt(cx, parked.ticket, parked.request, parked.deadline);
        }
        self.release(cx);
    }

    /// Repeats one request that waits for a producer id.
    pub(super) fn on_producer_id(&mut self, cx: &mut Context<'_>, id: i64) {
        self.entries.offer_id(id);
        let first = self.parked.iter().find(|parked| parked.cause == NEEDS_ID);
        if let Some(ticket) = first.map(|parked| parked.ticket).filter(|_| !self.is_frozen) {
            self.resume(cx, |parked| parked.ticket == ticket);
        }
    }

    pub(super) fn on_marker(&mut self, now: Now, delivery: Delivery, is_written: bool) {
        self.markers.settle(now, delivery, is_written);
    }

    pub(super) fn on_metadata(&mut self) {
        self.markers.on_metadata();
    }

    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        if let Some(loader) = &self.loader {
            return loader.next_wake();
        }
        let decisions = [
            self.markers.has_completed().then_some(MonoTime::ZERO),
            self.timers.next_wake(),
            self.parked.front().map(|parked| parked.deadline),
        ];
        let wakes = [
            self.log.next_wake(),
            self.markers.next_wake(),
            decisions.into_iter().flatten().min().filter(|_| !self.is_frozen),
            self.held
                .front()
                .filter(|_| !self.is_stalled)
                .map(|held| held.deadline),
        ];
        wakes.into_iter().flatten().min()
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) {
        let (now, term) = (cx.now, self.term);
        if let Some(loader) = &mut self.loader {
            return cx.out.push(Output::Log(term, loader.next_read()));
        }
        if self
            .held
            .front()
            .is_some_and(|held| held.deadline <= now.instant())
        {
            self.stall(WireError::RequestTimedOut, cx.out);
        }
        let calls = (self.markers).poll(now, cx.metadata, self.trusts_metadata_at <= now.instant());
        cx.out.extend(
            calls
                .into_iter()
                .map(|(delivery, call)| Output::Marker(term, delivery, call)),
        );
        if !self.is_frozen {
            self.complete_transactions(cx);
            self.fire_timers(cx);
        }
        let batch = self.log.next_batch(now, now.wall_ms, BATCH_BYTES);
        cx.out
            .extend(batch.map(|batch| Output::Log(term, LogOperation::Append(batch))));
    }

    fn complete_transactions(&mut self, cx: &mut Context<'_>) {
        let completed = self.markers.take_completed();
        for id in &completed {
            if self.entries.complete(id) {
                self.timers.set(
                    &self.entries.shared(id),
                    Some(cx.now.instant().after_ms(COMPLETION_DELAY_MS)),
                );
            }
        }
        let completed = BTreeSet::from_iter(completed);
        if !completed.is_empty() {
            self.resume(cx, |parked| completed.contains(parked.request.transactional_id()));
        }
    }

    fn fire_timers(&mut self, cx: &mut Context<'_>) {
        let late = self
            .parked
            .partition_point(|parked| parked.deadline <= cx.now.instant());
        cx.out
            .extend((self.parked.drain(..late)).map(|it| Output::Respond(it.ticket, Err(it.cause))));
        while let Some(id) = self.timers.pop_due(cx.now) {
            match self.entries.get_mut(&id) {
                Some(entry) if entry.state == State::Ongoing => {
                    tracing::info!(transactional_id = ?id, timeout_ms = entry.timeout_ms, "aborting a transaction that timed out");
                    entry.time_out();
                    self.store(cx, &id, None);
                }
                Some(entry) if entry.is_changed() => self.store(cx, &id, None),
                _ => {
                    self.entries.remove(&id);
                    self.log.push(vec![record(&id.to_string(), None)], BATCH_BYTES);
                }
            }
        }
    }

    fn stall(&mut self, error: WireError, out: &mut Vec<Output>) {
        if !std::mem::replace(&mut self.is_stalled, true) {
            let partition = self.term.partition.index;
            tracing::warn!(partition, %error, "cannot write to __transaction_state; transactions wait until it works");
            self.fail_waiting(UNAVAILABLE, out);
        }
    }

    pub(super) fn complete(&mut self, cx: &mut Context<'_>, result: LogResult) {
        match (&mut self.loader, result) {
            (Some(loader), result) => {
                if loader.complete(cx.now, result, &mut self.entries) {
                    self.resume_after_load(cx);
                }
            }
            (None, LogResult::Appended) => {
                self.log.appended();
                self.is_stalled = false;
                self.release(cx);
            }
            // The log will never take it: go back to what the log has.
            (None, LogResult::Failed(error @ WireError::MessageTooLarge)) => {
                self.stall(error, cx.out);
                *self = StatePartition {
                    entries: self.entries.emptied(),
                    ..StatePartition::new(self.term, self.entries.usage().budget())
                };
            }
            (None, LogResult::Failed(error)) => {
                self.log.refused(cx.now);
                self.stall(error, cx.out);
            }
            (None, LogResult::Read { .. } | LogResult::Preloaded { .. }) => {}
        }
    }

    fn resume_after_load(&mut self, cx: &Context<'_>) {
        self.loader = None;
        self.trusts_metadata_at = cx.now.instant().after_ms(METADATA_LAG_MS);
        let left =
            |total: u64, since: i64| total.saturating_sub(millis(cx.earliest_ms.saturating_sub(since)));
        let (expiry, mut decided) = (cx.config.id_expiration_ms, Vec::new());
        for (id, entry) in self.entries.iter() {
            decided.extend(
                entry
                    .previous()
                    .map(|decision| (id.to_string(), decision.clone())),
            );
            let wait_ms = match entry.state {
                State::Ongoing => left(millis(entry.timeout_ms.into()), entry.started_ms),
                state if state.is_idle() => {
                    left(expiry, entry.updated_ms).max(expiry.min(MIN_EXPIRY_AFTER_LOAD_MS))
                }
                _ => {
                    decided.push((id.to_string(), entry.decision()));
                    continue;
                }
            };
            self.timers.set(id, Some(cx.now.instant().after_ms(wait_ms)));
        }
        for (id, mut decision) in decided {
            if Canary::LoadSkipsMarkers.is_on() {
                decision.partitions.clear();
            }
            self.write_markers(id, decision);
        }
    }
}
