//! Kafka record batch v2 (magic 2): header layout, checks on the way in, stamping, iteration.
//!
//! Invariants:
//! - Nothing here panics on untrusted bytes or allocates in proportion to a count it read.
//! - [`validate`] is the first gate for bytes of a producer: what passes has a length field that equals the slice,
//!   a correct CRC-32C, one offset per record without gaps, and (uncompressed) records that fill it exactly.
//! - [`stamp`] changes only the fields a leader owns: base offset, leader epoch, maximum timestamp and the timestamp
//!   type bit. The first two lie outside the CRC; the others cost a new CRC.
//! - Compressed payloads are opaque here; [`crate::store::validation`] checks their records and may recompress them.
//!
//! All integers of a batch are big-endian. The layout is Kafka's, published in its protocol guide; field positions
//! are in [`field`].

mod builder;
mod compression;
mod decoder;
mod dense;
pub(crate) mod empty;
mod encoder;
pub(crate) mod filter;
#[doc(hidden)]
pub mod import;
pub mod marker;
pub(crate) mod pieces;
pub(crate) mod recompress;
mod records;
pub(crate) mod scheduler;
pub(crate) mod stream;
#[cfg(test)]
mod tests;

use thiserror::Error;

pub(crate) use builder::put_varint;
pub use builder::{BatchBuilder, NewRecord};
pub(crate) use compression::check_framing;
pub use compression::{compress, plain};
pub use dense::{Densifier, split};
pub use empty::clip;
pub use records::{Headers, Record, RecordFault, Records, records};
pub(crate) use records::{TimeRange, varlong};

use crate::limits::MAX_BATCH_BYTES;
use crate::types::{LeaderEpoch, Offset};

/// Byte positions of the header's fields within a batch.
pub mod field {
    /// i64: offset of the first record.
    pub(crate) const BASE_OFFSET: usize = 0;
    /// i32: bytes after this field.
    pub const BATCH_LENGTH: usize = 8;
    /// i32: epoch of the leader that stamped the batch; -1 from a producer.
    pub const LEADER_EPOCH: usize = 12;
    /// i8: 2.
    pub const MAGIC: usize = 16;
    /// u32: CRC-32C over everything from [`ATTRIBUTES`] to the end of the batch.
    pub const CRC: usize = 17;
    /// u16: see [`super::attribute`].
    pub const ATTRIBUTES: usize = 21;
    /// i32: offset of the last record minus the base offset.
    pub(crate) const LAST_OFFSET_DELTA: usize = 23;
    /// i64: what the records' timestamp deltas are added to (milliseconds since 1970).
    pub(crate) const BASE_TIMESTAMP: usize = 27;
    /// i64: largest timestamp of a record; the append time where the timestamp type bit is set.
    pub(crate) const MAX_TIMESTAMP: usize = 35;
    /// i64: idempotent producer, -1 without.
    pub(crate) const PRODUCER_ID: usize = 43;
    /// i16: epoch of the producer id, -1 without.
    pub(crate) const PRODUCER_EPOCH: usize = 51;
    /// i32: sequence of the first record, -1 without a producer id.
    pub(crate) const BASE_SEQUENCE: usize = 53;
    /// i32: number of records.
    pub const RECORD_COUNT: usize = 57;
}

/// Bits of the attributes field.
pub mod attribute {
    /// Compression codec: 0 none, 1 gzip, 2 snappy, 3 lz4, 4 zstd.
    pub const CODEC: u16 = 0b111;
    /// Set: the maximum timestamp is the leader's append time and counts for every record.
    pub(crate) const LOG_APPEND_TIME: u16 = 1 << 3;
    /// Part of a transaction.
    pub const TRANSACTIONAL: u16 = 1 << 4;
    /// Holds control records.
    pub(crate) const CONTROL: u16 = 1 << 5;
    /// Every bit that a producer may set outside a transaction.
    pub(crate) const FROM_PRODUCER: u16 = CODEC;
}

/// Bytes of a batch header, and so the minimum size of a batch.
pub const HEADER_BYTES: usize = 61;

/// Bytes of a batch's [`label`].
pub(crate) const LABEL_BYTES: usize = field::ATTRIBUTES;

/// The one batch format the engine stores.
pub const MAGIC: u8 = 2;

/// Bytes that the length field does not count: the base offset and the field itself.
const LENGTH_OVERHEAD: usize = field::LEADER_EPOCH;

/// Highest codec number (zstd).
const CODEC_MAX: u16 = 4;

