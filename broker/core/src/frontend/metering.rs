//! Counts requests and responses, and mutes the connections that exceed a quota.

use std::sync::Arc;

use ringfence_engine::io::ConnId;
use ringfence_protocol::kafka::{self, RequestHeader};
use ringfence_protocol::native::Api;
use ringfence_protocol::native::traffic::{ShardActivity, Traffic, TrafficRequest};

use super::Context;
use super::connections::{ConnectionState, Listener};
use super::operation::{NativeCall, Operation, OperationResult};
use crate::frontend::traffic::{Account, Accounting, Stopwatch};
use crate::limits::quota::Resource;
use crate::listener::Incoming;
use crate::security::{Access, Caller};
use crate::stats::ShardStats;
use crate::stats::latency::{self, ApiIndex, Timer};
use crate::stats::meter::Count;
use crate::util::pieces::length;
use crate::{BufSlice, MonoTime, ShardId, TopicId};

#[derive(Debug)]
pub(crate) struct Metering {
    accounting: Accounting,
    stopwatch: Stopwatch,
    /// Whether any client has a quota.
    has_quotas: bool,
    stats: Arc<ShardStats>,
}

fn account(listener: &Listener, conn: ConnId) -> Option<&Arc<Account>> {
    listener.state(conn)?.account.as_ref()
}

/// The quota of a produce or a fetch, and its Kafka frame if it has one.
fn metered_request(incoming: &Incoming) -> Option<(Resource, Option<&[u8]>)> {
    let (api, frame) = (
        Timer::start(MonoTime::ZERO, incoming.protocol, &incoming.frame)?.api(),
        &incoming.frame[..],
    );
    let apis = [
        (Resource::ProducedBytes, Api::Produce, kafka::Api::Produce),
        (Resource::FetchedBytes, Api::Fetch, kafka::Api::Fetch),
        (Resource::FetchedBytes, Api::Fetch, kafka::Api::ShareFetch),
    ];
    apis.into_iter()
        .find_map(|(resource, native, kafka)| match ApiIndex::of_kafka(kafka) {
            [plain, _] if api == plain => Some((resource, Some(frame))),
            [_, enveloped] if api == enveloped => Some((resource, latency::tail(frame))),
            _ => (api == ApiIndex::of_native(native)).then_some((resource, None)),
        })
}

impl Metering {
    pub(super) fn new(stats: &Arc<ShardStats>) -> Metering {
        Metering {
            accounting: Accounting::new(Arc::clone(stats)),
            stopwatch: Stopwatch::default(),
            has_quotas: false,
            stats: Arc::clone(stats),
        }
    }

    /// Waits under the old quotas end, so that a raised one takes effect at once.
    pub(super) fn on_new_quotas(&mut self, cx: &mut Context<'_>, listener: &mut Listener) {
        self.has_quotas = cx
            .metadata
            .security()
            .is_some_and(|state| !state.quotas().entries().is_empty());
        listener.unmute(cx.now, MonoTime::MAX, &mut cx.out.net);
    }

    pub(super) fn topic_deleted(&mut self, topic: TopicId) {
        self.accounting.topic_deleted(topic);
    }

    pub(super) fn on_kafka_request(
        &mut self,
        cx: &Context<'_>,
        slot: &mut Option<Arc<Account>>,
        caller: &Arc<Caller>,
        frame: &[u8],
    ) -> Arc<Account> {
        let account = self.accounting.account(
            cx.now.mono,
            cx.metadata,
            slot,
            (caller, RequestHeader::peek_client(frame)),
        );
        account.on_request(cx.now.mono, frame.len());
        Arc::clone(account)
    }

