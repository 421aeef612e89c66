//! Builds uncompressed batches, as a producer sends them: for the client library, load generator and tests.

use super::{BatchError, HEADER_BYTES, LENGTH_OVERHEAD, MAGIC, batch_crc, field, put};
use crate::limits::MAX_BATCH_BYTES;

/// A record to add to a batch. The default has no timestamp, key, value or header.
#[derive(Debug, Clone, Copy)]
pub struct NewRecord<'a> {
    /// Milliseconds since 1970; anything negative counts as -1, "none".
    pub timestamp: i64,
    /// The key; `None` is null.
    pub key: Option<&'a [u8]>,
    /// The value; `None` is null.
    pub value: Option<&'a [u8]>,
    /// Headers: key and value (`None` is null).
    pub headers: &'a [(&'a [u8], Option<&'a [u8]>)],
}

impl Default for NewRecord<'_> {
    fn default() -> Self {
        NewRecord {
            timestamp: -1,
            key: None,
            value: None,
            headers: &[],
        }
    }
}

/// Where encoded records go.
pub(crate) trait Sink {
    fn put(&mut self, bytes: &[u8]);
}

impl Sink for Vec<u8> {
    #[inline(always)]
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

impl Sink for &mut [u8] {
    #[inline(always)]
    fn put(&mut self, bytes: &[u8]) {
        let place = self.split_off_mut(..bytes.len());
        place.expect("the size was computed").copy_from_slice(bytes);
    }
}

/// What the header says about the records so far, and what the encoding of the next one depends on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Summary {
    pub(super) count: u32,
    base_timestamp: i64,
    max_timestamp: i64,
    producer: (i64, i16, i32),
    attributes: u16,
}

impl Summary {
    pub(super) const EMPTY: Summary = Summary {
        count: 0,
        base_timestamp: -1,
        max_timestamp: -1,
        producer: (-1, -1, -1),
        attributes: 0,
    };

    /// Wraps as the reader does: the sum is right for every pair of timestamps.
    fn timestamp_delta(&self, record: &NewRecord<'_>) -> i64 {
        match self.count {
            0 => 0,
            _ => record.timestamp.max(-1).wrapping_sub(self.base_timestamp),
        }
    }

    /// The size of a batch of `size` bytes once it has the next record.
    #[inline]
    pub(super) fn size_with(&self, size: usize, record: &NewRecord<'_>) -> Result<usize, BatchError> {
        let body = body_size(record, self.timestamp_delta(record), self.count);
        let size = (size as u64)
            .saturating_add(body)
            .saturating_add(varint_size(body as i64) as u64);
        let size = usize::try_from(size).unwrap_or(usize::MAX);
        if size <= MAX_BATCH_BYTES { Ok(size) } else { Err(BatchError::TooLarge { size }) }
    }

    #[inline]
    pub(super) fn add(&mut self, record: &NewRecord<'_>) {
        let timestamp = record.timestamp.max(-1);
        if self.count == 0 {
            self.base_timestamp = timestamp;
        }
        self.max_timestamp = self.max_timestamp.max(timestamp);
        self.count += 1;
    }

    /// Encodes the next record, and adds it.
    #[inline]
    pub(super) fn encode(&mut self, record: &NewRecord<'_>, out: &mut impl Sink) {
        let delta = self.timestamp_delta(record);
        put_varint(out, body_size(record, delta, self.count) as i64);
        out.put(&[0]);
        put_varint(out, delta);
        put_varint(out, i64::from(self.count));
        put_field(out, record.key);
        put_field(out, record.value);
        put_varint(out, record.headers.len() as i64);
        for (key, value) in record.headers {
            put_field(out, Some(key));
            put_field(out, *value);
        }
        self.add(record);
    }

