//! The JSON output of `ringfence cluster`. Fields are only ever added.

use ringfence_client::ClusterView;
use ringfence_protocol::health::Problem;
use ringfence_protocol::native::{BrokerInfo, Inspected, NodeId, PartitionStatus, ShardStatus};
use serde_json::{Map, Value, json};

use super::super::damage::{self, Named};
use super::super::followers;
use super::{metric_total, names};
use ringfence_server::partition_state::{ids, is_moving, is_under_replicated};

pub(super) fn cluster(view: &ClusterView, found: &[(Named, Inspected)]) -> Value {
    let info = &view.info;
    let names = names(info);
    let partitions = &info.partitions;
    json!({
        "cluster": info.cluster.to_string(),
        "controller": info.controller.map(|node| node.0),
        "offline": partitions.iter().filter(|status| status.leader.is_none()).count(),
        "under_replicated": partitions.iter().filter(|status| is_under_replicated(status)).count(),
        "moving": partitions.iter().filter(|status| is_moving(status)).count(),
        "throttle": (info.throttle > 0).then_some(info.throttle),
        "followers": followers::objects(info),
        "problems": view.listed_problems().map(|(node, it)| problem_object(node, &it)).collect::<Vec<_>>(),
        "unclean_elections": view.unclean_elections(|_| true),
        "damage": damage::objects(found),
        "fault_injection": {
            "enabled": metric_total(info, "fault_injection").is_some_and(|shards| shards > 0),
            "fired": metric_total(info, "faults_fired"),
        },
        "brokers": info.brokers.iter().map(|broker| broker_object(broker, view)).collect::<Vec<_>>(),
        "shards": info.shards.iter().map(shard_object).collect::<Vec<_>>(),
        "partitions": partitions
            .iter()
            .map(|status| partition_object(status, names.get(&status.partition.topic).copied(), view))
            .collect::<Vec<_>>(),
    })
}

fn problem_object(node: NodeId, problem: &Problem) -> Value {
    json!({
        "node": node.0,
        "subject": problem.subject.label(),
        "severity": problem.impact.severity(),
        "cause": problem.to_string(),
    })
}

fn broker_object(broker: &BrokerInfo, view: &ClusterView) -> Value {
    json!({
        "node": broker.node.0,
        "host": broker.host,
        "port": broker.port,
        "shards": broker.shards,
        "generation": broker.generation,
        "answers": !view.silent.contains(&broker.node),
        "problems": view.broker_problem_names(broker.node),
        "version": view.version(broker.node),
        "slow": view.slow_broker().filter(|slow| slow.node == broker.node).map(|slow| slow.part.name()),
    })
}

fn shard_object(shard: &ShardStatus) -> Value {
    let figures: Map<String, Value> = shard
        .figures
        .iter()
        .map(|metric| (metric.name.clone(), json!(metric.value)))
        .collect();
    json!({
        "node": shard.node.0,
        "shard": shard.shard.0,
        "fenced": if shard.fenced.is_empty() { Value::Null } else { json!(shard.fenced) },
        "figures": figures,
    })
}

fn partition_object(status: &PartitionStatus, topic: Option<&str>, view: &ClusterView) -> Value {
    let ends = status.replicas.iter().map(|node| {
        let replica = view.replica(status.partition, *node);
        let end = replica.and_then(|replica| replica.durable_end);
        json!({"node": node.0, "durable_end": end.map(|offset| offset.0)})
    });
    json!({
        "topic": topic,
        "topic_id": status.partition.topic.to_string(),
        "partition": status.partition.index,
        "leader": status.leader.map(|node| node.0),
        "leader_epoch": status.leader_epoch.0,
        "partition_epoch": status.partition_epoch,
        "shard": status.shard.0,
        "replicas": ids(&status.replicas),
        "isr": ids(&status.isr),
        "eligible": ids(&status.eligible),
        "unclean": status.unclean,
        "adding": ids(&status.adding),
        "removing": ids(&status.removing),
        "log_start": status.log_start.map(|offset| offset.0),
        "high_watermark": status.high_watermark.map(|offset| offset.0),
        "durable_end": status.durable_end.map(|offset| offset.0),
        "log_end": status.log_end.map(|offset| offset.0),
        "ends": ends.collect::<Vec<_>>(),
        "fenced": if status.fenced.is_empty() { Value::Null } else { json!(status.fenced) },
    })
}
