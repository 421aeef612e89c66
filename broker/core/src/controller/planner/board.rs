//! A plan in the making. Brokers, topics and partitions are named by their position.

use std::collections::BTreeMap;

use ringfence_protocol::drives::Drives;
use smallvec::SmallVec;

use super::shards::Planned;
use super::{Availability, Layout, Partition};
use crate::NodeId;

/// 2^32 divided by the golden ratio.
const GOLDEN: u32 = 0x9e37_79b9;

pub(super) type Replicas = SmallVec<usize, 4>;

/// Whether a step may add to the copies of the plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Copying {
    NoMore,
    Allowed,
}

#[derive(Debug)]
pub(super) struct Load {
    node: NodeId,
    rack: usize,
    shards: u16,
    pub(super) availability: Availability,
    dead_drives: Drives,
    pub(super) replicas: usize,
    pub(super) by_topic: Vec<u32>,
    pub(super) bytes: u64,
    /// Every partition that it has had.
    pub(super) history: Vec<usize>,
}

#[derive(Debug)]
pub(super) struct Board<'a> {
    partitions: &'a [Partition],
    brokers: Vec<Load>,
    replicas: Vec<Replicas>,
    order: Vec<usize>,
    topic_of: Vec<usize>,
    /// The partitions of each topic, in the order of [`Board::movable`].
    topics: Vec<Vec<usize>>,
}

impl<'a> Board<'a> {
    pub(super) fn new(layout: &'a Layout) -> Board<'a> {
        let topics = || layout.partitions.chunk_by(|a, b| a.id.topic == b.id.topic);
        let mut board = Board {
            topic_of: (0..)
                .zip(topics())
                .flat_map(|(topic, all)| all.iter().map(move |_| topic))
                .collect(),
            topics: topics().map(|_| Vec::new()).collect(),
            partitions: &layout.partitions,
            brokers: Vec::new(),
            replicas: vec![Replicas::new(); layout.partitions.len()],
            order: (0..layout.partitions.len()).collect(),
        };
        board
            .order
            .sort_unstable_by_key(|at| (*at as u32).wrapping_mul(GOLDEN));
        let (mut positions, mut racks) = (BTreeMap::new(), BTreeMap::new());
        for (position, broker) in layout.brokers.iter().enumerate() {
            let rack = *racks.entry(&broker.rack).or_insert(position);
            positions.insert(
                broker.node,
                board.add_broker((broker.node, broker.shards), rack, broker.availability),
            );
            board.brokers[position].dead_drives = broker.outage.dead;
        }
        for at in board.order.clone() {
            board.topics[board.topic_of[at]].push(at);
            for node in &layout.partitions[at].replicas {
                let unlisted = || board.add_broker((*node, 1), usize::MAX, Availability::Leaving);
                let broker = *positions.entry(*node).or_insert_with(unlisted);
                board.add(at, broker);
            }
        }
        board.order.retain(|at| layout.partitions[*at].is_movable);
        board
    }

    fn add_broker(
        &mut self,
        (node, shards): (NodeId, u16),
        rack: usize,
        availability: Availability,
    ) -> usize {
        self.brokers.push(Load {
            node,
            rack,
            shards,
            availability,
            dead_drives: Drives::NONE,
            replicas: 0,
            by_topic: vec![0; self.topics.len()],
            bytes: 0,
            history: Vec::new(),
        });
        self.brokers.len() - 1
    }

    pub(super) fn broker(&self, broker: usize) -> &Load {
        &self.brokers[broker]
    }

    pub(super) fn broker_count(&self) -> usize {
        self.brokers.len()
    }

    /// The brokers that take replicas.
    pub(super) fn open(&self) -> impl Iterator<Item = usize> {
        (0..self.brokers.len()).filter(|broker| self.brokers[*broker].availability.takes_replicas())
    }

    /// Whether a broker has to give up its replica of the partition.
    pub(super) fn is_leaving(&self, at: usize, broker: usize) -> bool {
        let load = &self.brokers[broker];
        load.availability == Availability::Leaving || load.dead_drives.holds(self.partitions[at].id)
    }

    /// A broker's share shrinks with its working drives. Otherwise they would get the load of the others too.
    fn is_within_share(&self, from: usize, to: usize) -> bool {
        let Availability::Impaired(excluded) = self.brokers[to].availability else {
            return true;
        };
        let all = usize::from(excluded.bits().0);
        let working = all - excluded.numbers().count();
        (self.brokers[to].replicas + 1) * all < self.brokers[from].replicas * working
    }

    pub(super) fn partition(&self, at: usize) -> &'a Partition {
        &self.partitions[at]
    }

