//! Members that speak the classic protocol in a KIP-848 group, while the group moves from one protocol to the other.
//!
//! The coordinator assigns for them too. Their generation is their member epoch, a JoinGroup reports what they own, and
//! REBALANCE_IN_PROGRESS makes them send one.

use std::collections::BTreeMap;

use ringfence_protocol::kafka::groups::{
    HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, JoinProtocol, MemberAssignment,
    MemberSubscription, SyncGroupRequest, SyncGroupResponse, TopicPartitions,
};
use ringfence_protocol::kafka::wire::{Blob, Nullable};

use super::ConsumerGroup;
use super::member::{Member, Partitions, to_assignment};
use crate::group::Client;
use crate::group::classic::{NEEDS_MEMBER_ID, check_protocol_size};
use crate::group::context::{Context, Env};
use crate::group::records::{ClassicMemberValue, ClassicMetadata, ClassicValue, Key, MemberValue};
use crate::metadata_cache::MetadataCache;
use crate::{GroupError, PartitionId};

const PROTOCOL_TYPE: &str = "consumer";

const NOT_CONSUMERS: GroupError = GroupError::GROUP_NOT_FOUND
    .because("the group's classic members are not consumers, so it cannot change its protocol");
const CUSTOM_ASSIGNOR: GroupError = GroupError::GROUP_NOT_FOUND.because(
    "the group's classic assignor keeps data of its own; switch to a standard one first, or stop its members",
);

fn resolve(metadata: &MetadataCache, topics: &[TopicPartitions]) -> Partitions {
    let known = topics
        .iter()
        .filter_map(|topic| Some((metadata.named(&topic.name)?.id, topic)));
    let all = known.flat_map(|(topic, named)| {
        let indexes = named
            .partitions
            .iter()
            .filter_map(|index| u32::try_from(*index).ok());
        indexes.map(move |index| PartitionId { topic, index })
    });
    all.collect()
}

fn subscription_of(protocols: &[JoinProtocol]) -> Option<MemberSubscription> {
    protocols.first()?.metadata.decode_versioned().ok()
}

/// The record of a classic member.
fn info_of(
    member: ClassicMemberValue,
    protocols: Vec<JoinProtocol>,
    subscription: MemberSubscription,
) -> MemberValue {
    let mut topics = subscription.topics;
    topics.sort_unstable();
    topics.dedup();
    topics.shrink_to_fit();
    MemberValue {
        instance: member.instance,
        rack: subscription.rack,
        client_id: member.client_id,
        client_host: member.client_host,
        topics,
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        classic: Some(Nullable(Some(ClassicMetadata {
            session_timeout_ms: member.session_timeout_ms,
            protocols,
        }))),
        ..MemberValue::default()
    }
}

impl Member {
    fn from_classic(
        env: Env<'_>,
        value: ClassicMemberValue,
        protocols: Vec<JoinProtocol>,
        epoch: i32,
    ) -> Result<Member, GroupError> {
        let assignment = if value.assignment.0.is_empty() {
            MemberAssignment::default()
        } else {
            value.assignment.decode_versioned().map_err(|_| NOT_CONSUMERS)?
        };
        CUSTOM_ASSIGNOR.unless(assignment.user_data.0.is_empty())?;
        let subscription = subscription_of(&protocols).ok_or(NOT_CONSUMERS)?;
        let mut held = resolve(env.metadata, &assignment.topics);
        // In mid-rebalance a cooperative member still has what its last assignment took away.
        held.extend(
            value
                .assignment
                .0
                .is_empty()
                .then(|| resolve(env.metadata, &subscription.owned))
                .into_iter()
                .flatten(),
        );
        Ok(Member::holding(
            info_of(value, protocols, subscription),
            epoch,
            held,
        ))
    }

    fn classic_assignment(&self, metadata: &MetadataCache) -> Blob {
        let protocols = self.info.classic().map_or(&[][..], |classic| &classic.protocols);
        let topics = to_assignment(self.assigned())
            .topics
            .into_iter()
            .filter_map(|topic| {
                Some(TopicPartitions {
                    name: metadata.topic(topic.id)?.name.clone(),
                    id: topic.id,
                    partitions: topic.partitions,
                })
            });
        Blob::encode(&MemberAssignment {
            version: subscription_of(protocols).map_or(0, |own| own.version.min(MemberAssignment::LATEST)),
            topics: topics.collect(),
            ..MemberAssignment::default()
        })
    }
}

