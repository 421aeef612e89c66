//! The part of an evicted index that its last reader needs next.
//!
//! A consumer of many partitions would otherwise load a whole index for each fetch, once their indexes exceed the budget.

use crate::formats::index::{Interval, SegmentIndex, SegmentKey};
use crate::types::{Offset, Pos};

/// An excerpt keeps one in this many intervals, which bounds how often a sequential reader loads the index.
const PARTS: usize = 64;
const MIN_INTERVALS: usize = 64;

#[derive(Debug)]
pub(crate) struct Excerpt {
    key: SegmentKey,
    intervals: Box<[Interval]>,
}

impl Excerpt {
    /// The first intervals of `from..to`. `None` for an index that is cheap to load.
    pub(crate) fn of(index: &SegmentIndex, from: Pos, to: Pos) -> Option<Box<Excerpt>> {
        let whole = index.covering_range(from, to).take_while(|it| it.end <= to);
        (index.len() >= 4 * MIN_INTERVALS).then(|| {
            let intervals = whole.take(MIN_INTERVALS.max(index.len() / PARTS)).collect();
            Box::new(Excerpt {
                key: index.key(),
                intervals,
            })
        })
    }

    pub(crate) fn memory(&self) -> u64 {
        (size_of::<Excerpt>() + size_of_val(&*self.intervals)) as u64
    }

    /// The interval that holds `offset`, and the following ones within `bytes`.
    pub(crate) fn range(&self, offset: Offset, bytes: u64) -> Option<(Pos, Pos)> {
        let rest = &self.intervals[self.intervals.partition_point(|it| it.next <= offset)..];
        let first = rest.first().filter(|it| it.first <= offset)?;
        let last = rest
            .iter()
            .take_while(|it| it.end <= first.pos.plus(bytes))
            .last();
        Some((first.pos, last.unwrap_or(first).end))
    }

    /// Whether `bytes`, which were read at `from`, are whole intervals that match their checksums.
    pub(crate) fn verify(&self, from: Pos, mut bytes: &[u8]) -> bool {
        for interval in self.intervals.iter().skip_while(|it| it.pos != from) {
            match bytes.split_at_checked(interval.len() as usize) {
                Some((part, rest)) if self.key.verify(interval, part) => bytes = rest,
                _ => break,
            }
        }
        bytes.is_empty()
    }
}
