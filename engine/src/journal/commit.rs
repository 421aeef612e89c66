//! Group commit: collects records into frames, places them in the ring of journal files, and advances the durable end
//! along the contiguous prefix of completed frames.
//!
//! Invariants:
//! - At most [`MAX_FRAMES_IN_FLIGHT`] writes are incomplete, and about as many completed ones wait for an earlier
//!   write.
//! - A file's header precedes its first frame in the durable prefix.
//! - The record of a run enters only a file whose version says so, because earlier releases would take it for damage.
//! - Effects are released in the order of their records.
//! - A failed write is final: no effect at or after it is ever released.

mod residue;

use std::collections::VecDeque;

pub(crate) use self::residue::{Content, Residue};
use crate::canary::Canary;
use crate::config::{StoreConfig, max_batch_bytes, max_frame_bytes};
use crate::fifo::Fifo;
use crate::io::buf::BufSlice;
use crate::io::scheduler::DeviceQueue;
use crate::io::{DiskOp, FileId, OpId};
use crate::journal::{
    Body, Directory, FRAME_HEADER_BYTES, FileHeader, FrameStamp, Group, Limits, PlacedRun, RedoRecord,
};
use crate::limits::MAX_FRAMES_IN_FLIGHT;
use crate::types::{LogNo, Lsn, Now, Offset, Pos};

/// Up to this many frames are issued however small they are; more only when the group is worth a write of its own.
const EAGER_FRAMES: usize = 2;
/// A group of this size is worth another frame in flight.
const WORTH_BYTES: usize = 128 << 10;
/// A shutdown waits this long for its `Mark`, in case other records follow.
const STOPPING_MARK_NS: u64 = 2_000_000;
/// Journal files that only control records and copies may use.
const RESERVED_FILES: u64 = 2;

/// The change that takes effect when a record is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// A partition's segment is durable up to `pos`, its log up to `next`.
    Appended {
        log: LogNo,
        segment: Offset,
        pos: Pos,
        next: Offset,
    },
    /// A command of the owner is durable.
    Command { log: LogNo, token: u64 },
    /// The log may now drop what lies below its log start.
    LogStart {
        log: LogNo,
        start: Offset,
        token: Option<u64>,
    },
    /// The truncation may now be applied to the files.
    Truncated { log: LogNo },
    /// The partition's files may now be renamed for deletion.
    Dropped { log: LogNo },
    /// Nothing.
    None,
}

impl Effect {
    /// The owner's command that waits for this effect.
    #[must_use]
    pub(crate) fn command(self) -> Option<(LogNo, u64)> {
        match self {
            Effect::Command { log, token }
            | Effect::LogStart {
                log,
                token: Some(token),
                ..
            } => Some((log, token)),
            _ => None,
        }
    }
}

/// State of one journal file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RingState {
    /// Available for reuse.
    Free,
    /// Holds frames from `first` to `end` that may still be needed.
    Used { first: Lsn, end: Lsn },
}

/// One file of the ring.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RingFile {
    /// Its descriptor.
    pub(crate) file: FileId,
    /// Free or used.
    pub(crate) state: RingState,
    pub(crate) content: Content,
}

/// Where the journal continues after recovery.
#[derive(Debug)]
pub(crate) struct Resume {
    /// All files.
    pub(crate) files: Vec<RingFile>,
    /// Index of the file that the next frame goes into.
    pub(crate) current: usize,
    /// Incarnation of that file's header.
    pub(crate) incarnation: u64,
    /// Highest incarnation seen anywhere.
    pub(crate) max_incarnation: u64,
    /// Address of the next frame.
    pub(crate) next_lsn: Lsn,
    /// Address of the frame before it.
    pub(crate) prev_lsn: Lsn,
    /// Directory of the frame before it.
    pub(crate) directory: Directory,
    /// See [`FileHeader::takes_runs`].
    pub(crate) takes_runs: bool,
    /// Bytes of extents that were replayed.
    pub(crate) carried: u64,
    /// The bytes that are allocated in every file, and those that the current one may use.
    pub(crate) usable_bytes: u64,
    pub(crate) current_bytes: u64,
}

#[derive(Debug)]
struct InFlight {
    op: OpId,
    end: Lsn,
    bytes: u64,
    done: bool,
    issued_at: u64,
    records: usize,
    /// The write has records other than `Mark`.
    data: bool,
}

