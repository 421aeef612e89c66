//! Connections to etcd that keep the [last known address](ringfence_client::names) of a member.

use std::io;
use std::time::Duration;

use etcd_client::Channel;
use hyper_util::rt::TokioIo;
use ringfence_client::names;
use ringfence_core::settings::etcd::PROBE_INTERVAL;
use tokio::net::TcpStream;
use tonic::transport::{Endpoint, Uri};

/// Connects on first use, and again whenever the connection has failed.
pub(super) fn channel(endpoint: Endpoint, timeout: Duration) -> Channel {
    let endpoint = endpoint
        .connect_timeout(timeout)
        .http2_keep_alive_interval(PROBE_INTERVAL)
        .keep_alive_timeout(timeout)
        .keep_alive_while_idle(false);
    Channel::Tonic(endpoint.connect_with_connector_lazy(tower::service_fn(connect)))
}

async fn connect(uri: Uri) -> io::Result<TokioIo<TcpStream>> {
    let address = uri.authority().map_or("", |it| it.as_str());
    let targets = names::resolve(address).await.map_err(io::Error::other)?;
    let stream = TcpStream::connect(&targets[..]).await?;
    stream.set_nodelay(true)?;
    Ok(TokioIo::new(stream))
}
