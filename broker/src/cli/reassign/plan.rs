//! Reassignment plans, in the format of Kafka's `kafka-reassign-partitions`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::path::Path;

use ringfence_protocol::connection::text;
use ringfence_protocol::native::NodeId;
use serde::{Deserialize, Serialize};

use super::super::output::CliError;

/// The only version there is.
const VERSION: u32 = 1;

/// A plan. Other fields that Kafka's tool writes (`log_dirs`) are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) version: u32,
    pub(super) partitions: Vec<Assignment>,
}

/// The target replicas of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Assignment {
    pub(super) topic: String,
    pub(super) partition: u32,
    /// Preferred leader first.
    pub(super) replicas: Vec<NodeId>,
}

impl Plan {
    pub(super) fn new(partitions: Vec<Assignment>) -> Plan {
        Plan {
            version: VERSION,
            partitions,
        }
    }

    /// Reads a file, or standard input for `-`.
    pub(super) fn read(path: &Path) -> Result<Plan, CliError> {
        let name = path.display();
        let mut bytes = Vec::new();
        let read = match path.to_str() {
            Some("-") => std::io::stdin().read_to_end(&mut bytes).map(|_| bytes),
            _ => std::fs::read(path),
        };
        let text = read
            .and_then(|bytes| Ok(text::decode(&bytes)?))
            .map_err(|error| CliError::failed(format!("cannot read the plan {name}: {error}")))?;
        Plan::parse(&text).map_err(|why| {
            CliError::failed(format!(
                "{name}: {why}; `ringfence reassign --generate` writes a valid plan"
            ))
        })
    }

    fn parse(text: &str) -> Result<Plan, String> {
        let mut plan: Plan = serde_json::from_str(text).map_err(|error| error.to_string())?;
        if plan.version != VERSION {
            return Err(format!("version {} is not known, only {VERSION}", plan.version));
        }
        if plan.partitions.is_empty() {
            return Err("it names no partition".to_owned());
        }
        let mut seen = BTreeSet::new();
        for assignment in &plan.partitions {
            let (topic, partition) = (&assignment.topic, assignment.partition);
            if !seen.insert((topic, partition)) {
                return Err(format!("{topic} partition {partition} is listed twice"));
            }
            if assignment.replicas.is_empty() {
                return Err(format!("{topic} partition {partition} has no replicas"));
            }
        }
        plan.partitions
            .sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        Ok(plan)
    }

    /// The assignments grouped by topic, because a request covers one topic.
    pub(super) fn by_topic(&self) -> BTreeMap<&str, Vec<&Assignment>> {
        let mut topics: BTreeMap<&str, Vec<&Assignment>> = BTreeMap::new();
        for assignment in &self.partitions {
            topics.entry(&assignment.topic).or_default().push(assignment);
        }
        topics
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafkas_plans_are_read_and_ours_look_like_them() {
        let text = r#"{"version":1,"partitions":[{"topic":"a","partition":0,"replicas":[1,2],"log_dirs":["any","any"]}]}"#;
        let plan = Plan::parse(text).unwrap();
        assert_eq!(plan.partitions[0].replicas, [NodeId(1), NodeId(2)]);
        let written = r#"{"version":1,"partitions":[{"topic":"a","partition":0,"replicas":[1,2]}]}"#;
        assert_eq!(serde_json::to_string(&plan).unwrap(), written);
    }

    #[test]
    fn a_plan_is_sorted() {
        let entries = [("b", 0), ("a", 10), ("a", 2)]
            .map(|(topic, index)| serde_json::json!({"topic": topic, "partition": index, "replicas": [1]}));
        let plan =
            Plan::parse(&serde_json::json!({"version": 1, "partitions": entries}).to_string()).unwrap();
        let order = plan.partitions.iter().map(|it| (&*it.topic, it.partition));
        assert_eq!(Vec::from_iter(order), [("a", 2), ("a", 10), ("b", 0)]);
    }

    #[test]
    fn plans_that_cannot_be_meant_are_refused() {
        for (text, why) in [
            ("{}", "missing field"),
            (r#"{"version":2,"partitions":[]}"#, "version 2"),
            (r#"{"version":1,"partitions":[]}"#, "no partition"),
            (
                r#"{"version":1,"partitions":[{"topic":"a","partition":0,"replicas":[]}]}"#,
                "no replicas",
            ),
            (
                r#"{"version":1,"partitions":[{"topic":"a","partition":0,"replicas":[1]},{"topic":"a","partition":0,"replicas":[2]}]}"#,
                "twice",
            ),
        ] {
            let error = Plan::parse(text).unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
