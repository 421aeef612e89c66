//! What a real network adds to the simulated links: distance, bandwidth with queues, packet loss and names.

use std::collections::BTreeMap;

use ringfence_engine::io::rng::Rng;
use ringfence_protocol::native::NodeId;

use super::network::CLIENTS;
use super::{MS, SECOND};

/// TCP's first retransmission, which doubles with each further loss.
const RETRANSMISSION_NS: u64 = 200 * MS;
const NEARBY_NS: u64 = 25_000;

/// The port of one node. Packets in both directions share its queue.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Port {
    pub(super) zone: u8,
    pub(super) bytes_per_second: Option<u64>,
    /// Of the packets that it sends.
    pub(super) loss_percent: u64,
    /// Until then the node's name leads nowhere.
    pub(super) named_at: u64,
    /// How long a lookup of that name takes.
    pub(super) lookup_ns: u64,
    /// When its queue is empty.
    pub(super) idle_at: u64,
}

impl Port {
    /// Returns when the packet has passed.
    fn carry(&mut self, now: u64, bytes: usize) -> u64 {
        let duration = self
            .bytes_per_second
            .map_or(0, |rate| bytes as u64 * SECOND / rate);
        self.idle_at = self.idle_at.max(now) + duration;
        self.idle_at
    }
}

#[derive(Debug, Default)]
pub(super) struct Topology {
    ports: BTreeMap<NodeId, Port>,
    /// One way between two zones.
    distance_ns: u64,
    is_exact: bool,
}

impl Topology {
    /// `zones` has a letter for each node.
    pub(super) fn new(zones: &str, round_trip_ns: u64) -> Topology {
        let ports = zones.bytes().map(|zone| Port {
            zone,
            ..Port::default()
        });
        Topology {
            ports: (1..).map(NodeId).zip(ports).collect(),
            distance_ns: round_trip_ns / 2,
            is_exact: false,
        }
    }

    /// Removes jitter and loss, and puts the clients next to every broker.
    pub(super) fn exact(self) -> Topology {
        Topology {
            is_exact: true,
            ..self
        }
    }

    pub(super) fn port(&mut self, node: NodeId) -> &mut Port {
        self.ports.entry(node).or_default()
    }

    /// How long a packet takes.
    pub(super) fn delay(
        &mut self,
        now: u64,
        (from, to): (NodeId, NodeId),
        bytes: usize,
        rng: &mut Rng,
    ) -> u64 {
        let queued = self
            .port(from)
            .carry(now, bytes)
            .max(self.port(to).carry(now, bytes))
            - now;
        let distance = if self.port(from).zone == self.port(to).zone { 0 } else { self.distance_ns };
        if self.is_exact {
            return queued + if from == CLIENTS || to == CLIENTS { NEARBY_NS } else { distance };
        }
        let loss = self.port(from).loss_percent;
        let retransmissions = (0..3)
            .take_while(|_| rng.below(100) < loss)
            .map(|it| RETRANSMISSION_NS << it)
            .sum::<u64>();
        queued + distance + retransmissions + rng.between(30_000, 500_000 + distance / 10)
    }
}
