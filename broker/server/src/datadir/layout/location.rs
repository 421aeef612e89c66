//! Keeps a copy of a data directory from using what its links still share with the original.
//!
//! `cp -a` keeps symbolic links, and `cp -al` makes hard ones. So every start notes the data directory's path in it, and in each of
//! its linked or mounted parts. A directory that finds another path there was copied or moved. Only a copy's original still exists.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use ringfence_engine::names;
use ringfence_engine::recovery::JOURNAL_SET;

use super::{LayoutError, Part, is_same, names_in};
use crate::datadir::{METADATA, NODE_META, is_dir, read_if_present, replace};

pub(crate) const LOCATION: &str = "ringfence.location";

/// The path of the data directory that last used `dir`.
pub(crate) fn read(dir: &Path) -> Result<Option<PathBuf>, LayoutError> {
    Ok(read_if_present(&dir.join(LOCATION))?.map(|bytes| OsString::from_vec(bytes).into()))
}

/// Notes that `data` uses `dir`. Not fatal, because a broker must start on a full disk.
pub(crate) fn note(dir: &Path, data: &Path) {
    if read(dir).is_ok_and(|noted| noted.as_deref() == Some(data)) {
        return;
    }
    if let Err(error) = replace(dir, LOCATION, data.as_os_str().as_encoded_bytes()) {
        tracing::warn!(%error, "cannot note where the data directory is, so a copy of it may not be recognized");
    }
}

/// The data directory that last used `dir`, if that still exists and is not `data`.
fn other_user(dir: &Path, data: &Path) -> Result<Option<PathBuf>, LayoutError> {
    let Some(other) = read(dir)?.filter(|it| it != data && it.is_absolute()) else {
        return Ok(None);
    };
    match is_dir(&other) {
        Ok(exists) => Ok((exists && !is_same(&other, data)?).then_some(other)),
        Err(source) => Err(LayoutError::OwnerUnknown {
            file: dir.join(LOCATION),
            source,
        }),
    }
}

fn refuse_same(owner: &Path, name: &str, path: &Path) -> Result<(), LayoutError> {
    if is_same(&owner.join(name), path)? {
        Err(LayoutError::Shared {
            path: path.to_owned(),
            owner: owner.to_owned(),
        })
    } else {
        Ok(())
    }
}

/// Refuses `dir` as the part `name` of `data`, if it still is that part of another data directory.
pub(super) fn refuse_taken(dir: &Path, name: &str, data: &Path) -> Result<(), LayoutError> {
    other_user(dir, data)?.map_or(Ok(()), |owner| refuse_same(&owner, name, dir))
}

/// Refuses a copy that shares one of its `parts`, or a file, with its original. Only a copy's first start looks at the files.
pub(super) fn refuse_shared(data: &Path, parts: &[Part]) -> Result<(), LayoutError> {
    let Some(original) = other_user(data, data)? else {
        return Ok(());
    };
    let refuse = |name: &str| refuse_same(&original, name, &data.join(name));
    [NODE_META, METADATA, JOURNAL_SET]
        .into_iter()
        .try_for_each(refuse)?;
    for Part { path, .. } in parts {
        refuse(path)?;
        let is_written = |name: &str| names::is_shard_file(name) || names::is_partition_file(name);
        for file in names_in(&data.join(path), is_written)? {
            refuse(&format!("{path}/{file}"))?;
        }
    }
    Ok(())
}

/// Whether a file is younger than its contents, as after `cp -a`.
pub(super) fn is_copy(file: &Path) -> bool {
    let times = fs::metadata(file).and_then(|it| Ok((it.created()?, it.modified()?)));
    times.is_ok_and(|(born, written)| born > written)
}
