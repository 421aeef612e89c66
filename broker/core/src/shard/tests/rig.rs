//! A whole broker without threads, sockets or clocks: shards on simulated disks, messages and connections in memory.

use std::assert_matches;
use std::collections::{HashMap, VecDeque};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use crate::metadata::topic::command::AdminCommand;
use ringfence_engine::config::StoreConfig;
use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};
use ringfence_engine::io::buf::AppendBuf;
use ringfence_engine::io::sim::{SimConfig, SimDisk};
use ringfence_engine::io::{ConnId, NetEvent, NetOp};
use ringfence_engine::store::Store;
use ringfence_engine::types::Term;
use ringfence_protocol::kafka;
use ringfence_protocol::kafka::wire::Field;
use ringfence_protocol::native::ProtocolVersion;
use ringfence_protocol::native::{
    Acks, Api, ClusterId, FetchPartition, FetchRequest, Frame, Header, HelloRequest, Isolation, ProduceBatch,
    ProduceRequest, Request, Response, Role,
};

use super::meter::shard_call;
use crate::frontend::KAFKA_LISTENER;
use crate::limits::tuning::Tuning;
use crate::mailbox::control::{ControlCommand, ShardEvent};
use crate::mailbox::step::{Event, Outbox};
use crate::mailbox::{Message, Peer};
use crate::metadata::records::PartitionRecord;
use crate::metadata::topic::Topic;
use crate::metadata_cache::NodeInfo;
use crate::settings::{Config, Layer, Limits};
use crate::shard::{NodeResources, Shard};
use crate::stats::ShardStats;
use crate::{BufSlice, LeaderEpoch, MonoTime, NodeId, Now, Offset, PartitionId, ShardId, TopicId};

pub(super) const MS: u64 = 1_000_000;
const STEP: u64 = 50_000;
/// The time after which a hanging disk counts as stalled. It is short because simulated time passes in small steps.
pub(super) const STALL_LIMIT: u64 = 500 * MS;

pub(crate) fn limits() -> Limits {
    let flags = Layer::flags(vec![("log.dirs".into(), "unused".into())]);
    Config::from_layers(&[flags]).unwrap().limits
}

/// A client by number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Client(usize);

/// A request that a Kafka client has sent.
pub(super) struct SentRequest {
    pub(super) client: Client,
    header: kafka::RequestHeader,
}

struct Wire {
    /// The connection's shard and id; `None` during a handover or after it is closed.
    at: Option<(usize, ConnId)>,
    closed: bool,
    /// Bytes the broker sent and the client has not decoded.
    inbox: Vec<u8>,
    /// The APIs of the requests in flight, by correlation id.
    requested: HashMap<u64, Api>,
    correlation: u64,
    /// A buffer that the shard lent out, and the bytes to read into it.
    fill: Option<(AppendBuf, usize)>,
}

struct Slot {
    disk: SimDisk,
    shard: Shard,
    stats: Arc<ShardStats>,
    out: Outbox,
    connections: u32,
}

pub(super) struct Rig {
    slots: Vec<Slot>,
    messages: VecDeque<(Peer, usize, Message)>,
    pub(super) events: Vec<(usize, ShardEvent)>,
    wires: Vec<Wire>,
    /// Connections in handover, by descriptor.
    moving: HashMap<i32, Client>,
    time: u64,
    token: u64,
    topics: HashMap<TopicId, Arc<Topic>>,
}

impl Rig {
    pub(super) fn new(shards: u16) -> Rig {
        Rig::with(shards, limits())
    }

    pub(super) fn with(shards: u16, limits: Limits) -> Rig {
        Rig::with_settings(shards, limits, &[])
    }

    pub(super) fn with_settings(shards: u16, limits: Limits, settings: &[(&str, &str)]) -> Rig {
        Rig::tuned(shards, limits, settings, &Tuning::default())
    }

    pub(super) fn tuned(shards: u16, limits: Limits, settings: &[(&str, &str)], tuning: &Tuning) -> Rig {
        let slots = (0..shards)
            .map(|shard| slot(ShardId(shard), shards, &limits, settings, tuning))
            .collect();
        let mut rig = Rig {
            slots,
            messages: VecDeque::new(),
            events: Vec::new(),
            wires: Vec::new(),
            moving: HashMap::new(),
            time: 0,
            token: 0,
            topics: HashMap::new(),
        };
        // Recovery took different time on each disk.
        rig.time = rig.slots.iter().map(|slot| slot.disk.now()).max().unwrap();
        rig
    }

