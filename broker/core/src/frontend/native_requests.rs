//! Decodes, authorizes and dispatches the frames of the native protocol.

use ringfence_engine::io::ConnId;
use ringfence_protocol::acl::AclOperation;
use ringfence_protocol::native::catch_up::CatchUpCredit;
use ringfence_protocol::native::json::JsonRequest;
use ringfence_protocol::native::push::Registration;
use ringfence_protocol::native::traffic::{MAX_ROWS, Traffic, TrafficRequest};
use ringfence_protocol::native::{
    Acks, Api, Frame, ProtocolVersion, Refusal, Request, Response, Role, report, transaction, v1,
};

use super::native::Dispatch;
use super::native_access::{DENIED, Screen};
use super::native_scenarios::Interception;
use super::operation::{NativeCall, Operation, ReplyTo};
use super::{Action, Context, Frontend, PushTarget, json_calls, login, native, native_access, share_io};
use crate::listener::call::CallRef;
use crate::mailbox::{JsonCall, JsonResult, Message, TrafficSurvey};
use crate::metadata::topic::command::AdminCommand;
use crate::security::Access;
use crate::share::ShareIo;
use crate::transaction::TransactionCall;
use crate::{BufSlice, PartitionId, ShardId, WireError};

const DOWN: &str = "a fault scenario has taken this broker down; `ringfence fault clear` brings it back";

impl Frontend {
    pub(super) fn on_native_frame(
        &mut self,
        cx: &mut Context<'_>,
        call: NativeCall,
        frame: &Frame<BufSlice>,
        greeted: bool,
    ) {
        if self
            .listener
            .state(call.conn)
            .is_some_and(|state| state.session.has_expired(cx.now))
        {
            return self.close_expired(cx, call.conn, call.seq);
        }
        if greeted && let Some(request) = json_calls::decode(frame) {
            return self.on_json_request(cx, call, request);
        }
        if greeted && cx.metadata.scenarios().is_some_and(|it| it.is_down) {
            self.respond(
                cx,
                call,
                Response::Refused(Refusal::because(WireError::ShuttingDown, DOWN)),
            );
            return self.listener.close(call.conn, false, &mut cx.out.net);
        }
        if greeted && frame.header.is(Api::PartitionReport) {
            return match self.reported_partition(cx, call.conn, &frame.tail()) {
                Ok(partition) => self.actions.push_back(Action::Report(call, partition)),
                Err(refusal) => self.respond(cx, call, Response::Refused(refusal)),
            };
        }
        if greeted && (frame.header.is(Api::Transaction) || frame.header.is(Api::ShareState)) {
            return self.on_peer_call(cx, call, frame);
        }
        if greeted && frame.header.is(Api::CatchUpCredit) {
            return self.on_catch_up_credit(cx, call, &frame.tail());
        }
        if greeted && frame.header.is(Api::Traffic) {
            return self.on_traffic_request(cx, call, &frame.tail());
        }

        let request = native::open_request(frame).inspect(|request| self.stats.request(request.api()));
        let taken = request.and_then(|request| match (request, greeted) {
            (Request::Hello(hello), false)
                if hello.role == Role::Broker
                    && hello.node.is_some_and(|node| {
                        !self
                            .connections
                            .may_act_as_broker(&self.listener, call.conn, node)
                    }) =>
            {
                Err(Refusal::because(DENIED, crate::security::UNPROVEN_BROKER))
            }
            (Request::Hello(hello), false) => self.connections.hello(cx, &mut self.listener, call, hello),
            (_, false) => Err(Refusal::of(WireError::HelloRequired)),
            (_, true) if self.is_stopping => Err(Refusal::of(WireError::ShuttingDown)),
            (request, true) => self.on_native_request(cx, call, request),
        });
        if let Err(refusal) = taken {
            self.respond(cx, call, Response::Refused(refusal));
            if !greeted {
                self.listener.close(call.conn, false, &mut cx.out.net);
            }
        }
    }

    fn cluster_access(&self, cx: &Context<'_>, conn: ConnId, right: AclOperation) -> Result<Access, Refusal> {
        let access = self
            .access(cx.now, conn)
            .ok_or_else(|| Refusal::because(DENIED, login::LOGIN_REQUIRED))?;
        if !access.caller().is_broker {
            native_access::require_cluster(&access, right)?;
        }
        Ok(access)
    }

