//! Reads a partition of the offsets topic into its groups, one fetch per loop turn.
//!
//! It reads up to the log end, not the high watermark: a new leader's uncommitted tail may hold acknowledged commits.
//! It never skips what it cannot read.

use ringfence_engine::batch;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{Offset, PartitionId};

use super::Groups;
use crate::canary::Mutant;
use crate::core::group::context::Env;
use crate::core::group::entry::Group;
use crate::core::group::log::RETRY_MS;
use crate::core::group::records::{Key, RecordError};
use crate::core::group::{LogOperation, LogResult};

/// How long a read waits for the high watermark.
const WAIT_MS: u32 = 500;

#[derive(Debug)]
pub(super) struct Loader {
    partition: PartitionId,
    next: Offset,
    /// 0 until the first read has returned.
    end: Offset,
    /// `None` while a read is in flight.
    read_at: Option<u64>,
    has_failed: bool,
}

impl Loader {
    pub(super) fn new(partition: PartitionId) -> Loader {
        Loader {
            partition,
            next: Offset(0),
            end: Offset(0),
            read_at: Some(0),
            has_failed: false,
        }
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        self.read_at
    }

    pub(super) fn next_read(&mut self) -> LogOperation {
        self.read_at = None;
        LogOperation::Read {
            from: self.next,
            wait_ms: if self.next < self.end { WAIT_MS } else { 0 },
        }
    }

    /// Returns whether everything is loaded.
    pub(super) fn complete(&mut self, env: Env<'_>, result: LogResult, groups: &mut Groups) -> bool {
        self.read_at = Some(0);
        let cause = match result {
            LogResult::Read { records, start, end } => match self.replay(&records, start, end, groups) {
                Ok(is_done) => return is_done,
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
                "cannot load __consumer_offsets; its groups wait until it can be read"
            );
        }
        self.read_at = Some(env.now.after_ms(RETRY_MS));
        false
    }

    fn replay(
        &mut self,
        pieces: &[BufSlice],
        start: Offset,
        end: Offset,
        groups: &mut Groups,
    ) -> Result<bool, RecordError> {
        self.end = end;
        if self.next < start {
            // An earlier release trims the log, and with it the tombstones of what was read so far.
            groups.clear();
            self.next = start;
        }
        let bytes = pieces.iter().map(|piece| &piece[..]).collect::<Vec<_>>().concat();
        for found in batch::batches(&bytes) {
            let (header, batch) = found?;
            if header.count == 0 && Mutant::GroupTrimsSnapshot.is_on() {
                groups.clear();
            }
            for record in batch::records(batch)? {
                let record = record?;
                let (id, key) = Key::decode(record.key.unwrap_or_default())?;
                groups
                    .entry(id)
                    .or_insert_with_key(|id| Group::new(id.clone()))
                    .replay(key, record.value)?;
            }
            self.next = header.next_offset();
        }
        let stops_early = Mutant::GroupLoadStopsAtWatermark.is_on() && !bytes.is_empty();
        if self.next < end && !stops_early {
            return Ok(false);
        }
        groups.values_mut().try_for_each(Group::restore)?;
        Ok(true)
    }
}
