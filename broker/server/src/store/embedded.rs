//! Embedded metadata store of a single node: one redb file in the data directory, and a second copy of it.
//!
//! A commit is synced before it returns (redb's immediate durability), so it survives a kill and a power failure. No
//! record can be found without the metadata, so one bad bit must not lose it: every commit goes to both files, both are
//! checked at startup, and the intact one with the higher revision wins. A cluster member [defers](write_behind)
//! its commits to another thread.
//!
//! Invariant: a copy that missed a commit is removed before that commit returns, so a surviving copy has every
//! acknowledged commit.
//!
//! After an I/O error redb refuses everything, and after a failed sync the file cannot be trusted. So the committed records
//! are also kept in memory. They serve all reads, and a failed file is replaced by a new one written from them, without the
//! transaction that failed.

mod reserve;
mod write_behind;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redb::backends::InMemoryBackend;
use redb::{
    Database, DatabaseError, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition, TableError,
};
use ringfence_core::metadata::memory::Memory;
use ringfence_core::metadata::records::PARTITIONS;
use ringfence_core::metadata::{Commit, MetadataError, MetadataStore, Transaction, Version, Versioned};
use ringfence_engine::io::uring::SharedSyncs;

use crate::datadir::{io_error, is_inaccessible, may_exist};
use reserve::Reserve;
pub(crate) use write_behind::Write;

/// Key -> (version, value).
const RECORDS: TableDefinition<'_, &str, (u64, &[u8])> = TableDefinition::new("records");

/// One entry, "revision": raised by every transaction.
const COUNTERS: TableDefinition<'_, &str, u64> = TableDefinition::new("counters");
const REVISION: &str = "revision";

/// Metadata in files of this node.
#[derive(Debug)]
pub struct Embedded {
    committed: Memory,
    /// `None` during a deferred write.
    files: Option<Files>,
    failure: Option<MetadataError>,
    /// `Some` once commits are deferred.
    backlog: Option<write_behind::Backlog>,
    syncs: Arc<SharedSyncs>,
}

#[derive(Debug)]
struct Files {
    path: PathBuf,
    /// The file, or the error that made it unusable.
    database: Result<Database, MetadataError>,
    /// The second copy, if one exists and is up to date.
    copy: Option<Database>,
    syncs: Arc<SharedSyncs>,
    /// After the files, so that it is dropped after they are closed.
    reserve: Reserve,
}

/// redb's cache only serves commits.
const CACHE_BYTES: usize = 1 << 20;

fn storage(error: impl std::fmt::Display) -> MetadataError {
    MetadataError::Storage(error.to_string())
}

fn named(path: &Path) -> impl Fn(String) -> MetadataError {
    let path = path.display().to_string();
    move |error| storage(format!("{path}: {error}"))
}

/// Why a file cannot be opened.
enum Unusable {
    InUse,
    /// Its contents may well be intact, so it must not be replaced.
    Inaccessible(MetadataError),
    Because(String),
}

/// A file that was opened and checked, with its contents.
struct Opened {
    database: Database,
    contents: Memory,
}

impl Embedded {
    /// Whether the metadata file at `path` or its copy exists, or an error hides that.
    #[must_use]
    pub(crate) fn exists(path: &Path) -> bool {
        may_exist(path) || may_exist(&copy_of(path))
    }

