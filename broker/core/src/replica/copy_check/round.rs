//! One pass over a leader's damaged ranges, which asks every live follower for one batch at a time.
//!
//! A follower that lacks a batch tells how far that goes on. So it is enough to ask where a hole can begin: at the start of a
//! range, at a follower's log end, where the repair has stalled, and after another hole.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use ringfence_engine::formats::batch;
use ringfence_protocol::native::FetchedPartition;
use ringfence_protocol::native::replication::FetchOutcome;

use crate::replica::read_failures::OUTAGE_MS;
use crate::{BufSlice, Canary, NodeId, Offset, WireError};

/// A round first reads here, because the error has the follower's log end.
const BEYOND_ANY_LOG: u64 = u64::MAX >> 1;

#[derive(Debug, Default)]
pub(crate) struct Scope {
    pub(crate) followers: Vec<NodeId>,
    /// Sorted and disjoint.
    pub(crate) damaged: Vec<Range<u64>>,
    /// The offsets that the repair did not get past.
    pub(crate) stalls: Vec<Offset>,
}

/// A read of one batch from a follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Probe {
    pub(crate) node: NodeId,
    pub(crate) offset: Offset,
}

/// Why damaged offsets are not given up. Later variants tell an operator more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kept {
    /// The follower's I/O errors may be an outage.
    Failing(Probe),
    /// The follower has not told what it lacks.
    Unknown(Probe),
    /// The follower has the offsets below `end`, but their repair needs a commit or a give-up first.
    Partial { end: Offset, node: NodeId },
    /// The repair is about to fetch them.
    Readable(Probe),
}

impl fmt::Display for Kept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Kept::Failing(Probe { node, offset }) => write!(
                f,
                "broker {node} cannot read offset {offset}, but its disk may come back, so run this again in {} s",
                OUTAGE_MS / 1_000
            ),
            Kept::Unknown(Probe { node, offset }) => write!(
                f,
                "broker {node} may still supply the damaged offsets at {offset}, so run this again later"
            ),
            Kept::Partial { end, node } => write!(
                f,
                "broker {node} has the damaged offsets below {end}, which are repaired once it has caught up"
            ),
            Kept::Readable(Probe { node, offset }) => write!(
                f,
                "broker {node} has the damaged offsets at {offset}, so let the repair fetch them, and run this again if damage remains"
            ),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Findings {
    followers: Vec<NodeId>,
    /// The offsets that every follower lacks: sorted, disjoint and not adjacent.
    holes: Vec<Range<u64>>,
    kept: BTreeMap<u64, Kept>,
    /// The follower that an unfinished round waits for.
    awaited: Option<NodeId>,
}

impl Findings {
    pub(super) fn has_asked(&self, followers: &[NodeId]) -> bool {
        followers.iter().all(|node| self.followers.contains(node))
    }

    pub(crate) fn followers(&self) -> &[NodeId] {
        &self.followers
    }

    /// Whether a few more seconds would change nothing.
    pub(crate) fn is_settled(&self) -> bool {
        let is_settled = |kept: &Kept| matches!(kept, Kept::Failing(_) | Kept::Partial { .. });
        self.awaited.is_none() && self.kept.values().all(is_settled)
    }

    /// The parts of `offsets` that no follower has.
    pub(crate) fn holes(&self, offsets: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let first = self.holes.partition_point(|hole| hole.end <= offsets.start);
        let clipped = move |hole: &Range<u64>| hole.start.max(offsets.start)..hole.end.min(offsets.end);
        self.holes[first..]
            .iter()
            .map(clipped)
            .take_while(|hole| !hole.is_empty())
    }

    /// The first of `offsets` that is in no hole.
    pub(crate) fn first_kept(&self, offsets: Range<u64>) -> Option<Offset> {
        let leading = self
            .holes(offsets.clone())
            .next()
            .filter(|hole| hole.start == offsets.start);
        let first = leading.map_or(offsets.start, |hole| hole.end);
        offsets.contains(&first).then_some(Offset(first))
    }

    /// Why a damaged offset is in no hole.
    pub(crate) fn kept(&self, offset: Offset) -> Option<Kept> {
        let unasked = self.awaited.map(|node| Kept::Unknown(Probe { node, offset }));
        self.kept.get(&offset.0).copied().or(unasked)
    }

    fn add_hole(&mut self, hole: Range<u64>) {
        debug_assert!(self.holes.last().is_none_or(|last| last.end <= hole.start));
        match self.holes.last_mut().filter(|last| last.end == hole.start) {
            Some(last) => last.end = hole.end,
            None => self.holes.push(hole),
        }
    }
}

/// The offset that the followers are being asked for.
#[derive(Debug)]
struct Position {
    /// From that offset to the end of its damaged range.
    damaged: Range<u64>,
    /// The number of followers that have responded, and the end of what they all lack.
    responses: usize,
    lacking_to: u64,
    kept: Option<Kept>,
}

impl Position {
    fn new(damaged: Range<u64>) -> Position {
        Position {
            responses: 0,
            lacking_to: damaged.end,
            kept: None,
            damaged,
        }
    }
}

