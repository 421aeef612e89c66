//! The parts of a request, grouped by the shard that owns them.

use ringfence_engine::types::ShardId;
use smallvec::SmallVec;

/// A map in the order of the shards. Most requests have one owner, and then it does not allocate.
#[derive(Debug, Default)]
pub(super) struct ByShard<T>(SmallVec<[(ShardId, T); 1]>);

impl<T: Default> ByShard<T> {
    pub(super) fn entry(&mut self, shard: ShardId) -> &mut T {
        let found = self.0.binary_search_by_key(&shard, |(shard, _)| *shard);
        let at = found.unwrap_or_else(|at| {
            self.0.insert(at, (shard, T::default()));
            at
        });
        &mut self.0[at].1
    }

    pub(super) fn into_entries(self) -> SmallVec<[(ShardId, T); 1]> {
        self.0
    }
}
