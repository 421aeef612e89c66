//! The leader's periodic check that shrinks and expands ISRs. The other periodic replication work shares its timer.

use super::link_id::LinkId;
use super::partition::{Partition, Role};
use super::sweeps::{Job, Sweep};
use super::{RunState, Shard};
use crate::mailbox::control::ShardEvent;
use crate::mailbox::step::Outbox;
use crate::metadata::records::PartitionRecord;
use crate::metadata::slowness;
use crate::metadata::slowness::Latencies;
use crate::metadata_cache::MetadataCache;
use crate::replica::leader::Leader;
use crate::wire::IsrRequest;
use crate::{MonoTime, NodeId, Now, PartitionId};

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
        if self.sweeps.has(|job| matches!(job, Job::CheckIsrs { .. })) {
            return;
        }
        let lag = self.limits.replica_lag_ms.saturating_mul(1_000_000);
        let unstable_isrs = std::mem::take(&mut self.unstable_isrs);
        if self.full_isr_check_at > now.instant() {
            return self.sweep(
                now,
                Sweep::new(Job::CheckIsrs { is_full: false }, unstable_isrs),
                out,
            );
        }
        let pause = (lag / ISR_CHECKS_PER_LAG).min(MAX_ISR_CHECK_INTERVAL_NS);
        self.full_isr_check_at = now.instant().saturating_add(pause);
        let led = |(id, state): (&PartitionId, &Partition)| (state.role() == Role::Leading).then_some(*id);
        self.sweep(
            now,
            Sweep::new(
                Job::CheckIsrs { is_full: true },
                self.partitions.iter().filter_map(led),
            ),
            out,
        );
    }

    pub(super) fn end_full_isr_check(&mut self, now: Now, out: &mut Outbox) {
        if !self.unstable_isrs.is_empty() {
            self.review_throttle();
        }
        self.peer_reads.forget_expired(now);
        self.with_repairs(now, out, super::Repairs::review);
        self.send_claims(out);
    }

    /// Asks the controller to elect the [stopped](crate::replica::safety_stop) followers, until it does.
    fn send_claims(&self, out: &mut Outbox) {
        if self.stats.replicas_stopped.get() == 0 {
            return;
        }
        for (id, state) in self.partitions.iter() {
            let Some(follower) = state.follower() else {
                continue;
            };
            let isr = match follower.claims_leadership() {
                true => IsrRequest::Claim {
                    node: self.metadata.node().node,
                    disputes: follower.disputes(),
                },
                false if follower.objects() => IsrRequest::KeepQuorum,
                false => continue,
            };
            out.send_event(ShardEvent::AlterIsr {
                partition: *id,
                leader_epoch: follower.epoch(),
                partition_epoch: follower.partition_epoch(),
                isr,
            });
        }
    }

    /// Spares the broker its probation after a fault scenario, so that an application's next test finds a healthy cluster.
    pub fn forget_slowness(&mut self, now: Now) {
        self.latency_probe.clear(now.instant());
    }

    /// Whether a test's host, and no injected fault, would be the cause if this broker were slow.
    fn is_spared(&self) -> bool {
        self.metadata.scenarios().is_some_and(|it| it.excuse_slowness()) && !self.has_disk_rules
    }

    /// Notes whether the user has added a fault rule for more than the files of one topic.
    pub fn set_has_disk_rules(&mut self, has_any: bool) {
        self.has_disk_rules = has_any;
    }

    /// The leader epoch of a partition that is led here, and whether another replica is in sync.
    pub fn leadership(&self, at: PartitionId) -> Option<(u32, bool)> {
        let me = self.metadata.node().node;
        let record = self.metadata.partition(at).filter(|it| it.leader == Some(me))?;
        Some((record.leader_epoch, record.isr.len() > 1))
    }

    /// Asks the controller for other leaders of these partitions, until the next call.
    pub fn set_yielding(&mut self, partitions: std::collections::BTreeSet<PartitionId>) {
        self.unstable_isrs.extend(&partitions);
        self.yielding = partitions;
    }

    /// Notes how much the lack of a CPU may add to a write.
    pub fn set_cpu_delay(&mut self, nanos: u64) {
        self.latency_probe.cpu_delay = nanos;
    }

    /// Publishes the shard's latencies for the next heartbeats, and pings its peers.
    pub(super) fn measure_latencies(&mut self, now: Now, out: &mut Outbox) {
        if !self.latency_probe.begin_interval(now.instant()) {
            return;
        }
        let (is_spared, probe) = (self.is_spared(), &mut self.latency_probe);
        let is_on = self.metadata.settings().evicts_slow_brokers && self.run_state == RunState::Running;
        let (journal, files) = (self.store.commit_stats(), self.store.stats());
        let written = journal.bytes + files.extent_bytes + files.written_back_bytes;
        let (me, oldest_write) = (self.metadata.node().node, self.store.oldest_journal_write());
        let disk = probe.disk(now.instant(), written, oldest_write.map(MonoTime));
        let is_evicted = self.metadata.slow_broker().is_some_and(|it| it.node == me);
        self.stats.evicted_keeps_up.set(
            probe
                .keeps_up(now.instant(), is_evicted, oldest_write.map(MonoTime))
                .into(),
        );
        self.stats.set_latencies(Latencies {
            disk: disk.filter(|_| is_on),
            lacks_cpu: disk.is_some_and(|nanos| probe.lacks_cpu(nanos)),
            slow_peers: probe.pings.slow_peers(now.instant()),
            congested_peers: probe.pings.congested_peers(now.instant()),
            lossy_peers: probe.pings.lossy_peers(),
            is_catching_up: probe.backlog.is_catching_up(),
            is_draining: self.handovers.is_draining(now.instant()),
            verdict: self.metadata.slow_broker(),
            is_cleared: probe.is_cleared(now.instant()),
            is_spared,
            ..Latencies::default()
        });
        let brokers = self.metadata.brokers();
        let live: Vec<_> = brokers.values().filter(|_| is_on).collect();
        let peers = probe.pings.begin_round(now.instant(), me, &live);
        if let Some(event) = probe.pings.report_silence(now.instant()) {
            out.send_event(event);
        }
        let link = |node: NodeId| LinkId::for_ping(self.id, node, brokers[&node].shards);
        self.fetcher
            .ping(&peers.into_iter().map(link).collect::<Vec<_>>());
    }

    pub(super) fn check_isr(&mut self, now: Now, id: PartitionId, out: &mut Outbox) {
        let lag = self.limits.replica_lag_ms.saturating_mul(1_000_000);
        let may_be_isolated = self.metadata.settings().evicts_slow_brokers && !self.is_spared();
        let state = self
            .partitions
            .get_mut(&id)
            .filter(|state| state.role() == Role::Leading);
        let topic = self.metadata.topic(id.topic);
        let record = topic.and_then(|topic| topic.partitions.get(id.index as usize));
        let (Some(state), Some(topic), Some(record)) = (state, topic, record) else {
            return;
        };
        let is_up = |node: NodeId| self.metadata.is_replica_online(node, id);
        // Such consumers stay with the follower until the leader changes.
        let strands_consumers = state.has_sent_consumers_to(|node| !is_up(node) && !record.has_voters());
        let slot = state.slot();
        let Some(leader) = state.leader_mut() else { return };
        if leader.awaits_confirmation() {
            self.follower_sessions.wake(slot);
        }
        let mut has_advanced = leader.want_quorum(topic.settings.wants_quorum());
        let min_isr = record.min_isr(&topic.settings);
        leader.kept_out = kept_out(&self.metadata, id, record, min_isr);
        leader.record_idle_sessions(|follower_id| self.follower_sessions.heard_at(follower_id));
        leader.review_confirmations(now.instant(), record, |node| {
            patience(&self.metadata, node, id, lag)
        });
        // Judge liveness by the session, because the throttle can delay a single partition for a long time.
        let is_live = |follower_id| {
            self.follower_sessions
                .heard_at(follower_id)
                .is_some_and(|at| now.instant().since(at) <= lag)
        };
        self.store.limit_purge(id, leader.slowest_fetch(is_live));
        if (leader.is_under_replicated() || leader.has_voters())
            && let Some(view) = self.store.view(id)
        {
            leader
                .log_starts
                .require(view.log_start, self.store.remote_span(id));
        }
        has_advanced |= leader.review_joiner(now.instant());
        let is_isolated = may_be_isolated
            && leader.is_isolated(now.instant(), record, is_up, |it| {
                self.follower_sessions.heard_at(it)
            });
        let blocks_isr =
            (record.isr.len() as u32) < min_isr && self.repairs.wants_successor(&self.store, id, record);
        if let Some(event) = next_request(
            now,
            lag,
            id,
            leader,
            is_isolated || strands_consumers || blocks_isr || self.yielding.contains(&id),
        ) {
            out.send_event(event);
        }
        if leader.may_change_isr() {
            self.unstable_isrs.insert(id);
        }
        if has_advanced {
            self.complete_parked(now, &id, true, out);
        }
    }
}