/// `message.timestamp.type`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TimestampType {
    /// The producer's timestamps are kept.
    #[default]
    CreateTime,
    /// The leader stamps its wall clock on the batch.
    LogAppendTime,
}

/// Why bytes are not one valid record batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum BatchError {
    #[error("{found} bytes are fewer than the {needed} of the batch")]
    TooShort { found: usize, needed: usize },
    #[error("the batch has {size} bytes, more than {max}", max = MAX_BATCH_BYTES)]
    TooLarge { size: usize },
    #[error("length field {0} is negative or smaller than a header")]
    Length(i32),
    #[error("{0} bytes follow the batch")]
    TrailingBytes(usize),
    #[error("magic {0} is not {MAGIC}")]
    Magic(u8),
    #[error("CRC-32C is {found:08x}, the header says {stated:08x}")]
    Crc { stated: u32, found: u32 },
    #[error("base offset {0} is negative")]
    BaseOffset(i64),
    #[error("attributes {0:#06x} are reserved or not for producers (transaction, control)")]
    Attributes(u16),
    #[error("codec {0} is unknown")]
    Codec(u16),
    #[error("record count {0} is not positive")]
    Count(i32),
    #[error("{count} records do not fit {bytes} bytes")]
    CountTooLarge { count: u32, bytes: usize },
    #[error("{count} records but last offset delta {last_offset_delta}")]
    OffsetDelta { count: u32, last_offset_delta: i32 },
    #[error("timestamp {0} is below -1")]
    Timestamp(i64),
    #[error("producer id {id} with epoch {epoch} and sequence {sequence}")]
    Producer { id: i64, epoch: i16, sequence: i32 },
    #[error("record {index}: {fault}")]
    Record { index: u32, fault: RecordFault },
    #[error("{0} bytes follow the last record")]
    BytesAfterRecords(usize),
    #[error("records of a compressed batch (codec {0}) are opaque")]
    Compressed(u16),
    #[error("the records cannot be decompressed (codec {0}): damaged, incomplete or too large")]
    Packed(u16),
}

/// The header of one batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record; whatever the producer wrote until stamped.
    pub base_offset: Offset,
    /// Bytes of the whole batch, header included.
    pub size: usize,
    /// Epoch of the leader that stamped it; `None` (-1 in the bytes) from a producer.
    pub leader_epoch: Option<LeaderEpoch>,
    /// CRC-32C as stated in the header.
    pub crc: u32,
    /// Raw attributes, see [`attribute`].
    pub attributes: u16,
    /// Offset of the last record minus the base offset.
    pub last_offset_delta: u32,
    /// What the records' timestamp deltas are added to.
    pub base_timestamp: i64,
    /// Largest timestamp of a record (milliseconds since 1970, -1 for none).
    pub max_timestamp: i64,
    /// Idempotent producer, -1 without.
    pub producer_id: i64,
    /// Epoch of the producer id, -1 without.
    pub producer_epoch: i16,
    /// Sequence of the first record, -1 without.
    pub base_sequence: i32,
    /// Number of records. At least 1 in a producer's batch; 0 if all were compacted away or given up.
    pub count: u32,
}

impl BatchHeader {
    /// Parses the header of the batch that starts `bytes`. The whole batch must be present, and more bytes may follow.
    /// Checks lengths, magic, counts and signs, but not the CRC or the rules for producers.
    #[inline]
    pub fn parse(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
        let header = parse_head(bytes)?;
        if header.size > bytes.len() {
            return Err(BatchError::TooShort {
                found: bytes.len(),
                needed: header.size,
            });
        }
        Ok(header)
    }

    /// Offset of the last record.
    #[must_use]
    pub fn last_offset(&self) -> Offset {
        self.base_offset.plus(u64::from(self.last_offset_delta))
    }

    /// Offset after the last record.
    #[must_use]
    #[inline]
    pub fn next_offset(&self) -> Offset {
        self.last_offset().plus(1)
    }

    /// Codec number; 0 is uncompressed.
    #[must_use]
    pub fn codec(&self) -> u16 {
        self.attributes & attribute::CODEC
    }

    /// Whether the timestamps are the producer's or the leader's.
    #[must_use]
    pub(crate) fn timestamp_type(&self) -> TimestampType {
        if self.attributes & attribute::LOG_APPEND_TIME == 0 {
            TimestampType::CreateTime
        } else {
            TimestampType::LogAppendTime
        }
    }

    /// A producer's header as the leader stores it: with the true maximum timestamp, and not marked as append time.
    #[inline]
    pub(crate) fn corrected(self, times: TimeRange) -> BatchHeader {
        BatchHeader {
            attributes: self.attributes & !attribute::LOG_APPEND_TIME,
            max_timestamp: times.max_timestamp(),
            ..self
        }
    }

