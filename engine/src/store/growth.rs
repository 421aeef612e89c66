//! Grows a library's journal, so that a new engine is cheap. Its files have their full length from the start, but end in a hole.
//!
//! Invariant: a range is allocated and zeroed in every file before a file's header allows frames in it.

use crate::io::buf::AppendBuf;
use crate::io::{DiskError, DiskOp};
use crate::journal::commit::Commit;
use crate::types::Now;

/// Each step multiplies the size by this.
const FACTOR: u64 = 4;
const RETRY_MS: u64 = 100;
const MAX_WRITE_BYTES: u64 = 1 << 20;

#[derive(Debug, Clone, Copy)]
struct Step {
    /// The usable bytes of each file afterwards.
    to: u64,
    file: usize,
    /// How far that file has been zeroed; `None` until it is allocated.
    zeroed: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Growth {
    /// The largest change that has waited for a frame of its size.
    wanted_bytes: usize,
    /// The journal's volume at the last step.
    last_volume: u64,
    step: Option<Step>,
    is_in_flight: bool,
    /// The last failure, and when to try again.
    failure: Option<(DiskError, u64)>,
}

impl Growth {
    /// Returns whether a frame can hold a change of `bytes`. If not, the journal grows.
    ///
    /// # Errors
    /// What has just kept it from growing.
    #[inline]
    pub(super) fn fits(&mut self, now: Now, commit: &Commit, bytes: usize) -> Result<bool, DiskError> {
        if commit.is_grown() || commit.usable_bytes_for(bytes, commit.usable_bytes()) == commit.usable_bytes()
        {
            return Ok(true);
        }
        if let Some(error) = self.recent_failure(now) {
            return Err(error);
        }
        self.wanted_bytes = self.wanted_bytes.max(bytes);
        Ok(false)
    }

    fn recent_failure(&self, now: Now) -> Option<DiskError> {
        self.failure
            .filter(|(_, until)| now.mono < *until)
            .map(|(error, _)| error)
    }

    pub(super) fn is_idle(&self) -> bool {
        !self.is_in_flight
    }

    /// The next operation. [`Growth::completed`] follows.
    pub(super) fn poll(&mut self, now: Now, commit: &Commit, piece: u64) -> Option<DiskOp> {
        if self.is_in_flight || self.recent_failure(now).is_some() {
            return None;
        }
        self.step = self.step.or_else(|| self.begin(commit));
        let step = self.step.as_mut()?;
        let file = commit.file(step.file)?;
        let pos = step.zeroed.unwrap_or(commit.usable_bytes());
        self.is_in_flight = true;
        let Some(zeroed) = &mut step.zeroed else {
            step.zeroed = Some(pos);
            let len = step.to - pos;
            return Some(DiskOp::Allocate { file, pos, len });
        };
        let piece = piece.min(MAX_WRITE_BYTES).next_multiple_of(commit.grain() as u64);
        *zeroed = step.to.min(pos + piece);
        Some(DiskOp::Write {
            file,
            pos,
            bufs: vec![AppendBuf::zeros((*zeroed - pos) as usize)],
            sync: false,
        })
    }

    /// A journal grows before its small size would force a checkpoint.
    fn begin(&self, commit: &Commit) -> Option<Step> {
        let usable = commit.usable_bytes();
        let is_busy = commit.volume() - self.last_volume >= usable;
        let to = commit.usable_bytes_for(self.wanted_bytes, if is_busy { FACTOR * usable } else { usable });
        (to > usable).then_some(Step {
            to,
            file: 0,
            zeroed: None,
        })
    }

    pub(super) fn completed(&mut self, now: Now, error: Option<DiskError>, commit: &mut Commit) {
        self.is_in_flight = false;
        let Some(step) = &mut self.step else { return };
        if let Some(error) = error {
            (self.step, self.wanted_bytes) = (None, 0);
            self.failure = Some((error, now.after_ms(RETRY_MS)));
        } else if step.zeroed == Some(step.to) {
            (step.file, step.zeroed) = (step.file + 1, None);
            if commit.file(step.file).is_none() {
                commit.grow(step.to);
                (self.step, self.last_volume) = (None, commit.volume());
            }
        }
    }
}
