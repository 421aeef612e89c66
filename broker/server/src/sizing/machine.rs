//! The CPU time and memory that this process may use.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::{Resource, getrlimit};

/// Address space in the allocator's partly used pages, of which each thread has one per size class.
const ALLOCATOR_PAGES: u64 = 96 << 20;

/// Limits of the host, of the process and of its control groups.
#[derive(Debug, Clone, Copy)]
pub struct Machine {
    /// Whole CPUs: the affinity mask, or the CPU quota if that is less.
    pub cpus: usize,
    /// Bytes: RAM, or the memory limit if that is less.
    pub memory: u64,
}

impl Machine {
    pub fn detect() -> Machine {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        Machine {
            cpus: std::thread::available_parallelism().map_or(usize::MAX, usize::from),
            memory: [(Resource::Data, "VmData:"), (Resource::As, "VmSize:")]
                .into_iter()
                .filter_map(|(resource, field)| {
                    Some(usable(
                        getrlimit(resource).current?,
                        bytes(&status, field).unwrap_or(0),
                    ))
                })
                .fold(memory(Path::new("/"), "self"), u64::min),
        }
    }

    /// That of another process, which may run on `allowed_cpus`. Its limits on address space are left out.
    pub fn of_process(pid: u32, allowed_cpus: usize) -> Machine {
        let (root, process) = (Path::new("/"), pid.to_string());
        Machine {
            cpus: allowed_cpus.min(cpu_quota(root, &process).unwrap_or(usize::MAX)),
            memory: memory(root, &process),
        }
    }
}

/// Whether a limit applies to memory that is merely mapped, so that reclaiming it makes no room.
pub(crate) fn counts_mapped_memory() -> bool {
    let is_strict = fs::read_to_string("/proc/sys/vm/overcommit_memory").is_ok_and(|it| it.trim() == "2");
    is_strict
        || [Resource::Data, Resource::As]
            .into_iter()
            .any(|it| getrlimit(it).current.is_some())
}

/// The part of a limit on address space to plan with. The allocator reserves up to as much again as it uses. It also
/// begins with up to 1 GiB, which is among the `mapped` bytes, and which buffers cannot use.
fn usable(limit: u64, mapped: u64) -> u64 {
    (limit.saturating_sub(ALLOCATOR_PAGES) / 2).min(limit.saturating_sub(mapped))
}

/// The lowest quota in whole CPUs, but at least one.
fn cpu_quota(root: &Path, process: &str) -> Option<usize> {
    let read = |path: PathBuf| fs::read_to_string(root.join(path)).unwrap_or_default();
    let groups = read(format!("proc/{process}/cgroup").into());
    let quota_of = |dir: PathBuf| {
        let text = ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"].map(|file| read(dir.join(file)));
        let mut numbers = text
            .iter()
            .flat_map(|it| it.split_whitespace())
            .map(str::parse::<usize>);
        let (quota, period) = (numbers.next()?.ok()?, numbers.next()?.ok()?);
        Some(quota.checked_div(period)?.max(1))
    };
    cgroup_directories(&groups, "cpu").filter_map(quota_of).min()
}

/// The lowest memory limit according to `proc` and `sys` below `root`.
fn memory(root: &Path, process: &str) -> u64 {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let groups = read(&format!("proc/{process}/cgroup"));
    let limits = cgroup_directories(&groups, "memory")
        .flat_map(|dir| {
            ["memory.max", "memory.high", "memory.limit_in_bytes"].map(|file| root.join(&dir).join(file))
        })
        .filter_map(|path| fs::read_to_string(path).ok()?.trim().parse().ok());
    limits
        .chain(bytes(&read("proc/meminfo"), "MemTotal:"))
        .min()
        .unwrap_or(u64::MAX)
}

/// A size in a file of `/proc`.
fn bytes(text: &str, field: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(field))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}

/// The directories, relative to `/`, of a process's group and then its ancestors, given its `/proc/PID/cgroup`: those of
/// the v1 `controller`, and those of v2. A container may see its own group as the root, so not all of them exist.
pub fn cgroup_directories(membership: &str, controller: &str) -> impl Iterator<Item = PathBuf> {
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
            assert_eq!(memory(root.path(), "self"), expected, "{groups} {file}");
        }
    }

    #[test]
    fn the_quota_of_another_process_counts_whole_cpus() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("proc/7")).unwrap();
        fs::create_dir_all(root.path().join("sys/fs/cgroup/a")).unwrap();
        fs::write(root.path().join("proc/7/cgroup"), "0::/a/b").unwrap();
        for (limit, expected) in [("max 1000", None), ("2500 1000", Some(2)), ("500 1000", Some(1))] {
            fs::write(root.path().join("sys/fs/cgroup/a/cpu.max"), limit).unwrap();
            assert_eq!(cpu_quota(root.path(), "7"), expected, "{limit}");
        }
    }

    #[test]
    fn address_space_that_the_allocator_has_reserved_is_not_planned_with() {
        let mib = |limit: u64, mapped: u64| usable(limit << 20, mapped << 20) >> 20;
        assert_eq!([mib(256, 130), mib(1200, 1030), mib(4096, 1030)], [80, 170, 2000]);
    }
}
