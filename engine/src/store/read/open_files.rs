//! Limits the files of sealed segments that stay open for further reads.

use std::collections::VecDeque;

use crate::io::FileId;
use crate::partition::log::Log;
use crate::partition::segment::{FileState, SegmentState};
use crate::types::{LogNo, Offset};

/// Small in unit tests, so that they reach the limit.
pub(crate) const MAX_OPEN_SEALED: usize = if cfg!(test) { 3 } else { 256 };
/// The limit while descriptors are scarce.
pub(crate) const CROWDED_OPEN_SEALED: usize = MAX_OPEN_SEALED.div_ceil(16);

/// Sealed segments whose files are open, in the order of opening.
#[derive(Debug, Default)]
pub(crate) struct OpenFiles(VecDeque<(LogNo, Offset)>);

impl OpenFiles {
    pub(crate) fn note_opened(&mut self, no: LogNo, base: Offset) {
        self.0.push_back((no, base));
    }

    /// Returns the oldest files beyond the limit, which the caller must close.
    pub(crate) fn shrink_to(&mut self, limit: usize, logs: &mut [Option<Box<Log>>]) -> Vec<FileId> {
        let mut evicted = Vec::new();
        for _ in limit..self.0.len() {
            if let Some((no, base)) = self.0.pop_front()
                && let Some(segment) = logs[no.0 as usize].as_mut().and_then(|log| log.segment_mut(base))
                && matches!(segment.file, FileState::Open(_))
                && segment.state() == SegmentState::Sealed
            {
                if segment.readers > 0 || segment.is_loading() {
                    self.0.push_back((no, base));
                } else {
                    evicted.extend(segment.take_file());
                }
            }
        }
        evicted
    }

    pub(crate) fn note_closed(&mut self, no: LogNo, base: Offset) {
        self.0.retain(|open| *open != (no, base));
    }
}
