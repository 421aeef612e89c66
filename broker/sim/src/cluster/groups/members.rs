//! The clients of a group run, each with one request in flight, and the checks of their responses.

use std::collections::BTreeMap;

use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse,
    OffsetCommitRequest, OffsetFetchRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::{Request, StrBytes};
use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::PartitionId;

use super::auditor::Auditor;
use super::hoarder::Hoarder;
use super::ledger::{Ledger, Reader};
use super::shares::{Deliveries, Feeder, ShareAdministrator, ShareConsumer};
use super::writer::Writer;
use crate::Violation;
use crate::cluster::MS;
use crate::cluster::refusals::refuses_commit;
use crate::kafka::{self, text, topic_name};

pub(super) const TOPIC: &str = "simulated";
pub(super) const CLASSIC_GROUP: &str = "classic";
pub(super) const CONSUMER_GROUP: &str = "consumer";
const UNKNOWN_TOPIC: i16 = 3;
const ILLEGAL_GENERATION: i16 = 22;
const UNKNOWN_MEMBER: i16 = 25;
const REBALANCE_IN_PROGRESS: i16 = 27;
const GROUP_NOT_FOUND: i16 = 69;
const FENCED_MEMBER_EPOCH: i16 = 110;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Continue,
    Committed,
    /// The client has read its offset, or is an active member of its group.
    Served,
    FindCoordinator,
}

#[derive(Debug, Default)]
pub(super) struct Owners {
    /// The owner of the classic group's only partition, by generation.
    classic: BTreeMap<i32, StrBytes>,
    /// The highest epoch at which each partition of the KIP-848 group was assigned, and its owner in that epoch.
    latest: BTreeMap<i32, (i32, StrBytes)>,
    member_ids: u64,
    pub(super) ledger: Ledger,
    pub(super) deliveries: Deliveries,
}

#[derive(Debug)]
pub(super) enum Member {
    Committer(Committer),
    Classic(Box<Classic>),
    Consumer(Consumer),
    Writer(Writer),
    Reader(Reader),
    Auditor(Auditor),
    Hoarder(Hoarder),
    Feeder(Feeder),
    ShareConsumer(ShareConsumer),
    ShareAdministrator(ShareAdministrator),
}

impl Member {
    /// One committer stops early: its offset must outlive compaction.
    pub(super) fn all() -> impl Iterator<Item = Member> {
        let committers = [2, i64::MAX - 1, i64::MAX].map(|last| {
            Member::Committer(Committer {
                last,
                acknowledged: -1,
                unrefused: BTreeMap::new(),
                reads: true,
            })
        });
        let members = (0..2).flat_map(|_| {
            [
                Member::Classic(Box::default()),
                Member::Consumer(Consumer::default()),
            ]
        });
        committers.into_iter().chain(members)
    }

    /// The group whose coordinator gets all its requests.
    pub(super) fn group(&self) -> Option<String> {
        match self {
            Member::Committer(own) => Some(own.group()),
            Member::Classic(_) => Some(CLASSIC_GROUP.to_owned()),
            Member::Consumer(_) => Some(CONSUMER_GROUP.to_owned()),
            _ => None,
        }
    }

    /// Otherwise, the partition whose leader gets its next request.
    pub(super) fn target(&self) -> PartitionId {
        match self {
            Member::Writer(own) => own.target(),
            Member::Reader(own) => own.target(),
            Member::Hoarder(own) => own.target(),
            Member::Feeder(own) => own.target(),
            Member::ShareConsumer(own) => own.target(),
            _ => super::OFFSETS,
        }
    }

    /// Between a response and the next request.
    pub(super) fn longest_pause(&self) -> u64 {
        match self {
            Member::Writer(own) if own.is_hurried() => 0,
            Member::ShareConsumer(_) => 80 * MS,
            Member::ShareAdministrator(_) => 400 * MS,
            Member::Feeder(_) => 150 * MS,
            _ => 40 * MS,
        }
    }

    pub(super) fn request(&mut self, rng: &mut Rng, owners: &mut Owners) -> Vec<u8> {
        match self {
            Member::Committer(own) => own.request(rng),
            Member::Classic(own) => own.request(rng),
            Member::Consumer(own) => own.request(rng, owners),
            Member::Writer(own) => own.request(rng, &mut owners.ledger),
            Member::Reader(own) => own.request(rng),
            Member::Auditor(own) => own.request(),
            Member::Hoarder(own) => own.request(rng),
            Member::Feeder(own) => own.request(rng, &owners.deliveries),
            Member::ShareConsumer(own) => own.request(rng, &mut owners.deliveries),
            Member::ShareAdministrator(own) => own.request(rng, &mut owners.deliveries),
        }
    }

