//! The operations in flight, and the jobs that wait for their turn.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::cache::Location;
use crate::util::table::Table;
use crate::{PartitionId, TopicId};

const MAX_RUNNING: usize = 64;

/// Each has at most one operation in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    Identify,
    Log(PartitionId),
    Follow(PartitionId),
    Describe(TopicId),
    Compare(TopicId),
    Purge(TopicId),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    Job {
        job: Job,
        is_upload: bool,
    },
    Index(Location),
    Chunk(Location),
    /// A listing of the bucket's topics, for the comparisons after a start or to find deleted ones.
    FirstListing,
    Search,
}

#[derive(Debug, Default)]
struct Queue {
    order: VecDeque<Job>,
    members: BTreeSet<Job>,
}

impl Queue {
    fn push(&mut self, job: Job) {
        self.order.extend(self.members.insert(job).then_some(job));
    }

    fn pop(&mut self) -> Option<Job> {
        self.order.pop_front().inspect(|job| _ = self.members.remove(job))
    }
}

#[derive(Debug, Default)]
pub(super) struct Jobs {
    purposes: Table<Purpose>,
    /// The token that each job waits for.
    running: BTreeMap<Job, u64>,
    ready: Queue,
    /// They go first when an upload ends, so that no busy partition starves the others.
    awaiting_room: Queue,
    uploads: usize,
    max_uploads: usize,
}

impl Jobs {
    pub(super) fn new(max_uploads: usize) -> Jobs {
        Jobs {
            max_uploads,
            ..Jobs::default()
        }
    }

    pub(super) fn queue(&mut self, job: Job) {
        self.ready.push(job);
    }

    pub(super) fn await_room(&mut self, job: Job) {
        self.awaiting_room.push(job);
    }

    pub(super) fn awaits_room(&self, job: Job) -> bool {
        self.awaiting_room.members.contains(&job)
    }

    pub(super) fn uploads(&self) -> usize {
        self.uploads
    }

    pub(super) fn may_upload(&self) -> bool {
        self.uploads < self.max_uploads
    }

    pub(super) fn has_next(&self) -> bool {
        self.running.len() < MAX_RUNNING
            && (!self.ready.order.is_empty() || (self.may_upload() && !self.awaiting_room.order.is_empty()))
    }

    pub(super) fn next(&mut self) -> Option<Job> {
        self.has_next().then(|| {
            self.may_upload()
                .then(|| self.awaiting_room.pop())
                .flatten()
                .or_else(|| self.ready.pop())
        })?
    }

    /// Returns the operation's token.
    pub(super) fn begin(&mut self, purpose: Purpose) -> u64 {
        let token = self.purposes.insert(purpose);
        if let Purpose::Job { job, is_upload } = purpose {
            self.uploads += usize::from(is_upload);
            let earlier = self.running.insert(job, token);
            debug_assert!(earlier.is_none() && self.uploads <= self.max_uploads);
        }
        token
    }

    pub(super) fn is_running(&self, job: Job, token: u64) -> bool {
        self.running.get(&job) == Some(&token)
    }

    /// Its result is dropped. Its memory counts until then.
    pub(super) fn abandon(&mut self, job: Job) {
        self.running.remove(&job);
    }

    pub(super) fn end(&mut self, token: u64) -> Option<Purpose> {
        let purpose = self.purposes.remove(token)?;
        if let Purpose::Job { job, is_upload } = purpose {
            self.uploads -= usize::from(is_upload);
            self.running.get(&job).filter(|it| **it == token)?;
            self.running.remove(&job);
        }
        Some(purpose)
    }
}