impl ConsumerGroup {
    /// Takes over the members of a classic group with their partitions. Stores nothing.
    pub(in crate::group) fn from_classic(
        env: Env<'_>,
        classic: ClassicValue,
        protocols: impl Iterator<Item = Vec<JoinProtocol>>,
    ) -> Result<ConsumerGroup, GroupError> {
        NOT_CONSUMERS.unless(classic.protocol_type == PROTOCOL_TYPE)?;
        let mut group = ConsumerGroup {
            epoch: classic.generation,
            target_epoch: classic.generation,
            ..ConsumerGroup::default()
        };
        for (value, protocols) in classic.members.into_iter().zip(protocols) {
            let id = value.member.clone();
            let mut member = Member::from_classic(env, value, protocols, classic.generation)?;
            member.claim(&mut group.taken);
            member.renew(env);
            group.members.insert(id, member);
        }
        group.index();
        Ok(group)
    }

    /// Whether the group has members, and all speak the classic protocol.
    pub(super) fn is_all_classic(&self) -> bool {
        !self.is_empty() && self.classic.members() == self.members.len()
    }

    /// The id of the last KIP-848 member, if a classic one joins in its place.
    pub(in crate::group) fn last_replaced_by(&self, request: &JoinGroupRequest) -> Option<String> {
        let (id, member) = self.instance(request.instance.as_deref()?)?;
        (member.info.classic().is_none() && self.classic.members() + 1 == self.len()).then(|| id.clone())
    }

    pub(in crate::group) fn epoch(&self) -> i32 {
        self.epoch
    }

    /// Whether all members have their targets of this epoch, which is the latest, and all but `joining` know them.
    pub(in crate::group) fn is_settled_at(&self, epoch: i32, joining: &str) -> bool {
        let mut members = self.members.iter();
        self.epoch == epoch
            && members.all(|(id, it)| it.is_reconciled(epoch) && (id == joining || !it.owes_response()))
    }

    /// The group as a classic one, with the protocols of its members.
    pub(in crate::group) fn to_classic(
        &self,
        env: Env<'_>,
    ) -> (ClassicValue, BTreeMap<String, Vec<JoinProtocol>>) {
        let classic = self
            .members
            .iter()
            .filter_map(|(id, member)| Some((id, member, member.info.classic()?)));
        let members = classic.clone().map(|(id, member, classic)| ClassicMemberValue {
            member: id.clone(),
            instance: member.info.instance.clone(),
            client_id: member.info.client_id.clone(),
            client_host: member.info.client_host.clone(),
            rebalance_timeout_ms: member.info.rebalance_timeout_ms,
            session_timeout_ms: classic.session_timeout_ms,
            subscription: Blob::default(),
            assignment: member.classic_assignment(env.metadata),
        });
        let value = ClassicValue {
            protocol_type: PROTOCOL_TYPE.to_owned(),
            generation: self.target_epoch,
            leader: self.members.keys().next().cloned(),
            members: members.collect(),
            ..ClassicValue::default()
        };
        (
            value,
            classic
                .map(|(id, _, classic)| (id.clone(), classic.protocols.clone()))
                .collect(),
        )
    }

    pub(in crate::group) fn join_classic(
        &mut self,
        cx: &mut Context<'_>,
        client: &Client,
        request: JoinGroupRequest,
    ) -> Result<JoinGroupResponse, GroupError> {
        check_protocol_size(cx, &Key::Member(request.member.clone()), &request)?;
        let subscription = subscription_of(&request.protocols)
            .filter(|_| request.protocol_type == PROTOCOL_TYPE && self.classic.admits(&request.protocols))
            .ok_or(GroupError::INCONSISTENT_PROTOCOL)?;
        let known_as = self.admit_classic(cx.env, &request)?;
        let id = if request.member.is_empty() {
            cx.new_member_id(request.instance.as_ref().unwrap_or(&client.id))
        } else {
            request.member.clone()
        };
        let mut response = JoinGroupResponse {
            member: id.clone(),
            ..JoinGroupResponse::default()
        };
        if request.member.is_empty() && request.instance.is_none() && client.version >= NEEDS_MEMBER_ID {
            response.error = GroupError::MEMBER_ID_REQUIRED.code;
            return Ok(response);
        }
        response.protocol_type = Some(PROTOCOL_TYPE.to_owned());
        response.protocol = request.protocols.first().map(|first| first.name.clone());
        let owned = resolve(cx.env.metadata, &subscription.owned);
        let known_as = known_as.unwrap_or_else(|| id.clone());
        self.subscribe(cx, (&known_as, &id), joined(client, request, subscription))?;
        self.reconcile(cx, &id, Some(&owned));
        let member = self.entry(&id);
        member.start_response_timer(cx.env);
        response.generation = member.epoch;
        Ok(response)
    }

