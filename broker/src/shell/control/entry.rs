//! The way into a cluster: its metadata in etcd, and whether they are the ones that this node belongs to.

use std::time::{Duration, Instant};

use super::random_id;
use crate::executor;
use crate::metadata::etcd::{Etcd, EtcdConfig};
use crate::metadata::records::{CLUSTER, ClusterRecord, decode, encode, topic_id};
use crate::metadata::{Commit, MetadataError, Transaction, Version};
use crate::native::ClusterId;

/// A node that joins for the first time waits so long for etcd.
const PATIENCE: Duration = Duration::from_secs(30);
/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(500);

/// Connects to etcd, however long that takes, or until `deadline`; each failed attempt goes to `report`.
async fn connect(
    config: &EtcdConfig,
    deadline: Option<Instant>,
    report: impl Fn(&MetadataError),
) -> Result<Etcd, MetadataError> {
    let mut told = false;
    loop {
        match Etcd::connect(config).await.inspect_err(&report) {
            Ok(store) => return Ok(store),
            Err(error) if deadline.is_some_and(|deadline| Instant::now() > deadline) => return Err(error),
            Err(error) if !told => tracing::warn!(%error, "waiting for the cluster's metadata"),
            Err(_) => {}
        }
        told = true;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Whose metadata are in etcd; `None` when there are none.
///
/// # Errors
/// When it does not answer.
pub(super) async fn cluster(store: &Etcd) -> Result<Option<ClusterId>, MetadataError> {
    let Some(found) = store.read(CLUSTER).await? else {
        return Ok(None);
    };
    let record: ClusterRecord = decode(CLUSTER, &found.value)?;
    Ok(Some(ClusterId(topic_id(CLUSTER, &record.cluster_id)?.0)))
}

/// The cluster whose metadata are in etcd; a new one when there are none. Asked by a node that has none of its own yet.
///
/// # Errors
/// When etcd does not answer in time.
pub(in crate::shell) fn found_or_join(config: &EtcdConfig, now_ms: i64) -> Result<ClusterId, MetadataError> {
    let found = executor::run(async {
        let store = connect(config, Some(Instant::now() + PATIENCE), |_| {}).await?;
        loop {
            if let Some(cluster) = cluster(&store).await? {
                return Ok(cluster);
            }
            let fresh = random_id().map_err(|error| MetadataError::Storage(error.to_string()))?;
            let mut transaction = Transaction::default();
            transaction.guard(CLUSTER, Version(0));
            let record = ClusterRecord {
                cluster_id: ClusterId(fresh).to_string(),
                created_ms: now_ms,
            };
            transaction.put(CLUSTER, encode(record));
            // Should another node be first, its cluster is the one.
            if let Commit::Applied(_) = store.commit(transaction, None).await? {
                tracing::info!(cluster = %ClusterId(fresh), "created a new cluster");
            }
        }
    });
    found.map_err(|error| MetadataError::Storage(error.to_string()))?
}

/// Connects to the metadata of `own`, the cluster that this node belongs to. Each failed attempt goes to `report`.
///
/// # Errors
/// What is there instead.
pub(super) async fn enter(
    config: &EtcdConfig,
    own: ClusterId,
    report: impl Fn(&MetadataError),
) -> Result<Etcd, String> {
    loop {
        let store = connect(config, None, &report)
            .await
            .map_err(|error| error.to_string())?;
        match cluster(&store).await.inspect_err(&report) {
            Ok(Some(found)) if found == own => return Ok(store),
            Ok(Some(found)) => {
                return Err(format!(
                    "etcd has the metadata of cluster {found}, this node belongs to {own}: name the right etcd, or start \
                     with another --data-dir"
                ));
            }
            Ok(None) => {
                return Err(format!(
                    "etcd has no metadata of cluster {own}: restore them from a backup, or name the right etcd and prefix"
                ));
            }
            Err(error) => tracing::warn!(%error, "waiting for the cluster's metadata"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}
