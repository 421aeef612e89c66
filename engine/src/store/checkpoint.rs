//! Fuzzy snapshots of a shard: they bound recovery to the journal after them, whatever the number of partitions.
//!
//! Order of effects:
//!
//! 1. The whole blocks of every captured partition are written.
//! 2. The file system is synced (one `syncfs`) and the device cache flushed (one `fdatasync`).
//! 3. The captured records are durable in the journal.
//! 4. The snapshot is written and synced.
//! 5. Journal files entirely below the **older** of the two newest snapshots are recycled.
//!
//! If the newest snapshot is corrupt, the older one therefore still has its journal, even while the third file is being
//! overwritten. Only `Checkpointer::set_phase` changes the phase.

use crate::canary::Canary;
use crate::config::StoreConfig;
use crate::error::FenceReason;
use crate::io::buf::{AppendBuf, BufSlice};
use crate::io::scheduler::{IoClass, IoScheduler, Preparing};
use crate::io::{DiskError, DiskOp, Done, FileId};
use crate::journal::commit::Commit;
use crate::limits::BLOCK;
use crate::maintenance::erasure::Checkpoints;
use crate::names::SNAPSHOT_FILES;
use crate::partition::append_times;
use crate::partition::log::Log;
use crate::partition::segment::{FileState, SegmentState};
use crate::partition::snapshot::{SnapshotHeader, encode_entry, entry_seed};
use crate::stats::StoreStats;
use crate::store::writeback::WriteBack;
use crate::store::{Ops, Outbox, Pending, Store, log_in};
use crate::types::{LogNo, Lsn, Now, Offset};

/// Longest delay from new data to a checkpoint, however little was written. Only snapshots hold the high watermarks
/// that the owner does not journal.
const MAX_INTERVAL_NS: u64 = 60_000_000_000;
/// Partitions captured in one slice.
const SLICE: usize = 64;
/// The largest snapshot write.
const PIECE: usize = 1 << 20;
/// Space preallocated for each snapshot file at the first start.
pub(crate) const INITIAL_SNAPSHOT_BYTES: u64 = 2 * PIECE as u64;
/// The journal bytes between two checkpoints should be at least this multiple of the snapshot size.
const SNAPSHOT_WEIGHT: u64 = 16;

/// The phase of a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// No checkpoint is running.
    Idle,
    /// Entries are being captured; `next` is the next partition.
    Capturing { next: usize },
    /// Captured bytes are being written back to their segments.
    Draining,
    /// A sync of the whole file system is in flight.
    Syncing,
    /// The device cache is being flushed. `syncfs` skips the flush if the file system has no metadata to commit, as on
    /// XFS after overwrites of existing blocks.
    Flushing,
    /// The snapshot is being allocated and written.
    Writing,
    /// The snapshot's own sync is in flight.
    Closing,
}

impl Phase {
    /// Whether this phase may follow `before`.
    fn follows(self, before: Phase) -> bool {
        match self {
            Phase::Idle => true,
            Phase::Capturing { .. } => matches!(before, Phase::Idle | Phase::Capturing { .. }),
            Phase::Draining => matches!(before, Phase::Capturing { .. }),
            Phase::Syncing => before == Phase::Draining,
            Phase::Flushing => before == Phase::Syncing,
            Phase::Writing => before == Phase::Flushing,
            Phase::Closing => before == Phase::Writing,
        }
    }
}

