//! Walks the records of a compressed batch through a fixed buffer, and can pause anywhere, also inside a record.
//!
//! It accepts exactly what [`super::records()`] accepts of the same records uncompressed.

use std::fmt;
use std::task::{Poll, ready};

use super::decoder::Decoder;
use super::records::{Deltas, varint, varlong};
use super::scheduler::WorkBytes;
use super::{BatchError, BatchHeader, RecordFault};
use crate::io::buf::BufSlice;
use crate::types::Offset;

/// The limit on a batch's decompressed records: the largest value of a batch's length field.
pub(super) const MAX_EXPANDED_BYTES: usize = i32::MAX as usize;
const BUFFER_BYTES: usize = 64 << 10;
/// Covers the longest run of varints that is parsed in one step.
const LOOKAHEAD: usize = 32;
/// Charged for each call of the decoder, on top of its bytes.
pub(super) const CALL_COST: usize = 1 << 10;

/// The next thing to parse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expect {
    Record,
    Value,
    HeaderCount,
    /// A header's key, or the end of the record when no header is left.
    HeaderKey {
        left: u32,
    },
    HeaderValue {
        left: u32,
    },
}

/// The position within the records.
#[derive(Debug)]
struct Parser {
    expect: Expect,
    index: u32,
    timestamp_delta: i64,
    offset_delta: u32,
    deltas: Deltas,
    has_null_key: bool,
    largest_record: usize,
    /// Bytes of the current record after `skip`.
    record_left: usize,
    /// Bytes of a key or value to skip before the next step.
    skip: usize,
}

impl Parser {
    /// Parses up to the next key or value, or to the end of the record.
    #[inline(always)]
    fn step(&mut self, input: &mut &[u8]) -> Result<(), RecordFault> {
        if self.expect == Expect::Record {
            self.record_left = usize::try_from(varint(input)?).map_err(|_| RecordFault::Length)?;
            self.largest_record = self.largest_record.max(self.record_left);
        }
        let before = input.len();
        let (next, field_len) = match self.expect {
            Expect::Record => {
                self.record_head(input)?;
                let key_len = field_len(input)?;
                self.has_null_key = key_len.is_none();
                (Expect::Value, key_len)
            }
            Expect::Value => (Expect::HeaderCount, field_len(input)?),
            Expect::HeaderCount => {
                let left = u32::try_from(varint(input)?).map_err(|_| RecordFault::HeaderCount)?;
                (Expect::HeaderKey { left }, None)
            }
            Expect::HeaderKey { left: 0 } if self.record_left > 0 => return Err(RecordFault::Trailing),
            Expect::HeaderKey { left: 0 } => (Expect::Record, None),
            Expect::HeaderKey { left } => {
                let len = field_len(input)?.ok_or(RecordFault::HeaderKey)?;
                (Expect::HeaderValue { left: left - 1 }, Some(len))
            }
            Expect::HeaderValue { left } => (Expect::HeaderKey { left }, field_len(input)?),
        };
        self.expect = next;
        self.skip = field_len.unwrap_or(0);
        let used = before - input.len() + self.skip;
        self.record_left = self.record_left.checked_sub(used).ok_or(RecordFault::Field)?;
        Ok(())
    }

    #[inline(always)]
    fn record_head(&mut self, input: &mut &[u8]) -> Result<(), RecordFault> {
        let _attributes = input.split_off_first().ok_or(RecordFault::Field)?;
        self.timestamp_delta = varlong(input)?;
        self.offset_delta = self.deltas.take(self.index, varint(input)?)?;
        Ok(())
    }
}

/// `None` is null.
#[inline(always)]
fn field_len(input: &mut &[u8]) -> Result<Option<usize>, RecordFault> {
    match varint(input)? {
        -1 => Ok(None),
        len => usize::try_from(len).map(Some).map_err(|_| RecordFault::Field),
    }
}

/// The offsets and timestamps of a compressed batch's records.
pub(crate) struct RecordStream {
    header: BatchHeader,
    /// `None` once the compressed stream has ended.
    decoder: Option<Decoder<BufSlice>>,
    buffer: Box<[u8]>,
    /// The unparsed bytes of `buffer`.
    start: usize,
    end: usize,
    expanded: usize,
    parser: Parser,
}

