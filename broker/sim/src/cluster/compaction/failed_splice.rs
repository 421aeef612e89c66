//! Runs [`super::Compaction::FailedSplice`].

use std::collections::BTreeMap;

use ringfence_engine::formats::batch;
use ringfence_engine::io::DiskError;
use ringfence_engine::io::fault::{Fault, FaultKind, OpKind, When};
use ringfence_engine::io::sim::{Crash, SimDisk};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::files::{self, Sealed};
use super::scenarios::ATTEMPTS;
use crate::Violation;
use crate::cluster::{Cluster, SECOND};

pub(super) fn run(cluster: &mut Cluster, node: NodeId) -> Result<(), Violation> {
    let id = cluster.partitions()[0];
    for _ in 0..ATTEMPTS {
        cluster.fall_behind_in_cleaning(node, id)?;
        let disk = cluster.disk_of(node).expect("it has a disk");
        let target = tombstone_after_value(disk, id);
        if let Some((segment, position)) = &target {
            disk.flip_bit(&segment.path, *position, 0);
        }
        cluster.start(node);
        let before = failed_resizes(cluster, node);
        if let Some(((segment, _), disk)) = target.zip(cluster.disk_of(node)) {
            let (base, next) = (segment.offsets.start, segment.offsets.end);
            let output = format!("{}/{base:020}.{next:020}.", id.dir_name());
            let full = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
            disk.add_fault(full.kind(OpKind::Resize).path(&output));
        }
        // Only a complete output is resized, and by then the splice has raised `purged`.
        let has_failed = cluster.wait(10 * SECOND, |it| failed_resizes(it, node) > before)?;
        cluster.run_for(SECOND)?;
        cluster.crash(node, Crash::Kill);
        cluster.disk_of(node).expect("it has a disk").clear_faults();
        cluster.start(node);
        cluster.await_isr(3)?;
        cluster.clean_completely(&[node])?;
        cluster.clients.resume();
        cluster.run_for(SECOND)?;
        if has_failed && cluster.metric_on(node, super::REPAIRS) > 0 {
            cluster.count("failed splice");
            return Ok(());
        }
    }
    Err(Violation("no splice ever failed".to_owned()))
}

fn failed_resizes(cluster: &Cluster, node: NodeId) -> u64 {
    let process = cluster.hosts[&node].process.iter();
    process
        .flat_map(|process| process.disk.fired().clone())
        .filter(|(what, _)| what.starts_with("Resize"))
        .map(|(_, count)| count)
        .sum()
}

/// The last byte of the oldest batch that deletes a key for good, of which an earlier batch of its segment has a value.
fn tombstone_after_value(disk: &SimDisk, id: PartitionId) -> Option<(Sealed, u64)> {
    let (segments, mut deleted) = (files::sealed(disk, id), BTreeMap::new());
    for (index, segment) in segments.iter().enumerate() {
        let bytes = disk.peek(&segment.path)?;
        let (mut first_values, mut end) = (BTreeMap::new(), 0_u64);
        for (_, whole) in batch::batches(&bytes).map_while(Result::ok) {
            end += whole.len() as u64;
            let plain = batch::plain(whole, 1 << 30).ok()?;
            for record in batch::records(&plain).into_iter().flatten().map_while(Result::ok) {
                let key = record.key.map(<[u8]>::to_vec);
                if record.value.is_some() {
                    deleted.remove(&key);
                    first_values.entry(key).or_insert(end);
                } else if first_values.get(&key).is_some_and(|first| *first < end) {
                    deleted.insert(key, (index, end - 1));
                } else {
                    deleted.remove(&key);
                }
            }
        }
    }
    let (index, position) = deleted.into_values().min()?;
    Some((segments[index].clone(), position))
}
