//! The seeded simulated disk. It executes [`DiskOp`]s in simulated time, injects faults, and loses unsynced data in a
//! crash.
//!
//! The seed decides latencies, completion order, faults, and what survives a crash. No thread, clock or real file is
//! used. The disk also panics on bugs in its caller: misaligned direct I/O, overlapping writes in flight, an operation
//! on a file that is not open, or closing a file with an operation in flight.
//!
//! Reads see completed operations, plus arbitrary sectors of writes in flight. `file` (contents) and `tree` (names)
//! describe the state after a crash. [`Crash::Kill`] keeps the caches of kernel and device; [`Crash::Power`] does not.

mod file;
mod idle_memory;
mod mounts;
mod tree;

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

pub use super::fault::{Fault, FaultKind, OpKind, When};
pub use super::rng::Rng;
pub use idle_memory::SimIdleMemory;

use file::{SECTOR, mix_sectors};
use mounts::Mounts;
use tree::{Inode, Tree};

use super::buf::{AppendBuf, BufSlice};
use super::fault::FaultPlan;
use super::file_systems::Device;
use super::{Completion, Disk, DiskError, DiskGone, DiskOp, Done, FileClass, FileId, OpId, rng};
use crate::limits::BLOCK;

const EIO: DiskError = DiskError::Io(5);

/// The first operation id of [`Disk::run`]. The core's ids count from 0 and never reach it.
const RUN_IDS: u64 = 1 << 63;

/// Mean latencies in nanoseconds; each operation takes between half and double, rarely ten times as much.
#[derive(Debug, Clone)]
pub struct Latency {
    pub write: u64,
    pub read: u64,
    /// Added per 4096 bytes written or read.
    pub per_block: u64,
    pub sync: u64,
    pub sync_all: u64,
    /// Open, close, rename, unlink, allocate and the like.
    pub name: u64,
}

impl Default for Latency {
    fn default() -> Latency {
        Latency {
            write: 40_000,
            read: 60_000,
            per_block: 1_200,
            sync: 400_000,
            sync_all: 3_000_000,
            name: 20_000,
        }
    }
}

/// The properties of a simulated disk.
#[derive(Debug, Clone)]
pub struct SimConfig {
    /// Alignment of direct I/O: a power of two, at least 4096.
    pub alignment: usize,
    /// The physical block size, and so the journal's grain; a multiple of the alignment. If power is lost during a
    /// partial write to such a block of a journal file, the rest of the block is torn too.
    pub grain: usize,
    /// The capacity in bytes; `None` is unlimited.
    pub capacity: Option<u64>,
    /// Whether an allocation needs free space for its whole range, even if that is already allocated. XFS reserves the
    /// space before it checks.
    pub reserves_all: bool,
    /// How long operations take.
    pub latency: Latency,
}

impl Default for SimConfig {
    fn default() -> SimConfig {
        SimConfig {
            alignment: BLOCK,
            grain: BLOCK,
            capacity: None,
            reserves_all: false,
            latency: Latency::default(),
        }
    }
}

/// How the process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// The process was killed. Completed operations stay visible, and so may arbitrary sectors of writes in flight.
    /// Unsynced data is still not durable, and a later [`Crash::Power`] may lose it.
    Kill,
    /// Power was lost. Only durable data is guaranteed to survive.
    Power,
}

/// An open file.
#[derive(Debug, Clone)]
struct Handle {
    inode: Inode,
    path: String,
    class: FileClass,
    write: bool,
}

/// An operation that was submitted and has not completed.
#[derive(Debug, Clone)]
struct InFlightOp {
    id: OpId,
    op: DiskOp,
    /// The target of a file operation.
    inode: Option<Inode>,
    /// The last change that had completed at submission. A sync makes changes up to this one durable.
    seq: u64,
    fault: Option<FaultKind>,
}

/// The simulated disk. A clone is an independent disk in the same state, made cheaply.
#[derive(Debug, Clone)]
pub struct SimDisk {
    config: SimConfig,
    rng: Rng,
    plan: FaultPlan,
    fired: BTreeMap<String, u64>,
    tree: Tree,
    files: BTreeMap<FileId, Handle>,
    /// Ids of opens in flight; not yet usable.
    opening: BTreeSet<FileId>,
    flights: BTreeMap<(u64, u64), InFlightOp>,
    now: u64,
    serial: u64,
    seq: u64,
    next_run: u64,
    boundaries: u64,
    stop_at: Option<u64>,
    trace: u64,
    /// Whether a sync has failed since the process started.
    sync_failed: bool,
    /// A failed flush has dropped data of all files, so the driver fails their syncs too.
    cache_dropped: bool,
    /// What each `SyncAll` left in a device's cache, as `(device, upto, since)`. Changes up to `upto` become durable
    /// with a file sync that is submitted after `since`.
    cached: Vec<(Device, u64, u64)>,
    mounts: Mounts,
    /// The free bytes that a rename to a longer name needs.
    rename_bytes: u64,
    /// The blocks read since [`SimDisk::watch_reads`], if it was called.
    reads: Option<BTreeSet<(Inode, u64)>>,
}