    pub(super) fn now(&self) -> Now {
        Now {
            mono: self.time,
            wall_ms: 1_000_000 + (self.time / MS) as i64,
        }
    }

    pub(super) fn disk(&mut self, shard: usize) -> &mut SimDisk {
        &mut self.slots[shard].disk
    }

    pub(super) fn stats(&self, shard: usize) -> &ShardStats {
        &self.slots[shard].stats
    }

    pub(super) fn shard_mut(&mut self, shard: usize) -> &mut Shard {
        &mut self.slots[shard].shard
    }

    pub(super) fn act(&mut self, action: impl FnOnce(&mut Shard, Now, &mut Outbox)) {
        self.act_on(0, action);
    }

    pub(super) fn act_on(&mut self, shard: usize, action: impl FnOnce(&mut Shard, Now, &mut Outbox)) {
        let now = self.now();
        let slot = &mut self.slots[shard];
        action(&mut slot.shard, now, &mut slot.out);
        slot.shard.pump(now, &mut slot.out);
    }

    pub(super) fn shard(&self, shard: usize) -> &Shard {
        &self.slots[shard].shard
    }

    /// Writes straight to the store of shard 0.
    pub(super) fn append_for_coordinator(&mut self, request: ringfence_engine::store::AppendRequest) {
        let (now, slot) = (self.now(), &mut self.slots[0]);
        slot.shard
            .store
            .append_for_coordinator(now, request, &mut slot.out.disk);
        self.step(0, Event::Tick);
    }

    fn step(&mut self, shard: usize, event: Event<'_>) {
        let now = self.now();
        let slot = &mut self.slots[shard];
        shard_call(|| slot.shard.step(now, event, &mut slot.out));
    }

    /// Executes the effects in a shard's outbox.
    fn flush(&mut self, shard: usize) {
        let slot = &mut self.slots[shard];
        for (op, disk_op) in slot.out.disk.ops.drain(..) {
            slot.disk.submit(op, disk_op);
        }
        assert!(
            slot.out.disk.events.is_empty(),
            "the machine consumes the store's events"
        );
        for (peer, message) in slot.out.messages.drain(..) {
            match (peer, message) {
                (Peer::Shard(to), message) => {
                    self.messages
                        .push_back((Peer::Shard(ShardId(shard as u16)), usize::from(to.0), message));
                }
                (Peer::Control, Message::ShardEvent(event)) => self.events.push((shard, event)),
                // The rig has no control thread, so these get no response.
                (Peer::Control, Message::SecurityAdmin(_)) => {}
                (Peer::Control, message) => {
                    panic!("the control thread expects shard events, not {message:?}")
                }
            }
        }
        // The outbox keeps its capacity, as in the server.
        let ops = Vec::from_iter(slot.out.net.drain(..));
        for op in ops {
            self.net(shard, op);
        }
    }

    fn client_at(&self, shard: usize, conn: ConnId) -> Option<Client> {
        self.wires
            .iter()
            .position(|wire| wire.at == Some((shard, conn)))
            .map(Client)
    }

    fn net(&mut self, shard: usize, op: NetOp) {
        match op {
            NetOp::Send { conn, bufs } => {
                let Some(client) = self.client_at(shard, conn) else {
                    return;
                };
                let bytes: usize = bufs.iter().map(|buf| buf.len()).sum();
                let inbox = &mut self.wires[client.0].inbox;
                bufs.iter().for_each(|buf| inbox.extend_from_slice(buf));
                self.step(shard, Event::Net(NetEvent::Sent { conn, bytes }));
            }
            NetOp::Close { conn, .. } => self.lose(shard, conn),
            NetOp::Release { conn } => {
                let Some(client) = self.client_at(shard, conn) else {
                    return;
                };
                let (socket, _) = std::os::unix::net::UnixStream::pair().unwrap();
                let socket = OwnedFd::from(socket);
                self.moving.insert(socket.as_raw_fd(), client);
                self.wires[client.0].at = None;
                self.step(shard, Event::Net(NetEvent::Released { conn, socket }));
            }
            NetOp::Adopt { socket, tag } => {
                let client = self.moving.remove(&socket.as_raw_fd()).unwrap();
                let conn = self.next_conn(shard);
                self.wires[client.0].at = Some((shard, conn));
                self.step(shard, Event::Net(NetEvent::Adopted { conn, tag }));
            }
            NetOp::Fill { conn, buf, len } => {
                if let Some(client) = self.client_at(shard, conn) {
                    let before = self.wires[client.0].fill.replace((buf, len));
                    assert!(before.is_none(), "one fill at a time");
                }
            }
            NetOp::Pause { .. } | NetOp::Resume { .. } | NetOp::Ration { .. } | NetOp::Probe { .. } => {}
        }
    }

