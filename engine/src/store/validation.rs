//! Validates every record of a producer's batch, compressed or not, before it is appended, and recompresses it if asked.
//!
//! Compressed batches are read in slices between other work. The valid batches of a partition leave in the order in which
//! they were submitted; partitions take turns.

mod invalid_records;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::task::{Poll, ready};

use thiserror::Error;

use crate::formats::batch::recompress::{Recompressor, Target};
use crate::formats::batch::scheduler::{Budget, Scan, Scheduler, Turn};
use crate::formats::batch::stream::RecordStream;
use crate::formats::batch::{self, BatchError, BatchHeader, TimeRange, TimestampType};
use crate::io::buf::BufSlice;
use crate::limits::MAX_BATCH_BYTES;
use crate::partition::requests::AppendRequest;
use crate::types::PartitionId;
use invalid_records::InvalidRecords;
pub use invalid_records::{InvalidRecord, Violation};

/// The rules that a batch must satisfy.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Rules {
    /// With `LogAppendTime`, the producer's timestamps are ignored.
    pub timestamp_type: TimestampType,
    /// The timestamps that a record may have, besides -1 for none.
    pub timestamps: RangeInclusive<i64>,
    /// When false, the header of a compressed batch is trusted, unless it states no maximum timestamp.
    pub decompress: bool,
    /// A batch with another codec (see [`batch::attribute::CODEC`]) is checked and recompressed. `None` keeps the producer's.
    pub codec: Option<u16>,
    /// The maximum size of a recompressed batch.
    pub max_recompressed_bytes: usize,
    /// The log is compacted: every record needs a key, and a batch may expand to [`MAX_BATCH_BYTES`] at most.
    pub is_compacted: bool,
    /// The batch may be a part of a transaction. The caller must have it admitted before it is appended.
    pub allows_transaction: bool,
}

impl Default for Rules {
    fn default() -> Rules {
        Rules {
            timestamp_type: TimestampType::CreateTime,
            timestamps: i64::MIN..=i64::MAX,
            decompress: true,
            codec: None,
            max_recompressed_bytes: MAX_BATCH_BYTES,
            is_compacted: false,
            allows_transaction: false,
        }
    }
}

impl Rules {
    fn target(&self, header: &BatchHeader) -> Option<Target> {
        let codec = self.codec.filter(|codec| *codec != header.codec())?;
        Some(Target {
            codec,
            max_bytes: self.max_recompressed_bytes,
        })
    }
}

/// Why a batch is not appended.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Rejection {
    #[error("invalid record batch: {0}")]
    Invalid(#[from] BatchError),
    #[error(
        "record timestamp {found} is outside {allowed:?}; check the producer's clock, or raise \
         message.timestamp.before.max.ms or message.timestamp.after.max.ms"
    )]
    Timestamp {
        found: i64,
        allowed: RangeInclusive<i64>,
    },
    #[error("the batch is marked LogAppendTime, which only the broker may set; send it as CreateTime")]
    TimestampType,
    #[error("the batch expands to 2 GiB or more; send smaller batches")]
    ExpandsTooFar,
    #[error("too many batches are waiting for validation; retry")]
    Busy,
    #[error(
        "with the topic's compression.type the batch exceeds max.message.bytes {max}; send smaller batches, or change \
         either setting"
    )]
    TooLargeRecompressed { max: usize },
    #[error("a record has no key, which a compacted topic needs; give it one, or set cleanup.policy=delete")]
    NullKey,
    #[error("the batch expands to more than 64 MiB, the limit of a compacted topic; send smaller batches")]
    TooLargeToCompact,
}

/// An append that passed, for [`crate::store::Store::append_validated`].
#[derive(Debug)]
pub struct Validated {
    pub(crate) request: AppendRequest,
    /// The header, with the maximum timestamp corrected.
    pub(crate) header: BatchHeader,
}

impl Validated {
    /// The header that the batch will be stored with, except for what the leader assigns.
    #[must_use]
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }
}

/// The result for one request.
#[derive(Debug)]
#[non_exhaustive]
pub struct Outcome {
    /// The request's token.
    pub token: u64,
    /// The request's partition.
    pub partition: PartitionId,
    /// The validated append, or the reason for its rejection.
    pub result: Result<Validated, Rejection>,
    /// The records that caused a rejection for keys or timestamps, up to 10,000. The others could be sent again.
    pub invalid_records: Vec<InvalidRecord>,
}

