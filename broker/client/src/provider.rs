//! Reads keys or a token from an identity provider.

use std::error::Error;
use std::io::{self, Read};
use std::net::IpAddr;
use std::time::Duration;

use http::Uri;
use reqwest::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, LOCATION};
use reqwest::{Client, redirect};
use ringfence_protocol::connection::oauth::Endpoint;
use ringfence_protocol::connection::security::Settings;
use ringfence_protocol::exchange::Password;

const TIMEOUT: Duration = Duration::from_secs(20);
const MAX_BYTES: usize = 1 << 20;
/// Kubernetes serves only the first, and refuses a request that does not accept it.
const KEY_SET_TYPES: &str = "application/jwk-set+json, application/json, */*;q=0.1";

/// What makes a request a POST.
pub struct Form {
    pub(super) authorization: Password,
    pub(super) body: String,
    /// The `ssl.truststore.*` settings for the provider, if there are any.
    pub(super) truststore: Settings,
}

pub async fn read(endpoint: &Endpoint, form: Option<&Form>) -> io::Result<Vec<u8>> {
    match endpoint.clone() {
        Endpoint::Http(uri) => tokio::time::timeout(TIMEOUT, exchange(&uri, form)).await?,
        Endpoint::File(path) => {
            tokio::task::spawn_blocking(|| {
                let mut bytes = Vec::new();
                std::fs::File::open(path)?
                    .take(MAX_BYTES as u64)
                    .read_to_end(&mut bytes)?;
                Ok(bytes)
            })
            .await?
        }
    }
}

/// It takes its proxy from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
fn client(uri: &Uri, truststore: &Settings) -> io::Result<Client> {
    let tls = crate::tls::with_host_authorities(truststore).map_err(io::Error::other)?;
    let builder = Client::builder()
        .tls_backend_preconfigured(tls)
        // A redirect could send the credentials elsewhere, or lead from HTTPS to HTTP.
        .redirect(redirect::Policy::none())
        .user_agent("ringfence");
    let builder = if is_loopback(uri) { builder.no_proxy() } else { builder };
    builder.build().map_err(explain)
}

/// A proxy would take such an address for its own.
pub fn is_loopback(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

/// The outer errors only say that a request has failed.
fn explain(error: reqwest::Error) -> io::Error {
    let mut cause: &dyn Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let mut text = cause.to_string();
    if text.contains("not valid for name") {
        text += "; use a host name that it has, or reissue it with a subject alternative name";
    } else if text.contains("certificate") {
        text += "; a private CA or a self-signed certificate must be among the host's, or in the file that SSL_CERT_FILE names";
    }
    io::Error::other(text)
}

async fn exchange(uri: &Uri, form: Option<&Form>) -> io::Result<Vec<u8>> {
    let url = uri.to_string();
    let request = match form {
        None => client(uri, &Settings::new())?
            .get(url)
            .header(ACCEPT, KEY_SET_TYPES),
        Some(form) => client(uri, &form.truststore)?
            .post(url)
            .header(ACCEPT, "application/json")
            .header(AUTHORIZATION, &*form.authorization.0)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(form.body.clone()),
    };
    let mut response = request.send().await.map_err(explain)?;
    if let Some(target) = response
        .headers()
        .get(LOCATION)
        .filter(|_| response.status().is_redirection())
    {
        return Err(io::Error::other(format!(
            "it redirects to {}; give the final URL",
            ringfence_protocol::connection::redact(&format!("{target:?}"))
        )));
    }
    let (status, mut body) = (response.status(), Vec::new());
    while let Some(chunk) = response.chunk().await.map_err(explain)? {
        body.extend_from_slice(&chunk);
        if body.len() > MAX_BYTES {
            return Err(io::Error::other(format!(
                "the response has more than {MAX_BYTES} bytes; check the URL"
            )));
        }
    }
    if status.is_success() {
        Ok(body)
    } else {
        Err(io::Error::other(format!(
            "the response is {status}: {:?}",
            String::from_utf8_lossy(&body[..body.len().min(200)])
        )))
    }
}
