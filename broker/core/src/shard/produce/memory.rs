//! Charges the producers and aborted transactions of a shard's replicas, and admits the batches that would add to them.

use ringfence_engine::store::{AppendRequest, LogHandle, ProducerCounts, Store};

use crate::limits::budget::{Budgets, Charge, Owner};
use crate::settings::memory::StateKind;
use crate::{Now, PartitionId};

/// Each of these includes the entry's indexes, and its copies while a checkpoint is written or read.
const PRODUCER_BYTES: usize = 512;
const PARTICIPANT_BYTES: usize = 384;
const ABORTED_BYTES: usize = 128;

fn producer_bytes(counts: ProducerCounts) -> usize {
    counts.producers * PRODUCER_BYTES + counts.participants * PARTICIPANT_BYTES
}

#[derive(Debug)]
pub(in crate::shard) struct ProducerMemory {
    producers: Charge,
    aborted: Charge,
}

impl ProducerMemory {
    pub(in crate::shard) fn new(budgets: &Budgets, store: &Store) -> ProducerMemory {
        let mut memory = ProducerMemory {
            producers: Charge::new(&budgets.producers),
            aborted: Charge::new(&budgets.aborted),
        };
        memory.measure(store);
        budgets.producers.on_loaded();
        budgets.aborted.on_loaded();
        memory
    }

    /// Catches up with replication, markers, expiry and deletions.
    pub(in crate::shard) fn measure(&mut self, store: &Store) {
        let counts = store.total_producer_counts();
        self.producers.set(producer_bytes(counts));
        self.aborted.set(counts.aborted * ABORTED_BYTES);
    }

    /// Checks a batch of the producer `id`. The error is the kind of state that has no room.
    #[inline]
    pub(in crate::shard) fn admit(
        &mut self,
        now: Now,
        store: &Store,
        log: LogHandle,
        id: i64,
        request: &AppendRequest,
    ) -> Result<(), StateKind> {
        let at = request.partition;
        if !self.aborted.budget().has_room(ABORTED_BYTES)
            && super::is_transactional(&request.batch)
            && !self.admits_transaction(now, store, at, id)
        {
            return Err(StateKind::Aborted);
        }
        if store.producer_at(log, id).is_none() {
            let owner = Owner::Existing(producer_bytes(store.producer_counts(at)));
            if !self.producers.budget().admits(now, owner, PRODUCER_BYTES) {
                return Err(StateKind::Producers);
            }
            self.producers.replace(0, PRODUCER_BYTES);
        }
        Ok(())
    }

    /// An abort cannot be refused, so when memory is short the first batch of a transaction is.
    fn admits_transaction(&self, now: Now, store: &Store, at: PartitionId, id: i64) -> bool {
        let budget = self.aborted.budget();
        if store
            .participant(at, id)
            .is_some_and(|it| it.open_since.is_some())
        {
            return true;
        }
        let own = store.producer_counts(at).aborted * ABORTED_BYTES;
        own == 0 || budget.admits(now, Owner::Existing(own), ABORTED_BYTES)
    }
}