/// Metrics of the journal.
#[derive(Debug, Clone, Copy, Default)]
pub struct CommitStats {
    /// Frames issued.
    pub frames: u64,
    /// Bytes of frames issued.
    pub bytes: u64,
    /// Bytes of batches in them.
    pub(crate) payload_bytes: u64,
    /// Empty frames that carried a durable_lsn.
    pub marks: u64,
    /// How often the journal rolled over to another file.
    pub files_taken: u64,
    /// Turns in which no free file was left.
    pub stalls: u64,
}

/// Group commit of one shard.
#[derive(Debug)]
pub(crate) struct Commit {
    cfg: StoreConfig,
    grain: usize,
    max_frame_bytes: usize,
    max_batch_bytes: usize,
    files: Vec<RingFile>,
    /// See [`Resume::usable_bytes`].
    usable_bytes: u64,
    current_bytes: u64,
    /// The bytes left in the current file and in the free ones.
    unused: u64,
    current: usize,
    incarnation: u64,
    max_incarnation: u64,
    next: Lsn,
    prev_lsn: Lsn,
    prev_dir: Directory,
    group: Group,
    /// One for each record in flight, then one for each record of the group.
    effects: Fifo<Effect>,
    group_since: u64,
    device: DeviceQueue,
    /// When the device's budget allows the next small frame, once that has been reserved.
    slot: Option<u64>,
    delayed_frames: u64,
    flight: VecDeque<InFlight>,
    flight_bytes: u64,
    durable: Lsn,
    /// The highest `durable_lsn` that an issued frame records.
    recorded_durable: Lsn,
    /// End of the last durable frame with records other than `Mark`.
    durable_data: Lsn,
    last_change: u64,
    /// LSN of the older valid checkpoint, for the header of a reused file.
    checkpoint_lsn: Lsn,
    failed: bool,
    /// The next frame found no free file; nothing can be issued until one is recycled.
    stalled: bool,
    /// Requests an empty frame as soon as the journal is idle, to probe whether a stalled disk responds.
    pub(crate) probe_requested: bool,
    /// The next frame begins a new file, although it fits into this one.
    leaves_file: bool,
    /// Whether the current file may hold the records of runs, and whether the next must.
    takes_runs: bool,
    has_runs: bool,
    /// Records added to the group, and records issued in frames, since startup.
    taken: u64,
    issued: u64,
    /// Bytes of records that wait for extents: the journal keeps room for them.
    held: u64,
    /// The total size of extents, and the part of it below the older checkpoint. Replay reads extents too, so the rest
    /// counts against the journal's capacity.
    carried: u64,
    recycled_extent_bytes: u64,
    /// Metrics.
    pub(crate) stats: CommitStats,
    /// Latencies (ns) of journal writes completed since the owner last took them.
    pub(crate) latencies: Vec<u64>,
}

impl Commit {
    /// Continues the journal at `resume`.
    #[must_use]
    pub(crate) fn new(cfg: &StoreConfig, grain: usize, checkpoint_lsn: Lsn, resume: Resume) -> Commit {
        let mut commit = Commit {
            cfg: cfg.clone(),
            grain,
            max_frame_bytes: max_frame_bytes(resume.usable_bytes, grain),
            max_batch_bytes: cfg.max_batch_bytes(grain),
            files: resume.files,
            usable_bytes: resume.usable_bytes,
            current_bytes: resume.current_bytes,
            unused: 0,
            current: resume.current,
            incarnation: resume.incarnation,
            max_incarnation: resume.max_incarnation,
            next: resume.next_lsn,
            prev_lsn: resume.prev_lsn,
            prev_dir: resume.directory,
            group: Group::default(),
            effects: Fifo::default(),
            group_since: 0,
            device: DeviceQueue::default(),
            slot: None,
            delayed_frames: 0,
            flight: VecDeque::new(),
            flight_bytes: 0,
            durable: resume.next_lsn,
            recorded_durable: resume.next_lsn,
            durable_data: resume.next_lsn,
            last_change: 0,
            checkpoint_lsn,
            failed: false,
            stalled: false,
            probe_requested: false,
            leaves_file: false,
            takes_runs: resume.takes_runs,
            has_runs: resume.takes_runs,
            taken: 0,
            issued: 0,
            held: 0,
            carried: resume.carried,
            recycled_extent_bytes: 0,
            stats: CommitStats::default(),
            latencies: Vec::new(),
        };
        commit.unused = commit.count_unused();
        commit
    }

