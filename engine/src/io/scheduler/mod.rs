//! The I/O scheduler: decides when background work reaches the device. Sans-IO; see `docs/internals/storage.md`.
//!
//! Journal writes are never queued. The scheduler only delays and splits other operations, as a device might, so
//! durability does not depend on it.

mod backoff;
mod device;
mod duty;
mod job;
mod pacer;
mod rounds;
#[cfg(test)]
mod tests;
mod write_budget;

use std::collections::{BTreeMap, VecDeque};

use backoff::Backoff;
pub use device::DeviceQueue;
use device::Ticket;
use duty::DutyCycle;
use job::Job;
use pacer::Pacer;
pub(crate) use rounds::Preparing;

use crate::io::{Completion, DiskOp, Done, OpId};
use crate::limits::BLOCK;

/// The device counts as contended for about this long after an append that a producer waits for.
const CONTENDED_NS: u64 = 200_000_000;
/// After write-back has fallen behind, it keeps up with the journal for this long, or until producers pause. If it yielded
/// again after each checkpoint, it would have to catch up in bursts of several megabytes ahead of the journal.
const KEEP_UP_NS: u64 = 10_000_000_000;
/// The limit is multiplied by this while the device is not contended.
const IDLE_FACTOR: u64 = 16;
/// An operation that takes longer is considered hung, and no longer counts against the limit.
const HUNG_NS: u64 = 50_000_000;
/// The polling interval for a waiting ticket: other shards do not wake this one when they release theirs.
const POLL_NS: u64 = 100_000;
/// A producer that was just acknowledged may send more within this time.
const QUIET_NS: u64 = 100_000;
/// Reads and catch-up yield to a busy journal for this long. After that, only the limit restricts them.
const YIELD_NS: u64 = 1_000_000;
/// How long deletion waits for a gap between the journal writes of light producers.
const GAP_WAIT_NS: u64 = 3_000_000;
/// The cost of the smallest operation and of a sync, in bytes.
const MIN_COST: u64 = 16 << 10;
const SYNC_COST: u64 = 64 << 10;
/// A pause of catch-up or compaction ends once producers have appended this much, because both must outpace producers.
const MAX_PRODUCED_PER_PAUSE: u64 = 32 << 10;
const MAX_WRITE: u64 = 1 << 20;
const MAX_CREDIT: f64 = (2 << 20) as f64;
/// The minimum and maximum step by which a deleted file is shrunk, in bytes.
const SHRINK_RANGE: (u64, u64) = (128 << 10, 32 << 20);
/// The target duration of one shrink step on a contended device.
const SHRINK_NS: u64 = 250_000;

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

/// The weight of each class: the bytes that it may transfer per byte of a busy journal, and its share relative to other
/// classes.
const WEIGHTS: [f64; 7] = [0.0, 1.0, 1.0, 0.5, 0.125, 0.25, 0.5];