    /// Opens or creates the file, and repairs it if the last process was killed. A file that is damaged, missing or
    /// older than its copy is restored from the copy. The old file is kept as `<file>.damaged`.
    ///
    /// # Errors
    /// When another process holds it, or neither file can be read and written.
    pub fn open(path: &Path) -> Result<Embedded, MetadataError> {
        if !Embedded::exists(path) {
            write_new(path, &Memory::default(), &SharedSyncs::default())?;
        }
        let (main, copy) = (open_checked(path), open_checked(&copy_of(path)));
        let (main, copy) = match (main, copy) {
            (Err(Unusable::InUse), _) | (_, Err(Unusable::InUse)) => return Err(MetadataError::InUse),
            (Err(Unusable::Inaccessible(error)), _) | (_, Err(Unusable::Inaccessible(error))) => {
                return Err(error);
            }
            (Ok(main), Ok(copy)) if main.contents.revision() < copy.contents.revision() => {
                drop(main);
                (
                    replace(path, &copy.contents, "it is older than its copy")?,
                    Some(copy),
                )
            }
            (Ok(main), copy) => (main, copy.ok()),
            (Err(Unusable::Because(reason)), Ok(copy)) => {
                (replace(path, &copy.contents, &reason)?, Some(copy))
            }
            (Err(Unusable::Because(reason)), Err(_)) => return Err(named(path)(reason)),
        };
        let same = copy.filter(|copy| copy.contents.revision() == main.contents.revision());
        let files = Files {
            path: path.to_owned(),
            database: Ok(main.database),
            copy: same.map(|copy| copy.database),
            syncs: Arc::default(),
            reserve: Reserve::new([path.to_owned(), copy_of(path)]),
        };
        Ok(Embedded {
            committed: main.contents,
            syncs: Arc::clone(&files.syncs),
            files: Some(files),
            failure: None,
            backlog: None,
        })
    }

    /// Reads the records without locking or changing a file. A running broker commits to one file at a time, so the other is whole.
    pub fn inspect(path: &Path) -> Result<Memory, MetadataError> {
        let read = |path: &Path| load(&open_in_memory(path).map_err(|error| named(path)(error.to_string()))?);
        read(path).or_else(|error| read(&copy_of(path)).map_err(|_| error))
    }

    /// For the shards' rings, whose syncs must fail after a flush of these files has failed.
    pub(crate) fn syncs(&self) -> Arc<SharedSyncs> {
        Arc::clone(&self.syncs)
    }

    /// Creates the second copy if it is missing and there is space. This is separate from opening, so that the caller
    /// can first check that the file is the right one.
    ///
    /// # Errors
    /// When an outdated copy cannot be removed.
    pub fn keep_copy(&mut self) -> Result<(), MetadataError> {
        (self.files.as_mut()).map_or(Ok(()), |files| files.keep_copy(&self.committed))
    }

    /// Sets no space aside until [`Embedded::keep_reserve`], because a start on a full disk needs what is left.
    pub(crate) fn postpone_reserve(&mut self) {
        self.files.iter_mut().for_each(|files| files.reserve.postpone());
    }

    pub(crate) fn keep_reserve(&mut self) {
        self.files.iter_mut().for_each(|files| files.reserve.keep());
    }

    /// The error that blocks commits until [`Embedded::recover`] succeeds.
    pub(crate) fn failure(&self) -> Option<&MetadataError> {
        self.failure.as_ref()
    }

    /// Replaces the file if it has failed.
    pub(crate) fn recover(&mut self) {
        match (&self.failure, &mut self.backlog, &mut self.files) {
            (Some(_), Some(backlog), Some(_)) => backlog.retry(),
            (Some(_), None, Some(files)) => self.failure = files.replace(&self.committed).err(),
            _ => {}
        }
    }
}

impl Files {
    fn keep_copy(&mut self, contents: &Memory) -> Result<(), MetadataError> {
        if self.copy.is_some() {
            return Ok(());
        }
        let path = copy_of(&self.path);
        remove(&path)?;
        match rewrite(&path, contents, &self.syncs) {
            Ok(copy) => {
                self.copy = Some(copy);
                self.reserve.renew();
            }
            Err(error) => {
                tracing::warn!(%error, "there is no second copy of the metadata until the next start");
                remove(&path)?;
            }
        }
        Ok(())
    }

    /// Replaces the file that has failed.
    fn replace(&mut self, contents: &Memory) -> Result<(), MetadataError> {
        self.database = rewrite(&self.path, contents, &self.syncs).and_then(|database| {
            self.reserve.renew();
            self.keep_copy(contents)?;
            tracing::info!(path = %self.path.display(), "the metadata file is writable again");
            Ok(database)
        });
        self.database.as_ref().map(drop).map_err(Clone::clone)
    }

    /// For `contents` that the copy lacks too. It stays on disk until the new file is in place.
    fn replace_both(&mut self, contents: &Memory) -> Result<(), MetadataError> {
        self.copy = None;
        self.replace(contents)
    }

