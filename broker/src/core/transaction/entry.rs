//! The stored state of one transactional id, and Kafka's rules for changing it.

use std::collections::BTreeSet;

use super::records::TransactionValue;
use super::request::NamedPartition;
use crate::core::coordinator::{Producer, RecordError};
use crate::protocol::group_error::GroupError;
use crate::protocol::kafka::transactions::TxnTopic;

/// Partitions of one transaction, and the bytes of their topics' names. Every change stores all of them.
const MAX_PARTITIONS: usize = 10_000;
const MAX_NAME_BYTES: usize = 256 << 10;
const TOO_LARGE: GroupError = GroupError::INVALID_REQUEST
    .because("a transaction has at most 10000 partitions and 256 KiB of topic names; split it");
/// The request is repeated once the coordinator has a new producer id.
pub(super) const NEEDS_ID: GroupError =
    GroupError::LOAD_IN_PROGRESS.because("no producer id is available; retry");
/// The last epoch that a producer gets. The one above is kept for fencing it.
const LAST_EPOCH: i16 = i16::MAX - 1;

/// The numbers are Kafka's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Empty,
    Ongoing,
    PrepareCommit,
    PrepareAbort,
    CompleteCommit,
    CompleteAbort,
}

impl State {
    pub(super) const ALL: [State; 6] = [
        State::Empty,
        State::Ongoing,
        State::PrepareCommit,
        State::PrepareAbort,
        State::CompleteCommit,
        State::CompleteAbort,
    ];

    /// Whether the transaction is decided, and its markers are being written.
    pub(super) fn is_ending(self) -> bool {
        matches!(self, State::PrepareCommit | State::PrepareAbort)
    }

    pub(super) fn is_idle(self) -> bool {
        self != State::Ongoing && !self.is_ending()
    }

    /// Whether the last transaction was committed; `None` if none is decided.
    pub(super) fn outcome(self) -> Option<bool> {
        match self {
            State::Empty | State::Ongoing => None,
            State::PrepareCommit | State::CompleteCommit => Some(true),
            State::PrepareAbort | State::CompleteAbort => Some(false),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) producer: Producer,
    pub(super) state: State,
    pub(super) timeout_ms: i32,
    pub(super) partitions: BTreeSet<NamedPartition>,
    /// -1 before the first transaction of a producer.
    pub(super) started_ms: i64,
    pub(super) updated_ms: i64,
    /// The ids before and after the one whose epochs ran out.
    previous_id: Option<i64>,
    next_id: Option<i64>,
    /// The epoch that may still obtain the current one, because no other instance has started since. Not stored.
    last_epoch: Option<i16>,
    bumps_epoch: bool,
    /// It differs from the last record.
    is_changed: bool,
}

impl Entry {
    pub(super) fn new(producer_id: i64, timeout_ms: i32) -> Entry {
        Entry {
            producer: Producer {
                id: producer_id,
                epoch: 0,
            },
            state: State::Empty,
            timeout_ms,
            partitions: BTreeSet::new(),
            started_ms: -1,
            updated_ms: -1,
            previous_id: None,
            next_id: None,
            last_epoch: None,
            bumps_epoch: false,
            is_changed: true,
        }
    }

    pub(super) fn restore(value: TransactionValue) -> Result<Entry, RecordError> {
        let state = State::ALL.into_iter().find(|state| *state as i8 == value.state);
        let partitions =
            value.topics.into_iter().flatten().flat_map(|topic| {
                (topic.partitions.into_iter()).map(move |index| (topic.name.clone(), index))
            });
        Ok(Entry {
            producer: Producer {
                id: value.producer_id,
                epoch: value.producer_epoch,
            },
            state: state.ok_or(RecordError::Unknown(value.state.into()))?,
            timeout_ms: value.timeout_ms,
            partitions: partitions.collect(),
            started_ms: value.started_ms,
            updated_ms: value.updated_ms,
            previous_id: value.previous_producer_id,
            next_id: value.next_producer_id,
            last_epoch: None,
            bumps_epoch: value.transaction_version == Some(2),
            is_changed: false,
        })
    }

