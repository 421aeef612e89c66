//! The classic group protocol: members join, their leader assigns, and all sync. Member data are opaque.
//!
//! A generation is stored with its assignment, before any member gets its part. So a coordinator that takes over
//! continues without a rebalance, and never hands out a second assignment for a generation.

#[cfg(any(test, feature = "sim"))]
mod invariants;
mod member;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeBounds};

use ringfence_engine::clock::Correction;
use ringfence_protocol::kafka::groups::{
    ConsumerSubscription, DescribedGroup, DescribedMember, HeartbeatRequest, JoinGroupRequest,
    JoinGroupResponse, JoinProtocol, JoinedMember, LeavingMember, OffsetCommitRequest, SyncAssignment,
    SyncGroupRequest, SyncGroupResponse,
};
use ringfence_protocol::kafka::wire::Blob;

use super::account::{NO_ROOM_FOR_ASSIGNMENT, NO_ROOM_FOR_MEMBER};
use super::context::{Context, Env};
use super::protocols::Protocols;
use super::records::{ClassicMemberValue, ClassicValue, Key, Value};
use super::{Client, GroupResponse, Ticket, weight};
use crate::{Canary, GroupError, MonoTime};
use member::Member;

/// From this version of JoinGroup on a new member first fetches its id (KIP-394).
pub(super) const NEEDS_MEMBER_ID: i16 = 4;
/// From this one on a returning static leader can be told not to assign (KIP-814).
const SKIPS_ASSIGNMENT: i16 = 9;
const MAX_PROTOCOLS: usize = 64;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Empty,
    /// Waits for joins until `deadline`. A group that was empty waits for more members, at most until `gather_until`.
    Preparing {
        deadline: MonoTime,
        gather_until: Option<MonoTime>,
    },
    /// Waits for the leader's assignment.
    Completing,
    Stable,
}

#[derive(Debug, Default)]
pub(super) struct ClassicGroup {
    phase: Phase,
    phase_since_ms: i64,
    generation: i32,
    protocol_type: String,
    /// These two are empty without members.
    protocol: String,
    leader: String,
    members: BTreeMap<String, Member>,
    /// The sum of [`Member::weight`].
    members_weight: usize,
    /// Member ids by instance id.
    instances: BTreeMap<String, String>,
    /// Member ids that were handed out and have not joined yet, and when they expire.
    pending: BTreeMap<String, MonoTime>,
    protocols: Protocols,
    /// The members that the rebalance in preparation waits for.
    awaited: BTreeSet<String>,
}

/// Checks that what a member offers fits the record at `key`.
pub(super) fn check_protocol_size(
    cx: &Context<'_>,
    key: &Key,
    request: &JoinGroupRequest,
) -> Result<(), GroupError> {
    let bytes = request
        .protocols
        .iter()
        .map(|own| own.name.len() + own.metadata.0.len());
    GroupError::RECORD_TOO_LARGE
        .unless(request.protocols.len() <= MAX_PROTOCOLS && cx.fits_at(key, bytes.sum()))
}

impl ClassicGroup {
    pub(super) fn restore(value: ClassicValue) -> ClassicGroup {
        let protocol = value.protocol.unwrap_or_default();
        let instances = value
            .members
            .iter()
            .filter_map(|own| Some((own.instance.clone()?, own.member.clone())));
        let mut group = ClassicGroup {
            phase: if value.members.is_empty() { Phase::Empty } else { Phase::Stable },
            phase_since_ms: value.state_since_ms,
            generation: value.generation,
            protocol_type: value.protocol_type,
            leader: value.leader.unwrap_or_default(),
            instances: instances.collect(),
            members: value
                .members
                .into_iter()
                .map(|member| Member::restore(member, &protocol))
                .collect(),
            protocol,
            ..ClassicGroup::default()
        };
        group.recount();
        group
    }

