//! Controller scenarios on an in-memory store.

mod cluster_admin;
mod deletion;
mod exhausted;
mod expansions;
mod features;
mod handovers;
mod inherited;
mod invariants;
mod isolation;
mod late_copies;
mod memory;
mod moves;
mod registry;
mod restores;
mod rig;
mod shortfalls;
mod stale;
mod takeover;
mod voters;

use std::assert_matches;

use ringfence_protocol::native::Request;
use ringfence_protocol::native::{
    AddPartitions, DeleteTopic, ElectRequest, ElectionKind, FailedReplica, Move, ReassignRequest,
};

use super::*;
use crate::metadata::MetadataStore;
use crate::metadata::records::{CONTROLLER_EPOCH, PARTITIONS, TOMBSTONES, TopicRecord};
use crate::{LeaderEpoch, NodeId, WireError};
use rig::{Rig, assignment, create, create_on};

fn delete(name: &str) -> Request<BufSlice> {
    Request::DeleteTopic(DeleteTopic {
        name: name.into(),
        id: TopicId::default(),
    })
}

fn reassign(partition: u32, replicas: &[u32]) -> Request<BufSlice> {
    Request::Reassign(ReassignRequest {
        topic: "t".into(),
        moves: vec![Move {
            partition,
            replicas: replicas.iter().map(|node| NodeId(*node)).collect(),
        }],
    })
}

fn elect(kind: ElectionKind) -> Request<BufSlice> {
    Request::Elect(ElectRequest {
        kind,
        topic: "t".into(),
        partitions: Vec::new(),
    })
}

#[test]
fn a_new_topic_is_led_and_whole_and_everybody_knows() {
    let mut rig = Rig::new(4);
    let id = rig.create("t", 300, &[("retention.ms", "5")]);
    rig.run(1);
    for index in 0..300 {
        let record = rig.record(id, index);
        assert_eq!(record.leader, Some(record.replicas[0]));
        assert_eq!((record.replicas.len(), &record.isr), (3, &record.replicas));
    }
    let topic = &rig.controller.topics[&id].topic;
    assert_eq!(topic.settings.min_insync_replicas, 2, "of three, two are enough");
    rig.check_metadata_propagated();
    assert_matches!(rig.response(create("t", 1, &[])), Response::Refused(refusal)
        if refusal.error == Some(WireError::TopicAlreadyExists));
}

/// The record is written and the transition is legal, because the partition never had a leader.
#[test]
fn a_new_partition_may_lose_its_only_broker_before_it_is_led() {
    let mut rig = Rig::new(3);
    // A fenced shard is not elected.
    rig.brokers.get_mut(&1).unwrap().fenced = true;
    rig.run(2);
    let id = rig.create_on("t", &[&[1]]);
    rig.run(2);
    assert_eq!(rig.record(id, 0).leader, None);
    rig.kill(1);
    rig.run(3);
    let record = rig.record(id, 0);
    assert_eq!((record.leader, record.leader_epoch), (None, 0), "{record:?}");
    assert!(record.partition_epoch > 0, "{record:?}");
    assert_eq!(rig.controller.metrics().illegal_transitions, 0);
    rig.start(1, 1);
    rig.run(3);
    assert_eq!(rig.record(id, 0).leader, Some(NodeId(1)));
    rig.check_metadata_propagated();
}

#[test]
fn a_killed_leader_is_replaced_at_once() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    let before = rig.record(id, 0);
    let leader = before.leader.unwrap();
    rig.kill(leader.0);
    rig.run(1);
    let after = rig.record(id, 0);
    assert!(after.leader.is_some_and(|node| node != leader));
    assert_eq!(after.leader_epoch, before.leader_epoch + 1);
    assert_eq!(after.isr.len(), 2);
    rig.start(leader.0, leader.0 as u8);
    rig.run(3);
    let with_all: Vec<(u32, u64)> = after.replicas.iter().map(|node| (node.0, 0)).collect();
    rig.request_isr(id, &with_all);
    assert_eq!(rig.record(id, 0).isr.len(), 3);
    rig.check_metadata_propagated();
}

/// The broker has none of the records that an ISR member must have.
#[test]
fn a_broker_on_another_disk_leaves_the_sets_before_it_hears_anything() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    rig.kill(2);
    rig.start(2, 77);
    rig.send_heartbeat(2);
    assert!(rig.brokers[&2].topics.is_empty());
    rig.run(3);
    let record = rig.record(id, 0);
    assert!(!record.isr.contains(&NodeId(2)) && !record.eligible.contains(&NodeId(2)));
    rig.check_metadata_propagated();
}

