//! Data directories that went back in time, or exist twice.

use std::assert_matches;

use super::*;
use crate::NodeId;

/// Rounds after which a comparison no longer waits for a replica that it can do without.
const GRACE: usize = 190;

fn cluster(min_isr: u32) -> (Rig, TopicId) {
    let mut rig = Rig::new(3);
    let id = rig.create_on("t", &[&[1, 2, 3]]);
    rig.response(moves::set_minimum(min_isr));
    (rig, id)
}

/// A cluster whose brokers were killed one by one, node 1 last.
fn killed_in_turn(min_isr: u32) -> (Rig, TopicId) {
    let (mut rig, id) = cluster(min_isr);
    for node in [3, 2, 1] {
        rig.kill(node);
        rig.run(1);
    }
    (rig, id)
}

/// Starts a broker with `end` records and no clean shutdown.
fn recover(rig: &mut Rig, node: u32, end: u64) {
    rig.start(node, node as u8);
    let fake = rig.brokers.get_mut(&node).unwrap();
    (fake.rebooted, fake.end) = (true, end);
}

/// The leader after some rounds, and whether its election was unclean.
fn leader_after(rig: &mut Rig, id: TopicId, rounds: usize) -> Option<(u32, bool)> {
    rig.run(rounds);
    let record = rig.record(id, 0);
    Some((record.leader?.0, record.unclean))
}

#[test]
fn a_crashed_candidate_waits_for_a_second_one_under_any_controller() {
    let (mut rig, id) = killed_in_turn(2);
    recover(&mut rig, 1, 10);
    recover(&mut rig, 3, 5);
    assert_eq!(leader_after(&mut rig, id, 10 * GRACE), None);
    // The next controller gives up on node 1 before it first hears it.
    rig.vanish(1);
    rig.take_over();
    rig.run(GRACE);
    rig.brokers.get_mut(&1).unwrap().up = true;
    assert_eq!(leader_after(&mut rig, id, GRACE), None);
    recover(&mut rig, 2, 20);
    assert_eq!(leader_after(&mut rig, id, 4), Some((2, false)));
}

/// Nodes 1 and 2 are in the ISR of a topic that needs only one, and node 1 leads.
fn two_in_sync() -> (Rig, TopicId) {
    let (mut rig, id) = cluster(1);
    rig.request_isr(id, &[(1, 0), (2, 0)]);
    (rig, id)
}

#[test]
fn the_isr_does_not_shrink_to_a_host_that_died_unnoticed() {
    let failures: [fn(&mut Rig, u32); 5] = [
        Rig::kill,
        |rig, node| recover(rig, node, 20),
        |rig, node| rig.brokers.get_mut(&node).unwrap().leaving = true,
        |rig, node| rig.brokers.get_mut(&node).unwrap().fenced = true,
        |rig, node| {
            recover(rig, node, 20);
            rig.run(3);
            rig.take_over();
        },
    ];
    for (case, fail) in failures.into_iter().enumerate() {
        for (lost, intact) in [(1, 2), (2, 1)] {
            let (mut rig, id) = two_in_sync();
            rig.vanish(lost);
            fail(&mut rig, intact);
            rig.run(GRACE);
            if rig.resigned.is_some() {
                rig.take_over();
                rig.run(GRACE);
            }
            // The host returns with an empty disk.
            rig.start(lost, 9);
            recover(&mut rig, intact, 20);
            assert_eq!(
                leader_after(&mut rig, id, GRACE),
                Some((intact, false)),
                "case {case}"
            );
        }
    }
}

#[test]
fn the_isr_shrinks_to_a_live_broker_with_its_next_heartbeat() {
    for (killed, survivor) in [(1, 2), (2, 1)] {
        let (mut rig, id) = two_in_sync();
        rig.kill(killed);
        assert_eq!(leader_after(&mut rig, id, 1), Some((survivor, false)));
        assert_eq!(rig.record(id, 0).isr, [NodeId(survivor)]);
    }
}

#[test]
fn a_crashed_broker_is_not_admitted_while_its_removal_from_the_isr_is_postponed() {
    let (mut rig, id) = two_in_sync();
    rig.vanish(1);
    recover(&mut rig, 2, 0);
    rig.run(10);
    assert!(rig.controller.brokers.is_arriving(NodeId(2)));
    rig.brokers.get_mut(&1).unwrap().up = true;
    rig.run(1);
    assert_eq!(
        (rig.record(id, 0).isr, rig.controller.live().count()),
        (vec![NodeId(1)], 3)
    );
}

#[test]
fn a_wiped_broker_whose_removal_was_postponed_never_leads() {
    for fails_over in [false, true] {
        let (mut rig, id) = two_in_sync();
        rig.start(4, 4);
        rig.vanish(1);
        rig.kill(2);
        rig.start(2, 9);
        rig.run(3);
        rig.kill(2);
        rig.run(GRACE);
        assert_eq!(rig.record(id, 0).eligible, [NodeId(1), NodeId(2)]);
        if fails_over {
            rig.take_over();
        }
        rig.start(2, 9);
        assert_eq!(leader_after(&mut rig, id, GRACE), None);
        assert_eq!(rig.record(id, 0).eligible, [NodeId(1)]);
    }
}

#[test]
fn an_operator_can_end_the_wait() {
    let (mut rig, id) = killed_in_turn(2);
    recover(&mut rig, 1, 10);
    rig.run(3);
    rig.response(elect(ElectionKind::Unclean));
    assert_eq!(leader_after(&mut rig, id, GRACE), Some((1, true)));
}

