//! Share groups.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::groups::{
    ConsumerDescribeRequest, ListGroupsRequest, ListGroupsResponse, ListedGroup,
};
use ringfence_protocol::kafka::share::{
    AlterShareOffsetsRequest, AlterShareOffsetsResponse, DeleteShareOffsetsRequest,
    DeleteShareOffsetsResponse, DeliveryCounts, DescribeShareOffsetsRequest, DescribeShareOffsetsResponse,
    PartitionStart, ShareDescribeResponse, ShareOffsetsQuery, ShareTopicName, TopicStarts,
};
use ringfence_protocol::kafka::topics::{ConfigResource, DescribeConfigsRequest, DescribeConfigsResponse};
use ringfence_protocol::origin::Origin;

use super::{
    Description, GroupClient, GroupLag, Member, Positions, Result, TopicPartition, check, check_each,
    flatten, retry,
};

const GROUP_RESOURCE: i8 = 32;
/// The type of such a group.
pub const SHARE: &str = "share";

/// Counts of records, which the leaders report within a second; `None` where the coordinator sent none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub struct Deliveries {
    pub in_flight: Option<i64>,
    pub redelivered: Option<i64>,
    pub reached_delivery_limit: Option<i64>,
}

impl Deliveries {
    const ZERO: Deliveries = Deliveries {
        in_flight: Some(0),
        redelivered: Some(0),
        reached_delivery_limit: Some(0),
    };

    fn of(counts: Option<DeliveryCounts>) -> Deliveries {
        Deliveries {
            in_flight: counts.map(|it| it.in_flight),
            redelivered: counts.map(|it| it.redelivered),
            reached_delivery_limit: counts.map(|it| it.exhausted),
        }
    }

    fn plus(self, other: Deliveries) -> Deliveries {
        let sum = |own: Option<i64>, more: Option<i64>| Some(own? + more?);
        Deliveries {
            in_flight: sum(self.in_flight, other.in_flight),
            redelivered: sum(self.redelivered, other.redelivered),
            reached_delivery_limit: sum(self.reached_delivery_limit, other.reached_delivery_limit),
        }
    }
}

/// A share group in one partition.
#[derive(Debug, serde::Serialize)]
pub struct QueueState {
    pub topic: String,
    pub partition: i32,
    /// That of its first unfinished record; `None` before the first fetch.
    pub offset: Option<i64>,
    pub lag: Option<i64>,
    #[serde(flatten)]
    pub deliveries: Deliveries,
}

impl QueueState {
    pub fn at(&self) -> TopicPartition {
        (self.topic.clone(), self.partition)
    }
}

impl GroupClient {
    pub async fn is_share_group(&mut self, group: &str) -> Result<bool> {
        let request = ListGroupsRequest {
            types: vec![SHARE.to_owned()],
            ..ListGroupsRequest::default()
        };
        let verdict = |response: &ListGroupsResponse| check(response.error, None);
        let listed = self
            .call_coordinator(group, (Api::ListGroups, 5), &request, verdict)
            .await?;
        Ok(listed.groups.iter().any(|it| it.group == group))
    }

    /// Whether a `share.*` setting is set for the group. False if the caller may not see its settings.
    pub async fn has_share_settings(&mut self, group: &str) -> Result<bool> {
        let request = DescribeConfigsRequest {
            resources: vec![ConfigResource {
                kind: GROUP_RESOURCE,
                name: group.to_owned(),
                keys: None,
            }],
            ..DescribeConfigsRequest::default()
        };
        let response: DescribeConfigsResponse =
            retry(async || self.call_any(Api::DescribeConfigs.header(4), &request).await).await?;
        let mut settings = response.resources.iter().flat_map(|it| &it.settings);
        Ok(settings.any(|it| it.name.starts_with("share.") && it.source == Origin::Group as i8))
    }

    pub(super) async fn describe_share_group(&mut self, group: &str) -> Result<Description> {
        let request = ConsumerDescribeRequest {
            groups: vec![group.to_owned()],
            operations: false,
        };
        let verdict = |response: &ShareDescribeResponse| check_each(&response.groups, |it| it.error);
        let mut response = self
            .call_coordinator(group, (Api::ShareGroupDescribe, 1), &request, verdict)
            .await?;
        let described = response.groups.pop().unwrap_or_default();
        let members = described.members.into_iter().map(|it| Member {
            id: it.member,
            client: it.client_id,
            host: it.client_host,
            partitions: flatten(
                it.assignment
                    .topics
                    .into_iter()
                    .map(|topic| (topic.name, topic.partitions)),
            ),
        });
        Ok(Description {
            protocol: SHARE,
            state: described.state,
            members: members.collect(),
        })
    }

