//! [`IdleMemory`] whose writes complete late, and whose pages are reclaimed at random.

use std::collections::VecDeque;

use super::Rng;
use crate::io::idle_memory::{IdleMemory, Write};
use crate::limits::BLOCK;

#[derive(Debug)]
pub struct SimIdleMemory {
    bytes: Vec<u8>,
    writes: VecDeque<Write>,
    completed: u64,
    rng: Rng,
    /// One in so many reads finds a page reclaimed; 0 for none.
    reclaims_one_in: u64,
}

impl SimIdleMemory {
    #[must_use]
    pub fn new(capacity: usize, seed: u64, reclaims_one_in: u64) -> SimIdleMemory {
        SimIdleMemory {
            bytes: vec![0; capacity],
            writes: VecDeque::new(),
            completed: 0,
            rng: Rng::new(seed),
            reclaims_one_in,
        }
    }
}

impl IdleMemory for SimIdleMemory {
    fn capacity(&self) -> usize {
        self.bytes.len()
    }

    fn write(&mut self, write: Write) {
        self.writes.push_back(write);
    }

    fn completed_bytes(&mut self) -> u64 {
        while (self.reclaims_one_in == 0 || self.rng.odds(7, 8))
            && let Some(Write { mut at, slices, .. }) = self.writes.pop_front()
        {
            for slice in slices {
                self.bytes[at..at + slice.len()].copy_from_slice(&slice);
                (at, self.completed) = (at + slice.len(), self.completed + slice.len() as u64);
            }
        }
        self.completed
    }

    fn read(&mut self, at: usize, out: &mut [u8]) {
        let end = at + out.len();
        let overlaps = |write: &Write| write.at < end && at < write.range().end;
        assert!(!self.writes.iter().any(overlaps), "a read meets a write");
        if self.reclaims_one_in > 0 && self.rng.odds(1, self.reclaims_one_in) {
            let page = (at + self.rng.index(out.len())) / BLOCK;
            self.bytes
                .chunks_mut(BLOCK)
                .skip(page)
                .take(1)
                .for_each(|it| it.fill(0));
        }
        out.copy_from_slice(&self.bytes[at..end]);
    }
}
