//! Counters, gauges and histograms of a shard.
//!
//! The shard's thread is the only writer. Any thread may read at any time, without blocking the data path. All accesses
//! are relaxed: each value is exact, but different values may be from slightly different moments. Each metric is
//! defined once, in the table below; /metrics and ClusterInfo derive from it.

mod recent;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use ringfence_engine::io::fault::Effect;
use ringfence_engine::io::uring::{CLASS_ROWS, Injector, RingStats};
use ringfence_engine::store::{Shortage, Store, StoreGauges};

use crate::core::listener::latency::RequestLatencies;
use crate::core::timeline::EventLog;
use crate::protocol::error::WireError;
use crate::protocol::native::Api;
pub(crate) use recent::RecentLatency;

/// A metric value that its shard writes and other threads read.
#[derive(Debug, Default)]
pub struct MetricCell(AtomicU64);

impl MetricCell {
    /// Adds `n`. Only the owning shard calls this, so load and store need not be one operation.
    pub fn add(&self, n: u64) {
        self.set(self.get().wrapping_add(n));
    }

    /// Subtracts `n`, saturating at 0.
    pub fn sub(&self, n: u64) {
        self.set(self.get().saturating_sub(n));
    }

    /// Sets the value.
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// The value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// One metric value per label.
#[derive(Debug)]
pub struct Group<const N: usize>([MetricCell; N]);

impl<const N: usize> Default for Group<N> {
    fn default() -> Group<N> {
        Group(std::array::from_fn(|_| MetricCell::default()))
    }
}

impl<const N: usize> std::ops::Deref for Group<N> {
    type Target = [MetricCell; N];

    fn deref(&self) -> &[MetricCell; N] {
        &self.0
    }
}

/// Why a replica truncated its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TruncationKind {
    /// The log diverged from the leader's.
    Diverged,
    /// Only a leader epoch without records was removed from the epoch table.
    EmptyEpoch,
    /// A full resync: the log had nothing in common with the leader's, or the leader has deleted the records that
    /// follow it.
    BegunAnew,
    /// The replica was fenced, and is resynced from its leader.
    Suspect,
}

impl TruncationKind {
    /// Every cause, in the order of the enum.
    pub const ALL: &[TruncationKind] = &[
        TruncationKind::Diverged,
        TruncationKind::EmptyEpoch,
        TruncationKind::BegunAnew,
        TruncationKind::Suspect,
    ];

    /// The metric label.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            TruncationKind::Diverged => "diverged",
            TruncationKind::EmptyEpoch => "empty_epoch",
            TruncationKind::BegunAnew => "begun_anew",
            TruncationKind::Suspect => "suspect",
        }
    }
}

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Only grows.
    Counter,
    /// Goes up and down.
    Gauge,
}

/// The definition of one metric.
#[derive(Debug)]
pub struct Metric {
    /// Name without prefix; with its unit at the end.
    pub name: &'static str,
    /// The help text.
    pub help: &'static str,
    /// Counter or gauge.
    pub kind: Kind,
    /// Whether the metric is exported per shard, because a sum would be meaningless.
    pub by_shard: bool,
    /// Reads the value.
    pub get: fn(&ShardStats) -> u64,
}