impl RecordStream {
    /// `batch` is exactly the batch that `header` was read from.
    pub(crate) fn new(header: BatchHeader, batch: BufSlice) -> Result<RecordStream, BatchError> {
        Ok(RecordStream {
            header,
            buffer: vec![0; BUFFER_BYTES.min(header.size * 16)].into(),
            decoder: Some(Decoder::new(header.codec(), batch)?),
            start: 0,
            end: 0,
            expanded: 0,
            parser: Parser {
                expect: Expect::Record,
                index: 0,
                timestamp_delta: 0,
                offset_delta: 0,
                deltas: Deltas::of(&header),
                has_null_key: false,
                largest_record: 0,
                record_left: 0,
                skip: 0,
            },
        })
    }

    /// The next record; `None` when the records and the compressed stream ended together. Pending when `budget` is spent.
    #[inline]
    pub(crate) fn next(&mut self, budget: &mut WorkBytes) -> Poll<Result<Option<(Offset, i64)>, BatchError>> {
        let index = self.parser.index;
        loop {
            ready!(self.seek(budget))?;
            let mut input = &self.buffer[self.start..self.end];
            if self.parser.expect == Expect::Record && (index == self.header.count || input.is_empty()) {
                return Poll::Ready(self.check_end().map(|()| None));
            }
            self.parser
                .step(&mut input)
                .map_err(|fault| BatchError::Record { index, fault })?;
            self.start = self.end - input.len();
            if self.parser.expect == Expect::Record {
                self.parser.index += 1;
                let timestamp = self
                    .header
                    .base_timestamp
                    .wrapping_add(self.parser.timestamp_delta);
                return Poll::Ready(Ok(Some((
                    self.header.base_offset.plus(u64::from(self.parser.offset_delta)),
                    timestamp,
                ))));
            }
        }
    }

    /// Whether the record that was returned last has no key.
    pub(crate) fn has_null_key(&self) -> bool {
        self.parser.has_null_key
    }

    /// The largest length that a record has stated so far.
    pub(crate) fn largest_record(&self) -> usize {
        self.parser.largest_record
    }

    /// Bytes decompressed so far.
    pub(crate) fn expanded(&self) -> usize {
        self.expanded
    }

    fn check_end(&self) -> Result<(), BatchError> {
        let count = self.header.count;
        match self.end - self.start {
            0 if self.parser.index == count => Ok(()),
            0 => Err(BatchError::CountTooLarge {
                count,
                bytes: self.expanded,
            }),
            more => Err(BatchError::BytesAfterRecords(more)),
        }
    }

    /// Skips the current field, and buffers [`LOOKAHEAD`] bytes or all that are left.
    #[inline(always)]
    fn seek(&mut self, budget: &mut WorkBytes) -> Poll<Result<(), BatchError>> {
        loop {
            let skipped = self.parser.skip.min(self.end - self.start);
            self.start += skipped;
            self.parser.skip -= skipped;
            if self.end - self.start >= LOOKAHEAD || (self.decoder.is_none() && self.parser.skip == 0) {
                return Poll::Ready(Ok(()));
            }
            if budget.is_spent() {
                return Poll::Pending;
            }
            self.refill(budget)?;
        }
    }

    fn refill(&mut self, budget: &mut WorkBytes) -> Result<(), BatchError> {
        let decoder = self.decoder.as_mut().ok_or(BatchError::Record {
            index: self.parser.index,
            fault: RecordFault::Length,
        })?;
        self.buffer.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        let progress = decoder
            .decode(&mut self.buffer[self.end..])
            .map_err(|_| BatchError::Packed(self.header.codec()))?;
        budget.spend(CALL_COST + progress.read + progress.written);
        self.end += progress.written;
        self.expanded += progress.written;
        if progress.finished {
            self.decoder = None;
        }
        if self.expanded + self.parser.skip.saturating_sub(self.end) > MAX_EXPANDED_BYTES {
            return Err(BatchError::TooLarge { size: self.expanded });
        }
        Ok(())
    }
}

impl fmt::Debug for RecordStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordStream")
            .field("header", &self.header)
            .field("parser", &self.parser)
            .finish_non_exhaustive()
    }
}
