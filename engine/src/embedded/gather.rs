//! Decides how long the engine's thread polls for the next appends of the callers that it has just acknowledged. Sans-IO.
//!
//! Polling saves the thread's sleep and wake-up, and puts a window of appends into one sync instead of two or three. The times
//! are those of a thread switch, not of a disk.

/// A caller needs about this long to wake up and append again.
const FIRST_NS: u64 = 50_000;
/// Once appends arrive, a longer pause means that their caller has no more.
const PAUSE_NS: u64 = 10_000;
/// The first append waits for the others at most this long.
const MAX_NS: u64 = 200_000;
/// After this many polls in a row without an append, only one in `RETRY_EVERY` takes place.
const MAX_MISSES: u32 = 4;
const RETRY_EVERY: u32 = 64;
/// A poll that ends this late has yielded a whole time slice to some other work. A sleeping thread would have got its core back
/// at once, so polling then rests for `REST_FACTOR` times as long.
const TIME_SLICE_NS: u64 = 1_000_000;
const REST_FACTOR: u64 = 256;
const MAX_REST_NS: u64 = 10_000_000_000;

#[derive(Debug, Default)]
pub(super) struct Gather {
    /// The calls that are still to come; 0 outside a poll.
    expected: usize,
    until: u64,
    latest: u64,
    misses: u32,
    rests_until: u64,
}

impl Gather {
    pub(super) fn begin(&mut self, now: u64, acknowledged: usize) {
        if acknowledged == 0 || now < self.rests_until {
            return;
        }
        if self.misses < MAX_MISSES || self.misses.is_multiple_of(RETRY_EVERY) {
            (self.expected, self.until, self.latest) = (acknowledged, now + FIRST_NS, now + MAX_NS);
        }
        self.misses = self.misses.wrapping_add(1);
    }

    /// Counts the calls that have arrived. Returns whether to poll for more.
    pub(super) fn waits(&mut self, now: u64, calls: usize) -> bool {
        if self.expected == 0 {
            return false;
        }
        let late = now.saturating_sub(self.until);
        if late >= TIME_SLICE_NS {
            self.rests_until = now + (late * REST_FACTOR).min(MAX_REST_NS);
        }
        if calls > 0 {
            self.expected = self.expected.saturating_sub(calls);
            (self.until, self.misses) = (self.latest.min(now + PAUSE_NS), 0);
        }
        if now >= self.until {
            self.expected = 0;
        }
        self.expected > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_poll_ends_with_the_last_expected_call_a_pause_or_its_limit() {
        let mut gather = Gather::default();
        gather.begin(0, 3);
        assert!(gather.waits(FIRST_NS - 1, 0) && gather.waits(FIRST_NS, 2));
        assert!(!gather.waits(FIRST_NS + 1, 1));
        gather.begin(0, 3);
        assert!(gather.waits(1, 1) && !gather.waits(1 + PAUSE_NS, 0));
        gather.begin(0, usize::MAX);
        assert_eq!(
            (0..).step_by(1000).find(|now| !gather.waits(*now, 1)),
            Some(MAX_NS)
        );
    }

    #[test]
    fn polling_rests_on_a_core_that_other_work_wants() {
        let (mut gather, mut now, mut slices) = (Gather::default(), 0, 0);
        for _ in 0..100_000 {
            gather.begin(now, 1);
            if gather.waits(now, 0) {
                (now, slices) = (now + 4 * TIME_SLICE_NS, slices + 1);
            }
            assert!(!gather.waits(now, 1));
            now += 100_000;
        }
        assert!((2..20).contains(&slices), "{slices}");
    }

    #[test]
    fn callers_that_do_not_come_back_are_rarely_polled_for() {
        let mut gather = Gather::default();
        let mut polls = |calls| {
            gather.begin(0, 1);
            (gather.waits(0, 0), gather.waits(FIRST_NS, calls)).0
        };
        assert!((0..640).filter(|_| polls(0)).count() < 16);
        assert!((0..640).filter(|_| polls(1)).count() >= 640 - RETRY_EVERY as usize);
    }
}