impl SimDisk {
    /// An empty disk with a root directory.
    #[must_use]
    pub fn new(seed: u64, config: SimConfig) -> SimDisk {
        let power = |n: usize| n.is_power_of_two() && n >= BLOCK;
        assert!(power(config.alignment) && power(config.grain), "alignment, grain");
        assert!(config.grain >= config.alignment, "grain");
        SimDisk {
            config,
            rng: Rng::new(seed),
            plan: FaultPlan::default(),
            fired: BTreeMap::new(),
            tree: Tree::new(),
            files: BTreeMap::new(),
            opening: BTreeSet::new(),
            flights: BTreeMap::new(),
            now: 0,
            serial: 0,
            seq: 0,
            next_run: RUN_IDS,
            boundaries: 0,
            stop_at: None,
            trace: seed,
            sync_failed: false,
            cache_dropped: false,
            cached: Vec::new(),
            mounts: Mounts::default(),
            rename_bytes: 0,
            reads: None,
        }
    }

    /// Puts the journal, `logs/` and most partitions on file systems of their own. To be called while the disk is empty.
    pub fn spread_over_file_systems(&mut self) {
        self.mounts.spread();
    }

    /// Makes a rename to a longer name fail on a nearly full disk, as on ext4 and XFS when the directory has to grow.
    pub fn require_space_for_renames(&mut self) {
        self.rename_bytes = 16 * BLOCK as u64;
    }

    /// Adds a fault to the plan.
    pub fn add_fault(&mut self, fault: Fault) {
        self.plan.add(fault);
    }

    /// Removes all faults from the plan. Existing damage remains.
    pub fn clear_faults(&mut self) {
        self.plan.clear();
    }

    /// How often each kind of fault fired on each kind of operation.
    #[must_use]
    pub fn fired(&self) -> &BTreeMap<String, u64> {
        &self.fired
    }

    /// Changes the capacity. A value below the current usage only prevents growth.
    pub fn set_capacity(&mut self, capacity: Option<u64>) {
        self.config.capacity = capacity;
    }

    /// Raises the space limit, when there is one, so that at least `bytes` are free.
    pub fn keep_room(&mut self, bytes: u64) {
        let used = self.used();
        self.config.capacity = self.config.capacity.map(|limit| limit.max(used + bytes));
    }

