//! What the bucket says about itself. See `docs/internals/formats.md`.

use std::collections::BTreeMap;
use std::ops::Range;

use ringfence_engine::formats::remote_span::RemoteSpan;
use ringfence_protocol::native::ClusterId;
use serde::{Deserialize, Serialize};

use super::bucket::{Prefix, TierError};
use super::claim::Place;
use super::grace::Release;
use crate::{Canary, LeaderEpoch, Offset};

pub(crate) type Settings = BTreeMap<String, String>;

/// A topic, and the cluster that owns it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Descriptor {
    pub cluster: String,
    /// How often it has moved to another cluster.
    pub restores: u32,
    pub name: String,
    pub partitions: u32,
    pub replication_factor: u16,
    pub settings: Settings,
    /// Those of the settings that are only the cluster's defaults.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub defaults: Vec<String>,
    /// Of the settings. See [`TierState::revision`](crate::settings::tier::TierState::revision).
    #[serde(default)]
    pub revision: u32,
    pub deleted_ms: Option<i64>,
}

impl Descriptor {
    pub fn check_owner(&self, cluster: ClusterId) -> Result<(), TierError> {
        match self.deleted_ms {
            _ if self.cluster != cluster.to_string() => Err(TierError::Foreign(self.cluster.clone())),
            Some(_) => Err(TierError::Deleted),
            None => Ok(()),
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writer {
    pub restores: u32,
    pub epoch: u32,
    /// Tells two processes apart that lead in the same epoch, as after a restore from a backup.
    pub(super) incarnation: u64,
}

impl Writer {
    /// A command, which the leader of this epoch may succeed.
    pub fn operator(restores: u32, epoch: u32) -> Writer {
        Writer {
            restores,
            epoch,
            incarnation: u64::MAX,
        }
    }

    pub(super) fn may_succeed(self, earlier: Writer) -> bool {
        [self, Writer::operator(self.restores, self.epoch)].contains(&earlier)
            || (self.restores, self.epoch) > (earlier.restores, earlier.epoch)
    }
}

/// An object's first offset and number.
pub type Name = (u64, u64);

/// An object: records with their [`Trailer`] at level 0, and above that a page of entries of the level below.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub level: u8,
    pub number: u64,
    pub first: u64,
    pub next: u64,
    /// The bytes of all records that were uploaded before it, and of its own.
    pub(super) position: u64,
    pub(crate) bytes: u64,
    pub max_timestamp: i64,
    /// For retention: the largest timestamp, or the upload if that is missing or in the future.
    pub(super) time: i64,
    pub(super) index_bytes: u64,
    pub index_crc: u32,
}

impl Entry {
    /// Stands for missing objects that nothing describes. No object has its name, so readers get an error. It expires with the next one.
    pub(super) fn gap(first: u64, next: &Entry) -> Entry {
        Entry {
            number: 0,
            first,
            next: next.first,
            bytes: 0,
            ..*next
        }
    }

    pub(super) fn is_gap(&self) -> bool {
        self.number == 0
    }

    pub(super) fn name(&self) -> Name {
        (self.first, self.number)
    }

    /// Where the object has its [`Index`].
    pub fn index_range(&self) -> Range<u64> {
        let start = if self.level == 0 { self.bytes } else { 0 };
        start..start + self.index_bytes
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Index {
    Page(Vec<Entry>),
    Trailer(Trailer),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Trailer {
    pub(super) chunks: Vec<Chunk>,
    /// The producer, first offset and marker of each aborted transaction that overlaps the object.
    pub(super) aborted: Vec<(i64, u64, u64)>,
    /// Objects of 0.4.0 have none.
    pub(super) origin: Option<Origin>,
}

impl Trailer {
    /// Without its position, and without the trailer's length and CRC.
    pub(super) fn entry(&self, (first, number): Name, uploaded_ms: i64) -> Entry {
        let max_timestamp = self.chunks.iter().map(|it| it.max_timestamp).max().unwrap_or(-1);
        let last = self.chunks.last().copied().unwrap_or_default();
        Entry {
            number,
            first,
            next: last.next,
            bytes: last.position.saturating_add(last.bytes),
            max_timestamp,
            time: if (0..=uploaded_ms).contains(&max_timestamp) { max_timestamp } else { uploaded_ms },
            ..Entry::default()
        }
    }

    pub(super) fn checksum(&self, origin: Origin) -> u32 {
        let covered = (
            &self.chunks,
            &self.aborted,
            origin.start,
            origin.is_start_inherited,
            origin.uploaded_ms,
        );
        crc32fast::hash(&serde_json::to_vec(&covered).expect("it has no maps"))
    }
}

/// What a rebuild cannot learn from an object's records.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Origin {
    /// The log start at the upload.
    pub(super) start: u64,
    /// See [`RemoteSpan::is_start_inherited`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_start_inherited: bool,
    pub(super) uploaded_ms: i64,
    /// See [`Trailer::checksum`].
    pub(super) crc: u32,
}

/// Whole batches that are downloaded and checked together.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Chunk {
    pub(super) next: u64,
    pub(super) position: u64,
    pub(super) bytes: u64,
    pub(super) max_timestamp: i64,
    pub(super) crc: u32,
}

/// The uploads of a bucket's former holder that `topics take-over` has taken out of a history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discarded {
    pub first: u64,
    /// The id of the deleted topic that has them for the grace period.
    pub topic: String,
    pub holders: Vec<Place>,
}

impl Discarded {
    /// Whether they belong to a broker that has confirmed records up to `end`. The history then has others at their offsets.
    pub fn is_of(&self, place: Place, end: u64) -> bool {
        self.first < end && self.holders.contains(&place)
    }
}

/// A partition's history. Older entries move to pages, so its size follows the logarithm of their number.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub writer: Writer,
    /// The log start that clients see.
    pub start: u64,
    /// Contiguous. The first ones may be deleted already.
    pub entries: Vec<Entry>,
    /// Each leader epoch with its first offset.
    pub(super) epochs: Vec<(u32, u64)>,
    /// An operator had it made from the objects. Its start then deletes nothing, and its end may be lower than a confirmed one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rebuilt: bool,
    /// In a rebuilt one, the records from here to the start may only be missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) deleted_below: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) uploaded_ms: Option<i64>,
    /// The clusters that it was taken from, and the offset up to which it is still their history.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub former_owners: BTreeMap<String, u64>,
    /// The oldest first. All precede the entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) released: Vec<Release>,
    /// A checksum of the bucket's address when all objects were last known to exist. A copy of the bucket has another address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discarded: Option<Discarded>,
}

impl Manifest {
    /// Fails if it lacks one of these offsets that it does not show as deleted.
    pub(super) fn check_holds(&self, prefix: Prefix, offsets: Range<Offset>) -> Result<(), TierError> {
        let (start, end) = (offsets.start.0, offsets.end.0);
        let missing = if self.is_rebuilt && start < self.start {
            start..self.start.min(end)
        } else {
            start.max(self.end())..end
        };
        if missing.is_empty() {
            Ok(())
        } else {
            Err(TierError::Lacks(prefix.manifests(), missing))
        }
    }

