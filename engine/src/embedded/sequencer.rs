//! Feeds operations to a store in order and completes them. Sans-IO.
//!
//! Appends and queries of a log overlap. Any other change waits for those before it and holds back those after it.

use std::collections::VecDeque;
use std::ops::Range;
use std::task::Poll;

use foldhash::HashMap;

use super::operation::{Append, Change, Key, Operation, Part, Query, Scope, Span};
use super::pending::Reply;
use super::waiter::{Waiter, wake_all};
use super::{EngineError, Fetched, LogStatus};
use crate::canary::Canary;
use crate::error::{AppendError, CommandError, FenceReason, ReadError};
use crate::formats::batch;
use crate::formats::epochs::EpochOf;
use crate::io::{Completion, DiskOp, OpId};
use crate::limits::BLOCK;
use crate::partition::log::PartitionView;
use crate::partition::requests::{AppendRequest, Appended, ReadBytes, ReadRequest};
use crate::partition::settings::LogSettings;
use crate::store::validation::Checked;
use crate::store::{Outbox, Store, StoreEvent};
use crate::types::{Now, Offset, PartitionId};

/// These keep the store from refusing anything as busy, which would reorder appends.
const MAX_UNACCEPTED_BYTES: usize = 16 << 20;
const MAX_CALLS: usize = 128;
/// Append bytes per turn, so that the device gets work while more appends arrive.
const TURN_BYTES: usize = 512 << 10;
/// Of the partitions that hold only a few current records.
const SMALL_SEGMENT_BYTES: u64 = 1 << 20;

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Operation>,
    /// Operations that are in `calls`.
    calls: usize,
    /// The appends among them.
    unaccepted: usize,
    is_changing: bool,
    is_listed: bool,
    /// Accepted appends with their base and end.
    unsynced: VecDeque<(Offset, Offset, Reply<Offset>)>,
    /// Each waits until the log is durable beyond its offset.
    waiters: Vec<(Offset, Reply<()>)>,
}

