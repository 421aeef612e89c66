//! Whether a shard's followers outside their ISRs are catching up, or already keep pace with their leaders.

use std::collections::BTreeMap;

use crate::{MonoTime, Offset, PartitionId};

/// A follower keeps pace if it has what was committed this long ago. A slow one is always a round trip behind.
const MAX_LAG_NS: u64 = 2_000_000_000;
/// A replica that has had no response for this long is idle, back in its ISR or gone.
const LIFETIME_NS: u64 = 3_000_000_000;

#[derive(Debug)]
struct Goal {
    /// The high watermark that the leader had at `set_at`.
    offset: Offset,
    set_at: MonoTime,
    fetched_at: MonoTime,
}

#[derive(Debug, Default)]
pub(super) struct Backlog(BTreeMap<PartitionId, Goal>);

impl Backlog {
    /// `log_end` is from before the response's records are appended.
    #[cold]
    pub(super) fn on_fetched(
        &mut self,
        now: MonoTime,
        at: PartitionId,
        log_end: Offset,
        high_watermark: Offset,
    ) {
        match self.0.get_mut(&at).filter(|goal| log_end < goal.offset) {
            Some(goal) => goal.fetched_at = now,
            None => {
                self.0.insert(
                    at,
                    Goal {
                        offset: high_watermark,
                        set_at: now,
                        fetched_at: now,
                    },
                );
            }
        }
    }

    pub(super) fn expire(&mut self, now: MonoTime) {
        self.0.retain(|_, goal| now < goal.fetched_at + LIFETIME_NS);
    }

    /// Whether any replica needs several fetches for what was committed.
    pub(super) fn is_catching_up(&self) -> bool {
        self.0.values().any(|goal| goal.fetched_at > goal.set_at)
    }

    pub(super) fn keeps_pace(&self) -> bool {
        self.0
            .values()
            .all(|goal| goal.fetched_at < goal.set_at + MAX_LAG_NS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The state after a response every second, each with the log end and the high watermark.
    fn after(responses: [(u64, u64); 3]) -> (bool, bool) {
        let (mut backlog, at) = (
            Backlog::default(),
            PartitionId {
                topic: Default::default(),
                index: 0,
            },
        );
        for (second, (end, committed)) in (0..).zip(responses) {
            backlog.on_fetched(
                MonoTime(second * 1_000_000_000),
                at,
                Offset(end),
                Offset(committed),
            );
        }
        (backlog.is_catching_up(), backlog.keeps_pace())
    }

    #[test]
    fn one_round_trip_behind_is_no_backlog() {
        assert_eq!(after([(0, 10), (10, 20), (20, 30)]), (false, true));
        assert_eq!(after([(0, 90), (10, 90), (20, 90)]), (true, false));
    }
}