#[test]
fn an_isr_change_that_names_an_earlier_incarnation_is_refused() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    let leader = rig.record(id, 0).leader.unwrap();
    let other = if leader == NodeId(2) { 3 } else { 2 };
    rig.kill(other);
    rig.start(other, 77);
    rig.run(3);
    assert_eq!(rig.record(id, 0).isr.len(), 2);
    rig.request_isr(id, &[(1, 0), (2, 1), (3, 1)]);
    assert_eq!(rig.record(id, 0).isr.len(), 2);
    rig.request_isr(id, &[(1, 0), (other, 2), (leader.0, 0)]);
    assert_eq!(
        rig.record(id, 0).isr.len(),
        if leader == NodeId(1) || other == 1 { 2 } else { 3 }
    );
}

/// A restart loses records acknowledged from memory. If all replicas restarted, the longest log leads.
#[test]
fn a_restart_costs_the_place_where_memory_was_enough() {
    for least in ["1", "2"] {
        let mut rig = Rig::new(3);
        let id = rig.create(
            "t",
            1,
            &[("durability", "memory"), ("min.insync.replicas", least)],
        );
        rig.brokers.get_mut(&2).unwrap().end = 10;
        for node in 1..=3 {
            assert!(!rig.record(id, 0).unclean);
            rig.start(node, node as u8);
            rig.run(3);
        }
        let record = rig.record(id, 0);
        assert_eq!(
            (record.leader, &record.isr[..]),
            (Some(NodeId(2)), &[NodeId(2)][..])
        );
        assert!(record.eligible.is_empty(), "the others lost what they had");
        assert!(record.unclean, "logs may be cut below what was committed");
    }
}

/// The restored store names node 1 as leader and lacks all later changes.
#[test]
fn an_old_store_is_noticed_and_the_longest_log_leads() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[("min.insync.replicas", "2")]);
    let backup = rig.store.clone();
    for node in 1..=3 {
        let fake = rig.brokers.get_mut(&node).unwrap();
        (fake.followed, fake.end) = (ControllerEpoch(7), u64::from(node % 3) * 10);
    }
    rig.store = backup;
    rig.take_over();
    // It collects the brokers' copies for a session.
    rig.run(rig.settings.session_ms as usize / 50 + 3);
    assert!(rig.resigned.take().is_some_and(|why| why.contains("backup")));
    let epoch = rig
        .store
        .read(CONTROLLER_EPOCH)
        .unwrap()
        .expect("it was raised")
        .value;
    assert!(String::from_utf8(epoch).unwrap().contains("\"epoch\":1007"));
    rig.take_over();
    rig.run(12);
    let record = rig.record(id, 0);
    assert_eq!(
        (record.leader, &record.isr[..]),
        (Some(NodeId(2)), &[NodeId(2)][..]),
        "{record:?}"
    );
    assert!(record.leader_epoch > 1_000_000 && !record.unclean);
    assert_eq!(rig.resigned, None, "once is enough");
}

/// A missing replica may have a longer log, but the wait for it is limited.
#[test]
fn a_tail_that_is_lost_everywhere_is_waited_for() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[("durability", "memory")]);
    for node in 1..=3 {
        rig.kill(node);
    }
    rig.run(8);
    for node in [1, 2] {
        rig.start(node, node as u8);
    }
    rig.run(8);
    let record = rig.record(id, 0);
    assert_eq!(
        (record.leader, &record.eligible[..]),
        (None, &[NodeId(3)][..]),
        "node 3 may live on, unheard"
    );
    rig.start(3, 77);
    rig.send_heartbeat(3);
    rig.kill(3);
    rig.run(8);
    assert_eq!(rig.record(id, 0).leader, None);
    rig.now.mono += rig.settings.recovery_wait_ms * MS;
    rig.run(8);
    let record = rig.record(id, 0);
    assert!(record.leader.is_some() && record.unclean, "{record:?}");
}

/// The first incarnation on the empty disk ended before the records reflected the loss.
#[test]
fn an_incarnations_loss_is_remembered_until_it_is_admitted() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[("min.insync.replicas", "3")]);
    rig.kill(2);
    rig.start(2, 77);
    rig.send_heartbeat(2);
    rig.kill(2);
    rig.start(2, 77);
    rig.run(3);
    let record = rig.record(id, 0);
    assert!(
        !record.isr.contains(&NodeId(2)) && !record.eligible.contains(&NodeId(2)),
        "{record:?}"
    );
    // The same holds when an incarnation returns after a timeout.
    rig.kill(3);
    rig.start(3, 78);
    rig.send_heartbeat(3);
    let generation = rig.brokers[&3].generation;
    rig.step(Event::Refused {
        node: NodeId(3),
        generation,
    });
    rig.run(3);
    let record = rig.record(id, 0);
    assert!(
        !record.isr.contains(&NodeId(3)) && !record.eligible.contains(&NodeId(3)),
        "{record:?}"
    );
    rig.check_metadata_propagated();
}

