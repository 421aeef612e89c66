//! The public paths of modules that live in folders. Programs rely on them; the engine itself does not use them.

pub use crate::formats::{batch, epochs, index, meta, producers};
pub use crate::io::scheduler;
pub use crate::journal::commit;
pub use crate::maintenance::{removal, retention, scrub};
pub use crate::partition::{damage, log, segment, snapshot};

/// Snapshots of a shard, which bound recovery to the journal after them.
pub mod checkpoint {
    pub use crate::store::checkpoint::{Checkpointer, Phase};
}

/// Compaction: see [`crate::store::Store::set_compaction`].
pub mod compaction {
    pub use crate::maintenance::cleaner::CleanerStats;
    pub use crate::partition::compaction::{CompactionPolicy, Horizon};
    pub use crate::store::compaction::MustResync;
}

/// Loading of segment indexes.
pub mod loading {
    pub use crate::partition::index_load::{Load, empty_index, newest_time};
}

/// Has no public items.
pub mod place {}

/// Has no public items.
pub mod read {}

/// Rebuilding of producer state after a truncation.
pub mod rebuild {
    pub use crate::partition::producer_rebuild::Rebuild;
}

/// Repair that replaces a segment file.
pub mod refill {
    pub use crate::partition::repair::new_file::Refill;
}

/// Repair of damaged ranges in place.
pub mod restore {
    pub use crate::partition::repair::in_place::{RepairableRange, RepairableRange as Wound, Restoring};
}

/// Detection of a disk that hangs without failing.
pub mod stall {
    pub use crate::store::stall::{StallCause, StallChange, StallWatch, Wait};
}

/// Tiered storage: see [`crate::store::Store::set_tiered`].
pub mod tiering {
    pub use crate::formats::remote_span::RemoteSpan;
}

/// What a partition knows of Kafka's transactions: see [`crate::store::Store::stable_offset`].
pub mod transactions {
    pub use crate::formats::batch::marker::Marker;
    pub use crate::formats::transactions::{EndedTransaction, Participant};
}

/// Truncation.
pub mod truncate {
    pub use crate::partition::log::Reach;
}

/// Validation of batches from clients, before [`crate::store::Store::append_validated`].
pub mod validation {
    pub use crate::store::validation::{
        Checked, Inspection, InvalidRecord, Outcome, Rejected, Rejection, Rules, Validated, Validator,
        Violation,
    };
}

/// Has no public items.
pub mod writeback {}
