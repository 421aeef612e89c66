//! Counts the records of each topic that a change would delete.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringfence_client::groups::Positions;
use ringfence_client::{Client, ClientError, ClusterView, Lookups};
use ringfence_core::settings::deletion::Tightening;
use ringfence_core::tier::{EARLIEST_LOCAL, LATEST_TIERED};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::broker_report::TierUsage;
use ringfence_protocol::native::PartitionStatus;
use serde::Serialize;

use crate::cli::cluster::REQUEST_TIMEOUT;
use crate::cli::output::CliError;

pub(super) const RETENTION: &str = "retention";
/// A partition that has not been searched by then counts in full.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_LOOKUPS: usize = 64;
/// Records that arrive during the search are not dated further ahead than this.
const FUTURE_MS: i64 = 60_000;

/// What one topic may lose. Records are counted by their offsets, and bytes for one replica.
#[derive(Debug, Default, Serialize)]
pub(super) struct Loss {
    pub(super) topic: String,
    /// An estimate where it is below `at_most`.
    pub(super) records: u64,
    pub(super) at_most: u64,
    pub(super) of_records: u64,
    pub(super) bytes: u64,
    /// All records are counted, because only the cleaner knows which of them are superseded.
    by_compaction: bool,
    pub(super) causes: BTreeSet<&'static str>,
    /// No count includes these. They are offline, or their leader cannot tell what the bucket holds.
    pub(super) unknown_partitions: u32,
    offline_partitions: u32,
    /// How long the bucket keeps a tiered topic's deleted records.
    pub(super) grace_ms: Option<u64>,
    /// Those of a tiered topic's `at_most` that the bucket does not have now, and those of them that it will not get.
    pub(super) not_uploaded: u64,
    pub(super) unrestorable: u64,
    /// The partitions in which the deletion would abort a transaction that stays open.
    pub(super) partitions_in_transaction: u32,
}

/// A partition as its leader reports it.
#[derive(Debug, Clone, Copy, Default)]
struct Log {
    start: u64,
    records: u64,
    bytes: u64,
    /// Above `bytes` where that is an estimate.
    max_bytes: u64,
}

impl Log {
    fn of(view: &ClusterView, status: &PartitionStatus) -> Option<Log> {
        // Only the leader knows of the records in the bucket.
        let leader = view
            .replica(status.partition, status.leader?)
            .filter(|it| it.leader == status.leader)?;
        let bytes = view.bytes(
            status.partition,
            &status.replicas.iter().map(|node| node.0).collect::<Vec<_>>(),
        );
        let start = leader.log_start?.0;
        Some(Log {
            start,
            records: leader.log_end?.0.saturating_sub(start),
            bytes,
            max_bytes: bytes,
        })
    }

    /// Brokers report the bytes in the bucket only for a whole topic, and with a delay.
    fn with_bucket(self, usage: TierUsage, topic_records: u64) -> Log {
        let is_measured = usage.remote_bytes > 0 && usage.failing_partitions == 0;
        Log {
            bytes: share(
                usage.remote_bytes + usage.upload_lag_bytes,
                self.records,
                topic_records,
            )
            .max(self.bytes),
            max_bytes: if is_measured {
                self.bytes + usage.remote_bytes + usage.upload_lag_bytes
            } else {
                u64::MAX
            },
            ..self
        }
    }

    /// All records if the offset is unknown.
    fn records_below(self, offset: Option<u64>) -> u64 {
        offset.map_or(self.records, |it| it.saturating_sub(self.start).min(self.records))
    }
}

/// The offsets that were looked up in a partition.
#[derive(Debug, Clone, Copy, Default)]
struct Found {
    first_retained: Option<u64>,
    /// Such records expire by the time of their arrival, which no request tells.
    has_future_records: bool,
    first_local: Option<u64>,
    /// The end of the records in the bucket, and of those that it is going to get before the change.
    uploaded_end: u64,
    restorable_end: u64,
}

/// `part` in `whole` of `amount`, rounded up.
fn share(amount: u64, part: u64, whole: u64) -> u64 {
    (u128::from(amount) * u128::from(part)).div_ceil(whole.max(1).into()) as u64
}

/// Each cause that applies to a partition, with the estimate and the upper bound of the records that it deletes.
fn causes(
    change: &Tightening,
    is_offline: bool,
    log: Log,
    found: Found,
) -> impl Iterator<Item = (&'static str, u64, u64)> + use<> {
    let Tightening {
        retention_ms,
        retention_bytes,
        compacts,
        empties_bucket,
        elects_unclean,
        deletes_topic,
        is_tiered: _,
        uploads_first: _,
    } = *change;
    let (all, expired, remote) = (
        log.records,
        log.records_below(found.first_retained),
        log.records_below(found.first_local),
    );
    // Records differ in size, so nearly all of them may lie in the excess.
    let by_size = |limit: u64| {
        let excess = share(all, log.bytes.saturating_sub(limit), log.bytes);
        (RETENTION, excess, if log.max_bytes > limit { all } else { 0 })
    };
    [
        retention_ms.map(|_| {
            (
                RETENTION,
                expired,
                if found.has_future_records { all } else { expired },
            )
        }),
        retention_bytes.map(by_size),
        compacts.then_some(("compaction", all, all)),
        empties_bucket.then_some(("end of tiering", remote, remote)),
        (elects_unclean && is_offline).then_some(("unclean election", all, all)),
        deletes_topic.then_some(("topic deletion", all, all)),
    ]
    .into_iter()
    .flatten()
}

