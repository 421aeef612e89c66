//! The library's storage, as a sans-IO state machine. `docs/internals/library.md` has the design.
//!
//! Records stay where the journal has written them, and an index in memory says where that is. So a trim, a truncation or a
//! deletion is only an entry in a frame, and a file is reused once nothing in it is needed.
//!
//! The owner [admits](Storage::admit) a change, adds its edits, and acknowledges it once its frame is durable. It writes the
//! [frames](Storage::next_frame), runs the [other operations](Storage::take_ops), and calls [`Storage::turn`] after each
//! completion and at [`Storage::next_wake`].

mod checkpoint;
mod cleaner;
mod erasure;
mod files;
mod format;
mod index;
mod io;
mod journal;
mod reader;
mod recovery;
mod space;

use std::ops::Range;
use std::task::Poll;

use checkpoint::{Checkpoints, Head};
use cleaner::Cleaner;
use erasure::{Erasure, Need};
pub(crate) use files::Claim;
use files::{Files, MIN_FILE_BYTES, RESERVES, State, is_reserve};
pub(crate) use format::{Digest, ENTRY_BYTES, Edit, FileNo, LogNumber, SMALL_VALUE_BYTES};
pub(crate) use index::{Bounds, EPOCH_BYTES, Index, LOG_BYTES, Log, SPAN_BYTES};
pub(crate) use io::path_of;
use io::{Io, Job};
use journal::Journal;
pub(crate) use journal::{Counts, Frame, Seq, Size};
pub(crate) use reader::{Outcome, ReadId, Records};
use reader::{Reader, Sources};
pub(crate) use recovery::{create, exists, recover, remove};
use space::Space;

use crate::canary::Canary;
use crate::error::{FenceReason, ReadError};
use crate::formats::batch::{self, HEADER_BYTES};
use crate::io::{Completion, DiskError, DiskOp, FileId, OpId};
use crate::types::{LeaderEpoch, Now, Offset};

/// After this long without a frame, a mark records that the last one is durable.
const MARK_MS: u64 = 2;
/// The journal between two checkpoints has at least this multiple of a snapshot's bytes.
const SNAPSHOT_WEIGHT: u64 = 16;
/// A replay then takes milliseconds.
const MAX_INTERVAL_BYTES: u64 = 32 << 20;
/// An engine frees and returns space that it does not need after so long.
const IDLE_MS: u64 = 1_000;
/// For larger frames, a commit of the file system costs less than zeroing the file first.
const ZEROED_FRAME_BYTES: usize = 48 << 10;
/// The cleaner lets changes go first beyond this many unsynced bytes.
const CLEANER_BYTES: usize = 512 << 10;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings {
    /// The journal keeps this much space, however little of it is needed.
    pub(crate) journal_bytes: u64,
    pub(crate) file_bytes: u32,
    pub(crate) memory_bytes: usize,
    pub(crate) open_files: usize,
    pub(crate) accepts_loss: bool,
}

/// What a change needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Demand {
    pub(crate) size: Size,
    pub(crate) claim: Claim,
    /// The most by which it enlarges a snapshot.
    pub(crate) snapshot_bytes: u64,
}

/// The sizes and counters for [`EngineStats`](super::EngineStats).
pub(crate) struct Usage {
    pub(crate) journal: Counts,
    pub(crate) read_bytes: u64,
    pub(crate) written_bytes: u64,
    pub(crate) memory_bytes: usize,
    pub(crate) open_files: usize,
}

#[derive(Debug)]
pub(crate) struct Storage {
    settings: Settings,
    grain: u32,
    index: Index,
    files: Files,
    journal: Journal,
    io: Io,
    space: Space,
    checkpoints: Checkpoints,
    cleaner: Cleaner,
    erasure: Erasure,
    reader: Reader,
    fence: Option<FenceReason>,
    /// The length of the file that something has waited for since the last turn.
    awaited_bytes: Option<u32>,
    /// The time, and the journal's bytes, at the last checkpoint.
    captured: (u64, u64),
    /// The checkpoint that a close waits for.
    required: u64,
    /// Whether the newest snapshot lacks what recovery has replayed, or says that an erasure is due.
    is_outdated: bool,
    /// The last checkpoint of a close has been asked for, so no other work begins.
    is_closing: bool,
    last_written_at: u64,
    surplus_since: Option<u64>,
    next_wake: Option<u64>,
}

impl Storage {
    pub(crate) fn index(&self) -> &Index {
        &self.index
    }

