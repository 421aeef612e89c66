//! Connects the coordinators to the shard's partitions and to the other shards.

use std::sync::Arc;

use ringfence_engine::formats::batch::marker::Marker;
use ringfence_protocol::native::{Acks, ProduceBatch};
use ringfence_protocol::topic_name::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};

use super::Shard;
use super::handovers::Handovers;
use super::partition::{Partition, Role};
use super::preloads::{self, Preloads};
use super::produce::ProduceTask;
use super::session::Authority;
use super::transactions::{Action, Context, GatedWrite, HeldWrite, ShardTransactions, for_group};
use super::waiting_calls::{Call, WaitingCalls};
use crate::coordinator::{LogResult, Term, Ticket};
use crate::group::{GroupCall, GroupRequest, GroupResult};
use crate::mailbox::Message;
use crate::mailbox::control::ShardEvent;
use crate::mailbox::step::Outbox;
use crate::transaction::{Applicant, Participation, TransactionRequest, TransactionResult, Verdict};
use crate::work::Writer;
use crate::{BufSlice, Canary, GroupError, MonoTime, Now, PartitionId, WireError};

/// How long a marker waits for its replicas. The coordinator then sends it again.
const MARKER_TIMEOUT_MS: u64 = 5_000;

/// What the coordinators need while partitions change their leaders.
#[derive(Debug, Default)]
pub(super) struct Succession {
    pub(super) preloads: Preloads,
    waiting: WaitingCalls,
    /// The last turn had handovers, so coordinators may be frozen.
    had_handovers: bool,
}

impl Succession {
    #[inline]
    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        self.preloads.next_wake().or_else(|| self.waiting.next_wake())
    }
}

/// Whether a partition takes no calls until its handover ends.
fn is_held(handovers: &Handovers, at: PartitionId) -> bool {
    handovers.holds_writes(at) && !Canary::CoordinatorKeepsWriting.is_on()
}

/// A listing writes nothing, and its client would not look for the successor. The hold itself may wait for a marker.
fn passes_hold(shard: &Shard, call: &Call) -> bool {
    let at = call.partition();
    call.is_listing()
        || (call.is_marker() && shard.handovers.awaits_appends(at) && !shard.metadata.has_coordinator(at))
}

/// Whether a partition's calls would soon get a better response.
fn is_blocked(shard: &Shard, at: PartitionId) -> bool {
    let is_arriving = shard.partitions.get(&at).is_some_and(|state| match state.role() {
        Role::BecomingLeader => true,
        Role::Leading => shard.groups.is_loading(at) || shard.transactions.coordinator().is_loading(at),
        _ => shard.handovers.inherited_by(shard.metadata.node().node, at) == Some(state.assigned_epoch()),
    });
    !shard.is_stopping() && (is_held(&shard.handovers, at) || is_arriving)
}

/// Freezes the coordinators that hand over, and gives the next term to those that take over.
#[cold]
fn follow_handovers(shard: &mut Shard, now: Now) {
    let (handovers, metadata) = (&shard.handovers, &shard.metadata);
    shard.succession.had_handovers = !handovers.is_empty();
    shard.groups.freeze(now, metadata, |at| is_held(handovers, at));
    (shard.transactions.coordinator_mut()).freeze(|at| is_held(handovers, at));
    let inherited = handovers.to(metadata.node().node);
    let inherited = inherited.filter(|it| metadata.has_coordinator(it.partition));
    shard.roles_changed |= shard.succession.preloads.update(&shard.partitions, inherited);
}

#[cold]
fn preload(shard: &mut Shard, now: Now, out: &mut Outbox) {
    let begun = shard.succession.preloads.poll(preloads::Context {
        now,
        partitions: &shard.partitions,
        store: &mut shard.store,
        store_calls: &mut shard.store_calls,
        disk: &mut out.disk,
    });
    for (term, read) in begun {
        shard.with_frontend(now, out, |frontend, cx| frontend.submit_log(cx, term, read));
    }
    let loaded = shard.succession.preloads.take_loaded();
    if !loaded.is_empty() {
        out.send_event(ShardEvent::ReadyToHandOver(loaded));
    }
    shard.pump(now, out);
}

