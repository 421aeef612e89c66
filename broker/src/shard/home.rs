//! Requests at their home shard: cut into work per owner, put together again, answered in order. What a Kafka client asks comes here
//! as the same requests ([`super::kafka`]).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use ringfence_engine::io::ConnId;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{LeaderEpoch, Now, PartitionId, ShardId};

use super::call::{Asker, Call, CallKind, Form, errors};
use super::feed::Place;
use super::fetch_plan::{FetchLimits, FetchPlan, length};
use super::kafka::Question;
use super::table::Table;
use super::{NodeInfo, Shard};
use crate::error::WireError;
use crate::event::{CallRef, Mail, News, Outbox, Peer, Work, WorkDone, WorkKind};
use crate::listener::{Incoming, Protocol};
use crate::metadata::catalog::Topic;
use crate::native::{
    Acks, Api, ApiVersions, BrokerInfo, EpochQuestion, FLAG_ANSWER, FetchPartition, FetchRequest,
    FetchedPartition, Frame, FrameError, HelloAnswer, HelloRequest, InspectRequest, Isolation, LeaderNow,
    MetadataAnswer, MetadataRequest, NodeId, OffsetQuestion, PartitionInfo, ProduceRequest, ProducerAssigned,
    RecordsCut, Refusal, RepairOrder, Request, Response, Role, Scope, Setting, TopicInfo,
};
use crate::replica::leader::Asker as PeerAsker;

const NOT_A_BROKER: &str = "only the node that said Hello on this connection fetches as a replica";
const JOINING: &str = "this broker has only just started and joins its cluster; retry, or ask another one";
const NOT_FOR_REPAIR: &str = "a fetch for repair is a broker's, and names one partition";

/// Name and version of this software, as Hello tells.
pub(super) const SOFTWARE: &str = concat!("ringfence ", env!("CARGO_PKG_VERSION"));

/// Requests of one shard that control may have at once.
const MAX_ADMIN_CALLS: usize = 256;

/// Requests of one shard that wait for producer ids at once.
const MAX_PRODUCER_CALLS: usize = 1024;

/// Parts of requests that one other shard may have at once.
const MAX_FORWARDED: usize = 4096;

/// Bytes an item of a request without records counts for when it is forwarded.
const ITEM_BYTES: usize = 64;

/// What one other shard has of ours.
#[derive(Debug, Clone, Copy, Default)]
struct Forwarded {
    bytes: usize,
    parts: usize,
}

/// Calls of this shard's connections.
#[derive(Debug)]
pub(super) struct Home {
    calls: Table<Call>,
    /// Fetch calls by connection, to be hurried when it goes.
    fetches: BTreeSet<(ConnId, u64)>,
    /// By owner.
    forwarded: Vec<Forwarded>,
    admin_calls: usize,
    /// Calls that wait for producer ids.
    producers: VecDeque<u64>,
    /// What Kafka clients asked.
    pub(super) questions: Table<Question>,
    /// (deadline, question), of those that have one.
    pub(super) overdue: BTreeSet<(u64, u64)>,
    /// Questions with parts that control is not asked yet, in the order in which they may.
    pub(super) turns: VecDeque<u64>,
    /// Turns are being taken at this moment.
    pub(super) is_turning: bool,
}

impl Home {
    pub(super) fn new(shards: u16) -> Home {
        Home {
            calls: Table::default(),
            fetches: BTreeSet::new(),
            forwarded: vec![Forwarded::default(); usize::from(shards)],
            admin_calls: 0,
            producers: VecDeque::new(),
            questions: Table::default(),
            overdue: BTreeSet::new(),
            turns: VecDeque::new(),
            is_turning: false,
        }
    }

    /// Whether no request is in work.
    pub(super) fn is_idle(&self) -> bool {
        self.calls.len() == 0
    }

    /// Fetches of this shard's connections that are not answered.
    pub(super) fn fetches(&self) -> usize {
        self.fetches.len()
    }

    /// Whether control takes more of what Kafka clients want. They wait their turn; others, who would be refused, keep some room.
    pub(super) fn has_turn_at_control(&self) -> bool {
        self.admin_calls < MAX_ADMIN_CALLS / 2
    }

    /// Ends the waits of a connection's fetches: it is gone.
    pub(super) fn hurry_connection(&mut self, me: ShardId, conn: ConnId, out: &mut Outbox) {
        let calls: Vec<u64> = self
            .fetches
            .range((conn, 0)..=(conn, u64::MAX))
            .map(|(_, call)| *call)
            .collect();
        for call in calls {
            self.stop_waiting(me, call, out);
        }
    }

