//! Saves a follower's divergent tail to files before it is truncated.
//!
//! A replica that was absent at an election may hold records whose commit it never learned of. If the other replicas were
//! restored from backups, those are the last copies, and nothing tells them from an uncommitted tail.
//!
//! The follower backs off meanwhile, and asks again with each response that demands the truncation. So a save blocks no
//! change of role, and needs no timer for its retries.

use std::collections::BTreeMap;
use std::ops::Range;

use ringfence_engine::error::{CommandError, ReadError};
use ringfence_engine::io::DiskError;
use ringfence_engine::io::scheduler::IoClass;
use ringfence_engine::store::{Outbox, ReadBytes, ReadRequest, Store};

use crate::replica::read_failures::{Failure, ReadFailures};
use crate::shard::StoreCall;
use crate::stats::ShardStats;
use crate::util::table::Table;
use crate::{Canary, LeaderEpoch, Now, Offset, PartitionId};

/// Together these bound the memory of all saves.
const FILE_BYTES: usize = 1 << 20;
const MAX_IN_FLIGHT: usize = 16;

/// What a save borrows from its shard.
pub(in crate::shard) struct Context<'a> {
    pub(super) now: Now,
    pub(super) store: &'a mut Store,
    pub(super) store_calls: &'a mut Table<StoreCall>,
    pub(super) stats: &'a ShardStats,
    pub(super) out: &'a mut Outbox,
}

/// The offsets that the leader of `epoch` lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::shard) struct Tail {
    pub(in crate::shard) epoch: LeaderEpoch,
    pub(in crate::shard) offsets: Range<Offset>,
}

#[derive(Debug)]
struct Save {
    tail: Tail,
    /// The offsets below this are saved or unreadable.
    next: Offset,
    /// The end of the batches that are being written.
    writing_to: Offset,
    /// Once they last, the following index intervals get one attempt each, without a backoff, until a read succeeds.
    read_failures: ReadFailures,
    /// The start of the skipped offsets that end at `next` and are not logged yet.
    skipped_from: Option<Offset>,
    has_warned: bool,
}

impl Save {
    fn new(tail: Tail) -> Save {
        let next = tail.offsets.start;
        Save {
            tail,
            next,
            writing_to: next,
            read_failures: ReadFailures::default(),
            skipped_from: None,
            has_warned: false,
        }
    }

    /// Records a failed read, and returns whether its records count as unreadable.
    fn gives_up(&mut self, now: Now, id: PartitionId) -> bool {
        let failure = self.read_failures.record(now);
        if failure == Failure::First {
            tracing::warn!(partition = %id, offset = self.next.0, "cannot read diverged records to save them; retrying. Check the disk");
        }
        failure == Failure::Lasting || Canary::SaveSkipsErrors.is_on()
    }

    fn skip_to(&mut self, to: Offset) {
        let to = if Canary::SaveEndsAtDamage.is_on() { self.tail.offsets.end } else { to };
        self.skipped_from.get_or_insert(self.next);
        self.next = to.max(self.next.plus(1)).min(self.tail.offsets.end);
    }

    fn log_skipped(&mut self, id: PartitionId) {
        if let Some(from) = self.skipped_from.take() {
            tracing::warn!(partition = %id, from = from.0, to = self.next.0, "diverged records are unreadable and cannot be saved");
        }
    }
}

/// The latest save of each partition.
#[derive(Debug, Default)]
pub(in crate::shard) struct DivergedTails {
    in_flight: BTreeMap<PartitionId, Save>,
    /// Complete, or to be continued.
    idle: BTreeMap<PartitionId, Save>,
    /// Each begins as soon as another ends.
    queued: BTreeMap<PartitionId, Save>,
}

impl DivergedTails {
    /// Returns whether the tail is saved, and otherwise starts or continues that.
    pub(in crate::shard) fn ensure_saved(
        &mut self,
        cx: &mut Context<'_>,
        id: PartitionId,
        tail: Tail,
    ) -> bool {
        if self.in_flight.contains_key(&id) {
            return false;
        }
        let save = self
            .idle
            .remove(&id)
            .or_else(|| self.queued.remove(&id))
            .filter(|save| save.tail == tail);
        self.advance(cx, id, save.unwrap_or_else(|| Save::new(tail)))
    }

