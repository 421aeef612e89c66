//! The record viewer: the records of one partition below its high watermark, shortened.

use std::ops::Range;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use ringfence_client::groups::StoredPartition;
use ringfence_client::{Client, ClientError, Consumer, ConsumerConfig, StartAt, Topic, name_topic};
use ringfence_engine::formats::batch::Record;
use ringfence_engine::types::{Offset, PartitionId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::Inspection;
use serde_json::{Value, json};

use super::api::{ApiError, Query};
use super::cluster::Cluster;

const MAX_PAYLOAD: usize = 16 << 10;
const MAX_HEADER_PAYLOAD: usize = 1 << 10;
const MAX_HEADERS: usize = 32;
const FETCH_BYTES: u32 = 256 << 10;

pub(super) async fn get(
    cluster: &Cluster,
    (name, index): (&str, u32),
    query: &Query,
) -> Result<Value, ApiError> {
    let (limit, client) = (query.limit(20, 100)?, cluster.connect().await?);
    let topic = find_topic(&client, name, index).await?;
    let page = page_of(&client, (&topic, index), query, limit).await;
    page.map_err(|error| match error {
        ApiError::Unavailable(why) => ApiError::Unavailable(name_topic(&why, topic.id, name)),
        other => other,
    })
}

async fn page_of(
    client: &Client,
    (topic, index): (&Topic, u32),
    query: &Query,
    limit: usize,
) -> Result<Value, ApiError> {
    let partition = topic.partition(index);
    let start = StartAt::Beginning.resolve(client, partition).await?.0;
    let end = StartAt::End.resolve(client, partition).await?.0;
    let log = Log::new(client, partition);
    let within = |offset: u64| offset.max(start).min(end);
    let Page {
        mut records,
        next,
        errors,
    } = match (query.offset, query.before, query.time_ms) {
        (Some(offset), None, None) => log.first(within(offset)..end, limit).await?,
        (None, before, None) => log.last(start..before.map_or(end, within), limit).await?,
        (None, None, Some(time)) => {
            let time = i64::try_from(time).unwrap_or(i64::MAX);
            let found = client.offset_for(partition, time).await?;
            log.first(found.map_or(end, |at| within(at.0))..end, limit)
                .await?
        }
        _ => {
            return Err(ApiError::Invalid(
                "give only one of offset, before and time_ms".to_owned(),
            ));
        }
    };
    let fetched = StoredPartition::new(client, topic, index)?.fetch(end, 1).await;
    let stable = fetched
        .ok()
        .and_then(|fetched| u64::try_from(fetched.last_stable).ok())
        .map(within);
    if let Some(stable) = stable {
        log.label(records.iter_mut().collect(), stable).await?;
    }
    Ok(json!({
        "log_start": start,
        "last_stable_offset": stable,
        "high_watermark": end,
        "next": next,
        "errors": errors.iter().map(|it| name_topic(it, topic.id, &topic.name)).collect::<Vec<_>>(),
        "records": records,
    }))
}

/// The topic, if it has this partition.
pub(super) async fn find_topic(client: &Client, name: &str, index: u32) -> Result<Topic, ApiError> {
    let topic = client.topic(name).await?;
    topic.checked_partition(index)?;
    Ok(topic)
}

#[derive(Default)]
struct Page {
    records: Vec<Value>,
    /// Where the following page starts.
    next: u64,
    /// What is left out, and why.
    errors: Vec<String>,
}

pub(super) struct Log<'a> {
    client: &'a Client,
    partition: PartitionId,
    /// Aborted records are left out.
    is_committed: bool,
}

