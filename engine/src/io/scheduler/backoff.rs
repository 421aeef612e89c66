//! Lengthens the pauses of catch-up, compaction and deletion while journal writes are slow.

const MAX_FACTOR: f64 = 4.0;
/// With these steps the factor is steady when one write in 200 is slow, which keeps slow writes out of the p99.
const GROWTH: f64 = 1.5;
const DECAY: f64 = 0.998;
const SLOW: u64 = 3;

#[derive(Debug)]
pub(super) struct Backoff {
    factor: f64,
    usual_ns: Option<u64>,
}

impl Default for Backoff {
    fn default() -> Backoff {
        Backoff {
            factor: 1.0,
            usual_ns: None,
        }
    }
}

impl Backoff {
    /// Records the duration of a small journal write.
    pub(super) fn observe(&mut self, took: u64) {
        let usual = self.usual_ns.unwrap_or(took).max(1000);
        self.usual_ns = Some((31 * usual + took.min(SLOW * usual)) / 32);
        self.factor = (self.factor * if took > SLOW * usual { GROWTH } else { DECAY }).clamp(1.0, MAX_FACTOR);
    }

    pub(super) fn stretch(&self, pause_ns: u64) -> u64 {
        (pause_ns as f64 * self.factor) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rests_grow_while_slow_writes_reach_the_p99_and_shrink_again() {
        let mut backoff = Backoff::default();
        for (one_in, expected) in [(1000, 100..101), (100, 300..401), (1000, 100..101)] {
            (1..5000).for_each(|n| backoff.observe(if n % one_in == 0 { 2_000_000 } else { 300_000 }));
            assert!(expected.contains(&backoff.stretch(100)), "{backoff:?}");
        }
    }
}