    pub(super) fn receive(&mut self, frame: &[u8], owners: &mut Owners) -> Result<Next, Violation> {
        match self {
            Member::Committer(own) => own.receive(frame),
            Member::Hoarder(own) => own.receive(frame),
            Member::Feeder(own) => own.receive(frame, &mut owners.deliveries),
            Member::ShareConsumer(own) => own.receive(frame, owners),
            Member::ShareAdministrator(own) => own.receive(frame, &mut owners.deliveries),
            Member::Classic(own) => own.receive(frame, owners),
            Member::Consumer(own) => own.receive(frame, owners),
            Member::Writer(own) => own.receive(frame, &mut owners.ledger),
            Member::Reader(own) => own.receive(frame, &mut owners.ledger),
            Member::Auditor(own) => own.receive(frame, &mut owners.ledger.commits),
        }
    }

    pub(super) fn disconnected(&mut self, owners: &mut Owners) {
        match self {
            Member::Committer(own) => own.reads = true,
            Member::ShareConsumer(own) => own.end_session(&mut owners.deliveries),
            _ => {}
        }
    }

    /// Returns true, once, when a partition that this member still holds has been assigned to another.
    pub(super) fn notices_takeover(&mut self, owners: &Owners) -> bool {
        let Member::Consumer(own) = self else { return false };
        let is_taken = own.partitions().any(|index| owners.latest[&index].1 != own.id);
        is_taken && !std::mem::replace(&mut own.must_be_fenced, true)
    }
}

pub(super) fn encode<R: Request>(version: i16, request: &R) -> Vec<u8> {
    kafka::encode(0, version, request).expect("the version has these fields")
}

pub(super) fn decode<R: Request>(version: i16, frame: &[u8]) -> Result<R::Response, Violation> {
    kafka::decode::<R>(version, frame)
        .map(|(_, response)| response)
        .map_err(|error| Violation(format!("a malformed group response: {error}")))
}

pub(super) fn retry(error: i16) -> Result<Next, Violation> {
    match error {
        14..=16 | UNKNOWN_TOPIC => Ok(Next::FindCoordinator),
        _ => Err(Violation(format!("a group request fails with error {error}"))),
    }
}

/// Commits increasing offsets in its own group and reads them back. After a reconnect it always reads first.
#[derive(Debug)]
pub(super) struct Committer {
    last: i64,
    acknowledged: i64,
    /// The number of commits of each recent offset that may have been stored.
    unrefused: BTreeMap<i64, u32>,
    reads: bool,
}

impl Committer {
    fn group(&self) -> String {
        format!("up-to-{}", self.last)
    }

    fn request(&mut self, rng: &mut Rng) -> Vec<u8> {
        let group = text(&self.group()).into();
        self.reads |= self.acknowledged == self.last || rng.odds(1, 10);
        if self.reads {
            let topic = OffsetFetchRequestTopic::default()
                .with_name(topic_name(TOPIC))
                .with_partition_indexes(vec![0]);
            return encode(
                5,
                &OffsetFetchRequest::default()
                    .with_group_id(group)
                    .with_topics(Some(vec![topic])),
            );
        }
        self.unrefused.remove(&self.acknowledged);
        *self.unrefused.entry(self.acknowledged + 1).or_default() += 1;
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(self.acknowledged + 1);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(vec![partition]);
        encode(
            8,
            &OffsetCommitRequest::default()
                .with_group_id(group)
                .with_topics(vec![topic]),
        )
    }

