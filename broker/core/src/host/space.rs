//! Space on the file systems of the segments and the journal, as last sampled by the control thread. Shards must not
//! query it themselves, because the system call may block on the disk.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use ringfence_engine::store::Shortage;
use rustix::fs::StatVfs;

use super::drives::DriveId;
use crate::{PartitionId, ShardId};

/// If a write fails for lack of space while this much is free, it has hit a quota, or the space was freed just now.
const AMPLE_BYTES: u64 = 128 << 20;

pub const UNREADABLE: &str = "it returns I/O errors for reads; check the kernel's log, and replace it";

/// Total and free disk space. All zero until the first sample.
#[derive(Debug, Default)]
pub struct DiskSpace {
    /// With several drives, both are those of the fullest.
    pub segments: Usage,
    pub journal: Usage,
    /// Empty on a broker with one directory.
    pub drives: Vec<Drive>,
}

/// One of several [drives](super::drives).
#[derive(Debug, Default)]
pub struct Drive {
    pub path: String,
    pub id: DriveId,
    pub usage: Usage,
    /// The device number of its file system.
    pub device: OnceLock<u64>,
    /// Why a shard of it could not start, and the next step.
    pub outage: OnceLock<String>,
    pub health: DriveHealth,
}

/// What the shards and the control thread have seen of a drive since the start.
#[derive(Debug, Default)]
pub struct DriveHealth {
    /// Those that are fenced or stalled.
    failed_shards: Mutex<BTreeSet<ShardId>>,
    /// Spares the readers the lock.
    has_failed_shard: AtomicBool,
    is_unreadable: AtomicBool,
}

impl DriveHealth {
    fn failed_shards(&self) -> MutexGuard<'_, BTreeSet<ShardId>> {
        self.failed_shards.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_shard_failed(&self, shard: ShardId, has_failed: bool) {
        if has_failed || self.has_failed_shard.load(Ordering::Relaxed) {
            let mut shards = self.failed_shards();
            shards.remove(&shard);
            shards.extend(has_failed.then_some(shard));
            self.has_failed_shard.store(!shards.is_empty(), Ordering::Relaxed);
        }
    }

    /// Returns whether that is a change.
    pub fn set_unreadable(&self, is_unreadable: bool) -> bool {
        self.is_unreadable.swap(is_unreadable, Ordering::Relaxed) != is_unreadable
    }
}

impl Drive {
    /// Whether it is offline or unreadable, or one of its shards is fenced or stalled. Whatever places or reports this
    /// broker's replicas goes by this.
    pub fn has_failed(&self) -> bool {
        self.outage.get().is_some()
            || self.is_unreadable()
            || self.health.has_failed_shard.load(Ordering::Relaxed)
    }

    fn is_unreadable(&self) -> bool {
        self.health.is_unreadable.load(Ordering::Relaxed)
    }
}

impl DiskSpace {
    pub fn of(drives: Vec<Drive>) -> DiskSpace {
        DiskSpace {
            drives,
            ..DiskSpace::default()
        }
    }

    pub fn drive_count(&self) -> u16 {
        self.drives.len().max(1) as u16
    }

    /// A shard's drive and its number, if there are several.
    pub fn drive_of(&self, shard: ShardId) -> Option<(u16, &Drive)> {
        let number = shard.0 % self.drive_count();
        Some((number, self.drives.get(usize::from(number))?))
    }

    /// The last sample of the total and free bytes for a shard's segments.
    pub fn usage_of(&self, shard: ShardId) -> Option<(u64, u64)> {
        self.drive_of(shard)
            .map_or(&self.segments, |(_, drive)| &drive.usage)
            .get()
    }

    pub(crate) fn is_offline(&self, shard: ShardId) -> bool {
        self.drive_of(shard)
            .is_some_and(|(_, drive)| drive.outage.get().is_some())
    }

    pub fn is_unreadable(&self, shard: ShardId) -> bool {
        self.drive_of(shard)
            .is_some_and(|(_, drive)| drive.is_unreadable())
    }

    /// Whether the partition belongs on one of several drives that [has failed](Drive::has_failed).
    pub(crate) fn is_on_failed_drive(&self, at: PartitionId) -> bool {
        self.drive_of(at.shard(self.drive_count()))
            .is_some_and(|(_, drive)| drive.has_failed())
    }

    /// Whether the failure of its drive has reached this shard. Until then it goes on serving.
    pub(crate) fn has_shard_failed(&self, shard: ShardId) -> bool {
        let is_listed = |(_, drive): (u16, &Drive)| drive.health.failed_shards().contains(&shard);
        self.is_offline(shard) || self.is_unreadable(shard) || self.drive_of(shard).is_some_and(is_listed)
    }

    /// The total and free bytes of all working drives. A file system that several share counts once.
    pub(crate) fn capacity(&self) -> Option<(u64, u64)> {
        if self.drives.is_empty() {
            return self.get();
        }
        let mut seen = BTreeSet::new();
        let working = self.drives.iter().filter(|drive| !drive.has_failed());
        let distinct = working.filter(|drive| drive.device.get().is_none_or(|it| seen.insert(*it)));
        let usages = distinct.filter_map(|drive| drive.usage.get());
        usages.reduce(|sum, (total, free)| (sum.0.saturating_add(total), sum.1.saturating_add(free)))
    }

    /// Names a shard's drive before the `problem`, or before its outage if it has one.
    pub fn on_drive(&self, shard: ShardId, problem: String) -> String {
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
    pub fn follow_fullest(&self) {
        let usages = self.drives.iter().filter_map(|drive| drive.usage.get());
        if let Some((total, free)) =
            usages.min_by_key(|(total, free)| (u128::from(*free) << 32) / u128::from(*total))
        {
            self.segments.set(total, free);
            self.journal.set(total, free);
        }
    }

    /// The total and free bytes of the segments' file system, if known.
    #[must_use]
    pub(crate) fn get(&self) -> Option<(u64, u64)> {
        self.segments.get()
    }

    /// Describes the cause of a shortage, as precisely as the file system reports it, and the next step.
    pub fn explain(&self, shard: ShardId, shortage: Shortage) -> String {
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
pub struct Usage {
    total: AtomicU64,
    free: AtomicU64,
    lacks_inodes: AtomicBool,
}

impl Usage {
    /// Records a sample for the file system of the directory `name`. Some file systems report no block or inode counts.
    pub fn update(&self, name: &str, stat: &StatVfs) {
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
            _ => format!(
                "{disk} is full; free space, or delete records or topics, whose space returns after file.delete.delay.ms"
            ),
        }
    }

    pub(crate) fn set(&self, total: u64, free: u64) {
        self.free.store(free, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
    }

    pub fn get(&self) -> Option<(u64, u64)> {
        let total = self.total.load(Ordering::Relaxed);
        (total > 0).then(|| (total, self.free.load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_counts_each_working_file_system_once() {
        let drive = |device: u64| Drive {
            device: device.into(),
            ..Drive::default()
        };
        let space = DiskSpace::of([7, 7, 8].map(drive).into());
        space.drives.iter().for_each(|it| it.usage.set(100, 10));
        assert_eq!(space.capacity(), Some((200, 20)));
        let health = &space.drives[2].health;
        health.set_shard_failed(ShardId(5), true);
        health.set_shard_failed(ShardId(2), false);
        assert_eq!(space.capacity(), Some((100, 10)));
        assert_eq!(
            [2, 5].map(|it| space.has_shard_failed(ShardId(it))),
            [false, true]
        );
        health.set_shard_failed(ShardId(5), false);
        assert_eq!(space.capacity(), Some((200, 20)));
    }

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
