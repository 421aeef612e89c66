//! Requests that change the settings of the cluster and of a broker, and its loggers.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Generate, Generator, records};
use crate::connection::Request;

pub(super) const GENERATORS: &[(&str, usize, Generate)] = &[
    ("IncrementalAlterConfigs", 12, |g, _| alter(g, true)),
    ("AlterConfigs", 2, |g, _| alter(g, false)),
    ("IncrementalAlterConfigs", 4, alter_logger),
    ("DescribeConfigs", 2, describe_topic),
    ("DescribeConfigs", 2, describe_logger),
    // Shows whether the topic defaults are in effect.
    ("Produce", 6, records::acknowledged_produce),
];

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
/// The resource names of the cluster and of the broker.
const SCOPES: [&str; 2] = ["", "1"];

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// The only logger that both have.
const ROOT: &str = "root";

/// None of these rolls or deletes a segment.
const VALID: &[(&str, &str)] = &[
    ("message.max.bytes", "500"),
    ("message.max.bytes", "100000"),
    ("log.message.timestamp.type", "LogAppendTime"),
    ("log.message.timestamp.type", "CreateTime"),
    ("log.retention.ms", "864000000"),
    ("log.retention.bytes", "1000000000"),
    ("log.retention.bytes", "2000000000"),
    ("log.segment.bytes", "10485760"),
    ("log.cleaner.min.cleanable.ratio", "0.25"),
    ("unclean.leader.election.enable", "true"),
];

fn entry(g: &mut Generator, is_incremental: bool) -> Value {
    let (key, value) = g.pick(VALID);
    let (key, value) = g.mostly(
        (key, Some(value)),
        &[(key, Some("x")), (key, None), ("broker.rack", Some("a"))],
    );
    let mut entry = json!({"Name": key, "Value": value});
    if is_incremental {
        let usual = g.pick(&[SET, SET, DELETE]);
        entry["ConfigOperation"] = json!(g.mostly(usual, &[APPEND, SUBTRACT]));
    }
    entry
}

fn alter(g: &mut Generator, is_incremental: bool) -> Value {
    let scope = g.pick(&SCOPES);
    let entries = (0..g.pick(&[0, 1, 1, 1, 2, 2]))
        .map(|_| entry(g, is_incremental))
        .collect();
    let resources = SCOPES.map(|scope| {
        let keys: BTreeSet<&str> = VALID.iter().map(|(key, _)| *key).collect();
        json!({"ResourceType": BROKER, "ResourceName": scope, "ConfigurationKeys": keys})
    });
    g.planned.push_back(Request::new(
        "DescribeConfigs",
        4,
        json!({"Resources": resources, "IncludeSynonyms": true}),
    ));
    change(BROKER, g.mostly(scope, &["2", "x"]), &entries, g.one_in(5))
}

fn change(kind: i8, name: &str, entries: &Value, validate_only: bool) -> Value {
    let resource = json!({"ResourceType": kind, "ResourceName": name, "Configs": entries});
    json!({"Resources": [resource], "ValidateOnly": validate_only})
}

/// The requests that delete all stored settings.
pub(crate) fn reset_brokers() -> [Request; 2] {
    SCOPES.map(|scope| Request::new("AlterConfigs", 2, change(BROKER, scope, &json!([]), false)))
}

fn describe_topic(g: &mut Generator, _: i16) -> Value {
    let resource = json!({"ResourceType": TOPIC, "ResourceName": g.topic().name, "ConfigurationKeys": null});
    json!({"Resources": [resource], "IncludeSynonyms": true})
}

fn alter_logger(g: &mut Generator, _: i16) -> Value {
    let entry = json!({
        "Name": g.pick(&[ROOT, ROOT, "no.such.logger"]),
        "Value": g.mostly(Some("WARN"), &[Some("LOUD"), None]),
        "ConfigOperation": g.pick(&[SET, SET, SET, DELETE, DELETE, APPEND]),
    });
    change(
        BROKER_LOGGER,
        g.mostly("1", &["", "2"]),
        &json!([entry]),
        g.one_in(4),
    )
}

/// Asks the wrong broker, and then the right one. The initial levels differ, so one is set in between.
fn describe_logger(g: &mut Generator, version: i16) -> Value {
    let describe = |name: &str| {
        let resource =
            json!({"ResourceType": BROKER_LOGGER, "ResourceName": name, "ConfigurationKeys": [ROOT]});
        json!({"Resources": [resource], "IncludeSynonyms": true})
    };
    let level = json!([{"Name": ROOT, "Value": g.pick(&["WARN", "ERROR"])}]);
    g.planned.extend([
        Request::new(
            "IncrementalAlterConfigs",
            1,
            change(BROKER_LOGGER, "1", &level, false),
        ),
        Request::new("DescribeConfigs", version, describe("1")),
    ]);
    describe(g.pick(&["", "2", "x"]))
}
