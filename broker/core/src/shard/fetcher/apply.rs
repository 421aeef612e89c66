//! Applies a leader's fetch response to the follower's log: appends, truncations, the log start.

use std::task::Poll;

use ringfence_engine::error::{AppendError, CommandError};
use ringfence_engine::formats::batch;
use ringfence_engine::formats::epochs::EpochOf;
use ringfence_engine::store::compaction::MustResync;
use ringfence_engine::store::validation::Checked;
use ringfence_engine::store::{AppendRequest, Appended, LogHandle, Unread};
use ringfence_protocol::native::FetchedPartition;
use ringfence_protocol::native::replication::FetchOutcome;
use ringfence_protocol::timeline::TruncationCause;

use super::diverged_tails::{self, DivergedTails};
use super::probe::Probed;
use super::steps::{self, Fetched};
use super::{Context, Fetcher, STORE_ERROR_BACKOFF_MS, tiered};
use crate::mailbox::control::ShardEvent;
use crate::mailbox::{Message, Peer};
use crate::replica::follower::{Follower, Stage, Step};
use crate::replica::log_start::is_copied_whole;
use crate::shard::StoreCall;
use crate::shard::epochs::EpochLookupWaiter;
use crate::shard::partitions::{Key, Slot};
use crate::stats::TruncationKind;
use crate::wire::IsrRequest;
use crate::{BufSlice, Canary, LeaderEpoch, NodeId, Offset, PartitionId, WireError};

/// The request with which an eligible replica gives up its eligibility, so that it may truncate below damage or be
/// resynced.
pub(super) fn leave_eligible_request(partition: PartitionId, follower: &Follower) -> Option<(Peer, Message)> {
    let is_needed = follower.is_eligible() && !Canary::DamagedStaysEligible.is_on();
    is_needed.then(|| leave_isr_request(partition, follower))
}

fn leave_isr_request(partition: PartitionId, follower: &Follower) -> (Peer, Message) {
    let request = ShardEvent::AlterIsr {
        partition,
        leader_epoch: follower.epoch(),
        partition_epoch: follower.partition_epoch(),
        isr: IsrRequest::Withdraw,
    };
    (Peer::Control, Message::ShardEvent(request))
}

impl Fetcher {
    pub(in crate::shard) fn on_fetched(
        &mut self,
        cx: &mut Context<'_>,
        key: impl Key,
        from: NodeId,
        part: &FetchedPartition<BufSlice>,
    ) {
        self.on_part(cx, key, from, part, false);
    }

    /// `is_pushed_as_awaited` means that the leader's commits may wait for its records.
    pub(super) fn on_part(
        &mut self,
        cx: &mut Context<'_>,
        key: impl Key,
        from: NodeId,
        part: &FetchedPartition<BufSlice>,
        is_pushed_as_awaited: bool,
    ) {
        let Some(state) = cx.partitions.get(key) else {
            return;
        };
        let (Some(log), Some(follower)) = (state.log(), state.follower()) else {
            return;
        };
        let is_expected = follower.leader() == Some(from) && matches!(follower.stage(), Stage::Asking(_));
        let Some(view) = cx.store.view_at(log).filter(|_| is_expected) else {
            return;
        };
        let id = part.partition;
        if let Some(committed) = part.high_watermark.filter(|_| !follower.is_in_sync()) {
            cx.latency_probe
                .backlog
                .on_fetched(cx.now.instant(), id, view.log_end, committed);
        }
        let outcome = part.outcome;
        let common_epoch = outcome.divergence().map(|it| it.epoch);
        let own_end = match common_epoch.map(|epoch| (epoch, cx.store.end_offset_for(id, epoch))) {
            None => None,
            Some((_, Ok(end))) => end,
            Some((epoch, Err(Unread))) => {
                let response = Box::new(part.clone());
                let waiter = EpochLookupWaiter::Diverged { from, response };
                cx.read_epochs(id, EpochOf::End(epoch), waiter);
                return;
            }
        };
        // A follower hears that it is in the ISR only after the leader has begun to wait for it.
        let may_be_joining = is_pushed_as_awaited || part.high_watermark <= Some(view.log_end);
        let fetched = Fetched {
            is_awaited: follower.is_in_sync()
                || (may_be_joining && !Canary::JoinerPacesAwaitedRecords.is_on()),
            part,
            slot: state.slot(),
            log,
            epoch: follower.epoch(),
            first: part.records.first().and_then(|piece| batch::peek(piece)),
            has_span: state.tier.leader_span.is_some(),
        };
        let step = steps::propose(cx.metadata, follower, &fetched, &view, own_end);
        let to_save = common_epoch.and_then(|common| follower.offsets_to_save(step, common, &view));
        if part.error == Some(WireError::OffsetOutOfRange)
            && let Some(Some(probed)) = self.with_probing(cx, id, |probing, cx| probing.on_probed(cx, part))
        {
            return self.follow_probe(cx, from, probed, &fetched);
        }
        match steps::prepare(cx, &mut self.diverged_tails, step, &fetched, to_save) {
            Ok(step) => self.apply_step(cx, from, step, &fetched),
            Err(reason) => self.resync(cx, id, reason),
        }
    }

