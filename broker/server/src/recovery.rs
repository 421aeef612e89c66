//! `serve --recover-metadata`: rebuilds the metadata of this directory's cluster in an empty etcd.
//!
//! The controller merges the brokers' [copies](ringfence_core::metadata::copy), as after a restore. If the directory has no
//! copy, this module builds one: from the local topics of a single node, or else from the logs.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use ringfence_core::controller::restored::LEADER_EPOCH_STEP;
use ringfence_core::coordinator;
use ringfence_core::metadata::boot::Boot;
use ringfence_core::metadata::catalog::Catalog;
use ringfence_core::metadata::copy::{Head, MetadataCopy};
use ringfence_core::metadata::records::{FOLLOWED, PARTITIONS, PartitionRecord, TOPICS};
use ringfence_core::metadata::stamp::Stamp;
use ringfence_core::metadata::topic::Topic;
use ringfence_core::metadata::{MetadataStore, Transaction};
use ringfence_core::security::registry;
use ringfence_core::settings::etcd::EtcdConfig;
use ringfence_core::settings::tier::CopyTag;
use ringfence_core::settings::{Config, TopicConfig};
use ringfence_engine::formats::epochs::decode_checkpoint;
use ringfence_engine::formats::meta::PartitionMeta;
use ringfence_engine::io::uring::now;
use ringfence_engine::names::LOGS;
use ringfence_engine::types::{LeaderEpoch, PartitionId, TopicId};
use ringfence_protocol::native::{ClusterId, NodeId};

use super::control::entry::{OnEmptyEtcd, create_or_join_cluster, other_cluster};
use super::datadir::{if_present, read_if_present};
use super::runtime::ServeError;
use crate::store::embedded::Embedded;

/// Refuses to serve a member's directory as a single node, which would look empty and acknowledge records that the cluster never gets.
pub(crate) fn refuse_member(data: &Path, store: &Embedded) -> Result<(), ServeError> {
    let is_member = store.read(FOLLOWED)?.is_some() || MetadataCopy::load(store)?.exists();
    // Earlier releases allowed this, and topics created that way must stay accessible.
    if is_member && store.list(TOPICS)?.is_empty() {
        return Err(ServeError::Cluster(format!(
            "{} belongs to a cluster whose metadata is in etcd: start it with --metadata etcd://HOST:PORT, and add \
             --recover-metadata if that etcd is lost",
            data.display()
        )));
    }
    Ok(())
}

/// Claims etcd for this directory's cluster, and ensures that the directory has a metadata copy.
pub(crate) fn prepare(
    data: &Path,
    etcd: &EtcdConfig,
    config: &Config,
    catalog: &mut Catalog<Embedded>,
    boot: &Boot,
) -> Result<(), ServeError> {
    let own = CopyTag::swap(config.tier.copy, ClusterId(boot.cluster_id));
    let found = create_or_join_cluster(etcd, OnEmptyEtcd::Recover(own), now().wall_ms)
        .map_err(ServeError::NoCluster)?;
    if found != own {
        return Err(ServeError::Cluster(other_cluster(found, own)));
    }
    if MetadataCopy::load(catalog.store_mut())?.exists() {
        return Ok(());
    }
    let stamp = Stamp {
        epoch: catalog.followed()?.epoch,
        term: boot.lives.last().copied().unwrap_or(1),
        revision: 0,
    };
    let transaction = match stamp.epoch {
        0 => import_single_node(catalog, stamp, boot.epoch)?,
        _ => import_logs(&data.join(LOGS), config.node_id.0, stamp)?,
    };
    if !transaction.writes.is_empty() {
        let _applied = catalog.store_mut().commit(transaction)?;
    }
    Ok(())
}

fn import_single_node(
    catalog: &mut Catalog<Embedded>,
    stamp: Stamp,
    epoch: LeaderEpoch,
) -> Result<Transaction, ServeError> {
    let topics = catalog.topics()?;
    let mut transaction = Transaction::default();
    if !topics.is_empty() {
        tracing::warn!(
            topics = topics.len(),
            "moving this single node into a cluster; it cannot run alone afterwards"
        );
        let head = Head {
            stamp,
            leader_epoch: epoch.0,
            is_partial: false,
        };
        transaction = MetadataCopy::import(head, topics.iter().map(|topic| &**topic));
    }
    let store = catalog.store_mut();
    for (key, _) in store.list(TOPICS)?.into_iter().chain(store.list(PARTITIONS)?) {
        transaction.remove(key);
    }
    transaction.writes.extend(registry::import(store)?);
    Ok(transaction)
}

fn import_logs(logs: &Path, node: u32, stamp: Stamp) -> Result<Transaction, ServeError> {
    let mut topics: BTreeMap<TopicId, Topic> = BTreeMap::new();
    let entries: Option<Vec<_>> = if_present(logs, fs::read_dir(logs).and_then(Iterator::collect))?;
    for entry in entries.unwrap_or_default() {
        let Some(at) = entry.file_name().to_str().and_then(PartitionId::parse_dir_name) else {
            continue;
        };
        let meta = read_if_present(&entry.path().join("partition.meta"))?;
        let epochs = read_if_present(&entry.path().join("leader-epoch-checkpoint"))?.unwrap_or_default();
        let topic = topics
            .entry(at.topic)
            .or_insert_with(|| found_topic(at.topic, meta));
        let count = topic.partitions.len().max(at.index as usize + 1);
        topic
            .partitions
            .resize(count, PartitionRecord::without_leader(Vec::new()));
        topic.partitions[at.index as usize] = PartitionRecord::single(NodeId(node), last_epoch(at, &epochs));
    }
    tracing::warn!(
        topics = topics.len(),
        "this directory is from a release that kept no copy of the metadata. Topic settings, users, ACLs and partitions that never had a \
         record could not be recovered; retention is off. Start all brokers with --recover-metadata, then run `ringfence elect --type \
         unclean` for each topic"
    );
    let epochs = topics
        .values()
        .flat_map(|topic| &topic.partitions)
        .map(|record| record.leader_epoch);
    let head = Head {
        stamp,
        // The epoch files lag behind the journal, perhaps by an earlier recovery.
        leader_epoch: epochs.max().unwrap_or(0) + LEADER_EPOCH_STEP,
        is_partial: true,
    };
    Ok(MetadataCopy::import(head, topics.values()))
}

/// The topic of the partition with this `partition.meta`, with settings that delete nothing.
fn found_topic(id: TopicId, meta: Option<Vec<u8>>) -> Topic {
    let meta = meta.and_then(|file| PartitionMeta::decode(&file).ok());
    let name = meta.map_or_else(|| format!("recovered-{id}"), |meta| meta.topic_name);
    let (settings, partitions) = if ringfence_protocol::topic_name::is_internal_topic(&name) {
        (&coordinator::topic::SETTINGS[..], coordinator::topic::PARTITIONS)
    } else {
        (&[("retention.ms", "-1"), ("retention.bytes", "-1")][..], 0)
    };
    let config = TopicConfig::new(settings.iter().copied()).expect("these settings are valid");
    let unled = PartitionRecord::without_leader(Vec::new());
    Topic::new(id, name, config, vec![unled; partitions as usize])
}

fn last_epoch(at: PartitionId, file: &[u8]) -> LeaderEpoch {
    decode_checkpoint(at, file)
        .entries
        .last()
        .map(|entry| entry.epoch)
        .unwrap_or_default()
}
