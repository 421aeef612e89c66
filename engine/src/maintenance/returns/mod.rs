//! Serves records again whose files were missing, incomplete or unreadable, and have returned.
//!
//! The search of a log lists its directory, [checks](vetting) the new files, and [adopts](crate::partition::returned) sealed
//! segments. Then it reads each lost range again. If the segment has a [stand-in](crate::partition::stand_in), the batches are copied into that, so
//! the returned file is only read, and may still be growing. Last, complete stand-ins get their segments' names.

mod vetting;

use std::collections::{BTreeMap, BTreeSet};

use self::vetting::{Subject, Vetting};
use crate::formats::batch::HEADER_BYTES;
use crate::formats::index::{Resync, Stretch};
use crate::io::buf::BufSlice;
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done, FileClass, FileId, FileIds, OpenHow};
use crate::limits::{BLOCK, MAX_BATCH_BYTES};
use crate::names::SegmentName;
use crate::partition::damage::Damage;
use crate::partition::log::{Listing, Log, LogState};
use crate::partition::returned::{fill_in, segment_files};
use crate::partition::segment::{FileState, Segment, SegmentState};
use crate::partition::task::{Purpose, Task};
use crate::types::{LogNo, Offset, Pos};

const B: u64 = BLOCK as u64;
/// The first read of a range is small, because it usually finds nothing.
const FIRST_READ: u64 = 64 << 10;
const LATER_READ: u64 = 2 << 20;
/// Enough for a corrupt batch and the one that shows where it ends.
const MAX_READ: u64 = 2 * MAX_BATCH_BYTES as u64;

/// The beginning of a lost range, as the files have it.
#[derive(Debug)]
struct Window {
    lost: Damage,
    len: u64,
    /// From the file that the segment uses, and from its own file if that is another one.
    used: Vec<u8>,
    returned: Option<Vec<u8>>,
}

#[derive(Debug)]
enum Step {
    Discover,
    List,
    Listed,
    Vet(Box<Vetting>),
    /// Read `len` bytes of the first lost range at or after this offset.
    Choose {
        from: Offset,
        len: u64,
    },
    Opened(Window, FileId),
    Read(Window, FileId),
    Judge(Window),
    /// Rename the first complete stand-in at or after this offset.
    Rename(Offset),
    Renamed(Offset),
}

/// The logs that are still to be searched. One operation is in flight at a time.
#[derive(Debug, Default)]
pub(crate) struct Returns {
    is_watching: bool,
    queue: BTreeSet<LogNo>,
    current: Option<(LogNo, Step)>,
    in_flight: bool,
    result: Option<Result<Done, DiskError>>,
    findings: Findings,
}

/// What the checks of new files have found.
#[derive(Debug, Default)]
struct Findings {
    /// The files that the current search may read beside their stand-ins.
    accepted: Vec<SegmentName>,
    /// The segment whose file is being checked. It must not be renamed meanwhile.
    held: Option<Offset>,
    /// By log, what its last search found foreign. Each is reported once.
    foreign: BTreeMap<LogNo, Vec<Subject>>,
}

impl Returns {
    pub(crate) fn watch(&mut self) {
        self.is_watching = true;
    }

