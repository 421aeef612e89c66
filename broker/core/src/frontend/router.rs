//! Splits operations into work for the shards that own their partitions, and gathers the results. It knows no listener.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use ringfence_engine::io::ConnId;
use ringfence_engine::store::validation::Inspection;
use ringfence_protocol::native::replication::ReadReplicaRequest;
use ringfence_protocol::native::{
    Acks, EpochLookup, Isolation, OffsetLookup, ProduceBatch, ProducerAssigned, RecordDeletion,
    RepairCommand, Response,
};
use ringfence_protocol::topic_name::OFFSETS_TOPIC;
use smallvec::SmallVec;

use super::by_shard::ByShard;
use super::fetch_plan::{FetchLimits, FetchPlan};
use super::operation::{Fetch, Inspect, Operation, OperationResult, Produce, ReplyTo, numbered};
use super::parked::ParkedCalls;
use super::{Action, Context, internal_topics};
use crate::coordinator::topic;
use crate::group::{GroupCall, GroupRequest, GroupResult, ShareGroupRequest};
use crate::limits::tuning::Threshold;
use crate::listener::call::CallRef;
use crate::mailbox::control::ShardEvent;
use crate::mailbox::step::Outbox;
use crate::mailbox::{Message, SecurityCall};
use crate::metadata::producer_ids::mix_with_time;
use crate::metadata::topic::command::{AdminCommand, Alteration, TopicCommand};
use crate::metadata_cache::MetadataCache;
use crate::settings::Limits;
use crate::share::{ShareCall, ShareMessage, ShareResult};
use crate::stats::ShardStats;
use crate::transaction::TransactionResult;
use crate::util::pieces::length;
use crate::util::table::Table;
use crate::work::{Inspections, Work, WorkDone, WorkKind, WorkResult, Writer};
use crate::{BufSlice, GroupError, MonoTime, PartitionId, ShardId, WireError};

/// A request for a producer id that maps to `index` of the coordinators' `partitions`.
#[derive(Debug, Clone, Copy)]
struct ProducerCall {
    key: u64,
    index: u32,
    partitions: u32,
    /// The monotonic time of the request, in a cluster.
    mixed_with: Option<u64>,
}

/// Requests of one shard that the control thread may have at once.
const MAX_ADMIN_CALLS: usize = 256;
/// Requests of one shard that wait for producer ids at once.
const MAX_PRODUCER_CALLS: usize = 1024;
/// Parts of requests that one other shard may have at once.
const MAX_FORWARDED: usize = 4096;
/// Bytes that an item without records counts for when it is forwarded.
const ITEM_BYTES: usize = 64;
/// What a batch counts for at least against [`Threshold::InspectedBytes`].
const MIN_INSPECTED_BYTES: usize = 4 << 10;
/// The timeout of a DeleteRecords request that names none.
const DEFAULT_TIMEOUT_MS: u32 = 30_000;

#[derive(Debug)]
pub(super) enum Output {
    Action(Action),
    Completed(ReplyTo, OperationResult),
}

/// An operation in progress.
#[derive(Debug)]
struct Call {
    reply_to: ReplyTo,
    started: MonoTime,
    /// Owners whose result is missing, and the bytes that count against their quota.
    owners: SmallVec<(ShardId, Option<usize>), 1>,
    state: CallState,
    route: Route,
    is_parked: bool,
}

/// The farthest that any part of a call went.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Route {
    /// It needs no partition.
    None,
    Local,
    Hop,
}

#[derive(Debug)]
enum CallState {
    Gather(WorkResult),
    Fetch(FetchPlan),
    /// Its result arrives in one piece.
    Single,
    /// Likewise, from the shard that has its share session.
    Share(ShardId),
}

/// The outstanding work that was forwarded to one other shard.
#[derive(Debug, Clone, Copy, Default)]
struct Forwarded {
    bytes: usize,
    parts: usize,
}

/// An item of an operation, which the owner of its partition executes.
trait Item {
    /// Whether later requests may overtake it.
    const MAY_BE_DEFERRED: bool = false;

    fn partition(&self) -> PartitionId;

    /// What it counts for when it is forwarded.
    fn bytes(&self) -> usize {
        ITEM_BYTES
    }
}

impl Item for PartitionId {
    fn partition(&self) -> PartitionId {
        *self
    }
}

impl Item for ProduceBatch<BufSlice> {
    fn partition(&self) -> PartitionId {
        self.partition
    }

