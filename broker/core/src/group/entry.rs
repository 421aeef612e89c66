//! One group: its offsets, and its membership under any protocol.

#[cfg(any(test, feature = "sim"))]
mod invariants;

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::clock::Correction;
use ringfence_engine::formats::batch::marker::Marker;
use ringfence_protocol::kafka::groups::{
    ConsumerHeartbeatRequest, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeavingMember,
    LeftMember, ListedGroup, OffsetCommitRequest, OffsetFetchGroup, TopicPartitions,
};

use super::account::{Account, NO_ROOM_FOR_MEMBER, NO_ROOM_FOR_OFFSETS};
use super::classic::ClassicGroup;
use super::consumer::ConsumerGroup;
use super::context::{Context, Effects, Env, pause_after};
use super::offsets::Offsets;
use super::records::{Key, OffsetValue, RecordError, Value};
use super::share::{self, ShareGroup};
use super::stored::Stored;
use super::{
    Client, GroupRequest, GroupResponse, GroupResult, ShareGroupRequest, Ticket, TransactionalCommit, weight,
};
use crate::limits::budget::Charge;
use crate::{GroupError, MonoTime, TopicId};

/// From this version on OffsetCommit knows KIP-848 and its errors.
pub(super) const MODERN_COMMIT: i16 = 9;

const NOT_CLASSIC: GroupError = GroupError::GROUP_NOT_FOUND.because("the group uses group.protocol=consumer");
const NOT_CONSUMER: GroupError = GroupError::GROUP_NOT_FOUND.because("the group uses group.protocol=classic");
const NOT_SHARE: GroupError = GroupError::GROUP_NOT_FOUND
    .because("a consumer group has this id; choose another group.id, or delete that group");
const IS_SHARE: GroupError =
    GroupError::GROUP_NOT_FOUND.because("a share group has this id; choose another group.id");

#[derive(Debug)]
pub(super) struct Group {
    id: String,
    account: Account,
    stored: Stored,
    state: State,
    timer: Option<MonoTime>,
    /// A tick visits all members, so the next one waits until then.
    rests_until: MonoTime,
}

#[derive(Debug, Default)]
struct State {
    membership: Membership,
    offsets: Offsets,
}

#[derive(Debug)]
enum Membership {
    Classic(ClassicGroup),
    Consumer(ConsumerGroup),
    Share(ShareGroup),
}

impl Default for Membership {
    fn default() -> Membership {
        Membership::Classic(ClassicGroup::default())
    }
}

impl Group {
    pub(super) fn new(id: String) -> Group {
        Group {
            id,
            account: Account::default(),
            stored: Stored::default(),
            state: State::default(),
            timer: None,
            rests_until: MonoTime::ZERO,
        }
    }

    /// A group exists while the log has a live record of it.
    pub(super) fn exists(&self) -> bool {
        !self.stored.is_empty() || !self.state.offsets.is_empty()
    }

    /// Called after each event. Its cost does not depend on the size of the group.
    pub(super) fn update_charge(&mut self, total: &mut Charge) {
        let members = match &self.state.membership {
            Membership::Classic(group) => group.weight(),
            Membership::Consumer(group) => group.weight(),
            Membership::Share(group) => group.weight(),
        };
        let id = &self.id;
        let weight = weight::group(id) + members + self.stored.weight(id) + self.state.offsets.weight(id);
        self.account.update(if self.exists() { weight } else { 0 }, total);
    }

