//! The server-side assignors of KIP-848. Members are numbered in a stable order.

use std::collections::{BTreeMap, BTreeSet};

use super::sliced::StepBudget;
use crate::{PartitionId, TopicId};

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SubscribedTopic {
    pub(super) partitions: u32,
    /// In rising order; not empty.
    pub(super) subscribers: Vec<usize>,
}

pub(super) type Subscriptions = BTreeMap<TopicId, SubscribedTopic>;
pub(super) type Owners = BTreeMap<PartitionId, usize>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Assignor {
    /// Balances the number of partitions, and moves few.
    Uniform,
    /// Gives each subscriber a contiguous range of each topic, so that equal topics are co-partitioned.
    Range,
}

impl Assignor {
    pub(super) fn named(name: &str) -> Option<Assignor> {
        [Assignor::Uniform, Assignor::Range]
            .into_iter()
            .find(|assignor| assignor.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
        }
    }

    pub(super) async fn assign(
        self,
        members: usize,
        topics: &Subscriptions,
        previous: Vec<(PartitionId, usize)>,
        budget: &StepBudget,
    ) -> Owners {
        match self {
            Assignor::Uniform => uniform(members, topics, previous, budget).await,
            Assignor::Range => range(topics, budget).await,
        }
    }
}

fn partitions(topic: TopicId, count: u32) -> impl Iterator<Item = PartitionId> {
    (0..count).map(move |index| PartitionId { topic, index })
}

async fn range(topics: &Subscriptions, budget: &StepBudget) -> Owners {
    let mut owners = Owners::new();
    for (id, topic) in topics {
        let (count, members) = (topic.partitions as usize, topic.subscribers.len());
        let share = move |rank| count / members + usize::from(rank < count % members);
        let ranked = topic.subscribers.iter().enumerate();
        let takers = ranked.flat_map(|(rank, member)| std::iter::repeat_n(*member, share(rank)));
        for (at, member) in partitions(*id, topic.partitions).zip(takers) {
            budget.spend(1).await;
            owners.insert(at, member);
        }
    }
    owners
}

async fn uniform(
    members: usize,
    topics: &Subscriptions,
    previous: Vec<(PartitionId, usize)>,
    budget: &StepBudget,
) -> Owners {
    let mut owners = Owners::new();
    for (at, member) in previous {
        budget.spend(1).await;
        let topic = topics.get(&at.topic).filter(|topic| at.index < topic.partitions);
        if topic.is_some_and(|topic| topic.subscribers.binary_search(&member).is_ok()) {
            owners.insert(at, member);
        }
    }
    let mut loads = vec![0; members];
    owners.values().for_each(|member| loads[*member] += 1);
    let total: usize = topics.values().map(|topic| topic.partitions as usize).sum();
    // Free partitions go first, then those of members above their share, so that nobody both gives and takes.
    for keep in [usize::MAX, total.div_ceil(members.max(1)), 0] {
        while balance(topics, &mut owners, &mut loads, keep, budget).await {}
    }
    owners
}

/// Gives the least loaded subscribers what is free, and what members with more than `keep` can spare. Whether anything moved.
async fn balance(
    topics: &Subscriptions,
    owners: &mut Owners,
    loads: &mut [usize],
    keep: usize,
    budget: &StepBudget,
) -> bool {
    let mut has_moved = false;
    for (id, topic) in topics {
        budget.spend(topic.subscribers.len()).await;
        let mut by_load: BTreeSet<(usize, usize)> = topic
            .subscribers
            .iter()
            .map(|member| (loads[*member], *member))
            .collect();
        for at in partitions(*id, topic.partitions) {
            budget.spend(1).await;
            let Some(&(least, taker)) = by_load.first() else {
                break;
            };
            if owners
                .get(&at)
                .is_some_and(|owner| loads[*owner] <= keep.max(least + 1))
            {
                continue;
            }
            let giver = owners.insert(at, taker).map(|giver| (giver, loads[giver] - 1));
            for (member, load) in giver.into_iter().chain([(taker, least + 1)]) {
                by_load.remove(&(loads[member], member));
                by_load.insert((load, member));
                loads[member] = load;
            }
            has_moved = true;
        }
    }
    has_moved
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use std::task::Poll;

    use super::super::sliced::Sliced;
    use super::*;

    /// Runs an assignor in slices of three steps.
    fn assign(assignor: Assignor, members: usize, topics: Subscriptions, previous: &Owners) -> Owners {
        let (budget, previous) = (StepBudget::default(), previous.clone().into_iter().collect());
        let own = budget.clone();
        let mut work = Sliced::new(async move { assignor.assign(members, &topics, previous, &own).await });
        loop {
            budget.refill(3);
            if let Poll::Ready(owners) = work.resume() {
                return owners;
            }
        }
    }

    fn subscriptions(sizes: &[u32], members: usize) -> Subscriptions {
        let topic = |partitions: &u32| SubscribedTopic {
            partitions: *partitions,
            subscribers: (0..members).collect(),
        };
        (0..)
            .map(|id| TopicId([id; 16]))
            .zip(sizes.iter().map(topic))
            .collect()
    }

    #[test]
    fn range_co_partitions_equal_topics() {
        let owners = assign(Assignor::Range, 3, subscriptions(&[5, 5], 3), &Owners::new());
        assert_eq!(
            owners.into_values().collect::<Vec<_>>(),
            [0, 0, 1, 1, 2, 0, 0, 1, 1, 2]
        );
    }

    #[test]
    fn uniform_respects_different_subscriptions() {
        let mut topics = subscriptions(&[4, 4], 2);
        topics.get_mut(&TopicId([1; 16])).unwrap().subscribers = vec![0];
        let owners = assign(Assignor::Uniform, 2, topics, &Owners::new());
        assert_eq!(owners.into_values().collect::<Vec<_>>(), [1, 1, 1, 1, 0, 0, 0, 0]);
    }

    proptest! {
        #[test]
        fn uniform_is_balanced_and_moves_only_to_a_new_member(sizes in prop::collection::vec(1..20u32, 1..5), old in 1..9usize) {
            let before = assign(Assignor::Uniform, old, subscriptions(&sizes, old), &Owners::new());
            let after = assign(Assignor::Uniform, old + 1, subscriptions(&sizes, old + 1), &before);
            prop_assert_eq!(after.len() as u32, sizes.iter().sum::<u32>());
            let loads = || (0..=old).map(|member| after.values().filter(|owner| **owner == member).count());
            prop_assert!(loads().max().unwrap() - loads().min().unwrap() <= 1);
            prop_assert!(after.iter().all(|(at, owner)| *owner == old || before[at] == *owner));
        }
    }
}
