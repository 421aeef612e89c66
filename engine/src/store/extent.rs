//! Extents: large batches that skip the journal. Their whole blocks go straight to their place in the segment, each byte
//! once; the record that makes them count follows into the journal, with the bytes that fill no block.
//!
//! The journal is faster for a burst, but what lasts has to be written back as well, and then the device writes every byte
//! twice. So large batches take this way while load lasts ([`Load`]).
//!
//! Invariants: an `Extent` record enters the journal only when its write has completed (with O_DSYNC), and only for a file
//! whose name is durable; records of a log enter the journal in the order in which they were taken, so what is accepted
//! behind an extent waits for it (`Log::held`) while other logs go on; what an extent could not carry after all goes
//! through the journal like everything else, unless it is [oversized](super::oversized).

use std::collections::VecDeque;

use crate::canary::Canary;
use crate::error::FenceReason;
use crate::formats::batch::HEADER_BYTES;
use crate::io::buf::AppendBuf;
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done};
use crate::journal::commit::Effect;
use crate::journal::{Body, ExtentPlace, PlacedBatch, Record};
use crate::partition::held::{Held, Straight};
use crate::partition::requests::AppendRequest;
use crate::partition::segment::{Extent, FileState, NameState, Segment};
use crate::store::{Outbox, Pending, Store};
use crate::types::LogNo;
use crate::types::{Now, Offset, Pos};

/// Writes in flight, per shard. First writes of blocks are slower than the journal's overwrites, so there are more of them:
/// 4, 8 and 16 of 512 KiB gave 1.0, 1.1 and 1.2 times what the journal and write-back did together (2 cores, ext4).
const DEPTH: usize = 16;
/// Share of the memory for dirty bytes that batches on their way to their segments may use up. More would wait longer, gain
/// nothing, and be in the way of the next checkpoint, which has to see them written.
const BACKLOG_SHARE: u64 = 8;
/// Without a large batch for so long, load has paused.
const PAUSE_NS: u64 = 50_000_000;

/// Tells a burst from load that lasts.
#[derive(Debug, Default)]
struct Load {
    /// Bytes of large batches since the last pause.
    bytes: u64,
    /// Mono time of the last one.
    last: u64,
}

impl Load {
    /// Counts a large batch; whether more than `burst` bytes came without a pause. It is none while the shard has much to
    /// write back (`behind`): the next burst would find no room.
    fn lasts(&mut self, now: Now, len: u64, burst: u64, behind: bool) -> bool {
        let paused = now.mono.saturating_sub(self.last) > PAUSE_NS;
        if paused && !behind {
            self.bytes = 0;
        }
        self.last = now.mono;
        self.bytes = self.bytes.saturating_add(len);
        self.bytes > burst
    }
}

/// Blocks to be written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted {
    pub(crate) log: LogNo,
    pub(crate) segment: Offset,
    pub(crate) from: Pos,
    pub(crate) to: Pos,
    class: IoClass,
    is_oversized: bool,
}

impl Wanted {
    fn len(&self) -> u64 {
        self.to.0 - self.from.0
    }
}

/// Extents of a shard.
#[derive(Debug, Default)]
pub(crate) struct Extents {
    load: Load,
    /// Not issued yet, in the order of acceptance.
    queue: VecDeque<Wanted>,
    /// In flight, with the mono time at which their last piece was issued.
    flight: VecDeque<(Wanted, u64)>,
    /// Bytes of both.
    pub(crate) backlog: u64,
    /// Logs whose held records need not wait any more.
    released: Vec<LogNo>,
}

