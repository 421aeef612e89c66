//! Controller failover at every step of each operation, and the next controller's takeover.

use super::*;
use crate::NodeId;
use crate::limits::tuning::Threshold;

/// An operation on a cluster of four nodes, of which 1 to 3 have the topic `t`.
struct Story {
    name: &'static str,
    begin: fn(&mut Rig, TopicId),
    /// Checks that the operation either completed or never began.
    check: fn(&Rig, TopicId) -> bool,
}

fn leads_nothing(rig: &Rig, node: u32) -> bool {
    let mut records = rig.controller.topics().flat_map(|topic| &topic.partitions);
    records.all(|record| record.leader.is_some_and(|leader| leader != NodeId(node)))
}

fn count(rig: &Rig, name: &str) -> Option<usize> {
    let topic = rig.controller.topics().find(|topic| topic.name == name);
    topic.map(|topic| topic.partitions.len())
}

const STORIES: [Story; 9] = [
    Story {
        name: "creation",
        begin: |rig, _| _ = rig.call(create("new", 2_000, &[])),
        check: |rig, _| [None, Some(2_000)].contains(&count(rig, "new")),
    },
    Story {
        name: "growth",
        begin: |rig, _| {
            let (name, assignment) = ("t".to_owned(), Vec::new());
            let (total, validate_only) = (2_000, false);
            rig.call(Request::AddPartitions(AddPartitions {
                name,
                total,
                assignment,
                validate_only,
            }));
        },
        check: |rig, _| [Some(2), Some(2_000)].contains(&count(rig, "t")),
    },
    Story {
        name: "deletion",
        begin: |rig, _| _ = rig.call(delete("t")),
        check: |rig, id| {
            let text = id.to_string();
            let named = |(key, found): &(String, Versioned)| {
                key.contains(&text) || String::from_utf8_lossy(&found.value).contains(&text)
            };
            let left = rig.store.snapshot().iter().filter(|record| named(record)).count();
            // The topic, its partitions and the record of its altered settings, or nothing at all.
            rig.controller.deletions.is_empty() && left == if count(rig, "t").is_some() { 3 } else { 0 }
        },
    },
    // Node 4 is added and catches up; node 1, the leader, is removed.
    Story {
        name: "reassignment",
        begin: |rig, id| {
            rig.call(reassign(0, &[4, 2, 3]));
            rig.run(2);
            rig.catch_up(id);
            rig.run(2);
        },
        check: |rig, id| {
            let record = rig.record(id, 0);
            [[1, 2, 3], [4, 2, 3]]
                .map(|it| it.map(NodeId).to_vec())
                .contains(&record.replicas)
                && record.isr.len() == 3
        },
    },
    Story {
        name: "a reassignment that is taken back",
        begin: |rig, id| {
            rig.call(reassign(0, &[4, 2, 3]));
            rig.run(2);
            // The added replica is complete, so it is removed only once the others have caught up.
            rig.request_isr(id, &[(1, 0), (4, 0)]);
            rig.call(reassign(0, &[]));
            rig.run(2);
            rig.catch_up(id);
            rig.run(2);
        },
        check: |rig, id| {
            let mut record = rig.record(id, 0);
            // Replicas that were to be removed are listed last.
            record.replicas.sort_unstable();
            [[1, 2, 3], [2, 3, 4]]
                .iter()
                .any(|nodes| record.replicas.iter().map(|it| it.0).eq(nodes.iter().copied()))
                && record.isr.len() == 3
        },
    },
    Story {
        name: "election after a crash",
        begin: |rig, _| rig.kill(1),
        check: |rig, _| leads_nothing(rig, 1),
    },
    Story {
        name: "preferred election",
        begin: |rig, id| {
            rig.kill(1);
            rig.run(1);
            rig.start(1, 1);
            rig.run(2);
            rig.catch_up(id);
            rig.call(elect(ElectionKind::Preferred));
        },
        check: |rig, id| rig.record(id, 0).isr.len() == 3,
    },
    Story {
        name: "unclean election",
        begin: |rig, id| {
            rig.request_isr(id, &[(1, 0)]);
            rig.kill(1);
            rig.run(2);
            rig.call(elect(ElectionKind::Unclean));
            rig.run(2);
            // The complete replica returns, in case no leader was elected.
            rig.start(1, 1);
        },
        check: |rig, id| rig.record(id, 0).isr.len() == 3,
    },
    Story {
        name: "controlled shutdown",
        begin: |rig, _| rig.brokers.get_mut(&1).unwrap().leaving = true,
        check: |rig, _| leads_nothing(rig, 1),
    },
];

