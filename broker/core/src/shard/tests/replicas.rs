//! Single-shard nodes that replicate one partition. Connections have no latency, and the test acts as the controller.

use std::collections::{HashMap, VecDeque};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use ringfence_engine::config::StoreConfig;
use ringfence_engine::formats::batch;
use ringfence_engine::io::buf::AppendBuf;
use ringfence_engine::io::sim::{Crash, SimConfig, SimDisk};
use ringfence_engine::io::{ConnId, NetEvent, NetOp};
use ringfence_engine::recovery::open_set;
use ringfence_engine::store::{ReadRequest, Store, StoreEvent};
use ringfence_protocol::native::{Acks, BrokerInfo, ClusterId, FetchPartition, ProduceBatch, RecordDeletion};

use super::meter::shard_call;
use super::rig::{MS, at, batch_of, limits, topic};
use crate::listener::call::CallRef;
use crate::mailbox::control::{ControlCommand, ShardEvent};
use crate::mailbox::step::{Event, Outbox};
use crate::mailbox::{Message, Peer};
use crate::metadata::handovers::HandoverId;
use crate::metadata::records::PartitionRecord;
use crate::metadata_cache::NodeInfo;
use crate::shard::{NodeResources, Shard};
use crate::stats::{ShardStats, TruncationKind};
use crate::work::{Work, WorkKind, WorkResult};
use crate::{LeaderEpoch, MonoTime, NodeId, Now, Offset, PartitionId, ShardId, TopicId, WireError};

const STEP: u64 = 100_000;
/// The home shard of the test's requests. No node has such a shard.
const HOME: ShardId = ShardId(99);

struct Node {
    disk: SimDisk,
    shard: Shard,
    stats: Arc<ShardStats>,
    out: Outbox,
    connections: u32,
    generation: u64,
}

/// One end of a connection.
struct End {
    node: u32,
    conn: Option<ConnId>,
    fill: Option<(AppendBuf, usize)>,
}

enum Packet {
    Bytes(Vec<u8>),
    Close,
}

pub(super) struct Nodes {
    nodes: Vec<Node>,
    wires: Vec<[End; 2]>,
    sockets: HashMap<i32, usize>,
    packets: VecDeque<(usize, usize, Packet)>,
    time: u64,
    pub(super) record: PartitionRecord,
    pub(super) settings: Vec<(&'static str, &'static str)>,
    /// The number of partitions, which share `record`.
    pub(super) partitions: usize,
    results: Vec<WorkResult>,
    pub(super) ready_handovers: Vec<HandoverId>,
    pub(super) log_reports: Vec<crate::wire::LogReport>,
    /// Packets for this node wait.
    pub(super) stalled: Option<u32>,
}

pub(super) fn partition() -> PartitionId {
    at(TopicId([1; 16]), 0)
}

impl Nodes {
    /// Creates nodes 1 to `count`, each with a replica and without a leader.
    pub(super) fn new(count: u32) -> Nodes {
        let nodes: Vec<u32> = (1..=count).collect();
        let disks = nodes
            .iter()
            .map(|node| SimDisk::new(u64::from(*node), SimConfig::default()));
        let started = nodes.iter().zip(disks).map(|(node, disk)| start(*node, 1, disk));
        let mut all = Nodes {
            nodes: started.collect(),
            wires: Vec::new(),
            sockets: HashMap::new(),
            packets: VecDeque::new(),
            time: 0,
            record: PartitionRecord {
                leader: None,
                replicas: nodes.clone().into_iter().map(NodeId).collect(),
                isr: nodes.clone().into_iter().map(NodeId).collect(),
                ..PartitionRecord::single(NodeId(1), LeaderEpoch(0))
            },
            settings: vec![
                ("min.insync.replicas", "1"),
                ("segment.bytes", "60000"),
                ("retention.ms", "-1"),
            ],
            partitions: 1,
            results: Vec::new(),
            ready_handovers: Vec::new(),
            log_reports: Vec::new(),
            stalled: None,
        };
        all.catch_up();
        all
    }

    fn catch_up(&mut self) {
        let latest = self.nodes.iter().map(|node| node.disk.now()).max();
        self.time = self.time.max(latest.expect("there are nodes"));
        nodes_hear(self);
    }

    fn at(&mut self, node: u32) -> &mut Node {
        &mut self.nodes[node as usize - 1]
    }

    /// The node's number of truncations with this cause.
    fn cuts(&self, node: u32, cause: TruncationKind) -> u64 {
        self.stats(node).cuts[cause as usize].get()
    }

    pub(super) fn stats(&self, node: u32) -> &ShardStats {
        &self.nodes[node as usize - 1].stats
    }

    pub(super) fn store(&mut self, node: u32) -> &mut Store {
        &mut self.at(node).shard.store
    }

    pub(super) fn disk(&mut self, node: u32) -> &mut SimDisk {
        &mut self.at(node).disk
    }

    pub(super) fn now(&self) -> Now {
        Now {
            mono: self.time,
            wall_ms: 1_000_000 + (self.time / MS) as i64,
        }
    }

    /// Makes node `leader` the leader of `epoch` with this ISR, and informs the nodes in `hear`.
    pub(super) fn lead(&mut self, leader: u32, epoch: u32, isr: &[u32], hear: &[u32]) {
        self.record.leader = Some(NodeId(leader));
        self.record.leader_epoch = epoch;
        self.record.partition_epoch += 1;
        self.record.isr = isr.iter().copied().map(NodeId).collect();
        hear.iter().for_each(|node| self.send_metadata(*node));
        self.run(3 * MS);
    }

    /// Makes the leader treat a replica as the target of a throttled move.
    pub(super) fn throttle_copy(&mut self, leader: u32, node: u32, rate: u64) {
        self.record.adding = vec![NodeId(node)];
        self.record.partition_epoch += 1;
        self.send_metadata(leader);
        self.command(leader, ControlCommand::Throttle(rate));
    }

