//! Request handling at the shard that has the connection: both protocols, up to the work for a partition's owner.
//!
//! The frontend has no access to partition state or the store. It queues [`Action`]s instead, which the shard drains in
//! order and before the next frame. That preserves the order of a connection's produce requests.

mod by_shard;
mod connections;
mod dense;
pub(crate) mod fetch_plan;
mod gather;
mod internal_topics;
mod json_calls;
mod kafka;
mod login;
mod metering;
pub(crate) mod native;
mod native_access;
mod native_requests;
mod native_scenarios;
mod operation;
mod parked;
mod router;
mod sessions;
mod share_io;
mod submission;
#[cfg(test)]
mod tests;
mod traffic;
mod withheld;

use std::ops::Range;
use std::sync::Arc;

use ringfence_engine::io::{ConnId, NetEvent};
use ringfence_protocol::Protocol;
use ringfence_protocol::kafka::RequestError;
use ringfence_protocol::kafka::wire::DecodeError;
use ringfence_protocol::native::ProtocolVersion;
use ringfence_protocol::native::catch_up::CatchUpCredit;
use ringfence_protocol::native::push::Registration;
use ringfence_protocol::native::replication::{Ack, ReplicateRequest, Shipment};
use ringfence_protocol::native::scenario::Kind;
use ringfence_protocol::native::{Api, FLAG_RESPONSE, Frame, Response, envelope, report};
use ringfence_protocol::timeline::Report;

use crate::coordinator::{LogOperation, LogResult, Term};
use crate::faults::scenario::ArmedScenarios;
use crate::group::GroupResult;
use crate::limits::budget::Budgets;
use crate::listener::call::{CallRef, Seq};
use crate::listener::{ConnectionQuota, Incoming, Removed};
use crate::mailbox::step::Outbox;
use crate::mailbox::{ConnectionTransfer, LoginCall, Message, SecurityEvent};
use crate::metadata_cache::MetadataCache;
use crate::replica::leader::FollowerIdentity as Replica;
use crate::security::{Access, Authorizer, LogBudget, SecurityState};
use crate::settings::Limits;
use crate::share::{ShareIo, ShareIoResult, ShareMessage, ShareResult};
use crate::stats::ShardStats;
use crate::transaction::{TransactionCall, TransactionResult};
use crate::util::table::Table;
use crate::work::{Work, WorkDone};
use crate::{BufSlice, MonoTime, Now, PartitionId, ShardId, WireError};
pub(crate) use connections::SOFTWARE;
use connections::{ConnectionState, Connections, Listener};
use dense::DenseFetches;
use json_calls::JsonCalls;
use kafka::KafkaApis;
use metering::Metering;
use native_access::Screen;
use native_scenarios::NativeScenarios;
use operation::{NativeCall, Operation, OperationResult, ReplyTo};
use router::Router;
use sessions::Session;
use std::collections::{BTreeMap, VecDeque};
use withheld::Withheld;

/// The index of the Kafka listener in a shard's reactor. The native listener comes first.
pub const KAFKA_LISTENER: u16 = 1;
pub const NATIVE_LISTENER: u16 = 0;

pub(crate) struct Context<'a> {
    pub(crate) now: Now,
    pub(crate) metadata: &'a MetadataCache,
    pub(crate) out: &'a mut Outbox,
}

impl Context<'_> {
    /// A leader that a scenario is about to kill sends its followers nothing.
    #[inline]
    fn is_cut_off(&self) -> bool {
        self.metadata
            .scenarios()
            .is_some_and(|it| it.has_fired(Kind::KillLeader))
    }
}

/// A follower's connection, and the version that its pushes need.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PushTarget {
    pub(crate) conn: ConnId,
    pub(crate) protocol: ProtocolVersion,
}