    fn open<'a>(&'a mut self, env: Env<'a>, effects: &'a mut Effects) -> (&'a mut State, Context<'a>) {
        (
            &mut self.state,
            Context {
                env,
                group: &self.id,
                account: self.account,
                stored: &mut self.stored,
                effects,
            },
        )
    }

    pub(super) fn end_transaction(&mut self, marker: &Marker) {
        self.state.offsets.end_transaction(marker);
    }

    /// `producer_id` is that of the record's transaction.
    pub(super) fn replay(
        &mut self,
        key: Key,
        value: Option<&[u8]>,
        producer_id: Option<i64>,
    ) -> Result<(), RecordError> {
        match (key, value) {
            (Key::Offset(topic, index), Some(value)) => {
                self.state
                    .offsets
                    .insert(topic, index, Value::decode(value)?, producer_id);
            }
            (Key::Offset(topic, index), None) => _ = self.state.offsets.remove(&topic, index),
            (key, Some(value)) => self.stored.insert(key, value.to_vec()),
            (key, None) => _ = self.stored.remove(&key),
        }
        Ok(())
    }

    /// Builds the membership once all records are replayed: after compaction their order means nothing.
    pub(super) fn restore(&mut self) -> Result<(), RecordError> {
        if let Some(value) = self.stored.get(&Key::Classic) {
            self.state.membership = Membership::Classic(ClassicGroup::restore(Value::decode(value)?));
        } else if self.stored.contains_key(&Key::ShareEpoch) {
            self.state.membership = Membership::Share(ShareGroup::restore(&self.stored)?);
        } else if !self.stored.is_empty() {
            self.state.membership = Membership::Consumer(ConsumerGroup::restore(&self.stored)?);
        }
        Ok(())
    }

    /// When [`Self::tick`] is due. No deadline is earlier, but renewals may have made all later.
    pub(super) fn timer(&self) -> Option<MonoTime> {
        self.timer
    }

    pub(super) fn wake_by(&mut self, deadline: MonoTime) {
        let at = deadline.max(self.rests_until);
        self.timer = Some(self.timer.map_or(at, |timer| timer.min(at)));
    }

    pub(super) fn tick(&mut self, env: Env<'_>, effects: &mut Effects) {
        let (state, mut cx) = self.open(env, effects);
        match &mut state.membership {
            Membership::Classic(group) => group.tick(&mut cx),
            Membership::Consumer(group) => group.tick(&mut cx),
            Membership::Share(group) => group.tick(&mut cx),
        }
        state.membership.downgrade_if_due(&mut cx);
        let (next, members) = match &state.membership {
            Membership::Classic(group) => (group.next_deadline(), group.len()),
            Membership::Consumer(group) => (group.next_deadline(), group.len()),
            Membership::Share(group) => (group.next_deadline(), group.len()),
        };
        (self.timer, self.rests_until) = (None, env.now.instant() + pause_after(members));
        next.into_iter().for_each(|deadline| self.wake_by(deadline));
    }

    /// Whether [`Self::continue_assignment`] has work.
    pub(super) fn is_assigning(&self) -> bool {
        matches!(&self.state.membership, Membership::Consumer(group) if group.is_assigning())
    }

    pub(super) fn continue_assignment(&mut self, env: Env<'_>, effects: &mut Effects) {
        let (state, mut cx) = self.open(env, effects);
        if let Membership::Consumer(group) = &mut state.membership {
            group.continue_assignment(&mut cx);
        }
    }

    /// Time in which the coordinator did not serve counts against no member.
    pub(super) fn renew_sessions(&mut self, env: Env<'_>) {
        match &mut self.state.membership {
            Membership::Classic(group) => group.renew_sessions(env),
            Membership::Consumer(group) => group.renew_sessions(env),
            Membership::Share(group) => group.renew_sessions(env, &self.id),
        }
    }

    pub(super) fn take_parked(&mut self) -> Vec<Ticket> {
        match &mut self.state.membership {
            Membership::Classic(group) => group.take_parked(),
            Membership::Consumer(_) | Membership::Share(_) => Vec::new(),
        }
    }

    pub(super) fn listed(&self) -> ListedGroup {
        let (protocol_type, state, group_type) = match &self.state.membership {
            Membership::Classic(group) => (group.protocol_type(), group.state_name(), "classic"),
            Membership::Consumer(group) => ("consumer", group.state_name(), "consumer"),
            Membership::Share(group) => ("share", group.state_name(), "share"),
        };
        ListedGroup {
            group: self.id.clone(),
            protocol_type: protocol_type.into(),
            state: state.into(),
            group_type: group_type.into(),
        }
    }

    pub(super) fn heartbeat(&mut self, env: Env<'_>, request: &HeartbeatRequest) -> GroupResult {
        match &mut self.state.membership {
            Membership::Classic(group) => group.heartbeat(env, request),
            Membership::Consumer(group) => group.heartbeat_classic(env, request),
            Membership::Share(_) => Err(GroupError::UNKNOWN_MEMBER),
        }
        .map(|()| GroupResponse::Done)
    }

    pub(super) fn handle(
        &mut self,
        env: Env<'_>,
        effects: &mut Effects,
        (ticket, client): (Ticket, &Client),
        request: GroupRequest,
        may_create: bool,
    ) {
        let existed = self.exists();
        let (state, mut cx) = self.open(env, effects);
        state.offsets.unshelve(&mut cx);
        let admitted = if existed { Ok(()) } else { admit_without_group(&cx, &request, client, may_create) };
        if matches!(request, GroupRequest::Share(_)) && !existed {
            state.membership = Membership::Share(ShareGroup::default());
        }
        let result = admitted.and_then(|()| state.handle(&mut cx, ticket, client, request));
        if !existed && matches!(result, Err(NO_ROOM_FOR_MEMBER | NO_ROOM_FOR_OFFSETS)) {
            // An empty group would let the client's retry into the reserve.
            state.delete(&mut cx);
            cx.effects.records.clear();
        }
        if let Some(result) = result.transpose() {
            cx.respond(ticket, result);
        }
        state.membership.downgrade_if_due(&mut cx);
    }

    /// `deleted` has the grace period of each topic.
    pub(super) fn forget_offsets(
        &mut self,
        env: Env<'_>,
        effects: &mut Effects,
        deleted: &BTreeMap<TopicId, u64>,
    ) {
        let (state, mut cx) = self.open(env, effects);
        state.offsets.forget_topics(&mut cx, deleted);
    }

    /// The topics in which a share group has a state, once for each partition.
    pub(super) fn shared_topics(&self) -> impl Iterator<Item = TopicId> {
        self.stored.keys().filter_map(|key| match key {
            Key::ShareState(topic, _) => Some(*topic),
            _ => None,
        })
    }

    pub(super) fn forget_share_states(&mut self, env: Env<'_>, effects: &mut Effects, topics: &[TopicId]) {
        let (_, mut cx) = self.open(env, effects);
        for topic in topics {
            share::states::delete(&mut cx, *topic);
        }
    }

    pub(super) fn correct_times(&mut self, env: Env<'_>, effects: &mut Effects, correction: &Correction) {
        let (state, mut cx) = self.open(env, effects);
        state.offsets.correct_times(&mut cx, correction);
        if let Membership::Classic(group) = &mut state.membership {
            group.correct_times(&mut cx, correction);
        }
    }

    /// Offsets expire when no member subscribes to their topic (KIP-211); a group without members and offsets goes too.
    pub(super) fn expire_offsets(&mut self, env: Env<'_>, effects: &mut Effects) {
        let (state, mut cx) = self.open(env, effects);
        state.offsets.unshelve(&mut cx);
        let (empty_since, is_settled) = match &state.membership {
            Membership::Classic(group) => (group.empty_since_ms(), !group.is_rebalancing()),
            Membership::Consumer(_) => (None, true),
            // As in Kafka, it stays until it is deleted.
            Membership::Share(_) => return,
        };
        let Some(subscribed) = state.membership.subscribed(env).filter(|_| is_settled) else {
            return;
        };
        let has_passed = |ms: i64, since: i64| i64::try_from(env.time.age(since)).is_ok_and(|age| age >= ms);
        let is_expired = |value: &OffsetValue| match value.own_retention_ms() {
            Some(ms) => has_passed(ms, value.commit_ms),
            None => empty_since
                .into_iter()
                .chain([value.commit_ms])
                .all(|since| has_passed(env.metadata.offsets_retention_ms(), since)),
        };
        state.offsets.delete_where(&mut cx, |topic, value| {
            !subscribed.contains(topic) && is_expired(value)
        });
        if state.offsets.is_empty() && state.membership.is_empty() {
            state.delete(&mut cx);
        }
    }
}

