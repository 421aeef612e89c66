//! The start of a node: its cluster id and its boot counter.

use super::records::{
    BOOT, BootRecord, CLEAN_SHUTDOWN, CLUSTER, CleanShutdownRecord, ClusterRecord, encode, fetch, topic_id,
};
use super::{Commit, MetadataError, MetadataStore, Transaction, Version};
use crate::{LeaderEpoch, TopicId};

/// The result of [`boot`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Boot {
    /// The cluster id; new if the store was empty.
    pub cluster_id: [u8; 16],
    /// The number of this start, from 1. It is the leader epoch of every partition that this node leads.
    pub epoch: LeaderEpoch,
    /// When the store was created, in milliseconds since 1970.
    pub(crate) created_ms: i64,
    /// See [`BootRecord::rebooted`].
    pub rebooted: bool,
    /// See [`BootRecord::lives`]; the last one is the current incarnation.
    pub lives: Vec<u64>,
}

/// The inputs of [`boot`].
#[derive(Debug, Clone, Copy, Default)]
pub struct Start<'a> {
    /// A random cluster id, used if the store has none.
    pub fresh_id: [u8; 16],
    /// A random id for this incarnation.
    pub life: u64,
    /// The kernel's boot id; empty if unknown.
    pub machine: &'a str,
    /// Milliseconds since 1970.
    pub now_ms: i64,
}

impl Boot {
    /// A number that rises with every incarnation of the node, even across a replaced disk.
    #[must_use]
    pub fn generation(&self) -> u64 {
        // The result stays below 2^53, so JSON readers do not round it.
        const STARTS: u64 = 1 << 20;
        self.created_ms.unsigned_abs() / 1000 * STARTS + u64::from(self.epoch.0)
    }
}

/// Returns the cluster id, if the store has one.
///
/// # Errors
/// When the store fails or the record is damaged.
pub fn cluster_id(store: &impl MetadataStore) -> Result<Option<[u8; 16]>, MetadataError> {
    match fetch::<ClusterRecord>(store, CLUSTER)? {
        Some((record, _)) => Ok(Some(topic_id(CLUSTER, &record.cluster_id)?.0)),
        None => Ok(None),
    }
}

/// Durably increments the boot counter, and reads or creates the cluster id.
///
/// # Errors
/// When the store fails, a record is damaged, or the counter is exhausted.
pub fn boot(store: &mut impl MetadataStore, start: Start<'_>) -> Result<Boot, MetadataError> {
    let Start { fresh_id, now_ms, .. } = start;
    let mut transaction = Transaction::default();
    let cluster_id = match cluster_id(store)? {
        Some(known) => known,
        None => {
            transaction.guard(CLUSTER, Version(0));
            let cluster_id = TopicId(fresh_id).to_string();
            transaction.put(
                CLUSTER,
                encode(ClusterRecord {
                    cluster_id,
                    created_ms: now_ms,
                }),
            );
            fresh_id
        }
    };
    let created_ms = fetch::<ClusterRecord>(store, CLUSTER)?.map_or(now_ms, |(record, _)| record.created_ms);
    let (mut record, version) = fetch::<BootRecord>(store, BOOT)?.unwrap_or_default();
    if record.starts >= i32::MAX as u32 {
        return Err(MetadataError::Damaged {
            key: BOOT.to_owned(),
            reason: format!("boot counter {} is used up", record.starts),
        });
    }
    let shutdown = fetch::<CleanShutdownRecord>(store, CLEAN_SHUTDOWN)?;
    let was_clean = shutdown.is_some_and(|(shutdown, _)| shutdown.starts == record.starts);
    record.restart(start.life, start.machine, was_clean);
    transaction.guard(BOOT, version);
    transaction.put(BOOT, encode(&record));
    match store.commit(transaction)? {
        Commit::Applied(_) => Ok(Boot {
            cluster_id,
            epoch: LeaderEpoch(record.starts),
            created_ms,
            rebooted: record.rebooted,
            lives: record.lives,
        }),
        // This process holds the store exclusively, so a conflict indicates damage.
        Commit::Conflict { key } => Err(MetadataError::Damaged {
            key,
            reason: "it changed during start-up".to_owned(),
        }),
    }
}
