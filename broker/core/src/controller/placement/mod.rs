//! Which brokers get the replicas of new partitions.
//!
//! A round robin drafts a topic by itself. It would leave every topic of a size uneven in the same way, so a [`revision`]
//! then weighs the draft against the cluster's [`Load`].

mod load;
mod revision;

use std::collections::BTreeMap;

use crate::controller::planner::Availability;
use crate::metadata::shard_load::ShardLoad;
use crate::{NodeId, PartitionId, TopicId};
pub(super) use load::{BrokerShape, Count, Load};
use revision::{Draft, Home, Revision};

/// Only this many partitions of a request are revised, or one per broker if that is more. What a draft leaves uneven does
/// not grow with its size.
const REVISED_PARTITIONS: usize = 64;

/// A broker that can get replicas.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub(super) node: NodeId,
    pub(super) rack: &'a str,
    pub(super) shards: u16,
    pub(super) availability: Availability,
}

/// Spreads a topic's leaders evenly over the live brokers and their shards, and the replicas of each partition evenly over
/// the racks.
///
/// An offline broker gets a replica only where no live one would do: there are too few, or its rack would be left out for good.
pub(super) struct Placement<'a> {
    topic: TopicId,
    live: Vec<Candidate<'a>>,
    offline: Vec<Candidate<'a>>,
    /// Live replicas that a partition needs to accept writes. This takes priority over rack balance.
    min_isr: usize,
    /// After this many partitions, the round robins over the brokers and over the shards are both back at their start.
    period: usize,
    leaders: ShardLoad,
    followers: ShardLoad,
}

impl<'a> Placement<'a> {
    pub(super) fn new(
        topic: TopicId,
        live: &[Candidate<'a>],
        offline: Vec<Candidate<'a>>,
        min_isr: usize,
    ) -> Placement<'a> {
        let load = ShardLoad::new(live.iter().chain(&offline).map(|it| (it.node, it.shards)));
        let shards = usize::from(live.iter().map(|it| it.shards).max().unwrap_or(1).max(1));
        let mut multiples = (1..=shards).map(|count| count * live.len().max(1));
        Placement {
            topic,
            live: alternate_racks(live),
            offline,
            min_isr,
            period: multiples.find(|it| it.is_multiple_of(shards)).unwrap_or(shards),
            leaders: load.clone(),
            followers: load,
        }
    }

