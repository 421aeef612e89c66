//! Parses the records of an uncompressed batch, both for validation and for readers.
//!
//! Records borrow from the batch; nothing is copied or allocated.

use std::ops::RangeInclusive;

use crc_fast::{CrcAlgorithm, Digest};
use thiserror::Error;

use super::{BatchError, BatchHeader, HEADER_BYTES, TimestampType, field as at};
use crate::types::Offset;

/// Minimum size of a record: length, attributes, two deltas, two lengths, header count.
const RECORD_MIN: usize = 7;
/// Minimum size of a record header: two lengths.
const RECORD_HEADER_MIN: usize = 2;

/// What is wrong with one record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum RecordFault {
    #[error("a varint is truncated or too long")]
    Varint,
    #[error("its length is negative or beyond the batch")]
    Length,
    #[error("a field goes beyond the record")]
    Field,
    #[error("bytes follow its last field")]
    Trailing,
    #[error("its offset delta {0} is out of order")]
    OffsetDelta(i64),
    #[error("its timestamp {0} is below -1")]
    Timestamp(i64),
    #[error("its header count is negative or beyond the record")]
    HeaderCount,
    #[error("a header has no key")]
    HeaderKey,
}

/// One record of an uncompressed batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record<'a> {
    /// The record's offset. Offsets increase within a batch; only compaction leaves gaps.
    pub offset: Offset,
    /// Milliseconds since 1970, -1 for none; the append time where the batch has one.
    pub timestamp: i64,
    /// The key; `None` is null, not empty.
    pub key: Option<&'a [u8]>,
    /// The value; `None` is null (a tombstone), not empty.
    pub value: Option<&'a [u8]>,
    /// The headers.
    pub headers: Headers<'a>,
}

/// Iterates over a record's headers: key and value (`None` is null). Their bytes were checked when the record was
/// read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Headers<'a> {
    rest: &'a [u8],
    left: u32,
}

impl<'a> Iterator for Headers<'a> {
    type Item = (&'a [u8], Option<&'a [u8]>);

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        next_header(&mut self.rest).ok()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (0, Some(self.left as usize))
    }
}

/// Iterates over the records of one uncompressed batch; `batch` is exactly that batch.
///
/// # Errors
/// When the header is invalid, the slice is not exactly one batch, or the batch is compressed.
pub fn records(batch: &[u8]) -> Result<Records<'_>, BatchError> {
    let header = BatchHeader::parse(batch)?;
    if header.size < batch.len() {
        return Err(BatchError::TrailingBytes(batch.len() - header.size));
    }
    if header.codec() != 0 {
        return Err(BatchError::Compressed(header.codec()));
    }
    Records::new(batch, &header)
}

/// The records of one batch, in order. The first fault is returned once, then the iterator ends.
#[derive(Debug, Clone)]
pub struct Records<'a> {
    rest: &'a [u8],
    base_offset: Offset,
    base_timestamp: i64,
    /// If set, the timestamp of every record.
    append_time: Option<i64>,
    index: u32,
    count: u32,
    deltas: Deltas,
}

/// The offset deltas that the next record may have. Without compaction, its delta must equal its index.
#[derive(Debug, Clone, Copy)]
pub(super) struct Deltas {
    next: u32,
    removed: u32,
}

impl Deltas {
    pub(super) fn of(header: &BatchHeader) -> Deltas {
        Deltas {
            next: 0,
            removed: header.removed_records(),
        }
    }

    #[inline(always)]
    pub(super) fn take(&mut self, index: u32, delta: i64) -> Result<u32, RecordFault> {
        if delta < i64::from(self.next) || delta > i64::from(index) + i64::from(self.removed) {
            return Err(RecordFault::OffsetDelta(delta));
        }
        self.next = delta as u32 + 1;
        Ok(delta as u32)
    }
}

/// Where a walk over the records of a batch has paused.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Cursor {
    /// Bytes of the records before it.
    pub(super) pos: usize,
    index: u32,
    next_delta: u32,
}