    /// Ends the waits of all fetches.
    pub(super) fn hurry_all(&mut self, me: ShardId, out: &mut Outbox) {
        let calls: Vec<u64> = self.fetches.iter().map(|(_, call)| *call).collect();
        for call in calls {
            self.stop_waiting(me, call, out);
        }
    }

    fn stop_waiting(&mut self, me: ShardId, call: u64, out: &mut Outbox) {
        if let Some(Call {
            kind: CallKind::Fetch(plan),
            ..
        }) = self.calls.get_mut(call)
        {
            plan.stop_waiting();
        }
        self.hurry(me, call, out);
    }

    /// Asks the owners of a fetch to answer. For this shard's own part the mail goes to itself, so that no answer is
    /// delivered while the caller still works on the call.
    fn hurry(&mut self, me: ShardId, call: u64, out: &mut Outbox) {
        let reference = CallRef { home: me, call };
        if let Some(call) = self.calls.get_mut(call) {
            for (owner, _) in &call.owners {
                out.mail.push((Peer::Shard(*owner), Mail::Hurry(reference)));
            }
        }
    }
}

impl Shard {
    /// Takes a whole frame.
    pub(super) fn on_frame(&mut self, now: Now, incoming: Incoming, out: &mut Outbox) {
        if incoming.protocol == Protocol::Kafka {
            return self.on_kafka_frame(now, incoming, out);
        }
        let Incoming {
            conn,
            seq,
            frame,
            greeted,
            ..
        } = incoming;
        let frame = match Frame::open(frame, self.limits.max_request_bytes) {
            Ok(frame) => frame,
            Err(error) => {
                tracing::debug!(%conn, %error, "closing a connection: its bytes are no frame");
                self.stats.malformed.add(1);
                self.listener.close(conn, true, &mut out.net);
                return;
            }
        };
        let form = Form::Native {
            // A number that is not known is answered as a Hello, found by its correlation.
            api: Api::from_number(frame.header.api).unwrap_or(Api::Hello),
            correlation: frame.header.correlation,
        };
        let asker = Asker { conn, seq, form };
        let request = match open_request(&frame) {
            Ok(request) => request,
            Err(refusal) => {
                self.refuse(now, &asker, refusal, out);
                if !greeted {
                    self.listener.close(conn, false, &mut out.net);
                }
                return;
            }
        };
        self.stats.request(request.api());
        match (request, greeted) {
            (Request::Hello(hello), false) => self.on_hello(now, &asker, hello, out),
            (_, false) => {
                self.refuse(now, &asker, Refusal::of(WireError::HelloRequired), out);
                self.listener.close(conn, false, &mut out.net);
            }
            (request, true) if self.is_stopping() => {
                self.refuse(now, &asker, Refusal::of(WireError::ShuttingDown), out);
                drop(request);
            }
            (request, true) => self.on_request(now, &asker, request, out),
        }
    }

    pub(super) fn on_request(
        &mut self,
        now: Now,
        asker: &Asker,
        request: Request<BufSlice>,
        out: &mut Outbox,
    ) {
        match request {
            Request::Hello(_) => {
                let refusal = Refusal::because(
                    WireError::InvalidRequest,
                    "this connection has said Hello already",
                );
                self.refuse(now, asker, refusal, out);
            }
            Request::Metadata(_) | Request::ListTopics | Request::DescribeTopic(_) if self.is_joining() => {
                let refusal = Refusal::because(WireError::LeaderNotAvailable, JOINING);
                self.refuse(now, asker, refusal, out);
            }
            Request::Metadata(request) => {
                let answer = self.metadata(&request);
                self.reply(now, asker, Response::Metadata(answer), out);
            }
            Request::Produce(request) => self.produce(now, asker, request, out),
            Request::Fetch(request) => self.fetch(now, asker, request, out),
            Request::EpochEnd(questions) => self.epoch_ends(now, asker, questions, out),
            Request::ListOffsets(questions) => self.list_offsets(now, asker, questions, out),
            Request::Inspect(request) => self.inspections(now, asker, request, out),
            Request::Repair(orders) => self.repairs(now, asker, orders, out),
            Request::DeleteRecords(cuts) => self.deletions(now, asker, cuts, out),
            Request::DescribeProducers(partitions) => self.producers(now, asker, partitions, out),
            Request::FetchAck(acks) => match self.peers.get(&asker.conn).copied() {
                Some(peer) if peer.node == acks.replica.0 && peer.generation == acks.generation => {
                    self.listener.skip(now, asker.conn, asker.seq, &mut out.net);
                    self.feeds.heard(now, peer);
                    self.on_acks(now, peer, acks.partitions, out);
                }
                _ => self.refuse(
                    now,
                    asker,
                    Refusal::because(WireError::InvalidRequest, NOT_A_BROKER),
                    out,
                ),
            },
            Request::InitProducer => self.init_producer(now, asker, out),
            Request::Session(_) => self.refuse(now, asker, Refusal::of(WireError::NotController), out),
            request @ (Request::CreateTopic(_)
            | Request::DeleteTopic(_)
            | Request::AlterTopic(_)
            | Request::ListTopics
            | Request::DescribeTopic(_)
            | Request::AddPartitions(_)
            | Request::Elect(_)
            | Request::Reassign(_)
            | Request::ListDeletions
            | Request::ForgetBroker(_)
            | Request::Throttle(_)
            | Request::ClusterInfo
            | Request::FaultAdd(_)
            | Request::FaultList
            | Request::FaultClear(_)) => self.ask_control(now, asker, request, out),
        }
    }

