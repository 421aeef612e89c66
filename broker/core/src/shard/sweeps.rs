//! Jobs that visit many partitions of a shard. A long one takes several turns, so that clients are served in between.

use std::collections::VecDeque;

use ringfence_protocol::native::PartitionStatus;

use super::lag::PartitionCounts;
use super::topic_sizes::TopicSizes;
use crate::PartitionId;
use crate::limits::tuning::{Threshold, Tuning};

#[derive(Debug)]
pub(super) enum Job {
    CheckIsrs {
        is_full: bool,
    },
    Count(PartitionCounts),
    Measure(TopicSizes),
    Report {
        token: u64,
        partitions: Vec<PartitionStatus>,
    },
}

/// Partitions may be deleted before they are visited.
#[derive(Debug)]
pub(super) struct Sweep {
    job: Job,
    left: std::vec::IntoIter<PartitionId>,
}

impl Sweep {
    pub(super) fn new(job: Job, partitions: impl IntoIterator<Item = PartitionId>) -> Sweep {
        Sweep {
            job,
            left: Vec::from_iter(partitions).into_iter(),
        }
    }

    pub(super) fn next_slice<'a>(
        &'a mut self,
        tuning: &Tuning,
    ) -> (&'a mut Job, impl Iterator<Item = PartitionId> + use<'a>) {
        let limit = tuning.limit(Threshold::SweepPartitions);
        tuning.count_if(Threshold::SweepPartitions, self.left.len() > limit);
        (&mut self.job, self.left.by_ref().take(limit))
    }
}

/// The unfinished sweeps, which take turns.
#[derive(Debug, Default)]
pub(super) struct Sweeps(VecDeque<Sweep>);

impl Sweeps {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn has(&self, is_wanted: impl Fn(&Job) -> bool) -> bool {
        self.0.iter().any(|it| is_wanted(&it.job))
    }

    pub(super) fn pop(&mut self) -> Option<Sweep> {
        self.0.pop_front()
    }

    /// Returns the job if it has visited every partition.
    pub(super) fn end_slice(&mut self, sweep: Sweep) -> Option<Job> {
        if sweep.left.len() == 0 {
            return Some(sweep.job);
        }
        self.0.push_back(sweep);
        None
    }
}