/// Kills the controller after `commits` commits of the operation. Returns whether it had already finished.
fn replay(story: &Story, commits: usize, last_is_lost: bool) -> bool {
    let mut rig = Rig::new(4);
    let id = rig.create_on("t", &[&[1, 2, 3], &[2, 3, 1]]);
    rig.response(moves::set_minimum(1));
    (rig.commits_left, rig.last_is_lost) = (commits, last_is_lost);
    (story.begin)(&mut rig, id);
    rig.run(4);
    let over = rig.commits_left > 0;
    rig.take_over();
    rig.run(4);
    rig.catch_up(id);
    rig.run(6);
    let context = format!(
        "{} after {commits} commits, the last one lost: {last_is_lost}",
        story.name
    );
    rig.check_metadata_propagated();
    assert_eq!(rig.resigned, None, "{context}");
    assert_eq!(rig.controller.metrics().illegal_transitions, 0, "{context}");
    for record in rig.controller.topics().flat_map(|topic| &topic.partitions) {
        let moving = record.adding.len() + record.removing.len() + record.dropping.len();
        assert!(record.leader.is_some() && moving == 0, "{context}: {record:?}");
    }
    let ids: Vec<String> = rig
        .controller
        .topics()
        .map(|topic| topic.id.to_string())
        .collect();
    let orphans = rig.store.list(PARTITIONS).unwrap();
    let mut orphans = orphans
        .iter()
        .filter(|(key, _)| !ids.iter().any(|id| key.contains(id)));
    assert_eq!(orphans.next(), None, "{context}");
    assert!(
        (story.check)(&rig, id),
        "{context}: {:?}",
        rig.controller.record(PartitionId { topic: id, index: 0 })
    );
    over
}

/// Whether or not a controller saw its last commit succeed, the next one leaves nothing half done.
#[test]
fn a_take_over_at_every_step_of_every_operation() {
    for story in &STORIES {
        for last_is_lost in [false, true] {
            let steps = (0..100).position(|commits| replay(story, commits, last_is_lost));
            assert!(steps.is_some_and(|steps| steps > 0), "{}: {steps:?}", story.name);
        }
    }
}

/// The short takeover wait and the session timeout, in rounds.
const HASTE: usize = 12;
const SESSION: usize = 60;

/// The broker was in no ISR when the last controller died, so its liveness changes no record.
#[test]
fn a_host_that_is_gone_for_good_holds_up_no_controller() {
    let mut rig = Rig::new(4);
    let id = rig.create_on("t", &[&[1, 2, 4]]);
    rig.vanish(4);
    rig.run(SESSION + 10);
    assert_eq!(rig.record(id, 0).isr, [NodeId(1), NodeId(2)]);
    rig.kill(1);
    rig.take_over();
    rig.run(HASTE);
    assert_eq!(rig.record(id, 0).leader, Some(NodeId(2)));
    // If it is alive after all, it is admitted.
    rig.start(4, 4);
    rig.run(2);
    rig.catch_up(id);
    assert_eq!(rig.record(id, 0).isr, [NodeId(2), NodeId(4)]);
    rig.check_metadata_propagated();
}

/// The records name it as a leader or ISR member, and it may only be slow.
#[test]
fn a_silent_host_with_a_place_is_waited_for() {
    let mut rig = Rig::new(3);
    let id = rig.create_on("t", &[&[1, 2, 3]]);
    rig.vanish(1);
    rig.take_over();
    rig.run(SESSION - 5);
    let record = rig.record(id, 0);
    assert_eq!((record.leader, record.isr.len()), (Some(NodeId(1)), 3));
    rig.run(10);
    let record = rig.record(id, 0);
    assert_eq!(
        (record.leader, &record.isr[..]),
        (Some(NodeId(2)), &[NodeId(2), NodeId(3)][..])
    );
}

/// With many partitions, a full update followed by the failover's changes takes twice as long.
#[test]
fn a_new_controller_speaks_when_the_dead_are_replaced_or_the_store_is_slow() {
    for slow in [false, true] {
        let mut rig = Rig::new(3);
        let id = rig.create_on("t", &[&[1, 2, 3]]);
        rig.brokers.get_mut(&1).unwrap().up = false;
        rig.take_over();
        let known = |rig: &Rig| {
            let fake = &rig.brokers[&2];
            (fake.epoch == rig.controller.epoch()).then(|| fake.topics[&id].partitions[0].leader)
        };
        [2, 3].into_iter().for_each(|node| rig.send_heartbeat(node));
        assert!(rig.controller.has_taken_over());
        assert_eq!(known(&rig), None);
        if slow {
            rig.now.mono += 300 * MS;
            rig.step(Event::Tick);
            assert_eq!(known(&rig), Some(Some(NodeId(1))));
        }
        rig.run(2);
        assert_eq!(known(&rig), Some(Some(NodeId(2))));
    }
}

/// etcd is restored to a backup from this controller's own term, so its writes still pass the guard.
#[test]
fn a_store_that_goes_back_within_a_term_is_not_believed() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    let backup = rig.store.clone();
    let old = rig.record(id, 0);
    // Since the backup, one replica has led and accepted records alone.
    rig.request_isr(id, &[(3, 0)]);
    for node in [1, 2] {
        rig.kill(node);
        rig.start(node, node as u8);
    }
    rig.brokers.get_mut(&3).unwrap().end = 10;
    rig.run(3);
    assert_eq!(rig.record(id, 0).leader, Some(NodeId(3)));
    rig.store = backup;
    rig.step(Event::Restored);
    rig.run(1);
    assert!(rig.resigned.is_some(), "what it knows is not what the store has");
    rig.take_over();
    rig.run(100);
    let new = rig.record(id, 0);
    assert_eq!(
        new.leader,
        Some(NodeId(3)),
        "the one with most, not one of the backup's {old:?}"
    );
    assert!(new.leader_epoch >= 1_000_000, "{new:?}");
}

