//! EpochEnd, ListOffsets, InitProducer, DeleteRecords and DescribeProducers.

use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};

use super::wire::layout;
use crate::error::WireError;

/// In an [`OffsetLookup`], selects the high watermark.
pub const TIMESTAMP_LATEST: i64 = -1;

/// In an [`OffsetLookup`], selects the log start.
pub const TIMESTAMP_EARLIEST: i64 = -2;

/// In an [`OffsetLookup`], selects the record with the largest timestamp.
pub const TIMESTAMP_NEWEST: i64 = -3;

/// In an [`OffsetLookup`], selects the first offset that the topic's retention keeps. It is far from Kafka's numbers.
pub const TIMESTAMP_RETAINED: i64 = -100;

layout! {
    /// Requests the end offset of a leader epoch (Kafka's OffsetForLeaderEpoch).
    pub struct EpochLookup {
        /// The partition.
        pub partition: PartitionId,
        /// The leader epoch the requester knows; `None` accepts any.
        pub current: Option<LeaderEpoch>,
        /// The epoch to look up.
        pub epoch: LeaderEpoch,
    }

    /// The end offset of a leader epoch.
    pub struct EpochEnd {
        /// The partition.
        pub partition: PartitionId,
        /// Why the lookup failed.
        pub error: Option<WireError>,
        /// The largest epoch not above the requested one; `None` when there is none.
        pub epoch: Option<LeaderEpoch>,
        /// Its exclusive end.
        pub end: Option<Offset>,
    }

    /// Requests the offset for a timestamp.
    pub struct OffsetLookup {
        /// The partition.
        pub partition: PartitionId,
        /// The leader epoch the requester knows; `None` accepts any.
        pub current: Option<LeaderEpoch>,
        /// Milliseconds since 1970, or a constant such as [`TIMESTAMP_EARLIEST`].
        pub timestamp: i64,
    }

    /// The first offset at or after a time.
    pub struct OffsetFound {
        /// The partition.
        pub partition: PartitionId,
        /// Why the lookup failed.
        pub error: Option<WireError>,
        /// Timestamp of the record found; -1 for earliest, latest, and nothing found.
        pub timestamp: i64,
        /// Its offset; `None` when every record is older.
        pub offset: Option<Offset>,
        /// The leader epoch of the record at that offset, or of the next one to be written; otherwise the current
        /// epoch.
        pub epoch: Option<LeaderEpoch>,
    }

    /// Deletes the first records of a partition.
    pub struct RecordDeletion {
        /// The partition.
        pub partition: PartitionId,
        /// The first offset to keep; `None` deletes up to the high watermark.
        pub before: Option<Offset>,
    }

    /// The result of deleting records from one partition.
    pub struct RecordsDeleted {
        /// The partition.
        pub partition: PartitionId,
        /// Why nothing was deleted.
        pub error: Option<WireError>,
        /// First readable offset.
        pub log_start: Option<Offset>,
    }

    /// The idempotent producers that a partition knows.
    pub struct PartitionProducers {
        /// The partition.
        pub partition: PartitionId,
        /// Why the producers are not listed.
        pub error: Option<WireError>,
        /// By id.
        pub producers: Vec<ProducerStatus>,
    }

    /// The state of one idempotent producer.
    pub struct ProducerStatus {
        /// Its id.
        pub producer_id: i64,
        /// Its epoch.
        pub producer_epoch: i16,
        /// Sequence of its last record; -1 when that is not known.
        pub last_sequence: i32,
        /// When that record arrived, in milliseconds since 1970.
        pub last_ms: i64,
    }

    /// An identity for an idempotent producer.
    pub struct ProducerAssigned {
        /// The id; never given out before.
        pub producer_id: i64,
        /// Its epoch, 0 for a new id.
        pub producer_epoch: i16,
    }
}

impl RecordsDeleted {
    /// An entry with only an error.
    #[must_use]
    pub fn failed(partition: PartitionId, error: WireError) -> RecordsDeleted {
        RecordsDeleted {
            partition,
            error: Some(error),
            log_start: None,
        }
    }
}

impl PartitionProducers {
    /// An entry with only an error.
    #[must_use]
    pub fn failed(partition: PartitionId, error: WireError) -> PartitionProducers {
        PartitionProducers {
            partition,
            error: Some(error),
            producers: Vec::new(),
        }
    }
}
