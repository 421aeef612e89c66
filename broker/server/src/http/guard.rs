//! Authentication and authorization on the admin port.

use std::cell::RefCell;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::HeaderMap;
use hyper::header::AUTHORIZATION;
use ringfence_client::channel::Stream;
use ringfence_core::security::sasl::{BearerToken, Check, PasswordCheck};
use ringfence_core::security::{Access, Authorizer, Caller, SecurityState};
use ringfence_core::settings::Config;
use ringfence_core::settings::listeners::ADMIN;
use ringfence_core::settings::security::Policy;
use ringfence_engine::io::uring::now;
use ringfence_protocol::connection::security::Identity;
use tokio::net::TcpStream;
use zeroize::Zeroizing;

use super::hosts::KnownHosts;
use crate::tls::Gateway;

const USE_HTTPS: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nthis port requires TLS, not plaintext; use https://\n";

pub(crate) struct Guard {
    policy: Policy,
    hosts: KnownHosts,
    /// Some Kafka or native listener serves authenticated clients only.
    records_need_login: bool,
    gateway: Arc<Gateway>,
    state: RefCell<Arc<SecurityState>>,
    authorizer: RefCell<Option<Arc<Authorizer>>>,
}

impl Guard {
    pub(crate) fn new(settings: &Config, gateway: Arc<Gateway>) -> Guard {
        Guard {
            policy: Policy::of(&settings.given, ADMIN),
            hosts: KnownHosts::new(settings),
            records_need_login: Policy::of_shards(&settings.given)
                .iter()
                .any(Policy::authenticates),
            gateway,
            state: RefCell::default(),
            authorizer: Authorizer::new(settings, Arc::default()).into(),
        }
    }

    pub(crate) fn update(&self, state: &Arc<SecurityState>) {
        self.state.replace(Arc::clone(state));
        self.authorizer
            .borrow_mut()
            .iter_mut()
            .for_each(|authorizer| authorizer.update(state));
    }

    pub(super) async fn accept(
        &self,
        socket: TcpStream,
        peer: SocketAddr,
    ) -> io::Result<(Box<dyn Stream>, Identity)> {
        // A connection serves one request, so its certificate needs no watching.
        let accepted = self.gateway.accept(&self.policy, socket, peer, USE_HTTPS).await?;
        Ok((accepted.stream, accepted.identity))
    }

    /// Whether a request that was granted its [`Access`] is authenticated.
    pub(super) fn authenticates(&self, identity: &Identity) -> bool {
        self.policy.needs_login(identity.is_encrypted) || identity.subject.is_some()
    }

    /// Whether anonymous requests may get records and change faults if they are local. A proxy on this host makes any
    /// request look local.
    pub(super) fn trusts_loopback(&self) -> bool {
        !self.records_need_login
    }

    /// Blocks DNS rebinding. Such a page has no login and fails the certificate check, so only anonymous plaintext
    /// needs the host list.
    pub(super) fn serves_host(&self, identity: &Identity, headers: &HeaderMap) -> bool {
        identity.is_encrypted || self.authenticates(identity) || self.hosts.allow(headers)
    }

    pub(super) fn is_configured_host(&self, headers: &HeaderMap) -> bool {
        self.hosts.is_configured(headers)
    }

    /// `None` when the request needs a login and has no valid one.
    pub(super) async fn access(
        &self,
        address: IpAddr,
        identity: &Identity,
        headers: &HeaderMap,
    ) -> Option<Access> {
        let user = if self.policy.needs_login(identity.is_encrypted) {
            Some(self.log_in(address, headers).await?)
        } else {
            identity.subject.clone()
        };
        let caller = Caller {
            principal: Caller::principal_of(user.as_deref()),
            alias: ringfence_core::security::alias(identity)
                .filter(|_| !self.policy.needs_login(identity.is_encrypted)),
            address: address.to_canonical(),
            listener: 0,
            is_broker: false,
        };
        Some(Access::new(
            self.authorizer.borrow().as_ref(),
            &Arc::new(caller),
            now().instant(),
        ))
    }

    async fn log_in(&self, address: IpAddr, headers: &HeaderMap) -> Option<String> {
        let (sender, result) = tokio::sync::oneshot::channel();
        self.gateway
            .check(ADMIN, address, self.credential(headers)?, |it| {
                drop(sender.send(it));
            })
            .ok()?;
        let result = result
            .await
            .ok()?
            .inspect_err(|error| self.gateway.report(address, &io::Error::other(*error)));
        Some(result.ok()?.user)
    }

    fn credential(&self, headers: &HeaderMap) -> Option<Check> {
        let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Check::Token(BearerToken {
                text: encoded.into(),
                authorization_id: None,
            }));
        }
        let decoded = Zeroizing::new(
            BASE64_STANDARD
                .decode(encoded)
                .ok()
                .filter(|_| scheme.eq_ignore_ascii_case("basic"))?,
        );
        let (user, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
        Some(Check::Password(PasswordCheck::new(
            &self.state.borrow(),
            user,
            password,
        )))
    }
}
