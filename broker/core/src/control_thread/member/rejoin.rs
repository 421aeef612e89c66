//! For how long a broker's start explains that it is slower than the others.

use crate::MonoTime;

/// After this long, only the shards can tell that a broker is still catching up. One with a failed drive never rejoins all its ISRs.
const MAX_REJOIN_NS: u64 = 60_000_000_000;
/// A shard remembers its last writes this long. Meanwhile the broker also gets its leaderships back, and their clients connect.
const SETTLING_NS: u64 = 5_000_000_000;

#[derive(Debug, Default)]
pub(super) struct Rejoin {
    /// `None` before the first heartbeat.
    until: Option<MonoTime>,
    was_behind: bool,
    has_caught_up: bool,
}

impl Rejoin {
    /// The broker has all metadata. `is_in_sync` tells whether it is in all its ISRs.
    pub(super) fn on_metadata(&mut self, is_in_sync: impl FnOnce() -> bool) {
        self.has_caught_up = self.has_caught_up || is_in_sync();
        self.was_behind |= !self.has_caught_up;
    }

    /// Returns whether it lasts at the time of a heartbeat.
    pub(super) fn on_heartbeat(&mut self, now: MonoTime) -> bool {
        let until = self.until.get_or_insert(now + MAX_REJOIN_NS);
        if self.has_caught_up {
            *until = (*until).min(now + if self.was_behind { SETTLING_NS } else { 0 });
        }
        now < *until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For how many seconds it lasts if the broker is in sync from this second on.
    fn seconds(in_sync_at: u64) -> usize {
        let mut rejoin = Rejoin::default();
        let lasts = |second: &u64| {
            rejoin.on_metadata(|| *second >= in_sync_at);
            rejoin.on_heartbeat(MonoTime(second * 1_000_000_000))
        };
        (0..100).filter(lasts).count()
    }

    #[test]
    fn it_outlasts_only_a_catch_up_and_never_a_minute() {
        assert_eq!([0, 3, 58, 90].map(seconds), [0, 8, 60, 60]);
    }
}
