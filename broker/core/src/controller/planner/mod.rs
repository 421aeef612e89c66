//! Plans where replicas belong: a pure function of brokers and partitions.
//!
//! In order of priority, a plan empties leaving brokers and dead drives, keeps a partition's replicas on different racks, and evens out
//! the replicas of each topic and of all. The preferred leaders follow likewise, and then each topic's leaders by shard.
//! Bytes are evened out as far as that leaves room. Only copying costs anything, so each step first revises the copies
//! that earlier steps chose.

mod board;
mod bytes;
mod leaders;
mod outage;
mod replicas;
pub mod shards;
#[cfg(test)]
mod tests;

use ringfence_protocol::drives::Drives;
use ringfence_protocol::native::balance::BrokerStatus;

use board::{Board, Copying};
pub use outage::{Healing, Outage};
use shards::{Planned, Shards};

use crate::{NodeId, PartitionId, ShardId};

/// What a broker may be given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Availability {
    Open,
    /// Like `Open`, but it is to lead nothing for now.
    Drained,
    /// Like `Open`, except for the partitions of these drives, which are full or have failed.
    Impaired(Drives),
    /// Gets no further replica: it is down, or its disk is full.
    Closed,
    /// Loses all its replicas.
    Leaving,
}

impl Availability {
    pub(crate) fn of(is_leaving: bool, can_write: bool, is_drained: bool) -> Availability {
        match (is_leaving, can_write, is_drained) {
            (true, ..) => Availability::Leaving,
            (false, false, _) => Availability::Closed,
            (false, true, true) => Availability::Drained,
            (false, true, false) => Availability::Open,
        }
    }

    pub(crate) fn takes_replicas(self) -> bool {
        matches!(
            self,
            Availability::Open | Availability::Drained | Availability::Impaired(_)
        )
    }

    pub fn takes(self, at: PartitionId) -> bool {
        self.takes_replicas() && !self.excludes(at)
    }

    /// What is left while these drives take no writes.
    pub(crate) fn without(self, drives: Drives) -> Availability {
        match self {
            _ if drives.is_empty() => self,
            Availability::Leaving => self,
            Availability::Open if !drives.is_all() => Availability::Impaired(drives),
            _ => Availability::Closed,
        }
    }

    /// Whether the partition's drive takes no writes, although others of the broker do.
    pub fn excludes(self, at: PartitionId) -> bool {
        matches!(self, Availability::Impaired(drives) if drives.holds(at))
    }

    /// Whether any other broker is better for a partition with `factor` replicas, because this one would have to lead it.
    pub(crate) fn is_last_resort(self, factor: usize) -> bool {
        self == Availability::Drained && factor == 1
    }
}

#[derive(Debug, Clone)]
pub struct Broker {
    pub node: NodeId,
    pub rack: String,
    pub shards: u16,
    pub availability: Availability,
    pub outage: Outage,
}

impl Broker {
    /// As a plan that an operator asks for sees it: such a plan does not wait for failed drives.
    pub fn of_status(status: &BrokerStatus, shards: u16) -> Broker {
        let drives = |numbers: &[u16]| Drives::of_shards(status.drives, numbers.iter().copied().map(ShardId));
        let failed = drives(&status.failed_drives);
        let availability = Availability::of(status.decommissioning, status.takes_replicas, status.drained);
        Broker {
            node: status.node,
            rack: status.rack.clone(),
            shards,
            availability: availability.without(drives(&status.excluded_drives)),
            outage: Outage { failed, dead: failed },
        }
    }
}

#[derive(Debug, Clone)]
pub struct Partition {
    pub id: PartitionId,
    /// The preferred leader first. Brokers that the layout does not list are leaving.
    pub replicas: Vec<NodeId>,
    /// The number of replicas that it shall have.
    pub factor: usize,
    pub bytes: u64,
    pub is_movable: bool,
}

/// How much a plan changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Only partitions with a replica on a leaving broker or a dead drive.
    Evacuate,
    Rebalance,
}

/// The input of a plan. The partitions of a topic are adjacent.
#[derive(Debug, Clone)]
pub struct Layout {
    pub brokers: Vec<Broker>,
    pub partitions: Vec<Partition>,
    pub scope: Scope,
}

/// New replicas of a partition, or a new order of the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    pub partition: PartitionId,
    pub from: Vec<NodeId>,
    pub to: Vec<NodeId>,
    /// The size of one replica.
    pub bytes: u64,
}

impl Move {
    pub fn copies(&self) -> u64 {
        self.to.iter().filter(|node| !self.from.contains(node)).count() as u64
    }
}

/// The moves, in the order of the partitions. A replica that no broker can take stays where it is.
pub fn plan(layout: &Layout) -> Vec<Move> {
    let mut board = Board::new(layout);
    replicas::evacuate(&mut board);
    if layout.scope == Scope::Rebalance {
        replicas::separate_racks(&mut board);
    }
    let passes: &[Copying] = match layout.scope {
        Scope::Evacuate => &[Copying::NoMore],
        Scope::Rebalance => &[Copying::NoMore, Copying::Allowed],
    };
    passes
        .iter()
        .for_each(|copying| replicas::even_out_topics(&mut board, *copying));
    passes
        .iter()
        .for_each(|copying| replicas::even_out(&mut board, *copying));
    passes
        .iter()
        .for_each(|copying| bytes::even_out(&mut board, *copying));
    leaders::even_out(&mut board, layout.scope);
    let mut planned = board.into_planned();
    if layout.scope == Scope::Rebalance {
        even_out_shards(layout, &mut planned);
    }
    let changed = (layout.partitions.iter().zip(planned)).filter(|(_, it)| it.replicas != it.current);
    let to_move = |(partition, planned): (&Partition, Planned)| Move {
        partition: partition.id,
        from: planned.current,
        to: planned.replicas,
        bytes: partition.bytes,
    };
    changed.map(to_move).collect()
}

/// An exchange can give any of its replicas to another partition, so it leaves out those on brokers that are not open.
fn even_out_shards(layout: &Layout, planned: &mut [Planned]) {
    let open = layout
        .brokers
        .iter()
        .filter(|it| it.availability == Availability::Open);
    let counts: Shards = open.map(|it| (it.node, it.shards)).collect();
    if counts.values().all(|count| *count <= 1) {
        return;
    }
    let is_free = |at: &usize| {
        let replicas = &planned[*at].replicas;
        layout.partitions[*at].is_movable
            && !replicas.is_empty()
            && replicas.iter().all(|node| counts.contains_key(node))
    };
    let mut free: Vec<_> = (0..planned.len())
        .filter(is_free)
        .map(|at| ((planned[at].partition.topic, planned[at].replicas.len()), at))
        .collect();
    free.sort_unstable();
    for alike in free.chunk_by(|a, b| a.0 == b.0) {
        let mut topic: Vec<Planned> = alike.iter().map(|(_, at)| planned[*at].clone()).collect();
        shards::balance_leaders(&mut topic, &counts);
        alike
            .iter()
            .zip(topic)
            .for_each(|((_, at), new)| planned[*at] = new);
    }
}
