//! Plans for growing, shrinking and lopsided clusters.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::{NodeId, TopicId};

const GIB: u64 = 1 << 30;

/// Partitions in turn on the first `used` of `brokers`, which are in turn on `racks`.
fn layout(partitions: u32, factor: u32, (used, brokers): (u32, u32), racks: u32) -> Layout {
    let broker = |node: NodeId| Broker {
        node,
        rack: (node.0 % racks).to_string(),
        shards: 1,
        availability: Availability::Open,
        outage: Outage::NONE,
    };
    let partition = |index| Partition {
        id: PartitionId {
            topic: TopicId::default(),
            index,
        },
        replicas: (index..index + factor).map(|turn| NodeId(turn % used)).collect(),
        factor: factor as usize,
        bytes: 0,
        is_movable: true,
    };
    Layout {
        brokers: (0..brokers).map(NodeId).map(broker).collect(),
        partitions: (0..partitions).map(partition).collect(),
        scope: Scope::Rebalance,
    }
}

/// Returns the number of copies.
fn execute(layout: &mut Layout) -> u64 {
    let moves = plan(layout);
    let mut partitions = layout.partitions.iter_mut();
    for step in &moves {
        let partition = partitions.find(|it| it.id == step.partition).unwrap();
        partition.replicas.clone_from(&step.to);
    }
    moves.iter().map(Move::copies).sum()
}

/// The difference between the open brokers with the most and the least.
fn gap(layout: &Layout, weigh: impl Fn(&Partition, u32) -> u64) -> u64 {
    let open = layout
        .brokers
        .iter()
        .filter(|it| it.availability == Availability::Open);
    let sums: BTreeSet<u64> = open
        .map(|broker| layout.partitions.iter().map(|it| weigh(it, broker.node.0)).sum())
        .collect();
    sums.last().unwrap() - sums.first().unwrap()
}

fn replicas(partition: &Partition, node: u32) -> u64 {
    partition.replicas.contains(&NodeId(node)).into()
}

fn leaders(partition: &Partition, node: u32) -> u64 {
    (partition.replicas[0] == NodeId(node)).into()
}

fn bytes(partition: &Partition, node: u32) -> u64 {
    replicas(partition, node) * partition.bytes
}

#[test]
fn a_fourth_broker_gets_its_share_with_the_fewest_copies() {
    for (partitions, factor) in [(1, 3), (7, 2), (50, 1), (62, 3), (10_000, 3)] {
        let mut grown = layout(partitions, factor, (3, 4), 1);
        assert_eq!(execute(&mut grown), u64::from(partitions * factor / 4));
        assert!(gap(&grown, replicas) <= 1 && gap(&grown, leaders) <= 1);
        assert_eq!(plan(&grown), []);
    }
}

#[test]
fn a_new_broker_gets_a_part_of_every_topic() {
    let mut grown = layout(1_000, 3, (3, 4), 1);
    execute(&mut grown);
    for topic in grown.partitions.chunks(100) {
        let sum = |weigh: fn(&Partition, u32) -> u64| topic.iter().map(|it| weigh(it, 3)).sum::<u64>();
        assert!((70..=80).contains(&sum(replicas)) && (15..=35).contains(&sum(leaders)));
    }
}

#[test]
fn the_copies_for_a_new_broker_are_chosen_to_even_out_bytes() {
    let mut grown = layout(120, 1, (3, 4), 1);
    grown.partitions[..12].iter_mut().for_each(|it| it.bytes = GIB);
    assert_eq!((execute(&mut grown), gap(&grown, bytes)), (30, 0));
}

#[test]
fn large_replicas_are_exchanged_for_small_ones_if_that_pays() {
    for (size, copies) in [(GIB, 8), (1 << 20, 0)] {
        let mut lopsided = layout(18, 1, (3, 3), 1);
        lopsided
            .partitions
            .iter_mut()
            .step_by(3)
            .for_each(|it| it.bytes = size);
        assert_eq!(execute(&mut lopsided), copies);
        assert!(gap(&lopsided, replicas) == 0 && gap(&lopsided, bytes) < GIB);
    }
}

#[test]
fn an_evacuation_touches_only_the_leaving_broker_and_spares_closed_ones() {
    let mut shrunk = Layout {
        scope: Scope::Evacuate,
        ..layout(40, 2, (4, 6), 1)
    };
    shrunk.brokers[0].availability = Availability::Leaving;
    shrunk.brokers[5].availability = Availability::Closed;
    shrunk.partitions[0].is_movable = false;
    let moves = plan(&shrunk);
    assert_eq!(moves.len(), 19);
    for step in moves {
        assert!(step.from.contains(&NodeId(0)) && step.copies() == 1, "{step:?}");
        assert!(
            step.to.len() == 2 && !step.to.contains(&NodeId(0)) && !step.to.contains(&NodeId(5)),
            "{step:?}"
        );
    }
}

#[test]
fn a_replica_that_nobody_can_take_stays() {
    let mut small = Layout {
        scope: Scope::Evacuate,
        ..layout(6, 3, (3, 3), 1)
    };
    small.brokers[0].availability = Availability::Leaving;
    assert_eq!(plan(&small), []);
}

