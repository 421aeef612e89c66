//! Locates the bytes of a read, and selects the batches that it returns.

use std::ops::Range;

use super::{B, Blocked, JobResult, Next, ReadSize, TruncationPoint};
use crate::error::ReadError;
use crate::formats::batch::{self, HEADER_BYTES};
use crate::formats::epochs::EpochOf;
use crate::io::buf::{AppendBuf, BufSlice};
use crate::partition::damage::Damage;
use crate::partition::log::{Listing, Log};
use crate::partition::old_epochs::Missing;
use crate::partition::requests::{ReadBytes, ReadRequest};
use crate::partition::segment::{IndexState, Segment, Tail};
use crate::store::cache::part_of;
use crate::store::truncate::BatchBoundary;
use crate::types::{Offset, Pos};

/// What a read asks of its log, as in a [`ReadRequest`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    pub(super) offset: Offset,
    pub(super) limit: Offset,
    pub(super) max_bytes: usize,
}

impl From<&ReadRequest> for Span {
    fn from(request: &ReadRequest) -> Span {
        Span {
            offset: request.offset,
            limit: request.limit,
            max_bytes: request.max_bytes,
        }
    }
}

pub(super) fn refuse(error: ReadError) -> Next {
    Next::JobResult(JobResult::Refused(error))
}

pub(super) fn refuse_damaged(damage: &Damage) -> Next {
    refuse(ReadError::Damaged {
        from: Offset(damage.offsets.start),
        to: Offset(damage.offsets.end),
    })
}

#[inline]
pub(super) fn next_for_bytes(log: &Log, request: Span, wanted: ReadSize) -> Next {
    let (log_start, log_end) = (log.log_start, log.log_end());
    if request.offset < log_start || request.offset > log_end {
        return refuse(ReadError::OutOfRange { log_start, log_end });
    }
    let limit = request.limit.min(log_end);
    if request.offset >= limit {
        return Next::JobResult(JobResult::Bytes(ReadBytes {
            batches: Vec::new(),
            next: request.offset,
        }));
    }
    let filler = match log.filler(request.offset) {
        Ok(filler) => filler,
        Err(missing) => return next_for_missing(missing),
    };
    if let Some((filler, next)) = filler {
        let whole = next <= limit;
        return Next::JobResult(JobResult::Bytes(ReadBytes {
            batches: whole.then(|| BufSlice::copy_of(&filler)).into_iter().collect(),
            next: if whole { next } else { request.offset },
        }));
    }
    next_for_offset(log, request.offset, wanted)
}

/// Plans the read of the batch that contains `offset`.
pub(super) fn next_for_offset(log: &Log, offset: Offset, wanted: ReadSize) -> Next {
    if let Some(damage) = log.damage_at(offset) {
        return refuse_damaged(damage);
    }
    if let Some(prefix) = log
        .deleted_prefix
        .filter(|it| (it.segment..it.next).contains(&offset))
    {
        return refuse_damaged(&prefix.as_damage());
    }
    if offset < log.segments[0].base {
        return match log.listing {
            Listing::Known => refuse(ReadError::Damaged {
                from: offset,
                to: log.segments[0].base,
            }),
            Listing::Unknown | Listing::Pending => Next::Wait(Blocked::Listing),
        };
    }
    let Some(segment) = log.segment_at(offset).map(|at| &log.segments[at]) else {
        return refuse(ReadError::OutOfRange {
            log_start: log.log_start,
            log_end: log.log_end(),
        });
    };
    let IndexState::Ready(builder) = &segment.index else {
        return Next::Wait(Blocked::Index(segment.base));
    };
    let (open, open_offset) = builder.open_start();
    if offset >= builder.next_offset() {
        // The index scan stopped before the segment's end, so the rest is damaged.
        return refuse(ReadError::Damaged {
            from: builder.next_offset(),
            to: segment.next,
        });
    }
    let from = if offset >= open_offset {
        open
    } else {
        match builder.index().find_offset(offset) {
            Some(interval) => interval.pos,
            None => {
                return refuse(ReadError::Damaged {
                    from: offset,
                    to: open_offset,
                });
            }
        }
    };
    let to = range_end(segment, builder, from, wanted);
    Next::Range {
        segment: segment.base,
        from,
        to,
    }
}