#[test]
fn a_cleanly_stopped_candidate_leads_at_once() {
    let (mut rig, id) = killed_in_turn(2);
    rig.start(2, 2);
    assert_eq!(leader_after(&mut rig, id, 1), Some((2, false)));
}

#[test]
fn two_of_three_candidates_are_enough() {
    for min_isr in [1, 2] {
        let (mut rig, id) = cluster(min_isr);
        (1..=3).for_each(|node| rig.kill(node));
        rig.take_over();
        recover(&mut rig, 1, 10);
        assert_eq!(leader_after(&mut rig, id, GRACE), None);
        recover(&mut rig, 3, 20);
        assert_eq!(leader_after(&mut rig, id, 4), Some((3, false)));
    }
}

#[test]
fn the_last_isr_member_yields_to_a_replica_with_more() {
    for (end, leader) in [(10, 2), (20, 1)] {
        let (mut rig, id) = killed_in_turn(1);
        recover(&mut rig, 1, end);
        assert_eq!(leader_after(&mut rig, id, GRACE / 2), None);
        recover(&mut rig, 2, 20);
        recover(&mut rig, 3, 15);
        assert_eq!(leader_after(&mut rig, id, 4), Some((leader, false)));
    }
}

#[test]
fn the_last_isr_member_is_compared_with_the_running_replicas_after_the_grace_period() {
    for (end, leader) in [(10, 1), (20, 2)] {
        let (mut rig, id) = killed_in_turn(1);
        recover(&mut rig, 1, 10);
        recover(&mut rig, 2, end);
        assert_eq!(leader_after(&mut rig, id, GRACE / 2), None);
        assert_eq!(leader_after(&mut rig, id, GRACE), Some((leader, false)));
    }
}

#[test]
fn the_winner_adopts_the_highest_log_start_before_it_is_elected() {
    let (mut rig, id) = killed_in_turn(1);
    for (node, start, end) in [(1, 8, 10), (2, 0, 14), (3, 0, 5)] {
        recover(&mut rig, node, end);
        rig.brokers.get_mut(&node).unwrap().start = start;
    }
    while leader_after(&mut rig, id, 1).is_none() {
        assert!(rig.now.mono < 10_000 * MS, "no election");
    }
    assert_eq!(leader_after(&mut rig, id, 0), Some((2, false)));
    assert_eq!(rig.brokers[&2].start, 8);
}

#[test]
fn an_election_in_flight_does_not_verify_the_next_incarnation() {
    let (mut rig, id) = cluster(2);
    rig.kill(1);
    recover(&mut rig, 2, 0);
    rig.send_heartbeat(2);
    assert_eq!(leader_after(&mut rig, id, 3), Some((3, false)));
}

#[test]
fn a_clone_does_not_displace_the_running_original() {
    for (port, starts) in [(0, 0), (0, 1), (7, 0), (7, 1), (7, 5)] {
        let (mut rig, id) = cluster(2);
        let (original, before) = (rig.brokers[&1].clone(), rig.record(id, 0));
        let clone = rig.brokers.get_mut(&1).unwrap();
        clone.port = port;
        clone.generation += starts;
        // A copy from before the original's start reaches the same generation.
        clone.lives.retain(|_| starts > 0);
        clone.lives.push(crate::metadata::features::incarnation_id(99));
        rig.send_heartbeat(1);
        let response = rig.responses.pop_last();
        assert_matches!(&response, Some((_, Response::Refused(refusal))) if refusal.error == Some(WireError::DuplicateBrokerRegistration));
        rig.brokers.insert(1, original);
        rig.run(3);
        assert_eq!(rig.record(id, 0), before);
    }
}

#[test]
fn a_reused_boot_generation_gets_a_new_leader_epoch() {
    let (mut rig, id) = cluster(2);
    let before = rig.record(id, 0);
    rig.kill(2);
    rig.start(2, 2);
    let fake = rig.brokers.get_mut(&2).unwrap();
    (fake.generation, fake.lives) = (1, vec![crate::metadata::features::incarnation_id(99)]);
    rig.run(5);
    let after = rig.record(id, 0);
    assert_eq!(
        (after.leader, after.leader_epoch),
        (before.leader, before.leader_epoch + 1)
    );
}

#[test]
fn all_brokers_may_return_at_other_addresses() {
    let (mut rig, id) = cluster(2);
    (1..=3).for_each(|node| rig.vanish(node));
    rig.take_over();
    for node in 1..=3 {
        recover(&mut rig, node, 20);
        rig.brokers.get_mut(&node).unwrap().port = 7;
    }
    assert_eq!(leader_after(&mut rig, id, 70), Some((1, false)));
}

/// Otherwise a replica that returns later would refuse to truncate what the operator has given up.
#[test]
fn an_unclean_election_is_remembered_until_all_replicas_have_caught_up() {
    let (mut rig, id) = killed_in_turn(1);
    rig.start(3, 3);
    rig.run(3);
    rig.response(elect(ElectionKind::Unclean));
    rig.start(2, 2);
    rig.run(3);
    rig.catch_up(id);
    rig.run(3);
    rig.kill(3);
    assert_eq!(leader_after(&mut rig, id, 3), Some((2, true)));
    assert_eq!(
        rig.controller.metrics.elections[ElectionCause::Unclean as usize],
        1
    );
    rig.start(1, 1);
    rig.start(3, 3);
    rig.run(3);
    rig.catch_up(id);
    rig.run(3);
    rig.kill(2);
    assert_eq!(leader_after(&mut rig, id, 3), Some((1, false)));
}