    /// Whether the batch stands for offsets that were given up. Other empty batches come from compaction.
    #[must_use]
    pub fn is_given_up(&self) -> bool {
        self.count == 0 && self.max_timestamp < 0
    }

    /// Offsets in its range that have no record, because compaction removed it.
    pub(crate) fn removed_records(&self) -> u32 {
        (self.last_offset_delta + 1).saturating_sub(self.count)
    }

    /// Whether an idempotent producer sent it. What a coordinator writes for a producer has no sequence.
    #[must_use]
    pub fn has_producer(&self) -> bool {
        self.producer_id >= 0 && self.base_sequence >= 0
    }

    /// Whether it holds records of a transaction, or is its marker.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes & attribute::TRANSACTIONAL != 0
    }

    /// Whether it ends a transaction.
    #[must_use]
    pub fn is_marker(&self) -> bool {
        self.attributes & attribute::CONTROL != 0
    }

    /// Sequence of the last record. Sequences wrap from `i32::MAX` to 0: first 2147483646 with three records ends
    /// at 0.
    #[must_use]
    pub fn last_sequence(&self) -> i32 {
        const RANGE: i64 = i32::MAX as i64 + 1;
        let last = i64::from(self.base_sequence) + i64::from(self.last_offset_delta);
        // Both summands are below RANGE, so the remainder fits an i32 whatever the header said.
        (last % RANGE) as i32
    }
}

/// Like [`BatchHeader::parse`] but needs only the [`HEADER_BYTES`] of the header.
#[inline(always)]
pub(crate) fn parse_head(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
    // Check the magic before the length, because messages of the older formats are shorter.
    if let Some(magic) = bytes.get(field::MAGIC).filter(|magic| **magic != MAGIC) {
        return Err(BatchError::Magic(*magic));
    }
    let raw = bytes.first_chunk::<HEADER_BYTES>().ok_or(BatchError::TooShort {
        found: bytes.len(),
        needed: HEADER_BYTES,
    })?;
    let base_offset = i64::from_be_bytes(take(raw, field::BASE_OFFSET));
    let last_offset_delta = i32::from_be_bytes(take(raw, field::LAST_OFFSET_DELTA));
    let epoch = i32::from_be_bytes(take(raw, field::LEADER_EPOCH));
    let count = i32::from_be_bytes(take(raw, field::RECORD_COUNT));
    let count = u32::try_from(count).map_err(|_| BatchError::Count(count))?;
    Ok(BatchHeader {
        base_offset: Offset(u64::try_from(base_offset).map_err(|_| BatchError::BaseOffset(base_offset))?),
        size: stated_size(raw)?,
        leader_epoch: u32::try_from(epoch).ok().map(LeaderEpoch),
        crc: u32::from_be_bytes(take(raw, field::CRC)),
        attributes: u16::from_be_bytes(take(raw, field::ATTRIBUTES)),
        last_offset_delta: u32::try_from(last_offset_delta).map_err(|_| BatchError::OffsetDelta {
            count,
            last_offset_delta,
        })?,
        base_timestamp: i64::from_be_bytes(take(raw, field::BASE_TIMESTAMP)),
        max_timestamp: i64::from_be_bytes(take(raw, field::MAX_TIMESTAMP)),
        producer_id: i64::from_be_bytes(take(raw, field::PRODUCER_ID)),
        producer_epoch: i16::from_be_bytes(take(raw, field::PRODUCER_EPOCH)),
        base_sequence: i32::from_be_bytes(take(raw, field::BASE_SEQUENCE)),
        count,
    })
}

/// Bytes of the batch by its length field.
#[inline]
fn stated_size(raw: &[u8; HEADER_BYTES]) -> Result<usize, BatchError> {
    let length = i32::from_be_bytes(take(raw, field::BATCH_LENGTH));
    let size = usize::try_from(length).map_err(|_| BatchError::Length(length))? + LENGTH_OVERHEAD;
    if size < HEADER_BYTES {
        return Err(BatchError::Length(length));
    }
    if size > MAX_BATCH_BYTES {
        return Err(BatchError::TooLarge { size });
    }
    Ok(size)
}

/// The `N` bytes at `at` of a header; `at` is always one of [`field`].
#[inline]
fn take<const N: usize>(raw: &[u8; HEADER_BYTES], at: usize) -> [u8; N] {
    // `copy_from_slice` would be a call in a build without link-time optimization.
    *raw[at..].first_chunk().expect("a field lies within the header")
}

