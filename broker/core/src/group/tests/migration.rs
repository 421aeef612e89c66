//! Groups that change their protocol while they have members.

use super::*;

/// A classic consumer of `topic-1`.
#[derive(Default)]
struct Classic {
    id: String,
    generation: i32,
    instance: Option<String>,
    owned: Vec<i32>,
    is_cooperative: bool,
    /// Uses the latest JoinGroup.
    is_recent: bool,
}

fn named(partitions: &[i32]) -> Vec<TopicPartitions> {
    vec![TopicPartitions {
        name: "topic-1".into(),
        id: TOPIC,
        partitions: partitions.into(),
    }]
}

impl Classic {
    fn send_join(&mut self, rig: &mut Rig) -> u64 {
        if !self.is_cooperative {
            self.owned.clear();
        }
        let common = Blob::encode(&MemberSubscription {
            version: 1,
            topics: vec!["topic-1".into()],
            ..Default::default()
        });
        let metadata = Blob([common.0, Blob::encode(&named(&self.owned)).0].concat());
        let request = JoinGroupRequest {
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: 2 * SESSION_MS,
            member: self.id.clone(),
            instance: self.instance.clone(),
            protocol_type: "consumer".into(),
            protocols: vec![JoinProtocol {
                name: "range".into(),
                metadata,
            }],
            ..Default::default()
        };
        rig.send(
            "g",
            if self.is_recent { 9 } else { 3 },
            GroupRequest::Join(request),
        )
    }

    /// Joins and syncs. As the leader it takes all partitions, with this user data.
    fn rejoin_with(&mut self, rig: &mut Rig, user_data: &[u8]) {
        let call = self.send_join(rig);
        let joined = rig.joined(call);
        self.sync(rig, joined, user_data);
    }

    fn sync(&mut self, rig: &mut Rig, joined: JoinGroupResponse, user_data: &[u8]) {
        (self.id, self.generation) = (joined.member, joined.generation);
        let assignments = joined.members.into_iter().map(|it| SyncAssignment {
            member: it.member,
            assignment: Blob::encode(&MemberAssignment {
                version: 1,
                topics: named(&[0, 1, 2, 3]),
                user_data: Blob(user_data.into()),
            }),
        });
        let request = SyncGroupRequest {
            generation: self.generation,
            member: self.id.clone(),
            assignments: assignments.collect(),
            ..Default::default()
        };
        let Ok(GroupResponse::Sync(response)) = rig.call("g", GroupRequest::Sync(request)) else {
            panic!("no assignment");
        };
        let topics = response.assignment.decode::<MemberAssignment>().unwrap().topics;
        self.owned = topics.into_iter().flat_map(|topic| topic.partitions).collect();
    }

    fn rejoin(&mut self, rig: &mut Rig) {
        self.rejoin_with(rig, b"");
    }

    fn heartbeat(&self, rig: &mut Rig) -> Result<(), GroupError> {
        let request = HeartbeatRequest {
            generation: self.generation,
            member: self.id.clone(),
            ..Default::default()
        };
        rig.call("g", GroupRequest::Heartbeat(request)).map(drop)
    }
}

fn alone(mut member: Classic) -> (Rig, Classic) {
    let mut rig = Rig::new(&[("group.initial.rebalance.delay.ms", "0")]);
    member.rejoin(&mut rig);
    (rig, member)
}

fn group_type(rig: &mut Rig) -> String {
    match rig.call("g", GroupRequest::List) {
        Ok(GroupResponse::Listed(groups)) => groups[0].group_type.clone(),
        other => panic!("{other:?}"),
    }
}

const REJOIN: Result<(), GroupError> = Err(GroupError::REBALANCE_IN_PROGRESS);

