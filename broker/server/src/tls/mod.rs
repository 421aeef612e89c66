//! TLS and admission of connections, for all threads of a node. The cores of the shards see plaintext only.

mod address_limits;
mod certificates;
mod layer;
mod peers;
mod session;
mod worker;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

pub use certificates::Certificates;
pub(crate) use layer::{Input, TlsLayer, TlsState};
pub(crate) use peers::{Chain, REVOKED};
use ringfence_client::Credentials;
use ringfence_client::channel::{Stream, secure};
use ringfence_client::tls::{self, BrokerNames, TlsError};
use ringfence_core::listener::address::{PerAddress, Share};
use ringfence_core::security::LogBudget;
use ringfence_core::security::sasl::{Check, Verified};
use ringfence_core::settings::live::LiveSettings;
use ringfence_core::settings::principal_rules::PrincipalRules;
use ringfence_core::settings::security::Policy;
use ringfence_core::settings::{Config, Exposure};
use ringfence_engine::io::Socket;
use ringfence_engine::io::uring::now;
use ringfence_protocol::connection::security::Identity;
use ringfence_protocol::exchange::SaslError;
use ringfence_protocol::health::Problem;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::oauth::TokenValidators;
use crate::socket_buffers::SocketBuffers;
use address_limits::AddressLimits;
use worker::Worker;

/// A connection to one of the control thread's ports.
pub(crate) struct Accepted {
    pub(crate) stream: Box<dyn Stream>,
    pub(crate) identity: Identity,
    pub(crate) chain: Chain,
}

impl Accepted {
    fn plaintext(socket: TcpStream) -> Accepted {
        Accepted {
            stream: Box::new(socket),
            identity: Identity::default(),
            chain: Chain::new(),
        }
    }
}

fn chain_of(session: &rustls::CommonState) -> Chain {
    session.peer_certificates().unwrap_or_default().to_vec()
}

#[derive(Debug, Default)]
pub struct Gateway {
    node: u32,
    brokers: BrokerNames,
    pub(crate) certificates: Arc<Certificates>,
    connections: PerAddress,
    limits: std::sync::RwLock<AddressLimits>,
    handshakes: Worker,
    /// Spaces out the handshakes of the control thread, which also sends the heartbeats.
    turnstile: Worker,
    passwords: Worker,
    tokens: TokenValidators,
    /// By listener name.
    principal_rules: BTreeMap<String, PrincipalRules>,
    shard_listeners: Vec<String>,
    log: LogBudget,
    pub(crate) link_buffers: SocketBuffers,
}

fn broker_names(config: &Config) -> BrokerNames {
    if config.is_clustered() {
        BrokerNames::of_cluster(config.cluster_name.as_deref())
    } else {
        BrokerNames::default()
    }
}

impl Gateway {
    pub fn new(config: &Config) -> Result<Gateway, TlsError> {
        for Exposure { found, fix } in config.exposures() {
            tracing::warn!("{found}; {fix}");
        }
        let waiting = config.max_handshakes_per_ip;
        let rules = config
            .policies()
            .into_iter()
            .map(|(policy, _)| policy.principal_rules().map(|rules| (policy.name, rules)));
        Ok(Gateway {
            node: config.node_id.0,
            brokers: broker_names(config),
            certificates: Arc::new(Certificates::load(config)?),
            limits: AddressLimits::new(config, config.limits.max_connections).into(),
            handshakes: Worker::new("handshakes", waiting),
            turnstile: Worker::new("turnstile", waiting),
            passwords: Worker::new("passwords", waiting),
            tokens: TokenValidators::start(config)?,
            principal_rules: rules.collect::<Result<_, _>>().map_err(TlsError::Setting)?,
            shard_listeners: Policy::of_shards(&config.given)
                .into_iter()
                .map(|it| it.name)
                .collect(),
            link_buffers: SocketBuffers::dialed(config),
            ..Gateway::default()
        })
    }

    pub(crate) fn token_problems(&self) -> Vec<Problem> {
        self.tokens.problems()
    }

    /// Keeps the workers off the shards' cores, if the process has others.
    pub(crate) fn avoid_cores(&self, taken: &[usize]) {
        for worker in [&self.handshakes, &self.turnstile, &self.passwords] {
            worker.avoid_cores(taken);
        }
    }

    fn listener_name(&self, index: u16) -> &str {
        self.shard_listeners
            .get(usize::from(index))
            .map_or("", String::as_str)
    }

