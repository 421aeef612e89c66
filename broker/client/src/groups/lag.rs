//! The lag of all groups.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::groups::{
    ConsumerAssignment, ConsumerDescribeRequest, ConsumerDescribeResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, ListedGroup,
};

use super::{CHUNK, GroupClient, GroupLag, Positions, Result, SHARE, TopicPartition, flatten, retry};

struct Reader {
    group: ListedGroup,
    committed: Positions,
    assigned: Vec<TopicPartition>,
}

/// Unknown if a part is, or if there is none.
pub fn total_lag(parts: impl IntoIterator<Item = Option<i64>>) -> Option<i64> {
    parts
        .into_iter()
        .reduce(|total, part| Some(total?.saturating_add(part?)))?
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

    async fn readers_of(&mut self, broker: &str) -> Result<Vec<Reader>> {
        let groups = self.groups_of(broker).await?;
        let active = |kind: &str| -> Vec<String> {
            let listed = groups.iter().map(|(listed, _)| listed);
            listed
                .filter(|it| it.group_type == kind && it.state != "Empty")
                .map(|it| it.group.clone())
                .collect()
        };
        let mut assigned = self.classic_assignments(broker, &active("classic")).await?;
        assigned.extend(self.consumer_assignments(broker, &active("consumer")).await?);
        let readers = groups.into_iter().map(|(group, committed)| Reader {
            assigned: assigned.remove(&group.group).unwrap_or_default(),
            group,
            committed,
        });
        Ok(readers.collect())
    }

    async fn classic_assignments(
        &mut self,
        broker: &str,
        groups: &[String],
    ) -> Result<BTreeMap<String, Vec<TopicPartition>>> {
        let mut assigned = BTreeMap::new();
        for chunk in groups.chunks(CHUNK) {
            let request = DescribeGroupsRequest {
                groups: chunk.to_vec(),
                operations: false,
            };
            let response: DescribeGroupsResponse = self
                .transport
                .call(broker, Api::DescribeGroups.header(6), &request)
                .await?;
            for group in response
                .groups
                .into_iter()
                .filter(|it| it.protocol_type == "consumer")
            {
                let topics = group
                    .members
                    .into_iter()
                    .filter_map(|member| member.assignment.decode::<ConsumerAssignment>().ok())
                    .flat_map(|assignment| assignment.topics);
                assigned.insert(
                    group.group,
                    flatten(topics.map(|topic| (topic.name, topic.partitions))),
                );
            }
        }
        Ok(assigned)
    }

    async fn consumer_assignments(
        &mut self,
        broker: &str,
        groups: &[String],
    ) -> Result<BTreeMap<String, Vec<TopicPartition>>> {
        let mut assigned = BTreeMap::new();
        for chunk in groups.chunks(CHUNK) {
            let request = ConsumerDescribeRequest {
                groups: chunk.to_vec(),
                operations: false,
            };
            let response: ConsumerDescribeResponse = self
                .transport
                .call(broker, Api::ConsumerGroupDescribe.header(1), &request)
                .await?;
            for group in response.groups {
                let topics = group
                    .members
                    .into_iter()
                    .flat_map(|member| member.assignment.topics);
                assigned.insert(
                    group.group,
                    flatten(topics.map(|topic| (topic.name, topic.partitions))),
                );
            }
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
        let mut lags = Vec::new();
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
                let whole = all.range((name.clone(), 0)..=(name.clone(), i32::MAX));
                (
                    name.clone(),
                    total_lag(whole.map(|at| logs.unread(at, &committed))),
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
    use super::*;

    #[test]
    fn a_total_is_unknown_without_all_its_parts() {
        assert_eq!(total_lag([Some(1), Some(2)]), Some(3));
        assert_eq!(total_lag([Some(1), None, Some(2)]), None);
        assert_eq!(total_lag([]), None);
    }
}
