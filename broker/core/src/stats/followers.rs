//! The lag of the followers of the partitions that a shard leads.

use std::sync::{Arc, Mutex, PoisonError};

use ringfence_protocol::broker_report::FollowerLag;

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
