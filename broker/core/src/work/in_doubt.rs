//! The failures of a batch that may be in the log.
//!
//! A client that takes a batch as not stored may drop it, and give its sequence to other records. Those would be
//! acknowledged as its duplicate, and lost. So code that runs after an append names a cause, never an error code.

use crate::{Canary, WireError};

/// The error message of a leader that may have been replaced.
pub(crate) const SESSION_EXPIRED: &str =
    "the controller session has expired, so another broker may lead by now";

/// Why a batch that may be stored is not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InDoubt {
    TimedOut,
    IsrShrank,
    /// The next leader's log decides whether the batch survives.
    Deposed,
    SessionExpired,
    /// The failed write may have reached the disk, and followers may have the batch.
    Fenced,
    ReplicaDeleted,
    Unregistered,
    /// The leader's copy is damaged or given up. A repair may still bring it back.
    Damaged,
}

impl InDoubt {
    pub(crate) fn native(self) -> WireError {
        let error = match self {
            InDoubt::TimedOut | InDoubt::Damaged => WireError::RequestTimedOut,
            InDoubt::IsrShrank | InDoubt::Unregistered => WireError::NotEnoughReplicasAfterAppend,
            InDoubt::Deposed | InDoubt::SessionExpired => WireError::NotLeaderOrFollower,
            InDoubt::Fenced => WireError::StorageError,
            InDoubt::ReplicaDeleted => WireError::UnknownTopicId,
        };
        debug_assert!(error.may_follow_append());
        error
    }

    /// librdkafka and franz-go take every code but these two as "not stored". Their retry gets the specific error.
    pub(crate) fn in_kafka(self) -> WireError {
        match self {
            InDoubt::Unregistered if Canary::UnregisteredBatchRefused.is_on() => WireError::NotEnoughReplicas,
            InDoubt::Deposed | InDoubt::Fenced if Canary::AppendedBatchRefused.is_on() => self.native(),
            InDoubt::IsrShrank | InDoubt::Unregistered => WireError::NotEnoughReplicasAfterAppend,
            _ => WireError::RequestTimedOut,
        }
    }

    /// Empty where the message of the native error says it all.
    pub(crate) fn message(self) -> &'static str {
        match self {
            InDoubt::SessionExpired => SESSION_EXPIRED,
            InDoubt::Damaged => {
                "the stored batch is damaged; retry, and see 'Damaged data' in docs/troubleshooting.md"
            }
            InDoubt::Unregistered => {
                "the transaction coordinator has not confirmed the partition, and the batch may be stored; retry"
            }
            _ => "",
        }
    }
}
