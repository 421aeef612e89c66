//! Measures how busy a shard's thread is, and keeps it awake for a while after work if `shard.poll.us` says so.

use ringfence_core::stats::ShardStats;
use ringfence_engine::io::uring::thread_cpu_ns;

const INTERVAL_NS: u64 = 1_000_000_000;

/// Totals since the thread's start.
#[derive(Debug, Default, Clone, Copy)]
struct Sample {
    at: u64,
    busy_ns: u64,
    routed: u64,
    hopped: u64,
}

#[derive(Debug, Default)]
pub(super) struct Activity {
    poll_ns: u64,
    polls_until: u64,
    turned_at: u64,
    /// The time of turns that polled in vain.
    polled_ns: u64,
    last: Sample,
}

impl Activity {
    pub(super) fn set_poll_us(&mut self, micros: u64) {
        self.poll_ns = micros * 1_000;
    }

    pub(super) fn is_polling(&self) -> bool {
        self.turned_at < self.polls_until
    }

    /// Returns whether it has published a new measurement.
    pub(super) fn on_turn(&mut self, now: u64, had_events: bool, stats: &ShardStats) -> bool {
        if had_events {
            self.polls_until = now + self.poll_ns;
        } else if self.is_polling() {
            self.polled_ns += now - self.turned_at;
        }
        self.turned_at = now;
        let is_due = now >= self.last.at + INTERVAL_NS;
        if is_due {
            self.publish(now, stats);
        }
        is_due
    }

    fn publish(&mut self, now: u64, stats: &ShardStats) {
        // CPU time includes the kernel's work for the ring, which the time between waits would miss.
        let cpu_ns = thread_cpu_ns();
        let old = self.last;
        // The thread may have been preempted while it polled.
        self.polled_ns = self.polled_ns.min(cpu_ns - old.busy_ns);
        let new = Sample {
            at: now,
            busy_ns: cpu_ns - self.polled_ns,
            routed: stats.routed_requests.get(),
            hopped: stats.hopped_requests.get(),
        };
        let percent = |part: u64, whole: u64| (100 * part / whole.max(1)).min(100);
        stats
            .shard_busy_percent
            .set(percent(new.busy_ns - old.busy_ns, new.at - old.at));
        stats
            .shard_hop_percent
            .set(percent(new.hopped - old.hopped, new.routed - old.routed));
        self.last = new;
    }
}
