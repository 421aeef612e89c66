//! Evens out preferred leaders by reordering replicas, which copies nothing.

use std::collections::VecDeque;

use super::Scope;
use super::board::Board;

/// Evens out each topic, and then the sum of all as far as each topic stays even.
pub(super) fn even_out(board: &mut Board<'_>, scope: Scope) {
    let mut by_topic = vec![vec![0; board.broker_count()]; board.topic_count()];
    for (topic, leads) in by_topic.iter_mut().enumerate() {
        let leaders = board
            .topic(topic)
            .iter()
            .filter_map(|at| board.replicas(*at).first());
        leaders.for_each(|leader| leads[*leader] += 1);
    }
    for topic in 0..board.topic_count() {
        let leads = &by_topic[topic];
        if board
            .open()
            .any(|broker| leads.iter().any(|most| *most > leads[broker] + 1))
        {
            Handovers::new(board, scope, Some(topic), &mut by_topic).run(board);
        }
    }
    // A handover can make one possible that the search has dropped.
    while Handovers::new(board, scope, None, &mut by_topic).run(board) {}
}

/// Which broker can pass a partition to which.
struct Handovers<'a> {
    /// By broker: in the one topic, or in all.
    leads: Vec<usize>,
    by_topic: &'a mut [Vec<usize>],
    covers_all: bool,
    /// Per leader and follower, their partitions. An entry is stale once its partition has another leader.
    edges: Vec<Vec<Vec<usize>>>,
}

impl<'a> Handovers<'a> {
    fn new(
        board: &Board<'_>,
        scope: Scope,
        topic: Option<usize>,
        by_topic: &'a mut [Vec<usize>],
    ) -> Handovers<'a> {
        let count = board.broker_count();
        let (leads, mut partitions) = match topic {
            Some(topic) => (by_topic[topic].clone(), board.topic(topic).to_vec()),
            None => {
                let total = |broker: usize| by_topic.iter().map(|leads| leads[broker]).sum();
                ((0..count).map(total).collect(), board.movable())
            }
        };
        let mut graph = Handovers {
            leads,
            by_topic,
            covers_all: topic.is_none(),
            edges: vec![vec![Vec::new(); count]; count],
        };
        partitions.retain(|at| {
            board.partition(*at).is_movable && (scope == Scope::Rebalance || board.has_copy(*at))
        });
        // Partitions that move anyway are added last, and so are taken first.
        partitions.sort_by_cached_key(|at| board.has_copy(*at));
        partitions.into_iter().for_each(|at| graph.link(board, at));
        graph
    }

    /// Returns whether any leader changed.
    fn run(mut self, board: &mut Board<'_>) -> bool {
        let (mut givers, mut has_changed) = (Vec::from_iter(0..board.broker_count()), false);
        while let Some(&from) = givers.iter().max_by_key(|broker| self.leads[**broker]) {
            let path = self.path_from(board, from);
            if path.is_empty() {
                givers.retain(|broker| *broker != from);
            }
            for (at, to) in path {
                self.hand_over(board, at, to);
                has_changed = true;
            }
        }
        has_changed
    }

    fn link(&mut self, board: &Board<'_>, at: usize) {
        if let Some((leader, followers)) = board.replicas(at).split_first() {
            let open = followers
                .iter()
                .filter(|it| board.broker(**it).availability.takes(board.partition(at).id));
            open.for_each(|follower| self.edges[*leader][*follower].push(at));
        }
    }

    fn edge(&mut self, board: &Board<'_>, from: usize, to: usize) -> Option<usize> {
        let is_usable = |at: usize| {
            let leads = &self.by_topic[board.topic_of(at)];
            board.replicas(at)[0] == from && (!self.covers_all || leads[from] > leads[to])
        };
        let partitions = &mut self.edges[from][to];
        while partitions.pop_if(|at| !is_usable(*at)).is_some() {}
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
        for leads in [&mut self.leads, &mut self.by_topic[board.topic_of(at)]] {
            leads[board.replicas(at)[0]] -= 1;
            leads[to] += 1;
        }
        board.prefer(at, to);
        self.link(board, at);
    }
}
