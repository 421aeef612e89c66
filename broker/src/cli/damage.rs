//! Queries and prints damaged ranges, for `cluster`, `topics describe`, `scrub` and `repair`.

use std::time::{Duration, UNIX_EPOCH};

use ringfence_client::{Client, ClientError};
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{Inspected, Inspection, Loss};
use serde_json::{Value, json};

use super::output::{CliError, Table};

/// Partitions per request.
const PARTITIONS_PER_REQUEST: usize = 5000;
/// The last second of the year 9999, in milliseconds since 1970. Clients may send later timestamps, which cannot be
/// formatted.
const LAST_MS: u64 = 253_402_300_799_000;

/// A partition and the name of its topic.
#[derive(Debug, Clone)]
pub(super) struct Named {
    pub(super) topic: String,
    pub(super) id: PartitionId,
}

/// All partitions of a topic.
pub(super) fn partitions(topic: &str, id: TopicId, count: u32) -> impl Iterator<Item = Named> {
    (0..count).map(move |index| Named {
        topic: topic.to_owned(),
        id: PartitionId { topic: id, index },
    })
}

/// Inspects partitions for damage. Partitions that were deleted meanwhile are left out.
pub(super) async fn inspect(
    client: &Client,
    inspection: Inspection,
    since_ms: i64,
    partitions: &[Named],
) -> Result<Vec<(Named, Inspected)>, CliError> {
    let mut found = Vec::with_capacity(partitions.len());
    for some in partitions.chunks(PARTITIONS_PER_REQUEST) {
        let ids = some.iter().map(|named| named.id).collect();
        let responses = client.inspect(inspection, since_ms, ids).await?;
        for (named, response) in some.iter().zip(responses) {
            match response.error {
                None => found.push((named.clone(), response)),
                Some(WireError::UnknownTopicOrPartition | WireError::UnknownTopicId) => {}
                Some(error) => return Err(ClientError::refused(error, "").into()),
            }
        }
    }
    Ok(found)
}

/// The number of damaged ranges that were not given up.
pub(super) fn damaged(found: &[(Named, Inspected)]) -> usize {
    let losses = found.iter().flat_map(|(_, response)| &response.losses);
    losses.filter(|loss| !loss.given_up).count()
}

/// Formats a timestamp; a dash if there is none.
pub(super) fn time(ms: i64) -> String {
    match u64::try_from(ms) {
        Ok(ms) if ms <= LAST_MS => {
            humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
        }
        Ok(ms) => format!("{ms} ms"),
        Err(_) => "-".to_owned(),
    }
}

/// A table of the damaged and skipped ranges; empty if there are none.
pub(super) fn text(found: &[(Named, Inspected)]) -> String {
    let mut table = Table::new(&["DAMAGE IN", "PARTITION", "FROM", "TO", "SINCE", "WHY"]);
    for (named, response) in found {
        for loss in &response.losses {
            table.row(vec![
                named.topic.clone(),
                named.id.index.to_string(),
                loss.first.to_string(),
                loss.next.to_string(),
                time(loss.since_ms),
                loss.cause.clone(),
            ]);
        }
    }
    let mut text = if table.is_empty() { String::new() } else { table.text() };
    for (named, response) in found {
        let listed = response.losses.len() as u32;
        if response.ranges > listed {
            let more = response.ranges - listed;
            text += &format!(
                "{} partition {}: {more} more ranges\n",
                named.topic, named.id.index
            );
        }
    }
    if damaged(found) > 0 {
        text += "`ringfence repair TOPIC --partition P --skip-range FROM..TO` reports what is lost, and lets consumers and followers skip it\n";
    }
    text
}

/// The same as JSON.
pub(super) fn objects(found: &[(Named, Inspected)]) -> Vec<Value> {
    let ranges = found.iter().flat_map(|(named, response)| {
        response.losses.iter().map(|loss| {
            let mut object = loss_object(loss);
            object["topic"] = json!(named.topic);
            object["partition"] = json!(named.id.index);
            object
        })
    });
    ranges.collect()
}

/// A range as JSON.
pub(super) fn loss_object(loss: &Loss) -> Value {
    json!({
        "from": loss.first.0,
        "to": loss.next.0,
        "bytes": loss.bytes,
        "since_ms": loss.since_ms,
        "given_up": loss.given_up,
        "cause": loss.cause,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_readable_whatever_a_client_sent() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (1_700_000_000_999, "2023-11-14T22:13:20Z"),
            (-1, "-"),
            (LAST_MS as i64, "9999-12-31T23:59:59Z"),
            (i64::MAX, "9223372036854775807 ms"),
        ] {
            assert_eq!(time(ms), text);
        }
    }
}
