//! Finds the records that `--records` leaves out, because they have not reached their segments yet.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use ringfence_engine::names::{JOURNAL, LOGS};

use super::{Discarded, Kind, collect};

/// Where the batches of each dumped segment ended, unless they ended in damage.
#[derive(Debug, Default)]
pub(super) struct SegmentEnds(BTreeMap<PathBuf, u64>);

impl SegmentEnds {
    pub(super) fn insert(&mut self, segment: &Path, end: u64) {
        self.0
            .insert(std::path::absolute(segment).unwrap_or_default(), end);
    }

    /// The offsets that are missing after the dump of `named`, with the directories of their partitions.
    pub(super) fn left_out(&self, named: &Path, journal: &mut Discarded) -> Vec<(PathBuf, Range<u64>)> {
        let named = std::path::absolute(named).unwrap_or_default();
        let mut data_dirs = Vec::from_iter(self.0.keys().filter_map(|path| path.ancestors().nth(3)));
        data_dirs.extend(named.ancestors().take(3));
        data_dirs.sort();
        data_dirs.dedup();
        let mut found = Vec::new();
        for data_dir in data_dirs.into_iter().filter(|dir| dir.join(JOURNAL).is_dir()) {
            for (id, held) in journal.held(data_dir) {
                let dir = data_dir.join(LOGS).join(id.dir_name());
                if dir.starts_with(&named) || named.starts_with(&dir) {
                    let gaps = self.gaps(&dir, dir.starts_with(&named)).into_iter();
                    let gaps = gaps.map(|gap| gap.start.max(held.start)..gap.end.min(held.end));
                    found.extend(gaps.filter(|gap| !gap.is_empty()).map(|gap| (dir.clone(), gap)));
                }
            }
        }
        found
    }

    /// The offsets from the end of each dumped segment to the next file and, with `is_whole`, those before the first file.
    fn gaps(&self, dir: &Path, is_whole: bool) -> Vec<Range<u64>> {
        let (mut gaps, mut from) = (Vec::new(), is_whole.then_some(0));
        for (path, kind) in collect(dir).unwrap_or_default() {
            if let Kind::Segment(base) = kind {
                gaps.extend(from.map(|from| from..base.0));
                from = self.0.get(&path).copied();
            }
        }
        gaps.extend(from.map(|from| from..u64::MAX));
        gaps
    }
}
