//! Batches to append, and the results of reads. Both are encoded and decoded on the caller's thread.

use std::ops::Range;
use std::sync::OnceLock;

use super::EngineError;
use crate::formats::batch::pieces::{self, Encoded};
use crate::formats::batch::{self, NewRecord, Record};
use crate::partition::requests::ReadBytes;
use crate::types::Offset;

/// Records that are appended together: after a crash the log has all of them or none. Clones share the bytes.
#[derive(Debug, Clone)]
pub struct Batch(pub(super) Encoded);

impl Batch {
    /// A batch of records with keys, headers or timestamps.
    ///
    /// # Errors
    /// When there is no record, or they are too large.
    pub fn new<'a>(records: impl IntoIterator<Item = NewRecord<'a>>) -> Result<Batch, EngineError> {
        pieces::encode(records)?.map(Batch).ok_or(EngineError::EmptyBatch)
    }

    /// A batch of values, stamped with the current time.
    ///
    /// # Errors
    /// As for [`Batch::new`].
    pub fn of_values<'a>(values: impl IntoIterator<Item = &'a [u8]>) -> Result<Batch, EngineError> {
        let timestamp = crate::io::uring::wall_ms();
        Batch::new(values.into_iter().map(|value| NewRecord {
            timestamp,
            value: Some(value),
            ..NewRecord::default()
        }))
    }

    /// A batch of copies of `records`.
    pub(super) fn of_records(records: &[Record<'_>]) -> Result<Batch, EngineError> {
        pieces::encode_copies(records)?
            .map(Batch)
            .ok_or(EngineError::EmptyBatch)
    }

    /// Its size on disk, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.bytes.len()
    }
}

/// The result of a read; its checksums are verified.
#[derive(Debug)]
pub struct Fetched {
    offsets: Range<Offset>,
    read: ReadBytes,
    joined: OnceLock<Vec<u8>>,
}

impl Fetched {
    pub(super) fn new(offsets: Range<Offset>, read: ReadBytes) -> Fetched {
        Fetched {
            offsets,
            read,
            joined: OnceLock::new(),
        }
    }

    /// Where the next read continues.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.read.next.min(self.offsets.end).max(self.offsets.start)
    }

    /// Whether the read was at the end of the log or of its range.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.read.batches.is_empty() || self.offsets.is_empty()
    }

    /// The records at the requested offsets.
    pub fn records(&self) -> impl Iterator<Item = Result<Record<'_>, EngineError>> {
        batch::batches(self.bytes())
            .flat_map(|found| {
                let mut records = found.and_then(|(_, bytes)| batch::records(bytes));
                let error = records
                    .as_mut()
                    .map(|it| it.skip_below(self.offsets.start))
                    .err()
                    .cloned();
                records.into_iter().flatten().chain(error.map(Err))
            })
            .skip_while(|record| record.as_ref().is_ok_and(|it| it.offset < self.offsets.start))
            .take_while(|record| !record.as_ref().is_ok_and(|it| it.offset >= self.offsets.end))
            .map(|record| Ok(record?))
    }

    fn bytes(&self) -> &[u8] {
        match &self.read.batches[..] {
            [whole] => whole,
            pieces => self
                .joined
                .get_or_init(|| pieces.iter().map(|piece| &piece[..]).collect::<Vec<_>>().concat()),
        }
    }
}
