//! Truncation: removes a suffix of a partition's log, for a follower whose log diverges from the leader's.
//!
//! Order of effects (`docs/internals/storage.md`):
//!
//! 1. I/O in flight drains.
//! 2. The file position of the truncation is found, by reading the segment if necessary.
//! 3. The log end is lowered in memory.
//! 4. The `Truncate` record becomes durable, with the surviving prefix of the last block.
//! 5. Later segments are set aside, and appends resume.

use crate::canary::Canary;
use crate::error::{CommandError, FenceReason, ReadError};
use crate::formats::batch::{self, BatchHeader};
use crate::io::{DiskError, FileClass};
use crate::journal::commit::{Commit, Effect};
use crate::journal::{Body, RedoRecord};
use crate::limits::BLOCK;
use crate::names::{DIVERGED, SegmentName};
use crate::partition::log::{DirState, Log, LogState, Reach};
use crate::partition::segment::IndexState;
use crate::store::read::TruncationPoint;
use crate::store::small_files::SmallKind;
use crate::store::writeback::Usage;
use crate::store::{Outbox, ReadBytes, Store, StoreEvent, log_in};
use crate::types::{LeaderEpoch, LogNo, Now, Offset, PartitionId, Pos};

/// Journal room that a truncation needs on a full disk, for its record and the enclosing frame.
const TRUNCATE_RECORD_ROOM: u64 = 256 << 10;

/// The batch boundary at which a log is truncated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchBoundary {
    /// Before the batch that contains the offset.
    Before(Offset),
    /// After the batch that contains the offset.
    After(Offset),
}

impl BatchBoundary {
    /// An offset within the batch to locate.
    pub(crate) fn offset(self) -> Offset {
        match self {
            BatchBoundary::Before(offset) | BatchBoundary::After(offset) => offset,
        }
    }
}

impl Log {
    /// After locating `edge` failed with `error`, returns the end of the readable records below it, and whether a
    /// segment begins there.
    fn readable_below(&self, edge: BatchBoundary, error: &ReadError) -> Option<(Offset, bool)> {
        let sought = edge.offset();
        let from = match error {
            ReadError::Damaged { from, .. } => *from,
            ReadError::Disk(DiskError::Io(_)) => self.interval_start(sought)?,
            _ => return None,
        };
        let begins = |end| {
            self.segment_at(end)
                .is_none_or(|at| self.segments[at].base == end)
        };
        let mut end = from.min(sought);
        while !begins(end)
            && let Some(damage) = self.damage_at(Offset(end.0 - 1))
        {
            end = Offset(damage.offsets.start);
        }
        Some((end, begins(end)))
    }

    /// Whether truncating to `end` removes records that superseded earlier ones, which compaction has deleted. The
    /// remaining log could lack a key's latest value, so it must be cleared.
    fn must_clear(&self, end: Offset) -> bool {
        let removed = self.compaction.progress.horizon().removed;
        end < removed.min(self.log_end()) && !Canary::TruncatesBelowHorizon.is_on()
    }

    /// Returns the first offset of the index interval that holds `offset`.
    fn interval_start(&self, offset: Offset) -> Option<Offset> {
        let segment = &self.segments[self.segment_at(offset)?];
        let IndexState::Ready(builder) = &segment.index else {
            return Some(segment.base);
        };
        let (_, open) = builder.open_start();
        let closed = || builder.index().find_offset(offset).map(|interval| interval.first);
        (offset >= open).then_some(open).or_else(closed)
    }

    /// Fails a truncation that is not yet journaled, because the partition was fenced.
    pub(crate) fn refuse_truncation(&mut self, reason: FenceReason, out: &mut Outbox) {
        if let LogState::Cutting {
            token,
            recorded: false,
            ..
        } = self.state
        {
            self.state = LogState::Open;
            out.events.push(StoreEvent::Done {
                token,
                partition: self.id,
                result: Err(CommandError::Fenced(reason)),
            });
        }
    }

