//! Records leadership changes, truncations and resyncs for the partition's timeline.

use ringfence_engine::store::Store;
use ringfence_protocol::timeline::{Truncation, TruncationCause};

use super::partition::Partition;
use super::partitions::Partitions;
use crate::metadata::records::PartitionRecord;
use crate::metadata_cache::MetadataCache;
use crate::replica::safety_stop::inherits_unclean;
use crate::stats::timeline::change_between;
use crate::stats::{ShardStats, TruncationKind};
use crate::{Now, Offset, PartitionId};

/// Adds to the timeline that a replica is about to truncate to `to`.
pub(super) fn record_truncation(
    now: Now,
    (store, partitions, stats): (&Store, &Partitions, &ShardStats),
    id: PartitionId,
    to: Offset,
    cause: TruncationCause,
) {
    let Some(view) = store.view(id) else { return };
    let truncation = Truncation {
        time_ms: now.wall_ms,
        from: view.log_end.0,
        to: to.0,
        bytes: store.bytes_between(id, to, view.log_end),
        epoch: store.epoch_at(id, to).unwrap_or_default().0,
        high_watermark: view.high_watermark.0,
        leader_epoch: partitions
            .get(&id)
            .map_or(view.epoch, Partition::assigned_epoch)
            .0,
        cause,
    };
    stats.events.truncated(id, truncation);
}

/// Adds a partition's change to the timeline. Every replica keeps it, because the controller that made it may fail.
pub(super) fn record_change(
    metadata: &MetadataCache,
    stats: &ShardStats,
    now: Now,
    topic: &str,
    id: PartitionId,
    [old, new]: [&PartitionRecord; 2],
) {
    let me = metadata.node().node;
    if let Some(mut change) = change_between(old, new, now.wall_ms).filter(|_| new.replicas.contains(&me)) {
        change.unclean &= !inherits_unclean(old, new);
        stats.events.observed(topic, id, change);
    }
}

/// Counts and logs the deletion of a failed replica.
pub(super) fn record_resync(
    store: &Store,
    partitions: &Partitions,
    stats: &ShardStats,
    now: Now,
    id: PartitionId,
) {
    let Some(view) = store.view(id) else { return };
    let Some(fenced) = view.fenced else { return };
    let bytes = store.bytes_between(id, view.log_start, view.log_end);
    tracing::info!(
        partition = %id, from = view.log_end.0, to = view.log_start.0, bytes, own_epoch = view.epoch.0, ?fenced,
        cause = TruncationKind::Suspect.name(), "deleting a failed replica for a full resync"
    );
    stats.cut(TruncationKind::Suspect, bytes);
    let reason = fenced.to_string();
    record_truncation(
        now,
        (store, partitions, stats),
        id,
        view.log_start,
        TruncationCause::Failed { reason },
    );
}
