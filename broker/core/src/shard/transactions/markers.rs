//! A partition's leader decides on the markers that end its transactions.

use ringfence_protocol::native::transaction::MarkerRequest;

use super::{Action, Context, ShardTransactions};
use crate::coordinator::Ticket;
use crate::transaction::{MarkerVerdict, Participation, TransactionResponse};
use crate::{GroupError, LeaderEpoch, PartitionId, WireError};

impl Context<'_> {
    /// The epoch in which this shard may write markers to a partition.
    pub(super) fn marker_epoch(
        &self,
        at: PartitionId,
        expected: Option<LeaderEpoch>,
    ) -> Result<LeaderEpoch, GroupError> {
        let epoch = self.undisputed_epoch(at, expected).filter(|_| !self.is_stopping);
        epoch.ok_or_else(|| WireError::NotLeaderOrFollower.into())
    }
}

impl ShardTransactions {
    /// Takes the ticket unless it fails.
    pub(super) fn on_marker_request(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        partition: PartitionId,
        request: &MarkerRequest,
    ) -> Result<Option<Action>, GroupError> {
        let epoch = u32::try_from(request.leader_epoch).ok().map(LeaderEpoch);
        let key = Participation {
            partition,
            leader_epoch: cx.marker_epoch(partition, epoch)?,
            producer_id: request.producer_id,
        };
        let (log, is_from_operator) = (cx.producer_log(key), epoch.is_none());
        if is_from_operator
            && let Some(is_commit) = cx
                .store
                .last_outcome(partition, key.producer_id, request.producer_epoch)
        {
            GroupError::INVALID_TXN_STATE.unless(!is_commit)?;
            return Ok(Some(Action::Respond(ticket, Ok(TransactionResponse::Done))));
        }
        GroupError::COORDINATOR_FENCED.unless(request.stamp.coordinator_epoch >= log.coordinator_epoch)?;
        GroupError::INVALID_PRODUCER_EPOCH
            .unless(!is_from_operator || request.producer_epoch >= log.producer_epoch)?;
        if let Some(open) = log.open.filter(|_| is_from_operator) {
            // An abort in this partition alone would tear the transaction.
            return Ok(self.inquire(cx, key, open, Some(ticket)));
        }
        // Only a deposed leader can have an earlier transaction of the same epoch open, and a lone replica has no successor.
        let is_alone = cx
            .metadata
            .partition(partition)
            .is_some_and(|record| record.replicas.len() == 1);
        let request = MarkerRequest {
            is_epoch_unique: request.is_epoch_unique || is_alone,
            ..request.clone()
        };
        Ok(Some(self.end_transaction(cx, ticket, key, &request)))
    }

    pub(super) fn end_transaction(
        &mut self,
        cx: &Context<'_>,
        ticket: Ticket,
        key: Participation,
        request: &MarkerRequest,
    ) -> Action {
        match self
            .admissions
            .on_marker(cx.now, key, request, cx.producer_log(key))
        {
            MarkerVerdict::Write { marker, is_final } => Action::WriteMarker {
                ticket,
                key,
                marker,
                is_final,
            },
            MarkerVerdict::AlreadyCommitted => Action::Respond(ticket, Ok(TransactionResponse::Done)),
            MarkerVerdict::Retry => Action::Respond(ticket, Err(WireError::NotLeaderOrFollower.into())),
        }
    }
}
