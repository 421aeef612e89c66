//! Fits the runs into five minutes, and tells how far they are.

use std::time::{Duration, Instant};

const ROUND_SECONDS: f64 = 300.0;
/// To create and delete a run's topic.
const OVERHEAD_SECONDS: f64 = 1.0;
/// A run with its warm-up, in lengths of the run.
const WITH_WARM_UP: f64 = 1.5;

pub(super) fn default_seconds(steps: usize) -> f64 {
    let seconds = (ROUND_SECONDS / steps as f64 - OVERHEAD_SECONDS) / WITH_WARM_UP;
    (seconds.clamp(2.0, 30.0) * 2.0).round() / 2.0
}

/// Prints plain lines, which suit logs too.
pub(super) struct Progress {
    start: Instant,
    begun: usize,
    steps: usize,
    planned_step: f64,
}

impl Progress {
    pub(super) fn new(steps: usize, length: Duration) -> Progress {
        let planned_step = length.as_secs_f64() * WITH_WARM_UP + OVERHEAD_SECONDS;
        Progress {
            start: Instant::now(),
            begun: 0,
            steps,
            planned_step,
        }
    }

    pub(super) fn begin(&mut self, what: &str) {
        let left = self.steps.saturating_sub(self.begun) as f64;
        // The estimate moves from the plan to the observed pace.
        let step = (self.start.elapsed().as_secs_f64() + left * self.planned_step) / self.steps as f64;
        self.begun += 1;
        eprintln!(
            "[{}/{}, about {:.0} s left] {what}",
            self.begun,
            self.steps,
            left * step
        );
    }
}
