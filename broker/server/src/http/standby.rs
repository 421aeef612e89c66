//! Responds to probes while no control thread runs: the process is alive, but not ready.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use hyper::header::{self, HeaderValue};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use ringfence_client::executor;
use ringfence_core::listener::address::PerAddress;
use ringfence_core::settings::{Config, MetadataChoice};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::server::{MAX_CONNECTIONS, MAX_PER_ADDRESS, TIMEOUT, protocol};
use super::{Guard, TEXT};
use crate::tls::Gateway;

/// In a start that is quicker than this, requests wait in the backlog for the real pages.
const QUIET_START: Duration = Duration::from_millis(250);
/// How long open connections may delay the end.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
const WAITING_FOR_ETCD: &str = "waiting for the cluster: cannot read its id from etcd yet; check that etcd runs, \
                                and see metadata.store and the broker's log";

/// Responds to `/livez` with 200, and to everything else with 503 and a reason.
pub struct Standby {
    guard: Guard,
    reason: String,
}

impl Standby {
    pub fn new(settings: &Config, gateway: Arc<Gateway>, reason: &str) -> Standby {
        Standby {
            guard: Guard::new(settings, gateway),
            reason: format!("{reason}\n"),
        }
    }

    pub async fn serve_until(self, listener: std::net::TcpListener, stop: impl Future) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        let (listener, mut open) = (TcpListener::from_std(listener)?, JoinSet::new());
        tokio::select! {
            _ = stop => {}
            () = Rc::new(self).accept(&listener, &mut open) => {}
        }
        let _ = timeout(DRAIN_TIMEOUT, open.join_all()).await;
        Ok(())
    }

    async fn accept(self: Rc<Self>, listener: &TcpListener, open: &mut JoinSet<()>) {
        let addresses = PerAddress::default();
        loop {
            let Ok((socket, peer)) = listener.accept().await else {
                sleep(ACCEPT_RETRY).await;
                continue;
            };
            while open.try_join_next().is_some() {}
            let permit = addresses.admit_remote(peer.ip(), MAX_PER_ADDRESS);
            if permit.is_none() || open.len() >= MAX_CONNECTIONS {
                continue;
            }
            let standby = Rc::clone(&self);
            open.spawn_local(async move {
                if let Ok(Err(error)) = timeout(TIMEOUT, standby.exchange(socket, peer)).await {
                    tracing::debug!(%error, "admin connection failed");
                }
                drop(permit);
            });
        }
    }

    async fn exchange(&self, socket: TcpStream, peer: SocketAddr) -> io::Result<()> {
        let (stream, _) = self.guard.accept(socket, peer).await?;
        let service = service_fn(|request: Request<_>| {
            std::future::ready(Ok::<_, Infallible>(self.respond(request.uri().path())))
        });
        let connection = protocol().serve_connection(TokioIo::new(stream), service);
        connection.await.map_err(io::Error::other)
    }

    fn respond(&self, path: &str) -> Response<String> {
        let (status, body) = match path {
            "/livez" => (StatusCode::OK, "ok\n"),
            _ => (StatusCode::SERVICE_UNAVAILABLE, self.reason.as_str()),
        };
        let mut response = Response::new(body.to_owned());
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(TEXT));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response
    }
}

/// Runs a [`Standby`] on its own thread while the main thread waits for etcd. Dropping it ends the thread.
pub struct EarlyProbes(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl EarlyProbes {
    /// Does nothing on a single node. A failure is only logged: the broker can start without these probes.
    pub(crate) fn start(
        listener: &std::net::TcpListener,
        config: &Config,
        gateway: &Arc<Gateway>,
    ) -> EarlyProbes {
        if matches!(config.metadata, MetadataChoice::Embedded) {
            return EarlyProbes(None);
        }
        let warn =
            |error: &io::Error| tracing::warn!(%error, "cannot respond to probes until etcd is reached");
        let (stop, mut stopped) = oneshot::channel();
        let (listener, settings, gateway) = (listener.try_clone(), config.clone(), Arc::clone(gateway));
        let thread = thread::Builder::new().name("probes".to_owned()).spawn(move || {
            let served = executor::run(async {
                if timeout(QUIET_START, &mut stopped).await.is_ok() {
                    return Ok(());
                }
                let standby = Standby::new(&settings, gateway, WAITING_FOR_ETCD);
                standby.serve_until(listener?, stopped).await
            });
            if let Err(error) | Ok(Err(error)) = served {
                warn(&error);
            }
        });
        EarlyProbes(thread.inspect_err(warn).ok().map(|thread| (stop, thread)))
    }
}

impl Drop for EarlyProbes {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // A panic there has been printed already.
            let _ = thread.join();
        }
    }
}
