//! The stored state of one transactional id, and Kafka's rules for changing it.

#[cfg(any(test, feature = "sim"))]
mod invariants;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use ringfence_protocol::kafka::transactions::TxnTopic;
use ringfence_protocol::native::transaction::MarkerRequest;

use super::records::{PreviousValue, TransactionValue};
use super::request::NamedPartition;
use crate::coordinator::{Position, Producer, RecordError};
use crate::{Canary, GroupError};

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

/// What a decision did to the producer's epoch. The numbers are Kafka's transaction versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    KeepsEpoch = 1,
    BumpsEpoch = 2,
}

/// Whether the next transaction may begin while the markers of this one are being written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Overlap {
    Never,
    OnceDecisionIsCommitted,
    Now,
}

/// A decided transaction whose markers are not all committed.
#[derive(Debug, Clone)]
pub(super) struct Decision {
    /// Without leader epoch and stamp.
    pub(super) marker: MarkerRequest,
    pub(super) partitions: BTreeSet<NamedPartition>,
}

impl Decision {
    fn restore(producer_id: i64, value: PreviousValue) -> Decision {
        let marker = MarkerRequest {
            producer_id,
            producer_epoch: value.batch_epoch.saturating_add(1),
            is_commit: value.is_commit,
            batch_epoch: value.batch_epoch,
            ..MarkerRequest::default()
        };
        Decision {
            marker,
            partitions: flatten(value.topics),
        }
    }

    fn value(&self) -> PreviousValue {
        PreviousValue {
            batch_epoch: self.marker.batch_epoch,
            is_commit: self.marker.is_commit,
            topics: by_topic(&self.partitions),
        }
    }
}

/// What becomes of a transaction that is open in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Ongoing,
    /// Its registration was lost, but its producer may still repeat the write and commit.
    Unregistered,
    MarkerOwed {
        is_commit: bool,
    },
    /// No marker will come.
    Orphaned {
        is_commit: bool,
    },
}

fn flatten(topics: Vec<TxnTopic>) -> BTreeSet<NamedPartition> {
    let named =
        |topic: TxnTopic| (topic.partitions.into_iter()).map(move |index| (topic.name.clone(), index));
    topics.into_iter().flat_map(named).collect()
}

