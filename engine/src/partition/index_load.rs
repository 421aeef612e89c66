//! The state of an index that is being loaded.

use crate::formats::index::{IndexBuilder, SegmentIndex, SegmentKey};
use crate::io::FileId;
use crate::partition::segment::IndexState;
use crate::types::Pos;

/// What a load waits for.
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
    /// Bytes of the segment from this block on.
    Walk {
        from: Pos,
    },
}

/// A load under way.
#[derive(Debug)]
pub struct Load {
    pub(crate) builder: IndexBuilder,
    pub(crate) step: Step,
    /// Bytes that the next read brings, and must bring at least.
    pub(crate) window: u64,
    pub(crate) needed: u64,
    /// The builder began with what the index file, or the index before a cut, said.
    pub(crate) from_file: bool,
    /// Bytes from here on were read, if any were.
    pub(crate) walked: Option<Pos>,
}

impl Load {
    /// End of the window that the next step of the walk looks at.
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