    /// Answers a request, or a part of one.
    pub(super) fn reply(&mut self, now: Now, asker: &Asker, response: Response<BufSlice>, out: &mut Outbox) {
        match asker.form {
            Form::Native { api, correlation } => {
                let answer = response.encode(api, correlation);
                self.listener
                    .answer(now, asker.conn, asker.seq, answer.into_pieces(), &mut out.net);
            }
            Form::Kafka { question, part } => self.on_kafka_part(now, question, part, response, out),
        }
    }

    pub(super) fn refuse(&mut self, now: Now, asker: &Asker, refusal: Refusal, out: &mut Outbox) {
        if let Some(error) = refusal.error {
            self.stats.error(error);
        }
        self.reply(now, asker, Response::Refused(refusal), out);
    }

    fn on_hello(&mut self, now: Now, asker: &Asker, hello: HelloRequest, out: &mut Outbox) {
        let wanted = hello.shard.unwrap_or(self.id);
        let refusal = if hello.cluster.0 != [0; 16] && hello.cluster != self.node.cluster {
            Some(Refusal::of(WireError::InconsistentClusterId))
        } else if hello.role == Role::Broker && hello.node.is_none() {
            Some(Refusal::because(
                WireError::InvalidRequest,
                "a broker names its node",
            ))
        } else if wanted.0 >= self.node.shards {
            let message = format!(
                "shard {wanted} does not exist; this broker has {}",
                self.node.shards
            );
            Some(Refusal::because(WireError::InvalidRequest, message))
        } else {
            None
        };
        if let Some(refusal) = refusal {
            self.refuse(now, asker, refusal, out);
            self.listener.close(asker.conn, false, &mut out.net);
        } else if wanted == self.id {
            self.listener.greeted(asker.conn);
            self.note_peer(asker.conn, &hello);
            let answer = self.hello_answer();
            self.reply(now, asker, answer, out);
        } else {
            self.hand_over(asker, wanted, hello, out);
        }
    }

    /// A broker's connection is a session of its replicas.
    pub(super) fn note_peer(&mut self, conn: ConnId, hello: &HelloRequest) {
        if let (Role::Broker, Some(node)) = (hello.role, hello.node) {
            self.sessions += 1;
            let peer = PeerAsker {
                node: node.0,
                generation: hello.generation,
                session: u64::from(self.id.0) << 48 | self.sessions,
            };
            self.peers.insert(conn, peer);
            self.listener.is_from_broker(conn);
        }
    }

    pub(super) fn hello_answer(&self) -> Response<BufSlice> {
        Response::Hello(HelloAnswer {
            cluster: self.node.cluster,
            node: self.node.node,
            generation: self.node.generation,
            shard: self.id,
            shards: self.node.shards,
            max_frame: u32::try_from(self.limits.max_request_bytes).unwrap_or(u32::MAX),
            max_in_flight: u16::try_from(self.limits.max_in_flight).unwrap_or(u16::MAX),
            apis: ApiVersions::ours(),
            software: SOFTWARE.to_owned(),
        })
    }

