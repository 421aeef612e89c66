//! Validates every record of a producer's batch, compressed or not, before it is appended, and recompresses it if asked.
//!
//! Compressed batches are read in slices between other work. The valid batches of a partition leave in the order in which
//! they were submitted; partitions take turns.

mod checked;
mod inspection;
mod invalid_records;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::task::{Poll, ready};

use thiserror::Error;

use crate::formats::batch::recompress::{Recompressor, Target};
use crate::formats::batch::scheduler::{Scan, Scheduler, Turn, WorkBytes};
use crate::formats::batch::stream::RecordStream;
use crate::formats::batch::{self, BatchError, BatchHeader, TimeRange, TimestampType};
use crate::io::buf::BufSlice;
use crate::limits::MAX_BATCH_BYTES;
use crate::partition::requests::AppendRequest;
use crate::types::PartitionId;
pub use checked::Checked;
pub use inspection::Inspection;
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
    /// The maximum size of one record of a compressed batch, after decompression.
    pub max_decompressed_record_bytes: Option<usize>,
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
            max_decompressed_record_bytes: None,
            is_compacted: false,
            allows_transaction: false,
        }
    }
}

impl Rules {
    /// Whether a well-formed batch passes as it is. If not, its [`Findings`] decide.
    #[inline]
    fn need_no_more(&self, header: &BatchHeader, times: TimeRange) -> bool {
        header.codec() == 0
            && header.timestamp_type() == TimestampType::CreateTime
            && !self.is_compacted
            && self.target(header).is_none()
            && times.outside(&self.timestamps).is_none()
    }

    /// The limit that a decompressed record of this size exceeds.
    #[inline]
    fn exceeded_by(&self, record_bytes: usize) -> Option<usize> {
        self.max_decompressed_record_bytes
            .filter(|max| record_bytes > *max)
    }

    #[inline]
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
        "record timestamp {found} is outside {allowed:?}; check the clocks of the producer and the broker, or raise \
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
    #[error(
        "a record expands to more than max.decompressed.message.bytes {max}; send smaller records, or raise that setting"
    )]
    RecordExpandsTooFar { max: usize },
}

/// An append that passed validation.
#[derive(Debug)]
pub struct Validated {
    pub(crate) request: AppendRequest,
    /// The header, with the maximum timestamp corrected.
    pub(crate) header: BatchHeader,
}

impl Validated {
    /// The borrowed form, for [`crate::store::Store::append_at`].
    #[must_use]
    pub fn as_checked(&self) -> Checked<'_> {
        Checked::new(&self.request, self.header)
    }
}

/// A batch that did not pass.
#[derive(Debug)]
#[non_exhaustive]
pub struct Rejected {
    /// The first rule that it breaks.
    pub reason: Rejection,
    /// See [`Outcome::invalid_records`].
    pub invalid_records: Vec<InvalidRecord>,
}

