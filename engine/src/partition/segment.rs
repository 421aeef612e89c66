//! One segment of a partition: its bytes in memory, its file, and the progress of write-back.
//!
//! `written <= submitted <= durable <= end`, and `end <= allocated` once space is allocated; all are byte positions in
//! the file. [`Tail`] holds `[tail.start(), end)` in memory. Its chunks begin at block multiples, so whole blocks go to
//! the ring without copying. Bytes below `written` may leave memory: the journal has them until a checkpoint has synced
//! them. Write-back skips the blocks that runs of batches were written to directly ([`Extent`]).

use std::collections::VecDeque;
use std::ops::Range;

use crate::formats::batch::{BatchHeader, HEADER_BYTES};
use crate::formats::index::{IndexBuilder, SegmentIndex, SegmentKey};
use crate::io::FileId;
use crate::io::buf::{AppendBuf, BufSlice, CACHE_LINE, prefetch};
use crate::limits::BLOCK;
use crate::names::SegmentName;
use crate::partition::excerpt::Excerpt;
use crate::partition::index_load::Load;
use crate::types::{Offset, PartitionId, Pos};

const B: u64 = BLOCK as u64;
/// Largest chunk of a tail.
const MAX_CHUNK: usize = 1 << 20;
/// Chunks for small batches stop growing at this size. Tails then reuse each other's chunks, whatever the number of
/// partitions; memory that moves between sizes has to be faulted in again.
const USUAL_CHUNK: usize = 64 << 10;
/// A segment's first bytes get a chunk of their size up to here, so that many tiny logs do not take a block each.
const SMALL_CHUNK: usize = BLOCK / 2;

#[derive(Debug)]
struct Chunk {
    start: Pos,
    buf: AppendBuf,
}

impl Chunk {
    fn end(&self) -> Pos {
        self.start.plus(self.buf.len() as u64)
    }
}

/// The bytes of a segment that are in memory: a contiguous run up to the segment's end.
#[derive(Debug)]
pub(crate) struct Tail {
    chunks: VecDeque<Chunk>,
    end: Pos,
    memory: u64,
}

impl Tail {
    /// A tail that starts at `at`, a block multiple. To continue a partial block, pass its bytes as `prefix`.
    ///
    /// # Panics
    /// When `at` is not a block multiple.
    #[must_use]
    pub(crate) fn new(at: Pos, prefix: &[u8]) -> Tail {
        assert!(at.0.is_multiple_of(B), "a tail begins at a block");
        let mut tail = Tail {
            chunks: VecDeque::new(),
            end: at,
            memory: 0,
        };
        if !prefix.is_empty() {
            tail.append(prefix);
        }
        tail
    }

    /// First position in memory (the end when nothing is).
    #[must_use]
    pub(crate) fn start(&self) -> Pos {
        self.chunks.front().map_or(self.end, |chunk| chunk.start)
    }

    /// Position after the last byte.
    #[must_use]
    pub(crate) fn end(&self) -> Pos {
        self.end
    }

    /// Bytes of memory held.
    #[must_use]
    pub(crate) fn memory(&self) -> u64 {
        self.memory
    }

    /// Appends `bytes`. `hint` is the number of bytes that follow immediately, so that one chunk can take them all.
    /// With `room_ahead`, a new chunk also has spare capacity for later appends.
    #[inline(always)]
    pub(crate) fn append_with(&mut self, bytes: &[u8], hint: usize, room_ahead: bool) {
        match self.chunks.back_mut() {
            Some(last) if bytes.len() <= last.buf.remaining() => {
                last.buf.append(bytes);
                self.end = self.end.plus(bytes.len() as u64);
            }
            _ => self.append_across_chunks(bytes, hint, room_ahead),
        }
    }

    /// Appends a batch, and returns a view of it if the last chunk had room for all of it.
    #[inline(always)]
    pub(super) fn append_batch(
        &mut self,
        head: &[u8; HEADER_BYTES],
        records: &[u8],
        room_ahead: bool,
    ) -> Option<BufSlice> {
        let len = HEADER_BYTES + records.len();
        let Some(last) = self.chunks.back_mut().filter(|last| len <= last.buf.remaining()) else {
            self.append_across_chunks(head, records.len(), room_ahead);
            self.append_across_chunks(records, 0, room_ahead);
            return None;
        };
        let view = last.buf.append_viewed(head, records);
        let spare = last.buf.spare();
        // For a next batch of this size. The line with the last byte is cached already.
        prefetch(
            spare
                .get(CACHE_LINE..spare.len().min(CACHE_LINE + len))
                .unwrap_or_default(),
        );
        self.end = self.end.plus(len as u64);
        Some(view)
    }

