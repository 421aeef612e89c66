//! Several file systems below one simulated data directory, each on a device with its own cache.

use std::collections::BTreeSet;

use crate::canary::Canary;
use crate::io::DiskOp;
use crate::io::file_systems::{Device, FileSystems, directory_used_by, parent};
use crate::names::{self, JOURNAL, LOGS};

/// The device of the data directory itself.
pub(super) const ROOT: Device = Device(0);

/// Where directories are mounted, and which of them the running process has used.
#[derive(Debug, Clone, Default)]
pub(super) struct Mounts {
    is_spread: bool,
    in_use: FileSystems<Device>,
}

impl Mounts {
    pub(super) fn spread(&mut self) {
        self.is_spread = true;
    }

    /// The device of the directory at `path`.
    pub(super) fn device_of(&self, path: &str) -> Device {
        let mut parts = path.split('/').filter(|_| self.is_spread);
        match (parts.next(), parts.next()) {
            (Some(JOURNAL), _) => Device(1),
            (Some(LOGS), None) => Device(2),
            (Some(LOGS), Some(name)) => {
                let partition = names::deleted_from(name).unwrap_or(name);
                Device(2 + u64::from(crc32fast::hash(partition.as_bytes()) % 3))
            }
            _ => ROOT,
        }
    }

    /// Registers the file system that `op` uses, as the real driver does.
    pub(super) fn observe(&mut self, op: &DiskOp) {
        if let Some(device) = directory_used_by(op).map(|path| self.device_of(path)) {
            self.in_use.add_directory(device, device);
        }
        if let DiskOp::Open { path, how, .. } = op
            && how.write
        {
            let device = self.device_of(parent(path));
            self.in_use.add_file(device, device);
        }
    }

    pub(super) fn process_ended(&mut self) {
        self.in_use = FileSystems::default();
    }

    /// The file systems that [`DiskOp::SyncAll`] syncs.
    pub(super) fn to_sync(&self) -> BTreeSet<Device> {
        if Canary::SyncOneFileSystem.is_on() {
            return BTreeSet::from([ROOT]);
        }
        self.in_use.to_sync().copied().chain([ROOT]).collect()
    }

    /// The devices whose cache [`DiskOp::SyncAll`] flushes after syncing.
    pub(super) fn to_flush(&self) -> BTreeSet<Device> {
        if Canary::FlushOneDevice.is_on() {
            return BTreeSet::new();
        }
        self.in_use.to_flush().copied().collect()
    }
}
