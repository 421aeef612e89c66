//! Further messages between shards. The public [`crate::core::event::Mail`] is exhaustive, so it cannot gain variants.

use ringfence_engine::io::ConnId;
use ringfence_engine::types::{LeaderEpoch, PartitionId, ShardId};

use crate::core::group::{GroupCall, GroupResult, Ticket};
use crate::core::listener::Seq;
use crate::core::security::admin::AdminRequest;
use crate::core::security::sasl::PasswordCheck;
use crate::core::security::{Identity, SecurityState};
use crate::protocol::kafka::RequestHeader;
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
    /// A request to the group coordinator.
    Group(Ticket, Box<GroupCall>),
    /// The group coordinator's response.
    GroupDone(u64, Box<GroupResult>),
    /// Asks the owning shard to send `Changed` once, when any of these partitions differs from the given state.
    Watch(Watcher, Vec<(PartitionId, Seen)>),
    Unwatch(Watcher),
    /// The watched partitions that have changed.
    Changed(ConnId, Vec<PartitionId>),
}

/// The connection of a fetch session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Watcher {
    pub(crate) shard: ShardId,
    pub(crate) conn: ConnId,
}

/// The state of a partition as a consumer last saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) epoch: Option<LeaderEpoch>,
    pub(crate) high_watermark: i64,
    pub(crate) log_start: i64,
}

/// Security work that a shard hands to other threads.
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
    /// Delivered before the connection's first byte.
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
