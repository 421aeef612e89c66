//! The progress of a partition's reassignment.

use std::fmt;

use ringfence_client::ClusterView;
use ringfence_core::util::text::joined;
use ringfence_protocol::native::{NodeId, PartitionStatus};
use serde_json::{Value, json};

use super::super::cluster::is_moving;
use super::plan::Assignment;
use super::target;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Progress {
    /// The partition has exactly the planned replicas.
    Complete,
    /// In progress; these new replicas are not in the ISR yet.
    Moving { waits_for: Vec<Copying> },
    /// The partition has, or is moving to, other replicas than planned.
    Elsewhere { replicas: Vec<NodeId>, moving: bool },
    /// There is no such partition.
    Unknown,
}

/// A new replica that is catching up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Copying {
    node: NodeId,
    is_live: bool,
    /// Its durable end and the leader's, where both are known.
    ends: Option<(u64, u64)>,
}

/// The progress towards a planned assignment.
pub(super) fn progress(view: &ClusterView, assignment: &Assignment) -> Progress {
    let info = &view.info;
    let topic = info.topics.iter().find(|topic| topic.name == assignment.topic);
    let status = topic.and_then(|topic| {
        let mut all = info.partitions.iter();
        all.find(|status| {
            status.partition.topic == topic.id && status.partition.index == assignment.partition
        })
    });
    let Some(status) = status else {
        return Progress::Unknown;
    };
    let moving = is_moving(status);
    let replicas = target(status);
    match (replicas == assignment.replicas, moving) {
        (true, false) => Progress::Complete,
        (true, true) => Progress::Moving {
            waits_for: waits_for(view, status, &replicas),
        },
        (false, _) => Progress::Elsewhere { replicas, moving },
    }
}

fn waits_for(view: &ClusterView, status: &PartitionStatus, replicas: &[NodeId]) -> Vec<Copying> {
    let missing = replicas.iter().filter(|node| !status.isr.contains(&**node));
    let copying = missing.map(|node| {
        let end = view
            .replica(status.partition, *node)
            .and_then(|replica| replica.durable_end);
        Copying {
            node: *node,
            is_live: view.info.brokers.iter().any(|broker| broker.node == *node),
            ends: end
                .zip(status.durable_end)
                .map(|(end, leaders)| (end.0, leaders.0)),
        }
    });
    copying.collect()
}

impl Progress {
    /// The same as JSON.
    pub(super) fn object(&self, assignment: &Assignment) -> Value {
        let mut object = json!({
            "topic": assignment.topic,
            "partition": assignment.partition,
            "replicas": assignment.replicas,
        });
        object["state"] = json!(match self {
            Progress::Complete => "complete",
            Progress::Moving { .. } => "moving",
            Progress::Elsewhere { .. } => "elsewhere",
            Progress::Unknown => "unknown",
        });
        match self {
            Progress::Moving { waits_for } => {
                let copying = |copying: &Copying| {
                    json!({
                        "node": copying.node,
                        "lives": copying.is_live,
                        "durable_end": copying.ends.map(|(end, _)| end),
                        "leaders_end": copying.ends.map(|(_, end)| end),
                    })
                };
                object["waits_for"] = waits_for.iter().map(copying).collect();
            }
            Progress::Elsewhere { replicas, .. } => object["is_on"] = json!(replicas),
            Progress::Complete | Progress::Unknown => {}
        }
        object
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Progress::Complete => f.write_str("complete"),
            Progress::Moving { waits_for } if waits_for.is_empty() => {
                f.write_str("is copied, about to be complete")
            }
            Progress::Moving { waits_for } => write!(f, "waits for {}", joined(waits_for)),
            Progress::Elsewhere {
                replicas,
                moving: true,
            } => write!(f, "moves to {} instead", joined(replicas)),
            Progress::Elsewhere { replicas, .. } => write!(f, "is on {} and stays there", joined(replicas)),
            Progress::Unknown => f.write_str("does not exist"),
        }
    }
}

impl fmt::Display for Copying {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.is_live, self.ends) {
            (false, _) => write!(f, "{} (down)", self.node),
            (true, None) => write!(f, "{}", self.node),
            (true, Some((end, leaders))) => write!(f, "{} (at offset {end} of {leaders})", self.node),
        }
    }
}
