//! Moves the journal to `log.journal.dir` and makes `journal` a link to it, so that tools need only the data directory.
//!
//! Order: link `journal.moving` to the target; copy and sync; exchange the two names atomically; delete `journal.moving`.
//! At any crash `journal` is complete, and `journal.moving` is an unfinished copy or the obsolete original.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::symlink;
use std::path::Path;

use ringfence_engine::io::uring::now;
use ringfence_engine::names::JOURNAL;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::journals::{files_of, holds_journal, numbered, read_set, total};
use super::ownership::unmark;
use super::{LayoutError, Ownership, failed, is_same, part, remove_file, space, sync_dir};
use crate::datadir::{exists, if_present, is_dir, make_dirs};

pub(super) const MOVING: &str = "journal.moving";
const COPY_BUFFER: usize = 1 << 20;

/// Links to a journal that the operator has moved to `target`, or whose disk is mounted there now.
pub(super) fn adopt(data: &Path, target: &Path, ownership: &Ownership) -> Result<(), LayoutError> {
    let journal = data.join(JOURNAL);
    if exists(&journal)? || read_set(data)?.is_none() || !holds_journal(target)? {
        return Ok(());
    }
    ownership.refuse_foreign(target, JOURNAL)?;
    remove_file(&journal)?;
    link(data, JOURNAL, target)
}

/// Moves the journal unless it is at `target`. Returns whether it moved.
pub(super) fn move_journal(
    data: &Path,
    target: &Path,
    ownership: &mut Ownership,
) -> Result<bool, LayoutError> {
    let (journal, moving) = (data.join(JOURNAL), data.join(MOVING));
    let generation = read_set(data)?.map(|set| set.generation.to_string());
    make_dirs(target)?;
    // Recovery reports a journal without its set.
    if is_same(&journal, target)? || (generation.is_none() && holds_journal(&journal)?) {
        return Ok(false);
    }
    let is_new = generation.is_none();
    let files = generation.map_or(Ok(Vec::new()), |name| files_of(&journal.join(name)))?;
    let bytes = total(&files, fs::Metadata::len);
    ownership.lock(target)?;
    ownership
        .refuse_foreign(target, JOURNAL)
        .map_err(|error| match error {
            LayoutError::OtherOwner { path } if is_new => LayoutError::OrphanedJournal { path },
            other => other,
        })?;
    check_target(data, target, bytes)?;
    tracing::info!(to = %target.display(), bytes, "moving the journal");
    link(data, MOVING, target)?;
    ownership.mark(target)?;
    for file in &files {
        copy(
            file,
            &target.join(file.strip_prefix(&journal).expect("it was found there")),
        )?;
    }
    let how = if exists(&journal)? { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
    renameat_with(CWD, &moving, CWD, &journal, how)
        .map_err(io::Error::from)
        .map_err(failed("cannot replace", &journal))?;
    sync_dir(data)?;
    clean_up(data, ownership)?;
    Ok(true)
}

fn check_target(data: &Path, target: &Path, bytes: u64) -> Result<(), LayoutError> {
    let journal = data.join(JOURNAL);
    let path = target.canonicalize().map_err(failed("cannot resolve", target))?;
    let is_external = part(data, JOURNAL.to_owned())?.is_some_and(|part| part.is_external);
    let reason = if path == data || path.starts_with(&journal) || path.starts_with(data.join(MOVING)) {
        "it is the data directory or inside the journal; name another --journal-dir".to_owned()
    } else if is_external && !journal.is_symlink() {
        format!(
            "{} is a mount point; mount its disk at the new place instead, and remove the empty directory",
            journal.display()
        )
    } else if holds_journal(target)? {
        "it already holds a journal; name another --journal-dir, or empty it if no broker needs that journal"
            .to_owned()
    } else if let Some((_, free)) = space(target).filter(|(_, free)| *free < bytes) {
        format!(
            "it needs {bytes} bytes and {free} are free; free space, or first restart with fewer --journal-bytes"
        )
    } else {
        return Ok(());
    };
    Err(LayoutError::CannotMove { path, reason })
}

fn link(data: &Path, name: &str, target: &Path) -> Result<(), LayoutError> {
    let path = data.join(name);
    target
        .canonicalize()
        .and_then(|target| symlink(target, &path))
        .map_err(failed("cannot make the link", &path))?;
    sync_dir(data)
}

/// Writes every block. A reflink or a sparse copy would make the journal's overwrites allocate, and fail on a full disk.
fn copy(from: &Path, to: &Path) -> Result<(), LayoutError> {
    let dir = to.parent().expect("a journal file is in a shard's directory");
    make_dirs(dir)?;
    let source = File::open(from).map_err(failed("cannot read", from))?;
    let write = || {
        let mut copy = File::create_new(to)?;
        copy.set_permissions(source.metadata()?.permissions())?;
        let mut source = BufReader::with_capacity(COPY_BUFFER, &source);
        while !source.fill_buf()?.is_empty() {
            copy.write_all(source.buffer())?;
            source.consume(source.buffer().len());
        }
        copy.sync_all()
    };
    write().map_err(failed("cannot copy the journal to", to))?;
    sync_dir(dir)
}

/// Deletes what a move leaves behind, whether it finished or not.
pub(super) fn clean_up(data: &Path, ownership: &Ownership) -> Result<(), LayoutError> {
    let (journal, moving) = (data.join(JOURNAL), data.join(MOVING));
    if if_present(&moving, moving.symlink_metadata())?.is_none() {
        return Ok(());
    }
    // A killed process may have exchanged the names without syncing them.
    sync_dir(data)?;
    if is_dir(&moving)? && !is_same(&moving, &journal)? && ownership.refuse_foreign(&moving, JOURNAL).is_ok()
    {
        if let Some(set) = read_set(data)?
            && exists(&journal)?
        {
            for generation in 1..=set.generation + 1 {
                remove_generation(&moving.join(generation.to_string()))?;
            }
        }
        unmark(&moving)?;
        sync_dir(&moving)?;
    }
    if moving.is_symlink() {
        remove_file(&moving)?;
    } else if fs::remove_dir(&moving).is_err() {
        let kept = data.join(format!("{JOURNAL}.kept-{}", now().wall_ms));
        fs::rename(&moving, &kept).map_err(failed("cannot rename", &moving))?;
        tracing::warn!(path = %kept.display(), "other files that were in the journal's directory are kept here");
    }
    sync_dir(data)
}

fn remove_generation(generation: &Path) -> Result<(), LayoutError> {
    files_of(generation)?
        .iter()
        .try_for_each(|file| remove_file(file))?;
    for dir in numbered(generation)?.into_iter().chain([generation.to_owned()]) {
        // Stays if it holds other files, or is a link or a mount point.
        let _ = fs::remove_dir(dir);
    }
    Ok(())
}
