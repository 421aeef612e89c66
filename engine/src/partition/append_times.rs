//! The times at which segments were written. They survive restarts, for `segment.ms` and for the retention of records
//! whose own timestamps are unset or in the future.
//!
//! Snapshots hold these times after their entries, under the body's checksum; readers that do not know the section
//! ignore it. Per partition: topic id, u32 index, u32 count, then per segment u64 base offset, i64 first and last
//! append, i64 largest timestamp, u8 1 when a batch has no timestamp. Replay takes later times from the journal's frame
//! headers.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;

use crate::canary::Canary;
use crate::clock::Correction;
use crate::formats::codec::{Put, Reader};
use crate::formats::remote_span::RemoteSpan;
use crate::partition::compaction::SECTION;
use crate::partition::first_batches::{self, FirstBatches};
use crate::partition::log::Log;
use crate::partition::segment::Segment;
use crate::partition::snapshot::SnapshotHeader;
use crate::types::{Offset, PartitionId, TopicId};

const SEGMENT_BYTES: usize = 33;
/// In the place of the number of segments: a [`RemoteSpan`] follows.
const SPAN: u32 = u32::MAX;

/// All in milliseconds since 1970; 0 is unknown.
#[derive(Debug, Clone, Copy, Default)]
struct SegmentTimes {
    first_append: i64,
    last_append: i64,
    /// The segment's largest timestamp is at least this.
    max_timestamp: i64,
    /// An index shows this only for intervals in which no batch has a timestamp.
    has_untimed_batch: bool,
}

/// The times of a log's segments, available without listing the segments or loading their indexes.
#[derive(Debug, Clone, Default)]
pub(crate) struct AppendTimes(BTreeMap<Offset, SegmentTimes>);

impl AppendTimes {
    fn of(&self, segment: &Segment) -> SegmentTimes {
        let saved = self.0.get(&segment.base).copied().unwrap_or_default();
        SegmentTimes {
            first_append: if segment.first_append_ms == 0 {
                saved.first_append
            } else {
                segment.first_append_ms
            },
            last_append: if segment.last_append_ms == 0 { saved.last_append } else { segment.last_append_ms },
            max_timestamp: segment.max_timestamp().unwrap_or(saved.max_timestamp),
            ..saved
        }
    }

    /// Notes that a batch with this largest timestamp was appended to `segment`.
    pub(crate) fn record(&mut self, segment: &mut Segment, max_timestamp: i64, wall_ms: i64) {
        segment.last_append_ms = wall_ms;
        if segment.first_append_ms == 0 {
            segment.first_append_ms = wall_ms.max(1);
        }
        if max_timestamp < 0 {
            self.0.entry(segment.base).or_default().has_untimed_batch = true;
        }
    }

    /// Restores the times of recovered or listed segments, and drops the entries below `oldest`.
    pub(crate) fn restore(&mut self, segments: &mut VecDeque<Segment>, oldest: Offset) {
        self.0.retain(|base, _| *base >= oldest);
        for segment in segments.iter_mut().filter(|segment| segment.last_append_ms == 0) {
            let times = self.of(segment);
            (segment.first_append_ms, segment.last_append_ms) = (times.first_append, times.last_append);
        }
    }

    pub(crate) fn correct(&mut self, segments: &mut VecDeque<Segment>, correction: &Correction) {
        let saved = self
            .0
            .values_mut()
            .flat_map(|times| [&mut times.first_append, &mut times.last_append]);
        let listed = segments
            .iter_mut()
            .flat_map(|s| [&mut s.first_append_ms, &mut s.last_append_ms]);
        saved.chain(listed).for_each(|time| _ = correction.apply(time));
    }

    /// Merges the times of the segments within `offsets`. `known` are those of them that were in memory.
    pub(crate) fn merge(&mut self, offsets: &Range<Offset>, known: &[Segment]) {
        for segment in known {
            self.0.insert(segment.base, self.of(segment));
        }
        let parts = self.0.range(offsets.clone()).map(|(_, times)| *times);
        let merged = parts.reduce(|merged, later| SegmentTimes {
            first_append: merged.first_append,
            last_append: merged.last_append.max(later.last_append),
            max_timestamp: 0,
            has_untimed_batch: merged.has_untimed_batch || later.has_untimed_batch,
        });
        self.0.retain(|base, _| !offsets.contains(base));
        self.0.extend(merged.map(|times| (offsets.start, times)));
    }

    /// The log was truncated to end at `end`, in the segment at `base`.
    pub(crate) fn truncate(&mut self, base: Offset, end: Offset) {
        self.0.retain(|other, _| *other < end);
        self.0.entry(base).and_modify(|times| times.max_timestamp = 0);
    }

    /// Whether retention uses the segment's largest timestamp rather than the time of its last append.
    pub(crate) fn has_known_age(&self, segment: &Segment, wall_ms: i64) -> bool {
        segment.has_known_age(wall_ms) && !self.has_untimed_batch(segment)
    }

