//! A lot is the offsets that were first delivered together; Kafka calls it an in-flight batch. One that keeps failing is
//! delivered apart from others, in ever smaller parts, until a bad record is alone.

use std::ops::Range;

/// Ascending, and without overlaps.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Lots(Vec<Range<u64>>);

impl Lots {
    /// Allows for the spare capacity of the list.
    pub(super) fn weight(&self) -> usize {
        2 * size_of::<Range<u64>>() * self.0.len()
    }

    pub(super) fn containing(&self, offset: u64) -> Option<Range<u64>> {
        let next = self.0.get(self.position(offset));
        next.filter(|lot| lot.start <= offset).cloned()
    }

    /// Gives a lot to `offsets`, of which the first has none, and returns it. It ends before any later lot.
    /// They join the previous lot if that begins at `open`.
    pub(super) fn add(&mut self, offsets: Range<u64>, open: Option<u64>) -> Range<u64> {
        let at = self.position(offsets.start);
        let end = (self.0.get(at)).map_or(offsets.end, |later| later.start.min(offsets.end));
        if let Some(previous) = self.0[..at].last_mut().filter(|it| Some(it.start) == open) {
            previous.end = end;
            return previous.clone();
        }
        self.0.insert(at, offsets.start..end);
        offsets.start..end
    }

    /// A lot keeps its size until all of it is below `start`.
    pub(super) fn advance_to(&mut self, start: u64) {
        self.0.drain(..self.position(start));
        self.0.shrink_to(2 * self.0.len() + 4);
    }

    pub(super) fn truncate(&mut self, end: u64) {
        self.0.retain_mut(|lot| {
            lot.end = lot.end.min(end);
            !lot.is_empty()
        });
    }

    /// The index of the first lot that ends after `offset`.
    fn position(&self, offset: u64) -> usize {
        self.0.partition_point(|lot| lot.end <= offset)
    }
}
