//! What a directory needs beyond the library to serve as a bucket.

use std::fs::{self, DirEntry};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ringfence_core::tier::TierError;
use ringfence_engine::types::TopicId;
use tokio::task::spawn_blocking;

use super::failure;

/// A temporary file that has not changed for this long is from a broker that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Directory {
    root: PathBuf,
    /// When all of it may next be searched for abandoned files.
    next_search: Mutex<Instant>,
}

impl Directory {
    pub(super) fn open(root: PathBuf) -> Result<Directory, TierError> {
        check_root(&root)?;
        Ok(Directory {
            root,
            next_search: Mutex::new(Instant::now()),
        })
    }

    /// The library would list a directory that has gone as empty, and create it again below its mount point.
    pub(super) async fn check(&self) -> Result<(), TierError> {
        let root = self.root.clone();
        spawn_blocking(move || check_root(&root))
            .await
            .map_err(|error| TierError::Bucket(error.to_string()))?
    }

    pub(super) async fn remove_abandoned(&self, directory: &str) {
        let path = self.root.join(directory);
        // The next listing tries again.
        let _ = spawn_blocking(move || remove_abandoned(&path)).await;
    }

    /// The library removes the file of a write that fails. But those of killed brokers can be what fills the file system.
    pub(super) fn on_failed_write(&self, error: &object_store::Error) {
        let cause = failure::root_cause(error).and_then(|it| it.downcast_ref::<io::Error>());
        let is_full =
            cause.is_some_and(|it| matches!(it.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded));
        let mut due = self.next_search.lock().unwrap_or_else(PoisonError::into_inner);
        if is_full && *due <= Instant::now() {
            *due = Instant::now() + ABANDONED_AFTER;
            let root = self.root.clone();
            spawn_blocking(move || remove_all_abandoned(&root));
        }
    }
}

/// An outage rather than a wrong setting, because a share that is down looks the same.
fn check_root(root: &Path) -> Result<(), TierError> {
    fs::metadata(root.join(".")).map(drop).map_err(|error| {
        TierError::Bucket(format!(
            "{} is not a directory that exists: {error}; mount or create it",
            root.display()
        ))
    })
}

fn entries(directory: &Path) -> impl Iterator<Item = DirEntry> {
    directory.read_dir().into_iter().flatten().flatten()
}

fn is_old(entry: &DirEntry) -> bool {
    let modified = entry.metadata().and_then(|it| it.modified());
    modified.is_ok_and(|it| it.elapsed().is_ok_and(|age| age > ABANDONED_AFTER))
}

/// Other programs may have files beside those of brokers. What cannot be removed is tried again by the next search.
fn remove_all_abandoned(root: &Path) {
    for entry in entries(root) {
        match entry.file_name().to_str() {
            Some(name) if TopicId::parse(name).is_some() => remove_abandoned(&entry.path()),
            // 0.4.0 left an empty one for each write that failed.
            Some(name) if name.starts_with("probe-") && is_old(&entry) => drop(fs::remove_dir(entry.path())),
            _ => {}
        }
    }
}

/// The library writes to `NAME#N` first, and neither lists nor deletes such files.
fn remove_abandoned(directory: &Path) {
    for entry in entries(directory) {
        if entry.file_type().is_ok_and(|it| it.is_dir()) {
            remove_abandoned(&entry.path());
        } else if entry.file_name().as_encoded_bytes().contains(&b'#') && is_old(&entry) {
            // Another broker may have been faster.
            let _ = fs::remove_file(entry.path());
        }
    }
}
