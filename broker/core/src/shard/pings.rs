//! The round trips from a shard to some other brokers. Each link is judged against its own usual round trip, so distance is no fault.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringfence_protocol::native::BrokerInfo;

use crate::metadata::slowness::{STALL_NS, is_outlier};
use crate::{Canary, MonoTime, NodeId};

/// Unless one stalls, it takes this many slow round trips in a row.
const ROUND_TRIPS: usize = 3;
/// A shard pings this many brokers on each side of its own, in the order of their ids.
const NEIGHBORS: usize = 2;
/// A longer round trip is never taken for distance, even on a link that has always had it.
const MAX_USUAL_NS: u64 = 120_000_000;
/// The queue of a full link adds no more than this, and neither does a distant zone.
const MAX_QUEUE_NS: u64 = 45_000_000;
/// Linux sends a lost packet again after 200 ms at the earliest.
const RETRANSMISSION_NS: u64 = 200_000_000;
/// A link is lossy with this many losses among its last 128 pings.
const LOSSES: u32 = 7;

#[derive(Debug, Default)]
struct Peer {
    generation: u64,
    /// When the ping without a response was first due.
    pinged_at: Option<MonoTime>,
    round_trips: VecDeque<u64>,
    rack: String,
    /// The fastest round trip since it is in this rack. It outlasts a restart, which does not repair a link.
    usual: Option<u64>,
    /// A bit for each of the last pings, set if it took as long as a retransmission.
    late: u128,
}

impl Peer {
    /// How much longer than usual it takes to respond.
    fn delay(&self, now: MonoTime) -> Option<u64> {
        // The first ping also waits for DNS and the handshakes.
        let usual = self.usual.filter(|_| !self.round_trips.is_empty())?;
        let waited = self
            .pinged_at
            .map(|at| now.since(at + usual))
            .filter(|it| *it >= STALL_NS);
        let fastest = self
            .round_trips
            .iter()
            .min()
            .filter(|_| self.round_trips.len() == ROUND_TRIPS);
        waited.max(fastest.map(|it| it - usual))
    }

    /// Late pings in a row count once, because a stall is no loss.
    fn losses(&self) -> u32 {
        (self.late & !(self.late >> 1)).count_ones()
    }
}

#[derive(Debug, Default)]
pub(super) struct Pings(BTreeMap<NodeId, Peer>);

impl Pings {
    /// Returns whom to ping among the `live` brokers. Fewer than three cannot tell which is slow.
    pub(super) fn begin_round(&mut self, now: MonoTime, me: NodeId, live: &[&BrokerInfo]) -> Vec<NodeId> {
        let own = live
            .iter()
            .position(|it| it.node == me)
            .filter(|_| live.len() > 2);
        let is_near = |at: usize| {
            own.is_some_and(|own| {
                (1..=NEIGHBORS).contains(&at.abs_diff(own).min(live.len() - at.abs_diff(own)))
            })
        };
        let near = Vec::from_iter((0..live.len()).filter(|at| is_near(*at)).map(|at| live[at]));
        for (node, peer) in &mut self.0 {
            if !near
                .iter()
                .any(|it| (it.node, it.generation) == (*node, peer.generation))
            {
                (peer.pinged_at, peer.late) = (None, 0);
                peer.round_trips.clear();
            }
        }
        for broker in &near {
            let peer = self.0.entry(broker.node).or_default();
            if peer.rack != broker.rack {
                *peer = Peer {
                    rack: broker.rack.clone(),
                    ..Peer::default()
                };
            }
            peer.generation = broker.generation;
            peer.pinged_at.get_or_insert(now);
        }
        near.into_iter().map(|it| it.node).collect()
    }

    pub(super) fn on_pong(&mut self, now: MonoTime, node: NodeId, sent_at: MonoTime) {
        if let Some(peer) = self.0.get_mut(&node)
            && let Some(at) = peer.pinged_at.take()
        {
            // A peer's restart renews `pinged_at`, also while a ping is on its way. Too short a time would become the usual one.
            let nanos = now.since(at.min(sent_at));
            let usual = if Canary::DistanceIsSlowness.is_on() {
                0
            } else {
                nanos.min(peer.usual.unwrap_or(MAX_USUAL_NS))
            };
            (peer.usual, peer.late) = (
                Some(usual),
                peer.late << 1 | u128::from(nanos - usual >= RETRANSMISSION_NS),
            );
            peer.round_trips.push_front(nanos);
            peer.round_trips.truncate(ROUND_TRIPS);
        }
    }

    /// When the oldest ping without a response was due.
    pub(super) fn oldest(&self) -> Option<MonoTime> {
        self.0.values().filter_map(|peer| peer.pinged_at).min()
    }

