//! Batches that a mirror takes from another cluster's log. They keep their offsets, records and compression.
//!
//! They belong to no producer and no transaction. The sequence field, which they do not need, holds their [`Origin`].

use std::ops::Range;

use super::compression::seal;
use super::{BatchError, BatchHeader, CODEC_MAX, attribute, check_crc, empty, field, put};
use crate::types::{LeaderEpoch, Offset};

/// The attributes that a batch keeps. It loses those of a transaction, and Kafka's delete horizon.
const KEPT: u16 = attribute::CODEC | attribute::LOG_APPEND_TIME | attribute::CONTROL;
const BELOW_START: i32 = -2;

/// Where an imported batch comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// A leader of the source wrote it, in this epoch if that is known.
    Epoch(Option<LeaderEpoch>),
    /// It stands for offsets below the source's log start, and is about to be deleted.
    BelowStart,
}

impl Origin {
    #[must_use]
    pub fn of(imported: &BatchHeader) -> Origin {
        match imported.base_sequence {
            BELOW_START => Origin::BelowStart,
            epoch => Origin::Epoch(u32::try_from(epoch).ok().map(LeaderEpoch)),
        }
    }

    fn write(self, batch: &mut [u8], attributes: u16) {
        let sequence = match self {
            Origin::Epoch(epoch) => epoch.map_or(-1, |it| it.0.cast_signed()),
            Origin::BelowStart => BELOW_START,
        };
        put(batch, field::PRODUCER_ID, (-1i64).to_be_bytes());
        put(batch, field::PRODUCER_EPOCH, (-1i16).to_be_bytes());
        put(batch, field::BASE_SEQUENCE, sequence.to_be_bytes());
        seal(batch, attributes & KEPT);
    }
}

/// Appends a batch of the source to `out`, as it is imported.
///
/// # Errors
/// When it is damaged, which its new checksum would hide.
pub fn push_batch(header: &BatchHeader, batch: &[u8], out: &mut Vec<u8>) -> Result<(), BatchError> {
    check_crc(batch, header.crc)?;
    let start = out.len();
    out.extend_from_slice(batch);
    Origin::Epoch(header.leader_epoch).write(&mut out[start..], header.attributes);
    Ok(())
}

/// Appends batches without records that cover these offsets.
pub fn push_fillers(offsets: Range<Offset>, origin: Origin, out: &mut Vec<u8>) {
    let mut base = offsets.start;
    while base < offsets.end {
        let next = offsets.end.min(base.plus(empty::MAX_SPAN));
        let mut filler = empty::filler(base, next, LeaderEpoch::default());
        origin.write(&mut filler, 0);
        out.extend(filler);
        base = next;
    }
}

/// The same, but the last offset gets a marker. Some clients take a response with fillers alone for one that was cut short.
pub fn push_closed_fillers(
    offsets: Range<Offset>,
    epoch: Option<LeaderEpoch>,
    timestamp: i64,
    out: &mut Vec<u8>,
) {
    let (last, origin) = (Offset(offsets.end.0 - 1), Origin::Epoch(epoch));
    push_fillers(offsets.start..last, origin, out);
    let mut marker = super::marker::Marker::default().encode(timestamp);
    put(&mut marker, field::BASE_OFFSET, last.0.to_be_bytes());
    origin.write(&mut marker, attribute::CONTROL);
    out.extend(marker);
}

/// Checks that `bytes` are exactly one batch as the functions above make them. The source has validated its records.
pub(crate) fn validate(bytes: &[u8]) -> Result<BatchHeader, BatchError> {
    let header = BatchHeader::parse(bytes)?;
    if header.size < bytes.len() {
        return Err(BatchError::TrailingBytes(bytes.len() - header.size));
    }
    check_crc(bytes, header.crc)?;
    let (id, epoch, sequence) = (header.producer_id, header.producer_epoch, header.base_sequence);
    let (count, last_offset_delta) = (header.count, header.last_offset_delta.cast_signed());
    match header {
        _ if header.attributes & !KEPT != 0 => Err(BatchError::Attributes(header.attributes)),
        _ if header.codec() > CODEC_MAX => Err(BatchError::Codec(header.codec())),
        _ if id != -1 => Err(BatchError::Producer { id, epoch, sequence }),
        _ if header.is_given_up() => Err(BatchError::Count(0)),
        _ if count > header.last_offset_delta + 1
            || u64::from(header.last_offset_delta) >= empty::MAX_SPAN =>
        {
            Err(BatchError::OffsetDelta {
                count,
                last_offset_delta,
            })
        }
        _ => Ok(header),
    }
}

#[cfg(test)]
mod tests {
    use super::super::marker::Marker;
    use super::super::{BatchBuilder, NewRecord, batches, stamp};
    use super::*;

    #[test]
    fn a_part_of_a_filler_keeps_its_origin() {
        for origin in [Origin::Epoch(Some(LeaderEpoch(50))), Origin::BelowStart] {
            let mut filler = Vec::new();
            push_fillers(Offset(3)..Offset(9), origin, &mut filler);
            let part = empty::clip(&validate(&filler).unwrap(), Offset(8), Offset(9)).unwrap();
            assert_eq!(Origin::of(&validate(&part).unwrap()), origin);
        }
    }

    #[test]
    fn a_batch_loses_its_producer_and_keeps_its_epoch_and_records() {
        let mut builder = BatchBuilder::new();
        builder.producer(7, 1, 40).transactional();
        builder.push(NewRecord::default()).unwrap();
        for mut source in [builder.finish().unwrap(), Marker::default().encode(5)] {
            let (mut header, mut out) = (BatchHeader::parse(&source).unwrap(), Vec::new());
            stamp(&mut source, &mut header, Offset(9), LeaderEpoch(50), None);
            assert!(validate(&source).is_err());
            push_batch(&header, &source, &mut out).unwrap();
            let imported = validate(&out).unwrap();
            assert_eq!(Origin::of(&imported), Origin::Epoch(Some(LeaderEpoch(50))));
            assert_eq!(
                (imported.base_offset, imported.is_marker()),
                (Offset(9), header.is_marker())
            );
            assert_eq!(out[field::RECORD_COUNT..], source[field::RECORD_COUNT..]);
            *source.last_mut().unwrap() ^= 1;
            assert!(push_batch(&header, &source, &mut out).is_err());
        }
    }

    #[test]
    fn fillers_cover_more_offsets_than_a_batch_can() {
        let (mut out, mut next) = (Vec::new(), Offset(3));
        push_fillers(next..Offset(5 << 30), Origin::BelowStart, &mut out);
        for (_, batch) in batches(&out).flatten() {
            let header = validate(batch).unwrap();
            assert_eq!(
                (header.base_offset, Origin::of(&header)),
                (next, Origin::BelowStart)
            );
            next = header.next_offset();
        }
        assert_eq!(next, Offset(5 << 30));
    }
}
