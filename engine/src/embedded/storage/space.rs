//! Gives journal files their space, zeroes them, and returns the space that is left over. It works on one file at a time.
//!
//! Invariant: a file is free only once its length and its name are durable.

use super::files::{Files, MIN_FILE_BYTES, RESERVE_BYTES, State, is_reserve};
use super::format::FileNo;
use super::io::{DIRECTORY, Io, Job};
use crate::canary::Canary;
use crate::error::FenceReason;
use crate::io::buf::AppendBuf;
use crate::io::{DiskError, DiskOp};
use crate::types::Now;

const RETRY_MS: u64 = 100;
/// Each write of zeros costs a commit of the file system, and a larger one would hold up frames for longer.
const ZERO_BYTES: u32 = 1 << 20;

#[derive(Debug, Clone, Copy)]
enum Step {
    /// A shorter file of `least` bytes would do.
    Allocate {
        len: u32,
        least: u32,
    },
    Sync {
        len: u32,
    },
    SyncName {
        len: u32,
    },
    /// The write that ends at `pos` is under way.
    Zero {
        pos: u32,
        end: u32,
    },
    /// With the allocation that is tried next.
    Release {
        retry: Option<(u32, u32)>,
    },
}

#[derive(Debug, Default)]
pub(super) struct Space {
    work: Option<(FileNo, Step)>,
    /// Why the last allocation has failed, and when the next may begin.
    failure: Option<(DiskError, u64)>,
    /// Sealed files whose ends have residue.
    to_zero: Vec<FileNo>,
    /// Zeros have found no space, as they can on a file system that copies on write.
    rests_until: u64,
}

impl Space {
    pub(super) fn is_idle(&self) -> bool {
        self.work.is_none()
    }

    /// Whether the last allocation has failed.
    pub(super) fn is_short(&self) -> bool {
        self.failure.is_some()
    }

    /// The error of an allocation that has just failed.
    pub(super) fn refusal(&self, now: Now) -> Option<DiskError> {
        let recent = self.failure.filter(|(_, until)| now.mono < *until);
        recent.map(|(error, _)| error)
    }

    pub(super) fn may_zero(&self, now: Now) -> bool {
        now.mono >= self.rests_until
    }

    /// Adds a file of `len` bytes, or at least of `least`.
    pub(super) fn allocate(&mut self, (len, least): (u32, u32), files: &mut Files, io: &mut Io) {
        let file = files.first_vacant();
        let (len, least) = if is_reserve(file) { (RESERVE_BYTES, RESERVE_BYTES) } else { (len, least) };
        self.begin(file, Step::Allocate { len, least }, files, io);
    }

    /// Zeroes the residue of a file that is free or sealed.
    pub(super) fn zero(&mut self, number: FileNo, files: &mut Files, io: &mut Io) {
        let file = files.get(number);
        if let (Some((_, end)), State::Free | State::Sealed) = (file.residue, file.state) {
            let (pos, end) = (file.used, end.min(file.len));
            self.continue_zeros(number, pos, end, files, io);
        }
    }

    /// Zeroes a free file that is blank, if there is one.
    pub(super) fn zero_blank(&mut self, files: &mut Files, io: &mut Io) {
        let blank = files
            .free_files()
            .find(|(file, _)| files.get(*file).is_blank && !is_reserve(*file));
        if let Some((file, len)) = blank.filter(|_| self.is_idle()) {
            self.continue_zeros(file, 0, len, files, io);
        }
    }

    pub(super) fn zero_later(&mut self, file: FileNo) {
        if !self.to_zero.contains(&file) {
            self.to_zero.push(file);
        }
    }

    /// Otherwise the ends of files, which frames skip, would keep deleted records however often the journal wraps.
    pub(super) fn zero_sealed(&mut self, files: &mut Files, io: &mut Io) {
        while self.is_idle()
            && let Some(file) = self.to_zero.pop()
        {
            if files.get(file).state == State::Sealed {
                self.zero(file, files, io);
            }
        }
    }

    pub(super) fn release(&mut self, file: FileNo, files: &mut Files, io: &mut Io) {
        self.begin(file, Step::Release { retry: None }, files, io);
    }