    fn append_across_chunks(&mut self, mut bytes: &[u8], mut hint: usize, room_ahead: bool) {
        // Only the last chunk may end inside a block, so a small one is replaced.
        if self
            .chunks
            .back()
            .is_some_and(|it| it.buf.capacity() < BLOCK && it.buf.remaining() < bytes.len() + hint)
            && let Some(small) = self.pop_back_chunk()
        {
            self.end = small.start;
            self.append_across_chunks(&small.buf, bytes.len() + hint, room_ahead);
        }
        while !bytes.is_empty() {
            if self.chunks.back().is_none_or(|chunk| chunk.buf.remaining() == 0) {
                self.add_chunk(bytes.len() + hint, room_ahead);
            }
            let Some(chunk) = self.chunks.back_mut() else {
                unreachable!("a chunk was just made")
            };
            let (now, later) = bytes.split_at(bytes.len().min(chunk.buf.remaining()));
            chunk.buf.append(now);
            self.end = self.end.plus(now.len() as u64);
            bytes = later;
            hint = hint.saturating_sub(now.len());
        }
    }

    /// Appends `bytes`.
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.append_with(bytes, 0, true);
    }

    fn add_chunk(&mut self, wanted: usize, room_ahead: bool) {
        let start = self.chunks.back().map_or(self.end.floor(B), Chunk::end);
        debug_assert_eq!(
            start, self.end,
            "chunks are contiguous and end at block multiples"
        );
        // A partition that has filled a chunk is busy: the next one is twice as large.
        let last = self.chunks.back().filter(|_| room_ahead);
        let grown = last.map_or(BLOCK, |chunk| USUAL_CHUNK.min(chunk.buf.capacity() * 2));
        let buf = if start == Pos(0) && wanted <= SMALL_CHUNK {
            AppendBuf::small(wanted.next_power_of_two())
        } else {
            AppendBuf::with_capacity(wanted.max(grown).min(MAX_CHUNK).next_power_of_two())
        };
        self.push_chunk(Chunk { start, buf });
    }

    fn push_chunk(&mut self, chunk: Chunk) {
        self.memory += chunk.buf.capacity() as u64;
        self.chunks.push_back(chunk);
    }

    fn pop_back_chunk(&mut self) -> Option<Chunk> {
        let chunk = self.chunks.pop_back()?;
        self.memory -= chunk.buf.capacity() as u64;
        Some(chunk)
    }

    /// Views of the bytes `from..to`, in order; nothing is copied.
    ///
    /// # Panics
    /// When the range is not wholly in memory.
    #[must_use]
    pub(crate) fn slices(&self, from: Pos, to: Pos) -> Vec<BufSlice> {
        self.views(from, to).collect()
    }

    /// [`Tail::slices`] without the allocation.
    #[inline]
    pub(crate) fn views(&self, from: Pos, to: Pos) -> impl Iterator<Item = BufSlice> {
        self.pieces(from, to).map(|(buf, range)| buf.slice(range))
    }

    /// The buffers that hold `from..to`, each with its part of that range.
    #[inline]
    fn pieces(&self, mut from: Pos, to: Pos) -> impl Iterator<Item = (&AppendBuf, Range<usize>)> {
        assert!(from <= to && to <= self.end, "the range is in memory");
        let mut index = match self.chunks.back() {
            Some(last) if last.start <= from => self.chunks.len() - 1,
            _ => self.older_chunk_of(from),
        };
        std::iter::from_fn(move || {
            if from >= to {
                return None;
            }
            let chunk = &self.chunks[index];
            let end = to.min(chunk.end());
            let range = (from.0 - chunk.start.0) as usize..(end.0 - chunk.start.0) as usize;
            (index, from) = (index + 1, end);
            Some((&chunk.buf, range))
        })
    }

    /// Appends and most reads want the newest bytes, for which a search of a long tail would miss the cache many times.
    fn older_chunk_of(&self, pos: Pos) -> usize {
        let mut newest = (0..self.chunks.len()).rev().take(4);
        newest
            .find(|index| self.chunks[*index].start <= pos)
            .unwrap_or_else(|| {
                assert!(self.start() <= pos, "the range is in memory");
                self.chunks.partition_point(|chunk| chunk.end() <= pos)
            })
    }

    /// Copies bytes from `from` on into `out`, as far as there are any; returns how many.
    ///
    /// # Panics
    /// When `from` is below the start.
    pub(crate) fn copy_to(&self, from: Pos, out: &mut [u8]) -> usize {
        let to = self.end.min(from.plus(out.len() as u64));
        if from >= to {
            return 0;
        }
        let mut done = 0;
        for (buf, range) in self.pieces(from, to) {
            let bytes = &buf[range];
            out[done..done + bytes.len()].copy_from_slice(bytes);
            done += bytes.len();
        }
        done
    }

    /// The bytes from `from` to the end of their chunk; none beyond the tail's end.
    #[inline]
    pub(crate) fn chunk_at(&self, from: Pos) -> &[u8] {
        match self.pieces(from.min(self.end), self.end).next() {
            Some((buf, range)) => &buf[range],
            None => &[],
        }
    }

    pub(crate) fn copy_of(&self, from: Pos, to: Pos) -> Vec<u8> {
        let mut bytes = Vec::with_capacity((to.0 - from.0) as usize);
        for (buf, range) in self.pieces(from, to) {
            bytes.extend_from_slice(&buf[range]);
        }
        bytes
    }

    /// The block that contains `end`, zero-padded, when `end` is inside a block.
    #[must_use]
    pub(crate) fn partial_block(&self) -> Option<BufSlice> {
        let floor = self.end.floor(B);
        if floor == self.end {
            return None;
        }
        let mut block = AppendBuf::with_capacity(BLOCK);
        self.slices(floor, self.end)
            .iter()
            .for_each(|slice| block.append(slice));
        block.append_zeros(BLOCK - block.len());
        Some(block.freeze())
    }

    /// Frees the chunks that end at or below `pos`, and returns the bytes of memory freed. The last chunk stays while
    /// it has room, since the next append continues in it.
    pub(crate) fn evict(&mut self, pos: Pos) -> u64 {
        let mut freed = 0;
        while let Some(chunk) = self.chunks.front() {
            let full = chunk.buf.remaining() == 0 || self.chunks.len() > 1;
            if !full || chunk.end() > pos {
                break;
            }
            freed += chunk.buf.capacity() as u64;
            self.chunks.pop_front();
        }
        self.memory -= freed;
        freed
    }

    /// Frees all blocks before the one that holds `pos`, and copies the rest.
    pub(crate) fn keep_from(&mut self, pos: Pos) {
        let keep = pos.floor(B);
        if keep > self.start() {
            *self = Tail::new(keep, &self.copy_of(keep, self.end));
        }
    }

    /// Frees everything, and returns the bytes of memory freed. No append may follow.
    pub(crate) fn release(&mut self) -> u64 {
        self.chunks = VecDeque::new();
        std::mem::take(&mut self.memory)
    }

    pub(crate) fn is_allocated(&self) -> bool {
        self.chunks.capacity() > 0
    }

    /// Replaces a large last chunk, of which only bytes from `pos` on are still needed, by a small one.
    /// Returns the bytes of memory freed.
    pub(crate) fn shrink(&mut self, pos: Pos) -> u64 {
        let before = self.memory();
        let keep = pos.floor(B);
        if self.chunks.len() != 1 || before <= 4 * B || self.end.0 - keep.0 >= before / 4 {
            return 0;
        }
        let rest = self.copy_of(keep, self.end);
        *self = Tail::new(keep, &rest);
        before - self.memory()
    }

    /// Overwrites the bytes at `from`, which must all be in memory. Slices returned earlier keep the old bytes.
    pub(crate) fn replace(&mut self, from: Pos, bytes: &[u8]) {
        let floor = from.floor(B);
        let mut rest = self.copy_of(floor, self.end);
        let at = (from.0 - floor.0) as usize;
        if rest[at..at + bytes.len()] != *bytes {
            rest[at..at + bytes.len()].copy_from_slice(bytes);
            self.truncate(floor);
            self.append(&rest);
        }
    }

    /// Truncates the tail to `to`, which must be in memory or be the start of a block.
    pub(crate) fn truncate(&mut self, to: Pos) {
        let floor = to.floor(B);
        let prefix = if to > floor { self.copy_of(floor, to) } else { Vec::new() };
        while self.chunks.back().is_some_and(|chunk| chunk.start >= floor) {
            self.pop_back_chunk();
        }
        match self.pop_back_chunk() {
            // The chunk that contains the truncated block is copied, because I/O in flight may still use its memory.
            Some(chunk) if chunk.end() > floor => {
                let kept = chunk.buf.slice(0..(floor.0 - chunk.start.0) as usize);
                self.end = chunk.start;
                let mut buf = AppendBuf::with_capacity(kept.len());
                buf.append(&kept);
                self.end = self.end.plus(buf.len() as u64);
                if !buf.is_empty() {
                    self.push_chunk(Chunk {
                        start: chunk.start,
                        buf,
                    });
                }
            }
            Some(chunk) => {
                self.end = chunk.end();
                self.push_chunk(chunk);
            }
            None => self.end = floor,
        }
        debug_assert_eq!(self.end, floor);
        self.append(&prefix);
    }
}