#[derive(Debug)]
pub(super) struct Round {
    damaged: Vec<Range<u64>>,
    /// Where holes may begin.
    candidates: BTreeSet<u64>,
    log_ends: BTreeMap<NodeId, Offset>,
    position: Option<Position>,
    findings: Findings,
}

impl Round {
    pub(super) fn new(scope: Scope) -> Round {
        let starts = scope.damaged.iter().map(|range| range.start);
        let awaited = scope
            .followers
            .first()
            .copied()
            .filter(|_| !scope.damaged.is_empty());
        Round {
            candidates: starts.chain(scope.stalls.iter().map(|offset| offset.0)).collect(),
            damaged: scope.damaged,
            log_ends: BTreeMap::new(),
            position: awaited.map(|_| Position::new(BEYOND_ANY_LOG..BEYOND_ANY_LOG)),
            findings: Findings {
                followers: scope.followers,
                awaited,
                ..Findings::default()
            },
        }
    }

    pub(super) fn findings(&self) -> &Findings {
        &self.findings
    }

    pub(super) fn into_findings(self) -> Findings {
        self.findings
    }

    /// The next read, unless the round is complete.
    pub(super) fn probe(&self) -> Option<Probe> {
        self.position.as_ref().map(|position| Probe {
            node: self.findings.followers[position.responses],
            offset: Offset(position.damaged.start),
        })
    }

    /// `is_unreadable` means that an I/O error has outlasted an outage.
    pub(super) fn on_response(
        &mut self,
        probe: Probe,
        part: &FetchedPartition<BufSlice>,
        is_unreadable: bool,
    ) {
        debug_assert_eq!(Some(probe), self.probe());
        if let Some(end) = part.log_end {
            self.log_ends.insert(probe.node, end);
            self.candidates.insert(end.0);
        }
        let Some(mut position) = self.position.take() else {
            return;
        };
        let log_end = self.log_ends.get(&probe.node).copied();
        let kept = match lacking_to(probe.offset, part, log_end) {
            Some(end) => {
                position.lacking_to = position.lacking_to.min(end.0);
                (part.error == Some(WireError::StorageError) && !is_unreadable)
                    .then_some(Kept::Failing(probe))
            }
            None => Some(reason_to_keep(probe, part.error, log_end, position.damaged.end)),
        };
        let is_ignored = matches!(kept, Some(Kept::Partial { .. })) && Canary::GivesUpPartialCopy.is_on();
        position.kept = position.kept.max(kept.filter(|_| !is_ignored));
        position.responses += 1;
        self.position = if position.responses < self.findings.followers.len() {
            Some(position)
        } else {
            self.advance(&position)
        };
        self.findings.awaited = self.probe().map(|probe| probe.node);
    }

    /// Records what the followers have said about a position, and returns the next one.
    fn advance(&mut self, done: &Position) -> Option<Position> {
        let (offset, end) = (done.damaged.start, done.lacking_to);
        if offset == BEYOND_ANY_LOG {
            return self.position_from(0);
        }
        match done.kept {
            None => self.findings.add_hole(offset..end),
            Some(kept) => drop(self.findings.kept.insert(offset, kept)),
        }
        // Asking on after I/O errors lets the outages of all ranges run out together.
        if matches!(done.kept, None | Some(Kept::Failing(_))) {
            self.candidates.insert(end);
            return self.position_from(end);
        }
        self.position_from(offset + 1)
    }

    fn position_from(&self, from: u64) -> Option<Position> {
        self.candidates.range(from..).find_map(|&offset| {
            let range = self
                .damaged
                .get(self.damaged.partition_point(|range| range.end <= offset))?;
            range.contains(&offset).then(|| Position::new(offset..range.end))
        })
    }
}

/// The end of the offsets from `offset` on that a response shows its follower to lack.
fn lacking_to(offset: Offset, part: &FetchedPartition<BufSlice>, log_end: Option<Offset>) -> Option<Offset> {
    let end = match part.error {
        None => {
            let first = batch::peek(part.records.first()?)?;
            first.is_given_up().then(|| first.next_offset())
        }
        Some(WireError::OffsetOutOfRange) if log_end.is_some_and(|end| end <= offset) => {
            Some(Offset(u64::MAX))
        }
        Some(WireError::DamagedRange) if Canary::GivesUpBeyondSharedDamage.is_on() => Some(Offset(u64::MAX)),
        Some(WireError::OffsetOutOfRange) => part.log_start,
        Some(_) if let FetchOutcome::Damaged { end } = part.outcome => Some(end),
        Some(_) => None,
    };
    end.filter(|end| *end > offset)
}

fn reason_to_keep(probe: Probe, error: Option<WireError>, log_end: Option<Offset>, damaged_to: u64) -> Kept {
    let node = probe.node;
    match (error, log_end) {
        (None, Some(end)) if end.0 < damaged_to => Kept::Partial { end, node },
        (None, _) => Kept::Readable(probe),
        (Some(WireError::OffsetOutOfRange), Some(end)) => Kept::Partial { end, node },
        (Some(_), _) => Kept::Unknown(probe),
    }
}
