//! Followers of a leader that has failed to repair its compacted log.

use ringfence_engine::formats::batch::{self, BatchBuilder, NewRecord};
use ringfence_engine::io::DiskError;
use ringfence_engine::io::sim::{Fault, FaultKind, OpKind, When};
use ringfence_engine::partition::compaction::CompactionPolicy;

use super::replica_repair::rot;
use super::replicas::{Nodes, partition};
use super::rig::MS;
#[cfg(feature = "canary")]
use crate::testing::canary::Canary;
use ringfence_protocol::native::{Acks, ProduceBatch};

use crate::work::WorkKind;
use crate::{BufSlice, Offset};

/// It deletes offset 0, which is 4 MB away in the same segment.
const TOMBSTONE: Offset = Offset(200);
const END: Offset = Offset(202);
const DAMAGED: u64 = 1;

fn put(nodes: &mut Nodes, key: u64, value: Option<&[u8]>) {
    let (mut builder, key) = (BatchBuilder::new(), key.to_be_bytes());
    let record = NewRecord {
        key: Some(&key[..]),
        value,
        timestamp: 5,
        ..NewRecord::default()
    };
    builder.push(record).unwrap();
    let batch = ProduceBatch {
        partition: partition(),
        epoch: None,
        records: BufSlice::copy_of(&builder.finish().unwrap()),
    };
    let (acks, batches) = (Acks::All, vec![(0, batch)]);
    nodes.work(1, WorkKind::produce(acks, batches));
}

fn purge(nodes: &mut Nodes, node: u32) {
    let mut policy = CompactionPolicy::default();
    (policy.max_lag_ms, policy.delete_retention_ms) = (1, 0);
    nodes.store(node).set_compaction(partition(), Some(policy));
    nodes.run_until("the tombstone is purged", |n| {
        n.store(node).cleaner_stats().purged_tombstones > 0
    });
}

/// Node 1 leads and cannot complete its repair from node 2, which has purged the tombstone. Node 3 is empty.
fn failing_repair() -> Nodes {
    let mut nodes = Nodes::new(3);
    nodes.settings.retain(|(key, _)| *key != "segment.bytes");
    nodes.settings.push(("segment.bytes", "5000000"));
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    (0..TOMBSTONE.0).for_each(|key| put(&mut nodes, key, Some(&[7; 20_000])));
    put(&mut nodes, 0, None);
    put(&mut nodes, TOMBSTONE.0, Some(b"last"));
    assert_eq!(nodes.log_end(2), END);
    for _ in 0..2 {
        nodes.store(1).request_checkpoint();
        nodes.run(500 * MS);
    }
    purge(&mut nodes, 2);
    nodes.restart(1, |disk| rot(disk, DAMAGED));
    let full = Fault::new(FaultKind::Error(DiskError::NoSpace), When::From(0));
    nodes
        .disk(1)
        .add_fault(full.kind(OpKind::Rename).path(".cleaning"));
    nodes.lead(1, 2, &[1, 2], &[1, 2]);
    nodes.scrub(1);
    nodes.run_until("the repair fails", |n| {
        n.store(1).horizon(partition()).purged > TOMBSTONE && !n.disk(1).fired().is_empty()
    });
    nodes
}

/// The same, after a reread has found the range intact.
fn vanished_damage() -> Nodes {
    let mut nodes = failing_repair();
    // Only a restart ends the attempts to rename, and no new repair may precede the reread.
    nodes.restart(1, |disk| {
        disk.clear_faults();
        rot(disk, DAMAGED);
    });
    nodes.run(10 * MS);
    nodes.scrub(1);
    nodes.run_until("the repair ends", |n| {
        n.store(1).repairable_range(partition(), 0, END).is_none()
    });
    nodes.lead(1, 3, &[1, 2], &[1, 2]);
    nodes.run(500 * MS);
    nodes
}

/// Whether node 3 ends up with the deleted value.
fn keeps_value(nodes: &mut Nodes) -> bool {
    nodes.run_until("the copy is complete", |n| n.log_end(3) == END);
    let log = nodes.log(3).unwrap();
    let (first, _) = batch::batches(&log).next().unwrap().unwrap();
    first.count > 0
}

#[test]
fn a_follower_gets_no_records_until_the_repair_succeeds() {
    let mut nodes = failing_repair();
    nodes.send_metadata(3);
    nodes.run(2_000 * MS);
    assert_eq!(nodes.log_end(3), Offset(0));
    nodes.disk(1).clear_faults();
    assert!(!keeps_value(&mut nodes));
}

#[test]
fn a_follower_that_stalls_between_a_value_and_its_tombstone_resyncs() {
    let has_returned = || {
        let mut nodes = vanished_damage();
        // Otherwise one fetch copies the whole log.
        nodes.throttle_copy(1, 3, 4 << 20);
        nodes.send_metadata(3);
        let has_begun = (0..50_000).any(|_| {
            nodes.run(MS / 10);
            nodes
                .store(3)
                .view(partition())
                .is_some_and(|view| view.log_end > Offset(0))
        });
        nodes.stalled = Some(3);
        purge(&mut nodes, 1);
        assert!(has_begun && nodes.log_end(3) < TOMBSTONE);
        nodes.stalled = None;
        keeps_value(&mut nodes)
    };
    assert!(!has_returned());
    #[cfg(feature = "canary")]
    {
        Canary::set(Some(Canary::UncleanCopyContinues));
        assert!(has_returned(), "the canary is caught");
    }
}

/// Otherwise its own repair could keep the value and drop the tombstone.
#[test]
fn a_follower_that_has_copied_a_deleted_value_does_not_count_as_clean() {
    let mut nodes = vanished_damage();
    nodes.send_metadata(3);
    nodes.run(10 * MS);
    assert!(keeps_value(&mut nodes));
    let horizon = nodes.store(3).horizon(partition());
    assert!(
        horizon.clean <= TOMBSTONE && TOMBSTONE < horizon.purged,
        "{horizon:?}"
    );
}
