//! Each invariant of the controller can fail.

use super::*;
use crate::NodeId;
use crate::testing::invariants::assert_each_breaks;

fn controller() -> Controller {
    let mut rig = Rig::new(3);
    rig.create_on("t", &[&[1, 2, 3]]);
    rig.run(3);
    rig.controller
}

fn topic(controller: &mut Controller) -> &mut StoredTopic {
    controller.topics.values_mut().next().unwrap()
}

fn record(controller: &mut Controller) -> &mut PartitionRecord {
    &mut topic(controller).topic.partitions[0]
}

fn partition(controller: &Controller) -> PartitionId {
    PartitionId {
        topic: controller.names["t"],
        index: 0,
    }
}

#[test]
fn each_check_of_a_term_can_fail() {
    assert_each_breaks(
        controller,
        Controller::check_invariants,
        &[
            ("illegal", |it| it.metrics.illegal_transitions = 1),
            ("reconciled", |it| {
                it.on_restored(&mut Vec::new());
                it.takeover.complete();
            }),
            ("no metadata", |it| it.takeover.revoke()),
            ("term is stored", |it| it.lineage = Lineage::default()),
            ("marked dirty", |it| {
                it.elections.add_unmarked_request(partition(it));
            }),
            ("each name", |it| it.topics.clear()),
            ("by its name", |it| topic(it).topic.name.clear()),
            ("has a version", |it| topic(it).chunks.clear()),
        ],
    );
}

#[test]
fn each_check_of_a_partition_can_fail() {
    assert_each_breaks(
        controller,
        Controller::check_invariants,
        &[
            ("twice", |it| record(it).isr.push(NodeId(1))),
            ("are replicas", |it| record(it).isr.push(NodeId(4))),
            ("leader is in", |it| record(it).isr.clear()),
            ("outside the ISR", |it| record(it).eligible.push(NodeId(2))),
            ("added and removed", |it| {
                record(it).adding.push(NodeId(2));
                record(it).removing.push(NodeId(2));
            }),
            ("former replicas", |it| record(it).dropping.push(NodeId(2))),
            ("are alive", |it| _ = it.brokers.mark_dead(NodeId(2), 1)),
            ("below its minimum", |it| {
                record(it).eligible = record(it).isr.split_off(2);
            }),
            ("is elected", |it| record(it).leader = None),
            ("log comparison", |it| {
                record(it).leader = None;
                record(it).isr.clear();
                topic(it).topic.settings.unclean = true;
            }),
        ],
    );
}
