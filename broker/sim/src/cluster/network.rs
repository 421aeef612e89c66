//! The simulated connections between nodes and from clients. Bytes arrive in order after a delay, are held back while a
//! link is down, or are lost.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};

use ringfence_engine::io::buf::AppendBuf;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::io::{ConnId, NetEvent, NetOp, Socket};
use ringfence_engine::types::ShardId;
use ringfence_protocol::native::NodeId;

use super::topology::Topology;
use super::{Cluster, MS};
use crate::Violation;

/// The node id of all clients. Their links never fail.
pub(super) const CLIENTS: NodeId = NodeId(0);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Owner {
    Client,
    Shard(ConnId),
    /// A descriptor that no shard has adopted yet.
    Waiting,
    Closed,
}

#[derive(Debug)]
enum Packet {
    Bytes(Vec<u8>),
    Close,
}

#[derive(Debug)]
struct End {
    node: NodeId,
    owner: Owner,
    /// Inbound packets with their arrival times; `u64::MAX` for those held back by a failed link.
    packets: VecDeque<(u64, Packet)>,
    fill: Option<(AppendBuf, usize)>,
    /// Without it, packets arrive whole and in spite of a pause, as if all had been on their way.
    flow: Option<Flow>,
}

#[derive(Debug, Default)]
struct Flow {
    is_paused: bool,
    ration: Option<u32>,
}

impl End {
    fn receives(&self) -> bool {
        self.owner != Owner::Waiting
            && (self.fill.is_some() || self.flow.as_ref().is_none_or(|it| !it.is_paused))
    }

    fn next_packet(&mut self) -> Option<Packet> {
        let ration = self.flow.as_ref().and_then(|it| it.ration);
        match (self.packets.front_mut()?, ration.map(|it| it as usize)) {
            ((_, Packet::Bytes(data)), Some(ration)) if data.len() > ration => {
                Some(Packet::Bytes(data.drain(..ration).collect()))
            }
            _ => self.packets.pop_front().map(|(_, packet)| packet),
        }
    }

    /// The bytes before a close that has arrived.
    fn unread_after_hang_up(&self, now: u64) -> Option<usize> {
        let bytes = self.packets.iter().map(|(_, packet)| match packet {
            Packet::Bytes(data) => data.len(),
            Packet::Close => 0,
        });
        matches!(self.packets.back(), Some((at, Packet::Close)) if *at <= now).then(|| bytes.sum())
    }
}

/// A connection.
#[derive(Debug)]
struct Wire {
    ends: [End; 2],
}

#[derive(Debug)]
pub(super) struct Network {
    rng: Rng,
    wires: BTreeMap<u64, Wire>,
    next: u64,
    /// Caches [`Self::next_at`], which every event asks for, until a first packet or an owner changes.
    first_arrival: OnceCell<Option<u64>>,
    by_conn: HashMap<(NodeId, ConnId), (u64, usize)>,
    by_socket: HashMap<i32, (u64, usize)>,
    /// Failed links, as (from, to).
    failed_links: BTreeSet<(NodeId, NodeId)>,
    /// The extra delay of slow links.
    slow: BTreeMap<(NodeId, NodeId), u64>,
    /// By node: nothing arrives before this time.
    held_until: BTreeMap<NodeId, u64>,
    /// Replaces the random delays.
    pub(super) topology: Option<Topology>,
    /// Counts the packets delivered between nodes.
    pub(super) between_nodes: u64,
}

/// A delivery to a client: its connection and the bytes, or `None` if the connection closed.
pub(super) type Arrival = (u64, Option<Vec<u8>>);

impl Network {
    pub(super) fn new(rng: Rng, topology: Option<Topology>) -> Network {
        Network {
            topology,
            rng,
            wires: BTreeMap::new(),
            next: 0,
            first_arrival: OnceCell::new(),
            by_conn: HashMap::new(),
            by_socket: HashMap::new(),
            failed_links: BTreeSet::new(),
            slow: BTreeMap::new(),
            held_until: BTreeMap::new(),
            between_nodes: 0,
        }
    }

    pub(super) fn reaches(&self, from: NodeId, to: NodeId) -> bool {
        !self.failed_links.contains(&(from, to))
    }

    /// How long the lookup for a new connection takes; `None` if the connection fails.
    pub(super) fn lookup(&mut self, now: u64, from: NodeId, to: NodeId) -> Option<u64> {
        let port = self.topology.as_mut().map(|it| *it.port(to)).unwrap_or_default();
        (now >= port.named_at && self.reaches(from, to) && self.reaches(to, from)).then_some(port.lookup_ns)
    }

