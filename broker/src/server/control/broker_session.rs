//! A broker's session with the controller, and its connections to other brokers.
//!
//! The session carries metadata from the controller to the shards, and the shards' ISR change requests back. It is a
//! series of long-polling heartbeats, each of which completes when the metadata changes or after a short wait. A broker
//! with something to report sends the next one at once. Lost messages do no harm: the next response has the latest
//! records, and a leader repeats an ISR request that has no result.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::net::{TcpStream, ToSocketAddrs};
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringfence_engine::io::Socket;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::uring::now;
use ringfence_engine::types::{PartitionId, ShardId};
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::controller_watch::ControllerIdentity;
use super::controller_watch::{ActiveController, ControllerWatch, is_refused};
use crate::client::client_hello;
use crate::client::{Bytes, ClientConfig, ClientError, Connection};
use crate::core::admin::RequestOrigin;
use crate::core::command::ShardEvent;
use crate::core::controller::SHORT_SESSION_NS;
use crate::core::metadata::ControllerEpoch;
use crate::core::metadata::copy::MetadataCopy;
use crate::core::metadata::records::FollowedRecord;
use crate::protocol::error::WireError;
use crate::protocol::native::{
    BrokerInfo, ClusterId, DiskId, FailedReplica, HelloRequest, IsrProposal, NodeId, PartitionsDropped,
    Refusal, ReplicaEnd, Request, Response, Role, SessionRequest, SessionResponse,
};
use crate::server::store::etcd::Etcd;
use crate::server::tls::{Gateway, TlsState};
use crate::settings::HostPort;
use std::sync::Arc;

/// How long the controller may park a heartbeat, and so the heartbeat interval.
const WAIT_MS: u32 = 300;
/// The session is reconnected after this long without a response.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of a forwarded admin request, since the controller's host may fail silently.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before the controller is dialed again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// A broker that is refused as a duplicate for this many session timeouts exits. A previous incarnation would have
/// expired by then.
const DUPLICATE_ID_SESSIONS: u32 = 3;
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
    /// The session ended.
    SessionEnded,
    /// The broker has no session, for this reason.
    Waiting(String),
    /// The cluster has rejected this process for good.
    Expelled(String),
    /// The controller considers this broker alive until this time, in monotonic nanoseconds.
    InSession { until: u64 },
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
    },
}

/// The content of the next heartbeat, and a signal to send it at once.
#[derive(Debug, Default)]
struct PendingHeartbeat {
    reports: RefCell<HeartbeatReports>,
    send_now: Notify,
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
    /// See [`Boot`](crate::core::metadata::catalog::Boot).
    pub(super) rebooted: bool,
    pub(super) lives: Vec<u64>,
    /// See [`crate::core::controller::defaults`].
    pub(super) profile: Vec<ReplicaEnd>,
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
        let session = HeartbeatTask {
            setup,
            pending: Rc::clone(&member.pending),
            session_events,
            epoch: ControllerEpoch(0),
            known: 0,
            is_controller_local: false,
            sent_at: VecDeque::new(),
            published_deadline: 0,
            refused_since: None,
            is_copy_wanted: false,
        };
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

    /// Forwards an admin request to the controller. Each uses its own connection: responses are ordered, and a slow one
    /// must delay neither other requests nor heartbeats.
    pub(super) fn forward(&self, origin: RequestOrigin, request: Request<BufSlice>) {
        let mut controller_watch = self.controller_watch.clone();
        let gateway = Arc::clone(&self.gateway);
        let session_events = self.session_events.clone();
        tokio::task::spawn_local(async move {
            let active = controller_watch.borrow().clone();
            let response = match (active, to_client_request(request)) {
                (Some(active), Some(request)) => {
                    // A frozen controller never responds, and its successor does not know the request.
                    let replaced = controller_watch.wait_for(|now| now.as_ref() != Some(&active));
                    tokio::select! {
                        biased;
                        response = send_to_controller(&gateway, &active.identity, &request) => response,
                        _ = replaced => Err(not_controller("the controller has changed; retry")),
                    }
                }
                (_, _) => Err(not_controller("there is no controller at the moment; retry")),
            };
            let response = Box::new(response.map_or_else(refused, from_client_response));
            let _ = session_events.send(SessionEvent::AdminResponse { origin, response });
        });
    }
}

