//! The batches of one partition that are in the log and wait for their acknowledgement.

use ringfence_engine::fifo::Fifo;
use ringfence_protocol::native::Acks;

use super::PartRef;
use crate::Offset;

/// Batches in the order of their end offsets.
#[derive(Debug, Default)]
pub(super) struct Queue(Fifo<(Offset, PartRef)>);

impl Queue {
    #[inline(always)]
    pub(super) fn push(&mut self, end: Offset, part: PartRef) {
        match self.0.last() {
            // A retry has the offsets of its original.
            Some((last, _)) if *last > end => self.insert(end, part),
            _ => self.0.push((end, part)),
        }
    }

    #[cold]
    fn insert(&mut self, end: Offset, part: PartRef) {
        self.0.insert(self.count_up_to(end), (end, part));
    }

    /// Removes the batches that end at or before `limit`, passes each on with its end, and returns their number.
    #[inline(always)]
    pub(super) fn take_up_to(&mut self, limit: Offset, mut take: impl FnMut(Offset, PartRef)) -> u64 {
        let mut count = 0;
        for &(end, part) in self.0.iter().take_while(|(end, _)| *end <= limit) {
            take(end, part);
            count += 1;
        }
        self.0.consume(count);
        count as u64
    }

    #[inline]
    pub(super) fn has_up_to(&self, limit: Offset) -> bool {
        !self.0.is_empty() && self.0[0].0 <= limit
    }

    /// Visits the batches that end after `from` and at or before `to`.
    #[inline]
    pub(super) fn visit(&self, from: Offset, to: Offset, mut visit: impl FnMut(PartRef)) {
        if self.0.is_empty() {
            return;
        }
        let at = match self.0.first() {
            Some((first, _)) if *first <= from => self.count_up_to(from),
            _ => 0,
        };
        for (_, part) in self.0[at..].iter().take_while(|(end, _)| *end <= to) {
            visit(*part);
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
        for end in [2, 1] {
            self.acks_all.0.push((Offset(end), PartRef::first_of(0)));
        }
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
        let mut up_to = |end| {
            let mut parts = Vec::new();
            queue.take_up_to(Offset(end), |_, part| parts.push(part));
            parts
        };
        assert!(up_to(4).is_empty());
        assert_eq!(up_to(5), [1, 3].map(PartRef::first_of));
        assert_eq!(up_to(8), [PartRef::first_of(4)]);
        assert_eq!(up_to(9), [PartRef::first_of(2)]);
    }
}
