//! Batches without records, which keep offsets dense where records are gone. Their timestamp tells why: -1 for offsets that were
//! given up, 0 for those that compaction removed.
use super::compression::seal;
use super::{BatchHeader, HEADER_BYTES, MAGIC, field, put};
use crate::types::{LeaderEpoch, Offset};

/// The maximum number of offsets that one batch can span.
pub(crate) const MAX_SPAN: u64 = i32::MAX as u64;
const NO_PRODUCER: (i64, i16, i32) = (-1, -1, -1);

/// Stands for the offsets `base..next`, which were given up.
pub(crate) fn given_up(base: Offset, next: Offset, epoch: LeaderEpoch) -> Vec<u8> {
    encode(base, next, epoch, -1, NO_PRODUCER)
}

/// Stands for the offsets `base..next`, whose records compaction removed.
pub(crate) fn filler(base: Offset, next: Offset, epoch: LeaderEpoch) -> Vec<u8> {
    encode(base, next, epoch, 0, NO_PRODUCER)
}

/// A batch without its records. It keeps the producer's id, epoch and sequence.
pub(crate) fn emptied(header: &BatchHeader) -> Vec<u8> {
    let producer = (header.producer_id, header.producer_epoch, header.base_sequence);
    let epoch = header.leader_epoch.unwrap_or_default();
    encode(header.base_offset, header.next_offset(), epoch, 0, producer)
}

/// The part of an empty batch that lies within `from..to`. `None` if it has records, which cannot be split, or no such part.
#[must_use]
pub fn clip(header: &BatchHeader, from: Offset, to: Offset) -> Option<Vec<u8>> {
    let (base, next) = (header.base_offset.max(from), header.next_offset().min(to));
    let epoch = header.leader_epoch.filter(|_| header.count == 0 && base < next)?;
    // Without a producer, the sequence is the origin of an imported batch, which holds for each part.
    let producer = match header.producer_id {
        -1 => (-1, -1, header.base_sequence),
        _ => NO_PRODUCER,
    };
    Some(encode(base, next, epoch, header.max_timestamp.min(0), producer))
}

fn encode(
    base: Offset,
    next: Offset,
    epoch: LeaderEpoch,
    timestamp: i64,
    (id, producer_epoch, sequence): (i64, i16, i32),
) -> Vec<u8> {
    let last = i32::try_from(next.0.saturating_sub(base.0 + 1)).unwrap_or(i32::MAX);
    let mut bytes = vec![0; HEADER_BYTES];
    put(&mut bytes, field::BASE_OFFSET, base.0.to_be_bytes());
    put(&mut bytes, field::LEADER_EPOCH, epoch.0.to_be_bytes());
    put(&mut bytes, field::MAGIC, [MAGIC]);
    put(&mut bytes, field::LAST_OFFSET_DELTA, last.to_be_bytes());
    put(&mut bytes, field::BASE_TIMESTAMP, timestamp.to_be_bytes());
    put(&mut bytes, field::MAX_TIMESTAMP, timestamp.to_be_bytes());
    put(&mut bytes, field::PRODUCER_ID, id.to_be_bytes());
    put(&mut bytes, field::PRODUCER_EPOCH, producer_epoch.to_be_bytes());
    put(&mut bytes, field::BASE_SEQUENCE, sequence.to_be_bytes());
    seal(&mut bytes, 0);
    bytes
}