    /// By topic and partition.
    pub async fn queues(&mut self, group: &str) -> Result<Vec<QueueState>> {
        let request = DescribeShareOffsetsRequest {
            groups: vec![ShareOffsetsQuery {
                group: group.to_owned(),
                topics: None,
            }],
        };
        let verdict = |response: &DescribeShareOffsetsResponse| check_each(&response.groups, |it| it.error);
        let response = self
            .call_coordinator(group, (Api::DescribeShareGroupOffsets, 1), &request, verdict)
            .await?;
        let mut queues = Vec::new();
        for topic in response.groups.iter().flat_map(|it| &it.topics) {
            queues.extend(topic.partitions.iter().map(|part| QueueState {
                topic: topic.name.clone(),
                partition: part.index,
                offset: (part.start >= 0).then_some(part.start),
                lag: (part.lag >= 0).then_some(part.lag),
                deliveries: Deliveries::of(part.counts),
            }));
        }
        self.discount_deleted(&mut queues).await?;
        let added = self
            .added_queues(queues.iter().map(QueueState::at).collect())
            .await?;
        queues.extend(added);
        queues.sort_by_cached_key(QueueState::at);
        Ok(queues)
    }

    /// The stored start follows deletions only while the group fetches.
    async fn discount_deleted(&mut self, queues: &mut [QueueState]) -> Result<()> {
        let behind: Vec<_> = queues
            .iter()
            .filter(|it| it.lag > Some(0))
            .map(QueueState::at)
            .collect();
        if behind.is_empty() {
            return Ok(());
        }
        let logs = self.log_bounds(behind.iter().collect()).await?;
        for queue in queues {
            if let Some(retained) = logs.lag(&queue.at(), 0) {
                queue.lag = queue.lag.map(|lag| lag.min(retained));
            }
        }
        Ok(())
    }

    /// The partitions that were added while no member subscribed. They have no state yet, but all their records wait.
    async fn added_queues(&mut self, known: BTreeSet<TopicPartition>) -> Result<Vec<QueueState>> {
        let metadata = self
            .metadata(known.iter().map(|(topic, _)| topic.as_str()))
            .await?;
        let mut added = flatten(metadata.topics.into_iter().map(|topic| {
            (
                topic.name.unwrap_or_default(),
                topic.partitions.iter().map(|it| it.index).collect(),
            )
        }));
        added.retain(|at| !known.contains(at));
        if added.is_empty() {
            return Ok(Vec::new());
        }
        let logs = self.log_bounds(added.iter().collect()).await?;
        let queues = added.into_iter().map(|at| {
            let start = logs.start(&at);
            QueueState {
                offset: Some(start),
                lag: logs.lag(&at, start),
                topic: at.0,
                partition: at.1,
                deliveries: Deliveries::ZERO,
            }
        });
        Ok(queues.collect())
    }

    pub(super) async fn share_lag(&mut self, group: ListedGroup) -> Result<GroupLag> {
        let (mut topics, mut deliveries) = (BTreeMap::new(), BTreeMap::<_, Deliveries>::new());
        for queue in self.queues(&group.group).await? {
            let lag = topics.entry(queue.topic.clone()).or_insert(Some(0));
            *lag = lag.zip(queue.lag).map(|(total, own)| total + own);
            let total = deliveries.entry(queue.topic).or_insert(Deliveries::ZERO);
            *total = total.plus(queue.deliveries);
        }
        Ok(GroupLag {
            group,
            topics,
            deliveries,
        })
    }

    pub async fn delete_share_offsets(&mut self, group: &str, topic: &str) -> Result<()> {
        let request = DeleteShareOffsetsRequest {
            group: group.to_owned(),
            topics: vec![ShareTopicName {
                name: topic.to_owned(),
            }],
        };
        let verdict = |response: &DeleteShareOffsetsResponse| {
            check(response.error, response.message.as_deref())?;
            response
                .topics
                .iter()
                .try_for_each(|it| check(it.error, it.message.as_deref()))
        };
        self.call_coordinator(group, (Api::DeleteShareGroupOffsets, 0), &request, verdict)
            .await
            .map(drop)
    }

    pub async fn reset_share_group(&mut self, group: &str, starts: &Positions) -> Result<()> {
        let topics = starts.iter().map(|((name, index), start)| TopicStarts {
            name: name.clone(),
            partitions: vec![PartitionStart {
                index: *index,
                start: *start,
            }],
        });
        let request = AlterShareOffsetsRequest {
            group: group.to_owned(),
            topics: topics.collect(),
        };
        let verdict = |response: &AlterShareOffsetsResponse| {
            check(response.error, response.message.as_deref())?;
            response
                .topics
                .iter()
                .flat_map(|it| &it.partitions)
                .try_for_each(|it| check(it.error, None))
        };
        self.call_coordinator(group, (Api::AlterShareGroupOffsets, 0), &request, verdict)
            .await
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_counts_make_their_sum_unknown() {
        let known = Deliveries::of(Some(DeliveryCounts {
            finished: 9,
            in_flight: 1,
            redelivered: 2,
            exhausted: 3,
        }));
        let unknown = Deliveries::of(None);
        assert_eq!(unknown.in_flight, None);
        assert_eq!(Deliveries::ZERO.plus(known), known);
        assert_eq!(known.plus(known).reached_delivery_limit, Some(6));
        assert_eq!(known.plus(unknown).plus(known), unknown);
    }
}
