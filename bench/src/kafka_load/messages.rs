//! Produce requests that are encoded once, and responses that are read in place.
//!
//! The versions have no tagged fields, so a request ends with its batch.

use std::io;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use ringfence_engine::formats::batch::{BatchBuilder, NewRecord, compress};
use ringfence_harness::batch::{Producer, at, i32_at, i64_at, put, seal};
use ringfence_harness::kafka::{encode, produce_request};

use super::Compression;
use super::admin::check;
use super::plan::Producers;
use crate::device::noise;

pub(super) const FETCH_VERSION: i16 = 11;
/// A partition's index and the length of its batch.
const ENTRY_OVERHEAD: usize = 8;
const KEY_BYTES: usize = 8;
/// What lengths and deltas add to a record at most.
const RECORD_OVERHEAD: usize = 12;

/// A Produce request with the same records for each of its partitions.
pub(super) struct Template {
    /// The request up to its first partition.
    prefix: Vec<u8>,
    width: usize,
    pub(super) version: i16,
    pub(super) batch: Vec<u8>,
    /// The batch after its header.
    pub(super) payload: Arc<[u8]>,
    pub(super) records: i32,
}

impl Template {
    pub(super) fn new(topic: &str, producers: &Producers, version: i16) -> io::Result<Template> {
        let batch = batch(producers)?;
        let request = produce_request(topic, 0, &batch).with_acks(if producers.leader_acks { 1 } else { -1 });
        let mut prefix = encode(0, version, &request)?;
        let (width, entry) = (producers.width, ENTRY_OVERHEAD + batch.len());
        // The number of partitions precedes them.
        prefix.truncate(prefix.len() - entry - 4);
        prefix.extend((width as u32).to_be_bytes());
        let length = prefix.len() - 4 + width * entry;
        put(&mut prefix, 0, &(length as u32).to_be_bytes());
        Ok(Template {
            prefix,
            width,
            version,
            payload: batch[at::RECORDS..].into(),
            records: i32_at(&batch, at::COUNT),
            batch,
        })
    }

    /// The request up to the last payload. `next` addresses each batch.
    pub(super) fn head(&mut self, mut next: impl FnMut() -> (i32, Option<Producer>)) -> Vec<u8> {
        let entries = self.width * (ENTRY_OVERHEAD + self.batch.len());
        let mut head = Vec::with_capacity(self.prefix.len() + entries - self.payload.len());
        head.extend_from_slice(&self.prefix);
        for number in 1..=self.width {
            let (partition, producer) = next();
            if let Some(producer) = producer {
                put(&mut self.batch, at::PRODUCER_ID, &producer.id.to_be_bytes());
                put(&mut self.batch, at::PRODUCER_EPOCH, &producer.epoch.to_be_bytes());
                put(
                    &mut self.batch,
                    at::BASE_SEQUENCE,
                    &producer.sequence.to_be_bytes(),
                );
                seal(&mut self.batch);
            }
            head.extend(partition.to_be_bytes());
            head.extend((self.batch.len() as u32).to_be_bytes());
            let end = if number == self.width { at::RECORDS } else { self.batch.len() };
            head.extend_from_slice(&self.batch[..end]);
        }
        head
    }
}

/// Random values; with a codec, half of each is zeros.
fn batch(producers: &Producers) -> io::Result<Vec<u8>> {
    let key_bytes = if producers.keyed { KEY_BYTES } else { 0 };
    let size = key_bytes + producers.record_bytes + RECORD_OVERHEAD;
    let count = (producers.batch_bytes.saturating_sub(at::RECORDS) / size).max(1);
    let timestamp = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
    let mut builder = BatchBuilder::new();
    for random in noise(count * size).chunks_exact(size) {
        let mut value = random[KEY_BYTES..][..producers.record_bytes].to_vec();
        if producers.compression != Compression::None {
            value[producers.record_bytes / 2..].fill(0);
        }
        let key = producers.keyed.then_some(&random[..KEY_BYTES]);
        builder
            .push(NewRecord {
                timestamp,
                key,
                value: Some(&value),
                headers: &[],
            })
            .map_err(io::Error::other)?;
    }
    let plain = builder.finish().expect("there is at least one record");
    match producers.compression {
        Compression::None => Ok(plain),
        codec => compress(&plain, codec as u16).map_err(io::Error::other),
    }
}

