//! One shard's storage: every partition's log behind one journal, as a sans-IO state machine.
//!
//! The owner (a broker shard, a benchmark, a test) calls commands and delivers completions; the store leaves operations
//! and events in an [`Outbox`]. The result of a command arrives as an event, unless the call can return it.
//!
//! Every change is durable first and visible second:
//!
//! - Append: segment space allocated; frame durable; acknowledged; written back.
//! - Extent: segment's name synced; the blocks of its run written and synced; a journal file of format 5 begun; `Run` durable; acknowledged.
//! - New leader epoch: `EpochStart` precedes the epoch's first batch, on followers too.
//! - Truncation: I/O drains; ends lowered in memory; `Truncate` durable; later files and the index renamed; appends
//!   resume. The record carries the surviving part of the last block, which a rewrite could tear.
//! - Full resync: as truncation, with `StartAt`.
//! - Log start: raised in memory; `LogStart` durable; reported; earlier files renamed.
//! - Partition deletion: appends stop; `Drop` durable; I/O drains; directory renamed; reported.
//! - File removal: renamed to `*-delete`; two checkpoints; `file.delete.delay.ms`; shrunk in steps; unlinked. Freeing
//!   gigabytes at once would stall the journal.
//! - Freeing a segment's deleted prefix: `LogStart` durable; `file.delete.delay.ms`; sealed; two checkpoints; hole punched.
//! - Erasing a journal file: two checkpoints above it; zeroed from its end.
//! - Checkpoint: capture; write-back; pending renames; `syncfs`; device flush; journal durable up to the capture;
//!   snapshot written and synced; journal reused.
//! - Compaction: horizon raised; two checkpoints; new file synced; renamed; directory synced; readers drain; old files
//!   renamed.
//! - Repair: bytes durable; damage cleared.
//! - Skipping a damaged range: `GiveUp` durable; readers skip it.

pub(crate) mod allocation;
pub(crate) mod append;
mod cache;
pub(crate) mod checkpoint;
pub mod compaction;
mod damage;
mod deletion;
pub(crate) mod erasure;
mod files;
mod first_writes;
pub(crate) mod index_cache;
mod index_loading;
pub(crate) mod listing;
mod log_start;
mod maintenance;
mod pending;
pub(crate) mod producer_rebuild;
pub(crate) mod read;
mod segment_files;
pub(crate) mod shortage;
pub(crate) mod shutdown;
pub(crate) mod small_files;
pub mod stall;
mod time;
pub(crate) mod truncate;
#[doc(hidden)]
pub mod upkeep;
pub mod validation;
pub(crate) mod view;
mod watermarks;
pub(crate) mod write_path;
pub(crate) mod writeback;

use std::collections::VecDeque;

use foldhash::HashMap;

use crate::clock::{Clock, WallTime};
use crate::config::StoreConfig;
use crate::error::{AppendError, CommandError, FenceReason, ReadError};
use crate::formats::epochs::EpochTable;
use crate::formats::producers::ProducerTable;
use crate::io::scheduler::{DeviceQueue, IoClass, IoScheduler};
use crate::io::{Completion, DiskError, DiskOp, Done, OpId};
use crate::journal::commit::{Commit, Effect};
use crate::journal::{Body, RedoRecord};
use crate::maintenance::cleaner::Cleaner;
use crate::maintenance::erasure::Erasure;
use crate::maintenance::inventory::Inventory;
use crate::maintenance::prerequisites::Prerequisites;
use crate::maintenance::reclaim::Reclaim;
use crate::maintenance::removal::Removal;
use crate::maintenance::retention::Retention;
use crate::maintenance::returns::Returns;
use crate::maintenance::scrub::Scrub;
pub use crate::partition::log::PartitionView;
use crate::partition::log::{Log, LogState};
pub use crate::partition::requests::{AppendRequest, Appended, ReadBytes, ReadRequest};
pub use crate::partition::settings::LogSettings;
pub use crate::stats::{StoreGauges, StoreStats};
use crate::store::allocation::Allocator;
use crate::store::checkpoint::Checkpointer;
use crate::store::read::Reads;
use crate::store::read::open_files::OpenFiles;
pub use crate::store::shortage::Shortage;
use crate::store::shortage::ShortageWatch;
use crate::store::shutdown::ShutdownPhase;
use crate::store::small_files::SmallFiles;
use crate::store::stall::{Stalls, Wait};
use crate::store::watermarks::WatermarkWriter;
use crate::store::write_path::{Ended, WritePath};
use crate::store::writeback::{Usage, WriteBack};
use crate::types::{LeaderEpoch, LogNo, Now, Offset, Owner, PartitionId, Pos};
use deletion::PendingRemovals;
pub(crate) use pending::{Ops, Pending};
pub use view::ProducerCounts;

/// The output of a call. The owner must execute the operations and handle the events.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Operations for the disk driver, in the order they were decided.
    pub ops: Vec<(OpId, DiskOp)>,
    /// Command results and notifications for the owner.
    pub events: Vec<StoreEvent>,
}

