//! Sends each request to its leader or coordinator, and retries it.

use std::collections::HashMap;
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{FindCoordinatorRequest, MetadataRequest};
use kafka_protocol::protocol::Request;
use ringfence_client::Credentials;

use crate::kafka::{Client, text, topic_name};
use crate::process::{Broker, PATIENCE};

pub(super) const BACKOFF: Duration = Duration::from_millis(20);

/// Why the last attempt of a request failed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// No valid response arrived.
    Connection(String),
    /// The response has an error code.
    Broker(ResponseError),
}

impl Error {
    /// Whether Kafka's clients would send the request again.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        match self {
            Error::Connection(_) | Error::Broker(ResponseError::ConcurrentTransactions) => true,
            Error::Broker(error) => error.is_retriable(),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Connection(cause) => write!(f, "no response: {cause}"),
            Error::Broker(error) => write!(f, "{error}"),
        }
    }
}

impl std::error::Error for Error {}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Connection(error.to_string())
    }
}

pub(super) fn check(code: i16) -> Result<(), Error> {
    ResponseError::try_from_code(code).map_or(Ok(()), |error| Err(Error::Broker(error)))
}

pub(super) fn first<T>(items: Vec<T>) -> Result<T, Error> {
    let empty = || Error::Connection("the response is empty".into());
    items.into_iter().next().ok_or_else(empty)
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Target {
    Leader(String, u32),
    Coordinator(String),
    Broker(i32),
}

type Address = (String, u16);

/// Connections to the brokers of one cluster. A clone opens its own.
#[derive(Debug)]
pub struct Router {
    /// How long a request is retried.
    pub retry_for: Duration,
    /// How long one attempt waits, on connections that are opened from now on.
    pub request_timeout: Duration,
    bootstrap: Vec<Address>,
    credentials: Credentials,
    routes: HashMap<Target, Address>,
    connections: HashMap<Address, Client>,
    /// The last broker that did not respond. Lookups avoid it.
    suspect: Option<Address>,
    /// Requests that were given up, and that a broker may still execute.
    pub(super) strays: u64,
}

impl Clone for Router {
    fn clone(&self) -> Router {
        Router {
            retry_for: self.retry_for,
            request_timeout: self.request_timeout,
            ..Router::new(self.bootstrap.clone(), self.credentials.clone())
        }
    }
}

impl Router {
    /// For the hosts and ports of Kafka listeners.
    ///
    /// # Panics
    /// When there is none.
    #[must_use]
    pub fn new(bootstrap: Vec<(String, u16)>, credentials: Credentials) -> Router {
        assert!(!bootstrap.is_empty(), "a cluster has a broker");
        Router {
            retry_for: PATIENCE,
            request_timeout: PATIENCE,
            bootstrap,
            credentials,
            routes: HashMap::new(),
            connections: HashMap::new(),
            suspect: None,
            strays: 0,
        }
    }

    /// For brokers of the harness.
    #[must_use]
    pub fn to<'a>(brokers: impl IntoIterator<Item = &'a Broker>) -> Router {
        let setups: Vec<_> = brokers.into_iter().map(|broker| &broker.setup).collect();
        let addresses = setups
            .iter()
            .map(|it| (it.kafka.ip().to_string(), it.kafka.port()));
        Router::new(addresses.collect(), setups[0].identity().credentials())
    }

    /// `read` takes the result or the error out of a response.
    pub(super) fn call<R: Request, T>(
        &mut self,
        target: &Target,
        version: i16,
        request: &R,
        read: impl Fn(R::Response) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let started = Instant::now();
        loop {
            let error = match self.attempt(target, version, request).and_then(&read) {
                Err(error) if error.is_retriable() => error,
                result => return result,
            };
            self.strays += u64::from(error == Error::Broker(ResponseError::RequestTimedOut));
            self.routes.remove(target);
            self.bootstrap.rotate_left(1);
            if started.elapsed() >= self.retry_for {
                return Err(error);
            }
            thread::sleep(BACKOFF);
        }
    }

    fn attempt<R: Request>(
        &mut self,
        target: &Target,
        version: i16,
        request: &R,
    ) -> Result<R::Response, Error> {
        let address = match (self.routes.get(target), target) {
            (Some(address), _) => address.clone(),
            (None, Target::Leader(topic, partition)) => self.find_leader(topic, *partition)?,
            (None, Target::Coordinator(id)) => self.find_coordinator(id)?,
            (None, Target::Broker(node)) => self.find_broker(*node)?,
        };
        self.routes.insert(target.clone(), address.clone());
        Ok(self.exchange(address, version, request, true)?)
    }

    fn call_any<R: Request>(&mut self, version: i16, request: &R) -> io::Result<R::Response> {
        let healthy = self
            .bootstrap
            .iter()
            .find(|it| Some(*it) != self.suspect.as_ref());
        self.exchange(
            healthy.unwrap_or(&self.bootstrap[0]).clone(),
            version,
            request,
            false,
        )
    }

    fn exchange<R: Request>(
        &mut self,
        address: Address,
        version: i16,
        request: &R,
        can_stray: bool,
    ) -> io::Result<R::Response> {
        let client = match self.connections.remove(&address) {
            Some(client) => Ok(client),
            None => Client::connect_to(&address.0, address.1, &self.credentials, self.request_timeout),
        };
        let result = client.and_then(|mut client| {
            let response = client
                .call(version, request)
                .inspect_err(|_| self.strays += u64::from(can_stray))?;
            self.connections.insert(address.clone(), client);
            Ok(response)
        });
        if result.is_err() {
            self.routes.clear();
            self.suspect = Some(address);
        }
        result
    }

    fn find_leader(&mut self, topic: &str, partition: u32) -> Result<Address, Error> {
        let topic = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![topic]))
            .with_allow_auto_topic_creation(false);
        let response = self.call_any(9, &request)?;
        let topic = first(response.topics)?;
        check(topic.error_code)?;
        let found = topic
            .partitions
            .iter()
            .find(|it| it.partition_index == partition.cast_signed());
        let leader = found.and_then(|found| response.brokers.iter().find(|it| it.node_id == found.leader_id));
        let leader = leader.ok_or(Error::Broker(ResponseError::LeaderNotAvailable))?;
        Ok((leader.host.to_string(), leader.port as u16))
    }

    fn find_broker(&mut self, node: i32) -> Result<Address, Error> {
        let response = self.call_any(9, &MetadataRequest::default().with_topics(Some(Vec::new())))?;
        let broker = response.brokers.iter().find(|it| it.node_id == node);
        let broker = broker.ok_or(Error::Broker(ResponseError::ReplicaNotAvailable))?;
        Ok((broker.host.to_string(), broker.port as u16))
    }

    /// The host and port of a transactional id's coordinator, without retries.
    ///
    /// # Errors
    /// When FindCoordinator fails.
    pub fn find_coordinator(&mut self, id: &str) -> Result<(String, u16), Error> {
        let request = FindCoordinatorRequest::default()
            .with_key(text(id))
            .with_key_type(1);
        let response = self.call_any(3, &request)?;
        check(response.error_code)?;
        Ok((response.host.to_string(), response.port as u16))
    }
}
