//! Builds record batches from their JSON descriptions, and describes fetched ones.

use std::io::{self, Write};

use crc_fast::CrcAlgorithm;
use ringfence_tests::batch::{self, at, i32_at, i64_at, put};
use serde_json::{Value, json};

use crate::json::{int, items, text};
use crate::schema::put_varint;

/// The ways in which [`build`] can deviate from a regular batch. Kafka accepts some of them. Null records are not among them:
/// Kafka 4.4 never responds to those.
pub(crate) const FLAWS: &[&str] = &[
    "empty",
    "truncated",
    "short header",
    "short length",
    "two batches",
    "crc",
    "magic 3",
    "codec 5",
    "control",
    "append time",
    "last offset delta",
    "no records",
    "count too high",
    "count too low",
    "max timestamp unset",
    "max timestamp low",
    "max timestamp high",
    "garbage",
    "leader epoch",
    "negative sequence",
];

/// The `Records` field for a description with `Timestamps` (one per record), `Codec`, `ValueBytes`, and optionally `Producer`, `AllKeyed` and `Flaw`.
pub(crate) fn build(description: &Value) -> Value {
    let flaw = text(&description["Flaw"]);
    let mut bytes = regular(description);
    alter_header(&mut bytes, flaw);
    batch::seal(&mut bytes);
    match flaw {
        "empty" => bytes.clear(),
        "truncated" => bytes.truncate(bytes.len() - 1),
        "short header" => bytes.truncate(10),
        "two batches" => bytes.extend_from_within(..),
        "trailing bytes" => bytes.extend([0; 3]),
        "crc" => bytes[at::CRC] ^= 1,
        _ => {}
    }
    json!(bytes)
}

fn regular(description: &Value) -> Vec<u8> {
    let timestamps: Vec<i64> = items(&description["Timestamps"]).iter().map(int).collect();
    let flaw = text(&description["Flaw"]);
    let mut records = Vec::new();
    for (index, timestamp) in (0..).zip(&timestamps) {
        let offset = index + i64::from(flaw == "offset deltas");
        let is_keyed = offset % 2 == 1 || description["AllKeyed"] == true;
        let record = record(
            offset,
            timestamp - timestamps[0],
            is_keyed,
            int(&description["ValueBytes"]),
        );
        put_zigzag(
            &mut records,
            record.len() as i64 + i64::from(flaw == "record length"),
        );
        records.extend(record);
    }
    let codec = int(&description["Codec"]) as i16;
    let body = match flaw {
        "garbage" => vec![0x55; 30],
        _ => compress(codec, records).expect("compression into memory"),
    };
    let count = match flaw {
        "no records" => 0,
        "count too high" => timestamps.len() + 1,
        "count too low" => timestamps.len() - 1,
        _ => timestamps.len(),
    };
    let mut bytes = batch::compressed(codec, count as i32, &body);
    let newest = timestamps.iter().max().expect("a batch has records");
    put(&mut bytes, at::BASE_TIMESTAMP, &timestamps[0].to_be_bytes());
    put(&mut bytes, at::MAX_TIMESTAMP, &newest.to_be_bytes());
    if let Some(producer) = description.get("Producer") {
        put(
            &mut bytes,
            at::PRODUCER_ID,
            &int(&producer["ProducerId"]).to_be_bytes(),
        );
        put(
            &mut bytes,
            at::PRODUCER_EPOCH,
            &(int(&producer["ProducerEpoch"]) as i16).to_be_bytes(),
        );
        put(
            &mut bytes,
            at::BASE_SEQUENCE,
            &(int(&producer["Sequence"]) as i32).to_be_bytes(),
        );
    }
    bytes
}

