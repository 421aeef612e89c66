//! Routes of the admin port, and who may use them.

use std::net::IpAddr;
use std::rc::Rc;

use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response, StatusCode};
use ringfence_core::security::Access;
use ringfence_protocol::acl::AclOperation;
use ringfence_protocol::connection::security::Identity;

use super::hosts::{self, ALLOWED_HOSTS};
use super::{Guard, Health, TEXT, faults};
use crate::console::{API_PREFIX, ApiRequest, Console, asset};
use crate::scenarios::ScenarioService;

const JSON: &str = "application/json";
/// Forbids external resources and inline scripts, so that markup injected through a record cannot run.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
const ANONYMOUS_CHANGE: &str = "without authentication, faults can be changed on loopback only, and only while no data \
    listener authenticates its clients; use `ringfence fault`, or require a login on the admin listener";

/// Status, content type and body.
type Page = (u16, &'static str, String);

pub(crate) struct Site {
    pub(crate) health: Rc<Health>,
    pub(crate) guard: Rc<Guard>,
    pub(crate) console: Console,
    pub(crate) is_on_loopback: bool,
    /// `None` without fault injection.
    pub(crate) scenarios: Option<Rc<ScenarioService>>,
}

impl Site {
    /// For HEAD, hyper leaves out the body.
    pub(super) async fn respond(
        &self,
        (request, body): (Parts, Incoming),
        peer: (IpAddr, &Identity),
    ) -> Response<String> {
        let ((status, content_type, body), methods) = match request.uri.path() {
            faults::PATH => (self.faults((&request, body), peer).await, faults::METHODS),
            _ => (self.page(&request, peer).await, "GET, HEAD"),
        };
        let fixed = [
            (header::CONTENT_TYPE, content_type),
            (header::ALLOW, methods),
            (header::CACHE_CONTROL, "no-store"),
            (header::CONTENT_SECURITY_POLICY, POLICY),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ];
        let challenge = (status == 401).then_some((
            header::WWW_AUTHENTICATE,
            "Basic realm=\"ringfence\", charset=\"UTF-8\"",
        ));
        let (length, mut response) = (body.len(), Response::new(body));
        *response.status_mut() = StatusCode::from_u16(status).expect("pages use standard status codes");
        let headers = response.headers_mut();
        headers.extend(
            fixed
                .into_iter()
                .chain(challenge)
                .map(|(name, value)| (name, HeaderValue::from_static(value))),
        );
        headers.insert(header::CONTENT_LENGTH, length.into());
        response
    }

    async fn faults(&self, request: (&Parts, Incoming), (address, identity): (IpAddr, &Identity)) -> Page {
        let Some(service) = &self.scenarios else {
            return failure(
                404,
                "fault injection is off; use `ringfence dev`, or start the broker with --enable-fault-injection",
            );
        };
        // Users are not loaded before that.
        service.ready().await;
        let _hold = service.hold_restart();
        match self.guard.access(address, identity, &request.0.headers).await {
            None => failure(401, "this needs a valid user name and password"),
            Some(_) if !self.guard.serves_host(identity, &request.0.headers) => unknown_host(),
            Some(_) if !is_read(request.0) && !self.is_trusted(request.0, (address, identity)) => {
                failure(403, ANONYMOUS_CHANGE)
            }
            Some(access) => match faults::respond(service, request, &access).await {
                Ok(body) => (200, JSON, body.to_string()),
                Err(faults::Failure(status, why)) => failure(status, &why),
            },
        }
    }

    /// Whether a request that has its [`Access`] may read records or change something, as far as its ACLs allow.
    fn is_trusted(&self, request: &Parts, (address, identity): (IpAddr, &Identity)) -> bool {
        let is_near = is_local(address, request) || self.is_for_dev(address, request);
        self.guard.authenticates(identity) || (self.guard.trusts_loopback() && is_near)
    }

    /// `ringfence dev` relays from `--bind` to loopback, and is open under that address and the advertised name.
    fn is_for_dev(&self, peer: IpAddr, request: &Parts) -> bool {
        self.scenarios.as_ref().is_some_and(|it| it.setup().is_disposable)
            && is_from_loopback(peer, request)
            && self.guard.is_configured_host(&request.headers)
    }

    /// Returns once the process is about to be replaced by one that inherits the listener.
    pub(super) async fn restarting(&self) {
        match &self.scenarios {
            Some(service) => service.restarting().await,
            None => std::future::pending().await,
        }
    }

    /// Scrapers on other hosts may use any name of this one. Browsers send a language, and a page cannot remove it.
    fn may_be_browser(&self, request: &Parts) -> bool {
        self.is_on_loopback || request.headers.contains_key(header::ACCEPT_LANGUAGE)
    }

    async fn page(&self, request: &Parts, (address, identity): (IpAddr, &Identity)) -> Page {
        let (path, text) = (request.uri.path(), |status, text: &str| {
            (status, TEXT, text.to_owned())
        });
        if !is_read(request) {
            return text(405, "only GET and HEAD are served\n");
        }
        let is_foreign = self.may_be_browser(request) && !self.guard.serves_host(identity, &request.headers);
        if ["/livez", "/readyz", "/readyz/in-sync"].contains(&path) {
            return match self.health.page(path) {
                // The causes name hosts and directories.
                (200, ..) if is_foreign => text(200, "ok\n"),
                (status, ..) if is_foreign => text(status, "not ok\n"),
                page => page,
            };
        }
        if is_foreign {
            return unknown_host();
        }
        let Some(access) = self.guard.access(address, identity, &request.headers).await else {
            return text(401, "this page needs a valid user name and password\n");
        };
        if let Some((content_type, body)) = asset(path) {
            return (200, content_type, body.to_owned());
        }
        if let Some(route) = path.strip_prefix(API_PREFIX) {
            if !self.guard.serves_host(identity, &request.headers) {
                return unknown_host();
            }
            let may_view_records = self.is_trusted(request, (address, identity));
            return self.api(route, request, access, may_view_records).await;
        }
        if access.cluster(AclOperation::Describe) {
            self.health.page(path)
        } else {
            text(403, "not authorized: this page needs DESCRIBE on the cluster\n")
        }
    }

    async fn api(&self, route: &str, request: &Parts, access: Access, may_view_records: bool) -> Page {
        let (status, why) = self.health.readiness();
        let request = ApiRequest {
            route: route.to_owned(),
            query: request.uri.query().unwrap_or_default().to_owned(),
            access,
            may_view_records,
            not_ready: (status != 200).then_some(why),
            problems: self.health.problems.list(),
        };
        match self.console.call(request).await {
            Ok(body) => (200, JSON, body),
            Err(error) => failure(error.status(), &error.to_string()),
        }
    }
}

fn is_read(request: &Parts) -> bool {
    [Method::GET, Method::HEAD].contains(&request.method)
}

fn unknown_host() -> Page {
    failure(
        403,
        &format!("this host name is not the broker's; add it to {ALLOWED_HOSTS}, or use an IP address"),
    )
}

fn failure(status: u16, message: &str) -> Page {
    (status, JSON, serde_json::json!({ "error": message }).to_string())
}

/// The peer's address is not enough: a web page can point its own name at loopback, and a proxy may run there.
fn is_local(peer: IpAddr, request: &Parts) -> bool {
    let names_loopback = hosts::requested(&request.headers)
        .is_some_and(|name| name == "localhost" || name.parse().is_ok_and(is_loopback));
    names_loopback && is_from_loopback(peer, request)
}

fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

fn is_from_loopback(peer: IpAddr, request: &Parts) -> bool {
    let is_forwarded = [
        "forwarded",
        "x-forwarded-for",
        "x-forwarded-host",
        "x-real-ip",
        "via",
    ]
    .iter()
    .any(|name| request.headers.contains_key(*name));
    is_loopback(peer) && !is_forwarded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_direct_requests_from_and_for_loopback_are_local() {
        for (peer, headers, expected) in [
            ("127.0.0.1", &[("host", "LocalHost:9644")][..], true),
            ("::ffff:127.0.0.1", &[("host", "127.3.2.1")], true),
            ("::1", &[("host", "[::1]:9644")], true),
            ("192.0.2.1", &[("host", "localhost")], false),
            ("127.0.0.1", &[("host", "localhost.example")], false),
            (
                "127.0.0.1",
                &[("host", "localhost"), ("x-forwarded-for", "192.0.2.1")],
                false,
            ),
            ("127.0.0.1", &[], false),
        ] {
            let request = headers
                .iter()
                .fold(hyper::Request::builder(), |request, (name, value)| {
                    request.header(*name, *value)
                });
            let request = request.body(()).unwrap().into_parts().0;
            assert_eq!(
                is_local(peer.parse().unwrap(), &request),
                expected,
                "{peer} {headers:?}"
            );
        }
    }
}
