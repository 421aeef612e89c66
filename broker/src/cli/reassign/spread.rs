//! The planner's assignments for `reassign --generate`.

use std::collections::BTreeMap;

use ringfence_core::controller::planner::{self, Availability, Broker, Layout, Outage, Partition, Scope};
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::NodeId;

/// Brokers with their racks.
pub(super) type Racks = BTreeMap<NodeId, String>;

/// A partition to reassign.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CurrentAssignment {
    pub(super) topic: TopicId,
    /// The current replicas, preferred leader first.
    pub(super) replicas: Vec<NodeId>,
    /// The target replication factor.
    pub(super) factor: usize,
}

/// A partition that only counts as load.
pub(super) fn fixed(id: PartitionId, replicas: Vec<NodeId>) -> Partition {
    Partition {
        id,
        factor: replicas.len(),
        replicas,
        bytes: 0,
        is_movable: false,
    }
}

/// Returns each partition's new replicas on these brokers, preferred leader first. `current` has whole topics, in the order
/// of their partitions. Brokers without `limits` take everything. No factor may exceed the number of brokers.
///
/// The partitions of `others` stay. If anything has to be copied, the plan makes up for where they are; otherwise the plans
/// for one topic after another would all favour the same brokers.
pub(super) fn spread(
    current: &[CurrentAssignment],
    others: Vec<Partition>,
    racks: &Racks,
    limits: &[Broker],
) -> Vec<Vec<NodeId>> {
    let broker = |(node, rack): (&NodeId, &String)| {
        let limited = limits.iter().find(|it| it.node == *node);
        Broker {
            node: *node,
            rack: rack.clone(),
            // The caller evens out the shards.
            shards: 1,
            availability: limited.map_or(Availability::Open, |it| it.availability),
            outage: limited.map_or(Outage::NONE, |it| it.outage),
        }
    };
    let partition = |(index, assignment): (u32, &CurrentAssignment)| Partition {
        id: PartitionId {
            topic: assignment.topic,
            index,
        },
        replicas: assignment.replicas.clone(),
        factor: assignment.factor,
        bytes: 0,
        is_movable: true,
    };
    let topics = current.chunk_by(|a, b| a.topic == b.topic);
    let mut layout = Layout {
        brokers: racks.iter().map(broker).collect(),
        partitions: topics.flat_map(|topic| (0..).zip(topic)).map(partition).collect(),
        scope: Scope::Rebalance,
    };
    let mut moves = planner::plan(&layout);
    if !others.is_empty() && moves.iter().any(|it| it.copies() > 0) {
        layout.partitions.extend(others);
        moves = planner::plan(&layout);
    }
    let mut moved = BTreeMap::from_iter(moves.into_iter().map(|it| (it.partition, it.to)));
    layout
        .partitions
        .into_iter()
        .take(current.len())
        .map(|it| moved.remove(&it.id).unwrap_or(it.replicas))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// Replicas or leaders per broker.
    type Load = BTreeMap<u32, usize>;

    fn zero(racks: &Racks) -> Load {
        racks.keys().map(|node| (node.0, 0)).collect()
    }

    fn change(load: &mut Load, node: u32, by: isize) {
        let count = load.entry(node).or_default();
        *count = count.saturating_add_signed(by);
    }

    fn spread(current: &[CurrentAssignment], racks: &Racks) -> Vec<Vec<u32>> {
        super::spread(current, Vec::new(), racks, &[])
            .iter()
            .map(|nodes| nodes.iter().map(|it| it.0).collect())
            .collect()
    }

    #[test]
    fn plans_for_one_topic_after_another_add_up_evenly() {
        let (racks, mut others) = (on_racks(1..=4, 1), Vec::new());
        let mut held = zero(&racks);
        for number in 1..=12 {
            let replicas = super::spread(&all(&[vec![9]], 1), others.clone(), &racks, &[]).remove(0);
            change(&mut held, replicas[0].0, 1);
            let topic = TopicId([number; 16]);
            others.push(fixed(PartitionId { topic, index: 0 }, replicas));
        }
        assert_eq!(range(&held), 0, "{held:?}");
        others.retain(|it| it.replicas == [NodeId(1)]);
        assert_eq!(
            super::spread(&all(&[vec![1]], 1), others, &racks, &[]),
            [[NodeId(1)]]
        );
    }

    #[test]
    fn a_drained_broker_gets_nothing_that_it_would_have_to_lead() {
        let drained = Broker {
            node: NodeId(3),
            rack: String::new(),
            shards: 1,
            availability: Availability::Drained,
            outage: Outage::NONE,
        };
        let assignments = super::spread(
            &all(&vec![vec![1]; 6], 1),
            Vec::new(),
            &on_racks(1..=3, 1),
            &[drained],
        );
        assert!(assignments.contains(&vec![NodeId(2)]) && !assignments.contains(&vec![NodeId(3)]));
    }

    fn all(replicas: &[Vec<u32>], factor: usize) -> Vec<CurrentAssignment> {
        let current = |replicas: &Vec<u32>| CurrentAssignment {
            topic: TopicId::default(),
            replicas: replicas.clone().into_iter().map(NodeId).collect(),
            factor,
        };
        replicas.iter().map(current).collect()
    }

    /// Brokers on one rack, or on several in turn.
    fn on_racks(brokers: impl IntoIterator<Item = u32>, racks: u32) -> Racks {
        let rack = |node: u32| (NodeId(node), (node % racks).to_string());
        brokers.into_iter().map(rack).collect()
    }

    fn copied(before: &[Vec<u32>], after: &[Vec<u32>]) -> usize {
        let new = |(old, new): (&Vec<u32>, &Vec<u32>)| new.iter().filter(|node| !old.contains(node)).count();
        before.iter().zip(after).map(new).sum()
    }

    fn range(load: &Load) -> usize {
        load.values().max().unwrap() - load.values().min().unwrap()
    }

    #[test]
    fn what_is_even_stays() {
        let current = vec![vec![1, 2], vec![2, 3], vec![3, 1]];
        assert_eq!(spread(&all(&current, 2), &on_racks(1..=3, 1)), current);
    }

    #[test]
    fn a_new_broker_gets_its_share_and_no_more_is_copied() {
        // 12 partitions on 3 of 3 brokers: each has 12 replicas; of four, each has 9.
        let current: Vec<Vec<u32>> = (0..12).map(|_| vec![1, 2, 3]).collect();
        let assignments = spread(&all(&current, 3), &on_racks(1..=4, 1));
        assert_eq!(copied(&current, &assignments), 9);
    }

    #[test]
    fn more_replicas_than_racks_are_spread_evenly() {
        let racks: Racks = (1..=6)
            .map(|node| (NodeId(node), if node <= 3 { "a" } else { "b" }.to_owned()))
            .collect();
        let current = [vec![1, 2, 3, 4], vec![1], vec![4, 5, 6]].map(|replicas| CurrentAssignment {
            topic: TopicId::default(),
            replicas: replicas.into_iter().map(NodeId).collect(),
            factor: 4,
        });
        for assignment in spread(&current, &racks) {
            assert_eq!(
                assignment.iter().filter(|node| **node <= 3).count(),
                2,
                "{assignment:?}"
            );
        }
    }

    #[test]
    fn a_broker_is_emptied_by_copying_what_it_had() {
        let current = vec![vec![1, 2], vec![2, 3], vec![3, 1], vec![1, 3]];
        let assignments = spread(&all(&current, 2), &on_racks([1, 2], 1));
        assert!(assignments.iter().flatten().all(|node| *node != 3));
        assert_eq!(copied(&current, &assignments), 3);
    }

    #[test]
    fn replicas_that_share_a_rack_are_parted_and_no_more_is_copied() {
        // Brokers 1 and 4 share a rack, so do 2 and 5, and 3 and 6.
        let racks = on_racks(1..=6, 3);
        let current: Vec<Vec<u32>> = [[1, 4, 2], [2, 3, 4], [3, 1, 5], [4, 5, 6], [5, 6, 1], [6, 2, 3]]
            .map(Vec::from)
            .into();
        let assignments = spread(&all(&current, 3), &racks);
        assert_eq!(copied(&current, &assignments), 2, "{assignments:?}");
        assert_eq!((assignments[0][0], &assignments[1]), (1, &current[1]));
    }

    proptest! {
        #[test]
        fn everything_is_even_and_whole(
            current in prop::collection::vec(prop::collection::btree_set(1u32..8, 1..5), 1..60),
            count in 1u32..8,
            wanted in 1usize..5,
            on in 1u32..5,
        ) {
            let current: Vec<Vec<u32>> = current.into_iter().map(|nodes| nodes.into_iter().collect()).collect();
            let brokers = on_racks(3..3 + count, on);
            let factor = wanted.min(brokers.len());
            let assignments = spread(&all(&current, factor), &brokers);
            let (mut load, mut leads) = (zero(&brokers), zero(&brokers));
            let racks_of = |nodes: &[u32]| nodes.iter().map(|node| &brokers[&NodeId(*node)]).collect::<BTreeSet<_>>().len();
            let most = racks_of(&(brokers.keys().copied().collect::<Vec<_>>()).iter().copied().map(|it| it.0).collect::<Vec<_>>()).min(factor);
            for assignment in &assignments {
                let mut distinct = assignment.clone();
                distinct.sort_unstable();
                distinct.dedup();
                prop_assert_eq!(distinct.len(), factor);
                prop_assert!(assignment.iter().all(|node| brokers.contains_key(&NodeId(*node))));
                prop_assert_eq!(racks_of(assignment), most);
                assignment.iter().for_each(|node| change(&mut load, *node, 1));
                change(&mut leads, assignment[0], 1);
            }
            // Racks of other sizes have other shares.
            prop_assert!(on > 1 || range(&load) <= 1, "{:?}", load);
            // With one replica each, and with replicas on few brokers, order alone cannot do more.
            if factor == brokers.len() || factor == 1 {
                prop_assert!(range(&leads) <= 1, "{:?}", leads);
            }
        }
    }
}
