//! The log of a replica: its records, its durable prefix, and the store's own epoch table.

use std::hash::{Hash, Hasher};

use ringfence_engine::formats::epochs::{EpochEnd, EpochTable};
use ringfence_engine::store::PartitionView;
use ringfence_engine::types::{LeaderEpoch, Offset};

/// Records from offset 0 on. A record is represented by its epoch: equal epoch and offset imply equal bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Log {
    records: Vec<LeaderEpoch>,
    durable: usize,
    table: EpochTable,
    /// An epoch that began at the durable end. Its entry survives a power cut.
    begun: Option<LeaderEpoch>,
}

impl Default for Log {
    fn default() -> Log {
        Log {
            records: Vec::new(),
            durable: 0,
            table: EpochTable::new(usize::MAX),
            begun: None,
        }
    }
}

impl Hash for Log {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.records, self.durable, self.begun).hash(state);
        for entry in self.table.iter() {
            (entry.epoch, entry.start).hash(state);
        }
    }
}

impl Log {
    /// Exclusive end.
    #[must_use]
    pub(super) fn end(&self) -> Offset {
        Offset(self.records.len() as u64)
    }

    /// Exclusive end of the records that survive a power cut.
    #[must_use]
    pub(super) fn durable_end(&self) -> Offset {
        Offset(self.durable as u64)
    }

    /// The epochs of all records.
    #[must_use]
    pub(super) fn records(&self) -> &[LeaderEpoch] {
        &self.records
    }

    /// The epochs of the records that survive a power cut.
    #[must_use]
    pub(super) fn synced(&self) -> &[LeaderEpoch] {
        &self.records[..self.durable]
    }

    /// Returns the view that a store would report.
    #[must_use]
    pub(super) fn view(&self) -> PartitionView {
        PartitionView {
            log_start: Offset(0),
            log_end: self.end(),
            durable_end: self.durable_end(),
            high_watermark: Offset(0),
            epoch: self.table.last().map_or(LeaderEpoch(0), |entry| entry.epoch),
            fenced: None,
        }
    }

    /// The largest epoch here that is not above `epoch`, and where it ends.
    #[must_use]
    pub(super) fn end_of(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        match self.table.end_offset_for(epoch, self.end()) {
            EpochEnd::Known { epoch, end } => Some((epoch, end)),
            EpochEnd::Older { .. } | EpochEnd::Empty => None,
        }
    }

    /// Returns whether the epoch table has this epoch.
    #[must_use]
    pub(super) fn has(&self, epoch: LeaderEpoch) -> bool {
        self.table.iter().any(|entry| entry.epoch == epoch)
    }

    /// Begins an epoch, and syncs its entry and all earlier records.
    pub(super) fn begin(&mut self, epoch: LeaderEpoch) {
        let assigned = self.table.assign(epoch, self.end());
        assert!(assigned.is_ok(), "{epoch:?} begins: {assigned:?}");
        self.durable = self.records.len();
        self.begun = Some(epoch);
    }

    /// Appends a record. Returns false and changes nothing if the table has a later epoch.
    pub(super) fn append(&mut self, epoch: LeaderEpoch) -> bool {
        let taken = self.table.assign(epoch, self.end()).is_ok();
        if taken {
            self.records.push(epoch);
        }
        taken
    }

    /// Completes a journal write.
    pub(super) fn sync(&mut self) {
        if self.durable < self.records.len() {
            self.durable = self.records.len();
            self.begun = None;
        }
    }

    /// Durably truncates the log to `end`.
    pub(super) fn truncate(&mut self, end: Offset) {
        self.table.truncate_from_end(end);
        self.records.truncate(end.0 as usize);
        if end.0 as usize <= self.durable {
            self.durable = end.0 as usize;
            self.begun = None;
        }
    }

    /// Discards everything that is not synced.
    pub(super) fn power_cut(&mut self) {
        self.records.truncate(self.durable);
        self.table.truncate_from_end(self.end());
        if let Some(epoch) = self.begun {
            let assigned = self.table.assign(epoch, self.end());
            assert!(assigned.is_ok(), "{epoch:?} began: {assigned:?}");
        }
    }
}
