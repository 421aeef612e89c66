//! Incremental fetch sessions (KIP-227), whose cost follows the partitions that change.
//!
//! A request runs as an ordinary fetch of the session's active partitions. When an idle partition changes meanwhile,
//! that fetch stops waiting and, if it found too little, is repeated. A session ends with its connection, because the
//! next connection may reach another shard. Clients recover with a full fetch.

mod partitions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::{replace, take};

use ringfence_engine::io::ConnId;
use ringfence_protocol::kafka::records::{FetchRequest, FetchResponse};
use ringfence_protocol::kafka::{ResponseEncoder, Spares};

use super::fetch::FetchDraft;
use super::handler::at_least_0;
use super::{Origin, Output};
use crate::frontend::Context;
use crate::frontend::connections::Listener;
use crate::frontend::operation::{OperationResult, ReplyTo};
use crate::limits::budget::{Budget, Charge, Owner};
use crate::mailbox::{Message, Watcher};
use crate::metadata_cache::NodeInfo;
use crate::settings::Limits;
use crate::{MonoTime, Now, PartitionId, ShardId};
use partitions::{Partitions, is_error};

/// Session epochs of a full fetch: without a session, and for a new one.
pub(super) const FINAL_EPOCH: i32 = -1;
const INITIAL_EPOCH: i32 = 0;

pub(super) const SESSION_NOT_FOUND: i16 = 70;
const INVALID_SESSION_EPOCH: i16 = 71;
const SESSION_TOPIC_ID_ERROR: i16 = 106;
/// From this version on topics are named by id.
const BY_TOPIC_ID: i16 = 13;
/// After this many rounds a request reads all partitions, so that a large `min_bytes` does not cost a round per
/// partition.
const MAX_ROUNDS: u32 = 8;
/// No topic has a longer name, and sessions refuse to store one.
const MAX_NAME_BYTES: usize = 249;

/// The fetch session of one connection.
#[derive(Debug)]
pub(in crate::frontend) struct FetchSession {
    id: i32,
    next_epoch: i32,
    by_topic_id: bool,
    /// The version of the ACLs under which its idle partitions were last authorized.
    rights_version: Option<u64>,
    partitions: Partitions,
    charge: Charge,
    request: Option<InProgress>,
    /// The shards that may have watches of this session.
    owners: BTreeSet<ShardId>,
}

#[derive(Debug)]
struct InProgress {
    origin: Origin,
    /// The request without its partitions.
    template: FetchRequest,
    deadline: MonoTime,
    /// `None` while no partition is active.
    round: Option<FetchDraft>,
    rounds: u32,
    is_hurried: bool,
}

/// What the fetch sessions of a shard share. The sessions themselves are stored with their connections.
#[derive(Debug)]
pub(in crate::frontend) struct FetchSessions {
    shard: ShardId,
    shards: u16,
    max_wait_ms: u64,
    /// How many more partitions the sessions may hold.
    room: usize,
    budget: Budget,
    last_id: i32,
    /// Deadlines of the requests without a round.
    parked: BTreeSet<(MonoTime, ConnId)>,
    outputs: VecDeque<Output>,
    spares: Spares,
    encoder: ResponseEncoder,
}

fn session_of(listener: &mut Listener, conn: ConnId) -> Option<&mut FetchSession> {
    listener.state_mut(conn)?.kafka.fetch_session.as_deref_mut()
}

fn successor(number: i32) -> i32 {
    number.checked_add(1).unwrap_or(1)
}

impl FetchSessions {
    pub(super) fn new(shard: ShardId, node: &NodeInfo, limits: &Limits, budget: Budget) -> FetchSessions {
        FetchSessions {
            shard,
            shards: node.shards,
            max_wait_ms: limits.max_fetch_wait_ms,
            room: node.config.max_fetch_session_partitions,
            budget,
            last_id: 0,
            parked: BTreeSet::new(),
            outputs: VecDeque::new(),
            spares: Spares::default(),
            encoder: ResponseEncoder::default(),
        }
    }

    pub(super) fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    pub(super) fn next_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(in crate::frontend) fn parked(&self) -> usize {
        self.parked.len()
    }

