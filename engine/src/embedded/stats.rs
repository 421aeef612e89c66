//! What an engine reports about itself.

use super::backlog::Backlog;
use crate::store::Store;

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
    /// Bytes written to the journal and to the logs' files.
    pub written_bytes: u64,
    /// Bytes read from the logs' files.
    pub read_bytes: u64,
    /// Memory of the appends that wait for room.
    pub queued_bytes: u64,
    /// Memory of the unwritten and recent records.
    pub memory_bytes: u64,
    /// Descriptors in use.
    pub open_files: usize,
}

impl EngineStats {
    pub(super) fn of(store: &Store, backlog: &Backlog, (batches, bytes): (u64, u64)) -> EngineStats {
        let (stats, journal) = (store.stats(), store.commit_stats());
        EngineStats {
            appended_batches: batches,
            appended_bytes: bytes,
            journal_writes: journal.frames,
            written_bytes: journal.bytes + stats.written_back_bytes + stats.extent_bytes,
            read_bytes: stats.read_bytes,
            queued_bytes: backlog.bytes() as u64,
            memory_bytes: store.gauges().memory_bytes,
            open_files: store.files_in_use(),
        }
    }
}
