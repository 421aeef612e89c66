//! Everything that was written to a partition: its log as it would be without a cleaner.
//!
//! One producer retries each batch until it is acknowledged, so a record's offset is known before it is sent.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::records::Record;

/// A record as its producer sent it.
#[derive(Debug, Clone)]
pub(in crate::cluster) struct Written {
    pub(in crate::cluster) key: Option<String>,
    /// `None` makes it a tombstone.
    pub(in crate::cluster) value: Option<Vec<u8>>,
    pub(in crate::cluster) header: Option<Vec<u8>>,
    pub(in crate::cluster) timestamp: i64,
    /// Id and sequence.
    pub(in crate::cluster) producer: (i64, i32),
    /// Simulated time at which it was first sent.
    pub(in crate::cluster) sent_at: u64,
}

impl Written {
    pub(super) fn matches(&self, found: &Record) -> bool {
        let headers = found.headers.values().map(Option::as_deref);
        found.key.as_deref() == self.key.as_deref().map(str::as_bytes)
            && found.value.as_deref() == self.value.as_deref()
            && headers.eq(self.header.as_deref().map(Some))
            && found.timestamp == self.timestamp
            && (found.producer_id, found.sequence) == self.producer
    }
}

#[derive(Debug, Default)]
pub(in crate::cluster) struct History {
    /// By offset.
    records: Vec<Written>,
    /// For each offset, the next one with the same key.
    successors: BTreeMap<u64, u64>,
    latest: BTreeMap<String, u64>,
    /// Offsets that were compacted away in favour of records that an unclean election later discarded.
    forfeited: BTreeSet<u64>,
    /// The highest high watermark that any replica has had.
    committed: u64,
    /// The error codes of refused batches, by base offset and attempt.
    refusals: BTreeMap<(u64, u32), i16>,
}

impl History {
    pub(in crate::cluster) fn end(&self) -> u64 {
        self.records.len() as u64
    }

    pub(in crate::cluster) fn push(&mut self, record: Written) {
        let offset = self.end();
        if let Some(key) = &record.key
            && let Some(previous) = self.latest.insert(key.clone(), offset)
        {
            self.successors.insert(previous, offset);
        }
        self.records.push(record);
    }

    pub(in crate::cluster) fn refuse(&mut self, base: u64, attempt: u32, code: i16) {
        self.refusals.insert((base, attempt), code);
    }

    /// The error code, if the record is the first of a refused attempt.
    pub(super) fn refusal_of(&self, found: &Record) -> Option<i16> {
        let attempt: u32 = found.headers.keys().next()?.parse().ok()?;
        self.refusals.get(&(found.offset as u64, attempt)).copied()
    }

    pub(super) fn get(&self, offset: u64) -> Option<&Written> {
        self.records.get(offset as usize)
    }

    pub(super) fn committed(&self) -> u64 {
        self.committed
    }

    pub(super) fn commit(&mut self, high_watermark: u64) {
        self.committed = self.committed.max(high_watermark);
    }

    /// Whether a committed record has the same key and a higher offset.
    pub(super) fn is_superseded(&self, offset: u64) -> bool {
        let successor = self.successors.get(&offset);
        successor.is_some_and(|successor| *successor < self.committed)
    }

    /// Whether a completely cleaned log lacks this record. The last one always stays.
    pub(super) fn is_obsolete(&self, offset: u64) -> bool {
        let is_dead = |record: &Written| record.key.is_none() || record.value.is_none();
        let is_needless = self.is_superseded(offset) || self.get(offset).is_some_and(is_dead);
        (is_needless && offset + 1 < self.committed) || self.forfeited.contains(&offset)
    }

    /// Applies an unclean election, which discards everything from `end` on and the `forfeited` offsets below it.
    pub(super) fn truncate(&mut self, end: u64, forfeited: BTreeSet<u64>) {
        for (offset, mut record) in (0..end).zip(std::mem::take(self).records) {
            record.key.take_if(|_| forfeited.contains(&offset));
            self.push(record);
        }
        (self.committed, self.forfeited) = (end, forfeited);
    }
}
