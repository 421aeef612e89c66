//! The progress of reassignments, measured on the replicas.

use std::fmt;

use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::balance::BalanceStatus;
use ringfence_protocol::native::{NodeId, PartitionStatus, ShardStatus};

use super::ClusterView;

/// Why a move does not finish. Its text names the next step, and no topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    Offline,
    Down(NodeId),
    Silent(NodeId),
    RefusesWrites(NodeId, String),
    Damaged(NodeId),
    /// With the throttle; 0 if there is none.
    NoProgress(u64),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::Offline => f.write_str("it has no leader; start a broker that has its records, or see `ringfence elect`"),
            Obstacle::Down(node) => write!(f, "broker {node} is down; start it, or cancel the move"),
            Obstacle::Silent(node) => write!(f, "broker {node} does not respond; check its process and its network"),
            Obstacle::RefusesWrites(node, why) => write!(f, "broker {node} refuses writes ({why}); fix that, or cancel the move"),
            Obstacle::Damaged(node) => write!(f, "its leader, broker {node}, has damaged records; see `ringfence repair`"),
            Obstacle::NoProgress(0) => f.write_str(
                "the copy has gained no ground for 30 s; check the disk of the new replica, and that its broker reaches the leader",
            ),
            Obstacle::NoProgress(rate) => write!(
                f,
                "the copy has gained no ground for 30 s at {rate} bytes per second; raise --throttle above the produce rate"
            ),
        }
    }
}

fn is_nonzero(shard: &ShardStatus, metric: &str) -> bool {
    crate::broker_state::metric(shard, metric) > Some(0)
}

/// The replicas that a move waits for.
fn awaited(status: &PartitionStatus) -> impl Iterator<Item = NodeId> {
    let replicas = status.replicas.iter().copied();
    replicas.filter(|node| !status.isr.contains(node) && !status.removing.contains(node))
}

impl ClusterView {
    fn moves(&self) -> impl Iterator<Item = &PartitionStatus> {
        let partitions = self.info.partitions.iter();
        partitions.filter(|it| !it.adding.is_empty() || !it.removing.is_empty())
    }

    pub fn shard_on(&self, node: NodeId, partition: PartitionId) -> Option<&ShardStatus> {
        let broker = self.info.brokers.iter().find(|it| it.node == node)?;
        let wanted = (node, partition.shard(broker.shards));
        self.info.shards.iter().find(|it| (it.node, it.shard) == wanted)
    }

    /// What the new replicas of the running moves still lack.
    fn bytes_to_copy(&self) -> u64 {
        let of_move = |status: &PartitionStatus| -> u64 {
            let sources: Vec<_> = status.isr.iter().map(|node| node.0).collect();
            let whole = self.bytes(status.partition, &sources);
            let new = awaited(status).filter(|node| status.adding.contains(node));
            new.map(|node| whole.saturating_sub(self.bytes(status.partition, &[node.0])))
                .sum()
        };
        self.moves().map(of_move).sum()
    }

    fn obstacle_on(&self, node: NodeId, partition: PartitionId) -> Option<Obstacle> {
        if self.silent.contains(&node) {
            return Some(Obstacle::Silent(node));
        }
        if self.info.brokers.iter().all(|it| it.node != node) {
            return Some(Obstacle::Down(node));
        }
        let of_shard = self.shard_on(node, partition).map(|it| &it.fenced);
        let of_replica = self.replica(partition, node).map(|it| &it.fenced);
        let why = of_shard
            .into_iter()
            .chain(of_replica)
            .find(|why| !why.is_empty())?;
        Some(Obstacle::RefusesWrites(node, why.clone()))
    }

    fn obstacle_of(&self, status: &PartitionStatus) -> Option<Obstacle> {
        let Some(leader) = status.leader else {
            return Some(Obstacle::Offline);
        };
        awaited(status).next()?;
        let stalled = || {
            let shard = self.shard_on(leader, status.partition)?;
            is_nonzero(shard, "moves_stalled").then(|| {
                if is_nonzero(shard, "damaged_ranges") {
                    Obstacle::Damaged(leader)
                } else {
                    Obstacle::NoProgress(self.info.throttle)
                }
            })
        };
        awaited(status)
            .find_map(|node| self.obstacle_on(node, status.partition))
            .or_else(stalled)
    }

    /// The moves that stand still.
    pub fn blocked_moves(&self) -> impl Iterator<Item = (PartitionId, Obstacle)> {
        self.moves()
            .filter_map(|it| Some((it.partition, self.obstacle_of(it)?)))
    }

    /// The first of them, in words.
    pub fn why_moves_wait(&self) -> Option<String> {
        let (partition, obstacle) = self.blocked_moves().next()?;
        let topic = self.info.topics.iter().find(|it| it.id == partition.topic)?;
        Some(format!(
            "the move of {} partition {} waits: {obstacle}",
            topic.name, partition.index
        ))
    }

    /// Replaces the controller's estimates. It knows only the moves that it started, and their sizes at that time.
    pub fn measure(&self, status: BalanceStatus) -> BalanceStatus {
        BalanceStatus {
            moves_running: status.moves_running.max(self.moves().count()),
            bytes_left: status.bytes_waiting + self.bytes_to_copy(),
            blocked: status.blocked.or_else(|| self.why_moves_wait()),
            ..status
        }
    }
}