/// Whether a request may proceed although its group does not exist.
fn admit_without_group(
    cx: &Context<'_>,
    request: &GroupRequest,
    client: &Client,
    may_create: bool,
) -> Result<(), GroupError> {
    let create = |no_room: GroupError| {
        GroupError::MAX_SIZE_REACHED.unless(may_create)?;
        no_room.unless(cx.may_grow(0, 0))
    };
    match request {
        GroupRequest::Join(join) if join.member.is_empty() => create(NO_ROOM_FOR_MEMBER),
        GroupRequest::ConsumerHeartbeat(heartbeat) if heartbeat.member_epoch == 0 => {
            create(NO_ROOM_FOR_MEMBER)
        }
        GroupRequest::Share(ShareGroupRequest::Heartbeat(heartbeat)) if heartbeat.member_epoch == 0 => {
            create(NO_ROOM_FOR_MEMBER)
        }
        GroupRequest::Share(ShareGroupRequest::AlterOffsets(_)) => create(NO_ROOM_FOR_MEMBER),
        GroupRequest::Share(ShareGroupRequest::DescribeOffsets(_)) => Ok(()),
        GroupRequest::Commit(commit)
        | GroupRequest::CommitInTransaction(TransactionalCommit { commit, .. })
            if commit.generation < 0 =>
        {
            create(NO_ROOM_FOR_OFFSETS)
        }
        GroupRequest::Commit(_) if client.version < MODERN_COMMIT => Err(GroupError::ILLEGAL_GENERATION),
        GroupRequest::Join(_) | GroupRequest::Sync(_) => Err(GroupError::UNKNOWN_MEMBER),
        GroupRequest::FetchOffsets(_) | GroupRequest::FetchStableOffsets(_) | GroupRequest::Leave(_) => {
            Ok(())
        }
        _ => Err(GroupError::GROUP_NOT_FOUND),
    }
}

