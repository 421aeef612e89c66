//! The parts of a request, grouped by the shard that owns them.

use smallvec::SmallVec;

use crate::ShardId;

/// A map in the order of the shards. Most requests have one owner, and then it does not allocate.
#[derive(Debug, Default)]
pub(super) struct ByShard<T>(SmallVec<(ShardId, T), 1>);

impl<T: Default> ByShard<T> {
    #[inline]
    pub(super) fn entry(&mut self, shard: ShardId) -> &mut T {
        let found = self.0.binary_search_by_key(&shard, |(shard, _)| *shard);
        let at = found.unwrap_or_else(|at| {
            self.0.insert(at, (shard, T::default()));
            at
        });
        &mut self.0[at].1
    }

    pub(super) fn into_entries(self) -> SmallVec<(ShardId, T), 1> {
        self.0
    }
}

impl<T> ByShard<Vec<T>> {
    /// Keeps the order of each owner's items.
    pub(super) fn split(items: Vec<T>, shards: u16, owner: impl Fn(&T) -> ShardId) -> Self {
        let mut shares = Self::default();
        let even_share = items.len().div_ceil(shards.max(1).into());
        for item in items {
            let share = shares.entry(owner(&item));
            if share.is_empty() {
                share.reserve_exact(even_share);
            }
            share.push(item);
        }
        shares
    }
}
