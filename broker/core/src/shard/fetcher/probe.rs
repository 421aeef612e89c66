//! Connects a follower's [fork check](super::fork_check) to the store and the links.

use ringfence_engine::io::scheduler::IoClass;
use ringfence_engine::store::{Outbox, ReadRequest, Store};
use ringfence_protocol::native::FetchedPartition;
use ringfence_protocol::native::replication::ReadKind;

use super::fork_check::{Fork, ForkCheck, Needed, Next, OwnLog, PIECE_BYTES, Resolution, Side, Uncompared};
use super::link::MAX_IN_FLIGHT;
use crate::metadata_cache::MetadataCache;
use crate::replica::follower::Follower;
use crate::shard::StoreCall;
use crate::shard::peer_reads::{PeerRead, PeerReads, Purpose};
use crate::util::table::Table;
use crate::{BufSlice, Canary, LeaderEpoch, NodeId, Now, Offset, PartitionId};

/// What a check borrows from its shard.
pub(super) struct Context<'a> {
    pub(super) now: Now,
    pub(super) id: PartitionId,
    pub(super) follower: &'a Follower,
    pub(super) led_epoch: Option<LeaderEpoch>,
    pub(super) metadata: &'a MetadataCache,
    pub(super) reads: &'a mut PeerReads,
    /// The shard's local reads for checks.
    pub(super) own_reads: &'a mut usize,
    pub(super) store: &'a mut Store,
    pub(super) store_calls: &'a mut Table<StoreCall>,
    pub(super) out: &'a mut Outbox,
}

impl Context<'_> {
    fn own_log(&self, has_unreadable_tail: bool, unreadable_at: Option<Offset>) -> Option<OwnLog> {
        // After a stop, the leader may have committed its side of the fork.
        let doubted = u64::from(self.store.has_stopped(self.id));
        Some(OwnLog {
            view: self.store.view(self.id)?,
            committed: Offset(self.follower.high_watermark().0.saturating_sub(doubted)),
            is_left_behind: !self.follower.is_in_sync() && !self.follower.is_eligible(),
            is_overruled: self.follower.is_overruled(),
            is_voter: self.follower.is_voter(),
            accepted: self.store.accepted_epoch(self.id),
            led: self.led_epoch,
            has_unreadable_tail,
            unreadable_at,
        })
    }

    /// Whether an ISR without this replica has a follower. That one either commits the leader's side of a fork, or stops.
    fn has_other_witness(&self) -> bool {
        let is_candidate = self.follower.is_in_sync() || self.follower.is_eligible();
        let record = self.metadata.partition(self.id);
        !is_candidate && record.is_some_and(|record| record.isr.len() > 1)
    }

    /// Whether the leader could repair its log from another follower in the ISR.
    fn has_other_copy(&self) -> bool {
        let me = self.metadata.node().node;
        let is_other = |node: &NodeId| *node != me && Some(*node) != self.follower.leader();
        let record = self.metadata.partition(self.id);
        record.is_some_and(|record| record.isr.iter().any(is_other))
    }

    fn commits_need_every_replica(&self) -> bool {
        let placed = self
            .metadata
            .topic(self.id.topic)
            .zip(self.metadata.partition(self.id));
        placed.is_some_and(|(topic, record)| {
            topic.settings.min_insync_replicas as usize >= record.replicas.len()
        })
    }
}

/// The state of a check after the response to a probe.
pub(super) enum Probed {
    Comparing,
    Passed,
    Forked(Fork),
    /// The leader cannot read records that this candidate has.
    LeaderUnreadable,
    /// This candidate cannot read records that the leader has committed.
    OwnUnreadable,
}

/// How far a partition is checked in this epoch and on this connection.
#[derive(Debug, Default)]
pub(super) struct Probing {
    has_passed: bool,
    check: Option<Box<ForkCheck>>,
    /// Probes whose response may still come, because a late error for an older epoch can take its place.
    outstanding: usize,
    /// Whose I/O errors the previous check has waited out. A retry, and each step of a truncation, follows a new check.
    awaited: Option<Side>,
    /// The local offset that it has given up on, even if it could compare later ones.
    unreadable_at: Option<Offset>,
}

impl Probing {
    /// Returns whether the fetch that is being sent must be a probe.
    #[inline]
    pub(super) fn begin_fetch(&mut self, is_log_empty: bool) -> bool {
        if !self.has_passed {
            self.has_passed = is_log_empty || Canary::SkipsForkCheck.is_on();
            self.outstanding = (self.outstanding + usize::from(!self.has_passed)).min(MAX_IN_FLIGHT);
        }
        !self.has_passed
    }