    fn lose(&mut self, shard: usize, conn: ConnId) {
        if let Some(client) = self.client_at(shard, conn) {
            let wire = &mut self.wires[client.0];
            wire.at = None;
            wire.closed = true;
            self.step(shard, Event::Net(NetEvent::Closed { conn }));
        }
    }

    fn next_conn(&mut self, shard: usize) -> ConnId {
        self.slots[shard].connections += 1;
        ConnId {
            slot: self.slots[shard].connections,
            generation: 1,
        }
    }

    /// Delivers messages and everything that follows from them at this moment.
    fn settle(&mut self) {
        for shard in 0..self.slots.len() {
            self.flush(shard);
        }
        while let Some((from, to, message)) = self.messages.pop_front() {
            self.step(to, Event::Message { from, message });
            self.flush(to);
        }
        for shard in 0..self.slots.len() {
            let now = self.now();
            let slot = &mut self.slots[shard];
            shard_call(|| slot.shard.turn_end(now, &mut slot.out));
            self.flush(shard);
        }
        if !self.messages.is_empty() {
            self.settle();
        }
    }

    /// Lets time pass.
    pub(super) fn run(&mut self, nanos: u64) {
        self.settle();
        let end = self.time + nanos;
        while self.time < end {
            self.time = (self.time + STEP).min(end);
            self.turn();
        }
    }

    fn turn(&mut self) {
        for shard in 0..self.slots.len() {
            while let Some(completion) = self.slots[shard].disk.step(self.time) {
                self.step(shard, Event::Disk(completion));
                self.flush(shard);
            }
            if self.slots[shard]
                .shard
                .next_wake()
                .is_some_and(|due| due <= MonoTime(self.time))
            {
                self.step(shard, Event::Tick);
            }
        }
        self.settle();
    }

    /// Skips to the next disk completion and handles it in one turn.
    pub(super) fn run_to_next_completion(&mut self) {
        let due = self.slots.iter().filter_map(|slot| slot.disk.next_at()).min();
        self.time = self.time.max(due.unwrap_or(self.time + STEP));
        self.turn();
    }

    /// Runs a control command on every shard. Returns the number of failures.
    pub(super) fn command(&mut self, make: impl Fn(u64) -> ControlCommand) -> usize {
        self.token += 1;
        let token = self.token;
        for shard in 0..self.slots.len() {
            let message = Message::Command(make(token));
            self.messages.push_back((Peer::Control, shard, message));
        }
        let mut done = 0;
        let mut failures = 0;
        for _ in 0..200 {
            self.run(MS);
            self.events.retain(|(_, event)| match event {
                ShardEvent::CommandDone { token: found, failed } if *found == token => {
                    done += 1;
                    failures += failed.len();
                    false
                }
                _ => true,
            });
            if done == self.slots.len() {
                return failures;
            }
        }
        panic!("{done} of {} shards did the command", self.slots.len());
    }

    /// A topic, served from epoch 1.
    pub(super) fn topic(&mut self, id: u8, partitions: u32, settings: &[(&str, &str)]) -> TopicId {
        self.add_topic(topic(id, partitions, settings))
    }

    /// A topic that needs two replicas in sync, and whose second never fetches.
    pub(super) fn topic_below_min_isr(&mut self, id: u8) -> TopicId {
        let mut topic = topic(id, 1, &[("min.insync.replicas", "2")]);
        Arc::make_mut(&mut topic).partitions[0].replicas.push(NodeId(9));
        self.add_topic(topic)
    }

    fn add_topic(&mut self, topic: Arc<Topic>) -> TopicId {
        let id = topic.id;
        self.topics.insert(id, Arc::clone(&topic));
        let failed = self.command(|token| ControlCommand::Topics {
            token,
            epoch: LeaderEpoch(1),
            topics: vec![Arc::clone(&topic)],
        });
        assert_eq!(failed, 0);
        id
    }

    /// Opens a connection to a shard, without Hello.
    pub(super) fn dial(&mut self, shard: usize) -> Client {
        self.dial_at(shard, 0)
    }

