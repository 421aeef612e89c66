//! A partition's leader asks the coordinators about its open transactions.

use ringfence_engine::store::Store;
use ringfence_protocol::native::transaction::InquiryRequest;

use super::{Action, Context, Purpose, ShardTransactions};
use crate::coordinator::Ticket;
use crate::shard::partitions::Partitions;
use crate::stats::ShardStats;
use crate::transaction::{
    OpenTransaction, Participation, TransactionRequest, TransactionResponse, TransactionResult,
};
use crate::{Canary, Now, PartitionId};

/// The open transactions of a partition that this shard leads.
pub(in crate::shard) fn open_in(
    partitions: &Partitions,
    store: &Store,
    partition: PartitionId,
) -> Vec<Participation> {
    let Some(leader) = partitions.get(&partition).and_then(|it| it.leader()) else {
        return Vec::new();
    };
    let key = |(_, producer_id)| Participation {
        partition,
        leader_epoch: leader.epoch(),
        producer_id,
    };
    store.open_transactions(partition).map(key).collect()
}

impl ShardTransactions {
    /// Notes which last stable offsets lag, and sets the metrics.
    pub(in crate::shard) fn publish(
        &mut self,
        now: Now,
        partitions: &Partitions,
        store: &Store,
        stats: &ShardStats,
    ) {
        let mut lag = 0;
        let lagging = partitions.iter().filter_map(|(id, partition)| {
            let high_watermark = partition.leader()?.high_watermark();
            let stable = store.stable_offset(*id, high_watermark).unwrap_or_default();
            lag += high_watermark.0 - stable.0;
            (stable < high_watermark).then_some((*id, stable))
        });
        let stuck = self.stuck_offsets.update(now, lagging);
        stats.stable_offset_lag.set(lag);
        stats.stuck_stable_offsets.set(stuck as u64);
        stats
            .open_transactions
            .set(self.coordinator.open_transactions() as u64);
    }

    /// The transactions to ask about, because they have held a last stable offset back for a while.
    pub(in crate::shard) fn overdue(
        &mut self,
        now: Now,
        partitions: &Partitions,
        store: &Store,
    ) -> Vec<Participation> {
        let lagging = self.stuck_offsets.lagging();
        let led = lagging.filter_map(|at| Some((at, partitions.get(&at)?.leader()?.epoch())));
        let open = led.flat_map(|(partition, leader_epoch)| {
            let key = move |producer_id| Participation {
                partition,
                leader_epoch,
                producer_id,
            };
            store
                .open_transactions(partition)
                .map(move |(first, id)| (key(id), first))
        });
        self.inquiries
            .update(now, open, |key| self.admissions.is_registered(key))
    }

    pub(in crate::shard) fn inquire_if_open(
        &mut self,
        cx: &mut Context<'_>,
        key: Participation,
    ) -> Option<Action> {
        let log = cx.producer_log(key);
        let open = log
            .open
            .filter(|_| !log.is_changing && !Canary::LeadersNeverInquire.is_on())?;
        self.inquire(cx, key, open, None)
    }

    /// Has the coordinator abort the transaction in all its partitions, unless it is committed.
    pub(in crate::shard) fn abort_if_open(
        &mut self,
        cx: &mut Context<'_>,
        key: Participation,
    ) -> Option<Action> {
        cx.marker_epoch(key.partition, Some(key.leader_epoch)).ok()?;
        let log = cx.producer_log(key);
        let open = log.open.filter(|_| !log.is_changing)?;
        tracing::warn!(partition = %key.partition, key.producer_id, "aborting a transaction that holds back the last upload of a topic that is being deleted");
        self.inquire(cx, key, open, Some(Ticket::unclaimed(cx.shard)))
    }

    pub(super) fn inquire(
        &mut self,
        cx: &mut Context<'_>,
        key: Participation,
        open: OpenTransaction,
        operator: Option<Ticket>,
    ) -> Option<Action> {
        let request = InquiryRequest {
            producer_id: key.producer_id,
            producer_epoch: open.epoch,
            topic: key.partition.topic,
            index: key.partition.index.cast_signed(),
            aborts: operator.is_some(),
        };
        self.call_coordinator(
            cx,
            Purpose::Inquiry(key, operator),
            TransactionRequest::Inquire(request),
        )
    }

    pub(super) fn on_inquiry_result(
        &mut self,
        cx: &Context<'_>,
        key: Participation,
        operator: Option<Ticket>,
        result: TransactionResult,
    ) -> Action {
        let ticket = operator.unwrap_or(Ticket::unclaimed(cx.shard));
        match cx.marker_epoch(key.partition, Some(key.leader_epoch)).and(result) {
            Ok(TransactionResponse::Resolved(request)) if cx.producer_log(key).open.is_some() => {
                tracing::info!(partition = %key.partition, key.producer_id, request.is_commit, "ending an open transaction as its coordinator directs");
                self.end_transaction(cx, ticket, key, &request)
            }
            other => Action::Respond(ticket, other),
        }
    }
}
