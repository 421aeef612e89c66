//! Repair of one replica's disk damage from the other replicas.

use std::assert_matches;

use ringfence_engine::formats::batch;
use ringfence_engine::io::sim::{SimConfig, SimDisk};
use ringfence_protocol::native::{FetchPartition, RecordDeletion, RepairCommand, RepairKind};

use super::replicas::{Nodes, partition};
use super::rig::MS;
use crate::work::{WorkKind, WorkResult};
use crate::{Offset, WireError};

/// Path and position of the middle of a record's batch in its segment file.
pub(super) fn place_of(disk: &SimDisk, offset: u64) -> (String, u64) {
    let dir = format!("logs/{}", partition().dir_name());
    for name in disk.names(&dir).expect("a directory") {
        let path = format!("{dir}/{}", name.name);
        let bytes = disk.peek(&path).expect("a file");
        let mut at = 0;
        let is_log = name.name.ends_with(".log");
        for (header, batch) in batch::batches(&bytes).map_while(Result::ok).filter(|_| is_log) {
            if header.base_offset.0 == offset {
                return (path, at + batch.len() as u64 / 2);
            }
            at += batch.len() as u64;
        }
    }
    panic!("offset {offset} is in no file");
}

pub(super) fn rot(disk: &mut SimDisk, offset: u64) {
    let (path, pos) = place_of(disk, offset);
    assert!(disk.flip_bit(&path, pos, 3));
}

/// Makes the sector in the middle of the record's batch unreadable.
pub(super) fn spoil(disk: &mut SimDisk, offset: u64) {
    let (path, pos) = place_of(disk, offset);
    disk.spoil(&path, pos);
}

/// Deletes the segment file that holds a record.
pub(super) fn lose_file(disk: &mut SimDisk, offset: u64) {
    let (path, _) = place_of(disk, offset);
    disk.lose_file(&path);
}

impl Nodes {
    /// Three replicas with sixty records, on disk everywhere; node 1 leads.
    fn with_records() -> Nodes {
        Nodes::with_copies(3)
    }

    pub(super) fn with_copies(count: u32) -> Nodes {
        let mut nodes = Nodes::new(count);
        let all: Vec<u32> = (1..=count).collect();
        nodes.lead(1, 1, &all, &all);
        nodes.write(1, 60, 5_000);
        for node in 1..=count {
            nodes.run_until("everybody has it", |n| n.log_end(node) == Offset(60));
            nodes.store(node).request_checkpoint();
        }
        nodes.run(1_000 * MS);
        nodes
    }

    pub(super) fn damaged(&mut self, node: u32) -> Vec<u64> {
        let losses = self.store(node).losses(partition()).into_iter();
        losses.flat_map(|damage| damage.offsets).collect()
    }

    /// Scrubs the node's whole log.
    pub(super) fn scrub(&mut self, node: u32) {
        let since = self.now().wall_ms;
        self.run_until("the scrub is done", |n| {
            n.store(node)
                .scrub(partition(), since)
                .expect("it has a replica")
                .done
        });
    }

    fn restored(&mut self, node: u32) -> u64 {
        self.store(node).stats().restored_ranges
    }
}

/// A new replica fetches the whole log, which makes the leader find its own damage.
#[test]
fn a_leader_repairs_itself_and_its_followers_go_on() {
    let mut nodes = Nodes::with_records();
    nodes.restart(1, |disk| {
        [3, 4, 30, 59].iter().for_each(|offset| rot(disk, *offset));
    });
    nodes.lead(1, 2, &[1, 2], &[1, 2]);
    nodes.restart(3, |disk| *disk = SimDisk::new(77, SimConfig::default()));
    nodes.send_metadata(3);
    nodes.run_until("the new replica has it", |n| n.log_end(3) == Offset(60));
    assert!(nodes.restored(1) > 0);
    nodes.scrub(1);
    nodes.run_until("nothing is damaged", |n| n.damaged(1).is_empty());
    assert_eq!(batch::batches(&nodes.compare()).count(), 60);
}

