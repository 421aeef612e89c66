//! The lag of all groups, and whether the list of them is complete.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::groups::{
    ConsumerAssignment, ConsumerDescribeRequest, ConsumerDescribeResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, ListedGroup,
};
use ringfence_protocol::kafka::metadata::{MetadataPartition, MetadataResponse};
use ringfence_protocol::kafka::wire::Field;
use ringfence_protocol::topic_name::OFFSETS_TOPIC;

use super::{
    CHUNK, GroupClient, GroupLag, Positions, RETRY_PAUSE, Result, SHARE, TopicPartition, address, flatten,
    metadata_request, retry,
};

/// Outlasts an election. A partition that stays without a leader for longer needs an operator.
const ELECTION: Duration = Duration::from_secs(5);

/// The groups of the available coordinators, by name.
#[derive(Debug)]
pub struct ClusterLags {
    pub groups: Vec<GroupLag>,
    /// Why others may be missing.
    pub errors: Vec<String>,
}

struct Reader {
    group: ListedGroup,
    committed: Positions,
    assigned: Vec<TopicPartition>,
}

#[derive(Default)]
struct Survey {
    readers: Vec<Reader>,
    errors: Vec<String>,
    /// A broker has failed in a way that passes, as while it loads its groups.
    is_transient: bool,
}

/// By group.
type Assignments = BTreeMap<String, Vec<TopicPartition>>;

/// How the groups of one type are asked for their assignments.
struct Describe<R, T> {
    api: Api,
    version: i16,
    request: fn(Vec<String>) -> R,
    read: fn(T) -> Assignments,
}

const CLASSIC: Describe<DescribeGroupsRequest, DescribeGroupsResponse> = Describe {
    api: Api::DescribeGroups,
    version: 6,
    request: |groups| DescribeGroupsRequest {
        groups,
        operations: false,
    },
    read: classic_assignments,
};

const CONSUMER: Describe<ConsumerDescribeRequest, ConsumerDescribeResponse> = Describe {
    api: Api::ConsumerGroupDescribe,
    version: 1,
    request: |groups| ConsumerDescribeRequest {
        groups,
        operations: false,
    },
    read: consumer_assignments,
};

fn classic_assignments(response: DescribeGroupsResponse) -> Assignments {
    let consumers = response
        .groups
        .into_iter()
        .filter(|it| it.protocol_type == "consumer");
    Assignments::from_iter(consumers.map(|group| {
        let topics = group
            .members
            .into_iter()
            .filter_map(|member| member.assignment.decode::<ConsumerAssignment>().ok())
            .flat_map(|assignment| assignment.topics);
        (group.group, flatten(topics.map(|it| (it.name, it.partitions))))
    }))
}

fn consumer_assignments(response: ConsumerDescribeResponse) -> Assignments {
    Assignments::from_iter(response.groups.into_iter().map(|group| {
        let topics = group.members.into_iter().flat_map(|it| it.assignment.topics);
        (group.group, flatten(topics.map(|it| (it.name, it.partitions))))
    }))
}

/// Unknown if a part is, or if there is none.
pub fn total_lag(parts: impl IntoIterator<Item = Option<i64>>) -> Option<i64> {
    parts
        .into_iter()
        .reduce(|total, part| Some(total?.saturating_add(part?)))?
}

fn partitions(metadata: &MetadataResponse) -> impl Iterator<Item = &MetadataPartition> {
    metadata.topics.iter().flat_map(|topic| &topic.partitions)
}

/// The partitions that a broker has served throughout, by its own metadata at two times.
fn led_throughout(node: i32, before: &MetadataResponse, after: &MetadataResponse) -> Vec<i32> {
    let [before, after] = [before, after].map(|metadata| {
        partitions(metadata)
            .filter(|it| it.leader == node && !it.offline.contains(&node))
            .map(|it| (it.index, it.leader_epoch))
            .collect::<BTreeSet<_>>()
    });
    before.intersection(&after).map(|(index, _)| *index).collect()
}

