//! Brokers with their disks and shards, and the progress of the balancer.

use ringfence_client::broker_state::{BrokerProblem, metric};
use ringfence_client::groups::address;
use ringfence_core::security::Access;
use ringfence_core::stats::stages::{STAGES, figure_names};
use ringfence_protocol::native::balance::{BalanceStatus, BrokerStatus};
use ringfence_protocol::native::traffic::{Disk, Sort};
use ringfence_protocol::native::{NodeId, ShardStatus};
use serde_json::{Value, json};

use super::api::ApiError;
use super::cluster::{Cluster, Snapshot};
use super::health::Severity;

pub(super) async fn list(cluster: &Cluster, access: &Access) -> Result<Value, ApiError> {
    let snapshot = cluster.checked_snapshot().await?;
    let (balance, traffic) = tokio::join!(cluster.balance(&snapshot), cluster.traffic(Sort::Bytes));
    let balance = balance.as_deref().ok().and_then(Option::as_ref);
    let mut nodes = snapshot.view.nodes();
    // Only the controller knows of a stopped broker without replicas.
    nodes.extend(
        balance
            .iter()
            .flat_map(|status| &status.brokers)
            .map(|broker| broker.node),
    );
    let brokers = nodes.into_iter().map(|node| {
        let disk = traffic
            .as_deref()
            .ok()
            .and_then(|(traffic, _)| traffic.disks.get(&node.0));
        broker(
            &snapshot,
            node,
            balance.and_then(|status| status.broker(node)),
            disk,
        )
    });
    let brokers: Vec<Value> = brokers.collect();
    let balancer = balance.map(|status| balancer(&snapshot, access, status));
    Ok(json!({"time_ms": snapshot.time_ms, "brokers": brokers, "balancer": balancer}))
}

fn balancer(snapshot: &Snapshot, access: &Access, status: &BalanceStatus) -> Value {
    // The reason may name any topic.
    let sees_all = || {
        snapshot
            .view
            .info
            .topics
            .iter()
            .all(|topic| access.sees(&topic.name))
    };
    let hidden = "the reason is shown to users with Describe on all topics";
    let blocked = status
        .blocked
        .as_deref()
        .map(|reason| if sees_all() { reason } else { hidden });
    json!({
        "rebalancing": status.rebalancing,
        "moves_running": status.moves_running,
        "moves_waiting": status.moves_waiting,
        "bytes_left": status.bytes_left,
        "throttle": status.throttle,
        "blocked": blocked,
    })
}

fn replica_bytes(snapshot: &Snapshot, node: NodeId) -> u64 {
    let hosted = snapshot
        .view
        .info
        .partitions
        .iter()
        .filter(|status| status.replicas.contains(&node));
    hosted
        .filter_map(|status| snapshot.view.replica(status.partition, node))
        .map(|replica| replica.bytes)
        .sum()
}

fn broker(
    snapshot: &Snapshot,
    node: NodeId,
    registered: Option<&BrokerStatus>,
    disk: Option<&Disk>,
) -> Value {
    let info = &snapshot.view.info;
    let live = info.brokers.iter().find(|broker| broker.node == node);
    let shards = info.shards.iter().filter(|shard| shard.node == node);
    let worst = snapshot.view.broker_problems(node).first().copied();
    json!({
        "id": node.0,
        "state": match worst {
            Some(BrokerProblem::Down) => "down",
            Some(BrokerProblem::Unresponsive) => "unresponsive",
            _ => "up",
        },
        "severity": worst.map_or(Severity::Ok, Severity::of_broker),
        "problems": snapshot.view.broker_problem_names(node),
        "controller": info.controller == Some(node),
        "address": live.map(|broker| address(&broker.host, broker.port.into())),
        "kafka_address": live.filter(|broker| broker.kafka_port > 0).map(|broker| address(&broker.kafka_host, broker.kafka_port.into())),
        "rack": live.map(|broker| &broker.rack).or(registered.map(|broker| &broker.rack)),
        "mode": registered.and_then(BrokerStatus::mode),
        "replicas": registered.map(|broker| broker.replicas),
        "replica_bytes": live.filter(|_| !snapshot.view.silent.contains(&node)).map(|_| replica_bytes(snapshot, node)),
        "disk": disk,
        "shards": shards.map(|partition| shard(snapshot, partition)).collect::<Vec<_>>(),
    })
}

fn shard(snapshot: &Snapshot, shard: &ShardStatus) -> Value {
    let rate = |counter| snapshot.rate(shard, counter);
    let latency = |name| metric(shard, name).filter(|micros| *micros > 0);
    let stages = STAGES.into_iter().filter_map(|stage| {
        let [mean, p99] = figure_names(stage).map(|name| metric(shard, &name));
        mean.map(|mean| json!({"stage": stage, "mean_us": mean, "p99_us": p99}))
    });
    json!({
        "shard": shard.shard.0,
        "refuses_writes": Some(&shard.fenced).filter(|why| !why.is_empty()),
        "owns_partitions": metric(shard, "connection_shards") != Some(1),
        "busy_percent": metric(shard, "shard_busy_percent"),
        "hop_percent": metric(shard, "shard_hop_percent"),
        "drive": metric(shard, "drive"),
        "drive_free_bytes": metric(shard, "drive_free_bytes"),
        "partitions": metric(shard, "partitions"),
        "leading": metric(shard, "partitions_leading"),
        "connections": metric(shard, "connections"),
        "produced_bytes_per_s": rate("produced_bytes"),
        "fetched_bytes_per_s": rate("fetched_bytes"),
        "written_bytes_per_s": (["journal_bytes", "extent_bytes", "written_back_bytes"].into_iter().map(rate).sum::<Option<f64>>()),
        "sync_mean_us": latency("journal_write_mean_us"),
        "sync_p99_us": latency("journal_write_p99_us"),
        "produce_stages": stages.collect::<Vec<_>>(),
    })
}