/// What the shard has to do for its frontend.
#[derive(Debug)]
pub(crate) enum Action {
    /// Work on its own partitions; the result goes to [`Frontend::work_done`].
    Work(Work),
    /// Makes that work stop waiting.
    CompleteNow(CallRef),
    /// The result goes to [`Frontend::respond_to_follower`].
    FollowerFetch {
        peer: Replica,
        call: u64,
        registration: Registration,
        request: ReplicateRequest,
    },
    FollowerAck(Replica, PushTarget, Vec<Ack>),
    CatchUpCredit(Replica, CatchUpCredit),
    FollowerGone(Replica),
    /// The result goes to [`Frontend::respond_with_report`].
    Report(NativeCall, PartitionId),
    /// A message to any shard, including this one.
    Send(ShardId, Message),
    /// The result of [`Frontend::submit_log`].
    LogDone(Term, LogResult),
    /// The result of [`Frontend::submit_transaction`] or [`Frontend::request_producer_id`], with its token.
    TransactionDone(u64, Box<TransactionResult>),
    /// The result of [`Frontend::submit_share_io`].
    ShareIoDone(u64, Box<ShareIoResult>),
}

#[derive(Debug)]
pub(crate) struct Frontend {
    limits: Limits,
    listener: Listener,
    connections: Connections,
    authorizer: Option<Arc<Authorizer>>,
    /// The authorization filters of native requests in progress.
    screens: BTreeMap<(ConnId, Seq), Screen>,
    failure_log: LogBudget,
    router: Router,
    kafka: KafkaApis,
    follower_fetches: Table<NativeCall>,
    json_calls: JsonCalls,
    scenarios: NativeScenarios,
    withheld: Withheld,
    metering: Metering,
    dense: DenseFetches,
    actions: VecDeque<Action>,
    is_stopping: bool,
    stats: Arc<ShardStats>,
}

impl Frontend {
    pub(crate) fn new(
        id: ShardId,
        metadata: &MetadataCache,
        limits: &Limits,
        stats: &Arc<ShardStats>,
        budgets: &Budgets,
    ) -> Frontend {
        let node = metadata.node();
        Frontend {
            limits: limits.clone(),
            listener: Listener::with_limits(limits.clone(), node.shards, Arc::clone(stats))
                .with_budgets(budgets),
            connections: Connections::new(id, &node.config.given, limits, Arc::clone(stats)),
            authorizer: Authorizer::new(&node.config, Arc::clone(stats)),
            screens: BTreeMap::new(),
            failure_log: LogBudget::default(),
            router: Router::new(id, node.shards, limits.clone(), Arc::clone(stats)),
            kafka: KafkaApis::new(id, metadata, limits, budgets),
            follower_fetches: Table::default(),
            json_calls: JsonCalls::default(),
            scenarios: NativeScenarios::default(),
            withheld: Withheld::default(),
            metering: Metering::new(stats),
            dense: DenseFetches::default(),
            actions: VecDeque::new(),
            is_stopping: false,
            stats: Arc::clone(stats),
        }
    }

    pub(crate) fn is_from_broker(&self, conn: ConnId) -> bool {
        self.listener.replica(conn).is_some()
    }

    pub(crate) fn share_connection_quota(&mut self, quota: ConnectionQuota) {
        self.listener.share_quota(quota);
    }

    pub(crate) fn set_limits(&mut self, limits: &Limits) {
        self.listener.set_limits(limits);
        self.limits = limits.clone();
    }

    pub(crate) fn topic_deleted(&mut self, topic: ringfence_engine::types::TopicId) {
        self.metering.topic_deleted(topic);
    }

    /// Ends the measurement of the previous step's request time.
    #[inline]
    pub(crate) fn begin_step(&mut self, now: Now) {
        self.metering.begin_step(now.instant(), &mut self.listener);
    }