#[derive(Debug, Default)]
struct Class {
    queue: VecDeque<Job>,
    weight: f64,
    /// Bytes that the class may issue while the journal is busy.
    credit: f64,
    /// The work done so far, divided by the weight. The class with the lowest value goes next.
    virtual_time: f64,
    resumes_at: u64,
    /// Bytes that producers have appended since the class's pause began.
    produced: u64,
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
    /// The catch-up bytes that it accounts for.
    catch_up_bytes: u64,
    since: u64,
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

#[derive(Debug)]
pub(crate) struct IoScheduler {
    device: DeviceQueue,
    duty: DutyCycle,
    backoff: Backoff,
    pacer: Pacer,
    now: u64,
    classes: [Class; WEIGHTS.len()],
    virtual_time: f64,
    /// The next operation, which waits for its ticket to be admitted.
    next: Option<(InFlightOp, DiskOp)>,
    /// Background operations that are queued or in flight. Most turns have none.
    jobs: usize,
    /// How many of them delete.
    deletions: usize,
    flights: BTreeMap<OpId, InFlightOp>,
    /// Journal writes in flight, oldest first.
    journal: Vec<JournalWrite>,
    journal_done_at: u64,
    /// When the journal's current uninterrupted busy period began.
    busy_since: u64,
    /// Until then write-back has a weight of at least 1.
    keeps_up_until: u64,
    /// Catch-up bytes that are accepted but not durable.
    catch_up_bytes: u64,
    /// Whether producers put little into the last journal write. They then gain more from an idle device than from a
    /// fair share.
    is_light: bool,
    shrink_bytes: u64,
    /// Bytes appended during the last few steps of deletion.
    appended: u64,
}

impl IoScheduler {
    pub(crate) fn new() -> IoScheduler {
        IoScheduler {
            device: DeviceQueue::default(),
            duty: DutyCycle::default(),
            backoff: Backoff::default(),
            pacer: Pacer::default(),
            now: 0,
            classes: WEIGHTS.map(|weight| Class {
                weight,
                ..Class::default()
            }),
            virtual_time: 0.0,
            next: None,
            jobs: 0,
            deletions: 0,
            flights: BTreeMap::new(),
            journal: Vec::new(),
            journal_done_at: 0,
            busy_since: 0,
            keeps_up_until: 0,
            catch_up_bytes: 0,
            is_light: true,
            appended: 0,
            shrink_bytes: SHRINK_RANGE.0,
        }
    }

    pub(crate) fn share(&mut self, device: DeviceQueue) {
        device.rounds().add_member();
        self.device = device;
    }

    #[inline]
    pub(crate) fn device(&self) -> &DeviceQueue {
        &self.device
    }

    /// Begins a turn. The caller derives `write_back_weight` from the write-back backlog.
    pub(crate) fn advance(&mut self, now: u64, write_back_weight: f64) {
        self.now = now;
        if write_back_weight > 1.0 {
            self.keeps_up_until = now + KEEP_UP_NS;
        }
        self.classes[IoClass::WriteBack as usize].weight = match now < self.keeps_up_until {
            true => write_back_weight.max(1.0),
            false => write_back_weight,
        };
        if self.jobs == 0 {
            return;
        }
        for flight in self
            .flights
            .values_mut()
            .filter(|flight| now >= flight.since + HUNG_NS)
        {
            flight.ticket = None;
        }
    }

    pub(crate) fn set_time(&mut self, now: u64) {
        self.now = now;
    }

    /// Records an accepted append. One that no producer waits for is catch-up.
    #[inline(always)]
    pub(crate) fn note_append(&mut self, now: u64, bytes: u64, is_awaited: bool) {
        self.appended += if self.deletions > 0 { bytes } else { 0 };
        if !is_awaited {
            self.catch_up_bytes += bytes;
            return;
        }
        for class in [IoClass::CatchUp, IoClass::Compaction] {
            let class = &mut self.classes[class as usize];
            class.produced += bytes;
            if class.produced > MAX_PRODUCED_PER_PAUSE {
                class.resumes_at = 0;
            }
        }
        // Update the shared value rarely, because every shard reads it.
        if self.device.contended_until() < now + CONTENDED_NS / 2 {
            self.device.contend_until(now + CONTENDED_NS);
        }
    }

    /// Whether a replica that is catching up may add another batch to the journal, where it delays producers.
    pub(crate) fn admits_catch_up(&self) -> bool {
        match (self.is_contended(), self.is_light) {
            (false, _) => true,
            (true, false) => self.catch_up_bytes < self.piece(),
            (true, true) => self.catch_up_bytes < self.piece() / 2 && self.catch_up_resumes_at().is_none(),
        }
    }

    /// The end of the current catch-up pause, if any.
    pub(crate) fn catch_up_resumes_at(&self) -> Option<u64> {
        Some(self.classes[IoClass::CatchUp as usize].resumes_at).filter(|until| *until > self.now)
    }

    /// Whether background writes should go one at a time, with pauses between them.
    pub(crate) fn is_pacing(&self) -> bool {
        self.is_light && self.is_contended()
    }