    fn on_traffic_request(&mut self, cx: &mut Context<'_>, call: NativeCall, tail: &[u8]) {
        let survey = self
            .cluster_access(cx, call.conn, AclOperation::Describe)
            .and_then(|access| {
                Ok(TrafficSurvey {
                    request: TrafficRequest::decode(tail)?,
                    call: CallRef {
                        home: self.connections.shard(),
                        call: self.json_calls.begin(call)?,
                    },
                    access,
                    reports: Vec::new(),
                })
            });
        match survey {
            Ok(survey) => self.report_traffic(cx, Box::new(survey), Some(call.conn)),
            Err(refusal) => {
                let frame = TrafficRequest::encode_result(call.correlation, Err(refusal));
                self.listener
                    .answer(cx.now, call.conn, call.seq, frame, &mut cx.out.net);
            }
        }
    }

    /// `requester` is the survey's connection, on the shard that has it.
    pub(crate) fn report_traffic(
        &mut self,
        cx: &mut Context<'_>,
        mut survey: Box<TrafficSurvey>,
        requester: Option<ConnId>,
    ) {
        let shard = self.connections.shard();
        let mut report =
            self.metering
                .report(cx, &self.listener, requester, (&survey.request, &survey.access));
        report
            .shards
            .push(self.metering.activity(cx, shard, &survey.access));
        survey.reports.push(report);
        let next = shard.0 + cx.metadata.node().shards;
        if next < cx.metadata.shard_count() {
            return cx.out.send(ShardId(next), Message::Traffic(survey));
        }
        let mut report = Traffic::merge(survey.reports, survey.request.sort);
        report.truncate(survey.request.limit.min(MAX_ROWS));
        let (CallRef { home, call }, result) = (survey.call, JsonResult::Traffic(report));
        if home == shard {
            self.json_done(cx, call, result);
        } else {
            cx.out.send(home, Message::JsonDone(call, Box::new(result)));
        }
    }

    fn on_json_request(
        &mut self,
        cx: &mut Context<'_>,
        call: NativeCall,
        request: Result<JsonCall, Refusal>,
    ) {
        let message = request.and_then(|request| {
            self.cluster_access(cx, call.conn, json_calls::right(&request))?;
            Ok(Message::JsonCall(self.json_calls.begin(call)?, Box::new(request)))
        });
        match message {
            Ok(message) => cx.out.send_to_control(message),
            Err(refusal) => self.respond(cx, call, Response::Refused(refusal)),
        }
    }

    pub(crate) fn json_done(&mut self, cx: &mut Context<'_>, key: u64, result: JsonResult) {
        if let Some((call, frame)) = self.json_calls.finish(key, result) {
            self.listener
                .answer(cx.now, call.conn, call.seq, frame, &mut cx.out.net);
        }
    }

    fn on_peer_call(&mut self, cx: &mut Context<'_>, call: NativeCall, frame: &Frame<BufSlice>) {
        let request = if frame.header.is(Api::ShareState) {
            transaction::decode(&frame.tail()).map(|it| {
                (
                    share_io::operation(cx.metadata, ShareIo::State(it)),
                    ReplyTo::SharePeer(call),
                )
            })
        } else {
            transaction::decode(&frame.tail())
                .and_then(TransactionCall::from_wire)
                .map(|it| (Operation::Transaction(Box::new(it)), ReplyTo::Peer(call)))
        };
        let refusal = match (self.listener.replica(call.conn), request) {
            (Some(_), Some((operation, reply_to))) => return self.submit(cx, operation, reply_to),
            (Some(_), None) => Refusal::of(WireError::InvalidRequest),
            (None, _) => Refusal::because(DENIED, crate::security::UNPROVEN_BROKER),
        };
        self.respond(cx, call, Response::Refused(refusal));
    }

    fn on_catch_up_credit(&mut self, cx: &mut Context<'_>, call: NativeCall, tail: &[u8]) {
        let refusal = match (self.listener.replica(call.conn), CatchUpCredit::decode(tail)) {
            (Some(peer), Some(credit)) => {
                self.listener.skip(cx.now, call.conn, call.seq, &mut cx.out.net);
                return self.actions.push_back(Action::CatchUpCredit(peer, credit));
            }
            (Some(_), None) => Refusal::of(WireError::InvalidRequest),
            (None, _) => Refusal::because(DENIED, crate::security::UNPROVEN_BROKER),
        };
        self.respond(cx, call, Response::Refused(refusal));
    }

