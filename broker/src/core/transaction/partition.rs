//! The transactional ids of one partition of the transactions topic: loading, timers, and what waits for the log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringfence_engine::batch::{self, BatchHeader};
use ringfence_engine::types::{Now, PartitionId};

use super::entry::{Entry, NEEDS_ID, State};
use super::markers::{Delivery, Markers};
use super::records::{decode_key, record};
use super::{Output, Stamp, TransactionRequest, TransactionResponse, TransactionResult, UNAVAILABLE};
use crate::canary::Mutant;
use crate::core::coordinator::{
    Loader, LogOperation, LogResult, LogWriter, Position, Producer, RecordError, Replay, Term, Ticket, Value,
};
use crate::core::metadata_cache::MetadataCache;
use crate::protocol::error::WireError;
use crate::protocol::group_error::GroupError;
use crate::protocol::kafka::transactions::{DescribedTransaction, ListedTransaction};
use crate::protocol::native::transaction::AdmissionRequest;
use crate::settings::{TRANSACTIONS_TOPIC, TransactionConfig};

/// Transactional ids of one partition.
const MAX_IDS: usize = 100_000;
const TOO_MANY_IDS: GroupError = GroupError::INVALID_REQUEST.because(
    "the coordinator has too many transactional ids; reuse them, or lower transactional.id.expiration.ms",
);
/// Records share a batch up to this size, which the smallest journal takes.
const BATCH_BYTES: usize = 32 << 10;
/// How long a request waits for the markers of the previous transaction, before its client has to repeat it.
const PARK_MS: u64 = 200;
/// How long a response waits for the log.
const COMMIT_TIMEOUT_MS: u64 = 5_000;
/// A new coordinator may not have heard of a topic for this long.
const METADATA_LAG_MS: u64 = 5_000;
/// No id expires sooner after a failover, because the stored times are from another clock.
const MIN_EXPIRY_AFTER_LOAD_MS: u64 = 3_600_000;

/// What an event may use and cause.
pub(super) struct Context<'a> {
    pub(super) now: Now,
    pub(super) metadata: &'a MetadataCache,
    pub(super) config: TransactionConfig,
    pub(super) spare_ids: &'a mut Vec<i64>,
    pub(super) out: &'a mut Vec<Output>,
}

/// What happens once the log is committed up to a position.
#[derive(Debug)]
enum Effect {
    Respond(Ticket, TransactionResult),
    WriteMarkers(String),
}

#[derive(Debug)]
struct Held {
    position: Position,
    deadline: u64,
    effect: Effect,
}

#[derive(Debug)]
struct Parked {
    deadline: u64,
    ticket: Ticket,
    request: TransactionRequest,
    cause: GroupError,
}

#[derive(Debug, Default)]
struct Entries(BTreeMap<String, Entry>);

impl Replay for Entries {
    const TOPIC: &str = TRANSACTIONS_TOPIC;

    fn clear(&mut self) {
        self.0.clear();
    }

    fn replay(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), RecordError> {
        // A client may add any partition to its transaction, even one that it cannot write to.
        for found in batch::records(batch)?.filter(|_| !header.is_marker()) {
            let found = found?;
            let id = decode_key(found.key.unwrap_or_default())?;
            match found.value {
                Some(value) => self.0.insert(id, Entry::restore(Value::decode(value)?)?),
                None => self.0.remove(&id),
            };
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), RecordError> {
        Ok(())
    }
}

/// One deadline per transactional id: the timeout of its transaction, or its expiry.
#[derive(Debug, Default)]
struct Timers {
    by_id: BTreeMap<String, u64>,
    by_time: BTreeSet<(u64, String)>,
}

impl Timers {
    fn set(&mut self, id: &str, deadline: Option<u64>) {
        if let Some((id, old)) = self.by_id.remove_entry(id) {
            self.by_time.remove(&(old, id));
        }
        if let Some(deadline) = deadline {
            self.by_id.insert(id.to_owned(), deadline);
            self.by_time.insert((deadline, id.to_owned()));
        }
    }

