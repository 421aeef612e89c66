//! The operations on a bucket, and the names in it.

use std::ops::Range;

use ringfence_protocol::health::Impact;
use ringfence_protocol::native::ClusterId;

use crate::settings::tier::BucketId;
use crate::{BufSlice, NodeId, PartitionId, TopicId};

/// The most keys in one listing.
pub const LISTING_KEYS: usize = 1_000;

/// Each gets exactly one result. One that fails may still take effect, even much later.
#[derive(Debug, Clone)]
pub enum Op {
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
    pub fn list(directory: String) -> Op {
        Op::List {
            directory,
            after: String::new(),
        }
    }

    pub fn is_change(&self) -> bool {
        matches!(self, Op::Create(..) | Op::Delete(_))
    }
}

#[derive(Debug, Clone)]
pub enum Reply {
    Done,
    /// With their CRC-32, which would keep the shard from its clients.
    Bytes(BufSlice, u32),
    Checksum(u32),
    Names(Vec<String>),
}

impl Reply {
    pub fn into_names(self) -> Vec<String> {
        match self {
            Reply::Names(names) => names,
            other => unreachable!("{other:?} to a listing"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TierError {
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
    #[error(
        "the bucket has marked the topic as deleted; bring it back with `ringfence topics restore TOPIC`, or else disable remote.storage.enable and enable it again"
    )]
    Deleted,
    #[error(
        "it is held by {0}, which descends from the same disks, so this broker only reads from it; give a copy a bucket of its own, and run `ringfence topics take-over` on the one that should write"
    )]
    Displaced(String),
    #[error(
        "the bucket has lost this broker's claim; check that a directory is mounted, or restart the broker if the bucket was emptied on purpose"
    )]
    Unclaimed,
    #[error(
        "the bucket has newer settings of topic '{0}' than the metadata, which may come from a backup; if that lasts, check that the topic's first partition has a leader and that its settings allow tiering"
    )]
    Ahead(String),
    #[error("this data directory is a copy, and cannot be compared with the bucket: {0}")]
    NotCompared(Box<TierError>),
    #[error(
        "the bucket has {1} partitions of topic '{0}', and the metadata fewer; run `ringfence topics add-partitions {0} --partitions {1}`"
    )]
    MorePartitions(String, u32),
    #[error(
        "the bucket has topic '{0}', and the metadata does not; run `ringfence topics restore {1}`, or delete its objects with `ringfence topics purge {1}`"
    )]
    Stray(String, TopicId),
    #[error(
        "a later leader, of epoch {0}, has written to the bucket; if this single broker came from a backup, restart it; if a whole cluster did, use `ringfence topics restore` on an empty one"
    )]
    Fenced(u32),
    #[error(
        "the bucket has other records below offset {0} than this log, so both are kept; copy the local records out, and use `ringfence topics restore` on an empty cluster"
    )]
    Diverged(u64),
    #[error("the bucket lacks offsets {} to {} in {}, which it had; check remote.storage.url, and complete a copied bucket. Otherwise run `ringfence topics rebuild`, or give up these and all earlier records with `ringfence topics trim`", .1.start, .1.end - 1, .0)]
    Lacks(String, Range<u64>),
    #[error("the bucket has {0}, but lacks their manifest; run `ringfence topics rebuild`")]
    Unlisted(String),
    #[error(
        "this broker's bucket lacks the identity {0}, so it is not the cluster's; check remote.storage.url, and that a directory is mounted"
    )]
    WrongBucket(BucketId),
    #[error(
        "brokers {0:?} have not written to this broker's bucket; give all brokers the same remote.storage.url and release, and check that a directory is shared and mounted"
    )]
    Unshared(Vec<NodeId>),
    #[error(
        "the brokers' default is durability=memory, so records could change after their upload; set durability=sync on the topic"
    )]
    NotDurable,
    #[error("the local log cannot be used: {0}; see `ringfence cluster`")]
    Local(String),
}

impl TierError {
    pub(super) fn impact(&self) -> Impact {
        match self {
            // The next broker would get the same wrong settings.
            TierError::WrongBucket(_) | TierError::Settings(_) => Impact::StopsRollout,
            TierError::Lacks(..)
            | TierError::Unlisted(_)
            | TierError::Missing(_)
            | TierError::Diverged(_)
            | TierError::Displaced(_)
            | TierError::Unclaimed
            | TierError::NotCompared(_)
            | TierError::MorePartitions(..)
            | TierError::Foreign(_) => Impact::Critical,
            _ => Impact::Warning,
        }
    }

    /// The bucket has not served a request, which says nothing about its content.
    pub fn is_outage(&self) -> bool {
        matches!(
            self,
            TierError::Bucket(_) | TierError::Settings(_) | TierError::Unsuitable(_)
        )
    }
}

/// The directory in which a cluster marks its bucket.
#[derive(Debug, Clone, Copy)]
pub struct ClusterPrefix(pub ClusterId);

impl ClusterPrefix {
    pub fn directory(self) -> String {
        format!("clusters/{}", self.0)
    }

    pub(super) fn identity(self, id: BucketId) -> String {
        format!("{}/identity-{id}", self.directory())
    }

    /// It follows the marks in a listing.
    pub fn claims(self) -> String {
        format!("{}/owner", self.directory())
    }

    pub(super) fn broker(self, node: NodeId) -> String {
        format!("{}/broker-{}", self.directory(), node)
    }
}

/// A topic's directory, for as long as its tiering stays enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicPrefix {
    pub topic: TopicId,
    pub generation: u32,
}

impl TopicPrefix {
    pub fn descriptors(self) -> String {
        format!("{}/{}/topic", self.topic, self.generation)
    }

    pub fn partitions(self) -> String {
        format!("{}/{}/partitions", self.topic, self.generation)
    }

    pub fn partition(self, index: u32) -> Prefix {
        Prefix { topic: self, index }
    }
}

/// A partition's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Prefix {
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

    pub fn manifests(self) -> String {
        format!("{}/{}/manifests", self.topic.partitions(), self.index)
    }

    pub fn objects(self) -> String {
        format!("{}/{}/objects", self.topic.partitions(), self.index)
    }

    /// `number` is that of the only manifest that may add it. So no name is used twice, and a late deletion hits nothing.
    pub fn object(self, first: u64, number: u64) -> String {
        format!("{}/{first:020}-{number}", self.objects())
    }
}

/// The first offset and the number in an object's key.
pub fn parse_object(key: &str) -> Option<(u64, u64)> {
    let (first, number) = key.rsplit('/').next()?.split_once('-')?;
    Some((first.parse().ok()?, number.parse().ok()?))
}