    /// Bytes of space in use.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.tree.used(&self.open_inodes())
    }

    /// The simulated time in nanoseconds. It continues across crashes and clones.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.now
    }

    /// Advances the time to `to`, without delivering the completions that become due.
    pub fn pass_time(&mut self, to: u64) {
        self.now = self.now.max(to);
    }

    /// A hash of all submissions and completions, which is equal for identical runs.
    #[must_use]
    pub fn trace(&self) -> u64 {
        self.trace
    }

    /// The number of submissions and completions so far of operations that change the disk. Each is a possible crash
    /// point.
    #[must_use]
    pub fn boundaries(&self) -> u64 {
        self.boundaries
    }

    /// Stops the disk when [`SimDisk::boundaries`] reaches `at`: nothing more is accepted or completes.
    pub fn stop_at(&mut self, at: Option<u64>) {
        self.stop_at = at;
    }

    /// Whether the point set by [`SimDisk::stop_at`] was reached. Call [`SimDisk::crash`] next.
    #[must_use]
    pub fn stopped(&self) -> bool {
        self.stop_at.is_some_and(|at| self.boundaries >= at)
    }

    /// Number of operations in flight.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn in_flight(&self) -> usize {
        self.flights.len()
    }

    /// When the next operation completes.
    #[must_use]
    pub fn next_at(&self) -> Option<u64> {
        let first = self.flights.keys().next();
        first.map(|(at, _)| (*at).max(self.now))
    }

    /// Content of a named file as a reader would see it, for checks and reports.
    #[must_use]
    pub fn peek(&self, path: &str) -> Option<Vec<u8>> {
        let (inode, _) = self.tree.find(path)?;
        let file = self.tree.file(inode);
        Some(file.read(0, file.len() as usize))
    }

    /// Names in a directory, for checks and reports; `None` when it is missing.
    #[must_use]
    pub fn names(&self, path: &str) -> Option<Vec<super::DirEntry>> {
        self.tree.list(path).ok()
    }

    /// The paths of the files in or below `dir` that contain `bytes`.
    #[must_use]
    pub fn files_with(&self, dir: &str, bytes: &[u8]) -> Vec<String> {
        let search = |entry: super::DirEntry| {
            let path = format!("{dir}/{}", entry.name).trim_start_matches('/').to_owned();
            match self.peek(&path) {
                Some(file) => Vec::from_iter(memchr::memmem::find(&file, bytes).map(|_| path)),
                None => self.files_with(&path, bytes),
            }
        };
        self.names(dir).into_iter().flatten().flat_map(search).collect()
    }

    /// Flips one bit of a named file at rest. False when there is no such byte.
    pub fn flip_bit(&mut self, path: &str, pos: u64, bit: u8) -> bool {
        let Some((inode, _)) = self.tree.find(path) else {
            return false;
        };
        let hit = pos < self.tree.file(inode).len();
        if hit {
            self.tree.file_mut(inode).flip(pos, bit % 8);
        }
        hit
    }

    /// Makes the block at `pos` of a file unreadable until the whole block is rewritten.
    pub fn spoil(&mut self, path: &str, pos: u64) {
        if let Some((inode, _)) = self.tree.find(path) {
            self.tree.file_mut(inode).spoil(pos);
        }
    }

    /// Removes a file without the store's knowledge, as an external program might.
    pub fn lose_file(&mut self, path: &str) {
        let seq = self.next_seq();
        let _missing_anyway = self.tree.unlink(seq, path);
    }

    /// Flips a random bit in a random file of `class`. Returns the position within the file, but not its path.
    pub fn flip_random_bit(&mut self, class: FileClass) -> Option<u64> {
        let files = self.tree.files_of(class);
        let files: Vec<Inode> = files
            .into_iter()
            .filter(|inode| self.tree.file(*inode).len() > 0)
            .collect();
        if files.is_empty() {
            return None;
        }
        let inode = *self.rng.pick(&files);
        let pos = self.rng.below(self.tree.file(inode).len());
        let bit = self.rng.below(8) as u8;
        self.tree.file_mut(inode).flip(pos, bit);
        Some(pos)
    }

    /// Starts recording which blocks are read. Recording continues across crashes.
    pub fn watch_reads(&mut self) {
        self.reads = Some(BTreeSet::new());
    }

    /// Whether the block at `pos` was read since [`SimDisk::watch_reads`]. `path` is resolved on `earlier`, an earlier
    /// state of this disk. Bytes that are never read cannot affect the run.
    #[must_use]
    pub fn has_read(&self, earlier: &SimDisk, path: &str, pos: u64) -> bool {
        let Some(reads) = &self.reads else { return true };
        let file = earlier.tree.find(path);
        file.is_some_and(|(inode, _)| reads.contains(&(inode, pos / BLOCK as u64)))
    }

    /// Submits an operation; it completes in a later [`SimDisk::step`]. Ignored once the disk stopped.
    ///
    /// # Panics
    /// When the operation breaks the rules of the I/O interface; see the module documentation.
    pub fn submit(&mut self, id: OpId, op: DiskOp) {
        if self.stopped() {
            return;
        }
        let inode = self.check(id, &op);
        self.mounts.observe(&op);
        let kind = OpKind::of(&op);
        let fault = {
            let (class, path) = self.class_and_path(&op);
            let hit = self.plan.draw(kind, class, &path, &mut self.rng);
            hit.map(|hit| hit.what)
        };
        if let Some(fault) = fault {
            *self.fired.entry(format!("{kind:?}: {fault:?}")).or_default() += 1;
        }
        let at = self.now + self.latency(&op, fault);
        tracing::trace!(id = id.0, now = self.now, at, ?fault, "{}", self.describe(&op));
        self.serial += 1;
        self.add_to_trace(&[1, id.0, kind as u64, at, hash_of(&op)]);
        let flight = InFlightOp {
            id,
            op,
            inode,
            seq: self.seq,
            fault,
        };
        self.flights.insert((at, self.serial), flight);
        self.boundaries += u64::from(kind.changes_disk());
    }

    /// Executes the next operation that completes at or before `limit`, and advances the time to its completion. If
    /// there is none, advances the time to `limit` and returns `None`. Also returns `None` once the disk has stopped.
    pub fn step(&mut self, limit: u64) -> Option<Completion> {
        if self.stopped() {
            return None;
        }
        match self.next_at() {
            Some(at) if at <= limit => self.now = at,
            _ => {
                self.now = self.now.max(limit);
                return None;
            }
        }
        let (_, flight) = self.flights.pop_first()?;
        let kind = OpKind::of(&flight.op);
        let id = flight.id;
        let result = self.execute(flight);
        tracing::trace!(id = id.0, now = self.now, error = ?result.as_ref().err(), "{kind:?} done");
        self.add_to_trace(&[2, id.0, self.now, hash_of_result(&result)]);
        self.boundaries += u64::from(kind.changes_disk());
        Some(Completion { op: id, result })
    }

    /// Crashes, and returns the disk as the next process finds it: no file is open and nothing is in flight. `seed`
    /// decides what survives. The fault plan is kept.
    #[must_use]
    pub fn crash(mut self, kind: Crash, seed: u64) -> SimDisk {
        let mut rng = Rng::new(seed);
        for (_, flight) in std::mem::take(&mut self.flights) {
            self.interrupt(flight, kind, &mut rng);
        }
        self.files.clear();
        self.opening.clear();
        self.mounts.process_ended();
        if kind == Crash::Power {
            let keep = *rng.pick(&[0, 1, 2, 3, 4]);
            self.tree.lose_power(keep, &mut rng);
        }
        self.tree.collect(&BTreeSet::new());
        self.stop_at = None;
        self.sync_failed = false;
        self.cache_dropped = false;
        self.add_to_trace(&[3, kind as u64, seed]);
        self
    }

    fn add_to_trace(&mut self, words: &[u64]) {
        for word in words {
            self.trace = rng::mix(self.trace.rotate_left(5) ^ word);
        }
    }

    fn open_inodes(&self) -> BTreeSet<Inode> {
        self.files.values().map(|handle| handle.inode).collect()
    }

    fn handle(&self, file: FileId) -> &Handle {
        self.files
            .get(&file)
            .unwrap_or_else(|| panic!("{file:?} is not open"))
    }

    fn class_and_path(&self, op: &DiskOp) -> (Option<FileClass>, String) {
        match op {
            DiskOp::Open { path, how, .. } => (Some(how.class), path.clone()),
            DiskOp::Close { file }
            | DiskOp::Write { file, .. }
            | DiskOp::Read { file, .. }
            | DiskOp::Sync { file }
            | DiskOp::Resize { file, .. }
            | DiskOp::Allocate { file, .. }
            | DiskOp::PunchHole { file, .. } => {
                let handle = self.handle(*file);
                (Some(handle.class), handle.path.clone())
            }
            DiskOp::Rename { from, to } => (self.class_of(from), format!("{from} -> {to}")),
            DiskOp::Unlink { path } => (self.class_of(path), path.clone()),
            DiskOp::MakeDir { path }
            | DiskOp::RemoveDir { path }
            | DiskOp::SyncDir { path }
            | DiskOp::List { path } => (None, path.clone()),
            DiskOp::SyncAll => (None, String::new()),
        }
    }

    /// An operation with the name of its file, for traces.
    fn describe(&self, op: &DiskOp) -> String {
        let (_, path) = self.class_and_path(op);
        let kind = OpKind::of(op);
        match op {
            DiskOp::Write { pos, bufs, .. } => {
                let len: usize = bufs.iter().map(|buf| buf.len()).sum();
                format!("{kind:?} {path} {pos}+{len}")
            }
            DiskOp::Read { pos, len, .. } => format!("{kind:?} {path} {pos}+{len}"),
            DiskOp::Allocate { pos, len, .. } => format!("{kind:?} {path} {pos}+{len}"),
            DiskOp::Resize { len, .. } => format!("{kind:?} {path} to {len}"),
            DiskOp::PunchHole { len, .. } => format!("PunchHole {path} below {len}"),
            _ => format!("{kind:?} {path}"),
        }
    }

    fn class_of(&self, path: &str) -> Option<FileClass> {
        self.tree.find(path).map(|(_, class)| class)
    }

    /// Asserts the rules of the I/O interface. Returns the inode of a file operation.
    fn check(&mut self, id: OpId, op: &DiskOp) -> Option<Inode> {
        assert!(
            self.flights.values().all(|flight| flight.id != id),
            "{id:?} is already in flight"
        );
        self.check_names(op);
        let file = match op {
            DiskOp::Open { file, path, .. } => {
                assert!(
                    !self.files.contains_key(file) && self.opening.insert(*file),
                    "{file:?} is already open, opening {path}"
                );
                return None;
            }
            DiskOp::Close { file }
            | DiskOp::Write { file, .. }
            | DiskOp::Read { file, .. }
            | DiskOp::Sync { file }
            | DiskOp::Resize { file, .. }
            | DiskOp::Allocate { file, .. }
            | DiskOp::PunchHole { file, .. } => *file,
            _ => return None,
        };
        let handle = self.handle(file);
        self.check_access(op, handle);
        self.check_overlap(op, file, handle);
        Some(handle.inode)
    }

    /// Two changes of one name must not be in flight together, because their order is undefined.
    fn check_names(&self, op: &DiskOp) {
        for flight in self.flights.values() {
            for name in names_of(op) {
                for other in names_of(&flight.op) {
                    let apart = name.is_empty() || other.is_empty() || name != other;
                    assert!(apart, "{op:?} while {:?} is in flight", flight.op);
                }
            }
            let inside = moves_from(op, &flight.op) || moves_from(&flight.op, op);
            assert!(!inside, "{op:?} while {:?} is in flight", flight.op);
        }
    }

    fn check_access(&self, op: &DiskOp, handle: &Handle) {
        let path = &handle.path;
        let changes = matches!(
            op,
            DiskOp::Write { .. } | DiskOp::Resize { .. } | DiskOp::Allocate { .. } | DiskOp::PunchHole { .. }
        );
        assert!(handle.write || !changes, "{path} is open for reading only");
        if !is_direct(handle.class) {
            return;
        }
        let alignment = self.config.alignment as u64;
        let aligned = |n: u64| n.is_multiple_of(alignment);
        match op {
            DiskOp::Write { pos, bufs, .. } => {
                assert!(aligned(*pos), "misaligned write to {path} at {pos}");
                for buf in bufs {
                    let memory = buf.as_ptr() as usize;
                    assert!(
                        aligned(buf.len() as u64) && memory.is_multiple_of(BLOCK),
                        "misaligned buffer of {} bytes for {path} at {pos}",
                        buf.len()
                    );
                }
            }
            DiskOp::Read { pos, len, .. } => {
                assert!(
                    aligned(*pos) && aligned(*len as u64),
                    "misaligned read of {path} at {pos}, {len} bytes"
                );
            }
            _ => {}
        }
    }

    /// Operations of one file that depend on each other must not be in flight together.
    fn check_overlap(&self, op: &DiskOp, file: FileId, handle: &Handle) {
        let path = &handle.path;
        let range = written_range(op);
        for flight in self.flights.values() {
            if flight.inode != Some(handle.inode) {
                continue;
            }
            if let DiskOp::Close { .. } = op {
                let other = match &flight.op {
                    DiskOp::Write { file, .. }
                    | DiskOp::Read { file, .. }
                    | DiskOp::Sync { file }
                    | DiskOp::Resize { file, .. }
                    | DiskOp::Allocate { file, .. }
                    | DiskOp::PunchHole { file, .. }
                    | DiskOp::Close { file } => *file,
                    _ => continue,
                };
                assert!(other != file, "{path} is closed under {:?}", flight.op);
            }
            let resized = |a: &DiskOp, b: &DiskOp| {
                matches!(
                    (a, b),
                    (
                        DiskOp::Resize { .. },
                        DiskOp::Allocate { .. } | DiskOp::PunchHole { .. }
                    )
                )
            };
            assert!(
                !resized(op, &flight.op) && !resized(&flight.op, op),
                "{path} is resized and allocated at once"
            );
            if let (Some(a), Some(b)) = (&range, written_range(&flight.op)) {
                let apart = a.end <= b.start || b.end <= a.start;
                assert!(apart, "two writes in flight overlap in {path}: {a:?} and {b:?}");
            }
        }
    }

    fn latency(&mut self, op: &DiskOp, fault: Option<FaultKind>) -> u64 {
        let l = &self.config.latency;
        let blocks = |bytes: usize| bytes.div_ceil(BLOCK) as u64 * l.per_block;
        let mean = match op {
            DiskOp::Write { bufs, .. } => l.write + blocks(bufs.iter().map(|b| b.len()).sum()),
            DiskOp::Read { len, .. } => l.read + blocks(*len),
            DiskOp::Sync { .. } | DiskOp::SyncDir { .. } => l.sync,
            DiskOp::SyncAll => l.sync_all,
            _ => l.name,
        };
        let spread = self.rng.between(mean / 2, mean * 2);
        let slow = if self.rng.odds(1, 50) { 10 } else { 1 };
        let stall = match fault {
            Some(FaultKind::Stall(ns)) => ns,
            _ => 0,
        };
        spread * slow + stall
    }

    fn next_seq(&mut self) -> u64 {
        self.seq += 1;
        self.seq
    }

    /// Refuses growth of a file beyond the capacity.
    fn take_space(&self, inode: Inode, pos: u64, len: u64) -> Result<(), DiskError> {
        self.take_bytes(self.tree.file(inode).missing(pos, len))
    }

    fn take_bytes(&self, more: u64) -> Result<(), DiskError> {
        match self.config.capacity {
            Some(capacity) if more > 0 && self.used() + more > capacity => Err(DiskError::NoSpace),
            _ => Ok(()),
        }
    }

    fn execute(&mut self, flight: InFlightOp) -> Result<Done, DiskError> {
        let seq = self.next_seq();
        let fault = flight.fault;
        if let Some(FaultKind::Error(error)) = fault
            && !matches!(
                flight.op,
                DiskOp::Write { .. } | DiskOp::Sync { .. } | DiskOp::SyncAll
            )
        {
            if let DiskOp::Open { file, .. } = &flight.op {
                self.opening.remove(file);
            }
            return Err(error);
        }
        let inode = flight.inode.unwrap_or_default();
        match flight.op {
            DiskOp::Open { file, path, how } => self.open(seq, file, path, how),
            DiskOp::Close { file } => {
                self.files.remove(&file);
                let open = self.open_inodes();
                self.tree.collect(&open);
                Ok(Done::Ok)
            }
            DiskOp::Write {
                file,
                pos,
                bufs,
                sync,
            } => self
                .write(seq, file, pos, &join(&bufs), sync, fault)
                .inspect_err(|error| self.write_failed(seq, file, sync, *error)),
            DiskOp::Read { pos, len, .. } => {
                if let Some(reads) = &mut self.reads {
                    let blocks = pos / BLOCK as u64..(pos + len as u64).div_ceil(BLOCK as u64);
                    reads.extend(blocks.map(|block| (inode, block)));
                }
                if self.tree.file(inode).is_unreadable(pos, len as u64) {
                    Err(EIO)
                } else {
                    Ok(self.read(inode, pos, len, fault))
                }
            }
            DiskOp::Sync { .. } => self.sync(inode, flight.seq, fault),
            DiskOp::Resize { len, .. } => {
                self.tree.file_mut(inode).resize(seq, len);
                Ok(Done::Ok)
            }
            DiskOp::PunchHole { len, .. } => {
                self.tree.file_mut(inode).free_front(seq, len);
                Ok(Done::Ok)
            }
            DiskOp::Allocate { pos, len, .. } => {
                if self.config.reserves_all {
                    self.take_bytes(len)?;
                } else {
                    self.take_space(inode, pos, len)?;
                }
                self.tree.file_mut(inode).allocate(seq, pos, len);
                Ok(Done::Ok)
            }
            DiskOp::SyncAll => match fault {
                Some(FaultKind::Error(error)) => {
                    let evict = self.rng.odds(1, 2);
                    self.tree.sync_all_failed(flight.seq, evict, &mut self.rng);
                    self.sync_failed = true;
                    self.cache_dropped = true;
                    Err(error)
                }
                _ => {
                    self.sync_file_systems(flight.seq, seq);
                    if self.sync_failed { Err(EIO) } else { Ok(Done::Ok) }
                }
            },
            other => self.name(seq, flight.seq, other),
        }
    }

    fn name(&mut self, seq: u64, upto: u64, op: DiskOp) -> Result<Done, DiskError> {
        match op {
            DiskOp::Rename { from, to } => {
                let exists = |path| self.tree.find(path).is_some() || self.tree.dir_exists(path).is_ok();
                if to.len() > from.len() && exists(&from) && !exists(&to) {
                    self.take_bytes(self.rename_bytes)?;
                }
                self.tree.rename(seq, &from, &to)?;
            }
            DiskOp::Unlink { path } => self.tree.unlink(seq, &path)?,
            DiskOp::MakeDir { path } => {
                let full = self
                    .config
                    .capacity
                    .is_some_and(|c| self.used() + BLOCK as u64 > c);
                if full && self.tree.dir_exists(&path).is_err() {
                    return Err(DiskError::NoSpace);
                }
                self.tree.make_dir(seq, &path, self.mounts.device_of(&path))?;
            }
            DiskOp::RemoveDir { path } => self.tree.remove_dir(seq, &path)?,
            DiskOp::SyncDir { path } => self.tree.sync_dir(&path, upto)?,
            DiskOp::List { path } => return self.tree.list(&path).map(Done::Listed),
            _ => unreachable!("file operations are executed by `execute`"),
        }
        Ok(Done::Ok)
    }

    fn open(&mut self, seq: u64, file: FileId, path: String, how: super::OpenHow) -> Result<Done, DiskError> {
        self.opening.remove(&file);
        let inode = self.tree.open(seq, &path, how.class, how.create)?;
        let handle = Handle {
            inode,
            path,
            class: how.class,
            write: how.write,
        };
        self.files.insert(file, handle);
        let len = self.tree.file(inode).len();
        Ok(Done::Opened { len })
    }

    fn write(
        &mut self,
        seq: u64,
        file: FileId,
        pos: u64,
        bytes: &[u8],
        sync: bool,
        fault: Option<FaultKind>,
    ) -> Result<Done, DiskError> {
        let (inode, class) = (self.handle(file).inode, self.handle(file).class);
        self.take_space(inode, pos, bytes.len() as u64)?;
        if self.tree.file(inode).tears_unreadable(pos, bytes.len() as u64) {
            // As on Linux, the next syncfs reports this error too.
            self.sync_failed = true;
            return Err(EIO);
        }
        let durable = sync || class == FileClass::Journal;
        match fault {
            Some(FaultKind::Error(error)) => {
                if error != DiskError::NoSpace {
                    self.write_some_sectors(seq, inode, pos, bytes.to_vec());
                }
                return Err(error);
            }
            Some(FaultKind::TornWrite) => {
                self.write_some_sectors(seq, inode, pos, bytes.to_vec());
                return Err(EIO);
            }
            Some(FaultKind::ShortWrite) => {
                let landed = self.rng.index(bytes.len() / SECTOR + 1) * SECTOR;
                let landed = &bytes[..landed.min(bytes.len())];
                self.tree.file_mut(inode).write(seq, pos, landed, false);
                return Err(EIO);
            }
            Some(FaultKind::Lose) => {}
            Some(FaultKind::Misdirect) => self.misdirect(seq, class, bytes),
            _ => self.tree.file_mut(inode).write(seq, pos, bytes, durable),
        }
        if fault == Some(FaultKind::FlipOnWrite) && !bytes.is_empty() {
            let at = pos + self.rng.below(bytes.len() as u64);
            let bit = self.rng.below(8) as u8;
            self.tree.file_mut(inode).flip(at, bit);
        }
        Ok(Done::Ok)
    }

    /// A write with `sync` fails in its flush, and the device drops the unsynced data of all files.
    fn write_failed(&mut self, seq: u64, file: FileId, sync: bool, error: DiskError) {
        if sync && matches!(error, DiskError::Io(_)) {
            self.tree.sync_all_failed(seq, false, &mut self.rng);
            self.cache_dropped |= error.may_be_failed_flush();
        }
        let is_synced = sync || self.handle(file).class == FileClass::Journal;
        self.sync_failed |= is_synced && error.may_be_failed_flush();
    }

    /// Applies a failed write: arbitrary sectors of it are visible, and none are durable.
    fn write_some_sectors(&mut self, seq: u64, inode: Inode, pos: u64, mut bytes: Vec<u8>) {
        let file = self.tree.file_mut(inode);
        let mut old = file.read(pos, bytes.len());
        old.resize(bytes.len(), 0);
        mix_sectors(&mut bytes, &old, &mut self.rng);
        file.write_in_flight(seq, pos, &bytes);
    }

    /// Writes the bytes to a random block of a random file of `class`, without extending that file.
    fn misdirect(&mut self, seq: u64, class: FileClass, bytes: &[u8]) {
        let files = self.tree.files_of(class);
        let room = |inode: &Inode| self.tree.file(*inode).len() / BLOCK as u64;
        let files: Vec<Inode> = files.into_iter().filter(|inode| room(inode) > 0).collect();
        if files.is_empty() {
            return;
        }
        let inode = *self.rng.pick(&files);
        let block = self.rng.below(room(&inode));
        let pos = block * BLOCK as u64;
        let left = self.tree.file(inode).len() - pos;
        let bytes = &bytes[..bytes.len().min(left as usize)];
        self.tree.file_mut(inode).write(seq, pos, bytes, true);
    }

    fn read(&mut self, inode: Inode, pos: u64, len: usize, fault: Option<FaultKind>) -> Done {
        let file = self.tree.file(inode);
        let len = file.len().saturating_sub(pos).min(len as u64) as usize;
        if len == 0 {
            return Done::Read(BufSlice::empty());
        }
        let mut buf = AppendBuf::with_capacity(len);
        let bytes = &mut buf.spare()[..len];
        file.read_into(pos, bytes);
        let overlapping = self.flights.values().filter(|f| f.inode == Some(inode));
        for flight in overlapping {
            let DiskOp::Write { pos: at, bufs, .. } = &flight.op else {
                continue;
            };
            let data = join(bufs);
            let start = (*at).max(pos);
            let end = (*at + data.len() as u64).min(pos + bytes.len() as u64);
            if start < end {
                let target = &mut bytes[(start - pos) as usize..(end - pos) as usize];
                mix_sectors(
                    target,
                    &data[(start - at) as usize..(end - at) as usize],
                    &mut self.rng,
                );
            }
        }
        if fault == Some(FaultKind::FlipOnRead) {
            let at = self.rng.index(bytes.len());
            bytes[at] ^= 1 << self.rng.below(8);
        }
        buf.advance(len);
        Done::Read(buf.freeze())
    }

    fn sync(&mut self, inode: Inode, upto: u64, fault: Option<FaultKind>) -> Result<Done, DiskError> {
        match fault {
            Some(FaultKind::Error(error)) => {
                let evict = self.rng.odds(1, 2);
                let file = self.tree.file_mut(inode);
                file.sync_failed(upto, evict, &mut self.rng);
                self.sync_failed = true;
                Err(error)
            }
            _ if self.cache_dropped => Err(EIO),
            _ => {
                self.flush(self.tree.device(inode), upto);
                self.tree.file_mut(inode).sync(upto);
                Ok(Done::Ok)
            }
        }
    }

    fn sync_file_systems(&mut self, upto: u64, seq: u64) {
        for device in self.mounts.to_sync() {
            self.tree.sync_names(device, upto);
            self.cached.push((device, upto, seq));
        }
        for device in self.mounts.to_flush() {
            self.flush(device, seq);
        }
    }

    /// Makes durable what `SyncAll` operations had left in the cache of `device` by `upto`.
    fn flush(&mut self, device: Device, upto: u64) {
        let flushed = self
            .cached
            .extract_if(.., |(on, _, since)| *on == device && *since <= upto);
        if let Some(all) = flushed.map(|(_, all, _)| all).max() {
            self.tree.sync_files(device, all);
        }
    }

    /// The device rewrites whole physical blocks, so an interrupted write also corrupts the rest of the blocks that it
    /// touches.
    fn tear_neighbours(&mut self, inode: Inode, pos: u64, len: u64, rng: &mut Rng) {
        let grain = self.config.grain as u64;
        let end = pos + len;
        let file = self.tree.file_mut(inode);
        if file.class != FileClass::Journal {
            return;
        }
        for rest in [pos / grain * grain..pos, end..end.next_multiple_of(grain)] {
            for sector in rest.step_by(SECTOR) {
                if rng.odds(1, 4) {
                    file.flip(sector + rng.below(SECTOR as u64), rng.below(8) as u8);
                }
            }
        }
    }

    /// Applies an operation that was in flight at a crash: not at all, fully, or, for a write, in arbitrary sectors.
    fn interrupt(&mut self, flight: InFlightOp, kind: Crash, rng: &mut Rng) {
        if rng.odds(1, 4) || matches!(flight.fault, Some(FaultKind::Error(_) | FaultKind::Lose)) {
            return;
        }
        let seq = self.next_seq();
        let inode = flight.inode.unwrap_or_default();
        match flight.op {
            DiskOp::Write { pos, bufs, .. } => {
                let mut bytes = join(&bufs).into_owned();
                if self.take_space(inode, pos, bytes.len() as u64).is_err() {
                    return;
                }
                let file = self.tree.file_mut(inode);
                if rng.odds(1, 2) {
                    let mut old = file.read(pos, bytes.len());
                    old.resize(bytes.len(), 0);
                    mix_sectors(&mut bytes, &old, rng);
                }
                file.write_in_flight(seq, pos, &bytes);
                if kind == Crash::Power {
                    self.tear_neighbours(inode, pos, bytes.len() as u64, rng);
                }
            }
            DiskOp::Close { .. } | DiskOp::Read { .. } | DiskOp::List { .. } => {}
            op => {
                // The result does not matter, because the process has crashed.
                let _ = self.execute(InFlightOp {
                    op,
                    fault: None,
                    ..flight
                });
            }
        }
    }
}

