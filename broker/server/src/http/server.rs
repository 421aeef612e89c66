//! The admin port's HTTP server: one request per connection, bounded in number, size and time.

use std::cell::Cell;
use std::convert::Infallible;
use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use hyper::Request;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use ringfence_client::executor::spawn_local;
use ringfence_core::listener::address::PerAddress;
use ringfence_protocol::connection::security::Identity;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;

use super::Site;

/// Connections served at once; more are closed.
pub(super) const MAX_CONNECTIONS: usize = 64;
pub(super) const MAX_PER_ADDRESS: usize = 16;
/// Longest request head.
const MAX_REQUEST: usize = 8 << 10;
/// Time for a whole exchange.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// Clearing faults may wait for the restart of brokers.
const FAULTS_TIMEOUT: Duration = Duration::from_secs(60);

/// A descriptor held in reserve, so that the pages are still served when the process has run out of them.
fn spare() -> Option<File> {
    File::open("/dev/null").ok()
}

/// Serves pages until the runtime ends.
pub(crate) async fn serve(listener: TcpListener, site: Site) {
    let site = Rc::new(site);
    let addresses = PerAddress::default();
    let open = Rc::new(Cell::new(0usize));
    let mut kept = spare();
    loop {
        let accepted = tokio::select! {
            biased;
            () = site.restarting() => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok((stream, peer)) if kept.is_none() => {
                // Serve inline: only the spare descriptor is available.
                connection(stream, peer, &site).await;
                kept = spare();
                continue;
            }
            Ok(accepted) => accepted,
            Err(error) if kept.take().is_some() => {
                tracing::warn!(%error, "admin listener: accept failed; using the spare file descriptor");
                continue;
            }
            Err(error) => {
                tracing::warn!(%error, "admin listener: accept failed");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let permit = addresses.admit_remote(peer.ip(), MAX_PER_ADDRESS);
        if permit.is_none() || open.get() >= MAX_CONNECTIONS {
            continue;
        }
        open.set(open.get() + 1);
        let (site, open) = (Rc::clone(&site), Rc::clone(&open));
        spawn_local(async move {
            connection(stream, peer, &site).await;
            drop(permit);
            open.set(open.get() - 1);
        });
    }
}

async fn connection(socket: tokio::net::TcpStream, peer: SocketAddr, site: &Site) {
    if let Ok(Ok((stream, identity))) = tokio::time::timeout(TIMEOUT, site.guard.accept(socket, peer)).await {
        exchange(stream, site, (peer.ip(), &identity)).await;
    }
}

pub(super) fn protocol() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .keep_alive(false)
        .half_close(true)
        .max_buf_size(MAX_REQUEST);
    builder
}

/// One request and its response.
async fn exchange(stream: impl AsyncRead + AsyncWrite + Unpin, site: &Site, peer: (IpAddr, &Identity)) {
    let service = service_fn(|request: Request<_>| async move {
        Ok::<_, Infallible>(site.respond(request.into_parts(), peer).await)
    });
    let connection = protocol().serve_connection(TokioIo::new(stream), service);
    let timeout = if site.scenarios.is_some() { FAULTS_TIMEOUT } else { TIMEOUT };
    match tokio::time::timeout(timeout, connection).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "admin connection failed"),
        Err(_) => tracing::debug!("admin connection closed: too slow"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::console::{Console, OwnBroker};
    use crate::http::{Guard, Health};

    /// Sends a request with this first line, checks the status, and returns head and body.
    #[track_caller]
    fn check(line: &str, status: &str) -> (String, String) {
        check_request(&format!("{line}\r\nHost: localhost\r\n\r\n"), status)
    }

    /// The listener is not on loopback.
    #[track_caller]
    fn check_request(request: &str, status: &str) -> (String, String) {
        let health = Health::new(Vec::new(), Arc::default(), Arc::default());
        health.ready();
        let site = Site {
            scenarios: None,
            is_on_loopback: false,
            health: health.into(),
            guard: Guard::new(&Default::default(), Arc::default()).into(),
            console: Console::new(OwnBroker {
                node: 1,
                address: String::new(),
                credentials: Arc::new(Default::default),
            }),
        };
        let mut response = String::new();
        ringfence_client::executor::run(async {
            let (mut client, server) = tokio::io::duplex(1 << 20);
            client.write_all(request.as_bytes()).await.unwrap();
            client.shutdown().await.unwrap();
            exchange(server, &site, ([127, 0, 0, 1].into(), &Identity::default())).await;
            client.read_to_string(&mut response).await.unwrap();
        })
        .unwrap();
        assert_eq!(response.split(' ').nth(1), Some(status), "{response}");
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.to_owned(), body.to_owned())
    }

    #[test]
    fn head_is_get_without_the_body() {
        let (head, body) = check("HEAD /readyz HTTP/1.1", "200");
        assert!(head.contains("content-length: 3"), "{head}");
        assert_eq!(body, "");
        assert_eq!(check("HEAD /nope HTTP/1.1", "404").1, "");
    }

    #[test]
    fn every_form_of_target_is_served() {
        for line in [
            "GET /readyz?x=1 HTTP/1.1",
            "GET /readyz HTTP/1.0",
            "GET http://localhost:9644/readyz HTTP/1.1",
        ] {
            assert_eq!(check(line, "200").1, "ok\n");
        }
    }

    #[test]
    fn beyond_loopback_a_foreign_name_is_refused_only_to_browsers() {
        let request = "GET /metrics HTTP/1.1\r\nHost: stranger.example\r\n";
        check_request(&format!("{request}\r\n"), "200");
        check_request(&format!("{request}Accept-Language: en\r\n\r\n"), "403");
    }

    #[test]
    fn refusals_name_their_cause() {
        assert!(
            check("POST /readyz HTTP/1.1", "405")
                .0
                .contains("allow: GET, HEAD")
        );
        check("no HTTP at all", "400");
        check(
            &format!("GET / HTTP/1.1\r\nX: {}", "x".repeat(4 * MAX_REQUEST)),
            "431",
        );
    }
}