    /// `span` with the start that it has beside this manifest. That may be lower, if it was only inherited.
    pub(super) fn with_start(&self, mut span: RemoteSpan) -> RemoteSpan {
        let start = Offset(self.start);
        // Earlier objects may yet arrive from a copy, and must not count as deleted.
        if span.start.max(span.end) == Offset(0)
            || (span.is_start_inherited && (start.0..=self.end()).contains(&span.start.0))
        {
            (span.start, span.is_start_inherited) = (start, self.start > 0);
        } else {
            span.delete_below(start);
        }
        span.is_start_inherited |=
            Canary::EveryStartIsInherited.is_on() && span.start == start && self.start > 0;
        span
    }

    /// What a replica that knew `span` remembers of it.
    pub(super) fn span(&self, span: RemoteSpan) -> RemoteSpan {
        let mut span = self.with_start(span);
        (span.end, span.bytes) = (Offset(self.end()), self.bytes());
        span.newest_ms = self
            .entries
            .iter()
            .map(|it| it.time.max(it.max_timestamp))
            .max()
            .unwrap_or(0);
        span
    }

    /// The next offset to upload.
    pub fn end(&self) -> u64 {
        self.entries.last().map_or(0, |last| last.next).max(self.start)
    }

    /// Where the history of a former owner ends, whose leader has this epoch. 0.4.0 records no owners, but each restore raises the epochs.
    pub fn end_for(&self, cluster: &str, epoch: u32) -> u64 {
        let foreign = self
            .epochs
            .iter()
            .find(|(it, _)| *it > epoch)
            .map(|(_, first)| first);
        self.former_owners
            .get(cluster)
            .or(foreign)
            .copied()
            .unwrap_or(self.end())
    }

