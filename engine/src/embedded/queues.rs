//! Keeps the calls of each log in their order. Only a log that has something to wait for has a queue.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;

use foldhash::HashMap;

use super::EngineError;
use super::operation::{Ack, Change, ChangeKind, Query};
use super::pending::Reply;
use crate::types::{Offset, PartitionId};

pub(super) enum Call {
    Change(Change),
    Query(PartitionId, Query),
}

#[expect(clippy::large_enum_variant, reason = "nearly all are calls")]
enum Waiting {
    Call(Call),
    /// The place of a change of several logs, which is in [`Queues::shared`].
    Shared(u64),
}

#[derive(Default)]
pub(super) struct Queue {
    waiting: VecDeque<Waiting>,
    is_listed: bool,
    /// A change has had its turn, and is not in the journal yet.
    pub(super) is_halted: bool,
    /// Queries that wait for the store.
    pub(super) reads: usize,
    /// Changes that the store shows, and that are not durable yet.
    pub(super) unsynced: usize,
    /// Appends that the store holds back, each with its end.
    pub(super) held: VecDeque<(Offset, Ack)>,
    /// Each waits until the log is durable beyond its offset.
    pub(super) waiters: Vec<(Offset, Reply<()>)>,
}

impl Queue {
    fn admits(&self, next: &Waiting) -> bool {
        let is_free = match next {
            Waiting::Call(Call::Query(_, query)) => self.unsynced == 0 || !query.needs_durable_state(),
            // Another change could remove what an earlier read is about to return.
            Waiting::Call(Call::Change(change)) => {
                self.reads == 0 || matches!(change.kind, ChangeKind::Write(_))
            }
            Waiting::Shared(_) => true,
        };
        is_free && !self.is_halted
    }

    fn is_busy(&self) -> bool {
        !self.waiting.is_empty() || self.is_halted
    }

    fn has_calls(&self) -> bool {
        self.is_busy() || !self.held.is_empty() || self.reads + self.unsynced > 0
    }

    /// Replies to the waiters whose offsets are below `end`.
    pub(super) fn pass_waiters(&mut self, end: Offset) {
        let passed = self.waiters.extract_if(.., |(offset, _)| *offset < end);
        passed.for_each(|(_, reply)| reply.send(Ok(())));
    }

    pub(super) fn fail_waiters(&mut self, error: impl Fn() -> EngineError) {
        self.waiters
            .drain(..)
            .for_each(|(_, reply)| reply.send(Err(error())));
    }
}

#[derive(Default)]
pub(super) struct Queues {
    by_log: HashMap<PartitionId, Queue>,
    /// Logs whose next call may be able to run.
    runnable: VecDeque<PartitionId>,
    /// Changes of several logs, each with the number of queues whose front it has not reached.
    shared: HashMap<u64, (Change, usize)>,
    last_shared: u64,
}

impl Queues {
    /// Whether a new call can run without passing an earlier one.
    pub(super) fn is_free_for(&self, call: &Call) -> bool {
        match call {
            Call::Change(change) => !change.logs.iter().any(|id| self.by_log.contains_key(id)),
            Call::Query(id, _) => !self.by_log.contains_key(id),
        }
    }

    pub(super) fn push(&mut self, call: Call) {
        let id = match call {
            Call::Query(id, _) => id,
            Call::Change(ref change) if change.logs.len() == 1 => change.logs[0],
            Call::Change(change) => return self.push_shared(change),
        };
        self.update(id, |queue| queue.waiting.push_back(Waiting::Call(call)));
    }

    /// All queues get their calls in the same order, so two such changes never wait for each other.
    fn push_shared(&mut self, change: Change) {
        self.last_shared += 1;
        let (key, count) = (self.last_shared, change.logs.len());
        for id in &change.logs {
            self.update(*id, |queue| queue.waiting.push_back(Waiting::Shared(key)));
        }
        self.shared.insert(key, (change, count));
    }

    /// The next call whose turn has come. The logs take turns.
    pub(super) fn pop(&mut self) -> Option<Call> {
        loop {
            let id = self.runnable.pop_front()?;
            let next = self.update(id, |queue| {
                queue.is_listed = false;
                queue.waiting.front().filter(|next| queue.admits(next))?;
                let next = queue.waiting.pop_front()?;
                queue.is_halted = matches!(next, Waiting::Shared(_));
                Some(next)
            });
            match next {
                Some(Waiting::Call(call)) => return Some(call),
                Some(Waiting::Shared(key)) => {
                    let (_, missing) = self.shared.get_mut(&key).expect("it stays until it runs");
                    *missing -= 1;
                    if *missing == 0 {
                        return self.shared.remove(&key).map(|(change, _)| Call::Change(change));
                    }
                }
                None => {}
            }
        }
    }

    /// Changes a log's queue, which is created and removed as needed.
    pub(super) fn update<T>(&mut self, id: PartitionId, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut entry = match self.by_log.entry(id) {
            Entry::Occupied(entry) => entry,
            vacant @ Entry::Vacant(_) => vacant.insert_entry(Queue::default()),
        };
        let queue = entry.get_mut();
        let result = change(queue);
        if !queue.is_listed && queue.waiting.front().is_some_and(|next| queue.admits(next)) {
            queue.is_listed = true;
            self.runnable.push_back(id);
        } else if !queue.has_calls() && queue.waiters.is_empty() {
            entry.remove();
        }
        result
    }

    /// The same if the log has a queue.
    #[inline]
    pub(super) fn update_existing<T>(
        &mut self,
        id: PartitionId,
        change: impl FnOnce(&mut Queue) -> T,
    ) -> Option<T> {
        self.by_log.contains_key(&id).then(|| self.update(id, change))
    }

    pub(super) fn logs(&self) -> Vec<PartitionId> {
        self.by_log.keys().copied().collect()
    }

    /// Whether the store has yet to take a call of the log.
    pub(super) fn is_busy(&self, id: PartitionId) -> bool {
        self.by_log.get(&id).is_some_and(Queue::is_busy)
    }

    pub(super) fn has_runnable(&self) -> bool {
        !self.runnable.is_empty()
    }

    pub(super) fn has_calls(&self) -> bool {
        self.by_log.values().any(Queue::has_calls)
    }
}
