//! Segments: walks the batches from position 0 up to the first invalid one.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use ringfence_engine::formats::batch::marker::Marker;
use ringfence_engine::formats::batch::{self, BatchHeader, HEADER_BYTES};
use ringfence_engine::formats::index::{self, IndexBuilder, Seal, SegmentKey, WalkStop};
use ringfence_engine::limits::{BLOCK, MAX_BATCH_BYTES};
use ringfence_engine::names::SegmentName;
use ringfence_engine::types::{Offset, PartitionId, Pos};
use rustix::fs::{SeekFrom, seek};
use serde_json::json;

use super::{DumpError, Report, bytes_value, missing, partition_of};

/// Limit on a decompressed batch; no producer builds a larger one.
const MAX_DECOMPRESSED_BYTES: usize = 1 << 30;

pub(super) fn dump(report: &mut Report, path: &Path, base: Offset) -> Result<(), DumpError> {
    let file = File::open(path)?;
    let len = file.metadata()?.len();
    let partition = partition_of(path);
    // Without a partition the batches can still be walked; only the index cannot be compared.
    let key = SegmentKey {
        partition: partition.unwrap_or_default(),
        base,
    };
    let mut walk = Walk {
        file: &file,
        len,
        builder: IndexBuilder::new(key),
    };
    let index = partition.and_then(|partition| read_index(path, partition, base));
    let sealed = index.as_ref().and_then(|read| read.seal);
    let indexed = index.as_ref().map_or(base, |read| read.index.next_offset());
    let start = walk.skip_freed_front(report, path)?;
    let fault = walk.run_past_discarded(report, indexed)?;
    let (end, next) = (walk.builder.end(), walk.builder.next_offset());
    report.item(
        "end",
        vec![
            ("pos", json!(end.0)),
            ("next_offset", json!(next.0)),
            ("file_bytes", json!(len)),
        ],
    )?;
    let problems = report.problems;
    if let Some(fault) = fault {
        classify_tail(report, &walk, sealed, &fault)?;
    }
    if report.problems == problems {
        report.ends.insert(path, Some(next.0));
    }
    if sealed.is_none() {
        compare_name(report, path, next)?;
    }
    if let (Some(read), true) = (&index, report.verify) {
        compare_index(report, &file, key, read, start..len)?;
        if let Some(seal) = read.seal {
            missing::check_next_segment(report, path, seal)?;
        }
    }
    Ok(())
}

pub(super) fn dump_diverged(report: &mut Report, path: &Path) -> Result<(), DumpError> {
    let file = File::open(path)?;
    let name = path
        .file_name()
        .and_then(|name| SegmentName::parse(name.to_str()?, "diverged"));
    let key = SegmentKey {
        partition: PartitionId::default(),
        base: name.map_or(Offset(0), SegmentName::base),
    };
    let mut walk = Walk {
        file: &file,
        len: file.metadata()?.len(),
        builder: IndexBuilder::new(key),
    };
    let fault = walk.run(report)?;
    let next = walk.builder.next_offset();
    if name.and_then(SegmentName::next) != Some(next) {
        let cause = fault.as_deref().unwrap_or("the file ends early");
        report.problem(format!("at offset {next}: {cause}; if a crash interrupted this file, a later one or the log has its records"))?;
    }
    Ok(())
}

struct Walk<'a> {
    file: &'a File,
    len: u64,
    builder: IndexBuilder,
}

