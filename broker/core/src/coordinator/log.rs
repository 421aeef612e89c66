//! The write side of one partition of an internal topic.
//!
//! One batch is in flight; what is decided meanwhile forms the next. A refused batch is submitted again: its records
//! only set keys, so storing it twice is harmless, and the log never skips a change that memory has.

use std::collections::VecDeque;

use ringfence_engine::formats::batch::marker::Marker;
use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};

use super::{BATCH_OVERHEAD, Producer, Record};
use crate::{BufSlice, MonoTime, Now, Offset, WireError};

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
    /// Committed records of a replica that does not lead yet, so more may follow.
    Preloaded {
        records: Vec<BufSlice>,
        start: Offset,
    },
    Appended,
    Failed(WireError),
}

/// The number of changes that a writer has been given.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position(u64);

/// What goes into a single batch.
#[derive(Debug)]
enum Change {
    /// With the producer whose transaction they belong to.
    Records(Option<Producer>, Vec<Record>),
    Marker(Marker),
}

#[derive(Debug, Default)]
pub(crate) struct LogWriter {
    /// Changes that are not committed.
    queue: VecDeque<Change>,
    /// How many of them are in flight.
    in_flight: usize,
    committed: u64,
    retry_at: MonoTime,
}

fn size(change: &[Record]) -> usize {
    change.iter().map(Record::size).sum()
}

impl LogWriter {
    /// A change that no batch can hold is split; callers order those so that every prefix is a valid state.
    pub(crate) fn push(&mut self, change: Vec<Record>, max_batch_bytes: usize) {
        if BATCH_OVERHEAD + size(&change) > max_batch_bytes {
            let single = |record| Change::Records(None, vec![record]);
            self.queue.extend(change.into_iter().map(single));
        } else if !change.is_empty() {
            self.queue.push_back(Change::Records(None, change));
        }
    }

    /// The records must fit one batch.
    pub(crate) fn push_transactional(&mut self, producer: Producer, change: Vec<Record>) {
        if !change.is_empty() {
            self.queue.push_back(Change::Records(Some(producer), change));
        }
    }

    pub(crate) fn push_marker(&mut self, marker: Marker) {
        self.queue.push_back(Change::Marker(marker));
    }

    /// Whether a change has yet to be submitted.
    pub(crate) fn has_unsent(&self) -> bool {
        self.queue.len() > self.in_flight
    }

    /// Whether every change is committed.
    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }

    /// Whether a batch or marker of this producer is not committed yet.
    pub(crate) fn is_writing_for(&self, producer_id: i64) -> bool {
        self.queue.iter().any(|change| match change {
            Change::Records(owner, _) => owner.is_some_and(|owner| owner.id == producer_id),
            Change::Marker(marker) => marker.producer_id == producer_id,
        })
    }

    pub(crate) fn pushed(&self) -> Position {
        Position(self.committed + self.queue.len() as u64)
    }

    pub(crate) fn is_committed(&self, position: Position) -> bool {
        position.0 <= self.committed
    }

    pub(crate) fn next_wake(&self) -> Option<MonoTime> {
        (self.in_flight == 0 && !self.queue.is_empty()).then_some(self.retry_at)
    }

    pub(crate) fn next_batch(&mut self, now: Now, timestamp: i64, max_bytes: usize) -> Option<BufSlice> {
        self.next_wake().filter(|wake| *wake <= now.instant())?;
        let bytes = match *self.queue.front()? {
            Change::Records(owner, _) => self.take_records(owner, timestamp, max_bytes)?,
            Change::Marker(marker) => {
                self.in_flight = 1;
                marker.encode(timestamp)
            }
        };
        Some(BufSlice::copy_of(&bytes))
    }

    /// A batch of the first changes that have this owner.
    fn take_records(&mut self, owner: Option<Producer>, timestamp: i64, max_bytes: usize) -> Option<Vec<u8>> {
        let mut batch = BatchBuilder::new();
        if let Some(Producer { id, epoch }) = owner {
            batch.producer(id, epoch, -1).transactional();
        }
        let changes = self.queue.iter().map_while(|change| match change {
            Change::Records(own, records) if *own == owner => Some(records),
            _ => None,
        });
        for change in changes {
            if self.in_flight > 0 && batch.size() + size(change) > max_bytes {
                break;
            }
            for record in change {
                let record = NewRecord {
                    timestamp,
                    key: Some(&record.key),
                    value: record.value.as_deref(),
                    headers: &[],
                };
                batch
                    .push(record)
                    .expect("coordinators bound their records far below the largest batch");
            }
            self.in_flight += 1;
        }
        batch.finish()
    }

    pub(crate) fn appended(&mut self) {
        let count = std::mem::take(&mut self.in_flight);
        self.queue.drain(..count);
        self.committed += count as u64;
    }

    pub(crate) fn refused(&mut self, now: Now) {
        self.in_flight = 0;
        self.retry_at = now.instant().after_ms(RETRY_MS);
    }
}