impl State {
    /// `None` when the group has taken the ticket, and responds itself.
    fn handle(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        client: &Client,
        request: GroupRequest,
    ) -> Result<Option<GroupResponse>, GroupError> {
        use Membership::{Classic, Consumer, Share};
        Ok(Some(match (request, &mut self.membership) {
            (GroupRequest::Share(request), Share(group)) => group.handle(cx, client, request)?,
            (GroupRequest::Share(ShareGroupRequest::DescribeOffsets(topics)), _) => {
                share::states::describe(cx, topics)
            }
            (GroupRequest::Share(_), _) => return Err(NOT_SHARE),
            (GroupRequest::Sync(_), Share(_)) => return Err(GroupError::UNKNOWN_MEMBER),
            (
                GroupRequest::Describe | GroupRequest::DescribeConsumer | GroupRequest::DeleteOffsets(_),
                Share(_),
            ) => return Err(IS_SHARE),
            (GroupRequest::Join(join), membership) => {
                return membership.join(cx, ticket, client, join).map(|()| None);
            }
            (GroupRequest::Sync(sync), Classic(group)) => return group.sync(cx, ticket, sync).map(|()| None),
            (GroupRequest::Sync(sync), Consumer(group)) => {
                GroupResponse::Sync(group.sync_classic(cx.env, &sync)?)
            }
            (GroupRequest::Leave(members), membership) => GroupResponse::Left(
                members
                    .into_iter()
                    .map(|member| membership.leave(cx, member))
                    .collect(),
            ),
            (GroupRequest::ConsumerHeartbeat(heartbeat), membership) => {
                membership.consumer_heartbeat(cx, client, *heartbeat)?
            }
            (GroupRequest::Commit(commit), membership) => {
                match membership {
                    // The members may be reading other topics.
                    Classic(_) | Consumer(_) if super::offsets::is_from_mirror(&commit) => {}
                    Classic(group) => group.admit_commit(cx, &commit)?,
                    Consumer(group) => group.admit_commit(client, &commit)?,
                    Share(_) => return Err(IS_SHARE),
                }
                self.offsets.commit(cx, commit, None)?;
                GroupResponse::Done
            }
            (GroupRequest::CommitInTransaction(request), membership) => {
                membership.admit_transactional(cx, client, &request.commit)?;
                self.offsets.commit(cx, request.commit, Some(request.producer))?;
                GroupResponse::Done
            }
            (GroupRequest::FetchOffsets(fetch), _) => self.fetch_offsets(cx, fetch, false)?,
            (GroupRequest::FetchStableOffsets(fetch), _) => self.fetch_offsets(cx, fetch, true)?,
            (GroupRequest::DeleteOffsets(topics), _) => self.delete_offsets(cx, &topics)?,
            (GroupRequest::Describe, Classic(group)) => GroupResponse::Described(group.describe()),
            (GroupRequest::Describe, Consumer(_)) => return Err(NOT_CLASSIC),
            (GroupRequest::DescribeConsumer, Consumer(group)) => {
                GroupResponse::DescribedConsumer(group.describe(cx.env.metadata))
            }
            (GroupRequest::DescribeConsumer, Classic(_)) => return Err(NOT_CONSUMER),
            (GroupRequest::Delete, membership) => {
                GroupError::NON_EMPTY_GROUP.unless(membership.is_empty())?;
                self.delete(cx);
                GroupResponse::Done
            }
            // The partition serves these itself.
            (GroupRequest::Heartbeat(_) | GroupRequest::EndTransaction(_) | GroupRequest::List, _) => {
                return Err(GroupError::INVALID_REQUEST);
            }
        }))
    }