    fn receive(&mut self, frame: &[u8]) -> Result<Next, Violation> {
        if !std::mem::take(&mut self.reads) {
            let error = decode::<OffsetCommitRequest>(8, frame)?.topics[0].partitions[0].error_code;
            *self.unrefused.entry(self.acknowledged + 1).or_default() -= u32::from(refuses_commit(error));
            self.acknowledged += i64::from(error == 0);
            return if error == 0 { Ok(Next::Committed) } else { retry(error) };
        }
        let response = decode::<OffsetFetchRequest>(5, frame)?;
        if response.error_code != 0 {
            return retry(response.error_code);
        }
        let offset = response.topics[0].partitions[0].committed_offset;
        if !(self.acknowledged..=self.acknowledged + 1).contains(&offset) {
            return Err(Violation(format!(
                "offset {} was acknowledged, but the group has {offset}",
                self.acknowledged
            )));
        }
        if self.unrefused.get(&offset) == Some(&0) {
            return Err(Violation(format!(
                "a refused write is stored: the commit of offset {offset}"
            )));
        }
        // An offset that was read must survive too.
        self.acknowledged = offset;
        Ok(Next::Served)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Join,
    Sync,
    Heartbeat,
}

#[derive(Debug, Default)]
pub(super) struct Classic {
    stage: Stage,
    joined: JoinGroupResponse,
}

impl Classic {
    fn request(&mut self, rng: &mut Rng) -> Vec<u8> {
        let (group, id, generation) = (
            text(CLASSIC_GROUP).into(),
            self.joined.member_id.clone(),
            self.joined.generation_id,
        );
        if rng.odds(1, 30) {
            self.stage = Stage::Join;
        }
        match self.stage {
            Stage::Join => {
                let request = JoinGroupRequest::default()
                    .with_group_id(group)
                    .with_member_id(id)
                    .with_session_timeout_ms(1_500)
                    .with_rebalance_timeout_ms(1_000);
                encode(
                    3,
                    &request
                        .with_protocol_type(text("any"))
                        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("any"))]),
                )
            }
            Stage::Sync => {
                // The leader picks again whenever it repeats the request.
                let owner = self
                    .joined
                    .members
                    .get(rng.index(self.joined.members.len().max(1)));
                let assignment = owner.map(|owner| {
                    SyncGroupRequestAssignment::default()
                        .with_member_id(owner.member_id.clone())
                        .with_assignment("owner".into())
                });
                let request = SyncGroupRequest::default()
                    .with_group_id(group)
                    .with_member_id(id)
                    .with_generation_id(generation);
                encode(3, &request.with_assignments(assignment.into_iter().collect()))
            }
            Stage::Heartbeat => encode(
                3,
                &HeartbeatRequest::default()
                    .with_group_id(group)
                    .with_member_id(id)
                    .with_generation_id(generation),
            ),
        }
    }

    fn receive(&mut self, frame: &[u8], owners: &mut Owners) -> Result<Next, Violation> {
        let error = match self.stage {
            Stage::Join => {
                self.joined = decode::<JoinGroupRequest>(3, frame)?;
                self.joined.error_code
            }
            Stage::Sync => {
                let (response, id, generation) = (
                    decode::<SyncGroupRequest>(3, frame)?,
                    &self.joined.member_id,
                    self.joined.generation_id,
                );
                if !response.assignment.is_empty()
                    && owners.classic.entry(generation).or_insert(id.clone()) != id
                {
                    return Err(Violation(format!(
                        "a partition has two owners in generation {generation}"
                    )));
                }
                response.error_code
            }
            Stage::Heartbeat => decode::<HeartbeatRequest>(3, frame)?.error_code,
        };
        match (error, self.stage) {
            (0, Stage::Join) => self.stage = Stage::Sync,
            (0, Stage::Sync) => self.stage = Stage::Heartbeat,
            (0, Stage::Heartbeat) => return Ok(Next::Served),
            (ILLEGAL_GENERATION | REBALANCE_IN_PROGRESS, _) => self.stage = Stage::Join,
            (UNKNOWN_MEMBER, _) => *self = Classic::default(),
            _ => return retry(error),
        }
        Ok(Next::Continue)
    }
}

/// A KIP-848 member. It leaves now and then, and returns under another id.
#[derive(Debug, Default)]
pub(super) struct Consumer {
    id: StrBytes,
    epoch: i32,
    owned: Vec<TopicPartitions>,
    must_be_fenced: bool,
}

impl Consumer {
    fn partitions(&self) -> impl Iterator<Item = i32> {
        self.owned
            .iter()
            .flat_map(|topic| topic.partitions.iter().copied())
    }

    fn request(&mut self, rng: &mut Rng, owners: &mut Owners) -> Vec<u8> {
        if self.id.is_empty() {
            owners.member_ids += 1;
            self.id = text(&owners.member_ids.to_string());
        } else if rng.odds(1, 40) {
            (self.epoch, self.owned) = (-1, Vec::new());
        }
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(text(CONSUMER_GROUP).into())
            .with_member_id(self.id.clone())
            .with_member_epoch(self.epoch)
            .with_rebalance_timeout_ms(3_000)
            .with_subscribed_topic_names(Some(vec![topic_name(TOPIC)]));
        encode(1, &request.with_topic_partitions(Some(self.owned.clone())))
    }

    fn receive(&mut self, frame: &[u8], owners: &mut Owners) -> Result<Next, Violation> {
        let response = decode::<ConsumerGroupHeartbeatRequest>(1, frame)?;
        match (response.error_code, self.epoch) {
            (0 | GROUP_NOT_FOUND, -1) | (UNKNOWN_MEMBER | FENCED_MEMBER_EPOCH, _) => {
                *self = Consumer::default();
                return Ok(Next::Continue);
            }
            (0, _) if self.must_be_fenced => {
                return Err(Violation(format!(
                    "a partition of member {} went to another before it was revoked",
                    self.id
                )));
            }
            (0, _) => {}
            (error, _) => return retry(error),
        }
        let topics = response
            .assignment
            .into_iter()
            .flat_map(|assignment| assignment.topic_partitions);
        self.owned = topics
            .map(|topic| {
                TopicPartitions::default()
                    .with_topic_id(topic.topic_id)
                    .with_partitions(topic.partitions)
            })
            .collect();
        self.epoch = response.member_epoch;
        for index in self.partitions() {
            let latest = owners.latest.entry(index).or_default();
            if latest.0 < self.epoch {
                *latest = (self.epoch, self.id.clone());
            } else if latest.0 == self.epoch && latest.1 != self.id {
                return Err(Violation(format!(
                    "partition {index} has two owners in epoch {}",
                    self.epoch
                )));
            }
        }
        Ok(if self.owned.is_empty() { Next::Continue } else { Next::Served })
    }
}