/// Divides the partitions into topics of these sizes.
fn split(layout: &mut Layout, sizes: &[u32]) {
    let ids = (1u8..).zip(sizes).flat_map(|(topic, size)| {
        let topic = TopicId([topic; 16]);
        (0..*size).map(move |index| PartitionId { topic, index })
    });
    layout
        .partitions
        .iter_mut()
        .zip(ids)
        .for_each(|(it, id)| it.id = id);
}

#[test]
fn single_partitions_of_different_topics_are_exchanged_for_their_bytes() {
    let mut lopsided = layout(18, 1, (3, 3), 1);
    split(&mut lopsided, &[1; 18]);
    lopsided.brokers.iter_mut().for_each(|it| it.shards = 4);
    lopsided
        .partitions
        .iter_mut()
        .step_by(3)
        .for_each(|it| it.bytes = GIB);
    assert_eq!((execute(&mut lopsided), gap(&lopsided, bytes)), (8, 0));
}

#[test]
fn a_drained_broker_gets_no_partition_that_it_alone_could_lead() {
    for (factor, is_used) in [(1, false), (2, true)] {
        let mut grown = layout(12, factor, (3, 4), 1);
        grown.brokers[3].availability = Availability::Drained;
        assert_eq!(execute(&mut grown) > 0, is_used);
    }
}

proptest! {
    #[test]
    fn each_topic_comes_to_rest_evenly_by_broker_and_by_shard(
        sizes in prop::collection::vec(1..30u32, 1..7),
        bits in prop::collection::vec(0..34u32, 180),
        (factor, used, added, shards) in (1..4u32, 3..6u32, 0..3u32, 1..5u16),
    ) {
        let mut cluster = layout(sizes.iter().sum(), factor, (used, used + added), 1);
        split(&mut cluster, &sizes);
        cluster.brokers.iter_mut().for_each(|it| it.shards = shards);
        cluster.partitions.iter_mut().zip(bits).for_each(|(it, bits)| it.bytes = 1 << bits);
        for _ in 0..20 {
            execute(&mut cluster);
        }
        prop_assert_eq!(plan(&cluster), []);
        prop_assert!(gap(&cluster, replicas) <= 1);
        for topic in cluster.partitions.chunk_by(|a, b| a.id.topic == b.id.topic) {
            let alone = Layout { partitions: topic.to_vec(), ..cluster.clone() };
            prop_assert!(gap(&alone, replicas) <= 1 && gap(&alone, leaders) <= 1, "{:?}", topic);
            for node in 0..used + added {
                let led = |shard| topic.iter().filter(|it| it.replicas[0] == NodeId(node) && it.id.shard(shards).0 == shard).count();
                let counts = BTreeSet::from_iter((0..shards).map(led));
                prop_assert!(counts.last().unwrap() - counts.first().unwrap() <= 1, "{:?}", topic);
            }
        }
    }

    #[test]
    fn plans_keep_factors_separate_racks_and_come_to_rest(
        sizes in prop::collection::vec(0..34u32, 1..80),
        (factor, used, added, racks) in (1..4u32, 4..7u32, 0..3u32, 1..4u32),
        leaves in any::<bool>(),
    ) {
        let mut cluster = layout(sizes.len() as u32, factor, (used, used + added), racks);
        cluster.partitions.iter_mut().zip(sizes).for_each(|(it, bits)| it.bytes = 1 << bits);
        if leaves {
            cluster.brokers[0].availability = Availability::Leaving;
        }
        execute(&mut cluster);
        for Partition { replicas, .. } in &cluster.partitions {
            prop_assert_eq!(BTreeSet::from_iter(replicas).len(), factor as usize);
            prop_assert_eq!(BTreeSet::from_iter(replicas.iter().map(|it| it.0 % racks)).len() as u32, factor.min(racks));
            prop_assert!(!(leaves && replicas.contains(&NodeId(0))));
        }
        prop_assert!(racks > 1 || gap(&cluster, replicas) <= 1);
        prop_assert!((0..5).any(|_| execute(&mut cluster) == 0));
        prop_assert_eq!(plan(&cluster), []);
    }
}

#[test]
fn a_dead_drive_is_emptied_and_its_neighbour_keeps_its_share() {
    let (mut cluster, dead) = (layout(60, 2, (3, 3), 1), Drives::from_bits(2, 1));
    cluster.brokers[0].availability = Availability::Impaired(dead);
    cluster.brokers[0].outage = Outage { failed: dead, dead };
    cluster.scope = Scope::Evacuate;
    assert_eq!(execute(&mut cluster), 20);
    cluster.scope = Scope::Rebalance;
    execute(&mut cluster);
    let kept: Vec<_> = cluster
        .partitions
        .iter()
        .filter(|it| it.replicas.contains(&NodeId(0)))
        .collect();
    assert!(kept.iter().all(|it| !dead.holds(it.id)));
    // It has one of five working drives.
    assert!(kept.len() <= 120 / 5, "{}", kept.len());
    assert_eq!(plan(&cluster), []);
}
