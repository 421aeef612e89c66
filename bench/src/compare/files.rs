//! The data directories of running brokers, whose files may vanish at any time.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use ringfence_engine::types::TopicId;
use rustix::fs::{Advice, fadvise, statvfs, syncfs};

use crate::kafka_load::admin::Topic;

fn any(dir: &Path, visit: &mut impl FnMut(PathBuf) -> bool) -> bool {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| {
        visit(entry.path()) || entry.file_type().is_ok_and(|kind| kind.is_dir()) && any(&entry.path(), visit)
    })
}

/// Kafka names a partition's directory by topic name, Ringfence by topic id.
pub(super) fn has_topic(dir: &Path, topic: &Topic) -> bool {
    let names = [topic.name.clone(), TopicId(topic.id).to_string()];
    any(dir, &mut |path| {
        names.iter().any(|name| path.to_string_lossy().contains(name))
    })
}

pub(super) fn sync(dir: &Path) -> io::Result<()> {
    Ok(syncfs(File::open(dir)?)?)
}

/// Drops all files from the page cache; this needs no privileges.
pub(super) fn evict(dir: &Path) -> io::Result<()> {
    sync(dir)?;
    let mut result = Ok(());
    any(dir, &mut |path| {
        result = File::open(path).map_or(Ok(()), |file| fadvise(file, 0, None, Advice::DontNeed));
        result.is_err()
    });
    Ok(result?)
}

pub(super) fn free_bytes(dir: &Path) -> io::Result<u64> {
    let volume = statvfs(dir)?;
    Ok(volume.f_bavail * volume.f_frsize)
}
