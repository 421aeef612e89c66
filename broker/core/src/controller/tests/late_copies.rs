//! Changes of replicas and members that are made before the newest copy of the metadata arrives.

use std::assert_matches;

use ringfence_protocol::native::ForgetBroker;
use ringfence_protocol::native::balance::BalanceRequest;

use super::restores::{alter, cluster, restore, run_terms};
use super::*;
use crate::NodeId;
use crate::metadata::memory::Memory;

fn move_to(rig: &mut Rig, replicas: &[u32]) {
    let response = rig.response(reassign(0, replicas));
    assert_matches!(response, Response::Reassign);
}

fn touch(rig: &mut Rig, _: TopicId) {
    rig.response(alter("t", "segment.ms", Some("900")));
}

/// Only brokers 3 and 4 see `change`, and are down while the store is lost, or is restored so that no other notices.
fn without_newest_copies(replicas: &[u32], is_lost: bool, change: fn(&mut Rig, TopicId)) -> (Rig, TopicId) {
    let mut rig = cluster(4);
    let id = rig.create_on("t", &[replicas]);
    rig.run(3);
    (1..=2).for_each(|node| rig.kill(node));
    rig.run(3);
    let backup = if is_lost { Memory::default() } else { rig.store.clone() };
    change(&mut rig, id);
    rig.run(3);
    (3..=4).for_each(|node| rig.kill(node));
    (1..=2).for_each(|node| rig.start(node, node as u8));
    rig.store = backup;
    rig.take_over();
    run_terms(&mut rig);
    assert_eq!(rig.controller.unreconciled(), if is_lost { 2 } else { 0 });
    (rig, id)
}

fn return_late(rig: &mut Rig, nodes: &[u32]) {
    rig.take_over();
    let epoch = rig.controller.epoch;
    nodes.iter().for_each(|node| rig.start(*node, *node as u8));
    run_terms(rig);
    assert!(rig.controller.epoch > epoch, "a copy was merged");
    assert_eq!(rig.controller.unreconciled(), 0);
}

/// Checks that the only broker with records is elected, and returns the replicas once the others have copied them.
fn replicas_from(rig: &mut Rig, id: TopicId, holder: u32) -> Vec<u32> {
    rig.brokers.get_mut(&holder).unwrap().end = 10;
    return_late(rig, &[3, 4]);
    assert_eq!(rig.record(id, 0).isr, [NodeId(holder)]);
    rig.catch_up(id);
    rig.record(id, 0).replicas.into_iter().map(|it| it.0).collect()
}

#[test]
fn a_move_before_the_election_goes_on_from_the_replicas_of_the_late_copy() {
    for target in [&[1, 2][..], &[1, 3], &[3, 1], &[1]] {
        let (mut rig, id) = without_newest_copies(&[1, 3], true, |rig, id| {
            move_to(rig, &[4]);
            rig.catch_up(id);
        });
        assert_eq!(rig.record(id, 0).leader, None);
        move_to(&mut rig, target);
        assert_eq!(replicas_from(&mut rig, id, 4), target);
    }
}

#[test]
fn a_move_that_finished_before_the_restore_was_noticed_keeps_its_records() {
    let (mut rig, id) = without_newest_copies(&[1], false, touch);
    move_to(&mut rig, &[2]);
    rig.catch_up(id);
    assert_eq!(rig.record(id, 0).replicas, [NodeId(2)]);
    assert_eq!(replicas_from(&mut rig, id, 2), [2]);
}

#[test]
fn a_move_in_the_backup_yields_to_a_later_one() {
    let mut rig = cluster(3);
    let id = rig.create_on("t", &[&[1]]);
    move_to(&mut rig, &[2]);
    let backup = rig.store.clone();
    move_to(&mut rig, &[3]);
    rig.catch_up(id);
    restore(&mut rig, backup);
    assert_eq!(rig.record(id, 0).replicas, [NodeId(3)]);
}

#[test]
fn a_move_that_is_cancelled_before_the_election_deletes_no_replica() {
    let mut rig = cluster(2);
    let id = rig.create_on("t", &[&[1]]);
    move_to(&mut rig, &[2]);
    rig.run(3);
    rig.kill(2);
    restore(&mut rig, Memory::default());
    // A repeated cancellation has the same target.
    (0..2).for_each(|_| move_to(&mut rig, &[]));
    rig.brokers.get_mut(&2).unwrap().end = 10;
    rig.start(2, 2);
    run_terms(&mut rig);
    assert_eq!(rig.record(id, 0).isr, [NodeId(2)]);
    rig.catch_up(id);
    assert_eq!(rig.record(id, 0).replicas, [NodeId(1)]);
}

#[test]
fn a_late_copy_undoes_no_drain_throttle_or_removal() {
    let (mut rig, _) = without_newest_copies(&[1, 2], true, touch);
    let request = BalanceRequest::Drain {
        node: NodeId(1),
        force: true,
    };
    rig.step(Event::Balance {
        call: u64::MAX,
        request,
    });
    rig.response(Request::Throttle(ringfence_protocol::native::ThrottleRequest {
        bytes_per_second: 7,
    }));
    rig.response(Request::ForgetBroker(ForgetBroker { node: NodeId(4) }));
    return_late(&mut rig, &[3]);
    assert!(rig.controller.brokers.is_drained(NodeId(1)));
    assert_eq!(rig.controller.throttle, 7);
}

#[test]
fn a_topic_that_was_deleted_before_the_restore_was_noticed_stays_deleted() {
    let (mut rig, _) = without_newest_copies(&[1], false, touch);
    rig.response(delete("t"));
    rig.run(10);
    assert!(rig.controller.deletions.is_empty(), "the tombstone is gone");
    return_late(&mut rig, &[3, 4]);
    assert_eq!(rig.controller.topics().count(), 0);
}

#[test]
fn a_restore_keeps_only_the_drains_of_the_term_that_notices_it() {
    let (mut rig, _) = without_newest_copies(&[1], false, touch);
    for node in [2, 1] {
        rig.take_over();
        run_terms(&mut rig);
        rig.step(Event::Balance {
            call: u64::MAX - u64::from(node),
            request: BalanceRequest::Drain {
                node: NodeId(node),
                force: true,
            },
        });
        rig.run(10);
        assert!(rig.controller.brokers.is_drained(NodeId(node)));
    }
    assert!(rig.controller.epoch.0 < 1_000, "the restore is unnoticed");
    (3..=4).for_each(|node| rig.start(node, node as u8));
    run_terms(&mut rig);
    assert!(rig.controller.epoch.0 > 1_000, "the restore was noticed");
    assert_eq!(
        [1, 2].map(|node| rig.controller.brokers.is_drained(NodeId(node))),
        [true, false]
    );
}
