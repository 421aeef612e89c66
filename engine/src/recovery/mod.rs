//! Recovers one shard at startup from its snapshot and journal.
//!
//! The steps (see `docs/internals/storage.md`):
//!
//! 1. Sync every journal file and snapshot before reading it, so that no decision depends on a device cache.
//! 2. Load the newest valid snapshot, and replay the frames from its LSN into memory, or into the segments if they exceed the budget.
//! 3. Compare a bad frame with the highest `durable_lsn` of later frames. At or above it, the frame is a torn tail and
//!    is discarded. Below it, the frame is damage, which is confined to the affected offsets where they are known.
//! 4. Make a `Start` frame of the new term durable at the journal's end before serving.
//!
//! Segments are read only for extents and after damage; other files are opened on first use.

mod cuts;
mod extents;
mod generations;
mod incarnation;
pub(crate) mod library;
mod offline;
mod pack;
mod replay;
mod ring;
mod set;
mod spill;
mod unproven;

use std::collections::HashMap;

use thiserror::Error;

use crate::canary::Canary;
use crate::config::{ConfigError, StoreConfig};
use crate::formats::remote_span::RemoteSpan;
use crate::io::{DirEntry, Disk, DiskError, DiskGone, DiskOp, Done, FileClass, FileId, OpenHow};
use crate::journal::commit::{Commit, Effect};
use crate::journal::{Body, RedoRecord};
use crate::limits::BLOCK;
use crate::names;
use crate::names::{DELETE_SUFFIX, SNAPSHOT_FILES};
use crate::partition::append_times::{self, AppendTimes};
use crate::partition::compaction::Progress;
use crate::partition::first_batches::FirstBatches;
use crate::partition::log::Log;
use crate::partition::packed::PackSpan;
use crate::partition::snapshot::{Entry, SnapshotHeader, decode_entries, plain_body};
use crate::store::checkpoint::{Checkpointer, INITIAL_SNAPSHOT_BYTES};
use crate::store::erasure::needs_sealing;
use crate::store::{Ops, Pending, Store};
use crate::types::{Lsn, Now, Owner, PartitionId, Term};

pub use offline::offline_store;
pub(crate) use replay::Replayed;
pub use set::{JOURNAL_SET, open_drive_set, open_moved_set, open_set};

/// The outcome of recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// This startup created the journal.
    pub(crate) fresh: bool,
    /// Number of the snapshot used (0: none).
    pub(crate) snapshot: u64,
    /// The newer snapshot was not usable.
    pub older_snapshot: bool,
    /// Frames replayed and their bytes.
    pub(crate) frames: u64,
    pub(crate) bytes: u64,
    /// Partitions known.
    pub(crate) partitions: usize,
    /// The LSN at which replay ended, and whether a torn frame was found there.
    pub(crate) cut: Lsn,
    pub(crate) torn: bool,
    /// Bad frames below a recorded durable LSN.
    pub damaged_frames: u64,
    /// Partitions fenced because of them.
    pub fenced: usize,
}

/// Why a shard cannot start. The failed attempt has changed nothing that a later one needs.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RecoverError {
    #[error(transparent)]
    Gone(#[from] DiskGone),
    #[error("{path}: {error}")]
    Disk { path: String, error: DiskError },
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Files of another node, shard or generation.
    #[error("{path} belongs to node {node}, shard {shard}, generation {generation}; this is not our journal")]
    Foreign {
        path: String,
        node: u32,
        shard: u16,
        generation: u64,
    },
    /// Data that the journal recorded as durable is gone. Starting would silently lose acknowledged records.
    #[error("the journal of shard {shard} is damaged: {what}")]
    Damaged { shard: u16, what: String },
}

/// Directory of a shard's journal.
#[must_use]
pub fn journal_dir(generation: u64, shard: u16) -> String {
    format!("journal/{generation}/{shard}")
}

/// A disk, with errors that name the path.
pub(crate) struct Files<'a> {
    pub(crate) disk: &'a mut dyn Disk,
    pub(crate) ops: Ops,
}

