//! The client's metadata cache: broker addresses, topics and leaders.
//!
//! Each partition keeps the entry with the highest partition epoch, so a stale response never replaces newer metadata.
//! A new topic id under the same name replaces the topic.

use std::collections::{BTreeSet, HashMap};

use ringfence_engine::types::{LeaderEpoch, PartitionId, ShardId, TopicId};
use ringfence_protocol::native::{
    BrokerInfo, CurrentLeader, MetadataResponse, NodeId, PartitionInfo, TopicInfo,
};

use crate::ClientError;

/// A topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: TopicId,
    /// Its number of partitions.
    pub partitions: u32,
}

impl Topic {
    /// Partition `index` of this topic.
    #[must_use]
    pub fn partition(&self, index: u32) -> PartitionId {
        PartitionId {
            topic: self.id,
            index,
        }
    }

    /// Like [`Topic::partition`], but fails if the topic has no such partition.
    pub fn checked_partition(&self, index: u32) -> Result<PartitionId, ClientError> {
        if index < self.partitions {
            Ok(self.partition(index))
        } else {
            Err(ClientError::UnknownPartition {
                topic: self.name.clone(),
                partition: index,
                count: self.partitions,
            })
        }
    }
}

/// A partition's leader, and the shard that owns the partition there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leader {
    /// The broker.
    pub node: NodeId,
    /// Its shard.
    pub shard: ShardId,
    /// Its epoch.
    pub epoch: LeaderEpoch,
}

/// Cached cluster metadata with a version.
#[derive(Debug, Default)]
pub struct Topology {
    version: u64,
    brokers: HashMap<NodeId, BrokerInfo>,
    topics: HashMap<String, TopicId>,
    partitions: HashMap<TopicId, Vec<PartitionInfo>>,
    /// Known topics that the last response lacked. A broker that has just started may not know them yet.
    missing: BTreeSet<String>,
}

impl Topology {
    /// Rises with every metadata response or newer leader hint.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The topic with this name.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<Topic> {
        let id = *self.topics.get(name)?;
        let partitions = self.partitions.get(&id)?.len();
        Some(Topic {
            name: name.to_owned(),
            id,
            partitions: u32::try_from(partitions).unwrap_or(u32::MAX),
        })
    }

    /// Names of the topics that are known, or were.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.topics.keys().chain(&self.missing).cloned().collect()
    }

    /// The leader of a partition.
    #[must_use]
    pub fn leader(&self, partition: PartitionId) -> Option<Leader> {
        let entries = self.partitions.get(&partition.topic)?;
        let entry = entries.iter().find(|entry| entry.index == partition.index)?;
        Some(Leader {
            node: entry.leader?,
            shard: entry.shard,
            epoch: entry.leader_epoch,
        })
    }

    /// The name of a topic, and the numbers of its partitions that `node` leads.
    pub(super) fn led_by(&self, node: NodeId, topic: TopicId) -> Option<(String, Vec<u32>)> {
        let (name, _) = self.topics.iter().find(|(_, id)| **id == topic)?;
        let led = self
            .partitions
            .get(&topic)?
            .iter()
            .filter(|it| it.leader == Some(node));
        Some((name.clone(), led.map(|it| it.index).collect()))
    }

    /// `HOST:PORT` of a broker.
    #[must_use]
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.brokers.get(&node).map(address)
    }

    /// Addresses of all brokers known.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.brokers.values().map(address).collect()
    }

    /// The id and address of each broker.
    pub fn nodes(&self) -> impl Iterator<Item = (u32, String)> {
        self.brokers
            .values()
            .map(|broker| (broker.node.0, address(broker)))
    }

    /// Applies a metadata response. Returns whether any partition is new or has a higher partition epoch.
    pub fn learn(&mut self, response: MetadataResponse) -> bool {
        self.version += 1;
        if !response.brokers.is_empty() {
            self.brokers = response
                .brokers
                .into_iter()
                .map(|broker| (broker.node, broker))
                .collect();
        }
        let mut has_changed = false;
        for topic in response.topics {
            has_changed |= self.learn_topic(topic);
        }
        has_changed
    }

    /// Applies leader hints from a produce or fetch response. Returns whether any was newer than the cache.
    pub fn learn_leaders(&mut self, leaders: Vec<CurrentLeader>) -> bool {
        let mut has_changed = false;
        for now in leaders {
            let entries = self.partitions.get_mut(&now.partition.topic);
            let mut entries = entries.into_iter().flatten();
            let Some(entry) = entries.find(|entry| entry.index == now.partition.index) else {
                continue;
            };
            if entry.partition_epoch >= now.partition_epoch {
                continue;
            }
            has_changed = true;
            entry.error = None;
            entry.leader = Some(now.broker.node);
            entry.leader_epoch = now.epoch;
            entry.partition_epoch = now.partition_epoch;
            entry.shard = now.shard;
            self.brokers.insert(now.broker.node, now.broker);
        }
        self.version += u64::from(has_changed);
        has_changed
    }

    fn learn_topic(&mut self, topic: TopicInfo) -> bool {
        if topic.error.is_some() {
            if let Some(gone) = self.topics.remove(&topic.name) {
                self.partitions.remove(&gone);
                self.missing.insert(topic.name);
            }
            return false;
        }
        self.missing.remove(&topic.name);
        let old = self.topics.insert(topic.name, topic.id);
        if let Some(old) = old.filter(|old| *old != topic.id) {
            self.partitions.remove(&old);
        }
        let known = self.partitions.entry(topic.id).or_default();
        let mut has_changed = false;
        for entry in topic.partitions {
            match known.iter_mut().find(|old| old.index == entry.index) {
                Some(old) if old.partition_epoch > entry.partition_epoch => {}
                Some(old) => {
                    has_changed |= old.partition_epoch < entry.partition_epoch;
                    *old = entry;
                }
                None => {
                    has_changed = true;
                    known.push(entry);
                }
            }
        }
        known.sort_unstable_by_key(|entry| entry.index);
        has_changed
    }
}

