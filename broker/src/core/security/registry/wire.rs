//! The registry's messages between brokers and the controller.
//!
//! Protocol version 1 has no fields for them in heartbeats. They travel as JSON in list entries with a reserved topic id,
//! which older controllers ignore and older brokers are never sent.

use ringfence_engine::types::TopicId;
use serde::{Deserialize, Serialize};

use super::{Batch, Edit};
use crate::protocol::error::WireError;
use crate::protocol::native::json::JsonRequest;
use crate::protocol::native::{
    ApiVersions, MAX_STRING, PartitionsDropped, SessionRequest, SessionResponse, Setting, TopicState,
};

const CARRIER: TopicId = TopicId(*b"rf-registry.v1..");

/// A state of the controller's registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The id of the controller's term.
    pub(crate) term: u64,
    pub(crate) sequence: u64,
}

impl Position {
    pub(crate) fn includes(self, other: Position) -> bool {
        self.term == other.term && self.sequence >= other.sequence
    }
}

/// Edits for the controller to commit. The response follows once all live brokers have applied them and everything
/// before them. A proposal without edits gets the controller's position at once.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Proposal {
    /// The state that the edits were planned on.
    pub(crate) base: Option<Position>,
    pub(crate) edits: Vec<Edit>,
}

impl Proposal {
    /// Nothing was written, because a record has changed since `base`.
    pub(crate) const CONFLICT: WireError = WireError::StaleBrokerEpoch;
}

impl JsonRequest for Proposal {
    const API: ApiVersions = ApiVersions {
        api: 70,
        first: 1,
        last: 1,
    };
    const MAX_BYTES: usize = 16 << 20;
    type Response = Position;
}

/// What a broker says of its mirror in each heartbeat.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) digest: u64,
    /// The end of the last page.
    pub(crate) received: Option<Position>,
    /// What the mirror has been compared with.
    pub(crate) merged: Option<Position>,
    /// What all shards have applied.
    pub(crate) applied: Option<Position>,
    pub(crate) offer: Option<Batch>,
}

impl Report {
    pub(crate) fn attach(&self, request: &mut SessionRequest) {
        let mut text = serde_json::to_vec(self).expect("numbers and text");
        text.resize(text.len().next_multiple_of(4), b' ');
        let partitions = text
            .as_chunks()
            .0
            .iter()
            .map(|word| u32::from_le_bytes(*word))
            .collect();
        request.dropped.push(PartitionsDropped {
            topic: CARRIER,
            partitions,
        });
    }

    /// `None` from a broker of an earlier release.
    pub(crate) fn attached(request: &SessionRequest) -> Option<Report> {
        let words = &request
            .dropped
            .iter()
            .find(|entry| entry.topic == CARRIER)?
            .partitions;
        let text: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        serde_json::from_slice(&text).ok()
    }
}

/// What a page continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Start {
    /// Nothing: all entries follow.
    Empty,
    /// The broker's own entries, which have the controller's digest.
    Digest(u64),
    After(Position),
}

/// Entries in a heartbeat response.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) start: Start,
    pub(crate) end: Position,
    pub(crate) is_last: bool,
    pub(crate) batch: Batch,
}

impl Page {
    /// The page as the last of a response's `topics`.
    pub(crate) fn carrier(&self) -> TopicState {
        let text = serde_json::to_string(self).expect("numbers and text");
        let (mut rest, mut settings) = (text.as_str(), Vec::new());
        while let Some((piece, next)) = (1..=rest.len().min(MAX_STRING))
            .rev()
            .find_map(|at| rest.split_at_checked(at))
        {
            settings.push(Setting {
                key: String::new(),
                value: piece.to_owned(),
            });
            rest = next;
        }
        TopicState {
            id: CARRIER,
            name: String::new(),
            settings,
            count: 0,
            partitions: Vec::new(),
        }
    }

    pub(crate) fn is_in(response: &SessionResponse) -> bool {
        response.topics.last().is_some_and(|topic| topic.id == CARRIER)
    }

    pub(super) fn take(response: &mut SessionResponse) -> Option<serde_json::Result<Page>> {
        let carrier = response.topics.pop_if(|topic| topic.id == CARRIER)?;
        let text: String = carrier.settings.into_iter().map(|piece| piece.value).collect();
        Some(serde_json::from_str(&text))
    }
}
