//! Which brokers get the replicas of new partitions.

use std::collections::BTreeMap;

/// A broker and its rack.
pub(super) type BrokerRack<'a> = (u32, &'a str);

/// Spreads leaders evenly over the live brokers, and the replicas of each partition evenly over the racks.
///
/// An offline broker gets a replica only where no live one would do: there are too few, or its rack would be left out for good.
pub(super) struct Placement<'a> {
    live: Vec<BrokerRack<'a>>,
    offline: Vec<BrokerRack<'a>>,
    /// Live replicas that a partition needs to accept writes. This takes priority over rack balance.
    min_isr: usize,
    /// Rotates the placement, so that small topics do not all begin at the same broker.
    start: usize,
}

impl<'a> Placement<'a> {
    pub(super) fn new(
        live: &[BrokerRack<'a>],
        offline: Vec<BrokerRack<'a>>,
        min_isr: usize,
        start: usize,
    ) -> Placement<'a> {
        Placement {
            live: alternate_racks(live),
            offline,
            min_isr,
            start: start % live.len().max(1),
        }
    }

    /// The replicas of a new partition, the preferred leader first.
    pub(super) fn place(&self, partition: u32, factor: usize) -> Vec<u32> {
        self.complete(Vec::new(), partition, factor)
    }

    /// Extends `replicas` to `factor` brokers, or to all if there are fewer.
    pub(super) fn complete(&self, mut replicas: Vec<u32>, partition: u32, factor: usize) -> Vec<u32> {
        let candidates = self.in_turn(partition);
        while replicas.len() < factor {
            let chosen = || candidates.iter().filter(|(node, _)| replicas.contains(node));
            let live = replicas.iter().filter(|node| self.is_live(**node)).count();
            let needs_live = live + (factor - replicas.len()) <= self.min_isr;
            let free = candidates.iter().filter(|(node, _)| !replicas.contains(node));
            let best = free.min_by_key(|(node, rack)| {
                (
                    needs_live && !self.is_live(*node),
                    chosen().filter(|other| other.1 == *rack).count(),
                )
            });
            let Some((node, _)) = best else { break };
            replicas.push(*node);
        }
        replicas
    }

    pub(super) fn is_live(&self, node: u32) -> bool {
        self.live.iter().any(|home| home.0 == node)
    }

    /// All brokers in the order in which a partition prefers them. Each round over the brokers pairs a leader with other followers.
    fn in_turn(&self, partition: u32) -> Vec<BrokerRack<'a>> {
        let (turn, count) = (self.start + partition as usize, self.live.len());
        let mut order = self.live.clone();
        if count > 1 {
            order.rotate_left(turn % count);
            order[1..].rotate_left(turn / count % (count - 1));
        }
        let offline = self.offline.iter().cycle().skip(turn % self.offline.len().max(1));
        order.extend(offline.take(self.offline.len()));
        order
    }
}

/// Orders brokers so that neighbours are on different racks where possible.
fn alternate_racks<'a>(brokers: &[(u32, &'a str)]) -> Vec<(u32, &'a str)> {
    let mut racks: BTreeMap<&str, Vec<(u32, &'a str)>> = BTreeMap::new();
    for broker in brokers {
        racks.entry(broker.1).or_default().push(*broker);
    }
    let longest = racks.values().map(Vec::len).max().unwrap_or(0);
    let rounds = (0..longest).flat_map(|round| racks.values().filter_map(move |rack| rack.get(round)));
    rounds.copied().collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn place(
        live: &[BrokerRack<'_>],
        factor: usize,
        range: std::ops::Range<u32>,
        start: usize,
    ) -> Vec<Vec<u32>> {
        let placement = Placement::new(live, Vec::new(), 1, start);
        range.map(|index| placement.place(index, factor)).collect()
    }

    /// Brokers from 1 on, each on the rack that its letter names; capitals are offline.
    fn racks_of(racks: &str, factor: usize, min_isr: usize) -> BTreeSet<String> {
        let lower = racks.to_lowercase();
        let rack = |node: &u32| char::from(racks.as_bytes()[*node as usize - 1]);
        let homes = (0..racks.len()).map(|at| (at as u32 + 1, &lower[at..=at]));
        let (live, offline): (Vec<_>, Vec<_>) = homes.partition(|home| rack(&home.0).is_lowercase());
        let placement = Placement::new(&live, offline, min_isr, 3);
        let places = (0..60).map(|index| placement.place(index, factor));
        let sorted = |place: Vec<u32>| {
            assert!(placement.is_live(place[0]), "{place:?}");
            let mut racks: Vec<char> = place.iter().map(rack).collect();
            racks.sort_unstable();
            racks.into_iter().collect()
        };
        places.map(sorted).collect()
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
    fn one_broker_takes_everything() {
        assert_eq!(place(&[(4, "")], 1, 3..5, 9), [[4], [4]]);
        assert!(place(&[], 1, 0..1, 0)[0].is_empty());
    }
}
