//! Scrub: re-reads what is in segment files, so that rot is found before a reader meets it.
//!
//! Rounds go over all partitions at a bounded rate, one small read at a time; partitions that the owner asks for come
//! first. It reads as a reader does: files, indexes and checks are the readers' own, and what fails them is judged like a
//! reader's bytes: read again, then walked again, and only then remembered as damage. Bytes that are in memory too are
//! written again from there instead. What is remembered as damaged is looked at again, and forgotten when the disk has
//! the right bytes after all.
//!
//! Nobody waits for it longer than for one read: a cut or drop under way is left alone, and between two reads of it
//! nothing of the partition is in flight. It leaves files and indexes as it found them. It gives way to the journal: see
//! `Store::is_pressed`.

use std::collections::VecDeque;
use std::ops::Range;

use crate::error::FenceReason;
use crate::formats::batch;
use crate::formats::index::SegmentIndex;
use crate::io::buf::BufSlice;
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done, FileId};
use crate::limits::BLOCK;
use crate::partition::checks::{Checked, batches_are_good, check_bytes};
use crate::partition::damage::{Cause, Damage};
use crate::partition::log::{Listing, Log, LogState};
use crate::partition::segment::{FileState, IndexState, Segment, SegmentState};
use crate::store::{Outbox, Pending, Store};
use crate::types::LogNo;
use crate::types::{Now, Offset, PartitionId, Pos};

const B: u64 = BLOCK as u64;
/// About so much is read at once; at least one interval.
const READ: u64 = 128 << 10;
/// Bytes per second for partitions that the owner asked for; the setting counts when it is higher.
const ASKED_RATE: u64 = 256 << 20;
/// A start has other things to do first.
const FIRST_ROUND_MS: u64 = 60_000;
/// Pause before looking again at something that is not ready.
const WAIT_NS: u64 = 1_000_000;
/// Partitions and segments without anything to read that are passed in one turn.
const MOST_STEPS: usize = 64;

/// How sure it is of bad bytes at its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Doubt {
    Nothing,
    /// They were read once.
    Once,
    /// They were read twice, and then walked anew or written again.
    Judged,
}

/// One partition on its way through the scrub.
#[derive(Debug)]
struct Scan {
    log: LogNo,
    /// The owner waits for it.
    asked: bool,
    began_ms: i64,
    /// Everything before this byte of this segment is checked.
    segment: Offset,
    pos: Pos,
    doubt: Doubt,
    /// A batch that may have healed has so many bytes.
    needed: u64,
    /// The partition's directory was asked for its files.
    listed: bool,
    /// It opened the segment's file, of which so much had been handed to the disk then.
    opened: Option<Pos>,
    /// It had the index loaded, so often since it last read.
    loaded: bool,
    loads: u32,
    /// What had been read of all segments when the load began, until that is paid for.
    unpaid: Option<u64>,
}