    fn commit(&mut self, transaction: &Transaction) -> Result<Commit, MetadataError> {
        self.make_room(transaction)?;
        self.commit_to_files(transaction).inspect_err(|error| {
            tracing::error!(%error, path = %self.path.display(), "metadata changes are refused until the metadata file can be rewritten");
            self.database = Err(error.clone());
        })
    }

    fn files(&self) -> impl Iterator<Item = PathBuf> {
        let copy = self.copy.as_ref().map(|_| copy_of(&self.path));
        std::iter::once(self.path.clone()).chain(copy)
    }

    /// Allocates extra space for new partitions, so that the reserve remains for other changes.
    fn make_room(&self, transaction: &Transaction) -> Result<(), MetadataError> {
        let partitions = transaction
            .writes
            .iter()
            .filter(|(key, _)| key.starts_with(PARTITIONS));
        let bytes: usize = partitions.flat_map(|(_, value)| value).map(Vec::len).sum();
        if bytes == 0 {
            return Ok(());
        }
        let reserved = self
            .files()
            .try_for_each(|path| reserve::reserve(&path, bytes as u64));
        reserved.map_err(|error| named(&self.path)(format!("{error}; free disk space or delete topics")))
    }

    fn commit_to_files(&mut self, transaction: &Transaction) -> Result<Commit, MetadataError> {
        let database = self.database.as_ref().map_err(Clone::clone)?;
        let outcome = commit_to(database, transaction, &self.syncs)?;
        if matches!(outcome, Commit::Applied(_)) {
            self.apply_to_copy(transaction, &outcome)?;
        }
        self.reserve.renew();
        Ok(outcome)
    }

    /// Applies to the copy a transaction that the main file has applied with `outcome`.
    fn apply_to_copy(&mut self, transaction: &Transaction, outcome: &Commit) -> Result<(), MetadataError> {
        let Some(copy) = &self.copy else { return Ok(()) };
        let found = match commit_to(copy, transaction, &self.syncs) {
            Ok(found) if found == *outcome => return Ok(()),
            Ok(found) => format!("{found:?} instead of {outcome:?}"),
            Err(error) => error.to_string(),
        };
        tracing::warn!(%found, "the second copy of the metadata failed; there is none until the next start");
        self.copy = None;
        remove(&copy_of(&self.path))
    }
}

fn copy_of(path: &Path) -> PathBuf {
    path.with_extension("copy.redb")
}

fn create(path: &Path) -> Result<Database, DatabaseError> {
    Database::builder()
        .set_cache_size(CACHE_BYTES)
        .set_check_integrity_on_open(true)
        .create(path)
}

fn open_in_memory(path: &Path) -> Result<Database, DatabaseError> {
    let (bytes, memory) = (fs::read(path)?, InMemoryBackend::new());
    // redb would take an empty file for a new database.
    memory.set_len(bytes.len().max(1) as u64)?;
    memory.write(0, &bytes)?;
    Database::builder()
        .set_cache_size(CACHE_BYTES)
        .set_check_integrity_on_open(true)
        .create_with_backend(memory)
}

/// Opens a file and checks every page of it.
fn open_checked(path: &Path) -> Result<Opened, Unusable> {
    let because = |error: String| Unusable::Because(error);
    match File::options().read(true).write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(because("it is missing".to_owned()));
        }
        Err(error) if is_inaccessible(&error) => {
            return Err(Unusable::Inaccessible(storage(io_error("cannot open", path)(
                error,
            ))));
        }
        _ => {}
    }
    crate::secrets::make_private(path);
    ringfence_engine::io::blocks::own(path);
    let database = create(path).map_err(|error| match error {
        DatabaseError::DatabaseAlreadyOpen => Unusable::InUse,
        other => because(other.to_string()),
    })?;
    let contents = load(&database).map_err(|error| because(error.to_string()))?;
    Ok(Opened { database, contents })
}