    pub(super) fn on_native_request(
        &mut self,
        cx: &Context<'_>,
        listener: &mut Listener,
        call: NativeCall,
        bytes: usize,
    ) {
        if let Some(ConnectionState {
            session,
            account,
            software,
            replica: None,
            ..
        }) = listener.state_mut(call.conn)
            && let Some(caller) = session.caller()
        {
            let account =
                self.accounting
                    .account(cx.now.mono, cx.metadata, account, (caller, software.as_bytes()));
            account.on_request(cx.now.mono, bytes);
            if matches!(call.api, Api::Produce | Api::Import) {
                account.charge(cx.now.mono, Resource::ProducedBytes, bytes as u64);
            }
            self.enforce(cx, listener, call.conn);
        }
    }

    pub(super) fn on_native_response(
        &mut self,
        cx: &Context<'_>,
        listener: &mut Listener,
        call: NativeCall,
        (frame, has_error): (&[BufSlice], bool),
    ) {
        if let Some(account) = account(listener, call.conn) {
            account.on_response(cx.now.mono, length(frame), has_error);
            if matches!(call.api, Api::Fetch | Api::Replicate | Api::ReadReplica) {
                account.charge(cx.now.mono, Resource::FetchedBytes, length(frame) as u64);
            }
            self.enforce(cx, listener, call.conn);
        }
    }

    /// The time until which a connection's first produce or fetch must wait, if its quota is in debt.
    #[inline]
    pub(super) fn entry_wait(
        &mut self,
        cx: &Context<'_>,
        listener: &mut Listener,
        incoming: &Incoming,
    ) -> Option<u64> {
        if self.has_quotas && incoming.greeted {
            self.enter(cx, listener, incoming)
        } else {
            None
        }
    }

    #[cold]
    fn enter(&mut self, cx: &Context<'_>, listener: &mut Listener, incoming: &Incoming) -> Option<u64> {
        let state = listener
            .state_mut(incoming.conn)
            .filter(|it| it.replica.is_none())?;
        let caller = state.session.caller()?;
        let (resource, kafka) = metered_request(incoming)?;
        let client = kafka.map_or(state.software.as_bytes(), RequestHeader::peek_client);
        let account = self
            .accounting
            .account(cx.now.mono, cx.metadata, &mut state.account, (caller, client));
        let until = account.enter(cx.now.mono, resource)?;
        self.stats.quota_throttles.add(1);
        Some(until)
    }

    /// Counts the failure of a request without a response.
    pub(super) fn on_silent_error(cx: &Context<'_>, listener: &Listener, conn: ConnId) {
        account(listener, conn).inspect(|account| account.on_response(cx.now.mono, 0, true));
    }

    /// Call it after each request and response of a connection.
    #[inline]
    pub(super) fn enforce(&mut self, cx: &Context<'_>, listener: &mut Listener, conn: ConnId) {
        if self.has_quotas
            && let Some(account) = account(listener, conn)
        {
            self.stopwatch.time(cx.now.mono, conn, account);
            let wait = account.take_wait(cx.now.mono);
            self.mute(listener, conn, wait.map(MonoTime));
        }
    }

    fn mute(&self, listener: &mut Listener, conn: ConnId, until: Option<MonoTime>) {
        if let Some(until) = until {
            self.stats.quota_throttles.add(1);
            listener.mute(conn, until);
        }
    }

    #[inline]
    pub(super) fn begin_step(&mut self, now: MonoTime, listener: &mut Listener) {
        if self.stopwatch.is_running() {
            self.charge_time(now, listener);
        }
    }

    #[cold]
    fn charge_time(&mut self, now: MonoTime, listener: &mut Listener) {
        for (conn, account) in self.stopwatch.stop(now.0) {
            self.mute(listener, conn, account.take_wait(now.0).map(MonoTime));
        }
    }

    pub(super) fn turn_end(&mut self) {
        self.stopwatch.discard();
    }

