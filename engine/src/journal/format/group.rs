//! The records that wait for a frame, and their encoding.
//!
//! Bodies follow the directories in the order of their records. Small ones are copied. A *run* of large ones that continue
//! each other in memory is placed at the same offset within a block, after a gap of zeros, so that the frame can share its
//! whole blocks with the tail.

use std::mem;

use super::writer::FrameWriter;
use super::{Body, Directory, FRAME_HEADER_BYTES, FrameHeader, FrameStamp, MAX_RECORDS, RedoRecord};
use crate::fifo::Fifo;
use crate::formats::batch::LABEL_BYTES;
use crate::io::buf::{BufSlice, prefetch};
use crate::limits::BLOCK;

/// A shorter run is copied, because its gap would cost the device more than the copy costs the CPU.
const MIN_RUN_BYTES: usize = 32 << 10;
/// Copying this many small pieces takes about as long as a cache miss.
const PREFETCH_DISTANCE: usize = 2;

/// The journal space to reserve for a body: its bytes, and its share of the largest gap before a run.
pub(crate) fn body_room(len: usize) -> usize {
    match len {
        ..BLOCK => len,
        _ => len + len.div_ceil(MIN_RUN_BYTES / BLOCK).min(BLOCK),
    }
}

#[derive(Debug)]
struct Entry {
    record: RedoRecord,
    /// The bytes of its body, and the number of pieces that hold them.
    len: usize,
    pieces: usize,
    /// The offset of the body within a block of memory, if it can be a part of a run.
    lead: Option<u16>,
    /// The zeros before the body, if the last layout has put it in a run.
    gap: Option<u16>,
}

/// Sums over some entries.
#[derive(Debug, Clone, Copy, Default)]
struct Totals {
    marks: usize,
    body_bytes: usize,
    dir_bytes: usize,
    room: usize,
}

impl Totals {
    #[inline(always)]
    fn add(&mut self, record: &RedoRecord, len: usize) {
        self.marks += usize::from(matches!(record, RedoRecord::Mark));
        self.body_bytes += len;
        self.dir_bytes += record.dir_bytes();
        self.room += record.dir_bytes() + body_room(len);
    }

    fn remove(&mut self, part: Totals) {
        self.marks -= part.marks;
        self.body_bytes -= part.body_bytes;
        self.dir_bytes -= part.dir_bytes;
        self.room -= part.room;
    }

    fn is_within(&self, limits: Limits) -> bool {
        self.dir_bytes + self.body_bytes <= limits.bytes && self.room <= limits.room
    }
}

/// The records at the front of a [`Group`] that go into one frame.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Layout {
    pub(crate) records: usize,
    pub(crate) frame_bytes: usize,
    totals: Totals,
    /// A lower bound on the bytes that are not copied.
    shared_bytes: usize,
    /// The position and the length of the table of high watermarks, or zeros.
    watermarks: (u32, u32),
}

impl Layout {
    /// The bytes of batches.
    pub(crate) fn payload_bytes(&self) -> usize {
        self.totals.body_bytes - self.watermarks.1 as usize
    }

    /// The records other than `Mark`.
    pub(crate) fn data_records(&self) -> usize {
        self.records - self.totals.marks
    }
}

/// Bounds on the records of a frame, which do not apply to its first.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Of the directory and the bodies.
    pub(crate) bytes: usize,
    /// The same with the gaps.
    pub(crate) room: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Group {
    entries: Fifo<Entry>,
    /// The bodies of all entries, in order.
    pieces: Fifo<BufSlice>,
    totals: Totals,
    writer: FrameWriter,
    has_watermarks: bool,
}

