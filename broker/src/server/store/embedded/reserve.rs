//! Disk space set aside for a metadata file, so that on a full disk a node still starts, hands out producer ids and
//! deletes topics.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

const MIN_BYTES: u64 = 4 << 20;

/// Allocates the holes of the file and room for `records` more bytes of records. Its length stays as it is.
///
/// # Errors
/// Only when the disk is full: a file system that cannot preallocate is used without a reserve.
pub(super) fn reserve(path: &Path, records: u64) -> io::Result<()> {
    match allocate(path, records) {
        Err(error) if !matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            tracing::debug!(%error, path = %path.display(), "the metadata file has no reserve");
            Ok(())
        }
        result => result,
    }
}

/// Restores the reserve as far as there is space: growth uses it up, and a truncation by redb frees it.
pub(super) fn renew(path: &Path) {
    if let Err(error) = reserve(path, 0) {
        tracing::warn!(%error, path = %path.display(), "cannot reserve space for the metadata file");
    }
}

fn allocate(path: &Path, records: u64) -> io::Result<()> {
    let stat = path.metadata()?;
    // redb doubles its file when it grows, and rounds a value up to a power of two.
    let wanted = MIN_BYTES.max(2 * (stat.len() + 2 * records));
    // A full XFS refuses even a range that is allocated already.
    if stat.blocks() * 512 >= wanted {
        return Ok(());
    }
    let file = File::options().write(true).open(path)?;
    Ok(fallocate(&file, FallocateFlags::KEEP_SIZE, 0, wanted)?)
}
