//! Reads keys or a token from an identity provider.

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Method, Request, Uri};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::channel::Stream;
use super::credentials::server_name;
use crate::core::security::sasl::Password;
use crate::settings::oauth::Endpoint;

const TIMEOUT: Duration = Duration::from_secs(20);
const MAX_BYTES: usize = 1 << 20;

/// What makes a request a POST.
pub(crate) struct Form {
    pub(super) authorization: Password,
    pub(super) body: String,
}

pub(crate) async fn read(endpoint: &Endpoint, form: Option<&Form>) -> io::Result<Vec<u8>> {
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

async fn connect(uri: &Uri) -> io::Result<Box<dyn Stream>> {
    let (host, has_tls) = (uri.host().unwrap_or_default(), uri.scheme_str() == Some("https"));
    let port = uri.port_u16().unwrap_or(if has_tls { 443 } else { 80 });
    let socket = TcpStream::connect(format!("{host}:{port}")).await?;
    if !has_tls {
        return Ok(Box::new(socket));
    }
    let connector = TlsConnector::from(crate::tls::with_host_authorities().map_err(io::Error::other)?);
    let stream = connector.connect(server_name(host)?, socket).await;
    Ok(Box::new(stream.map_err(|error| {
        io::Error::other(format!(
            "{error}; a private CA must be among the host's, or in the file that SSL_CERT_FILE names"
        ))
    })?))
}

fn request(uri: &Uri, form: Option<&Form>) -> hyper::http::Result<Request<Full<Bytes>>> {
    let request = Request::get(uri.path_and_query().map_or("/", |it| it.as_str()))
        .header(HOST, uri.authority().map_or("", |it| it.as_str()))
        .header(ACCEPT, "application/json")
        .header(USER_AGENT, "ringfence");
    match form {
        None => request.body(Full::default()),
        Some(form) => request
            .method(Method::POST)
            .header(AUTHORIZATION, &*form.authorization.0)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(form.body.clone().into()),
    }
}

async fn exchange(uri: &Uri, form: Option<&Form>) -> io::Result<Vec<u8>> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(connect(uri).await?))
        .await
        .map_err(io::Error::other)?;
    let response = async {
        let response = sender.send_request(request(uri, form)?).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_BYTES)
            .collect()
            .await?
            .to_bytes();
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>((status, body))
    };
    let (status, body) = tokio::select! {
        biased;
        response = response => response.map_err(io::Error::other)?,
        // The response reports the connection's errors.
        never = async { _ = connection.await; std::future::pending().await } => never,
    };
    match status.is_success() {
        true => Ok(body.into()),
        false => Err(io::Error::other(format!(
            "the response is {status}: {:?}",
            String::from_utf8_lossy(&body[..body.len().min(200)])
        ))),
    }
}
