//! Connects a follower's [fork check](super::fork_check) to the store and the links.

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::scheduler::IoClass;
use ringfence_engine::store::ReadRequest;
use ringfence_engine::types::{Now, Offset, PartitionId};

use super::LinkId;
use super::fork_check::{ForkCheck, Next, PIECE_BYTES};
use super::link::MAX_IN_FLIGHT;
use crate::canary::Mutant;
use crate::core::event::Outbox;
use crate::core::replica::follower::{Stage, Step};
use crate::core::shard::partition::Partition;
use crate::core::shard::replica_repair::Piece;
use crate::core::shard::{Shard, StoreCall};
use crate::protocol::native::FetchedPartition;

/// How far a partition is checked in this epoch and on this connection.
#[derive(Debug, Default)]
pub(super) struct Probing {
    has_passed: bool,
    check: Option<Box<ForkCheck>>,
    /// Probes whose response may still come, because a late error for an older epoch can take its place.
    outstanding: usize,
}

impl Probing {
    /// Returns whether the fetch that is being sent must be a probe.
    #[inline]
    pub(super) fn begin_fetch(&mut self, is_log_empty: bool) -> bool {
        if !self.has_passed {
            self.has_passed = is_log_empty || Mutant::SkipsForkCheck.is_on();
            self.outstanding = (self.outstanding + usize::from(!self.has_passed)).min(MAX_IN_FLIGHT);
        }
        !self.has_passed
    }

    pub(super) fn is_comparing(&self) -> bool {
        self.check.is_some()
    }
}

impl Shard {
    /// Handles `OffsetOutOfRange`, unless it cannot be the response to a probe. `Cut` stands for a fork.
    #[cold]
    pub(super) fn on_probed(
        &mut self,
        now: Now,
        part: &FetchedPartition<BufSlice>,
        out: &mut Outbox,
    ) -> Option<Step> {
        let id = part.partition;
        let (state, view) = self.partitions.get_mut(&id).zip(self.store.view(id))?;
        let follower = state
            .follower()
            .filter(|it| part.epoch.is_none_or(|epoch| epoch == it.epoch()))?;
        // After a stop, the leader may have committed its side of the fork.
        let committed = Offset(
            follower
                .high_watermark()
                .0
                .saturating_sub(u64::from(self.store.has_stopped(id))),
        );
        let probing = &mut state.attachment.probing;
        probing.outstanding = probing.outstanding.checked_sub(1)?;
        if probing.has_passed {
            return Some(Step::Again);
        }
        probing
            .check
            .get_or_insert_with(|| Box::new(ForkCheck::new(&view, committed, part)));
        Some(match self.poll_fork_check(now, id, out) {
            Some(Next::Passed) => Step::Again,
            Some(Next::ForksAt(offset)) => {
                self.partitions.get_mut(&id)?.attachment.probing.check = None;
                Step::Cut(offset)
            }
            _ => Step::Rest,
        })
    }

    /// Passes a read to a partition's check. Once that has a result, the follower's backoff ends.
    pub(in crate::core::shard) fn on_fork_check_read(
        &mut self,
        now: Now,
        id: PartitionId,
        out: &mut Outbox,
        apply: impl FnOnce(&mut ForkCheck) -> bool,
    ) {
        let state = self.partitions.get_mut(&id);
        if state
            .and_then(|it| it.attachment.probing.check.as_deref_mut())
            .is_some_and(apply)
            && let Some(Next::Passed | Next::ForksAt(_)) = self.poll_fork_check(now, id, out)
            && let Some(follower) = self.partitions.get_mut(&id).and_then(Partition::follower_mut)
            && let Stage::Resting(_) = follower.stage()
        {
            follower.enter(Stage::Ready);
            self.queue_fetch(&id);
        }
    }

    fn poll_fork_check(&mut self, now: Now, id: PartitionId, out: &mut Outbox) -> Option<Next> {
        let state = self.partitions.get_mut(&id)?;
        let (leader, epoch) = (state.follower()?.leader()?, state.assigned_epoch());
        let probing = &mut state.attachment.probing;
        let next = probing.check.as_mut()?.poll(now, self.store_calls.next_key());
        match &next {
            Next::ReadOwn(offsets) => {
                let request = ReadRequest {
                    token: self.store_calls.insert(StoreCall::ForkCheck),
                    partition: id,
                    offset: offsets.start,
                    limit: self.store.view(id).map_or(offsets.end, |view| view.log_end),
                    max_bytes: PIECE_BYTES,
                };
                self.store.read_as(now, IoClass::Read, request, &mut out.disk);
            }
            Next::ReadLeader { token, from, bytes } => {
                let shards = self.metadata.brokers().get(&leader)?.shards.max(1);
                let piece = Piece::for_fork_check(*from, *bytes, epoch, *token);
                self.links
                    .queue_repair_read(LinkId::for_verification(id, leader, shards), id, piece);
            }
            Next::Passed => (probing.has_passed, probing.check) = (true, None),
            Next::Wait | Next::ForksAt(_) => {}
        }
        Some(next)
    }
}
