//! Leader epochs of a partition: the table (epoch, start offset) and its `leader-epoch-checkpoint` file.
//!
//! The table gives the end offset of an epoch in this log, which a follower needs to find its truncation point; see
//! `docs/internals/replication.md`. The journal's `EpochStart` records and the table in the snapshot are authoritative.
//! The checkpoint file is a copy that may be lost, and never overrides them.
//!
//! Invariants of the table:
//! - Entries rise strictly in epoch and in start offset. An epoch ends where the next one starts; the last ends at
//!   log_end.
//! - Two epochs never start at one offset: an epoch that starts where an empty one starts replaces it, so that crash
//!   loops do not grow the table.
//! - At most `max_entries` entries. When the bound drops the oldest, the table records that ([`EpochTable::bounded`]),
//!   and lookups of dropped epochs go to the segments (`crate::partition::old_epochs`). Records below the start of
//!   the first entry may then belong to that entry's epoch too.
//!
//! Example: entries (1, 0) (3, 10) (4, 25), log_end 30. Epoch 1 ends at 10; 2 was never seen here, the largest below
//! it is 1, so the answer is (1, 10); 3 ends at 25; 4 and anything later is (4, 30).

mod checkpoint;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;

use thiserror::Error;

use crate::formats::codec::{Put, Reader};
use crate::types::{LeaderEpoch, Offset};

pub(crate) use checkpoint::NAME as CHECKPOINT_NAME;
pub use checkpoint::{CheckpointRead, SLOT_BYTES, decode_checkpoint, encode_checkpoint, encode_slot};

/// An epoch lookup in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EpochOf {
    /// The end offset of this epoch, or of the largest one below it.
    End(LeaderEpoch),
    /// The epoch of the last record.
    LastRecord,
}

/// `leader.epoch.checkpoint.max.entries`: default bound of a table.
pub(crate) const DEFAULT_MAX_ENTRIES: usize = 100;

/// Bytes of an entry in a snapshot.
const ENTRY_BYTES: usize = 12;

/// An epoch and the offset of its first record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EpochEntry {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// Offset of the first record written in it (or that will be, for the last entry).
    pub start: Offset,
}

impl EpochEntry {
    /// Whether `self` may follow `before` in a table.
    pub(crate) fn follows(self, before: EpochEntry) -> bool {
        self.epoch > before.epoch && self.start > before.start
    }
}

/// What [`EpochTable::assign`] did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Assigned {
    /// The epoch is the last one already.
    Unchanged,
    /// A new entry at the end.
    Added,
    /// The last entry was an epoch without records at the same start offset; the new one took its place.
    Replaced,
}

/// Why [`EpochTable::assign`] refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum AssignError {
    /// The epoch is below the last one, so it comes from a deposed leader.
    #[error("epoch {asked} is below the last epoch {last}")]
    StaleEpoch { asked: LeaderEpoch, last: LeaderEpoch },
    /// The epoch would start below the last entry: the caller's log and table disagree.
    #[error("epoch {epoch} would start at {start}, below the last start {last_start}")]
    StartBelowLast {
        epoch: LeaderEpoch,
        start: Offset,
        last_start: Offset,
    },
}

/// Result of [`EpochTable::end_offset_for`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EpochEnd {
    /// `epoch` is the log's largest epoch at or below the requested one, and ends at `end` (exclusive). If all of the
    /// log's epochs are higher, it is the requested epoch itself.
    Known { epoch: LeaderEpoch, end: Offset },
    /// The epoch is older than the table, whose bound has dropped entries, so it must be looked up in the segments. The
    /// table's first entry starts at `first_start`.
    Older { first_start: Offset },
    /// The table is empty: this log never saw an epoch.
    Empty,
}

/// The table; see the module's invariants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EpochTable {
    entries: VecDeque<EpochEntry>,
    max_entries: usize,
    bounded: bool,
    /// The highest epoch that a truncation removed; see [`EpochTable::accepted`].
    truncated: LeaderEpoch,
}

impl Default for EpochTable {
    fn default() -> EpochTable {
        EpochTable::new(DEFAULT_MAX_ENTRIES)
    }
}

impl EpochTable {
    /// An empty table of at most `max_entries` (at least 1) entries.
    #[must_use]
    pub fn new(max_entries: usize) -> EpochTable {
        EpochTable {
            entries: VecDeque::new(),
            max_entries: max_entries.max(1),
            bounded: false,
            truncated: LeaderEpoch(0),
        }
    }

