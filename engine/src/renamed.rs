//! The released names of methods that the engine knows by other names.
//!
//! Unit tests are built without this module, so they do not compile if the engine calls a released name.

use crate::error::AppendError;
use crate::io::DiskError;
use crate::partition::log::Log;
use crate::partition::repair::in_place::RepairableRange;
use crate::partition::segment::{Segment, Tail};
use crate::store::Store;
use crate::store::stall::{StallChange, StallWatch, Wait};
use crate::types::{Offset, PartitionId, Pos};

impl Store {
    /// The released name of [`Store::repairable_partitions`].
    #[must_use]
    pub fn wounded(&self) -> Vec<PartitionId> {
        self.repairable_partitions()
    }

    /// The released name of [`Store::repairable_range`].
    #[must_use]
    pub fn wound(&self, partition: PartitionId, nth: usize, limit: Offset) -> Option<RepairableRange> {
        self.repairable_range(partition, nth, limit)
    }
}

impl Log {
    /// Applies a truncation in memory and returns the segments removed above it.
    pub fn cut(&mut self, offset: Offset, segment: Offset, pos: Pos, prefix: &[u8]) -> Vec<Segment> {
        self.truncate(offset, segment, pos, prefix)
    }

    /// Whether a truncation is applied in memory but not durable yet.
    #[must_use]
    pub fn is_cut_undecided(&self) -> bool {
        self.is_truncation_pending()
    }

    /// Whether accepted bytes lie beyond the allocated space.
    #[must_use]
    pub fn lacks_place(&self) -> bool {
        self.lacks_allocated_space()
    }

    /// Requests a rewrite of the leader-epoch checkpoint.
    pub fn look_after_epochs(&mut self) {
        self.request_epoch_checkpoint();
    }
}

impl Tail {
    /// Truncates the tail to `to`.
    pub fn cut(&mut self, to: Pos) {
        self.truncate(to);
    }
}

impl Segment {
    /// Whether the file is ready to be truncated to its exact length.
    #[must_use]
    pub fn wants_cut(&self) -> bool {
        self.needs_final_truncation()
    }

    /// Whether the largest timestamp gives the segment's age.
    #[must_use]
    pub fn tells_age(&self, wall_ms: i64) -> bool {
        self.has_known_age(wall_ms)
    }
}

impl StallWatch {
    /// Updates the state from the longest current wait, and returns the transition, if any.
    pub fn look(&mut self, now: u64, longest: Option<Wait>) -> Option<StallChange> {
        self.update(now, longest)
    }

    /// Whether a probe write is needed to find out if the stall is over.
    #[must_use]
    pub fn wants_trial(&self) -> bool {
        self.needs_probe()
    }
}

impl AppendError {
    /// The error for an append whose segment allocation failed with `error`.
    #[must_use]
    pub fn of_place(error: DiskError) -> AppendError {
        AppendError::of_allocation(error)
    }
}
