//! Evens out bytes by exchanging a large replica for a small one, which keeps the counts.

use super::board::{Board, Copying};

/// A smaller difference between two brokers is not worth a copy.
const MIN_GAP_BYTES: u64 = 64 << 20;
/// Bounds the time that a plan takes.
const ROUNDS_PER_BROKER: usize = 4;

pub(super) fn even_out(board: &mut Board<'_>, copying: Copying) {
    let mut brokers: Vec<usize> = board.open().collect();
    let total: u64 = brokers.iter().map(|broker| board.broker(*broker).bytes).sum();
    let mean = total / brokers.len().max(1) as u64;
    let (tolerance, costs): (u64, &[(i8, i8)]) = match copying {
        Copying::NoMore => (mean / 20, &[(0, 0), (1, -1), (-1, 1)]),
        Copying::Allowed => ((mean / 5).max(MIN_GAP_BYTES), &[(1, 1)]),
    };
    for _ in 0..ROUNDS_PER_BROKER * brokers.len() {
        brokers.sort_by_key(|broker| board.broker(*broker).bytes);
        let Some((&heavy, others)) = brokers.split_last() else {
            return;
        };
        let has_improved = others.iter().any(|&light| {
            let pair = Pair {
                heavy,
                light,
                mean,
                tolerance,
            };
            pair.gap(board) > tolerance && costs.iter().any(|costs| pair.exchange(board, *costs))
        });
        if !has_improved {
            brokers.pop();
        }
    }
}

struct Pair {
    heavy: usize,
    light: usize,
    /// The bytes of an average broker.
    mean: u64,
    tolerance: u64,
}

impl Pair {
    fn gap(&self, board: &Board<'_>) -> u64 {
        board
            .broker(self.heavy)
            .bytes
            .saturating_sub(board.broker(self.light).bytes)
    }

    fn straddles_mean(&self, board: &Board<'_>) -> bool {
        board.broker(self.light).bytes < self.mean && self.mean < board.broker(self.heavy).bytes
    }

    /// Exchanges replicas whose shifts cost at most `costs`. Returns whether it did.
    fn exchange(&self, board: &mut Board<'_>, costs: (i8, i8)) -> bool {
        let (before, straddled_mean) = (self.gap(board), self.straddles_mean(board));
        let mut small = by_size(board, self.light, self.heavy, costs.1)
            .into_iter()
            .peekable();
        if small.peek().is_none() {
            return false;
        }
        for (bytes, at) in by_size(board, self.heavy, self.light, costs.0).into_iter().rev() {
            let gap = self.gap(board);
            // Stopping well within the tolerance keeps growing logs from starting the next plan at once.
            if gap <= self.tolerance / 2 {
                break;
            }
            // What a broker takes beyond the mean, it would have to pass on.
            if straddled_mean && !self.straddles_mean(board) {
                break;
            }
            // Replicas of nearly one size gain less than their copies cost, and too great a difference overshoots.
            let helps =
                |&(other, _): &(u64, usize)| other + bytes / 4 < bytes && bytes - other <= gap / 4 * 3;
            if let Some((_, other)) = small.next_if(helps) {
                board.shift(at, self.heavy, self.light);
                board.shift(other, self.light, self.heavy);
            }
        }
        self.gap(board) < before
    }
}

/// The partitions that can shift at no more than `cost`, the smallest first.
fn by_size(board: &Board<'_>, from: usize, to: usize, cost: i8) -> Vec<(u64, usize)> {
    let held = board.broker(from).history.iter().copied();
    let able = held.filter(|at| board.may_shift(*at, from, to) && board.cost(*at, from, to) <= cost);
    let mut sized: Vec<_> = able.map(|at| (board.partition(at).bytes, at)).collect();
    sized.sort_unstable();
    sized.dedup();
    sized
}
