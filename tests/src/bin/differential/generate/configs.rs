//! Requests that read and change settings.

use serde_json::{Value, json};

use super::Generator;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const GROUP: i8 = 32;

const GROUP_KEYS: [&str; 2] = ["consumer.session.timeout.ms", "consumer.heartbeat.interval.ms"];

/// None of these rolls or deletes a segment, which the two brokers would do at different times.
pub(super) const VALID: &[(&str, &str)] = &[
    ("max.message.bytes", "500"),
    ("message.timestamp.type", "LogAppendTime"),
    ("message.timestamp.type", "CreateTime"),
    ("message.timestamp.before.max.ms", "10800000"),
    ("message.timestamp.after.max.ms", "60000"),
    ("retention.ms", "864000000"),
    ("retention.bytes", "1000000000"),
    ("segment.bytes", "10485760"),
    ("unclean.leader.election.enable", "true"),
    ("flush.ms", "100000"),
    ("cleanup.policy", "compact"),
    ("cleanup.policy", "compact,delete"),
    ("min.cleanable.dirty.ratio", "0.25"),
    ("min.compaction.lag.ms", "60000"),
    ("max.compaction.lag.ms", "864000000"),
    ("delete.retention.ms", "1000"),
    ("leader.replication.throttled.replicas", "0:1"),
    ("leader.replication.throttled.replicas", "1:1,0:1"),
];

/// Broker settings that tools read, and that have Kafka's values.
const BROKER_KEYS: &[&str] = &[
    "node.id",
    "broker.rack",
    "num.partitions",
    "message.max.bytes",
    "auto.create.topics.enable",
    "delete.topic.enable",
    "log.segment.bytes",
    "log.retention.ms",
    "log.retention.hours",
    "log.retention.bytes",
    "log.roll.ms",
    "log.roll.hours",
    "log.message.timestamp.type",
    "log.cleanup.policy",
    "compression.type",
    "unclean.leader.election.enable",
    "socket.request.max.bytes",
    "connections.max.idle.ms",
    "no.such.key",
];

fn entry(g: &mut Generator) -> Value {
    let known: Vec<(String, String)> = g.configs.clone().into_iter().collect();
    let (any_key, default) = g.pick(&known);
    let (key, valid) = g.pick(VALID);
    let (key, value) = match g.between(0, 15) {
        0 => ("no.such.key", Some("1")),
        1 => (key, None),
        2 | 3 if any_key != "retention.bytes" => (
            &*any_key,
            Some(g.pick(&["x", "-999999", "1.5", "99999999999999999999"])),
        ),
        4..8 => (&*any_key, Some(&*default)),
        _ => (key, Some(valid)),
    };
    json!({"Name": key, "Value": value})
}

pub(super) fn entries(g: &mut Generator) -> Value {
    let mut entries = (0..g.between(0, 2)).map(|_| entry(g)).collect();
    g.maybe_repeat(&mut entries);
    entries
}

fn group(g: &mut Generator) -> String {
    g.mostly(format!("{}group", g.prefix), &[String::new()])
}

fn alter_group(g: &mut Generator, is_incremental: bool) -> Value {
    let [session, heartbeat] = GROUP_KEYS;
    let (key, value) = g.pick(&[
        (session, "50000"),
        (session, "45000"),
        (heartbeat, "15000"),
        (heartbeat, "6000"),
    ]);
    let value = g.mostly(Some(value), &[Some("4999"), Some("600001"), Some("x"), None]);
    let mut config = json!({"Name": g.mostly(key, &["no.such.key"]), "Value": value});
    if is_incremental {
        config["ConfigOperation"] = json!(g.pick(&[0, 0, 0, 1, 2]));
    }
    let resource = json!({"ResourceType": GROUP, "ResourceName": group(g), "Configs": [config]});
    json!({"Resources": [resource], "ValidateOnly": g.one_in(4)})
}

pub(super) fn describe(g: &mut Generator, _: i16) -> Value {
    let resources = match g.between(0, 3) {
        0 => json!([{"ResourceType": GROUP, "ResourceName": group(g), "ConfigurationKeys": GROUP_KEYS}]),
        1 => json!([{"ResourceType": BROKER, "ResourceName": g.pick(&["1", "1", "1", "", "2", "x"]), "ConfigurationKeys": BROKER_KEYS}]),
        _ => g.per_topic(Generator::topic, |g, topic| {
            let some = json!([entry(g)["Name"], entry(g)["Name"]]);
            json!({"ResourceType": TOPIC, "ResourceName": topic.name, "ConfigurationKeys": g.pick(&[Value::Null, json!([]), some])})
        }),
    };
    json!({"Resources": resources, "IncludeSynonyms": g.one_in(2), "IncludeDocumentation": g.one_in(4)})
}

pub(super) fn list_resources(g: &mut Generator, _: i16) -> Value {
    let kinds: [&[i8]; 8] = [&[], &[2], &[32], &[4], &[2, 4, 2], &[8], &[16], &[2, 1]];
    json!({"ResourceTypes": g.pick(&kinds)})
}

pub(super) fn alter(g: &mut Generator, _: i16) -> Value {
    if g.one_in(4) {
        return alter_group(g, false);
    }
    alter_with(g, entries)
}

pub(super) fn alter_incrementally(g: &mut Generator, _: i16) -> Value {
    if g.one_in(4) {
        return alter_group(g, true);
    }
    alter_with(g, |g| {
        let mut entries = entries(g);
        for entry in entries.as_array_mut().into_iter().flatten() {
            // Set, delete, append, subtract.
            entry["ConfigOperation"] = json!(match entry["Name"].as_str() {
                Some("leader.replication.throttled.replicas" | "cleanup.policy") => g.between(0, 3),
                _ => g.pick(&[0, 0, 0, 0, 0, 0, 1, 1, 2, 3]),
            });
        }
        entries
    })
}

fn alter_with(g: &mut Generator, entries: fn(&mut Generator) -> Value) -> Value {
    // No resource is repeated: Kafka 4.4 never responds to that.
    let resources = g.per_topic(Generator::topic, |g, topic| {
        json!({"ResourceType": g.mostly(TOPIC, &[TOPIC, 0]), "ResourceName": topic.name, "Configs": entries(g)})
    });
    json!({"Resources": resources, "ValidateOnly": g.one_in(4)})
}