/// Checkpoints of one shard.
#[derive(Debug)]
pub(crate) struct Checkpointer {
    files: [FileId; SNAPSHOT_FILES.len()],
    /// Bytes allocated in each file.
    allocated: [u64; SNAPSHOT_FILES.len()],
    /// In each file, only zeros follow this position.
    written: [u64; SNAPSHOT_FILES.len()],
    /// For each file, the last checkpoint of this run that left no earlier bytes in it.
    replaced_by: [u64; SNAPSHOT_FILES.len()],
    /// Which file holds the newer valid snapshot.
    newer: usize,
    number: u64,
    newer_lsn: Lsn,
    /// LSN of the older valid snapshot. The journal is kept from here on.
    older_lsn: Lsn,
    /// Bytes of extents below the running checkpoint and below the newer snapshot.
    carried: u64,
    newer_carried: u64,
    preparing: Option<Preparing>,
    phase: Phase,
    /// Zeros may follow the snapshot's `body_bytes`.
    body: Vec<u8>,
    body_bytes: usize,
    /// Sections that are appended to `body` once all entries are captured.
    append_times: Vec<u8>,
    compaction: Vec<u8>,
    count: u32,
    erased_before_ms: Option<i64>,
    lsn: Lsn,
    applied: Lsn,
    /// Partitions whose write-back the running checkpoint waits for.
    pinned: usize,
    /// Approximate value of `written_back_bytes` at which the bytes that were dirty at the capture are written.
    drained_at: u64,
    outstanding: usize,
    /// The snapshot file that is being extended, and its previous allocation.
    growing: Option<(usize, u64)>,
    /// The disk had no space to allocate ahead, so only this snapshot's file is extended.
    tight: bool,
    /// A snapshot write found the disk full. The checkpoint is abandoned once the other writes complete.
    refused: bool,
    /// The last checkpoint was abandoned because the disk was full.
    full: bool,
    /// The running checkpoint waits for displaced bytes that its snapshot cannot carry.
    awaits_displaced: bool,
    /// Bytes of displaced logs in the latest capture.
    displaced_bytes: u64,
    submitted: usize,
    /// Bytes for replay ([`crate::journal::commit::Commit::volume`]) when the last checkpoint began.
    began_at: u64,
    /// Monotonic deadline for the next checkpoint; set once there is new data.
    due_at: Option<u64>,
    /// A checkpoint was requested, regardless of the journal volume.
    wanted: bool,
    failed_until: u64,
    /// Segments sealed since the last sync; their descriptors close after the next one.
    pub(crate) sealed: Vec<(LogNo, Offset)>,
    closing: Vec<(LogNo, Offset)>,
    /// Checkpoints completed in this run; file removal waits on this count.
    completed: u64,
    /// The value of `completed` that a clean shutdown waits for.
    required: u64,
}

impl Checkpointer {
    /// Continues after recovery: `newer` is the index of the file with the newest valid snapshot.
    #[must_use]
    pub(crate) fn new(
        files: [FileId; SNAPSHOT_FILES.len()],
        allocated: [u64; SNAPSHOT_FILES.len()],
        newer: usize,
        number: u64,
        lsn: Lsn,
    ) -> Checkpointer {
        Checkpointer {
            files,
            allocated,
            written: if number == 0 { allocated.map(|_| 0) } else { allocated },
            replaced_by: [0; SNAPSHOT_FILES.len()],
            newer,
            number,
            newer_lsn: lsn,
            // The older snapshot's LSN only decides what may be recycled, which is nothing so far.
            older_lsn: Lsn(0),
            carried: 0,
            newer_carried: 0,
            preparing: None,
            phase: Phase::Idle,
            body: Vec::new(),
            body_bytes: 0,
            append_times: Vec::new(),
            compaction: Vec::new(),
            count: 0,
            erased_before_ms: None,
            lsn,
            applied: lsn,
            pinned: 0,
            drained_at: 0,
            outstanding: 0,
            growing: None,
            tight: false,
            refused: false,
            full: false,
            awaits_displaced: false,
            displaced_bytes: 0,
            submitted: 0,
            began_at: 0,
            due_at: None,
            wanted: false,
            failed_until: 0,
            sealed: Vec::new(),
            closing: Vec::new(),
            completed: 0,
            required: 0,
        }
    }

    fn set_phase(&mut self, phase: Phase) {
        assert!(
            phase.follows(self.phase),
            "checkpoint phase {:?} -> {phase:?}",
            self.phase
        );
        self.phase = phase;
        if !matches!(phase, Phase::Capturing { .. } | Phase::Draining) {
            self.preparing = None;
            self.awaits_displaced = false;
        }
    }

    /// The size of a snapshot that needs no new space.
    pub(super) fn preallocated_bytes(&self) -> u64 {
        self.allocated.into_iter().min().unwrap_or(0)
    }

    /// Index of the file for the next snapshot: the least recently written one.
    fn target(&self) -> usize {
        (self.newer + 1) % SNAPSHOT_FILES.len()
    }