    /// Sends one Kafka request on a new connection, and returns the response.
    pub(super) fn call_kafka<T: Field>(&mut self, api: kafka::Api, version: i16, body: &dyn Field) -> T {
        let requested = self.send_kafka(api, version, body);
        self.run(20 * MS);
        self.receive_kafka(&requested)
    }

    /// Like `call_kafka`, and also responds to the resulting requests to the control thread.
    pub(super) fn administer<T: Field>(
        &mut self,
        api: kafka::Api,
        version: i16,
        body: &dyn Field,
        answer: impl Fn(&Request<BufSlice>) -> Response<BufSlice>,
    ) -> T {
        let requested = self.send_kafka(api, version, body);
        while self.respond_as_admin(usize::MAX, &answer) > 0 {}
        self.receive_kafka(&requested)
    }

    /// A connection of a Kafka client.
    pub(super) fn dial_kafka(&mut self) -> Client {
        self.dial_at(0, KAFKA_LISTENER)
    }

    /// Sends a Kafka request on a new connection without waiting.
    pub(super) fn send_kafka(&mut self, api: kafka::Api, version: i16, body: &dyn Field) -> SentRequest {
        let client = self.dial_kafka();
        self.send_kafka_on(client, api, version, body)
    }

    /// Like `send_kafka`, on an existing connection.
    pub(super) fn send_kafka_on(
        &mut self,
        client: Client,
        api: kafka::Api,
        version: i16,
        body: &dyn Field,
    ) -> SentRequest {
        let header = api.header(version);
        for piece in header.encode_request(body) {
            self.send_bytes(client, &piece);
        }
        SentRequest { client, header }
    }

    /// Sends the same Kafka request on each connection, all in one turn.
    pub(super) fn send_together(
        &mut self,
        clients: &[Client],
        api: kafka::Api,
        version: i16,
        body: &dyn Field,
    ) -> Vec<SentRequest> {
        let pieces = api.header(version).encode_request(body);
        let bytes: Vec<u8> = pieces.iter().flat_map(|piece| piece.iter().copied()).collect();
        clients.iter().for_each(|client| self.deliver(*client, &bytes));
        self.settle();
        let sent = |&client| SentRequest {
            client,
            header: api.header(version),
        };
        clients.iter().map(sent).collect()
    }

    /// Decodes the response that has arrived.
    pub(super) fn receive_kafka<T: Field>(&mut self, requested: &SentRequest) -> T {
        let response = BufSlice::copy_of(&std::mem::take(&mut self.wires[requested.client.0].inbox));
        requested.header.decode_response(&response).expect("one answer").1
    }

    /// Frees the rig's record of the newest client, so that it does not count as the shard's memory.
    pub(super) fn forget(&mut self, client: Client) {
        assert_eq!(client.0 + 1, self.wires.len());
        self.wires.pop();
    }

    /// Whether the client has received anything.
    pub(super) fn has_response(&self, client: Client) -> bool {
        !self.wires[client.0].inbox.is_empty()
    }

    /// Responds to a limited number of the oldest requests to the control thread. Returns how many there were.
    pub(super) fn respond_as_admin(
        &mut self,
        most: usize,
        answer: impl Fn(&Request<BufSlice>) -> Response<BufSlice>,
    ) -> usize {
        let mut count = 0;
        for (shard, event) in std::mem::take(&mut self.events) {
            match event {
                ShardEvent::AdminRequest { call, request, .. } if count < most => {
                    count += 1;
                    // Version 1 has a layout for each command, which is easier to match.
                    let request = match *request {
                        AdminCommand::Topic(command) => command.to_request(ProtocolVersion::V1),
                        AdminCommand::Other(request) => request,
                    };
                    let response = Box::new(answer(&request));
                    let command = Message::Command(ControlCommand::AdminResponse { call, response });
                    self.messages.push_back((Peer::Control, shard, command));
                }
                event => self.events.push((shard, event)),
            }
        }
        self.settle();
        count
    }

    fn dial_at(&mut self, shard: usize, listener: u16) -> Client {
        let conn = self.next_conn(shard);
        self.wires.push(Wire {
            at: Some((shard, conn)),
            closed: false,
            inbox: Vec::new(),
            fill: None,
            requested: HashMap::new(),
            correlation: 0,
        });
        let peer = "127.0.0.1:9".parse().unwrap();
        self.step(shard, Event::Net(NetEvent::Accepted { conn, listener, peer }));
        self.settle();
        Client(self.wires.len() - 1)
    }