fn load(database: &Database) -> Result<Memory, MetadataError> {
    let read = database.begin_read().map_err(storage)?;
    let mut records = BTreeMap::new();
    match read.open_table(RECORDS) {
        Ok(table) => {
            for entry in table.iter().map_err(storage)? {
                let (key, value) = entry.map_err(storage)?;
                records.insert(key.value().to_owned(), versioned(value.value()));
            }
        }
        Err(TableError::TableDoesNotExist(_)) => {}
        Err(error) => return Err(storage(error)),
    }
    Ok(Memory::at(revision(database)?, records))
}

fn revision(database: &Database) -> Result<u64, MetadataError> {
    let read = database.begin_read().map_err(storage)?;
    match read.open_table(COUNTERS) {
        Ok(table) => Ok(table
            .get(REVISION)
            .map_err(storage)?
            .map_or(0, |entry| entry.value())),
        Err(TableError::TableDoesNotExist(_)) => Ok(0),
        Err(error) => Err(storage(error)),
    }
}

/// Moves an unusable file aside and replaces it with the contents of `source`.
fn replace(path: &Path, source: &Memory, reason: &str) -> Result<Opened, MetadataError> {
    tracing::error!(path = %path.display(), reason, "the metadata file is not usable; restoring it from its copy");
    let aside = path.with_extension("redb.damaged");
    match fs::rename(path, aside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(named(path)(error.to_string())),
        _ => {}
    }
    write_new(path, source, &SharedSyncs::default())?;
    open_checked(path).map_err(|error| match error {
        Unusable::InUse => MetadataError::InUse,
        Unusable::Inaccessible(error) => error,
        Unusable::Because(reason) => named(path)(reason),
    })
}

/// Puts a new file with `contents` at `path` and opens it.
fn rewrite(path: &Path, contents: &Memory, syncs: &SharedSyncs) -> Result<Database, MetadataError> {
    write_new(path, contents, syncs)?;
    create(path).map_err(storage)
}

/// Writes `source` to a temporary file, syncs it and renames it. Otherwise a power failure could leave a file without
/// redb's header, which no later start could open.
fn write_new(path: &Path, source: &Memory, syncs: &SharedSyncs) -> Result<(), MetadataError> {
    let temporary = path.with_extension("redb.tmp");
    remove(&temporary)?;
    if let Err(error) = fill(&temporary, source).map_err(|error| reported(error, syncs)) {
        // The temporary file may hold the last free blocks of the disk.
        remove(&temporary)?;
        return Err(named(path)(error.to_string()));
    }
    let name = || -> io::Result<()> {
        File::open(&temporary)?.sync_all()?;
        fs::rename(&temporary, path)?;
        sync_parent(path)
    };
    name().map_err(|error| named(path)(reported(redb::Error::Io(error), syncs).to_string()))
}

fn fill(path: &Path, source: &Memory) -> Result<(), redb::Error> {
    let database = create(path)?;
    let write = database.begin_write()?;
    let mut records = write.open_table(RECORDS)?;
    for (key, record) in source.records() {
        records.insert(key.as_str(), (record.version.0, record.value.as_slice()))?;
    }
    drop(records);
    write.open_table(COUNTERS)?.insert(REVISION, source.revision())?;
    write.commit()?;
    // Closing also syncs, and dropping would hide a sync error.
    Ok(database.close()?)
}

/// Durably removes a file, if it exists.
fn remove(path: &Path) -> Result<(), MetadataError> {
    match fs::remove_file(path).and_then(|()| sync_parent(path)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(named(path)(error.to_string())),
        _ => Ok(()),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(directory) => File::open(directory)?.sync_all(),
        None => Ok(()),
    }
}

impl MetadataStore for Embedded {
    fn read(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        self.committed.read(key)
    }

    fn list(&self, prefix: &str) -> Result<Vec<(String, Versioned)>, MetadataError> {
        self.committed.list(prefix)
    }

    fn commit(&mut self, transaction: Transaction) -> Result<Commit, MetadataError> {
        if let Some(backlog) = &mut self.backlog {
            let outcome = self.committed.commit(transaction.clone())?;
            if matches!(outcome, Commit::Applied(_)) {
                backlog.add(&transaction);
            }
            return Ok(outcome);
        }
        self.recover();
        let files = self
            .files
            .as_mut()
            .expect("only a deferred write takes the files");
        let outcome = files.commit(&transaction);
        self.failure = files.database.as_ref().err().cloned();
        match outcome? {
            Commit::Applied(_) => self.committed.commit(transaction),
            conflict @ Commit::Conflict { .. } => Ok(conflict),
        }
    }
}

