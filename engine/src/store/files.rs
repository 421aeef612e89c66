//! Issues the operations on a log's files: open, close, list and set aside.
//!
//! Nothing here resumes an append, a read or a command, so a caller's view of those stays valid. The store handles the
//! completions.

mod derived;

use crate::canary::Canary;
use crate::config::StoreConfig;
use crate::error::FenceReason;
use crate::io::{DiskOp, FileId};
use crate::maintenance::removal::{Removal, Rename, Waiter};
use crate::names::SegmentName;
use crate::partition::first_batches::read_front;
use crate::partition::log::{DirState, Listing, Log};
use crate::partition::segment::{FileState, NameState, Segment, SegmentState};
use crate::stats::StoreStats;
use crate::store::pending::Opened;
use crate::store::read::open_files::{CROWDED_OPEN_SEALED, MAX_OPEN_SEALED, OpenFiles};
use crate::store::small_files::SmallFiles;
use crate::store::{Ops, Outbox, Pending, Store, allocation, log_in};
use crate::types::{LogNo, Offset, Pos};

/// The part of a store that file operations may change.
pub(super) struct LogFiles<'a> {
    cfg: &'a StoreConfig,
    logs: &'a mut [Option<Box<Log>>],
    ops: &'a mut Ops,
    small: &'a mut SmallFiles,
    open_files: &'a mut OpenFiles,
    removal: &'a mut Removal,
    stats: &'a mut StoreStats,
}

impl Store {
    #[inline]
    pub(super) fn files(&mut self) -> LogFiles<'_> {
        LogFiles {
            cfg: &self.cfg,
            logs: &mut self.logs,
            ops: &mut self.ops,
            small: &mut self.small,
            open_files: &mut self.open_files,
            removal: &mut self.removal,
            stats: &mut self.stats,
        }
    }
}

