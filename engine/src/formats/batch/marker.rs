//! Transaction markers: control batches of one record, in Kafka's format.

use super::compression::seal;
use super::{BatchBuilder, BatchHeader, NewRecord, attribute, records};

const VERSION: [u8; 2] = [0, 0];
const ABORT: [u8; 4] = [0, 0, 0, 0];
const COMMIT: [u8; 4] = [0, 0, 0, 1];

/// Ends a producer's transaction in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Marker {
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// Otherwise the transaction is aborted.
    pub is_commit: bool,
    /// The leader epoch of the coordinator's partition.
    pub coordinator_epoch: i32,
}

impl Marker {
    /// The marker in a batch; `None` for any other batch.
    #[must_use]
    pub fn parse(batch: &[u8]) -> Option<Marker> {
        let header = BatchHeader::parse(batch).ok().filter(BatchHeader::is_marker)?;
        let record = records(&batch[..header.size]).ok()?.next()?.ok()?;
        let is_commit = match *record.key?.first_chunk()? {
            ABORT => false,
            COMMIT => true,
            _ => return None,
        };
        let epoch = record.value?.strip_prefix(&VERSION)?.first_chunk()?;
        Some(Marker {
            producer_id: header.producer_id,
            producer_epoch: header.producer_epoch,
            is_commit,
            coordinator_epoch: i32::from_be_bytes(*epoch),
        })
    }

    /// The control batch.
    #[must_use]
    pub fn encode(&self, timestamp: i64) -> Vec<u8> {
        let value = [&VERSION[..], &self.coordinator_epoch.to_be_bytes()].concat();
        let record = NewRecord {
            timestamp,
            key: Some(if self.is_commit { &COMMIT } else { &ABORT }),
            value: Some(&value),
            headers: &[],
        };
        let mut builder = BatchBuilder::new();
        builder.producer(self.producer_id, self.producer_epoch, -1);
        let batch = builder.push(record).ok().and(builder.finish());
        let mut batch = batch.expect("one small record fits a batch");
        seal(&mut batch, attribute::TRANSACTIONAL | attribute::CONTROL);
        batch
    }
}

/// A committed batch as an ordinary one, which needs no marker.
pub(crate) fn without_transaction(header: &BatchHeader, mut batch: Vec<u8>) -> Vec<u8> {
    seal(&mut batch, header.attributes & !attribute::TRANSACTIONAL);
    batch
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::batch::{validate, verify_crc};

    #[test]
    fn a_marker_has_kafkas_size_and_no_client_may_send_one() {
        for is_commit in [false, true] {
            let marker = Marker {
                producer_id: 7,
                producer_epoch: 3,
                is_commit,
                coordinator_epoch: 9,
            };
            let batch = marker.encode(1);
            assert_eq!((batch.len(), Marker::parse(&batch)), (78, Some(marker)));
            assert!(verify_crc(&batch) && validate(&batch).is_err());
        }
    }
}