    fn follow_probe(&mut self, cx: &mut Context<'_>, from: NodeId, probed: Probed, fetched: &Fetched<'_>) {
        let part = fetched.part;
        match probed {
            Probed::Passed => self.apply_step(cx, from, Step::Again, fetched),
            Probed::Comparing => self.apply_step(cx, from, Step::Rest, fetched),
            Probed::Forked(fork) => {
                self.on_fetched(cx, &part.partition, from, &fork.as_response(fetched.epoch, part));
            }
            Probed::LeaderUnreadable => self.claim_unreadable(cx, from, fetched.slot),
            Probed::OwnUnreadable => self.withdraw(cx, from, fetched),
        }
    }

    fn claim_unreadable(&mut self, cx: &mut Context<'_>, leader: NodeId, slot: Slot) {
        if let Some(state) = cx.partitions.get_mut(slot) {
            tracing::warn!(partition = %state.id(), leader = leader.0, "the leader cannot read its newest records; asking to replace it");
            state.follower_mut().into_iter().for_each(Follower::claim);
            cx.stats.replicas_stopped.add(1);
        }
    }

    /// An ISR member leaves by its lag, and comes here again if that makes it eligible.
    fn withdraw(&mut self, cx: &mut Context<'_>, leader: NodeId, fetched: &Fetched<'_>) {
        let follower = cx.partitions.get(fetched.slot).and_then(|state| state.follower());
        let request = follower.and_then(|it| leave_eligible_request(fetched.part.partition, it));
        cx.out.messages.extend(request);
        self.apply_step(cx, leader, Step::Rest, fetched);
    }

