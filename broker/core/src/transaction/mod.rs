//! Kafka's transactions. Sans-IO; see `docs/internals/transactions.md`.
//!
//! A transactional id belongs to the shard that leads its partition of `__transaction_state`. That
//! [`TransactionCoordinator`] stores which partitions a transaction has, decides it, and has its markers written. The
//! leader of a partition appends a transactional batch only when the coordinator has [admitted](Admissions) its producer.

mod admissions;
mod entries;
mod entry;
mod inquiries;
#[cfg(any(test, feature = "sim"))]
mod invariants;
mod markers;
mod partition;
mod records;
mod registration;
mod request;
mod stuck;
#[cfg(test)]
mod tests;
mod timers;
mod usage;

use std::collections::BTreeMap;

use ringfence_engine::clock::Clock;

use crate::coordinator::{LogOperation, LogResult, Term, Ticket, topic};
use crate::limits::budget::Budget;
use crate::metadata_cache::MetadataCache;
pub(crate) use request::{marker_of, peer_response, peer_result};
pub(crate) use ringfence_protocol::native::transaction::Stamp;
use ringfence_protocol::topic_name::TRANSACTIONS_TOPIC;

use crate::settings::TransactionConfig;
use crate::{GroupError, MonoTime, Now, PartitionId};
pub(crate) use admissions::{
    Admissions, Applicant, MarkerVerdict, OpenTransaction, Participation, ProducerLog, Verdict,
};
pub(crate) use inquiries::Inquiries;
pub(crate) use markers::Delivery;
use partition::StatePartition;
pub(crate) use registration::HeldResponses;
pub(crate) use request::{
    TransactionCall, TransactionRef, TransactionRequest, TransactionResponse, TransactionResult,
};
pub(crate) use stuck::StuckOffsets;

/// The outcome of the request is unknown, and it may be repeated.
pub(crate) const UNAVAILABLE: GroupError = GroupError::NOT_AVAILABLE.because(
    "the transaction coordinator is not available; check the leaders, ISR and disks of __transaction_state",
);

/// Whether Kafka has a state of this name. It never shows the last two.
pub(crate) fn is_state(name: &str) -> bool {
    entry::State::ALL.iter().any(|state| format!("{state:?}") == name)
        || ["Dead", "PrepareEpochFence"].contains(&name)
}

/// What the shard has to do for its coordinator.
#[derive(Debug)]
pub(crate) enum Output {
    Respond(Ticket, TransactionResult),
    /// The result goes to [`TransactionCoordinator::complete`].
    Log(Term, LogOperation),
    /// The result goes to [`TransactionCoordinator::on_marker`].
    Marker(Term, Delivery, TransactionCall),
    /// The id goes to [`TransactionCoordinator::on_producer_id`].
    WantProducerId(PartitionId),
}

/// What an event may use and cause.
struct Context<'a> {
    /// With the wall time that may be stored.
    now: Now,
    /// The wall time by which stored times expire.
    earliest_ms: i64,
    metadata: &'a MetadataCache,
    config: TransactionConfig,
    out: &'a mut Vec<Output>,
}

#[derive(Debug)]
pub(crate) struct TransactionCoordinator {
    config: TransactionConfig,
    budget: Budget,
    clock: Option<Clock>,
    partitions: BTreeMap<u32, StatePartition>,
    outputs: Vec<Output>,
    /// No partition has anything to do before this.
    wake_at: Option<MonoTime>,
}

impl TransactionCoordinator {
    pub(crate) fn new(config: TransactionConfig, budget: Budget) -> TransactionCoordinator {
        TransactionCoordinator {
            config,
            budget,
            clock: None,
            partitions: BTreeMap::new(),
            outputs: Vec::new(),
            wake_at: None,
        }
    }

    pub(crate) fn with_clock(self, clock: Option<Clock>) -> TransactionCoordinator {
        TransactionCoordinator { clock, ..self }
    }

    /// See [`Clock::direct`].
    pub(crate) fn direct_clock(&mut self, now: Now, offset_ms: i64) {
        self.clock
            .get_or_insert_with(|| Clock::new(now))
            .direct(offset_ms);
    }

    /// Coordinates exactly these partitions from now on. A new epoch discards a partition's state and loads it again.
    pub(crate) fn lead(&mut self, terms: &[Term]) {
        self.partitions.retain(|_, partition| {
            let stays = terms.contains(&partition.term());
            if !stays {
                partition.fail_waiting(GroupError::NOT_COORDINATOR, &mut self.outputs);
            }
            stays
        });
        for term in terms {
            (self.partitions.entry(term.partition.index))
                .or_insert_with(|| StatePartition::new(*term, &self.budget))
                .on_metadata();
            self.wake_at = Some(MonoTime::ZERO);
        }
    }

