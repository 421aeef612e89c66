//! The limits that control groups, v1 or v2, put on the process: CPU quota, cpuset, memory and I/O.

use std::path::{Path, PathBuf};

use ringfence_engine::io::probe::Finding;

use super::advice::{Check, quote, set};
use super::cpus::NODES;
use super::devices::Device;
use super::host::{Host, format_ids};
use super::tuning::Chosen;
use ringfence_server::sizing::{cgroup_directories, memory_for_shards};

const CPU: Check = Check("cgroup CPU");
const CPUSET: Check = Check("cgroup cpuset");
const MEMORY: Check = Check("cgroup memory");
const IO: Check = Check("cgroup I/O");

/// cgroup v1 shows "no memory limit" as a number near `i64::MAX`.
const UNLIMITED: u64 = 1 << 62;
/// The file of each memory limit, and its systemd property.
const MEMORY_LIMITS: [(&str, &str); 3] = [
    ("memory.max", "MemoryMax"),
    ("memory.high", "MemoryHigh"),
    ("memory.limit_in_bytes", "MemoryLimit"),
];
const V1_IO_LIMITS: [&str; 4] = [
    "blkio.throttle.read_bps_device",
    "blkio.throttle.write_bps_device",
    "blkio.throttle.read_iops_device",
    "blkio.throttle.write_iops_device",
];
const SYSTEMD_IO_LIMITS: &str = "IOReadBandwidthMax= IOWriteBandwidthMax= IOReadIOPSMax= IOWriteIOPSMax=";

pub(super) fn examine(host: &Host, devices: &[Device], chosen: &Chosen) -> Vec<Finding> {
    let file = host.process_file("cgroup");
    let Some(membership) = host.read(&file) else {
        return [CPU, CPUSET, MEMORY, IO]
            .map(|check| check.unreadable(&file))
            .into();
    };
    let Some(cpus) = host.allowed_cpus() else {
        return [CPU, CPUSET, MEMORY, IO]
            .map(|check| check.unreadable(host.process_file("status")))
            .into();
    };
    let demand = Demand::of(host, cpus.len(), chosen);
    let run = |check: Check, controller: &str, limits: &dyn Fn(&[PathBuf]) -> Vec<Finding>| {
        let groups = cgroup_directories(&membership, controller).map(|dir| Path::new("/").join(dir));
        let groups: Vec<_> = groups
            .filter(|dir| host.exists(dir.join("cgroup.procs")))
            .collect();
        let findings = limits(&groups);
        match (groups.is_empty(), findings.is_empty()) {
            (true, _) => vec![check.unknown("the process's cgroup is not visible in /sys/fs/cgroup")],
            (false, true) => vec![check.ok("no limit is visible".to_owned())],
            (false, false) => findings,
        }
    };
    [
        run(CPU, "cpu", &|groups| {
            groups
                .iter()
                .filter_map(|group| quota(host, group, cpus.len(), chosen.shards))
                .collect()
        }),
        run(CPUSET, "cpuset", &|groups| {
            Vec::from_iter(cpuset(host, groups, chosen))
        }),
        run(MEMORY, "memory", &|groups| {
            groups
                .iter()
                .flat_map(|group| memory(host, group, &demand))
                .collect()
        }),
        run(IO, "blkio", &|groups| {
            groups.iter().flat_map(|group| io(host, group, devices)).collect()
        }),
    ]
    .concat()
}

/// Warns of the limit in `file`. systemd overwrites the files of its units, so those are changed through `properties`.
fn lift(check: Check, found: &str, file: &Path, value: &str, properties: Option<&str>) -> Finding {
    let group = file
        .parent()
        .and_then(Path::file_name)
        .unwrap_or_default()
        .to_string_lossy();
    let is_unit = [".service", ".slice", ".scope"].iter().any(|suffix| group.ends_with(suffix))
        // Units of a user's own manager are unknown to the system's.
        && !file.ancestors().skip(2).any(|dir| dir.to_string_lossy().contains("/user@"));
    let command = match properties {
        Some(properties) if is_unit => {
            format!("sudo systemctl set-property -- {} {properties}", quote(&group))
        }
        _ => set(file, value),
    };
    // The real root group has no limits, so a limit at the top belongs to a container.
    let is_container = ["cgroup", "cpu", "cpuset", "memory", "blkio"].contains(&&*group);
    let note = if is_container {
        "; if the file is read-only, change the container's limit in its runtime"
    } else {
        ""
    };
    check.warn(format!("{}: {found}{note}", file.display()), command)
}

fn quota(host: &Host, group: &Path, cpus: usize, shards: Option<usize>) -> Option<Finding> {
    let (v2, v1) = (group.join("cpu.max"), group.join("cpu.cfs_quota_us"));
    let (file, unlimited) =
        if host.exists(&v2) { (v2, "max") } else { (host.exists(&v1).then_some(v1)?, "-1") };
    let text = host.read(&file).unwrap_or_default();
    let mut words = text.split(' ');
    let quota = words.next().filter(|quota| *quota != unlimited)?;
    let period = words
        .next()
        .map(str::to_owned)
        .or_else(|| host.read(group.join("cpu.cfs_period_us")));
    let (Ok(quota), Some(Ok(period @ 1..))) =
        (quota.parse::<u64>(), period.map(|period| period.parse::<u64>()))
    else {
        return Some(CPU.unreadable(file));
    };
    let found = format!(
        "a quota of {:.2} CPUs for {cpus} usable CPUs",
        quota as f64 / period as f64
    );
    // The threads beside the shards need some time too.
    let busy = shards.map_or(cpus, |it| cpus.min(it + 1));
    if quota / period >= busy as u64 {
        return Some(CPU.ok(format!("{}: {found}", file.display())));
    }
    let found = format!(
        "{found}; once it is spent, all threads pause for the rest of the {} ms period",
        period / 1000
    );
    Some(lift(CPU, &found, &file, unlimited, Some("CPUQuota=")))
}