    fn fetch_offsets(&self, cx: &Context<'_>, fetch: OffsetFetchGroup, is_stable: bool) -> GroupResult {
        if let Membership::Consumer(group) = &self.membership {
            group.admit_fetch(&fetch)?;
        }
        let mut topics = self.offsets.fetch(cx.env.metadata, fetch.topics);
        if fetch.with_copied == Some(true) {
            self.offsets.add_copied(cx.env.metadata, &mut topics);
        }
        if is_stable {
            self.offsets.refuse_unstable(&mut topics);
        }
        Ok(GroupResponse::Offsets(topics))
    }

    fn delete(&mut self, cx: &mut Context<'_>) {
        self.offsets.delete_where(cx, |_, _| true);
        self.membership = Membership::default();
        cx.erase_all();
    }

    fn delete_offsets(&mut self, cx: &mut Context<'_>, topics: &[TopicPartitions]) -> GroupResult {
        if let Membership::Classic(group) = &self.membership {
            GroupError::NON_EMPTY_GROUP.unless(group.is_empty() || group.is_of_consumers())?;
        }
        let subscribed = self.membership.subscribed(cx.env);
        let kept = topics.iter().map(|topic| {
            let is_kept = subscribed
                .as_ref()
                .is_none_or(|topics| topics.contains(&topic.name));
            if !is_kept {
                self.offsets.delete(cx, topic);
            }
            is_kept
        });
        Ok(GroupResponse::Subscribed(kept.collect()))
    }
}

impl Membership {
    fn is_empty(&self) -> bool {
        match self {
            Membership::Classic(group) => group.is_empty(),
            Membership::Consumer(group) => group.is_empty(),
            Membership::Share(group) => group.is_empty(),
        }
    }

    /// A producer that does not name its consumer may commit for any group (before KIP-447 none did).
    fn admit_transactional(
        &mut self,
        cx: &mut Context<'_>,
        client: &Client,
        commit: &OffsetCommitRequest,
    ) -> Result<(), GroupError> {
        let is_unnamed = commit.generation < 0 && commit.member.is_empty() && commit.instance.is_none();
        match self {
            Membership::Share(_) => Err(IS_SHARE),
            _ if is_unnamed && !self.is_empty() => Ok(()),
            Membership::Classic(group) => match group.admit_commit(cx, commit) {
                Err(GroupError::REBALANCE_IN_PROGRESS) => Ok(()),
                result => result,
            },
            Membership::Consumer(group) => group.admit_commit(client, commit),
        }
    }

    /// `None` when the members' subscriptions cannot be told.
    fn subscribed(&self, env: Env<'_>) -> Option<BTreeSet<String>> {
        match self {
            Membership::Classic(group) => group.subscribed(),
            Membership::Consumer(group) => Some(group.subscribed(env.metadata)),
            Membership::Share(_) => None,
        }
    }

    fn join(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        client: &Client,
        request: JoinGroupRequest,
    ) -> Result<(), GroupError> {
        if matches!(self, Membership::Consumer(group) if group.is_empty()) {
            GroupError::UNKNOWN_MEMBER.unless(request.member.is_empty())?;
            cx.erase_all();
            *self = Membership::default();
        }
        match self {
            Membership::Classic(group) => group.join(cx, ticket, client, request),
            Membership::Share(_) => Err(GroupError::INCONSISTENT_PROTOCOL),
            Membership::Consumer(group) => {
                let (replaced, epoch) = (group.last_replaced_by(&request), group.epoch());
                let mut response = group.join_classic(cx, client, request)?;
                if let Some(old) = replaced.filter(|_| group.is_settled_at(epoch, &response.member)) {
                    let kept = self.downgrade_in_place(cx, client, (old, &response.member));
                    response = kept.unwrap_or(response);
                }
                cx.respond(ticket, Ok(GroupResponse::Join(response)));
                Ok(())
            }
        }
    }

