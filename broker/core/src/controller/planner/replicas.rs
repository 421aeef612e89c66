//! Decides how many replicas each broker and rack gets.

use std::cmp::Reverse;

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
            if board.is_leaving(at, from)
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
            board.is_leaving(at, it),
            board.in_rack(at, it, None),
            board.alike(at, it),
            board.broker(it).replicas,
        )
    };
    board.replicas(at).iter().copied().max_by_key(rank)
}

fn best_target(board: &Board<'_>, at: usize) -> Option<usize> {
    let free = board.open().filter(|broker| !board.replicas(at).contains(broker));
    let free = free.filter(|broker| {
        !board
            .broker(*broker)
            .availability
            .excludes(board.partition(at).id)
    });
    free.min_by_key(|&it| {
        (
            board.in_rack(at, it, None),
            board
                .broker(it)
                .availability
                .is_last_resort(board.partition(at).factor),
            board.alike(at, it),
            board.broker(it).replicas,
            board.broker(it).bytes,
        )
    })
}

/// Moves each topic's replicas from the brokers with the most to those with the fewest, until they are within one or racks
/// forbid it.
pub(super) fn even_out_topics(board: &mut Board<'_>, copying: Copying) {
    for topic in 0..board.topic_count() {
        // A shift can make one possible that a search has passed over.
        while is_uneven(board, topic) && Search::new(board, copying, Some(topic)).run(board) {}
    }
}

/// The same for the replicas of all topics together, as far as each topic stays even.
pub(super) fn even_out(board: &mut Board<'_>, copying: Copying) {
    while Search::new(board, copying, None).run(board) {}
}

fn is_uneven(board: &Board<'_>, topic: usize) -> bool {
    let count = |broker| board.broker(broker).by_topic[topic];
    let most = (0..board.broker_count()).map(count).max();
    board
        .open()
        .map(|broker| count(broker) + 1)
        .any(|limit| most > Some(limit))
}

struct Search {
    copying: Copying,
    /// `None` stands for all.
    topic: Option<usize>,
    /// The fullest first.
    brokers: Vec<usize>,
    /// Per broker, the partitions that it has had. They only grow, so that a search can resume.
    held: Vec<Vec<usize>>,
    /// Per pair of brokers, how many of the giver's partitions were looked at.
    cursors: Vec<usize>,
    /// Brokers for which nothing was found.
    is_stuck: Vec<bool>,
}

impl Search {
    fn new(board: &Board<'_>, copying: Copying, topic: Option<usize>) -> Search {
        let count = board.broker_count();
        let mut held = vec![Vec::new(); count];
        for at in topic.map_or_else(|| board.movable(), |topic| board.topic(topic).to_vec()) {
            board
                .replicas(at)
                .iter()
                .for_each(|broker| held[*broker].push(at));
        }
        Search {
            copying,
            topic,
            brokers: (0..count).collect(),
            held,
            cursors: vec![0; count * count],
            is_stuck: (0..count)
                .map(|it| !board.broker(it).availability.takes_replicas())
                .collect(),
        }
    }

    /// Returns whether anything moved.
    fn run(mut self, board: &mut Board<'_>) -> bool {
        let mut has_moved = false;
        loop {
            self.brokers
                .sort_by_key(|it| Reverse((load(board, self.topic, *it), board.broker(*it).replicas)));
            let Some(&to) = self.brokers.iter().rfind(|broker| !self.is_stuck[**broker]) else {
                return has_moved;
            };
            match self.find(board, to) {
                Some((at, from)) => {
                    board.shift(at, from, to);
                    self.held[to].push(at);
                    has_moved = true;
                }
                None => self.is_stuck[to] = true,
            }
        }
    }

    /// A partition for `to`, and the broker that gives it up.
    fn find(&mut self, board: &Board<'_>, to: usize) -> Option<(usize, usize)> {
        let (topic, copying) = (self.topic, self.copying);
        let is_fuller = |from: &&usize| load(board, topic, **from) > load(board, topic, to) + 1;
        self.brokers.iter().take_while(is_fuller).find_map(|&from| {
            let cursor = &mut self.cursors[from * board.broker_count() + to];
            let mut rest = self.held[from][*cursor..].iter().inspect(|_| *cursor += 1);
            let is_affordable = |at| copying == Copying::Allowed || board.cost(at, from, to) <= 0;
            let keeps_topic_even = |at| board.alike(at, from) > board.alike(at, to);
            let at = rest.find(|at| {
                is_affordable(**at) && keeps_topic_even(**at) && board.may_shift(**at, from, to)
            })?;
            Some((*at, from))
        })
    }
}

fn load(board: &Board<'_>, topic: Option<usize>, broker: usize) -> usize {
    let load = board.broker(broker);
    topic.map_or(load.replicas, |topic| load.by_topic[topic] as usize)
}
