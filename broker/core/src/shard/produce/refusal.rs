//! The results of batches that are certainly not stored.

use ringfence_engine::error::AppendError;
use ringfence_engine::store::validation::{InvalidRecord, Rejection};

use super::Context;
use crate::work::in_doubt::SESSION_EXPIRED;
use crate::work::{ErrorDetails, ProduceResult};
use crate::{GroupError, PartitionId, WireError};

pub(super) const AWAITS_REPAIR: &str =
    "the sequence cannot be checked until damaged records are repaired; try again, and start all replicas";

pub(super) const BEHIND_BUCKET: &str =
    "the bucket has later records than this broker, which may come from a backup; see `ringfence cluster`";

pub(super) const CLOSED: &str = "the topic is being deleted";

/// Boxed, so that the results of the checks stay small.
pub(super) type Refusal = Box<ProduceResult>;

#[cold]
pub(super) fn plain(at: PartitionId, error: WireError) -> Refusal {
    Box::new(ProduceResult::failed(at, error))
}

#[cold]
pub(super) fn because(at: PartitionId, error: WireError, message: &str) -> Refusal {
    let mut refusal = plain(at, error);
    refusal.details = ErrorDetails::of(message.to_owned());
    refusal
}

#[cold]
pub(super) fn not_admitted(at: PartitionId, error: GroupError) -> Refusal {
    let mut refusal = because(at, WireError::InvalidRequest, error.message);
    refusal.not_admitted = Some(error.code);
    refusal
}

/// Kafka clients use the log start to distinguish expired producer state from lost records.
#[cold]
pub(super) fn with_log_start(cx: &Context<'_>, at: PartitionId, error: WireError, message: &str) -> Refusal {
    let mut refusal = because(at, error, message);
    refusal.log_start = cx.store.view(at).map(|view| view.log_start);
    refusal
}

#[cold]
pub(super) fn by_store(cx: &Context<'_>, at: PartitionId, error: &AppendError) -> Refusal {
    match error {
        // The gap may be the producer's own batches, which the repair brings back. A sequence error is final.
        AppendError::OutOfOrderSequence { .. }
            if cx.repairs.may_restore_batches(cx.store, cx.metadata, at) =>
        {
            with_log_start(cx, at, WireError::Overloaded, AWAITS_REPAIR)
        }
        // Or a successor has them. Followers' requests prove nothing here: they may have waited through a pause.
        AppendError::OutOfOrderSequence { .. } if cx.authority.is_session_expired() => {
            because(at, WireError::NotLeaderOrFollower, SESSION_EXPIRED)
        }
        _ => with_log_start(cx, at, error.into(), &error.to_string()),
    }
}

#[cold]
pub(super) fn invalid(
    cx: &Context<'_>,
    at: PartitionId,
    reason: &Rejection,
    records: Vec<InvalidRecord>,
) -> Refusal {
    let error = match reason {
        Rejection::Invalid(error) => error.into(),
        Rejection::Timestamp { .. } | Rejection::TimestampType => WireError::InvalidTimestamp,
        Rejection::ExpandsTooFar | Rejection::TooLargeToCompact | Rejection::TooLargeRecompressed { .. } => {
            WireError::MessageTooLarge
        }
        Rejection::Busy => WireError::Overloaded,
        _ => WireError::InvalidRecord,
    };
    let mut refusal = with_log_start(cx, at, error, &reason.to_string());
    refusal.details.get_or_insert_default().invalid_records = records;
    refusal
}
