//! A single node's responses to the requests that a cluster's controller serves. It acts as a cluster of one broker would.

use ringfence_protocol::native::{
    ElectRequest, ElectionKind, ElectionResult, PartitionInfo, ReassignRequest, Refusal, Response,
};

use super::{AdminService, Commands, Job, RequestOrigin, to_all};
use crate::mailbox::control::ControlCommand;
use crate::metadata::MetadataStore;
use crate::metadata::assignment::check_brokers;
use crate::metadata::validation::TopicError;
use crate::{BufSlice, NodeId, WireError};

impl<S: MetadataStore> AdminService<S> {
    /// There is nothing to throttle, but tools expect to read the rate back.
    pub(super) fn throttle(
        &mut self,
        origin: RequestOrigin,
        bytes_per_second: u64,
        commands: &mut Commands,
    ) -> Result<(), TopicError> {
        self.catalog.set_throttle(bytes_per_second)?;
        self.send_throttle(bytes_per_second, commands);
        let response = Box::new(Response::Throttle);
        self.send_topics(Job::Respond { origin, response }, Vec::new(), commands);
        Ok(())
    }

    pub(super) fn send_throttle(&mut self, bytes_per_second: u64, commands: &mut Commands) {
        if std::mem::replace(&mut self.own_throttle, bytes_per_second) != bytes_per_second {
            commands.extend(to_all(self.shard_count, || {
                ControlCommand::Throttle(bytes_per_second)
            }));
        }
    }

    /// These partitions of a topic; all if none is named.
    fn named(&self, name: &str, indexes: &[u32]) -> Result<Vec<PartitionInfo>, Refusal> {
        let topic = self.topic(name).map_err(|error| error.refusal())?;
        let mut partitions = self.partition_infos(&topic);
        let count = partitions.len();
        if let Some(wrong) = indexes.iter().find(|index| **index as usize >= count) {
            let message = format!("topic '{name}' has {count} partitions, no partition {wrong}");
            return Err(Refusal::because(WireError::UnknownTopicOrPartition, message));
        }
        partitions.retain(|it| indexes.is_empty() || indexes.contains(&it.index));
        Ok(partitions)
    }

    pub(super) fn elect(&self, request: &ElectRequest) -> Result<Response<BufSlice>, Refusal> {
        let partitions = self.named(&request.topic, &request.partitions)?.into_iter();
        let results = partitions.map(|it| ElectionResult {
            partition: it.index,
            error: Some(match (it.leader, request.kind) {
                (Some(_), _) => WireError::ElectionNotNeeded,
                (None, ElectionKind::Preferred) => WireError::PreferredLeaderNotAvailable,
                (None, ElectionKind::Unclean | ElectionKind::Truncating) => {
                    WireError::EligibleLeadersNotAvailable
                }
            }),
            leader: it.leader,
        });
        Ok(Response::Elect(results.collect()))
    }

    /// Only the present assignment is valid.
    pub(super) fn reassign(&self, request: &ReassignRequest) -> Result<Response<BufSlice>, Refusal> {
        if request.moves.is_empty() {
            return Err(Refusal::because(
                WireError::InvalidRequest,
                "no partition is named",
            ));
        }
        self.named(
            &request.topic,
            &request.moves.iter().map(|it| it.partition).collect::<Vec<_>>(),
        )?;
        for wanted in &request.moves {
            if wanted.replicas.is_empty() {
                return Err(Refusal::of(WireError::NoReassignmentInProgress));
            }
            check_brokers(&wanted.replicas, &[self.node.node]).map_err(|error| error.refusal())?;
        }
        Ok(Response::Reassign)
    }

    pub(super) fn forget(&self, node: NodeId) -> Refusal {
        if node == self.node.node {
            Refusal::because(
                WireError::InvalidRequest,
                format!("broker {node} is a single node; there is no cluster to remove it from"),
            )
        } else {
            Refusal::unknown_broker(node)
        }
    }
}
