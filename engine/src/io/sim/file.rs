//! One simulated file: its visible contents, its durable contents, and the unsynced changes between them.
//!
//! `visible` reflects every completed operation; `durable` reflects what a sync or an O_DSYNC write has covered. The
//! file also keeps the unsynced versions of each block, and the unsynced changes of length and allocation.
//!
//! After a power cut, each 512-byte sector independently holds its durable version or a later one. An arbitrary prefix
//! of the length and allocation changes survives, because a file system's journal keeps their order. A block can be
//! unreadable until the whole block is rewritten.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::io::FileClass;
use crate::io::rng::Rng;
use crate::limits::BLOCK;

/// The largest unit that a device writes atomically.
pub(super) const SECTOR: usize = 512;

const BLOCK_U64: u64 = BLOCK as u64;
type Block = [u8; BLOCK];
static ZEROS: Block = [0; BLOCK];

/// The state of one block of a file.
#[derive(Debug, Clone, Default)]
enum Slot {
    /// Not allocated; reads as zeros.
    #[default]
    Hole,
    /// Allocated, and never written or written with zeros.
    Zeros,
    Data(Arc<Block>),
}

impl Slot {
    fn of(block: &[u8]) -> Slot {
        if block == ZEROS.as_slice() {
            Slot::Zeros
        } else {
            Slot::Data(Arc::<[u8]>::from(block).try_into().expect("a whole block"))
        }
    }

    fn bytes(&self) -> &Block {
        match self {
            Slot::Hole | Slot::Zeros => &ZEROS,
            Slot::Data(block) => block,
        }
    }

    fn edit(&mut self) -> &mut Block {
        if !matches!(self, Slot::Data(_)) {
            *self = Slot::Data(Arc::new([0; BLOCK]));
        }
        match self {
            Slot::Data(block) => Arc::make_mut(block),
            Slot::Hole | Slot::Zeros => unreachable!("made into data just above"),
        }
    }
}

/// The visible or the durable contents of a file.
#[derive(Debug, Clone, Default)]
struct Content {
    len: u64,
    slots: Vec<Slot>,
}

impl Content {
    fn slot(&self, block: u64) -> Slot {
        self.slots.get(block as usize).cloned().unwrap_or_default()
    }

    fn slot_mut(&mut self, block: u64) -> &mut Slot {
        let index = block as usize;
        if self.slots.len() <= index {
            self.slots.resize(index + 1, Slot::Hole);
        }
        &mut self.slots[index]
    }

    /// Bytes from `pos` into `out`; zeros beyond the end.
    fn read(&self, pos: u64, out: &mut [u8]) {
        for (at, part) in pieces(pos, out.len()) {
            let start = (at % BLOCK_U64) as usize;
            let slot = self.slots.get((at / BLOCK_U64) as usize);
            match slot {
                Some(slot) => out[part.clone()].copy_from_slice(&slot.bytes()[start..start + part.len()]),
                None => out[part].fill(0),
            }
        }
    }

    fn write(&mut self, pos: u64, bytes: &[u8]) {
        for (at, part) in pieces(pos, bytes.len()) {
            let start = (at % BLOCK_U64) as usize;
            let slot = self.slot_mut(at / BLOCK_U64);
            match part.len() {
                BLOCK => *slot = Slot::of(&bytes[part]),
                len => slot.edit()[start..start + len].copy_from_slice(&bytes[part]),
            }
        }
        self.len = self.len.max(pos + bytes.len() as u64);
    }

    /// Sets the length. Truncated bytes read as zeros if the file grows again.
    fn resize(&mut self, len: u64) {
        if len < self.len {
            self.slots.truncate(len.div_ceil(BLOCK_U64) as usize);
            let rest = (len % BLOCK_U64) as usize;
            if rest > 0
                && let Some(slot @ Slot::Data(_)) = self.slots.get_mut((len / BLOCK_U64) as usize)
            {
                slot.edit()[rest..].fill(0);
            }
        }
        self.len = len;
    }

    fn allocate(&mut self, pos: u64, len: u64) {
        for block in blocks(pos, len) {
            let slot = self.slot_mut(block);
            if matches!(slot, Slot::Hole) {
                *slot = Slot::Zeros;
            }
        }
        self.len = self.len.max(pos + len);
    }