    /// Takes over the members of a KIP-848 group, stores them, and starts a rebalance.
    ///
    /// The record also has a member that never heartbeats. After a failover its expiry starts the rebalance again.
    pub(super) fn take_over(
        cx: &mut Context<'_>,
        mut value: ClassicValue,
        mut protocols: BTreeMap<String, Vec<JoinProtocol>>,
    ) -> Result<ClassicGroup, GroupError> {
        let departed = cx.new_member_id("departed");
        let first = value.members.first().cloned().unwrap_or_default();
        protocols.insert(
            departed.clone(),
            protocols.get(&first.member).cloned().unwrap_or_default(),
        );
        value.members.push(ClassicMemberValue {
            member: departed.clone(),
            instance: None,
            assignment: Blob::default(),
            ..first
        });
        let mut group = ClassicGroup::take_over_stable(cx, value, protocols)?;
        group.remove(cx, &departed, "the last KIP-848 member left");
        Ok(group)
    }

    /// Takes over the members of a KIP-848 group with their generation and assignment, and stores them.
    pub(super) fn take_over_stable(
        cx: &mut Context<'_>,
        value: ClassicValue,
        mut protocols: BTreeMap<String, Vec<JoinProtocol>>,
    ) -> Result<ClassicGroup, GroupError> {
        let mut group = ClassicGroup::restore(value);
        for (id, member) in &mut group.members {
            member.protocols = protocols.remove(id).unwrap_or_default();
            member.renew(cx.env);
        }
        group.recount();
        group.protocol = group.elect_protocol();
        group.enter(cx.env, Phase::Stable);
        group.store(cx)?;
        Ok(group)
    }

    /// Rebuilds what is derived from all members.
    fn recount(&mut self) {
        self.protocols = Protocols::of(self.members.values().map(|member| &*member.protocols));
        self.members_weight = self.members.iter().map(|(id, member)| member.weight(id)).sum();
        let absent = self.members.iter().filter(|(_, member)| member.parked.is_none());
        self.awaited = match self.phase {
            Phase::Preparing { .. } => absent.map(|(id, _)| id.clone()).collect(),
            _ => BTreeSet::new(),
        };
    }

    pub(super) fn len(&self) -> usize {
        self.members.len() + self.pending.len()
    }

    /// The assignments count with the stored record.
    pub(super) fn weight(&self) -> usize {
        let maps = match self.len() {
            0 => 0,
            _ => weight::MEMBERSHIP,
        };
        let names = self.protocol_type.len() + self.protocol.len();
        maps + names
            + self.members_weight
            + self.protocols.weight()
            + self.pending.len() * weight::PENDING_MEMBER
    }

    /// The protocols of each member, in the order of [`Self::value`].
    pub(super) fn protocols(&self) -> impl Iterator<Item = Vec<JoinProtocol>> {
        self.members.values().map(|member| member.protocols.clone())
    }

    pub(super) fn value(&self) -> ClassicValue {
        let has_members = !self.members.is_empty();
        ClassicValue {
            protocol_type: self.protocol_type.clone(),
            generation: self.generation,
            protocol: has_members.then(|| self.protocol.clone()),
            leader: has_members.then(|| self.leader.clone()),
            state_since_ms: self.phase_since_ms,
            members: self
                .members
                .iter()
                .map(|(id, member)| member.value(id, &self.protocol))
                .collect(),
        }
    }

    fn store(&self, cx: &mut Context<'_>) -> Result<(), GroupError> {
        let value = self.value();
        if !cx.can_store(&Key::Classic, &value) {
            tracing::warn!(group = ?cx.group, "{}", GroupError::RECORD_TOO_LARGE.message);
            return Err(GroupError::RECORD_TOO_LARGE);
        }
        if !(Canary::GroupForgetsGeneration.is_on() && self.generation > 0) {
            cx.store(Key::Classic, &value);
        }
        Ok(())
    }

    fn store_if_new(&self, cx: &mut Context<'_>) -> Result<(), GroupError> {
        if cx.stored.is_empty() { self.store(cx) } else { Ok(()) }
    }

    fn enter(&mut self, env: Env<'_>, phase: Phase) {
        (self.phase, self.phase_since_ms) = (phase, env.time.stamp());
    }

