#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod admin;
#[doc(hidden)]
pub mod broker_state;
mod bytes;
#[doc(hidden)]
pub mod channel;
mod cluster_view;
mod connection;
mod consumer;
mod credentials;
mod error;
pub mod executor;
#[doc(hidden)]
pub mod groups;
mod imports;
#[doc(hidden)]
pub mod json;
mod login;
mod lookups;
mod moves;
#[doc(hidden)]
pub mod names;
mod partitioner;
mod producer;
#[doc(hidden)]
pub mod provider;
#[doc(hidden)]
pub mod scenarios;
mod stable;
#[cfg(test)]
mod tests;
mod timeline;
#[doc(hidden)]
pub mod tls;
mod tls_settings;
mod tokens;
mod topology;
#[doc(hidden)]
pub mod transport;
mod watch;
mod wrong_port;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringfence_protocol::native::{CurrentLeader, HelloRequest, MetadataRequest, Request, Response, Scope};
use tokio::sync::mpsc;

use crate::executor::spawn_local;

pub use admin::NewTopic;
pub use bytes::Bytes;
#[doc(hidden)]
pub use cluster_view::ClusterView;
#[doc(hidden)]
pub use connection::Connection;
pub use consumer::{Consumer, ConsumerConfig, Fetched, StartAt};
#[doc(hidden)]
pub use credentials::LocalDialer;
pub use credentials::{Credentials, CredentialsError};
pub use error::ClientError;
#[doc(hidden)]
pub use error::name_topic;
#[doc(hidden)]
pub use lookups::Lookups;
pub use partitioner::Partitioner;
pub use producer::{Delivered, Delivery, OutgoingRecord, Producer, ProducerConfig, Totals};
#[doc(hidden)]
pub use producer::{max_record_bytes, payload_bytes};
#[doc(hidden)]
pub use stable::StableOffsets;
pub use topology::Topic;
#[doc(hidden)]
pub use topology::{Leader, Topology};

// The types in the signatures above.
#[doc(inline)]
pub use ringfence_engine::batch::{BatchError, NewRecord, Record};
#[doc(inline)]
pub use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId, ShardId, TopicId};
#[doc(inline)]
pub use ringfence_protocol::error::WireError;
#[doc(inline)]
pub use ringfence_protocol::native::{
    Acks, ElectionKind, ElectionResult, Move, NodeId, PartitionInfo, TopicDescription, TopicListed,
    TopicSetting,
};

/// Delay before the next address is tried in parallel. A stopping broker accepts connections but does not respond.
const HEAD_START: Duration = Duration::from_millis(40);

/// [`Client::topic`] asks again after this long, because a topic can gain partitions.
#[doc(hidden)]
pub const TOPIC_MAX_AGE: Duration = Duration::from_secs(5);

/// How a client connects and how long it keeps trying.
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// `HOST:PORT` of the bootstrap brokers, in order.
    pub bootstrap: Vec<String>,
    /// Name and version sent to brokers, for their logs.
    pub software: String,
    /// Longest wait for a connection and its Hello.
    pub connect_timeout: Duration,
    /// How long a request is retried after transient errors, such as a broker restart or a missing leader.
    pub retry_deadline: Duration,
    /// Maximum response size, in bytes.
    pub max_frame: usize,
}

impl ClientConfig {
    /// The defaults, for a part of Ringfence itself.
    #[doc(hidden)]
    pub fn of(name: &str, bootstrap: &str) -> ClientConfig {
        ClientConfig {
            software: format!("{name}/{}", env!("CARGO_PKG_VERSION")),
            ..ClientConfig::new(bootstrap)
        }
    }

    /// The defaults, for bootstrap addresses separated by commas.
    #[must_use]
    pub fn new(bootstrap: &str) -> ClientConfig {
        ClientConfig {
            // An address with credentials reaches no broker, and errors would quote them.
            bootstrap: ringfence_protocol::connection::redact(bootstrap)
                .split(',')
                .map(|address| address.trim().to_owned())
                .collect(),
            software: concat!("ringfence/", env!("CARGO_PKG_VERSION")).to_owned(),
            connect_timeout: Duration::from_secs(5),
            retry_deadline: Duration::from_secs(30),
            max_frame: ringfence_protocol::native::DEFAULT_MAX_FRAME,
        }
    }
}

