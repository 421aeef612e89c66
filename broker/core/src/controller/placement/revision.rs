//! Revises a drafted placement, so that what one topic leaves uneven makes up for what the others left.
//!
//! A replica moves to another broker, perhaps displacing others, or two exchange their brokers, whenever that lowers their
//! [`Price`]. No change makes a partition less available, and a draft that is even stays as it is.

use std::ops::{Add, Sub};

use super::load::{Count, Load, Role, Site};
use crate::{NodeId, PartitionId};

/// A replica may exchange its broker with this many of the next ones. The limit keeps a pass linear.
const PARTNERS: usize = 24;
/// The most moves in a chain, and how many of a broker's replicas are considered for each.
const CHAIN: usize = 4;
const DISPLACEABLE: usize = 6;
/// Chains are costly and seldom needed, so they begin only at this many replicas.
const CHAIN_STARTS: usize = 12;
/// The few changes that later passes would find are left to the next topic.
const PASSES: usize = 8;

/// A broker, as a home for one partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct Home<'a> {
    pub(super) node: NodeId,
    pub(super) rack: &'a str,
    pub(super) site: Site,
    /// Counts as that many more leaders.
    pub(super) handicap: i32,
    pub(super) is_offline: bool,
    pub(super) is_last_resort: bool,
}

/// A partition whose replicas are being chosen.
pub(super) struct Draft<'a> {
    at: PartitionId,
    replicas: Vec<NodeId>,
    /// In the order of their ids.
    homes: Vec<Home<'a>>,
}

impl<'a> Draft<'a> {
    pub(super) fn new(at: PartitionId, replicas: Vec<NodeId>, mut homes: Vec<Home<'a>>) -> Draft<'a> {
        homes.sort_unstable_by_key(|it| it.node);
        Draft { at, replicas, homes }
    }

    pub(super) fn into_replicas(self) -> Vec<NodeId> {
        self.replicas
    }

    fn home(&self, node: NodeId) -> Option<Home<'a>> {
        let found = self.homes.binary_search_by_key(&node, |it| it.node);
        Some(self.homes[found.ok()?])
    }

    /// Whether the partition is as available with `new` in place of `old`.
    fn may_replace(&self, old: Home<'_>, new: Home<'_>) -> bool {
        let on_rack = |rack: &str| {
            let others = self.replicas.iter().filter(|node| **node != old.node);
            others
                .filter_map(|node| self.home(*node))
                .filter(|it| it.rack == rack)
                .count()
        };
        !self.replicas.contains(&new.node)
            && (old.is_offline, old.is_last_resort) == (new.is_offline, new.is_last_resort)
            && (old.rack == new.rack || on_rack(old.rack) == on_rack(new.rack))
    }

    fn replica(&self, draft: usize, position: usize) -> Option<Replica<'a>> {
        let leader = self.home(self.replicas[0]).map(|it| it.site);
        Some(Replica {
            draft,
            position,
            role: Role::at(position, leader),
            home: self.home(self.replicas[position])?,
        })
    }
}

/// A replica that may still change its broker.
#[derive(Clone, Copy)]
struct Replica<'a> {
    draft: usize,
    position: usize,
    role: Role,
    home: Home<'a>,
}

impl<'a> Replica<'a> {
    /// The home that this replica would have on the other's broker, if it may go there once the other has left.
    fn home_of(&self, other: &Replica<'_>, drafts: &[Draft<'a>]) -> Option<Home<'a>> {
        let draft = &drafts[self.draft];
        let home = draft.home(other.home.node)?;
        let is_allowed = if self.draft == other.draft {
            self.home.is_offline == home.is_offline
        } else {
            draft.may_replace(self.home, home)
        };
        is_allowed.then_some(home)
    }

    fn move_to(&mut self, home: Home<'a>, drafts: &mut [Draft<'a>]) {
        drafts[self.draft].replicas[self.position] = home.node;
        self.home = home;
    }
}

/// What is at a site already, the most important count first.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Price([i32; 4]);

