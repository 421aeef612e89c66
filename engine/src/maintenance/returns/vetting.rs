//! Checks that the files which have turned up in a log's directory are its own, before a search takes anything from them.

use crate::formats::batch::HEADER_BYTES;
use crate::formats::meta::{META_BYTES, PartitionMeta};
use crate::io::{DirEntry, DiskError, DiskOp, Done, FileClass, FileId, FileIds, OpenHow};
use crate::limits::BLOCK;
use crate::names::SegmentName;
use crate::partition::first_batches::{Origin, read_front};
use crate::partition::log::Log;
use crate::partition::returned::segment_files;
use crate::partition::task::{Purpose, Task};

/// What a check is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Subject {
    /// Its `partition.meta` names the partition.
    Directory,
    File(SegmentName),
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Next,
    Opened(Subject, FileId),
    Read(Subject, FileId, usize),
}

#[derive(Debug)]
pub(super) struct Vetting {
    listing: Vec<DirEntry>,
    left: Vec<Subject>,
    step: Step,
    foreign: Vec<Subject>,
    /// Files that show nothing yet, and may become anything.
    unread: Vec<Subject>,
}

impl Vetting {
    pub(super) fn new(log: &Log, listing: Vec<DirEntry>) -> Vetting {
        let mut files = segment_files(&listing);
        files.retain(|(name, len)| log.may_have_returned(*name, *len));
        let known = files.iter().filter(|(name, _)| log.knows_first_batch(*name));
        let directory = (!files.is_empty()).then_some(Subject::Directory);
        Vetting {
            left: known
                .map(|(name, _)| Subject::File(*name))
                .chain(directory)
                .collect(),
            listing,
            step: Step::Next,
            foreign: Vec::new(),
            unread: Vec::new(),
        }
    }

    pub(super) fn has_open_file(&self) -> bool {
        !matches!(self.step, Step::Next)
    }

    /// The file that is being opened or read.
    pub(super) fn examined(&self) -> Option<SegmentName> {
        match self.step {
            Step::Opened(Subject::File(name), _) | Step::Read(Subject::File(name), ..) => Some(name),
            _ => None,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.left.is_empty() && !self.has_open_file()
    }

    pub(super) fn foreign(&self) -> &[Subject] {
        &self.foreign
    }

    /// The listing without the files that did not pass.
    pub(super) fn accepted(&self) -> Vec<DirEntry> {
        let has_failed = |entry: &&DirEntry| {
            let file = SegmentName::parse(&entry.name, "log").map(Subject::File);
            file.is_some_and(|it| self.foreign.contains(&it) || self.unread.contains(&it))
        };
        self.listing
            .iter()
            .filter(|it| !has_failed(it))
            .cloned()
            .collect()
    }

    /// Takes the result of the last operation, and returns the next task.
    pub(super) fn advance(
        &mut self,
        log: &Log,
        result: Option<Result<Done, DiskError>>,
        files: &mut FileIds,
    ) -> Option<Task> {
        match (std::mem::replace(&mut self.step, Step::Next), result) {
            (Step::Next, _) => self
                .left
                .pop()
                .map(|subject| self.open(log, subject, files.take())),
            (Step::Opened(subject, file), Some(Ok(_))) => Some(self.read(subject, file, BLOCK)),
            (Step::Opened(subject, file), _) => {
                files.release(file);
                self.unread.push(subject);
                None
            }
            (Step::Read(subject, file, asked), Some(Ok(Done::Read(front))))
                if front.len() >= HEADER_BYTES =>
            {
                match subject.origin(log, &front, asked) {
                    Origin::Unclear(bytes) => return Some(self.read(subject, file, bytes)),
                    Origin::Foreign => self.foreign.push(subject),
                    Origin::Own => {}
                }
                Some(Task::Close(file))
            }
            (Step::Read(subject, file, _), result) => {
                // A bad first sector must not cost the rest of the file.
                self.unread
                    .extend(matches!(result, Some(Ok(_))).then_some(subject));
                Some(Task::Close(file))
            }
        }
    }

    /// Ends the checks of a log that is gone.
    pub(super) fn abandon(
        self,
        result: Option<Result<Done, DiskError>>,
        files: &mut FileIds,
    ) -> Option<Task> {
        match (self.step, result) {
            (Step::Opened(_, file), Some(Err(_))) => files.release(file),
            (Step::Opened(_, file) | Step::Read(_, file, _), _) => return Some(Task::Close(file)),
            (Step::Next, _) => {}
        }
        None
    }

    fn open(&mut self, log: &Log, subject: Subject, file: FileId) -> Task {
        let (path, class) = match subject {
            Subject::Directory => (format!("{}/partition.meta", log.dir()), FileClass::Meta),
            Subject::File(name) => (log.path_of(name, "log"), FileClass::Segment),
        };
        let how = OpenHow {
            class,
            create: false,
            write: false,
        };
        self.step = Step::Opened(subject, file);
        Task::Disk(Purpose::Returns, DiskOp::Open { file, path, how })
    }

    fn read(&mut self, subject: Subject, file: FileId, bytes: usize) -> Task {
        self.step = Step::Read(subject, file, bytes);
        Task::Disk(Purpose::Returns, read_front(file, bytes))
    }
}

impl Subject {
    fn origin(self, log: &Log, front: &[u8], asked: usize) -> Origin {
        let names_another = || {
            PartitionMeta::decode(&front[..front.len().min(META_BYTES)])
                .is_ok_and(|it| it.partition != log.id)
        };
        match self {
            Subject::File(name) => log.origin(name, front, asked),
            Subject::Directory if names_another() => Origin::Foreign,
            Subject::Directory => Origin::Own,
        }
    }

    pub(super) fn report(self, log: &Log) {
        match self {
            Subject::File(name) => log.report_foreign(name),
            Subject::Directory => tracing::error!(partition = %log.id, topic = %log.name,
                "{} holds the files of another partition, as its partition.meta shows; replace them with this partition's", log.dir()),
        }
    }
}
