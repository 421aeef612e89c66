//! Journal files: the header, then frames up to the first that is not of the file's current incarnation.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use ringfence_engine::journal::{
    FILE_HEADER_BYTES, FRAME_HEADER_BYTES, FileHeader, Frame, FrameHeader, PlacedBatch, RedoRecord,
};
use ringfence_engine::limits::BLOCK;
use ringfence_engine::types::{Lsn, Term};
use serde_json::{Value, json};

use super::{DumpError, Report};

pub(super) fn dump(report: &mut Report, path: &Path) -> Result<(), DumpError> {
    let file = File::open(path)?;
    let len = file.metadata()?.len();
    let mut head = vec![0; FILE_HEADER_BYTES.min(usize::try_from(len).unwrap_or(usize::MAX))];
    file.read_exact_at(&mut head, 0)?;
    if head.iter().all(|byte| *byte == 0) {
        report.item("unused", vec![])?;
        return Ok(());
    }
    let header = match FileHeader::decode(&head) {
        Ok(header) => header,
        Err(error) => return Ok(report.problem(error)?),
    };
    report.item(
        "header",
        vec![
            ("node", json!(header.node)),
            ("generation", json!(header.generation)),
            ("shard", json!(header.shard)),
            ("incarnation", json!(header.incarnation)),
            ("first_lsn", json!(header.first_lsn.0)),
            ("previous_end", json!(header.prev_end.0)),
            ("checkpoint_lsn", json!(header.checkpoint_lsn.0)),
            ("grain", json!(header.grain)),
            ("file_bytes", json!(header.file_bytes)),
            ("files", json!(header.files)),
        ],
    )?;
    if header.file_bytes != len {
        report.problem(format!(
            "the header says {} bytes, the file has {len}",
            header.file_bytes
        ))?;
    }
    let sibling = |number: &u32| path.with_file_name(format!("{number:03}")).exists();
    if let Some(missing) = (0..header.files.min(1000)).find(|number| !sibling(number)) {
        report.problem(format!(
            "journal file {missing:03} is missing; there were {}",
            header.files
        ))?;
    }
    if header.grain < BLOCK as u32 || !header.grain.is_power_of_two() {
        return Ok(report.problem(format!(
            "grain {} is not a power of two of at least {BLOCK}",
            header.grain
        ))?);
    }
    frames(
        report,
        &Frames {
            file: &file,
            len,
            header,
        },
    )
}

/// The records of a file up to its first bad frame. Of consecutive appends to a partition, only the last is kept.
pub(super) fn changes(path: &Path) -> std::io::Result<Vec<(Lsn, RedoRecord)>> {
    let file = File::open(path)?;
    let mut head = vec![0; FILE_HEADER_BYTES];
    file.read_exact_at(&mut head, 0)?;
    let header = FileHeader::decode(&head).map_err(std::io::Error::other)?;
    let frames = Frames {
        file: &file,
        len: file.metadata()?.len(),
        header,
    };
    let (mut at, mut term, mut found) = (
        u64::from(frames.header.grain),
        Term(0),
        Vec::<(Lsn, RedoRecord)>::new(),
    );
    let mut latest = HashMap::new();
    let is_append =
        |record: &RedoRecord| matches!(record, RedoRecord::Append { .. } | RedoRecord::Run { .. });
    while let Some(header) = frames.header_at(at, term)?.filter(|header| header.frame_len > 0)
        && let Ok(records) = frames.frame_at(at, header)?
    {
        for record in records {
            let Some(id) = record.partition() else { continue };
            if is_append(&record)
                && let Some(last) = latest.get(&id).and_then(|at: &usize| found.get_mut(*at))
                && is_append(&last.1)
            {
                *last = (header.lsn, record);
            } else {
                latest.insert(id, found.len());
                found.push((header.lsn, record));
            }
        }
        (at, term) = (at + u64::from(header.frame_len), header.term);
    }
    Ok(found)
}

struct Frames<'a> {
    file: &'a File,
    len: u64,
    header: FileHeader,
}

impl Frames<'_> {
    /// The LSN of a file position.
    fn lsn(&self, at: u64) -> Lsn {
        self.header.first_lsn.plus(at - u64::from(self.header.grain))
    }

    /// The frame header at `at`, if it belongs to the current incarnation.
    fn header_at(&self, at: u64, term: Term) -> std::io::Result<Option<FrameHeader>> {
        if at + FRAME_HEADER_BYTES as u64 > self.len {
            return Ok(None);
        }
        let mut head = [0; FRAME_HEADER_BYTES];
        self.file.read_exact_at(&mut head, at)?;
        let header = FrameHeader::decode(&head, self.len - at).ok();
        Ok(header.filter(|header| {
            header.lsn == self.lsn(at) && header.incarnation == self.header.incarnation && header.term >= term
        }))
    }

    /// The frame at `at`: its header and records, or what is wrong with it.
    fn frame_at(&self, at: u64, header: FrameHeader) -> std::io::Result<Result<Vec<RedoRecord>, String>> {
        let mut bytes = vec![0; header.frame_len as usize];
        self.file.read_exact_at(&mut bytes, at)?;
        let checked = Frame::new(header, &bytes).and_then(|frame| {
            frame.previous_records()?;
            let records = frame.records()?;
            frame.verify_body(&records)?;
            Ok(records)
        });
        Ok(checked.map_err(|error| error.to_string()))
    }
}

