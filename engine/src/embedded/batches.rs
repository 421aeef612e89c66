//! Batches to append, and the results of reads. Both are encoded and decoded on the caller's thread.

use std::sync::OnceLock;

use super::EngineError;
use crate::formats::batch::{self, BatchBuilder, NewRecord, Record};
use crate::io::buf::BufSlice;
use crate::partition::requests::ReadBytes;
use crate::types::Offset;

/// Records that are appended together: after a crash the log has all of them or none. Clones share the bytes.
#[derive(Debug, Clone)]
pub struct Batch(pub(super) BufSlice);

impl Batch {
    /// A batch of records with keys, headers or timestamps.
    ///
    /// # Errors
    /// When there is no record, or they are too large.
    pub fn new<'a>(records: impl IntoIterator<Item = NewRecord<'a>>) -> Result<Batch, EngineError> {
        let mut builder = BatchBuilder::new();
        records.into_iter().try_for_each(|record| builder.push(record))?;
        Ok(Batch(BufSlice::copy_of(
            &builder.finish().ok_or(EngineError::EmptyBatch)?,
        )))
    }

    /// A batch of values, stamped with the current time.
    ///
    /// # Errors
    /// As for [`Batch::new`].
    pub fn of_values<'a>(values: impl IntoIterator<Item = &'a [u8]>) -> Result<Batch, EngineError> {
        let timestamp = crate::io::uring::now().wall_ms;
        Batch::new(values.into_iter().map(|value| NewRecord {
            timestamp,
            value: Some(value),
            ..NewRecord::default()
        }))
    }

    /// Its size on disk, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.len()
    }
}

/// The result of a read; its checksums are verified.
#[derive(Debug)]
pub struct Fetched {
    from: Offset,
    read: ReadBytes,
    joined: OnceLock<Vec<u8>>,
}

impl Fetched {
    pub(super) fn new(from: Offset, read: ReadBytes) -> Fetched {
        Fetched {
            from,
            read,
            joined: OnceLock::new(),
        }
    }

    /// Where the next read continues.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.read.next
    }

    /// Whether the read was at the end of the log.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.read.batches.is_empty()
    }

    /// The records from the requested offset on.
    pub fn records(&self) -> impl Iterator<Item = Result<Record<'_>, EngineError>> {
        batch::batches(self.bytes())
            .flat_map(|found| {
                let records = found.and_then(|(_, bytes)| batch::records(bytes));
                let error = records.as_ref().err().cloned();
                records.into_iter().flatten().chain(error.map(Err))
            })
            .filter(|record| !record.as_ref().is_ok_and(|record| record.offset < self.from))
            .map(|record| Ok(record?))
    }

    /// Where the first batch starts.
    pub(super) fn base(&self) -> Option<Offset> {
        batch::peek(self.bytes()).map(|header| header.base_offset)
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
