//! A broker's own copy of the cluster's users and ACLs, which it writes back to an etcd that was restored or lost.
//!
//! Every change raises a serial number that is stored with them, so etcd is older than a copy whose number is higher.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::core::metadata::records::{decode, encode};
use crate::core::metadata::{MetadataError, MetadataStore, Transaction, Versioned};
use crate::core::security::SecurityState;
use crate::core::security::state::{LISTENERS, PREFIX, Write};

/// The key prefix of the copy in a broker's own store.
const COPY: &str = "copy/security/";
/// Changes with every write, also by earlier releases, which leave [`SERIAL`] alone.
pub(super) const VERSION: &str = "version";
const SERIAL: &str = "serial";
/// Lower than any other serial number: a new broker may create the bootstrap user in an empty etcd before another
/// writes its copy back.
const BOOTSTRAP_SERIAL: u64 = 1;

#[derive(Serialize, Deserialize)]
struct SerialRecord {
    serial: u64,
}

/// Users, ACLs and their serial number, by key.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SecurityRecords(BTreeMap<String, Vec<u8>>);

/// Each broker maintains its own listeners.
fn is_copied(key: &str) -> bool {
    key != VERSION && !key.starts_with(LISTENERS)
}

fn write_serial(serial: u64) -> Write {
    (SERIAL.to_owned(), Some(encode(SerialRecord { serial })))
}

/// The write that raises the serial number from `serial`, if `writes` change copied records and do not set it
/// themselves.
fn next_serial(serial: u64, writes: &[Write]) -> Option<Write> {
    let keys = || writes.iter().map(|(key, _)| key.as_str());
    let is_needed = keys().any(is_copied) && keys().all(|key| key != SERIAL);
    is_needed.then(|| write_serial(serial.max(BOOTSTRAP_SERIAL) + 1))
}

/// Adds the next serial number to `writes`. A [`first_serial`] among them is kept only if the records have none yet.
pub(super) fn raise_serial(serial: u64, writes: &mut Vec<Write>) {
    writes.retain(|(key, _)| key != SERIAL || serial == 0);
    writes.extend(next_serial(serial, writes));
}

/// The serial number for records that have none: those of an earlier release, or else the bootstrap user in `writes`.
pub(super) fn first_serial(state: &SecurityState, writes: &[Write]) -> Option<Write> {
    match state.is_empty() {
        true => next_serial(0, writes).map(|_| write_serial(BOOTSTRAP_SERIAL)),
        false => Some(write_serial(BOOTSTRAP_SERIAL + 1)),
    }
}

impl SecurityRecords {
    pub(super) fn of(prefix: &str, records: &[(String, Versioned)]) -> SecurityRecords {
        let records = records
            .iter()
            .map(|(key, found)| (key.strip_prefix(prefix).unwrap_or(key), found));
        let copied = records.filter(|(key, _)| is_copied(key));
        SecurityRecords(
            copied
                .map(|(key, found)| (key.to_owned(), found.value.clone()))
                .collect(),
        )
    }

    pub(super) fn serial(&self) -> u64 {
        let record = self
            .0
            .get(SERIAL)
            .and_then(|value| decode::<SerialRecord>(SERIAL, value).ok());
        record.map_or(0, |record| record.serial)
    }

    /// The writes that turn `other` into these records. The serial number comes last.
    fn changes_from(&self, other: &SecurityRecords) -> Vec<Write> {
        let removed = other.0.keys().filter(|key| !self.0.contains_key(*key));
        let changed = self
            .0
            .iter()
            .filter(|(key, value)| other.0.get(*key) != Some(value));
        let mut writes: Vec<Write> = removed.map(|key| (key.clone(), None)).collect();
        writes.extend(changed.map(|(key, value)| (key.clone(), Some(value.clone()))));
        writes.sort_by_key(|(key, _)| key == SERIAL);
        writes
    }

    /// Saves these records from etcd as the copy in `store`. If the copy is newer, returns what to write to etcd
    /// instead.
    pub(super) fn reconcile(&self, store: &mut impl MetadataStore) -> Result<Vec<Write>, MetadataError> {
        let copy = SecurityRecords::of(COPY, &store.list(COPY)?);
        if copy.serial() > self.serial() {
            return Ok(copy.changes_from(self));
        }
        let mut transaction = Transaction::default();
        transaction.writes.extend(in_copy(self.changes_from(&copy)));
        if !transaction.writes.is_empty() {
            let _applied = store.commit(transaction)?;
        }
        Ok(Vec::new())
    }
}

fn in_copy(writes: Vec<Write>) -> impl Iterator<Item = Write> {
    writes
        .into_iter()
        .map(|(key, value)| (format!("{COPY}{key}"), value))
}

/// The writes that turn a single node's own users and ACLs into its copy of a cluster's.
pub(crate) fn import(store: &impl MetadataStore) -> Result<Vec<Write>, MetadataError> {
    let stored = store.list(PREFIX)?;
    let own = SecurityRecords::of(PREFIX, &stored);
    let mut writes = own.changes_from(&SecurityRecords::default());
    writes.retain(|(key, _)| key != SERIAL);
    writes.extend(next_serial(own.serial(), &writes));
    Ok(in_copy(writes)
        .chain(stored.into_iter().map(|(key, _)| (key, None)))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::metadata::memory::Memory;

    fn records(serial: u64, users: &[&str]) -> SecurityRecords {
        let users = users.iter().map(|user| (format!("users/{user}"), Vec::new()));
        SecurityRecords(
            users
                .chain([(SERIAL.to_owned(), encode(SerialRecord { serial }))])
                .collect(),
        )
    }

    #[test]
    fn a_bootstrap_user_never_outranks_a_copy() {
        let user = [("users/admin".to_owned(), Some(Vec::new()))];
        assert_eq!(first_serial(&SecurityState::default(), &[]), None);
        assert_eq!(
            first_serial(&SecurityState::default(), &user),
            Some(write_serial(1))
        );
        assert_eq!(next_serial(0, &user), Some(write_serial(2)));
    }

    #[test]
    fn a_restore_brings_back_no_deleted_user() {
        let mut store = Memory::default();
        assert_eq!(
            records(1, &["gone", "kept"]).reconcile(&mut store),
            Ok(Vec::new())
        );
        assert_eq!(records(3, &["kept", "new"]).reconcile(&mut store), Ok(Vec::new()));
        let writes = records(1, &["gone", "kept"]).reconcile(&mut store).unwrap();
        let writes: Vec<_> = writes
            .iter()
            .map(|(key, value)| (&**key, value.is_some()))
            .collect();
        assert_eq!(
            writes,
            [("users/gone", false), ("users/new", true), (SERIAL, true)]
        );
    }
}
