//! A directory that fails where it is told: over FUSE it passes everything through to another directory.
//!
//! Nothing is cached on the way: every read, write and sync of the broker's ring comes here as it is, and the answer goes
//! back as it is, short or wrong. A write to a file opened with O_DSYNC is a write and a sync. Names and attributes are
//! looked up each time. Not passed through: links, times, owners, extended attributes, syncfs (the kernel does not tell
//! FUSE of it).

pub mod fault;
mod tree;

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fmt;
use std::fs::{self, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, InitFlags, KernelConfig, LockOwner, Mode, MountOption, OpenFlags, Owner, RenameFlags, ReplyAttr,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite,
    Request, SecurityContext, SetAttr, WriteFlags,
};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::process::is_root;
use crate::volume::run;
use fault::{Board, Effect, Operation};
use tree::Tree;

/// How long the kernel may keep what it was told about names and attributes: not at all.
const FRESH: Duration = Duration::ZERO;

/// Every name leads to one file for ever: numbers are not used twice.
const GENERATION: Generation = Generation(0);

/// Threads that answer the kernel.
const THREADS: usize = 2;

/// A mounted directory that fails; unmounted when dropped.
pub struct FaultyDir {
    mount: PathBuf,
    board: Arc<Board>,
    session: Option<BackgroundSession>,
}

impl fmt::Debug for FaultyDir {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FaultyDir")
            .field("mount", &self.mount)
            .field("board", &self.board)
            .finish()
    }
}

impl FaultyDir {
    /// Why there can be none here; `None` when there can.
    #[must_use]
    pub fn missing() -> Option<String> {
        if !is_root() {
            return Some("needs root to mount a FUSE file system".into());
        }
        if let Err(error) = File::options().read(true).write(true).open("/dev/fuse") {
            return Some(format!("/dev/fuse: {error}"));
        }
        run("unshare", &["--mount", "true"]).err()
    }

    /// Mounts `dir`/faulty, whose files are those of `dir`/true.
    ///
    /// # Panics
    /// When it cannot be mounted. Ask [`FaultyDir::missing`] first.
    #[must_use]
    pub fn new(dir: &Path) -> FaultyDir {
        let (mount, below) = (dir.join("faulty"), dir.join("true"));
        for path in [&mount, &below] {
            fs::create_dir(path).expect("the scratch folder is writable");
        }
        let board = Arc::new(Board::default());
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("ringfence-tests".into())];
        config.n_threads = Some(THREADS);
        let passage = Passage::new(&below, Arc::clone(&board));
        let session = fuser::spawn_mount(passage, &mount, &config).expect("it can be mounted");
        FaultyDir {
            mount,
            board,
            session: Some(session),
        }
    }

    /// Where it is mounted.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Where its faults are put up and taken down.
    #[must_use]
    pub fn board(&self) -> &Arc<Board> {
        &self.board
    }
}

impl Drop for FaultyDir {
    fn drop(&mut self) {
        self.board.clear();
        let session = self.session.take().expect("it is taken here only");
        let mount = self.mount.to_string_lossy();
        // Lazily where a panic left a user behind; the thread then ends with the process.
        match run("umount", &[&mount]).or_else(|_| run("umount", &["--lazy", &mount])) {
            Ok(()) => drop(session),
            Err(error) => eprintln!("left behind: {error}"),
        }
    }
}

/// A file that the broker has open.
struct Open {
    file: File,
    path: String,
    number: INodeNo,
}

/// The file system itself.
struct Passage {
    tree: Mutex<Tree>,
    open: Mutex<HashMap<u64, Arc<Open>>>,
    next: AtomicU64,
    board: Arc<Board>,
}

impl Passage {
    fn new(below: &Path, board: Arc<Board>) -> Passage {
        Passage {
            tree: Mutex::new(Tree::new(below)),
            open: Mutex::default(),
            next: AtomicU64::new(1),
            board,
        }
    }

    fn tree(&self) -> MutexGuard<'_, Tree> {
        self.tree.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn path(&self, number: INodeNo) -> Result<PathBuf, Errno> {
        self.tree().path(number).ok_or(Errno::ENOENT)
    }

    fn child(&self, parent: INodeNo, name: &OsStr) -> Result<PathBuf, Errno> {
        self.tree().child(parent, name).ok_or(Errno::ENOENT)
    }