    pub(crate) fn fence(&self) -> Option<FenceReason> {
        self.fence
    }

    /// No frame becomes durable afterwards.
    pub(crate) fn set_fence(&mut self, reason: FenceReason) {
        self.fence.get_or_insert(reason);
    }

    pub(crate) fn durable(&self) -> Seq {
        self.journal.durable().0
    }

    /// The frame of the last change.
    pub(crate) fn last_seq(&self) -> Seq {
        self.journal.last_seq()
    }

    pub(crate) fn unsynced_bytes(&self) -> usize {
        self.journal.unsynced_bytes()
    }

    pub(crate) fn counts(&self) -> Counts {
        self.journal.counts()
    }

    pub(crate) fn usage(&self) -> Usage {
        let (journal, (read_bytes, written_bytes)) = (self.journal.counts(), self.io.bytes());
        Usage {
            journal,
            read_bytes,
            written_bytes: written_bytes + journal.bytes,
            memory_bytes: self.journal.memory_bytes() + self.reader.memory_bytes(),
            open_files: self.io.open_files(),
        }
    }

    /// The files that it may write without allocating them first.
    pub(crate) fn writable_paths(&self) -> impl Iterator<Item = String> {
        let journal = self
            .files
            .iter()
            .filter(|(_, it)| it.len > 0 && (it.live == 0 || it.state == State::Current));
        let snapshots = (0..checkpoint::FILES).map(recovery::snapshot_path);
        snapshots.chain(journal.map(|(file, _)| path_of(file)))
    }

    /// Those that are open while no operation is in flight.
    pub(crate) fn open_file_ids(&self) -> impl Iterator<Item = FileId> {
        (0..checkpoint::FILES as u32)
            .map(FileId)
            .chain(self.io.open_file_ids())
    }

    /// Ready once the edits of a change may be added. Until then, ask again after each turn.
    ///
    /// # Errors
    /// What keeps the engine from getting the space, if nothing that it can do would free that.
    pub(crate) fn admit(&mut self, now: Now, demand: Demand) -> Poll<Result<(), DiskError>> {
        let snapshot = self.index.snapshot_bytes() + self.files.snapshot_bytes() + demand.snapshot_bytes;
        if demand.snapshot_bytes > 0 && !self.checkpoints.has_room_for(now, snapshot)? {
            return Poll::Pending;
        }
        if self.make_room(demand.size, demand.claim) {
            self.journal.count_change();
            return Poll::Ready(Ok(()));
        }
        match self.space.refusal(now) {
            Some(error) if !self.will_free_space(now, demand.size) && !self.cleans_for_space() => {
                Poll::Ready(Err(error))
            }
            _ => Poll::Pending,
        }
    }

    /// Counts a change that joins one that was admitted.
    pub(crate) fn count_change(&mut self) {
        self.journal.count_change();
    }

    /// Whether this frame takes the next change.
    pub(crate) fn is_open(&self, seq: Seq) -> bool {
        seq == self.journal.open_seq()
    }

    fn make_room(&mut self, size: Size, claim: Claim) -> bool {
        self.journal.prepare(size);
        let current = self.journal.end().file;
        let fits = self.journal.file_bytes_with(size) <= self.files.get(current).len.into();
        let is_tight = |more| self.space.is_short() && !self.files.has_spare_without(0, more);
        // The cleaner has taken the last spare file, and frees another only if it can finish.
        if claim != Claim::Cleaner && !self.cleaner.is_idle() && is_tight(0) {
            return false;
        }
        let is_kept = claim == Claim::Growth && is_tight(MIN_FILE_BYTES);
        if fits && (size.body == 0 || !(is_reserve(current) || is_kept)) {
            return true;
        }
        let bytes = self.journal.file_bytes_for(size);
        let takes_reserve = size.body == 0 && self.space.is_short() && !Canary::FullDiskHasNoReserve.is_on();
        let reserve = || self.files.pick_reserve(bytes).filter(|_| takes_reserve);
        let Some(next) = self.files.pick(bytes, claim).or_else(reserve) else {
            self.awaited_bytes = self.awaited_bytes.max(Some(bytes));
            return false;
        };
        self.roll(next);
        self.journal.prepare(size);
        true
    }

    fn roll(&mut self, next: FileNo) {
        let last = self.journal.end().file;
        let used = self.journal.roll(next);
        self.files.seal(last, used);
        self.files.begin(next, self.journal.end().address.incarnation);
        if self.files.get(last).residue.is_some() {
            self.space.zero_later(last);
        }
    }