#[test]
fn a_follower_repairs_what_the_scrub_finds() {
    let mut nodes = Nodes::with_records();
    nodes.restart(2, |disk| (10..20).for_each(|offset| rot(disk, offset)));
    nodes.scrub(2);
    nodes.run_until("nothing is damaged", |n| n.damaged(2).is_empty());
    assert!(nodes.restored(2) > 0);
    nodes.compare();
    nodes.restart(2, |_| ());
    nodes.scrub(2);
    assert_eq!((nodes.damaged(2), nodes.restored(2)), (vec![], 0));
    nodes.compare();
}

#[test]
fn a_source_with_the_same_damage_fails_and_another_is_tried() {
    let mut nodes = Nodes::with_records();
    for node in [1, 2] {
        nodes.restart(node, |disk| rot(disk, 25));
    }
    nodes.lead(1, 2, &[1, 2, 3], &[1, 2, 3]);
    for node in [1, 2] {
        nodes.scrub(node);
        nodes.run_until("nothing is damaged", |n| n.damaged(node).is_empty());
    }
    nodes.compare();
}

#[test]
fn what_nobody_has_stays_damaged() {
    let mut nodes = Nodes::with_records();
    for node in [1, 2, 3] {
        nodes.restart(node, |disk| rot(disk, 25));
    }
    nodes.lead(2, 2, &[1, 2, 3], &[1, 2, 3]);
    for node in [1, 2, 3] {
        nodes.scrub(node);
    }
    nodes.run(5_000 * MS);
    for node in [1, 2, 3] {
        assert_eq!((nodes.damaged(node), nodes.restored(node)), (vec![25], 0));
    }
    nodes.write(2, 1, 100);
    nodes.run_until("the log goes on", |n| n.log_end(3) == Offset(61));
    // The operator gives up the range on the leader, and the followers do the same.
    let order = RepairCommand {
        partition: partition(),
        kind: RepairKind::Range,
        first: Offset(25),
        next: Offset(26),
        confirmed: true,
    };
    for (node, refused) in [(3, Some(WireError::NotLeaderOrFollower)), (2, None)] {
        match nodes.work(node, WorkKind::Repair(vec![(0, order.clone())])) {
            WorkResult::Repair(parts) => {
                assert_eq!((parts[0].1.error, parts[0].1.done), (refused, refused.is_none()));
            }
            other => panic!("{other:?}"),
        }
    }
    for node in [1, 3] {
        nodes.run_until("it is given up", |n| {
            n.store(node).repairable_partitions().is_empty()
        });
    }
    assert_eq!(batch::batches(&nodes.compare()).count(), 61);
}

/// A missing file, unreadable sectors and adjacent bit rot, on a follower and on the leader.
#[test]
fn a_segment_file_is_rebuilt_from_other_replicas() {
    let harms: [fn(&mut SimDisk); 4] = [
        |disk| lose_file(disk, 0),
        |disk| [25, 59].iter().for_each(|offset| lose_file(disk, *offset)),
        |disk| [1, 26].iter().for_each(|offset| spoil(disk, *offset)),
        |disk| {
            spoil(disk, 3);
            rot(disk, 5);
        },
    ];
    for (case, harm) in harms.into_iter().enumerate() {
        for node in [1, 2] {
            let mut nodes = Nodes::with_records();
            nodes.restart(node, harm);
            nodes.lead(1, 2, &[1, 2, 3], &[1, 2, 3]);
            nodes.scrub(node);
            nodes.run_until("nothing is damaged", |n| n.damaged(node).is_empty());
            assert!(nodes.restored(node) > 0, "case {case}, node {node}");
            // Until a snapshot records the repair, recovery rejects the file again.
            nodes.run(100 * MS);
            nodes.write(1, 3, 100);
            nodes.restart(node, |_| ());
            nodes.lead(1, 3, &[1, 2, 3], &[1, 2, 3]);
            nodes.scrub(node);
            assert_eq!(
                (nodes.damaged(node), nodes.restored(node)),
                (vec![], 0),
                "case {case}"
            );
            nodes.run_until("everybody has it", |n| {
                (1..=3).all(|node| n.log_end(node) == Offset(63))
            });
            assert_eq!(
                batch::batches(&nodes.compare()).count(),
                63,
                "case {case}, node {node}"
            );
        }
    }
}