    /// Opens a connection and completes its Hello.
    pub(super) fn connect(&mut self, shard: usize) -> Client {
        let client = self.dial(shard);
        self.send(client, &hello(None));
        assert_matches!(self.responses(client)[..], [Response::Hello(_)]);
        client
    }

    pub(super) fn is_closed(&self, client: Client) -> bool {
        self.wires[client.0].closed
    }

    /// Disconnects the client.
    pub(super) fn hang_up(&mut self, client: Client) {
        if let Some((shard, conn)) = self.wires[client.0].at {
            self.lose(shard, conn);
        }
        self.settle();
    }

    /// Encodes a request and records it as in flight.
    pub(super) fn bytes(&mut self, client: Client, request: &Request<BufSlice>) -> Vec<u8> {
        let wire = &mut self.wires[client.0];
        wire.correlation += 1;
        wire.requested.insert(wire.correlation, request.api());
        request.encode(wire.correlation).into_vec()
    }

    pub(super) fn send(&mut self, client: Client, request: &Request<BufSlice>) {
        let bytes = self.bytes(client, request);
        self.send_bytes(client, &bytes);
    }

    pub(super) fn send_bytes(&mut self, client: Client, data: &[u8]) {
        self.deliver(client, data);
        self.settle();
    }

    fn deliver(&mut self, client: Client, mut data: &[u8]) {
        if let Some((shard, conn)) = self.wires[client.0].at {
            if let Some((mut buf, left)) = self.wires[client.0].fill.take() {
                let (ours, rest) = data.split_at(data.len().min(left));
                buf.append(ours);
                data = rest;
                if left > ours.len() {
                    self.wires[client.0].fill = Some((buf, left - ours.len()));
                } else {
                    self.step(shard, Event::Net(NetEvent::Filled { conn, buf }));
                }
            }
            if !data.is_empty() {
                self.step(shard, Event::Net(NetEvent::Received { conn, data }));
            }
        }
    }

    /// Takes the responses that have arrived, in order.
    pub(super) fn responses(&mut self, client: Client) -> Vec<Response<BufSlice>> {
        let wire = &mut self.wires[client.0];
        let mut answers = Vec::new();
        while let Ok(Some(header)) = Header::peek(&wire.inbox, 1 << 30) {
            let bytes: Vec<u8> = wire.inbox.drain(..header.frame_len()).collect();
            let frame = Frame::open(BufSlice::copy_of(&bytes), 1 << 30).unwrap();
            let api = wire.requested.remove(&header.correlation).unwrap_or(Api::Hello);
            answers.push(Response::decode(api, &frame).unwrap());
        }
        answers
    }

    /// Takes the only response that has arrived.
    pub(super) fn response(&mut self, client: Client) -> Response<BufSlice> {
        let mut responses = self.responses(client);
        assert_eq!(responses.len(), 1, "{responses:?}");
        responses.remove(0)
    }

    /// Sends a request and waits for its response.
    pub(super) fn call(&mut self, client: Client, request: &Request<BufSlice>) -> Response<BufSlice> {
        self.send(client, request);
        self.run(20 * MS);
        self.response(client)
    }
}

fn slot(id: ShardId, shards: u16, limits: &Limits, settings: &[(&str, &str)], tuning: &Tuning) -> Slot {
    let mut disk = SimDisk::new(u64::from(id.0) + 1, SimConfig::default());
    let config = StoreConfig {
        term: Term(1),
        journal_file_bytes: 1 << 20,
        journal_files: 8,
        frame_bytes: 64 << 10,
        checkpoint_bytes: 1 << 20,
        stall_ns: STALL_LIMIT,
        ..StoreConfig::new(1, id)
    };
    let (store, _) = Store::recover(&mut disk, config, Now::default()).unwrap();
    let stats = Arc::new(ShardStats::default());
    let node = NodeInfo {
        cluster: ClusterId([3; 16]),
        node: NodeId(1),
        generation: 1,
        host: "broker".into(),
        port: 9192,
        config: Arc::new(crate::settings::Config::of(
            &settings
                .iter()
                .map(|(key, value)| (key.to_string(), value.to_string()))
                .collect(),
        )),
        shards,
        ..NodeInfo::default()
    };
    Slot {
        disk,
        shard: Shard::new(
            id,
            store.into(),
            Arc::clone(&stats),
            NodeResources::unshared(node, limits.clone()).with_tuning(tuning.clone()),
        ),
        stats,
        out: Outbox::default(),
        connections: 0,
    }
}