impl<'a> Records<'a> {
    #[inline]
    fn new(batch: &'a [u8], header: &BatchHeader) -> Result<Records<'a>, BatchError> {
        let rest = &batch[HEADER_BYTES..];
        if header.count as usize > rest.len() / RECORD_MIN {
            return Err(BatchError::CountTooLarge {
                count: header.count,
                bytes: rest.len(),
            });
        }
        Ok(Records::resume(rest, header, Cursor::default()))
    }

    /// `body` is the uncompressed batch without its header.
    #[inline]
    pub(super) fn resume(body: &'a [u8], header: &BatchHeader, cursor: Cursor) -> Records<'a> {
        Records {
            rest: &body[cursor.pos..],
            base_offset: header.base_offset,
            base_timestamp: header.base_timestamp,
            append_time: (header.timestamp_type() == TimestampType::LogAppendTime)
                .then_some(header.max_timestamp),
            index: cursor.index,
            count: header.count,
            deltas: Deltas {
                next: cursor.next_delta,
                ..Deltas::of(header)
            },
        }
    }

    pub(super) fn cursor(&self, body: &[u8]) -> Cursor {
        Cursor {
            pos: body.len() - self.rest.len(),
            index: self.index,
            next_delta: self.deltas.next,
        }
    }

    /// Passes over records below `offset` by their lengths alone. It may stop early, but never late.
    pub(crate) fn skip_below(&mut self, offset: Offset) {
        let (count, mut rest) = (offset.0.saturating_sub(self.base_offset.0), self.rest);
        while u64::from(self.index) + u64::from(self.deltas.removed) < count
            && self.index < self.count
            && let Some(length) = Zigzag::int(&mut rest).ok().and_then(Zigzag::size)
            && let Some(after) = rest.get(length..)
        {
            (rest, self.rest, self.index) = (after, after, self.index + 1);
        }
    }

    /// Parses the next record, which must exist. Inlined, so that validation does not pay for fields that it ignores.
    #[inline(always)]
    fn advance(&mut self) -> Result<Record<'a>, BatchError> {
        let index = self.index;
        self.index += 1;
        self.next_record(index).map_err(|fault| {
            self.index = self.count;
            BatchError::Record { index, fault }
        })
    }

    #[inline(always)]
    fn next_record(&mut self, index: u32) -> Result<Record<'a>, RecordFault> {
        let length = Zigzag::int(&mut self.rest)?.size().ok_or(RecordFault::Length)?;
        let (mut record, rest) = self.rest.split_at_checked(length).ok_or(RecordFault::Length)?;
        self.rest = rest;
        let record = &mut record;
        // The attributes of a record are unused; Kafka ignores the byte, so do we.
        let (time_delta, offset_delta) = match **record {
            // In a small batch each takes one byte, and one check of the length does for all.
            [_, time @ 0..0x80, offset @ 0..0x80, ..] => {
                *record = &record[3..];
                (Zigzag(time.into()).value(), Zigzag(offset.into()).value())
            }
            _ => {
                *record = record.get(1..).ok_or(RecordFault::Field)?;
                (varlong(record)?, varint(record)?)
            }
        };
        let timestamp = self.base_timestamp.wrapping_add(time_delta);
        let delta = self.deltas.take(index, offset_delta)?;
        let key = field(record)?;
        let value = field(record)?;
        let headers = headers(record)?;
        Ok(Record {
            offset: self.base_offset.plus(u64::from(delta)),
            timestamp: self.append_time.unwrap_or(timestamp),
            key,
            value,
            headers,
        })
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        (self.index < self.count).then(|| self.advance())
    }
}

/// The earliest and latest timestamp of some records; those without one (-1) do not count.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimeRange {
    earliest: i64,
    latest: i64,
}

impl TimeRange {
    pub(crate) const EMPTY: TimeRange = TimeRange {
        earliest: i64::MAX,
        latest: i64::MIN,
    };

    /// The range that a header states.
    pub(super) fn stated(header: &BatchHeader) -> TimeRange {
        let mut times = TimeRange::EMPTY;
        times.add(header.base_timestamp);
        times.add(header.max_timestamp);
        times
    }

    #[inline(always)]
    pub(crate) fn add(&mut self, timestamp: i64) {
        if timestamp != -1 {
            self.earliest = self.earliest.min(timestamp);
            self.latest = self.latest.max(timestamp);
        }
    }

    /// The header field: -1 also when all records date from before 1970, as in Kafka.
    pub(super) fn max_timestamp(self) -> i64 {
        self.latest.max(-1)
    }

