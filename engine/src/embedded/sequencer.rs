//! Feeds operations to a store in order and completes them. Sans-IO.
//!
//! Appends and queries of a log overlap. Any other change waits for those before it and holds back those after it.

use std::collections::{HashMap, VecDeque};

use super::handle::Reply;
use super::{Batch, EngineError, Fetched, LogStatus};
use crate::canary::Mutant;
use crate::error::{CommandError, FenceReason, ReadError};
use crate::formats::epochs::EpochOf;
use crate::io::{Completion, DiskOp, OpId};
use crate::partition::log::PartitionView;
use crate::partition::requests::{AppendRequest, ReadBytes, ReadRequest};
use crate::partition::settings::LogSettings;
use crate::store::{Outbox, Store, StoreEvent};
use crate::types::{LeaderEpoch, Now, Offset, PartitionId, TopicId};

/// Part of the stored data: every log is a partition of this topic.
const TOPIC: TopicId = TopicId(*b"ringfence-embed\0");
/// These keep the store from refusing anything as busy, which would reorder appends.
const MAX_UNACCEPTED_BYTES: usize = 16 << 20;
const MAX_CALLS: usize = 128;
/// Append bytes per turn, so that the device gets work while more appends arrive.
const TURN_BYTES: usize = 512 << 10;

pub(super) type OnDone = Box<dyn FnOnce(Result<(), EngineError>) + Send>;

pub(super) enum Operation {
    Open(OnDone),
    Append(Batch, Reply<Offset>),
    Query(Query),
    Change(Change, OnDone),
}

pub(super) enum Query {
    Read(Offset, usize, Reply<Fetched>),
    Status(Reply<LogStatus>),
    WaitFor(Offset, Reply<()>),
    EpochEnd(LeaderEpoch, Reply<Option<(LeaderEpoch, Offset)>>),
}

#[derive(Clone, Copy)]
pub(super) enum Change {
    StartEpoch(LeaderEpoch),
    Truncate(Offset),
    Trim(Offset),
    Delete,
}

impl Operation {
    fn fail(self, error: EngineError) {
        match self {
            Operation::Open(done) | Operation::Change(_, done) => done(Err(error)),
            Operation::Append(_, reply) => reply.send(Err(error)),
            Operation::Query(Query::Read(.., reply)) => reply.send(Err(error)),
            Operation::Query(Query::Status(reply)) => reply.send(Err(error)),
            Operation::Query(Query::WaitFor(_, reply)) => reply.send(Err(error)),
            Operation::Query(Query::EpochEnd(_, reply)) => reply.send(Err(error)),
        }
    }
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Operation>,
    /// Operations that are in `calls`.
    calls: usize,
    is_changing: bool,
    is_listed: bool,
    /// Accepted appends with their base and end.
    unsynced: VecDeque<(Offset, Offset, Reply<Offset>)>,
    /// Each waits until the log is durable beyond its offset.
    waiters: Vec<(Offset, Reply<()>)>,
}

impl Queue {
    fn pop_runnable(&mut self) -> Option<Operation> {
        let is_change = matches!(self.waiting.front()?, Operation::Open(_) | Operation::Change(..));
        if self.is_changing || (is_change && (self.calls > 0 || !self.unsynced.is_empty())) {
            return None;
        }
        self.waiting.pop_front()
    }

    fn fail(&mut self, reason: FenceReason) {
        self.unsynced
            .drain(..)
            .for_each(|(.., reply)| reply.send(Err(reason.into())));
        self.fail_waiters(|| reason.into());
    }

    fn fail_waiters(&mut self, error: impl Fn() -> EngineError) {
        self.waiters
            .drain(..)
            .for_each(|(_, reply)| reply.send(Err(error())));
    }
}

pub(super) struct Sequencer {
    store: Store,
    out: Outbox,
    settings: LogSettings,
    queues: HashMap<u32, Queue>,
    /// Logs whose next operation may be able to run.
    runnable: VecDeque<u32>,
    /// Operations that wait for an event of the store, by token.
    calls: HashMap<u64, Operation>,
    last_token: u64,
    unaccepted_bytes: usize,
}

