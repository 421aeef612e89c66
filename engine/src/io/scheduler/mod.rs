//! The I/O scheduler: decides when background work reaches the device. Sans-IO; see `docs/internals/storage.md`.
//!
//! Journal writes are never queued. The scheduler only delays and splits other operations, as a device might, so
//! durability does not depend on it.

mod device;
mod job;
mod pacer;
mod producers;
mod rounds;
mod shrink;
#[cfg(test)]
mod tests;
mod traffic;
mod window;
mod write_budget;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;

pub use device::DeviceQueue;
use device::Ticket;
use job::Job;
use pacer::Pacer;
use producers::{BatchEnd, Producers};
pub(crate) use rounds::Preparing;
use shrink::ShrinkStep;
pub(crate) use traffic::{Traffic, TrafficMeter};
use window::Window;

use crate::io::{Completion, DiskOp, OpId};
use crate::limits::BLOCK;

/// The device counts as contended for about this long after an append that a producer waits for.
const CONTENDED_NS: u64 = 200_000_000;
/// After write-back has fallen behind, it keeps up with the journal for this long, or until producers pause. If it yielded
/// again after each checkpoint, it would have to catch up in bursts of several megabytes ahead of the journal.
const KEEP_UP_NS: u64 = 10_000_000_000;
/// An operation is considered hung after this long, unless the usual one takes nearly as long. It then leaves the window.
const HUNG_NS: u64 = 50_000_000;
/// A producer that was just acknowledged may send more within this time.
const QUIET_NS: u64 = 100_000;
/// The cost of the smallest operation and of a sync, in bytes.
const MIN_COST: u64 = 16 << 10;
const SYNC_COST: u64 = 64 << 10;
const MAX_WRITE: u64 = 1 << 20;
const MAX_CREDIT: f64 = (2 << 20) as f64;
/// What the producers' write-back may have in flight. It needs no steering by delay: its backlog raises this until it keeps up.
const WRITE_BACK_BYTES: u64 = 768 << 10;
/// The least piece of a catch-up extent, each of which also costs a commit of the file system.
const EXTENT_BYTES: u64 = 512 << 10;

/// The scheduling class of a disk operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum IoClass {
    /// Journal writes, which acknowledgements wait for.
    Journal,
    /// Segments and snapshots.
    WriteBack,
    /// Consumers and lookups.
    Read,
    /// Replicas outside the ISR, and repair.
    CatchUp,
    Scrub,
    Deletion,
    Compaction,
}

/// The weight of each class: its share relative to the others, and the bytes that it may transfer per byte of a busy journal. Only the
/// window limits reads and catch-up. The backlog of write-back decides its weight.
const WEIGHTS: [f64; 7] = [0.0, 1.0, 1.0, 0.5, 0.125, 0.25, 0.5];

#[derive(Debug, Default)]
struct Class {
    queue: VecDeque<Job>,
    /// Bytes that the class may issue while the journal is busy.
    credit: f64,
    /// The work done so far, divided by the weight. The class with the lowest value goes next.
    virtual_time: f64,
}

#[derive(Debug)]
struct InFlightOp {
    job: Job,
    ticket: Option<Ticket>,
    since: u64,
    is_shrink: bool,
}

#[derive(Debug)]
struct JournalWrite {
    id: OpId,
    bytes: u64,
    since: u64,
    /// A write that is mostly catch-up fills the window, but does not wait for it.
    ticket: Option<Ticket>,
}

/// The current limits for write-back.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    pub(crate) piece: u64,
    pub(crate) depth: usize,
    /// Whether to sync the writes. Set when no journal write is about to flush the device's cache: the next one would
    /// otherwise wait for all the data that accumulates there.
    pub(crate) sync: bool,
}