/// Descriptor of a segment's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileState {
    /// Not open; whether it exists is not known.
    Closed,
    /// An open, or the first allocation, is in flight.
    Opening,
    /// Open under this id.
    Open(FileId),
}

/// Blocks that a run of batches is, or was, written to directly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Extent {
    /// First block.
    pub(crate) from: Pos,
    /// End of the last one.
    pub(crate) to: Pos,
    /// The blocks are durable in the file.
    pub(crate) written: bool,
}

/// Whether the name of a segment's file survives a power loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NameState {
    /// The name may not be durable until the next checkpoint.
    Unsynced,
    /// This many directory syncs are in flight.
    Syncing(u8),
    /// The name is durable.
    Durable,
}

/// The stage of a segment's lifecycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SegmentState {
    /// Takes appends.
    Active,
    /// Takes no more appends; its last bytes are being written back.
    Sealing,
    /// All bytes are in the file, which is truncated to its exact length.
    Sealed,
}

/// Names a segment's bytes in the store's cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CacheKey(pub(crate) u64);

/// One segment.
#[derive(Debug)]
pub(crate) struct Segment {
    /// Offset of its first record; names the file.
    pub(crate) base: Offset,
    /// Offset after its last record.
    pub(crate) next: Offset,
    /// Bytes in memory, up to the exact end.
    pub(crate) tail: Tail,
    /// The position and offset of the batch boundary from which this run has written the segment.
    pub(crate) began: (Pos, Offset),
    /// End covered by completed journal writes.
    pub(crate) durable: Pos,
    /// End handed to the ring for write-back, a block multiple (or the end's block once sealing).
    pub(crate) submitted: Pos,
    /// End of the contiguous prefix that write-back has completed.
    pub(crate) written: Pos,
    /// Write-backs in flight: their end, and whether they completed (out of order).
    pub(crate) in_flight: VecDeque<(Pos, bool)>,
    /// A write-back failed on a full disk. Once the others in flight have completed, all of them are repeated.
    pub(crate) refused: bool,
    /// Extents at or above `submitted`, ascending and disjoint.
    pub(crate) extents: VecDeque<Extent>,
    /// Whether the file's name is durable, which an extent requires.
    pub(crate) name: NameState,
    /// End of the space allocated in the file; 0 if this run has allocated none.
    pub(crate) allocated: Pos,
    /// The file's length when it was opened, which is the space that an earlier run allocated. 0 after a truncation.
    pub(crate) found: Pos,
    /// An allocation in flight reaches up to here.
    pub(crate) allocating: Option<Pos>,
    /// The descriptor.
    pub(crate) file: FileState,
    /// This run has made the file, or has checked its [first batch](super::first_batches).
    pub(crate) is_identified: bool,
    /// Active, sealing or sealed.
    state: SegmentState,
    file_name: SegmentName,
    /// Wall time (ms) of the first append, for `segment.ms`; 0 if unknown.
    pub(crate) first_append_ms: i64,
    /// Wall time (ms) of the last append; 0 if unknown.
    pub(crate) last_append_ms: i64,
    /// The index, as far as it is known.
    pub(crate) index: IndexState,
    /// Stands in for a sealed segment's index while that is not in memory.
    pub(crate) summary: Option<TimeSummary>,
    /// Exists only between an eviction of the index and its next load or change.
    pub(crate) excerpt: Option<Box<Excerpt>>,
    /// Where the last read from the file began.
    pub(crate) last_read: Option<Pos>,
    /// Taking it away invalidates all that the cache has of the segment.
    pub(crate) cache_key: Option<CacheKey>,
    /// Full index blocks in the index file.
    pub(crate) index_blocks: usize,
    /// The index file ends with its seal.
    pub(crate) index_sealed: bool,
    /// The index file disagreed with valid batches, so it is not read again.
    pub(crate) index_distrusted: bool,
    /// The next index load takes unreadable blocks for damage, because the segment is about to be truncated.
    pub(crate) index_salvages: bool,
    /// The part of the index that survived a truncation. The next load continues from it.
    pub(crate) index_kept: Option<SegmentIndex>,
    /// The distrusted index. When a scan meets damage, it suggests where batches may begin again.
    pub(crate) index_hint: Option<SegmentIndex>,
    /// Disk reads of the file in flight.
    pub(crate) readers: u32,
    /// The file is being truncated to its exact length.
    pub(crate) cutting: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct TimeSummary {
    pub(crate) max_timestamp: i64,
    /// `None` if it was read from the seal, which does not say.
    pub(crate) is_untimed: Option<bool>,
}

/// The load state of a segment's index.
#[derive(Debug)]
pub(crate) enum IndexState {
    /// Complete up to the segment's end (or up to damage).
    Ready(IndexBuilder),
    /// Not loaded since startup; it is read from the index file or rebuilt from the segment.
    Unloaded,
    /// Being loaded.
    Loading(Box<Load>),
}

impl Segment {
    /// A new empty segment at `base`.
    #[must_use]
    pub(crate) fn empty(partition: PartitionId, base: Offset) -> Segment {
        let index = IndexState::Ready(IndexBuilder::new(SegmentKey { partition, base }));
        Segment::at(base, base, Tail::new(Pos(0), &[]), index)
    }

