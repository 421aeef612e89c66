//! Detects a broker that resumes the memory of a VM snapshot, which it cannot notice by itself.
//!
//! Each incarnation counts the heartbeats that a controller has confirmed. The controller sends the highest count of each
//! incarnation to all brokers, and they report those to the next controller. A broker that receives a higher count than its own
//! was rolled back. It exits without a clean shutdown, so its next start is handled like any restore.

use std::collections::BTreeMap;

use ringfence_engine::types::{Offset, PartitionId};

use super::stamp::{carried, carrier_id};
use crate::canary::Mutant;
use crate::protocol::native::{ReplicaEnd, SessionRequest, TopicGone};

const COUNT: [u8; 8] = *b"hb-count";

/// The highest known count of each incarnation id.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatCounts(BTreeMap<u64, u32>);

impl HeartbeatCounts {
    /// Empty if an earlier release sent the heartbeat.
    pub(crate) fn reported(request: &SessionRequest) -> HeartbeatCounts {
        let entry = |end: &ReplicaEnd| Some((carried(COUNT, end.partition.topic)?, end.partition.index));
        HeartbeatCounts(request.ends.iter().filter_map(entry).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, incarnation: u64) -> Option<u32> {
        self.0.get(&incarnation).copied()
    }

    /// Entries for a heartbeat response's `gone`.
    pub(crate) fn carriers(self) -> impl Iterator<Item = TopicGone> {
        self.0.into_iter().map(|(incarnation, count)| TopicGone {
            id: carrier_id(COUNT, incarnation),
            partitions: count,
        })
    }

    fn take(gone: &mut Vec<TopicGone>) -> HeartbeatCounts {
        let entry = |it: &TopicGone| Some((carried(COUNT, it.id)?, it.partitions));
        let counts = gone.iter().filter_map(entry).collect();
        gone.retain(|it| entry(it).is_none());
        counts
    }
}

impl FromIterator<(u64, u32)> for HeartbeatCounts {
    fn from_iter<I: IntoIterator<Item = (u64, u32)>>(counts: I) -> HeartbeatCounts {
        HeartbeatCounts(counts.into_iter().collect())
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster has seen later heartbeats of this process, so it was resumed from a VM snapshot and may lack acknowledged \
     records; start it again, and its replicas will catch up"
)]
pub(crate) struct RolledBack;

/// A broker's own count, and those that it keeps for the others.
#[derive(Debug)]
pub(crate) struct RollbackDetector {
    incarnation: u64,
    count: u32,
    others: HeartbeatCounts,
}

impl RollbackDetector {
    /// `lives` ends with the current incarnation id.
    pub(crate) fn new(lives: &[u64]) -> RollbackDetector {
        RollbackDetector {
            incarnation: lives.last().copied().unwrap_or(0),
            count: 1,
            others: HeartbeatCounts::default(),
        }
    }

    /// Entries for a heartbeat's `ends`.
    pub(crate) fn carriers(&self) -> impl Iterator<Item = ReplicaEnd> {
        let others = self
            .others
            .0
            .iter()
            .filter(|_| !Mutant::CountsEndWithController.is_on());
        let counts = others.chain([(&self.incarnation, &self.count)]);
        counts.map(|(incarnation, count)| ReplicaEnd {
            partition: PartitionId {
                topic: carrier_id(COUNT, *incarnation),
                index: *count,
            },
            epoch: None,
            end: Offset(0),
        })
    }

    /// Removes the counts from a response's `gone`. Only a confirmation raises the own count, so a broker that is cut off
    /// after a rollback cannot make up the difference.
    pub(crate) fn on_response(&mut self, gone: &mut Vec<TopicGone>) -> Result<(), RolledBack> {
        let mut counts = HeartbeatCounts::take(gone);
        match counts.0.remove(&self.incarnation) {
            Some(seen) if seen > self.count => return Err(RolledBack),
            Some(seen) if seen == self.count => (self.count, self.others) = (seen.saturating_add(1), counts),
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_count_that_the_broker_has_not_reached_is_a_rollback() {
        let mut detector = RollbackDetector::new(&[6, 7]);
        let deleted = TopicGone {
            id: carrier_id([1; 8], 7),
            partitions: 100,
        };
        // Responses may repeat or come late, and name a previous incarnation.
        for (seen, result) in [
            (1, Ok(())),
            (2, Ok(())),
            (2, Ok(())),
            (1, Ok(())),
            (4, Err(RolledBack)),
        ] {
            let counts = HeartbeatCounts::from_iter([(6, 100), (7, seen)]);
            let mut gone = Vec::from_iter(counts.carriers().chain([deleted.clone()]));
            assert_eq!(detector.on_response(&mut gone), result);
            assert_eq!(gone, std::slice::from_ref(&deleted));
        }
    }
}
