//! The history of controller terms and their last etcd revisions, used to detect that etcd was restored from a backup. A
//! broker's [`Stamp`] that they do not cover reveals a restore.
//!
//! Revisions alone cannot reveal it: a restored etcd catches up, or is told to skip ahead. But a term ends at the
//! revision of its last write, which is part of every backup, and a term that the backup lacks has an id that no later
//! one repeats.

use std::collections::VecDeque;

use ringfence_protocol::native::ControllerEpoch;
use serde::{Deserialize, Serialize};

use crate::metadata::records::{LAST_WRITE, decode, encode};
use crate::metadata::stamp::Stamp;
use crate::metadata::{MetadataError, Transaction, Versioned};

const KEY: &str = "lineage";
/// Older terms count as known.
const MAX_TERMS: usize = 256;
/// The end revision of the current term.
const OPEN: u64 = u64::MAX;

/// The value of [`LAST_WRITE`]. It differs in every transaction, so that reading it back shows whether one was applied.
#[derive(Serialize)]
pub(super) struct LastWrite {
    pub(super) term: u64,
    pub(super) write: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Lineage {
    /// The last stamp of each term, oldest first.
    terms: VecDeque<Stamp>,
    /// All stamps up to this one count as known: it left the list, or its copy was merged.
    covered: Stamp,
    /// The ids of [imports](Stamp::is_import) that were merged.
    imports: Vec<u64>,
    #[serde(skip)]
    is_stored: bool,
}

impl Lineage {
    /// The lineage in `records`, continued by a term that begins at `wall_ms`.
    pub(super) fn begin(
        records: &[(String, Versioned)],
        epoch: ControllerEpoch,
        wall_ms: i64,
    ) -> Result<Lineage, MetadataError> {
        let find = |wanted: &str| {
            records
                .iter()
                .find(|(key, _)| key == wanted)
                .map(|(_, found)| found)
        };
        let stored = find(KEY).map(|found| decode::<Lineage>(KEY, &found.value));
        let mut lineage = stored.transpose()?.unwrap_or_default();
        let mut term = wall_ms.max(1).unsigned_abs();
        if let Some(last) = lineage.terms.back_mut() {
            last.revision = find(LAST_WRITE).map_or(0, |found| found.version.0);
        }
        // The clock may have been set back.
        while lineage.terms.iter().any(|known| known.term == term) {
            term += 1;
        }
        lineage.terms.push_back(Stamp {
            epoch: epoch.0,
            term,
            revision: OPEN,
        });
        if lineage.terms.len() > MAX_TERMS
            && let Some(oldest) = lineage.terms.pop_front()
        {
            lineage.cover(oldest);
        }
        Ok(lineage)
    }

    /// The id of the present term.
    pub(super) fn term(&self) -> u64 {
        self.terms.back().map_or(0, |own| own.term)
    }

    /// Whether the metadata has everything that a broker with this stamp has seen.
    pub(super) fn covers(&self, stamp: Stamp) -> bool {
        if stamp.is_import() {
            return self.imports.contains(&stamp.term);
        }
        let includes = |last: &Stamp| {
            (last.epoch, last.term) == (stamp.epoch, stamp.term) && stamp.revision <= last.revision
        };
        self.terms.iter().rev().any(includes) || stamp.position() <= self.covered.position()
    }

    /// Notes that the copy with this stamp has been merged.
    pub(super) fn cover(&mut self, stamp: Stamp) {
        if stamp.is_import() {
            self.imports.push(stamp.term);
        } else if stamp.position() > self.covered.position() {
            self.covered = stamp;
        }
    }

    pub(super) fn transaction(&self) -> Transaction {
        let mut transaction = Transaction::default();
        transaction.put(KEY, encode(self));
        transaction
    }

    /// Whether the current term is committed. No broker may receive its metadata before that.
    pub(super) fn is_stored(&self) -> bool {
        self.is_stored
    }

    pub(super) fn mark_stored(&mut self) {
        self.is_stored = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::memory::Memory;
    use crate::metadata::{Commit, MetadataStore};

    /// Begins a term that writes `writes` times; returns its last stamp.
    fn run_term(store: &mut Memory, epoch: u32, wall_ms: i64, writes: u64) -> Stamp {
        let lineage = Lineage::begin(&store.snapshot(), ControllerEpoch(epoch), wall_ms).unwrap();
        let mut transaction = lineage.transaction();
        transaction.put(LAST_WRITE, Vec::new());
        let Commit::Applied(revision) = (0..writes)
            .map(|_| store.commit(transaction.clone()).unwrap())
            .last()
            .unwrap()
        else {
            panic!("nothing guards it");
        };
        Stamp {
            epoch,
            term: lineage.term(),
            revision: revision.0,
        }
    }

    #[test]
    fn a_restored_store_that_has_caught_up_does_not_cover_what_it_lost() {
        let mut store = Memory::default();
        let first = run_term(&mut store, 1, 100, 3);
        let mut restored = store.clone();
        let later_write = Stamp { revision: 4, ..first };
        let later_term = run_term(&mut store, 2, 200, 3);
        let other_term = run_term(&mut restored, 2, 300, 50);
        let mut lineage = Lineage::begin(&restored.snapshot(), ControllerEpoch(3), 400).unwrap();
        let stamps = [first, other_term, later_write, later_term];
        assert_eq!(
            stamps.map(|stamp| lineage.covers(stamp)),
            [true, true, false, false]
        );
        lineage.cover(later_term);
        assert_eq!(stamps.map(|stamp| lineage.covers(stamp)), [true; 4]);
    }
}
