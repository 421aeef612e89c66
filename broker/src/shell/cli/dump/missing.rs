//! Files that are not there: what the others say of them.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

use ringfence_engine::index::Seal;
use ringfence_engine::names::is_partition_file;
use ringfence_engine::removal::DELETE_SUFFIX;
use ringfence_engine::snapshot::Entry;
use ringfence_engine::types::Offset;

use super::{Report, Trouble};

/// Bases of the segments in a directory; those that are set aside for removal count as there.
fn segments(dir: &Path) -> io::Result<BTreeSet<u64>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let base = name
            .to_str()
            .filter(|name| is_partition_file(name))
            .and_then(|name| name.split_once(".log"));
        found.extend(base.and_then(|(base, _)| base.parse::<u64>().ok()));
    }
    Ok(found)
}

/// A sealed segment says where the next one begins.
pub(super) fn behind_segment(
    report: &mut Report,
    path: &Path,
    base: Offset,
    seal: Seal,
) -> Result<(), Trouble> {
    let Some(dir) = path.parent() else { return Ok(()) };
    let next = segments(dir)?.into_iter().find(|other| *other > base.0);
    match next {
        Some(next) if next > seal.next.0 && !report.discarded_here().covers(seal.next.0..next) => Ok(report
            .problem(format!(
                "no segment holds the following offsets {}..{next}",
                seal.next
            ))?),
        _ => Ok(()),
    }
}

/// A snapshot knows which segments have something in their files.
pub(super) fn of_snapshot(report: &mut Report, path: &Path, entries: &[Entry]) -> Result<(), Trouble> {
    // <data>/journal/<generation>/<shard>/checkpoint-a
    let Some(logs) = path.ancestors().nth(4).map(|data| data.join("logs")) else {
        return Ok(());
    };
    if !logs.is_dir() {
        return Ok(());
    }
    let data_dir = std::path::absolute(logs.with_file_name("."))?;
    for entry in entries {
        let is_needed =
            |report: &mut Report, offsets| !report.discarded.of(&data_dir, entry.id).covers(offsets);
        let unsealed = |s: &&ringfence_engine::snapshot::SegmentEntry| s.end.0 > s.tail.len() as u64;
        let mut needed: Vec<_> = entry.segments.iter().filter(unsealed).collect();
        let active = entry.segments.first().map_or(entry.log_start, |s| s.base);
        let dir = entry.id.dir_name();
        let found = match segments(&logs.join(&dir)) {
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
        needed.retain(|s| !found.contains(&s.base.0) && is_needed(report, s.base.0..s.next.0));
        for segment in needed {
            report.problem(format!("logs/{dir}/{:020}.log is missing", segment.base.0))?;
        }
        let first = found.first().copied().unwrap_or(active.0);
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

/// Whether the directory waits for its removal under another name.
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
