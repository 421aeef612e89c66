//! Tracks the followers that copy a compacted log while it is not known to be clean up to `purged`.
//!
//! After a failed repair, such a log holds tombstones and their values below `purged`. It removes them later without
//! another change of `purged`, so a follower that has copied only a value cannot tell that it must resync. This state
//! need not be durable, because no partial copy continues in another leader epoch.

use std::collections::BTreeMap;

use ringfence_engine::partition::compaction::Horizon;
use ringfence_engine::store::Store;

use crate::shard::fetch::FetchPart;
use crate::{Canary, NodeId, Offset, PartitionId};

/// No tombstone from here on is removed until this offset has risen above it.
#[inline]
pub(super) fn purgeable(horizon: Horizon) -> Offset {
    horizon.clean.min(horizon.purged)
}

#[derive(Debug, Clone, Copy)]
struct Start {
    offset: Offset,
    purgeable: Offset,
}

/// How each copy began, by partition and follower.
#[derive(Debug, Default)]
pub(super) struct UncleanCopies(BTreeMap<(PartitionId, NodeId), Start>);

impl UncleanCopies {
    /// The horizon to send to `node` with the records from `part.next` on, which were read at `horizon`.
    #[inline]
    pub(super) fn horizon_for(
        &mut self,
        store: &Store,
        node: NodeId,
        part: &FetchPart,
        horizon: Horizon,
    ) -> Horizon {
        if part.next >= horizon.purged || Canary::UncleanCopyContinues.is_on() {
            return horizon;
        }
        let (key, offset, purgeable) = ((part.partition, node), part.next, purgeable(horizon));
        let log_start = store
            .view(part.partition)
            .map_or(Offset(0), |view| view.log_start);
        match self
            .0
            .get(&key)
            .copied()
            .filter(|start| start.offset.max(log_start) < offset)
        {
            // A follower resyncs when it sees another `purged` than the one that its copy began under.
            Some(start) if start.purgeable.max(offset) < purgeable => {
                return Horizon::new(horizon.removed, horizon.purged.plus(1), horizon.clean);
            }
            Some(_) => {}
            None if purgeable < horizon.purged => {
                self.0
                    .retain(|(partition, _), _| store.view(*partition).is_some());
                self.0.insert(key, Start { offset, purgeable });
            }
            None => _ = self.0.remove(&key),
        }
        horizon
    }
}
