//! A leader is rolled back within its epoch, and the forked batches are hard to compare.

use ringfence_engine::io::sim::{Crash, SimDisk};

use super::diverged_tails::{read_errors, saved};
use super::replica_repair::{rot, spoil};
use super::replicas::{Nodes, partition};
use super::rig::MS;
use crate::{NodeId, Offset};

/// Each batch fills an index interval and a segment.
const BYTES: usize = 40_000;
const END: Offset = Offset(8);

/// Node 1 leads. From offset 2 on, node 2 has `other_bytes` in each batch, and does not know of their commit. Nothing is
/// cached, and node 2 has not fetched yet.
fn forked(isr: &[u32], other_bytes: usize, touch: impl Fn(u32, &mut SimDisk)) -> Nodes {
    let mut nodes = Nodes::new(3);
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    nodes.write(1, 2, BYTES);
    nodes.run(300 * MS);
    nodes.lead(1, 1, &[1, 2, 3], &[1, 2]);
    let snapshot = nodes.disk(1).clone().crash(Crash::Kill, 1);
    nodes.write(1, 6, other_bytes);
    nodes.run_until("it is copied", |n| n.log_end(2) == END);
    nodes.stalled = Some(2);
    nodes.restart(1, |disk| *disk = snapshot);
    nodes.write(1, 6, BYTES);
    nodes.lead(1, 1, isr, &[1, 2]);
    for node in [1, 2] {
        nodes.store(node).request_checkpoint();
    }
    nodes.wait(1);
    for node in [1, 2] {
        nodes.restart(node, |disk| touch(node, disk));
    }
    nodes
}

fn high_watermark(nodes: &mut Nodes, node: u32) -> Offset {
    nodes.store(node).view(partition()).unwrap().high_watermark
}

#[test]
fn an_outage_of_either_disk_hides_no_fork() {
    for failing in [1, 2] {
        let mut nodes = forked(&[1], BYTES + 1, |_, _| ());
        nodes.disk(failing).add_fault(read_errors());
        nodes.stalled = None;
        nodes.wait(25);
        nodes.disk(failing).clear_faults();
        nodes.wait(2);
        assert!(
            nodes.log(1) == nodes.log(2),
            "the disk of node {failing} hid the fork"
        );
        assert_eq!(saved(&mut nodes, 2), Vec::from_iter(2..END.0));
    }
}

#[test]
fn an_outage_that_outlasts_the_retries_hides_no_fork() {
    let mut nodes = forked(&[1], BYTES + 1, |_, _| ());
    nodes.disk(2).add_fault(read_errors());
    nodes.stalled = None;
    nodes.wait(40);
    nodes.disk(2).clear_faults();
    nodes.wait(40);
    assert!(nodes.log(1) == nodes.log(2), "the logs differ");
}

/// The leader has committed its side of the fork. The follower could be a former leader that was rolled back.
#[test]
fn an_eligible_replica_trusts_no_tail_that_it_cannot_read() {
    let hides_fork = || {
        let mut nodes = forked(&[1], BYTES + 1, |_, _| ());
        nodes.settings[0] = ("min.insync.replicas", "2");
        nodes.record.eligible = vec![NodeId(2)];
        nodes.lead(1, 1, &[1], &[1, 2]);
        nodes.disk(2).add_fault(read_errors());
        nodes.stalled = None;
        nodes.wait(45);
        nodes.disk(2).clear_faults();
        nodes.wait(40);
        nodes.log(1) != nodes.log(2)
    };
    assert!(!hides_fork());
    #[cfg(feature = "canary")]
    {
        use crate::testing::canary::Canary;
        Canary::set(Some(Canary::CandidateTrustsUnreadTail));
        assert!(hides_fork(), "the canary is caught");
    }
}

#[test]
fn a_candidate_confirms_no_record_that_could_not_be_compared() {
    for failing in [1, 2] {
        let mut nodes = forked(&[1, 2], BYTES + 1, |_, _| ());
        nodes.disk(failing).add_fault(read_errors());
        nodes.stalled = None;
        nodes.wait(100);
        assert!(high_watermark(&mut nodes, 1) < END, "disk {failing}");
        assert_eq!(nodes.log_end(2), END, "disk {failing}");
    }
}

