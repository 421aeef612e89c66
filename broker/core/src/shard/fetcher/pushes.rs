//! Applies the parts of open fetches, each like the response to a fetch from the log end.
//!
//! Anything but a plain append ends the open fetch. The follower then fetches again, so that the leader checks its whole log.

use ringfence_protocol::native::push::{PartHeader, PushedPart};
use ringfence_protocol::native::replication::{Ack, PartitionAck};

use super::links::LinkNo;
use super::open_fetch::OpenFetch;
use super::{Context, Fetcher, tiered};
use crate::Canary;
use crate::replica::follower::{Follower, Stage};
use crate::shard::partitions::Slot;

impl Fetcher {
    #[inline]
    pub(super) fn on_pushed(&mut self, cx: &mut Context<'_>, no: LinkNo, part: PushedPart) {
        let link = self.links.get(no);
        let state = cx.partitions.get_mut(&part.fetched.partition);
        let Some(state) = state.filter(|it| it.attachment.awaits(no, &part.header)) else {
            return link.feedback.on_dropped(&part);
        };
        let (slot, stage) = (state.slot(), state.follower().map(Follower::stage));
        match &mut state.attachment.open {
            Some(open) if stage == Some(Stage::Busy) => {
                let was_awaited = open.holds_awaited();
                open.hold(part);
                if !was_awaited && open.holds_awaited() && !Canary::JoinerPacesAwaitedRecords.is_on() {
                    state
                        .log()
                        .into_iter()
                        .for_each(|log| cx.store.expedite_copies(log));
                }
                self.links.watch_held(cx.now, state);
            }
            _ => self.apply_pushed(cx, no, slot, &part),
        }
    }

    fn apply_pushed(&mut self, cx: &mut Context<'_>, no: LinkNo, slot: Slot, part: &PushedPart) {
        let Some(state) = cx.partitions.get_mut(slot) else {
            return;
        };
        let link = self.links.get(no);
        let (node, stage) = (link.id.node, state.follower().map(Follower::stage));
        if !matches!(stage, Some(Stage::Asking(end)) if state.attachment.is_continued_by(&part.header, end)) {
            link.feedback.on_dropped(part);
            self.links.unregister(no, state);
            return self.refetch(cx, slot);
        }
        let is_awaited = !part.header.is_catch_up
            || state
                .attachment
                .open
                .as_ref()
                .is_some_and(OpenFetch::holds_awaited);
        if part.header.is_catch_up {
            state.attachment.owed_credit += part.credit();
        } else {
            link.feedback.on_applied(part);
        }
        if part.header.is_last {
            _ = self.links.unregister(no, state);
        } else {
            state
                .attachment
                .open
                .get_or_insert_default()
                .on_applying(part.header);
        }
        self.on_part(cx, slot, node, &part.fetched, is_awaited);
        if let Some(state) = cx.partitions.get_mut(slot).filter(|it| it.pending == 0) {
            self.links.settle(state);
        }
    }

    /// Applies the parts that have waited for the store, until it is busy again.
    pub(super) fn apply_held(&mut self, cx: &mut Context<'_>, slot: Slot) {
        while let Some(state) = cx.partitions.get_mut(slot) {
            if state.follower().is_some_and(|it| it.stage() == Stage::Busy) {
                return self.links.watch_held(cx.now, state);
            }
            let Some((no, part)) = state.attachment.next_held() else {
                return;
            };
            self.apply_pushed(cx, no, slot, &part);
        }
    }

    /// Makes a ready follower wait for the next part of its open fetch. Returns false if it has to fetch.
    #[inline]
    pub(super) fn await_next_part(&mut self, cx: &mut Context<'_>, slot: Slot) -> bool {
        let Some(state) = cx.partitions.get_mut(slot) else {
            return false;
        };
        let Some(applied) = state.attachment.open.as_ref().map(|it| it.applied()) else {
            return false;
        };
        let view = state.log().and_then(|log| cx.store.view_at(log));
        let is_whole = view.is_some_and(|it| it.log_end == applied.next && it.fenced.is_none());
        let Some(follower) = state.follower_mut().filter(|_| is_whole) else {
            self.links.end_open_fetch(state);
            return false;
        };
        follower.enter(Stage::Asking(applied.next));
        if applied.wants_position || applied.wants_starts {
            self.report(cx, slot, applied);
        }
        true
    }

    /// Queues what the leader has asked for with a part.
    #[inline(never)]
    fn report(&mut self, cx: &mut Context<'_>, slot: Slot, applied: PartHeader) {
        let Some(state) = cx.partitions.get_mut(slot) else {
            return;
        };
        let Some((link, conn)) = self.links.connected(state) else {
            return;
        };
        let id = state.id();
        if applied.wants_position {
            link.feedback
                .report(Ack::Partition(id, PartitionAck::Appended(applied.next)));
        }
        if !applied.wants_starts {
            return;
        }
        if let Some(span) = tiered::reported_span(cx.store, state) {
            state.tier.last_report.update(conn, span.start);
            link.feedback
                .report(Ack::Partition(id, PartitionAck::RemoteStart(span.start)));
        }
        // This one comes last, because it ends the leader's wait.
        if let Some(start) = tiered::reported_start(cx.store, state) {
            state.last_report.update(conn, start);
            link.feedback
                .report(Ack::Partition(id, PartitionAck::LogStart(start)));
        }
    }
}
