//! Passes calls to a store in their order, and replies to them. Sans-IO.
//!
//! A change does not wait for the earlier ones to be durable, because the journal keeps their order. Only a deletion, and a
//! truncation that waits for appends or has files to rename, hold back the later calls of their log.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::task::{Poll, ready};

use foldhash::{HashMap, HashSet};

use super::backlog::Backlog;
use super::failure::{Failures, Learned, Notice};
use super::operation::{Ack, Change, ChangeKind, LOGS, LogIds, Query, Scope, Span};
use super::pending::Reply;
use super::queues::{Call, Queues};
use super::waiter::{Waiter, wake_all};
use super::{EngineError, EngineStats, Fetched, LogStatus, upgrade};
use crate::canary::Canary;
use crate::error::{CommandError, FenceReason, ReadError};
use crate::formats::epochs::EpochOf;
use crate::io::{Completion, DiskError, DiskOp, OpId};
use crate::limits::BLOCK;
use crate::partition::log::{Log, PartitionView};
use crate::partition::requests::ReadRequest;
use crate::partition::settings::LogSettings;
use crate::store::write::{Begun, Part};
use crate::store::{Outbox, Store, StoreEvent};
use crate::types::{Now, Offset, PartitionId, TopicId};

const MAX_CALLS: usize = 128;
/// Bytes of changes per turn, so that the device gets work while more arrive.
const TURN_BYTES: usize = 512 << 10;
/// Leaves room for more records than a disk can hold.
const MAX_OFFSET: Offset = Offset(1 << 62);

/// A change that is in the journal.
struct Unsynced {
    /// The sequence number of its last record.
    seq: u64,
    ack: Ack,
    /// The logs whose queries wait for it.
    logs: LogIds,
}

pub(super) struct Sequencer {
    store: Store,
    out: Outbox,
    settings: LogSettings,
    queues: Queues,
    /// Changes that the store has no room for yet. They are tried again in every turn.
    blocked: Vec<Change>,
    /// Calls that wait for an event of the store, by token.
    underway: HashMap<u64, Call>,
    /// Of both kinds together.
    max_calls: usize,
    last_token: u64,
    turn_bytes: usize,
    unsynced: VecDeque<Unsynced>,
    backlog: Backlog,
    /// They wait for the backlog to shrink.
    writers: Vec<Reply<()>>,
    failures: Failures,
    /// Logs that show a change which the store's fence has left with an unknown outcome.
    uncertain: HashSet<PartitionId>,
    /// The journal's last record before any call.
    recovered_seq: u64,
    /// Handles see by it that the engine has ended.
    life: Arc<()>,
    /// The batches and values that were written, and their bytes.
    written: (u64, u64),
    /// Changes that were acknowledged since [`Sequencer::acknowledge`].
    acknowledged: usize,
    /// Their callers, until all events are handled.
    callers: Vec<Waiter>,
}

impl Sequencer {
    pub(super) fn new(store: Store, settings: LogSettings, backlog: Backlog) -> Sequencer {
        Sequencer {
            // Each call may open a file beyond the limit.
            max_calls: MAX_CALLS.min(store.cfg.open_files / 4),
            recovered_seq: store.commit.taken(),
            store,
            out: Outbox::default(),
            settings,
            queues: Queues::default(),
            blocked: Vec::new(),
            underway: HashMap::default(),
            last_token: 0,
            turn_bytes: 0,
            unsynced: VecDeque::new(),
            backlog,
            writers: Vec::new(),
            failures: Failures::default(),
            uncertain: HashSet::default(),
            life: Arc::default(),
            written: (0, 0),
            acknowledged: 0,
            callers: Vec::new(),
        }
    }

    pub(super) fn store(&mut self) -> &mut Store {
        &mut self.store
    }

    /// What it shares with the handles.
    pub(super) fn shared(&self) -> (Backlog, Learned, Weak<()>) {
        (
            self.backlog.clone(),
            self.failures.learned().clone(),
            Arc::downgrade(&self.life),
        )
    }

