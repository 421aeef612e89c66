//! Carries calls between the transaction coordinator, the gates of this shard's partitions, and other brokers.

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{LeaderEpoch, Now, PartitionId};
use ringfence_engine::validation::Validated;

use super::Shard;
use super::produce::ProduceTask;
use crate::core::coordinator::{Term, Ticket, topic};
use crate::core::event::Outbox;
use crate::core::group::{GroupCall, GroupRequest};
use crate::core::message::Message;
use crate::core::transaction::{
    Applicant, Delivery, Output, Participation, TransactionCall, TransactionRequest, TransactionResponse,
    TransactionResult, UNAVAILABLE, Verdict,
};
use crate::core::work::Writer;
use crate::protocol::error::WireError;
use crate::protocol::group_error::GroupError;
use crate::protocol::native::transaction::{AdmissionRequest, MarkerRequest};
use crate::protocol::native::{Acks, ProduceBatch};
use crate::settings::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};

/// How long a marker waits for its replicas. The coordinator then sends it again.
const MARKER_TIMEOUT_MS: u64 = 5_000;

/// A write that waits for its producer's admission.
#[derive(Debug)]
pub(super) enum GatedWrite {
    /// With the token of its append.
    Batch(u64, Box<Validated>),
    Offsets(Ticket, Box<GroupCall>),
}

/// The purpose of a call that this shard has made.
#[derive(Debug)]
pub(super) enum Purpose {
    Admission(Participation),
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
        let result = match &call.request {
            TransactionRequest::Marker(request) => {
                match self.write_marker(now, ticket, call.partition, request, out) {
                    Ok(true) => return,
                    Ok(false) => Ok(TransactionResponse::Done),
                    Err(error) => Err(error),
                }
            }
            _ if self.undisputed_leader(now, call.partition, None).is_none() => {
                Err(GroupError::NOT_COORDINATOR)
            }
            _ => return self.transactions.handle(now, &self.metadata, ticket, call),
        };
        self.respond_transaction(now, ticket, result, out);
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

    /// Returns whether the marker is being written, which takes the ticket. A late copy is not.
    fn write_marker(
        &mut self,
        now: Now,
        ticket: Ticket,
        partition: PartitionId,
        request: &MarkerRequest,
        out: &mut Outbox,
    ) -> Result<bool, GroupError> {
        let (marker, epoch) = (
            request.marker(),
            u32::try_from(request.leader_epoch).ok().map(LeaderEpoch),
        );
        let leader = self
            .undisputed_leader(now, partition, epoch)
            .filter(|_| !self.is_stopping());
        let key = Participation {
            partition,
            leader_epoch: leader.ok_or(WireError::NotLeaderOrFollower)?.epoch(),
            producer_id: marker.producer_id,
        };
        if let Some(known) = self.store.participant(partition, marker.producer_id) {
            GroupError::COORDINATOR_FENCED.unless(marker.coordinator_epoch >= known.coordinator_epoch)?;
            GroupError::INVALID_PRODUCER_EPOCH
                .unless(epoch.is_some() || marker.producer_epoch >= known.epoch)?;
        }
        if !self.admissions.close(now, key, epoch.and(Some(request.stamp))) {
            return Ok(false);
        }
        if (self.metadata.topic(partition.topic)).is_some_and(|topic| topic.name == OFFSETS_TOPIC) {
            let call = GroupCall {
                partition,
                group: String::new(),
                client: Default::default(),
                request: GroupRequest::EndTransaction(marker),
            };
            self.groups.handle(now, &self.metadata, ticket, call);
            return Ok(true);
        }
        let batch = ProduceBatch {
            partition,
            epoch: Some(key.leader_epoch),
            records: BufSlice::copy_of(&marker.encode(self.store.wall_time(now).stamp())),
        };
        let task = ProduceTask::new(ticket, now.after_ms(MARKER_TIMEOUT_MS), Writer::Marker, Acks::All);
        self.begin_produce(now, task, vec![(0, batch)], out);
        Ok(true)
    }

    pub(super) fn seek_admission(
        &mut self,
        now: Now,
        key: Participation,
        applicant: Applicant<GatedWrite>,
        out: &mut Outbox,
    ) {
        let verdicts = self.admissions.submit(key, applicant);
        self.apply_verdicts(now, key, verdicts, out);
    }

    fn apply_verdicts(
        &mut self,
        now: Now,
        key: Participation,
        verdicts: Vec<Verdict<GatedWrite>>,
        out: &mut Outbox,
    ) {
        for verdict in verdicts {
            match verdict {
                Verdict::Proceed(write) => self.finish_write(now, key, write, Ok(()), out),
                Verdict::Refuse(write, error) => self.finish_write(now, key, write, Err(error), out),
                Verdict::Ask(request) => self.request_admission(now, key, request, out),
            }
        }
    }

    fn finish_write(
        &mut self,
        now: Now,
        key: Participation,
        write: GatedWrite,
        result: Result<(), GroupError>,
        out: &mut Outbox,
    ) {
        match (write, result) {
            (GatedWrite::Batch(token, batch), _) => {
                self.on_admission(now, key, token, result.map(|()| *batch), out);
            }
            (GatedWrite::Offsets(ticket, _), Err(error)) => {
                // The client must not take the transaction coordinator's trouble for a move of the group.
                let error = if error.is_transient() {
                    GroupError::LOAD_IN_PROGRESS
                } else {
                    error
                };
                self.send_message(
                    now,
                    ticket.home,
                    Message::GroupDone(ticket.call, Box::new(Err(error))),
                    out,
                );
            }
            (GatedWrite::Offsets(ticket, call), Ok(())) => {
                self.publish_roles();
                match self.undisputed_leader(now, key.partition, Some(key.leader_epoch)) {
                    Some(_) => self.groups.handle(now, &self.metadata, ticket, *call),
                    None => self.groups.refuse(ticket),
                }
            }
        }
    }

    fn request_admission(
        &mut self,
        now: Now,
        key: Participation,
        request: AdmissionRequest,
        out: &mut Outbox,
    ) {
        let token = self.transaction_calls.insert(Purpose::Admission(key));
        let Some(transactions) = self.metadata.named(TRANSACTIONS_TOPIC) else {
            return self.on_transaction_result(now, token, Err(UNAVAILABLE), out);
        };
        let call = TransactionCall {
            partition: topic::partition_of(transactions, &request.transactional_id),
            request: TransactionRequest::Admit(request),
        };
        self.call_leader(now, token, call, out);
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
                let known = self.store.participant(key.partition, key.producer_id);
                let verdicts =
                    (self.admissions).on_response(key, stamp, known.map_or(-1, |it| it.coordinator_epoch));
                self.apply_verdicts(now, key, verdicts, out);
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
                Output::WantProducerId if self.is_stopping() => {}
                Output::WantProducerId => {
                    let token = self.transaction_calls.insert(Purpose::ProducerId);
                    self.with_frontend(now, out, |frontend, cx| frontend.request_producer_id(cx, token));
                }
            }
        }
    }
}
