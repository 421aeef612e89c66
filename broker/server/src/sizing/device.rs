//! What sysfs says about the block device below a directory.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxFlags, major, minor, statx};

use crate::datadir::layout;

/// A device's directory below `/sys/devices`, or that of a btrfs, which may span several.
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
        .or_else(|| {
            let mount = statx(CWD, dir, AtFlags::empty(), StatxFlags::MNT_ID)
                .ok()?
                .stx_mnt_id;
            let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
            BlockDevice::of_btrfs(Path::new("/sys/fs/btrfs"), &mounts, mount)
        })
    }

    /// The files of a btrfs have a device number of their own, so it is found by the device that its mount names.
    fn of_btrfs(all: &Path, mountinfo: &str, mount: u64) -> Option<BlockDevice> {
        let line = mountinfo
            .lines()
            .find(|it| it.starts_with(&format!("{mount} ")))?;
        let source = Path::new(line.split_once(" - btrfs ")?.1.split(' ').next()?);
        // A container may lack the device's node.
        let source = source.canonicalize().unwrap_or_else(|_| source.to_owned());
        let name = source.file_name()?;
        let is_source = |device: PathBuf| {
            let mapped = fs::read_to_string(device.join("dm/name"));
            device.ends_with(name) || mapped.is_ok_and(|it| name == it.trim())
        };
        entries(all)
            .find(|it| entries(&it.join("devices")).any(is_source))
            .map(BlockDevice)
    }

    fn at(link: &Path) -> Option<BlockDevice> {
        let mut dir = link.canonicalize().ok()?;
        if dir.join("partition").exists() {
            dir.pop();
        }
        Some(BlockDevice(dir))
    }

    fn members(&self) -> impl Iterator<Item = BlockDevice> {
        let named = ["slaves", "multipath", "devices"]
            .into_iter()
            .flat_map(|name| entries(&self.0.join(name)));
        named
            .chain(self.unnamed_paths())
            .filter_map(|it| BlockDevice::at(&it))
    }

    /// On older kernels, a multipath namespace names no paths, but lies beside links to its controllers.
    fn controllers(&self) -> impl Iterator<Item = PathBuf> {
        let subsystem = self.0.parent().filter(|dir| dir.join("subsysnqn").exists());
        subsystem.into_iter().flat_map(entries)
    }

    /// The path of `nvme0n2` through controller 1 is `nvme0c1n2`.
    fn unnamed_paths(&self) -> impl Iterator<Item = PathBuf> {
        let namespace = |dir: &Path| {
            Some(
                dir.file_name()?
                    .to_str()?
                    .strip_prefix("nvme")?
                    .split_once('n')?
                    .1
                    .to_owned(),
            )
        };
        let own = namespace(&self.0);
        let devices = self.controllers().flat_map(|it| entries(&it));
        devices.filter(move |it| own.is_some() && namespace(it) == own)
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
        self.controllers()
            .filter_map(|it| read(&it))
            .chain(self.members().flat_map(|it| it.numa_nodes()))
            .collect()
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|it| it.path())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn add_queue(device: &Path, requests: &str) {
        fs::create_dir_all(device.join("queue")).unwrap();
        for (name, value) in [
            ("nr_requests", requests),
            ("max_sectors_kb", "128"),
            ("max_segments", "64"),
        ] {
            fs::write(device.join("queue").join(name), value).unwrap();
        }
    }

    #[test]
    fn a_multipath_namespace_has_the_queue_of_its_narrowest_path() {
        let sys = tempfile::tempdir().unwrap();
        for (device, requests) in [
            ("subsys/nvme0n1", "128"),
            ("pci/nvme0/nvme0c0n1", "1023"),
            ("pci/nvme1/nvme0c1n1", "62"),
            ("pci/nvme1/nvme0c1n11", "2"),
        ] {
            add_queue(&sys.path().join(device), requests);
        }
        let subsystem = sys.path().join("subsys");
        fs::write(subsystem.join("subsysnqn"), "").unwrap();
        for controller in ["nvme0", "nvme1"] {
            symlink(
                sys.path().join("pci").join(controller),
                subsystem.join(controller),
            )
            .unwrap();
        }
        let namespace = BlockDevice::at(&subsystem.join("nvme0n1")).unwrap();
        assert_eq!(namespace.queue(), Some((62, 128 << 10)));
    }

    #[test]
    fn a_btrfs_has_the_queue_of_its_narrowest_device() {
        let sys = tempfile::tempdir().unwrap();
        for (device, requests) in [("one", "64"), ("two", "32"), ("dm-7", "16")] {
            add_queue(&sys.path().join(device), requests);
        }
        for (file, text) in [("two/two1/partition", "1\n"), ("dm-7/dm/name", "vg-logs\n")] {
            fs::create_dir_all(sys.path().join(file).parent().unwrap()).unwrap();
            fs::write(sys.path().join(file), text).unwrap();
        }
        let all = sys.path().join("btrfs");
        for (id, device) in [("a", "one"), ("a", "two/two1"), ("b", "dm-7")] {
            let (links, device) = (all.join(id).join("devices"), sys.path().join(device));
            fs::create_dir_all(&links).unwrap();
            symlink(&device, links.join(device.file_name().unwrap())).unwrap();
        }
        let mounts = "31 1 0:40 /sub /a rw shared:1 - btrfs /dev/one rw\n\
            3 1 0:41 / /b rw - btrfs /dev/mapper/vg-logs rw\n\
            4 1 0:42 / /c rw - tmpfs one rw\n";
        let depth = |mount| Some(BlockDevice::of_btrfs(&all, mounts, mount)?.queue()?.0);
        assert_eq!([31, 3, 4].map(depth), [Some(32), Some(16), None]);
    }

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