    /// Sends the current partition record to a node.
    pub(super) fn send_metadata(&mut self, node: u32) {
        let mut topic = topic(1, 1, &self.settings);
        let record = self.record.clone();
        Arc::get_mut(&mut topic).expect("nobody else has it").partitions = vec![record; self.partitions];
        let topics = ControlCommand::Topics {
            token: 1,
            epoch: LeaderEpoch(0),
            topics: vec![topic],
        };
        self.command(node, topics);
    }

    pub(super) fn command(&mut self, node: u32, command: ControlCommand) {
        let from = Peer::Control;
        let message = Message::Command(command);
        self.step(node, Event::Message { from, message });
    }

    /// Restarts a node on its disk, after `touch` has modified it.
    pub(super) fn restart(&mut self, node: u32, touch: impl FnOnce(&mut SimDisk)) {
        for wire in 0..self.wires.len() {
            if let Some(side) = self.wires[wire].iter().position(|end| end.node == node) {
                self.wires[wire][side].conn = None;
                self.packets.push_back((wire, 1 - side, Packet::Close));
            }
        }
        let old = self.nodes.remove(node as usize - 1);
        let mut disk = old.disk.crash(Crash::Power, old.generation);
        touch(&mut disk);
        let new = start(node, old.generation + 1, disk);
        self.nodes.insert(node as usize - 1, new);
        self.catch_up();
        self.send_metadata(node);
        self.run(3 * MS);
    }

    /// Appends records of `len` bytes on a leader, without waiting for followers.
    pub(super) fn write(&mut self, leader: u32, records: usize, len: usize) {
        for _ in 0..records {
            let batch = ProduceBatch {
                partition: partition(),
                epoch: None,
                records: batch_of(len, None),
            };
            let kind = WorkKind::produce(Acks::Leader, vec![(0, batch)]);
            match self.work(leader, kind) {
                WorkResult::Produce(parts) => assert_eq!(parts[0].1.error, None),
                other => panic!("{other:?}"),
            }
        }
    }

    /// Runs a task on a node and returns its result.
    pub(super) fn work(&mut self, node: u32, kind: WorkKind) -> WorkResult {
        self.begin(node, kind);
        for _ in 0..1_000 {
            if let Some(result) = self.response() {
                return result;
            }
            self.run(STEP);
        }
        panic!("node {node} has no answer");
    }

    /// Starts a task on a node, with a timeout of one second.
    pub(super) fn begin(&mut self, node: u32, kind: WorkKind) {
        let work = Work {
            call: CallRef { home: HOME, call: 1 },
            deadline: MonoTime(self.time + 1_000 * MS),
            kind,
        };
        let from = Peer::Shard(HOME);
        let message = Message::Work(Box::new(work));
        self.step(node, Event::Message { from, message });
    }

    /// The task's result, if it has finished.
    pub(super) fn response(&mut self) -> Option<WorkResult> {
        self.results.pop()
    }

    fn step(&mut self, node: u32, event: Event<'_>) {
        let now = self.now();
        let own = self.at(node);
        shard_call(|| own.shard.step(now, event, &mut own.out));
        self.flush(node);
    }

    fn flush(&mut self, node: u32) {
        let own = self.at(node);
        for (op, disk_op) in own.out.disk.ops.drain(..) {
            own.disk.submit(op, disk_op);
        }
        // The outbox keeps its capacity, as in the server.
        let messages = Vec::from_iter(own.out.messages.drain(..));
        let net = Vec::from_iter(own.out.net.drain(..));
        for (_, message) in messages {
            match message {
                Message::ShardEvent(ShardEvent::Dial { node: to, shard }) => {
                    let socket = Some(self.connect(node, to.0));
                    let command = ControlCommand::Dialed {
                        node: to,
                        shard,
                        socket,
                    };
                    self.command(node, command);
                }
                Message::ShardEvent(ShardEvent::ReadyToHandOver(ids)) => self.ready_handovers.extend(ids),
                Message::ShardEvent(ShardEvent::LogEnds(reports)) => self.log_reports.extend(reports),
                Message::WorkDone(done) => self.results.push(done.result),
                _ => {}
            }
        }
        net.into_iter().for_each(|op| self.net(node, op));
    }

    fn next_conn(&mut self, node: u32) -> ConnId {
        let own = self.at(node);
        own.connections += 1;
        ConnId {
            slot: own.connections,
            generation: 1,
        }
    }

    fn connect(&mut self, from: u32, to: u32) -> OwnedFd {
        let conn = self.next_conn(to);
        let ends = [(from, None), (to, Some(conn))];
        self.wires.push(ends.map(|(node, conn)| End {
            node,
            conn,
            fill: None,
        }));
        let (socket, _) = std::os::unix::net::UnixStream::pair().expect("descriptors are left");
        let socket = OwnedFd::from(socket);
        self.sockets.insert(socket.as_raw_fd(), self.wires.len() - 1);
        let peer = "127.0.0.1:9".parse().expect("an address");
        let accepted = NetEvent::Accepted {
            conn,
            listener: 0,
            peer,
        };
        self.step(to, Event::Net(accepted));
        socket
    }

    fn end_of(&self, node: u32, conn: ConnId) -> Option<(usize, usize)> {
        let is_it = |end: &End| end.node == node && end.conn == Some(conn);
        let mut wires = self.wires.iter().enumerate();
        wires.find_map(|(at, ends)| Some((at, ends.iter().position(is_it)?)))
    }