    /// Forgets a deleted replica.
    pub(super) fn forget(&mut self, id: PartitionId) {
        self.idle.remove(&id);
        self.unqueue(id);
    }

    /// In another role, the replica may truncate the offsets or commit them.
    pub(super) fn unqueue(&mut self, id: PartitionId) {
        self.queued.remove(&id);
    }

    pub(super) fn is_queued(&self, id: PartitionId) -> bool {
        self.queued.contains_key(&id)
    }

    pub(super) fn begin_queued(&mut self, cx: &mut Context<'_>) {
        while self.in_flight.len() < MAX_IN_FLIGHT
            && let Some((id, save)) = self.queued.pop_first()
        {
            self.advance(cx, id, save);
        }
    }

    /// Reads the next batches. Returns whether the save is complete.
    fn advance(&mut self, cx: &mut Context<'_>, id: PartitionId, mut save: Save) -> bool {
        if save.next >= save.tail.offsets.end {
            save.log_skipped(id);
            self.idle.insert(id, save);
            return true;
        }
        if self.in_flight.len() >= MAX_IN_FLIGHT {
            self.queued.insert(id, save);
            return false;
        }
        let request = ReadRequest {
            token: cx.store_calls.insert(StoreCall::SaveDiverged),
            partition: id,
            offset: save.next,
            limit: save.tail.offsets.end,
            max_bytes: FILE_BYTES,
        };
        self.in_flight.insert(id, save);
        cx.store.read_as(cx.now, IoClass::CatchUp, request, cx.out);
        false
    }

    pub(in crate::shard) fn on_read(
        &mut self,
        cx: &mut Context<'_>,
        id: PartitionId,
        result: Result<ReadBytes, ReadError>,
    ) {
        let Some(mut save) = self.in_flight.remove(&id) else {
            return;
        };
        let offset = save.next;
        match result {
            Ok(read) if read.next > offset => {
                save.log_skipped(id);
                let token = cx.store_calls.insert(StoreCall::SaveDiverged);
                cx.store.save_diverged(token, id, save.tail.epoch, &read, cx.out);
                save.writing_to = read.next;
                save.read_failures.reset();
                self.in_flight.insert(id, save);
                return;
            }
            // Records below the log start were deleted on request.
            Err(ReadError::OutOfRange { log_start, .. }) if log_start > offset => {
                save.log_skipped(id);
                save.next = log_start;
            }
            Err(ReadError::UnknownPartition(_) | ReadError::OutOfRange { .. }) => return,
            Err(ReadError::Damaged { to, .. }) => save.skip_to(to),
            Err(ReadError::Busy | ReadError::Disk(DiskError::TooManyFiles)) => {}
            Ok(_) | Err(ReadError::Disk(_)) if !save.gives_up(cx.now, id) => {}
            Ok(_) | Err(ReadError::Disk(_)) => match cx.store.skip_unreadable(id, offset) {
                Some(to) if to == offset => {}
                Some(to) => save.skip_to(to),
                // The log has become shorter, so the next response names another tail.
                None => return,
            },
        }
        if save.next > offset {
            self.advance(cx, id, save);
        } else {
            self.idle.insert(id, save);
        }
    }

    pub(in crate::shard) fn on_written(
        &mut self,
        cx: &mut Context<'_>,
        id: PartitionId,
        result: &Result<(), CommandError>,
    ) {
        let Some(mut save) = self.in_flight.remove(&id) else {
            return;
        };
        if let Err(error) = result {
            if *error != CommandError::Busy && !std::mem::replace(&mut save.has_warned, true) {
                tracing::warn!(partition = %id, %error, "cannot save diverged records, so the replica waits and retries; check its disk");
            }
            self.idle.insert(id, save);
            return;
        }
        let (from, to) = (save.next.0, save.writing_to.0);
        tracing::info!(partition = %id, from, to, "saved records that the leader lacks to a .diverged file");
        cx.stats.diverged_records_saved.add(to - from);
        save.next = save.writing_to;
        self.advance(cx, id, save);
    }
}
