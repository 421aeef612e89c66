//! Evens out preferred leaders by reordering replicas, which copies nothing.

use std::collections::VecDeque;

use super::board::Board;
use super::{Availability, Scope};

pub(super) fn even_out(board: &mut Board<'_>, scope: Scope) {
    let mut graph = Handovers::new(board, scope);
    let mut givers: Vec<usize> = (0..board.broker_count()).collect();
    while let Some(&from) = givers.iter().max_by_key(|broker| graph.leads[**broker]) {
        let path = graph.path_from(board, from);
        if path.is_empty() {
            givers.retain(|broker| *broker != from);
        }
        for (at, to) in path {
            graph.hand_over(board, at, to);
        }
    }
}

/// Which broker can pass a partition to which.
struct Handovers {
    leads: Vec<usize>,
    /// Per leader and follower, their partitions. An entry is stale once its partition has another leader.
    edges: Vec<Vec<Vec<usize>>>,
}

impl Handovers {
    fn new(board: &Board<'_>, scope: Scope) -> Handovers {
        let count = board.broker_count();
        let mut graph = Handovers {
            leads: vec![0; count],
            edges: vec![vec![Vec::new(); count]; count],
        };
        board.leaders().for_each(|leader| graph.leads[leader] += 1);
        // Partitions that move anyway are added last, and so are taken first.
        let (moving, others): (Vec<_>, Vec<_>) =
            board.movable().into_iter().partition(|at| board.has_copy(*at));
        for at in others
            .into_iter()
            .filter(|_| scope == Scope::Rebalance)
            .chain(moving)
        {
            graph.link(board, at);
        }
        graph
    }

    fn link(&mut self, board: &Board<'_>, at: usize) {
        if let Some((leader, followers)) = board.replicas(at).split_first() {
            let open = followers
                .iter()
                .filter(|it| board.broker(**it).availability == Availability::Open);
            open.for_each(|follower| self.edges[*leader][*follower].push(at));
        }
    }

    fn edge(&mut self, board: &Board<'_>, from: usize, to: usize) -> Option<usize> {
        let partitions = &mut self.edges[from][to];
        while partitions.pop_if(|at| board.replicas(*at)[0] != from).is_some() {}
        partitions.last().copied()
    }

    /// The shortest chain of handovers to a broker that leads at least two fewer: partitions with their new leaders.
    fn path_from(&mut self, board: &Board<'_>, start: usize) -> Vec<(usize, usize)> {
        let mut reached_by: Vec<Option<usize>> = vec![None; self.leads.len()];
        let (mut queue, mut end) = (VecDeque::from([start]), None);
        while end.is_none()
            && let Some(from) = queue.pop_front()
        {
            for (to, slot) in reached_by
                .iter_mut()
                .enumerate()
                .filter(|(to, slot)| *to != start && slot.is_none())
            {
                *slot = self.edge(board, from, to);
                queue.extend(slot.map(|_| to));
            }
            let lightest = queue.iter().copied().min_by_key(|broker| self.leads[*broker]);
            end = lightest.filter(|broker| self.leads[*broker] + 1 < self.leads[start]);
        }
        let step = |broker: usize| Some((reached_by[broker]?, broker));
        std::iter::successors(end.and_then(step), |(at, _)| step(board.replicas(*at)[0])).collect()
    }

    fn hand_over(&mut self, board: &mut Board<'_>, at: usize, to: usize) {
        self.leads[board.replicas(at)[0]] -= 1;
        self.leads[to] += 1;
        board.prefer(at, to);
        self.link(board, at);
    }
}
