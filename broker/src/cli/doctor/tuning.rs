//! Runs the host tuning checks for the directories of a broker.

use std::path::{Path, PathBuf};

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

/// A mount or device that several of `directories` share is reported once.
pub(super) fn examine(host: &Host, directories: &[Directory]) -> Vec<Finding> {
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
    findings.extend(tcp::examine(host));
    findings.extend(cpus::governors(host));
    let drives: Vec<_> = devices.iter().filter(|device| device.is_drive).collect();
    findings.extend(cpus::numa(host, &drives));
    findings.extend(cgroups::examine(host, &devices));
    findings
}
