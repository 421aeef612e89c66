//! Finds the partitions whose last stable offset does not follow their high watermark.

use std::collections::BTreeMap;

use crate::{MonoTime, Now, Offset, PartitionId};

const STUCK_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(crate) struct StuckOffsets {
    /// The last stable offset of each lagging partition, and when it counts as stuck.
    lagging: BTreeMap<PartitionId, (Offset, MonoTime)>,
}

impl StuckOffsets {
    pub(crate) fn lagging(&self) -> impl Iterator<Item = PartitionId> {
        self.lagging.keys().copied()
    }

    /// Takes the last stable offsets that lag now, and returns how many have not moved for a minute.
    pub(crate) fn update(&mut self, now: Now, lagging: impl Iterator<Item = (PartitionId, Offset)>) -> usize {
        let aged = lagging.map(|(at, stable)| match self.lagging.get(&at) {
            Some(known) if known.0 == stable => (at, *known),
            _ => (at, (stable, now.instant().after_ms(STUCK_MS))),
        });
        self.lagging = aged.collect();
        self.lagging
            .values()
            .filter(|(_, at)| *at <= now.instant())
            .count()
    }
}
