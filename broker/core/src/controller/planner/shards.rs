//! Evens out a topic's leaders over the shards of each broker.
//!
//! A partition's shard follows from its id, so the way to do that is to exchange the brokers of two partitions. An exchange
//! keeps the replicas and leaders per broker, and the racks that partitions span. If all brokers have the same number of
//! shards, some exchange helps for as long as two shards of a broker differ by more than one.

use std::collections::BTreeMap;

use crate::{NodeId, PartitionId};

/// The cheapest of this many helpful exchanges is made.
const CANDIDATES: usize = 64;

/// Shard counts by broker.
pub type Shards = BTreeMap<NodeId, u16>;

/// A partition with its replicas now and in the plan, the preferred leader first.
#[derive(Debug, Clone)]
pub struct Planned {
    pub partition: PartitionId,
    pub current: Vec<NodeId>,
    pub replicas: Vec<NodeId>,
}

impl Planned {
    /// How many of `replicas` would have to be copied.
    pub fn copies(&self, replicas: &[NodeId]) -> usize {
        replicas
            .iter()
            .filter(|node| !self.current.contains(node))
            .count()
    }
}

/// A topic's leaders by broker and shard.
struct Leaders(BTreeMap<NodeId, Vec<isize>>);

impl Leaders {
    fn of(topic: &[Planned], shards: &Shards) -> Leaders {
        let empty = |(node, count): (&NodeId, &u16)| (*node, vec![0; usize::from(*count).max(1)]);
        let mut leaders = Leaders(shards.iter().map(empty).collect());
        topic.iter().for_each(|planned| leaders.add(planned, 1));
        leaders
    }

    fn add(&mut self, planned: &Planned, by: isize) {
        if let Some(counts) = self.0.get_mut(&planned.replicas[0]) {
            let shard = planned.partition.shard(counts.len() as u16);
            counts[usize::from(shard.0)] += by;
        }
    }

    /// The counts of a broker, and the index of the partition's shard among them.
    fn at(&self, node: NodeId, partition: PartitionId) -> (&[isize], usize) {
        let counts = self.0.get(&node).map_or(&[0][..], Vec::as_slice);
        (counts, partition.shard(counts.len() as u16).0.into())
    }

    fn is_crowded(&self, planned: &Planned) -> bool {
        let (counts, shard) = self.at(planned.replicas[0], planned.partition);
        counts.iter().any(|count| count + 1 < counts[shard])
    }
}

/// Half of what the sum of a broker's squared counts falls by, if it leads `new` instead of a partition on shard `from`.
fn gain((counts, from): (&[isize], usize), new: &Planned) -> isize {
    let to = usize::from(new.partition.shard(counts.len() as u16).0);
    if from == to { 0 } else { counts[from] - counts[to] - 1 }
}

/// The replicas of two partitions after they exchange leaders: by reordering if that is possible, else with all replicas.
fn exchanged(a: &[NodeId], b: &[NodeId]) -> (Vec<NodeId>, Vec<NodeId>) {
    let led_by = |replicas: &[NodeId], leader: NodeId| {
        let mut replicas = replicas.to_vec();
        let position = replicas.iter().position(|node| *node == leader)?;
        replicas.swap(0, position);
        Some(replicas)
    };
    let reordered = led_by(a, b[0]).zip(led_by(b, a[0]));
    reordered.unwrap_or_else(|| (b.to_vec(), a.to_vec()))
}

/// How many more replicas an exchange copies.
fn cost(a: &Planned, b: &Planned) -> usize {
    if a.replicas.contains(&b.replicas[0]) && b.replicas.contains(&a.replicas[0]) {
        return 0;
    }
    let planned = |it: &Planned| {
        if it.replicas == it.current { 0 } else { it.copies(&it.replicas) }
    };
    (a.copies(&b.replicas) + b.copies(&a.replicas)).saturating_sub(planned(a) + planned(b))
}

/// The cost and position of the best partition to exchange leaders with.
fn partner(topic: &[Planned], leaders: &Leaders, at: usize) -> Option<(usize, usize)> {
    let a = &topic[at];
    let (leader, own) = (a.replicas[0], leaders.at(a.replicas[0], a.partition));
    let helpful = (at + 1..topic.len()).chain(0..at).filter(|other| {
        let b = &topic[*other];
        let node = b.replicas[0];
        node != leader && gain(own, b) + gain(leaders.at(node, b.partition), a) > 0
    });
    let mut best: Option<(usize, usize)> = None;
    for other in helpful.take(CANDIDATES) {
        let beats = |cost| best.is_none_or(|best| (cost, other) < best);
        if let Some(cost) = beats(0)
            .then(|| cost(a, &topic[other]))
            .filter(|cost| beats(*cost))
        {
            best = Some((cost, other));
        }
    }
    best
}

/// Makes the helpful exchanges that cost at most `limit`. Returns the limit for the next pass, if one can change anything.
fn exchange_all(topic: &mut [Planned], leaders: &mut Leaders, limit: usize) -> Option<usize> {
    let mut cheapest: Option<usize> = None;
    for at in 0..topic.len() {
        if leaders.is_crowded(&topic[at])
            && let Some((cost, other)) = partner(topic, leaders, at)
        {
            cheapest = Some(cheapest.map_or(cost, |least| least.min(cost)));
            if cost > limit {
                continue;
            }
            let (own, others) = exchanged(&topic[at].replicas, &topic[other].replicas);
            for (position, replicas) in [(at, own), (other, others)] {
                leaders.add(&topic[position], -1);
                topic[position].replicas = replicas;
                leaders.add(&topic[position], 1);
            }
        }
    }
    cheapest.map(|cost| cost.max(limit))
}

