//! What the coordinator takes and returns. Each request concerns one group, or lists one partition's.

use std::sync::Arc;

use ringfence_engine::formats::batch::marker::Marker;
use ringfence_protocol::kafka::groups::{
    CommittedTopic, ConsumerHeartbeatRequest, ConsumerHeartbeatResponse, DescribedConsumerGroup,
    DescribedGroup, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeavingMember, LeftMember,
    ListedGroup, OffsetCommitRequest, OffsetFetchGroup, SyncGroupRequest, SyncGroupResponse, TopicPartitions,
};
use ringfence_protocol::kafka::share::{DescribedShareGroup, ShareHeartbeatRequest, TopicShareOffsets};
use ringfence_protocol::native::share::{ShareState, StateRequest};
use ringfence_protocol::native::transaction::Stamp;

use crate::coordinator::Producer;
use crate::limits::budget::Loan;
use crate::transaction::TransactionRef;
use crate::{GroupError, PartitionId, TopicId};

/// Offsets that take effect when their transaction commits.
#[derive(Debug)]
pub(crate) struct TransactionalCommit {
    pub(crate) transaction: Arc<TransactionRef>,
    pub(crate) producer: Producer,
    pub(crate) commit: OffsetCommitRequest,
}

#[derive(Debug, Default)]
pub(crate) struct Client {
    pub(crate) id: String,
    pub(crate) host: String,
    /// The API version of its request.
    pub(crate) version: i16,
    /// Changes with the ACLs that its request was checked against.
    pub(crate) rights_version: u64,
}

#[derive(Debug)]
pub struct GroupCall {
    /// The group's partition of the offsets topic.
    pub(crate) partition: PartitionId,
    pub(crate) group: String,
    pub(crate) client: Arc<Client>,
    pub(crate) request: GroupRequest,
}

#[derive(Debug)]
pub(crate) enum GroupRequest {
    Join(JoinGroupRequest),
    Sync(SyncGroupRequest),
    Heartbeat(HeartbeatRequest),
    Leave(Vec<LeavingMember>),
    ConsumerHeartbeat(Box<ConsumerHeartbeatRequest>),
    /// Its partitions exist, and its topics have both name and id.
    Commit(OffsetCommitRequest),
    /// Like `Commit`. The producer must have been admitted.
    CommitInTransaction(TransactionalCommit),
    /// Concerns all groups of the partition.
    EndTransaction(Marker),
    FetchOffsets(OffsetFetchGroup),
    /// Like `FetchOffsets`, but an offset that an open transaction may replace is an error.
    FetchStableOffsets(OffsetFetchGroup),
    DeleteOffsets(Vec<TopicPartitions>),
    Describe,
    DescribeConsumer,
    Delete,
    List,
    Share(ShareGroupRequest),
}

impl GroupRequest {
    /// Roughly the memory of the parts that can be large.
    pub(crate) fn weight(&self) -> usize {
        const ITEM_BYTES: usize = 128;
        match self {
            GroupRequest::Join(join) => join
                .protocols
                .iter()
                .map(|it| ITEM_BYTES + it.metadata.0.len())
                .sum(),
            GroupRequest::Sync(sync) => sync
                .assignments
                .iter()
                .map(|it| ITEM_BYTES + it.assignment.0.len())
                .sum(),
            GroupRequest::Commit(commit)
            | GroupRequest::CommitInTransaction(TransactionalCommit { commit, .. }) => {
                let partitions = commit.topics.iter().flat_map(|topic| &topic.partitions);
                partitions
                    .map(|it| ITEM_BYTES + it.metadata.as_ref().map_or(0, String::len))
                    .sum()
            }
            GroupRequest::FetchOffsets(fetch) | GroupRequest::FetchStableOffsets(fetch) => fetch
                .topics
                .iter()
                .flatten()
                .map(|it| ITEM_BYTES * it.partitions.len())
                .sum(),
            _ => 0,
        }
    }
}

#[derive(Debug)]
pub(crate) enum ShareGroupRequest {
    Heartbeat(ShareHeartbeatRequest),
    Describe,
    /// A partition's leader loads or stores.
    State(Box<StateRequest>),
    DescribeOffsets(Option<Vec<TopicPartitions>>),
    AlterOffsets(Vec<(PartitionId, i64)>),
    DeleteOffsets(Vec<TopicId>),
}

#[derive(Debug)]
pub enum GroupResponse {
    Done,
    Join(JoinGroupResponse),
    Sync(SyncGroupResponse),
    Left(Vec<LeftMember>),
    ConsumerHeartbeat {
        response: ConsumerHeartbeatResponse,
        has_regex: bool,
    },
    Offsets(Vec<CommittedTopic>),
    /// For each topic of the request: whether its offsets stay because the group subscribes to it.
    Subscribed(Vec<bool>),
    Described(DescribedGroup),
    DescribedConsumer(DescribedConsumerGroup),
    Listed(Vec<ListedGroup>),
    DescribedShare(DescribedShareGroup),
    ShareState(ShareState),
    /// A response to a leader, with the partitions that need a start offset and their tokens. The shard unwraps it.
    WithUnstarted {
        response: Box<GroupResponse>,
        group: Arc<str>,
        partitions: Vec<(PartitionId, Stamp)>,
    },
    /// The coordinator leaves their lag open.
    ShareOffsets(Vec<TopicShareOffsets>),
    /// For each topic of the request: whether the group had offsets in it.
    DeletedShareOffsets(Vec<bool>),
    /// Any of the above, while its memory is counted. [`Self::into_plain`] unwraps it.
    Large {
        response: Box<GroupResponse>,
        _loan: Loan,
    },
}

pub(crate) type GroupResult = Result<GroupResponse, GroupError>;