fn by_topic(partitions: &BTreeSet<NamedPartition>) -> Vec<TxnTopic> {
    let mut topics: Vec<TxnTopic> = Vec::new();
    for (name, index) in partitions {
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

#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) producer: Producer,
    pub(super) state: State,
    pub(super) timeout_ms: i32,
    pub(super) partitions: BTreeSet<NamedPartition>,
    /// -1 before the first transaction of a producer.
    pub(super) started_ms: i64,
    pub(super) updated_ms: i64,
    /// The id whose epochs ran out, while its producer may still ask for the current one.
    previous_id: Option<i64>,
    /// The id that takes over when the markers of the last epoch are committed.
    next_id: Option<i64>,
    /// The epoch that may still obtain the current one, because no other instance has started since.
    last_epoch: Option<i16>,
    /// Of the last decision since InitProducerId.
    ending: Option<Ending>,
    /// Not stored.
    overlap: Overlap,
    previous: Option<Decision>,
    /// Where its last record is in the log.
    pub(super) stored_at: Position,
    /// It differs from the last record.
    is_changed: bool,
}

impl Entry {
    pub(super) fn new(producer: Producer, timeout_ms: i32) -> Entry {
        Entry {
            producer,
            state: State::Empty,
            timeout_ms,
            partitions: BTreeSet::new(),
            started_ms: -1,
            updated_ms: -1,
            previous_id: None,
            next_id: None,
            last_epoch: None,
            ending: None,
            overlap: Overlap::Never,
            previous: None,
            stored_at: Position::default(),
            is_changed: true,
        }
    }

    pub(super) fn restore(value: TransactionValue) -> Result<Entry, RecordError> {
        let state = State::ALL.into_iter().find(|state| *state as i8 == value.state);
        let mut endings = [Ending::KeepsEpoch, Ending::BumpsEpoch].into_iter();
        Ok(Entry {
            producer: Producer {
                id: value.producer_id,
                epoch: value.producer_epoch,
            },
            state: state.ok_or(RecordError::Unknown(value.state.into()))?,
            timeout_ms: value.timeout_ms,
            partitions: flatten(value.topics.unwrap_or_default()),
            started_ms: value.started_ms,
            updated_ms: value.updated_ms,
            previous_id: value.previous_producer_id,
            next_id: value.next_producer_id,
            last_epoch: value.last_producer_epoch,
            ending: endings.find(|it| value.transaction_version == Some(*it as i16)),
            overlap: Overlap::Never,
            previous: value.previous.map(|it| Decision::restore(value.producer_id, it)),
            stored_at: Position::default(),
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
                transaction_version: self.ending.map(|ending| ending as i16),
                last_producer_epoch: self.last_epoch,
                previous: self.previous.as_ref().map(Decision::value),
            }
        })
    }

    pub(super) fn topics(&self) -> Vec<TxnTopic> {
        by_topic(&self.partitions)
    }

    pub(super) fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// The ids under which its producer may write.
    pub(super) fn producer_ids(&self) -> [i64; 2] {
        [self.producer.id, self.successor().id]
    }

    /// Whether an earlier transaction had the current epoch, so that a leader cannot tell the two apart.
    pub(super) fn reuses_epoch(&self) -> bool {
        self.ending == Some(Ending::KeepsEpoch)
    }

    pub(super) fn previous(&self) -> Option<&Decision> {
        self.previous.as_ref()
    }

    /// The epoch of the batches of the open transaction, or else of the last one.
    fn batch_epoch(&self) -> i16 {
        let is_bumped = self.state.outcome().is_some() && self.ending == Some(Ending::BumpsEpoch);
        self.producer.epoch - i16::from(is_bumped)
    }

    pub(super) fn decision(&self) -> Decision {
        let marker = MarkerRequest {
            producer_id: self.producer.id,
            producer_epoch: self.producer.epoch,
            is_commit: self.state == State::PrepareCommit,
            batch_epoch: self.batch_epoch(),
            is_epoch_unique: self.overlap != Overlap::Never,
            ..MarkerRequest::default()
        };
        Decision {
            marker,
            partitions: self.partitions.clone(),
        }
    }

    /// Called when the decision is committed.
    pub(super) fn begin_markers(&mut self) -> Decision {
        if self.overlap == Overlap::OnceDecisionIsCommitted {
            self.overlap = Overlap::Now;
        }
        self.decision()
    }

    /// `owner` is the producer as the transaction's batches name it.
    pub(super) fn fate(&self, owner: Producer, partition: &NamedPartition) -> Fate {
        let is_of = |epoch| {
            owner
                == Producer {
                    epoch,
                    ..self.producer
                }
        };
        let decided = |is_commit, partitions: &BTreeSet<_>| {
            if partitions.contains(partition) {
                Fate::MarkerOwed { is_commit }
            } else {
                Fate::Orphaned {
                    is_commit: is_commit && !self.reuses_epoch(),
                }
            }
        };
        match (&self.previous, self.state.outcome()) {
            (Some(it), _) if is_of(it.marker.batch_epoch) => decided(it.marker.is_commit, &it.partitions),
            (_, Some(is_commit)) if is_of(self.batch_epoch()) => decided(is_commit, &self.partitions),
            (_, None) if owner == self.producer && self.partitions.contains(partition) => Fate::Ongoing,
            _ if owner == self.successor() && !self.reuses_epoch() => Fate::Unregistered,
            _ => Fate::Orphaned { is_commit: false },
        }
    }

    fn enter(&mut self, state: State) {
        (self.state, self.is_changed) = (state, true);
    }

    /// Starts a new epoch. An open transaction is aborted first, and the request must then be repeated.
    pub(super) fn init(
        &mut self,
        timeout_ms: i32,
        current: Option<Producer>,
        spare_id: &mut Option<i64>,
    ) -> Result<Producer, GroupError> {
        let is_retry = current.is_some_and(|own| {
            (own.id == self.producer.id && Some(own.epoch) == self.last_epoch) || self.has_replaced(own)
        });
        GroupError::PRODUCER_FENCED.unless(is_retry || current.is_none_or(|own| own == self.successor()))?;
        // A busy producer must not keep its successor waiting.
        self.overlap = Overlap::Never;
        if self.state == State::Ongoing {
            self.fence();
            self.last_epoch = current.map(|own| own.epoch);
        }
        GroupError::CONCURRENT_TRANSACTIONS.unless(!self.state.is_ending())?;
        match self.producer.epoch.saturating_add(i16::from(!is_retry)) {
            epoch @ ..=LAST_EPOCH => self.producer.epoch = epoch,
            _ => self.replace_id(spare_id.take().ok_or(NEEDS_ID)?),
        }
        // A new instance fences the old one, whatever its id.
        self.previous_id = current.and(self.previous_id);
        self.last_epoch = current
            .filter(|own| own.id == self.producer.id)
            .map(|own| own.epoch);
        (self.timeout_ms, self.started_ms, self.ending) = (timeout_ms, -1, None);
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
        (self.last_epoch, self.is_changed) = (None, true);
    }

    /// Aborts a transaction that has timed out. Its producer may start a new epoch (KIP-588).
    pub(super) fn time_out(&mut self) {
        self.last_epoch = Some(self.producer.epoch);
        self.fence();
    }

    /// Aborts the open transaction, and ends its epoch.
    pub(super) fn fence(&mut self) {
        self.producer.epoch = self.producer.epoch.saturating_add(1);
        self.decide(false, Ending::BumpsEpoch);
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
            (self.started_ms, self.last_epoch, self.previous_id) = (now_ms, None, None);
        }
        self.enter(State::Ongoing);
        Ok(())
    }

    /// Like [`Self::add`], but where possible it does not wait for the markers of the last transaction.
    pub(super) fn add_early(
        &mut self,
        producer: Producer,
        partition: NamedPartition,
        now_ms: i64,
    ) -> Result<(), GroupError> {
        let may_begin = self.overlap == Overlap::Now && self.previous.is_none() && self.next_id.is_none();
        if may_begin && self.state.is_ending() && producer == self.producer {
            self.previous = Some(self.decision());
            self.partitions.clear();
            self.state = State::Empty;
        }
        self.add(producer, &[partition], now_ms)
    }

    /// Whether the last decision was a commit, if it was that decision which ended this producer's epoch.
    fn outcome_of_epoch(&self, producer: Producer) -> Option<bool> {
        let is_previous =
            producer.id == self.producer.id && producer.epoch.checked_add(1) == Some(self.producer.epoch);
        let is_own = self.ending == Some(Ending::BumpsEpoch) && (is_previous || self.has_replaced(producer));
        self.state.outcome().filter(|_| is_own)
    }

    /// Decides the transaction. Its producer keeps its epoch.
    pub(super) fn end(&mut self, producer: Producer, is_commit: bool) -> Result<Producer, GroupError> {
        // Flink repeats a KIP-890 commit with the older protocol when it restores a checkpoint.
        if is_commit && self.outcome_of_epoch(producer) == Some(true) {
            return Ok(producer);
        }
        GroupError::INVALID_PRODUCER_ID_MAPPING.unless(producer.id == self.producer.id)?;
        GroupError::PRODUCER_FENCED.unless(producer.epoch == self.producer.epoch)?;
        match self.state {
            State::Ongoing => self.decide(is_commit, Ending::KeepsEpoch),
            state => GroupError::INVALID_TXN_STATE.unless(state.outcome() == Some(is_commit))?,
        }
        Ok(self.producer)
    }

    /// Decides the transaction, and returns the producer's next epoch.
    pub(super) fn end_epoch(
        &mut self,
        producer: Producer,
        is_commit: bool,
        spare_id: &mut Option<i64>,
    ) -> Result<Producer, GroupError> {
        match self.outcome_of_epoch(producer) {
            Some(outcome) => {
                // The coordinator has aborted what the producer wants to commit.
                GroupError::PRODUCER_FENCED.unless(outcome || !is_commit)?;
                GroupError::INVALID_TXN_STATE.unless(outcome == is_commit)?;
                return self.usable_successor(spare_id);
            }
            None if Canary::EndIgnoresEpoch.is_on() && self.state.outcome().is_none() => {}
            None => self.check(producer)?,
        }
        // A producer that does not know whether its first batch arrived aborts a transaction that never began.
        GroupError::INVALID_TXN_STATE.unless(self.state == State::Ongoing || !is_commit)?;
        if producer.epoch == LAST_EPOCH {
            self.next_id = Some(spare_id.take().ok_or(NEEDS_ID)?);
        }
        self.producer.epoch += 1;
        self.last_epoch = Some(producer.epoch);
        let is_epoch_unique = !self.reuses_epoch();
        self.decide(is_commit, Ending::BumpsEpoch);
        if is_epoch_unique {
            self.overlap = Overlap::OnceDecisionIsCommitted;
        }
        Ok(self.successor())
    }

    /// When the coordinator aborts a transaction of the last epoch, it leaves none in which the producer could write.
    fn usable_successor(&mut self, spare_id: &mut Option<i64>) -> Result<Producer, GroupError> {
        if self.successor().epoch > LAST_EPOCH {
            GroupError::CONCURRENT_TRANSACTIONS.unless(!self.state.is_ending())?;
            self.replace_id(spare_id.take().ok_or(NEEDS_ID)?);
        }
        Ok(self.successor())
    }

    fn successor(&self) -> Producer {
        self.next_id.map_or(self.producer, |id| Producer { id, epoch: 0 })
    }

    fn decide(&mut self, is_commit: bool, ending: Ending) {
        (self.ending, self.overlap) = (Some(ending), Overlap::Never);
        self.enter(if is_commit { State::PrepareCommit } else { State::PrepareAbort });
    }

    /// Called when all markers of its oldest decision are committed.
    pub(super) fn complete(&mut self) {
        if self.previous.take().is_some() {
            return;
        }
        self.partitions.clear();
        if let Some(id) = self.next_id.take() {
            self.replace_id(id);
        }
        self.enter(match self.state {
            State::PrepareCommit => State::CompleteCommit,
            _ => State::CompleteAbort,
        });
    }
}
