//! Serves the admin requests that are not forwarded to a controller.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringfence_protocol::native::{
    AddPartitions, DeleteTopic, PartitionInfo, Refusal, Request, Response, TopicCreated, TopicDeletion,
    TopicDescription, TopicListed, TopicSetting,
};

use super::{AdminService, Commands, Job, RequestOrigin, refused, respond};
use crate::metadata::MetadataStore;
use crate::metadata::assignment::Assignable;
use crate::metadata::closing::TailReport;
use crate::metadata::partition_infos::partition_infos;
use crate::metadata::shard_load::ShardLoad;
use crate::metadata::topic::Topic;
use crate::metadata::topic::command::{AdminCommand, Alteration, Creation, TopicCommand};
use crate::metadata::topic::rules::Capacity;
use crate::metadata::validation::TopicError;
use crate::settings::describe::Describer;
use crate::settings::goal::warn_of_shortfall;
use crate::{BufSlice, PartitionId, TopicId, WireError};

impl<S: MetadataStore> AdminService<S> {
    pub(super) fn on_request(
        &mut self,
        origin: RequestOrigin,
        command: AdminCommand,
        fresh_id: TopicId,
        now_ms: i64,
        commands: &mut Commands,
    ) {
        let result = match command {
            AdminCommand::Topic(TopicCommand::Create(it)) => {
                self.create(origin, &it, fresh_id, now_ms, commands)
            }
            AdminCommand::Topic(TopicCommand::Grow(it)) => self.grow(origin, &it, commands),
            AdminCommand::Topic(TopicCommand::Alter(name, it)) => self.alter(origin, &name, &it, commands),
            AdminCommand::Topic(TopicCommand::Delete(it)) => self.delete(origin, &it, now_ms, commands),
            AdminCommand::Topic(TopicCommand::ReportTail(name, report)) => {
                self.on_tail_report(&name, &report, now_ms, commands);
                return respond(origin, Response::AlterTopic, commands);
            }
            AdminCommand::Other(request) => self.on_other_request(origin, request, commands),
        };
        if let Err(error) = result {
            tracing::info!(%error, "admin request refused");
            respond(origin, refused(&error), commands);
        }
    }

    fn on_other_request(
        &mut self,
        origin: RequestOrigin,
        request: Request<BufSlice>,
        commands: &mut Commands,
    ) -> Result<(), TopicError> {
        let response = match request {
            Request::ListTopics => Ok(self.list()?),
            Request::ListDeletions => Ok(self.deletions()?),
            Request::DescribeTopic(request) => Ok(self.describe(&request.name)?),
            Request::ClusterInfo => {
                self.request_report(origin, commands);
                return Ok(());
            }
            Request::Throttle(request) => return self.throttle(origin, request.bytes_per_second, commands),
            Request::Elect(request) => self.elect(&request),
            Request::Reassign(request) => self.reassign(&request),
            Request::ForgetBroker(request) => Err(self.forget(request.node)),
            // Listed, so that the compiler asks what a single node does with a new request.
            Request::Hello(_)
            | Request::Metadata(_)
            | Request::Produce(_)
            | Request::Import(_)
            | Request::Fetch(_)
            | Request::FetchAck(_)
            | Request::EpochEnd(_)
            | Request::ListOffsets(_)
            | Request::InitProducer
            | Request::DeleteRecords(_)
            | Request::DescribeProducers(_)
            | Request::CreateTopic(_)
            | Request::DeleteTopic(_)
            | Request::AlterTopic(_)
            | Request::AddPartitions(_)
            | Request::FaultAdd(_)
            | Request::FaultList
            | Request::FaultClear(_)
            | Request::Inspect(_)
            | Request::Repair(_)
            | Request::TopicCommand(_)
            | Request::Heartbeat(_)
            | Request::Replicate(_)
            | Request::Acknowledge(_)
            | Request::ReadReplica(_)
            | Request::Ping
            | Request::Session(_) => {
                let message = format!("{} is not an admin request", request.api().name());
                Err(Refusal::because(WireError::InvalidRequest, message))
            }
        };
        respond(origin, response.unwrap_or_else(Response::Refused), commands);
        Ok(())
    }

