//! The round trips from a shard to some other brokers. Each link is judged against its own usual round trip, so distance is no fault.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringfence_protocol::native::BrokerInfo;

use crate::mailbox::control::ShardEvent;
use crate::metadata::silence::SilentPeer;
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
/// No shorter gap is silence, so that a lost packet never is.
const MIN_SILENCE_NS: u64 = 2 * RETRANSMISSION_NS;
/// Neither is one of up to this many times the peer's longest recent delay.
const JITTER_FACTOR: u64 = 3;
/// The pings that it takes to know a peer's delays, and those for which a delay is remembered at least.
const JITTER_SAMPLES: u64 = 10;
const JITTER_MEMORY: u64 = 150;

/// The longest recent delay beyond the usual round trip.
#[derive(Debug, Default)]
struct Jitter {
    pings: u64,
    /// Of the present [`JITTER_MEMORY`] pings, and of those before.
    longest: [u64; 2],
}

impl Jitter {
    fn record(&mut self, nanos: u64) {
        self.pings += 1;
        if self.pings.is_multiple_of(JITTER_MEMORY) {
            self.longest = [0, self.longest[0]];
        }
        self.longest[0] = self.longest[0].max(nanos);
    }

    fn get(&self) -> Option<u64> {
        let longest = if Canary::SilenceIgnoresJitter.is_on() {
            0
        } else {
            self.longest[0].max(self.longest[1])
        };
        (self.pings >= JITTER_SAMPLES).then_some(longest)
    }
}

