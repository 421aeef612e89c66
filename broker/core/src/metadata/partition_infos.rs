//! A topic's partitions as native responses describe them.

use ringfence_protocol::native::PartitionInfo;

use crate::metadata::topic::Topic;
use crate::{LeaderEpoch, NodeId, PartitionId, WireError};

/// A topic's partitions in wire form.
pub(crate) fn partition_infos(
    topic: &Topic,
    shards_of: impl Fn(Option<NodeId>) -> u16,
) -> Vec<PartitionInfo> {
    (0u32..)
        .zip(&topic.partitions)
        .map(|(index, state)| PartitionInfo {
            error: state.leader.is_none().then_some(WireError::LeaderNotAvailable),
            index,
            leader: state.leader,
            leader_epoch: LeaderEpoch(state.leader_epoch),
            partition_epoch: state.partition_epoch,
            shard: PartitionId {
                topic: topic.id,
                index,
            }
            .shard(shards_of(state.leader)),
            replicas: state.replicas.clone(),
            isr: state.isr.clone(),
        })
        .collect()
}
