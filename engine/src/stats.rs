//! Counters and gauges of a store.

/// Counters and gauges of a store.
#[derive(Debug, Clone, Copy, Default)]
pub struct StoreStats {
    /// Batches accepted.
    pub(crate) batches: u64,
    /// Bytes accepted.
    pub accepted_bytes: u64,
    /// Bytes written back to segments.
    pub written_back_bytes: u64,
    /// Write-back operations completed.
    pub write_backs: u64,
    /// Batches written directly to their segments, and the bytes of their blocks.
    pub extents: u64,
    pub extent_bytes: u64,
    /// Zeros written over deleted records in the journal.
    pub(crate) erased_bytes: u64,
    /// Retried batches that the producer table recognised as duplicates.
    pub(crate) duplicates: u64,
    /// Appends refused because the disk is full.
    pub(crate) no_space: u64,
    /// Appends refused because a budget was used up.
    pub(crate) busy: u64,
    /// Checkpoints completed.
    pub checkpoints: u64,
    /// Bytes of the last snapshot.
    pub snapshot_bytes: u64,
    /// Slices of checkpoint work. Each captures a bounded number of partitions.
    pub checkpoint_slices: u64,
    /// Segment files removed.
    pub segments_removed: u64,
    /// Bytes read from segments.
    pub read_bytes: u64,
    /// Reads served from memory.
    pub memory_reads: u64,
    /// Those of them that the cache in idle memory has served.
    pub cache_reads: u64,
    /// Reads served from disk.
    pub disk_reads: u64,
    /// Intervals or batches that failed their checks.
    pub damage_found: u64,
    /// Bytes of segment files that the scrub read, rounds it completed, and when the last one ended (wall clock, ms).
    pub scrubbed_bytes: u64,
    pub scrub_rounds: u64,
    pub scrub_round_ms: i64,
    /// Damaged ranges that the scrub found, those that it found intact again, and corrupt byte ranges that it rewrote
    /// from memory.
    pub scrub_found: u64,
    pub scrub_healed: u64,
    pub scrub_mended: u64,
    /// Damaged ranges repaired from other replicas, and their bytes.
    pub restored_ranges: u64,
    pub restored_bytes: u64,
}

/// Gauges of a store, computed on demand.
#[derive(Debug, Clone, Copy, Default)]
pub struct StoreGauges {
    /// Accepted bytes not yet in segments.
    pub dirty_bytes: u64,
    /// Bytes of tails in memory.
    pub memory_bytes: u64,
    /// Bytes of the cache in idle memory.
    pub cache_bytes: u64,
    /// Journal writes in flight.
    pub frames_in_flight: usize,
    /// Write-backs in flight.
    pub write_backs_in_flight: usize,
    /// Bytes of batches the journal can still take.
    pub journal_room: u64,
    /// All partitions, those that the store's owner has not claimed (strays), and those that are fenced.
    pub(crate) partitions: usize,
    pub strays: usize,
    pub fenced: usize,
    /// Appends waiting for segment allocation, memory or journal space.
    pub waiting: usize,
    /// Damaged ranges, their offsets, and offsets that the operator gave up, within the current logs.
    pub damaged_ranges: u64,
    pub damaged_offsets: u64,
    pub given_up_offsets: u64,
}
