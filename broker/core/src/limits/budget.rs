//! Limits in bytes on the state that clients create. The shards of a broker share them.
//!
//! A request is admitted before it changes anything, and its owner (a group, a transactional id, a partition or a fetch
//! session) is charged afterwards. Stored and replicated state is charged without admission, so it always loads.
//!
//! The last quarter of a budget is a reserve for owners that already exist. Each gets only a part of it, so the client
//! that has used up the rest does not stop the others.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use crate::Now;
use crate::settings::memory::{MemoryLimits, StateKind};

const WARNING_INTERVAL_MS: u64 = 10_000;
/// One owner may take this fraction of the limit from the reserve.
const OWNER_FRACTION: usize = 32;
/// Responses may copy this much at a time, however little state there is.
const MIN_LENDABLE: usize = 4 << 20;
/// With two, one client that does not read its listing delays no other shard.
const LISTING_PERMITS: usize = 2;

/// Who asks for memory.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Owner {
    New,
    /// With the bytes that it will have in the reserve, if it is admitted there.
    Existing(usize),
}

#[derive(Debug)]
struct Shared {
    kind: StateKind,
    limit: usize,
    used: AtomicUsize,
    /// The size of loaded state if that exceeds the limit, or else 0. The reserve then begins there.
    loaded: AtomicUsize,
    /// The highest use since `loaded` was set. State up to this is not new when it loads again.
    peak: AtomicUsize,
    /// The part of `used` that returns soon, without anyone deleting anything.
    short_lived: AtomicUsize,
    /// The bytes of all [`Loan`]s, which are not part of `used`.
    lent: AtomicUsize,
    /// The number of [`ListingPermit`]s.
    listings: AtomicUsize,
    refusals: AtomicU64,
    warn_at: AtomicU64,
}

#[derive(Debug, Clone)]
pub struct Budget(Arc<Shared>);

impl Budget {
    pub(crate) fn new(kind: StateKind, limit: usize) -> Budget {
        Budget(Arc::new(Shared {
            kind,
            limit,
            used: AtomicUsize::new(0),
            loaded: AtomicUsize::new(0),
            peak: AtomicUsize::new(0),
            short_lived: AtomicUsize::new(0),
            lent: AtomicUsize::new(0),
            listings: AtomicUsize::new(0),
            refusals: AtomicU64::new(0),
            warn_at: AtomicU64::new(0),
        }))
    }

    pub(crate) fn limit(&self) -> usize {
        self.0.limit
    }

    /// Sets the use of a budget that has no [`Charge`]s, because its state is weighed as a whole.
    pub(crate) fn observe(&self, used: usize) {
        self.0.used.store(used, Relaxed);
    }

    pub(crate) fn count_refusal(&self) {
        self.0.refusals.fetch_add(1, Relaxed);
    }

    pub(crate) fn used(&self) -> usize {
        self.0.used.load(Relaxed)
    }

    /// Whether so many more bytes leave the reserve untouched.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.could_hold(self.used() + bytes)
    }

    /// The same for an empty budget.
    pub(crate) fn could_hold(&self, bytes: usize) -> bool {
        bytes <= self.0.limit / 4 * 3
    }

    /// Whether an owner may grow by `bytes`. A refusal is counted and logged.
    pub(crate) fn admits(&self, now: Now, owner: Owner, bytes: usize) -> bool {
        let total = self.used() + bytes;
        let is_admitted = bytes == 0 || self.allows(owner, total);
        if !is_admitted {
            self.report_refusal(now, bytes);
        } else if bytes > 0 && self.0.loaded.load(Relaxed) > 0 {
            self.0.peak.fetch_max(total, Relaxed);
        }
        is_admitted
    }

    /// Whether an existing owner could have so many short-lived bytes once all others have returned.
    pub(crate) fn could_admit_soon(&self, bytes: usize) -> bool {
        let lasting = self.used().saturating_sub(self.0.short_lived.load(Relaxed));
        self.allows(Owner::Existing(bytes), lasting + bytes)
    }

    /// Whether an owner may bring the use to `total`.
    fn allows(&self, owner: Owner, total: usize) -> bool {
        let limit = self.0.limit;
        let may_use_reserve = matches!(owner, Owner::Existing(own) if own <= limit / OWNER_FRACTION);
        self.could_hold(total)
            || (may_use_reserve && total <= limit.max(self.0.loaded.load(Relaxed) + limit / 8))
    }

    /// Admits a copy of state for a response. A copy of everything takes about half of its weight, so that always fits.
    pub(crate) fn lend(&self, bytes: usize) -> Option<Loan> {
        let lent = self.0.lent.fetch_add(bytes, Relaxed);
        let loan = Loan {
            budget: self.clone(),
            bytes,
        };
        (lent < MIN_LENDABLE.max(self.used() / 2)).then_some(loan)
    }

    /// Admits a copy of all this state that is too large for a shard's own budget.
    pub(crate) fn permit_listing(&self) -> Option<ListingPermit> {
        let others = self.0.listings.fetch_add(1, Relaxed);
        let permit = ListingPermit(self.clone());
        (others < LISTING_PERMITS).then_some(permit)
    }

    #[cold]
    fn report_refusal(&self, now: Now, requested: usize) {
        let Shared { kind, limit, .. } = *self.0;
        self.count_refusal();
        if self.0.warn_at.load(Relaxed) <= now.mono {
            self.0.warn_at.store(now.after_ms(WARNING_INTERVAL_MS), Relaxed);
            tracing::warn!(used = self.used(), requested, limit, "{}", kind.refusal());
        }
    }

    /// Called after stored state was charged. If it exceeds the limit, its clients get an eighth of the limit as their
    /// reserve. Loading the same state again does not renew that.
    pub(crate) fn on_loaded(&self) {
        let used = self.used();
        if used > self.0.limit {
            let known = self.0.peak.fetch_max(used, Relaxed);
            self.0.loaded.fetch_add(used.saturating_sub(known), Relaxed);
        }
    }

    fn release(&self, bytes: usize) {
        self.0.used.fetch_sub(bytes, Relaxed);
        if self.has_room(0) {
            self.0.loaded.store(0, Relaxed);
            self.0.peak.store(0, Relaxed);
        }
    }
}