impl Scan {
    fn new(log: LogNo, asked: bool, now: Now) -> Scan {
        Scan {
            log,
            asked,
            began_ms: now.wall_ms,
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

    fn enter(&mut self, segment: Offset) {
        self.segment = segment;
        self.loads = 0;
        self.go_on_at(Pos(0));
    }

    fn go_on_at(&mut self, pos: Pos) {
        self.pos = pos;
        self.doubt = Doubt::Nothing;
        self.needed = 0;
    }
}

/// A round over all partitions.
#[derive(Debug, Clone, Copy)]
struct Round {
    began: u64,
    next: usize,
    left: usize,
}

/// The scrub of a shard.
#[derive(Debug, Default)]
pub(crate) struct Scrub {
    scan: Option<Scan>,
    /// The scan of the round, while the owner's come first.
    aside: Option<Scan>,
    asked: VecDeque<LogNo>,
    round: Option<Round>,
    /// When a round begins; not known before the first turn.
    next_round: Option<u64>,
    /// Nothing is read before.
    due: u64,
    /// A read or write of its own is in flight.
    busy: bool,
    /// The segment in which it met damage: what a walk finds there is its find.
    judged: Option<(LogNo, Offset)>,
}

impl Scrub {
    /// When the store should be called although nothing happened.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        let under_way =
            self.scan.is_some() || self.aside.is_some() || self.round.is_some() || !self.asked.is_empty();
        match (self.busy, under_way) {
            (true, _) => None,
            (false, true) => Some(self.due),
            (false, false) => self.next_round.map(|at| at.max(self.due)),
        }
    }

    /// Whether damage in this segment is its find.
    pub(crate) fn found(&self, no: LogNo, damage: &Damage) -> bool {
        damage.cause == Cause::Unreadable || self.judged == Some((no, damage.segment))
    }

    /// Takes the time that `bytes` may take at `rate`.
    fn pay(&mut self, now: Now, bytes: u64, rate: u64) {
        let ns = u128::from(bytes) * 1_000_000_000 / u128::from(rate.max(1));
        let ns = u64::try_from(ns).unwrap_or(u64::MAX);
        self.due = self.due.max(now.mono).saturating_add(ns.max(1));
    }
}

/// How far the scrub of a partition has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubView {
    /// Everything that was on disk at the time asked for is checked.
    pub done: bool,
    /// Bytes checked by the scan under way, of so many.
    pub bytes: u64,
    pub total: u64,
}

/// What to do next for a scan.
enum Look {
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

impl Store {
    /// Asks for a scrub of a partition, unless one that began at `since_ms` (wall clock) or later is done; tells how far
    /// it is. `None` when the partition is unknown.
    pub fn scrub(&mut self, partition: PartitionId, since_ms: i64) -> Option<ScrubView> {
        let view = self.scrub_view(partition, since_ms)?;
        let no = self.find_no(partition)?;
        let scan = self.scrub.scan.as_ref();
        let under_way = scan.is_some_and(|s| s.log == no && s.asked && s.began_ms >= since_ms);
        if !view.done && !under_way && !self.scrub.asked.contains(&no) {
            self.scrub.asked.push_back(no);
        }
        Some(view)
    }

    /// How far the scrub of a partition is that began at `since_ms` or later.
    #[must_use]
    pub fn scrub_view(&self, partition: PartitionId, since_ms: i64) -> Option<ScrubView> {
        let no = self.find_no(partition)?;
        let log = self.log(no)?;
        let done = log.scrubbed_ms.is_some_and(|began| began >= since_ms);
        let scan = self.scrub.scan.as_ref().filter(|scan| scan.log == no);
        let reached = scan.map(|scan| (scan.segment, scan.pos));
        let total = log.segments.iter().map(on_disk).sum();
        let below = |s: &&Segment| reached.is_some_and(|(base, _)| s.base < base);
        let passed: u64 = log.segments.iter().filter(below).map(on_disk).sum();
        let bytes = match done {
            true => total,
            false => passed + reached.map_or(0, |(_, pos)| pos.0),
        };
        Some(ScrubView { done, bytes, total })
    }

    /// Reads on when it is time, and when the journal leaves room.
    pub(crate) fn pump_scrub(&mut self, now: Now, out: &mut Outbox) {
        if self.scrub.busy || self.fenced.is_some() || self.is_stopping() || now.mono < self.scrub.due {
            return;
        }
        for _ in 0..MOST_STEPS {
            let Some(scan) = self.next_scan(now, out) else {
                return;
            };
            if !self.scrub_step(now, scan, out) {
                return;
            }
        }
        self.scrub.due = now.mono.saturating_add(WAIT_NS);
    }

    /// The scan to go on with: what the owner asked for, then the round.
    fn next_scan(&mut self, now: Now, out: &mut Outbox) -> Option<Scan> {
        if let Some(mut scan) = self.scrub.scan.take() {
            if scan.asked || self.scrub.asked.is_empty() {
                return Some(scan);
            }
            self.leave_segment(&mut scan, out);
            self.scrub.aside = Some(scan);
        }
        if let Some(no) = self.scrub.asked.pop_front() {
            return Some(Scan::new(no, true, now));
        }
        self.scrub.aside.take().or_else(|| self.next_of_round(now))
    }