/// The follower's withdrawal does not reach the controller, so it stays eligible until the ISR has its minimum without it.
#[test]
fn a_lower_minimum_releases_a_follower_whose_tail_stays_unreadable() {
    let mut nodes = forked(&[1, 2], BYTES, |node, disk| {
        if node == 2 {
            (2..END.0).for_each(|offset| spoil(disk, offset));
        }
    });
    nodes.settings[0] = ("min.insync.replicas", "2");
    nodes.record.eligible = vec![NodeId(2)];
    nodes.lead(1, 1, &[1], &[1, 2]);
    nodes.stalled = None;
    nodes.write(1, 1, BYTES);
    nodes.wait(100);
    assert_eq!(nodes.log_end(2), END, "it waits");
    nodes.settings[0] = ("min.insync.replicas", "1");
    nodes.record.eligible.clear();
    nodes.lead(1, 1, &[1], &[1, 2]);
    nodes.wait(150);
    assert_eq!(high_watermark(&mut nodes, 2), Offset(END.0 + 1));
    assert!(nodes.log(1).is_ok() && nodes.log(1) == nodes.log(2));
}

#[test]
fn a_follower_that_each_commit_needs_waits_for_no_commit_of_its_unreadable_tail() {
    let mut nodes = Nodes::new(2);
    nodes.settings[0] = ("min.insync.replicas", "2");
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    nodes.write(1, 2, BYTES);
    nodes.run(300 * MS);
    nodes.record.eligible = vec![NodeId(2)];
    nodes.lead(1, 1, &[1], &[1, 2]);
    nodes.write(1, 6, BYTES);
    nodes.run_until("it is copied", |n| n.log_end(2) == END);
    nodes.store(2).request_checkpoint();
    nodes.wait(1);
    nodes.restart(2, |disk| (2..END.0).for_each(|offset| spoil(disk, offset)));
    // Otherwise the leader would commit what the follower had confirmed before.
    nodes.restart(1, |_| ());
    nodes.record.eligible.clear();
    nodes.lead(1, 1, &[1, 2], &[1, 2]);
    nodes.write(1, 1, BYTES);
    nodes.wait(25);
    assert_eq!(high_watermark(&mut nodes, 1), Offset(2));
    assert_eq!(nodes.log_end(2), END, "its disk may recover");
    nodes.wait(10);
    assert_eq!(high_watermark(&mut nodes, 2), END.plus(1));
    nodes.wait(100);
    assert!(nodes.log(1).is_ok() && nodes.log(1) == nodes.log(2));
}

#[test]
fn a_fork_that_begins_in_unreadable_batches_is_truncated_whole() {
    for damage in [rot, spoil] {
        let mut nodes = forked(&[1], BYTES + 1, |node, disk| {
            if node == 2 {
                damage(disk, 2);
            }
        });
        nodes.stalled = None;
        // The check and the save each wait for an outage to end.
        nodes.wait(70);
        assert!(nodes.log(1) == nodes.log(2), "the logs differ");
        assert_eq!(saved(&mut nodes, 2), Vec::from_iter(3..END.0));
    }
}

#[test]
fn damage_on_the_leader_delays_only_a_follower_that_may_lack_the_record() {
    for (isr, waits) in [(&[1, 2][..], false), (&[1], true)] {
        let mut nodes = forked(isr, BYTES, |node, disk| {
            if node == 1 {
                rot(disk, 3);
            }
        });
        nodes.stalled = None;
        nodes.wait(2);
        assert_eq!(high_watermark(&mut nodes, 2) < END, waits, "{isr:?}");
        // No other replica has the record, so this copy must be used in the end.
        nodes.wait(100);
        assert_eq!(high_watermark(&mut nodes, 2), END);
        assert!(nodes.log(1).is_ok() && nodes.log(1) == nodes.log(2), "{isr:?}");
    }
}

#[test]
fn an_unreadable_leader_holds_up_a_follower_only_while_the_isr_has_another_copy() {
    let mut nodes = forked(&[1], BYTES, |_, _| ());
    nodes.disk(1).add_fault(read_errors());
    nodes.lead(1, 1, &[1, 3], &[1, 2]);
    nodes.stalled = None;
    nodes.wait(100);
    assert!(high_watermark(&mut nodes, 2) < END);
    nodes.lead(1, 1, &[1], &[1, 2]);
    nodes.wait(35);
    assert_eq!(high_watermark(&mut nodes, 2), END);
}

#[test]
fn a_lone_leaders_outage_of_less_than_a_minute_hides_no_fork() {
    let mut nodes = forked(&[1], BYTES + 1, |_, _| ());
    nodes.disk(1).add_fault(read_errors());
    nodes.stalled = None;
    nodes.wait(55);
    nodes.disk(1).clear_faults();
    nodes.wait(2);
    assert!(nodes.log(1) == nodes.log(2), "the logs differ");
    assert_eq!(saved(&mut nodes, 2), Vec::from_iter(2..END.0));
}