    /// The record to store, if anything has changed.
    pub(super) fn take_change(&mut self, now_ms: i64) -> Option<TransactionValue> {
        std::mem::take(&mut self.is_changed).then(|| {
            self.updated_ms = now_ms;
            TransactionValue {
                producer_id: self.producer.id,
                producer_epoch: self.producer.epoch,
                timeout_ms: self.timeout_ms,
                state: self.state as i8,
                topics: (self.state != State::Empty).then(|| self.topics()),
                updated_ms: now_ms,
                started_ms: self.started_ms,
                previous_producer_id: self.previous_id,
                next_producer_id: self.next_id,
                transaction_version: self.bumps_epoch.then_some(2),
            }
        })
    }

    pub(super) fn topics(&self) -> Vec<TxnTopic> {
        let mut topics: Vec<TxnTopic> = Vec::new();
        for (name, index) in &self.partitions {
            match topics.last_mut() {
                Some(topic) if topic.name == *name => topic.partitions.push(*index),
                _ => topics.push(TxnTopic {
                    name: name.clone(),
                    partitions: vec![*index],
                }),
            }
        }
        topics
    }

    fn enter(&mut self, state: State) {
        (self.state, self.is_changed) = (state, true);
    }

    /// Starts a new epoch. An open transaction is aborted first, and the request must then be repeated.
    pub(super) fn init(
        &mut self,
        timeout_ms: i32,
        current: Option<Producer>,
        spare_ids: &mut Vec<i64>,
    ) -> Result<Producer, GroupError> {
        let is_retry = current.is_some_and(|own| {
            (own.id == self.producer.id && Some(own.epoch) == self.last_epoch) || self.has_replaced(own)
        });
        GroupError::PRODUCER_FENCED.unless(is_retry || current.is_none_or(|own| own == self.producer))?;
        if self.state == State::Ongoing {
            self.fence();
            self.last_epoch = current.map(|own| own.epoch);
        }
        GroupError::CONCURRENT_TRANSACTIONS.unless(!self.state.is_ending())?;
        if self.producer.epoch >= LAST_EPOCH {
            self.replace_id(spare_ids.pop().ok_or(NEEDS_ID)?);
        } else if !is_retry {
            self.producer.epoch += 1;
        }
        self.last_epoch = current
            .filter(|own| own.id == self.producer.id)
            .map(|own| own.epoch);
        (self.timeout_ms, self.started_ms) = (timeout_ms, -1);
        self.enter(State::Empty);
        Ok(self.producer)
    }

    /// Whether the current id is unused, and follows this producer's last epoch.
    fn has_replaced(&self, producer: Producer) -> bool {
        Some(producer.id) == self.previous_id && producer.epoch >= LAST_EPOCH && self.producer.epoch == 0
    }

    fn replace_id(&mut self, id: i64) {
        self.previous_id = Some(self.producer.id);
        self.producer = Producer { id, epoch: 0 };
    }

    /// Aborts a transaction that has timed out. Its producer may start a new epoch (KIP-588).
    pub(super) fn time_out(&mut self) {
        self.last_epoch = Some(self.producer.epoch);
        self.fence();
    }

    fn fence(&mut self) {
        self.producer.epoch = self.producer.epoch.saturating_add(1);
        self.enter(State::PrepareAbort);
    }

    fn check(&self, producer: Producer) -> Result<(), GroupError> {
        // The successor of an id whose epochs ran out is already in use.
        GroupError::CONCURRENT_TRANSACTIONS.unless(self.next_id != Some(producer.id))?;
        GroupError::INVALID_PRODUCER_ID_MAPPING.unless(producer.id == self.producer.id)?;
        GroupError::PRODUCER_FENCED
            .unless(producer.epoch == self.producer.epoch && producer.epoch <= LAST_EPOCH)?;
        GroupError::CONCURRENT_TRANSACTIONS.unless(!self.state.is_ending())
    }

