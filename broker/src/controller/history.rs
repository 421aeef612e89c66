//! What a replica reports about its log when the controller compares replicas.

use ringfence_engine::store::Store;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};

use crate::native::ReplicaEnd;

/// Ends of earlier epochs in one heartbeat, over all partitions: well within the control port's frame limit.
pub(crate) const MAX_EPOCH_ENDS: usize = 100_000;

/// The log start, the ends of up to `depth` epochs before `last_epoch`, and the log end. An older controller keeps only the last entry.
///
/// Empty while the log has unsynced records, which could be lost before the election ends; the controller asks again.
pub(crate) fn report(
    store: &Store,
    partition: PartitionId,
    last_epoch: Option<LeaderEpoch>,
    depth: usize,
) -> Vec<ReplicaEnd> {
    let Some(view) = store
        .view(partition)
        .filter(|view| view.durable_end >= view.log_end)
    else {
        return Vec::new();
    };
    let previous = |(epoch, _): &(Option<LeaderEpoch>, Offset)| {
        let before = LeaderEpoch((*epoch)?.0.checked_sub(1)?);
        let (epoch, end) = store.end_offset_for(partition, before).ok()??;
        (end > view.log_start).then_some((Some(epoch), end))
    };
    let mut ends: Vec<ReplicaEnd> = std::iter::successors(Some((last_epoch, view.log_end)), previous)
        .take(depth + 1)
        .chain([(None, view.log_start)])
        .map(|(epoch, end)| ReplicaEnd {
            partition,
            epoch,
            end,
        })
        .collect();
    ends.reverse();
    ends
}
