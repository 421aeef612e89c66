//! What sysfs says about the block device below a directory.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{major, minor};

use crate::server::datadir::layout;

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
        let entries = fs::read_dir(self.0.join("slaves"))
            .into_iter()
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

    pub(crate) fn is_near(&self, core: usize) -> bool {
        let node = self
            .0
            .ancestors()
            .find_map(|dir| fs::read_to_string(dir.join("numa_node")).ok());
        node.is_some_and(|node| {
            Path::new(&format!("/sys/devices/system/cpu/cpu{core}/node{}", node.trim())).exists()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
