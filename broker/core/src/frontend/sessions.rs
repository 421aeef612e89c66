//! The identity of a connection's peer: its certificate and its SASL login.

use std::net::SocketAddr;
use std::sync::Arc;

use ringfence_protocol::connection::security::{Identity, Settings};
use ringfence_protocol::exchange::SaslError;
use ringfence_protocol::kafka::security::SaslHandshakeResponse;
use ringfence_protocol::sasl::Mechanism;

use crate::security::sasl::{Check, LoginCredential, Server, ServerStep, Verified};
use crate::security::{Caller, SecurityState};
use crate::settings::security::{Policy, has_authorizer};
use crate::{MonoTime, NodeId, Now};

const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
pub(super) const ILLEGAL_SASL_STATE: i16 = 34;
const MIN_RENEWAL_INTERVAL_MS: u64 = 1_000;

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

/// Empty before the TLS handshake completes and after a failed or revoked login; no request is accepted then.
#[derive(Debug, Default)]
pub(super) struct Session(Option<Peer>);

#[derive(Debug)]
struct Peer {
    caller: Arc<Caller>,
    identity: Identity,
    stage: Stage,
    mechanism: Option<Mechanism>,
    /// Of a SASL login that must be renewed (KIP-368).
    term: Option<LoginTerm>,
    credential: Option<Box<LoginCredential>>,
}

#[derive(Debug, Clone, Copy)]
struct LoginTerm {
    expires_at: MonoTime,
    /// A renewal costs a password check, so they are spaced. The first may come at once.
    renewable_at: MonoTime,
}

pub(super) enum Progress {
    Respond(String),
    /// The last token, and for how many milliseconds the login lasts; 0 is for ever.
    Done(String, u64),
    /// With the index of the listener.
    Check(u16, Check),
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
            alias: crate::security::alias(&identity),
            address: peer.ip().to_canonical(),
            listener,
            is_broker,
        };
        Session(Some(Peer {
            caller: Arc::new(caller),
            identity,
            stage,
            mechanism: None,
            term: None,
            credential: None,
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
    pub(super) fn may_act_as_broker(&self, policies: &Policies, node: NodeId) -> bool {
        self.authenticated().is_some_and(|Peer { identity, .. }| {
            if identity.is_encrypted || policies.has_authorizer {
                identity.broker == Some(node.0)
            } else {
                true
            }
        })
    }

    pub(super) fn has_expired(&self, now: Now) -> bool {
        let term = self.authenticated().and_then(|peer| peer.term);
        term.is_some_and(|term| term.expires_at <= now.instant())
    }

    /// Ends a login whose password has changed, or whose user is deleted. Returns whether it did.
    pub(super) fn end_if_revoked(&mut self, state: &SecurityState) -> bool {
        let is_revoked = |peer: &mut Peer| peer.credential.as_ref().is_some_and(|it| !it.is_current(state));
        self.0.take_if(is_revoked).is_some()
    }

    /// Suspends a login that may be renewed now, so that a SaslHandshake starts the next.
    pub(super) fn begin_renewal(&mut self, now: Now) {
        if let Some(peer) = &mut self.0
            && matches!(peer.stage, Stage::Authenticated)
            && peer.term.is_some_and(|term| term.renewable_at <= now.instant())
        {
            peer.stage = Stage::AwaitsHandshake;
        }
    }

    pub(super) fn uses_bearer_tokens(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|peer| peer.mechanism == Some(Mechanism::OAuthBearer))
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
        // A renewal keeps its mechanism.
        let is_allowed = |mechanism: &Mechanism| peer.mechanism.is_none_or(|first| first == *mechanism);
        let chosen = enabled
            .iter()
            .find(|mechanism| mechanism.name() == name && is_allowed(mechanism));
        peer.mechanism = chosen.copied();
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

    pub(super) fn token(
        &mut self,
        now: Now,
        policies: &Policies,
        state: &SecurityState,
        token: &[u8],
    ) -> Result<Progress, SaslError> {
        let peer = self.0.as_mut().ok_or(SaslError::Malformed)?;
        let Stage::AwaitsToken { server, is_raw } = std::mem::replace(&mut peer.stage, Stage::Blocked) else {
            return Err(SaslError::Malformed);
        };
        let step = server.step(state, token)?;
        if peer.credential.is_none() {
            peer.credential = step.credential().map(Box::new);
        }
        Ok(match step {
            ServerStep::Continue(server, token) => {
                peer.stage = Stage::AwaitsToken { server, is_raw };
                Progress::Respond(token)
            }
            ServerStep::Check(check) => Progress::Check(peer.caller.listener, Check::Password(check)),
            ServerStep::Validate(token) => Progress::Check(peer.caller.listener, Check::Token(token)),
            ServerStep::Done { user, token } => {
                Progress::Done(token, self.log_in(now, policies, &user.into())?)
            }
        })
    }

    /// Returns the lifetime of the login in milliseconds. A renewal must be by the same user.
    pub(super) fn log_in(
        &mut self,
        now: Now,
        policies: &Policies,
        verified: &Verified,
    ) -> Result<u64, SaslError> {
        let peer = self.0.as_mut().ok_or(SaslError::Malformed)?;
        let principal = Caller::principal_of(Some(&verified.user));
        if peer.term.is_some() && principal != peer.caller.principal {
            return Err(SaslError::OtherUser);
        }
        let most = Some(policies.by_listener[usize::from(peer.caller.listener)].login_lifetime_ms)
            .filter(|ms| *ms > 0);
        let lifetime_ms = most
            .into_iter()
            .chain(verified.lifetime_ms.map(|ms| ms.max(1)))
            .min()
            .unwrap_or(0);
        peer.term = (lifetime_ms > 0).then(|| LoginTerm {
            expires_at: now.instant().after_ms(lifetime_ms),
            renewable_at: peer.term.map_or(MonoTime::ZERO, |_| {
                now.instant()
                    .after_ms(MIN_RENEWAL_INTERVAL_MS.min(lifetime_ms / 2))
            }),
        });
        let caller = Arc::make_mut(&mut peer.caller);
        (caller.principal, caller.alias) = (principal, None);
        peer.stage = Stage::Authenticated;
        Ok(lifetime_ms)
    }
}
