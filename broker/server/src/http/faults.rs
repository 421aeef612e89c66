//! The HTTP API for fault injection.

use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, header};
use ringfence_client::{Client, ClientError};
use ringfence_core::faults::plan::RuleFile;
use ringfence_core::security::Access;
use ringfence_protocol::acl::AclOperation;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::Refusal;
use ringfence_protocol::native::scenario::{Kind, LocalRequest, ScenarioRequest};
use serde_json::{Value, json};

use crate::scenarios::wait::{Unmet, Wait};
use crate::scenarios::{ScenarioService, listing};

pub(super) const PATH: &str = "/api/v1/faults";
pub(super) const METHODS: &str = "GET, HEAD, POST, DELETE";
const MAX_BODY_BYTES: usize = 2 << 10;
/// Below the time for which the server keeps a connection.
const MAX_WAIT: std::time::Duration = std::time::Duration::from_secs(50);

/// A status, and why.
pub(super) struct Failure(pub(super) u16, pub(super) String);

/// The query of a `DELETE` that ends only some scenarios.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Selection {
    scenario: Kind,
}

fn bad_request(why: impl ToString) -> Failure {
    Failure(400, why.to_string())
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        Failure(
            if refusal.error == Some(WireError::InvalidRequest) { 400 } else { 503 },
            refusal.message,
        )
    }
}

impl From<Unmet> for Failure {
    fn from(unmet: Unmet) -> Failure {
        Failure(
            if matches!(unmet, Unmet::Unknown(_)) { 400 } else { 504 },
            unmet.to_string(),
        )
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        Failure(if error.retriable() { 503 } else { 400 }, error.to_string())
    }
}

fn authorize(request: &Parts, access: &Access) -> Result<(), Failure> {
    // A browser sends stored credentials along, and adds these headers to every request that changes something.
    let is_from_page =
        request.headers.contains_key(header::ORIGIN) || request.headers.contains_key("sec-fetch-site");
    let (right, name) = match request.method {
        Method::GET | Method::HEAD => (AclOperation::Describe, "DESCRIBE"),
        _ if is_from_page => {
            return Err(Failure(
                403,
                "a web page may not change faults; send the request from your test".to_owned(),
            ));
        }
        _ => (AclOperation::Alter, "ALTER"),
    };
    access
        .cluster(right)
        .then_some(())
        .ok_or_else(|| Failure(403, format!("not authorized: this needs {name} on the cluster")))
}

pub(super) async fn respond(
    service: &ScenarioService,
    (request, body): (&Parts, Incoming),
    access: &Access,
) -> Result<Value, Failure> {
    authorize(request, access)?;
    let query = request.uri.query().unwrap_or_default();
    match request.method {
        Method::GET if query.split('&').any(|it| it.starts_with("wait=")) => {
            wait(service, serde_urlencoded::from_str(query).map_err(bad_request)?).await
        }
        Method::GET | Method::HEAD => {
            let plan = match client(service).await? {
                Some(client) => Some(client.faults().await?),
                None => None,
            };
            Ok(listing::object(
                plan.as_ref(),
                &service.handle(ScenarioRequest::List).await?,
            ))
        }
        Method::POST => start(service, read_json(request, body).await?).await,
        Method::DELETE if !query.is_empty() => {
            let Selection { scenario } = serde_urlencoded::from_str(query).map_err(bad_request)?;
            Ok(listing::cleared(
                0,
                &service.handle(ScenarioRequest::End(scenario)).await?,
            ))
        }
        Method::DELETE => {
            let rules = match client(service).await? {
                Some(client) => client.clear_faults(Vec::new()).await?,
                None => 0,
            };
            Ok(listing::cleared(
                rules,
                &service.handle(ScenarioRequest::Clear { restart: true }).await?,
            ))
        }
        _ => Err(Failure(405, format!("the methods are {METHODS}"))),
    }
}

async fn wait(service: &ScenarioService, wait: Wait) -> Result<Value, Failure> {
    if wait.timeout() > MAX_WAIT {
        return Err(bad_request(format!(
            "timeout_ms may be at most {}; repeat the request to wait longer",
            MAX_WAIT.as_millis()
        )));
    }
    // This request delays the broker's restart, so it ends after one more look.
    let is_last = std::cell::Cell::new(false);
    let list = async || {
        if is_last.replace(service.is_restarting()) {
            Err(Failure(
                503,
                "the broker is restarting; repeat the request".to_owned(),
            ))
        } else {
            Ok(service.handle(ScenarioRequest::List).await?)
        }
    };
    Ok(json!(wait.run(list).await?))
}

/// A client for this broker's rules; `None` once it has crashed.
async fn client(service: &ScenarioService) -> Result<Option<Client>, Failure> {
    if service
        .handle(ScenarioRequest::Local(LocalRequest::List))
        .await?
        .has_crashed()
    {
        Ok(None)
    } else {
        Ok(Some(service.own_client().await?))
    }
}

async fn read_json(request: &Parts, body: Incoming) -> Result<Value, Failure> {
    // No form can send this type.
    let kind = request
        .headers
        .get(header::CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok()?.split(';').next());
    if !kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json")) {
        return Err(Failure(
            415,
            "send the header Content-Type: application/json".to_owned(),
        ));
    }
    let body = Limited::new(body, MAX_BODY_BYTES).collect().await;
    let body = body.map_err(|_| {
        Failure(
            413,
            format!("the body is incomplete, or has more than {MAX_BODY_BYTES} bytes"),
        )
    })?;
    serde_json::from_slice(&body.to_bytes())
        .map_err(|error| bad_request(format!("the body is not JSON: {error}")))
}

/// Starts a scenario, or adds a rule.
async fn start(service: &ScenarioService, body: Value) -> Result<Value, Failure> {
    if body.get("effect").is_none() {
        let scenario = serde_json::from_value(body).map_err(bad_request)?;
        return Ok(json!(service.handle(ScenarioRequest::Start(scenario)).await?));
    }
    let rule = serde_json::from_value::<RuleFile>(body)
        .map_err(bad_request)?
        .into_rule()
        .map_err(bad_request)?;
    let client = client(service)
        .await?
        .ok_or_else(|| bad_request("this broker is down; clear the faults first"))?;
    Ok(json!({"rules": client.add_faults(None, vec![rule]).await?}))
}
