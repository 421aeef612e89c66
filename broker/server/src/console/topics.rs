//! Topics, their partitions, and a partition's epoch timeline.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_client::groups::Positions;
use ringfence_core::security::Access;
use ringfence_core::tier::Usage;
use ringfence_engine::types::{ShardId, TopicId};
use ringfence_protocol::acl::{AclOperation, ResourceType};
use ringfence_protocol::native::{NodeId, PartitionStatus};
use serde::Serialize;
use serde_json::{Value, json};

use super::api::{ApiError, Query};
use super::cluster::{Cluster, REQUEST_TIMEOUT, Snapshot};
use super::health::Severity;
use crate::partition_state::{State, ids, observed_state};

#[derive(Debug, Clone, Default, Serialize)]
struct Summary<'a> {
    #[serde(skip)]
    id: TopicId,
    name: &'a str,
    partitions: u32,
    replicas: usize,
    records: u64,
    bytes: u64,
    unhealthy: u32,
}

impl Summary<'_> {
    /// Counts the records in the bucket too, and those with a local copy once.
    fn with_bucket(mut self, snapshot: &Snapshot) -> Self {
        if let Some(tier) = Usage::of(&snapshot.look.info, self.id) {
            self.bytes = self.bytes.max(tier.remote_bytes + tier.upload_lag_bytes);
        }
        self
    }
}

/// Where the bucket fails. Shards report that by topic.
struct BucketErrors(BTreeSet<(NodeId, ShardId, TopicId)>);

impl BucketErrors {
    fn of(snapshot: &Snapshot) -> BucketErrors {
        let failing = snapshot.look.info.shards.iter().flat_map(|shard| {
            let raised = shard.figures.iter().filter(|it| it.value > 0);
            let topics =
                raised.filter_map(|it| TopicId::parse(it.name.strip_prefix("tier_failing_partitions/")?));
            topics.map(|topic| (shard.node, shard.shard, topic))
        });
        BucketErrors(failing.collect())
    }

    fn affect(&self, snapshot: &Snapshot, standing: &PartitionStatus) -> bool {
        standing.leader.is_some_and(|node| {
            let leader = snapshot.look.replica(standing.partition, node);
            leader.is_some_and(|it| self.0.contains(&(node, it.shard, it.partition.topic)))
        })
    }
}

/// The size of the leader's replica.
fn bytes(snapshot: &Snapshot, standing: &PartitionStatus) -> u64 {
    let leader = standing
        .leader
        .and_then(|leader| snapshot.look.replica(standing.partition, leader));
    leader.map_or(0, |leader| leader.bytes)
}

pub(super) fn list(snapshot: &Snapshot, access: &Access, query: &Query) -> Result<Value, ApiError> {
    let mut topics: BTreeMap<&str, Summary<'_>> = BTreeMap::new();
    let errors = BucketErrors::of(snapshot);
    for (name, standing) in snapshot.partitions() {
        let topic = topics.entry(name).or_default();
        let offsets = standing.high_watermark.zip(standing.log_start);
        (topic.id, topic.name) = (standing.partition.topic, name);
        topic.partitions += 1;
        topic.replicas = topic
            .replicas
            .max(standing.replicas.len().saturating_sub(standing.adding.len()));
        topic.records += offsets.map_or(0, |(end, start)| end.0.saturating_sub(start.0));
        topic.bytes += bytes(snapshot, standing);
        topic.unhealthy += u32::from(
            Severity::of(&observed_state(
                standing,
                &snapshot.look.live,
                &snapshot.look.silent,
            )) != Severity::Ok
                || errors.affect(snapshot, standing),
        );
    }
    let mut topics: Vec<_> = topics
        .into_values()
        .filter(|topic| query.matches(topic.name) && access.sees(topic.name))
        .collect();
    topics.sort_by_key(|topic| topic.unhealthy == 0);
    let page = query.page(&topics)?.map(|it| it.clone().with_bucket(snapshot));
    Ok(json!({"total": topics.len(), "topics": page.collect::<Vec<_>>()}))
}

pub(super) async fn get(
    snapshot: &Snapshot,
    access: &Access,
    name: &str,
    query: &Query,
) -> Result<Value, ApiError> {
    let standings = snapshot.partitions().filter(|(topic, _)| *topic == name);
    let mut partitions: Vec<_> = standings
        .map(|(_, standing)| {
            (
                observed_state(standing, &snapshot.look.live, &snapshot.look.silent),
                standing,
            )
        })
        .collect();
    partitions.sort_by_key(|(state, standing)| (state.rank(), standing.partition.index));
    let stable = snapshot.stable_offsets(name).await;
    let errors = BucketErrors::of(snapshot);
    let page: Vec<Value> = query
        .page(&partitions)?
        .map(|(state, standing)| {
            partition(
                snapshot,
                state,
                &errors,
                standing,
                stable_offset(stable.as_deref(), name, standing),
            )
        })
        .collect();
    let settings = snapshot.settings(name).await?;
    let may_see_settings = access.allows(AclOperation::DescribeConfigs, ResourceType::Topic, name);
    let settings = settings.iter().filter(|_| may_see_settings);
    let settings: Vec<Value> = settings
        .map(|setting| json!({"key": setting.key, "value": setting.value, "own": setting.own}))
        .collect();
    let tier = partitions
        .first()
        .and_then(|(_, it)| Usage::of(&snapshot.look.info, it.partition.topic));
    Ok(
        json!({"name": name, "total": partitions.len(), "tier": tier, "settings": settings, "partitions": page}),
    )
}

fn stable_offset(offsets: Option<&Positions>, topic: &str, standing: &PartitionStatus) -> Option<u64> {
    let high_watermark = standing.high_watermark?.0;
    let Some(offsets) = offsets else {
        return Some(high_watermark);
    };
    let stable = offsets.get(&(topic.to_owned(), standing.partition.index.cast_signed()))?;
    // It is newer than the snapshot.
    Some(stable.cast_unsigned().min(high_watermark))
}

fn partition(
    snapshot: &Snapshot,
    state: &State,
    errors: &BucketErrors,
    standing: &PartitionStatus,
    stable: Option<u64>,
) -> Value {
    let (severity, state) = match Severity::of(state) {
        Severity::Ok if errors.affect(snapshot, standing) => {
            (Severity::Warning, "bucket errors on its shard".to_owned())
        }
        severity => (severity, state.to_string()),
    };
    json!({
        "partition": standing.partition.index,
        "leader": standing.leader.map(|node| node.0),
        "leader_epoch": standing.leader_epoch.0,
        "replicas": ids(&standing.replicas),
        "isr": ids(&standing.isr),
        "log_start": standing.log_start.map(|offset| offset.0),
        "last_stable_offset": stable,
        "high_watermark": standing.high_watermark.map(|offset| offset.0),
        "log_end": standing.log_end.map(|offset| offset.0),
        "bytes": bytes(snapshot, standing),
        "severity": severity,
        "state": state,
    })
}

pub(super) async fn epochs(cluster: &Cluster, (topic, partition): (&str, u32)) -> Result<Value, ApiError> {
    let client = cluster.connect().await?;
    Ok(json!(client.timeline(topic, partition, REQUEST_TIMEOUT).await?))
}