    pub(super) fn stats(&self) -> EngineStats {
        EngineStats::of(&self.store, &self.backlog, self.written)
    }

    /// The journal write of a change waits for the end of the turn.
    pub(super) fn submit(&mut self, now: Now, call: Call) {
        if self.has_room() && self.queues.is_free_for(&call) {
            self.start(now, call);
        } else {
            self.queues.push(call);
        }
    }

    /// Replies with the numbers of the topic's logs, as the earlier calls leave them.
    pub(super) fn list(&mut self, now: Now, topic: TopicId, reply: Reply<Vec<u32>>) {
        let is_busy = |id: &PartitionId| id.topic == topic && self.queues.is_busy(*id);
        let ids = self.store.partitions().map(|(id, _)| id);
        let idle = ids.filter(|id| id.topic == topic && !is_busy(id));
        let change = Change {
            logs: self.queues.logs().into_iter().filter(is_busy).collect(),
            kind: ChangeKind::List,
            stamp: self.failures.learned().stamp(),
            ack: Ack::Listed(reply, idle.map(|id| id.index).collect()),
            _charge: None,
        };
        if change.logs.is_empty() {
            self.start(now, Call::Change(change));
        } else {
            self.queues.push(Call::Change(change));
        }
    }

    /// No completion will follow, so the changes in flight have an unknown outcome.
    pub(super) fn on_ring_failed(&mut self, now: Now) {
        self.store.fence_shard(FenceReason::JournalFailed, &mut self.out);
        self.handle_events(now);
    }

    /// Replies once the backlog is below its limit.
    pub(super) fn await_room(&mut self, reply: Reply<()>) {
        self.writers.push(reply);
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
        // Only a broker has a use for them.
        self.store.take_journal_latencies();
        self.out.ops.drain(..)
    }

    /// Replies to what has completed. Returns how many changes were acknowledged since the last call, and leaves it to the caller
    /// to wake those who wait for them.
    pub(super) fn acknowledge(&mut self, now: Now, callers: &mut Vec<Waiter>) -> usize {
        self.handle_events(now);
        callers.append(&mut self.callers);
        // Their callers are not about to submit anything if they wait for calls that were held back.
        std::mem::take(&mut self.acknowledged) * usize::from(!self.queues.has_runnable())
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        if !self.out.events.is_empty() || (self.has_room() && self.queues.has_runnable()) {
            Some(0)
        } else {
            self.store.next_wake()
        }
    }

    /// Stops the store once every call has completed. Returns the outcome when it has stopped.
    pub(super) fn close(&mut self, now: Now) -> Option<Result<(), EngineError>> {
        if self.unsynced.is_empty()
            && !self.queues.has_calls()
            && !self.store.stop.has_begun()
            && self.store.finish_erasure(now, &mut self.out)
        {
            // If only the journal had the last changes, damage there would pass for a crash before they were durable.
            if self.store.commit.taken() > self.recovered_seq {
                self.store.checkpoint.require();
            }
            self.store.begin_stop();
        }
        self.store.is_stopped().then(|| {
            let mut logs = self.store.views().filter(|(id, _)| id.topic == LOGS);
            let fence = self
                .store
                .fenced()
                .or_else(|| logs.find_map(|(_, view)| view.fenced));
            fence.map_or(Ok(()), |reason| Err(reason.into()))
        })
    }

    fn has_room(&self) -> bool {
        self.turn_bytes < TURN_BYTES && self.blocked.len() + self.underway.len() < self.max_calls
    }

    /// Passes the calls that have waited to the store.
    pub(super) fn dispatch(&mut self, now: Now) {
        self.handle_events(now);
        for change in std::mem::take(&mut self.blocked) {
            self.start(now, Call::Change(change));
        }
        while self.has_room()
            && let Some(call) = self.queues.pop()
        {
            self.start(now, call);
        }
        self.turn_bytes = 0;
        if !self.backlog.is_full() {
            self.callers
                .extend(self.writers.drain(..).filter_map(|it| it.store(Ok(()))));
        }
        wake_all(&mut self.callers);
    }