/// Connects to the first address that responds. An unresponsive one delays the next by only [`HEAD_START`].
async fn first_connection(addresses: Vec<String>, client: &Client) -> Result<Connection, ClientError> {
    let config = client.config();
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let mut addresses = addresses.into_iter().peekable();
    let mut open = 0;
    let mut failed = ClientError::NoBootstrap;
    loop {
        match addresses.next() {
            Some(address) => {
                let (sender, opening) = (sender.clone(), client.open(&address, None));
                open += 1;
                spawn_local(async move {
                    // The receiver is gone once another address has won.
                    let _ = sender.send(opening.await);
                });
            }
            None if open == 0 => return Err(failed),
            None => {}
        }
        let timeout = match addresses.peek() {
            Some(_) => HEAD_START,
            // Each attempt has its own timeout.
            None => config.connect_timeout * 2,
        };
        match tokio::time::timeout(timeout, receiver.recv()).await {
            Ok(Some(Ok(connection))) => return Ok(connection),
            Ok(Some(Err(error))) => {
                open -= 1;
                failed = error;
            }
            Ok(None) | Err(_) => {}
        }
    }
}

/// Asks for the live brokers, and for these topics.
fn metadata_request(names: Vec<String>) -> Request<Bytes> {
    Request::Metadata(MetadataRequest {
        scope: Scope::Listed,
        names,
        ids: Vec::new(),
    })
}

/// Backoff before retry `tries` (from 0): 5 ms, doubling up to 1 s. A new leader is ready within a few retries.
fn backoff(tries: u32) -> Duration {
    Duration::from_millis((5u64 << tries.min(8)).min(1000))
}

/// A client of one cluster. Clones share connections and metadata.
#[derive(Clone)]
pub struct Client {
    inner: Rc<Inner>,
}

struct Inner {
    credentials: Credentials,
    config: ClientConfig,
    topology: RefCell<Topology>,
    /// When the last metadata response arrived.
    refreshed_at: Cell<Instant>,
    /// A connection for requests that any broker can serve.
    any: RefCell<Option<Rc<Connection>>>,
    /// How often the client has switched brokers. Rotates the address list, so that the next broker is tried first.
    broker_switches: Cell<usize>,
    /// Connections to shards.
    shards: RefCell<HashMap<(NodeId, ShardId), Rc<Connection>>>,
    /// Held while connecting or refreshing, so that concurrent callers share one connection and one metadata request.
    connecting: tokio::sync::Mutex<()>,
    refreshing: tokio::sync::Mutex<()>,
    /// One lock per broker for shard connections, so that an unresponsive broker does not delay the others.
    connecting_to: RefCell<HashMap<NodeId, Rc<tokio::sync::Mutex<()>>>>,
}

impl Client {
    /// Connects to the first bootstrap address that responds. Fails without retrying if none does, so that a wrong
    /// address does not look like a slow broker.
    pub async fn connect(config: ClientConfig) -> Result<Client, ClientError> {
        Client::connect_with(config, Credentials::process_default()).await
    }

    /// Like [`Client::connect`], with explicit TLS or SASL credentials.
    pub async fn connect_with(config: ClientConfig, credentials: Credentials) -> Result<Client, ClientError> {
        let client = Client {
            inner: Rc::new(Inner {
                credentials,
                config,
                topology: RefCell::default(),
                refreshed_at: Cell::new(Instant::now()),
                any: RefCell::default(),
                broker_switches: Cell::new(0),
                shards: RefCell::default(),
                connecting: tokio::sync::Mutex::new(()),
                refreshing: tokio::sync::Mutex::new(()),
                connecting_to: RefCell::default(),
            }),
        };
        if let Err(error) = client.any_connection().await {
            return Err(wrong_port::explain(error).await);
        }
        // A broker that has only just started may have to join its cluster first.
        let deadline = Instant::now() + client.inner.config.connect_timeout;
        client.retry(deadline, || client.refresh_topology(0, &[])).await?;
        spawn_local(watch::watch(Rc::downgrade(&client.inner)));
        Ok(client)
    }

