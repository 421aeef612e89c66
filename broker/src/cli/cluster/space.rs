//! Whether the other brokers have room for the replicas of one that leaves.

use std::collections::BTreeMap;

use indicatif::HumanBytes;
use ringfence_client::broker_state::metric;
use ringfence_client::{Client, ClusterView};
use ringfence_core::controller::planner::Broker;
use ringfence_protocol::native::balance::BalanceStatus;
use ringfence_protocol::native::traffic::{Traffic, TrafficRequest};
use ringfence_protocol::native::{NodeId, PartitionStatus};

use super::REQUEST_TIMEOUT;
use crate::cli::output::CliError;

/// One drive of a broker, or all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    node: NodeId,
    drive: Option<u64>,
}

impl Place {
    fn free_bytes(self, cluster: &ClusterView, traffic: &Traffic) -> Option<u64> {
        if self.drive.is_none() {
            return Some(traffic.disks.get(&self.node.0)?.free_bytes);
        }
        let mut shards = cluster.info.shards.iter();
        let shard = shards.find(|it| it.node == self.node && metric(it, "drive") == self.drive)?;
        metric(shard, "drive_free_bytes")
    }
}

/// Where a partition could get another replica. It cannot choose among a broker's drives.
fn places(cluster: &ClusterView, others: &[Broker], status: &PartitionStatus) -> Vec<Place> {
    let able = others.iter().filter(|it| it.availability.takes(status.partition));
    let place = |node| Place {
        node,
        drive: cluster
            .shard_on(node, status.partition)
            .and_then(|it| metric(it, "drive")),
    };
    able.map(|it| it.node)
        .filter(|node| !status.isr.contains(node))
        .map(place)
        .collect()
}

/// Refuses if the space is known to be too small: in all, or on the drives that some partitions are bound to.
pub(super) async fn check(client: &Client, status: &BalanceStatus, node: u32) -> Result<(), CliError> {
    let cluster = client.cluster_view(REQUEST_TIMEOUT).await?;
    let (traffic, _) = client
        .traffic(&cluster.info.brokers, &TrafficRequest::default(), REQUEST_TIMEOUT)
        .await?;
    let others = status
        .brokers
        .iter()
        .filter(|it| it.takes_replicas && it.node != NodeId(node));
    let others = Vec::from_iter(others.map(|it| Broker::of_status(it, 1)));
    let mut needs: BTreeMap<Vec<Place>, u64> = BTreeMap::new();
    for held in cluster
        .info
        .partitions
        .iter()
        .filter(|it| it.replicas.contains(&NodeId(node)))
    {
        let bytes = cluster.bytes(held.partition, held.leader.map(|it| it.0).as_slice());
        *needs.entry(places(&cluster, &others, held)).or_default() += bytes;
    }
    let everywhere: Vec<_> = others
        .iter()
        .map(|it| Place {
            node: it.node,
            drive: None,
        })
        .collect();
    let total: u64 = needs.values().sum();
    for (places, needed) in [(everywhere, total)].into_iter().chain(needs) {
        let free: Option<u64> = places.iter().map(|it| it.free_bytes(&cluster, &traffic)).sum();
        // The controller explains the lack of any place.
        if let Some(free) = free.filter(|free| *free < needed && !places.is_empty()) {
            return Err(CliError::failed(format!(
                "broker {node} holds {} for which the other disks have {} free; add a broker or shorten a retention first",
                HumanBytes(needed),
                HumanBytes(free)
            )));
        }
    }
    Ok(())
}
