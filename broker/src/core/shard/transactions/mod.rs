//! Carries calls between the transaction coordinator, the gates of this shard's partitions, and other brokers.

mod gate;
mod inquiries;
mod markers;

use ringfence_engine::types::Now;

use super::Shard;
use crate::core::coordinator::{Term, Ticket, topic};
use crate::core::event::Outbox;
use crate::core::message::Message;
use crate::core::transaction::{
    Delivery, OpenTransaction, Output, Participation, ProducerLog, TransactionCall, TransactionRequest,
    TransactionResponse, TransactionResult, UNAVAILABLE,
};
use crate::protocol::group_error::GroupError;
use crate::settings::TRANSACTIONS_TOPIC;
pub(super) use gate::{GatedWrite, HeldWrite, check_outside_transaction};

/// The purpose of a call that this shard has made.
#[derive(Debug)]
pub(super) enum Purpose {
    Admission(Participation),
    /// With the producer epoch.
    Registration(Participation, i16, HeldWrite),
    /// With the ticket of an operator who aborts.
    Inquiry(Participation, Option<Ticket>),
    Marker(Term, Delivery),
    ProducerId,
}

impl Shard {
    pub(super) fn on_transaction_call(
        &mut self,
        now: Now,
        ticket: Ticket,
        call: TransactionCall,
        out: &mut Outbox,
    ) {
        self.publish_roles();
        let taken = match &call.request {
            TransactionRequest::Marker(request) => {
                self.on_marker_request(now, ticket, call.partition, request, out)
            }
            _ if self.undisputed_leader(now, call.partition, None).is_none() => {
                Err(GroupError::NOT_COORDINATOR)
            }
            _ => return self.transactions.handle(now, &self.metadata, ticket, call),
        };
        if let Err(error) = taken {
            self.respond_transaction(now, ticket, Err(error), out);
        }
    }

    pub(super) fn respond_transaction(
        &mut self,
        now: Now,
        ticket: Ticket,
        result: TransactionResult,
        out: &mut Outbox,
    ) {
        self.send_message(
            now,
            ticket.home,
            Message::TransactionDone(ticket.call, Box::new(result)),
            out,
        );
    }

    fn producer_log(&self, key: Participation) -> ProducerLog {
        let Participation {
            partition,
            producer_id,
            ..
        } = key;
        let known = self.store.participant(partition, producer_id);
        let leader = self.partitions.get(&partition).and_then(|it| it.leader());
        let open = known.and_then(|known| {
            Some(OpenTransaction {
                epoch: known.open_epoch,
                is_replicated: known.open_since? < leader?.high_watermark(),
            })
        });
        ProducerLog {
            producer_epoch: known.map_or(-1, |it| it.epoch),
            coordinator_epoch: known.map_or(-1, |it| it.coordinator_epoch),
            open,
            is_changing: !self.store.is_participant_current(partition, producer_id)
                || self.groups.is_writing_for(partition, producer_id),
        }
    }

    fn call_coordinator(
        &mut self,
        now: Now,
        purpose: Purpose,
        request: TransactionRequest,
        out: &mut Outbox,
    ) {
        let token = self.transaction_calls.insert(purpose);
        let Some(transactions) = self.metadata.named(TRANSACTIONS_TOPIC) else {
            return self.on_transaction_result(now, token, Err(UNAVAILABLE), out);
        };
        let partition = match &request {
            TransactionRequest::Inquire(inquiry) => {
                topic::partition_of_producer(transactions, inquiry.producer_id)
            }
            _ => topic::partition_of(transactions, request.transactional_id()),
        };
        self.call_leader(now, token, TransactionCall { partition, request }, out);
    }

    /// Sends a call to the leader of its partition, on any broker.
    fn call_leader(&mut self, now: Now, token: u64, call: TransactionCall, out: &mut Outbox) {
        let record = self
            .metadata
            .partition(call.partition)
            .filter(|_| !self.is_stopping());
        let leader = record.and_then(|record| record.leader);
        if leader == Some(self.metadata.node().node.0) {
            return self.with_frontend(now, out, |frontend, cx| {
                frontend.submit_transaction(cx, token, call);
            });
        }
        match leader.and_then(|leader| self.metadata.brokers().get(&leader)) {
            Some(broker) => self.peers.call(now, broker, token, call, out),
            None => self.on_transaction_result(now, token, Err(UNAVAILABLE), out),
        }
    }

    pub(super) fn on_transaction_result(
        &mut self,
        now: Now,
        token: u64,
        result: TransactionResult,
        out: &mut Outbox,
    ) {
        match (self.transaction_calls.remove(token), result) {
            (Some(Purpose::Admission(key)), result) => {
                let stamp = result.and_then(|response| match response {
                    TransactionResponse::Admitted(stamp) => Ok(stamp),
                    _ => Err(UNAVAILABLE),
                });
                let verdicts = self.admissions.on_response(key, stamp, self.producer_log(key));
                self.apply_verdicts(now, key, verdicts, out);
            }
            (Some(Purpose::Registration(key, epoch, write)), result) => {
                self.admissions.on_registration(now, key, epoch, result.is_ok());
                self.release_write(now, &write, result.is_ok(), out);
            }
            (Some(Purpose::Inquiry(key, operator)), result) => {
                self.on_inquiry_result(now, key, operator, result, out);
            }
            (Some(Purpose::Marker(term, delivery)), result) => {
                (self.transactions).on_marker(now, &self.metadata, (term, delivery), result.is_ok());
            }
            (Some(Purpose::ProducerId), Ok(TransactionResponse::Producer(producer))) => {
                self.transactions.on_producer_id(now, &self.metadata, producer.id);
            }
            (Some(Purpose::ProducerId) | None, _) => {}
        }
    }

    pub(super) fn serve_transaction_coordinator(&mut self, now: Now, out: &mut Outbox) {
        for output in self.transactions.take_outputs() {
            match output {
                Output::Respond(ticket, result) => self.respond_transaction(now, ticket, result, out),
                Output::Log(term, operation) => {
                    self.with_frontend(now, out, |frontend, cx| frontend.submit_log(cx, term, operation));
                }
                Output::Marker(term, delivery, call) => {
                    let token = self.transaction_calls.insert(Purpose::Marker(term, delivery));
                    self.call_leader(now, token, call, out);
                }
                Output::WantProducerId(_) if self.is_stopping() => {}
                Output::WantProducerId(at) => {
                    let token = self.transaction_calls.insert(Purpose::ProducerId);
                    self.with_frontend(now, out, |frontend, cx| {
                        frontend.request_producer_id(cx, token, at);
                    });
                }
            }
        }
    }
}

#[cfg(feature = "sim")]
impl Shard {
    pub(crate) fn set_first_producer_epoch(&mut self, epoch: i16) {
        self.transactions.set_first_epoch(epoch);
    }

    pub(crate) fn store(&self) -> &ringfence_engine::store::Store {
        &self.store
    }
}