    fn free_front(&mut self, blocks: u64) {
        self.slots
            .iter_mut()
            .take(blocks as usize)
            .for_each(|slot| *slot = Slot::Hole);
    }

    fn allocated(&self) -> u64 {
        let count = self.slots.iter().filter(|slot| !matches!(slot, Slot::Hole));
        count.count() as u64 * BLOCK_U64
    }

    fn missing(&self, pos: u64, len: u64) -> u64 {
        let holes = blocks(pos, len)
            .filter(|block| matches!(self.slots.get(*block as usize), None | Some(Slot::Hole)));
        holes.count() as u64 * BLOCK_U64
    }
}

/// Numbers of the blocks that a range touches.
fn blocks(pos: u64, len: u64) -> std::ops::Range<u64> {
    pos / BLOCK_U64..(pos + len).div_ceil(BLOCK_U64)
}

/// Splits a range at block boundaries. Yields each piece's file position and its range in the buffer.
fn pieces(pos: u64, len: usize) -> impl Iterator<Item = (u64, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == len {
            return None;
        }
        let at = pos + done as u64;
        let size = (BLOCK - (at % BLOCK_U64) as usize).min(len - done);
        let part = done..done + size;
        done += size;
        Some((at, part))
    })
}

/// An unsynced version of a block.
#[derive(Debug, Clone)]
struct Version {
    seq: u64,
    slot: Slot,
    /// Whether the write was in flight at the crash, so that even a single sector may be torn.
    in_flight: bool,
}

/// An unsynced change of length or allocation.
#[derive(Debug, Clone, Copy)]
enum SizeChange {
    Resize(u64),
    /// A write beyond the end made the file this long.
    Extend(u64),
    Allocate {
        pos: u64,
        len: u64,
    },
    /// So many blocks at the beginning became a hole.
    FreeFront(u64),
}

#[derive(Debug, Clone)]
pub(super) struct SimFile {
    pub(super) class: FileClass,
    visible: Content,
    durable: Content,
    dirty: BTreeMap<u64, Vec<Version>>,
    size_changes: Vec<(u64, SizeChange)>,
    /// Blocks whose reads fail.
    unreadable: BTreeSet<u64>,
}

impl SimFile {
    pub(super) fn new(class: FileClass) -> SimFile {
        SimFile {
            class,
            visible: Content::default(),
            durable: Content::default(),
            dirty: BTreeMap::new(),
            size_changes: Vec::new(),
            unreadable: BTreeSet::new(),
        }
    }

    /// The visible length.
    pub(super) fn len(&self) -> u64 {
        self.visible.len
    }

    /// Bytes of disk space taken.
    pub(super) fn allocated(&self) -> u64 {
        self.visible.allocated()
    }

    /// Bytes of disk space that a write or allocation of this range would add.
    pub(super) fn missing(&self, pos: u64, len: u64) -> u64 {
        self.visible.missing(pos, len)
    }

    /// Up to `len` bytes at `pos`, fewer only at the end of the file.
    pub(super) fn read(&self, pos: u64, len: usize) -> Vec<u8> {
        let left = self.visible.len.saturating_sub(pos);
        let mut out = vec![0; left.min(len as u64) as usize];
        self.visible.read(pos, &mut out);
        out
    }

    /// Fills `out` from `pos` on, with zeros beyond the end.
    pub(super) fn read_into(&self, pos: u64, out: &mut [u8]) {
        self.visible.read(pos, out);
    }

    /// Makes the block at `pos` unreadable.
    pub(super) fn spoil(&mut self, pos: u64) {
        self.unreadable.insert(pos / BLOCK_U64);
    }

    /// Whether a read of this range fails.
    pub(super) fn is_unreadable(&self, pos: u64, len: u64) -> bool {
        self.unreadable.range(blocks(pos, len)).next().is_some()
    }

    /// Whether a write of this range fails because it covers only part of an unreadable block, whose rest would have to
    /// be read.
    pub(super) fn tears_unreadable(&self, pos: u64, len: u64) -> bool {
        let whole = pos.div_ceil(BLOCK_U64)..(pos + len) / BLOCK_U64;
        let mut hit = self.unreadable.range(blocks(pos, len));
        hit.any(|block| !whole.contains(block))
    }

