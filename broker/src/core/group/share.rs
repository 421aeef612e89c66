//! The members of a share group (KIP-932). Each is assigned every partition of its topics: the leaders' locks provide the
//! exclusion, so nothing has to be revoked.

pub(super) mod states;

use std::collections::BTreeMap;

use ringfence_engine::types::{PartitionId, TopicId};

use super::account::NO_ROOM_FOR_MEMBER;
use super::context::{Context, Env};
use super::records::{Key, RecordError, ShareEpochValue, ShareMemberValue, Value};
use super::stored::Stored;
use super::{Client, GroupResponse, GroupResult, ShareGroupRequest, weight};
use crate::core::metadata_cache::MetadataCache;
use crate::protocol::group_error::GroupError;
use crate::protocol::kafka::groups::{
    AssignedTopic, Assignment, ConsumerHeartbeatResponse, NamedAssignment, NamedTopic,
};
use crate::protocol::kafka::share::{DescribedShareGroup, DescribedShareMember, ShareHeartbeatRequest};
use crate::protocol::kafka::wire::Nullable;
use crate::settings::group::ConsumerTiming;

const JOIN: i32 = 0;
const LEAVE: i32 = -1;
const FULL: GroupError =
    GroupError::MAX_SIZE_REACHED.because("group.share.max.size is reached; raise it, or remove members");

/// Topics with their numbers of partitions.
type Assigned = Vec<(TopicId, u32)>;

#[derive(Debug, Default)]
struct Member {
    info: ShareMemberValue,
    /// The previous and the current one. They are not stored, so a new coordinator accepts any.
    epochs: Option<[i32; 2]>,
    assigned: Assigned,
    deadline: u64,
}

#[derive(Debug, Default)]
pub(super) struct ShareGroup {
    epoch: i32,
    members: BTreeMap<String, Member>,
    members_weight: usize,
}

fn timing(env: Env<'_>, group: &str) -> ConsumerTiming {
    env.config.values(env.metadata.group_settings(group)).share.timing
}

impl Member {
    fn weight(&self) -> usize {
        weight::share_member(self.info.topics.len())
    }

    fn assignment(&self) -> Assignment {
        let topics = self.assigned.iter().map(|(id, count)| AssignedTopic {
            id: *id,
            partitions: (0..count.cast_signed()).collect(),
        });
        Assignment {
            topics: topics.collect(),
        }
    }
}

impl ShareGroup {
    pub(super) fn restore(stored: &Stored) -> Result<ShareGroup, RecordError> {
        let mut group = ShareGroup::default();
        for (key, value) in stored.iter() {
            match key {
                Key::ShareEpoch => group.epoch = ShareEpochValue::decode(value)?.epoch,
                Key::ShareMember(id) => group.insert(
                    id.clone(),
                    Member {
                        info: Value::decode(value)?,
                        ..Member::default()
                    },
                ),
                _ => states::validate(value)?,
            }
        }
        Ok(group)
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(super) fn weight(&self) -> usize {
        weight::MEMBERSHIP + self.members_weight
    }

    pub(super) fn state_name(&self) -> &'static str {
        if self.is_empty() { "Empty" } else { "Stable" }
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.members.values().map(|member| member.deadline).min()
    }

    pub(super) fn renew_sessions(&mut self, env: Env<'_>, group: &str) {
        let timeout_ms = timing(env, group).session_timeout_ms;
        for member in self.members.values_mut() {
            member.deadline = env.after(timeout_ms);
        }
    }

    pub(super) fn tick(&mut self, cx: &mut Context<'_>) {
        let expired = self
            .members
            .iter()
            .filter(|(_, it)| it.deadline <= cx.env.now.mono);
        for id in Vec::from_iter(expired.map(|(id, _)| id.clone())) {
            tracing::info!(group = ?cx.group, member = ?id, "the session of a share group's member has expired");
            self.remove(cx, &id);
        }
    }

    pub(super) fn handle(
        &mut self,
        cx: &mut Context<'_>,
        client: &Client,
        request: ShareGroupRequest,
    ) -> GroupResult {
        match request {
            ShareGroupRequest::Heartbeat(request) => Ok(GroupResponse::ConsumerHeartbeat {
                response: self.heartbeat(cx, client, request)?,
                has_regex: false,
            }),
            ShareGroupRequest::Describe => Ok(GroupResponse::DescribedShare(self.describe(cx.env.metadata))),
            ShareGroupRequest::State(request) => states::load_or_store(cx, *request),
            ShareGroupRequest::DescribeOffsets(topics) => Ok(states::describe(cx, topics)),
            _ if !self.is_empty() => Err(GroupError::NON_EMPTY_GROUP),
            ShareGroupRequest::AlterOffsets(starts) if starts.is_empty() => Ok(GroupResponse::Done),
            ShareGroupRequest::AlterOffsets(starts) => {
                let missing = starts.iter().filter(|(at, _)| !states::exists(cx, *at)).count();
                NO_ROOM_FOR_MEMBER.unless(cx.may_grow(0, missing * states::initial_weight(cx)))?;
                self.bump_epoch(cx);
                starts
                    .into_iter()
                    .for_each(|(at, start)| states::reset(cx, at, start));
                Ok(GroupResponse::Done)
            }
            ShareGroupRequest::DeleteOffsets(topics) => Ok(GroupResponse::DeletedShareOffsets(
                topics
                    .into_iter()
                    .map(|topic| states::delete(cx, topic))
                    .collect(),
            )),
        }
    }