/// The batches of one shard that are being validated.
#[derive(Debug)]
pub struct Validator {
    /// The oldest batch of each partition.
    running: Scheduler<Validation>,
    /// The batches after the oldest. A partition has an entry exactly while it has a running batch.
    queued: BTreeMap<PartitionId, VecDeque<Validation>>,
    queued_bytes: usize,
    max_bytes: usize,
}

impl Validator {
    /// A validator that rejects batches as busy while it holds more than `max_bytes` of them.
    #[must_use]
    pub fn new(max_bytes: usize) -> Validator {
        Validator {
            running: Scheduler::default(),
            queued: BTreeMap::new(),
            queued_bytes: 0,
            max_bytes,
        }
    }

    /// Starts validating a batch. Returns the outcome if it is available immediately; otherwise [`Validator::run`]
    /// returns it later.
    #[must_use]
    pub fn submit(&mut self, request: AppendRequest, rules: Rules) -> Option<Outcome> {
        let (token, partition) = (request.token, request.partition);
        let rejected = |why| {
            Some(Outcome {
                token,
                partition,
                result: Err(why),
                invalid_records: Vec::new(),
            })
        };
        let validation = match Validation::new(request, rules) {
            Ok(validation) => validation,
            Err(why) => return rejected(why),
        };
        let is_full = self.running.bytes() + self.queued_bytes > self.max_bytes;
        match self.queued.get_mut(&partition) {
            None if validation.is_immediate() => return Some(validation.finish(Ok(()))),
            _ if is_full => return rejected(Rejection::Busy),
            None => {
                self.queued.insert(partition, VecDeque::new());
                self.running.push(validation);
            }
            Some(queue) => {
                self.queued_bytes += validation.compressed_bytes();
                queue.push_back(validation);
            }
        }
        None
    }

    /// Whether [`Validator::run`] has nothing to do.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.running.is_idle()
    }

    /// Does one slice of work, about 1 MiB of decompression at most, and returns what it finished.
    #[must_use]
    pub fn run(&mut self) -> Vec<Outcome> {
        let mut turn = Turn::new();
        let mut outcomes = Vec::new();
        while let Some((validation, scanned)) = self.running.run(&mut turn) {
            self.start_next(validation.request.partition);
            outcomes.push(validation.finish(scanned));
        }
        outcomes
    }

    fn start_next(&mut self, partition: PartitionId) {
        if let Some(next) = self.queued.get_mut(&partition).and_then(VecDeque::pop_front) {
            self.queued_bytes -= next.compressed_bytes();
            self.running.push(next);
        } else {
            self.queued.remove(&partition);
        }
    }
}

/// One batch whose header and checksum are good.
#[derive(Debug)]
struct Validation {
    request: AppendRequest,
    rules: Rules,
    header: BatchHeader,
    times: TimeRange,
    invalid: InvalidRecords,
    needs_scan: bool,
    stream: Option<Box<RecordStream>>,
    /// Bytes of the records without compression; known after the scan.
    expanded: usize,
    recompressor: Option<Box<Recompressor>>,
    recompressed: Option<(BatchHeader, BufSlice)>,
}

impl Validation {
    fn new(request: AppendRequest, rules: Rules) -> Result<Validation, Rejection> {
        let (header, mut times) = batch::inspect(&request.batch, rules.allows_transaction)?;
        let mut invalid = InvalidRecords::default();
        if header.codec() == 0 && (rules.is_compacted || times.outside(&rules.timestamps).is_some()) {
            for record in batch::records(&request.batch)?.flatten() {
                invalid.check(&rules, record.key.is_some(), record.timestamp);
            }
        }
        let is_trusted = !rules.decompress
            && !rules.is_compacted
            && header.max_timestamp >= 0
            && rules.target(&header).is_none();
        let needs_scan = header.codec() != 0 && !is_trusted;
        if needs_scan {
            batch::check_framing(&header, &request.batch)?;
            times = TimeRange::EMPTY;
        }
        Ok(Validation {
            request,
            rules,
            header,
            times,
            invalid,
            needs_scan,
            stream: None,
            expanded: header.size - batch::HEADER_BYTES,
            recompressor: None,
            recompressed: None,
        })
    }