    /// Withdraws the accepted leader epoch. A truncation below damage may have removed committed records, so the log
    /// can vouch only for the epochs that it still holds. The journal encodes this as an `EpochStart` of epoch 0, which
    /// cannot otherwise follow another epoch.
    fn withdraw_accepted_epoch(&mut self, now: Now, commit: &mut Commit) {
        let (partition, epoch, start) = (self.id, LeaderEpoch(0), self.log_end());
        self.epochs.set_accepted(epoch);
        let record = RedoRecord::EpochStart {
            partition,
            epoch,
            start,
        };
        commit.push_record(now, record, Body::None, Effect::None);
    }
}

impl Store {
    /// Truncates the log to `offset`, rounded down to the start of its batch; `Done` when durable. Until then appends
    /// wait. An offset below the [horizon](Store::horizon) of a compacted log [clears](Store::clear) the log.
    pub fn truncate(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        offset: Offset,
        out: &mut Outbox,
    ) {
        self.truncate_to(now, token, partition, offset, Reach::Exact, out);
    }

    /// Like [`Store::truncate`], but if `offset` lies in damage, truncates further, to the end of the last readable
    /// batch before it.
    ///
    /// Only unreadable records are removed in addition, but the log forgets that they existed. Do not use this on a
    /// replica that is relied on to hold all committed records.
    pub fn truncate_to_readable(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        offset: Offset,
        out: &mut Outbox,
    ) {
        self.truncate_to(now, token, partition, offset, Reach::Readable, out);
    }

    /// Where to read on after lasting disk errors at `offset` of a tail that will be truncated: at the next index interval,
    /// which is the unit in which reads fail. If the errors keep the index from loading, that is `offset` again, and
    /// the next load takes the unreadable blocks for damage. `None` if the log does not reach `offset`.
    #[must_use]
    pub fn skip_unreadable(&mut self, partition: PartitionId, offset: Offset) -> Option<Offset> {
        let log = self.log_mut(self.find_no(partition)?)?;
        let Some(at) = log.segment_at(offset) else {
            return log.segments.front().map(|first| first.base);
        };
        let segment = &mut log.segments[at];
        let interval = match &segment.index {
            IndexState::Ready(builder) => builder.index().find_offset(offset),
            // Not even the file can be opened.
            _ if segment.index_salvages => None,
            _ => {
                segment.index_salvages = true;
                return Some(offset);
            }
        };
        let ends = interval.map(|it| it.next).into_iter();
        ends.chain([segment.next]).find(|end| *end > offset)
    }

    /// Writes batches that the leader of `epoch` lacks to a `.diverged` file in the partition's directory; `Done` when it
    /// is durable. The file is deleted with the partition, or when the log start passes it. Expiry across a restart needs
    /// [`Store::check_files`]. Repeat the call after [`CommandError::Busy`]: the directory may not exist yet.
    pub fn save_diverged(
        &mut self,
        token: u64,
        partition: PartitionId,
        epoch: LeaderEpoch,
        read: &ReadBytes,
        out: &mut Outbox,
    ) {
        let bytes = read
            .batches
            .iter()
            .map(|piece| &**piece)
            .collect::<Vec<_>>()
            .concat();
        let result = self.command_target(partition).and_then(|no| {
            let log = self
                .log_mut(no)
                .ok_or(CommandError::UnknownPartition(partition))?;
            let Some(first) = batch::peek(&bytes) else {
                out.events.push(StoreEvent::Done {
                    token,
                    partition,
                    result: Ok(()),
                });
                return Ok(());
            };
            let name = SegmentName::cleaned(&(first.base_offset..read.next), epoch.0.max(1).into());
            log.note_diverged(name);
            let (kind, path) = (
                SmallKind::Diverged {
                    token,
                    partition,
                    had_directory: log.dir == DirState::Made,
                },
                log.path_of(name, DIVERGED),
            );
            self.small.write(
                no,
                kind,
                FileClass::Meta,
                path,
                0,
                &bytes,
                false,
                &mut self.ops,
                out,
            );
            Ok(())
        });
        crate::store::report_failure(token, partition, result, out);
    }