impl Extents {
    /// Whether nothing is on its way.
    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.flight.is_empty() && self.released.is_empty()
    }

    /// Nothing more is issued, for the shard is fenced: what waits will never be written.
    pub(crate) fn abandon(&mut self) {
        self.backlog -= self.queue.drain(..).map(|wanted| wanted.len()).sum::<u64>();
        self.released.clear();
    }

    fn place_in_flight(&self, extent: &Wanted) -> Option<usize> {
        let key = |wanted: &Wanted| (wanted.log, wanted.segment, wanted.from);
        self.flight
            .iter()
            .position(|(wanted, _)| key(wanted) == key(extent))
    }

    /// Another piece of it is issued now.
    fn touch(&mut self, extent: &Wanted, now: Now) {
        if let Some(at) = self.place_in_flight(extent) {
            self.flight[at].1 = now.mono;
        }
    }

    /// It is in flight no more.
    fn end(&mut self, extent: &Wanted) {
        if let Some(at) = self.place_in_flight(extent) {
            self.flight.remove(at);
            self.backlog -= extent.len();
        }
    }

    /// Mono time at which the oldest write in flight was issued.
    pub(crate) fn oldest_issue(&self) -> Option<u64> {
        self.flight.iter().map(|(_, issued)| *issued).min()
    }
}

impl Store {
    /// Hands a record of a log to the group commit, behind what of the log waits for its extents.
    pub(crate) fn journal(&mut self, now: Now, no: LogNo, record: Record, body: Body, effect: Effect) {
        if self.log(no).is_none_or(|log| log.held.is_empty()) {
            self.commit.push(now, record, body, effect);
            return;
        }
        let held = Held {
            record,
            body,
            effect,
            straight: None,
        };
        self.hold(now, no, held);
    }

    fn hold(&mut self, now: Now, no: LogNo, held: Held) {
        self.commit.promise_room(held.room());
        if let Some(log) = self.log_mut(no) {
            log.held.push_back(held);
        }
        self.release(now, no);
    }

    /// Gives the journal every held record of a log that nothing before it keeps back.
    pub(crate) fn release(&mut self, now: Now, no: LogNo) {
        while let Some(log) = self.log_mut(no)
            && log.held.front().is_some_and(Held::is_ready)
            && let Some(held) = log.held.pop_front()
        {
            self.commit.take_room(held.room());
            let (record, body) = match held.straight {
                Some(straight) => {
                    self.commit.carry(straight.place.to.0 - straight.place.from.0);
                    (straight.record, Body::Inline(vec![straight.rest]))
                }
                None => (held.record, held.body),
            };
            self.commit.push(now, record, body, held.effect);
        }
    }

    /// Whether a batch takes the straight way.
    pub(crate) fn goes_straight(
        &mut self,
        now: Now,
        no: LogNo,
        request: &AppendRequest,
        out: &mut Outbox,
    ) -> bool {
        let len = request.batch.len();
        if self.is_oversized(len) {
            return true;
        }
        if len < self.cfg.extent_bytes.max(ExtentPlace::LEAST) {
            return false;
        }
        let behind = self.write_back.dirty > self.cfg.burst_bytes / 4 || self.waiting_bytes > 0;
        let lasts = self
            .extents
            .load
            .lasts(now, len as u64, self.cfg.burst_bytes, behind);
        (lasts || !request.is_awaited) && self.has_durable_name(no, out)
    }

    /// Whether a batch of `len` bytes has to wait until others are in their segments.
    pub(crate) fn is_straight_way_full(&self, len: usize) -> bool {
        let is_large = len >= self.cfg.extent_bytes.max(ExtentPlace::LEAST) || self.is_oversized(len);
        is_large && self.extents.backlog > self.cfg.dirty_bytes / BACKLOG_SHARE
    }

    /// Whether the active segment's name is durable; sees to it when it is not.
    pub(super) fn has_durable_name(&mut self, no: LogNo, out: &mut Outbox) -> bool {
        if self.cfg.has(Canary::ExtentWithoutName) {
            return true;
        }
        let Some(log) = self.log_mut(no) else { return false };
        let dir = log.dir();
        let active = log.active_mut();
        if active.name == NameState::Unsynced {
            let paths = ["logs".to_owned(), dir];
            active.name = NameState::Syncing(paths.len() as u8);
            let base = active.base;
            for path in paths {
                let op = self.ops.id(Pending::SyncName { log: no, base });
                out.ops.push((op, DiskOp::SyncDir { path }));
            }
            return false;
        }
        active.name == NameState::Durable
    }