    fn metadata(&self, request: &MetadataRequest) -> MetadataAnswer {
        let topics = match request.scope {
            Scope::All => {
                let mut topics: Vec<&Topic> = self.topics.by_id.values().map(|topic| &**topic).collect();
                topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
                topics.into_iter().map(|topic| topic_info(topic, self)).collect()
            }
            Scope::Listed => {
                let named = request.names.iter().map(|name| match self.topics.named(name) {
                    Some(topic) => topic_info(topic, self),
                    None => TopicInfo {
                        name: name.clone(),
                        ..unknown(WireError::UnknownTopicOrPartition)
                    },
                });
                let identified = request.ids.iter().map(|id| match self.topics.by_id.get(id) {
                    Some(topic) => topic_info(topic, self),
                    None => TopicInfo {
                        id: *id,
                        ..unknown(WireError::UnknownTopicId)
                    },
                });
                named.chain(identified).collect()
            }
        };
        MetadataAnswer {
            cluster: self.node.cluster,
            controller: Some(self.controller),
            brokers: match self.brokers.is_empty() {
                true => vec![broker_info(&self.node)],
                false => self.brokers.values().cloned().collect(),
            },
            topics,
        }
    }

    fn produce(&mut self, now: Now, asker: &Asker, request: ProduceRequest<BufSlice>, out: &mut Outbox) {
        let ProduceRequest {
            acks,
            timeout_ms,
            batches,
        } = request;
        let parts = vec![None; batches.len()];
        let call = self.open_call(now, asker, CallKind::Produce { acks, parts });
        let is_untimed = acks == Acks::None || (acks == Acks::Leader && timeout_ms == 0);
        let timeout_ms = if is_untimed { u32::MAX } else { timeout_ms };
        let deadline = now.after_ms(u64::from(timeout_ms).min(self.limits.max_request_timeout_ms));
        let shares = self.shares(batches, |batch| (batch.partition, batch.records.len()));
        let make = |batches| WorkKind::Produce { acks, batches };
        self.dispatch(now, call, deadline, shares, make, out);
    }

    fn fetch(&mut self, now: Now, asker: &Asker, request: FetchRequest, out: &mut Outbox) {
        let replica = self.peers.get(&asker.conn).copied();
        if request.replica.map(|node| node.0) != replica.map(|peer| peer.node) {
            let refusal = Refusal::because(WireError::InvalidRequest, NOT_A_BROKER);
            self.refuse(now, asker, refusal, out);
            return;
        }
        if request.isolation == Isolation::Repair && (replica.is_none() || request.partitions.len() != 1) {
            let refusal = Refusal::because(WireError::InvalidRequest, NOT_FOR_REPAIR);
            self.refuse(now, asker, refusal, out);
            return;
        }
        // What is free now is shared with others: one fetch takes a quarter at most.
        let room = (self.listener.free_bytes() / 4).max(1);
        let max_bytes = (request.max_bytes as usize)
            .min(self.limits.max_fetch_bytes)
            .min(room);
        if request.isolation == Isolation::Repair {
            self.fetch_copy(now, asker, request.partitions, max_bytes, out);
            return;
        }
        let deadline = now.after_ms(u64::from(request.max_wait_ms).min(self.limits.max_fetch_wait_ms));
        if let Some(peer) = replica {
            // A follower asks the shard that leads: the others' partitions are unknown here.
            let call = self.open_call(now, asker, CallKind::Feed(Vec::new()));
            let place = Place {
                call,
                deadline,
                max_bytes,
            };
            self.begin_feed(now, peer, place, &request.partitions, out);
            return;
        }
        let is_draining = self.listener.is_draining(asker.conn);
        let limits = FetchLimits {
            min_bytes: (request.min_bytes as usize).min(max_bytes),
            max_bytes,
            deadline: if is_draining { now.mono } else { deadline },
        };
        let rotation = match asker.form {
            // Kafka clients rotate their partitions themselves.
            Form::Kafka { .. } => 0,
            Form::Native { .. } => asker.seq.0 as usize,
        };
        let plan = FetchPlan::new(limits, request.partitions, rotation, self.node.shards);
        let call = self.open_call(now, asker, CallKind::Fetch(plan));
        self.home.fetches.insert((asker.conn, call));
        self.continue_call(now, call, out);
    }

