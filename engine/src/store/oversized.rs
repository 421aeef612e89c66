//! Batches that are larger than a journal frame. A limit for new batches keeps producers from sending them, but a leader with a larger
//! journal may have stored them, and so may this broker before its journal shrank.
//!
//! Such a batch always becomes an [extent](super::extent). It cannot fall back to the journal, so a failed write of it counts as a failed
//! write of the journal.

use crate::canary::Mutant;
use crate::limits::MAX_BATCH_BYTES;
use crate::partition::log::Log;
use crate::store::Store;
use crate::types::PartitionId;

impl Store {
    /// Lets [`Store::append`] accept batches of any size for this partition, until the process ends. This is for an
    /// owner that limits new data itself, and must be able to rewrite stored data under any later limits.
    pub fn lift_batch_limit(&mut self, partition: PartitionId) {
        if let Some(log) = self.find_no(partition).and_then(|no| self.log_mut(no)) {
            log.takes_any_batch = true;
        }
    }

    pub(super) fn batch_limit(&self, log: &Log, is_copy: bool) -> usize {
        let journal = self.cfg.max_batch_bytes(self.grain);
        match is_copy || log.takes_any_batch {
            true if Mutant::JournalLimitsCopies.is_on() => journal,
            true => MAX_BATCH_BYTES,
            false => log.settings.max_message_bytes.min(journal),
        }
    }

    pub(super) fn is_oversized(&self, bytes: usize) -> bool {
        bytes > self.cfg.max_batch_bytes(self.grain)
    }
}
