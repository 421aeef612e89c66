//! Looks after connections that are silent: a broker that is frozen keeps its sockets, and who waits for it would wait for ever.
//!
//! Silence alone means nothing, for a fetch may be parked. So another broker is asked who lives, and only a connection to one that does
//! not is ended; what waits on it is tried again with whoever leads now.

use std::rc::{Rc, Weak};
use std::time::Duration;

use super::{Client, Connection, Inner};
use crate::native::{MetadataRequest, NodeId, Request, Response, Scope};

/// How often connections are looked at.
const LOOK: Duration = Duration::from_millis(500);
/// A connection on which something waits is suspicious after so long without a byte.
const SILENCE: Duration = Duration::from_secs(2);

/// Watches the connections of a client until that is dropped.
pub(super) async fn watch(client: Weak<Inner>) {
    loop {
        tokio::time::sleep(LOOK).await;
        let Some(inner) = client.upgrade() else { return };
        let client = Client { inner };
        let silent = client.silent();
        if !silent.is_empty() {
            client.end_frozen(silent).await;
        }
    }
}

impl Client {
    /// Connections on which something has waited for long, by the node at the other end.
    fn silent(&self) -> Vec<(NodeId, Rc<Connection>)> {
        let any = self.inner.any.borrow();
        let shards = self.inner.shards.borrow();
        let all = shards.values().chain(any.iter());
        all.filter(|connection| connection.is_silent(SILENCE))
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

    /// Who lives, by the word of a broker that is not among the silent ones; `None` when there is no such word.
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
        let request = Request::Metadata(MetadataRequest {
            scope: Scope::Listed,
            names: Vec::new(),
            ids: Vec::new(),
        });
        for address in others {
            let asked = async {
                let connection = self.open(&address, None).await?;
                connection.request(&request).await
            };
            if let Ok(Ok(Response::Metadata(answer))) = tokio::time::timeout(SILENCE, asked).await {
                return Some(answer.brokers.iter().map(|broker| broker.node).collect());
            }
        }
        None
    }
}
