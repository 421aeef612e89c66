//! The messages between the threads of a broker. Those from one sender to one receiver arrive in order.

pub mod control;
pub mod step;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ringfence_engine::io::{ConnId, Socket};
use ringfence_protocol::connection::security::Identity;
use ringfence_protocol::exchange::SaslError;
use ringfence_protocol::kafka::RequestHeader;
use ringfence_protocol::native::balance::{BalanceRequest, BalanceStatus};
use ringfence_protocol::native::held::HeldDefaults;
use ringfence_protocol::native::scenario::{ScenarioReport, ScenarioRequest};
use ringfence_protocol::native::traffic::{Traffic, TrafficRequest};
use ringfence_protocol::native::{HelloRequest, Refusal};

use crate::coordinator::Ticket;
use crate::group::{GroupCall, GroupResult};
use crate::listener::call::{CallRef, Seq};
use crate::mailbox::control::{ControlCommand, ShardEvent};
use crate::security::admin::AdminRequest;
use crate::security::broker_settings::SettingsChange;
use crate::security::sasl::{Check, Verified};
use crate::security::{Access, SecurityState};
use crate::settings::live::LiveSettings;
use crate::share::{ShareMessage, ShareResult};
use crate::transaction::{TransactionCall, TransactionResult};
use crate::work::{Work, WorkDone};
use crate::{BufSlice, LeaderEpoch, PartitionId, ShardId, tier};

/// The sender or receiver of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Peer {
    /// Another shard of this process.
    Shard(ShardId),
    /// The control thread.
    Control,
}

/// A message between threads. Large payloads are boxed, because every mailbox slot has this size.
#[derive(Debug)]
pub enum Message {
    /// A connection changes shards.
    ConnectionTransfer(Box<ConnectionTransfer>),
    /// Home to owner: a part of a request.
    Work(Box<Work>),
    /// Home to owner: stop waiting and respond with what is available.
    CompleteNow(CallRef),
    /// Owner to home: the response to `Work`.
    WorkDone(Box<WorkDone>),
    /// Control thread to shard.
    Command(ControlCommand),
    /// Shard to control thread.
    ShardEvent(ShardEvent),
    /// A request to the group coordinator.
    Group(Ticket, Box<GroupCall>),
    /// The group coordinator's response.
    GroupDone(u64, Box<GroupResult>),
    /// A request to the transaction coordinator, or a marker for a partition.
    Transaction(Ticket, Box<TransactionCall>),
    /// The response to `Transaction`. That to a marker for the offsets topic is `GroupDone`.
    TransactionDone(u64, Box<TransactionResult>),
    Share(Box<ShareMessage>),
    /// The response to [`ShareMessage::Call`].
    ShareDone(u64, Box<ShareResult>),
    /// Asks the owning shard to send `Changed` once, when any of these partitions differs from the given state.
    Watch(Watcher, Vec<(PartitionId, Seen)>),
    /// Ends all watches of a fetch session.
    Unwatch(Watcher),
    /// The watched partitions that have changed.
    Changed(ConnId, Vec<PartitionId>),
    /// Addressed to [`Peer::Control`], but the driver runs it on a worker thread, because hashing would delay
    /// heartbeats. The response is [`SecurityEvent::Checked`].
    CheckLogin(Box<LoginCall>),
    /// Shard to control thread.
    SecurityAdmin(Box<SecurityCall>),
    /// Control thread or driver to shard.
    Security(Box<SecurityEvent>),
    /// Control thread to shard.
    Settings(Arc<LiveSettings>),
    /// Shard to control thread, with the number of its call.
    JsonCall(u64, Box<JsonCall>),
    /// To the next connection shard, which adds its report. The last one sends `JsonDone`.
    Traffic(Box<TrafficSurvey>),
    /// The response to `JsonCall`.
    JsonDone(u64, Box<JsonResult>),
    /// Addressed to [`Peer::Control`], but the driver runs it on a thread of the shard's own.
    Bucket(u64, Box<tier::Op>),
    /// The response to `Bucket`.
    BucketDone(u64, Box<Result<tier::Reply, tier::TierError>>),
}

/// A request of a JSON API that the control thread serves.
#[derive(Debug)]
pub enum JsonCall {
    Balance(BalanceRequest),
    Scenario(ScenarioRequest),
    HeldDefaults(HeldDefaults),
}

#[derive(Debug)]
pub enum JsonResult {
    Balance(Result<BalanceStatus, Refusal>),
    Scenario(Result<ScenarioReport, Refusal>),
    HeldDefaults(Result<(), Refusal>),
    Traffic(Traffic),
}

/// Clients see only the owners, so each of those also reports for its share of the connection shards.
#[derive(Debug)]
pub struct TrafficSurvey {
    pub(crate) call: CallRef,
    pub(crate) request: TrafficRequest,
    pub(crate) access: Access,
    pub(crate) reports: Vec<Traffic>,
}

/// A connection that is moving to the shard named in its Hello request.
#[derive(Debug)]
pub struct ConnectionTransfer {
    /// The descriptor; closed when dropped.
    pub socket: Socket,
    /// The peer's address.
    pub(crate) peer: SocketAddr,
    /// The Hello request, to which the new shard responds.
    pub(crate) hello: HelloRequest,
    /// The correlation id of the Hello request.
    pub(crate) correlation: u64,
    /// Bytes received after the Hello.
    pub(crate) rest: Vec<u8>,
}

/// The connection of a fetch session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Watcher {
    pub(crate) shard: ShardId,
    pub(crate) conn: ConnId,
}

/// The state of a partition as a consumer last saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seen {
    pub(crate) epoch: Option<LeaderEpoch>,
    pub(crate) high_watermark: i64,
    pub(crate) log_start: i64,
}

/// A login whose password or token has to be verified.
#[derive(Debug)]
pub struct LoginCall {
    pub conn: ConnId,
    pub seq: Seq,
    pub address: IpAddr,
    pub header: Option<RequestHeader>,
    pub listener: u16,
    pub check: Check,
}

/// A request to the service that keeps [`SecurityState`].
#[derive(Debug)]
pub enum SecurityCall {
    /// The response is [`SecurityEvent::AdminDone`].
    Admin(AdminCall),
    /// With the number of its call. The response is [`ControlCommand::AdminResponse`].
    AlterSettings(u64, SettingsChange),
}

/// An authorized request about users or ACLs.
#[derive(Debug)]
pub struct AdminCall {
    pub conn: ConnId,
    pub seq: Seq,
    pub principal: String,
    pub header: RequestHeader,
    pub request: AdminRequest,
}

#[derive(Debug)]
pub enum SecurityEvent {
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
        user: Result<Verified, SaslError>,
    },
    AdminDone {
        conn: ConnId,
        seq: Seq,
        response: Vec<BufSlice>,
    },
}

impl From<SecurityEvent> for Message {
    fn from(event: SecurityEvent) -> Message {
        Message::Security(Box::new(event))
    }
}
