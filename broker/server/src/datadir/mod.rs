//! The data directory: its lock, and the checks of node id, cluster id and format version.
//!
//! The lock is an flock on the file `lock`, so any process exit releases it. `node.meta` names the node that owns the
//! directory; another node's data is refused, and unrelated files are left alone. The file `reserve` holds allocated
//! space so that a node can start on a full disk.

pub mod drives;
pub mod given_limits;
pub mod last_time;
pub mod layout;
pub mod mount_guard;
pub mod mount_memory;
pub mod volatile;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use ringfence_engine::formats::meta::{MetaError, NodeMeta};
use ringfence_engine::io::blocks;
use ringfence_engine::recovery::JOURNAL_SET;
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, open, statvfs};
use rustix::io::Errno;
use thiserror::Error;

/// A process that was just killed holds its lock until the kernel has cleaned it up.
const LOCK_TRIES: u32 = 20;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

const LOCK: &str = "lock";
pub const NODE_META: &str = "node.meta";
pub const METADATA: &str = "metadata.redb";
const RESERVE: &str = "reserve";

/// Covers the writes of startup (the probe's files, a new journal set, the boot counter) and the free space that the
/// file system needs for its own transactions.
const RESERVE_BYTES: u64 = 4 << 20;

/// A smaller reserve is useless.
const MIN_RESERVE: u64 = 64 << 10;

/// Why a data directory cannot be used.
#[derive(Debug, Error)]
pub enum DataDirError {
    #[error("data directory {path} is in use by another process; stop it, or name another --data-dir")]
    InUse { path: PathBuf },
    #[error("{what} {path}: {source}{}", hint(source))]
    Io {
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{path} is not usable: {source}; restore it from a backup, or name another --data-dir")]
    Damaged { path: PathBuf, source: MetaError },
    #[error(
        "data directory {path} was written by format version {found}, this program reads {}; use the matching release",
        ringfence_engine::limits::FORMAT_VERSION
    )]
    OtherVersion { path: PathBuf, found: u32 },
    #[error(
        "data directory {path} belongs to node {found}, this is node {node}; check --node-id and --data-dir"
    )]
    OtherNode { path: PathBuf, node: u32, found: u32 },
    #[error("{path} belongs to another cluster than its directory; put the matching file back")]
    OtherCluster { path: PathBuf },
    #[error(
        "{path} holds '{name}', which is not ringfence's and would be overwritten; move it away, or name an empty directory"
    )]
    NotOurs { path: PathBuf, name: String },
    #[error("{path} is missing although the directory holds data; put it back, or name another --data-dir")]
    Missing { path: PathBuf },
}

fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => "; give the user that runs ringfence read and write access",
        io::ErrorKind::ReadOnlyFilesystem => {
            "; mount the file system writable, or under systemd name the directory in ReadWritePaths"
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "; free space first",
        _ => "",
    }
}

/// A data directory that this process has locked.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Locked while it is open.
    _lock: File,
}

