//! `group.memory.bytes`, held against the allocator's count.

use std::assert_matches;

use super::*;
use crate::group::account::{NO_ROOM_FOR_MEMBER, NO_ROOM_FOR_OFFSETS};

const LIMIT: usize = 1 << 20;

fn limited() -> Rig {
    let mut rig = Rig::new(&[("group.memory.bytes", &LIMIT.to_string())]);
    rig.metadata.put_topic(rig::topic(2, 500, &[]));
    rig
}

fn offset(index: usize, metadata_bytes: usize) -> GroupRequest {
    let GroupRequest::Commit(mut request) = commit(OUTSIDER, 1) else {
        panic!()
    };
    let part = &mut request.topics[0].partitions[0];
    (part.index, part.metadata) = (index as i32, Some("m".repeat(metadata_bytes)));
    GroupRequest::Commit(request)
}

fn pending(index: usize, producer: usize) -> GroupRequest {
    let GroupRequest::Commit(commit) = offset(index, 10) else {
        panic!()
    };
    GroupRequest::CommitInTransaction(TransactionalCommit {
        transaction: Arc::new(crate::transaction::TransactionRef {
            id: "t".into(),
            adds: true,
        }),
        producer: crate::coordinator::Producer {
            id: producer as i64,
            epoch: 0,
        },
        commit,
    })
}

fn classic(instance: Option<String>, metadata_bytes: usize) -> GroupRequest {
    GroupRequest::Join(JoinGroupRequest {
        session_timeout_ms: SESSION_MS,
        rebalance_timeout_ms: SESSION_MS,
        instance,
        protocol_type: "consumer".into(),
        protocols: vec![JoinProtocol {
            name: "range".into(),
            metadata: Blob(vec![0; metadata_bytes]),
        }],
        ..Default::default()
    })
}

fn consumer(member: usize, topics: Vec<String>) -> GroupRequest {
    GroupRequest::ConsumerHeartbeat(Box::new(ConsumerHeartbeatRequest {
        member: member.to_string(),
        rebalance_timeout_ms: SESSION_MS,
        topics: Some(topics),
        ..Default::default()
    }))
}

/// Makes the group id and the request with this number.
type Flood = fn(usize) -> (String, GroupRequest);

const FLOODS: &[(&str, Flood)] = &[
    ("groups", |n| (n.to_string(), offset(0, 0))),
    ("long group ids", |n| (format!("{n:5000}"), offset(0, 0))),
    ("offsets", |n| ("x".into(), offset(n, 0))),
    ("offsets with metadata", |n| ("x".into(), offset(n, 4_000))),
    ("pending offsets", |n| ("x".into(), pending(n, n))),
    ("groups with pending offsets", |n| (n.to_string(), pending(0, n))),
    ("member ids", |_| ("x".into(), classic(None, 0))),
    ("classic members", |n| {
        ("x".into(), classic(Some(n.to_string()), 0))
    }),
    ("large classic members", |n| {
        ("x".into(), classic(Some(format!("{n:3000}")), 9_000))
    }),
    ("classic groups", |n| {
        (n.to_string(), classic(Some("i".into()), 0))
    }),
    ("consumers", |n| ("x".into(), consumer(n, vec!["topic-1".into()]))),
    ("subscriptions", |n| {
        (
            "x".into(),
            consumer(n, (0..900).map(|it| it.to_string()).collect()),
        )
    }),
    ("consumer groups", |n| {
        (n.to_string(), consumer(0, vec!["topic-1".into()]))
    }),
    ("assignments", |n| {
        (n.to_string(), consumer(0, vec!["topic-2".into()]))
    }),
];

/// Returns the number of the first request that is refused.
fn fill(rig: &mut Rig, flood: Flood) -> usize {
    let is_refused = |number: &usize| {
        let (group, request) = flood(*number);
        let call = rig.send(&group, 9, request);
        rig.run(0);
        let error = rig.responses.remove(&call).and_then(Result::err);
        assert_matches!(error, None | Some(NO_ROOM_FOR_MEMBER | NO_ROOM_FOR_OFFSETS));
        error.is_some()
    };
    (0..10_000).find(is_refused).expect("a refusal")
}

