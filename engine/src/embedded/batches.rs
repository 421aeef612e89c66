//! Batches to append, and the results of reads. Both are encoded and decoded on the caller's thread.

use std::ops::Range;
use std::sync::OnceLock;

use super::EngineError;
use crate::formats::batch::pieces::{self, Encoded};
use crate::formats::batch::{self, NewRecord, Record};
use crate::partition::requests::ReadBytes;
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

    /// A batch of `head` and of copies of `records`.
    pub(super) fn of_records(
        head: Option<NewRecord<'_>>,
        records: &[Record<'_>],
    ) -> Result<Batch, EngineError> {
        let headers = Vec::from_iter(records.iter().map(|it| Vec::from_iter(it.headers.clone())));
        let copies = records.iter().zip(&headers).map(|(it, headers)| NewRecord {
            timestamp: it.timestamp,
            key: it.key,
            value: it.value,
            headers,
        });
        Batch::new(head.into_iter().chain(copies))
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
                let records = found.and_then(|(_, bytes)| batch::records(bytes));
                let error = records.as_ref().err().cloned();
                records.into_iter().flatten().chain(error.map(Err))
            })
            .filter(|record| {
                !record
                    .as_ref()
                    .is_ok_and(|record| !self.offsets.contains(&record.offset))
            })
            .map(|record| Ok(record?))
    }

    /// Where the first batch starts.
    pub(super) fn base(&self) -> Option<Offset> {
        batch::peek(self.bytes()).map(|header| header.base_offset)
    }

    pub(super) fn first_epoch(&self) -> LeaderEpoch {
        let epoch = batch::peek(self.bytes()).and_then(|header| header.leader_epoch);
        epoch.unwrap_or_default()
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
