//! Estimates how much of each topic lies beyond tightened limits.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ringfence_engine::types::{PartitionId, TopicId};
use serde::Serialize;

use crate::cli::cluster::REQUEST_TIMEOUT;
use crate::cli::output::CliError;
use crate::client::{Client, Lookups};
use crate::core::tier::Usage;
use crate::protocol::native::ClusterInfo;
use crate::settings::forecast::Tightening;

/// A partition that has not been searched by then counts in full.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_LOOKUPS: usize = 64;

/// What one topic may lose. Records are counted by their offsets, and bytes for one replica.
#[derive(Debug, Default, Serialize)]
pub(super) struct Loss {
    pub(super) topic: String,
    pub(super) records: u64,
    pub(super) of_records: u64,
    pub(super) bytes: u64,
    /// All records are counted, because only the cleaner knows which of them are superseded.
    pub(super) by_compaction: bool,
    /// Their size is unknown.
    pub(super) offline_partitions: u32,
}

/// `part` in `whole` of `amount`, rounded up.
fn share(amount: u64, part: u64, whole: u64) -> u64 {
    (u128::from(amount) * u128::from(part)).div_ceil(whole.max(1).into()) as u64
}

pub(super) async fn estimate(client: &Client, tightenings: &[Tightening]) -> Result<Vec<Loss>, CliError> {
    if tightenings.is_empty() {
        return Ok(Vec::new());
    }
    let names = Vec::from_iter(tightenings.iter().map(|it| it.topic.clone()));
    client.refresh_topology(0, &names).await?;
    let view = client.look(REQUEST_TIMEOUT).await?;
    let by_name = BTreeMap::from_iter(tightenings.iter().map(|it| (&it.topic, it)));
    let by_id = BTreeMap::from_iter(
        view.info
            .topics
            .iter()
            .filter_map(|it| Some((it.id, *by_name.get(&it.name)?))),
    );
    let partitions = view
        .info
        .partitions
        .iter()
        .filter_map(|it| Some((it, *by_id.get(&it.partition.topic)?)));
    let filled = partitions
        .clone()
        .filter(|(it, _)| it.leader.is_some() && it.log_start < it.log_end);
    let kept = first_kept(
        client,
        filled.filter_map(|(it, limits)| Some((it.partition, limits.retention_ms?))),
    )
    .await;
    let mut losses = BTreeMap::new();
    let mut tiered = BTreeMap::new();
    for (status, limits) in partitions {
        let loss = losses.entry(&limits.topic).or_insert_with(|| Loss {
            topic: limits.topic.clone(),
            by_compaction: limits.compacts,
            ..Loss::default()
        });
        let Some((start, end)) = status.log_start.zip(status.log_end) else {
            loss.offline_partitions += 1;
            continue;
        };
        let all = end.0.saturating_sub(start.0);
        let bytes = view.bytes(
            status.partition,
            &Vec::from_iter(status.replicas.iter().map(|node| node.0)),
        );
        let topic = status.partition.topic;
        let bytes = tiered
            .entry(topic)
            .or_insert_with(|| tiered_size(&view.info, topic))
            .map_or(bytes, |(total, records)| share(total, all, records).max(bytes));
        let expired = kept
            .get(&status.partition)
            .map_or(all, |first| first.saturating_sub(start.0).min(all));
        let by_age = limits.retention_ms.map_or(0, |_| expired);
        let by_size = limits
            .retention_bytes
            .map_or(0, |most| share(all, bytes.saturating_sub(most), bytes));
        let records = if limits.compacts { all } else { by_age.max(by_size) };
        loss.records += records;
        loss.of_records += all;
        loss.bytes += share(bytes, records, all);
    }
    Ok(losses
        .into_values()
        .filter(|it| it.records > 0 || it.offline_partitions > 0)
        .collect())
}

/// The bytes and records of a tiered topic. Brokers do not report what each partition has in the bucket.
fn tiered_size(info: &ClusterInfo, topic: TopicId) -> Option<(u64, u64)> {
    let usage = Usage::of(info, topic)?;
    let records = info
        .partitions
        .iter()
        .filter(|it| it.partition.topic == topic)
        .filter_map(|it| it.log_end?.0.checked_sub(it.log_start?.0));
    Some((usage.remote_bytes + usage.upload_lag_bytes, records.sum()))
}

/// The first offset within the retention of each partition, if one is found.
async fn first_kept(
    client: &Client,
    mut wanted: impl Iterator<Item = (PartitionId, u64)>,
) -> BTreeMap<PartitionId, u64> {
    let now_ms = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_millis() as u64;
    let deadline = tokio::time::Instant::now() + LOOKUP_TIMEOUT;
    let (mut lookups, mut found) = (Lookups::new(), BTreeMap::new());
    loop {
        let room = MAX_LOOKUPS - lookups.pending().len();
        for (at, retention_ms) in wanted.by_ref().take(room) {
            let (client, since) = (client.clone(), now_ms.saturating_sub(retention_ms).cast_signed());
            lookups.begin(at, async move { client.offset_for(at, since).await });
        }
        match tokio::time::timeout_at(deadline, lookups.next()).await {
            Ok(Some((at, result))) => found.extend(result.ok().flatten().map(|offset| (at, offset.0))),
            Ok(None) | Err(_) => return found,
        }
    }
}
