//! The block devices below a mount: partitions, device-mapper and md layers, and NVMe multipath paths.

use std::path::{Path, PathBuf};

use super::host::Host;
use super::mounts::Mount;

/// A whole block device, never a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Device {
    pub(super) name: String,
    /// Its directory below `/sys/devices`.
    pub(super) dir: PathBuf,
    /// Whether it is at the bottom of its stack, where requests are queued.
    pub(super) is_drive: bool,
}

impl Device {
    /// One of its attributes, by the short path that an operator knows.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        Path::new("/sys/block").join(&self.name).join(name)
    }
}

/// Adds the device of `mount` and all below it to `found`, each once. False if there is none.
pub(super) fn collect(host: &Host, mount: &Mount, found: &mut Vec<Device>) -> bool {
    // btrfs reports an anonymous device number; its source names a real device.
    let by_source = || {
        let node = host.resolve(Some(&mount.source).filter(|source| source.starts_with("/dev/"))?)?;
        host.resolve(Path::new("/sys/class/block").join(node.file_name()?))
    };
    let top = host
        .resolve(format!("/sys/dev/block/{}", mount.device))
        .or_else(by_source);
    top.map(|dir| descend(host, dir, found)).is_some()
}

fn descend(host: &Host, mut dir: PathBuf, found: &mut Vec<Device>) {
    if host.exists(dir.join("partition")) {
        dir.pop();
    }
    if found.iter().any(|device| device.dir == dir) {
        return;
    }
    let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let slaves = dir.join("slaves");
    let mut lower: Vec<_> = host
        .list(&slaves)
        .iter()
        .filter_map(|slave| host.resolve(slaves.join(slave)))
        .collect();
    lower.extend(nvme_paths(host, &dir, &name).unwrap_or_default());
    found.push(Device {
        name,
        dir,
        is_drive: lower.is_empty(),
    });
    for dir in lower {
        descend(host, dir, found);
    }
}

/// The multipath head `nvme0n1` lies in its subsystem, beside a link to each controller `nvmeC`, which holds `nvme0cCn1`.
fn nvme_paths(host: &Host, head: &Path, name: &str) -> Option<Vec<PathBuf>> {
    let subsystem = head
        .parent()
        .filter(|dir| dir.starts_with("/sys/devices/virtual/nvme-subsystem"))?;
    let (instance, namespace) = name.strip_prefix("nvme")?.split_once('n')?;
    let path = |controller: &String| {
        let number = controller.strip_prefix("nvme")?;
        host.resolve(
            subsystem
                .join(controller)
                .join(format!("nvme{instance}c{number}n{namespace}")),
        )
    };
    Some(host.list(subsystem).iter().filter_map(path).collect())
}