    /// Returns the next snapshot file to extend before this snapshot is written, and its new size. All files grow
    /// together: if the disk fills up later, a snapshot without space would block journal reuse and file removal.
    fn next_growth(&self) -> Option<(usize, u64)> {
        let min_size = (BLOCK + self.body.len()).next_multiple_of(PIECE) as u64;
        let small = |slot: &usize| self.allocated[*slot] < min_size;
        let target = self.target();
        if self.tight {
            Some(target).filter(small).map(|slot| (slot, min_size))
        } else {
            let mut slots = (0..SNAPSHOT_FILES.len()).map(|i| (target + i) % SNAPSHOT_FILES.len());
            slots.find(small).map(|slot| (slot, 2 * min_size))
        }
    }

    /// Whether the log's dirty bytes cannot go to their segments, and go into the snapshot instead. While a resource is
    /// exhausted that may be true of every log, so the snapshot must then not grow much.
    fn can_carry(&self, log: &Log) -> bool {
        if !log.is_displaced {
            return false;
        }
        let captured = (BLOCK + self.body.len() + self.append_times.len() + self.compaction.len()) as u64;
        let allocated = self.allocated[self.target()];
        !log.place_error.is_exhaustion()
            || captured + log.dirty() < allocated
            || self.displaced_bytes + log.dirty() <= allocated / 2
    }

    pub(super) fn displaced_bytes(&self) -> u64 {
        self.displaced_bytes
    }

    /// Whether no checkpoint can complete until something is freed.
    pub(super) fn is_blocked(&self) -> bool {
        self.is_full() || self.awaits_displaced
    }

    /// Handles an extension that failed for lack of space. The snapshot is written even if its own file could not be
    /// extended: on a full disk XFS also rejects ranges that are already allocated, so only a write gives a reliable
    /// result.
    fn growth_refused(&mut self, slot: usize, before: u64) {
        if !self.tight || slot != self.target() {
            self.allocated[slot] = before;
        }
        self.tight = true;
    }

    /// Records that one more partition has finished its write-back.
    pub(crate) fn release_pin(&mut self) {
        self.pinned -= 1;
    }

    /// Estimates the write-back bytes that the running checkpoint still waits for. `written` is the total of this run.
    pub(crate) fn left_to_drain(&self, written: u64) -> u64 {
        match self.phase {
            Phase::Draining if self.pinned > 0 => self.drained_at.saturating_sub(written),
            _ => 0,
        }
    }

    /// Whether the last checkpoint was abandoned because the disk is full.
    #[must_use]
    pub(crate) fn is_full(&self) -> bool {
        self.full
    }

