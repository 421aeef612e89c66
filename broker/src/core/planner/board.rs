//! A plan in the making. Brokers and partitions are named by their position.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::{Availability, Layout, Move, Partition};

/// 2^32 divided by the golden ratio.
const GOLDEN: u32 = 0x9e37_79b9;

pub(super) type Replicas = SmallVec<[usize; 4]>;

/// Whether a step may add to the copies of the plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Copying {
    NoMore,
    Allowed,
}

#[derive(Debug)]
pub(super) struct Load {
    node: u32,
    rack: usize,
    pub(super) availability: Availability,
    pub(super) replicas: usize,
    pub(super) bytes: u64,
    /// Every partition that it has had. Only grows, so that a search can resume.
    pub(super) history: Vec<usize>,
}

#[derive(Debug)]
pub(super) struct Board<'a> {
    partitions: &'a [Partition],
    brokers: Vec<Load>,
    replicas: Vec<Replicas>,
    order: Vec<usize>,
}

impl<'a> Board<'a> {
    pub(super) fn new(layout: &'a Layout) -> Board<'a> {
        let mut board = Board {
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
                board.add_broker(broker.node, rack, broker.availability),
            );
        }
        for at in board.order.clone() {
            for node in &layout.partitions[at].replicas {
                let unlisted = || board.add_broker(*node, usize::MAX, Availability::Leaving);
                let broker = *positions.entry(*node).or_insert_with(unlisted);
                board.add(at, broker);
            }
        }
        board.order.retain(|at| layout.partitions[*at].is_movable);
        board
    }

    fn add_broker(&mut self, node: u32, rack: usize, availability: Availability) -> usize {
        self.brokers.push(Load {
            node,
            rack,
            availability,
            replicas: 0,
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
        (0..self.brokers.len()).filter(|broker| self.brokers[*broker].availability == Availability::Open)
    }

    pub(super) fn is_leaving(&self, broker: usize) -> bool {
        self.brokers[broker].availability == Availability::Leaving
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

    pub(super) fn leaders(&self) -> impl Iterator<Item = usize> {
        self.replicas
            .iter()
            .filter_map(|replicas| replicas.first().copied())
    }

    /// The staying replicas of a partition in a broker's rack, apart from the one on `except`.
    pub(super) fn in_rack(&self, at: usize, broker: usize, except: Option<usize>) -> usize {
        let counts = |other: usize| {
            self.brokers[other].rack == self.brokers[broker].rack
                && Some(other) != except
                && !self.is_leaving(other)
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
        load.bytes += self.partitions[at].bytes;
        load.history.push(at);
    }

    pub(super) fn remove(&mut self, at: usize, broker: usize) {
        self.replicas[at].retain(|other| *other != broker);
        let load = &mut self.brokers[broker];
        load.replicas -= 1;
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

    pub(super) fn into_moves(self) -> Vec<Move> {
        let moves = self
            .partitions
            .iter()
            .zip(&self.replicas)
            .filter_map(|(partition, replicas)| {
                let to: Vec<u32> = replicas.iter().map(|broker| self.brokers[*broker].node).collect();
                (to != partition.replicas).then(|| Move {
                    partition: partition.id,
                    from: partition.replicas.clone(),
                    to,
                    bytes: partition.bytes,
                })
            });
        moves.collect()
    }
}
