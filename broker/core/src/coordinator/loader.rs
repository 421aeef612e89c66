//! Reads a partition of an internal topic into its coordinator, one fetch per loop turn.
//!
//! It reads up to the log end, not the high watermark: a new leader's uncommitted tail may hold acknowledged commits.
//! It never skips what it cannot read.

use ringfence_engine::formats::batch::{self, BatchHeader};

use super::log::RETRY_MS;
use super::{LogOperation, LogResult, RecordError};
use crate::util::pieces::length;
use crate::{BufSlice, Canary, MonoTime, Now, Offset, PartitionId};

/// The state that a log is read into.
pub(crate) trait Replay {
    const TOPIC: &str;

    fn clear(&mut self);

    /// A batch may be replayed again after an error.
    fn replay(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), RecordError>;

    /// Called after the last batch.
    fn finish(&mut self) -> Result<(), RecordError>;
}

/// How long a read waits for the high watermark.
const WAIT_MS: u32 = 500;

#[derive(Debug)]
pub(crate) struct Loader {
    partition: PartitionId,
    next: Offset,
    /// 0 until the first read has returned.
    end: Offset,
    /// `None` while a read is in flight.
    read_at: Option<MonoTime>,
    has_failed: bool,
}

impl Loader {
    pub(crate) fn new(partition: PartitionId) -> Loader {
        Loader {
            partition,
            next: Offset(0),
            end: Offset(0),
            read_at: Some(MonoTime::ZERO),
            has_failed: false,
        }
    }

    pub(crate) fn next_wake(&self) -> Option<MonoTime> {
        self.read_at
    }

    /// Whether it is worth waiting for.
    pub(crate) fn is_healthy(&self) -> bool {
        !self.has_failed
    }

    pub(crate) fn next_read(&mut self) -> LogOperation {
        self.read_at = None;
        LogOperation::Read {
            from: self.next,
            wait_ms: if self.next < self.end { WAIT_MS } else { 0 },
        }
    }

    /// Returns whether everything is loaded.
    pub(crate) fn complete<R: Replay>(&mut self, now: Now, result: LogResult, state: &mut R) -> bool {
        self.read_at = Some(MonoTime::ZERO);
        let cause = match result {
            LogResult::Read { records, start, end } => match self.replay_to(&records, start, end, state) {
                Ok(is_done) => return is_done,
                Err(error) => error.to_string(),
            },
            LogResult::Preloaded { records, start } => match self.replay(&records, start, state) {
                Ok(()) => return false,
                Err(error) => error.to_string(),
            },
            LogResult::Failed(error) => error.to_string(),
            LogResult::Appended => return false,
        };
        if !std::mem::replace(&mut self.has_failed, true) {
            let (partition, offset) = (self.partition.index, self.next.0);
            tracing::warn!(
                partition,
                offset,
                cause,
                "cannot load {}; its clients wait until it can be read",
                R::TOPIC
            );
        }
        self.read_at = Some(now.instant().after_ms(RETRY_MS));
        false
    }

    fn replay_to(
        &mut self,
        pieces: &[BufSlice],
        start: Offset,
        end: Offset,
        state: &mut impl Replay,
    ) -> Result<bool, RecordError> {
        let was_preloaded = self.end < self.next;
        if was_preloaded && Canary::SuccessorSkipsLastRecords.is_on() {
            return state.finish().map(|()| true);
        }
        self.end = end;
        self.replay(pieces, start, state)?;
        let stops_early = Canary::GroupLoadStopsAtWatermark.is_on() && length(pieces) > 0;
        if self.next < end && !stops_early {
            return Ok(false);
        }
        state.finish()?;
        Ok(true)
    }

    fn replay(
        &mut self,
        pieces: &[BufSlice],
        start: Offset,
        state: &mut impl Replay,
    ) -> Result<(), RecordError> {
        if self.next < start {
            // The log was trimmed, and with it the tombstones of what was read so far.
            state.clear();
            self.next = start;
        }
        let bytes = pieces.iter().map(|piece| &piece[..]).collect::<Vec<_>>().concat();
        for found in batch::batches(&bytes) {
            let (header, batch) = found?;
            if header.count == 0 && Canary::GroupTrimsSnapshot.is_on() {
                state.clear();
            }
            state.replay(&header, batch)?;
            self.next = header.next_offset();
        }
        Ok(())
    }
}