    fn heartbeat(
        &mut self,
        cx: &mut Context<'_>,
        client: &Client,
        request: ShareHeartbeatRequest,
    ) -> Result<ConsumerHeartbeatResponse, GroupError> {
        self.admit(cx, &request)?;
        let (id, epoch, is_full) = (
            request.member.clone(),
            request.member_epoch,
            request.topics.is_some(),
        );
        let mut response = ConsumerHeartbeatResponse {
            member: Some(id.clone()),
            member_epoch: LEAVE,
            ..ConsumerHeartbeatResponse::default()
        };
        if epoch == LEAVE {
            self.remove(cx, &id);
            return Ok(response);
        }
        let (mut member, timing) = (
            self.updated(cx.env.metadata, client, request),
            timing(cx.env, cx.group),
        );
        let known = self.members.get(&id);
        let has_missed_response = known
            .and_then(|it| it.epochs)
            .is_none_or(|[_, current]| current != epoch);
        let is_changed = known.is_none_or(|it| it.assigned != member.assigned || it.info != member.info);
        if is_changed {
            self.store(cx, &id, &member)?;
        }
        (member.epochs, member.deadline) =
            (Some([epoch, self.epoch]), cx.env.after(timing.session_timeout_ms));
        (response.member_epoch, response.heartbeat_interval_ms) = (self.epoch, timing.heartbeat_interval_ms);
        response.assignment =
            Nullable((is_changed || is_full || has_missed_response).then(|| member.assignment()));
        self.insert(id, member);
        Ok(response)
    }

    fn admit(&self, cx: &Context<'_>, request: &ShareHeartbeatRequest) -> Result<(), GroupError> {
        match (self.members.get(&request.member), request.member_epoch) {
            (None, JOIN) => FULL.unless(self.len() < cx.env.config.max_share_members),
            (None, _) => Err(GroupError::UNKNOWN_MEMBER),
            (Some(_), JOIN | LEAVE) => Ok(()),
            (Some(member), epoch) => GroupError::FENCED_MEMBER_EPOCH.unless(
                member
                    .epochs
                    .map_or(epoch <= self.epoch, |own| own.contains(&epoch)),
            ),
        }
    }

    /// The member as the request and the present topics make it.
    fn updated(&self, metadata: &MetadataCache, client: &Client, request: ShareHeartbeatRequest) -> Member {
        let known = self.members.get(&request.member).map(|it| &it.info);
        let mut topics = request
            .topics
            .or_else(|| Some(known?.topics.clone()))
            .unwrap_or_default();
        topics.sort_unstable();
        topics.dedup();
        topics.shrink_to_fit();
        let existing = topics.iter().filter_map(|name| metadata.named(name));
        Member {
            assigned: existing.map(|it| (it.id, it.partitions.len() as u32)).collect(),
            info: ShareMemberValue {
                rack: request.rack.or_else(|| known?.rack.clone()),
                client_id: client.id.clone(),
                client_host: client.host.clone(),
                topics,
            },
            ..Member::default()
        }
    }

    /// Writes a member's record, and a state for each partition that is new to the group.
    fn store(&mut self, cx: &mut Context<'_>, id: &str, member: &Member) -> Result<(), GroupError> {
        let key = Key::ShareMember(id.to_owned());
        GroupError::RECORD_TOO_LARGE.unless(cx.can_store(&key, &member.info))?;
        let partitions =
            |&(topic, count): &(TopicId, u32)| (0..count).map(move |index| PartitionId { topic, index });
        let assigned = member.assigned.iter().flat_map(partitions);
        let missing = Vec::from_iter(assigned.filter(|at| !states::exists(cx, *at)));
        let before =
            self.members.get(id).map_or(0, |it| it.weight() + cx.group.len()) + cx.stored_weight(&key);
        let after = member.weight() + cx.group.len() + weight::record(&key, &member.info.encode());
        NO_ROOM_FOR_MEMBER.unless(cx.may_grow(before, after + missing.len() * states::initial_weight(cx)))?;
        self.bump_epoch(cx);
        missing.into_iter().for_each(|at| states::reset(cx, at, -1));
        cx.store(key, &member.info);
        Ok(())
    }

    fn bump_epoch(&mut self, cx: &mut Context<'_>) {
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        cx.store(
            Key::ShareEpoch,
            &ShareEpochValue {
                epoch: self.epoch,
                metadata_hash: 0,
            },
        );
    }

    fn insert(&mut self, id: String, member: Member) {
        self.members_weight += member.weight();
        self.members_weight -= self.members.insert(id, member).map_or(0, |old| old.weight());
    }

    fn remove(&mut self, cx: &mut Context<'_>, id: &str) {
        self.members_weight -= self.members.remove(id).map_or(0, |old| old.weight());
        cx.erase(&Key::ShareMember(id.to_owned()));
        self.bump_epoch(cx);
    }

    fn describe(&self, metadata: &MetadataCache) -> DescribedShareGroup {
        let named = |name: &String| {
            let topic = metadata.named(name)?;
            Some(NamedTopic {
                id: topic.id,
                name: name.clone(),
                partitions: (0..topic.partitions.len() as i32).collect(),
            })
        };
        let members = self
            .members
            .iter()
            .map(|(id, Member { info, epochs, .. })| DescribedShareMember {
                member: id.clone(),
                rack: info.rack.clone(),
                epoch: epochs.map_or(self.epoch, |[_, current]| current),
                client_id: info.client_id.clone(),
                client_host: info.client_host.clone(),
                topics: info.topics.clone(),
                assignment: NamedAssignment {
                    topics: info.topics.iter().filter_map(named).collect(),
                },
            });
        DescribedShareGroup {
            state: self.state_name().to_owned(),
            epoch: self.epoch,
            assignment_epoch: self.epoch,
            assignor: "simple".to_owned(),
            members: members.collect(),
            ..DescribedShareGroup::default()
        }
    }
}
