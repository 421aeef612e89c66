//! Detects frozen brokers. They keep their sockets open, so pending requests would wait forever.
//!
//! Silence alone proves nothing, because a fetch may be parked. So the client asks another broker for the live brokers,
//! and closes only connections to those not listed. Their pending requests are retried with the current leaders.

use std::rc::{Rc, Weak};
use std::time::Duration;

use ringfence_protocol::native::{NodeId, Response};

use super::{Client, Connection, Inner};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A connection with a pending request is suspect after this long without a byte.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Watches the connections of a client until that is dropped.
pub(super) async fn watch(client: Weak<Inner>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(inner) = client.upgrade() else { return };
        let client = Client { inner };
        let silent = client.silent();
        if !silent.is_empty() {
            client.end_frozen(silent).await;
        }
    }
}

impl Client {
    /// The suspect connections, each with its broker.
    fn silent(&self) -> Vec<(NodeId, Rc<Connection>)> {
        let any = self.inner.any.borrow();
        let shards = self.inner.shards.borrow();
        let all = shards.values().chain(any.iter());
        all.filter(|connection| connection.is_silent(SILENCE_TIMEOUT))
            .map(|connection| (connection.hello().node, Rc::clone(connection)))
            .collect()
    }

    async fn end_frozen(&self, silent: Vec<(NodeId, Rc<Connection>)>) {
        let Some(live) = self.live_brokers(&silent).await else {
            return;
        };
        for (node, connection) in silent {
            if !live.contains(&node) {
                tracing::info!(%node, "an unresponsive broker has left the cluster");
                connection.end("this broker has left the cluster");
            }
        }
    }

    /// The live brokers according to a broker that is not suspect; `None` if none responds.
    async fn live_brokers(&self, silent: &[(NodeId, Rc<Connection>)]) -> Option<Vec<NodeId>> {
        let others: Vec<String> = {
            let topology = self.inner.topology.borrow();
            let silent = silent.iter().filter_map(|(node, _)| topology.address(*node));
            let silent: Vec<String> = silent.collect();
            {
                let all = topology.addresses().into_iter();
                all.filter(|address| !silent.contains(address)).collect()
            }
        };
        let request = crate::metadata_request(Vec::new());
        for address in others {
            let exchange = async {
                let connection = self.open(&address, None).await?;
                connection.request(&request).await
            };
            if let Ok(Ok(Response::Metadata(response))) =
                tokio::time::timeout(SILENCE_TIMEOUT, exchange).await
            {
                return Some(response.brokers.iter().map(|broker| broker.node).collect());
            }
        }
        None
    }
}
