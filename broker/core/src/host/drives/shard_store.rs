//! What a shard has of a drive. Having none is no failure.

use ringfence_engine::config::StoreConfig;
use ringfence_engine::recovery::offline_store;
use ringfence_engine::store::Store;

/// What a shard starts with.
#[derive(Debug)]
pub enum ShardStore {
    Recovered(Box<Store>),
    /// The shard owns partitions, but their drive is unusable.
    DriveOffline(StoreConfig),
    /// The shard only serves connections.
    Absent(StoreConfig),
}

/// The case of [`ShardStore`] that a running shard has started with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardKind {
    Owner,
    OwnerWithoutDrive,
    Connections,
}

impl From<Store> for ShardStore {
    fn from(store: Store) -> ShardStore {
        ShardStore::Recovered(Box::new(store))
    }
}

impl ShardStore {
    pub fn recovered(&mut self) -> Option<&mut Store> {
        match self {
            ShardStore::Recovered(store) => Some(store),
            ShardStore::DriveOffline(_) | ShardStore::Absent(_) => None,
        }
    }

    /// A shard without files gets an empty stand-in that refuses everything. Only the kind says why.
    pub(crate) fn into_parts(self) -> (ShardKind, Store) {
        match self {
            ShardStore::Recovered(store) => (ShardKind::Owner, *store),
            ShardStore::DriveOffline(config) => (ShardKind::OwnerWithoutDrive, offline_store(config)),
            ShardStore::Absent(config) => (ShardKind::Connections, offline_store(config)),
        }
    }
}
