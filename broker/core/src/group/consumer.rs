//! The consumer group protocol (KIP-848): the coordinator assigns, and each member converges with its heartbeats.
//!
//! A partition goes to a member only after its previous holder has released it or is gone. That rests on each member's
//! own record alone, so a target assignment may be stored over several batches.

mod assigning;
mod classic_members;
#[cfg(any(test, feature = "sim"))]
mod invariants;
mod member;
pub(super) mod pattern;
pub(super) mod subscription;

use std::collections::{BTreeMap, BTreeSet};
use std::task::Poll;

use ringfence_protocol::kafka::groups::{
    Assignment, ConsumerHeartbeatRequest, ConsumerHeartbeatResponse, DescribedConsumer,
    DescribedConsumerGroup, LeavingMember, NamedAssignment, NamedTopic, OffsetCommitRequest,
    OffsetFetchGroup,
};
use ringfence_protocol::kafka::wire::Nullable;

use super::account::NO_ROOM_FOR_MEMBER;
use super::assignor::Assignor;
use super::context::{Context, Env, pause_after};
use super::entry::MODERN_COMMIT;
use super::protocols::Protocols;
use super::records::{EpochValue, Key, MemberValue, RecordError, Value};
use super::stored::Stored;
use super::{Client, weight};
use crate::limits::tuning::Threshold;
use crate::metadata_cache::MetadataCache;
use crate::{Canary, GroupError, MonoTime, PartitionId};
use assigning::{Assigning, Inputs};
use member::{Member, Partitions, to_assignment, to_partitions};

/// Member epochs with which a member leaves: for good, or keeping its partitions for its instance id.
const LEAVE: i32 = -1;
const LEAVE_STATIC: i32 = -2;
/// How long an assignment waits after it has found no memory.
const MEMORY_RETRY_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct ConsumerGroup {
    epoch: i32,
    target_epoch: i32,
    metadata_hash: i64,
    /// The version of the topics for which the hash was last checked.
    topics_version: Option<u64>,
    members: BTreeMap<String, Member>,
    /// The sum of [`weight::subscription`].
    subscriptions_weight: usize,
    /// The partitions of the latest target assignment.
    target_size: usize,
    /// What the members hold.
    taken: Partitions,
    /// Member ids by instance id.
    instances: BTreeMap<String, String>,
    /// Of the members that speak the classic protocol.
    classic: Protocols,
    /// A member has left or changed its protocol since the group was last checked for a downgrade.
    may_downgrade: bool,
    /// Changes wait until then, so that one assignment covers many.
    next_assignment_at: MonoTime,
    assigning: Option<Assigning>,
    /// No target has changed since this coordinator completed an assignment.
    are_targets_settled: bool,
}

impl ConsumerGroup {
    pub(super) fn create(cx: &mut Context<'_>) -> ConsumerGroup {
        let mut group = ConsumerGroup::default();
        group.bump_epoch(cx);
        group.update_target(cx);
        group
    }

    pub(super) fn restore(stored: &Stored) -> Result<ConsumerGroup, RecordError> {
        let mut group = ConsumerGroup::default();
        for (key, bytes) in stored.iter() {
            match key {
                Key::Epoch => {
                    let value = EpochValue::decode(bytes)?;
                    (group.epoch, group.metadata_hash) = (value.epoch, value.metadata_hash.unwrap_or(0));
                }
                Key::TargetEpoch => group.target_epoch = EpochValue::decode(bytes)?.epoch,
                Key::Member(id) => group.entry(id).info = Value::decode(bytes)?,
                Key::Target(id) => group.entry(id).target = to_partitions(&Assignment::decode(bytes)?.topics),
                Key::Current(id) => group.entry(id).restore(&Value::decode(bytes)?),
                Key::Offset(..)
                | Key::Classic
                | Key::ShareEpoch
                | Key::ShareMember(_)
                | Key::ShareState(..) => {}
            }
        }
        group.taken = group.members.values().flat_map(Member::held).copied().collect();
        group.index();
        Ok(group)
    }

