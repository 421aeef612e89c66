//! Consumer groups and transactions for the command line and the lag metrics. Only Kafka's protocol has them.

mod lag;
mod shares;
mod stored;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ringfence_protocol::connection::HostPort;
use ringfence_protocol::error::WireError;
use ringfence_protocol::group_error::GroupError;
use ringfence_protocol::kafka::groups::{
    CommitPartition, CommitTopic, CommittedGroup, ConsumerAssignment, ConsumerDescribeRequest,
    ConsumerDescribeResponse, ConsumerHeartbeatRequest, ConsumerHeartbeatResponse, DeleteGroupsRequest,
    DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse, ListGroupsRequest,
    ListGroupsResponse, ListedGroup, OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest,
    OffsetDeleteResponse, OffsetFetchGroup, OffsetFetchRequest, OffsetFetchResponse, TopicPartitions,
};
use ringfence_protocol::kafka::metadata::{
    FindCoordinatorRequest, FindCoordinatorResponse, MetadataRequest, MetadataResponse, TopicNamed,
};
use ringfence_protocol::kafka::offsets::{
    ListOffsetsRequest, ListOffsetsResponse, PartitionTime, TopicTimes,
};
use ringfence_protocol::kafka::wire::Field;
use ringfence_protocol::kafka::{Api, RequestHeader};
use ringfence_protocol::native::{Isolation, TIMESTAMP_EARLIEST, TIMESTAMP_LATEST};

use super::ClientError;
use super::transport::Transport;
pub use lag::{ClusterLags, total_lag};
pub use shares::{Deliveries, QueueState, SHARE};
pub use stored::StoredPartition;
pub use transactions::{Listing, ONGOING, only_open};

/// How long to retry while a coordinator moves or loads.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Items of one OffsetFetch or OffsetCommit, well within the broker's limits.
const CHUNK: usize = 100;

pub type TopicPartition = (String, i32);
pub type Positions = BTreeMap<TopicPartition, i64>;
type Result<T> = std::result::Result<T, GroupClientError>;

#[derive(Debug, thiserror::Error)]
pub enum GroupClientError {
    #[error(transparent)]
    Connection(#[from] ClientError),
    #[error("{message}")]
    Refused { code: i16, message: String },
}

impl GroupClientError {
    pub fn is(&self, error: GroupError) -> bool {
        matches!(self, GroupClientError::Refused { code, .. } if *code == error.code)
    }

    fn is_retriable(&self) -> bool {
        matches!(self, GroupClientError::Connection(error) if error.retriable())
            || matches!(self, GroupClientError::Refused { code, .. } if GroupError::from_code(*code).is_some_and(GroupError::is_transient))
    }
}

fn check(code: i16, message: Option<&str>) -> Result<()> {
    if code == 0 {
        return Ok(());
    }
    let known = GroupError::from_code(code).map(|error| error.message);
    let message = message
        .or(known)
        .or(WireError::from_code(code).map(WireError::message));
    Err(GroupClientError::Refused {
        code,
        message: message.map_or_else(|| format!("Kafka error {code}"), str::to_owned),
    })
}

fn check_each<T>(items: &[T], code: fn(&T) -> i16) -> Result<()> {
    items.iter().try_for_each(|it| check(code(it), None))
}

async fn retry<T>(attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    retry_for(RETRY_TIMEOUT, attempt).await
}

async fn retry_for<T>(timeout: Duration, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt().await {
            Err(error) if error.is_retriable() && Instant::now() < deadline => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            result => return result,
        }
    }
}

pub fn address(host: &str, port: i32) -> String {
    HostPort {
        host: host.to_owned(),
        port: port as u16,
    }
    .to_string()
}

/// A group and its lag by topic; `None` where a partition's end is unknown.
#[derive(Debug)]
pub struct GroupLag {
    pub group: ListedGroup,
    pub topics: BTreeMap<String, Option<i64>>,
    /// Of a share group.
    pub deliveries: BTreeMap<String, Deliveries>,
}

/// Where logs start and end, as far as their leaders have responded.
pub struct LogBounds {
    starts: Positions,
    ends: Positions,
}

impl LogBounds {
    fn start(&self, at: &TopicPartition) -> i64 {
        self.starts.get(at).copied().unwrap_or(0)
    }

    pub fn end(&self, at: &TopicPartition) -> Option<i64> {
        self.ends.get(at).copied()
    }

    /// The offsets from `position` on that have not been deleted.
    pub fn lag(&self, at: &TopicPartition, position: i64) -> Option<i64> {
        let start = *self.starts.get(at)?;
        Some(self.end(at)?.saturating_sub(position.max(start)).max(0))
    }

