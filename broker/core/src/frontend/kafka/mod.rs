//! Kafka requests in progress. A [`Handler`] turns each into a [`Plan`]; this runs the plans.

mod broker_configs;
mod broker_view;
mod configs;
mod coordinator;
mod dispatch;
mod draft;
mod empty_batches;
mod fetch;
mod fetch_session;
mod group_configs;
mod group_offsets;
mod groups;
mod handler;
mod log_dirs;
mod metadata;
mod offsets;
mod offsets_watchdog;
mod plan;
mod produce;
mod purged_markers;
mod replicas;
mod scenarios;
mod security;
mod share_fetch;
mod share_groups;
mod sliced;
mod topic_partitions;
mod topics;
mod transactions;

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use ringfence_engine::io::ConnId;
use ringfence_protocol::kafka::{
    self, DecodedRequest, Request, RequestError, RequestHeader, ResponseEncoder, Spares,
};
use ringfence_protocol::native::Refusal;
use ringfence_protocol::native::scenario::Kind;
use smallvec::SmallVec;

use self::sliced::SlicedResponse;
use super::Context;
use super::connections::Listener;
use super::operation::{Operation, OperationResult, ReplyTo};
use crate::faults::scenario::Armed;
use crate::frontend::traffic::Account;
use crate::group::GroupConfig;
use crate::limits::budget::Budgets;
use crate::limits::quota::Resource;
use crate::limits::tuning::Threshold;
use crate::listener::Incoming;
use crate::listener::call::Seq;
use crate::mailbox::{AdminCall, Message, SecurityCall};
use crate::metadata_cache::MetadataCache;
use crate::security::Access;
use crate::settings::Limits;
use crate::util::table::Table;
use crate::{BufSlice, MonoTime, ShardId, WireError};
use draft::Draft;
use fetch_session::{FetchSession, FetchSessions};
use handler::Handler;
use offsets_watchdog::OffsetsWatchdog;
use plan::{Body, Finish, Plan, Results};

/// The approximate memory of one request item, which may be only a few bytes on the wire.
const ITEM_BYTES: usize = 96;
/// The same with its part of the response.
const ITEM_WITH_RESPONSE_BYTES: usize = 256;
/// A request may have this many items, however small the budget is.
const MIN_ITEMS: usize = 1 << 15;
/// The maximum number of operations of one request that the control thread has at a time.
const MAX_ADMIN_PARTS: usize = 64;
const TIMED_OUT: &str = "the request timed out; it may still take effect";

#[derive(Debug)]
pub(super) enum Output {
    Submit(Operation, ReplyTo),
    Respond(ConnId, Seq, Vec<BufSlice>),
    /// A response that the scenario `delay-response` has hit.
    Delay(ConnId, Seq, Vec<BufSlice>, Arc<Armed>),
    Hang(ConnId, Seq, Arc<Armed>),
    Close(ConnId),
    Security(Box<SecurityCall>),
    /// Makes the connection's fetches stop waiting.
    Hurry(ConnId),
    Send(ShardId, Message),
}

/// What a connection keeps between its requests.
#[derive(Debug, Default)]
pub(super) struct KafkaConnection {
    pub(super) fetch_session: Option<Box<FetchSession>>,
    /// The shards on which it may have opened a share session.
    pub(super) share_shards: BTreeSet<ShardId>,
    is_librdkafka: bool,
}

/// Where a request came from.
#[derive(Debug)]
struct Origin {
    conn: ConnId,
    seq: Seq,
    header: RequestHeader,
    access: Access,
    account: Arc<Account>,
    scenario: Option<Arc<Armed>>,
    shard: ShardId,
    is_librdkafka: bool,
}

