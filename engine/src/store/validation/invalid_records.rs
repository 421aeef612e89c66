//! Finds the records of a batch that break a topic's rules, so that a producer can tell them from the others.

use super::Rules;
use crate::formats::batch::TimestampType;

/// Bounds the memory, and the response, for a batch that expands to many tiny records.
const MAX_LISTED: usize = 10_000;

/// The rule that a record breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Violation {
    /// It has no key, and the log is compacted.
    NullKey,
    /// Its timestamp is outside [`Rules::timestamps`].
    Timestamp,
}

/// A record for which its batch was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct InvalidRecord {
    /// The position in the batch.
    pub index: u32,
    /// The first rule that it breaks.
    pub violation: Violation,
}

#[derive(Debug, Default)]
pub(super) struct InvalidRecords {
    checked: u32,
    listed: Vec<InvalidRecord>,
    /// By violation, including records beyond the list.
    found: [bool; 2],
}

impl InvalidRecords {
    /// Checks the next record of the batch.
    #[inline]
    pub(super) fn check(&mut self, rules: &Rules, has_key: bool, timestamp: i64) {
        let is_timed = rules.timestamp_type == TimestampType::CreateTime && timestamp != -1;
        if rules.is_compacted && !has_key {
            self.add(Violation::NullKey);
        } else if is_timed && !rules.timestamps.contains(&timestamp) {
            self.add(Violation::Timestamp);
        }
        self.checked += 1;
    }

    #[cold]
    fn add(&mut self, violation: Violation) {
        self.found[violation as usize] = true;
        if self.listed.len() < MAX_LISTED {
            let index = self.checked;
            self.listed.push(InvalidRecord { index, violation });
        }
    }

    pub(super) fn has(&self, violation: Violation) -> bool {
        self.found[violation as usize]
    }

    pub(super) fn into_listed(self) -> Vec<InvalidRecord> {
        self.listed
    }
}