    fn pop_due(&mut self, now: Now) -> Option<String> {
        let (_, id) = self.by_time.first().filter(|(at, _)| *at <= now.mono)?.clone();
        self.set(&id, None);
        Some(id)
    }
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
    timers: Timers,
    markers: Markers,
    stamp: Stamp,
    trusts_metadata_at: u64,
}

fn millis(value: i64) -> u64 {
    u64::try_from(value).unwrap_or(0)
}

impl TransactionRequest {
    fn transactional_id(&self) -> &str {
        match self {
            TransactionRequest::Init { id, .. }
            | TransactionRequest::Add { id, .. }
            | TransactionRequest::End { id, .. }
            | TransactionRequest::Describe(id) => id,
            TransactionRequest::Admit(admission) => &admission.transactional_id,
            TransactionRequest::List | TransactionRequest::Marker(_) => "",
        }
    }
}

impl StatePartition {
    pub(super) fn new(term: Term) -> StatePartition {
        StatePartition {
            term,
            loader: Some(Loader::new(term.partition)),
            entries: Entries::default(),
            log: LogWriter::default(),
            held: VecDeque::new(),
            parked: VecDeque::new(),
            is_stalled: false,
            timers: Timers::default(),
            markers: Markers::default(),
            stamp: Stamp {
                coordinator_epoch: term.epoch.0.cast_signed(),
                count: 0,
            },
            trusts_metadata_at: u64::MAX,
        }
    }

    pub(super) fn term(&self) -> Term {
        self.term
    }

    pub(super) fn open_transactions(&self) -> usize {
        self.entries.0.values().filter(|it| !it.state.is_idle()).count()
    }

    /// Fails every request that waits. Decisions stay, and take effect once the log has them.
    pub(super) fn fail_waiting(&mut self, error: GroupError, out: &mut Vec<Output>) {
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
        self.attempt(cx, ticket, request, cx.now.after_ms(PARK_MS));
        self.release(cx);
    }

    fn attempt(&mut self, cx: &mut Context<'_>, ticket: Ticket, request: TransactionRequest, deadline: u64) {
        if self.loader.is_some() || self.is_stalled {
            let error = if self.is_stalled {
                UNAVAILABLE
            } else {
                GroupError::LOAD_IN_PROGRESS
            };
            return cx.out.push(Output::Respond(ticket, Err(error)));
        }
        let id = request.transactional_id();
        let before = self.entries.0.get(id).map(|entry| entry.state);
        let result = self.apply(cx, &request);
        self.store(cx, id, before);
        match result {
            Err(cause @ (GroupError::CONCURRENT_TRANSACTIONS | NEEDS_ID)) => {
                cx.out
                    .extend((cause == NEEDS_ID).then_some(Output::WantProducerId));
                let at = self.parked.partition_point(|other| other.deadline <= deadline);
                let parked = Parked {
                    deadline,
                    ticket,
                    request,
                    cause,
                };
                self.parked.insert(at, parked);
            }
            result => self.hold(cx.now, Effect::Respond(ticket, result)),
        }
    }

    fn apply(&mut self, cx: &mut Context<'_>, request: &TransactionRequest) -> TransactionResult {
        use TransactionResponse::{Done, Producer};
        match *request {
            TransactionRequest::Init {
                ref id,
                timeout_ms,
                current,
            } => self.init(cx, id, timeout_ms, current).map(Producer),
            TransactionRequest::Add {
                ref id,
                producer,
                ref partitions,
            } => self
                .entry(id)?
                .add(producer, partitions, cx.now.wall_ms)
                .map(|()| Done),
            TransactionRequest::Admit(ref admission) => self.admit(cx, admission),
            TransactionRequest::End {
                ref id,
                producer,
                is_commit,
                bumps_epoch,
            } => match bumps_epoch {
                true => self.entry(id)?.end_epoch(producer, is_commit, cx.spare_ids),
                false => self.entry(id)?.end(producer, is_commit),
            }
            .map(Producer),
            TransactionRequest::Describe(ref id) => self.describe(id),
            TransactionRequest::List => Ok(self.list(cx.now)),
            TransactionRequest::Marker(_) => Err(GroupError::INVALID_REQUEST),
        }
    }

    fn entry(&mut self, id: &str) -> Result<&mut Entry, GroupError> {
        (self.entries.0.get_mut(id)).ok_or(GroupError::INVALID_PRODUCER_ID_MAPPING)
    }