    /// Checks that a partition is part of the producer's open transaction.
    pub(super) fn verify(&self, producer: Producer, partition: &NamedPartition) -> Result<(), GroupError> {
        self.check(producer)?;
        GroupError::TRANSACTION_ABORTABLE.unless(self.partitions.contains(partition))
    }

    /// Adds partitions, and begins a transaction if none is open.
    pub(super) fn add(
        &mut self,
        producer: Producer,
        partitions: &[NamedPartition],
        now_ms: i64,
    ) -> Result<(), GroupError> {
        self.check(producer)?;
        if self.state == State::Ongoing && partitions.iter().all(|at| self.partitions.contains(at)) {
            return Ok(());
        }
        let all: BTreeSet<&NamedPartition> = self.partitions.iter().chain(partitions).collect();
        let names: BTreeSet<&str> = all.iter().map(|(name, _)| &**name).collect();
        let name_bytes: usize = names.iter().map(|name| name.len()).sum();
        TOO_LARGE.unless(all.len() <= MAX_PARTITIONS && name_bytes <= MAX_NAME_BYTES)?;
        self.partitions.extend(partitions.iter().cloned());
        if self.state != State::Ongoing {
            (self.started_ms, self.last_epoch) = (now_ms, None);
        }
        self.enter(State::Ongoing);
        Ok(())
    }

    /// Decides the transaction. Its producer keeps its epoch.
    pub(super) fn end(&mut self, producer: Producer, is_commit: bool) -> Result<Producer, GroupError> {
        GroupError::INVALID_PRODUCER_ID_MAPPING.unless(producer.id == self.producer.id)?;
        GroupError::PRODUCER_FENCED.unless(producer.epoch == self.producer.epoch)?;
        match self.state {
            State::Ongoing => self.decide(is_commit, false),
            state => GroupError::INVALID_TXN_STATE.unless(state.outcome() == Some(is_commit))?,
        }
        Ok(self.producer)
    }

    /// Decides the transaction, and returns the producer's next epoch.
    pub(super) fn end_epoch(
        &mut self,
        producer: Producer,
        is_commit: bool,
        spare_ids: &mut Vec<i64>,
    ) -> Result<Producer, GroupError> {
        let is_previous =
            producer.id == self.producer.id && producer.epoch.checked_add(1) == Some(self.producer.epoch);
        match self.state.outcome() {
            Some(outcome) if is_previous || self.has_replaced(producer) => {
                // The coordinator has aborted what the producer wants to commit.
                GroupError::PRODUCER_FENCED.unless(outcome || !is_commit)?;
                GroupError::INVALID_TXN_STATE.unless(outcome == is_commit)?;
                return Ok(self.successor());
            }
            _ => self.check(producer)?,
        }
        // A producer that does not know whether its first batch arrived aborts a transaction that never began.
        GroupError::INVALID_TXN_STATE.unless(self.state == State::Ongoing || !is_commit)?;
        if producer.epoch == LAST_EPOCH {
            self.next_id = Some(spare_ids.pop().ok_or(NEEDS_ID)?);
        }
        self.producer.epoch += 1;
        self.last_epoch = Some(producer.epoch);
        self.decide(is_commit, true);
        Ok(self.successor())
    }

    fn successor(&self) -> Producer {
        self.next_id.map_or(self.producer, |id| Producer { id, epoch: 0 })
    }

    fn decide(&mut self, is_commit: bool, bumps_epoch: bool) {
        self.bumps_epoch = bumps_epoch;
        self.enter(match is_commit {
            true => State::PrepareCommit,
            false => State::PrepareAbort,
        });
    }

    /// Called when all markers are committed.
    pub(super) fn complete(&mut self) {
        self.partitions.clear();
        if let Some(id) = self.next_id.take() {
            self.replace_id(id);
            self.last_epoch = None;
        }
        self.enter(match self.state {
            State::PrepareCommit => State::CompleteCommit,
            _ => State::CompleteAbort,
        });
    }
}
