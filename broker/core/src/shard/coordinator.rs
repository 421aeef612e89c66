//! Connects the coordinators to the shard's partitions and to the other shards.

use std::sync::Arc;

use ringfence_engine::formats::batch::marker::Marker;
use ringfence_protocol::native::{Acks, ProduceBatch};
use ringfence_protocol::topic_name::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};

use super::Shard;
use super::produce::ProduceTask;
use super::session::Authority;
use super::transactions::{Action, Context, GatedWrite, HeldWrite, ShardTransactions, for_group};
use crate::coordinator::{LogResult, Term, Ticket};
use crate::event::Outbox;
use crate::group::{GroupCall, GroupRequest, GroupResult};
use crate::message::Message;
use crate::transaction::{Applicant, Participation, TransactionResult, Verdict};
use crate::work::Writer;
use crate::{BufSlice, Canary, GroupError, Now};

/// How long a marker waits for its replicas. The coordinator then sends it again.
const MARKER_TIMEOUT_MS: u64 = 5_000;

impl Shard {
    pub(super) fn on_group_call(&mut self, now: Now, ticket: Ticket, call: GroupCall, out: &mut Outbox) {
        self.publish_roles();
        let Some(leader) = self.undisputed_leader(now, call.partition, None) else {
            return self.groups.refuse(ticket);
        };
        let GroupRequest::CommitInTransaction(request) = &call.request else {
            return self.groups.handle(now, &self.metadata, ticket, call);
        };
        let key = Participation {
            partition: call.partition,
            leader_epoch: leader.epoch(),
            producer_id: request.producer.id,
        };
        let applicant = Applicant {
            transaction: Arc::clone(&request.transaction),
            producer_epoch: request.producer.epoch,
            write: GatedWrite::Offsets(ticket, Box::new(call)),
        };
        self.seek_admission(now, key, applicant, out);
    }

    pub(super) fn on_log_done(&mut self, now: Now, term: Term, result: LogResult) {
        match self.metadata.topic(term.partition.topic) {
            Some(topic) if topic.name == TRANSACTIONS_TOPIC => {
                self.transactions
                    .coordinator_mut()
                    .complete(now, &self.metadata, term, result);
            }
            _ => self.groups.complete(now, &self.metadata, term, result),
        }
    }

    #[inline(never)]
    pub(super) fn send_group_responses(&mut self, now: Now, out: &mut Outbox) {
        for (ticket, result) in self.groups.take_responses() {
            if let Some(result) = self.transactions.on_group_response(ticket, result)
                && let Some(result) =
                    self.with_shares(now, |it, env| it.on_group_response(env, ticket, result))
            {
                self.respond_group(now, ticket, result, out);
            }
        }
    }

    pub(super) fn respond_group(&mut self, now: Now, ticket: Ticket, result: GroupResult, out: &mut Outbox) {
        self.send_message(
            now,
            ticket.home,
            Message::GroupDone(ticket.call, Box::new(result)),
            out,
        );
    }

    /// Polls the coordinators. Their appends join this turn's journal frame.
    pub(super) fn drive_coordinator(&mut self, now: Now, out: &mut Outbox) {
        self.publish_roles();
        self.transactions.coordinator_mut().poll(now, &self.metadata);
        for (term, operation) in self.groups.poll(now, &self.metadata) {
            self.with_frontend(now, out, |frontend, cx| frontend.submit_log(cx, term, operation));
        }
        self.pump(now, out);
    }

    /// Tells the coordinators and the watches of changes in leadership.
    pub(super) fn publish_roles(&mut self) {
        if !std::mem::take(&mut self.roles_changed) {
            return;
        }
        self.watches.touch_all();
        self.shares.touch(None);
        let offsets = self.metadata.named(OFFSETS_TOPIC);
        let max_batch_bytes = offsets.map_or(0, |topic| topic.settings.max_message_bytes);
        self.groups.lead(&self.terms(OFFSETS_TOPIC), max_batch_bytes);
        let terms = self.terms(TRANSACTIONS_TOPIC);
        self.transactions.coordinator_mut().lead(&terms);
    }

    /// The partitions of an internal topic that this shard coordinates.
    fn terms(&self, name: &str) -> Vec<Term> {
        let topic = self.metadata.named(name).filter(|_| !self.is_stopping());
        let owned = (topic.iter()).flat_map(|topic| self.owned(topic.id, 0..topic.partitions.len() as u32));
        let terms = owned.filter_map(|partition| {
            Some(Term {
                partition,
                epoch: self.leading(partition, None).ok()?.leader()?.epoch(),
            })
        });
        terms.collect()
    }

