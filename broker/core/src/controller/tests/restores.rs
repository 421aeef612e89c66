//! Metadata that goes back in time, and brokers that have copies of it.

use std::assert_matches;

use ringfence_protocol::native::{AddPartitions, AlterTopic, DeleteTopic, Setting};

use super::rig::Keeper;
use super::*;
use crate::metadata::memory::Memory;

pub(super) fn cluster(count: u32) -> Rig {
    let mut rig = Rig::new(count);
    rig.keepers = (1..=count).map(|node| (node, Keeper::default())).collect();
    rig.take_over();
    rig.run(3);
    rig
}

/// Runs for longer than a session, with a new controller whenever one resigns.
pub(super) fn run_terms(rig: &mut Rig) {
    for _ in 0..300 {
        rig.run(1);
        if rig.resigned.is_some() {
            rig.take_over();
        }
    }
}

pub(super) fn restore(rig: &mut Rig, backup: Memory) {
    rig.run(3);
    rig.store = backup;
    rig.take_over();
    run_terms(rig);
}

/// `None` removes the setting.
pub(super) fn alter(name: &str, key: &str, value: Option<&str>) -> Request<BufSlice> {
    let set = value.map(|value| Setting {
        key: key.into(),
        value: value.into(),
    });
    Request::AlterTopic(AlterTopic {
        name: name.into(),
        set: Vec::from_iter(set),
        unset: Vec::from_iter(value.is_none().then(|| key.to_owned())),
    })
}

fn set_retention(rig: &mut Rig, name: &str, ms: &str) {
    assert_matches!(
        rig.response(alter(name, "retention.ms", Some(ms))),
        Response::AlterTopic
    );
}

/// Name, id, retention and replicas.
type Described = (String, TopicId, Option<u64>, Vec<Vec<NodeId>>);

fn topics(rig: &Rig) -> Vec<Described> {
    let describe = |topic: &Topic| {
        let replicas = topic.partitions.iter().map(|record| record.replicas.clone());
        (
            topic.name.clone(),
            topic.id,
            topic.settings.retention_ms,
            replicas.collect(),
        )
    };
    rig.controller.topics().map(describe).collect()
}

fn is_suspended(rig: &Rig, node: u32) -> bool {
    rig.keepers[&node]
        .records
        .topics()
        .all(|topic| topic.is_suspended)
}

#[test]
fn what_changed_since_the_backup_comes_back_from_the_brokers() {
    for is_lost in [false, true] {
        let mut rig = cluster(3);
        rig.create("grown", 100, &[("retention.ms", "5")]);
        let id = rig.create("replaced", 1, &[]);
        let backup = if is_lost { Memory::default() } else { rig.store.clone() };
        set_retention(&mut rig, "grown", "-1");
        rig.response(Request::AddPartitions(AddPartitions {
            name: "grown".into(),
            total: 300,
            assignment: Vec::new(),
            validate_only: false,
        }));
        let name = "replaced".into();
        rig.response(Request::DeleteTopic(DeleteTopic { name, id }));
        rig.run(5);
        rig.create_on("replaced", &[&[2], &[3]]);
        let before = topics(&rig);
        restore(&mut rig, backup);
        assert_eq!(topics(&rig), before);
        let mut records = rig.controller.topics().flat_map(|topic| &topic.partitions);
        assert!(
            records
                .all(|record| record.leader.is_some() && record.leader_epoch > 1_000_000 && !record.unclean)
        );
        assert!(!is_suspended(&rig, 1));
    }
}

#[test]
fn a_late_copy_is_waited_for_and_does_not_undo_the_operators_changes() {
    let mut rig = cluster(3);
    let backup = rig.store.clone();
    for name in ["left", "altered"] {
        rig.create_on(name, &[&[1, 2]]);
        set_retention(&mut rig, name, "5");
    }
    rig.run(3);
    (1..=2).for_each(|node| rig.kill(node));
    for name in ["left", "altered"] {
        set_retention(&mut rig, name, "70");
    }
    rig.run(3);
    rig.kill(3);
    (1..=2).for_each(|node| rig.start(node, node as u8));
    rig.store = backup;
    rig.take_over();
    run_terms(&mut rig);
    let retentions = |rig: &Rig| topics(rig).into_iter().map(|topic| topic.2).collect::<Vec<_>>();
    assert_eq!(retentions(&rig), [Some(5); 2]);
    assert!(is_suspended(&rig, 1) && rig.controller.unreconciled() == 1);
    set_retention(&mut rig, "altered", "900");
    rig.start(3, 3);
    run_terms(&mut rig);
    assert_eq!(retentions(&rig), [Some(70), Some(900)]);
    assert!(!is_suspended(&rig, 1));
}

