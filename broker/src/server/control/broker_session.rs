//! A broker's session with the controller, and its connections to other brokers.
//!
//! The session carries metadata from the controller to the shards, and the shards' ISR change requests back. It is a
//! series of long-polling heartbeats, each of which completes when the metadata changes or after a short wait. A broker
//! with something to report sends the next one at once. Lost messages do no harm: the next response has the latest
//! records, and a leader repeats an ISR request that has no result.

mod forward;
mod freshness;
mod heartbeat;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{TcpStream, ToSocketAddrs};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfence_engine::io::Socket;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{PartitionId, ShardId};
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;

use super::controller_watch::ControllerWatch;
use crate::client::ClientError;
use crate::core::admin::{RequestOrigin, TopicChange};
use crate::core::command::ShardEvent;
use crate::core::metadata::copy::MetadataCopy;
use crate::core::metadata::records::FollowedRecord;
use crate::protocol::error::WireError;
use crate::protocol::native::{
    BrokerInfo, ClusterId, DiskId, FailedReplica, IsrProposal, NodeId, PartitionsDropped, ReplicaEnd,
    Response, SessionResponse,
};
use crate::server::store::etcd::Etcd;
use crate::server::tls::{Gateway, TlsState};
use crate::settings::live::LiveSettings;
use crate::settings::{HostPort, TopicSettings};
pub(super) use forward::ControllerLink;
use forward::is_for_controller;
use heartbeat::HeartbeatTask;
pub(super) use heartbeat::profile_of;

/// The timeout of a connection to another broker.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// An event for the control loop.
pub(super) enum SessionEvent {
    /// The connection to the cluster's etcd, or why this node cannot join.
    EtcdConnected(Result<Etcd, String>),
    /// A metadata update from the controller.
    Metadata {
        controller: NodeId,
        response: SessionResponse,
    },
    /// The controller knows these topic defaults, and the updates that follow are relative to them.
    Defaults(TopicSettings),
    ForShard(ShardId, crate::core::message::Message),
    /// The session ended.
    SessionEnded,
    /// The broker has no session, for this reason.
    Waiting(String),
    /// The cluster has rejected this process for good.
    Expelled(String),
    /// This process has [resumed a snapshot](crate::core::metadata::rollback).
    RolledBack,
    /// The controller considers this broker alive until this time, in monotonic nanoseconds.
    InSession {
        until: u64,
    },
    /// Another broker was dialed for a shard.
    Dialed {
        origin: ShardId,
        node: u32,
        shard: ShardId,
        socket: Option<(Socket, TlsState)>,
    },
    /// The controller's response to a forwarded admin request.
    AdminResponse {
        origin: RequestOrigin,
        response: Box<Response<BufSlice>>,
        change: Option<TopicChange>,
    },
    /// The change that this request made should have arrived by now.
    ChangeOverdue(RequestOrigin),
}

/// The content of the next heartbeat, and a signal to send it at once.
#[derive(Debug, Default)]
struct PendingHeartbeat {
    reports: RefCell<HeartbeatReports>,
    send_now: Notify,
    /// See [`BrokerSession::request_full_update`].
    wants_full_update: Cell<bool>,
    freshness: freshness::Freshness,
}

#[derive(Debug, Default, Clone)]
struct HeartbeatReports {
    wanted: BTreeMap<PartitionId, IsrProposal>,
    dropped: Vec<PartitionsDropped>,
    ends: Vec<ReplicaEnd>,
    leaving: bool,
    verified: bool,
    fenced: Vec<ShardId>,
    suspect: Vec<FailedReplica>,
}

/// What a session starts with.
pub(super) struct SessionSetup {
    pub(super) gateway: Arc<Gateway>,
    pub(super) store: Etcd,
    pub(super) controller_watch: ControllerWatch,
    pub(super) cluster: ClusterId,
    pub(super) broker: BrokerInfo,
    pub(super) disk: DiskId,
    /// The controller epoch and store revision that this data directory last followed.
    pub(super) followed: FollowedRecord,
    pub(super) copy: Rc<RefCell<MetadataCopy>>,
    pub(super) mirror: super::security::SharedMirror,
    /// See [`Boot`](crate::core::metadata::boot::Boot).
    pub(super) rebooted: bool,
    pub(super) lives: Vec<u64>,
    pub(super) drives: crate::core::metadata::drives::DriveIds,
    /// The source of its [profile](crate::core::controller::defaults).
    pub(super) live_settings: tokio::sync::watch::Receiver<Arc<LiveSettings>>,
    pub(super) stats: Vec<Arc<crate::core::stats::ShardStats>>,
    /// The session timeout.
    pub(super) session_ns: u64,
    /// See [`ControllerCandidate`](super::candidate::ControllerCandidate::last_response_at).
    pub(super) last_response_at: Rc<Cell<Instant>>,
}

/// The control loop's handle to the session.
pub(super) struct BrokerSession {
    gateway: Arc<Gateway>,
    session_events: UnboundedSender<SessionEvent>,
    pending: Rc<PendingHeartbeat>,
    controller_watch: ControllerWatch,
    /// Addresses of the brokers.
    brokers: BTreeMap<u32, String>,
}