/// A command result or a notification for the owner.
#[derive(Debug)]
pub enum StoreEvent {
    /// The result of `append`.
    Appended {
        token: u64,
        partition: PartitionId,
        result: Result<Appended, AppendError>,
    },
    /// The result of `read`.
    Read {
        token: u64,
        partition: PartitionId,
        result: Result<ReadBytes, ReadError>,
    },
    /// The result of `offset_for_time`: the offset and timestamp of the first record at or after the requested
    /// timestamp, or `None`.
    TimeFound {
        token: u64,
        partition: PartitionId,
        result: Result<Option<(Offset, i64)>, ReadError>,
    },
    /// The result of `read_epochs`. On success, the epoch lookup can be repeated without I/O.
    EpochsRead {
        token: u64,
        partition: PartitionId,
        result: Result<(), ReadError>,
    },
    /// The result of `begin_epoch`, `truncate`, `set_log_start` or `drop_partition`. On success, the command's journal
    /// record is durable.
    Done {
        token: u64,
        partition: PartitionId,
        result: Result<(), CommandError>,
    },
    /// `durable_end` of a partition moved up to `end`.
    Durable { partition: PartitionId, end: Offset },
    /// Log start moved (retention or a command).
    LogStart { partition: PartitionId, start: Offset },
    /// A partition was fenced.
    PartitionFenced {
        partition: PartitionId,
        reason: FenceReason,
    },
    /// The whole shard was fenced; nothing will be acknowledged again.
    ShardFenced { reason: FenceReason },
    /// The disk has stalled: appends now fail with [`AppendError::Stalled`]. Accepted appends become durable if the
    /// disk recovers.
    StallBegan(Wait),
    /// The disk has recovered, or the shard was fenced. `lasted` is in nanoseconds since the wait began.
    StallEnded { lasted: u64 },
}

/// The epoch is older than the in-memory epoch table, and the index that covers it is not loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the epoch has to be read from the segments")]
pub struct Unread;

/// Identifies a partition's log in the store that issued it, without a lookup. Once the partition is dropped the handle is
/// stale: it acts like an unknown partition, even if the partition is created again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogHandle(pub(crate) LogNo);

impl LogHandle {
    /// Stands for a partition that has no log.
    const UNKNOWN: LogHandle = LogHandle(LogNo(u32::MAX));
}

/// One shard's storage.
#[derive(Debug)]
pub struct Store {
    pub(crate) cfg: StoreConfig,
    /// Starts after recovery, which may take long.
    clock: Option<Clock>,
    /// All calls of a turn have the same time.
    last_reading: Option<(Now, WallTime)>,
    pub(crate) logs: Vec<Option<Box<Log>>>,
    pub(crate) by_id: HashMap<PartitionId, LogNo>,
    pub(crate) commit: Commit,
    pub(crate) ops: Ops,
    pub(crate) io: IoScheduler,
    pub(crate) write_back: WriteBack,
    allocator: Allocator,
    indexes: index_cache::IndexCache,
    first_writes: first_writes::FirstWrites,
    /// How the log names this shard. That of the configuration counts the shards of one drive.
    logged_shard: u16,
    watermarks: WatermarkWriter,
    write_path: WritePath,
    pub(crate) checkpoint: Checkpointer,
    pub(crate) small: SmallFiles,
    pub(crate) reads: Reads,
    open_files: OpenFiles,
    pub(crate) removal: Removal,
    pub(crate) pending_removals: PendingRemovals,
    reclaim: Reclaim,
    pub(crate) erasure: Erasure,
    pub(crate) retention: Retention,
    prerequisites: Prerequisites,
    pub(crate) scrub: Scrub,
    pub(crate) cleaner: Cleaner,
    pub(crate) inventory: Inventory,
    returns: Returns,
    pub(crate) stalls: Stalls,
    pub(crate) shortages: ShortageWatch,
    /// Logs whose waiting appends wait for room in the journal or in memory, in order.
    pub(crate) admission: VecDeque<LogNo>,
    /// Logs whose truncation waits for I/O in flight.
    pub(crate) truncations: Vec<LogNo>,
    /// Bytes of waiting appends.
    pub(crate) waiting_bytes: u64,
    max_waiting_bytes: u64,
    pub(crate) fenced: Option<FenceReason>,
    pub(crate) stop: ShutdownPhase,
    effects: Vec<Effect>,
    /// Logs whose durable ends the current completion has moved.
    advanced: Vec<LogNo>,
    pub(crate) stats: StoreStats,
}

impl Store {
    pub(crate) fn assemble(
        cfg: StoreConfig,
        commit: Commit,
        ops: Ops,
        checkpoint: Checkpointer,
        secret: u128,
    ) -> Store {
        Store {
            clock: None,
            last_reading: None,
            reclaim: Reclaim::default(),
            erasure: Erasure::default(),
            retention: Retention::default(),
            prerequisites: Prerequisites::default(),
            stalls: Stalls::new(cfg.stall_ns),
            reads: Reads::new(cfg.memory_bytes),
            cleaner: Cleaner::new(cfg.cleaner_bytes(), secret),
            shortages: ShortageWatch::default(),
            write_path: WritePath::new(&cfg),
            write_back: WriteBack::new(&cfg),
            allocator: Allocator::default(),
            indexes: index_cache::IndexCache::new(cfg.memory_bytes),
            first_writes: first_writes::FirstWrites::default(),
            logged_shard: cfg.shard.0,
            watermarks: WatermarkWriter::default(),
            cfg,
            logs: Vec::new(),
            by_id: HashMap::default(),
            commit,
            ops,
            io: IoScheduler::default(),
            checkpoint,
            small: SmallFiles::default(),
            open_files: OpenFiles::default(),
            removal: Removal::default(),
            pending_removals: PendingRemovals::default(),
            scrub: Scrub::default(),
            inventory: Inventory::default(),
            returns: Returns::default(),
            admission: VecDeque::new(),
            truncations: Vec::new(),
            waiting_bytes: 0,
            max_waiting_bytes: append::MIN_WAITING_BYTES,
            fenced: None,
            stop: ShutdownPhase::No,
            effects: Vec::new(),
            advanced: Vec::new(),
            stats: StoreStats::default(),
        }
    }

