//! Requests about brokers, leaders and replicas.

use serde_json::{Value, json};

use super::Generator;

pub(super) fn api_versions(g: &mut Generator, _: i16) -> Value {
    let own = Some("cluster#0");
    let (cluster, node) = g.pick(&[
        (None, -1),
        (own, 1),
        (own, 2),
        (Some("other"), 1),
        (own, -1),
        (None, 1),
    ]);
    json!({"ClientSoftwareName": "test", "ClientSoftwareVersion": "1.0", "ClusterId": cluster, "NodeId": node})
}

pub(super) fn describe_cluster(g: &mut Generator, _: i16) -> Value {
    json!({"IncludeClusterAuthorizedOperations": g.one_in(2), "EndpointType": g.pick(&[1, 1, 2, 3]), "IncludeFencedBrokers": g.one_in(2)})
}

/// Never the one broker that there is: Kafka would unregister it.
pub(super) fn unregister_broker(g: &mut Generator, _: i16) -> Value {
    json!({"BrokerId": g.pick(&[-1, 0, 7])})
}

pub(super) fn find_coordinator(g: &mut Generator, _: i16) -> Value {
    let keys = &["a", "b"][..g.pick(&[0, 1, 2])];
    json!({"Key": "a", "KeyType": g.mostly(0, &[9]), "CoordinatorKeys": keys})
}

fn some_or_all(g: &mut Generator, fields: [&str; 2]) -> Value {
    let some = g.partition_indexes(fields);
    g.pick(&[some.clone(), some, Value::Null, json!([])])
}

pub(super) fn elect_leaders(g: &mut Generator, _: i16) -> Value {
    json!({"ElectionType": g.pick(&[0, 0, 1, 1, 2]), "TopicPartitions": some_or_all(g, ["Topic", "Partitions"])})
}

pub(super) fn alter_reassignments(g: &mut Generator, _: i16) -> Value {
    let topics = g.partitions(["Name", "Partitions"], |g, index, _| {
        let replicas = g.replicas();
        json!({"PartitionIndex": index, "Replicas": g.mostly(replicas, &[Value::Null])})
    });
    json!({"AllowReplicationFactorChange": g.one_in(2), "Topics": topics})
}

pub(super) fn list_reassignments(g: &mut Generator, _: i16) -> Value {
    json!({"Topics": some_or_all(g, ["Name", "PartitionIndexes"])})
}

pub(super) fn describe_log_dirs(g: &mut Generator, _: i16) -> Value {
    json!({"Topics": some_or_all(g, ["Topic", "Partitions"])})
}

pub(super) fn alter_log_dirs(g: &mut Generator, _: i16) -> Value {
    json!({"Dirs": [{"Path": g.mostly("dir#0", &["/no/such/directory"]), "Topics": g.partition_indexes(["Name", "Partitions"])}]})
}

/// Changes no leader: the preferred one either leads or is down.
pub(super) fn elect_preferred_leaders(g: &mut Generator, _: i16) -> Value {
    json!({"ElectionType": 0, "TopicPartitions": g.partition_indexes(["Topic", "Partitions"])})
}