/// Changes the plan for all partitions of one topic, which have the same number of replicas. Cheap exchanges go first.
pub fn balance_leaders(topic: &mut [Planned], shards: &Shards) {
    let mut leaders = Leaders::of(topic, shards);
    let mut limit = 0;
    while let Some(next) = exchange_all(topic, &mut leaders, limit) {
        limit = next;
    }
}

/// A broker whose shards would lead more unevenly than they need to, and the leaders of each shard.
pub fn avoidable_imbalance(topic: &[Planned], shards: &Shards) -> Option<(NodeId, Vec<isize>)> {
    let leaders = Leaders::of(topic, shards);
    let mut crowded = (0..topic.len()).filter(|at| leaders.is_crowded(&topic[*at]));
    let node = topic[crowded.find(|at| partner(topic, &leaders, *at).is_some())?].replicas[0];
    Some((node, leaders.0.get(&node)?.clone()))
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::TopicId;

    use super::super::{Availability, Broker, Layout, Outage, Partition, Scope, plan};
    use super::*;

    /// As Kafka's tools assign them: partition `p` is on the brokers from `p % brokers` on.
    fn round_robin(partitions: u32, brokers: u32, factor: u32) -> Vec<Planned> {
        let planned = |index| {
            let replicas: Vec<u32> = (0..factor.min(brokers))
                .map(|at| (index + at) % brokers)
                .collect();
            let topic = TopicId([7; 16]);
            Planned {
                partition: PartitionId { topic, index },
                current: replicas.clone().into_iter().map(NodeId).collect(),
                replicas: replicas.into_iter().map(NodeId).collect(),
            }
        };
        (0..partitions).map(planned).collect()
    }

    fn equal(brokers: u32, shards: u16) -> Shards {
        (0..brokers).map(|node| (NodeId(node), shards)).collect()
    }

    fn copies(topic: &[Planned]) -> usize {
        topic.iter().map(|it| it.copies(&it.replicas)).sum()
    }

    /// Each broker's replicas, and its leaders.
    fn per_broker(topic: &[Planned]) -> BTreeMap<u32, (usize, usize)> {
        let mut counts: BTreeMap<u32, (usize, usize)> = BTreeMap::new();
        for (position, node) in topic.iter().flat_map(|it| it.replicas.iter().enumerate()) {
            let (replicas, leaders) = counts.entry(node.0).or_default();
            *replicas += 1;
            *leaders += usize::from(position == 0);
        }
        counts
    }

    fn assert_balances(mut topic: Vec<Planned>, shards: &Shards) {
        let before = per_broker(&topic);
        balance_leaders(&mut topic, shards);
        assert_eq!(per_broker(&topic), before);
        for counts in Leaders::of(&topic, shards).0.values() {
            let range = counts.iter().max().unwrap() - counts.iter().min().unwrap();
            assert!(range <= 1, "{shards:?}: {counts:?}");
        }
        assert_eq!(avoidable_imbalance(&topic, shards), None);
    }

    #[test]
    fn leaders_become_even_for_any_number_of_brokers_and_shards() {
        for (brokers, shards) in (1..=8).flat_map(|brokers| (1..=64).map(move |shards| (brokers, shards))) {
            let factor = 1 + u32::from(shards) % 3;
            let topic = round_robin(2 * brokers * u32::from(shards) + 3, brokers, factor);
            assert_balances(topic, &equal(brokers, shards));
        }
    }

    #[test]
    fn leaders_are_even_after_a_broker_is_added_or_removed() {
        for (old, new, shards) in [(1, 2, 2), (3, 4, 24), (4, 3, 6), (7, 8, 64)] {
            let mut topic = round_robin(1_000, old, 3);
            let broker = |node| Broker {
                node,
                rack: String::new(),
                shards: 1,
                availability: Availability::Open,
                outage: Outage::NONE,
            };
            let partition = |it: &Planned| Partition {
                id: it.partition,
                replicas: it.current.clone(),
                factor: it.current.len(),
                bytes: 0,
                is_movable: true,
            };
            let layout = Layout {
                brokers: (0..new).map(NodeId).map(broker).collect(),
                partitions: topic.iter().map(partition).collect(),
                scope: Scope::Rebalance,
            };
            for step in plan(&layout) {
                topic[step.partition.index as usize].replicas = step.to;
            }
            assert_balances(topic, &equal(new, shards));
        }
    }

    #[test]
    fn reordering_is_preferred_to_copying() {
        for (factor, expected) in [(2, 0), (1, 16)] {
            let (mut topic, shards) = (round_robin(32, 2, factor), equal(2, 2));
            let (_, counts) = avoidable_imbalance(&topic, &shards).unwrap();
            assert_eq!(counts.iter().max(), Some(&16));
            balance_leaders(&mut topic, &shards);
            assert_eq!(copies(&topic), expected);
        }
    }
}
