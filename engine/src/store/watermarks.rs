//! Journals the high watermarks of replicated logs, so that a replica knows after a crash which records it must keep.
//!
//! Nothing waits for them. They join a frame that is written anyway, and get their own only on an idle shard.

use crate::io::buf::BufSlice;
use crate::journal::commit::Commit;
use crate::journal::watermarks::{ENTRY_BYTES, encode};
use crate::partition::log::Log;
use crate::store::write_path::WritePath;
use crate::types::{LogNo, Now};

/// The longest wait for another frame.
const MAX_DELAY_NS: u64 = 100_000_000;
/// A busy journal takes a table at most this often.
const INTERVAL_NS: u64 = 20_000_000;
const MAX_TABLE_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct WatermarkWriter {
    /// The logs with `has_new_watermark`, oldest first.
    risen: Vec<LogNo>,
    /// When they get a frame of their own. The first turn after a rise sets it.
    deadline: Option<u64>,
    table: Vec<u8>,
}

impl WatermarkWriter {
    #[inline]
    pub(super) fn on_rise(&mut self, no: LogNo, log: &mut Log) {
        if !std::mem::replace(&mut log.has_new_watermark, true) {
            self.risen.push(no);
        }
    }

    /// The start or end of a safety stop waits for no other frame.
    pub(super) fn on_stop_changed(&mut self, no: LogNo, log: &mut Log) {
        self.on_rise(no, log);
        self.deadline = Some(0);
    }

    #[inline]
    pub(super) fn next_wake(&self) -> Option<u64> {
        (!self.risen.is_empty()).then_some(self.deadline.unwrap_or(0))
    }

    #[inline]
    pub(super) fn is_due(&mut self, now: Now, journal: &Commit, is_stopping: bool) -> bool {
        if self.risen.is_empty() {
            return false;
        }
        let deadline = *self.deadline.get_or_insert(now.mono + MAX_DELAY_NS);
        let left = deadline.saturating_sub(now.mono);
        // The frame of an idle journal is its `Mark`, which may be the last frame for a long time.
        let may_join = left <= MAX_DELAY_NS - INTERVAL_NS || journal.is_idle();
        left == 0 || is_stopping || (may_join && journal.may_issue(now))
    }

    /// Hands one table to the journal. The logs that it leaves out stay due.
    pub(super) fn write(
        &mut self,
        now: Now,
        logs: &mut [Option<Box<Log>>],
        path: &WritePath,
        journal: &mut Commit,
    ) {
        if journal.takes_watermarks() {
            self.fill_table(logs, path, journal.max_batch_bytes().min(MAX_TABLE_BYTES));
            if !self.table.is_empty() {
                journal.push_watermarks(now, BufSlice::copy_of(&self.table));
            }
        }
        self.deadline = (!self.risen.is_empty()).then_some(now.mono + INTERVAL_NS);
    }

    fn fill_table(&mut self, logs: &mut [Option<Box<Log>>], path: &WritePath, max_bytes: usize) {
        let table = &mut self.table;
        table.clear();
        self.risen.retain(|no| {
            let Some(log) = logs[no.0 as usize].as_deref_mut() else {
                return false;
            };
            // Replay caps a high watermark at the log end, so it must not overtake its records.
            let overtakes = path.is_holding(*no) && log.high_watermark > log.durable_end;
            log.has_new_watermark = overtakes || table.len() + ENTRY_BYTES > max_bytes;
            if !log.has_new_watermark && !log.is_dropping() {
                encode(log.id, log.high_watermark, log.is_stopped, table);
            }
            log.has_new_watermark
        });
    }
}
