//! Large groups. Allocations stand in for work, because they do not depend on the machine.

use super::*;

fn allocations(work: impl FnOnce()) -> u64 {
    allocation_counter::measure(work).count_total
}

/// Members arrive 100 µs apart and heartbeat until each has its three partitions.
fn form_consumer_group(count: usize) {
    let mut rig = Rig::new(&[]);
    rig.metadata.put_topic(rig::topic(1, 3 * count as u32, &[]));
    let mut members = vec![(0, Vec::new()); count];
    for _ in 0..10 {
        for (number, (epoch, owned)) in members.iter_mut().enumerate() {
            (*epoch, *owned) = rig.beat(&number.to_string(), *epoch, owned).unwrap();
            rig.now.mono += 100_000;
        }
        if members.iter().all(|(_, owned)| owned.len() == 3) {
            return;
        }
        rig.run(1_000);
    }
    panic!("the group does not settle");
}

#[test]
fn work_grows_in_proportion_to_a_consumer_group() {
    let [small, large] = [100, 600].map(|count| allocations(|| form_consumer_group(count)));
    assert!(large < 7 * small, "{small} and {large} allocations");
}

#[test]
fn a_rebalance_completes_with_its_last_member_in_any_order() {
    let mut rig = Rig::new(&[]);
    let calls: Vec<u64> = (0..50).map(|_| rig.join("", None)).collect();
    rig.run(3_000);
    let members: Vec<_> = calls.into_iter().map(|call| rig.joined(call).member).collect();
    let mut calls = vec![rig.join("", None)];
    for member in members.iter().rev() {
        rig.run(0);
        assert!(rig.responses.is_empty());
        calls.push(rig.join(member, None));
    }
    assert!(calls.into_iter().all(|call| rig.joined(call).generation == 2));
}

#[test]
fn a_member_with_a_pattern_gets_its_assignment_again_when_acls_change() {
    let mut rig = Rig::new(&[]);
    let (member_epoch, _) = rig.beat("a", 0, &[]).unwrap();
    let is_sent = [0, 1, 1].map(|rights_version| {
        rig.rights_version = rights_version;
        let request = ConsumerHeartbeatRequest {
            member: "a".into(),
            member_epoch,
            ..Default::default()
        };
        match rig.call("g", GroupRequest::ConsumerHeartbeat(Box::new(request))) {
            Ok(GroupResponse::ConsumerHeartbeat { response, .. }) => response.assignment.0.is_some(),
            other => panic!("{other:?}"),
        }
    });
    assert_eq!(is_sent, [false, true, false]);
}