    /// Pauses the class for a multiple of the time that its last operation took.
    fn pause_class(&mut self, class: IoClass, took: u64) {
        // Catch-up also costs the network and the CPU of two brokers.
        let factor = if class == IoClass::CatchUp { 8 } else { 3 };
        if self.is_pacing() {
            self.classes[class as usize].resumes_at =
                self.now + self.backoff.stretch(factor * took).min(HUNG_NS);
            self.classes[class as usize].produced = 0;
        }
    }

    pub(crate) fn is_contended(&self) -> bool {
        self.now < self.device.contended_until()
    }

    /// Bytes of background work that may be in flight. The limit grows with large journal writes, and when write-back
    /// falls behind.
    fn limit(&self) -> u64 {
        if !self.is_contended() {
            return self.device.limit() * IDLE_FACTOR;
        }
        let urgency = self.classes[IoClass::WriteBack as usize].weight.max(1.0);
        let journal: u64 = self.journal.iter().map(|write| write.bytes).sum();
        ((self.device.limit() as f64 * urgency * urgency) as u64).max(2 * journal)
    }

    /// The maximum size of a background operation. At least two fit the limit, so the device always has the next one
    /// queued.
    pub(crate) fn piece(&self) -> u64 {
        (1 << (self.limit() / 2).ilog2()).max(BLOCK as u64)
    }

    /// The next step by which to shrink a deleted file. Its cost depends on the file system and on discards, so it is
    /// measured.
    pub(crate) fn shrink_bytes(&self) -> u64 {
        match self.is_contended() {
            // Deletion must outpace appends, even if its steps are slow.
            true => self
                .shrink_bytes
                .max(4 * self.appended)
                .min(SHRINK_RANGE.1)
                .next_multiple_of(BLOCK as u64),
            false => SHRINK_RANGE.1,
        }
    }

    pub(crate) fn is_queued(&self, class: IoClass) -> bool {
        !self.classes[class as usize].queue.is_empty()
            || self
                .next
                .as_ref()
                .is_some_and(|(next, _)| next.job.class == class)
    }

    /// When write-back may next issue a write, if nothing completes before. Write-back checks this instead of queueing,
    /// because waiting makes its writes larger.
    pub(crate) fn write_back_due(&self) -> Option<u64> {
        if self.is_queued(IoClass::WriteBack) {
            return None;
        }
        let due = match self.journal.is_empty() && !self.is_write_back_urgent() {
            true => self.journal_done_at + QUIET_NS,
            false => self.earliest_start(IoClass::WriteBack as usize)?,
        };
        Some(match self.is_write_back_paced() {
            true => due.max(self.pacer.due()),
            false => due,
        })
    }

    fn is_write_back_urgent(&self) -> bool {
        self.classes[IoClass::WriteBack as usize].weight > 1.0
    }

    /// Whether write-back follows the producers in small pieces.
    fn is_write_back_paced(&self) -> bool {
        !self.is_write_back_urgent() && (self.journal.is_empty() || self.is_light) && self.is_contended()
    }

    pub(crate) fn write_back_pace(&self, calm_bytes: u64, depth: usize) -> Option<Pace> {
        self.write_back_due().filter(|due| *due <= self.now)?;
        let sync = self.journal.is_empty() && !self.is_write_back_urgent();
        Some(match self.is_write_back_paced() {
            true => Pace {
                piece: calm_bytes,
                depth: 1,
                sync: sync && self.pacer.wants_sync(),
            },
            false => Pace {
                piece: self.piece().min(MAX_WRITE),
                depth: if sync { depth.min(4) } else { depth },
                sync,
            },
        })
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
        state.queue.push_back(Job::new(id, class, op));
        self.jobs += 1;
        self.deletions += usize::from(class == IoClass::Deletion);
    }

