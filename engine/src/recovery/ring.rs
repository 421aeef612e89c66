//! Creates and opens a shard's journal files at startup, and reads their headers.

use super::{Files, RecoverError, check_owner, generations, incarnation, journal_dir};
use crate::canary::Canary;
use crate::config::StoreConfig;
use crate::io::buf::AppendBuf;
use crate::io::{DirEntry, DiskOp, FileClass, FileId, OpenHow};
use crate::journal::{FILE_HEADER_BYTES, FileHeader, FrameHeader, JournalError};
use crate::limits::BLOCK;
use crate::names::{SNAPSHOT_FILES, is_journal_file};
use crate::types::Lsn;

/// Bytes of one zeroing write.
const ZERO_PIECE: u64 = 1 << 20;
/// The number of concurrent zeroing writes.
const ZERO_DEPTH: usize = 8;

/// One journal file as it was found.
#[derive(Debug, Clone)]
pub(crate) struct Found {
    pub(crate) path: String,
    pub(crate) file: FileId,
    /// Its header, when it has one.
    pub(crate) header: Option<FileHeader>,
    /// Set if the header was damaged and was reconstructed from the file's frames.
    pub(crate) rebuilt: Option<Rebuilt>,
}

/// Stands in for `prev_end`, which cannot be reconstructed from a file's frames.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rebuilt {
    /// The LSN of the previous file's last frame, if this file's first frame is valid.
    pub(crate) prev_lsn: Option<Lsn>,
}

/// The ring as it was found.
#[derive(Debug, Clone)]
pub(crate) struct Ring {
    pub(crate) files: Vec<Found>,
    /// This startup created the files.
    pub(crate) fresh: bool,
    /// The error of a failed sync before reading. Recovery replays the journal and then fails with it.
    pub(crate) sync_failed: Option<RecoverError>,
}

impl Ring {
    /// Index of the file whose frames begin at `first`. After a crash, a stale file may claim the same LSN; the current
    /// one has the higher incarnation.
    pub(crate) fn starting_at(&self, first: Lsn) -> Option<usize> {
        self.headers()
            .filter(|(_, h)| h.first_lsn == first)
            .max_by_key(|(_, h)| h.incarnation)
            .map(|(index, _)| index)
    }

    fn headers(&self) -> impl Iterator<Item = (usize, FileHeader)> {
        self.files
            .iter()
            .enumerate()
            .filter_map(|(index, found)| Some((index, found.header?)))
    }

    /// The files and their headers, except those whose LSNs a later incarnation has taken over.
    pub(crate) fn current(&self) -> impl Iterator<Item = (usize, FileHeader)> {
        self.headers()
            .filter(|(index, h)| self.starting_at(h.first_lsn) == Some(*index))
    }

    /// Highest incarnation of any header.
    pub(crate) fn max_incarnation(&self) -> u64 {
        self.files
            .iter()
            .filter_map(|f| f.header)
            .map(|h| h.incarnation)
            .max()
            .unwrap_or(0)
    }
}

/// Whether a shard has no finished journal.
pub(super) fn is_missing(files: &mut Files<'_>, dir: &str) -> Result<bool, RecoverError> {
    Ok(existing(files, dir)?.is_empty())
}

/// Opens the shard's ring, or creates it. The size and number of existing files override those in `cfg`.
pub(super) fn open(
    files: &mut Files<'_>,
    cfg: StoreConfig,
    grain: usize,
) -> Result<(StoreConfig, Ring), RecoverError> {
    let dir = journal_dir(cfg.generation, cfg.shard.0);
    let entries = generations::list(files, &dir)?;
    let names = finished(&entries);
    let (mut cfg, fresh) = (cfg, names.is_empty());
    let numbered = names.iter().enumerate();
    if let Some((number, _)) = numbered
        .into_iter()
        .find(|(number, (name, _))| *name != format!("{number:03}"))
    {
        return Err(RecoverError::Damaged {
            shard: cfg.shard.0,
            what: format!(
                "{dir}/{number:03} is missing, but later files exist; put it back, or remove files that do not belong to this journal"
            ),
        });
    }
    if let Some((_, len)) = names.first() {
        cfg.journal_file_bytes = *len;
        cfg.journal_files = names.len();
        cfg.check(grain).map_err(|error| RecoverError::Damaged {
            shard: cfg.shard.0,
            what: format!(
                "{} files of {} bytes in {dir} are not a valid journal ({error}); put back what was moved, truncated or replaced there",
                cfg.journal_files, cfg.journal_file_bytes
            ),
        })?;
    }
    cfg.check(grain)?;
    if fresh {
        remove_surplus(files, &dir, entries, cfg.journal_files)?;
        for number in 0..cfg.journal_files {
            make_file(files, &dir, number, cfg.journal_file_bytes)?;
        }
        files.one(&dir, DiskOp::SyncDir { path: dir.clone() })?;
    }
    let mut ring = Ring {
        files: Vec::new(),
        fresh,
        sync_failed: None,
    };
    let names: Vec<String> = if fresh {
        (0..cfg.journal_files)
            .map(|number| format!("{number:03}"))
            .collect()
    } else {
        names.into_iter().map(|(name, _)| name).collect()
    };
    for name in names {
        let path = format!("{dir}/{name}");
        ring.files
            .push(open_file(files, &cfg, grain, path, &mut ring.sync_failed)?);
    }
    Ok((cfg, ring))
}

