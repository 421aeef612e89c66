//! A member of a share group.

use ringfence_protocol::kafka::groups::{AssignedTopic, Assignment, NamedAssignment, NamedTopic};
use ringfence_protocol::kafka::share::DescribedShareMember;

use crate::group::records::ShareMemberValue;
use crate::group::weight;
use crate::metadata_cache::MetadataCache;
use crate::{MonoTime, PartitionId};

#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) info: ShareMemberValue,
    /// The previous and the current one. They are not stored, so a new coordinator accepts any.
    pub(super) epochs: Option<[i32; 2]>,
    /// The sorted partitions that its next heartbeat gets.
    pub(super) target: Vec<PartitionId>,
    /// The version of the topics at which all partitions of its subscription had a state.
    pub(super) topics_version: Option<u64>,
    pub(super) deadline: MonoTime,
}

impl Member {
    pub(super) fn restore(info: ShareMemberValue) -> Member {
        let topics = info.assignment.iter().flat_map(|it| &it.topics);
        let target = topics.flat_map(|topic| {
            topic.partitions.iter().map(|index| PartitionId {
                topic: topic.id,
                index: index.cast_unsigned(),
            })
        });
        Member {
            target: target.collect(),
            info,
            ..Member::default()
        }
    }

    pub(super) fn weight(&self) -> usize {
        weight::share_member(self.info.topics.len(), self.target.len())
    }

    /// The target, without the topics that have left the subscription since it was computed.
    pub(super) fn assignment(&self, metadata: &MetadataCache) -> Assignment {
        let topics = self.target.chunk_by(|a, b| a.topic == b.topic).filter_map(|own| {
            let topic = metadata.topic(own[0].topic)?;
            self.info.topics.binary_search(&topic.name).ok()?;
            Some(AssignedTopic {
                id: topic.id,
                partitions: own.iter().map(|at| at.index.cast_signed()).collect(),
            })
        });
        Assignment {
            topics: topics.collect(),
        }
    }

    pub(super) fn describe(
        &self,
        metadata: &MetadataCache,
        id: &str,
        group_epoch: i32,
    ) -> DescribedShareMember {
        let assigned = self.info.assignment.iter().flat_map(|it| &it.topics);
        let topics = assigned.filter_map(|topic| {
            Some(NamedTopic {
                id: topic.id,
                name: metadata.topic(topic.id)?.name.clone(),
                partitions: topic.partitions.clone(),
            })
        });
        DescribedShareMember {
            member: id.to_owned(),
            rack: self.info.rack.clone(),
            epoch: self.epochs.map_or(group_epoch, |[_, current]| current),
            client_id: self.info.client_id.clone(),
            client_host: self.info.client_host.clone(),
            topics: self.info.topics.clone(),
            assignment: NamedAssignment {
                topics: topics.collect(),
            },
        }
    }
}
