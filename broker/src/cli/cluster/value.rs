//! The JSON output of `ringfence cluster`. Fields are only ever added.

use ringfence_client::ClusterView;
use ringfence_protocol::health::Problem;
use ringfence_protocol::native::{BrokerInfo, Inspected, NodeId, PartitionStatus, ShardStatus};
use serde_json::{Map, Value, json};

use super::super::damage::{self, Named};
use super::super::followers;
use super::{metric_total, names};
use ringfence_server::partition_state::{ids, is_moving, is_under_replicated};

pub(super) fn cluster(look: &ClusterView, found: &[(Named, Inspected)]) -> Value {
    let info = &look.info;
    let names = names(info);
    let partitions = &info.partitions;
    json!({
        "cluster": info.cluster.to_string(),
        "controller": info.controller.map(|node| node.0),
        "offline": partitions.iter().filter(|standing| standing.leader.is_none()).count(),
        "under_replicated": partitions.iter().filter(|standing| is_under_replicated(standing)).count(),
        "moving": partitions.iter().filter(|standing| is_moving(standing)).count(),
        "throttle": (info.throttle > 0).then_some(info.throttle),
        "followers": followers::objects(&info.shards),
        "problems": look.listed_problems().map(|(node, it)| problem_object(node, &it)).collect::<Vec<_>>(),
        "unclean_elections": look.unclean_elections(|_| true),
        "damage": damage::objects(found),
        "fault_injection": {
            "enabled": metric_total(info, "fault_injection").is_some_and(|shards| shards > 0),
            "fired": metric_total(info, "faults_fired"),
        },
        "brokers": info.brokers.iter().map(|broker| broker_object(broker, look)).collect::<Vec<_>>(),
        "shards": info.shards.iter().map(shard_object).collect::<Vec<_>>(),
        "partitions": partitions
            .iter()
            .map(|standing| partition_object(standing, names.get(&standing.partition.topic).copied(), look))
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

fn broker_object(broker: &BrokerInfo, look: &ClusterView) -> Value {
    json!({
        "node": broker.node.0,
        "host": broker.host,
        "port": broker.port,
        "shards": broker.shards,
        "generation": broker.generation,
        "answers": !look.silent.contains(&broker.node),
        "problems": look.broker_problem_names(broker.node),
        "version": look.version(broker.node),
        "slow": look.slow_broker().filter(|slow| slow.node == broker.node).map(|slow| slow.part.name()),
    })
}

fn shard_object(shard: &ShardStatus) -> Value {
    let figures: Map<String, Value> = shard
        .figures
        .iter()
        .filter(|metric| !followers::is_by_node(&metric.name))
        .map(|metric| (metric.name.clone(), json!(metric.value)))
        .collect();
    json!({
        "node": shard.node.0,
        "shard": shard.shard.0,
        "fenced": if shard.fenced.is_empty() { Value::Null } else { json!(shard.fenced) },
        "figures": figures,
    })
}

fn partition_object(standing: &PartitionStatus, topic: Option<&str>, look: &ClusterView) -> Value {
    let ends = standing.replicas.iter().map(|node| {
        let replica = look.replica(standing.partition, *node);
        let end = replica.and_then(|replica| replica.durable_end);
        json!({"node": node.0, "durable_end": end.map(|offset| offset.0)})
    });
    json!({
        "topic": topic,
        "topic_id": standing.partition.topic.to_string(),
        "partition": standing.partition.index,
        "leader": standing.leader.map(|node| node.0),
        "leader_epoch": standing.leader_epoch.0,
        "partition_epoch": standing.partition_epoch,
        "shard": standing.shard.0,
        "replicas": ids(&standing.replicas),
        "isr": ids(&standing.isr),
        "eligible": ids(&standing.eligible),
        "unclean": standing.unclean,
        "adding": ids(&standing.adding),
        "removing": ids(&standing.removing),
        "log_start": standing.log_start.map(|offset| offset.0),
        "high_watermark": standing.high_watermark.map(|offset| offset.0),
        "durable_end": standing.durable_end.map(|offset| offset.0),
        "log_end": standing.log_end.map(|offset| offset.0),
        "ends": ends.collect::<Vec<_>>(),
        "fenced": if standing.fenced.is_empty() { Value::Null } else { json!(standing.fenced) },
    })
}