impl BrokerSession {
    /// Starts the session. The broker must already be listening.
    pub(super) fn join(setup: SessionSetup, session_events: UnboundedSender<SessionEvent>) -> BrokerSession {
        let member = BrokerSession {
            gateway: Arc::clone(&setup.gateway),
            session_events: session_events.clone(),
            pending: Rc::default(),
            controller_watch: setup.controller_watch.clone(),
            brokers: BTreeMap::new(),
        };
        let session = HeartbeatTask::new(setup, Rc::clone(&member.pending), session_events);
        tokio::task::spawn_local(session.run());
        member
    }

    /// Whether a shard's event is handled here in a cluster.
    pub(super) fn takes(event: &ShardEvent) -> bool {
        match event {
            ShardEvent::Dial { .. } | ShardEvent::AlterIsr { .. } | ShardEvent::LogEnds(_) => true,
            ShardEvent::AdminRequest { request, .. } => is_for_controller(request),
            _ => false,
        }
    }

    /// Updates the brokers' addresses.
    pub(super) fn set_brokers(&mut self, brokers: &[BrokerInfo]) {
        let address = |broker: &BrokerInfo| HostPort {
            host: broker.host.clone(),
            port: broker.port,
        };
        self.brokers = brokers
            .iter()
            .map(|broker| (broker.node.0, address(broker).to_string()))
            .collect();
    }

    /// Requests an ISR change.
    pub(super) fn request_isr_change(&self, wanted: IsrProposal) {
        self.update_reports(|reports| {
            reports.wanted.insert(wanted.partition, wanted);
        });
    }

    /// Reports deleted replicas.
    pub(super) fn dropped(&self, dropped: Vec<PartitionsDropped>) {
        if !dropped.is_empty() {
            self.update_reports(|reports| reports.dropped.extend(dropped));
        }
    }

    /// Sends log reports for a comparison.
    pub(super) fn ends(&self, ends: Vec<ReplicaEnd>) {
        self.update_reports(|reports| reports.ends.extend(ends));
    }

    /// Requests a controlled shutdown.
    pub(super) fn leave(&self) {
        self.update_reports(|reports| reports.leaving = true);
    }

    /// Notes that all local replicas are verified, so that heartbeats stop reporting the unclean shutdown to later
    /// controllers.
    pub(super) fn verified(&self) {
        self.pending.reports.borrow_mut().verified = true;
    }

    /// Reports the shards that accept no writes.
    pub(super) fn fenced(&self, shards: Vec<ShardId>) {
        if self.pending.reports.borrow().fenced != shards {
            self.update_reports(|reports| reports.fenced = shards);
        }
    }

    /// Reports the failed replicas.
    pub(super) fn suspect(&self, copies: Vec<FailedReplica>) {
        if self.pending.reports.borrow().suspect != copies {
            self.update_reports(|reports| reports.suspect = copies);
        }
    }

    /// Sends the next heartbeat at once.
    pub(super) fn report_now(&self) {
        self.pending.send_now.notify_one();
    }

    /// Reports this broker's defaults and asks for all topics again. [`SessionEvent::Defaults`] precedes them.
    pub(super) fn request_full_update(&self) {
        self.pending.wants_full_update.set(true);
    }

    fn update_reports(&self, change: impl FnOnce(&mut HeartbeatReports)) {
        change(&mut self.pending.reports.borrow_mut());
        self.pending.send_now.notify_one();
    }

    /// Connects to another broker; the socket comes as [`SessionEvent::Dialed`].
    pub(super) fn dial(&self, origin: ShardId, node: u32, shard: ShardId) {
        let address = self.brokers.get(&node).cloned();
        let gateway = Arc::clone(&self.gateway);
        let session_events = self.session_events.clone();
        tokio::task::spawn_local(async move {
            let socket = match address {
                Some(address) => connect(&gateway, address, node).await,
                None => None,
            };
            // Fails only while the thread shuts down.
            let _ = session_events.send(SessionEvent::Dialed {
                origin,
                node,
                shard,
                socket,
            });
        });
    }
}

fn not_controller(message: &str) -> ClientError {
    ClientError::refused(WireError::NotController, message)
}

async fn connect(gateway: &Gateway, address: String, node: u32) -> Option<(Socket, TlsState)> {
    let name = address.clone();
    // Names are resolved there too.
    let dial = move || {
        name.to_socket_addrs()
            .ok()?
            .find_map(|target| TcpStream::connect_timeout(&target, DIAL_TIMEOUT).ok())
    };
    let stream = tokio::task::spawn_blocking(dial).await.ok()??;
    let secured = tokio::time::timeout(DIAL_TIMEOUT, gateway.secure_link(stream, &address, node))
        .await
        .ok()?;
    secured.inspect_err(|error| gateway.report(&address, error)).ok()
}

fn timeout_error(address: &str, within: Duration) -> ClientError {
    ClientError::Disconnected {
        address: address.to_owned(),
        cause: format!("no response within {within:?}"),
    }
}
