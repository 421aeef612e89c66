//! The batches of a range of a log, read ahead through the store's readers, which check them and record damage.
use std::collections::VecDeque;
use std::task::Poll;

use super::Failure;
use crate::canary::Canary;
use crate::error::ReadError;
use crate::formats::batch::{self, BatchHeader, empty};
use crate::io::buf::{AppendBuf, BufSlice};
use crate::maintenance::Context;
use crate::partition::requests::{ReadBytes, ReadRequest};
use crate::partition::task::{Job, Task};
use crate::types::{LogNo, Offset};

/// Reads that are complete or in flight, beside the one being worked on.
const READS_AHEAD: usize = 2;

#[derive(Debug)]
pub(super) struct Input {
    log: LogNo,
    job: Job,
    /// The next batch holds this offset.
    position: Offset,
    requested: Offset,
    end: Offset,
    reads: VecDeque<BufSlice>,
    in_flight: bool,
    /// Reported when everything before it is consumed.
    error: Option<ReadError>,
}

impl Input {
    pub(super) fn new(log: LogNo, job: Job, from: Offset, end: Offset) -> Input {
        Input {
            log,
            job,
            position: from,
            requested: from,
            end,
            reads: VecDeque::new(),
            in_flight: false,
            error: None,
        }
    }

    pub(super) fn position(&self) -> Offset {
        self.position
    }

    /// Only an idle input may be dropped: the next one would get its read.
    pub(super) fn is_idle(&self) -> bool {
        !self.in_flight
    }

    pub(super) fn completed(&mut self, result: Result<ReadBytes, ReadError>) {
        self.in_flight = false;
        match result {
            Ok(read) if read.next > self.requested => {
                self.requested = read.next;
                self.reads.push_back(contiguous(&read.batches));
            }
            Ok(_) => self.error = Some(ReadError::Busy),
            Err(error) => self.error = Some(error),
        }
    }

    pub(super) fn read_ahead(&mut self, cx: &mut Context<'_>) {
        let wants_more = self.requested < self.end && self.reads.len() <= READS_AHEAD;
        if self.in_flight || self.error.is_some() || !wants_more {
            return;
        }
        let Some(log) = cx.log(self.log) else { return };
        let request = ReadRequest {
            token: 0,
            partition: log.id,
            offset: self.requested,
            limit: log.log_end(),
            max_bytes: super::Pace::of(cx).read_bytes,
        };
        self.in_flight = true;
        cx.push(self.log, Task::Read(self.job, request));
    }

    /// The next batch; `None` at the end. An empty one is clipped to the range.
    pub(super) fn next(
        &mut self,
        cx: &Context<'_>,
    ) -> Poll<Result<Option<(BatchHeader, BufSlice)>, Failure>> {
        if self.position >= self.end {
            return Poll::Ready(Ok(None));
        }
        let Some(read) = self.reads.front_mut() else {
            return match self.error.take() {
                Some(ReadError::Damaged { to, .. }) if Canary::CleanerSkipsDamage.is_on() => {
                    let epoch = cx
                        .log(self.log)
                        .and_then(|log| log.epochs.epoch_at(self.position));
                    let filler = empty::filler(self.position, to, epoch.unwrap_or_default());
                    self.requested = to;
                    self.reads.push_back(BufSlice::copy_of(&filler));
                    self.next(cx)
                }
                Some(error) => Poll::Ready(Err(error.into())),
                None => Poll::Pending,
            };
        };
        let at = self.position;
        let header = BatchHeader::parse(read).map_err(|error| Failure::Batch { at, error })?;
        let bytes = read.slice(0..header.size);
        *read = read.slice(header.size..read.len());
        if read.is_empty() {
            self.reads.pop_front();
        }
        let batch = within(header, bytes, at, self.end)?;
        self.position = batch.0.next_offset();
        Poll::Ready(Ok(Some(batch)))
    }
}

/// The batch that holds `from`, clipped to `from..to` if it is empty.
pub(super) fn within(
    header: BatchHeader,
    bytes: BufSlice,
    from: Offset,
    to: Offset,
) -> Result<(BatchHeader, BufSlice), Failure> {
    let offsets = header.base_offset..header.next_offset();
    if !offsets.contains(&from) {
        return Err(Failure::Gap(from));
    }
    if header.count > 0 || (offsets.start == from && offsets.end <= to) {
        return Ok((header, bytes));
    }
    let clipped = batch::clip(&header, from, to).ok_or(Failure::Gap(from))?;
    let header = batch::peek(&clipped).ok_or(Failure::Gap(from))?;
    Ok((header, BufSlice::copy_of(&clipped)))
}

/// A read from memory comes in pieces that split batches.
fn contiguous(pieces: &[BufSlice]) -> BufSlice {
    if let [whole] = pieces {
        return whole.clone();
    }
    let mut joined = AppendBuf::with_capacity(pieces.iter().map(|piece| piece.len()).sum());
    pieces.iter().for_each(|piece| joined.append(piece));
    joined.freeze()
}