/// The outcome of one batch.
pub(super) struct BatchResult {
    pub(super) partition: i32,
    pub(super) error: i16,
    pub(super) offset: i64,
}

/// Adds the `width` results in the response to a [`Template`].
pub(super) fn produced(
    response: &[u8],
    version: i16,
    width: usize,
    results: &mut Vec<BatchResult>,
) -> io::Result<()> {
    let mut fields = Fields(response);
    fields.take(8)?; // correlation id, topic count
    fields.skip_string()?;
    if fields.length()? != width {
        return Err(io::Error::other(
            "the response has other partitions than the request",
        ));
    }
    for _ in 0..width {
        results.push(BatchResult {
            partition: fields.i32()?,
            error: fields.i16()?,
            offset: fields.i64()?,
        });
        fields.take(16)?; // log append time, log start offset
        if version < 8 {
            continue;
        }
        for _ in 0..fields.length()? {
            fields.take(4)?; // index of an invalid record
            fields.skip_string()?;
        }
        fields.skip_string()?;
    }
    Ok(())
}

/// Passes partition, high watermark and records of each part of a Fetch response to `handle`.
pub(super) fn fetched(response: &[u8], mut handle: impl FnMut(i32, i64, &[u8])) -> io::Result<()> {
    let mut fields = Fields(response);
    fields.take(8)?; // correlation id, throttle time
    check("Fetch", fields.i16()?)?;
    fields.take(4)?; // session id
    for _ in 0..fields.length()? {
        fields.skip_string()?;
        for _ in 0..fields.length()? {
            let partition = fields.i32()?;
            check("Fetch", fields.i16()?)?;
            let high_watermark = fields.i64()?;
            fields.take(16)?; // last stable offset, log start offset
            let aborted = fields.length()?;
            fields.take(aborted * 16 + 4)?; // aborted transactions, preferred replica
            let length = fields.length()?;
            handle(partition, high_watermark, fields.take(length)?);
        }
    }
    Ok(())
}

/// Offsets and size of each whole batch; Kafka may truncate the last one.
pub(super) fn batches(mut records: &[u8]) -> impl Iterator<Item = (std::ops::Range<i64>, usize)> {
    std::iter::from_fn(move || {
        let header = records.get(..at::RECORDS)?;
        let size = at::LEADER_EPOCH + usize::try_from(i32_at(header, at::LENGTH)).ok()?;
        records = records.get(size..)?;
        let base = i64_at(header, at::BASE_OFFSET);
        Some((
            base..base + i64::from(i32_at(header, at::LAST_OFFSET_DELTA)) + 1,
            size,
        ))
    })
}

struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, bytes: usize) -> io::Result<&'a [u8]> {
        self.0
            .split_off(..bytes)
            .ok_or_else(|| io::Error::other("truncated response; is this a Kafka listener?"))
    }

    fn i16(&mut self) -> io::Result<i16> {
        self.take(2).map(|bytes| i16::from_be_bytes([bytes[0], bytes[1]]))
    }

    fn i32(&mut self) -> io::Result<i32> {
        self.take(4).map(|bytes| i32_at(bytes, 0))
    }

    fn i64(&mut self) -> io::Result<i64> {
        self.take(8).map(|bytes| i64_at(bytes, 0))
    }

    /// Null counts as empty.
    fn length(&mut self) -> io::Result<usize> {
        Ok(self.i32()?.max(0) as usize)
    }

    fn skip_string(&mut self) -> io::Result<()> {
        let length = self.i16()?.max(0) as usize;
        self.take(length).map(drop)
    }
}