    /// No owner's response is missing: starts the next round of a fetch, or responds.
    fn continue_call(&mut self, now: Now, key: u64, out: &mut Outbox) {
        let Some(Call {
            kind: CallKind::Fetch(plan),
            owners,
            ..
        }) = self.home.calls.get_mut(key)
        else {
            return self.settle_call(now, key, out);
        };
        let call = CallRef {
            home: self.id,
            call: key,
        };
        let mut own = None;
        for (owner, kind) in plan.next_round(now.mono) {
            owners.push((owner, 0));
            let work = Work {
                call,
                deadline: plan.deadline(),
                kind,
            };
            if owner == self.id {
                own = Some(work);
            } else {
                self.stats.forwarded.add(1);
                out.mail.push((Peer::Shard(owner), Mail::Work(Box::new(work))));
            }
        }
        match own {
            Some(work) => self.begin(now, work, out),
            None => self.settle_call(now, key, out),
        }
    }

    /// A replica has records damaged, and asks for a copy of them.
    fn fetch_copy(
        &mut self,
        now: Now,
        asker: &Asker,
        partitions: Vec<FetchPartition>,
        max_bytes: usize,
        out: &mut Outbox,
    ) {
        let kind = CallKind::Lend(vec![None; partitions.len()]);
        let call = self.open_call(now, asker, kind);
        let shares = self.shares(partitions, |part| (part.partition, ITEM_BYTES));
        let lend = |parts: Vec<(u32, FetchPartition)>| {
            let (index, asked) = parts.into_iter().next().expect("a share has an item");
            let max_bytes = asked.max_bytes.min(max_bytes as u32);
            WorkKind::Lend(index, FetchPartition { max_bytes, ..asked })
        };
        self.dispatch(now, call, u64::MAX, shares, lend, out);
    }

    fn epoch_ends(&mut self, now: Now, asker: &Asker, questions: Vec<EpochQuestion>, out: &mut Outbox) {
        let call = self.open_call(now, asker, CallKind::EpochEnd(vec![None; questions.len()]));
        let shares = self.shares(questions, |question| (question.partition, ITEM_BYTES));
        self.dispatch(now, call, u64::MAX, shares, WorkKind::EpochEnd, out);
    }

    fn list_offsets(&mut self, now: Now, asker: &Asker, questions: Vec<OffsetQuestion>, out: &mut Outbox) {
        let call = self.open_call(now, asker, CallKind::ListOffsets(vec![None; questions.len()]));
        let shares = self.shares(questions, |question| (question.partition, ITEM_BYTES));
        self.dispatch(now, call, u64::MAX, shares, WorkKind::ListOffsets, out);
    }

    fn inspections(&mut self, now: Now, asker: &Asker, request: InspectRequest, out: &mut Outbox) {
        let InspectRequest {
            inspection,
            since_ms,
            partitions,
        } = request;
        let since_ms = if since_ms < 0 { now.wall_ms } else { since_ms };
        let call = self.open_call(now, asker, CallKind::Inspect(vec![None; partitions.len()]));
        let shares = self.shares(partitions, |partition| (*partition, ITEM_BYTES));
        let make = |parts| WorkKind::Inspect {
            inspection,
            since_ms,
            parts,
        };
        self.dispatch(now, call, u64::MAX, shares, make, out);
    }

    fn repairs(&mut self, now: Now, asker: &Asker, orders: Vec<RepairOrder>, out: &mut Outbox) {
        let call = self.open_call(now, asker, CallKind::Repair(vec![None; orders.len()]));
        let shares = self.shares(orders, |order| (order.partition, ITEM_BYTES));
        self.dispatch(now, call, u64::MAX, shares, WorkKind::Repair, out);
    }

    fn deletions(&mut self, now: Now, asker: &Asker, cuts: Vec<RecordsCut>, out: &mut Outbox) {
        let call = self.open_call(now, asker, CallKind::DeleteRecords(vec![None; cuts.len()]));
        let shares = self.shares(cuts, |cut| (cut.partition, ITEM_BYTES));
        let deadline = self.trim_deadline(now, asker.form);
        self.dispatch(now, call, deadline, shares, WorkKind::DeleteRecords, out);
    }

    fn producers(&mut self, now: Now, asker: &Asker, partitions: Vec<PartitionId>, out: &mut Outbox) {
        let call = self.open_call(now, asker, CallKind::Producers(vec![None; partitions.len()]));
        let shares = self.shares(partitions, |partition| (*partition, ITEM_BYTES));
        self.dispatch(now, call, u64::MAX, shares, WorkKind::Producers, out);
    }

