//! Finds the records that `--records` leaves out, because they have not reached their segments yet.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use ringfence_engine::names::{JOURNAL, LOGS};

use super::{Discarded, Kind, collect};

/// Where the batches of each listed segment ended; `None` if they ended in damage.
#[derive(Debug, Default)]
pub(super) struct SegmentEnds(BTreeMap<PathBuf, Option<u64>>);

impl SegmentEnds {
    pub(super) fn insert(&mut self, segment: &Path, end: Option<u64>) {
        self.0
            .insert(std::path::absolute(segment).unwrap_or_default(), end);
    }

    /// The offsets that are missing after the dump of `named`, with the directories of their partitions.
    pub(super) fn left_out(&self, named: &Path, journal: &mut Discarded) -> Vec<(PathBuf, Range<u64>)> {
        let named = std::path::absolute(named).unwrap_or_default();
        let mut data_dirs: Vec<_> = self.0.keys().filter_map(|path| path.ancestors().nth(3)).collect();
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
            let end = self.0.get(&path);
            // A running broker may have created the file after the dump listed the directory.
            let is_new = is_whole && end.is_none();
            if let Kind::Segment(base) = kind
                && !is_new
            {
                gaps.extend(from.map(|from| from..base.0));
                from = end.copied().flatten();
            }
        }
        gaps.extend(from.map(|from| from..u64::MAX));
        gaps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_that_is_created_during_the_dump_is_left_out() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = [0, 7].map(|base| dir.path().join(format!("{base:020}.log")));
        for path in [&first, &second] {
            std::fs::write(path, b"").unwrap();
        }
        let mut ends = SegmentEnds::default();
        assert_eq!(ends.gaps(dir.path(), true).pop(), Some(0..u64::MAX));
        ends.insert(&first, Some(5));
        assert_eq!(ends.gaps(dir.path(), true), [0..0, 5..u64::MAX]);
        ends.insert(&second, None);
        assert_eq!(ends.gaps(dir.path(), true), [0..0, 5..7]);
    }
}
