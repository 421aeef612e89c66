//! Choosing a leader by comparing logs, when no replica is known to have every committed record.
//!
//! A *candidate* is a replica in the ISR or the eligible set. It is *unverified* after a start without a clean shutdown: a restored
//! snapshot of a running broker looks exactly like a crash, and only other replicas can show that it lacks committed records.
//!
//! The greatest ([accepted epoch](crate::replica::acceptance), log end) wins. A log that has accepted an epoch has all that was committed
//! before it, and whatever that epoch committed is a prefix of its leader's log.

use std::collections::BTreeMap;

use crate::controller::brokers::Brokers;
use crate::metadata::records::{PartitionRecord, awaited_replicas};
use crate::wire::{LogPosition, LogReport, LogRequest, RemoteStart};
use crate::{Canary, LeaderEpoch, MonoTime, NodeId, Offset, PartitionId};

impl LogReport {
    fn start(&self) -> Offset {
        match self.positions[..] {
            [(None, start), _, ..] => start,
            _ => Offset(0),
        }
    }

    fn end(&self) -> LogPosition {
        self.positions.last().copied().unwrap_or((None, Offset(0)))
    }

    fn rank(&self) -> (LeaderEpoch, Offset) {
        let (last, end) = self.end();
        (last.unwrap_or_default().max(self.accepted), end)
    }

    /// The offset up to which the log start of `other` applies to this log. Records of epochs that `other` never
    /// accepted stay: an unclean election may have reused their offsets.
    fn start_by(&self, other: &LogReport) -> Offset {
        let known = self
            .positions
            .iter()
            .filter(|(epoch, _)| *epoch <= Some(other.rank().0));
        known
            .map(|(_, end)| *end)
            .max()
            .unwrap_or_default()
            .min(other.start())
    }

    /// The same for a tiered log. Its records below the local start still exist, and only those that follow tell their epoch.
    fn remote_start_by(&self, other: &LogReport) -> Option<Offset> {
        let (own, its) = (self.remote_start?, other.remote_start?);
        (own.generation == its.generation && !its.is_inherited).then_some(())?;
        let accepted = other.rank().0;
        let is_known = |epoch: &Option<LeaderEpoch>| epoch.unwrap_or(self.rank().0) <= accepted;
        let known = self.positions.iter().filter(|(epoch, _)| is_known(epoch));
        Some(known.map(|(_, end)| *end).max()?.min(its.offset))
    }
}

/// The result of a comparison.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    /// The verdict is valid only in this leader epoch.
    pub(super) leader_epoch: u32,
    /// The replicas with the most complete log.
    pub(super) isr: Vec<NodeId>,
}

/// The reports on one partition, by node.
#[derive(Debug, Default)]
pub(super) struct Reports(BTreeMap<NodeId, LogReport>);

impl Reports {
    pub(super) fn insert(&mut self, node: NodeId, report: LogReport) {
        self.0.insert(node, report);
    }

