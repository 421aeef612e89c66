//! Finds the fields in which two responses differ.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde_json::Value;

/// Text for people, which each product words in its own way.
const PROSE: [&str; 3] = ["ErrorMessage", "BatchIndexErrorMessage", "Documentation"];

/// Fields that identify an element of a list, whose order the protocol leaves open. The first one that is set counts.
const KEYS: [&str; 24] = [
    "Entity",
    "TransactionalId",
    "FirstOffset",
    "User",
    "Mechanism",
    "GroupId",
    "MemberId",
    "Position",
    "Name",
    "Topic",
    "TopicName",
    "TopicId",
    "ResourceName",
    "Index",
    "Partition",
    "PartitionIndex",
    "PartitionId",
    "ApiKey",
    "Key",
    "ProducerId",
    "LogDir",
    "NodeId",
    "BrokerId",
    "Principal",
];

/// Fields that identify an ACL or its pattern, together with the resource name.
const QUALIFIERS: [&str; 6] = [
    "ResourceType",
    "PatternType",
    "Principal",
    "Host",
    "Operation",
    "PermissionType",
];

/// What clients read of a result that has an error.
const READ_WITH_ERROR: [&str; 7] = [
    "ErrorCode",
    "RecordErrors",
    "CurrentLeader",
    "LeaderId",
    "ReplicaNodes",
    "IsrNodes",
    "OfflineReplicas",
];

/// One field that differs. A value that only one response has is null in the other.
#[derive(Debug, PartialEq)]
pub(crate) struct Difference {
    /// For example `/Topics/orders/Partitions/0/Offset`.
    pub(crate) path: String,
    pub(crate) kafka: Value,
    pub(crate) ringfence: Value,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: Kafka {}, Ringfence {}",
            self.path, self.kafka, self.ringfence
        )
    }
}

/// All differences. Of a result with an error, only the fields in [`READ_WITH_ERROR`] are compared.
pub(crate) fn differences(kafka: &Value, ringfence: &Value) -> Vec<Difference> {
    if kafka == ringfence {
        return Vec::new();
    }
    let [kafka, ringfence] = [kafka, ringfence].map(|response| {
        let mut leaves = BTreeMap::new();
        flatten(String::new(), response, &mut leaves);
        leaves
    });
    let nonzero = kafka.iter().chain(&ringfence).filter(|(_, value)| **value != 0);
    let failed: Vec<&str> = nonzero
        .filter_map(|(path, _)| path.strip_suffix("ErrorCode"))
        .collect();
    let is_compared = |path: &&String| {
        failed.iter().all(|result| {
            let code = format!("{result}ErrorCode");
            let is_read = |field: &str| READ_WITH_ERROR.iter().any(|read| field.starts_with(read));
            let is_same_error = kafka.get(&code) == ringfence.get(&code);
            let field = path.strip_prefix(result);
            field.is_none_or(|field| field == "ErrorCode" || is_same_error && is_read(field))
        })
    };
    let paths: BTreeSet<&String> = kafka.keys().chain(ringfence.keys()).collect();
    let pairs = paths.into_iter().filter(is_compared).map(|path| Difference {
        path: path.clone(),
        kafka: kafka.get(path).cloned().unwrap_or_default(),
        ringfence: ringfence.get(path).cloned().unwrap_or_default(),
    });
    pairs.filter(|pair| pair.kafka != pair.ringfence).collect()
}

fn flatten(path: String, value: &Value, leaves: &mut BTreeMap<String, Value>) {
    match value {
        Value::Object(fields) => {
            let compared = fields.iter().filter(|(name, _)| !PROSE.contains(&name.as_str()));
            compared.for_each(|(name, field)| flatten(format!("{path}/{name}"), field, leaves));
        }
        Value::Array(elements) if elements.iter().all(Value::is_object) => {
            for (position, element) in elements.iter().enumerate() {
                let mut element = element.clone();
                let key = KEYS.iter().find(|key| !element[key].is_null());
                let key = key.map_or(position.into(), |key| element[key].take());
                let qualifiers = QUALIFIERS.iter().filter_map(|field| element.get(field));
                let kind: String = qualifiers.map(|value| value.to_string() + ":").collect();
                flatten(
                    format!("{path}/{kind}{}", key.to_string().trim_matches('"')),
                    &element,
                    leaves,
                );
            }
        }
        // Of an element that is listed twice, the first counts.
        leaf => _ = leaves.entry(path).or_insert_with(|| leaf.clone()),
    }
}
