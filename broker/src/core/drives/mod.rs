//! A broker with several drives. With D drives, shard `s` keeps its journal and segments on drive `s % D`.
//!
//! The shard count is a multiple of D, so a partition's drive does not depend on it.

pub(crate) mod identity;
mod shard_store;
#[cfg(test)]
mod tests;

use ringfence_engine::types::{PartitionId, ShardId};
use serde::{Deserialize, Serialize};

pub(crate) use self::shard_store::{ShardKind, ShardStore};

/// Random, and new when the drive is replaced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DriveId(pub(crate) u64);

/// Some of the drives of one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Drives {
    /// How many the broker has.
    count: u16,
    mask: u32,
}

impl Default for Drives {
    fn default() -> Drives {
        Drives::ALL
    }
}

impl Drives {
    /// However many there are.
    pub(crate) const ALL: Drives = Drives { count: 1, mask: 1 };
    pub(crate) const NONE: Drives = Drives { count: 1, mask: 0 };

    pub(crate) fn from_bits(count: u16, mask: u32) -> Drives {
        let count = count.clamp(1, u32::BITS as u16);
        Drives {
            count,
            mask: mask & (u32::MAX >> (u32::BITS - u32::from(count))),
        }
    }

    pub(crate) fn bits(self) -> (u16, u32) {
        (self.count, self.mask)
    }

    /// Those of `count` drives that hold any of these shards. A drive's number is also that of its first shard.
    pub(crate) fn of_shards(count: u16, shards: impl IntoIterator<Item = ShardId>) -> Drives {
        let count = Drives::from_bits(count, 0).count;
        let mask = shards
            .into_iter()
            .fold(0, |mask, shard| mask | 1 << (shard.0 % count));
        Drives { count, mask }
    }

    /// Those of these drives whose number passes the test.
    pub(crate) fn filter(self, keep: impl Fn(u16) -> bool) -> Drives {
        Drives::of_shards(self.count, self.numbers().filter(|it| keep(*it)).map(ShardId))
    }

    /// Drives of different layouts add up to all.
    pub(crate) fn union(self, other: Drives) -> Drives {
        match self.count == other.count {
            true => Drives::from_bits(self.count, self.mask | other.mask),
            false => Drives::ALL,
        }
    }

    pub(crate) fn has_shard(self, shard: ShardId) -> bool {
        self.mask >> (shard.0 % self.count) & 1 == 1
    }

    pub(crate) fn holds(self, at: PartitionId) -> bool {
        self.has_shard(at.shard(self.count))
    }

    pub(crate) fn is_empty(self) -> bool {
        self.mask == 0
    }

    pub(crate) fn is_all(self) -> bool {
        self.mask.count_ones() == u32::from(self.count)
    }

    pub(crate) fn numbers(self) -> impl Iterator<Item = u16> {
        (0..self.count).filter(move |drive| self.has_shard(ShardId(*drive)))
    }
}
