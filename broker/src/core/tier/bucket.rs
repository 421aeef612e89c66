//! The operations on a bucket, and the names in it.

use std::ops::Range;

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{PartitionId, TopicId};

/// The most keys in one listing.
pub(crate) const LISTING_KEYS: usize = 1_000;

/// Each gets exactly one result. One that fails may still take effect, even much later.
#[derive(Debug, Clone)]
pub(crate) enum Op {
    /// Fails if the key exists.
    Create(String, Vec<BufSlice>),
    Get(String, Option<Range<u64>>),
    /// Downloads an object for its CRC-32 alone.
    Checksum(String),
    /// The first keys below a directory that follow `after`, in order.
    List {
        directory: String,
        after: String,
    },
    /// The names of the directories in one.
    Directories(String),
    /// A missing key is no error.
    Delete(Vec<String>),
}

impl Op {
    pub(crate) fn list(directory: String) -> Op {
        Op::List {
            directory,
            after: String::new(),
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) enum Reply {
    Done,
    /// With their CRC-32, which would keep the shard from its clients.
    Bytes(BufSlice, u32),
    Checksum(u32),
    Names(Vec<String>),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TierError {
    #[error("{0}; check the bucket and its credentials with `ringfence doctor --config FILE`")]
    Bucket(String),
    #[error("{0}; correct remote.storage.url or remote.storage.options")]
    Settings(String),
    #[error("the store {0}, so tiered storage would not be safe on it; upgrade it, or use another")]
    Unsuitable(&'static str),
    #[error("another broker has written to the bucket meanwhile")]
    Conflict,
    #[error("{0} does not match its checksum; if that lasts, restore an earlier version of the object")]
    Corrupt(String),
    #[error("{0} is from a later release; upgrade this one")]
    Format(String),
    #[error(
        "the bucket lacks {0}; check that all brokers have the same remote.storage.url, and that a directory is shared and mounted"
    )]
    Missing(String),
    #[error("the topic was restored into cluster {0}, so this cluster leaves its objects alone")]
    Foreign(String),
    #[error("the topic's objects were deleted; disable remote.storage.enable, and enable it again")]
    Deleted,
    #[error(
        "a later leader, of epoch {0}, has written to the bucket; if this broker came from a backup, use `ringfence topics restore` on an empty one"
    )]
    Fenced(u32),
    #[error(
        "the bucket has records below offset {0} that this log never had; if it came from a backup, use `ringfence topics restore` on an empty cluster"
    )]
    Diverged(u64),
    #[error(
        "offsets {0} to {1} are neither in the bucket nor on this broker; restore the bucket, or give up all earlier records with `ringfence topics trim`"
    )]
    Gap(u64, u64),
    #[error(
        "the brokers' default is durability=memory, so records could change after their upload; set durability=sync on the topic"
    )]
    NotDurable,
    #[error("the local log cannot be used: {0}; see `ringfence cluster`")]
    Local(String),
}

/// A topic's directory, for as long as its tiering stays enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TopicPrefix {
    pub(crate) topic: TopicId,
    pub(crate) generation: u32,
}

impl TopicPrefix {
    pub(crate) fn descriptors(self) -> String {
        format!("{}/{}/topic", self.topic, self.generation)
    }

    pub(crate) fn partitions(self) -> String {
        format!("{}/{}/partitions", self.topic, self.generation)
    }

    pub(crate) fn partition(self, index: u32) -> Prefix {
        Prefix { topic: self, index }
    }
}

/// A partition's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Prefix {
    pub(super) topic: TopicPrefix,
    index: u32,
}

impl Prefix {
    pub(super) fn id(self) -> PartitionId {
        PartitionId {
            topic: self.topic.topic,
            index: self.index,
        }
    }

    pub(crate) fn manifests(self) -> String {
        format!("{}/{}/manifests", self.topic.partitions(), self.index)
    }

    pub(crate) fn objects(self) -> String {
        format!("{}/{}/objects", self.topic.partitions(), self.index)
    }

    /// `number` is that of the only manifest that may add it. So no name is used twice, and a late deletion hits nothing.
    pub(crate) fn object(self, first: u64, number: u64) -> String {
        format!("{}/{first:020}-{number}", self.objects())
    }
}

/// The first offset and the number in an object's key.
pub(super) fn parse_object(key: &str) -> Option<(u64, u64)> {
    let (first, number) = key.rsplit('/').next()?.split_once('-')?;
    Some((first.parse().ok()?, number.parse().ok()?))
}
