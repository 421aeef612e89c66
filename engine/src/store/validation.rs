//! Validates every record of a producer's batch, compressed or not, before it is appended.
//!
//! Compressed batches are read in slices between other work. The valid batches of a partition leave in the order in which
//! they were submitted; partitions take turns.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::task::{Poll, ready};

use thiserror::Error;

use crate::formats::batch::scheduler::{Budget, Scan, Scheduler, Turn};
use crate::formats::batch::stream::RecordStream;
use crate::formats::batch::{self, BatchError, BatchHeader, TimeRange, TimestampType};
use crate::partition::requests::AppendRequest;
use crate::types::PartitionId;

/// What a batch is held against.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Rules {
    /// With `LogAppendTime` the producer's timestamps do not count.
    pub timestamp_type: TimestampType,
    /// The timestamps that a record may have, besides -1 for none.
    pub timestamps: RangeInclusive<i64>,
    /// When false, the header of a compressed batch is trusted, unless it states no maximum timestamp.
    pub decompress: bool,
}

impl Default for Rules {
    fn default() -> Rules {
        Rules {
            timestamp_type: TimestampType::CreateTime,
            timestamps: i64::MIN..=i64::MAX,
            decompress: true,
        }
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
}

/// An append that passed, for [`crate::store::Store::append_validated`].
#[derive(Debug)]
pub struct Validated {
    pub(crate) request: AppendRequest,
    /// Has the true maximum timestamp.
    pub(crate) header: BatchHeader,
}

/// The result for one request.
#[derive(Debug)]
#[non_exhaustive]
pub struct Outcome {
    /// The request's token.
    pub token: u64,
    /// The request's partition.
    pub partition: PartitionId,
    /// The append, or why there is none.
    pub result: Result<Validated, Rejection>,
}

/// The batches of one shard that are being validated.
#[derive(Debug)]
pub struct Validator {
    /// The oldest batch of each partition.
    running: Scheduler<Validation>,
    /// The batches behind it. A partition has an entry exactly while it has a running batch.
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

    /// Starts on a batch. Returns its outcome if that needs no waiting; otherwise [`Validator::run`] will.
    #[must_use]
    pub fn submit(&mut self, request: AppendRequest, rules: Rules) -> Option<Outcome> {
        let (token, partition) = (request.token, request.partition);
        let rejected = |why| {
            Some(Outcome {
                token,
                partition,
                result: Err(why),
            })
        };
        let validation = match Validation::new(request, rules) {
            Ok(validation) => validation,
            Err(why) => return rejected(why),
        };
        let is_full = self.running.bytes() + self.queued_bytes > self.max_bytes;
        match self.queued.get_mut(&partition) {
            None if !validation.needs_scan => return Some(validation.finish(Ok(()))),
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
    needs_scan: bool,
    stream: Option<Box<RecordStream>>,
}

impl Validation {
    fn new(request: AppendRequest, rules: Rules) -> Result<Validation, Rejection> {
        let (header, mut times) = batch::inspect(&request.batch)?;
        let needs_scan = header.codec() != 0 && (rules.decompress || header.max_timestamp < 0);
        if needs_scan {
            batch::check_framing(&header, &request.batch)?;
            times = TimeRange::EMPTY;
        }
        Ok(Validation {
            request,
            rules,
            header,
            times,
            needs_scan,
            stream: None,
        })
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

    fn finish(self, scanned: Result<(), BatchError>) -> Outcome {
        let checked = match scanned {
            Ok(()) => self.check_times(),
            Err(BatchError::TooLarge { .. }) => Err(Rejection::ExpandsTooFar),
            Err(error) => Err(error.into()),
        };
        Outcome {
            token: self.request.token,
            partition: self.request.partition,
            result: checked.map(|()| Validated {
                header: self.header.corrected(self.times),
                request: self.request,
            }),
        }
    }
}

impl Scan for Validation {
    type Output = Result<(), BatchError>;

    fn compressed_bytes(&self) -> usize {
        self.header.size
    }

    fn advance(&mut self, budget: &mut Budget) -> Poll<Self::Output> {
        if !self.needs_scan {
            // Appending copies the batch, so a backlog is released in slices too.
            budget.spend(self.header.size);
            return Poll::Ready(Ok(()));
        }
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => none.insert(Box::new(RecordStream::new(
                self.header,
                self.request.batch.clone(),
            )?)),
        };
        while let Some((_, timestamp)) = ready!(stream.next(budget))? {
            self.times.add(timestamp);
        }
        Poll::Ready(Ok(()))
    }

    fn rewind(&mut self) {
        self.stream = None;
    }
}
