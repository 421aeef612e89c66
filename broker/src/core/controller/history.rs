//! What a replica reports about its log when the controller compares replicas, and how the controller demands a log start.
//!
//! Protocol version 1 has fields for neither an accepted epoch nor a demand. Both travel as list entries that older
//! releases ignore.

use ringfence_engine::store::Store;
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};

use crate::core::metadata::stamp::{carried, carrier_id};
use crate::protocol::native::ReplicaEnd;

/// Ends of earlier epochs in one heartbeat, over all partitions: well within the control port's frame limit.
pub(crate) const MAX_EPOCH_ENDS: usize = 100_000;

/// Marks a topic id that carries a log start.
const DEMAND: [u8; 8] = *b"logstart";
/// Marks a topic id that carries a leader epoch.
const FENCED: [u8; 8] = *b"fencedin";

/// An entry that precedes a voter's report: it was made in this leaderless epoch.
pub(crate) fn fence(epoch: LeaderEpoch) -> ReplicaEnd {
    ReplicaEnd {
        partition: PartitionId {
            topic: carrier_id(FENCED, epoch.0.into()),
            index: 0,
        },
        epoch: None,
        end: Offset(0),
    }
}

/// The epoch of a [`fence`].
pub(super) fn fenced_epoch(entry: PartitionId) -> Option<u32> {
    carried(FENCED, entry.topic).map(|epoch| epoch as u32)
}

/// The log start, the accepted epoch (as an offset without an epoch), the ends of up to `depth` epochs before `last_epoch`, and the log end.
///
/// Empty while the log has unsynced changes, which could be lost before the election ends; the controller asks again.
pub(crate) fn report(
    store: &Store,
    partition: PartitionId,
    last_epoch: Option<LeaderEpoch>,
    depth: usize,
) -> Vec<ReplicaEnd> {
    let Some(view) = store.view(partition).filter(|view| {
        view.durable_end >= view.log_end && store.durable_log_start(partition) >= Some(view.log_start)
    }) else {
        return Vec::new();
    };
    let previous = |(epoch, _): &(Option<LeaderEpoch>, Offset)| {
        let before = LeaderEpoch((*epoch)?.0.checked_sub(1)?);
        let (epoch, end) = store.end_offset_for(partition, before).ok()??;
        (end > view.log_start).then_some((Some(epoch), end))
    };
    let accepted = store.accepted_epoch(partition).unwrap_or_default();
    let mut ends: Vec<ReplicaEnd> = std::iter::successors(Some((last_epoch, view.log_end)), previous)
        .take(depth + 1)
        .chain([(None, Offset(accepted.0.into())), (None, view.log_start)])
        .map(|(epoch, end)| ReplicaEnd {
            partition,
            epoch,
            end,
        })
        .collect();
    ends.reverse();
    ends
}

/// An entry that follows a partition in a report request, and demands that the replica first raise its log start to
/// `start`.
pub(super) fn demand(start: Offset) -> PartitionId {
    PartitionId {
        topic: carrier_id(DEMAND, start.0),
        index: 0,
    }
}

/// The [`demand`]s in a report request.
pub(crate) fn demanded_starts(asked: &[PartitionId]) -> impl Iterator<Item = (PartitionId, Offset)> {
    let demand = |pair: &[PartitionId]| Some((pair[0], Offset(carried(DEMAND, pair[1].topic)?)));
    asked.windows(2).filter_map(demand)
}
