//! Encodes the [`Horizon`] of a compacted log in fetch responses between brokers, using fields that brokers otherwise
//! ignore.
//!
//! If `diverging_epoch` is absent, `diverging_end` carries `removed` and `log_end` carries `purged`. A repair response
//! also carries `clean` in `high_watermark`.
use ringfence_engine::compaction::Horizon;
use ringfence_engine::types::Offset;

use crate::protocol::native::FetchedPartition;

/// Returns a horizon that holds for batches read while the log's horizon moved from `before` to `after`.
pub(crate) fn spanning(before: Horizon, after: Horizon) -> Horizon {
    Horizon::new(after.removed, after.purged, before.clean.min(after.clean))
}

pub(crate) fn put_for_follower<B>(part: &mut FetchedPartition<B>, horizon: Horizon) {
    if horizon != Horizon::default() && !part.records.is_empty() {
        (part.diverging_end, part.log_end) = (Some(horizon.removed), Some(horizon.purged));
    }
}

pub(crate) fn put_for_repair<B>(part: &mut FetchedPartition<B>, horizon: Horizon) {
    put_for_follower(part, horizon);
    if part.diverging_end.is_some() {
        part.high_watermark = Some(horizon.clean);
    }
}

/// A follower is not told how far its leader is clean, which may be below `purged`.
pub(crate) fn of_leader<B>(part: &FetchedPartition<B>) -> Horizon {
    match (part.diverging_epoch, part.diverging_end, part.log_end) {
        (None, Some(removed), Some(purged)) => Horizon::new(removed, purged, Offset(0)),
        _ => Horizon::default(),
    }
}

pub(crate) fn of_repair_source<B>(part: &FetchedPartition<B>) -> Horizon {
    let mut horizon = of_leader(part);
    if horizon != Horizon::default() {
        horizon.clean = part.high_watermark.unwrap_or_default();
    }
    horizon
}