fn address(broker: &BrokerInfo) -> String {
    crate::groups::address(&broker.host, broker.port.into())
}

#[cfg(test)]
mod tests {
    use ringfence_protocol::error::WireError;
    use ringfence_protocol::native::ClusterId;

    use super::*;

    fn response(error: Option<WireError>) -> MetadataResponse {
        MetadataResponse {
            cluster: ClusterId::default(),
            controller: None,
            brokers: Vec::new(),
            topics: vec![TopicInfo {
                state: None,
                error,
                name: "orders".to_owned(),
                id: TopicId([1; 16]),
                settings: Vec::new(),
                partitions: Vec::new(),
            }],
        }
    }

    /// A broker that has just started may not know the topic yet. The client must keep requesting it.
    #[test]
    fn a_missing_topic_is_requested_again() {
        let mut topology = Topology::default();
        topology.learn(response(Some(WireError::UnknownTopicOrPartition)));
        assert!(topology.names().is_empty(), "nobody knew it");
        topology.learn(response(None));
        topology.learn(response(Some(WireError::UnknownTopicOrPartition)));
        assert_eq!((topology.topic("orders"), topology.names().len()), (None, 1));
        topology.learn(response(None));
        assert_eq!(
            (topology.topic("orders").is_some(), topology.names().len()),
            (true, 1)
        );
    }

    /// A leader hint applies only if it is newer than the cache.
    #[test]
    fn only_a_later_leader_is_believed() {
        let at = PartitionId {
            topic: TopicId([1; 16]),
            index: 0,
        };
        let broker = |node: u32| BrokerInfo {
            node: NodeId(node),
            generation: 1,
            host: format!("10.0.0.{node}"),
            port: 9192,
            shards: 1,
            rack: String::new(),
            kafka_host: String::new(),
            kafka_port: 0,
        };
        let leads = |node: u32, partition_epoch: u32| CurrentLeader {
            partition: at,
            epoch: LeaderEpoch(partition_epoch),
            partition_epoch,
            shard: ShardId(0),
            broker: broker(node),
        };
        let mut topology = Topology::default();
        assert!(
            !topology.learn_leaders(vec![leads(1, 1)]),
            "of a topic that nobody asked for"
        );
        let mut first = response(None);
        first.topics[0].partitions.push(PartitionInfo {
            error: None,
            index: 0,
            leader: Some(NodeId(1)),
            leader_epoch: LeaderEpoch(4),
            partition_epoch: 4,
            shard: ShardId(0),
            replicas: Vec::new(),
            isr: Vec::new(),
        });
        topology.learn(first);
        let seen = topology.version();
        assert!(!topology.learn_leaders(vec![leads(3, 3), leads(3, 4)]));
        assert_eq!(
            (topology.version(), topology.leader(at).unwrap().node),
            (seen, NodeId(1))
        );
        assert!(topology.learn_leaders(vec![leads(2, 5)]));
        assert!(topology.version() > seen);
        assert_eq!(topology.leader(at).unwrap().node, NodeId(2));
        assert_eq!(topology.address(NodeId(2)).unwrap(), "10.0.0.2:9192");
    }
}