    fn next_of_round(&mut self, now: Now) -> Option<Scan> {
        let every = self.cfg.scrub_interval_ms;
        if self.cfg.scrub_bytes_per_second == 0 {
            return None;
        }
        let first = now.after_ms(every.min(FIRST_ROUND_MS));
        let begins = *self.scrub.next_round.get_or_insert(first);
        let count = self.logs.len();
        if self.scrub.round.is_none() && now.mono < begins {
            return None;
        }
        // A node that is often started again must not always begin with the same partitions.
        let new = Round {
            began: now.mono,
            next: (self.cfg.term.0 as usize).wrapping_mul(7919),
            left: count,
        };
        let round = self.scrub.round.get_or_insert(new);
        if round.left == 0 {
            let next = round.began.saturating_add(every.saturating_mul(1_000_000));
            self.scrub.next_round = Some(next.max(now.mono.saturating_add(WAIT_NS)));
            self.scrub.round = None;
            self.stats.scrub_rounds += 1;
            self.stats.scrub_round_ms = now.wall_ms;
            return None;
        }
        let no = LogNo((round.next % count) as u32);
        round.next = round.next.wrapping_add(1);
        round.left -= 1;
        Some(Scan::new(no, false, now))
    }

    /// Does one step of a scan. Whether there may be another one in this turn.
    fn scrub_step(&mut self, now: Now, mut scan: Scan, out: &mut Outbox) -> bool {
        let (no, base) = (scan.log, scan.segment);
        let rate = match scan.asked {
            true => self.cfg.scrub_bytes_per_second.max(ASKED_RATE),
            false => self.cfg.scrub_bytes_per_second,
        };
        let look = self.look(&scan);
        match look {
            Look::Leave => {
                self.leave_segment(&mut scan, out);
                if let Some(log) = self.log_mut(no) {
                    log.scrubbed_ms = Some(scan.began_ms);
                }
                return true;
            }
            Look::Enter(next) => {
                self.leave_segment(&mut scan, out);
                scan.enter(next);
                self.scrub.scan = Some(scan);
                return true;
            }
            Look::Pass(to) => {
                scan.go_on_at(to);
                self.scrub.scan = Some(scan);
                return true;
            }
            Look::Wait => {}
            Look::List => {
                scan.listed = true;
                self.list_segments(no, out);
            }
            Look::Load => {
                scan.loaded = true;
                scan.loads += 1;
                scan.unpaid = Some(self.stats.read_bytes);
                // Where a walk is needed, it meets the damage first.
                self.scrub.judged = Some((no, base));
                self.is_opening(&mut scan);
                self.load_index(no, base, out);
            }
            Look::Open => {
                self.is_opening(&mut scan);
                self.open_segment(no, base, false, out);
            }
            Look::Read { file, from, to } => {
                // A walk for the index read as much as it had to: that counts.
                let walked = scan
                    .unpaid
                    .take()
                    .map_or(0, |before| self.stats.read_bytes - before);
                scan.loads = 0;
                self.scrub.pay(now, walked + to.0 - from.0, rate);
                self.scrub_read(no, base, file, from, to, out);
                self.scrub.scan = Some(scan);
                return false;
            }
        }
        self.scrub.due = now.mono.saturating_add(WAIT_NS);
        self.scrub.scan = Some(scan);
        false
    }

    /// Takes note that the segment's file is closed, and may not be in a moment.
    fn is_opening(&self, scan: &mut Scan) {
        let segment = self.log(scan.log).and_then(|log| log.segment(scan.segment));
        if let Some(segment) = segment.filter(|s| s.file == FileState::Closed) {
            scan.opened = Some(segment.submitted);
        }
    }