    /// Whether checkpoints are about to free a file that such a change could take.
    fn will_free_space(&self, now: Now, size: Size) -> bool {
        let has_empty = self.files.totals().empty > 0 || (size.body == 0 && self.files.has_empty_reserve());
        (has_empty && self.checkpoints.refused_until(now).is_none()) || !self.space.is_idle()
    }

    /// Whether the cleaner works, or now begins to, to make room on a full disk.
    fn cleans_for_space(&mut self) -> bool {
        if self.cleaner.is_idle() {
            self.clean_cheapest(Some(self.room_for_copies()));
        }
        // A file can be cleaned only once its frames are durable.
        !self.cleaner.is_idle() || !self.journal.is_idle()
    }

    fn room_for_copies(&self) -> u64 {
        let end = self.journal.end();
        let left = self.files.get(end.file).len.saturating_sub(end.address.pos);
        self.files.totals().free + if is_reserve(end.file) { 0 } else { left.into() }
    }

    fn clean_cheapest(&mut self, room: Option<u64>) {
        if let Some(file) = self.cleaner.choose(&self.files, self.journal.durable().1, room) {
            self.cleaner.begin(file, &self.index, self.grain, &mut self.io);
        }
    }

    /// Adds an edit of a change that was admitted, and the bytes of its batches.
    pub(crate) fn edit(&mut self, log: LogNumber, edit: Edit, body: &[&[u8]]) {
        let seqs = (self.journal.open_seq(), self.durable());
        let at = self.journal.push(log, &edit, body);
        self.index.apply(log, edit, at, seqs, &mut self.files);
    }

    /// Adds a batch of a change that was admitted, and returns its offset.
    pub(crate) fn append(&mut self, number: LogNumber, bytes: &[u8]) -> Offset {
        let log = self.index.log(number).expect("the change was checked");
        let (base, mut header) = (log.bounds().end, batch::peek(bytes).expect("it was encoded here"));
        let head = batch::stamped_head(bytes, &mut header, base, log.bounds().epoch(), None);
        let ((file, pos), next) = (self.journal.body_end(), header.next_offset());
        let before = log.span_before(self.journal.open_seq(), file, pos);
        let edit = match before.filter(|it| it.len as usize + bytes.len() <= index::SHARED_SPAN_BYTES) {
            Some(span) => {
                let digest = span.with_batch(&head, bytes.len());
                Edit::Extend { next, digest }
            }
            None => {
                let digest = Digest::default().with_batch(&head, bytes.len());
                Edit::Append { base, next, digest }
            }
        };
        self.edit(number, edit, &[&head, &bytes[HEADER_BYTES..]]);
        if Canary::ChangeSpansFrames.is_on() {
            self.journal.seal();
            self.make_room(
                Size {
                    body: 64 << 10,
                    directory: 4 << 10,
                },
                Claim::Cleaner,
            );
        }
        base
    }

    /// Adds the `value` of a change that was admitted. It is the record of `batch`.
    pub(crate) fn set_large_value(&mut self, log: LogNumber, batch: &[u8], value: Box<[u8]>) {
        let mut header = batch::peek(batch).expect("it was encoded here");
        let head = batch::stamped_head(batch, &mut header, Offset(0), LeaderEpoch(0), None);
        let digest = Digest::default().with_batch(&head, batch.len());
        self.edit(log, Edit::SetLargeValue(digest), &[&head, &batch[HEADER_BYTES..]]);
        self.index.keep_value(log, digest, value);
    }

    /// Reads records that the log has.
    pub(crate) fn read(
        &mut self,
        now: impl FnOnce() -> Now,
        number: LogNumber,
        offsets: Range<Offset>,
        max_bytes: usize,
    ) -> Outcome {
        let log = self.index.log(number).expect("the read was checked");
        let (journal, files, io) = (&mut self.journal, &self.files, &mut self.io);
        let sources = &mut Sources { journal, files, io };
        self.reader
            .read(now, (number, log), (offsets, max_bytes), sources)
    }

    /// Reads the batch of a value that is not in memory. [`Storage::keep_value`] takes the digest.
    pub(crate) fn read_value(&mut self, number: LogNumber) -> (Digest, Outcome) {
        let place = self.index.log(number).and_then(Log::value_place);
        let place = place.expect("only a large value can be missing");
        let (journal, files, io) = (&mut self.journal, &self.files, &mut self.io);
        (
            place.digest,
            self.reader.read_value(place, &mut Sources { journal, files, io }),
        )
    }

