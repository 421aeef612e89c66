//! Gives a file blocks of its own, so that overwriting it needs no free space.
//!
//! Its length proves nothing: a copy may have holes, and a reflink shares the blocks of both the copy and the original.

#![allow(unsafe_code)]

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate, fstatvfs};

use crate::names::is_shard_file;

/// Left free for the other writes of a start.
const MARGIN_BYTES: u64 = 8 << 20;

const FS_IOC_FIEMAP: libc::Ioctl = libc::_IOWR::<[u64; 4]>(b'f' as u32, 11);
const FIEMAP_EXTENT_SHARED: u32 = 0x2000;
const EXTENTS_PER_CALL: usize = 32;

/// Linux's `struct fiemap_extent`.
#[repr(C)]
#[derive(Default)]
struct Extent {
    logical: u64,
    _physical: u64,
    length: u64,
    _reserved64: [u64; 2],
    flags: u32,
    _reserved: [u32; 3],
}

/// Linux's `struct fiemap`.
#[repr(C)]
#[derive(Default)]
struct ExtentMap {
    start: u64,
    length: u64,
    _flags: u32,
    mapped: u32,
    capacity: u32,
    _reserved: u32,
    extents: [Extent; EXTENTS_PER_CALL],
}

const _: () = assert!(size_of::<ExtentMap>() == 32 + 56 * EXTENTS_PER_CALL);

fn map(file: &File, range: Range<u64>) -> io::Result<ExtentMap> {
    let mut map = ExtentMap {
        start: range.start,
        length: range.end - range.start,
        capacity: EXTENTS_PER_CALL as u32,
        ..ExtentMap::default()
    };
    // SAFETY: `map` has the kernel's layout, and room for the `capacity` extents that the kernel may write.
    match unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP, &raw mut map) } {
        0 => Ok(map),
        _ => Err(io::Error::last_os_error()),
    }
}

/// A range that the file does not own, and the mode of `fallocate` that changes that.
type Gap = (Range<u64>, FallocateFlags);

fn mapped_gaps(file: &File, len: u64) -> io::Result<Vec<Gap>> {
    let (mut gaps, mut pos) = (Vec::new(), 0);
    while pos < len {
        let (map, from) = (map(file, pos..len)?, pos);
        for extent in map.extents.iter().take(map.mapped as usize) {
            let start = extent.logical.clamp(pos, len);
            gaps.push((pos..start, FallocateFlags::empty()));
            pos = (extent.logical + extent.length).clamp(start, len);
            if extent.flags & FIEMAP_EXTENT_SHARED != 0 {
                gaps.push((start..pos, FallocateFlags::UNSHARE_RANGE));
            }
        }
        if pos == from {
            break;
        }
    }
    gaps.push((pos..len, FallocateFlags::empty()));
    gaps.retain(|(range, _)| !range.is_empty());
    Ok(gaps)
}

/// A full XFS refuses even a range that is allocated already, so only these may be asked for.
fn gaps(file: &File, len: u64) -> io::Result<Vec<Gap>> {
    mapped_gaps(file, len).or_else(|_| {
        // A file system without extent maps still counts blocks.
        let is_sparse = file.metadata()?.blocks() * 512 < len;
        Ok(Vec::from_iter(
            is_sparse.then_some((0..len, FallocateFlags::empty())),
        ))
    })
}

/// Fills the holes of a file and copies its shared blocks, without changing its content. Nothing else may be writing it.
///
/// A failure is only logged, because the file works as long as the disk has space.
pub fn own(path: &Path) {
    match try_own(path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(
            path = %path.display(), %error,
            "a copy has left this file with holes or shared blocks, so it cannot be written once the disk is full; free space or move \
             the copy to another file system, and restart"
        ),
    }
}

fn try_own(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    let gaps = gaps(&file, file.metadata()?.len())?;
    if gaps.is_empty() {
        return Ok(());
    }
    let (bytes, stat) = (
        gaps.iter().map(|(range, _)| range.end - range.start).sum::<u64>(),
        fstatvfs(&file)?,
    );
    if bytes + MARGIN_BYTES > stat.f_bavail.saturating_mul(stat.f_frsize) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    tracing::debug!(path = %path.display(), bytes, "allocating holes and shared blocks");
    let file = File::options().write(true).open(path)?;
    // No sync: if a crash undoes this, the next start repeats it.
    gaps.into_iter().try_for_each(|(range, mode)| {
        Ok(fallocate(
            &file,
            mode | FallocateFlags::KEEP_SIZE,
            range.start,
            range.end - range.start,
        )?)
    })
}

/// Calls [`own`] for the journal files and snapshots in a shard's directory. Recovery reports those that are missing.
pub fn own_journal(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_some_and(is_shard_file) {
            own(&entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn holes_are_allocated_and_the_content_stays() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for extent in 1..=2 * EXTENTS_PER_CALL as u64 {
            file.as_file().write_all_at(b"data", extent << 16).unwrap();
        }
        file.as_file().set_len(5 << 20).unwrap();
        file.as_file().sync_all().unwrap();
        let content = fs::read(&file).unwrap();
        try_own(file.path()).unwrap();
        assert!(file.as_file().metadata().unwrap().blocks() * 512 >= 5 << 20);
        assert!(gaps(file.as_file(), 5 << 20).unwrap().is_empty());
        assert!(fs::read(&file).unwrap() == content);
    }
}