    fn look(&self, scan: &Scan) -> Look {
        let log = self.log(scan.log).filter(|log| log.served && !log.is_dropping());
        let Some(log) = log else { return Look::Leave };
        if log.state != LogState::Open {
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

    fn scrub_read(&mut self, no: LogNo, base: Offset, file: FileId, from: Pos, to: Pos, out: &mut Outbox) {
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        segment.readers += 1;
        // Of a damaged batch the end may be in memory only.
        let (start, end) = (from.floor(B), to.min(segment.written).ceil(B));
        self.scrub.busy = true;

        self.schedule(
            IoClass::Scrub,
            Pending::Scrub {
                log: no,
                segment: base,
                from,
                to,
            },
            DiskOp::Read {
                file,
                pos: start.0,
                len: (end.0 - start.0) as usize,
            },
            out,
        );
    }

    /// A read of the scrub came back.
    #[expect(clippy::too_many_arguments, reason = "the fields of one pending operation")]
    pub(crate) fn scrub_read_done(
        &mut self,
        now: Now,
        no: LogNo,
        base: Offset,
        from: Pos,
        to: Pos,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        self.scrub.busy = false;
        if let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) {
            segment.readers = segment.readers.saturating_sub(1);
        }
        let Some(mut scan) = self.scrub.scan.take() else {
            return;
        };
        match result {
            Ok(Done::Read(read)) => {
                self.stats.scrubbed_bytes += read.len() as u64;
                // A file that ends early is as bad as one with other bytes.
                let bytes = self.complete_range(no, base, from, to, &read);
                let bytes = bytes.unwrap_or_else(|| read.slice(0..0));
                match self.damage_to_recheck(&scan) {
                    Some(damage) => self.recheck(&mut scan, damage, &bytes),
                    None => self.judge_scrubbed(now, &mut scan, from, to, &bytes, out),
                }
            }
            _ if scan.doubt == Doubt::Nothing => scan.doubt = Doubt::Once,
            Err(DiskError::Io(_)) => {
                self.note_unreadable(now, no, base, from, to, out);
                scan.go_on_at(to);
            }
            _ => scan.go_on_at(to),
        }
        self.scrub.scan = Some(scan);
    }

    fn judge_scrubbed(
        &mut self,
        now: Now,
        scan: &mut Scan,
        from: Pos,
        to: Pos,
        bytes: &BufSlice,
        out: &mut Outbox,
    ) {
        let (no, base) = (scan.log, scan.segment);
        let Some(log) = self.log_mut(no) else { return };
        let checked = check_bytes(log, base, from, bytes);
        if let Checked::Good(len) = checked
            && len > 0
        {
            let end = from.plus(len as u64);
            let healed = log.heal(base, from.0..end.0);
            if scan.doubt == Doubt::Once {
                tracing::warn!(partition = %log.id, topic = %log.name, segment = base.0, at = from.0,
                    "data that failed its checks was intact when read again");
            }
            self.stats.scrub_healed += healed;
            if healed > 0 {
                self.request_checkpoint();
            }
            scan.go_on_at(end);
            return;
        }
        match (scan.doubt, checked) {
            (Doubt::Nothing, _) => scan.doubt = Doubt::Once,
            (Doubt::Once, _) => {
                scan.doubt = Doubt::Judged;
                if !self.write_again(no, base, from, to, out) {
                    self.scrub.judged = Some((no, base));
                    self.make_index_anew(no, base);
                }
            }
            (Doubt::Judged, Checked::Bad(damage)) if !self.is_in_memory(no, base, from) => {
                self.note_damage(now, no, damage);
                scan.go_on_at(to);
            }
            // The walk finds the batches good, or readers are served from memory until a later round.
            (Doubt::Judged, _) => scan.go_on_at(to),
        }
    }

    fn is_in_memory(&self, no: LogNo, base: Offset, from: Pos) -> bool {
        let segment = self.log(no).and_then(|log| log.segment(base));
        segment.is_some_and(|s| s.tail.start() <= from.floor(B))
    }

    /// Writes bytes that are wrong in their file again from memory, where they are whole. Whether they are there.
    fn write_again(&mut self, no: LogNo, base: Offset, from: Pos, to: Pos, out: &mut Outbox) -> bool {
        if !self.is_in_memory(no, base, from) {
            return false;
        }
        let (from, to) = (from.floor(B), to.ceil(B));
        let Some(log) = self.log_mut(no) else { return true };
        let fenced = log.fenced.is_some();
        let Some(segment) = log.segment_mut(base) else {
            return true;
        };
        // The last block of a sealed segment would make its file longer: its length is what tells where it ends.
        let whole = segment.written.min(segment.end().floor(B));
        let FileState::Open(file) = segment.file else {
            return true;
        };
        if fenced || to > whole {
            return true;
        }
        tracing::warn!(
            segment = base.0,
            at = from.0,
            end = to.0,
            "a segment file is corrupt; rewriting the range from memory"
        );
        let bufs = segment.write_buffers(from, to);
        segment.readers += 1;
        self.scrub.busy = true;
        let op = self.ops.id(Pending::WriteAgain { log: no, base, from });
        let write = DiskOp::Write {
            file,
            pos: from.0,
            bufs,
            // The journal may have let go of them: until a checkpoint, a power cut would bring the wrong ones back.
            sync: true,
        };
        out.ops.push((op, write));
        true
    }

    /// Bytes were written again. A failure is one of the segment: what it leaves of the blocks is not known.
    pub(crate) fn written_again(
        &mut self,
        no: LogNo,
        base: Offset,
        from: Pos,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        self.scrub.busy = false;
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        segment.readers = segment.readers.saturating_sub(1);
        match result {
            Ok(_) => self.stats.scrub_mended += 1,
            Err(DiskError::NoSpace) => {}
            Err(_) => {
                self.fence_partition(no, FenceReason::SegmentFailed, out);
                // So that snapshots carry them from memory.
                if let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base))
                    && segment.state() != SegmentState::Sealed
                {
                    segment.written = segment.written.min(from);
                }
            }
        }
    }

