//! Runs the host tuning checks for the directories of a broker.

use std::path::{Path, PathBuf};

use ringfence_core::settings::{Config, Cores};
use ringfence_engine::io::probe::Finding;
use rustix::fs::{major, minor};

use super::advice::Check;
use super::host::{Host, Ids};
use super::mounts::{self, Mount};
use super::{cgroups, cpus, devices, interrupts, queues, tcp};
use ringfence_server::datadir::layout;

const DEVICES: Check = Check("block devices");

/// A directory that holds segments or journals.
#[derive(Debug)]
pub(super) struct Directory {
    /// Canonical.
    pub(super) path: PathBuf,
    /// `major:minor` of its file system.
    pub(super) device: Option<String>,
}

impl Directory {
    /// `None` if it does not exist, which the storage checks report.
    pub(super) fn at(path: &Path) -> Option<Directory> {
        Some(Directory {
            path: path.canonicalize().ok()?,
            device: layout::device(path).map(|device| format!("{}:{}", major(device), minor(device))),
        })
    }
}

/// The CPUs that `shard.cores` lists.
#[derive(Debug, Clone)]
pub(super) struct Listed {
    pub(super) cpus: Ids,
    /// The configuration file.
    pub(super) file: PathBuf,
}

impl Listed {
    fn of(config: &Config, file: &Path) -> Option<Listed> {
        let Cores::List(list) = &config.cores else {
            return None;
        };
        Some(Listed {
            cpus: list.iter().copied().map(u32::from).collect(),
            file: file.to_owned(),
        })
    }
}

/// The settings that overrule what the broker would take from its host.
#[derive(Debug, Clone, Default)]
pub(super) struct Chosen {
    /// `None` if the broker may use every CPU.
    pub(super) shards: Option<usize>,
    pub(super) listed: Option<Listed>,
    /// The bytes that the whole broker needs with its `log.memory.bytes`.
    pub(super) memory: Option<u64>,
    pub(super) send_bytes: Option<usize>,
    pub(super) receive_bytes: Option<usize>,
    pub(super) replica_receive_bytes: Option<usize>,
}

impl Chosen {
    /// `shards` is the number that a start would choose, if that is known.
    pub(super) fn of(config: &Config, file: Option<&Path>, shards: Option<u16>) -> Chosen {
        Chosen {
            shards: shards
                .filter(|_| !matches!(config.cores, Cores::All))
                .map(usize::from),
            listed: file.and_then(|file| Listed::of(config, file)),
            memory: None,
            send_bytes: config.socket_send_bytes,
            receive_bytes: config.socket_receive_bytes,
            replica_receive_bytes: config.replica_receive_bytes,
        }
    }

    /// The CPUs that shards may run on.
    pub(super) fn cpus(&self, host: &Host) -> Option<Ids> {
        match &self.listed {
            Some(listed) => Some(listed.cpus.clone()),
            None => host.allowed_cpus(),
        }
    }

    /// A count of cores leaves the shards' places to the kernel, unless it covers all CPUs.
    pub(super) fn unpins_shards(&self, host: &Host) -> bool {
        let counts = self.shards.zip(host.allowed_cpus());
        self.listed.is_none() && counts.is_some_and(|(shards, allowed)| shards < allowed.len())
    }
}

/// A mount or device that several of `directories` share is reported once.
pub(super) fn examine(host: &Host, directories: &[Directory], chosen: &Chosen) -> Vec<Finding> {
    let (mut findings, mut mounts, mut devices) = (Vec::new(), Vec::new(), Vec::new());
    for Directory { path, device } in directories {
        match Mount::of(host, path, device.as_deref()) {
            Some(mount) if mounts.contains(&mount) => {}
            Some(mount) => mounts.push(mount),
            None => findings.push(mounts::OPTIONS.unknown(format_args!(
                "no mount of {} in {}",
                path.display(),
                mounts::MOUNTINFO
            ))),
        }
    }
    for mount in &mounts {
        findings.push(mount.examine());
        if !devices::collect(host, mount, &mut devices) {
            findings.push(DEVICES.unknown(format_args!(
                "none is visible below {} ({}), so its scheduler, FUA and interrupts are not checked",
                mount.point, mount.kind
            )));
        }
    }
    for device in &devices {
        let suppressed = queues::suppressed_flushes(host, device);
        if !device.is_drive {
            findings.extend(suppressed);
            continue;
        }
        findings.push(queues::scheduler(host, device));
        findings.push(suppressed.unwrap_or_else(|| queues::fua(host, device)));
        findings.push(interrupts::examine(host, &device.name, &device.dir, chosen));
        findings.extend(interrupts::completions(host, device));
    }
    findings.extend(interrupts::network(host, chosen));
    findings.extend(tcp::examine(host, chosen));
    findings.extend(cpus::governors(host, chosen));
    let drives: Vec<_> = devices.iter().filter(|device| device.is_drive).collect();
    findings.extend(cpus::numa(host, &drives, chosen));
    findings.extend(cgroups::examine(host, &devices, chosen));
    findings
}
