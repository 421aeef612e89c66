//! One partition on its way through the scrub, and what it does next.

use crate::clock::WallTime;
use crate::formats::index::SegmentIndex;
use crate::io::FileId;
use crate::partition::damage::{Cause, Damage};
use crate::partition::log::{Listing, Log, LogState};
use crate::partition::segment::{FileState, IndexState, Segment};
use crate::types::{LogNo, Offset, Pos};

/// About so much is read at once; at least one interval.
const READ: u64 = 128 << 10;

/// How sure it is of bad bytes at its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Doubt {
    Nothing,
    /// They were read once.
    Once,
    /// They were read twice, and then scanned again or rewritten.
    Judged,
}

/// One partition on its way through the scrub.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) log: LogNo,
    /// The owner waits for it.
    pub(super) asked: bool,
    pub(super) began_ms: i64,
    /// Everything before this byte of this segment is checked.
    pub(super) segment: Offset,
    pub(super) pos: Pos,
    pub(super) doubt: Doubt,
    /// A batch that may have healed has so many bytes.
    pub(super) needed: u64,
    /// The partition's directory was asked for its files.
    pub(super) listed: bool,
    /// It opened the segment's file, of which so much had been handed to the disk then.
    pub(super) opened: Option<Pos>,
    /// It had the index loaded, so often since it last read.
    pub(super) loaded: bool,
    pub(super) loads: u32,
    /// What had been read of all segments when the load began, until that is paid for.
    pub(super) unpaid: Option<u64>,
}

impl Scan {
    pub(super) fn new(log: LogNo, asked: bool, time: WallTime) -> Scan {
        Scan {
            log,
            asked,
            began_ms: time.steady(),
            segment: Offset(0),
            pos: Pos(0),
            doubt: Doubt::Nothing,
            needed: 0,
            listed: false,
            opened: None,
            loaded: false,
            loads: 0,
            unpaid: None,
        }
    }

    pub(super) fn enter(&mut self, segment: Offset) {
        self.segment = segment;
        self.loads = 0;
        self.go_on_at(Pos(0));
    }

    pub(super) fn go_on_at(&mut self, pos: Pos) {
        self.pos = pos;
        self.doubt = Doubt::Nothing;
        self.needed = 0;
    }
}

/// What to do next for a scan.
pub(super) enum Look {
    /// The partition is done, or gone.
    Leave,
    /// It goes on with this segment.
    Enter(Offset),
    Wait,
    List,
    Load,
    Open,
    /// These bytes are not looked at.
    Pass(Pos),
    Read {
        file: FileId,
        from: Pos,
        to: Pos,
    },
}

/// Bytes of a segment that are in its file.
pub(super) fn on_disk(segment: &Segment) -> u64 {
    segment.written.min(segment.end()).0
}

/// Whether the disk may have the bytes after all: not those that were lost before, and nobody wants what was given up.
pub(super) fn is_worth_a_look(log: &Log, damage: &Damage) -> bool {
    damage.cause == Cause::Rotten && log.given_up_at(Offset(damage.offsets.start)).is_none()
}

/// What to do about a segment that a scan is at; `None` when it is done with it.
fn look_at(log: &Log, segment: &Segment, scan: &Scan) -> Option<Look> {
    let end = Pos(on_disk(segment));
    if scan.opened.is_some() && segment.allocating.is_some() {
        return Some(Look::Wait);
    }
    if scan.pos >= end {
        return None;
    }
    let IndexState::Ready(builder) = &segment.index else {
        return match segment.is_loading() {
            true => Some(Look::Wait),
            // A load that failed twice is left to readers, who are told why.
            false => (scan.loads < 2).then_some(Look::Load),
        };
    };
    let wanted = first_wanted(log, segment, builder.index());
    if scan.pos < wanted {
        return Some(Look::Pass(wanted));
    }
    let damage = log.damage_on_disk(segment.base, scan.pos);
    let (from, to) = match damage {
        Some(damage) if is_worth_a_look(log, damage) => {
            let window = damage.bytes.start + scan.needed.max(READ / 4);
            (Pos(damage.bytes.start), Pos(window.min(damage.bytes.end)))
        }
        Some(damage) => return Some(Look::Pass(Pos(damage.bytes.end))),
        None => match next_intervals(log, builder.index(), scan, end) {
            Some(range) => range,
            // Behind the closed intervals nothing is looked at but damage.
            None => return next_damage(log, scan, end).map(Look::Pass),
        },
    };
    Some(match segment.file {
        FileState::Open(file) => Look::Read { file, from, to },
        FileState::Opening => Look::Wait,
        FileState::Closed => Look::Open,
    })
}

/// Where the bytes of a segment begin that are not below the log start: nobody reads those, and damage there is forgotten.
fn first_wanted(log: &Log, segment: &Segment, index: &SegmentIndex) -> Pos {
    if log.log_start <= segment.base {
        return Pos(0);
    }
    index
        .find_offset(log.log_start)
        .map_or(index.end(), |first| first.pos)
}

/// Where the next damage of the segment begins that may be readable again.
fn next_damage(log: &Log, scan: &Scan, end: Pos) -> Option<Pos> {
    let ahead = |d: &&Damage| d.segment == scan.segment && (scan.pos.0 + 1..end.0).contains(&d.bytes.start);
    let ahead = log
        .damage
        .iter()
        .filter(ahead)
        .filter(|d| is_worth_a_look(log, d));
    ahead.map(|d| Pos(d.bytes.start)).min()
}

/// Whole intervals from the scan's position on that are in the file; one that damage meets comes alone.
fn next_intervals(log: &Log, index: &SegmentIndex, scan: &Scan, end: Pos) -> Option<(Pos, Pos)> {
    let from = index.covering(scan.pos)?.pos;
    let most = if scan.doubt == Doubt::Nothing {
        usize::MAX
    } else {
        1
    };
    let mut to = None;
    for interval in index.covering_range(from, from.plus(READ)).take(most) {
        let in_it = |d: &Damage| d.bytes.start < interval.end.0 && interval.pos.0 < d.bytes.end;
        let damaged = log.damage.iter().any(|d| d.segment == scan.segment && in_it(d));
        if interval.end > end || (damaged && to.is_some()) {
            break;
        }
        to = Some(interval.end);
        if damaged {
            break;
        }
    }
    Some((from, to?))
}

pub(super) fn look(log: Option<&Log>, scan: &Scan) -> Look {
    let Some(log) = log.filter(|log| log.served && !log.is_dropping()) else {
        return Look::Leave;
    };
    if log.state != LogState::Open || log.compaction.swapping.is_some() {
        return Look::Wait;
    }
    match log.listing {
        Listing::Unknown if log.oldest < log.segments[0].base && !scan.listed => return Look::List,
        Listing::Pending => return Look::Wait,
        _ => {}
    }
    let Some(segment) = log.segments.iter().find(|s| s.base >= scan.segment) else {
        return Look::Leave;
    };
    if segment.base != scan.segment {
        return Look::Enter(segment.base);
    }
    look_at(log, segment, scan).unwrap_or_else(|| {
        let behind = log.segments.iter().find(|s| s.base > scan.segment);
        behind.map_or(Look::Leave, |s| Look::Enter(s.base))
    })
}
