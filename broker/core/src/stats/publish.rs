//! How a shard's events, and the statistics of its store and ring, become metrics.

use std::sync::PoisonError;

use ringfence_engine::io::uring::{Injector, RingStats};
use ringfence_engine::store::{Shortage, Store, StoreGauges};
use ringfence_protocol::native::Api;
use ringfence_protocol::native::traffic::PartitionLoad;

use super::{ShardStats, TruncationKind};
use crate::WireError;
use crate::limits::budget::Budgets;
use crate::metadata::slowness::Latencies;

impl ShardStats {
    pub(crate) fn set_busiest_partitions(&self, partitions: Vec<PartitionLoad>) {
        *self
            .busiest_partitions
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = partitions;
    }

    pub fn busiest_partitions(&self) -> Vec<PartitionLoad> {
        self.busiest_partitions
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(crate) fn publish_budgets(&self, budgets: &Budgets) {
        for (gauge, budget) in [
            (&self.transaction_memory_bytes, &budgets.transactions),
            (&self.group_memory_bytes, &budgets.groups),
            (&self.producer_memory_bytes, &budgets.producers),
            (&self.aborted_transaction_memory_bytes, &budgets.aborted),
            (&self.fetch_session_memory_bytes, &budgets.fetch_sessions),
            (&self.topic_memory_bytes, &budgets.topics),
            (&self.security_memory_bytes, &budgets.security),
        ] {
            gauge.set(budget.used() as u64);
        }
        self.budget_used_percent.set(budgets.max_percent() as u64);
        self.budget_refusals.set(budgets.refusals());
    }

    /// Counts a request.
    pub(crate) fn request(&self, api: Api) {
        if let Some(at) = Api::LAYOUTS.iter().position(|known| *known == api) {
            self.requests[at].add(1);
        }
    }

    /// Counts a log truncation, and the bytes of records that it removed.
    pub(crate) fn cut(&self, cause: TruncationKind, bytes: u64) {
        self.cuts[cause as usize].add(1);
        self.cut_bytes[cause as usize].add(bytes);
    }

    /// Counts an error sent to a client.
    pub fn error(&self, error: WireError) {
        if let Some(at) = WireError::ALL.iter().position(|known| *known == error) {
            self.errors[at].add(1);
        }
        match error {
            WireError::DiskFull => self.refused_no_space.add(1),
            WireError::Overloaded => self.refused_busy.add(1),
            _ => {}
        }
    }

    /// Publishes the fault injector's metrics.
    pub fn publish_faults(&self, injector: &Injector) {
        self.fault_injection.set(1);
        self.fault_rules.set(injector.rules().len() as u64);
        self.faults_fired.set(injector.total());
        let counts = injector.fired().iter().flatten();
        for (metric, count) in self.fault_hits.iter().zip(counts) {
            metric.set(*count);
        }
    }

    /// Publishes the ring's metrics.
    pub fn publish_ring(&self, ring: &RingStats) {
        self.ring_enters.set(ring.enters);
        self.ring_requests.set(ring.submitted);
        self.ring_retries.set(ring.resubmitted);
        self.receive_buffers_missing.set(ring.out_of_buffers);
        self.accept_errors.set(ring.accept_errors);
    }

    /// The resource shortage that makes the shard refuse new records, if any.
    pub fn shortage(&self) -> Option<Shortage> {
        *self.shortage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_latencies(&self, latencies: Latencies) {
        *self.latencies.lock().unwrap_or_else(PoisonError::into_inner) = latencies;
    }

    pub fn latencies(&self) -> Latencies {
        self.latencies
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub fn set_shortage(&self, shortage: Option<Shortage>) {
        self.write_shortage.set(shortage.is_some().into());
        *self.shortage.lock().unwrap_or_else(PoisonError::into_inner) = shortage;
    }

    /// Publishes the metrics for disk stalls and resource shortages.
    pub(crate) fn publish_stalls(&self, store: &Store, now: u64) {
        let (watch, stalled) = (store.stall_watch(), store.stalled());
        let oldest = store.oldest_journal_write();
        let oldest = oldest.map_or(0, |since| now.saturating_sub(since));
        self.journal_oldest_write_ms.set(oldest / 1_000_000);
        self.disk_full.set(u64::from(store.is_disk_full()));
        self.set_shortage(store.shortage());
        self.disk_stalled.set(u64::from(stalled.is_some()));
        self.disk_stalls.set(watch.count());
        self.disk_stalled_ms.set(watch.total_ns(now) / 1_000_000);
        self.stalled_since
            .set(stalled.map_or(0, |wait| wait.since.max(1)));
    }

    /// Publishes the store's metrics.
    pub(crate) fn publish_store(&self, store: &Store, gauges: &StoreGauges) {
        self.publish_cleaner(store);
        let (stats, commit) = (store.stats(), store.commit_stats());
        let once = stats.extent_bytes.saturating_sub(self.extent_bytes.get());
        let twice = stats
            .written_back_bytes
            .saturating_sub(self.written_back_bytes.get());
        if let Some(percent) = (100 * once).checked_div(once + twice) {
            self.written_once_percent.set(percent);
        }
        for (metric, value) in [
            (&self.partitions_fenced, gauges.fenced as u64),
            (&self.partitions_stray, gauges.strays as u64),
            (&self.appends_waiting, gauges.waiting as u64),
            (&self.journal_frames_in_flight, gauges.frames_in_flight as u64),
            (&self.journal_room_bytes, gauges.journal_room),
            (&self.write_backs_in_flight, gauges.write_backs_in_flight as u64),
            (&self.dirty_bytes, gauges.dirty_bytes),
            (&self.memory_bytes, gauges.memory_bytes),
            (&self.index_bytes, store.index_bytes()),
            (&self.journal_frames, commit.frames),
            (&self.journal_bytes, commit.bytes),
            (&self.journal_marks, commit.marks),
            (&self.journal_stalls, commit.stalls),
            (&self.write_backs, stats.write_backs),
            (&self.written_back_bytes, stats.written_back_bytes),
            (&self.extents, stats.extents),
            (&self.extent_bytes, stats.extent_bytes),
            (&self.checkpoints, stats.checkpoints),
            (&self.checkpoint_slices, stats.checkpoint_slices),
            (&self.snapshot_bytes, stats.snapshot_bytes),
            (&self.segments_removed, stats.segments_removed),
            (&self.segment_read_bytes, stats.read_bytes),
            (&self.memory_reads, stats.memory_reads),
            (&self.cache_reads, stats.cache_reads),
            (&self.cache_bytes, gauges.cache_bytes),
            (&self.disk_reads, stats.disk_reads),
            (&self.damage_found, stats.damage_found),
            (&self.damaged_ranges, gauges.damaged_ranges),
            (&self.damaged_offsets, gauges.damaged_offsets),
            (&self.given_up_offsets, gauges.given_up_offsets),
            (&self.scrubbed_bytes, stats.scrubbed_bytes),
            (&self.scrub_rounds, stats.scrub_rounds),
            (
                &self.scrub_last_round_seconds,
                u64::try_from(stats.scrub_round_ms / 1000).unwrap_or(0),
            ),
            (&self.scrub_found, stats.scrub_found),
            (&self.scrub_healed, stats.scrub_healed),
            (&self.scrub_mended, stats.scrub_mended),
            (&self.restored_ranges, stats.restored_ranges),
            (&self.restored_bytes, stats.restored_bytes),
        ] {
            metric.set(value);
        }
    }

    fn publish_cleaner(&self, store: &Store) {
        let stats = store.cleaner_stats();
        for (metric, value) in [
            (&self.cleaner_passes, stats.passes),
            (&self.cleaner_failures, stats.failures),
            (&self.cleaner_read_bytes, stats.read_bytes),
            (&self.cleaner_written_bytes, stats.written_bytes),
            (&self.cleaner_removed_records, stats.removed_records),
            (&self.cleaner_purged_tombstones, stats.purged_tombstones),
            (&self.cleaner_busy_ms, stats.busy_ns / 1_000_000),
            (&self.cleaner_backlog_bytes, stats.backlog_bytes),
            (&self.cleaner_blocked_partitions, stats.blocked_logs),
            (&self.cleaner_map_bytes, stats.map_bytes),
        ] {
            metric.set(value);
        }
    }
}