#[derive(Debug, Default)]
pub(crate) struct IoScheduler {
    device: DeviceQueue,
    producers: Producers,
    pacer: Pacer,
    shrink: ShrinkStep,
    now: u64,
    classes: [Class; WEIGHTS.len()],
    write_back_weight: f64,
    virtual_time: f64,
    /// The next operation outside the window and in it. Each waits for its ticket to be admitted.
    next: [Option<(InFlightOp, DiskOp)>; 2],
    /// Background operations that are queued or in flight. Most turns have none.
    jobs: usize,
    /// How many of them delete.
    deletions: usize,
    flights: BTreeMap<OpId, InFlightOp>,
    /// The usual duration of one.
    operation_ns: u64,
    /// Journal writes in flight, oldest first.
    journal: Vec<JournalWrite>,
    journal_done_at: u64,
    /// Until then write-back has a weight of at least 1.
    keeps_up_until: u64,
    /// Catch-up bytes that were accepted beside the producers' since the last journal write completed.
    catch_up_bytes: u64,
    /// Until then, the shard writes mostly for replicas that catch up.
    catches_up_until: u64,
    /// Whether producers put much into the last journal write. Otherwise they gain more from an idle device than from a fair share.
    is_heavy: bool,
}

impl IoScheduler {
    pub(crate) fn share(&mut self, device: DeviceQueue) {
        device.rounds().add_member();
        self.device = device;
    }

    #[inline]
    pub(crate) fn device(&self) -> &DeviceQueue {
        &self.device
    }

    fn window(&self) -> &Window {
        &self.device.0.window
    }

    /// Begins a turn. The caller derives `write_back_weight` from the write-back backlog.
    pub(crate) fn advance(&mut self, now: u64, write_back_weight: f64) {
        self.now = now;
        if write_back_weight > 1.0 {
            self.keeps_up_until = now + KEEP_UP_NS;
        }
        self.write_back_weight = write_back_weight.max(f64::from(now < self.keeps_up_until));
        if self.jobs > 0 {
            let hung_ns = self.hung_ns();
            let hung = self.flights.values_mut().filter(|it| now >= it.since + hung_ns);
            hung.for_each(|flight| flight.ticket = None);
        }
    }

    fn hung_ns(&self) -> u64 {
        HUNG_NS.max(4 * self.operation_ns)
    }

    fn weight(&self, class: usize) -> f64 {
        if class == IoClass::WriteBack as usize { self.write_back_weight } else { WEIGHTS[class] }
    }

    pub(crate) fn set_time(&mut self, now: u64) {
        self.now = now;
    }

    /// Records an accepted append that a producer waits for.
    #[inline(always)]
    pub(crate) fn note_append(&mut self, now: u64, batch: BatchEnd, bytes: u64) {
        self.shrink.appended += if self.deletions > 0 { bytes } else { 0 };
        self.producers.on_append(now, &self.device.0, batch, bytes);
        // Update the shared value rarely, because every shard reads it.
        if self.device.0.contended_until.load(Relaxed) < now + CONTENDED_NS / 2 {
            self.device.0.contended_until.store(now + CONTENDED_NS, Relaxed);
        }
    }

    /// Records any other accepted append.
    pub(crate) fn note_catch_up(&mut self, now: u64, bytes: u64, is_journaled: bool) {
        let is_busy = self.producers.busy_bytes.is_some();
        self.shrink.appended += if self.deletions > 0 { bytes } else { 0 };
        // Busy producers share their waves with extents of catch-up.
        self.catch_up_bytes += if is_journaled || is_busy { bytes } else { 0 };
        self.catches_up_until = if is_busy { 0 } else { now + CONTENDED_NS };
    }

    #[inline]
    pub(crate) fn note_durable(&mut self, end: BatchEnd) {
        (self.producers).on_durable(self.now, &self.device.0, end, self.operation_ns);
    }

    /// Whether a replica that is catching up may add another batch, while `extents` bytes wait for their writes.
    pub(crate) fn admits_catch_up(&self, extents: u64) -> bool {
        let has_room = match self.producers.busy_bytes {
            // It must outpace them.
            Some(bytes) => self.catch_up_bytes < self.piece().max(2 * bytes),
            None => self.catch_up_bytes < self.piece() && extents < 4 * self.piece().max(MAX_WRITE),
        };
        !self.is_contended() || (has_room && self.catch_up_due().is_none())
    }

