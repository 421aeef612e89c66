//! Small named types: ids, offsets, positions, epochs, time.
//!
//! An offset counts records of a partition, a position counts bytes of a segment file, an lsn counts bytes of a
//! shard's journal stream; the types keep them apart.

use std::fmt;
use std::hash::{Hash, Hasher};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($raw:ty)) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
        pub struct $name(pub $raw);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// Number of a record in its partition, from 0. At most `i64::MAX` (Kafka's wire type).
    Offset(u64)
}
number! {
    /// Byte position in a segment file.
    Pos(u64)
}
number! {
    /// Byte address in a shard's endless journal stream.
    Lsn(u64)
}
number! {
    /// Identifies one run of the process on a data directory. It increases at every start
    /// (`docs/internals/storage.md`).
    Term(u64)
}
number! {
    /// The epoch of a partition's leader; at most `i32::MAX` (Kafka's wire type).
    LeaderEpoch(u32)
}
number! {
    /// Index of a shard within its process.
    ShardId(u16)
}

impl Offset {
    /// The offset `n` records later; saturates instead of wrapping.
    #[must_use]
    pub fn plus(self, n: u64) -> Offset {
        Offset(self.0.saturating_add(n))
    }
}

impl Pos {
    /// The position `n` bytes later.
    #[must_use]
    pub fn plus(self, n: u64) -> Pos {
        Pos(self.0 + n)
    }

    /// This position rounded down to a multiple of `block` (a power of two). `Pos(5000).floor(4096)` is 4096.
    #[must_use]
    pub fn floor(self, block: u64) -> Pos {
        Pos(self.0 & !(block - 1))
    }

    /// This position rounded up to a multiple of `block` (a power of two). `Pos(5000).ceil(4096)` is 8192.
    #[must_use]
    pub fn ceil(self, block: u64) -> Pos {
        Pos((self.0 + block - 1) & !(block - 1))
    }
}

impl Lsn {
    /// The address `n` bytes later.
    #[must_use]
    pub fn plus(self, n: u64) -> Lsn {
        Lsn(self.0 + n)
    }
}

/// The identity of a topic: random, non-zero, and new each time a topic is created, even under the same name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct TopicId(#[cfg_attr(feature = "serde", serde(with = "serde_bytes"))] pub [u8; 16]);

/// One integer is much cheaper to hash than a slice with its length.
impl std::hash::Hash for TopicId {
    #[inline]
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        state.write_u128(u128::from_le_bytes(self.0));
    }
}

impl fmt::Display for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl TopicId {
    /// Parses the 32 hexadecimal digits that `Display` writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<TopicId> {
        let id = hex::FromHex::from_hex(text).ok().map(TopicId);
        id.filter(|_| !text.bytes().any(|digit| digit.is_ascii_uppercase()))
    }
}

/// One partition of one topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(from = "(TopicId, u32)", into = "(TopicId, u32)")
)]
pub struct PartitionId {
    /// The topic.
    pub topic: TopicId,
    /// Number of the partition within its topic, from 0.
    pub index: u32,
}

impl From<(TopicId, u32)> for PartitionId {
    fn from((topic, index): (TopicId, u32)) -> PartitionId {
        PartitionId { topic, index }
    }
}

impl From<PartitionId> for (TopicId, u32) {
    fn from(id: PartitionId) -> (TopicId, u32) {
        (id.topic, id.index)
    }
}

/// Two numbers hash faster than a slice with its length.
impl Hash for PartitionId {
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u128(u128::from_le_bytes(self.topic.0));
        state.write_u32(self.index);
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.index)
    }
}

/// Not inlined, so that callers that are built without optimization get this crate's code.
#[inline(never)]
fn fnv1a(topic: &TopicId) -> u64 {
    topic.0.iter().fold(0xcbf2_9ce4_8422_2325u64, |h, b| {
        (h ^ u64::from(*b)).wrapping_mul(0x0100_0000_01b3)
    })
}

impl PartitionId {
    /// The shard that owns this partition among `shards`: `(fnv1a64(topic id) + index) % shards`.
    ///
    /// FNV-1a 64 is part of the on-disk format: another hash would look for partitions in the wrong journal.
    #[must_use]
    #[inline]
    pub fn shard(self, shards: u16) -> ShardId {
        if shards <= 1 {
            return ShardId(0);
        }
        let hash = fnv1a(&self.topic);
        let shard = hash.wrapping_add(u64::from(self.index)) % u64::from(shards);
        ShardId(shard as u16)
    }

    /// Name of the partition's directory below `logs/`: `<topic id>-<index>`.
    #[must_use]
    pub fn dir_name(self) -> String {
        self.to_string()
    }