    /// The movable partitions, in an order in which every stretch samples all topics evenly.
    pub(super) fn movable(&self) -> Vec<usize> {
        self.order.clone()
    }

    pub(super) fn replicas(&self, at: usize) -> &Replicas {
        &self.replicas[at]
    }

    pub(super) fn topic_count(&self) -> usize {
        self.topics.len()
    }

    pub(super) fn topic_of(&self, at: usize) -> usize {
        self.topic_of[at]
    }

    /// All partitions of a topic, movable or not.
    pub(super) fn topic(&self, topic: usize) -> &[usize] {
        &self.topics[topic]
    }

    /// A broker's replicas of the partition's topic.
    pub(super) fn alike(&self, at: usize, broker: usize) -> u32 {
        self.brokers[broker].by_topic[self.topic_of[at]]
    }

    pub(super) fn shard_count(&self, broker: usize) -> u16 {
        self.brokers[broker].shards
    }

    /// The staying replicas of a partition in a broker's rack, apart from the one on `except`.
    pub(super) fn in_rack(&self, at: usize, broker: usize, except: Option<usize>) -> usize {
        let counts = |other: usize| {
            self.brokers[other].rack == self.brokers[broker].rack
                && Some(other) != except
                && !self.is_leaving(at, other)
        };
        self.replicas[at].iter().filter(|other| counts(**other)).count()
    }

    /// Whether a replica can move without crowding a rack.
    pub(super) fn may_shift(&self, at: usize, from: usize, to: usize) -> bool {
        let replicas = &self.replicas[at];
        replicas.contains(&from)
            && !replicas.contains(&to)
            && self.in_rack(at, to, Some(from)) <= self.in_rack(at, from, Some(from))
            && self.partitions[at].is_movable
            && self.is_within_share(from, to)
            && !self.brokers[to].availability.excludes(self.partitions[at].id)
            && !self.brokers[to].availability.is_last_resort(replicas.len())
    }

    fn needs_copy(&self, at: usize, broker: usize) -> bool {
        !self.partitions[at].replicas.contains(&self.brokers[broker].node)
    }

    pub(super) fn has_copy(&self, at: usize) -> bool {
        self.replicas[at]
            .iter()
            .any(|broker| self.needs_copy(at, *broker))
    }

    /// The copies that a shift adds to the plan: 1, 0 or -1.
    pub(super) fn cost(&self, at: usize, from: usize, to: usize) -> i8 {
        i8::from(self.needs_copy(at, to)) - i8::from(self.needs_copy(at, from))
    }

    pub(super) fn add(&mut self, at: usize, broker: usize) {
        self.replicas[at].push(broker);
        let load = &mut self.brokers[broker];
        load.replicas += 1;
        load.by_topic[self.topic_of[at]] += 1;
        load.bytes += self.partitions[at].bytes;
        load.history.push(at);
    }

    pub(super) fn remove(&mut self, at: usize, broker: usize) {
        self.replicas[at].retain(|other| *other != broker);
        let load = &mut self.brokers[broker];
        load.replicas -= 1;
        load.by_topic[self.topic_of[at]] -= 1;
        load.bytes -= self.partitions[at].bytes;
    }

    /// Replaces a replica, in its position.
    pub(super) fn shift(&mut self, at: usize, from: usize, to: usize) {
        let position = self.position(at, from);
        self.remove(at, from);
        self.add(at, to);
        self.replicas[at][position..].rotate_right(1);
    }

    pub(super) fn prefer(&mut self, at: usize, broker: usize) {
        let position = self.position(at, broker);
        self.replicas[at][..=position].rotate_right(1);
    }

    fn position(&self, at: usize, broker: usize) -> usize {
        let position = self.replicas[at].iter().position(|other| *other == broker);
        position.expect("the caller names a replica of the partition")
    }

    pub(super) fn into_planned(self) -> Vec<Planned> {
        let planned = |(partition, replicas): (&Partition, &Replicas)| Planned {
            partition: partition.id,
            current: partition.replicas.clone(),
            replicas: replicas.iter().map(|broker| self.brokers[*broker].node).collect(),
        };
        self.partitions.iter().zip(&self.replicas).map(planned).collect()
    }
}