    /// When catch-up that was not admitted should ask again, if nothing completes before.
    pub(crate) fn catch_up_due(&self) -> Option<u64> {
        Some(self.window().probes_until()).filter(|until| *until > self.now)
    }

    /// Whether background writes should go one at a time.
    pub(crate) fn is_pacing(&self) -> bool {
        !self.is_heavy && self.is_contended()
    }

    pub(crate) fn is_contended(&self) -> bool {
        self.now < self.device.0.contended_until.load(Relaxed)
    }

    /// Whether producers send more than write-back can write in their pauses.
    pub(crate) fn is_write_back_behind(&self) -> bool {
        self.now < self.keeps_up_until && self.is_contended()
    }

    /// Write-back is the producers' own cost, unless catch-up causes it. A fixed window bounds it too.
    fn is_in_window(&self, class: IoClass) -> bool {
        class != IoClass::WriteBack || self.now < self.catches_up_until || self.window().fixed.is_some()
    }

    /// Bytes that may be in flight in a lane. As write-back falls behind, it takes from the window, or busy producers would run out of room.
    fn limit(&self, is_in_window: bool) -> u64 {
        let (window, urgency) = (self.window(), self.write_back_weight.max(1.0).powi(2));
        let bytes = if !self.is_contended() {
            window.fixed.map_or(window::MAX_BYTES, |bytes| 16 * bytes)
        } else if !is_in_window || window.fixed.is_some() {
            let journal: u64 = self.journal.iter().map(|write| write.bytes).sum();
            ((window.fixed.unwrap_or(WRITE_BACK_BYTES) as f64 * urgency) as u64).max(2 * journal)
        } else if self.producers.busy_bytes.is_some() {
            ((window.bytes() as f64 / urgency) as u64).max(MIN_COST)
        } else {
            window.bytes()
        };
        bytes / BLOCK as u64 * BLOCK as u64
    }

    /// The maximum size of a background operation. It may fill the window, because each also costs the device a fixed time.
    pub(crate) fn piece(&self) -> u64 {
        self.limit(true)
    }

    pub(crate) fn extent_piece(&self) -> u64 {
        self.piece().max(self.window().fixed.map_or(EXTENT_BYTES, |_| 0))
    }

    /// The next step by which to shrink a deleted file. Deletion hurries if space `is_short`.
    pub(crate) fn shrink_bytes(&self, is_short: bool) -> u64 {
        if self.is_contended() && !is_short {
            self.shrink.bytes().next_multiple_of(BLOCK as u64)
        } else {
            shrink::MAX_BYTES
        }
    }

    pub(crate) fn is_queued(&self, class: IoClass) -> bool {
        let mut next = self.next.iter().flatten();
        !self.classes[class as usize].queue.is_empty() || next.any(|(next, _)| next.job.class == class)
    }

    /// When write-back may next issue a write, if nothing completes before. Write-back checks this instead of queueing,
    /// because waiting makes its writes larger.
    pub(crate) fn write_back_due(&self) -> Option<u64> {
        if self.is_queued(IoClass::WriteBack) {
            return None;
        }
        let due = if self.journal.is_empty() && self.write_back_weight <= 1.0 {
            self.journal_done_at + QUIET_NS
        } else {
            self.earliest_start(IoClass::WriteBack)?
        };
        Some(due.max(if self.is_write_back_paced() { self.pacer.due() } else { 0 }))
    }

    /// Whether write-back follows the producers in small pieces.
    fn is_write_back_paced(&self) -> bool {
        self.write_back_weight <= 1.0 && (self.journal.is_empty() || !self.is_heavy) && self.is_contended()
    }

    pub(crate) fn write_back_pace(&self, calm_bytes: u64, depth: usize) -> Option<Pace> {
        self.write_back_due().filter(|due| *due <= self.now)?;
        let sync = self.journal.is_empty() && self.write_back_weight <= 1.0;
        // At least two pieces fit the limit, so the device always has the next one queued.
        let piece = 1 << (self.limit(self.is_in_window(IoClass::WriteBack)) / 2).ilog2();
        let (piece, depth, sync) = if self.is_write_back_paced() {
            (calm_bytes, 1, sync && self.pacer.wants_sync())
        } else {
            (
                MAX_WRITE.min(piece),
                if sync { depth.min(4) } else { depth },
                sync,
            )
        };
        Some(Pace { piece, depth, sync })
    }

