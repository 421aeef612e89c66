//! What lets a mirror run the other way: where a promoted topic parted from its source, and where a reversed one began.

use serde::{Deserialize, Serialize};

use super::Source;

/// When a copy was promoted, and where its partitions ended then, by index.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parting {
    pub promoted_ms: i64,
    pub ends: Vec<u64>,
    /// The source may be Kafka, so a consumer group has these ends too, for MirrorMaker.
    pub has_bookmark: bool,
}

/// What a promoted topic remembers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    pub source: Source,
    pub parting: Parting,
    /// That of its [`Reversal`], or 0.
    pub turn: u32,
}

/// A topic has become a copy of its own promoted copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reversal {
    /// Counts the changes of direction. Of two topics that were promoted from each other, it tells the later.
    pub turn: u32,
    /// The offsets that each partition kept, by index. Their batches were not imported, and the earlier ones had expired.
    pub kept: Vec<(u64, u64)>,
}
