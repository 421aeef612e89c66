//! Counts partitions per broker and shard, so that new ones go where there are the fewest.
//!
//! A partition's shard follows from its topic id and index, and stored data depends on that. What can be chosen is the
//! broker, and the id of a new topic.

use std::collections::BTreeMap;

use super::topic::Topic;
use crate::{NodeId, PartitionId, ShardId, TopicId};

/// How many partitions a broker may be ahead of another, if that evens out its shards.
const BROKER_SLACK: u32 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
struct BrokerLoad {
    total: u32,
    by_shard: Vec<u32>,
    /// The load of the least loaded shards, and how many have it.
    least: u32,
    least_loaded: usize,
}

impl BrokerLoad {
    fn shard_of(&self, partition: PartitionId) -> usize {
        partition.shard(self.by_shard.len() as u16).0.into()
    }

    /// How far the partition's shard is ahead of the least loaded one.
    fn excess(&self, partition: PartitionId) -> u32 {
        self.by_shard[self.shard_of(partition)] - self.least
    }

    fn add(&mut self, partition: PartitionId) {
        let shard = self.shard_of(partition);
        self.least_loaded -= usize::from(self.by_shard[shard] == self.least);
        self.by_shard[shard] += 1;
        self.total += 1;
        if self.least_loaded == 0 {
            self.least += 1;
            self.least_loaded = self.by_shard.iter().filter(|load| **load == self.least).count();
        }
    }

    fn remove(&mut self, partition: PartitionId) {
        let shard = self.shard_of(partition);
        // A creation that failed is not counted, although it may have been stored.
        if self.by_shard[shard] == 0 {
            return;
        }
        self.by_shard[shard] -= 1;
        self.total -= 1;
        if self.by_shard[shard] < self.least {
            (self.least, self.least_loaded) = (self.by_shard[shard], 0);
        }
        self.least_loaded += usize::from(self.by_shard[shard] == self.least);
    }
}

fn preferred_leaders(topic: &Topic) -> impl Iterator<Item = (NodeId, PartitionId)> {
    let id = topic.id;
    let records = (0u32..).zip(&topic.partitions);
    records.filter_map(move |(index, record)| {
        Some((*record.replicas.first()?, PartitionId { topic: id, index }))
    })
}

/// Partitions per shard of each broker. Other brokers than those it was created with are ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ShardLoad {
    brokers: BTreeMap<NodeId, BrokerLoad>,
}

impl ShardLoad {
    /// No load, on brokers with these ids and shard counts.
    pub(crate) fn new(brokers: impl IntoIterator<Item = (NodeId, u16)>) -> ShardLoad {
        let empty = |(node, shards): (NodeId, u16)| {
            let by_shard = vec![0; shards.max(1).into()];
            (
                node,
                BrokerLoad {
                    total: 0,
                    least: 0,
                    least_loaded: by_shard.len(),
                    by_shard,
                },
            )
        };
        ShardLoad {
            brokers: brokers.into_iter().map(empty).collect(),
        }
    }

    pub(crate) fn add(&mut self, node: NodeId, partition: PartitionId) {
        if let Some(broker) = self.brokers.get_mut(&node) {
            broker.add(partition);
        }
    }

    fn remove(&mut self, node: NodeId, partition: PartitionId) {
        if let Some(broker) = self.brokers.get_mut(&node) {
            broker.remove(partition);
        }
    }

    /// Counts each partition of a topic at its preferred leader.
    pub(crate) fn add_leaders(&mut self, topic: &Topic) {
        preferred_leaders(topic).for_each(|(node, at)| self.add(node, at));
    }

    pub(crate) fn remove_leaders(&mut self, topic: &Topic) {
        preferred_leaders(topic).for_each(|(node, at)| self.remove(node, at));
    }

    /// The candidate on which the partition keeps the load most even; the first of equals.
    pub(crate) fn best_broker(&self, candidates: &[NodeId], partition: PartitionId) -> Option<NodeId> {
        let load = |node: &NodeId| Some((*node, self.brokers.get(node)?));
        let known: Vec<_> = candidates.iter().filter_map(load).collect();
        let limit = known.iter().map(|(_, load)| load.total).min()? + BROKER_SLACK;
        known
            .into_iter()
            .filter(|(_, load)| load.total <= limit)
            .min_by_key(|(_, load)| (load.excess(partition), load.total))
            .map(|(node, _)| node)
    }

    /// Varies a random id until the topic's first partition falls on the least loaded shard of a single node.
    pub(crate) fn topic_id(&self, random: TopicId, node: NodeId) -> TopicId {
        let Some(load) = self.brokers.get(&node) else {
            return random;
        };
        let least = load.by_shard.iter().position(|count| *count == load.least);
        let (shard, shards) = (ShardId(least.unwrap_or(0) as u16), load.by_shard.len() as u16);
        Start { node, shard, shards }.topic_id(random, |_| Some(node))
    }
}

/// Where a new topic's first partition is to be: on this one of a broker's `shards`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Start {
    pub(crate) node: NodeId,
    pub(crate) shard: ShardId,
    pub(crate) shards: u16,
}

impl Start {
    /// Varies a random id until the topic begins here. `first_broker` gives the first partition's broker for an id.
    pub(crate) fn topic_id(
        self,
        random: TopicId,
        first_broker: impl Fn(TopicId) -> Option<NodeId>,
    ) -> TopicId {
        let vary = |suffix: u16| TopicId((u128::from_be_bytes(random.0) ^ u128::from(suffix)).to_be_bytes());
        let fits = |&topic: &TopicId| {
            PartitionId { topic, index: 0 }.shard(self.shards) == self.shard
                && first_broker(topic) == Some(self.node)
                && topic != TopicId::default()
        };
        (0..=u16::MAX).map(vary).find(fits).unwrap_or(random)
    }
}