fn partition(index: u32) -> PartitionId {
    PartitionId { topic: TOPIC, index }
}

impl Sequencer {
    pub(super) fn new(store: Store, settings: LogSettings) -> Sequencer {
        Sequencer {
            store,
            out: Outbox::default(),
            settings,
            queues: HashMap::new(),
            runnable: VecDeque::new(),
            calls: HashMap::new(),
            last_token: 0,
            unaccepted_bytes: 0,
        }
    }

    pub(super) fn logs(&self) -> Vec<u32> {
        let ours = self.store.partitions().filter(|(id, _)| id.topic == TOPIC);
        let mut numbers: Vec<u32> = ours.map(|(id, _)| id.index).collect();
        numbers.sort_unstable();
        numbers
    }

    pub(super) fn submit(&mut self, log: u32, operation: Operation) {
        self.queue(log).waiting.push_back(operation);
        self.wake(log);
    }

    pub(super) fn complete(&mut self, now: Now, completion: Completion) {
        self.store.handle(now, completion, &mut self.out);
    }

    /// Ends a turn of the loop, and returns the disk operations to submit.
    pub(super) fn turn_end(&mut self, now: Now) -> std::vec::Drain<'_, (OpId, DiskOp)> {
        self.handle_events(now);
        self.dispatch(now);
        if self.store.next_wake().is_some_and(|due| due <= now.mono) {
            self.store.tick(now, &mut self.out);
        }
        self.store.turn_end(now, &mut self.out);
        self.out.ops.drain(..)
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        match !self.out.events.is_empty() || (self.has_room() && !self.runnable.is_empty()) {
            true => Some(0),
            false => self.store.next_wake(),
        }
    }

    /// Stops the store once every operation has completed. Returns the outcome when it has stopped.
    pub(super) fn close(&mut self) -> Option<Result<(), EngineError>> {
        let is_done = |queue: &Queue| queue.waiting.is_empty() && queue.unsynced.is_empty();
        if self.calls.is_empty() && self.queues.values().all(is_done) {
            self.store.begin_stop();
        }
        self.store
            .is_stopped()
            .then(|| self.store.fenced().map_or(Ok(()), |reason| Err(reason.into())))
    }

    fn queue(&mut self, log: u32) -> &mut Queue {
        self.queues.entry(log).or_default()
    }

    fn wake(&mut self, log: u32) {
        let queue = self.queue(log);
        if !queue.waiting.is_empty() && !std::mem::replace(&mut queue.is_listed, true) {
            self.runnable.push_back(log);
        }
    }

    fn has_room(&self) -> bool {
        self.unaccepted_bytes < MAX_UNACCEPTED_BYTES && self.calls.len() < MAX_CALLS
    }

    fn dispatch(&mut self, now: Now) {
        let mut bytes = 0;
        while bytes < TURN_BYTES
            && self.has_room()
            && let Some(log) = self.runnable.pop_front()
        {
            let queue = self.queue(log);
            queue.is_listed = false;
            let Some(operation) = queue.pop_runnable() else {
                continue;
            };
            if let Operation::Append(batch, _) = &operation {
                bytes += batch.size();
            }
            self.start(now, partition(log), operation);
            self.handle_events(now);
            self.wake(log);
        }
    }

    fn view(&self, id: PartitionId) -> PartitionView {
        self.store
            .view(id)
            .expect("operations on a deleted log fail before they start")
    }

    /// Keeps an operation until the event with the returned token.
    fn park(&mut self, id: PartitionId, operation: Operation) -> u64 {
        let queue = self.queue(id.index);
        queue.calls += 1;
        queue.is_changing = matches!(operation, Operation::Open(_) | Operation::Change(..));
        self.last_token += 1;
        self.calls.insert(self.last_token, operation);
        self.last_token
    }

    fn unpark(&mut self, id: PartitionId, token: u64) -> Option<Operation> {
        let operation = self.calls.remove(&token)?;
        let queue = self.queue(id.index);
        queue.calls -= 1;
        queue.is_changing = false;
        self.wake(id.index);
        Some(operation)
    }

    fn start(&mut self, now: Now, id: PartitionId, operation: Operation) {
        match operation {
            Operation::Open(done) => {
                self.store.create(id, "log", self.settings.clone());
                self.ensure_epoch(now, id, done);
            }
            _ if self.store.view(id).is_none() => operation.fail(EngineError::Deleted(id.index)),
            Operation::Query(Query::WaitFor(offset, reply)) => self.wait_for(id, offset, reply),
            Operation::Append(ref batch, _) => {
                self.unaccepted_bytes += batch.size();
                let request = AppendRequest {
                    batch: batch.0.clone(),
                    token: self.park(id, operation),
                    partition: id,
                    epoch: self.view(id).epoch,
                    begins_anywhere: false,
                    is_awaited: true,
                };
                self.store.append(now, request, &mut self.out);
            }
            Operation::Query(Query::Read(offset, max_bytes, _)) => {
                self.read(now, id, offset, max_bytes, operation);
            }
            Operation::Query(Query::Status(reply)) => {
                let view = self.view(id);
                reply.send(Ok(LogStatus {
                    start: view.log_start,
                    end: view.durable_end,
                    epoch: view.epoch,
                }));
            }
            Operation::Query(Query::EpochEnd(epoch, reply)) => match self.store.end_offset_for(id, epoch) {
                Ok(found) => reply.send(Ok(
                    found.map(|(epoch, end)| (epoch, end.min(self.view(id).durable_end)))
                )),
                Err(_) => {
                    let token = self.park(id, Operation::Query(Query::EpochEnd(epoch, reply)));
                    self.store
                        .read_epochs(now, token, id, EpochOf::End(epoch), &mut self.out);
                }
            },
            Operation::Change(Change::StartEpoch(epoch), done) if i32::try_from(epoch.0).is_err() => {
                done(Err(EngineError::EpochTooLarge));
            }
            // The store would round down to the start of the batch, and so remove records that the caller keeps.
            Operation::Change(Change::Truncate(offset), _) => self.read(now, id, offset, 1, operation),
            Operation::Change(change, done) => self.change(now, id, change, done),
        }
    }

    fn wait_for(&mut self, id: PartitionId, offset: Offset, reply: Reply<()>) {
        let view = self.view(id);
        if view.durable_end > offset {
            return reply.send(Ok(()));
        }
        if let Some(reason) = view.fenced.or(self.store.fenced()) {
            return reply.send(Err(reason.into()));
        }
        let waiters = &mut self.queue(id.index).waiters;
        if waiters.len() == waiters.capacity() {
            waiters.retain(|(_, reply)| !reply.is_abandoned());
        }
        waiters.push((offset, reply));
    }

    fn read(&mut self, now: Now, id: PartitionId, offset: Offset, max_bytes: usize, operation: Operation) {
        let request = ReadRequest {
            token: self.park(id, operation),
            partition: id,
            offset,
            limit: self.view(id).durable_end,
            max_bytes,
        };
        self.store.read(now, request, &mut self.out);
    }

    fn change(&mut self, now: Now, id: PartitionId, change: Change, done: OnDone) {
        let token = self.park(id, Operation::Change(change, done));
        match change {
            Change::StartEpoch(epoch) => self.store.begin_epoch(now, token, id, epoch, &mut self.out),
            Change::Truncate(offset) => self.store.truncate(now, token, id, offset, &mut self.out),
            Change::Delete => self.store.drop_partition(now, token, id, &mut self.out),
            Change::Trim(offset) => {
                self.store.set_high_watermark(id, offset);
                self.store.set_log_start(now, token, id, offset, &mut self.out);
            }
        }
    }

    /// A new log has no current epoch, nor has one that was truncated below the epochs in memory.
    fn ensure_epoch(&mut self, now: Now, id: PartitionId, done: OnDone) {
        if self.store.find(id).is_ok_and(|log| !log.epochs.is_empty()) {
            return done(Ok(()));
        }
        match self.store.last_record_epoch(id) {
            Ok(last) => self.change(now, id, Change::StartEpoch(last.unwrap_or_default()), done),
            Err(_) => {
                let token = self.park(id, Operation::Open(done));
                self.store
                    .read_epochs(now, token, id, EpochOf::LastRecord, &mut self.out);
            }
        }
    }

    fn handle_events(&mut self, now: Now) {
        for event in std::mem::take(&mut self.out.events) {
            self.handle(now, event);
        }
    }

    fn handle(&mut self, now: Now, event: StoreEvent) {
        match event {
            StoreEvent::Appended {
                token,
                partition,
                result,
            } => {
                let Some(Operation::Append(batch, reply)) = self.unpark(partition, token) else {
                    return;
                };
                self.unaccepted_bytes -= batch.size();
                match result {
                    Ok(at) if Mutant::EmbeddedAckBeforeSync.is_on() => reply.send(Ok(at.base)),
                    Ok(at) => self
                        .queue(partition.index)
                        .unsynced
                        .push_back((at.base, at.end, reply)),
                    Err(error) => reply.send(Err(error.into())),
                }
            }
            StoreEvent::Durable { partition, end } => {
                let unsynced = &mut self.queue(partition.index).unsynced;
                let count = unsynced.partition_point(|append| append.1 <= end);
                unsynced
                    .drain(..count)
                    .for_each(|(base, _, reply)| reply.send(Ok(base)));
                let waiters = &mut self.queue(partition.index).waiters;
                waiters
                    .extract_if(.., |(offset, _)| *offset < end)
                    .for_each(|(_, reply)| reply.send(Ok(())));
                self.wake(partition.index);
            }
            StoreEvent::Read {
                token,
                partition,
                result,
            } => self.was_read(now, partition, token, result),
            StoreEvent::EpochsRead {
                token,
                partition,
                result,
            } => match (self.unpark(partition, token), result) {
                (Some(Operation::Query(Query::EpochEnd(_, reply))), Err(error)) => {
                    reply.send(Err(error.into()));
                }
                (Some(Operation::Open(done)), Err(error)) => done(Err(error.into())),
                (Some(operation), _) => self.start(now, partition, operation),
                (None, _) => {}
            },
            StoreEvent::Done {
                token,
                partition,
                result,
            } => self.was_changed(now, partition, token, result),
            StoreEvent::PartitionFenced { partition, reason } => self.fail(partition.index, reason),
            StoreEvent::ShardFenced { reason } => {
                self.logs().into_iter().for_each(|log| self.fail(log, reason));
            }
            _ => {}
        }
    }

    fn fail(&mut self, log: u32, reason: FenceReason) {
        self.queue(log).fail(reason);
        self.wake(log);
    }

    fn was_read(&mut self, now: Now, id: PartitionId, token: u64, result: Result<ReadBytes, ReadError>) {
        match self.unpark(id, token) {
            Some(Operation::Query(Query::Read(offset, _, reply))) => {
                reply.send(result.map(|read| Fetched::new(offset, read)).map_err(Into::into));
            }
            Some(Operation::Change(change @ Change::Truncate(offset), done)) => {
                match result.map(|read| Fetched::new(offset, read).base()) {
                    Ok(Some(base)) if base < offset => done(Err(EngineError::InsideBatch { offset, base })),
                    Ok(_) | Err(ReadError::Damaged { .. }) => self.change(now, id, change, done),
                    Err(error) => done(Err(error.into())),
                }
            }
            _ => {}
        }
    }

    fn was_changed(&mut self, now: Now, id: PartitionId, token: u64, result: Result<(), CommandError>) {
        match (self.unpark(id, token), result) {
            (Some(Operation::Change(Change::Truncate(_), done)), Ok(())) => self.ensure_epoch(now, id, done),
            (Some(Operation::Change(Change::Delete, done)), Ok(())) => {
                self.queue(id.index)
                    .fail_waiters(|| EngineError::Deleted(id.index));
                done(Ok(()));
            }
            (Some(Operation::Change(_, done)), Err(CommandError::Fenced(reason))) => done(Err(reason.into())),
            (Some(Operation::Change(_, done)), result) => done(result.map_err(Into::into)),
            _ => {}
        }
    }
}
