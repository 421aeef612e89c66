//! Watches the controller key in etcd for the tasks of this thread, and probes whether a process has ended.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use ringfence_client::executor::spawn_local;
use ringfence_client::names;
use ringfence_core::metadata::Version;
use ringfence_protocol::connection::is_loopback;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::store::etcd::{Controller, Etcd};

/// How long a probe waits for its connection to be accepted or refused.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// The delay before each probe, in milliseconds.
const PROBE_DELAYS_MS: [u64; 8] = [0, 10, 20, 40, 80, 160, 320, 640];

/// The value of the controller key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ControllerIdentity {
    /// The node id.
    pub(super) node: u32,
    /// The address of its control port.
    pub(super) address: String,
    /// Its [`own_loopback`].
    #[serde(default)]
    pub(super) loopback: String,
}

impl ControllerIdentity {
    /// Whether its address leads to it from here. A loopback address of another host does not: a probe of it would be
    /// refused, and would depose a healthy controller.
    pub(super) fn is_address_usable(&self) -> bool {
        !is_loopback(&self.address) || self.loopback == own_loopback()
    }

    /// Whether this is a previous incarnation of `other`, with the same node id and address.
    pub(super) fn is_previous_incarnation_of(&self, other: &ControllerIdentity) -> bool {
        (self.node, &self.address) == (other.node, &other.address) && self.is_address_usable()
    }
}

/// Identifies the scope of this process's loopback addresses: the host's boot id and the network namespace.
pub(super) fn own_loopback() -> String {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let network = std::fs::read_link("/proc/self/ns/net").unwrap_or_default();
    format!("{} {}", boot.trim(), network.display())
}

/// The elected controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ActiveController {
    pub(super) identity: ControllerIdentity,
    /// The revision that created the controller key, which identifies the term.
    pub(super) term: Version,
}

/// The present controller; `None` while there is none.
pub(super) type ControllerWatch = watch::Receiver<Option<ActiveController>>;

/// Starts to watch the controller key.
pub(super) fn follow(store: &Etcd) -> ControllerWatch {
    let (sender, receiver) = watch::channel(None);
    let mut changes = store.watch_controller();
    spawn_local(async move {
        while let Some(controller) = changes.recv().await {
            if sender.send(controller.and_then(parse_key)).is_err() {
                return;
            }
        }
    });
    receiver
}

fn parse_key(controller: Controller) -> Option<ActiveController> {
    match serde_json::from_slice(&controller.value) {
        Ok(identity) => Some(ActiveController {
            identity,
            term: controller.create_revision,
        }),
        Err(error) => {
            tracing::error!(%error, "cannot parse the controller key");
            None
        }
    }
}

/// Whether an address refuses connections, which shows that the process that listened there has ended.
pub(super) async fn is_refused(address: String) -> bool {
    let targets = names::resolve(&address).await.unwrap_or_default();
    let refused = move || {
        let refused = |target: SocketAddr| {
            TcpStream::connect_timeout(&target, PROBE_TIMEOUT)
                .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        };
        !targets.is_empty() && targets.into_iter().all(refused)
    };
    tokio::task::spawn_blocking(refused).await.unwrap_or(false)
}

/// Whether the process at an address has ended, after its connection closed.
///
/// Probes repeatedly: a killed broker's connections close at once, but its listener only when the kernel has torn down
/// the io_uring. A single probe would still connect, and failover would wait for the session timeout.
pub(super) async fn has_ended(address: &str) -> bool {
    for pause in PROBE_DELAYS_MS {
        tokio::time::sleep(Duration::from_millis(pause)).await;
        if is_refused(address.to_owned()).await {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_whose_port_stays_open_a_moment_longer_still_counts_as_ended() {
        let listen = || {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap().to_string();
            (listener, address)
        };
        ringfence_client::executor::run(async {
            let (listener, address) = listen();
            let last = std::thread::spawn(move || listener.accept().map(drop));
            assert!(has_ended(&address).await);
            last.join().unwrap().unwrap();
            let (_stays, address) = listen();
            assert!(!has_ended(&address).await);
        })
        .unwrap();
    }

    #[test]
    fn a_loopback_address_leads_to_a_controller_of_this_host_only() {
        let check = |address: &str, loopback: &str, expected: bool| {
            let identity = ControllerIdentity {
                node: 1,
                address: address.to_owned(),
                loopback: loopback.to_owned(),
            };
            assert_eq!(
                identity.is_address_usable(),
                expected,
                "{address} of '{loopback}'"
            );
            assert_eq!(
                identity.is_previous_incarnation_of(&identity),
                expected,
                "{address} of '{loopback}'"
            );
        };
        let here = own_loopback();
        assert!(here.len() > 40, "'{here}' names a boot and a namespace");
        check("127.0.0.1:9193", &here, true);
        check("127.0.0.1:9193", "another host", false);
        check("[::1]:9193", "another host", false);
        check("localhost:9193", "", false);
        check("10.0.0.12:9193", "another host", true);
    }
}