impl Disk for SimDisk {
    fn run(&mut self, ops: Vec<DiskOp>) -> Result<Vec<Result<Done, DiskError>>, DiskGone> {
        let first = self.next_run;
        self.next_run += ops.len() as u64;
        let mut results: Vec<Option<Result<Done, DiskError>>> = vec![None; ops.len()];
        for (index, op) in ops.into_iter().enumerate() {
            self.submit(OpId(first + index as u64), op);
        }
        let mut waiting = results.len();
        while waiting > 0 {
            let Some(done) = self.step(u64::MAX) else {
                return Err(DiskGone("the simulated process crashed".to_owned()));
            };
            let index = done
                .op
                .0
                .checked_sub(first)
                .expect("nothing else is in flight while the disk runs operations to their end");
            results[index as usize] = Some(done.result);
            waiting -= 1;
        }
        Ok(results.into_iter().flatten().collect())
    }

    fn grain(&self) -> usize {
        self.config.grain
    }

    /// Does not draw from the disk's random stream, which would invalidate recorded seeds.
    fn secret(&mut self) -> u128 {
        u128::from(rng::mix(self.trace)) << 64 | u128::from(rng::mix(!self.trace))
    }
}

fn is_direct(class: FileClass) -> bool {
    match class {
        FileClass::Journal | FileClass::Checkpoint | FileClass::Segment | FileClass::Index => true,
        FileClass::Epochs | FileClass::Meta => false,
    }
}