#[cold]
fn resume_calls(shard: &mut Shard, now: Now, out: &mut Outbox) {
    let mut waiting = std::mem::take(&mut shard.succession.waiting);
    let due = waiting.take_due(now.instant(), |at| is_blocked(shard, at));
    shard.succession.waiting = waiting;
    for (ticket, call) in due {
        shard.on_coordinator_call(now, ticket, call, out);
    }
}

impl Shard {
    pub(super) fn on_coordinator_call(&mut self, now: Now, ticket: Ticket, call: Call, out: &mut Outbox) {
        self.publish_roles();
        let (at, memory) = (call.partition(), self.limits.max_shard_bytes);
        let is_held = is_held(&self.handovers, at);
        let is_exempt = is_held && passes_hold(self, &call);
        let call = if is_exempt {
            Some(call)
        } else {
            let is_blocked = is_blocked(self, at);
            (self.succession.waiting).offer(now.instant(), is_blocked, memory, ticket, call)
        };
        let call = match call.map(|call| (is_held && !is_exempt, call)) {
            None => return,
            Some((true, Call::Group(_))) => return self.groups.refuse(ticket),
            Some((true, Call::Transaction(call))) => {
                let error = match call.request {
                    TransactionRequest::Marker(_) => WireError::NotLeaderOrFollower.into(),
                    _ => GroupError::NOT_COORDINATOR,
                };
                return self.respond_transaction(now, ticket, Err(error), out);
            }
            Some((false, Call::Transaction(call))) => {
                return self.with_transactions(now, out, |it, cx| it.on_call(cx, ticket, *call));
            }
            Some((false, Call::Group(call))) => *call,
        };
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
        self.succession.waiting.touch();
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
        if !self.handovers.is_empty() || self.succession.had_handovers || !self.succession.preloads.is_empty()
        {
            follow_handovers(self, now);
        }
        self.publish_roles();
        if !self.succession.waiting.is_empty() {
            resume_calls(self, now, out);
        }
        self.transactions.coordinator_mut().poll(now, &self.metadata);
        for (term, operation) in self.groups.poll(now, &self.metadata) {
            self.on_transaction_action(now, Action::Log(term, operation), out);
        }
        self.pump(now, out);
        if !self.succession.preloads.is_empty() {
            preload(self, now, out);
        }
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

    /// The partitions of an internal topic that this shard coordinates, or is about to.
    fn terms(&self, name: &str) -> Vec<Term> {
        let topic = self.metadata.named(name).filter(|_| !self.is_stopping());
        let owned = (topic.iter()).flat_map(|topic| self.owned(topic.id, 0..topic.partitions.len() as u32));
        let terms = owned.filter_map(|partition| {
            let led = self.leading(partition, None).ok().and_then(Partition::leader);
            let led = led.map(|it| Term {
                partition,
                epoch: it.epoch(),
            });
            led.or_else(|| self.succession.preloads.term(partition))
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
                if let Some(operation) = self.succession.preloads.intercept(term, operation) {
                    self.with_frontend(now, out, |it, cx| it.submit_log(cx, term, operation));
                }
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
            // The hold has begun during its admission, which it must seek again.
            Verdict::Proceed(GatedWrite::Offsets(ticket, call), _)
                if is_held(&self.handovers, key.partition) =>
            {
                (self.succession.waiting).put_back(now.instant(), ticket, Call::Group(call));
            }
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
            Verdict::Refuse(write, error) => {
                tracing::debug!(partition = %key.partition, error.code, "a transactional write is not admitted");
                self.finish_write(now, key, write, Err(error), out);
            }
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
        let acks = if Canary::MarkerAckedBeforeCommit.is_on() { Acks::None } else { Acks::All };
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

    /// Whether it tells the partition's end in this epoch, and knows of so many edits of its tails.
    pub fn leads_with(&self, at: crate::PartitionId, epoch: crate::LeaderEpoch, tail_edits: u32) -> bool {
        let topic = self.metadata.topic(at.topic);
        let leader = self.leading(at, Some(epoch)).ok().and_then(|it| it.leader());
        leader.is_some_and(|it| !it.may_lack_tail())
            && topic.is_some_and(|it| it.state.tail_edits == tail_edits)
    }

    pub fn store(&self) -> &ringfence_engine::store::Store {
        &self.store
    }
}