    pub(crate) fn find(&self, partition: PartitionId) -> Result<&Log, PartitionId> {
        let no = self.by_id.get(&partition).ok_or(partition)?;
        self.served(LogHandle(*no)).ok_or(partition)
    }

    /// Returns the log number of a partition that the owner may use.
    pub(crate) fn find_no(&self, partition: PartitionId) -> Option<LogNo> {
        let no = *self.by_id.get(&partition)?;
        self.served(LogHandle(no)).and(Some(no))
    }

    /// Returns the handle of a partition that was [created](Store::create) in this run and is not being dropped.
    #[must_use]
    pub fn handle_of(&self, partition: PartitionId) -> Option<LogHandle> {
        self.find_no(partition).map(LogHandle)
    }

    /// Returns a log that the owner may use.
    #[inline]
    pub(crate) fn served(&self, log: LogHandle) -> Option<&Log> {
        self.log(log.0).filter(|log| log.served && !log.is_dropping())
    }

    #[inline]
    pub(crate) fn log(&self, no: LogNo) -> Option<&Log> {
        self.logs.get(no.0 as usize)?.as_deref()
    }

    #[inline]
    pub(crate) fn log_mut(&mut self, no: LogNo) -> Option<&mut Log> {
        self.logs.get_mut(no.0 as usize)?.as_deref_mut()
    }

    pub(crate) fn add_log(&mut self, mut log: Log) -> LogNo {
        log.owner = self.cfg.owner;
        #[cfg(feature = "canary")]
        let log = Log {
            dir_by_name: crate::canary::Canary::DropByName.is_on(),
            ..log
        };
        let no = LogNo(self.logs.len() as u32);
        self.by_id.insert(log.id, no);
        self.logs.push(Some(Box::new(log)));
        no
    }

    /// Hands an operation to the scheduler; its completion continues with `pending`.
    pub(crate) fn schedule(&mut self, class: IoClass, pending: Pending, op: DiskOp, out: &mut Outbox) {
        self.io.submit(class, self.ops.id(pending), op, &mut out.ops);
        if class == IoClass::Read {
            self.dispatch_early(out);
        }
    }

    /// Dispatches queued I/O before the end of the turn, unless a journal write must go first.
    fn dispatch_early(&mut self, out: &mut Outbox) {
        if !self.io.is_contended() || self.commit.is_idle() {
            self.io.dispatch(&mut out.ops);
        }
    }

    /// Schedules background I/O, checkpoints and small journal writes together with the other stores that have a clone of `device`.
    pub fn share_device(&mut self, device: DeviceQueue) {
        self.commit.share(device.clone());
        self.io.share(device);
    }

    /// Keeps written and read records in `memory`.
    #[doc(hidden)]
    pub fn use_idle_memory(&mut self, memory: Box<dyn crate::io::idle_memory::IdleMemory>) {
        self.reads.cached().set_cache(cache::Cache::new(memory));
    }

    /// Whether a producer has lately waited for the drive, on any shard.
    #[doc(hidden)]
    #[must_use]
    pub fn has_producers(&self) -> bool {
        self.io.is_contended()
    }

    /// While this is on, only tails spare a read its file.
    #[doc(hidden)]
    pub fn bypass_cache(&mut self, is_bypassed: bool) {
        self.reads.cached().set_bypassed(is_bypassed);
    }

    /// The journal writes that had to wait for the [device's budget](DeviceQueue::set_small_writes_per_second).
    #[doc(hidden)]
    #[must_use]
    pub fn delayed_journal_writes(&self) -> u64 {
        self.commit.delayed_frames()
    }

    /// While the disk has ample space, a partition's first batches need not wait for its files. The owner may be wrong about that.
    #[doc(hidden)]
    pub fn set_ample_space(&mut self, is_ample: bool) {
        self.first_writes.set_enabled(is_ample);
    }

    /// Names the shard in log messages by its number on a broker with several drives.
    #[doc(hidden)]
    pub fn log_as(&mut self, shard: crate::types::ShardId) {
        self.logged_shard = shard.0;
    }

    /// Returns the preferred transfer size for a replica that is catching up, or `None` if no appends compete for the
    /// device.
    #[must_use]
    pub fn background_bytes(&self) -> Option<usize> {
        self.io.is_contended().then(|| self.io.piece() as usize)
    }

    // Commands.