    /// The offsets of a topic that lie before these and have not been deleted. So a group costs only its own partitions.
    fn read(&self, topic: &str, committed: &Positions) -> i64 {
        let own = committed.range((topic.to_owned(), i32::MIN)..=(topic.to_owned(), i32::MAX));
        own.filter_map(|(at, position)| Some(self.lag(at, 0)? - self.lag(at, *position)?))
            .fold(0, i64::saturating_add)
    }

    /// A group's lag. Without a committed offset, no record is known to have been read.
    pub fn unread(&self, at: &TopicPartition, committed: &Positions) -> Option<i64> {
        self.lag(at, committed.get(at).copied().unwrap_or(0))
    }
}

#[derive(Debug)]
pub struct Description {
    pub protocol: &'static str,
    pub state: String,
    pub members: Vec<Member>,
}

#[derive(Debug)]
pub struct Member {
    pub id: String,
    pub client: String,
    pub host: String,
    pub partitions: Vec<TopicPartition>,
}

pub struct GroupClient {
    brokers: Vec<String>,
    transport: Transport,
    silent: BTreeSet<i32>,
}

impl GroupClient {
    /// `brokers` are native addresses.
    pub fn new(brokers: Vec<String>, transport: Transport) -> GroupClient {
        GroupClient {
            brokers,
            transport,
            silent: BTreeSet::new(),
        }
    }

    /// Listings and log bounds do not wait for these nodes.
    #[must_use]
    pub fn without(self, silent: BTreeSet<i32>) -> GroupClient {
        GroupClient { silent, ..self }
    }

    async fn call_any<T: Field>(&mut self, header: RequestHeader, body: &dyn Field) -> Result<T> {
        let address = self.brokers.first().ok_or(ClientError::NoBootstrap)?;
        let result = self.transport.call(address, header, body).await;
        Ok(result.inspect_err(|_| self.brokers.rotate_left(1))?)
    }

    async fn call_coordinator<T: Field>(
        &mut self,
        key: &str,
        (api, version): (Api, i16),
        body: &dyn Field,
        verdict: impl Fn(&T) -> Result<()>,
    ) -> Result<T> {
        let find = FindCoordinatorRequest {
            key: key.to_owned(),
            kind: matches!(api, Api::InitProducerId).into(),
            ..FindCoordinatorRequest::default()
        };
        retry(async || {
            let found: FindCoordinatorResponse = self.call_any(Api::FindCoordinator.header(3), &find).await?;
            check(found.error, found.message.as_deref())?;
            let response = self
                .transport
                .call(&address(&found.host, found.port), api.header(version), body)
                .await?;
            verdict(&response).map(|()| response)
        })
        .await
    }

    /// The offsets of all groups that this client's brokers coordinate.
    pub async fn all_committed(&mut self) -> Result<Vec<(ListedGroup, Positions)>> {
        let mut groups = Vec::new();
        for broker in self.brokers.clone() {
            groups.extend(retry(async || self.groups_of(&broker).await).await?);
        }
        Ok(groups)
    }

    async fn groups_of(&mut self, broker: &str) -> Result<Vec<(ListedGroup, Positions)>> {
        let listed: ListGroupsResponse = self
            .transport
            .call(broker, Api::ListGroups.header(5), &ListGroupsRequest::default())
            .await?;
        check(listed.error, None)?;
        let mut groups = Vec::new();
        for chunk in listed.groups.chunks(CHUNK) {
            let request = fetch_all(chunk.iter().map(|listed| &*listed.group));
            let response: OffsetFetchResponse = self
                .transport
                .call(broker, Api::OffsetFetch.header(8), &request)
                .await?;
            for (listed, committed) in chunk.iter().zip(&response.groups) {
                check(committed.error, None)?;
                groups.push((listed.clone(), positions(committed)));
            }
        }
        Ok(groups)
    }

    pub async fn log_bounds(&mut self, mut partitions: Vec<&TopicPartition>) -> Result<LogBounds> {
        let ends = self
            .offsets_at(partitions.iter().copied(), TIMESTAMP_LATEST)
            .await?;
        partitions.retain(|at| ends.contains_key(*at));
        let starts = if partitions.is_empty() {
            Positions::new()
        } else {
            self.offsets_at(partitions.iter().copied(), TIMESTAMP_EARLIEST)
                .await?
        };
        Ok(LogBounds { starts, ends })
    }

    /// The offset of each partition for a ListOffsets timestamp; those whose leader does not respond are left out.
    pub async fn offsets_at(
        &mut self,
        partitions: impl Iterator<Item = &TopicPartition>,
        timestamp: i64,
    ) -> Result<Positions> {
        self.list_offsets(partitions, timestamp, Isolation::Uncommitted)
            .await
    }

