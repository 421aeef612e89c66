//! Lists a partition's directory to discover the segments below those that recovery knows.
//!
//! Invariants:
//!
//! - A directory is listed only while no rename or undecided truncation is pending in it.
//! - A listing is trusted only below the first known segment.
//! - Files that belong to no segment are set aside.

use std::cmp::Reverse;

use crate::error::FenceReason;
use crate::io::{DirEntry, DiskError, Done};
use crate::names::{STAND_IN, SegmentName, deleted_from, is_partition_file, segment_base};
use crate::partition::damage::{Cause, Damage};
use crate::partition::log::{Listing, Log};
use crate::partition::returned::segment_files;
use crate::partition::segment::Segment;
use crate::partition::stand_in::is_complete;
use crate::store::{Outbox, Store};
use crate::types::{LogNo, Now, Offset, Pos};

impl Store {
    pub(crate) fn listed(&mut self, now: Now, no: LogNo, result: Result<Done, DiskError>, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        // List again after the truncation. Otherwise the segments that it removed from memory would be set aside as
        // leftovers.
        if log.relist || log.is_truncation_pending() {
            log.relist = true;
            self.files().list_again(no, out);
            return;
        }
        let mut names = match result {
            Ok(Done::Listed(names)) => names,
            Err(DiskError::NotFound) | Ok(_) => Vec::new(),
            Err(error) => {
                log.listing = Listing::Unknown;
                if log.leftovers && error != DiskError::TooManyFiles {
                    self.fence_partition(no, FenceReason::SegmentFailed, out);
                }
                self.prerequisites.listing_ended(no, false);
                self.allocation_failed(now, no, error, out);
                self.resume_listing_reads(now, no, Some(error), out);
                return;
            }
        };
        names.retain(|entry| !entry.is_dir && is_partition_file(&entry.name));
        log.listing = Listing::Known;
        log.leftovers = false;
        let dir = log.dir();
        let superseded = adopt_segments(log, &names);
        let leftovers = leftovers(log, &names, &superseded);
        let superseded = superseded.iter().map(|name| log.path_of(*name, "log")).collect();
        let missing = missing_below(log);
        let stand_ins = names
            .iter()
            .filter_map(|entry| segment_base(&entry.name, STAND_IN));
        log.spare_stand_ins = stand_ins.filter(|base| log.may_need_stand_in(*base)).collect();
        log.request_epoch_checkpoint();
        log.stale_indexes.clear();

        for name in names.iter().filter(|n| deleted_from(&n.name).is_some()) {
            self.queue_removal(format!("{dir}/{}", name.name), false, now.mono);
        }
        // A fenced shard does not know which of its truncations became durable.
        for name in leftovers
            .iter()
            .filter(|_| self.fenced.is_none())
            .collect::<Vec<_>>()
        {
            self.files()
                .set_aside(no, format!("{dir}/{name}"), false, None, out);
        }
        if self.fenced.is_none() {
            self.files().retire_superseded(no, superseded, out);
        }
        if let Some(missing) = missing {
            self.note_damage(now, no, missing);
        }
        self.prerequisites.listing_ended(no, true);
        self.files().write_epochs(no, out);
        self.advance_open_segments(now, no, out);
        self.resume_listing_reads(now, no, None, out);
    }
}

/// Adds the segments found on disk below the first one known. Returns those that a cleaned one among them supersedes.
fn adopt_segments(log: &mut Log, names: &[DirEntry]) -> Vec<SegmentName> {
    let first_known = log.segments[0].base;
    let vouched = std::mem::take(&mut log.vouched);
    let is_live = |base: Offset| vouched.first().is_none_or(|first| base < *first) || vouched.contains(&base);
    let mut found = segment_files(names);
    let stand_ins = substitute_stand_ins(log, names, &mut found);
    found.retain(|(name, _)| (log.oldest..first_known).contains(&name.base()) && is_live(name.base()));
    found.sort_unstable_by_key(|(name, _)| (name.base(), Reverse(name.generation())));
    let mut superseded = Vec::new();
    found.dedup_by(|(later, _), (kept, _)| {
        let is_superseded = kept.supersedes(*later) || kept.base() == later.base();
        superseded.extend(is_superseded.then_some(*later));
        is_superseded
    });
    let mut next = first_known;
    for (name, len) in found.into_iter().rev() {
        if let Some(end) = name.next() {
            log.append_times.merge(&(name.base()..end), &[]);
        }
        log.segments.push_front(Segment::listed(name, next, len));
        log.stand_ins
            .extend(stand_ins.contains(&name).then_some(name.base()));
        // The file was incomplete when its end was found damaged.
        log.damage.retain(|it| {
            it.cause != Cause::Rotten
                || it.segment != name.base()
                || it.offsets.end < next.0
                || it.bytes.end >= len
        });
        next = name.base();
    }
    superseded
}

/// Puts the stand-ins among `names` in the place of their segments' files, unless those are complete. Returns them.
fn substitute_stand_ins(
    log: &Log,
    names: &[DirEntry],
    files: &mut Vec<(SegmentName, u64)>,
) -> Vec<SegmentName> {
    let mut used = Vec::new();
    for entry in names.iter().filter(|entry| entry.len > 0) {
        let Some(name) = segment_base(&entry.name, STAND_IN).map(SegmentName::plain) else {
            continue;
        };
        // A file of the right length may be another partition's. The search for lost ranges checks it first.
        let is_searched = log.recallable_ranges().any(|lost| lost.segment == name.base());
        if is_searched
            || !files
                .iter()
                .any(|(own, len)| *own == name && is_complete(*len, Pos(entry.len)))
        {
            files.retain(|(own, _)| *own != name);
            files.push((name, entry.len));
            used.push(name);
        }
    }
    used
}

/// Returns the files that belong to no segment, such as those whose rename the last crash undid.
fn leftovers(log: &Log, names: &[DirEntry], superseded: &[SegmentName]) -> Vec<String> {
    let is_superseded =
        |name: &str| SegmentName::parse(name, "log").is_some_and(|it| superseded.contains(&it));
    let names = names.iter().map(|entry| &entry.name);
    names
        .filter(|name| log.is_leftover(name) && !is_superseded(name))
        .cloned()
        .collect()
}

/// Returns the offsets between the log start and the first segment as damage. All segments must be listed.
fn missing_below(log: &Log) -> Option<Damage> {
    let first = log.segments[0].base;
    (log.log_start < first).then_some(Damage {
        offsets: log.log_start.0..first.0,
        segment: first,
        bytes: 0..0,
        cause: Cause::Missing,
        since_ms: 0,
    })
}
