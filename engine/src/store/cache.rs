//! Keeps the bytes that leave a tail, and those that are read from a file more than once, in the host's [idle memory](IdleMemory).
//!
//! Each kind has a ring of its own, in which the oldest bytes make room. So a scan of a backlog evicts no recent records.
//! Readers get views of the memory itself, and go to the file if the kernel has reclaimed a page. A segment whose bytes change gets a new [`CacheKey`].

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use crate::io::buf::BufSlice;
use crate::io::idle_memory::{IdleMemory, Write};
use crate::partition::log::Log;
use crate::partition::segment::{CacheKey, Segment};
use crate::types::Pos;

/// The buffers that may wait to be copied. Beyond that, nothing is cached until they are done.
const MAX_PENDING_BYTES: u64 = 32 << 20;
/// A reader that was behind the tails is likely to be followed by others for this long.
const DEMAND_NS: u64 = 60_000_000_000;
/// Producers saturate the drive if this much waits for it, on average over a time that a single slow write does not fill.
const SATURATED_BYTES: u64 = 512 << 10;
const BACKLOG_NS: u64 = 200_000_000;
/// The index cannot be reclaimed. This many bytes per piece keep it below a three-hundredth of the capacity.
const BYTES_PER_PIECE: usize = 32 << 10;
/// The reads of so many segments are remembered.
const MAX_READ_SPANS: usize = 16_384;

#[derive(Debug, Clone, Copy)]
pub(super) enum Origin {
    Written,
    Read,
}

#[derive(Debug, Clone, Copy)]
struct Piece {
    at: usize,
    len: usize,
    /// It is readable once the memory has completed this many bytes. No other piece has the same number.
    ready_at: u64,
}

#[derive(Debug)]
struct Ring {
    memory: Range<usize>,
    next: usize,
    /// Oldest first, including those that were forgotten.
    pieces: VecDeque<((CacheKey, Pos), Piece)>,
}

impl Ring {
    fn new(memory: Range<usize>) -> Ring {
        Ring {
            next: memory.start,
            memory,
            pieces: VecDeque::new(),
        }
    }

    /// Removes the oldest piece if it is in the way of one of `len` bytes.
    fn make_room(&mut self, len: usize) -> Option<((CacheKey, Pos), Piece)> {
        let oldest = self
            .pieces
            .front()
            .map(|(_, it)| it.at)
            .filter(|at| *at >= self.next);
        if oldest.is_none() && self.next + len > self.memory.end {
            self.next = self.memory.start;
            return self.make_room(len);
        }
        let is_full = self.pieces.len() > self.memory.len() / BYTES_PER_PIECE + 16;
        (is_full || oldest.is_some_and(|at| at < self.next + len)).then(|| self.pieces.pop_front())?
    }
}

#[derive(Debug)]
pub(super) struct Cache {
    memory: Box<dyn IdleMemory>,
    /// By [`Origin`].
    rings: [Ring; 2],
    /// Those of a segment are disjoint.
    index: BTreeMap<(CacheKey, Pos), Piece>,
    /// From the first to the last byte that was read from each segment's file.
    read_spans: BTreeMap<CacheKey, Range<Pos>>,
    bytes: u64,
    submitted: u64,
    is_behind: bool,
    last_key: CacheKey,
    load: Load,
    /// The average over the last [`BACKLOG_NS`].
    backlog: u64,
    demand_until: u64,
}

/// What the producers ask of the drive.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Load {
    pub(super) now: u64,
    pub(super) has_producers: bool,
    /// Accepted bytes that are not durable yet.
    pub(super) backlog: u64,
    pub(super) is_write_back_behind: bool,
}

impl Cache {
    pub(super) fn new(memory: Box<dyn IdleMemory>) -> Cache {
        let capacity = memory.capacity();
        let written = (capacity / 3 * 2).next_multiple_of(memory.page_bytes());
        Cache {
            memory,
            rings: [Ring::new(0..written), Ring::new(written..capacity)],
            index: BTreeMap::new(),
            read_spans: BTreeMap::new(),
            bytes: 0,
            submitted: 0,
            is_behind: false,
            last_key: CacheKey(0),
            load: Load::default(),
            backlog: 0,
            demand_until: 0,
        }
    }

    /// Call it at the end of each turn.
    pub(super) fn end_turn(&mut self, load: Load) {
        let lasted = load.now.saturating_sub(self.load.now).min(BACKLOG_NS);
        self.backlog = (self.backlog * (BACKLOG_NS - lasted) + self.load.backlog * lasted) / BACKLOG_NS;
        self.load = load;
        self.memory.end_loans();
    }

    /// The copy takes memory bandwidth, and a hypervisor's time, from producers that saturate the drive. That pays only
    /// if it keeps readers off the drive.
    pub(super) fn takes_written(&self) -> bool {
        let is_saturated = self.load.is_write_back_behind || self.backlog >= SATURATED_BYTES;
        !is_saturated || self.load.now < self.demand_until
    }