    fn truncate_to(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        offset: Offset,
        reach: Reach,
        out: &mut Outbox,
    ) {
        let is_within = |log: &mut Log| offset >= log.log_start && offset <= log.log_end();
        self.begin_truncation(now, token, partition, offset, reach, is_within, out);
    }

    /// Discards the whole log and restarts it at `offset`, which lies beyond its end or before its start. `Done` when
    /// durable; until then appends wait.
    ///
    /// This is a follower's full resync, for when the leader has deleted the next records, or has diverged before this
    /// log's start.
    pub fn start_at(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        offset: Offset,
        out: &mut Outbox,
    ) {
        let is_outside = |log: &mut Log| log.lies_outside(offset);
        self.begin_truncation(now, token, partition, offset, Reach::Exact, is_outside, out);
    }

    /// Removes all records, and continues at the log start; `Done` when that is durable.
    pub fn clear(&mut self, now: Now, token: u64, partition: PartitionId, out: &mut Outbox) {
        let start = self.view(partition).map_or(Offset(0), |view| view.log_start);
        let clears = |log: &mut Log| {
            log.is_clearing = true;
            true
        };
        self.begin_truncation(now, token, partition, start, Reach::Exact, clears, out);
    }

    #[expect(clippy::too_many_arguments, reason = "a command, and what it may do")]
    fn begin_truncation(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        to: Offset,
        reach: Reach,
        is_within: impl FnOnce(&mut Log) -> bool,
        out: &mut Outbox,
    ) {
        let result = self.command_target(partition).and_then(|no| {
            let log = self
                .log_mut(no)
                .ok_or(CommandError::UnknownPartition(partition))?;
            if let Some(reason) = log.fenced {
                return Err(CommandError::Fenced(reason));
            }
            log.is_clearing = false;
            if !is_within(log) {
                return Err(CommandError::OutOfRange {
                    asked: to,
                    log_start: log.log_start,
                    log_end: log.log_end(),
                });
            }
            log.state = LogState::Cutting {
                token,
                to,
                reach,
                recorded: false,
            };
            Ok(no)
        });
        match result {
            Ok(no) => {
                self.truncations.retain(|other| *other != no);
                self.truncations.push(no);
                self.advance_truncation(now, no, out);
            }
            Err(error) => crate::store::report_failure(token, partition, Err(error), out),
        }
    }

    /// Continues a truncation if the partition has no I/O in flight.
    pub(crate) fn advance_truncation(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log(no) else { return };
        let LogState::Cutting {
            token,
            to,
            recorded: false,
            ..
        } = log.state
        else {
            return;
        };
        let drained = log.durable_end >= log.log_end()
            && !log.is_busy_on_disk()
            && !log.is_sealing()
            && !self.small.is_writing_any(no)
            && !self.reads.is_reading(no);
        // A sealing segment must first be written completely and get its exact length.
        if log.is_sealing() {
            self.queue_write_back(no);
            return;
        }
        if drained && self.is_out_of_space() && self.commit.control_room() < TRUNCATE_RECORD_ROOM {
            // Fail now: once applied in memory, the truncation could only wait for journal space.
            return self.abandon_truncation(now, no, token, CommandError::NoSpace, out);
        }
        if !drained {
            return;
        }
        if log.lies_outside(to) {
            self.record_start_at(now, no, to, out);
        } else if log.is_clearing || log.must_clear(to) {
            self.record_start_at(now, no, log.log_start, out);
        } else if to == log.log_end() {
            let (segment, pos) = (log.active().base, log.active().end());
            self.record_truncation(now, no, &TruncationPoint::bare(to, segment, pos), out);
        } else {
            self.locate(now, no, BatchBoundary::Before(to), out);
        }
    }