    /// The current phase.
    #[must_use]
    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns the monotonic time (ns) of work that no completion triggers: the next capture slice, a checkpoint
    /// requested at the end of a turn, or a retry on a full disk. With a full journal there may be no I/O in flight, so
    /// that work would otherwise wait for the next retention check.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        match self.phase {
            Phase::Capturing { .. } => Some(0),
            Phase::Idle if self.wanted => Some(self.failed_until),
            Phase::Idle => self.due_at.map(|at| at.max(self.failed_until)),
            _ => None,
        }
    }

    /// Whether partition state is being captured.
    pub(crate) fn is_capturing(&self) -> bool {
        matches!(self.phase, Phase::Capturing { .. })
    }

    /// Checkpoints completed in this run. A record is below both snapshots once two checkpoints that began after it
    /// have completed.
    #[must_use]
    pub(crate) fn completed(&self) -> u64 {
        self.completed
    }

    /// Checkpoints begun in this run.
    #[must_use]
    pub(crate) fn begun(&self) -> u64 {
        self.completed + u64::from(self.phase != Phase::Idle)
    }

    pub(super) fn counts(&self) -> Checkpoints {
        Checkpoints {
            begun: self.begun(),
            completed: self.completed,
            oldest_on_disk: self.replaced_by.into_iter().min().unwrap_or(0),
        }
    }

    /// Requests a checkpoint that a clean shutdown waits for.
    pub(crate) fn require(&mut self) {
        self.wanted = true;
        self.required = self.begun() + 1;
    }

    pub(crate) fn is_required(&self) -> bool {
        self.completed < self.required
    }

    fn begin(&mut self, commit: &Commit) {
        let lsn = commit.next_lsn();
        self.wanted = false;
        // If the previous checkpoint was abandoned, this one takes its number.
        self.required = self.required.min(self.completed + 1);
        self.began_at = commit.volume();
        self.due_at = None;
        self.carried = commit.carried();
        self.body.clear();
        self.append_times.clear();
        self.compaction.clear();
        self.count = 0;
        self.displaced_bytes = 0;
        self.lsn = lsn;
        self.applied = lsn;
        self.pinned = 0;
        self.submitted = 0;
        self.set_phase(Phase::Capturing { next: 0 });
    }

    fn capture_log(
        &mut self,
        no: LogNo,
        applied: Lsn,
        cfg: &StoreConfig,
        commit: &Commit,
        logs: &mut [Option<Box<Log>>],
        write_back: &mut WriteBack,
    ) {
        let Some(log) = logs[no.0 as usize].as_deref_mut() else {
            return;
        };
        if log.is_dropping() && commit.is_issued(log.drop_seq) {
            // The snapshot is written only after that frame is durable. A `Drop` that is not in a frame yet will be
            // replayed.
            return;
        }
        // The snapshot carries the bytes that cannot be written back, so that they never pin the journal.
        let carry = log.fenced.is_some() || self.can_carry(log);
        if carry {
            self.displaced_bytes += log.counted_dirty();
        }
        let number = self.number + 1;
        let seed = entry_seed(cfg.term, number);
        let includes_dirty = carry && !(log.is_displaced && Canary::DisplacedLeftOut.is_on());
        encode_entry(log, seed, applied, includes_dirty, &mut self.body);
        append_times::encode(log, &mut self.append_times);
        log.compaction.progress.encode(log.id, &mut self.compaction);
        self.count += 1;
        if !carry && !log.is_dropping() && !log.is_written() && !Canary::CheckpointOvertakesWriteBack.is_on()
        {
            log.pin = Some((log.active().base, log.active().end().floor(BLOCK as u64)));
            self.pinned += 1;
            write_back.enqueue(no, log);
        }
    }

    fn capture(
        &mut self,
        next: usize,
        cfg: &StoreConfig,
        commit: &Commit,
        logs: &mut [Option<Box<Log>>],
        write_back: &mut WriteBack,
        stats: &mut StoreStats,
    ) {
        let applied = commit.next_lsn();
        let last = (next + SLICE).min(logs.len());
        for no in next..last {
            self.capture_log(LogNo(no as u32), applied, cfg, commit, logs, write_back);
        }
        stats.checkpoint_slices += 1;
        self.applied = applied;
        let done = last == logs.len();
        if done {
            self.body.append(&mut self.append_times);
            self.body.append(&mut self.compaction);
            self.body_bytes = self.body.len();
        }
        self.drained_at = stats.written_back_bytes + write_back.dirty();
        self.set_phase(if done { Phase::Draining } else { Phase::Capturing { next: last } });
    }

    /// Stops a checkpoint from waiting for this log, if its captured bytes are written.
    pub(crate) fn unpin(&mut self, no: LogNo, logs: &mut [Option<Box<Log>>]) {
        if let Some(log) = log_in(logs, no)
            && log.pin_satisfied()
        {
            log.pin = None;
            self.release_pin();
        }
    }

    /// Begins to write the snapshot. With `wipes`, it also overwrites the rest of the file's earlier, longer ones.
    fn begin_writing(&mut self, wipes: bool) {
        let target = self.target();
        // After a refusal for space, the snapshot itself comes first.
        if wipes && !self.full {
            let stale = self.written[target] as usize;
            self.body
                .resize(self.body_bytes.max(stale.saturating_sub(BLOCK)), 0);
        }
        self.written[target] = self.written[target].max((BLOCK + self.body.len()) as u64);
        self.set_phase(Phase::Writing);
    }

    fn sync_everything(&mut self, ops: &mut Ops, out: &mut Outbox) {
        self.closing = std::mem::take(&mut self.sealed);
        self.set_phase(Phase::Syncing);
        let op = ops.id(Pending::Checkpoint);
        let sync = if Canary::CheckpointBeforeSync.is_on() {
            DiskOp::SyncDir { path: ".".to_owned() }
        } else {
            DiskOp::SyncAll
        };
        out.ops.push((op, sync));
    }

    fn abandon(&mut self, now: Now) {
        if self.outstanding == 0 {
            let target = self.target();
            // The file's allocation is no longer known.
            self.allocated[target] = 0;
            // Skip this snapshot's number, because parts of it may be on disk.
            self.number += 1;
            self.refused = false;
            self.full = true;
            self.failed_until = now.after_ms(1000);
            self.wanted = true;
            self.set_phase(Phase::Idle);
        }
    }

    /// Restarts the checkpoint because captured bytes that it waits for will never be written.
    ///
    /// The new snapshot carries a fenced log's bytes, and waits for a truncation to be durable. Otherwise, after a
    /// power loss, recovery could restore the old log end without the bytes below it.
    pub(crate) fn restart(&mut self, logs: &mut [Option<Box<Log>>]) {
        logs.iter_mut().flatten().for_each(|log| log.pin = None);
        self.pinned = 0;
        self.wanted = true;
        self.set_phase(Phase::Idle);
    }

    /// Restarts the running checkpoint if it waits for a displaced log, and the snapshot can carry that log's dirty bytes.
    pub(crate) fn carry_displaced(&mut self, no: LogNo, logs: &mut [Option<Box<Log>>]) {
        match log_in(logs, no).filter(|log| log.pin.is_some() && log.is_displaced) {
            Some(log) if self.can_carry(log) => self.restart(logs),
            Some(_) => self.awaits_displaced = true,
            None => {}
        }
    }

    fn write_header(&mut self, cfg: &StoreConfig, ops: &mut Ops, io: &mut IoScheduler, out: &mut Outbox) {
        let header = SnapshotHeader {
            owner: cfg.owner,
            pack: Default::default(),
            node: cfg.node,
            generation: cfg.generation,
            shard: cfg.shard.0,
            term: cfg.term,
            number: self.number + 1,
            lsn: self.lsn,
            count: self.count,
            body_bytes: self.body_bytes as u64,
            body_crc: crc32fast::hash(&self.body[..self.body_bytes]),
            erased_before_ms: self.erased_before_ms,
        };
        // Marks an empty body as submitted too.
        self.submitted = self.submitted.max(1);
        self.write_at(0, header.encode(), ops, io, out);
    }

    fn write_at(&mut self, pos: u64, buf: BufSlice, ops: &mut Ops, io: &mut IoScheduler, out: &mut Outbox) {
        self.outstanding += 1;
        let write = DiskOp::Write {
            file: self.files[self.target()],
            pos,
            bufs: vec![buf],
            sync: false,
        };
        io.submit(
            IoClass::WriteBack,
            ops.id(Pending::Checkpoint),
            write,
            &mut out.ops,
        );
    }

    /// Submits the next pieces of the body, and the header with the last ones.
    fn write_pieces(&mut self, cfg: &StoreConfig, ops: &mut Ops, io: &mut IoScheduler, out: &mut Outbox) {
        const DEPTH: usize = 4;
        let size = PIECE.min(io.piece() as usize);
        for _ in 0..DEPTH {
            let from = self.submitted;
            let piece = &self.body[from..(from + size).min(self.body.len())];
            if piece.is_empty() {
                break;
            }
            let mut buf = AppendBuf::with_capacity(piece.len());
            buf.append(piece);
            buf.append_zeros(piece.len().next_multiple_of(BLOCK) - piece.len());
            self.submitted += piece.len();
            self.write_at((BLOCK + from) as u64, buf.freeze(), ops, io, out);
        }
        if self.submitted == self.body.len() {
            self.write_header(cfg, ops, io, out);
        }
    }

    /// Writes body pieces, then header and sync, once the journal covers what was captured.
    fn write_snapshot(
        &mut self,
        cfg: &StoreConfig,
        commit: &Commit,
        ops: &mut Ops,
        io: &mut IoScheduler,
        out: &mut Outbox,
    ) {
        let durable = commit.durable_lsn();
        // The captured frames must be durable. Otherwise other frames could reuse their LSNs after a crash, and replay
        // would skip those.
        if self.outstanding > 0 || durable < self.applied {
            return;
        }
        let file = self.files[self.target()];
        if let Some((slot, len)) = self.next_growth() {
            let file = self.files[slot];
            let pos = std::mem::replace(&mut self.allocated[slot], len);
            self.growing = Some((slot, pos));
            self.outstanding += 1;
            let op = ops.id(Pending::Checkpoint);
            out.ops.push((
                op,
                DiskOp::Allocate {
                    file,
                    pos,
                    len: len - pos,
                },
            ));
            return;
        }
        if self.submitted < self.body.len() || self.submitted == 0 {
            self.write_pieces(cfg, ops, io, out);
            return;
        }
        self.outstanding += 1;
        self.set_phase(Phase::Closing);
        let op = ops.id(Pending::Checkpoint);
        out.ops.push((op, DiskOp::Sync { file }));
    }

    fn complete(&mut self, commit: &mut Commit, stats: &mut StoreStats) {
        let older = self.newer_lsn;
        self.newer = self.target();
        if self.written[self.newer] == (BLOCK + self.body.len()) as u64 {
            self.written[self.newer] = (BLOCK + self.body_bytes) as u64;
            self.replaced_by[self.newer] = self.completed + 1;
        }
        self.number += 1;
        self.older_lsn = older;
        self.newer_lsn = self.lsn;
        let carried = std::mem::replace(&mut self.newer_carried, self.carried);
        self.completed += 1;
        self.full = false;
        self.tight = false;
        self.set_phase(Phase::Idle);
        stats.checkpoints += 1;
        stats.snapshot_bytes = self.body_bytes as u64;
        // Keep the buffer: the next snapshot is about as large, and fresh memory costs page faults.
        self.body.clear();
        let freed = if Canary::FreedBelowNewer.is_on() { self.newer_lsn } else { older };
        commit.recycle(freed, carried);
    }
}

