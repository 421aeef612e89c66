//! The batches of one partition that are in the log and wait for their acknowledgement.

use std::collections::VecDeque;

use ringfence_protocol::native::Acks;

use super::PartRef;
use crate::Offset;

/// Batches in the order of their end offsets.
#[derive(Debug, Default)]
pub(super) struct Queue(VecDeque<(Offset, PartRef)>);

impl Queue {
    #[inline(always)]
    pub(super) fn push(&mut self, end: Offset, part: PartRef) {
        match self.0.back() {
            // A retry has the offsets of its original.
            Some((last, _)) if *last > end => self.insert(end, part),
            _ => self.0.push_back((end, part)),
        }
    }

    #[cold]
    fn insert(&mut self, end: Offset, part: PartRef) {
        self.0.insert(self.count_up_to(end), (end, part));
    }

    /// Removes the first batch if it ends at or before `limit`, and returns it with its end.
    #[inline]
    pub(super) fn pop_up_to(&mut self, limit: Offset) -> Option<(Offset, PartRef)> {
        if self.has_up_to(limit) {
            self.0.pop_front()
        } else {
            None
        }
    }

    #[inline]
    pub(super) fn has_up_to(&self, limit: Offset) -> bool {
        self.0.front().is_some_and(|(end, _)| *end <= limit)
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<PartRef> {
        self.0.pop_front().map(|(_, part)| part)
    }

    /// Visits the batches that end after `from` and at or before `to`.
    #[inline]
    pub(super) fn visit(&self, from: Offset, to: Offset, mut visit: impl FnMut(PartRef)) {
        let mut at = match self.0.front() {
            Some((first, _)) if *first <= from => self.count_up_to(from),
            _ => 0,
        };
        while let Some((_, part)) = self.0.get(at).filter(|(end, _)| *end <= to) {
            visit(*part);
            at += 1;
        }
    }

    fn count_up_to(&self, limit: Offset) -> usize {
        self.0.partition_point(|(end, _)| *end <= limit)
    }
}

#[derive(Debug, Default)]
pub(in crate::shard) struct Parked {
    /// These wait for the leader's own counted end.
    pub(super) acks_one: Queue,
    /// These wait for the high watermark.
    pub(super) acks_all: Queue,
}

impl Parked {
    #[inline]
    pub(super) fn queue(&mut self, acks: Acks) -> &mut Queue {
        match acks {
            Acks::All => &mut self.acks_all,
            Acks::Leader | Acks::None => &mut self.acks_one,
        }
    }
}

#[cfg(any(test, feature = "sim"))]
impl Parked {
    pub(in crate::shard) fn is_ordered(&self) -> bool {
        [&self.acks_one, &self.acks_all]
            .iter()
            .all(|queue| queue.0.iter().is_sorted_by_key(|(end, _)| *end))
    }

    #[cfg(test)]
    pub(in crate::shard) fn break_order(&mut self) {
        self.acks_all.0 = [2, 1].map(|end| (Offset(end), PartRef::first_of(0))).into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_acknowledged_by_their_end_not_by_their_arrival() {
        let mut queue = Queue::default();
        for (request, end) in [(1, 5), (2, 9), (3, 5), (4, 7)] {
            queue.push(Offset(end), PartRef::first_of(request));
        }
        let mut visited = Vec::new();
        queue.visit(Offset(5), Offset(8), |part| visited.push(part));
        assert_eq!(visited, [PartRef::first_of(4)]);
        let mut up_to =
            |end| std::iter::from_fn(|| Some(queue.pop_up_to(Offset(end))?.1)).collect::<Vec<_>>();
        assert!(up_to(4).is_empty());
        assert_eq!(up_to(5), [1, 3].map(PartRef::first_of));
        assert_eq!(up_to(8), [PartRef::first_of(4)]);
        assert_eq!(queue.pop(), Some(PartRef::first_of(2)));
    }
}
