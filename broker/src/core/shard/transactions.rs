//! Carries calls between the transaction coordinator, the gates of this shard's partitions, and other brokers.

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::transactions::Marker;
use ringfence_engine::types::{LeaderEpoch, Now, PartitionId};
use ringfence_engine::validation::Validated;

use super::Shard;
use super::produce::ProduceTask;
use crate::canary::Mutant;
use crate::core::coordinator::{Term, Ticket, topic};
use crate::core::event::Outbox;
use crate::core::group::{GroupCall, GroupRequest};
use crate::core::message::Message;
use crate::core::transaction::{
    Applicant, Delivery, MarkerVerdict, OpenTransaction, Output, Participation, ProducerLog, TransactionCall,
    TransactionRequest, TransactionResponse, TransactionResult, UNAVAILABLE, Verdict,
};
use crate::core::work::Writer;
use crate::protocol::error::WireError;
use crate::protocol::group_error::GroupError;
use crate::protocol::native::transaction::{AdmissionRequest, InquiryRequest, MarkerRequest};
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

/// A write whose acknowledgement waits for its registration.
#[derive(Debug)]
pub(super) enum HeldWrite {
    Batch { task: u64, part: u32 },
    Offsets(Ticket),
}

/// A client must not take the transaction coordinator's trouble for a move of its group.
fn for_group(error: GroupError) -> GroupError {
    if error.is_transient() {
        GroupError::LOAD_IN_PROGRESS
    } else {
        error
    }
}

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

    /// The epoch in which this shard may write markers to a partition.
    fn marker_epoch(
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
    fn on_marker_request(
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

    fn end_transaction(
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

    /// Asks about the transactions that have held a last stable offset back for a while.
    pub(super) fn check_open_transactions(&mut self, now: Now, out: &mut Outbox) {
        let led = self
            .stuck_offsets
            .lagging()
            .filter_map(|at| Some((at, self.partitions.get(&at)?.leader()?.epoch())));
        let open = led.flat_map(|(partition, leader_epoch)| {
            self.store
                .participants(partition)
                .filter_map(move |(producer_id, it)| {
                    Some((
                        Participation {
                            partition,
                            leader_epoch,
                            producer_id,
                        },
                        it.open_since?,
                    ))
                })
        });
        for key in self
            .inquiries
            .update(now, open, |key| self.admissions.is_registered(key))
        {
            self.inquire_if_open(now, key, out);
        }
    }

    fn inquire_if_open(&mut self, now: Now, key: Participation, out: &mut Outbox) {
        let log = self.producer_log(key);
        if let Some(open) = log
            .open
            .filter(|_| !log.is_changing && !Mutant::LeadersNeverInquire.is_on())
        {
            self.inquire(now, key, open, None, out);
        }
    }

    fn inquire(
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

    fn on_inquiry_result(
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
                Verdict::Proceed(write, registration) => {
                    if let Some(request) = registration {
                        self.await_registration(now, key, &write, request, out);
                    }
                    self.finish_write(now, key, write, Ok(()), out);
                }
                Verdict::Refuse(write, error) => self.finish_write(now, key, write, Err(error), out),
                Verdict::Ask(request) => self.call_coordinator(
                    now,
                    Purpose::Admission(key),
                    TransactionRequest::Admit(request),
                    out,
                ),
                Verdict::Inquire => self.inquire_if_open(now, key, out),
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
                self.respond_group(now, ticket, Err(for_group(error)), out);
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

    fn await_registration(
        &mut self,
        now: Now,
        key: Participation,
        write: &GatedWrite,
        request: AdmissionRequest,
        out: &mut Outbox,
    ) {
        let held = match *write {
            GatedWrite::Batch(token, _) => self.hold_acknowledgement(token),
            GatedWrite::Offsets(ticket, _) => {
                self.held_commits.hold(ticket);
                Some(HeldWrite::Offsets(ticket))
            }
        };
        if let Some(held) = held {
            let purpose = Purpose::Registration(key, request.producer_epoch, held);
            self.call_coordinator(now, purpose, TransactionRequest::Admit(request), out);
        }
    }

    fn release_write(
        &mut self,
        now: Now,
        write: &HeldWrite,
        result: Result<(), GroupError>,
        out: &mut Outbox,
    ) {
        match *write {
            HeldWrite::Batch { task, part } => self.release_acknowledgement(now, (task, part), result, out),
            HeldWrite::Offsets(ticket) => {
                if let Some(result) = self
                    .held_commits
                    .on_registration(ticket, result.map_err(for_group))
                {
                    self.respond_group(now, ticket, result, out);
                }
            }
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
                self.release_write(now, &write, result.map(drop), out);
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
