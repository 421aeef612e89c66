//! The coordinator over a log in memory, without a store.

mod crowds;
mod memory;
mod migration;

use std::assert_matches;
use std::sync::Arc;

use ringfence_engine::formats::batch;
use ringfence_protocol::kafka::groups::*;
use ringfence_protocol::kafka::wire::Blob;

use super::*;
use crate::coordinator::topic;
use crate::limits::budget::Budgets;
use crate::metadata_cache::NodeInfo;
use crate::settings::Config;
use crate::shard::tests::rig;
use crate::{BufSlice, LeaderEpoch, MonoTime, Offset, PartitionId, ShardId, WireError};

const TOPIC: TopicId = TopicId([1; 16]);
const SESSION_MS: i32 = 10_000;
const START_MS: i64 = 1_700_000_000_000;
const YEAR_MS: i64 = 365 * 86_400_000;

struct Rig {
    coordinator: GroupCoordinator,
    metadata: MetadataCache,
    now: Now,
    term: Term,
    log: BTreeMap<Offset, BufSlice>,
    end: Offset,
    is_full: bool,
    max_batch_bytes: usize,
    clock_error_ms: i64,
    rights_version: u64,
    calls: u64,
    responses: BTreeMap<u64, GroupResult>,
}

impl Rig {
    fn new(settings: &[(&str, &str)]) -> Rig {
        let settings = settings
            .iter()
            .map(|(key, value)| (key.to_string(), value.to_string()))
            .collect();
        let settings = Config::of(&settings);
        let mut metadata = MetadataCache::new(NodeInfo {
            config: settings.clone().into(),
            ..NodeInfo::default()
        });
        metadata.put_topic(rig::topic(1, 4, &[]));
        let mut rig = Rig {
            coordinator: GroupCoordinator::new(settings.groups, Budgets::new(settings.memory).groups),
            metadata,
            now: Now::default(),
            term: Term {
                partition: PartitionId::default(),
                epoch: LeaderEpoch(0),
            },
            log: BTreeMap::new(),
            end: Offset(0),
            is_full: false,
            max_batch_bytes: 16 << 10,
            clock_error_ms: 0,
            rights_version: 0,
            calls: 0,
            responses: BTreeMap::new(),
        };
        rig.fail_over();
        rig
    }

    fn fail_over(&mut self) {
        self.term.epoch.0 += 1;
        self.coordinator.lead(&[self.term], self.max_batch_bytes);
        self.run(0);
    }

    fn execute(&mut self, operation: LogOperation) -> Option<LogResult> {
        match operation {
            LogOperation::Read { from, .. } => {
                let start = Offset(0);
                Some(LogResult::Read {
                    records: self.log.get(&from).cloned().into_iter().collect(),
                    start,
                    end: self.end,
                })
            }
            LogOperation::Append(_) if self.is_full => Some(LogResult::Failed(WireError::DiskFull)),
            LogOperation::Append(records) => {
                let (mut bytes, base) = (records.to_vec(), self.end);
                assert!(bytes.len() <= 16 << 10);
                let mut header = batch::BatchHeader::parse(&bytes).unwrap();
                assert!(header.is_transactional() || batch::validate(&bytes).is_ok());
                batch::stamp(&mut bytes, &mut header, base, self.term.epoch, None);
                self.log.insert(base, BufSlice::copy_of(&bytes));
                self.end = header.next_offset();
                Some(LogResult::Appended)
            }
        }
    }