    pub(crate) fn note_journal_write(&mut self, id: OpId, op: &DiskOp) {
        if let DiskOp::Write { bufs, .. } = op {
            let bytes = bufs.iter().map(|buf| buf.len() as u64).sum();
            tracing::trace!(op = id.0, bytes, ahead = ?self.flights.values().map(|flight| flight.job.class).collect::<Vec<_>>(), "journal write");
            if self.journal.is_empty() && self.now >= self.journal_done_at + QUIET_NS {
                self.busy_since = self.now;
                if self.now >= self.journal_done_at + CONTENDED_NS {
                    self.keeps_up_until = 0;
                }
            }
            let accounted: u64 = self.journal.iter().map(|write| write.catch_up_bytes).sum();
            self.journal.push(JournalWrite {
                id,
                bytes,
                catch_up_bytes: self.catch_up_bytes - accounted,
                since: self.now,
            });
        }
    }

    /// The earliest time at which a class may start an operation; `None` if it must wait for a journal write to
    /// complete.
    fn earliest_start(&self, class: usize) -> Option<u64> {
        let state = &self.classes[class];
        let pauses = class != IoClass::WriteBack as usize && self.is_contended();
        let pause = self.duty.paused_until(self.now).filter(|_| pauses);
        let mut pause_end = state.resumes_at.max(pause.unwrap_or(0));
        if class == IoClass::Deletion as usize && self.is_pacing() {
            // A shard with long turns can miss every gap.
            pause_end = self.next_gap(pause_end).min(pause_end + GAP_WAIT_NS);
        }
        match self.journal.first() {
            // A synced write leaves the device idle between its steps, which one read can use.
            Some(_) if class == IoClass::Read as usize && self.flights.is_empty() && self.next.is_none() => {
                Some(pause_end)
            }
            Some(_) if class == IoClass::Read as usize || class == IoClass::CatchUp as usize => {
                Some(pause_end.max(self.busy_since + YIELD_NS))
            }
            Some(oldest) if state.credit <= 0.0 => {
                (class != IoClass::Scrub as usize).then_some(oldest.since + HUNG_NS)
            }
            _ => Some(pause_end),
        }
    }

    /// When a step that is due at `due` is least likely to delay a journal write: just after one. It does not wait for that if
    /// the journal is silent or never rests.
    fn next_gap(&self, due: u64) -> u64 {
        if !self.journal.is_empty() {
            due.max(self.busy_since + GAP_WAIT_NS)
        } else if due.max(self.now) <= self.journal_done_at + QUIET_NS {
            due
        } else {
            due.max(self.journal_done_at + GAP_WAIT_NS)
        }
    }

    fn waiting_classes(&self) -> impl Iterator<Item = (usize, u64)> {
        let waiting = (0..self.classes.len()).filter(|class| !self.classes[*class].queue.is_empty());
        waiting.filter_map(|class| Some((class, self.earliest_start(class)?)))
    }

    fn pick(&mut self) -> Option<(InFlightOp, DiskOp)> {
        let open = self
            .waiting_classes()
            .filter(|(_, at)| *at <= self.now)
            .map(|(class, _)| class);
        let class = open.min_by(|a, b| {
            self.classes[*a]
                .virtual_time
                .total_cmp(&self.classes[*b].virtual_time)
        })?;
        let piece = self.piece();
        let state = &mut self.classes[class];
        let mut job = state.queue.pop_front()?;
        let (op, bytes) = job.next_piece(piece as usize);
        let cost = (bytes as u64).max(MIN_COST);
        self.virtual_time = self.virtual_time.max(state.virtual_time);
        state.virtual_time += cost as f64 / state.weight;
        state.credit = state.credit.max(0.0) - bytes as f64;
        let ticket = Some(self.device.take(if cost <= piece + piece / 8 {
            cost.min(piece)
        } else {
            cost
        }));
        Some((
            InFlightOp {
                job,
                ticket,
                since: self.now,
                is_shrink: matches!(op, DiskOp::Resize { .. }),
            },
            op,
        ))
    }

    /// Issues the operations that may start now. Call after the turn's journal writes are issued.
    #[inline]
    pub(crate) fn dispatch(&mut self, ops: &mut Vec<(OpId, DiskOp)>) {
        if self.jobs > self.flights.len() {
            self.dispatch_waiting(ops);
        }
    }

