//! The table of a shard's metrics, in the order in which they are exported.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ringfence_engine::io::fault::Effect;
use ringfence_engine::io::uring::CLASS_ROWS;
use ringfence_engine::store::Shortage;
use ringfence_protocol::native::Api;

use super::meter::Meter;
use super::stages::ProduceStages;
use super::{Followers, Group, Histogram, Kind, Metric, MetricCell, TruncationKind};
use crate::stats::latency::RequestLatencies;
use crate::stats::timeline::EventLog;
use crate::{TopicId, WireError};

macro_rules! define_metrics {
    (@by_shard) => { false };
    (@by_shard shard) => { true };
    ($($kind:ident $field:ident $(by $scope:ident)? $help:literal;)*) => {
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
            /// Requests by api, in the order of [`Api::LAYOUTS`].
            pub requests: Group<{ Api::LAYOUTS.len() }>,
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
            pub request_latencies: RequestLatencies,
            pub produce_stages: ProduceStages,
            pub events: EventLog,
            /// The topics that clients have used through this shard, with their names.
            pub topics: Mutex<BTreeMap<TopicId, (String, Arc<Meter>)>>,
            /// The name of each topic with replicas on this shard, and their bytes.
            pub topic_sizes: Mutex<Arc<BTreeMap<TopicId, (String, u64)>>>,
            pub(super) busiest_partitions: Mutex<Vec<ringfence_protocol::native::traffic::PartitionLoad>>,
            pub bucket: crate::host::health::BucketHealth,
            pub has_disputed_policy: std::sync::atomic::AtomicBool,
            pub(super) shortage: Mutex<Option<Shortage>>,
            pub(super) latencies: Mutex<crate::metadata::slowness::Latencies>,
        }

        /// Every metric of [`ShardStats`] that is a single number.
        pub const METRICS: &[Metric] = &[$(Metric {
            name: stringify!($field),
            help: $help,
            kind: Kind::$kind,
            by_shard: define_metrics!(@by_shard $($scope)?),
            get: |stats| stats.$field.get(),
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
    Counter dropped_push_bytes "Bytes of record batches that a leader pushed and this follower had to discard.";
    Counter catch_up_bytes "Bytes of record batches read for replicas outside the ISR.";
    Gauge moves_stalled "New replicas of partitions led here, while their backlog has reached no new low for 30 s.";
    Gauge unreached "1 from the broker's start until the other brokers have connected to it.";
    Gauge evicted_keeps_up "1 while the broker counts as slow, but its replicas keep up with their leaders.";
    Counter replicas_stopped "Replicas that stopped following instead of truncating committed records.";
    Counter diverged_records_saved "Records that the leader lacked, saved to files before their truncation.";
    Counter logins_expired "Connections closed because their login was not renewed in time.";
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
    Counter routed_requests "Requests for partitions or groups. Each round of a fetch session counts.";
    Counter hopped_requests "Requests for partitions or groups that needed a shard other than their connection's.";
    Gauge shard_busy_percent by shard "The share of the last second that the shard's thread spent working on a CPU.";
    Gauge shard_hop_percent by shard "The share of the last second's requests on the shard's connections that needed another shard.";
    Gauge connection_shards "Shards that serve connections, but own no partitions.";
    Counter journal_writes_delayed "Small journal writes that waited for log.journal.writes.per.second.";
    Counter file_system_syncs "Calls of syncfs, summed over the drives. One serves a round of checkpoints.";
    Counter produced_batches "Record batches appended.";
    Counter produced_records "Records appended to the partitions led here.";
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
    Gauge shard_blocked by shard "1 while the shard's thread has been blocked in the kernel beyond log.stall.limit.ms.";
    Gauge io_window_bytes by shard "Background I/O that the shard's drive may have in flight beside producers.";
    Gauge shard_locked by shard "1 while the shard reads no requests although it waits for no disk, follower or client.";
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
    Gauge index_bytes "Bytes of segment indexes in the cache, which may take a sixteenth of the shard's memory.";
    Counter checkpoints "Checkpoints completed.";
    Counter checkpoint_slices "Slices of checkpoint work.";
    Gauge snapshot_bytes "Bytes of the last snapshot.";
    Counter segments_removed "Segment files removed.";
    Counter segment_read_bytes "Bytes read from segments.";
    Counter memory_reads "Reads served from memory.";
    Counter cache_reads "Those of the reads from memory that the cache has served.";
    Gauge cache_bytes "Bytes of records that were put into the cache in idle memory. The kernel may have reclaimed some.";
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
    Gauge write_shortage by shard "1 while the shard lacks space, inodes, quota, descriptors or a writable file system for new records.";
    Gauge written_once_percent by shard "Share of the latest bytes in segments that bypassed the journal.";
    Gauge clock_step_seconds by shard "How far the host's clock is from the time that retention goes by, unless a downtime explains that.";
    Gauge uncounted_downtime_seconds by shard "Downtime before this start that retention does not count yet, because the clock might be wrong.";
    Gauge partitions_below_default_factor "Partitions led here that have fewer replicas than the default replication factor that their topic was created with.";
    Gauge partitions_with_quorum "Partitions led here whose commits may skip a follower: commit.rule=quorum is in force.";
    Gauge open_transactions "Transactions that this broker coordinates and that have not ended in all their partitions.";
    Gauge stable_offset_lag "Records between the last stable offset and the high watermark, over the partitions that this broker leads.";
    Gauge stuck_stable_offsets "Led partitions whose last stable offset lags, and has not moved for a minute.";
    Gauge transaction_memory_bytes "Bytes in use of transaction.memory.bytes. Shard 0 reports for the broker.";
    Gauge group_memory_bytes "Bytes in use of group.memory.bytes. Shard 0 reports for the broker.";
    Gauge producer_memory_bytes "Bytes in use of producer.memory.bytes. Shard 0 reports for the broker.";
    Gauge aborted_transaction_memory_bytes "Bytes in use of aborted.transaction.memory.bytes. Shard 0 reports for the broker.";
    Gauge fetch_session_memory_bytes "Bytes in use of fetch.session.memory.bytes. Shard 0 reports for the broker.";
    Gauge topic_memory_bytes "Bytes in use of topic.memory.bytes. Shard 0 reports for the broker.";
    Gauge security_memory_bytes "Bytes in use of security.memory.bytes. Shard 0 reports for the broker.";
    Gauge budget_used_percent "Use of the fullest memory budget for clients' state; refusals can begin at 75. Shard 0 reports for the broker.";
    Counter budget_refusals "Requests that a memory budget for clients' state had no room for. Shard 0 reports for the broker.";
    Gauge groups "Consumer groups that this broker coordinates.";
    Gauge share_sessions "Sessions of share consumers.";
    Counter group_errors "Group requests that the coordinator refused, rebalances in progress included.";
    Counter quota_throttles "Times that a connection had to wait for its client's quota.";
    Counter follower_read_bytes "Bytes that consumers fetched from partitions that this broker follows.";
    Counter authorization_denials "Items of requests that the authorizer denied.";
    Counter authentication_failures "Failed SASL logins.";
    Counter tls_handshakes "Completed TLS handshakes on the Kafka and native ports.";
    Counter tls_failures "Connections to the Kafka and native ports that were closed by a TLS error.";
    Counter connections_drained "Connections whose peer closed them while requests were still to be processed.";
    Gauge remote_bytes "Bytes in the bucket of the tiered partitions that this broker leads.";
    Gauge remote_local_bytes "Bytes on this broker of the tiered partitions that it leads.";
    Gauge remote_upload_lag_bytes "Committed bytes of those partitions that are not in the bucket yet.";
    Gauge remote_pending_deletion_bytes "Bytes of deleted records that the bucket keeps for their grace period. One broker reports those of deleted topics.";
    Gauge remote_failing_partitions "Tiered partitions whose last attempt to use the bucket failed; the broker's log has the cause.";
    Gauge remote_memory_bytes "Bytes in use of remote.storage.memory.bytes.";
    Counter remote_uploaded_bytes "Bytes that were uploaded and verified.";
    Counter remote_downloaded_bytes "Bytes that were downloaded for reads and lookups.";
    Counter remote_errors "Operations on the bucket that failed or returned corrupt bytes.";
    Counter remote_slow_requests "Counts every 10 s that a request to the bucket has waited.";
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
