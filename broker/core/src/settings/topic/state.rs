//! What the cluster stores about a topic besides its settings and partitions.

use crate::mirror::{Mark, Promotion};
use crate::settings::goal::ReplicaGoal;
use crate::settings::held::HeldChange;
use crate::settings::tier::TierState;

#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct TopicState {
    /// Present while the topic has fewer replicas than its default.
    pub goal: Option<ReplicaGoal>,
    /// What a recovery would have changed, until an operator decides.
    pub held: Option<Box<HeldChange>>,
    pub tier: TierState,
    /// Present if the topic is a copy.
    pub mark: Option<Box<Mark>>,
    /// Present if it was one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promotion: Option<Box<Promotion>>,
    /// Counts the changes of its [tails](crate::mirror::Tails). On a single node each begins a leader epoch.
    pub tail_edits: u32,
    /// This is the offsets topic, and it may hold the records of share groups.
    pub has_share_groups: bool,
}

/// A part of a topic that a command changes by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Aspect {
    Setting(String),
    Tier,
    Source,
    Progress,
    ShareGroups,
}
