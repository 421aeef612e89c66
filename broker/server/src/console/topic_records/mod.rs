//! A topic's records: its partitions merged by timestamp, and searched within a budget.

mod reader;
mod request;

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use reader::{Match, Reader};
pub(super) use request::Order;
use ringfence_client::groups::GroupClient;
use ringfence_client::{Client, Topic, name_topic};
use ringfence_engine::types::PartitionId;

use super::api::{ApiError, Query};
use super::cluster::{Cluster, OPTIONAL_TIMEOUT, REQUEST_TIMEOUT};
use super::records::{Log, describe_damage, find_topic};
use request::{MAX_PARTITIONS, PageRequest, format_cursor};

/// What a request may spend after its first read of each partition.
const SCAN_TIME: Duration = Duration::from_secs(1);
const SCAN_BYTES: usize = 32 << 20;

pub(super) async fn get(cluster: &Cluster, name: &str, query: &Query) -> Result<Value, ApiError> {
    let request = Rc::new(PageRequest::parse(query)?);
    let _permit = cluster.begin_scan()?;
    let client = cluster.connect().await?;
    let (first, count) = query
        .partition
        .map_or((query.first_partition, MAX_PARTITIONS), |only| (only, 1));
    let topic = find_topic(&client, name, first).await?;
    let indexes = first..topic.partitions.min(first.saturating_add(count));
    let mut readers = open(&client, &request, &topic, indexes.clone()).await;
    let mut page = merge(&mut readers, request.limit).await;
    // Records are worth showing even if their visibility stays unknown.
    let _ = timeout(OPTIONAL_TIMEOUT, label(&client, name, &mut page)).await;

    let remaining: u64 = readers.iter().map(Reader::remaining).sum();
    let positions = readers
        .iter()
        .enumerate()
        .map(|(at, reader)| reader.position().or_else(|| *request.cursor.get(at)?));
    let errors = readers.iter().filter_map(|reader| {
        Some(format!(
            "partition {}: {}",
            reader.partition.index,
            name_topic(reader.error.as_ref()?, topic.id, name)
        ))
    });
    let damage = readers.iter().flat_map(|reader| {
        let index = reader.partition.index;
        let texts = reader.damaged.iter().map(describe_damage);
        texts.map(move |text| format!("partition {index}: {text}"))
    });
    let errors = errors.chain(damage);
    Ok(json!({
        "partitions": {"from": indexes.start, "to": indexes.end, "total": topic.partitions},
        "next": (remaining > 0).then(|| format_cursor(positions)),
        "remaining": remaining,
        "bytes_read": bytes_read(&readers),
        "errors": errors.collect::<Vec<_>>(),
        "records": page.into_iter().map(|found| found.view).collect::<Vec<_>>(),
    }))
}

/// Opens all partitions at once, so that each waits only for its own leader.
async fn open(client: &Client, request: &Rc<PageRequest>, topic: &Topic, indexes: Range<u32>) -> Vec<Reader> {
    let mut tasks = JoinSet::new();
    for (at, index) in indexes.enumerate() {
        let mut reader = Reader::new(client, request, topic.partition(index));
        let position = request.cursor.get(at).copied().flatten();
        tasks.spawn_local(async move {
            reader.error = match timeout(REQUEST_TIMEOUT, reader.open(position)).await {
                Ok(result) => result.err().map(|error| error.to_string()),
                Err(_) => Some(format!(
                    "no leader responded within {REQUEST_TIMEOUT:?}; see the health page"
                )),
            };
            reader
        });
    }
    let mut readers = tasks.join_all().await;
    readers.sort_by_key(|reader| reader.partition.index);
    readers
}

fn bytes_read(readers: &[Reader]) -> usize {
    readers.iter().map(|reader| reader.bytes_read).sum()
}

/// Takes records in order until the page is full, the partitions end or the budget is spent.
async fn merge(readers: &mut [Reader], limit: usize) -> Vec<Match> {
    let (deadline, max_bytes) = (Instant::now() + SCAN_TIME, bytes_read(readers) + SCAN_BYTES);
    let mut page = Vec::new();
    while page.len() < limit {
        let is_spent = bytes_read(readers) >= max_bytes || Instant::now() >= deadline;
        let unfinished = readers.iter_mut().filter(|reader| reader.remaining() > 0);
        let Some(reader) = unfinished.min_by_key(|reader| reader.rank()) else {
            break;
        };
        if let Some(mut found) = reader.matches.pop_front() {
            found.view["partition"] = json!(found.partition.index);
            page.push(found);
        } else if is_spent {
            break;
        } else if let Ok(Err(error)) = timeout_at(deadline, reader.read()).await {
            reader.error = Some(error.to_string());
        }
    }
    page
}

/// Notes on each record what a `read_committed` consumer makes of it.
async fn label(client: &Client, topic: &str, page: &mut [Match]) -> Result<(), ApiError> {
    if page.is_empty() {
        return Ok(());
    }
    let mut offsets = GroupClient::new(client.config().bootstrap.clone(), client.transport());
    let stable = offsets
        .stable_offsets([&(topic.to_owned(), 0)].into_iter())
        .await?;
    let mut doubtful: BTreeMap<(PartitionId, u64), Vec<&mut Value>> = BTreeMap::new();
    for found in page {
        let stable = stable.get(&(topic.to_owned(), found.partition.index.cast_signed()));
        match stable.and_then(|stable| u64::try_from(*stable).ok()) {
            Some(stable) if found.may_be_aborted || found.offset >= stable => {
                let records = doubtful.entry((found.partition, stable)).or_default();
                records.push(&mut found.view);
            }
            Some(_) => found.view["visibility"] = json!("visible"),
            None => {}
        }
    }
    for ((partition, stable), records) in doubtful {
        Log::new(client, partition).label(records, stable).await?;
    }
    Ok(())
}