    /// Like [`Self::offsets_at`], for the last stable offsets.
    pub async fn stable_offsets(
        &mut self,
        partitions: impl Iterator<Item = &TopicPartition>,
    ) -> Result<Positions> {
        self.list_offsets(partitions, TIMESTAMP_LATEST, Isolation::Committed)
            .await
    }

    /// Creates no topic.
    async fn metadata(&mut self, names: impl IntoIterator<Item = &str>) -> Result<MetadataResponse> {
        let request = metadata_request(names);
        retry(async || self.call_any(Api::Metadata.header(9), &request).await).await
    }

    async fn list_offsets(
        &mut self,
        partitions: impl Iterator<Item = &TopicPartition>,
        timestamp: i64,
        isolation: Isolation,
    ) -> Result<Positions> {
        let metadata = self.metadata(partitions.map(|(topic, _)| topic.as_str())).await?;
        let mut found = Positions::new();
        for broker in &metadata.brokers {
            if self.silent.contains(&broker.node) {
                continue;
            }
            let topics = metadata.topics.iter().map(|topic| {
                let led = topic.partitions.iter().filter(|part| part.leader == broker.node);
                let partitions = led.map(|part| PartitionTime {
                    index: part.index,
                    current_epoch: -1,
                    timestamp,
                });
                TopicTimes {
                    name: topic.name.clone().unwrap_or_default(),
                    partitions: partitions.collect(),
                }
            });
            let request = ListOffsetsRequest {
                isolation: isolation as i8,
                topics: topics.collect(),
                ..ListOffsetsRequest::default()
            };
            let response = self
                .transport
                .call(
                    &address(&broker.host, broker.port),
                    Api::ListOffsets.header(6),
                    &request,
                )
                .await;
            for topic in response.map_or_else(|_| Vec::new(), |response: ListOffsetsResponse| response.topics)
            {
                let known = topic.partitions.iter().filter(|part| part.error == 0);
                found.extend(known.map(|part| ((topic.name.clone(), part.index), part.offset)));
            }
        }
        Ok(found)
    }

    pub async fn committed(&mut self, group: &str) -> Result<Positions> {
        let verdict = |response: &OffsetFetchResponse| check_each(&response.groups, |it| it.error);
        let response = self
            .call_coordinator(group, (Api::OffsetFetch, 8), &fetch_all([group]), verdict)
            .await?;
        Ok(response.groups.iter().flat_map(positions).collect())
    }

    /// Commits as a member with its epoch, or from outside an empty group.
    pub async fn commit(
        &mut self,
        group: &str,
        member: Option<(&str, i32)>,
        positions: &Positions,
    ) -> Result<()> {
        let topics = positions.iter().map(|((name, index), offset)| CommitTopic {
            name: name.clone(),
            partitions: vec![CommitPartition {
                index: *index,
                offset: *offset,
                ..CommitPartition::default()
            }],
            ..CommitTopic::default()
        });
        self.commit_topics(group, member, &Vec::from_iter(topics)).await
    }

    pub async fn commit_topics(
        &mut self,
        group: &str,
        member: Option<(&str, i32)>,
        topics: &[CommitTopic],
    ) -> Result<()> {
        let (member, generation) = member.unwrap_or(("", -1));
        let verdict = |response: &OffsetCommitResponse| {
            response
                .topics
                .iter()
                .flat_map(|topic| &topic.partitions)
                .try_for_each(|part| check(part.error, None))
        };
        for chunk in topics.chunks(CHUNK) {
            let request = OffsetCommitRequest {
                group: group.to_owned(),
                generation,
                member: member.to_owned(),
                topics: chunk.to_vec(),
                ..OffsetCommitRequest::default()
            };
            self.call_coordinator(group, (Api::OffsetCommit, 9), &request, verdict)
                .await?;
        }
        Ok(())
    }

    /// Sends version 0, in which the coordinator chooses the member id.
    pub async fn heartbeat(
        &mut self,
        request: &ConsumerHeartbeatRequest,
    ) -> Result<ConsumerHeartbeatResponse> {
        let verdict =
            |response: &ConsumerHeartbeatResponse| check(response.error, response.message.as_deref());
        self.call_coordinator(&request.group, (Api::ConsumerGroupHeartbeat, 0), request, verdict)
            .await
    }

