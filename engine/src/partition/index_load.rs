//! The state of an index that is being loaded.

use crate::formats::index::{IndexBuilder, SegmentIndex, SegmentKey};
use crate::io::FileId;
use crate::partition::segment::IndexState;
use crate::types::Pos;

/// The operation that an index load is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Open {
        file: FileId,
    },
    Read {
        file: FileId,
    },
    /// The segment's file is being opened.
    Segment,
    /// The segment is being read from this block on, to index its batches.
    Walk {
        from: Pos,
    },
}

/// An index load in progress.
#[derive(Debug)]
pub struct Load {
    pub(crate) builder: IndexBuilder,
    pub(crate) step: Step,
    /// The preferred and the minimum size of the next read, in bytes.
    pub(crate) window: u64,
    pub(crate) needed: u64,
    /// The builder started from the index file, or from the index as it was before a truncation.
    pub(crate) from_file: bool,
    /// The position from which the segment was scanned, if it was.
    pub(crate) walked: Option<Pos>,
}

impl Load {
    /// End of the byte range that the next step of the scan covers.
    pub(crate) fn window_end(&self, end: Pos) -> Pos {
        self.builder.end().plus(self.window.max(self.needed)).min(end)
    }
}

/// The largest timestamp of a segment whose index is loaded.
#[must_use]
pub fn newest_time(index: &IndexState) -> Option<i64> {
    match index {
        IndexState::Ready(builder) => Some(builder.max_timestamp()),
        IndexState::Unloaded | IndexState::Loading(_) => None,
    }
}

/// An empty index for a new segment.
#[must_use]
pub fn empty_index(key: SegmentKey) -> IndexState {
    IndexState::Ready(IndexBuilder::resume(SegmentIndex::new(key)))
}