/// Otherwise its replicas would be on the brokers that reported first.
#[test]
fn a_creation_waits_until_the_live_brokers_are_known() {
    let mut rig = Rig::new(3);
    rig.take_over();
    rig.send_heartbeat(1);
    let call = rig.call(create("early", 1, &[]));
    assert!(!rig.responses.contains_key(&call));
    rig.run(4);
    let Some(Response::CreateTopic(made)) = rig.responses.remove(&call) else {
        panic!("no topic");
    };
    assert_eq!(rig.record(made.id, 0).replicas.len(), 3);
}

/// Otherwise a topic created during a rolling restart would lack a replica for good.
#[test]
fn an_offline_broker_gets_replicas_too() {
    let mut rig = Rig::new(3);
    rig.kill(2);
    rig.run(1);
    let id = rig.create("t", 12, &[]);
    for index in 0..12 {
        let record = rig.record(id, index);
        assert_eq!(
            (record.replicas.len(), record.replicas[2]),
            (3, NodeId(2)),
            "{record:?}"
        );
        assert!(record.leader.is_some_and(|leader| leader != NodeId(2)) && record.isr.len() == 2);
    }
    rig.start(2, 2);
    rig.run(3);
    assert_eq!(rig.record(id, 0).replicas[2], NodeId(2));
    // A broker that was drained before it stopped is not expected back.
    for index in 0..12 {
        rig.response(reassign(index, &[1, 3]));
    }
    rig.kill(2);
    rig.run(3);
    let id = rig.create("after", 1, &[]);
    assert_eq!(rig.record(id, 0).replicas.len(), 2);
}

#[test]
fn new_partitions_are_where_their_maker_wants_them() {
    let mut rig = Rig::new(3);
    let grow = |total, replicas: &[&[u32]], validate_only| {
        Request::AddPartitions(AddPartitions {
            name: "t".to_owned(),
            total,
            assignment: assignment(replicas),
            validate_only,
        })
    };
    let id = rig.create_on("t", &[&[3, 1], &[2, 3]]);
    for refused in [
        create_on("twice", &[&[3, 3]]),
        create_on("nowhere", &[&[3, 4]]),
        create_on("uneven", &[&[3, 1], &[2]]),
        create_on("none", &[&[]]),
        grow(4, &[&[1, 2]], false),
        grow(3, &[&[1]], true),
    ] {
        let Response::Refused(refusal) = rig.response(refused) else {
            panic!()
        };
        assert_eq!(
            refusal.error,
            Some(WireError::InvalidReplicaAssignment),
            "{refusal:?}"
        );
    }
    for (replicas, validate_only) in [([1, 2], true), ([2, 1], false)] {
        let response = rig.response(grow(3, &[&replicas], validate_only));
        assert_matches!(response, Response::AddPartitions);
    }
    for (index, replicas) in [[3, 1], [2, 3], [2, 1]].into_iter().enumerate() {
        let record = rig.record(id, index as u32);
        assert_eq!(
            (&*record.replicas, record.leader),
            (
                &replicas.iter().copied().map(NodeId).collect::<Vec<_>>()[..],
                Some(NodeId(replicas[0]))
            )
        );
    }
}

#[test]
fn a_controlled_shutdown_moves_all_leaders_away() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 30, &[]);
    rig.brokers.get_mut(&2).unwrap().leaving = true;
    rig.run(2);
    rig.finish_handovers();
    assert!((0..30).all(|index| rig.record(id, index).leader != Some(NodeId(2))));
    assert!(
        (0..30).all(|index| rig.record(id, index).isr.len() == 2),
        "nobody has to wait for it"
    );
    let led = rig
        .controller
        .metrics()
        .elections_for(ElectionCause::ControlledShutdown);
    assert_eq!(led, 10, "it led a third");
    // The last replica has no successor.
    let alone = rig.create("alone", 1, &[]);
    rig.kill(2);
    for node in [1, 3] {
        rig.brokers.get_mut(&node).unwrap().leaving = true;
    }
    rig.run(3);
    assert!(rig.record(alone, 0).leader.is_some());
}

#[test]
fn a_stopping_controller_waits_until_all_brokers_have_its_metadata() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 30, &[]);
    rig.run(4);
    assert!(rig.controller.has_propagated_decisions(NodeId(2)));
    rig.brokers.get_mut(&2).unwrap().leaving = true;
    rig.run(2);
    rig.finish_handovers();
    assert!((0..30).all(|index| rig.record(id, index).leader != Some(NodeId(2))));
    assert!(
        !rig.controller.has_propagated_decisions(NodeId(2)),
        "the news are on their way"
    );
    rig.run(4);
    assert!(rig.controller.has_propagated_decisions(NodeId(2)));
}

