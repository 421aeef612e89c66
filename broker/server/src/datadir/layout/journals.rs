//! Inspects the journal directory before the engine starts. Damage is left for recovery to report.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ringfence_engine::formats::meta::JournalSet;
use ringfence_engine::journal::FileHeader;
use ringfence_engine::limits::BLOCK;
use ringfence_engine::names::{self, JOURNAL};
use ringfence_engine::partition::snapshot::SNAPSHOT_FILES;
use ringfence_engine::recovery::{JOURNAL_SET, journal_dir};

use super::{LayoutError, names_in};
use crate::datadir::{DataDirError, is_dir, may_exist, read_if_present};

/// The journals found at startup.
#[derive(Debug, Default)]
pub(crate) struct Journals {
    /// Number of shards and bytes per shard, if all shards have a journal.
    pub(crate) complete: Option<(u16, u64)>,
    /// The length of each file, if all shards have a journal.
    pub(crate) file_bytes: Option<u64>,
    /// The frame grain that the journals were written with.
    pub(crate) grain: Option<usize>,
    /// Bytes of unfinished journals, which startup deletes or reuses.
    pub(crate) reclaimable: u64,
}

impl Journals {
    pub(crate) fn find(data: &Path) -> Result<Journals, LayoutError> {
        let Some(set) = read_set(data)? else {
            return Ok(Journals::default());
        };
        let shard = |number| data.join(journal_dir(set.generation, number));
        let is_finished = |dir: PathBuf| SNAPSHOT_FILES.iter().any(|name| may_exist(&dir.join(name)));
        let is_complete = (0..set.shards).map(shard).all(is_finished);
        let ring = paths_in(&shard(0), names::is_journal_file)?;
        let unfinished = set.generation + u64::from(is_complete);
        let leftovers = files_of(&data.join(JOURNAL).join(unfinished.to_string()))?;
        Ok(Journals {
            complete: is_complete.then(|| (set.shards, total(&ring, fs::Metadata::len))),
            file_bytes: total(&ring, fs::Metadata::len)
                .checked_div(ring.len() as u64)
                .filter(|_| is_complete),
            grain: ring.iter().find_map(|path| read_grain(path)),
            reclaimable: total(&leftovers, |file| file.blocks() * 512),
        })
    }
}

pub(super) fn read_set(data: &Path) -> Result<Option<JournalSet>, DataDirError> {
    Ok(read_if_present(&data.join(JOURNAL_SET))?.and_then(|bytes| JournalSet::decode(&bytes).ok()))
}

fn read_grain(path: &Path) -> Option<usize> {
    let mut block = [0; BLOCK];
    File::open(path).ok()?.read_exact(&mut block).ok()?;
    Some(FileHeader::decode(&block).ok()?.grain as usize)
}

pub(super) fn total(files: &[PathBuf], bytes: impl Fn(&fs::Metadata) -> u64) -> u64 {
    files
        .iter()
        .filter_map(|path| path.metadata().ok())
        .map(|file| bytes(&file))
        .sum()
}

/// Whether any generation in `dir` has a file.
pub(super) fn holds_journal(dir: &Path) -> Result<bool, DataDirError> {
    for generation in numbered(dir)? {
        if !files_of(&generation)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The journal files and snapshots of all shards of a generation.
pub(super) fn files_of(generation: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    let mut files = Vec::new();
    for shard in numbered(generation)? {
        files.extend(paths_in(&shard, names::is_shard_file)?);
    }
    files.retain(|path| !path.is_dir());
    Ok(files)
}

/// The generation or shard directories in `dir`.
pub(super) fn numbered(dir: &Path) -> Result<Vec<PathBuf>, DataDirError> {
    let mut found = Vec::new();
    for path in paths_in(dir, |name| names::number(name).is_some())? {
        found.extend(is_dir(&path)?.then_some(path));
    }
    Ok(found)
}

fn paths_in(dir: &Path, wanted: impl Fn(&str) -> bool) -> Result<Vec<PathBuf>, DataDirError> {
    Ok(names_in(dir, wanted)?.iter().map(|name| dir.join(name)).collect())
}
