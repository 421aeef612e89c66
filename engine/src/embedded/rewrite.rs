//! Changes of a log's end that the store cannot make in one step: a truncation inside a batch, and a restart that keeps the epoch.
//!
//! What the log must get back is first saved in a partition of its own. From then on the change counts as done: after a crash or
//! a failure it is repeated before any other call, until that partition is deleted.

use super::operation::{Change, Part};
use super::steps::Steps;
use super::{Batch, EngineError, Fetched};
use crate::canary::Canary;
use crate::error::ReadError;
use crate::formats::batch::{NewRecord, Record};
use crate::types::{LeaderEpoch, Offset};

/// Leaves room for more records than a disk can hold.
const MAX_OFFSET: Offset = Offset(1 << 62);

/// From `from` on, the log is to have only these records, in this epoch.
///
/// It is saved as one batch: a record whose key and value are `from` and `epoch` in big endian, and then the records.
pub(super) struct Rewrite<'a> {
    from: Offset,
    epoch: LeaderEpoch,
    records: Vec<Record<'a>>,
}

impl<'a> Rewrite<'a> {
    fn encode(&self) -> Result<Batch, EngineError> {
        let (from, epoch) = (self.from.0.to_be_bytes(), self.epoch.0.to_be_bytes());
        let head = NewRecord {
            timestamp: self.records.first().map_or(-1, |it| it.timestamp),
            key: Some(&from),
            value: Some(&epoch),
            headers: &[],
        };
        Batch::of_records(Some(head), &self.records)
    }

    fn decode(saved: &'a Fetched) -> Result<Option<Rewrite<'a>>, EngineError> {
        let mut records = saved.records();
        let Some(head) = records.next().transpose()? else {
            return Ok(None);
        };
        let from = head.key.and_then(|it| it.try_into().ok());
        let epoch = head.value.and_then(|it| it.try_into().ok());
        let (from, epoch) = from.zip(epoch).ok_or(ReadError::Damaged {
            from: head.offset,
            to: saved.next_offset(),
        })?;
        Ok(Some(Rewrite {
            from: Offset(u64::from_be_bytes(from)),
            epoch: LeaderEpoch(u32::from_be_bytes(epoch)),
            records: records.collect::<Result<_, _>>()?,
        }))
    }

    async fn run(&self, log: &Steps) -> Result<(), EngineError> {
        let is_one_step = self.records.is_empty() && self.epoch == LeaderEpoch(0);
        if is_one_step || Canary::RewriteIsNotSaved.is_on() {
            return self.apply(log).await;
        }
        let saved = log.on(Part::Rewrite);
        saved.open().await?;
        saved.append(self.encode()?, None).await?;
        self.apply(log).await?;
        saved.change(Change::Delete).await
    }

    /// Can be repeated after any of its steps.
    async fn apply(&self, log: &Steps) -> Result<(), EngineError> {
        let status = log.settle().await?;
        let cut = match status.start < self.from && self.from <= status.end {
            true => Change::Truncate(self.from),
            false => Change::Restart(self.from),
        };
        log.change(cut).await?;
        log.change(Change::StartEpoch(self.epoch)).await?;
        if !self.records.is_empty() {
            let batch = Batch::of_records(None, &self.records)?;
            log.append(batch, Some(self.from)).await?;
        }
        Ok(())
    }
}

/// Why a saved rewrite is still unfinished.
pub(super) struct Unfinished {
    pub(super) error: EngineError,
    /// The rewrite does not touch the records below this offset.
    pub(super) from: Offset,
}

/// Finishes the rewrite that a crash or a failure has interrupted.
pub(super) async fn resume(log: &Steps) -> Result<(), Unfinished> {
    let mut from = Offset(0);
    let steps = async {
        let saved = log.on(Part::Rewrite);
        saved.open().await?;
        if let Some(rewrite) = Rewrite::decode(&saved.read_batch(Offset(0)).await?)? {
            from = rewrite.from;
            rewrite.apply(log).await?;
        }
        saved.change(Change::Delete).await
    };
    let result = steps.await;
    result.map_err(|error| Unfinished { error, from })
}

pub(super) async fn truncate(log: &Steps, offset: Offset) -> Result<(), EngineError> {
    let start = log.settle().await?.start;
    if offset < start {
        return log.change(Change::Restart(offset)).await;
    }
    let base = match log.change(Change::Truncate(offset)).await {
        Err(EngineError::InsideBatch { base, .. }) => base,
        other => return other,
    };
    let from = base.max(start);
    let batch = log.read_batch(from).await?;
    let kept = batch.records().take((offset.0 - from.0) as usize);
    let rewrite = Rewrite {
        from,
        epoch: batch.first_epoch(),
        records: kept.collect::<Result<_, _>>()?,
    };
    rewrite.run(log).await
}

pub(super) async fn trim(log: &Steps, offset: Offset) -> Result<(), EngineError> {
    match log.settle().await?.end < offset {
        true => reset(log, offset).await,
        false => log.change(Change::Trim(offset)).await,
    }
}

pub(super) async fn reset(log: &Steps, offset: Offset) -> Result<(), EngineError> {
    if offset >= MAX_OFFSET {
        return Err(EngineError::OffsetTooLarge);
    }
    let status = log.settle().await?;
    if status.start < status.end {
        // That frees the space which the rest may need.
        log.change(Change::Trim(status.end)).await?;
    }
    let rewrite = Rewrite {
        from: offset,
        epoch: status.epoch,
        records: Vec::new(),
    };
    rewrite.run(log).await
}