/// The brokers that may not join a partition's ISR, even if they have caught up.
fn kept_out(
    metadata: &MetadataCache,
    at: PartitionId,
    record: &PartitionRecord,
    min_isr: u32,
) -> Vec<NodeId> {
    let rack = |node| metadata.brokers().get(&node).map(|it| it.rack.as_str());
    let slow = metadata
        .slow_broker()
        .filter(|it| it.drives.holds(at) && slowness::is_kept_out(*it, record, min_isr, rack));
    metadata
        .unreached()
        .kept_out(record, min_isr)
        .chain(slow.map(|it| it.node))
        .collect()
}

/// How long a leader waits for a candidate to confirm its log. Writes may be waiting too.
fn patience(metadata: &MetadataCache, node: NodeId, at: PartitionId, lag: u64) -> u64 {
    match metadata.slow_broker() {
        _ if !metadata.is_replica_online(node, at) => 0,
        Some(slow) if slow.covers(node, at) => lag / 5,
        _ => lag,
    }
}

/// The leader's next request to the controller, if it has one.
fn next_request(
    now: Now,
    lag: u64,
    partition: PartitionId,
    leader: &mut Leader,
    should_yield: bool,
) -> Option<ShardEvent> {
    let isr = match leader.propose_isr(now.instant(), lag) {
        Some(isr) => IsrRequest::Set(leader.members(&isr)),
        None if leader.yields(now.instant(), should_yield) => IsrRequest::Yield(leader.members(leader.isr())),
        None => leader.propose_quorum(now.instant())?,
    };
    Some(ShardEvent::AlterIsr {
        partition,
        leader_epoch: leader.epoch(),
        partition_epoch: leader.partition_epoch(),
        isr,
    })
}
