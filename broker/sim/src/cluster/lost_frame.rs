//! Runs [`super::Scenario::LostFrame`].

use ringfence_engine::formats::batch::{self, field};
use ringfence_engine::io::sim::{Crash, SimDisk};
use ringfence_engine::types::Offset;

use super::{Cluster, MS, SECOND};
use crate::Violation;

pub(super) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let (leader, others) = cluster.await_leader()?;
    let (at, behind) = (cluster.partitions()[0], others[1]);
    // The next batch reaches two replicas, and its acknowledgement waits for the third.
    cluster.network.fail_link(leader, behind);
    cluster.network.fail_link(behind, leader);
    cluster.run_for(200 * MS)?;
    // Of equal logs, the first in the assignment leads.
    let replicas = cluster
        .record(at)
        .map(|record| record.replicas)
        .unwrap_or_default();
    let next = replicas
        .into_iter()
        .find(|node| *node != behind)
        .unwrap_or(leader);
    let store = cluster.process(next).expect("it is in the ISR").store(at);
    let lasts = store
        .producers(at)
        .filter_map(|(id, producer)| Some((producer.batches().last()?.base, id)));
    let last = lasts.max();
    // The loss of a batch that no other replica has would need an operator.
    let last = last.filter(|(base, _)| {
        let views = cluster
            .hosts
            .values()
            .filter_map(|host| host.process.as_ref()?.view(at));
        views.filter(|view| view.durable_end > *base).count() > 1
    });
    cluster.control.kill();
    cluster
        .nodes()
        .into_iter()
        .for_each(|node| cluster.crash(node, Crash::Kill));
    cluster.rotting = Some(next);
    if let Some((disk, last)) = cluster.disk_of(next).zip(last) {
        corrupt(disk, "journal", last);
    }
    cluster.heal();
    cluster.run_for(3 * SECOND)
}

/// Corrupts the header of the batch with this base offset and producer in the journal files below `dir`.
fn corrupt(disk: &mut SimDisk, dir: &str, (base, producer): (Offset, i64)) {
    for entry in disk.names(dir).unwrap_or_default() {
        let path = format!("{dir}/{}", entry.name);
        if entry.is_dir {
            corrupt(disk, &path, (base, producer));
        } else if !entry.name.starts_with("checkpoint") {
            let bytes = disk.peek(&path).unwrap_or_default();
            let is_match = |pos: &usize| {
                bytes[*pos..].starts_with(&base.0.to_be_bytes())
                    && batch::peek(&bytes[*pos..]).is_some_and(|header| header.producer_id == producer)
            };
            if let Some(pos) = (0..bytes.len()).find(is_match) {
                disk.flip_bit(&path, (pos + field::MAGIC) as u64, 2);
            }
        }
    }
}
