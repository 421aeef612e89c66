//! Topics, their partitions, and a partition's epoch timeline.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_client::groups::Positions;
use ringfence_core::security::Access;
use ringfence_engine::types::{ShardId, TopicId};
use ringfence_protocol::acl::{AclOperation, ResourceType};
use ringfence_protocol::broker_report::Restorable;
use ringfence_protocol::native::{NodeId, PartitionStatus};
use serde::Serialize;
use serde_json::{Value, json};

use super::api::{ApiError, Query};
use super::cluster::{Cluster, REQUEST_TIMEOUT, Snapshot};
use super::health::Severity;
use super::operations::damaged_partitions;
use crate::partition_state::{State, ids, leader_report, observed_state, with_bucket};
use crate::tier_sums::TierSums;

const RESTORABLE_NAMES: usize = 10;

#[derive(Debug, Clone, Serialize)]
struct Summary<'a> {
    #[serde(skip)]
    id: TopicId,
    name: &'a str,
    partitions: u32,
    replicas: usize,
    /// Unknown, like `bytes`, unless the leaders of all partitions have reported.
    records: Option<u64>,
    bytes: Option<u64>,
    unhealthy: u32,
    offline: u32,
    damaged: u32,
    severity: Severity,
}

impl<'a> Summary<'a> {
    fn new(id: TopicId, name: &'a str) -> Summary<'a> {
        Summary {
            id,
            name,
            partitions: 0,
            replicas: 0,
            records: Some(0),
            bytes: Some(0),
            unhealthy: 0,
            offline: 0,
            damaged: 0,
            severity: Severity::Ok,
        }
    }

    fn add(&mut self, snapshot: &Snapshot, status: &PartitionStatus, severity: Severity) {
        let leader = leader_report(&snapshot.view, status);
        let records = leader.and_then(|it| Some(it.high_watermark?.0.saturating_sub(it.log_start?.0)));
        self.partitions += 1;
        self.replicas = self
            .replicas
            .max(status.replicas.len().saturating_sub(status.adding.len()));
        self.records = self.records.zip(records).map(|(sum, more)| sum + more);
        self.bytes = self.bytes.zip(leader).map(|(sum, it)| sum + it.bytes);
        self.unhealthy += u32::from(severity != Severity::Ok);
        self.offline += u32::from(status.leader.is_none());
        self.severity = self.severity.min(severity);
    }

    fn with_bucket(mut self, snapshot: &Snapshot) -> Self {
        self.bytes = self
            .bytes
            .map(|local| with_bucket(&snapshot.view, self.id, local));
        self
    }
}

/// Where the bucket fails. Shards report that by topic.
struct BucketErrors(BTreeSet<(NodeId, ShardId, TopicId)>);

impl BucketErrors {
    fn of(snapshot: &Snapshot) -> BucketErrors {
        let failing = snapshot
            .view
            .info
            .tiered_topics()
            .filter(|(_, it)| it.usage.failing_partitions > 0);
        BucketErrors(failing.map(|(node, it)| (node, it.shard, it.topic)).collect())
    }

    fn affect(&self, snapshot: &Snapshot, status: &PartitionStatus) -> bool {
        status.leader.is_some_and(|node| {
            let leader = snapshot.view.replica(status.partition, node);
            leader.is_some_and(|it| self.0.contains(&(node, it.shard, it.partition.topic)))
        })
    }
}

/// What a partition's state does not tell.
struct Troubles {
    bucket: BucketErrors,
    damaged: BTreeSet<(String, u64)>,
    /// Why damage may be missing.
    errors: Vec<String>,
}

impl Troubles {
    async fn of(snapshot: &Snapshot, access: &Access) -> Troubles {
        let mut errors = Vec::new();
        let damaged = damaged_partitions(snapshot, access, &mut errors).await;
        Troubles {
            bucket: BucketErrors::of(snapshot),
            damaged,
            errors,
        }
    }

    /// An offline partition counts only as offline.
    fn is_damaged(&self, topic: &str, status: &PartitionStatus) -> bool {
        !self.damaged.is_empty()
            && status.leader.is_some()
            && self
                .damaged
                .contains(&(topic.to_owned(), u64::from(status.partition.index)))
    }