    fn start(&mut self, now: Now, call: Call) {
        self.last_token += 1;
        match call {
            Call::Change(change) => self.change(now, change),
            Call::Query(id, query) => match self.store.view(id) {
                Some(view) => self.query(now, id, view, query),
                None => query.fail(EngineError::Deleted(id.index)),
            },
        }
        self.handle_events(now);
    }

    fn change(&mut self, now: Now, mut change: Change) {
        if let Some(error) = self.refusal(&change) {
            return self.fail(change, error);
        }
        let before = self.store.commit.taken();
        let begun = match self.begin(now, &mut change) {
            Poll::Ready(Ok(Begun::Recorded)) => return self.await_sync(change, before),
            Poll::Ready(Err(error)) => return self.fail(change, error),
            begun => begun,
        };
        for id in &change.logs {
            self.queues.update(*id, |queue| queue.is_halted = true);
        }
        match begun {
            Poll::Pending => self.blocked.push(change),
            Poll::Ready(_) => _ = self.underway.insert(self.last_token, Call::Change(change)),
        }
    }

    /// Why the state of its logs rules a change out. A lasting state says more than a cancellation.
    fn refusal(&mut self, change: &Change) -> Option<EngineError> {
        if change.kind.is_lookup() {
            let is_unknown =
                matches!(change.kind, ChangeKind::List) || self.uncertain.contains(&change.logs[0]);
            return self.store.fenced().filter(|_| is_unknown).map(EngineError::from);
        }
        let cause = self.failures.cancelling(&change.logs, change.stamp);
        let passes_fence = matches!(change.kind, ChangeKind::Delete | ChangeKind::Convert(_));
        let state = change.logs.iter().find_map(|id| match self.store.find(*id) {
            Ok(log) => (self.store.fenced().or(log.fenced.filter(|_| !passes_fence))).map(EngineError::from),
            Err(_) => Some(EngineError::Deleted(id.index)),
        });
        let cause = cause.filter(|_| !Canary::FailureCancelsNothing.is_on());
        state.or_else(|| Some(EngineError::Cancelled(cause?.to_string())))
    }

    fn begin(&mut self, now: Now, change: &mut Change) -> Poll<Result<Begun, EngineError>> {
        let id = change.logs.first().copied().unwrap_or_default();
        let (token, out) = (self.last_token, &mut self.out);
        let log_end = |store: &Store| store.view(id).map(|it| it.log_end);
        let begun = match change.kind {
            ChangeKind::Open { creates } => return self.open(now, id, creates, &mut change.ack),
            ChangeKind::List => {
                change
                    .ack
                    .note_logs(change.logs.iter().filter(|id| self.store.has_partition(**id)));
                Poll::Ready(Ok(Begun::Recorded))
            }
            ChangeKind::Write(ref mut parts) | ChangeKind::Convert(ref mut parts) => {
                return self.write(now, parts, &mut change.ack);
            }
            ChangeKind::Refused(ref mut error) => {
                return Poll::Ready(Err(std::mem::replace(error, EngineError::Closed)));
            }
            ChangeKind::StartEpoch(epoch) if i32::try_from(epoch.0).is_err() => {
                return Poll::Ready(Err(EngineError::EpochTooLarge));
            }
            ChangeKind::StartEpoch(epoch) => self.store.start_epoch(now, id, epoch),
            ChangeKind::Truncate(offset) => self.store.cut(now, token, id, (offset, false), out),
            ChangeKind::Trim(offset) if Some(offset) <= log_end(&self.store) => {
                self.store.trim(now, token, id, offset, out)
            }
            ChangeKind::Trim(offset) | ChangeKind::Reset(offset) if offset >= MAX_OFFSET => {
                return Poll::Ready(Err(EngineError::OffsetTooLarge));
            }
            ChangeKind::Trim(offset) | ChangeKind::Reset(offset) => {
                self.store.cut(now, token, id, (offset, true), out)
            }
            ChangeKind::Delete => {
                self.store.drop_partition(now, token, id, out);
                Poll::Ready(Ok(Begun::Underway))
            }
        };
        begun.map_err(EngineError::from)
    }

