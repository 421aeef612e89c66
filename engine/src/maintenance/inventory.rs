//! Looks for missing and leftover files after a start. It runs in the background with one operation in flight, so that the
//! time to restart does not depend on the number of segments.
//!
//! It lists each partition's directory, and reads the last index block of each sealed segment, which gives the next
//! segment's base. It records no damage itself: it has the store open or load a suspicious segment as for a read, which
//! does.

use std::collections::VecDeque;

use crate::formats::index::{SegmentKey, decode_seal};
use crate::io::{DirEntry, DiskError, DiskOp, Done, FileClass, FileId, FileIds, OpenHow};
use crate::limits::BLOCK;
use crate::names::{DIVERGED, SegmentName, deleted_from};
use crate::partition::log::{Listing, Log, LogState};
use crate::partition::segment::{FileState, IndexState, Segment, SegmentState};
use crate::partition::task::{Purpose, Task};
use crate::types::LogNo;
use crate::types::{Offset, Pos};

/// The next step for the partition at the front of the queue.
#[derive(Debug, Clone, Copy, Default)]
enum Step {
    #[default]
    List,
    /// Compare the listing with the segments that recovery knows.
    Listed,
    /// Have the store discover the older segments.
    Discover,
    /// Check the first sealed segment at or above this offset.
    Next(Offset),
    Opened {
        base: Offset,
        file: FileId,
    },
    Read {
        base: Offset,
        file: FileId,
        block: usize,
    },
    /// The store examines this segment.
    Examining(Offset),
}

/// The partitions whose files are still to be checked.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    is_enabled: bool,
    queue: VecDeque<LogNo>,
    step: Step,
    in_flight: bool,
    /// The result of the last operation, until the partition is idle enough to act on it.
    result: Option<Result<Done, DiskError>>,
}

impl Inventory {
    pub(crate) fn enable(&mut self) {
        self.is_enabled = true;
    }

    /// Queues a partition when it is first served, if it may have files.
    pub(crate) fn add(&mut self, no: LogNo, log: &Log) {
        if self.is_enabled && (log.expects_dir || log.listing == Listing::Unknown) {
            self.queue.push_back(no);
        }
    }

    pub(crate) fn completed(&mut self, result: Result<Done, DiskError>) {
        self.in_flight = false;
        self.result = Some(result);
    }

    /// Takes one step, or returns `None` while waiting. Every wait ends with a completion, so no timer is needed.
    pub(crate) fn advance(
        &mut self,
        logs: &[Option<Box<Log>>],
        files: &mut FileIds,
    ) -> Option<(LogNo, Vec<Task>)> {
        let no = *self.queue.front().filter(|_| !self.in_flight)?;
        let tasks = match logs[no.0 as usize].as_deref() {
            None => self.leave(files),
            Some(log) if self.must_wait(log) => return None,
            Some(log) => self.check(log, files),
        };
        self.in_flight = matches!(tasks[..], [Task::Disk(..)]);
        Some((no, tasks))
    }

    fn must_wait(&self, log: &Log) -> bool {
        let is_loading = |base| log.segment(base).is_some_and(Segment::is_loading);
        log.state != LogState::Open
            || log.renaming > 0
            || log.listing == Listing::Pending
            || matches!(self.step, Step::Examining(base) if is_loading(base))
    }

    fn check(&mut self, log: &Log, files: &mut FileIds) -> Vec<Task> {
        let (step, tasks) = match (self.step, self.result.take()) {
            (Step::List, _) => (
                Step::Listed,
                vec![Task::Disk(Purpose::Inventory, DiskOp::List { path: log.dir() })],
            ),
            (Step::Listed, listing) => (Step::Discover, compare(log, listing)),
            (Step::Discover, _) if log.oldest < log.segments[0].base => {
                (Step::Next(Offset(0)), vec![Task::ListSegments])
            }
            (Step::Discover, _) => (Step::Next(Offset(0)), Vec::new()),
            (Step::Next(from), _) => match next_unchecked(log, from) {
                Some(base) => open_index(log, base, files.take()),
                None => return self.leave(files),
            },
            (Step::Opened { base, file }, Some(Ok(Done::Opened { len }))) => read_seal(base, file, len),
            (Step::Opened { base, file }, _) => {
                files.release(file);
                (Step::Examining(base), vec![Task::LoadIndex(base)])
            }
            (Step::Read { base, file, block }, Some(Ok(Done::Read(bytes))))
                if is_whole(log, base, block, &bytes) =>
            {
                (Step::Next(base.plus(1)), vec![Task::Close(file)])
            }
            (Step::Read { base, file, .. }, _) => (
                Step::Examining(base),
                vec![Task::Close(file), Task::LoadIndex(base)],
            ),
            (Step::Examining(base), _) => (Step::Next(base.plus(1)), Vec::new()),
        };
        self.step = step;
        tasks
    }

