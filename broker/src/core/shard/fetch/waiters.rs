//! The parked fetches of each partition. Parking and leaving take constant time, however many fetches wait.

use crate::core::shard::partitions::Slot;

/// A partition keeps the memory for this many waiters when the last one leaves.
const SPARE: usize = 16;

/// A fetch's key, and the position of one of its parts.
pub(super) type Waiter = (u64, u32);

#[derive(Debug, Default)]
struct List {
    /// Waiters that have left stay until they outnumber the others.
    entries: Vec<Waiter>,
    live: usize,
}

/// By slot index. A replica may inherit waiters from a deleted one, which only wakes them needlessly.
#[derive(Debug, Default)]
pub(super) struct Waiters(Vec<List>);

impl Waiters {
    pub(super) fn add(&mut self, slot: Slot, waiter: Waiter) {
        if self.0.len() <= slot.index() {
            self.0.resize_with(slot.index() + 1, List::default);
        }
        let list = &mut self.0[slot.index()];
        list.entries.push(waiter);
        list.live += 1;
    }

    /// Notes that a waiter has left. `is_parked` tells by key which fetches remain.
    pub(super) fn leave(&mut self, slot: Slot, is_parked: impl Fn(u64) -> bool) {
        let List { entries, live } = &mut self.0[slot.index()];
        *live -= 1;
        if entries.len() > 2 * *live {
            entries.retain(|(key, _)| is_parked(*key));
            entries.shrink_to(SPARE.max(16 * *live));
        }
    }

    /// In the order of parking, with some that have left.
    #[inline]
    pub(super) fn of(&self, slot: Slot) -> &[Waiter] {
        self.0
            .get(slot.index())
            .map_or(&[][..], |list| list.entries.as_slice())
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.0.iter().map(|list| list.entries.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiter_stays_while_others_come_and_go() {
        let (mut waiters, slot) = (Waiters::default(), Slot::at(3));
        waiters.add(slot, (0, 7));
        for key in 1..100 {
            waiters.add(slot, (key, 0));
            waiters.leave(slot, |key| key == 0);
            assert_eq!(waiters.of(slot)[0], (0, 7));
            assert!(waiters.count() <= 2);
        }
        waiters.leave(slot, |_| false);
        assert_eq!(waiters.count(), 0);
    }
}
