//! The part of a batch's validation that needs neither its log nor its topic's rules, so that another thread can do it.

use std::task::Poll;

use super::{Findings, InvalidRecords, Rules};
use crate::formats::batch::scheduler::WorkBytes;
use crate::formats::batch::stream::RecordStream;
use crate::formats::batch::{self, BatchHeader, TimeRange, TimestampType};
use crate::io::buf::BufSlice;

/// Decompression runs in one piece here. Batches beyond these bounds are left to the validator, which takes turns.
const MAX_COMPRESSED_BYTES: usize = 1 << 20;
const MAX_RATIO: usize = 16;
const SLACK_BYTES: usize = 8 << 10;

/// The proof that a batch's checksum and all its records are well-formed.
#[doc(hidden)]
#[derive(Debug)]
pub struct Inspection {
    /// Of the batch, which is immutable.
    address: usize,
    header: BatchHeader,
    times: TimeRange,
    /// False if that is unknown.
    has_all_keys: bool,
    /// 0 for an uncompressed batch.
    largest_record: usize,
}

impl Inspection {
    /// `None` for a batch that is malformed or too costly. The validator then finds the reason.
    #[must_use]
    pub fn of(bytes: &BufSlice, may_decompress: bool) -> Option<Inspection> {
        let (header, times) = batch::inspect(bytes, true).ok()?;
        let found = Inspection {
            address: bytes.as_ptr().addr(),
            header,
            times,
            has_all_keys: false,
            largest_record: 0,
        };
        match header.codec() {
            0 => Some(found),
            _ if may_decompress && bytes.len() <= MAX_COMPRESSED_BYTES => found.scan(bytes),
            _ => None,
        }
    }

    fn scan(mut self, bytes: &BufSlice) -> Option<Inspection> {
        batch::check_framing(&self.header, bytes).ok()?;
        let mut stream = RecordStream::new(self.header, bytes.clone()).ok()?;
        let mut budget = WorkBytes(MAX_RATIO * bytes.len() + SLACK_BYTES);
        (self.times, self.has_all_keys) = (TimeRange::EMPTY, true);
        while let Poll::Ready(record) = stream.next(&mut budget) {
            let Some((_, timestamp)) = record.ok()? else {
                self.largest_record = stream.largest_record();
                return Some(self);
            };
            self.times.add(timestamp);
            self.has_all_keys &= !stream.has_null_key();
        }
        None
    }

    /// `None` if the rules need another look at the records.
    #[inline]
    pub(super) fn findings(&self, bytes: &[u8], rules: &Rules) -> Option<Findings> {
        assert_eq!(
            (self.address, self.header.size),
            (bytes.as_ptr().addr(), bytes.len()),
            "the inspection of another batch"
        );
        let suffices = (self.has_all_keys || !rules.is_compacted)
            && rules.exceeded_by(self.largest_record).is_none()
            && (rules.allows_transaction || !self.header.is_transactional())
            && (rules.timestamp_type == TimestampType::LogAppendTime
                || self.times.outside(&rules.timestamps).is_none())
            && rules.target(&self.header).is_none();
        suffices.then(|| Findings {
            header: self.header,
            times: self.times,
            invalid: InvalidRecords::default(),
            needs_scan: false,
        })
    }
}