    fn note_unreadable(&mut self, now: Now, no: LogNo, base: Offset, from: Pos, to: Pos, out: &mut Outbox) {
        let Some(segment) = self.log(no).and_then(|log| log.segment(base)) else {
            return;
        };
        let IndexState::Ready(builder) = &segment.index else {
            return;
        };
        let Some(interval) = builder.index().covering(from) else {
            return;
        };
        let damage = Damage {
            offsets: interval.first.0..interval.next.0,
            segment: base,
            bytes: from.0..to.0,
            cause: Cause::Unreadable,
            since_ms: 0,
        };
        self.note_unread(now, no, damage, out);
    }

    /// The device does not read a range of a segment. Only a sealed one can be written anew.
    pub(crate) fn note_unread(&mut self, now: Now, no: LogNo, damage: Damage, out: &mut Outbox) {
        let base = damage.segment;
        self.note_damage(now, no, damage);
        let is_open =
            |log: &&Log| log.state == LogState::Open && log.fenced.is_none() && log.active().base == base;
        if self.log(no).filter(is_open).is_some() {
            self.roll(no, out);
        }
    }

    /// The damage at the scan's position that the disk may have mended.
    fn damage_to_recheck(&self, scan: &Scan) -> Option<Damage> {
        let log = self.log(scan.log)?;
        log.damage_on_disk(scan.segment, scan.pos)
            .filter(|damage| is_worth_a_look(log, damage))
            .cloned()
    }

