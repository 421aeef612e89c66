//! The latest membership records of a group.

use std::collections::BTreeMap;
use std::ops::Deref;

use super::records::Key;
use super::weight;

#[derive(Debug, Default)]
pub(super) struct Stored {
    records: BTreeMap<Key, Vec<u8>>,
    weight: usize,
}

impl Deref for Stored {
    type Target = BTreeMap<Key, Vec<u8>>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl Stored {
    pub(super) fn weight(&self, group: &str) -> usize {
        self.weight + self.len() * group.len()
    }

    pub(super) fn insert(&mut self, key: Key, mut value: Vec<u8>) {
        self.remove(&key);
        value.shrink_to_fit();
        self.weight += weight::record(&key, &value);
        self.records.insert(key, value);
    }

    pub(super) fn remove(&mut self, key: &Key) -> Option<Vec<u8>> {
        (self.records.remove(key)).inspect(|value| self.weight -= weight::record(key, value))
    }

    pub(super) fn pop_last(&mut self) -> Option<(Key, Vec<u8>)> {
        (self.records.pop_last()).inspect(|(key, value)| self.weight -= weight::record(key, value))
    }
}