    pub(crate) fn keep_value(&mut self, log: LogNumber, digest: Digest, value: &[u8]) {
        self.index.keep_value(log, digest, value.into());
    }

    pub(crate) fn next_read(&mut self) -> Option<(ReadId, Result<Records, ReadError>)> {
        self.reader.next_finished()
    }

    pub(crate) fn has_frame(&self) -> bool {
        self.fence.is_none() && self.journal.has_frame()
    }

    /// Whether the frame has been handed out.
    pub(crate) fn is_issued(&self, seq: Seq) -> bool {
        self.journal.is_issued(seq)
    }

    /// The next frame, for an owner that writes it itself.
    pub(crate) fn next_frame(&mut self) -> Option<Frame> {
        self.fence.is_none().then(|| self.journal.next_frame())?
    }

    /// Makes an operation of a frame.
    pub(crate) fn submit_frame(
        &mut self,
        Frame {
            seq,
            file,
            pos,
            bytes,
        }: Frame,
    ) {
        let (bufs, sync) = (vec![bytes], false);
        (self.io).submit_to(file, Job::Frame(seq), |file| DiskOp::Write {
            file,
            pos,
            bufs,
            sync,
        });
    }

    /// A failed write is final.
    pub(crate) fn frame_written(&mut self, now: Now, seq: Seq, error: Option<DiskError>) {
        match error {
            Some(error) => self.fail(FenceReason::JournalFailed, Some(error)),
            None if self.fence.is_none() => self.journal.written(seq),
            None => {}
        }
        self.last_written_at = now.mono;
    }

    fn fail(&mut self, reason: FenceReason, error: Option<DiskError>) {
        if self.fence.is_none() {
            tracing::error!(?error, "a disk error fences the engine");
        }
        self.set_fence(reason);
    }

    pub(crate) fn has_ops(&self) -> bool {
        self.io.has_ops()
    }

