//! Turns a fetch that is ready into a part of a response or push, and records what the follower has been sent.

use ringfence_engine::formats::batch;
use ringfence_engine::partition::compaction::Horizon;
use ringfence_engine::store::Store;
use ringfence_protocol::native::FetchedPartition;
use ringfence_protocol::native::push::PushedPart;
use ringfence_protocol::native::replication::{FetchOutcome, SpanUpdate};

use super::Context;
use super::parked::{FetchState, ParkedFetch, Queues};
use super::session::Session;
use crate::replica::leader::{FollowerIdentity, Leader};
use crate::replica::log_start::is_copied_whole;
use crate::shard::fetch::FetchPart;
use crate::shard::partition::Partition;
use crate::shard::partitions::{Slot, not_hosted};
use crate::{BufSlice, Canary, Offset, PartitionId, WireError};

/// Whether a follower's fetch may stay open at the offset `next`.
#[inline]
pub(super) fn may_stream(leader: &Leader, follower_id: FollowerIdentity, next: Offset) -> bool {
    leader.may_stream(follower_id)
        || (!leader.holds_commits(follower_id.node) && leader.may_stream_backlog(follower_id, next))
}

/// Whether the follower is not known to have the leader's log `start` or span, and has answered the last part that had them.
#[inline]
pub(super) fn must_send_starts(
    cx: &Context<'_>,
    leader: &Leader,
    session: &Session,
    fetch: &ParkedFetch,
    start: Offset,
) -> bool {
    let lacks_start = start > Offset(0) && start > leader.log_starts.of(session.follower_id.node);
    (lacks_start
        || (cx.partitions.has_had_tiered() && owes_span(cx.store, leader, session, fetch.part.partition)))
        && !fetch.awaits_starts
        && leader.has_replica(session.follower_id)
}

fn owes_span(store: &Store, leader: &Leader, session: &Session, id: PartitionId) -> bool {
    store
        .remote_span(id)
        .is_some_and(|it| leader.log_starts.lacks_span(session.follower_id.node, it))
}

/// The span that must precede a part, if the follower lacks it.
#[inline(never)]
pub(super) fn span_before(
    cx: &mut Context<'_>,
    session: &Session,
    part: &FetchedPartition<BufSlice>,
) -> Option<SpanUpdate> {
    if !matches!(part.error, None | Some(WireError::OffsetOutOfRange)) {
        return None;
    }
    let leader = cx.partitions.get_mut(&part.partition)?.leader_mut()?;
    // A log that has to restart may be another one than that which got the last span.
    let is_refused = part.error.is_some() || part.outcome.divergence().is_some();
    let span = cx
        .store
        .remote_span(part.partition)
        .filter(|it| is_refused || leader.log_starts.lacks_span(session.follower_id.node, *it))?;
    leader.log_starts.sent_span(session.follower_id, span);
    Some(SpanUpdate {
        partition: part.partition,
        span,
    })
}

#[inline]
pub(super) fn len_of(pieces: &[BufSlice]) -> usize {
    pieces.iter().map(|piece| piece.len()).sum()
}

/// Builds one partition of a response. Checks leadership again, because it may have changed since the read.
#[inline]
pub(super) fn ship(
    cx: &mut Context<'_>,
    session: &Session,
    slot: Slot,
    part: &mut FetchPart,
) -> FetchedPartition<BufSlice> {
    let Some(state) = cx.partitions.get_mut(slot) else {
        return FetchedPartition::failed(part.partition, not_hosted(cx.metadata, part.partition));
    };
    part.error = state.leading(part.epoch).err().or(part.error);
    match state.leader_mut() {
        Some(leader) if part.error.is_none() => record_shipment(leader, session, part),
        _ => {
            part.records.clear();
            // The follower fetches again, and gets the producers with that refusal.
            if state.is_tiered() && part.error == Some(WireError::OffsetOutOfRange) {
                part.error = Some(WireError::OffsetNotAvailable);
            }
        }
    }
    cx.stats.fetched_bytes.add(len_of(&part.records) as u64);
    let mut fetched = part.respond(cx.store, Some(&*state));
    if fetched.error.is_none() && state.leader().is_some_and(Leader::withholds_tail) {
        // A follower accepts an empty epoch when the log ends match.
        fetched.log_end = None;
    }
    if fetched.outcome == FetchOutcome::Plain {
        let horizon = Horizon::new(part.horizon.removed, part.horizon.purged, Offset(0));
        fetched.outcome = FetchOutcome::of_records(&fetched.records, horizon);
    }
    fetched
}

/// Records how a response changes the end and the start of the follower's log.
fn record_shipment(leader: &mut Leader, session: &Session, part: &FetchPart) {
    leader.shipped(session.follower_id, part.next);
    let first = part.records.first().and_then(|piece| batch::peek(piece));
    let base = first
        .filter(is_copied_whole)
        .map_or(part.next, |header| header.base_offset);
    leader.log_starts.shipped(session.follower_id, base);
}

/// Builds the next part of an open fetch, and schedules the one after it if there are more records.
#[inline]
pub(super) fn ship_open(
    cx: &mut Context<'_>,
    session: &mut Session,
    slot: Slot,
    fetch: &mut ParkedFetch,
    queues: &mut Queues,
) -> PushedPart {
    let mut header = fetch.advance();
    let fetched = ship(cx, session, slot, &mut fetch.part);
    let leader = cx.partitions.get(slot).and_then(Partition::leader);
    match leader.filter(|it| fetched.error.is_none() && may_stream(it, session.follower_id, header.next)) {
        None => header.is_last = true,
        Some(leader) => {
            header.wants_position =
                (leader.is_memory() || Canary::AppendedCountsAsSynced.is_on()) && header.first < header.next;
            header.wants_starts =
                must_send_starts(cx, leader, session, fetch, fetched.log_start.unwrap_or_default());
            fetch.awaits_starts |= header.wants_starts;
            if header.next < leader.accepted_end() {
                // It takes its turn after the partitions that are waiting already.
                fetch.enter(FetchState::NoRoom, session, queues);
            }
        }
    }
    PushedPart { header, fetched }
}
