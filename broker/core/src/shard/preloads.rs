//! Lets the successor of a coordinator load its partition while the old leader still serves.
//!
//! The coordinator takes the next term early, and its loader's reads come here. They return only committed records, which
//! that term's log begins with. Once the term has begun, the loader reads the rest as any leader does.

use std::collections::BTreeMap;

use ringfence_engine::error::ReadError;
use ringfence_engine::store::{self, ReadBytes, ReadRequest, Store};

use super::partition::{Partition, Role};
use super::partitions::Partitions;
use super::store_events::StoreCall;
use crate::coordinator::{LogOperation, LogResult, READ_BYTES, Term};
use crate::metadata::handovers::{HandoverId, PlannedHandover};
use crate::util::table::Table;
use crate::{Canary, LeaderEpoch, MonoTime, Now, Offset, PartitionId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Read {
    NotRequested,
    /// It waits for records or for its turn.
    From(Offset),
    InStore {
        token: u64,
        from: Offset,
        start: Offset,
    },
    /// It is left to the leader, which can have the log repaired.
    Failed(Offset),
}

#[derive(Debug)]
struct Preload {
    epoch: LeaderEpoch,
    read: Read,
    /// Little has been left to read, or no more could be.
    is_done: bool,
    handover: HandoverId,
    reported: Option<HandoverId>,
}

/// What [`Preloads::poll`] borrows from its shard.
pub(super) struct Context<'a> {
    pub(super) now: Now,
    pub(super) partitions: &'a Partitions,
    pub(super) store: &'a mut Store,
    pub(super) store_calls: &'a mut Table<StoreCall>,
    pub(super) disk: &'a mut store::Outbox,
}

#[derive(Debug, Default)]
pub(super) struct Preloads {
    by_partition: BTreeMap<PartitionId, Preload>,
    has_more: bool,
}

impl Preloads {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.by_partition.is_empty()
    }

    pub(super) fn next_wake(&self) -> Option<MonoTime> {
        (self.has_more && !self.is_empty()).then_some(MonoTime::ZERO)
    }

    pub(super) fn term(&self, partition: PartitionId) -> Option<Term> {
        let epoch = self.by_partition.get(&partition)?.epoch;
        Some(Term { partition, epoch })
    }

    /// Takes the handovers of coordinators to this node. Returns whether the terms have changed.
    pub(super) fn update(
        &mut self,
        partitions: &Partitions,
        inherited: impl Iterator<Item = PlannedHandover>,
    ) -> bool {
        let follows = |it: &PlannedHandover| {
            let state = partitions
                .get(&it.partition)
                .filter(|it| it.role() == Role::Following);
            state.is_some_and(|state| {
                state.assigned_epoch() == it.epoch && state.follower().is_some_and(|it| it.is_in_sync())
            })
        };
        let next = |it: PlannedHandover| (it.partition, (LeaderEpoch(it.epoch.0 + 1), it.id));
        let wanted: BTreeMap<_, _> = inherited.filter(follows).map(next).collect();
        let before = self.by_partition.len();
        self.by_partition.retain(|at, it| {
            wanted.get(at).is_some_and(|(epoch, _)| *epoch == it.epoch)
                || partitions
                    .get(at)
                    .is_some_and(|state| is_elected(state, it.epoch))
        });
        let kept = self.by_partition.len();
        for (at, (epoch, handover)) in wanted {
            let new = Preload {
                epoch,
                read: Read::NotRequested,
                is_done: Canary::SuccessorLoadsLate.is_on(),
                handover,
                reported: None,
            };
            self.by_partition.entry(at).or_insert(new).handover = handover;
        }
        kept != before || kept != self.by_partition.len()
    }

    /// Takes the read of a term that it loads, and returns any other operation.
    pub(super) fn intercept(&mut self, term: Term, operation: LogOperation) -> Option<LogOperation> {
        match (self.by_partition.get_mut(&term.partition), &operation) {
            (Some(it), LogOperation::Read { from, .. }) if it.epoch == term.epoch => {
                (it.read, self.has_more) = (Read::From(*from), true);
                None
            }
            _ => Some(operation),
        }
    }

    /// Starts one turn's reads. Returns those of the terms that have begun.
    pub(super) fn poll(&mut self, mut cx: Context<'_>) -> Vec<(Term, LogOperation)> {
        let (mut begun, mut room) = (Vec::new(), u64::from(READ_BYTES));
        self.has_more = false;
        self.by_partition.retain(|&partition, it| {
            let (Read::From(from) | Read::Failed(from), Some(state)) =
                (it.read, cx.partitions.get(&partition))
            else {
                return true;
            };
            if state.leading(Some(it.epoch)).is_ok() {
                begun.push((
                    Term {
                        partition,
                        epoch: it.epoch,
                    },
                    LogOperation::Read { from, wait_ms: 0 },
                ));
                return false;
            }
            if it.read == Read::From(from) {
                self.has_more |= room == 0;
                if room > 0 {
                    room = room.saturating_sub(it.begin_read(&mut cx, state, from));
                }
            }
            true
        });
        begun
    }

    pub(super) fn on_read(
        &mut self,
        token: u64,
        partition: PartitionId,
        result: Result<ReadBytes, ReadError>,
    ) -> Option<(Term, LogResult)> {
        let it = self.by_partition.get_mut(&partition)?;
        let (from, start) = match it.read {
            Read::InStore {
                token: own,
                from,
                start,
            } if own == token => (from, start),
            _ => return None,
        };
        self.has_more = true;
        match result {
            Ok(read) if read.next > from => {
                it.read = Read::NotRequested;
                let records = read.batches;
                Some((
                    Term {
                        partition,
                        epoch: it.epoch,
                    },
                    LogResult::Preloaded { records, start },
                ))
            }
            Err(ReadError::Busy) => {
                (it.read, self.has_more) = (Read::From(from), false);
                None
            }
            _ => {
                (it.read, it.is_done) = (Read::Failed(from), true);
                None
            }
        }
    }

    /// The handovers that need not wait for this node any longer, each once.
    pub(super) fn take_loaded(&mut self) -> Vec<HandoverId> {
        let done = self.by_partition.values_mut().filter(|it| it.is_done);
        done.filter_map(|it| (it.reported.replace(it.handover) != it.reported).then_some(it.handover))
            .collect()
    }
}

impl Preload {
    /// Returns about how many bytes are left.
    fn begin_read(&mut self, cx: &mut Context<'_>, state: &Partition, from: Offset) -> u64 {
        let partition = state.id();
        let (Some(view), Some(follower)) = (cx.store.view(partition), state.follower()) else {
            return 0;
        };
        let (offset, limit) = (
            from.max(view.log_start),
            follower.high_watermark().min(view.high_watermark),
        );
        let has_stopped =
            self.is_done && (Canary::SuccessorLoadsLate.is_on() || Canary::SuccessorSkipsLastRecords.is_on());
        if offset >= limit || has_stopped {
            self.is_done = true;
            return 0;
        }
        let left = cx.store.bytes_between(partition, offset, limit);
        self.is_done |= left <= READ_BYTES.into();
        let (token, start) = (cx.store_calls.insert(StoreCall::Preload), view.log_start);
        self.read = Read::InStore { token, from, start };
        let request = ReadRequest {
            token,
            partition,
            offset,
            limit,
            max_bytes: READ_BYTES as usize,
        };
        cx.store.read(cx.now, request, cx.disk);
        left
    }
}

fn is_elected(state: &Partition, epoch: LeaderEpoch) -> bool {
    state.assigned_epoch() == epoch && matches!(state.role(), Role::BecomingLeader | Role::Leading)
}
