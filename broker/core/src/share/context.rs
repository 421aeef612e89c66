//! What share groups see of their shard, and what they ask of it.

use std::collections::VecDeque;
use std::ops::{Deref, Range};

use ringfence_protocol::native::share::{StateRequest, StateResponse};
use ringfence_protocol::native::{EpochLookup, FetchPartition, Isolation, OffsetLookup};
use ringfence_protocol::topic_name::OFFSETS_TOPIC;

use super::lag::Place;
use super::message::{OwnerMessage, SessionEvent, ShareMessage, ShareResult};
use super::starts::StartLookup;
use crate::coordinator::{Ticket, topic};
use crate::group::GroupResult;
use crate::listener::call::CallRef;
use crate::metadata_cache::MetadataCache;
use crate::util::table::Table;
use crate::work::FetchResult;
use crate::{LeaderEpoch, Now, Offset, PartitionId, ShardId, WireError};

/// A log that this shard leads.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogView {
    pub(crate) epoch: LeaderEpoch,
    pub(crate) start: Offset,
    /// The high watermark, or for a committed read the last stable offset.
    pub(crate) end: Offset,
    /// The leader's epoch is durable, so it serves reads and lookups.
    pub(crate) is_served: bool,
}

pub(crate) trait Logs {
    fn view(&self, at: PartitionId, reads_committed: bool) -> Result<LogView, WireError>;

    /// An estimate.
    fn bytes(&self, at: PartitionId, offsets: Range<u64>) -> usize;
}

#[derive(Clone, Copy)]
pub(crate) struct Env<'a> {
    pub(crate) now: Now,
    pub(crate) shard: ShardId,
    pub(crate) metadata: &'a MetadataCache,
    pub(crate) logs: &'a dyn Logs,
}

#[derive(Debug)]
pub(crate) enum ShareIo {
    /// For any broker. The others concern a partition of this shard.
    State(StateRequest),
    Offset(OffsetLookup),
    EpochEnd(EpochLookup),
    Read(Isolation, FetchPartition),
}

#[derive(Debug)]
pub(crate) enum ShareIoResult {
    /// Also of a lookup.
    State(StateResponse),
    Read(FetchResult),
}

#[derive(Debug)]
pub(crate) enum Output {
    Send(ShardId, ShareMessage),
    Respond(Ticket, ShareResult),
    RespondForGroup(Ticket, GroupResult),
    /// It gets exactly one result, with this token.
    Io(u64, ShareIo),
}

/// Who waits for a result.
#[derive(Debug)]
pub(super) enum Purpose {
    Queue(u64),
    Visit(u64),
    Lag(Place),
    Start(StartLookup),
    /// Nobody does.
    Proposal,
}

#[derive(Debug, Default)]
pub(super) struct Effects {
    pub(super) outputs: VecDeque<Output>,
    purposes: Table<Purpose>,
}

pub(super) struct Context<'a> {
    env: Env<'a>,
    effects: &'a mut Effects,
}

impl<'a> Deref for Context<'a> {
    type Target = Env<'a>;

    fn deref(&self) -> &Env<'a> {
        &self.env
    }
}

impl<'a> Context<'a> {
    pub(super) fn new(env: Env<'a>, effects: &'a mut Effects) -> Context<'a> {
        Context { env, effects }
    }

    pub(super) fn output(&mut self, output: Output) {
        self.effects.outputs.push_back(output);
    }

    pub(super) fn submit(&mut self, purpose: Purpose, io: ShareIo) {
        let token = self.effects.purposes.insert(purpose);
        self.output(Output::Io(token, io));
    }

    pub(super) fn take_purpose(&mut self, token: u64) -> Option<Purpose> {
        self.effects.purposes.remove(token)
    }

    pub(super) fn owner_of(&self, at: PartitionId) -> ShardId {
        at.shard(self.metadata.node().shards)
    }

    pub(super) fn tell_owner(&mut self, owner: ShardId, message: OwnerMessage) {
        self.output(Output::Send(owner, ShareMessage::Owner(message)));
    }

    pub(super) fn tell_session(&mut self, request: CallRef, event: SessionEvent) {
        self.output(Output::Send(
            request.home,
            ShareMessage::Session(request.call, event),
        ));
    }
}

/// The partition whose leader serves it. Without an offsets topic, that is one that nobody leads.
pub(crate) fn target_of(request: &StateRequest, metadata: &MetadataCache) -> PartitionId {
    match (&request.group, metadata.named(OFFSETS_TOPIC)) {
        (None, _) => request.partition(),
        (Some(group), Some(offsets)) => topic::partition_of(offsets, group),
        (Some(_), None) => PartitionId::default(),
    }
}