    /// Returns the request when it is to be served without a session.
    pub(super) fn fetch(
        &mut self,
        cx: &Context<'_>,
        slot: &mut Option<Box<FetchSession>>,
        origin: Origin,
        mut request: FetchRequest,
    ) -> Option<(Origin, FetchRequest)> {
        let (conn, by_topic_id) = (origin.conn, origin.header.shape.version >= BY_TOPIC_ID);
        if matches!(request.session_epoch, FINAL_EPOCH | INITIAL_EPOCH)
            && !self.reopen(cx.now, conn, slot, by_topic_id, &mut request)
        {
            return Some((origin, request));
        }
        let deadline = cx
            .now
            .instant()
            .after_ms(u64::from(at_least_0(request.max_wait_ms)).min(self.max_wait_ms));
        match self.update(cx.now, conn, slot, by_topic_id, &mut request) {
            Ok(session) => {
                let rights = Some(cx.metadata.security_version());
                if origin.access.is_enforced() && replace(&mut session.rights_version, rights) != rights {
                    session.partitions.activate_all();
                }
                session.request = Some(InProgress {
                    origin,
                    template: request,
                    deadline,
                    round: None,
                    rounds: 0,
                    is_hurried: false,
                });
                self.start_round(cx, conn, session);
            }
            Err(error) => self.outputs.push_back(origin.respond(
                cx,
                &mut self.encoder,
                &FetchResponse {
                    error,
                    ..FetchResponse::default()
                },
            )),
        }
        None
    }

    /// Handles a full fetch, which ends the connection's session. Returns whether a new session was opened.
    fn reopen(
        &mut self,
        now: Now,
        conn: ConnId,
        slot: &mut Option<Box<FetchSession>>,
        by_topic_id: bool,
        request: &mut FetchRequest,
    ) -> bool {
        if let Some(old) = slot {
            if old.request.is_some() || (request.session_epoch == FINAL_EPOCH && request.session != old.id) {
                return false;
            }
            self.close(conn, slot);
        }
        let count: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
        let weight = Partitions::weight_of(&request.topics);
        if request.session_epoch == FINAL_EPOCH
            || !(1..=self.room).contains(&count)
            || has_long_names(request)
            || !self.budget.admits(now, Owner::New, weight)
        {
            return false;
        }
        self.last_id = successor(self.last_id);
        request.session = self.last_id;
        request.forgotten.clear();
        let mut charge = Charge::new(&self.budget);
        charge.set(weight);
        *slot = Some(Box::new(FetchSession {
            id: self.last_id,
            next_epoch: INITIAL_EPOCH,
            by_topic_id,
            rights_version: None,
            partitions: Partitions::default(),
            charge,
            request: None,
            owners: BTreeSet::new(),
        }));
        true
    }

