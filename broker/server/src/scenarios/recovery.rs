//! Waits until a cluster has recovered from cleared faults, so that a test's next record does not meet what is left of them.

use std::time::Duration;

use ringfence_client::Client;
use ringfence_protocol::native::balance::{BalanceRequest, BrokerStatus};
use ringfence_protocol::native::{ClusterInfo, ElectionKind, NodeId, PartitionStatus};
use tokio::time::{sleep, timeout};

const POLL: Duration = Duration::from_millis(10);
const BROKER_TIMEOUT: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(20);

/// With `restores_leaders`, it also gives each partition back to its first replica.
pub(super) async fn wait(client: &Client, restores_leaders: bool) -> Result<(), String> {
    let recovery = async {
        while !has_recovered(client, restores_leaders).await {
            sleep(POLL).await;
        }
    };
    timeout(TIMEOUT, recovery)
        .await
        .map_err(|_| format!("the cluster has not recovered after {TIMEOUT:?}; see `ringfence cluster`"))
}

/// The controller is asked first, because it moves partitions off a broker for as long as it takes that for impaired.
async fn has_recovered(client: &Client, restores_leaders: bool) -> bool {
    let is_writable = |it: &BrokerStatus| it.takes_replicas || !it.live || it.decommissioning;
    let status = client.balance(BalanceRequest::Status).await;
    let Some(status) = status.ok().filter(|it| it.brokers.iter().all(is_writable)) else {
        return false;
    };
    let view = client.cluster_view(BROKER_TIMEOUT).await.ok();
    let Some(view) = view.filter(|it| it.silent.is_empty() && it.is_unanimous() && is_in_sync(&it.info))
    else {
        return false;
    };
    !restores_leaders || !elect_preferred(client, &view.info, &status.brokers).await
}

/// Returns whether any partition needed that.
async fn elect_preferred(client: &Client, cluster: &ClusterInfo, brokers: &[BrokerStatus]) -> bool {
    let may_lead = |node: &NodeId| {
        brokers
            .iter()
            .any(|it| it.node == *node && it.live && it.mode().is_none())
    };
    let is_misplaced = |it: &&PartitionStatus| {
        let is_settled = it.adding.is_empty() && it.removing.is_empty();
        let preferred = it
            .replicas
            .first()
            .filter(|node| may_lead(node) && it.isr.contains(node));
        is_settled && preferred.is_some_and(|node| it.leader != Some(*node))
    };
    let misplaced: Vec<_> = cluster
        .partitions
        .iter()
        .filter(is_misplaced)
        .map(|it| it.partition)
        .collect();
    for topic in &cluster.topics {
        let own: Vec<_> = misplaced
            .iter()
            .filter(|at| at.topic == topic.id)
            .map(|at| at.index)
            .collect();
        if !own.is_empty() {
            // The next look shows the outcome.
            let _ = client.elect(ElectionKind::Preferred, &topic.name, own).await;
        }
    }
    !misplaced.is_empty()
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
