//! Precise sleeps for the load generators.

const SLACK: &str = "/proc/self/timerslack_ns";

/// Removes the main thread's timer slack until dropped. By default Linux wakes a sleeper up to 50 us late, which
/// would count as the broker's latency.
pub(crate) struct PreciseTimers;

impl PreciseTimers {
    pub(crate) fn enable() -> PreciseTimers {
        // A refusal only costs precision.
        let _ = std::fs::write(SLACK, "1");
        PreciseTimers
    }
}

impl Drop for PreciseTimers {
    fn drop(&mut self) {
        // Zero restores the default, which brokers that start later inherit.
        let _ = std::fs::write(SLACK, "0");
    }
}
