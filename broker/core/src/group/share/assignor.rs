//! Which members of a share group fetch from which partitions.
//!
//! A client fetches from the leaders of all its partitions, and the locks run while records wait in its buffer. So a member
//! gets few partitions, as from Kafka's `simple` assignor, and preferably those of one leader.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::PartitionId;
use crate::metadata_cache::MetadataCache;

pub(super) struct Subscriber<'a> {
    pub(super) topics: &'a [String],
    pub(super) previous: &'a [PartitionId],
}

/// The sorted partitions of each member. Topics with the same subscribers are spread together.
pub(super) fn assign(metadata: &MetadataCache, members: &[Subscriber<'_>]) -> Vec<Vec<PartitionId>> {
    let mut holders = BTreeMap::<PartitionId, Vec<usize>>::new();
    for (number, member) in members.iter().enumerate() {
        for at in member.previous {
            holders.entry(*at).or_default().push(number);
        }
    }
    let mut targets = vec![Vec::new(); members.len()];
    for (subscribers, mut partitions) in by_subscribers(metadata, members) {
        let leader = |at: &PartitionId| metadata.partition(*at)?.replicas.first().copied();
        partitions.sort_by_cached_key(leader);
        let mut previous = vec![Vec::new(); subscribers.len()];
        for (position, at) in partitions.iter().enumerate() {
            let holders = holders.get(at).into_iter().flatten();
            for rank in holders.filter_map(|it| subscribers.binary_search(it).ok()) {
                previous[rank].push(position);
            }
        }
        for own in &mut previous {
            // A member keeps the partitions of the leader of which it has most.
            let mut runs =
                Vec::from_iter(own.chunk_by(|a, b| leader(&partitions[*a]) == leader(&partitions[*b])));
            runs.sort_by_key(|run| Reverse(run.len()));
            *own = runs.concat();
        }
        for (member, own) in subscribers.iter().zip(spread(partitions.len(), &previous)) {
            targets[*member].extend(own.iter().map(|position| partitions[*position]));
        }
    }
    targets.iter_mut().for_each(|own| own.sort_unstable());
    targets
}

fn by_subscribers(
    metadata: &MetadataCache,
    members: &[Subscriber<'_>],
) -> BTreeMap<Vec<usize>, Vec<PartitionId>> {
    let mut topics = BTreeMap::<&str, Vec<usize>>::new();
    for (number, member) in members.iter().enumerate() {
        for name in member.topics {
            topics.entry(name).or_default().push(number);
        }
    }
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (name, subscribers) in topics {
        if let Some(topic) = metadata.named(name).filter(|it| !it.partitions.is_empty()) {
            all.entry(subscribers)
                .or_default()
                .extend(super::partitions(topic));
        }
    }
    all
}

/// Gives all partitions the same number of members, the lowest that leaves no member idle. The members' numbers of
/// partitions differ by at most one. Each keeps what it can of its `previous` ones, the earlier first.
fn spread(partitions: usize, previous: &[Vec<usize>]) -> Vec<Vec<usize>> {
    let members = previous.len();
    let sharing = members.div_ceil(partitions);
    let (least, mut spare) = (partitions * sharing / members, partitions * sharing % members);
    let mut vacancies = vec![sharing; partitions];
    let mut assigned = vec![Vec::new(); members];
    for (own, previous) in assigned.iter_mut().zip(previous) {
        for &at in previous {
            if vacancies[at] > 0 && own.len() < least + spare.min(1) {
                spare -= usize::from(own.len() == least);
                vacancies[at] -= 1;
                own.push(at);
            }
        }
    }
    let mut vacant = (0..partitions).flat_map(|at| std::iter::repeat_n(at, vacancies[at]));
    // Nobody gets a partition twice here: where partitions are shared, `least` is 1.
    for own in &mut assigned {
        own.extend(vacant.by_ref().take(least.saturating_sub(own.len())));
    }
    for at in vacant {
        let taker = assigned
            .iter_mut()
            .find(|own| own.len() == least && !own.contains(&at));
        taker
            .expect("more members have room than share a partition")
            .push(at);
    }
    assigned
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn assignments_stay_even_and_stable(steps in prop::collection::vec((0..3usize, 1..30usize), 1..12)) {
            let (mut partitions, mut assigned) = (1, Vec::new());
            for (added, members) in steps {
                partitions += added;
                assigned.reverse();
                assigned.resize(members, Vec::new());
                assigned = spread(partitions, &assigned);
                for at in 0..partitions {
                    let sharing = assigned.iter().filter(|own| own.contains(&at)).count();
                    prop_assert_eq!(sharing, members.div_ceil(partitions));
                }
                let least = assigned.iter().map(Vec::len).min().unwrap();
                prop_assert!(least > 0 && assigned.iter().all(|own| own.len() <= least + 1));
                prop_assert_eq!(&spread(partitions, &assigned), &assigned);
            }
        }
    }
}