    pub(crate) fn share(&mut self, device: DeviceQueue) {
        self.device = device;
    }

    pub(crate) fn begin_stop(&mut self) {
        self.cfg.mark_ns = self.cfg.mark_ns.min(STOPPING_MARK_NS);
    }

    pub(crate) fn delayed_frames(&self) -> u64 {
        self.delayed_frames
    }

    fn count_unused(&self) -> u64 {
        let free = self.files.iter().filter(|f| f.state == RingState::Free).count() as u64;
        free * self.file_capacity() + self.left_in_current()
    }

    fn left_in_current(&self) -> u64 {
        (self.current_bytes - self.grain as u64).saturating_sub(self.used_in_current())
    }

    #[inline]
    pub(crate) fn is_grown(&self) -> bool {
        self.usable_bytes == self.cfg.journal_file_bytes
    }

    /// The largest batch that fits into a frame, once the journal has grown.
    pub(crate) fn max_batch_bytes(&self) -> usize {
        self.max_batch_bytes
    }

    /// The most bytes of a record that fit into a frame now.
    pub(crate) fn max_record_bytes(&self) -> usize {
        max_batch_bytes(self.usable_bytes, self.grain)
    }

    /// Whether a batch may be accepted.
    #[inline]
    pub(crate) fn has_data_room(&self, bytes: u64) -> bool {
        // The frame's directory and padding are small compared with the reserve. A frame is at most a quarter of a
        // journal file, so two checkpoints always free enough room.
        let frame = self.cfg.frame_bytes.min(self.max_frame_bytes);
        self.data_room() > bytes.min(self.max_batch_bytes as u64) + frame as u64
    }

    /// Bytes of frames that one file holds.
    #[must_use]
    pub(crate) fn file_capacity(&self) -> u64 {
        self.usable_bytes - self.grain as u64
    }

    /// The addresses that one file spans.
    fn stride(&self) -> u64 {
        self.cfg.journal_file_bytes - self.grain as u64
    }

    /// Address that the next frame will have (or skip from, at the end of a file).
    #[must_use]
    pub(crate) fn next_lsn(&self) -> Lsn {
        self.next
    }

