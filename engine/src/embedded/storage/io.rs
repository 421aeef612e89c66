//! Numbers the disk operations, and opens the journal files that they need, within the limit of descriptors.

use std::collections::{BTreeMap, VecDeque};

use foldhash::HashMap;

use super::format::FileNo;
use super::journal::Seq;
use super::reader::LoadId;
use crate::io::{Completion, DiskError, DiskOp, Done, FileClass, FileId, OpId, OpenHow};
use crate::names::SNAPSHOT_FILES;

/// The directory of the journal files and the snapshots. Earlier releases count theirs from 1.
pub(super) const DIRECTORY: &str = "journal/0";

pub(crate) fn path_of(file: FileNo) -> String {
    format!("{DIRECTORY}/{:06}", file.0)
}

/// The snapshots have the lower ones.
pub(super) fn id_of(file: FileNo) -> FileId {
    FileId(file.0 + SNAPSHOT_FILES.len() as u32)
}

pub(super) fn open(file: FileNo, create: bool) -> DiskOp {
    let (class, write) = (FileClass::Journal, true);
    DiskOp::Open {
        file: id_of(file),
        path: path_of(file),
        how: OpenHow { class, create, write },
    }
}

/// Who waits for an operation.
#[derive(Debug, Clone, Copy)]
pub(super) enum Job {
    Frame(Seq),
    Space,
    Checkpoint,
    Cleaner,
    Load(LoadId),
}

#[derive(Debug, Clone, Copy)]
enum Purpose {
    Open(FileNo),
    Close(FileNo),
    Job(Job, Option<FileNo>),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Closed,
    Opening,
    Open,
    Closing,
}

#[derive(Debug, Default)]
struct Descriptor {
    state: State,
    waiting: Vec<(Job, DiskOp)>,
    in_flight: usize,
    /// The number of its last operation.
    used_at: u64,
}

#[derive(Debug, Default)]
pub(super) struct Io {
    last_op: u64,
    purposes: HashMap<OpId, Purpose>,
    ops: Vec<(OpId, DiskOp)>,
    results: VecDeque<(Job, Result<Done, DiskError>)>,
    descriptors: BTreeMap<FileNo, Descriptor>,
    /// Closed files that have operations.
    to_open: VecDeque<FileNo>,
    open_files: usize,
    closing: usize,
    limit: usize,
    /// The process has run out of descriptors, so one of ours goes first.
    lacks_descriptor: bool,
    read_bytes: u64,
    written_bytes: u64,
}

impl Io {
    pub(super) fn new(limit: usize) -> Io {
        Io {
            limit,
            ..Io::default()
        }
    }

    pub(super) fn open_files(&self) -> usize {
        self.open_files + SNAPSHOT_FILES.len()
    }

    pub(super) fn open_file_ids(&self) -> impl Iterator<Item = FileId> {
        let open = self.descriptors.iter().filter(|(_, it)| it.state == State::Open);
        open.map(|(file, _)| id_of(*file))
    }

    /// The bytes that were read, and those that were written besides frames.
    pub(super) fn bytes(&self) -> (u64, u64) {
        (self.read_bytes, self.written_bytes)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.purposes.is_empty() && self.results.is_empty()
    }

    pub(super) fn has_ops(&self) -> bool {
        !self.ops.is_empty()
    }

    pub(super) fn is_busy(&self, file: FileNo) -> bool {
        (self.descriptors.get(&file)).is_some_and(|it| it.in_flight > 0 || !it.waiting.is_empty())
    }

