//! Locks a directory, and opens the storage in it: a new one, its own, or that of an earlier release.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use super::storage::{self, Storage};
use super::{EngineError, Options, upgrade};
use crate::formats::meta::JournalSet;
use crate::io::Disk;
use crate::recovery::{Files, JOURNAL_SET, RecoverError, library};
use crate::types::{Now, Owner, Term};

pub(super) fn open_error(dir: &Path) -> impl Fn(io::Error) -> EngineError {
    |source| EngineError::Open {
        path: dir.to_owned(),
        source,
    }
}

pub(super) struct Lock(pub(super) File);

impl Drop for Lock {
    /// Closing the file is not enough: a child that another thread has just forked still shares it.
    fn drop(&mut self) {
        if let Err(error) = self.0.unlock() {
            tracing::warn!(%error, "cannot unlock the directory");
        }
    }
}

pub(super) fn lock(dir: &Path) -> Result<Lock, EngineError> {
    if dir.join("node.meta").try_exists().map_err(open_error(dir))? {
        return Err(EngineError::BrokerDirectory(dir.to_owned()));
    }
    let file = create_durably(dir).and_then(|()| {
        File::options()
            .append(true)
            .create(true)
            .mode(0o640)
            .open(dir.join("lock"))
    });
    let file = file.map_err(open_error(dir))?;
    match file.try_lock() {
        Ok(()) => Ok(Lock(file)),
        Err(TryLockError::WouldBlock) => Err(EngineError::InUse(dir.to_owned())),
        Err(TryLockError::Error(error)) => Err(open_error(dir)(error)),
    }
}

fn create_durably(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let missing = dir.ancestors().take_while(|path| !path.exists()).count();
    fs::DirBuilder::new().recursive(true).mode(0o750).create(&dir)?;
    dir.ancestors()
        .skip(1)
        .take(missing)
        .try_for_each(|parent| File::open(parent)?.sync_all())
}

/// A new journal is small at first, so only this tells the program in time that it could not grow.
pub(super) fn check_space(dir: &Path, options: &Options) -> Result<(), EngineError> {
    let needed = options.settings().journal_bytes;
    let free = rustix::fs::statvfs(dir).ok().map(|it| it.f_bavail * it.f_frsize);
    match free.filter(|free| *free < needed && !dir.join(JOURNAL_SET).exists()) {
        Some(free) => Err(open_error(dir)(io::Error::new(
            io::ErrorKind::StorageFull,
            format!(
                "the journal grows to {} MiB, and only {} MiB are free; free some space, or lower `Options::journal_bytes`",
                needed >> 20,
                free >> 20
            ),
        ))),
        None => Ok(()),
    }
}

/// Its version makes earlier releases refuse the directory. Their journals are those below `generation`.
fn mark_as_own(disk: &mut dyn Disk, generation: u64) -> Result<(), RecoverError> {
    let set = JournalSet {
        owner: Owner::Library,
        node_id: 0,
        generation,
        shards: 1,
        term: Term(1),
    };
    library::write_set(&mut Files::new(disk), &set)
}

fn convert(disk: &mut dyn Disk, old: JournalSet, options: &Options, now: Now) -> Result<(), EngineError> {
    tracing::info!("converting the directory of an earlier release");
    storage::create(disk)?;
    let mut new = storage::recover(disk, options.settings(), now)?;
    match upgrade::convert(disk, (old.owner, options), &mut new, now) {
        Ok(has_damage) => {
            mark_as_own(disk, old.generation + 1)?;
            Ok(library::remove_earlier(
                &mut Files::new(disk),
                old.generation + 1,
                has_damage,
            )?)
        }
        Err(error) => {
            // The earlier release may need the space.
            storage::remove(disk)?;
            Err(error)
        }
    }
}

pub(super) fn open(disk: &mut dyn Disk, options: &Options, now: Now) -> Result<Storage, EngineError> {
    match library::read_set(&mut Files::new(disk))? {
        Some(set) if set.owner == Owner::Library => {
            library::remove_earlier(&mut Files::new(disk), set.generation, true)?;
        }
        Some(old) => convert(disk, old, options, now)?,
        None => {
            library::refuse_a_lost_set(&mut Files::new(disk))?;
            if !storage::exists(disk)? {
                storage::create(disk)?;
            }
            mark_as_own(disk, 1)?;
        }
    }
    Ok(storage::recover(disk, options.settings(), now)?)
}
