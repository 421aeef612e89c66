//! Chooses what a follower does with a fetch response: a step is proposed, and then passes each precondition in turn.

use std::ops::Range;

use ringfence_engine::formats::batch::BatchHeader;
use ringfence_engine::partition::compaction::Horizon;
use ringfence_engine::store::compaction::MustResync;
use ringfence_engine::store::{LogHandle, PartitionView, Store};
use ringfence_protocol::native::FetchedPartition;

use super::diverged_tails::{self, DivergedTails, Tail};
use super::{Context, tiered};
use crate::metadata_cache::MetadataCache;
use crate::replica::follower::{Follower, Step};
use crate::shard::partitions::Slot;
use crate::{BufSlice, Canary, LeaderEpoch, Offset, WireError};

/// A partition of a response, resolved to the local replica.
pub(super) struct Fetched<'a> {
    pub(super) part: &'a FetchedPartition<BufSlice>,
    pub(super) slot: Slot,
    pub(super) log: LogHandle,
    /// The epoch of the leader that this replica follows.
    pub(super) epoch: LeaderEpoch,
    /// The header of the first batch.
    pub(super) first: Option<BatchHeader>,
    /// The leader has reported which records are in the bucket.
    pub(super) has_span: bool,
    /// A commit may wait for the records, so the store must not pace them.
    pub(super) is_awaited: bool,
}

/// The step that the two logs call for. `own_end` is the local end of the last epoch that both have, if they diverge.
#[inline]
pub(super) fn propose(
    metadata: &MetadataCache,
    follower: &Follower,
    fetched: &Fetched<'_>,
    view: &PartitionView,
    own_end: Option<(LeaderEpoch, Offset)>,
) -> Step {
    match follower.next_step(fetched.part, view, |_| own_end) {
        // Truncating at the log end removes the empty epoch.
        Step::Take if ends_in_empty_epoch(fetched, view) => Step::Cut(view.log_end),
        Step::Rest if is_empty_restored_replica(metadata, fetched, view) => {
            fetched.part.log_start.map_or(Step::Rest, Step::StartAt)
        }
        step => step,
    }
}

/// The leader's records are older than the newest local epoch.
#[inline]
fn ends_in_empty_epoch(fetched: &Fetched<'_>, view: &PartitionView) -> bool {
    let oldest = fetched.first.as_ref().and_then(|header| header.leader_epoch);
    oldest.is_some_and(|epoch| epoch < view.epoch)
}

/// The replicas of a restored topic are in sync from the start, and empty.
fn is_empty_restored_replica(metadata: &MetadataCache, fetched: &Fetched<'_>, view: &PartitionView) -> bool {
    let part = fetched.part;
    let topic = metadata.topic(part.partition.topic);
    view.log_end == Offset(0)
        && (part.error, part.epoch) == (Some(WireError::OffsetOutOfRange), Some(fetched.epoch))
        && topic.is_some_and(|it| it.state.tier.restored.is_some())
}

/// Does what must precede the `proposed` step, and returns the step to take now: [`Step::Rest`] if something is not ready.
/// `to_save` are the offsets that a truncation must save first.
#[inline]
pub(super) fn prepare(
    cx: &mut Context<'_>,
    tails: &mut DivergedTails,
    proposed: Step,
    fetched: &Fetched<'_>,
    to_save: Option<Range<Offset>>,
) -> Result<Step, MustResync> {
    let step = review_stop(cx, proposed, fetched.part);
    if step != Step::Stop && to_save.is_some_and(|offsets| !is_saved(cx, tails, fetched, offsets)) {
        return Ok(Step::Rest);
    }
    let is_ready = match step {
        Step::StartAt(_) => prepare_restart(cx, fetched),
        Step::Take => prepare_append(cx, fetched)?,
        Step::Cut(_) | Step::Again | Step::Rest | Step::Stop => true,
    };
    Ok(if is_ready { step } else { Step::Rest })
}

/// Ends or renews an earlier stop. A leader that has deleted the offsets cannot show that it ever had the records.
#[inline]
fn review_stop(cx: &mut Context<'_>, step: Step, part: &FetchedPartition<BufSlice>) -> Step {
    let id = part.partition;
    if !cx.store.has_stopped(id) || matches!(step, Step::Again | Step::Rest) {
        return step;
    }
    if cx.stopped_at(id).is_some_and(|last| part.log_start > Some(last))
        && !Canary::StopEndsAtLogStart.is_on()
    {
        return Step::Stop;
    }
    if step == Step::Take {
        cx.store.set_stopped(id, false);
    }
    step
}

fn is_saved(
    cx: &mut Context<'_>,
    tails: &mut DivergedTails,
    fetched: &Fetched<'_>,
    offsets: Range<Offset>,
) -> bool {
    let tail = Tail {
        epoch: fetched.epoch,
        offsets,
    };
    with_diverged_tails(cx, tails, |tails, cx| {
        tails.ensure_saved(cx, fetched.part.partition, tail)
    })
}

/// A tiered log is emptied only once this replica knows that the bucket has what it gives up.
fn prepare_restart(cx: &mut Context<'_>, fetched: &Fetched<'_>) -> bool {
    let id = fetched.part.partition;
    let is_ready =
        (fetched.part.error.is_none() || tiered::may_restart(cx, id)) && tiered::adopt_span(cx, id, true);
    if is_ready {
        cx.tier.unfollow(id);
    }
    is_ready
}

/// The leader's remote span and compaction horizon are journaled before its batches.
#[inline]
fn prepare_append(cx: &mut Context<'_>, fetched: &Fetched<'_>) -> Result<bool, MustResync> {
    let id = fetched.part.partition;
    if fetched.has_span && !tiered::adopt_span(cx, id, false) {
        return Ok(false);
    }
    if fetched.part.records.is_empty() {
        return Ok(true);
    }
    let source = fetched.part.outcome.horizon();
    match resync_reason(cx.store, fetched.log, fetched.epoch, source) {
        Some(reason) => Err(reason),
        None => Ok(cx
            .store
            .inherit_horizon(cx.now, id, fetched.epoch, source)
            .is_ok()),
    }
}

/// Why a log needs a full resync, for example because the leader's compaction (`source`) has purged tombstones that this
/// replica never fetched.
#[inline]
pub(super) fn resync_reason(
    store: &Store,
    log: LogHandle,
    epoch: LeaderEpoch,
    source: Horizon,
) -> Option<MustResync> {
    let reason = store.check_source_at(log, epoch, source).err()?;
    (reason != MustResync::MissedTombstones || !Canary::FollowerMissesTombstones.is_on()).then_some(reason)
}

pub(super) fn with_diverged_tails<T>(
    cx: &mut Context<'_>,
    tails: &mut DivergedTails,
    call: impl FnOnce(&mut DivergedTails, &mut diverged_tails::Context<'_>) -> T,
) -> T {
    let mut cx = diverged_tails::Context {
        now: cx.now,
        store: cx.store,
        store_calls: cx.store_calls,
        stats: cx.stats,
        out: &mut cx.out.disk,
    };
    let result = call(tails, &mut cx);
    tails.begin_queued(&mut cx);
    result
}
