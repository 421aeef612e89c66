//! The *piece table*, which lets one record of a large batch be read and verified without the others.
//!
//! Only the library's batches have one. It follows the last record, where a reader that counts records never looks, and inside the
//! batch's length and CRC. A *piece* is a run of whole records. The table holds the batch's running CRC at each piece's end, so it
//! implies the batch's label, and the index can vouch for it. `docs/internals/library.md` has the layout.

use std::ops::Range;

use crc_fast::{CrcAlgorithm, Digest};
use smallvec::SmallVec;

use super::builder::Summary;
use super::{
    BatchError, HEADER_BYTES, LABEL_BYTES, LENGTH_OVERHEAD, MAGIC, NewRecord, Record, batch_crc, field, put,
};
use crate::formats::codec::{Put, Reader};
use crate::formats::index::INTERVAL_BYTES;
use crate::io::buf::{AppendBuf, BufSlice};
use crate::limits::{BLOCK, MAX_BATCH_BYTES};
use crate::types::{LeaderEpoch, Offset};

const TABLE_MAGIC: [u8; 4] = *b"RFpt";
/// Beyond this many, pieces grow, so that a table stays below one block.
const MAX_PIECES: usize = 256;
const ENTRY_BYTES: usize = 12;
/// The fields of the header that the batch's CRC covers.
const FIELD_BYTES: usize = HEADER_BYTES - field::ATTRIBUTES;
/// The fields, the number of pieces and the magic.
const FOOT_BYTES: usize = FIELD_BYTES + 8;

/// Where a piece ends.
#[derive(Debug, Clone, Copy)]
struct End {
    records: u32,
    bytes: u32,
    /// The CRC-32C of the batch up to here.
    crc: u32,
}

fn continued(crc: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!crc));
    digest.update(bytes);
    digest.finalize() as u32
}

/// The largest table that a batch of `size` bytes can have.
pub(crate) fn max_table_bytes(size: usize) -> usize {
    size.div_ceil(BLOCK).min(MAX_PIECES) * ENTRY_BYTES + FOOT_BYTES
}

/// A batch that is ready for the store.
#[derive(Debug, Clone)]
pub(crate) struct Encoded {
    pub(crate) bytes: BufSlice,
    pub(crate) size_without_table: usize,
}

/// Encodes a batch straight into a buffer of the pool. `None` without records.
pub(crate) fn encode<'a>(
    new: impl IntoIterator<Item = NewRecord<'a>>,
) -> Result<Option<Encoded>, BatchError> {
    let (mut summary, mut size) = (Summary::EMPTY, HEADER_BYTES);
    let mut records = SmallVec::<_, 4>::new();
    for record in new {
        size = summary.size_with(size, &record)?;
        summary.add(&record);
        records.push(record);
    }
    let ends = if has_table(&records, size) { piece_ends(&records, size)? } else { Vec::new() };
    let table_bytes = if ends.is_empty() { 0 } else { ends.len() * ENTRY_BYTES + FOOT_BYTES };
    let Some(header) = summary.header(size + table_bytes) else {
        return Ok(None);
    };
    let fill = |batch: &mut [u8]| {
        put(batch, 0, header);
        let (mut encoded, mut body) = (Summary::EMPTY, &mut batch[HEADER_BYTES..]);
        records
            .iter()
            .for_each(|record| encoded.encode(record, &mut body));
        let crc = if ends.is_empty() { batch_crc(batch) } else { put_table(batch, &ends) };
        put(batch, field::CRC, crc.to_be_bytes());
    };
    Ok(Some(Encoded {
        bytes: BufSlice::filled(size + table_bytes, fill),
        size_without_table: size,
    }))
}