    /// For a manifest of 0.4.0 this is the time of the newest object's records, which precedes their upload.
    pub fn last_upload_ms(&self) -> Option<i64> {
        self.uploaded_ms.or(self.entries.last().map(|it| it.time))
    }

    /// Makes it an empty history.
    pub fn restart_at(&mut self, start: u64) {
        (self.start, self.entries, self.epochs, self.deleted_below) = (start, Vec::new(), Vec::new(), None);
        self.revoke_releases();
    }

    /// The first offset of its objects.
    pub(crate) fn oldest(&self) -> u64 {
        self.entries.first().map_or(self.start, |it| it.first)
    }

    /// Objects that it names again, after its start has fallen, must not be deleted.
    pub(super) fn revoke_releases(&mut self) {
        let oldest = self.oldest();
        self.released.retain_mut(|it| {
            it.next = it.next.min(oldest);
            it.first < it.next
        });
    }

    pub(super) fn released_bytes(&self) -> u64 {
        self.released.iter().map(|it| it.bytes).sum()
    }

    pub fn end_position(&self) -> u64 {
        self.entries.last().map_or(0, |last| last.position + last.bytes)
    }

    pub fn bytes(&self) -> u64 {
        self.end_position() - self.entries.first().map_or(0, |first| first.position)
    }

    pub(super) fn epoch_at(&self, offset: u64) -> Option<LeaderEpoch> {
        let found = self
            .epochs
            .iter()
            .rfind(|(_, first)| *first <= offset && offset < self.end());
        found.map(|(epoch, _)| LeaderEpoch(*epoch))
    }

    /// As in OffsetForLeaderEpoch; `None` unless a later epoch begins in the bucket.
    pub(super) fn epoch_end(&self, LeaderEpoch(epoch): LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let (earlier, later) = self
            .epochs
            .split_at(self.epochs.partition_point(|(it, _)| *it <= epoch));
        Some((
            LeaderEpoch(earlier.last().map_or(epoch, |(it, _)| *it)),
            Offset(later.first()?.1.max(self.start)),
        ))
    }

    /// Returns the leading objects of records that this deletes.
    pub(super) fn raise_start(&mut self, start: u64) -> Vec<Entry> {
        self.start = self.start.max(start);
        let count = self
            .entries
            .iter()
            .take_while(|it| it.level == 0 && it.next <= self.start)
            .count();
        let deleted = self.entries.drain(..count).collect();
        let begun = self.epochs.partition_point(|(_, first)| *first <= self.start);
        self.epochs
            .drain(..begun.saturating_sub((self.start < self.end()).into()));
        deleted
    }

    /// The entries that should move to a page. Never the first, which retention needs.
    pub(super) fn surplus(&self, page_entries: usize) -> Option<Range<usize>> {
        let mut runs = self.entries.get(1..)?.windows(2 * page_entries);
        let at = 1 + runs.position(|run| run.iter().all(|it| it.level == run[0].level))?;
        Some(at..at + page_entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_start_that_nobody_asked_for_falls_when_earlier_objects_arrive() {
        let from = |start| Manifest {
            start,
            entries: vec![Entry {
                first: start,
                next: 90,
                ..Entry::default()
            }],
            ..Manifest::default()
        };
        let mut span = from(50).span(RemoteSpan::default());
        assert_eq!([span.start, from(20).span(span).start], [50, 20].map(Offset));
        assert_eq!(Manifest::default().span(span).start, Offset(50));
        span.delete_below(Offset(60));
        assert_eq!(from(20).span(span).start, Offset(60));
    }
}
