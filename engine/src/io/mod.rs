//! I/O drivers and fault plans, for [`Options`](crate::Options).

// The interface between the sans-IO core and a driver: disk and socket operations, and their completions.
//
// The core names files by a [`FileId`] of its own choice, so that it can queue a write behind an open without
// waiting. Operations of one file that depend on each other are never in flight together; the driver may complete
// operations in any order. A buffer handed over in an operation is immutable until its completion.

#[doc(hidden)]
pub mod blocks;
#[doc(hidden)]
pub mod buf;
pub mod fault;
mod file_ids;
mod file_systems;
#[doc(hidden)]
pub mod idle_memory;
#[doc(hidden)]
pub mod mailbox;
#[doc(hidden)]
pub mod probe;
#[doc(hidden)]
pub mod rng;
#[doc(hidden)]
pub mod scheduler;
#[doc(hidden)]
pub mod sim;
#[doc(hidden)]
pub mod threads;
pub mod uring;

use std::fmt;
use std::hash::{BuildHasher, RandomState};

use buf::{AppendBuf, BufSlice};
pub(crate) use file_ids::FileIds;
use thiserror::Error;

/// Identifies an open file. The core picks the number, and the driver maps it to a descriptor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(hidden)]
pub struct FileId(pub u32);

/// Identifies an operation in flight; its completion carries the same id. Never reused within a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(hidden)]
pub struct OpId(pub u64);

/// What kind of bytes a file holds: for per-class fault plans, metrics and open flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum FileClass {
    /// Journal files: opened O_DIRECT | O_DSYNC.
    Journal,
    /// Checkpoint snapshots: O_DIRECT, synced explicitly.
    Checkpoint,
    /// Segment files: O_DIRECT, synced at checkpoints.
    Segment,
    /// Offset and time indexes: O_DIRECT, written in whole blocks.
    Index,
    /// Leader-epoch checkpoints and producer snapshots.
    Epochs,
    /// Small identity files (`node.meta`, `journal-set`, `partition.meta`); buffered.
    Meta,
}

/// How to open a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(hidden)]
pub struct OpenHow {
    /// Class of the file; decides direct I/O and O_DSYNC (see [`FileClass`]).
    pub class: FileClass,
    /// Create the file when it is missing (never truncates an existing one).
    pub create: bool,
    /// Open for writing too.
    pub write: bool,
}

/// An operation on the disk. Paths are relative to the data directory and use `/`.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub enum DiskOp {
    /// Opens `path` as `file`. Completes with [`Done::Opened`] and the file's length.
    Open {
        file: FileId,
        path: String,
        how: OpenHow,
    },
    /// Closes `file`; the id is free for reuse after the completion.
    Close { file: FileId },
    /// Writes `bufs`, one after the other, at `pos`. Completes when all bytes are written (the driver resubmits after a
    /// short write, EINTR and EAGAIN). With `sync`, and always in a journal file, the data is durable on completion,
    /// along with the file length and allocation that it needs (RWF_DSYNC, O_DSYNC).
    Write {
        file: FileId,
        pos: u64,
        bufs: Vec<BufSlice>,
        sync: bool,
    },
    /// Reads up to `len` bytes at `pos`; fewer only at the end of the file. Completes with [`Done::Read`].
    Read { file: FileId, pos: u64, len: usize },
    /// fdatasync.
    Sync { file: FileId },
    /// Sets the length (ftruncate).
    Resize { file: FileId, len: u64 },
    /// Allocates the range and extends the length to cover it (fallocate, mode 0).
    Allocate { file: FileId, pos: u64, len: u64 },
    /// Frees the first `len` bytes, which then read as zeros (`FALLOC_FL_PUNCH_HOLE`). Fault plans count it as an allocation.
    PunchHole { file: FileId, len: u64 },
    /// Renames; replaces an existing target.
    Rename { from: String, to: String },
    /// Removes a file. A missing one is [`DiskError::NotFound`].
    Unlink { path: String },
    /// Makes one directory. An existing one is [`DiskError::Exists`].
    MakeDir { path: String },
    /// Removes an empty directory.
    RemoveDir { path: String },
    /// fsync of a directory, so that names in it survive a power cut.
    SyncDir { path: String },
    /// syncfs of every file system in use, on the driver's helper thread. Afterwards directory entries survive a power
    /// cut, but file contents may stay in the device's cache until the next file sync. If several devices are written
    /// to, each is flushed.
    ///
    /// Once a sync or a synced write has failed on any shard, every later `SyncAll` fails: the data of all shards may
    /// have been lost.
    SyncAll,
    /// Lists a directory. Completes with [`Done::Listed`].
    List { path: String },
}

