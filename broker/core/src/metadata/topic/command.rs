//! The commands that change topics, from clients and from brokers.

use ringfence_protocol::native::{AddPartitions, Api, CreateTopic, DeleteTopic, Request, Setting};
use serde::{Deserialize, Serialize};

use crate::metadata::closing::TailReport;
use crate::mirror::{Mark, Parting, Progress, Report, Source, TailEdit};
use crate::settings::live::Overrides;
use crate::settings::tier::TierState;
use crate::{BufSlice, TopicId};

/// A request that the control thread or the controller serves.
#[derive(Debug)]
pub enum AdminCommand {
    Topic(TopicCommand),
    /// One that changes no topic's record.
    Other(Request<BufSlice>),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TopicCommand {
    Create(Creation),
    Grow(AddPartitions),
    /// With the topic's name.
    Alter(String, Alteration),
    Delete(DeleteTopic),
    /// From a leader of a topic that is about to be deleted.
    ReportTail(String, TailReport),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Creation {
    pub request: CreateTopic,
    /// Of a topic that is restored from the bucket.
    pub restored: Option<TierState>,
    /// Of a mirror's copy.
    pub mark: Option<Box<Mark>>,
}

impl From<CreateTopic> for Creation {
    fn from(request: CreateTopic) -> Creation {
        Creation {
            request,
            restored: None,
            mark: None,
        }
    }
}

/// Those with an id are refused or ignored if the name belongs to another topic by now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Alteration {
    Settings(SettingsEdit),
    Held(TopicId, HeldDecision),
    /// A leader has found or written the topic's descriptor in the bucket.
    ReportTier(TopicId, TierState),
    EnableShareGroups,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsEdit {
    pub set: Vec<Setting>,
    /// These return to their defaults.
    pub unset: Vec<String>,
    /// It is stored together with the settings.
    pub mark: Option<MarkEdit>,
}

/// An update is refused unless it belongs to this very copy. A mirror may not know yet that it was promoted, or replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MarkEdit {
    Source(Source),
    Progress(Progress),
    /// These two are refused unless the topic has had so many [edits of its tails](crate::settings::TopicState::tail_edits).
    Report(u32, Box<(Progress, Report)>),
    Tails(u32, TailEdit),
    /// Without a parting, no mirror can be reversed later.
    Promote(Option<Parting>),
    /// Makes the writable topic with this id a copy.
    Reverse(TopicId, Box<Mark>),
}

/// What an operator or a leader asks of the [gate](super::gate).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HeldDecision {
    Confirm,
    Discard,
    /// The bucket has these newer settings. Those that keep more records are taken.
    Keep(Overrides),
}

impl Alteration {
    pub fn of<'a>(set: impl IntoIterator<Item = (&'a str, &'a str)>, unset: &[&str]) -> Alteration {
        let setting = |(key, value): (&str, &str)| Setting {
            key: key.to_owned(),
            value: value.to_owned(),
        };
        Alteration::Settings(SettingsEdit {
            set: set.into_iter().map(setting).collect(),
            unset: unset.iter().map(|key| (*key).to_owned()).collect(),
            mark: None,
        })
    }
}

impl TopicCommand {
    pub(crate) fn mark_edit(&self) -> Option<&MarkEdit> {
        match self {
            TopicCommand::Alter(_, Alteration::Settings(edit)) => edit.mark.as_ref(),
            _ => None,
        }
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            TopicCommand::Create(creation) => &creation.request.name,
            TopicCommand::Grow(request) => &request.name,
            TopicCommand::Delete(request) => &request.name,
            TopicCommand::Alter(name, _) | TopicCommand::ReportTail(name, _) => name,
        }
    }
}

impl AdminCommand {
    /// That of its response.
    pub fn api(&self) -> Api {
        match self {
            AdminCommand::Topic(TopicCommand::Create(_)) => Api::CreateTopic,
            AdminCommand::Topic(TopicCommand::Grow(_)) => Api::AddPartitions,
            AdminCommand::Topic(TopicCommand::Alter(..) | TopicCommand::ReportTail(..)) => Api::AlterTopic,
            AdminCommand::Topic(TopicCommand::Delete(_)) => Api::DeleteTopic,
            AdminCommand::Other(request) => request.api(),
        }
    }

    /// The deletion, if it is one.
    pub fn deletion(&self) -> Option<&DeleteTopic> {
        match self {
            AdminCommand::Topic(TopicCommand::Delete(request)) => Some(request),
            _ => None,
        }
    }
}
