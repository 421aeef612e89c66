//! Tells a segment's file from another file of the same name, by the checksum of its first batch.
//! In a cleaned segment that is the first batch with records, because empty ones look alike in every partition.
//!
//! Segment files have no header, and their names repeat in every partition, so another partition's file passes all checks of
//! offsets, epochs and checksums. The index is no proof: it is a cache, and is lost or copied together with its segment.
//!
//! Invariant: only a batch that is whole and valid, or cut off by the end of its file, makes a file foreign. Corruption never does.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::formats::batch::{self, BatchHeader, HEADER_BYTES};
use crate::formats::codec::{Put, Reader};
use crate::io::{DiskOp, FileId};
use crate::limits::{BLOCK, MAX_BATCH_BYTES};
use crate::names::SegmentName;
use crate::partition::log::Log;
use crate::types::{Offset, Pos};

/// The size of a snapshot's item, which is that of a segment's append times.
pub(super) const ITEM_BYTES: usize = 33;
/// An item's last byte, where append times have 0 or 1.
const ITEM_KIND: u8 = 2;

/// The batch by which a segment's file is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FirstBatch {
    pub(crate) pos: Pos,
    /// Its CRC-32C.
    pub(crate) crc: u32,
}

impl FirstBatch {
    pub(crate) fn at_start(header: &BatchHeader) -> FirstBatch {
        FirstBatch {
            pos: Pos(0),
            crc: header.crc,
        }
    }

    /// Judges a file by its `front`, which is the result of a read of `asked` bytes.
    fn judge(self, base: Offset, front: &[u8], asked: usize) -> Origin {
        let (mut pos, mut next) = (0, base);
        let lacks = |bytes: usize| if bytes > asked { Origin::Unclear(bytes) } else { Origin::Foreign };
        loop {
            if pos > 0 && front.len() < pos + HEADER_BYTES {
                return lacks(pos + HEADER_BYTES);
            }
            let is_plausible = |it: &BatchHeader| it.base_offset == next && it.size <= MAX_BATCH_BYTES;
            let Some(header) = batch::peek(&front[pos..]).filter(is_plausible) else {
                return Origin::Own;
            };
            if (Pos(pos as u64), header.crc) == (self.pos, self.crc) {
                return Origin::Own;
            }
            let end = pos + header.size;
            match front.get(pos..end) {
                None if header.count > 0 || pos as u64 == self.pos.0 => return lacks(end),
                Some(whole) if batch::verify_crc(whole) && Pos(end as u64) > self.pos => {
                    return Origin::Foreign;
                }
                Some(whole) if batch::verify_crc(whole) => (pos, next) = (end, header.next_offset()),
                _ => return Origin::Own,
            }
        }
    }
}

/// By base offset.
#[derive(Debug, Clone, Default)]
pub(crate) struct FirstBatches(BTreeMap<Offset, (SegmentName, FirstBatch)>);

impl FirstBatches {
    /// Replaces what is known of the segments that this one covers.
    fn record(&mut self, name: SegmentName, first: FirstBatch) {
        self.forget(name.base()..name.next().unwrap_or(name.base()));
        self.0.insert(name.base(), (name, first));
    }

    pub(crate) fn forget(&mut self, bases: Range<Offset>) {
        while let Some((&base, _)) = self.0.range(bases.clone()).next() {
            self.0.remove(&base);
        }
    }