    fn run(&mut self, ms: u64) {
        let until = self.now.after_ms(ms);
        let start_ms = START_MS + self.clock_error_ms;
        let at = |mono: u64| Now {
            mono,
            wall_ms: start_ms + (mono / 1_000_000) as i64,
        };
        self.now = at(self.now.mono);
        // A shard polls in every turn.
        self.coordinator.wake_at = Some(MonoTime::ZERO);
        while let Some(wake) = self
            .coordinator
            .next_wake()
            .filter(|wake| *wake <= MonoTime(until))
        {
            self.now = at(wake.max(self.now.instant()).0);
            for (term, operation) in self.coordinator.poll(self.now, &self.metadata) {
                if let Some(result) = self.execute(operation) {
                    self.coordinator.complete(self.now, &self.metadata, term, result);
                }
            }
        }
        self.now = at(until);
        // A check visits all members, which would make the tests of crowds quadratic.
        if self.calls < 100 {
            assert_eq!(self.coordinator.check_invariants(), Ok(()));
        }
        for (ticket, result) in self.coordinator.take_responses() {
            let result = result.map(GroupResponse::into_plain);
            assert!(self.responses.insert(ticket.call, result).is_none());
        }
    }

    fn send(&mut self, group: &str, version: i16, request: GroupRequest) -> u64 {
        self.calls += 1;
        let client = Arc::new(Client {
            version,
            rights_version: self.rights_version,
            ..Client::default()
        });
        let call = GroupCall {
            partition: self.term.partition,
            group: group.into(),
            client,
            request,
        };
        self.coordinator.handle(
            self.now,
            &self.metadata,
            Ticket {
                home: ShardId(0),
                call: self.calls,
            },
            call,
        );
        self.calls
    }

    fn result(&mut self, call: u64) -> GroupResult {
        self.run(0);
        self.responses.remove(&call).expect("a response")
    }

    fn call(&mut self, group: &str, request: GroupRequest) -> GroupResult {
        let call = self.send(group, 9, request);
        self.result(call)
    }

    fn commit(&mut self, group: &str, member: (&str, i32), offset: i64) -> Result<(), GroupError> {
        self.call(group, commit(member, offset)).map(drop)
    }

    fn committed(&mut self, group: &str) -> i64 {
        let topics = Some(vec![TopicPartitions {
            name: "topic-1".into(),
            id: TOPIC,
            partitions: vec![0],
        }]);
        match self.call(
            group,
            GroupRequest::FetchOffsets(OffsetFetchGroup {
                topics,
                ..Default::default()
            }),
        ) {
            Ok(GroupResponse::Offsets(topics)) => topics[0].partitions[0].offset,
            other => panic!("{other:?}"),
        }
    }

    fn join(&mut self, member: &str, instance: Option<&str>) -> u64 {
        let request = JoinGroupRequest {
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: 3 * SESSION_MS,
            member: member.into(),
            instance: instance.map(Into::into),
            protocol_type: "consumer".into(),
            protocols: vec![JoinProtocol {
                name: "range".into(),
                metadata: Blob(b"\0\0\0\0\0\x01\0\x07topic-1".to_vec()),
            }],
            ..Default::default()
        };
        self.send("g", 3, GroupRequest::Join(request))
    }

    fn joined(&mut self, call: u64) -> JoinGroupResponse {
        match self.result(call) {
            Ok(GroupResponse::Join(response)) => response,
            other => panic!("{other:?}"),
        }
    }

