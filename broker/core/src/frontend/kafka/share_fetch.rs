//! ShareFetch and ShareAcknowledge. The session's shard checks the rights on topics, because only it knows them all.

use std::collections::BTreeMap;

use ringfence_protocol::acl::{AclOperation, ResourceType};
use ringfence_protocol::kafka::records::CurrentLeader;
use ringfence_protocol::kafka::share::{
    AcknowledgedTopic, AcknowledgementBatch, ConfirmedPartition, ConfirmedTopic, ShareAcknowledgeRequest,
    ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse, ShareFetchedPartition,
    ShareFetchedTopic,
};
use ringfence_protocol::kafka::wire::{Field, Records};

use super::draft::Leaders;
use super::handler::{Handler, at_least_0};
use super::plan::{Plan, finish};
use crate::frontend::operation::OperationResult;
use crate::share::{
    Acknowledgements, Allowance, FetchOptions, Outcome, SessionKey, ShareCall, ShareResult, authorize,
};
use crate::{GroupError, PartitionId, TopicId, WireError};

const RECORD_LIMIT_MODE: i8 = 1;
/// That of a UUID.
const MAX_MEMBER_BYTES: usize = 36;
/// Further errors go without a message, so that a small request cannot have a huge response.
const MAX_MESSAGES: usize = 16;
const NO_GROUP: GroupError = GroupError::INVALID_REQUEST.because("name a group");
const BAD_MEMBER: GroupError = GroupError::INVALID_REQUEST.because("a member id has 1 to 36 bytes");
const BAD_MODE: GroupError = GroupError::INVALID_REQUEST.because("ShareAcquireMode is 0 or 1");
const RENEWAL_FETCHES: GroupError = GroupError::INVALID_REQUEST
    .because("with IsRenewAck, MaxWaitMs, MinBytes, MaxBytes and MaxRecords must be 0");

pub(super) fn check_member(id: &str) -> Result<(), GroupError> {
    BAD_MEMBER.unless((1..=MAX_MEMBER_BYTES).contains(&id.len()))
}

/// A negative index becomes one that no topic has.
fn partition(topic: TopicId, index: i32) -> PartitionId {
    PartitionId {
        topic,
        index: index.cast_unsigned(),
    }
}

/// The partitions with acknowledgements. The entries of one that is named twice are joined.
fn by_partition(topics: Vec<AcknowledgedTopic>) -> BTreeMap<PartitionId, Vec<AcknowledgementBatch>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for topic in topics {
        for part in topic.partitions.into_iter().filter(|it| !it.batches.is_empty()) {
            all.entry(partition(topic.id, part.index))
                .or_default()
                .extend(part.batches);
        }
    }
    all
}

fn fetch_options(request: &ShareFetchRequest, is_librdkafka: bool) -> Result<FetchOptions, GroupError> {
    let limits = [
        request.max_wait_ms,
        request.min_bytes,
        request.max_bytes,
        request.max_records,
    ];
    RENEWAL_FETCHES.unless(!request.renews || limits == [0; 4])?;
    BAD_MODE.unless((0..=RECORD_LIMIT_MODE).contains(&request.acquire_mode))?;
    let [max_wait_ms, min_bytes, bytes, records] = limits.map(at_least_0);
    let is_strict = request.acquire_mode == RECORD_LIMIT_MODE;
    let added = request
        .topics
        .iter()
        .flat_map(|it| it.partitions.iter().map(|part| partition(it.id, part.index)));
    let forgotten = request
        .forgotten
        .iter()
        .flat_map(|it| it.partitions.iter().map(|index| partition(it.id, *index)));
    Ok(FetchOptions {
        added: added.collect(),
        forgotten: forgotten.collect(),
        only_renews: request.renews,
        max_wait_ms,
        allowance: Allowance {
            records,
            bytes,
            min_bytes,
            is_strict,
            lot_size: match at_least_0(request.batch_size) {
                size @ 1.. if !is_strict => size,
                _ => u32::MAX,
            },
            // librdkafka 2.16 acknowledges nothing of a response without records. The lock would hold up the partition.
            takes_markers: !is_librdkafka,
            has_records: false,
        },
    })
}