    /// Assigns the records from `start` on to `epoch`. Called for an `EpochStart` and for each batch.
    ///
    /// # Errors
    /// See [`AssignError`]; the table is unchanged.
    pub fn assign(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<Assigned, AssignError> {
        let new = EpochEntry { epoch, start };
        let done = match self.entries.back_mut() {
            None => Assigned::Added,
            Some(last) if epoch < last.epoch => {
                return Err(AssignError::StaleEpoch {
                    asked: epoch,
                    last: last.epoch,
                });
            }
            Some(last) if start < last.start => {
                return Err(AssignError::StartBelowLast {
                    epoch,
                    start,
                    last_start: last.start,
                });
            }
            Some(last) if epoch == last.epoch => Assigned::Unchanged,
            Some(last) if start == last.start => {
                *last = new;
                Assigned::Replaced
            }
            Some(_) => Assigned::Added,
        };
        if done == Assigned::Added {
            self.entries.push_back(new);
            self.enforce_bound();
        }
        Ok(done)
    }

    fn enforce_bound(&mut self) {
        while self.entries.len() > self.max_entries {
            self.entries.pop_front();
            self.bounded = true;
        }
    }

    /// Drops the epochs that start at or after `end`, to which the log was truncated. Also called when no record was
    /// removed, which drops an empty epoch at the log end. Returns whether the table changed.
    ///
    /// This may empty a [`EpochTable::bounded`] table while the log still holds records. Their epochs are then read
    /// from the segments.
    pub fn truncate_from_end(&mut self, end: Offset) -> bool {
        let keep = self.entries.partition_point(|entry| entry.start < end);
        self.truncate_entries(keep)
    }

    /// Drops the entries beyond `log_end` during recovery, since no record can belong to them. An empty epoch that
    /// starts at `log_end` stays. Returns whether the table changed.
    pub(crate) fn drop_above(&mut self, log_end: Offset) -> bool {
        let keep = self.entries.partition_point(|entry| entry.start <= log_end);
        self.truncate_entries(keep)
    }

    fn truncate_entries(&mut self, keep: usize) -> bool {
        let changed = keep < self.entries.len();
        self.entries.truncate(keep);
        changed
    }

    /// Drops the entries below the new log start, except the newest one at or below `start`, which moves up to it.
    /// Returns whether the table changed.
    pub(crate) fn truncate_from_start(&mut self, start: Offset) -> bool {
        let below = self.entries.partition_point(|entry| entry.start <= start);
        let Some(newest) = below.checked_sub(1) else {
            return false;
        };
        self.entries.drain(..newest);
        // The entries that the bound dropped now lie below the log start.
        let was_bounded = std::mem::take(&mut self.bounded);
        let mut moved = false;
        if let Some(first) = self.entries.front_mut() {
            moved = first.start != start;
            first.start = start;
        }
        moved || newest > 0 || was_bounded
    }

    /// Where `epoch` ends in this log; see [`EpochEnd`].
    #[must_use]
    pub fn end_offset_for(&self, epoch: LeaderEpoch, log_end: Offset) -> EpochEnd {
        let Some(first) = self.entries.front() else {
            return EpochEnd::Empty;
        };
        let above = self.entries.partition_point(|entry| entry.epoch <= epoch);
        let Some(at) = above.checked_sub(1) else {
            let first_start = first.start;
            return if self.bounded {
                EpochEnd::Older { first_start }
            } else {
                EpochEnd::Known {
                    epoch,
                    end: first_start,
                }
            };
        };
        EpochEnd::Known {
            epoch: self.entries[at].epoch,
            end: self.entries.get(above).map_or(log_end, |next| next.start),
        }
    }

    /// Epoch of the record at `offset`, or that it would have at the log's end. `None` below the first entry.
    #[must_use]
    pub(crate) fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let above = self.entries.partition_point(|entry| entry.start <= offset);
        let at = above.checked_sub(1)?;
        Some(self.entries[at].epoch)
    }

