//! Space on the file systems of the segments and the journal, as last sampled by the control thread. Shards must not
//! query it themselves, because the system call may block on the disk.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ringfence_engine::store::Shortage;
use ringfence_engine::types::ShardId;
use rustix::fs::StatVfs;

use super::drives::DriveId;

/// If a write fails for lack of space while this much is free, it has hit a quota, or the space was freed just now.
const AMPLE_BYTES: u64 = 128 << 20;

/// Total and free disk space. All zero until the first sample.
#[derive(Debug, Default)]
pub struct DiskSpace {
    /// With several drives, both are those of the fullest.
    pub(crate) segments: Usage,
    pub(crate) journal: Usage,
    /// Empty on a broker with one directory.
    pub(crate) drives: Vec<Drive>,
}

/// One of several [drives](super::drives).
#[derive(Debug, Default)]
pub(crate) struct Drive {
    pub(crate) path: String,
    pub(crate) id: DriveId,
    pub(crate) usage: Usage,
    /// Why a shard of it could not start, and the next step.
    pub(crate) outage: OnceLock<String>,
}

impl DiskSpace {
    pub(crate) fn of(drives: Vec<Drive>) -> DiskSpace {
        DiskSpace {
            drives,
            ..DiskSpace::default()
        }
    }

    pub(crate) fn drive_count(&self) -> u16 {
        self.drives.len().max(1) as u16
    }

    /// A shard's drive and its number, if there are several.
    pub(crate) fn drive_of(&self, shard: ShardId) -> Option<(u16, &Drive)> {
        let number = shard.0 % self.drive_count();
        Some((number, self.drives.get(usize::from(number))?))
    }

    pub(crate) fn is_offline(&self, shard: ShardId) -> bool {
        self.drive_of(shard)
            .is_some_and(|(_, drive)| drive.outage.get().is_some())
    }

    /// Names a shard's drive before the `problem`, or before its outage if it has one.
    pub(crate) fn on_drive(&self, shard: ShardId, problem: String) -> String {
        match self
            .drive_of(shard)
            .map(|(number, it)| (number, &it.path, it.outage.get()))
        {
            Some((number, path, Some(outage))) => format!("drive {number} ({path}) is offline: {outage}"),
            Some((number, path, None)) => format!("drive {number} ({path}): {problem}"),
            None => problem,
        }
    }

    /// Lets the figures of the whole broker follow its fullest drive, so that alerts on them still fire in time.
    pub(crate) fn follow_fullest(&self) {
        let usages = self.drives.iter().filter_map(|drive| drive.usage.get());
        if let Some((total, free)) =
            usages.min_by_key(|(total, free)| (u128::from(*free) << 32) / u128::from(*total))
        {
            self.segments.set(total, free);
            self.journal.set(total, free);
        }
    }

    /// Sets the total bytes of the segments' file system, and how many of them this process may still use.
    pub fn set(&self, total: u64, free: u64) {
        self.segments.set(total, free);
    }

    /// The total and free bytes of the segments' file system, if known.
    #[must_use]
    pub fn get(&self) -> Option<(u64, u64)> {
        self.segments.get()
    }

    /// Describes the cause of a shortage, as precisely as the file system reports it, and the next step.
    pub(crate) fn explain(&self, shard: ShardId, shortage: Shortage) -> String {
        match (shortage, self.drive_of(shard)) {
            (Shortage::Space | Shortage::JournalSpace, Some((_, drive))) => drive.usage.explain("its disk"),
            (Shortage::Space, None) => self.segments.explain("its disk"),
            (Shortage::JournalSpace, None) => self.journal.explain("its journal's disk"),
            (other, _) => other.to_string(),
        }
    }
}

/// Total and free bytes of one file system.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    total: AtomicU64,
    free: AtomicU64,
    lacks_inodes: AtomicBool,
}

impl Usage {
    /// Records a sample for the file system of the directory `name`. Some file systems report no block or inode counts.
    pub(crate) fn update(&self, name: &str, stat: &StatVfs) {
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        self.set(bytes(stat.f_blocks), bytes(stat.f_bavail));
        let lacks_inodes = stat.f_files > 0 && stat.f_favail == 0;
        let lacked_inodes = self.lacks_inodes.swap(lacks_inodes, Ordering::Relaxed);
        if lacks_inodes && !lacked_inodes {
            tracing::error!(
                directory = name,
                "the file system has no free inodes; delete files or topics"
            );
        }
    }

    fn explain(&self, disk: &str) -> String {
        match self.get() {
            _ if self.lacks_inodes.load(Ordering::Relaxed) => {
                format!("{disk} has no free inodes; delete files or topics")
            }
            Some((_, free)) if free >= AMPLE_BYTES => {
                format!(
                    "{disk} is full or over its quota, with {} MiB reported free; check the quota",
                    free >> 20
                )
            }
            _ => format!("{disk} is full; free space, or delete records or topics"),
        }
    }

    pub(crate) fn set(&self, total: u64, free: u64) {
        self.free.store(free, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> Option<(u64, u64)> {
        let total = self.total.load(Ordering::Relaxed);
        (total > 0).then(|| (total, self.free.load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_inodes_and_quota_are_told_apart() {
        for (free_mib, free_inodes, cause) in [
            (0, 9, "disk is full;"),
            (500, 0, "no free inodes"),
            (500, 9, "over its quota"),
        ] {
            let mut stat = rustix::fs::statvfs(".").unwrap();
            (stat.f_frsize, stat.f_blocks, stat.f_bavail) = (1 << 20, 1_000, free_mib);
            (stat.f_files, stat.f_favail) = (100, free_inodes);
            let space = DiskSpace::default();
            space.segments.update("logs", &stat);
            assert!(
                space.explain(ShardId(0), Shortage::Space).contains(cause),
                "{cause}"
            );
            assert!(
                space
                    .explain(ShardId(0), Shortage::JournalSpace)
                    .starts_with("its journal's disk is full;")
            );
        }
    }
}
