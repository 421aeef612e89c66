//! The registry's messages between brokers and the controller.

use ringfence_protocol::native::Api;
use ringfence_protocol::native::json::JsonRequest;
use serde::{Deserialize, Serialize};

use super::{Batch, Edit};
use crate::WireError;

/// A state of the controller's registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The id of the controller's term.
    pub term: u64,
    pub sequence: u64,
}

impl Position {
    pub fn includes(self, other: Position) -> bool {
        self.term == other.term && self.sequence >= other.sequence
    }
}

/// Edits for the controller to commit. The response follows once all live brokers have applied them and everything
/// before them. A proposal without edits gets the controller's position at once.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Proposal {
    /// The state that the edits were planned on.
    pub base: Option<Position>,
    pub edits: Vec<Edit>,
}

impl Proposal {
    /// Nothing was written, because a record has changed since `base`.
    pub const CONFLICT: WireError = WireError::StaleBrokerEpoch;
}

impl JsonRequest for Proposal {
    const API: Api = Api::Proposal;
    const MAX_BYTES: usize = 16 << 20;
    type Response = Position;
}

/// What a broker says of its mirror in each heartbeat.
#[derive(Debug, Default, Serialize, Deserialize)]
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

/// What a page continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// Nothing: all entries follow.
    Empty,
    /// The broker's own entries, which have the controller's digest.
    Digest(u64),
    After(Position),
}

/// Entries in a heartbeat response.
#[derive(Debug, Serialize, Deserialize)]
pub struct Page {
    pub start: Start,
    pub end: Position,
    pub is_last: bool,
    pub batch: Batch,
}
