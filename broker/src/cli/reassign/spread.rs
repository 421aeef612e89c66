//! Balances replicas and leaders over brokers, with few moves.
//!
//! As with new topics, spreading a partition's replicas over racks has priority. Replicas on the chosen brokers stay
//! there as far as racks and balance allow, because only copying costs anything. Preferred leaders are balanced last,
//! by reordering replicas, which is free.

use std::collections::{BTreeMap, VecDeque};

/// Brokers with their racks.
pub(super) type Racks = BTreeMap<u32, String>;

/// Replicas or leaders per broker.
type Load = BTreeMap<u32, usize>;

/// A partition to reassign.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CurrentAssignment {
    /// The current replicas, preferred leader first.
    pub(super) replicas: Vec<u32>,
    /// The target replication factor.
    pub(super) factor: usize,
}

/// Returns each partition's new replicas on these brokers, preferred leader first. No factor may exceed the number of
/// brokers.
pub(super) fn spread(current: &[CurrentAssignment], racks: &Racks) -> Vec<Vec<u32>> {
    let stays = |partition: &CurrentAssignment| {
        let replicas = partition.replicas.iter().copied();
        replicas.filter(|node| racks.contains_key(node)).collect()
    };
    let mut assignments: Vec<Vec<u32>> = current.iter().map(stays).collect();
    let mut load = zero(racks);
    assignments
        .iter()
        .flatten()
        .for_each(|node| change(&mut load, *node, 1));
    for (assignment, partition) in assignments.iter_mut().zip(current) {
        resize(assignment, partition.factor, &mut load, racks);
        use_all_racks(assignment, &mut load, racks);
    }
    even_out(&mut assignments, &mut load, racks);
    let mut leads = zero(racks);
    let leaders = assignments.iter().filter_map(|assignment| assignment.first());
    leaders.for_each(|node| change(&mut leads, *node, 1));
    while let Some(path) = leader_shift_path(&assignments, &leads) {
        for (partition, next) in path {
            let assignment = &mut assignments[partition];
            change(&mut leads, assignment[0], -1);
            change(&mut leads, next, 1);
            if let Some(position) = assignment.iter().position(|node| *node == next) {
                assignment.swap(0, position);
            }
        }
    }
    assignments
}

fn zero(racks: &Racks) -> Load {
    racks.keys().map(|node| (*node, 0)).collect()
}

fn change(load: &mut Load, node: u32, by: isize) {
    let count = load.entry(node).or_default();
    *count = count.saturating_add_signed(by);
}

/// How many of these replicas are on the rack of a broker.
fn on_rack<'a>(replicas: impl Iterator<Item = &'a u32>, node: u32, racks: &Racks) -> usize {
    replicas
        .filter(|other| racks.get(other) == racks.get(&node))
        .count()
}

/// The replicas of a partition without one of them.
fn without(assignment: &[u32], position: usize) -> impl Iterator<Item = &u32> {
    assignment[..position].iter().chain(&assignment[position + 1..])
}

/// Reaches `factor` by removing replicas from the most crowded rack and broker, or adding them to the least crowded.
fn resize(assignment: &mut Vec<u32>, factor: usize, load: &mut Load, racks: &Racks) {
    while assignment.len() > factor {
        let weight = |position: &usize| {
            let node = assignment[*position];
            (on_rack(without(assignment, *position), node, racks), load[&node])
        };
        let heaviest = (0..assignment.len()).max_by_key(weight);
        let node = assignment.remove(heaviest.unwrap_or(0));
        change(load, node, -1);
    }
    while assignment.len() < factor {
        let free = load.iter().filter(|(node, _)| !assignment.contains(node));
        let best = free.min_by_key(|(node, count)| (on_rack(assignment.iter(), **node, racks), **count));
        let Some(node) = best.map(|(node, _)| *node) else {
            return;
        };
        assignment.push(node);
        change(load, node, 1);
    }
}

/// Moves replicas to racks where the partition has fewer; the preferred leader last.
fn use_all_racks(assignment: &mut [u32], load: &mut Load, racks: &Racks) {
    for position in (0..assignment.len()).rev() {
        let from = assignment[position];
        let crowd = |node: u32| on_rack(without(assignment, position), node, racks);
        let free = load
            .iter()
            .filter(|(node, _)| !assignment.contains(node) && crowd(**node) < crowd(from));
        let Some(to) = free
            .min_by_key(|(node, count)| (crowd(**node), **count))
            .map(|(node, _)| *node)
        else {
            continue;
        };
        assignment[position] = to;
        change(load, from, -1);
        change(load, to, 1);
    }
}