impl Store {
    /// Requests a checkpoint at the next opportunity.
    pub fn request_checkpoint(&mut self) {
        self.checkpoint.wanted = true;
    }

    /// Does one slice of checkpoint work, when there is any.
    pub(crate) fn pump_checkpoint(&mut self, now: Now, out: &mut Outbox) {
        if self.fenced.is_some() {
            return;
        }
        let is_due = self.checkpoint.phase == Phase::Idle && self.checkpoint_due(now);
        match self.checkpoint.phase {
            Phase::Idle if is_due => {
                self.checkpoint.begin(&self.commit);
                self.checkpoint.preparing = Some(self.io.device().rounds().prepare());
            }
            Phase::Syncing if self.commit.data_room() < self.commit.data_capacity() / 8 => {
                self.io.device().rounds().hurry(now.mono);
            }
            Phase::Idle | Phase::Syncing | Phase::Flushing | Phase::Closing => {}
            Phase::Capturing { next } => {
                self.seal_for_erasure(next..next + SLICE, out);
                self.checkpoint.capture(
                    next,
                    &self.cfg,
                    &self.commit,
                    &mut self.logs,
                    &mut self.write_back,
                    &mut self.stats,
                );
                self.end_draining(out);
            }
            Phase::Draining => self.end_draining(out),
            Phase::Writing => {
                self.write_snapshot(out);
            }
        }
    }