    /// Continues a truncation with the position of `edge`, or with the error from locating it.
    pub(crate) fn truncation_located(
        &mut self,
        now: Now,
        no: LogNo,
        edge: BatchBoundary,
        result: Result<TruncationPoint, ReadError>,
        out: &mut Outbox,
    ) {
        let Some(log) = self.log_mut(no) else { return };
        let LogState::Cutting {
            token,
            to,
            reach,
            recorded: false,
        } = log.state
        else {
            return;
        };
        let result = result.map_err(|error| {
            // The start of the damage is a known batch boundary, so an exact truncation to it is safe too.
            let may = |(end, _): &(Offset, bool)| reach == Reach::Readable || *end == to;
            let end = log.readable_below(edge, &error).filter(may);
            (error, end)
        });
        match result {
            Ok(place) => self.record_truncation(now, no, &place, out),
            // The whole segment is removed, so none of its bytes are needed.
            Err((_, Some((end, true)))) => {
                self.record_truncation(now, no, &TruncationPoint::bare(end, end, Pos(0)), out);
            }
            Err((_, Some((end, false)))) => {
                self.locate(now, no, BatchBoundary::After(Offset(end.0 - 1)), out);
            }
            Err((error, None)) => {
                self.abandon_truncation(now, no, token, CommandError::Unreadable(error), out);
            }
        }
    }

    /// Refuses a truncation that has changed nothing, and resumes what paused for it. A checkpoint may be waiting for
    /// the write-back.
    fn abandon_truncation(&mut self, now: Now, no: LogNo, token: u64, error: CommandError, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        log.state = LogState::Open;
        crate::store::report_failure(token, log.id, Err(error), out);
        self.drain_waiting(now, no, out);
        self.queue_write_back(no);
    }

    fn record_start_at(&mut self, now: Now, no: LogNo, offset: Offset, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        let LogState::Cutting { recorded, .. } = &mut log.state else {
            return;
        };
        *recorded = true;
        let partition = log.id;
        let before = Usage::of(log);
        let awaited = log.pin.take();
        // An older segment of this name may not be listed yet.
        if !log.lies_outside(offset) && log.segment(offset).is_none() {
            log.stale_indexes.insert(offset);
        }
        let gone = log.begin_at(offset);
        self.write_back.remove(before);
        self.pending_removals.defer_set_aside(no, gone);
        self.replan_reads(now, no, out);
        if awaited.is_some() {
            self.checkpoint.restart(&mut self.logs);
        }
        let record = RedoRecord::StartAt { partition, offset };
        self.commit
            .push_record(now, record, Body::None, Effect::Truncated { log: no });
        self.pending_removals.truncating.push((no, self.commit.taken()));
    }

    fn record_truncation(&mut self, now: Now, no: LogNo, place: &TruncationPoint, out: &mut Outbox) {
        let (offset, segment, pos) = (place.base, place.segment, place.pos);
        if let Some(log) = self.log(no).filter(|log| log.must_clear(offset)) {
            return self.record_start_at(now, no, log.log_start, out);
        }
        let forgets = !Canary::ProducersOutliveCut.is_on();
        let restarts_checkpoint = !Canary::CutIgnoresCheckpoint.is_on();
        let Some(log) = self.log_mut(no) else { return };
        let LogState::Cutting {
            ref mut recorded,
            to,
            reach,
            ..
        } = log.state
        else {
            return;
        };
        *recorded = true;
        let prefix = block_prefix(log, segment, pos, &place.prefix);
        let partition = log.id;
        let before = Usage::of(log);
        let producers = (!forgets).then(|| log.producers.clone());
        let awaited = log.pin;
        let gone = log.truncate(offset, segment, pos, &prefix);
        let takes_awaited = restarts_checkpoint && log.pin < awaited;
        if let Some(producers) = producers {
            log.producers = producers;
        }
        // The indexes of the removed segments are set aside together with them.
        log.stale_indexes
            .retain(|base| !gone.iter().any(|s| s.base == *base));
        let after = Usage::of(log);
        self.write_back.add(after);
        self.write_back.remove(before);
        self.pending_removals.defer_set_aside(no, gone);
        self.replan_reads(now, no, out);
        if takes_awaited {
            self.checkpoint.restart(&mut self.logs);
        } else {
            self.checkpoint.unpin(no, &mut self.logs);
        }
        let prefix = if Canary::TruncateWithoutPrefix.is_on() { vec![0; prefix.len()] } else { prefix };
        let record = RedoRecord::Truncate {
            partition,
            offset,
            segment,
            pos,
            prefix,
        };
        self.commit
            .push_record(now, record, Body::None, Effect::Truncated { log: no });
        self.pending_removals.truncating.push((no, self.commit.taken()));
        if reach == Reach::Readable
            && offset < to
            && let Some(log) = log_in(&mut self.logs, no)
        {
            log.withdraw_accepted_epoch(now, &mut self.commit);
        }
    }

