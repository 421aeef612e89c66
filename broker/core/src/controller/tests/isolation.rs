//! A controller that reaches the store but loses its brokers.

use super::*;
use crate::NodeId;

#[test]
fn it_resigns_before_evicting_the_last_other_broker() {
    for lose_first in [Rig::vanish, Rig::kill] {
        let mut rig = Rig::new(3);
        let id = rig.create_on("t", &[&[2, 1, 3]]);
        lose_first(&mut rig, 3);
        rig.run(200);
        assert_eq!(rig.resigned, None);
        rig.vanish(2);
        rig.run(70);
        assert!(rig.resigned.is_some());
        assert_eq!(rig.record(id, 0).isr, [NodeId(2), NodeId(1)]);
        rig.take_over();
        rig.run(200);
        assert_eq!(rig.record(id, 0).leader, Some(NodeId(1)));
        assert_eq!(rig.resigned, None, "the next controller goes on");
    }
}

#[test]
fn decommissioned_brokers_do_not_count() {
    let mut rig = Rig::new(5);
    let id = rig.create_on("t", &[&[1, 2, 3]]);
    rig.kill(4);
    rig.kill(5);
    rig.vanish(3);
    rig.run(70);
    assert_eq!(rig.resigned, None);
    assert_eq!(rig.record(id, 0).isr, [NodeId(1), NodeId(2)]);
}