fn alter_header(bytes: &mut [u8], flaw: &str) {
    let newest = i64_at(bytes, at::MAX_TIMESTAMP);
    match flaw {
        "short length" => put(bytes, at::LENGTH, &5i32.to_be_bytes()),
        "magic 3" => bytes[at::MAGIC] = 3,
        "codec 5" => bytes[at::ATTRIBUTES + 1] = 5,
        "append time" => bytes[at::ATTRIBUTES + 1] |= 0x08,
        "transactional" => bytes[at::ATTRIBUTES + 1] |= 0x10,
        "control" => bytes[at::ATTRIBUTES + 1] |= 0x20,
        "base offset" => put(bytes, at::BASE_OFFSET, &7i64.to_be_bytes()),
        "leader epoch" => put(bytes, at::LEADER_EPOCH, &7i32.to_be_bytes()),
        "last offset delta" => put(bytes, at::LAST_OFFSET_DELTA, &77i32.to_be_bytes()),
        "negative sequence" => put(bytes, at::PRODUCER_ID, &[0; 10]),
        "max timestamp unset" => put(bytes, at::MAX_TIMESTAMP, &(-1i64).to_be_bytes()),
        "max timestamp low" => put(bytes, at::MAX_TIMESTAMP, &(newest - 50).to_be_bytes()),
        "max timestamp high" => put(bytes, at::MAX_TIMESTAMP, &(newest + 50).to_be_bytes()),
        _ => {}
    }
}

/// A record without its length. One with a key also has a header; `value_bytes` -1 is a null value.
fn record(offset_delta: i64, timestamp_delta: i64, is_keyed: bool, value_bytes: i64) -> Vec<u8> {
    let mut out = vec![0];
    put_zigzag(&mut out, timestamp_delta);
    put_zigzag(&mut out, offset_delta);
    out.extend_from_slice(if is_keyed { b"\x06key" } else { b"\x01" });
    put_zigzag(&mut out, value_bytes);
    out.extend((0..value_bytes).map(|index| (index * index + offset_delta) as u8));
    out.extend_from_slice(if is_keyed { b"\x02\x02h\x02v" } else { b"\0" });
    out
}

fn put_zigzag(out: &mut Vec<u8>, value: i64) {
    put_varint(out, ((value << 1) ^ (value >> 63)) as u64);
}

fn compress(codec: i16, records: Vec<u8>) -> io::Result<Vec<u8>> {
    match codec {
        1 => {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(&records)?;
            encoder.finish()
        }
        2 => Ok(snap::raw::Encoder::new().compress_vec(&records)?),
        3 => {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
            encoder.write_all(&records)?;
            Ok(encoder.finish()?)
        }
        4 => Ok(ruzstd::encoding::compress_to_vec(
            &records[..],
            ruzstd::encoding::CompressionLevel::Fastest,
        )),
        _ => Ok(records),
    }
}

/// The header fields and a checksum of the records of each batch in a fetched `Records` field.
pub(crate) fn describe(records: &Value) -> Value {
    let bytes: Vec<u8> = items(records).iter().map(|byte| int(byte) as u8).collect();
    let (mut rest, mut batches) = (&bytes[..], Vec::new());
    while rest.len() >= at::RECORDS
        && let Some(batch) = rest.split_off(..at::LEADER_EPOCH + i32_at(rest, at::LENGTH) as usize)
    {
        batches.push(json!({
            "Position": batches.len(),
            "BaseOffset": i64_at(batch, at::BASE_OFFSET),
            "Bytes": batch.len(),
            "LeaderEpoch": i32_at(batch, at::LEADER_EPOCH),
            "Magic": batch[at::MAGIC],
            "HasValidCrc": batch::are_whole(batch),
            "Attributes": i32_at(batch, at::ATTRIBUTES) >> 16,
            "LastOffsetDelta": i32_at(batch, at::LAST_OFFSET_DELTA),
            "BaseTimestamp": i64_at(batch, at::BASE_TIMESTAMP),
            "MaxTimestamp": i64_at(batch, at::MAX_TIMESTAMP),
            "ProducerId": i64_at(batch, at::PRODUCER_ID),
            "ProducerEpoch": i32_at(batch, at::PRODUCER_EPOCH) >> 16,
            "Sequence": i32_at(batch, at::BASE_SEQUENCE),
            "Count": i32_at(batch, at::COUNT),
            "Checksum": crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, content(batch)),
        }));
    }
    json!({"Batches": batches, "PartialBytes": rest.len()})
}

/// The records of a batch. Of a marker, without the epoch of its coordinator and the header count that follows.
fn content(batch: &[u8]) -> &[u8] {
    let is_marker = batch[at::ATTRIBUTES + 1] & 0x20 != 0;
    &batch[at::RECORDS..batch.len() - if is_marker { 5 } else { 0 }]
}
