//! Batches to append, and the results of reads. Both are encoded and decoded on the caller's thread.

use super::EngineError;
use super::storage::Records;
use crate::formats::batch::pieces::{self, Encoded};
use crate::formats::batch::{self, NewRecord, Record};
use crate::types::{LeaderEpoch, Offset};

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
    from: Offset,
    parts: Records,
}

impl Fetched {
    pub(super) fn new(from: Offset, parts: Records) -> Fetched {
        Fetched { from, parts }
    }

    /// Where the next read continues.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.parts.last().map_or(self.from, |(_, offsets)| offsets.end)
    }

    /// Whether the read was at the end of the log or of its range.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// The records at the requested offsets.
    pub fn records(&self) -> impl Iterator<Item = Result<Record<'_>, EngineError>> {
        self.records_with_epochs().map(|it| it.map(|(_, record)| record))
    }

    /// The same, each with the epoch in which it was appended.
    pub fn records_with_epochs(
        &self,
    ) -> impl Iterator<Item = Result<(LeaderEpoch, Record<'_>), EngineError>> {
        let batches = (self.parts.iter())
            .flat_map(|(bytes, offsets)| batch::batches(bytes).map(move |it| (it, offsets)));
        batches.flat_map(|(found, offsets)| {
            let epoch = found
                .as_ref()
                .ok()
                .and_then(|(it, _)| it.leader_epoch)
                .unwrap_or_default();
            let mut records = found.and_then(|(_, bytes)| batch::records(bytes));
            let error = records
                .as_mut()
                .map(|it| it.skip_below(offsets.start))
                .err()
                .cloned();
            (records.into_iter().flatten().chain(error.map(Err)))
                .skip_while(|record| record.as_ref().is_ok_and(|it| it.offset < offsets.start))
                .take_while(|record| !record.as_ref().is_ok_and(|it| it.offset >= offsets.end))
                .map(move |record| Ok((epoch, record?)))
        })
    }
}