impl Add for Price {
    type Output = Price;

    fn add(self, other: Price) -> Price {
        Price(std::array::from_fn(|rank| self.0[rank] + other.0[rank]))
    }
}

impl Sub for Price {
    type Output = Price;

    fn sub(self, other: Price) -> Price {
        Price(std::array::from_fn(|rank| self.0[rank] - other.0[rank]))
    }
}

/// A possible move of one of the open replicas.
#[derive(Clone, Copy)]
struct Step<'a> {
    replica: usize,
    to: Home<'a>,
    cost: Price,
}

/// The load of one topic and of the cluster, with the replicas chosen so far.
pub(super) struct Revision {
    topic: Load,
    cluster: Load,
    is_new_topic: bool,
}

impl Revision {
    /// `cluster` includes the topic's `existing` partitions.
    pub(super) fn new<'a>(
        cluster: &Load,
        existing: impl Iterator<Item = (PartitionId, &'a [NodeId])>,
    ) -> Revision {
        let (mut topic, mut existing) = (Load::new(&cluster.shapes()), existing.peekable());
        let is_new_topic = existing.peek().is_none();
        existing.for_each(|(at, replicas)| topic.replace(at, &[], replicas));
        Revision {
            topic,
            cluster: cluster.clone(),
            is_new_topic,
        }
    }

    /// Counts a partition's new replicas.
    pub(super) fn note(&mut self, at: PartitionId, old: &[NodeId], new: &[NodeId]) {
        self.topic.replace(at, old, new);
        self.cluster.replace(at, old, new);
    }

    /// Lets `propose` append either the leader or followers to each partition's replicas, and revises those.
    pub(super) fn extend(
        &mut self,
        drafts: &mut [Draft<'_>],
        mut propose: impl FnMut(Vec<NodeId>, u32) -> Vec<NodeId>,
    ) {
        let mut open = Vec::new();
        for (number, draft) in drafts.iter_mut().enumerate() {
            let proposed = propose(draft.replicas.clone(), draft.at.index);
            self.note(draft.at, &draft.replicas, &proposed);
            let added = draft.replicas.len()..proposed.len();
            draft.replicas = proposed;
            open.extend(added.filter_map(|position| draft.replica(number, position)));
        }
        for _ in 0..PASSES {
            if !self.pass(drafts, &mut open) {
                break;
            }
        }
    }

    /// Returns whether anything changed.
    fn pass<'a>(&mut self, drafts: &mut [Draft<'a>], open: &mut [Replica<'a>]) -> bool {
        let mut has_changed = false;
        for number in 0..open.len() {
            has_changed |= self.chain(drafts, open, number);
            let (earlier, later) = open.split_at_mut(number + 1);
            let replica = &mut earlier[number];
            self.count(replica, Count::Down);
            for partner in later.iter_mut().take(PARTNERS) {
                has_changed |= self.exchange(drafts, replica, partner);
            }
            self.count(replica, Count::Up);
        }
        has_changed
    }

