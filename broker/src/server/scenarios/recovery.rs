//! Waits until a cluster has recovered from cleared faults, so that a test's next record does not meet what is left of them.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::client::Client;
use crate::protocol::native::balance::{BalanceRequest, BrokerStatus};
use crate::protocol::native::{ClusterInfo, NodeId};

const POLL: Duration = Duration::from_millis(10);
const BROKER_TIMEOUT: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn wait(client: &Client) -> Result<(), String> {
    let recovery = async {
        while !has_recovered(client).await {
            sleep(POLL).await;
        }
    };
    timeout(TIMEOUT, recovery)
        .await
        .map_err(|_| format!("the cluster has not recovered after {TIMEOUT:?}; see `ringfence cluster`"))
}

/// The controller is asked first, because it moves partitions off a broker for as long as it takes that for impaired.
async fn has_recovered(client: &Client) -> bool {
    let is_writable = |it: &BrokerStatus| it.takes_replicas || !it.live || it.decommissioning;
    let status = client.balance(BalanceRequest::Status).await;
    status.is_ok_and(|status| status.brokers.iter().all(is_writable))
        && (client.look(BROKER_TIMEOUT).await)
            .is_ok_and(|view| view.silent.is_empty() && view.is_unanimous() && is_in_sync(&view.info))
}

/// Brokers that were stopped by other means are not waited for.
fn is_in_sync(cluster: &ClusterInfo) -> bool {
    let is_live = |node: &NodeId| cluster.brokers.iter().any(|it| it.node == *node);
    cluster.controller.is_some()
        && cluster.partitions.iter().all(|it| match it.leader {
            Some(_) => it
                .replicas
                .iter()
                .all(|node| it.isr.contains(node) || !is_live(node)),
            None => !it.replicas.iter().all(is_live),
        })
}
