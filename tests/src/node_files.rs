//! The files that a broker keeps beside its stores, identity and metadata, with one bit of one of them flipped.
//!
//! Unlike the stores' files they are read through the real file system, so each flip needs a directory of its own.

use std::assert_matches;
use std::fs::{self, File};
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Mutex;

use ringfence_core::metadata::{Commit, MetadataStore, Transaction, Version, Versioned};
use ringfence_engine::formats::meta::NodeMeta;
use ringfence_server::datadir::DataDir;
use ringfence_server::store::embedded::Embedded;
use tempfile::TempDir;

use crate::sim::flips::{ImageFile, Outcome};

/// Where a metadata file goes that is not usable.
const DAMAGED: &str = "metadata.redb.damaged";
/// Key of the record that each life changes.
const COUNTER: &str = "boot";
const META: NodeMeta = NodeMeta {
    cluster_id: [3; 16],
    node_id: 1,
    disk_id: [4; 16],
};

/// The files of a node at rest, and the metadata in them.
#[derive(Debug)]
pub struct NodeFiles {
    files: Vec<(ImageFile, Vec<u8>)>,
    records: Vec<(String, Versioned)>,
    /// Directories that no flip uses at the moment.
    spare: Mutex<Vec<TempDir>>,
}

/// A directory in memory where there is one: what is looked at is not the disk.
fn directory() -> io::Result<TempDir> {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())
}

/// One life of a node: its metadata as it finds them, before it counts itself.
fn live(dir: &Path) -> Result<Vec<(String, Versioned)>, String> {
    let data = DataDir::open(dir).map_err(|error| error.to_string())?;
    match data.identity(META.node_id).map_err(|error| error.to_string())? {
        Some(META) => {}
        None => data.set_identity(&META).map_err(|error| error.to_string())?,
        Some(other) => return Err(format!("another identity: {other:?}")),
    }
    let mut store = Embedded::open(&data.metadata()).map_err(|error| error.to_string())?;
    store.keep_copy().map_err(|error| error.to_string())?;
    let found = store.list("").map_err(|error| error.to_string())?;
    let counter = store.read(COUNTER).map_err(|error| error.to_string())?;
    let mut transaction = Transaction::default();
    transaction.guard(COUNTER, counter.map_or(Version(0), |counter| counter.version));
    transaction.put(COUNTER, b"counted".to_vec());
    match store.commit(transaction) {
        Ok(Commit::Applied(_)) => Ok(found),
        other => Err(format!("a commit: {other:?}")),
    }
}

impl NodeFiles {
    /// Makes them, with a few topics' worth of records.
    ///
    /// # Panics
    /// When a healthy directory does not do as it is told.
    #[must_use]
    pub fn make() -> NodeFiles {
        let dir = directory().expect("a directory");
        live(dir.path()).expect("a first life");
        {
            let data = DataDir::open(dir.path()).expect("nobody holds it");
            let mut store = Embedded::open(&data.metadata()).expect("metadata");
            store.keep_copy().expect("a copy");
            for topic in 0..3 {
                let mut transaction = Transaction::default();
                transaction.put(format!("topics/{topic}"), vec![topic; 300]);
                transaction.put(format!("partitions/{topic}/0"), vec![topic; 900]);
                let applied = store.commit(transaction).expect("a commit");
                assert_matches!(applied, Commit::Applied(_));
            }
        }
        let read = |(name, kind): (&str, &'static str)| {
            let bytes = fs::read(dir.path().join(name)).expect("a file of the node");
            (ImageFile::plain(name, kind, bytes.len() as u64), bytes)
        };
        let names = [
            ("node.meta", "node.meta"),
            ("metadata.redb", "metadata"),
            ("metadata.copy.redb", "metadata copy"),
        ];
        let files = names.map(read).into();
        let records = live(dir.path()).expect("a life");
        NodeFiles {
            files,
            records,
            spare: Mutex::default(),
        }
    }

    /// The files.
    pub fn files(&self) -> impl Iterator<Item = &ImageFile> {
        self.files.iter().map(|(file, _)| file)
    }

    /// Whether this is one of them.
    #[must_use]
    pub fn has(&self, file: &ImageFile) -> bool {
        self.files().any(|own| own.path == file.path)
    }

    /// Flips one bit and looks what two lives make of it.
    ///
    /// # Panics
    /// When the directory for it cannot be written.
    #[must_use]
    pub fn flip(&self, file: &ImageFile, pos: u64, bit: u8) -> Outcome {
        let spare = || self.spare.lock().expect("nobody panics with it");
        let dir = spare().pop();
        let dir = dir.unwrap_or_else(|| directory().expect("a directory"));
        self.lay_out(dir.path(), file, pos, bit)
            .expect("space for small files");
        let mut outcome = Outcome::default();
        for life in 1..=2 {
            let found = catch_unwind(AssertUnwindSafe(|| live(dir.path())));
            match found.unwrap_or_else(|_| Err("a panic".to_owned())) {
                Ok(found) => self.compare(life, &found, &mut outcome),
                Err(error) => outcome.not_started = Some(error),
            }
        }
        outcome.noticed = dir.path().join(DAMAGED).exists();
        spare().push(dir);
        outcome
    }

    /// Writes all files as they were but for one bit. Over what is there: the space that was kept for a file stays.
    fn lay_out(&self, dir: &Path, file: &ImageFile, pos: u64, bit: u8) -> io::Result<()> {
        match fs::remove_file(dir.join(DAMAGED)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        for (own, bytes) in &self.files {
            let mut bytes = bytes.clone();
            if own.path == file.path {
                bytes[pos as usize] ^= 1 << bit;
            }
            let path = dir.join(&own.path);
            let mut out = File::options()
                .create(true)
                .truncate(false)
                .write(true)
                .open(path)?;
            if out.metadata()?.len() > own.len {
                out.set_len(own.len)?;
            }
            out.write_all(&bytes)?;
        }
        Ok(())
    }

    fn compare(&self, life: u32, found: &[(String, Versioned)], outcome: &mut Outcome) {
        let known = |(key, _): &&(String, Versioned)| key != COUNTER;
        let same = found.iter().filter(known).eq(self.records.iter().filter(known));
        if !same {
            outcome
                .broken
                .push(format!("life {life}: other metadata than before"));
        }
        let version = |records: &[(String, Versioned)]| {
            let counter = records.iter().find(|(key, _)| key == COUNTER);
            counter.map(|(_, counter)| counter.version)
        };
        // The first life counted itself.
        let counted = version(found) > version(&self.records);
        if counted != (life == 2) {
            outcome.broken.push(format!("life {life}: a commit is gone"));
        }
    }
}