    /// Stops the timers of the partitions that are being handed over, and restarts the others'.
    pub(crate) fn freeze(&mut self, is_held: impl Fn(PartitionId) -> bool) {
        for partition in self.partitions.values_mut() {
            if partition.set_frozen(is_held(partition.term().partition)) {
                self.wake_at = Some(MonoTime::ZERO);
            }
        }
    }

    pub(crate) fn is_loading(&self, at: PartitionId) -> bool {
        let partition = self.partitions.get(&at.index);
        partition.is_some_and(|it| it.term().partition == at && it.is_loading())
    }

    /// The partitions with changes that are on their way to a commit.
    pub(crate) fn writing(&self) -> impl Iterator<Item = PartitionId> {
        let writing = self.partitions.values().filter(|it| it.is_writing());
        writing.map(|it| it.term().partition)
    }

    /// Lets a partition handle an event; `None` if it is not coordinated here.
    fn update<T>(
        &mut self,
        now: Now,
        metadata: &MetadataCache,
        index: u32,
        event: impl FnOnce(&mut StatePartition, &mut Context<'_>) -> T,
    ) -> Option<T> {
        let partition = self.partitions.get_mut(&index)?;
        let clock = self.clock.get_or_insert_with(|| Clock::new(now));
        // Its timers are monotonic once they are loaded, so no stored time needs a correction.
        clock.settle(now);
        let time = clock.read(now);
        let mut cx = Context {
            now: Now {
                wall_ms: time.stamp(),
                ..now
            },
            earliest_ms: time.earliest(),
            metadata,
            config: TransactionConfig {
                id_expiration_ms: self
                    .config
                    .id_expiration_ms
                    .max(metadata.lifetimes().transactional_ids_ms),
                ..self.config
            },
            out: &mut self.outputs,
        };
        let result = event(partition, &mut cx);
        self.wake_at = self.wake_at.into_iter().chain(partition.next_wake()).min();
        Some(result)
    }

    /// Takes a request; its ticket gets exactly one response.
    pub(crate) fn handle(
        &mut self,
        now: Now,
        metadata: &MetadataCache,
        ticket: Ticket,
        call: TransactionCall,
    ) {
        let handle = |partition: &mut StatePartition, cx: &mut Context<'_>| {
            (partition.term().partition == call.partition).then(|| partition.handle(cx, ticket, call.request))
        };
        if self
            .update(now, metadata, call.partition.index, handle)
            .flatten()
            .is_none()
        {
            (self.outputs).push(Output::Respond(ticket, Err(GroupError::NOT_COORDINATOR)));
        }
    }

    /// Takes the result of a log operation.
    pub(crate) fn complete(&mut self, now: Now, metadata: &MetadataCache, term: Term, result: LogResult) {
        self.update(now, metadata, term.partition.index, |partition, cx| {
            if partition.term() == term {
                partition.complete(cx, result);
            }
        });
    }

    pub(crate) fn on_marker(
        &mut self,
        now: Now,
        metadata: &MetadataCache,
        (term, delivery): (Term, Delivery),
        is_written: bool,
    ) {
        self.update(now, metadata, term.partition.index, |partition, _| {
            if partition.term() == term {
                partition.on_marker(now, delivery, is_written);
            }
        });
    }

    /// An id serves only the partition that it names.
    pub(crate) fn on_producer_id(&mut self, now: Now, metadata: &MetadataCache, id: i64) {
        let Some(transactions) = metadata.named(TRANSACTIONS_TOPIC) else {
            return;
        };
        let index = topic::partition_of_producer(transactions, id).index;
        self.update(now, metadata, index, |partition, cx| {
            partition.on_producer_id(cx, id);
        });
    }

    #[cfg(feature = "sim")]
    pub(crate) fn set_first_epoch(&mut self, epoch: i16) {
        self.config.first_epoch = epoch;
    }

    /// When [`Self::poll`] has work, in monotonic nanoseconds.
    pub(crate) fn next_wake(&self) -> Option<MonoTime> {
        self.wake_at
    }

    /// Fires timers, and starts markers and log operations. Called once per loop turn, so that requests share a batch.
    pub(crate) fn poll(&mut self, now: Now, metadata: &MetadataCache) {
        let is_due = |wake: Option<MonoTime>| wake.is_some_and(|wake| wake <= now.instant());
        if !is_due(self.wake_at) {
            return;
        }
        let due = self.partitions.iter().filter(|(_, it)| is_due(it.next_wake()));
        for index in due.map(|(index, _)| *index).collect::<Vec<_>>() {
            self.update(now, metadata, index, StatePartition::poll);
        }
        self.wake_at = self
            .partitions
            .values()
            .filter_map(StatePartition::next_wake)
            .min();
    }

    pub(crate) fn open_transactions(&self) -> usize {
        self.partitions
            .values()
            .map(StatePartition::open_transactions)
            .sum()
    }

    pub(crate) fn has_outputs(&self) -> bool {
        !self.outputs.is_empty()
    }

    pub(crate) fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }
}
