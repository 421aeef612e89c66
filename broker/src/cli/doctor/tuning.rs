//! Runs the host tuning checks for the directories of a broker.

use std::path::{Path, PathBuf};

use ringfence_core::settings::{Config, Cores};
use ringfence_engine::io::probe::Finding;
use rustix::fs::{major, minor};

use super::advice::Check;
use super::host::Host;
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

/// The settings that overrule what the broker would take from its host.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Chosen {
    /// `None` if the broker may use every CPU.
    pub(super) shards: Option<usize>,
    pub(super) send_bytes: Option<usize>,
    pub(super) receive_bytes: Option<usize>,
    pub(super) replica_receive_bytes: Option<usize>,
}

impl Chosen {
    /// `shards` is the number that a start would choose, if that is known.
    pub(super) fn of(config: &Config, shards: Option<u16>) -> Chosen {
        Chosen {
            shards: shards
                .filter(|_| !matches!(config.cores, Cores::All))
                .map(usize::from),
            send_bytes: config.socket_send_bytes,
            receive_bytes: config.socket_receive_bytes,
            replica_receive_bytes: config.replica_receive_bytes,
        }
    }
}

/// A mount or device that several of `directories` share is reported once.
pub(super) fn examine(host: &Host, directories: &[Directory], chosen: Chosen) -> Vec<Finding> {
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
        findings.push(interrupts::examine(host, &device.name, &device.dir));
        findings.extend(interrupts::completions(host, device));
    }
    findings.extend(interrupts::network(host));
    findings.extend(tcp::examine(host, chosen));
    findings.extend(cpus::governors(host));
    let drives: Vec<_> = devices.iter().filter(|device| device.is_drive).collect();
    findings.extend(cpus::numa(host, &drives));
    findings.extend(cgroups::examine(host, &devices, chosen.shards));
    findings
}
