//! The CPU time and memory that this process may use.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::{Resource, getrlimit};

/// Limits of the host, of the process and of its control groups.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Machine {
    /// Whole CPUs: the affinity mask, or the CPU quota if that is less.
    pub(crate) cpus: usize,
    /// Bytes: RAM, or the memory limit if that is less.
    pub(crate) memory: u64,
}

impl Machine {
    pub(crate) fn detect() -> Machine {
        Machine {
            cpus: std::thread::available_parallelism().map_or(usize::MAX, usize::from),
            memory: [Resource::Data, Resource::As]
                .into_iter()
                .filter_map(|resource| getrlimit(resource).current)
                // These also count what the allocator has only reserved, which can be as much as it uses.
                .map(|limit| limit / 2)
                .fold(memory(Path::new("/")), u64::min),
        }
    }
}

/// The lowest memory limit according to `proc` and `sys` below `root`.
fn memory(root: &Path) -> u64 {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let groups = read("proc/self/cgroup");
    let limits = cgroup_directories(&groups, "memory")
        .flat_map(|dir| {
            ["memory.max", "memory.high", "memory.limit_in_bytes"].map(|file| root.join(&dir).join(file))
        })
        .filter_map(|path| fs::read_to_string(path).ok()?.trim().parse().ok());
    limits.chain(ram(&read("proc/meminfo"))).min().unwrap_or(u64::MAX)
}

fn ram(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}

/// The directories, relative to `/`, of a process's group and then its ancestors, given its `/proc/PID/cgroup`: those of
/// the v1 `controller`, and those of v2. A container may see its own group as the root, so not all of them exist.
pub(crate) fn cgroup_directories(membership: &str, controller: &str) -> impl Iterator<Item = PathBuf> {
    let hierarchies = membership.lines().filter_map(move |line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let mount = controllers
            .split(',')
            .find(|name| name.is_empty() || *name == controller)?;
        Some((Path::new("sys/fs/cgroup").join(mount), Path::new(group)))
    });
    hierarchies.flat_map(|(mount, group)| group.ancestors().map(move |group| mount.join(group)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_memory_limit_counts() {
        for (groups, file, limit, expected) in [
            ("0::/a/b", "a/b/memory.max", "max\n", 8192),
            ("0::/a/b", "a/memory.max", "4096\n", 4096),
            ("0::/", "memory.high", "1000\n", 1000),
            (
                "4:memory:/docker/x\n0::/",
                "memory/memory.limit_in_bytes",
                "2048\n",
                2048,
            ),
            (
                "4:memory:/",
                "memory/memory.limit_in_bytes",
                "9223372036854771712\n",
                8192,
            ),
        ] {
            let root = tempfile::tempdir().unwrap();
            let file = format!("sys/fs/cgroup/{file}");
            for (path, text) in [
                ("proc/meminfo", "MemTotal:   8 kB\n"),
                ("proc/self/cgroup", groups),
                (&file, limit),
            ] {
                let path = root.path().join(path);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
            assert_eq!(memory(root.path()), expected, "{groups} {file}");
        }
    }
}
