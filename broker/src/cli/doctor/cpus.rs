//! The CPUs that shards run on: their frequency governor, and their distance from memory and drives.

use std::collections::BTreeMap;

use ringfence_engine::io::probe::Finding;

use super::advice::{Check, quote, set};
use super::devices::Device;
use super::host::{Host, Ids, format_ids};
use super::tuning::{Chosen, Listed};

const GOVERNOR: Check = Check("CPU governor");
const NUMA: Check = Check("NUMA");
pub(super) const NODES: &str = "/sys/devices/system/node/online";
const TOO_FEW: &str = "too few CPUs near the drives are available for shard.cores";

/// Settings that should be 0 on a host with several nodes, and what they cost otherwise.
const BALANCING: (&str, &str) = (
    "/proc/sys/kernel/numa_balancing",
    "automatic balancing causes page faults that pinned shards gain nothing from",
);
const ZONE_RECLAIM: (&str, &str) = (
    "/proc/sys/vm/zone_reclaim_mode",
    "zone reclaim evicts cached pages while another node has free memory",
);

fn governor_file(cpu: impl std::fmt::Display) -> String {
    format!("/sys/devices/system/cpu/cpu{cpu}/cpufreq/scaling_governor")
}

pub(super) fn governors(host: &Host, chosen: &Chosen) -> Vec<Finding> {
    let Some(allowed) = chosen.cpus(host) else {
        return vec![GOVERNOR.unreadable(host.process_file("status"))];
    };
    let mut by_governor = BTreeMap::<_, Ids>::new();
    for cpu in allowed {
        by_governor
            .entry(host.read(governor_file(cpu)))
            .or_default()
            .insert(cpu);
    }
    by_governor
        .iter()
        .map(|(name, cpus)| governor(name.as_deref(), cpus))
        .collect()
}

fn governor(name: Option<&str>, cpus: &Ids) -> Finding {
    let list = format_ids(cpus);
    match name {
        None => GOVERNOR.unknown(format_args!(
            "no readable cpufreq policy for CPU {list}, as is usual in a VM"
        )),
        Some("performance") => GOVERNOR.ok(format!("performance on CPU {list}")),
        Some(name) => GOVERNOR.warn(
            format!("{name} on CPU {list}: requests that follow an idle period run at a lower clock speed"),
            format!(
                "for cpu in {}; do echo performance | sudo tee {}; done",
                cpus.iter().map(u32::to_string).collect::<Vec<_>>().join(" "),
                governor_file("$cpu")
            ),
        ),
    }
}

pub(super) fn numa(host: &Host, drives: &[&Device], chosen: &Chosen) -> Vec<Finding> {
    let nodes = match host.read_ids(NODES) {
        None => return vec![NUMA.unreadable(NODES)],
        Some(nodes) if nodes.len() == 1 => return vec![NUMA.ok("one node".to_owned())],
        Some(nodes) => nodes,
    };
    let mut findings = vec![NUMA.ok(format!("{} nodes", nodes.len()))];
    findings.extend(drives.iter().map(|drive| locality(host, drive, drives, chosen)));
    let balancing = (!chosen.unpins_shards(host)).then_some(BALANCING);
    for (file, cost) in balancing.into_iter().chain([ZONE_RECLAIM]) {
        match host.read(file).as_deref() {
            Some("0") => {}
            Some(_) => findings.push(NUMA.warn(cost.to_owned(), set(file, "0"))),
            None => findings.push(NUMA.unreadable(file)),
        }
    }
    findings
}

fn locality(host: &Host, drive: &Device, drives: &[&Device], chosen: &Chosen) -> Finding {
    let name = &drive.name;
    let place = |drive: &Device| {
        host.node_of(&drive.dir)
            .and_then(|node| Some((node, host.node_cpus(node)?)))
    };
    let Some((node, local)) = place(drive) else {
        return NUMA.unknown(format_args!("{name} reports no node with CPUs"));
    };
    let Some(allowed) = chosen.cpus(host) else {
        return NUMA.unreadable(host.process_file("status"));
    };
    let near = (&local & &allowed).len();
    let found = format!(
        "{name} is on node {node}, with {near} of the {} usable CPUs",
        allowed.len()
    );
    // With drives on several nodes, no choice of one node is close to all of them.
    let near_any: Ids = drives
        .iter()
        .filter_map(|drive| place(drive))
        .flat_map(|(_, cpus)| cpus)
        .collect();
    if !near_any.is_disjoint(&allowed) {
        return NUMA.ok(found);
    }
    let found = format!("{found}, so all I/O crosses nodes");
    match &chosen.listed {
        Some(listed) => relist(
            &found,
            listed,
            &(&near_any & &host.allowed_cpus().unwrap_or_default()),
        ),
        None => confine(&found, chosen.shards, &near_any),
    }
}

/// A broker refuses to start on fewer CPUs than `shard.cores` counts.
fn confine(found: &str, shards: Option<usize>, near: &Ids) -> Finding {
    if shards.is_some_and(|it| it > near.len()) {
        return NUMA.ok(format!("{found}; {TOO_FEW}"));
    }
    NUMA.warn(
        format!("{found}; restart the broker after moving it"),
        format!(
            "sudo systemctl set-property ringfence.service AllowedCPUs={}",
            format_ids(near)
        ),
    )
}

/// A broker refuses to start without its listed CPUs, so the list itself must change. It keeps its length.
fn relist(found: &str, listed: &Listed, near: &Ids) -> Finding {
    let cpus: Ids = near.iter().copied().take(listed.cpus.len()).collect();
    if cpus.len() < listed.cpus.len() {
        return NUMA.ok(format!("{found}; {TOO_FEW}"));
    }
    let list = match format_ids(&cpus) {
        // A lone number would be a count.
        only if cpus.len() == 1 => format!("{only}-{only}"),
        list => list,
    };
    NUMA.warn(
        format!(
            "{found}; unless other programs need those CPUs, set shard.cores={list} and restart the broker"
        ),
        format!("sudoedit {}", quote(&listed.file.to_string_lossy())),
    )
}
