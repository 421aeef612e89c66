//! Read-only access to sysfs and procfs below a root directory, and the CPU lists that they hold.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Numbers of CPUs or of NUMA nodes.
pub(super) type Ids = BTreeSet<u32>;

/// Above the kernel's largest `NR_CPUS`; bounds what a garbled list can allocate.
const MAX_ID: u32 = 1 << 16;

/// A host as one process sees it. All paths are absolute on that host.
#[derive(Debug)]
pub(super) struct Host {
    root: PathBuf,
    process: PathBuf,
}

impl Host {
    /// `root` must be canonical. Without a `pid`, limits are those of this process.
    pub(super) fn new(root: &Path, pid: Option<u32>) -> Host {
        Host {
            root: root.to_owned(),
            process: Path::new("/proc").join(pid.map_or("self".to_owned(), |pid| pid.to_string())),
        }
    }

    fn locate(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }

    /// The trimmed text of a file; `None` if it is missing or unreadable.
    pub(super) fn read(&self, path: impl AsRef<Path>) -> Option<String> {
        let bytes = fs::read(self.locate(path)).ok()?;
        Some(String::from_utf8_lossy(&bytes).trim().to_owned())
    }

    pub(super) fn read_ids(&self, path: impl AsRef<Path>) -> Option<Ids> {
        parse_ids(&self.read(path)?)
    }

    /// The sorted names in a directory; none if it is missing or unreadable.
    pub(super) fn list(&self, dir: impl AsRef<Path>) -> Vec<String> {
        let entries = fs::read_dir(self.locate(dir)).into_iter().flatten().flatten();
        let mut names: Vec<_> = entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .collect();
        names.sort();
        names
    }

    /// `path` without symbolic links, if it exists.
    pub(super) fn resolve(&self, path: impl AsRef<Path>) -> Option<PathBuf> {
        let real = self.locate(path).canonicalize().ok()?;
        Some(Path::new("/").join(real.strip_prefix(&self.root).ok()?))
    }

    pub(super) fn exists(&self, path: impl AsRef<Path>) -> bool {
        self.locate(path).exists()
    }

    /// Whether root may change a setting: the kernel gives fixed ones no write permission.
    pub(super) fn is_settable(&self, path: impl AsRef<Path>) -> bool {
        let metadata = self.locate(path).metadata();
        metadata.is_ok_and(|metadata| !metadata.permissions().readonly())
    }

    /// A file in the `/proc` directory of the process.
    pub(super) fn process_file(&self, name: &str) -> PathBuf {
        self.process.join(name)
    }

    /// The CPUs that the process may run on. Its mask may also name CPUs that are offline.
    pub(super) fn allowed_cpus(&self) -> Option<Ids> {
        let status = self.read(self.process_file("status"))?;
        let allowed = parse_ids(
            status
                .lines()
                .find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?,
        )?;
        Some(match self.read_ids("/sys/devices/system/cpu/online") {
            Some(online) => &allowed & &online,
            None => allowed,
        })
    }

    /// Bytes of RAM.
    pub(super) fn memory(&self) -> Option<u64> {
        let info = self.read("/proc/meminfo")?;
        let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        Some(total.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
    }

    pub(super) fn node_cpus(&self, node: u32) -> Option<Ids> {
        self.read_ids(format!("/sys/devices/system/node/node{node}/cpulist"))
    }

    /// The NUMA node of a device or of its nearest parent that has one. The kernel writes -1 for none.
    pub(super) fn node_of(&self, device: &Path) -> Option<u32> {
        device
            .ancestors()
            .find_map(|dir| self.read(dir.join("numa_node"))?.parse().ok())
    }
}

/// Parses the kernel's list format, such as `0-3,8`.
pub(super) fn parse_ids(list: &str) -> Option<Ids> {
    let mut ids = Ids::new();
    for range in list.split(',').map(str::trim) {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last): (u32, u32) = (first.parse().ok()?, last.parse().ok()?);
        if first > last || last > MAX_ID {
            return None;
        }
        ids.extend(first..=last);
    }
    Some(ids)
}

pub(super) fn format_ids(ids: &Ids) -> String {
    let ids: Vec<u32> = ids.iter().copied().collect();
    let ranges = ids.chunk_by(|a, b| a + 1 == *b).filter_map(|run| match run {
        [] => None,
        [only] => Some(only.to_string()),
        [first, .., last] => Some(format!("{first}-{last}")),
    });
    ranges.collect::<Vec<_>>().join(",")
}