pub(crate) fn topic(id: u8, partitions: u32, settings: &[(&str, &str)]) -> Arc<Topic> {
    Arc::new(Topic {
        id: TopicId([id; 16]),
        name: format!("topic-{id}"),
        partitions: vec![PartitionRecord::single(NodeId(1), LeaderEpoch(1)); partitions as usize],
        ..crate::metadata::topic::samples::stored(settings)
    })
}

pub(super) fn hello(shard: Option<u16>) -> Request<BufSlice> {
    Request::Hello(HelloRequest {
        role: Role::Client,
        cluster: ClusterId([0; 16]),
        node: None,
        generation: 0,
        shard: shard.map(ShardId),
        software: "test".into(),
    })
}

pub(super) fn at(topic: TopicId, index: u32) -> PartitionId {
    PartitionId { topic, index }
}

/// A batch with one record of `len` bytes.
pub(super) fn batch(len: usize) -> BufSlice {
    batch_of(len, None)
}

pub(super) fn batch_of(len: usize, producer: Option<(i64, i32)>) -> BufSlice {
    let mut builder = BatchBuilder::new();
    if let Some((id, sequence)) = producer {
        builder.producer(id, 0, sequence);
    }
    let value = vec![7; len];
    let record = NewRecord {
        value: Some(&value),
        timestamp: 5,
        ..NewRecord::default()
    };
    builder.push(record).unwrap();
    BufSlice::copy_of(&builder.finish().unwrap())
}

pub(super) fn produce(acks: Acks, batches: Vec<(PartitionId, BufSlice)>) -> Request<BufSlice> {
    let batches = batches
        .into_iter()
        .map(|(partition, records)| ProduceBatch {
            partition,
            epoch: None,
            records,
        })
        .collect();
    Request::Produce(ProduceRequest {
        acks,
        timeout_ms: 1_000,
        batches,
    })
}

pub(super) fn fetch(wait_ms: u32, min_bytes: u32, ranges: &[(PartitionId, u64)]) -> Request<BufSlice> {
    let partitions = ranges
        .iter()
        .map(|(partition, offset)| FetchPartition {
            partition: *partition,
            epoch: None,
            offset: Offset(*offset),
            max_bytes: 1 << 20,
            last_fetched_epoch: None,
            durable_end: None,
        })
        .collect();
    Request::Fetch(FetchRequest {
        max_wait_ms: wait_ms,
        min_bytes,
        max_bytes: 4 << 20,
        isolation: Isolation::Uncommitted,
        replica: None,
        generation: 0,
        partitions,
    })
}

/// The error and base offset of each partition in a produce response.
pub(super) fn produced(
    response: Response<BufSlice>,
) -> Vec<(Option<ringfence_protocol::error::WireError>, Option<u64>)> {
    let Response::Produce(answer) = response else {
        panic!("{response:?}")
    };
    let parts = answer.partitions.into_iter();
    parts
        .map(|part| (part.error, part.base_offset.map(|offset| offset.0)))
        .collect()
}

/// The error, bytes and high watermark of each partition in a fetch response.
pub(super) fn fetched(
    response: Response<BufSlice>,
) -> Vec<(Option<ringfence_protocol::error::WireError>, usize, Option<u64>)> {
    let Response::Fetch(answer) = response else {
        panic!("{response:?}")
    };
    let parts = answer.partitions.into_iter();
    parts
        .map(|part| {
            let bytes = part.records.iter().map(|piece| piece.len()).sum();
            (part.error, bytes, part.high_watermark.map(|offset| offset.0))
        })
        .collect()
}

impl Rig {
    /// Sends a control command to every shard without waiting.
    pub(super) fn post(&mut self, command: ControlCommand) {
        let copies: Vec<ControlCommand> = match command {
            ControlCommand::Topics { token, epoch, topics } => self
                .slots
                .iter()
                .map(|_| ControlCommand::Topics {
                    token,
                    epoch,
                    topics: topics.clone(),
                })
                .collect(),
            ControlCommand::Stop => self.slots.iter().map(|_| ControlCommand::Stop).collect(),
            single => vec![single],
        };
        for (shard, command) in copies.into_iter().enumerate() {
            self.messages
                .push_back((Peer::Control, shard, Message::Command(command)));
        }
    }

    /// Sends a message to shard 0.
    pub(super) fn post_message(&mut self, message: Message) {
        self.messages.push_back((Peer::Shard(ShardId(0)), 0, message));
    }
}