impl<'a> Files<'a> {
    pub(crate) fn new(disk: &'a mut dyn Disk) -> Files<'a> {
        let ops = Ops::default();
        Files { disk, ops }
    }

    /// The entries of a directory; none if it is missing.
    pub(crate) fn list(&mut self, path: &str) -> Result<Vec<DirEntry>, RecoverError> {
        generations::list(self, path)
    }

    /// Runs operations concurrently, and returns the first failure if there is one.
    pub(crate) fn all(&mut self, path: &str, ops: Vec<DiskOp>) -> Result<Vec<Done>, RecoverError> {
        let named = |error| RecoverError::Disk {
            path: path.to_owned(),
            error,
        };
        self.disk
            .run(ops)?
            .into_iter()
            .map(|result| result.map_err(named))
            .collect()
    }

    pub(crate) fn one(&mut self, path: &str, op: DiskOp) -> Result<Done, RecoverError> {
        let mut done = self.all(path, vec![op])?;
        Ok(done.pop().unwrap_or(Done::Ok))
    }

    /// Creates a directory if it is missing. Returns whether it was created.
    pub(crate) fn make_dir(&mut self, path: &str) -> Result<bool, RecoverError> {
        let result = self
            .disk
            .run(vec![DiskOp::MakeDir {
                path: path.to_owned(),
            }])?
            .pop();
        match result {
            Some(Err(DiskError::Exists)) => Ok(false),
            Some(Err(error)) => Err(RecoverError::Disk {
                path: path.to_owned(),
                error,
            }),
            _ => Ok(true),
        }
    }

    /// Creates every directory of `path`, and syncs each one's parent.
    pub(crate) fn make_dirs(&mut self, path: &str) -> Result<(), RecoverError> {
        let mut parent = String::new();
        for part in path.split('/') {
            let dir = if parent.is_empty() { part.to_owned() } else { format!("{parent}/{part}") };
            self.make_dir(&dir)?;
            let synced = if parent.is_empty() { ".".to_owned() } else { parent.clone() };
            self.one(&synced, DiskOp::SyncDir { path: synced.clone() })?;
            parent = dir;
        }
        Ok(())
    }

    /// Opens a file; `None` when it is missing and not to be created.
    pub(crate) fn open(&mut self, path: &str, how: OpenHow) -> Result<Option<(FileId, u64)>, RecoverError> {
        let file = self.ops.files.take();
        let open = DiskOp::Open {
            file,
            path: path.to_owned(),
            how,
        };
        match self.disk.run(vec![open])?.pop() {
            Some(Ok(Done::Opened { len })) => Ok(Some((file, len))),
            Some(Err(DiskError::NotFound)) if !how.create => {
                self.ops.files.release(file);
                Ok(None)
            }
            Some(Err(error)) => {
                self.ops.files.release(file);
                let path = path.to_owned();
                Err(RecoverError::Disk { path, error })
            }
            _ => Err(RecoverError::Gone(DiskGone("an open without a result".into()))),
        }
    }

    /// Reads `len` bytes at `pos` in concurrent pieces; stops short at the end of the file.
    pub(crate) fn read(
        &mut self,
        path: &str,
        file: FileId,
        pos: u64,
        len: u64,
    ) -> Result<Vec<u8>, RecoverError> {
        const PIECE: u64 = 2 << 20;
        let ops = (0..len.div_ceil(PIECE))
            .map(|i| {
                let at = i * PIECE;
                let piece = PIECE.min(len - at).next_multiple_of(BLOCK as u64);
                DiskOp::Read {
                    file,
                    pos: pos + at,
                    len: piece as usize,
                }
            })
            .collect();
        let mut bytes = Vec::with_capacity(len as usize);
        for done in self.all(path, ops)? {
            if let Done::Read(piece) = done {
                bytes.extend_from_slice(&piece);
            }
        }
        bytes.truncate(len as usize);
        Ok(bytes)
    }

    /// Preallocates space for snapshots, so that they can be written on a full disk. Returns the file's length, which
    /// is unchanged if the disk is already full.
    fn preallocate(&mut self, path: &str, file: FileId, len: u64) -> Result<u64, RecoverError> {
        let pos = len / BLOCK as u64 * BLOCK as u64;
        if pos >= INITIAL_SNAPSHOT_BYTES {
            return Ok(len);
        }
        let more = DiskOp::Allocate {
            file,
            pos,
            len: INITIAL_SNAPSHOT_BYTES - pos,
        };
        match self.one(path, more) {
            Ok(_) => Ok(INITIAL_SNAPSHOT_BYTES),
            Err(RecoverError::Disk {
                error: DiskError::NoSpace,
                ..
            }) => Ok(len),
            Err(error) => Err(error),
        }
    }
}

/// The snapshots of a shard.
pub(crate) struct Snapshots {
    files: [FileId; SNAPSHOT_FILES.len()],
    lens: [u64; SNAPSHOT_FILES.len()],
    /// Index of the newest valid one.
    newest: usize,
    number: u64,
    /// The term that wrote that snapshot. No valid frame from its LSN on has an earlier term.
    pub(crate) term: Term,
    pub(crate) lsn: Lsn,
    /// The LSN of the previous snapshot, if that looks valid. The journal is kept from there on.
    pub(crate) keep: Lsn,
    pub(crate) entries: Vec<Entry>,
    pub(crate) append_times: HashMap<PartitionId, AppendTimes>,
    pub(crate) first_batches: HashMap<PartitionId, FirstBatches>,
    pub(crate) compaction: HashMap<PartitionId, Progress>,
    pub(crate) stopped: Vec<PartitionId>,
    pub(crate) spans: HashMap<PartitionId, RemoteSpan>,
    /// See [`SnapshotHeader::erased_before_ms`].
    erased_before_ms: Option<i64>,
    pack_span: PackSpan,
    pub(crate) older_used: bool,
    /// The paths of those that were missing or empty.
    created: Vec<String>,
}

impl Snapshots {
    fn checkpointer(&self) -> Checkpointer {
        let allocated = self.lens.map(|len| len / BLOCK as u64 * BLOCK as u64);
        Checkpointer::new(self.files, allocated, self.newest, self.number, self.lsn)
    }