/// Neither disk can read the whole segment, but together they have all of it.
#[test]
fn two_disks_that_fail_in_different_places_make_each_other_whole() {
    let mut nodes = Nodes::with_copies(2);
    nodes.restart(1, |disk| spoil(disk, 1));
    nodes.restart(2, |disk| spoil(disk, 9));
    nodes.lead(1, 2, &[1, 2], &[1, 2]);
    for node in [1, 2] {
        nodes.scrub(node);
    }
    for node in [1, 2] {
        nodes.run_until("nothing is damaged", |n| n.damaged(node).is_empty());
    }
    assert_eq!(batch::batches(&nodes.compare()).count(), 60);
}

#[test]
fn irreparable_damage_holds_up_no_other_repair() {
    let mut nodes = Nodes::with_records();
    for node in [1, 2, 3] {
        nodes.restart(node, |disk| rot(disk, 5));
    }
    nodes.restart(2, |disk| {
        [20, 40].iter().for_each(|offset| rot(disk, *offset));
        lose_file(disk, 30);
    });
    nodes.lead(1, 2, &[1, 2, 3], &[1, 2, 3]);
    nodes.scrub(2);
    assert!(nodes.damaged(2).len() > 3);
    nodes.run_until("the rest is healed", |n| n.damaged(2) == [5]);
}

/// No replica serves the part of the damaged range below the log start.
#[test]
fn damage_around_the_log_start_is_repaired() {
    let faults: [fn(&mut SimDisk); 3] = [
        |disk| (13..18).for_each(|offset| rot(disk, offset)),
        |disk| spoil(disk, 17),
        |disk| lose_file(disk, 17),
    ];
    for fault in faults {
        let mut nodes = Nodes::with_records();
        let cut = RecordDeletion {
            partition: partition(),
            before: Some(Offset(15)),
        };
        let deleted = nodes.work(1, WorkKind::DeleteRecords(vec![(0, cut)]));
        assert_matches!(&deleted, WorkResult::DeleteRecords(parts) if parts[0].1.error.is_none());
        nodes.restart(2, fault);
        nodes.scrub(2);
        nodes.run_until("it is repaired", |n| n.restored(2) > 0 && n.damaged(2).is_empty());
        nodes.run(1_000 * MS);
        assert_eq!(batch::batches(&nodes.compare()).count(), 45);
    }
}

#[test]
fn a_bad_sector_is_replaced_though_its_records_are_deleted_first() {
    let mut nodes = Nodes::with_records();
    nodes.restart(2, |disk| spoil(disk, 12));
    let since = nodes.now().wall_ms;
    nodes.store(2).scrub(partition(), since);
    nodes.run_until("the scrub finds it", |n| !n.damaged(2).is_empty());
    let cut = RecordDeletion {
        partition: partition(),
        before: Some(Offset(21)),
    };
    nodes.work(1, WorkKind::DeleteRecords(vec![(0, cut)]));
    assert_eq!((nodes.restored(2), nodes.damaged(2)), (0, Vec::new()));
    nodes.run_until("the segment is replaced", |n| n.restored(2) > 0);
    nodes.run(1_000 * MS);
    assert_eq!(batch::batches(&nodes.compare()).count(), 39);
}

/// The follower has the committed part, but has restarted and knows an older high watermark. Its fetches end in the damage.
#[test]
fn the_committed_part_of_a_damaged_tail_is_repaired() {
    let mut nodes = Nodes::with_copies(2);
    nodes.write(1, 2, 5_000);
    nodes.run_until("it is committed", |n| {
        n.store(1).view(partition()).unwrap().high_watermark == Offset(62)
    });
    nodes.lead(1, 2, &[1, 2], &[1]);
    nodes.write(1, 2, 5_000);
    nodes.store(1).request_checkpoint();
    nodes.run(1_000 * MS);
    nodes.restart(1, |disk| [61, 62].iter().for_each(|offset| rot(disk, *offset)));
    nodes.restart(2, |_| ());
    nodes.lead(1, 3, &[1, 2], &[1, 2]);
    nodes.scrub(1);
    nodes.run_until("only the uncommitted record is damaged", |n| n.damaged(1) == [62]);
}