    /// A timestamp that is not `allowed`.
    #[inline]
    pub(crate) fn outside(self, allowed: &RangeInclusive<i64>) -> Option<i64> {
        let early = (self.earliest < *allowed.start()).then_some(self.earliest);
        early.or((self.latest > *allowed.end()).then_some(self.latest))
    }
}

/// The CRC and the record checks alternate in pieces of this size, which stay in the L1 cache while a large batch would
/// not.
const PIECE: usize = 16 << 10;

/// Computes the CRC-32C of an uncompressed batch, and in the same pass checks that its records are valid and fill it.
/// Returns the CRC, and the records' time range or the first fault.
#[inline]
pub(super) fn walk(batch: &[u8], header: &BatchHeader) -> (u32, Result<TimeRange, BatchError>) {
    if batch.len() > PIECE {
        return walk_in_pieces(batch, header);
    }
    (super::batch_crc(batch), walk_whole(batch, header))
}

/// Not inlined, because in a large caller the loop runs out of registers.
#[inline(never)]
fn walk_whole(batch: &[u8], header: &BatchHeader) -> Result<TimeRange, BatchError> {
    let (records, times) = begin_walk(batch, header)?;
    end_walk(walk_to(0, records, times)?)
}

#[inline(never)]
fn walk_in_pieces(batch: &[u8], header: &BatchHeader) -> (u32, Result<TimeRange, BatchError>) {
    let mut sum = Digest::new(CrcAlgorithm::Crc32Iscsi);
    let mut checked = begin_walk(batch, header);
    let mut left = batch.len() - at::ATTRIBUTES;
    for piece in batch[at::ATTRIBUTES..].chunks(PIECE) {
        sum.update(piece);
        left -= piece.len();
        checked = checked.and_then(|(records, times)| walk_to(left, records, times));
    }
    // The digest of a 32-bit CRC fits a u32.
    (sum.finalize() as u32, checked.and_then(end_walk))
}

#[inline(always)]
fn begin_walk<'a>(batch: &'a [u8], header: &BatchHeader) -> Result<(Records<'a>, TimeRange), BatchError> {
    let mut records = Records::new(batch, header)?;
    records.append_time = None;
    Ok((records, TimeRange::EMPTY))
}

#[inline(always)]
fn end_walk((records, times): (Records<'_>, TimeRange)) -> Result<TimeRange, BatchError> {
    match records.rest.len() {
        0 => Ok(times),
        more => Err(BatchError::BytesAfterRecords(more)),
    }
}

/// Checks records until at most `left` bytes of the batch remain. If `left` is 0, checks all remaining records.
#[inline(always)]
fn walk_to(
    left: usize,
    mut records: Records<'_>,
    mut times: TimeRange,
) -> Result<(Records<'_>, TimeRange), BatchError> {
    while (records.rest.len() > left || left == 0) && records.index < records.count {
        times.add(records.advance()?.timestamp);
    }
    Ok((records, times))
}

/// [`crate::canary::Canary::CleanerRenumbers`]: moves the first record to the batch's base offset.
pub(super) fn renumber_first(body: &mut [u8]) {
    let mut rest = &*body;
    let is_read = varint(&mut rest).is_ok() && rest.split_off_first().is_some() && varlong(&mut rest).is_ok();
    let at = body.len() - rest.len();
    if let Some(delta @ ..0x80) = body.get_mut(at).filter(|_| is_read) {
        *delta = 0;
    }
}

/// Checks the headers at the end of a record and returns an iterator over them.
#[inline(always)]
fn headers(mut input: &[u8]) -> Result<Headers<'_>, RecordFault> {
    if input == [0] {
        return Ok(Headers { rest: &[], left: 0 });
    }
    let count = Zigzag::int(&mut input)?.size().ok_or(RecordFault::HeaderCount)?;
    if count > input.len() / RECORD_HEADER_MIN {
        return Err(RecordFault::HeaderCount);
    }
    let checked = Headers {
        rest: input,
        left: count as u32,
    };
    for _ in 0..count {
        next_header(&mut input)?;
    }
    if input.is_empty() { Ok(checked) } else { Err(RecordFault::Trailing) }
}