    fn write_snapshot(&mut self, out: &mut Outbox) {
        // A deletion that the snapshot has captured is noted when its record is durable, and the header is written after that.
        // The cleaner's swap has no record that a replay could see.
        self.checkpoint.erased_before_ms = self.erasure.stored().filter(|_| self.cleaner.is_idle());
        self.checkpoint
            .write_snapshot(&self.cfg, &self.commit, &mut self.ops, &mut self.io, out);
    }

    /// Starts the sync once the captured bytes are written, which may be the case immediately.
    fn end_draining(&mut self, out: &mut Outbox) {
        let checkpoint = &self.checkpoint;
        let is_written = checkpoint.pinned == 0;
        if checkpoint.phase == Phase::Draining && is_written && !self.clear_leftovers(out) {
            self.checkpoint.sync_everything(&mut self.ops, out);
        }
    }

    fn checkpoint_due(&mut self, now: Now) -> bool {
        let is_new = self.commit.volume() > self.checkpoint.began_at;
        let due_at = self.checkpoint.due_at;
        let rounds = self.io.device().rounds();
        let due_at = is_new.then(|| due_at.unwrap_or_else(|| rounds.deadline(now.mono, MAX_INTERVAL_NS)));
        self.checkpoint.due_at = due_at;
        let checkpoint = &self.checkpoint;
        // A checkpoint during shutdown would record the empty segments that the shutdown rolls to.
        if now.mono < checkpoint.failed_until || self.stop.is_finishing() {
            return false;
        }
        let since = self.commit.volume() - checkpoint.began_at;
        let weight = SNAPSHOT_WEIGHT * self.stats.snapshot_bytes;
        // Two intervals and the one under way must fit beside the reserve.
        let max_interval = self.commit.data_capacity() / 4;
        let full = self.commit.data_room() < self.commit.data_capacity() / 2;
        // It takes two checkpoints to free the journal before the first of them.
        let helps =
            self.commit.next_lsn() > checkpoint.newer_lsn || checkpoint.newer_lsn > checkpoint.older_lsn;
        // Many logs may each hold too little to trigger write-back; only a checkpoint forces it.
        let crowded = !self.has_dirty_room();
        let interval = self.cfg.checkpoint_bytes.max(weight).min(max_interval);
        if crowded || due_at.is_some_and(|at| at <= now.mono) || since >= interval || (full && helps) {
            rounds.open(now.mono);
            return true;
        }
        checkpoint.wanted || (since >= interval / 8 && rounds.is_open(now.mono))
    }

