//! Dispatches the store's results and notifications.

use ringfence_engine::error::{CommandError, FenceReason};
use ringfence_engine::partition::compaction::Horizon;
use ringfence_engine::store::StoreEvent;
use ringfence_engine::store::stall::Wait;

use super::follower_session::FollowerRead;
use super::{Shard, epochs, repair};
use crate::listener::call::CallRef;
use crate::mailbox::control::ShardEvent;
use crate::mailbox::step::Outbox;
use crate::tier::Outcome;
use crate::work::in_doubt::InDoubt;
use crate::{BufSlice, Canary, LeaderEpoch, Now, Offset, PartitionId};

/// The purpose of a pending store operation, looked up by its token.
#[derive(Debug)]
pub(super) enum StoreCall {
    /// A produced batch that waits for the validator, its gate or the store.
    Append(super::produce::Append),
    /// A read of a fetch task's part.
    Read { task: u64, part: u32 },
    /// A read for a follower.
    FollowerRead(FollowerRead),
    /// A time lookup of a lookup task's part.
    Time { task: u64, part: u32, log_start: Offset },
    /// The start of a leader epoch, for a control command.
    Epoch { command: u64, epoch: LeaderEpoch },
    /// The truncation of a copy's tail, which precedes that.
    TailTruncation { command: u64, epoch: LeaderEpoch },
    /// A replica deletion, for a control command.
    Drop(super::deletion::ReplicaDeletion),
    /// A read of a batch in or next to a damaged range, for a repair report.
    LossRead(repair::LossRead),
    /// Giving up damaged records, for a part of a repair task.
    Repair { task: u64, part: u32 },
    /// A read of old epochs that are no longer in the epoch table.
    Epochs(epochs::EpochLookupWaiter),
    /// A repair read for another replica.
    RepairRead {
        call: CallRef,
        index: u32,
        offset: Offset,
        horizon: Horizon,
    },
    /// A local read of a segment file that is being rewritten.
    OwnCopy,
    /// A write that replaces damaged records with a copy.
    Restore,
    /// A new log start, of a trim task's part.
    DeleteRecords { task: u64, part: u32 },
    /// An append of a batch replicated from the leader.
    FollowerAppend,
    /// A truncation, a log start or an epoch that a leader's response demands.
    LogChange,
    /// A read or a write of batches that are about to be truncated.
    SaveDiverged,
    /// A read of batches to compare with the leader's.
    ForkCheck,
    /// A read for a coordinator that is about to take over.
    Preload,
    /// A log start that the controller demands before an election.
    AdoptStart,
    /// The same for the start of a tiered log's span. It counts as a pending change of the log.
    AdoptRemoteStart,
    /// A restart at a tiered leader's local start, with the producers of the records before it.
    StartAtTail(BufSlice),
    /// A read for an upload, or a new local start, with the tier's token.
    Tier(u64),
    /// A restart at the end of the bucket, with the tier's token.
    TierRestart(u64),
}

impl Shard {
    pub(super) fn on_store(&mut self, now: Now, event: StoreEvent, out: &mut Outbox) {
        match event {
            StoreEvent::Appended {
                token,
                partition,
                result,
            } => match self.store_calls.remove(token) {
                Some(StoreCall::Append(append)) => {
                    self.with_produces(now, out, |produces, cx, partitions| {
                        produces.on_appended(cx, partitions, (append, partition), result);
                    });
                }
                Some(StoreCall::FollowerAppend) => {
                    self.with_fetcher(now, out, |it, cx| it.on_follower_append(cx, partition, &result));
                }
                _ => {}
            },
            StoreEvent::Read {
                token,
                partition,
                result,
            } => self.on_read(now, token, partition, result, out),
            StoreEvent::TimeFound {
                token,
                partition,
                result,
            } => self.on_time_found(now, token, partition, result, out),
            StoreEvent::EpochsRead {
                token,
                partition,
                result,
            } => self.on_epochs_read(now, token, partition, result, out),
            StoreEvent::Done {
                token,
                partition,
                result,
            } => self.on_done(now, token, partition, result, out),
            StoreEvent::Durable { partition, end } => self.on_durable(now, partition, end, out),
            // Responses read the log start when they are built, so only watches and followers need waking.
            StoreEvent::LogStart { partition, .. } => {
                self.watches.touch(partition);
                self.shares.touch(Some(partition));
                if let Some(state) = self.partitions.get(&partition) {
                    self.follower_sessions.wake(state.slot());
                }
            }
            StoreEvent::PartitionFenced { partition, reason } => {
                tracing::error!(%partition, %reason, "partition fenced");
                // The controller takes a replica that is failed at registration for one that has lost records. After a failed
                // write the journal has them all, so that report waits until the replica has a role.
                if reason != FenceReason::SegmentFailed
                    || self.partitions.get(&partition).is_some()
                    || Canary::EarlyWriteFailureIsLoss.is_on()
                {
                    out.send_event(ShardEvent::ReplicasFailed(vec![partition]));
                }
                self.fail_parked(now, partition, InDoubt::Fenced, out);
            }
            StoreEvent::ShardFenced { reason } => self.on_shard_fenced(now, reason, out),
            StoreEvent::StallBegan(wait) => self.on_stall(now, wait),
            StoreEvent::StallEnded { lasted } => {
                let (shard, ms) = (self.id.0, lasted / 1_000_000);
                tracing::warn!(shard, ms, "disk stall ended");
                self.publish_disk_health(now);
            }
        }
    }