    /// Including what the kernel has reclaimed, until a reader finds that out.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn key_of(&mut self, segment: &mut Segment) -> CacheKey {
        *segment.cache_key.get_or_insert_with(|| {
            self.last_key.0 += 1;
            self.last_key
        })
    }

    /// Adds verified bytes from a file if they were read before, or if their reader takes only `wanted` and will return for most.
    /// A backlog is usually read once, and the copy would double what that costs.
    pub(super) fn on_read(&mut self, key: CacheKey, from: Pos, bytes: &BufSlice, wanted: usize) {
        self.demand_until = self.load.now + DEMAND_NS;
        if self.read_spans.len() >= MAX_READ_SPANS && !self.read_spans.contains_key(&key) {
            self.read_spans.pop_first();
        }
        let (to, span) = (
            from.plus(bytes.len() as u64),
            self.read_spans.entry(key).or_insert(from..from),
        );
        let is_repeated = span.start <= from && to <= span.end;
        *span = span.start.min(from)..span.end.max(to);
        if is_repeated || wanted < bytes.len() / 2 {
            self.insert(Origin::Read, key, from, std::slice::from_ref(bytes));
        }
    }

    /// Adds those parts of `slices`, which begin at `from`, that it lacks.
    pub(super) fn insert(&mut self, origin: Origin, key: CacheKey, from: Pos, slices: &[BufSlice]) {
        let pending = self.submitted - self.memory.completed_bytes();
        let most = MAX_PENDING_BYTES.min(self.memory.capacity() as u64 / 4);
        // Long runs serve more reads than scattered pieces.
        self.is_behind = pending > if self.is_behind { 0 } else { most };
        let to = from.plus(slices.iter().map(|it| it.len() as u64).sum());
        let mut pos = from;
        while !self.is_behind && pos < to {
            if let Some((start, piece)) = self.covering(key, pos) {
                pos = start.plus(piece.len as u64);
                continue;
            }
            let next = self.index.range((key, pos)..(key, to)).next();
            let end = next.map_or(to, |((_, start), _)| *start);
            let gap = (pos.0 - from.0) as usize..(end.0 - from.0) as usize;
            self.add(origin, (key, pos), gap.len(), part_of(slices, gap));
            pos = end;
        }
    }

    fn add(&mut self, origin: Origin, name: (CacheKey, Pos), len: usize, slices: Vec<BufSlice>) {
        let (is_paced, room) = (
            self.load.has_producers,
            len.next_multiple_of(self.memory.page_bytes()),
        );
        let ring = &mut self.rings[origin as usize];
        if room > ring.memory.len() {
            return;
        }
        while let Some((name, old)) = ring.make_room(room) {
            if self
                .index
                .get(&name)
                .is_some_and(|it| it.ready_at == old.ready_at)
            {
                self.index.remove(&name);
                self.bytes -= old.len as u64;
            }
        }
        let at = ring.next;
        ring.next += room;
        // A slow reader's pages are left out in this lap.
        if self.memory.is_lent(at..ring.next) {
            return;
        }
        (self.submitted, self.bytes) = (self.submitted + len as u64, self.bytes + len as u64);
        let ready_at = self.submitted;
        ring.pieces.push_back((name, Piece { at, len, ready_at }));
        self.index.insert(name, Piece { at, len, ready_at });
        self.memory.write(Write { at, slices, is_paced });
    }

    fn covering(&self, key: CacheKey, pos: Pos) -> Option<(Pos, Piece)> {
        let ((_, start), piece) = self.index.range((key, Pos(0))..=(key, pos)).next_back()?;
        (pos < start.plus(piece.len as u64)).then_some((*start, *piece))
    }

    /// Where a range is, if all of it can be read.
    pub(super) fn find(&mut self, key: CacheKey, range: Range<Pos>) -> Option<Found> {
        let (completed, mut found, mut pos) = (self.memory.completed_bytes(), Vec::new(), range.start);
        while pos < range.end {
            let (start, piece) = self
                .covering(key, pos)
                .filter(|(_, it)| it.ready_at <= completed)?;
            let end = range.end.min(start.plus(piece.len as u64));
            let at = piece.at + (pos.0 - start.0) as usize;
            found.push((start, at..at + (end.0 - pos.0) as usize));
            pos = end;
        }
        Some(Found { key, parts: found })
    }

    /// Views of what was found, unless some of it is reclaimed. Nothing may have been inserted since it was found.
    pub(super) fn lend(&mut self, found: &Found) -> Option<Vec<BufSlice>> {
        self.demand_until = self.load.now + DEMAND_NS;
        let views = found.parts.iter().map(|(_, part)| self.memory.lend(part.clone()));
        views.collect::<Option<_>>().or_else(|| {
            self.forget(found);
            None
        })
    }

    fn forget(&mut self, found: &Found) {
        for (start, _) in &found.parts {
            self.bytes -= self
                .index
                .remove(&(found.key, *start))
                .map_or(0, |it| it.len as u64);
        }
    }
}

