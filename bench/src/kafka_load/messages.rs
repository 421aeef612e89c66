//! Produce requests that are encoded once, and responses that are read in place.
//!
//! The versions are the last without tagged fields, so a request ends with its batch.

use std::io;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use ringfence_engine::batch::{BatchBuilder, NewRecord, compress};
use ringfence_harness::batch::{Producer, at, i32_at, i64_at, put, seal};
use ringfence_harness::kafka::{encode, produce_request};

use super::Compression;
use super::admin::check;
use super::plan::Producers;
use crate::device::noise;

const PRODUCE_VERSION: i16 = 8;
pub(super) const FETCH_VERSION: i16 = 11;
const KEY_BYTES: usize = 8;
/// What lengths and deltas add to a record at most.
const RECORD_OVERHEAD: usize = 12;

/// A Produce request of one batch.
pub(super) struct Template {
    /// The request up to the batch; it ends with the partition and the batch's length.
    prefix: Vec<u8>,
    pub(super) batch: Vec<u8>,
    /// The batch after its header.
    pub(super) payload: Arc<[u8]>,
    pub(super) records: i32,
}

impl Template {
    pub(super) fn new(topic: &str, producers: &Producers) -> io::Result<Template> {
        let batch = batch(producers)?;
        let request = produce_request(topic, 0, &batch).with_acks(if producers.leader_acks { 1 } else { -1 });
        let mut prefix = encode(0, PRODUCE_VERSION, &request)?;
        prefix.truncate(prefix.len() - batch.len());
        Ok(Template {
            prefix,
            payload: batch[at::RECORDS..].into(),
            records: i32_at(&batch, at::COUNT),
            batch,
        })
    }

    /// The request up to the payload.
    pub(super) fn head(&mut self, partition: i32, producer: Option<Producer>) -> Vec<u8> {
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
        let mut head = [&self.prefix, &self.batch[..at::RECORDS]].concat();
        put(&mut head, self.prefix.len() - 8, &partition.to_be_bytes());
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

/// The error code and base offset in the response to a [`Template`].
pub(super) fn produced(response: &[u8]) -> io::Result<(i16, i64)> {
    let mut fields = Fields(response);
    fields.take(8)?; // correlation id, topic count
    fields.skip_string()?;
    fields.take(8)?; // partition count, partition
    Ok((fields.i16()?, fields.i64()?))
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