    pub async fn delete(&mut self, group: &str) -> Result<()> {
        let request = DeleteGroupsRequest {
            groups: vec![group.to_owned()],
        };
        let verdict = |response: &DeleteGroupsResponse| check_each(&response.groups, |it| it.error);
        self.call_coordinator(group, (Api::DeleteGroups, 2), &request, verdict)
            .await
            .map(drop)
    }

    pub async fn delete_offsets(&mut self, group: &str, topic: &str, partitions: Vec<i32>) -> Result<()> {
        let request = OffsetDeleteRequest {
            group: group.to_owned(),
            topics: vec![TopicPartitions {
                name: topic.to_owned(),
                partitions,
                ..TopicPartitions::default()
            }],
        };
        let verdict = |response: &OffsetDeleteResponse| {
            check(response.error, None)?;
            response
                .topics
                .iter()
                .flat_map(|it| &it.partitions)
                .try_for_each(|it| check(it.error, None))
        };
        self.call_coordinator(group, (Api::OffsetDelete, 0), &request, verdict)
            .await
            .map(drop)
    }

    /// The members are sorted by id.
    pub async fn describe(&mut self, group: &str) -> Result<Description> {
        let mut described = self.describe_any_type(group).await?;
        described.members.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(described)
    }

    async fn describe_any_type(&mut self, group: &str) -> Result<Description> {
        let request = DescribeGroupsRequest {
            groups: vec![group.to_owned()],
            operations: false,
        };
        let verdict = |response: &DescribeGroupsResponse| check_each(&response.groups, |it| it.error);
        let described = match self
            .call_coordinator(group, (Api::DescribeGroups, 6), &request, verdict)
            .await
        {
            Err(error) if error.is(GroupError::GROUP_NOT_FOUND) => {
                return match self.describe_consumer_group(group).await {
                    Err(error)
                        if error.is(GroupError::GROUP_NOT_FOUND) && self.is_share_group(group).await? =>
                    {
                        self.describe_share_group(group).await
                    }
                    result => result,
                };
            }
            result => result?.groups.pop().unwrap_or_default(),
        };
        let members = described.members.into_iter().map(|member| {
            let assignment = member
                .assignment
                .decode::<ConsumerAssignment>()
                .ok()
                .filter(|_| described.protocol_type == "consumer");
            let topics = assignment.unwrap_or_default().topics.into_iter();
            Member {
                id: member.member,
                client: member.client_id,
                host: member.client_host,
                partitions: flatten(topics.map(|topic| (topic.name, topic.partitions))),
            }
        });
        Ok(Description {
            protocol: "classic",
            members: members.collect(),
            state: described.state,
        })
    }

    async fn describe_consumer_group(&mut self, group: &str) -> Result<Description> {
        let request = ConsumerDescribeRequest {
            groups: vec![group.to_owned()],
            operations: false,
        };
        let verdict = |response: &ConsumerDescribeResponse| check_each(&response.groups, |it| it.error);
        let mut response = self
            .call_coordinator(group, (Api::ConsumerGroupDescribe, 1), &request, verdict)
            .await?;
        let described = response.groups.pop().unwrap_or_default();
        let members = described.members.into_iter().map(|member| {
            let topics = member.assignment.topics.into_iter();
            Member {
                id: member.member,
                client: member.client_id,
                host: member.client_host,
                partitions: flatten(topics.map(|topic| (topic.name, topic.partitions))),
            }
        });
        Ok(Description {
            protocol: "consumer",
            members: members.collect(),
            state: described.state,
        })
    }
}

fn flatten(topics: impl Iterator<Item = (String, Vec<i32>)>) -> Vec<TopicPartition> {
    topics
        .flat_map(|(name, partitions)| std::iter::repeat(name).zip(partitions))
        .collect()
}

fn metadata_request<'a>(names: impl IntoIterator<Item = &'a str>) -> MetadataRequest {
    let topics = BTreeSet::from_iter(names).into_iter().map(|name| TopicNamed {
        name: Some(name.to_owned()),
        ..TopicNamed::default()
    });
    MetadataRequest {
        topics: Some(topics.collect()),
        create_missing: false,
        ..MetadataRequest::default()
    }
}

fn fetch_all<'a>(groups: impl IntoIterator<Item = &'a str>) -> OffsetFetchRequest {
    let groups = groups.into_iter().map(|group| OffsetFetchGroup {
        group: group.to_owned(),
        ..OffsetFetchGroup::default()
    });
    OffsetFetchRequest {
        groups: groups.collect(),
        ..OffsetFetchRequest::default()
    }
}

fn positions(group: &CommittedGroup) -> Positions {
    let all = group.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|part| ((topic.name.clone(), part.index), part.offset))
    });
    all.filter(|(_, offset)| *offset >= 0).collect()
}