    pub(in crate::shard) fn with_diverged_tails<T>(
        &mut self,
        cx: &mut Context<'_>,
        call: impl FnOnce(&mut DivergedTails, &mut diverged_tails::Context<'_>) -> T,
    ) -> T {
        steps::with_diverged_tails(cx, &mut self.diverged_tails, call)
    }

    /// Takes the high watermark from a response whose fetch was already ended by a late error for an older epoch. The
    /// leader does not send that value again. It is safe to use, because a successful fetch in this epoch shows that
    /// the whole local log matches.
    pub(super) fn on_late_response(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        part: &FetchedPartition<BufSlice>,
    ) {
        let id = part.partition;
        let follower = cx.partitions.get_mut(&id).and_then(|state| state.follower_mut());
        if let (Some(follower), Some(view)) = (follower, cx.store.view(id))
            && let (None, None, Some(leader_high_watermark)) =
                (part.error, part.outcome.divergence(), part.high_watermark)
            && (follower.leader(), part.epoch) == (Some(from), Some(follower.epoch()))
            && matches!(follower.stage(), Stage::Ready | Stage::Resting(_))
        {
            follower.on_leader_high_watermark(leader_high_watermark, view.log_end);
            cx.publish_follower_watermark(&id);
        }
    }

    /// Clears the log once no clean election can choose this replica.
    pub(super) fn resync(&mut self, cx: &mut Context<'_>, id: PartitionId, reason: MustResync) {
        let follower = cx.partitions.get(&id).and_then(|state| state.follower());
        let (Some(follower), Some(view)) = (follower, cx.store.view(id)) else {
            return;
        };
        let must_keep = !follower.may_truncate_further() || cx.stopped_at(id).is_some();
        if must_keep || !matches!(follower.stage(), Stage::Ready | Stage::Asking(_)) {
            cx.out.messages.extend(leave_eligible_request(id, follower));
            self.fetch_later(cx, id);
            return;
        }
        let bytes = cx.store.bytes_between(id, view.log_start, view.log_end);
        tracing::info!(partition = %id, from = view.log_end.0, to = view.log_start.0, bytes, cause = TruncationKind::BegunAnew.name(), "{reason}; truncating fully and resyncing");
        cx.stats.cut(TruncationKind::BegunAnew, bytes);
        cx.record_truncation(
            id,
            view.log_start,
            TruncationCause::Compacted {
                reason: reason.to_string(),
            },
        );
        if let Some(state) = cx.partitions.get_mut(&id) {
            state.invalidate_reports();
            self.links.end_open_fetch(state);
            state
                .follower_mut()
                .into_iter()
                .for_each(|follower| follower.clear(view.log_start));
        }
        let token = cx.begin_log_change(id);
        cx.store.clear(cx.now, token, id, &mut cx.out.disk);
    }

    /// Carries out the `step` that [`Follower::next_step`] chose for a response.
    fn apply_step(&mut self, cx: &mut Context<'_>, from: NodeId, step: Step, fetched: &Fetched<'_>) {
        let (part, slot, id) = (fetched.part, fetched.slot, fetched.part.partition);
        let (Some(view), Some(state)) = (cx.store.view_at(fetched.log), cx.partitions.get_mut(slot)) else {
            return;
        };
        if step != Step::Take {
            state.invalidate_reports();
            self.links.end_open_fetch(state);
        }
        let Some(follower) = state.follower_mut() else {
            return;
        };
        match step {
            Step::Take => {
                follower.on_leader_high_watermark(part.high_watermark.unwrap_or(Offset(0)), view.log_end);
                follower.enter(Stage::Busy);
                state.on_successful_fetch();
                cx.publish_follower_watermark(slot);
                self.append_fetched(cx, fetched);
            }
            Step::Cut(offset) => self.truncate_diverged(cx, from, offset, fetched),
            Step::StartAt(offset) => self.restart_log(cx, from, offset, fetched),
            Step::Again => {
                follower.enter(Stage::Ready);
                self.queue_fetch(cx, slot);
            }
            Step::Rest => {
                let pause = state.next_backoff_ms();
                self.links.back_off(state, cx.now.instant().after_ms(pause));
            }
            Step::Stop => {
                tracing::error!(
                    partition = %id, leader = from.0,
                    "the leader lacks records that may be committed; refusing to truncate, replication stopped. Unless a replica that has them \
                     is elected now, see 'A replica has stopped' in docs/troubleshooting.md"
                );
                tracing::debug!(?part, ?view, "the response that stopped it");
                cx.stats.replicas_stopped.add(1);
                follower.stop(part, &view);
                cx.store.set_stopped(id, true);
            }
        }
    }

    /// Truncates the log to `offset`, where it diverges from that of leader `from`.
    fn truncate_diverged(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        offset: Offset,
        fetched: &Fetched<'_>,
    ) {
        let (part, id) = (fetched.part, fetched.part.partition);
        let (Some(view), Some(state)) = (cx.store.view_at(fetched.log), cx.partitions.get_mut(fetched.slot))
        else {
            return;
        };
        let Some(follower) = state.follower_mut() else {
            return;
        };
        let (epoch, common) = (follower.epoch().0, part.outcome.divergence().map(|it| it.epoch.0));
        follower.begin_truncation(offset);
        let may_go_deeper = follower.may_truncate_further();
        let withdrawal = leave_eligible_request(id, follower);
        if follower.is_overruled() && offset < view.high_watermark {
            self.links.reset_probing(state, cx.reads);
        }
        let is_unreadable = std::mem::take(&mut state.truncation_unreadable);
        let goes_deeper = is_unreadable && may_go_deeper;
        cx.out.messages.extend(withdrawal.filter(|_| is_unreadable));
        let bytes = cx.store.bytes_between(id, offset, view.log_end);
        let cause = if offset < view.log_end { TruncationKind::Diverged } else { TruncationKind::EmptyEpoch };
        tracing::info!(
            partition = %id, from = view.log_end.0, to = offset.0, bytes, own_epoch = view.epoch.0, common_epoch = common,
            epoch, leader = from.0, cause = cause.name(), "log diverges from the leader; truncating"
        );
        cx.stats.cut(cause, bytes);
        cx.record_truncation(id, offset, TruncationCause::Diverged);
        let token = cx.begin_log_change(id);
        if goes_deeper {
            tracing::warn!(partition = %id, to = offset.0, "truncation point is unreadable; truncating to an earlier offset");
            cx.store
                .truncate_to_readable(cx.now, token, id, offset, &mut cx.out.disk);
        } else {
            cx.store.truncate(cx.now, token, id, offset, &mut cx.out.disk);
        }
    }

    /// Empties a log that has nothing in common with that of leader `from`. It continues at `offset`.
    fn restart_log(&mut self, cx: &mut Context<'_>, from: NodeId, offset: Offset, fetched: &Fetched<'_>) {
        let (part, id) = (fetched.part, fetched.part.partition);
        let follower = cx
            .partitions
            .get_mut(fetched.slot)
            .and_then(|state| state.follower_mut());
        let (Some(view), Some(follower)) = (cx.store.view_at(fetched.log), follower) else {
            return;
        };
        let (epoch, bytes) = (
            follower.epoch().0,
            cx.store.bytes_between(id, view.log_start, view.log_end),
        );
        tracing::info!(
            partition = %id, from = view.log_end.0, to = offset.0, bytes, own_epoch = view.epoch.0, epoch, leader = from.0,
            cause = TruncationKind::BegunAnew.name(),
            "no overlap with the leader's log; truncating fully and resyncing"
        );
        follower.begin_truncation(offset);
        cx.stats.cut(TruncationKind::BegunAnew, bytes);
        let cause = match part.outcome.divergence() {
            Some(_) => TruncationCause::DivergedBelowStart,
            None => TruncationCause::BehindLogStart {
                leader_start: offset.0,
            },
        };
        cx.record_truncation(id, view.log_start, cause);
        let token = cx.begin_log_change(id);
        let producers = part
            .records
            .first()
            .filter(|_| part.outcome == FetchOutcome::Producers);
        if let (Some(producers), Some(call)) = (producers, cx.store_calls.get_mut(token)) {
            *call = StoreCall::StartAtTail(producers.clone());
        }
        cx.store.start_at(cx.now, token, id, offset, &mut cx.out.disk);
    }

    /// Moves the log start as a response demands; returns the offset at which its batches continue the log.
    fn follow_log_start(&mut self, cx: &mut Context<'_>, fetched: &Fetched<'_>) -> Option<Offset> {
        let (part, id) = (fetched.part, fetched.part.partition);
        let view = cx.store.view_at(fetched.log)?;
        let first = fetched.first.as_ref().filter(|header| is_copied_whole(header));
        let base = first.map_or(view.log_end, |header| header.base_offset);
        // The leader's log starts inside a batch. Batches are copied whole, so the empty log restarts at its base (as in KAFKA-6975); the next
        // response raises the start again.
        if base < view.log_start && view.log_start == view.log_end && !Canary::StartInsideBatchIgnored.is_on()
        {
            cx.partitions.get_mut(&id)?.follower_mut()?.on_truncated(base);
            let token = cx.begin_log_change(id);
            cx.store.start_at(cx.now, token, id, base, &mut cx.out.disk);
            return Some(base);
        }
        if let Some(start) = part.log_start
            && let durable = cx.store.durable_log_start_at(fetched.log)?
            && start > durable
            && start <= view.high_watermark
            && let start = tiered::droppable(cx, id, start)
            && start > durable
        {
            let token = cx.begin_log_change(id);
            cx.store.set_log_start(cx.now, token, id, start, &mut cx.out.disk);
        }
        Some(view.log_end)
    }

    /// Journals the leader's epoch when no batch will carry it, because both logs end at the same offset. See
    /// [`crate::replica::acceptance`].
    fn accept_epoch(&mut self, cx: &mut Context<'_>, fetched: &Fetched<'_>) {
        let (part, id) = (fetched.part, fetched.part.partition);
        let (Some(epoch), Some(view)) = (part.epoch, cx.store.view_at(fetched.log)) else {
            return;
        };
        let is_matched = part.records.is_empty() && part.log_end == Some(view.log_end);
        if is_matched
            && view.epoch != epoch
            && view.log_end > Offset(0)
            && !Canary::FollowersSkipEmptyEpochs.is_on()
        {
            let token = cx.begin_log_change(id);
            cx.store.begin_epoch(cx.now, token, id, epoch, &mut cx.out.disk);
        }
    }

    /// Appends a response's batches. The log start moves first, so that no unverified records remain below the
    /// leader's.
    fn append_fetched(&mut self, cx: &mut Context<'_>, fetched: &Fetched<'_>) {
        let Fetched {
            part,
            slot,
            log,
            is_awaited,
            ..
        } = *fetched;
        let next = self.follow_log_start(cx, fetched);
        self.accept_epoch(cx, fetched);
        let mut taken = part.records.is_empty();
        for piece in &part.records {
            let mut at = 0;
            for (header, bytes) in batch::batches(piece).map_while(Result::ok) {
                let end = at + bytes.len();
                let batch = next.and_then(|next| {
                    if header.base_offset >= next {
                        Some(piece.slice(at..end))
                    } else {
                        // The local log ends inside a run of batches that the leader has compacted away.
                        batch::clip(&header, next, header.next_offset()).map(|rest| BufSlice::copy_of(&rest))
                    }
                });
                if let Some(batch) = batch {
                    taken = true;
                    let token = cx.store_calls.next_key();
                    let request = AppendRequest {
                        token,
                        partition: part.partition,
                        epoch: LeaderEpoch::default(),
                        batch,
                        begins_anywhere: false,
                        is_awaited,
                    };
                    self.append_copy(cx, (slot, log), &request);
                }
                at = end;
            }
        }
        // No batch continued the log. Back off, or the leader would resend the same batch in a tight loop.
        if !taken && let Some(state) = cx.partitions.get_mut(slot) {
            state.failed = true;
        }
        self.fetch_when_idle(cx, slot);
    }

    /// The request's token must be the next key of the store calls.
    #[inline]
    fn append_copy(&mut self, cx: &mut Context<'_>, (slot, log): (Slot, LogHandle), request: &AppendRequest) {
        let result = match &Checked::from_leader(request) {
            Ok(batch) => cx.store.append_at(cx.now, log, batch, &mut cx.out.disk),
            Err(error) => Poll::Ready(Err(AppendError::from(*error))),
        };
        if let Poll::Ready(result) = &result {
            self.on_copied(cx, slot, result);
        } else if let Some(state) = cx.partitions.get_mut(slot) {
            state.pending += 1;
            let token = cx.store_calls.insert(StoreCall::FollowerAppend);
            debug_assert_eq!(token, request.token);
        }
    }

    /// Handles the result of a replicated batch that had to wait in the store.
    pub(in crate::shard) fn on_follower_append(
        &mut self,
        cx: &mut Context<'_>,
        id: PartitionId,
        result: &Result<Appended, AppendError>,
    ) {
        if let Some(state) = cx.partitions.get_mut(&id) {
            state.pending -= 1;
            if state.pending == 0 {
                self.links.settle(state);
            }
            let slot = state.slot();
            self.on_copied(cx, slot, result);
            self.fetch_when_idle(cx, slot);
            self.apply_held(cx, slot);
        }
    }

    fn on_copied(&mut self, cx: &mut Context<'_>, slot: Slot, result: &Result<Appended, AppendError>) {
        let Some(state) = cx.partitions.get_mut(slot) else {
            return;
        };
        let id = state.id();
        match result {
            Ok(appended) => {
                if let Some(follower) = state.follower_mut() {
                    let before = follower.high_watermark();
                    follower.on_appended(appended.end);
                    if follower.high_watermark() > before {
                        cx.publish_follower_watermark(slot);
                    }
                }
            }
            Err(error) => {
                if matches!(error, AppendError::NoSpace | AppendError::Place(_)) && !state.failed {
                    let in_sync = state.follower().filter(|follower| follower.is_in_sync());
                    cx.out
                        .messages
                        .extend(in_sync.map(|follower| leave_isr_request(id, follower)));
                }
                // Log only the first failure: the batches after it fail because of the gap.
                if !state.failed {
                    tracing::debug!(partition = %id, %error, "cannot append a batch from the leader");
                }
                state.failed = true;
            }
        }
    }

    /// Handles the result of a truncation, a log start change or an accepted epoch.
    pub(in crate::shard) fn on_log_changed(
        &mut self,
        cx: &mut Context<'_>,
        id: PartitionId,
        result: &Result<(), CommandError>,
    ) {
        let Some(state) = cx.partitions.get_mut(&id) else {
            return;
        };
        state.pending -= 1;
        if state.pending == 0 {
            self.links.settle(state);
        }
        if *result == Err(CommandError::NoSpace) {
            let in_sync = state.follower().filter(|follower| follower.is_in_sync());
            cx.out
                .messages
                .extend(in_sync.map(|follower| leave_isr_request(id, follower)));
        }
        state.failed |= result.is_err();
        state.truncation_unreadable = matches!(result, Err(CommandError::Unreadable(_)));
        // Lower the high watermark only if it is beyond the log end. After a log start change, batches may still be
        // pending, and the leader does not resend the high watermark that came with them.
        if let (Some(follower), Some(view)) = (state.follower_mut(), cx.store.view(id))
            && view.log_end < follower.high_watermark()
        {
            follower.on_truncated(view.log_end);
        }
        let is_busy = state.follower().is_some_and(|it| it.stage() == Stage::Busy);
        let slot = state.slot();
        if is_busy && state.pending == 0 && !state.failed && state.attachment.open.is_none() {
            self.resume(cx, &id);
        } else {
            self.fetch_when_idle(cx, slot);
            self.apply_held(cx, slot);
        }
    }

    /// Awaits the next part or fetches again once the store has completed all operations on the partition, with a backoff if one failed.
    pub(in crate::shard) fn fetch_when_idle(&mut self, cx: &mut Context<'_>, key: impl Key + Copy) {
        let Some(state) = cx.partitions.get_mut(key).filter(|state| state.pending == 0) else {
            return;
        };
        let failed = std::mem::take(&mut state.failed);
        let busy = |follower: &&mut Follower| follower.stage() == Stage::Busy;
        let Some(follower) = state.follower_mut().filter(busy) else {
            return;
        };
        if failed {
            self.links
                .back_off(state, cx.now.instant().after_ms(STORE_ERROR_BACKOFF_MS));
        } else {
            follower.enter(Stage::Ready);
            let slot = state.slot();
            if !self.await_next_part(cx, slot) {
                self.queue_fetch(cx, slot);
            }
        }
    }
}
