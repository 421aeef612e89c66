//! Authorization of native requests. The match is exhaustive, so a new request cannot go unchecked.

use ringfence_protocol::acl::AclOperation::*;
use ringfence_protocol::acl::{AclOperation, ResourceType};
use ringfence_protocol::native::{Inspection, Refusal, Request, Response, Scope, TopicInfo};

use super::native::response::insert_failed;
use crate::metadata::topic::command::{Alteration, MarkEdit, TopicCommand};
use crate::metadata_cache::MetadataCache;
use crate::security::Access;
use crate::{BufSlice, PartitionId, TopicId, WireError};

/// The only authorization error that version 1 of the protocol has.
pub(super) const DENIED: WireError = WireError::TopicAuthorizationFailed;

/// The denied items of a request, and the filter for its response.
#[derive(Debug)]
pub(super) struct Screen {
    access: Access,
    denied: Vec<(usize, PartitionId, WireError)>,
    /// How many topics a metadata request has named; `None` if it lists all.
    named: Option<usize>,
}

pub(super) fn denial(access: &Access, operation: AclOperation, resource: &str) -> Refusal {
    Refusal::because(
        DENIED,
        format!(
            "{} is not authorized: this needs {operation:?} on {resource}; see `ringfence acls`",
            access.caller().principal
        ),
    )
}

pub(super) fn require_topic(access: &Access, operation: AclOperation, name: &str) -> Result<(), Refusal> {
    access
        .topic(operation, name)
        .then_some(())
        .ok_or_else(|| denial(access, operation, "the topic"))
}

pub(super) fn require_cluster(access: &Access, operation: AclOperation) -> Result<(), Refusal> {
    access
        .cluster(operation)
        .then_some(())
        .ok_or_else(|| denial(access, operation, "the cluster"))
}

/// Checks both the name and the topic that the id refers to. An unknown id is checked too, so a denial does not reveal
/// whether it exists.
pub(super) fn require_delete(
    access: &Access,
    cache: &MetadataCache,
    name: &str,
    id: TopicId,
) -> Result<(), Refusal> {
    if access.allows_cluster(Delete) {
        return Ok(());
    }
    let by_id = (id != TopicId::default()).then(|| cache.topic(id).map_or("", |topic| &topic.name));
    let by_name = (!name.is_empty() || by_id.is_none()).then_some(name);
    by_id
        .into_iter()
        .chain(by_name)
        .try_for_each(|name| require_topic(access, Delete, name))
}

impl Screen {
    /// Removes the items that the caller may not use; fails if that is the whole request.
    pub(super) fn request(
        access: Access,
        cache: &MetadataCache,
        request: &mut Request<BufSlice>,
    ) -> Result<Screen, Refusal> {
        let mut screen = Screen {
            access,
            denied: Vec::new(),
            named: None,
        };
        let access = &screen.access;
        match request {
            // These are filtered in the response, or refused unless they come from a broker.
            Request::Hello(_)
            | Request::ListTopics
            | Request::FetchAck(_)
            | Request::Session(_)
            | Request::Heartbeat(_)
            | Request::Ping
            | Request::Replicate(_)
            | Request::Acknowledge(_)
            | Request::ReadReplica(_) => {}
            Request::Metadata(request) => {
                screen.named = (request.scope == Scope::Listed).then_some(request.names.len());
            }
            Request::Produce(request) => {
                screen.items(cache, Write, &mut request.batches, |item| item.partition);
            }
            // Its records are not validated, and it chooses their offsets.
            Request::Import(request) => {
                require_cluster(access, Alter)?;
                screen.items(cache, Write, &mut request.batches, |item| item.partition);
            }
            Request::Fetch(request) => {
                screen.items(cache, Read, &mut request.partitions, |item| item.partition);
                request.max_wait_ms *= u32::from(screen.denied.is_empty());
            }
            Request::EpochEnd(items) => screen.items(cache, Describe, items, |item| item.partition),
            Request::ListOffsets(items) => screen.items(cache, Describe, items, |item| item.partition),
            Request::DeleteRecords(items) => screen.items(cache, Delete, items, |item| item.partition),
            Request::DescribeProducers(items) => screen.items(cache, Read, items, |item| *item),
            Request::InitProducer if access.may_get_producer_id() => {}
            Request::InitProducer => return Err(denial(access, Write, "a topic")),
            // See `Screen::command`.
            Request::CreateTopic(_)
            | Request::DeleteTopic(_)
            | Request::AlterTopic(_)
            | Request::AddPartitions(_)
            | Request::TopicCommand(_) => {}
            Request::DescribeTopic(topic) => require_topic(access, Describe, &topic.name)?,
            Request::Inspect(request) if request.inspection == Inspection::Tell => {
                require_cluster(access, Describe)?;
            }
            Request::ClusterInfo | Request::ListDeletions | Request::FaultList => {
                require_cluster(access, Describe)?;
            }
            Request::Throttle(_) => require_cluster(access, AlterConfigs)?,
            Request::Elect(_)
            | Request::Reassign(_)
            | Request::ForgetBroker(_)
            | Request::FaultAdd(_)
            | Request::FaultClear(_)
            | Request::Inspect(_)
            | Request::Repair(_) => require_cluster(access, Alter)?,
        }
        Ok(screen)
    }