macro_rules! define_metrics {
    (@by_shard) => { false };
    (@by_shard shard) => { true };
    (
        $($kind:ident $field:ident $(by $scope:ident)? $help:literal;)*
        @private
        $($pkind:ident $pfield:ident $(by $pscope:ident)? $phelp:literal;)*
    ) => {
        /// Metrics that are exported like the others, but are not part of the Rust API.
        #[derive(Debug, Default)]
        pub(crate) struct PrivateStats {
            $(#[doc = $phelp] pub(crate) $pfield: MetricCell,)*
            pub(crate) request_latencies: RequestLatencies,
            pub(crate) events: EventLog,
            shortage: Mutex<Option<Shortage>>,
        }

        /// The metrics of one shard.
        #[derive(Debug, Default)]
        pub struct ShardStats {
            $(#[doc = $help] pub $field: MetricCell,)*
            /// The monotonic time in nanoseconds at which the shard last read its clock; 0 before the first time.
            pub turned_at: MetricCell,
            /// The monotonic time in nanoseconds at which the current disk stall began; 0 if there is none.
            pub stalled_since: MetricCell,
            /// The lag of the followers of the partitions led here.
            pub followers: Followers,
            /// Requests by api, in the order of [`Api::ALL`].
            pub requests: Group<{ Api::ALL.len() }>,
            /// Errors sent, by code, in the order of [`WireError::ALL`].
            pub errors: Group<{ WireError::ALL.len() }>,
            /// Log truncations by cause, in the order of [`TruncationKind::ALL`].
            pub cuts: Group<{ TruncationKind::ALL.len() }>,
            /// Bytes of records removed by those truncations.
            pub cut_bytes: Group<{ TruncationKind::ALL.len() }>,
            /// Injected faults by file class and effect: the engine's `FiredCounts`, flattened row by row.
            pub fault_hits: Group<{ CLASS_ROWS * Effect::ALL.len() }>,
            /// The time from receiving a whole produce request to handing its response to the socket. Excludes
            /// `acks=0`.
            pub produce_latency: Histogram,
            /// From submission to completion of journal writes.
            pub journal_write_latency: Histogram,
        }

        /// Every metric of [`ShardStats`] that is a single number.
        pub const METRICS: &[Metric] = &[$(Metric {
            name: stringify!($field),
            help: $help,
            kind: Kind::$kind,
            by_shard: define_metrics!(@by_shard $($scope)?),
            get: |stats| stats.$field.get(),
        },)* $(Metric {
            name: stringify!($pfield),
            help: $phelp,
            kind: Kind::$pkind,
            by_shard: define_metrics!(@by_shard $($pscope)?),
            get: |stats| stats.private().$pfield.get(),
        }),*];
    };
}

define_metrics! {
    Gauge connections "Open connections.";
    Counter connections_accepted "Connections accepted or taken over.";
    Counter connections_refused "Connections closed at once because the limit was reached.";
    Counter connections_expired "Connections closed by a timeout: no Hello, incomplete frame, or idle.";
    Counter isr_shrinks "ISR shrinks without a leader change.";
    Counter isr_expands "ISR expansions.";
    Gauge partitions_under_replicated "Partitions led here whose ISR lacks a replica.";
    Gauge partitions_under_min_isr "Partitions led here whose ISR is below min.insync.replicas: acks=all is refused.";
    Counter catch_up_bytes "Bytes of record batches read for replicas outside the ISR.";
    Counter replicas_stopped "Replicas that stopped following instead of truncating committed records.";
    Counter handovers "Connections handed to the shard their Hello named.";
    Counter kafka_requests "Kafka protocol requests.";
    Counter malformed "Connections closed because of a malformed frame.";
    Counter ring_enters "Calls of io_uring_enter.";
    Counter ring_requests "Operations submitted to io_uring.";
    Counter ring_retries "Disk operations submitted again after a short transfer or an interruption.";
    Counter receive_buffers_missing "Receives that waited because no buffer was free.";
    Counter accept_errors "Connections that could not be accepted.";
    Counter received_bytes "Bytes received.";
    Counter sent_bytes "Bytes sent.";
    Gauge paused_connections "Connections on which reading is paused by a limit.";
    Gauge held_bytes "Bytes of requests in flight and of unsent responses.";
    Gauge requests_in_flight "Requests in flight.";
    Counter forwarded "Parts of requests forwarded to another shard.";
    Counter produced_batches "Record batches appended.";
    Counter produced_bytes "Bytes of record batches appended.";
    Counter produced_duplicates "Batches recognised as retries.";
    Counter fetched_bytes "Bytes of record batches in fetch responses.";
    Gauge parked_produces "Batches waiting for their acknowledgement.";
    Gauge parked_fetches "Fetches waiting for data or their deadline.";
    Counter timed_out_produces "Batches not acknowledged within the request's timeout.";
    Gauge partitions "Partition replicas hosted here.";
    Gauge partitions_leading "Partitions led here.";
    Gauge partitions_fenced "Partitions that refuse writes because of a fault.";
    Gauge partitions_memory "Partitions with durability=memory.";
    Gauge partitions_stray "Partitions on disk but not in the metadata; kept, not served.";
    Gauge shard_fenced "Shards that refuse all writes until a restart.";
    Counter refused_no_space "Batches refused because the disk is full.";
    Counter refused_busy "Batches refused because memory or journal was used up.";
    Counter journal_frames "Journal frames written.";
    Counter journal_bytes "Bytes of journal frames written.";
    Counter journal_marks "Empty journal frames that carried the durable end.";
    Counter journal_stalls "Event loop turns in which the journal had no free file.";
    Gauge journal_frames_in_flight "Journal writes in flight.";
    Gauge journal_room_bytes "Free journal capacity for batches.";
    Gauge journal_oldest_write_ms by shard "Age of the oldest journal write in flight.";
    Gauge disk_full by shard "1 while the disk is full and new records are refused.";
    Gauge disk_stalled by shard "1 while the disk is stalled beyond log.stall.limit.ms and new records are refused.";
    Counter disk_stalls by shard "Disk stalls beyond log.stall.limit.ms.";
    Counter disk_stalled_ms by shard "Total duration of disk stalls.";
    Gauge appends_waiting "Appends waiting for segment allocation, memory or journal space.";
    Counter write_backs "Write-back operations completed.";
    Counter written_back_bytes "Bytes written back to segments.";
    Counter extents "Batches written straight to their segments.";
    Counter extent_bytes "Bytes of blocks written straight to segments.";
    Gauge write_backs_in_flight "Write-back operations in flight.";
    Gauge dirty_bytes "Accepted bytes not yet in segments: the write-back backlog.";
    Gauge memory_bytes "Bytes of partition tails in memory.";
    Counter checkpoints "Checkpoints completed.";
    Counter checkpoint_slices "Slices of checkpoint work.";
    Gauge snapshot_bytes "Bytes of the last snapshot.";
    Counter segments_removed "Segment files removed.";
    Counter segment_read_bytes "Bytes read from segments.";
    Counter memory_reads "Reads served from memory.";
    Counter disk_reads "Reads served from disk.";
    Counter damage_found "Reads that found corrupt data.";
    Gauge damaged_ranges "Ranges of offsets that are damaged and refused; `ringfence cluster` shows them.";
    Gauge damaged_offsets "Offsets in damaged ranges.";
    Gauge given_up_offsets "Offsets given up with `ringfence repair`; counted until retention passes them.";
    Counter scrubbed_bytes "Bytes of segment files verified by the scrub.";
    Counter scrub_rounds "Completed scrub rounds.";
    Gauge scrub_last_round_seconds by shard "Unix time at which the last scrub round completed; 0 if none has since startup.";
    Counter scrub_found "Damaged ranges that the scrub found.";
    Counter scrub_healed "Damaged ranges that the scrub found intact again.";
    Counter scrub_mended "Corrupt byte ranges that the scrub rewrote from memory.";
    Counter restored_ranges "Damaged ranges repaired from another replica.";
    Counter restored_bytes "Bytes repaired from another replica.";
    Gauge fault_injection "Shards with fault injection enabled.";
    Gauge fault_rules "Active fault rules, summed over the shards.";
    Counter faults_fired "Disk operations hit by an injected fault.";
    // New metrics go below: another public field would break programs that construct `ShardStats`.
    @private
    Gauge write_shortage by shard "1 while the shard lacks space, inodes, quota, descriptors or a writable file system for new records.";
    Gauge written_once_percent by shard "Share of the latest bytes in segments that bypassed the journal.";
    Gauge clock_step_seconds by shard "Size of a step of the host's clock that has not lasted long enough to be followed.";
    Gauge partitions_below_default_factor "Partitions led here that have fewer replicas than the default replication factor that their topic was created with.";
    Gauge groups "Consumer groups that this broker coordinates.";
    Counter group_errors "Group requests that the coordinator refused, rebalances in progress included.";
    Counter authorization_denials "Items of requests that the authorizer denied.";
    Counter authentication_failures "Failed SASL logins.";
    Counter tls_handshakes "Completed TLS handshakes on the Kafka and native ports.";
    Counter tls_failures "Connections to the Kafka and native ports that were closed by a TLS error.";
    Counter connections_drained "Connections whose peer closed them while requests were still to be processed.";
    Counter cleaner_passes "Completed passes of the cleaner over a compacted partition.";
    Counter cleaner_failures "Passes that ended with an error; the broker's log has it.";
    Counter cleaner_read_bytes "Bytes that the cleaner read.";
    Counter cleaner_written_bytes "Bytes of the segments that the cleaner swapped in.";
    Counter cleaner_removed_records "Records that compaction removed.";
    Counter cleaner_purged_tombstones "Tombstones removed after delete.retention.ms.";
    Counter cleaner_busy_ms "Time during which a pass was running, waits included.";
    Gauge cleaner_backlog_bytes "Sealed bytes of compacted partitions that no pass has reached.";
    Gauge cleaner_blocked_partitions "Compacted partitions that are not cleaned, because of damage or a failed pass.";
    Gauge cleaner_map_bytes "Memory of the key map of the current or last pass.";
    Gauge journal_write_mean_us by shard "Mean duration of journal writes in the last 5 to 10 s; 0 without any.";
    Gauge journal_write_p99_us by shard "99th percentile of journal writes in the last 5 to 10 s, estimated from the histogram.";
}

/// One follower's lag on the partitions that a shard leads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FollowerLag {
    /// The follower's node id.
    pub node: u32,
    /// The number of partitions on which the follower lags or is not fetching.
    pub partitions: u64,
    /// The largest lag on one partition, in records.
    pub max_records: u64,
    /// The largest lag on one partition, in bytes.
    pub max_bytes: u64,
    /// The longest time since the follower was caught up on a partition, in milliseconds.
    pub max_ms: u64,
    /// The total lag over all partitions, in bytes.
    pub bytes: u64,
}

/// Reads one metric of a [`FollowerLag`].
type ReadLag = fn(&FollowerLag) -> u64;

impl FollowerLag {
    /// The lag metrics: name, help text and accessor.
    pub const FIGURES: [(&str, &str, ReadLag); 5] = [
        (
            "follower_lagging_partitions",
            "Partitions led here on which the follower lags or is not fetching",
            |lag| lag.partitions,
        ),
        (
            "follower_max_lag_records",
            "The follower's largest lag on one partition, in records",
            |lag| lag.max_records,
        ),
        (
            "follower_max_lag_bytes",
            "The follower's largest lag on one partition, in bytes (estimated)",
            |lag| lag.max_bytes,
        ),
        (
            "follower_max_lag_ms",
            "The longest time since the follower was caught up on a partition",
            |lag| lag.max_ms,
        ),
        (
            "follower_lag_bytes",
            "The follower's total lag on partitions led here, in bytes (estimated)",
            |lag| lag.bytes,
        ),
    ];

    /// Merges in the same follower's lag on other partitions.
    pub fn add(&mut self, other: &FollowerLag) {
        self.partitions += other.partitions;
        self.max_records = self.max_records.max(other.max_records);
        self.max_bytes = self.max_bytes.max(other.max_bytes);
        self.max_ms = self.max_ms.max(other.max_ms);
        self.bytes += other.bytes;
    }
}

/// The lag of each follower, as last published by the shard.
// Also holds the private metrics: it is the only field of `ShardStats` whose layout may change.
#[derive(Debug, Default)]
pub struct Followers(Mutex<Arc<[FollowerLag]>>, PrivateStats);

impl Followers {
    /// Publishes new lags. The update is skipped if a reader holds the lock: the shard must not block, and publishes
    /// again soon.
    pub fn set(&self, lags: impl IntoIterator<Item = FollowerLag>) {
        if let Ok(mut published) = self.0.try_lock() {
            *published = lags.into_iter().collect();
        }
    }

    /// The lags, sorted by node id.
    #[must_use]
    pub fn get(&self) -> Arc<[FollowerLag]> {
        let published = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(&published)
    }
}

/// Upper bounds of the histogram's buckets, in nanoseconds: 16 us doubling to about 8.6 s.
pub const BOUNDS: [u64; 20] = {
    let mut bounds = [0; 20];
    let mut at = 0;
    while at < 20 {
        bounds[at] = 16_384 << at;
        at += 1;
    }
    bounds
};

/// A histogram of durations.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [MetricCell; BOUNDS.len() + 1],
    sum: MetricCell,
}

