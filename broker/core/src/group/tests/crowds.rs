//! Large groups. Allocations stand in for work, because they do not depend on the machine.

use std::collections::BTreeSet;

use ringfence_protocol::native::Setting;

use super::*;
use crate::limits::tuning::Tuning;
use crate::metadata::Versioned;
use crate::security::SecurityState;
use crate::security::group_settings::GroupChange;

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

/// Heartbeats until the members hold equal shares of `partitions`, and checks that no two ever hold the same.
fn converge(rig: &mut Rig, members: &mut [(i32, Vec<i32>)], partitions: usize) {
    for _ in 0..10 {
        rig.run(2_000);
        for (number, (epoch, owned)) in members.iter_mut().enumerate() {
            (*epoch, *owned) = rig.beat(&number.to_string(), *epoch, owned).unwrap();
        }
        let held: Vec<_> = members.iter().flat_map(|(_, owned)| owned).collect();
        assert_eq!(held.iter().collect::<BTreeSet<_>>().len(), held.len());
        if held.len() == partitions
            && members
                .iter()
                .all(|(_, owned)| owned.len() == partitions / members.len())
        {
            return;
        }
    }
    panic!("the group does not settle");
}

#[test]
fn a_large_assignment_runs_in_slices_and_survives_a_failover_after_any() {
    const PARTITIONS: usize = 6_000;
    for slices in 0.. {
        let mut rig = Rig::new(&[]);
        let mut members = vec![(0, Vec::new()); 20];
        // In two steps, because the first member's record could not hold all partitions.
        for partitions in [20, 3_000] {
            rig.metadata.put_topic(rig::topic(1, partitions, &[]));
            converge(&mut rig, &mut members, partitions as usize);
        }
        rig.run(2_000);
        rig.metadata.put_topic(rig::topic(1, PARTITIONS as u32, &[]));
        let heartbeat = ConsumerHeartbeatRequest {
            member: "0".into(),
            member_epoch: members[0].0,
            ..Default::default()
        };
        rig.send("g", 1, GroupRequest::ConsumerHeartbeat(Box::new(heartbeat)));
        for _ in 0..slices {
            for (term, operation) in rig.coordinator.poll(rig.now, &rig.metadata) {
                let result = rig.execute(operation).unwrap();
                rig.coordinator.complete(rig.now, &rig.metadata, term, result);
            }
        }
        let is_done = rig.coordinator.next_wake() > Some(rig.now.instant());
        rig.fail_over();
        converge(&mut rig, &mut members, PARTITIONS);
        if is_done {
            return assert!(slices > 1, "it took one step");
        }
    }
}

/// Whether a member gets a partition in the epoch in which a leaver had it, so many turns into the next assignment.
fn gains_early(turns: usize) -> bool {
    let (mut rig, mut members) = (Rig::new(&[]), vec![(0, Vec::new()); 4]);
    rig.metadata.put_topic(rig::topic(1, 12, &[]));
    converge(&mut rig, &mut members, 12);
    let (epoch, owned) = rig.beat("0", members[0].0, &members[0].1).unwrap();
    let tuning = Tuning::default().with(Threshold::AssignmentSteps, 1);
    rig.metadata = MetadataCache::with_shards(NodeInfo::default(), 1, tuning);
    rig.metadata.put_topic(rig::topic(1, 12, &[]));
    rig.run(2_000);
    for (member, member_epoch) in [("3", -1), ("0", epoch)] {
        let heartbeat = ConsumerHeartbeatRequest {
            member: member.into(),
            member_epoch,
            ..Default::default()
        };
        rig.send("g", 1, GroupRequest::ConsumerHeartbeat(Box::new(heartbeat)));
    }
    for _ in 0..turns {
        for (term, operation) in rig.coordinator.poll(rig.now, &rig.metadata) {
            let result = rig.execute(operation).unwrap();
            rig.coordinator.complete(rig.now, &rig.metadata, term, result);
        }
    }
    let (new_epoch, now_owned) = rig.beat("0", epoch, &owned).unwrap();
    new_epoch == epoch && now_owned.len() > owned.len()
}

#[test]
fn no_partition_is_granted_from_a_half_stored_assignment() {
    assert!(!(0..150).any(gains_early));
    #[cfg(feature = "canary")]
    {
        use crate::testing::canary::Canary;
        Canary::set(Some(Canary::SlicedAssignmentGrantsEarly));
        let is_caught = (0..150).any(gains_early);
        Canary::set(None);
        assert!(is_caught, "no heartbeat came between two stored targets");
    }
}

#[test]
fn a_group_has_its_own_session_timeout() {
    let mut rig = Rig::new(&[]);
    let change = GroupChange {
        group: "g".into(),
        set: vec![Setting {
            key: "consumer.session.timeout.ms".into(),
            value: "60000".into(),
        }],
        unset: None,
    };
    let write = change.plan(&SecurityState::default(), rig.metadata.group_config());
    let (key, value) = write.unwrap();
    let record = Versioned {
        value: value.unwrap(),
        version: Default::default(),
    };
    let state = SecurityState::from_records(&[(key, record)]).unwrap();
    rig.metadata.set_security(Arc::new(state));
    let (epoch, owned) = rig.beat("a", 0, &[]).unwrap();
    rig.run(59_000);
    assert!(rig.beat("a", epoch, &owned).is_ok());
    rig.run(61_000);
    assert!(rig.beat("a", epoch, &owned).is_err());
}
