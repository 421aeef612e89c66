//! Requests that list, create, grow and delete topics.

use serde_json::{Value, json};

use super::{Generator, TIMEOUT_MS, configs};

pub(super) fn metadata(g: &mut Generator, version: i16) -> Value {
    let by_id = version >= 12 && g.one_in(2);
    let mut topics = g.per_topic(Generator::any_topic, |_, topic| {
        if by_id {
            json!({"Name": null, "TopicId": topic.id})
        } else {
            json!({"Name": topic.name})
        }
    });
    g.maybe_repeat(&mut topics);
    let all = if version == 0 { json!([]) } else { Value::Null };
    json!({
        "Topics": g.mostly(topics, &[all, json!([])]),
        "AllowAutoTopicCreation": g.one_in(4),
        "IncludeClusterAuthorizedOperations": g.one_in(2),
        "IncludeTopicAuthorizedOperations": g.one_in(2),
    })
}

pub(super) fn create_topics(g: &mut Generator, _: i16) -> Value {
    let validate_only = g.one_in(3);
    let mut topics = g.per_topic(Generator::any_topic, |g, topic| {
        let assigned = g.pick(&[0, 0, 0, 0, 1, 2]);
        let assignments: Value = (0..assigned)
            .map(|index| json!({"PartitionIndex": g.mostly(index, &[0, 5]), "BrokerIds": g.replicas()}))
            .collect();
        let (partitions, factor) =
            if assigned > 0 { (-1, -1) } else { (g.pick(&[-1, 1, 4]), g.pick(&[-1, 1])) };
        json!({
            "Name": topic.name,
            "NumPartitions": g.mostly(partitions, &[0, -2, 1]),
            "ReplicationFactor": g.mostly(factor, &[0, -2, 3]),
            "Assignments": assignments,
            "Configs": configs::entries(g),
        })
    });
    g.maybe_repeat(&mut topics);
    json!({"Topics": topics, "validateOnly": validate_only})
}

pub(super) fn delete_topics(g: &mut Generator, version: i16) -> Value {
    let mut topics = g.per_topic(Generator::any_topic, |g, topic| {
        let (name, id) = (&topic.name, &topic.id);
        match version {
            ..6 => json!(name),
            _ => g.pick(&[
                json!({"Name": name}),
                json!({"TopicId": id}),
                json!({"Name": name, "TopicId": id}),
                json!({}),
            ]),
        }
    });
    g.maybe_repeat(&mut topics);
    let field = if version < 6 { "TopicNames" } else { "Topics" };
    json!({field: topics, "TimeoutMs": TIMEOUT_MS})
}

pub(super) fn create_partitions(g: &mut Generator, _: i16) -> Value {
    let mut topics = g.per_topic(Generator::topic, |g, topic| {
        let added = g.pick(&[1, 1, 1, 2, 0, -1, -9]);
        let assignments: Value = (0..g.pick(&[added, added, 0, 3])).map(|_| json!({"BrokerIds": g.replicas()})).collect();
        json!({"Name": topic.name, "Count": topic.logs.len() as i64 + added, "Assignments": g.pick(&[Value::Null, assignments])})
    });
    g.maybe_repeat(&mut topics);
    json!({"Topics": topics, "TimeoutMs": TIMEOUT_MS, "ValidateOnly": g.one_in(3)})
}

/// Creates no topic.
pub(super) fn existing_metadata(g: &mut Generator, _: i16) -> Value {
    let topics: Value = g.existing().map(|topic| json!({"Name": topic.name})).collect();
    json!({"Topics": topics, "AllowAutoTopicCreation": false})
}

pub(super) fn describe_all_partitions(g: &mut Generator, _: i16) -> Value {
    json!({"Topics": g.per_topic(Generator::topic, |_, topic| json!({"Name": topic.name})), "ResponsePartitionLimit": 100})
}

/// Whether there are enough brokers for a replication factor, or the named ones exist.
pub(super) fn validate_creation(g: &mut Generator, _: i16) -> Value {
    let name = format!("{}new", g.prefix);
    let nodes: [&[i32]; 4] = [&[1, 2], &[2, 3], &[3], &[1, 4]];
    let topic = if g.one_in(2) {
        json!({"Name": name, "NumPartitions": 1, "ReplicationFactor": g.between(1, 4)})
    } else {
        let assignments = json!([{"PartitionIndex": 0, "BrokerIds": g.pick(&nodes)}]);
        json!({"Name": name, "NumPartitions": -1, "ReplicationFactor": -1, "Assignments": assignments})
    };
    json!({"Topics": [topic], "validateOnly": true})
}