    fn empty() -> Snapshots {
        Snapshots {
            files: [FileId(0); SNAPSHOT_FILES.len()],
            lens: [0; SNAPSHOT_FILES.len()],
            newest: 0,
            number: 0,
            term: Term(0),
            lsn: Lsn(0),
            keep: Lsn(0),
            entries: Vec::new(),
            append_times: HashMap::new(),
            first_batches: HashMap::new(),
            compaction: HashMap::new(),
            stopped: Vec::new(),
            spans: HashMap::new(),
            erased_before_ms: Some(0),
            pack_span: PackSpan::default(),
            older_used: false,
            created: Vec::new(),
        }
    }
}

fn open_snapshots(files: &mut Files<'_>, cfg: &StoreConfig) -> Result<Snapshots, RecoverError> {
    let dir = journal_dir(cfg.generation, cfg.shard.0);
    let how = OpenHow {
        class: FileClass::Checkpoint,
        create: true,
        write: true,
    };
    let mut snapshots = Snapshots::empty();
    let mut headers = Vec::new();
    for (slot, name) in SNAPSHOT_FILES.into_iter().enumerate() {
        let path = format!("{dir}/{name}");
        let Some((file, len)) = files.open(&path, how)? else {
            continue;
        };
        snapshots.created.extend((len == 0).then(|| path.clone()));
        let len = files.preallocate(&path, file, len)?;
        files.one(&path, DiskOp::Sync { file })?;
        (snapshots.files[slot], snapshots.lens[slot]) = (file, len);
        let block = files.read(&path, file, 0, (BLOCK as u64).min(len))?;
        let Ok(header) = SnapshotHeader::decode(&block, len) else {
            continue;
        };
        // A misdirected write of another shard's snapshot destroys only this file; the other snapshots and the journal
        // remain usable. A directory that wholly belongs to another shard is detected by its journal headers.
        match check_owner(cfg, &path, header.node, header.shard, header.generation) {
            Ok(()) => headers.push((slot, path, header)),
            Err(error) => {
                tracing::warn!(%path, "snapshot is not usable: {error}");
                snapshots.older_used = true;
            }
        }
    }
    headers.sort_by_key(|(_, _, header)| std::cmp::Reverse(header.number));
    let lsns: Vec<Lsn> = headers.iter().map(|(_, _, header)| header.lsn).collect();
    for (at, (slot, path, header)) in headers.into_iter().enumerate() {
        let body = files.read(&path, snapshots.files[slot], BLOCK as u64, header.body_bytes)?;
        match plain_body(&header, &body).and_then(|body| Ok((decode_entries(&header, &body, cfg)?, body))) {
            Ok((entries, body)) => {
                (snapshots.newest, snapshots.number, snapshots.lsn) = (slot, header.number, header.lsn);
                (snapshots.term, snapshots.erased_before_ms) = (header.term, header.erased_before_ms);
                snapshots.keep = lsns.get(at + 1).copied().unwrap_or(header.lsn).min(header.lsn);
                (snapshots.entries, snapshots.pack_span) = (entries, header.pack);
                let (times, stopped, compaction) =
                    append_times::decode(&header, &body, &mut snapshots.spans, &mut snapshots.first_batches);
                snapshots.stopped = stopped;
                (snapshots.append_times, snapshots.compaction) = (times, Progress::decode_all(compaction));
                return Ok(snapshots);
            }
            Err(error) => {
                tracing::warn!(%path, "snapshot is not usable: {error}");
                snapshots.older_used = true;
            }
        }
    }
    Ok(snapshots)
}

pub(crate) fn check_owner(
    cfg: &StoreConfig,
    path: &str,
    node: u32,
    shard: u16,
    generation: u64,
) -> Result<(), RecoverError> {
    if (node, shard, generation) == (cfg.node, cfg.shard.0, cfg.generation) {
        Ok(())
    } else {
        Err(RecoverError::Foreign {
            path: path.to_owned(),
            node,
            shard,
            generation,
        })
    }
}

impl Store {
    /// Recovers the shard named by `cfg` from `disk`, or creates its journal.
    ///
    /// # Errors
    /// [`RecoverError`] when the disk fails or durable journal data is missing.
    pub fn recover(
        disk: &mut dyn Disk,
        cfg: StoreConfig,
        now: Now,
    ) -> Result<(Store, RecoveryReport), RecoverError> {
        let grain = grain(disk);
        let mut files = Files {
            disk,
            ops: Ops::default(),
        };
        prepare_shard(&mut files, &cfg)?;
        let budget = cfg.buffer_bytes();
        let (cfg, replayed, snapshots) = replay_shard(&mut files, cfg, grain, budget, now)?;
        let Replayed {
            logs,
            dropped,
            has_deletions,
            mut resume,
            mut report,
            checkpoint_lsn,
        } = replayed;
        let to_delete = set_dropped_aside(&mut files, &cfg, &dropped)?;
        report.partitions = logs.len();
        report.fenced = logs.iter().filter(|log| log.fenced.is_some()).count();
        resume.max_incarnation = incarnation::unpredictable(resume.max_incarnation, files.disk);
        let commit = Commit::new(&cfg, grain, checkpoint_lsn, resume);
        let Files { disk, ops } = files;
        let mut store = Store::assemble(cfg, commit, ops, snapshots.checkpointer(), disk.secret());
        let has_deletions = has_deletions || logs.iter().any(needs_sealing);
        for log in logs {
            store.adopt(log);
        }
        let erased = snapshots.erased_before_ms.filter(|_| !has_deletions);
        store.erasure.resume(now, erased, store.cfg.delete_delay_ms);
        let not_before = now.after_ms(store.cfg.delete_delay_ms);
        to_delete
            .into_iter()
            .for_each(|path| store.queue_removal(path, true, not_before));
        store.write_start(disk, now)?;
        if report.damaged_frames > 0 {
            // The journal is damaged, so a new snapshot should replace it as soon as possible.
            store.request_checkpoint();
        }
        Ok((store, report))
    }