#[test]
fn a_group_changes_protocol_both_ways_and_no_partition_has_two_owners() {
    for (is_cooperative, fails_over) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut rig, mut old) = alone(Classic {
            is_cooperative,
            ..Classic::default()
        });
        let step = |rig: &mut Rig| fails_over.then(|| rig.fail_over());
        let (epoch, none) = rig.beat("new", 0, &[]).unwrap();
        step(&mut rig);
        assert_eq!((none, group_type(&mut rig)), (vec![], "consumer".into()));
        assert_eq!(old.heartbeat(&mut rig), REJOIN);
        assert_eq!(rig.commit("g", (&old.id, old.generation), 3), Ok(()));
        old.rejoin(&mut rig);
        step(&mut rig);
        if is_cooperative {
            assert_eq!(
                rig.beat("new", epoch, &[]),
                Ok((epoch, vec![])),
                "not yet revoked"
            );
            assert_eq!(old.heartbeat(&mut rig), REJOIN);
            old.rejoin(&mut rig);
        }
        let (_, mut all) = rig.beat("new", epoch, &[]).unwrap();
        assert_eq!((all.len(), old.heartbeat(&mut rig)), (2, Ok(())));
        all.extend(&old.owned);
        all.sort_unstable();
        assert_eq!(all, [0, 1, 2, 3]);
        assert_eq!(
            rig.commit("g", (&old.id, old.generation - 1), 9),
            Err(GroupError::ILLEGAL_GENERATION)
        );

        rig.beat("new", -1, &[]).unwrap();
        if step(&mut rig).is_some() {
            rig.run(6_000);
            assert_eq!(old.heartbeat(&mut rig), Ok(()));
            rig.run(6_000);
        }
        assert_eq!(
            (old.heartbeat(&mut rig), group_type(&mut rig)),
            (REJOIN, "classic".into())
        );
        old.rejoin(&mut rig);
        assert_eq!((old.owned, rig.committed("g")), (vec![0, 1, 2, 3], 3));
    }
}

#[test]
fn a_classic_member_joins_a_consumer_group_and_waits_for_its_share() {
    let mut rig = Rig::new(&[]);
    let (epoch, all) = rig.beat("new", 0, &[]).unwrap();
    let mut old = Classic::default();
    old.rejoin(&mut rig);
    assert_eq!((old.owned.len(), old.heartbeat(&mut rig)), (0, Ok(())));
    let (_, kept) = rig.beat("new", epoch, &all).unwrap();
    rig.beat("new", epoch, &kept).unwrap();
    assert_eq!(old.heartbeat(&mut rig), REJOIN);
    old.rejoin(&mut rig);
    assert!(old.owned.len() == 2 && old.owned.iter().all(|index| !kept.contains(index)));
}

#[test]
fn a_classic_member_that_heartbeats_but_never_rejoins_is_evicted() {
    let (mut rig, old) = alone(Classic::default());
    let (epoch, _) = rig.beat("new", 0, &[]).unwrap();
    for _ in 0..4 {
        assert_eq!(old.heartbeat(&mut rig), REJOIN);
        rig.run(5_000);
    }
    assert_eq!(old.heartbeat(&mut rig), Err(GroupError::UNKNOWN_MEMBER));
    assert_eq!(rig.beat("new", epoch, &[]).unwrap().1, [0, 1, 2, 3]);
}

#[test]
fn a_static_member_restarts_with_the_other_protocol() {
    let restarted = || Classic {
        instance: Some("instance".into()),
        ..Classic::default()
    };
    let (mut rig, old) = alone(restarted());
    assert_eq!(rig.beat("static", 0, &[]).unwrap().1, [0, 1, 2, 3]);
    assert_eq!(old.heartbeat(&mut rig), Err(GroupError::UNKNOWN_MEMBER));
    let mut back = restarted();
    let call = back.send_join(&mut rig);
    back.id = rig.joined(call).member;
    back.rejoin(&mut rig);
    assert_eq!(
        (back.owned, group_type(&mut rig)),
        (vec![0, 1, 2, 3], "classic".into())
    );
}

/// A group of a classic member and a static KIP-848 one, whose partitions are the last result. That has stopped.
fn mixed(topics: &[&str], is_settled: bool) -> (Rig, Classic, Vec<i32>) {
    let (mut rig, mut other) = alone(Classic::default());
    let beat = |rig: &mut Rig, member_epoch| {
        let request = ConsumerHeartbeatRequest {
            member: "new".into(),
            member_epoch,
            instance: Some("instance".into()),
            rebalance_timeout_ms: 20_000,
            topics: Some(topics.iter().map(|&it| it.into()).collect()),
            // As from librdkafka.
            regex: Some(String::new()),
            assignor: Some("range".into()),
            owned: Some(Vec::new()),
            ..Default::default()
        };
        match rig.call("g", GroupRequest::ConsumerHeartbeat(Box::new(request))) {
            Ok(GroupResponse::ConsumerHeartbeat { response, .. }) => response,
            other => panic!("{other:?}"),
        }
    };
    let epoch = beat(&mut rig, 0).member_epoch;
    if is_settled {
        other.rejoin(&mut rig);
    }
    let topics = beat(&mut rig, epoch).assignment.0.unwrap_or_default().topics;
    beat(&mut rig, -2);
    (
        rig,
        other,
        topics.into_iter().flat_map(|it| it.partitions).collect(),
    )
}

