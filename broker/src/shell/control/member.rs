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

use super::Asker;
use super::seat::Holder;
use super::seat::{Seat, Seats, is_refused};
use crate::client::client_hello;
use crate::client::{Bytes, ClientConfig, ClientError, Connection};
use crate::config::HostPort;
use crate::controller::HASTE_NS;
use crate::error::WireError;
use crate::event::News;
use crate::metadata::ControllerEpoch;
use crate::metadata::copy::MetadataCopy;
use crate::metadata::etcd::Etcd;
use crate::metadata::records::FollowedRecord;
use crate::native::{
    BrokerInfo, ClusterId, DiskId, HelloRequest, IsrWanted, NodeId, PartitionsDropped, Refusal, ReplicaEnd,
    Request, Response, Role, SessionAnswer, SessionRequest, SuspectCopy,
};
use crate::shell::tls::Gateway;
use std::sync::Arc;

/// How long the controller may park a heartbeat, and so the heartbeat interval.
const WAIT_MS: u32 = 300;
/// The session is reconnected after this long without a response.
const SILENCE: Duration = Duration::from_secs(2);
/// The timeout of a forwarded admin request, since the controller's host may fail silently.
const PATIENCE: Duration = Duration::from_secs(60);
/// The delay before the controller is dialed again.
const PAUSE: Duration = Duration::from_millis(50);
/// A broker that is refused as a duplicate for this many session timeouts exits. A previous incarnation would have
/// expired by then.
const SESSIONS_OF_DOUBT: u32 = 3;
/// The timeout of a connection to another broker.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// An event for the control loop.
pub(super) enum Happening {
    /// The connection to the cluster's etcd, or why this node cannot join.
    Entered(Result<Etcd, String>),
    /// A metadata update from the controller.
    Records {
        controller: NodeId,
        answer: SessionAnswer,
    },
    /// The session ended.
    Alone,
    /// The broker has no session, for this reason.
    Waiting(String),
    /// The cluster has rejected this process for good.
    Expelled(String),
    /// The controller considers this broker alive until this time, in monotonic nanoseconds.
    InSession { until: u64 },
    /// Another broker was dialed for a shard.
    Dialed {
        asker: ShardId,
        node: u32,
        shard: ShardId,
        socket: Option<Socket>,
    },
    /// The controller's response to a forwarded admin request.
    Answered {
        asker: Asker,
        response: Box<Response<BufSlice>>,
    },
}

/// The content of the next heartbeat, and a signal to send it at once.
#[derive(Debug, Default)]
struct Voice {
    news: RefCell<Telling>,
    more: Notify,
}

#[derive(Debug, Default, Clone)]
struct Telling {
    wanted: BTreeMap<PartitionId, IsrWanted>,
    dropped: Vec<PartitionsDropped>,
    ends: Vec<ReplicaEnd>,
    leaving: bool,
    verified: bool,
    fenced: Vec<ShardId>,
    suspect: Vec<SuspectCopy>,
}

/// What a session starts with.
pub(super) struct Joining {
    pub(super) gateway: Arc<Gateway>,
    pub(super) store: Etcd,
    pub(super) seats: Seats,
    pub(super) cluster: ClusterId,
    pub(super) broker: BrokerInfo,
    pub(super) disk: DiskId,
    /// The controller epoch and store revision that this data directory last followed.
    pub(super) followed: FollowedRecord,
    pub(super) copy: Rc<RefCell<MetadataCopy>>,
    /// See [`Boot`](crate::metadata::catalog::Boot).
    pub(super) rebooted: bool,
    pub(super) lives: Vec<u64>,
    /// See [`crate::controller::defaults`].
    pub(super) profile: Vec<ReplicaEnd>,
    /// The session timeout.
    pub(super) session_ns: u64,
    /// See [`Office`](super::office::Office::heard).
    pub(super) heard: Rc<Cell<Instant>>,
}

/// The control loop's handle to the session.
pub(super) struct Member {
    gateway: Arc<Gateway>,
    happenings: UnboundedSender<Happening>,
    voice: Rc<Voice>,
    seats: Seats,
    /// Addresses of the brokers.
    brokers: BTreeMap<u32, String>,
}

impl Member {
    /// Starts the session. The broker must already be listening.
    pub(super) fn join(joining: Joining, happenings: UnboundedSender<Happening>) -> Member {
        let member = Member {
            gateway: Arc::clone(&joining.gateway),
            happenings: happenings.clone(),
            voice: Rc::default(),
            seats: joining.seats.clone(),
            brokers: BTreeMap::new(),
        };
        let session = Session {
            joining,
            voice: Rc::clone(&member.voice),
            happenings,
            epoch: ControllerEpoch(0),
            known: 0,
            is_own: false,
            asked_at: VecDeque::new(),
            told_until: 0,
            refused_since: None,
            is_copy_wanted: false,
        };
        tokio::task::spawn_local(session.hold());
        member
    }