    fn init(
        &mut self,
        cx: &mut Context<'_>,
        id: &str,
        timeout_ms: i32,
        current: Option<Producer>,
    ) -> Result<Producer, GroupError> {
        if let Some(entry) = self.entries.0.get_mut(id) {
            return entry.init(timeout_ms, current, cx.spare_ids);
        }
        TOO_MANY_IDS.unless(self.entries.0.len() < MAX_IDS)?;
        let entry = Entry::new(cx.spare_ids.pop().ok_or(NEEDS_ID)?, timeout_ms);
        Ok(self.entries.0.entry(id.to_owned()).or_insert(entry).producer)
    }

    fn admit(&mut self, cx: &Context<'_>, admission: &AdmissionRequest) -> TransactionResult {
        let at = PartitionId {
            topic: admission.topic,
            index: admission.index.cast_unsigned(),
        };
        // If this broker did not know the partition, it would skip the marker as for a deleted one.
        let topic = cx.metadata.partition(at).and(cx.metadata.topic(at.topic));
        let partition = (topic.ok_or(UNAVAILABLE)?.name.clone(), admission.index);
        let producer = Producer {
            id: admission.producer_id,
            epoch: admission.producer_epoch,
        };
        let entry = self.entry(&admission.transactional_id)?;
        match admission.adds {
            true => entry.add(producer, &[partition], cx.now.wall_ms)?,
            false => entry.verify(producer, &partition)?,
        }
        Ok(TransactionResponse::Admitted(self.stamp))
    }

    fn describe(&self, id: &str) -> TransactionResult {
        let entry = (self.entries.0.get(id)).ok_or(GroupError::TRANSACTIONAL_ID_NOT_FOUND)?;
        Ok(TransactionResponse::Described(DescribedTransaction {
            error: 0,
            transactional_id: id.to_owned(),
            state: format!("{:?}", entry.state),
            timeout_ms: entry.timeout_ms,
            started_ms: entry.started_ms,
            producer_id: entry.producer.id,
            producer_epoch: entry.producer.epoch,
            topics: entry.topics(),
        }))
    }

    fn list(&self, now: Now) -> TransactionResponse {
        let listed = self.entries.0.iter().map(|(id, entry)| {
            let listed = ListedTransaction {
                transactional_id: id.clone(),
                producer_id: entry.producer.id,
                state: format!("{:?}", entry.state),
            };
            (listed, now.wall_ms.saturating_sub(entry.started_ms))
        });
        TransactionResponse::Listed(listed.collect())
    }

    /// Writes an entry if it has changed, and starts what its new state calls for.
    fn store(&mut self, cx: &Context<'_>, id: &str, before: Option<State>) {
        let Some(entry) = self.entries.0.get_mut(id) else {
            return;
        };
        let Some(value) = entry.take_change(cx.now.wall_ms) else {
            return;
        };
        self.log
            .push(vec![record(&id.to_owned(), Some(&value))], BATCH_BYTES);
        match entry.state {
            State::Ongoing if before == Some(State::Ongoing) => {}
            State::Ongoing => {
                (self.timers).set(id, Some(cx.now.after_ms(millis(entry.timeout_ms.into()))));
            }
            State::PrepareCommit | State::PrepareAbort => {
                self.timers.set(id, None);
                self.hold(cx.now, Effect::WriteMarkers(id.to_owned()));
            }
            _ => (self.timers).set(id, Some(cx.now.after_ms(cx.config.id_expiration_ms))),
        }
    }

    fn hold(&mut self, now: Now, effect: Effect) {
        self.held.push_back(Held {
            position: self.log.pushed(),
            deadline: now.after_ms(COMMIT_TIMEOUT_MS),
            effect,
        });
    }

    fn release(&mut self, cx: &mut Context<'_>) {
        let is_ready = |held: &&Held| {
            self.log.is_committed(held.position) || Mutant::TransactionActsBeforeCommit.is_on()
        };
        let ready = self.held.iter().take_while(is_ready).count();
        for held in self.held.drain(..ready).collect::<Vec<_>>() {
            match held.effect {
                Effect::Respond(ticket, result) => cx.out.push(Output::Respond(ticket, result)),
                Effect::WriteMarkers(id) => self.write_markers(id),
            }
        }
    }

