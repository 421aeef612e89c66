//! How a journal is divided into files, whose length limits the size of a batch.

use ringfence_engine::config::StoreConfig;
use ringfence_engine::types::ShardId;

/// Journal files are a multiple of this many bytes: the largest frame grain.
pub(crate) const JOURNAL_STEP: u64 = 64 << 10;

/// The engine's minimum number of files per journal.
const MIN_FILES: u64 = 5;
const MAX_FILES: u64 = 16;
/// If this many journal files can each take batches of [`USUAL_LARGEST_BATCH`], the files are not made smaller. Topics
/// often raise `max.message.bytes` to 10 MiB.
const ENOUGH_FILES: u64 = 8;
const USUAL_LARGEST_BATCH: usize = 11 << 20;

#[derive(Debug, Clone, Copy)]
pub(crate) struct JournalLayout {
    pub(crate) files: usize,
    pub(crate) file_bytes: u64,
}

impl JournalLayout {
    /// Divides `bytes` into files that take batches of `batch` bytes, even if that means fewer files.
    pub(crate) fn of(bytes: u64, batch: usize) -> JournalLayout {
        let most = match bytes / file_bytes_for(USUAL_LARGEST_BATCH) {
            enough @ ENOUGH_FILES.. => enough.min(MAX_FILES),
            _ => MAX_FILES,
        };
        let files = (bytes / file_bytes_for(batch)).clamp(MIN_FILES, most);
        JournalLayout {
            files: files as usize,
            file_bytes: (bytes / files / JOURNAL_STEP * JOURNAL_STEP).max(JOURNAL_STEP),
        }
    }
}

fn file_bytes_for(batch: usize) -> u64 {
    8 * (batch as u64 + JOURNAL_STEP)
}

/// The size of a journal that takes batches of `batch` bytes.
pub(crate) fn bytes_for(batch: usize) -> u64 {
    MIN_FILES * file_bytes_for(batch).next_multiple_of(JOURNAL_STEP)
}

/// The largest batch that journal files of this length take.
pub(crate) fn largest_batch(file_bytes: u64) -> usize {
    let store = StoreConfig {
        journal_file_bytes: file_bytes.max(JOURNAL_STEP),
        ..StoreConfig::new(0, ShardId(0))
    };
    store.max_batch_bytes(JOURNAL_STEP as usize)
}