    fn net(&mut self, node: u32, op: NetOp) {
        match op {
            NetOp::Send { conn, bufs } => {
                if let Some((wire, side)) = self.end_of(node, conn) {
                    let data: Vec<u8> = bufs.iter().map(|buf| &**buf).collect::<Vec<_>>().concat();
                    let bytes = data.len();
                    self.packets.push_back((wire, 1 - side, Packet::Bytes(data)));
                    self.step(node, Event::Net(NetEvent::Sent { conn, bytes }));
                }
            }
            NetOp::Close { conn, .. } => {
                if let Some((wire, side)) = self.end_of(node, conn) {
                    self.wires[wire][side].conn = None;
                    self.packets.push_back((wire, 1 - side, Packet::Close));
                    self.step(node, Event::Net(NetEvent::Closed { conn }));
                }
            }
            NetOp::Fill { conn, buf, len } => {
                if let Some((wire, side)) = self.end_of(node, conn) {
                    self.wires[wire][side].fill = Some((buf, len));
                }
            }
            NetOp::Adopt { socket, tag } => {
                let conn = self.next_conn(node);
                let wire = self.sockets.remove(&socket.as_raw_fd()).expect("it was dialed");
                self.wires[wire][0].conn = Some(conn);
                self.step(node, Event::Net(NetEvent::Adopted { conn, tag }));
            }
            NetOp::Release { .. }
            | NetOp::Pause { .. }
            | NetOp::Resume { .. }
            | NetOp::Ration { .. }
            | NetOp::Probe { .. } => {}
        }
    }

    /// The bytes that wait for the stalled node.
    pub(super) fn undelivered(&self) -> usize {
        let waiting = self
            .packets
            .iter()
            .filter(|(wire, side, _)| self.stalled == Some(self.wires[*wire][*side].node));
        waiting
            .map(|(.., packet)| match packet {
                Packet::Bytes(data) => data.len(),
                Packet::Close => 0,
            })
            .sum()
    }

    /// Loses the waiting packets of at least this size, as a faulty leader might.
    pub(super) fn lose_packets(&mut self, least: usize) {
        self.packets
            .retain(|(.., packet)| !matches!(packet, Packet::Bytes(data) if data.len() >= least));
    }

    fn next_packet(&mut self) -> Option<(usize, usize, Packet)> {
        let at = self
            .packets
            .iter()
            .position(|(wire, side, _)| self.stalled != Some(self.wires[*wire][*side].node))?;
        self.packets.remove(at)
    }

    fn deliver(&mut self) {
        while let Some((wire, side, packet)) = self.next_packet() {
            let end = &mut self.wires[wire][side];
            let (node, Some(conn)) = (end.node, end.conn) else {
                continue;
            };
            match packet {
                Packet::Close => {
                    end.conn = None;
                    self.step(node, Event::Net(NetEvent::Closed { conn }));
                }
                Packet::Bytes(data) => {
                    let mut data = &data[..];
                    if let Some((mut buf, left)) = end.fill.take() {
                        let (ours, rest) = data.split_at(data.len().min(left));
                        buf.append(ours);
                        data = rest;
                        if left == ours.len() {
                            self.step(node, Event::Net(NetEvent::Filled { conn, buf }));
                        } else {
                            end.fill = Some((buf, left - ours.len()));
                        }
                    }
                    if !data.is_empty() {
                        self.step(node, Event::Net(NetEvent::Received { conn, data }));
                    }
                }
            }
        }
    }

    /// Lets time pass.
    pub(super) fn run(&mut self, nanos: u64) {
        self.run_in_steps(nanos, STEP);
    }

    /// Lets many seconds pass at little cost.
    pub(super) fn wait(&mut self, seconds: u64) {
        self.run_in_steps(seconds * 1_000 * MS, 5 * MS);
    }

    fn run_in_steps(&mut self, nanos: u64, step: u64) {
        let end = self.time + nanos;
        while self.time < end {
            self.time = (self.time + step).min(end);
            for node in 1..=self.nodes.len() as u32 {
                let time = self.time;
                while let Some(completion) = self.at(node).disk.step(time) {
                    self.step(node, Event::Disk(completion));
                }
                if self
                    .at(node)
                    .shard
                    .next_wake()
                    .is_some_and(|due| due <= MonoTime(time))
                {
                    self.step(node, Event::Tick);
                }
                self.deliver();
                let now = self.now();
                let own = self.at(node);
                shard_call(|| own.shard.turn_end(now, &mut own.out));
                self.flush(node);
            }
        }
    }

    /// Runs until `done`, for a minute at most.
    pub(super) fn run_until(&mut self, what: &str, done: impl Fn(&mut Nodes) -> bool) {
        let end = self.time + 60_000 * MS;
        while !done(self) {
            assert!(self.time < end, "never: {what}");
            self.run(10 * MS);
        }
    }

    pub(super) fn log_end(&mut self, node: u32) -> Offset {
        let view = self.store(node).view(partition());
        view.expect("it has a replica").log_end
    }

    /// Reads all batches of a replica. Fails if one is unreadable.
    pub(super) fn log(&mut self, node: u32) -> Result<Vec<u8>, String> {
        let view = self.store(node).view(partition()).expect("it has a replica");
        let (mut next, mut bytes) = (view.log_start, Vec::new());
        while next < view.log_end {
            let request = ReadRequest {
                token: u64::MAX,
                partition: partition(),
                offset: next,
                limit: view.log_end,
                max_bytes: 1 << 20,
            };
            let now = self.now();
            let own = self.at(node);
            let mut out = ringfence_engine::store::Outbox::default();
            // The read may wait for a read-ahead of the one before.
            out.ops.append(&mut own.out.disk.ops);
            own.shard.store.read(now, request, &mut out);
            let read = loop {
                let is_it = |event: &StoreEvent| matches!(event, StoreEvent::Read { token: u64::MAX, .. });
                if let Some(at) = out.events.iter().position(is_it) {
                    match out.events.swap_remove(at) {
                        StoreEvent::Read { result, .. } => break result,
                        _ => unreachable!("it was looked for"),
                    }
                }
                for (op, disk_op) in out.ops.drain(..) {
                    own.disk.submit(op, disk_op);
                }
                let completion = own.disk.step(u64::MAX >> 1).expect("a read comes back");
                own.shard.store.handle(now, completion, &mut out);
            };
            own.out.disk.ops.append(&mut out.ops);
            own.out.disk.events.append(&mut out.events);
            let read = read.map_err(|error| format!("{next}: {error}"))?;
            read.batches
                .iter()
                .for_each(|piece| bytes.extend_from_slice(piece));
            next = read.next;
        }
        self.catch_up();
        Ok(bytes)
    }

