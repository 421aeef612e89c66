//! Finds and deletes the files of journal generations and deleted partitions. Other files in their directories stay, and
//! so do those directories.

use super::{Files, RecoverError};
use crate::io::{DirEntry, DiskError, DiskOp, Done};
use crate::names::SNAPSHOT_FILES;
use crate::names::{self, JOURNAL, LOGS};

/// Whether any generation has a journal file or snapshot.
pub(super) fn any_exists(files: &mut Files<'_>) -> Result<bool, RecoverError> {
    for (_, generation) in numbered(files, JOURNAL)? {
        for (_, shard) in numbered(files, &generation)? {
            if list(files, &shard)?.iter().any(is_shard_file) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Deletes the generations before `current`, and the next one, which an interrupted switch may have left. A higher number
/// is not ours: a backup named after its date, for instance.
pub(super) fn remove_others(files: &mut Files<'_>, current: u64) -> Result<(), RecoverError> {
    for (number, generation) in numbered(files, JOURNAL)? {
        if !(1..current).contains(&number) && number != current + 1 {
            continue;
        }
        for (_, shard) in numbered(files, &generation)? {
            let entries = list(files, &shard)?;
            remove_shard_files(files, &shard, &entries)?;
            remove_if_empty(files, shard)?;
        }
        remove_if_empty(files, generation)?;
    }
    Ok(())
}

/// Deletes a journal that is still current but holds nothing. Snapshots go first: without them, what a crash leaves counts
/// as unfinished instead of damaged.
pub(super) fn discard_unused(files: &mut Files<'_>, dir: &str) -> Result<(), RecoverError> {
    let (snapshots, ring): (Vec<_>, Vec<_>) = list(files, dir)?
        .into_iter()
        .partition(|entry| SNAPSHOT_FILES.contains(&entry.name.as_str()));
    for entries in [snapshots, ring] {
        remove_shard_files(files, dir, &entries)?;
        files.one(dir, DiskOp::SyncDir { path: dir.to_owned() })?;
    }
    Ok(())
}

/// Deletes the journal files and snapshots among the `entries` of `dir`.
pub(super) fn remove_shard_files(
    files: &mut Files<'_>,
    dir: &str,
    entries: &[DirEntry],
) -> Result<(), RecoverError> {
    for entry in entries.iter().filter(|entry| is_shard_file(entry)) {
        let path = format!("{dir}/{}", entry.name);
        files.one(&path, DiskOp::Unlink { path: path.clone() })?;
    }
    Ok(())
}

/// Durably deletes the directory of a deleted partition, on a disk that is too full to rename it.
pub(super) fn remove_partition(files: &mut Files<'_>, dir: String) -> Result<(), RecoverError> {
    let entries = list(files, &dir)?;
    let ours = entries
        .iter()
        .filter(|entry| !entry.is_dir && names::is_partition_file(&entry.name));
    for path in ours.map(|entry| format!("{dir}/{}", entry.name)) {
        files.one(&path, DiskOp::Unlink { path: path.clone() })?;
    }
    remove_if_empty(files, dir)?;
    files
        .one(
            LOGS,
            DiskOp::SyncDir {
                path: LOGS.to_owned(),
            },
        )
        .map(drop)
}

fn is_shard_file(entry: &DirEntry) -> bool {
    !entry.is_dir && names::is_shard_file(&entry.name)
}

fn remove_if_empty(files: &mut Files<'_>, path: String) -> Result<(), RecoverError> {
    match files.one(&path, DiskOp::RemoveDir { path: path.clone() }) {
        // It holds other files, or is a link or a mount point.
        Err(RecoverError::Disk {
            error: DiskError::Exists | DiskError::Io(libc::ENOTDIR | libc::EBUSY),
            ..
        }) => {
            tracing::info!(path, "this directory is no longer used and may be removed");
            Ok(())
        }
        Err(RecoverError::Disk {
            error: DiskError::NotFound,
            ..
        }) => Ok(()),
        result => result.map(drop),
    }
}

/// The numbered subdirectories of `dir`, with their paths.
fn numbered(files: &mut Files<'_>, dir: &str) -> Result<Vec<(u64, String)>, RecoverError> {
    let directories = list(files, dir)?.into_iter().filter(|entry| entry.is_dir);
    Ok(directories
        .filter_map(|entry| Some((names::number(&entry.name)?, format!("{dir}/{}", entry.name))))
        .collect())
}

/// The entries of a directory; none if it is missing.
pub(super) fn list(files: &mut Files<'_>, path: &str) -> Result<Vec<DirEntry>, RecoverError> {
    match files.one(
        path,
        DiskOp::List {
            path: path.to_owned(),
        },
    ) {
        Ok(Done::Listed(entries)) => Ok(entries),
        Ok(_)
        | Err(RecoverError::Disk {
            error: DiskError::NotFound,
            ..
        }) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}