impl Histogram {
    /// Counts a duration.
    pub fn record(&self, nanos: u64) {
        let at = BOUNDS.partition_point(|bound| *bound < nanos);
        self.buckets[at].add(1);
        self.sum.add(nanos);
    }

    /// The counts per bucket (not cumulative; the last is the overflow bucket) and the sum in nanoseconds.
    #[must_use]
    pub fn read(&self) -> ([u64; BOUNDS.len() + 1], u64) {
        (std::array::from_fn(|at| self.buckets[at].get()), self.sum.get())
    }
}

impl ShardStats {
    fn publish_cleaner(&self, store: &Store) {
        let (metrics, stats) = (self.private(), store.cleaner_stats());
        for (metric, value) in [
            (&metrics.cleaner_passes, stats.passes),
            (&metrics.cleaner_failures, stats.failures),
            (&metrics.cleaner_read_bytes, stats.read_bytes),
            (&metrics.cleaner_written_bytes, stats.written_bytes),
            (&metrics.cleaner_removed_records, stats.removed_records),
            (&metrics.cleaner_purged_tombstones, stats.purged_tombstones),
            (&metrics.cleaner_busy_ms, stats.busy_ns / 1_000_000),
            (&metrics.cleaner_backlog_bytes, stats.backlog_bytes),
            (&metrics.cleaner_blocked_partitions, stats.blocked_logs),
            (&metrics.cleaner_map_bytes, stats.map_bytes),
        ] {
            metric.set(value);
        }
    }

