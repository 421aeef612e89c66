//! What an engine reports about itself.

use super::storage::Usage;

/// The counters of an [`Engine`](super::Engine) since it was opened, and its current sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct EngineStats {
    /// Batches that were appended, values included.
    pub appended_batches: u64,
    /// Their size.
    pub appended_bytes: u64,
    /// Synced writes to the journal. Concurrent appends share one.
    pub journal_writes: u64,
    /// Bytes written to the disk.
    pub written_bytes: u64,
    /// Bytes read from the disk.
    pub read_bytes: u64,
    /// Memory of the appends that wait for room.
    pub queued_bytes: u64,
    /// Memory of the unwritten and recent records.
    pub memory_bytes: u64,
    /// Descriptors in use.
    pub open_files: usize,
}

impl EngineStats {
    pub(super) fn of(usage: &Usage, queued_bytes: usize, (batches, bytes): (u64, u64)) -> EngineStats {
        EngineStats {
            appended_batches: batches,
            appended_bytes: bytes,
            journal_writes: usage.journal.frames,
            written_bytes: usage.written_bytes,
            read_bytes: usage.read_bytes,
            queued_bytes: queued_bytes as u64,
            memory_bytes: usage.memory_bytes as u64,
            open_files: usage.open_files,
        }
    }
}