/// Encodes copies of `records` as one batch. `None` without records.
pub(crate) fn encode_copies(records: &[Record<'_>]) -> Result<Option<Encoded>, BatchError> {
    let headers: Vec<_> = records
        .iter()
        .map(|it| Vec::from_iter(it.headers.clone()))
        .collect();
    encode(records.iter().zip(&headers).map(|(it, headers)| NewRecord {
        timestamp: it.timestamp,
        key: it.key,
        value: it.value,
        headers,
    }))
}

#[inline]
fn has_table(records: &[NewRecord<'_>], size: usize) -> bool {
    // A smaller batch might not close its interval, and the table could then not be found.
    let is_useful = size as u64 >= INTERVAL_BYTES && records.len() > 1;
    // Without a table of its own, this value would pass for one.
    let last_value = records.last().and_then(|it| it.headers.last()?.1);
    let is_needed = last_value.is_some_and(|it| it.ends_with(&TABLE_MAGIC));
    (is_useful || is_needed) && size + max_table_bytes(size) <= MAX_BATCH_BYTES
}

/// The records and bytes up to the end of each piece.
fn piece_ends(records: &[NewRecord<'_>], size: usize) -> Result<Vec<(u32, usize)>, BatchError> {
    let mut ends = Vec::new();
    let piece_bytes = size.div_ceil(MAX_PIECES).max(BLOCK);
    let (mut summary, mut start, mut end) = (Summary::EMPTY, HEADER_BYTES, HEADER_BYTES);
    for record in records {
        end = summary.size_with(end, record)?;
        summary.add(record);
        if end - start >= piece_bytes || end == size {
            ends.push((summary.count, end));
            start = end;
        }
    }
    Ok(ends)
}

/// Returns the CRC of the whole batch.
fn put_table(batch: &mut [u8], ends: &[(u32, usize)]) -> u32 {
    let mut table = Vec::with_capacity(ends.len() * ENTRY_BYTES + FOOT_BYTES);
    let (mut crc, mut start) = (0, field::ATTRIBUTES);
    for &(records, end) in ends {
        crc = continued(crc, &batch[start..end]);
        [records, end as u32, crc]
            .into_iter()
            .for_each(|it| table.put_u32(it));
        start = end;
    }
    table.extend_from_slice(&batch[field::ATTRIBUTES..HEADER_BYTES]);
    table.put_u32(ends.len() as u32);
    table.extend_from_slice(&TABLE_MAGIC);
    batch[start..].copy_from_slice(&table);
    continued(crc, &table)
}

/// A table as it was read. Nothing in it may be trusted before its [label](Self::label) has matched the index.
#[derive(Debug)]
pub(crate) struct PieceTable {
    header: [u8; HEADER_BYTES],
    base: Offset,
    size: usize,
    /// Begins with the end of the header, as if that were a piece.
    ends: Vec<End>,
}

impl PieceTable {
    /// Decodes the table at the end of `bytes`, for a batch of `epoch` whose offsets end at `next`.
    pub(crate) fn decode(bytes: &[u8], next: Offset, epoch: LeaderEpoch) -> Option<PieceTable> {
        let (rest, foot) = bytes.split_last_chunk::<FOOT_BYTES>()?;
        let mut foot = Reader::new(foot);
        let fields: [u8; FIELD_BYTES] = foot.array()?;
        let pieces = foot.u32()? as usize;
        if foot.array()? != TABLE_MAGIC || !(1..=MAX_PIECES).contains(&pieces) {
            return None;
        }
        let table = &bytes[rest.len().checked_sub(pieces * ENTRY_BYTES)?..];
        let mut last = End {
            records: 0,
            bytes: HEADER_BYTES as u32,
            crc: continued(0, &fields),
        };
        let (mut ends, mut entries) = (vec![last], Reader::new(table));
        for _ in 0..pieces {
            let (records, bytes, crc) = (entries.u32()?, entries.u32()?, entries.u32()?);
            if records <= last.records || bytes <= last.bytes || bytes as usize > MAX_BATCH_BYTES {
                return None;
            }
            last = End { records, bytes, crc };
            ends.push(last);
        }
        let base = Offset(next.0.checked_sub(u64::from(last.records))?);
        let size = last.bytes as usize + table.len();
        let mut header = [0; HEADER_BYTES];
        put(&mut header, field::BASE_OFFSET, base.0.to_be_bytes());
        put(
            &mut header,
            field::BATCH_LENGTH,
            ((size - LENGTH_OVERHEAD) as u32).to_be_bytes(),
        );
        put(&mut header, field::LEADER_EPOCH, epoch.0.to_be_bytes());
        put(&mut header, field::MAGIC, [MAGIC]);
        put(&mut header, field::CRC, continued(last.crc, table).to_be_bytes());
        put(&mut header, field::ATTRIBUTES, fields);
        Some(PieceTable {
            header,
            base,
            size,
            ends,
        })
    }

    /// The label that the batch has if this table is intact.
    pub(crate) fn label(&self) -> &[u8] {
        &self.header[..LABEL_BYTES]
    }

    /// The size of the whole batch.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    fn around(&self, offset: Offset) -> Option<(End, End)> {
        let index = offset.0.checked_sub(self.base.0)?;
        let after = self.ends.partition_point(|end| u64::from(end.records) <= index);
        Some((self.ends[after - 1], *self.ends.get(after)?))
    }

    /// Where in the batch the piece with `offset` lies. `None` if the batch does not have that record.
    pub(crate) fn locate(&self, offset: Offset) -> Option<Range<u64>> {
        self.around(offset)
            .map(|(before, end)| u64::from(before.bytes)..u64::from(end.bytes))
    }

    /// If `bytes` are the intact piece with `offset`, returns a batch with only its records, like a compacted one, and its end.
    pub(crate) fn batch_of(&self, offset: Offset, bytes: &[u8]) -> Option<(BufSlice, Offset)> {
        let (before, end) = self.around(offset)?;
        if bytes.len() != (end.bytes - before.bytes) as usize || continued(before.crc, bytes) != end.crc {
            return None;
        }
        let (mut header, size) = (self.header, HEADER_BYTES + bytes.len());
        put(
            &mut header,
            field::BATCH_LENGTH,
            ((size - LENGTH_OVERHEAD) as u32).to_be_bytes(),
        );
        put(
            &mut header,
            field::LAST_OFFSET_DELTA,
            (end.records - 1).to_be_bytes(),
        );
        put(
            &mut header,
            field::RECORD_COUNT,
            (end.records - before.records).to_be_bytes(),
        );
        let mut buf = AppendBuf::with_capacity(size);
        buf.append(&header);
        buf.append(bytes);
        let crc = batch_crc(&buf);
        buf.patch(field::CRC, &crc.to_be_bytes());
        Some((buf.freeze(), self.base.plus(u64::from(end.records))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::batch::{self, BatchBuilder};

    fn stored(count: usize, value: &[u8]) -> (Vec<u8>, Vec<u8>) {
        let records: Vec<_> = (0..count as i64)
            .map(|n| NewRecord {
                timestamp: 1000 - n,
                value: Some(value),
                ..NewRecord::default()
            })
            .collect();
        let mut builder = BatchBuilder::new();
        records.iter().for_each(|it| builder.push(*it).unwrap());
        let encoded = encode(records).unwrap().unwrap();
        assert_eq!(encoded.size_without_table, builder.size());
        let stamp = |mut bytes: Vec<u8>| {
            let mut header = batch::peek(&bytes).unwrap();
            batch::stamp(&mut bytes, &mut header, Offset(500), LeaderEpoch(3), None);
            bytes
        };
        (stamp(encoded.bytes.to_vec()), stamp(builder.finish().unwrap()))
    }

    #[test]
    fn only_a_large_batch_of_several_records_gets_a_table() {
        for (count, bytes) in [(1, 10), (30, 1000), (1, 100_000)] {
            let (bytes, plain) = stored(count, &vec![7; bytes]);
            assert_eq!(bytes, plain);
        }
    }

    #[test]
    fn each_record_is_found_in_its_piece_and_a_plain_reader_sees_no_table() {
        for (count, bytes) in [(128, 1024), (2, 20_000), (9000, 1), (2000, 1000)] {
            let (bytes, plain) = stored(count, &vec![7; bytes]);
            assert!(batch::verify_crc(&bytes));
            assert!(
                batch::records(&bytes)
                    .unwrap()
                    .eq(batch::records(&plain).unwrap())
            );
            let tail = &bytes[bytes.len() - max_table_bytes(bytes.len())..];
            let table = PieceTable::decode(tail, Offset(500 + count as u64), LeaderEpoch(3)).unwrap();
            assert_eq!((table.label(), table.size()), (batch::label(&bytes), bytes.len()));
            for record in batch::records(&plain).unwrap().map(Result::unwrap).step_by(7) {
                let at = table.locate(record.offset).unwrap();
                let piece = &bytes[at.start as usize..at.end as usize];
                let (found, _) = table.batch_of(record.offset, piece).unwrap();
                assert!(batch::records(&found).unwrap().any(|it| it.unwrap() == record));
            }
            assert_eq!(
                [499, 500 + count as u64].map(|it| table.locate(Offset(it))),
                [None, None]
            );
        }
    }

    #[test]
    fn a_value_cannot_pose_as_the_table() {
        let (forged, _) = stored(40, &[7; 1000]);
        let record = NewRecord {
            headers: &[(b"", Some(&forged[forged.len() - 500..]))],
            ..NewRecord::default()
        };
        let bytes = encode([record]).unwrap().unwrap().bytes;
        let table = PieceTable::decode(&bytes, Offset(540), LeaderEpoch(3)).unwrap();
        assert_eq!((table.base, table.size()), (Offset(539), bytes.len()));
    }

    #[test]
    fn a_flipped_bit_in_the_table_or_a_piece_is_noticed() {
        let (bytes, plain) = stored(40, &[7; 1000]);
        let decode = |bytes: &[u8]| PieceTable::decode(bytes, Offset(540), LeaderEpoch(3));
        for bit in 8 * plain.len()..8 * bytes.len() {
            let mut damaged = bytes[plain.len() - 100..].to_vec();
            damaged[bit / 8 + 100 - plain.len()] ^= 1 << (bit % 8);
            assert!(decode(&damaged).is_none_or(|it| it.label() != batch::label(&bytes)));
        }
        let table = decode(&bytes).unwrap();
        let at = table.locate(Offset(520)).unwrap();
        let mut piece = bytes[at.start as usize..at.end as usize].to_vec();
        piece[500] ^= 1;
        assert!(table.batch_of(Offset(520), &piece).is_none());
    }
}
