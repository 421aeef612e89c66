//! The parked fetches of each partition. Parking and leaving take constant time, however many fetches wait.

use std::collections::VecDeque;

use crate::shard::partitions::Slot;

/// A partition keeps the memory for this many waiters when the last one leaves.
const SPARE: usize = 16;

/// A fetch's key, and the position of one of its parts.
pub(super) type Waiter = (u64, u32);

#[derive(Debug, Default)]
struct List {
    /// Waiters that have left stay until they outnumber the others.
    entries: Vec<Waiter>,
    live: usize,
    /// The partition is in the queue of woken ones.
    is_woken: bool,
}

#[derive(Debug, Default)]
pub(super) struct Waiters {
    /// By slot index. A replica may inherit waiters from a deleted one, which only wakes them needlessly.
    lists: Vec<List>,
    /// A partition is here once, however many batches arrive before its waiters are served.
    woken: VecDeque<Slot>,
    /// The remaining waiters of the partition that is being served.
    due: VecDeque<Waiter>,
}

impl Waiters {
    pub(super) fn add(&mut self, slot: Slot, waiter: Waiter) {
        if self.lists.len() <= slot.index() {
            self.lists.resize_with(slot.index() + 1, List::default);
        }
        let list = &mut self.lists[slot.index()];
        list.entries.push(waiter);
        list.live += 1;
    }

    /// Notes that a waiter has left. `is_parked` tells by key which fetches remain.
    pub(super) fn leave(&mut self, slot: Slot, is_parked: impl Fn(u64) -> bool) {
        let List { entries, live, .. } = &mut self.lists[slot.index()];
        *live -= 1;
        if entries.len() > 2 * *live {
            entries.retain(|(key, _)| is_parked(*key));
            entries.shrink_to(SPARE.max(16 * *live));
        }
    }

    #[inline]
    pub(super) fn wake(&mut self, slot: Slot) {
        if let Some(list) = self.lists.get_mut(slot.index())
            && list.live > 0
            && !std::mem::replace(&mut list.is_woken, true)
        {
            self.woken.push_back(slot);
        }
    }

    pub(super) fn has_woken(&self) -> bool {
        self.woken.len() + self.due.len() > 0
    }

    /// A partition's waiters come in the order of parking, with some that have left.
    #[inline]
    pub(super) fn next_woken(&mut self) -> Option<Waiter> {
        while self.due.is_empty() {
            let list = &mut self.lists[self.woken.pop_front()?.index()];
            list.is_woken = false;
            match list.entries.as_slice() {
                [only] => return Some(*only),
                entries => self.due.extend(entries),
            }
        }
        self.due.pop_front()
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.lists.iter().map(|list| list.entries.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn woken(waiters: &mut Waiters) -> Vec<Waiter> {
        std::iter::from_fn(|| waiters.next_woken()).collect()
    }

    #[test]
    fn many_batches_wake_a_waiter_once_and_a_later_one_wakes_it_again() {
        let (mut waiters, slot) = (Waiters::default(), Slot::at(3));
        (0..2).for_each(|part| waiters.add(slot, (0, part)));
        (0..100).for_each(|_| waiters.wake(slot));
        assert_eq!(waiters.next_woken(), Some((0, 0)));
        assert!(waiters.has_woken());
        waiters.wake(slot);
        assert_eq!(woken(&mut waiters), [(0, 1), (0, 0), (0, 1)]);
        assert!(!waiters.has_woken());
    }

    #[test]
    fn a_waiter_stays_while_others_come_and_go() {
        let (mut waiters, slot) = (Waiters::default(), Slot::at(3));
        waiters.add(slot, (0, 7));
        for key in 1..100 {
            waiters.add(slot, (key, 0));
            waiters.leave(slot, |key| key == 0);
            waiters.wake(slot);
            assert_eq!(woken(&mut waiters)[0], (0, 7));
            assert!(waiters.count() <= 2);
        }
        waiters.leave(slot, |_| false);
        assert_eq!(waiters.count(), 0);
    }
}
