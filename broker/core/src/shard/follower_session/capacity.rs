//! Measures how many bytes a follower takes per round trip. Whatever a leader pushes beyond that only waits in a queue.

use crate::MonoTime;
/// A push whose credit is awaited.
#[derive(Debug, Clone, Copy)]
struct Timed {
    sent_at: MonoTime,
    /// The bytes in flight with it, which all return before it or with it.
    bytes: usize,
    returned: usize,
    had_empty_path: bool,
}

#[derive(Debug, Default)]
pub(super) struct Capacity {
    timed: Option<Timed>,
    /// Without a queue.
    round_trip_ns: Option<u64>,
    bytes: usize,
}

impl Capacity {
    /// The bandwidth-delay product; 0 until it is measured.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// `ahead` was in flight before this push.
    #[inline]
    pub(super) fn on_pushed(&mut self, now: MonoTime, ahead: usize, bytes: usize) {
        if self.timed.is_none() && bytes > 0 {
            self.timed = Some(Timed {
                sent_at: now,
                bytes: ahead + bytes,
                returned: 0,
                had_empty_path: ahead == 0,
            });
        }
    }

    #[inline]
    pub(super) fn on_credit(&mut self, now: MonoTime, bytes: usize) {
        let is_over = |timed: &mut Timed| {
            timed.returned = timed.returned.saturating_add(bytes);
            timed.returned >= timed.bytes
        };
        if let Some(timed) = self.timed.take_if(is_over) {
            self.add_sample(timed, now.since(timed.sent_at).max(1));
        }
    }

    fn add_sample(&mut self, timed: Timed, nanos: u64) {
        // Only a push that had nothing ahead of it can show that the path has become longer.
        let longest = self
            .round_trip_ns
            .map(|known| known + known / 4 * u64::from(timed.had_empty_path));
        let round_trip = *self.round_trip_ns.insert(nanos.min(longest.unwrap_or(nanos)));
        let bytes = (timed.bytes as u128 * u128::from(round_trip) / u128::from(nanos)) as usize;
        // A light load says nothing about the path.
        let decay = if timed.bytes >= self.bytes { self.bytes / 8 } else { 0 };
        self.bytes = bytes.max(self.bytes - decay);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// Each sample has the bytes ahead of a push of 100, and the milliseconds until all have returned.
    fn after(samples: &[(usize, u64)]) -> usize {
        let mut capacity = Capacity::default();
        for (ahead, ms) in samples {
            capacity.on_pushed(MonoTime::ZERO, *ahead, 100);
            capacity.on_credit(MonoTime::ZERO, *ahead);
            capacity.on_credit(MonoTime(ms * MS), 100);
        }
        capacity.bytes()
    }

    #[test]
    fn a_queue_adds_nothing() {
        assert_eq!(after(&[(0, 20), (900, 20)]), 1_000);
        assert_eq!(after(&[(0, 20), (900, 20), (3_900, 80)]), 1_000);
    }

    #[test]
    fn it_falls_only_under_load() {
        assert_eq!(after(&[(0, 20), (900, 20), (0, 20), (0, 20)]), 1_000);
        assert_eq!(after(&[(0, 20), (900, 20), (900, 200)]), 875);
    }

    #[test]
    fn it_follows_a_longer_path() {
        let samples = [&[(0, 2)][..], &[(0, 20); 11], &[(900, 20)]].concat();
        assert_eq!(after(&samples), 1_000);
    }
}
