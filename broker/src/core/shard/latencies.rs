//! Measures a shard's disk and the round trips to its peers, for the controller's verdict on [slow brokers](crate::core::metadata::slowness).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::core::metadata::slowness::is_outlier;

const MS: u64 = 1_000_000;
/// Between two measurements.
const INTERVAL_NS: u64 = 200 * MS;
/// One operation that takes this long is evidence by itself.
const STALL_NS: u64 = 300 * MS;
/// Otherwise it takes this many in a row.
const WRITES: u64 = 4;
const ROUND_TRIPS: usize = 3;
/// Writes are forgotten after this long.
const WRITE_LIFETIME_NS: u64 = 5_000 * MS;
/// Long enough for a heartbeat, and for the peers to measure again.
const CLEARED_NS: u64 = 600 * MS;
/// What a byte may take on a healthy drive (200 MB/s), so that a broker that catches up is not slow.
const NS_PER_BYTE: u64 = 5;
/// A shard pings this many brokers on each side of its own, in the order of their ids.
const NEIGHBORS: usize = 2;

/// The journal writes of one interval.
#[derive(Debug, Clone, Copy)]
struct Writes {
    count: u64,
    fastest: u64,
}

impl Writes {
    const NONE: Writes = Writes {
        count: 0,
        fastest: u64::MAX,
    };
}

#[derive(Debug, Default)]
struct Peer {
    /// When the ping without a response was first due.
    pinged_at: Option<u64>,
    round_trips: VecDeque<u64>,
}

impl Peer {
    fn latency(&self, now: u64) -> Option<u64> {
        let waited = self.pinged_at.map(|at| now.saturating_sub(at));
        let fastest = self.round_trips.iter().min().copied();
        (waited.filter(|it| *it >= STALL_NS)).max(fastest.filter(|_| self.round_trips.len() == ROUND_TRIPS))
    }
}

#[derive(Debug)]
pub(super) struct LatencyProbe {
    due_at: u64,
    current: Writes,
    /// The intervals that had writes, newest first, each with its end.
    recent: VecDeque<(u64, Writes)>,
    /// The shard's total at the end of the last interval.
    written_bytes: u64,
    peers: BTreeMap<u32, Peer>,
    cleared_until: u64,
}

impl LatencyProbe {
    pub(super) fn new() -> LatencyProbe {
        LatencyProbe {
            due_at: 0,
            current: Writes::NONE,
            recent: VecDeque::new(),
            written_bytes: 0,
            peers: BTreeMap::new(),
            cleared_until: 0,
        }
    }

    /// Notes that an injected fault has ended.
    pub(super) fn clear(&mut self, now: u64) {
        (self.due_at, self.cleared_until) = (0, now + CLEARED_NS);
        self.current = Writes::NONE;
        self.recent.clear();
    }

    pub(super) fn is_cleared(&self, now: u64) -> bool {
        now < self.cleared_until
    }

    #[inline]
    pub(super) fn on_write(&mut self, nanos: u64) {
        self.current.count += 1;
        self.current.fastest = self.current.fastest.min(nanos);
    }

    pub(super) fn on_pong(&mut self, now: u64, node: u32) {
        if let Some(peer) = self.peers.get_mut(&node)
            && let Some(at) = peer.pinged_at.take()
        {
            peer.round_trips.push_front(now.saturating_sub(at));
            peer.round_trips.truncate(ROUND_TRIPS);
        }
    }

    /// Returns whether a new interval begins.
    pub(super) fn begin_interval(&mut self, now: u64) -> bool {
        // The caller's timer has jitter.
        let is_due = now + INTERVAL_NS / 4 >= self.due_at;
        if is_due {
            self.due_at = now + INTERVAL_NS;
        }
        is_due
    }

    /// Ends the interval's writes, and returns the disk's latency. `oldest` is the start of the oldest write in flight.
    pub(super) fn disk(&mut self, now: u64, written_bytes: u64, oldest: Option<u64>) -> Option<u64> {
        let bytes = written_bytes.saturating_sub(std::mem::replace(&mut self.written_bytes, written_bytes));
        let Writes { count, fastest } = std::mem::replace(&mut self.current, Writes::NONE);
        if let Some(each) = bytes.checked_div(count) {
            let fastest = fastest.saturating_sub(each * NS_PER_BYTE);
            self.recent.push_front((now, Writes { count, fastest }));
        }
        self.recent.truncate(WRITES as usize);
        self.recent.retain(|(at, _)| now < at + WRITE_LIFETIME_NS);
        let waited = oldest.map(|at| now.saturating_sub(at));
        waited.filter(|it| *it >= STALL_NS).max(self.fastest_write(now))
    }

