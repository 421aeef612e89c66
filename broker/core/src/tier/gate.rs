//! Spaces a shard's attempts while the bucket fails, so that their number does not follow that of its partitions.

use super::bucket::TierError;
use crate::limits::tuning::TierTuning;
use crate::{MonoTime, Now};

/// Failures in a row that close a gate.
const TOLERATED: u32 = 3;
const MIN_SPACING_MS: u64 = 100;

/// A bucket can refuse one kind of request, and serve the others.
#[derive(Debug)]
pub(super) struct Gates {
    pub(super) loads: Gate,
    pub(super) writes: Gate,
    pub(super) deletions: Gate,
}

impl Gates {
    pub(super) fn new(tuning: TierTuning) -> Gates {
        let gate = || Gate {
            max_spacing_ms: 2 * tuning.settle_ms,
            ..Gate::default()
        };
        Gates {
            loads: gate(),
            writes: gate(),
            deletions: gate(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Gate {
    max_spacing_ms: u64,
    failures: u32,
    cause: Option<TierError>,
    next_attempt: MonoTime,
    /// The failures are forgotten then.
    lapses_at: MonoTime,
}

impl Gate {
    pub(super) fn is_closed(&self, now: Now) -> bool {
        self.failures >= TOLERATED && now.instant() < self.lapses_at
    }

    /// Lets an attempt begin, or returns why the last one failed.
    pub(super) fn admit(&mut self, now: Now) -> Result<(), &TierError> {
        match self.cause.as_ref().filter(|_| self.is_closed(now)) {
            Some(cause) if now.instant() < self.next_attempt => return Err(cause),
            Some(_) => {
                let spacing = MIN_SPACING_MS << (self.failures - TOLERATED).min(10);
                self.next_attempt = now.instant().after_ms(spacing.min(self.max_spacing_ms));
            }
            None => {}
        }
        Ok(())
    }

    pub(super) fn on_success(&mut self) {
        (self.failures, self.next_attempt) = (0, MonoTime::ZERO);
    }

    pub(super) fn on_failure(&mut self, now: Now, error: &TierError) {
        if error.is_outage() {
            let earlier = if now.instant() < self.lapses_at { self.failures } else { 0 };
            (self.failures, self.cause) = (earlier.saturating_add(1), Some(error.clone()));
            self.lapses_at = now.instant().after_ms(3 * self.max_spacing_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_bucket_gets_ten_attempts_a_minute_and_a_working_one_all() {
        let (mut gate, mut now) = (Gates::new(TierTuning::default()).writes, Now::default());
        let mut attempts = [0; 2];
        for step in 0..120_000 {
            now.mono = now.after_ms(1);
            if gate.admit(now).is_ok() {
                attempts[step / 60_000] += 1;
                gate.on_failure(now, &TierError::Bucket("denied".to_owned()));
            }
        }
        assert_eq!(attempts[1], 10);
        gate.on_success();
        for _ in 0..100 {
            assert!(gate.admit(now).is_ok());
            gate.on_failure(now, &TierError::Conflict);
        }
    }
}