    /// Builds what is derived from the members' records.
    fn index(&mut self) {
        let infos = self.members.iter().map(|(id, member)| (id, &member.info));
        let instances = infos
            .clone()
            .filter_map(|(id, info)| Some((info.instance.clone()?, id.clone())));
        self.instances = instances.collect();
        self.subscriptions_weight = infos.clone().map(|(_, info)| weight::subscription(info)).sum();
        self.target_size = self.members.values().map(|member| member.target.len()).sum();
        self.classic = Protocols::of(infos.filter_map(|(_, info)| Some(&*info.classic()?.protocols)));
    }

    /// The members' strings count with their stored records.
    pub(super) fn weight(&self) -> usize {
        let members = self.len() * weight::CONSUMER + self.subscriptions_weight + self.classic.weight();
        weight::MEMBERSHIP + members + self.partitions_weight()
    }

    fn partitions_weight(&self) -> usize {
        self.target_size.max(self.taken.len()) * weight::ASSIGNED_PARTITION
    }

    pub(super) fn check_size(&self, cx: &Context<'_>) -> Result<(), GroupError> {
        let mut members = self.members.iter();
        GroupError::RECORD_TOO_LARGE
            .unless(members.all(|(id, member)| cx.can_store(&Key::Member(id.clone()), &member.info)))
    }

    /// Writes all records of the group.
    pub(super) fn store(&self, cx: &mut Context<'_>) {
        self.store_epoch(cx);
        for (id, member) in &self.members {
            cx.store(Key::Member(id.clone()), &member.info);
            cx.store(Key::Target(id.clone()), &to_assignment(&member.target));
            cx.store(Key::Current(id.clone()), &member.value());
        }
        self.store_target_epoch(cx);
    }

