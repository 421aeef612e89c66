//! Requests about client quotas.

use serde_json::{Value, json};

use super::{Generate, Generator};
use crate::connection::USER;

pub(super) const GENERATORS: &[(&str, usize, Generate)] = &[
    ("AlterClientQuotas", 12, alter),
    ("DescribeClientQuotas", 8, describe),
];

const KEYS: [&str; 3] = ["producer_byte_rate", "consumer_byte_rate", "request_percentage"];

/// How a filter matches names.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

fn entity_types(g: &mut Generator) -> &'static [&'static str] {
    let usual = g.pick::<&[&str]>(&[
        &["user"],
        &["client-id"],
        &["user", "client-id"],
        &["client-id", "user"],
    ]);
    g.mostly(usual, &[&[], &[""], &["group"], &["user", "ip"]])
}

/// `None` is the default. The test's own user and client id are among them.
fn name(g: &mut Generator) -> Option<&'static str> {
    let usual = g.pick(&[None, Some(USER), Some("test")]);
    g.mostly(usual, &[Some(""), Some("<default>"), Some("a/b %ü")])
}

/// Valid rates are so high that nothing is throttled.
fn operation(g: &mut Generator) -> Value {
    let (key, rate) = (g.pick(&KEYS), g.pick(&[1e12, 2e12]));
    json!({
        "Key": g.mostly(key, &["no_such_rate", "connection_creation_rate"]),
        "Value": g.mostly(rate, &[0.0, -1.0, 1e12 + 0.5, 1e30]),
        "Remove": g.one_in(4),
    })
}

fn change(g: &mut Generator) -> Value {
    let mut kinds = entity_types(g).to_vec();
    kinds.sort_unstable();
    let entity: Value = kinds
        .iter()
        .map(|kind| json!({"EntityType": kind, "EntityName": name(g)}))
        .collect();
    let operations: Value = (0..g.pick(&[0, 1, 1, 1, 2, 2])).map(|_| operation(g)).collect();
    json!({"Entity": entity, "Ops": operations})
}

fn alter(g: &mut Generator, _: i16) -> Value {
    let mut entries: Vec<Value> = (0..g.between(1, 2)).map(|_| change(g)).collect();
    let validate_only = g.one_in(4);
    // Kafka refuses a repeated entity, yet applies its first change.
    entries.dedup_by(|a, b| !validate_only && a["Entity"] == b["Entity"]);
    json!({"Entries": entries, "ValidateOnly": validate_only})
}

fn describe(g: &mut Generator, _: i16) -> Value {
    let components = entity_types(g).iter().map(|kind| {
        let name = name(g).filter(|_| g.one_in(2));
        let fitting = if name.is_some() { EXACT } else { g.pick(&[DEFAULT, ANY, ANY]) };
        json!({"EntityType": kind, "MatchType": g.mostly(fitting, &[EXACT, DEFAULT, ANY, 3]), "Match": name})
    });
    let mut components = components.collect();
    g.maybe_repeat(&mut components);
    json!({"Components": components, "Strict": g.one_in(2)})
}
