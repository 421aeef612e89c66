//! A [member](ringfence_core::control_thread::member)'s connections to the controller and to other brokers.

mod connector;
mod forward;
mod greeter;
mod pool;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringfence_client::executor::spawn_local;
use ringfence_client::{ClientConfig, ClientError, names};
use ringfence_core::control_thread::admin::{RequestOrigin, TopicChange};
use ringfence_core::control_thread::member::HeartbeatId;
use ringfence_core::mailbox::control::ShardEvent;
use ringfence_core::metadata::fenced::RegisteredBrokers;
use ringfence_core::metadata::unreached::Incarnation;
use ringfence_core::wire::Update;
use ringfence_engine::io::Socket;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::ShardId;
use ringfence_protocol::connection::HostPort;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{BrokerInfo, ClusterId, HelloRequest, Response, Role};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

use super::controller_watch::ControllerWatch;
use crate::store::etcd::Etcd;
use crate::tls::{Gateway, TlsState};
use connector::Connector;
pub(super) use connector::HeartbeatSender;
pub(super) use forward::ControllerLink;
use forward::is_for_controller;

/// The timeout of a connection to another broker.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// An event for the control loop.
pub(super) enum SessionEvent {
    /// The connection to the cluster's etcd, or why this node cannot join.
    EtcdConnected(Result<Etcd, String>),
    Connected(HeartbeatSender),
    Response(HeartbeatId, Box<Update>),
    Reached(Incarnation),
    ForShard(ShardId, ringfence_core::mailbox::Message),
    /// The connection to the controller has ended.
    Disconnected {
        is_copy_wanted: bool,
    },
    /// The broker has no session, for this reason.
    Waiting(String),
    /// The cluster has rejected this process for good.
    Expelled(String),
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

/// What a session starts with.
pub(super) struct SessionSetup {
    pub(super) gateway: Arc<Gateway>,
    pub(super) store: Etcd,
    pub(super) controller_watch: ControllerWatch,
    pub(super) cluster: ClusterId,
    pub(super) broker: BrokerInfo,
    /// The session timeout.
    pub(super) session: Duration,
    /// See [`ControllerCandidate`](super::candidate::ControllerCandidate::last_response_at).
    pub(super) last_response_at: Rc<Cell<Instant>>,
}

impl SessionSetup {
    fn hello(&self) -> HelloRequest {
        HelloRequest {
            role: Role::Broker,
            cluster: self.cluster,
            node: Some(self.broker.node),
            generation: self.broker.generation,
            shard: None,
            software: ClientConfig::new("").software,
        }
    }
}

/// The control loop's handle to the session.
pub(super) struct BrokerSession {
    gateway: Arc<Gateway>,
    session_events: UnboundedSender<SessionEvent>,
    /// The monotonic time as of which the broker has all metadata.
    current_as_of: watch::Sender<u64>,
    controller_watch: ControllerWatch,
    pool: Rc<pool::Pool>,
    greeter: greeter::Greeter,
    /// Addresses of the brokers.
    brokers: BTreeMap<u32, String>,
}

impl BrokerSession {
    /// Starts the session. The broker must already be listening.
    pub(super) fn join(setup: SessionSetup, session_events: UnboundedSender<SessionEvent>) -> BrokerSession {
        let session = BrokerSession {
            gateway: Arc::clone(&setup.gateway),
            session_events: session_events.clone(),
            current_as_of: watch::Sender::default(),
            controller_watch: setup.controller_watch.clone(),
            pool: Rc::new(pool::Pool::new(Arc::clone(&setup.gateway))),
            greeter: greeter::Greeter::new(&setup, session_events.clone()),
            brokers: BTreeMap::new(),
        };
        spawn_local(Connector::new(setup, session_events).run());
        session
    }

    /// Whether a shard's event is handled here in a cluster.
    pub(super) fn takes(event: &ShardEvent) -> bool {
        match event {
            ShardEvent::Dial { .. }
            | ShardEvent::AlterIsr { .. }
            | ShardEvent::LogEnds(_)
            | ShardEvent::Silence(_)
            | ShardEvent::ReadyToHandOver(_) => true,
            ShardEvent::AdminRequest { request, .. } => is_for_controller(request),
            _ => false,
        }
    }

    /// Updates the brokers' addresses. New names are looked up now, so that no failover has to wait for DNS.
    pub(super) fn set_brokers(&mut self, brokers: &RegisteredBrokers) {
        let address = |broker: &BrokerInfo| HostPort {
            host: broker.host.clone(),
            port: broker.port,
        };
        let addresses = BTreeMap::from_iter(brokers.iter().map(|it| (it.node.0, address(it).to_string())));
        for (_, address) in addresses
            .iter()
            .filter(|(node, it)| self.brokers.get(node) != Some(it))
        {
            let address = address.clone();
            spawn_local(async move {
                if let Err(error) = names::resolve(&address).await {
                    tracing::warn!(%error, "the name that a broker advertises has no address");
                }
            });
        }
        self.brokers = addresses;
    }

    /// Dials these brokers, and no others, until each has come as [`SessionEvent::Reached`].
    pub(super) fn reach(&mut self, peers: Vec<Incarnation>) {
        let with_address = |peer: Incarnation| Some((peer, self.brokers.get(&peer.node.0)?.clone()));
        self.greeter
            .set_targets(peers.into_iter().filter_map(with_address).collect());
    }

    pub(super) fn set_current_as_of(&self, time: u64) {
        self.current_as_of.send_replace(time);
    }

    /// Connects to another broker; the socket comes as [`SessionEvent::Dialed`].
    pub(super) fn dial(&self, origin: ShardId, node: u32, shard: ShardId) {
        let address = self.brokers.get(&node).cloned();
        let gateway = Arc::clone(&self.gateway);
        let session_events = self.session_events.clone();
        spawn_local(async move {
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
    let targets = names::resolve(&address).await.ok()?;
    let buffers = gateway.link_buffers;
    let dial = move || {
        targets
            .iter()
            .find_map(|target| buffers.connect(*target, DIAL_TIMEOUT).ok())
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
