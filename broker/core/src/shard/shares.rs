//! Connects share groups to the shard's logs, to the other shards and to other brokers.

use std::ops::Range;

use ringfence_engine::store::Store;

use super::Shard;
use super::partition::Role;
use super::partitions::Partitions;
use super::session::Authority;
use crate::mailbox::Message;
use crate::mailbox::step::Outbox;
use crate::shard::peers::PeerCall;
use crate::share::{Env, LogView, Logs, Output, ShareIo, Shares, target_of};
use crate::tier::Tier;
use crate::{Now, Offset, PartitionId, WireError};

struct LedLogs<'a> {
    authority: Authority<'a>,
    partitions: &'a Partitions,
    store: &'a Store,
    tier: &'a Tier,
    is_stopping: bool,
}

impl Logs for LedLogs<'_> {
    fn view(&self, at: PartitionId, reads_committed: bool) -> Result<LogView, WireError> {
        let led = self
            .partitions
            .get(&at)
            .and_then(|state| Some((state, state.leader()?, self.store.view(at)?)));
        let Some((state, leader, view)) = led.filter(|(state, leader, _)| {
            matches!(state.role(), Role::Leading | Role::BecomingLeader)
                && !self.is_stopping
                && !self.authority.may_be_deposed(at, leader)
        }) else {
            return Err(match self.authority.metadata.topic(at.topic) {
                Some(_) => WireError::NotLeaderOrFollower,
                None => WireError::UnknownTopicId,
            });
        };
        // A leader that succeeds itself keeps its locks, but reads nothing until the new epoch is durable.
        let is_served = state.role() == Role::Leading;
        let start = state
            .visible_start(self.tier, self.store, view.log_start)
            .unwrap_or_default();
        let end = match reads_committed {
            _ if !is_served => start,
            true => self
                .store
                .readable_offset(at, leader.high_watermark())
                .unwrap_or_default(),
            false => leader.high_watermark(),
        };
        Ok(LogView {
            epoch: state.assigned_epoch(),
            start,
            end,
            is_served,
        })
    }

    fn bytes(&self, at: PartitionId, offsets: Range<u64>) -> usize {
        let (from, to) = (Offset(offsets.start), Offset(offsets.end));
        let remote = self
            .store
            .view(at)
            .filter(|it| from < it.log_start)
            .map_or(0, |it| self.tier.bytes_between(at, from, to.min(it.log_start)));
        (remote + self.store.bytes_between(at, from, to)) as usize
    }
}

impl Shard {
    #[cfg(feature = "sim")]
    pub fn shares(&self) -> &Shares {
        &self.shares
    }

    #[inline(never)]
    pub(super) fn with_shares<T>(&mut self, now: Now, event: impl FnOnce(&mut Shares, Env<'_>) -> T) -> T {
        // A start by duration would skip records if it went by a clock that is ahead.
        let wall_ms = self.store.wall_time(now).earliest();
        let (now, metadata) = (Now { wall_ms, ..now }, &self.metadata);
        let logs = &LedLogs {
            authority: Authority {
                now,
                session_expires_at: self.session_expires_at,
                metadata,
                followers: &self.follower_sessions,
            },
            partitions: &self.partitions,
            store: &self.store,
            tier: &self.tier,
            is_stopping: self.is_stopping(),
        };
        event(
            &mut self.shares,
            Env {
                now,
                shard: self.id,
                metadata,
                logs,
            },
        )
    }

    #[inline(never)]
    pub(super) fn serve_shares(&mut self, now: Now, out: &mut Outbox) {
        match self.shares.next_output() {
            Some(Output::Send(to, message)) => {
                self.send_message(now, to, Message::Share(Box::new(message)), out);
            }
            Some(Output::Respond(to, result)) => {
                self.send_message(now, to.home, Message::ShareDone(to.call, Box::new(result)), out);
            }
            Some(Output::RespondForGroup(ticket, result)) => self.respond_group(now, ticket, result, out),
            Some(Output::Io(token, io)) => self.submit_share_io(now, token, io, out),
            None => {}
        }
    }

    /// A request for a partition without a live leader stays here, and is refused.
    fn submit_share_io(&mut self, now: Now, token: u64, mut io: ShareIo, out: &mut Outbox) {
        if let ShareIo::State(request) = &mut io
            && let target = target_of(request, &self.metadata)
            && let Some(leader) = self.metadata.coordinator(now.instant(), target)
            && leader != self.metadata.node().node
            && let Some(broker) = self.metadata.brokers().get(&leader)
        {
            return self.peers.call(
                now,
                broker,
                token,
                PeerCall::Share(target, std::mem::take(request)),
                out,
            );
        }
        self.with_frontend(now, out, |frontend, cx| frontend.submit_share_io(cx, token, io));
    }
}
