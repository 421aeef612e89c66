//! What each broker, shard and drive holds, of one topic or of all.

use crate::metadata::shard_load::Start;
use crate::metadata::topic::Topic;
use crate::{NodeId, PartitionId, ShardId};

/// How a broker divides its partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BrokerShape {
    pub(crate) node: NodeId,
    pub(crate) shards: u16,
    pub(crate) drives: u16,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Count {
    Up = 1,
    Down = -1,
}

/// Where a partition is on one broker. It is valid for every [`Load`] of the same brokers.
#[derive(Debug, Clone, Copy)]
pub(super) struct Site {
    broker: usize,
    shard: usize,
    drive: usize,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Role {
    Leader,
    /// The first follower, which takes over from the leader at this site.
    Successor(Site),
    Follower,
}

impl Role {
    pub(super) fn at(position: usize, leader: Option<Site>) -> Role {
        match (position, leader) {
            (0, _) => Role::Leader,
            (1, Some(leader)) => Role::Successor(leader),
            _ => Role::Follower,
        }
    }
}

/// The partitions on a site's broker, shard and drive.
pub(super) struct Crowding {
    pub(super) broker: i32,
    /// Above the broker's mean, so that brokers with different shard counts compare.
    pub(super) shard: i32,
    pub(super) drive: i32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Tally {
    total: i32,
    by_shard: Vec<i32>,
    by_drive: Vec<i32>,
}

impl Tally {
    fn new(shape: BrokerShape) -> Tally {
        Tally {
            total: 0,
            by_shard: vec![0; shape.shards.max(1).into()],
            by_drive: vec![0; shape.drives.max(1).into()],
        }
    }

    fn count(&mut self, site: Site, by: Count) {
        self.total += by as i32;
        self.by_shard[site.shard] += by as i32;
        self.by_drive[site.drive] += by as i32;
    }

    fn at(&self, site: Site) -> Crowding {
        Crowding {
            broker: self.total,
            shard: self.by_shard[site.shard] - self.total / self.by_shard.len() as i32,
            drive: self.by_drive[site.drive] - self.total / self.by_drive.len() as i32,
        }
    }

    fn on_shard_and_drive(&self, shard: usize) -> i32 {
        self.by_shard[shard] + self.by_drive[shard % self.by_drive.len()]
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct BrokerLoad {
    shape: BrokerShape,
    leaders: Tally,
    /// With the leaders.
    replicas: Tally,
    /// By broker: the partitions that this one would take over from it.
    successions: Vec<i32>,
}

/// Replicas and preferred leaders. Other brokers than those it was created with are ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Load {
    brokers: Vec<BrokerLoad>,
}

impl Load {
    /// No load on these brokers, which are in the order of their ids.
    pub(crate) fn new(shapes: &[BrokerShape]) -> Load {
        debug_assert!(shapes.is_sorted_by_key(|it| it.node));
        let empty = |&shape: &BrokerShape| BrokerLoad {
            shape,
            leaders: Tally::new(shape),
            replicas: Tally::new(shape),
            successions: vec![0; shapes.len()],
        };
        Load {
            brokers: shapes.iter().map(empty).collect(),
        }
    }

    pub(crate) fn shapes(&self) -> Vec<BrokerShape> {
        self.brokers.iter().map(|it| it.shape).collect()
    }

    /// Counts a topic's partitions from index `first` on.
    pub(crate) fn count_topic(&mut self, topic: &Topic, first: u32, by: Count) {
        for (index, record) in (0..).zip(&topic.partitions).skip(first as usize) {
            self.count_partition(
                PartitionId {
                    topic: topic.id,
                    index,
                },
                &record.replicas,
                by,
            );
        }
    }

    /// Follows a change of a partition's replicas.
    pub(crate) fn replace(&mut self, at: PartitionId, old: &[NodeId], new: &[NodeId]) {
        if old != new {
            self.count_partition(at, old, Count::Down);
            self.count_partition(at, new, Count::Up);
        }
    }

    fn count_partition(&mut self, at: PartitionId, replicas: &[NodeId], by: Count) {
        let leader = replicas.first().and_then(|node| self.site(*node, at));
        for (position, node) in replicas.iter().enumerate() {
            if let Some(site) = self.site(*node, at) {
                self.count(site, Role::at(position, leader), by);
            }
        }
    }

    pub(super) fn count(&mut self, site: Site, role: Role, by: Count) {
        let broker = &mut self.brokers[site.broker];
        broker.replicas.count(site, by);
        match role {
            Role::Leader => broker.leaders.count(site, by),
            Role::Successor(leader) => broker.successions[leader.broker] += by as i32,
            Role::Follower => {}
        }
    }

    fn position(&self, node: NodeId) -> Option<usize> {
        self.brokers.binary_search_by_key(&node, |it| it.shape.node).ok()
    }

    pub(super) fn site(&self, node: NodeId, at: PartitionId) -> Option<Site> {
        let broker = self.position(node)?;
        let shape = self.brokers[broker].shape;
        Some(Site {
            broker,
            shard: at.shard(shape.shards).0.into(),
            drive: at.shard(shape.drives).0.into(),
        })
    }

    pub(super) fn leaders(&self, site: Site) -> Crowding {
        self.brokers[site.broker].leaders.at(site)
    }

    pub(super) fn replicas(&self, site: Site) -> Crowding {
        self.brokers[site.broker].replicas.at(site)
    }

    pub(super) fn replicas_of(&self, node: NodeId) -> i32 {
        self.position(node)
            .map_or(0, |it| self.brokers[it].replicas.total)
    }

    /// For a successor, how many partitions its broker would take over from that leader.
    pub(super) fn successions(&self, site: Site, role: Role) -> i32 {
        match role {
            Role::Successor(leader) => self.brokers[site.broker].successions[leader.broker],
            Role::Leader | Role::Follower => 0,
        }
    }

    /// Where a new topic is to begin: at the live broker with the fewest leaders, on a shard that leads little there. The
    /// shards from it on get a partition more than the rest, on any broker like that one, so they count too.
    pub(super) fn start(&self, partitions: u32, is_live: impl Fn(NodeId) -> bool) -> Option<Start> {
        let live = || self.brokers.iter().filter(|it| is_live(it.shape.node));
        let first = live().min_by_key(|it| it.leaders.total)?;
        let alike = live().filter(|it| it.shape.shards == first.shape.shards);
        let tallies: Vec<_> = alike.flat_map(|it| [&it.leaders, &it.replicas]).collect();
        let shards = first.leaders.by_shard.len();
        let on_all = |shard| {
            tallies
                .iter()
                .map(|it| i64::from(it.on_shard_and_drive(shard)))
                .sum()
        };
        let sums: Vec<i64> = (0..shards).map(on_all).collect();
        let crowding = |&shard: &usize| {
            let ahead = sums.iter().cycle().skip(shard).take(partitions as usize % shards);
            let own = i64::from(first.leaders.by_shard[shard]) * tallies.len() as i64;
            // The first shard counts twice: it stays ahead when partitions are added.
            2 * own + sums[shard] + ahead.sum::<i64>()
        };
        let shard = (0..shards).min_by_key(crowding)?;
        Some(Start {
            node: first.shape.node,
            shard: ShardId(shard as u16),
            shards: first.shape.shards,
        })
    }
}