    fn capacity(&self) -> Capacity<'static> {
        let space = self.node.space.clone();
        Capacity {
            brokers: 1,
            assignable: Assignable::only(self.node.node),
            has_drive: Box::new(move |at, _| !space.is_on_failed_drive(at)),
            default_partitions: self.default_partitions,
            factors: self.factors,
            is_cluster: false,
            unreconciled: None,
        }
    }

    /// Accounts for a grown or deleted topic. After a failure the store may have either state, so it is counted again.
    fn follow_shard_load(&mut self, before: Option<&Topic>, after: Result<Option<&Topic>, &TopicError>) {
        match (&mut self.shard_load, before, after) {
            (Some(load), Some(before), Ok(after)) => {
                load.remove_leaders(before);
                after.into_iter().for_each(|topic| load.add_leaders(topic));
            }
            (load, ..) => *load = None,
        }
    }

    fn shard_load(&mut self) -> Result<&mut ShardLoad, TopicError> {
        let mut load = ShardLoad::new([(self.node.node, self.node.shards)]);
        if self.shard_load.is_none() {
            self.catalog
                .topics()?
                .iter()
                .for_each(|topic| load.add_leaders(topic));
        }
        Ok(self.shard_load.get_or_insert(load))
    }

    fn create(
        &mut self,
        origin: RequestOrigin,
        creation: &Creation,
        random: TopicId,
        now_ms: i64,
        commands: &mut Commands,
    ) -> Result<(), TopicError> {
        let (me, request) = (self.node.node, &creation.request);
        let fresh = self.shard_load()?.topic_id(random, me);
        let topic = self.catalog.create(creation, fresh, &self.capacity(), now_ms)?;
        let (id, partitions, replication_factor) = (topic.id, topic.partitions.len() as u32, 1);
        let created = TopicCreated {
            id: if request.validate_only { TopicId::default() } else { id },
            partitions,
            replication_factor,
        };
        if request.validate_only {
            respond(origin, Response::CreateTopic(created), commands);
            return Ok(());
        }
        tracing::info!(topic = %topic.name, %id, partitions = topic.partitions.len(), "topic created");
        self.shard_load()?.add_leaders(&topic);
        warn_of_shortfall(&topic.name, replication_factor, topic.state.goal);
        let response = Box::new(Response::CreateTopic(created));
        self.send_topics(Job::Respond { origin, response }, vec![topic], commands);
        Ok(())
    }

    fn grow(
        &mut self,
        origin: RequestOrigin,
        request: &AddPartitions,
        commands: &mut Commands,
    ) -> Result<(), TopicError> {
        let before = self.catalog.topic(&request.name)?;
        let topic = self.catalog.grow(request, &self.capacity());
        self.follow_shard_load(Some(&before), topic.as_deref().map(Some));
        // With `validate_only` the topic is unchanged, so the command has no effect.
        let response = Box::new(Response::AddPartitions);
        self.send_topics(Job::Respond { origin, response }, vec![topic?], commands);
        Ok(())
    }

    fn delete(
        &mut self,
        origin: RequestOrigin,
        request: &DeleteTopic,
        now_ms: i64,
        commands: &mut Commands,
    ) -> Result<(), TopicError> {
        let wanted = Some(request.id).filter(|id| *id != TopicId::default());
        let (topic, _) = self.catalog.deletable(&request.name, wanted)?;
        if self.closings.close(&topic, now_ms.unsigned_abs()) {
            self.send_topics(Job::Closing, vec![Arc::clone(&topic)], commands);
        }
        if self.closings.holds(&topic, now_ms.unsigned_abs()) {
            self.waiting_deletions.push((origin, request.clone()));
            return Ok(());
        }
        let topic = self.catalog.delete(&request.name, wanted, now_ms);
        self.follow_shard_load(topic.as_deref().ok(), topic.as_ref().map(|_| None));
        let topic = topic?;
        tracing::info!(topic = %topic.name, id = %topic.id, "topic deleted");
        self.held.on_deleted(topic.id);
        self.thin.on_deleted(topic.id);
        self.copies.on_deleted(topic.id);
        let indexes = Vec::from_iter(0..topic.partitions.len() as u32);
        // A failed drive or bucket may never finish. The tombstone waits for it, and the response does not.
        let awaits_files = !topic.needs_tiering()
            && !indexes.iter().any(|&index| {
                self.node.space.is_on_failed_drive(PartitionId {
                    topic: topic.id,
                    index,
                })
            });
        let job = Job::Drop {
            topic: topic.id,
            origin: awaits_files.then_some(origin),
        };
        self.send_drop(job, topic.id, indexes, commands);
        if !awaits_files {
            let response = Box::new(Response::DeleteTopic);
            self.send_topics(Job::Respond { origin, response }, Vec::new(), commands);
        }
        Ok(())
    }

    /// Tries the waiting deletions again. The first shard keeps reporting, so they need no timer.
    fn on_tail_report(&mut self, name: &str, report: &TailReport, now_ms: i64, commands: &mut Commands) {
        if let Ok(topic) = self.catalog.topic(name) {
            self.closings.on_report(&topic, report, now_ms.unsigned_abs());
        }
        let waiting: Vec<_> = self
            .waiting_deletions
            .extract_if(.., |(_, it)| it.name == name)
            .collect();
        for (origin, request) in waiting {
            if let Err(error) = self.delete(origin, &request, now_ms, commands) {
                respond(origin, refused(&error), commands);
            }
        }
        let is_awaited = |_, name: &str| self.waiting_deletions.iter().any(|(_, it)| it.name == name);
        if !self.closings.reopen_unless(is_awaited).is_empty()
            && let Ok(topic) = self.catalog.topic(name)
        {
            self.send_topics(Job::Closing, vec![topic], commands);
        }
    }

    fn alter(
        &mut self,
        origin: RequestOrigin,
        name: &str,
        alteration: &Alteration,
        commands: &mut Commands,
    ) -> Result<(), TopicError> {
        let topic = self.catalog.alter(name, alteration)?;
        let response = Box::new(Response::AlterTopic);
        self.send_topics(Job::Respond { origin, response }, vec![topic], commands);
        Ok(())
    }

    fn list(&self) -> Result<Response<BufSlice>, TopicError> {
        let mut topics = self.topics()?;
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        let listed = |topic: &Arc<Topic>| TopicListed {
            name: topic.name.clone(),
            id: topic.id,
            partitions: topic.partitions.len() as u32,
            replication_factor: topic.replication_factor(),
        };
        Ok(Response::ListTopics(topics.iter().map(listed).collect()))
    }

    /// Deletions that have files left. The next start retries them.
    fn deletions(&self) -> Result<Response<BufSlice>, TopicError> {
        let tombstones = self.catalog.tombstones()?.into_iter();
        let left = tombstones.map(|(id, tombstone)| TopicDeletion {
            name: tombstone.name,
            id,
            partitions: tombstone.partitions,
            deleted_ms: tombstone.deleted_ms,
            deleting: vec![self.node.node],
            away: Vec::new(),
        });
        Ok(Response::ListDeletions(left.collect()))
    }

    fn describe(&self, name: &str) -> Result<Response<BufSlice>, TopicError> {
        let topic = self.topic(name)?;
        let own: BTreeSet<&str> = topic.config.overrides().map(|(key, _)| key).collect();
        let settings = Describer::new(&self.node.config.given).values(&topic.config, &topic.settings);
        Ok(Response::DescribeTopic(TopicDescription {
            name: topic.name.clone(),
            id: topic.id,
            replication_factor: topic.replication_factor(),
            settings: settings
                .into_iter()
                .map(|(key, value)| TopicSetting {
                    key: key.to_owned(),
                    value,
                    own: own.contains(key),
                })
                .collect(),
            partitions: self.partition_infos(&topic),
        }))
    }

    /// A single node holds no elections, so its records name it as the leader even of logs that it lacks.
    pub(super) fn partition_infos(&self, topic: &Topic) -> Vec<PartitionInfo> {
        let mut infos = partition_infos(topic, |leader| self.shards_of(leader));
        for info in &mut infos {
            let at = PartitionId {
                topic: topic.id,
                index: info.index,
            };
            if info.leader == Some(self.node.node) && self.node.lacks_drive_of(at) {
                (info.leader, info.error) = (None, Some(WireError::StorageError));
            }
        }
        infos
    }
}
