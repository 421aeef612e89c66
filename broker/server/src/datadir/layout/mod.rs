//! Parts of a data directory that are elsewhere: behind links, on mounts, or in `log.journal.dir`.
//!
//! The engine follows links and syncs whatever file system it reaches. Before it starts, this module checks that each
//! part exists, belongs to this data directory, and is not used by another process.

mod journals;
pub(crate) mod location;
mod ownership;
mod partitions;
mod relocate;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ringfence_engine::io::probe::{self, Finding};
use ringfence_engine::names::{self, JOURNAL, LOGS};
use ringfence_engine::recovery::JOURNAL_SET;
use ringfence_engine::types::PartitionId;
use rustix::fs::{AtFlags, CWD, FileType, StatxAttributes, StatxFlags, statvfs, statx};
use thiserror::Error;

use super::{DataDir, DataDirError, if_present, may_exist};
pub(crate) use journals::Journals;
pub use ownership::{MARKER, Ownership};

/// Why the parts of a data directory cannot be used.
#[derive(Debug, Error)]
pub enum LayoutError {
    #[error("{path} is a link to {target}, which does not exist; mount its disk, or correct the link")]
    Dangling { path: PathBuf, target: PathBuf },
    #[error(
        "{path} was a link or a mount at the last start, and its file {MARKER} is missing now; mount its disk. Only if that is \
         lost for good, create that file, empty, to start without its records"
    )]
    NotMounted { path: PathBuf },
    #[error(
        "{path} belongs to another data directory, or to an older or newer copy of this one; give each broker its own, and \
         restore all parts of a backup together. Only if the matching part is lost for good, copy this one aside and truncate \
         its file {MARKER} to 0 bytes: that can lose all its records"
    )]
    OtherOwner { path: PathBuf },
    #[error(
        "{path} belongs to another data directory, and this one is new; mount the drive with its data, or give each broker its own \
         --journal-dir. If that data was deleted or lost, empty the journal directory"
    )]
    OrphanedJournal { path: PathBuf },
    #[error(
        "{path} belongs to another data directory, {owner}, whose records this broker would overwrite; give each broker its own \
         --journal-dir and links, and make copies with `cp -aL`. If this directory replaces that one, first rename that"
    )]
    Shared { path: PathBuf, owner: PathBuf },
    #[error(
        "this data directory was copied without {path}, which its original may still use; make the copy with `cp -aL`, which follows \
         links. Only if the original is gone, truncate the file {MARKER} there to 0 bytes"
    )]
    NotCopied { path: PathBuf },
    #[error(
        "cannot tell whether the data directory that {file} names shares files with this one: {source}. Only if it is gone for good, \
         delete that file"
    )]
    OwnerUnknown { file: PathBuf, source: DataDirError },
    #[error(
        "{path} holds the files of partition {found}, as its partition.meta shows; move it away, and put the right directory there"
    )]
    Misplaced { path: PathBuf, found: PartitionId },
    #[error("{path} is in use by another process; stop it, or give each broker its own directory")]
    InUse { path: PathBuf },
    #[error(
        "{path} is damaged: {source}; check that all disks are mounted, then delete it and every {MARKER}"
    )]
    DamagedRecord {
        path: PathBuf,
        source: serde_json::Error,
    },
    #[error("the journal cannot move to {path}: {reason}")]
    CannotMove { path: PathBuf, reason: String },
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}

fn failed(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> LayoutError {
    let named = super::io_error(what, path);
    move |source| named(source).into()
}

/// A directory of the engine.
#[derive(Debug)]
struct Part {
    /// Relative to the data directory.
    path: String,
    /// A link or a mount point.
    is_external: bool,
}

/// Checks and locks the parts of `data`, and moves the journal to `journal_dir` if needed. Dropping the result releases
/// the locks.
pub(crate) fn open(data: &DataDir, journal_dir: Option<&Path>) -> Result<Ownership, LayoutError> {
    let data = data.path();
    let mut ownership = Ownership::read(data)?;
    if let Some(target) = journal_dir {
        relocate::adopt(data, target, &ownership)?;
    }
    let mut found = checked_parts(data, &ownership)?;
    ownership.lock_all(&found)?;
    relocate::clean_up(data, &ownership)?;
    if let Some(target) = journal_dir
        && relocate::move_journal(data, target, &mut ownership)?
    {
        found = parts(data)?;
    }
    ownership.renew(&found)?;
    location::note(data, data);
    Ok(ownership)
}

/// Checks the directory that has only the identity and metadata of a broker with several drives.
pub(crate) fn check_home(home: &DataDir) -> Result<(), LayoutError> {
    location::refuse_shared(home.path(), &[])
}

fn checked_parts(data: &Path, ownership: &Ownership) -> Result<Vec<Part>, LayoutError> {
    let found = parts(data)?;
    location::refuse_shared(data, &found)?;
    ownership.verify(&found)?;
    partitions::refuse_misplaced(data, &found)?;
    Ok(found)
}

/// Checks the parts of `data` without changing or locking anything; returns those that are links or mounts.
pub fn inspect(data: &Path) -> Result<Vec<PathBuf>, LayoutError> {
    let found = checked_parts(data, &Ownership::read(data)?)?;
    let external = found.iter().filter(|part| part.is_external);
    Ok(external.map(|part| data.join(&part.path)).collect())
}

/// One of `paths` for each file system other than that of `data`.
pub fn other_file_systems(data: &Path, paths: impl IntoIterator<Item = PathBuf>) -> Vec<PathBuf> {
    let mut seen = std::collections::BTreeSet::from_iter([None, device(data)]);
    paths
        .into_iter()
        .filter(|path| seen.insert(device(path)))
        .collect()
}

/// Examines the file system and device of a part; each finding names it.
pub fn examine(dir: &Path) -> impl Iterator<Item = Finding> {
    probe::examine_storage(dir).into_iter().map(|finding| Finding {
        found: format!("{}: {}", dir.display(), finding.found),
        ..finding
    })
}

/// Identifies the file system of `path`.
pub fn device(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|metadata| metadata.dev())
}