#[test]
fn a_change_before_the_restore_is_noticed_outranks_a_copy_of_a_higher_epoch() {
    let mut rig = cluster(2);
    rig.create_on("t", &[&[1]]);
    rig.run(3);
    rig.kill(1);
    let (backup, epoch) = (rig.store.clone(), rig.controller.epoch);
    (0..3).for_each(|_| drop(rig.take_over()));
    set_retention(&mut rig, "t", "5");
    rig.run(3);
    rig.kill(2);
    rig.now.wall_ms += 1_000;
    (rig.store, rig.controller.epoch) = (backup, epoch);
    rig.take_over();
    rig.start(1, 1);
    set_retention(&mut rig, "t", "-1");
    rig.start(2, 2);
    run_terms(&mut rig);
    assert!(rig.controller.epoch.0 > 1_000, "the restore was noticed");
    assert_eq!(topics(&rig)[0].2, None);
}

/// Broker 3 alone has the newest copy, and is down while the metadata is restored.
fn restore_without_the_newest_copy() -> (Rig, TopicId) {
    let mut rig = cluster(3);
    let backup = rig.store.clone();
    let id = rig.create_on("topic", &[&[1, 2]]);
    rig.run(3);
    (1..=2).for_each(|node| rig.kill(node));
    set_retention(&mut rig, "topic", "70");
    rig.run(3);
    rig.kill(3);
    (1..=2).for_each(|node| rig.start(node, node as u8));
    rig.store = backup;
    rig.take_over();
    run_terms(&mut rig);
    (rig, id)
}

#[test]
fn a_late_copy_does_not_bring_back_a_topic_that_was_deleted_since() {
    let (mut rig, id) = restore_without_the_newest_copy();
    let name = "topic".into();
    rig.response(Request::DeleteTopic(DeleteTopic { name, id }));
    run_terms(&mut rig);
    assert!(rig.controller.deletions.is_empty(), "the tombstone is gone");
    rig.create_on("topic", &[&[2, 1]]);
    let before = topics(&rig);
    rig.take_over();
    rig.start(3, 3);
    run_terms(&mut rig);
    assert_eq!(topics(&rig), before);
}

#[test]
fn changes_after_an_interrupted_merge_survive_its_repetition() {
    let mut interrupted = 0;
    for commits in 1..4 {
        let (mut rig, _) = restore_without_the_newest_copy();
        rig.commits_left = commits;
        rig.start(3, 3);
        rig.run(10);
        rig.kill(3);
        rig.take_over();
        run_terms(&mut rig);
        interrupted += rig.controller.unreconciled();
        set_retention(&mut rig, "topic", "900");
        rig.take_over();
        rig.start(3, 3);
        run_terms(&mut rig);
        assert_eq!(topics(&rig)[0].2, Some(900), "after {commits} transactions");
    }
    assert!(interrupted > 0);
}

#[test]
fn a_merge_may_be_interrupted_after_any_transaction() {
    for commits in 0..6 {
        let mut rig = cluster(3);
        let backup = rig.store.clone();
        rig.create("large", 2_000, &[]);
        rig.create("small", 1, &[]);
        rig.run(3);
        let before = topics(&rig);
        rig.store = backup;
        rig.take_over();
        rig.commits_left = commits;
        rig.run(10);
        rig.take_over();
        run_terms(&mut rig);
        assert_eq!(topics(&rig), before, "after {commits} transactions");
    }
}

#[test]
fn intact_metadata_is_never_taken_for_restored() {
    let mut rig = cluster(3);
    rig.create("t", 3, &[]);
    rig.run(3);
    rig.kill(3);
    for _ in 0..300 {
        rig.take_over();
        rig.run(2);
    }
    rig.start(3, 3);
    rig.run(100);
    assert_eq!(rig.resigned, None);
}