    /// Moves a replica, then another away from its new broker, and so on, until that is cheaper in sum. Otherwise undoes
    /// the moves and returns false.
    fn chain<'a>(&mut self, drafts: &mut [Draft<'a>], open: &mut [Replica<'a>], first: usize) -> bool {
        let (mut movable, mut spent) = (vec![first], Price::default());
        let mut left: Vec<(usize, Home<'a>)> = Vec::new();
        let moves = if first < CHAIN_STARTS { CHAIN } else { 1 };
        for _ in 0..moves {
            let steps = self.steps(drafts, open, &movable);
            let pays = |it: &Step<'_>| spent + it.cost < Price::default();
            let leads_on = |it: &Step<'_>| left.iter().all(|(_, home)| home.node != it.to.node);
            let Some(step) = steps
                .into_iter()
                .filter(|it| pays(it) || leads_on(it))
                .min_by_key(|it| it.cost)
            else {
                break;
            };
            left.push((step.replica, open[step.replica].home));
            self.shift(drafts, &mut open[step.replica], step.to);
            if pays(&step) {
                return true;
            }
            spent = spent + step.cost;
            let others = (step.replica + 1..open.len()).chain(0..step.replica);
            movable = others
                .filter(|it| open[*it].home.node == step.to.node)
                .take(DISPLACEABLE)
                .collect();
        }
        for (replica, home) in left.into_iter().rev() {
            self.shift(drafts, &mut open[replica], home);
        }
        false
    }

    /// Every move that one of the `movable` replicas may make.
    fn steps<'a>(&mut self, drafts: &[Draft<'a>], open: &[Replica<'a>], movable: &[usize]) -> Vec<Step<'a>> {
        let mut steps = Vec::new();
        for &replica in movable {
            let Replica {
                draft, role, home, ..
            } = open[replica];
            self.count(&open[replica], Count::Down);
            let (draft, saved) = (&drafts[draft], self.price(role, home));
            let allowed = draft.homes.iter().filter(|it| draft.may_replace(home, **it));
            steps.extend(allowed.map(|&to| Step {
                replica,
                to,
                cost: self.price(role, to) - saved,
            }));
            self.count(&open[replica], Count::Up);
        }
        steps
    }

    fn shift<'a>(&mut self, drafts: &mut [Draft<'a>], replica: &mut Replica<'a>, to: Home<'a>) {
        self.count(replica, Count::Down);
        replica.move_to(to, drafts);
        self.count(replica, Count::Up);
    }

    /// Exchanges the brokers of two replicas, and says so, if that is cheaper. `a` is not counted meanwhile.
    fn exchange<'a>(&mut self, drafts: &mut [Draft<'a>], a: &mut Replica<'a>, b: &mut Replica<'a>) -> bool {
        let Some((for_a, for_b)) = a
            .home_of(b, drafts)
            .and_then(|it| Some((it, b.home_of(a, drafts)?)))
        else {
            return false;
        };
        self.count(b, Count::Down);
        let price = |of_a: Home<'_>, of_b: Home<'_>| self.price(a.role, of_a) + self.price(b.role, of_b);
        let is_cheaper = price(for_a, for_b) < price(a.home, b.home);
        if is_cheaper {
            a.move_to(for_a, drafts);
            b.move_to(for_b, drafts);
        }
        self.count(b, Count::Up);
        is_cheaper
    }

    fn count(&mut self, replica: &Replica<'_>, by: Count) {
        self.topic.count(replica.home.site, replica.role, by);
        self.cluster.count(replica.home.site, replica.role, by);
    }

    /// What the planner would correct comes first, and the topic before the cluster, or an empty broker would get all of
    /// it. Counts that can conflict are summed: if one always prevailed, the error in the other would add up.
    fn price(&self, role: Role, home: Home<'_>) -> Price {
        match role {
            Role::Leader => self.leader_price(home),
            Role::Successor(_) | Role::Follower => self.follower_price(role, home.site),
        }
    }

    fn leader_price(&self, Home { site, handicap, .. }: Home<'_>) -> Price {
        let (own, led, held) = (
            self.topic.leaders(site),
            self.cluster.leaders(site),
            self.cluster.replicas(site),
        );
        let broker = led.broker + handicap;
        let rest = own.drive + 2 * (led.shard + led.drive) + held.shard + held.drive;
        // The shards of added partitions may suit the same brokers in every topic.
        if self.is_new_topic {
            Price([own.broker, own.shard, broker, rest])
        } else {
            Price([own.broker, 3 * own.shard + broker, own.shard, rest])
        }
    }

    fn follower_price(&self, role: Role, site: Site) -> Price {
        let (own, held) = (self.topic.replicas(site), self.cluster.replicas(site));
        // Halved: two partitions with the same successor are no reason for a change.
        let successions = |load: &Load| load.successions(site, role) / 2;
        let in_topic = own.shard + own.drive + successions(&self.topic);
        let in_cluster = held.shard + held.drive + successions(&self.cluster);
        Price([own.broker, held.broker, in_topic + in_cluster, in_topic])
    }
}