impl Handler<'_> {
    pub(super) fn share_fetch(&self, right: AclOperation, request: ShareFetchRequest) -> Plan {
        let options = fetch_options(&request, self.is_librdkafka);
        let ShareFetchRequest {
            group,
            member,
            session_epoch,
            renews,
            topics,
            ..
        } = request;
        let call = self.share_call(
            right,
            ShareAcknowledgeRequest {
                group,
                member,
                session_epoch,
                renews,
                topics,
            },
        );
        self.share_plan(
            call.and_then(|call| {
                Ok(ShareCall {
                    fetch: Some(options?),
                    ..call
                })
            }),
            |response| response,
        )
    }

    pub(super) fn share_acknowledge(&self, right: AclOperation, request: ShareAcknowledgeRequest) -> Plan {
        // Kafka reports these errors even for a partition that is named without acknowledgements.
        let idle = request.topics.iter().flat_map(|topic| {
            let idle = topic.partitions.iter().filter(|it| it.batches.is_empty());
            idle.map(|it| partition(topic.id, it.index))
        });
        let refused = BTreeMap::from_iter(
            idle.filter_map(|at| Some((at, Err(authorize(self.metadata, &self.access, at).err()?)))),
        );
        let call = self.share_call(right, request).map(|mut call| {
            call.acknowledgements.extend(refused);
            call
        });
        self.share_plan(call, without_records)
    }

    fn share_call(
        &self,
        right: AclOperation,
        request: ShareAcknowledgeRequest,
    ) -> Result<ShareCall, GroupError> {
        let (group, member) = (request.group.ok_or(NO_GROUP)?, request.member.unwrap_or_default());
        GroupError::GROUP_DENIED.unless(self.access.check(right, ResourceType::Group, &group))?;
        check_member(&member)?;
        let named = by_partition(request.topics).into_iter();
        Ok(ShareCall {
            key: SessionKey {
                group: group.into(),
                member: member.into(),
                presented: self.view().presented_shard(),
            },
            epoch: request.session_epoch,
            connection: None,
            access: self.access.clone(),
            acknowledgements: named
                .map(|(at, it)| (at, Acknowledgements::parse(&it, request.renews)))
                .collect(),
            fetch: None,
        })
    }

    fn share_plan<T: Field + 'static>(
        &self,
        call: Result<ShareCall, GroupError>,
        shape: fn(ShareFetchResponse) -> T,
    ) -> Plan {
        let call = match call {
            Ok(call) => Box::new(call),
            Err(error) => return Plan::respond(shape(self.share_response(Err(error), 0))),
        };
        let lock_ms = self.metadata.share_settings(&call.key.group).lock_ms;
        let respond = finish(move |handler, mut results| {
            let result = match results.remove(0) {
                OperationResult::Share(result) => *result,
                // The shard is stopping.
                _ => Err(GroupError::SHARE_SESSION_NOT_FOUND),
            };
            Box::new(shape(handler.share_response(result, lock_ms)))
        });
        Plan::Share(call, respond)
    }

    fn share_response(&self, result: ShareResult, lock_ms: i32) -> ShareFetchResponse {
        let (mut response, mut leaders, mut messages) =
            (ShareFetchResponse::default(), Leaders::default(), 0..MAX_MESSAGES);
        let mut report = |error: Option<GroupError>| {
            error.map_or((0, None), |it| {
                (it.code, messages.next().map(|_| it.message.to_owned()))
            })
        };
        (response.error, response.message) = report(result.as_ref().err().copied());
        response.lock_ms = if result.is_ok() { lock_ms } else { 0 };
        for (at, outcome) in result.into_iter().flatten() {
            let ((error, message), (acknowledge_error, acknowledge_message)) =
                (report(outcome.error), report(outcome.acknowledge_error));
            let part = ShareFetchedPartition {
                index: at.index.cast_signed(),
                error,
                message,
                acknowledge_error,
                acknowledge_message,
                leader: self.current_leader(at, &outcome, &mut leaders),
                records: Records(outcome.records),
                acquired: outcome.acquired,
            };
            match response.topics.last_mut() {
                Some(topic) if topic.id == at.topic => topic.partitions.push(part),
                _ => response.topics.push(ShareFetchedTopic {
                    id: at.topic,
                    partitions: vec![part],
                }),
            }
        }
        response.endpoints = leaders.endpoints(self).unwrap_or_default();
        response
    }

    fn current_leader(&self, at: PartitionId, outcome: &Outcome, leaders: &mut Leaders) -> CurrentLeader {
        match outcome
            .error
            .or(outcome.acknowledge_error)
            .and_then(|it| WireError::from_code(it.code))
        {
            Some(error @ (WireError::NotLeaderOrFollower | WireError::FencedLeaderEpoch)) => {
                leaders.note(self, at, error).unwrap_or_default()
            }
            // Kafka sends zeros, which franz-go takes for a move to broker 0.
            _ => CurrentLeader::default(),
        }
    }
}

fn without_records(response: ShareFetchResponse) -> ShareAcknowledgeResponse {
    let ShareFetchResponse {
        throttle_ms,
        error,
        message,
        lock_ms,
        topics,
        endpoints,
    } = response;
    let part = |it: ShareFetchedPartition| ConfirmedPartition {
        index: it.index,
        error: it.acknowledge_error,
        message: it.acknowledge_message,
        leader: it.leader,
    };
    let topics = topics.into_iter().map(|it| ConfirmedTopic {
        id: it.id,
        partitions: it.partitions.into_iter().map(part).collect(),
    });
    ShareAcknowledgeResponse {
        throttle_ms,
        error,
        message,
        lock_ms,
        topics: topics.collect(),
        endpoints,
    }
}