    /// Records an issued write-back, and the dirty bytes at that time.
    pub(crate) fn note_write_back(&mut self, bytes: u64, backlog: u64) {
        self.pacer.spend(bytes, backlog);
    }

    /// Adds a journal operation to `ops` at once, and queues any other for `dispatch`.
    pub(crate) fn submit(&mut self, class: IoClass, id: OpId, op: DiskOp, ops: &mut Vec<(OpId, DiskOp)>) {
        if class == IoClass::Journal {
            self.note_journal_write(id, &op);
            return ops.push((id, op));
        }
        let state = &mut self.classes[class as usize];
        // An idle class does not accumulate a lead over the others.
        state.virtual_time = state.virtual_time.max(self.virtual_time);
        state.queue.push_back(Job {
            id,
            class,
            remaining: Some(op),
            gathered: None,
        });
        self.jobs += 1;
        self.deletions += usize::from(class == IoClass::Deletion);
    }

    pub(crate) fn note_journal_write(&mut self, id: OpId, op: &DiskOp) {
        let DiskOp::Write { bufs, .. } = op else { return };
        let (bytes, since) = (bufs.iter().map(|buf| buf.len() as u64).sum(), self.now);
        if self.journal.is_empty() && since >= self.journal_done_at + CONTENDED_NS {
            self.keeps_up_until = 0;
        }
        let is_catch_up = since < self.catches_up_until && bytes > MIN_COST;
        let mut ticket = is_catch_up.then(|| Ticket::take(&self.device.0.background, bytes));
        ticket.iter_mut().for_each(Ticket::start);
        self.journal.push(JournalWrite {
            id,
            bytes,
            since,
            ticket,
        });
    }

    /// The earliest time at which a class may start an operation; `None` if it must wait for a journal write to complete.
    fn earliest_start(&self, class: IoClass) -> Option<u64> {
        let is_free =
            matches!(class, IoClass::Read | IoClass::CatchUp) || self.classes[class as usize].credit > 0.0;
        match self.journal.first().filter(|_| !is_free) {
            Some(oldest) => (class != IoClass::Scrub).then_some(oldest.since + HUNG_NS),
            None => Some(0),
        }
    }

    fn waiting_classes(&self, is_in_window: bool) -> impl Iterator<Item = (usize, u64)> {
        let waiting = self.classes.iter().filter_map(|it| Some(it.queue.front()?.class));
        waiting
            .filter(move |class| self.is_in_window(*class) == is_in_window)
            .filter_map(|class| Some((class as usize, self.earliest_start(class)?)))
    }

    fn pick(&mut self, is_in_window: bool) -> Option<(InFlightOp, DiskOp)> {
        let open = self.waiting_classes(is_in_window).filter(|it| it.1 <= self.now);
        let time = |class: usize| self.classes[class].virtual_time;
        let (class, _) = open.min_by(|a, b| time(a.0).total_cmp(&time(b.0)))?;
        let (piece, weight) = (self.limit(is_in_window), self.weight(class));
        let state = &mut self.classes[class];
        let mut job = state.queue.pop_front()?;
        let (op, bytes) = job.next_piece(piece);
        if is_in_window {
            self.virtual_time = self.virtual_time.max(state.virtual_time);
            state.virtual_time += bytes.max(MIN_COST) as f64 / weight;
        }
        state.credit = state.credit.max(0.0) - bytes as f64;
        let lane = [&self.device.0.write_back, &self.device.0.background][usize::from(is_in_window)];
        let flight = InFlightOp {
            job,
            ticket: Some(Ticket::take(lane, bytes.max(MIN_COST.min(piece)))),
            since: self.now,
            is_shrink: matches!(op, DiskOp::Resize { .. }),
        };
        Some((flight, op))
    }

