//! A metadata store in memory: for simulators and tests, and as the embedded store's view of what it committed.

use std::collections::BTreeMap;

use super::{Commit, MetadataError, MetadataStore, Transaction, Version, Versioned};

/// Records and the revision of the last transaction.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Memory {
    revision: u64,
    records: BTreeMap<String, Versioned>,
}

impl Memory {
    pub fn at(revision: u64, records: BTreeMap<String, Versioned>) -> Memory {
        Memory { revision, records }
    }

    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn records(&self) -> &BTreeMap<String, Versioned> {
        &self.records
    }

    /// Every record, by key.
    #[must_use]
    pub fn snapshot(&self) -> Vec<(String, Versioned)> {
        let records = self.records.iter();
        records.map(|(key, found)| (key.clone(), found.clone())).collect()
    }
}

impl MetadataStore for Memory {
    fn read(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        Ok(self.records.get(key).cloned())
    }

    fn list(&self, prefix: &str) -> Result<Vec<(String, Versioned)>, MetadataError> {
        let from = self.records.range(prefix.to_owned()..);
        let found = from.take_while(|(key, _)| key.starts_with(prefix));
        Ok(found.map(|(key, found)| (key.clone(), found.clone())).collect())
    }

    fn commit(&mut self, transaction: Transaction) -> Result<Commit, MetadataError> {
        for (key, version) in transaction.guards {
            if self.records.get(&key).map_or(Version(0), |found| found.version) != version {
                return Ok(Commit::Conflict { key });
            }
        }
        self.revision += 1;
        let version = Version(self.revision);
        for (key, value) in transaction.writes {
            match value {
                Some(value) => self.records.insert(key, Versioned { version, value }),
                None => self.records.remove(&key),
            };
        }
        Ok(Commit::Applied(version))
    }
}