    fn at(base: Offset, next: Offset, tail: Tail, index: IndexState) -> Segment {
        let end = tail.end();
        Segment {
            base,
            next,
            began: (end, next),
            durable: end,
            submitted: end.floor(B),
            written: end.floor(B),
            in_flight: VecDeque::new(),
            refused: false,
            extents: VecDeque::new(),
            name: NameState::Unsynced,
            allocated: Pos(0),
            found: Pos(0),
            allocating: None,
            file: FileState::Closed,
            is_identified: end == Pos(0),
            state: SegmentState::Active,
            file_name: SegmentName::plain(base),
            first_append_ms: 0,
            last_append_ms: 0,
            index,
            summary: None,
            excerpt: None,
            last_read: None,
            cache_key: None,
            index_blocks: 0,
            index_sealed: false,
            index_distrusted: false,
            index_salvages: false,
            index_kept: None,
            index_hint: None,
            readers: 0,
            cutting: false,
            tail,
        }
    }

    /// A segment that continues at `end` with `tail`, the bytes after the last whole block in the file.
    #[must_use]
    pub(crate) fn resumed(
        partition: PartitionId,
        base: Offset,
        next: Offset,
        end: Pos,
        tail: &[u8],
    ) -> Segment {
        if end == Pos(0) {
            return Segment::empty(partition, base);
        }
        let tail = Tail::new(Pos(end.0 - tail.len() as u64), tail);
        let written = tail.start();
        let index = IndexState::Unloaded;
        let mut segment = Segment::at(base, next, tail, index);
        segment.written = written;
        segment.submitted = written;
        segment
    }

