//! The messages between the shards that have a request's connection, its session and its partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_engine::io::ConnId;
use ringfence_protocol::kafka::share::AcquiredRecords;

use super::Acknowledgements;
use crate::coordinator::{Ticket, topic};
use crate::listener::call::CallRef;
use crate::security::Access;
use crate::{BufSlice, GroupError, MonoTime, PartitionId, ShardId};

pub(super) type Connection = (ShardId, ConnId);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionKey {
    pub(crate) group: Arc<str>,
    pub(crate) member: Arc<str>,
    /// The shard that a shard-aware listener presents as a broker of its own.
    pub(crate) presented: Option<ShardId>,
}

impl SessionKey {
    /// A client may use one session on several connections, which reach different shards.
    pub(crate) fn shard(&self, shards: u16) -> ShardId {
        (self.presented).unwrap_or_else(|| ShardId(topic::index_of(&self.member, shards.into()) as u16))
    }
}

/// A ShareFetch or ShareAcknowledge of a client that may read the group.
#[derive(Debug)]
pub struct ShareCall {
    pub(crate) key: SessionKey,
    pub(crate) epoch: i32,
    /// Set when it is submitted.
    pub(crate) connection: Option<Connection>,
    pub(crate) access: Access,
    pub(crate) acknowledgements: Vec<(PartitionId, Result<Acknowledgements, GroupError>)>,
    pub(crate) fetch: Option<FetchOptions>,
}

#[derive(Debug)]
pub(crate) struct FetchOptions {
    pub(crate) added: Vec<PartitionId>,
    pub(crate) forgotten: Vec<PartitionId>,
    /// It changes the session, but does not fetch.
    pub(crate) only_renews: bool,
    pub(crate) max_wait_ms: u32,
    pub(crate) allowance: Allowance,
}

/// What a fetch may still acquire.
#[derive(Debug, Clone, Copy, Default)]
pub struct Allowance {
    pub(crate) records: u32,
    pub(crate) bytes: u32,
    /// It waits for this much before it takes its first record.
    pub(crate) min_bytes: u32,
    /// `records` may split a batch (KIP-1206).
    pub(crate) is_strict: bool,
    /// A [lot](super::lots) that it begins ends with the batch that brings it to so many offsets.
    pub(crate) lot_size: u32,
    /// As in Kafka, the client gets transaction markers, and acknowledges them as gaps.
    pub(crate) takes_markers: bool,
    pub(crate) has_records: bool,
}

impl Allowance {
    pub(super) fn is_spent(self) -> bool {
        self.records == 0 || self.bytes == 0
    }
}

/// One partition of a response.
#[derive(Debug, Default)]
pub struct Outcome {
    pub(crate) error: Option<GroupError>,
    pub(crate) acknowledge_error: Option<GroupError>,
    /// Whole batches, which may have further records.
    pub(crate) records: Vec<BufSlice>,
    pub(crate) acquired: Vec<AcquiredRecords>,
}

pub(crate) type ShareResult = Result<BTreeMap<PartitionId, Outcome>, GroupError>;

/// The part of a fetch that one shard owns.
#[derive(Debug)]
pub struct Interest {
    pub(super) request: CallRef,
    pub(super) key: SessionKey,
    pub(super) partitions: Vec<PartitionId>,
    /// When the session last gained a partition. A token that was not checked since then may have missed a reset.
    pub(super) since: MonoTime,
}

#[derive(Debug)]
pub enum ShareMessage {
    Call(Ticket, ShareCall),
    /// Ends the wait of a fetch.
    Hurry(Ticket),
    Disconnected(Connection),
    Owner(OwnerMessage),
    /// With the number of the request.
    Session(u64, SessionEvent),
}

#[derive(Debug)]
pub enum OwnerMessage {
    /// The response is [`SessionEvent::Acknowledged`].
    Acknowledge(CallRef, SessionKey, PartitionId, Acknowledgements),
    /// The response is [`SessionEvent::Visited`]. Without records, the fetch then waits for [`SessionEvent::Woken`].
    Visit(Arc<Interest>, Allowance),
    /// The fetch has ended.
    Leave(Arc<Interest>),
    /// The session has ended.
    Release(SessionKey),
}

#[derive(Debug)]
pub enum SessionEvent {
    Acknowledged(PartitionId, Option<GroupError>),
    Visited(Visited),
    Woken(ShardId),
}

#[derive(Debug, Default)]
pub struct Visited {
    pub(super) allowance: Allowance,
    /// Those with records or an error.
    pub(super) outcomes: BTreeMap<PartitionId, Outcome>,
    /// The partitions whose state the coordinator has yet to confirm.
    pub(super) loading: Vec<PartitionId>,
}