/// Checks that `bytes` are exactly one batch as a producer sends it, CRC and (uncompressed) every record included.
///
/// Two fields follow Kafka's tolerance, because real clients depend on it: base offset and leader epoch are ignored
/// (the leader stamps them), and the stated maximum timestamp of an uncompressed batch may be wrong. The header
/// returned carries the true one; [`stamp`] writes it. A sequence without a producer id is ignored too, and the append time
/// bit is cleared.
pub fn validate(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
    inspect(bytes, false).map(|(header, times)| header.corrected(times))
}

/// The checks of [`validate`]. Returns the header as stated, and the timestamps that are visible without decompression.
#[inline]
pub(crate) fn inspect(
    bytes: &[u8],
    allows_transaction: bool,
) -> Result<(BatchHeader, TimeRange), BatchError> {
    let header = BatchHeader::parse(bytes)?;
    if header.size < bytes.len() {
        return Err(BatchError::TrailingBytes(bytes.len() - header.size));
    }
    let (crc, times) = match header.codec() {
        0 => records::walk(bytes, &header),
        _ => (batch_crc(bytes), Ok(TimeRange::stated(&header))),
    };
    // Check the CRC first: a client retries a corrupt batch, but not one that is reported as invalid.
    compare_crc(header.crc, crc)?;
    check_producer_rules(&header, allows_transaction)?;
    Ok((header, times?))
}

/// Checks that `bytes` are exactly one batch from a leader's log, already stamped with offsets, epoch and time. The
/// leader validated its records on append.
///
/// # Errors
/// [`BatchError`] when the batch is damaged or has no leader epoch.
#[inline]
pub(crate) fn validate_copy(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
    let header = BatchHeader::parse(bytes)?;
    if header.size < bytes.len() {
        return Err(BatchError::TrailingBytes(bytes.len() - header.size));
    }
    check_crc(bytes, header.crc)?;
    if header.leader_epoch.is_none() {
        return Err(BatchError::Count(0));
    }
    Ok(header)
}

/// The rules on header fields for a batch that comes from a client.
#[inline]
fn check_producer_rules(header: &BatchHeader, allows_transaction: bool) -> Result<(), BatchError> {
    let mut allowed = attribute::FROM_PRODUCER | attribute::LOG_APPEND_TIME;
    if allows_transaction && header.producer_id >= 0 {
        allowed |= attribute::TRANSACTIONAL;
    }
    if header.attributes & !allowed != 0 {
        return Err(BatchError::Attributes(header.attributes));
    }
    if header.codec() > CODEC_MAX {
        return Err(BatchError::Codec(header.codec()));
    }
    if header.count == 0 {
        return Err(BatchError::Count(0));
    }
    if header.count - 1 != header.last_offset_delta {
        return Err(BatchError::OffsetDelta {
            count: header.count,
            // parse_head took it from an i32
            last_offset_delta: header.last_offset_delta as i32,
        });
    }
    let (id, epoch, sequence) = (header.producer_id, header.producer_epoch, header.base_sequence);
    if id < -1 || (id >= 0 && (epoch < 0 || sequence < 0)) {
        return Err(BatchError::Producer { id, epoch, sequence });
    }
    Ok(())
}

/// Parses the header of a batch that was validated before; only [`HEADER_BYTES`] are needed. Checks only the header's
/// structure, and returns `None` if that is invalid.
#[must_use]
#[inline]
pub fn peek(bytes: &[u8]) -> Option<BatchHeader> {
    parse_head(bytes).ok()
}

/// The producer id and base sequence of an idempotent batch. Nothing else is read, so the batch may still be invalid.
#[inline]
#[must_use]
pub fn peek_producer(bytes: &[u8]) -> Option<(i64, i32)> {
    let raw = bytes.first_chunk::<HEADER_BYTES>()?;
    let id = i64::from_be_bytes(take(raw, field::PRODUCER_ID));
    let sequence = i32::from_be_bytes(take(raw, field::BASE_SEQUENCE));
    (raw[field::MAGIC] == MAGIC && id >= 0 && sequence >= 0).then_some((id, sequence))
}

/// Whether `batch`, exactly one whole batch, has the CRC-32C its header states.
#[must_use]
pub fn verify_crc(batch: &[u8]) -> bool {
    BatchHeader::parse(batch).is_ok_and(|h| h.size == batch.len() && check_crc(batch, h.crc).is_ok())
}

