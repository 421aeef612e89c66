//! Keeps the file of a trimmed segment for a moment, so that its log's next segment can overwrite it.
//!
//! An overwrite needs no new blocks and frees none, which halves the cost of a byte on some drives. A spare keeps its `-delete`
//! name until it is taken, so a restart removes it. Its old batches all lie below the new segment's base, so none can pass for a
//! batch of that segment.

use crate::canary::Canary;
use crate::types::{Now, Offset, PartitionId};

/// A log that takes longer to fill a segment gains little, and should get its space back.
pub(crate) const MAX_FILL_MS: u64 = 5_000;
/// A spare waits this many times as long as its segment took to fill, and then some more.
const FILLS_HELD: u64 = 2;
const EXTRA_MS: u64 = 100;

/// What is known of a file that is worth keeping.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reuse {
    partition: PartitionId,
    /// The offset after the file's last record.
    next: Offset,
    until: u64,
}

impl Reuse {
    /// For a segment whose first record is `age_ms` old.
    pub(crate) fn of(now: Now, partition: PartitionId, next: Offset, age_ms: u64) -> Option<Reuse> {
        (age_ms <= MAX_FILL_MS).then(|| Reuse {
            partition,
            next,
            until: now.after_ms(FILLS_HELD * age_ms + EXTRA_MS),
        })
    }
}

/// At most one file for each log.
#[derive(Debug, Default)]
pub(super) struct Spares(Vec<(String, Reuse)>);

impl Spares {
    pub(super) fn wants(&self, now: Now, reuse: &Reuse) -> bool {
        now.mono < reuse.until && self.0.iter().all(|(_, it)| it.partition != reuse.partition)
    }

    pub(super) fn add(&mut self, path: String, reuse: Reuse) {
        self.0.push((path, reuse));
    }

    /// Returns the path of a file for the segment that begins at `base`.
    pub(super) fn take(&mut self, partition: PartitionId, base: Offset) -> Option<String> {
        let fits = |it: &Reuse| it.partition == partition && it.next <= base;
        let at = self.0.iter().position(|(_, it)| fits(it))?;
        Some(self.0.swap_remove(at).0)
    }

    /// Returns the path of a file that has waited long enough. Without `has_space` that is any.
    pub(super) fn take_expired(&mut self, now: Now, has_space: bool) -> Option<String> {
        let is_expired = |it: &Reuse| now.mono >= it.until || !has_space;
        let at = self.0.iter().position(|(_, it)| is_expired(it))?;
        let (path, _) = self.0.swap_remove(at);
        (!Canary::SpareKeepsSpace.is_on()).then_some(path)
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        self.0.iter().map(|(_, it)| it.until).min()
    }
}