impl GroupClient {
    /// The groups that this client's brokers coordinate, by name.
    pub async fn lags(&mut self) -> Result<Vec<GroupLag>> {
        let mut readers = Vec::new();
        for broker in self.brokers.clone() {
            readers.extend(retry(async || self.readers_of(&broker).await).await?);
        }
        self.measure(readers).await
    }

    /// The groups of the whole cluster. Waits up to `patience` for coordinators that move or load.
    pub async fn cluster_lags(&mut self, patience: Duration) -> Result<ClusterLags> {
        let begin = Instant::now();
        loop {
            let survey = self.survey().await?;
            let limit = if survey.is_transient { patience } else { patience.min(ELECTION) };
            if survey.errors.is_empty() || begin.elapsed() >= limit {
                return Ok(ClusterLags {
                    groups: self.measure(survey.readers).await?,
                    errors: survey.errors,
                });
            }
            tokio::time::sleep(4 * RETRY_PAUSE).await;
        }
    }

    /// Adds the other partitions of the same topics.
    pub async fn whole_topics(
        &mut self,
        mut known: BTreeSet<TopicPartition>,
    ) -> Result<BTreeSet<TopicPartition>> {
        let metadata = self
            .metadata(known.iter().map(|(topic, _)| topic.as_str()))
            .await?;
        for topic in metadata.topics {
            let name = topic.name.unwrap_or_default();
            known.extend(topic.partitions.iter().map(|it| (name.clone(), it.index)));
        }
        Ok(known)
    }

    /// A broker lists only the groups in the partitions that it leads, so each partition must be accounted for.
    async fn survey(&mut self) -> Result<Survey> {
        let metadata = self.metadata([OFFSETS_TOPIC]).await?;
        let mut missing: BTreeSet<i32> = partitions(&metadata).map(|it| it.index).collect();
        let (count, mut survey) = (missing.len(), Survey::default());
        for broker in &metadata.brokers {
            let node = broker.node;
            if self.silent.contains(&node) {
                survey.errors.push(format!("broker {node} does not respond"));
                continue;
            }
            match self
                .coordinated_by(node, &address(&broker.host, broker.port))
                .await
            {
                Ok((readers, led)) => {
                    survey.readers.extend(readers);
                    missing.retain(|index| !led.contains(index));
                }
                Err(error) => {
                    survey.is_transient |= error.is_retriable();
                    survey.errors.push(format!("broker {node}: {error}"));
                }
            }
        }
        if !missing.is_empty() {
            survey.errors.push(format!(
                "no coordinator has listed the groups in {} of {count} partitions of {OFFSETS_TOPIC}; see `ringfence cluster`",
                missing.len()
            ));
        } else if count > 0 {
            // The brokers that failed coordinate nothing. A user who may not describe the topic cannot know that.
            survey.errors.clear();
        }
        Ok(survey)
    }

    /// A broker's groups, and the partitions of the offsets topic of which they are all.
    async fn coordinated_by(&mut self, node: i32, broker: &str) -> Result<(Vec<Reader>, Vec<i32>)> {
        let request = metadata_request([OFFSETS_TOPIC]);
        let before: MetadataResponse = self
            .transport
            .call(broker, Api::Metadata.header(9), &request)
            .await?;
        let readers = self.readers_of(broker).await?;
        let after: MetadataResponse = self
            .transport
            .call(broker, Api::Metadata.header(9), &request)
            .await?;
        Ok((readers, led_throughout(node, &before, &after)))
    }