impl Origin {
    fn handler<'a>(&self, cx: &Context<'a>) -> Handler<'a> {
        Handler {
            metadata: cx.metadata,
            access: self.access.clone(),
            version: self.header.shape.version,
            is_librdkafka: self.is_librdkafka,
            now: cx.now.instant(),
            shard: self.shard,
        }
    }

    fn respond(
        &self,
        cx: &Context<'_>,
        encoder: &mut ResponseEncoder,
        body: &dyn kafka::wire::Field,
    ) -> Output {
        let (mut frame, has_error) = encoder.encode(&self.header, body, None);
        let bytes = crate::util::pieces::length(&frame);
        self.account.on_response(cx.now.mono, bytes, has_error);
        // A fetch is charged by the size of its response, so that is encoded twice. Its records are not copied.
        if self.account.has_quota()
            && let Some(throttle_ms) = self.throttle(cx.now.instant(), bytes)
        {
            frame = encoder.encode(&self.header, body, Some(throttle_ms)).0;
        }
        match &self.scenario {
            Some(armed) if armed.on_response(has_error) => match armed.kind() {
                Kind::DelayResponse => Output::Delay(self.conn, self.seq, frame, Arc::clone(armed)),
                _ => Output::Close(self.conn),
            },
            Some(armed) if armed.kind() == Kind::FailRequests => Output::Respond(
                self.conn,
                self.seq,
                self.header.encode_failed(body, armed.error()),
            ),
            _ => Output::Respond(self.conn, self.seq, frame),
        }
    }

    fn throttle(&self, now: MonoTime, response_bytes: usize) -> Option<i32> {
        let resource = match self.header.api {
            kafka::Api::Produce => Resource::ProducedBytes,
            kafka::Api::Fetch | kafka::Api::ShareFetch => {
                self.account
                    .charge(now.0, Resource::FetchedBytes, response_bytes as u64);
                Resource::FetchedBytes
            }
            _ => Resource::RequestTime,
        };
        self.account.throttle_ms(now.0, resource)
    }
}

/// A request that waits for the results of its operations, or for its deadline.
struct Pending {
    origin: Origin,
    deadline: Option<MonoTime>,
    results: SmallVec<Option<OperationResult>, 1>,
    missing: usize,
    /// Its remaining operations, which wait for capacity at the control thread.
    queued: VecDeque<Operation>,
    /// Whether it is in [`KafkaApis::turns`].
    has_turn: bool,
    finish: Finish,
}

impl fmt::Debug for Pending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending")
            .field("origin", &self.origin)
            .finish_non_exhaustive()
    }
}

#[derive(Debug)]
pub(super) struct KafkaApis {
    shard: ShardId,
    max_timeout_ms: u64,
    /// The items of one request must fit the budgets of all shards together.
    max_items: usize,
    groups: GroupConfig,
    sessions: FetchSessions,
    watchdog: OffsetsWatchdog,
    pending: Table<Pending>,
    drafts: Table<(Origin, Draft)>,
    spares: Spares,
    encoder: ResponseEncoder,
    deadlines: BTreeSet<(MonoTime, u64)>,
    /// Requests with queued operations take turns, so that none waits for all of another's.
    turns: VecDeque<u64>,
    /// One is built at a time, so that only one is incomplete in memory.
    sliced: VecDeque<(Origin, Box<dyn SlicedResponse>)>,
    deferred: VecDeque<Output>,
    outputs: VecDeque<Output>,
}

/// The items that one request may have, given the memory of all shards for requests.
pub(super) fn max_items(request_memory: usize) -> usize {
    (request_memory / ITEM_WITH_RESPONSE_BYTES).clamp(MIN_ITEMS, kafka::wire::MAX_ITEMS)
}