    fn on_durable(&mut self, now: Now, id: PartitionId, end: Offset, out: &mut Outbox) {
        let Some(state) = self.partitions.get_mut(&id) else {
            return;
        };
        let slot = state.slot();
        let Some(leader) = state.leader_mut() else {
            return self.fetcher.on_durable(&self.metadata, state);
        };
        let from = leader.durable_end();
        let moved = leader.durable(end);
        self.produces.on_synced(now, state, from, end);
        self.complete_parked(now, slot, moved, out);
    }

    /// Dispatches the result of a store command.
    fn on_done(
        &mut self,
        now: Now,
        token: u64,
        id: PartitionId,
        result: Result<(), CommandError>,
        out: &mut Outbox,
    ) {
        match self.store_calls.remove(token) {
            Some(StoreCall::Epoch { command, epoch }) => {
                self.complete_become_leader(now, command, epoch, id, result, out);
            }
            Some(StoreCall::TailTruncation { command, epoch }) => {
                self.on_tail_truncated(now, (command, epoch), id, result, out);
            }
            Some(StoreCall::Drop(deletion)) => self.on_dropped(now, deletion, id, result, out),
            Some(StoreCall::Repair { task, part }) => {
                self.with_repairs(now, out, |it, cx| it.on_repaired(cx, task, part, result));
            }
            Some(StoreCall::AdoptStart) if result.is_ok() => self.report_log_ends(now, &[id], out),
            Some(StoreCall::AdoptRemoteStart) => {
                self.on_log_changed(now, id, &result, out);
                if result.is_ok() {
                    self.report_log_ends(now, &[id], out);
                }
            }
            Some(StoreCall::Restore) => self.with_repairs(now, out, |it, cx| it.on_restored(cx, id, &result)),
            Some(StoreCall::DeleteRecords { task, part }) => {
                self.on_records_deleted(now, (task, part), result, out);
            }
            Some(StoreCall::SaveDiverged) => {
                self.with_fetcher(now, out, |it, cx| {
                    it.with_diverged_tails(cx, |tails, cx| tails.on_written(cx, id, &result));
                });
            }
            Some(StoreCall::LogChange) => self.on_log_changed(now, id, &result, out),
            Some(StoreCall::StartAtTail(producers)) => {
                self.store.adopt_producers(id, &producers);
                self.on_log_changed(now, id, &result, out);
            }
            Some(StoreCall::Tier(token)) => {
                self.on_tier_store_result(now, token, result.map(|()| Outcome::Done), out);
            }
            Some(StoreCall::TierRestart(token)) => {
                self.on_log_changed(now, id, &result, out);
                self.on_tier_store_result(now, token, result.map(|()| Outcome::Done), out);
            }
            _ => {}
        }
    }

    fn on_log_changed(
        &mut self,
        now: Now,
        id: PartitionId,
        result: &Result<(), CommandError>,
        out: &mut Outbox,
    ) {
        self.with_fetcher(now, out, |it, cx| it.on_log_changed(cx, id, result));
        self.retry_epochs(now, out);
    }

    /// Logs a disk stall. The store rejects new records; those in flight get a response when they are durable or time
    /// out.
    fn on_stall(&mut self, now: Now, wait: Wait) {
        let (shard, ms) = (self.id.0, wait.lasted(now.mono) / 1_000_000);
        tracing::warn!(shard, ms, cause = %wait.cause, "disk stalled: new records are refused until it recovers");
        self.publish_disk_health(now);
    }

    fn on_shard_fenced(&mut self, now: Now, reason: FenceReason, out: &mut Outbox) {
        tracing::error!(shard = self.id.0, %reason, "shard fenced: it refuses writes until the process restarts");
        self.stats.shard_fenced.set(1);
        self.publish_disk_health(now);
        out.send_event(ShardEvent::Fenced(reason));
        let all: Vec<PartitionId> = self.partitions.keys().copied().collect();
        for partition in all {
            self.fail_parked(now, partition, InDoubt::Fenced, out);
        }
    }
}