/// A leader counts the proposed ISR members until it sees a newer record, so one must be written.
#[test]
fn a_refused_isr_change_gets_a_response_too() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    let leader = rig.record(id, 0).leader.unwrap();
    let other = (1..=3).find(|node| *node != leader.0).unwrap();
    rig.brokers.get_mut(&other).unwrap().leaving = true;
    rig.run(2);
    let before = rig.record(id, 0);
    assert!(!before.isr.contains(&NodeId(other)));
    rig.request_isr(id, &[(1, 0), (2, 0), (3, 0)]);
    let refused = rig.record(id, 0);
    assert_eq!(
        (&refused.isr, refused.leader_epoch),
        (&before.isr, before.leader_epoch)
    );
    assert_eq!(refused.partition_epoch, before.partition_epoch + 1);
    // So is a request that only retracts an earlier one.
    let present: Vec<(u32, u64)> = before.isr.iter().map(|node| (node.0, 0)).collect();
    rig.request_isr(id, &present);
    assert_eq!(rig.record(id, 0).partition_epoch, before.partition_epoch + 2);
    rig.check_metadata_propagated();
}

#[test]
fn everybody_down_and_up_again_loses_no_place() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 9, &[]);
    (1..=3).for_each(|node| rig.kill(node));
    rig.start(1, 1);
    rig.take_over();
    rig.run(5);
    assert!(rig.brokers[&1].topics.is_empty(), "it waits for the others");
    rig.start(2, 2);
    rig.start(3, 3);
    rig.run(3);
    for index in 0..9 {
        let record = rig.record(id, index);
        assert_eq!(
            (record.leader, record.isr.len()),
            (Some(record.replicas[0]), 3),
            "{record:?}"
        );
    }
    rig.check_metadata_propagated();
}

#[test]
fn a_protected_topic_stays() {
    let mut rig = Rig::new(1);
    let id = rig.create("t", 1, &[("deletion.protection", "true")]);
    let call = rig.call(delete("t"));
    let refused = rig.responses.remove(&call);
    let disabled = Some(WireError::TopicDeletionDisabled);
    assert_matches!(&refused, Some(Response::Refused(refusal)) if refusal.error == disabled);
    assert!(
        rig.controller
            .record(PartitionId { topic: id, index: 0 })
            .is_some()
    );
}

#[test]
fn a_deletion_waits_for_offline_brokers_but_frees_the_name() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 5, &[]);
    rig.kill(3);
    rig.run(1);
    assert_matches!(rig.response(delete("t")), Response::DeleteTopic);
    let again = rig.create("t", 1, &[]);
    rig.run(4);
    assert_eq!(rig.controller.metrics().deletions_pending, 1);
    rig.take_over();
    rig.run(70);
    assert_eq!(rig.controller.metrics().deletions_pending, 1);
    rig.start(3, 3);
    rig.run(5);
    assert_eq!(rig.controller.metrics().deletions_pending, 0);
    let left = rig.store.snapshot();
    assert!(
        left.iter().all(|(key, _)| !key.contains(&id.to_string())),
        "{left:?}"
    );
    assert!(
        rig.controller
            .record(PartitionId {
                topic: again,
                index: 0
            })
            .is_some()
    );
    rig.check_metadata_propagated();
}

#[test]
fn a_partition_moves_when_the_new_replicas_are_in_sync() {
    let mut rig = Rig::new(4);
    let id = rig.create("t", 1, &[]);
    let before = rig.record(id, 0);
    let new = (1..=4)
        .find(|node| !before.replicas.contains(&NodeId(*node)))
        .unwrap();
    let old = before.leader.unwrap();
    let target: Vec<u32> = before.replicas[1..].iter().map(|it| it.0).chain([new]).collect();
    assert_matches!(rig.response(reassign(0, &target)), Response::Reassign);
    let moving = rig.record(id, 0);
    assert_eq!((moving.replicas.len(), moving.leader), (4, Some(old)));
    rig.request_isr(id, &[(1, 0), (2, 0), (3, 0), (4, 0)]);
    rig.run(3);
    let after = rig.record(id, 0);
    let target: Vec<_> = target.into_iter().map(NodeId).collect();
    assert_eq!(after.replicas, target);
    assert!(after.leader.is_some_and(|leader| target.contains(&leader)));
    assert!(
        after.dropping.is_empty(),
        "the old replica was deleted: {after:?}"
    );
    assert_matches!(rig.response(reassign(0, &[])), Response::Refused(refusal)
        if refusal.error == Some(WireError::NoReassignmentInProgress));
    // A cancelled reassignment.
    rig.response(reassign(
        0,
        &before.replicas.iter().copied().map(|it| it.0).collect::<Vec<_>>(),
    ));
    rig.response(reassign(0, &[]));
    rig.run(3);
    let back = rig.record(id, 0);
    assert_eq!(
        (&back.replicas, back.adding.len() + back.removing.len()),
        (&target, 0)
    );
    rig.check_metadata_propagated();
}