    fn adopt(&mut self, log: Log) {
        let leftovers = log.leftovers;
        let no = self.add_log(log);
        if leftovers {
            self.pending_removals.leftovers.push(no);
        }
        if let Some(log) = self.logs[no.0 as usize].as_deref_mut() {
            self.write_back.adopt(no, log);
        }
    }

    /// Makes a `Start` record of the new term durable at the journal's end. After that, stale frames of earlier terms
    /// cannot be replayed.
    fn write_start(&mut self, disk: &mut dyn Disk, now: Now) -> Result<(), RecoverError> {
        let start = RedoRecord::Start { term: self.cfg.term };
        self.commit.push_record(now, start, Body::None, Effect::None);
        let mut issued = Vec::new();
        let ops = &mut self.ops;
        // No other record will join the frame, so skip the linger.
        let lingered = Now {
            mono: now.mono.saturating_add(self.cfg.linger_ns),
            ..now
        };
        self.commit
            .issue(lingered, &mut || ops.id(Pending::Journal), &mut issued);
        let (ids, disk_ops): (Vec<_>, Vec<_>) = issued.into_iter().unzip();
        let results = disk.run(disk_ops)?;
        let mut effects = Vec::new();
        for (op, result) in ids.into_iter().zip(results) {
            let path = journal_dir(self.cfg.generation, self.cfg.shard.0);
            result.map_err(|error| RecoverError::Disk { path, error })?;
            self.ops.forget(op);
            self.commit.completed(now, op, true, &mut effects);
        }
        if self.commit.is_idle() {
            Ok(())
        } else {
            let what = "no room for the start frame: every journal file is in use".to_owned();
            Err(RecoverError::Damaged {
                shard: self.cfg.shard.0,
                what,
            })
        }
    }
}

/// Renames the directories of replayed partition deletions, which a crash may have left under their original names.
/// Returns the directories to remove: these and, on shard 0, all that earlier runs renamed for deletion.
fn set_dropped_aside(
    files: &mut Files<'_>,
    cfg: &StoreConfig,
    dropped: &[PartitionId],
) -> Result<Vec<String>, RecoverError> {
    let mut to_delete = Vec::new();
    if cfg.shard.0 == 0
        && let Done::Listed(names) = files.one("logs", DiskOp::List { path: "logs".into() })?
    {
        let gone =
            |n: &&DirEntry| n.is_dir && n.name.ends_with(DELETE_SUFFIX) && names::is_partition_dir(&n.name);
        to_delete.extend(names.iter().filter(gone).map(|n| format!("logs/{}", n.name)));
    }
    for id in dropped {
        let from = format!("logs/{}", id.dir_name());
        // The running store numbers its renames from 1; recovery uses 0.
        let to = format!("{from}.{}.0{DELETE_SUFFIX}", cfg.term);
        let rename = DiskOp::Rename {
            from: from.clone(),
            to: to.clone(),
        };
        match files.disk.run(vec![rename])?.pop() {
            Some(Err(DiskError::NotFound)) | None => {}
            Some(Err(DiskError::NoSpace)) => generations::remove_partition(files, from)?,
            Some(Err(error @ DiskError::Denied(_))) => {
                tracing::warn!(path = from, %error, "cannot remove a deleted partition's directory; check the permissions of logs/");
            }
            Some(Err(error)) => return Err(RecoverError::Disk { path: from, error }),
            Some(Ok(_)) => to_delete.push(to),
        }
    }
    Ok(to_delete)
}

/// Refuses to start if partition directories exist although the journal is missing or empty. A directory is created
/// only after the journal holds the partition's first records, so the journal was lost. With a new journal, appends
/// would overwrite those records.
fn refuse_a_lost_journal(
    files: &mut Files<'_>,
    cfg: &StoreConfig,
    dir: &str,
    trouble: &str,
) -> Result<(), RecoverError> {
    if cfg.owner == Owner::OldLibrary && files.list(".")?.iter().any(|it| it.name == names::HAS_JOURNAL) {
        return Err(RecoverError::Damaged {
            shard: cfg.shard.0,
            what: format!(
                "{dir} {trouble}, but the engine has stored its logs there. Put back what was moved or \
                 deleted (is a disk not mounted?); to give the records up, use an empty directory"
            ),
        });
    }
    let Done::Listed(names) = files.one("logs", DiskOp::List { path: "logs".into() })? else {
        return Ok(());
    };
    let partitions = names
        .iter()
        .filter(|n| PartitionId::parse_dir_name(&n.name).is_some());
    match partitions.count() {
        0 => Ok(()),
        count => Err(RecoverError::Damaged {
            shard: cfg.shard.0,
            what: format!(
                "{dir} {trouble}, but logs/ holds {count} partitions. Put back what was moved or \
                 deleted there (is a disk not mounted?); to give the records up, move logs/ away"
            ),
        }),
    }
}

/// The unit of frame sizes. No two frames share a block that the device writes as a whole.
fn grain(disk: &dyn Disk) -> usize {
    if Canary::SmallGrain.is_on() { BLOCK } else { disk.grain() }
}

/// Creates a shard's directories, and returns whether it has a journal. A missing journal is an error if partitions
/// exist.
fn prepare_shard(files: &mut Files<'_>, cfg: &StoreConfig) -> Result<bool, RecoverError> {
    let dir = journal_dir(cfg.generation, cfg.shard.0);
    files.make_dirs(&dir)?;
    files.make_dirs(names::LOGS)?;
    let is_missing = ring::is_missing(files, &dir)?;
    if is_missing {
        refuse_a_lost_journal(files, cfg, &dir, "has no journal or no checkpoint")?;
    }
    Ok(!is_missing)
}

/// Replays a prepared shard's snapshot and journal. Creates the journal if there is none. If the replayed bytes take more memory
/// than `budget`, they are durable in their segments afterwards.
fn replay_shard(
    files: &mut Files<'_>,
    cfg: StoreConfig,
    grain: usize,
    budget: u64,
    now: Now,
) -> Result<(StoreConfig, Replayed, Snapshots), RecoverError> {
    let dir = journal_dir(cfg.generation, cfg.shard.0);
    let (cfg, ring) = ring::open(files, cfg, grain)?;
    cfg.check(grain)?;
    let mut snapshots = open_snapshots(files, &cfg)?;
    if cfg.owner == Owner::OldLibrary {
        pack::read(files, &cfg, snapshots.pack_span, &mut snapshots.entries)?;
    }
    if !Canary::NoDirectorySync.is_on() {
        files.one(&dir, DiskOp::SyncDir { path: dir.clone() })?;
    }
    let replayed = replay::run(files, &cfg, grain, ring, &snapshots, budget, now);
    if matches!(replayed, Err(RecoverError::Damaged { .. })) {
        // Empty files would hide which ones have to be put back.
        files.disk.run(
            snapshots
                .created
                .drain(..)
                .map(|path| DiskOp::Unlink { path })
                .collect(),
        )?;
    }
    let replayed = replayed?;
    snapshots.entries = Vec::new();
    // Every startup writes a frame before it serves, so a journal that was in use is never empty.
    if snapshots.number == 0 && replayed.report.frames == 0 {
        refuse_a_lost_journal(files, &cfg, &dir, "holds no record")?;
    }
    Ok((cfg, replayed, snapshots))
}