    /// Passes an event to the shard's transactions, and carries out what they decide.
    #[inline(never)]
    pub(super) fn with_transactions(
        &mut self,
        now: Now,
        out: &mut Outbox,
        event: impl FnOnce(&mut ShardTransactions, &mut Context<'_>) -> Option<Action>,
    ) {
        self.publish_roles();
        let mut cx = Context {
            now,
            shard: self.id,
            is_stopping: self.is_stopping(),
            authority: Authority {
                now,
                session_expires_at: self.session_expires_at,
                metadata: &self.metadata,
                followers: &self.follower_sessions,
            },
            metadata: &self.metadata,
            partitions: &self.partitions,
            store: &self.store,
            groups: &self.groups,
            peers: &mut self.peers,
            out,
        };
        if let Some(action) = event(&mut self.transactions, &mut cx) {
            self.on_transaction_action(now, action, out);
        }
    }

    pub(super) fn seek_admission(
        &mut self,
        now: Now,
        key: Participation,
        applicant: Applicant<GatedWrite>,
        out: &mut Outbox,
    ) {
        let action = self.transactions.submit(key, applicant);
        self.on_transaction_action(now, action, out);
    }

    pub(super) fn respond_transaction(
        &mut self,
        now: Now,
        ticket: Ticket,
        result: TransactionResult,
        out: &mut Outbox,
    ) {
        let message = Message::TransactionDone(ticket.call, Box::new(result));
        self.send_message(now, ticket.home, message, out);
    }

    fn on_transaction_action(&mut self, now: Now, action: Action, out: &mut Outbox) {
        match action {
            Action::Respond(ticket, result) => self.respond_transaction(now, ticket, result, out),
            Action::RespondToCommit(ticket, result) => self.respond_group(now, ticket, result, out),
            Action::Call(token, call) => {
                self.with_frontend(now, out, |it, cx| it.submit_transaction(cx, token, call));
            }
            Action::RequestProducerId(token, at) => {
                self.with_frontend(now, out, |it, cx| it.request_producer_id(cx, token, at));
            }
            Action::Log(term, operation) => {
                self.with_frontend(now, out, |it, cx| it.submit_log(cx, term, operation));
            }
            Action::Verdicts(key, verdicts) => {
                for verdict in verdicts {
                    self.apply_verdict(now, key, verdict, out);
                }
            }
            Action::Release { part, is_registered } => {
                self.with_produces(now, out, |it, _, _| it.on_registration(part, is_registered));
            }
            Action::WriteMarker {
                ticket,
                key,
                marker,
                is_final,
            } => {
                if let Some(state) = self.partitions.get(&key.partition).filter(|_| is_final) {
                    self.store.set_decided(key.partition, key.producer_id);
                    self.wake(state.slot());
                }
                self.write_marker(now, ticket, key, marker, out);
            }
        }
    }

    fn apply_verdict(
        &mut self,
        now: Now,
        key: Participation,
        verdict: Verdict<GatedWrite>,
        out: &mut Outbox,
    ) {
        match verdict {
            Verdict::Proceed(write, None) => self.finish_write(now, key, write, Ok(()), out),
            Verdict::Proceed(write, Some(request)) => {
                let held = match write {
                    GatedWrite::Batch(token, _) => self
                        .produces
                        .await_registration(&self.store_calls, token)
                        .map(HeldWrite::Batch),
                    GatedWrite::Offsets(ticket, _) => Some(HeldWrite::Offsets(ticket)),
                };
                self.with_transactions(now, out, |it, cx| it.register(cx, key, held?, request));
                self.finish_write(now, key, write, Ok(()), out);
            }
            Verdict::Refuse(write, error) => self.finish_write(now, key, write, Err(error), out),
            Verdict::Ask(request) => {
                self.with_transactions(now, out, |it, cx| it.request_admission(cx, key, request));
            }
            Verdict::Inquire => self.with_transactions(now, out, |it, cx| it.inquire_if_open(cx, key)),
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
                self.with_produces(now, out, |produces, cx, partitions| {
                    produces.on_admission(cx, partitions, (token, key.partition), result.map(|()| &*batch));
                });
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
        let acks = if Canary::MarkerAckedBeforeCommit.is_on() {
            Acks::None
        } else {
            Acks::All
        };
        let task = ProduceTask::new(
            ticket,
            now.instant().after_ms(MARKER_TIMEOUT_MS),
            Writer::Marker,
            acks,
        );
        self.begin_produce(now, task, vec![(0, batch)], Box::default(), out);
    }
}

#[cfg(feature = "sim")]
impl Shard {
    pub fn set_first_producer_epoch(&mut self, epoch: i16) {
        self.transactions.coordinator_mut().set_first_epoch(epoch);
    }

    pub fn store(&self) -> &ringfence_engine::store::Store {
        &self.store
    }
}