    /// A new log has no epoch yet, nor has one that an earlier release truncated below the epochs in memory.
    fn open(
        &mut self,
        now: Now,
        id: PartitionId,
        creates: bool,
        ack: &mut Ack,
    ) -> Poll<Result<Begun, EngineError>> {
        if !self.store.has_partition(id) {
            if !creates && let Ack::Found(_, log) = ack {
                *log = None;
                return Poll::Ready(Ok(Begun::Recorded));
            }
            ready!(self.store.await_room_for_log(now))?;
        }
        self.store.create(id, "log", self.settings.clone());
        if self.store.find(id).is_ok_and(|log| !log.epochs.is_empty()) {
            return Poll::Ready(Ok(Begun::Recorded));
        }
        let Ok(last) = self.store.last_record_epoch(id) else {
            self.store
                .read_epochs(now, self.last_token, id, EpochOf::LastRecord, &mut self.out);
            return Poll::Ready(Ok(Begun::Underway));
        };
        self.store
            .start_epoch(now, id, last.unwrap_or_default())
            .map_err(EngineError::from)
    }

    fn write(&mut self, now: Now, parts: &mut [Part], ack: &mut Ack) -> Poll<Result<Begun, EngineError>> {
        let records: usize = parts.iter().map(Part::records).sum();
        let bytes: usize = parts.iter().map(Part::bytes).sum();
        ready!(self.store.write(now, parts, &mut self.out))?;
        ack.note_offsets(parts);
        self.turn_bytes += bytes;
        self.written = (self.written.0 + records as u64, self.written.1 + bytes as u64);
        Poll::Ready(Ok(Begun::Recorded))
    }

    /// The change's records, if it has any, follow the sequence number `before`.
    fn await_sync(&mut self, change: Change, before: u64) {
        let Change {
            mut logs, kind, ack, ..
        } = change;
        self.resume(&logs);
        if !kind.is_visible_early() && self.store.is_holding(logs[0]) {
            let end = self.store.view(logs[0]).map(|it| it.log_end).unwrap_or_default();
            return self
                .queues
                .update(logs[0], |queue| queue.held.push_back((end, ack)));
        }
        if !kind.is_visible_early() || self.store.commit.taken() == before {
            logs.clear();
        }
        for id in &logs {
            self.queues.update(*id, |queue| queue.unsynced += 1);
        }
        let seq = match kind {
            // It has added no record, and may be for the reads of a store that has failed.
            ChangeKind::Open { .. } if self.store.fenced().is_some() => 0,
            _ if Canary::EmbeddedAckBeforeSync.is_on() => 0,
            _ => self.store.commit.taken(),
        };
        self.unsynced.push_back(Unsynced { seq, ack, logs });
    }

    fn resume(&mut self, logs: &[PartitionId]) {
        for id in logs {
            self.queues.update_existing(*id, |queue| queue.is_halted = false);
        }
    }

    /// Fails a change, and has the later ones of its logs fail too.
    fn fail(&mut self, change: Change, error: EngineError) {
        self.resume(&change.logs);
        if change.kind.is_lookup() {
            return change.ack.fail(error, Notice::default());
        }
        let cause = match &error {
            EngineError::Cancelled(cause) => Arc::from(&**cause),
            own => Arc::from(own.to_string()),
        };
        self.failures.sweep(change.stamp, |id| self.queues.is_busy(id));
        change.ack.fail(error, self.failures.add(&change.logs, &cause));
    }

    /// The fence of a log whose offsets, epochs and value may not be the durable ones.
    fn doubt(&self, id: PartitionId, view: PartitionView) -> Option<FenceReason> {
        let is_damaged = |log: &Log| log.fenced == Some(FenceReason::Damaged);
        view.fenced
            .filter(|_| self.uncertain.contains(&id) || self.store.find(id).is_ok_and(is_damaged))
    }