/// Bytes that count against a budget until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: Budget,
    bytes: usize,
    is_short_lived: bool,
}

impl Charge {
    pub(crate) fn new(budget: &Budget) -> Charge {
        Charge {
            budget: budget.clone(),
            bytes: 0,
            is_short_lived: false,
        }
    }

    /// For bytes that are worth waiting for.
    pub(crate) fn short_lived(budget: &Budget) -> Charge {
        Charge {
            budget: budget.clone(),
            bytes: 0,
            is_short_lived: true,
        }
    }

    pub(crate) fn budget(&self) -> &Budget {
        &self.budget
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn set(&mut self, bytes: usize) {
        self.replace(self.bytes, bytes);
    }

    /// Records that one of the things that it covers has changed its size.
    pub(crate) fn replace(&mut self, before: usize, after: usize) {
        self.bytes = self.bytes + after - before;
        if after > before {
            if self.is_short_lived {
                self.budget.0.short_lived.fetch_add(after - before, Relaxed);
            }
            self.budget.0.used.fetch_add(after - before, Relaxed);
        } else if after < before {
            self.budget.release(before - after);
            if self.is_short_lived {
                self.budget.0.short_lived.fetch_sub(before - after, Relaxed);
            }
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// The memory of a response on its way to a connection, until this is dropped.
#[derive(Debug)]
pub struct Loan {
    budget: Budget,
    bytes: usize,
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.budget.0.lent.fetch_sub(self.bytes, Relaxed);
    }
}

/// Counts a large listing until this is dropped.
#[derive(Debug)]
pub(crate) struct ListingPermit(Budget);

impl Drop for ListingPermit {
    fn drop(&mut self) {
        self.0.0.listings.fetch_sub(1, Relaxed);
    }
}

/// The budgets of a broker.
#[derive(Debug, Clone)]
pub struct Budgets {
    pub(crate) transactions: Budget,
    pub(crate) groups: Budget,
    pub(crate) producers: Budget,
    pub(crate) aborted: Budget,
    pub(crate) fetch_sessions: Budget,
    pub(crate) topics: Budget,
    pub security: Budget,
}

impl Default for Budgets {
    fn default() -> Budgets {
        Budgets::new(MemoryLimits::default())
    }
}

impl Budgets {
    pub fn new(limits: MemoryLimits) -> Budgets {
        let budget = |kind| Budget::new(kind, limits.of(kind));
        Budgets {
            transactions: budget(StateKind::Transactions),
            groups: budget(StateKind::Groups),
            producers: budget(StateKind::Producers),
            aborted: budget(StateKind::Aborted),
            fetch_sessions: budget(StateKind::FetchSessions),
            topics: budget(StateKind::Topics),
            security: budget(StateKind::Security),
        }
    }

    fn all(&self) -> impl Iterator<Item = &Budget> {
        [
            &self.transactions,
            &self.groups,
            &self.producers,
            &self.aborted,
            &self.fetch_sessions,
            &self.topics,
            &self.security,
        ]
        .into_iter()
    }

    pub fn limits(&self) -> Vec<(StateKind, usize)> {
        self.all().map(|budget| (budget.0.kind, budget.0.limit)).collect()
    }

    pub(crate) fn refusals(&self) -> u64 {
        self.all().map(|budget| budget.0.refusals.load(Relaxed)).sum()
    }

    /// The use of the fullest budget.
    pub(crate) fn max_percent(&self) -> usize {
        let percents = self
            .all()
            .map(|budget| budget.used() * 100 / budget.0.limit.max(1));
        percents.fold(0, usize::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_for_existing_owners_even_after_too_much_was_loaded() {
        let budget = Budget::new(StateKind::Groups, 3_200);
        let owners = [Owner::New, Owner::Existing(101), Owner::Existing(100)];
        let admitted = || owners.map(|owner| budget.admits(Now::default(), owner, 100));
        let mut charge = Charge::new(&budget);
        charge.set(2_300);
        assert_eq!(admitted(), [true; 3]);
        charge.set(2_301);
        assert_eq!(admitted(), [false, false, true]);
        charge.set(9_000);
        assert_eq!(admitted(), [false; 3]);
        budget.on_loaded();
        assert_eq!(admitted(), [false, false, true]);
        charge.set(0);
        charge.set(3_101);
        assert_eq!(admitted(), [false; 3]);
        drop(charge);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn loading_the_same_state_again_grants_no_more_memory() {
        for (stored, ceiling) in [(3_000, 3_200), (9_000, 9_400)] {
            let budget = Budget::new(StateKind::Groups, 3_200);
            let mut charge = Charge::new(&budget);
            charge.set(stored);
            for _ in 0..3 {
                charge.replace(500, 0);
                charge.replace(0, 500);
                budget.on_loaded();
                while budget.admits(Now::default(), Owner::Existing(100), 100) {
                    charge.replace(0, 100);
                }
                assert_eq!(budget.used(), ceiling);
            }
        }
    }
}
