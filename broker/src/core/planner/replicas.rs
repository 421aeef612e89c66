//! Decides how many replicas each broker and rack gets.

use std::cmp::Reverse;

use super::Availability;
use super::board::{Board, Copying};

/// Gives each partition its factor, on brokers that stay.
pub(super) fn evacuate(board: &mut Board<'_>) {
    for at in board.movable() {
        let factor = board.partition(at).factor;
        while board.replicas(at).len() > factor
            && let Some(broker) = most_dispensable(board, at)
        {
            board.remove(at, broker);
        }
        for from in board.replicas(at).clone() {
            if board.is_leaving(from)
                && let Some(to) = best_target(board, at)
            {
                board.shift(at, from, to);
            }
        }
        while board.replicas(at).len() < factor
            && let Some(to) = best_target(board, at)
        {
            board.add(at, to);
        }
    }
}

/// Moves replicas out of racks that have two more of a partition than another rack.
pub(super) fn separate_racks(board: &mut Board<'_>) {
    for at in board.movable() {
        while let Some(from) = most_dispensable(board, at)
            && let crowd @ 1.. = board.in_rack(at, from, Some(from))
            && let Some(to) = best_target(board, at)
            && board.in_rack(at, to, Some(from)) < crowd
        {
            board.shift(at, from, to);
        }
    }
}

fn most_dispensable(board: &Board<'_>, at: usize) -> Option<usize> {
    let rank = |&it: &usize| {
        (
            board.is_leaving(it),
            board.in_rack(at, it, None),
            board.broker(it).replicas,
        )
    };
    board.replicas(at).iter().copied().max_by_key(rank)
}

fn best_target(board: &Board<'_>, at: usize) -> Option<usize> {
    let free = board.open().filter(|broker| !board.replicas(at).contains(broker));
    free.min_by_key(|&it| {
        (
            board.in_rack(at, it, None),
            board.broker(it).replicas,
            board.broker(it).bytes,
        )
    })
}

/// Moves replicas from the fullest brokers to the emptiest, until they are within one or racks forbid it.
pub(super) fn even_out(board: &mut Board<'_>, copying: Copying) {
    // A shift can make one possible that a search has passed over.
    while Search::new(board, copying).run(board) {}
}

struct Search {
    copying: Copying,
    /// The fullest first.
    brokers: Vec<usize>,
    /// Per pair of brokers, how much of the giver's history was looked at.
    cursors: Vec<usize>,
    /// Brokers for which nothing was found.
    is_stuck: Vec<bool>,
}

impl Search {
    fn new(board: &Board<'_>, copying: Copying) -> Search {
        let count = board.broker_count();
        Search {
            copying,
            brokers: (0..count).collect(),
            cursors: vec![0; count * count],
            is_stuck: (0..count)
                .map(|it| board.broker(it).availability != Availability::Open)
                .collect(),
        }
    }

    /// Returns whether anything moved.
    fn run(mut self, board: &mut Board<'_>) -> bool {
        let mut has_moved = false;
        loop {
            self.brokers
                .sort_by_key(|broker| Reverse(board.broker(*broker).replicas));
            let Some(&to) = self.brokers.iter().rfind(|broker| !self.is_stuck[**broker]) else {
                return has_moved;
            };
            match self.find(board, to) {
                Some((at, from)) => {
                    board.shift(at, from, to);
                    has_moved = true;
                }
                None => self.is_stuck[to] = true,
            }
        }
    }

    /// A partition for `to`, and the broker that gives it up.
    fn find(&mut self, board: &Board<'_>, to: usize) -> Option<(usize, usize)> {
        let is_fuller = |from: &&usize| board.broker(**from).replicas > board.broker(to).replicas + 1;
        self.brokers.iter().take_while(is_fuller).find_map(|&from| {
            let cursor = &mut self.cursors[from * board.broker_count() + to];
            let mut rest = board.broker(from).history[*cursor..]
                .iter()
                .inspect(|_| *cursor += 1);
            let is_affordable = |at| self.copying == Copying::Allowed || board.cost(at, from, to) <= 0;
            let at = rest.find(|at| is_affordable(**at) && board.may_shift(**at, from, to))?;
            Some((*at, from))
        })
    }
}