    /// Writes the bytes. With `durable` (O_DSYNC), data, length and allocation become durable at once.
    pub(super) fn write(&mut self, seq: u64, pos: u64, bytes: &[u8], durable: bool) {
        self.push_write(seq, pos, bytes, false);
        if durable {
            self.commit_size_changes(u64::MAX);
            for block in blocks(pos, bytes.len() as u64) {
                *self.durable.slot_mut(block) = self.visible.slot(block);
                self.dirty.remove(&block);
            }
        }
    }

    /// Applies a write that was in flight at a crash. It is visible but not durable, and may be torn.
    pub(super) fn write_in_flight(&mut self, seq: u64, pos: u64, bytes: &[u8]) {
        self.push_write(seq, pos, bytes, true);
    }

    fn push_write(&mut self, seq: u64, pos: u64, bytes: &[u8], in_flight: bool) {
        let touched = blocks(pos, bytes.len() as u64);
        self.unreadable.retain(|block| !touched.contains(block));
        let end = pos + bytes.len() as u64;
        if end > self.visible.len {
            self.size_changes.push((seq, SizeChange::Extend(end)));
        }
        self.visible.write(pos, bytes);
        for block in blocks(pos, bytes.len() as u64) {
            let version = Version {
                seq,
                slot: self.visible.slot(block),
                in_flight,
            };
            self.dirty.entry(block).or_default().push(version);
        }
    }

    pub(super) fn resize(&mut self, seq: u64, len: u64) {
        self.unreadable.split_off(&len.div_ceil(BLOCK_U64));
        self.visible.resize(len);
        self.size_changes.push((seq, SizeChange::Resize(len)));
    }

    pub(super) fn allocate(&mut self, seq: u64, pos: u64, len: u64) {
        self.visible.allocate(pos, len);
        self.size_changes.push((seq, SizeChange::Allocate { pos, len }));
    }

    /// Turns the whole blocks among the first `len` bytes into a hole.
    pub(super) fn free_front(&mut self, seq: u64, len: u64) {
        let blocks = len / BLOCK_U64;
        self.unreadable = self.unreadable.split_off(&blocks);
        self.visible.free_front(blocks);
        self.size_changes.push((seq, SizeChange::FreeFront(blocks)));
    }

    /// Makes all changes up to `upto` durable.
    pub(super) fn sync(&mut self, upto: u64) {
        self.commit_size_changes(upto);
        let end = self.durable.len.div_ceil(BLOCK_U64);
        let durable = &mut self.durable;
        self.dirty.retain(|block, versions| {
            let covered = versions.iter().take_while(|v| v.seq <= upto).count();
            if let Some(last) = versions.drain(..covered).next_back()
                && *block < end
            {
                *durable.slot_mut(*block) = last.slot;
            }
            !versions.is_empty()
        });
    }

    /// Applies a failed sync. Arbitrary sectors of its data reach the disk, and all of it is marked clean. With
    /// `evict`, the cache also drops the data that did not reach the disk.
    pub(super) fn sync_failed(&mut self, upto: u64, evict: bool, rng: &mut Rng) {
        self.commit_size_changes(upto);
        let end = self.durable.len.div_ceil(BLOCK_U64);
        let mut kept = BTreeMap::new();
        for (block, mut versions) in std::mem::take(&mut self.dirty) {
            let newer = versions.split_off(versions.iter().take_while(|v| v.seq <= upto).count());
            if block < end {
                blend(self.durable.slot_mut(block), &versions, 2, rng);
                if evict && newer.is_empty() && block < self.visible.len.div_ceil(BLOCK_U64) {
                    *self.visible.slot_mut(block) = self.durable.slot(block);
                }
            }
            if !newer.is_empty() {
                kept.insert(block, newer);
            }
        }
        self.dirty = kept;
    }

    /// Applies a power cut. Each unsynced sector survives with a probability of `keep` in 4.
    pub(super) fn lose_power(&mut self, keep: u64, rng: &mut Rng) {
        let survivors = rng.index(self.size_changes.len() + 1);
        let upto = match survivors {
            0 => None,
            n => Some(self.size_changes[n - 1].0),
        };
        if let Some(upto) = upto {
            self.commit_size_changes(upto);
        }
        self.size_changes.clear();
        let end = self.durable.len.div_ceil(BLOCK_U64);
        for (block, versions) in std::mem::take(&mut self.dirty) {
            if block < end {
                blend(self.durable.slot_mut(block), &versions, keep, rng);
            }
        }
        self.trim_tail();
        self.visible = self.durable.clone();
    }

