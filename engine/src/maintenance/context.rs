//! A job's view of a store: it may read logs and use their segments, but cannot move an offset or reach the journal.

use std::ops::Range;

use crate::config::StoreConfig;
use crate::partition::damage::Damage;
use crate::partition::log::Log;
use crate::partition::segment::Segment;
use crate::partition::task::Task;
use crate::stats::StoreStats;
use crate::types::{LogNo, Offset};

pub(crate) struct Context<'a> {
    pub(super) cfg: &'a StoreConfig,
    pub(super) stats: &'a mut StoreStats,
    logs: &'a mut [Option<Box<Log>>],
    tasks: Vec<(LogNo, Task)>,
}

impl<'a> Context<'a> {
    pub(crate) fn new(
        cfg: &'a StoreConfig,
        logs: &'a mut [Option<Box<Log>>],
        stats: &'a mut StoreStats,
    ) -> Context<'a> {
        Context {
            cfg,
            stats,
            logs,
            tasks: Vec::new(),
        }
    }

    pub(crate) fn into_tasks(self) -> Vec<(LogNo, Task)> {
        self.tasks
    }

    pub(super) fn push(&mut self, no: LogNo, task: Task) {
        self.tasks.push((no, task));
    }

    /// Deleted logs included: their numbers are not used again.
    pub(super) fn log_count(&self) -> usize {
        self.logs.len()
    }

    pub(super) fn log(&self, no: LogNo) -> Option<&Log> {
        self.logs.get(no.0 as usize)?.as_deref()
    }

    pub(super) fn segment(&self, no: LogNo, base: Offset) -> Option<&Segment> {
        self.log(no)?.segment(base)
    }

    pub(super) fn segment_mut(&mut self, no: LogNo, base: Offset) -> Option<&mut Segment> {
        self.log_mut(no)?.segment_mut(base)
    }

    pub(super) fn mark_scrubbed(&mut self, no: LogNo, began_ms: i64) {
        if let Some(log) = self.log_mut(no) {
            log.scrubbed_ms = Some(began_ms);
        }
    }

    /// Returns how many damaged ranges these bytes were.
    pub(super) fn mark_intact(&mut self, no: LogNo, segment: Offset, bytes: Range<u64>) -> u64 {
        self.log_mut(no).map_or(0, |log| log.heal(segment, bytes))
    }

    pub(super) fn forget_damage(&mut self, no: LogNo, damage: &Damage) {
        if let Some(log) = self.log_mut(no) {
            log.damage.retain(|known| known != damage);
        }
    }

    fn log_mut(&mut self, no: LogNo) -> Option<&mut Log> {
        self.logs.get_mut(no.0 as usize)?.as_deref_mut()
    }
}
