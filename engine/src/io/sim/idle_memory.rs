//! [`IdleMemory`] whose writes complete late, and whose pages are reclaimed at random.

use std::collections::VecDeque;
use std::ops::Range;

use super::Rng;
use crate::io::buf::BufSlice;
use crate::io::idle_memory::witness::Witness;
use crate::io::idle_memory::{IdleMemory, Write};

/// Small, so that the records of a short run fill many.
const PAGE: usize = 128;

#[derive(Debug)]
pub struct SimIdleMemory {
    bytes: Vec<u8>,
    witnesses: Vec<Witness>,
    writes: VecDeque<Write>,
    completed: u64,
    /// By page. They end at random.
    loans: Vec<Range<usize>>,
    rng: Rng,
    /// One in so many loans finds a page reclaimed; 0 for none.
    reclaims_one_in: u64,
}

fn pages_of(bytes: &Range<usize>) -> Range<usize> {
    bytes.start / PAGE..bytes.end.div_ceil(PAGE)
}

fn overlap(a: &Range<usize>, b: &Range<usize>) -> bool {
    a.start < b.end && b.start < a.end
}

impl SimIdleMemory {
    #[must_use]
    pub fn new(capacity: usize, seed: u64, reclaims_one_in: u64) -> SimIdleMemory {
        SimIdleMemory {
            bytes: vec![0; capacity / PAGE * PAGE],
            witnesses: vec![Witness::default(); capacity / PAGE],
            writes: VecDeque::new(),
            completed: 0,
            loans: Vec::new(),
            rng: Rng::new(seed),
            reclaims_one_in,
        }
    }

    fn page(&self, page: usize) -> &[u8] {
        &self.bytes[page * PAGE..][..PAGE]
    }
}

impl IdleMemory for SimIdleMemory {
    fn capacity(&self) -> usize {
        self.bytes.len()
    }

    fn page_bytes(&self) -> usize {
        PAGE
    }

    fn write(&mut self, write: Write) {
        assert!(write.at.is_multiple_of(PAGE) && !self.is_lent(write.range()));
        self.writes.push_back(write);
    }

    fn completed_bytes(&mut self) -> u64 {
        while (self.reclaims_one_in == 0 || self.rng.odds(7, 8))
            && let Some(write) = self.writes.pop_front()
        {
            let mut at = write.at;
            for slice in &write.slices {
                self.bytes[at..at + slice.len()].copy_from_slice(slice);
                (at, self.completed) = (at + slice.len(), self.completed + slice.len() as u64);
            }
            for page in pages_of(&write.range()) {
                self.witnesses[page] = Witness::of(self.page(page));
            }
        }
        self.completed
    }

    fn lend(&mut self, range: Range<usize>) -> Option<BufSlice> {
        let pages = pages_of(&range);
        let is_written = |write: &Write| overlap(&pages_of(&write.range()), &pages);
        assert!(!self.writes.iter().any(is_written), "a read meets a write");
        if self.reclaims_one_in > 0 && self.rng.odds(1, self.reclaims_one_in) {
            let page = pages.start + self.rng.index(pages.len());
            self.bytes[page * PAGE..][..PAGE].fill(0);
        }
        let is_intact = (pages.clone()).all(|page| self.witnesses[page].confirms(self.page(page)));
        self.loans.extend(is_intact.then_some(pages));
        is_intact.then(|| BufSlice::copy_of(&self.bytes[range]))
    }

    fn is_lent(&mut self, range: Range<usize>) -> bool {
        self.loans.iter().any(|it| overlap(it, &pages_of(&range)))
    }

    fn end_loans(&mut self) {
        let is_slow = self.reclaims_one_in > 0;
        self.loans.retain(|_| is_slow && self.rng.odds(7, 8));
    }
}