/// `groups` are ordered from the process's own upwards.
fn cpuset(host: &Host, groups: &[PathBuf], chosen: &Chosen) -> Option<Finding> {
    let file = |group: &Path, what: &str| {
        let names = [
            format!("cpuset.{what}.effective"),
            format!("cpuset.effective_{what}"),
        ];
        names
            .iter()
            .map(|name| group.join(name))
            .find(|file| host.exists(file))
    };
    let effective = |group: &Path, what: &str| host.read_ids(file(group, what)?);
    let (cpus, mems) = groups
        .iter()
        .find_map(|group| file(group, "cpus").zip(file(group, "mems")))?;
    let (cpus, mems) = match (host.read_ids(&cpus), host.read_ids(&mems)) {
        (Some(cpus), Some(mems)) => (cpus, mems),
        (None, _) => return Some(CPUSET.unreadable(cpus)),
        (_, None) => return Some(CPUSET.unreadable(mems)),
    };
    let found = format!("CPU {}, memory of node {}", format_ids(&cpus), format_ids(&mems));
    let mut local = host
        .read_ids("/sys/devices/system/node/has_memory")
        .or_else(|| host.read_ids(NODES))
        .unwrap_or_default();
    let used = chosen.listed.as_ref().map_or(&cpus, |it| &it.cpus);
    local.retain(|node| host.node_cpus(*node).is_some_and(|near| !near.is_disjoint(used)));
    // The highest group that lacks a node withholds it from all below.
    let lacks_node = |group: &&PathBuf| effective(group, "mems").is_some_and(|mems| !local.is_subset(&mems));
    let Some(group) = groups.iter().rfind(lacks_node) else {
        return Some(CPUSET.ok(found));
    };
    let wanted = format_ids(&(&local | &effective(group, "mems")?));
    // systemd manages cpusets only in cgroup v2.
    let is_v2 = host.exists(group.join("cpuset.mems.effective"));
    let property = is_v2.then(|| format!("AllowedMemoryNodes={wanted}"));
    Some(lift(
        CPUSET,
        &format!("{found}; some of these CPUs can only use remote memory"),
        &group.join("cpuset.mems"),
        &wanted,
        property.as_deref(),
    ))
}

/// The memory that the broker needs, and what for.
struct Demand {
    bytes: u64,
    cause: String,
}

impl Demand {
    fn of(host: &Host, cpus: usize, chosen: &Chosen) -> Demand {
        let shards = chosen.shards.unwrap_or(cpus);
        let usual = memory_for_shards(shards);
        // No limit helps if the host lacks the memory, which has its own finding.
        let set = chosen
            .memory
            .filter(|it| host.memory().is_none_or(|all| *it <= all));
        // Unless the shards are chosen too, a limit below the usual one costs some of them.
        match set.filter(|it| chosen.shards.is_some() || *it > usual) {
            Some(bytes) => Demand {
                bytes,
                cause: "with log.memory.bytes the broker".to_owned(),
            },
            None => Demand {
                bytes: usual,
                cause: format!("a shard on each of {shards} CPUs"),
            },
        }
    }
}

fn memory(host: &Host, group: &Path, demand: &Demand) -> Vec<Finding> {
    let (needed, cause) = (demand.bytes, &demand.cause);
    let examine = |(name, property): &(&str, &str)| {
        let file = Some(group.join(name)).filter(|file| host.exists(file))?;
        let text = Some(host.read(&file).unwrap_or_default()).filter(|text| text != "max")?;
        Some(match text.parse::<u64>() {
            Err(_) => MEMORY.unreadable(file),
            Ok(UNLIMITED..) => return None,
            Ok(limit) if limit >= needed => MEMORY.ok(format!("{}: {} MiB", file.display(), limit >> 20)),
            Ok(limit) => {
                let found = format!("{} MiB, but {cause} needs {} MiB", limit >> 20, needed >> 20);
                lift(
                    MEMORY,
                    &found,
                    &file,
                    &needed.to_string(),
                    Some(&format!("{property}={needed}")),
                )
            }
        })
    };
    MEMORY_LIMITS.iter().filter_map(examine).collect()
}

/// Only limits on `devices` count.
fn io(host: &Host, group: &Path, devices: &[Device]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for name in ["io.max"].iter().chain(&V1_IO_LIMITS) {
        let file = group.join(name);
        let Some(text) = host.read(&file) else {
            findings.extend(host.exists(&file).then(|| IO.unreadable(&file)));
            continue;
        };
        for (number, limits) in text.lines().filter_map(|line| line.split_once(' ')) {
            let limits: Vec<_> = limits
                .split(' ')
                .filter(|limit| !limit.ends_with("=max"))
                .collect();
            let device = devices
                .iter()
                .find(|device| host.read(device.file("dev")).as_deref() == Some(number));
            let Some(device) = device.filter(|_| !limits.is_empty()) else {
                continue;
            };
            let found = format!(
                "{} is throttled to {}, which delays syncs under load",
                device.name,
                limits.join(" ")
            );
            let (unlimited, properties) = match *name {
                "io.max" => ("rbps=max wbps=max riops=max wiops=max", Some(SYSTEMD_IO_LIMITS)),
                _ => ("0", None),
            };
            findings.push(lift(
                IO,
                &found,
                &file,
                &format!("{number} {unlimited}"),
                properties,
            ));
        }
    }
    findings
}