    /// The decision gets a stamp above all earlier admissions, and below all later ones.
    fn write_markers(&mut self, id: String) {
        let decided = Stamp {
            count: self.stamp.count + 1,
            ..self.stamp
        };
        self.stamp.count += 2;
        if let Some(entry) = self.entries.0.get(&id) {
            self.markers.begin(id, entry, decided);
        }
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

    /// Repeats one request that waits for a producer id, and returns whether there was one.
    pub(super) fn on_producer_id(&mut self, cx: &mut Context<'_>) -> bool {
        let first = self.parked.iter().find(|parked| parked.cause == NEEDS_ID);
        let Some(ticket) = first.map(|parked| parked.ticket) else {
            return false;
        };
        self.resume(cx, |parked| parked.ticket == ticket);
        true
    }

    pub(super) fn on_marker(&mut self, now: Now, delivery: Delivery, is_written: bool) {
        self.markers.settle(now, delivery, is_written);
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        if let Some(loader) = &self.loader {
            return loader.next_wake();
        }
        let wakes = [
            self.log.next_wake(),
            self.markers.next_wake(),
            self.timers.by_time.first().map(|(at, _)| *at),
            self.parked.front().map(|parked| parked.deadline),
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
        if self.held.front().is_some_and(|held| held.deadline <= now.mono) {
            self.stall(WireError::RequestTimedOut, cx.out);
        }
        let calls = (self.markers).poll(now, cx.metadata, self.trusts_metadata_at <= now.mono);
        cx.out.extend(
            calls
                .into_iter()
                .map(|(delivery, call)| Output::Marker(term, delivery, call)),
        );
        self.complete_transactions(cx);
        self.fire_timers(cx);
        let batch = self.log.next_batch(now, now.wall_ms, BATCH_BYTES);
        cx.out
            .extend(batch.map(|batch| Output::Log(term, LogOperation::Append(batch))));
    }

    fn complete_transactions(&mut self, cx: &mut Context<'_>) {
        let completed: BTreeSet<String> = self.markers.take_completed().into_iter().collect();
        for id in &completed {
            self.entries.0.get_mut(id).into_iter().for_each(Entry::complete);
            self.store(cx, id, None);
        }
        if !completed.is_empty() {
            self.resume(cx, |parked| completed.contains(parked.request.transactional_id()));
        }
    }

    fn fire_timers(&mut self, cx: &mut Context<'_>) {
        let late = self
            .parked
            .partition_point(|parked| parked.deadline <= cx.now.mono);
        cx.out
            .extend((self.parked.drain(..late)).map(|it| Output::Respond(it.ticket, Err(it.cause))));
        while let Some(id) = self.timers.pop_due(cx.now) {
            match self.entries.0.get_mut(&id) {
                Some(entry) if entry.state == State::Ongoing => {
                    tracing::info!(transactional_id = ?id, timeout_ms = entry.timeout_ms, "aborting a transaction that timed out");
                    entry.time_out();
                    self.store(cx, &id, None);
                }
                _ => {
                    self.entries.0.remove(&id);
                    self.log.push(vec![record(&id, None)], BATCH_BYTES);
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
                    stamp: self.stamp,
                    ..StatePartition::new(self.term)
                };
            }
            (None, LogResult::Failed(error)) => {
                self.log.refused(cx.now);
                self.stall(error, cx.out);
            }
            (None, LogResult::Read { .. }) => {}
        }
    }

    fn resume_after_load(&mut self, cx: &Context<'_>) {
        self.loader = None;
        self.trusts_metadata_at = cx.now.after_ms(METADATA_LAG_MS);
        let left =
            |total: u64, since: i64| total.saturating_sub(millis(cx.now.wall_ms.saturating_sub(since)));
        let (expiry, mut decided) = (cx.config.id_expiration_ms, Vec::new());
        for (id, entry) in &self.entries.0 {
            let wait_ms = match entry.state {
                State::Ongoing => left(millis(entry.timeout_ms.into()), entry.started_ms),
                state if state.is_idle() => {
                    left(expiry, entry.updated_ms).max(expiry.min(MIN_EXPIRY_AFTER_LOAD_MS))
                }
                _ => {
                    decided.push(id.clone());
                    continue;
                }
            };
            self.timers.set(id, Some(cx.now.after_ms(wait_ms)));
        }
        decided.into_iter().for_each(|id| self.write_markers(id));
    }
}
