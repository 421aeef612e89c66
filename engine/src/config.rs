//! Settings of one shard's store. Relations between them are checked once, at recovery.

use thiserror::Error;

use crate::limits::{BLOCK, MAX_BATCH_BYTES};
use crate::types::{Owner, ShardId, Term};

/// What recovery does if journal frames are lost together with their directories, so that any log may lack any change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnnamedLoss {
    /// Fences the logs whose end no later record shows.
    Fence,
    /// Fails. No later record vouches for a library's value, and only the journal knows which of its logs exist.
    Refuse,
    Accept,
}

/// Settings of one shard's store.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// Decides the format of the directory.
    pub owner: Owner,
    /// Node id, stamped into every file.
    pub node: u32,
    /// Generation of the journal set (from `journal-set`).
    pub generation: u64,
    /// This shard.
    pub shard: ShardId,
    /// Term of this process start (from `journal-set`, raised durably before use).
    pub term: Term,
    /// Bytes of one journal file, header block included; a multiple of the grain. A file holds at least 4 frames.
    pub journal_file_bytes: u64,
    /// Number of journal files.
    pub journal_files: usize,
    /// Whether startup recreates journals whose size differs from these settings. Otherwise it keeps their size.
    pub resize_journal: bool,
    pub unnamed_loss: UnnamedLoss,
    /// A commit group is split into frames of about this size.
    pub frame_bytes: usize,
    /// Nanoseconds that a commit group waits for more records (default 0).
    pub linger_ns: u64,
    /// A checkpoint begins at the latest after this many bytes of journal (or 16 times the snapshot's size).
    pub checkpoint_bytes: u64,
    /// Budget for tails, caches and snapshots in memory.
    pub memory_bytes: u64,
    /// Appends wait for write-back once this many accepted bytes are not yet in segments.
    pub dirty_bytes: u64,
    /// The most bytes that go through the journal before the load counts as sustained. Batches are then
    /// written directly to their segments, as extents.
    pub burst_bytes: u64,
    /// The size of a batch, or the backlog of a log, that is worth an extent on any device; `usize::MAX` sends all batches through the journal.
    pub extent_bytes: usize,
    /// A log is written back once it has between half of this and this many unwritten bytes, or for a checkpoint.
    pub write_back_bytes: u64,
    /// Write-back operations in flight at once.
    pub write_back_depth: usize,
    /// The largest segment write while the device is otherwise idle. It bounds the delay for the next journal write.
    pub calm_bytes: u64,
    /// The maximum number of open files, which leaves descriptors for connections. At the limit no segment is opened
    /// for writing, and appends that need one are refused.
    pub open_files: usize,
    /// The disk counts as stalled when a journal write, or an append's wait for room, takes this many nanoseconds.
    /// Appends are refused until the stall ends. 0 disables the check.
    pub stall_ns: u64,
    /// After this many nanoseconds without a frame, an empty `Mark` frame records the durable LSN.
    pub mark_ns: u64,
    /// Time between a file's rename to `-delete` and its unlinking.
    pub delete_delay_ms: u64,
    /// How often retention checks the partitions.
    pub retention_check_ms: u64,
    /// Entries kept in a partition's epoch table (`leader.epoch.checkpoint.max.entries`).
    pub epoch_entries: usize,
    /// A partition that knows this many idempotent producers refuses new ones (`max.producers.per.partition`).
    pub producers: usize,
    /// A producer is forgotten after this long without a batch (`producer.id.expiration.ms`).
    pub producer_expiry_ms: u64,
    /// Bytes per second that the scrub reads from segment files; 0 disables periodic scrubs.
    pub scrub_bytes_per_second: u64,
    /// The minimum interval between the starts of scrub rounds.
    pub scrub_interval_ms: u64,
}

/// A setting that cannot work.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConfigError {
    #[error("journal files need at least {0} bytes and a multiple of the grain {1}")]
    JournalFile(u64, u64),
    #[error("a journal needs at least 5 files")]
    JournalFiles,
}

impl StoreConfig {
    /// The shard's share of the buffer pool's limit, above which free buffers are released to the kernel: half of the
    /// memory budget for tails, plus the dirty bytes.
    #[must_use]
    pub fn buffer_bytes(&self) -> u64 {
        self.memory_bytes / 2 + self.dirty_bytes
    }

    /// The default memory of the cleaner's key map: an eighth of `memory_bytes`, up to 128 MiB.
    #[must_use]
    pub fn cleaner_bytes(&self) -> u64 {
        (self.memory_bytes / 8).min(128 << 20)
    }

    /// Defaults for a shard: 1 GiB of journal, 1 GiB of memory.
    #[must_use]
    pub fn new(node: u32, shard: ShardId) -> StoreConfig {
        StoreConfig {
            owner: Owner::Broker,
            node,
            generation: 1,
            shard,
            term: Term(1),
            journal_file_bytes: 64 << 20,
            journal_files: 16,
            resize_journal: false,
            unnamed_loss: UnnamedLoss::Fence,
            frame_bytes: 1 << 20,
            linger_ns: 0,
            checkpoint_bytes: 256 << 20,
            memory_bytes: 1 << 30,
            dirty_bytes: 768 << 20,
            burst_bytes: 576 << 20,
            extent_bytes: 256 << 10,
            write_back_bytes: 512 << 10,
            write_back_depth: 32,
            calm_bytes: 128 << 10,
            open_files: usize::MAX,
            stall_ns: 5_000_000_000,
            mark_ns: 2_000_000,
            delete_delay_ms: 60_000,
            retention_check_ms: 5_000,
            epoch_entries: 100,
            producers: 1_000_000,
            producer_expiry_ms: crate::formats::producers::DEFAULT_EXPIRATION_MS,
            scrub_bytes_per_second: 0,
            scrub_interval_ms: 86_400_000,
        }
    }

    /// Largest batch that goes through the journal.
    #[must_use]
    pub fn max_batch_bytes(&self, grain: usize) -> usize {
        max_batch_bytes(self.journal_file_bytes, grain)
    }

    /// Bytes of frames that the whole journal can hold.
    #[must_use]
    pub fn journal_capacity(&self, grain: usize) -> u64 {
        (self.journal_file_bytes - grain as u64) * self.journal_files as u64
    }

    /// Checks that the settings are consistent.
    ///
    /// # Errors
    /// The first constraint that is violated.
    pub(crate) fn check(&self, grain: usize) -> Result<(), ConfigError> {
        let grain = grain as u64;
        let min_bytes = 65 * grain;
        if self.journal_file_bytes < min_bytes || !self.journal_file_bytes.is_multiple_of(grain) {
            return Err(ConfigError::JournalFile(min_bytes, grain));
        }
        if self.journal_files < 5 {
            return Err(ConfigError::JournalFiles);
        }
        Ok(())
    }
}

/// Largest frame: a journal file of `file_bytes` holds at least four of them.
pub(crate) fn max_frame_bytes(file_bytes: u64, grain: usize) -> usize {
    ((file_bytes as usize - grain) / 4) / grain * grain
}

/// Largest batch that fits into such a frame with its directory and the copy of a full previous one.
pub(crate) fn max_batch_bytes(file_bytes: u64, grain: usize) -> usize {
    (max_frame_bytes(file_bytes, grain) / 2)
        .saturating_sub(2 * BLOCK)
        .min(MAX_BATCH_BYTES)
}
