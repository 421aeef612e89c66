//! Evens out bytes by exchanging a large replica for a small one, which keeps the counts.
//!
//! No exchange makes a topic or its leaders less even. Otherwise the next plan would undo it.

use std::collections::BTreeMap;

use super::board::{Board, Copying};

/// A smaller difference between two brokers is not worth a copy.
const MIN_GAP_BYTES: u64 = 64 << 20;
/// These bound the time that a plan takes.
const ROUNDS_PER_BROKER: usize = 4;
const MAX_PARTNERS: usize = 128;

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
        let mut small = Partners::new(board, self, costs.1);
        if small.by_topic.is_empty() {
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
            let helps = |other: u64| other + bytes / 4 < bytes && bytes - other <= gap / 4 * 3;
            if let Some(other) = small.take(board, self, at, helps) {
                board.shift(at, self.heavy, self.light);
                board.shift(other, self.light, self.heavy);
            }
        }
        self.gap(board) < before
    }
}

/// The replicas that the light broker can give in return, the smallest last.
struct Partners {
    by_topic: BTreeMap<usize, Vec<usize>>,
    /// For a replica of another topic.
    spare: Vec<usize>,
}

impl Partners {
    fn new(board: &Board<'_>, pair: &Pair, cost: i8) -> Partners {
        let sized = by_size(board, pair.light, pair.heavy, cost).into_iter().rev();
        let (spare, mut by_topic) = (
            Vec::from_iter(sized.map(|(_, at)| at)),
            BTreeMap::<_, Vec<_>>::new(),
        );
        spare
            .iter()
            .for_each(|at| by_topic.entry(board.topic_of(*at)).or_default().push(*at));
        Partners { by_topic, spare }
    }

    /// The smallest partner for the heavy broker's replica `at`, if its size `helps`.
    fn take(
        &mut self,
        board: &Board<'_>,
        pair: &Pair,
        at: usize,
        helps: impl Fn(u64) -> bool,
    ) -> Option<usize> {
        let (heavy, light) = (pair.heavy, pair.light);
        let is_left = |other: usize| board.may_shift(other, light, heavy);
        while self
            .spare
            .pop_if(|it| !is_left(*it) || !is_spare(board, *it, light, heavy))
            .is_some()
        {}
        let spare = self.spare.last().filter(|_| is_spare(board, at, heavy, light));
        let alike = self.by_topic.get_mut(&board.topic_of(at)).and_then(|alike| {
            while alike.pop_if(|it| !is_left(*it)).is_some() {}
            let mut smallest = alike.iter().rev().take(MAX_PARTNERS);
            smallest.find(|it| is_left(**it) && is_equivalent(board, pair, at, **it))
        });
        let best = spare
            .into_iter()
            .chain(alike)
            .min_by_key(|it| board.partition(**it).bytes)?;
        helps(board.partition(*best).bytes).then_some(*best)
    }
}

/// Whether a replica's topic is as even after its shift.
fn is_spare(board: &Board<'_>, at: usize, from: usize, to: usize) -> bool {
    let has_shards = board.shard_count(from).max(board.shard_count(to)) > 1;
    let keeps_shards = board.replicas(at).len() > 1 || !has_shards || board.alike(at, from) == 1;
    board.alike(at, from) > board.alike(at, to) && keeps_shards
}

/// Whether an exchange within a topic leaves its leaders per shard as they are.
fn is_equivalent(board: &Board<'_>, pair: &Pair, a: usize, b: usize) -> bool {
    let shard = |at: usize, broker| board.partition(at).id.shard(board.shard_count(broker));
    match [a, b].map(|at| board.replicas(at).len() == 1) {
        [true, true] => [pair.heavy, pair.light]
            .iter()
            .all(|it| shard(a, *it) == shard(b, *it)),
        [a, b] => a == b,
    }
}

/// The partitions that can shift at no more than `cost`, the smallest first.
fn by_size(board: &Board<'_>, from: usize, to: usize, cost: i8) -> Vec<(u64, usize)> {
    let held = board.broker(from).history.iter().copied();
    let keeps_leader = |at: usize| board.replicas(at).len() == 1 || board.replicas(at)[0] != from;
    let able = held.filter(|at| {
        board.may_shift(*at, from, to) && board.cost(*at, from, to) <= cost && keeps_leader(*at)
    });
    let mut sized: Vec<_> = able.map(|at| (board.partition(at).bytes, at)).collect();
    sized.sort_unstable();
    sized.dedup();
    sized
}