    async fn readers_of(&mut self, broker: &str) -> Result<Vec<Reader>> {
        let groups = self.groups_of(broker).await?;
        let active = |kind: &str| -> Vec<String> {
            let listed = groups.iter().map(|(listed, _)| listed);
            listed
                .filter(|it| it.group_type == kind && it.state != "Empty")
                .map(|it| it.group.clone())
                .collect()
        };
        let mut assigned = self.assignments(broker, &active("classic"), CLASSIC).await?;
        assigned.extend(self.assignments(broker, &active("consumer"), CONSUMER).await?);
        let readers = groups.into_iter().map(|(group, committed)| Reader {
            assigned: assigned.remove(&group.group).unwrap_or_default(),
            group,
            committed,
        });
        Ok(readers.collect())
    }

    /// Describes groups of one type, a chunk at a time.
    async fn assignments<R: Field, T: Field>(
        &mut self,
        broker: &str,
        groups: &[String],
        how: Describe<R, T>,
    ) -> Result<Assignments> {
        let mut assigned = Assignments::new();
        for chunk in groups.chunks(CHUNK) {
            let (header, request) = (how.api.header(how.version), (how.request)(chunk.to_vec()));
            let response: T = self.transport.call(broker, header, &request).await?;
            assigned.extend((how.read)(response));
        }
        Ok(assigned)
    }

    async fn measure(&mut self, mut readers: Vec<Reader>) -> Result<Vec<GroupLag>> {
        readers.sort_by(|a, b| a.group.group.cmp(&b.group.group));
        // Both coordinators may list a group that moves.
        readers.dedup_by(|a, b| a.group.group == b.group.group);
        let known: BTreeSet<&TopicPartition> = readers
            .iter()
            .flat_map(|it| it.committed.keys().chain(&it.assigned))
            .collect();
        let all = self.whole_topics(known.into_iter().cloned().collect()).await?;
        let logs = self.log_bounds(all.iter().collect()).await?;
        let (mut lags, mut retained) = (Vec::new(), BTreeMap::new());
        for at in &all {
            let sum = retained.entry(&at.0).or_insert(Some(0));
            *sum = total_lag([*sum, logs.lag(at, 0)]);
        }
        for Reader {
            group,
            committed,
            assigned,
        } in readers
        {
            if group.group_type == SHARE {
                lags.push(self.share_lag(group).await?);
                continue;
            }
            let names: BTreeSet<&String> = committed.keys().chain(&assigned).map(|at| &at.0).collect();
            let topics = names.into_iter().map(|name| {
                (
                    name.clone(),
                    retained[name].map(|it| it - logs.read(name, &committed)),
                )
            });
            lags.push(GroupLag {
                group,
                topics: topics.collect(),
                deliveries: BTreeMap::new(),
            });
        }
        Ok(lags)
    }
}

#[cfg(test)]
mod tests {
    use ringfence_protocol::kafka::metadata::MetadataTopic;

    use super::*;

    /// The leader and epoch of each partition.
    fn metadata(leaders: &[(i32, i32)]) -> MetadataResponse {
        let partitions = (0..)
            .zip(leaders)
            .map(|(index, &(leader, leader_epoch))| MetadataPartition {
                index,
                leader,
                leader_epoch,
                ..MetadataPartition::default()
            });
        MetadataResponse {
            topics: vec![MetadataTopic {
                partitions: partitions.collect(),
                ..MetadataTopic::default()
            }],
            ..MetadataResponse::default()
        }
    }

    #[test]
    fn a_listing_covers_no_partition_that_has_moved_or_failed_meanwhile() {
        let before = metadata(&[(1, 0), (1, 0), (2, 0), (1, 0), (-1, 0), (1, 0)]);
        let mut after = metadata(&[(1, 0), (2, 1), (1, 1), (1, 2), (-1, 0), (1, 0)]);
        after.topics[0].partitions[5].offline = vec![1];
        assert_eq!(led_throughout(1, &before, &after), [0]);
    }

    #[test]
    fn a_total_is_unknown_without_all_its_parts() {
        assert_eq!(total_lag([Some(1), Some(2)]), Some(3));
        assert_eq!(total_lag([Some(1), None, Some(2)]), None);
        assert_eq!(total_lag([]), None);
    }
}