    /// A sealed segment found on disk.
    #[must_use]
    pub(crate) fn sealed(base: Offset, next: Offset, len: u64) -> Segment {
        let end = Pos(len);
        let tail = Tail {
            chunks: VecDeque::new(),
            end,
            memory: 0,
        };
        let mut segment = Segment::at(base, next, tail, IndexState::Unloaded);
        segment.state = SegmentState::Sealed;
        segment.written = end;
        segment.submitted = end;
        segment
    }

    /// A sealed segment that a listing found under `name`.
    pub(crate) fn listed(name: SegmentName, next: Offset, len: u64) -> Segment {
        Segment {
            file_name: name,
            ..Segment::sealed(name.base(), next, len)
        }
    }

    /// A segment that the cleaner has written.
    pub(crate) fn cleaned(name: SegmentName, index: IndexBuilder) -> Segment {
        let segment = Segment::listed(name, index.next_offset(), index.end().0);
        Segment {
            index: IndexState::Ready(index),
            is_identified: true,
            ..segment
        }
    }

    /// Treats a listed file as empty, because it is not the segment's. Its length then says nothing about the right one.
    pub(crate) fn disown_file(&mut self) {
        debug_assert_eq!((self.state, self.tail.memory()), (SegmentState::Sealed, 0));
        let loading = Some(std::mem::replace(&mut self.index, IndexState::Unloaded));
        *self = Segment {
            index: loading
                .filter(|it| matches!(it, IndexState::Loading(_)))
                .unwrap_or(IndexState::Unloaded),
            // The segment's own index stays for the file that may yet return.
            index_sealed: true,
            index_distrusted: true,
            first_append_ms: self.first_append_ms,
            last_append_ms: self.last_append_ms,
            readers: self.readers,
            ..Segment::listed(self.file_name, self.next, 0)
        };
    }

    pub(crate) fn file_name(&self) -> SegmentName {
        self.file_name
    }

    /// Truncates the segment in memory to `pos` (offset `next`) and makes it active again. `prefix` holds the bytes of
    /// the truncated block before `pos`, in case they are not in memory.
    pub(crate) fn reopen(&mut self, id: PartitionId, pos: Pos, next: Offset, prefix: &[u8]) {
        let floor = pos.floor(B);
        if self.tail.start() <= floor && pos <= self.tail.end() {
            self.tail.truncate(pos);
        } else {
            self.tail = Tail::new(floor, prefix);
        }
        if self.state != SegmentState::Active {
            // Sealing truncates the file to its exact length, so space must be allocated again.
            self.allocated = Pos(0);
        }
        self.cache_key = None;
        self.found = Pos(0);
        self.next = next;
        self.began = self.began.min((pos, next));
        self.durable = pos;
        self.written = self.written.min(floor);
        self.submitted = self.written;
        self.in_flight.clear();
        self.refused = false;
        // The journal has no copy of an extent, so write-back must not rewrite the part that stays.
        self.extents.retain_mut(|extent| {
            extent.to = extent.to.min(floor);
            extent.written && extent.from < extent.to
        });
        self.state = SegmentState::Active;
        self.cutting = false;
        self.truncate_index(id, pos, next);
    }