    fn is_immediate(&self) -> bool {
        !self.needs_scan && self.rules.target(&self.header).is_none()
    }

    fn scan(&mut self, budget: &mut Budget) -> Poll<Result<(), Rejection>> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => none.insert(Box::new(RecordStream::new(
                self.header,
                self.request.batch.clone(),
            )?)),
        };
        loop {
            let record = stream.next(budget).map_err(|error| match error {
                BatchError::TooLarge { .. } => Rejection::ExpandsTooFar,
                error => error.into(),
            })?;
            if self.rules.is_compacted && stream.expanded() > MAX_BATCH_BYTES {
                return Poll::Ready(Err(Rejection::TooLargeToCompact));
            }
            let Some((_, timestamp)) = ready!(record) else {
                break;
            };
            self.times.add(timestamp);
            self.invalid.check(&self.rules, !stream.has_null_key(), timestamp);
        }
        (self.expanded, self.needs_scan) = (stream.expanded(), false);
        self.stream = None;
        Poll::Ready(Ok(()))
    }

    fn recompress(&mut self, target: Target, budget: &mut Budget) -> Poll<Result<(), Rejection>> {
        let recompressor = match &mut self.recompressor {
            Some(recompressor) => recompressor,
            none => {
                let batch = self.request.batch.clone();
                none.insert(Box::new(Recompressor::new(
                    self.header,
                    batch,
                    self.expanded,
                    target,
                )?))
            }
        };
        let too_large = Rejection::TooLargeRecompressed {
            max: target.max_bytes,
        };
        let batch = ready!(recompressor.advance(budget))?.ok_or(too_large)?;
        self.recompressed = Some((BatchHeader::parse(&batch)?, BufSlice::copy_of(&batch)));
        Poll::Ready(Ok(()))
    }

    /// As in Kafka, a bad timestamp takes precedence, unless its record has no key either.
    fn check_records(&self) -> Result<(), Rejection> {
        let keys = match self.invalid.has(Violation::NullKey) {
            true => Err(Rejection::NullKey),
            false => Ok(()),
        };
        match self.invalid.has(Violation::Timestamp) {
            true => self.check_times().and(keys),
            false => keys.and_then(|()| self.check_times()),
        }
    }

    fn check_times(&self) -> Result<(), Rejection> {
        let allowed = self.rules.timestamps.clone();
        match (self.rules.timestamp_type, self.header.timestamp_type()) {
            (TimestampType::LogAppendTime, TimestampType::LogAppendTime) => Err(Rejection::TimestampType),
            (TimestampType::LogAppendTime, TimestampType::CreateTime) => Ok(()),
            (TimestampType::CreateTime, _) => match self.times.outside(&allowed) {
                Some(found) => Err(Rejection::Timestamp { found, allowed }),
                None => Ok(()),
            },
        }
    }

    fn finish(mut self, scanned: Result<(), Rejection>) -> Outcome {
        let checked = scanned.and_then(|()| self.check_records());
        let is_by_record = matches!(checked, Err(Rejection::NullKey | Rejection::Timestamp { .. }));
        if let Some(recompressed) = self.recompressed.take() {
            (self.header, self.request.batch) = recompressed;
        }
        Outcome {
            token: self.request.token,
            partition: self.request.partition,
            invalid_records: if is_by_record {
                self.invalid.into_listed()
            } else {
                Vec::new()
            },
            result: checked.map(|()| Validated {
                header: self.header.corrected(self.times),
                request: self.request,
            }),
        }
    }
}

impl Scan for Validation {
    type Output = Result<(), Rejection>;

    fn compressed_bytes(&self) -> usize {
        self.header.size
    }

    fn advance(&mut self, budget: &mut Budget) -> Poll<Self::Output> {
        if self.is_immediate() {
            // Appending copies the batch, so a backlog is released in slices too.
            budget.spend(self.header.size);
        }
        if self.needs_scan {
            ready!(self.scan(budget))?;
        }
        match self.rules.target(&self.header) {
            Some(target) if self.check_records().is_ok() => self.recompress(target, budget),
            _ => Poll::Ready(Ok(())),
        }
    }

    fn rewind(&mut self) {
        (self.stream, self.recompressor) = (None, None);
        if self.needs_scan {
            self.invalid = InvalidRecords::default();
        }
    }
}