    /// Zeroes the bytes beyond the durable length. A version can have some if its change of length was lost.
    fn trim_tail(&mut self) {
        let len = self.durable.len;
        self.durable.len = len.next_multiple_of(BLOCK_U64);
        self.durable.resize(len);
    }

    fn commit_size_changes(&mut self, upto: u64) {
        let count = self
            .size_changes
            .iter()
            .take_while(|(seq, _)| *seq <= upto)
            .count();
        for (seq, size_change) in self.size_changes.drain(..count).collect::<Vec<_>>() {
            match size_change {
                SizeChange::Resize(len) => {
                    self.durable.resize(len);
                    self.truncate_versions(len, seq);
                }
                SizeChange::Extend(len) => self.durable.len = self.durable.len.max(len),
                SizeChange::Allocate { pos, len } => self.durable.allocate(pos, len),
                SizeChange::FreeFront(blocks) => {
                    self.durable.free_front(blocks);
                    self.dirty.retain(|block, versions| {
                        versions.retain(|version| *block >= blocks || version.seq > seq);
                        !versions.is_empty()
                    });
                }
            }
        }
    }

    /// Removes truncated bytes from the versions older than the truncation, so that they cannot reappear.
    fn truncate_versions(&mut self, len: u64, before: u64) {
        for (_, versions) in self.dirty.range_mut(len.div_ceil(BLOCK_U64)..) {
            versions.retain(|version| version.seq > before);
        }
        let rest = (len % BLOCK_U64) as usize;
        if rest > 0
            && let Some(versions) = self.dirty.get_mut(&(len / BLOCK_U64))
        {
            for version in versions.iter_mut().filter(|version| version.seq < before) {
                version.slot.edit()[rest..].fill(0);
            }
        }
        self.dirty.retain(|_, versions| !versions.is_empty());
    }

    /// Flips one bit at rest: in the cache, on the disk and in every version between.
    pub(super) fn flip(&mut self, pos: u64, bit: u8) {
        let block = pos / BLOCK_U64;
        let at = (pos % BLOCK_U64) as usize;
        for content in [&mut self.visible, &mut self.durable] {
            if pos < content.len {
                content.slot_mut(block).edit()[at] ^= 1 << bit;
            }
        }
        for version in self.dirty.get_mut(&block).into_iter().flatten() {
            version.slot.edit()[at] ^= 1 << bit;
        }
    }
}

/// Replaces each sector of `base`, with a chance of `keep` in 4, by that of one of `versions`.
fn blend(base: &mut Slot, versions: &[Version], keep: u64, rng: &mut Rng) {
    if versions.is_empty() || keep == 0 {
        return;
    }
    let was_allocated = !matches!(base, Slot::Hole);
    let mut next = *base.bytes();
    let mut changed = false;
    for start in (0..BLOCK).step_by(SECTOR) {
        if !rng.odds(keep, 4) {
            continue;
        }
        // The newest version is the likeliest, but the device may have written only an earlier one.
        let version = if rng.odds(3, 4) { &versions[versions.len() - 1] } else { rng.pick(versions) };
        let torn = version.in_flight && rng.odds(1, 16);
        let end = start + if torn { rng.index(SECTOR) } else { SECTOR };
        next[start..end].copy_from_slice(&version.slot.bytes()[start..end]);
        changed = true;
    }
    if changed || was_allocated {
        *base.edit() = next;
    }
}

/// Replaces sectors of `bytes`, which start at a file position that is a multiple of the sector, by those of `old`
/// with even odds: what a reader sees of a write in flight.
pub(super) fn mix_sectors(bytes: &mut [u8], old: &[u8], rng: &mut Rng) {
    for (new, old) in bytes.chunks_mut(SECTOR).zip(old.chunks(SECTOR)) {
        if rng.odds(1, 2) {
            new[..old.len()].copy_from_slice(old);
        }
    }
}