/// The first bytes of a batch: its CRC-32C and the fields which that CRC does not cover. So a checksum of the label
/// protects the whole batch without a second pass over it.
///
/// # Panics
/// When `batch` is shorter than a header.
#[must_use]
#[inline]
pub fn label(batch: &[u8]) -> &[u8] {
    &batch[..LABEL_BYTES]
}

/// CRC-32C of one whole batch; `batch` holds at least a header.
fn batch_crc(batch: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(&batch[field::ATTRIBUTES..])
}

/// Compares the CRC-32C of one whole batch with the one its header states.
pub(crate) fn check_crc(batch: &[u8], stated: u32) -> Result<(), BatchError> {
    compare_crc(stated, batch_crc(batch))
}

fn compare_crc(stated: u32, found: u32) -> Result<(), BatchError> {
    if found == stated { Ok(()) } else { Err(BatchError::Crc { stated, found }) }
}

/// Stamps a validated batch with its base offset and leader epoch, and updates `header` to match. With
/// `log_append_time`, also sets the timestamp type bit and makes that time the maximum timestamp. Otherwise writes the
/// true maximum that [`validate`] found. The CRC is recomputed only if bytes that it covers changed.
///
/// # Panics
/// When `bytes` are not the batch `header` was read from (shorter than it): a bug of the caller.
pub fn stamp(
    bytes: &mut [u8],
    header: &mut BatchHeader,
    base_offset: Offset,
    leader_epoch: LeaderEpoch,
    log_append_time: Option<i64>,
) {
    assert_eq!(
        bytes.len(),
        header.size,
        "stamping another batch than the header's"
    );
    let head = stamped_head(bytes, header, base_offset, leader_epoch, log_append_time);
    bytes[..HEADER_BYTES].copy_from_slice(&head);
}

/// Like [`stamp`], but leaves `batch` unchanged and returns the bytes of its new header.
#[inline(always)]
pub(crate) fn stamped_head(
    batch: &[u8],
    header: &mut BatchHeader,
    base_offset: Offset,
    leader_epoch: LeaderEpoch,
    log_append_time: Option<i64>,
) -> [u8; HEADER_BYTES] {
    let mut head = *batch
        .first_chunk::<HEADER_BYTES>()
        .expect("the header was parsed");
    let bytes = &mut head[..];
    header.base_offset = base_offset;
    header.leader_epoch = Some(leader_epoch);
    if let Some(time) = log_append_time {
        header.attributes |= attribute::LOG_APPEND_TIME;
        header.max_timestamp = time;
    }
    put(bytes, field::BASE_OFFSET, base_offset.0.to_be_bytes());
    put(bytes, field::LEADER_EPOCH, leader_epoch.0.to_be_bytes());
    let attributes_changed = put(bytes, field::ATTRIBUTES, header.attributes.to_be_bytes());
    let timestamp_changed = put(bytes, field::MAX_TIMESTAMP, header.max_timestamp.to_be_bytes());
    if attributes_changed || timestamp_changed {
        header.crc = crc_of_parts(&bytes[field::ATTRIBUTES..], &batch[HEADER_BYTES..]);
        put(bytes, field::CRC, header.crc.to_be_bytes());
    }
    head
}

#[inline(never)]
fn crc_of_parts(first: &[u8], second: &[u8]) -> u32 {
    let mut sum = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    sum.update(first);
    sum.update(second);
    // The digest of a 32-bit CRC fits a u32.
    sum.finalize() as u32
}

/// Writes a field, and returns whether it changed.
#[inline]
fn put<const N: usize>(bytes: &mut [u8], at: usize, value: [u8; N]) -> bool {
    let place = &mut bytes[at..at + N];
    let changed = *place != value;
    place.copy_from_slice(&value);
    changed
}

/// Iterates over a run of whole batches; see [`Batches`].
#[must_use]
pub fn batches(bytes: &[u8]) -> Batches<'_> {
    Batches { rest: bytes }
}

/// Yields the header and bytes of each batch. An incomplete or malformed batch yields one error and ends the iteration.
/// No CRC is checked.
#[derive(Debug, Clone)]
pub struct Batches<'a> {
    rest: &'a [u8],
}

impl<'a> Batches<'a> {
    /// Bytes not yet iterated over.
    #[must_use]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }
}

impl<'a> Iterator for Batches<'a> {
    type Item = Result<(BatchHeader, &'a [u8]), BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        match BatchHeader::parse(self.rest) {
            Ok(header) => {
                let (batch, rest) = self.rest.split_at(header.size);
                self.rest = rest;
                Some(Ok((header, batch)))
            }
            Err(error) => {
                self.rest = &[];
                Some(Err(error))
            }
        }
    }
}