    pub(crate) fn is_watching(&self) -> bool {
        self.is_watching
    }

    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.current.is_none() && self.queue.is_empty()
    }

    pub(crate) fn request(&mut self, no: LogNo, log: &mut Log) {
        log.is_searched = true;
        self.queue.insert(no);
    }

    /// Queues a log when it is first served, if an earlier run has missed records.
    pub(crate) fn add(&mut self, no: LogNo, log: &mut Log) {
        if self.is_watching && log.recallable_ranges().next().is_some() {
            self.request(no, log);
        }
    }

    /// Queues a log in a round of maintenance. A stand-in needs its name even if the owner does not watch.
    pub(crate) fn poll(&mut self, no: LogNo, log: &mut Log) {
        if !log.is_searched && (!log.stand_ins.is_empty() || (self.is_watching && log.lacks_file())) {
            self.request(no, log);
        }
    }

    pub(crate) fn completed(&mut self, result: Result<Done, DiskError>) {
        (self.in_flight, self.result) = (false, Some(result));
    }

    /// Takes one step, or returns `None` while waiting. Every wait ends with a completion, so no timer is needed.
    pub(crate) fn advance(
        &mut self,
        logs: &mut [Option<Box<Log>>],
        files: &mut FileIds,
        is_halted: bool,
    ) -> Option<(LogNo, Vec<Task>)> {
        if self.in_flight {
            return None;
        }
        let (no, step) = self
            .current
            .take()
            .or_else(|| Some((self.queue.pop_first()?, Step::Discover)))?;
        // A log is not dropped while a step holds one of its segments.
        let Some(log) = logs[no.0 as usize].as_deref_mut() else {
            let close = match step {
                Step::Vet(vetting) => vetting.abandon(self.result.take(), files),
                _ => None,
            };
            self.findings.foreign.remove(&no);
            return Some((no, Vec::from_iter(close)));
        };
        if step.must_wait(log, is_halted) {
            self.current = Some((no, step));
            return None;
        }
        let mut search = Search {
            no,
            log,
            files,
            findings: &mut self.findings,
            tasks: Vec::new(),
        };
        self.current = search.take(step, self.result.take()).map(|step| (no, step));
        search.log.is_searched = self.current.is_some() || self.queue.contains(&no);
        self.in_flight = matches!(search.tasks.last(), Some(Task::Disk(..) | Task::Schedule(..)));
        Some((no, search.tasks))
    }
}

impl Step {
    fn must_wait(&self, log: &Log, is_halted: bool) -> bool {
        match self {
            // These release their segment.
            Step::Opened(..) | Step::Read(..) | Step::Renamed(_) => false,
            Step::Vet(vetting) if vetting.has_open_file() => false,
            Step::Judge(window) if log.segment(window.lost.segment).is_some_and(Segment::is_loading) => true,
            _ => {
                is_halted
                    || log.state != LogState::Open
                    || log.renaming > 0
                    || log.listing == Listing::Pending
                    || log.is_being_repaired()
                    || log.compaction.swapping.is_some()
            }
        }
    }

    /// Leaves what remains of `lost` for the next search.
    fn after(lost: &Damage, len: u64) -> Step {
        Step::Choose {
            from: Offset(lost.offsets.start + 1),
            len,
        }
    }
}

/// One step in one log.
struct Search<'a> {
    no: LogNo,
    log: &'a mut Log,
    files: &'a mut FileIds,
    findings: &'a mut Findings,
    tasks: Vec<Task>,
}