    pub(super) fn command(&self, cache: &MetadataCache, command: &TopicCommand) -> Result<(), Refusal> {
        let (access, name) = (&self.access, command.name());
        match command {
            // A restore chooses the topic's id, and so its files and objects. A copy takes imports.
            TopicCommand::Create(it) if it.restored.is_some() || it.mark.is_some() => {
                require_cluster(access, Alter)
            }
            TopicCommand::Create(_) if access.may_create(name) => Ok(()),
            TopicCommand::Create(_) => Err(denial(access, Create, "the topic")),
            TopicCommand::Grow(_) => require_topic(access, Alter, name),
            TopicCommand::Alter(_, Alteration::Settings(edit)) if edit.mark.is_some() => {
                require_topic(access, AlterConfigs, name)?;
                if let Some(MarkEdit::Tails(..)) = edit.mark {
                    require_delete(access, cache, name, TopicId::default())?;
                }
                require_cluster(access, Alter)
            }
            TopicCommand::Alter(..) | TopicCommand::ReportTail(..) => {
                require_topic(access, AlterConfigs, name)
            }
            TopicCommand::Delete(topic) => require_delete(access, cache, name, topic.id),
        }
    }

    fn items<T>(
        &mut self,
        cache: &MetadataCache,
        operation: AclOperation,
        items: &mut Vec<T>,
        partition: fn(&T) -> PartitionId,
    ) {
        let mut index = 0;
        items.retain(|item| {
            let error = match cache.topic(partition(item).topic) {
                Some(topic) => (!self.access.topic(operation, &topic.name)).then_some(DENIED),
                // The owner may already know the topic, but without its name it cannot be authorized here.
                None => Some(WireError::UnknownTopicOrPartition),
            };
            self.denied
                .extend(error.map(|error| (index, partition(item), error)));
            index += 1;
            error.is_none()
        });
    }

    pub(super) fn first_error(&self) -> Option<WireError> {
        self.denied.first().map(|(.., error)| *error)
    }

    pub(super) fn response(self, response: &mut Response<BufSlice>) {
        match response {
            Response::Metadata(metadata) => self.topics(&mut metadata.topics),
            Response::ListTopics(topics) => topics.retain(|topic| self.access.sees(&topic.name)),
            Response::DescribeTopic(topic) => topic
                .settings
                .retain(|setting| self.shows(&topic.name, &setting.key)),
            other => insert_failed(other, self.denied),
        }
    }

    /// `max.message.bytes` is always visible, because producers size their batches by it.
    fn shows(&self, topic: &str, key: &str) -> bool {
        key == "max.message.bytes" || self.access.allows(DescribeConfigs, ResourceType::Topic, topic)
    }

    fn topics(&self, topics: &mut Vec<TopicInfo>) {
        topics.retain(|topic| self.named.is_some() || self.access.sees(&topic.name));
        for (index, topic) in topics.iter_mut().enumerate() {
            topic
                .settings
                .retain(|setting| self.shows(&topic.name, &setting.key));
            topic.state.take_if(|_| {
                !self
                    .access
                    .allows(DescribeConfigs, ResourceType::Topic, &topic.name)
            });
            if topic.state.is_some() && !self.access.allows_cluster(Describe) {
                hide_other_names(topic);
            }
            if !self.access.topic(Describe, &topic.name) {
                let hidden = super::native::unknown(DENIED);
                *topic = if Some(index) < self.named {
                    TopicInfo {
                        name: topic.name.clone(),
                        ..hidden
                    }
                } else {
                    TopicInfo {
                        id: topic.id,
                        ..hidden
                    }
                };
            }
        }
    }
}

/// A copy's mark can name other topics, groups and principals.
fn hide_other_names(topic: &mut TopicInfo) {
    let mut state = crate::settings::TopicState::of_info(topic).unwrap_or_default();
    if let Some(mark) = &mut state.mark {
        mark.report = Default::default();
        mark.tails
            .iter_mut()
            .flat_map(|it| &mut it.drill)
            .for_each(|it| it.moved.clear());
        state.add_to(topic, ringfence_protocol::native::ProtocolVersion::V2);
    }
}