    pub(super) fn take_downgrade(&mut self) -> bool {
        std::mem::take(&mut self.may_downgrade) && self.is_all_classic()
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    fn entry(&mut self, id: &str) -> &mut Member {
        self.members.entry(id.to_owned()).or_default()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(super) fn state_name(&self) -> &'static str {
        match () {
            () if self.is_empty() => "Empty",
            () if self.epoch > self.target_epoch => "Assigning",
            () if self
                .members
                .values()
                .all(|member| member.is_reconciled(self.target_epoch)) =>
            {
                "Stable"
            }
            () => "Reconciling",
        }
    }

    pub(super) fn subscribed(&self, metadata: &MetadataCache) -> BTreeSet<String> {
        let infos = self.members.values().map(|member| &member.info);
        let resolved = subscription::resolve(metadata, infos.clone()).into_keys();
        let resolved = resolved.filter_map(|id| Some(metadata.topic(id)?.name.clone()));
        infos
            .flat_map(|info| info.topics.iter().cloned())
            .chain(resolved)
            .collect()
    }

    fn instance(&self, instance: &str) -> Option<(&String, &Member)> {
        self.members.get_key_value(self.instances.get(instance)?)
    }

    fn member(&self, id: &str, instance: Option<&str>) -> Result<&Member, GroupError> {
        match (self.members.get(id), instance) {
            (Some(member), _) if instance.is_none() || member.info.instance.as_deref() == instance => {
                Ok(member)
            }
            (_, Some(instance)) if self.instance(instance).is_some() => Err(GroupError::FENCED_INSTANCE),
            _ => Err(GroupError::UNKNOWN_MEMBER),
        }
    }

    pub(super) fn heartbeat(
        &mut self,
        cx: &mut Context<'_>,
        client: &Client,
        mut request: ConsumerHeartbeatRequest,
    ) -> Result<ConsumerHeartbeatResponse, GroupError> {
        if request.member_epoch < 0 {
            return self.leave(cx, request);
        }
        if request.member.is_empty() {
            request.member = cx.new_member_id(&client.id);
        }
        let (id, epoch) = (request.member.clone(), request.member_epoch);
        let owned = request.owned.as_deref().map(to_partitions);
        let is_full = request.rebalance_timeout_ms != -1
            && owned.is_some()
            && (request.topics.is_some() || request.regex.is_some());
        let known_as = self.admit(cx.env, &request, owned.as_ref())?;
        let info = self.members.get(&known_as).map(|member| member.info.clone());
        let info = subscription::updated(info.unwrap_or_default(), client, request);
        self.subscribe(cx, (&known_as, &id), info)?;
        let is_behind = epoch != self.entry(&id).epoch;
        let has_changed = self.reconcile(cx, &id, owned.as_ref());
        let has_regex = self.has_regex(&id);
        let member = self.entry(&id);
        // The frontend hides the topics of a pattern that the member may not see.
        let has_other_rights =
            member.rights_version.replace(client.rights_version) != Some(client.rights_version);
        let sends_assignment = is_full || is_behind || has_changed || (has_regex && has_other_rights);
        Ok(ConsumerHeartbeatResponse {
            member: Some(id),
            member_epoch: member.epoch,
            heartbeat_interval_ms: cx.env.timing.heartbeat_interval_ms,
            assignment: Nullable(sends_assignment.then(|| member.assignment())),
            ..ConsumerHeartbeatResponse::default()
        })
    }

    /// Stores what a member says about itself. `old` is the id under which the group knows it.
    fn subscribe(
        &mut self,
        cx: &mut Context<'_>,
        (old, id): (&str, &str),
        info: MemberValue,
    ) -> Result<(), GroupError> {
        GroupError::RECORD_TOO_LARGE.unless(cx.can_store(&Key::Member(old.to_owned()), &info))?;
        self.check_memory(cx, (old, id), &info)?;
        self.rename(cx, old, id);
        self.update_member(cx, id, info);
        self.update_target(cx);
        Ok(())
    }

    fn check_memory(
        &self,
        cx: &Context<'_>,
        (old, id): (&str, &str),
        info: &MemberValue,
    ) -> Result<(), GroupError> {
        let known = self.members.get(old).map(|member| &member.info);
        if old == id && known == Some(info) {
            return Ok(());
        }
        let weigh = |id: &str, info: &MemberValue| {
            weight::CONSUMER
                + weight::subscription(info)
                + weight::record(&Key::Member(id.to_owned()), &info.encode())
        };
        NO_ROOM_FOR_MEMBER.unless(cx.may_grow(known.map_or(0, |known| weigh(old, known)), weigh(id, info)))
    }

    /// Renews a member's session and moves it towards its target. Returns whether its assignment changed.
    fn reconcile(&mut self, cx: &mut Context<'_>, id: &str, owned: Option<&Partitions>) -> bool {
        let member = self.members.entry(id.to_owned()).or_default();
        member.renew(cx.env);
        if member.is_reconciled(self.target_epoch) {
            return false;
        }
        // Targets are stored over several turns, and a failover can come between. A partition from a target of the next
        // epoch would get a second owner in this one.
        let may_gain = self.are_targets_settled
            || self.epoch == self.target_epoch
            || Canary::SlicedAssignmentGrantsEarly.is_on();
        let has_changed = member.reconcile(cx.env, self.target_epoch, may_gain, owned, &mut self.taken);
        cx.store(Key::Current(id.to_owned()), &member.value());
        has_changed
    }

    fn has_room_for(&self, env: Env<'_>, id: &str) -> Result<(), GroupError> {
        GroupError::MAX_SIZE_REACHED
            .unless(self.members.contains_key(id) || self.len() < env.config.max_members)
    }

    pub(super) fn has_regex(&self, id: &str) -> bool {
        let regex = self.members.get(id).and_then(|member| member.info.regex.as_ref());
        regex.is_some_and(|regex| !regex.is_empty())
    }

    /// The id under which the group knows the sender: another one when a static member returns.
    fn admit(
        &self,
        env: Env<'_>,
        request: &ConsumerHeartbeatRequest,
        owned: Option<&Partitions>,
    ) -> Result<String, GroupError> {
        let (id, instance) = (&request.member, request.instance.as_deref());
        if request.member_epoch > 0 {
            GroupError::FENCED_MEMBER_EPOCH.unless(
                self.member(id, instance)?
                    .accepts_epoch(request.member_epoch, owned),
            )?;
        } else if let Some((old, member)) = instance.and_then(|instance| self.instance(instance)) {
            // A classic member does not announce its restart.
            let has_left = member.epoch == LEAVE_STATIC || member.info.classic().is_some();
            let is_released = has_left && !self.members.contains_key(id);
            GroupError::UNRELEASED_INSTANCE.unless(old == id || is_released)?;
            return Ok(old.clone());
        } else {
            self.has_room_for(env, id)?;
        }
        Ok(id.clone())
    }

    fn rename(&mut self, cx: &mut Context<'_>, old: &str, id: &str) {
        if old != id
            && let Some(member) = self.take(cx, old)
        {
            cx.store(Key::Target(id.to_owned()), &to_assignment(&member.target));
            cx.store(Key::Current(id.to_owned()), &member.value());
            self.list(id, &member.info);
            *self.entry(id) = member;
            if self.is_assigning() {
                // That assignment knows the member by its old id, so another must follow.
                self.bump_epoch(cx);
            }
        }
    }

    fn update_member(&mut self, cx: &mut Context<'_>, id: &str, info: MemberValue) {
        let old = &self.entry(id).info;
        // An empty pattern is none, and a classic member has no say in the assignor.
        let [old_regex, regex] = [old, &info].map(|it| it.regex.as_deref().unwrap_or_default());
        let has_other_assignor = info.classic.is_none() && old.assignor != info.assignor;
        if (&old.topics, old_regex) != (&info.topics, regex) || has_other_assignor {
            self.bump_epoch(cx);
        }
        cx.store(Key::Member(id.to_owned()), &info);
        let member = self.entry(id);
        member.stop_response_timer();
        let old = std::mem::replace(&mut member.info, info.clone());
        self.unlist(&old);
        self.list(id, &info);
        self.may_downgrade |= old.classic.is_none() && info.classic.is_some();
    }

    fn list(&mut self, id: &str, info: &MemberValue) {
        self.subscriptions_weight += weight::subscription(info);
        self.instances
            .extend(info.instance.clone().map(|instance| (instance, id.to_owned())));
        info.classic()
            .inspect(|classic| self.classic.add(&classic.protocols));
    }

    fn unlist(&mut self, info: &MemberValue) {
        self.subscriptions_weight -= weight::subscription(info);
        info.instance
            .as_ref()
            .map(|instance| self.instances.remove(instance));
        info.classic()
            .inspect(|classic| self.classic.remove(&classic.protocols));
    }

    fn bump_epoch(&mut self, cx: &mut Context<'_>) {
        self.epoch += 1;
        self.store_epoch(cx);
    }

    fn store_epoch(&self, cx: &mut Context<'_>) {
        cx.store(
            Key::Epoch,
            &EpochValue {
                epoch: self.epoch,
                metadata_hash: Some(self.metadata_hash),
            },
        );
    }

    fn store_target_epoch(&self, cx: &mut Context<'_>) {
        let value = EpochValue {
            epoch: self.target_epoch,
            metadata_hash: None,
        };
        cx.store(Key::TargetEpoch, &value);
    }

    /// The assignor that most members ask for.
    fn assignor(&self) -> Assignor {
        let votes = |assignor: Assignor| {
            self.members
                .values()
                .filter(|member| member.info.assignor.as_deref() == Some(assignor.name()))
                .count()
        };
        if votes(Assignor::Range) > votes(Assignor::Uniform) {
            Assignor::Range
        } else {
            Assignor::Uniform
        }
    }

    /// Assigns again when members, subscriptions or their topics have changed.
    fn update_target(&mut self, cx: &mut Context<'_>) {
        let version = cx.env.metadata.topics_version();
        if self.is_assigning()
            || cx.env.now.instant() < self.next_assignment_at
            || (self.topics_version.replace(version) == Some(version) && self.epoch == self.target_epoch)
        {
            return;
        }
        // Static members keep their rank when their member ids change.
        let mut ranked: Vec<(&String, &Member)> = self.members.iter().collect();
        ranked.sort_by_key(|(_, member)| (member.info.instance.is_none(), member.info.instance.as_deref()));
        let topics = subscription::resolve(cx.env.metadata, ranked.iter().map(|(_, member)| &member.info));
        let hash = subscription::hash(&topics);
        let sizes = topics
            .values()
            .map(|topic| topic.partitions as usize + topic.subscribers.len());
        self.next_assignment_at = cx.env.now.instant() + pause_after(ranked.len() + sizes.sum::<usize>());
        if hash == self.metadata_hash && self.epoch == self.target_epoch {
            return;
        }
        // A new topic can enlarge many groups at once. Without room, their members keep what they have.
        let size: usize = topics.values().map(|topic| topic.partitions as usize).sum();
        if !cx.may_grow(self.partitions_weight(), size * weight::ASSIGNED_PARTITION) {
            self.next_assignment_at = self
                .next_assignment_at
                .max(cx.env.now.instant().after_ms(MEMORY_RETRY_MS));
            self.topics_version = None;
            return;
        }
        self.target_size = size;
        let previous = ranked
            .iter()
            .enumerate()
            .flat_map(|(rank, (_, member))| member.target.iter().map(move |at| (*at, rank)));
        let inputs = Inputs {
            assignor: self.assignor(),
            previous: previous.collect(),
            members: ranked.iter().map(|(id, _)| (*id).clone()).collect(),
            topics,
        };
        (self.epoch, self.metadata_hash) = (self.epoch.max(self.target_epoch + 1), hash);
        self.store_epoch(cx);
        self.assigning = Some(Assigning::new(self.epoch, inputs));
        self.continue_assignment(cx);
    }

    pub(super) fn is_assigning(&self) -> bool {
        self.assigning.is_some()
    }

    /// Does one slice of the assignment in progress. A small group needs no more than one.
    pub(super) fn continue_assignment(&mut self, cx: &mut Context<'_>) {
        let Some(assigning) = &mut self.assigning else {
            return;
        };
        let tuning = cx.env.metadata.tuning();
        let progress = assigning.advance(tuning.limit(Threshold::AssignmentSteps), |id, target| {
            if let Some(member) = self.members.get_mut(&id).filter(|member| member.target != target) {
                cx.store(Key::Target(id), &to_assignment(&target));
                (member.target, self.are_targets_settled) = (target, false);
            }
        });
        tuning.count_if(Threshold::AssignmentSteps, progress.is_pending());
        if let Poll::Ready(epoch) = progress {
            (self.target_epoch, self.assigning, self.are_targets_settled) = (epoch, None, true);
            self.store_target_epoch(cx);
        }
    }

    fn leave(
        &mut self,
        cx: &mut Context<'_>,
        request: ConsumerHeartbeatRequest,
    ) -> Result<ConsumerHeartbeatResponse, GroupError> {
        let id = request.member;
        self.member(&id, request.instance.as_deref())?;
        match self
            .members
            .get_mut(&id)
            .filter(|_| request.member_epoch == LEAVE_STATIC)
        {
            Some(member) => {
                member.epoch = LEAVE_STATIC;
                member.release_revoked(&mut self.taken);
                cx.store(Key::Current(id.clone()), &member.value());
            }
            None => self.remove(cx, &id),
        }
        Ok(ConsumerHeartbeatResponse {
            member: Some(id),
            member_epoch: request.member_epoch,
            ..ConsumerHeartbeatResponse::default()
        })
    }

    /// An administrator removes a member with LeaveGroup.
    pub(super) fn evict(&mut self, cx: &mut Context<'_>, leaving: &LeavingMember) -> Result<(), GroupError> {
        let instance = leaving.instance.as_deref();
        let named = instance
            .filter(|_| leaving.member.is_empty())
            .and_then(|instance| self.instance(instance));
        let id = named.map_or(&leaving.member, |(id, _)| id).clone();
        self.member(&id, instance)?;
        self.remove(cx, &id);
        Ok(())
    }

    fn remove(&mut self, cx: &mut Context<'_>, id: &str) {
        self.bump_epoch(cx);
        self.may_downgrade = true;
        for at in self.take(cx, id).iter().flat_map(Member::held) {
            self.taken.remove(at);
        }
        if self.is_empty() {
            self.target_size = 0;
        }
    }

    fn take(&mut self, cx: &mut Context<'_>, id: &str) -> Option<Member> {
        for key in [Key::Current, Key::Target, Key::Member] {
            cx.erase(&key(id.to_owned()));
        }
        self.members
            .remove(id)
            .inspect(|member| self.unlist(&member.info))
    }

    pub(super) fn admit_commit(
        &self,
        client: &Client,
        request: &OffsetCommitRequest,
    ) -> Result<(), GroupError> {
        let epoch = request.generation;
        if epoch < 0 && self.is_empty() {
            return Ok(());
        }
        let member = self.member(&request.member, None)?;
        if member.info.classic().is_some() {
            return GroupError::ILLEGAL_GENERATION.unless(epoch == member.epoch);
        }
        GroupError::UNSUPPORTED_VERSION.unless(client.version >= MODERN_COMMIT)?;
        let mut partitions = request.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|part| PartitionId {
                topic: topic.id,
                index: part.index.cast_unsigned(),
            })
        });
        GroupError::STALE_MEMBER_EPOCH.unless(
            epoch == member.epoch
                || (epoch < member.epoch && partitions.all(|at| member.has_held_since(at, epoch))),
        )
    }

    pub(super) fn admit_fetch(&self, request: &OffsetFetchGroup) -> Result<(), GroupError> {
        if request.member.is_none() && request.member_epoch < 0 {
            return Ok(());
        }
        let member = self.member(request.member.as_deref().unwrap_or_default(), None)?;
        GroupError::STALE_MEMBER_EPOCH.unless(member.epoch == request.member_epoch)
    }

    pub(super) fn next_deadline(&self) -> Option<MonoTime> {
        self.members.values().map(Member::deadline).min()
    }

    pub(super) fn tick(&mut self, cx: &mut Context<'_>) {
        let expired = self
            .members
            .iter()
            .filter(|(_, member)| member.deadline() <= cx.env.now.instant());
        for id in expired.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            tracing::info!(group = ?cx.group, member = ?id, "group member timed out");
            self.remove(cx, &id);
        }
    }

    pub(super) fn renew_sessions(&mut self, env: Env<'_>) {
        for member in self.members.values_mut() {
            member.renew(env);
            member.restart_revocation_timer(env);
            member.stop_response_timer();
        }
    }

    pub(super) fn describe(&self, metadata: &MetadataCache) -> DescribedConsumerGroup {
        let members = self.members.iter().map(|(id, member)| {
            let info = member.info.clone();
            DescribedConsumer {
                member: id.clone(),
                instance: info.instance,
                rack: info.rack,
                epoch: member.epoch,
                client_id: info.client_id,
                client_host: info.client_host,
                topics: info.topics,
                regex: info.regex,
                assignment: with_names(metadata, to_assignment(member.held().collect::<BTreeSet<_>>())),
                target: with_names(metadata, to_assignment(&member.target)),
                member_type: member.info.classic().is_none().into(),
            }
        });
        DescribedConsumerGroup {
            state: self.state_name().to_owned(),
            epoch: self.epoch,
            assignment_epoch: self.target_epoch,
            assignor: self.assignor().name().to_owned(),
            members: members.collect(),
            ..DescribedConsumerGroup::default()
        }
    }
}

fn with_names(metadata: &MetadataCache, assignment: Assignment) -> NamedAssignment {
    let topics = assignment.topics.into_iter().filter_map(|topic| {
        Some(NamedTopic {
            id: topic.id,
            name: metadata.topic(topic.id)?.name.clone(),
            partitions: topic.partitions,
        })
    });
    NamedAssignment {
        topics: topics.collect(),
    }
}