    /// Whether a shard's event is handled here in a cluster.
    pub(super) fn takes(news: &News) -> bool {
        match news {
            News::Dial { .. } | News::AlterIsr { .. } | News::Ends(_) => true,
            News::Admin { request, .. } => is_for_controller(request),
            _ => false,
        }
    }

    /// Updates the brokers' addresses.
    pub(super) fn know(&mut self, brokers: &[BrokerInfo]) {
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
    pub(super) fn want(&self, wanted: IsrWanted) {
        self.tell(|news| {
            news.wanted.insert(wanted.partition, wanted);
        });
    }

    /// Reports deleted replicas.
    pub(super) fn dropped(&self, dropped: Vec<PartitionsDropped>) {
        if !dropped.is_empty() {
            self.tell(|news| news.dropped.extend(dropped));
        }
    }

    /// Sends log reports for a comparison.
    pub(super) fn ends(&self, ends: Vec<ReplicaEnd>) {
        self.tell(|news| news.ends.extend(ends));
    }

    /// Requests a controlled shutdown.
    pub(super) fn leave(&self) {
        self.tell(|news| news.leaving = true);
    }

    /// Notes that all local replicas are verified, so that heartbeats stop reporting the unclean shutdown to later
    /// controllers.
    pub(super) fn verified(&self) {
        self.voice.news.borrow_mut().verified = true;
    }

    /// Reports the shards that accept no writes.
    pub(super) fn fenced(&self, shards: Vec<ShardId>) {
        if self.voice.news.borrow().fenced != shards {
            self.tell(|news| news.fenced = shards);
        }
    }

    /// Reports the failed replicas.
    pub(super) fn suspect(&self, copies: Vec<SuspectCopy>) {
        if self.voice.news.borrow().suspect != copies {
            self.tell(|news| news.suspect = copies);
        }
    }

    fn tell(&self, change: impl FnOnce(&mut Telling)) {
        change(&mut self.voice.news.borrow_mut());
        self.voice.more.notify_one();
    }

    /// Connects to another broker; the socket comes as [`Happening::Dialed`].
    pub(super) fn dial(&self, asker: ShardId, node: u32, shard: ShardId) {
        let address = self.brokers.get(&node).cloned();
        let gateway = Arc::clone(&self.gateway);
        let happenings = self.happenings.clone();
        tokio::task::spawn_local(async move {
            let socket = match address {
                Some(address) => connect(&gateway, address, node).await,
                None => None,
            };
            // Fails only while the thread shuts down.
            let _ = happenings.send(Happening::Dialed {
                asker,
                node,
                shard,
                socket,
            });
        });
    }

    /// Forwards an admin request to the controller. Each uses its own connection: responses are ordered, and a slow one
    /// must delay neither other requests nor heartbeats.
    pub(super) fn forward(&self, asker: Asker, request: Request<BufSlice>) {
        let mut seats = self.seats.clone();
        let gateway = Arc::clone(&self.gateway);
        let happenings = self.happenings.clone();
        tokio::task::spawn_local(async move {
            let seat = seats.borrow().clone();
            let answer = match (seat, without_records(request)) {
                (Some(seat), Some(request)) => {
                    // A frozen controller never responds, and its successor does not know the request.
                    let replaced = seats.wait_for(|now| now.as_ref() != Some(&seat));
                    tokio::select! {
                        biased;
                        answer = ask_controller(&gateway, &seat.holder, &request) => answer,
                        _ = replaced => Err(not_now("the controller has changed; retry")),
                    }
                }
                (_, _) => Err(not_now("there is no controller at the moment; retry")),
            };
            let response = Box::new(answer.map_or_else(refused, of_topics));
            let _ = happenings.send(Happening::Answered { asker, response });
        });
    }
}

async fn ask_controller(
    gateway: &Gateway,
    Holder { node, address, .. }: &Holder,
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
    let answer = tokio::time::timeout(PATIENCE, connection.request(request));
    answer.await.unwrap_or_else(|_| Err(silent(address, PATIENCE)))
}

fn not_now(message: &str) -> ClientError {
    ClientError::refused(WireError::NotController, message)
}

async fn connect(gateway: &Gateway, address: String, node: u32) -> Option<Socket> {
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
fn without_records(request: Request<BufSlice>) -> Option<Request<Bytes>> {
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
fn of_topics(response: Response<Bytes>) -> Response<BufSlice> {
    match response {
        Response::CreateTopic(answer) => Response::CreateTopic(answer),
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
struct Session {
    joining: Joining,
    voice: Rc<Voice>,
    happenings: UnboundedSender<Happening>,
    /// The controller epoch and revision of the metadata that this broker has.
    epoch: ControllerEpoch,
    known: u64,
    /// The controller is in this process.
    is_own: bool,
    /// When each unanswered heartbeat was sent, in monotonic nanoseconds.
    asked_at: VecDeque<u64>,
    /// The session deadline last sent to the shards.
    told_until: u64,
    /// Since when the controller has refused this node id as a duplicate.
    refused_since: Option<Instant>,
    is_copy_wanted: bool,
}

type Answer = Result<Response<Bytes>, ClientError>;

impl Session {
    async fn hold(mut self) {
        let mut told = String::new();
        let mut deposed = None;
        while !self.happenings.is_closed() {
            let Ok(seat) = self
                .joining
                .seats
                .wait_for(Option::is_some)
                .await
                .map(|seat| seat.clone())
            else {
                return;
            };
            let Some(seat) = seat else { continue };
            self.is_own = seat.holder.node == self.joining.broker.node.0;
            let error = self.meet(&seat, &mut told).await;
            self.is_copy_wanted = error.wire() == Some(MetadataCopy::WANTED);
            let is_over = self.is_refused_for_good(&error);
            let error = error.to_string();
            if is_over {
                // Fails only while the thread shuts down.
                let _ = self.happenings.send(Happening::Expelled(error));
                return;
            }
            if told != error {
                tracing::warn!(controller = %seat.holder.address, %error, "no session with the controller; retrying");
                let _ = self.happenings.send(Happening::Waiting(error.clone()));
                told = error;
            }
            let in_office = self.joining.seats.borrow().as_ref() == Some(&seat);
            if in_office && deposed != Some(seat.since) && self.is_gone(&seat).await {
                deposed = Some(seat.since);
                self.depose(&seat).await;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Connects to a controller and sends heartbeats until the session fails.
    async fn meet(&mut self, seat: &Seat, told: &mut String) -> ClientError {
        let Seat { holder, .. } = seat;
        if !holder.is_within_reach() {
            let message = format!(
                "the controller, node {}, advertises the loopback address {}: start it with --control \
                 ADDRESS:PORT",
                holder.node, holder.address
            );
            return not_now(&message);
        }
        // A connection to a dead host hangs, while the next controller waits for this broker.
        let greeted = tokio::select! {
            greeted = self.greet(&holder.address, holder.node) => greeted,
            () = replaced(self.joining.seats.clone(), seat) => Err(replaced_error()),
        };
        match greeted {
            Ok(connection) => {
                let error = self.talk(seat, &connection, told).await;
                // Fails only while the thread shuts down.
                let _ = self.happenings.send(Happening::Alone);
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
        let session = Duration::from_nanos(self.joining.session_ns);
        since.elapsed() > session * SESSIONS_OF_DOUBT
    }

    /// Whether the controller's process has ended: its port refuses two connections in a row.
    async fn is_gone(&self, seat: &Seat) -> bool {
        if !seat.holder.is_within_reach() || !is_refused(seat.holder.address.clone()).await {
            return false;
        }
        tokio::time::sleep(PAUSE).await;
        is_refused(seat.holder.address.clone()).await
    }

    /// Deletes the key of a dead controller, so that the election need not wait for its lease to expire.
    async fn depose(&self, seat: &Seat) {
        match self.joining.store.depose(seat.since).await {
            Ok(true) => tracing::info!(
                node = seat.holder.node,
                "the controller is down; released its key for a controller election"
            ),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, "the controller is down, but its key could not be released yet");
            }
        }
    }

    async fn greet(&self, address: &str, node: u32) -> Result<Connection, ClientError> {
        let config = ClientConfig {
            connect_timeout: DIAL_TIMEOUT,
            ..ClientConfig::new(address)
        };
        let hello = HelloRequest {
            role: Role::Broker,
            cluster: self.joining.cluster,
            node: Some(self.joining.broker.node),
            generation: self.joining.broker.generation,
            shard: None,
            software: config.software.clone(),
        };
        let gateway = &self.joining.gateway;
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
    async fn talk(&mut self, seat: &Seat, connection: &Connection, told: &mut String) -> ClientError {
        let (sender, mut answers) = unbounded_channel();
        let mut replaced = pin!(replaced(self.joining.seats.clone(), seat));
        let mut patience = Instant::now();
        self.asked_at.clear();
        // Deleted replicas are reported again if the session fails.
        let mut said: Vec<PartitionsDropped> = Vec::new();
        let mut open = 0;
        let error = loop {
            if open == 0 {
                said = self.ask(connection, &sender);
                open = 1;
                patience = Instant::now() + SILENCE;
            }
            let answer = tokio::select! {
                answer = tokio::time::timeout_at(patience.into(), answers.recv()) => answer,
                () = &mut replaced => break replaced_error(),
                () = self.voice.more.notified() => {
                    said.extend(self.ask(connection, &sender));
                    open += 1;
                    continue;
                }
            };
            open -= 1;
            patience = Instant::now() + SILENCE;
            let result = match answer {
                Ok(Some(answer)) => self.on_answer(connection, answer),
                Ok(None) | Err(_) => Err(silent(connection.address(), SILENCE)),
            };
            match result {
                Ok(()) => told.clear(),
                Err(error) => break error,
            }
        };
        self.voice.news.borrow_mut().dropped.extend(said);
        error
    }

    /// Sends a heartbeat with all pending reports. Returns the deleted replicas among them.
    fn ask(&mut self, connection: &Connection, answers: &UnboundedSender<Answer>) -> Vec<PartitionsDropped> {
        self.asked_at.push_back(now().mono);
        let mut news = self.voice.news.borrow_mut();
        let dropped = std::mem::take(&mut news.dropped);
        let mut request = Box::new(SessionRequest {
            broker: self.joining.broker.clone(),
            disk: self.joining.disk,
            followed: ControllerEpoch(self.joining.followed.epoch).max(self.epoch),
            seen: self.joining.followed.seen,
            controller_epoch: self.epoch,
            known: self.known,
            // The controller's own broker has a shorter session ([`Session::prolong`]), which must not lapse between
            // two responses.
            max_wait_ms: if self.is_own { WAIT_MS / 3 } else { WAIT_MS },
            leaving: news.leaving,
            fenced: news.fenced.clone(),
            suspect: news.suspect.clone(),
            rebooted: self.joining.rebooted && !news.verified,
            lives: self.joining.lives.clone(),
            wanted: std::mem::take(&mut news.wanted).into_values().collect(),
            dropped: dropped.clone(),
            ends: news.ends.drain(..).chain(self.joining.profile.clone()).collect(),
        });
        self.joining
            .copy
            .borrow()
            .attach(&mut request, std::mem::take(&mut self.is_copy_wanted));
        let request = Request::Session(request);
        let answers = answers.clone();
        connection.send(
            &request,
            Box::new(move |answer| {
                // Fails only after the session has ended.
                let _ = answers.send(answer);
            }),
        );
        dropped
    }

    /// Extends the session after a response. It counts from when the heartbeat was sent, so it expires here no later
    /// than at the controller. The shards are updated only every eighth of a session.
    fn prolong(&mut self) {
        // A partitioned controller still responds to its own broker, for which the next controller waits only
        // `HASTE_NS`.
        let session_ns = match self.is_own {
            true => self.joining.session_ns.min(HASTE_NS),
            false => self.joining.session_ns,
        };
        let until = self.asked_at.pop_front().unwrap_or(0) + session_ns;
        if until > self.told_until + session_ns / 8 {
            self.told_until = until;
            // Fails only while the thread shuts down.
            let _ = self.happenings.send(Happening::InSession { until });
        }
    }

    fn on_answer(&mut self, connection: &Connection, answer: Answer) -> Result<(), ClientError> {
        let answer = match answer? {
            Response::Session(answer) => answer,
            other => return Err(connection.unexpected(&other)),
        };
        self.refused_since = None;
        self.joining.heard.set(Instant::now());
        self.prolong();
        if answer.controller_epoch > self.epoch || answer.store > self.joining.followed.seen {
            // A new controller may use a restored store, whose revisions are lower.
            self.joining.followed.seen = answer.store;
        }
        // Epoch 0 only acknowledges the heartbeat.
        if answer.controller_epoch == ControllerEpoch(0) {
            return Ok(());
        }
        if answer.controller_epoch != self.epoch {
            let (epoch, address) = (answer.controller_epoch.0, connection.address());
            tracing::info!(
                epoch,
                controller = address,
                "session with the controller established"
            );
        }
        let news = answer.anew
            || answer.complete
            || !answer.topics.is_empty()
            || !answer.gone.is_empty()
            || !answer.asked.is_empty();
        (self.epoch, self.known) = (answer.controller_epoch, answer.revision);
        let controller = connection.hello().node;
        let happening = Happening::Records { controller, answer };
        if news && self.happenings.send(happening).is_err() {
            return Err(silent(connection.address(), SILENCE));
        }
        Ok(())
    }
}

/// Completes when a controller other than `seat` is elected.
async fn replaced(mut seats: Seats, seat: &Seat) {
    let other = |now: &Option<Seat>| now.as_ref().is_some_and(|now| now != seat);
    if seats.wait_for(other).await.is_err() {
        // The watch has ended, because the thread is shutting down.
        std::future::pending::<()>().await;
    }
}

fn replaced_error() -> ClientError {
    not_now("the controller has changed")
}

fn silent(address: &str, within: Duration) -> ClientError {
    ClientError::Disconnected {
        address: address.to_owned(),
        cause: format!("no response within {within:?}"),
    }
}
