//! The journal set: which generation of journals is current, how many shards it has, and the term of this start.
//!
//! `journal-set` is replaced atomically (temporary name, sync, rename, directory sync). A change of the shard count, or
//! a requested change of the journal size, creates a new generation. Every old journal is replayed, and each new shard
//! gets a snapshot with all bytes that are in no segment yet. The set is switched only after everything is synced.
//! After a crash before the switch, the next startup repeats this from the untouched old generation.

use super::{
    Files, RecoverError, generations, grain, journal_dir, prepare_shard, replay_shard, ring,
    set_dropped_aside,
};
use crate::canary::Canary;
use crate::config::StoreConfig;
use crate::formats::meta::JournalSet;
use crate::io::buf::{AppendBuf, BufSlice};
use crate::io::{Disk, DiskError, DiskOp, FileClass, FileId, OpenHow};
use crate::limits::BLOCK;
use crate::names::SNAPSHOT_FILES;
use crate::partition::append_times;
use crate::partition::log::Log;
use crate::partition::packed::PackSpan;
use crate::partition::snapshot::{SnapshotHeader, decode_body, encode_entry, entry_seed};
use crate::store::Ops;
use crate::types::{Lsn, Now, ShardId, Term};

/// Path of the set's file.
pub const JOURNAL_SET: &str = "journal-set";
/// A spare file of the same size. The next set overwrites it, so that a node can start on a full disk.
const SPARE: &str = "journal-set.spare";
const PIECE: usize = 1 << 20;
/// Bytes that a new snapshot carries are in memory this many times while it is written and verified.
const SNAPSHOT_COPIES: u64 = 4;
/// Number of the first of the two snapshots that a new generation begins with.
const FIRST_NUMBER: u64 = 1;

/// Opens the journal set for `shards` shards and durably raises the term. Creates a new generation if the shard count
/// changed, or if the journal size changed and `template` asks for resizing. The returned set is durable.
///
/// # Errors
/// [`RecoverError`] when the disk fails, the set is another node's, or an old journal cannot be replayed.
pub fn open_set(
    disk: &mut dyn Disk,
    template: &StoreConfig,
    shards: u16,
    now: Now,
) -> Result<JournalSet, RecoverError> {
    let written_grain = grain(disk);
    open_moved_set(disk, template, shards, written_grain, now)
}

/// Like [`open_set`], for journals that were written with `written_grain`, possibly on another device. If this disk has
/// another grain, a new generation replaces them.
///
/// # Errors
/// As for [`open_set`].
pub fn open_moved_set(
    disk: &mut dyn Disk,
    template: &StoreConfig,
    shards: u16,
    written_grain: usize,
    now: Now,
) -> Result<JournalSet, RecoverError> {
    open_drive_set(disk, template, (shards, 1), written_grain, now)
}

/// Like [`open_moved_set`], for one of a node's `drives`, which have `shards` each. The node's shard `s` is shard
/// `s / drives` of drive `s % drives`.
///
/// # Errors
/// As for [`open_set`].
#[doc(hidden)]
pub fn open_drive_set(
    disk: &mut dyn Disk,
    template: &StoreConfig,
    (shards, drives): (u16, u16),
    written_grain: usize,
    now: Now,
) -> Result<JournalSet, RecoverError> {
    let mut files = Files {
        disk,
        ops: Ops::default(),
    };
    let found = read_set(&mut files)?;
    let node_id = template.node;
    let Some(old) = found else {
        // The set is durable before its first journal is created, so journals without a set mean that it was lost. If
        // the term restarted at 1, stale frames would look newer than current ones.
        if generations::any_exists(&mut files)? {
            let what = format!("{JOURNAL_SET} is missing although there are journals; put it back");
            return Err(RecoverError::Damaged { shard: 0, what });
        }
        let set = JournalSet {
            owner: template.owner,
            node_id,
            generation: 1,
            shards,
            term: Term(1),
        };
        write_set(&mut files, &set)?;
        return Ok(set);
    };
    if old.node_id != node_id {
        let path = JOURNAL_SET.to_owned();
        return Err(RecoverError::Foreign {
            path,
            node: old.node_id,
            shard: 0,
            generation: old.generation,
        });
    }
    if old.owner != template.owner {
        let what = format!(
            "{JOURNAL_SET} is that of a program that uses the engine as a library; choose another directory"
        );
        return Err(RecoverError::Damaged { shard: 0, what });
    }
    let mut set = JournalSet {
        term: Term(old.term.0 + u64::from(!Canary::NoNewTerm.is_on())),
        ..old
    };
    write_set(&mut files, &set)?;
    generations::remove_others(&mut files, set.generation)?;
    let is_resized = template.resize_journal && has_other_size(&mut files, template, &old)?;
    let is_usable = old.shards == shards && written_grain == grain(files.disk);
    if is_usable && !is_resized {
        return Ok(set);
    }
    match make_generation(&mut files, template, &set, (shards, drives), written_grain, now) {
        Ok(new) => {
            // An error here must not fall back to the old journals, because either set may be on disk.
            write_set(&mut files, &new)?;
            set = new;
        }
        // Both generations must fit at once. The old one is still usable, and an operator who shrinks the journals may
        // have no space left.
        Err(RecoverError::Disk {
            error: DiskError::NoSpace,
            ..
        }) if is_usable => {
            // The store needs their ids, and the disk their space.
            let open = files.ops.files.taken();
            close_all(&mut files, ".", open.into_iter())?;
            tracing::warn!(
                "there is no space for journals of the new size beside the old ones, which stay in use"
            );
        }
        Err(error) => return Err(error),
    }
    generations::remove_others(&mut files, set.generation)?;
    Ok(set)
}

