//! Blocking calls on directories, for the helper thread.

use std::ffi::CStr;
use std::os::fd::OwnedFd;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, fsync, mkdirat, openat, renameat, statat, symlinkat};
use rustix::io::Errno;

use crate::io::DirEntry;
use crate::names;

pub(super) fn open(root: &OwnedFd, path: impl rustix::path::Arg) -> Result<OwnedFd, Errno> {
    openat(
        root,
        path,
        OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )
}

/// The entries of a directory, sorted.
pub(super) fn list(root: &OwnedFd, path: &CStr) -> Result<Vec<DirEntry>, Errno> {
    let mut stream = Dir::new(open(root, path)?)?;
    let mut entries = Vec::new();
    while let Some(entry) = stream.read() {
        let entry = entry?;
        if ![c".", c".."].contains(&entry.file_name()) {
            entries.extend(describe(&stream, entry.file_name())?);
        }
    }
    entries.sort_unstable();
    Ok(entries)
}

/// Examines one entry. Links are followed only if the engine uses their name. Returns `None` for missing entries,
/// dangling links, and foreign entries that cannot be examined.
fn describe(directory: &Dir, raw_name: &CStr) -> Result<Option<DirEntry>, Errno> {
    let name = raw_name.to_string_lossy().into_owned();
    let is_ours =
        names::is_partition_file(&name) || names::is_shard_file(&name) || names::is_directory(&name);
    let flags = if is_ours { AtFlags::empty() } else { AtFlags::SYMLINK_NOFOLLOW };
    let stat = match statat(directory.fd()?, raw_name, flags) {
        Ok(stat) => stat,
        Err(Errno::NOENT | Errno::LOOP | Errno::NOTDIR) => return Ok(None),
        Err(errno) if is_ours => return Err(errno),
        Err(_) => return Ok(None),
    };
    let is_dir = FileType::from_raw_mode(stat.st_mode).is_dir();
    let len = if is_dir { 0 } else { u64::try_from(stat.st_size).unwrap_or(0) };
    Ok(Some(DirEntry { name, is_dir, len }))
}

/// Replaces the rename of a partition directory that is a mount point: its files move to a subdirectory, and `to`
/// becomes a link to that. If a crash interrupts this, recovery repeats the deletion.
pub(super) fn vacate_mount_point(root: &OwnedFd, from: &CStr, to: &CStr) -> Result<(), Errno> {
    let (old_name, new_name) = (file_name(from), file_name(to));
    if !names::is_partition_dir(old_name) {
        return Err(Errno::BUSY);
    }
    let mount = open(root, from)?;
    // An earlier attempt may have failed halfway on a full disk.
    let or_exists = |errno| if errno == Errno::EXIST { Ok(()) } else { Err(errno) };
    mkdirat(&mount, new_name, Mode::RWXU).or_else(or_exists)?;
    symlinkat(format!("{old_name}/{new_name}"), root, to).or_else(or_exists)?;
    for DirEntry { name, is_dir, .. } in list(root, from)? {
        if !is_dir && names::is_partition_file(&name) {
            renameat(&mount, &name, &mount, format!("{new_name}/{name}"))?;
        }
    }
    fsync(&mount)
}

fn file_name(path: &CStr) -> &str {
    let path = path.to_str().unwrap_or_default();
    path.rsplit('/').next().unwrap_or(path)
}