    /// Keeps the largest timestamp of a segment whose index is about to be evicted.
    pub(crate) fn remember(&mut self, segment: &Segment) {
        self.0.insert(segment.base, self.of(segment));
    }

    pub(crate) fn has_untimed_batch(&self, segment: &Segment) -> bool {
        self.of(segment).has_untimed_batch
    }

    /// A lower bound of the segment's largest timestamp.
    pub(crate) fn known_max_timestamp(&self, segment: &Segment) -> i64 {
        self.of(segment).max_timestamp
    }
}

/// Appends the log's part of a snapshot's section.
pub(crate) fn encode(log: &Log, out: &mut Vec<u8>) {
    // A record without segments marks a stopped replica.
    if log.is_stopped {
        out.put(log.id.topic.0);
        out.put_u32(log.id.index);
        out.put_u32(0);
    }
    if let Some(span) = &log.tiering.recorded {
        out.put(log.id.topic.0);
        out.put_u32(log.id.index);
        out.put_u32(SPAN);
        span.encode(out);
    }
    let saved = &log.append_times;
    let unlisted = saved
        .0
        .range(..log.segments[0].base)
        .map(|(base, times)| (*base, *times));
    let listed = log
        .segments
        .iter()
        .filter(|s| s.next > s.base)
        .map(|s| (s.base, saved.of(s)));
    let segments: Vec<_> = unlisted.chain(listed).collect();
    if segments.is_empty() || Canary::ForgetAppendTimes.is_on() {
        return;
    }
    // Earlier releases take it for append times, and replace it with the record that follows.
    if log.first_batches.count() > 0 {
        out.put(log.id.topic.0);
        out.put_u32(log.id.index);
        out.put_u32(log.first_batches.count() as u32);
        log.first_batches.encode_items(out);
    }
    out.put(log.id.topic.0);
    out.put_u32(log.id.index);
    out.put_u32(segments.len() as u32);
    for (base, times) in segments {
        out.put_u64(base.0);
        out.put_i64(times.first_append);
        out.put_i64(times.last_append);
        out.put_i64(times.max_timestamp);
        out.put([u8::from(times.has_untimed_batch)]);
    }
}

/// Decodes the append times from a verified snapshot body; snapshots of earlier versions have none. Also returns the
/// stopped replicas, and the content of the compaction section, which follows.
pub(crate) fn decode<'a>(
    header: &SnapshotHeader,
    body: &'a [u8],
    spans: &mut HashMap<PartitionId, RemoteSpan>,
    first_batches: &mut HashMap<PartitionId, FirstBatches>,
) -> (HashMap<PartitionId, AppendTimes>, Vec<PartitionId>, &'a [u8]) {
    let section = (0..header.count).try_fold(body, |rest, _| rest.get(Reader::new(rest).u32()? as usize..));
    let mut reader = Reader::new(section.unwrap_or_default());
    let times = std::iter::from_fn(|| {
        spans.extend(std::iter::from_fn(|| decode_span(&mut reader)));
        first_batches.extend(decode_first_batches(&mut reader));
        decode_partition(&mut reader)
    });
    let (marks, times): (Vec<_>, Vec<_>) = times
        .take_while(|(id, _)| *id != SECTION)
        .partition(|(_, times)| times.0.is_empty());
    let stopped = marks.into_iter().map(|(id, _)| id).collect();
    (times.into_iter().collect(), stopped, reader.rest())
}

/// Consumes nothing unless a span comes next.
fn decode_span(reader: &mut Reader<'_>) -> Option<(PartitionId, RemoteSpan)> {
    let mut ahead = Reader::new(reader.rest());
    let id = PartitionId {
        topic: TopicId(ahead.array()?),
        index: ahead.u32()?,
    };
    ahead.u32().filter(|it| *it == SPAN)?;
    let span = RemoteSpan::decode(&mut ahead)?;
    *reader = ahead;
    Some((id, span))
}

/// Consumes nothing unless first batches come next.
fn decode_first_batches(reader: &mut Reader<'_>) -> Option<(PartitionId, FirstBatches)> {
    let mut ahead = Reader::new(reader.rest());
    let id = PartitionId {
        topic: TopicId(ahead.array()?),
        index: ahead.u32()?,
    };
    let count = ahead
        .count(first_batches::ITEM_BYTES)
        .filter(|count| *count > 0)?;
    let found = FirstBatches::decode_items(&mut ahead, count)?;
    *reader = ahead;
    Some((id, found))
}

fn decode_partition(reader: &mut Reader<'_>) -> Option<(PartitionId, AppendTimes)> {
    let id = PartitionId {
        topic: TopicId(reader.array()?),
        index: reader.u32()?,
    };
    let segments = (0..reader.count(SEGMENT_BYTES)?).map(|_| {
        let base = Offset(reader.u64()?);
        let times = SegmentTimes {
            first_append: reader.i64()?,
            last_append: reader.i64()?,
            max_timestamp: reader.i64()?,
            has_untimed_batch: reader.u8()? != 0,
        };
        Some((base, times))
    });
    Some((id, AppendTimes(segments.collect::<Option<_>>()?)))
}