    /// Asserts that all replicas have the same log, and returns it.
    pub(super) fn compare(&mut self) -> Vec<u8> {
        let first = self.log(1).expect("a healthy log");
        for node in 2..=self.nodes.len() as u32 {
            let other = self.log(node).expect("a healthy log");
            let offsets = |log: &[u8]| {
                let headers = batch::batches(log).map_while(Result::ok);
                let headers = headers.map(|(h, _)| (h.base_offset.0, h.leader_epoch));
                headers.collect::<Vec<_>>()
            };
            assert_eq!(offsets(&first), offsets(&other), "node {node}");
            assert!(first == other, "node {node} has other bytes");
        }
        first
    }
}

/// Sends the broker list to every node.
fn nodes_hear(nodes: &mut Nodes) {
    let infos = nodes.nodes.iter().zip(1..).map(|(own, node)| BrokerInfo {
        node: NodeId(node),
        generation: own.generation,
        host: format!("node-{node}"),
        port: 9192,
        shards: 1,
        kafka_host: String::new(),
        kafka_port: 0,
        rack: String::new(),
    });
    let infos: Vec<BrokerInfo> = infos.collect();
    for node in 1..=infos.len() as u32 {
        let (brokers, controller) = (infos.clone().into(), NodeId(1));
        nodes.command(node, ControlCommand::Brokers { brokers, controller });
    }
}

fn start(node: u32, generation: u64, mut disk: SimDisk) -> Node {
    let config = StoreConfig {
        journal_file_bytes: 1 << 20,
        journal_files: 8,
        frame_bytes: 64 << 10,
        checkpoint_bytes: 1 << 20,
        stall_ns: 0,
        ..StoreConfig::new(node, ShardId(0))
    };
    let set = open_set(&mut disk, &config, 1, Now::default()).expect("a healthy disk");
    let config = StoreConfig {
        term: set.term,
        generation: set.generation,
        ..config
    };
    let (store, _) = Store::recover(&mut disk, config, Now::default()).expect("a healthy disk");
    let stats = Arc::new(ShardStats::default());
    let info = NodeInfo {
        cluster: ClusterId([3; 16]),
        node: NodeId(node),
        generation,
        host: format!("node-{node}"),
        port: 9192,
        shards: 1,
        ..NodeInfo::default()
    };
    Node {
        disk,
        shard: Shard::new(
            ShardId(0),
            store.into(),
            Arc::clone(&stats),
            NodeResources::unshared(info, limits()),
        ),
        stats,
        out: Outbox::default(),
        connections: 0,
        generation,
    }
}

/// Where each epoch ends in a replica's log.
fn ends(nodes: &mut Nodes, node: u32) -> Vec<Option<(u32, u64)>> {
    let end = |epoch| {
        let store = nodes.store(node);
        let end = store.end_offset_for(partition(), LeaderEpoch(epoch));
        let end = end.expect("the table has them all");
        end.map(|(epoch, end)| (epoch.0, end.0))
    };
    (0..=3).map(end).collect()
}

/// The follower's epoch table is `0@0 1@100 2@250` and the leader's `0@0 1@100 2@250 3@280`; both logs end at 300. The
/// follower learns that they diverge at 280, truncates there, and fetches the rest in epoch 3.
#[test]
fn a_replica_that_is_becoming_leader_stops_fetching_from_the_old_one() {
    let mut nodes = Nodes::new(2);
    // Node 1 learns of its epoch late, so node 2 backs off.
    nodes.lead(1, 1, &[1, 2], &[2]);
    nodes.run(250 * MS);
    nodes.send_metadata(1);
    nodes.run(3 * MS);
    nodes.write(1, 3, 100);
    let view = |nodes: &mut Nodes| nodes.store(2).view(partition()).map(|it| (it.epoch, it.log_end));
    assert_eq!(view(&mut nodes), Some((LeaderEpoch(0), Offset(0))));

    nodes.disk(2).add_fault(super::stall_journal(200 * MS));
    nodes.lead(2, 2, &[2], &[2]);
    nodes.run(2_000 * MS);
    assert_eq!(view(&mut nodes), Some((LeaderEpoch(2), Offset(0))));
}

