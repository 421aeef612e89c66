//! Lets the readers of the same old records share one disk read and its buffer, as the page cache would.

use std::collections::VecDeque;

use foldhash::HashMap;

use crate::io::buf::BufSlice;
use crate::io::scheduler::IoClass;
use crate::types::{LogNo, Offset, Pos};

/// A smaller read costs less than waiting for another.
const MIN_BYTES: usize = 128 << 10;

/// A log, a segment, and where a read begins.
pub(in crate::store) type Start = (LogNo, Offset, Pos);

#[derive(Debug)]
struct InFlight {
    job: u64,
    class: IoClass,
    waiters: Vec<u64>,
}

#[derive(Debug, Default)]
pub(super) struct SharedReads {
    in_flight: HashMap<Start, InFlight>,
    /// The verified bytes of reads that had waiters, the oldest first. Further readers are likely to follow.
    recent: VecDeque<(Start, BufSlice)>,
}

impl SharedReads {
    pub(super) fn get(&self, start: Start) -> Option<&BufSlice> {
        self.recent
            .iter()
            .rev()
            .find_map(|(at, bytes)| (*at == start).then_some(bytes))
    }

    /// Returns whether the job waits for another's read. Otherwise it must read itself.
    pub(super) fn join(&mut self, start: Start, len: usize, job: u64, class: IoClass) -> bool {
        if len < MIN_BYTES {
            return false;
        }
        let read = self.in_flight.entry(start).or_insert(InFlight {
            job,
            class,
            waiters: Vec::new(),
        });
        let waits = read.job != job && read.class == class;
        read.waiters.extend(waits.then_some(job));
        waits
    }

    pub(super) fn on_verified(&mut self, start: Start, bytes: &BufSlice, budget: usize) {
        if self
            .in_flight
            .get(&start)
            .is_some_and(|it| !it.waiters.is_empty())
        {
            while self.recent.iter().map(|(_, it)| it.len()).sum::<usize>()
                > budget.saturating_sub(bytes.len())
            {
                self.recent.pop_front();
            }
            self.recent.push_back((start, bytes.clone()));
        }
    }

    /// Ends a job's read, whatever its result, and returns the jobs that waited for it.
    pub(super) fn end(&mut self, start: Start, job: u64) -> Vec<u64> {
        let is_its = self.in_flight.get(&start).is_some_and(|it| it.job == job);
        is_its
            .then(|| self.in_flight.remove(&start))
            .flatten()
            .map_or_else(Vec::new, |it| it.waiters)
    }

    /// The log's records have changed. Its waiters must plan again.
    pub(super) fn forget(&mut self, log: LogNo) {
        self.in_flight.retain(|start, _| start.0 != log);
        self.recent.retain(|(start, _)| start.0 != log);
    }

    pub(super) fn expire(&mut self) {
        self.recent.clear();
    }
}
