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

#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) api: &'static str,
    pub(crate) version: i16,
    pub(crate) body: Value,
}

impl Request {
    pub(crate) fn new(api: &'static str, version: i16, body: Value) -> Request {
        Request { api, version, body }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} v{} {}", self.api, self.version, self.body)
    }
}

pub(crate) struct Connection<'a> {
    schemas: &'a Schemas,
    address: SocketAddr,
    client: Client,
    correlation: i32,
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
        }
    }

    /// The response. A disconnect or a malformed response is a value too, so that it is compared like any other.
    pub(crate) fn call(&mut self, request: &Request) -> Value {
        let Request { api, version, body } = request;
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
                *self = Connection::open(self.schemas, self.address);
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
