//! Joining a cluster: connects to etcd, and checks that it holds the metadata of this node's cluster.

use std::time::{Duration, Instant};

use ringfence_client::executor;
use ringfence_core::metadata::records::{CLUSTER, ClusterRecord, decode, encode, topic_id};
use ringfence_core::metadata::{Commit, MetadataError, Transaction, Version};
use ringfence_core::settings::etcd::EtcdConfig;
use ringfence_protocol::native::ClusterId;

use super::random_id;
use crate::store::etcd::Etcd;

/// How long a node that joins for the first time waits for etcd.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Connects to etcd, retrying until `deadline` if there is one. Each failed attempt goes to `report`.
async fn connect(
    config: &EtcdConfig,
    deadline: Option<Instant>,
    report: impl Fn(&MetadataError),
) -> Result<Etcd, MetadataError> {
    let mut has_warned = false;
    loop {
        match Etcd::connect(config).await.inspect_err(&report) {
            Ok(store) => return Ok(store),
            Err(error) if deadline.is_some_and(|deadline| Instant::now() > deadline) => return Err(error),
            Err(error) if !has_warned => tracing::warn!(%error, "waiting for the cluster's metadata"),
            Err(_) => {}
        }
        has_warned = true;
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// The id of the cluster whose metadata is in etcd, if any.
///
/// # Errors
/// When etcd does not respond, or the record is damaged.
pub(super) async fn cluster(store: &Etcd) -> Result<Option<ClusterId>, MetadataError> {
    let Some(found) = store.read(CLUSTER).await? else {
        return Ok(None);
    };
    let record: ClusterRecord = decode(CLUSTER, &found.value)?;
    Ok(Some(ClusterId(topic_id(CLUSTER, &record.cluster_id)?.0)))
}

/// What a broker does about an etcd without a cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OnEmptyEtcd {
    New,
    /// Recreates the cluster that its directory belongs to.
    Recover(ClusterId),
    /// Waits for another broker to do that.
    Wait,
}

/// The id of the cluster in etcd. If there is none, `founding` applies first.
///
/// # Errors
/// When etcd does not respond in time, or still has no cluster by then.
pub(crate) fn create_or_join_cluster(
    config: &EtcdConfig,
    founding: OnEmptyEtcd,
    now_ms: i64,
) -> Result<ClusterId, MetadataError> {
    let failed = |error: std::io::Error| MetadataError::Storage(error.to_string());
    let found = executor::run(async {
        let deadline = Instant::now() + JOIN_TIMEOUT;
        let store = connect(config, Some(deadline), |_| {}).await?;
        loop {
            match (cluster(&store).await?, founding) {
                (Some(cluster), _) => return Ok(cluster),
                (None, OnEmptyEtcd::New) => {
                    found(&store, ClusterId(random_id().map_err(failed)?), now_ms).await?;
                }
                (None, OnEmptyEtcd::Recover(own)) => found(&store, own, now_ms).await?,
                (None, OnEmptyEtcd::Wait) if Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                (None, OnEmptyEtcd::Wait) => {
                    let reason = "etcd and this data directory are both empty; first start a broker that has data with --recover-metadata";
                    return Err(MetadataError::Storage(reason.to_owned()));
                }
            }
        }
    });
    found.map_err(failed)?
}

/// Writes the cluster's record, unless another node is first.
async fn found(store: &Etcd, cluster: ClusterId, created_ms: i64) -> Result<(), MetadataError> {
    let mut transaction = Transaction::default();
    transaction.guard(CLUSTER, Version(0));
    let cluster_id = cluster.to_string();
    transaction.put(
        CLUSTER,
        encode(ClusterRecord {
            cluster_id,
            created_ms,
        }),
    );
    if let Commit::Applied(_) = store.commit(transaction, None).await? {
        tracing::info!(%cluster, "created a new cluster");
    }
    Ok(())
}

pub(crate) fn other_cluster(found: ClusterId, own: ClusterId) -> String {
    format!(
        "etcd has the metadata of cluster {found}, this node belongs to {own}: name the right etcd and, for a copy, its \
         cluster.copy.name, or start with another --data-dir"
    )
}

/// Connects to the metadata of `own`, the cluster that this node belongs to. Each failed attempt goes to `report`.
///
/// # Errors
/// When etcd holds another cluster, or none.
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
            Ok(Some(found)) => return Err(other_cluster(found, own)),
            Ok(None) => {
                return Err(format!(
                    "etcd has no metadata of cluster {own}: name the right etcd and prefix, restore them from a backup, or \
                     rebuild them from the brokers' disks with --recover-metadata"
                ));
            }
            Err(error) => tracing::warn!(%error, "waiting for the cluster's metadata"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
