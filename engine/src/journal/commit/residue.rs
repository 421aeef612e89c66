//! Which bytes of the journal's files are left over from frames that recovery no longer reads.

use std::ops::Range;

use super::{Commit, RingFile, RingState};
use crate::canary::Canary;
use crate::io::FileId;
use crate::types::Lsn;

/// What a file holds, including the remains of its earlier uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Content {
    /// The LSN of the oldest bytes; `None` if there are none.
    oldest: Option<Lsn>,
    /// Only zeros follow. It does not count the frames of the current file.
    end: u64,
    /// A write of zeros is in flight, so the file cannot be reused.
    is_erasing: bool,
}

impl Content {
    pub(crate) const ZEROS: Content = Content {
        oldest: None,
        end: 0,
        is_erasing: false,
    };

    /// A file that an earlier process has used.
    pub(crate) fn unknown(file_bytes: u64) -> Content {
        Content {
            oldest: Some(Lsn(0)),
            end: file_bytes,
            is_erasing: false,
        }
    }

    fn is_older(self, lsn: Lsn) -> bool {
        self.oldest.is_some_and(|oldest| oldest < lsn)
    }
}

/// Bytes of a file that may be zeroed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Residue {
    file: usize,
    pub(crate) bytes: Range<u64>,
}

impl Commit {
    /// Reusing the file with the oldest bytes overwrites all that were ever used in turn, and leaves the others untouched.
    pub(super) fn oldest_free_file(&self) -> Option<usize> {
        let is_free = |file: &RingFile| file.state == RingState::Free && !file.content.is_erasing;
        let free = self.files.iter().enumerate().filter(|(_, file)| is_free(file));
        let oldest = free.min_by_key(|(_, file)| file.content.oldest.unwrap_or(Lsn(u64::MAX)));
        oldest.map(|(index, _)| index)
    }

    /// The current file has got its end, and `next` is about to begin at `first`.
    pub(super) fn note_roll(&mut self, next: usize, first: Lsn) {
        self.files[next].content.oldest.get_or_insert(first);
        self.forget_overwritten(self.current);
    }

    /// The position after the frames that recovery may read in a file other than the current one.
    fn needed_end(&self, file: &RingFile) -> u64 {
        match file.state {
            RingState::Free => 0,
            RingState::Used { first, end } => self.grain as u64 + (end.0 - first.0),
        }
    }

    fn forget_overwritten(&mut self, index: usize) {
        let end = self.needed_end(&self.files[index]);
        let RingFile { state, content, .. } = &mut self.files[index];
        if content.end <= end {
            content.end = end;
            content.oldest = match *state {
                RingState::Free => None,
                RingState::Used { first, .. } => Some(first),
            };
        }
    }

    pub(crate) fn has_bytes_below(&self, lsn: Lsn) -> bool {
        self.files.iter().any(|file| file.content.is_older(lsn))
    }

    pub(crate) fn current_has_bytes_below(&self, lsn: Lsn) -> bool {
        self.files[self.current].content.is_older(lsn)
    }

    /// Bytes from below `lsn` that can be zeroed now: those beyond the frames of a newer file, and `with_free` whole files.
    pub(crate) fn erasable(&self, lsn: Lsn, with_free: bool) -> Option<Residue> {
        let others = self.files.iter().enumerate();
        let mut old = others.filter(|(index, file)| *index != self.current && file.content.is_older(lsn));
        old.find_map(|(index, file)| {
            let from = match file.state {
                RingState::Free => with_free.then_some(0),
                RingState::Used { .. } if Canary::ErasesUsedJournalFile.is_on() => Some(0),
                RingState::Used { first, .. } => (first >= lsn).then(|| self.needed_end(file)),
            };
            let bytes = from?..file.content.end;
            (!bytes.is_empty()).then_some(Residue { file: index, bytes })
        })
    }

    /// Returns the last piece of `residue`, of about `most` bytes. The header is a piece of its own, so that it outlasts the rest.
    pub(crate) fn begin_erasing(&mut self, residue: Residue, most: u64) -> (FileId, Residue) {
        let (Range { start, end }, grain) = (residue.bytes, self.grain as u64);
        let least = if end > grain { start.max(grain) } else { start };
        let bytes = end.saturating_sub(most.next_multiple_of(grain)).max(least)..end;
        let file = &mut self.files[residue.file];
        file.content.is_erasing = true;
        (file.file, Residue { bytes, ..residue })
    }

    pub(crate) fn end_erasing(&mut self, piece: &Residue, is_written: bool) {
        self.stalled = false;
        self.files[piece.file].content.is_erasing = false;
        if is_written {
            self.files[piece.file].content.end = piece.bytes.start;
            self.forget_overwritten(piece.file);
        }
    }

    /// The rest of the file is lost until it is recycled, and appends must not run out of room for that.
    pub(super) fn can_leave_file(&self) -> bool {
        self.data_room() > self.file_capacity() + self.max_frame_bytes as u64
    }

    /// Has the next frame begin a new file, and issues one if there is none. Returns whether there is room for that.
    pub(crate) fn leave_file(&mut self) -> bool {
        self.leaves_file = self.can_leave_file();
        self.leaves_file
    }
}
