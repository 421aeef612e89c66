//! The members of a share group (KIP-932). The leaders' locks provide the exclusion, so a partition goes to its next member
//! without waiting for the last one to give it up.

mod assignor;
mod member;
pub(super) mod states;

use std::collections::BTreeMap;

use ringfence_protocol::kafka::groups::ConsumerHeartbeatResponse;
use ringfence_protocol::kafka::share::{DescribedShareGroup, ShareHeartbeatRequest};
use ringfence_protocol::kafka::wire::Nullable;
use ringfence_protocol::native::share::StateRequest;

use super::account::NO_ROOM_FOR_MEMBER;
use super::context::{Context, Env, pause_after};
use super::records::{Key, RecordError, ShareEpochValue, ShareMemberValue, Value};
use super::stored::Stored;
use super::{Client, GroupResponse, GroupResult, ShareGroupRequest, weight};
use crate::metadata::topic::Topic;
use crate::metadata_cache::MetadataCache;
use crate::settings::group::ConsumerTiming;
use crate::settings::share::OffsetReset;
use crate::{Canary, GroupError, MonoTime, PartitionId};
use assignor::Subscriber;
use member::Member;

const JOIN: i32 = 0;
const LEAVE: i32 = -1;
const FULL: GroupError =
    GroupError::MAX_SIZE_REACHED.because("group.share.max.size is reached; raise it, or remove members");
/// The heartbeat interval while an assignment is pending.
const PENDING_INTERVAL_MS: i32 = 500;
const START_RETRY_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct ShareGroup {
    epoch: i32,
    members: BTreeMap<String, Member>,
    members_weight: usize,
    /// The version of the topics that the members' targets are for; `None` once a subscription has changed.
    assigned_version: Option<u64>,
    /// A large group computes no targets until then.
    rests_until: MonoTime,
    /// When to look for partitions without a start offset again.
    check_starts_at: MonoTime,
}

fn timing(env: Env<'_>, group: &str) -> ConsumerTiming {
    env.config.values(env.metadata.group_settings(group)).share.timing
}

fn partitions(topic: &Topic) -> impl Iterator<Item = PartitionId> {
    (0..topic.partitions.len() as u32).map(|index| PartitionId {
        topic: topic.id,
        index,
    })
}