    pub(crate) fn name_synced(
        &mut self,
        now: Now,
        no: LogNo,
        base: Offset,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let segment = self.log_mut(no).and_then(|log| log.segment_mut(base));
        let left = match segment.as_ref().map(|segment| segment.name) {
            Some(NameState::Syncing(left)) => left,
            _ => 0,
        };
        match (result, segment) {
            (Ok(_), Some(segment)) => {
                segment.name = match left {
                    0 | 1 => NameState::Durable,
                    left => NameState::Syncing(left - 1),
                }
            }
            // The directory was set aside meanwhile.
            (Ok(_) | Err(DiskError::NotFound), _) => {}
            // What the kernel dropped is not known, and it will not tell the next checkpoint.
            (Err(_), _) => self.fence_shard(FenceReason::SyncFailed, out),
        }
        self.drain_waiting(now, no, out);
    }

    /// Takes a batch at the end of the active segment on its way. `body` is what the journal gets if that fails.
    pub(crate) fn hold_extent(
        &mut self,
        now: Now,
        no: LogNo,
        batch: PlacedBatch,
        body: Body,
        effect: Effect,
        class: IoClass,
    ) {
        let Some(log) = self.log(no) else { return };
        let is_oversized = self.is_oversized(batch.len as usize);
        let straight = Straight::of(log.active(), batch, is_oversized);
        let body = if is_oversized { Body::None } else { body };
        let wanted = Wanted {
            log: no,
            segment: batch.segment,
            from: straight.place.from,
            to: straight.place.to,
            class,
            is_oversized,
        };
        self.extents.backlog += wanted.len();
        self.extents.queue.push_back(wanted);
        let straight = Some(straight);
        self.hold(
            now,
            no,
            Held {
                record: Record::Append { batch },
                body,
                effect,
                straight,
            },
        );
    }

    /// Issues extents while there is room in flight.
    pub(crate) fn pump_extents(&mut self, now: Now, out: &mut Outbox) {
        for no in std::mem::take(&mut self.extents.released) {
            self.release(now, no);
        }
        while self.fenced.is_none() && self.extents.flight.len() < DEPTH {
            let Some(wanted) = self.extents.queue.pop_front() else {
                return;
            };
            self.write_extent(now, wanted, out);
        }
    }

