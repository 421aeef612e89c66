//! The shard's metrics, and its status reports to the control thread.

use std::sync::atomic::Ordering::Relaxed;

use ringfence_engine::store::PartitionView;
use ringfence_engine::types::{Now, PartitionId};
use ringfence_protocol::native::{self, NodeId, PartitionStatus, ShardStatus};

use super::Shard;
use super::lag::{PartitionCounts, follower_metrics};
use super::partition::{Partition, Role};
use super::sweeps::{Job, Sweep};
use super::topic_sizes::TopicSizes;
use crate::command::ShardEvent;
use crate::event::Outbox;
use crate::in_doubt::SESSION_EXPIRED;
use crate::metadata::records::PartitionRecord;
use crate::security::SecurityState;
use crate::space::UNREADABLE;
use crate::stats::METRICS;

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
        let step_ms = self.store.wall_time(now).step_ms().unsigned_abs();
        self.stats.clock_step_seconds.set(step_ms / 1000);
        self.stats.groups.set(self.groups.group_count() as u64);
        self.stats.share_sessions.set(self.shares.session_count() as u64);
        self.produces.memory().measure(&self.store);
        if self.id.0 == 0 {
            let security = self.metadata.security().map_or(0, SecurityState::weight);
            self.budgets.security.observe(security);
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

    /// Does one turn's slice of a sweep.
    pub(super) fn sweep(&mut self, now: Now, mut sweep: Sweep, out: &mut Outbox) {
        let (job, slice) = sweep.next_slice(self.metadata.tuning());
        match job {
            Job::CheckIsrs { .. } => slice.for_each(|id| self.check_isr(now, id, out)),
            Job::Count(counts) => slice
                .filter_map(|id| self.partitions.get(&id))
                .for_each(|state| counts.add(now, state, &self.metadata, &self.store)),
            Job::Measure(sizes) => slice.for_each(|id| sizes.add(id, &self.metadata, &self.store)),
            Job::Report { partitions, .. } => partitions.extend(
                slice.filter_map(|id| Some(self.partition_status(now, id, self.partitions.get(&id)?))),
            ),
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
            Some(Job::Report { token, partitions }) => self.report(now, token, partitions, out),
        }
    }

    fn report(&self, now: Now, token: u64, partitions: Vec<PartitionStatus>, out: &mut Outbox) {
        let metrics = METRICS
            .iter()
            .map(|metric| (metric.name.to_owned(), (metric.get)(&self.stats)));
        let metrics = metrics
            .chain(self.recent_stages.figures())
            .chain(self.drive_figures())
            .map(|(name, value)| native::MetricValue { name, value });
        let slow = self.metadata.slow_broker().map(|slow| native::MetricValue {
            name: slow.figure(),
            value: slow.figure_value(),
        });
        let figures = metrics
            .chain(follower_metrics(&self.stats))
            .chain(slow)
            .chain(self.tier.figures())
            .collect();
        let shard = ShardStatus {
            node: self.metadata.node().node,
            shard: self.id,
            fenced: self.refuses_writes(now),
            figures,
        };
        let report = ShardEvent::Report {
            token,
            shard,
            partitions,
        };
        out.send_event(report);
    }

    /// The reason why the shard rejects writes, or an empty string if it accepts them.
    fn refuses_writes(&self, now: Now) -> String {
        let space = &self.metadata.node().space;
        let shortage = self
            .store
            .shortage()
            .map(|shortage| space.explain(self.id, shortage));
        let problem = match (self.store.fenced(), self.store.stalled()) {
            _ if !self.is_owner() => String::new(),
            (Some(reason), _) => shortage.map_or(reason.to_string(), |cause| format!("{reason} ({cause})")),
            (None, Some(wait)) => {
                let seconds = wait.lasted(now.mono) / 1_000_000_000;
                format!(
                    "{} for {seconds} s; writes resume when the stall ends",
                    wait.cause
                )
            }
            (None, None) if space.is_unreadable(self.id) => UNREADABLE.to_owned(),
            (None, None) => shortage.unwrap_or_default(),
        };
        match problem.is_empty() {
            true => problem,
            false => space.on_drive(self.id, problem),
        }
    }

    fn drive_figures(&self) -> impl Iterator<Item = (String, u64)> {
        let drive = self
            .metadata
            .node()
            .space
            .drive_of(self.id)
            .filter(|_| self.is_owner());
        let free = drive.and_then(|(_, drive)| drive.usage.get());
        let free = free.map(|(_, bytes)| ("drive_free_bytes".to_owned(), bytes));
        drive
            .map(|(number, _)| ("drive".to_owned(), number.into()))
            .into_iter()
            .chain(free)
            .chain(drive.map(|(_, it)| ("drive_online".to_owned(), u64::from(!it.has_failed()))))
    }

    fn partition_status(&self, now: Now, id: PartitionId, state: &Partition) -> PartitionStatus {
        let view = self.store.view(id);
        let leader = state.leader();
        let maybe_deposed = leader.is_some_and(|leader| self.may_be_deposed(now, id, leader));
        let topic = self.metadata.topic(id.topic);
        let record = topic.and_then(|topic| topic.partitions.get(id.index as usize));
        let of_record =
            |ids: fn(&PartitionRecord) -> &[NodeId]| record.map_or_else(Vec::new, |it| ids(it).to_vec());
        PartitionStatus {
            partition: id,
            leader: match (state.role(), state.follower()) {
                (Role::Leading, _) => Some(self.metadata.node().node),
                (Role::Following, Some(follower)) => follower.leader(),
                _ => None,
            },
            leader_epoch: state.assigned_epoch(),
            partition_epoch: match (leader, state.follower()) {
                (Some(leader), _) => leader.partition_epoch(),
                (None, follower) => follower.map_or(0, |follower| follower.partition_epoch()),
            },
            shard: self.id,
            replicas: record.map_or_else(
                || vec![self.metadata.node().node],
                |record| record.replicas.clone(),
            ),
            isr: match leader {
                Some(leader) => leader.isr().to_vec(),
                None => of_record(|record| &record.isr),
            },
            eligible: record.iter().flat_map(|it| it.eligible.iter().copied()).collect(),
            unclean: record.is_some_and(|record| record.unclean),
            adding: of_record(|record| &record.adding),
            removing: of_record(|record| &record.removing),
            // A leader speaks for the whole log, so its local start must not stand in for an unknown one.
            log_start: view.and_then(|view| {
                let local = leader.is_none().then_some(view.log_start);
                state
                    .visible_start(&self.tier, &self.store, view.log_start)
                    .or(local)
            }),
            high_watermark: leader.map(|leader| leader.high_watermark()),
            durable_end: view.map(|view| view.durable_end),
            log_end: view.map(|view| view.log_end),
            bytes: view.map_or(0, |view| {
                self.store.bytes_between(id, view.log_start, view.log_end)
            }),
            fenced: match view.and_then(|view| view.fenced) {
                Some(reason) => reason.to_string(),
                None if maybe_deposed => SESSION_EXPIRED.to_owned(),
                None => String::new(),
            },
        }
    }
}
