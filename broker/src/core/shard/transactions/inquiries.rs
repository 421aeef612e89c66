//! A partition's leader asks the coordinators about its open transactions.

use ringfence_engine::types::Now;

use super::Purpose;
use crate::canary::Mutant;
use crate::core::coordinator::Ticket;
use crate::core::event::Outbox;
use crate::core::shard::Shard;
use crate::core::transaction::{
    OpenTransaction, Participation, TransactionRequest, TransactionResponse, TransactionResult,
};
use crate::protocol::native::transaction::InquiryRequest;

impl Shard {
    /// Asks about the transactions that have held a last stable offset back for a while.
    pub(in crate::core::shard) fn check_open_transactions(&mut self, now: Now, out: &mut Outbox) {
        let led = self
            .stuck_offsets
            .lagging()
            .filter_map(|at| Some((at, self.partitions.get(&at)?.leader()?.epoch())));
        let open = led.flat_map(|(partition, leader_epoch)| {
            self.store
                .open_transactions(partition)
                .map(move |(first, producer_id)| {
                    (
                        Participation {
                            partition,
                            leader_epoch,
                            producer_id,
                        },
                        first,
                    )
                })
        });
        for key in self
            .inquiries
            .update(now, open, |key| self.admissions.is_registered(key))
        {
            self.inquire_if_open(now, key, out);
        }
    }

    pub(super) fn inquire_if_open(&mut self, now: Now, key: Participation, out: &mut Outbox) {
        let log = self.producer_log(key);
        if let Some(open) = log
            .open
            .filter(|_| !log.is_changing && !Mutant::LeadersNeverInquire.is_on())
        {
            self.inquire(now, key, open, None, out);
        }
    }

    pub(super) fn inquire(
        &mut self,
        now: Now,
        key: Participation,
        open: OpenTransaction,
        operator: Option<Ticket>,
        out: &mut Outbox,
    ) {
        let request = InquiryRequest {
            producer_id: key.producer_id,
            producer_epoch: open.epoch,
            topic: key.partition.topic,
            index: key.partition.index.cast_signed(),
            aborts: operator.is_some(),
        };
        self.call_coordinator(
            now,
            Purpose::Inquiry(key, operator),
            TransactionRequest::Inquire(request),
            out,
        );
    }

    pub(super) fn on_inquiry_result(
        &mut self,
        now: Now,
        key: Participation,
        operator: Option<Ticket>,
        result: TransactionResult,
        out: &mut Outbox,
    ) {
        self.publish_roles();
        let ticket = operator.unwrap_or(Ticket::unclaimed(self.id));
        match self
            .marker_epoch(now, key.partition, Some(key.leader_epoch))
            .and(result)
        {
            Ok(TransactionResponse::Resolved(request)) if self.producer_log(key).open.is_some() => {
                tracing::info!(partition = %key.partition, key.producer_id, request.is_commit, "ending an open transaction as its coordinator directs");
                self.end_transaction(now, ticket, key, &request, out);
            }
            other => self.respond_transaction(now, ticket, other, out),
        }
    }
}