    fn open_call(&mut self, now: Now, asker: &Asker, kind: CallKind) -> u64 {
        self.home.calls.insert(Call {
            asker: *asker,
            started: now.mono,
            owners: Vec::new(),
            kind,
        })
    }

    /// Sorts the items of a request by owner, each with its place; and the bytes they count for.
    fn shares<T>(&self, items: Vec<T>, weigh: impl Fn(&T) -> (PartitionId, usize)) -> Shares<T> {
        let mut shares: Shares<T> = BTreeMap::new();
        for (index, item) in (0u32..).zip(items) {
            let (partition, bytes) = weigh(&item);
            let (total, list) = shares.entry(partition.shard(self.node.shards)).or_default();
            *total += bytes;
            list.push((index, partition, item));
        }
        shares
    }

    /// Gives each owner its share; answers at once for owners that have too much of ours already.
    fn dispatch<T>(
        &mut self,
        now: Now,
        call: u64,
        deadline: u64,
        shares: Shares<T>,
        make: impl Fn(Vec<(u32, T)>) -> WorkKind,
        out: &mut Outbox,
    ) {
        let reference = CallRef { home: self.id, call };
        let mut own = None;
        for (owner, (bytes, items)) in shares {
            let forwarded = &mut self.home.forwarded[usize::from(owner.0)];
            let remote = owner != self.id;
            let too_many = forwarded.bytes + bytes > self.limits.max_forward_bytes && forwarded.bytes > 0;
            let full = too_many || forwarded.parts >= MAX_FORWARDED;
            let Some(state) = self.home.calls.get_mut(call) else {
                return;
            };
            if remote && full && state.is_counted() {
                items
                    .iter()
                    .for_each(|(index, partition, _)| state.overloaded(*index, *partition));
                continue;
            }
            let work = Work {
                call: reference,
                deadline,
                kind: make(items.into_iter().map(|(index, _, item)| (index, item)).collect()),
            };
            if remote {
                if state.is_counted() {
                    forwarded.bytes += bytes;
                    forwarded.parts += 1;
                }
                state.owners.push((owner, bytes));
                self.stats.forwarded.add(1);
                out.mail.push((Peer::Shard(owner), Mail::Work(Box::new(work))));
            } else {
                state.owners.push((owner, 0));
                own = Some(work);
            }
        }
        match own {
            Some(work) => self.begin(now, work, out),
            None => self.settle_call(now, call, out),
        }
    }

    /// Takes an owner's answer.
    pub(super) fn deliver(&mut self, now: Now, done: WorkDone, out: &mut Outbox) {
        let key = done.call.call;
        let owner = done.result.first_partition().map(|id| id.shard(self.node.shards));
        let Some(call) = self.home.calls.get_mut(key) else {
            return;
        };
        if let Some(at) = call.owners.iter().position(|(shard, _)| Some(*shard) == owner) {
            let (shard, bytes) = call.owners.swap_remove(at);
            if shard != self.id && call.is_counted() {
                let forwarded = &mut self.home.forwarded[usize::from(shard.0)];
                forwarded.bytes -= bytes;
                forwarded.parts -= 1;
            }
        }
        let hurries = call.take(done.result);
        if call.owners.is_empty() {
            self.continue_call(now, key, out);
        } else if hurries {
            self.home.hurry(self.id, key, out);
        }
    }

    /// Answers a follower's fetch.
    pub(super) fn answer_follower(
        &mut self,
        now: Now,
        key: u64,
        parts: Vec<FetchedPartition<BufSlice>>,
        out: &mut Outbox,
    ) {
        if let Some(call) = self.home.calls.get_mut(key) {
            call.kind = CallKind::Feed(parts);
            self.settle_call(now, key, out);
        }
    }

    /// Answers a call when no owner's answer is missing.
    fn settle_call(&mut self, now: Now, key: u64, out: &mut Outbox) {
        if self
            .home
            .calls
            .get_mut(key)
            .is_none_or(|call| !call.owners.is_empty())
        {
            return;
        }
        let Some(call) = self.home.calls.remove(key) else {
            return;
        };
        self.home.fetches.remove(&(call.asker.conn, key));
        if let CallKind::Produce {
            acks: Acks::None,
            parts,
        } = &call.kind
        {
            let refused = parts.iter().flatten().find_map(|part| part.error);
            self.settle_silent(now, &call, refused, out);
            return;
        }
        if matches!(call.kind, CallKind::Produce { .. }) {
            self.stats
                .produce_latency
                .record(now.mono.saturating_sub(call.started));
        }
        let asker = call.asker;
        let is_clients = matches!(asker.form, Form::Native { .. }) && !matches!(call.kind, CallKind::Feed(_));
        let is_consumer = matches!(call.kind, CallKind::Fetch(_));
        let mut response = call.into_response();
        if is_consumer && let Response::Fetch(fetched) = &response {
            let bytes = fetched.partitions.iter().map(|part| length(&part.records) as u64);
            self.stats.fetched_bytes.add(bytes.sum());
        }
        for error in errors(&response) {
            self.stats.error(error);
        }
        if is_clients {
            self.name_leaders(&mut response);
        }
        self.reply(now, &asker, response, out);
    }