    fn attributes_of(&self, path: &Path) -> Result<FileAttr, Errno> {
        let metadata = fs::symlink_metadata(path)?;
        Ok(attributes(self.tree().number(path), &metadata))
    }

    fn handles(&self) -> MutexGuard<'_, HashMap<u64, Arc<Open>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn opened(&self, handle: FileHandle) -> Result<Arc<Open>, Errno> {
        self.handles().get(&handle.0).cloned().ok_or(Errno::EBADF)
    }

    fn keep(&self, file: File, path: &Path) -> FileHandle {
        let handle = self.next.fetch_add(1, Ordering::Relaxed);
        let number = self.tree().number(path);
        let path = path.to_string_lossy().into_owned();
        self.handles()
            .insert(handle, Arc::new(Open { file, path, number }));
        FileHandle(handle)
    }

    fn open_file(&self, path: &Path, how: &mut OpenOptions, flags: i32) -> Result<FileHandle, Errno> {
        // Appending writes come with their position.
        let write = flags & libc::O_ACCMODE != libc::O_RDONLY;
        if flags & libc::O_DIRECT != 0 {
            failed(self.board.verdict(Operation::DirectOpen, &path.to_string_lossy()))?;
        }
        let file = how.read(true).write(write).open(path)?;
        Ok(self.keep(file, path))
    }

    /// A file by its handle or, as the kernel often names no handle and the file may have no name, by its number.
    fn find_open(&self, number: INodeNo, handle: Option<FileHandle>) -> Option<Arc<Open>> {
        let handles = self.handles();
        match handle {
            Some(handle) => handles.get(&handle.0).cloned(),
            None => handles.values().find(|open| open.number == number).cloned(),
        }
    }

    fn attributes_by(&self, number: INodeNo, handle: Option<FileHandle>) -> Result<FileAttr, Errno> {
        match self.find_open(number, handle) {
            Some(open) => Ok(attributes(number, &open.file.metadata()?)),
            None => self.attributes_of(&self.path(number)?),
        }
    }

    fn resize(&self, number: INodeNo, handle: Option<FileHandle>, size: u64) -> Result<(), Errno> {
        // One that is open for reading only cannot be cut.
        let open = handle.and_then(|handle| self.find_open(number, Some(handle)));
        match open {
            Some(open) => open.file.set_len(size)?,
            None => File::options()
                .write(true)
                .open(self.path(number)?)?
                .set_len(size)?,
        }
        Ok(())
    }

    /// Runs `job` with what happens to the request, now or when stalls end.
    fn answer(&self, effects: [Option<Effect>; 2], job: impl FnOnce([Option<Effect>; 2]) + Send + 'static) {
        if effects.contains(&Some(Effect::Stall)) {
            self.board.hold(Box::new(move || job([None; 2])));
        } else {
            job(effects);
        }
    }
}

/// The error that an effect is.
fn failed(effect: Option<Effect>) -> Result<(), Errno> {
    match effect {
        Some(Effect::Fail(errno)) => Err(Errno::from_i32(errno)),
        _ => Ok(()),
    }
}

/// Half of `length` in whole sectors, unless that is nothing.
fn short(length: usize) -> usize {
    match length / 2 / 512 * 512 {
        0 => length,
        half => half,
    }
}

fn flip(bytes: &mut [u8]) {
    let middle = bytes.len() / 2;
    if let Some(byte) = bytes.get_mut(middle) {
        *byte ^= 4;
    }
}

fn read(file: &File, offset: u64, size: usize, effect: Option<Effect>) -> Result<Vec<u8>, Errno> {
    failed(effect)?;
    let mut bytes = vec![0; size];
    let mut got = 0;
    while got < size {
        match file.read_at(&mut bytes[got..], offset + got as u64)? {
            0 => break,
            count => got += count,
        }
    }
    bytes.truncate(got);
    match effect {
        Some(Effect::Short) => bytes.truncate(short(got)),
        Some(Effect::FlipBit) => flip(&mut bytes),
        _ => {}
    }
    Ok(bytes)
}

fn write(file: &File, offset: u64, bytes: &mut [u8], effect: Option<Effect>) -> Result<usize, Errno> {
    failed(effect)?;
    let length = match effect {
        Some(Effect::Short) => short(bytes.len()),
        _ => bytes.len(),
    };
    if effect == Some(Effect::FlipBit) {
        flip(bytes);
    }
    if effect != Some(Effect::Lost) {
        file.write_all_at(&bytes[..length], offset)?;
    }
    Ok(length)
}

