//! What sysfs says about the block device below a directory.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{major, minor};

use crate::datadir::layout;

/// A device's directory below `/sys/devices`.
#[derive(Debug)]
pub(crate) struct BlockDevice(PathBuf);

impl BlockDevice {
    pub(crate) fn of(dir: &Path) -> Option<BlockDevice> {
        let device = layout::device(dir)?;
        BlockDevice::at(Path::new(&format!(
            "/sys/dev/block/{}:{}",
            major(device),
            minor(device)
        )))
    }

    fn at(link: &Path) -> Option<BlockDevice> {
        let mut dir = link.canonicalize().ok()?;
        if dir.join("partition").exists() {
            dir.pop();
        }
        Some(BlockDevice(dir))
    }

    fn members(&self) -> impl Iterator<Item = BlockDevice> {
        let entries = ["slaves", "multipath"]
            .into_iter()
            .flat_map(|name| fs::read_dir(self.0.join(name)))
            .flatten()
            .flatten();
        entries.filter_map(|entry| BlockDevice::at(&entry.path()))
    }

    /// The drives that share its writes: the members of a software RAID 0, also below other layers.
    pub(crate) fn stripe_width(&self) -> u64 {
        let widths = self.members().map(|member| member.stripe_width());
        match fs::read_to_string(self.0.join("md/level")) {
            Ok(level) if level.trim() == "raid0" => widths.sum::<u64>().max(1),
            _ => widths.min().unwrap_or(1),
        }
    }

    /// The requests that it queues and the bytes that surely fit into one, or the least of the devices behind it.
    pub(crate) fn queue(&self) -> Option<(u64, u64)> {
        let read = |name| {
            fs::read_to_string(self.0.join("queue").join(name))
                .ok()?
                .trim()
                .parse::<u64>()
                .ok()
        };
        // In the worst case, each page of a buffer is a segment.
        let own = || {
            Some((
                read("nr_requests")?,
                (read("max_sectors_kb")? << 10).min(read("max_segments")? << 12),
            ))
        };
        let members = self.members().filter_map(|member| member.queue());
        members.reduce(|a, b| (a.0.min(b.0), a.1.min(b.1))).or_else(own)
    }

    /// Its own, or those of the devices behind it.
    pub(crate) fn numa_nodes(&self) -> BTreeSet<u32> {
        let read = |dir: &Path| {
            fs::read_to_string(dir.join("numa_node"))
                .ok()?
                .trim()
                .parse::<u32>()
                .ok()
        };
        if let Some(own) = self.0.ancestors().find_map(read) {
            return [own].into();
        }
        // On older kernels, a multipath namespace names no paths, but lies beside links to its controllers.
        let subsystem = self.0.parent().filter(|dir| dir.join("subsysnqn").exists());
        let controllers = subsystem.into_iter().flat_map(fs::read_dir).flatten().flatten();
        controllers
            .filter_map(|it| read(&it.path()))
            .chain(self.members().flat_map(|it| it.numa_nodes()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_numa_node_is_found_behind_volumes_arrays_and_multipath() {
        let sys = tempfile::tempdir().unwrap();
        for file in [
            "dm-0/slaves/md0/slaves/nvme0n1/multipath/nvme0c0n1/numa_node",
            "subsys/nvme1/numa_node",
            "subsys/nvme1n1/size",
            "subsys/subsysnqn",
        ] {
            let path = sys.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "1\n").unwrap();
        }
        for device in ["dm-0", "subsys/nvme1n1"] {
            assert_eq!(
                BlockDevice::at(&sys.path().join(device)).unwrap().numa_nodes(),
                [1].into()
            );
        }
    }

    #[test]
    fn only_a_raid_0_widens_the_stripe() {
        let sys = tempfile::tempdir().unwrap();
        let array = sys.path().join("dm-0/slaves/md0");
        for dir in ["md", "slaves/nvme0n1", "slaves/nvme1n1", "slaves/nvme2n1"] {
            fs::create_dir_all(array.join(dir)).unwrap();
        }
        for (level, width) in [("raid0\n", 3), ("raid1\n", 1)] {
            fs::write(array.join("md/level"), level).unwrap();
            assert_eq!(
                BlockDevice::at(&sys.path().join("dm-0")).unwrap().stripe_width(),
                width
            );
        }
    }
}
