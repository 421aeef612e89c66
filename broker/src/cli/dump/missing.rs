//! Detects missing files from the files that refer to them.

use std::path::Path;
use std::{fs, io};

use ringfence_engine::formats::index::Seal;
use ringfence_engine::maintenance::removal::DELETE_SUFFIX;
use ringfence_engine::names::{SegmentName, is_partition_file};
use ringfence_engine::partition::snapshot::Entry;
use ringfence_engine::types::Offset;

use super::{DumpError, Report};

/// The segments in a directory, including those renamed for deletion.
struct Segments(Vec<SegmentName>);

impl Segments {
    fn list(dir: &Path) -> io::Result<Segments> {
        let mut found = Vec::new();
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            let name = name.to_str().filter(|name| is_partition_file(name));
            let stem = name.and_then(|name| name.split_inclusive(".log").next());
            found.extend(stem.and_then(|name| SegmentName::parse(name, "log")));
        }
        Ok(Segments(found))
    }

    /// Whether a segment starts at `base`, or a cleaned one has absorbed the one that did.
    fn has(&self, base: Offset) -> bool {
        let holds =
            |name: &SegmentName| name.base() == base || (name.base() < base && Some(base) < name.next());
        self.0.iter().any(holds)
    }

    fn first_from(&self, offset: Offset) -> Option<u64> {
        let bases = self.0.iter().map(|name| name.base().0);
        bases.filter(|base| *base >= offset.0).min()
    }
}

/// Checks that a segment exists at the offset where a sealed segment ends.
pub(super) fn check_next_segment(report: &mut Report, path: &Path, seal: Seal) -> Result<(), DumpError> {
    let Some(dir) = path.parent() else { return Ok(()) };
    let found = Segments::list(dir)?;
    match found.first_from(seal.next) {
        Some(next) if !found.has(seal.next) && !report.discarded_here().covers(seal.next.0..next) => {
            Ok(report.problem(format!(
                "no segment holds the following offsets {}..{next}",
                seal.next
            ))?)
        }
        _ => Ok(()),
    }
}

/// Checks that every segment with data on disk according to a snapshot exists.
pub(super) fn of_snapshot(report: &mut Report, path: &Path, entries: &[Entry]) -> Result<(), DumpError> {
    // <data>/journal/<generation>/<shard>/checkpoint-a
    let Some(logs) = path.ancestors().nth(4).map(|data| data.join("logs")) else {
        return Ok(());
    };
    match logs.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    let data_dir = std::path::absolute(logs.with_file_name("."))?;
    for entry in entries {
        let is_needed =
            |report: &mut Report, offsets| !report.discarded.of(&data_dir, entry.id).covers(offsets);
        let unsealed =
            |s: &&ringfence_engine::partition::snapshot::SegmentEntry| s.end.0 > s.tail.len() as u64;
        let mut needed: Vec<_> = entry.segments.iter().filter(unsealed).collect();
        let active = entry.segments.first().map_or(entry.log_start, |s| s.base);
        let dir = entry.id.dir_name();
        let found = match Segments::list(&logs.join(&dir)) {
            Ok(found) => found,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let stored = entry.log_start.0..needed.last().map_or(active, |s| s.next).0;
                if !stored.is_empty() && !is_set_aside(&logs, &dir)? && is_needed(report, stored) {
                    report.problem(format!("the directory logs/{dir} is missing"))?;
                }
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        needed.retain(|s| !found.has(s.base) && is_needed(report, s.base.0..s.next.0));
        for segment in needed {
            report.problem(format!("logs/{dir}/{:020}.log is missing", segment.base.0))?;
        }
        let first = found.first_from(Offset(0)).unwrap_or(active.0);
        let front = entry.log_start.0..first.min(active.0);
        if !front.is_empty() && is_needed(report, front) {
            report.problem(format!(
                "no segment in logs/{dir} holds the offsets {}..{first}, with which the log begins",
                entry.log_start
            ))?;
        }
    }
    Ok(())
}

/// Whether the directory was renamed for deletion.
fn is_set_aside(logs: &Path, dir: &str) -> io::Result<bool> {
    for entry in fs::read_dir(logs)? {
        let name = entry?.file_name();
        let set_aside = |name: &str| name.starts_with(dir) && name.ends_with(DELETE_SUFFIX);
        if name.to_str().is_some_and(set_aside) {
            return Ok(true);
        }
    }
    Ok(false)
}