impl LogFiles<'_> {
    fn log(&self, no: LogNo) -> Option<&Log> {
        self.logs.get(no.0 as usize)?.as_deref()
    }

    fn log_mut(&mut self, no: LogNo) -> Option<&mut Log> {
        log_in(self.logs, no)
    }

    pub(super) fn open_segment(&mut self, no: LogNo, base: Offset, create: bool, out: &mut Outbox) {
        let Some(log) = self.logs[no.0 as usize].as_deref_mut() else {
            return;
        };
        let file = self.ops.files.take();
        let op = self.ops.id(Pending::OpenSegment { log: no, base, file });
        let path = log.path(base, "log");
        out.ops
            .push((op, allocation::open(log, base, path, file, create)));
    }

    /// Reads the first `asked` bytes of a segment's file, which counts as being opened until they are judged.
    pub(super) fn identify(
        &mut self,
        log: LogNo,
        base: Offset,
        opened: Opened,
        asked: usize,
        out: &mut Outbox,
    ) {
        let op = self.ops.id(Pending::Identify {
            log,
            base,
            opened,
            asked,
        });
        out.ops.push((op, read_front(opened.file, asked)));
    }

    /// Opens the stand-in of an unsealed segment whose own file is missing or incomplete. Returns whether it may have one.
    pub(super) fn open_stand_in(&mut self, no: LogNo, base: Offset, out: &mut Outbox) -> bool {
        // The directory may be missing too, and must not be recreated.
        let Some(log) = log_in(self.logs, no).filter(|log| {
            log.segment(base)
                .is_some_and(|segment| segment.state() != SegmentState::Sealed)
                && log.dir != DirState::Making
                && log.fenced != Some(FenceReason::FilesMissing)
        }) else {
            return false;
        };
        let (file, path) = (self.ops.files.take(), log.stand_in_path(base));
        let op = self.ops.id(Pending::StandIn {
            log: no,
            base,
            file,
            is_open: false,
        });
        out.ops.push((op, allocation::open(log, base, path, file, true)));
        true
    }

    /// Removes the stand-in of an earlier run, unless the segment that was just opened uses it.
    pub(super) fn drop_spare_stand_in(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(log) = self.log_mut(no).filter(|log| log.spare_stand_ins.contains(&base)) else {
            return;
        };
        log.spare_stand_ins.retain(|other| *other != base);
        if !log.has_stand_in(base) {
            let path = log.stand_in_path(base);
            self.set_aside(no, path, false, None, out);
        }
    }

    /// Gives up the stand-in of an active segment that a truncation has emptied.
    pub(super) fn drop_empty_stand_in(&mut self, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log_mut(no).filter(|log| log.active().end() == Pos(0)) else {
            return;
        };
        let Some(path) = log.take_stand_in(log.active().base) else {
            return;
        };
        let active = log.active_mut();
        (active.allocated, active.name) = (Pos(0), NameState::Unsynced);
        if let Some(file) = active.take_file() {
            self.close_file(file, out);
        }
        self.set_aside(no, path, false, None, out);
    }

    pub(super) fn close_file(&mut self, file: FileId, out: &mut Outbox) {
        let op = self.ops.id(Pending::Close { file });
        out.ops.push((op, DiskOp::Close { file }));
    }

    /// Gives a sealing segment's file its exact length, if all of its bytes are written.
    pub(super) fn truncate_file(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        // Segments seal in order, so the unsealed ones are always a suffix of the log.
        let log = self.log_mut(no).filter(|log| log.first_unsealed() == Some(base));
        if let Some(segment) = log.and_then(|log| log.segment_mut(base))
            && segment.needs_final_truncation()
            && let FileState::Open(file) = segment.file
        {
            segment.cutting = true;
            let len = segment.end().0;
            let op = self.ops.id(Pending::TruncateFile { log: no, base });
            out.ops.push((op, DiskOp::Resize { file, len }));
        }
    }

    /// Whether most of the shard's descriptors are in use.
    pub(super) fn is_crowded(&self) -> bool {
        self.ops.files.in_use() >= self.cfg.open_files / 4 * 3
    }

    /// Registers a sealed segment's open file, and closes the oldest ones beyond the limit.
    pub(super) fn note_sealed_open(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        self.open_files.note_opened(no, base);
        let limit = if self.is_crowded() { CROWDED_OPEN_SEALED } else { MAX_OPEN_SEALED };
        self.close_sealed_beyond(limit, out);
    }

    /// Closes files that are only kept for further reads.
    pub(super) fn close_sealed_beyond(&mut self, limit: usize, out: &mut Outbox) {
        for file in self.open_files.shrink_to(limit, self.logs) {
            self.close_file(file, out);
        }
    }

    /// Closes a log's sealed files, and `with_unsealed` the others, because other logs need the descriptors.
    pub(super) fn close_segments(&mut self, no: LogNo, with_unsealed: bool, out: &mut Outbox) {
        let segments = self.log_mut(no).into_iter().flat_map(|log| &mut log.segments);
        let idle = segments.filter(|s| (with_unsealed || s.state() == SegmentState::Sealed) && s.is_idle());
        let files: Vec<FileId> = idle.filter_map(Segment::take_file).collect();
        for file in files {
            self.close_file(file, out);
        }
    }

    /// Returns whether the active segment's directory entry is durable, and starts to sync it if not.
    pub(super) fn has_durable_name(&mut self, no: LogNo, out: &mut Outbox) -> bool {
        if Canary::ExtentWithoutName.is_on() {
            return true;
        }
        let Some(log) = self.log_mut(no) else { return false };
        if log.active().name == NameState::Unsynced {
            let paths = ["logs".to_owned(), log.dir()];
            let active = log.active_mut();
            active.name = NameState::Syncing(paths.len() as u8);
            let base = active.base;
            for path in paths {
                let op = self.ops.id(Pending::SyncName { log: no, base });
                out.ops.push((op, DiskOp::SyncDir { path }));
            }
            return false;
        }
        log.active().name == NameState::Durable
    }

    /// Lists a partition's directory to discover the segments below the active one.
    pub(super) fn list_segments(&mut self, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        if log.listing != Listing::Unknown {
            return;
        }
        log.listing = Listing::Pending;
        log.relist = true;
        self.list_again(no, out);
    }

    /// Submits a deferred listing once no rename or undecided truncation is pending.
    pub(super) fn list_again(&mut self, no: LogNo, out: &mut Outbox) {
        let due = |log: &Log| log.relist && log.renaming == 0 && !log.is_truncation_pending();
        if self.log(no).is_some_and(due) {
            self.submit_listing(no, out);
        }
    }

    fn submit_listing(&mut self, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        log.relist = false;
        let path = log.dir();
        let op = self.ops.id(Pending::List { log: no });
        out.ops.push((op, DiskOp::List { path }));
    }

    /// Renames a file or directory to a unique `-delete` name.
    pub(super) fn set_aside(
        &mut self,
        no: LogNo,
        path: String,
        is_dir: bool,
        waiter: Option<Waiter>,
        out: &mut Outbox,
    ) {
        let Some(rename) = self.removal.begin_rename(path, is_dir, waiter, self.cfg.term) else {
            return;
        };
        if let Some(log) = self.log_mut(no) {
            log.renaming += 1;
            log.relist |= log.listing == Listing::Pending;
        }
        self.submit_rename(no, rename, out);
    }

    pub(super) fn submit_rename(&mut self, log: LogNo, rename: Rename, out: &mut Outbox) {
        let op = rename.op();
        out.ops.push((self.ops.id(Pending::SetAside { log, rename }), op));
    }

    /// Sets a segment's files aside. Its producer snapshot stays if another segment takes over its base.
    pub(super) fn rename_segment(
        &mut self,
        no: LogNo,
        name: SegmentName,
        with_producers: bool,
        out: &mut Outbox,
    ) {
        self.stats.segments_removed += 1;
        let Some(log) = self.log_mut(no) else {
            return;
        };
        let stand_in = log.take_stand_in(name.base());
        let producers = with_producers.then(|| log.path(name.base(), "producers"));
        for path in [log.path_of(name, "log"), log.path_of(name, "index")]
            .into_iter()
            .chain(producers)
            .chain(stand_in)
        {
            self.set_aside(no, path, false, None, out);
        }
    }

    /// Removes the inputs of a swap that a listing found beside its output. Syncs the directory first, because the
    /// output's name may not be durable yet.
    pub(super) fn retire_superseded(&mut self, no: LogNo, paths: Vec<String>, out: &mut Outbox) {
        let Some(log) = self.log_mut(no).filter(|_| !paths.is_empty()) else {
            return;
        };
        log.renaming += 1;
        let sync = DiskOp::SyncDir { path: log.dir() };
        out.ops
            .push((self.ops.id(Pending::Superseded { log: no, paths }), sync));
    }
}