    /// Registers a partition under `name` with `settings`; a new one starts empty. Does no I/O: an empty partition
    /// becomes durable with its first `begin_epoch`. Calling it again updates the settings.
    pub fn create(&mut self, partition: PartitionId, name: &str, settings: LogSettings) {
        let no = self.by_id.get(&partition).copied().unwrap_or_else(|| {
            let epochs = EpochTable::new(self.cfg.epoch_entries);
            let producers = ProducerTable::new(self.cfg.producers);
            self.add_log(Log::new(partition, name, settings.clone(), epochs, producers))
        });
        if let Some(log) = self.logs[no.0 as usize].as_deref_mut() {
            if !log.served {
                self.inventory.add(no, log);
                self.returns.add(no, log);
            }
            log.name = name.into();
            log.settings = settings;
            log.served = true;
        }
    }

    /// Enables a background check of each recovered partition's directory, once the partition is served. Missing segment
    /// files are reported as damage, and the leftovers of a crash are removed. Without this call, both wait until the
    /// partition is used.
    pub fn check_files(&mut self) {
        self.inventory.enable();
        for (log, no) in self.logs.iter().zip(0..) {
            if let Some(log) = log.as_deref().filter(|log| log.served) {
                self.inventory.add(LogNo(no), log);
            }
        }
    }

    /// Looks for missing files that have returned every few seconds, and not only in a scrub. Call it before any
    /// partition is created.
    #[doc(hidden)]
    pub fn watch_for_returned_files(&mut self) {
        self.returns.watch();
    }

    /// Changes the settings of a partition, effective from the next append and retention check.
    #[cfg(test)]
    pub(crate) fn alter(&mut self, partition: PartitionId, settings: LogSettings) {
        if let Some(log) = self.find_no(partition).and_then(|no| self.log_mut(no)) {
            log.settings = settings;
        }
    }

    /// Starts leader epoch `epoch` at the log's end; `Done` when durable. Appends of the epoch may follow at once: the
    /// journal keeps the order.
    pub fn begin_epoch(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        epoch: LeaderEpoch,
        out: &mut Outbox,
    ) {
        let result = self.try_begin_epoch(now, token, partition, epoch);
        report_failure(token, partition, result, out);
    }

    pub(crate) fn try_begin_epoch(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        epoch: LeaderEpoch,
    ) -> Result<(), CommandError> {
        let no = self.command_target(partition)?;
        self.check_command_room()?;
        let Some(log) = self.log_mut(no) else {
            return Err(CommandError::UnknownPartition(partition));
        };
        let start = log.log_end();
        let current = log.epoch();
        if log.epochs.assign(epoch, start).is_err() {
            return Err(CommandError::StaleEpoch {
                asked: epoch,
                current,
            });
        }
        log.epochs_dirty = true;
        // An unclean election has chosen a partial copy of a compacted log.
        if log.compaction.progress.end_at(start) {
            self.record_horizon(now, no);
        }
        let record = RedoRecord::EpochStart {
            partition,
            epoch,
            start,
        };
        self.journal(now, no, record, Effect::Command { log: no, token });
        Ok(())
    }

    pub(crate) fn check_command_room(&self) -> Result<(), CommandError> {
        match self.commit.has_command_room() {
            true => Ok(()),
            false if self.is_out_of_space() => Err(CommandError::NoSpace),
            false => Err(CommandError::Busy),
        }
    }

    /// Returns the log that a command targets, if the log accepts commands now.
    pub(crate) fn command_target(&self, partition: PartitionId) -> Result<LogNo, CommandError> {
        if let Some(reason) = self.fenced {
            return Err(CommandError::Fenced(reason));
        }
        let no = self
            .find_no(partition)
            .ok_or(CommandError::UnknownPartition(partition))?;
        match self.log(no).map(|log| log.state) {
            Some(LogState::Open) => Ok(no),
            Some(_) => Err(CommandError::Busy),
            None => Err(CommandError::UnknownPartition(partition)),
        }
    }

    /// Raises the high watermark; lower values are ignored. Bounds what retention may delete.
    pub fn set_high_watermark(&mut self, partition: PartitionId, offset: Offset) {
        if let Some(no) = self.by_id.get(&partition).copied() {
            self.set_high_watermark_at(LogHandle(no), offset);
        }
    }

    /// [`Store::set_high_watermark`] by handle.
    #[inline]
    pub fn set_high_watermark_at(&mut self, log: LogHandle, offset: Offset) {
        if let Some(log) = self.log_mut(log.0) {
            log.raise_high_watermark(offset);
        }
    }

    /// Like [`Store::set_high_watermark_at`], for a replicated log: the value goes to the journal within about 100 ms,
    /// instead of waiting for a checkpoint.
    #[inline]
    pub fn journal_high_watermark_at(&mut self, log: LogHandle, offset: Offset) {
        let no = log.0;
        if let Some(Some(log)) = self.logs.get_mut(no.0 as usize)
            && log.raise_high_watermark(offset)
        {
            self.watermarks.on_rise(no, log);
        }
    }

    /// Notes whether this replica has committed records that its leader lacks. A change is journaled at once, with
    /// the high watermark. Earlier releases read that only from a checkpoint, so one follows, even during a shutdown.
    pub fn set_stopped(&mut self, partition: PartitionId, is_stopped: bool) {
        if let Some(no) = self.find_no(partition)
            && let Some(log) = log_in(&mut self.logs, no)
            && std::mem::replace(&mut log.is_stopped, is_stopped) != is_stopped
        {
            self.watermarks.on_stop_changed(no, log);
            self.checkpoint.require();
        }
    }

