//! What handles ask of the [sequencer](super::sequencer).

use std::ops::Range;

use smallvec::SmallVec;

use super::backlog::Charge;
use super::failure::{Notice, Stamp};
use super::pending::Reply;
use super::waiter::Waiter;
use super::{EngineError, Fetched, LogHandle, LogStatus};
use crate::store::write::Part;
use crate::types::{LeaderEpoch, Offset, PartitionId, TopicId};

/// The topic of a library's logs. It is stored.
pub(super) const LOGS: TopicId = TopicId(*b"ringfence-embed\0");

pub(super) type LogIds = SmallVec<PartitionId, 1>;

/// Which records a query sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Durable,
    /// Also those of the earlier appends that are still on their way to the disk.
    Pending,
}

pub(super) struct Change {
    /// They are distinct. Only a write or a listing can have several, and only a listing none.
    pub(super) logs: LogIds,
    pub(super) kind: ChangeKind,
    pub(super) stamp: Stamp,
    pub(super) ack: Ack,
    pub(super) _charge: Option<Charge>,
}

pub(super) enum ChangeKind {
    /// Serves the log. With `creates`, it need not exist.
    Open {
        creates: bool,
    },
    /// Adds those of its logs that exist to its reply.
    List,
    Write(SmallVec<Part, 1>),
    /// Sets the value that an earlier release has stored, which even a fenced log takes.
    Convert(SmallVec<Part, 1>),
    StartEpoch(LeaderEpoch),
    Truncate(Offset),
    Trim(Offset),
    Reset(Offset),
    Delete,
    /// The handle has found the call invalid. It fails in its turn, so that it cancels the later ones.
    Refused(EngineError),
}

impl ChangeKind {
    /// Whether it neither cancels other changes nor is cancelled.
    pub(super) fn is_lookup(&self) -> bool {
        matches!(self, ChangeKind::Open { .. } | ChangeKind::List)
    }

    /// Whether the store shows its records before they are durable, so that queries have to wait.
    pub(super) fn is_visible_early(&self) -> bool {
        match self {
            ChangeKind::Write(parts) => parts.iter().any(|it| it.value.is_some()),
            _ => true,
        }
    }
}

/// The reply to a change, and what it will say.
pub(super) enum Ack {
    Done(Reply<()>),
    Offset(Reply<Offset>, Offset),
    /// With each append's part, and its position there.
    Offsets(Reply<Vec<Offset>>, Vec<(usize, usize)>, Vec<Offset>),
    Opened(Reply<LogHandle>, LogHandle),
    Found(Reply<Option<LogHandle>>, Option<LogHandle>),
    Listed(Reply<Vec<u32>>, Vec<u32>),
}

impl Ack {
    /// Takes the offsets of a write that was accepted.
    pub(super) fn note_offsets(&mut self, parts: &[Part]) {
        let base =
            |(part, append): (usize, usize)| parts[part].appends[append].base.expect("it was accepted");
        match self {
            Ack::Offset(_, offset) => *offset = base((0, 0)),
            Ack::Offsets(_, places, offsets) => offsets.extend(places.drain(..).map(base)),
            Ack::Done(_) | Ack::Opened(..) | Ack::Found(..) | Ack::Listed(..) => {}
        }
    }

    /// Completes a listing with these logs.
    pub(super) fn note_logs<'a>(&mut self, logs: impl Iterator<Item = &'a PartitionId>) {
        if let Ack::Listed(_, numbers) = self {
            numbers.extend(logs.map(|id| id.index));
            numbers.sort_unstable();
        }
    }

    /// Returns the caller, who is still to be woken.
    #[must_use]
    pub(super) fn succeed(self) -> Option<Waiter> {
        match self {
            Ack::Done(reply) => reply.store(Ok(())),
            Ack::Offset(reply, offset) => reply.store(Ok(offset)),
            Ack::Offsets(reply, _, offsets) => reply.store(Ok(offsets)),
            Ack::Opened(reply, log) => reply.store(Ok(log)),
            Ack::Found(reply, log) => reply.store(Ok(log)),
            Ack::Listed(reply, numbers) => reply.store(Ok(numbers)),
        }
    }

    pub(super) fn fail(self, error: EngineError, notice: Notice) {
        match self {
            Ack::Done(reply) => reply.fail(error, notice),
            Ack::Offset(reply, _) => reply.fail(error, notice),
            Ack::Offsets(reply, ..) => reply.fail(error, notice),
            Ack::Opened(reply, _) => reply.fail(error, notice),
            Ack::Found(reply, _) => reply.fail(error, notice),
            Ack::Listed(reply, _) => reply.fail(error, notice),
        }
    }
}

pub(super) enum Query {
    Read(Span, Reply<Fetched>),
    Status(Scope, Reply<LogStatus>),
    Value(Reply<Option<Vec<u8>>>),
    WaitFor(Offset, Reply<()>),
    EpochEnd(LeaderEpoch, Reply<Option<(LeaderEpoch, Offset)>>),
}

impl Query {
    /// Whether its answer must reflect only durable changes.
    pub(super) fn needs_durable_state(&self) -> bool {
        match self {
            Query::Read(Span { scope, .. }, _) | Query::Status(scope, _) => *scope == Scope::Durable,
            Query::Value(_) | Query::EpochEnd(..) => true,
            Query::WaitFor(..) => false,
        }
    }

    pub(super) fn fail(self, error: EngineError) {
        match self {
            Query::Read(_, reply) => reply.send(Err(error)),
            Query::Status(_, reply) => reply.send(Err(error)),
            Query::Value(reply) => reply.send(Err(error)),
            Query::WaitFor(_, reply) => reply.send(Err(error)),
            Query::EpochEnd(_, reply) => reply.send(Err(error)),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Span {
    pub(super) offsets: Range<Offset>,
    pub(super) max_bytes: usize,
    pub(super) scope: Scope,
}

impl Span {
    pub(super) fn is_one_record(&self) -> bool {
        self.offsets.end.0.checked_sub(self.offsets.start.0) == Some(1)
    }
}