/// The names an operation makes, moves or removes; "" for none.
fn names_of(op: &DiskOp) -> [&str; 2] {
    match op {
        DiskOp::Unlink { path } | DiskOp::MakeDir { path } | DiskOp::RemoveDir { path } => [path, ""],
        DiskOp::Rename { from, to } => [from, to],
        _ => ["", ""],
    }
}

/// Whether `op` renames or removes the segment that `open` opens, or a directory above it. The open might then get the
/// old file, which is being deleted. Files of other classes are rebuilt when they are lost.
fn moves_from(op: &DiskOp, open: &DiskOp) -> bool {
    let (DiskOp::Rename { from: name, .. } | DiskOp::Unlink { path: name }) = op else {
        return false;
    };
    match open {
        DiskOp::Open { path, how, .. } if how.class == FileClass::Segment && path.ends_with(".log") => {
            let rest = path.strip_prefix(name.as_str());
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        }
        _ => false,
    }
}

/// The byte range that an operation writes or truncates.
fn written_range(op: &DiskOp) -> Option<std::ops::Range<u64>> {
    match op {
        DiskOp::Write { pos, bufs, .. } => {
            let len: usize = bufs.iter().map(|buf| buf.len()).sum();
            Some(*pos..*pos + len as u64)
        }
        DiskOp::Resize { len, .. } => Some(*len..u64::MAX),
        _ => None,
    }
}