impl DiskOp {
    /// The file that it opens or uses.
    pub(crate) fn file_mut(&mut self) -> Option<&mut FileId> {
        match self {
            DiskOp::Open { file, .. }
            | DiskOp::Close { file }
            | DiskOp::Write { file, .. }
            | DiskOp::Read { file, .. }
            | DiskOp::Sync { file }
            | DiskOp::Resize { file, .. }
            | DiskOp::Allocate { file, .. }
            | DiskOp::PunchHole { file, .. } => Some(file),
            _ => None,
        }
    }
}

/// A directory entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub struct DirEntry {
    /// The name, without the directory.
    pub name: String,
    /// Whether the entry is a directory.
    pub is_dir: bool,
    /// Length in bytes (0 for directories).
    pub(crate) len: u64,
}

/// A successful completion.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub enum Done {
    /// The operation succeeded and returns no data.
    Ok,
    /// The file is open, and has this length.
    Opened { len: u64 },
    /// The bytes read; in a buffer aligned for direct I/O.
    Read(BufSlice),
    /// The entries of a directory, sorted.
    Listed(Vec<DirEntry>),
}

/// Why a disk operation failed. A failed write or sync is never retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum DiskError {
    /// ENOSPC or EDQUOT.
    #[error("no space left on the device")]
    NoSpace,
    /// ENOENT.
    #[error("no such file or directory")]
    NotFound,
    /// EEXIST or ENOTEMPTY.
    #[error("the file exists or the directory is not empty")]
    Exists,
    /// EACCES, EPERM or EROFS.
    #[error("{} (errno {})", if *.0 == libc::EROFS { "read-only file system" } else { "permission denied" }, .0)]
    Denied(i32),
    /// EMFILE or ENFILE.
    #[error("too many open files; raise LimitNOFILE")]
    TooManyFiles,
    /// Any other errno, usually EIO.
    #[error("input/output error (errno {0})")]
    Io(i32),
}

impl DiskError {
    /// The file to open is a link whose target is missing, perhaps only until its disk is mounted.
    pub(crate) const DANGLING_LINK: DiskError = DiskError::Io(libc::ENOLINK);

    /// The file must keep its bytes, because it has another name, such as in a backup.
    pub(crate) const LINKED: DiskError = DiskError::Io(libc::EMLINK);

    /// Whether a resource has run out, which deleting or closing files can free.
    pub(crate) fn is_exhaustion(self) -> bool {
        matches!(self, DiskError::NoSpace | DiskError::TooManyFiles)
    }

    /// Whether this error of a synced write counts as a failed sync. The kernel does not say whether the write or its
    /// flush failed, and a failed flush may drop what any file had in the device's cache.
    pub(crate) fn may_be_failed_flush(self) -> bool {
        !self.is_exhaustion() && !crate::canary::Canary::SyncedWriteFailsAlone.is_on()
    }
}

/// The completion of a disk operation.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct Completion {
    /// The operation's id.
    pub op: OpId,
    /// The operation's result.
    pub result: Result<Done, DiskError>,
}

