//! Finds the partitions that cause most of a shard's traffic.

use std::cmp::Reverse;

use ringfence_protocol::native::traffic::PartitionLoad;

use super::partitions::Partitions;
use crate::metadata_cache::MetadataCache;
use crate::{MonoTime, Now};

const INTERVAL_MS: u64 = 2_000;
const LISTED: usize = 3;

#[derive(Debug, Default)]
pub(super) struct BusiestPartitions {
    measured_at: MonoTime,
}

impl BusiestPartitions {
    /// `None` until the interval is over.
    pub(super) fn measure(
        &mut self,
        now: Now,
        partitions: &Partitions,
        metadata: &MetadataCache,
    ) -> Option<Vec<PartitionLoad>> {
        let elapsed_ms =
            Some(now.instant().since(self.measured_at) / 1_000_000).filter(|ms| *ms >= INTERVAL_MS)?;
        self.measured_at = now.instant();
        let served = partitions
            .iter()
            .map(|(id, state)| (Reverse(state.take_traffic()), *id));
        let mut served = Vec::from_iter(served.filter(|(bytes, _)| bytes.0 > 0));
        if served.len() > LISTED {
            served.select_nth_unstable(LISTED);
            served.truncate(LISTED);
        }
        served.sort_unstable();
        let named = served.into_iter().filter_map(|(Reverse(bytes), id)| {
            Some(PartitionLoad {
                topic: metadata.topic(id.topic)?.name.clone(),
                partition: id.index,
                bytes_per_second: bytes * 1_000 / elapsed_ms,
            })
        });
        Some(named.collect())
    }
}
