//! The scrub's position in one partition, and the choice of its next step.

use crate::clock::WallTime;
use crate::formats::index::SegmentIndex;
use crate::io::FileId;
use crate::partition::damage::{Cause, Damage};
use crate::partition::log::{Listing, Log, LogState};
use crate::partition::segment::{FileState, IndexState, Segment};
use crate::types::{LogNo, Offset, Pos};

/// Approximate read size; a read covers at least one interval.
const READ: u64 = 128 << 10;

/// How often the bytes at the scan's position have failed verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failures {
    Nothing,
    /// They failed once.
    Once,
    /// They failed twice, and were then rescanned or rewritten.
    Twice,
}

/// The scrub of one partition.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) log: LogNo,
    /// The owner requested this scan.
    pub(super) requested: bool,
    pub(super) began_ms: i64,
    /// Everything before this byte of this segment is checked.
    pub(super) segment: Offset,
    pub(super) pos: Pos,
    pub(super) failures: Failures,
    /// The size of a damaged batch that is being rechecked.
    pub(super) needed: u64,
    /// The scan has requested a directory listing.
    pub(super) listed: bool,
    /// The scan has requested a search for returned files.
    pub(super) searched: bool,
    /// Set if the scan opened the segment's file: the segment's `submitted` position at that time.
    pub(super) opened: Option<Pos>,
    /// Whether the scan loaded the index, and the number of loads since its last read.
    pub(super) loaded: bool,
    pub(super) loads: u32,
    /// The store's `read_bytes` when the load began, until the load is charged to the rate limit.
    pub(super) read_bytes_at_load: Option<u64>,
}

impl Scan {
    pub(super) fn new(log: LogNo, requested: bool, time: WallTime) -> Scan {
        Scan {
            log,
            requested,
            began_ms: time.steady(),
            segment: Offset(0),
            pos: Pos(0),
            failures: Failures::Nothing,
            needed: 0,
            listed: false,
            searched: false,
            opened: None,
            loaded: false,
            loads: 0,
            read_bytes_at_load: None,
        }
    }

    pub(super) fn enter(&mut self, segment: Offset) {
        self.segment = segment;
        self.loads = 0;
        self.continue_at(Pos(0));
    }

    pub(super) fn continue_at(&mut self, pos: Pos) {
        self.pos = pos;
        self.failures = Failures::Nothing;
        self.needed = 0;
    }
}

/// What to do next for a scan.
pub(super) enum Action {
    /// The partition is done, or gone.
    Leave,
    /// Continue with this segment.
    Enter(Offset),
    Wait,
    List,
    Search,
    Load,
    Open,
    /// Skip to this position.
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

/// Whether damage may turn out to be intact on a reread. This excludes lost ranges and those that were given up.
pub(super) fn is_worth_rechecking(log: &Log, damage: &Damage) -> bool {
    damage.cause == Cause::Rotten && log.given_up_at(Offset(damage.offsets.start)).is_none()
}

/// Returns the next step in the scan's current segment, or `None` if the segment is done.
fn action_in_segment(log: &Log, segment: &Segment, scan: &Scan) -> Option<Action> {
    let end = Pos(on_disk(segment));
    if scan.opened.is_some() && segment.allocating.is_some() {
        return Some(Action::Wait);
    }
    if scan.pos >= end {
        return None;
    }
    let IndexState::Ready(builder) = &segment.index else {
        return if segment.is_loading() {
            Some(Action::Wait)
        } else {
            // After two failed loads, skip the segment; readers will get the error.
            (scan.loads < 2).then_some(Action::Load)
        };
    };
    let wanted = first_wanted(log, segment, builder.index());
    if scan.pos < wanted {
        return Some(Action::Pass(wanted));
    }
    let damage = log.damage_on_disk(segment.base, scan.pos);
    let (from, to) = match damage {
        Some(damage) if is_worth_rechecking(log, damage) => {
            let window = damage.bytes.start + scan.needed.max(READ / 4);
            (Pos(damage.bytes.start), Pos(window.min(damage.bytes.end)))
        }
        Some(damage) => return Some(Action::Pass(Pos(damage.bytes.end))),
        None => match next_intervals(log, builder.index(), scan, end) {
            Some(range) => range,
            // Beyond the closed intervals, only known damage is checked.
            None => return next_damage(log, scan, end).map(Action::Pass),
        },
    };
    Some(match segment.file {
        FileState::Open(file) => Action::Read { file, from, to },
        FileState::Opening => Action::Wait,
        FileState::Closed => Action::Open,
    })
}

/// Returns the position of the log start in a segment. Earlier bytes are never served, and damage in them is not
/// recorded.
fn first_wanted(log: &Log, segment: &Segment, index: &SegmentIndex) -> Pos {
    if log.log_start <= segment.base {
        return Pos(0);
    }
    index
        .find_offset(log.log_start)
        .map_or(index.end(), |first| first.pos)
}

/// Returns the position of the segment's next damage that is worth rechecking.
fn next_damage(log: &Log, scan: &Scan, end: Pos) -> Option<Pos> {
    let ahead = |d: &&Damage| d.segment == scan.segment && (scan.pos.0 + 1..end.0).contains(&d.bytes.start);
    let ahead = log
        .damage
        .iter()
        .filter(ahead)
        .filter(|d| is_worth_rechecking(log, d));
    ahead.map(|d| Pos(d.bytes.start)).min()
}

/// Returns the next whole intervals that are in the file. An interval with known damage is read alone.
fn next_intervals(log: &Log, index: &SegmentIndex, scan: &Scan, end: Pos) -> Option<(Pos, Pos)> {
    let from = index.covering(scan.pos)?.pos;
    let most = if scan.failures == Failures::Nothing { usize::MAX } else { 1 };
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

pub(super) fn next_action(log: Option<&Log>, scan: &Scan) -> Action {
    let Some(log) = log.filter(|log| log.served && !log.is_dropping()) else {
        return Action::Leave;
    };
    if log.state != LogState::Open || log.compaction.swapping.is_some() {
        return Action::Wait;
    }
    match log.listing {
        Listing::Unknown if log.oldest < log.segments[0].base && !scan.listed => return Action::List,
        Listing::Pending => return Action::Wait,
        _ => {}
    }
    if scan.pos == Pos(0) && scan.segment <= log.segments[0].base {
        if !scan.searched && (log.lacks_file() || log.recallable_ranges().next().is_some()) {
            return Action::Search;
        }
        if log.is_searched {
            return Action::Wait;
        }
    }
    let at = log.segments.partition_point(|s| s.base < scan.segment);
    let Some(segment) = log.segments.get(at) else {
        return Action::Leave;
    };
    if segment.base != scan.segment {
        return Action::Enter(segment.base);
    }
    action_in_segment(log, segment, scan).unwrap_or_else(|| {
        let behind = log.segments.get(at + 1);
        behind.map_or(Action::Leave, |s| Action::Enter(s.base))
    })
}
