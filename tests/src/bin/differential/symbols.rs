//! Translates between the values that a broker chooses (ids, addresses, times) and symbols that are the same for both brokers.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::batches;
use crate::json::{edit_fields, int, items, text};

/// A topic id that no broker has assigned.
pub(crate) const UNKNOWN_TOPIC_ID: &str = "abcdef";

pub(crate) fn now_ms() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |time| time.as_millis() as i64)
}

/// The symbols of one broker in one run.
pub(crate) struct Symbols {
    /// Field name, symbol, value.
    bound: Vec<(&'static str, Value, Value)>,
    /// The leader epoch of a new partition, which is 0 in symbolic messages.
    first_epoch: i64,
    started_ms: i64,
}

impl Symbols {
    pub(crate) fn new(first_epoch: i64) -> Symbols {
        Symbols {
            bound: Vec::new(),
            first_epoch,
            started_ms: now_ms(),
        }
    }

    /// Gives a new value of `field` the symbol `stem#N`, where N counts the earlier values with that stem.
    pub(crate) fn learn(&mut self, field: &'static str, stem: &str, value: &Value) {
        if self.symbol(field, value).is_none() {
            let stem = format!("{stem}#");
            let earlier = self
                .bound
                .iter()
                .filter(|(_, symbol, _)| text(symbol).starts_with(&stem));
            let symbol = json!(format!("{stem}{}", earlier.count()));
            self.bound.push((field, symbol, value.clone()));
        }
    }

    fn symbol(&self, field: &str, value: &Value) -> Option<&Value> {
        let field = if field == "Leader" { "MemberId" } else { field };
        let found = self
            .bound
            .iter()
            .find(|(name, _, bound)| *name == field && bound == value);
        found.map(|(_, symbol, _)| symbol)
    }

    /// Turns a symbolic request into one for this broker.
    pub(crate) fn resolve(&self, request: &mut Value) {
        edit_fields(request, &mut |field, value| {
            if let Some((_, _, bound)) = self.bound.iter().find(|(_, symbol, _)| symbol == value) {
                *value = bound.clone();
            } else if is_leader_epoch(field, value) {
                *value = json!(int(value) + self.first_epoch);
            } else if field == "Records" {
                self.resolve(value);
                *value = batches::build(value);
            }
        });
    }

    /// Turns this broker's response into a symbolic one.
    pub(crate) fn symbolize(&self, response: &mut Value) {
        // Generated timestamps are at least ten minutes from the present.
        let present = self.started_ms - 60_000..now_ms() + 60_000;
        edit_fields(response, &mut |field, value| {
            *value = match (field, self.symbol(field, value)) {
                (_, Some(symbol)) => symbol.clone(),
                ("Partitions" | "IsrNodes", _) if value[0].is_i64() => {
                    let sorted: std::collections::BTreeSet<i64> = items(value).iter().map(int).collect();
                    json!(sorted)
                }
                // A single node counts leader epochs from 1.
                ("CoordinatorEpoch", _) if int(value) >= 0 => json!("known"),
                ("Entity", _) => entity_name(value),
                ("Records", _) => batches::describe(value),
                ("TotalBytes" | "UsableBytes" | "SessionId", _) if int(value) > 0 => json!("positive"),
                _ if is_leader_epoch(field, value) && int(value) < self.first_epoch => {
                    json!("before the first")
                }
                _ if is_leader_epoch(field, value) => json!(int(value) - self.first_epoch),
                _ if field.contains("Time") && present.contains(&int(value)) => json!("now"),
                _ => return,
            };
        });
    }
}

/// The entity of a quota as one text, whatever the order of its parts.
fn entity_name(entity: &Value) -> Value {
    let parts = items(entity).iter();
    let mut parts: Vec<_> = parts
        .map(|it| format!("{}={}", text(&it["EntityType"]), it["EntityName"]))
        .collect();
    parts.sort();
    json!(parts.join(","))
}

fn is_leader_epoch(field: &str, value: &Value) -> bool {
    matches!(
        field,
        "LeaderEpoch" | "CurrentLeaderEpoch" | "LastFetchedEpoch" | "Epoch"
    ) && int(value) >= 0
}