/// Whether any journal differs from the configured size.
fn has_other_size(
    files: &mut Files<'_>,
    wanted: &StoreConfig,
    set: &JournalSet,
) -> Result<bool, RecoverError> {
    for shard in 0..set.shards {
        let dir = journal_dir(set.generation, shard);
        // The first startup may have crashed before it created the directory.
        files.make_dirs(&dir)?;
        let found = ring::existing(files, &dir)?;
        let has_size = |(_, len): &(String, u64)| *len == wanted.journal_file_bytes;
        if !found.is_empty() && (found.len() != wanted.journal_files || !found.iter().all(has_size)) {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(crate) fn read_set(files: &mut Files<'_>) -> Result<Option<JournalSet>, RecoverError> {
    let how = OpenHow {
        class: FileClass::Meta,
        create: false,
        write: true,
    };
    let Some((file, len)) = files.open(JOURNAL_SET, how)? else {
        return Ok(None);
    };
    files.one(JOURNAL_SET, DiskOp::Sync { file })?;
    let bytes = files.read(JOURNAL_SET, file, 0, len.min(2 * BLOCK as u64))?;
    files.one(JOURNAL_SET, DiskOp::Close { file })?;
    files.ops.files.release(file);
    let set = JournalSet::decode(&bytes).map_err(|error| RecoverError::Damaged {
        shard: 0,
        what: format!("{JOURNAL_SET}: {error}"),
    })?;
    if bytes != set.encode() {
        tracing::warn!("a copy of {JOURNAL_SET} is damaged; rewriting it");
    }
    Ok(Some(set))
}

pub(crate) fn write_set(files: &mut Files<'_>, set: &JournalSet) -> Result<(), RecoverError> {
    let temporary = format!("{JOURNAL_SET}.tmp");
    let rename = |from: &str, to: &str| DiskOp::Rename {
        from: from.to_owned(),
        to: to.to_owned(),
    };
    // Without a spare, the file is created, which needs free space.
    let _spare = files.disk.run(vec![rename(SPARE, &temporary)])?;
    write_whole(files, &temporary, &set.encode())?;
    files.one(JOURNAL_SET, rename(&temporary, JOURNAL_SET))?;
    files.one(".", DiskOp::SyncDir { path: ".".to_owned() })?;
    match write_whole(files, SPARE, &set.encode()) {
        Err(RecoverError::Disk {
            error: DiskError::NoSpace,
            ..
        }) => Ok(()),
        done => done,
    }
}

/// Writes a small file over whatever is there, and syncs it; not atomic.
pub(super) fn write_whole(files: &mut Files<'_>, path: &str, bytes: &[u8]) -> Result<(), RecoverError> {
    let how = OpenHow {
        class: FileClass::Meta,
        create: true,
        write: true,
    };
    let Some((file, _)) = files.open(path, how)? else {
        return Ok(());
    };
    let write = DiskOp::Write {
        file,
        pos: 0,
        bufs: vec![BufSlice::copy_of(bytes)],
        sync: false,
    };
    let len = bytes.len() as u64;
    let steps = [write, DiskOp::Resize { file, len }, DiskOp::Sync { file }];
    let written = steps
        .into_iter()
        .try_for_each(|step| files.one(path, step).map(drop));
    files.one(path, DiskOp::Close { file })?;
    files.ops.files.release(file);
    written
}

/// Creates the next generation of journals with the whole state of the old ones. Returns the set, which the caller must
/// write to switch to it.
fn make_generation(
    files: &mut Files<'_>,
    template: &StoreConfig,
    old: &JournalSet,
    (shards, drives): (u16, u16),
    old_grain: usize,
    now: Now,
) -> Result<JournalSet, RecoverError> {
    let new = JournalSet {
        generation: old.generation + 1,
        shards,
        ..*old
    };
    let config = |set: &JournalSet, shard: u16| StoreConfig {
        generation: set.generation,
        shard: ShardId(shard),
        term: set.term,
        ..template.clone()
    };
    let mut parts: Vec<Vec<Log>> = (0..shards).map(|_| Vec::new()).collect();
    let budget = template.buffer_bytes() / SNAPSHOT_COPIES * u64::from(shards) / u64::from(old.shards.max(1));
    let mut is_unfinished = false;
    for shard in 0..old.shards {
        // Later generations are complete before they become current.
        if !prepare_shard(files, &config(old, shard))? && old.generation == 1 {
            is_unfinished = true;
            continue;
        }
        let (_, replayed, snapshots) = replay_shard(files, config(old, shard), old_grain, budget, now)?;
        let open = replayed
            .resume
            .files
            .iter()
            .map(|f| f.file)
            .chain(snapshots.files);
        close_all(files, &journal_dir(old.generation, shard), open)?;
        // The new journals record neither deletions nor truncations, so their file operations must be completed now.
        let dropped = set_dropped_aside(files, &config(old, shard), &replayed.dropped)?;
        if !dropped.is_empty() {
            files.one("logs", DiskOp::SyncDir { path: "logs".into() })?;
        }
        replayed
            .logs
            .iter()
            .try_for_each(|log| remove_stale_indexes(files, log))?;
        for log in replayed.logs {
            parts[usize::from(log.id.shard(shards * drives).0 / drives)].push(log);
        }
    }
    if is_unfinished && parts.iter().all(Vec::is_empty) {
        // The set never served, and the new one may need its space.
        for shard in 0..old.shards {
            generations::discard_unused(files, &journal_dir(old.generation, shard))?;
        }
    }
    for (shard, logs) in parts.iter().enumerate() {
        make_shard(files, config(&new, shard as u16), logs)?;
    }
    Ok(new)
}

/// Removes indexes that predate a truncation. A crash may have undone their renames.
fn remove_stale_indexes(files: &mut Files<'_>, log: &Log) -> Result<(), RecoverError> {
    let mut is_removed = false;
    for base in &log.stale_indexes {
        let path = log.path(*base, "index");
        match files.disk.run(vec![DiskOp::Unlink { path: path.clone() }])?.pop() {
            Some(Err(DiskError::NotFound)) | None => {}
            Some(Err(error)) => return Err(RecoverError::Disk { path, error }),
            Some(Ok(_)) => is_removed = true,
        }
    }
    if is_removed {
        let path = log.dir();
        files.one(&path, DiskOp::SyncDir { path: path.clone() })?;
    }
    Ok(())
}

fn close_all(
    files: &mut Files<'_>,
    path: &str,
    open: impl Iterator<Item = FileId>,
) -> Result<(), RecoverError> {
    for file in open {
        files.one(path, DiskOp::Close { file })?;
        files.ops.files.release(file);
    }
    Ok(())
}

/// Creates the journal of a shard whose first snapshots hold `logs`.
fn make_shard(files: &mut Files<'_>, cfg: StoreConfig, logs: &[Log]) -> Result<(), RecoverError> {
    let grain = grain(files.disk);
    let dir = journal_dir(cfg.generation, cfg.shard.0);
    files.make_dirs(&dir)?;
    let (cfg, ring) = ring::open(files, cfg, grain)?;
    close_all(files, &dir, ring.files.iter().map(|f| f.file))?;
    ring.sync_failed.map_or(Ok(()), Err)?;
    // Write two snapshots, because one may become corrupt. Read both back before the old journals are deleted: unlike
    // an ordinary checkpoint, these have no older snapshot or journal to fall back on.
    let snapshots = [
        (SNAPSHOT_FILES[0], FIRST_NUMBER),
        (SNAPSHOT_FILES[1], FIRST_NUMBER + 1),
    ];
    for (name, number) in snapshots {
        write_snapshot(files, &cfg, &format!("{dir}/{name}"), number, logs)?;
    }
    for (name, number) in snapshots {
        check_snapshot(files, &cfg, &format!("{dir}/{name}"), number)?;
    }
    files.one(&dir, DiskOp::SyncDir { path: dir.clone() })?;
    Ok(())
}

/// Writes and syncs the snapshot of `logs` with all bytes that are in no segment yet.
fn write_snapshot(
    files: &mut Files<'_>,
    cfg: &StoreConfig,
    path: &str,
    number: u64,
    logs: &[Log],
) -> Result<(), RecoverError> {
    let mut body = Vec::new();
    let seed = entry_seed(cfg.term, number);
    logs.iter()
        .for_each(|log| encode_entry(log, seed, Lsn(0), true, &mut body));
    logs.iter().for_each(|log| append_times::encode(log, &mut body));
    let mut compaction = Vec::new();
    logs.iter()
        .for_each(|log| log.compaction.progress.encode(log.id, &mut compaction));
    body.append(&mut compaction);
    let header = SnapshotHeader {
        owner: cfg.owner,
        pack: PackSpan::default(),
        node: cfg.node,
        generation: cfg.generation,
        shard: cfg.shard.0,
        term: cfg.term,
        number,
        lsn: Lsn(0),
        count: logs.len() as u32,
        body_bytes: body.len() as u64,
        body_crc: crc32fast::hash(&body),
        erased_before_ms: Some(0),
    };
    let how = OpenHow {
        class: FileClass::Checkpoint,
        create: true,
        write: true,
    };
    let Some((file, _)) = files.open(path, how)? else {
        return Ok(());
    };
    for (i, piece) in body.chunks(PIECE).enumerate() {
        let mut buf = AppendBuf::with_capacity(piece.len());
        buf.append(piece);
        buf.append_zeros(piece.len().next_multiple_of(BLOCK) - piece.len());
        let pos = (BLOCK + i * PIECE) as u64;
        files.one(
            path,
            DiskOp::Write {
                file,
                pos,
                bufs: vec![buf.freeze()],
                sync: false,
            },
        )?;
    }
    files.one(
        path,
        DiskOp::Write {
            file,
            pos: 0,
            bufs: vec![header.encode()],
            sync: false,
        },
    )?;
    files.one(path, DiskOp::Sync { file })?;
    files.one(path, DiskOp::Close { file })?;
    files.ops.files.release(file);
    Ok(())
}

/// Verifies a new snapshot by reading it as the next startup will.
fn check_snapshot(
    files: &mut Files<'_>,
    cfg: &StoreConfig,
    path: &str,
    number: u64,
) -> Result<(), RecoverError> {
    let how = OpenHow {
        class: FileClass::Checkpoint,
        create: false,
        write: false,
    };
    let Some((file, len)) = files.open(path, how)? else {
        return Err(not_as_written(cfg, path));
    };
    let block = files.read(path, file, 0, BLOCK as u64)?;
    let header = SnapshotHeader::decode(&block, len).ok();
    let body = match &header {
        Some(header) => files.read(path, file, BLOCK as u64, header.body_bytes)?,
        None => Vec::new(),
    };
    files.one(path, DiskOp::Close { file })?;
    files.ops.files.release(file);
    let good = |h: &SnapshotHeader| h.number == number && decode_body(h, &body, cfg).is_ok();
    match header.filter(good) {
        Some(_) => Ok(()),
        None => Err(not_as_written(cfg, path)),
    }
}

fn not_as_written(cfg: &StoreConfig, path: &str) -> RecoverError {
    RecoverError::Damaged {
        shard: cfg.shard.0,
        what: format!("{path} failed verification after writing; keeping the previous journals"),
    }
}