    pub(super) fn take_ops(&mut self) -> std::vec::Drain<'_, (OpId, DiskOp)> {
        self.ops.drain(..)
    }

    pub(super) fn next_result(&mut self) -> Option<(Job, Result<Done, DiskError>)> {
        self.results.pop_front()
    }

    fn issue(&mut self, purpose: Purpose, op: DiskOp) {
        match (&op, purpose) {
            (_, Purpose::Job(Job::Frame(_), _)) => {}
            (DiskOp::Write { bufs, .. }, _) => {
                self.written_bytes += bufs.iter().map(|it| it.len() as u64).sum::<u64>();
            }
            (DiskOp::Read { len, .. }, _) => self.read_bytes += *len as u64,
            _ => {}
        }
        self.last_op += 1;
        self.purposes.insert(OpId(self.last_op), purpose);
        self.ops.push((OpId(self.last_op), op));
    }

    /// Submits an operation that needs no journal file.
    pub(super) fn submit(&mut self, job: Job, op: DiskOp) {
        self.issue(Purpose::Job(job, None), op);
    }

    /// Submits an operation once its file is open. An allocation creates the file.
    pub(super) fn submit_to(&mut self, file: FileNo, job: Job, op: impl FnOnce(FileId) -> DiskOp) {
        let (descriptor, op) = (self.descriptors.entry(file).or_default(), op(id_of(file)));
        descriptor.used_at = self.last_op;
        if descriptor.state == State::Open {
            descriptor.in_flight += 1;
            return self.issue(Purpose::Job(job, Some(file)), op);
        }
        if descriptor.state == State::Closed && descriptor.waiting.is_empty() {
            // Writers do not wait behind readers.
            let at = if matches!(job, Job::Load(_)) { self.to_open.len() } else { 0 };
            self.to_open.insert(at, file);
        }
        descriptor.waiting.push((job, op));
        self.open_waiting();
    }

    fn open_waiting(&mut self) {
        while !self.lacks_descriptor
            && self.open_files() < self.limit
            && let Some(file) = self.to_open.pop_front()
        {
            let descriptor = self.descriptors.entry(file).or_default();
            let creates = |(_, op): &(Job, DiskOp)| matches!(op, DiskOp::Allocate { .. });
            let op = open(file, descriptor.waiting.iter().any(creates));
            (descriptor.state, self.open_files) = (State::Opening, self.open_files + 1);
            self.issue(Purpose::Open(file), op);
        }
        while self.closing < self.to_open.len() && self.close_least_used() {}
    }

    fn close_least_used(&mut self) -> bool {
        let is_idle = |(_, it): &(&FileNo, &mut Descriptor)| it.state == State::Open && it.in_flight == 0;
        let idle = self.descriptors.iter_mut().filter(is_idle);
        let Some((&file, descriptor)) = idle.min_by_key(|(_, it)| it.used_at) else {
            return false;
        };
        (descriptor.state, self.closing) = (State::Closing, self.closing + 1);
        self.issue(Purpose::Close(file), DiskOp::Close { file: id_of(file) });
        true
    }

    /// [`Io::next_result`] then has the results that follow from it.
    pub(super) fn complete(&mut self, Completion { op, result }: Completion) {
        match self.purposes.remove(&op) {
            Some(Purpose::Job(job, file)) => {
                if let Some(descriptor) = file.and_then(|it| self.descriptors.get_mut(&it)) {
                    descriptor.in_flight -= 1;
                }
                self.results.push_back((job, result));
            }
            Some(Purpose::Open(file)) => self.opened(file, result.err()),
            Some(Purpose::Close(file)) => {
                (self.closing, self.lacks_descriptor) = (self.closing - 1, false);
                self.closed(file);
            }
            None => {}
        }
        self.open_waiting();
    }

    fn opened(&mut self, file: FileNo, error: Option<DiskError>) {
        let has_other = self
            .descriptors
            .values()
            .any(|it| matches!(it.state, State::Open | State::Closing));
        let descriptor = self.descriptors.entry(file).or_default();
        match error {
            None => {
                (descriptor.state, descriptor.in_flight) = (State::Open, descriptor.waiting.len());
                for (job, op) in std::mem::take(&mut descriptor.waiting) {
                    self.issue(Purpose::Job(job, Some(file)), op);
                }
                return;
            }
            Some(DiskError::TooManyFiles) if has_other => self.lacks_descriptor = true,
            Some(error) => {
                (self.results).extend(descriptor.waiting.drain(..).map(|(job, _)| (job, Err(error))));
            }
        }
        self.closed(file);
    }

    fn closed(&mut self, file: FileNo) {
        self.open_files -= 1;
        let waiting = self.descriptors.remove(&file).map(|it| it.waiting);
        if let Some(waiting) = waiting.filter(|it| !it.is_empty()) {
            self.descriptors.entry(file).or_default().waiting = waiting;
            self.to_open.push_front(file);
        }
    }
}
