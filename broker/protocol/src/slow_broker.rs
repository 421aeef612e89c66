//! The controller's verdict that a broker is slow.

use ringfence_engine::types::PartitionId;

use super::drives::Drives;
use crate::native::NodeId;

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlowPart {
    Disk,
    /// It responds late or not at all, which a starved or paused process does too.
    Link,
}

impl SlowPart {
    pub const ALL: [SlowPart; 2] = [SlowPart::Disk, SlowPart::Link];

    pub fn name(self) -> &'static str {
        match self {
            SlowPart::Disk => "disk",
            SlowPart::Link => "link",
        }
    }
}

/// The controller's verdict. There is at most one at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SlowBroker {
    pub node: NodeId,
    pub part: SlowPart,
    /// Only the replicas on these drives give way.
    pub drives: Drives,
    /// Load may explain it, so it stays in each ISR that has no other replica in its rack.
    pub keeps_rack: bool,
}

impl SlowBroker {
    pub fn covers(self, node: NodeId, at: PartitionId) -> bool {
        self.node == node && self.drives.holds(at)
    }

    /// What an operator should check.
    pub fn suspects(self) -> String {
        let numbers = Vec::from_iter(self.drives.numbers().map(|it| it.to_string()));
        match self.part {
            SlowPart::Disk if self.drives.is_all() => "its drive".to_owned(),
            SlowPart::Disk => format!(
                "its drive {}, whose partitions alone are affected",
                numbers.join(" and ")
            ),
            SlowPart::Link => "its network, its CPU time and its advertised address".to_owned(),
        }
    }

    /// For people: what is slow, and the next step.
    pub fn describe(self) -> String {
        format!(
            "broker {} has a slow {}, so other brokers take over its partitions wherever they safely can; check {}",
            self.node,
            self.part.name(),
            self.suspects()
        )
    }
}