/// The least loaded broker that can take over the replica at `position` without a more crowded rack.
fn lightest_instead(load: &Load, assignment: &[u32], position: usize, racks: &Racks) -> Option<u32> {
    let crowd = |node: u32| on_rack(without(assignment, position), node, racks);
    let free = load
        .iter()
        .filter(|(node, _)| !assignment.contains(node) && crowd(**node) <= crowd(assignment[position]));
    free.min_by_key(|(_, count)| **count).map(|(node, _)| *node)
}

/// Moves replicas from brokers above their share to those below. The first rounds make only moves that help both
/// brokers, so that none is wasted; the last round handles the rest.
fn even_out(assignments: &mut [Vec<u32>], load: &mut Load, racks: &Racks) {
    let (total, brokers) = (load.values().sum::<usize>(), load.len().max(1));
    let (least, most) = (total / brokers, total.div_ceil(brokers));
    let rounds: [&dyn Fn(usize, usize) -> bool; 3] = [
        &|from, to| from > most && to < most,
        &|from, to| from > least && to < least,
        &|from, to| from > to + 1,
    ];
    for helps in rounds {
        loop {
            let mut moved = false;
            for assignment in assignments.iter_mut() {
                for position in 0..assignment.len() {
                    let Some(to) = lightest_instead(load, assignment, position, racks) else {
                        continue;
                    };
                    let from = assignment[position];
                    if helps(load[&from], load[&to]) {
                        assignment[position] = to;
                        change(load, from, -1);
                        change(load, to, 1);
                        moved = true;
                    }
                }
            }
            if !moved {
                break;
            }
        }
    }
}

/// Finds a chain of (partition, new leader) changes that shifts one leadership from a broker with the most to one with
/// at least two fewer, and leaves the other counts unchanged. `None` if there is no such chain.
fn leader_shift_path(assignments: &[Vec<u32>], leads: &Load) -> Option<Vec<(usize, u32)>> {
    let most = leads.values().max()?;
    let first = leads
        .iter()
        .filter(|(_, count)| *count == most)
        .map(|(node, _)| *node);
    let mut led: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
    for (partition, assignment) in assignments.iter().enumerate() {
        led.entry(*assignment.first()?).or_default().push(partition);
    }
    // Breadth-first search: each reached broker maps to its predecessor and the partition that links them.
    let mut reached: BTreeMap<u32, Option<(u32, usize)>> = first.map(|node| (node, None)).collect();
    let mut open: VecDeque<u32> = reached.keys().copied().collect();
    while let Some(node) = open.pop_front() {
        if leads[&node] + 1 < *most {
            let mut path = Vec::new();
            let mut at = node;
            while let Some(Some((from, partition))) = reached.get(&at) {
                path.push((*partition, at));
                at = *from;
            }
            return Some(path);
        }
        for partition in led.get(&node).into_iter().flatten() {
            for next in &assignments[*partition][1..] {
                if !reached.contains_key(next) {
                    reached.insert(*next, Some((node, *partition)));
                    open.push_back(*next);
                }
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn all(replicas: &[Vec<u32>], factor: usize) -> Vec<CurrentAssignment> {
        let current = |replicas: &Vec<u32>| CurrentAssignment {
            replicas: replicas.clone(),
            factor,
        };
        replicas.iter().map(current).collect()
    }

    /// Brokers on one rack, or on several in turn.
    fn on_racks(brokers: impl IntoIterator<Item = u32>, racks: u32) -> Racks {
        let rack = |node: u32| (node, (node % racks).to_string());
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
            .map(|node| (node, if node <= 3 { "a" } else { "b" }.to_owned()))
            .collect();
        let current = [vec![1, 2, 3, 4], vec![1], vec![4, 5, 6]]
            .map(|replicas| CurrentAssignment { replicas, factor: 4 });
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
            let racks_of = |nodes: &[u32]| nodes.iter().map(|node| &brokers[node]).collect::<BTreeSet<_>>().len();
            let most = racks_of(&brokers.keys().copied().collect::<Vec<_>>()).min(factor);
            for assignment in &assignments {
                let mut distinct = assignment.clone();
                distinct.sort_unstable();
                distinct.dedup();
                prop_assert_eq!(distinct.len(), factor);
                prop_assert!(assignment.iter().all(|node| brokers.contains_key(node)));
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