impl Walk<'_> {
    /// Skips the zeros that deleted records leave at the beginning of a file, if no journal tells where the log starts.
    /// Returns the position of the first batch.
    fn skip_freed_front(&mut self, report: &mut Report, path: &Path) -> Result<u64, DumpError> {
        if self.read(0, BLOCK)?.iter().any(|byte| *byte != 0) || report.discarded.knows_segment(path) {
            return Ok(0);
        }
        let from = self.builder.next_offset();
        let Some((pos, base)) = self.find_batch(|_| true)? else {
            return Ok(0);
        };
        if !self.builder.add_hole(pos, base, -1) {
            return Ok(0);
        }
        // A broker leaves a hole. Zeros that take space are damage, or come from a copy that has filled the hole.
        if seek(self.file, SeekFrom::Data(0)).is_ok_and(|data| data > 0) {
            report.item(
                "discarded",
                vec![("base_offset", json!(from.0)), ("next_offset", json!(base.0))],
            )?;
        } else {
            report.problem(format!(
                "at 0: zeros are in the place of offsets {from}..{base}, unless those were deleted"
            ))?;
        }
        Ok(pos.0)
    }

    /// As [`Self::run`], but continues behind discarded offsets. The segment reaches at least `indexed`.
    fn run_past_discarded(
        &mut self,
        report: &mut Report,
        indexed: Offset,
    ) -> Result<Option<String>, DumpError> {
        while let Some(fault) = self.run(report)? {
            let from = self.builder.next_offset();
            if from >= indexed && self.is_zero_from(self.builder.end().0)? {
                return Ok(Some(fault));
            }
            let Some(to) = report.discarded_here().end_of(from.0) else {
                return Ok(Some(fault));
            };
            report.item(
                "discarded",
                vec![("base_offset", json!(from.0)), ("next_offset", json!(to))],
            )?;
            // A log start may lie within a batch.
            match self.find_batch(|header| (header.base_offset.0..header.next_offset().0).contains(&to))? {
                Some((pos, base)) if self.builder.add_hole(pos, base, -1) => {}
                _ => return Ok((to < indexed.0).then_some(fault)),
            }
        }
        Ok(None)
    }

    /// The position and base offset of the first `wanted` batch after the one at which the walk has stopped.
    fn find_batch(&self, wanted: impl Fn(&BatchHeader) -> bool) -> std::io::Result<Option<(Pos, Offset)>> {
        const CHUNK: usize = 1 << 20;
        let (after, zeros) = (self.builder.next_offset(), vec![0; CHUNK + HEADER_BYTES]);
        let is_wanted = |header: &BatchHeader| {
            header.base_offset > after
                && self.builder.key().fits(Pos(0), header.next_offset())
                && wanted(header)
        };
        for pos in (self.builder.end().0..self.len).step_by(CHUNK) {
            let bytes = self.read(pos, CHUNK + HEADER_BYTES)?;
            if bytes == zeros {
                continue;
            }
            let mut heads = (pos..).zip(bytes.windows(HEADER_BYTES));
            if let Some((at, header)) =
                heads.find_map(|(at, head)| Some((at, batch::peek(head).filter(is_wanted)?)))
            {
                return Ok(Some((Pos(at), header.base_offset)));
            }
        }
        Ok(None)
    }

    /// Walks to the end of the file. Returns the reason if it stops earlier.
    fn run(&mut self, report: &mut Report) -> Result<Option<String>, DumpError> {
        while self.builder.end().0 < self.len {
            let pos = self.builder.end().0;
            let head = self.read(pos, HEADER_BYTES)?;
            let size = match batch::peek(&head) {
                Some(header) => header.size,
                None => HEADER_BYTES,
            };
            let bytes = self.read(pos, size)?;
            match index::walk(&mut self.builder, &bytes, None) {
                WalkStop::End => show(report, pos, &bytes)?,
                WalkStop::Incomplete { needed } => {
                    return Ok(Some(format!("a batch of {needed} bytes goes beyond the file")));
                }
                WalkStop::Fault(fault) => return Ok(Some(fault.to_string())),
            }
        }
        Ok(None)
    }

    /// Up to `len` bytes at `pos`; fewer only at the end of the file. A batch bounds `len`.
    fn read(&self, pos: u64, len: usize) -> std::io::Result<Vec<u8>> {
        let left = self.len.saturating_sub(pos);
        let len = len.min(MAX_BATCH_BYTES) as u64;
        let mut bytes = vec![0; len.min(left) as usize];
        self.file.read_exact_at(&mut bytes, pos)?;
        Ok(bytes)
    }

    /// Whether everything from `pos` on is zero: allocated, never written.
    fn is_zero_from(&self, pos: u64) -> std::io::Result<bool> {
        let mut pos = pos;
        while pos < self.len {
            let bytes = self.read(pos, 1 << 20)?;
            if bytes.iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
            pos += bytes.len() as u64;
        }
        Ok(true)
    }
}

