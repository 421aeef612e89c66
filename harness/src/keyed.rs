//! Records with keys, and what compaction should leave of them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use ringfence_engine::formats::batch::{self, BatchBuilder, BatchHeader, NewRecord};
use ringfence_engine::names::SegmentName;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::{Request, Response};

use crate::batch::Producer;
use crate::native::{self, From, Native};
use crate::process::Setup;

/// The timestamp of offset 0; each further offset is a millisecond later.
pub const TIME: i64 = 1_700_000_000_000;
/// Stands for a null value in text.
pub const NULL: &str = "NULL";

/// Topic settings with which the cleaner takes every record as soon as it can.
pub const EAGER: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("max.compaction.lag.ms", "50"),
];

/// Makes the cleaner look for work often.
#[must_use]
pub fn eager(setup: Setup) -> Setup {
    setup.config("log.retention.check.interval.ms", "20")
}

/// A record in its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Keyed {
    /// Its offset.
    pub offset: u64,
    /// Its key.
    pub key: String,
    /// `None` in a tombstone.
    pub value: Option<String>,
}

impl Keyed {
    /// `OFFSET KEY VALUE`.
    #[must_use]
    pub fn line(&self) -> String {
        let value = self.value.as_deref().unwrap_or(NULL);
        format!("{} {} {value}", self.offset, self.key)
    }
}

/// A producer's batch of these records.
///
/// # Panics
/// Without records, or with an unknown codec.
#[must_use]
pub fn build(records: &[Keyed], codec: u16, producer: Producer) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    builder.producer(producer.id, producer.epoch, producer.sequence);
    for record in records {
        let record = NewRecord {
            timestamp: TIME + record.offset.cast_signed(),
            key: Some(record.key.as_bytes()),
            value: record.value.as_deref().map(str::as_bytes),
            headers: &[],
        };
        builder.push(record).expect("a small record");
    }
    batch::compress(&builder.finish().expect("a record"), codec).expect("a known codec")
}

/// The last record of each key, in the order of the log.
#[must_use]
pub fn latest(records: &[Keyed]) -> Vec<Keyed> {
    let by_key: BTreeMap<&str, &Keyed> = records.iter().map(|record| (&*record.key, record)).collect();
    let mut latest: Vec<Keyed> = by_key.into_values().cloned().collect();
    latest.sort_unstable_by_key(|record| record.offset);
    latest
}

/// The records in served batches.
///
/// # Panics
/// When a batch is damaged, or a record has no key.
#[must_use]
pub fn records(batches: &[u8]) -> Vec<Keyed> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut found = Vec::new();
    for whole in crate::batch::split(batches) {
        let plain = batch::plain(whole, usize::MAX).expect("it decompresses");
        for record in batch::records(&plain).expect("a batch") {
            let record = record.expect("a record");
            found.push(Keyed {
                offset: record.offset.0,
                key: text(record.key.expect("a key")),
                value: record.value.map(text),
            });
        }
    }
    found
}

/// The headers of served batches.
///
/// # Panics
/// When the bytes are not whole batches.
#[must_use]
pub fn headers(batches: &[u8]) -> Vec<BatchHeader> {
    let all = batch::batches(batches);
    all.map(|batch| batch.expect("a batch").0).collect()
}

/// The batches from `offset` to the high watermark as they are stored, sparse ones included.
///
/// # Panics
/// When a fetch fails.
pub fn stored(native: &mut Native, partition: PartitionId, mut offset: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let mut request = native::fetch(From::offset(partition, offset));
        if let Request::Fetch(fetch) = &mut request {
            fetch.generation = 1;
        }
        let Ok(Response::Fetch(response)) = native.call(&request) else {
            panic!("no response to a fetch of {partition} at {offset}");
        };
        let part = &response.partitions[0];
        assert_eq!(part.error, None, "reading {partition} at {offset}");
        let fetched: Vec<u8> = part.records.iter().flat_map(|piece| piece.to_vec()).collect();
        match headers(&fetched).last() {
            Some(last) => offset = last.next_offset().0,
            None => return bytes,
        }
        bytes.extend(fetched);
    }
}

/// The directory of a partition.
#[must_use]
pub fn directory(setup: &Setup, partition: PartitionId) -> PathBuf {
    setup.data.join("logs").join(partition.dir_name())
}

/// The names of the files in a directory, sorted.
///
/// # Panics
/// When it cannot be listed.
#[must_use]
pub fn file_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("the partition's directory").flatten();
    let mut names: Vec<String> = entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    names.sort_unstable();
    names
}

/// The segment files in a directory that the cleaner has written, by base offset.
#[must_use]
pub fn cleaned_segments(dir: &Path) -> Vec<PathBuf> {
    let is_cleaned =
        |name: &String| SegmentName::parse(name, "log").is_some_and(|name| name.generation() > 0);
    let names = file_names(dir).into_iter().filter(is_cleaned);
    names.map(|name| dir.join(name)).collect()
}