    fn fastest_write(&self, now: u64) -> Option<u64> {
        let mut all = Writes::NONE;
        for (at, writes) in &self.recent {
            all.count += writes.count;
            all.fastest = all.fastest.min(writes.fastest);
            // Until the next write has had time to stall too.
            let has_stalled = all.fastest >= STALL_NS && now <= at + STALL_NS;
            if all.count >= WRITES || has_stalled {
                return Some(all.fastest);
            }
        }
        // A few fast writes are enough for a reference.
        Some(all.fastest).filter(|fastest| !is_outlier(*fastest, 0))
    }

    /// The peers that are outliers beside the fastest one.
    pub(super) fn slow_peers(&self, now: u64) -> BTreeSet<u32> {
        let latencies = || (self.peers.iter()).filter_map(|(node, peer)| Some((*node, peer.latency(now)?)));
        let fastest = latencies().map(|(_, nanos)| nanos).min().unwrap_or(0);
        let slow = latencies().filter(|(_, nanos)| is_outlier(*nanos, fastest));
        slow.map(|(node, _)| node).collect()
    }

    /// Begins a round of pings among the `live` brokers, and returns whom to ping. Fewer than three cannot tell which is slow.
    pub(super) fn ping(&mut self, now: u64, me: u32, live: &[u32]) -> Vec<u32> {
        let own = live
            .iter()
            .position(|node| *node == me)
            .filter(|_| live.len() > 2);
        let is_near = |at: usize| {
            own.is_some_and(|own| {
                (1..=NEIGHBORS).contains(&at.abs_diff(own).min(live.len() - at.abs_diff(own)))
            })
        };
        let near = Vec::from_iter((0..live.len()).filter(|at| is_near(*at)).map(|at| live[at]));
        self.peers.retain(|node, _| near.contains(node));
        for node in &near {
            self.peers.entry(*node).or_default().pinged_at.get_or_insert(now);
        }
        near
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The disk's latency in milliseconds after intervals with these writes, each of `bytes`.
    fn disk(intervals: &[&[u64]], bytes: u64) -> Option<u64> {
        let (mut probe, mut total) = (LatencyProbe::new(), 0);
        let latencies = (1..).zip(intervals).map(|(number, writes)| {
            writes.iter().for_each(|ms| probe.on_write(ms * MS));
            total += bytes * writes.len() as u64;
            probe.disk(number * INTERVAL_NS, total, None)
        });
        Vec::from_iter(latencies).pop()?.map(|nanos| nanos / MS)
    }

    #[test]
    fn only_a_disk_whose_writes_are_all_slow_is_slow() {
        assert_eq!(disk(&[&[1], &[50, 50], &[60, 50]], 0), Some(50));
        assert_eq!(disk(&[&[200, 1, 200, 200]], 0), Some(1));
        assert_eq!(disk(&[&[50]], 0), None);
        assert_eq!(disk(&[&[1]], 0), Some(1));
    }

    #[test]
    fn one_stall_counts_only_for_a_moment() {
        assert_eq!(disk(&[&[1; 9], &[900], &[]], 0), Some(900));
        assert_eq!(disk(&[&[1; 9], &[900], &[], &[]], 0), Some(1));
        assert_eq!(LatencyProbe::new().disk(STALL_NS, 0, Some(0)), Some(STALL_NS));
    }

    #[test]
    fn large_writes_may_take_longer() {
        assert_eq!(disk(&[&[20; 4]], 4_000_000), Some(0));
    }

    /// `None` is a peer that does not respond.
    fn slow_peers(round_trips_ms: [Option<u64>; 2]) -> Vec<u32> {
        let mut probe = LatencyProbe::new();
        for now in (0..4).map(|round| round * INTERVAL_NS) {
            for (node, ms) in probe.ping(now, 1, &[1, 2, 3]).into_iter().zip(round_trips_ms) {
                ms.inspect(|ms| probe.on_pong(now + ms * MS, node));
            }
        }
        Vec::from_iter(probe.slow_peers(4 * INTERVAL_NS))
    }

    #[test]
    fn a_peer_is_slow_only_beside_a_fast_one() {
        assert_eq!(slow_peers([Some(1), Some(20)]), [3]);
        assert_eq!(slow_peers([None, Some(20)]), [2]);
        for alike in [[Some(20), Some(50)], [None, None], [Some(0), Some(4)]] {
            assert!(slow_peers(alike).is_empty(), "{alike:?}");
        }
    }

    #[test]
    fn each_broker_of_a_large_cluster_has_four_peers() {
        let live = Vec::from_iter(1..=9);
        assert_eq!(LatencyProbe::new().ping(0, 1, &live), [2, 3, 8, 9]);
        assert!(LatencyProbe::new().ping(0, 1, &live[..2]).is_empty());
    }
}