fn successor(is_recent: bool) -> Classic {
    Classic {
        instance: Some("instance".into()),
        is_recent,
        ..Classic::default()
    }
}

#[test]
fn a_static_member_replaces_the_last_of_the_other_protocol_without_a_rebalance() {
    for is_recent in [false, true] {
        let (mut rig, other, held) = mixed(&["topic-1"], true);
        let mut back = successor(is_recent);
        let call = back.send_join(&mut rig);
        let joined = rig.joined(call);
        assert_eq!(
            (joined.generation, group_type(&mut rig)),
            (other.generation, "classic".into())
        );
        // Only a client that can be told not to assign learns that it leads.
        let leads = (joined.leader == joined.member, joined.members.len());
        assert_eq!(leads, if is_recent { (true, 2) } else { (false, 0) });
        assert!(joined.skip_assignment);
        back.sync(&mut rig, joined, b"");
        assert_eq!((back.owned.len(), &back.owned), (2, &held));
        rig.fail_over();
        for _ in 0..3 {
            rig.run(6_000);
            assert_eq!([other.heartbeat(&mut rig), back.heartbeat(&mut rig)], [Ok(()); 2]);
        }
        back.send_join(&mut rig);
        assert_eq!(
            other.heartbeat(&mut rig),
            REJOIN,
            "the leader can start a rebalance"
        );
    }
}

#[test]
fn a_replacement_rebalances_a_group_whose_assignment_is_incomplete_or_outdated() {
    for (topics, is_settled) in [(&["topic-1"][..], false), (&["topic-1", "other"], true)] {
        let (mut rig, other, _) = mixed(topics, is_settled);
        let call = successor(true).send_join(&mut rig);
        assert!(!rig.joined(call).skip_assignment);
        assert_eq!(group_type(&mut rig), "classic");
        assert!(other.heartbeat(&mut rig).is_err());
    }
}

#[test]
fn a_restarted_static_member_keeps_its_partitions_across_a_failover() {
    let mut rig = Rig::new(&[]);
    let restarted = |rig: &mut Rig| {
        let mut member = Classic {
            instance: Some("instance".into()),
            ..Classic::default()
        };
        member.rejoin(rig);
        member
    };
    let (epoch, _) = rig.beat("new", 0, &[]).unwrap();
    let mut old = restarted(&mut rig);
    let (epoch, kept) = rig.beat("new", epoch, &[]).unwrap();
    old.rejoin(&mut rig);
    let back = restarted(&mut rig);
    assert_eq!((back.owned.len(), &back.owned), (2, &old.owned));
    rig.fail_over();
    assert_eq!(back.heartbeat(&mut rig), Ok(()));
    assert_eq!(rig.beat("new", epoch, &kept), Ok((epoch, kept)));
}

#[test]
fn a_group_whose_assignor_keeps_its_own_data_stays_classic() {
    let (mut rig, mut old) = alone(Classic::default());
    old.rejoin_with(&mut rig, b"tasks");
    assert_eq!(
        rig.beat("new", 0, &[]).unwrap_err().code,
        GroupError::GROUP_NOT_FOUND.code
    );
    assert_eq!(old.heartbeat(&mut rig), Ok(()));
    rig.run(11_000);
    assert_eq!(rig.beat("new", 0, &[]).unwrap().1, [0, 1, 2, 3]);
}

#[test]
fn an_upgrade_that_is_stored_in_part_leaves_the_classic_group() {
    let (mut rig, old) = alone(Classic::default());
    let before = rig.end;
    rig.max_batch_bytes = 250;
    rig.fail_over();
    rig.beat("new", 0, &[]).unwrap();
    let cut = rig.log.range(before..).nth(2).map(|(offset, _)| *offset).unwrap();
    rig.log.split_off(&cut);
    rig.end = cut;
    rig.fail_over();
    assert_eq!(
        (group_type(&mut rig), old.heartbeat(&mut rig)),
        ("classic".into(), Ok(()))
    );
    assert_eq!(rig.beat("new", 0, &[]).unwrap().1, [0; 0]);
}