    /// Moves the request's partitions into its session. A session without partitions is closed with the error code 0.
    fn update<'a>(
        &mut self,
        now: Now,
        conn: ConnId,
        slot: &'a mut Option<Box<FetchSession>>,
        by_topic_id: bool,
        request: &mut FetchRequest,
    ) -> Result<&'a mut FetchSession, i16> {
        let session = slot
            .as_deref_mut()
            .filter(|session| session.id == request.session)
            .ok_or(SESSION_NOT_FOUND)?;
        if session.next_epoch != request.session_epoch || session.request.is_some() {
            return Err(INVALID_SESSION_EPOCH);
        }
        if session.by_topic_id != by_topic_id {
            return Err(SESSION_TOPIC_ID_ERROR);
        }
        if has_long_names(request) {
            return Err(SESSION_NOT_FOUND);
        }
        session.next_epoch = successor(session.next_epoch);
        self.room += session.partitions.len();
        session
            .partitions
            .update(take(&mut request.topics), take(&mut request.forgotten));
        let count = session.partitions.len();
        let weight = session.partitions.weight();
        let growth = weight.saturating_sub(session.charge.bytes());
        if !(1..=self.room).contains(&count) || !self.budget.admits(now, Owner::Existing(weight), growth) {
            session.partitions = Partitions::default();
            self.close(conn, slot);
            return Err(if count == 0 { 0 } else { SESSION_NOT_FOUND });
        }
        self.room -= count;
        session.charge.set(weight);
        slot.as_deref_mut().ok_or(SESSION_NOT_FOUND)
    }

    fn start_round(&mut self, cx: &Context<'_>, conn: ConnId, session: &mut FetchSession) {
        let (partitions, Some(request)) = (&mut session.partitions, &mut session.request) else {
            return;
        };
        self.parked.remove(&(request.deadline, conn));
        request.rounds += 1;
        if request.rounds > MAX_ROUNDS {
            partitions.activate_all();
        }
        let topics = partitions.to_read();
        let max_wait_ms = request.deadline.since(cx.now.instant()).div_ceil(1_000_000) as i32;
        if topics.is_empty() && max_wait_ms > 0 && request.template.min_bytes > 0 {
            self.parked.insert((request.deadline, conn));
            return;
        }
        let mut round = FetchRequest {
            topics,
            max_wait_ms,
            ..request.template.clone()
        };
        let (operation, draft) = request
            .origin
            .handler(cx)
            .prepare_fetch(&mut round, &mut self.spares);
        (request.round, request.is_hurried) = (Some(draft), false);
        self.outputs
            .push_back(Output::Submit(operation, ReplyTo::FetchSession(conn)));
    }

    /// Handles the result of a round.
    pub(in crate::frontend) fn fetched(
        &mut self,
        cx: &Context<'_>,
        listener: &mut Listener,
        conn: ConnId,
        result: OperationResult,
    ) {
        let Some(session) = session_of(listener, conn) else {
            return;
        };
        let Some(request) = &mut session.request else {
            return;
        };
        let Some(draft) = request.round.take() else {
            return;
        };
        let handler = request.origin.handler(cx);
        let mut response = draft.complete(&handler, result);
        let mut parts = response.topics.iter().flat_map(|topic| &topic.partitions);
        let bytes: usize = parts.clone().map(|part| part.records.len()).sum();
        if request.is_hurried
            && bytes < at_least_0(request.template.min_bytes) as usize
            && !parts.any(is_error)
        {
            return self.start_round(cx, conn, session);
        }
        response.session = session.id;
        let mut watches: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();
        for (at, seen) in session.partitions.report(&handler, &mut response) {
            watches.entry(at.shard(self.shards)).or_default().push((at, seen));
        }
        self.outputs
            .push_back(request.origin.respond(cx, &mut self.encoder, &response));
        self.spares.fetch_responses.give(response.topics);
        session.request = None;
        session.owners.extend(watches.keys());
        let watcher = Watcher {
            shard: self.shard,
            conn,
        };
        self.outputs.extend(
            watches
                .into_iter()
                .map(|(owner, idle)| Output::Send(owner, Message::Watch(watcher, idle))),
        );
    }

    /// Activates watched partitions that have changed.
    pub(in crate::frontend) fn changed(
        &mut self,
        cx: &Context<'_>,
        listener: &mut Listener,
        conn: ConnId,
        partitions: &[PartitionId],
    ) {
        let Some(session) = session_of(listener, conn) else {
            return;
        };
        let activated = partitions
            .iter()
            .filter(|at| session.partitions.activate(**at))
            .count();
        let Some(request) = session.request.as_mut().filter(|_| activated > 0) else {
            return;
        };
        if request.round.is_none() {
            self.start_round(cx, conn, session);
        } else if !replace(&mut request.is_hurried, true) {
            self.outputs.push_back(Output::Hurry(conn));
        }
    }

    /// Makes the parked request of one connection, or of all, expire at the next tick.
    pub(in crate::frontend) fn hurry(&mut self, listener: &mut Listener, conn: Option<ConnId>) {
        match conn {
            Some(conn) => self.expire(conn, session_of(listener, conn)),
            None => {
                for (conn, state) in listener.states_mut() {
                    self.expire(conn, state.kafka.fetch_session.as_deref_mut());
                }
            }
        }
    }

    fn expire(&mut self, conn: ConnId, session: Option<&mut FetchSession>) {
        if let Some(request) = session.and_then(|session| session.request.as_mut())
            && self.parked.remove(&(take(&mut request.deadline), conn))
        {
            self.parked.insert((MonoTime::ZERO, conn));
        }
    }

    pub(in crate::frontend) fn close(&mut self, conn: ConnId, slot: &mut Option<Box<FetchSession>>) {
        let Some(session) = slot.take() else {
            return;
        };
        self.room += session.partitions.len();
        if let Some(request) = session.request {
            self.parked.remove(&(request.deadline, conn));
        }
        let watcher = Watcher {
            shard: self.shard,
            conn,
        };
        let owners = session.owners.into_iter();
        self.outputs
            .extend(owners.map(|owner| Output::Send(owner, Message::Unwatch(watcher))));
    }

    pub(super) fn next_deadline(&self) -> Option<MonoTime> {
        self.parked.first().map(|(deadline, _)| *deadline)
    }

    pub(super) fn tick(&mut self, cx: &Context<'_>, listener: &mut Listener) {
        while self.next_deadline().is_some_and(|due| due <= cx.now.instant())
            && let Some((_, conn)) = self.parked.pop_first()
        {
            match session_of(listener, conn) {
                Some(session) => self.start_round(cx, conn, session),
                None => debug_assert!(false, "closing a session unparks its request"),
            }
        }
    }
}

fn has_long_names(request: &FetchRequest) -> bool {
    request
        .topics
        .iter()
        .any(|topic| topic.name.len() > MAX_NAME_BYTES)
}
