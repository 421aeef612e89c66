//! Brokers and their shards.

use serde_json::{Value, json};

use super::cluster::{Snapshot, metric};
use crate::client::groups::address;
use crate::protocol::native::{NodeId, ShardStatus};

pub(super) fn list(snapshot: &Snapshot) -> Value {
    let mut nodes = snapshot.down();
    nodes.extend(snapshot.look.info.brokers.iter().map(|broker| broker.node));
    let brokers: Vec<Value> = nodes.into_iter().map(|node| broker(snapshot, node)).collect();
    json!({"time_ms": snapshot.time_ms, "brokers": brokers})
}

fn broker(snapshot: &Snapshot, node: NodeId) -> Value {
    let info = &snapshot.look.info;
    let live = info.brokers.iter().find(|broker| broker.node == node);
    let shards = info.shards.iter().filter(|shard| shard.node == node);
    json!({
        "id": node.0,
        "state": match live {
            None => "down",
            Some(_) if snapshot.look.silent.contains(&node) => "unresponsive",
            Some(_) => "up",
        },
        "controller": info.controller == Some(node),
        "address": live.map(|broker| address(&broker.host, broker.port.into())),
        "kafka_address": live.filter(|broker| broker.kafka_port > 0).map(|broker| address(&broker.kafka_host, broker.kafka_port.into())),
        "rack": live.map(|broker| &broker.rack),
        "shards": shards.map(|standing| shard(snapshot, standing)).collect::<Vec<_>>(),
    })
}

fn shard(snapshot: &Snapshot, shard: &ShardStatus) -> Value {
    let rate = |counter| snapshot.rate(shard, counter);
    let latency = |name| metric(shard, name).filter(|micros| *micros > 0);
    json!({
        "shard": shard.shard.0,
        "refuses_writes": Some(&shard.fenced).filter(|why| !why.is_empty()),
        "partitions": metric(shard, "partitions"),
        "leading": metric(shard, "partitions_leading"),
        "connections": metric(shard, "connections"),
        "produced_bytes_per_s": rate("produced_bytes"),
        "fetched_bytes_per_s": rate("fetched_bytes"),
        "written_bytes_per_s": (["journal_bytes", "extent_bytes", "written_back_bytes"].into_iter().map(rate).sum::<Option<f64>>()),
        "sync_mean_us": latency("journal_write_mean_us"),
        "sync_p99_us": latency("journal_write_p99_us"),
    })
}
