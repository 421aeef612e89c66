//! Lets another thread write the [`Embedded`] store's files, so that the control thread waits for no disk.
//!
//! A deferred commit applies in memory at once. Its caller must hold back whatever depends on it until [`Embedded::end_write`].

use std::collections::BTreeMap;

use ringfence_core::metadata::memory::Memory;
use ringfence_core::metadata::{MetadataError, Transaction};

use super::{Embedded, Files};

type Writes = BTreeMap<String, Option<Vec<u8>>>;

/// What the files lack.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    writes: Writes,
    /// After a failure, the writes wait for the next commit or recovery.
    is_due: bool,
}

impl Backlog {
    pub(super) fn add(&mut self, transaction: &Transaction) {
        self.writes.extend(transaction.writes.iter().cloned());
        self.is_due = true;
    }

    pub(super) fn retry(&mut self) {
        self.is_due = true;
    }
}

/// One write of the backlog. It owns the files meanwhile.
#[derive(Debug)]
pub(crate) struct Write {
    files: Files,
    transaction: Transaction,
    /// All records, if the files have failed and are replaced.
    contents: Option<Memory>,
    result: Result<(), MetadataError>,
}

impl Write {
    /// Blocks until the records are synced.
    pub(crate) fn run(mut self) -> Write {
        self.result = match self.contents.take() {
            Some(contents) => self.files.replace_both(&contents),
            None => self.files.commit(&self.transaction).map(drop),
        };
        self
    }

    pub(crate) fn has_key(&self, key: &str) -> bool {
        self.transaction.writes.iter().any(|(own, _)| own == key)
    }
}

impl Embedded {
    /// Defers all further commits.
    pub(crate) fn defer_commits(&mut self) {
        self.backlog.get_or_insert_default();
    }

    /// Whether a commit waits for [`Embedded::begin_write`].
    pub(crate) fn has_deferred_commits(&self) -> bool {
        self.backlog.as_ref().is_some_and(|it| it.is_due)
    }

    /// `None` if there is nothing to write, or a write is in progress.
    pub(crate) fn begin_write(&mut self) -> Option<Write> {
        let backlog = self.backlog.as_mut().filter(|it| it.is_due)?;
        let files = self.files.take()?;
        Some(Write {
            contents: files.database.is_err().then(|| self.committed.clone()),
            files,
            transaction: Transaction {
                guards: Vec::new(),
                writes: Vec::from_iter(std::mem::take(backlog).writes),
            },
            result: Ok(()),
        })
    }

    /// After an error the records stay in memory, and are written with the next ones.
    pub(crate) fn end_write(&mut self, write: Write) -> Result<(), MetadataError> {
        self.failure = write.files.database.as_ref().err().cloned();
        self.files = Some(write.files);
        if let (Err(_), Some(backlog)) = (&write.result, &mut self.backlog) {
            for (key, value) in write.transaction.writes {
                backlog.writes.entry(key).or_insert(value);
            }
        }
        write.result
    }
}

#[cfg(test)]
mod tests {
    use ringfence_core::metadata::MetadataStore;

    use super::*;

    fn put(store: &mut Embedded, key: &str, value: &str) {
        let mut transaction = Transaction::default();
        transaction.put(key, value.into());
        let _applied = store.commit(transaction).unwrap();
    }

    fn values(store: &Embedded) -> Vec<Vec<u8>> {
        store
            .list("")
            .unwrap()
            .into_iter()
            .map(|(_, it)| it.value)
            .collect()
    }

    #[test]
    fn a_deferred_commit_is_readable_at_once_and_durable_after_its_write() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("metadata.redb");
        let mut store = Embedded::open(&path).unwrap();
        store.keep_copy().unwrap();
        store.defer_commits();
        put(&mut store, "a", "1");
        let write = store.begin_write().unwrap();
        put(&mut store, "b", "2");
        assert!(store.has_deferred_commits() && store.begin_write().is_none());
        store.end_write(write.run()).unwrap();
        assert_eq!(values(&store), [b"1", b"2"]);
        drop(store);
        assert_eq!(values(&Embedded::open(&path).unwrap()), [b"1"]);
    }

    #[test]
    fn a_failed_write_is_made_up_for_in_new_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("metadata.redb");
        let mut store = Embedded::open(&path).unwrap();
        store.keep_copy().unwrap();
        store.defer_commits();
        put(&mut store, "a", "1");
        let mut write = store.begin_write().unwrap();
        write.files.database = Err(MetadataError::Storage("EIO".to_owned()));
        assert!(store.end_write(write.run()).is_err());
        assert!(store.failure().is_some() && !store.has_deferred_commits());
        store.recover();
        for key in ["b", "c"] {
            let write = store.begin_write().unwrap();
            store.end_write(write.run()).unwrap();
            put(&mut store, key, "2");
        }
        assert!(store.failure().is_none() && store.files.as_ref().unwrap().copy.is_some());
        drop(store);
        assert_eq!(values(&Embedded::open(&path).unwrap()), [b"1", b"2"]);
    }
}