    /// Truncates the index. Unless it then ends exactly at `pos`, the rest is scanned on demand. The index file is
    /// rewritten.
    fn truncate_index(&mut self, partition: PartitionId, pos: Pos, next: Offset) {
        (self.summary, self.excerpt) = (None, None);
        self.index_sealed = false;
        self.index_blocks = 0;
        let kept = self.index_kept.take();
        let index = match std::mem::replace(&mut self.index, IndexState::Unloaded) {
            IndexState::Ready(builder) => Some(builder.into_index()),
            IndexState::Unloaded | IndexState::Loading(_) => kept,
        };
        if pos == Pos(0) {
            self.index = IndexState::Ready(IndexBuilder::new(SegmentKey {
                partition,
                base: self.base,
            }));
        } else if let Some(mut index) = index {
            index.truncate(pos);
            if index.end() == pos && index.next_offset() == next {
                self.index = IndexState::Ready(IndexBuilder::resume(index));
            } else {
                self.index_kept = Some(index);
            }
        }
    }

    /// Adds an appended batch to the index if the index is up to date. Otherwise a later scan finds the batch.
    #[inline]
    pub(crate) fn index_batch(
        &mut self,
        partition: PartitionId,
        header: &BatchHeader,
        pos: Pos,
        head: &[u8],
    ) {
        if let Some(builder) = self.index_up_to(header.base_offset, pos) {
            debug_assert_eq!(builder.key().partition, partition);
            builder.add_batch(header, pos, head);
        }
    }

    /// The index, if it ends exactly there.
    #[inline]
    pub(super) fn index_up_to(&mut self, next: Offset, end: Pos) -> Option<&mut IndexBuilder> {
        let IndexState::Ready(builder) = &mut self.index else {
            return None;
        };
        (builder.end() == end && builder.next_offset() == next).then_some(builder)
    }

    /// Adds a range of lost bytes to the index if the index is up to date. Otherwise a later scan skips them.
    pub(crate) fn index_hole(&mut self, from: Pos, to: Pos, next: Offset) {
        if let IndexState::Ready(builder) = &mut self.index
            && (builder.end() != from || !builder.add_hole(to, next, -1))
        {
            self.index = IndexState::Unloaded;
        }
    }

    pub(crate) fn index_memory(&self) -> u64 {
        match &self.index {
            IndexState::Ready(builder) => builder.index().memory(),
            IndexState::Unloaded | IndexState::Loading(_) => {
                self.excerpt.as_ref().map_or(0, |it| it.memory())
            }
        }
    }

    pub(crate) fn evict_index(&mut self) {
        let IndexState::Ready(builder) = &self.index else {
            return;
        };
        self.excerpt = self
            .last_read
            .take()
            .and_then(|from| Excerpt::of(builder.index(), from, self.tail.start()));
        let summary = TimeSummary {
            max_timestamp: builder.max_timestamp(),
            is_untimed: Some(self.is_untimed()),
        };
        self.summary = (self.state == SegmentState::Sealed).then_some(summary);
        (self.index, self.index_sealed, self.index_blocks) = (IndexState::Unloaded, false, 0);
    }

    /// Largest timestamp, when the index is loaded or was evicted.
    #[must_use]
    pub(crate) fn max_timestamp(&self) -> Option<i64> {
        let evicted = self.summary.filter(|it| it.is_untimed.is_some());
        crate::partition::index_load::newest_time(&self.index).or(evicted.map(|it| it.max_timestamp))
    }

    /// Whether some records have lost or unset timestamps, so that the largest timestamp is unreliable.
    #[must_use]
    pub(crate) fn is_untimed(&self) -> bool {
        match &self.index {
            IndexState::Ready(builder) => builder.is_untimed() || builder.next_offset() < self.next,
            IndexState::Unloaded | IndexState::Loading(_) => {
                self.summary.is_some_and(|it| it.is_untimed == Some(true))
            }
        }
    }

    /// Whether the largest timestamp gives the segment's age: it has records, all timestamps are known, and none is in
    /// the future.
    #[must_use]
    pub(crate) fn has_known_age(&self, wall_ms: i64) -> bool {
        let newest = self.max_timestamp();
        self.next > self.base && !self.is_untimed() && newest.is_some_and(|newest| newest <= wall_ms)
    }

    /// Whether the index is being loaded.
    #[must_use]
    pub(crate) fn is_loading(&self) -> bool {
        matches!(self.index, IndexState::Loading(_))
    }

    /// Takes the file's descriptor, which the caller must close.
    pub(crate) fn take_file(&mut self) -> Option<FileId> {
        let FileState::Open(file) = self.file else {
            return None;
        };
        self.file = FileState::Closed;
        Some(file)
    }