    pub(super) fn fail_link(&mut self, from: NodeId, to: NodeId) {
        self.failed_links.insert((from, to));
    }

    /// Adds a delay to one direction of a link.
    pub(super) fn slow(&mut self, from: NodeId, to: NodeId, delay: u64) {
        self.slow.insert((from, to), delay);
    }

    /// Keeps packets from a paused node.
    pub(super) fn hold_until(&mut self, node: NodeId, until: u64) {
        self.held_until.insert(node, until);
        self.first_arrival.take();
        let ends = self.wires.values_mut().flat_map(|wire| &mut wire.ends);
        for (at, _) in ends
            .filter(|end| end.node == node)
            .flat_map(|end| &mut end.packets)
        {
            *at = until.max(*at);
        }
    }

    /// Restores all links. Each connection with held packets either resumes or is reset.
    pub(super) fn heal(&mut self, now: u64) {
        self.failed_links.clear();
        self.slow.clear();
        self.first_arrival.take();
        let held = |end: &End| end.packets.iter().any(|(at, _)| *at == u64::MAX);
        for wire in self.wires.values_mut().filter(|wire| wire.ends.iter().any(held)) {
            let reset = self.rng.odds(1, 2);
            for end in &mut wire.ends {
                if reset {
                    end.packets.clear();
                    end.packets.push_back((now, Packet::Close));
                }
                let waiting = end.packets.iter_mut().filter(|(at, _)| *at == u64::MAX);
                waiting.for_each(|(at, _)| *at = now + 1000);
            }
        }
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        *self.first_arrival.get_or_init(|| self.find_first_arrival())
    }

    fn find_first_arrival(&self) -> Option<u64> {
        let ends = self.wires.values().flat_map(|wire| &wire.ends);
        let ready = ends.filter(|end| end.receives());
        let first = ready.filter_map(|end| end.packets.front().map(|(at, _)| *at));
        first.filter(|at| *at < u64::MAX).min()
    }

    fn add(&mut self, a: (NodeId, Owner), b: (NodeId, Owner)) -> u64 {
        self.next += 1;
        for (side, (node, owner)) in [a, b].into_iter().enumerate() {
            if let Owner::Shard(conn) = owner {
                self.by_conn.insert((node, conn), (self.next, side));
            }
        }
        let ends = [a, b].map(|(node, owner)| End {
            node,
            owner,
            packets: VecDeque::new(),
            fill: None,
            flow: None,
        });
        self.wires.insert(self.next, Wire { ends });
        self.next
    }

    /// Opens a connection between nodes, and returns the descriptor for the dialing shard.
    pub(super) fn connect(&mut self, from: NodeId, to: (NodeId, ConnId)) -> Socket {
        let wire = self.add((from, Owner::Waiting), (to.0, Owner::Shard(to.1)));
        self.socket_for(wire, 0)
    }

    /// Detaches a connection from its shard so that another can adopt it. Packets are queued meanwhile.
    fn release(&mut self, node: NodeId, conn: ConnId) -> Option<Socket> {
        let (wire, side) = self.by_conn.remove(&(node, conn))?;
        self.wires.get_mut(&wire)?.ends[side].owner = Owner::Waiting;
        self.first_arrival.take();
        Some(self.socket_for(wire, side))
    }

    fn socket_for(&mut self, wire: u64, side: usize) -> Socket {
        let socket = OwnedFd::from(File::open("/dev/null").expect("every machine has it"));
        self.by_socket.insert(socket.as_raw_fd(), (wire, side));
        socket
    }

    /// Opens a client's connection to a node.
    pub(super) fn dial(&mut self, to: (NodeId, ConnId)) -> u64 {
        self.add((CLIENTS, Owner::Client), (to.0, Owner::Shard(to.1)))
    }

    /// Makes pauses and rations hold back the bytes of a client's connection.
    pub(super) fn control_flow(&mut self, wire: u64) {
        if let Some(wire) = self.wires.get_mut(&wire) {
            wire.ends[1].flow = Some(Flow::default());
        }
    }

    /// For a change to what a shard receives.
    fn end_mut(&mut self, node: NodeId, conn: ConnId) -> Option<&mut End> {
        let (wire, side) = self.by_conn.get(&(node, conn))?;
        self.first_arrival.take();
        Some(&mut self.wires.get_mut(wire)?.ends[*side])
    }