    /// Ranks a node's log last. It still counts as having reported.
    pub(super) fn disregard(&mut self, node: NodeId) {
        self.0.entry(node).and_modify(|log| *log = LogReport::default());
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    /// The nodes with the greatest (accepted epoch, log end) among those that `include` selects.
    fn greatest(&self, include: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let logs = || self.0.iter().filter(|(node, _)| include(**node));
        let greatest = logs().map(|(_, log)| log.rank()).max();
        let best = logs().filter(|(_, log)| Some(log.rank()) == greatest);
        best.map(|(node, _)| *node).collect()
    }

    /// The log start that `node` must have to lead, if it lacks it. A log that is disregarded lacks none.
    fn missing_start(&self, node: NodeId) -> Option<Offset> {
        let log = self.0.get(&node).filter(|log| !log.positions.is_empty())?;
        let start = self.0.values().map(|other| log.start_by(other)).max()?;
        (start > log.start() && !Canary::WinnerKeepsLogStart.is_on()).then_some(start)
    }

    fn missing_remote_start(&self, node: NodeId) -> Option<RemoteStart> {
        let log = self.0.get(&node)?;
        let offset = self
            .0
            .values()
            .filter_map(|other| log.remote_start_by(other))
            .max()?;
        let own = log.remote_start?;
        (offset > own.offset && !Canary::ComparisonIgnoresRemoteStart.is_on()).then_some(RemoteStart {
            offset,
            is_inherited: false,
            ..own
        })
    }

    /// What `node` must delete before it leads, if anything.
    pub(super) fn demand(&self, node: NodeId) -> Option<LogRequest> {
        let demand = LogRequest {
            partition: self.0.get(&node)?.partition,
            start: self.missing_start(node),
            remote_start: self.missing_remote_start(node),
        };
        (demand != LogRequest::new(demand.partition)).then_some(demand)
    }

    /// The best replicas. Of equal logs, those with the highest log start come first, then candidates.
    pub(super) fn winners(&self, record: &PartitionRecord) -> Vec<NodeId> {
        let is_biased = Canary::CandidateBeatsLaterEpoch.is_on() && !record.has_no_candidate();
        let mut best = self.greatest(|node| !is_biased || is_candidate(record, node));
        let flaws = |node: NodeId| {
            let lacks_start = self.missing_start(node).is_some();
            (
                self.missing_remote_start(node).is_some(),
                lacks_start,
                !is_candidate(record, node),
            )
        };
        let least = best.iter().map(|node| flaws(*node)).min();
        best.retain(|node| Some(flaws(*node)) == least);
        best
    }

    /// The winners, if there is a report.
    pub(super) fn verdict(&self, record: &PartitionRecord) -> Option<Verdict> {
        let isr = self.winners(record);
        (!isr.is_empty()).then_some(Verdict {
            leader_epoch: record.leader_epoch,
            isr,
        })
    }
}

pub(in crate::controller) fn candidates(record: &PartitionRecord) -> impl Iterator<Item = NodeId> {
    record.isr.iter().copied().chain(record.eligible.iter().copied())
}

pub(in crate::controller) fn is_candidate(record: &PartitionRecord, node: NodeId) -> bool {
    record.isr.contains(&node) || record.eligible.contains(&node)
}

pub(super) fn awaited(record: &PartitionRecord, is_there: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
    awaited_replicas(&Vec::from_iter(candidates(record)), &record.replicas, is_there)
}

/// The monotonic time from which enough replicas are available for a comparison; missing ones get `grace_ns` to return.
///
/// `None` while a stale candidate could go unnoticed: it is the only one available of several, or the only one at all and another replica
/// is missing. A topic with a `min_isr` of 1 has chosen to rely on one copy, so its only candidate just waits for the grace period.
pub(super) fn due_at(
    record: &PartitionRecord,
    at: PartitionId,
    brokers: &Brokers,
    min_isr: u32,
    grace_ns: u64,
) -> Option<MonoTime> {
    let available = || candidates(record).filter(|node| brokers.may_lead(*node, at));
    let has_all = || awaited(record, |node| brokers.may_serve(node, at)).is_empty();
    let complete = match (available().count(), candidates(record).count()) {
        (1, 1) if has_all() || Canary::LoneCandidateLeads.is_on() => true,
        (1, 1) if min_isr <= 1 => false,
        (0 | 1, _) => return None,
        (count, all) => count == all && !record.replicas.iter().any(|node| brokers.is_arriving(*node)),
    };
    let since = available()
        .filter_map(|node| brokers.first_heartbeat_at(node))
        .min()?;
    Some(if complete { since } else { since + grace_ns })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log's start, its accepted epoch, and the (epoch, end) of its epochs.
    type Log<'a> = (u64, u32, &'a [(u32, u64)]);