    /// Whether no request is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.router.is_idle() && self.follower_fetches.len() == 0 && !self.has_work_for_next_turn()
    }

    pub(crate) fn has_connections(&self) -> bool {
        !self.listener.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn has_kafka_deadlines(&self) -> bool {
        self.kafka.next_deadline().is_some()
    }

    pub(crate) fn next_wake(&self) -> Option<MonoTime> {
        self.listener
            .next_deadline()
            .into_iter()
            .chain(self.kafka.next_deadline())
            .chain(self.withheld.next_wake())
            .chain(self.has_work_for_next_turn().then_some(MonoTime::ZERO))
            .min()
    }

    fn has_work_for_next_turn(&self) -> bool {
        !self.dense.is_idle()
            || self.router.has_deferred()
            || (self.kafka.has_deferred() && !self.listener.is_full_of_responses())
    }

    pub(crate) fn tick(&mut self, cx: &mut Context<'_>) {
        self.router.send_deferred(cx.out);
        self.listener.tick(cx.now, &mut cx.out.net);
        if self.listener.is_review_due(cx.now) {
            self.note_parked();
            if self.listener.review(cx.now, &mut cx.out.net) {
                self.hurry_fetches(None, cx.out);
            }
        }
        self.kafka.tick(cx, &mut self.listener);
        self.withheld.tick(cx, &mut self.listener);
        for (call, response) in self.dense.turn(cx.metadata.tuning()) {
            self.respond(cx, call, response);
        }
    }

    pub(crate) fn on_scenarios(&mut self, scenarios: &ArmedScenarios) {
        self.withheld.keep_only(scenarios);
    }

    pub(crate) fn turn_end(&mut self, out: &mut Outbox) {
        self.listener.lend_buffers(&mut out.net);
        self.metering.turn_end();
    }

    /// Refuses new connections and requests, and ends all waits.
    pub(crate) fn begin_stop(&mut self, out: &mut Outbox) {
        self.is_stopping = true;
        self.listener.stop_accepting();
        self.withheld.keep_only(&ArmedScenarios::default());
        // The owners are stopping too.
        while self.router.has_deferred() {
            self.router.send_deferred(out);
        }
        self.end_waits(None, out);
        self.router.abandon_share_calls();
        self.router.abandon_tiered_deletions();
    }

    pub(crate) fn close_all(&mut self, abort: bool, out: &mut Outbox) {
        self.listener.close_all(abort, &mut out.net);
    }

    fn end_waits(&mut self, conn: Option<ConnId>, out: &mut Outbox) {
        self.hurry_fetches(conn, out);
        self.router.abandon_rebalances(conn);
    }

    fn hurry_fetches(&mut self, conn: Option<ConnId>, out: &mut Outbox) {
        self.router.hurry_fetches(conn, out);
        self.kafka.sessions().hurry(&mut self.listener, conn);
    }

    /// These wait for other requests, and so do not count towards `queued.max.requests`.
    #[inline]
    fn note_parked(&mut self) {
        let parked = self.router.parked() + self.kafka.sessions().parked() + self.follower_fetches.len();
        self.listener.note_fetches(parked);
    }

    pub(crate) fn on_net(&mut self, cx: &mut Context<'_>, event: NetEvent<'_>) {
        self.note_parked();
        let (now, net) = (cx.now, &mut cx.out.net);
        match event {
            NetEvent::Accepted { conn, listener, peer } => {
                let protocol = if listener >= KAFKA_LISTENER { Protocol::Kafka } else { Protocol::Native };
                let state = self.connections.open(conn, listener, peer);
                self.listener.accept(now, conn, peer, protocol, state, net);
                self.review_login(now, conn);
            }
            // End of input. A broker repeats its requests on a new connection, but a client's requests are completed.
            NetEvent::Received { conn, data: [] } if self.listener.replica(conn).is_some() => {
                self.listener.close(conn, false, net);
            }
            NetEvent::Received { conn, data: [] } => {
                self.listener.end_of_input(conn, net);
                self.end_waits(Some(conn), cx.out);
            }
            NetEvent::Received { conn, data } => self.listener.received(now, conn, data, net),
            NetEvent::Filled { conn, buf } => self.listener.filled(now, conn, buf, net),
            NetEvent::Sent { conn, bytes } => self.listener.sent(now, conn, bytes, net),
            NetEvent::HungUp { conn, unread } => {
                self.listener.hung_up(now, conn, unread, net);
                self.end_waits(Some(conn), cx.out);
            }
            NetEvent::Closed { conn } => {
                if self
                    .remove_connection(cx, conn)
                    .is_some_and(|removed| removed.has_requests)
                {
                    self.end_waits(Some(conn), cx.out);
                }
            }
            NetEvent::Released { conn, socket } => {
                if let Some(removed) = self.remove_connection(cx, conn) {
                    self.connections.hand_over(cx, removed, socket);
                }
            }
            NetEvent::Adopted { conn, tag } => {
                if let Some(rest) = self.connections.adopted(cx, &mut self.listener, conn, tag) {
                    self.review_login(now, conn);
                    self.listener.received(now, conn, &rest, &mut cx.out.net);
                }
            }
        }
    }

    /// Every connection ends here, and its fetch and share sessions with it.
    fn remove_connection(&mut self, cx: &mut Context<'_>, conn: ConnId) -> Option<Removed<ConnectionState>> {
        let mut removed = self.listener.remove(cx.now, conn, &mut cx.out.net)?;
        self.actions
            .extend(removed.state.replica.map(Action::FollowerGone));
        self.kafka
            .sessions()
            .close(conn, &mut removed.state.kafka.fetch_session);
        for shard in std::mem::take(&mut removed.state.kafka.share_shards) {
            let message = ShareMessage::Disconnected((self.connections.shard(), conn));
            self.actions
                .push_back(Action::Send(shard, Message::Share(Box::new(message))));
        }
        Some(removed)
    }

    fn review_login(&mut self, now: Now, conn: ConnId) {
        self.listener
            .set_authenticated(now, conn, self.listener.caller(conn).is_some());
        let state = self.listener.state(conn);
        if state.is_some_and(|it| it.session.uses_bearer_tokens()) {
            self.listener.expect_token(conn);
        }
    }

    pub(crate) fn on_security(&mut self, cx: &mut Context<'_>, event: SecurityEvent) {
        match event {
            SecurityEvent::State(state) => {
                self.authorizer
                    .iter_mut()
                    .for_each(|authorizer| authorizer.update(&state));
                self.end_revoked_access(&state, cx.out);
                self.metering.on_new_quotas(cx, &mut self.listener);
            }
            SecurityEvent::Identified {
                conn,
                listener,
                peer,
                identity,
            } => {
                self.connections
                    .identify(&mut self.listener, conn, listener, peer, identity);
                self.review_login(cx.now, conn);
            }
            SecurityEvent::Checked {
                conn,
                seq,
                header,
                user,
            } => {
                if let Some(state) = self.listener.state_mut(conn) {
                    let step = login::checked(
                        cx.now,
                        &mut state.session,
                        self.connections.policies(),
                        header,
                        user,
                    );
                    self.on_login_step(cx, conn, seq, step);
                }
            }
            SecurityEvent::AdminDone { conn, seq, response } => self.respond_kafka(cx, conn, seq, response),
        }
    }

    /// A connection still gets the responses to its requests in progress, one of which may have changed its password.
    fn end_revoked_access(&mut self, state: &SecurityState, out: &mut Outbox) {
        let states = self.listener.states_mut();
        let revoked = states.filter_map(|(conn, it)| it.session.end_if_revoked(state).then_some(conn));
        let revoked = Vec::from_iter(revoked);
        if !revoked.is_empty() {
            tracing::info!(
                count = revoked.len(),
                "closing connections whose user was deleted or has a new password"
            );
        }
        for conn in revoked {
            self.listener.end_of_input(conn, &mut out.net);
            self.end_waits(Some(conn), out);
        }
        // A parked fetch would return later records under the earlier ACLs.
        if self.authorizer.is_some() {
            self.hurry_fetches(None, out);
        }
    }

    fn on_login_step(&mut self, cx: &mut Context<'_>, conn: ConnId, seq: Seq, step: login::Step) {
        let Some(peer) = self.listener.peer(conn) else {
            return;
        };
        match step {
            login::Step::Respond(frame) => {
                self.review_login(cx.now, conn);
                self.respond_kafka(cx, conn, seq, frame);
            }
            login::Step::Check(header, listener, check) => {
                let call = LoginCall {
                    conn,
                    seq,
                    address: peer.ip(),
                    header,
                    listener,
                    check,
                };
                cx.out.send_to_control(Message::CheckLogin(Box::new(call)));
            }
            login::Step::Fail(frame, cause) => {
                self.stats.authentication_failures.add(1);
                if self.failure_log.take(cx.now.mono) {
                    tracing::warn!(%peer, ?cause, "authentication failed (this message is rate-limited)");
                }
                if let Some(state) = self.listener.state_mut(conn) {
                    state.session = Session::default();
                }
                self.respond_kafka(cx, conn, seq, frame);
                self.listener.close(conn, false, &mut cx.out.net);
            }
        }
    }

    /// `None` until the peer is authenticated.
    fn access(&self, now: Now, conn: ConnId) -> Option<Access> {
        Some(Access::new(
            self.authorizer.as_ref(),
            self.listener.caller(conn)?,
            now.instant(),
        ))
    }

    /// Sends a Kafka response. On the native port it is wrapped in an envelope with the same correlation id.
    fn respond_kafka(&mut self, cx: &mut Context<'_>, conn: ConnId, seq: Seq, mut frame: Vec<BufSlice>) {
        if self.listener.protocol(conn) == Some(Protocol::Native) && !frame.is_empty() {
            // The correlation id follows the length, and may span pieces.
            let id = frame.iter().flat_map(|piece| piece.iter()).skip(4).take(4);
            let id = id.fold(0, |id, byte| id << 8 | u64::from(*byte));
            frame = envelope::wrap(FLAG_RESPONSE, id, frame);
        }
        self.metering.enforce(cx, &mut self.listener, conn);
        self.listener.answer(cx.now, conn, seq, frame, &mut cx.out.net);
    }

    pub(crate) fn adopt(&mut self, handover: ConnectionTransfer, out: &mut Outbox) {
        out.net.push(self.connections.adopt(handover));
    }

    pub(crate) fn work_done(&mut self, cx: &mut Context<'_>, done: WorkDone) {
        // The owner that finishes last is the one that the client has waited for.
        if let Some(times) = done.times
            && let Some((conn, seq)) = self.request_about_to_complete(done.call.call)
        {
            self.listener.time_produce(conn, seq, times);
        }
        self.router.work_done(cx, done);
    }

    fn request_about_to_complete(&self, key: u64) -> Option<(ConnId, Seq)> {
        match *self.router.about_to_complete(key)? {
            ReplyTo::Native(call) => Some((call.conn, call.seq)),
            ReplyTo::KafkaDraft { conn, request } => Some((conn, self.kafka.seq_of_draft(request)?)),
            _ => None,
        }
    }

    pub(crate) fn admin_done(&mut self, call: u64, response: Response<BufSlice>) {
        self.router.admin_done(call, response);
    }

    pub(crate) fn grant_producer_ids(&mut self, ids: Option<Range<i64>>, out: &mut Outbox) {
        self.router.grant_producer_ids(ids, out);
    }

    pub(crate) fn respond_to_follower(
        &mut self,
        cx: &mut Context<'_>,
        call: u64,
        shipment: Shipment<BufSlice>,
    ) {
        if let Some(call) = self.follower_fetches.remove(call).filter(|_| !cx.is_cut_off()) {
            self.respond(cx, call, Response::Replicate(shipment));
        }
    }

    pub(crate) fn push_to_follower(&mut self, cx: &mut Context<'_>, conn: ConnId, frame: Vec<BufSlice>) {
        if !cx.is_cut_off() {
            self.listener.push(cx.now, conn, frame, &mut cx.out.net);
        }
    }

    pub(crate) fn respond_with_report(&mut self, cx: &mut Context<'_>, call: NativeCall, report: &Report) {
        let frame = report::response(call.correlation, report);
        self.listener
            .answer(cx.now, call.conn, call.seq, frame, &mut cx.out.net);
    }

    pub(crate) fn group_done(&mut self, call: u64, result: Box<GroupResult>) {
        self.router.group_done(call, result);
    }

    pub(crate) fn transaction_done(&mut self, call: u64, result: Box<TransactionResult>) {
        self.router.transaction_done(call, result);
    }

    pub(crate) fn share_done(&mut self, call: u64, result: Box<ShareResult>) {
        self.router.share_done(call, result);
    }

    pub(crate) fn submit_share_io(&mut self, cx: &mut Context<'_>, token: u64, io: ShareIo) {
        if self.is_stopping && matches!(io, ShareIo::State(_)) {
            return self.complete(
                cx,
                ReplyTo::ShareIo(token),
                OperationResult::refused(WireError::ShuttingDown),
            );
        }
        self.router
            .submit(cx, share_io::operation(cx.metadata, io), ReplyTo::ShareIo(token));
    }

    /// Takes a call to the shard of this broker that owns its partition.
    pub(crate) fn submit_transaction(&mut self, cx: &mut Context<'_>, token: u64, call: TransactionCall) {
        (self.router).submit(cx, Operation::Transaction(Box::new(call)), ReplyTo::Shard(token));
    }

    pub(crate) fn request_producer_id(&mut self, cx: &mut Context<'_>, token: u64, at: PartitionId) {
        let known = cx
            .metadata
            .topic(at.topic)
            .map_or(0, |topic| topic.partitions.len() as u32);
        let (index, partitions) = (at.index, known.max(at.index + 1));
        self.router.submit(
            cx,
            Operation::TransactionalProducerId { index, partitions },
            ReplyTo::Shard(token),
        );
    }

    /// Reports changes of partitions that a connection's fetch session watches.
    pub(crate) fn partitions_changed(&mut self, cx: &Context<'_>, conn: ConnId, partitions: &[PartitionId]) {
        self.kafka
            .sessions()
            .changed(cx, &mut self.listener, conn, partitions);
    }

    /// The coordinator's log takes the same path as a client's records.
    pub(crate) fn submit_log(&mut self, cx: &mut Context<'_>, term: Term, operation: LogOperation) {
        self.router.submit(
            cx,
            internal_topics::operation(term, operation),
            ReplyTo::Coordinator(term),
        );
    }

    /// Processes queued work until there is an action for the shard; `None` when nothing is left.
    #[inline]
    pub(crate) fn next_action(&mut self, cx: &mut Context<'_>) -> Option<Action> {
        loop {
            if !self.actions.is_empty() {
                return self.actions.pop_front();
            }
            if self.router.has_output() {
                match self.router.next_output()? {
                    router::Output::Action(action) => return Some(action),
                    router::Output::Completed(reply_to, result) => self.complete(cx, reply_to, result),
                }
            } else if self.kafka.may_have_output()
                && let Some(output) = self.next_kafka_output()
            {
                self.on_kafka_output(cx, output);
            } else if self.listener.may_have_frames()
                && let Some(incoming) = self.listener.next_frame()
            {
                match self.metering.entry_wait(cx, &mut self.listener, &incoming) {
                    Some(until) => self.listener.postpone(incoming, MonoTime(until)),
                    None => self.on_frame(cx, incoming),
                }
            } else {
                return None;
            }
        }
    }

    /// False only if [`Self::next_action`] has nothing to do.
    #[inline]
    pub(crate) fn may_have_actions(&self) -> bool {
        !self.actions.is_empty()
            || self.router.has_output()
            || self.kafka.may_have_output()
            || self.listener.may_have_frames()
    }

    #[inline]
    fn next_kafka_output(&mut self) -> Option<kafka::Output> {
        let has_admin_room = self.is_stopping || self.router.has_admin_room();
        self.kafka
            .next_output(has_admin_room, |conn| self.listener.peer(conn).is_some())
    }

    fn on_kafka_output(&mut self, cx: &mut Context<'_>, output: kafka::Output) {
        match output {
            kafka::Output::Submit(operation, reply_to) => self.submit(cx, operation, reply_to),
            kafka::Output::Respond(conn, seq, frame) => self.respond_kafka(cx, conn, seq, frame),
            // Scenarios hit no envelopes, so the frame is complete.
            kafka::Output::Delay(conn, seq, frame, scenario) => {
                self.withheld.delay(cx, (conn, seq), frame, scenario);
            }
            kafka::Output::Hang(conn, seq, scenario) => {
                self.withheld.hang(cx, &mut self.listener, (conn, seq), scenario);
            }
            kafka::Output::Security(call) => cx.out.send_to_control(Message::SecurityAdmin(call)),
            kafka::Output::Close(conn) => self.listener.close(conn, false, &mut cx.out.net),
            kafka::Output::Hurry(conn) => self.router.hurry_fetches(Some(conn), cx.out),
            kafka::Output::Send(shard, message) => self.actions.push_back(Action::Send(shard, message)),
        }
    }

    fn on_frame(&mut self, cx: &mut Context<'_>, incoming: Incoming) {
        let Incoming {
            conn, seq, protocol, ..
        } = incoming;
        if self.withheld.is_hung(conn) {
            return self.listener.skip(cx.now, conn, seq, &mut cx.out.net);
        }
        if cx.metadata.security().is_none()
            && !self.listener.caller(conn).is_some_and(|caller| caller.is_broker)
        {
            // Users and ACLs are not loaded, so any response would be a wrong and fatal denial. The client tries
            // another broker.
            return self.listener.close(conn, true, &mut cx.out.net);
        }
        let bytes = incoming.frame.len();
        let error = match protocol {
            Protocol::Kafka => match self.on_kafka_frame(cx, &incoming) {
                Ok(()) => return,
                Err(RequestError::Malformed(DecodeError::TooMany)) => {
                    self.report_too_many_items(cx.now, conn)
                }
                Err(error) => error.to_string(),
            },
            Protocol::Native => match Frame::open(incoming.frame, self.limits.max_request_bytes) {
                Ok(frame)
                    if incoming.greeted
                        && frame.header.is(Api::Envelope)
                        && frame.tail().len() >= ringfence_protocol::kafka::LENGTH =>
                {
                    return self.on_frame(
                        cx,
                        Incoming {
                            frame: frame.tail(),
                            protocol: Protocol::Kafka,
                            ..incoming
                        },
                    );
                }
                Ok(frame) => {
                    // The refusal of an unknown API has Hello's number; the client matches it by correlation id.
                    let api = Api::from_number(frame.header.api)
                        .filter(|it| it.has_layout())
                        .unwrap_or(Api::Hello);
                    let call = NativeCall {
                        conn,
                        seq,
                        api,
                        protocol: frame.header.protocol(),
                        correlation: frame.header.correlation,
                    };
                    if incoming.greeted {
                        self.metering
                            .on_native_request(cx, &mut self.listener, call, bytes);
                    }
                    return self.on_native_frame(cx, call, &frame, incoming.greeted);
                }
                Err(error) => error.to_string(),
            },
        };
        tracing::debug!(%conn, error, "closing a connection: malformed or unsupported request");
        self.stats.malformed.add(1);
        self.listener
            .close(conn, protocol == Protocol::Native, &mut cx.out.net);
    }

    /// Logs and returns the cause, because the client sees only a disconnect.
    #[cold]
    fn report_too_many_items(&mut self, now: Now, conn: ConnId) -> String {
        let cause = "a request has too many items; split it, or raise a small queued.max.request.bytes";
        if self.failure_log.take(now.mono) {
            tracing::warn!(peer = ?self.listener.peer(conn), "closing a connection: {cause}");
        }
        cause.to_owned()
    }

    /// Drops a request whose login was not renewed in time. Its client connects again.
    fn close_expired(&mut self, cx: &mut Context<'_>, conn: ConnId, seq: Seq) {
        self.stats.logins_expired.add(1);
        self.listener.skip(cx.now, conn, seq, &mut cx.out.net);
        self.listener.close(conn, false, &mut cx.out.net);
    }

    fn on_kafka_frame(&mut self, cx: &mut Context<'_>, incoming: &Incoming) -> Result<(), RequestError> {
        let Incoming { conn, seq, .. } = *incoming;
        let Some(state) = self.listener.state_mut(conn) else {
            debug_assert!(false, "only an open connection has frames to dispatch");
            return Ok(());
        };
        if login::is_handshake(&incoming.frame) {
            state.session.begin_renewal(cx.now);
        }
        if state.session.has_expired(cx.now) {
            self.close_expired(cx, conn, seq);
        } else if let Some(caller) = state.session.caller() {
            let access = Access::new(self.authorizer.as_ref(), caller, cx.now.instant());
            let account = self
                .metering
                .on_kafka_request(cx, &mut state.account, caller, &incoming.frame);
            let memory = self
                .kafka
                .on_frame(cx, incoming, (access, account), &mut state.kafka)?;
            self.listener.charge(conn, seq, memory);
            self.metering.enforce(cx, &mut self.listener, conn);
        } else if let Some(security) = cx.metadata.security() {
            let policies = self.connections.policies();
            let step = login::on_frame(cx.now, &mut state.session, policies, security, &incoming.frame);
            self.on_login_step(cx, conn, seq, step);
        }
        self.stats.kafka_requests.add(1);
        Ok(())
    }
}