    fn change_flow(&mut self, node: NodeId, conn: ConnId, change: impl FnOnce(&mut Flow)) {
        if let Some(flow) = self.end_mut(node, conn).and_then(|end| end.flow.as_mut()) {
            change(flow);
        }
    }

    fn send(&mut self, now: u64, wire: u64, from: usize, packet: Packet) {
        let delay = match self.rng.below(100) {
            0..90 => self.rng.between(30_000, 500_000),
            90..99 => self.rng.between(500_000, 20 * MS),
            _ => self.rng.between(20 * MS, 400 * MS),
        };
        let Some(wire) = self.wires.get_mut(&wire) else {
            return;
        };
        let direction = (wire.ends[from].node, wire.ends[1 - from].node);
        let is_down = self.failed_links.contains(&direction);
        let bytes = if let Packet::Bytes(data) = &packet { data.len() } else { 0 };
        let delay = self
            .topology
            .as_mut()
            .map_or(delay, |it| it.delay(now, direction, bytes, &mut self.rng));
        let delay = delay + self.slow.get(&direction).copied().unwrap_or(0);
        let receives = wire.ends[1 - from].receives();
        let packets = &mut wire.ends[1 - from].packets;
        let last = packets.back().map_or(0, |(at, _)| *at);
        let at = if is_down {
            u64::MAX
        } else {
            (now + delay)
                .max(last)
                .max(self.held_until.get(&direction.1).copied().unwrap_or(0))
        };
        if packets.is_empty()
            && !is_down
            && receives
            && let Some(first) = self.first_arrival.get_mut()
        {
            *first = Some(first.map_or(at, |first| first.min(at)));
        }
        packets.push_back((at, packet));
    }

    pub(super) fn send_from_client(&mut self, now: u64, wire: u64, bytes: Vec<u8>) {
        self.send(now, wire, 0, Packet::Bytes(bytes));
    }

    /// Drops the packets that a client has sent and its node has not received.
    pub(super) fn lose_from_client(&mut self, wire: u64) {
        if let Some(wire) = self.wires.get_mut(&wire) {
            wire.ends[1].packets.clear();
            self.first_arrival.take();
        }
    }

    pub(super) fn close_from_client(&mut self, now: u64, wire: u64) {
        self.send(now, wire, 0, Packet::Close);
        self.forget(wire, 0);
    }

    /// The open connections of a node.
    pub(super) fn conns_of(&self, node: NodeId) -> impl Iterator<Item = ConnId> {
        let ends = self.wires.values().flat_map(|wire| &wire.ends);
        ends.filter_map(move |end| match end.owner {
            Owner::Shard(conn) if end.node == node => Some(conn),
            _ => None,
        })
    }

    /// Closes the connections of a crashed process. The peers notice unless their link is down.
    pub(super) fn host_died(&mut self, now: u64, node: NodeId) {
        self.held_until.remove(&node);
        let of_node = |(id, wire): (&u64, &Wire)| {
            let side = wire.ends.iter().position(|end| end.node == node)?;
            Some((*id, side))
        };
        let sides: Vec<(u64, usize)> = self.wires.iter().filter_map(of_node).collect();
        for (id, side) in sides {
            self.send(now, id, side, Packet::Close);
            self.forget(id, side);
        }
    }

    /// Closes one end, and removes the connection once both are closed.
    fn forget(&mut self, id: u64, side: usize) {
        let Some(wire) = self.wires.get_mut(&id) else {
            return;
        };
        let end = &mut wire.ends[side];
        if let Owner::Shard(conn) = end.owner {
            self.by_conn.remove(&(end.node, conn));
        }
        self.first_arrival.take();
        end.owner = Owner::Closed;
        end.packets.clear();
        if wire.ends.iter().all(|end| end.owner == Owner::Closed) {
            self.wires.remove(&id);
        }
    }

    /// Takes the next packet that is due.
    fn arrived(&mut self, now: u64) -> Option<(u64, usize, Packet)> {
        self.next_at().filter(|at| *at <= now)?;
        let due = |end: &End| end.receives() && end.packets.front().is_some_and(|(at, _)| *at <= now);
        let (id, side) = self
            .wires
            .iter()
            .find_map(|(id, wire)| Some((*id, wire.ends.iter().position(due)?)))?;
        let packet = self.wires.get_mut(&id)?.ends[side].next_packet()?;
        self.first_arrival.take();
        Some((id, side, packet))
    }
}

