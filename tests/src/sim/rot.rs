//! Corruption at rest: targeted bit flips while the process is down.

use ringfence_engine::io::sim::{Rng, SimDisk};
use ringfence_engine::journal::{FileHeader, Frame, FrameHeader, RedoRecord};
use ringfence_engine::partition::snapshot::SnapshotHeader;

/// The target of a bit flip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rot {
    /// The newest snapshot of each shard.
    NewestSnapshot,
    /// The last frame of each shard's journal that holds a batch.
    LastFrame,
    /// The first 4,000 bytes of the first segment that is at least that long.
    Segment,
    /// One bit of one frame, or of the header of one journal file, that recovery may read.
    Journal,
}

impl Rot {
    /// Flips one bit of each target.
    pub(super) fn spoil(self, disk: &mut SimDisk, rng: &mut Rng) {
        let mut shards = shards_of(disk);
        if self == Rot::Journal {
            let one = rng.index(shards.len().max(1));
            shards = shards.get(one).cloned().into_iter().collect();
        }
        for dir in shards {
            let range = match self {
                Rot::NewestSnapshot => newest_snapshot(disk, &dir).map(|path| (path, 40, 60)),
                Rot::LastFrame => last_data_frame(disk, &dir),
                Rot::Segment => first_segment(disk, 4_000).map(|path| (path, 100, 4_000)),
                Rot::Journal => pick(disk, &dir, rng),
            };
            if let Some((path, from, to)) = range {
                let hit = disk.flip_bit(&path, rng.between(from, to - 1), rng.below(8) as u8);
                assert!(hit, "{path} has a byte between {from} and {to}");
            }
        }
    }
}

fn names(disk: &SimDisk, dir: &str) -> Vec<String> {
    let names = disk.names(dir).unwrap_or_default();
    names
        .into_iter()
        .map(|entry| format!("{dir}/{}", entry.name))
        .collect()
}

/// Returns the shards' journal directories, of the newest generation if a change of the shard count was interrupted.
fn shards_of(disk: &SimDisk) -> Vec<String> {
    let generation = names(disk, "journal").pop();
    generation.map_or(Vec::new(), |generation| names(disk, &generation))
}

/// Path, and the range of bytes to hit.
type ByteRange = (String, u64, u64);

fn newest_snapshot(disk: &SimDisk, dir: &str) -> Option<String> {
    let numbered = names(disk, dir).into_iter().filter_map(|path| {
        let bytes = disk.peek(&path)?;
        let header = SnapshotHeader::decode(&bytes, bytes.len() as u64).ok()?;
        Some((header.number, path))
    });
    numbered.max().map(|(_, path)| path)
}

fn first_segment(disk: &SimDisk, least: usize) -> Option<String> {
    let partitions = names(disk, "logs").into_iter();
    let mut files = partitions.flat_map(|dir| names(disk, &dir));
    files.find(|path| path.ends_with(".log") && disk.peek(path).is_some_and(|bytes| bytes.len() >= least))
}

/// Returns the file headers and frames of a journal by address, each with whether it holds a batch.
fn journal_ranges(disk: &SimDisk, dir: &str) -> Vec<(u64, ByteRange, bool)> {
    let mut ranges = Vec::new();
    for path in names(disk, dir) {
        let bytes = disk.peek(&path).unwrap_or_default();
        let Ok(file) = FileHeader::decode(&bytes) else {
            continue;
        };
        let (grain, len) = (u64::from(file.grain), bytes.len() as u64);
        ranges.push((file.first_lsn.0, (path.clone(), 0, 96), false));
        let mut pos = grain;
        while pos < len {
            let lsn = file.first_lsn.0 + pos - grain;
            let header = FrameHeader::decode(&bytes[pos as usize..], len - pos).ok();
            let Some(frame) = header.filter(|h| h.lsn.0 == lsn && h.incarnation == file.incarnation) else {
                break;
            };
            let end = pos + u64::from(frame.frame_len);
            let records = Frame::new(frame, &bytes[pos as usize..]).and_then(|frame| frame.records());
            let batch =
                |record: &RedoRecord| matches!(record, RedoRecord::Append { .. } | RedoRecord::Run { .. });
            let has_batch = records.is_ok_and(|records| records.iter().any(batch));
            ranges.push((lsn, (path.clone(), pos, end), has_batch));
            pos = end;
        }
    }
    ranges.sort_by_key(|(lsn, range, _)| (*lsn, range.1));
    ranges
}

fn last_data_frame(disk: &SimDisk, dir: &str) -> Option<ByteRange> {
    let frames = journal_ranges(disk, dir);
    let last = frames.into_iter().rev().find(|(_, _, has_batch)| *has_batch);
    last.map(|(_, range, _)| range)
}

fn pick(disk: &SimDisk, dir: &str, rng: &mut Rng) -> Option<ByteRange> {
    let ranges = journal_ranges(disk, dir);
    let recent = ranges.len().saturating_sub(40);
    let from = if rng.odds(1, 2) { recent } else { 0 };
    let ranges = &ranges[from..];
    (!ranges.is_empty()).then(|| rng.pick(ranges).1.clone())
}
