//! Routes between [`Tier`] and the rest of the shard.

use ringfence_engine::io::scheduler::IoClass;
use ringfence_engine::store::{ReadRequest, Store};

use super::partition::{Partition, Role};
use super::partitions::Partitions;
use super::{Shard, StoreCall};
use crate::mailbox::Message;
use crate::mailbox::control::ShardEvent;
use crate::mailbox::step::Outbox;
use crate::metadata::topic::command::AdminCommand;
use crate::metadata_cache::MetadataCache;
use crate::tier::{Env, Io, Outcome, Output, Phase, Replicas, Tier, TierError};
use crate::{Now, Offset, PartitionId};

/// Of a request whose response nobody waits for.
const NO_CALL: u64 = u64::MAX;

struct ShardReplicas<'a> {
    partitions: &'a Partitions,
    metadata: &'a MetadataCache,
}

impl Replicas for ShardReplicas<'_> {
    fn phase(&self, id: PartitionId) -> Phase {
        match self.partitions.get(&id).map(|it| (it.role(), it.pending)) {
            Some((Role::Leading, _)) => Phase::Serving,
            Some((Role::BecomingLeader, 0)) => Phase::Waiting,
            Some((Role::Following, _)) => Phase::Following,
            _ => Phase::Busy,
        }
    }

    fn replicated_start(&self, id: PartitionId) -> Offset {
        let Some((leader, record)) = self
            .partitions
            .get(&id)
            .and_then(Partition::leader)
            .zip(self.metadata.partition(id))
        else {
            return Offset(0);
        };
        let followers = record
            .replicas
            .iter()
            .filter(|it| **it != self.metadata.node().node);
        let candidates = followers.filter(|it| leader.waits_for(**it) || record.eligible.contains(it));
        candidates
            .map(|it| leader.log_starts.remote_of(*it).unwrap_or_default())
            .fold(Offset(u64::MAX), Offset::min)
    }

    fn final_end(&self, id: PartitionId, store: &Store) -> Option<Offset> {
        let state = self.partitions.get(&id)?;
        (state.is_closed() && state.role() == Role::Leading && state.pending == 0).then_some(())?;
        Some(store.view(id)?.log_end)
    }
}

impl Shard {
    /// A shutdown abandons all transfers.
    #[cold]
    pub(super) fn with_tier(&mut self, now: Now, out: &mut Outbox, call: impl FnOnce(&mut Tier, Env<'_>)) {
        if self.is_stopping() {
            self.tier.abandon();
        } else {
            let replicas = &ShardReplicas {
                partitions: &self.partitions,
                metadata: &self.metadata,
            };
            let directory = self.tier.directory();
            call(
                &mut self.tier,
                Env {
                    now,
                    time: self.store.wall_time(now),
                    metadata: &self.metadata,
                    store: &self.store,
                    stats: &self.stats,
                    replicas,
                    directory,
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
                self.wake_deletions(now, id, out);
            }
            Output::Verified(id, epoch, command) => self.begin_verified_epoch(now, id, epoch, command, out),
            Output::Behind(id, end) => self.refuse_writes_below(now, id, end),
            Output::Current(id) => {
                if let Some(state) = self.partitions.get_mut(&id) {
                    state.tier.is_behind = false;
                }
            }
            Output::Retention(topic) => self.reapply_retention(topic),
            Output::Command(command) => out.send_event(ShardEvent::AdminRequest {
                deadline: None,
                call: NO_CALL,
                request: Box::new(AdminCommand::Topic(*command)),
            }),
            Output::AbortTransactions(id) => {
                for key in super::transactions::open_in(&self.partitions, &self.store, id) {
                    self.with_transactions(now, out, |it, cx| it.abort_if_open(cx, key));
                }
            }
            Output::Applied(command) => self.commands.on_applied(command, out),
        }
    }

    /// The span tells the next leader too, unless the bucket's end is that of another cluster.
    fn refuse_writes_below(&mut self, now: Now, id: PartitionId, end: Option<Offset>) {
        let Some(state) = self.partitions.get_mut(&id) else {
            return;
        };
        state.tier.is_behind = true;
        if let Some((end, mut span)) = end.zip(self.store.remote_span(id)) {
            span.end = span.end.max(end);
            // The next look at the bucket repeats it.
            let _ = self.store.set_remote_span(now, id, span);
            self.follower_sessions.wake(state.slot());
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
            Io::Record(id, span, start) => {
                if let Some(Err(error)) = span.map(|it| self.store.set_remote_span(now, id, it)) {
                    return self.on_tier_store_result(now, token, Err(error), out);
                }
                let token = self.store_calls.insert(StoreCall::Tier(token));
                self.store.set_log_start(now, token, id, start, &mut out.disk);
            }
            Io::Restart(id, offset) => {
                self.partitions
                    .get_mut(&id)
                    .expect("it waits for its epoch")
                    .pending += 1;
                let token = self.store_calls.insert(StoreCall::TierRestart(token));
                if self.store.view(id).is_some_and(|view| view.log_end < offset) {
                    self.store.start_at(now, token, id, offset, &mut out.disk);
                } else {
                    self.store.clear(now, token, id, &mut out.disk);
                }
            }
        }
    }
}