    /// Issues the operations that may start now. Call after the turn's journal writes are issued.
    #[inline]
    pub(crate) fn dispatch(&mut self, ops: &mut Vec<(OpId, DiskOp)>) {
        if self.jobs > self.flights.len() {
            self.dispatch_lane(false, ops);
            self.dispatch_lane(true, ops);
        }
    }

    fn opens_at(&self, is_in_window: bool) -> u64 {
        self.window().opens_at() * u64::from(is_in_window)
    }

    fn dispatch_lane(&mut self, is_in_window: bool, ops: &mut Vec<(OpId, DiskOp)>) {
        let lane = usize::from(is_in_window);
        while let Some((mut flight, op)) = self.next[lane].take().or_else(|| self.pick(is_in_window)) {
            let fits = |ticket: &Ticket| ticket.is_admitted(self.limit(is_in_window));
            let is_admitted = self.now >= self.opens_at(is_in_window) && flight.ticket.iter().all(fits);
            // The wait is bounded, because the shard with the earlier ticket may hang.
            if !is_admitted && self.now < flight.since + 20 * self.hung_ns() {
                self.next[lane] = Some((flight, op));
                return;
            }
            flight.since = self.now;
            flight.ticket.iter_mut().for_each(Ticket::start);
            ops.push((flight.job.id, op));
            self.flights.insert(flight.job.id, flight);
        }
    }

    /// Handles any completion of the store. Returns `None` while the operation has pieces left.
    pub(crate) fn complete(&mut self, now: u64, completion: Completion) -> Option<Completion> {
        self.now = now;
        let op = completion.op;
        if let Some(at) = self.journal.iter().position(|write| write.id == op) {
            self.end_journal_write(at);
        }
        let Some(mut flight) = self.flights.remove(&op) else {
            return Some(completion);
        };
        self.measure(&flight, now.saturating_sub(flight.since));
        let (class, result) = (flight.job.class, flight.job.complete_piece(completion.result));
        if result.is_none() {
            self.classes[class as usize].queue.push_front(flight.job);
        } else {
            self.jobs -= 1;
            self.deletions -= usize::from(class == IoClass::Deletion);
        }
        Some(Completion { op, result: result? })
    }

    fn measure(&mut self, flight: &InFlightOp, took: u64) {
        self.operation_ns = (7 * self.operation_ns + took.min(self.hung_ns())) / 8;
        if self.is_contended() && self.is_in_window(flight.job.class) {
            let cost = flight.ticket.as_ref().map_or(0, |it| it.cost);
            self.window().rest_after(self.now, cost, took.min(HUNG_NS));
            if flight.is_shrink {
                self.shrink.observe(took, self.window().allowance_ns());
            }
        }
    }

    fn end_journal_write(&mut self, at: usize) {
        let JournalWrite { bytes, ticket, .. } = self.journal.remove(at);
        self.is_heavy = bytes >= SYNC_COST && ticket.is_none();
        (self.journal_done_at, self.catch_up_bytes) = (self.now, 0);
        self.pacer.earn(self.now, bytes);
        for class in 0..WEIGHTS.len() {
            let earned = (bytes + SYNC_COST) as f64 * self.weight(class);
            let credit = &mut self.classes[class].credit;
            *credit = (*credit + earned).min((2.0 * earned).min(MAX_CREDIT));
        }
    }

    pub(crate) fn next_wake(&self) -> Option<u64> {
        if self.jobs == 0 {
            return None;
        }
        let counted = self.flights.values().filter(|flight| flight.ticket.is_some());
        let overdue = counted.map(|flight| flight.since + self.hung_ns()).min();
        // Other shards do not wake this one when they release their tickets.
        let poll_at = self.now + (self.operation_ns / 8).clamp(20_000, 1_000_000);
        let start = |is_in_window| match self.next[usize::from(is_in_window)] {
            Some(_) => Some(poll_at.max(self.opens_at(is_in_window))),
            None => self.waiting_classes(is_in_window).map(|(_, at)| at).min(),
        };
        [start(false), start(true), overdue].into_iter().flatten().min()
    }
}
