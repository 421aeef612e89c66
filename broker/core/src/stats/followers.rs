//! The lag of the followers of the partitions that a shard leads.

use std::sync::{Arc, Mutex, PoisonError};

use crate::NodeId;

/// One follower's lag on the partitions that a shard leads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FollowerLag {
    /// The follower's node id.
    pub node: NodeId,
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
#[derive(Debug, Default)]
pub struct Followers {
    lags: Mutex<Arc<[FollowerLag]>>,
}

impl Followers {
    /// Publishes new lags. The update is skipped if a reader holds the lock: the shard must not block, and publishes
    /// again soon.
    pub fn set(&self, lags: impl IntoIterator<Item = FollowerLag>) {
        if let Ok(mut published) = self.lags.try_lock() {
            *published = lags.into_iter().collect();
        }
    }

    /// The lags, sorted by node id.
    #[must_use]
    pub fn get(&self) -> Arc<[FollowerLag]> {
        let published = self.lags.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(&published)
    }
}
