//! Choosing a leader by comparing logs, when every available candidate is unverified.
//!
//! A *candidate* is a replica in the ISR or the eligible set. It is *unverified* after a start without a clean shutdown: a restored
//! snapshot of a running broker looks exactly like a crash, and only other replicas can show that it lacks committed records.

use std::collections::BTreeMap;

use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId};

use super::brokers::Brokers;
use crate::metadata::records::PartitionRecord;
use crate::native::ReplicaEnd;

/// The epoch of a record and the offset after it. Without an epoch, the log has no record before that offset.
type Position = (Option<LeaderEpoch>, Offset);

/// What a replica reported: its log start, where its recent epochs end, and its log end. Older brokers report only the last.
#[derive(Debug, Default)]
struct History(Vec<Position>);

impl History {
    fn end(&self) -> Position {
        self.0.last().copied().unwrap_or((None, Offset(0)))
    }

    /// Whether this log starts at or after the end of `other`, and ends later. Epochs cannot show that when this one is empty.
    fn is_past(&self, other: &History) -> bool {
        let (_, end) = other.end();
        matches!(self.0[..], [(None, start), .., (_, own)] if start >= end && own > end)
    }

    /// Whether this log continues `other`. A later last epoch does not prove it: those records may be an uncommitted fork.
    fn extends(&self, other: &History) -> bool {
        let (epoch, end) = other.end();
        let has_last_record = || self.0.iter().any(|own| own.0 == epoch && own.1 >= end);
        self.end().1 > end && (epoch.is_none() || has_last_record() || self.is_past(other))
    }
}

/// The result of a comparison.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    /// The leaderless epoch that it is valid in.
    pub(super) leader_epoch: u32,
    /// The replicas with the most complete log.
    pub(super) isr: Vec<u32>,
    /// The only candidate could not be checked against every other replica.
    pub(super) unclean: bool,
}

/// The reports on one partition, by node.
#[derive(Debug, Default)]
pub(super) struct Reports(BTreeMap<u32, History>);

impl Reports {
    pub(super) fn insert(&mut self, node: u32, ends: &[ReplicaEnd]) {
        let positions = ends.iter().map(|end| (end.epoch, end.end));
        self.0.insert(node, History(positions.collect()));
    }

    pub(super) fn contains(&self, node: u32) -> bool {
        self.0.contains_key(&node)
    }

    /// The nodes with the greatest (last epoch, log end) among those that `include` selects.
    pub(super) fn longest(&self, include: impl Fn(u32) -> bool) -> Vec<u32> {
        let logs = || self.0.iter().filter(|(node, _)| include(**node));
        let current = || logs().filter(|(_, log)| !logs().any(|(_, other)| other.is_past(log)));
        let greatest = current().map(|(_, log)| log.end()).max();
        let longest = current().filter(|(_, log)| Some(log.end()) == greatest);
        longest.map(|(node, _)| *node).collect()
    }

    /// Picks the longest candidate, or a replica that continues its log and so has everything that the candidate has.
    pub(super) fn verdict(&self, record: &PartitionRecord) -> Option<Verdict> {
        let best = self.longest(|node| is_candidate(record, node));
        let base = &self.0[best.first()?];
        let longer = self.longest(|node| self.0[&node].extends(base));
        let isr = if longer.is_empty() { best } else { longer };
        let confirmed = record.replicas.iter().all(|node| self.contains(*node))
            && self.longest(|_| true).contains(&isr[0]);
        Some(Verdict {
            leader_epoch: record.leader_epoch,
            unclean: candidates(record).count() == 1 && !confirmed,
            isr,
        })
    }
}

pub(super) fn candidates(record: &PartitionRecord) -> impl Iterator<Item = u32> {
    record.isr.iter().chain(&record.eligible).copied()
}

pub(super) fn is_candidate(record: &PartitionRecord, node: u32) -> bool {
    record.isr.contains(&node) || record.eligible.contains(&node)
}

/// The monotonic time from which enough replicas are available for a comparison; missing ones get `grace_ns` to return.
///
/// `None` while only one of several candidates is available: if it is stale, nothing would show it.
pub(super) fn due_at(
    record: &PartitionRecord,
    at: PartitionId,
    brokers: &Brokers,
    grace_ns: u64,
) -> Option<u64> {
    let available = || candidates(record).filter(|node| brokers.may_lead(*node, at));
    let mut replicas = record.replicas.iter().copied();
    let complete = match (available().count(), candidates(record).count()) {
        (1, 1) => replicas.all(|node| brokers.may_lead(node, at)),
        (0 | 1, _) => return None,
        (count, all) => count == all && !replicas.any(|node| brokers.is_arriving(node)),
    };
    let since = available()
        .filter_map(|node| brokers.first_heard_at(node))
        .min()?;
    Some(if complete { since } else { since + grace_ns })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict on nodes 1 and 2. Each log is its start and the (epoch, end) of its epochs.
    fn verdict(eligible: &[u32], logs: [(u64, &[(u32, u64)]); 2]) -> (Vec<u32>, bool) {
        let record = PartitionRecord {
            isr: Vec::new(),
            eligible: eligible.to_vec(),
            ..PartitionRecord::unled(vec![1, 2])
        };
        let histories = logs.map(|(start, epochs)| {
            let mut positions = vec![(None, Offset(start)); 1 + usize::from(epochs.is_empty())];
            positions.extend(
                epochs
                    .iter()
                    .map(|(epoch, end)| (Some(LeaderEpoch(*epoch)), Offset(*end))),
            );
            History(positions)
        });
        let verdict = Reports((1..).zip(histories).collect()).verdict(&record).unwrap();
        (verdict.isr, verdict.unclean)
    }

    #[test]
    fn a_replica_that_continues_the_candidates_log_wins() {
        for longer in [(0, &[(5, 20)][..]), (0, &[(5, 10), (6, 20)]), (15, &[(6, 20)])] {
            assert_eq!(verdict(&[1], [(0, &[(5, 10)]), longer]), (vec![2], false));
            assert_eq!(verdict(&[1], [(0, &[]), longer]), (vec![2], false));
        }
    }

    #[test]
    fn a_replica_with_the_same_log_or_less_confirms_the_candidate() {
        for end in [9, 10] {
            assert_eq!(
                verdict(&[1], [(0, &[(5, 10)]), (0, &[(5, end)])]),
                (vec![1], false)
            );
        }
    }

    /// Node 1 may have committed offsets 8 and 9 in an epoch after 6 in which nothing was written.
    #[test]
    fn a_fork_with_a_later_epoch_does_not_win() {
        assert_eq!(
            verdict(&[1], [(0, &[(5, 10)]), (0, &[(5, 8), (6, 20)])]),
            (vec![1], true)
        );
    }

    #[test]
    fn a_log_emptied_by_retention_beats_an_older_copy() {
        assert_eq!(verdict(&[1, 2], [(0, &[(5, 10)]), (20, &[])]), (vec![2], false));
    }
}