    /// The last segment that begins at or below `base`.
    fn at(&self, base: Offset) -> Option<(SegmentName, FirstBatch)> {
        self.0.range(..=base).next_back().map(|(_, first)| *first)
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn encode_items(&self, out: &mut Vec<u8>) {
        for (name, first) in self.0.values() {
            out.put_u64(name.base().0);
            out.put_u64(name.next().map_or(0, |next| next.0));
            out.put_u64(name.generation());
            // A segment is below 4 GiB.
            out.put_u32(first.pos.0 as u32);
            out.put_u32(first.crc);
            out.put([ITEM_KIND]);
        }
    }

    /// `None` if the items are of another kind.
    pub(super) fn decode_items(reader: &mut Reader<'_>, count: usize) -> Option<FirstBatches> {
        let items = (0..count).map(|_| {
            let offsets = Offset(reader.u64()?)..Offset(reader.u64()?);
            let name = match reader.u64()? {
                0 => SegmentName::plain(offsets.start),
                generation => SegmentName::cleaned(&offsets, generation),
            };
            let (pos, crc) = (Pos(reader.u32()?.into()), reader.u32()?);
            (reader.u8()? == ITEM_KIND).then_some((offsets.start, (name, FirstBatch { pos, crc })))
        });
        items.collect::<Option<_>>().map(FirstBatches)
    }
}

/// What the beginning of a file says about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Nothing speaks against it.
    Own,
    Foreign,
    /// It takes this many of its bytes to tell.
    Unclear(usize),
}

/// Reads the first `bytes` of a file, for [`Log::origin`].
pub(crate) fn read_front(file: FileId, bytes: usize) -> DiskOp {
    DiskOp::Read {
        file,
        pos: 0,
        len: bytes.next_multiple_of(BLOCK),
    }
}

impl Log {
    /// Notes the first batch of a segment, and forgets the segments that are gone.
    #[cold]
    pub(crate) fn note_first_batch(&mut self, name: SegmentName, first: FirstBatch) {
        self.first_batches.forget(Offset(0)..self.oldest);
        self.first_batches.record(name, first);
    }

    /// Snapshots leave it out, because they have the batch.
    pub(crate) fn note_first_batch_of_small_log(&mut self) {
        let segment = self.active();
        if self.is_small()
            && let Some(header) = batch::peek(segment.tail.chunk_at(Pos(0)))
        {
            self.note_first_batch(segment.file_name(), FirstBatch::at_start(&header));
        }
    }

    /// Whether [`Log::origin`] can find a file of this name foreign.
    pub(crate) fn knows_first_batch(&self, name: SegmentName) -> bool {
        self.first_batch(name).is_some() || self.is_outdated(name)
    }

    /// Whether the segment's file must be judged before it is used. Beyond `written`, a file may hold anything.
    pub(crate) fn must_identify(&self, base: Offset) -> bool {
        self.segment(base).is_some_and(|it| {
            !it.is_identified && it.written > Pos(0) && self.knows_first_batch(it.file_name())
        })
    }

    fn first_batch(&self, name: SegmentName) -> Option<FirstBatch> {
        let (known, first) = self.first_batches.at(name.base())?;
        ((known.base(), known.generation()) == (name.base(), name.generation())).then_some(first)
    }

    /// Whether compaction has replaced the file, and has since removed tombstones. Its records would bring their keys back.
    fn is_outdated(&self, name: SegmentName) -> bool {
        let known = self.first_batches.at(name.base());
        known.is_some_and(|(known, _)| known.supersedes(name))
            && name.base() < self.compaction.progress.horizon().purged
    }

    /// Judges the file of this name by its `front`, which is the result of a read of `asked` bytes.
    pub(crate) fn origin(&self, name: SegmentName, front: &[u8], asked: usize) -> Origin {
        if self.is_outdated(name) {
            return Origin::Foreign;
        }
        self.first_batch(name)
            .map_or(Origin::Own, |first| first.judge(name.base(), front, asked))
    }

    /// Whether `front`, the first bytes of the segment at `base`, begins with a valid batch that is not the segment's.
    pub(crate) fn begins_with_foreign(&self, base: Offset, front: &[u8]) -> bool {
        self.segment(base)
            .is_some_and(|it| self.origin(it.file_name(), front, front.len()) == Origin::Foreign)
    }

    pub(crate) fn report_foreign(&self, name: SegmentName) {
        tracing::error!(partition = %self.id, topic = %self.name,
            "{} is not the file that was written here, and is not served; it may be another partition's, or predate a \
             compaction. Replace it with this partition's latest file of that name", self.path_of(name, "log"));
    }
}