    /// Bytes that were damaged were read again: when the first batch is whole, the damage is forgotten and the index made
    /// anew, which finds what is left of it.
    fn recheck(&mut self, scan: &mut Scan, damage: Damage, bytes: &BufSlice) {
        let (no, base) = (scan.log, scan.segment);
        let Some(log) = self.log_mut(no) else { return };
        let fits = |h: &batch::BatchHeader| {
            h.base_offset.0 == damage.offsets.start
                && h.next_offset().0 <= damage.offsets.end
                && h.size as u64 <= damage.bytes.end - damage.bytes.start
        };
        let header = batch::peek(bytes).filter(fits);
        if let Some(header) = header.filter(|h| h.size > bytes.len() && scan.needed < h.size as u64) {
            scan.needed = header.size as u64;
            return;
        }
        let whole = header.and_then(|h| Some((bytes.get(..h.size)?, h.base_offset, h.next_offset())));
        if !whole.is_some_and(|(batch, first, next)| batches_are_good(log, batch, first, Some(next))) {
            scan.go_on_at(Pos(damage.bytes.end));
            return;
        }
        tracing::info!(partition = %log.id, topic = %log.name, from = damage.offsets.start, to = damage.offsets.end,
            segment = base.0, at = damage.bytes.start, "previously damaged offsets are intact again");
        log.damage.retain(|known| *known != damage);
        self.stats.scrub_healed += 1;
        // So that the next start does not remember it.
        self.request_checkpoint();
        self.make_index_anew(no, base);
        scan.go_on_at(Pos(damage.bytes.start));
    }

    /// What the index says of some bytes is not, or no longer, true: a walk decides, and the file is written again.
    pub(crate) fn make_index_anew(&mut self, no: LogNo, base: Offset) {
        self.drop_index(no, base);
        if let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) {
            segment.index_sealed = false;
        }
    }

    /// Leaves a segment as it was found: its file closed, its index not in memory.
    fn leave_segment(&mut self, scan: &mut Scan, out: &mut Outbox) {
        let (no, base) = (scan.log, scan.segment);
        let (opened, loaded) = (scan.opened.take(), std::mem::take(&mut scan.loaded));
        self.scrub.judged = None;
        let Some(log) = self.log_mut(no) else { return };
        let waited_for = !log.waiting.is_empty();
        let Some(segment) = log.segment_mut(base) else {
            return;
        };
        if segment.readers > 0 || segment.is_loading() {
            return;
        }
        if loaded && segment.state() == SegmentState::Sealed && segment.index_sealed {
            segment.index = IndexState::Unloaded;
            segment.index_sealed = false;
            segment.index_blocks = 0;
        }
        // What was written through a descriptor is synced before it closes; one through which place was made is counted on.
        let untouched = opened == Some(segment.submitted)
            && segment.allocating.is_none()
            && (segment.state() == SegmentState::Sealed || segment.allocated == Pos(0))
            && segment.in_flight.is_empty()
            && !segment.cutting;
        if let FileState::Open(file) = segment.file
            && untouched
            && !waited_for
        {
            segment.file = FileState::Closed;
            self.reads.is_closed(no, base);
            self.close_file(file, out);
        }
    }
}

/// Bytes of a segment that are in its file.
fn on_disk(segment: &Segment) -> u64 {
    segment.written.min(segment.end()).0
}

/// Whether the disk may have the bytes after all: not those that were lost before, and nobody wants what was given up.
fn is_worth_a_look(log: &Log, damage: &Damage) -> bool {
    damage.cause == Cause::Rotten && log.given_up_at(Offset(damage.offsets.start)).is_none()
}

impl Log {
    /// These bytes of a segment are right: forgets what was said against them. How many damaged ranges that were.
    fn heal(&mut self, segment: Offset, bytes: Range<u64>) -> u64 {
        let is_in =
            |d: &Damage| d.segment == segment && bytes.start <= d.bytes.start && d.bytes.end <= bytes.end;
        let given_up = &self.given_up;
        let healed = |d: &Damage| {
            let wanted = !given_up
                .iter()
                .any(|range| range.offsets.contains(&d.offsets.start));
            d.cause == Cause::Rotten && is_in(d) && wanted
        };
        let before = self.damage.len();
        self.damage.retain(|d| !healed(d));
        self.unreadable.retain(|d| !is_in(d));
        (before - self.damage.len()) as u64
    }

    /// The damaged range that holds this byte of a segment.
    fn damage_on_disk(&self, segment: Offset, pos: Pos) -> Option<&Damage> {
        self.damage
            .iter()
            .find(|damage| damage.segment == segment && damage.bytes.contains(&pos.0))
    }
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

/// Where the next damage of the segment begins that the disk may have mended.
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