    /// Sets the removed files aside and resumes appends.
    pub(crate) fn truncate_durable(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log_mut(no) else { return };
        let LogState::Cutting {
            token,
            recorded: true,
            ..
        } = log.state
        else {
            return;
        };
        let partition = log.id;
        log.state = LogState::Open;
        let stale = std::mem::take(&mut log.stale_indexes);
        let stale: Vec<String> = stale.into_iter().map(|base| log.path(base, "index")).collect();
        self.pending_removals.truncating.retain(|(other, _)| *other != no);
        self.note_deleted(now, None);
        self.set_aside_truncated(no, out);
        self.files().drop_empty_stand_in(no, out);
        // Recovery would not trust an unsealed stand-in.
        if self
            .log(no)
            .is_some_and(|log| log.has_stand_in(log.active().base))
        {
            self.roll(no, out);
        }
        for path in stale {
            self.files().set_aside(no, path, false, None, out);
        }
        self.files().list_again(no, out);
        out.events.push(StoreEvent::Done {
            token,
            partition,
            result: Ok(()),
        });
        self.drain_waiting(now, no, out);
        self.queue_write_back(no);
    }

    /// On a full disk, fails a truncation if its record, or the write-back that it waits for, lacks space. Otherwise
    /// the truncation stays queued.
    pub(crate) fn refuse_truncation_for_space(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        let no_record = self.commit.control_room() < TRUNCATE_RECORD_ROOM;
        let Some(log) = self.log(no) else { return };
        let LogState::Cutting {
            token,
            recorded: false,
            ..
        } = log.state
        else {
            return;
        };
        let no_space =
            log.is_sealing() && log.place_error == DiskError::NoSpace && now.mono < log.place_retry_at;
        // A position lookup in flight must finish first. Otherwise a later truncation could receive its result.
        if self.reads.is_reading(no) || !(no_space || no_record) {
            self.truncations.push(no);
            return;
        }
        self.abandon_truncation(now, no, token, CommandError::NoSpace, out);
    }
}

/// Returns the position and header of the batch that contains `offset`, among batches that begin at position `at`.
pub(crate) fn find_batch(bytes: &[u8], at: Pos, offset: Offset) -> Option<(Pos, BatchHeader)> {
    let mut pos = at;
    let mut rest = bytes;
    while let Ok(header) = BatchHeader::parse(rest) {
        if header.next_offset() > offset {
            return (header.base_offset <= offset).then_some((pos, header));
        }
        pos = pos.plus(header.size as u64);
        rest = rest.get(header.size..)?;
    }
    None
}

/// The bytes of a block that lie below `pos`: from memory if they are there, and otherwise those that were `read`.
fn block_prefix(log: &Log, segment: Offset, pos: Pos, read: &[u8]) -> Vec<u8> {
    let floor = pos.floor(BLOCK as u64);
    let from_memory = log.segment(segment).filter(|s| s.tail.start() <= floor).map(|s| {
        s.tail
            .slices(floor, pos)
            .iter()
            .flat_map(|b| b.iter().copied())
            .collect::<Vec<u8>>()
    });
    let prefix = from_memory.unwrap_or_else(|| read.to_vec());
    debug_assert_eq!(prefix.len() as u64, pos.0 - floor.0);
    prefix
}
