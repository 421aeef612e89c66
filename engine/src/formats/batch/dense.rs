//! Rewrites a batch that compaction has left sparse, for readers that take a record's position for its offset delta.
//!
//! Each run of consecutive records becomes an uncompressed batch, and each gap an empty one. The work can pause.

use std::ops::ControlFlow;
use std::task::{Poll, ready};

use super::builder::put_varint;
use super::compression::seal;
use super::filter::Walker;
use super::records::{varint, varlong};
use super::scheduler::WorkBytes;
use super::{
    BatchError, BatchHeader, HEADER_BYTES, Record, RecordFault, TimestampType, attribute, check_crc, field,
    put,
};
use crate::io::buf::BufSlice;
use crate::types::Offset;

impl BatchHeader {
    /// Whether it has records, but not one for every offset.
    #[must_use]
    pub fn is_sparse(&self) -> bool {
        self.count > 0 && self.removed_records() > 0
    }
}

/// Converts one sparse batch into dense ones.
#[derive(Debug)]
pub struct Densifier {
    walker: Walker,
    output: Output,
    max_bytes: usize,
}

impl Densifier {
    /// Covers the offsets of `batch` from `from` on, or fewer: it stops after the record that reaches `max_bytes`.
    ///
    /// # Errors
    /// When `batch` is not exactly one intact batch.
    pub fn new(batch: BufSlice, from: Offset, max_bytes: usize) -> Result<Densifier, BatchError> {
        let header = BatchHeader::parse(&batch)?;
        // The output gets new checksums, which must not hide damage in the input.
        check_crc(&batch, header.crc)?;
        let output = Output {
            header,
            template: batch.slice(0..HEADER_BYTES),
            next: from.clamp(header.base_offset, header.last_offset()),
            run: None,
            bytes: Vec::new(),
        };
        Ok(Densifier {
            walker: Walker::new(header, batch)?,
            output,
            max_bytes: max_bytes.max(1),
        })
    }