    fn begin(&mut self, number: FileNo, step: Step, files: &mut Files, io: &mut Io) {
        self.work = Some((number, step));
        files.hold(Some(number));
        match step {
            Step::Allocate { len, .. } => {
                let len = len.into();
                io.submit_to(number, Job::Space, |file| DiskOp::Allocate { file, pos: 0, len });
            }
            Step::Sync { .. } => io.submit_to(number, Job::Space, |file| DiskOp::Sync { file }),
            Step::SyncName { .. } => {
                let path = if Canary::NoDirectorySync.is_on() { "." } else { DIRECTORY }.to_owned();
                io.submit(Job::Space, DiskOp::SyncDir { path });
            }
            Step::Release { .. } => io.submit_to(number, Job::Space, |file| DiskOp::Resize { file, len: 0 }),
            Step::Zero { .. } => {}
        }
    }

    fn continue_zeros(&mut self, number: FileNo, pos: u32, end: u32, files: &mut Files, io: &mut Io) {
        if pos >= end {
            return files.update(number, |it| (it.residue, it.is_blank) = (None, false));
        }
        let len = ZERO_BYTES.min(end - pos);
        self.begin(number, Step::Zero { pos: pos + len, end }, files, io);
        io.submit_to(number, Job::Space, |file| DiskOp::Write {
            file,
            pos: pos.into(),
            bufs: vec![AppendBuf::zeros(len as usize)],
            sync: false,
        });
    }

    /// Continues with the next step. While a change waits for a file, nothing is zeroed.
    ///
    /// # Errors
    /// If a sync may have failed.
    pub(super) fn completed(
        &mut self,
        now: Now,
        (error, is_awaited): (Option<DiskError>, bool),
        files: &mut Files,
        io: &mut Io,
    ) -> Result<(), FenceReason> {
        let Some((file, step)) = self.work.take() else {
            return Ok(());
        };
        files.hold(None);
        match (step, error) {
            (Step::Allocate { len, .. }, None) => self.begin(file, Step::Sync { len }, files, io),
            (Step::Sync { len }, None) => self.begin(file, Step::SyncName { len }, files, io),
            (Step::SyncName { len }, None) => {
                self.failure = None;
                files.update(file, |it| {
                    (it.state, it.len, it.is_blank) = (State::Free, len, true);
                });
            }
            (Step::Zero { pos, end }, None) if pos >= end || !is_awaited => {
                self.continue_zeros(file, pos, end, files, io);
            }
            (Step::Zero { .. }, None) => {}
            // A failed allocation may have kept a part of the space.
            (Step::Allocate { len, least }, Some(DiskError::NoSpace)) => {
                let shorter = (len / 2).next_multiple_of(MIN_FILE_BYTES).max(least);
                let retry = (shorter < len).then_some((shorter, least));
                self.begin(file, Step::Release { retry }, files, io);
            }
            (Step::Release { retry }, _) => self.released(now, (file, retry), error, files, io),
            (Step::Allocate { .. }, Some(error))
            | (Step::SyncName { .. }, Some(error @ DiskError::TooManyFiles)) => {
                self.failure = Some((error, now.after_ms(RETRY_MS)));
            }
            (Step::Zero { .. }, Some(error)) if !error.may_be_failed_flush() => {
                self.rests_until = now.after_ms(10_000);
            }
            (Step::Zero { .. }, Some(_)) => return Err(FenceReason::JournalFailed),
            (Step::Sync { .. } | Step::SyncName { .. }, Some(_)) => return Err(FenceReason::SyncFailed),
        }
        Ok(())
    }

    fn released(
        &mut self,
        now: Now,
        (file, retry): (FileNo, Option<(u32, u32)>),
        error: Option<DiskError>,
        files: &mut Files,
        io: &mut Io,
    ) {
        match (files.get(file).state, retry, error) {
            (State::Vacant, Some((len, least)), _) => {
                self.begin(file, Step::Allocate { len, least }, files, io);
            }
            (State::Vacant, None, _) => self.failure = Some((DiskError::NoSpace, now.after_ms(RETRY_MS))),
            (_, _, None) => files.update(file, |it| *it = Default::default()),
            (_, _, Some(error)) => {
                tracing::warn!(%error, "cannot return the space of an unused journal file");
                self.rests_until = now.after_ms(10_000);
            }
        }
    }
}
