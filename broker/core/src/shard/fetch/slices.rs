//! A fetch with many partitions is opened, read and answered over several turns.
//!
//! Each part is parked when it is first read, because its partition may change before the last one has been read.

use std::ops::Range;

use ringfence_protocol::native::FetchPartition;

use super::source::Source;
use super::{FetchTask, Fetches, Stage, await_epochs};
use crate::limits::tuning::Threshold;
use crate::work::{FetchResult, WorkDone};

#[derive(Debug)]
pub(super) enum Step {
    Open(Vec<(u32, FetchPartition)>),
    Read {
        from: usize,
        parks: bool,
    },
    /// The task has left the table, so nothing wakes it any more.
    Respond(Box<FetchTask>, Vec<(u32, FetchResult)>),
}

impl Step {
    pub(super) const READ_AGAIN: Step = Step::Read {
        from: 0,
        parks: false,
    };
}

fn slice(source: &Source<'_>, from: usize, width: usize) -> Range<usize> {
    from..width.min(from + source.tuning.limit(Threshold::FetchPartitions))
}

impl Fetches {
    #[cold]
    pub(super) fn begin_sliced(
        &mut self,
        source: &Source<'_>,
        task: FetchTask,
        parts: Vec<(u32, FetchPartition)>,
    ) {
        let (call, deadline) = (task.call, task.deadline);
        let key = self.tasks.insert((Stage::Sliced { is_stale: false }, task));
        self.by_call.insert(call, key);
        self.deadlines.insert((deadline, key));
        source.stats.parked_fetches.add(1);
        self.sliced.push_back((key, Step::Open(parts)));
    }

    #[cold]
    pub(in crate::shard) fn run_slice(&mut self, source: &mut Source<'_>) -> Option<WorkDone> {
        let (key, step) = self.sliced.pop_front()?;
        let next = match step {
            Step::Open(parts) => self.open_slice(source, key, parts)?,
            Step::Read { from, parks } => self.read_slice(source, key, from, parks)?,
            Step::Respond(mut task, mut results) => {
                let range = slice(source, results.len(), task.width());
                for (_, slot) in task.slots(range.clone()) {
                    self.waiters.leave(slot, |key| self.tasks.get(key).is_some());
                }
                results.extend(task.results(source, range));
                if results.len() == task.width() {
                    return Some(task.finish(&mut self.shared, results));
                }
                Step::Respond(task, results)
            }
        };
        self.sliced.push_back((key, next));
        None
    }

    fn open_slice(
        &mut self,
        source: &mut Source<'_>,
        key: u64,
        parts: Vec<(u32, FetchPartition)>,
    ) -> Option<Step> {
        let (_, task) = self.tasks.get_mut(key)?;
        match task.open_range(source, &parts, slice(source, task.width(), parts.len())) {
            Ok(()) if task.width() < parts.len() => Some(Step::Open(parts)),
            Ok(()) => Some(Step::Read { from: 0, parks: true }),
            Err(unread) => {
                let task = self.remove_sliced(source, key)?;
                await_epochs(source, task, parts, unread);
                None
            }
        }
    }

    fn read_slice(&mut self, source: &mut Source<'_>, key: u64, from: usize, parks: bool) -> Option<Step> {
        let (stage, task) = self.tasks.get_mut(key)?;
        let range = slice(source, from, task.width());
        task.read(source, &mut self.shared, key, range.clone());
        if parks {
            for (at, slot) in task.slots(range.clone()) {
                self.waiters.add(slot, (key, at));
            }
        }
        if range.end < task.width() {
            Some(Step::Read {
                from: range.end,
                parks,
            })
        } else if *stage == (Stage::Sliced { is_stale: true }) && !task.is_reading() {
            *stage = Stage::Sliced { is_stale: false };
            Some(Step::READ_AGAIN)
        } else if task.is_complete(source.authority.now) {
            let results = Vec::with_capacity(task.width());
            Some(Step::Respond(Box::new(self.remove_sliced(source, key)?), results))
        } else {
            *stage = Stage::Parked;
            None
        }
    }

    fn remove_sliced(&mut self, source: &Source<'_>, key: u64) -> Option<FetchTask> {
        let (_, task) = self.tasks.remove(key)?;
        self.by_call.remove(&task.call);
        self.deadlines.remove(&(task.deadline, key));
        source.stats.parked_fetches.sub(1);
        Some(task)
    }
}
