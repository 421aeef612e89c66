//! Reads the record batches that brokers serve and store.

use crc_fast::CrcAlgorithm;
use ringfence_engine::formats::batch::{self, Record, field};

/// The CRC-32C that a batch should have, computed without the engine.
pub(super) fn crc(batch: &[u8]) -> u32 {
    crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, &batch[field::ATTRIBUTES..]) as u32
}

/// The records of uncompressed batches. Panics unless all batches are whole and valid.
pub(super) fn records(bytes: &[u8]) -> Vec<Record<'_>> {
    let mut batches = batch::batches(bytes);
    let mut records = Vec::new();
    for parsed in &mut batches {
        let (header, batch) = parsed.expect("a whole batch");
        assert_eq!(header.crc, crc(batch), "CRC of a served batch");
        let decoded = batch::records(batch).expect("an uncompressed batch");
        records.extend(decoded.map(|record| record.expect("a valid record")));
    }
    assert!(batches.rest().is_empty(), "nothing after the last batch");
    records
}
