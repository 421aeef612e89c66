//! Wakes a librdkafka producer that hangs in `send_offsets_to_transaction`.
//!
//! Since 2.10 it keeps its cached group coordinator after Metadata has dropped that broker (librdkafka issue 5511). It
//! then goes silent after AddOffsetsToTxn, and looks for the new coordinator only when one of its connections changes
//! state. So that connection is closed, which to a healthy producer is an ordinary idle timeout.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::io::ConnId;

use crate::{MonoTime, Now};

/// Half of the shortest transaction timeout in common use.
const SILENCE_MS: u64 = 5_000;
/// Longer than the 15 minutes for which librdkafka caches a coordinator by default.
const STALE_CACHE_NS: u64 = 20 * 60 * 1_000_000_000;

#[derive(Debug, Default)]
pub(super) struct OffsetsWatchdog {
    by_connection: BTreeMap<ConnId, MonoTime>,
    deadlines: BTreeSet<(MonoTime, ConnId)>,
}

impl OffsetsWatchdog {
    /// Call it with the response, so that a slow request is never interrupted.
    pub(super) fn watch(&mut self, now: Now, conn: ConnId) {
        self.forget(conn);
        let deadline = now.instant().after_ms(SILENCE_MS);
        self.by_connection.insert(conn, deadline);
        self.deadlines.insert((deadline, conn));
    }

    pub(super) fn forget(&mut self, conn: ConnId) {
        if let Some(deadline) = self.by_connection.remove(&conn) {
            self.deadlines.remove(&(deadline, conn));
        }
    }

    pub(super) fn next_deadline(&self) -> Option<MonoTime> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// The next connection to close. There is none in a cluster whose brokers have long been the same.
    pub(super) fn pop_stalled(&mut self, now: Now, brokers_changed_at: Option<MonoTime>) -> Option<ConnId> {
        loop {
            let &(_, conn) = self.deadlines.first().filter(|(due, _)| *due <= now.instant())?;
            self.forget(conn);
            if brokers_changed_at.is_some_and(|at| now.instant() < at + STALE_CACHE_NS) {
                return Some(conn);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn a_silent_connection_is_closed_only_while_its_cache_can_be_stale() {
        let at = |seconds| Now {
            mono: seconds * SECOND,
            wall_ms: 0,
        };
        let [silent, active] = [0, 1].map(|slot| ConnId { slot, generation: 0 });
        for (changed_at, expected) in [
            (Some(1_100 * SECOND), Some(silent)),
            (Some(0), None),
            (None, None),
        ] {
            let mut watchdog = OffsetsWatchdog::default();
            watchdog.watch(at(2_000), silent);
            watchdog.watch(at(2_000), active);
            watchdog.forget(active);
            let closed =
                [2_004, 2_005, 2_006].map(|time| watchdog.pop_stalled(at(time), changed_at.map(MonoTime)));
            assert_eq!(closed, [None, expected, None]);
            assert_eq!(watchdog.next_deadline(), None);
        }
    }
}
