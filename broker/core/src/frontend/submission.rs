//! Admits the operations of both protocols, and returns each result to its requester.

use ringfence_engine::io::ConnId;
use ringfence_protocol::native::{Api, FLAG_RESPONSE, Refusal, Response, transaction};

use super::metering::Metering;
use super::operation::{NativeCall, Operation, OperationResult, ReplyTo};
use super::{Action, Context, Frontend, internal_topics, native, share_io};
use crate::{BufSlice, WireError};

impl Frontend {
    /// Limits one fetch to a quarter of the free memory, which other requests share.
    fn limit_bytes(&self, conn: Option<ConnId>, wanted: u32) -> u32 {
        let room = (self.listener.free_bytes_for(conn) / 4).max(1);
        (wanted as usize).min(self.limits.max_fetch_bytes).min(room) as u32
    }

    pub(super) fn limit_fetch(&self, conn: Option<ConnId>, wait_ms: &mut u32, max_bytes: &mut u32) {
        let is_draining = conn.is_some_and(|conn| self.listener.is_draining(conn));
        let max_wait_ms = if is_draining { 0 } else { self.limits.max_fetch_wait_ms };
        *wait_ms = u64::from(*wait_ms).min(max_wait_ms) as u32;
        *max_bytes = self
            .limit_bytes(conn, *max_bytes)
            .min(self.metering.fetch_limit(&self.listener, conn));
    }

    /// Every client operation passes through here.
    pub(super) fn submit(&mut self, cx: &mut Context<'_>, mut operation: Operation, reply_to: ReplyTo) {
        if let Operation::Admin(request, _) = &operation
            && let Some(topic) = request.deletion()
            && let Some(caller) = reply_to.conn().and_then(|conn| self.listener.caller(conn))
            && cx.metadata.named(&topic.name).is_some()
        {
            tracing::info!(principal = ?caller.principal, address = %caller.address, topic = topic.name, "topic deletion requested");
        }
        match self.admit(&mut operation, reply_to) {
            Ok(()) => {
                if let (Operation::Fetch(request), ReplyTo::Native(call)) = (&operation, reply_to) {
                    self.dense.expect(call, request);
                }
                self.metering.on_operation(cx, &operation);
                self.router.submit(cx, operation, reply_to);
            }
            Err(refusal) => self.complete(cx, reply_to, OperationResult::Refused(refusal)),
        }
    }

    fn admit(&self, operation: &mut Operation, reply_to: ReplyTo) -> Result<(), Refusal> {
        match operation {
            // On these errors clients look for another broker.
            Operation::Admin(..) | Operation::AlterSettings(_) if self.is_stopping => {
                return Err(Refusal::of(WireError::NotController));
            }
            _ if self.is_stopping => return Err(Refusal::of(WireError::ShuttingDown)),
            Operation::Admin(request, _) => internal_topics::admit(request)?,
            Operation::Fetch(fetch) => {
                self.limit_fetch(reply_to.conn(), &mut fetch.max_wait_ms, &mut fetch.max_bytes);
            }
            Operation::Share(call) => {
                if let Some(fetch) = &mut call.fetch {
                    self.limit_fetch(
                        reply_to.conn(),
                        &mut fetch.max_wait_ms,
                        &mut fetch.allowance.bytes,
                    );
                }
            }
            Operation::ReadReplica(reads) => reads.max_bytes = self.limit_bytes(None, reads.max_bytes),
            _ => {}
        }
        Ok(())
    }

    pub(super) fn complete(&mut self, cx: &mut Context<'_>, reply_to: ReplyTo, result: OperationResult) {
        if reply_to.conn().is_some() {
            self.metering.on_result(cx, &result);
        }
        match reply_to {
            ReplyTo::Native(call) => {
                let response = native::response::from_result(cx.metadata, call.api, result);
                if let Some(response) = self.dense.pass(&mut self.listener, call, response) {
                    self.respond(cx, call, response);
                }
            }
            ReplyTo::Kafka { conn, request, part } => {
                let is_full = self.listener.is_full_of_responses();
                // Its response may describe every topic. Clients retry it after a disconnect.
                if is_full && self.kafka.cancel_metadata(request) {
                    return self.listener.close(conn, true, &mut cx.out.net);
                }
                let result = if is_full { result.without_large_response() } else { result };
                match &result {
                    OperationResult::Group(result) => {
                        self.stats.group_errors.add(result.is_err().into());
                    }
                    other => self.count_errors(other.errors()),
                }
                self.kafka.complete(cx, request, part, result);
            }
            ReplyTo::KafkaDraft { request, .. } => {
                self.count_errors(result.errors());
                if let Some(output) = self.kafka.complete_draft(cx, request, result) {
                    self.on_kafka_output(cx, output);
                }
            }
            ReplyTo::Unacknowledged { conn, seq, refused } => {
                self.listener.skip(cx.now, conn, seq, &mut cx.out.net);
                if let Some(error) = result.errors().first().copied().or(refused) {
                    self.stats.error(error);
                    Metering::on_silent_error(cx, &self.listener, conn);
                    self.listener.close(conn, false, &mut cx.out.net);
                }
            }
            ReplyTo::FetchSession(conn) => {
                self.count_errors(result.errors());
                self.kafka
                    .sessions()
                    .fetched(cx, &mut self.listener, conn, result);
            }
            ReplyTo::Shard(token) => {
                let result = Box::new(result.into_transaction());
                self.actions.push_back(Action::TransactionDone(token, result));
            }
            ReplyTo::Peer(call) => {
                let response = crate::transaction::peer_response(&result.into_transaction());
                let frame = transaction::encode(Api::Transaction, FLAG_RESPONSE, call.correlation, &response);
                (self.listener).answer(cx.now, call.conn, call.seq, frame, &mut cx.out.net);
            }
            ReplyTo::ShareIo(token) => self
                .actions
                .push_back(Action::ShareIoDone(token, Box::new(share_io::result(result)))),
            ReplyTo::SharePeer(call) => {
                let response = share_io::state_response(result);
                let frame = transaction::encode(Api::ShareState, FLAG_RESPONSE, call.correlation, &response);
                (self.listener).answer(cx.now, call.conn, call.seq, frame, &mut cx.out.net);
            }
            ReplyTo::Coordinator(term) => {
                self.actions
                    .extend(internal_topics::result(result).map(|result| Action::LogDone(term, result)));
            }
        }
    }

    pub(super) fn respond(
        &mut self,
        cx: &mut Context<'_>,
        call: NativeCall,
        mut response: Response<BufSlice>,
    ) {
        let scenario = self.scenarios.complete(call, &mut response);
        if let Some(screen) = self.screens.remove(&(call.conn, call.seq)) {
            screen.response(&mut response);
        }
        let errors = native::response::errors(&response);
        let scenario = scenario.filter(|it| it.on_response(!errors.is_empty()));
        if scenario
            .as_ref()
            .is_some_and(|it| it.kind() == super::Kind::LoseResponse)
        {
            return self.listener.close(call.conn, false, &mut cx.out.net);
        }
        let frame = response
            .encode_in(call.protocol, call.api, call.correlation)
            .into_response();
        self.metering
            .on_native_response(cx, &mut self.listener, call, (&frame, !errors.is_empty()));
        self.count_errors(errors);
        match scenario {
            Some(scenario) => self.withheld.delay(cx, (call.conn, call.seq), frame, scenario),
            None => self
                .listener
                .answer(cx.now, call.conn, call.seq, frame, &mut cx.out.net),
        }
    }

    fn count_errors(&self, errors: Vec<WireError>) {
        errors.into_iter().for_each(|error| self.stats.error(error));
    }
}
