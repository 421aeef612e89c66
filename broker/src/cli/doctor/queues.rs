//! The request queue of a block device: its I/O scheduler, and how a write becomes durable.

use std::path::PathBuf;

use ringfence_engine::io::probe::Finding;

use super::advice::{Check, set};
use super::devices::Device;
use super::host::Host;

const SCHEDULER: Check = Check("I/O scheduler");
const FUA: Check = Check("FUA");

pub(super) fn scheduler(host: &Host, drive: &Device) -> Finding {
    let (name, file) = (&drive.name, drive.file("queue/scheduler"));
    let offered = host.read(&file).unwrap_or_default();
    let active = match offered.split(['[', ']']).nth(1) {
        Some(active) => active,
        None if offered == "none" => "none",
        None => return SCHEDULER.unreadable(file),
    };
    if active == "none" {
        return SCHEDULER.ok(format!("{name}: none"));
    }
    if host
        .read(drive.file("queue/zoned"))
        .is_some_and(|model| model != "none")
    {
        return SCHEDULER.ok(format!(
            "{name}: {active}; a zoned device may need it to order writes"
        ));
    }
    // Virtio disks claim to rotate whatever backs them.
    let is_virtual = drive
        .dir
        .iter()
        .any(|part| part.to_string_lossy().starts_with("virtio"));
    let rotational = drive.file("queue/rotational");
    let reason = match host.read(&rotational).as_deref() {
        _ if is_virtual => "the hypervisor schedules this disk again",
        Some("0") => "a solid-state drive needs no reordering",
        Some(_) => return SCHEDULER.ok(format!("{name}: {active}, on a rotating disk")),
        None => return SCHEDULER.unreadable(rotational),
    };
    SCHEDULER.warn(
        format!("{name}: {active} adds work to every request, and {reason}"),
        set(file, "none"),
    )
}

/// Writing `write through` to `queue/write_cache` stops the kernel's flushes but leaves the cache on. Any layer can do that.
pub(super) fn suppressed_flushes(host: &Host, device: &Device) -> Option<Finding> {
    let file = device.file("queue/write_cache");
    // Drivers announce FUA only together with a volatile cache.
    let has_cache = host.read(device.file("queue/fua")).is_some_and(|fua| fua == "1")
        || cache_switch(host, device)
            .and_then(|switch| host.read(switch))
            .is_some_and(|mode| mode.starts_with("write back"));
    (has_cache && host.read(&file)? == "write through").then(|| {
        let found = format!(
            "{}: reports a volatile write cache, but flushes are turned off; without power-loss protection, a power \
             failure loses acknowledged records",
            device.name
        );
        FUA.warn(found, set(&file, "write back"))
    })
}

pub(super) fn fua(host: &Host, drive: &Device) -> Finding {
    let name = &drive.name;
    let (cache, fua) = (drive.file("queue/write_cache"), drive.file("queue/fua"));
    match (host.read(&cache).as_deref(), host.read(&fua).as_deref()) {
        (Some("write through"), _) => FUA.ok(format!("{name}: not needed, no volatile write cache")),
        (Some("write back"), Some("1")) => FUA.ok(format!(
            "{name}: supported, so a journal write needs no cache flush"
        )),
        (Some("write back"), Some("0")) => {
            let found = format!("{name}: not supported, so every journal write is followed by a cache flush");
            match cache_switch(host, drive).filter(|switch| host.is_settable(switch)) {
                Some(switch) => FUA.warn(
                    format!("{found}; turning the drive's cache off is safe, but keep it off only if syncs get faster"),
                    set(switch, "write through"),
                ),
                None => FUA.ok(format!("{found}; the device has no setting for this")),
            }
        }
        (Some("write back"), _) => FUA.unreadable(fua),
        _ => FUA.unreadable(cache),
    }
}

/// The attribute that switches the cache in the drive itself: virtio and SCSI have one.
fn cache_switch(host: &Host, device: &Device) -> Option<PathBuf> {
    let scsi = device.file("device/scsi_disk");
    let mut candidates = vec![device.file("cache_type")];
    candidates.extend(
        host.list(&scsi)
            .iter()
            .map(|address| scsi.join(address).join("cache_type")),
    );
    candidates.into_iter().find(|file| host.exists(file))
}