impl<'a> Log<'a> {
    pub(super) fn new(client: &'a Client, partition: PartitionId) -> Log<'a> {
        Log {
            client,
            partition,
            is_committed: false,
        }
    }

    /// Notes on each record what a `read_committed` consumer makes of it. Neighbours share one read.
    pub(super) async fn label(&self, mut records: Vec<&mut Value>, stable: u64) -> Result<(), ApiError> {
        records.sort_by_key(|record| offset_of(record));
        let end = records.last().map_or(0, |last| offset_of(last) + 1).min(stable);
        let committed = Log {
            is_committed: true,
            ..*self
        };
        let (limit, mut visible) = (records.len(), Page::default());
        for record in records {
            let at = offset_of(record);
            if (visible.next..stable).contains(&at) {
                visible = committed.first(at..end, limit).await?;
            }
            record["visibility"] = match at {
                at if at >= stable => json!("pending"),
                at if at >= visible.next => Value::Null,
                at if visible.records.iter().any(|other| offset_of(other) == at) => json!("visible"),
                _ => json!("aborted"),
            };
        }
        Ok(())
    }

    /// The first `limit` records among `offsets`.
    async fn first(&self, offsets: Range<u64>, limit: usize) -> Result<Page, ApiError> {
        let config = ConsumerConfig {
            max_wait: Duration::from_millis(100),
            partition_max_bytes: FETCH_BYTES,
            // A read ahead would wait at the end of the log, and delay the next request.
            buffer_bytes: 1,
            ..ConsumerConfig::default()
        };
        let (mut consumer, mut records) = (Consumer::new(self.client, config), Vec::new());
        if !self.is_committed {
            consumer = consumer.read_uncommitted();
        }
        let (mut next, mut errors) = (offsets.start, Vec::new());
        consumer
            .assign(self.partition, StartAt::Offset(Offset(next)))
            .await?;
        while next < offsets.end && records.len() < limit {
            let fetched = match consumer.next().await {
                Ok(fetched) => fetched,
                Err(error) => match self.damage_at(next, &error).await {
                    Some(damaged) => {
                        errors.push(describe_damage(&damaged));
                        next = damaged.end.min(offsets.end);
                        consumer
                            .assign(self.partition, StartAt::Offset(Offset(next)))
                            .await?;
                        continue;
                    }
                    None if next == offsets.start => return Err(error.into()),
                    None => {
                        errors.push(format!("offsets from {next} on could not be read: {error}"));
                        break;
                    }
                },
            };
            for record in fetched.records().take(limit - records.len()) {
                let record = record?;
                if record.offset.0 >= offsets.end {
                    break;
                }
                next = record.offset.0 + 1;
                records.push(view(record));
            }
            if records.len() < limit {
                next = fetched.next.0.min(offsets.end);
            }
        }
        Ok(Page {
            records,
            next,
            errors,
        })
    }

    /// The damaged range to pass over. A committed read passes over none: its records would count as aborted.
    async fn damage_at(&self, offset: u64, error: &ClientError) -> Option<Range<u64>> {
        if self.is_committed || !is_damage(error) {
            return None;
        }
        let ranges = losses(self.client, self.partition).await;
        ranges.into_iter().find(|it| it.contains(&offset))
    }

    /// The last `limit` records among `offsets`.
    ///
    /// Compaction may have left any number of offsets between them. So it reads backwards in steps that double until one
    /// holds too many records, and halve from then on.
    async fn last(&self, offsets: Range<u64>, limit: usize) -> Result<Page, ApiError> {
        let (mut records, mut errors, mut end) = (Vec::new(), Vec::new(), offsets.end);
        let (mut step, mut growth) = (limit as u64, 2);
        while end > offsets.start && records.len() < limit {
            let (from, missing) = (end.saturating_sub(step).max(offsets.start), limit - records.len());
            let page = match self.first(from..end, missing + 1).await {
                Ok(page) if page.records.len() > missing => {
                    (step, growth) = ((end - from) / 2, 1);
                    continue;
                }
                Ok(page) if page.next == end => page,
                // A failed read ends the search.
                stopped if records.is_empty() => return stopped,
                _ => {
                    errors.push(format!("offsets before {end} could not be read"));
                    break;
                }
            };
            errors.extend(page.errors);
            records.splice(..0, page.records);
            (end, step) = (from, step.saturating_mul(growth));
        }
        // Two steps may meet the same damage.
        errors.dedup();
        let next = offsets.end;
        Ok(Page {
            records,
            next,
            errors,
        })
    }
}

pub(super) fn is_damage(error: &ClientError) -> bool {
    matches!(
        error.wire(),
        Some(WireError::DamagedRange | WireError::CorruptMessage)
    )
}

/// The ranges that the leader knows to be damaged, by offset.
pub(super) async fn losses(client: &Client, partition: PartitionId) -> Vec<Range<u64>> {
    let inspected = client.inspect(Inspection::Tell, -1, vec![partition]).await;
    let losses = inspected.into_iter().flatten().flat_map(|it| it.losses);
    losses.map(|it| it.first.0..it.next.0).collect()
}

pub(super) fn describe_damage(offsets: &Range<u64>) -> String {
    format!(
        "offsets {} to {} are damaged and left out; see `ringfence repair`",
        offsets.start,
        offsets.end - 1
    )
}

fn offset_of(record: &Value) -> u64 {
    record["offset"].as_u64().unwrap_or_default()
}

pub(super) fn view(record: Record<'_>) -> Value {
    let header = |(key, value): (&[u8], Option<&[u8]>)| json!({"key": payload(key, MAX_HEADER_PAYLOAD), "value": value.map(|value| payload(value, MAX_HEADER_PAYLOAD))});
    json!({
        "offset": record.offset.0,
        "visibility": null,
        "timestamp_ms": record.timestamp,
        "key": record.key.map(|key| payload(key, MAX_PAYLOAD)),
        "value": record.value.map(|value| payload(value, MAX_PAYLOAD)),
        "header_count": record.headers.clone().count(),
        "headers": record.headers.take(MAX_HEADERS).map(header).collect::<Vec<_>>(),
    })
}

fn payload(bytes: &[u8], max: usize) -> Value {
    let (shown, truncated) = (&bytes[..bytes.len().min(max)], bytes.len() > max);
    let (encoding, data) = match std::str::from_utf8(shown) {
        Ok(text) => ("utf-8", text.to_owned()),
        // The limit fell inside a character.
        Err(error) if truncated && error.error_len().is_none() => (
            "utf-8",
            String::from_utf8_lossy(&shown[..error.valid_up_to()]).into_owned(),
        ),
        Err(_) => ("base64", BASE64_STANDARD.encode(shown)),
    };
    json!({"encoding": encoding, "data": data, "bytes": bytes.len(), "truncated": truncated})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_shortened_between_characters_and_other_bytes_are_encoded() {
        let shown = |encoding, data, bytes, truncated| json!({"encoding": encoding, "data": data, "bytes": bytes, "truncated": truncated});
        assert_eq!(payload("aä".as_bytes(), 2), shown("utf-8", "a", 3, true));
        assert_eq!(payload(b"a\xc3", 2), shown("base64", "YcM=", 2, false));
        assert_eq!(payload(b"", 2), shown("utf-8", "", 0, false));
    }
}
