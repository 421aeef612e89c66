//! Routes between [`Tier`] and the rest of the shard.

use ringfence_engine::scheduler::IoClass;
use ringfence_engine::store::ReadRequest;
use ringfence_engine::types::Now;

use super::partition::Role;
use super::{Shard, StoreCall};
use crate::core::command::ShardEvent;
use crate::core::event::Outbox;
use crate::core::message::Message;
use crate::core::tier::{Env, Io, Outcome, Output, Phase, Tier, TierError};
use crate::protocol::error::WireError;
use crate::protocol::native::Request;

/// Of a request whose response nobody waits for.
const NO_CALL: u64 = u64::MAX;

impl Shard {
    /// A shutdown abandons all transfers.
    #[cold]
    pub(super) fn with_tier(&mut self, now: Now, out: &mut Outbox, call: impl FnOnce(&mut Tier, Env<'_>)) {
        if self.is_stopping() {
            self.tier.abandon();
        } else {
            let phase = &|id| match self.partitions.get(&id).map(|it| (it.role(), it.pending)) {
                Some((Role::Leading, _)) => Phase::Serving,
                Some((Role::BecomingLeader, 0)) => Phase::Waiting,
                _ => Phase::Busy,
            };
            call(
                &mut self.tier,
                Env {
                    now,
                    time: self.store.wall_time(now),
                    metadata: &self.metadata,
                    store: &self.store,
                    stats: &self.stats,
                    phase,
                },
            );
        }
        while let Some(output) = self.tier.next_output() {
            self.route_tier_output(now, output, out);
        }
    }

    pub(super) fn on_tier_store_result(
        &mut self,
        now: Now,
        token: u64,
        result: Result<Outcome, impl ToString>,
        out: &mut Outbox,
    ) {
        let result = result.map_err(|error| TierError::Local(error.to_string()));
        self.with_tier(now, out, |it, env| it.on_result(env, token, result));
    }

    fn route_tier_output(&mut self, now: Now, output: Output, out: &mut Outbox) {
        match output {
            Output::Io(token, io) => self.submit_tier_io(now, token, io, out),
            Output::Wake(id) => {
                if let Some(state) = self.partitions.get(&id) {
                    self.fetches.wake(state.slot());
                    self.watches.touch(id);
                    self.shares.touch(Some(id));
                }
            }
            Output::Verified(id, epoch) => self.begin_verified_epoch(now, id, epoch, out),
            Output::Deleted(id, deletion, true) => self.delete_local_records(now, id, deletion, out),
            Output::Deleted(_, deletion, false) => self.settle_deletion(
                now,
                deletion.waiter.0,
                deletion.waiter.1,
                Err(WireError::NotLeaderOrFollower),
                out,
            ),
            Output::Alter(change) => out.send_event(ShardEvent::AdminRequest {
                deadline: None,
                call: NO_CALL,
                request: Box::new(Request::AlterTopic(change)),
            }),
            Output::Purged(command) => self.commands.on_applied(command, out),
        }
    }

    fn submit_tier_io(&mut self, now: Now, token: u64, io: Io, out: &mut Outbox) {
        match io {
            Io::Bucket(op) => out.send_to_control(Message::Bucket(token, Box::new(op))),
            Io::Read(request) => {
                let token = self.store_calls.insert(StoreCall::Tier(token));
                self.store.read_as(
                    now,
                    IoClass::CatchUp,
                    ReadRequest { token, ..request },
                    &mut out.disk,
                );
            }
            Io::RaiseStart(id, start) => {
                let token = self.store_calls.insert(StoreCall::Tier(token));
                self.store.set_log_start(now, token, id, start, &mut out.disk);
            }
            Io::Restart(id, offset) => {
                self.partitions
                    .get_mut(&id)
                    .expect("it waits for its epoch")
                    .pending += 1;
                let token = self.store_calls.insert(StoreCall::TierRestart(token));
                match self.store.view(id).is_some_and(|view| view.log_end < offset) {
                    true => self.store.start_at(now, token, id, offset, &mut out.disk),
                    false => self.store.clear(now, token, id, &mut out.disk),
                }
            }
        }
    }
}
