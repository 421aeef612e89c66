//! What a history can prove against a broker.

use std::collections::BTreeMap;

use serde::Serialize;

/// A broken promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    /// An acknowledged record is not there.
    LostAck,
    /// A record that a consumer was given is not there.
    LostRead,
    /// An acknowledged record is at another offset than was told.
    Misplaced,
    /// A record that nobody sent.
    Phantom,
    /// A record whose bytes are not those that were sent.
    Corrupt,
    /// A record that was sent once is there twice.
    Duplicate,
    /// Records stand in another order than they were sent, or were acknowledged before others were sent.
    Reorder,
    /// The sequence of an idempotent producer has a gap or a step back.
    Sequence,
    /// An offset held one record and later another.
    Changed,
    /// A reader's offsets went back.
    Backwards,
    /// A reader's offsets left some out.
    Hole,
    /// Acknowledged records are refused with a typed error. Nothing wrong was served, but they cannot be had.
    Unreadable,
}

impl Kind {
    /// The name in reports.
    #[must_use]
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::LostAck => "lost-ack",
            Kind::LostRead => "lost-read",
            Kind::Misplaced => "misplaced",
            Kind::Phantom => "phantom",
            Kind::Corrupt => "corrupt",
            Kind::Duplicate => "duplicate",
            Kind::Reorder => "reorder",
            Kind::Sequence => "sequence",
            Kind::Changed => "changed",
            Kind::Backwards => "backwards",
            Kind::Hole => "hole",
            Kind::Unreadable => "unreadable",
        }
    }

    /// What it means, for people.
    #[must_use]
    pub(crate) fn meaning(self) -> &'static str {
        match self {
            Kind::LostAck => "acknowledged records are not there",
            Kind::LostRead => "records that a consumer was given are not there any more",
            Kind::Misplaced => "records are not at their acknowledged offsets",
            Kind::Phantom => "records that nobody sent",
            Kind::Corrupt => "records whose bytes are not those that were sent",
            Kind::Duplicate => "records that were sent once and are there twice",
            Kind::Reorder => "records in another order than they were sent",
            Kind::Sequence => "gaps or steps back in the sequence of an idempotent producer",
            Kind::Changed => "offsets that held one record and later another",
            Kind::Backwards => "readers whose offsets went back",
            Kind::Hole => "readers whose offsets left some out",
            Kind::Unreadable => "acknowledged records are refused with a typed error",
        }
    }
}

/// One case, with the lines of the history that prove it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation {
    /// The promise.
    pub(crate) kind: Kind,
    /// The partition.
    pub(crate) partition: u32,
    /// The case in words.
    pub(crate) what: String,
    /// Numbers of lines, the header being line 1; rising.
    pub(crate) lines: Vec<u64>,
}

/// How many cases there are of each kind, and the one of each with the shortest proof.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Violations(BTreeMap<Kind, (u64, Violation)>);

impl Violations {
    /// Adds a case; its lines in any order.
    pub(crate) fn add(&mut self, kind: Kind, partition: u32, what: String, lines: &[u64]) {
        let mut lines = lines.to_vec();
        lines.sort_unstable();
        lines.dedup();
        let found = Violation {
            kind,
            partition,
            what,
            lines,
        };
        self.count(1, found);
    }

    fn count(&mut self, cases: u64, found: Violation) {
        let Some((count, shortest)) = self.0.get_mut(&found.kind) else {
            self.0.insert(found.kind, (cases, found));
            return;
        };
        *count += cases;
        // Of proofs with as many lines, the one that is complete first.
        let cost = |violation: &Violation| (violation.lines.len(), violation.lines.last().copied());
        if cost(&found) < cost(shortest) {
            *shortest = found;
        }
    }

    /// Adds what was found in other partitions.
    pub(crate) fn add_all(&mut self, other: Violations) {
        for (count, found) in other.0.into_values() {
            self.count(count, found);
        }
    }

    /// Number of cases and shortest proof per kind.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Violation)> {
        self.0.values().map(|(count, found)| (*count, found))
    }

    /// Cases of one kind.
    #[cfg(test)]
    pub(crate) fn of(&self, kind: Kind) -> u64 {
        self.0.get(&kind).map_or(0, |(count, _)| *count)
    }

    /// Whether a promise is broken; records that are refused with a typed error are told apart.
    #[must_use]
    pub(crate) fn any(&self) -> bool {
        self.0.keys().any(|kind| *kind != Kind::Unreadable)
    }
}