    fn dispatch_waiting(&mut self, ops: &mut Vec<(OpId, DiskOp)>) {
        while let Some((mut flight, op)) = self.next.take().or_else(|| self.pick()) {
            let is_admitted = flight
                .ticket
                .as_ref()
                .is_none_or(|ticket| ticket.is_admitted(self.limit()));
            // The wait is bounded, because the shard with the earlier ticket may hang.
            if !is_admitted && self.now < flight.since + 20 * HUNG_NS {
                self.next = Some((flight, op));
                return;
            }
            flight.since = self.now;
            ops.push((flight.job.id, op));
            self.flights.insert(flight.job.id, flight);
        }
    }

    /// Handles any completion of the store. Returns `None` while the operation has pieces left.
    pub(crate) fn complete(&mut self, now: u64, completion: Completion) -> Option<Completion> {
        self.now = now;
        let op = completion.op;
        if let Some(at) = self.journal.iter().position(|write| write.id == op) {
            let JournalWrite {
                bytes,
                catch_up_bytes,
                since,
                ..
            } = self.journal.remove(at);
            tracing::trace!(
                op = op.0,
                micros = now.saturating_sub(since) / 1000,
                "journal write completed"
            );
            self.is_light = bytes.saturating_sub(catch_up_bytes) < SYNC_COST;
            if bytes < SYNC_COST {
                self.backoff.observe(now.saturating_sub(since));
            }
            if catch_up_bytes > 0 {
                self.pause_class(IoClass::CatchUp, now.saturating_sub(since));
            }
            self.catch_up_bytes -= catch_up_bytes;
            self.add_credit(bytes + SYNC_COST);
            self.pacer.earn(now, bytes);
            return Some(completion);
        }
        let Some(mut flight) = self.flights.remove(&op) else {
            return Some(completion);
        };
        let took = now.saturating_sub(flight.since);
        match flight.job.class {
            _ if !self.is_contended() => {}
            IoClass::Deletion => self.pace_deletion(took, flight.is_shrink),
            IoClass::WriteBack => {}
            IoClass::Compaction => {
                self.duty.observe(now, took);
                self.pause_class(IoClass::Compaction, took);
            }
            IoClass::CatchUp if !matches!(completion.result, Ok(Done::Read(_))) => {
                self.pause_class(IoClass::CatchUp, took);
            }
            _ => self.duty.observe(now, took),
        }
        let result = flight.job.complete_piece(completion.result);
        if result.is_none() {
            self.classes[flight.job.class as usize]
                .queue
                .push_front(flight.job);
        } else {
            self.jobs -= 1;
            self.deletions -= usize::from(flight.job.class == IoClass::Deletion);
        }
        Some(Completion { op, result: result? })
    }

    fn add_credit(&mut self, journal_cost: u64) {
        self.journal_done_at = self.now;
        for class in &mut self.classes {
            let earned = journal_cost as f64 * class.weight;
            class.credit = (class.credit + earned).min((2.0 * earned).min(MAX_CREDIT));
        }
    }

    /// Adjusts the deletion step so that it delays a journal write only briefly.
    fn pace_deletion(&mut self, took: u64, is_shrink: bool) {
        self.pause_class(IoClass::Deletion, took);
        if is_shrink {
            self.appended /= 2;
            let next = if took > SHRINK_NS {
                self.shrink_bytes / 2
            } else {
                self.shrink_bytes * 2
            };
            self.shrink_bytes = next.clamp(SHRINK_RANGE.0, SHRINK_RANGE.1);
        }
    }

    pub(crate) fn next_wake(&self) -> Option<u64> {
        if self.jobs == 0 {
            return None;
        }
        let counted = self.flights.values().filter(|flight| flight.ticket.is_some());
        let overdue = counted.map(|flight| flight.since + HUNG_NS).min();
        let start = match self.next {
            Some(_) => Some(self.now + POLL_NS * if overdue.is_some() { 10 } else { 1 }),
            None => self.waiting_classes().map(|(_, at)| at).min(),
        };
        start.into_iter().chain(overdue).min()
    }
}
