//! Inspect and Repair: report damaged offset ranges, and let the operator accept their loss.

use ringfence_engine::types::{Offset, PartitionId};

use super::wire::{choice, layout};
use crate::error::WireError;

choice! {
    /// What an inspection does.
    pub enum Inspection as u8, "inspection" {
        /// Reports the known damage.
        Tell = 0,
        /// Also scrubs the partitions, unless a scrub began at or after `since_ms`.
        Scrub = 1,
    }
}

layout! {
    /// Requests the damage status of partitions. Repeat it with the `since_ms` of the first response until every scrub
    /// is done.
    pub struct InspectRequest {
        /// Whether to scrub or only report.
        pub inspection: Inspection,
        /// A scrub that began at or after this time counts. Milliseconds since 1970 by the broker's clock; -1 is now.
        pub since_ms: i64,
        /// The partitions.
        pub partitions: Vec<PartitionId>,
    }

    /// The damage status of one partition.
    pub struct Inspected {
        /// The partition.
        pub partition: PartitionId,
        /// Why the partition was not inspected.
        pub error: Option<WireError>,
        /// The request's `since_ms`, or the time of this response if that was -1.
        pub since_ms: i64,
        /// A scrub that began at or after `since_ms` has finished.
        pub scrubbed: bool,
        /// Bytes that the scrub under way has checked.
        pub bytes: u64,
        /// Bytes in segment files.
        pub total: u64,
        /// Lost journal bytes that may have held records after the log end. If there are any, the partition is fenced.
        pub unnamed_bytes: u64,
        /// The number of damaged or lost ranges.
        pub ranges: u32,
        /// The first thousand of them, by offset.
        pub losses: Vec<Loss>,
    }

    /// A range of offsets whose records are damaged or lost.
    pub struct Loss {
        /// First offset.
        pub first: Offset,
        /// Offset after the last one.
        pub next: Offset,
        /// The size of the range, or of its damaged part; 0 if unknown.
        pub bytes: u64,
        /// When the damage was found or the loss accepted, in milliseconds since 1970.
        pub since_ms: i64,
        /// The operator has accepted the loss, so readers skip the range.
        pub given_up: bool,
        /// The cause of the damage.
        pub cause: String,
    }
}

choice! {
    /// Which loss to accept.
    pub enum RepairKind as u8, "repair" {
        /// The damaged ranges from `first` to `next`.
        Range = 0,
        /// Every damaged range.
        Damaged = 1,
        /// Records after the log end whose offsets recovery could not determine.
        LogEnd = 2,
    }
}

layout! {
    /// Accepts a loss in one partition, or previews the effect.
    pub struct RepairCommand {
        /// The partition.
        pub partition: PartitionId,
        /// Which loss to accept.
        pub kind: RepairKind,
        /// First offset of a range.
        pub first: Offset,
        /// Offset after the last one of a range.
        pub next: Offset,
        /// Whether to accept the loss; false only reports it.
        pub confirmed: bool,
    }

    /// The result of a [`RepairCommand`].
    pub struct Repaired {
        /// The partition.
        pub partition: PartitionId,
        /// Why the loss was not accepted, or only in part.
        pub error: Option<WireError>,
        /// More about the error.
        pub message: String,
        /// The loss is durably accepted.
        pub done: bool,
        /// End of the log.
        pub log_end: Offset,
        /// Lost journal bytes that may have held records after the log end.
        pub unnamed_bytes: u64,
        /// The ranges.
        pub losses: Vec<LossReport>,
    }

    /// A lost range and the batches next to it.
    pub struct LossReport {
        /// The range.
        pub loss: Loss,
        /// The preceding batch; empty if there is none or it is unreadable too.
        pub before: Vec<Neighbour>,
        /// The following batch.
        pub behind: Vec<Neighbour>,
    }

    /// A batch next to a range.
    pub struct Neighbour {
        /// First offset.
        pub first: Offset,
        /// Offset after the last one.
        pub next: Offset,
        /// Largest timestamp, in milliseconds since 1970; -1 for none.
        pub timestamp: i64,
        /// The producer id; -1 if the batch has none.
        pub producer_id: i64,
        /// The sequence number of the first record.
        pub first_sequence: i64,
        /// The sequence number of the last record.
        pub last_sequence: i64,
    }
}

impl Inspected {
    pub fn heap_bytes(&self) -> usize {
        self.losses
            .iter()
            .map(|loss| size_of::<Loss>() + loss.cause.len())
            .sum()
    }

    pub fn failed(partition: PartitionId, error: WireError) -> Inspected {
        Inspected {
            partition,
            error: Some(error),
            since_ms: -1,
            scrubbed: false,
            bytes: 0,
            total: 0,
            unnamed_bytes: 0,
            ranges: 0,
            losses: Vec::new(),
        }
    }
}

impl Repaired {
    /// Includes the neighbours that are yet to be read.
    pub fn heap_bytes(&self) -> usize {
        let fixed = size_of::<LossReport>() + 2 * size_of::<Neighbour>();
        let losses = self.losses.iter().map(|report| fixed + report.loss.cause.len());
        self.message.len() + losses.sum::<usize>()
    }

    pub fn failed(partition: PartitionId, error: WireError) -> Repaired {
        Repaired {
            partition,
            error: Some(error),
            message: String::new(),
            done: false,
            log_end: Offset(0),
            unnamed_bytes: 0,
            losses: Vec::new(),
        }
    }
}
