//! Accepted epochs: a follower durably records the leader's epoch before it counts for the high watermark or joins the ISR.
//!
//! A leader can commit the records of earlier epochs without writing any in its own. In a [log
//! comparison](crate::controller), only the accepted epoch then shows that such a replica is newer than one with an
//! uncommitted fork.
//!
//! A follower accepts an epoch by copying its first batch, or by writing its own `EpochStart` once both logs end at the
//! same offset. It then sends that epoch as its last fetched epoch.

use crate::Offset;

/// Whether a follower has accepted the leader's epoch, according to its fetch. Ordered from strongest to weakest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Acceptance {
    /// The acceptance is durable, or not required.
    Durable,
    /// The acceptance becomes durable with the first record of the epoch.
    WithRecords,
    Missing,
}

impl Acceptance {
    /// Returns whether a follower that has synced up to `end` counts for the high watermark of an epoch that starts at
    /// `epoch_start`.
    pub(super) fn counts(self, end: Offset, epoch_start: Offset) -> bool {
        match self {
            Acceptance::Durable => true,
            Acceptance::WithRecords => end > epoch_start,
            Acceptance::Missing => false,
        }
    }
}