#[test]
fn an_unclean_election_takes_the_longest_log() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[("min.insync.replicas", "1")]);
    let leader = rig.record(id, 0).leader.unwrap();
    rig.request_isr(id, &[(leader.0, 0)]);
    rig.kill(leader.0);
    rig.run(3);
    assert_eq!(rig.record(id, 0).leader, None, "nobody who lives has everything");
    let others: Vec<u32> = (1..=3).filter(|node| *node != leader.0).collect();
    rig.brokers.get_mut(&others[1]).unwrap().end = 50;
    rig.brokers.get_mut(&others[0]).unwrap().end = 49;
    let Response::Elect(results) = rig.response(elect(ElectionKind::Unclean)) else {
        panic!()
    };
    assert_eq!(results[0].leader, Some(NodeId(others[1])));
    let record = rig.record(id, 0);
    assert!(record.unclean && record.isr == [NodeId(others[1])]);
    assert_eq!(rig.controller.metrics().elections_for(ElectionCause::Unclean), 1);
}

#[test]
fn where_the_topic_says_so_an_unclean_election_comes_by_itself_but_not_at_once() {
    let mut rig = Rig::new(3);
    let settings = [
        ("min.insync.replicas", "1"),
        ("unclean.leader.election.enable", "true"),
    ];
    let session = 3000 / 50;
    let id = rig.create("t", 1, &settings);
    let leader = rig.record(id, 0).leader.unwrap();
    rig.request_isr(id, &[(leader.0, 0)]);
    rig.kill(leader.0);
    rig.run(session - 5);
    assert_eq!(rig.record(id, 0).leader, None, "it may come back");
    rig.run(10);
    let record = rig.record(id, 0);
    assert!(
        record.unclean && record.leader.is_some_and(|node| node != leader),
        "{record:?}"
    );
    assert_eq!(rig.controller.metrics().elections_for(ElectionCause::Unclean), 1);
    // A complete replica wins if it returns in time.
    rig.start(leader.0, leader.0 as u8);
    rig.run(3);
    let id = rig.create("u", 1, &settings);
    let leader = rig.record(id, 0).leader.unwrap();
    rig.request_isr(id, &[(leader.0, 0)]);
    rig.kill(leader.0);
    rig.run(session / 2);
    rig.start(leader.0, leader.0 as u8);
    rig.run(2 * session);
    let record = rig.record(id, 0);
    assert!(!record.unclean && record.leader == Some(leader), "{record:?}");
    // The next loss of the leader starts a new wait.
    rig.request_isr(id, &[(leader.0, 0)]);
    rig.kill(leader.0);
    rig.run(session / 2);
    rig.start(leader.0, leader.0 as u8);
    rig.run(session / 3);
    rig.kill(leader.0);
    rig.run(session / 2);
    assert_eq!(rig.record(id, 0).leader, None, "it may come back again");
}

#[test]
fn preferred_leaders_lead_again_on_request() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 6, &[]);
    rig.kill(1);
    rig.run(2);
    rig.start(1, 1);
    rig.run(3);
    let Response::Elect(results) = rig.response(elect(ElectionKind::Preferred)) else {
        panic!()
    };
    let refused = results.iter().filter(|result| result.error.is_some()).count();
    assert_eq!(refused, 2, "node 1 is not in sync: {results:?}");
    rig.catch_up(id);
    rig.response(elect(ElectionKind::Preferred));
    assert!((0..6).all(|index| {
        let record = rig.record(id, index);
        record.leader == Some(record.replicas[0])
    }));
    assert_eq!(
        rig.controller.metrics().elections_for(ElectionCause::Preferred),
        2
    );
}

/// A flapping broker must not move its partitions and their clients each time.
#[test]
fn preferred_leaders_lead_again_by_themselves_when_they_were_in_sync_for_a_while() {
    const WHILE: usize = 100;
    let mut rig = Rig::new(3);
    rig.controller.settings.rebalance_ms = 50 * WHILE as u64;
    let id = rig.create_on("t", &[&[1, 2, 3]]);
    for _ in 0..2 {
        rig.kill(1);
        rig.run(2);
        rig.start(1, 1);
        rig.run(WHILE * 2);
        assert_eq!(
            rig.record(id, 0).leader,
            Some(NodeId(2)),
            "it lives, and is not in sync"
        );
        rig.catch_up(id);
        rig.run(WHILE - 10);
        assert_eq!(
            rig.record(id, 0).leader,
            Some(NodeId(2)),
            "it has not been in sync for long"
        );
    }
    rig.run(10 + WHILE / 8);
    assert_eq!(rig.record(id, 0).leader, Some(NodeId(1)));
    assert_eq!(
        rig.controller.metrics().elections_for(ElectionCause::Preferred),
        1
    );
    rig.run(2 * WHILE);
    assert_eq!(
        rig.controller.metrics().elections_for(ElectionCause::Preferred),
        1
    );
}