    /// The bytes of this run's frames that are durable.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.stats.bytes.saturating_sub(self.flight_bytes)
    }

    /// End of the durable prefix.
    #[must_use]
    pub(crate) fn durable_lsn(&self) -> Lsn {
        self.durable
    }

    /// Journal writes in flight.
    #[must_use]
    pub(crate) fn in_flight(&self) -> usize {
        self.flight.len()
    }

    /// Bytes that wait for a frame or are in flight.
    pub(crate) fn backlog(&self) -> u64 {
        self.group.room() as u64 + self.flight_bytes
    }

    /// Whether nothing waits and nothing is in flight.
    #[must_use]
    pub(crate) fn is_idle(&self) -> bool {
        self.group.is_empty() && self.flight.is_empty()
    }

    /// Issue time of the oldest write in flight.
    #[must_use]
    pub(crate) fn oldest_issue(&self) -> Option<u64> {
        self.flight.iter().find(|f| !f.done).map(|f| f.issued_at)
    }

    /// Bytes of batches that can still be accepted before the reserve is reached.
    #[must_use]
    pub(crate) fn data_room(&self) -> u64 {
        self.unused
            .saturating_sub(RESERVED_FILES * self.file_capacity() + self.group.room() as u64)
            .saturating_sub(self.held + self.carried - self.recycled_extent_bytes)
    }

    /// Reserves journal space for a record that is pushed later.
    pub(crate) fn promise_room(&mut self, bytes: u64) {
        self.held += bytes;
    }

    /// Releases reserved space when its record is pushed.
    pub(crate) fn take_room(&mut self, bytes: u64) {
        self.held -= bytes;
    }

    /// Adds the record of a run that is durable in its segment. Its blocks count as if the journal held them.
    pub(crate) fn push_run(&mut self, now: Now, run: PlacedRun, body: BufSlice, effect: Effect) {
        assert_eq!(body.len(), run.body_bytes());
        self.carried += run.blocks().end.0 - run.blocks().start.0;
        self.has_runs = !Canary::RunInOldJournalFile.is_on();
        let record = RedoRecord::Run { run: Box::new(run) };
        self.push_pieces(now, record, Some(body).filter(|it| !it.is_empty()), effect);
    }

    /// The total size of the frames and extents of this run, including recycled ones.
    #[must_use]
    pub(crate) fn volume(&self) -> u64 {
        self.stats.bytes + self.carried
    }

    /// Bytes of extents so far.
    #[must_use]
    pub(crate) fn carried(&self) -> u64 {
        self.carried
    }

    /// Bytes that records of commands may still use, the reserve included.
    #[must_use]
    pub(crate) fn control_room(&self) -> u64 {
        self.unused.saturating_sub(self.group.room() as u64)
    }

    /// Whether a new epoch or log start may be recorded. The last half file is kept for deletions, which let the snapshot
    /// fit again, and for the frame that every restart writes.
    pub(crate) fn has_command_room(&self) -> bool {
        // The next frame repeats the directory, so commands that wait in the reserve count twice.
        let repeated = (self.group.room() as u64).min(self.file_capacity());
        self.control_room() > self.file_capacity() / 2 + repeated
    }

    /// Bytes of frames that data may use in all.
    #[must_use]
    pub(crate) fn data_capacity(&self) -> u64 {
        (self.files.len() as u64 - RESERVED_FILES) * self.file_capacity()
    }

    fn first_of_current(&self) -> Lsn {
        match self.files[self.current].state {
            RingState::Used { first, .. } => first,
            RingState::Free => unreachable!("the current file is in use"),
        }
    }

    fn used_in_current(&self) -> u64 {
        self.next.0 - self.first_of_current().0
    }

    /// Adds a record to the group.
    pub(crate) fn push_record(&mut self, now: Now, record: RedoRecord, body: Body, effect: Effect) {
        self.push_pieces(now, record, body.into_pieces(), effect);
    }

    #[inline(always)]
    pub(crate) fn push_pieces(
        &mut self,
        now: Now,
        record: RedoRecord,
        body: impl IntoIterator<Item = BufSlice>,
        effect: Effect,
    ) {
        if self.group.is_empty() {
            self.group_since = now.mono;
        }
        self.group.push(record, body);
        self.effects.push(effect);
        self.taken += 1;
    }

    pub(crate) fn takes_watermarks(&self) -> bool {
        !self.group.has_watermarks() && self.has_command_room()
    }

    /// Adds a `Mark` with a table of high watermarks. Like any `Mark`, it has no sequence number.
    pub(crate) fn push_watermarks(&mut self, now: Now, table: BufSlice) {
        if self.group.is_empty() {
            self.group_since = now.mono;
        }
        self.group.push_watermarks(table);
        self.effects.push(Effect::None);
    }

    /// The number of records pushed so far, which is also the sequence number of the last one.
    #[must_use]
    pub(crate) fn taken(&self) -> u64 {
        self.taken
    }

    /// Whether the record with sequence number `seq` is in an issued frame.
    #[must_use]
    pub(crate) fn is_issued(&self, seq: u64) -> bool {
        self.issued >= seq
    }

    /// Issues the frames that are due. `new_op` supplies the ids of the writes.
    pub(crate) fn issue(
        &mut self,
        now: Now,
        new_op: &mut dyn FnMut() -> OpId,
        ops: &mut Vec<(OpId, DiskOp)>,
    ) {
        while !self.failed && self.wants_frame(now) && self.is_within_budget(now) {
            if !self.issue_frame(now, new_op, ops) {
                return;
            }
        }
        if self.mark_due(now) && self.is_within_budget(now) {
            self.group.push(RedoRecord::Mark, None);
            self.effects.push(Effect::None);
            if self.issue_frame(now, new_op, ops) {
                self.stats.marks += 1;
            } else {
                self.group = Group::default();
                self.effects.remove_last();
            }
        }
    }

    /// Whether [`Commit::issue`] may have something to do.
    #[inline]
    pub(crate) fn may_issue(&self, now: Now) -> bool {
        !self.group.is_empty() || self.mark_due(now)
    }

    fn wants_frame(&self, now: Now) -> bool {
        // Devices complete out of order: writes that only wait for an older one do not keep the device busy.
        let writing = self.flight.iter().filter(|f| !f.done).count();
        if self.group.is_empty()
            || writing >= MAX_FRAMES_IN_FLIGHT
            || self.flight.len() >= 2 * MAX_FRAMES_IN_FLIGHT
        {
            return false;
        }
        let lingered = now.mono >= self.group_since.saturating_add(self.cfg.linger_ns);
        let worth = self.group.room() >= WORTH_BYTES;
        worth || (lingered && self.takes_small_frame())
    }

    fn takes_small_frame(&self) -> bool {
        self.flight.len() < EAGER_FRAMES
    }

    fn is_within_budget(&mut self, now: Now) -> bool {
        let reserve = || {
            let slot = self.device.write_budget().reserve(now.mono);
            self.delayed_frames += u64::from(slot > now.mono);
            slot
        };
        self.group.room() >= WORTH_BYTES || *self.slot.get_or_insert_with(reserve) <= now.mono
    }

    fn mark_due(&self, now: Now) -> bool {
        let due = || self.needs_mark() && now.mono >= self.last_change.saturating_add(self.cfg.mark_ns);
        !self.failed && self.is_idle() && (self.probe_requested || self.leaves_file || due())
    }

    /// Whether the last frames are durable but no frame records that yet.
    fn needs_mark(&self) -> bool {
        self.recorded_durable < self.durable_data && !Canary::NoMark.is_on()
    }

    /// When [`Commit::issue`] should be called again although nothing happened.
    #[must_use]
    pub(crate) fn next_wake(&self) -> Option<u64> {
        if self.failed || self.stalled {
            return None;
        }
        if !self.group.is_empty() && self.takes_small_frame() {
            return Some(self.group_since.saturating_add(self.cfg.linger_ns)).max(self.slot);
        }
        if self.leaves_file && self.is_idle() {
            return Some(self.slot.unwrap_or(0));
        }
        (self.is_idle() && self.needs_mark()).then(|| {
            self.last_change
                .saturating_add(self.cfg.mark_ns)
                .max(self.slot.unwrap_or(0))
        })
    }

    /// Issues the first records of the group as one frame; `false` when no file is free for it.
    fn issue_frame(
        &mut self,
        now: Now,
        new_op: &mut dyn FnMut() -> OpId,
        ops: &mut Vec<(OpId, DiskOp)>,
    ) -> bool {
        let limits = Limits {
            bytes: self.cfg.frame_bytes,
            room: self
                .max_frame_bytes
                .saturating_sub(self.prev_dir.len() + FRAME_HEADER_BYTES + 2 * self.grain),
        };
        let layout = self.group.lay_out(limits, self.prev_dir.len(), self.grain);
        let len = layout.frame_bytes as u64;
        if std::mem::take(&mut self.leaves_file) && self.can_leave_file() {
            self.roll(now, new_op, ops);
        }
        let needs_file = len > self.left_in_current() || self.has_runs != self.takes_runs;
        if needs_file && !self.roll(now, new_op, ops) {
            self.stats.stalls += 1;
            self.stalled = true;
            return false;
        }
        // A group that has grown large leaves its slot to the next, or the reservations would run ahead without bound.
        self.slot.take_if(|slot| *slot <= now.mono);
        self.group_since = now.mono;
        let pos = self.grain as u64 + self.used_in_current();
        let stamp = FrameStamp {
            term: self.cfg.term,
            incarnation: self.incarnation,
            lsn: self.next,
            durable_lsn: self.durable,
            prev_lsn: self.prev_lsn,
        };
        self.issued += layout.data_records() as u64;
        let bufs = self.group.encode(&layout, stamp, now.wall_ms, &mut self.prev_dir);
        self.prev_lsn = self.next;
        self.recorded_durable = self.durable;
        self.next = self.next.plus(len);
        self.unused -= len;
        debug_assert_eq!(self.unused, self.count_unused());
        self.stats.frames += 1;
        self.stats.bytes += len;
        self.stats.payload_bytes += layout.payload_bytes() as u64;
        let write = DiskOp::Write {
            file: self.files[self.current].file,
            pos,
            bufs,
            sync: false,
        };
        self.submit(now, write, layout.records, layout.data_records() > 0, new_op, ops);
        true
    }

    fn submit(
        &mut self,
        now: Now,
        write: DiskOp,
        records: usize,
        data: bool,
        new_op: &mut dyn FnMut() -> OpId,
        ops: &mut Vec<(OpId, DiskOp)>,
    ) {
        let op = new_op();
        let (end, issued_at) = (self.next, now.mono);
        let bytes = match &write {
            DiskOp::Write { bufs, .. } => bufs.iter().map(|it| it.len() as u64).sum(),
            _ => 0,
        };
        self.flight_bytes += bytes;
        self.flight.push_back(InFlight {
            op,
            end,
            bytes,
            done: false,
            issued_at,
            records,
            data,
        });
        ops.push((op, write));
    }

    /// Rolls over to a free file. Its header enters the durable prefix before its first frame.
    fn roll(&mut self, now: Now, new_op: &mut dyn FnMut() -> OpId, ops: &mut Vec<(OpId, DiskOp)>) -> bool {
        let Some(free) = self.oldest_free_file() else {
            return false;
        };
        let first = Lsn(self.first_of_current().0 + self.stride());
        let end_of_current = self.next;
        if let RingState::Used { end, .. } = &mut self.files[self.current].state {
            *end = end_of_current;
        }
        self.note_roll(free, first);
        self.max_incarnation += u64::from(!Canary::NoIncarnation.is_on());
        self.incarnation = self.max_incarnation;
        self.files[free].state = RingState::Used {
            first,
            end: Lsn(first.0 + self.file_capacity()),
        };
        (self.current, self.current_bytes) = (free, self.usable_bytes);
        (self.next, self.takes_runs) = (first, self.has_runs);
        self.unused = self.count_unused();
        self.stats.files_taken += 1;
        let header = self.header(first, end_of_current);
        let file = self.files[free].file;
        let write = DiskOp::Write {
            file,
            pos: 0,
            bufs: vec![header.encode()],
            sync: false,
        };
        self.submit(now, write, 0, false, new_op, ops);
        true
    }

    fn header(&self, first_lsn: Lsn, prev_end: Lsn) -> FileHeader {
        FileHeader {
            node: self.cfg.node,
            generation: self.cfg.generation,
            shard: self.cfg.shard.0,
            incarnation: self.incarnation,
            first_lsn,
            prev_end,
            checkpoint_lsn: self.checkpoint_lsn,
            grain: self.grain as u32,
            file_bytes: self.cfg.journal_file_bytes,
            files: self.files.len() as u32,
            usable_bytes: (!self.is_grown()).then_some(self.usable_bytes),
            takes_runs: self.takes_runs,
        }
    }

    /// Handles a completed journal write, and appends the effects that are now durable to `effects`, in order. A failed
    /// write is final: no effect at or after it is ever released.
    pub(crate) fn completed(&mut self, now: Now, op: OpId, ok: bool, effects: &mut Vec<Effect>) {
        let Some(entry) = self.flight.iter_mut().find(|f| f.op == op) else {
            return;
        };
        if !ok {
            self.failed = true;
            return;
        }
        entry.done = true;
        self.latencies.push(now.mono.saturating_sub(entry.issued_at));
        if self.failed {
            return;
        }
        while self.flight.front().is_some_and(|f| f.done) {
            let Some(front) = self.flight.pop_front() else {
                break;
            };
            self.durable = front.end;
            self.flight_bytes -= front.bytes;
            if front.data {
                self.durable_data = front.end;
            }
            self.last_change = now.mono;
            effects.extend_from_slice(&self.effects[..front.records]);
            self.effects.consume(front.records);
        }
    }

    /// Stops the journal after a failure. Returns the commands whose records will never be durable.
    pub(crate) fn abandon(&mut self) -> Vec<(LogNo, u64)> {
        self.failed = true;
        self.group = Group::default();
        let effects = std::mem::take(&mut self.effects);
        effects.iter().filter_map(|it| it.command()).collect()
    }

    /// Frees the files wholly below `lsn`, the older of the two valid checkpoints. The first `carried` bytes of extents
    /// lie below it too, and stop counting against the capacity.
    pub(crate) fn recycle(&mut self, lsn: Lsn, carried: u64) {
        self.recycled_extent_bytes = carried;
        self.checkpoint_lsn = lsn;
        self.stalled = false;
        let current = self.current;
        for (index, file) in self.files.iter_mut().enumerate() {
            if let RingState::Used { end, .. } = file.state
                && index != current
                && end <= lsn
            {
                file.state = RingState::Free;
            }
        }
        self.unused = self.count_unused();
    }
}
