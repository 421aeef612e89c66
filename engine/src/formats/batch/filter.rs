//! Walks the records of a stored batch, and rebuilds the batch without some of them. Both can pause when a budget is spent.
use std::ops::ControlFlow;
use std::task::{Poll, ready};
use std::{fmt, mem};

use super::compression::seal;
use super::decoder::Decoder;
use super::encoder::Encoder;
use super::recompress::Target;
use super::records::{Cursor, Records};
use super::scheduler::WorkBytes;
use super::stream::CALL_COST;
use super::{BatchError, BatchHeader, HEADER_BYTES, Record, field, put};
use crate::io::buf::BufSlice;
use crate::limits::MAX_BATCH_BYTES;

/// Bytes per call of a codec; also the size of a snappy block.
const STEP: usize = 32 << 10;
/// Charged for a record on top of its bytes: a lookup by key usually misses the cache.
const RECORD_COST: usize = 128;

/// The records of one batch. A compressed batch is expanded in memory first, up to [`MAX_BATCH_BYTES`].
pub(crate) struct Walker {
    header: BatchHeader,
    batch: BufSlice,
    decoder: Option<Decoder<BufSlice>>,
    expanded: Vec<u8>,
    cursor: Cursor,
    pub(super) max_expanded: usize,
}

impl Walker {
    pub(crate) fn new(header: BatchHeader, batch: BufSlice) -> Result<Walker, BatchError> {
        let decoder = match header.codec() {
            0 => None,
            codec => Some(Decoder::new(codec, batch.clone())?),
        };
        Ok(Walker {
            header,
            batch,
            decoder,
            expanded: Vec::new(),
            cursor: Cursor::default(),
            max_expanded: MAX_BATCH_BYTES,
        })
    }

    /// Calls `visit` with each record and its bytes, until it breaks or the records end.
    pub(crate) fn advance(
        &mut self,
        budget: &mut WorkBytes,
        mut visit: impl FnMut(&Record<'_>, &[u8]) -> ControlFlow<()>,
    ) -> Poll<Result<ControlFlow<()>, BatchError>> {
        ready!(self.expand(budget))?;
        let body = match self.header.codec() {
            0 => &self.batch[HEADER_BYTES..],
            _ => &self.expanded,
        };
        let mut records = Records::resume(body, &self.header, self.cursor);
        while !budget.is_spent() {
            let Some(record) = records.next().transpose()? else {
                return Poll::Ready(Ok(ControlFlow::Continue(())));
            };
            let before = mem::replace(&mut self.cursor, records.cursor(body));
            let bytes = &body[before.pos..self.cursor.pos];
            budget.spend(RECORD_COST + bytes.len());
            if visit(&record, bytes).is_break() {
                return Poll::Ready(Ok(ControlFlow::Break(())));
            }
        }
        Poll::Pending
    }

    fn expand(&mut self, budget: &mut WorkBytes) -> Poll<Result<(), BatchError>> {
        while let Some(decoder) = &mut self.decoder {
            if budget.is_spent() {
                return Poll::Pending;
            }
            let filled = self.expanded.len();
            self.expanded.resize(filled + STEP.min(8 * self.header.size), 0);
            let progress = decoder
                .decode(&mut self.expanded[filled..])
                .map_err(|_| BatchError::Packed(self.header.codec()))?;
            self.expanded.truncate(filled + progress.written);
            budget.spend(CALL_COST + progress.read + progress.written);
            if self.expanded.len() > self.max_expanded {
                let size = self.expanded.len();
                return Poll::Ready(Err(BatchError::TooLarge { size }));
            }
            if progress.finished {
                self.decoder = None;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl fmt::Debug for Walker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Walker")
            .field("header", &self.header)
            .finish_non_exhaustive()
    }
}

/// What is left of a batch.
#[derive(Debug)]
pub(crate) enum Filtered {
    Unchanged(BufSlice),
    Empty,
    /// It has the same offset range, producer and codec.
    Rebuilt(Vec<u8>),
}

/// Rebuilds one batch without the records that a predicate rejects.
pub(crate) struct Filter {
    walker: Walker,
    kept: Vec<u8>,
    count: u32,
    max_timestamp: i64,
    /// Set once all records are filtered: the encoder, and how many bytes of `kept` it has consumed.
    encoder: Option<(Encoder, usize)>,
}

impl Filter {
    pub(crate) fn new(header: BatchHeader, batch: BufSlice) -> Result<Filter, BatchError> {
        Ok(Filter {
            walker: Walker::new(header, batch)?,
            kept: Vec::new(),
            count: 0,
            max_timestamp: -1,
            encoder: None,
        })
    }

    /// Calls `keeps` once for each record, in order.
    pub(crate) fn advance(
        &mut self,
        budget: &mut WorkBytes,
        mut keeps: impl FnMut(&Record<'_>) -> bool,
    ) -> Poll<Result<Filtered, BatchError>> {
        if self.encoder.is_none() {
            let _all = ready!(self.walker.advance(budget, |record, bytes| {
                if keeps(record) {
                    self.kept.extend_from_slice(bytes);
                    self.count += 1;
                    self.max_timestamp = self.max_timestamp.max(record.timestamp);
                }
                ControlFlow::Continue(())
            }))?;
        }
        match self.count {
            0 => Poll::Ready(Ok(Filtered::Empty)),
            count if count == self.walker.header.count => {
                Poll::Ready(Ok(Filtered::Unchanged(self.walker.batch.clone())))
            }
            _ => self.encode(budget).map_ok(Filtered::Rebuilt),
        }
    }

    fn encode(&mut self, budget: &mut WorkBytes) -> Poll<Result<Vec<u8>, BatchError>> {
        let header = self.walker.header;
        let codec = header.codec();
        let failed = |_| BatchError::Packed(codec);
        let (mut encoder, mut done) = match self.encoder.take() {
            Some(paused) => paused,
            None => {
                self.walker.expanded = Vec::new();
                let head = &self.walker.batch[..HEADER_BYTES];
                (Encoder::new(codec, head, self.kept.len()).map_err(failed)?, 0)
            }
        };
        for piece in self.kept[done..].chunks(STEP) {
            if budget.is_spent() {
                self.encoder = Some((encoder, done));
                return Poll::Pending;
            }
            encoder.write(piece).map_err(failed)?;
            done += piece.len();
            budget.spend(Target::cost(codec, CALL_COST + piece.len()));
        }
        let mut batch = encoder.finish().map_err(failed)?;
        put(&mut batch, field::RECORD_COUNT, self.count.to_be_bytes());
        put(&mut batch, field::MAX_TIMESTAMP, self.max_timestamp.to_be_bytes());
        if crate::canary::Canary::CleanerRenumbers.is_on() && codec == 0 {
            super::records::renumber_first(&mut batch[HEADER_BYTES..]);
        }
        seal(&mut batch, header.attributes);
        Poll::Ready(Ok(batch))
    }
}

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Filter")
            .field("walker", &self.walker)
            .finish_non_exhaustive()
    }
}
