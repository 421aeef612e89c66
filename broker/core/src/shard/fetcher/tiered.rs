//! How a follower of a tiered partition adopts its leader's two starts: that of the whole log at once, and the local one only as far as
//! its own broker has seen the records in the bucket.

use ringfence_engine::formats::remote_span::RemoteSpan;
use ringfence_engine::store::Store;
use ringfence_protocol::native::replication::SpanUpdate;

use super::Context;
use crate::shard::partition::Partition;
use crate::{Canary, NodeId, Offset, PartitionId};

/// Keeps a span from node `from` for the part that follows it.
#[cold]
pub(super) fn keep_span(cx: &mut Context<'_>, from: NodeId, update: &SpanUpdate) {
    if let Some(state) = cx.partitions.get_mut(&update.partition)
        && state.follower().is_some_and(|it| it.leader() == Some(from))
    {
        state.tier.leader_span = Some(update.span);
    }
}

/// Records the span that the leader has sent. A log that restarts takes its start too, because an unclean election reuses offsets.
///
/// Returns false if the store has refused it. The local start must not move then.
#[cold]
pub(super) fn adopt_span(cx: &mut Context<'_>, id: PartitionId, restarts: bool) -> bool {
    let (Some(state), Some(own), Some(view)) = (
        cx.partitions.get_mut(&id),
        cx.store.remote_span(id),
        cx.store.view(id),
    ) else {
        return true;
    };
    let Some(mut span) = state
        .tier
        .leader_span
        .filter(|it| it.generation == own.generation)
    else {
        return true;
    };
    // A leader that has not reached the bucket since its upgrade knows less than this replica may.
    if span.end == Offset(0) {
        (span.end, span.bytes, span.newest_ms) = (own.end, own.bytes, own.newest_ms);
    }
    span.directory = cx.tier.directory();
    if !restarts && !own.is_start_inherited {
        span.delete_below(own.start.min(view.log_start));
    }
    if cx.store.set_remote_span(cx.now, id, span).is_err() {
        return false;
    }
    state.tier.leader_span = None;
    if span.start > own.start && !restarts {
        // The report of the start must wait until that is durable.
        let token = cx.begin_log_change(id);
        cx.store
            .set_log_start(cx.now, token, id, view.log_start, &mut cx.out.disk);
    }
    true
}

/// The leader may learn before this replica that the topic is tiered.
fn span_of(cx: &Context<'_>, id: PartitionId) -> Option<RemoteSpan> {
    let generation = cx.metadata.topic(id.topic)?.state.tier.generation;
    let sent = cx.partitions.get(&id)?.tier.leader_span;
    let span = sent
        .filter(|it| it.generation >= generation)
        .or(cx.store.remote_span(id));
    span.filter(|_| !Canary::FollowerTrustsLeadersBucket.is_on())
}

/// How far the local start may follow the leader's now. The tier raises it the rest of the way.
#[cold]
pub(super) fn droppable(cx: &mut Context<'_>, id: PartitionId, start: Offset) -> Offset {
    let Some(span) = span_of(cx, id).filter(|it| it.start < start) else {
        return start;
    };
    let allowed = cx.tier.follow(cx.now, id, span.generation, start).max(span.start);
    if let Some(state) = cx.partitions.get_mut(&id).filter(|_| allowed < start) {
        state.tier.deferred_start = start;
    }
    allowed
}

/// Whether a log that ends below its leader's local start may give up its committed records.
#[cold]
pub(super) fn may_restart(cx: &mut Context<'_>, id: PartitionId) -> bool {
    let Some((span, view)) = span_of(cx, id).zip(cx.store.view(id)) else {
        return true;
    };
    let end = view.high_watermark;
    end <= view.log_start.max(span.start)
        || cx.tier.follow(cx.now, id, span.generation, end) == end
        || cx.tier.has_waited_in_vain(cx.now, id)
}

/// The local start that the leader is told.
#[inline]
pub(super) fn reported_start(store: &Store, state: &Partition) -> Option<Offset> {
    Some(
        store
            .durable_log_start_at(state.log()?)?
            .max(state.tier.deferred_start),
    )
}

/// A span of another generation cannot be recorded. It is reported all the same, or the leader would keep sending it.
pub(super) fn reported_span(store: &Store, state: &Partition) -> Option<RemoteSpan> {
    let own = store.remote_span(state.id());
    state
        .tier
        .leader_span
        .filter(|it| own.map(|own| own.generation) != Some(it.generation))
        .or(own)
}
