//! Keeps replay within the memory budget, although the journal may have been filled on a larger host.
//!
//! A replayed batch cannot simply be written to its segment: a later record may truncate it, and an extent, of which the journal has no
//! copy, may lie in its place. So a replay that outgrows its budget drops its bytes, and only learns which of them survive. A second
//! replay then writes those as it goes.
//!
//! Invariant: only blocks that write-back would write after an unbounded replay are written. The journal keeps them until a checkpoint.

mod writer;

use std::collections::{HashMap, VecDeque};

use super::{Files, RecoverError, Replayed};
use crate::canary::Canary;
use crate::config::StoreConfig;
use crate::journal::RedoRecord;
use crate::limits::BLOCK;
use crate::partition::log::Log;
use crate::partition::segment::Segment;
use crate::types::{Offset, PartitionId, Pos};
use writer::Target;

const B: u64 = BLOCK as u64;
/// How often memory is measured while one budget's worth of batches is replayed.
const MEASUREMENTS: u64 = 16;

/// A segment's base, and a position in it.
type Place = (Offset, Pos);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// All replayed bytes are in memory.
    Holding,
    /// Some were dropped, so the replay must be repeated.
    Dropping,
    /// This is the second replay.
    Writing,
}

/// A log as the first replay has left it.
#[derive(Debug)]
struct Outcome {
    first_segment: Offset,
    expects_dir: bool,
    is_writable: bool,
}

#[derive(Debug)]
pub(super) struct Spill {
    node: u32,
    mode: Mode,
    budget: u64,
    unmeasured: u64,
    /// Where each log is cut, in the journal's order. In the second replay, only the cuts that are still to come.
    cuts: HashMap<PartitionId, VecDeque<Place>>,
    outcomes: HashMap<PartitionId, Outcome>,
}

impl Spill {
    /// Nothing is written if all replayed bytes fit into `budget`.
    pub(super) fn new(cfg: &StoreConfig, budget: u64) -> Spill {
        Spill {
            node: cfg.node,
            mode: Mode::Holding,
            budget,
            // The snapshot may carry bytes too.
            unmeasured: budget,
            cuts: HashMap::new(),
            outcomes: HashMap::new(),
        }
    }

    /// Takes note of a record that is being applied. A run's batches come one by one, as appends.
    pub(super) fn observe(&mut self, record: &RedoRecord) {
        let (id, cut) = match record {
            RedoRecord::Append { batch } => {
                self.unmeasured = self.unmeasured.saturating_add(batch.len.into());
                return;
            }
            RedoRecord::Truncate {
                partition,
                segment,
                pos,
                ..
            } => (partition, (*segment, *pos)),
            RedoRecord::StartAt { partition, .. } | RedoRecord::Drop { partition } => {
                (partition, (Offset(0), Pos(0)))
            }
            _ => return,
        };
        let cuts = self.cuts.entry(*id).or_default();
        match self.mode {
            Mode::Holding | Mode::Dropping => cuts.push_back(cut),
            Mode::Writing => _ = cuts.pop_front(),
        }
    }

    pub(super) fn is_due(&self) -> bool {
        self.unmeasured > self.budget / MEASUREMENTS
    }

    /// Frees the memory of the logs if it exceeds the budget.
    pub(super) fn enforce(
        &mut self,
        files: &mut Files<'_>,
        mut logs: Vec<&mut Log>,
    ) -> Result<(), RecoverError> {
        self.unmeasured = 0;
        let can_free = |log: &Log| self.outcomes.get(&log.id).is_none_or(|it| it.is_writable);
        let mut held = 0;
        for log in &mut logs {
            if self.mode == Mode::Writing {
                self.drop_removed_bytes(log);
            }
            // The last block of a segment always stays.
            let memory = log.segments.iter().map(|it| it.tail.memory().saturating_sub(B));
            held += if can_free(log) { memory.sum() } else { 0 };
        }
        match self.mode {
            _ if held <= self.budget => {}
            Mode::Writing => self.write(files, logs)?,
            Mode::Holding | Mode::Dropping => {
                self.mode = Mode::Dropping;
                for segment in logs.into_iter().flat_map(|log| &mut log.segments) {
                    segment.tail.keep_from(segment.end());
                }
            }
        }
        Ok(())
    }

    pub(super) fn has_dropped_bytes(&self) -> bool {
        self.mode == Mode::Dropping
    }

    /// Prepares the second replay from the result of the first.
    pub(super) fn begin_writing(&mut self, first: Replayed, budget: u64) {
        (self.mode, self.budget) = (Mode::Writing, budget);
        for log in first.logs {
            let outcome = Outcome {
                first_segment: log.segments[0].base,
                expects_dir: log.expects_dir,
                // The directory of a partition that was deleted and created again is about to be set aside.
                is_writable: log.may_write_back() && !first.dropped.contains(&log.id),
            };
            self.outcomes.insert(log.id, outcome);
        }
    }

    /// Writes the surviving bytes of the logs, and frees their memory.
    pub(super) fn write(
        &mut self,
        files: &mut Files<'_>,
        mut logs: Vec<&mut Log>,
    ) -> Result<(), RecoverError> {
        logs.sort_by_key(|log| log.id);
        let mut targets = Vec::new();
        for log in logs {
            let Some(outcome) = self.outcomes.get(&log.id).filter(|it| it.is_writable) else {
                continue;
            };
            let paths: Vec<_> = log.segments.iter().map(|it| log.path(it.base, "log")).collect();
            for (segment, path) in log.segments.iter_mut().zip(paths) {
                let end = self.surviving_end(log.id, segment).min(segment.end().floor(B));
                if segment.tail.start() < end {
                    targets.push(Target {
                        partition: log.id,
                        expects_dir: outcome.expects_dir,
                        path,
                        segment,
                        end,
                    });
                }
            }
        }
        for (partition, error) in writer::write(files, self.node, targets)? {
            tracing::warn!(%partition, "replayed records stay in memory, beyond log.memory.bytes, because their segment cannot be written: {error}");
            self.outcomes
                .entry(partition)
                .and_modify(|it| it.is_writable = false);
        }
        Ok(())
    }

    /// Frees the bytes that later records remove, unless surviving ones precede them in memory.
    fn drop_removed_bytes(&self, log: &mut Log) {
        for segment in &mut log.segments {
            if self.surviving_end(log.id, segment) <= segment.tail.start() {
                segment.tail.keep_from(segment.end());
            }
        }
    }

    /// The end of the segment's blocks that no later record removes. A truncation's record has the rest of its block.
    fn surviving_end(&self, id: PartitionId, segment: &Segment) -> Pos {
        let is_deleted = self
            .outcomes
            .get(&id)
            .is_none_or(|it| segment.base < it.first_segment);
        let cuts = self
            .cuts
            .get(&id)
            .filter(|_| !Canary::ReplayWritesTruncatedBytes.is_on());
        match cuts.into_iter().flatten().min() {
            _ if is_deleted => Pos(0),
            Some((base, _)) if *base < segment.base => Pos(0),
            Some((base, pos)) if *base == segment.base => pos.floor(B),
            _ => Pos(u64::MAX),
        }
    }
}
