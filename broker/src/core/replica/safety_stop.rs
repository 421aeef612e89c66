//! What happens when a leader lacks records that a follower knows to be committed, as after an undetected restore.
//!
//! The follower stops and keeps its log. While it is in the ISR or eligible, the leader can commit nothing without it, so
//! it *claims* the partition and the controller elects it. Otherwise both logs may hold committed records, and an operator
//! decides.
//!
//! An unclean election is such a decision. The partition's record stays marked as unclean until every replica has caught
//! up, so that a replica that returns in a later epoch does not stop.

use crate::core::metadata::records::PartitionRecord;
use crate::settings::{Durability, TopicSettings};

/// Whether a topic has chosen availability over its committed records.
pub(crate) fn accepts_loss(settings: &TopicSettings) -> bool {
    settings.unclean || settings.durability == Durability::Memory
}

/// Whether the record after `before` must keep the mark of an unclean election.
pub(crate) fn stays_unclean(before: &PartitionRecord, settings: &TopicSettings) -> bool {
    before.unclean && before.isr.len() < before.replicas.len() && !accepts_loss(settings)
}

/// Whether `after` only inherits its mark, as far as the records show: a candidate of `before` leads a later epoch.
pub(crate) fn inherits_unclean(before: &PartitionRecord, after: &PartitionRecord) -> bool {
    let was_candidate = |node| before.isr.contains(&node) || before.eligible.contains(&node);
    before.unclean && before.leader_epoch < after.leader_epoch && after.leader.is_none_or(was_candidate)
}
