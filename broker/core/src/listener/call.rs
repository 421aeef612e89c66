//! Identifiers of requests in flight, by which a response finds its way back.

use crate::ShardId;

/// Identifies a request in flight at its home shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct CallRef {
    /// The shard with the connection.
    pub(crate) home: ShardId,
    /// The request's id on that shard.
    pub(crate) call: u64,
}

impl CallRef {
    /// For work whose result no request waits for.
    pub(crate) fn unclaimed(home: ShardId) -> CallRef {
        CallRef { home, call: u64::MAX }
    }
}

/// The sequence number of a request on its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seq(pub u64);