impl DataDir {
    /// Creates the directory if it is missing, and locks it.
    ///
    /// # Errors
    /// When another process holds the lock, or the directory cannot be created or written.
    pub fn open(path: &Path) -> Result<DataDir, DataDirError> {
        make_dirs(path)?;
        let path = path.canonicalize().map_err(io_error("cannot resolve", path))?;
        let file = path.join(LOCK);
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&file)
            .map_err(io_error("cannot open", &file))?;
        if !try_lock(&lock).map_err(io_error("cannot lock", &file))? {
            return Err(DataDirError::InUse { path });
        }
        let data = DataDir { path, _lock: lock };
        data.release_reserve();
        Ok(data)
    }

    /// Frees the reserve for startup if blocks, inodes or quota have run out.
    fn release_reserve(&self) {
        let path = self.path.join(RESERVE);
        let Ok(file) = File::options().write(true).open(&path) else {
            return; // A new directory, or one that never had room for it.
        };
        if !(self.has_identity() || self.path.join(drives::LABEL).exists()) {
            return;
        }
        // `statvfs` does not show a user's quota, so try it out.
        let scratch = open(
            &self.path,
            OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC,
            Mode::RUSR,
        );
        let lacks_inode = matches!(scratch, Err(Errno::NOSPC | Errno::DQUOT));
        let free = statvfs(&self.path).map_or(0, |stat| stat.f_bavail.saturating_mul(stat.f_frsize));
        if !lacks_inode && free >= RESERVE_BYTES && !scratch.is_ok_and(|it| lacks_quota(&it.into())) {
            return;
        }
        // Truncate first: XFS frees the blocks of a removed file only later.
        let emptied = file.set_len(0).and_then(|()| file.sync_all());
        match emptied.and_then(|()| if lacks_inode { fs::remove_file(&path) } else { Ok(()) }) {
            Ok(()) => {
                tracing::warn!(free, "the disk is full; using the reserved space to start");
            }
            Err(error) => {
                tracing::warn!(%error, "the disk is full, and the reserved space cannot be used");
            }
        }
    }

    /// Reserves space for the next start on a full disk, as far as space is available.
    pub(crate) fn keep_reserve(&self) {
        let keep = || -> io::Result<u64> {
            let file = File::options()
                .create(true)
                .truncate(false)
                .write(true)
                .open(self.path.join(RESERVE))?;
            if file.metadata()?.blocks() * 512 >= RESERVE_BYTES {
                return Ok(RESERVE_BYTES);
            }
            let mut wanted = RESERVE_BYTES;
            loop {
                match fallocate(&file, FallocateFlags::empty(), 0, wanted) {
                    Ok(()) => break,
                    Err(Errno::NOSPC | Errno::DQUOT) if wanted > MIN_RESERVE => wanted /= 2,
                    Err(error) => return Err(error.into()),
                }
            }
            file.sync_all()?;
            File::open(&self.path)?.sync_all()?;
            Ok(wanted)
        };
        match keep() {
            Ok(RESERVE_BYTES) => blocks::own(&self.path.join(RESERVE)),
            Ok(bytes) => tracing::warn!(
                bytes,
                "only part of the space for a start on a full disk could be reserved"
            ),
            Err(error) => tracing::warn!(%error, "cannot reserve space for a start on a full disk"),
        }
    }

    /// The absolute path of the directory.
    #[must_use]
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Differs between this directory and a copy of its files, but not a snapshot of its device. 0 if it is unknown.
    pub(crate) fn fingerprint(&self) -> u64 {
        // Every start changes this file, so a restore replaces it.
        self.metadata().metadata().map_or(0, |file| {
            let born = file
                .created()
                .ok()
                .and_then(|it| it.duration_since(std::time::UNIX_EPOCH).ok());
            born.map_or(std::os::unix::fs::MetadataExt::ino(&file), |it| {
                it.as_nanos() as u64
            })
        })
    }

    /// The embedded metadata store's file.
    #[must_use]
    pub fn metadata(&self) -> PathBuf {
        self.path.join(METADATA)
    }

    /// Returns the directory's identity, or `None` for a new directory. Rewrites a damaged copy of the identity.
    ///
    /// # Errors
    /// When the directory belongs to another node, has another format version, is damaged, or holds data but no
    /// identity.
    pub fn identity(&self, node: u32) -> Result<Option<NodeMeta>, DataDirError> {
        let Some(meta) = self.read(NODE_META, NodeMeta::decode)? else {
            return if exists(&self.path.join(JOURNAL_SET))? || layout::holds_records(&self.path)? {
                Err(DataDirError::Missing {
                    path: self.path.join(NODE_META),
                })
            } else {
                self.check_unused().map(|()| None)
            };
        };
        if meta.node_id != node {
            return Err(DataDirError::OtherNode {
                path: self.path.clone(),
                node,
                found: meta.node_id,
            });
        }
        let path = self.path.join(NODE_META);
        if fs::read(&path).is_ok_and(|file| file != meta.encode()) {
            tracing::warn!(path = %path.display(), "a copy of the node's identity is damaged; rewriting it");
            self.set_identity(&meta)?;
        }
        Ok(Some(meta))
    }

    /// Also true if that is unknown: [`DataDir::identity`] then tells why.
    pub(crate) fn has_identity(&self) -> bool {
        may_exist(&self.path.join(NODE_META))
    }

    /// The reserve is created after the identity, so in a new directory a file of that name and another size is not
    /// ours.
    pub(crate) fn check_unused(&self) -> Result<(), DataDirError> {
        if self
            .path
            .join(RESERVE)
            .metadata()
            .is_ok_and(|file| ![0, RESERVE_BYTES].contains(&file.len()))
        {
            return Err(DataDirError::NotOurs {
                path: self.path.clone(),
                name: RESERVE.to_owned(),
            });
        }
        if self.path.join("meta.properties").exists() {
            tracing::warn!(path = %self.path.display(), "this is a log directory of Kafka: its topics are not imported, and Kafka may refuse the files added to it; prefer an empty directory");
        }
        tracing::info!(path = %self.path.display(), "no node has used this directory; it starts without topics");
        Ok(())
    }

    /// Marks a new directory as this node's.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn set_identity(&self, meta: &NodeMeta) -> Result<(), DataDirError> {
        replace(&self.path, NODE_META, &meta.encode())
    }

    /// The error for a metadata file of another cluster.
    #[must_use]
    pub(crate) fn foreign_metadata(&self) -> DataDirError {
        DataDirError::OtherCluster {
            path: self.metadata(),
        }
    }

    /// The error for a directory that has an identity but no metadata.
    #[must_use]
    pub(crate) fn lost_metadata(&self) -> DataDirError {
        DataDirError::Missing {
            path: self.metadata(),
        }
    }

    fn read<T>(
        &self,
        name: &str,
        decode: impl Fn(&[u8]) -> Result<T, MetaError>,
    ) -> Result<Option<T>, DataDirError> {
        let path = self.path.join(name);
        let Some(bytes) = read_if_present(&path)? else {
            return Ok(None);
        };
        match decode(&bytes) {
            Ok(value) => Ok(Some(value)),
            Err(MetaError::UnsupportedVersion { found }) => Err(DataDirError::OtherVersion {
                path: self.path.clone(),
                found,
            }),
            Err(source) => Err(DataDirError::Damaged { path, source }),
        }
    }
}