    /// The value of [`Store::set_stopped`].
    #[must_use]
    pub fn has_stopped(&self, partition: PartitionId) -> bool {
        let log = self.find_no(partition).and_then(|no| self.log(no));
        log.is_some_and(|log| log.is_stopped)
    }

    /// Notes that the producer's open transaction is sure to get a commit marker, so that reads need not wait for that.
    pub fn set_decided(&mut self, partition: PartitionId, producer_id: i64) {
        if let Some(log) = self.find_no(partition).and_then(|no| self.log_mut(no)) {
            log.producers.transactions.set_decided(producer_id);
        }
    }

    /// Moves the log start up to `offset` (at most the high watermark); `Done` when durable.
    pub fn set_log_start(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        offset: Offset,
        out: &mut Outbox,
    ) {
        let result = self.command_target(partition).and_then(|no| {
            let log = self.log(no).ok_or(CommandError::UnknownPartition(partition))?;
            let (log_start, log_end) = (log.log_start, log.high_watermark);
            if offset > log_end {
                return Err(CommandError::OutOfRange {
                    asked: offset,
                    log_start,
                    log_end,
                });
            }
            self.check_command_room()?;
            let start = offset.max(log_start);
            self.raise_log_start(now, no, start, Some(token));
            Ok(())
        });
        report_failure(token, partition, result, out);
    }

    /// Deletes a partition; `Done` once the deletion is durable and the directory is renamed for removal.
    ///
    /// An unknown partition is deleted too, because it has a directory if the process crashed before its first records
    /// reached the journal.
    pub fn drop_partition(&mut self, now: Now, token: u64, partition: PartitionId, out: &mut Outbox) {
        if self.fenced.is_none() && !self.by_id.contains_key(&partition) {
            self.create(partition, "", LogSettings::default());
        }
        let known = self.by_id.get(&partition).copied();
        let holds_oversized = known.is_some_and(|no| self.write_path.holds_oversized(no));
        let result = match (
            self.fenced,
            known.and_then(|no| self.log_mut(no).map(|log| (no, log))),
        ) {
            (Some(reason), _) => Err(CommandError::Fenced(reason)),
            // The `Drop` record must not overtake an oversized batch, which cannot fall back to the journal.
            (None, Some((no, log))) if log.state == LogState::Open && !holds_oversized => {
                log.state = LogState::Dropping { token };
                self.write_path.cancel(no);
                self.run_writer().release(now, no);
                self.commit.push_record(
                    now,
                    RedoRecord::Drop { partition },
                    Body::None,
                    Effect::Dropped { log: no },
                );
                let seq = self.commit.taken();
                if let Some(log) = self.log_mut(no) {
                    log.drop_seq = seq;
                }
                self.pending_removals.dropping.push(no);
                self.refuse_waiting(no, &AppendError::UnknownPartition(partition), out);
                Ok(())
            }
            (None, _) => Err(CommandError::Busy),
        };
        report_failure(token, partition, result, out);
    }

    // Event loop interface.

    /// Handles the completion of a disk operation.
    pub fn handle(&mut self, now: Now, completion: Completion, out: &mut Outbox) {
        let Some(completion) = self.io.complete(now.mono, completion) else {
            return self.dispatch_early(out);
        };
        let Some(pending) = self.ops.pending.remove(&completion.op) else {
            return;
        };
        let result = completion.result;
        let pending = match (pending, &result) {
            (Pending::SetAside { log, rename }, Err(DiskError::NoSpace)) => {
                return self.removal.rename_refused(now, log, rename);
            }
            (pending, _) => pending,
        };
        let owner = pending.owner(&self.small);
        match result {
            Err(error) => self.complete_failed(now, completion.op, pending, error, out),
            done => self.complete(now, completion.op, pending, done, out),
        }
        // Done here rather than in each handler, so that work waiting for the log's I/O to drain sees every completion.
        if let Some(no) = owner {
            self.resume_after_io(now, no, out);
        }
        self.dispatch_early(out);
    }

    /// Handles a failed operation. If it causes a fence, logs the error, which the [`FenceReason`] does not carry.
    fn complete_failed(&mut self, now: Now, op: OpId, pending: Pending, error: DiskError, out: &mut Outbox) {
        let (owner, was_fenced) = (pending.owner(&self.small), self.fenced.is_some());
        let writable = owner.filter(|no| self.log(*no).is_some_and(|log| log.fenced.is_none()));
        self.complete(now, op, pending, Err(error), out);
        if self.fenced.is_some() && !was_fenced {
            tracing::error!(shard = self.logged_shard, %error, "a disk error fences the shard");
            self.shortages.shard_failed(error, owner.is_none());
        } else if let Some(log) = writable
            .and_then(|no| self.log(no))
            .filter(|log| log.fenced.is_some())
        {
            tracing::error!(partition = %log.id, %error, "a disk error fences the partition");
        }
    }