    /// Parses a directory name written by [`PartitionId::dir_name`]; anything else is `None`.
    #[must_use]
    pub fn parse_dir_name(name: &str) -> Option<PartitionId> {
        let (topic, index) = name.split_once('-')?;
        let canonical = !index.is_empty() && index.bytes().all(|b| b.is_ascii_digit());
        let index = index.parse().ok().filter(|_| canonical)?;
        let id = PartitionId {
            topic: TopicId::parse(topic)?,
            index,
        };
        (id.dir_name() == name).then_some(id)
    }
}

/// A reading of a monotonic clock that does not stop while the host is suspended. Durations are nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct MonoTime(pub u64);

impl MonoTime {
    pub const ZERO: MonoTime = MonoTime(0);
    pub const MAX: MonoTime = MonoTime(u64::MAX);

    #[inline]
    #[must_use]
    pub fn saturating_add(self, nanos: u64) -> MonoTime {
        MonoTime(self.0.saturating_add(nanos))
    }

    #[inline]
    #[must_use]
    pub fn saturating_sub(self, nanos: u64) -> MonoTime {
        MonoTime(self.0.saturating_sub(nanos))
    }

    #[inline]
    #[must_use]
    pub fn after_ms(self, ms: u64) -> MonoTime {
        self.saturating_add(ms.saturating_mul(1_000_000))
    }

    /// The nanoseconds since `earlier`, or 0 if that is later.
    #[inline]
    pub fn since(self, earlier: MonoTime) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl std::ops::Add<u64> for MonoTime {
    type Output = MonoTime;

    #[inline]
    fn add(self, nanos: u64) -> MonoTime {
        MonoTime(self.0 + nanos)
    }
}

impl std::ops::Add<u64> for &MonoTime {
    type Output = MonoTime;

    #[inline]
    fn add(self, nanos: u64) -> MonoTime {
        *self + nanos
    }
}

impl std::ops::AddAssign<u64> for MonoTime {
    #[inline]
    fn add_assign(&mut self, nanos: u64) {
        self.0 += nanos;
    }
}

impl std::ops::Sub for MonoTime {
    type Output = u64;

    #[inline]
    fn sub(self, earlier: MonoTime) -> u64 {
        self.0 - earlier.0
    }
}

/// The current time, which the driver passes to the core. The core never reads a clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Now {
    /// The nanoseconds of a [`MonoTime`]; for deadlines and latencies.
    pub mono: u64,
    /// Milliseconds since 1970 of the wall clock; only for timestamps and retention.
    pub wall_ms: i64,
}

impl Now {
    #[inline]
    pub fn instant(self) -> MonoTime {
        MonoTime(self.mono)
    }

    /// The monotonic time `ms` milliseconds from now.
    #[must_use]
    pub fn after_ms(self, ms: u64) -> u64 {
        self.mono.saturating_add(ms.saturating_mul(1_000_000))
    }
}

/// Number of a log within its store; never reused within a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogNo(pub u32);

/// Lowers `threshold` by up to `spread`, so that evenly loaded partitions do not reach it together. Multiples of the
/// golden ratio distribute any run of consecutive numbers evenly.
#[inline]
pub(crate) fn staggered(threshold: u64, spread: u64, number: u32) -> u64 {
    let fraction = number.wrapping_mul(0x9e37_79b9);
    threshold - ((u128::from(spread) * u128::from(fraction)) >> u32::BITS) as u64
}

/// Whose directory it is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Owner {
    #[default]
    Broker,
    /// The library of release 0.7.0, whose store has records and files that a broker's never has. It is only read.
    OldLibrary,
    /// A library. It has no store.
    Library,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_names_round_trip_and_reject_look_alikes() {
        let id = PartitionId {
            topic: TopicId([0xab; 16]),
            index: 7,
        };
        assert_eq!(PartitionId::parse_dir_name(&id.dir_name()), Some(id));
        for bad in [
            "",
            "x",
            "abab-1",
            &format!("{}-07", id.topic),
            &format!("{}-", id.topic),
            &format!("{}-1-delete", id.topic),
        ] {
            assert_eq!(PartitionId::parse_dir_name(bad), None, "{bad}");
        }
    }

    #[test]
    fn shard_spreads_partitions_and_is_fixed() {
        let topic = TopicId(*b"0123456789abcdef");
        let shards: Vec<u16> = (0..4)
            .map(|index| PartitionId { topic, index }.shard(4).0)
            .collect();
        let mut sorted = shards.clone();
        sorted.sort_unstable();
        assert_eq!(sorted, [0, 1, 2, 3]);
        assert_eq!(PartitionId { topic, index: 0 }.shard(1), ShardId(0));
    }
}