impl Search<'_> {
    /// Returns the next step, or `None` at the end of the search.
    fn take(&mut self, step: Step, result: Option<Result<Done, DiskError>>) -> Option<Step> {
        Some(match (step, result) {
            (Step::Discover, _) => {
                self.tasks.push(Task::ListSegments);
                Step::List
            }
            (Step::List, _) if self.log.listing != Listing::Known => return None,
            (Step::List, _) => {
                self.tasks.push(Task::Disk(
                    Purpose::Returns,
                    DiskOp::List { path: self.log.dir() },
                ));
                Step::Listed
            }
            (Step::Listed, Some(Ok(Done::Listed(listing)))) => {
                Step::Vet(Box::new(Vetting::new(self.log, listing)))
            }
            (Step::Listed, _) => return None,
            (Step::Vet(vetting), _) if vetting.is_done() => self.adopt(&vetting)?,
            (Step::Vet(mut vetting), result) => {
                self.findings
                    .held
                    .take()
                    .into_iter()
                    .for_each(|base| self.release(base));
                self.tasks.extend(vetting.advance(self.log, result, self.files));
                let examined = vetting.examined().map(SegmentName::base);
                self.findings.held = examined.filter(|base| self.log.segment(*base).is_some());
                self.findings.held.into_iter().for_each(|base| self.hold(base));
                Step::Vet(vetting)
            }
            (Step::Choose { from, len }, _) => self.choose(from, len),
            (Step::Opened(window, file), Some(Ok(_))) => self.read(window, file),
            (Step::Opened(window, file), _) => {
                self.files.release(file);
                self.on_bytes(window, None)
            }
            (Step::Read(window, file), result) => {
                self.tasks.push(Task::Close(file));
                match result {
                    Some(Ok(Done::Read(blocks))) => self.on_bytes(window, Some(&blocks)),
                    _ => self.on_bytes(window, None),
                }
            }
            (Step::Judge(window), _) => self.judge(&window),
            (Step::Rename(from), _) => self.rename(from)?,
            (Step::Renamed(base), result) => self.on_renamed(base, matches!(result, Some(Ok(_)))),
        })
    }

    /// Takes the files that have passed their checks. `None` if the whole directory is another partition's.
    fn adopt(&mut self, vetting: &Vetting) -> Option<Step> {
        let reported = self.findings.foreign.remove(&self.no).unwrap_or_default();
        let new = vetting.foreign().iter().filter(|it| !reported.contains(it));
        new.for_each(|subject| subject.report(self.log));
        if !vetting.foreign().is_empty() {
            self.findings.foreign.insert(self.no, vetting.foreign().to_vec());
        }
        if self.is_foreign(Subject::Directory) {
            return None;
        }
        let listing = vetting.accepted();
        self.findings.accepted = segment_files(&listing)
            .into_iter()
            .map(|(name, _)| name)
            .collect::<Vec<_>>();
        self.tasks = self.log.adopt_returned(&listing);
        Some(Step::Choose {
            from: Offset(0),
            len: FIRST_READ,
        })
    }

    fn is_foreign(&self, subject: Subject) -> bool {
        let foreign = self.findings.foreign.get(&self.no);
        foreign.is_some_and(|found| found.contains(&subject))
    }

    fn choose(&mut self, from: Offset, len: u64) -> Step {
        let log = &*self.log;
        let is_ready = |lost: &&Damage| {
            let state = log.segment(lost.segment).map(Segment::state);
            let is_written =
                state == Some(SegmentState::Sealed) || (state.is_some() && !log.has_stand_in(lost.segment));
            let uses_foreign = !log.has_stand_in(lost.segment)
                && (log.segment(lost.segment))
                    .is_some_and(|it| self.is_foreign(Subject::File(it.file_name())));
            lost.offsets.start >= from.0 && is_written && !uses_foreign
        };
        let Some(lost) = log.recallable_ranges().find(is_ready).cloned() else {
            return Step::Rename(Offset(0));
        };
        let (path, len) = (
            log.path(lost.segment, "log"),
            len.min(lost.bytes.end - lost.bytes.start),
        );
        self.hold(lost.segment);
        self.open(
            path,
            Window {
                lost,
                len,
                used: Vec::new(),
                returned: None,
            },
        )
    }

    /// Keeps a segment from being truncated, replaced or removed.
    fn hold(&mut self, base: Offset) {
        if let Some(segment) = self.log.segment_mut(base) {
            segment.readers += 1;
        }
    }

    fn release(&mut self, base: Offset) {
        if let Some(segment) = self.log.segment_mut(base) {
            segment.readers = segment.readers.saturating_sub(1);
        }
    }

    fn open(&mut self, path: String, window: Window) -> Step {
        let file = self.files.take();
        let how = OpenHow {
            class: FileClass::Segment,
            create: false,
            write: false,
        };
        self.tasks
            .push(Task::Disk(Purpose::Returns, DiskOp::Open { file, path, how }));
        Step::Opened(window, file)
    }

    fn read(&mut self, window: Window, file: FileId) -> Step {
        let from = Pos(window.lost.bytes.start);
        let (pos, end) = (from.floor(B).0, from.plus(window.len).ceil(B).0);
        let read = DiskOp::Read {
            file,
            pos,
            len: (end - pos) as usize,
        };
        self.tasks
            .push(Task::Schedule(IoClass::CatchUp, Purpose::Returns, read));
        Step::Read(window, file)
    }

    /// Takes the blocks of one file; `None` if it could not be read.
    fn on_bytes(&mut self, mut window: Window, blocks: Option<&[u8]>) -> Step {
        let (base, skip) = (window.lost.segment, (window.lost.bytes.start % B) as usize);
        let bytes = blocks.map(|it| {
            it.iter()
                .copied()
                .skip(skip)
                .take(window.len as usize)
                .collect::<Vec<_>>()
        });
        match (&mut window.returned, bytes) {
            (Some(returned), bytes) => *returned = bytes.unwrap_or_default(),
            (None, Some(bytes)) if self.log.has_stand_in(base) => {
                (window.used, window.returned) = (bytes, Some(Vec::new()));
                if self.findings.accepted.contains(&SegmentName::plain(base)) {
                    return self.open(self.log.own_path(base), window);
                }
            }
            (None, bytes) => window.used = bytes.unwrap_or_default(),
        }
        self.release(base);
        Step::Judge(window)
    }

    fn judge(&mut self, window: &Window) -> Step {
        let (log, lost) = (&*self.log, &window.lost);
        let Some(segment) = log.segment(lost.segment).filter(|_| log.damage.contains(lost)) else {
            return Step::after(lost, FIRST_READ);
        };
        let (mut bytes, found) = window.split(segment);
        let served = log.intact_front(lost, &bytes);
        fill_in(&mut bytes, found);
        let len = if served > 0 { served } else { log.intact_front(lost, &bytes) };
        if len == 0 {
            return self.pass_corruption(window, &bytes, found.len() == bytes.len());
        }
        self.tasks.push(Task::Recall {
            lost: lost.clone(),
            batches: BufSlice::copy_of(&bytes[..len]),
            is_in_place: served > 0,
        });
        Step::after(lost, LATER_READ)
    }

    /// Goes on after a window without a valid first batch: with a larger one, after that batch, or with the next range.
    fn pass_corruption(&mut self, window: &Window, bytes: &[u8], has_more: bool) -> Step {
        let lost = &window.lost;
        if bytes.iter().take(HEADER_BYTES).all(|byte| *byte == 0) {
            return Step::after(lost, FIRST_READ);
        }
        let stretch = Stretch {
            first: Offset(lost.offsets.start),
            next: Offset(lost.offsets.end),
            len: lost.bytes.end - lost.bytes.start,
            epochs: &self.log.epochs,
        };
        match stretch.resync(bytes) {
            Resync::More { needed } if has_more && window.len < MAX_READ => {
                return Step::Choose {
                    from: stretch.first,
                    len: needed.max(2 * window.len).min(MAX_READ),
                };
            }
            Resync::At { skip, next } if next < stretch.next => self.log.split_damage(lost, skip, next),
            Resync::At { .. } | Resync::More { .. } | Resync::Nothing => {}
        }
        Step::after(lost, FIRST_READ)
    }

    fn rename(&mut self, from: Offset) -> Option<Step> {
        let log = &mut *self.log;
        let is_complete = |base: &Offset| {
            let is_idle = log
                .segment(*base)
                .is_some_and(|it| it.state() == SegmentState::Sealed && it.is_idle());
            *base >= from && is_idle && !log.awaits_own_file(*base)
        };
        let base = log.stand_ins.iter().copied().filter(is_complete).min()?;
        let rename = DiskOp::Rename {
            from: log.stand_in_path(base),
            to: log.own_path(base),
        };
        // Readers wait until it is open under its new name.
        if let FileState::Open(file) = std::mem::replace(&mut log.segment_mut(base)?.file, FileState::Opening)
        {
            self.tasks.push(Task::CloseSegment(base, file));
        }
        self.tasks.push(Task::Disk(Purpose::Returns, rename));
        self.hold(base);
        Some(Step::Renamed(base))
    }

    fn on_renamed(&mut self, base: Offset, has_succeeded: bool) -> Step {
        self.release(base);
        if has_succeeded {
            self.log.take_stand_in(base);
            // It makes the new name durable.
            self.tasks.push(Task::Checkpoint);
        }
        self.tasks.push(Task::OpenSegment(base));
        Step::Rename(base.plus(1))
    }
}

impl Window {
    /// Returns the bytes that the segment serves, and those of a file that may complete them.
    fn split(&self, segment: &Segment) -> (Vec<u8>, &[u8]) {
        let from = Pos(self.lost.bytes.start);
        let below = |pos: Pos| pos.0.saturating_sub(from.0).min(self.len) as usize;
        // Beyond what is written, a file may hold truncated batches.
        let written = &self.used[..self.used.len().min(below(segment.written))];
        let mut served = written.to_vec();
        served.resize(self.len as usize, 0);
        let held = from.max(segment.tail.start());
        segment.tail.copy_to(held, &mut served[below(held)..]);
        (served, self.returned.as_deref().unwrap_or(written))
    }
}