/// Whether a quota keeps a scratch file from growing to the size of the reserve.
fn lacks_quota(scratch: &File) -> bool {
    let grown = fallocate(scratch, FallocateFlags::empty(), 0, RESERVE_BYTES);
    // If this fails, closing the file frees the blocks.
    let _ = scratch.set_len(0);
    grown == Err(Errno::DQUOT)
}

/// Replaces a file atomically: write a temporary file, fsync, rename, fsync the directory.
pub(crate) fn replace(dir: &Path, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
    let path = dir.join(name);
    let temp = dir.join(format!("{name}.tmp"));
    let write = || -> io::Result<()> {
        let mut file = File::create(&temp)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temp, &path)?;
        File::open(dir)?.sync_all()
    };
    write().map_err(io_error("cannot write", &path))
}

/// Locks `file` until it is closed; false if another process keeps the lock.
pub(crate) fn try_lock(file: &File) -> io::Result<bool> {
    for _ in 0..=LOCK_TRIES {
        match file.try_lock() {
            Ok(()) => return Ok(true),
            Err(TryLockError::WouldBlock) => thread::sleep(LOCK_PAUSE),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Ok(false)
}

pub(crate) fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_path_buf();
    move |source| DataDirError::Io { what, path, source }
}

/// Turns the absence of `path` into `None`. Any other error says nothing about what is there.
pub(crate) fn if_present<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>, DataDirError> {
    match result {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(None)
        }
        result => result.map(Some).map_err(io_error("cannot read", path)),
    }
}

pub(crate) fn read_if_present(path: &Path) -> Result<Option<Vec<u8>>, DataDirError> {
    if_present(path, fs::read(path))
}

/// Unlike [`Path::exists`], this does not take an error for absence.
pub(crate) fn exists(path: &Path) -> Result<bool, DataDirError> {
    Ok(if_present(path, path.metadata())?.is_some())
}

/// Unlike [`Path::is_dir`], this does not take an error for absence.
pub fn is_dir(path: &Path) -> Result<bool, DataDirError> {
    Ok(if_present(path, path.metadata())?.is_some_and(|found| found.is_dir()))
}