impl Queue {
    fn pop_runnable(&mut self) -> Option<Operation> {
        let next = self.waiting.front()?;
        let waits = self.is_changing
            || (next.is_change() && (self.calls > 0 || !self.unsynced.is_empty()))
            || (self.unaccepted > 0 && next.needs_log_end());
        if waits {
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
    queues: HashMap<Key, Queue>,
    /// Logs whose next operation may be able to run.
    runnable: VecDeque<Key>,
    /// Operations that wait for an event of the store, by token.
    calls: HashMap<u64, Operation>,
    max_calls: usize,
    last_token: u64,
    unaccepted_bytes: usize,
    /// Appends that were acknowledged since [`Sequencer::acknowledge`].
    acknowledged: usize,
    /// Their callers, until all events are handled.
    callers: Vec<Waiter>,
}

fn key(id: PartitionId) -> Key {
    Key::of(id).expect("only the sequencer's partitions have calls")
}

impl Sequencer {
    pub(super) fn new(store: Store, settings: LogSettings, open_files: usize) -> Sequencer {
        Sequencer {
            store,
            out: Outbox::default(),
            settings,
            queues: HashMap::default(),
            runnable: VecDeque::new(),
            calls: HashMap::default(),
            // Each call may open a file beyond the limit.
            max_calls: MAX_CALLS.min(open_files / 4),
            last_token: 0,
            unaccepted_bytes: 0,
            acknowledged: 0,
            callers: Vec::new(),
        }
    }

    /// The numbers of the logs that have this part, ascending.
    pub(super) fn logs_with(&self, part: Part) -> Vec<u32> {
        let keys = self.store.partitions().filter_map(|(id, _)| Key::of(id));
        let mut numbers: Vec<u32> = keys.filter(|it| it.part == part).map(|it| it.log).collect();
        numbers.sort_unstable();
        numbers
    }

    /// Whether the partition exists, opened or not.
    pub(super) fn has(&self, key: Key) -> bool {
        self.store.has_partition(key.partition())
    }

    pub(super) fn store(&mut self) -> &mut Store {
        &mut self.store
    }

    pub(super) fn submit(&mut self, key: Key, operation: Operation) {
        self.queue(key).waiting.push_back(operation);
        self.wake(key);
    }

    pub(super) fn complete(&mut self, now: Now, completion: Completion) {
        self.store.handle(now, completion, &mut self.out);
    }

    /// Ends a turn of the loop, and returns the disk operations to submit.
    pub(super) fn turn_end(&mut self, now: Now) -> std::vec::Drain<'_, (OpId, DiskOp)> {
        self.dispatch(now);
        if self.store.next_wake().is_some_and(|due| due <= now.mono) {
            self.store.tick(now, &mut self.out);
        }
        self.store.turn_end(now, &mut self.out);
        self.out.ops.drain(..)
    }

    /// Replies to what has completed. Returns how many appends were acknowledged since the last call, and leaves it to the caller
    /// to wake those who wait for them.
    pub(super) fn acknowledge(&mut self, now: Now, callers: &mut Vec<Waiter>) -> usize {
        self.handle_events(now);
        callers.append(&mut self.callers);
        std::mem::take(&mut self.acknowledged)
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        match !self.out.events.is_empty() || (self.has_room() && !self.runnable.is_empty()) {
            true => Some(0),
            false => self.store.next_wake(),
        }
    }

    /// Stops the store once every operation has completed. Returns the outcome when it has stopped.
    pub(super) fn close(&mut self, now: Now) -> Option<Result<(), EngineError>> {
        let is_done = |queue: &Queue| queue.waiting.is_empty() && queue.unsynced.is_empty();
        if self.calls.is_empty()
            && self.queues.values().all(is_done)
            && self.store.finish_erasure(now, &mut self.out)
        {
            self.store.begin_stop();
        }
        self.store
            .is_stopped()
            .then(|| self.store.fenced().map_or(Ok(()), |reason| Err(reason.into())))
    }

    fn queue(&mut self, key: Key) -> &mut Queue {
        self.queues.entry(key).or_default()
    }

    fn wake(&mut self, key: Key) {
        let queue = self.queue(key);
        if !queue.waiting.is_empty() && !std::mem::replace(&mut queue.is_listed, true) {
            self.runnable.push_back(key);
        }
    }

    fn has_room(&self) -> bool {
        self.unaccepted_bytes < MAX_UNACCEPTED_BYTES && self.calls.len() < self.max_calls
    }

    /// Passes runnable operations to the store. Their journal write waits for the end of the turn.
    pub(super) fn dispatch(&mut self, now: Now) {
        let mut bytes = 0;
        self.handle_events(now);
        while bytes < TURN_BYTES
            && self.has_room()
            && let Some(key) = self.runnable.pop_front()
        {
            let queue = self.queue(key);
            queue.is_listed = false;
            let Some(operation) = queue.pop_runnable() else {
                continue;
            };
            if let Operation::Append(append) = &operation {
                bytes += append.batch.size();
            }
            self.start(now, key.partition(), operation);
            self.handle_events(now);
            self.wake(key);
        }
        wake_all(&mut self.callers);
    }

    fn view(&self, id: PartitionId) -> PartitionView {
        self.store
            .view(id)
            .expect("operations on a deleted log fail before they start")
    }

    /// Keeps an operation until the event with the returned token.
    fn park(&mut self, id: PartitionId, operation: Operation) -> u64 {
        let queue = self.queue(key(id));
        queue.calls += 1;
        queue.unaccepted += usize::from(matches!(operation, Operation::Append(_)));
        queue.is_changing = operation.is_change();
        self.last_token += 1;
        self.calls.insert(self.last_token, operation);
        self.last_token
    }

    fn unpark(&mut self, id: PartitionId, token: u64) -> Option<Operation> {
        let operation = self.calls.remove(&token)?;
        let queue = self.queue(key(id));
        queue.calls -= 1;
        queue.unaccepted -= usize::from(matches!(operation, Operation::Append(_)));
        queue.is_changing = false;
        self.wake(key(id));
        Some(operation)
    }

    fn start(&mut self, now: Now, id: PartitionId, operation: Operation) {
        match operation {
            Operation::Open(reply) => {
                self.create(id);
                self.ensure_epoch(now, id, reply);
            }
            Operation::Append(append) => self.append(now, id, append),
            // A part that recovery has found is deleted without being opened.
            Operation::Change(Change::Delete, reply) if self.has(key(id)) => {
                self.change(now, id, Change::Delete, reply);
            }
            _ if self.store.view(id).is_none() => operation.fail(EngineError::Deleted(id.index)),
            Operation::Query(query) => self.query(now, id, query),
            Operation::Change(Change::StartEpoch(epoch), reply) if i32::try_from(epoch.0).is_err() => {
                reply.send(Err(EngineError::EpochTooLarge));
            }
            // The store would round down to the start of the batch, and so remove records that the caller keeps.
            Operation::Change(Change::Truncate(offset), _) => {
                let offsets = offset..self.view(id).durable_end;
                self.read(now, id, offsets, 1, operation);
            }
            Operation::Change(change, reply) => self.change(now, id, change, reply),
        }
    }

    fn create(&mut self, id: PartitionId) {
        let mut settings = self.settings.clone();
        if key(id).part != Part::Records {
            settings.segment_bytes = settings.segment_bytes.min(SMALL_SEGMENT_BYTES);
        }
        self.store.create(id, "log", settings);
        // The handles check the callers' batches. A rewrite must succeed even if the journal has become smaller.
        self.store.lift_batch_limit(id);
    }

    fn append(&mut self, now: Now, id: PartitionId, append: Append) {
        let found = self
            .store
            .handle_of(id)
            .and_then(|it| Some((it, self.store.served(it)?)));
        let Some((handle, log)) = found else {
            return append.reply.send(Err(EngineError::Deleted(id.index)));
        };
        let log_end = log.log_end();
        if let Some(base) = append.expected.filter(|base| *base != log_end)
            && !Canary::ExpectedOffsetIsIgnored.is_on()
        {
            return append
                .reply
                .send(Err(AppendError::NotNext { base, log_end }.into()));
        }
        assert!(
            self.out.events.is_empty(),
            "an earlier append would lose its place"
        );
        let request = AppendRequest {
            batch: append.batch.0.bytes.clone(),
            token: self.last_token + 1,
            partition: id,
            epoch: log.epoch(),
            begins_anywhere: false,
            is_awaited: true,
        };
        // A `Batch` is valid by construction, so its records are not read again.
        let header = batch::peek(&request.batch).expect("a batch has a header");
        match self
            .store
            .append_at(now, handle, &Checked::new(&request, header), &mut self.out)
        {
            Poll::Ready(result) => self.was_appended(id, append.reply, result),
            Poll::Pending => {
                self.unaccepted_bytes += append.batch.size();
                let token = self.park(id, Operation::Append(append));
                assert_eq!(token, request.token);
            }
        }
    }

    fn was_appended(&mut self, id: PartitionId, reply: Reply<Offset>, result: Result<Appended, AppendError>) {
        match result {
            Ok(at) if Canary::EmbeddedAckBeforeSync.is_on() => reply.send(Ok(at.base)),
            Ok(at) => self.queue(key(id)).unsynced.push_back((at.base, at.end, reply)),
            Err(error) => reply.send(Err(error.into())),
        }
    }

    fn query(&mut self, now: Now, id: PartitionId, query: Query) {
        let view = self.view(id);
        let end = |scope| match scope {
            Scope::Durable => view.durable_end,
            Scope::Pending => view.log_end,
        };
        match query {
            Query::WaitFor(offset, reply) => self.wait_for(id, offset, reply),
            Query::Accepted(reply) => reply.send(Ok(())),
            Query::Read(
                Span {
                    ref offsets,
                    max_bytes,
                    scope,
                },
                _,
            ) => {
                // The store serves no batch that crosses its limit, so only the size keeps a read near its range.
                let (from, to) = (offsets.start, offsets.end.max(offsets.start));
                let max_bytes = match to < end(scope) {
                    true => max_bytes.min(2 * self.store.bytes_between(id, from, to) as usize + BLOCK),
                    false => max_bytes,
                };
                self.read(now, id, from..end(scope), max_bytes, Operation::Query(query));
            }
            Query::Status(scope, reply) => reply.send(Ok(LogStatus {
                start: view.log_start,
                end: end(scope),
                epoch: view.epoch,
                bytes: self.store.bytes_between(id, view.log_start, end(scope)),
            })),
            Query::EpochEnd(epoch, reply) => match self.store.end_offset_for(id, epoch) {
                Ok(found) => reply.send(Ok(found.map(|(epoch, end)| (epoch, end.min(view.durable_end))))),
                Err(_) => {
                    let token = self.park(id, Operation::Query(Query::EpochEnd(epoch, reply)));
                    self.store
                        .read_epochs(now, token, id, EpochOf::End(epoch), &mut self.out);
                }
            },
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
        let waiters = &mut self.queue(key(id)).waiters;
        if waiters.len() == waiters.capacity() {
            waiters.retain(|(_, reply)| !reply.is_abandoned());
        }
        waiters.push((offset, reply));
    }

    fn read(
        &mut self,
        now: Now,
        id: PartitionId,
        offsets: Range<Offset>,
        max_bytes: usize,
        operation: Operation,
    ) {
        let is_one = matches!(&operation, Operation::Query(Query::Read(span, _)) if span.is_one_record());
        let request = ReadRequest {
            token: self.park(id, operation),
            partition: id,
            offset: offsets.start,
            limit: offsets.end,
            max_bytes,
        };
        match is_one {
            true => self.store.read_record(now, request, &mut self.out),
            false => self.store.read(now, request, &mut self.out),
        }
    }

    fn change(&mut self, now: Now, id: PartitionId, change: Change, reply: Reply<()>) {
        let token = self.park(id, Operation::Change(change, reply));
        let (store, out) = (&mut self.store, &mut self.out);
        match change {
            Change::StartEpoch(epoch) => store.begin_epoch(now, token, id, epoch, out),
            Change::Truncate(offset) => store.truncate(now, token, id, offset, out),
            Change::Delete => store.drop_partition(now, token, id, out),
            Change::Trim(offset) => {
                store.set_high_watermark(id, offset);
                store.set_log_start(now, token, id, offset, out);
            }
            Change::Restart(offset) if store.view(id).is_some_and(|it| it.log_start == offset) => {
                store.clear(now, token, id, out);
            }
            Change::Restart(offset) => store.start_at(now, token, id, offset, out),
            Change::Flush => self.was_changed(now, id, token, Ok(())),
        }
    }

    /// A new log has no current epoch, nor has one that was truncated below the epochs in memory.
    fn ensure_epoch(&mut self, now: Now, id: PartitionId, reply: Reply<()>) {
        if self.store.find(id).is_ok_and(|log| !log.epochs.is_empty()) {
            return reply.send(Ok(()));
        }
        match self.store.last_record_epoch(id) {
            Ok(last) => self.change(now, id, Change::StartEpoch(last.unwrap_or_default()), reply),
            Err(_) => {
                let token = self.park(id, Operation::Open(reply));
                self.store
                    .read_epochs(now, token, id, EpochOf::LastRecord, &mut self.out);
            }
        }
    }

    fn handle_events(&mut self, now: Now) {
        while !self.out.events.is_empty() {
            for event in std::mem::take(&mut self.out.events) {
                self.handle(now, event);
            }
        }
    }

    fn handle(&mut self, now: Now, event: StoreEvent) {
        match event {
            StoreEvent::Appended {
                token,
                partition,
                result,
            } => {
                let Some(Operation::Append(Append { batch, reply, .. })) = self.unpark(partition, token)
                else {
                    return;
                };
                self.unaccepted_bytes -= batch.size();
                self.was_appended(partition, reply, result);
            }
            StoreEvent::Durable { partition, end } => {
                let unsynced = &mut self.queues.entry(key(partition)).or_default().unsynced;
                let count = unsynced.partition_point(|append| append.1 <= end);
                let durable = unsynced.drain(..count);
                self.callers
                    .extend(durable.filter_map(|(base, _, reply)| reply.store(Ok(base))));
                self.acknowledged += count;
                let waiters = &mut self.queue(key(partition)).waiters;
                waiters
                    .extract_if(.., |(offset, _)| *offset < end)
                    .for_each(|(_, reply)| reply.send(Ok(())));
                self.wake(key(partition));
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
                (Some(operation), Err(error)) => operation.fail(error.into()),
                (Some(operation), _) => self.start(now, partition, operation),
                (None, _) => {}
            },
            StoreEvent::Done {
                token,
                partition,
                result,
            } => self.was_changed(now, partition, token, result),
            StoreEvent::PartitionFenced { partition, reason } => {
                Key::of(partition)
                    .into_iter()
                    .for_each(|key| self.fail(key, reason));
            }
            StoreEvent::ShardFenced { reason } => {
                let keys = Vec::from_iter(self.queues.keys().copied());
                keys.into_iter().for_each(|key| self.fail(key, reason));
            }
            _ => {}
        }
    }

    fn fail(&mut self, key: Key, reason: FenceReason) {
        self.queue(key).fail(reason);
        self.wake(key);
    }

    fn was_read(&mut self, now: Now, id: PartitionId, token: u64, result: Result<ReadBytes, ReadError>) {
        match self.unpark(id, token) {
            Some(Operation::Query(Query::Read(span, reply))) => {
                reply.send(
                    result
                        .map(|read| Fetched::new(span.offsets, read))
                        .map_err(Into::into),
                );
            }
            Some(Operation::Change(change @ Change::Truncate(offset), reply)) => {
                match result.map(|read| Fetched::new(offset..read.next, read).base()) {
                    Ok(Some(base)) if base < offset => {
                        reply.send(Err(EngineError::InsideBatch { offset, base }));
                    }
                    Ok(_) | Err(ReadError::Damaged { .. }) => self.change(now, id, change, reply),
                    Err(error) => reply.send(Err(error.into())),
                }
            }
            _ => {}
        }
    }

    fn was_changed(&mut self, now: Now, id: PartitionId, token: u64, result: Result<(), CommandError>) {
        let Some(Operation::Change(change, reply)) = self.unpark(id, token) else {
            return;
        };
        match (change, result) {
            (Change::Truncate(_) | Change::Restart(_), Ok(())) => self.ensure_epoch(now, id, reply),
            (Change::Delete, Ok(())) => {
                self.queue(key(id))
                    .fail_waiters(|| EngineError::Deleted(id.index));
                reply.send(Ok(()));
            }
            (_, Err(CommandError::Fenced(reason))) => reply.send(Err(reason.into())),
            (_, result) => reply.send(result.map_err(Into::into)),
        }
    }
}