#[test]
fn a_follower_truncates_where_its_leaders_log_restarted() {
    let mut nodes = Nodes::new(2);
    for (epoch, leader, end) in [(0, 1, 100), (1, 1, 250), (2, 2, 280)] {
        nodes.lead(leader, epoch, &[1, 2], &[1, 2]);
        let present = nodes.log_end(leader).0;
        nodes.write(leader, (end - present) as usize, 10);
        nodes.run_until("both have it", |n| n.log_end(1) == n.log_end(2));
    }
    nodes.lead(1, 3, &[1], &[1]);
    nodes.write(1, 20, 10);
    nodes.write(2, 20, 11);
    let common = [Some((0, 100)), Some((1, 250))];
    let own = [Some((2, 300)), Some((2, 300))];
    assert_eq!(ends(&mut nodes, 2), [common, own].concat());
    nodes.send_metadata(2);
    nodes.run_until("it cut", |n| n.cuts(2, TruncationKind::Diverged) == 1);
    nodes.run_until("both have it", |n| n.log_end(1) == n.log_end(2));
    let whole = [common, [Some((2, 280)), Some((3, 300))]].concat();
    assert_eq!(ends(&mut nodes, 1), whole);
    assert_eq!(ends(&mut nodes, 2), whole);
    let log = nodes.compare();
    assert_eq!(batch::batches(&log).count(), 300);
    // The byte count is estimated from the segment's average record size.
    let (reported, gone) = (
        nodes.stats(2).cut_bytes[TruncationKind::Diverged as usize].get(),
        log.len() as u64 / 300 * 20,
    );
    assert!(
        (gone * 9 / 10..gone * 11 / 10).contains(&reported),
        "{reported} for {gone} bytes"
    );
}

/// Otherwise the leader would propose the stopping broker for the ISR again, and acknowledgements would wait for it
/// after it is gone.
#[test]
fn a_departing_replica_copies_only_what_it_has_to() {
    for (isr, goes_on) in [(&[1, 2][..], false), (&[1, 2, 3], true)] {
        for epoch in [1, 2] {
            let mut nodes = Nodes::new(3);
            nodes.lead(1, 1, &[1, 2, 3], &[1, 2, 3]);
            nodes.write(1, 3, 10);
            nodes.run_until("all have it", |n| n.log_end(3).0 == 3);
            nodes.command(3, ControlCommand::ControlledShutdown);
            nodes.lead(1, epoch, isr, &[1, 2, 3]);
            nodes.write(1, 2, 10);
            nodes.run(500 * MS);
            assert_eq!(nodes.log_end(2).0, 5);
            assert_eq!(nodes.log_end(3).0 == 5, goes_on, "in sync {isr:?}, epoch {epoch}");
        }
    }
}

/// After the controller session expires, fetches from the ISR prove leadership only if the topic forbids unclean
/// elections. A leader without followers cannot be replaced.
#[test]
fn out_of_touch_with_the_controller_followers_prove_less_where_anybody_may_lead() {
    for (count, unclean, refused) in [(2, "false", false), (2, "true", true), (1, "true", false)] {
        let mut nodes = Nodes::new(count);
        nodes.settings.push(("unclean.leader.election.enable", unclean));
        let all: Vec<u32> = (1..=count).collect();
        nodes.lead(1, 1, &all, &all);
        nodes.write(1, 3, 10);
        let until = nodes.now().mono;
        nodes.command(
            1,
            ControlCommand::InSession {
                until: MonoTime(until),
            },
        );
        nodes.run(500 * MS);
        let batch = ProduceBatch {
            partition: partition(),
            epoch: None,
            records: batch_of(10, None),
        };
        let kind = WorkKind::produce(Acks::All, vec![(0, batch)]);
        let WorkResult::Produce(parts) = nodes.work(1, kind) else {
            panic!()
        };
        let expected = refused.then_some(WireError::NotLeaderOrFollower);
        assert_eq!(parts[0].1.error, expected, "{count} replicas, unclean: {unclean}");
    }
}

/// A batch is appended just before the session expires and is synced after it. It is acknowledged only if every
/// possible leader has it.
#[test]
fn what_is_on_disk_after_the_session_is_promised_if_others_have_it() {
    let refused = Some(WireError::NotLeaderOrFollower);
    let cases = [
        (&[1, 2][..], Acks::All, "false", None),
        (&[1, 2], Acks::All, "true", refused),
        (&[1, 2], Acks::Leader, "false", None),
        (&[1], Acks::Leader, "false", refused),
        (&[1], Acks::All, "false", None),
        (&[1], Acks::All, "true", refused),
    ];
    for (isr, acks, unclean, expected) in cases {
        let mut nodes = Nodes::new(2);
        nodes.settings.push(("unclean.leader.election.enable", unclean));
        nodes.lead(1, 1, isr, &[1, 2]);
        nodes.write(1, 3, 10);
        let until = nodes.now().mono;
        nodes.command(
            1,
            ControlCommand::InSession {
                until: MonoTime(until),
            },
        );
        let batch = ProduceBatch {
            partition: partition(),
            epoch: None,
            records: batch_of(10, None),
        };
        let kind = WorkKind::produce(acks, vec![(0, batch)]);
        let WorkResult::Produce(parts) = nodes.work(1, kind) else {
            panic!()
        };
        assert_eq!(parts[0].1.error, expected, "{isr:?} {acks:?}, unclean: {unclean}");
    }
}

