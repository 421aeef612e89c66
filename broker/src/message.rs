//! The messages between shards that the public [`crate::event::Mail`] cannot take, as it is exhaustive.

use ringfence_engine::io::ConnId;
use ringfence_engine::types::{LeaderEpoch, PartitionId, ShardId};

use crate::group::{GroupCall, GroupResult, Ticket};
use crate::kafka::RequestHeader;
use crate::listener::Seq;
use crate::security::admin::AdminRequest;
use crate::security::sasl::PasswordCheck;
use crate::security::{Identity, SecurityState};
use ringfence_engine::io::buf::BufSlice;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// A message from one shard to another, which their driver delivers in order.
#[derive(Debug)]
pub struct Envelope(pub(crate) Message);

#[derive(Debug)]
pub(crate) enum Message {
    /// From the shell.
    Security(Box<SecurityEvent>),
    /// To the coordinator.
    Group(Ticket, Box<GroupCall>),
    /// Its response to a call.
    GroupDone(u64, Box<GroupResult>),
    /// To an owner: report once when these partitions are no longer as seen.
    Watch(Watcher, Vec<(PartitionId, Seen)>),
    Unwatch(Watcher),
    /// That report.
    Changed(ConnId, Vec<PartitionId>),
}

/// The connection of a fetch session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Watcher {
    pub(crate) shard: ShardId,
    pub(crate) conn: ConnId,
}

/// What a consumer knows of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) epoch: Option<LeaderEpoch>,
    pub(crate) high_watermark: i64,
    pub(crate) log_start: i64,
}

/// What a shard needs other threads for.
#[derive(Debug)]
pub(crate) enum SecurityCall {
    Check {
        conn: ConnId,
        seq: Seq,
        address: IpAddr,
        header: Option<RequestHeader>,
        check: PasswordCheck,
    },
    Admin(AdminCall),
}

/// An authorized request about users or ACLs.
#[derive(Debug)]
pub(crate) struct AdminCall {
    pub(crate) conn: ConnId,
    pub(crate) seq: Seq,
    pub(crate) principal: String,
    pub(crate) header: RequestHeader,
    pub(crate) request: AdminRequest,
}

#[derive(Debug)]
pub(crate) enum SecurityEvent {
    State(Arc<SecurityState>),
    /// Comes before the connection's first byte.
    Identified {
        conn: ConnId,
        listener: u16,
        peer: SocketAddr,
        identity: Identity,
    },
    Checked {
        conn: ConnId,
        seq: Seq,
        header: Option<RequestHeader>,
        user: Option<String>,
    },
    AdminDone {
        conn: ConnId,
        seq: Seq,
        response: Vec<BufSlice>,
    },
}

impl From<SecurityEvent> for Envelope {
    fn from(event: SecurityEvent) -> Envelope {
        Envelope(Message::Security(Box::new(event)))
    }
}
