//! Disk space set aside for a metadata file, so that on a full disk a node still starts, hands out producer ids and
//! deletes topics.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};

const MIN_BYTES: u64 = 4 << 20;

/// Allocates the holes of the file and room for `records` more bytes of records. Its length stays as it is.
///
/// # Errors
/// Only when the disk is full: a file system that cannot preallocate is used without a reserve.
pub(super) fn reserve(path: &Path, records: u64) -> io::Result<()> {
    match allocate(path, records) {
        Err(error) if !is_full(&error) => {
            tracing::debug!(%error, path = %path.display(), "the metadata file has no reserve");
            Ok(())
        }
        result => result,
    }
}

/// Keeps the reserve of a metadata file and its copy.
#[derive(Debug)]
pub(super) struct Reserve {
    paths: [PathBuf; 2],
    is_postponed: bool,
}

impl Reserve {
    pub(super) fn new(paths: [PathBuf; 2]) -> Reserve {
        Reserve {
            paths,
            is_postponed: false,
        }
    }

    pub(super) fn postpone(&mut self) {
        self.is_postponed = true;
    }

    pub(super) fn keep(&mut self) {
        self.is_postponed = false;
        self.renew();
    }

    /// Restores the reserve as far as there is space: growth uses it up, and a truncation by redb frees it.
    pub(super) fn renew(&self) {
        for path in self.paths.iter().filter(|_| !self.is_postponed) {
            if let Err(error) = allocate(path, 0)
                && is_full(&error)
            {
                tracing::warn!(%error, path = %path.display(), "cannot reserve space for the metadata file");
            }
        }
    }
}

impl Drop for Reserve {
    /// redb truncates a file when it closes it.
    fn drop(&mut self) {
        self.renew();
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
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