    /// The leader gives each member its id as its assignment.
    fn sync(&mut self, joined: &JoinGroupResponse) -> String {
        let assignments = joined.members.iter().map(|it| SyncAssignment {
            member: it.member.clone(),
            assignment: Blob(it.member.clone().into()),
        });
        let request = SyncGroupRequest {
            generation: joined.generation,
            member: joined.member.clone(),
            assignments: assignments.collect(),
            ..Default::default()
        };
        match self.call("g", GroupRequest::Sync(request)) {
            Ok(GroupResponse::Sync(response)) => String::from_utf8(response.assignment.0).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    /// A stable group of a leader and the static member `b`.
    fn pair(&mut self) -> [JoinGroupResponse; 2] {
        let calls = [self.join("", None), self.join("", Some("b"))];
        self.run(3_000);
        let members = calls.map(|call| self.joined(call));
        members
            .iter()
            .for_each(|member| assert_eq!(self.sync(member), member.member));
        members
    }

    fn heartbeat(&mut self, joined: &JoinGroupResponse, instance: Option<&str>) -> Result<(), GroupError> {
        let request = HeartbeatRequest {
            generation: joined.generation,
            member: joined.member.clone(),
            instance: instance.map(Into::into),
            ..Default::default()
        };
        self.call("g", GroupRequest::Heartbeat(request)).map(drop)
    }

    /// A KIP-848 heartbeat; the member's epoch and assignment.
    fn beat(
        &mut self,
        member: &str,
        member_epoch: i32,
        owned: &[i32],
    ) -> Result<(i32, Vec<i32>), GroupError> {
        let request = ConsumerHeartbeatRequest {
            member: member.into(),
            member_epoch,
            instance: member.starts_with("static").then(|| "instance".into()),
            rebalance_timeout_ms: 20_000,
            regex: Some("topic-[12]".into()),
            owned: Some(vec![AssignedTopic {
                id: TOPIC,
                partitions: owned.into(),
            }]),
            ..Default::default()
        };
        let GroupResponse::ConsumerHeartbeat { response, .. } =
            self.call("g", GroupRequest::ConsumerHeartbeat(Box::new(request)))?
        else {
            panic!()
        };
        let topics = response.assignment.0.unwrap_or_default().topics;
        Ok((
            response.member_epoch,
            topics.into_iter().flat_map(|topic| topic.partitions).collect(),
        ))
    }
}

const OUTSIDER: (&str, i32) = ("", -1);

fn commit((member, generation): (&str, i32), offset: i64) -> GroupRequest {
    let partitions = vec![CommitPartition {
        offset,
        ..Default::default()
    }];
    let topics = vec![CommitTopic {
        name: "topic-1".into(),
        id: TOPIC,
        partitions,
    }];
    GroupRequest::Commit(OffsetCommitRequest {
        member: member.into(),
        generation,
        topics,
        ..Default::default()
    })
}

#[test]
fn groups_map_to_partitions_as_in_kafka() {
    let offsets = rig::topic(9, 50, &[]);
    // Java's hashes of these are 99162322 and i32::MIN.
    assert_eq!(
        ["hello", "polygenelubricants"].map(|group| topic::partition_of(&offsets, group).index),
        [22, 0]
    );
}

#[test]
fn nothing_is_revealed_before_it_is_committed() {
    let mut rig = Rig::new(&[]);
    let calls = [
        commit(OUTSIDER, 7),
        GroupRequest::FetchOffsets(Default::default()),
    ]
    .map(|request| rig.send("g", 9, request));
    assert!(!rig.coordinator.has_responses());
    rig.fail_over();
    assert_eq!(
        calls.map(|call| rig.result(call).unwrap_err()),
        [GroupError::NOT_COORDINATOR; 2]
    );
    assert_eq!(rig.committed("g"), -1);
}

#[test]
fn a_full_disk_refuses_commits_and_keeps_members() {
    let mut rig = Rig::new(&[]);
    let [a, b] = rig.pair();
    rig.is_full = true;
    assert_eq!(rig.commit("g", (&a.member, 1), 5), Err(GroupError::NOT_AVAILABLE));
    rig.run(60_000);
    assert_eq!(rig.heartbeat(&a, None), Ok(()));
    rig.is_full = false;
    rig.run(1_000);
    assert_eq!(rig.commit("g", (&b.member, 1), 6), Ok(()));
    rig.fail_over();
    assert_eq!(rig.committed("g"), 6);
}

#[test]
fn a_failover_needs_no_rebalance_and_a_dead_member_does() {
    let mut rig = Rig::new(&[]);
    let [a, b] = rig.pair();
    rig.fail_over();
    assert_eq!(rig.sync(&b), b.member);
    rig.run(9_000);
    assert_eq!(rig.heartbeat(&a, None), Ok(()));
    rig.run(2_000);
    assert_eq!(rig.heartbeat(&a, None), Err(GroupError::REBALANCE_IN_PROGRESS));
    assert_eq!(rig.commit("g", (&a.member, 1), 1), Ok(()));
    let call = rig.join(&a.member, None);
    assert_eq!(rig.joined(call).members.len(), 1);
    assert_eq!(
        rig.commit("g", (&a.member, 1), 2),
        Err(GroupError::ILLEGAL_GENERATION)
    );
    assert_eq!(
        rig.commit("g", (&b.member, 1), 2),
        Err(GroupError::UNKNOWN_MEMBER)
    );
}

#[test]
fn a_static_member_restarts_without_a_rebalance_and_fences_its_past() {
    let mut rig = Rig::new(&[]);
    let [a, b] = rig.pair();
    let call = rig.join("", Some("b"));
    let restarted = rig.joined(call);
    rig.fail_over();
    assert_eq!(rig.sync(&restarted), b.member);
    assert_eq!(rig.heartbeat(&a, None), Ok(()));
    assert_eq!(rig.heartbeat(&b, Some("b")), Err(GroupError::FENCED_INSTANCE));
}

#[test]
fn a_member_that_heartbeats_but_never_syncs_is_evicted() {
    let mut rig = Rig::new(&[("group.initial.rebalance.delay.ms", "0")]);
    let call = rig.join("", None);
    let member = rig.joined(call);
    for _ in 0..6 {
        assert_eq!(rig.heartbeat(&member, None), Ok(()));
        rig.run(5_000);
    }
    assert_eq!(rig.heartbeat(&member, None), Err(GroupError::UNKNOWN_MEMBER));
}

#[test]
fn limits_refuse_newcomers_only() {
    let mut rig = Rig::new(&[("group.max.size", "2"), ("offsets.partition.max.groups", "1")]);
    let [a, _] = rig.pair();
    let third = rig.join("", None);
    assert_eq!(rig.result(third).unwrap_err(), GroupError::MAX_SIZE_REACHED);
    assert_eq!(
        rig.commit("other", OUTSIDER, 1),
        Err(GroupError::MAX_SIZE_REACHED)
    );
    assert_eq!(rig.commit("g", (&a.member, 1), 1), Ok(()));
}

#[test]
fn offsets_expire_once_nobody_subscribes() {
    let mut rig = Rig::new(&[
        ("offsets.retention.minutes", "1"),
        ("offsets.retention.check.interval.ms", "1000"),
    ]);
    let members = rig.pair();
    rig.commit("g", (&members[0].member, 1), 3).unwrap();
    for _ in 0..20 {
        rig.run(5_000);
        members
            .iter()
            .for_each(|member| rig.heartbeat(member, None).unwrap());
    }
    rig.run(65_000);
    assert_eq!(rig.committed("g"), 3);
    rig.run(10_000);
    rig.fail_over();
    assert_eq!(
        rig.call("g", GroupRequest::Describe).unwrap_err(),
        GroupError::GROUP_NOT_FOUND
    );
}

#[test]
fn offsets_stay_for_the_longest_retention_of_all_brokers() {
    for (own, of_others) in [("1", 3), ("3", 1)] {
        let mut rig = Rig::expiring(own);
        let agreed = crate::settings::lifetimes::Lifetimes::of(|_| Some(of_others));
        rig.metadata.set_lifetimes(agreed);
        rig.commit("g", OUTSIDER, 3).unwrap();
        rig.run(170_000);
        assert_eq!(rig.committed("g"), 3);
        rig.run(20_000);
        assert_eq!(
            rig.call("g", GroupRequest::Describe).unwrap_err(),
            GroupError::GROUP_NOT_FOUND
        );
    }
}

impl Rig {
    fn expiring(minutes: &str) -> Rig {
        Rig::new(&[
            ("offsets.retention.minutes", minutes),
            ("offsets.retention.check.interval.ms", "1000"),
        ])
    }

    fn set_clock_error(&mut self, ms: i64) {
        self.clock_error_ms = ms;
        self.run(0);
    }

    /// Another broker takes over, whose clock has been as it is now all along.
    fn replace_broker(&mut self) {
        self.coordinator = GroupCoordinator::new(self.coordinator.config.clone(), Budgets::default().groups);
        self.fail_over();
    }
}

#[test]
fn a_passing_step_of_the_clock_neither_expires_offsets_nor_keeps_them() {
    for (error, moves) in [
        (YEAR_MS, false),
        (YEAR_MS, true),
        (-YEAR_MS, false),
        (-YEAR_MS, true),
    ] {
        let mut rig = Rig::expiring("1");
        rig.commit("before", OUTSIDER, 1).unwrap();
        rig.set_clock_error(error);
        rig.commit("during", OUTSIDER, 2).unwrap();
        rig.run(5_000);
        rig.set_clock_error(0);
        if moves {
            rig.replace_broker();
        }
        rig.run(50_000);
        assert_eq!(["before", "during"].map(|group| rig.committed(group)), [1, 2]);
        rig.run(15_000);
        assert_eq!(["before", "during"].map(|group| rig.committed(group)), [-1, -1]);
    }
}

#[test]
fn a_lasting_correction_of_the_clock_is_stored_with_the_offsets() {
    for error in [YEAR_MS, -YEAR_MS] {
        let mut rig = Rig::expiring("60");
        rig.clock_error_ms = error;
        rig.replace_broker();
        rig.commit("g", OUTSIDER, 1).unwrap();
        rig.set_clock_error(0);
        rig.run(40 * 60_000);
        rig.replace_broker();
        rig.run(19 * 60_000);
        assert_eq!(rig.committed("g"), 1);
        rig.run(2 * 60_000);
        assert_eq!(rig.committed("g"), -1);
    }
}

#[test]
fn a_lowered_batch_limit_evicts_no_member() {
    let mut rig = Rig::new(&[]);
    let [a, b] = rig.pair();
    rig.max_batch_bytes = 100;
    rig.fail_over();
    let calls = [rig.join(&a.member, None), rig.join(&b.member, Some("b"))];
    for joined in calls.map(|call| rig.joined(call)) {
        assert_eq!((joined.generation, rig.sync(&joined)), (2, joined.member.clone()));
    }
}

#[test]
fn offsets_end_with_their_topic() {
    let mut rig = Rig::new(&[]);
    rig.commit("g", OUTSIDER, 3).unwrap();
    let mut recreated = rig::topic(1, 4, &[]);
    Arc::make_mut(&mut recreated).id = TopicId([2; 16]);
    rig.metadata.put_topic(recreated);
    assert_eq!(rig.committed("g"), -1);
    rig.metadata.remove_topic(TopicId([2; 16]));
    rig.coordinator.topic_deleted(TOPIC, 0);
    rig.run(0);
    rig.fail_over();
    assert_eq!(rig.committed("g"), -1);
}

#[test]
fn offsets_return_with_their_topic_during_its_grace_period_and_never_go_to_another() {
    const GRACE_MS: u64 = 3_600_000;
    for (absent_ms, expected) in [(GRACE_MS - 1_000, 3), (2 * GRACE_MS, -1)] {
        let mut rig = Rig::new(&[]);
        rig.commit("g", OUTSIDER, 3).unwrap();
        let original = Arc::clone(rig.metadata.topic(TOPIC).unwrap());
        rig.metadata.remove_topic(TOPIC);
        // The controller repeats a deletion.
        for grace_ms in [GRACE_MS, 0] {
            rig.coordinator.topic_deleted(TOPIC, grace_ms);
            rig.run(0);
        }
        assert_eq!(rig.committed("g"), -1);
        let mut namesake = Arc::clone(&original);
        Arc::make_mut(&mut namesake).id = TopicId([2; 16]);
        rig.metadata.put_topic(namesake);
        rig.fail_over();
        assert_eq!(rig.committed("g"), -1);
        rig.run(absent_ms);
        rig.metadata.remove_topic(TopicId([2; 16]));
        rig.metadata.put_topic(original);
        assert_eq!(rig.committed("g"), expected);
        rig.run(2 * GRACE_MS);
        rig.fail_over();
        assert_eq!(rig.committed("g"), expected);
    }
}

#[test]
fn a_sweep_of_many_groups_yields_between_their_partitions() {
    let mut rig = Rig::new(&[]);
    let mut terms = [rig.term; 2];
    terms[1].partition.index = 1;
    rig.coordinator.lead(&terms, rig.max_batch_bytes);
    rig.run(0);
    for term in terms {
        rig.term = term;
        (0..rig.metadata.tuning().limit(Threshold::SweptGroups))
            .for_each(|group| rig.commit(&group.to_string(), OUTSIDER, 3).unwrap());
    }
    rig.metadata.remove_topic(TOPIC);
    rig.coordinator.topic_deleted(TOPIC, 0);
    for term in terms {
        let operations = rig.coordinator.poll(rig.now, &rig.metadata);
        assert_matches!(operations[..], [(swept, LogOperation::Append(_))] if swept == term);
    }
}

#[test]
fn a_partition_moves_only_after_it_is_revoked() {
    let mut rig = Rig::new(&[]);
    assert_eq!(rig.beat("a", 0, &[]), Ok((2, vec![0, 1, 2, 3])));
    assert_eq!(rig.beat("b", 0, &[]), Ok((3, vec![])));
    assert_eq!(rig.beat("a", 2, &[0, 1, 2, 3]), Ok((2, vec![2, 3])));
    rig.fail_over();
    assert_eq!(rig.beat("b", 3, &[]), Ok((3, vec![])));
    assert_eq!(rig.commit("g", ("a", 2), 9), Ok(()));
    for _lost_response in 0..2 {
        assert_eq!(rig.beat("a", 2, &[2, 3]), Ok((3, vec![2, 3])));
    }
    assert_eq!(rig.beat("b", 3, &[]), Ok((3, vec![0, 1])));
    assert_eq!(rig.commit("g", ("a", 2), 1), Err(GroupError::STALE_MEMBER_EPOCH));
    assert_eq!(rig.beat("a", 2, &[0]), Err(GroupError::FENCED_MEMBER_EPOCH));
}

#[test]
fn a_member_that_does_not_revoke_is_evicted() {
    let mut rig = Rig::new(&[]);
    let (epoch, all) = rig.beat("a", 0, &[]).unwrap();
    rig.beat("b", 0, &[]).unwrap();
    for _ in 0..4 {
        rig.beat("a", epoch, &all).unwrap();
        rig.run(5_000);
    }
    assert_eq!(rig.beat("a", epoch, &all), Err(GroupError::UNKNOWN_MEMBER));
    assert_eq!(rig.beat("b", 3, &[]), Ok((4, all)));
}

#[test]
fn a_regex_follows_topics_and_a_static_member_keeps_its_partitions() {
    let mut rig = Rig::new(&[]);
    let (epoch, owned) = rig.beat("static-1", 0, &[]).unwrap();
    assert_eq!(rig.beat("static-2", 0, &[]), Err(GroupError::UNRELEASED_INSTANCE));
    rig.beat("static-1", -2, &[]).unwrap();
    assert_eq!(rig.beat("static-2", 0, &[]), Ok((epoch, owned.clone())));
    rig.fail_over();
    for id in [2, 12] {
        rig.metadata.put_topic(rig::topic(id, 1, &[]));
    }
    assert_eq!(
        rig.beat("static-2", epoch, &owned),
        Ok((epoch + 1, vec![0, 1, 2, 3, 0]))
    );
}