    pub(super) fn skip(&mut self) {
        self.has_passed = true;
    }

    pub(super) fn has_passed(&self) -> bool {
        self.has_passed
    }

    pub(super) fn reads_own_log(&self) -> bool {
        self.check.as_ref().is_some_and(|it| it.reads_own_log())
    }

    pub(super) fn is_comparing(&self) -> bool {
        self.check.is_some()
    }

    /// Handles `OffsetOutOfRange`, unless it cannot be the response to a probe.
    #[cold]
    pub(super) fn on_probed(
        &mut self,
        cx: &mut Context<'_>,
        probe: &FetchedPartition<BufSlice>,
    ) -> Option<Probed> {
        let own = cx.own_log(self.awaited == Some(Side::Own), self.unreadable_at)?;
        if probe.epoch.is_some_and(|epoch| epoch != cx.follower.epoch()) {
            return None;
        }
        self.outstanding = self.outstanding.checked_sub(1)?;
        if self.has_passed {
            return Some(Probed::Passed);
        }
        self.check
            .get_or_insert_with(|| Box::new(ForkCheck::new(own, probe)))
            .on_probed(probe);
        Some(match self.poll(cx) {
            Some(Next::Passed) => Probed::Passed,
            Some(Next::Forked(fork)) if !(fork.awaits_commit(probe) && cx.has_other_witness()) => {
                self.end_check();
                Probed::Forked(fork)
            }
            Some(Next::Unreadable(offsets)) => self.resolve(cx, offsets, probe),
            _ => Probed::Comparing,
        })
    }

    fn end_check(&mut self) {
        let check = self.check.take();
        self.awaited = check.as_ref().and_then(|it| it.unread());
        self.unreadable_at = check.and_then(|it| it.unreadable_at());
    }

    fn resolve(
        &mut self,
        cx: &Context<'_>,
        offsets: Uncompared,
        probe: &FetchedPartition<BufSlice>,
    ) -> Probed {
        let needed = Needed {
            for_repair: self.awaited == Some(Side::Leader) && !cx.has_other_copy(),
            for_commit: cx.commits_need_every_replica(),
        };
        self.end_check();
        let follower = cx.follower;
        match offsets.resolve(probe.high_watermark, follower.may_lose_committed(), needed) {
            Resolution::Pass => {
                self.has_passed = true;
                Probed::Passed
            }
            Resolution::Truncate(fork) => Probed::Forked(fork),
            Resolution::TakeOver if follower.is_in_sync() || follower.is_eligible() => {
                Probed::LeaderUnreadable
            }
            Resolution::Withdraw if !Canary::UnreadTailStaysEligible.is_on() => Probed::OwnUnreadable,
            Resolution::TakeOver | Resolution::Withdraw | Resolution::Retry => Probed::Comparing,
        }
    }

    /// Passes a read to the check. Returns whether the check has a result.
    pub(super) fn on_read(
        &mut self,
        cx: &mut Context<'_>,
        apply: impl FnOnce(&mut ForkCheck) -> bool,
    ) -> bool {
        self.check.as_deref_mut().is_some_and(apply)
            && matches!(
                self.poll(cx),
                Some(Next::Passed | Next::Forked(_) | Next::Unreadable(_))
            )
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Option<Next> {
        let (id, leader) = (cx.id, cx.follower.leader()?);
        let next = self.check.as_mut()?.poll(
            cx.store_calls.next_key(),
            cx.reads.has_timed_out(cx.now, Purpose::ForkCheck, id),
        );
        match next {
            Next::ReadOwn(offset) => {
                let request = ReadRequest {
                    token: cx.store_calls.insert(StoreCall::ForkCheck),
                    partition: id,
                    offset,
                    limit: cx.store.view(id).map_or(offset, |view| view.log_end),
                    max_bytes: PIECE_BYTES,
                };
                *cx.own_reads += 1;
                cx.store.read_as(cx.now, IoClass::Read, request, cx.out);
            }
            Next::ReadLeader { token, from, bytes } => {
                let read = PeerRead {
                    node: leader,
                    partition: id,
                    kind: ReadKind::ForkCheck {
                        epoch: cx.follower.epoch(),
                    },
                    offset: from,
                    max_bytes: bytes,
                    token: Some(token),
                };
                cx.reads.begin(cx.now, cx.metadata, read);
            }
            Next::Passed => (self.has_passed, self.check) = (true, None),
            Next::Wait | Next::Forked(_) | Next::Unreadable(_) => {}
        }
        Some(next)
    }
}