#[derive(Debug, Default)]
struct Peer {
    generation: u64,
    /// When the ping without a response was first due.
    pinged_at: Option<MonoTime>,
    /// The same for the last ping that got one.
    answered: Option<MonoTime>,
    round_trips: VecDeque<u64>,
    jitter: Jitter,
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
pub(super) struct Pings {
    peers: BTreeMap<NodeId, Peer>,
    /// The last [report](Pings::report_silence) named a peer.
    has_reported_silence: bool,
}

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
        let near: Vec<_> = (0..live.len())
            .filter(|at| is_near(*at))
            .map(|at| live[at])
            .collect();
        for (node, peer) in &mut self.peers {
            if !near
                .iter()
                .any(|it| (it.node, it.generation) == (*node, peer.generation))
            {
                (peer.pinged_at, peer.answered, peer.late) = (None, None, 0);
                peer.jitter = Jitter::default();
                peer.round_trips.clear();
            }
        }
        for broker in &near {
            let peer = self.peers.entry(broker.node).or_default();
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
        if let Some(peer) = self.peers.get_mut(&node)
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
            // The first ping also waits for DNS and the handshakes.
            if peer.answered.replace(at).is_some() {
                peer.jitter.record(nanos - usual);
            }
            peer.round_trips.push_front(nanos);
            peer.round_trips.truncate(ROUND_TRIPS);
        }
    }

    /// The one peer that has not responded to a ping, while all others have to much later ones. Those prove that this shard was
    /// neither paused nor cut off meanwhile.
    fn silent_peer(&self, now: MonoTime) -> Option<SilentPeer> {
        let waits = self
            .peers
            .iter()
            .filter_map(|(node, it)| Some((it.pinged_at?, *node)));
        let (since, node) = waits.min()?;
        let (usual, jitter) = self.peers[&node].usual.zip(self.peers[&node].jitter.get())?;
        let gap = MIN_SILENCE_NS.max(usual + JITTER_FACTOR * jitter);
        let pinged = self
            .peers
            .iter()
            .filter(|(_, it)| it.pinged_at.or(it.answered).is_some());
        let responds = |it: &Peer| {
            it.answered >= Some(since + gap) && it.pinged_at.is_none_or(|at| now < at + MIN_SILENCE_NS)
        };
        let mut others = pinged.filter(|(other, _)| **other != node);
        others.all(|(_, it)| responds(it)).then_some(SilentPeer {
            node,
            patience_ns: gap + usual,
        })
    }

    /// What to tell the control thread after a response or the beginning of a round.
    pub(super) fn report_silence(&mut self, now: MonoTime) -> Option<ShardEvent> {
        let peer = self.silent_peer(now);
        let had_peer = std::mem::replace(&mut self.has_reported_silence, peer.is_some());
        (had_peer || peer.is_some()).then_some(ShardEvent::Silence(peer))
    }

    /// When the oldest ping without a response was due.
    pub(super) fn oldest(&self) -> Option<MonoTime> {
        self.peers.values().filter_map(|peer| peer.pinged_at).min()
    }

    /// The peers that take more than twice as long as usual, while another is not delayed like that.
    pub(super) fn slow_peers(&self, now: MonoTime) -> BTreeSet<NodeId> {
        let delays = || {
            self.peers
                .iter()
                .filter_map(|(node, peer)| Some((*node, peer.delay(now)?)))
        };
        let least = delays().map(|(_, nanos)| nanos).min().unwrap_or(0);
        let slow = delays()
            .filter(|(node, nanos)| is_outlier(*nanos, least) && Some(*nanos) > self.peers[node].usual);
        slow.map(|(node, _)| node).collect()
    }

    pub(super) fn congested_peers(&self, now: MonoTime) -> BTreeSet<NodeId> {
        let mut peers = self.slow_peers(now);
        peers.retain(|node| self.peers[node].delay(now) <= Some(MAX_QUEUE_NS));
        peers
    }

    /// The peers whose links lose far more packets than the best one.
    pub(super) fn lossy_peers(&self) -> BTreeSet<NodeId> {
        let pinged = || self.peers.iter().filter(|(_, peer)| !peer.round_trips.is_empty());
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
        let live: Vec<_> = (1..=brokers)
            .map(|node| {
                broker_info(&NodeInfo {
                    node: NodeId(node),
                    ..NodeInfo::default()
                })
            })
            .collect();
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
        assert_eq!(pings.peers[&NodeId(2)].usual, Some(30 * MS));
    }

    #[test]
    fn only_repeated_losses_on_one_link_count() {
        let (fine, one, both) = ([Some(0); 2], [Some(0), Some(210)], [Some(210); 2]);
        assert_eq!(after(&[fine, one].repeat(9)).lossy_peers(), [NodeId(3)].into());
        assert!(after(&[fine, both].repeat(9)).lossy_peers().is_empty());
        assert!(after(&[[fine; 9], [one; 9]].concat()).lossy_peers().is_empty());
    }

    /// For how many rounds broker 3 must not respond after these until it is silent, while broker 2 responds like this.
    fn rounds_until_silent(before: &[[Option<u64>; 2]], other: Option<u64>) -> Option<usize> {
        (1..20).find(|count| {
            let rounds = [before, &[[other, None]].repeat(*count)].concat();
            let silent = after(&rounds).silent_peer(MonoTime(rounds.len() as u64 * INTERVAL_NS));
            silent.is_some_and(|it| it.node == NodeId(3))
        })
    }

    #[test]
    fn silence_is_judged_by_recent_delays_and_beside_peers_that_respond() {
        let (calm, late) = ([[Some(1); 2]; 20], [[Some(1), Some(240)]]);
        assert_eq!(rounds_until_silent(&calm, Some(1)), Some(3));
        assert_eq!(rounds_until_silent(&calm, None), None);
        assert_eq!(rounds_until_silent(&calm[..5], Some(1)), None);
        for (since, expected) in [(1, 4), (7, 4), (15, 3)] {
            let rounds = [&calm[..], &late, &calm.repeat(since)].concat();
            assert_eq!(rounds_until_silent(&rounds, Some(1)), Some(expected));
        }
    }

    #[test]
    fn a_shard_that_was_paused_or_is_cut_off_finds_nobody_silent() {
        let (calm, one) = ([[Some(1); 2]; 20], [[Some(1), None]; 3]);
        for rounds in [&one[..2], &[&one[..], &[[None; 2]]].concat()] {
            let pings = after(&[&calm[..], rounds].concat());
            assert_eq!(pings.silent_peer(MonoTime(30 * INTERVAL_NS)), None);
        }
    }

    #[test]
    fn each_broker_of_a_large_cluster_has_four_peers() {
        assert_eq!(begin(&mut Pings::default(), 0, 9), [2, 3, 8, 9]);
        assert!(begin(&mut Pings::default(), 0, 2).is_empty());
    }
}
