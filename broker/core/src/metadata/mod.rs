//! The metadata store interface: versioned records, changed by guarded transactions.
//!
//! A record is a value under a key, with a version that changes at every write. A transaction names the versions that
//! it was based on and applies atomically (compare-and-set), so a decision based on stale records cannot be written. A
//! transaction is durable before `commit` returns. [`records`] defines the records, and [`catalog`] the topic
//! operations. A single node stores them in a file, a cluster in etcd.

pub(crate) mod assignment;
pub mod boot;
pub mod catalog;
pub(crate) mod closing;
pub mod copy;
pub mod directory;
pub mod drives;
pub mod features;
pub mod fenced;
pub mod handovers;
pub mod memory;
pub mod page;
pub(crate) mod partition_infos;
pub(crate) mod prevailing;
pub(crate) mod producer_ids;
pub(crate) mod quorum;
pub mod records;
pub mod rollback;
pub(crate) mod shard_load;
pub mod shutdown;
pub mod silence;
pub(crate) mod slowness;
pub mod stamp;
mod stored_topic;
pub(crate) mod successors;
pub mod topic;
pub mod topic_memory;
pub mod unreached;
pub mod validation;
pub mod view;

use thiserror::Error;

/// Version of a record: the store's revision at its last write; 0 is "does not exist".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Version(pub u64);

/// A record as read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Versioned {
    /// Its version.
    pub version: Version,
    /// Its bytes.
    pub value: Vec<u8>,
}

/// A change that applies only when every guard holds.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Transaction {
    /// Keys and the versions they must have; version 0 requires that the key is absent.
    pub guards: Vec<(String, Version)>,
    /// Keys and their new values; `None` removes the record.
    pub writes: Vec<(String, Option<Vec<u8>>)>,
}

impl Transaction {
    /// Adds a guard.
    pub fn guard(&mut self, key: impl Into<String>, version: Version) {
        self.guards.push((key.into(), version));
    }

    /// Adds a write.
    pub fn put(&mut self, key: impl Into<String>, value: Vec<u8>) {
        self.writes.push((key.into(), Some(value)));
    }

    /// Adds a removal.
    pub fn remove(&mut self, key: impl Into<String>) {
        self.writes.push((key.into(), None));
    }
}

/// The outcome of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub enum Commit {
    /// Applied and durable; the records written have this version.
    Applied(Version),
    /// A guard did not hold, and nothing was changed. The caller must read again before it retries.
    Conflict {
        /// The first key whose version differed.
        key: String,
    },
}

/// Why a store operation failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MetadataError {
    /// The storage failed, is full or did not respond. The outcome of the last commit is unknown.
    #[error("the metadata store failed: {0}")]
    Storage(String),
    /// Another process holds the store.
    #[error("the metadata store is in use by another process")]
    InUse,
    /// The store refuses writes until the operator frees space; reads still work. Nothing was changed.
    #[error("the metadata store is out of space; make room and clear its alarm")]
    Full,
    /// The transaction exceeds the store's limits and must be split. Nothing was changed.
    #[error("a metadata transaction of {operations} operations and {bytes} bytes is too large")]
    TooLarge { operations: usize, bytes: usize },
    /// The caller is no longer the controller. Nothing was changed, and no later write of its term will apply.
    #[error("another controller has taken over")]
    Deposed,
    /// A record cannot be decoded or has invalid contents.
    #[error("metadata record '{key}' is damaged: {reason}")]
    Damaged { key: String, reason: String },
}

/// A store of cluster metadata.
pub trait MetadataStore {
    /// The record under `key`.
    ///
    /// # Errors
    /// When the store fails.
    fn read(&self, key: &str) -> Result<Option<Versioned>, MetadataError>;

    /// All records whose key begins with `prefix`, sorted by key.
    ///
    /// # Errors
    /// When the store fails.
    fn list(&self, prefix: &str) -> Result<Vec<(String, Versioned)>, MetadataError>;

    /// Applies `transaction` when its guards hold.
    ///
    /// # Errors
    /// When the store fails; then the transaction may or may not have been applied.
    fn commit(&mut self, transaction: Transaction) -> Result<Commit, MetadataError>;
}