    /// The id of the static member that the sender replaces, if any.
    fn admit_classic(&self, env: Env<'_>, request: &JoinGroupRequest) -> Result<Option<String>, GroupError> {
        match request.instance.as_deref() {
            Some(instance) if !request.member.is_empty() => {
                self.member(&request.member, Some(instance)).map(|_| None)
            }
            Some(instance) if self.instances.contains_key(instance) => {
                Ok(self.instances.get(instance).cloned())
            }
            _ => self.has_room_for(env, &request.member).map(|()| None),
        }
    }

    /// Renews the session of a classic member of the current generation.
    fn renew_classic(
        &mut self,
        env: Env<'_>,
        (id, instance): (&str, Option<&str>),
        generation: i32,
    ) -> Result<(), GroupError> {
        let member = self.member(id, instance)?;
        GroupError::UNKNOWN_MEMBER.unless(member.info.classic().is_some())?;
        GroupError::ILLEGAL_GENERATION.unless(member.epoch == generation)?;
        self.entry(id).renew(env);
        Ok(())
    }

    /// Makes a member rejoin if `is_due`, and evicts it unless it does so within its rebalance timeout.
    fn require_join(&mut self, env: Env<'_>, id: &str, is_due: bool) -> Result<(), GroupError> {
        if is_due {
            self.entry(id).start_response_timer(env);
        }
        GroupError::REBALANCE_IN_PROGRESS.unless(!is_due)
    }

    pub(in crate::group) fn sync_classic(
        &mut self,
        env: Env<'_>,
        request: &SyncGroupRequest,
    ) -> Result<SyncGroupResponse, GroupError> {
        let id = &request.member;
        self.renew_classic(env, (id, request.instance.as_deref()), request.generation)?;
        let member = &self.members[id];
        let protocol = member
            .info
            .classic()
            .and_then(|classic| Some(classic.protocols.first()?.name.clone()));
        let agrees = request
            .protocol_type
            .as_ref()
            .is_none_or(|own| own == PROTOCOL_TYPE)
            && (request.protocol.is_none() || request.protocol == protocol);
        GroupError::INCONSISTENT_PROTOCOL.unless(agrees)?;
        let assignment = member.classic_assignment(env.metadata);
        // One that must revoke learns that from its assignment.
        self.require_join(env, id, member.epoch < self.target_epoch && !member.is_revoking())?;
        self.entry(id).stop_response_timer();
        Ok(SyncGroupResponse {
            protocol_type: Some(PROTOCOL_TYPE.to_owned()),
            protocol,
            assignment,
            ..SyncGroupResponse::default()
        })
    }

    pub(in crate::group) fn heartbeat_classic(
        &mut self,
        env: Env<'_>,
        request: &HeartbeatRequest,
    ) -> Result<(), GroupError> {
        let id = &request.member;
        self.renew_classic(env, (id, request.instance.as_deref()), request.generation)?;
        let member = &self.members[id];
        let is_due = member.epoch < self.epoch || member.is_revoking() || member.can_take_more(&self.taken);
        self.require_join(env, id, is_due)
    }
}

fn joined(client: &Client, request: JoinGroupRequest, subscription: MemberSubscription) -> MemberValue {
    let value = ClassicMemberValue {
        instance: request.instance,
        client_id: client.id.clone(),
        client_host: client.host.clone(),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            ..0 => request.session_timeout_ms,
            timeout => timeout,
        },
        session_timeout_ms: request.session_timeout_ms,
        ..ClassicMemberValue::default()
    };
    info_of(value, request.protocols, subscription)
}
