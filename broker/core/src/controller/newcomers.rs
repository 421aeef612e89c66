//! Decides when a broker that has started is no longer [unreached](crate::metadata::unreached).

use std::collections::{BTreeMap, BTreeSet};

use super::MS;
use crate::metadata::unreached::{Incarnation, UnreachedBrokers};
use crate::wire::Reach;
use crate::{Canary, MonoTime, NodeId};

/// An ordinary start takes far less. After this, the broker gives up the leaderships that it got, such as of new partitions.
const OVERDUE_NS: u64 = 3_000 * MS;
/// After this, half of the others are enough: the fault is then with those that cannot connect. It outlasts a cached DNS record.
const MAJORITY_NS: u64 = 60_000 * MS;
/// A broker that has sent no heartbeat for this long is not waited for.
const SILENCE_NS: u64 = 1_000 * MS;

#[derive(Debug, Default)]
struct Wait {
    /// When the others were first told.
    since: Option<MonoTime>,
    is_overdue: bool,
}

#[derive(Debug)]
struct Reporter {
    incarnation: Incarnation,
    connected: BTreeSet<Incarnation>,
    heard_at: MonoTime,
    /// `None` once it is reached.
    wait: Option<Wait>,
}

#[derive(Debug, Default)]
pub(super) struct Newcomers {
    reporters: BTreeMap<NodeId, Reporter>,
    unreached: UnreachedBrokers,
}

impl Newcomers {
    pub(super) fn on_heartbeat(&mut self, now: MonoTime, incarnation: Incarnation, reach: Reach) {
        let known = self.reporters.remove(&incarnation.node);
        let wait = known
            .filter(|it| it.incarnation == incarnation)
            .map_or(Some(Wait::default()), |it| it.wait);
        let reporter = Reporter {
            incarnation,
            connected: reach.connected,
            heard_at: now,
            wait: wait.filter(|_| !reach.is_reached && !Canary::DialingOutProvesReach.is_on()),
        };
        self.reporters.insert(incarnation.node, reporter);
    }

    /// Returns the brokers whose state has changed. `is_witness` selects those that can be expected to connect.
    pub(super) fn review(
        &mut self,
        now: MonoTime,
        is_alive: impl Fn(NodeId) -> bool,
        is_witness: impl Fn(NodeId) -> bool,
    ) -> BTreeSet<NodeId> {
        let mut changed = BTreeSet::new();
        for broker in Vec::from_iter(self.waiting().filter(|it| is_alive(it.node))) {
            let witnesses = self.reporters.iter().filter(|(node, it)| {
                **node != broker.node && now < it.heard_at + SILENCE_NS && is_witness(**node)
            });
            let count = witnesses.clone().count();
            let missing = Vec::from_iter(
                witnesses
                    .filter(|(_, it)| !it.connected.contains(&broker))
                    .map(|(node, _)| *node),
            );
            let wait = &mut self.reporters.get_mut(&broker.node).expect("it waits").wait;
            let waited = wait.as_mut().map_or(0, |it| now - *it.since.get_or_insert(now));
            wait.take_if(|_| missing.is_empty() || (waited >= MAJORITY_NS && 2 * missing.len() <= count));
            if let Some(wait) = wait.as_mut().filter(|it| !it.is_overdue && waited >= OVERDUE_NS) {
                tracing::warn!(node = broker.node.0, ?missing, "{}", UnreachedBrokers::ADVICE);
                wait.is_overdue = true;
                changed.insert(broker.node);
            }
        }
        let unreached = UnreachedBrokers::from_iter(self.waiting().filter(|it| is_alive(it.node)));
        let [before, after] = [&self.unreached, &unreached].map(|it| BTreeSet::from_iter(it.iter()));
        changed.extend(before.symmetric_difference(&after).map(|it| it.node));
        self.unreached = unreached;
        changed
    }

    fn waiting(&self) -> impl Iterator<Item = Incarnation> {
        self.reporters
            .values()
            .filter(|it| it.wait.is_some())
            .map(|it| it.incarnation)
    }

    pub(super) fn unreached(&self) -> &UnreachedBrokers {
        &self.unreached
    }

    pub(super) fn is_overdue(&self, node: NodeId) -> bool {
        self.reporters
            .get(&node)
            .and_then(|it| it.wait.as_ref())
            .is_some_and(|it| it.is_overdue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: Incarnation = Incarnation {
        node: NodeId(1),
        id: 7,
    };

    /// Whether broker 1 still waits. Each peer has connected to this incarnation of it.
    fn waits(now: u64, peers: &[u64]) -> bool {
        let mut newcomers = Newcomers::default();
        newcomers.on_heartbeat(MonoTime::ZERO, NEW, Reach::default());
        for (node, id) in (2..).zip(peers) {
            let reach = Reach {
                is_reached: true,
                connected: [Incarnation { id: *id, ..NEW }].into(),
            };
            newcomers.on_heartbeat(
                MonoTime(now),
                Incarnation {
                    node: NodeId(node),
                    id: 1,
                },
                reach,
            );
        }
        newcomers.review(MonoTime::ZERO, |_| true, |_| true);
        newcomers.review(MonoTime(now), |_| true, |_| true);
        newcomers.unreached().contains(NEW.node)
    }

    #[test]
    fn every_peer_must_reach_this_incarnation() {
        assert!(waits(0, &[7, 6]));
        assert!(!waits(0, &[7, 7]));
        assert!(!waits(0, &[]));
    }

    #[test]
    fn one_broken_peer_does_not_keep_a_broker_out_for_ever() {
        assert!(!waits(MAJORITY_NS, &[7, 6]));
        assert!(waits(MAJORITY_NS, &[6]));
    }
}