/// Wherever a controller dies, the next one leaves nothing half done.
#[test]
fn a_take_over_at_every_step_of_everything() {
    for commits in 0..14 {
        let mut rig = Rig::new(3);
        rig.create("t", 2, &[]);
        rig.create("goes", 200, &[]);
        rig.run(1);
        rig.commits_left = commits;
        rig.call(create("comes", 9_000, &[]));
        rig.call(delete("goes"));
        rig.call(reassign(0, &[2, 1]));
        rig.call(elect(ElectionKind::Preferred));
        rig.kill(1);
        rig.run(4);
        rig.take_over();
        rig.start(1, 1);
        rig.run(10);
        rig.check_metadata_propagated();
        assert_eq!(rig.resigned, None);
        assert_eq!(rig.controller.metrics().illegal_transitions, 0);
        let made = rig.controller.topics().find(|topic| topic.name == "comes");
        assert!(made.is_none_or(|topic| topic.partitions.len() == 9_000));
        let ids: Vec<String> = rig
            .controller
            .topics()
            .map(|topic| topic.id.to_string())
            .collect();
        let orphans = rig
            .store
            .snapshot()
            .into_iter()
            .filter(|(key, _)| key.starts_with(PARTITIONS) && !ids.iter().any(|id| key.contains(id)));
        assert_eq!(orphans.count(), 0, "after {commits} commits");
        assert!(
            rig.controller
                .topics()
                .flat_map(|topic| &topic.partitions)
                .all(|record| record.leader.is_some())
        );
    }
}

#[test]
fn a_controller_that_was_replaced_gives_up() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    let mut old = rig.take_over();
    rig.run(3);
    rig.request_isr(id, &[(rig.record(id, 0).leader.unwrap().0, 0)]);
    let mut out = Vec::new();
    let leader = rig.record(id, 0).leader.unwrap();
    for node in 1..=3 {
        old.handle(
            rig.now,
            Event::Refused {
                node: NodeId(node),
                generation: 1,
            },
            &mut out,
        );
    }
    let commit = out.into_iter().find_map(|effect| match effect {
        Effect::Commit { write, transaction } => Some((write, transaction)),
        _ => None,
    });
    let (write, transaction) = commit.expect("it thinks that all are gone");
    let result = crate::metadata::MetadataStore::commit(&mut rig.store, transaction);
    let mut out = Vec::new();
    old.handle(rig.now, Event::Committed { write, result }, &mut out);
    assert_matches!(&out[..], [Effect::Resign { .. }]);
    assert_eq!(rig.record(id, 0).leader, Some(leader));
}

#[test]
fn a_controller_that_had_no_time_evicts_nobody() {
    let mut rig = Rig::new(2);
    rig.now.mono += 60_000 * MS;
    rig.step(Event::Tick);
    assert_eq!(rig.controller.live().count(), 2);
}

#[test]
fn two_processes_with_one_number_do_not_depose_each_other() {
    let mut rig = Rig::new(2);
    let twin = rig.brokers[&2].clone();
    rig.start(2, 99);
    rig.send_heartbeat(2);
    let refused = rig.responses.values().any(|response| {
        matches!(response, Response::Refused(refusal)
        if refusal.message.contains("choose another node.id"))
    });
    assert!(refused);
    *rig.brokers.get_mut(&2).unwrap() = twin;
    rig.run(2);
    assert_eq!(rig.controller.live().count(), 2);
}

#[test]
fn a_damaged_copy_loses_its_place_unless_it_is_the_only_one() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    let at = PartitionId { topic: id, index: 0 };
    let leader = rig.record(id, 0).leader.unwrap();
    rig.kill(leader.0);
    rig.start(leader.0, leader.0 as u8);
    rig.brokers.get_mut(&leader.0).unwrap().suspect = vec![damaged(at)];
    rig.run(3);
    let record = rig.record(id, 0);
    assert!(!record.isr.contains(&leader) && record.leader.is_some_and(|node| node != leader));
    let Request::CreateTopic(mut alone) = create("alone", 1, &[]) else {
        panic!()
    };
    alone.replication_factor = 1;
    let Response::CreateTopic(made) = rig.response(Request::CreateTopic(alone)) else {
        panic!()
    };
    let home = rig.record(made.id, 0).replicas[0];
    rig.kill(home.0);
    rig.run(1);
    rig.start(home.0, home.0 as u8);
    rig.brokers.get_mut(&home.0).unwrap().suspect = vec![damaged(PartitionId {
        topic: made.id,
        index: 0,
    })];
    rig.run(3);
    assert_eq!(
        rig.record(made.id, 0).leader,
        Some(home),
        "what is whole is served"
    );
}