    fn judge(
        &self,
        snapshot: &Snapshot,
        topic: &str,
        state: &State,
        status: &PartitionStatus,
    ) -> (Severity, String) {
        match (Severity::of(state), self.is_damaged(topic, status)) {
            (Severity::Ok, true) => (Severity::Critical, "damaged".to_owned()),
            (_, true) => (Severity::Critical, format!("damaged; {state}")),
            (Severity::Ok, false) if self.bucket.affect(snapshot, status) => {
                (Severity::Warning, "bucket errors on its shard".to_owned())
            }
            (severity, false) => (severity, state.to_string()),
        }
    }
}

pub(super) async fn list(snapshot: &Snapshot, access: &Access, query: &Query) -> Result<Value, ApiError> {
    let mut topics: BTreeMap<&str, Summary<'_>> = BTreeMap::new();
    let troubles = Troubles::of(snapshot, access).await;
    for (name, status) in snapshot.partitions() {
        let state = observed_state(status, &snapshot.view.live, &snapshot.view.silent);
        let (severity, _) = troubles.judge(snapshot, name, &state, status);
        let topic = topics
            .entry(name)
            .or_insert_with(|| Summary::new(status.partition.topic, name));
        topic.add(snapshot, status, severity);
        topic.damaged += u32::from(troubles.is_damaged(name, status));
    }
    let mut topics: Vec<_> = topics
        .into_values()
        .filter(|topic| query.matches(topic.name) && access.sees(topic.name))
        .collect();
    topics.sort_by_key(|topic| topic.severity);
    let page = query.page(&topics)?.map(|it| it.clone().with_bucket(snapshot));
    let deleted = restorable(&snapshot.view.info.restorable(), |name| {
        query.matches(name) && access.sees(name)
    });
    Ok(
        json!({"total": topics.len(), "topics": page.collect::<Vec<_>>(), "restorable": deleted, "errors": troubles.errors}),
    )
}

/// A name counts once, however many generations of it the bucket keeps.
fn restorable(all: &[Restorable], is_shown: impl Fn(&str) -> bool) -> Value {
    let names = BTreeSet::from_iter(
        all.iter()
            .map(|it| it.name.as_str())
            .filter(|name| is_shown(name)),
    );
    json!({"total": names.len(), "names": names.iter().take(RESTORABLE_NAMES).collect::<Vec<_>>()})
}

pub(super) async fn get(
    snapshot: &Snapshot,
    access: &Access,
    name: &str,
    query: &Query,
) -> Result<Value, ApiError> {
    let statuses = snapshot.partitions().filter(|(topic, _)| *topic == name);
    let mut partitions: Vec<_> = statuses
        .map(|(_, status)| {
            (
                observed_state(status, &snapshot.view.live, &snapshot.view.silent),
                status,
            )
        })
        .collect();
    let troubles = Troubles::of(snapshot, access).await;
    partitions.sort_by_key(|(state, status)| {
        (
            state.rank(),
            !troubles.is_damaged(name, status),
            status.partition.index,
        )
    });
    let stable = snapshot.stable_offsets(name).await;
    let page: Vec<Value> = query
        .page(&partitions)?
        .map(|(state, status)| {
            partition(
                snapshot,
                troubles.judge(snapshot, name, state, status),
                status,
                stable_offset(stable.as_deref(), name, status),
            )
        })
        .collect();
    let settings = snapshot.settings(name).await?;
    let tier = partitions
        .first()
        .and_then(|(_, it)| TierSums::of(Some(&snapshot.view), it.partition.topic, &settings));
    let may_see_settings = access.allows(AclOperation::DescribeConfigs, ResourceType::Topic, name);
    let settings = settings.iter().filter(|_| may_see_settings);
    let settings: Vec<Value> = settings
        .map(|setting| json!({"key": setting.key, "value": setting.value, "own": setting.own}))
        .collect();
    let copy = super::mirror::of_topic(&snapshot.client, access, name).await?;
    Ok(
        json!({"name": name, "total": partitions.len(), "copy": copy, "tier": tier, "settings": settings, "partitions": page, "errors": troubles.errors}),
    )
}

fn stable_offset(offsets: Option<&Positions>, topic: &str, status: &PartitionStatus) -> Option<u64> {
    let high_watermark = status.high_watermark?.0;
    let Some(offsets) = offsets else {
        return Some(high_watermark);
    };
    let stable = offsets.get(&(topic.to_owned(), status.partition.index.cast_signed()))?;
    // It is newer than the snapshot.
    Some(stable.cast_unsigned().min(high_watermark))
}

fn partition(
    snapshot: &Snapshot,
    (severity, state): (Severity, String),
    status: &PartitionStatus,
    stable: Option<u64>,
) -> Value {
    json!({
        "partition": status.partition.index,
        "leader": status.leader.map(|node| node.0),
        "leader_epoch": status.leader_epoch.0,
        "replicas": ids(&status.replicas),
        "isr": ids(&status.isr),
        "log_start": status.log_start.map(|offset| offset.0),
        "last_stable_offset": stable,
        "high_watermark": status.high_watermark.map(|offset| offset.0),
        "log_end": status.log_end.map(|offset| offset.0),
        "bytes": leader_report(&snapshot.view, status).map(|it| it.bytes),
        "severity": severity,
        "state": state,
    })
}

pub(super) async fn epochs(cluster: &Cluster, (topic, partition): (&str, u32)) -> Result<Value, ApiError> {
    let client = cluster.connect().await?;
    Ok(json!(client.timeline(topic, partition, REQUEST_TIMEOUT).await?))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_hidden_restorable_topic_is_neither_named_nor_counted() {
        let all = ["a", "a", "secret"].map(|name| Restorable {
            name: name.to_owned(),

            topic: TopicId([1; 16]),
            generation: 0,

            bytes: 1,
        });
        let shown = restorable(&all, |name| name != "secret");
        assert_eq!(shown, json!({"total": 1, "names": ["a"]}));
    }
}