    fn complete(
        &mut self,
        now: Now,
        op: OpId,
        pending: Pending,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        match pending {
            Pending::Journal => self.journal_done(now, op, result, out),
            Pending::MakeDir { log } => self.directory_made(now, log, result, out),
            Pending::UnmakeDir { log } => self.directory_unmade(log),
            Pending::OpenSegment { log, base, file } => {
                self.segment_opened(now, log, base, file, result, out);
            }
            Pending::Identify {
                log,
                base,
                opened,
                asked,
            } => {
                self.front_read(now, (log, base), (opened, asked), result, out);
            }
            Pending::StandIn {
                log,
                base,
                file,
                is_open,
            } => self.stand_in_step(now, (log, base), file, is_open, result, out),
            Pending::Allocate { log, base, to } => self.allocated(now, log, base, to, result, out),
            Pending::WriteBack { piece, then_sync } => {
                if !(then_sync && result.is_ok() && self.sync_written(piece, out)) {
                    self.write_back_done(now, piece, result, out);
                }
            }
            Pending::SyncWritten { piece } => {
                if result.is_err() && !crate::canary::Canary::WriteBackSyncFailsAlone.is_on() {
                    // Other writes may be lost too, and the next checkpoint's sync would not report the error.
                    self.fence_shard(FenceReason::SyncFailed, out);
                }
                self.write_back_done(now, piece, result, out);
            }
            Pending::Extent { write, end } => {
                match self.run_writer().completed(now, (write, end), result, out) {
                    Ok(issued_at) => self.stalls.note_write(now, issued_at),
                    Err(ended) => self.run_ended(ended, out),
                }
            }
            Pending::SyncName { log, base } => self.name_synced(now, log, base, result, out),
            Pending::TruncateFile { log, base } => self.file_truncated(log, base, result, out),
            Pending::Small { file } => self.small_step(now, file, result, out),
            Pending::Close { file } => self.ops.files.release(file),
            Pending::Checkpoint => self.checkpoint_step(now, result, out),
            Pending::List { log } => self.listed(now, log, result, out),
            Pending::IndexLoad { log, base } => self.index_load_step(now, log, base, result, out),
            Pending::Rebuild { log } => self.rebuild_file_step(now, log, result, out),
            Pending::Read { read, log, segment } => self.read_done(now, read, log, segment, result, out),
            Pending::SetAside { log, rename } => self.was_set_aside(now, log, rename, result, out),
            Pending::Erase(piece) => self.erased(now, &piece, &result, out),
            Pending::Remove => self.removal_step(now, result, out),
            Pending::Superseded { log, paths } => self.superseded_synced(log, paths, &result, out),
            Pending::Task { log, purpose } => self.task_completed(now, log, purpose, result, out),
        }
    }

    /// Passes a log's record to the group commit, or holds it behind the log's runs.
    pub(crate) fn journal(&mut self, now: Now, no: LogNo, record: RedoRecord, effect: Effect) {
        self.write_path
            .push_record(now, &mut self.commit, no, record, effect);
    }

    /// Ends the runs that are durable, and issues those that are due.
    fn pump_runs(&mut self, now: Now, out: &mut Outbox) {
        for ended in self.run_writer().end_durable(now) {
            self.run_ended(ended, out);
            if let Ended::Released(write) = ended {
                self.resume_after_io(now, write.log, out);
            }
        }
        self.run_writer().issue(now, out);
    }

    fn run_ended(&mut self, ended: Ended, out: &mut Outbox) {
        match ended {
            Ended::Failed(reason) => self.fence_shard(reason, out),
            Ended::Released(write) => {
                self.pass_extents(write.log, write.segment, out);
                self.queue_write_back(write.log);
            }
        }
    }

    fn journal_done(&mut self, now: Now, op: OpId, result: Result<Done, DiskError>, out: &mut Outbox) {
        let mut effects = std::mem::take(&mut self.effects);
        self.commit.completed(now, op, result.is_ok(), &mut effects);
        if let Some(nanos) = self.commit.latencies.last().filter(|_| result.is_ok()) {
            self.stalls.watch.completed(*nanos);
            self.stalls.note_write(now, now.mono.saturating_sub(*nanos));
            self.write_path.note_frame(*nanos);
        }
        if result.is_err() {
            self.fence_shard(FenceReason::JournalFailed, out);
        }
        for effect in &effects {
            // A command's result follows the progress of the appends before it.
            if !matches!(effect, Effect::Appended { .. } | Effect::None) {
                self.report_durable(now, out);
            }
            self.apply(now, *effect, out);
        }
        self.report_durable(now, out);
        effects.clear();
        self.effects = effects;
    }

    fn apply(&mut self, now: Now, effect: Effect, out: &mut Outbox) {
        match effect {
            Effect::Appended {
                log,
                segment,
                pos,
                next,
            } => self.became_durable(log, segment, pos, next, out),
            Effect::Command { log, token } => {
                if let Some(log) = self.log_mut(log) {
                    log.apply_give_up(token);
                    let partition = log.id;
                    out.events.push(StoreEvent::Done {
                        token,
                        partition,
                        result: Ok(()),
                    });
                }
            }
            Effect::LogStart { log, start, token } => self.log_start_durable(now, log, start, token, out),
            Effect::Truncated { log } => self.truncate_durable(now, log, out),
            Effect::Dropped { log } => self.drop_durable(now, log, out),
            Effect::None => {}
        }
    }

