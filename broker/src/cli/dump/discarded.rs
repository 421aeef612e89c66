//! Offsets that the broker no longer serves, because they were deleted or given up. Bad bytes there do not count as
//! damage. The same pass over the journal finds the offsets that it holds.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::path::{Path, PathBuf};

use ringfence_engine::journal::RedoRecord;
use ringfence_engine::types::PartitionId;

use super::{Kind, collect, journal, small};

/// Read from the checkpoints and journals of a data directory when it is first needed.
#[derive(Debug, Default)]
pub(super) struct Discarded {
    data_dir: PathBuf,
    ranges: HashMap<PartitionId, Vec<Range<u64>>>,
    held: BTreeMap<PartitionId, Range<u64>>,
}

impl Discarded {
    /// The discarded ranges of a partition, sorted and merged.
    pub(super) fn of(&mut self, data_dir: &Path, partition: PartitionId) -> Ranges {
        if self.data_dir != data_dir {
            self.load(data_dir);
        }
        let mut ranges = self.ranges.get(&partition).cloned().unwrap_or_default();
        ranges.retain(|range| !range.is_empty());
        ranges.sort_by_key(|range| range.start);
        ranges.dedup_by(|next, last| {
            let touches = next.start <= last.end;
            if touches {
                last.end = last.end.max(next.end);
            }
            touches
        });
        Ranges(ranges)
    }

    /// The same for the partition that a segment file belongs to.
    pub(super) fn of_segment(&mut self, path: &Path) -> Ranges {
        let path = std::path::absolute(path).unwrap_or_default();
        match (path.ancestors().nth(3), super::partition_of(&path)) {
            (Some(data_dir), Some(partition)) => self.of(data_dir, partition),
            _ => Ranges(Vec::new()),
        }
    }

    /// Whether a journal tells what is discarded of this segment's partition. None does for a copy of its directory.
    pub(super) fn knows_segment(&mut self, path: &Path) -> bool {
        self.of_segment(path);
        super::partition_of(path).is_some_and(|partition| self.held.contains_key(&partition))
            && std::path::absolute(path).is_ok_and(|path| path.starts_with(&self.data_dir))
    }

    /// For each partition, the last offsets, whose records may not be in their segments yet.
    pub(super) fn held(&mut self, data_dir: &Path) -> BTreeMap<PartitionId, Range<u64>> {
        if self.data_dir != data_dir {
            self.load(data_dir);
        }
        self.held.clone()
    }

    /// An unreadable file contributes no ranges; its own check reports it.
    fn load(&mut self, data_dir: &Path) {
        self.data_dir = data_dir.to_owned();
        self.ranges.clear();
        self.held.clear();
        let files = collect(&data_dir.join("journal")).unwrap_or_default();
        for shard in files.chunk_by(|a, b| a.0.parent() == b.0.parent()) {
            let of_kind = |kind| {
                shard
                    .iter()
                    .filter(move |file| file.1 == kind)
                    .map(|file| file.0.as_path())
            };
            let mut applied = HashMap::new();
            let snapshots = of_kind(Kind::Snapshot).filter_map(small::good_snapshot);
            let (header, entries) = snapshots.max_by_key(|(header, _)| header.number).unzip();
            for entry in entries.into_iter().flatten() {
                if let (Some(first), Some(last)) = (entry.segments.first(), entry.segments.last()) {
                    self.held
                        .insert(entry.id, first.base.max(entry.log_start).0..last.next.0);
                }
                let given_up = entry.given_up.into_iter().map(|range| range.offsets);
                self.ranges
                    .insert(entry.id, given_up.chain(Some(0..entry.log_start.0)).collect());
                applied.insert(entry.id, entry.applied);
            }
            let mut changes: Vec<_> = of_kind(Kind::Journal)
                .flat_map(|path| journal::changes(path).unwrap_or_default())
                .collect();
            changes.sort_by_key(|(lsn, _)| *lsn);
            for (lsn, record) in changes {
                if let Some(partition) = record.partition()
                    && Some(lsn)
                        >= applied
                            .get(&partition)
                            .copied()
                            .or(header.map(|header| header.lsn))
                {
                    apply(self.ranges.entry(partition).or_default(), &record);
                    follow(self.held.entry(partition).or_default(), &record);
                }
            }
        }
    }
}

fn follow(held: &mut Range<u64>, record: &RedoRecord) {
    match record {
        RedoRecord::Append { batch } => held.end = batch.next.0,
        RedoRecord::Run { run } => held.end = run.offsets().end.0,
        RedoRecord::LogStart { offset, .. } => held.start = held.start.max(offset.0),
        RedoRecord::Truncate { offset, .. } => *held = held.start.min(offset.0)..offset.0,
        RedoRecord::StartAt { offset, .. } => *held = offset.0..offset.0,
        RedoRecord::Drop { .. } => *held = 0..0,
        _ => {}
    }
}

fn apply(ranges: &mut Vec<Range<u64>>, record: &RedoRecord) {
    match record {
        RedoRecord::GiveUp { from, to, .. } => ranges.push(from.0..to.0),
        RedoRecord::LogStart { offset, .. } => ranges.push(0..offset.0),
        RedoRecord::Drop { .. } => ranges.push(0..u64::MAX),
        RedoRecord::StartAt { offset, .. } => {
            ranges.clear();
            ranges.push(0..offset.0);
        }
        // The log is rewritten from this offset on.
        RedoRecord::Truncate { offset, .. } | RedoRecord::EpochStart { start: offset, .. } => {
            ranges
                .iter_mut()
                .for_each(|range| range.end = range.end.min(offset.0));
        }
        _ => {}
    }
}

#[derive(Debug)]
pub(super) struct Ranges(Vec<Range<u64>>);

impl Ranges {
    /// The end of the range that holds `offset`.
    pub(super) fn end_of(&self, offset: u64) -> Option<u64> {
        self.0
            .iter()
            .find(|range| range.contains(&offset))
            .map(|range| range.end)
    }

    pub(super) fn covers(&self, offsets: Range<u64>) -> bool {
        self.end_of(offsets.start).is_some_and(|end| offsets.end <= end)
    }

    pub(super) fn overlaps(&self, offsets: Range<u64>) -> bool {
        self.0
            .iter()
            .any(|range| range.start < offsets.end && offsets.start < range.end)
    }
}
