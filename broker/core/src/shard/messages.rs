//! Sends and dispatches the messages between threads.

use std::sync::Arc;

use super::Shard;
use super::waiting_calls::Call;
use crate::mailbox::step::Outbox;
use crate::mailbox::{Message, Peer, SecurityEvent};
use crate::tier::Outcome;
use crate::{Now, ShardId};

impl Shard {
    /// Sends a message to any shard. One to this shard is handled at once.
    pub(super) fn send_message(&mut self, now: Now, to: ShardId, message: Message, out: &mut Outbox) {
        if to == self.id {
            self.on_message(now, Peer::Shard(to), message, out);
        } else {
            out.send(to, message);
        }
    }

    pub(super) fn on_message(&mut self, now: Now, from: Peer, message: Message, out: &mut Outbox) {
        match message {
            Message::ConnectionTransfer(handover) => self.frontend.adopt(*handover, out),
            Message::Work(work) => self.begin_work(now, *work, out),
            Message::CompleteNow(call) => self.complete_fetch_now(now, call, out),
            Message::WorkDone(done) => {
                self.with_frontend(now, out, |frontend, cx| frontend.work_done(cx, *done));
            }
            Message::Command(_) | Message::Settings(_) if self.topic_updates.is_applying() => {
                self.topic_updates.hold(message);
            }
            Message::Command(command) => self.on_command(now, command, out),
            Message::Group(ticket, call) => self.on_coordinator_call(now, ticket, Call::Group(call), out),
            Message::GroupDone(call, result) => self.frontend.group_done(call, result),
            Message::Transaction(ticket, call) => {
                self.on_coordinator_call(now, ticket, Call::Transaction(call), out);
            }
            Message::TransactionDone(call, result) => self.frontend.transaction_done(call, result),
            Message::Share(message) => self.with_shares(now, |it, env| it.on_message(env, *message)),
            Message::ShareDone(call, result) => self.frontend.share_done(call, result),
            Message::Watch(watcher, partitions) => self.watches.watch(watcher, partitions),
            Message::Unwatch(watcher) => self.watches.unwatch(watcher),
            Message::Changed(conn, partitions) => self.with_frontend(now, out, |frontend, cx| {
                frontend.partitions_changed(cx, conn, &partitions);
            }),
            Message::Security(event) => {
                if let SecurityEvent::State(state) = &*event {
                    // At once, because the next listing reserves its memory by this.
                    self.budgets.security.observe(state.weight());
                    self.metadata.set_security(Arc::clone(state));
                }
                self.with_frontend(now, out, |frontend, cx| frontend.on_security(cx, *event));
            }
            Message::Settings(settings) => {
                self.limits = settings.config().limits.clone();
                self.frontend.set_limits(&self.limits);
                self.metadata.set_live_settings(settings);
            }
            Message::Traffic(survey) => self.with_frontend(now, out, |frontend, cx| {
                frontend.report_traffic(cx, survey, None);
            }),
            Message::JsonDone(call, result) => self.with_frontend(now, out, |frontend, cx| {
                frontend.json_done(cx, call, *result);
            }),
            Message::BucketDone(token, result) => self.with_tier(now, out, |it, env| {
                it.on_result(env, token, result.map(Outcome::Bucket));
            }),
            // Shards only send the following, so their arrival is a wiring bug.
            Message::ShardEvent(event) => {
                tracing::error!(?from, news = ?event, "a shard received an event meant for the control thread");
            }
            Message::CheckLogin(_)
            | Message::SecurityAdmin(_)
            | Message::JsonCall(..)
            | Message::Bucket(..) => {
                debug_assert!(
                    false,
                    "a shard received a call for the control thread from {from:?}"
                );
            }
        }
    }
}
