//! The controller's responses to metadata changes, held until this broker has the change.
//!
//! The response and the metadata update travel on different connections, and a client relies on its change at once.

use ringfence_protocol::native::{AlterTopic, ReassignRequest, Request, Response};

use super::RequestOrigin;
use crate::metadata::records::PartitionRecord;
use crate::metadata::view::Records;
use crate::settings::TopicConfig;
use crate::settings::goal::MIN_ISR;
use crate::settings::held::{CONFIRM, DISCARD};
use crate::{BufSlice, NodeId};

/// What a successful request does to the metadata.
#[derive(Debug)]
pub enum TopicChange {
    Create,
    Grow { name: String, total: u32 },
    Alter(AlterTopic),
    Delete { name: String },
    Elect { name: String },
    Reassign(ReassignRequest),
    Throttle(u64),
}

impl TopicChange {
    pub fn of(request: &Request<BufSlice>) -> Option<TopicChange> {
        Some(match request {
            Request::CreateTopic(request) if !request.validate_only => TopicChange::Create,
            Request::AddPartitions(request) if !request.validate_only => TopicChange::Grow {
                name: request.name.clone(),
                total: request.total,
            },
            Request::AlterTopic(request) => TopicChange::Alter(request.clone()),
            Request::DeleteTopic(request) => TopicChange::Delete {
                name: request.name.clone(),
            },
            Request::Elect(request) => TopicChange::Elect {
                name: request.topic.clone(),
            },
            Request::Reassign(request) => TopicChange::Reassign(request.clone()),
            Request::Throttle(request) => TopicChange::Throttle(request.bytes_per_second),
            _ => return None,
        })
    }

    /// Whether the controller itself may replace the change, so that this broker never sees it.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            TopicChange::Elect { .. } | TopicChange::Reassign(_) | TopicChange::Throttle(_)
        )
    }
}

#[derive(Debug)]
struct HeldResponse {
    origin: RequestOrigin,
    response: Response<BufSlice>,
    change: TopicChange,
    is_overdue: bool,
}

impl HeldResponse {
    fn is_visible(&self, records: &Records) -> bool {
        let named = |name: &str| records.topics().find(|topic| topic.name == name);
        match (&self.change, &self.response) {
            (TopicChange::Create, Response::CreateTopic(created)) => records.topic(created.id).is_some(),
            (TopicChange::Elect { name }, Response::Elect(results)) => named(name).is_some_and(|topic| {
                results.iter().filter(|it| it.error.is_none()).all(|elected| {
                    let record = topic.partitions.get(elected.partition as usize);
                    record.is_some_and(|record| record.leader == elected.leader)
                })
            }),
            (TopicChange::Create | TopicChange::Elect { .. }, _) => true,
            (TopicChange::Grow { name, total }, _) => {
                named(name).is_some_and(|topic| topic.partitions.len() >= *total as usize)
            }
            (TopicChange::Alter(request), _) => {
                named(&request.name).is_some_and(|topic| reflects(&topic.config, request))
            }
            (TopicChange::Delete { name }, _) => named(name).is_none(),
            (TopicChange::Reassign(request), _) => named(&request.topic).is_some_and(|topic| {
                request.moves.iter().all(|wanted| {
                    let record = topic.partitions.get(wanted.partition as usize);
                    record.is_some_and(|record| has_target(record, &wanted.replicas))
                })
            }),
            (TopicChange::Throttle(rate), _) => records.throttle() == *rate,
        }
    }

    fn adds_partitions(&self) -> bool {
        matches!(self.change, TopicChange::Create | TopicChange::Grow { .. })
    }
}

/// Whether a partition is moving to these replicas, or has them. No replicas stand for a cancellation.
fn has_target(record: &PartitionRecord, wanted: &[NodeId]) -> bool {
    let target = record
        .replicas
        .iter()
        .filter(|node| !record.removing.contains(node));
    match wanted {
        [] => (record.adding.is_empty() && record.removing.is_empty()) || target.eq(&record.before),
        _ => target.eq(wanted.iter()),
    }
}

/// Whether repeating the request would change nothing.
fn reflects(config: &TopicConfig, request: &AlterTopic) -> bool {
    if request
        .set
        .iter()
        .any(|it| [CONFIRM, DISCARD].contains(&&*it.key))
    {
        return config.held.is_none();
    }
    let mut altered = config.clone();
    // The controller replaces a removed minimum ISR, and waits for the brokers itself.
    let mut unset = request.unset.iter().filter(|key| *key != MIN_ISR);
    let is_known = unset.all(|key| altered.unset(key).is_ok())
        && request
            .set
            .iter()
            .all(|it| altered.set(&it.key, &it.value).is_ok());
    !is_known || altered.overrides().eq(config.overrides())
}

#[derive(Debug, Default)]
pub(super) struct Relay {
    held: Vec<HeldResponse>,
}

impl Relay {
    pub(super) fn hold(&mut self, origin: RequestOrigin, response: Response<BufSlice>, change: TopicChange) {
        self.held.push(HeldResponse {
            origin,
            response,
            change,
            is_overdue: false,
        });
    }

    /// Stops waiting for a change to arrive: a later one may have replaced it.
    pub(super) fn expire(&mut self, origin: RequestOrigin) {
        for held in &mut self.held {
            held.is_overdue |= held.origin == origin;
        }
    }

    /// The responses that may be sent. New partitions also wait while the shards apply an update.
    pub(super) fn release(
        &mut self,
        records: &Records,
        is_applying: bool,
    ) -> impl Iterator<Item = (RequestOrigin, Response<BufSlice>)> {
        self.held
            .extract_if(.., move |held| {
                !(is_applying && held.adds_partitions()) && (held.is_overdue || held.is_visible(records))
            })
            .map(|held| (held.origin, held.response))
    }
}
