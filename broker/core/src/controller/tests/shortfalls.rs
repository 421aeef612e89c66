//! Topics that are created while there are too few brokers for their default factor.

use std::assert_matches;

use ringfence_protocol::native::CreateTopic;
use ringfence_protocol::topic_name::OFFSETS_TOPIC as OFFSETS;

use super::*;
use crate::coordinator::topic::creation;
use crate::metadata::features::incarnation_id;
use crate::metadata::records::{encode, fetch, topic_key};

fn join(rig: &mut Rig, nodes: &[u32]) {
    for node in nodes {
        rig.start(*node, *node as u8);
        let lives = &mut rig.brokers.get_mut(node).unwrap().lives;
        lives
            .last_mut()
            .into_iter()
            .for_each(|life| *life = incarnation_id(*life));
    }
    converge(rig);
}

fn converge(rig: &mut Rig) {
    for _ in 0..3 {
        rig.run(45);
        let topics: Vec<TopicId> = rig.controller.topics().map(|topic| topic.id).collect();
        topics.into_iter().for_each(|id| rig.catch_up(id));
    }
    rig.check_metadata_propagated();
}

fn one_broker() -> Rig {
    let mut rig = Rig::new(0);
    join(&mut rig, &[1]);
    rig
}

/// The replicas of every partition, and `min.insync.replicas`.
#[track_caller]
fn shape(rig: &Rig, name: &str) -> (usize, u32) {
    let topic = rig.controller.topics().find(|topic| topic.name == name).unwrap();
    let factor = usize::from(topic.replication_factor());
    assert!(
        topic
            .partitions
            .iter()
            .all(|record| (record.replicas.len(), record.isr.len()) == (factor, factor))
    );
    (factor, topic.settings.min_insync_replicas)
}

#[test]
fn only_topics_with_the_default_factor_grow_as_brokers_join() {
    let mut rig = one_broker();
    rig.create("default", 200, &[]);
    rig.create("own-minimum", 1, &[("min.insync.replicas", "1")]);
    rig.create_on("chosen", &[&[1]]);
    rig.response(Request::CreateTopic(creation(OFFSETS, 0)));
    let shapes = |rig: &Rig| ["default", "own-minimum", "chosen", OFFSETS].map(|name| shape(rig, name));
    join(&mut rig, &[2]);
    assert_eq!(shapes(&rig), [(2, 1), (2, 1), (1, 1), (2, 1)]);
    rig.take_over();
    join(&mut rig, &[3, 4]);
    assert_eq!(shapes(&rig), [(3, 2), (3, 1), (1, 1), (3, 2)]);
    assert!(rig.controller.topics().all(|topic| topic.state.goal.is_none()));
    assert_eq!(rig.controller.metrics().illegal_transitions, 0);
}

#[test]
fn an_offsets_topic_of_an_earlier_release_grows_to_the_configured_factor() {
    let mut rig = one_broker();
    rig.response(Request::CreateTopic(creation(OFFSETS, 0)));
    let (mut record, _) = fetch::<TopicRecord>(&rig.store, &topic_key(OFFSETS))
        .unwrap()
        .unwrap();
    record.state.goal = None;
    let mut transaction = Transaction::default();
    transaction.put(topic_key(OFFSETS), encode(record));
    assert_matches!(rig.store.commit(transaction), Ok(Commit::Applied(_)));
    rig.settings.replication_factor = 4;
    rig.take_over();
    join(&mut rig, &[2, 3, 4, 5]);
    assert_eq!(shape(&rig, OFFSETS), (4, 2));
}

#[test]
fn replicas_that_an_operator_removes_do_not_return() {
    let mut rig = one_broker();
    join(&mut rig, &[2]);
    rig.create("t", 1, &[]);
    rig.response(Request::CreateTopic(CreateTopic {
        partitions: 1,
        ..creation(OFFSETS, 0)
    }));
    for topic in ["t", OFFSETS] {
        let Request::Reassign(request) = reassign(0, &[1]) else {
            unreachable!()
        };
        let topic = topic.to_owned();
        assert_matches!(
            rig.response(Request::Reassign(ReassignRequest { topic, ..request })),
            Response::Reassign
        );
    }
    rig.take_over();
    join(&mut rig, &[3]);
    assert_eq!(["t", OFFSETS].map(|name| shape(&rig, name)), [(1, 1); 2]);
}