    /// Whether a batch with these offsets may carry `epoch`, which requires all of it to lie within that epoch. Below
    /// the first entry, any epoch up to the first is allowed: the bound or the log start may have dropped entries, and
    /// a segment is scanned from its base even if the log starts in its middle.
    #[must_use]
    pub(crate) fn allows(&self, first: Offset, last: Offset, epoch: LeaderEpoch) -> bool {
        match (self.epoch_at(first), self.first()) {
            (Some(found), _) => found == epoch && self.epoch_at(last) == Some(epoch),
            (None, Some(oldest)) if last < oldest.start => epoch <= oldest.epoch,
            (None, Some(oldest)) => epoch == oldest.epoch && self.epoch_at(last) == Some(epoch),
            (None, None) => true,
        }
    }

    /// The entries that matter to offsets `from..to` (of a segment), the first one moved up to `from` so that the
    /// slice stands on its own.
    pub(crate) fn slice(&self, from: Offset, to: Offset) -> impl Iterator<Item = EpochEntry> {
        let first = self
            .entries
            .partition_point(|entry| entry.start <= from)
            .saturating_sub(1);
        self.entries
            .range(first..)
            .take_while(move |entry| entry.start < to && from < to)
            .map(move |entry| EpochEntry {
                epoch: entry.epoch,
                start: entry.start.max(from),
            })
    }

    /// The current epoch and its start.
    #[must_use]
    pub fn last(&self) -> Option<EpochEntry> {
        self.entries.back().copied()
    }

    /// The accepted epoch: the highest epoch whose start the log has matched, or 0. It survives a truncation. No leader
    /// makes a follower truncate committed records, so the log still has all that was committed before that epoch.
    pub(crate) fn accepted(&self) -> LeaderEpoch {
        let last = self.last().map(|entry| entry.epoch).unwrap_or_default();
        last.max(self.truncated)
    }

    /// Sets a lower bound for [`EpochTable::accepted`], independent of the entries.
    pub(crate) fn set_accepted(&mut self, epoch: LeaderEpoch) {
        self.truncated = epoch;
    }

    /// [`EpochTable::accepted`] if it is above the last entry's epoch, otherwise 0.
    pub(crate) fn hidden_accepted(&self) -> LeaderEpoch {
        let is_hidden = self.last().is_none_or(|last| last.epoch < self.truncated);
        if is_hidden { self.truncated } else { LeaderEpoch(0) }
    }

    /// The oldest entry.
    #[must_use]
    pub(crate) fn first(&self) -> Option<EpochEntry> {
        self.entries.front().copied()
    }

    /// All entries, oldest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = EpochEntry> {
        self.entries.iter().copied()
    }

    /// Number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there is no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the bound dropped epochs that the log still holds.
    #[must_use]
    pub(crate) fn bounded(&self) -> bool {
        self.bounded
    }

    /// Appends the table's snapshot form: u32 count, u8 bounded, then (u32 epoch, u64 start) each. The snapshot's
    /// checksum covers it.
    pub(crate) fn encode_into(&self, out: &mut Vec<u8>) {
        // max_entries bounds the length, and 2^32 entries would not fit in memory.
        out.put_u32(self.entries.len() as u32);
        out.put([u8::from(self.bounded)]);
        for entry in &self.entries {
            out.put_u32(entry.epoch.0);
            out.put_u64(entry.start.0);
        }
    }

    /// Decodes the snapshot form at the start of `bytes`. Returns the table and the remaining bytes, or `None` if it is
    /// malformed. The oldest entries beyond `max_entries` are dropped.
    #[must_use]
    pub fn decode(bytes: &[u8], max_entries: usize) -> Option<(EpochTable, &[u8])> {
        let mut reader = Reader::new(bytes);
        let count = reader.u32()? as usize;
        let bounded = match reader.u8()? {
            0 => false,
            1 => true,
            _ => return None,
        };
        let mut entries = Reader::new(reader.bytes(count.checked_mul(ENTRY_BYTES)?)?);
        let mut table = EpochTable::new(max_entries);
        for _ in 0..count {
            let entry = EpochEntry {
                epoch: LeaderEpoch(entries.u32()?),
                start: Offset(entries.u64()?),
            };
            if table.last().is_some_and(|last| !entry.follows(last)) {
                return None;
            }
            table.entries.push_back(entry);
        }
        table.bounded = bounded;
        table.enforce_bound();
        Some((table, reader.rest()))
    }
}

/// One line `epoch start_offset` per entry, oldest first.
impl fmt::Display for EpochTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.entries
            .iter()
            .try_for_each(|entry| writeln!(f, "{} {}", entry.epoch, entry.start))
    }
}
