//! DescribeTopicPartitions.

use std::collections::BTreeSet;
use std::ops::Range;

use ringfence_protocol::acl::{AclOperation, ResourceType};
use ringfence_protocol::kafka::topic_partitions::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, DescribedPartition,
    DescribedTopic,
};
use ringfence_protocol::kafka::wire::Nullable;

use super::handler::Handler;
use super::topics::check_name;
use crate::frontend::native_access::DENIED;
use crate::metadata::topic::Topic;
use crate::{PartitionId, WireError};

/// The partitions of one page; Kafka's default.
const MAX_PARTITIONS: i32 = 2_000;

fn failed(name: &str, error: WireError) -> DescribedTopic {
    DescribedTopic {
        error: error.code(),
        name: Some(name.to_owned()),
        ..DescribedTopic::default()
    }
}

impl Handler<'_> {
    pub(super) fn describe_topic_partitions(
        &self,
        right: AclOperation,
        request: &DescribeTopicPartitionsRequest,
    ) -> DescribeTopicPartitionsResponse {
        let mut response = DescribeTopicPartitionsResponse::default();
        let mut names: BTreeSet<&str> = request.topics.iter().map(|topic| &*topic.name).collect();
        let is_valid =
            |cursor: &Cursor| cursor.partition >= 0 && (names.is_empty() || names.contains(&*cursor.topic));
        if !request.cursor.0.as_ref().is_none_or(is_valid) {
            response.topics = request
                .topics
                .iter()
                .map(|topic| failed(&topic.name, WireError::InvalidRequest))
                .collect();
            return response;
        }
        if names.is_empty() {
            names.extend(
                self.metadata
                    .topics()
                    .map(|topic| &*topic.name)
                    .filter(|name| self.access.sees(name)),
            );
        }
        let cursor = request.cursor.0.clone().unwrap_or_default();
        let mut room = request.max_partitions.clamp(1, MAX_PARTITIONS);
        let (allowed, denied): (Vec<_>, Vec<_>) = names
            .split_off(&*cursor.topic)
            .into_iter()
            .partition(|name| self.access.topic(right, name));
        for name in allowed {
            let resume_at = |partition| {
                Nullable(Some(Cursor {
                    topic: name.to_owned(),
                    partition,
                }))
            };
            if room == 0 {
                response.next = resume_at(0);
                break;
            }
            let Some(topic) = self.metadata.named(name) else {
                response.topics.push(self.describe_missing(name));
                continue;
            };
            let count = topic.partitions.len() as i32;
            let first = if name == cursor.topic { cursor.partition.min(count) } else { 0 };
            let end = count.min(first + room);
            room -= end - first;
            response
                .topics
                .push(self.describe_page(topic, first as u32..end as u32));
            if end < count {
                response.next = resume_at(end);
                break;
            }
        }
        response
            .topics
            .extend(denied.into_iter().map(|name| failed(name, DENIED)));
        response
    }

    fn describe_missing(&self, name: &str) -> DescribedTopic {
        let error = check_name(name).map_or(WireError::InvalidTopic, |()| WireError::UnknownTopicOrPartition);
        DescribedTopic {
            operations: self.access.operations(ResourceType::Topic, name),
            ..failed(name, error)
        }
    }

    fn describe_page(&self, topic: &Topic, indexes: Range<u32>) -> DescribedTopic {
        let partitions = indexes.map(|index| {
            let record = &topic.partitions[index as usize];
            let at = PartitionId {
                topic: topic.id,
                index,
            };
            let known = self.describe_partition(at, record);
            DescribedPartition {
                error: 0,
                index: known.index,
                leader: known.leader,
                leader_epoch: known.leader_epoch,
                replicas: known.replicas,
                isr: known.isr,
                eligible: self.view().replicas(&record.eligible, at),
                last_known_eligible: Vec::new(),
                offline: known.offline,
            }
        });
        DescribedTopic {
            error: 0,
            name: Some(topic.name.clone()),
            id: topic.id,
            internal: ringfence_protocol::topic_name::is_internal_topic(&topic.name),
            partitions: partitions.collect(),
            operations: self.access.operations(ResourceType::Topic, &topic.name),
        }
    }
}