    fn open(
        &self,
        address: &str,
        shard: Option<ShardId>,
    ) -> impl Future<Output = Result<Connection, ClientError>> + use<> {
        let (address, config, credentials) = (
            address.to_owned(),
            self.config().clone(),
            self.inner.credentials.clone(),
        );
        async move {
            Connection::open_with(
                &address,
                HelloRequest::of_client(shard, &config.software),
                &config,
                &credentials,
            )
            .await
        }
    }

    /// For Kafka requests to the brokers' native ports.
    #[doc(hidden)]
    pub fn transport(&self) -> transport::Transport {
        transport::Transport::new(self.inner.credentials.clone())
    }

    /// Settings of this client.
    #[must_use]
    pub fn config(&self) -> &ClientConfig {
        &self.inner.config
    }

    /// The cached cluster metadata; may be stale.
    #[doc(hidden)]
    pub fn topology(&self) -> std::cell::Ref<'_, Topology> {
        self.inner.topology.borrow()
    }

    /// Applies the leader hints from a response.
    fn learn_leaders(&self, leaders: Vec<CurrentLeader>) {
        self.inner.topology.borrow_mut().learn_leaders(leaders);
    }

    /// A connection to any broker: the open one, or a new one to a bootstrap address or a known broker.
    #[doc(hidden)]
    pub async fn any_connection(&self) -> Result<Rc<Connection>, ClientError> {
        if let Some(connection) = self.live_any() {
            return Ok(connection);
        }
        let _one_at_a_time = self.inner.connecting.lock().await;
        if let Some(connection) = self.live_any() {
            return Ok(connection);
        }
        let mut addresses = self.inner.config.bootstrap.clone();
        addresses.extend(self.inner.topology.borrow().addresses());
        let first = self.inner.broker_switches.get() % addresses.len().max(1);
        addresses.rotate_left(first);
        let connection = Rc::new(first_connection(addresses, self).await?);
        *self.inner.any.borrow_mut() = Some(Rc::clone(&connection));
        Ok(connection)
    }

    fn live_any(&self) -> Option<Rc<Connection>> {
        let any = self.inner.any.borrow();
        any.as_ref().filter(|connection| connection.is_open()).cloned()
    }

    /// The connection to a shard of a broker; opened when there is none.
    #[doc(hidden)]
    pub async fn shard_connection(
        &self,
        node: NodeId,
        shard: ShardId,
    ) -> Result<Rc<Connection>, ClientError> {
        if let Some(connection) = self.live_shard(node, shard) {
            return Ok(connection);
        }
        let connecting = Rc::clone(self.inner.connecting_to.borrow_mut().entry(node).or_default());
        let _one_at_a_time = connecting.lock().await;
        if let Some(connection) = self.live_shard(node, shard) {
            return Ok(connection);
        }
        let address = self.inner.topology.borrow().address(node);
        let address = address.ok_or(ClientError::UnknownNode(node))?;
        let connection = Rc::new(self.open(&address, Some(shard)).await?);
        let mut shards = self.inner.shards.borrow_mut();
        shards.insert((node, shard), Rc::clone(&connection));
        Ok(connection)
    }

    fn live_shard(&self, node: NodeId, shard: ShardId) -> Option<Rc<Connection>> {
        let shards = self.inner.shards.borrow();
        let connection = shards.get(&(node, shard))?;
        connection.is_open().then(|| Rc::clone(connection))
    }

    /// The leader of a partition and the connection to its shard.
    #[doc(hidden)]
    pub async fn leader_connection(
        &self,
        partition: PartitionId,
    ) -> Result<(Leader, Rc<Connection>), ClientError> {
        let leader = self.inner.topology.borrow().leader(partition);
        let leader = leader.ok_or(ClientError::NoLeader(partition))?;
        let connection = self.shard_connection(leader.node, leader.shard).await?;
        Ok((leader, connection))
    }

    /// Returns a topic by name, fetching its metadata unless that was done within the last few seconds.
    pub async fn topic(&self, name: &str) -> Result<Topic, ClientError> {
        let is_recent = self.inner.refreshed_at.get().elapsed() < TOPIC_MAX_AGE;
        if let Some(topic) = self.inner.topology.borrow().topic(name).filter(|_| is_recent) {
            return Ok(topic);
        }
        let deadline = Instant::now() + self.inner.config.retry_deadline;
        self.retry(deadline, || async {
            let version = self.inner.topology.borrow().version();
            self.refresh_topology(version, &[name.to_owned()]).await?;
            let known = self.inner.topology.borrow().topic(name);
            known.ok_or_else(|| ClientError::UnknownTopic(name.to_owned()))
        })
        .await
    }

    /// Fetches the metadata of the cached topics and of `more`. Skipped if `more` is empty and the cache is newer than
    /// `seen`, a [`Topology::version`].
    #[doc(hidden)]
    pub async fn refresh_topology(&self, seen: u64, more: &[String]) -> Result<(), ClientError> {
        let _one_at_a_time = self.inner.refreshing.lock().await;
        if more.is_empty() && self.inner.topology.borrow().version() > seen {
            return Ok(());
        }
        let mut names = self.inner.topology.borrow().names();
        names.extend_from_slice(more);
        names.sort_unstable();
        names.dedup();
        let suspects_stale = more.is_empty() && !names.is_empty();
        let request = metadata_request(names);
        let (connection, response) = self.request_any(&request).await?;
        match response {
            Response::Metadata(response) => {
                if let Some(denied) = response.topics.iter().find(|topic| {
                    topic.error == Some(WireError::TopicAuthorizationFailed) && more.contains(&topic.name)
                }) {
                    return Err(ClientError::refused(
                        WireError::TopicAuthorizationFailed,
                        &format!("not authorized for topic '{}'; see `ringfence acls`", denied.name),
                    ));
                }
                self.inner.refreshed_at.set(Instant::now());
                let has_changed = self.inner.topology.borrow_mut().learn(response);
                if suspects_stale && !has_changed {
                    // The cached metadata seems wrong, yet this broker has nothing newer, so switch brokers. A leader
                    // that is partitioned from its cluster rejects requests but still names itself as the leader.
                    self.switch_broker();
                }
                Ok(())
            }
            other => Err(connection.unexpected(&other)),
        }
    }

    /// Sends a request to any broker. After a retriable error, as from a stopping or starting broker, switches to
    /// another.
    async fn request_any(
        &self,
        request: &Request<Bytes>,
    ) -> Result<(Rc<Connection>, Response<Bytes>), ClientError> {
        let connection = self.any_connection().await?;
        let response = connection.request(request).await;
        if response.as_ref().is_err_and(ClientError::retriable) {
            self.switch_broker();
        }
        Ok((connection, response?))
    }

    /// Switches to another broker for the next request, if there is one.
    fn switch_broker(&self) {
        let others = self.inner.config.bootstrap.len() > 1 || self.topology().addresses().len() > 1;
        if others {
            self.inner.any.borrow_mut().take();
            self.inner
                .broker_switches
                .set(self.inner.broker_switches.get() + 1);
        }
    }

    /// Sends a request to any broker, and retries transient errors until the retry deadline.
    pub(crate) async fn request_with_retries(
        &self,
        request: &Request<Bytes>,
    ) -> Result<Response<Bytes>, ClientError> {
        let deadline = Instant::now() + self.inner.config.retry_deadline;
        self.retry(deadline, || async { Ok(self.request_any(request).await?.1) })
            .await
    }

    /// Runs `attempt` until it succeeds, fails with a non-retriable error, or the deadline passes.
    async fn retry<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        deadline: Instant,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, ClientError> {
        let (began, mut tries) = (Instant::now(), 0);
        loop {
            match attempt().await {
                Err(error) if error.retriable() => {
                    let pause = backoff(tries);
                    if Instant::now() + pause >= deadline {
                        return Err(error.gave_up(began.elapsed()));
                    }
                    tokio::time::sleep(pause).await;
                    tries += 1;
                }
                done => return done,
            }
        }
    }
}
