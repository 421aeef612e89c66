//! The operations that a [sequencer](super::sequencer) runs, each on one of the store's partitions.

use std::ops::Range;

use super::backlog::Charge;
use super::pending::Reply;
use super::{Batch, EngineError, Fetched, LogStatus};
use crate::types::{LeaderEpoch, Offset, PartitionId, TopicId};

/// What a partition holds of its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Part {
    Records,
    /// Its last record is the log's value.
    Value,
    /// Exists only during a [rewrite](super::rewrite).
    Rewrite,
}

impl Part {
    const ALL: [Part; 3] = [Part::Records, Part::Value, Part::Rewrite];

    /// These are stored.
    const fn topic(self) -> TopicId {
        TopicId(match self {
            Part::Records => *b"ringfence-embed\0",
            Part::Value => *b"ringfence-value\0",
            Part::Rewrite => *b"ringfence-redo\0\0",
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Key {
    pub(super) log: u32,
    pub(super) part: Part,
}

impl Key {
    pub(super) fn of(id: PartitionId) -> Option<Key> {
        let part = Part::ALL.into_iter().find(|part| part.topic() == id.topic)?;
        Some(Key { log: id.index, part })
    }

    pub(super) fn partition(self) -> PartitionId {
        PartitionId {
            topic: self.part.topic(),
            index: self.log,
        }
    }
}

/// Which records a query sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Durable,
    /// Also those of the earlier appends that are still on their way to the disk.
    Pending,
}

pub(super) enum Operation {
    Open(Reply<()>),
    Append(Append),
    Query(Query),
    Change(Change, Reply<()>),
}

pub(super) struct Append {
    pub(super) batch: Batch,
    /// The offset that its first record must get.
    pub(super) expected: Option<Offset>,
    pub(super) reply: Reply<Offset>,
    pub(super) _charge: Option<Charge>,
}

pub(super) enum Query {
    Read(Span, Reply<Fetched>),
    Status(Scope, Reply<LogStatus>),
    WaitFor(Offset, Reply<()>),
    EpochEnd(LeaderEpoch, Reply<Option<(LeaderEpoch, Offset)>>),
    /// Completes when the store has accepted or refused the earlier appends.
    Accepted(Reply<()>),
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

#[derive(Debug, Clone, Copy)]
pub(super) enum Change {
    StartEpoch(LeaderEpoch),
    /// Between two batches.
    Truncate(Offset),
    /// Up to the log's end.
    Trim(Offset),
    /// Empties the log, and continues in epoch 0 at its start or at an offset outside it.
    Restart(Offset),
    Delete,
    /// Changes nothing, but completes only when the earlier appends have.
    Flush,
}

impl Operation {
    pub(super) fn is_change(&self) -> bool {
        matches!(self, Operation::Open(_) | Operation::Change(..))
    }

    /// Whether it depends on which of the earlier appends the store accepts.
    pub(super) fn needs_log_end(&self) -> bool {
        match self {
            Operation::Append(append) => append.expected.is_some(),
            Operation::Query(Query::Read(Span { scope, .. }, _) | Query::Status(scope, _)) => {
                *scope == Scope::Pending
            }
            Operation::Query(Query::Accepted(_)) => true,
            _ => false,
        }
    }

    pub(super) fn fail(self, error: EngineError) {
        match self {
            Operation::Open(reply)
            | Operation::Change(_, reply)
            | Operation::Query(Query::WaitFor(_, reply) | Query::Accepted(reply)) => reply.send(Err(error)),
            Operation::Append(append) => append.reply.send(Err(error)),
            Operation::Query(Query::Read(_, reply)) => reply.send(Err(error)),
            Operation::Query(Query::Status(_, reply)) => reply.send(Err(error)),
            Operation::Query(Query::EpochEnd(_, reply)) => reply.send(Err(error)),
        }
    }
}
