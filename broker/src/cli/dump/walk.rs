//! Finds the files below a directory. Links under Ringfence's own names are followed; other people's directories are skipped.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use ringfence_engine::maintenance::removal::DELETE_SUFFIX;
use ringfence_engine::names::{self, SegmentName};

use super::Kind;
use ringfence_server::datadir;
use ringfence_server::datadir::layout::{self, MARKER};

/// The files that a path stands for, sorted. One that is named by itself is read even if it is superseded.
pub(super) fn collect(path: &Path) -> io::Result<Vec<(PathBuf, Kind)>> {
    if !fs::metadata(path)?.is_dir() {
        return Ok(Vec::from_iter(Kind::of(path).map(|kind| (path.to_owned(), kind))));
    }
    let mut walk = Walk::default();
    walk.enter(path, false)?;
    walk.found.sort_by(|a, b| a.0.cmp(&b.0));
    walk.found
        .chunk_by_mut(|a, b| a.0.parent() == b.0.parent())
        .for_each(mark_leftovers);
    Ok(walk.found)
}

/// Marks the files of deleted partitions, unless `named` is their directory or one of them. Any of their neighbours may be gone.
pub(super) fn mark_deleted(named: &Path, files: &mut [(PathBuf, Kind)]) {
    for (path, kind) in files {
        let dir = path.strip_prefix(named).ok().and_then(Path::parent);
        let name = dir.and_then(Path::file_name).and_then(|name| name.to_str());
        if name.is_some_and(|name| name.ends_with(DELETE_SUFFIX) && names::is_directory(name)) {
            *kind = Kind::Deleted;
        }
    }
}

/// Marks the files of one directory that are not part of its log.
fn mark_leftovers(files: &mut [(PathBuf, Kind)]) {
    let named = |path: &Path, extension| SegmentName::parse(path.file_name()?.to_str()?, extension);
    let segments = files.iter().filter_map(|(path, _)| named(path, "log"));
    let cleaned: Vec<SegmentName> = segments.filter(|name| name.generation() > 0).collect();
    for (path, kind) in files {
        if let Kind::Diverged { is_named } = kind {
            *is_named = false;
        }
        let Some(name) = named(path, "log").or_else(|| named(path, "index")) else {
            continue;
        };
        if cleaned.iter().any(|newer| newer.supersedes(name)) {
            *kind = Kind::Superseded;
        } else if name.generation() > 0 && !cleaned.contains(&name) {
            *kind = Kind::Unfinished;
        }
    }
}

#[derive(Default)]
struct Walk {
    found: Vec<(PathBuf, Kind)>,
    visited: HashSet<PathBuf>,
}

impl Walk {
    /// Outside a data directory every subdirectory is searched. With `is_inside`, only those with Ringfence's names
    /// are.
    fn enter(&mut self, dir: &Path, is_inside: bool) -> io::Result<()> {
        if !self.visited.insert(dir.canonicalize()?) {
            return Ok(());
        }
        let is_data_dir = ["node.meta", datadir::drives::LABEL]
            .iter()
            .any(|name| dir.join(name).exists());
        if is_data_dir {
            layout::inspect(dir).map_err(io::Error::other)?;
        }
        let is_inside = is_inside
            || is_data_dir
            || ["partition.meta", MARKER]
                .iter()
                .any(|name| dir.join(name).exists());
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", dir.display()));
        for entry in fs::read_dir(dir).map_err(named)? {
            let path = entry?.path();
            let is_ours = path
                .file_name()
                .and_then(|name| name.to_str())
                .is_some_and(names::is_directory);
            let is_dir = match datadir::is_dir(&path) {
                Err(error) if is_ours && Kind::of(&path).is_none() => return Err(io::Error::other(error)),
                found => found.unwrap_or(false),
            };
            if !is_dir {
                self.found.extend(Kind::of(&path).map(|kind| (path, kind)));
            } else if is_searched(&path, is_inside) {
                match self.enter(&path, is_inside) {
                    // A running broker has deleted it meanwhile.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    result => result?,
                }
            }
        }
        Ok(())
    }
}

fn is_searched(dir: &Path, is_inside: bool) -> bool {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let is_system = [".snapshot", ".snapshots", ".zfs", "lost+found"].contains(&&*name);
    names::is_directory(&name) || !(is_inside || is_system || dir.is_symlink())
}
