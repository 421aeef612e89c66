//! Whether a partition here still has the records that its promoted copy has from it.

use ringfence_client::{Offset, PartitionId, WireError};
use ringfence_core::mirror::Position;
use ringfence_engine::formats::batch::{self, BatchHeader};
use ringfence_protocol::kafka::metadata::MetadataTopic;

use crate::cli::mirror::fetcher::{fetch, wanted};
use crate::cli::mirror::partition::Shared;
use crate::cli::mirror::site::{self, Layout, SiteError};

/// Where it parts from the source's `original`. That is `promoted_at`, or 0 if it has lost records since they were copied.
pub(super) async fn find(
    shared: &Shared,
    (layout, original): (&Layout, &MetadataTopic),
    (here, (start, end)): (PartitionId, (i64, i64)),
    promoted_at: i64,
) -> site::Result<i64> {
    if end <= promoted_at || promoted_at <= start {
        return Ok(if end < promoted_at { 0 } else { promoted_at });
    }
    let last = Offset(promoted_at.cast_unsigned() - 1);
    let ours = shared.target.client.header_at(here, last).await?;
    let theirs = source_header(shared, (layout, original), here.index, last).await?;
    let is_replaced = theirs.is_some_and(|it| differ(&ours, &it));
    Ok(if is_replaced { 0 } else { promoted_at })
}

/// Compaction and aborts leave nothing to compare, or fewer records.
fn differ(one: &BatchHeader, other: &BatchHeader) -> bool {
    let has_other_times = one.count == other.count && one.max_timestamp != other.max_timestamp;
    one.count.min(other.count) > 0 && (one.last_offset() != other.last_offset() || has_other_times)
}

/// `None` if the source has deleted that offset.
async fn source_header(
    shared: &Shared,
    (layout, original): (&Layout, &MetadataTopic),
    index: u32,
    offset: Offset,
) -> site::Result<Option<BatchHeader>> {
    let partition = original
        .partitions
        .iter()
        .find(|it| it.index == index.cast_signed());
    let address = (partition.and_then(|it| layout.brokers.get(&it.leader)))
        .ok_or_else(|| SiteError("a partition has no leader at the source".to_owned()))?;
    let part = wanted(original.id, index, (Position { offset, epoch: None }, None), 1);
    let response = fetch(&shared.source, address, vec![part], (1, 0)).await?;
    let mut parts = response.topics.iter().flat_map(|it| &it.partitions);
    match parts.next() {
        Some(it) if it.error == WireError::OffsetOutOfRange.code() => Ok(None),
        Some(it) => {
            shared.source.check(it.error, "a fetch")?;
            Ok(it.records.0.first().and_then(|it| batch::peek(it)))
        }
        None => Err(SiteError("the source throttles the mirror; retry".to_owned())),
    }
}