impl Loss {
    fn add(&mut self, change: &Tightening, status: &PartitionStatus, log: Option<Log>, found: Found) {
        let (is_offline, known) = (status.leader.is_none(), log.unwrap_or_default());
        let (mut records, mut at_most, mut is_affected) = (0, 0, false);
        for (cause, estimate, bound) in causes(change, is_offline, known, found) {
            (records, at_most, is_affected) = (records.max(estimate), at_most.max(bound), true);
            self.causes.extend((bound > 0 || log.is_none()).then_some(cause));
        }
        self.records += records;
        self.at_most += at_most;
        let beyond = |end| {
            if change.is_tiered { at_most.saturating_sub(known.records_below(Some(end))) } else { 0 }
        };
        self.not_uploaded += beyond(found.uploaded_end);
        self.unrestorable += beyond(found.uploaded_end.max(found.restorable_end));
        self.of_records += known.records;
        self.bytes += share(known.bytes, records, known.records);
        self.unknown_partitions += u32::from(is_affected && log.is_none());
        self.offline_partitions += u32::from(is_offline);
    }
}

/// The topics that may lose records. `changes` are by topic.
pub(super) async fn estimate(
    client: &Client,
    changes: &BTreeMap<String, Tightening>,
) -> Result<Vec<Loss>, CliError> {
    if changes.is_empty() {
        return Ok(Vec::new());
    }
    client
        .refresh_topology(0, &changes.keys().cloned().collect::<Vec<_>>())
        .await?;
    let view = client.cluster_view(REQUEST_TIMEOUT).await?;
    let names = BTreeMap::from_iter(view.info.topics.iter().map(|it| (it.id, &it.name)));
    let (mut topics, mut wanted) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for status in &view.info.partitions {
        if let Some((name, change)) = names
            .get(&status.partition.topic)
            .and_then(|it| changes.get_key_value(*it))
        {
            let log = Log::of(&view, status);
            wanted.extend(
                log.filter(|it| it.records > 0)
                    .map(|_| (status.partition, change)),
            );
            topics.entry(name).or_default().push((status, log));
        }
    }
    let (found, mut losses) = (search_all(client, wanted).await, Vec::new());
    for (name, change) in changes {
        let partitions = topics.get(name).ok_or_else(|| {
            CliError::failed(format!(
                "no broker reports the partitions of topic '{name}'; see `ringfence cluster`"
            ))
        })?;
        let usage = change.is_tiered.then(|| {
            view.info
                .tier_usage(partitions[0].0.partition.topic)
                .unwrap_or_default()
        });
        let records = partitions
            .iter()
            .filter_map(|(_, log)| log.map(|it| it.records))
            .sum();
        let mut loss = Loss {
            topic: name.clone(),
            by_compaction: change.compacts,
            grace_ms: usage.and_then(|it| it.grace_ms),
            ..Loss::default()
        };
        let uploads = change.uploads_first && usage.is_some_and(|it| it.failing_partitions == 0);
        let stable_ends =
            if uploads { stable_ends(client, name, partitions.len()).await } else { Positions::new() };
        for (status, log) in partitions {
            let log = log.map(|log| usage.map_or(log, |usage| log.with_bucket(usage, records)));
            let stable_end = stable_ends.get(&(name.clone(), status.partition.index.cast_signed()));
            let committed = status
                .leader
                .and_then(|it| view.replica(status.partition, it)?.high_watermark);
            let is_held = stable_end
                .zip(committed)
                .is_some_and(|(stable, committed)| stable.unsigned_abs() < committed.0);
            loss.partitions_in_transaction += u32::from(is_held);
            let found = Found {
                restorable_end: committed.filter(|_| uploads).map_or(0, |it| it.0),
                ..found.get(&status.partition).copied().unwrap_or_default()
            };
            loss.add(change, status, log, found);
        }
        losses.extend((!loss.causes.is_empty()).then_some(loss));
    }
    Ok(losses)
}

/// Where the first open transaction of each partition begins.
async fn stable_ends(client: &Client, topic: &str, partitions: usize) -> Positions {
    let all: Vec<_> = (0..partitions as i32)
        .map(|index| (topic.to_owned(), index))
        .collect();
    let found = crate::cli::groups::connect(client)
        .stable_offsets(all.iter())
        .await;
    found.unwrap_or_default()
}

async fn search_all(
    client: &Client,
    wanted: Vec<(PartitionId, &Tightening)>,
) -> BTreeMap<PartitionId, Found> {
    let deadline = tokio::time::Instant::now() + LOOKUP_TIMEOUT;
    let (mut wanted, mut lookups, mut found) = (wanted.into_iter(), Lookups::new(), BTreeMap::new());
    loop {
        let room = MAX_LOOKUPS - lookups.pending().len();
        for (at, change) in wanted.by_ref().take(room) {
            lookups.begin(at, search(client.clone(), at, *change));
        }
        match tokio::time::timeout_at(deadline, lookups.next()).await {
            Ok(Some((at, result))) => found.extend(result.ok().map(|it| (at, it))),
            Ok(None) | Err(_) => return found,
        }
    }
}

async fn search(client: Client, at: PartitionId, change: Tightening) -> Result<Found, ClientError> {
    let now_ms = crate::cli::wall_clock_ms().max(0).cast_unsigned();
    let mut found = Found::default();
    if let Some(retention_ms) = change.retention_ms {
        let since = now_ms.saturating_sub(retention_ms).cast_signed();
        found.first_retained = client.offset_for(at, since).await?.map(|it| it.0);
        found.has_future_records = client
            .offset_for(at, now_ms.cast_signed() + FUTURE_MS)
            .await?
            .is_some();
    }
    if change.is_tiered {
        found.uploaded_end = client
            .offset_for(at, LATEST_TIERED)
            .await?
            .map_or(0, |it| it.0 + 1);
    }
    if change.empties_bucket {
        found.first_local = client.offset_for(at, EARLIEST_LOCAL).await?.map(|it| it.0);
    }
    Ok(found)
}