    fn bytes(&self) -> usize {
        self.records.len()
    }
}

macro_rules! items_without_records {
    ($may_be_deferred:literal: $($type:ty),*) => {
        $(impl Item for $type {
            const MAY_BE_DEFERRED: bool = $may_be_deferred;

            fn partition(&self) -> PartitionId {
                self.partition
            }
        })*
    };
}

items_without_records!(true: EpochLookup, OffsetLookup, RecordDeletion);
// Their results share one budget per owner.
items_without_records!(false: RepairCommand);

/// Spares the owner the checksums, the decompression and the walk over the records. Nothing waits here, so the order holds.
#[inline(never)]
fn inspect(batches: &[(u32, ProduceBatch<BufSlice>)], metadata: &MetadataCache) -> Inspections {
    let (may_decompress, tuning) = (metadata.settings().validates_compressed, metadata.tuning());
    let mut bytes = 0;
    let inspect = |(_, batch): &(u32, ProduceBatch<BufSlice>)| {
        bytes += batch.records.len().max(MIN_INSPECTED_BYTES);
        Inspection::of(
            &batch.records,
            may_decompress && !tuning.is_crossed(Threshold::InspectedBytes, bytes),
        )
    };
    batches.iter().map(inspect).collect()
}

/// How the items of an operation become work.
struct Scatter<F> {
    /// The items that have failed so far.
    results: WorkResult,
    deadline: MonoTime,
    work: F,
}

impl<F> Scatter<F> {
    fn new<R>(results: fn(Vec<R>) -> WorkResult, work: F) -> Self {
        Scatter {
            results: results(Vec::new()),
            deadline: MonoTime::MAX,
            work,
        }
    }

    fn until(self, deadline: MonoTime) -> Self {
        Scatter { deadline, ..self }
    }
}

#[derive(Debug)]
pub(super) struct Router {
    id: ShardId,
    shards: u16,
    limits: Limits,
    calls: Table<Call>,
    parked: ParkedCalls,
    /// By owner.
    forwarded: Vec<Forwarded>,
    deferred: VecDeque<(ShardId, Work)>,
    admin_calls: usize,
    /// Those of them that delete a tiered topic, and so may wait for the bucket.
    tiered_deletions: Vec<u64>,
    producer_calls: VecDeque<ProducerCall>,
    producer_ids: Range<i64>,
    outputs: VecDeque<Output>,
    stats: Arc<ShardStats>,
}