    /// The peers that take more than twice as long as usual, while another is not delayed like that.
    pub(super) fn slow_peers(&self, now: MonoTime) -> BTreeSet<NodeId> {
        let delays = || {
            self.0
                .iter()
                .filter_map(|(node, peer)| Some((*node, peer.delay(now)?)))
        };
        let least = delays().map(|(_, nanos)| nanos).min().unwrap_or(0);
        let slow =
            delays().filter(|(node, nanos)| is_outlier(*nanos, least) && Some(*nanos) > self.0[node].usual);
        slow.map(|(node, _)| node).collect()
    }

    pub(super) fn congested_peers(&self, now: MonoTime) -> BTreeSet<NodeId> {
        let mut peers = self.slow_peers(now);
        peers.retain(|node| self.0[node].delay(now) <= Some(MAX_QUEUE_NS));
        peers
    }

    /// The peers whose links lose far more packets than the best one.
    pub(super) fn lossy_peers(&self) -> BTreeSet<NodeId> {
        let pinged = || self.0.iter().filter(|(_, peer)| !peer.round_trips.is_empty());
        let least = pinged().map(|(_, peer)| peer.losses()).min().unwrap_or(0);
        pinged()
            .filter(|(_, peer)| peer.losses() >= LOSSES.max(4 * least))
            .map(|(node, _)| *node)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use ringfence_protocol::native::NodeId;

    use super::*;
    use crate::metadata_cache::{NodeInfo, broker_info};

    const MS: u64 = 1_000_000;
    const INTERVAL_NS: u64 = 250 * MS;

    /// Broker 1 begins a round among this many.
    fn begin(pings: &mut Pings, now: u64, brokers: u32) -> Vec<u32> {
        let live = Vec::from_iter((1..=brokers).map(|node| {
            broker_info(&NodeInfo {
                node: NodeId(node),
                ..NodeInfo::default()
            })
        }));
        pings
            .begin_round(MonoTime(now), NodeId(1), &Vec::from_iter(&live))
            .into_iter()
            .map(|it| it.0)
            .collect()
    }

    /// Each round has the milliseconds to brokers 2 and 3. `None` is a peer that does not respond.
    fn after(rounds: &[[Option<u64>; 2]]) -> Pings {
        let mut pings = Pings::default();
        for (now, round) in (0..).map(|round| round * INTERVAL_NS).zip(rounds) {
            for (node, ms) in begin(&mut pings, now, 3).into_iter().zip(round) {
                ms.inspect(|ms| pings.on_pong(MonoTime(now + ms * MS), NodeId(node), MonoTime(now)));
            }
        }
        pings
    }

    fn slow_peers(usual: [u64; 2], now: [Option<u64>; 2]) -> Vec<u32> {
        (Vec::from_iter(after(&[usual.map(Some), now, now, now]).slow_peers(MonoTime(4 * INTERVAL_NS))))
            .into_iter()
            .map(|it| it.0)
            .collect()
    }

    #[test]
    fn a_peer_is_slow_only_beside_a_fast_one() {
        assert_eq!(slow_peers([0, 0], [Some(1), Some(20)]), [3]);
        assert_eq!(slow_peers([0, 0], [None, Some(20)]), [2]);
        for alike in [[Some(20), Some(50)], [None, None], [Some(0), Some(4)]] {
            assert!(slow_peers([0, 0], alike).is_empty(), "{alike:?}");
        }
    }

    #[test]
    fn distance_neither_is_slowness_nor_hides_it() {
        assert!(slow_peers([0, 30], [Some(0), Some(45)]).is_empty());
        assert_eq!(slow_peers([0, 30], [Some(0), Some(80)]), [3]);
        assert_eq!(slow_peers([0, 30], [Some(20), Some(30)]), [2]);
        assert_eq!(slow_peers([0, 245], [Some(0), Some(245)]), [3]);
    }

    #[test]
    fn a_ping_that_crosses_a_restart_does_not_shorten_the_usual_round_trip() {
        let mut pings = Pings::default();
        begin(&mut pings, 29 * MS, 3);
        pings.on_pong(MonoTime(30 * MS), NodeId(2), MonoTime::ZERO);
        assert_eq!(pings.0[&NodeId(2)].usual, Some(30 * MS));
    }

    #[test]
    fn only_repeated_losses_on_one_link_count() {
        let (fine, one, both) = ([Some(0); 2], [Some(0), Some(210)], [Some(210); 2]);
        assert_eq!(after(&[fine, one].repeat(9)).lossy_peers(), [NodeId(3)].into());
        assert!(after(&[fine, both].repeat(9)).lossy_peers().is_empty());
        assert!(after(&[[fine; 9], [one; 9]].concat()).lossy_peers().is_empty());
    }

    #[test]
    fn each_broker_of_a_large_cluster_has_four_peers() {
        assert_eq!(begin(&mut Pings::default(), 0, 9), [2, 3, 8, 9]);
        assert!(begin(&mut Pings::default(), 0, 2).is_empty());
    }
}
