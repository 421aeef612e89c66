//! Plans where replicas belong: a pure function of brokers and partitions.
//!
//! In order of priority, a plan empties leaving brokers, keeps a partition's replicas on different racks, evens out
//! the number of replicas, then their bytes, then the preferred leaders. Only copying costs anything, so each step
//! first revises the copies that earlier steps chose.

mod board;
mod bytes;
mod leaders;
mod replicas;
#[cfg(test)]
mod tests;

use ringfence_engine::types::PartitionId;

use board::{Board, Copying};

/// What a plan may do with a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Availability {
    Open,
    /// Gets no further replica: it is down, or its disk is full.
    Closed,
    /// Loses all its replicas.
    Leaving,
}

impl Availability {
    pub(crate) fn of(is_leaving: bool, is_open: bool) -> Availability {
        match (is_leaving, is_open) {
            (true, _) => Availability::Leaving,
            (false, true) => Availability::Open,
            (false, false) => Availability::Closed,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Broker {
    pub(crate) node: u32,
    pub(crate) rack: String,
    pub(crate) availability: Availability,
}

#[derive(Debug, Clone)]
pub(crate) struct Partition {
    pub(crate) id: PartitionId,
    /// The preferred leader first. Brokers that the layout does not list are leaving.
    pub(crate) replicas: Vec<u32>,
    /// The number of replicas that it shall have.
    pub(crate) factor: usize,
    pub(crate) bytes: u64,
    pub(crate) is_movable: bool,
}

/// How much a plan changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Only partitions with a replica on a leaving broker.
    Evacuate,
    Rebalance,
}

/// The input of a plan. The partitions of a topic are adjacent.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    pub(crate) brokers: Vec<Broker>,
    pub(crate) partitions: Vec<Partition>,
    pub(crate) scope: Scope,
}

/// New replicas of a partition, or a new order of the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Move {
    pub(crate) partition: PartitionId,
    pub(crate) from: Vec<u32>,
    pub(crate) to: Vec<u32>,
    /// The size of one replica.
    pub(crate) bytes: u64,
}

impl Move {
    pub(crate) fn copies(&self) -> u64 {
        self.to.iter().filter(|node| !self.from.contains(node)).count() as u64
    }
}

/// The moves, in the order of the partitions. A replica that no broker can take stays where it is.
pub(crate) fn plan(layout: &Layout) -> Vec<Move> {
    let mut board = Board::new(layout);
    replicas::evacuate(&mut board);
    if layout.scope == Scope::Rebalance {
        replicas::separate_racks(&mut board);
    }
    replicas::even_out(&mut board, Copying::NoMore);
    if layout.scope == Scope::Rebalance {
        replicas::even_out(&mut board, Copying::Allowed);
    }
    bytes::even_out(&mut board, Copying::NoMore);
    if layout.scope == Scope::Rebalance {
        bytes::even_out(&mut board, Copying::Allowed);
    }
    leaders::even_out(&mut board, layout.scope);
    board.into_moves()
}