    fn query(&mut self, now: Now, id: PartitionId, view: PartitionView, query: Query) {
        let token = self.last_token;
        let end = |scope| match scope {
            Scope::Durable => view.durable_end,
            Scope::Pending => view.log_end,
        };
        let finds_records = matches!(&query, Query::Read(span, _) if span.offsets.start < end(span.scope));
        if let Some(reason) = self.doubt(id, view).filter(|_| !finds_records) {
            return query.fail(reason.into());
        }
        match query {
            Query::WaitFor(offset, reply) => return self.wait_for(id, view, offset, reply),
            Query::Value(reply) => {
                let value = self.store.find(id).ok().and_then(|log| log.value.as_deref());
                let fence = self.store.fenced().map(EngineError::from);
                let is_lost = value.is_none() && self.store.has_partition(upgrade::value_of(id));
                let error = fence.or(is_lost.then_some(EngineError::ValueLost(id.index)));
                return reply.send(error.map_or(Ok(value.map(<[u8]>::to_vec)), Err));
            }
            Query::Status(scope, reply) => {
                return reply.send(Ok(LogStatus {
                    start: view.log_start,
                    end: end(scope),
                    epoch: view.epoch,
                    bytes: self.store.bytes_between(id, view.log_start, end(scope)),
                }));
            }
            Query::EpochEnd(epoch, reply) => {
                if let Ok(found) = self.store.end_offset_for(id, epoch) {
                    let within = |end: Offset| end.min(view.durable_end).max(view.log_start);
                    return reply.send(Ok(found.map(|(epoch, end)| (epoch, within(end)))));
                }
                self.store
                    .read_epochs(now, token, id, EpochOf::End(epoch), &mut self.out);
                self.underway
                    .insert(token, Call::Query(id, Query::EpochEnd(epoch, reply)));
            }
            Query::Read(ref span, _) => {
                self.read(now, id, span, end(span.scope));
                self.underway.insert(token, Call::Query(id, query));
            }
        }
        self.queues.update(id, |queue| queue.reads += 1);
    }

    fn wait_for(&mut self, id: PartitionId, view: PartitionView, offset: Offset, reply: Reply<()>) {
        let is_durable = self.queues.update_existing(id, |it| it.unsynced == 0) != Some(false);
        if view.durable_end > offset && is_durable {
            return reply.send(Ok(()));
        }
        if let Some(reason) = view.fenced {
            return reply.send(Err(reason.into()));
        }
        self.queues.update(id, |queue| {
            if queue.waiters.len() == queue.waiters.capacity() {
                queue.waiters.retain(|(_, reply)| !reply.is_abandoned());
            }
            queue.waiters.push((offset, reply));
        });
    }

    fn read(&mut self, now: Now, id: PartitionId, span: &Span, limit: Offset) {
        // The store serves no batch that crosses its limit, so only the size keeps a read near its range.
        let (from, to) = (span.offsets.start, span.offsets.end.max(span.offsets.start));
        let max_bytes = if to < limit {
            (span.max_bytes).min(2 * self.store.bytes_between(id, from, to) as usize + BLOCK)
        } else {
            span.max_bytes
        };
        let request = ReadRequest {
            token: self.last_token,
            partition: id,
            offset: from,
            limit,
            max_bytes,
        };
        if span.is_one_record() {
            self.store.read_record(now, request, &mut self.out);
        } else {
            self.store.read(now, request, &mut self.out);
        }
    }

    fn handle_events(&mut self, now: Now) {
        self.acknowledge_durable();
        while !self.out.events.is_empty() {
            for event in std::mem::take(&mut self.out.events) {
                self.handle(now, event);
            }
        }
    }

    fn acknowledge_durable(&mut self) {
        let durable = self.store.commit.durable_seq();
        while self.unsynced.front().is_some_and(|it| it.seq <= durable)
            && let Some(Unsynced { ack, logs, .. }) = self.unsynced.pop_front()
        {
            for id in logs {
                let end = self.store.view(id).map(|it| it.durable_end);
                self.queues.update(id, |queue| {
                    queue.unsynced -= 1;
                    end.filter(|_| queue.unsynced == 0)
                        .into_iter()
                        .for_each(|end| queue.pass_waiters(end));
                });
            }
            self.succeed(ack);
        }
    }