impl Router {
    pub(super) fn new(id: ShardId, shards: u16, limits: Limits, stats: Arc<ShardStats>) -> Router {
        Router {
            id,
            shards,
            limits,
            calls: Table::default(),
            parked: ParkedCalls::default(),
            forwarded: vec![Forwarded::default(); usize::from(shards)],
            deferred: VecDeque::new(),
            admin_calls: 0,
            tiered_deletions: Vec::new(),
            producer_calls: VecDeque::new(),
            producer_ids: 0..0,
            outputs: VecDeque::new(),
            stats,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.calls.len() == 0 && self.outputs.is_empty()
    }

    pub(super) fn parked(&self) -> usize {
        self.parked.len()
    }

    /// Kafka requests can queue, so they use only half the capacity. The rest is for native ones, which would be
    /// refused.
    pub(super) fn has_admin_room(&self) -> bool {
        self.admin_calls < MAX_ADMIN_CALLS / 2
    }

    pub(super) fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    #[inline]
    pub(super) fn next_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Every operation ends in exactly one [`Output::Completed`].
    pub(super) fn submit(&mut self, cx: &mut Context<'_>, operation: Operation, reply_to: ReplyTo) {
        let key = self.calls.insert_with(|_| Call {
            reply_to,
            started: cx.now.instant(),
            owners: SmallVec::new(),
            state: CallState::Single,
            route: Route::None,
            is_parked: false,
        });
        match operation {
            Operation::Produce(request) => self.produce(cx, key, request),
            Operation::Fetch(request) => self.fetch(cx, key, reply_to, request),
            Operation::ReadReplica(request) => self.read_for_replica(key, request, cx.out),
            Operation::EpochEnd(items) => self.scatter(
                cx,
                key,
                numbered(items),
                Scatter::new(WorkResult::EpochEnd, WorkKind::EpochEnd),
            ),
            Operation::ListOffsets(isolation, items) => self.scatter(
                cx,
                key,
                numbered(items),
                Scatter::new(WorkResult::ListOffsets, |lookups| {
                    WorkKind::ListOffsets(isolation, lookups)
                }),
            ),
            Operation::Inspect(request) => self.inspect(cx, key, request),
            Operation::Repair(items) => self.scatter(
                cx,
                key,
                numbered(items),
                Scatter::new(WorkResult::Repair, WorkKind::Repair),
            ),
            Operation::DeleteRecords(items, timeout_ms) => self.delete_records(cx, key, items, timeout_ms),
            Operation::DescribeProducers(items) => self.scatter(
                cx,
                key,
                numbered(items),
                Scatter::new(WorkResult::Producers, WorkKind::Producers),
            ),
            Operation::InitProducer => self.init_producer(cx, key, 0, 1),
            Operation::TransactionalProducerId { index, partitions } => {
                self.init_producer(cx, key, index, partitions);
            }
            Operation::Admin(request, deadline) => {
                if let Some(topic) = request.deletion()
                    && cx
                        .metadata
                        .named(&topic.name)
                        .is_some_and(|it| it.config.tier().is_enabled)
                {
                    self.tiered_deletions.retain(|it| self.calls.get(*it).is_some());
                    self.tiered_deletions.push(key);
                }
                self.call_control(key, request, deadline, cx.out);
            }
            Operation::CreateInternalTopic(name, factor) => {
                let command = TopicCommand::Create(topic::creation(name, factor).into());
                self.call_control(key, Box::new(AdminCommand::Topic(command)), None, cx.out);
            }
            Operation::AlterSettings(change) => {
                let call = Box::new(SecurityCall::AlterSettings(key, *change));
                if self.begin_admin_call(key) {
                    cx.out.send_to_control(Message::SecurityAdmin(call));
                }
            }
            Operation::EnableShareGroups => {
                let command = TopicCommand::Alter(OFFSETS_TOPIC.to_owned(), Alteration::EnableShareGroups);
                self.call_control(key, Box::new(AdminCommand::Topic(command)), None, cx.out);
            }
            Operation::Share(call) => self.call_session(key, call),
            Operation::Group(call) => self.call_coordinator(key, call),
            Operation::Transaction(call) => {
                self.call_owner(key, call.partition, |ticket| Message::Transaction(ticket, call));
            }
        }
    }

    fn deadline(&self, cx: &Context<'_>, timeout_ms: u32) -> MonoTime {
        cx.now
            .instant()
            .after_ms(u64::from(timeout_ms).min(self.limits.max_request_timeout_ms))
    }

    fn produce(&mut self, cx: &mut Context<'_>, key: u64, request: Produce) {
        let Produce {
            writer,
            acks,
            timeout_ms,
            batches,
        } = request;
        let is_untimed = acks == Acks::None || (acks == Acks::Leader && timeout_ms == 0);
        let deadline = self.deadline(cx, if is_untimed { u32::MAX } else { timeout_ms });
        let (is_owner, metadata) = (self.id.0 < self.shards, cx.metadata);
        let scatter = Scatter::new(WorkResult::Produce, |batches: Vec<_>| WorkKind::Produce {
            // An owner has no time to spare for another.
            inspections: if is_owner || matches!(writer, Writer::Mirror) {
                Inspections::default()
            } else {
                inspect(&batches, metadata)
            },
            writer: writer.clone(),
            acks,
            batches,
        });
        self.scatter(cx, key, batches, scatter.until(deadline));
    }

    fn delete_records(
        &mut self,
        cx: &mut Context<'_>,
        key: u64,
        items: Vec<RecordDeletion>,
        timeout_ms: u32,
    ) {
        let deadline = self.deadline(cx, if timeout_ms == 0 { DEFAULT_TIMEOUT_MS } else { timeout_ms });
        self.scatter(
            cx,
            key,
            numbered(items),
            Scatter::new(WorkResult::DeleteRecords, WorkKind::DeleteRecords).until(deadline),
        );
    }

    /// Takes no forwarding quota, because a repair must not wait for producers.
    fn read_for_replica(&mut self, key: u64, request: ReadReplicaRequest, out: &mut Outbox) {
        let share = request.max_bytes.div_ceil(request.reads.len() as u32);
        for (index, mut part) in numbered(request.reads) {
            part.max_bytes = part.max_bytes.min(share);
            self.send(
                key,
                (part.partition.shard(self.shards), None),
                MonoTime::MAX,
                WorkKind::RepairRead(index, part),
                out,
            );
        }
        if let Some(call) = self.calls.get_mut(key) {
            call.state = CallState::Gather(WorkResult::Fetch(Vec::new()));
        }
    }

    fn inspect(&mut self, cx: &mut Context<'_>, key: u64, request: Inspect) {
        let Inspect {
            inspection,
            since_ms,
            partitions,
        } = request;
        let work = |parts| WorkKind::Inspect {
            inspection,
            since_ms,
            parts,
        };
        self.scatter(
            cx,
            key,
            numbered(partitions),
            Scatter::new(WorkResult::Inspect, work),
        );
    }

    fn fetch(&mut self, cx: &mut Context<'_>, key: u64, reply_to: ReplyTo, request: Fetch) {
        let limits = FetchLimits {
            min_bytes: request.min_bytes.min(request.max_bytes) as usize,
            max_bytes: request.max_bytes as usize,
            deadline: cx.now.instant().after_ms(request.max_wait_ms.into()),
            is_committed: request.isolation == Isolation::Committed,
        };
        let rotation = match reply_to {
            ReplyTo::Native(call) => call.seq.0 as usize,
            // Kafka clients rotate their partitions themselves.
            _ => 0,
        };
        if let Some(call) = self.calls.get_mut(key) {
            call.state = CallState::Fetch(
                FetchPlan::new(limits, request.partitions, rotation, self.shards).near(request.nearby),
            );
        }
        self.park(key);
        self.advance(cx, key);
    }

    /// Sends each owner its items.
    fn scatter<T: Item>(
        &mut self,
        cx: &mut Context<'_>,
        key: u64,
        mut items: Vec<(u32, T)>,
        mut scatter: Scatter<impl Fn(Vec<(u32, T)>) -> WorkKind>,
    ) {
        let Some(reply_to) = self.calls.get(key).map(|call| call.reply_to) else {
            return;
        };
        refuse_protected(cx, reply_to, &mut items, &mut scatter.results);
        // No client would retry acks=0.
        let has_quota = !matches!(reply_to, ReplyTo::Unacknowledged { .. });
        let shards = self.shards;
        let owner = |(_, item): &(u32, T)| item.partition().shard(shards);
        match items.first().map(owner) {
            Some(only) if items[1..].iter().all(|item| owner(item) == only) => {
                self.send_share(key, (only, items), has_quota, &mut scatter, cx);
            }
            _ => {
                for share in ByShard::split(items, shards, owner).into_entries() {
                    self.send_share(key, share, has_quota, &mut scatter, cx);
                }
            }
        }
        if let Some(call) = self.calls.get_mut(key) {
            call.state = CallState::Gather(scatter.results);
        }
        self.advance(cx, key);
    }

    /// If the owner's forwarding quota is used up, its items fail with a retriable error.
    fn send_share<T: Item>(
        &mut self,
        key: u64,
        (owner, mut items): (ShardId, Vec<(u32, T)>),
        has_quota: bool,
        scatter: &mut Scatter<impl Fn(Vec<(u32, T)>) -> WorkKind>,
        cx: &mut Context<'_>,
    ) {
        let tuning = cx.metadata.tuning();
        let bytes = (has_quota && owner != self.id).then(|| items.iter().map(|(_, item)| item.bytes()).sum());
        if bytes.is_none_or(|bytes| self.reserve(owner, bytes)) {
            while T::MAY_BE_DEFERRED && tuning.is_crossed(Threshold::LookupItems, items.len()) {
                let kind =
                    (scatter.work)(items.split_off(items.len() - tuning.limit(Threshold::LookupItems)));
                let work = self.assign(key, (owner, None), scatter.deadline, kind);
                self.deferred.push_back((owner, work));
            }
            return self.send(
                key,
                (owner, bytes),
                scatter.deadline,
                (scatter.work)(items),
                cx.out,
            );
        }
        for (index, item) in items {
            scatter
                .results
                .fail(index, item.partition(), WireError::Overloaded);
        }
    }

    fn reserve(&mut self, owner: ShardId, bytes: usize) -> bool {
        let forwarded = &mut self.forwarded[usize::from(owner.0)];
        let fits = forwarded.bytes == 0 || forwarded.bytes + bytes <= self.limits.max_forward_bytes;
        if !fits || forwarded.parts >= MAX_FORWARDED {
            return false;
        }
        forwarded.bytes += bytes;
        forwarded.parts += 1;
        true
    }

    #[inline]
    fn send(
        &mut self,
        key: u64,
        (owner, bytes): (ShardId, Option<usize>),
        deadline: MonoTime,
        kind: WorkKind,
        out: &mut Outbox,
    ) {
        let work = self.assign(key, (owner, bytes), deadline, kind);
        self.deliver(owner, work, out);
    }

    /// Makes the call wait for the work that this returns.
    #[inline]
    fn assign(
        &mut self,
        key: u64,
        (owner, bytes): (ShardId, Option<usize>),
        deadline: MonoTime,
        kind: WorkKind,
    ) -> Work {
        if let Some(call) = self.route(key, owner) {
            call.owners.push((owner, bytes));
        }
        Work {
            call: CallRef {
                home: self.id,
                call: key,
            },
            deadline,
            kind,
        }
    }

    #[inline]
    fn deliver(&mut self, owner: ShardId, work: Work, out: &mut Outbox) {
        if owner == self.id {
            self.outputs.push_back(Output::Action(Action::Work(work)));
        } else {
            self.stats.forwarded.add(1);
            out.send(owner, Message::Work(Box::new(work)));
        }
    }

    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    pub(super) fn send_deferred(&mut self, out: &mut Outbox) {
        if let Some((owner, work)) = self.deferred.pop_front() {
            self.deliver(owner, work, out);
        }
    }

    /// Notes that a part of a call goes to `owner`.
    fn route(&mut self, key: u64, owner: ShardId) -> Option<&mut Call> {
        let call = self.calls.get_mut(key)?;
        call.route = call
            .route
            .max(if owner == self.id { Route::Local } else { Route::Hop });
        Some(call)
    }

    /// Where the response of a call goes, if only one owner's result is missing.
    pub(super) fn about_to_complete(&self, key: u64) -> Option<&ReplyTo> {
        let call = self.calls.get(key)?;
        (call.owners.len() == 1).then_some(&call.reply_to)
    }

    /// Handles an owner's result.
    pub(super) fn work_done(&mut self, cx: &mut Context<'_>, done: WorkDone) {
        let key = done.call.call;
        let owner = done.result.first_partition().map(|id| id.shard(self.shards));
        let Some(call) = self.calls.get_mut(key) else {
            return;
        };
        if let Some(at) = call.owners.iter().position(|(shard, _)| Some(*shard) == owner)
            && let (shard, Some(bytes)) = call.owners.swap_remove(at)
        {
            let forwarded = &mut self.forwarded[usize::from(shard.0)];
            forwarded.bytes -= bytes;
            forwarded.parts -= 1;
        }
        match (&mut call.state, done.result) {
            (CallState::Gather(results), result) => results.merge(result),
            (CallState::Fetch(plan), WorkResult::Fetch(parts)) => {
                if plan.take(parts) {
                    self.hurry(key, cx.out);
                }
            }
            (_, result) => tracing::error!(?result, "a result of another kind than its request"),
        }
        self.advance(cx, key);
    }

    /// Once no owner's result is missing: starts the next round of a fetch, or completes the call.
    fn advance(&mut self, cx: &mut Context<'_>, key: u64) {
        let Some(call) = self.calls.get_mut(key).filter(|call| call.owners.is_empty()) else {
            return;
        };
        if let CallState::Fetch(plan) = &mut call.state {
            let (round, deadline) = (plan.next_round(cx.now.instant()), plan.deadline());
            if !round.is_empty() {
                return round
                    .into_iter()
                    .for_each(|(owner, kind)| self.send(key, (owner, None), deadline, kind, cx.out));
            }
        }
        let result = match std::mem::replace(&mut call.state, CallState::Single) {
            CallState::Gather(results) => results.into_result(),
            CallState::Fetch(plan) => {
                let partitions = plan.finish();
                self.stats.fetched_bytes.add(
                    partitions
                        .iter()
                        .map(|part| length(&part.fetched.records) as u64)
                        .sum(),
                );
                OperationResult::Fetch(partitions)
            }
            CallState::Single | CallState::Share(_) => return,
        };
        if let (OperationResult::Produce(_), ReplyTo::Native(_) | ReplyTo::KafkaDraft { .. }) =
            (&result, call.reply_to)
        {
            self.stats
                .produce_latency
                .record(cx.now.instant().since(call.started));
        }
        self.complete(key, result);
    }

    fn complete(&mut self, key: u64, result: OperationResult) {
        let Some(&Call {
            reply_to,
            route,
            is_parked,
            ..
        }) = self.calls.get(key)
        else {
            return;
        };
        self.calls.discard(key);
        if let Some(conn) = reply_to.conn() {
            self.stats.routed_requests.add((route != Route::None).into());
            self.stats.hopped_requests.add((route == Route::Hop).into());
            if is_parked {
                self.parked.remove(conn, key);
            }
        }
        self.outputs.push_back(Output::Completed(reply_to, result));
    }

    fn park(&mut self, key: u64) {
        if let Some(call) = self.calls.get_mut(key)
            && let Some(conn) = call.reply_to.conn()
        {
            call.is_parked = true;
            self.parked.insert(conn, key);
        }
    }

    /// Makes the fetches of one connection, or of all, respond with what they have.
    pub(super) fn hurry_fetches(&mut self, conn: Option<ConnId>, out: &mut Outbox) {
        for key in self.parked.of(conn) {
            match self.calls.get_mut(key).map(|call| &mut call.state) {
                Some(CallState::Fetch(plan)) => {
                    plan.stop_waiting();
                    self.hurry(key, out);
                }
                Some(&mut CallState::Share(shard)) => self.call_shard(key, shard, |ticket| {
                    Message::Share(Box::new(ShareMessage::Hurry(ticket)))
                }),
                _ => {}
            }
        }
    }

    fn hurry(&mut self, key: u64, out: &mut Outbox) {
        let call = CallRef {
            home: self.id,
            call: key,
        };
        for (owner, _) in self.calls.get(key).iter().flat_map(|call| &call.owners) {
            if *owner == self.id {
                self.outputs.push_back(Output::Action(Action::CompleteNow(call)));
            } else {
                out.send(*owner, Message::CompleteNow(call));
            }
        }
    }

    fn call_coordinator(&mut self, key: u64, call: Box<GroupCall>) {
        // The lag of a share group comes from other brokers.
        if matches!(
            call.request,
            GroupRequest::Join(_)
                | GroupRequest::Sync(_)
                | GroupRequest::Share(ShareGroupRequest::DescribeOffsets(_))
        ) {
            self.park(key);
        }
        self.call_owner(key, call.partition, |ticket| Message::Group(ticket, call));
    }

    fn call_owner(&mut self, key: u64, partition: PartitionId, message: impl FnOnce(CallRef) -> Message) {
        self.call_shard(key, partition.shard(self.shards), message);
    }

    #[inline(never)]
    fn call_session(&mut self, key: u64, request: Box<ShareCall>) {
        let shard = request.key.shard(self.shards);
        if let Some(call) = self.calls.get_mut(key) {
            call.state = CallState::Share(shard);
        }
        self.park(key);
        self.call_shard(key, shard, |ticket| {
            Message::Share(Box::new(ShareMessage::Call(ticket, *request)))
        });
    }

    fn call_shard(&mut self, key: u64, owner: ShardId, message: impl FnOnce(CallRef) -> Message) {
        self.route(key, owner);
        let message = message(CallRef {
            home: self.id,
            call: key,
        });
        self.outputs
            .push_back(Output::Action(Action::Send(owner, message)));
    }

    pub(super) fn transaction_done(&mut self, key: u64, result: Box<TransactionResult>) {
        self.complete(key, OperationResult::Transaction(result));
    }

    pub(super) fn share_done(&mut self, key: u64, result: Box<ShareResult>) {
        self.complete(key, OperationResult::Share(result));
    }

    pub(super) fn group_done(&mut self, key: u64, result: Box<GroupResult>) {
        self.complete(key, OperationResult::Group(result));
    }

    /// Stops waiting for share sessions, whose requests need further shards. Those may stop first.
    pub(super) fn abandon_share_calls(&mut self) {
        for key in self.parked.of(None) {
            if self
                .calls
                .get(key)
                .is_some_and(|call| matches!(call.state, CallState::Share(_)))
            {
                self.complete(key, OperationResult::refused(WireError::ShuttingDown));
            }
        }
    }

    /// A shard that stops uploads nothing more. On this error, clients repeat their request at another broker.
    pub(super) fn abandon_tiered_deletions(&mut self) {
        let message = "the broker is stopping; the topic may still exist, so check or repeat the request";
        for key in std::mem::take(&mut self.tiered_deletions) {
            let refusal = ringfence_protocol::native::Refusal::because(WireError::NotController, message);
            self.admin_done(key, Response::Refused(refusal));
        }
    }

    /// Stops waiting for the joins and syncs of a connection, or of all. Their members stay until their sessions expire.
    pub(super) fn abandon_rebalances(&mut self, conn: Option<ConnId>) {
        for key in self.parked.of(conn) {
            if matches!(
                self.calls.get(key),
                Some(Call {
                    state: CallState::Single,
                    ..
                })
            ) {
                self.group_done(key, Box::new(Err(GroupError::NOT_COORDINATOR)));
            }
        }
    }

    fn call_control(
        &mut self,
        call: u64,
        request: Box<AdminCommand>,
        deadline: Option<MonoTime>,
        out: &mut Outbox,
    ) {
        if self.begin_admin_call(call) {
            out.send_event(ShardEvent::AdminRequest {
                call,
                request,
                deadline,
            });
        }
    }

    /// Counts a call to the control thread, or refuses it if there are too many.
    fn begin_admin_call(&mut self, call: u64) -> bool {
        let has_room = self.admin_calls < MAX_ADMIN_CALLS;
        if has_room {
            self.admin_calls += 1;
        } else {
            self.complete(call, OperationResult::refused(WireError::Overloaded));
        }
        has_room
    }

    pub(super) fn admin_done(&mut self, key: u64, response: Response<BufSlice>) {
        self.admin_calls -= usize::from(self.calls.get(key).is_some());
        let result = match response {
            Response::Refused(refusal) => OperationResult::Refused(refusal),
            response => OperationResult::Admin(Box::new(response)),
        };
        self.complete(key, result);
    }

    fn init_producer(&mut self, cx: &mut Context<'_>, key: u64, index: u32, partitions: u32) {
        if self.producer_calls.len() >= MAX_PRODUCER_CALLS {
            return self.complete(key, OperationResult::refused(WireError::Overloaded));
        }
        self.producer_calls.push_back(ProducerCall {
            key,
            index,
            partitions,
            mixed_with: cx.metadata.is_clustered().then_some(cx.now.mono),
        });
        if self.producer_calls.len() == 1 {
            self.assign_producer_ids(cx.out);
        }
    }

    /// Handles a new block of producer ids. With `None`, the waiting requests are refused.
    pub(super) fn grant_producer_ids(&mut self, ids: Option<Range<i64>>, out: &mut Outbox) {
        if let Some(ids) = ids {
            self.producer_ids = ids;
            return self.assign_producer_ids(out);
        }
        while let Some(ProducerCall { key, .. }) = self.producer_calls.pop_front() {
            self.complete(key, OperationResult::refused(WireError::StorageError));
        }
    }

    fn assign_producer_ids(&mut self, out: &mut Outbox) {
        while let Some(&call) = self.producer_calls.front() {
            let Some(producer_id) = self
                .producer_ids
                .by_ref()
                .map(|id| call.mixed_with.map_or(id, |mono| mix_with_time(id, mono)))
                .find(|id| topic::index_of_producer(*id, call.partitions) == call.index)
            else {
                return out.send_event(ShardEvent::ProducerIdsWanted);
            };
            self.producer_calls.pop_front();
            let assigned = ProducerAssigned {
                producer_id,
                producer_epoch: 0,
            };
            self.complete(call.key, OperationResult::InitProducer(assigned));
        }
    }
}

/// Fails the items that may not touch their topic. A run of one topic needs one check.
fn refuse_protected<T: Item>(
    cx: &Context<'_>,
    origin: ReplyTo,
    items: &mut Vec<(u32, T)>,
    results: &mut WorkResult,
) {
    let is_protected =
        |topic, results: &WorkResult| internal_topics::is_protected(cx.metadata, topic, origin, results);
    let mut runs = items.chunk_by(|(_, a), (_, b)| a.partition().topic == b.partition().topic);
    if !runs.any(|run| is_protected(run[0].1.partition().topic, results)) {
        return;
    }
    items.retain(|(index, item)| {
        let (at, is_refused) = (item.partition(), is_protected(item.partition().topic, results));
        if is_refused {
            results.fail(*index, at, WireError::InvalidTopic);
        }
        !is_refused
    });
}