/// A blocking disk interface, which startup and recovery use before a shard serves requests.
///
/// The real ring and the simulator both implement it. Operations of one call run concurrently and complete in any
/// order; the results come back in the order of `ops`.
#[doc(hidden)]
pub trait Disk {
    /// Runs all of `ops`. Returns `Err` when the driver has stopped permanently (a dead ring, a simulated crash).
    fn run(&mut self, ops: Vec<DiskOp>) -> Result<Vec<Result<Done, DiskError>>, DiskGone>;

    /// The direct I/O alignment of this disk, which is also the minimum journal frame grain: a power of two >= 4096.
    fn grain(&self) -> usize;

    /// Random bits that no client can predict, so that client records cannot imitate journal frames. A simulated disk
    /// derives them from its seed.
    fn secret(&mut self) -> u128 {
        // The keys of std's hash maps come from the kernel.
        let keyed = RandomState::new();
        u128::from(keyed.hash_one(0)) << 64 | u128::from(keyed.hash_one(1))
    }
}

/// The disk driver has stopped and executes no more operations.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the disk driver stopped: {0}")]
#[doc(hidden)]
pub struct DiskGone(pub String);

/// Identifies a connection between driver and core. A slot is reused only with a new generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[doc(hidden)]
pub struct ConnId {
    /// Slot.
    pub slot: u32,
    /// Generation of the slot.
    pub generation: u32,
}

impl fmt::Display for ConnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.slot, self.generation)
    }
}

/// A connection's descriptor in transit between shards. Dropping it closes the connection.
#[doc(hidden)]
pub type Socket = std::os::fd::OwnedFd;

/// An operation on the network.
#[derive(Debug)]
#[doc(hidden)]
pub enum NetOp {
    /// Sends the slices one after the other, after everything sent before on this connection.
    Send { conn: ConnId, bufs: Vec<BufSlice> },
    /// Stops receiving (back-pressure); bytes already received still arrive.
    Pause { conn: ConnId },
    /// Resumes receiving.
    Resume { conn: ConnId },
    /// Receives at most `bytes` at a time, so that little arrives after a pause. `None` lifts the limit.
    Ration { conn: ConnId, bytes: Option<u32> },
    /// Checks on a paused connection. Completes with [`NetEvent::HungUp`] if its peer has stopped sending, and otherwise not at all.
    Probe { conn: ConnId },
    /// Appends the next `len` received bytes to `buf`, which must have room for them, instead of delivering them. This
    /// receives large requests without a copy. Completes with [`NetEvent::Filled`]; at most one per connection at a
    /// time.
    Fill {
        conn: ConnId,
        buf: AppendBuf,
        len: usize,
    },
    /// Closes after what was queued for sending is sent, or at once with `abort`.
    Close { conn: ConnId, abort: bool },
    /// Stops all I/O and gives the descriptor up; completes with [`NetEvent::Released`].
    Release { conn: ConnId },
    /// Takes over a connection released by another shard, under a new id. Completes with [`NetEvent::Adopted`] carrying
    /// `tag`.
    Adopt { socket: Socket, tag: u64 },
}

/// A network event.
#[derive(Debug)]
#[doc(hidden)]
pub enum NetEvent<'a> {
    /// A new connection on a listener.
    Accepted {
        conn: ConnId,
        listener: u16,
        peer: std::net::SocketAddr,
    },
    /// Bytes received; only valid during the call that delivers them.
    Received { conn: ConnId, data: &'a [u8] },
    /// A [`NetOp::Fill`] has completed. If the connection ends first, the buffer is dropped instead.
    Filled { conn: ConnId, buf: AppendBuf },
    /// Another `bytes` queued bytes have been sent.
    Sent { conn: ConnId, bytes: usize },
    /// The peer of a paused connection has stopped sending. At most `unread` more bytes will be received.
    HungUp { conn: ConnId, unread: usize },
    /// The connection was closed by either side, or failed. Its id is now invalid.
    Closed { conn: ConnId },
    /// The connection left this shard. Its id is now invalid.
    Released { conn: ConnId, socket: Socket },
    /// An adopted connection is ready.
    Adopted { conn: ConnId, tag: u64 },
}