/// The names and lengths of the journal files. An unfinished ring was never written to, so it counts as empty and is
/// recreated.
pub(super) fn existing(files: &mut Files<'_>, dir: &str) -> Result<Vec<(String, u64)>, RecoverError> {
    Ok(finished(&generations::list(files, dir)?))
}

fn finished(entries: &[DirEntry]) -> Vec<(String, u64)> {
    let is_finished = entries
        .iter()
        .any(|entry| SNAPSHOT_FILES.contains(&entry.name.as_str()));
    entries
        .iter()
        .filter(|entry| is_finished && !entry.is_dir && is_journal_file(&entry.name))
        .map(|entry| (entry.name.clone(), entry.len))
        .collect()
}

/// Deletes the files of an unfinished ring that a new ring of `count` files does not overwrite. Otherwise they would
/// count as part of it.
fn remove_surplus(
    files: &mut Files<'_>,
    dir: &str,
    mut entries: Vec<DirEntry>,
    count: usize,
) -> Result<(), RecoverError> {
    entries.retain(|entry| {
        entry
            .name
            .trim_end_matches(".tmp")
            .parse()
            .is_ok_and(|number: usize| number >= count)
    });
    generations::remove_shard_files(files, dir, &entries)
}

/// Creates one journal file of `file_bytes`: zeroes `len` of them and syncs it under a temporary name, then renames it.
fn make_file(files: &mut Files<'_>, dir: &str, number: usize, len: u64) -> Result<(), RecoverError> {
    let path = format!("{dir}/{number:03}");
    let temporary = format!("{path}.tmp");
    let how = OpenHow {
        class: FileClass::Checkpoint,
        create: true,
        write: true,
    };
    let Some((file, _)) = files.open(&temporary, how)? else {
        return Ok(());
    };
    files.one(&temporary, DiskOp::Resize { file, len: 0 })?;
    files.one(&temporary, DiskOp::Allocate { file, pos: 0, len })?;
    let zeros = AppendBuf::zeros(ZERO_PIECE.min(len) as usize);
    let starts: Vec<u64> = (0..len.div_ceil(ZERO_PIECE)).map(|i| i * ZERO_PIECE).collect();
    for group in starts.chunks(ZERO_DEPTH) {
        let piece = |pos: &u64| {
            let bytes = zeros.slice(0..ZERO_PIECE.min(len - pos) as usize);
            DiskOp::Write {
                file,
                pos: *pos,
                bufs: vec![bytes],
                sync: false,
            }
        };
        files.all(&temporary, group.iter().map(piece).collect())?;
    }
    files.one(&temporary, DiskOp::Sync { file })?;
    files.one(&temporary, DiskOp::Close { file })?;
    files.ops.files.release(file);
    files.one(
        &path,
        DiskOp::Rename {
            from: temporary,
            to: path.clone(),
        },
    )?;
    Ok(())
}

