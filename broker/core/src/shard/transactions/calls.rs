//! Routes the calls between coordinators and partitions' leaders, on any broker, and takes their results.

use ringfence_protocol::native::transaction::AdmissionRequest;
use ringfence_protocol::topic_name::TRANSACTIONS_TOPIC;

use super::{Action, Context, HeldWrite, ShardTransactions};
use crate::coordinator::{Term, Ticket, topic};
use crate::shard::peers::PeerCall;
use crate::transaction::{
    Delivery, Output, Participation, TransactionCall, TransactionRequest, TransactionResponse,
    TransactionResult, UNAVAILABLE,
};
use crate::{NodeId, PartitionId};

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

/// A call in flight.
#[derive(Debug)]
pub(super) struct Outgoing {
    purpose: Purpose,
    /// An admission is kept with its coordinator, so that it can follow that to another broker.
    admission: Option<(PartitionId, NodeId, AdmissionRequest)>,
}

impl ShardTransactions {
    pub(super) fn call_coordinator(
        &mut self,
        cx: &mut Context<'_>,
        purpose: Purpose,
        request: TransactionRequest,
    ) -> Option<Action> {
        let Some(transactions) = cx.metadata.named(TRANSACTIONS_TOPIC) else {
            return self.complete(cx, purpose, Err(UNAVAILABLE));
        };
        let partition = match &request {
            TransactionRequest::Inquire(inquiry) => {
                topic::partition_of_producer(transactions, inquiry.producer_id)
            }
            _ => topic::partition_of(transactions, request.transactional_id()),
        };
        self.call_leader(cx, purpose, TransactionCall { partition, request })
    }

    fn call_leader(
        &mut self,
        cx: &mut Context<'_>,
        purpose: Purpose,
        call: TransactionCall,
    ) -> Option<Action> {
        let metadata = cx.metadata;
        let leader = match call.request {
            // It names the epoch of the present leader.
            TransactionRequest::Marker(_) => metadata.partition(call.partition).and_then(|it| it.leader),
            _ => metadata.coordinator(cx.now.instant(), call.partition),
        };
        let leader = leader.filter(|_| !cx.is_stopping);
        let admission = match (&call.request, leader) {
            (TransactionRequest::Admit(request), Some(node)) => Some((call.partition, node, request.clone())),
            _ => None,
        };
        if leader == Some(metadata.node().node) {
            return Some(Action::Call(
                self.calls.insert(Outgoing { purpose, admission }),
                call,
            ));
        }
        let Some(broker) = leader.and_then(|leader| metadata.brokers().get(&leader)) else {
            return self.complete(cx, purpose, Err(UNAVAILABLE));
        };
        cx.peers.call(
            cx.now,
            broker,
            self.calls.insert(Outgoing { purpose, admission }),
            PeerCall::Transaction(call),
            cx.out,
        );
        None
    }

    pub(in crate::shard) fn on_result(
        &mut self,
        cx: &mut Context<'_>,
        token: u64,
        result: TransactionResult,
    ) -> Option<Action> {
        let Outgoing { purpose, admission } = self.calls.remove(token)?;
        if let Some((at, asked, request)) = admission
            && result.as_ref().is_err_and(|error| error.is_transient())
            && cx.metadata.coordinator(cx.now.instant(), at) != Some(asked)
        {
            return self.call_coordinator(cx, purpose, TransactionRequest::Admit(request));
        }
        self.complete(cx, purpose, result)
    }

    fn complete(&mut self, cx: &Context<'_>, purpose: Purpose, result: TransactionResult) -> Option<Action> {
        match purpose {
            Purpose::Admission(key) => {
                let stamp = result.and_then(|response| match response {
                    TransactionResponse::Admitted(stamp) => Ok(stamp),
                    _ => Err(UNAVAILABLE),
                });
                let verdicts = self.admissions.on_response(key, stamp, cx.producer_log(key));
                Some(Action::Verdicts(key, verdicts))
            }
            Purpose::Registration(key, epoch, write) => {
                self.admissions
                    .on_registration(cx.now, key, epoch, result.is_ok());
                self.release(&write, result.is_ok())
            }
            Purpose::Inquiry(key, operator) => Some(self.on_inquiry_result(cx, key, operator, result)),
            Purpose::Marker(term, delivery) => {
                self.coordinator
                    .on_marker(cx.now, cx.metadata, (term, delivery), result.is_ok());
                None
            }
            Purpose::ProducerId => {
                if let Ok(TransactionResponse::Producer(producer)) = result {
                    self.coordinator.on_producer_id(cx.now, cx.metadata, producer.id);
                }
                None
            }
        }
    }

    /// Takes an output of the coordinator.
    pub(in crate::shard) fn route(&mut self, cx: &mut Context<'_>, output: Output) -> Option<Action> {
        match output {
            Output::Respond(ticket, result) => Some(Action::Respond(ticket, result)),
            Output::Log(term, operation) => Some(Action::Log(term, operation)),
            Output::Marker(term, delivery, call) => {
                self.call_leader(cx, Purpose::Marker(term, delivery), call)
            }
            Output::WantProducerId(_) if cx.is_stopping => None,
            Output::WantProducerId(at) => Some(Action::RequestProducerId(
                self.calls.insert(Outgoing {
                    purpose: Purpose::ProducerId,
                    admission: None,
                }),
                at,
            )),
        }
    }
}