    /// Handles the completion of a checkpoint operation.
    pub(crate) fn checkpoint_step(&mut self, now: Now, result: Result<Done, DiskError>, out: &mut Outbox) {
        self.checkpoint.outstanding = self.checkpoint.outstanding.saturating_sub(1);
        let full = matches!(result, Err(DiskError::NoSpace));
        if let Some((slot, before)) = self.checkpoint.growing.take()
            && full
        {
            self.checkpoint.growth_refused(slot, before);
            self.write_snapshot(out);
            return;
        }
        if self.checkpoint.phase == Phase::Writing && (full || (self.checkpoint.refused && result.is_ok())) {
            self.checkpoint.refused = true;
            self.checkpoint.abandon(now);
            return;
        }
        match (self.checkpoint.phase, result) {
            (Phase::Syncing, Ok(_)) => {
                self.checkpoint.set_phase(Phase::Flushing);
                let file = self.checkpoint.files[self.checkpoint.target()];
                let op = self.ops.id(Pending::Checkpoint);
                let sync = if Canary::CheckpointBeforeFlush.is_on() {
                    DiskOp::SyncDir { path: ".".to_owned() }
                } else {
                    DiskOp::Sync { file }
                };
                out.ops.push((op, sync));
            }
            (Phase::Flushing, Ok(_)) => {
                self.close_synced(out);
                self.checkpoint.begin_writing(self.erasure.is_running());
                self.write_snapshot(out);
            }
            (Phase::Writing, Ok(_)) => {
                self.write_snapshot(out);
            }
            (Phase::Closing, Ok(_)) => self.checkpoint.complete(&mut self.commit, &mut self.stats),
            // A failed sync may have lost any write since the last one, so it is never retried. The journal still has
            // the data: the shard is fenced, and the next recovery replays it.
            (_, Err(_)) => self.fence_shard(FenceReason::SyncFailed, out),
            (Phase::Idle | Phase::Capturing { .. } | Phase::Draining, Ok(_)) => {}
        }
    }

    /// Closes the files of segments that were sealed before the sync.
    fn close_synced(&mut self, out: &mut Outbox) {
        for (no, base) in std::mem::take(&mut self.checkpoint.closing) {
            let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
                continue;
            };
            let FileState::Open(file) = segment.file else {
                continue;
            };
            if segment.state() != SegmentState::Sealed {
                continue;
            }
            if segment.readers == 0 && !segment.is_loading() {
                segment.file = FileState::Closed;
                self.files().close_file(file, out);
            } else {
                self.files().note_sealed_open(no, base, out);
            }
        }
    }
}