/// The logs diverged in an epoch older than the 100 in the leader's table.
#[test]
fn a_follower_that_parted_in_an_old_epoch_comes_back() {
    let mut nodes = Nodes::new(2);
    for epoch in 1..=20 {
        let leader = 1 + epoch % 2;
        nodes.lead(leader, epoch, &[1, 2], &[1, 2]);
        nodes.write(leader, 3, 2_000);
        nodes.run_until("both have it", |n| n.log_end(1) == n.log_end(2));
    }
    // Node 1 leads epoch 20 and 160 more. Node 2 leads one epoch in between, and has records that no other replica has.
    nodes.record.unclean = true;
    nodes.lead(2, 21, &[2], &[2]);
    nodes.write(2, 5, 2_000);
    for epoch in 22..=180 {
        nodes.lead(1, epoch, &[1], &[1]);
        nodes.write(1, 2, 2_000);
    }
    nodes.restart(1, |_| ());
    nodes.lead(1, 181, &[1], &[1]);
    let request = LeaderEpoch(21);
    assert!(
        nodes.store(1).end_offset_for(partition(), request).is_err(),
        "it has to be read"
    );
    // A consumer that sends its last fetched epoch gets the same divergence as a follower.
    let requested = FetchPartition {
        partition: partition(),
        epoch: None,
        offset: Offset(65),
        max_bytes: 1 << 20,
        last_fetched_epoch: Some(request),
        durable_end: None,
    };
    let fetch = WorkKind::Fetch {
        reader: Default::default(),
        min_bytes: 1,
        max_bytes: 1 << 20,
        parts: vec![(0, requested)],
    };
    match nodes.work(1, fetch) {
        WorkResult::Fetch(parts) => {
            let part = &parts[0].1;
            let diverging = part
                .fetched
                .outcome
                .divergence()
                .map(|it| (it.epoch, it.end))
                .unzip();
            assert_eq!(diverging, (Some(LeaderEpoch(20)), Some(Offset(60))));
        }
        other => panic!("{other:?}"),
    }
    nodes.restart(1, |_| ());
    nodes.lead(1, 182, &[1], &[1]);
    nodes.send_metadata(2);
    nodes.run_until("both have it", |n| n.log_end(1) == n.log_end(2));
    assert_eq!(nodes.cuts(2, TruncationKind::Diverged), 1);
    let log = nodes.compare();
    assert_eq!(batch::batches(&log).count(), 60 + 2 * 159);
}

/// Node 1 has deleted its first records. Node 2, which was down, wins an unclean election and writes past node 1's log
/// start. Node 1's remaining records are not the new leader's.
#[test]
fn a_log_that_starts_beyond_its_divergence_resyncs() {
    for deleted in [8, 10] {
        let mut nodes = Nodes::new(2);
        nodes.lead(1, 1, &[1, 2], &[1, 2]);
        nodes.write(1, 3, 100);
        nodes.run_until("both have it", |n| n.log_end(1) == n.log_end(2));
        nodes.lead(1, 2, &[1], &[1]);
        nodes.write(1, 7, 100);
        // Node 2 is away: a deletion waits for live replicas.
        let (brokers, controller) = (
            vec![nodes.at(1).shard.metadata.brokers()[&NodeId(1)].clone()].into(),
            NodeId(1),
        );
        nodes.command(1, ControlCommand::Brokers { brokers, controller });
        let cut = RecordDeletion {
            partition: partition(),
            before: Some(Offset(deleted)),
        };
        let WorkResult::DeleteRecords(parts) = nodes.work(1, WorkKind::DeleteRecords(vec![(0, cut)])) else {
            panic!()
        };
        assert_eq!(parts[0].1.log_start, Some(Offset(deleted)));
        nodes_hear(&mut nodes);
        nodes.record.unclean = true;
        nodes.lead(2, 3, &[2], &[2]);
        nodes.write(2, 9, 100);
        nodes.send_metadata(1);
        nodes.run_until("both have it", |n| n.log_end(1) == n.log_end(2));
        assert_eq!(
            batch::batches(&nodes.compare()).count(),
            12,
            "{deleted} were deleted"
        );
        assert_eq!(nodes.cuts(1, TruncationKind::BegunAnew), 1);
    }
}

/// Each node has led more epochs alone than its table holds, and both were restarted.
#[test]
fn logs_with_many_epochs_of_their_own_come_together() {
    let mut nodes = Nodes::new(2);
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    nodes.write(1, 3, 100);
    nodes.run_until("both have it", |n| n.log_end(1) == n.log_end(2));
    nodes.record.unclean = true;
    for epoch in 2..=260 {
        let leader = 1 + epoch % 2;
        nodes.lead(leader, epoch, &[leader], &[leader]);
        nodes.write(leader, 1, 2_000);
    }
    nodes.lead(1, 262, &[1], &[1]);
    nodes.restart(1, |_| ());
    nodes.restart(2, |_| ());
    nodes.run_until("both have it", |n| n.log_end(1) == n.log_end(2));
    let log = nodes.compare();
    assert_eq!(batch::batches(&log).count(), 3 + 130);
}

/// The controller must know before it assigns the partition, or a replica that takes no records stays in the ISR.
#[test]
fn a_partition_that_recovery_fenced_is_reported_before_it_is_served() {
    let mut nodes = Nodes::new(1);
    nodes.lead(1, 1, &[1], &[1]);
    nodes.write(1, 3, 100);
    nodes.run(20 * MS);
    let before = nodes.disk(1).clone();
    nodes.write(1, 3, 100);
    nodes.run(20 * MS);
    let after = nodes.disk(1).clone();
    // A later frame proves that those in between were durable.
    let (epoch, topics) = (LeaderEpoch(1), vec![topic(2, 1, &[])]);
    nodes.command(
        1,
        ControlCommand::Topics {
            token: 2,
            epoch,
            topics,
        },
    );
    nodes.run(20 * MS);
    let mut disk = nodes.disk(1).clone().crash(Crash::Power, 1);
    for file in after.names("journal/1/0").unwrap() {
        let path = format!("journal/1/0/{}", file.name);
        let [old, new] = [&before, &after].map(|disk| disk.peek(&path).unwrap_or_default());
        let sectors = (0u64..).zip(old.chunks(512).zip(new.chunks(512)));
        for (sector, _) in sectors.filter(|(_, (old, new))| old != new) {
            (0..512)
                .step_by(8)
                .for_each(|at| assert!(disk.flip_bit(&path, sector * 512 + at, 0)));
        }
    }
    assert!(start(1, 2, disk).shard.failed_replicas().contains(&partition()));
}

