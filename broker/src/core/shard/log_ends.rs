//! Reports log ends to the controller, for an election by log comparison.

use ringfence_engine::epochs::EpochOf;
use ringfence_engine::store::Unread;
use ringfence_engine::types::{LeaderEpoch, Now, Offset, PartitionId};

use super::epochs::EpochLookupWaiter;
use super::partition::{Partition, Role};
use super::{Shard, StoreCall};
use crate::core::command::ShardEvent;
use crate::core::controller::history;
use crate::core::event::Outbox;
use crate::core::metadata::records::PartitionRecord;
use crate::protocol::native::ReplicaEnd;

impl Shard {
    pub(super) fn on_log_ends_request(&mut self, now: Now, partitions: &[PartitionId], out: &mut Outbox) {
        if crate::core::drives::is_offline(&self.store) {
            return;
        }
        for (id, start) in history::demanded_starts(partitions) {
            self.adopt_start(now, id, start, out);
        }
        self.report_log_ends(now, partitions, out);
    }

    /// Raises the log start of a replica that is about to be elected. Another replica has that start, so all below it is committed.
    fn adopt_start(&mut self, now: Now, id: PartitionId, start: Offset, out: &mut Outbox) {
        let follower = self
            .partitions
            .get(&id)
            .filter(|state| state.role() == Role::Following)
            .and_then(Partition::follower);
        if follower.is_some_and(|follower| follower.leader().is_none())
            && self.store.view(id).is_some_and(|view| view.log_start < start)
        {
            self.store.set_high_watermark(id, start);
            let token = self.store_calls.insert(StoreCall::AdoptStart);
            self.store.set_log_start(now, token, id, start, &mut out.disk);
        }
    }

    /// Reports the replicas' log ends and epochs to the controller, for an election by log comparison.
    pub(super) fn report_log_ends(&mut self, now: Now, partitions: &[PartitionId], out: &mut Outbox) {
        let mut ends = Vec::new();
        let depth = history::MAX_EPOCH_ENDS / partitions.len().max(1);
        let (me, shards) = (self.id, self.metadata.node().shards);
        for id in partitions.iter().filter(|id| id.shard(shards) == me) {
            match self.store.last_record_epoch(*id) {
                Ok(epoch) => ends.extend(self.log_report(*id, epoch, depth)),
                Err(Unread) => {
                    self.read_epochs(now, *id, EpochOf::LastRecord, EpochLookupWaiter::Controller, out);
                }
            }
        }
        if !ends.is_empty() {
            out.send_event(ShardEvent::LogEnds(ends));
        }
    }

    fn log_report(&self, id: PartitionId, last_epoch: Option<LeaderEpoch>, depth: usize) -> Vec<ReplicaEnd> {
        let mut ends = history::report(&self.store, id, last_epoch, depth);
        let follower = self.partitions.get(&id).and_then(Partition::follower);
        if let Some(follower) = follower.filter(|it| it.leader().is_none() && !ends.is_empty())
            && self
                .metadata
                .partition(id)
                .is_some_and(PartitionRecord::has_voters)
        {
            ends.insert(0, history::fence(follower.epoch()));
        }
        ends
    }

    /// Reports a log end after the epoch of its last record was read. An unreadable epoch is reported as none, which
    /// ranks the replica last.
    pub(super) fn on_end_read(&self, id: PartitionId, out: &mut Outbox) {
        let epoch = self.store.last_record_epoch(id).ok().flatten();
        let ends = self.log_report(id, epoch, 0);
        if !ends.is_empty() {
            out.send_event(ShardEvent::LogEnds(ends));
        }
    }
}