fn damaged(partition: PartitionId) -> FailedReplica {
    let epoch = LeaderEpoch(0);
    FailedReplica { partition, epoch }
}

/// One failed write stops a replica until it is resynced; the others are complete.
#[test]
fn a_copy_that_takes_no_records_is_replaced() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    let partition = PartitionId { topic: id, index: 0 };
    let before = rig.record(id, 0);
    let leader = before.leader.unwrap();
    let epoch = LeaderEpoch(before.leader_epoch);
    let follower = before.replicas[1];
    rig.brokers.get_mut(&follower.0).unwrap().suspect = vec![FailedReplica { partition, epoch }];
    rig.run(2);
    let without = rig.record(id, 0);
    assert_eq!((without.leader, without.isr.len()), (Some(leader), 2));
    assert_eq!(
        without.leader_epoch,
        before.leader_epoch + 1,
        "what the leader knows of it ends with its epoch"
    );
    rig.run(3);
    assert_eq!(rig.record(id, 0), without, "once is enough");
    rig.request_isr(id, &[(1, 0), (2, 0), (3, 0)]);
    assert!(!rig.record(id, 0).isr.contains(&follower), "it is not whole yet");
    rig.brokers.get_mut(&follower.0).unwrap().suspect.clear();
    rig.run(1);
    rig.request_isr(id, &[(1, 0), (2, 0), (3, 0)]);
    assert_eq!(rig.record(id, 0).isr.len(), 3);
    let epoch = LeaderEpoch(rig.record(id, 0).leader_epoch);
    rig.brokers.get_mut(&leader.0).unwrap().suspect = vec![FailedReplica { partition, epoch }];
    rig.run(2);
    let after = rig.record(id, 0);
    assert!(after.leader.is_some_and(|node| node != leader) && !after.isr.contains(&leader));
}

/// The leader still has every record, and the followers can fetch them.
#[test]
fn the_last_leader_goes_on_though_its_copy_takes_no_records() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[("min.insync.replicas", "1")]);
    let partition = PartitionId { topic: id, index: 0 };
    let leader = rig.record(id, 0).leader.unwrap();
    let others: Vec<u32> = (1..=3).filter(|node| *node != leader.0).collect();
    others.iter().for_each(|node| rig.kill(*node));
    rig.run(2);
    let alone = rig.record(id, 0);
    let epoch = LeaderEpoch(alone.leader_epoch);
    rig.brokers.get_mut(&leader.0).unwrap().suspect = vec![FailedReplica { partition, epoch }];
    rig.run(3);
    assert_eq!(rig.record(id, 0), alone);
    rig.start(others[0], others[0] as u8);
    rig.run(3);
    rig.request_isr(id, &[(leader.0, 0), (others[0], 0)]);
    rig.run(1);
    let record = rig.record(id, 0);
    assert_eq!(
        (record.leader, &record.isr[..]),
        (Some(NodeId(others[0])), &[NodeId(others[0])][..])
    );
}

/// Every disk acknowledged record 10, but node 1's lost it.
#[test]
fn after_a_power_cut_everywhere_the_longest_log_leads() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 3, &[]);
    (1..=3).for_each(|node| rig.kill(node));
    // The controller lost power too.
    rig.take_over();
    for node in 1..=3 {
        rig.start(node, node as u8);
        let fake = rig.brokers.get_mut(&node).unwrap();
        (fake.rebooted, fake.end) = (true, if node == 1 { 9 } else { 10 });
    }
    rig.run(2);
    assert_eq!(rig.record(id, 0).leader, None, "they are being compared");
    // A controller failover during the comparison loses no information.
    rig.take_over();
    rig.run(10);
    for index in 0..3 {
        let record = rig.record(id, index);
        assert_matches!(record.leader, Some(NodeId(2) | NodeId(3)), "{record:?}");
        assert!(
            !record.isr.contains(&NodeId(1)) && record.isr.len() == 2 && !record.unclean,
            "{record:?}"
        );
        assert!(record.eligible.is_empty());
    }
    rig.check_metadata_propagated();
}

#[test]
fn a_broker_that_lost_power_alone_catches_up_first() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    let leader = rig.record(id, 0).leader.unwrap();
    rig.kill(leader.0);
    rig.start(leader.0, leader.0 as u8);
    rig.brokers.get_mut(&leader.0).unwrap().rebooted = true;
    rig.run(3);
    let record = rig.record(id, 0);
    assert!(record.leader.is_some_and(|node| node != leader) && !record.isr.contains(&leader));
    rig.request_isr(id, &[(1, 0), (2, 0), (3, 0)]);
    assert_eq!(rig.record(id, 0).isr.len(), 3);
    // The replicas do not stay unverified for ever.
    (1..=3)
        .filter(|node| *node != leader.0)
        .for_each(|node| rig.kill(node));
    rig.run(2);
    assert_eq!(rig.record(id, 0).leader, Some(leader));
}