    pub(crate) fn private(&self) -> &PrivateStats {
        &self.followers.1
    }

    /// Counts a request.
    pub fn request(&self, api: Api) {
        if let Some(at) = Api::ALL.iter().position(|known| *known == api) {
            self.requests[at].add(1);
        }
    }

    /// Counts a log truncation, and the bytes of records that it removed.
    pub fn cut(&self, cause: TruncationKind, bytes: u64) {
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
}

impl ShardStats {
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
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        *self
            .private()
            .shortage
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_shortage(&self, shortage: Option<Shortage>) {
        self.private().write_shortage.set(shortage.is_some().into());
        *self
            .private()
            .shortage
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = shortage;
    }

    /// Publishes the metrics for disk stalls and resource shortages.
    pub fn publish_stalls(&self, store: &Store, now: u64) {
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
    pub fn publish_store(&self, store: &Store, gauges: &StoreGauges) {
        self.publish_cleaner(store);
        let (stats, commit) = (store.stats(), store.commit_stats());
        let once = stats.extent_bytes.saturating_sub(self.extent_bytes.get());
        let twice = stats
            .written_back_bytes
            .saturating_sub(self.written_back_bytes.get());
        if let Some(percent) = (100 * once).checked_div(once + twice) {
            self.private().written_once_percent.set(percent);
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_fall_into_the_bucket_that_bounds_them() {
        let histogram = Histogram::default();
        for nanos in [0, 16_384, 16_385, u64::from(u32::MAX), u64::MAX / 4] {
            histogram.record(nanos);
        }
        let (buckets, sum) = histogram.read();
        assert_eq!(buckets[0], 2);
        assert_eq!(buckets[1], 1);
        assert_eq!(buckets[18], 1);
        assert_eq!(buckets[20], 1);
        assert_eq!(sum, 32_769 + u64::from(u32::MAX) + u64::MAX / 4);
    }

    #[test]
    fn every_error_has_its_counter() {
        let stats = ShardStats::default();
        for error in WireError::ALL {
            stats.error(*error);
        }
        assert!(stats.errors.iter().all(|count| count.get() == 1));
        assert_eq!(stats.refused_no_space.get(), 1);
    }
}