    /// Position after the last byte.
    #[must_use]
    pub(crate) fn end(&self) -> Pos {
        self.tail.end()
    }

    /// Whether the segment is active, sealing or sealed.
    #[must_use]
    pub(crate) fn state(&self) -> SegmentState {
        self.state
    }

    /// Moves Active -> Sealing -> Sealed; a truncation reopens any state to Active.
    ///
    /// # Panics
    /// On any other transition.
    pub(crate) fn set_state(&mut self, to: SegmentState) {
        let legal = match to {
            SegmentState::Active => true,
            SegmentState::Sealing => self.state == SegmentState::Active,
            SegmentState::Sealed => self.state == SegmentState::Sealing && self.written >= self.end(),
        };
        assert!(legal, "segment state {:?} -> {to:?}", self.state);
        self.state = to;
    }

    /// The position up to which write-back may submit now: durable whole blocks, and the padded last block once the
    /// segment is sealing and wholly durable. It stops at the next extent; see [`Segment::pass_extents`].
    #[must_use]
    pub(crate) fn writable_end(&self) -> Pos {
        let end = if self.state == SegmentState::Sealing && self.durable == self.end() {
            self.end().ceil(B)
        } else {
            self.durable.floor(B)
        };
        self.extents.front().map_or(end, |extent| end.min(extent.from))
    }

    /// Resets write-back after the file was lost. Everything in memory, extents included, must be written to the new
    /// file.
    pub(crate) fn forget_written(&mut self) {
        self.extents.clear();
        self.in_flight.clear();
        self.refused = false;
        // No extent may rely on the new file until its name is synced.
        self.name = NameState::Unsynced;
        self.written = self.written.min(self.tail.start());
        self.submitted = self.written;
    }

    pub(crate) fn add_written_extent(&mut self, extent: Extent) {
        match self.extents.back_mut().filter(|last| last.to == extent.from) {
            Some(last) => last.to = extent.to,
            None => self.extents.push_back(extent),
        }
    }

    /// Records the completion of the extent write at `from`. If it failed, write-back writes those blocks.
    pub(crate) fn extent_ended(&mut self, from: Pos, written: bool) {
        match self.extents.iter().position(|extent| extent.from == from) {
            Some(at) if written => self.extents[at].written = true,
            Some(at) => drop(self.extents.remove(at)),
            None => {}
        }
    }

    /// Moves write-back past extents that are written and durable in the journal too.
    pub(crate) fn pass_extents(&mut self) {
        while let Some(extent) = self.extents.front()
            && extent.written
            && !self.refused
            && extent.from == self.submitted
            && extent.to <= self.durable
        {
            self.submitted = extent.to;
            self.in_flight.push_back((extent.to, true));
            self.extents.pop_front();
        }
        self.advance_written();
    }

    /// Whether write-back has written everything that a checkpoint needs in the file.
    #[must_use]
    pub(crate) fn is_written(&self) -> bool {
        match self.state {
            SegmentState::Active => self.written >= self.end().floor(B),
            SegmentState::Sealing => false,
            SegmentState::Sealed => true,
        }
    }

    /// The length that the file has at least.
    pub(crate) fn in_file(&self) -> Pos {
        let extent = self.extents.iter().rfind(|extent| extent.written);
        extent.map_or(self.written, |extent| extent.to).min(self.end())
    }

    /// Whether no operation uses the file or its name.
    pub(crate) fn is_idle(&self) -> bool {
        self.readers == 0 && !self.is_loading() && self.file != FileState::Opening
    }

    /// Bytes accepted and not yet in the file.
    #[must_use]
    pub(crate) fn dirty(&self) -> u64 {
        self.end().0.saturating_sub(self.written.0)
    }

    /// Records a completed write-back up to `end`, and advances `written` along the contiguous prefix.
    pub(crate) fn write_completed(&mut self, end: Pos) {
        for entry in &mut self.in_flight {
            if entry.0 == end {
                entry.1 = true;
            }
        }
        if self.refused {
            if self.in_flight.iter().all(|(_, completed)| *completed) {
                self.in_flight.clear();
                self.submitted = self.written;
                self.refused = false;
            }
            return;
        }
        self.advance_written();
    }

    fn advance_written(&mut self) {
        while let Some(&(end, true)) = self.in_flight.front()
            && !self.refused
        {
            self.written = end;
            self.in_flight.pop_front();
        }
    }

    /// Records that the write-back up to `end` failed on a full disk.
    pub(crate) fn write_refused(&mut self, end: Pos) {
        self.refused = true;
        self.write_completed(end);
    }