    /// The partition of a valid and authorized PartitionReport request.
    fn reported_partition(
        &self,
        cx: &Context<'_>,
        conn: ConnId,
        tail: &[u8],
    ) -> Result<PartitionId, Refusal> {
        let access = self
            .access(cx.now, conn)
            .ok_or_else(|| Refusal::because(DENIED, login::LOGIN_REQUIRED))?;
        let invalid = |message| Refusal::because(WireError::InvalidRequest, message);
        let partition = report::requested_partition(tail)
            .ok_or_else(|| invalid("expected a topic id and a partition"))?;
        let topic = cx
            .metadata
            .topic(partition.topic)
            .ok_or_else(|| Refusal::of(WireError::UnknownTopicId))?;
        if !access.caller().is_broker {
            native_access::require_topic(&access, AclOperation::Describe, &topic.name)?;
        }
        if partition.shard(cx.metadata.node().shards) == self.connections.shard() {
            Ok(partition)
        } else {
            Err(invalid(
                "another shard owns this partition; name that shard in Hello",
            ))
        }
    }

    pub(super) fn on_native_request(
        &mut self,
        cx: &mut Context<'_>,
        mut call: NativeCall,
        mut request: Request<BufSlice>,
    ) -> Result<(), Refusal> {
        let (conn, seq, protocol) = (call.conn, call.seq, call.protocol);
        let peer = self.listener.replica(conn);
        if let Some(peer) = peer.filter(|_| protocol == ProtocolVersion::V1) {
            request = v1::upgrade_request(request, peer.node, peer.generation);
            call.api = request.api();
        }
        debug_assert!(
            peer.is_none() || protocol <= cx.metadata.node().protocol,
            "a peer has ignored Hello"
        );
        let access = self
            .access(cx.now, conn)
            .ok_or_else(|| Refusal::because(DENIED, login::LOGIN_REQUIRED))?;
        native::limit_items(cx.metadata, &mut request)?;
        if access.is_enforced() && !access.caller().is_broker {
            self.screens
                .insert((conn, seq), Screen::request(access, cx.metadata, &mut request)?);
        }
        if cx.metadata.scenarios().is_some_and(|it| !it.all.is_empty())
            && let Some(state) = self.listener.state(conn)
            && let Some(interception) =
                self.scenarios
                    .intercept(cx.metadata, (call, &state.software), &mut request)
        {
            self.screens.remove(&(conn, seq));
            match interception {
                Interception::Refuse(refusal) => return Err(refusal),
                Interception::Hang(scenario) => {
                    self.withheld.hang(cx, &mut self.listener, (conn, seq), scenario);
                }
                Interception::Close => self.listener.close(conn, false, &mut cx.out.net),
            }
            return Ok(());
        }
        let dispatch = native::dispatch(cx.metadata, peer, protocol, request)?;
        if let Dispatch::Submit(Operation::Admin(command, _)) = &dispatch
            && let AdminCommand::Topic(command) = &**command
            && let Some(screen) = self.screens.get(&(conn, seq))
        {
            screen.command(cx.metadata, command)?;
        }
        self.on_dispatch(cx, call, dispatch);
        Ok(())
    }

    #[inline]
    fn on_dispatch(&mut self, cx: &mut Context<'_>, call: NativeCall, dispatch: Dispatch) {
        let (conn, seq, protocol) = (call.conn, call.seq, call.protocol);
        match dispatch {
            Dispatch::Respond(response) => self.respond(cx, call, response),
            Dispatch::Submit(Operation::Produce(request)) if request.acks == Acks::None => {
                let refused = self
                    .screens
                    .remove(&(conn, seq))
                    .and_then(|screen| screen.first_error());
                self.submit(
                    cx,
                    Operation::Produce(request),
                    ReplyTo::Unacknowledged { conn, seq, refused },
                );
            }
            Dispatch::Submit(operation) => self.submit(cx, operation, ReplyTo::Native(call)),
            Dispatch::FollowerFetch(peer, mut request) => {
                self.limit_fetch(Some(conn), &mut request.max_wait_ms, &mut request.max_bytes);
                let registration = Registration(call.correlation);
                let call = self.follower_fetches.insert(call);
                self.actions.push_back(Action::FollowerFetch {
                    peer,
                    call,
                    registration,
                    request,
                });
            }
            Dispatch::FollowerAck(peer, acks) => {
                self.listener.skip(cx.now, conn, seq, &mut cx.out.net);
                self.actions
                    .push_back(Action::FollowerAck(peer, PushTarget { conn, protocol }, acks));
            }
        }
    }
}