fn join(bufs: &[BufSlice]) -> Cow<'_, [u8]> {
    if let [only] = bufs {
        return Cow::Borrowed(&only[..]);
    }
    let mut bytes = Vec::with_capacity(bufs.iter().map(|buf| buf.len()).sum());
    bufs.iter().for_each(|buf| bytes.extend_from_slice(buf));
    Cow::Owned(bytes)
}

fn hash_of(op: &DiskOp) -> u64 {
    let text = |a: &str| u64::from(crc32fast::hash(a.as_bytes()));
    match op {
        DiskOp::Open { file, path, how } => text(path) ^ (u64::from(file.0) << 32) ^ how.class as u64,
        DiskOp::Write {
            file,
            pos,
            bufs,
            sync,
        } => {
            let mut crc = crc32fast::Hasher::new();
            bufs.iter().for_each(|buf| crc.update(buf));
            (u64::from(file.0) << 32) ^ rng::mix(*pos ^ u64::from(*sync)) ^ u64::from(crc.finalize())
        }
        DiskOp::Read { file, pos, len } => (u64::from(file.0) << 32) ^ rng::mix(*pos) ^ *len as u64,
        DiskOp::Close { file } | DiskOp::Sync { file } => u64::from(file.0),
        DiskOp::Resize { file, len } => (u64::from(file.0) << 32) ^ rng::mix(*len),
        DiskOp::Allocate { file, pos, len } => (u64::from(file.0) << 32) ^ rng::mix(*pos ^ rng::mix(*len)),
        DiskOp::PunchHole { file, len } => (u64::from(file.0) << 32) ^ rng::mix(!rng::mix(*len)),
        DiskOp::Rename { from, to } => text(from) ^ (text(to) << 32),
        DiskOp::Unlink { path }
        | DiskOp::MakeDir { path }
        | DiskOp::RemoveDir { path }
        | DiskOp::SyncDir { path }
        | DiskOp::List { path } => text(path),
        DiskOp::SyncAll => 0,
    }
}

fn hash_of_result(result: &Result<Done, DiskError>) -> u64 {
    match result {
        Ok(Done::Ok) => 1,
        Ok(Done::Opened { len }) => rng::mix(len ^ 2),
        Ok(Done::Read(bytes)) => u64::from(crc32fast::hash(bytes)) << 8 | 3,
        Ok(Done::Listed(entries)) => entries.iter().fold(4, |hash, entry| {
            rng::mix(hash ^ entry.len ^ u64::from(crc32fast::hash(entry.name.as_bytes())))
        }),
        Err(error) => u64::from(crc32fast::hash(error.to_string().as_bytes())) << 8 | 5,
    }
}
