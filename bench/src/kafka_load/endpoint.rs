//! Where a broker is, and how to log in to it.

use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Instant;
use std::{fmt, io};

use ringfence_client::Credentials;
use ringfence_harness::transport::Transport;

use super::stream::TIMEOUT;

#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) address: SocketAddr,
    /// The name that the broker's certificate must have.
    host: String,
    pub(super) credentials: Credentials,
}

impl Endpoint {
    pub(crate) fn new(address: SocketAddr, credentials: Credentials) -> Endpoint {
        Endpoint {
            address,
            host: address.ip().to_string(),
            credentials,
        }
    }

    /// Prefers IPv4, since a broker that advertises `localhost` seldom listens on both.
    pub(crate) fn resolve(text: &str, credentials: Credentials) -> io::Result<Endpoint> {
        let found = text.rsplit_once(':').and_then(|(host, port)| {
            let host = host.trim_matches(['[', ']']);
            let all = (host, port.parse().ok()?).to_socket_addrs().ok()?;
            Some(Endpoint {
                address: all.min_by_key(SocketAddr::is_ipv6)?,
                host: host.to_owned(),
                credentials,
            })
        });
        found.ok_or_else(|| io::Error::other(format!("cannot resolve {text:?}; expected HOST:PORT")))
    }

    /// Also returns when to renew the login.
    pub(super) fn connect_until(&self) -> io::Result<(Transport, Option<Instant>)> {
        let failed =
            |error, hint| io::Error::other(format!("cannot connect to {}: {error}; {hint}", self.address));
        let socket = TcpStream::connect_timeout(&self.address, TIMEOUT)
            .map_err(|error| failed(error, "is the broker running?"))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Transport::to_host(socket, &self.host, &self.credentials)
            .and_then(|mut transport| {
                self.credentials
                    .log_in_until(&mut transport)
                    .map(|time| (transport, time))
            })
            .map_err(|error| failed(error, "check --command-config"))
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.address)
    }
}