    /// Makes a classic group a KIP-848 one. Its old record goes last, and prevails for as long as it is in the log.
    fn upgrade(&mut self, cx: &mut Context<'_>) -> Result<(), GroupError> {
        let Membership::Classic(classic) = self else {
            return Ok(());
        };
        if classic.is_empty() {
            NO_ROOM_FOR_MEMBER.unless(cx.may_grow(classic.weight(), weight::MEMBERSHIP))?;
            cx.erase_all();
            *self = Membership::Consumer(ConsumerGroup::create(cx));
            return Ok(());
        }
        let group = ConsumerGroup::from_classic(cx.env, classic.value(), classic.protocols())?;
        group.check_size(cx)?;
        let keys = 3 * group.len() * cx.group.len();
        NO_ROOM_FOR_MEMBER.unless(cx.may_grow(classic.weight(), group.weight() + keys))?;
        tracing::info!(group = ?cx.group, "group changes to group.protocol=consumer");
        classic.refuse_parked(cx);
        cx.erase_all_but(&Key::Classic);
        group.store(cx);
        cx.erase(&Key::Classic);
        *self = Membership::Consumer(group);
        Ok(())
    }

    /// Makes a group classic again once its last KIP-848 member is gone. One that is too large for a classic record stays.
    fn downgrade_if_due(&mut self, cx: &mut Context<'_>) {
        if let Membership::Consumer(group) = self
            && group.take_downgrade()
            && let (value, protocols) = group.to_classic(cx.env)
            && let Ok(classic) = ClassicGroup::take_over(cx, value, protocols)
        {
            self.become_classic(cx, classic);
        }
    }

    /// The same without a rebalance, once the static member `id` has taken the place of `old`.
    ///
    /// It becomes the leader, because only a leader that has seen the subscriptions watches their topics for new partitions.
    fn downgrade_in_place(
        &mut self,
        cx: &mut Context<'_>,
        client: &Client,
        (old, id): (String, &str),
    ) -> Option<JoinGroupResponse> {
        let Membership::Consumer(group) = self else {
            return None;
        };
        let (mut value, protocols) = group.to_classic(cx.env);
        value.leader = Some(id.to_owned());
        let classic = ClassicGroup::take_over_stable(cx, value, protocols).ok()?;
        let response = classic.replacement_response(client, (old, id));
        self.become_classic(cx, classic);
        Some(response)
    }

    fn become_classic(&mut self, cx: &mut Context<'_>, classic: ClassicGroup) {
        tracing::info!(group = ?cx.group, "group changes to group.protocol=classic");
        cx.erase_all_but(&Key::Classic);
        *self = Membership::Classic(classic);
    }

    fn consumer_heartbeat(
        &mut self,
        cx: &mut Context<'_>,
        client: &Client,
        request: ConsumerHeartbeatRequest,
    ) -> GroupResult {
        if request.member_epoch == 0 {
            self.upgrade(cx)?;
        }
        match self {
            Membership::Consumer(group) => {
                let response = group.heartbeat(cx, client, request)?;
                let has_regex = response.member.as_ref().is_some_and(|id| group.has_regex(id));
                Ok(GroupResponse::ConsumerHeartbeat { response, has_regex })
            }
            Membership::Classic(_) => Err(NOT_CONSUMER),
            Membership::Share(_) => Err(IS_SHARE),
        }
    }

    fn leave(&mut self, cx: &mut Context<'_>, leaving: LeavingMember) -> LeftMember {
        let result = match self {
            Membership::Classic(group) => group.leave(cx, &leaving),
            Membership::Consumer(group) => group.evict(cx, &leaving),
            Membership::Share(_) => Err(GroupError::UNKNOWN_MEMBER),
        };
        LeftMember {
            member: leaving.member,
            instance: leaving.instance,
            error: result.err().map_or(0, |error| error.code),
        }
    }
}