    /// Whether all bytes are written and the file is ready to be truncated to its exact length. No allocation may be in
    /// flight, because it could extend the file again.
    #[must_use]
    pub(crate) fn needs_final_truncation(&self) -> bool {
        self.state == SegmentState::Sealing
            && self.durable == self.end()
            && self.written >= self.end()
            && self.allocating.is_none()
            && !self.cutting
    }

    /// Assembles the bytes `from..to` from a disk read and, if the range continues in memory, from the tail.
    pub(crate) fn complete_range(&self, from: Pos, to: Pos, read: &BufSlice) -> Option<BufSlice> {
        let skip = (from.0 - from.floor(B).0) as usize;
        let len = (to.0 - from.0) as usize;
        if to > self.end() {
            return None;
        }
        if read.len() >= skip + len {
            return Some(read.slice(skip..skip + len));
        }
        let have = read.len().checked_sub(skip)?;
        let rest_at = from.plus(have as u64);
        if rest_at < self.tail.start() {
            return None;
        }
        let mut whole = AppendBuf::with_capacity(len);
        whole.append(&read[skip..]);
        self.tail
            .slices(rest_at, to)
            .iter()
            .for_each(|slice| whole.append(slice));
        Some(whole.freeze())
    }

    /// The buffers of a write-back of `from..to`; the last one is padded where `to` lies beyond the end.
    #[must_use]
    pub(crate) fn write_buffers(&self, from: Pos, to: Pos) -> Vec<BufSlice> {
        let whole = to.min(self.end().floor(B));
        let mut bufs = self.tail.slices(from, whole.max(from));
        if to > whole {
            bufs.extend(self.tail.partial_block());
        }
        bufs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(tail: &Tail, from: u64, to: u64) -> Vec<u8> {
        tail.slices(Pos(from), Pos(to))
            .iter()
            .flat_map(|s| s.iter().copied())
            .collect()
    }

    fn filled(len: usize) -> (Tail, Vec<u8>) {
        let data: Vec<u8> = (0..len).map(|i| (i % 251) as u8).collect();
        let mut tail = Tail::new(Pos(0), &[]);
        data.chunks(700).for_each(|piece| tail.append(piece));
        (tail, data)
    }

    #[test]
    fn slices_are_block_aligned_and_exact() {
        let (tail, data) = filled(50_000);
        assert_eq!(tail.end(), Pos(50_000));
        assert_eq!(bytes(&tail, 0, 50_000), data);
        assert_eq!(bytes(&tail, 4096, 8192), data[4096..8192]);
        for slice in tail.slices(Pos(4096), Pos(49_152)) {
            assert_eq!(slice.as_ptr() as usize % BLOCK, 0);
            assert_eq!(slice.len() % BLOCK, 0);
        }
        let partial = tail.partial_block().expect("the end is inside a block");
        assert_eq!(partial[..50_000 - 49_152], data[49_152..]);
        assert!(partial[50_000 - 49_152..].iter().all(|b| *b == 0));
    }

    #[test]
    fn a_truncation_keeps_what_lies_below_and_appends_go_on() {
        for cut in [0u64, 1, 4095, 4096, 4097, 12_288, 20_000, 30_000] {
            let (mut tail, data) = filled(30_000);
            tail.truncate(Pos(cut));
            assert_eq!(tail.end(), Pos(cut));
            tail.append(b"after");
            let mut expect = data[..cut as usize].to_vec();
            expect.extend_from_slice(b"after");
            assert_eq!(bytes(&tail, 0, cut + 5), expect, "cut at {cut}");
        }
    }

    #[test]
    fn eviction_frees_whole_chunks_and_keeps_the_end() {
        let (mut tail, data) = filled(200_000);
        assert!(tail.evict(Pos(100_000)) > 0);
        assert!(tail.start() <= Pos(100_000) && tail.start() > Pos(0));
        let start = tail.start().0;
        assert_eq!(bytes(&tail, start, 200_000), data[start as usize..]);
        tail.evict(Pos(196_608));
        tail.shrink(Pos(196_608));
        assert!(tail.memory() <= 8192, "{}", tail.memory());
        assert_eq!(bytes(&tail, 196_608, 200_000), data[196_608..]);
        tail.append(b"x");
        assert_eq!(tail.end(), Pos(200_001));
    }

    #[test]
    fn written_moves_only_along_the_unbroken_prefix() {
        let mut segment = Segment::empty(PartitionId::default(), Offset(0));
        segment.tail.append(&vec![1; 20_000]);
        segment.in_flight = [(Pos(4096), false), (Pos(8192), false), (Pos(16_384), false)].into();
        segment.write_completed(Pos(8192));
        assert_eq!(segment.written, Pos(0));
        segment.write_completed(Pos(4096));
        assert_eq!(segment.written, Pos(8192));
        assert!(!segment.is_written());
        segment.write_completed(Pos(16_384));
        assert!(segment.is_written());
    }
}