/// Reports a device error to the shards: a failed flush may have dropped their unsynced data too.
fn reported(error: redb::Error, syncs: &SharedSyncs) -> redb::Error {
    if matches!(&error, redb::Error::Io(cause) if cause.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()))
    {
        syncs.fail();
    }
    error
}

fn commit_to(
    database: &Database,
    transaction: &Transaction,
    syncs: &SharedSyncs,
) -> Result<Commit, MetadataError> {
    let write = database.begin_write().map_err(storage)?;
    let outcome = apply(&write, transaction)?;
    match outcome {
        Commit::Applied(_) => write
            .commit()
            .map_err(|error| storage(reported(error.into(), syncs)))?,
        Commit::Conflict { .. } => write.abort().map_err(storage)?,
    }
    Ok(outcome)
}

fn versioned((version, value): (u64, &[u8])) -> Versioned {
    Versioned {
        version: Version(version),
        value: value.to_vec(),
    }
}

fn apply(write: &redb::WriteTransaction, transaction: &Transaction) -> Result<Commit, MetadataError> {
    let mut records = write.open_table(RECORDS).map_err(storage)?;
    for (key, wanted) in &transaction.guards {
        let present = records
            .get(key.as_str())
            .map_err(storage)?
            .map_or(Version(0), |entry| Version(entry.value().0));
        if present != *wanted {
            return Ok(Commit::Conflict { key: key.clone() });
        }
    }
    let mut counters = write.open_table(COUNTERS).map_err(storage)?;
    let last = counters
        .get(REVISION)
        .map_err(storage)?
        .map_or(0, |entry| entry.value());
    let revision = last + 1;
    counters.insert(REVISION, revision).map_err(storage)?;
    for (key, value) in &transaction.writes {
        match value {
            Some(value) => records
                .insert(key.as_str(), (revision, value.as_slice()))
                .map_err(storage)?,
            None => records.remove(key.as_str()).map_err(storage)?,
        };
    }
    Ok(Commit::Applied(Version(revision)))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn put(key: &str, guard: u64, value: &str) -> Transaction {
        let mut transaction = Transaction::default();
        transaction.guard(key, Version(guard));
        transaction.put(key, value.into());
        transaction
    }

    #[test]
    fn guards_decide_and_a_refused_transaction_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Embedded::open(&dir.path().join("metadata.redb")).unwrap();
        assert_eq!(store.read("a").unwrap(), None);
        assert_eq!(store.list("").unwrap(), []);
        assert_eq!(
            store.commit(put("a", 0, "1")).unwrap(),
            Commit::Applied(Version(1))
        );
        let mut second = put("a", 0, "2");
        second.put("b", b"x".to_vec());
        assert_eq!(
            store.commit(second).unwrap(),
            Commit::Conflict { key: "a".into() }
        );
        assert_eq!(store.read("b").unwrap(), None);
        assert_eq!(
            store.commit(put("a", 1, "2")).unwrap(),
            Commit::Applied(Version(2))
        );
        assert_eq!(
            store.read("a").unwrap(),
            Some(Versioned {
                version: Version(2),
                value: b"2".to_vec()
            })
        );
        let mut removal = Transaction::default();
        removal.remove("a");
        assert_eq!(store.commit(removal).unwrap(), Commit::Applied(Version(3)));
        assert_eq!(store.read("a").unwrap(), None);
    }

    #[test]
    fn the_reserve_waits_for_the_start_and_outlasts_a_stop() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("metadata.redb");
        let reserved = || [&path, &copy_of(&path)].map(|it| it.metadata().unwrap().blocks() * 512 >= 4 << 20);
        let mut store = Embedded::open(&path).unwrap();
        store.postpone_reserve();
        store.keep_copy().unwrap();
        let _applied = store.commit(put("a", 0, "1")).unwrap();
        assert_eq!(reserved(), [false; 2]);
        store.keep_reserve();
        assert_eq!(reserved(), [true; 2]);
        drop(store);
        assert_eq!(reserved(), [true; 2]);
    }

    #[test]
    fn a_listing_holds_exactly_the_prefix() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Embedded::open(&dir.path().join("metadata.redb")).unwrap();
        for key in ["t/a", "t/b", "s", "t", "u"] {
            assert_matches!(store.commit(put(key, 0, key)).unwrap(), Commit::Applied(_));
        }
        let keys: Vec<String> = store
            .list("t/")
            .unwrap()
            .into_iter()
            .map(|(key, _)| key)
            .collect();
        assert_eq!(keys, ["t/a", "t/b"]);
    }

    /// A copy of the file taken while the store is open is what a SIGKILL would leave.
    #[test]
    fn commits_survive_a_kill() {
        let dir = tempfile::tempdir().unwrap();
        let (live, left) = (dir.path().join("live.redb"), dir.path().join("left.redb"));
        let mut store = Embedded::open(&live).unwrap();
        for round in 0..20u64 {
            assert_eq!(
                store.commit(put("k", round, &round.to_string())).unwrap(),
                Commit::Applied(Version(round + 1))
            );
            std::fs::copy(&live, &left).unwrap();
            let mut reopened = Embedded::open(&left).unwrap();
            assert_eq!(
                reopened.read("k").unwrap().unwrap().value,
                round.to_string().as_bytes()
            );
            assert_eq!(
                reopened.commit(put("other", 0, "x")).unwrap(),
                Commit::Applied(Version(round + 2))
            );
        }
        assert_eq!(Embedded::open(&live).unwrap_err(), MetadataError::InUse);
    }

    fn value_of(store: &Embedded, key: &str) -> Vec<u8> {
        store.read(key).unwrap().unwrap().value
    }

    #[test]
    fn a_damaged_or_missing_file_is_restored_from_its_copy() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("metadata.redb");
        let mut store = Embedded::open(&path).unwrap();
        store.keep_copy().unwrap();
        let early = dir.path().join("early");
        fs::copy(&path, &early).unwrap();
        let _ = store.commit(put("a", 0, "1")).unwrap();
        drop(store);
        let damages: [&dyn Fn(); 4] = [
            &|| fs::write(&path, [0; 9000]).unwrap(),
            &|| fs::write(&path, []).unwrap(),
            &|| fs::remove_file(&path).unwrap(),
            &|| fs::copy(&early, &path).map(drop).unwrap(),
        ];
        for damage in damages {
            damage();
            let mut store = Embedded::open(&path).unwrap();
            assert_eq!(value_of(&store, "a"), b"1");
            store.keep_copy().unwrap();
        }
        // A damaged copy is rebuilt from the main file.
        fs::write(copy_of(&path), [0; 9000]).unwrap();
        let mut store = Embedded::open(&path).unwrap();
        store.keep_copy().unwrap();
        drop(store);
        fs::remove_file(&path).unwrap();
        assert_eq!(value_of(&Embedded::open(&path).unwrap(), "a"), b"1");
    }

    #[test]
    fn a_copy_that_missed_a_commit_is_not_there_to_be_believed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("metadata.redb");
        let mut store = Embedded::open(&path).unwrap();
        store.keep_copy().unwrap();
        let _ = store.commit(put("a", 0, "1")).unwrap();
        // This write to the copy alone makes the next transaction conflict there.
        let _ = commit_to(
            store.files.as_ref().unwrap().copy.as_ref().unwrap(),
            &put("a", 1, "x"),
            &store.syncs,
        )
        .unwrap();
        let _ = store.commit(put("a", 1, "2")).unwrap();
        assert!(store.files.as_ref().unwrap().copy.is_none() && !copy_of(&path).exists());
        drop(store);
        let mut store = Embedded::open(&path).unwrap();
        store.keep_copy().unwrap();
        drop(store);
        fs::remove_file(&path).unwrap();
        assert_eq!(value_of(&Embedded::open(&path).unwrap(), "a"), b"2");
    }
}
