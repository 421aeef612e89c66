//! A partition's leader ends transactions by writing their markers.

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::transactions::Marker;
use ringfence_engine::types::{LeaderEpoch, Now, PartitionId};

use crate::canary::Mutant;
use crate::core::coordinator::Ticket;
use crate::core::event::Outbox;
use crate::core::group::{GroupCall, GroupRequest};
use crate::core::shard::Shard;
use crate::core::shard::produce::ProduceTask;
use crate::core::transaction::{MarkerVerdict, Participation, TransactionResponse};
use crate::core::work::Writer;
use crate::protocol::error::WireError;
use crate::protocol::group_error::GroupError;
use crate::protocol::native::transaction::MarkerRequest;
use crate::protocol::native::{Acks, ProduceBatch};
use crate::settings::OFFSETS_TOPIC;

/// How long a marker waits for its replicas. The coordinator then sends it again.
const MARKER_TIMEOUT_MS: u64 = 5_000;

impl Shard {
    /// The epoch in which this shard may write markers to a partition.
    pub(super) fn marker_epoch(
        &self,
        now: Now,
        at: PartitionId,
        expected: Option<LeaderEpoch>,
    ) -> Result<LeaderEpoch, GroupError> {
        let leader = self
            .undisputed_leader(now, at, expected)
            .filter(|_| !self.is_stopping());
        Ok(leader.ok_or(WireError::NotLeaderOrFollower)?.epoch())
    }

    /// Takes the ticket unless it fails.
    pub(super) fn on_marker_request(
        &mut self,
        now: Now,
        ticket: Ticket,
        partition: PartitionId,
        request: &MarkerRequest,
        out: &mut Outbox,
    ) -> Result<(), GroupError> {
        let epoch = u32::try_from(request.leader_epoch).ok().map(LeaderEpoch);
        let key = Participation {
            partition,
            leader_epoch: self.marker_epoch(now, partition, epoch)?,
            producer_id: request.producer_id,
        };
        let (log, is_from_operator) = (self.producer_log(key), epoch.is_none());
        if is_from_operator
            && let Some(is_commit) =
                self.store
                    .last_outcome(partition, key.producer_id, request.producer_epoch)
        {
            GroupError::INVALID_TXN_STATE.unless(!is_commit)?;
            self.respond_transaction(now, ticket, Ok(TransactionResponse::Done), out);
            return Ok(());
        }
        GroupError::COORDINATOR_FENCED.unless(request.stamp.coordinator_epoch >= log.coordinator_epoch)?;
        GroupError::INVALID_PRODUCER_EPOCH
            .unless(!is_from_operator || request.producer_epoch >= log.producer_epoch)?;
        match log.open.filter(|_| is_from_operator) {
            // An abort in this partition alone would tear the transaction.
            Some(open) => self.inquire(now, key, open, Some(ticket), out),
            None => {
                // Only a deposed leader can have an earlier transaction of the same epoch open, and a lone replica has no successor.
                let is_alone = self
                    .metadata
                    .partition(partition)
                    .is_some_and(|record| record.replicas.len() == 1);
                let request = MarkerRequest {
                    is_epoch_unique: request.is_epoch_unique || is_alone,
                    ..request.clone()
                };
                self.end_transaction(now, ticket, key, &request, out);
            }
        }
        Ok(())
    }

    pub(super) fn end_transaction(
        &mut self,
        now: Now,
        ticket: Ticket,
        key: Participation,
        request: &MarkerRequest,
        out: &mut Outbox,
    ) {
        let result = match self
            .admissions
            .on_marker(now, key, request, self.producer_log(key))
        {
            MarkerVerdict::Write { marker, is_final } => {
                if let Some(state) = self.partitions.get(&key.partition).filter(|_| is_final) {
                    self.store.set_decided(key.partition, key.producer_id);
                    self.wake(state.slot());
                }
                return self.write_marker(now, ticket, key, marker, out);
            }
            MarkerVerdict::AlreadyCommitted => Ok(TransactionResponse::Done),
            MarkerVerdict::Retry => Err(WireError::NotLeaderOrFollower.into()),
        };
        self.respond_transaction(now, ticket, result, out);
    }

    fn write_marker(
        &mut self,
        now: Now,
        ticket: Ticket,
        key: Participation,
        marker: Marker,
        out: &mut Outbox,
    ) {
        let partition = key.partition;
        if (self.metadata.topic(partition.topic)).is_some_and(|topic| topic.name == OFFSETS_TOPIC) {
            let call = GroupCall {
                partition,
                group: String::new(),
                client: Default::default(),
                request: GroupRequest::EndTransaction(marker),
            };
            return self.groups.handle(now, &self.metadata, ticket, call);
        }
        let batch = ProduceBatch {
            partition,
            epoch: Some(key.leader_epoch),
            records: BufSlice::copy_of(&marker.encode(self.store.wall_time(now).stamp())),
        };
        let acks = if Mutant::MarkerAckedBeforeCommit.is_on() {
            Acks::None
        } else {
            Acks::All
        };
        let task = ProduceTask::new(ticket, now.after_ms(MARKER_TIMEOUT_MS), Writer::Marker, acks);
        self.begin_produce(now, task, vec![(0, batch)], out);
    }
}