    /// The header of a batch of `size` bytes, without its CRC. `None` without records: there is no empty batch.
    pub(super) fn header(&self, size: usize) -> Option<[u8; HEADER_BYTES]> {
        let last = self.count.checked_sub(1)?;
        let (id, epoch, sequence) = self.producer;
        // The size is within MAX_BATCH_BYTES and so within an i32.
        let length = (size - LENGTH_OVERHEAD) as u32;
        let mut header = [0; HEADER_BYTES];
        let bytes = &mut header;
        put(bytes, field::BATCH_LENGTH, length.to_be_bytes());
        put(bytes, field::LEADER_EPOCH, (-1i32).to_be_bytes());
        put(bytes, field::MAGIC, [MAGIC]);
        put(bytes, field::ATTRIBUTES, self.attributes.to_be_bytes());
        put(bytes, field::LAST_OFFSET_DELTA, last.to_be_bytes());
        put(bytes, field::BASE_TIMESTAMP, self.base_timestamp.to_be_bytes());
        put(bytes, field::MAX_TIMESTAMP, self.max_timestamp.to_be_bytes());
        put(bytes, field::PRODUCER_ID, id.to_be_bytes());
        put(bytes, field::PRODUCER_EPOCH, epoch.to_be_bytes());
        put(bytes, field::BASE_SEQUENCE, sequence.to_be_bytes());
        put(bytes, field::RECORD_COUNT, self.count.to_be_bytes());
        Some(header)
    }
}

/// Collects records into one batch. Records are encoded as they are added; the header is written last.
///
/// Invariant: `bytes` = room for the header, then the encoded records; never above [`MAX_BATCH_BYTES`].
#[derive(Debug, Clone)]
pub struct BatchBuilder {
    bytes: Vec<u8>,
    summary: Summary,
}

impl Default for BatchBuilder {
    fn default() -> BatchBuilder {
        BatchBuilder::new()
    }
}

impl BatchBuilder {
    /// An empty batch without producer id.
    #[must_use]
    pub fn new() -> BatchBuilder {
        BatchBuilder {
            bytes: vec![0; HEADER_BYTES],
            summary: Summary::EMPTY,
        }
    }

    /// Sets producer id, its epoch, and the sequence of the first record (all at least 0).
    pub fn producer(&mut self, id: i64, epoch: i16, base_sequence: i32) -> &mut BatchBuilder {
        self.summary.producer = (id, epoch, base_sequence);
        self
    }

    /// Makes the batch a part of its producer's transaction.
    pub fn transactional(&mut self) -> &mut BatchBuilder {
        self.summary.attributes = super::attribute::TRANSACTIONAL;
        self
    }

    /// Adds a record.
    ///
    /// # Errors
    /// [`BatchError::TooLarge`] when the batch would exceed [`MAX_BATCH_BYTES`]; nothing is added.
    pub fn push(&mut self, record: NewRecord<'_>) -> Result<(), BatchError> {
        self.summary.size_with(self.bytes.len(), &record)?;
        self.summary.encode(&record, &mut self.bytes);
        Ok(())
    }

    /// Records so far.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.summary.count
    }

    /// Bytes of the batch if it were finished now.
    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Writes the header and returns the batch, with base offset 0 and leader epoch -1. `None` without records:
    /// there is no empty batch.
    #[must_use]
    pub fn finish(mut self) -> Option<Vec<u8>> {
        let header = self.summary.header(self.bytes.len())?;
        put(&mut self.bytes, 0, header);
        let crc = batch_crc(&self.bytes);
        put(&mut self.bytes, field::CRC, crc.to_be_bytes());
        Some(self.bytes)
    }
}

/// Bytes of a record after its length.
#[inline]
fn body_size(record: &NewRecord<'_>, timestamp_delta: i64, index: u32) -> u64 {
    let fixed = 1
        + varint_size(timestamp_delta)
        + varint_size(i64::from(index))
        + varint_size(record.headers.len() as i64);
    let headers: u64 = record
        .headers
        .iter()
        .map(|(key, value)| field_size(Some(key)) + field_size(*value))
        .sum();
    fixed as u64 + field_size(record.key) + field_size(record.value) + headers
}

#[inline]
fn field_size(value: Option<&[u8]>) -> u64 {
    match value {
        None => 1,
        Some(value) => (varint_size(value.len() as i64) + value.len()) as u64,
    }
}

fn put_field(out: &mut impl Sink, value: Option<&[u8]>) {
    match value {
        None => put_varint(out, -1),
        Some(value) => {
            put_varint(out, value.len() as i64);
            out.put(value);
        }
    }
}

fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

#[inline]
fn varint_size(value: i64) -> usize {
    let bits = 64 - (zigzag(value) | 1).leading_zeros() as usize;
    bits.div_ceil(7)
}

pub(crate) fn put_varint(out: &mut impl Sink, value: i64) {
    let mut rest = zigzag(value);
    while rest >= 0x80 {
        out.put(&[rest as u8 | 0x80]);
        rest >>= 7;
    }
    out.put(&[rest as u8]);
}
