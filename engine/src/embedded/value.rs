//! The value beside a log: the last record of a partition of its own.

use super::operation::{Change, Part};
use super::steps::Steps;
use super::{Batch, EngineError};
use crate::canary::Canary;
use crate::types::Offset;

/// Earlier values are trimmed once there are this many.
const TRIM_EVERY: u64 = 16;

pub(super) async fn set(log: &Steps, value: Batch) -> Result<(), EngineError> {
    if !Canary::ValueOvertakesAppends.is_on() {
        log.change(Change::Flush).await?;
    }
    let values = log.on(Part::Value);
    values.open().await?;
    let offset = values.append(value, None).await?;
    if offset.0 % TRIM_EVERY == TRIM_EVERY - 1 {
        // If it fails, the next one frees the space.
        drop(values.change(Change::Trim(offset)));
    }
    Ok(())
}

/// `was_set` says whether the partition exists.
pub(super) async fn get(log: &Steps, was_set: bool) -> Result<Option<Vec<u8>>, EngineError> {
    log.status().await?;
    if !was_set {
        return Ok(None);
    }
    let values = log.on(Part::Value);
    values.open().await?;
    let Some(last) = values.status().await?.end.0.checked_sub(1) else {
        return Ok(None);
    };
    let read = values.read_batch(Offset(last)).await?;
    let record = read.records().next().transpose()?;
    Ok(record.and_then(|it| it.value).map(<[u8]>::to_vec))
}
