//! A completed deletion leaves no state behind.

use std::assert_matches;

use super::*;
use crate::NodeId;

fn left(rig: &Rig) -> (usize, bool) {
    let reported = rig
        .controller
        .changes
        .since(0)
        .any(|(_, item)| matches!(item, Item::Deleted(_)));
    (rig.controller.deletions.len(), reported)
}

/// Otherwise every event would scan all deletions of the term, and every starting broker would repeat them.
#[test]
fn a_deletion_that_is_over_is_forgotten() {
    let mut rig = Rig::new(3);
    for _ in 0..3 {
        rig.create("t", 130, &[]);
        assert_matches!(rig.response(delete("t")), Response::DeleteTopic);
    }
    rig.run(4);
    assert_eq!(left(&rig), (0, false));
    let tombstones = rig.store.list(TOMBSTONES).unwrap();
    assert!(tombstones.is_empty(), "{tombstones:?}");
    rig.kill(2);
    rig.start(2, 2);
    rig.run(3);
    assert_eq!(rig.brokers[&2].deletions, 0);
    rig.check_metadata_propagated();
}

/// Node 4 knows the topic but has no replica, so the deletion does not wait for it.
#[test]
fn a_broker_that_missed_a_deletion_drops_the_topic_later() {
    let mut rig = Rig::new(4);
    let id = rig.create_on("t", &[&[1, 2, 3]]);
    rig.run(2);
    rig.brokers.get_mut(&4).unwrap().up = false;
    assert_matches!(rig.response(delete("t")), Response::DeleteTopic);
    rig.create_on("t", &[&[1, 2, 3]]);
    rig.run(5);
    assert_eq!(left(&rig), (0, false));
    assert!(rig.brokers[&4].topics.contains_key(&id));
    // The same incarnation returns, before or after its session timed out.
    rig.brokers.get_mut(&4).unwrap().up = true;
    rig.run(2);
    rig.check_metadata_propagated();
    rig.brokers.get_mut(&4).unwrap().up = false;
    assert_matches!(rig.response(delete("t")), Response::DeleteTopic);
    rig.run(70);
    rig.brokers.get_mut(&4).unwrap().up = true;
    rig.run(3);
    rig.check_metadata_propagated();
    assert_eq!(rig.controller.topics().count(), 0);
}

#[test]
fn a_tombstone_that_a_full_store_keeps_goes_when_there_is_room() {
    let mut rig = Rig::new(3);
    rig.create("t", 1, &[]);
    assert_matches!(rig.response(delete("t")), Response::DeleteTopic);
    rig.full = true;
    rig.run(5);
    assert_eq!(left(&rig), (1, true));
    rig.full = false;
    rig.run(50);
    assert_eq!(left(&rig), (0, false));
    assert!(rig.store.list(TOMBSTONES).unwrap().is_empty());
}

/// A replica that is being added while the topic is deleted must be in the tombstone.
#[test]
fn a_deletion_knows_of_replicas_that_were_just_added() {
    let mut rig = Rig::new(4);
    rig.create_on("t", &[&[1, 2, 3]]);
    let moved = rig.call(reassign(0, &[1, 2, 4]));
    let deleted = rig.call(delete("t"));
    let late = rig.call(reassign(0, &[1, 2, 3]));
    // The broker dies before it has reported anything.
    rig.brokers.get_mut(&4).unwrap().up = false;
    rig.run(3);
    assert_matches!(rig.responses.remove(&deleted), Some(Response::DeleteTopic));
    for call in [moved, late] {
        let unknown = Some(WireError::UnknownTopicOrPartition);
        let response = rig.responses.remove(&call);
        assert!(
            matches!(&response, Some(Response::Reassign))
                || matches!(&response, Some(Response::Refused(refusal)) if refusal.error == unknown),
            "{response:?}"
        );
    }
    assert_eq!(
        rig.controller.metrics().deletions_pending,
        1,
        "node 4 may have files"
    );
    rig.start(4, 4);
    rig.run(4);
    assert_eq!(left(&rig), (0, false));
    assert!(!rig.controller.elections.has_requests() && rig.controller.elections.dirty().is_empty());
}

#[test]
fn a_report_on_one_replica_does_not_complete_the_deletion_of_its_topic() {
    let mut rig = Rig::new(2);
    let topic = rig.create_on("t", &[&[1, 2], &[1, 2]]);
    rig.brokers.get_mut(&2).unwrap().deaf = true;
    rig.response(delete("t"));
    rig.run(3);
    for (partitions, pending) in [(vec![0], 1), (vec![], 0)] {
        let report = ringfence_protocol::native::PartitionsDropped { topic, partitions };
        rig.brokers.get_mut(&2).unwrap().dropped.push(report);
        rig.run(3);
        assert_eq!(rig.controller.metrics().deletions_pending, pending);
    }
}

#[test]
fn where_nothing_is_deleted_a_topic_stays() {
    let mut rig = Rig::new(1);
    rig.controller.settings.limits.deletion = false;
    let id = rig.create("t", 1, &[]);
    assert_matches!(rig.response(delete("t")), Response::Refused(refusal)
        if refusal.error == Some(WireError::TopicDeletionDisabled));
    assert_eq!(rig.record(id, 0).leader, Some(NodeId(1)));
}

#[test]
fn a_broker_that_lost_the_full_update_after_a_deletion_gets_it_again() {
    let mut rig = Rig::new(3);
    rig.create_on("t", &[&[1, 2]]);
    rig.run(3);
    rig.brokers.get_mut(&3).unwrap().deaf = true;
    rig.response(delete("t"));
    rig.run(8);
    assert_eq!(left(&rig), (0, false));
    rig.brokers.get_mut(&3).unwrap().deaf = false;
    rig.create_on("t", &[&[1, 2]]);
    rig.run(3);
    rig.check_metadata_propagated();
}
