//! What happens when a leader lacks records that a follower knows to be committed, as after an undetected restore.
//!
//! The follower stops and keeps its log. While it is in the ISR or eligible, the leader can commit nothing without it, so
//! it *claims* the partition and the controller elects it. Otherwise both logs may hold committed records, and an operator
//! decides.
//!
//! An unclean election is such a decision. The partition's record stays marked as unclean until every replica has caught
//! up, so that a replica that returns in a later epoch does not stop.

use ringfence_engine::formats::batch;
use ringfence_protocol::native::FetchedPartition;

use crate::metadata::records::PartitionRecord;
use crate::metadata::topic::Topic;
use crate::settings::{Durability, TopicSettings};
use crate::{BufSlice, LeaderEpoch, NodeId, Offset, WireError};

/// Whether a topic has chosen availability over its committed records.
pub(crate) fn accepts_loss(settings: &TopicSettings) -> bool {
    settings.unclean || settings.durability == Durability::Memory
}

/// Whether the record after `before` must keep the mark of an unclean election. With it, a leader compares its log with the bucket.
pub(crate) fn stays_unclean(before: &PartitionRecord, topic: &Topic) -> bool {
    before.unclean
        && before.isr.len() < before.replicas.len()
        && (!accepts_loss(&topic.settings) || topic.is_tiered())
}

/// Whether the records show that `after` only inherits its mark. In doubt, the election counts as unclean.
pub(crate) fn inherits_unclean(before: &PartitionRecord, after: &PartitionRecord) -> bool {
    let is_clean = |node: NodeId| match before.leader {
        Some(_) => before.isr.contains(&node) || before.eligible.contains(&node),
        // An unclean election can choose an unverified candidate, but it leaves no other.
        None => {
            after.partition_epoch == before.partition_epoch + 1 && after.isr.len() + after.eligible.len() > 1
        }
    };
    before.unclean && before.leader_epoch < after.leader_epoch && after.leader.is_none_or(is_clean)
}

/// The last committed record of a failed replica. A leader that has it also has the records before it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastCommitted {
    pub(crate) offset: Offset,
    /// The epoch of the record, if it is known.
    pub(crate) epoch: Option<LeaderEpoch>,
    /// The partition's current epoch.
    pub(crate) leader_epoch: LeaderEpoch,
    /// A leader has lacked it before, so only the record itself counts as a match.
    pub(crate) has_stopped: bool,
}

/// What a read from the leader shows about a [`LastCommitted`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    Matches,
    Lacks,
    /// The read must be repeated.
    Inconclusive,
}

impl LastCommitted {
    pub(crate) fn compare(self, response: &FetchedPartition<BufSlice>) -> Evidence {
        let not_comparable = if self.has_stopped { Evidence::Lacks } else { Evidence::Matches };
        if response.error == Some(WireError::OffsetOutOfRange) {
            let is_leader = response.epoch == Some(self.leader_epoch);
            return match response.log_start.zip(response.log_end) {
                Some((_, end)) if end <= self.offset && is_leader => Evidence::Lacks,
                Some((start, _)) if start <= self.offset => Evidence::Inconclusive,
                _ => not_comparable,
            };
        }
        let first = response.records.first().and_then(|piece| batch::peek(piece));
        match first.filter(|it| (it.base_offset..it.next_offset()).contains(&self.offset)) {
            None => Evidence::Inconclusive,
            Some(header) if self.epoch.is_none() || header.is_given_up() => not_comparable,
            Some(header) if header.leader_epoch == self.epoch => Evidence::Matches,
            Some(header) if header.count == 0 => not_comparable,
            Some(_) => Evidence::Lacks,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inherited_mark_does_not_hide_a_second_unclean_election() {
        let record = |epoch: u32, isr: &[u32], eligible: &[u32]| PartitionRecord {
            leader: isr.first().copied().map(NodeId),
            partition_epoch: epoch,
            isr: isr.iter().copied().map(NodeId).collect(),
            eligible: eligible.iter().copied().map(NodeId).collect(),
            unclean: true,
            ..PartitionRecord::single(NodeId(1), LeaderEpoch(epoch))
        };
        let offline = record(5, &[], &[1, 2]);
        assert!(!inherits_unclean(&offline, &record(6, &[1], &[])));
        // A replica that was no candidate has won a comparison.
        assert!(inherits_unclean(&offline, &record(6, &[3], &[1, 2])));
        assert!(inherits_unclean(&record(5, &[1, 2], &[]), &record(6, &[2], &[])));
    }
}