impl From<Rejection> for Rejected {
    fn from(reason: Rejection) -> Rejected {
        Rejected {
            reason,
            invalid_records: Vec::new(),
        }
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

impl Outcome {
    fn of(request: AppendRequest, verdict: Result<BatchHeader, Rejected>) -> Outcome {
        let (token, partition) = (request.token, request.partition);
        let (result, invalid_records) = match verdict {
            Ok(header) => (Ok(Validated { request, header }), Vec::new()),
            Err(rejected) => (Err(rejected.reason), rejected.invalid_records),
        };
        Outcome {
            token,
            partition,
            result,
            invalid_records,
        }
    }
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
        match self.check(&request, &rules).map_ok(|checked| checked.header) {
            Poll::Ready(verdict) => Some(Outcome::of(request, verdict)),
            Poll::Pending => None,
        }
    }

    /// Like [`Validator::submit`], but copies its arguments only if the result is pending.
    #[inline]
    pub(crate) fn check<'a>(
        &mut self,
        request: &'a AppendRequest,
        rules: &Rules,
    ) -> Poll<Result<Checked<'a>, Rejected>> {
        self.check_inspected(request, rules, None)
    }

    /// Like [`Validator::check`], but does not repeat the work of an inspection of the same batch.
    #[doc(hidden)]
    #[inline]
    pub fn check_inspected<'a>(
        &mut self,
        request: &'a AppendRequest,
        rules: &Rules,
        inspection: Option<&Inspection>,
    ) -> Poll<Result<Checked<'a>, Rejected>> {
        if let Some(found) = inspection.and_then(|it| it.findings(&request.batch, rules)) {
            return self.conclude(request, rules, found);
        }
        let (header, times) =
            batch::inspect(&request.batch, rules.allows_transaction).map_err(Rejection::from)?;
        let findings = || Findings::of(&request.batch, header, times, rules);
        if self.queued.is_empty() && rules.need_no_more(&header, times) {
            debug_assert!(findings().is_ok_and(|it| it.are_final(rules) && it.verdict(rules).is_ok()));
            return Poll::Ready(Ok(Checked::new(request, header.corrected(times))));
        }
        self.conclude(request, rules, findings()?)
    }

    #[inline]
    fn conclude<'a>(
        &mut self,
        request: &'a AppendRequest,
        rules: &Rules,
        found: Findings,
    ) -> Poll<Result<Checked<'a>, Rejected>> {
        if !found.are_final(rules) || self.queued.contains_key(&request.partition) {
            self.enqueue(request, rules, found)?;
            return Poll::Pending;
        }
        Poll::Ready(found.verdict(rules).map(|header| Checked::new(request, header)))
    }

    fn enqueue(&mut self, request: &AppendRequest, rules: &Rules, found: Findings) -> Result<(), Rejection> {
        if self.running.bytes() + self.queued_bytes > self.max_bytes {
            return Err(Rejection::Busy);
        }
        let validation = Validation::new(request.clone(), rules.clone(), found);
        if let Some(queue) = self.queued.get_mut(&request.partition) {
            self.queued_bytes += validation.compressed_bytes();
            queue.push_back(validation);
        } else {
            self.queued.insert(request.partition, VecDeque::new());
            self.running.push(validation);
        }
        Ok(())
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

/// What is known so far of a batch whose header and checksum are good.
#[derive(Debug)]
struct Findings {
    header: BatchHeader,
    times: TimeRange,
    invalid: InvalidRecords,
    needs_scan: bool,
}

impl Findings {
    /// Continues from [`batch::inspect`].
    fn of(
        bytes: &[u8],
        header: BatchHeader,
        mut times: TimeRange,
        rules: &Rules,
    ) -> Result<Findings, Rejection> {
        let mut invalid = InvalidRecords::default();
        if header.codec() == 0 && (rules.is_compacted || times.outside(&rules.timestamps).is_some()) {
            for record in batch::records(bytes)?.flatten() {
                invalid.check(rules, record.key.is_some(), record.timestamp);
            }
        }
        let is_trusted = !rules.decompress
            && !rules.is_compacted
            && rules.max_decompressed_record_bytes.is_none()
            && header.max_timestamp >= 0
            && rules.target(&header).is_none();
        let needs_scan = header.codec() != 0 && !is_trusted;
        if needs_scan {
            batch::check_framing(&header, bytes)?;
            times = TimeRange::EMPTY;
        }
        Ok(Findings {
            header,
            times,
            invalid,
            needs_scan,
        })
    }

    #[inline]
    fn are_final(&self, rules: &Rules) -> bool {
        !self.needs_scan && rules.target(&self.header).is_none()
    }

    /// As in Kafka, a bad timestamp takes precedence, unless its record has no key either.
    #[inline]
    fn check_records(&self, rules: &Rules) -> Result<(), Rejection> {
        let keys = if self.invalid.has(Violation::NullKey) { Err(Rejection::NullKey) } else { Ok(()) };
        if self.invalid.has(Violation::Timestamp) {
            self.check_times(rules).and(keys)
        } else {
            keys.and_then(|()| self.check_times(rules))
        }
    }

    #[inline]
    fn check_times(&self, rules: &Rules) -> Result<(), Rejection> {
        let allowed = rules.timestamps.clone();
        match (rules.timestamp_type, self.header.timestamp_type()) {
            (TimestampType::LogAppendTime, TimestampType::LogAppendTime) => Err(Rejection::TimestampType),
            (TimestampType::LogAppendTime, TimestampType::CreateTime) => Ok(()),
            (TimestampType::CreateTime, _) => match self.times.outside(&allowed) {
                Some(found) => Err(Rejection::Timestamp { found, allowed }),
                None => Ok(()),
            },
        }
    }

    /// Returns the header to store the batch with.
    #[inline]
    fn verdict(self, rules: &Rules) -> Result<BatchHeader, Rejected> {
        match self.check_records(rules) {
            Ok(()) => Ok(self.header.corrected(self.times)),
            Err(reason @ (Rejection::NullKey | Rejection::Timestamp { .. })) => Err(Rejected {
                reason,
                invalid_records: self.invalid.into_listed(),
            }),
            Err(reason) => Err(reason.into()),
        }
    }
}

/// A batch that is decompressed or recompressed in slices, or waits behind such a batch.
#[derive(Debug)]
struct Validation {
    request: AppendRequest,
    rules: Rules,
    found: Findings,
    stream: Option<Box<RecordStream>>,
    /// Bytes of the records without compression; known after the scan.
    expanded: usize,
    recompressor: Option<Box<Recompressor>>,
    recompressed: Option<(BatchHeader, BufSlice)>,
}

impl Validation {
    fn new(request: AppendRequest, rules: Rules, found: Findings) -> Validation {
        Validation {
            request,
            rules,
            expanded: found.header.size - batch::HEADER_BYTES,
            found,
            stream: None,
            recompressor: None,
            recompressed: None,
        }
    }

    fn scan(&mut self, budget: &mut WorkBytes) -> Poll<Result<(), Rejection>> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => none.insert(Box::new(RecordStream::new(
                self.found.header,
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
            if let Some(max) = self.rules.exceeded_by(stream.largest_record()) {
                return Poll::Ready(Err(Rejection::RecordExpandsTooFar { max }));
            }
            let Some((_, timestamp)) = ready!(record) else {
                break;
            };
            self.found.times.add(timestamp);
            self.found
                .invalid
                .check(&self.rules, !stream.has_null_key(), timestamp);
        }
        (self.expanded, self.found.needs_scan) = (stream.expanded(), false);
        self.stream = None;
        Poll::Ready(Ok(()))
    }

    fn recompress(&mut self, target: Target, budget: &mut WorkBytes) -> Poll<Result<(), Rejection>> {
        let recompressor = match &mut self.recompressor {
            Some(recompressor) => recompressor,
            none => {
                let batch = self.request.batch.clone();
                none.insert(Box::new(Recompressor::new(
                    self.found.header,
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

    fn finish(mut self, scanned: Result<(), Rejection>) -> Outcome {
        let times = self.found.times;
        let mut verdict = scanned
            .map_err(Rejected::from)
            .and_then(|()| self.found.verdict(&self.rules));
        if let (Ok(stored), Some((header, batch))) = (&mut verdict, self.recompressed) {
            (*stored, self.request.batch) = (header.corrected(times), batch);
        }
        Outcome::of(self.request, verdict)
    }
}

impl Scan for Validation {
    type Output = Result<(), Rejection>;

    fn compressed_bytes(&self) -> usize {
        self.found.header.size
    }

    fn advance(&mut self, budget: &mut WorkBytes) -> Poll<Self::Output> {
        if self.found.are_final(&self.rules) {
            // Appending copies the batch, so a backlog is released in slices too.
            budget.spend(self.found.header.size);
        }
        if self.found.needs_scan {
            ready!(self.scan(budget))?;
        }
        match self.rules.target(&self.found.header) {
            Some(target) if self.found.check_records(&self.rules).is_ok() => self.recompress(target, budget),
            _ => Poll::Ready(Ok(())),
        }
    }

    fn rewind(&mut self) {
        (self.stream, self.recompressor) = (None, None);
        if self.found.needs_scan {
            self.found.invalid = InvalidRecords::default();
        }
    }
}
