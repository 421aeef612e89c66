//! The HTTP client below the library: which certificates it trusts, and how long it waits.
//!
//! The library has one limit for a whole request, which cannot tell a slow link from a dead one. Here a response may take any time
//! while its bytes keep arriving. An upload's progress is not visible, so it gets time by its size. The kernel still ends it once
//! the peer has taken nothing for 30 s, because reqwest sets `TCP_USER_TIMEOUT`.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use reqwest::tls::Certificate;
use ringfence_client::provider::is_loopback;
use ringfence_core::tier::TierError;
use tokio::time::{Sleep, sleep, timeout};

use super::http;
use super::options::Options;

const MAX_SILENCE: Duration = Duration::from_secs(30);
/// Of each upload, of which several share a link.
const MIN_BYTES_PER_SECOND: u64 = 100_000;

#[derive(Debug)]
pub(super) struct Connector {
    /// Beyond those of the host, which `SSL_CERT_FILE` replaces.
    authorities: Vec<Certificate>,
    /// `None` if the user has limited whole requests instead.
    max_silence: Option<Duration>,
}

impl Connector {
    pub(super) fn new(options: &Options) -> Connector {
        let max_silence = options.duration("read_timeout").unwrap_or(MAX_SILENCE);
        Connector {
            authorities: Vec::new(),
            max_silence: options.duration("timeout").is_none().then_some(max_silence),
        }
    }

    /// Adds the certificates in the file that this environment variable names.
    pub(super) fn trusting(mut self, variable: &str) -> Result<Connector, TierError> {
        let Some(path) = std::env::var_os(variable).filter(|it| !it.is_empty()) else {
            return Ok(self);
        };
        let invalid = |cause: &str| {
            let path = Path::new(&path).display();
            TierError::Settings(format!(
                "the environment variable {variable} must name a PEM file with certificates: {path}: {cause}"
            ))
        };
        let pem = std::fs::read(&path).map_err(|error| invalid(&error.to_string()))?;
        let found = Certificate::from_pem_bundle(&pem)
            .ok()
            .filter(|it| !it.is_empty());
        self.authorities
            .extend(found.ok_or_else(|| invalid("it has none"))?);
        Ok(self)
    }
}

impl Connector {
    fn link(&self, options: &ClientOptions) -> Result<Link, http::Error> {
        let options = match self.max_silence {
            Some(_) => options
                .clone()
                .with_timeout_disabled()
                .with_read_timeout_disabled(),
            None => options.clone(),
        };
        let builder = || http::builder(&options, &self.authorities);
        let direct = if http::inherits_proxy(&options) {
            Some(HttpClient::new(builder()?.no_proxy().build()?))
        } else {
            None
        };
        Ok(Link {
            client: HttpClient::new(builder()?.build()?),
            direct,
            max_silence: self.max_silence,
        })
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let link = self
            .link(options)
            .map_err(|source| object_store::Error::Generic {
                store: "HTTP client",
                source,
            })?;
        Ok(HttpClient::new(link))
    }
}

#[derive(Debug)]
struct Link {
    client: HttpClient,
    /// For loopback addresses, if the other has a proxy from the environment.
    direct: Option<HttpClient>,
    max_silence: Option<Duration>,
}

impl HttpService for Link {
    fn call<'this: 'call, 'call>(
        &'this self,
        request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'call>>
    where
        Self: 'call,
    {
        let direct = self.direct.as_ref().filter(|_| is_loopback(request.uri()));
        let client = direct.unwrap_or(&self.client);
        let Some(max_silence) = self.max_silence else {
            return Box::pin(client.execute(request));
        };
        let sending = Duration::from_secs(request.body().content_length() as u64 / MIN_BYTES_PER_SECOND);
        let limit = max_silence.saturating_add(sending);
        Box::pin(async move {
            let response = timeout(limit, client.execute(request))
                .await
                .map_err(|_| timed_out(limit))??;
            Ok(response.map(|body| {
                HttpResponseBody::new(TimedBody {
                    body,
                    max_silence,
                    timer: Box::pin(sleep(max_silence)),
                })
            }))
        })
    }
}

struct TimedBody {
    body: HttpResponseBody,
    max_silence: Duration,
    timer: Pin<Box<Sleep>>,
}

impl Body for TimedBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        let this = self.get_mut();
        if let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(cx) {
            this.timer.set(sleep(this.max_silence));
            return Poll::Ready(frame);
        }
        ready!(this.timer.as_mut().poll(cx));
        Poll::Ready(Some(Err(timed_out(this.max_silence))))
    }
}

fn timed_out(limit: Duration) -> HttpError {
    let cause = format!(
        "timed out: the store has sent nothing for {}",
        humantime::format_duration(limit)
    );
    HttpError::new(HttpErrorKind::Timeout, io::Error::other(cause))
}
