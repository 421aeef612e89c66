//! What a node keeps outside its logs: its local metadata store, which survives restarts.

use std::cell::RefCell;
use std::rc::Rc;

use ringfence_core::control_thread::admin::AdminService;
use ringfence_core::host::clock::RecordedTime;
use ringfence_core::host::drives::ShardStore;
use ringfence_core::metadata::boot::{Boot, Start, boot};
use ringfence_core::metadata::catalog::{Catalog, PRODUCER_BLOCK};
use ringfence_core::metadata::features::incarnation_id;
use ringfence_core::metadata::memory::Memory;
use ringfence_core::metadata::records::{PRODUCER_IDS, ProducerIdRecord, encode};
use ringfence_core::metadata::validation::TopicLimits;
use ringfence_core::metadata::{Commit, MetadataError, MetadataStore, Transaction, Versioned};
use ringfence_core::metadata_cache::NodeInfo;
use ringfence_core::settings::Config;
use ringfence_core::settings::kept::GivenLimits;
use ringfence_engine::types::ShardId;

/// The admin service of a simulated broker.
pub(super) type Admin = AdminService<LocalStore>;

/// A running broker's handle to its store. Every commit is durable at once.
pub(super) struct LocalStore(Rc<RefCell<Memory>>);

impl MetadataStore for LocalStore {
    fn read(&self, key: &str) -> Result<Option<Versioned>, MetadataError> {
        self.0.borrow().read(key)
    }

    fn list(&self, prefix: &str) -> Result<Vec<(String, Versioned)>, MetadataError> {
        self.0.borrow().list(prefix)
    }

    fn commit(&mut self, transaction: Transaction) -> Result<Commit, MetadataError> {
        self.0.borrow_mut().commit(transaction)
    }
}

pub(super) struct PersistedState {
    store: Rc<RefCell<Memory>>,
    /// Counts the reboots of the machine.
    pub(super) machine: u64,
    /// The fingerprint of the data directory, which a copy of its files does not share.
    pub(super) directory: u64,
    /// The time that the broker has recorded.
    pub(super) last_time: Option<RecordedTime>,
    pub(super) limits: GivenLimits,
}

/// A clone is a backup, which later commits do not change.
impl Clone for PersistedState {
    fn clone(&self) -> PersistedState {
        PersistedState {
            store: Rc::new(RefCell::new(self.store.borrow().clone())),
            machine: self.machine,
            directory: self.directory,
            last_time: self.last_time.clone(),
            limits: self.limits.clone(),
        }
    }
}

impl PersistedState {
    /// The state of a new disk.
    pub(super) fn new(disk_id: u64) -> PersistedState {
        // Disks count producer ids from different numbers, so that only a restore exposes `ProducerIdsFromDisk`.
        let next = (i64::from(disk_id as u32) << 16) * PRODUCER_BLOCK;
        let mut transaction = Transaction::default();
        transaction.put(PRODUCER_IDS, encode(ProducerIdRecord { next }));
        let mut store = Memory::default();
        let _applied = store.commit(transaction);
        PersistedState {
            store: Rc::new(RefCell::new(store)),
            machine: 0,
            directory: disk_id,
            last_time: None,
            limits: GivenLimits::default(),
        }
    }

    /// Starts the incarnation `node.generation`.
    pub(super) fn boot(&self, node: &NodeInfo, config: &Config, stores: &[ShardStore]) -> (Boot, Admin) {
        let mut store = LocalStore(Rc::clone(&self.store));
        let start = Start {
            fresh_id: node.cluster.0,
            life: incarnation_id(u64::from(node.node.0) << 32 | node.generation),
            machine: &self.machine.to_string(),
            now_ms: super::EPOCH_MS,
        };
        let mut boot = boot(&mut store, start).expect("memory does not fail");
        let defaults = config.topic_defaults.clone();
        let mut catalog = Catalog::new(store, node.node, boot.epoch, defaults, TopicLimits::default());
        let last_shutdown = catalog.last_shutdown().expect("memory does not fail");
        // The server asks the same on each shard's own thread.
        for (shard, store) in (0..).zip(stores) {
            if last_shutdown.has_changed(store, ShardId(shard), node.shards) {
                catalog.mark_unverified().expect("memory does not fail");
                boot.rebooted = true;
            }
        }
        let admin =
            AdminService::new(catalog, node.clone(), boot.epoch, 1).with_shard_count(stores.len() as u16);
        (boot, admin)
    }
}