impl ShareGroup {
    pub(super) fn restore(stored: &Stored) -> Result<ShareGroup, RecordError> {
        let mut group = ShareGroup::default();
        for (key, value) in stored.iter() {
            match key {
                Key::ShareEpoch => group.epoch = ShareEpochValue::decode(value)?.epoch,
                Key::ShareMember(id) => group.insert(id.clone(), Member::restore(Value::decode(value)?)),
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

    pub(super) fn next_deadline(&self) -> Option<MonoTime> {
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
            .filter(|(_, it)| it.deadline <= cx.env.now.instant());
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
            ShareGroupRequest::State(request) => self.load_or_store(cx, *request),
            ShareGroupRequest::DescribeOffsets(topics) => Ok(states::describe(cx, topics)),
            _ if !self.is_empty() => Err(GroupError::NON_EMPTY_GROUP),
            ShareGroupRequest::AlterOffsets(starts) if starts.is_empty() => Ok(GroupResponse::Done),
            ShareGroupRequest::AlterOffsets(starts) => {
                let missing = starts.iter().filter(|(at, _)| !states::exists(cx, *at)).count();
                NO_ROOM_FOR_MEMBER.unless(cx.may_grow(0, missing * states::initial_weight(cx)))?;
                self.bump_epoch(cx);
                self.reset(cx, starts);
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

    /// A leader's call shows that the group fetches, which fixes the meaning of `latest` for its other partitions too.
    fn load_or_store(&mut self, cx: &mut Context<'_>, request: StateRequest) -> GroupResult {
        let own = request.partition();
        let response = states::load_or_store(cx, request)?;
        if cx.env.now.instant() < self.check_starts_at || Canary::ShareStartsOnlyFetched.is_on() {
            return Ok(response);
        }
        self.check_starts_at = cx.env.now.instant().after_ms(START_RETRY_MS) + pause_after(cx.stored.len());
        if cx.env.metadata.share_settings(cx.group).reset != OffsetReset::Latest {
            return Ok(response);
        }
        let mut partitions = states::unstarted(cx);
        if partitions.is_empty() {
            self.check_starts_at = MonoTime::MAX;
        }
        partitions.retain(|(at, _)| *at != own);
        Ok(GroupResponse::WithUnstarted {
            response: Box::new(response),
            group: cx.group.as_str().into(),
            partitions,
        })
    }

    fn reset(&mut self, cx: &mut Context<'_>, starts: Vec<(PartitionId, i64)>) {
        for (at, start) in starts {
            states::reset(cx, at, start);
            self.check_starts_at = MonoTime::ZERO;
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
        self.subscribe(cx, &id, self.updated(client, request))?;
        let timing = timing(cx.env, cx.group);
        response.heartbeat_interval_ms = if self.update_targets(cx.env) {
            timing.heartbeat_interval_ms
        } else {
            timing.heartbeat_interval_ms.min(PENDING_INTERVAL_MS)
        };
        let mut member = self.take(&id);
        let is_changed = self.apply_target(cx, &id, &mut member);
        let has_missed_response = member.epochs.is_none_or(|[_, current]| current != epoch);
        if is_changed || is_full || has_missed_response {
            response.assignment = Nullable(member.info.assignment.clone());
        }
        (member.epochs, member.deadline) =
            (Some([epoch, self.epoch]), cx.env.after(timing.session_timeout_ms));
        response.member_epoch = self.epoch;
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

    /// The member's record as the request makes it.
    fn updated(&self, client: &Client, request: ShareHeartbeatRequest) -> ShareMemberValue {
        let known = self.members.get(&request.member).map(|it| &it.info);
        let mut topics = request
            .topics
            .or_else(|| Some(known?.topics.clone()))
            .unwrap_or_default();
        topics.sort_unstable();
        topics.dedup();
        topics.shrink_to_fit();
        ShareMemberValue {
            rack: request.rack.or_else(|| known?.rack.clone()),
            client_id: client.id.clone(),
            client_host: client.host.clone(),
            topics,
            assignment: known.and_then(|it| it.assignment.clone()),
        }
    }

    /// Adds or updates a member, and writes a state for each partition that is new to the group.
    fn subscribe(
        &mut self,
        cx: &mut Context<'_>,
        id: &str,
        info: ShareMemberValue,
    ) -> Result<(), GroupError> {
        let (metadata, known) = (cx.env.metadata, self.members.get(id));
        let (is_changed, version) = (
            known.is_none_or(|it| it.info != info),
            Some(metadata.topics_version()),
        );
        if !is_changed && known.is_some_and(|it| it.topics_version == version) {
            return Ok(());
        }
        let topics = info.topics.iter().filter_map(|name| metadata.named(name));
        let missing: Vec<_> = topics.flat_map(|topic| states::missing(cx, topic)).collect();
        if is_changed || !missing.is_empty() {
            let key = Key::ShareMember(id.to_owned());
            GroupError::RECORD_TOO_LARGE.unless(cx.can_store(&key, &info))?;
            let own =
                |it: &ShareMemberValue, added| weight::share_member(it.topics.len(), added) + cx.group.len();
            let before = known.map_or(0, |it| own(&it.info, 0)) + cx.stored_weight(&key);
            let after = own(&info, missing.len()) + weight::record(&key, &info.encode());
            NO_ROOM_FOR_MEMBER
                .unless(cx.may_grow(before, after + missing.len() * states::initial_weight(cx)))?;
            self.bump_epoch(cx);
            self.reset(cx, missing);
            cx.store(key, &info);
            self.assigned_version = None;
        }
        let member = Member {
            info,
            topics_version: version,
            ..self.take(id)
        };
        self.insert(id.to_owned(), member);
        Ok(())
    }

    /// Returns whether the targets are up to date.
    fn update_targets(&mut self, env: Env<'_>) -> bool {
        let version = Some(env.metadata.topics_version());
        if self.assigned_version != version && self.rests_until <= env.now.instant() {
            let subscribers = self.members.values().map(|it| Subscriber {
                topics: &it.info.topics,
                previous: &it.target,
            });
            let targets = assignor::assign(env.metadata, &Vec::from_iter(subscribers));
            let mut items = 0;
            for (member, target) in self.members.values_mut().zip(targets) {
                items += member.info.topics.len() + target.len();
                member.target = target;
            }
            self.members_weight = self.members.values().map(Member::weight).sum();
            (self.assigned_version, self.rests_until) = (version, env.now.instant() + pause_after(items));
        }
        self.assigned_version == version
    }

    /// Returns whether the member's assignment has changed.
    fn apply_target(&mut self, cx: &mut Context<'_>, id: &str, member: &mut Member) -> bool {
        let assignment = Some(member.assignment(cx.env.metadata));
        if assignment == member.info.assignment {
            return false;
        }
        // A first assignment belongs to the epoch of the join.
        if std::mem::replace(&mut member.info.assignment, assignment).is_some() {
            self.bump_epoch(cx);
        }
        // The record only spares the group new assignments after a failover.
        let key = Key::ShareMember(id.to_owned());
        if cx.can_store(&key, &member.info) {
            cx.store(key, &member.info);
        }
        true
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

    /// An unknown member is a new one.
    fn take(&mut self, id: &str) -> Member {
        let member = self.members.remove(id);
        self.members_weight -= member.as_ref().map_or(0, Member::weight);
        member.unwrap_or_default()
    }

    fn remove(&mut self, cx: &mut Context<'_>, id: &str) {
        self.take(id);
        self.assigned_version = None;
        cx.erase(&Key::ShareMember(id.to_owned()));
        self.bump_epoch(cx);
    }

    fn describe(&self, metadata: &MetadataCache) -> DescribedShareGroup {
        let members = self
            .members
            .iter()
            .map(|(id, it)| it.describe(metadata, id, self.epoch));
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
