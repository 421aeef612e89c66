//! The leader's periodic check that shrinks and expands ISRs. The other periodic replication work shares its timer.

use ringfence_engine::types::{Now, PartitionId};

use super::Shard;
use super::partition::{Partition, Role};
use crate::core::command::ShardEvent;
use crate::core::event::Outbox;

/// The number of full ISR checks per `replica.lag.time.max.ms`, and the maximum nanoseconds between two.
const ISR_CHECKS_PER_LAG: u64 = 20;
const MAX_ISR_CHECK_INTERVAL_NS: u64 = 500_000_000;

impl Shard {
    /// Proposes ISR shrinks and expansions to the controller, and starts repairs.
    ///
    /// Partitions whose ISR may change soon are checked on every call. The rest, and damaged logs, are checked less
    /// often: there may be thousands, and a follower needs the whole `replica.lag.time.max.ms` to fall out of sync.
    pub(super) fn check_isrs(&mut self, now: Now, out: &mut Outbox) {
        self.review_deletions(now, out);
        let lag = self.limits.replica_lag_ms.saturating_mul(1_000_000);
        let unstable_isrs = std::mem::take(&mut self.unstable_isrs);
        if self.full_isr_check_at > now.mono {
            for id in unstable_isrs {
                self.check_isr(now, lag, id, out);
            }
            return;
        }
        let pause = (lag / ISR_CHECKS_PER_LAG).min(MAX_ISR_CHECK_INTERVAL_NS);
        self.full_isr_check_at = now.mono.saturating_add(pause);
        let led = |(id, state): (&PartitionId, &Partition)| (state.role() == Role::Leading).then_some(*id);
        let led: Vec<PartitionId> = self.partitions.iter().filter_map(led).collect();
        for id in led {
            self.check_isr(now, lag, id, out);
        }
        if !self.unstable_isrs.is_empty() {
            self.review_throttle();
        }
        self.repair_from_replicas(now, out);
        self.review_resyncs(now, out);
        self.send_claims(out);
    }

    /// Asks the controller to elect the [stopped](crate::core::replica::safety_stop) followers, until it does.
    fn send_claims(&self, out: &mut Outbox) {
        if self.stats.replicas_stopped.get() == 0 {
            return;
        }
        for (id, state) in self.partitions.iter() {
            if let Some(follower) = state.follower().filter(|it| it.claims_leadership()) {
                out.send_event(ShardEvent::AlterIsr {
                    partition: *id,
                    leader_epoch: follower.epoch(),
                    partition_epoch: follower.partition_epoch(),
                    isr: vec![(self.metadata.node().node.0, 0)],
                });
            }
        }
    }

    fn check_isr(&mut self, now: Now, lag: u64, id: PartitionId, out: &mut Outbox) {
        let state = self
            .partitions
            .get_mut(&id)
            .filter(|state| state.role() == Role::Leading);
        let Some(leader) = state.and_then(|state| state.leader_mut()) else {
            return;
        };
        leader.record_idle_sessions(|follower_id| self.follower_sessions.heard_at(follower_id));
        // Judge liveness by the session, because the throttle can delay a single partition for a long time.
        let is_live = |follower_id| {
            self.follower_sessions
                .heard_at(follower_id)
                .is_some_and(|at| now.mono.saturating_sub(at) <= lag)
        };
        self.store.limit_purge(id, leader.slowest_fetch(is_live));
        if leader.is_under_replicated()
            && let Some(view) = self.store.view(id)
        {
            leader.log_starts.require(view.log_start);
        }
        if let Some(isr) = leader.propose_isr(now.mono, lag) {
            let isr = isr
                .into_iter()
                .map(|node| (node, leader.generation(node)))
                .collect();
            let event = ShardEvent::AlterIsr {
                partition: id,
                leader_epoch: leader.epoch(),
                partition_epoch: leader.partition_epoch(),
                isr,
            };
            out.send_event(event);
        }
        if leader.may_change_isr() {
            self.unstable_isrs.insert(id);
        }
    }
}
