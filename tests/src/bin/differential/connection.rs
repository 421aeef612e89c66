//! A connection that carries JSON messages, and reconnects after the broker has closed it.

use std::fmt;
use std::io::{ErrorKind, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ringfence_tests::kafka::Client;
use serde_json::{Value, json};

use crate::schema::Schemas;

/// How long a broker may take to respond, or to apply a change.
const PATIENCE: Duration = Duration::from_secs(90);

/// The user whom the ACLs restrict. Kafka has the same in its `server.properties`.
pub(crate) const USER: &str = "alice";
pub(crate) const PASSWORD: &str = "alice-password";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    /// `User:ANONYMOUS` on the plaintext listener.
    Superuser,
    /// [`USER`] on the SASL listener.
    Restricted,
    /// A connection to the SASL listener that has yet to log in.
    Newcomer,
}

#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) api: &'static str,
    pub(crate) version: i16,
    pub(crate) body: Value,
    pub(crate) sender: Sender,
    /// Which broker of a cluster gets it, counted from 0.
    pub(crate) broker: usize,
}

impl Request {
    pub(crate) fn new(api: &'static str, version: i16, body: Value) -> Request {
        Request {
            api,
            version,
            body,
            sender: Sender::Superuser,
            broker: 0,
        }
    }

    pub(crate) fn sent_by(self, sender: Sender) -> Request {
        Request { sender, ..self }
    }

    pub(crate) fn sent_to(self, broker: usize) -> Request {
        Request { broker, ..self }
    }
}

/// The body of a `SaslAuthenticate` request for PLAIN.
pub(crate) fn plain_token(acts_as: &str, user: &str, password: &str) -> Value {
    json!({"AuthBytes": format!("{acts_as}\0{user}\0{password}").as_bytes()})
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} to broker {}: {} v{} {}",
            self.sender,
            self.broker + 1,
            self.api,
            self.version,
            self.body
        )
    }
}

pub(crate) struct Connection<'a> {
    schemas: &'a Schemas,
    pub(crate) address: SocketAddr,
    client: Client,
    correlation: i32,
    is_logged_in: bool,
}

impl<'a> Connection<'a> {
    pub(crate) fn open(schemas: &'a Schemas, address: SocketAddr) -> Connection<'a> {
        let client =
            Client::connect(address).unwrap_or_else(|error| panic!("no broker at {address}: {error}"));
        client
            .stream()
            .set_read_timeout(Some(PATIENCE))
            .expect("the socket is open");
        Connection {
            schemas,
            address,
            client,
            correlation: 0,
            is_logged_in: false,
        }
    }

    /// Logs in as [`USER`], now and after each reconnect.
    pub(crate) fn logged_in(mut self) -> Connection<'a> {
        for request in [
            Request::new("SaslHandshake", 1, json!({"Mechanism": "PLAIN"})),
            Request::new("SaslAuthenticate", 2, plain_token("", USER, PASSWORD)),
        ] {
            let response = self.call(&request);
            assert!(
                response["ErrorCode"] == 0,
                "{} refuses the login: {response}",
                self.address
            );
        }
        self.is_logged_in = true;
        self
    }

    /// A new connection to the same listener, not logged in.
    pub(crate) fn another(&self) -> Connection<'a> {
        Connection::open(self.schemas, self.address)
    }

    /// The response. A disconnect or a malformed response is a value too, so that it is compared like any other.
    pub(crate) fn call(&mut self, request: &Request) -> Value {
        let Request {
            api, version, body, ..
        } = request;
        self.correlation += 1;
        let frame = self.schemas.encode(api, *version, self.correlation, body);
        let sent = self.client.stream().write_all(&frame);
        if body["Acks"] == 0 {
            // There is no response. A disconnect may follow the response to a request that was already in flight, hence two probes.
            let probe = Request::new("ApiVersions", 0, json!({}));
            let is_open = (0..2).all(|_| self.call(&probe)["ErrorCode"] == 0);
            return json!({"StaysConnected": is_open});
        }
        match sent.and_then(|()| self.client.receive_frame()) {
            Ok(frame) => match self.schemas.decode(api, *version, &frame) {
                Ok((correlation, response)) if correlation == i64::from(self.correlation) => response,
                Ok(_) => json!({"ErrorCode": "wrong correlation id"}),
                Err(error) => json!({"ErrorCode": format!("malformed: {error}")}),
            },
            Err(error) => {
                assert!(
                    error.kind() != ErrorKind::WouldBlock,
                    "{} does not respond to {request}",
                    self.address
                );
                *self = if self.is_logged_in { self.another().logged_in() } else { self.another() };
                json!({"ErrorCode": "disconnected"})
            }
        }
    }

    /// Repeats a request until the response is final.
    pub(crate) fn poll(&mut self, request: &Request, is_final: impl Fn(&Value) -> bool) -> Value {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let response = self.call(request);
            if is_final(&response) {
                return response;
            }
            assert!(
                Instant::now() < deadline,
                "{} keeps responding to {request} with {response}",
                self.address
            );
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}
