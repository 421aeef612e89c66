//! Settings of the embedded engine.

use super::EngineError;
use super::storage::Settings;
use crate::config::{StoreConfig, UnnamedLoss, max_batch_bytes};
use crate::io::fault::Fault;
use crate::io::probe::descriptor_limit;
use crate::io::uring::Driver;
use crate::limits::{BLOCK, MAX_SEGMENT_BYTES};
use crate::types::{Owner, ShardId};

const MIB: u64 = 1 << 20;
const MIN_OPEN_FILES: usize = 32;
/// The lock, the ring, the directory and the file that a caller writes.
const OTHER_FILES: usize = 8;

/// Settings of an [`Engine`](super::Engine). All can change between opens.
#[derive(Debug, Clone)]
#[must_use]
pub struct Options {
    journal_bytes: u64,
    memory_bytes: u64,
    segment_bytes: u64,
    open_files: Option<usize>,
    accepts_loss: bool,
    pub(super) driver: Option<Driver>,
    pub(super) faults: Option<(u64, Vec<Fault>)>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            journal_bytes: 128 * MIB,
            memory_bytes: 256 * MIB,
            segment_bytes: 256 * MIB,
            open_files: None,
            accepts_loss: false,
            driver: None,
            faults: None,
        }
    }
}

impl Options {
    /// The space that the journal keeps however few records it has; 128 MiB by default.
    /// A batch may take just under 1/64 of it, or 1/128 from 1 GiB.
    pub fn journal_bytes(self, journal_bytes: u64) -> Options {
        Options {
            journal_bytes,
            ..self
        }
    }

    /// Memory for unwritten and recent records; 256 MiB by default.
    pub fn memory_bytes(self, memory_bytes: u64) -> Options {
        Options { memory_bytes, ..self }
    }

    /// Limits the size of the journal's files, which are the unit in which trimming frees space. They have at least 1 MiB, and at most
    /// an eighth of [`journal_bytes`](Self::journal_bytes) and 256 MiB by default.
    pub fn segment_bytes(self, segment_bytes: u64) -> Options {
        Options {
            segment_bytes,
            ..self
        }
    }

    /// About how many files stay open; half of the process's limit by default. Beyond that, reads of old records open their files again.
    pub fn open_files(self, open_files: usize) -> Options {
        Options {
            open_files: Some(open_files),
            ..self
        }
    }

    /// How system calls are made; io_uring by default. [`Driver::Portable`] works where that is forbidden, as in most containers.
    pub fn driver(self, driver: Driver) -> Options {
        Options {
            driver: Some(driver),
            ..self
        }
    }

    /// Opens a directory whose journal lacks a file, or has lost changes that cannot be identified, which is otherwise refused. Any log may then
    /// be missing, lack records, or have an earlier value, an earlier epoch or records that were removed.
    pub fn accept_loss(self, accepts_loss: bool) -> Options {
        Options { accepts_loss, ..self }
    }

    /// Injects disk faults, from recovery on. They can destroy data: for tests only.
    pub fn faults(self, seed: u64, plan: Vec<Fault>) -> Options {
        Options {
            faults: Some((seed, plan)),
            ..self
        }
    }

    pub(super) fn check(&self) -> Result<(), EngineError> {
        let rules = [
            (
                self.journal_bytes >= 8 * MIB,
                "journal_bytes must be at least 8 MiB",
            ),
            (self.memory_bytes >= MIB, "memory_bytes must be at least 1 MiB"),
            (
                (4096..=MAX_SEGMENT_BYTES).contains(&self.segment_bytes),
                "segment_bytes must be at least 4 KiB and below 2 GiB",
            ),
            (
                self.open_files.is_none_or(|files| files >= MIN_OPEN_FILES),
                "open_files must be at least 32",
            ),
        ];
        rules
            .into_iter()
            .try_for_each(|(holds, rule)| holds.then_some(()).ok_or(EngineError::Options(rule)))
    }

    /// The engine's share of the process's buffers.
    pub(super) fn buffer_bytes(&self) -> usize {
        usize::try_from(self.memory_bytes).unwrap_or(usize::MAX)
    }

    pub(super) fn backlog_bytes(&self) -> usize {
        self.buffer_bytes() / 4
    }

    fn share_of_journal(&self) -> u64 {
        self.journal_bytes / if self.journal_bytes < 1024 * MIB { 8 } else { 16 } / MIB * MIB
    }

    pub(super) fn max_batch_bytes(&self) -> usize {
        max_batch_bytes(self.share_of_journal(), BLOCK)
    }

    pub(super) fn settings(&self) -> Settings {
        let open_files = self
            .open_files
            .unwrap_or_else(|| (descriptor_limit() / 2).max(MIN_OPEN_FILES));
        Settings {
            journal_bytes: self.journal_bytes,
            file_bytes: self.share_of_journal().min(self.segment_bytes).max(MIB) as u32,
            memory_bytes: self.buffer_bytes(),
            open_files: open_files - OTHER_FILES,
            accepts_loss: self.accepts_loss,
        }
    }

    /// For the store that reads the directory of an earlier release.
    pub(super) fn old_store_config(&self, owner: Owner) -> StoreConfig {
        StoreConfig {
            owner,
            journal_files: 8,
            journal_file_bytes: MIB,
            unnamed_loss: if self.accepts_loss { UnnamedLoss::Accept } else { UnnamedLoss::Refuse },
            memory_bytes: self.memory_bytes,
            dirty_bytes: self.memory_bytes / 2,
            open_files: self.settings().open_files,
            stall_ns: 0,
            ..StoreConfig::new(0, ShardId(0))
        }
    }
}
