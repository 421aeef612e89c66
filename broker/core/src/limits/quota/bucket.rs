//! A rate limit that threads share without a lock. It takes the time as an argument, and charges after the fact.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// How much unused quota a client saves up.
const BURST_NS: u64 = 500_000_000;
/// The most that a connection waits for what others have used. Kafka forgets usage after as long.
const MAX_DEBT_NS: u64 = 11_000_000_000;

#[derive(Debug)]
pub(crate) struct Bucket {
    per_second: f64,
    /// The monotonic time by which the quota has paid for everything charged.
    paid_at: AtomicU64,
}

impl Bucket {
    pub(super) fn new(per_second: f64) -> Bucket {
        Bucket {
            per_second,
            paid_at: AtomicU64::new(0),
        }
    }

    /// Returns the time until which the client has to wait; it may be past. Its own `amount` counts in full.
    pub(crate) fn charge(&self, now: u64, amount: u64) -> u64 {
        let cost = (amount as f64 * 1e9 / self.per_second) as u64;
        let after = |paid_at: u64| paid_at.max(now.saturating_sub(BURST_NS)).saturating_add(cost);
        let (Ok(before) | Err(before)) = self.paid_at.try_update(Relaxed, Relaxed, |paid_at| {
            Some(after(paid_at).min(now + MAX_DEBT_NS))
        });
        after(before)
    }

    /// Nanoseconds until everything is paid.
    pub(crate) fn debt(&self, now: u64) -> u64 {
        self.paid_at.load(Relaxed).saturating_sub(now)
    }

    /// The most that one response should carry, so that waits stay short.
    pub(crate) fn portion(&self) -> u32 {
        ((self.per_second / 4.0) as u32).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_debt_ends_with_the_window_but_its_cause_waits_in_full() {
        const SECOND: u64 = 1_000_000_000;
        let (bucket, now) = (Bucket::new(100.0), 100 * SECOND);
        assert!(bucket.charge(now, 50_000) > now + 499 * SECOND);
        assert_eq!(
            [now, now + MAX_DEBT_NS].map(|at| bucket.debt(at)),
            [MAX_DEBT_NS, 0]
        );
    }

    #[test]
    fn any_number_of_connections_share_the_rate_evenly() {
        const SECOND: u64 = 1_000_000_000;
        for connections in [1, 8] {
            let (bucket, mut clients) = (Bucket::new(1e6), vec![(100 * SECOND, 0); connections]);
            while let Some((ready, sent)) = clients.iter_mut().min().filter(|it| it.0 < 120 * SECOND) {
                (*ready, *sent) = (bucket.charge(*ready, 10_000).max(*ready + 1), *sent + 10_000);
            }
            assert!(
                clients
                    .iter()
                    .all(|(_, sent)| (20_000_000..20_700_000).contains(&(sent * connections))),
                "{clients:?}"
            );
        }
    }
}
