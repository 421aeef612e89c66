//! A set of a broker's drives.

use ringfence_engine::types::{PartitionId, ShardId};

/// Some of the drives of one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(from = "(u16, u32)", into = "(u16, u32)")]
pub struct Drives {
    /// How many the broker has.
    count: u16,
    mask: u32,
}

impl Default for Drives {
    fn default() -> Drives {
        Drives::ALL
    }
}

impl From<(u16, u32)> for Drives {
    fn from((count, mask): (u16, u32)) -> Drives {
        Drives::from_bits(count, mask)
    }
}

impl From<Drives> for (u16, u32) {
    fn from(drives: Drives) -> (u16, u32) {
        drives.bits()
    }
}

impl Drives {
    /// However many there are.
    pub const ALL: Drives = Drives { count: 1, mask: 1 };
    pub const NONE: Drives = Drives { count: 1, mask: 0 };

    pub fn from_bits(count: u16, mask: u32) -> Drives {
        let count = count.clamp(1, u32::BITS as u16);
        Drives {
            count,
            mask: mask & (u32::MAX >> (u32::BITS - u32::from(count))),
        }
    }

    pub fn bits(self) -> (u16, u32) {
        (self.count, self.mask)
    }

    /// Those of `count` drives that hold any of these shards. A drive's number is also that of its first shard.
    pub fn of_shards(count: u16, shards: impl IntoIterator<Item = ShardId>) -> Drives {
        let count = Drives::from_bits(count, 0).count;
        let mask = shards
            .into_iter()
            .fold(0, |mask, shard| mask | 1 << (shard.0 % count));
        Drives { count, mask }
    }

    /// Those of these drives whose number passes the test.
    pub fn filter(self, keep: impl Fn(u16) -> bool) -> Drives {
        Drives::of_shards(self.count, self.numbers().filter(|it| keep(*it)).map(ShardId))
    }

    /// Drives of different layouts add up to all.
    pub fn union(self, other: Drives) -> Drives {
        if self.count == other.count {
            Drives::from_bits(self.count, self.mask | other.mask)
        } else {
            Drives::ALL
        }
    }

    pub(crate) fn has_shard(self, shard: ShardId) -> bool {
        self.mask >> (shard.0 % self.count) & 1 == 1
    }

    pub fn holds(self, at: PartitionId) -> bool {
        self.has_shard(at.shard(self.count))
    }

    pub fn is_empty(self) -> bool {
        self.mask == 0
    }

    pub fn is_all(self) -> bool {
        self.mask.count_ones() == u32::from(self.count)
    }

    pub fn numbers(self) -> impl Iterator<Item = u16> {
        (0..self.count).filter(move |drive| self.has_shard(ShardId(*drive)))
    }
}