impl Cluster {
    /// Delivers all due packets to shards and clients.
    pub(super) fn deliver(&mut self) -> Result<(), Violation> {
        while let Some((id, side, packet)) = self.network.arrived(self.now) {
            let Some(wire) = self.network.wires.get(&id) else {
                continue;
            };
            let (node, owner) = (wire.ends[side].node, wire.ends[side].owner);
            self.network.between_nodes += u64::from(wire.ends[1 - side].node != CLIENTS && node != CLIENTS);
            match (owner, packet) {
                (Owner::Shard(conn), Packet::Bytes(data)) => self.receive(node, conn, (id, side), &data),
                (Owner::Shard(conn), Packet::Close) => {
                    self.network.forget(id, side);
                    self.step_net(node, conn, NetEvent::Closed { conn });
                }
                (Owner::Client, Packet::Bytes(data)) => self.on_arrival((id, Some(data)))?,
                (Owner::Client, Packet::Close) => {
                    self.network.forget(id, side);
                    self.on_arrival((id, None))?;
                }
                (Owner::Closed | Owner::Waiting, _) => {}
            }
        }
        Ok(())
    }

    fn receive(&mut self, node: NodeId, conn: ConnId, (id, side): (u64, usize), mut data: &[u8]) {
        let wire = self.network.wires.get_mut(&id);
        let fill = wire.and_then(|wire| wire.ends[side].fill.take());
        if let Some((mut buf, left)) = fill {
            let (ours, rest) = data.split_at(data.len().min(left));
            buf.append(ours);
            data = rest;
            if left == ours.len() {
                self.step_net(node, conn, NetEvent::Filled { conn, buf });
            } else if let Some(wire) = self.network.wires.get_mut(&id) {
                wire.ends[side].fill = Some((buf, left - ours.len()));
            }
        }
        if !data.is_empty() {
            self.step_net(node, conn, NetEvent::Received { conn, data });
        }
    }

    pub(super) fn on_net_op(&mut self, node: NodeId, shard: ShardId, op: NetOp) {
        let now = self.now;
        let find = |network: &Network, conn: ConnId| network.by_conn.get(&(node, conn)).copied();
        match op {
            NetOp::Send { conn, bufs } => {
                let Some((id, side)) = find(&self.network, conn) else {
                    return;
                };
                let data = bufs.iter().map(|buf| &buf[..]).collect::<Vec<_>>().concat();
                let bytes = data.len();
                self.network.send(now, id, side, Packet::Bytes(data));
                self.step_net(node, conn, NetEvent::Sent { conn, bytes });
            }
            NetOp::Close { conn, .. } => {
                let Some((id, side)) = find(&self.network, conn) else {
                    return;
                };
                self.network.send(now, id, side, Packet::Close);
                self.network.forget(id, side);
                self.step_net(node, conn, NetEvent::Closed { conn });
            }
            NetOp::Fill { conn, buf, len } => {
                if let Some(end) = self.network.end_mut(node, conn) {
                    end.fill = Some((buf, len));
                }
            }
            NetOp::Adopt { socket, tag } => {
                let conn = self.process(node).expect("its shard runs").next_conn(shard);
                let wire = self.network.by_socket.remove(&socket.as_raw_fd());
                let wire = wire.and_then(|(id, side)| Some((id, side, self.network.wires.get_mut(&id)?)));
                let is_there = match wire {
                    Some((id, side, wire)) => {
                        wire.ends[side].owner = Owner::Shard(conn);
                        self.network.first_arrival.take();
                        self.network.by_conn.insert((node, conn), (id, side));
                        true
                    }
                    None => false,
                };
                self.step_net(node, conn, NetEvent::Adopted { conn, tag });
                if !is_there {
                    self.step_net(node, conn, NetEvent::Closed { conn });
                }
            }
            NetOp::Release { conn } => {
                if let Some(socket) = self.network.release(node, conn) {
                    self.step_net(node, conn, NetEvent::Released { conn, socket });
                }
            }
            NetOp::Pause { conn } => self.network.change_flow(node, conn, |it| it.is_paused = true),
            NetOp::Resume { conn } => self.network.change_flow(node, conn, |it| it.is_paused = false),
            NetOp::Ration { conn, bytes } => self.network.change_flow(node, conn, |it| it.ration = bytes),
            NetOp::Probe { conn } => {
                let end = self.network.end_mut(node, conn);
                if let Some(unread) = end.and_then(|it| it.unread_after_hang_up(now)) {
                    self.step_net(node, conn, NetEvent::HungUp { conn, unread });
                }
            }
        }
    }
}
