//! The identity of each connection's peer: its certificate and its SASL login.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use ringfence_engine::io::ConnId;

use crate::core::security::sasl::{PasswordCheck, SaslError, Server, ServerStep};
use crate::core::security::{Caller, Identity, SecurityState};
use crate::protocol::kafka::security::SaslHandshakeResponse;
use crate::settings::security::{Policy, Settings, has_authorizer};

const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
pub(super) const ILLEGAL_SASL_STATE: i16 = 34;

#[derive(Debug)]
enum Stage {
    /// No request is accepted: a TLS handshake or password check is in progress, or the login failed.
    Blocked,
    AwaitsHandshake,
    /// After version 0 of the handshake, tokens come without a request around them.
    AwaitsToken {
        server: Server,
        is_raw: bool,
    },
    Authenticated,
}

#[derive(Debug)]
struct Session {
    caller: Arc<Caller>,
    identity: Identity,
    stage: Stage,
}

pub(super) enum Progress {
    Respond(String),
    Check(PasswordCheck),
}

#[derive(Debug)]
pub(super) struct Sessions {
    policies: Vec<Policy>,
    has_authorizer: bool,
    sessions: HashMap<ConnId, Session>,
}

impl Sessions {
    pub(super) fn new(settings: &Settings) -> Sessions {
        Sessions {
            policies: Policy::of_shards(settings),
            has_authorizer: has_authorizer(settings),
            sessions: HashMap::new(),
        }
    }

    /// Registers a plaintext connection. A TLS connection is registered by `identify`, which may come first.
    pub(super) fn open(&mut self, conn: ConnId, listener: u16, peer: SocketAddr) {
        if !self.sessions.contains_key(&conn)
            && self
                .policies
                .get(usize::from(listener))
                .is_some_and(|policy| !policy.protocol.tls)
        {
            self.identify(conn, listener, peer, Identity::default());
        }
    }

    pub(super) fn identify(&mut self, conn: ConnId, listener: u16, peer: SocketAddr, mut identity: Identity) {
        let Some(policy) = self.policies.get(usize::from(listener)) else {
            return;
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
        self.sessions.insert(
            conn,
            Session {
                caller: Arc::new(caller),
                identity,
                stage,
            },
        );
    }

    pub(super) fn close(&mut self, conn: ConnId) {
        self.sessions.remove(&conn);
    }

    /// `None` until the peer is authenticated.
    pub(super) fn caller(&self, conn: ConnId) -> Option<&Arc<Caller>> {
        self.sessions
            .get(&conn)
            .filter(|session| matches!(session.stage, Stage::Authenticated))
            .map(|session| &session.caller)
    }

    /// Whether the peer may act as broker `node`. Without TLS or an authorizer, its claim is trusted.
    pub(super) fn may_act_as_broker(&self, conn: ConnId, node: u32) -> bool {
        self.caller(conn)
            .and(self.sessions.get(&conn))
            .is_some_and(
                |Session { identity, .. }| match identity.is_encrypted || self.has_authorizer {
                    true => identity.broker == Some(node),
                    false => true,
                },
            )
    }

    pub(super) fn awaits_raw_token(&self, conn: ConnId) -> bool {
        self.sessions
            .get(&conn)
            .is_some_and(|session| matches!(session.stage, Stage::AwaitsToken { is_raw: true, .. }))
    }

    pub(super) fn handshake(&mut self, conn: ConnId, name: &str, is_raw: bool) -> SaslHandshakeResponse {
        let Some(session) = self
            .sessions
            .get_mut(&conn)
            .filter(|session| matches!(session.stage, Stage::AwaitsHandshake))
        else {
            return SaslHandshakeResponse {
                error: ILLEGAL_SASL_STATE,
                mechanisms: Vec::new(),
            };
        };
        let enabled = &self.policies[usize::from(session.caller.listener)].mechanisms;
        let chosen = enabled.iter().find(|mechanism| mechanism.name() == name);
        session.stage = chosen.map_or(Stage::Blocked, |mechanism| Stage::AwaitsToken {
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
        conn: ConnId,
        state: &SecurityState,
        token: &[u8],
    ) -> Result<Progress, SaslError> {
        let session = self.sessions.get_mut(&conn).ok_or(SaslError::Malformed)?;
        let Stage::AwaitsToken { server, is_raw } = std::mem::replace(&mut session.stage, Stage::Blocked)
        else {
            return Err(SaslError::Malformed);
        };
        Ok(match server.step(state, token)? {
            ServerStep::Continue(server, token) => {
                session.stage = Stage::AwaitsToken { server, is_raw };
                Progress::Respond(token)
            }
            ServerStep::Check(check) => Progress::Check(check),
            ServerStep::Done { user, token } => {
                self.logged_in(conn, &user);
                Progress::Respond(token)
            }
        })
    }

    pub(super) fn logged_in(&mut self, conn: ConnId, user: &str) {
        if let Some(session) = self.sessions.get_mut(&conn) {
            Arc::make_mut(&mut session.caller).principal = Caller::principal_of(Some(user));
            session.stage = Stage::Authenticated;
        }
    }
}
