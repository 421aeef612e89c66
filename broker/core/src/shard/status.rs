//! The shard's metrics, and its sweeps over all partitions.

use std::sync::atomic::Ordering::Relaxed;

use ringfence_engine::store::PartitionView;

use super::Shard;
use super::lag::PartitionCounts;
use super::reporter::Reporter;
use super::sweeps::{Job, Sweep};
use super::topic_sizes::TopicSizes;
use crate::mailbox::step::Outbox;
use crate::{Now, PartitionId};

impl Shard {
    /// The offsets and epoch of the local replica, for outside observers.
    #[must_use]
    pub fn view(&self, at: PartitionId) -> Option<PartitionView> {
        self.store.view(at)
    }

    /// The damaged ranges repaired so far. Their metric is published with a delay.
    #[cfg(feature = "sim")]
    pub fn repaired_ranges(&self) -> u64 {
        self.store.stats().restored_ranges
    }

    /// The partitions that the store has fenced, such as those that recovery found damaged.
    #[must_use]
    pub fn failed_replicas(&self) -> Vec<PartitionId> {
        self.store.fenced_partitions().collect()
    }

    /// Ends a shortage whose cause was injected, so that the next heartbeat no longer reports it.
    pub fn forget_shortage(&mut self, now: Now) {
        self.store.forget_shortage();
        self.publish_disk_health(now);
    }

    pub(super) fn publish_disk_health(&self, now: Now) {
        if !self.is_owner() {
            return;
        }

        self.stats.publish_stalls(&self.store, now.mono);
        if let Some((_, drive)) = self.metadata.node().space.drive_of(self.id) {
            let has_failed = self.store.fenced().is_some() || self.store.stalled().is_some();
            drive.health.set_shard_failed(self.id, has_failed);
        }
    }

    pub(super) fn publish(&mut self, now: Now, out: &mut Outbox) {
        if !self.is_owner() {
            return self
                .recent_stages
                .update(now.instant(), &self.stats.produce_stages);
        }
        if let Some(partitions) = self.busiest.measure(now, &self.partitions, &self.metadata) {
            self.stats.set_busiest_partitions(partitions);
        }
        self.stats
            .journal_writes_delayed
            .set(self.store.delayed_journal_writes());
        let gauges = self.store.gauges();
        if !self.sweeps.has(|job| matches!(job, Job::Count(_))) {
            self.sweep(
                now,
                Sweep::new(
                    Job::Count(PartitionCounts::default()),
                    self.partitions.keys().copied(),
                ),
                out,
            );
        }
        if self.topic_sizes_at <= now.instant() {
            self.topic_sizes_at = now
                .instant()
                .saturating_add(TopicSizes::interval_ns(self.partitions.len()));
            let job = Job::Measure(TopicSizes::default());
            self.sweep(now, Sweep::new(job, self.partitions.keys().copied()), out);
        }
        let gap = self.store.wall_time(now).step_ms().unsigned_abs() / 1000;
        let downtime = if self.store.is_after_downtime(now) { gap } else { 0 };
        self.stats.uncounted_downtime_seconds.set(downtime);
        self.stats.clock_step_seconds.set(gap - downtime);
        self.stats.groups.set(self.groups.group_count() as u64);
        self.stats.share_sessions.set(self.shares.session_count() as u64);
        self.produces.memory().measure(&self.store);
        if self.id.0 == 0 {
            self.budgets.topics.observe(self.metadata.topic_weight());
            self.stats.publish_budgets(&self.budgets);
            self.stats
                .has_disputed_policy
                .store(self.metadata.has_disputed_policy(), Relaxed);
        }
        self.transactions
            .publish(now, &self.partitions, &self.store, &self.stats);
        let (mean, p99) = self
            .sync_latency
            .update(now.instant(), &self.stats.journal_write_latency);
        self.stats.journal_write_mean_us.set(mean / 1000);
        self.stats.journal_write_p99_us.set(p99 / 1000);
        self.recent_stages
            .update(now.instant(), &self.stats.produce_stages);
        self.stats.bucket.set_tier_problem(self.tier.problem(now));
        self.stats.publish_store(&self.store, &gauges);
        self.publish_disk_health(now);
    }

    fn reporter(&self, now: Now) -> Reporter<'_> {
        Reporter {
            id: self.id,
            is_owner: self.is_owner(),
            authority: self.authority(now),
            metadata: &self.metadata,
            store: &self.store,
            tier: &self.tier,
            stats: &self.stats,
            recent_stages: &self.recent_stages,
        }
    }

    /// Does one turn's slice of a sweep.
    pub(super) fn sweep(&mut self, now: Now, mut sweep: Sweep, out: &mut Outbox) {
        let (job, slice) = sweep.next_slice(self.metadata.tuning());
        match job {
            Job::CheckIsrs { .. } => slice.for_each(|id| self.check_isr(now, id, out)),
            Job::Count(counts) => slice
                .filter_map(|id| self.partitions.get(&id))
                .for_each(|state| counts.add(now, state, &self.metadata, &self.store)),
            Job::Measure(sizes) => slice.for_each(|id| sizes.add(id, &self.metadata, &self.store)),
            Job::Report { partitions, .. } => {
                partitions.extend(slice.filter_map(|id| {
                    Some(self.reporter(now).partition_status(id, self.partitions.get(&id)?))
                }));
            }
        }
        match self.sweeps.end_slice(sweep) {
            None | Some(Job::CheckIsrs { is_full: false }) => {}
            Some(Job::CheckIsrs { is_full: true }) => self.end_full_isr_check(now, out),
            Some(Job::Count(counts)) => counts.publish(
                now,
                self.partitions.len(),
                &mut self.move_progress,
                &self.metadata,
                &self.stats,
            ),
            Some(Job::Measure(sizes)) => sizes.publish(&self.stats),
            Some(Job::Report { token, partitions }) => self.reporter(now).report(token, partitions, out),
        }
    }
}