    /// Finishes with a partition that is checked or deleted.
    fn leave(&mut self, files: &mut FileIds) -> Vec<Task> {
        self.queue.pop_front();
        match (std::mem::take(&mut self.step), self.result.take()) {
            (Step::Opened { file, .. }, Some(Err(_))) => files.release(file),
            (Step::Opened { file, .. } | Step::Read { file, .. }, _) => return vec![Task::Close(file)],
            _ => {}
        }
        Vec::new()
    }
}

/// Returns tasks that open the files missing from `listing`, so that the store records the damage, and one that removes
/// what a crash left behind. An idle partition would keep such files, because nothing else lists it.
fn compare(log: &Log, listing: Option<Result<Done, DiskError>>) -> Vec<Task> {
    let entries = match listing.filter(|_| log.fenced.is_none()) {
        Some(Ok(Done::Listed(entries))) => entries,
        Some(Err(DiskError::NotFound)) if log.expects_dir => return vec![Task::OpenDirectory],
        _ => return Vec::new(),
    };
    let listed: Vec<Offset> = entries
        .iter()
        .filter_map(|entry| SegmentName::parse(&entry.name, "log").map(SegmentName::base))
        .collect();
    let is_leftover = |entry: &DirEntry| log.is_leftover(&entry.name) || deleted_from(&entry.name).is_some();
    let diverged = entries
        .iter()
        .filter_map(|entry| SegmentName::parse(&entry.name, DIVERGED));
    log.segments
        .iter()
        .filter(|segment| segment.written > Pos(0) && segment.file == FileState::Closed)
        .filter(|segment| listed.binary_search(&segment.base).is_err())
        .map(|segment| Task::OpenSegment(segment.base))
        .chain(entries.iter().any(is_leftover).then_some(Task::ListSegments))
        .chain(diverged.map(Task::NoteDiverged))
        .collect()
}

/// Finds the next sealed segment to check. One whose index is loaded was checked by that load.
fn next_unchecked(log: &Log, from: Offset) -> Option<Offset> {
    let first = log.segments.partition_point(|segment| segment.base < from);
    log.segments
        .range(first..)
        .take_while(|segment| segment.state() == SegmentState::Sealed)
        .find(|segment| segment.next > log.log_start && matches!(segment.index, IndexState::Unloaded))
        .map(|segment| segment.base)
}

fn open_index(log: &Log, base: Offset, file: FileId) -> (Step, Vec<Task>) {
    let how = OpenHow {
        class: FileClass::Index,
        create: false,
        write: false,
    };
    let path = log.path(base, "index");
    (
        Step::Opened { base, file },
        vec![Task::Disk(Purpose::Inventory, DiskOp::Open { file, path, how })],
    )
}

fn read_seal(base: Offset, file: FileId, index_len: u64) -> (Step, Vec<Task>) {
    let block = (index_len as usize / BLOCK).saturating_sub(1);
    let read = DiskOp::Read {
        file,
        pos: (block * BLOCK) as u64,
        len: BLOCK,
    };
    (
        Step::Read { base, file, block },
        vec![Task::Disk(Purpose::Inventory, read)],
    )
}

/// Whether the seal in `bytes` agrees with the length of the segment and with the base of the next one.
fn is_whole(log: &Log, base: Offset, block: usize, bytes: &[u8]) -> bool {
    let key = SegmentKey {
        partition: log.id,
        base,
    };
    decode_seal(key, block, bytes)
        .zip(log.segment(base))
        .is_some_and(|(seal, segment)| (seal.end, seal.next) == (segment.end(), segment.next))
}