impl KafkaApis {
    pub(super) fn new(
        id: ShardId,
        metadata: &MetadataCache,
        limits: &Limits,
        budgets: &Budgets,
    ) -> KafkaApis {
        let node = metadata.node();
        KafkaApis {
            shard: id,
            max_timeout_ms: limits.max_request_timeout_ms,
            max_items: max_items(
                limits
                    .max_shard_bytes
                    .saturating_mul(metadata.shard_count().into()),
            ),
            groups: node.config.groups.clone(),
            sessions: FetchSessions::new(id, node, limits, budgets.fetch_sessions.clone()),
            watchdog: OffsetsWatchdog::default(),
            pending: Table::default(),
            drafts: Table::default(),
            spares: Spares::default(),
            encoder: ResponseEncoder::default(),
            deadlines: BTreeSet::new(),
            turns: VecDeque::new(),
            sliced: VecDeque::new(),
            deferred: VecDeque::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Handles a request, and returns the memory that it holds besides its frame.
    pub(super) fn on_frame(
        &mut self,
        cx: &Context<'_>,
        incoming: &Incoming,
        (access, account): (Access, Arc<Account>),
        connection: &mut KafkaConnection,
    ) -> Result<usize, RequestError> {
        let Incoming {
            conn, seq, ref frame, ..
        } = *incoming;
        let DecodedRequest {
            header,
            mut body,
            items,
        } = match kafka::decode_reusing(frame, &mut self.spares, self.max_items) {
            Ok(request) => request,
            Err(error) => {
                let response = error.response().ok_or(error)?;
                self.outputs.push_back(Output::Respond(conn, seq, response));
                return Ok(0);
            }
        };
        self.watchdog.forget(conn);
        match &body {
            Request::ApiVersions(request) => connection.is_librdkafka = metadata::is_librdkafka(request),
            Request::Produce(_) if account.has_quota() => {
                account.charge(cx.now.mono, Resource::ProducedBytes, frame.len() as u64);
            }
            _ => {}
        }
        let mut origin = Origin {
            scenario: None,
            conn,
            seq,
            header,
            access,
            account,
            shard: self.shard,
            is_librdkafka: connection.is_librdkafka,
        };
        if cx.metadata.scenarios().is_some()
            && let Some(plan) = scenarios::intercept(cx.metadata, &mut origin, (frame, &mut body))
        {
            self.run(cx, origin, plan, connection);
            return Ok(0);
        }
        let plan = origin
            .handler(cx)
            .dispatch(&origin.header, body, &self.groups, &mut self.spares);
        let response_bytes = if let Plan::Sliced(response) = &plan { response.bytes() } else { 0 };
        self.run(cx, origin, plan, connection);
        Ok(items * ITEM_BYTES + response_bytes)
    }

    fn run(&mut self, cx: &Context<'_>, origin: Origin, plan: Plan, connection: &mut KafkaConnection) {
        let Origin { conn, seq, .. } = origin;
        match plan {
            Plan::Respond(body) => self.send(cx, origin, Body::Whole(body)),
            Plan::Sliced(response) => self.send(cx, origin, Body::Sliced(response)),
            Plan::Draft(operation, draft) => {
                let request = self.drafts.insert_with(|_| (origin, draft));
                self.outputs
                    .push_back(Output::Submit(operation, ReplyTo::KafkaDraft { conn, request }));
            }
            Plan::Security(request) => {
                let call = SecurityCall::Admin(AdminCall {
                    conn,
                    seq,
                    principal: origin.access.caller().principal.clone(),
                    header: origin.header,
                    request,
                });
                self.outputs.push_back(Output::Security(Box::new(call)));
            }
            Plan::Hang(armed) => self.outputs.push_back(Output::Hang(conn, seq, armed)),
            Plan::Close => self.outputs.push_back(Output::Close(conn)),
            Plan::Unacknowledged(operation, refused) => {
                self.outputs.push_back(Output::Submit(
                    operation,
                    ReplyTo::Unacknowledged { conn, seq, refused },
                ));
            }
            Plan::SessionFetch(request) => {
                if let Some((origin, request)) =
                    self.sessions
                        .fetch(cx, &mut connection.fetch_session, origin, request)
                {
                    let plan = origin.handler(cx).sessionless_fetch(request, &mut self.spares);
                    self.run(cx, origin, plan, connection);
                }
            }
            Plan::Share(mut call, finish) => {
                call.connection = Some((self.shard, conn));
                connection
                    .share_shards
                    .insert(call.key.shard(cx.metadata.node().shards));
                self.run(
                    cx,
                    origin,
                    Plan::submit(Operation::Share(call), finish),
                    connection,
                );
            }
            Plan::Delay(ms, finish) => _ = self.wait(origin, 0, Some(cx.now.instant().after_ms(ms)), finish),
            Plan::Submit(operations, finish) if operations.is_empty() => {
                self.respond(cx, origin, finish, Results::new());
            }
            Plan::Admin(operations, _, finish) if operations.is_empty() => {
                self.respond(cx, origin, finish, Results::new());
            }
            Plan::Submit(operations, finish) => {
                let request = self.wait(origin, operations.len(), None, finish);
                let submit =
                    |(part, operation)| Output::Submit(operation, ReplyTo::Kafka { conn, request, part });
                let mut outputs = (0..).zip(operations).map(submit);
                let tuning = cx.metadata.tuning();
                self.outputs
                    .extend(outputs.by_ref().take(tuning.limit(Threshold::RequestOperations)));
                self.deferred.extend(outputs);
                tuning.count_if(Threshold::RequestOperations, !self.deferred.is_empty());
            }
            Plan::Admin(mut operations, timeout_ms, finish) => {
                let deadline = cx.now.instant().after_ms(timeout_ms.min(self.max_timeout_ms));
                for operation in &mut operations {
                    if let Operation::Admin(_, own) = operation {
                        *own = (timeout_ms < u64::MAX).then_some(deadline);
                    }
                }
                let key = self.wait(origin, operations.len(), Some(deadline), finish);
                if let Some(pending) = self.pending.get_mut(key) {
                    pending.queued = operations.into();
                }
                self.give_turn(key);
            }
        }
    }

    fn wait(&mut self, origin: Origin, missing: usize, deadline: Option<MonoTime>, finish: Finish) -> u64 {
        let results = (0..missing).map(|_| None).collect();
        let key = self.pending.insert(Pending {
            origin,
            deadline,
            results,
            missing,
            queued: VecDeque::new(),
            has_turn: false,
            finish,
        });
        self.deadlines.extend(deadline.map(|deadline| (deadline, key)));
        key
    }

    fn give_turn(&mut self, key: u64) {
        if let Some(pending) = self.pending.get_mut(key)
            && !pending.has_turn
            && !pending.queued.is_empty()
            && pending.missing - pending.queued.len() < MAX_ADMIN_PARTS
        {
            pending.has_turn = true;
            self.turns.push_back(key);
        }
    }

    pub(super) fn may_have_output(&self) -> bool {
        !self.outputs.is_empty() || self.sessions.has_output() || !self.turns.is_empty()
    }

    #[inline]
    pub(super) fn next_output(
        &mut self,
        has_admin_room: bool,
        is_open: impl Fn(ConnId) -> bool,
    ) -> Option<Output> {
        if !self.outputs.is_empty() {
            self.outputs.pop_front()
        } else if self.sessions.has_output() || !has_admin_room {
            self.sessions.next_output()
        } else {
            self.next_turn(is_open)
        }
    }

    /// The next operation that has waited for capacity at the control thread.
    #[cold]
    fn next_turn(&mut self, is_open: impl Fn(ConnId) -> bool) -> Option<Output> {
        loop {
            let request = self.turns.pop_front()?;
            let Some(pending) = self.pending.get_mut(request) else {
                continue;
            };
            pending.has_turn = false;
            let (conn, part) = (
                pending.origin.conn,
                (pending.results.len() - pending.queued.len()) as u32,
            );
            if let Some(operation) = pending.queued.pop_front().filter(|_| is_open(conn)) {
                self.give_turn(request);
                return Some(Output::Submit(operation, ReplyTo::Kafka { conn, request, part }));
            }
            self.remove(request);
        }
    }

    pub(super) fn seq_of_draft(&self, key: u64) -> Option<Seq> {
        self.drafts.get(key).map(|(origin, _)| origin.seq)
    }

    /// Returns the response to a produce or fetch.
    pub(super) fn complete_draft(
        &mut self,
        cx: &Context<'_>,
        key: u64,
        result: OperationResult,
    ) -> Option<Output> {
        let (origin, draft) = self.drafts.get_mut(key)?;
        let handler = origin.handler(cx);
        let output = match draft {
            Draft::Produce(draft) => {
                let response = std::mem::take(draft).complete(&handler, result);
                let output = origin.respond(cx, &mut self.encoder, &response);
                self.spares.produce_responses.give(response.topics);
                output
            }
            Draft::Fetch(draft) => {
                let response = std::mem::take(draft).complete(&handler, result);
                let output = origin.respond(cx, &mut self.encoder, &response);
                self.spares.fetch_responses.give(response.topics);
                output
            }
        };
        self.drafts.discard(key);
        Some(output)
    }

    pub(super) fn complete(&mut self, cx: &Context<'_>, key: u64, part: u32, result: OperationResult) {
        let Some(pending) = self.pending.get_mut(key) else {
            return;
        };
        pending.results[part as usize] = Some(result);
        pending.missing -= 1;
        match pending.missing {
            0 => self.finish(cx, key),
            _ => self.give_turn(key),
        }
    }

    /// Drops a Metadata request that waits for new topics. Returns false for any other request.
    pub(super) fn cancel_metadata(&mut self, key: u64) -> bool {
        let api = self.pending.get(key).map(|pending| pending.origin.header.api);
        api == Some(kafka::Api::Metadata) && self.remove(key).is_some()
    }

    fn remove(&mut self, key: u64) -> Option<Pending> {
        let pending = self.pending.remove(key)?;
        if let Some(deadline) = pending.deadline {
            self.deadlines.remove(&(deadline, key));
        }
        Some(pending)
    }

    /// Responds; operations without a result have timed out.
    fn finish(&mut self, cx: &Context<'_>, key: u64) {
        let Some(Pending {
            origin,
            results,
            finish,
            ..
        }) = self.remove(key)
        else {
            return;
        };
        let late = || OperationResult::Refused(Refusal::because(WireError::RequestTimedOut, TIMED_OUT));
        let results = results
            .into_iter()
            .map(|result| result.unwrap_or_else(late))
            .collect();
        self.respond(cx, origin, finish, results);
    }

    fn respond(&mut self, cx: &Context<'_>, origin: Origin, finish: Finish, results: Results) {
        if origin.is_librdkafka && origin.header.api == kafka::Api::AddOffsetsToTxn {
            self.watchdog.watch(cx.now, origin.conn);
        }
        let body = finish(&origin.handler(cx), results);
        self.send(cx, origin, body);
    }

    fn send(&mut self, cx: &Context<'_>, origin: Origin, body: Body) {
        let body = match body {
            Body::Whole(body) => body,
            Body::Next(plan) => return self.run(cx, origin, *plan, &mut KafkaConnection::default()),
            // A scenario replaces the errors while it encodes them.
            Body::Sliced(mut response)
                if origin.scenario.is_some()
                    || !cx
                        .metadata
                        .tuning()
                        .is_crossed(Threshold::ResponseBytes, response.bytes()) =>
            {
                response.whole(&origin.handler(cx))
            }
            Body::Sliced(response) => return self.sliced.push_back((origin, response)),
        };
        self.outputs
            .push_back(origin.respond(cx, &mut self.encoder, &*body));
    }

    pub(super) fn next_deadline(&self) -> Option<MonoTime> {
        self.deadlines
            .first()
            .map(|(deadline, _)| *deadline)
            .into_iter()
            .chain(self.sessions.next_deadline())
            .chain(self.watchdog.next_deadline())
            .min()
    }

    pub(super) fn has_deferred(&self) -> bool {
        !self.sliced.is_empty() || !self.deferred.is_empty()
    }

    #[cold]
    fn resume_deferred(&mut self, cx: &Context<'_>, listener: &Listener) {
        let slice = cx.metadata.tuning().slice(Threshold::RequestOperations);
        self.outputs
            .extend(self.deferred.drain(..self.deferred.len().min(slice)));
        if let Some((origin, mut response)) = self.sliced.pop_front()
            && listener.peer(origin.conn).is_some()
        {
            match response.advance(&origin.handler(cx), origin.header.shape) {
                Some(body) => self
                    .outputs
                    .push_back(origin.respond(cx, &mut self.encoder, &*body)),
                None => self.sliced.push_front((origin, response)),
            }
        }
    }

    pub(super) fn tick(&mut self, cx: &Context<'_>, listener: &mut Listener) {
        if self.has_deferred() && !listener.is_full_of_responses() {
            self.resume_deferred(cx, listener);
        }
        while let Some(&(_, key)) = self.deadlines.first().filter(|(due, _)| *due <= cx.now.instant()) {
            self.finish(cx, key);
        }
        self.sessions.tick(cx, listener);
        while let Some(conn) = self
            .watchdog
            .pop_stalled(cx.now, cx.metadata.brokers_changed_at())
        {
            self.outputs.push_back(Output::Close(conn));
        }
    }

    pub(super) fn sessions(&mut self) -> &mut FetchSessions {
        &mut self.sessions
    }
}