fn attributes(number: INodeNo, metadata: &Metadata) -> FileAttr {
    let time = |seconds: i64| UNIX_EPOCH + Duration::from_secs(seconds.unsigned_abs());
    FileAttr {
        ino: number,
        size: metadata.len(),
        blocks: metadata.blocks(),
        atime: time(metadata.atime()),
        mtime: time(metadata.mtime()),
        ctime: time(metadata.ctime()),
        crtime: UNIX_EPOCH,
        kind: if metadata.is_dir() { FileType::Directory } else { FileType::RegularFile },
        perm: (metadata.permissions().mode() & 0o7777) as u16,
        nlink: metadata.nlink() as u32,
        uid: metadata.uid(),
        gid: metadata.gid(),
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

/// Nothing is cached, and writes of one file run beside each other.
fn uncached() -> FopenFlags {
    FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES
}

fn finish(reply: ReplyEmpty, result: Result<(), Errno>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

fn finish_entry(reply: ReplyEntry, result: Result<FileAttr, Errno>) {
    match result {
        Ok(attributes) => reply.entry(&FRESH, &attributes, GENERATION),
        Err(error) => reply.error(error),
    }
}

fn finish_attr(reply: ReplyAttr, result: Result<FileAttr, Errno>) {
    match result {
        Ok(attributes) => reply.attr(&FRESH, &attributes),
        Err(error) => reply.error(error),
    }
}

impl Filesystem for Passage {
    /// Without this the kernel waits for each answer in the ring call of the shard; and where such an answer is short,
    /// io_uring (seen with Linux 6.18) goes on by itself at the old position, so the rest goes to the wrong place.
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let missing = |_| io::Error::other("this kernel has no asynchronous direct I/O for FUSE");
        config
            .add_capabilities(InitFlags::FUSE_ASYNC_DIO)
            .map_err(missing)
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let found = self
            .child(parent, name)
            .and_then(|path| self.attributes_of(&path));
        finish_entry(reply, found);
    }

    fn getattr(&self, _: &Request, number: INodeNo, handle: Option<FileHandle>, reply: ReplyAttr) {
        finish_attr(reply, self.attributes_by(number, handle));
    }

    fn setattr(
        &self,
        _: &Request,
        number: INodeNo,
        changes: SetAttr,
        handle: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let resized = changes
            .size
            .map_or(Ok(()), |size| self.resize(number, handle, size));
        finish_attr(reply, resized.and_then(|()| self.attributes_by(number, handle)));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _mode: Mode,
        _umask: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let made = self.child(parent, name).and_then(|path| {
            fs::create_dir(&path)?;
            self.attributes_of(&path)
        });
        finish_entry(reply, made);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let gone = self.child(parent, name).and_then(|path| {
            fs::remove_file(&path)?;
            self.tree().remove(&path);
            Ok(())
        });
        finish(reply, gone);
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let gone = self.child(parent, name).and_then(|path| {
            fs::remove_dir(&path)?;
            self.tree().remove(&path);
            Ok(())
        });
        finish(reply, gone);
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let rename = || -> Result<(), Errno> {
            if !flags.is_empty() {
                return Err(Errno::EINVAL);
            }
            let (from, to) = (self.child(parent, name)?, self.child(new_parent, new_name)?);
            fs::rename(&from, &to)?;
            self.tree().rename(&from, &to);
            Ok(())
        };
        finish(reply, rename());
    }

    fn open(&self, _: &Request, number: INodeNo, flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        let opened = self
            .path(number)
            .and_then(|path| self.open_file(&path, &mut File::options(), flags.0));
        match opened {
            Ok(handle) => reply.opened(handle, uncached()),
            Err(error) => reply.error(error),
        }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let create = || -> Result<(FileAttr, FileHandle), Errno> {
            let path = self.child(parent, name)?;
            let mut how = File::options();
            how.create(true).truncate(false).mode(mode.bits().into());
            let handle = self.open_file(&path, &mut how, flags.0 | libc::O_RDWR)?;
            Ok((self.attributes_of(&path)?, handle))
        };
        match create() {
            Ok((attributes, handle)) => reply.created(&FRESH, &attributes, GENERATION, handle, uncached()),
            Err(error) => reply.error(error),
        }
    }

    fn read(
        &self,
        _: &Request,
        _number: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let open = match self.opened(handle) {
            Ok(open) => open,
            Err(error) => return reply.error(error),
        };
        let effect = self.board.verdict(Operation::Read, &open.path);
        self.answer([effect, None], move |[effect, _]| {
            match read(&open.file, offset, size as usize, effect) {
                Ok(bytes) => reply.data(&bytes),
                Err(error) => reply.error(error),
            }
        });
    }

    fn write(
        &self,
        _: &Request,
        _number: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        _write_flags: WriteFlags,
        flags: OpenFlags,
        _owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let open = match self.opened(handle) {
            Ok(open) => open,
            Err(error) => return reply.error(error),
        };
        let effect = self.board.verdict(Operation::Write, &open.path);
        let synced = flags.0 & libc::O_DSYNC != 0;
        let sync = synced
            .then(|| self.board.verdict(Operation::Sync, &open.path))
            .flatten();
        let mut bytes = data.to_vec();
        self.answer([effect, sync], move |[effect, sync]| {
            // Where the sync fails the bytes may be there all the same.
            let written = write(&open.file, offset, &mut bytes, effect);
            match written.and_then(|count| failed(sync).map(|()| count)) {
                Ok(count) => reply.written(count as u32),
                Err(error) => reply.error(error),
            }
        });
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        _number: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        _owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        self.handles().remove(&handle.0);
        reply.ok();
    }

    /// Nobody cuts the power of what lies below, so there is nothing to do but to answer.
    fn fsync(&self, _: &Request, _number: INodeNo, handle: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        let open = match self.opened(handle) {
            Ok(open) => open,
            Err(error) => return reply.error(error),
        };
        let effect = self.board.verdict(Operation::Sync, &open.path);
        self.answer([effect, None], move |[effect, _]| finish(reply, failed(effect)));
    }

    fn fsyncdir(&self, _: &Request, number: INodeNo, _: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        let path = self.path(number).unwrap_or_default();
        let effect = self.board.verdict(Operation::Sync, &path.to_string_lossy());
        self.answer([effect, None], move |[effect, _]| finish(reply, failed(effect)));
    }

    fn fallocate(
        &self,
        _: &Request,
        _number: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let open = match self.opened(handle) {
            Ok(open) => open,
            Err(error) => return reply.error(error),
        };
        let effect = self.board.verdict(Operation::Allocate, &open.path);
        self.answer([effect, None], move |[effect, _]| {
            let mode = FallocateFlags::from_bits_retain(mode.bits() as u32);
            let allocate = || {
                fallocate(&open.file, mode, offset, length)
                    .map_err(|error| Errno::from(io::Error::from(error)))
            };
            finish(reply, failed(effect).and_then(|()| allocate()));
        });
    }

    fn readdir(&self, _: &Request, number: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let list = || -> Result<Vec<(INodeNo, FileType, std::ffi::OsString)>, Errno> {
            let path = self.path(number)?;
            let mut names = Vec::new();
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                let kind = FileType::from_std(entry.file_type()?).ok_or(Errno::EIO)?;
                names.push((self.tree().number(&entry.path()), kind, entry.file_name()));
            }
            names.sort_by(|a, b| a.2.cmp(&b.2));
            Ok(names)
        };
        match list() {
            Ok(names) => {
                for (place, (number, kind, name)) in names.into_iter().enumerate().skip(offset as usize) {
                    if reply.add(number, place as u64 + 1, kind, name) {
                        break;
                    }
                }
                reply.ok();
            }
            Err(error) => reply.error(error),
        }
    }

    fn statfs(&self, _: &Request, _number: INodeNo, reply: ReplyStatfs) {
        match self
            .path(INodeNo::ROOT)
            .and_then(|path| statvfs(&path).map_err(|error| Errno::from(io::Error::from(error))))
        {
            Ok(stat) => reply.statfs(
                stat.f_blocks,
                stat.f_bfree,
                stat.f_bavail,
                stat.f_files,
                stat.f_ffree,
                stat.f_bsize as u32,
                stat.f_namemax as u32,
                stat.f_frsize as u32,
            ),
            Err(error) => reply.error(error),
        }
    }
}
