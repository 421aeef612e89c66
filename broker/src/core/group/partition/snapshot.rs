//! Keeps the log proportional to the live state, without compaction.
//!
//! When the log has outgrown its groups, their records are appended again, in slices between other writes. Once the last
//! slice is committed, everything before the first is deleted. A crash in between leaves only duplicates.

use std::ops::Bound;

use ringfence_engine::types::Offset;

use super::Groups;
use crate::canary::Mutant;
use crate::core::group::GroupConfig;
use crate::core::group::log::{LogWriter, Position};
use crate::core::group::records::Record;

/// A snapshot starts when the log is this many times the size of the last one.
const GROWTH: usize = 4;
/// A slice takes whole groups until it has this size.
const SLICE_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct Snapshots {
    live_bytes: usize,
    /// The writer's byte count when the last snapshot started.
    started_at_bytes: usize,
    running: Option<Running>,
}

#[derive(Debug)]
struct Running {
    start: Offset,
    /// The groups that are still to be written.
    rest: Bound<String>,
    written: Position,
    is_complete: bool,
}

impl Snapshots {
    pub(super) fn new(groups: &Groups) -> Snapshots {
        let live_bytes = groups
            .values()
            .flat_map(|group| group.records())
            .map(|record| record.size())
            .sum();
        Snapshots {
            live_bytes,
            ..Snapshots::default()
        }
    }

    pub(super) fn is_ready(&self, log: &LogWriter) -> bool {
        self.running
            .as_ref()
            .is_some_and(|running| log.is_committed(running.written))
    }

    /// Writes the next slice, if one is due. Returns the new log start when a snapshot is complete.
    pub(super) fn advance(
        &mut self,
        config: &GroupConfig,
        groups: &Groups,
        log: &mut LogWriter,
        max_batch_bytes: usize,
    ) -> Option<Offset> {
        let limit = config.snapshot_min_bytes.max(GROWTH * self.live_bytes);
        if self.running.is_none() && log.bytes() - self.started_at_bytes > limit {
            (self.started_at_bytes, self.live_bytes) = (log.bytes(), 0);
            self.running = Some(Running {
                start: log.end(),
                rest: Bound::Unbounded,
                written: log.pushed(),
                is_complete: false,
            });
        }
        let running = self
            .running
            .as_mut()
            .filter(|running| log.is_committed(running.written))?;
        if running.is_complete {
            if Mutant::GroupTrimsSnapshot.is_on() {
                running.start = log.end();
            }
            return self.running.take().map(|running| running.start);
        }
        let mut bytes = 0;
        for (id, group) in groups.range((running.rest.clone(), Bound::Unbounded)) {
            let records: Vec<Record> = group.records().collect();
            bytes += records.iter().map(Record::size).sum::<usize>();
            log.push(records, max_batch_bytes);
            running.rest = Bound::Excluded(id.clone());
            if bytes >= SLICE_BYTES {
                break;
            }
        }
        self.live_bytes += bytes;
        // A group deleted before its turn has no copy: its tombstones have to be committed, too.
        running.written = log.pushed();
        running.is_complete = bytes < SLICE_BYTES;
        None
    }
}