    fn became_durable(&mut self, no: LogNo, base: Offset, pos: Pos, next: Offset, out: &mut Outbox) {
        let Some(log) = self.logs[no.0 as usize].as_deref_mut() else {
            return;
        };
        log.durable_end = log.durable_end.max(next);
        if !std::mem::replace(&mut log.has_advanced, true) {
            self.advanced.push(no);
        }
        if let Some(segment) = log.segment_mut(base) {
            segment.durable = segment.durable.max(pos);
            if !segment.extents.is_empty() {
                self.pass_extents(no, base, out);
            }
        }
    }

    /// Follows up once for each log, however many of its batches have become durable.
    fn report_durable(&mut self, now: Now, out: &mut Outbox) {
        let mut advanced = std::mem::take(&mut self.advanced);
        for no in advanced.drain(..) {
            let Some(log) = self.logs[no.0 as usize].as_deref_mut() else {
                continue;
            };
            log.has_advanced = false;
            let (partition, end) = (log.id, log.durable_end);
            out.events.push(StoreEvent::Durable { partition, end });
            self.io.note_durable((no, end));
            self.write_back.enqueue(no, log);
            if matches!(log.state, LogState::Cutting { .. }) {
                self.advance_truncation(now, no, out);
            }
        }
        self.advanced = advanced;
    }

    /// Issues the next journal frames, write-back, and a slice of checkpoint work. Call it once per loop turn, after
    /// all events.
    pub fn turn_end(&mut self, now: Now, out: &mut Outbox) {
        self.io.advance(now.mono, self.write_back_share());
        if let Some(cache) = self.reads.cached().cache() {
            cache.end_turn(cache::Load {
                now: now.mono,
                has_producers: self.io.is_contended(),
                backlog: self.write_path.backlog(&self.commit),
                is_write_back_behind: self.io.is_write_back_behind(),
            });
        }
        self.pump_reads(now, out);
        if self.prerequisites.has_work() {
            self.resume_examinations(now, out);
        }
        if self.indexes.has_work() {
            self.pump_indexes(now, out);
        }

        self.refuse_for_space(now, out);
        self.drain_admission(now, out);
        self.watch_for_stalls(now, out);
        self.watch_shortages(now, out);
        if !self.write_path.is_idle() {
            self.pump_runs(now, out);
        }
        let is_stopping = self.stop.has_begun();
        if self.watermarks.is_due(now, &self.commit, is_stopping) && self.is_journal_open() {
            self.watermarks
                .write(now, &mut self.logs, &self.write_path, &mut self.commit);
        }
        // Replay takes the times of appends from the frames. Reading the clock in every turn also notices its steps.
        let stamped = self.stamped(now);
        if self.fenced.is_none() && self.commit.may_issue(now) {
            let (ops, before) = (&mut self.ops, out.ops.len());
            self.commit
                .issue(stamped, &mut || ops.id(Pending::Journal), &mut out.ops);
            out.ops[before..]
                .iter()
                .for_each(|(id, op)| self.io.note_journal_write(*id, op));
        }
        if !self.first_writes.is_idle() {
            self.allocate_first_writes(now, out);
        }
        // Its directory stays as the earlier release has left it.
        if self.cfg.owner == Owner::OldLibrary {
            return self.io.dispatch(&mut out.ops);
        }
        self.pump_erasure(now, out);
        // A checkpoint determines what must be written back, so it runs before write-back.
        self.pump_checkpoint(now, out);
        self.pump_stop(now, out);
        self.pump_write_back(now, out);
        self.pump_removal(now, out);
        self.pump_reclaim(now, out);
        self.pump_inventory(now, out);
        self.pump_returns(now, out);
        self.pump_scrub(now, out);
        self.pump_cleaner(now, out);
        self.io.dispatch(&mut out.ops);
        self.write_path.end_turn(now, &self.commit, &self.stats, &self.io);
    }

    /// Whether the shard is fenced or stopping, so that no background work begins.
    fn is_halted(&self) -> bool {
        self.fenced.is_some() || self.stop.has_begun()
    }

    fn is_journal_open(&self) -> bool {
        self.fenced.is_none() && !matches!(self.stop, ShutdownPhase::Finished)
    }