    pub(crate) fn take_ops(&mut self) -> std::vec::Drain<'_, (OpId, DiskOp)> {
        self.io.take_ops()
    }

    pub(crate) fn complete(&mut self, now: Now, completion: Completion) {
        self.io.complete(completion);
        while let Some((job, result)) = self.io.next_result() {
            let error = result.as_ref().err().copied();
            let mut outcome = Ok(());
            match job {
                Job::Frame(seq) => self.frame_written(now, seq, error),
                Job::Load(load) => self.reader.on_loaded(load, result, &mut self.io),
                _ if self.fence.is_some() => {}
                Job::Cleaner => self.cleaner.on_read(result),
                Job::Checkpoint => outcome = self.checkpoints.on_completion(now, error),
                Job::Space => {
                    let step = (error, self.awaited_bytes.is_some());
                    outcome = self.space.completed(now, step, &mut self.files, &mut self.io);
                }
            }
            outcome.unwrap_or_else(|reason| self.fail(reason, error));
        }
        let io = &self.io;
        self.files
            .free_drained(self.checkpoints.completed(), |file| io.is_busy(file));
    }

    /// Call it before the changes that wait are tried again.
    pub(crate) fn begin_turn(&mut self) {
        self.awaited_bytes = None;
    }

    /// Does the background work that is due.
    pub(crate) fn turn(&mut self, now: Now) {
        self.reader.expire(now);
        self.next_wake = self.reader.next_wake();
        if self.fence.is_some() {
            return;
        }
        if self.is_closing {
            return self.checkpoint(now, false);
        }
        let current = self.journal.end().address.incarnation;
        (self.erasure).note(now, self.files.take_deleted(), current, &self.checkpoints);
        self.clean(now);
        self.erase(now);
        let lacks_file = self.provide_space(now);
        self.checkpoint(now, lacks_file);
        self.mark(now);
    }

    pub(crate) fn next_wake(&self) -> Option<u64> {
        self.next_wake
    }

    /// Whether `time` has come. If not, there is a turn then.
    fn has_reached(&mut self, now: Now, time: u64) -> bool {
        if now.mono < time {
            self.next_wake = Some(self.next_wake.map_or(time, |it| it.min(time)));
        }
        now.mono >= time
    }

    fn mark(&mut self, now: Now) {
        if self.journal.needs_mark() && self.has_reached(now, self.last_written_at + MARK_MS * 1_000_000) {
            let frames = self.journal.counts().frames;
            if self.make_room(Size::default(), Claim::Upkeep) && self.journal.counts().frames == frames {
                self.journal.seal();
            }
        }
    }

    fn clean(&mut self, now: Now) {
        let totals = self.files.totals();
        if self.cleaner.is_idle() && totals.garbage > totals.live.max(self.settings.journal_bytes / 2) {
            self.clean_cheapest(self.space.is_short().then(|| self.room_for_copies()));
        }
        let limit = self.journal.unsynced_bytes().min(CLEANER_BYTES) / 2 + CLEANER_BYTES;
        while self.journal.unsynced_bytes() < limit
            && let Some(copy) = self.cleaner.next(&self.index, self.grain, &mut self.io)
        {
            let (body, directory) = (copy.bytes.len(), ENTRY_BYTES);
            if !self.make_room(Size { body, directory }, Claim::Cleaner) {
                if self.space.refusal(now).is_some() && !self.will_free_space(now, Size { body, directory }) {
                    self.cleaner.abandon(&self.files);
                    self.erasure.postpone(now);
                }
                return;
            }
            if copy.is_damaged {
                self.journal.push_damaged();
            }
            self.cleaner.relocated(&copy);
            self.edit(copy.log, copy.edit, &[&copy.bytes]);
        }
    }

    fn erase(&mut self, now: Now) {
        let is_quiet = self.cleaner.is_idle() && self.space.is_idle() && !self.checkpoints.is_running();
        if !self
            .erasure
            .due(now)
            .is_some_and(|due| self.has_reached(now, due) && is_quiet)
        {
            return;
        }
        let need = (self.erasure).poll(now, &self.files, &self.checkpoints, |file| {
            self.cleaner.can_read(file)
        });
        match need {
            Some(Need::Zero(file)) if self.space.may_zero(now) => {
                self.space.zero(file, &mut self.files, &mut self.io);
            }
            Some(Need::Clean(file)) if self.files.get(file).end() <= self.journal.durable().1 => {
                self.cleaner.begin(file, &self.index, self.grain, &mut self.io);
            }
            Some(Need::Checkpoint) if self.checkpoints.refused_until(now).is_none() => self.capture(now),
            Some(Need::LeaveFile) => self.leave_file(now),
            Some(Need::Zero(_) | Need::Checkpoint) => self.erasure.postpone(now),
            Some(Need::Clean(_)) | None => {}
        }
        if self.io.is_idle() && self.journal.is_idle() && self.awaited_bytes.is_none() {
            self.has_reached(now, now.after_ms(1));
        }
    }

    fn leave_file(&mut self, now: Now) {
        let reserve = || self.files.pick_reserve(0).filter(|_| self.space.is_short());
        match self.files.pick(0, Claim::Upkeep).or_else(reserve) {
            Some(next) => self.roll(next),
            None if self.space.refusal(now).is_some() && !self.will_free_space(now, Size::default()) => {
                self.erasure.postpone(now);
            }
            None => self.awaited_bytes = self.awaited_bytes.max(Some(0)),
        }
    }

    /// Has the next file ready before it is needed. Returns whether checkpoints should free one.
    fn provide_space(&mut self, now: Now) -> bool {
        let (end, totals, journal_bytes) = (
            self.journal.end(),
            self.files.totals(),
            self.settings.journal_bytes,
        );
        let bytes = self.awaited_bytes.unwrap_or(self.journal.mean_bytes() as u32);
        let is_due = self.awaited_bytes.is_some() || end.address.pos >= self.files.get(end.file).len / 2;
        let lacks_file = is_due && self.files.pick(bytes, Claim::Growth).is_none();
        let lacks_reserve = RESERVES
            .iter()
            .any(|it| self.files.get(*it).state == State::Vacant);
        let can_reuse = totals.capacity >= journal_bytes
            && totals.empty >= (SNAPSHOT_WEIGHT * self.checkpoints.last_bytes()).max(bytes.into())
            && self.checkpoints.refused_until(now).is_none();
        // A journal that has shown a use for all of its space gets that, so that a later burst finds it ready.
        let fills = self.journal.counts().bytes >= journal_bytes && !self.space.is_short();
        let grows = (lacks_file && !can_reuse) || lacks_reserve || (fills && totals.capacity < journal_bytes);
        if self.space.is_idle() && grows && self.space.refusal(now).is_none() {
            let least = bytes.next_multiple_of(MIN_FILE_BYTES).max(MIN_FILE_BYTES);
            let len = (totals.capacity.max(4 * u64::from(bytes))).min(self.settings.file_bytes.into()) as u32;
            let lens = (len.next_multiple_of(MIN_FILE_BYTES).max(least), least);
            self.space.allocate(lens, &mut self.files, &mut self.io);
        } else if self.space.is_idle() && self.space.may_zero(now) && self.awaited_bytes.is_none() {
            self.release_surplus(now);
            self.space.zero_sealed(&mut self.files, &mut self.io);
            if self.journal.mean_bytes() <= ZEROED_FRAME_BYTES {
                self.space.zero_blank(&mut self.files, &mut self.io);
            }
        }
        (lacks_file && can_reuse) || (self.space.is_short() && (lacks_file || self.awaited_bytes.is_some()))
    }

    fn release_surplus(&mut self, now: Now) {
        let (
            totals,
            Settings {
                journal_bytes,
                file_bytes,
                ..
            },
        ) = (self.files.totals(), self.settings);
        let is_surplus = |(file, len): &(FileNo, u32)| {
            let (len, kept) = (
                u64::from(*len),
                (journal_bytes / 2).max(2 * u64::from(file_bytes)),
            );
            !is_reserve(*file) && totals.capacity - len >= journal_bytes && totals.free - len >= kept
        };
        let Some((file, _)) = self
            .files
            .free_files()
            .filter(is_surplus)
            .min_by_key(|(_, len)| *len)
        else {
            self.surplus_since = None;
            return;
        };
        let since = *self.surplus_since.get_or_insert(now.mono);
        if self.has_reached(now, since + IDLE_MS * 1_000_000) {
            self.space.release(file, &mut self.files, &mut self.io);
        }
    }

    fn checkpoint(&mut self, now: Now, lacks_file: bool) {
        let ((at, bytes), empty) = (self.captured, self.files.totals().empty);
        let weight = SNAPSHOT_WEIGHT * self.checkpoints.last_bytes();
        let interval = MAX_INTERVAL_BYTES
            .min(self.settings.file_bytes.into())
            .max(weight);
        let is_due = !self.checkpoints.is_running()
            && (self.journal.counts().bytes - bytes >= interval
                || self.checkpoints.begun() < self.required
                || (lacks_file && (empty > 0 || self.files.has_empty_reserve()))
                || (empty >= weight.max(1)
                    && !self.is_closing
                    && self.has_reached(now, at + IDLE_MS * 1_000_000)));
        if is_due
            && self
                .checkpoints
                .refused_until(now)
                .is_none_or(|until| self.has_reached(now, until))
        {
            self.capture(now);
        }
        self.checkpoints.poll(self.durable(), &mut self.io);
    }

    fn capture(&mut self, now: Now) {
        self.journal.seal_entries();
        let head = Head {
            number: self.checkpoints.begun() + 1,
            secret: self.journal.secret(),
            end: self.journal.end(),
            has_deleted: self.erasure.is_pending(),
        };
        let wipes = self.erasure.wipes(&self.checkpoints);
        (self.checkpoints).begin(
            head.encode(&self.files, &self.index),
            self.journal.last_seq(),
            wipes,
        );
        self.files.on_capture(head.number);
        (self.captured, self.is_outdated) = ((now.mono, self.journal.counts().bytes), head.has_deleted);
    }

    #[cfg(test)]
    pub(crate) fn request_checkpoint(&mut self) {
        self.required = self.checkpoints.begun() + 1;
    }

    /// Erases what was deleted, and makes a last checkpoint. Returns whether that is done. No change may follow.
    pub(crate) fn close(&mut self, now: Now) -> bool {
        if self.fence.is_none() {
            let current = self.journal.end().address.incarnation;
            (self.erasure).note(now, self.files.take_deleted(), current, &self.checkpoints);
            if self.erasure.hurry(now, current) || !self.journal.is_idle() || self.checkpoints.is_running() {
                return false;
            }
            // If only the journal had the last changes, damage there would pass for a crash before they were durable.
            let has_changes = self.journal.counts().bytes > self.captured.1;
            let is_refused = self.checkpoints.refused_until(now).is_some();
            if (has_changes || self.is_outdated) && !self.is_closing && !is_refused {
                (self.required, self.is_closing) = (self.checkpoints.begun() + 1, true);
            }
            if self.checkpoints.completed() < self.required && !is_refused {
                return false;
            }
            self.is_closing = true;
        }
        self.reader.is_idle() && self.io.is_idle()
    }
}