    fn write_extent(&mut self, now: Now, wanted: Wanted, out: &mut Outbox) {
        let Wanted {
            log: no,
            segment: base,
            from,
            to,
            ..
        } = wanted;
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            self.extents.backlog -= wanted.len();
            return;
        };
        segment.extents.push_back(Extent {
            from,
            to,
            written: false,
        });
        self.extents.flight.push_back((wanted, now.mono));
        self.write_extent_piece(wanted, from, out);
        if self.cfg.has(Canary::ExtentBeforeWritten) {
            self.extent_is_there(no, base, from, true);
            self.release(now, no);
        }
    }

    /// Writes an extent on from `at`: all that is left, but while it is the only one a piece, so that a small write of the journal or
    /// of another process waits for no more than that. Beside 280 MB/s in pieces of 128 KiB the p99 of such writes was 1.5 times
    /// that on an idle device, beside whole ones of 512 KiB 4 times, and the extents took 10 % longer (ext4).
    fn write_extent_piece(&mut self, extent: Wanted, at: Pos, out: &mut Outbox) {
        let to = extent.to;
        let is_alone = self.extents.queue.is_empty() && self.extents.flight.len() == 1;
        let end = if is_alone {
            to.min(at.plus(self.cfg.calm_bytes))
        } else if extent.class == IoClass::CatchUp {
            to.min(at.plus(self.io.piece()))
        } else {
            to
        };
        let Some(segment) = self.log(extent.log).and_then(|log| log.segment(extent.segment)) else {
            unreachable!("a segment stays while one of its extents is in flight");
        };
        let FileState::Open(file) = segment.file else {
            unreachable!("a batch was accepted into the file, which stays open until the segment is sealed");
        };
        let write = DiskOp::Write {
            file,
            pos: at.0,
            bufs: segment.tail.slices(at, end),
            sync: true,
        };

        self.schedule(extent.class, Pending::Extent { extent, end }, write, out);
    }

    /// An extent is written up to `end`, or failed.
    pub(crate) fn extent_written(
        &mut self,
        now: Now,
        extent: Wanted,
        end: Pos,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let log = self
            .log(extent.log)
            .filter(|log| log.fenced.is_none() || extent.is_oversized);
        let goes_on = self.fenced.is_none() && log.is_some_and(|log| log.segment(extent.segment).is_some());
        if result.is_ok() && end < extent.to && goes_on {
            self.extents.touch(&extent, now);
            self.write_extent_piece(extent, end, out);
            return;
        }
        self.extent_done(now, extent, result.map(|_| end == extent.to), out);
    }

    /// Nothing of an extent is in flight any more; whether it is written.
    fn extent_done(&mut self, now: Now, extent: Wanted, result: Result<bool, DiskError>, out: &mut Outbox) {
        let Wanted {
            log: no,
            segment: base,
            from,
            ..
        } = extent;
        self.extents.end(&extent);
        let written = result == Ok(true);
        if let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) {
            segment.extent_ended(from, written);
        }
        if extent.is_oversized && !written {
            return self.fence_shard(FenceReason::JournalFailed, out);
        }
        self.extent_is_there(no, base, from, written);
        match result {
            Ok(true) => {
                self.stats.extents += 1;
                self.stats.extent_bytes += extent.len();
            }
            // Its partition was fenced on the way; or write-back meets the same trouble next, and knows what to do.
            Ok(false) | Err(DiskError::NoSpace | DiskError::TooManyFiles) => {}
            Err(_) => self.fence_partition(no, FenceReason::SegmentFailed, out),
        }
        self.release(now, no);
        self.pass_extents(no, base, out);
        self.queue_write_back(no);
    }

    /// The held batch whose blocks begin at `from` needs to wait no longer: it is in its segment, or has to take the
    /// journal.
    fn extent_is_there(&mut self, no: LogNo, base: Offset, from: Pos, written: bool) {
        let Some(log) = self.log_mut(no) else { return };
        for held in &mut log.held {
            let Some(straight) = &mut held.straight else {
                continue;
            };
            if (straight.segment, straight.place.from) != (base, from) {
                continue;
            }
            match written {
                true => straight.written = true,
                false => held.straight = None,
            }
        }
    }

    /// What of a log waits for extents goes through the journal instead: its segment failed, or it is to be dropped.
    pub(crate) fn give_up_extents(&mut self, no: LogNo) {
        let extents = &mut self.extents;
        let is_given_up = |wanted: &Wanted| wanted.log == no && !wanted.is_oversized;
        let given_up = extents.queue.iter().filter(|wanted| is_given_up(wanted));
        extents.backlog -= given_up.map(Wanted::len).sum::<u64>();
        extents.queue.retain(|wanted| !is_given_up(wanted));
        let Some(log) = self.log_mut(no) else { return };
        for held in log
            .held
            .iter_mut()
            .filter(|held| !held.is_ready() && !held.is_oversized())
        {
            held.straight = None;
        }
        if !log.held.is_empty() {
            self.extents.released.push(no);
        }
    }

    /// Lets write-back of a segment go on behind its extents.
    pub(crate) fn pass_extents(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        let before = segment.written;
        segment.pass_extents();
        if segment.written > before {
            self.written_moved(no, base, before, out);
        }
    }
}

impl Straight {
    /// What the journal gets of a batch at the end of `segment`.
    fn of(segment: &Segment, batch: PlacedBatch, is_oversized: bool) -> Straight {
        let place = ExtentPlace::of(&batch).expect("the caller looked at the length");
        let slices = |from, to| segment.tail.slices(from, to);
        let mut rest = AppendBuf::with_capacity(HEADER_BYTES + place.rest);
        let header = slices(batch.pos, batch.pos.plus(HEADER_BYTES as u64));
        let behind = slices(place.to, batch.end());
        header.iter().chain(&behind).for_each(|slice| rest.append(slice));
        Straight {
            record: Record::Extent { batch },
            rest: rest.freeze(),
            segment: batch.segment,
            place,
            written: false,
            is_oversized,
        }
    }
}