#[derive(Debug)]
pub(super) struct Found {
    key: CacheKey,
    /// The start of each piece, and the memory of the part that is wanted.
    parts: Vec<(Pos, Range<usize>)>,
}

/// The cache, if it may take the log's tails. Those of a damaged log can have holes, which a repair fills later.
pub(super) fn cache_for<'a>(log: &Log, cache: Option<&'a mut Cache>) -> Option<&'a mut Cache> {
    cache.filter(|_| log.damage.is_empty())
}

/// The views of a range of the slices' bytes.
pub(super) fn part_of(slices: &[BufSlice], range: Range<usize>) -> Vec<BufSlice> {
    let mut end = 0;
    let part = |slice: &BufSlice| {
        let start = end;
        end += slice.len();
        let (from, to) = (range.start.max(start), range.end.min(end));
        (from < to).then(|| slice.slice(from - start..to - start))
    };
    slices.iter().filter_map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::sim::{Rng, SimIdleMemory};

    const KEY: CacheKey = CacheKey(1);

    fn file(range: Range<u64>) -> Vec<u8> {
        range.map(|pos| (pos % 251) as u8).collect()
    }

    fn insert(cache: &mut Cache, origin: Origin, range: Range<u64>) {
        let bytes = file(range.clone());
        let halves: [&[u8]; 2] = bytes.split_at(bytes.len() / 2).into();
        cache.insert(origin, KEY, Pos(range.start), &halves.map(BufSlice::copy_of));
    }

    fn read(cache: &mut Cache, range: Range<u64>) -> Option<Vec<u8>> {
        let found = cache.find(KEY, Pos(range.start)..Pos(range.end))?;
        let views = cache.lend(&found)?;
        cache.end_turn(Load::default());
        Some(views.iter().flat_map(|it| it.to_vec()).collect())
    }

    #[test]
    fn a_scan_evicts_nothing_that_was_written() {
        let mut cache = Cache::new(Box::new(SimIdleMemory::new(3_072, 1, 0)));
        (0..5).for_each(|n| insert(&mut cache, Origin::Written, 90_000 + n * 500..90_500 + n * 500));
        (0..100).for_each(|n| insert(&mut cache, Origin::Read, n * 300..n * 300 + 400));
        assert_eq!(read(&mut cache, 90_500..92_500), Some(file(90_500..92_500)));
        assert_eq!(read(&mut cache, 29_500..30_100), Some(file(29_500..30_100)));
        assert_eq!([90_499, 0].map(|at| read(&mut cache, at..at + 2)), [None, None]);
    }

    #[test]
    fn a_read_is_kept_if_it_is_repeated_or_mostly_unused() {
        let mut cache = Cache::new(Box::new(SimIdleMemory::new(30_000, 1, 0)));
        let mut keeps = |range: Range<u64>, wanted| {
            let bytes = BufSlice::copy_of(&file(range.clone()));
            cache.on_read(KEY, Pos(range.start), &bytes, wanted);
            read(&mut cache, range).is_some()
        };
        assert!(!keeps(0..1_000, 1_000) && !keeps(900..1_900, 1_000));
        assert!(keeps(500..1_500, 1_000));
        assert!(keeps(1_900..2_900, 100));
    }

    #[test]
    fn saturating_producers_fill_it_only_for_readers() {
        let (mut cache, mut now) = (Cache::new(Box::new(SimIdleMemory::new(3_000, 1, 0))), 0);
        let mut takes_after = |cache: &mut Cache, ms, backlog| {
            for _ in 0..ms {
                now += 1_000_000;
                cache.end_turn(Load {
                    now,
                    backlog,
                    ..Load::default()
                });
            }
            cache.takes_written()
        };
        assert!(takes_after(&mut cache, 1_000, 128 << 10));
        assert!(takes_after(&mut cache, 10, 4 << 20));
        assert!(!takes_after(&mut cache, 50, 4 << 20));
        cache.on_read(KEY, Pos(0), &BufSlice::copy_of(&file(0..100)), 100);
        assert!(takes_after(&mut cache, 59_000, 4 << 20));
        assert!(!takes_after(&mut cache, 2_000, 4 << 20));
        assert!(takes_after(&mut cache, 1_000, 0));
    }

    #[test]
    fn overlapping_ranges_of_any_size_are_read_as_they_were_given() {
        let (mut rng, mut hits) = (Rng::new(1), 0);
        let mut cache = Cache::new(Box::new(SimIdleMemory::new(10_240, 1, u64::MAX)));
        for _ in 0..20_000 {
            let (start, most) = (rng.below(12_000), *rng.pick(&[10, 500, 5_000]));
            let range = start..start + rng.between(1, most);
            match read(&mut cache, range.clone()) {
                Some(bytes) => {
                    assert_eq!(bytes, file(range));
                    hits += 1;
                }
                None => insert(&mut cache, *rng.pick(&[Origin::Written, Origin::Read]), range),
            }
            assert_eq!(
                cache.bytes(),
                cache.index.values().map(|it| it.len as u64).sum::<u64>()
            );
        }
        assert!(hits > 1_000, "{hits}");
    }
}