    /// Tells a client who leads what this node does not: it need not ask, and the next request is on its way at once.
    fn name_leaders(&self, response: &mut Response<BufSlice>) {
        let leader = |(at, error): (PartitionId, Option<WireError>)| self.leader_now(at, error?);
        match response {
            Response::Produce(answer) => {
                let parts = answer.partitions.iter().map(|part| (part.partition, part.error));
                answer.leaders = parts.filter_map(leader).collect();
            }
            Response::Fetch(answer) => {
                let parts = answer.partitions.iter().map(|part| (part.partition, part.error));
                answer.leaders = parts.filter_map(leader).collect();
            }
            _ => {}
        }
    }

    /// Who leads a partition of which a client was refused with `error`, as far as this node knows that it is not as the client thinks.
    fn leader_now(&self, at: PartitionId, error: WireError) -> Option<LeaderNow> {
        let may_be_own = match error {
            WireError::FencedLeaderEpoch => true,
            // A leader that may be deposed takes itself for one still.
            WireError::NotLeaderOrFollower | WireError::UnknownTopicOrPartition => false,
            _ => return None,
        };
        let topic = self.topics.by_id.get(&at.topic)?;
        let record = topic.partitions.get(at.index as usize)?;
        let broker = self.brokers.get(&record.leader?)?;
        (may_be_own || broker.node != self.node.node).then(|| LeaderNow {
            partition: at,
            epoch: LeaderEpoch(record.leader_epoch),
            partition_epoch: record.partition_epoch,
            shard: at.shard(broker.shards.max(1)),
            broker: broker.clone(),
        })
    }

    /// A produce without acks: no answer; a refused batch closes the connection, which is all its sender can notice.
    fn settle_silent(&mut self, now: Now, call: &Call, refused: Option<WireError>, out: &mut Outbox) {
        let Asker { conn, seq, form } = call.asker;
        let known_at_once = match form {
            Form::Kafka { question, .. } => self.forget_kafka(question),
            Form::Native { .. } => None,
        };
        let refused = refused.or(known_at_once);
        self.listener.skip(now, conn, seq, &mut out.net);
        if let Some(error) = refused {
            self.stats.error(error);
            self.listener.close(conn, false, &mut out.net);
        }
    }

    fn ask_control(&mut self, now: Now, asker: &Asker, request: Request<BufSlice>, out: &mut Outbox) {
        if self.home.admin_calls >= MAX_ADMIN_CALLS {
            self.refuse(now, asker, Refusal::of(WireError::Overloaded), out);
            return;
        }
        self.home.admin_calls += 1;
        let call = self.open_call(now, asker, CallKind::Admin);
        let news = News::Admin {
            call,
            request: Box::new(request),
        };
        out.mail.push((Peer::Control, Mail::News(news)));
    }

    pub(super) fn on_admin_answer(
        &mut self,
        now: Now,
        key: u64,
        response: Response<BufSlice>,
        out: &mut Outbox,
    ) {
        let Some(call) = self.home.calls.remove(key) else {
            return;
        };
        self.home.admin_calls -= 1;
        if let Response::Refused(Refusal {
            error: Some(error), ..
        }) = &response
        {
            self.stats.error(*error);
        }
        self.reply(now, &call.asker, response, out);
        self.take_kafka_turns(now, out);
    }

    fn init_producer(&mut self, now: Now, asker: &Asker, out: &mut Outbox) {
        if self.home.producers.len() >= MAX_PRODUCER_CALLS {
            self.refuse(now, asker, Refusal::of(WireError::Overloaded), out);
            return;
        }
        let call = self.open_call(now, asker, CallKind::Producer);
        self.home.producers.push_back(call);
        if self.producer_ids.is_empty() && self.home.producers.len() == 1 {
            out.mail
                .push((Peer::Control, Mail::News(News::ProducerIdsWanted)));
        }
        self.assign_producers(now, out);
    }

