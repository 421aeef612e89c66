//! Spreads decompression over the turns of a shard's event loop.
//!
//! Scans run in two queues, each with its own budget per turn. A scan starts in the fast queue and moves to the slow one
//! when it has expanded far beyond its compressed size, so a highly compressible batch delays ordinary ones only in
//! proportion to the bytes that its client sent. Only the head of a queue holds a decoder, which bounds memory.

use std::collections::VecDeque;
use std::task::Poll;

/// Bytes that each queue may decompress per turn.
const TURN_BYTES: usize = 512 << 10;
/// A scan stays in the fast queue for this multiple of its compressed size, and at least for [`FAST_BYTES`].
const FAST_RATIO: usize = 16;
const FAST_BYTES: usize = 2 << 20;

/// Work that may still be done, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WorkBytes(pub(crate) usize);

impl WorkBytes {
    pub(crate) fn is_spent(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn spend(&mut self, bytes: usize) {
        self.0 = self.0.saturating_sub(bytes);
    }
}

/// Work on compressed bytes that can be paused.
pub(crate) trait Scan {
    type Output;

    fn compressed_bytes(&self) -> usize;

    /// Pending only when `budget` is spent.
    fn advance(&mut self, budget: &mut WorkBytes) -> Poll<Self::Output>;

    /// Frees the decoder; the current batch is read again from its start.
    fn rewind(&mut self);
}

/// The budgets of one turn.
#[derive(Debug)]
pub(crate) struct Turn {
    fast: WorkBytes,
    slow: WorkBytes,
}

impl Turn {
    pub(crate) fn new() -> Turn {
        Turn {
            fast: WorkBytes(TURN_BYTES),
            slow: WorkBytes(TURN_BYTES),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Scheduler<S> {
    fast: VecDeque<S>,
    slow: VecDeque<S>,
    /// What the head of `fast` has spent.
    spent: usize,
    bytes: usize,
}

impl<S> Default for Scheduler<S> {
    fn default() -> Self {
        Scheduler {
            fast: VecDeque::new(),
            slow: VecDeque::new(),
            spent: 0,
            bytes: 0,
        }
    }
}

impl<S: Scan> Scheduler<S> {
    pub(crate) fn push(&mut self, scan: S) {
        self.bytes += scan.compressed_bytes();
        self.fast.push_back(scan);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.fast.is_empty() && self.slow.is_empty()
    }

    /// Compressed bytes of all scans.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The next scan that finishes within `turn`.
    pub(crate) fn run(&mut self, turn: &mut Turn) -> Option<(S, S::Output)> {
        let (scan, output) = self
            .run_fast(&mut turn.fast)
            .or_else(|| run_head(&mut self.slow, &mut turn.slow))?;
        self.bytes -= scan.compressed_bytes();
        Some((scan, output))
    }

    fn run_fast(&mut self, budget: &mut WorkBytes) -> Option<(S, S::Output)> {
        let allowance = FAST_BYTES.max(self.fast.front()?.compressed_bytes() * FAST_RATIO);
        self.spent += budget.0;
        let finished = run_head(&mut self.fast, budget);
        if finished.is_some() {
            self.spent = 0;
        } else if self.spent >= allowance {
            self.spent = 0;
            let mut scan = self.fast.pop_front()?;
            if !self.slow.is_empty() {
                scan.rewind();
            }
            self.slow.push_back(scan);
        }
        finished
    }
}

fn run_head<S: Scan>(queue: &mut VecDeque<S>, budget: &mut WorkBytes) -> Option<(S, S::Output)> {
    match queue.front_mut().filter(|_| !budget.is_spent())?.advance(budget) {
        Poll::Ready(output) => Some((queue.pop_front()?, output)),
        Poll::Pending => None,
    }
}
