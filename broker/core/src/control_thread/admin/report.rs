//! Assembles the cluster report from the shards' reports and the metadata.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringfence_protocol::broker_report::BrokerReport;
use ringfence_protocol::native::{
    ClusterInfo, MetricValue, PartitionInfo, PartitionStatus, Response, ShardStatus, TopicName,
};

use super::{AdminService, Commands, Job, RequestOrigin, refused};
use crate::mailbox::control::ControlCommand;
use crate::metadata::MetadataStore;
use crate::metadata::records::PartitionRecord;
use crate::metadata::topic::Topic;
use crate::metadata::view::{Records, UNRECONCILED};
use crate::metadata_cache::broker_info;
use crate::{BufSlice, PartitionId, TopicId};

impl<S: MetadataStore> AdminService<S> {
    pub(super) fn request_report(&mut self, origin: RequestOrigin, commands: &mut Commands) {
        let token = self.open(Job::Report {
            origin,
            shards: Vec::new(),
            partitions: Vec::new(),
            report: Box::default(),
        });
        commands.extend(
            self.shards()
                .map(|shard| (shard, ControlCommand::Report { token })),
        );
    }

    pub(super) fn on_report(
        &mut self,
        token: u64,
        status: ShardStatus,
        statuses: Vec<PartitionStatus>,
        part: BrokerReport,
        commands: &mut Commands,
    ) {
        let Some(open) = self.open.get_mut(&token) else {
            return;
        };
        if let Job::Report {
            shards,
            partitions,
            report,
            ..
        } = &mut open.job
        {
            report.absorb(part);
            shards.push(status);
            partitions.extend(statuses);
        }
        self.on_shard_done(token, commands);
    }

    /// Partitions that no shard here has reported, as the metadata describes them.
    fn elsewhere(&self, topics: &[Arc<Topic>], here: &[PartitionStatus]) -> Vec<PartitionStatus> {
        let here: BTreeSet<PartitionId> = here.iter().map(|status| status.partition).collect();
        let all = topics.iter().flat_map(|topic| {
            self.partition_infos(topic)
                .into_iter()
                .zip(&topic.partitions)
                .map(|(info, record)| (topic.id, info, record))
        });
        let status = |(topic, info, record): (TopicId, PartitionInfo, &PartitionRecord)| PartitionStatus {
            partition: PartitionId {
                topic,
                index: info.index,
            },
            leader: info.leader,
            leader_epoch: info.leader_epoch,
            partition_epoch: info.partition_epoch,
            shard: info.shard,
            replicas: info.replicas,
            isr: info.isr,
            eligible: record.eligible.to_vec(),
            unclean: record.may_have_lost(),
            adding: record.adding.clone(),
            removing: record.removing.clone(),
            log_start: None,
            high_watermark: None,
            durable_end: None,
            log_end: None,
            bytes: 0,
            fenced: String::new(),
        };
        all.map(status)
            .filter(|status| !here.contains(&status.partition))
            .filter(|status| self.records.is_some() || self.node.lacks_drive_of(status.partition))
            .collect()
    }

    pub(super) fn cluster_info(
        &self,
        mut shards: Vec<ShardStatus>,
        mut partitions: Vec<PartitionStatus>,
        mut report: BrokerReport,
    ) -> Response<BufSlice> {
        let topics = match self.topics() {
            Ok(topics) => topics,
            Err(error) => return refused(&error),
        };
        partitions.extend(self.elsewhere(&topics, &partitions));
        shards.sort_unstable_by_key(|status| status.shard);
        partitions.sort_unstable_by_key(|status| status.partition);
        if let Some(records) = &self.records {
            partitions.retain(|status| records.topic(status.partition.topic).is_some());
            if let Some(first) = shards.first_mut().filter(|_| records.unreconciled() > 0) {
                first.figures.push(MetricValue {
                    name: UNRECONCILED.to_owned(),
                    value: records.unreconciled().into(),
                });
            }
        }
        report.node = self.node.node;
        report.absorb(self.health.clone());
        Response::ClusterInfo(ClusterInfo {
            cluster: self.node.cluster,
            controller: match self.records {
                Some(_) => self.controller,
                None => Some(self.node.node),
            },
            brokers: match &self.records {
                Some(records) => records.brokers().to_vec(),
                None => vec![broker_info(&self.node)],
            },
            topics: topics
                .iter()
                .map(|topic| TopicName {
                    id: topic.id,
                    name: topic.name.clone(),
                })
                .collect(),
            partitions,
            shards,
            throttle: self.records.as_ref().map_or(self.own_throttle, Records::throttle),
            reports: vec![report],
        })
    }
}