async fn send_to_controller(
    gateway: &Gateway,
    ControllerIdentity { node, address, .. }: &ControllerIdentity,
    request: &Request<Bytes>,
) -> Result<Response<Bytes>, ClientError> {
    let config = ClientConfig {
        connect_timeout: DIAL_TIMEOUT,
        ..ClientConfig::new(address)
    };
    let connection = Connection::open_with(
        address,
        client_hello(None, &config.software),
        &config,
        &gateway.credentials(Some(*node)),
    )
    .await?;
    let response = tokio::time::timeout(FORWARD_TIMEOUT, connection.request(request));
    response
        .await
        .unwrap_or_else(|_| Err(timeout_error(address, FORWARD_TIMEOUT)))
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

/// Whether an admin request must be forwarded to the controller.
fn is_for_controller(request: &Request<BufSlice>) -> bool {
    matches!(
        request,
        Request::CreateTopic(_)
            | Request::DeleteTopic(_)
            | Request::AlterTopic(_)
            | Request::AddPartitions(_)
            | Request::Elect(_)
            | Request::Reassign(_)
            | Request::ListDeletions
            | Request::ForgetBroker(_)
            | Request::Throttle(_)
    )
}

/// Converts a request for the controller to the client library's buffer type.
fn to_client_request(request: Request<BufSlice>) -> Option<Request<Bytes>> {
    Some(match request {
        Request::Elect(request) => Request::Elect(request),
        Request::Reassign(request) => Request::Reassign(request),
        Request::CreateTopic(request) => Request::CreateTopic(request),
        Request::DeleteTopic(request) => Request::DeleteTopic(request),
        Request::AlterTopic(request) => Request::AlterTopic(request),
        Request::AddPartitions(request) => Request::AddPartitions(request),
        Request::ListDeletions => Request::ListDeletions,
        Request::ForgetBroker(request) => Request::ForgetBroker(request),
        Request::Throttle(request) => Request::Throttle(request),
        _ => return None,
    })
}

/// Converts the controller's response back.
fn from_client_response(response: Response<Bytes>) -> Response<BufSlice> {
    match response {
        Response::CreateTopic(response) => Response::CreateTopic(response),
        Response::DeleteTopic => Response::DeleteTopic,
        Response::AlterTopic => Response::AlterTopic,
        Response::AddPartitions => Response::AddPartitions,
        Response::Elect(results) => Response::Elect(results),
        Response::Reassign => Response::Reassign,
        Response::ListDeletions(deletions) => Response::ListDeletions(deletions),
        Response::ForgetBroker => Response::ForgetBroker,
        Response::Throttle => Response::Throttle,
        Response::Refused(refusal) => Response::Refused(refusal),
        other => {
            tracing::error!(?other, "unexpected response type from the controller");
            Response::Refused(Refusal::of(WireError::UnknownServerError))
        }
    }
}

fn refused(error: ClientError) -> Response<BufSlice> {
    Response::Refused(match error {
        ClientError::Refused { error, message } => Refusal::because(error, message),
        error => Refusal::because(
            WireError::NotController,
            format!("no response from the controller: {error}"),
        ),
    })
}

/// The task that sends heartbeats.
struct HeartbeatTask {
    setup: SessionSetup,
    pending: Rc<PendingHeartbeat>,
    session_events: UnboundedSender<SessionEvent>,
    /// The controller epoch and revision of the metadata that this broker has.
    epoch: ControllerEpoch,
    known: u64,
    /// The controller is in this process.
    is_controller_local: bool,
    /// When each unanswered heartbeat was sent, in monotonic nanoseconds.
    sent_at: VecDeque<u64>,
    /// The session deadline last sent to the shards.
    published_deadline: u64,
    /// Since when the controller has refused this node id as a duplicate.
    refused_since: Option<Instant>,
    is_copy_wanted: bool,
}

type HeartbeatResult = Result<Response<Bytes>, ClientError>;

impl HeartbeatTask {
    async fn run(mut self) {
        let mut last_error = String::new();
        let mut deposed = None;
        while !self.session_events.is_closed() {
            let Ok(active) = self
                .setup
                .controller_watch
                .wait_for(Option::is_some)
                .await
                .map(|active| active.clone())
            else {
                return;
            };
            let Some(active) = active else { continue };
            self.is_controller_local = active.identity.node == self.setup.broker.node.0;
            let error = self.run_session(&active, &mut last_error).await;
            self.is_copy_wanted = error.wire() == Some(MetadataCopy::WANTED);
            let is_over = self.is_refused_for_good(&error);
            let error = error.to_string();
            if is_over {
                // Fails only while the thread shuts down.
                let _ = self.session_events.send(SessionEvent::Expelled(error));
                return;
            }
            if last_error != error {
                tracing::warn!(controller = %active.identity.address, %error, "no session with the controller; retrying");
                let _ = self.session_events.send(SessionEvent::Waiting(error.clone()));
                last_error = error;
            }
            let is_current = self.setup.controller_watch.borrow().as_ref() == Some(&active);
            if is_current && deposed != Some(active.term) && self.has_controller_ended(&active).await {
                deposed = Some(active.term);
                self.depose(&active).await;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Connects to a controller and sends heartbeats until the session fails.
    async fn run_session(&mut self, active: &ActiveController, last_error: &mut String) -> ClientError {
        let ActiveController { identity, .. } = active;
        if !identity.is_address_usable() {
            let message = format!(
                "the controller, node {}, advertises the loopback address {}: start it with --control \
                 ADDRESS:PORT",
                identity.node, identity.address
            );
            return not_controller(&message);
        }
        // A connection to a dead host hangs, while the next controller waits for this broker.
        let greeted = tokio::select! {
            greeted = self.open_connection(&identity.address, identity.node) => greeted,
            () = replaced(self.setup.controller_watch.clone(), active) => Err(replaced_error()),
        };
        match greeted {
            Ok(connection) => {
                let error = self.heartbeat_loop(active, &connection, last_error).await;
                // Fails only while the thread shuts down.
                let _ = self.session_events.send(SessionEvent::SessionEnded);
                error
            }
            Err(error) => error,
        }
    }

    /// Whether another process has this node id for good. A previous incarnation that has just ended still counts as
    /// alive for one session timeout.
    fn is_refused_for_good(&mut self, error: &ClientError) -> bool {
        if error.wire() != Some(WireError::DuplicateBrokerRegistration) {
            self.refused_since = None;
            return false;
        }
        let since = *self.refused_since.get_or_insert_with(Instant::now);
        let session = Duration::from_nanos(self.setup.session_ns);
        since.elapsed() > session * DUPLICATE_ID_SESSIONS
    }

    /// Whether the controller's process has ended: its port refuses two connections in a row.
    async fn has_controller_ended(&self, active: &ActiveController) -> bool {
        if !active.identity.is_address_usable() || !is_refused(active.identity.address.clone()).await {
            return false;
        }
        tokio::time::sleep(RETRY_DELAY).await;
        is_refused(active.identity.address.clone()).await
    }

    /// Deletes the key of a dead controller, so that the election need not wait for its lease to expire.
    async fn depose(&self, active: &ActiveController) {
        match self.setup.store.depose(active.term).await {
            Ok(true) => tracing::info!(
                node = active.identity.node,
                "the controller is down; released its key for a controller election"
            ),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "the controller is down, but its key could not be released yet");
            }
        }
    }

    async fn open_connection(&self, address: &str, node: u32) -> Result<Connection, ClientError> {
        let config = ClientConfig {
            connect_timeout: DIAL_TIMEOUT,
            ..ClientConfig::new(address)
        };
        let hello = HelloRequest {
            role: Role::Broker,
            cluster: self.setup.cluster,
            node: Some(self.setup.broker.node),
            generation: self.setup.broker.generation,
            shard: None,
            software: config.software.clone(),
        };
        let gateway = &self.setup.gateway;
        Connection::open_with(address, hello, &config, &gateway.credentials(Some(node)))
            .await
            .inspect_err(|error| {
                if let ClientError::Refused {
                    error: WireError::TopicAuthorizationFailed,
                    message,
                } = error
                {
                    gateway.report(address, &std::io::Error::other(message.clone()));
                }
            })
    }

    /// Sends heartbeats until an error occurs or the controller changes. Only responses extend the timeout. Otherwise a
    /// leader that keeps sending ISR requests would never notice an unreachable controller.
    async fn heartbeat_loop(
        &mut self,
        active: &ActiveController,
        connection: &Connection,
        last_error: &mut String,
    ) -> ClientError {
        let (sender, mut responses) = unbounded_channel();
        let mut replaced = pin!(replaced(self.setup.controller_watch.clone(), active));
        let mut deadline = Instant::now();
        self.sent_at.clear();
        // Deleted replicas are reported again if the session fails.
        let mut unconfirmed: Vec<PartitionsDropped> = Vec::new();
        let mut open = 0;
        let error = loop {
            if open == 0 {
                unconfirmed = self.send_heartbeat(connection, &sender);
                open = 1;
                deadline = Instant::now() + HEARTBEAT_TIMEOUT;
            }
            let response = tokio::select! {
                response = tokio::time::timeout_at(deadline.into(), responses.recv()) => response,
                () = &mut replaced => break replaced_error(),
                () = self.pending.send_now.notified() => {
                    unconfirmed.extend(self.send_heartbeat(connection, &sender));
                    open += 1;
                    continue;
                }
            };
            open -= 1;
            deadline = Instant::now() + HEARTBEAT_TIMEOUT;
            let result = match response {
                Ok(Some(response)) => self.on_response(connection, response),
                Ok(None) | Err(_) => Err(timeout_error(connection.address(), HEARTBEAT_TIMEOUT)),
            };
            match result {
                Ok(()) => last_error.clear(),
                Err(error) => break error,
            }
        };
        self.pending.reports.borrow_mut().dropped.extend(unconfirmed);
        error
    }

    /// Sends a heartbeat with all pending reports. Returns the deleted replicas among them.
    fn send_heartbeat(
        &mut self,
        connection: &Connection,
        responses: &UnboundedSender<HeartbeatResult>,
    ) -> Vec<PartitionsDropped> {
        self.sent_at.push_back(now().mono);
        let mut reports = self.pending.reports.borrow_mut();
        let dropped = std::mem::take(&mut reports.dropped);
        let mut request = Box::new(SessionRequest {
            broker: self.setup.broker.clone(),
            disk: self.setup.disk,
            followed: ControllerEpoch(self.setup.followed.epoch).max(self.epoch),
            seen: self.setup.followed.seen,
            controller_epoch: self.epoch,
            known: self.known,
            // The controller's own broker has a shorter session ([`HeartbeatTask::extend_session`]), which must not
            // lapse between two responses.
            max_wait_ms: if self.is_controller_local {
                WAIT_MS / 3
            } else {
                WAIT_MS
            },
            leaving: reports.leaving,
            fenced: reports.fenced.clone(),
            suspect: reports.suspect.clone(),
            rebooted: self.setup.rebooted && !reports.verified,
            lives: self.setup.lives.clone(),
            wanted: std::mem::take(&mut reports.wanted).into_values().collect(),
            dropped: dropped.clone(),
            ends: reports.ends.drain(..).chain(self.setup.profile.clone()).collect(),
        });
        self.setup
            .copy
            .borrow()
            .attach(&mut request, std::mem::take(&mut self.is_copy_wanted));
        let request = Request::Session(request);
        let responses = responses.clone();
        connection.send(
            &request,
            Box::new(move |response| {
                // Fails only after the session has ended.
                let _ = responses.send(response);
            }),
        );
        dropped
    }

    /// Extends the session after a response. It counts from when the heartbeat was sent, so it expires here no later
    /// than at the controller. The shards are updated only every eighth of a session.
    fn extend_session(&mut self) {
        // A partitioned controller still responds to its own broker, for which the next controller waits only
        // `SHORT_SESSION_NS`.
        let session_ns = match self.is_controller_local {
            true => self.setup.session_ns.min(SHORT_SESSION_NS),
            false => self.setup.session_ns,
        };
        let until = self.sent_at.pop_front().unwrap_or(0) + session_ns;
        if until > self.published_deadline + session_ns / 8 {
            self.published_deadline = until;
            // Fails only while the thread shuts down.
            let _ = self.session_events.send(SessionEvent::InSession { until });
        }
    }

    fn on_response(&mut self, connection: &Connection, response: HeartbeatResult) -> Result<(), ClientError> {
        let response = match response? {
            Response::Session(response) => response,
            other => return Err(connection.unexpected(&other)),
        };
        self.refused_since = None;
        self.setup.last_response_at.set(Instant::now());
        self.extend_session();
        if response.controller_epoch > self.epoch || response.store > self.setup.followed.seen {
            // A new controller may use a restored store, whose revisions are lower.
            self.setup.followed.seen = response.store;
        }
        // Epoch 0 only acknowledges the heartbeat.
        if response.controller_epoch == ControllerEpoch(0) {
            return Ok(());
        }
        if response.controller_epoch != self.epoch {
            let (epoch, address) = (response.controller_epoch.0, connection.address());
            tracing::info!(
                epoch,
                controller = address,
                "session with the controller established"
            );
        }
        let has_update = response.anew
            || response.complete
            || !response.topics.is_empty()
            || !response.gone.is_empty()
            || !response.asked.is_empty();
        (self.epoch, self.known) = (response.controller_epoch, response.revision);
        let controller = connection.hello().node;
        let event = SessionEvent::Metadata { controller, response };
        if has_update && self.session_events.send(event).is_err() {
            return Err(timeout_error(connection.address(), HEARTBEAT_TIMEOUT));
        }
        Ok(())
    }
}

/// Completes when a controller other than `active` is elected.
async fn replaced(mut controller_watch: ControllerWatch, active: &ActiveController) {
    let other = |now: &Option<ActiveController>| now.as_ref().is_some_and(|now| now != active);
    if controller_watch.wait_for(other).await.is_err() {
        // The watch has ended, because the thread is shutting down.
        std::future::pending::<()>().await;
    }
}

fn replaced_error() -> ClientError {
    not_controller("the controller has changed")
}

fn timeout_error(address: &str, within: Duration) -> ClientError {
    ClientError::Disconnected {
        address: address.to_owned(),
        cause: format!("no response within {within:?}"),
    }
}
