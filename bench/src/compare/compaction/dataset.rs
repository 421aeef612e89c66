//! Seeded keyed records, and a digest of those that compaction must keep.

use std::io::{self, Write};
use std::{fmt, mem};

use ringfence_engine::formats::batch::{BatchBuilder, NewRecord, compress};
use ringfence_engine::io::sim::Rng;

use crate::kafka_load::Compression;

const TIMESTAMP: i64 = 1_700_000_000_000;
const LAST_KEY: &[u8] = b"end";

#[derive(Debug, Clone, Copy)]
pub(super) struct Shape {
    pub(super) keys: u32,
    /// Of each key.
    pub(super) writes: u32,
    pub(super) compression: Compression,
    pub(super) batch_bytes: usize,
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let codec = format!("{:?}", self.compression).to_lowercase();
        write!(
            f,
            "{} keys written {} times, compression {codec}",
            self.keys, self.writes
        )
    }
}

/// The count of records, and a checksum of their offsets, keys and values in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Digest {
    pub(super) records: u64,
    crc: u32,
}

impl Digest {
    pub(super) fn add(&mut self, offset: u64, key: &[u8], value: &[u8]) {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.crc);
        for part in [&offset.to_be_bytes(), key, value] {
            hasher.update(part);
        }
        self.crc = hasher.finalize();
        self.records += 1;
    }
}

pub(super) struct Dataset {
    pub(super) shape: Shape,
    pub(super) batches: Vec<Vec<u8>>,
    /// One more record, which rolls the segment.
    pub(super) last_batch: Vec<u8>,
    /// The latest record of each key, and that of `last_batch`.
    pub(super) survivors: Digest,
}

impl Dataset {
    pub(super) fn generate(shape: Shape) -> io::Result<Dataset> {
        let mut rng = Rng::new(1);
        let mut writes_left = vec![shape.writes; shape.keys as usize];
        let (mut batches, mut builder, mut survivors) = (Vec::new(), BatchBuilder::new(), Digest::default());
        let (mut key, mut value) = (Vec::new(), Vec::new());
        for (offset, id) in (0..).zip(shuffled_keys(shape, &mut rng)) {
            if builder.size() >= shape.batch_bytes {
                batches.push(finish(mem::take(&mut builder), shape.compression)?);
            }
            key.clear();
            write!(key, "user-{id:08}")?;
            write_event(&mut value, &mut rng)?;
            push(&mut builder, TIMESTAMP + offset as i64 / 1000, &key, &value)?;
            writes_left[id as usize] -= 1;
            if writes_left[id as usize] == 0 {
                survivors.add(offset, &key, &value);
            }
        }
        batches.push(finish(mem::take(&mut builder), shape.compression)?);
        // Kafka measures a segment's age by timestamps: a year is beyond any segment.ms in use here.
        push(&mut builder, TIMESTAMP + 365 * 86_400_000, LAST_KEY, &value)?;
        survivors.add(shape.records(), LAST_KEY, &value);
        Ok(Dataset {
            shape,
            batches,
            last_batch: finish(builder, shape.compression)?,
            survivors,
        })
    }

    /// As stored.
    pub(super) fn megabytes(&self) -> f64 {
        self.batches.iter().map(Vec::len).sum::<usize>() as f64 / 1e6
    }
}

impl Shape {
    pub(super) fn records(self) -> u64 {
        u64::from(self.keys) * u64::from(self.writes)
    }
}

/// One shuffle over all writes, so that most batches lose some records and keep others.
fn shuffled_keys(shape: Shape, rng: &mut Rng) -> Vec<u32> {
    let mut ids = Vec::from_iter((0..shape.writes).flat_map(|_| 0..shape.keys));
    for index in 1..ids.len() {
        ids.swap(index, rng.index(index + 1));
    }
    ids
}

/// About 100 bytes of JSON.
fn write_event(value: &mut Vec<u8>, rng: &mut Rng) -> io::Result<()> {
    value.clear();
    write!(
        value,
        r#"{{"action":"{}","country":"{}","path":"/catalog/items/{}","session":"{:016x}"}}"#,
        rng.pick(&["view_details", "search", "add_to_cart", "checkout"]),
        rng.pick(&["BR", "DE", "IN", "JP", "US"]),
        rng.below(50_000),
        rng.bits()
    )
}

fn push(builder: &mut BatchBuilder, timestamp: i64, key: &[u8], value: &[u8]) -> io::Result<()> {
    let record = NewRecord {
        timestamp,
        key: Some(key),
        value: Some(value),
        headers: &[],
    };
    builder.push(record).map_err(io::Error::other)
}

fn finish(builder: BatchBuilder, compression: Compression) -> io::Result<Vec<u8>> {
    let mut plain = builder.finish().expect("there is at least one record");
    plain.shrink_to_fit();
    match compression {
        Compression::None => Ok(plain),
        codec => compress(&plain, codec as u16).map_err(io::Error::other),
    }
}