fn frames(report: &mut Report, frames: &Frames<'_>) -> Result<(), DumpError> {
    let grain = u64::from(frames.header.grain);
    let (mut at, mut term) = (grain, Term(0));
    while at + grain <= frames.len {
        let found = frames.header_at(at, term)?;
        let checked = match found {
            Some(header) => frames.frame_at(at, header)?.map(|records| (header, records)),
            None => Err("not a frame of this incarnation of the file".to_owned()),
        };
        match checked {
            Ok((header, records)) if header.frame_len > 0 => {
                show(report, &header, &records)?;
                at += u64::from(header.frame_len);
                term = header.term;
            }
            bad => {
                let cause = bad.err().unwrap_or_else(|| "zero-length frame".to_owned());
                match later_durable_lsn(frames, at, term)? {
                    Some((next, durable)) if durable > frames.lsn(at) => {
                        let lsn = frames.lsn(at);
                        report.problem(format!(
                            "frame at lsn {lsn}, which a later frame declares durable: {cause}"
                        ))?;
                        at = next;
                    }
                    _ => {
                        let what = if found.is_some() { "torn tail" } else { "end" };
                        report.item(what, vec![("lsn", json!(frames.lsn(at).0))])?;
                        return Ok(());
                    }
                }
            }
        }
    }
    Ok(())
}

/// The position of the next valid frame after `at`, and the highest durable LSN that any later frame declares.
fn later_durable_lsn(frames: &Frames<'_>, at: u64, term: Term) -> std::io::Result<Option<(u64, Lsn)>> {
    let grain = u64::from(frames.header.grain);
    let mut found: Option<(u64, Lsn)> = None;
    let mut pos = at + grain;
    while pos + grain <= frames.len {
        if let Some(header) = frames.header_at(pos, term)? {
            let durable = header
                .durable_lsn
                .max(found.map_or(Lsn(0), |(_, durable)| durable));
            found = Some((found.map_or(pos, |(next, _)| next), durable));
        }
        pos += grain;
    }
    Ok(found)
}

fn show(report: &mut Report, header: &FrameHeader, records: &[RedoRecord]) -> Result<(), DumpError> {
    report.item(
        "frame",
        vec![
            ("lsn", json!(header.lsn.0)),
            ("bytes", json!(header.frame_len)),
            ("term", json!(header.term.0)),
            ("durable_lsn", json!(header.durable_lsn.0)),
            ("previous_lsn", json!(header.prev_lsn.0)),
            ("records", json!(records.len())),
        ],
    )?;
    for record in records {
        let (what, mut fields) = describe(record);
        if let Some(partition) = record.partition() {
            fields.insert(0, ("partition", json!(partition.to_string())));
        }
        report.item(what, fields)?;
    }
    Ok(())
}

fn place(batch: &PlacedBatch) -> Vec<(&'static str, Value)> {
    vec![
        ("base_offset", json!(batch.base.0)),
        ("next_offset", json!(batch.next.0)),
        ("segment", json!(batch.segment.0)),
        ("pos", json!(batch.pos.0)),
        ("bytes", json!(batch.len)),
    ]
}

fn describe(record: &RedoRecord) -> (&'static str, Vec<(&'static str, Value)>) {
    match record {
        RedoRecord::Append { batch } => ("append", place(batch)),
        RedoRecord::Run { run } => (
            "extent",
            vec![
                ("base_offset", json!(run.offsets().start.0)),
                ("next_offset", json!(run.offsets().end.0)),
                ("segment", json!(run.segment().0)),
                ("pos", json!(run.bytes().start.0)),
                ("bytes", json!(run.bytes().end.0 - run.bytes().start.0)),
                ("batches", json!(run.count())),
            ],
        ),
        RedoRecord::EpochStart { epoch, start, .. } => (
            "epoch start",
            vec![("epoch", json!(epoch.0)), ("start_offset", json!(start.0))],
        ),
        RedoRecord::Truncate {
            offset,
            segment,
            pos,
            prefix,
            ..
        } => (
            "truncate",
            vec![
                ("offset", json!(offset.0)),
                ("segment", json!(segment.0)),
                ("pos", json!(pos.0)),
                ("prefix_bytes", json!(prefix.len())),
            ],
        ),
        RedoRecord::LogStart { offset, .. } => ("log start", vec![("offset", json!(offset.0))]),
        RedoRecord::StartAt { offset, .. } => ("start at", vec![("offset", json!(offset.0))]),
        RedoRecord::Drop { .. } => ("drop", vec![]),
        RedoRecord::RemoteSpan { span, .. } => (
            "remote span",
            vec![
                ("start_offset", json!(span.start.0)),
                ("end_offset", json!(span.end.0)),
                ("bytes", json!(span.bytes)),
            ],
        ),
        RedoRecord::Horizon { removed, purged, .. } => (
            "horizon",
            vec![
                ("removed_below", json!(removed.0)),
                ("purged_below", json!(purged.0)),
            ],
        ),
        RedoRecord::GiveUp {
            from, to, wall_ms, ..
        } => (
            "give up",
            vec![
                ("base_offset", json!(from.0)),
                ("next_offset", json!(to.0)),
                ("time", json!(wall_ms)),
            ],
        ),
        RedoRecord::Value { value, .. } => ("value", vec![("bytes", json!(value.len()))]),
        RedoRecord::AcceptLoss { .. } => ("accept loss", vec![]),
        RedoRecord::Start { term } => ("start", vec![("term", json!(term.0))]),
        RedoRecord::Mark => ("mark", vec![]),
        other => ("other", vec![("record", json!(format!("{other:?}")))]),
    }
}
