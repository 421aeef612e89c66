//! Refuses a partition's directory that an operator has filled with another partition's files.
//!
//! The engine would serve those of them that fit its offsets, and delete the others as leftovers.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use ringfence_engine::formats::meta::PartitionMeta;
use ringfence_engine::recovery::JOURNAL_SET;
use ringfence_engine::types::PartitionId;

use super::{LayoutError, Part};

/// Damage and unreadable files are left for the engine to report.
pub(super) fn refuse_misplaced(data: &Path, parts: &[Part]) -> Result<(), LayoutError> {
    let Ok(last_start) = data.join(JOURNAL_SET).metadata().and_then(|it| it.modified()) else {
        return Ok(());
    };
    for path in parts.iter().map(|part| data.join(&part.path)) {
        let expected = path
            .file_name()
            .and_then(|it| PartitionId::parse_dir_name(it.to_str()?));
        let is_new = || {
            [fs::metadata(&path), fs::symlink_metadata(&path)]
                .iter()
                .flatten()
                .any(|it| was_put_there(it, last_start))
        };
        let Some(expected) = expected.filter(|_| is_new()) else {
            continue;
        };
        let meta = fs::read(path.join("partition.meta")).ok();
        if let Some(found) = meta.and_then(|it| PartitionMeta::decode(&it).ok())
            && found.partition != expected
        {
            return Err(LayoutError::Misplaced {
                path,
                found: found.partition,
            });
        }
    }
    Ok(())
}

/// Whether a directory was created, moved or copied over since `since`. A restart thus reads no file of an ordinary partition.
fn was_put_there(dir: &Metadata, since: SystemTime) -> bool {
    // A new entry sets both times, but a rename and `cp -a` do not.
    let is_touched = (dir.ctime(), dir.ctime_nsec()) != (dir.mtime(), dir.mtime_nsec());
    let since_s = since
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |it| it.as_secs());
    (is_touched && dir.ctime() >= since_s.cast_signed()) || dir.created().is_ok_and(|born| born >= since)
}