#[test]
fn a_deletion_waits_for_a_broker_whose_record_was_lost_with_the_store() {
    for is_forgotten in [false, true] {
        let mut rig = cluster(3);
        let id = rig.create_on("t", &[&[1, 3]]);
        rig.kill(3);
        restore(&mut rig, Memory::default());
        rig.response(Request::DeleteTopic(DeleteTopic { name: "t".into(), id }));
        rig.take_over();
        run_terms(&mut rig);
        let left = rig.controller.deletions_left();
        assert_eq!((left.len(), &left[0].away[..]), (1, &[NodeId(3)][..]));
        if is_forgotten {
            let forget = Request::ForgetBroker(ringfence_protocol::native::ForgetBroker { node: NodeId(3) });
            assert_matches!(rig.response(forget), Response::ForgetBroker);
        } else {
            rig.start(3, 3);
        }
        run_terms(&mut rig);
        assert!(rig.controller.deletions_left().is_empty());
        assert_eq!(rig.controller.unreconciled(), 0);
    }
}

#[test]
fn a_late_copy_yields_to_a_removed_setting_whatever_the_clock_says() {
    let (mut rig, _) = restore_without_the_newest_copy();
    let before = topics(&rig);
    rig.now.wall_ms -= 3_600_000;
    rig.take_over();
    let response = rig.response(alter("topic", "retention.ms", None));
    assert_matches!(response, Response::AlterTopic);
    rig.take_over();
    rig.start(3, 3);
    run_terms(&mut rig);
    assert_eq!((topics(&rig), rig.controller.unreconciled()), (before, 0));
}

#[test]
fn refused_changes_do_not_outrank_a_late_copy() {
    let (mut rig, id) = restore_without_the_newest_copy();
    rig.full = true;
    for request in [
        alter("topic", "retention.ms", Some("never")),
        alter("topic", "retention.ms", Some("900")),
        Request::DeleteTopic(DeleteTopic {
            name: "topic".into(),
            id,
        }),
    ] {
        assert_matches!(rig.response(request), Response::Refused(_));
    }
    assert!(!rig.controller.restore.is_deleted(id));
    rig.full = false;
    let response = rig.response(alter("topic", "segment.ms", Some("900")));
    assert_matches!(response, Response::AlterTopic);
    rig.start(3, 3);
    run_terms(&mut rig);
    let settings = &rig.controller.topics[&id].topic.settings;
    assert_eq!((settings.retention_ms, settings.segment_ms), (Some(70), 900));
}

#[test]
fn no_partition_is_added_that_a_late_copy_may_have() {
    let (mut rig, _) = restore_without_the_newest_copy();
    let grow = || {
        Request::AddPartitions(AddPartitions {
            name: "topic".into(),
            total: 2,
            assignment: Vec::new(),
            validate_only: false,
        })
    };
    assert_matches!(rig.response(grow()), Response::Refused(it) if it.message.contains("broker 3"));
    rig.start(3, 3);
    run_terms(&mut rig);
    assert_matches!(rig.response(grow()), Response::AddPartitions);
}

#[test]
fn a_disputed_copy_takes_no_replica_away() {
    let mut rig = cluster(2);
    let id = rig.create_on("t", &[&[1]]);
    rig.run(3);
    let grow_on = |rig: &mut Rig, node| {
        let request = Request::AddPartitions(AddPartitions {
            name: "t".into(),
            total: 2,
            assignment: super::rig::assignment(&[&[node]]),
            validate_only: false,
        });
        let response = rig.response(request);
        assert_matches!(response, Response::AddPartitions);
        rig.run(3);
        rig.kill(node);
    };
    rig.kill(1);
    let (backup, epoch) = (rig.store.clone(), rig.controller.epoch);
    grow_on(&mut rig, 2);
    (rig.store, rig.controller.epoch) = (backup, epoch);
    rig.take_over();
    rig.start(1, 1);
    run_terms(&mut rig);
    grow_on(&mut rig, 1);
    rig.take_over();
    rig.start(2, 2);
    rig.brokers.get_mut(&2).unwrap().port += 100;
    run_terms(&mut rig);
    let record = rig.record(id, 1);
    assert_eq!(
        (record.replicas, record.removing),
        (vec![NodeId(1), NodeId(2)], vec![])
    );
}
