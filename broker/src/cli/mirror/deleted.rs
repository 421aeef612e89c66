//! The records that copies still have although their source has deleted them. A promotion would serve them again.

use futures_util::{StreamExt, TryStreamExt, stream};
use ringfence_client::groups::Positions;
use ringfence_client::{Client, ClientError, Offset, PartitionId};
use ringfence_protocol::native::TIMESTAMP_RETAINED;

use super::copies::TopicCopy;
use super::some_of;
use super::starts::Starts;

const PARTITIONS_AT_ONCE: usize = 32;

struct Part {
    topic: String,
    at: PartitionId,
    start: Offset,
    /// The copy's own retention keeps nothing below this.
    retained: Offset,
    /// The source's start, or the copy's end if that is lower.
    deleted_below: Offset,
}

#[derive(Default)]
pub(super) struct Deleted(Vec<Part>);

impl Deleted {
    pub(super) async fn find<'a>(
        client: &Client,
        copies: impl Iterator<Item = &'a TopicCopy>,
        starts: &Starts,
        ends: &Positions,
    ) -> Deleted {
        let parts = copies.flat_map(|copy| {
            let pairs = (0u32..).zip(starts.of(copy).unwrap_or_default());
            pairs.filter_map(|(index, (there, start))| {
                let end = ends.get(&(copy.name.clone(), index.cast_signed()))?;
                let deleted_below = there.min(Offset(end.cast_unsigned()));
                (start < deleted_below).then(|| Part {
                    topic: copy.name.clone(),
                    at: copy.partition(index),
                    start,
                    retained: start,
                    deleted_below,
                })
            })
        });
        let looked_up = stream::iter(parts).map(async |part| {
            let found = client
                .offset_for(part.at, TIMESTAMP_RETAINED)
                .await
                .ok()
                .flatten();
            let retained = found.unwrap_or(part.start).clamp(part.start, part.deleted_below);
            Part { retained, ..part }
        });
        Deleted(looked_up.buffered(PARTITIONS_AT_ONCE).collect().await)
    }

    /// Counts those that have not expired here either.
    pub(super) fn describe(&self) -> Option<String> {
        let topics = self
            .0
            .chunk_by(|one, other| one.topic == other.topic)
            .filter_map(|parts| {
                let count: u64 = parts.iter().map(|it| it.deleted_below.0 - it.retained.0).sum();
                (count > 0).then(|| format!("{count} offset(s) of '{}'", parts[0].topic))
            });
        let listed = Some(some_of(topics)).filter(|it| !it.is_empty())?;
        Some(format!("the source has deleted {listed}"))
    }

    /// Deletes those that have expired, as the mirror would, or else all.
    pub(super) async fn delete(&self, client: &Client, takes_all: bool) -> Result<(), ClientError> {
        let deletions = self.0.iter().filter_map(|part| {
            let before = if takes_all { part.deleted_below } else { part.retained };
            (before > part.start).then(|| client.delete_records(part.at, before))
        });
        stream::iter(deletions)
            .buffer_unordered(PARTITIONS_AT_ONCE)
            .try_collect()
            .await
    }
}