    fn reports(logs: [Log<'_>; 2]) -> Reports {
        let mut reports = Reports::default();
        for (node, (start, accepted, epochs)) in (1..).zip(logs) {
            let mut positions = vec![(None, Offset(start)); 1 + usize::from(epochs.is_empty())];
            positions.extend(
                epochs
                    .iter()
                    .map(|(epoch, end)| (Some(LeaderEpoch(*epoch)), Offset(*end))),
            );
            reports.insert(
                NodeId(node),
                LogReport {
                    positions,
                    accepted: LeaderEpoch(accepted),
                    ..LogReport::default()
                },
            );
        }
        reports
    }

    /// Compares the logs of nodes 1 and 2.
    fn verdict(eligible: &[u32], logs: [Log<'_>; 2]) -> Option<Vec<u32>> {
        let record = PartitionRecord {
            isr: Vec::new(),
            eligible: eligible.iter().copied().map(NodeId).collect(),
            ..PartitionRecord::without_leader(vec![NodeId(1), NodeId(2)])
        };
        reports(logs)
            .verdict(&record)
            .map(|verdict| verdict.isr.iter().map(|it| it.0).collect())
    }

    #[test]
    fn a_replica_that_continues_the_candidates_log_wins() {
        for (start, epochs) in [(0, &[(5, 20)][..]), (0, &[(5, 10), (6, 20)]), (15, &[(6, 20)])] {
            let longer = (start, 5, epochs);
            assert_eq!(verdict(&[1], [(0, 5, &[(5, 10)]), longer]), Some(vec![2]));
            assert_eq!(verdict(&[1], [(0, 5, &[]), longer]), Some(vec![2]));
        }
    }

    #[test]
    fn a_replica_with_the_same_log_or_less_confirms_the_candidate() {
        for end in [9, 10] {
            let logs = [(0, 5, &[(5, 10)][..]), (0, 5, &[(5, end)])];
            assert_eq!(verdict(&[1], logs), Some(vec![1]));
        }
    }

    /// Node 1 committed offsets 8 and 9 in the empty epoch 7, or else it is a snapshot from epoch 5.
    #[test]
    fn the_accepted_epoch_decides_between_forks() {
        let fork = (0, 6, &[(5, 8), (6, 20)][..]);
        assert_eq!(verdict(&[1], [(0, 7, &[(5, 10)]), fork]), Some(vec![1]));
        assert_eq!(verdict(&[1], [(0, 5, &[(5, 10)]), fork]), Some(vec![2]));
    }

    #[test]
    fn a_log_emptied_by_retention_beats_an_older_copy() {
        assert_eq!(
            verdict(&[1, 2], [(0, 5, &[(5, 10)]), (20, 5, &[])]),
            Some(vec![2])
        );
    }

    #[test]
    fn the_winner_adopts_a_log_start_only_across_records_that_it_was_meant_for() {
        let missing = |winner| reports([winner, (8, 5, &[(5, 10)])]).missing_start(NodeId(1));
        assert_eq!(missing((0, 5, &[(5, 14)])), Some(Offset(8)));
        assert_eq!(missing((8, 5, &[(5, 14)])), None);
        // After an unclean election, epoch 9 wrote other records from offset 3 on.
        assert_eq!(missing((0, 9, &[(5, 3), (9, 30)])), Some(Offset(3)));
    }

    /// Node 1 starts at offset 2 in the bucket, and node 2 at 8.
    fn tiered(winner: Log<'_>, generation: u32, is_inherited: bool) -> Reports {
        let mut reports = reports([winner, (10, 5, &[(5, 12)])]);
        let starts = [(0, Offset(2), false), (generation, Offset(8), is_inherited)];
        for (log, (generation, offset, is_inherited)) in reports.0.values_mut().zip(starts) {
            log.remote_start = Some(RemoteStart {
                generation,
                offset,
                is_inherited,
            });
        }
        reports
    }

    #[test]
    fn the_winner_adopts_the_start_of_a_tiered_log_only_where_records_were_deleted() {
        let missing = |reports: Reports| Some(reports.demand(NodeId(1))?.remote_start?.offset.0);
        let longer = (10, 5, &[(5, 14)][..]);
        assert_eq!(missing(tiered(longer, 0, false)), Some(8));
        assert_eq!(missing(tiered((14, 5, &[]), 0, false)), Some(8));
        assert_eq!(missing(tiered((10, 6, &[(5, 12), (6, 14)]), 0, false)), Some(8));
        assert_eq!(missing(tiered(longer, 1, false)), None);
        assert_eq!(missing(tiered(longer, 0, true)), None);
        // After an unclean election, the bucket may have other records at these offsets.
        assert_eq!(missing(tiered((20, 9, &[(9, 30)]), 0, false)), None);
        assert_eq!(missing(tiered((30, 9, &[]), 0, false)), None);
        assert_eq!(missing(tiered((2, 9, &[(5, 3), (9, 30)]), 0, false)), Some(3));

        let mut of_old_broker = tiered(longer, 0, false);
        of_old_broker
            .0
            .entry(NodeId(1))
            .and_modify(|it| it.remote_start = None);
        assert_eq!(of_old_broker.demand(NodeId(1)), None);
    }

    #[test]
    fn of_equal_tiered_logs_only_those_with_every_deletion_win() {
        let record = PartitionRecord::without_leader(vec![NodeId(1), NodeId(2)]);
        for local_start in [10, 11] {
            let reports = tiered((local_start, 5, &[(5, 12)]), 0, false);
            assert_eq!(reports.winners(&record), [NodeId(2)]);
        }
    }
}