    /// The most bytes that a connection's quota allows in one fetch.
    #[inline]
    pub(super) fn fetch_limit(&self, listener: &Listener, conn: Option<ConnId>) -> u32 {
        let bucket = conn
            .filter(|_| self.has_quotas)
            .and_then(|conn| account(listener, conn)?.bucket(Resource::FetchedBytes));
        bucket.map_or(u32::MAX, |bucket| bucket.portion())
    }

    pub(super) fn on_operation(&mut self, cx: &Context<'_>, operation: &Operation) {
        if let Operation::Produce(request) = operation {
            self.accounting.count_topics(
                (cx.now.mono, cx.metadata),
                &request.batches,
                |(_, it)| it.partition.topic,
                |run| {
                    [
                        (Count::Requests, 1),
                        (
                            Count::BytesIn,
                            run.iter().map(|(_, it)| it.records.len() as u64).sum(),
                        ),
                    ]
                },
            );
        }
    }

    pub(super) fn on_result(&mut self, cx: &Context<'_>, result: &OperationResult) {
        let at = (cx.now.mono, cx.metadata);
        match result {
            OperationResult::Produce(parts) if parts.iter().any(|it| it.error.is_some()) => {
                self.accounting.count_topics(
                    at,
                    parts.numbered(),
                    |(_, it)| it.partition.topic,
                    |run| [(Count::Errors, run.iter().any(|(_, it)| it.error.is_some()).into())],
                );
            }
            OperationResult::Fetch(parts) => self.accounting.count_topics(
                at,
                parts.numbered(),
                |(_, it)| it.fetched.partition.topic,
                |run| {
                    [
                        (Count::Requests, 1),
                        (
                            Count::BytesOut,
                            run.iter().map(|(_, it)| length(&it.fetched.records) as u64).sum(),
                        ),
                        (
                            Count::Errors,
                            run.iter().any(|(_, it)| it.fetched.error.is_some()).into(),
                        ),
                    ]
                },
            ),
            OperationResult::Share(result) => self.on_share_result(cx, result),
            _ => {}
        }
    }

    #[inline(never)]
    fn on_share_result(&mut self, cx: &Context<'_>, result: &crate::share::ShareResult) {
        self.accounting.count_topics(
            (cx.now.mono, cx.metadata),
            &result.iter().flatten().collect::<Vec<_>>(),
            |(at, _)| at.topic,
            |run| {
                let bytes = run.iter().map(|(_, it)| length(&it.records) as u64).sum();
                let has_error = run
                    .iter()
                    .any(|(_, it)| it.error.or(it.acknowledge_error).is_some());
                [
                    (Count::Requests, 1),
                    (Count::BytesOut, bytes),
                    (Count::Errors, has_error.into()),
                ]
            },
        );
    }

    pub(super) fn activity(&self, cx: &Context<'_>, shard: ShardId, access: &Access) -> ShardActivity {
        let (node, mut busiest_partitions) = (cx.metadata.node(), self.stats.busiest_partitions());
        busiest_partitions.retain(|it| access.sees(&it.topic));
        ShardActivity {
            broker: node.node.0,
            shard: shard.0,
            owns_partitions: node.is_owner(shard),
            busy_percent: self.stats.shard_busy_percent.get(),
            hop_percent: self.stats.shard_hop_percent.get(),
            busiest_partitions,
        }
    }

    /// Leaves out other brokers, and the connection that asks.
    pub(super) fn report(
        &mut self,
        cx: &Context<'_>,
        listener: &Listener,
        requester: Option<ConnId>,
        request: (&TrafficRequest, &Access),
    ) -> Traffic {
        let own = requester.and_then(|conn| listener.peer(conn));
        let clients = listener.peers().filter(|(peer, state)| {
            Some(*peer) != own
                && state.replica.is_none()
                && !state.session.caller().is_some_and(|it| it.is_broker)
        });
        let connections: Vec<_> = clients
            .map(|(peer, state)| (peer, state.account.as_deref()))
            .collect();
        self.accounting
            .report((cx.now.mono, cx.metadata), request, &connections)
    }
}