/// The controller reaches the store but few brokers, which may still reach each other.
#[test]
fn a_controller_that_does_not_hear_most_brokers_stands_back() {
    for (count, silent, leaves) in [
        (3, 2, true),
        (3, 1, false),
        (4, 2, false),
        (5, 3, true),
        (5, 5, true),
        (2, 1, false),
    ] {
        let mut rig = Rig::new(count);
        let id = rig.create("t", count, &[]);
        let before = rig.record(id, 0);
        for node in 0..silent {
            // The brokers' last heartbeats are at different times.
            rig.vanish(count - node);
            rig.run(3);
        }
        rig.run(70);
        assert_eq!(rig.resigned.is_some(), leaves, "{silent} of {count}");
        assert_eq!(rig.record(id, 0) == before, leaves, "{silent} of {count}");
    }
}

#[test]
fn the_successor_of_a_resigned_controller_goes_on_with_the_brokers_it_reaches() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    [2, 3].into_iter().for_each(|node| rig.vanish(node));
    rig.run(70);
    assert!(rig.resigned.is_some());
    rig.take_over();
    rig.run(70);
    assert!(rig.resigned.is_none() && rig.controller.has_taken_over());
    assert_eq!(rig.record(id, 0).leader, Some(NodeId(1)));
}

#[test]
fn a_controller_that_hears_nobody_takes_no_leader_away() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 1, &[]);
    let before = rig.record(id, 0);
    rig.take_over();
    for _ in 0..=SESSION {
        rig.now.mono += 50 * MS;
        rig.step(Event::Tick);
    }
    assert!(rig.resigned.is_some() && !rig.controller.has_taken_over());
    assert_eq!(rig.record(id, 0), before);
}

/// After a cluster-wide power cut, the controller marks the partition leaderless and dies. The next one first hears a
/// broker whose disk lost acknowledged records, while the others restart again.
#[test]
fn a_new_controller_waits_for_all_brokers_that_lost_power() {
    let mut rig = Rig::new(4);
    // Node 4 has no replica and must not shorten the wait.
    let id = rig.create_on("t", &[&[1, 2, 3]]);
    (1..=4).for_each(|node| rig.kill(node));
    rig.take_over();
    for node in 1..=4 {
        rig.start(node, node as u8);
        let fake = rig.brokers.get_mut(&node).unwrap();
        (fake.rebooted, fake.end) = (true, if node == 3 { 8 } else { 9 });
        rig.send_heartbeat(node);
    }
    while rig.record(id, 0).leader.is_some() {
        rig.run(1);
    }
    for node in [1, 2] {
        rig.kill(node);
    }
    rig.take_over();
    rig.run(3);
    let decided = (rig.controller.has_taken_over(), rig.record(id, 0).leader);
    assert_eq!(decided, (false, None), "node 3 may have lost something");
    for node in [1, 2] {
        rig.start(node, node as u8);
        rig.brokers.get_mut(&node).unwrap().end = 9;
    }
    rig.run(10);
    assert!(rig.record(id, 0).leader.is_some_and(|node| node != NodeId(3)));
}

#[test]
#[cfg(feature = "canary")]
#[should_panic(expected = "node 3 may have lost something")]
fn a_new_controller_that_hurries_after_an_outage_is_caught() {
    use crate::testing::canary::Canary;
    Canary::set(Some(Canary::UnverifiedBrokerEndsWait));
    a_new_controller_waits_for_all_brokers_that_lost_power();
}

#[test]
fn slow_loading_does_not_use_up_the_brokers_time() {
    let mut rig = Rig::new(3);
    let id = rig.create("t", 3, &[]);
    let before = rig.record(id, 0);
    rig.take_over();
    rig.now.mono += 2 * rig.settings.session_ms * MS;
    rig.controller.start_timeouts(rig.now);
    rig.run(3);
    assert!(rig.controller.has_taken_over());
    assert_eq!(rig.controller.metrics().lost_brokers, 0);
    assert_eq!(rig.record(id, 0), before);
}

#[test]
fn a_failover_of_many_topics_is_decided_over_several_steps() {
    let mut rig = Rig::new(3);
    for number in 0..rig.controller.tuning.limit(Threshold::DecidedChunks) + 50 {
        rig.call(create(&format!("t{number}"), 1, &[]));
    }
    rig.run(3);
    rig.kill(1);
    assert_eq!(rig.controller.elections.dirty().len(), 50);
    assert!(rig.controller.writes.is_burst());
    rig.run(3);
    assert!(leads_nothing(&rig, 1));
    rig.check_metadata_propagated();
}