/// The subdirectory `name` of `data`, or `data` itself if that does not exist yet.
pub(crate) fn home_of(data: &Path, name: &str) -> PathBuf {
    Some(data.join(name))
        .filter(|path| may_exist(path))
        .unwrap_or_else(|| data.to_owned())
}

/// Total and usable bytes of the file system of `path`, if it reports them.
pub fn space(path: &Path) -> Option<(u64, u64)> {
    let stat = statvfs(path).ok().filter(|stat| stat.f_blocks > 0)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Some((bytes(stat.f_blocks), bytes(stat.f_bavail)))
}

/// Whether `data` holds a journal or a partition. Empty directories may be mount points prepared for a first start.
pub(crate) fn holds_records(data: &Path) -> Result<bool, DataDirError> {
    Ok(journals::holds_journal(&data.join(JOURNAL))?
        || !names_in(&data.join(LOGS), names::is_partition_dir)?.is_empty())
}

/// The directories that the engine is going to use, parents first. Looks at no segment.
fn parts(data: &Path) -> Result<Vec<Part>, LayoutError> {
    for name in [super::NODE_META, super::METADATA, JOURNAL_SET] {
        refuse_dangling(&data.join(name))?;
    }
    let mut paths = vec![JOURNAL.to_owned(), LOGS.to_owned()];
    if let Some(set) = journals::read_set(data)? {
        let generation = format!("{JOURNAL}/{}", set.generation);
        paths.push(generation.clone());
        paths.extend((0..set.shards).map(|shard| format!("{generation}/{shard}")));
        for file in journals::files_of(&data.join(generation))? {
            refuse_dangling(&file)?;
        }
    }
    let partitions = names_in(&data.join(LOGS), |name| {
        PartitionId::parse_dir_name(name).is_some()
    })?;
    paths.extend(partitions.iter().map(|name| format!("{LOGS}/{name}")));
    paths
        .into_iter()
        .filter_map(|path| part(data, path).transpose())
        .collect()
}

fn part(data: &Path, path: String) -> Result<Option<Part>, LayoutError> {
    let full = data.join(&path);
    let stat = match statx(CWD, &full, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::TYPE) {
        Err(rustix::io::Errno::NOENT) => return Ok(None),
        result => result
            .map_err(io::Error::from)
            .map_err(failed("cannot read", &full))?,
    };
    let is_link = FileType::from_raw_mode(stat.stx_mode.into()).is_symlink();
    if is_link {
        refuse_dangling(&full)?;
    }
    let is_external = is_link || stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT);
    Ok(Some(Part { path, is_external }))
}

/// Refuses a dangling link, which usually means that a disk is not mounted.
pub(crate) fn refuse_dangling(path: &Path) -> Result<(), LayoutError> {
    match fs::read_link(path) {
        Ok(target)
            if !path
                .try_exists()
                .map_err(failed("cannot follow the link", path))? =>
        {
            Err(LayoutError::Dangling {
                path: path.to_owned(),
                target,
            })
        }
        _ => Ok(()),
    }
}

/// The `wanted` names in `dir`, sorted; none if it is missing or not a directory.
fn names_in(dir: &Path, wanted: impl Fn(&str) -> bool) -> Result<Vec<String>, DataDirError> {
    let mut found = Vec::new();
    for entry in if_present(dir, fs::read_dir(dir))?.into_iter().flatten() {
        let name = entry.map_err(super::io_error("cannot read", dir))?.file_name();
        found.extend(name.into_string().ok().filter(|name| wanted(name)));
    }
    found.sort();
    Ok(found)
}

/// Whether both exist, and are one file or directory.
pub(crate) fn is_same(a: &Path, b: &Path) -> Result<bool, DataDirError> {
    let identity =
        |path: &Path| if_present(path, path.metadata()).map(|dir| dir.map(|dir| (dir.dev(), dir.ino())));
    let first = identity(a)?;
    Ok(first.is_some() && first == identity(b)?)
}

fn sync_dir(dir: &Path) -> Result<(), LayoutError> {
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(failed("cannot sync", dir))
}

fn remove_file(path: &Path) -> Result<(), LayoutError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(failed("cannot remove", path)),
    }
}

#[cfg(test)]
mod tests;