/// A machine snapshot was restored, so the broker cannot tell what it lacks.
#[test]
fn a_disk_put_back_to_an_earlier_state_counts_as_another() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    rig.kill(2);
    rig.start(2, 2);
    rig.run(3);
    let fake = &rig.brokers[&2];
    let (generation, lives) = (fake.generation, fake.lives.clone());
    rig.kill(2);
    rig.start(2, 2);
    let fake = rig.brokers.get_mut(&2).unwrap();
    // Its boot generation equals that of the last incarnation.
    (fake.generation, fake.lives) = (
        generation,
        vec![lives[0], crate::metadata::features::incarnation_id(99)],
    );
    rig.run(3);
    let record = rig.record(id, 0);
    assert!(
        !record.isr.contains(&NodeId(2)) && !record.eligible.contains(&NodeId(2)),
        "{record:?}"
    );
    assert_eq!(rig.controller.live().count(), 3);
}

#[test]
fn a_shard_that_takes_no_writes_leads_nothing() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 3, &[]);
    rig.brokers.get_mut(&2).unwrap().fenced = true;
    rig.run(2);
    assert!((0..3).all(|index| {
        let record = rig.record(id, index);
        record.leader != Some(NodeId(2)) && !record.isr.contains(&NodeId(2))
    }));
    rig.brokers.get_mut(&2).unwrap().fenced = false;
    rig.run(2);
    assert_eq!(rig.controller.live().count(), 3);
}

#[test]
fn a_full_store_refuses_people_and_keeps_the_controller() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    rig.full = true;
    assert_matches!(rig.response(create("u", 300, &[])), Response::Refused(refusal)
        if refusal.error == Some(WireError::StorageError));
    let leader = rig.record(id, 0).leader.unwrap();
    rig.kill(leader.0);
    rig.run(5);
    assert_eq!(rig.record(id, 0).leader, Some(leader), "nothing can be decided");
    assert_eq!(rig.resigned, None);
    rig.full = false;
    rig.run(25);
    assert!(rig.record(id, 0).leader.is_some_and(|node| node != leader));
    rig.create("u", 300, &[]);
    rig.run(1);
    rig.check_metadata_propagated();
}

/// Only the added replica is in the ISR. Cancelling the reassignment must not delete the last complete replica.
#[test]
fn a_move_taken_back_keeps_a_copy_that_others_need() {
    let mut rig = Rig::new(4);
    let id = rig.create("t", 1, &[("min.insync.replicas", "1")]);
    let before = rig.record(id, 0);
    let new = (1..=4)
        .find(|node| !before.replicas.contains(&NodeId(*node)))
        .unwrap();
    let target = [new, before.replicas[1].0, before.replicas[2].0];
    rig.response(reassign(0, &target));
    let leader = before.leader.unwrap();
    rig.request_isr(id, &[(leader.0, 0), (new, 0)]);
    rig.kill(leader.0);
    rig.run(2);
    assert_eq!(rig.record(id, 0).isr, [NodeId(new)]);
    rig.response(reassign(0, &[]));
    rig.run(3);
    let record = rig.record(id, 0);
    assert_eq!(
        (record.leader, &record.isr[..]),
        (Some(NodeId(new)), &[NodeId(new)][..]),
        "{record:?}"
    );
    assert!(record.dropping.is_empty());
    rig.start(leader.0, leader.0 as u8);
    rig.run(3);
    rig.request_isr(id, &[(1, 0), (2, 0), (3, 0), (4, 0)]);
    rig.run(3);
    let record = rig.record(id, 0);
    assert!(
        !record.replicas.contains(&NodeId(new)) && record.isr.len() == 3 && record.dropping.is_empty(),
        "{record:?}"
    );
}

/// With a lower minimum the leader commits alone, and replicas that left the ISR lack those records.
#[test]
fn a_lower_minimum_ends_what_was_eligible() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    let leader = rig.record(id, 0).leader.unwrap();
    rig.request_isr(id, &[(leader.0, 0)]);
    assert_eq!(rig.record(id, 0).eligible.len(), 2);
    let alter = Request::AlterTopic(ringfence_protocol::native::AlterTopic {
        name: "t".into(),
        set: vec![ringfence_protocol::native::Setting {
            key: "min.insync.replicas".into(),
            value: "1".into(),
        }],
        unset: Vec::new(),
    });
    assert_matches!(rig.response(alter), Response::AlterTopic);
    rig.kill(leader.0);
    rig.run(3);
    let record = rig.record(id, 0);
    assert_eq!(
        (record.leader, &record.eligible[..]),
        (None, &[leader][..]),
        "{record:?}"
    );
}
