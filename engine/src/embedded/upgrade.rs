//! Converts what release 0.6.0 kept in partitions of their own: the values, and the rest of an interrupted truncation.
//!
//! Each such partition is deleted last, and no other call runs meanwhile. So after a crash the conversion can be repeated.

use std::sync::Arc;

use super::driver::{Command, Commands};
use super::operation::LOGS;
use super::{Batch, EngineError, Fetched, LogHandle, LogStatus, Pending};
use crate::error::{FenceReason, ReadError};
use crate::types::{LeaderEpoch, Offset, PartitionId, TopicId};

/// Its last record is the log's value.
pub(super) const VALUES: TopicId = TopicId(*b"ringfence-value\0");
/// Its one batch says what the log is to hold from an offset on: a record whose key is that offset and whose value is the
/// epoch, both in big endian, and then the records.
pub(super) const REWRITES: TopicId = TopicId(*b"ringfence-redo\0\0");
/// So many logs share their syncs.
const CHUNK: usize = 1024;

/// The partition of a log's value. It outlasts the conversion only if that value is damaged, and until the log has a new one.
pub(super) fn value_of(log: PartitionId) -> PartitionId {
    PartitionId { topic: VALUES, ..log }
}

/// A partition of the earlier release.
struct Old {
    partition: LogHandle,
    /// `None` if it holds a value that is damaged.
    last_batch: Option<Fetched>,
    /// `None` if its deletion was interrupted.
    log: Option<LogHandle>,
}

impl Old {
    fn convert(&self, topic: TopicId) -> Pending<()> {
        match self.log.as_ref().zip(self.last_batch.as_ref()) {
            Some((log, saved)) if topic == VALUES => move_value(saved, log),
            Some((log, saved)) => Pending::of(finish_rewrite(saved, log)),
            None => Pending::of(Ok(())),
        }
    }

    fn delete(&self) -> Pending<()> {
        match (&self.log, &self.last_batch) {
            (Some(log), None) if log.value().wait().is_err() => Pending::of(Ok(())),
            _ => self.partition.delete(),
        }
    }
}

pub(super) fn run(commands: &Arc<Commands>) -> Result<(), EngineError> {
    for topic in [REWRITES, VALUES] {
        for numbers in commands
            .call(|reply| Command::List(topic, reply))
            .wait()?
            .chunks(CHUNK)
        {
            let found = read(commands, topic, numbers)?;
            wait_for_all(numbers, found.iter().map(|old| old.convert(topic)))?;
            wait_for_all(numbers, found.iter().map(Old::delete))?;
        }
    }
    Ok(())
}

fn read(commands: &Arc<Commands>, topic: TopicId, numbers: &[u32]) -> Result<Vec<Old>, EngineError> {
    let ids = |topic| numbers.iter().map(move |&index| PartitionId { topic, index });
    let logs = wait_for_all(numbers, ids(LOGS).map(|id| LogHandle::find(id, commands)))?;
    let partitions = wait_for_all(numbers, ids(topic).map(|id| LogHandle::open(id, commands)))?;
    let ends: Vec<_> = partitions.iter().map(LogHandle::status).collect();
    let read = |(partition, status): (&LogHandle, Pending<LogStatus>)| match (topic, status.wait()) {
        (VALUES, Ok(status)) => partition.read_one(Offset(status.end.0.saturating_sub(1))),
        (VALUES, Err(error)) => Pending::of(Err(error)),
        _ => partition.read(Offset(0), 1),
    };
    let reads: Vec<_> = partitions.iter().zip(ends).map(read).collect();
    let unless_damaged = |read: Pending<Fetched>| match read.wait() {
        Err(EngineError::Read(ReadError::Damaged { .. }) | EngineError::Fenced(FenceReason::Damaged))
            if topic == VALUES =>
        {
            Pending::of(Ok(None))
        }
        result => Pending::of(result.map(Some)),
    };
    let batches = wait_for_all(numbers, reads.into_iter().map(unless_damaged))?;
    let old = |((partition, last_batch), log)| Old {
        partition,
        last_batch,
        log,
    };
    Ok(partitions.into_iter().zip(batches).zip(logs).map(old).collect())
}

fn wait_for_all<T>(numbers: &[u32], calls: impl Iterator<Item = Pending<T>>) -> Result<Vec<T>, EngineError> {
    let results = Vec::from_iter(calls).into_iter().map(Pending::wait);
    let named = |(result, &log): (Result<T, EngineError>, &u32)| {
        result.map_err(|error| EngineError::Upgrade(log, Box::new(error)))
    };
    results.zip(numbers).map(named).collect()
}

fn move_value(saved: &Fetched, log: &LogHandle) -> Pending<()> {
    match saved.records().next() {
        Some(Ok(record)) => log.convert_value(record.value.unwrap_or_default()),
        other => Pending::of(other.transpose().map(drop)),
    }
}

fn finish_rewrite(saved: &Fetched, log: &LogHandle) -> Result<(), EngineError> {
    let records = saved.records().collect::<Result<Vec<_>, _>>()?;
    let Some((head, records)) = records.split_first() else {
        return Ok(());
    };
    let from = head.key.and_then(|it| it.try_into().ok()).map(u64::from_be_bytes);
    let epoch = head
        .value
        .and_then(|it| it.try_into().ok())
        .map(u32::from_be_bytes);
    let (from, epoch) = from.map(Offset).zip(epoch).ok_or(ReadError::Damaged {
        from: head.offset,
        to: saved.next_offset(),
    })?;
    if from <= log.status().wait()?.end {
        log.truncate(from).wait()?;
    } else {
        log.reset(from).wait()?;
    }
    log.start_epoch(LeaderEpoch(epoch)).wait()?;
    if !records.is_empty() {
        log.append_at(from, Batch::of_records(records)?).wait()?;
    }
    Ok(())
}
