//! Assigns partitions to the connections to their leaders.

use crate::{NodeId, PartitionId, ShardId};

/// Identifies a link: a shard of another node, and one of the connections (lanes) to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct LinkId {
    pub(super) node: NodeId,
    pub(super) shard: ShardId,
    pub(super) lane: u16,
}

impl LinkId {
    /// The lanes for repair reads, and for the reads that precede a resync or a first fetch. Lanes for replication have lower numbers.
    const REPAIR_LANE: u16 = 0x7fff;
    const VERIFICATION_LANE: u16 = 0x7ffe;
    /// Pings wait behind no records.
    pub(super) const PING_LANE: u16 = 0x7ffd;
    /// A copy check waits behind no repair.
    pub(super) const COPY_CHECK_LANE: u16 = 0x7ffc;

    pub(super) fn replicates(self) -> bool {
        self.lane < LinkId::COPY_CHECK_LANE
    }

    /// The link on which the shard `own` pings `node`, which has `shards` shards.
    pub(super) fn for_ping(own: ShardId, node: NodeId, shards: u16) -> LinkId {
        LinkId {
            node,
            shard: ShardId(own.0 % shards.max(1)),
            lane: LinkId::PING_LANE,
        }
    }

    /// The link on which a replica reads its leader's log, for a [resync](crate::replica::resync) or a fork check.
    pub(super) fn for_verification(id: PartitionId, node: NodeId, shards: u16) -> LinkId {
        LinkId {
            lane: LinkId::VERIFICATION_LANE,
            ..LinkId::for_repair(id, node, shards)
        }
    }

    pub(super) fn for_copy_check(id: PartitionId, node: NodeId, shards: u16) -> LinkId {
        LinkId {
            lane: LinkId::COPY_CHECK_LANE,
            ..LinkId::for_repair(id, node, shards)
        }
    }

    /// The link for a partition's repair reads from `node`, which has `shards` shards.
    pub(super) fn for_repair(id: PartitionId, node: NodeId, shards: u16) -> LinkId {
        LinkId {
            node,
            shard: id.shard(shards),
            lane: LinkId::REPAIR_LANE,
        }
    }

    /// Distinguishes the tags of links from those of connection handovers, which are far smaller.
    const MARK: u64 = 1 << 63;

    /// The link for a partition's fetches from `node`, which has `shards` shards with `lanes` connections each. The
    /// rule is the one that assigns partitions to shards, so consecutive partitions use different links.
    pub(super) fn of(id: PartitionId, node: NodeId, shards: u16, lanes: u16) -> LinkId {
        let index_of_link = id.shard(shards * lanes.clamp(1, u16::MAX / shards)).0;
        LinkId {
            node,
            shard: ShardId(index_of_link % shards),
            lane: index_of_link / shards,
        }
    }

    pub(super) fn tag(self) -> u64 {
        let lane = u64::from(self.lane) << 48;
        LinkId::MARK | lane | u64::from(self.node.0) << 16 | u64::from(self.shard.0)
    }

    /// Decodes a tag of `NetOp::Adopt`. Returns `None` if the tag is not a link's.
    pub(super) fn of_tag(tag: u64) -> Option<LinkId> {
        (tag & LinkId::MARK != 0).then_some(LinkId {
            node: NodeId((tag >> 16) as u32),
            shard: ShardId(tag as u16),
            lane: (tag >> 48) as u16 & 0x7fff,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ringfence_engine::types::TopicId;

    use super::*;

    #[test]
    fn partitions_are_spread_over_the_connections_to_their_shard() {
        for (shards, lanes) in [(1, 1), (3, 4), (1023, 64), (2000, 64)] {
            let mut used = BTreeSet::new();
            for index in 0..u32::from(shards) * 64 {
                let id = PartitionId {
                    topic: TopicId([9; 16]),
                    index,
                };
                let link_id = LinkId::of(id, NodeId(7), shards, lanes);
                assert_eq!(link_id.shard, id.shard(shards));
                assert_eq!(LinkId::of_tag(link_id.tag()), Some(link_id));
                assert_ne!(link_id, LinkId::for_repair(id, NodeId(7), shards));
                used.insert(link_id);
            }
            let most = lanes.min(u16::MAX / shards);
            assert_eq!(used.len(), usize::from(shards) * usize::from(most));
        }
    }
}
