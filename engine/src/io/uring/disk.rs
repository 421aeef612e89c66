//! The disk driver: the open files, and the operations in flight with all the memory that the kernel accesses.
//!
//! Invariants:
//! - An operation owns its buffers, paths and descriptors until its final completion.
//! - A short write continues with the remaining bytes. EINTR and EAGAIN are retried a bounded number of times. Any
//!   other write error, and any sync error, is final.
//! - A path can leave the data directory only through a link.
//!
//! An optional [`Injector`] applies faults to operations as they start (`inject`).

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ffi::CString;
use std::hash::{BuildHasherDefault, Hasher};
use std::os::fd::{AsRawFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use io_uring::types;
use rustix::fs::fstat;

use super::block_queue::{BlockQueue, Occupancy};
use super::helper::{Helper, Work, duplicate};
use super::inject::{self, Injection, Injector};
use super::request::{FileCall, Request};
use super::ring::{Kind, Ring, Tag};
use super::slab::{Key, Slab};
use super::syncs::SharedSyncs;
use super::{RingConfig, clock};
use crate::io::buf::{AppendBuf, BufSlice};
use crate::io::fault::FaultKind;
use crate::io::file_systems::{Device, directory_used_by};
use crate::io::{Completion, DiskError, DiskOp, Done, FileClass, FileId, OpId, OpenHow};
use crate::names::DELETE_SUFFIX;

/// The maximum iovecs per write (UIO_MAXIOV). A longer vector continues like a short write.
const MAX_IOVECS: usize = 1024;

/// The maximum bytes per read or write request. The kernel's own limit is just below 2 GiB.
const MAX_TRANSFER: usize = 1 << 30;

/// The maximum retries after EINTR or EAGAIN. Any progress resets the count.
const MAX_RETRIES: u8 = 64;

const FILE_MODE: libc::mode_t = 0o640;
const DIR_MODE: libc::mode_t = 0o750;

/// Classifies the errno of a disk operation.
pub(super) fn disk_error(errno: i32) -> DiskError {
    match errno {
        libc::ENOSPC | libc::EDQUOT => DiskError::NoSpace,
        libc::ENOENT => DiskError::NotFound,
        libc::EEXIST | libc::ENOTEMPTY => DiskError::Exists,
        libc::EACCES | libc::EPERM | libc::EROFS => DiskError::Denied(errno),
        libc::EMFILE | libc::ENFILE => DiskError::TooManyFiles,
        _ => DiskError::Io(errno),
    }
}

/// Classifies the error of a library call.
pub(super) fn io_error(error: impl Into<std::io::Error>) -> DiskError {
    disk_error(error.into().raw_os_error().unwrap_or(libc::EIO))
}

/// File ids are small numbers chosen by the core, so one multiplication is enough to hash them.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u32(u32::from(*byte));
        }
    }

    fn write_u32(&mut self, id: u32) {
        self.0 = (self.0 ^ u64::from(id)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

#[derive(Clone)]
struct OpenFile {
    fd: Rc<OwnedFd>,
    class: FileClass,
    direct: bool,
    /// Whether this name awaits deletion but the file has another link, such as in a backup. It must not be shrunk
    /// then.
    outlives_deletion: bool,
    is_link: bool,
    /// A segment under its final name. The journal keeps its new bytes until a checkpoint, so only that relies on a sync.
    is_live_segment: bool,
    /// The path, for matching fault rules; `None` without an injector.
    path: Option<Rc<str>>,
}

impl OpenFile {
    /// A hard link may have been made since the file was opened.
    fn check_unshared(&self) -> Result<(), DiskError> {
        if self.is_link || fstat(&*self.fd).map_err(io_error)?.st_nlink > 1 {
            Err(DiskError::LINKED)
        } else {
            Ok(())
        }
    }
}

struct InFlightWrite {
    fd: Rc<OwnedFd>,
    pos: u64,
    bufs: Vec<BufSlice>,
    total: usize,
    done: usize,
    iovecs: Vec<libc::iovec>,
    /// Whether the write is durable on completion, regardless of the file's open flags.
    sync: bool,
}

struct InFlightRead {
    fd: Rc<OwnedFd>,
    /// The start of the read: the requested position, rounded down for direct I/O.
    pos: u64,
    /// Bytes read before the requested position.
    skip: usize,
    /// Bytes requested.
    len: usize,
    /// Bytes to read: `skip + len`, rounded up for direct I/O.
    span: usize,
    got: usize,
    buf: AppendBuf,
    /// For an injected bit flip, the random value that selects the bit.
    flip: Option<u64>,
}

/// An injected torn or short write. The old contents are read first, so that the unwritten sectors keep their bytes.
struct Tear {
    what: FaultKind,
    bits: u64,
    direct: bool,
    old: InFlightRead,
    write: InFlightWrite,
}

enum Step {
    Open {
        file: FileId,
        path: CString,
        how: OpenHow,
        direct: bool,
        /// The first attempt found a symbolic link.
        is_link: bool,
    },
    Close(RawFd),
    Write(InFlightWrite),
    Read(InFlightRead),
    Sync(Rc<OwnedFd>),
    Resize(Rc<OwnedFd>, u64),
    Allocate {
        fd: Rc<OwnedFd>,
        mode: i32,
        pos: u64,
        len: u64,
    },
    Rename(CString, CString),
    Unlink {
        path: CString,
        flags: i32,
    },
    MakeDir(CString),
    OpenDir(CString),
    SyncDir(OwnedFd),
    /// The operation runs on the helper thread.
    Helper,
    /// An injected stall delays the operation.
    Stalled {
        rule: u32,
        time: Box<(Duration, types::Timespec)>,
        then: DiskOp,
    },
    /// The first step of an injected torn write, which reads the old contents.
    Tear(Box<Tear>),
    /// The second step of an injected torn write, which writes the result and then fails with EIO.
    Torn(InFlightWrite),
}

struct InFlightOp {
    op: OpId,
    step: Step,
    retries: u8,
    occupancy: Option<Occupancy>,
}

/// Files and operations of one reactor.
pub(super) struct DiskDriver {
    root: Arc<OwnedFd>,
    align: usize,
    files: HashMap<FileId, OpenFile, BuildHasherDefault<IdHasher>>,
    flights: Slab<InFlightOp>,
    queue: VecDeque<(OpId, DiskOp)>,
    depth: usize,
    helper: Helper,
    syncs: Arc<SharedSyncs>,
    block_queue: Option<Arc<BlockQueue>>,
    /// The writes in flight that include a flush, by `RWF_DSYNC` or `O_DSYNC`.
    synced_writes: Vec<OpId>,
    last_synced_bytes: usize,
    /// Directories used since the last [`DiskOp::SyncAll`], which looks up their file systems on the helper thread.
    directories: BTreeSet<String>,
    /// Operations that completed without the ring. The next turn delivers them.
    ready: VecDeque<Completion>,
    direct_refused: bool,
    /// See [`RingConfig::plain`].
    plain: bool,
    faults: Option<Box<Injector>>,
}

impl DiskDriver {
    pub(super) fn new(root: OwnedFd, align: usize, cfg: &RingConfig) -> Result<DiskDriver, i32> {
        Ok(DiskDriver {
            root: Arc::new(root),
            align,
            files: HashMap::default(),
            flights: Slab::new(),
            queue: VecDeque::new(),
            depth: cfg.disk_depth.max(1),
            helper: Helper::new()?,
            syncs: Arc::clone(&cfg.syncs),
            block_queue: None,
            synced_writes: Vec::new(),
            last_synced_bytes: 0,
            directories: BTreeSet::new(),
            ready: VecDeque::new(),
            direct_refused: cfg.plain,
            plain: cfg.plain,
            faults: None,
        })
    }

    pub(super) fn share_block_queue(&mut self, queue: Arc<BlockQueue>) {
        self.block_queue = Some(queue);
    }

    /// Installs a fault injector. Files that are already open have no path for its rules to match.
    pub(super) fn set_faults(&mut self, faults: Injector) {
        self.faults = Some(Box::new(faults));
    }

    pub(super) fn faults(&mut self) -> Option<&mut Injector> {
        self.faults.as_deref_mut()
    }

    /// Cancels the timers of a rule's stalls, whose operations then begin.
    pub(super) fn end_stalls(&self, ring: &mut Ring, id: u32) {
        for key in self.flights.keys() {
            let step = self.flights.get(key).map(|flight| &flight.step);
            if matches!(step, Some(Step::Stalled { rule, .. }) if *rule == id) {
                ring.cancel(Tag::new(Kind::Disk, key));
            }
        }
    }

    /// The eventfd that becomes readable when the helper thread has results.
    pub(super) fn helper_event_fd(&self) -> RawFd {
        self.helper.event_fd()
    }

    /// Whether some file had to be opened without direct I/O.
    pub(super) fn direct_refused(&self) -> bool {
        self.direct_refused
    }

    /// The number of operations that are submitted and not yet completed.
    pub(super) fn pending(&self) -> usize {
        self.flights.len() + self.queue.len() + self.ready.len()
    }

    /// The size of the latest synced write, if any is in flight.
    pub(super) fn synced_write_bytes(&self) -> Option<usize> {
        (!self.synced_writes.is_empty()).then_some(self.last_synced_bytes)
    }

    /// Whether [`DiskDriver::pop_ready`] has something.
    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn is_read(&self, key: Key) -> bool {
        self.flights
            .get(key)
            .is_some_and(|flight| matches!(flight.step, Step::Read(_)))
    }

    pub(super) fn pop_ready(&mut self) -> Option<Completion> {
        self.ready.pop_front()
    }

    /// Submits an operation. Beyond the queue depth it is queued, unless it is a synced write or a journal sync, which
    /// acknowledgements wait for.
    pub(super) fn submit(&mut self, ring: &mut Ring, op: OpId, disk_op: DiskOp) {
        if self.flights.len() >= self.depth && !self.is_urgent(&disk_op) {
            self.queue.push_back((op, disk_op));
        } else {
            self.start(ring, op, disk_op);
        }
    }

    fn is_urgent(&self, disk_op: &DiskOp) -> bool {
        match disk_op {
            DiskOp::Write { sync: true, .. } => true,
            DiskOp::Write { file, .. } | DiskOp::Sync { file } => self
                .files
                .get(file)
                .is_some_and(|open| open.class == FileClass::Journal),
            _ => false,
        }
    }

    /// Starts an operation, applying any injected fault.
    fn start(&mut self, ring: &mut Ring, op: OpId, disk_op: DiskOp) {
        if let DiskOp::Write { bufs, .. } = &disk_op
            && self.is_urgent(&disk_op)
        {
            self.synced_writes.push(op);
            self.last_synced_bytes = inject::total(bufs);
        }
        match self.injection(&disk_op) {
            None => self.begin(ring, op, disk_op),
            Some(injection) => self.begin_with_fault(ring, op, disk_op, injection),
        }
    }

    fn injection(&mut self, disk_op: &DiskOp) -> Option<Injection> {
        let faults = self.faults.as_deref_mut().filter(|faults| !faults.is_idle())?;
        // An empty write never reaches the disk, so no fault applies.
        if matches!(disk_op, DiskOp::Write { bufs, .. } if inject::total(bufs) == 0) {
            return None;
        }
        let (class, path) = class_and_path(&self.files, disk_op);
        faults.injection(disk_op, class, &path)
    }

    fn begin_with_fault(&mut self, ring: &mut Ring, op: OpId, disk_op: DiskOp, injection: Injection) {
        let Injection { rule, what, bits } = injection;
        match (what, disk_op) {
            (FaultKind::Error(error), disk_op) => {
                if matches!(
                    disk_op,
                    DiskOp::Sync { .. } | DiskOp::SyncDir { .. } | DiskOp::SyncAll
                ) {
                    self.syncs.fail();
                }
                self.complete_early(op, Err(error));
            }
            (FaultKind::Lose, _) => self.complete_early(op, Ok(Done::Ok)),
            (FaultKind::Stall(nanos), then) => {
                let time = Duration::from_nanos(nanos);
                let time = Box::new((time, time.into()));
                self.submit_step(ring, op, Step::Stalled { rule, time, then });
            }
            (
                FaultKind::TornWrite | FaultKind::ShortWrite,
                DiskOp::Write {
                    file,
                    pos,
                    bufs,
                    sync,
                },
            ) => match self.tear(file, pos, bufs, sync, injection) {
                Ok(tear) => self.submit_step(ring, op, Step::Tear(Box::new(tear))),
                Err(error) => self.complete_early(op, Err(error)),
            },
            (
                FaultKind::FlipOnWrite,
                DiskOp::Write {
                    file,
                    pos,
                    bufs,
                    sync,
                },
            ) => {
                let bufs = vec![inject::flipped(&bufs, bits)];
                self.begin(
                    ring,
                    op,
                    DiskOp::Write {
                        file,
                        pos,
                        bufs,
                        sync,
                    },
                );
            }
            (FaultKind::FlipOnRead, DiskOp::Read { file, pos, len }) => {
                match self.prepare_read(file, pos, len) {
                    Ok(read) => {
                        let flip = Some(bits);
                        self.submit_step(ring, op, Step::Read(InFlightRead { flip, ..read }));
                    }
                    Err(error) => self.complete_early(op, Err(error)),
                }
            }
            (_, disk_op) => self.begin(ring, op, disk_op),
        }
    }

    fn tear(
        &self,
        file: FileId,
        pos: u64,
        bufs: Vec<BufSlice>,
        sync: bool,
        injection: Injection,
    ) -> Result<Tear, DiskError> {
        let open = self.file(file)?;
        let write = InFlightWrite::new(open.fd, pos, bufs, sync);
        Ok(Tear {
            what: injection.what,
            bits: injection.bits,
            direct: open.direct,
            old: self.prepare_read(file, pos, write.total)?,
            write,
        })
    }

    /// Completes an operation without the ring.
    fn complete_early(&mut self, op: OpId, result: Result<Done, DiskError>) {
        self.end_synced_write(op, &result);
        self.ready.push_back(Completion { op, result });
    }

    fn end_synced_write(&mut self, op: OpId, result: &Result<Done, DiskError>) {
        let Some(at) = self.synced_writes.iter().position(|write| *write == op) else {
            return;
        };
        self.synced_writes.swap_remove(at);
        if result.as_ref().is_err_and(|error| error.may_be_failed_flush()) {
            self.syncs.fail();
        }
    }

    fn submit_step(&mut self, ring: &mut Ring, op: OpId, step: Step) {
        let key = self.add_flight(op, step);
        self.push(ring, key);
    }

    fn add_flight(&mut self, op: OpId, step: Step) -> Key {
        let bytes = match &step {
            Step::Write(write) => Some(write.total),
            Step::Read(read) => Some(read.span),
            Step::Stalled { .. } => None,
            _ => Some(0),
        };
        let at_device = self.block_queue.as_ref().zip(bytes);
        self.flights.insert(InFlightOp {
            op,
            step,
            retries: 0,
            occupancy: at_device.map(|(queue, bytes)| queue.occupy(clock::now().mono, bytes)),
        })
    }

    fn begin(&mut self, ring: &mut Ring, op: OpId, disk_op: DiskOp) {
        let directory = directory_used_by(&disk_op).filter(|path| file_path(path).is_ok());
        self.directories.extend(directory.map(str::to_owned));
        let started = match disk_op {
            // The root descriptor is shared, so that a sync cannot fail for lack of descriptors.
            DiskOp::SyncAll => {
                let syncs = Arc::clone(&self.syncs);
                let directories = std::mem::take(&mut self.directories);
                self.start_helper(op, |root| Ok(Work::SyncFs(Arc::clone(root), syncs, directories)))
            }
            DiskOp::Resize { file, .. }
                if self.files.get(&file).is_some_and(|open| open.outlives_deletion) =>
            {
                Err(DiskError::LINKED)
            }
            DiskOp::List { path } => self.start_helper(op, |root| {
                Ok(Work::List(Arc::clone(root), directory_path(&path)?))
            }),
            DiskOp::Resize { file, len } if !ring.features.ftruncate => self
                .file(file)
                .and_then(|open| self.start_helper(op, |_| Ok(Work::Truncate(duplicate(&open.fd)?, len)))),
            DiskOp::Write { bufs, .. } if bufs.iter().all(|buf| buf.is_empty()) => {
                self.complete_early(op, Ok(Done::Ok));
                Ok(())
            }
            other => self
                .first_step(other)
                .map(|step| self.submit_step(ring, op, step)),
        };
        if let Err(error) = started {
            self.complete_early(op, Err(error));
        }
    }

    fn start_helper(
        &mut self,
        op: OpId,
        work: impl FnOnce(&Arc<OwnedFd>) -> Result<Work, DiskError>,
    ) -> Result<(), DiskError> {
        let work = work(&self.root)?;
        let key = self.add_flight(op, Step::Helper);
        self.helper.run(key, work).inspect_err(|_| {
            self.flights.remove(key);
        })
    }

    fn file(&self, file: FileId) -> Result<OpenFile, DiskError> {
        self.files.get(&file).cloned().ok_or(DiskError::Io(libc::EBADF))
    }

    fn first_step(&mut self, disk_op: DiskOp) -> Result<Step, DiskError> {
        Ok(match disk_op {
            DiskOp::Open { file, path, how } => {
                if self.files.contains_key(&file) {
                    return Err(DiskError::Io(libc::EBUSY));
                }
                Step::Open {
                    file,
                    path: file_path(&path)?,
                    how,
                    direct: wants_direct(how.class) && !self.plain,
                    is_link: false,
                }
            }
            DiskOp::Close { file } => Step::Close(self.take_file(file)?),
            DiskOp::Write {
                file,
                pos,
                bufs,
                sync,
            } => Step::Write(InFlightWrite::new(self.file(file)?.fd, pos, bufs, sync)),
            DiskOp::Read { file, pos, len } => Step::Read(self.prepare_read(file, pos, len)?),
            DiskOp::Sync { file } => Step::Sync(self.file(file)?.fd),
            DiskOp::Resize { file, len } => Step::Resize(self.file(file)?.fd, len),
            DiskOp::PunchHole { file, len } => {
                let open = self.file(file)?;
                open.check_unshared()?;
                Step::Allocate {
                    fd: open.fd,
                    mode: libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE,
                    pos: 0,
                    len,
                }
            }
            DiskOp::Allocate { file, pos, len } => Step::Allocate {
                fd: self.file(file)?.fd,
                mode: 0,
                pos,
                len,
            },
            DiskOp::Rename { from, to } => Step::Rename(file_path(&from)?, file_path(&to)?),
            DiskOp::Unlink { path } => Step::Unlink {
                path: file_path(&path)?,
                flags: 0,
            },
            DiskOp::RemoveDir { path } => Step::Unlink {
                path: file_path(&path)?,
                flags: libc::AT_REMOVEDIR,
            },
            DiskOp::MakeDir { path } => Step::MakeDir(file_path(&path)?),
            DiskOp::SyncDir { path } => Step::OpenDir(directory_path(&path)?),
            DiskOp::SyncAll | DiskOp::List { .. } => {
                unreachable!("`start` gives these to the helper thread")
            }
        })
    }

    /// Removes `file` from the table and returns its descriptor. Fails if an operation in flight uses it.
    fn take_file(&mut self, file: FileId) -> Result<RawFd, DiskError> {
        let open = self.files.remove(&file).ok_or(DiskError::Io(libc::EBADF))?;
        match Rc::try_unwrap(open.fd) {
            Ok(fd) => Ok(fd.into_raw_fd()),
            Err(fd) => {
                self.files.insert(file, OpenFile { fd, ..open });
                Err(DiskError::Io(libc::EBUSY))
            }
        }
    }

    /// Direct reads cover whole blocks: `pos` 5000, `len` 100 reads 4096..8192 and returns bytes 904..1004 of that.
    fn prepare_read(&self, file: FileId, pos: u64, len: usize) -> Result<InFlightRead, DiskError> {
        let open = self.file(file)?;
        let align = if open.direct { self.align } else { 1 };
        let skip = (pos % align as u64) as usize;
        let span = skip
            .checked_add(len)
            .and_then(|span| span.checked_next_multiple_of(align))
            .filter(|span| *span <= isize::MAX as usize)
            .ok_or(DiskError::Io(libc::EINVAL))?;
        Ok(InFlightRead {
            fd: open.fd,
            pos: pos - skip as u64,
            skip,
            len,
            span,
            got: 0,
            buf: AppendBuf::with_capacity(span),
            flip: None,
        })
    }

    /// Submits the operation's current step to the ring.
    fn push(&mut self, ring: &mut Ring, key: Key) {
        let root = self.root.as_raw_fd();
        let flight = self.flights.get_mut(key).expect("only living flights are pushed");
        let entry = match entry_of(root, &mut flight.step) {
            Request::File(fd, call) if flight.occupancy.as_ref().is_some_and(|it| it.may_block) => {
                Request::FileOnWorker(fd, call)
            }
            entry => entry,
        };
        // SAFETY: the entry's paths, vectors, buffers, times and descriptors are owned by the operation, on the heap,
        // and are neither changed nor dropped before `complete` sees the completion of this key.
        unsafe { ring.push(Tag::new(Kind::Disk, key), entry) };
    }

    /// Handles a completion from the ring. Returns `Some` when the whole operation has finished.
    pub(super) fn complete(&mut self, ring: &mut Ring, key: Key, result: i32) -> Option<Completion> {
        let Some(flight) = self.flights.get_mut(key) else {
            ring.stats.stale += 1;
            return None;
        };
        let result = if result < 0 { Err(-result) } else { Ok(result as usize) };
        if result.is_ok() {
            flight.retries = 0;
        }
        let next = match (&result, &flight.step) {
            // A failed sync is never retried, whatever the errno.
            (Err(libc::EINTR | libc::EAGAIN), step)
                if !matches!(step, Step::Sync(_) | Step::SyncDir(_) | Step::Close(_))
                    && flight.retries < MAX_RETRIES =>
            {
                flight.retries += 1;
                Next::Again
            }
            _ => match &mut flight.step {
                Step::Open { .. } => self.opened(key, result),
                Step::Rename(from, to) if result == Err(libc::EBUSY) => {
                    let work = Work::Vacate(Arc::clone(&self.root), from.clone(), to.clone());
                    flight.step = Step::Helper;
                    match self.helper.run(key, work) {
                        Ok(()) => return None,
                        Err(error) => Next::End(Err(error)),
                    }
                }
                // A failed sync would fence the shard, so fall back to syncfs, which covers the directory and needs no
                // new descriptor.
                Step::OpenDir(path) if matches!(result, Err(libc::EMFILE | libc::ENFILE)) => {
                    let directory = [path.to_string_lossy().into_owned()].into();
                    let work = Work::SyncFs(Arc::clone(&self.root), Arc::clone(&self.syncs), directory);
                    flight.step = Step::Helper;
                    match self.helper.run(key, work) {
                        Ok(()) => return None,
                        Err(error) => Next::End(Err(error)),
                    }
                }
                Step::OpenDir(_) => opened_dir(&mut flight.step, result),
                Step::Write(write) => write.advance(result),
                Step::Read(read) => read.advance(result),
                Step::Stalled { .. } => Next::Begin,
                Step::Tear(_) => old_read(&mut flight.step, result),
                Step::Torn(write) => match write.advance(result) {
                    Next::End(Ok(_)) => Next::End(Err(DiskError::Io(libc::EIO))),
                    other => other,
                },
                _ => Next::End(result.map(|_| Done::Ok).map_err(disk_error)),
            },
        };
        self.proceed(ring, key, next)
    }

    #[inline]
    fn proceed(&mut self, ring: &mut Ring, key: Key, next: Next) -> Option<Completion> {
        match next {
            Next::Again => {
                ring.stats.resubmitted += 1;
                self.push(ring, key);
                None
            }
            Next::Step => {
                self.push(ring, key);
                None
            }
            Next::Begin => {
                if let Some(InFlightOp {
                    op,
                    step: Step::Stalled { then, .. },
                    ..
                }) = self.flights.remove(key)
                {
                    self.begin(ring, op, then);
                    self.refill(ring);
                }
                None
            }
            Next::End(result) => self.end(ring, key, result),
        }
    }

    /// Completes the operations that the helper thread has finished.
    pub(super) fn complete_helper_jobs(&mut self, ring: &mut Ring) -> Vec<Completion> {
        let results = self.helper.results();
        results
            .into_iter()
            .filter_map(|(key, result)| self.end(ring, key, result))
            .collect()
    }

    fn end(&mut self, ring: &mut Ring, key: Key, result: Result<Done, DiskError>) -> Option<Completion> {
        let Some(flight) = self.flights.remove(key) else {
            ring.stats.stale += 1;
            return None;
        };
        if result.is_err() && matches!(flight.step, Step::Sync(_) | Step::SyncDir(_)) {
            // The device may have dropped what other files had in its cache too.
            self.syncs.fail();
        }
        self.end_synced_write(flight.op, &result);
        let result = match &flight.step {
            // Another shard's failed flush may have dropped this file's data.
            Step::Sync(fd) if self.syncs.check().is_err() && !self.is_live_segment(fd) => {
                result.and(self.syncs.check())
            }
            _ => result,
        };
        self.refill(ring);
        Some(Completion {
            op: flight.op,
            result,
        })
    }

    fn is_live_segment(&self, fd: &Rc<OwnedFd>) -> bool {
        self.files
            .values()
            .any(|open| open.is_live_segment && Rc::ptr_eq(&open.fd, fd))
    }

    /// Starts queued operations, up to the queue depth.
    fn refill(&mut self, ring: &mut Ring) {
        while self.flights.len() < self.depth {
            let Some((op, disk_op)) = self.queue.pop_front() else {
                break;
            };
            self.start(ring, op, disk_op);
        }
    }

    fn opened(&mut self, key: Key, result: Result<usize, i32>) -> Next {
        let Some(InFlightOp {
            step:
                Step::Open {
                    file,
                    path,
                    how,
                    direct,
                    is_link,
                },
            ..
        }) = self.flights.get_mut(key)
        else {
            unreachable!("the caller saw this flight open a file");
        };
        let fd = match result {
            // SAFETY: the kernel just opened this descriptor, and it has no other owner.
            Ok(fd) => unsafe { OwnedFd::from_raw_fd(fd as RawFd) },
            Err(libc::EINVAL) if *direct => {
                *direct = false;
                self.direct_refused = true;
                return Next::Step;
            }
            Err(libc::ELOOP) if !*is_link => {
                *is_link = true;
                return Next::Step;
            }
            Err(libc::ENOENT) if *is_link => return Next::End(Err(DiskError::DANGLING_LINK)),
            Err(errno) => return Next::End(Err(disk_error(errno))),
        };
        let stat = match fstat(&fd) {
            Ok(stat) => stat,
            Err(errno) => return Next::End(Err(io_error(errno))),
        };
        let path = path.to_string_lossy();
        let is_deleted = path.contains(DELETE_SUFFIX);
        if how.write
            && !is_deleted
            && let Err(error) = self.syncs.add_file(&self.root, &path, &fd, Device(stat.st_dev))
        {
            return Next::End(Err(io_error(error)));
        }
        let len = u64::try_from(stat.st_size).unwrap_or(0);
        let open = OpenFile {
            fd: Rc::new(fd),
            class: how.class,
            direct: *direct,
            is_live_segment: path.rsplit('.').next() == Some("log"),
            outlives_deletion: is_deleted && (*is_link || stat.st_nlink > 1),
            is_link: *is_link,
            path: self.faults.as_ref().map(|_| Rc::from(path)),
        };
        // The core never opens one id twice concurrently. If it did, the later completion would win.
        self.files.insert(*file, open);
        Next::End(Ok(Done::Opened { len }))
    }

    /// Leaks everything that the kernel may still access. Used when draining the ring times out.
    pub(super) fn leak(&mut self) {
        std::mem::forget(std::mem::replace(&mut self.flights, Slab::new()));
    }
}

/// What to do after a completion.
enum Next {
    /// Resubmit the same step.
    Again,
    /// Submit the operation's next step.
    Step,
    /// Start the operation that an injected stall delayed.
    Begin,
    End(Result<Done, DiskError>),
}

impl InFlightWrite {
    fn new(fd: Rc<OwnedFd>, pos: u64, bufs: Vec<BufSlice>, sync: bool) -> InFlightWrite {
        InFlightWrite {
            fd,
            pos,
            total: inject::total(&bufs),
            bufs,
            done: 0,
            iovecs: Vec::new(),
            sync,
        }
    }

    fn advance(&mut self, result: Result<usize, i32>) -> Next {
        match result {
            // A write that makes no progress would loop for ever.
            Ok(0) => Next::End(Err(DiskError::Io(libc::EIO))),
            Ok(count) => {
                self.done += count;
                if self.done < self.total {
                    return Next::Again;
                }
                Next::End(Ok(Done::Ok))
            }
            Err(errno) => Next::End(Err(disk_error(errno))),
        }
    }

    fn entry(&mut self) -> Request {
        self.fill_iovecs();
        let (iovecs, pos) = (&raw const *self.iovecs, self.pos + self.done as u64);
        let flags = if self.sync { libc::RWF_DSYNC } else { 0 };
        Request::File(self.fd.as_raw_fd(), FileCall::Write { iovecs, pos, flags })
    }

    /// Points the vector at the bytes not yet written.
    fn fill_iovecs(&mut self) {
        self.iovecs.clear();
        let (mut skip, mut room) = (self.done, MAX_TRANSFER);
        for buf in &self.bufs {
            if skip >= buf.len() {
                skip -= buf.len();
                continue;
            }
            let rest = &buf[skip..];
            skip = 0;
            let len = rest.len().min(room);
            self.iovecs.push(libc::iovec {
                iov_base: rest.as_ptr().cast_mut().cast(),
                iov_len: len,
            });
            room -= len;
            if room == 0 || self.iovecs.len() == MAX_IOVECS {
                break;
            }
        }
    }
}

impl InFlightRead {
    fn advance(&mut self, result: Result<usize, i32>) -> Next {
        let count = match result {
            Ok(count) => count,
            Err(errno) => return Next::End(Err(disk_error(errno))),
        };
        self.got += count;
        if count > 0 && self.got < self.span && !self.at_end() {
            return Next::Again;
        }
        let end = self.got.min(self.skip + self.len);
        if let Some(bits) = self.flip
            && end > self.skip
        {
            let (at, mask) = inject::flip(end - self.skip, bits);
            self.buf.spare()[self.skip + at] ^= mask;
        }
        self.buf.advance(self.got);
        Next::End(Ok(Done::Read(self.buf.slice(self.skip.min(end)..end))))
    }

    fn entry(&mut self) -> Request {
        let pos = self.pos + self.got as u64;
        let rest = &mut self.buf.spare()[self.got..self.span];
        let len = rest.len().min(MAX_TRANSFER) as u32;
        Request::File(
            self.fd.as_raw_fd(),
            FileCall::Read {
                into: rest.as_mut_ptr(),
                len,
                pos,
            },
        )
    }

    /// Whether the read has reached the end of the file, which saves an extra read after the last block. Returns false
    /// on an error, and leaves it to the next read to report.
    fn at_end(&self) -> bool {
        fstat(&*self.fd).is_ok_and(|stat| self.pos + self.got as u64 >= stat.st_size as u64)
    }
}

fn opened_dir(step: &mut Step, result: Result<usize, i32>) -> Next {
    match result {
        // SAFETY: the kernel just opened this descriptor, and it has no other owner.
        Ok(fd) => *step = Step::SyncDir(unsafe { OwnedFd::from_raw_fd(fd as RawFd) }),
        Err(errno) => return Next::End(Err(disk_error(errno))),
    }
    Next::Step
}

/// Handles the read of the old contents for an injected torn write, and advances to writing the torn result.
fn old_read(step: &mut Step, result: Result<usize, i32>) -> Next {
    let Step::Tear(tear) = step else {
        unreachable!("the caller saw this flight tear a write");
    };
    let old = match tear.old.advance(result) {
        Next::End(Ok(Done::Read(old))) => old,
        Next::End(Err(_)) => BufSlice::empty(),
        other => return other,
    };
    let InFlightWrite {
        fd, pos, bufs, sync, ..
    } = &tear.write;
    let torn_bytes = inject::torn_bytes(tear.what, bufs, &old, tear.direct, tear.bits);
    if torn_bytes.is_empty() {
        return Next::End(Err(DiskError::Io(libc::EIO)));
    }
    *step = Step::Torn(InFlightWrite::new(Rc::clone(fd), *pos, vec![torn_bytes], *sync));
    Next::Step
}

/// The class and path of an operation's target, as far as the driver knows them.
fn class_and_path<'a>(
    files: &'a HashMap<FileId, OpenFile, BuildHasherDefault<IdHasher>>,
    disk_op: &'a DiskOp,
) -> (Option<FileClass>, Cow<'a, str>) {
    match disk_op {
        DiskOp::Open { path, how, .. } => (Some(how.class), path.into()),
        DiskOp::Close { file }
        | DiskOp::Write { file, .. }
        | DiskOp::Read { file, .. }
        | DiskOp::Sync { file }
        | DiskOp::Resize { file, .. }
        | DiskOp::Allocate { file, .. }
        | DiskOp::PunchHole { file, .. } => {
            let open = files.get(file);
            let path = open.and_then(|open| open.path.as_deref()).unwrap_or_default();
            (open.map(|open| open.class), path.into())
        }
        DiskOp::Rename { from, to } => (FileClass::of_path(from), format!("{from} -> {to}").into()),
        DiskOp::Unlink { path } => (FileClass::of_path(path), path.into()),
        DiskOp::MakeDir { path }
        | DiskOp::RemoveDir { path }
        | DiskOp::SyncDir { path }
        | DiskOp::List { path } => (None, path.into()),
        DiskOp::SyncAll => (None, "".into()),
    }
}

/// Builds the request for a step. The memory that it points to is owned by the step, on the heap.
fn entry_of(root: RawFd, step: &mut Step) -> Request {
    let open = |path: &CString, flags| {
        Request::File(
            root,
            FileCall::Open {
                path: path.as_ptr(),
                flags,
                mode: FILE_MODE,
            },
        )
    };
    match step {
        Step::Open {
            path,
            how,
            direct,
            is_link,
            ..
        } => open(path, open_flags(*how, *direct, *is_link)),
        Step::Close(fd) => Request::File(*fd, FileCall::Close),
        Step::Write(write) | Step::Torn(write) => write.entry(),
        Step::Read(read) => read.entry(),
        Step::Tear(tear) => tear.old.entry(),
        Step::Stalled { time, .. } => Request::Timeout(time.0, &raw const time.1),
        Step::Sync(file) => Request::File(file.as_raw_fd(), FileCall::SyncData),
        Step::Resize(file, len) => Request::File(file.as_raw_fd(), FileCall::Truncate(*len)),
        &mut Step::Allocate {
            ref fd,
            mode,
            pos,
            len,
        } => Request::File(fd.as_raw_fd(), FileCall::Allocate { mode, pos, len }),
        Step::Rename(from, to) => Request::File(root, FileCall::Rename(from.as_ptr(), to.as_ptr())),
        Step::Unlink { path, flags } => Request::File(root, FileCall::Unlink(path.as_ptr(), *flags)),
        Step::MakeDir(path) => Request::File(root, FileCall::MakeDir(path.as_ptr(), DIR_MODE)),
        Step::OpenDir(path) => open(path, libc::O_RDONLY | libc::O_DIRECTORY | libc::O_CLOEXEC),
        Step::SyncDir(dir) => Request::File(dir.as_raw_fd(), FileCall::Sync),
        Step::Helper => unreachable!("the helper thread has this flight, it is never pushed"),
    }
}

fn wants_direct(class: FileClass) -> bool {
    match class {
        FileClass::Journal | FileClass::Checkpoint | FileClass::Segment | FileClass::Index => true,
        FileClass::Epochs | FileClass::Meta => false,
    }
}

fn open_flags(how: OpenHow, direct: bool, is_link: bool) -> i32 {
    let mut flags = libc::O_CLOEXEC;
    flags |= if how.write { libc::O_RDWR } else { libc::O_RDONLY };
    if !is_link {
        flags |= libc::O_NOFOLLOW;
    }
    // The target of a dangling link may be on a disk that is not mounted; a new file would vanish under the mount.
    if how.create && !is_link {
        flags |= libc::O_CREAT;
    }
    if direct {
        flags |= libc::O_DIRECT;
    }
    if how.class == FileClass::Journal {
        flags |= libc::O_DSYNC;
    }
    flags
}

/// A path below the data directory, or EINVAL.
fn file_path(path: &str) -> Result<CString, DiskError> {
    let refused = DiskError::Io(libc::EINVAL);
    if path.is_empty() || path.starts_with('/') || path.split('/').any(|part| part == "..") {
        return Err(refused);
    }
    CString::new(path).map_err(|_| refused)
}

/// Like [`file_path`]; the empty path is the data directory itself.
fn directory_path(path: &str) -> Result<CString, DiskError> {
    file_path(if path.is_empty() { "." } else { path })
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn paths_never_leave_the_data_directory() {
        for bad in ["", "/etc", "..", "a/../../b", "a/..", "a\0b"] {
            assert_eq!(file_path(bad), Err(DiskError::Io(libc::EINVAL)), "{bad:?}");
        }
        for good in ["a", "a/b", "..a/b..", "journal/1/0/000"] {
            assert_eq!(file_path(good).unwrap().to_str(), Ok(good));
        }
        assert_eq!(directory_path("").unwrap().as_c_str(), c".");
    }

    #[test]
    fn a_short_write_continues_with_the_rest_of_the_same_bytes() {
        let bufs: Vec<BufSlice> = [&b"abcd"[..], b"", b"efg", b"h"].map(BufSlice::copy_of).into();
        let fd = Rc::new(super::super::helper::eventfd().unwrap());
        let mut write = InFlightWrite::new(fd, 0, bufs, false);
        let rest = |write: &mut InFlightWrite| {
            write.fill_iovecs();
            write.iovecs.iter().map(|v| v.iov_len).collect::<Vec<_>>()
        };
        assert_eq!(rest(&mut write), [4, 3, 1]);
        assert!(matches!(write.advance(Ok(5)), Next::Again));
        assert_eq!(rest(&mut write), [2, 1]);
        assert!(matches!(write.advance(Ok(2)), Next::Again));
        assert_eq!(rest(&mut write), [1]);
        assert!(matches!(write.advance(Ok(1)), Next::End(Ok(Done::Ok))));
        assert!(matches!(write.advance(Ok(0)), Next::End(Err(DiskError::Io(_)))));
        assert!(matches!(
            write.advance(Err(libc::ENOSPC)),
            Next::End(Err(DiskError::NoSpace))
        ));
    }
}