#[inline(always)]
fn next_header<'a>(input: &mut &'a [u8]) -> Result<(&'a [u8], Option<&'a [u8]>), RecordFault> {
    let key = field(input)?.ok_or(RecordFault::HeaderKey)?;
    Ok((key, field(input)?))
}

/// A length (-1 is null) and that many bytes.
#[inline(always)]
fn field<'a>(input: &mut &'a [u8]) -> Result<Option<&'a [u8]>, RecordFault> {
    let length = Zigzag::int(input)?;
    if length == Zigzag::MINUS_ONE {
        return Ok(None);
    }
    let length = length.size().ok_or(RecordFault::Field)?;
    let (value, rest) = input.split_at_checked(length).ok_or(RecordFault::Field)?;
    *input = rest;
    Ok(Some(value))
}

/// A zigzag varint of at most 5 bytes that fits an i32.
#[inline(always)]
pub(super) fn varint(input: &mut &[u8]) -> Result<i64, RecordFault> {
    Zigzag::int(input).map(Zigzag::value)
}

/// A zigzag varint of at most 10 bytes that fits an i64.
#[inline(always)]
pub(crate) fn varlong(input: &mut &[u8]) -> Result<i64, RecordFault> {
    Zigzag::read::<64>(input).map(Zigzag::value)
}

/// A number with its sign in the lowest bit. Lengths are cheaper to check in this form.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Zigzag(u64);

impl Zigzag {
    const MINUS_ONE: Zigzag = Zigzag(1);

    #[inline(always)]
    fn int(input: &mut &[u8]) -> Result<Zigzag, RecordFault> {
        Zigzag::read::<32>(input)
    }

    #[inline(always)]
    fn read<const BITS: u32>(input: &mut &[u8]) -> Result<Zigzag, RecordFault> {
        // Most are one or two bytes.
        let (value, rest) = match *input {
            [byte @ 0..0x80, rest @ ..] => (u64::from(*byte), rest),
            [low, high @ 0..0x80, rest @ ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, rest),
            _ => long_varint::<BITS>(input).ok_or(RecordFault::Varint)?,
        };
        *input = rest;
        Ok(Zigzag(value))
    }

    #[inline(always)]
    fn value(self) -> i64 {
        (self.0 >> 1) as i64 ^ -((self.0 & 1) as i64)
    }

    /// `None` if it is negative.
    #[inline(always)]
    fn size(self) -> Option<usize> {
        (self.0 & 1 == 0).then_some((self.0 >> 1) as usize)
    }
}

/// An unsigned varint of at most `BITS` bits, and the bytes after it.
#[cold]
fn long_varint<const BITS: u32>(input: &[u8]) -> Option<(u64, &[u8])> {
    let mut value = 0;
    for at in 0..BITS.div_ceil(7) as usize {
        let byte = *input.get(at)?;
        let (bits, shift) = (u64::from(byte & 0x7f), 7 * at as u32);
        if shift + 7 > BITS && bits >> (BITS - shift) != 0 {
            return None;
        }
        value |= bits << shift;
        if byte < 0x80 {
            return Some((value, &input[at + 1..]));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::batch::builder::put_varint;

    #[test]
    fn a_varint_is_read_only_if_it_is_whole_and_fits_its_type() {
        for value in (0..64)
            .map(|bit| i64::MAX >> bit)
            .flat_map(|max| [max, max.wrapping_add(1), !max, (!max).wrapping_sub(1)])
        {
            let mut bytes = Vec::new();
            put_varint(&mut bytes, value);
            assert_eq!(varlong(&mut &bytes[..]), Ok(value));
            assert_eq!(
                varint(&mut &bytes[..]).ok(),
                i32::try_from(value).ok().map(i64::from)
            );
            assert_eq!(varlong(&mut &bytes[..bytes.len() - 1]), Err(RecordFault::Varint));
        }
        let padded = |zeros, last| [vec![0x80; zeros], vec![last]].concat();
        assert_eq!(varint(&mut &padded(4, 0)[..]), Ok(0));
        assert_eq!(varint(&mut &padded(5, 0)[..]), Err(RecordFault::Varint));
        assert_eq!(varlong(&mut &padded(9, 2)[..]), Err(RecordFault::Varint));
    }
}
