//! A fixed sequence about compacted topics, whose corners random requests rarely reach.

use serde_json::{Value, json};

use super::TIMEOUT_MS;
use crate::connection::Request;

const POLICY: &str = "cleanup.policy";
const MIN_LAG: &str = "min.compaction.lag.ms";
const MAX_LAG: &str = "max.compaction.lag.ms";

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// In this order; the settings are compared after each.
const CHANGES: &[(&str, i8, &str)] = &[
    (POLICY, SET, "compact"),
    (POLICY, SET, "delete,compact"),
    (POLICY, SET, " compact , delete "),
    (POLICY, SET, "compact,compact"),
    (POLICY, SET, "Compact"),
    (POLICY, SET, "compact,x"),
    (POLICY, SET, "compact,"),
    (POLICY, SET, ""),
    (POLICY, DELETE, ""),
    (POLICY, APPEND, "compact"),
    (POLICY, APPEND, "compact"),
    (POLICY, APPEND, "x"),
    (POLICY, SUBTRACT, "x"),
    (POLICY, SUBTRACT, "delete"),
    (POLICY, APPEND, "delete,compact"),
    (POLICY, SUBTRACT, "compact,delete"),
    (POLICY, APPEND, "compact"),
    ("min.cleanable.dirty.ratio", SET, "0"),
    ("min.cleanable.dirty.ratio", SET, "1"),
    ("min.cleanable.dirty.ratio", SET, "1.01"),
    ("min.cleanable.dirty.ratio", SET, "-0.1"),
    ("min.cleanable.dirty.ratio", SET, "5e-1"),
    ("delete.retention.ms", SET, "0"),
    ("delete.retention.ms", SET, "-1"),
    (MIN_LAG, SET, "-1"),
    (MAX_LAG, SET, "0"),
    (MAX_LAG, SET, "864000000"),
    (MIN_LAG, SET, "864000000"),
    (MIN_LAG, SET, "864000001"),
    (MAX_LAG, SET, "863999999"),
    (MIN_LAG, APPEND, "1"),
    (POLICY, SET, "compact"),
];

/// For an existing topic; `time` is a timestamp that it accepts.
pub(super) fn requests(topic: &str, time: i64) -> Vec<Request> {
    let mut requests: Vec<Request> = CHANGES.iter().map(|change| alter(topic, *change)).collect();
    let resource = json!({"ResourceType": 2, "ResourceName": topic});
    requests.push(Request::new(
        "DescribeConfigs",
        4,
        json!({"Resources": [resource], "IncludeSynonyms": true}),
    ));
    for policy in ["compact", "", "compact,delete"] {
        requests.push(alter(topic, (POLICY, SET, policy)));
        for (codec, is_keyed) in (0..=4).flat_map(|codec| [(codec, false), (codec, true)]) {
            let records =
                json!({"Timestamps": [time, time], "Codec": codec, "ValueBytes": -1, "AllKeyed": is_keyed});
            requests.push(produce(topic, if codec == 1 { 3 } else { 9 }, &records));
        }
        requests.extend([0, 1, 99, -1].map(|offset| delete_records(topic, offset)));
    }
    requests
}

fn alter(topic: &str, (key, operation, value): (&str, i8, &str)) -> Request {
    let config = json!({"Name": key, "ConfigOperation": operation, "Value": value});
    let resource = json!({"ResourceType": 2, "ResourceName": topic, "Configs": [config]});
    Request::new("IncrementalAlterConfigs", 1, json!({"Resources": [resource]}))
}

fn produce(topic: &str, version: i16, records: &Value) -> Request {
    let topics = json!([{"Name": topic, "PartitionData": [{"Index": 0, "Records": records}]}]);
    Request::new(
        "Produce",
        version,
        json!({"Acks": -1, "TimeoutMs": TIMEOUT_MS, "TopicData": topics}),
    )
}

fn delete_records(topic: &str, offset: i64) -> Request {
    let topics = json!([{"Name": topic, "Partitions": [{"PartitionIndex": 0, "Offset": offset}]}]);
    Request::new(
        "DeleteRecords",
        2,
        json!({"Topics": topics, "TimeoutMs": TIMEOUT_MS}),
    )
}