#[test]
fn a_stopped_follower_keeps_its_records_until_their_loss_is_accepted() {
    let mut nodes = Nodes::new(2);
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    nodes.write(1, 10, 100);
    nodes.run(1_000 * MS);
    nodes.lead(1, 2, &[1, 2], &[]);
    nodes.restart(1, |disk| *disk = SimDisk::new(77, SimConfig::default()));
    nodes.send_metadata(2);
    nodes.run_until("it stops", |n| n.stats(2).replicas_stopped.get() == 1);
    nodes.lead(1, 2, &[1], &[1, 2]);
    nodes.write(1, 3, 100);
    nodes.run(500 * MS);
    nodes.restart(2, |_| ());
    nodes.run_until("it stops again", |n| n.stats(2).replicas_stopped.get() == 1);
    nodes.lead(1, 3, &[1], &[1, 2]);
    nodes.run(500 * MS);
    assert_eq!(nodes.log_end(2), Offset(10));
    nodes.settings.push(("unclean.leader.election.enable", "true"));
    nodes.send_metadata(2);
    nodes.run_until("it follows", |n| n.log_end(2) == Offset(3));
}

/// Node 1 loses its only segment file, and cannot tell whose batches were in it.
#[test]
fn idempotent_writes_wait_while_a_replica_that_is_down_may_have_lost_batches() {
    for is_replicated in [true, false] {
        let mut nodes = Nodes::new(2);
        nodes.lead(1, 1, &[1], if is_replicated { &[1, 2] } else { &[1] });
        nodes.write(1, 5, 5_000);
        nodes.store(1).request_checkpoint();
        nodes.run(1_000 * MS);
        nodes.lead(1, 2, &[1], &[]);
        nodes.restart(1, |disk| {
            disk.lose_file(&format!("logs/{}/{:020}.log", partition().dir_name(), 0));
        });
        let (brokers, controller) = (
            vec![nodes.at(1).shard.metadata.brokers()[&NodeId(1)].clone()].into(),
            NodeId(1),
        );
        nodes.command(1, ControlCommand::Brokers { brokers, controller });
        nodes.write(1, 1, 100);
        let produce = |nodes: &mut Nodes| {
            let (partition, records) = (partition(), batch_of(100, Some((7, 0))));
            let batches = vec![(
                0,
                ProduceBatch {
                    partition,
                    epoch: None,
                    records,
                },
            )];
            match nodes.work(1, WorkKind::produce(Acks::Leader, batches)) {
                WorkResult::Produce(parts) => parts[0].1.error,
                other => panic!("{other:?}"),
            }
        };
        nodes.run(1_000 * MS);
        assert_eq!(produce(&mut nodes), Some(WireError::Overloaded));
        nodes_hear(&mut nodes);
        nodes.send_metadata(2);
        nodes.run(2_000 * MS);
        assert_eq!(produce(&mut nodes), None);
        assert_eq!(nodes.store(1).losses(partition()).is_empty(), is_replicated);
    }
}

#[test]
fn a_failed_replica_with_records_that_its_leader_lacks_is_not_resynced() {
    assert_kept_until_the_loss_is_accepted(false, &[1], 0);
    for isr in [&[1][..], &[1, 3]] {
        for written in [0, 8] {
            assert_kept_until_the_loss_is_accepted(true, isr, written);
        }
    }
}

/// With `fails_first`, the replica never fetches from the new leader, which has `written` other records.
fn assert_kept_until_the_loss_is_accepted(fails_first: bool, isr: &[u32], written: usize) {
    use ringfence_engine::io::sim::{Fault, FaultKind, OpKind, When};
    use ringfence_engine::io::{DiskError, FileClass};
    let mut nodes = Nodes::new(3);
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    // A checkpoint, as at the stop, is the first to write to the segment.
    let fails = Fault::new(FaultKind::Error(DiskError::Io(5)), When::Nth(0));
    nodes
        .disk(2)
        .add_fault(fails.class(FileClass::Segment).kind(OpKind::Write));
    nodes.write(1, 5, 1_000);
    nodes.run_until("it is committed", |n| {
        n.store(2).view(partition()).unwrap().high_watermark > Offset(0)
    });
    if fails_first {
        nodes.store(2).request_checkpoint();
        nodes.run(200 * MS);
    }
    nodes.lead(1, 2, &[1], &[]);
    nodes.restart(1, |disk| *disk = SimDisk::new(77, SimConfig::default()));
    nodes.send_metadata(2);
    nodes.run_until("it fails", |n| n.store(2).fenced_partitions().count() == 1);
    assert_eq!(nodes.stats(2).replicas_stopped.get(), u64::from(!fails_first));
    nodes.write(1, written, 1_000);
    let (token, topic) = (2, partition().topic);
    nodes.command(
        2,
        ControlCommand::Drop {
            token,
            topic,
            partitions: vec![0],
            forget: false,
        },
    );
    nodes.lead(1, 3, isr, &[1, 2, 3]);
    nodes.run(2_000 * MS);
    assert_eq!(nodes.cuts(2, TruncationKind::Suspect), 0, "the replica is gone");
    assert_eq!(nodes.stats(2).replicas_stopped.get(), 1, "{isr:?}, {written}");
    nodes.settings.push(("unclean.leader.election.enable", "true"));
    nodes.send_metadata(2);
    nodes.run_until("it is deleted", |n| n.cuts(2, TruncationKind::Suspect) == 1);
}

#[test]
fn a_replica_whose_deletion_waits_for_a_truncation_fetches_no_more() {
    use crate::replica::follower::Stage;
    let mut nodes = Nodes::new(2);
    nodes.lead(2, 1, &[1, 2], &[2]);
    nodes.write(2, 3, 100);
    nodes.lead(1, 2, &[1], &[1]);
    nodes.send_metadata(2);
    let is_truncating = (0..10_000).any(|_| {
        nodes.run(STEP / 10);
        nodes.stats(2).cuts.iter().any(|count| count.get() > 0)
    });
    assert!(is_truncating);
    let deletion = ControlCommand::Drop {
        token: 2,
        topic: partition().topic,
        partitions: vec![0],
        forget: false,
    };
    nodes.command(2, deletion);
    nodes.run(100 * MS);
    let state = nodes.at(2).shard.partitions.get(&partition()).unwrap();
    assert_eq!(state.follower().unwrap().stage(), Stage::Ready);
    nodes.run_until("it is deleted", |n| n.at(2).shard.partitions.len() == 0);
}