    /// Returns the output as contiguous batches. Pending once `budget`, in bytes, is spent.
    pub fn advance(&mut self, budget: &mut usize) -> Poll<Result<Vec<u8>, BatchError>> {
        let (output, mut left) = (&mut self.output, WorkBytes(*budget));
        let walked = self.walker.advance(&mut left, |record, bytes| {
            if output.push(record, bytes).is_ok() && output.bytes.len() < self.max_bytes {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        *budget = left.0;
        if ready!(walked)?.is_continue() {
            output.skip_to(output.header.next_offset());
        }
        output.end_run();
        Poll::Ready(Ok(std::mem::take(&mut output.bytes)))
    }
}

/// The offsets of `batch` from `from` on as uncompressed batches, each of which ends with the record that reaches `piece_bytes`.
///
/// # Errors
/// When `batch` is not exactly one intact batch, or expands beyond `max_bytes`.
pub fn split(
    batch: &[u8],
    from: Offset,
    piece_bytes: usize,
    max_bytes: usize,
) -> Result<Vec<u8>, BatchError> {
    let (mut rest, mut pieces) = (
        Densifier::new(BufSlice::copy_of(batch), from, piece_bytes)?,
        Vec::new(),
    );
    rest.walker.max_expanded = max_bytes;
    while rest.output.next < rest.output.header.next_offset() {
        if let Poll::Ready(piece) = rest.advance(&mut { usize::MAX }) {
            pieces.append(&mut piece?);
        }
    }
    Ok(pieces)
}

#[derive(Debug)]
struct Output {
    /// The sparse batch's header, parsed and as bytes.
    header: BatchHeader,
    template: BufSlice,
    /// The offset at which the output continues.
    next: Offset,
    run: Option<Run>,
    bytes: Vec<u8>,
}

/// The batch at the end of the output, while it grows.
#[derive(Debug)]
struct Run {
    pos: usize,
    base: Offset,
    max_timestamp: i64,
}

impl Output {
    /// Copies a record with a new offset delta.
    fn push(&mut self, record: &Record<'_>, mut bytes: &[u8]) -> Result<(), RecordFault> {
        if record.offset < self.next {
            return Ok(());
        }
        varint(&mut bytes)?;
        let mut rest = bytes.get(1..).ok_or(RecordFault::Field)?;
        varlong(&mut rest)?;
        let attributes_and_time = &bytes[..bytes.len() - rest.len()];
        varint(&mut rest)?;

        self.skip_to(record.offset);
        let mut run = self.run.take().unwrap_or_else(|| self.begin_run());
        run.max_timestamp = run.max_timestamp.max(record.timestamp);
        let mut head = attributes_and_time.to_vec();
        put_varint(&mut head, (record.offset.0 - run.base.0) as i64);
        put_varint(&mut self.bytes, (head.len() + rest.len()) as i64);
        self.bytes.extend_from_slice(&head);
        self.bytes.extend_from_slice(rest);
        (self.run, self.next) = (Some(run), record.offset.plus(1));
        Ok(())
    }

    /// Covers the offsets up to `offset` with an empty batch.
    fn skip_to(&mut self, offset: Offset) {
        if offset > self.next {
            self.end_run();
            let gap = self.begin_run();
            self.next = offset;
            self.write_header(&gap, 0);
        }
    }

    fn begin_run(&mut self) -> Run {
        let pos = self.bytes.len();
        self.bytes.extend_from_slice(&self.template);
        Run {
            pos,
            base: self.next,
            max_timestamp: -1,
        }
    }

    fn end_run(&mut self) {
        if let Some(run) = self.run.take() {
            self.write_header(&run, (self.next.0 - run.base.0) as u32);
        }
    }

    fn write_header(&mut self, run: &Run, count: u32) {
        let (header, batch) = (&self.header, &mut self.bytes[run.pos..]);
        let last = (self.next.0 - run.base.0 - 1) as u32;
        put(batch, field::BASE_OFFSET, run.base.0.to_be_bytes());
        put(batch, field::LAST_OFFSET_DELTA, last.to_be_bytes());
        put(batch, field::RECORD_COUNT, count.to_be_bytes());
        let max_timestamp = match header.timestamp_type() {
            _ if count == 0 => 0,
            TimestampType::CreateTime => run.max_timestamp,
            TimestampType::LogAppendTime => header.max_timestamp,
        };
        put(batch, field::MAX_TIMESTAMP, max_timestamp.to_be_bytes());
        if header.has_producer() {
            let skipped = BatchHeader {
                last_offset_delta: (run.base.0 - header.base_offset.0) as u32,
                ..*header
            };
            put(batch, field::BASE_SEQUENCE, skipped.last_sequence().to_be_bytes());
        }
        seal(batch, header.attributes & !attribute::CODEC);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::{BatchBuilder, NewRecord, batches, compress, records, verify_crc};
    use super::*;

    const BASE: u64 = 1_000;
    const OFFSETS: u64 = 300;
    const KEPT: [u64; 8] = [2, 3, 4, 70, 130, 131, 200, 290];

    fn value(delta: u64) -> Vec<u8> {
        vec![delta as u8; 200 * delta as usize]
    }

    fn sparse(codec: u16) -> Vec<u8> {
        let (mut builder, mut kept) = (BatchBuilder::new(), Vec::new());
        builder.producer(7, 0, i32::MAX - 100);
        for delta in 0..OFFSETS {
            let start = builder.size();
            let record = NewRecord {
                timestamp: 5_000 + delta as i64,
                key: Some(b"key"),
                value: Some(&value(delta)),
                headers: &[(b"h", None)],
            };
            builder.push(record).unwrap();
            kept.extend(KEPT.contains(&delta).then(|| start..builder.size()));
        }
        let whole = builder.finish().unwrap();
        let mut batch = whole[..HEADER_BYTES].to_vec();
        batch.extend(kept.into_iter().flat_map(|range| &whole[range]));
        put(&mut batch, field::BASE_OFFSET, BASE.to_be_bytes());
        put(&mut batch, field::RECORD_COUNT, (KEPT.len() as u32).to_be_bytes());
        seal(&mut batch, 0);
        compress(&batch, codec).unwrap()
    }

    /// The output, the offset after it, and the number of pauses.
    fn densify(batch: &[u8], from: u64, max_bytes: usize) -> Result<(Vec<u8>, u64, usize), BatchError> {
        let mut densifier = Densifier::new(BufSlice::copy_of(batch), Offset(from), max_bytes)?;
        let mut pauses = 0;
        loop {
            match densifier.advance(&mut 1_000) {
                Poll::Ready(result) => {
                    let out = result?;
                    let next = batches(&out).last().unwrap()?.0.next_offset();
                    return Ok((out, next.0, pauses));
                }
                Poll::Pending => pauses += 1,
            }
        }
    }

    /// Checks that the batches are dense and cover `from..to`; returns their records' deltas in the original.
    fn check(out: &[u8], from: u64, to: u64) -> Vec<u64> {
        let (mut next, mut found) = (from, Vec::new());
        for (header, batch) in batches(out).map(Result::unwrap) {
            assert!(verify_crc(batch) && !header.is_sparse());
            assert_eq!(header.base_offset.0, next);
            let sequence = (i32::MAX as u64 - 100 + next - BASE) % (1 << 31);
            assert_eq!(header.base_sequence as u64, sequence);
            for (offset, record) in (next..).zip(records(batch).unwrap().map(Result::unwrap)) {
                let delta = offset - BASE;
                assert_eq!(
                    (record.offset.0, record.timestamp),
                    (offset, 5_000 + delta as i64)
                );
                assert_eq!(record.value, Some(&*value(delta)));
                assert_eq!(record.headers.count(), 1);
                found.push(delta);
            }
            next = header.next_offset().0;
        }
        assert_eq!(next, to);
        found
    }

    #[test]
    fn every_codec_gives_dense_batches_from_any_offset() {
        for codec in 0..=4 {
            let batch = sparse(codec);
            for skipped in [0, 2, 3, 5, 131, 291, 299] {
                let (out, next, pauses) = densify(&batch, BASE + skipped, usize::MAX).unwrap();
                let expected: Vec<u64> = KEPT.into_iter().filter(|delta| *delta >= skipped).collect();
                assert_eq!(check(&out, BASE + skipped, BASE + OFFSETS), expected);
                assert_eq!(next, BASE + OFFSETS);
                assert!(pauses >= 5, "{pauses}");
            }
        }
    }

    #[test]
    fn a_limit_ends_the_output_after_a_record() {
        let (batch, mut from) = (sparse(4), BASE);
        for delta in KEPT {
            let (out, next, _) = densify(&batch, from, 0).unwrap();
            assert_eq!(check(&out, from, next), [delta]);
            from = next;
        }
        let (out, next, _) = densify(&batch, from, 0).unwrap();
        assert_eq!((check(&out, from, next), next), (vec![], BASE + OFFSETS));
    }

    #[test]
    fn damage_gets_no_new_checksum() {
        let mut batch = sparse(0);
        batch[500] ^= 1;
        assert_matches!(densify(&batch, 0, 1), Err(BatchError::Crc { .. }));
        batch.truncate(500);
        seal(&mut batch, 0);
        assert_matches!(densify(&batch, 0, 1 << 20), Err(BatchError::Record { .. }));
    }
}
