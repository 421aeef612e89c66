//! The logs that retention or the cleaner cannot judge before a listing or an index is loaded.
//!
//! Such a log is examined again as soon as its load has succeeded. After a failure it waits for the next round.

use std::collections::BTreeMap;

use super::retention::Step;
use crate::partition::log::Log;
use crate::partition::segment::{IndexState, Segment};
use crate::types::{LogNo, Offset};

/// Indexes that are loaded at once.
const MAX_LOADS: usize = 16;

/// What has to be loaded before a log can be judged.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Missing {
    Listing,
    Index(Offset),
}

/// The examination of one log, which may span many loads.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Examination {
    pub(crate) log: LogNo,
    pub(crate) step: Step,
    /// Indexes to load next. It doubles, so a log with nothing to delete loads only one.
    width: usize,
}

impl Examination {
    pub(crate) fn new(log: LogNo, step: Step) -> Examination {
        Examination { log, step, width: 1 }
    }
}

#[derive(Debug)]
struct Loads {
    examination: Examination,
    /// The segment that is needed, and some that follow it.
    bases: Vec<Offset>,
    /// The needed segment's age was known before, so that does not show whether the load has succeeded.
    needs_intervals: bool,
}

impl Loads {
    fn segments<'a>(&self, logs: &'a [Option<Box<Log>>]) -> impl Iterator<Item = &'a Segment> {
        let log = logs[self.examination.log.0 as usize].as_deref();
        self.bases.iter().filter_map(move |base| log?.segment(*base))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Prerequisites {
    listing: BTreeMap<LogNo, Step>,
    /// These are examined once there is room for a load.
    queued: BTreeMap<LogNo, Step>,
    loading: Vec<Loads>,
}

impl Prerequisites {
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        !(self.loading.is_empty() && self.queued.is_empty())
    }

    pub(crate) fn await_listing(&mut self, examination: Examination) {
        add(&mut self.listing, examination.log, examination.step);
    }

    pub(crate) fn listing_ended(&mut self, no: LogNo, has_succeeded: bool) {
        if let Some(step) = self.listing.remove(&no).filter(|_| has_succeeded) {
            add(&mut self.queued, no, step);
        }
    }

    /// Returns the segments whose indexes must be loaded now.
    pub(crate) fn await_index(&mut self, examination: Examination, log: &Log, base: Offset) -> Vec<Offset> {
        let has_it = |it: &&mut Loads| it.examination.log == examination.log && it.bases.contains(&base);
        if let Some(loads) = self.loading.iter_mut().find(has_it) {
            loads.examination.step = loads.examination.step.max(examination.step);
            return Vec::new();
        }
        let Some(more) = examination.width.min(self.room()).checked_sub(1) else {
            add(&mut self.queued, examination.log, examination.step);
            return Vec::new();
        };
        let later = base.plus(1).min(log.active().base)..log.active().base;
        let unknown = log
            .segments_in(&later)
            .take(more)
            .filter(|it| it.max_timestamp().is_none());
        let bases: Vec<_> = [base].into_iter().chain(unknown.map(|it| it.base)).collect();
        self.loading.push(Loads {
            examination,
            bases: bases.clone(),
            needs_intervals: log.segment(base).is_some_and(|it| it.max_timestamp().is_some()),
        });
        bases
    }

    /// The next examination that can go on.
    pub(crate) fn next_ready(&mut self, logs: &[Option<Box<Log>>]) -> Option<Examination> {
        let has_ended = |loads: &Loads| !loads.segments(logs).any(Segment::is_loading);
        while let Some(at) = self.loading.iter().position(has_ended) {
            let loads = self.loading.remove(at);
            let needed = loads.segments(logs).next();
            let is_loaded = |it: &Segment| {
                if loads.needs_intervals {
                    matches!(it.index, IndexState::Ready(_))
                } else {
                    it.max_timestamp().is_some()
                }
            };
            if needed.is_some_and(is_loaded) {
                let width = MAX_LOADS.min(2 * loads.examination.width);
                return Some(Examination {
                    width,
                    ..loads.examination
                });
            }
        }
        let (log, step) = (self.room() > 0).then(|| self.queued.pop_first())??;
        Some(Examination::new(log, step))
    }

    fn room(&self) -> usize {
        MAX_LOADS - self.loading.iter().map(|it| it.bases.len()).sum::<usize>()
    }
}

/// A later round does not cancel the deletion that an earlier one has begun.
fn add(waiting: &mut BTreeMap<LogNo, Step>, no: LogNo, step: Step) {
    let furthest = waiting.entry(no).or_insert(step);
    *furthest = step.max(*furthest);
}