    /// Varies a random id until the topic begins where the cluster has the least.
    pub(super) fn topic_id(
        random: TopicId,
        partitions: u32,
        live: &[Candidate<'a>],
        cluster: &Load,
    ) -> TopicId {
        let placement = Placement::new(random, live, Vec::new(), 1);
        let start = cluster.start(partitions, |node| placement.is_live(node));
        start.map_or(random, |it| it.topic_id(random, |id| placement.first_leader(id)))
    }

    /// The replicas of the partitions `indexes`, the preferred leader first: `factor` brokers, or all if there are fewer.
    /// The topic's `existing` replicas, which `cluster` includes, stay. Call it once.
    pub(super) fn assign(
        &mut self,
        cluster: &Load,
        existing: &[&[NodeId]],
        indexes: &[u32],
        factor: usize,
    ) -> Vec<Vec<NodeId>> {
        let numbered = || (0..).zip(existing.iter().copied());
        numbered().for_each(|(index, replicas)| self.count(index, replicas));
        let mut revision = Revision::new(cluster, numbered().map(|(index, it)| (self.partition(index), it)));
        let present = |index: u32| existing.get(index as usize).copied().unwrap_or_default();
        let revised = REVISED_PARTITIONS.max(self.live.len());
        let (early, late) = indexes.split_at(indexes.len().saturating_sub(revised));
        let mut places = Vec::with_capacity(indexes.len());
        for &index in early {
            let replicas = self.extend(present(index).to_vec(), index, factor, factor);
            revision.note(self.partition(index), present(index), &replicas);
            places.push(replicas);
        }
        let surplus = self.surplus(cluster);
        let draft = |&index: &u32| {
            let at = self.partition(index);
            Draft::new(
                at,
                present(index).to_vec(),
                self.homes(at, factor, cluster, &surplus),
            )
        };
        let mut drafts: Vec<_> = late.iter().map(draft).collect();
        // The leaders are settled first, because the racks of the followers depend on them.
        for length in [1, factor] {
            revision.extend(&mut drafts, |replicas, index| {
                self.extend(replicas, index, length, factor)
            });
        }
        places.extend(drafts.into_iter().map(Draft::into_replicas));
        places
    }

    /// By live broker: its replicas above the mean of those in racks of that size. The rack rule may load others differently.
    fn surplus(&self, cluster: &Load) -> BTreeMap<NodeId, i32> {
        let mut by_rack_size: BTreeMap<usize, Vec<NodeId>> = BTreeMap::new();
        for broker in &self.live {
            let size = self.live.iter().filter(|it| it.rack == broker.rack).count();
            by_rack_size.entry(size).or_default().push(broker.node);
        }
        let above_mean = |nodes: Vec<NodeId>| {
            let (count, sum) = (
                nodes.len() as i32,
                nodes.iter().map(|it| cluster.replicas_of(*it)).sum::<i32>(),
            );
            nodes
                .into_iter()
                .map(move |it| (it, (cluster.replicas_of(it) * count - sum) / count))
        };
        by_rack_size.into_values().flat_map(above_mean).collect()
    }

    fn homes(
        &self,
        at: PartitionId,
        factor: usize,
        cluster: &Load,
        surplus: &BTreeMap<NodeId, i32>,
    ) -> Vec<Home<'a>> {
        let home = |it: &Candidate<'a>| {
            Some(Home {
                node: it.node,
                rack: it.rack,
                site: cluster.site(it.node, at)?,
                handicap: surplus.get(&it.node).map_or(0, |it| handicap(*it, factor)),
                is_offline: self.is_offline(it, at),
                is_last_resort: it.availability.is_last_resort(factor),
            })
        };
        self.live.iter().chain(&self.offline).filter_map(home).collect()
    }

    /// Counts an existing partition, so that later ones make up for where it is.
    fn count(&mut self, index: u32, replicas: &[NodeId]) {
        for (position, node) in replicas.iter().enumerate() {
            let partition = self.partition(index);
            self.load_at(position).add(*node, partition);
        }
    }

    /// Extends `replicas`, which are counted already, to the first `length` of `factor` brokers.
    fn extend(&mut self, mut replicas: Vec<NodeId>, index: u32, length: usize, factor: usize) -> Vec<NodeId> {
        let (candidates, partition) = (self.in_turn(index), self.partition(index));
        while replicas.len() < length {
            let suitable = self.most_suitable(&candidates, partition, &replicas, factor);
            let load = self.load_at(replicas.len());
            let Some(node) = load.best_broker(&suitable, partition) else {
                break;
            };
            load.add(node, partition);
            replicas.push(node);
        }
        replicas
    }

    /// Whether a replica there could be written now.
    pub(super) fn takes(&self, node: NodeId, at: PartitionId) -> bool {
        self.live
            .iter()
            .any(|it| it.node == node && !it.availability.excludes(at))
    }

    fn is_offline(&self, candidate: &Candidate<'_>, at: PartitionId) -> bool {
        self.offline.iter().any(|it| it.node == candidate.node) || candidate.availability.excludes(at)
    }

    fn is_live(&self, node: NodeId) -> bool {
        self.live.iter().any(|it| it.node == node)
    }

    /// The preferred leader that the first partition of a new topic would get.
    fn first_leader(&self, topic: TopicId) -> Option<NodeId> {
        Some(self.live.get(self.start(topic))?.node)
    }

    fn partition(&self, index: u32) -> PartitionId {
        let topic = self.topic;
        PartitionId { topic, index }
    }

    fn load_at(&mut self, position: usize) -> &mut ShardLoad {
        match position {
            0 => &mut self.leaders,
            _ => &mut self.followers,
        }
    }

    /// Rotates the placement, so that small topics do not all begin at the same broker.
    fn start(&self, topic: TopicId) -> usize {
        (usize::from(topic.0[0]) + usize::from(topic.0[15])) % self.live.len().max(1)
    }

    /// The candidates for the next replica that are best for availability.
    fn most_suitable(
        &self,
        candidates: &[Candidate<'a>],
        at: PartitionId,
        replicas: &[NodeId],
        factor: usize,
    ) -> Vec<NodeId> {
        let (chosen, free): (Vec<&Candidate<'_>>, Vec<_>) =
            candidates.iter().partition(|it| replicas.contains(&it.node));
        let live = chosen
            .iter()
            .filter(|it| self.is_live(it.node) && !it.availability.excludes(at))
            .count();
        let needs_live = live + (factor - replicas.len()) <= self.min_isr;
        let rank = |candidate: &Candidate<'_>| {
            let is_offline = self.is_offline(candidate, at);
            let on_rack = chosen.iter().filter(|it| it.rack == candidate.rack).count();
            (
                needs_live && is_offline,
                on_rack,
                is_offline,
                candidate.availability.is_last_resort(factor),
            )
        };
        let (mut best, mut suitable) = ((true, usize::MAX, true, true), Vec::with_capacity(free.len()));
        for candidate in free {
            let rank = rank(candidate);
            if rank < best {
                best = rank;
                suitable.clear();
            }
            if rank == best {
                suitable.push(candidate.node);
            }
        }
        suitable
    }

    /// All brokers in the order in which a partition prefers equally loaded ones. Each round over the brokers pairs a
    /// leader with other followers. Each period skips a broker; otherwise a broker would always get the same shards.
    fn in_turn(&self, index: u32) -> Vec<Candidate<'a>> {
        let (turn, count) = (self.start(self.topic) + index as usize, self.live.len());
        let mut order = self.live.clone();
        if count > 1 {
            order.rotate_left((turn + index as usize / self.period) % count);
            order[1..].rotate_left(turn / count % (count - 1));
        }
        let offline = self.offline.iter().cycle().skip(turn % self.offline.len().max(1));
        order.extend(offline.take(self.offline.len()));
        order
    }
}