#[test]
fn every_kind_of_state_weighs_at_least_its_memory_and_stops_at_the_limit() {
    let misjudged = FLOODS.iter().filter_map(|(name, flood)| {
        let mut rig = limited();
        let count = fill(&mut rig, *flood);
        let used = rig.coordinator.budget.used();
        let freed = allocation_counter::measure(|| rig.coordinator.partitions.clear());
        assert_eq!(rig.coordinator.budget.used(), 0);
        let real = freed.bytes_current.unsigned_abs() as usize;
        (!(real..=LIMIT).contains(&used) || real < LIMIT / 20).then_some((name, count, real, used))
    });
    assert_eq!(misjudged.collect::<Vec<_>>(), []);
}

#[test]
fn a_group_works_while_others_fill_the_budget() {
    for (name, flood) in FLOODS {
        let mut rig = limited();
        rig.commit("g", OUTSIDER, 1).unwrap();
        fill(&mut rig, *flood);
        let [leader, _] = rig.pair();
        assert_eq!(
            rig.commit("g", (&leader.member, leader.generation), 2),
            Ok(()),
            "{name}"
        );
    }
}

#[test]
fn expiry_returns_all_memory() {
    for (name, flood) in FLOODS {
        let mut rig = Rig::new(&[
            ("group.memory.bytes", "262144"),
            ("offsets.retention.minutes", "1"),
        ]);
        fill(&mut rig, *flood);
        rig.run(1_300_000);
        assert_eq!(rig.coordinator.budget.used(), 0, "{name}");
    }
}

#[test]
fn a_refused_request_leaves_no_group() {
    let mut rig = limited();
    let count = fill(&mut rig, |n| (n.to_string(), classic(Some("i".into()), 15_000)));
    assert_eq!(rig.coordinator.group_count(), count);
    rig.fail_over();
    assert_eq!(rig.coordinator.group_count(), count);
}

#[test]
fn stored_groups_beyond_the_budget_load_and_work() {
    let mut rig = Rig::new(&[]);
    let groups = || (0..600).map(|number| number.to_string()).chain(["g".into()]);
    groups().for_each(|group| rig.commit(&group, OUTSIDER, 7).unwrap());
    rig.coordinator = limited().coordinator;
    rig.fail_over();
    assert!(rig.coordinator.budget.used() > LIMIT);
    assert!(groups().all(|group| rig.committed(&group) == 7));
    assert_eq!(rig.commit("new", OUTSIDER, 1), Err(NO_ROOM_FOR_OFFSETS));
    assert_eq!(rig.beat("a", 0, &[]).unwrap().1, [0, 1, 2, 3]);
}

#[test]
fn deleted_groups_take_no_memory_while_the_log_loads() {
    let mut rig = limited();
    for number in 0..400 {
        let group = format!("{number:5000}");
        rig.commit(&group, OUTSIDER, 1).unwrap();
        rig.call(&group, GroupRequest::Delete).unwrap();
    }
    let load = allocation_counter::measure(|| rig.fail_over());
    assert!(load.bytes_max < LIMIT as u64 / 4, "{load:?}");
}

#[test]
fn a_larger_assignment_waits_for_room() {
    let mut rig = limited();
    rig.metadata.put_topic(rig::topic(2, 1, &[]));
    let (epoch, before) = rig.beat("a", 0, &[]).unwrap();
    fill(&mut rig, |n| ("x".into(), offset(n, 4_000)));
    rig.metadata.put_topic(rig::topic(2, 500, &[]));
    assert_eq!(rig.beat("a", epoch, &[]), Ok((epoch, before)));
    rig.call("x", GroupRequest::Delete).unwrap();
    rig.run(1_000);
    assert_eq!(rig.beat("a", epoch, &[]).unwrap().1.len(), 504);
}

#[test]
fn large_responses_are_refused_until_earlier_ones_have_left() {
    let reads: [fn() -> GroupRequest; 2] = [
        || {
            GroupRequest::FetchOffsets(OffsetFetchGroup {
                topics: None,
                ..Default::default()
            })
        },
        || GroupRequest::Describe,
    ];
    let mut rig = limited();
    rig.commit("small", OUTSIDER, 7).unwrap();
    for index in 0..4 {
        rig.call("g", offset(index, 4_000)).unwrap();
    }
    rig.send("g", 9, classic(Some("i".repeat(3_000)), 0));
    rig.run(0);
    for read in reads {
        let memory = allocation_counter::measure(|| {
            for _ in 0..3_000 {
                rig.send("g", 9, read());
            }
        });
        assert!(memory.bytes_max < 8 << 20, "{memory:?}");
        let last = rig.calls;
        assert_eq!(rig.committed("small"), 7);
        assert!(rig.result(last).unwrap_err().is_transient());
        assert!(rig.call("g", read()).is_ok());
    }
}
