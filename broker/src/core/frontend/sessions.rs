//! The identity of a connection's peer: its certificate and its SASL login.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::core::security::sasl::{PasswordCheck, SaslError, Server, ServerStep};
use crate::core::security::{Caller, Identity, SecurityState};
use crate::protocol::kafka::security::SaslHandshakeResponse;
use crate::settings::security::{Policy, Settings, has_authorizer};

const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
pub(super) const ILLEGAL_SASL_STATE: i16 = 34;

#[derive(Debug)]
enum Stage {
    /// No request is accepted: a password check is in progress, or the login failed.
    Blocked,
    AwaitsHandshake,
    /// After version 0 of the handshake, tokens come without a request around them.
    AwaitsToken {
        server: Server,
        is_raw: bool,
    },
    Authenticated,
}

/// Empty before the TLS handshake completes and after a failed login; no request is accepted then.
#[derive(Debug, Default)]
pub(super) struct Session(Option<Peer>);

#[derive(Debug)]
struct Peer {
    caller: Arc<Caller>,
    identity: Identity,
    stage: Stage,
}

pub(super) enum Progress {
    Respond(String),
    Check(PasswordCheck),
}

/// What each listener requires of its peers.
#[derive(Debug)]
pub(super) struct Policies {
    by_listener: Vec<Policy>,
    has_authorizer: bool,
}

impl Policies {
    pub(super) fn new(settings: &Settings) -> Policies {
        Policies {
            by_listener: Policy::of_shards(settings),
            has_authorizer: has_authorizer(settings),
        }
    }

    /// The session of a new connection. On a TLS listener it is empty until the peer is identified.
    pub(super) fn open(&self, listener: u16, peer: SocketAddr) -> Session {
        match self.by_listener.get(usize::from(listener)) {
            Some(policy) if !policy.protocol.tls => self.identify(listener, peer, Identity::default()),
            _ => Session::default(),
        }
    }

    pub(super) fn identify(&self, listener: u16, peer: SocketAddr, mut identity: Identity) -> Session {
        let Some(policy) = self.by_listener.get(usize::from(listener)) else {
            return Session::default();
        };
        // Other listeners may trust other CAs.
        identity.broker.take_if(|_| listener != super::NATIVE_LISTENER);
        let is_broker = identity.broker.is_some();
        let stage = if policy.needs_login(identity.is_encrypted) && !is_broker {
            Stage::AwaitsHandshake
        } else {
            Stage::Authenticated
        };
        let caller = Caller {
            principal: Caller::principal_of(identity.subject.as_deref()),
            address: peer.ip().to_canonical(),
            listener,
            is_broker,
        };
        Session(Some(Peer {
            caller: Arc::new(caller),
            identity,
            stage,
        }))
    }
}

impl Session {
    fn authenticated(&self) -> Option<&Peer> {
        self.0
            .as_ref()
            .filter(|peer| matches!(peer.stage, Stage::Authenticated))
    }

    /// `None` until the peer is authenticated.
    pub(super) fn caller(&self) -> Option<&Arc<Caller>> {
        self.authenticated().map(|peer| &peer.caller)
    }

    /// Whether the peer may act as broker `node`. Without TLS or an authorizer, its claim is trusted.
    pub(super) fn may_act_as_broker(&self, policies: &Policies, node: u32) -> bool {
        self.authenticated().is_some_and(|Peer { identity, .. }| {
            match identity.is_encrypted || policies.has_authorizer {
                true => identity.broker == Some(node),
                false => true,
            }
        })
    }

    pub(super) fn awaits_raw_token(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|peer| matches!(peer.stage, Stage::AwaitsToken { is_raw: true, .. }))
    }

    pub(super) fn handshake(
        &mut self,
        policies: &Policies,
        name: &str,
        is_raw: bool,
    ) -> SaslHandshakeResponse {
        let Some(peer) = self
            .0
            .as_mut()
            .filter(|peer| matches!(peer.stage, Stage::AwaitsHandshake))
        else {
            return SaslHandshakeResponse {
                error: ILLEGAL_SASL_STATE,
                mechanisms: Vec::new(),
            };
        };
        let enabled = &policies.by_listener[usize::from(peer.caller.listener)].mechanisms;
        let chosen = enabled.iter().find(|mechanism| mechanism.name() == name);
        peer.stage = chosen.map_or(Stage::Blocked, |mechanism| Stage::AwaitsToken {
            server: Server::First(*mechanism),
            is_raw,
        });
        SaslHandshakeResponse {
            error: chosen.map_or(UNSUPPORTED_SASL_MECHANISM, |_| 0),
            mechanisms: enabled
                .iter()
                .map(|mechanism| mechanism.name().to_owned())
                .collect(),
        }
    }

    pub(super) fn token(&mut self, state: &SecurityState, token: &[u8]) -> Result<Progress, SaslError> {
        let peer = self.0.as_mut().ok_or(SaslError::Malformed)?;
        let Stage::AwaitsToken { server, is_raw } = std::mem::replace(&mut peer.stage, Stage::Blocked) else {
            return Err(SaslError::Malformed);
        };
        Ok(match server.step(state, token)? {
            ServerStep::Continue(server, token) => {
                peer.stage = Stage::AwaitsToken { server, is_raw };
                Progress::Respond(token)
            }
            ServerStep::Check(check) => Progress::Check(check),
            ServerStep::Done { user, token } => {
                self.logged_in(&user);
                Progress::Respond(token)
            }
        })
    }

    pub(super) fn logged_in(&mut self, user: &str) {
        if let Some(peer) = self.0.as_mut() {
            Arc::make_mut(&mut peer.caller).principal = Caller::principal_of(Some(user));
            peer.stage = Stage::Authenticated;
        }
    }
}