#[test]
fn followers_learn_the_high_watermark_of_an_idle_partition_within_a_millisecond() {
    let mut nodes = Nodes::new(2);
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    let committed = |nodes: &mut Nodes, node| nodes.store(node).view(partition()).unwrap().high_watermark;
    for end in (1..=3).map(Offset) {
        nodes.write(1, 1, 100);
        let is_committed = (0..1_000).any(|_| {
            nodes.run(STEP);
            committed(&mut nodes, 1) == end
        });
        assert!(is_committed);
        nodes.run(MS + 2 * STEP);
        assert_eq!(committed(&mut nodes, 2), end);
    }
}

#[test]
fn a_high_watermark_that_rises_after_the_last_write_survives_a_crash() {
    let mut nodes = Nodes::new(3);
    nodes.lead(1, 1, &[1, 2, 3], &[1, 2]);
    nodes.write(1, 10, 100);
    nodes.run(300 * MS);
    nodes.store(2).request_checkpoint();
    nodes.run(300 * MS);
    assert_eq!(
        nodes.store(2).view(partition()).unwrap().high_watermark,
        Offset(0)
    );
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    nodes.run(120 * MS);
    nodes.lead(1, 2, &[1, 2], &[]);
    nodes.restart(1, |disk| *disk = SimDisk::new(77, SimConfig::default()));
    nodes.restart(2, |_| ());
    nodes.run(500 * MS);
    assert_eq!(nodes.stats(2).replicas_stopped.get(), 1);
    assert_eq!(nodes.log_end(2), Offset(10));
}

#[test]
fn a_stop_outlasts_the_deletion_of_its_offsets_on_the_leader() {
    for (start, restarts) in [(10, false), (15, false), (10, true), (15, true)] {
        let mut nodes = Nodes::new(2);
        nodes.lead(1, 1, &[1, 2], &[1, 2]);
        nodes.write(1, 10, 100);
        nodes.run(1_000 * MS);
        let kept = nodes.log(2).unwrap();
        nodes.lead(1, 2, &[1], &[]);
        nodes.restart(1, |disk| *disk = SimDisk::new(77, SimConfig::default()));
        nodes.send_metadata(2);
        nodes.run_until("it stops", |n| n.stats(2).replicas_stopped.get() == 1);
        nodes.write(1, 20, 100);
        nodes.run(100 * MS);
        let deletion = RecordDeletion {
            partition: partition(),
            before: Some(Offset(start)),
        };
        nodes.begin(1, WorkKind::DeleteRecords(vec![(0, deletion)]));
        nodes.run(500 * MS);
        assert_eq!(nodes.store(1).view(partition()).unwrap().log_start, Offset(start));
        if restarts {
            nodes.restart(2, |_| ());
        } else {
            nodes.lead(1, 3, &[1], &[1, 2]);
        }
        nodes.run(500 * MS);
        assert!(
            nodes.log(2).unwrap() == kept,
            "{start}, {restarts}: the records are gone"
        );
        nodes.settings.push(("unclean.leader.election.enable", "true"));
        nodes.send_metadata(2);
        nodes.run_until("it follows", |n| n.log_end(2) == Offset(20));
        assert!(!nodes.store(2).has_stopped(partition()));
    }
}

#[cfg(feature = "canary")]
#[test]
#[should_panic(expected = "the records are gone")]
fn a_stop_that_ends_at_the_leaders_log_start_is_caught() {
    use crate::testing::canary::Canary;
    Canary::set(Some(Canary::StopEndsAtLogStart));
    a_stop_outlasts_the_deletion_of_its_offsets_on_the_leader();
}

#[cfg(feature = "canary")]
#[test]
#[should_panic(expected = "the replica is gone")]
fn a_resync_without_a_comparison_is_caught() {
    use crate::testing::canary::Canary;
    Canary::set(Some(Canary::ResyncSkipsComparison));
    assert_kept_until_the_loss_is_accepted(true, &[1, 3], 8);
}

#[test]
fn a_returning_leader_truncates_only_once_its_tail_is_saved() {
    use ringfence_engine::io::DiskError;
    use ringfence_engine::io::fault::{Fault, FaultKind, When};

    let mut nodes = Nodes::new(2);
    nodes.lead(1, 1, &[1, 2], &[1]);
    nodes.write(1, 60, 20_000);
    let tail = nodes.log(1).unwrap();
    let full = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
    nodes.disk(1).add_fault(full.path(".diverged"));
    nodes.lead(2, 2, &[2], &[1, 2]);
    nodes.write(2, 1, 100);
    nodes.run(300 * MS);
    assert_eq!(nodes.log_end(1), Offset(60));
    nodes.disk(1).clear_faults();
    nodes.run_until("it follows", |n| n.log_end(1) == Offset(1));
    assert_eq!(nodes.stats(1).diverged_records_saved.get(), 60);
    nodes.restart(1, |_| ());
    let (disk, dir) = (nodes.disk(1), format!("logs/{}", partition()));
    let mut files = disk.names(&dir).unwrap();
    files.retain(|file| file.name.ends_with(".diverged"));
    let saved = files
        .iter()
        .map(|file| disk.peek(&format!("{dir}/{}", file.name)).unwrap());
    assert!(
        files.len() > 1 && Vec::from_iter(saved).concat() == tail,
        "{files:?}"
    );
}
