//! What brokers and the controller share about slow brokers: the measurements, the verdict, and its effect on an ISR.
//!
//! Both figures are *minima* over a short window. Only a queue that never empties shows in them.

use std::collections::BTreeSet;

use ringfence_protocol::drives::Drives;
use ringfence_protocol::slow_broker::SlowBroker;

use super::records::PartitionRecord;
use super::silence::SilentPeer;
use crate::{Canary, NodeId, ShardId};

/// A latency is an outlier if it exceeds its reference by this much, and by this factor.
const MARGIN_NS: u64 = 5_000_000;
const FACTOR: u64 = 4;
/// One operation that takes this long is evidence by itself.
pub(crate) const STALL_NS: u64 = 300_000_000;
/// The other brokers that it takes to blame one.
pub(crate) const WITNESSES: usize = 2;

pub(crate) fn is_outlier(nanos: u64, reference: u64) -> bool {
    nanos > reference.saturating_add(MARGIN_NS) && nanos > reference.saturating_mul(FACTOR)
}

/// Whether the slow broker's replica stays out of the ISR. A move could not finish without its target, and commits in a single rack
/// would not survive its loss.
pub(crate) fn is_kept_out<R: PartialEq>(
    slow: SlowBroker,
    record: &PartitionRecord,
    min_isr: u32,
    rack: impl Fn(NodeId) -> R,
) -> bool {
    let others = || record.isr.iter().copied().filter(|node| *node != slow.node);
    let is_target = record.is_moving() && !record.removing.contains(&slow.node);
    let is_last_of_rack = others().all(|node| rack(node) != rack(slow.node));
    let leaves_one_rack = others().zip(others().skip(1)).all(|(a, b)| rack(a) == rack(b));
    let adds_rack =
        is_last_of_rack && (slow.keeps_rack || leaves_one_rack) && !Canary::EvictionIgnoresRacks.is_on();
    others().count() >= least_copies(min_isr) && record.leader != Some(slow.node) && !is_target && !adds_rack
}

/// The copies that neither a slow broker's removal nor a quorum commit goes below.
pub(crate) fn least_copies(min_isr: u32) -> usize {
    min_isr.max(2) as usize
}

/// The measurements of a shard, or of a broker.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Latencies {
    /// Of its journal writes, in nanoseconds. `None` while it writes too little to tell.
    pub(crate) disk: Option<u64>,
    /// Waiting for a CPU explains that latency.
    pub(crate) lacks_cpu: bool,
    /// The drives that are about that slow.
    pub(crate) slowest: Drives,
    /// The brokers that respond much later than usual, unlike its other peers.
    pub(crate) slow_peers: BTreeSet<NodeId>,
    /// Those of them whose delay the queue of a full link can explain.
    pub(crate) congested_peers: BTreeSet<NodeId>,
    /// The brokers whose links lose packets.
    pub(crate) lossy_peers: BTreeSet<NodeId>,
    /// The peer that responds to none of its shards.
    pub(crate) silent_peer: Option<SilentPeer>,
    /// It has started with a backlog, which keeps its disk busy too.
    pub(crate) is_rejoining: bool,
    /// It copies a backlog, which may fill its link.
    pub(crate) is_catching_up: bool,
    /// It hands over partitions, and their followers are getting its records.
    pub(crate) is_draining: bool,
    /// The verdict that it knows, so that this outlasts the controller.
    pub verdict: Option<SlowBroker>,
    /// A fault scenario has just been cleared, so its past does not count.
    pub(crate) is_cleared: bool,
    /// It is a disposable broker that no injected fault slows, so it is never evicted.
    pub(crate) is_spared: bool,
}

impl Latencies {
    pub(crate) fn of_broker(shards: impl IntoIterator<Item = Latencies>, drives: u16) -> Latencies {
        let shards = Vec::from_iter(shards);
        let worst = shards.iter().filter_map(|shard| shard.disk).max().unwrap_or(0);
        let slow = (0..)
            .zip(&shards)
            .filter(|(_, it)| !is_outlier(worst, it.disk.unwrap_or(0)));
        let drives = if Canary::SlowDriveEvictsBroker.is_on() { 1 } else { drives };
        let slowest = Drives::of_shards(drives, slow.map(|(shard, _)| ShardId(shard)));
        let lacks_cpu = shards.iter().any(|it| it.lacks_cpu && it.disk == Some(worst));
        // A rule may be for one shard only.
        let is_spared = !shards.is_empty() && shards.iter().all(|it| it.is_spared);
        shards.into_iter().fold(
            Latencies {
                is_spared,
                lacks_cpu,
                slowest,
                ..Latencies::default()
            },
            |mut all, shard| {
                all.slow_peers.extend(shard.slow_peers);
                all.congested_peers.extend(shard.congested_peers);
                all.lossy_peers.extend(shard.lossy_peers);
                all.is_catching_up |= shard.is_catching_up;
                all.is_draining |= shard.is_draining;
                all.is_cleared |= shard.is_cleared;
                (all.disk, all.verdict) = (all.disk.max(shard.disk), all.verdict.or(shard.verdict));
                all
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::LeaderEpoch;

    use ringfence_protocol::slow_broker::SlowPart;

    use super::*;

    const SLOW: SlowBroker = SlowBroker {
        keeps_rack: false,
        node: NodeId(3),
        part: SlowPart::Link,
        drives: Drives::ALL,
    };

    #[test]
    fn a_slow_replica_stays_where_it_is_needed() {
        let record = |isr: &[u32], adding: &[u32], removing: &[u32]| PartitionRecord {
            replicas: vec![NodeId(1), NodeId(2), NodeId(3), NodeId(4)],
            isr: isr.iter().copied().map(NodeId).collect(),
            adding: adding.iter().copied().map(NodeId).collect(),
            removing: removing.iter().copied().map(NodeId).collect(),
            ..PartitionRecord::single(NodeId(1), LeaderEpoch(1))
        };
        assert!(is_kept_out(SLOW, &record(&[1, 2, 3], &[], &[]), 1, |_| ()));
        assert!(is_kept_out(SLOW, &record(&[1, 2, 3], &[4], &[3]), 2, |_| ()));
        assert!(!is_kept_out(SLOW, &record(&[1, 2, 3], &[], &[]), 3, |_| ()));
        assert!(!is_kept_out(SLOW, &record(&[1, 3], &[], &[]), 1, |_| ()));
        assert!(!is_kept_out(SLOW, &record(&[1, 2, 3], &[4], &[2]), 2, |_| ()));
        for (racks, is_out) in [(b"aab", false), (b"abb", true), (b"abc", true)] {
            assert_eq!(
                is_kept_out(SLOW, &record(&[1, 2, 3], &[], &[]), 2, |node| racks
                    [node.0 as usize - 1]),
                is_out
            );
        }
    }
}