/// End of a read from `from`: whole intervals, at least one.
#[inline]
pub(super) fn range_end(
    segment: &Segment,
    builder: &crate::formats::index::IndexBuilder,
    from: Pos,
    wanted: ReadSize,
) -> Pos {
    let about = match wanted {
        ReadSize::Interval => from.plus(1),
        ReadSize::About(bytes) => from.plus(bytes).min(builder.end()),
    };
    let closed = builder.index().end();
    if about >= closed {
        return if about.0 - closed.0.min(about.0) > 0 || from >= closed { builder.end() } else { closed };
    }
    builder.index().covering(about).map_or(segment.end(), |interval| {
        if interval.pos > from { interval.pos } else { interval.end }
    })
}

/// Plans the next load that the epoch lookup `of` needs.
pub(super) fn next_for_epochs(log: &Log, of: EpochOf) -> Next {
    let known = match of {
        EpochOf::End(epoch) => log.epoch_end(epoch).map(|_| ()),
        EpochOf::LastRecord => log.last_record_epoch().map(|_| ()),
    };
    match known {
        Ok(()) => Next::JobResult(JobResult::Epochs),
        Err(missing) => next_for_missing(missing),
    }
}

pub(super) fn next_for_missing(missing: Missing) -> Next {
    match missing {
        Missing::Listing => Next::Wait(Blocked::Listing),
        Missing::Index(base) => Next::Wait(Blocked::Index(base)),
        Missing::Lost(error) => refuse(error),
    }
}

fn in_tail(log: &Log, segment: Offset) -> &Tail {
    &log.segment(segment).expect("the caller found the segment").tail
}

pub(super) fn copy_range(tail: &Tail, from: Pos, to: Pos) -> BufSlice {
    let mut buf = AppendBuf::with_capacity((to.0 - from.0) as usize);
    tail.slices(from, to).iter().for_each(|slice| buf.append(slice));
    buf.freeze()
}

/// Serves a read from memory, without copying or verifying: the batches were checked when appended. Returns `None` if
/// `from` is not in memory, or the batches from there on do not lead to the requested offset.
pub(super) fn memory_bytes(log: &mut Log, segment: Offset, from: Pos, request: Span) -> Option<ReadBytes> {
    let at = log.segment_at(segment)?;
    let Segment {
        tail,
        index: IndexState::Ready(index),
        ..
    } = &log.segments[at]
    else {
        return None;
    };
    if from < tail.start() {
        return None;
    }
    let from = from.max(index.bookmark_for(request.offset));
    let (range, next) = select(log, headers_in(tail, from), from, request)?;
    // Most reads at the tail lie in one chunk.
    let mut batches = Vec::with_capacity(1);
    for piece in tail.views(range.start, range.end) {
        batches.push(piece);
    }
    if let IndexState::Ready(index) = &mut log.segments[at].index
        && !batches.is_empty()
    {
        // Other readers are likely to begin where this one did, and this one where it ended.
        if range.start > from {
            index.bookmark(request.offset, range.start);
        }
        index.bookmark(next, range.end);
    }
    Some(ReadBytes { batches, next })
}

/// The headers of the batches in memory from `pos` on.
fn headers_in(tail: &Tail, mut pos: Pos) -> impl Iterator<Item = batch::BatchHeader> {
    let mut rest: &[u8] = &[];
    std::iter::from_fn(move || {
        if rest.is_empty() {
            rest = tail.chunk_at(pos);
        }
        let mut joined;
        let mut head = rest;
        if head.len() < HEADER_BYTES {
            joined = [0; HEADER_BYTES];
            let len = tail.copy_to(pos, &mut joined);
            head = &joined[..len];
        }
        let header = batch::peek(head)?;
        pos = pos.plus(header.size as u64);
        rest = rest.get(header.size..).unwrap_or_default();
        Some(header)
    })
}

/// Serves a read from views that begin and end with a batch. Returns `None` if they do not lead to the requested offset.
pub(super) fn cached_bytes(log: &Log, views: &[BufSlice], request: Span) -> Option<ReadBytes> {
    let (mut rest, mut skip) = (views, 0);
    let headers = std::iter::from_fn(|| {
        while let Some(passed) = rest.first().filter(|it| it.len() <= skip) {
            (skip, rest) = (skip - passed.len(), &rest[1..]);
        }
        let header = match &rest.first()?[skip..] {
            head if head.len() >= HEADER_BYTES => batch::peek(head),
            head => {
                let joined = head.iter().chain(rest[1..].iter().flat_map(|it| it.iter()));
                batch::peek(&Vec::from_iter(joined.copied().take(HEADER_BYTES)))
            }
        }?;
        skip += header.size;
        Some(header)
    });
    let (range, next) = select(log, headers, Pos(0), request)?;
    let batches = part_of(views, range.start.0 as usize..range.end.0 as usize);
    Some(ReadBytes { batches, next })
}