    fn succeed(&mut self, ack: Ack) {
        self.acknowledged += 1;
        self.callers.extend(ack.succeed());
    }

    fn handle(&mut self, now: Now, event: StoreEvent) {
        match event {
            StoreEvent::Durable { partition, end } => self.became_durable(partition, end),
            StoreEvent::Read { token, result, .. } => {
                if let Some(Call::Query(id, Query::Read(span, reply))) = self.end_call(token) {
                    let fetched = result.map(|read| Fetched::new(span.offsets, read));
                    reply.send(fetched.map_err(|error| self.read_error(id, error)));
                }
            }
            StoreEvent::EpochsRead { token, result, .. } => match (self.end_call(token), result) {
                (Some(Call::Change(change)), Err(error)) => self.fail(change, error.into()),
                (Some(Call::Query(_, query)), Err(error)) => query.fail(error.into()),
                (Some(call), Ok(())) => self.start(now, call),
                (None, _) => {}
            },
            StoreEvent::Done { token, result, .. } => match (self.end_call(token), result) {
                (Some(Call::Change(change)), Ok(())) => self.end_change(change),
                (Some(Call::Change(change)), Err(CommandError::Busy)) => self.blocked.push(change),
                (Some(Call::Change(change)), Err(error)) => {
                    self.uncertain.extend(self.store.fenced().map(|_| change.logs[0]));
                    self.fail(change, error.into());
                }
                (Some(Call::Query(..)) | None, _) => {}
            },
            StoreEvent::PartitionFenced { partition, reason } => {
                self.queues
                    .update_existing(partition, |queue| queue.fail_waiters(|| reason.into()));
            }
            StoreEvent::ShardFenced { reason } => self.fail_unsynced(reason),
            _ => {}
        }
    }

    /// The fence for missing files says what to do about them.
    fn read_error(&self, id: PartitionId, error: ReadError) -> EngineError {
        match (error, self.store.view(id).and_then(|it| it.fenced)) {
            (ReadError::Disk(DiskError::NotFound), Some(reason @ FenceReason::FilesMissing)) => reason.into(),
            (error, _) => error.into(),
        }
    }

    fn end_call(&mut self, token: u64) -> Option<Call> {
        let call = self.underway.remove(&token)?;
        if let Call::Query(id, _) = call {
            self.queues.update(id, |queue| queue.reads -= 1);
        }
        Some(call)
    }

    fn became_durable(&mut self, id: PartitionId, end: Offset) {
        let durable = self.queues.update_existing(id, |queue| {
            queue.pass_waiters(end);
            let count = queue.held.partition_point(|(held, _)| *held <= end);
            queue.held.drain(..count).collect::<Vec<_>>()
        });
        for (_, ack) in durable.into_iter().flatten() {
            self.succeed(ack);
        }
    }

    /// A truncation or a deletion is durable.
    fn end_change(&mut self, change: Change) {
        let id = change.logs[0];
        let end = self.store.view(id).map(|it| it.durable_end);
        self.queues.update(id, |queue| {
            queue.is_halted = false;
            match end {
                Some(end) => queue.pass_waiters(end),
                None => queue.fail_waiters(|| EngineError::Deleted(id.index)),
            }
        });
        self.succeed(change.ack);
    }

    fn fail_unsynced(&mut self, reason: FenceReason) {
        for Unsynced { ack, logs, .. } in std::mem::take(&mut self.unsynced) {
            self.uncertain.extend(logs);
            ack.fail(reason.into(), Notice::default());
        }
        for id in self.queues.logs() {
            self.queues.update(id, |queue| {
                queue.unsynced = 0;
                queue
                    .held
                    .drain(..)
                    .for_each(|(_, ack)| ack.fail(reason.into(), Notice::default()));
                queue.fail_waiters(|| reason.into());
            });
        }
    }
}