    pub(super) fn correct_times(&mut self, cx: &mut Context<'_>, correction: &Correction) {
        if correction.apply(&mut self.phase_since_ms) && self.is_empty() && !cx.stored.is_empty() {
            // It is no larger than the stored record.
            let _ = self.store(cx);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.phase == Phase::Empty
    }

    pub(super) fn is_rebalancing(&self) -> bool {
        !matches!(self.phase, Phase::Empty | Phase::Stable)
    }

    pub(super) fn empty_since_ms(&self) -> Option<i64> {
        self.is_empty().then_some(self.phase_since_ms)
    }

    pub(super) fn protocol_type(&self) -> &str {
        &self.protocol_type
    }

    pub(super) fn is_of_consumers(&self) -> bool {
        self.protocol_type == "consumer"
    }

    pub(super) fn state_name(&self) -> &'static str {
        match self.phase {
            Phase::Empty => "Empty",
            Phase::Preparing { .. } => "PreparingRebalance",
            Phase::Completing => "CompletingRebalance",
            Phase::Stable => "Stable",
        }
    }

    /// `None` when the members are no consumers, or their subscriptions cannot be read.
    pub(super) fn subscribed(&self) -> Option<BTreeSet<String>> {
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            let metadata = member
                .metadata(&self.protocol)
                .filter(|_| self.is_of_consumers())?;
            topics.extend(metadata.decode::<ConsumerSubscription>().ok()?.topics);
        }
        Some(topics)
    }

    pub(super) fn describe(&self) -> DescribedGroup {
        let is_stable = self.phase == Phase::Stable;
        let shown = |blob: Option<&Blob>| blob.filter(|_| is_stable).cloned().unwrap_or_default();
        let members = self.members.iter().map(|(id, member)| DescribedMember {
            member: id.clone(),
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            metadata: shown(member.metadata(&self.protocol)),
            assignment: member.assignment.clone(),
        });
        DescribedGroup {
            state: self.state_name().to_owned(),
            protocol_type: self.protocol_type.clone(),
            protocol: if is_stable { self.protocol.clone() } else { String::new() },
            members: members.collect(),
            ..DescribedGroup::default()
        }
    }

    fn member(&mut self, id: &str, instance: Option<&str>) -> Result<&mut Member, GroupError> {
        if let Some(instance) = instance {
            let owner = self.instances.get(instance).ok_or(GroupError::UNKNOWN_MEMBER)?;
            GroupError::FENCED_INSTANCE.unless(owner == id)?;
        }
        self.members.get_mut(id).ok_or(GroupError::UNKNOWN_MEMBER)
    }

    /// Renews the session of a member of the current generation.
    fn renew(
        &mut self,
        env: Env<'_>,
        id: &str,
        instance: Option<&str>,
        generation: i32,
    ) -> Result<(), GroupError> {
        let is_current = generation == self.generation;
        let member = self.member(id, instance)?;
        GroupError::ILLEGAL_GENERATION.unless(is_current)?;
        member.renew(env);
        Ok(())
    }

    pub(super) fn heartbeat(&mut self, env: Env<'_>, request: &HeartbeatRequest) -> Result<(), GroupError> {
        self.renew(
            env,
            &request.member,
            request.instance.as_deref(),
            request.generation,
        )?;
        GroupError::REBALANCE_IN_PROGRESS.unless(!matches!(self.phase, Phase::Preparing { .. }))
    }

    pub(super) fn admit_commit(
        &mut self,
        cx: &mut Context<'_>,
        request: &OffsetCommitRequest,
    ) -> Result<(), GroupError> {
        if request.generation < 0 && self.is_empty() {
            return self.store_if_new(cx);
        }
        self.renew(
            cx.env,
            &request.member,
            request.instance.as_deref(),
            request.generation,
        )?;
        GroupError::REBALANCE_IN_PROGRESS.unless(self.phase != Phase::Completing)
    }

    /// Takes the ticket unless it fails.
    pub(super) fn join(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        client: &Client,
        request: JoinGroupRequest,
    ) -> Result<(), GroupError> {
        self.store_if_new(cx)?;
        self.check_protocols(cx, &request)?;
        self.check_memory(cx, client, &request)?;
        if request.instance.is_none() && self.pending.remove(&request.member).is_some() {
            self.add(cx, ticket, client, request.member.clone(), request);
            return Ok(());
        }
        if !request.member.is_empty() {
            return self.rejoin(cx, ticket, request);
        }
        let id = cx.new_member_id(request.instance.as_ref().unwrap_or(&client.id));
        if let Some(old) = request
            .instance
            .as_ref()
            .and_then(|instance| self.instances.get_mut(instance))
        {
            let old = std::mem::replace(old, id.clone());
            return self.replace(cx, ticket, client, (old, id), request);
        }
        GroupError::MAX_SIZE_REACHED.unless(self.len() < cx.env.config.max_members)?;
        if request.instance.is_some() || client.version < NEEDS_MEMBER_ID {
            self.add(cx, ticket, client, id, request);
            return Ok(());
        }
        self.pending
            .insert(id.clone(), cx.env.after(request.session_timeout_ms));
        let response = JoinGroupResponse {
            error: GroupError::MEMBER_ID_REQUIRED.code,
            member: id,
            ..JoinGroupResponse::default()
        };
        cx.respond(ticket, Ok(GroupResponse::Join(response)));
        Ok(())
    }

    fn check_memory(
        &self,
        cx: &Context<'_>,
        client: &Client,
        request: &JoinGroupRequest,
    ) -> Result<(), GroupError> {
        let instance = request.instance.as_deref();
        let id = instance
            .and_then(|it| self.instances.get(it))
            .unwrap_or(&request.member);
        let before =
            (self.members.get(id)).map_or(0, |known| known.weight(id) + weight::protocols(&known.protocols));
        let after = weight::classic_member(id, instance, &client.id) + weight::protocols(&request.protocols);
        NO_ROOM_FOR_MEMBER.unless(cx.may_grow(before, after))
    }

    fn check_protocols(&self, cx: &Context<'_>, request: &JoinGroupRequest) -> Result<(), GroupError> {
        check_protocol_size(cx, &Key::Classic, request)?;
        let has_type = match self.phase {
            Phase::Empty => !request.protocol_type.is_empty(),
            _ => request.protocol_type == self.protocol_type,
        };
        GroupError::INCONSISTENT_PROTOCOL.unless(has_type && self.protocols.admits(&request.protocols))
    }

    /// Each member votes for its first choice among the protocols that all support.
    fn elect_protocol(&self) -> String {
        let offered = self.members.values().take(1).flat_map(|member| &member.protocols);
        let mut votes: BTreeMap<&str, usize> = offered
            .filter(|own| self.protocols.all_support(&own.name))
            .map(|own| (&*own.name, 0))
            .collect();
        for member in self.members.values() {
            if let Some(choice) = member.protocols.iter().find(|own| votes.contains_key(&*own.name)) {
                *votes.entry(&choice.name).or_default() += 1;
            }
        }
        votes
            .into_iter()
            .max_by_key(|(_, votes)| *votes)
            .map_or("", |(name, _)| name)
            .to_owned()
    }

    fn add(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        client: &Client,
        id: String,
        request: JoinGroupRequest,
    ) {
        if self.members.is_empty() {
            (self.protocol_type, self.leader) = (request.protocol_type.clone(), id.clone());
        }
        if let Phase::Preparing {
            deadline,
            gather_until: Some(latest),
        } = &mut self.phase
        {
            *deadline = cx
                .env
                .after(cx.env.config.initial_rebalance_delay_ms)
                .min(*latest);
        }
        self.instances
            .extend(request.instance.clone().map(|instance| (instance, id.clone())));
        let member = Member::new(client, request.instance.clone());
        self.members_weight += member.weight(&id);
        self.protocols.add(&request.protocols);
        self.members
            .entry(id.clone())
            .or_insert(member)
            .update(cx.env, request);
        self.await_rebalance(cx, ticket, &id, "a member joined");
    }

    fn rejoin(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        request: JoinGroupRequest,
    ) -> Result<(), GroupError> {
        let id = request.member.clone();
        let member = self.member(&id, request.instance.as_deref())?;
        let is_unchanged = member.protocols == request.protocols;
        let (before, after) = (std::mem::take(&mut member.protocols), request.protocols.clone());
        member.update(cx.env, request);
        self.protocols.remove(&before);
        self.protocols.add(&after);
        // A member may have missed its response. A stable group's leader rejoins in order to assign again.
        if is_unchanged
            && (self.phase == Phase::Completing || (self.phase == Phase::Stable && id != self.leader))
        {
            cx.respond(ticket, Ok(GroupResponse::Join(self.join_response(&id))));
        } else {
            self.await_rebalance(cx, ticket, &id, "a member rejoined");
        }
        Ok(())
    }

    /// A static member has restarted: it keeps its assignment under a new member id, which fences the old process.
    fn replace(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        client: &Client,
        (old, id): (String, String),
        request: JoinGroupRequest,
    ) -> Result<(), GroupError> {
        let mut previous = self.members.remove(&old).ok_or(GroupError::UNKNOWN_MEMBER)?;
        previous.refuse_parked(cx, GroupError::FENCED_INSTANCE);
        self.members_weight -= previous.weight(&old);
        self.awaited.remove(&old);
        self.protocols.remove(&previous.protocols);
        self.protocols.add(&request.protocols);
        let member = self
            .members
            .entry(id.clone())
            .or_insert(Member::new(client, previous.instance));
        self.members_weight += member.weight(&id);
        member.assignment = previous.assignment;
        member.update(cx.env, request);
        if self.leader == old {
            self.leader = id.clone();
        }
        if self.phase != Phase::Stable || self.elect_protocol() != self.protocol || self.store(cx).is_err() {
            self.await_rebalance(cx, ticket, &id, "a static member restarted");
            return Ok(());
        }
        let response = self.replacement_response(client, (old, &id));
        cx.respond(ticket, Ok(GroupResponse::Join(response)));
        Ok(())
    }

    /// For a static member that keeps the assignment of the id `old`. A leader must not assign again.
    pub(super) fn replacement_response(
        &self,
        client: &Client,
        (old, id): (String, &str),
    ) -> JoinGroupResponse {
        let mut response = self.join_response(id);
        response.skip_assignment = self.leader == id;
        if response.skip_assignment && client.version < SKIPS_ASSIGNMENT {
            (response.leader, response.members) = (old, Vec::new());
        }
        response
    }

    fn await_rebalance(&mut self, cx: &mut Context<'_>, ticket: Ticket, id: &str, reason: &str) {
        self.prepare_rebalance(cx, reason);
        if let Some(member) = self.members.get_mut(id) {
            member.park(cx, ticket);
        }
        self.awaited.remove(id);
        self.complete_join_if_due(cx);
    }

    fn rebalance_deadline(&self, env: Env<'_>) -> MonoTime {
        env.after(
            self.members
                .values()
                .map(|member| member.rebalance_timeout_ms)
                .fold(1, i32::max),
        )
    }

    fn prepare_rebalance(&mut self, cx: &mut Context<'_>, reason: &str) {
        if matches!(self.phase, Phase::Preparing { .. }) {
            return;
        }
        let latest = self.rebalance_deadline(cx.env);
        let (deadline, gather_until) = match self.phase {
            Phase::Empty => (
                cx.env.after(cx.env.config.initial_rebalance_delay_ms).min(latest),
                Some(latest),
            ),
            _ => (latest, None),
        };
        tracing::info!(group = ?cx.group, generation = self.generation, reason, "group rebalances");
        for member in self.members.values_mut() {
            member.refuse_parked(cx, GroupError::REBALANCE_IN_PROGRESS);
            member.sync_by = None;
            if self.phase == Phase::Completing {
                member.assignment = Blob::default();
            }
        }
        self.enter(
            cx.env,
            Phase::Preparing {
                deadline,
                gather_until,
            },
        );
        self.recount();
    }

    fn complete_join_if_due(&mut self, cx: &mut Context<'_>) {
        let Phase::Preparing {
            deadline,
            gather_until,
        } = self.phase
        else {
            return;
        };
        let has_joined = |member: &Member| member.parked.is_some();
        let is_complete = gather_until.is_none() && self.pending.is_empty() && self.awaited.is_empty();
        if !is_complete && cx.env.now.instant() < deadline {
            return;
        }
        // Static members stay until their sessions expire.
        self.members
            .retain(|_, member| has_joined(member) || member.instance.is_some());
        self.recount();
        let mut candidates = self
            .members
            .get_key_value(&self.leader)
            .into_iter()
            .chain(&self.members);
        match candidates.find(|(_, member)| has_joined(member)) {
            Some((id, _)) => self.begin_generation(cx, id.clone()),
            None if self.members.is_empty() => self.begin_generation(cx, String::new()),
            None => {
                self.phase = Phase::Preparing {
                    deadline: self.rebalance_deadline(cx.env),
                    gather_until: None,
                }
            }
        }
    }

    fn begin_generation(&mut self, cx: &mut Context<'_>, leader: String) {
        self.generation = self.generation.wrapping_add(1).max(1);
        (self.leader, self.protocol) = (leader, self.elect_protocol());
        if self.members.is_empty() {
            // An emptied map keeps its last node until it is cleared.
            self.members.clear();
            self.instances.clear();
            self.enter(cx.env, Phase::Empty);
            // On failure the stored members expire again after a failover.
            let _ = self.store(cx);
            return;
        }
        self.enter(cx.env, Phase::Completing);
        let sync_by = Some(self.rebalance_deadline(cx.env));
        let joined = self.members.iter_mut().filter_map(|(id, member)| {
            let ticket = member.unpark(cx.env)?;
            member.sync_by = sync_by;
            Some((id.clone(), ticket))
        });
        for (id, ticket) in joined.collect::<Vec<_>>() {
            cx.respond(ticket, Ok(GroupResponse::Join(self.join_response(&id))));
        }
    }

    fn join_response(&self, id: &str) -> JoinGroupResponse {
        let members = self.members.iter().map(|(id, member)| JoinedMember {
            member: id.clone(),
            instance: member.instance.clone(),
            metadata: member.metadata(&self.protocol).cloned().unwrap_or_default(),
        });
        JoinGroupResponse {
            generation: self.generation,
            protocol_type: Some(self.protocol_type.clone()),
            protocol: Some(self.protocol.clone()),
            leader: self.leader.clone(),
            member: id.to_owned(),
            members: if id == self.leader { members.collect() } else { Vec::new() },
            ..JoinGroupResponse::default()
        }
    }

    /// Takes the ticket unless it fails.
    pub(super) fn sync(
        &mut self,
        cx: &mut Context<'_>,
        ticket: Ticket,
        request: SyncGroupRequest,
    ) -> Result<(), GroupError> {
        self.renew(
            cx.env,
            &request.member,
            request.instance.as_deref(),
            request.generation,
        )?;
        let agrees = request.protocol_type.is_none_or(|own| own == self.protocol_type)
            && request.protocol.is_none_or(|own| own == self.protocol);
        GroupError::INCONSISTENT_PROTOCOL.unless(agrees)?;
        GroupError::REBALANCE_IN_PROGRESS.unless(matches!(self.phase, Phase::Completing | Phase::Stable))?;
        let member = self.member(&request.member, None)?;
        member.sync_by = None;
        member.park(cx, ticket);
        let mut served = (Bound::Included(&request.member), Bound::Included(&request.member));
        if self.phase == Phase::Completing && request.member == self.leader {
            self.assign(cx, request.assignments);
            served = (Bound::Unbounded, Bound::Unbounded);
        }
        if self.phase == Phase::Stable {
            self.send_assignments(cx, served);
        }
        Ok(())
    }

    fn assign(&mut self, cx: &mut Context<'_>, assignments: Vec<SyncAssignment>) {
        let mut assignments: BTreeMap<_, _> = assignments
            .into_iter()
            .map(|own| (own.member, own.assignment))
            .collect();
        for (id, member) in &mut self.members {
            member.assignment = assignments.remove(id).unwrap_or_default();
        }
        self.enter(cx.env, Phase::Stable);
        let after = weight::record(&Key::Classic, &self.value().encode());
        let admitted = NO_ROOM_FOR_ASSIGNMENT.unless(cx.may_grow(cx.stored_weight(&Key::Classic), after));
        if let Err(error) = admitted.and_then(|()| self.store(cx)) {
            for member in self.members.values_mut() {
                member.assignment = Blob::default();
                member.refuse_parked(cx, error);
            }
            self.prepare_rebalance(cx, "the assignment cannot be stored");
        }
    }

    fn send_assignments(&mut self, cx: &mut Context<'_>, ids: impl RangeBounds<String>) {
        for (_, member) in self.members.range_mut(ids) {
            let Some(ticket) = member.unpark(cx.env) else {
                continue;
            };
            let response = SyncGroupResponse {
                protocol_type: Some(self.protocol_type.clone()),
                protocol: Some(self.protocol.clone()),
                assignment: member.assignment.clone(),
                ..SyncGroupResponse::default()
            };
            cx.respond(ticket, Ok(GroupResponse::Sync(response)));
        }
    }

    pub(super) fn leave(&mut self, cx: &mut Context<'_>, leaving: &LeavingMember) -> Result<(), GroupError> {
        if self.pending.remove(&leaving.member).is_none() {
            // Administrators name a static member by its instance id alone.
            let named = leaving.instance.as_ref().filter(|_| leaving.member.is_empty());
            let id = named
                .and_then(|instance| self.instances.get(instance))
                .unwrap_or(&leaving.member)
                .clone();
            self.member(&id, leaving.instance.as_deref())?;
            self.remove(cx, &id, "a member left");
        }
        self.complete_join_if_due(cx);
        Ok(())
    }

    fn remove(&mut self, cx: &mut Context<'_>, id: &str, reason: &str) {
        let Some(mut member) = self.members.remove(id) else {
            return;
        };
        member.refuse_parked(cx, GroupError::UNKNOWN_MEMBER);
        self.awaited.remove(id);
        self.members_weight -= member.weight(id);
        self.protocols.remove(&member.protocols);
        if let Some(instance) = &member.instance {
            self.instances.remove(instance);
        }
        self.prepare_rebalance(cx, reason);
    }

    pub(super) fn next_deadline(&self) -> Option<MonoTime> {
        let rebalance = match self.phase {
            Phase::Preparing { deadline, .. } => Some(deadline),
            _ => None,
        };
        self.members
            .values()
            .filter_map(Member::deadline)
            .chain(self.pending.values().copied())
            .chain(rebalance)
            .min()
    }

    pub(super) fn tick(&mut self, cx: &mut Context<'_>) {
        let now = cx.env.now.instant();
        self.pending.retain(|_, expires_at| now < *expires_at);
        let expired = self
            .members
            .iter()
            .filter(|(_, member)| member.deadline().is_some_and(|at| at <= now));
        for id in expired.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            tracing::info!(group = ?cx.group, member = ?id, "group member timed out");
            self.remove(cx, &id, "a member timed out");
        }
        self.complete_join_if_due(cx);
    }

    pub(super) fn renew_sessions(&mut self, env: Env<'_>) {
        self.members.values_mut().for_each(|member| member.renew(env));
    }

    pub(super) fn take_parked(&mut self) -> Vec<Ticket> {
        let parked = self
            .members
            .values_mut()
            .filter_map(|member| member.parked.take());
        let tickets = parked.collect();
        self.recount();
        tickets
    }

    /// Makes all members that wait for a response rejoin.
    pub(super) fn refuse_parked(&mut self, cx: &mut Context<'_>) {
        for ticket in self.take_parked() {
            cx.respond(ticket, Err(GroupError::REBALANCE_IN_PROGRESS));
        }
    }
}