    fn identify(&self, listener: &str, session: &rustls::CommonState) -> io::Result<Identity> {
        let mut identity = self.brokers.identify(session)?;
        if let Some((subject, rules)) = identity.subject.as_ref().zip(self.principal_rules.get(listener)) {
            match rules.apply(subject) {
                Some(name) if name != *subject => {
                    (identity.subject, identity.former_subject) = (Some(name.clone()), Some(name));
                }
                // Rules for clients must not part the brokers.
                None if identity.broker.is_none() => {
                    return Err(io::Error::other(format!(
                        "no rule of ssl.principal.mapping.rules matches {subject:?}; add one, or DEFAULT"
                    )));
                }
                _ => {}
            }
        }
        Ok(identity)
    }

    /// Verifies a password or token on another thread.
    pub(crate) fn check(
        &self,
        listener: &str,
        address: IpAddr,
        check: Check,
        done: impl FnOnce(Result<Verified, SaslError>) + Send + 'static,
    ) -> io::Result<()> {
        match check {
            Check::Password(check) => self.passwords.submit(address, || {
                done(check.run().map(Verified::from).ok_or(SaslError::Credentials));
            }),
            Check::Token(token) => self.tokens.submit(listener, token, Box::new(done)),
        }
    }

    fn admit(&self, address: IpAddr) -> Option<Share> {
        let limit = self
            .limits
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .of(address);
        self.connections.admit(address, limit)
    }

    pub(crate) fn configure(&self, live: &LiveSettings) {
        self.limits
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .update(live);
    }

    pub(crate) fn report(&self, peer: impl std::fmt::Display, error: &io::Error) {
        if self.log.take(now().mono) {
            let cause = tls::explain(error).unwrap_or_else(|| error.to_string());
            tracing::warn!(%peer, cause, "closing a connection (this message is rate-limited)");
        }
    }

    /// This broker's credentials for connections to `node`, or to any broker.
    pub(crate) fn credentials(&self, node: Option<u32>) -> Credentials {
        Credentials::of_broker(self.certificates.client(), self.brokers.clone(), node)
    }

    /// Completes the handshake of a follower's connection, and readies it for a shard.
    pub(crate) async fn secure_link(
        &self,
        socket: std::net::TcpStream,
        address: &str,
        node: u32,
    ) -> io::Result<(Socket, TlsState)> {
        let peer = socket.peer_addr()?;
        socket.set_nonblocking(true)?;
        let (socket, session) = match secure(
            TcpStream::from_std(socket)?,
            address,
            &self.credentials(Some(node)),
        )
        .await?
        {
            Ok(encrypted) => {
                let (socket, session) = encrypted.into_inner();
                (socket, Some(session.into()))
            }
            Err(plain) => (plain, None),
        };
        let socket = socket.into_std()?;
        socket.set_nonblocking(false)?;
        let socket = Socket::from(socket);
        let state = TlsState::dialed(&socket, peer, session);
        Ok((socket, state))
    }

    /// Runs the handshake on the control thread's ports. `refusal` is sent to a client that uses plaintext where TLS is
    /// required.
    pub(crate) async fn accept(
        &self,
        policy: &Policy,
        mut socket: TcpStream,
        peer: SocketAddr,
        refusal: &[u8],
    ) -> io::Result<Accepted> {
        let Some(config) = self.certificates.server(&policy.name) else {
            return Ok(Accepted::plaintext(socket));
        };
        let mut start = tls::HANDSHAKE_START;
        while (1..start.len()).contains(&socket.peek(&mut start).await?) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let error = if tls::is_handshake(&start) {
            let (admit, admitted) = tokio::sync::oneshot::channel();
            self.turnstile.submit(peer.ip(), || {
                if admit.send(()).is_ok() {
                    std::thread::sleep(Duration::from_millis(1));
                }
            })?;
            admitted.await.map_err(io::Error::other)?;
            match TlsAcceptor::from(config).accept(socket).await {
                Ok(stream) => {
                    return Ok(Accepted {
                        identity: self.identify(&policy.name, stream.get_ref().1)?,
                        chain: chain_of(stream.get_ref().1),
                        stream: Box::new(stream),
                    });
                }
                // A probe of the port.
                Err(error) if tls::explain(&error).is_none() => return Err(error),
                Err(error) => error,
            }
        } else if policy.is_migrating {
            return Ok(Accepted::plaintext(socket));
        } else {
            // Unread bytes would turn the close into a reset.
            socket.read(&mut [0; 4096]).await.map(drop)?;
            socket.write_all(refusal).await?;
            io::Error::other(tls::PLAINTEXT_ON_TLS)
        };
        self.report(peer, &error);
        Err(error)
    }
}
