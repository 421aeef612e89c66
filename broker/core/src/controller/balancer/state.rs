//! The committed metadata, as the balancer reads it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ringfence_protocol::drives::Drives;

use crate::controller::StoredTopic;
use crate::controller::brokers::{BrokerState, Brokers};
use crate::controller::elections::rules::target_of;
use crate::controller::planner::{self, Availability, Healing, Layout, Outage, Scope};
use crate::metadata::records::PartitionRecord;
use crate::{NodeId, PartitionId, TopicId};

#[derive(Clone, Copy)]
pub(in crate::controller) struct ClusterState<'a> {
    pub(in crate::controller) topics: &'a BTreeMap<TopicId, StoredTopic>,
    pub(in crate::controller) brokers: &'a Brokers,
}

#[derive(Clone, Copy)]
pub(super) struct Partition<'a> {
    topic: &'a str,
    pub(super) at: PartitionId,
    pub(super) record: &'a PartitionRecord,
}

impl Partition<'_> {
    pub(super) fn target(self) -> Vec<NodeId> {
        target_of(self.record)
    }

    pub(super) fn is_moving(self) -> bool {
        !self.record.adding.is_empty() || !self.record.removing.is_empty()
    }

    pub(super) fn preferred_leader(self) -> Option<NodeId> {
        self.record.replicas.first().copied()
    }
}

impl fmt::Display for Partition<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} partition {}", self.topic, self.at.index)
    }
}

impl<'a> ClusterState<'a> {
    pub(super) fn partitions(self) -> impl Iterator<Item = Partition<'a>> {
        self.topics.values().flat_map(|StoredTopic { topic, .. }| {
            (0..).zip(&topic.partitions).map(|(index, record)| Partition {
                topic: &topic.name,
                at: PartitionId {
                    topic: topic.id,
                    index,
                },
                record,
            })
        })
    }

    pub(super) fn partition(self, at: PartitionId) -> Option<Partition<'a>> {
        let topic = &self.topics.get(&at.topic)?.topic;
        Some(Partition {
            topic: &topic.name,
            at,
            record: topic.partitions.get(at.index as usize)?,
        })
    }

    pub(super) fn rack(self, node: NodeId) -> &'a str {
        self.brokers.get(node).map_or("", |broker| &broker.info.rack)
    }

    pub(super) fn is_live(self, node: NodeId) -> bool {
        self.brokers
            .get(node)
            .is_some_and(|broker| broker.state == BrokerState::Live)
    }

    pub(super) fn takes_replicas(self, node: NodeId) -> bool {
        self.brokers.availability(node).takes_replicas()
    }

    pub(super) fn takes(self, node: NodeId, at: PartitionId) -> bool {
        self.brokers.availability(node).takes(at)
    }

    /// The failed drives of a live broker.
    pub(super) fn failed_drives(self, node: NodeId) -> Drives {
        let live = self.brokers.get(node).filter(|_| self.is_live(node));
        live.map_or(Drives::NONE, |broker| broker.failed_drives())
    }

    pub(super) fn healing(self, brokers: &[planner::Broker], partition: Partition<'_>) -> Healing {
        let works = |leader| self.brokers.is_replica_online(leader, partition.at);
        Healing::of(
            brokers,
            partition.at,
            &partition.target(),
            partition.record.leader.is_some_and(works),
        )
    }

    /// Whether a partition is gaining the replicas that its topic lacked for want of brokers.
    pub(super) fn is_growing(self, partition: Partition<'_>) -> bool {
        let has_goal = |it: &StoredTopic| it.topic.state.goal.is_some_and(|goal| goal.replicas > 0);
        partition.record.removing.is_empty() && self.topics.get(&partition.at.topic).is_some_and(has_goal)
    }

    /// Whether a move is copying records, as opposed to waiting for a broker or a drive.
    pub(super) fn is_copying(self, Partition { record, at, .. }: Partition<'_>) -> bool {
        let mut behind = record
            .replicas
            .iter()
            .filter(|it| !record.isr.contains(it) && !record.removing.contains(it));
        record.leader.is_some() && behind.any(|node| self.brokers.may_serve(*node, at))
    }

    pub(super) fn check_registered(self, node: NodeId) -> Result<(), String> {
        if self.brokers.is_registered(node) {
            Ok(())
        } else {
            Err(format!(
                "broker {node} is not in the cluster; `ringfence cluster status` lists those that are"
            ))
        }
    }

    /// A move ends when all its replicas are in sync, so it needs their brokers.
    pub(super) fn check_holders_live(self, leaving: &BTreeSet<NodeId>) -> Result<(), String> {
        let mut down = self
            .brokers
            .nodes()
            .filter(|node| !self.is_live(*node) && !leaving.contains(node));
        match down.find(|node| self.partitions().any(|it| it.record.replicas.contains(node))) {
            Some(node) => Err(format!(
                "broker {node} has replicas and is down; start it, or decommission it"
            )),
            None => Ok(()),
        }
    }

    /// `is_dead` tells whether a broker's failed drive loses its replicas.
    pub(super) fn planner_brokers(
        self,
        leaving: &BTreeSet<NodeId>,
        is_dead: impl Fn(NodeId, u16) -> bool,
    ) -> Vec<planner::Broker> {
        let outage = |node| {
            let failed = self.failed_drives(node);
            Outage {
                failed,
                dead: failed.filter(|drive| is_dead(node, drive)),
            }
        };
        let broker = |node| planner::Broker {
            node,
            rack: self.rack(node).to_owned(),
            shards: self.brokers.get(node).map_or(1, |broker| broker.info.shards),
            availability: if leaving.contains(&node) {
                Availability::Leaving
            } else {
                self.brokers.availability(node)
            },
            outage: outage(node),
        };
        self.brokers.nodes().map(broker).collect()
    }

    /// The planner's input, without sizes.
    pub(super) fn layout(
        self,
        brokers: Vec<planner::Broker>,
        leaving: &BTreeSet<NodeId>,
        scope: Scope,
    ) -> Layout {
        let partition = |partition: Partition<'_>| {
            let replicas = partition.target();
            let healing = self.healing(&brokers, partition);
            let must_move = healing == Healing::Due || replicas.iter().any(|node| leaving.contains(node));
            let may_move = healing == Healing::Unneeded && !partition.is_moving();
            planner::Partition {
                id: partition.at,
                factor: replicas.len(),
                replicas,
                bytes: 0,
                is_movable: partition.record.leader.is_some() && (must_move || may_move),
            }
        };
        Layout {
            partitions: self.partitions().map(partition).collect(),
            brokers,
            scope,
        }
    }
}