/// How many leaders a broker is spared for a surplus of replicas. Partitions with few followers cannot even that out otherwise.
fn handicap(surplus: i32, factor: usize) -> i32 {
    match factor {
        1 => surplus.clamp(-4, 4),
        2 => (surplus / 2).clamp(-2, 2),
        _ => 0,
    }
}

/// Orders brokers so that neighbours are on different racks where possible.
fn alternate_racks<'a>(brokers: &[Candidate<'a>]) -> Vec<Candidate<'a>> {
    let mut racks: BTreeMap<&str, Vec<Candidate<'a>>> = BTreeMap::new();
    for broker in brokers {
        racks.entry(broker.rack).or_default().push(*broker);
    }
    let longest = racks.values().map(Vec::len).max().unwrap_or(0);
    let rounds = (0..longest).flat_map(|round| racks.values().filter_map(move |rack| rack.get(round)));
    rounds.copied().collect()
}

#[cfg(test)]
mod tests {
    mod totals;

    use std::collections::BTreeSet;

    use super::*;

    impl Placement<'_> {
        /// Drafts one more partition.
        fn place(&mut self, index: u32, factor: usize) -> Vec<u32> {
            self.extend(Vec::new(), index, factor, factor)
                .into_iter()
                .map(|it| it.0)
                .collect()
        }

