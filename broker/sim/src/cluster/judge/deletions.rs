//! The bounds of the log start: not below an acknowledged deletion, and without retention not above a requested one.
//!
//! Only acknowledged records are deleted. As in Kafka, a replica that never had a deleted batch cannot tell its retry from a new one.

use std::collections::BTreeMap;

use ringfence_engine::types::PartitionId;

#[derive(Debug, Default, Clone, Copy)]
pub(in crate::cluster) struct Deleted {
    /// The end of the acknowledged records.
    end: u64,
    requested: u64,
    /// The highest acknowledged low watermark, and the leader epoch from which it holds.
    low_watermark: u64,
    epoch: u32,
    is_producing: bool,
    is_deleting_all: bool,
}

impl Deleted {
    pub(in crate::cluster) fn end(&self) -> u64 {
        self.end
    }

    pub(in crate::cluster) fn requested(&self) -> u64 {
        self.requested
    }

    /// Leader epoch and low watermark.
    pub(in crate::cluster) fn promised(&self) -> (u32, u64) {
        (self.epoch, self.low_watermark)
    }

    pub(in crate::cluster) fn may_be_empty(&self) -> bool {
        self.end > 0 && self.requested >= self.end
    }

    /// Whether the producer may begin a batch.
    pub(in crate::cluster) fn begin_produce(&mut self) -> bool {
        self.is_producing = !self.is_deleting_all;
        self.is_producing
    }

    pub(in crate::cluster) fn produced(&mut self, end: u64) {
        (self.end, self.is_producing) = (end, false);
    }

    pub(in crate::cluster) fn request(&mut self, offset: u64) {
        self.requested = self.requested.max(offset);
    }

    /// Whether a deletion up to the high watermark may begin.
    pub(in crate::cluster) fn request_all(&mut self) -> bool {
        if !self.is_producing {
            (self.is_deleting_all, self.requested) = (true, self.end);
        }
        self.is_deleting_all
    }

    pub(in crate::cluster) fn acknowledged(&mut self, epoch: u32, low_watermark: u64) {
        self.is_deleting_all = false;
        if low_watermark > self.low_watermark {
            (self.epoch, self.low_watermark) = (epoch, low_watermark);
        }
    }

    /// Checks the log start of a replica in the ISR.
    pub(super) fn check(&self, start: u64, has_retention: bool) -> Result<(), String> {
        if start < self.low_watermark {
            return Err(format!(
                "starts at {start}, though records below {} were deleted",
                self.low_watermark
            ));
        }
        if start > self.requested && !has_retention {
            return Err(format!(
                "starts at {start}, though nobody deleted beyond {}",
                self.requested
            ));
        }
        Ok(())
    }
}

#[derive(Debug, Default)]
pub(in crate::cluster) struct Deletions(BTreeMap<PartitionId, Deleted>);

impl Deletions {
    pub(in crate::cluster) fn of(&mut self, partition: PartitionId) -> &mut Deleted {
        self.0.entry(partition).or_default()
    }

    pub(in crate::cluster) fn get(&self, partition: PartitionId) -> Deleted {
        self.0.get(&partition).copied().unwrap_or_default()
    }
}