fn open_file(
    files: &mut Files<'_>,
    cfg: &StoreConfig,
    grain: usize,
    path: String,
    sync_failed: &mut Option<RecoverError>,
) -> Result<Found, RecoverError> {
    let damaged = |what: String| RecoverError::Damaged {
        shard: cfg.shard.0,
        what,
    };
    let class = if Canary::AckBeforeSync.is_on() { FileClass::Segment } else { FileClass::Journal };
    let how = OpenHow {
        class,
        create: false,
        write: true,
    };
    let Some((file, len)) = files.open(&path, how)? else {
        return Err(damaged(format!("{path} is missing")));
    };
    if len != cfg.journal_file_bytes {
        return Err(damaged(format!(
            "{path} has {len} bytes, the others {}",
            cfg.journal_file_bytes
        )));
    }
    // The writes of a killed process may be only in the device's cache. They must be durable before recovery relies on
    // them.
    if !Canary::TrustedCache.is_on() {
        match files.one(&path, DiskOp::Sync { file }) {
            Err(error @ RecoverError::Disk { .. }) => *sync_failed = Some(error),
            done => drop(done?),
        }
    }
    let block = files.read(&path, file, 0, BLOCK.max(FILE_HEADER_BYTES) as u64)?;
    let mut rebuilt = None;
    let header = match FileHeader::decode(&block) {
        Ok(header) => Some(header),
        Err(JournalError::Version(version)) => {
            return Err(damaged(format!(
                "{path} has format version {version}; this program writes another one"
            )));
        }
        Err(_) if block.iter().all(|byte| *byte == 0) => None,
        // The header is corrupt or torn, but the frames after it must not be lost with it. A file without frames counts
        // as unused.
        Err(error) => {
            tracing::warn!(%path, "damaged journal file header: {error}");
            let reconstructed = rebuild(files, cfg, grain, &path, file)?;
            rebuilt = reconstructed.map(|(_, rebuilt)| rebuilt);
            reconstructed.map(|(header, _)| header)
        }
    };
    if let Some(header) = &header {
        check_header(cfg, grain, &path, header)?;
    }
    Ok(Found {
        path,
        file,
        header,
        rebuilt,
    })
}

/// Refuses a file of another journal, or one that was written for a finer grain than the disk's.
fn check_header(
    cfg: &StoreConfig,
    grain: usize,
    path: &str,
    header: &FileHeader,
) -> Result<(), RecoverError> {
    let damaged = |what: String| RecoverError::Damaged {
        shard: cfg.shard.0,
        what,
    };
    if header.files as usize != cfg.journal_files {
        return Err(damaged(format!(
            "{} of {} journal files are there; put the missing ones back",
            cfg.journal_files, header.files
        )));
    }
    check_owner(cfg, path, header.node, header.shard, header.generation)?;
    if header.grain as usize != grain && !(header.grain as usize).is_multiple_of(grain) {
        return Err(damaged(format!(
            "{path} has grain {}, the disk needs {grain}",
            header.grain
        )));
    }
    Ok(())
}

/// Reconstructs a damaged header from the frames of the file's latest incarnation.
fn rebuild(
    files: &mut Files<'_>,
    cfg: &StoreConfig,
    grain: usize,
    path: &str,
    file: FileId,
) -> Result<Option<(FileHeader, Rebuilt)>, RecoverError> {
    let bytes = files.read(path, file, 0, cfg.journal_file_bytes)?;
    let capacity = cfg.journal_file_bytes - grain as u64;
    let frames = (grain..bytes.len()).step_by(grain).filter_map(|pos| {
        let frame = FrameHeader::decode(&bytes[pos..], (bytes.len() - pos) as u64).ok()?;
        let first = frame.lsn.0.checked_sub((pos - grain) as u64)?;
        first.is_multiple_of(capacity).then_some((pos, Lsn(first), frame))
    });
    let first_frame = FrameHeader::decode(&bytes[grain..], capacity).ok();
    let frames = frames.filter(|(_, _, frame)| {
        first_frame.is_none_or(|first| incarnation::is_plausible(frame.incarnation, first.incarnation))
    });
    let Some((_, first_lsn, frame)) = frames.max_by_key(|(_, _, frame)| frame.incarnation) else {
        return Ok(None);
    };
    let header = FileHeader {
        node: cfg.node,
        generation: cfg.generation,
        shard: cfg.shard.0,
        incarnation: frame.incarnation,
        first_lsn,
        prev_end: first_lsn,
        checkpoint_lsn: Lsn(0),
        grain: grain as u32,
        file_bytes: cfg.journal_file_bytes,
        files: cfg.journal_files as u32,
        // The frames may lie anywhere, so growth must zero nothing.
        usable_bytes: None,
        takes_runs: false,
    };
    let prev_lsn = first_frame
        .filter(|first| first.incarnation == frame.incarnation)
        .map(|first| first.prev_lsn);
    Ok(Some((header, Rebuilt { prev_lsn })))
}
