//! A broker's list of its failed replicas: those that recovery found damaged, or whose files could not be written.
//!
//! The broker reports them to the controller, which moves their leadership. Once another replica leads, a failed one is
//! resynced: it is deleted and fetched again from the leader. Its shard may [defer](crate::replica::resync) the deletion.
//!
//! **A resync needs a leader epoch in which the replica never reported its offset.** A leader remembers its followers'
//! offsets. On an idle partition it could otherwise add the emptied replica to the ISR and die, and that replica would
//! lead with no records. The leader's knowledge ends with its epoch, so the controller starts a new epoch for each
//! replica that awaits a resync.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfence_protocol::native::{FailedReplica, PartitionsDropped};

use crate::metadata::records::PartitionRecord;
use crate::metadata::topic::Topic;
use crate::{Canary, LeaderEpoch, NodeId, PartitionId, TopicId};

/// Resyncs per replica and broker incarnation, so that a failing disk is not refilled for ever.
const MAX_RESYNCS: u32 = 3;

#[derive(Debug, Default)]
struct ResyncState {
    /// The latest epoch in which the replica may have reported its offset to a leader.
    last_reported_epoch: u32,
    /// The replica is being deleted.
    is_deleting: bool,
}

/// The failed replicas of one broker, and how often each was resynced.
#[derive(Debug, Default)]
pub struct FailedReplicas {
    failed: BTreeMap<PartitionId, ResyncState>,
    resyncs: BTreeMap<PartitionId, u32>,
}

impl FailedReplicas {
    /// Notes that a replica failed in this leader epoch or an earlier one.
    pub fn mark_failed(&mut self, at: PartitionId, epoch: u32) {
        let replica = self.failed.entry(at).or_default();
        replica.last_reported_epoch = replica.last_reported_epoch.max(epoch);
    }

    /// Notes that a replica accepts writes again.
    pub(crate) fn mark_healthy(&mut self, at: PartitionId) {
        self.failed.remove(&at);
    }

    /// Notes that replicas were deleted. An empty partition list means the whole topic.
    pub(crate) fn dropped(&mut self, dropped: &PartitionsDropped) {
        let PartitionsDropped { topic, partitions } = dropped;
        self.failed
            .retain(|at, _| at.topic != *topic || !(partitions.is_empty() || partitions.contains(&at.index)));
    }

    /// Returns the replicas that node `me` must delete for a resync, given the new records of `topics`.
    pub fn begin_resyncs(&mut self, me: NodeId, topics: &[Arc<Topic>]) -> Vec<PartitionsDropped> {
        if self.failed.is_empty() {
            return Vec::new();
        }
        let topics: BTreeMap<TopicId, &Arc<Topic>> = topics.iter().map(|topic| (topic.id, topic)).collect();
        let mut dropped: BTreeMap<TopicId, Vec<u32>> = BTreeMap::new();
        for (at, replica) in self.failed.iter_mut().filter(|(_, replica)| !replica.is_deleting) {
            let topic = topics.get(&at.topic);
            let Some(record) = topic.and_then(|topic| topic.partitions.get(at.index as usize)) else {
                continue;
            };
            let times = self.resyncs.entry(*at).or_default();
            let is_new =
                record.leader_epoch > replica.last_reported_epoch || Canary::AnewWhereItSpoke.is_on();
            if is_replaceable(record, me) && is_new && *times < MAX_RESYNCS {
                replica.is_deleting = true;
                *times += 1;
                dropped.entry(at.topic).or_default().push(at.index);
            } else {
                replica.last_reported_epoch = replica.last_reported_epoch.max(record.leader_epoch);
            }
        }
        let dropped = dropped.into_iter();
        dropped
            .map(|(topic, partitions)| PartitionsDropped { topic, partitions })
            .collect()
    }

    /// The failed replicas to report in heartbeats. Epoch 0 means that one needs no new leader epoch.
    #[must_use]
    pub(crate) fn report(&self) -> Vec<FailedReplica> {
        let waits = |at: &PartitionId, replica: &ResyncState| {
            !replica.is_deleting && self.resyncs.get(at).is_none_or(|times| *times < MAX_RESYNCS)
        };
        let reported = self.failed.iter().map(|(at, replica)| FailedReplica {
            partition: *at,
            epoch: LeaderEpoch(if waits(at, replica) { replica.last_reported_epoch } else { 0 }),
        });
        reported.collect()
    }
}

/// Whether a node's replica can be discarded: another broker leads, and this replica is neither in the ISR nor
/// eligible.
pub(crate) fn is_replaceable(record: &PartitionRecord, me: NodeId) -> bool {
    let others = record.leader.is_some_and(|leader| leader != me);
    others && record.replicas.contains(&me) && !record.isr.contains(&me) && !record.eligible.contains(&me)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::TopicConfig;

    const AT: PartitionId = PartitionId {
        topic: TopicId([7; 16]),
        index: 0,
    };

    fn topic(leader: Option<u32>, leader_epoch: u32, isr: &[u32], eligible: &[u32]) -> Vec<Arc<Topic>> {
        let record = PartitionRecord {
            leader: leader.map(NodeId),
            replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
            isr: isr.iter().copied().map(NodeId).collect(),
            eligible: eligible.iter().copied().map(NodeId).collect(),
            ..PartitionRecord::single(NodeId(1), LeaderEpoch(leader_epoch))
        };
        vec![Arc::new(Topic::new(
            AT.topic,
            "t".to_owned(),
            TopicConfig::default(),
            vec![record],
        ))]
    }

    #[test]
    fn a_failed_replica_resyncs_when_another_leads_in_a_later_epoch() {
        let mut suspects = FailedReplicas::default();
        suspects.mark_failed(AT, 5);
        for (records, why) in [
            (topic(Some(2), 5, &[2], &[]), "it leads"),
            (topic(None, 6, &[], &[2]), "nobody leads"),
            (topic(Some(1), 7, &[1], &[2]), "it may be elected"),
            (
                topic(Some(1), 7, &[1], &[]),
                "the leader of this epoch may know how far it got",
            ),
        ] {
            assert!(suspects.begin_resyncs(NodeId(2), &records).is_empty(), "{why}");
        }
        assert_eq!(
            suspects.report()[0].epoch,
            LeaderEpoch(7),
            "it waits for the next one"
        );
        let dropped = suspects.begin_resyncs(NodeId(2), &topic(Some(1), 8, &[1], &[]));
        assert_eq!(dropped[0].partitions, [0]);
        assert_eq!(suspects.report().len(), 1, "until it is gone");
        suspects.dropped(&dropped[0]);
        assert!(suspects.report().is_empty());
    }

    #[test]
    fn a_disk_that_goes_on_failing_is_left_alone() {
        let mut suspects = FailedReplicas::default();
        let mut begun = 0;
        for epoch in 1..20 {
            suspects.mark_failed(AT, epoch);
            let dropped = suspects.begin_resyncs(NodeId(2), &topic(Some(1), epoch + 1, &[1], &[]));
            begun += dropped.len();
            dropped.iter().for_each(|dropped| suspects.dropped(dropped));
        }
        assert_eq!(begun, MAX_RESYNCS as usize);
        assert_eq!(suspects.report()[0].epoch, LeaderEpoch(0), "it waits for nothing");
    }
}
