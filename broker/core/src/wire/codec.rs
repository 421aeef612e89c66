//! Turns messages into requests and responses of the version that the peer speaks, and back.

use ringfence_protocol::native::{
    DecodeError, Fields, MAX_STRING, ProtocolVersion, Refusal, Request, Response, TopicInfo,
};

use super::{Heartbeat, Update, v1};
use crate::metadata::topic::command::{AdminCommand, Alteration, MarkEdit, TopicCommand};
use crate::settings::TopicState;
use crate::settings::stored::{json, parse_tier, spell_tier};
use crate::settings::tier::TierState;
use crate::{BufSlice, WireError};

/// An assignment of half a million partitions fits.
const MAX_COMMAND_BYTES: usize = 4 << 20;
/// Together they fit a transaction of etcd: a mirror's report, and a mark's offsets of each partition.
const MAX_REPORT_BYTES: usize = 128 << 10;
const MAX_OFFSETS_BYTES: usize = 1 << 20;

/// What the controller is asked.
#[derive(Debug)]
pub enum ControllerRequest {
    Heartbeat(Box<Heartbeat>),
    Admin(Box<AdminCommand>),
}

fn invalid(cause: impl ToString) -> Refusal {
    Refusal::because(WireError::InvalidRequest, cause.to_string())
}

impl TryFrom<Request<BufSlice>> for ControllerRequest {
    type Error = Refusal;

    fn try_from(request: Request<BufSlice>) -> Result<ControllerRequest, Refusal> {
        Ok(match request {
            Request::Heartbeat(fields) => ControllerRequest::Heartbeat(fields.parse().map_err(invalid)?),
            Request::Session(request) => ControllerRequest::Heartbeat(Box::new((*request).into())),
            other => ControllerRequest::Admin(Box::new(other.try_into()?)),
        })
    }
}

impl Heartbeat {
    pub fn into_request<B>(self, protocol: ProtocolVersion) -> Request<B> {
        match protocol {
            ProtocolVersion::V1 => Request::Session(Box::new(self.into())),
            ProtocolVersion::V2 => Request::Heartbeat(Fields::of(&self)),
        }
    }
}

impl Update {
    pub fn into_response<B>(self, protocol: ProtocolVersion) -> Response<B> {
        match protocol {
            ProtocolVersion::V1 => Response::Session(self.into()),
            ProtocolVersion::V2 => Response::Heartbeat(Fields::of(&self)),
        }
    }

    pub fn of_response<B>(response: Response<B>) -> Result<Update, Refusal> {
        match response {
            Response::Heartbeat(fields) => fields.parse().map_err(unreadable),
            Response::Session(response) => response.try_into().map_err(unreadable),
            Response::Refused(refusal) => Err(refusal),
            _ => Err(invalid("the response is not for a heartbeat")),
        }
    }
}

fn unreadable(cause: DecodeError) -> Refusal {
    invalid(format!(
        "cannot read the controller's response ({cause}); upgrade this broker"
    ))
}

impl TryFrom<Request<BufSlice>> for AdminCommand {
    type Error = Refusal;

    fn try_from(request: Request<BufSlice>) -> Result<AdminCommand, Refusal> {
        Ok(AdminCommand::Topic(match request {
            Request::TopicCommand(fields) if fields.size() > MAX_COMMAND_BYTES => {
                return Err(invalid(format!(
                    "a topic command has at most {MAX_COMMAND_BYTES} bytes"
                )));
            }
            Request::TopicCommand(fields) => storable(fields.parse().map_err(invalid)?)?,
            Request::CreateTopic(request) => TopicCommand::Create(v1::topics::decode_creation(request)?),
            Request::AlterTopic(request) => v1::topics::decode_alteration(request)?,
            Request::AddPartitions(request) => TopicCommand::Grow(request),
            Request::DeleteTopic(request) => TopicCommand::Delete(request),
            other => return Ok(AdminCommand::Other(other)),
        }))
    }
}

/// Refuses a state that its stored form, which is a setting, would not keep.
fn storable(command: TopicCommand) -> Result<TopicCommand, Refusal> {
    let is_kept = |tier: TierState| parse_tier(&spell_tier(tier, None)) == Some(tier);
    let fits = |text: String| text.len() <= MAX_STRING;
    let is_storable = match &command {
        TopicCommand::Create(it) => {
            it.restored.is_none_or(is_kept)
                && it
                    .mark
                    .as_ref()
                    .is_none_or(|it| fits(json(&it.source)) && fits(json(&it.progress)))
        }
        TopicCommand::Alter(_, Alteration::ReportTier(_, tier)) => is_kept(*tier),
        TopicCommand::Alter(_, Alteration::Settings(edit)) => match &edit.mark {
            Some(MarkEdit::Source(source)) => fits(json(source)),
            Some(MarkEdit::Progress(progress)) => fits(json(progress)),
            Some(MarkEdit::Report(_, new)) => fits(json(&new.0)) && json(&new.1).len() <= MAX_REPORT_BYTES,
            Some(MarkEdit::Reverse(_, mark)) => {
                fits(json(&mark.source))
                    && fits(json(&mark.progress))
                    && json(mark).len() <= MAX_OFFSETS_BYTES
            }
            Some(edit @ (MarkEdit::Tails(..) | MarkEdit::Promote(_))) => {
                json(edit).len() <= MAX_OFFSETS_BYTES
            }
            None => true,
        },
        _ => true,
    };
    let message = || "the topic's tier state is out of range, or its mark is too large".to_owned();
    is_storable
        .then_some(command)
        .ok_or_else(|| Refusal::because(WireError::InvalidConfig, message()))
}

impl TopicCommand {
    pub fn to_request<B>(&self, protocol: ProtocolVersion) -> Request<B> {
        match protocol {
            ProtocolVersion::V1 if v1::topics::can_encode(self) => v1::topics::encode(self.clone()),
            // A broker that lacks the command refuses it.
            _ => Request::TopicCommand(Fields::of(self)),
        }
    }
}

impl TopicState {
    /// Adds it to a topic of a Metadata response.
    pub(crate) fn add_to(&self, topic: &mut TopicInfo, protocol: ProtocolVersion) {
        match protocol {
            ProtocolVersion::V1 => topic.settings.extend(v1::topics::settings_of(self)),
            ProtocolVersion::V2 => topic.state = (*self != TopicState::default()).then(|| Fields::of(self)),
        }
    }

    pub fn of_info(topic: &TopicInfo) -> Result<TopicState, DecodeError> {
        topic
            .state
            .as_ref()
            .map_or_else(|| Ok(v1::topics::state_of(topic)), Fields::parse)
    }
}