/// Below `min.insync.replicas`, a restarted leader's high watermark stays at the stored value. A failed replica would
/// be deleted after it has verified only that much.
#[test]
fn a_leader_repairs_and_supplies_records_above_a_stale_high_watermark() {
    let mut nodes = Nodes::new(2);
    nodes.lead(1, 1, &[1, 2], &[1]);
    nodes.write(1, 60, 5_000);
    nodes.store(1).request_checkpoint();
    nodes.run(500 * MS);
    nodes.send_metadata(2);
    nodes.run_until("it is committed", |n| {
        n.store(2)
            .view(partition())
            .is_some_and(|view| view.high_watermark == Offset(60))
    });
    nodes.settings[0] = ("min.insync.replicas", "2");
    // The leader crashes before it has journaled the high watermark.
    nodes.lead(1, 2, &[1], &[]);
    nodes.restart(1, |_| ());
    nodes.store(2).request_checkpoint();
    nodes.run(500 * MS);
    nodes.lead(1, 3, &[1], &[]);
    for (node, offset) in [(1, 25), (2, 40)] {
        nodes.restart(node, |disk| rot(disk, offset));
        nodes.scrub(node);
        nodes.run(1_500 * MS);
        assert_eq!(nodes.restored(node), 1, "the damage stays");
    }
    assert_eq!(
        nodes.store(1).view(partition()).unwrap().high_watermark,
        Offset(0)
    );
}

#[cfg(feature = "canary")]
#[test]
#[should_panic(expected = "the damage stays")]
fn a_repair_that_ends_at_a_stale_high_watermark_is_caught() {
    use crate::testing::canary::Canary;
    Canary::set(Some(Canary::RepairEndsAtStaleWatermark));
    a_leader_repairs_and_supplies_records_above_a_stale_high_watermark();
}

/// The leader may have acknowledged those records alone, so nothing skips them unasked.
#[test]
fn a_lost_tail_that_no_replica_has_blocks_followers_until_it_is_given_up() {
    let mut nodes = Nodes::new(2);
    nodes.lead(1, 1, &[1], &[1]);
    nodes.write(1, 5, 5_000);
    nodes.store(1).request_checkpoint();
    nodes.run(500 * MS);
    nodes.lead(1, 2, &[1, 2], &[]);
    nodes.restart(1, |disk| lose_file(disk, 0));
    nodes.send_metadata(2);
    nodes.write(1, 1, 100);
    nodes.run(3_000 * MS);
    assert_eq!(
        (nodes.log_end(2), nodes.damaged(1)),
        (Offset(0), vec![0, 1, 2, 3, 4])
    );
    let first = FetchPartition {
        partition: partition(),
        epoch: None,
        offset: Offset(0),
        max_bytes: 1 << 20,
        last_fetched_epoch: None,
        durable_end: None,
    };
    let fetch = WorkKind::Fetch {
        reader: Default::default(),
        min_bytes: 1,
        max_bytes: 1 << 20,
        parts: vec![(0, first)],
    };
    let result = nodes.work(1, fetch);
    assert_matches!(&result, WorkResult::Fetch(parts) if parts[0].1.fetched.error == Some(WireError::DamagedRange),
        "a consumer is not told that retrying is futile: {result:?}");
    let command = RepairCommand {
        partition: partition(),
        kind: RepairKind::Range,
        first: Offset(0),
        next: Offset(5),
        confirmed: true,
    };
    let result = nodes.work(1, WorkKind::Repair(vec![(0, command)]));
    assert_matches!(&result, WorkResult::Repair(parts) if parts[0].1.done);
    nodes.run_until("the next record is committed", |n| {
        n.store(2).view(partition()).unwrap().high_watermark == Offset(6)
    });
}
