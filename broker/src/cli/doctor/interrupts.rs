//! The CPUs that handle the queue interrupts of drives and network cards.

use std::path::Path;

use ringfence_engine::io::probe::Finding;

use super::advice::{Check, set};
use super::devices::Device;
use super::host::{Host, Ids, format_ids};
use super::tuning::Chosen;

const INTERRUPTS: Check = Check("interrupts");

/// Checks each physical network interface that is up.
pub(super) fn network(host: &Host, chosen: &Chosen) -> Vec<Finding> {
    let examine_interface = |name: &String| {
        let dir = Path::new("/sys/class/net").join(name);
        let device = host.resolve(dir.join("device"))?;
        (host.read(dir.join("operstate"))? != "down").then(|| examine(host, name, &device, chosen))
    };
    host.list("/sys/class/net")
        .iter()
        .filter_map(examine_interface)
        .collect()
}

/// With `rq_affinity` 0, a request completes on whichever CPU took the interrupt.
pub(super) fn completions(host: &Host, drive: &Device) -> Option<Finding> {
    let file = drive.file("queue/rq_affinity");
    (host.read(&file)? == "0").then(|| {
        let found = format!(
            "{}: completions are not steered to the CPU of the shard that sent the request",
            drive.name
        );
        INTERRUPTS.warn(found, set(&file, "2"))
    })
}

pub(super) fn examine(host: &Host, name: &str, device: &Path, chosen: &Chosen) -> Finding {
    let irqs = queue_irqs(host, device);
    if irqs.is_empty() {
        return INTERRUPTS.unknown(format_args!("no queue interrupts of {name} are visible"));
    }
    let mut cpus = Ids::new();
    for irq in &irqs {
        let effective = host.read_ids(format!("/proc/irq/{irq}/effective_affinity_list"));
        match effective.or_else(|| host.read_ids(affinity_file(*irq))) {
            Some(targets) => cpus.extend(targets),
            None => return INTERRUPTS.unreadable(affinity_file(*irq)),
        }
    }
    let found = format!("{name}: IRQ {} on CPU {}", format_ids(&irqs), format_ids(&cpus));
    if !irqs.iter().all(|irq| host.is_settable(affinity_file(*irq))) {
        return INTERRUPTS.ok(format!("{found}, placed by the kernel"));
    }
    let local = host.node_of(device).and_then(|node| host.node_cpus(node));
    let targets = best_cpus(local.as_ref(), chosen.cpus(host).unwrap_or_default());
    let problem = if local.is_some_and(|local| local.is_disjoint(&cpus)) {
        "outside the device's NUMA node"
    } else if irqs.len() > 1 && cpus.len() == 1 && targets.len() > 1 {
        "so one CPU serves all queues"
    } else {
        return INTERRUPTS.ok(found);
    };
    let moves = irqs
        .iter()
        .zip(targets.iter().cycle())
        .map(|(irq, cpu)| set(affinity_file(*irq), &cpu.to_string()));
    INTERRUPTS.warn(
        format!("{found}, {problem}; irqbalance, if it runs, may undo a change"),
        moves.collect::<Vec<_>>().join(" && "),
    )
}

/// The broker's CPUs next to the device; failing that, any next to it.
fn best_cpus(local: Option<&Ids>, allowed: Ids) -> Ids {
    match local {
        Some(local) if local.is_disjoint(&allowed) => local.clone(),
        Some(local) => local & &allowed,
        None => allowed,
    }
}

fn affinity_file(irq: u32) -> String {
    format!("/proc/irq/{irq}/smp_affinity_list")
}

/// The interrupts of the PCI function that `device` belongs to, without unused vectors and those for administration.
fn queue_irqs(host: &Host, device: &Path) -> Ids {
    // Further up are bridges, whose interrupts are not the device's.
    let function = device.ancestors().find(|dir| host.exists(dir.join("class")));
    let vectors = function
        .map(|dir| host.list(dir.join("msi_irqs")))
        .unwrap_or_default();
    let serves_queue = |irq: &u32| {
        // Each handler has an entry of its name.
        let dir = Path::new("/proc/irq").join(irq.to_string());
        host.list(&dir)
            .iter()
            .any(|handler| !is_attribute(handler) && !is_administrative(handler))
    };
    vectors
        .iter()
        .filter_map(|irq| irq.parse().ok())
        .filter(serves_queue)
        .collect()
}

fn is_attribute(entry: &str) -> bool {
    entry.contains("affinity") || entry == "node" || entry == "spurious"
}

fn is_administrative(handler: &str) -> bool {
    (handler.starts_with("nvme") && handler.ends_with("q0"))
        || ["config", "control", "event", "async", "mgmnt", "misc"]
            .iter()
            .any(|word| handler.contains(word))
}