    /// Returns whether a full disk blocks the freeing of journal space or memory. This can last indefinitely.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.checkpoint.is_full() || self.write_back.is_full() || self.removal.is_full()
    }

    /// Whether new records are refused because the disk is full.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.is_out_of_space() || matches!(self.shortage(), Some(Shortage::Space | Shortage::JournalSpace))
    }

    /// On a full disk, rejects the appends and truncations that could only proceed after an operator frees space.
    fn refuse_for_space(&mut self, now: Now, out: &mut Outbox) {
        if !self.is_out_of_space() {
            return;
        }
        if !self.has_room(0) {
            for no in std::mem::take(&mut self.admission) {
                if let Some(log) = self.log_mut(no) {
                    log.awaits_room = false;
                }
                self.refuse_waiting(no, &AppendError::NoSpace, out);
            }
        }
        for no in std::mem::take(&mut self.truncations) {
            self.refuse_truncation_for_space(now, no, out);
        }
    }

    fn drain_admission(&mut self, now: Now, out: &mut Outbox) {
        for _ in 0..self.admission.len() {
            if !self.has_room(0) {
                return;
            }
            let Some(no) = self.admission.pop_front() else {
                return;
            };
            if let Some(log) = self.log_mut(no) {
                log.awaits_room = false;
                self.drain_waiting(now, no, out);
            }
        }
    }

    /// Runs retention and other timers. Call it when [`Store::next_wake`] has passed.
    pub fn tick(&mut self, now: Now, out: &mut Outbox) {
        self.settle_clock(now);
        self.run_retention(now, out);
        self.retry_allocations(now, out);
    }

    /// Returns the monotonic time (ns) at which `tick` and `turn_end` must be called even without an event.
    #[must_use]
    pub fn next_wake(&self) -> Option<u64> {
        let wakes = [
            self.commit.next_wake(),
            self.watermarks.next_wake().filter(|_| self.is_journal_open()),
            self.write_path.next_wake(),
            self.checkpoint
                .next_wake()
                .filter(|_| self.fenced.is_none() && !self.stop.is_finishing()),
            self.retention.next_wake().filter(|_| self.fenced.is_none()),
            self.removal.next_wake(),
            self.reclaim.next_wake().filter(|_| !self.is_halted()),
            self.erasure.next_wake().filter(|_| !self.is_halted()),
            self.reads.next_wake(),
            self.cleaner.next_wake(),
            self.scrub.next_wake().filter(|_| !self.is_halted()),
            self.stall_due(),
            self.shortages.next_wake().filter(|_| self.watches_shortages()),
            self.io.next_wake(),
            self.io.catch_up_due().filter(|_| !self.admission.is_empty()),
            self.stop.next_wake(),
            self.write_back_due(),
            self.allocator.next_wake(),
        ];
        earliest(wakes)
    }

    /// Begins a clean shutdown: new appends are rejected, accepted ones become durable, and segment files are
    /// completed.
    pub fn begin_stop(&mut self) {
        if self.stop == ShutdownPhase::No {
            self.stop = ShutdownPhase::Draining;
            self.commit.begin_stop();
        }
    }

    /// Whether the clean shutdown is complete: all accepted appends are durable, and no data write is in flight.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.stop == ShutdownPhase::Finished && self.is_drained()
    }

    /// Whether all accepted appends are durable and no data write is in flight.
    pub(crate) fn is_drained(&self) -> bool {
        (self.fenced.is_some() || (self.commit.is_idle() && self.commit.next_wake().is_none()))
            && self.write_back.in_flight() == 0
            && self.write_path.is_idle()
    }

    /// Fences the whole shard, in the step that saw the failure.
    pub(crate) fn fence_shard(&mut self, reason: FenceReason, out: &mut Outbox) {
        if self.fenced.is_some() {
            return;
        }
        self.fenced = Some(reason);
        // Reported first, so that the owner knows that the requests failed below may still be in the journal.
        out.events.push(StoreEvent::ShardFenced { reason });
        for no in 0..self.logs.len() {
            self.refuse_waiting(LogNo(no as u32), &AppendError::Fenced(reason), out);
            self.refuse_command(LogNo(no as u32), reason, out);
        }
        let held = self.write_path.abandon();
        for (no, token) in self.commit.abandon().into_iter().chain(held) {
            if let Some(partition) = self.log(no).map(|log| log.id) {
                report_failure(token, partition, Err(CommandError::Fenced(reason)), out);
            }
        }
    }

    /// Fails a pending truncation or deletion. The next recovery determines whether its record became durable.
    fn refuse_command(&mut self, no: LogNo, reason: FenceReason, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        let token = match log.state {
            LogState::Cutting { token, .. } => token,
            LogState::Dropping { token } if !log.dropped => token,
            LogState::Dropping { .. } | LogState::Open => return,
        };
        log.state = LogState::Open;
        let partition = log.id;
        report_failure(token, partition, Err(CommandError::Fenced(reason)), out);
        self.files().list_again(no, out);
    }

    /// Fences one partition.
    pub(crate) fn fence_partition(&mut self, no: LogNo, reason: FenceReason, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        if log.fenced.is_some() {
            return;
        }
        let dirty = log.counted_dirty();
        log.fenced = Some(reason);
        let partition = log.id;
        let pinned = log.pin.is_some();
        self.write_back.remove(Usage::dirty(dirty));
        if pinned {
            self.checkpoint.restart(&mut self.logs);
        }
        self.write_path.cancel(no);
        if let Some(log) = self.log_mut(no) {
            log.refuse_truncation(reason, out);
        }
        self.refuse_waiting(no, &AppendError::Fenced(reason), out);
        out.events.push(StoreEvent::PartitionFenced { partition, reason });
    }
}

/// [`Store::log_mut`] for a part that borrows only the logs.
#[inline]
fn log_in(logs: &mut [Option<Box<Log>>], no: LogNo) -> Option<&mut Log> {
    logs.get_mut(no.0 as usize)?.as_deref_mut()
}

/// The earliest of some monotonic times. `u64::MAX` counts as never.
#[inline(always)]
fn earliest<const N: usize>(times: [Option<u64>; N]) -> Option<u64> {
    let first = times
        .iter()
        .fold(u64::MAX, |first, time| first.min(time.unwrap_or(u64::MAX)));
    (first < u64::MAX).then_some(first)
}

pub(crate) fn report_failure(
    token: u64,
    partition: PartitionId,
    result: Result<(), CommandError>,
    out: &mut Outbox,
) {
    if let Err(error) = result {
        out.events.push(StoreEvent::Done {
            token,
            partition,
            result: Err(error),
        });
    }
}

#[cfg(test)]
mod tests;