        /// Drafts and revises the partitions of a cluster's first topic.
        fn place_all(&mut self, range: std::ops::Range<u32>, factor: usize) -> Vec<Vec<u32>> {
            let load = no_load(&[&self.live[..], &self.offline[..]].concat());
            self.assign(&load, &[], &Vec::from_iter(range), factor)
                .iter()
                .map(|nodes| nodes.iter().map(|it| it.0).collect())
                .collect()
        }
    }

    fn no_load(brokers: &[Candidate<'_>]) -> Load {
        let shape = |it: &Candidate<'_>| BrokerShape {
            node: it.node,
            shards: it.shards,
            drives: 1,
        };
        let mut shapes: Vec<_> = brokers.iter().map(shape).collect();
        shapes.sort_by_key(|it| it.node);
        Load::new(&shapes)
    }

    fn topic(start: u8) -> TopicId {
        TopicId(u128::from(start).to_be_bytes())
    }

    fn candidates<'a>(brokers: &[(u32, &'a str)]) -> Vec<Candidate<'a>> {
        let candidate = |&(node, rack)| Candidate {
            node: NodeId(node),
            rack,
            shards: 1,
            availability: Availability::Open,
        };
        brokers.iter().map(candidate).collect()
    }

    /// Brokers from 0 on, with these shard counts.
    fn with_shards(shards: &[u16]) -> Vec<Candidate<'static>> {
        let candidate = |(node, &shards)| Candidate {
            node,
            rack: "",
            shards,
            availability: Availability::Open,
        };
        (0..).map(NodeId).zip(shards).map(candidate).collect()
    }

    /// Partitions by broker and shard, and a summary of each broker.
    struct Counts(Vec<Vec<u32>>, Vec<Summary>);

    #[derive(Clone, Default)]
    struct Summary {
        total: u32,
        min: u32,
        max: u32,
        /// By number of partitions: the shards that have more.
        above: Vec<usize>,
    }

    impl Counts {
        fn new(shards: &[u16]) -> Counts {
            Counts(
                shards.iter().map(|count| vec![0; usize::from(*count)]).collect(),
                vec![Summary::default(); shards.len()],
            )
        }

        fn add(&mut self, nodes: &[u32], topic: TopicId, index: u32) {
            for node in nodes {
                let shards = &mut self.0[*node as usize];
                let shard = PartitionId { topic, index }.shard(shards.len() as u16);
                let (before, summary) = (shards[usize::from(shard.0)], &mut self.1[*node as usize]);
                shards[usize::from(shard.0)] += 1;
                summary.total += 1;
                if before == summary.max {
                    summary.max += 1;
                    summary.above.push(0);
                }
                summary.above[before as usize] += 1;
                summary.min += u32::from(summary.above[before as usize] == shards.len());
            }
        }

        /// The greatest difference between two brokers, or between two shards of one.
        fn spread(&self) -> u32 {
            let totals = || self.1.iter().map(|it| it.total);
            let between = totals().max().unwrap() - totals().min().unwrap();
            self.1.iter().map(|it| it.max - it.min).fold(between, u32::max)
        }
    }

    fn place(live: &[(u32, &str)], factor: usize, range: std::ops::Range<u32>, start: u8) -> Vec<Vec<u32>> {
        let mut placement = Placement::new(topic(start), &candidates(live), Vec::new(), 1);
        placement.place_all(range, factor)
    }

    /// Brokers from 1 on, each on the rack that its letter names; capitals are offline.
    fn racks_of(racks: &str, factor: usize, min_isr: usize) -> BTreeSet<String> {
        let lower = racks.to_lowercase();
        let rack = |node: &u32| char::from(racks.as_bytes()[*node as usize - 1]);
        let homes = (0..racks.len()).map(|at| (at as u32 + 1, &lower[at..=at]));
        let (live, offline): (Vec<_>, Vec<_>) = homes.partition(|home| rack(&home.0).is_lowercase());
        let mut placement = Placement::new(topic(3), &candidates(&live), candidates(&offline), min_isr);
        let places = placement.place_all(0..60, factor);
        let sorted = |place: Vec<u32>| {
            assert!(placement.is_live(NodeId(place[0])), "{place:?}");
            let mut racks: Vec<char> = place.iter().map(rack).collect();
            racks.sort_unstable();
            racks.into_iter().collect()
        };
        places.into_iter().map(sorted).collect()
    }

    #[test]
    fn racks_get_equal_shares_also_while_brokers_are_offline() {
        for (racks, factor, min_isr, expected) in [
            ("aaabbb", 4, 2, "aabb"),
            ("aaaaabbc", 5, 2, "aabbc"),
            ("aabC", 3, 2, "Cab"),
            ("aAbc", 3, 2, "abc"),
            ("abcD", 3, 2, "abc"),
            ("aaBB", 3, 2, "Baa"),
            ("aaaB", 3, 3, "aaa"),
            ("aAA", 3, 2, "AAa"),
        ] {
            assert_eq!(
                racks_of(racks, factor, min_isr),
                [expected.to_owned()].into(),
                "{racks}"
            );
        }
    }

    #[test]
    fn leaders_and_followers_are_spread_evenly() {
        let brokers: Vec<(u32, &str)> = (1..=5).map(|node| (node, "")).collect();
        let places = place(&brokers, 3, 0..100, 7);
        let mut led = BTreeMap::new();
        let mut held = BTreeMap::new();
        for place in &places {
            assert_eq!(place.iter().collect::<BTreeSet<_>>().len(), 3, "{place:?}");
            *led.entry(place[0]).or_insert(0) += 1;
            place.iter().for_each(|node| *held.entry(*node).or_insert(0) += 1);
        }
        assert!(led.values().all(|count| *count == 20), "{led:?}");
        assert!(held.values().all(|count| (55..=65).contains(count)), "{held:?}");
    }

    #[test]
    fn a_topic_of_any_size_is_spread_evenly_over_the_shards() {
        for (brokers, shards) in (1..=8).flat_map(|brokers| (1..=64).map(move |shards| (brokers, shards))) {
            let (layout, topic) = (vec![shards; brokers], topic(shards as u8));
            let mut placement = Placement::new(topic, &with_shards(&layout), Vec::new(), 1);
            let (mut leaders, mut replicas) = (Counts::new(&layout), Counts::new(&layout));
            for index in 0..2 * brokers as u32 * u32::from(shards) + 3 {
                let place = placement.place(index, 3);
                leaders.add(&place[..1], topic, index);
                replicas.add(&place, topic, index);
                let spreads = (leaders.spread(), replicas.spread());
                assert!(
                    spreads.0 <= 1 && spreads.1 <= 4,
                    "{brokers} x {shards}, {index}: {spreads:?}"
                );
            }
        }
    }

    #[test]
    fn brokers_with_different_shard_counts_stay_nearly_even() {
        for layout in [&[2, 3][..], &[1, 64], &[4, 8, 8], &[24, 24, 32], &[2, 2, 4, 4, 6]] {
            let mut placement = Placement::new(topic(5), &with_shards(layout), Vec::new(), 1);
            let mut leaders = Counts::new(layout);
            for index in 0..400 {
                leaders.add(&placement.place(index, 1), topic(5), index);
                assert!(leaders.spread() <= 3, "{layout:?}, {index}: {:?}", leaders.0);
            }
        }
    }

    #[test]
    fn added_partitions_make_up_for_moved_ones() {
        let (layout, topic) = ([2, 2], topic(1));
        let mut placement = Placement::new(topic, &with_shards(&layout), Vec::new(), 1);
        let mut leaders = Counts::new(&layout);
        for index in 0..16 {
            placement.count(index, &[NodeId(index % 2)]);
            leaders.add(&[index % 2], topic, index);
        }
        assert_eq!(leaders.spread(), 8);
        (16..32).for_each(|index| leaders.add(&placement.place(index, 1), topic, index));
        assert_eq!(leaders.0, [[8, 8], [8, 8]]);
    }

    #[test]
    fn topics_of_one_partition_are_spread_evenly_by_their_ids() {
        for (brokers, shards) in (1..=8).flat_map(|brokers| [1, 2, 3, 24, 64].map(|shards| (brokers, shards)))
        {
            let layout = vec![shards; brokers];
            let live = with_shards(&layout);
            let (mut load, mut leaders) = (no_load(&live), Counts::new(&layout));
            for number in 1..=brokers as u128 * u128::from(shards) + 3 {
                let random = TopicId(
                    number
                        .wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
                        .to_be_bytes(),
                );
                let topic = Placement::topic_id(random, 1, &live, &load);
                assert_eq!(topic.0[..14], random.0[..14]);
                let place = Placement::new(topic, &live, Vec::new(), 1)
                    .assign(&load, &[], &[0], 1)
                    .remove(0);
                load.replace(PartitionId { topic, index: 0 }, &[], &place);
                leaders.add(
                    &place.iter().copied().map(|it| it.0).collect::<Vec<_>>(),
                    topic,
                    0,
                );
                assert!(leaders.spread() <= 1, "{brokers} x {shards}: {:?}", leaders.0);
            }
        }
    }

    #[test]
    fn replicas_are_on_different_racks() {
        let brokers = [(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "c"), (6, "c")];
        let rack = |node: u32| brokers.iter().find(|broker| broker.0 == node).unwrap().1;
        for place in place(&brokers, 3, 0..60, 0) {
            let racks: BTreeSet<&str> = place.iter().map(|node| rack(*node)).collect();
            assert_eq!(racks.len(), 3, "{place:?}");
        }
        let two = [(1, "a"), (2, "a"), (3, "b")];
        let all = place(&two, 3, 0..3, 0);
        assert!(all.iter().all(|place| place.len() == 3));
    }

    #[test]
    fn a_drained_broker_gets_no_partition_that_it_alone_could_lead() {
        let mut live = with_shards(&[1, 1]);
        live[0].availability = Availability::Drained;
        for (factor, count) in [(1, 0), (2, 8)] {
            let mut placement = Placement::new(topic(0), &live, Vec::new(), 1);
            let drained = placement
                .place_all(0..8, factor)
                .into_iter()
                .filter(|it| it.contains(&0));
            assert_eq!(drained.count(), count);
        }
    }

    #[test]
    fn one_broker_takes_everything() {
        assert_eq!(place(&[(4, "")], 1, 3..5, 9), [[4], [4]]);
        assert!(place(&[], 1, 0..1, 0)[0].is_empty());
    }
}
