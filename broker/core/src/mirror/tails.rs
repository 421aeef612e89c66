//! Records that clients have written into a copy: in a drill, or before the topic became a copy of its former copy.
//!
//! A partition with a *tail* takes no import. Once an operator has *condemned* the tail, an election makes the leader the only
//! candidate, and it truncates before it begins its epoch. The others follow as after an unclean election.

use serde::{Deserialize, Serialize};

use crate::{Canary, Offset};

/// So that a topic's record, which has a few numbers for each, fits a transaction of etcd.
pub const MAX_TRACKED_PARTITIONS: usize = 15_000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tails {
    /// Each partition that may have one, in order, with the offset at which its log parts from the source's.
    starts: Vec<(u32, u64)>,
    /// In order.
    condemned: Vec<u32>,
    pub drill: Option<Drill>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drill {
    pub began_ms: i64,
    /// These groups had moved here before, so their offsets are not the drill's.
    pub moved: Vec<String>,
    /// Clients can write no more.
    pub is_ending: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TailEdit {
    BeginDrill(Tails),
    /// These partitions lose their records from these offsets on. It also ends a drill's writes.
    Condemn(Vec<(u32, u64)>),
    /// These have no tail, and are copied again.
    Release(Vec<u32>),
}

/// What a partition's leader says of its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogState {
    pub start: Offset,
    /// Also beyond the high watermark.
    pub end: Offset,
    /// The first offset of its earliest open transaction, or else the end.
    pub stable: Offset,
}

/// What a partition with a tail needs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TailStep {
    /// An operator decides about so many offsets.
    Decide(u64),
    /// The election that truncates.
    Elect,
    /// The tail had the markers of earlier transactions, which would stay open. The source has their records.
    Condemn(Offset),
    Release,
}

impl Tails {
    /// For partitions whose logs part at these offsets, by index.
    pub fn new(starts: impl IntoIterator<Item = u64>, drill: Option<Drill>) -> Tails {
        Tails {
            starts: (0..).zip(starts).collect(),
            condemned: Vec::new(),
            drill,
        }
    }

    pub fn starts(&self) -> impl Iterator<Item = (u32, Offset)> {
        self.starts.iter().map(|(index, start)| (*index, Offset(*start)))
    }

    pub fn start(&self, index: u32) -> Option<Offset> {
        Some(Offset(self.starts[self.place(index)?].1))
    }

    fn place(&self, index: u32) -> Option<usize> {
        self.starts.binary_search_by_key(&index, |it| it.0).ok()
    }

    /// Where the partition is truncated, once that is decided.
    pub fn condemned_from(&self, index: u32) -> Option<Offset> {
        self.condemned.binary_search(&index).ok().and(self.start(index))
    }

    pub fn takes_writes(&self) -> bool {
        self.drill.as_ref().is_some_and(|it| !it.is_ending)
    }

    /// `None` if the partition has no tail, or clients may still add to it.
    pub fn next_step(&self, index: u32, log: LogState) -> Option<TailStep> {
        let start = self.start(index).filter(|_| !self.takes_writes())?;
        Some(match self.condemned_from(index) {
            None if log.end > start && !Canary::TailNeedsNoDecision.is_on() => {
                TailStep::Decide(log.end.0 - start.max(log.start).0)
            }
            Some(_) if log.end > start && !Canary::TailIsReleasedUnseen.is_on() => TailStep::Elect,
            Some(_) if log.stable < log.end => TailStep::Condemn(log.stable),
            _ => TailStep::Release,
        })
    }

    pub(crate) fn condemn(&mut self, partitions: &[(u32, u64)]) {
        for (index, from) in partitions {
            if let Some(place) = self.place(*index) {
                self.starts[place].1 = self.starts[place].1.min(*from);
                self.condemned.push(*index);
            }
        }
        self.condemned.sort_unstable();
        self.condemned.dedup();
        self.drill.iter_mut().for_each(|it| it.is_ending = true);
    }

    /// Returns whether any tail is left.
    pub(crate) fn release(&mut self, partitions: &[u32]) -> bool {
        let released = std::collections::BTreeSet::from_iter(partitions);
        self.starts.retain(|(index, _)| !released.contains(index));
        self.condemned.retain(|index| !released.contains(index));
        !self.starts.is_empty()
    }
}