impl Group {
    /// Lays out all `records` as one frame.
    pub(super) fn of(records: Vec<(RedoRecord, Body)>, prev_dir: usize, grain: usize) -> (Group, Layout) {
        let (mut group, count) = (Group::default(), records.len());
        for (record, body) in records {
            group.push(record, body.into_pieces());
        }
        let mut layout = group.select(
            count,
            Limits {
                bytes: usize::MAX,
                room: usize::MAX,
            },
        );
        group.place(&mut layout, prev_dir, grain);
        (group, layout)
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &RedoRecord> {
        self.entries.iter().map(|entry| &entry.record)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The journal space that the records need, without the headers and the padding of their frames.
    pub(crate) fn room(&self) -> usize {
        self.totals.room
    }

    #[inline(always)]
    pub(crate) fn push(&mut self, record: RedoRecord, body: impl IntoIterator<Item = BufSlice>) {
        let (mut len, mut pieces, mut lead) = (0, 0, None);
        for piece in body {
            lead = match pieces {
                0 => Some(piece.block_offset()),
                _ => lead.filter(|lead: &usize| (*lead + len) % BLOCK == piece.block_offset()),
            };
            len += piece.len();
            pieces += 1;
            self.pieces.push(piece);
        }
        self.totals.add(&record, len);
        let lead = lead.filter(|_| len >= BLOCK).map(|lead| lead as u16);
        self.entries.push(Entry {
            record,
            len,
            pieces,
            lead,
            gap: None,
        });
    }

    pub(crate) fn has_watermarks(&self) -> bool {
        self.has_watermarks
    }

    pub(crate) fn push_watermarks(&mut self, table: BufSlice) {
        assert!(!self.has_watermarks, "a frame header locates only one table");
        self.has_watermarks = true;
        self.push(RedoRecord::Mark, Some(table));
    }

    /// Chooses the records of the next frame, and sets their `body_at`. They stay in the group.
    pub(crate) fn lay_out(&mut self, limits: Limits, prev_dir: usize, grain: usize) -> Layout {
        let mut layout = self.select(MAX_RECORDS, limits);
        self.place(&mut layout, prev_dir, grain);
        layout
    }

    fn select(&self, max_records: usize, limits: Limits) -> Layout {
        let mut layout = Layout::default();
        if self.entries.len() <= max_records && self.totals.is_within(limits) {
            (layout.records, layout.totals) = (self.entries.len(), self.totals);
            return layout;
        }
        for entry in self.entries.iter().take(max_records) {
            let mut next = layout.totals;
            next.add(&entry.record, entry.len);
            if layout.records > 0 && !next.is_within(limits) {
                break;
            }
            (layout.records, layout.totals) = (layout.records + 1, next);
        }
        layout
    }

    fn place(&mut self, layout: &mut Layout, prev_dir: usize, grain: usize) {
        let mut at = FRAME_HEADER_BYTES + layout.totals.dir_bytes + prev_dir;
        let (entries, mut run_end) = (&mut self.entries[..layout.records], 0);
        for index in 0..entries.len() {
            if entries[index].lead.is_some() && index >= run_end {
                run_end = index + run_len(&entries[index..]);
            }
            let entry = &mut entries[index];
            entry.gap = None;
            if let Some(lead) = entry.lead.filter(|_| index < run_end) {
                let gap = usize::from(lead).wrapping_sub(at) % BLOCK;
                entry.gap = Some(gap as u16);
                at += gap;
                layout.shared_bytes += entry.len.saturating_sub(entry.pieces * 2 * BLOCK);
            }
            match &mut entry.record {
                RedoRecord::Append { batch } => batch.body_at = at as u32,
                RedoRecord::Run { run } => run.body_at = at as u32,
                RedoRecord::Mark if entry.len > 0 => layout.watermarks = (at as u32, entry.len as u32),
                _ => {}
            }
            at += entry.len;
        }
        layout.frame_bytes = at.next_multiple_of(grain.max(BLOCK));
    }

    /// Removes the records of the last layout and returns the buffers of their frame. Its directory replaces `prev`.
    pub(crate) fn encode(
        &mut self,
        layout: &Layout,
        stamp: FrameStamp,
        wall_ms: i64,
        prev: &mut Directory,
    ) -> Vec<BufSlice> {
        let (entries, pieces, mut taken) = (&self.entries[..layout.records], &mut *self.pieces, 0);
        let records = entries.iter().map(|entry| &entry.record);
        let mut frame = self
            .writer
            .begin(layout.frame_bytes - layout.shared_bytes, records, prev);
        for entry in entries {
            if let Some(gap @ 1..) = entry.gap {
                frame.skip(usize::from(gap));
            }
            // The batch's own CRC covers what follows its label.
            let mut unsummed = entry.record.full_batch().map_or(entry.len, |_| LABEL_BYTES);
            for _ in 0..entry.pieces {
                let piece = mem::take(&mut pieces[taken]);
                taken += 1;
                if let Some(later) = pieces.get(taken + PREFETCH_DISTANCE) {
                    prefetch(later);
                }
                let summed = unsummed.min(piece.len());
                frame.sum(&piece[..summed]);
                unsummed -= summed;
                match entry.gap {
                    Some(_) => frame.share(piece),
                    None => frame.copy(&piece),
                }
            }
        }
        let header = FrameHeader {
            term: stamp.term,
            incarnation: stamp.incarnation,
            lsn: stamp.lsn,
            durable_lsn: stamp.durable_lsn,
            prev_lsn: stamp.prev_lsn,
            frame_len: layout.frame_bytes as u32,
            dir_len: frame.directory().len() as u32,
            prev_dir_len: prev.len() as u32,
            records: layout.records as u32,
            prev_records: prev.records,
            dir_crc: crc32fast::hash(frame.directory()),
            prev_dir_crc: prev.crc,
            body_crc: frame.pad_to(layout.frame_bytes),
        };
        self.entries.consume(layout.records);
        self.pieces.consume(taken);
        self.totals.remove(layout.totals);
        self.has_watermarks &= layout.watermarks.1 == 0;
        let (bufs, bytes) = frame.finish(&header.encode(wall_ms, layout.watermarks));
        *prev = Directory {
            bytes,
            records: header.records,
            crc: header.dir_crc,
        };
        bufs
    }
}

/// The number of entries in the run that begins with the first; 0 if it is too short.
fn run_len(entries: &[Entry]) -> usize {
    let lead = entries[0].lead.map_or(0, usize::from);
    let (mut count, mut bytes) = (0, 0);
    for entry in entries {
        if entry.lead.map(usize::from) != Some((lead + bytes) % BLOCK) {
            break;
        }
        count += 1;
        bytes += entry.len;
    }
    if bytes >= MIN_RUN_BYTES { count } else { 0 }
}

/// Encodes one frame, for tests of what reads a journal. Sets `body_at` of each record with a body. Returns the buffers to write, and the directory.
#[must_use]
pub fn encode_frame(
    stamp: FrameStamp,
    records: &mut [(RedoRecord, Body)],
    prev: &Directory,
    grain: usize,
) -> (Vec<BufSlice>, Directory) {
    let (mut group, layout) = Group::of(records.to_vec(), prev.len(), grain);
    for ((record, _), placed) in records.iter_mut().zip(group.records()) {
        *record = placed.clone();
    }
    let mut directory = prev.clone();
    (group.encode(&layout, stamp, 0, &mut directory), directory)
}
