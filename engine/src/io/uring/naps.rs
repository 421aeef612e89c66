//! Keeps a shard that is busy with backlog readers from delaying its own synced writes.
//!
//! The kernel completes such a write on a worker of the CPU that took the interrupt. If the shard never sleeps there, that worker
//! waits for the scheduler's next tick, which is milliseconds away. So long sends pause during the write, for a bounded share of the time.

/// Naps take at most one part in so many of the time.
const PARTS: u64 = 3;
/// A shorter nap is not worth the switch. A longer one means a slow drive, for which a pause now and then is enough.
const MIN_NS: u64 = 100_000;
const MAX_NS: u64 = 500_000;
/// Less than this, or than so many times the write, may be the write's own records on their way to a follower or a consumer.
const BACKLOG_BYTES: usize = 128 << 10;
const BACKLOG_FACTOR: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Naps {
    credit_ns: u64,
    counted_at: u64,
    is_napping: bool,
}

impl Naps {
    /// How long this turn may sleep instead of sending `queued` bytes, beside a synced write of `written` bytes.
    #[inline]
    pub(super) fn plan(
        &mut self,
        written: Option<usize>,
        queued: usize,
        now: impl FnOnce() -> u64,
    ) -> Option<u64> {
        let is_wanted = written.is_some_and(|it| queued >= BACKLOG_BYTES.max(BACKLOG_FACTOR * it));
        if !is_wanted && !self.is_napping {
            return None;
        }
        let now = now();
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.counted_at, now));
        let least = if self.is_napping {
            self.credit_ns = self.credit_ns.saturating_sub(elapsed);
            1
        } else {
            self.credit_ns = MAX_NS.min(self.credit_ns + elapsed / (PARTS - 1));
            MIN_NS
        };
        self.is_napping = is_wanted && self.credit_ns >= least;
        self.is_napping.then_some(self.credit_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn only_a_backlog_waits_and_only_beside_a_write() {
        let plan = |written, queued| Naps::default().plan(written, queued, || SECOND);
        assert_eq!(plan(Some(4096), 1 << 20), Some(MAX_NS));
        assert_eq!(plan(None, 1 << 20), None);
        assert_eq!(plan(Some(4096), 64 << 10), None);
        assert_eq!(plan(Some(1 << 20), 1 << 20), None);
    }

    #[test]
    fn a_write_that_never_ends_leaves_readers_two_thirds_of_the_time() {
        let (mut naps, mut now, mut sending) = (Naps::default(), 0, 0);
        while now < SECOND {
            let nap = naps.plan(Some(4096), 1 << 20, || now);
            sending += if nap.is_none() { 50_000 } else { 0 };
            now += nap.unwrap_or(50_000);
        }
        assert_eq!(sending * 100 / SECOND, 66);
    }
}