/// The positions of the batches that a read returns, and the offset after them. The first of the `headers` is at `from`.
#[inline]
fn select(
    log: &Log,
    headers: impl Iterator<Item = batch::BatchHeader>,
    from: Pos,
    request: Span,
) -> Option<(Range<Pos>, Offset)> {
    let (limit, has_losses) = (request.limit.min(log.log_end()), log.has_losses());
    let is_lost = |base| log.damage_at(base).is_some() || !log.may_serve(base, request.offset);
    let (mut pos, mut start, mut next) = (from, None, request.offset);
    let mut reaches_limit = false;
    for header in headers {
        if has_losses && is_lost(header.base_offset) {
            break;
        }
        if header.next_offset() > limit {
            reaches_limit = header.base_offset <= request.offset;
            break;
        }
        let end = pos.plus(header.size as u64);
        if header.next_offset() > request.offset {
            let begin = *start.get_or_insert(pos);
            let too_much = begin < pos && end.0 - begin.0 > request.max_bytes as u64;
            if too_much {
                break;
            }
            next = header.next_offset();
        }
        pos = end;
        if start.is_some() && next == limit {
            break;
        }
    }
    let start = start.or(reaches_limit.then_some(pos))?;
    Some((start..pos, next))
}

/// The error for an offset that is missing from the interval that should hold it.
pub(super) fn not_found(log: &Log, segment: Offset, offset: Offset) -> ReadError {
    let in_segment = log.segment(segment);
    let interval = in_segment.and_then(|s| match &s.index {
        IndexState::Ready(builder) => builder.index().find_offset(offset),
        IndexState::Unloaded | IndexState::Loading(_) => None,
    });
    let behind = interval.map(|i| i.next).or(in_segment.map(|s| s.next));
    ReadError::Damaged {
        from: offset,
        to: behind.unwrap_or(offset.plus(1)),
    }
}

pub(super) fn disk_bytes(log: &Log, request: &ReadRequest, bytes: &BufSlice) -> JobResult {
    let limit = request.limit.min(log.log_end());
    let (mut pos, mut start, mut next) = (0, None, request.offset);
    for (header, batch) in batch::batches(bytes).map_while(Result::ok) {
        if header.next_offset() > limit || !log.may_serve(header.base_offset, request.offset) {
            break;
        }
        let end = pos + batch.len();
        if header.next_offset() > request.offset {
            let begin = *start.get_or_insert(pos);
            if begin < pos && end - begin > request.max_bytes {
                break;
            }
            next = header.next_offset();
        }
        pos = end;
    }
    let batches = start.map_or_else(Vec::new, |start| vec![bytes.slice(start..pos)]);
    JobResult::Bytes(ReadBytes { batches, next })
}

/// Finds the position of a truncation at `edge` in `bytes`, which begin at `from`. `lead` holds the bytes of the same
/// block before `from`.
pub(super) fn truncation_point(
    log: &Log,
    segment: Offset,
    from: Pos,
    edge: BatchBoundary,
    bytes: &BufSlice,
    lead: &[u8],
) -> JobResult {
    let Some((pos, header)) = crate::store::truncate::find_batch(bytes, from, edge.offset()) else {
        return JobResult::Refused(ReadError::OutOfRange {
            log_start: log.log_start,
            log_end: log.log_end(),
        });
    };
    let (base, pos) = match edge {
        BatchBoundary::Before(_) => (header.base_offset, pos),
        BatchBoundary::After(_) => (header.next_offset(), pos.plus(header.size as u64)),
    };
    let floor = pos.floor(B);
    let tail = in_tail(log, segment);
    let prefix = if tail.start() <= floor {
        copy_range(tail, floor, pos).to_vec()
    } else {
        let skip = (pos.0 - from.0) as usize;
        match floor.0.checked_sub(from.0) {
            Some(begin) => bytes[begin as usize..skip].to_vec(),
            // The block of the truncation point begins before the range.
            None => [lead, &bytes[..skip]].concat(),
        }
    };
    JobResult::Truncation(TruncationPoint {
        base,
        segment,
        pos,
        prefix,
    })
}
