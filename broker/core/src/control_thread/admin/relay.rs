//! The controller's responses to metadata changes, held until this broker has the change.
//!
//! The response and the metadata update travel on different connections, and a client relies on its change at once.

use ringfence_protocol::native::{ReassignRequest, Request, Response};

use super::RequestOrigin;
use crate::metadata::records::PartitionRecord;
use crate::metadata::topic::Topic;
use crate::metadata::topic::command::{
    AdminCommand, Alteration, HeldDecision, MarkEdit, SettingsEdit, TopicCommand,
};
use crate::metadata::view::Records;
use crate::settings::goal::MIN_ISR;
use crate::{BufSlice, NodeId};

/// What a successful request does to the metadata.
#[derive(Debug)]
pub enum TopicChange {
    Create,
    Grow { name: String, total: u32 },
    Alter { name: String, alteration: Alteration },
    Delete { name: String },
    Elect { name: String },
    Reassign(ReassignRequest),
    Throttle(u64),
}

impl TopicChange {
    pub fn of(command: &AdminCommand) -> Option<TopicChange> {
        Some(match command {
            AdminCommand::Topic(command) => {
                let name = command.name().to_owned();
                match command {
                    TopicCommand::Create(it) if !it.request.validate_only => TopicChange::Create,
                    TopicCommand::Grow(it) if !it.validate_only => TopicChange::Grow {
                        name,
                        total: it.total,
                    },
                    TopicCommand::Alter(_, it) => TopicChange::Alter {
                        name,
                        alteration: it.clone(),
                    },
                    TopicCommand::Delete(_) => TopicChange::Delete { name },
                    _ => return None,
                }
            }
            AdminCommand::Other(Request::Elect(request)) => TopicChange::Elect {
                name: request.topic.clone(),
            },
            AdminCommand::Other(Request::Reassign(request)) => TopicChange::Reassign(request.clone()),
            AdminCommand::Other(Request::Throttle(request)) => {
                TopicChange::Throttle(request.bytes_per_second)
            }
            AdminCommand::Other(_) => return None,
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
            (TopicChange::Alter { name, alteration }, _) => {
                named(name).is_some_and(|topic| reflects(topic, alteration))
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

/// Whether repeating the alteration would change nothing.
fn reflects(topic: &Topic, alteration: &Alteration) -> bool {
    let mark = topic.state.mark.as_deref();
    match alteration {
        Alteration::Settings(edit) => {
            let is_marked = match &edit.mark {
                Some(MarkEdit::Source(source)) => mark.is_some_and(|it| it.source == *source),
                Some(MarkEdit::Progress(progress)) => mark.is_some_and(|it| it.progress == *progress),
                Some(MarkEdit::Report(_, new)) => mark.is_some_and(|it| it.report.made_ms >= new.1.made_ms),
                Some(MarkEdit::Tails(seen, _)) => topic.state.tail_edits > *seen,
                Some(MarkEdit::Promote(_)) => mark.is_none(),
                Some(MarkEdit::Reverse(..)) => mark.is_some(),
                None => true,
            };
            is_marked && has_settings(topic, edit)
        }
        Alteration::Held(_, HeldDecision::Confirm | HeldDecision::Discard) => topic.state.held.is_none(),
        Alteration::EnableShareGroups => topic.state.has_share_groups,
        // A leader reads no response, and repeats these until it sees them.
        Alteration::Held(_, HeldDecision::Keep(_)) | Alteration::ReportTier(..) => true,
    }
}

fn has_settings(Topic { config, .. }: &Topic, request: &SettingsEdit) -> bool {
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
