//! The brokers that the clients of one listener see.
//!
//! A shard-aware listener presents each shard as a broker, with the id `node + shard * SHARD_ID_STEP` and a port of its
//! own. Every shard still serves every request, so a client with a stale view only pays for a hop.

use ringfence_protocol::kafka::metadata::MetadataBroker;
use ringfence_protocol::native::BrokerInfo;

use super::handler::or_minus_1;
use crate::metadata_cache::{MetadataCache, broker_info};
use crate::settings::shard_aware::SHARD_ID_STEP;
use crate::{NodeId, PartitionId, ShardId};

#[derive(Clone, Copy)]
pub(super) struct BrokerView<'a> {
    metadata: &'a MetadataCache,
    listener: u16,
    /// The shard that has the connection.
    shard: ShardId,
}

fn shard_id(node: NodeId, shard: ShardId) -> i32 {
    or_minus_1(
        node.0
            .checked_add(u32::from(shard.0).saturating_mul(SHARD_ID_STEP)),
    )
}

impl<'a> BrokerView<'a> {
    pub(super) fn new(metadata: &'a MetadataCache, listener: u16, shard: ShardId) -> BrokerView<'a> {
        BrokerView {
            metadata,
            listener,
            shard,
        }
    }

    /// The brokers that clients can dial.
    pub(super) fn brokers(self) -> Vec<MetadataBroker> {
        let own = self
            .metadata
            .brokers()
            .is_empty()
            .then(|| broker_info(self.metadata.node()));
        let real = own.iter().chain(self.metadata.brokers().values());
        real.flat_map(|broker| self.present(broker)).collect()
    }

    /// The brokers that are registered but down.
    pub(super) fn fenced_brokers(self) -> Vec<MetadataBroker> {
        let fenced = self.metadata.fenced_brokers().iter();
        fenced.flat_map(|broker| self.present(broker)).collect()
    }

    pub(super) fn present(self, broker: &BrokerInfo) -> Vec<MetadataBroker> {
        let Some((host, port)) = self.metadata.endpoint(broker, self.listener) else {
            return Vec::new();
        };
        let ports = self
            .shard_ports(broker.node)
            .unwrap_or(std::slice::from_ref(&port));
        let entry = |(shard, port): (u16, &u16)| MetadataBroker {
            node: shard_id(broker.node, ShardId(shard)),
            host: host.to_owned(),
            port: (*port).into(),
            rack: (!broker.rack.is_empty()).then(|| broker.rack.clone()),
        };
        (0..).zip(ports).map(entry).collect()
    }

    fn shard_ports(self, node: NodeId) -> Option<&'a [u16]> {
        self.metadata.shard_ports(node, self.listener)
    }

    /// The shard that the client takes for a broker of its own, on a shard-aware listener.
    pub(super) fn presented_shard(self) -> Option<ShardId> {
        self.shard_ports(self.metadata.node().node).map(|_| self.shard)
    }

    /// The id of a node's replica of a partition.
    pub(super) fn replica(self, node: NodeId, at: PartitionId) -> i32 {
        let shard = self.shard_ports(node).map(|ports| at.shard(ports.len() as u16));
        shard_id(node, shard.unwrap_or(ShardId(0)))
    }

    pub(super) fn replicas(self, nodes: &[NodeId], at: PartitionId) -> Vec<i32> {
        nodes.iter().map(|node| self.replica(*node, at)).collect()
    }

    /// Returns the node if clients can connect to it. Responses name no other as leader or controller, because some
    /// clients would retry forever.
    pub(super) fn reachable(self, node: NodeId) -> Option<NodeId> {
        let serves = match self.metadata.brokers().get(&node) {
            Some(broker) => self.metadata.endpoint(broker, self.listener).is_some(),
            None => self.metadata.brokers().is_empty() && node == self.metadata.node().node,
        };
        serves.then_some(node)
    }

    /// The id of a partition's leader, if it has the log and clients can connect to it.
    pub(super) fn leader(self, leader: Option<NodeId>, at: PartitionId) -> Option<i32> {
        let own = self.metadata.node();
        let leader = leader.filter(|node| *node != own.node || !own.lacks_drive_of(at))?;
        Some(self.replica(self.reachable(leader)?, at))
    }

    /// The id of the controller, which is that of its first shard.
    pub(super) fn controller(self) -> i32 {
        or_minus_1(self.reachable(self.metadata.controller()).map(|it| it.0))
    }

    /// The node that a client means by an id. Other ids are returned unchanged.
    pub(super) fn node_of(self, id: i32) -> i32 {
        let (node, shard) = (
            id.cast_unsigned() % SHARD_ID_STEP,
            id.cast_unsigned() / SHARD_ID_STEP,
        );
        match self.shard_ports(NodeId(node)) {
            Some(ports) if id >= 0 && (shard as usize) < ports.len() => node.cast_signed(),
            _ => id,
        }
    }

    /// Whether an id names this node, or any of its shards.
    pub(super) fn is_this_node(self, id: i32) -> bool {
        self.node_of(id).cast_unsigned() == self.metadata.node().node.0
    }

    /// The partitions of a topic that the broker leads to which the client has connected. Those that a failed drive
    /// has stopped are left out, as when their broker is down, so that they do not fail a listing of the rest.
    pub(super) fn led_partitions(self, name: &str) -> impl Iterator<Item = PartitionId> {
        let me = Some(self.metadata.node().node);
        let led = self.metadata.named(name).into_iter().flat_map(move |topic| {
            let led = (0..)
                .zip(&topic.partitions)
                .filter(move |(_, record)| record.leader == me);
            led.map(|(index, _)| PartitionId {
                topic: topic.id,
                index,
            })
        });
        let node = self.metadata.node();
        led.filter(move |at| self.hosts(*at) && !node.space.has_shard_failed(at.shard(node.shards)))
    }

    /// Whether this node's replica of a partition belongs to the broker that the client has connected to. Clients send
    /// ListGroups and DescribeLogDirs to every broker, and expect each item once.
    pub(super) fn hosts(self, at: PartitionId) -> bool {
        let ports = self.shard_ports(self.metadata.node().node);
        ports.is_none_or(|ports| at.shard(ports.len() as u16) == self.shard)
    }
}