    pub(super) fn on_producer_ids(&mut self, now: Now, ids: Range<i64>, out: &mut Outbox) {
        self.producer_ids = ids;
        self.assign_producers(now, out);
        if !self.home.producers.is_empty() {
            out.mail
                .push((Peer::Control, Mail::News(News::ProducerIdsWanted)));
        }
    }

    fn assign_producers(&mut self, now: Now, out: &mut Outbox) {
        while !self.home.producers.is_empty() {
            let Some(producer_id) = self.producer_ids.next() else {
                return;
            };
            let response = Response::InitProducer(ProducerAssigned {
                producer_id,
                producer_epoch: 0,
            });
            self.answer_producer(now, response, out);
        }
    }

    pub(super) fn refuse_producers(&mut self, now: Now, out: &mut Outbox) {
        while !self.home.producers.is_empty() {
            self.stats.error(WireError::StorageError);
            self.answer_producer(now, Response::Refused(Refusal::of(WireError::StorageError)), out);
        }
    }

    fn answer_producer(&mut self, now: Now, response: Response<BufSlice>, out: &mut Outbox) {
        let call = self.home.producers.pop_front();
        if let Some(call) = call.and_then(|key| self.home.calls.remove(key)) {
            self.reply(now, &call.asker, response, out);
        }
    }
}

/// Items of a request by owner: bytes they count for, and each item with its place and partition.
type Shares<T> = BTreeMap<ShardId, (usize, Vec<(u32, PartitionId, T)>)>;

fn open_request(frame: &Frame<BufSlice>) -> Result<Request<BufSlice>, Refusal> {
    if frame.header.flags & FLAG_ANSWER != 0 {
        return Err(Refusal::because(
            WireError::InvalidRequest,
            "an answer where a request belongs",
        ));
    }
    let api = frame
        .header
        .api()
        .map_err(|error: FrameError| Refusal::because(WireError::UnsupportedVersion, error.to_string()))?;
    Request::decode(api, frame)
        .map_err(|error| Refusal::because(WireError::InvalidRequest, error.to_string()))
}

/// This node, as clients see it.
pub(crate) fn broker_info(node: &NodeInfo) -> BrokerInfo {
    BrokerInfo {
        node: node.node,
        generation: node.generation,
        host: node.host.clone(),
        port: node.port,
        shards: node.shards,
        kafka_host: node
            .kafka
            .as_ref()
            .map_or_else(String::new, |kafka| kafka.host.clone()),
        kafka_port: node.kafka.as_ref().map_or(0, |kafka| kafka.port),
        rack: node.rack.clone(),
    }
}

/// A topic's settings of its own, as the wire has them.
pub(crate) fn own_settings(topic: &Topic) -> Vec<Setting> {
    let setting = |(key, value): (&str, &str)| Setting {
        key: key.to_owned(),
        value: value.to_owned(),
    };
    topic.config.overrides().map(setting).collect()
}

/// A topic's partitions, as the wire has them.
pub(crate) fn partition_infos(topic: &Topic, shards_of: impl Fn(Option<u32>) -> u16) -> Vec<PartitionInfo> {
    let nodes = |ids: &[u32]| ids.iter().map(|id| NodeId(*id)).collect();
    (0u32..)
        .zip(&topic.partitions)
        .map(|(index, state)| PartitionInfo {
            error: state.leader.is_none().then_some(WireError::LeaderNotAvailable),
            index,
            leader: state.leader.map(NodeId),
            leader_epoch: LeaderEpoch(state.leader_epoch),
            partition_epoch: state.partition_epoch,
            shard: PartitionId {
                topic: topic.id,
                index,
            }
            .shard(shards_of(state.leader)),
            replicas: nodes(&state.replicas),
            isr: nodes(&state.isr),
        })
        .collect()
}

fn topic_info(topic: &Topic, shard: &Shard) -> TopicInfo {
    TopicInfo {
        error: None,
        name: topic.name.clone(),
        id: topic.id,
        settings: own_settings(topic),
        partitions: partition_infos(topic, |leader| shard.shards_of(leader)),
    }
}

fn unknown(error: WireError) -> TopicInfo {
    TopicInfo {
        error: Some(error),
        name: String::new(),
        id: ringfence_engine::types::TopicId::default(),
        settings: Vec::new(),
        partitions: Vec::new(),
    }
}