/// Whether the cause lies with this process or the mount, and not with the file's contents or its disk.
pub fn is_inaccessible(error: &io::Error) -> bool {
    let causes = [
        Errno::ACCESS,
        Errno::PERM,
        Errno::ROFS,
        Errno::MFILE,
        Errno::NFILE,
        Errno::NOMEM,
    ];
    Errno::from_io_error(error).is_some_and(|errno| causes.contains(&errno))
}

/// For a caller that goes on to use `path`, and so meets the error itself.
pub(crate) fn may_exist(path: &Path) -> bool {
    exists(path).unwrap_or(true)
}

/// Creates `path` and its missing parents, and syncs the parent of each.
pub(crate) fn make_dirs(path: &Path) -> Result<(), DataDirError> {
    if path.is_dir() {
        return Ok(());
    }
    layout::refuse_dangling(path)
        .map_err(io::Error::other)
        .map_err(io_error("cannot use", path))?;
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    make_dirs(parent)?;
    fs::create_dir(path).map_err(io_error("cannot create", path))?;
    File::open(parent)
        .and_then(|dir| dir.sync_all())
        .map_err(io_error("cannot sync", parent))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use ringfence_engine::formats::meta::COPY_AT;

    use super::*;

    fn meta(node_id: u32) -> NodeMeta {
        NodeMeta {
            cluster_id: [1; 16],
            node_id,
            disk_id: [2; 16],
        }
    }

    #[test]
    fn a_new_directory_is_made_and_marked() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        let data = DataDir::open(&path).unwrap();
        assert_eq!(data.identity(1).unwrap(), None);
        data.set_identity(&meta(1)).unwrap();
        drop(data);
        let data = DataDir::open(&path).unwrap();
        assert_eq!(data.identity(1).unwrap(), Some(meta(1)));
    }

    #[test]
    fn only_a_file_that_would_be_overwritten_stops_a_first_start() {
        let dir = tempfile::tempdir().unwrap();
        for name in [
            LOCK,
            "thesis.tex",
            "metadata.redb.tmp",
            "lost+found",
            ".probe-1-2",
        ] {
            fs::write(dir.path().join(name), b"").unwrap();
        }
        let data = DataDir::open(dir.path()).unwrap();
        assert_eq!(data.identity(1).unwrap(), None);
        fs::write(dir.path().join(RESERVE), b"x").unwrap();
        let error = data.identity(1).unwrap_err();
        assert!(error.to_string().contains(RESERVE), "{error}");
        data.set_identity(&meta(1)).unwrap();
        assert_eq!(
            data.identity(1).unwrap(),
            Some(meta(1)),
            "a node's directory may hold them"
        );
    }

    #[test]
    fn only_one_holds_it() {
        let dir = tempfile::tempdir().unwrap();
        let _held = DataDir::open(dir.path()).unwrap();
        let error = DataDir::open(dir.path()).unwrap_err();
        assert_matches!(error, DataDirError::InUse { .. }, "{error}");
    }

    #[test]
    fn foreign_and_damaged_directories_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        data.set_identity(&meta(7)).unwrap();
        assert_matches!(
            data.identity(1),
            Err(DataDirError::OtherNode {
                node: 1,
                found: 7,
                ..
            })
        );
        let path = dir.path().join(NODE_META);
        let whole = fs::read(&path).unwrap();
        let mut bytes = whole.clone();
        bytes[20] ^= 1;
        fs::write(&path, &bytes).unwrap();
        assert_eq!(data.identity(7).unwrap(), Some(meta(7)));
        assert_eq!(fs::read(&path).unwrap(), whole);
        bytes[COPY_AT + 20] ^= 1;
        fs::write(&path, &bytes).unwrap();
        assert_matches!(data.identity(7), Err(DataDirError::Damaged { .. }));
        bytes[8] = 99;
        fs::write(&path, &bytes).unwrap();
        assert!(data.identity(7).is_err());
        fs::remove_file(&path).unwrap();
        let partition = ringfence_engine::types::PartitionId::default();
        fs::create_dir_all(dir.path().join(format!("logs/{partition}"))).unwrap();
        assert_matches!(data.identity(7), Err(DataDirError::Missing { .. }));
    }
}
