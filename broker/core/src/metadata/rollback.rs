//! Detects a broker that resumes the memory of a VM snapshot, which it cannot notice by itself.
//!
//! Each incarnation counts the heartbeats that a controller has confirmed. The controller sends the highest count of each
//! incarnation to all brokers, and they report those to the next controller. A broker that receives a higher count than its own
//! was rolled back. It exits without a clean shutdown, so its next start is handled like any restore.

use std::collections::BTreeMap;

use crate::Canary;

/// The highest known count of each incarnation id.
#[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct HeartbeatCounts(BTreeMap<u64, u32>);

impl HeartbeatCounts {
    pub(crate) fn get(&self, incarnation: u64) -> Option<u32> {
        self.0.get(&incarnation).copied()
    }

    pub(crate) fn insert(&mut self, incarnation: u64, count: u32) {
        self.0.insert(incarnation, count);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, u32)> {
        self.0.iter().map(|(incarnation, count)| (*incarnation, *count))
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
pub struct RolledBack;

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

    /// For the next heartbeat.
    pub(crate) fn counts(&self) -> HeartbeatCounts {
        let others = self
            .others
            .iter()
            .filter(|_| !Canary::CountsEndWithController.is_on());
        others.chain([(self.incarnation, self.count)]).collect()
    }

    /// Only a confirmation raises the own count, so a broker that is cut off after a rollback cannot make up the difference.
    pub(crate) fn on_response(&mut self, mut counts: HeartbeatCounts) -> Result<(), RolledBack> {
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
        // Responses may repeat or come late, and name a previous incarnation.
        for (seen, result) in [
            (1, Ok(())),
            (2, Ok(())),
            (2, Ok(())),
            (1, Ok(())),
            (4, Err(RolledBack)),
        ] {
            let counts = HeartbeatCounts::from_iter([(6, 100), (7, seen)]);
            assert_eq!(detector.on_response(counts), result);
        }
    }
}