fn show(report: &mut Report, pos: u64, bytes: &[u8]) -> Result<(), DumpError> {
    let Ok(header) = BatchHeader::parse(bytes) else {
        return Ok(());
    };
    let mut fields = vec![
        ("pos", json!(pos)),
        ("base_offset", json!(header.base_offset.0)),
        ("last_offset", json!(header.last_offset().0)),
        ("count", json!(header.count)),
        ("bytes", json!(header.size)),
        ("leader_epoch", json!(header.leader_epoch.map(|epoch| epoch.0))),
        ("codec", json!(header.codec())),
        ("max_timestamp", json!(header.max_timestamp)),
        ("producer_id", json!(header.producer_id)),
        ("producer_epoch", json!(header.producer_epoch)),
        ("base_sequence", json!(header.base_sequence)),
        ("crc", json!(format!("{:08x}", header.crc))),
    ];
    fields.extend(
        header
            .is_transactional()
            .then_some(("transactional", json!(true))),
    );
    if let Some(marker) = Marker::parse(bytes) {
        fields.push(("marker", json!(if marker.is_commit { "commit" } else { "abort" })));
        fields.push(("coordinator_epoch", json!(marker.coordinator_epoch)));
    }
    report.item("batch", fields)?;
    if !report.records {
        return Ok(());
    }
    let plain = match batch::plain(bytes, MAX_DECOMPRESSED_BYTES) {
        Ok(plain) => plain,
        Err(error) => return Ok(report.problem(error)?),
    };
    let records = match batch::records(&plain) {
        Ok(records) => records,
        Err(error) => return Ok(report.problem(error)?),
    };
    for record in records {
        match record {
            Ok(record) => report.item(
                "record",
                vec![
                    ("offset", json!(record.offset.0)),
                    ("timestamp", json!(record.timestamp)),
                    ("key", bytes_value(record.key)),
                    ("value", bytes_value(record.value)),
                ],
            )?,
            Err(error) => report.problem(error)?,
        }
    }
    Ok(())
}

/// Decides whether invalid bytes are damage or the unwritten end of an active segment.
fn classify_tail(
    report: &mut Report,
    walk: &Walk<'_>,
    sealed: Option<Seal>,
    fault: &str,
) -> Result<(), DumpError> {
    let end = walk.builder.end();
    match sealed {
        Some(seal) if seal.end > end => {
            let cause = format!(
                "at {end}, where the sealed segment goes on to {}: {fault}",
                seal.end
            );
            return Ok(report.problem(cause)?);
        }
        Some(_) => return Ok(report.item("unused", vec![("from", json!(end.0))])?),
        None => {}
    }
    // An active segment is written in whole blocks, so its last batch may stop at a block boundary, followed by zeros.
    let block = BLOCK as u64;
    let head = walk.read(end.0, HEADER_BYTES)?;
    let size = batch::peek(&head).map_or(1, |header| header.size as u64);
    let last_block = end.plus(size.saturating_sub(1)).floor(block);
    let unwritten = last_block.max(end.ceil(block));
    let open = match batch::peek(&head) {
        Some(_) => walk.is_zero_from(last_block.0.max(end.0))?,
        None => walk.is_zero_from(unwritten.0)?,
    };
    if open {
        report.item("open end", vec![("from", json!(end.0))])?;
    } else {
        report.problem(format!("at {end}, followed by more bytes: {fault}"))?;
    }
    Ok(())
}

/// Checks a cleaned segment against the end offset in its name. Such a segment is either complete or absent.
fn compare_name(report: &mut Report, path: &Path, reached: Offset) -> Result<(), DumpError> {
    let name = path
        .file_name()
        .and_then(|name| SegmentName::parse(name.to_str()?, "log"));
    match name.and_then(SegmentName::next) {
        Some(next) if reached < next && !report.discarded_here().covers(reached.0..next.0) => {
            Ok(report.problem(format!("the cleaned segment lacks its offsets {reached}..{next}"))?)
        }
        _ => Ok(()),
    }
}

fn read_index(path: &Path, partition: PartitionId, base: Offset) -> Option<index::IndexRead> {
    let file = fs::read(path.with_extension("index")).ok()?;
    Some(index::decode(SegmentKey { partition, base }, &file))
}

/// Checks the bytes of every indexed interval against the index's checksum, which covers what a batch's CRC does not.
fn compare_index(
    report: &mut Report,
    file: &File,
    key: SegmentKey,
    read: &index::IndexRead,
    Range { start, end: len }: Range<u64>,
) -> Result<(), DumpError> {
    for interval in read.index.iter().filter(|interval| interval.pos.0 >= start) {
        let offsets = interval.first.0..interval.next.0;
        if interval.end.0 > len {
            if report.discarded_here().overlaps(offsets) {
                continue;
            }
            report.problem(format!(
                "the index goes on to {}, the file ends at {len}",
                interval.end
            ))?;
            break;
        }
        let mut bytes = vec![0; usize::try_from(interval.len()).unwrap_or(usize::MAX)];
        file.read_exact_at(&mut bytes, interval.pos.0)?;
        // The other batches of a partly discarded interval were checked by the walk.
        if !key.verify(&interval, &bytes) && !report.discarded_here().overlaps(offsets) {
            report.problem(format!(
                "bytes {}..{} (offsets {}..{}) do not match the index",
                interval.pos, interval.end, interval.first, interval.next
            ))?;
        }
    }
    Ok(())
}
