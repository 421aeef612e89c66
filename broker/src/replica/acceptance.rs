//! Accepted epochs: a follower durably records the leader's epoch before it counts for the high watermark or joins the ISR.
//!
//! An epoch can commit the records of earlier ones without having any of its own. Only the accepted epoch then shows, in a
//! [comparison](crate::controller), that such a replica is newer than one with an uncommitted fork.
//!
//! A follower accepts an epoch with its first batch, or with an `EpochStart` of its own once both logs end at the same offset. From then
//! on it fetches with that epoch as its last. Followers of earlier releases do not [announce](ANNOUNCEMENT) this, and count without.

use ringfence_engine::types::{Offset, PartitionId, TopicId};

use super::log_start::REPORT_EPOCH;
use crate::native::Ack;

/// Opens the session of a follower that accepts epochs. Older leaders ignore it like any unknown partition.
pub(crate) const ANNOUNCEMENT: Ack = Ack {
    partition: PartitionId {
        topic: TopicId(*b"accepts-epochs.."),
        index: 0,
    },
    epoch: REPORT_EPOCH,
    durable_end: Offset(0),
};

/// What a fetch shows of the follower's acceptance of the leader's epoch; the least is the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Acceptance {
    /// It is durable, or not required.
    Durable,
    /// It becomes durable with the first record of the epoch.
    WithRecords,
    Missing,
}

impl Acceptance {
    /// Whether a follower counts that has synced up to `end`, in an epoch that starts at `epoch_start`.
    pub(super) fn counts(self, end: Offset, epoch_start: Offset) -> bool {
        match self {
            Acceptance::Durable => true,
            Acceptance::WithRecords => end > epoch_start,
            Acceptance::Missing => false,
        }
    }
}
