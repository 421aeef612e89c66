//! The write side of one partition of the offsets topic.
//!
//! One batch is in flight; what is decided meanwhile forms the next. A refused batch is submitted again: its records
//! only set keys, so storing it twice is harmless, and the log never skips a change that memory has.

use std::collections::VecDeque;

use ringfence_engine::batch::{BatchBuilder, NewRecord};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{Now, Offset};

use super::context::Env;
use super::records::{BATCH_OVERHEAD, Record};
use crate::protocol::error::WireError;

/// Pause before a refused log operation is submitted again.
pub(super) const RETRY_MS: u64 = 100;

#[derive(Debug)]
pub(crate) enum LogOperation {
    /// Reads committed records; waits a little when there are none.
    Read { from: Offset, wait_ms: u32 },
    /// Completes when the batch is committed.
    Append(BufSlice),
}

#[derive(Debug)]
pub(crate) enum LogResult {
    /// No records when the read began below `start`.
    Read {
        records: Vec<BufSlice>,
        start: Offset,
        end: Offset,
    },
    Appended,
    Failed(WireError),
}

/// The number of records that a writer has been given.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position(u64);

#[derive(Debug, Default)]
pub(super) struct LogWriter {
    /// Changes that are not committed; each goes into a single batch.
    queue: VecDeque<Vec<Record>>,
    /// How many of them are in flight.
    in_flight: usize,
    pushed: u64,
    committed: u64,
    retry_at: u64,
}

fn size(change: &[Record]) -> usize {
    change.iter().map(Record::size).sum()
}

impl LogWriter {
    /// A change that no batch can hold is split; callers order those so that every prefix is a valid state.
    pub(super) fn push(&mut self, change: Vec<Record>, max_batch_bytes: usize) {
        let bytes = size(&change);
        self.pushed += change.len() as u64;
        if BATCH_OVERHEAD + bytes > max_batch_bytes {
            self.queue.extend(change.into_iter().map(|record| vec![record]));
        } else if !change.is_empty() {
            self.queue.push_back(change);
        }
    }

    pub(super) fn pushed(&self) -> Position {
        Position(self.pushed)
    }

    pub(super) fn is_committed(&self, position: Position) -> bool {
        position.0 <= self.committed
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        (self.in_flight == 0 && !self.queue.is_empty()).then_some(self.retry_at)
    }

    pub(super) fn next_batch(&mut self, env: Env<'_>, max_bytes: usize) -> Option<BufSlice> {
        self.next_wake().filter(|wake| *wake <= env.now.mono)?;
        let mut batch = BatchBuilder::new();
        for change in &self.queue {
            if self.in_flight > 0 && batch.size() + size(change) > max_bytes {
                break;
            }
            for record in change {
                let record = NewRecord {
                    timestamp: env.time.stamp(),
                    key: Some(&record.key),
                    value: record.value.as_deref(),
                    headers: &[],
                };
                batch
                    .push(record)
                    .expect("groups bound their records far below the largest batch");
            }
            self.in_flight += 1;
        }
        batch.finish().map(|bytes| BufSlice::copy_of(&bytes))
    }

    pub(super) fn appended(&mut self) {
        let changes = self.queue.drain(..std::mem::take(&mut self.in_flight));
        self.committed += changes.map(|change| change.len() as u64).sum::<u64>();
    }

    pub(super) fn refused(&mut self, now: Now) {
        self.in_flight = 0;
        self.retry_at = now.after_ms(RETRY_MS);
    }
}
