//! A library's changes. Each is accepted as a whole or not at all, and its records share a frame.
//!
//! No change waits in the store: one that is `Pending` has changed nothing, and its owner asks again in a later turn. One that is
//! `Ready` is durable with the journal's last record, unless the log [holds it back](Store::is_holding).

use std::sync::Arc;
use std::task::{Poll, ready};

use smallvec::SmallVec;

use crate::canary::Canary;
use crate::error::{AppendError, CommandError};
use crate::extents::policy::Route;
use crate::formats::batch::{self, pieces::max_table_bytes};
use crate::io::buf::BufSlice;
use crate::journal::commit::Effect;
use crate::journal::{Body, RedoRecord};
use crate::limits::{BLOCK, SMALL_LOG_BYTES};
use crate::partition::log::{Log, Reach};
use crate::partition::requests::AppendRequest;
use crate::partition::sequel::Sequel;
use crate::store::append::{Obstacle, target};
use crate::store::validation::Checked;
use crate::store::{Outbox, Store};
use crate::types::{LeaderEpoch, LogNo, Now, Offset, PartitionId};

/// More than a record takes in a frame's directory, besides a value or the block of a truncation.
pub(crate) const RECORD_BYTES: usize = 72;
/// A change of this size may use the journal's reserve, so that a full disk takes it.
const RESERVE_BYTES: usize = 4 * BLOCK;
/// About the size of an empty log in a snapshot.
const ENTRY_BYTES: u64 = 200;

/// What a write does to one log.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) partition: PartitionId,
    pub(crate) appends: SmallVec<Append, 1>,
    pub(crate) value: Option<Arc<[u8]>>,
}

#[derive(Debug)]
pub(crate) struct Append {
    /// A batch that is valid by construction.
    pub(crate) batch: BufSlice,
    /// The offset that its first record must get. A write that is accepted sets it.
    pub(crate) base: Option<Offset>,
}

impl Part {
    pub(crate) fn new(partition: PartitionId) -> Part {
        Part {
            partition,
            appends: SmallVec::new(),
            value: None,
        }
    }

    fn batch_bytes(&self) -> usize {
        self.appends.iter().map(|it| it.batch.len()).sum()
    }

    pub(crate) fn records(&self) -> usize {
        self.appends.len() + usize::from(self.value.is_some())
    }

    /// The bytes of its batches and its value.
    pub(crate) fn bytes(&self) -> usize {
        self.batch_bytes() + self.value.as_ref().map_or(0, |it| it.len())
    }
}

/// How a change goes on.
pub(crate) enum Begun {
    /// It is in the journal.
    Recorded,
    /// An event with its token follows, and until then the log takes no other change. After [`CommandError::Busy`], repeat it.
    Underway,
}

fn offsets_of(batch: &[u8]) -> u64 {
    batch::peek(batch).map_or(0, |it| it.next_offset().0 - it.base_offset.0)
}

fn as_command_error(error: AppendError) -> CommandError {
    match error {
        AppendError::Place(error) => CommandError::Disk(error),
        _ => CommandError::NoSpace,
    }
}

impl Store {
    /// Whether records of the log wait for its extents, and have not entered the journal yet.
    pub(crate) fn is_holding(&self, partition: PartitionId) -> bool {
        self.find_no(partition)
            .is_some_and(|no| self.write_path.is_holding(no))
    }

    /// Appends the batches and sets the values. No log may have two parts.
    pub(crate) fn write(
        &mut self,
        now: Now,
        parts: &mut [Part],
        out: &mut Outbox,
    ) -> Poll<Result<(), AppendError>> {
        let mut logs = SmallVec::<LogNo, 1>::new();
        let admitted = self.admit(now, parts, &mut logs, out);
        if admitted.is_ready() {
            logs.iter().for_each(|no| target(&mut self.logs, *no).wanted = 0);
        }
        ready!(admitted)?;
        if let [part] = parts
            && let ([append], None) = (&mut part.appends[..], &part.value)
        {
            append.base = Some(self.push_batch(now, logs[0], None, std::mem::take(&mut append.batch), out));
            return Poll::Ready(Ok(()));
        }
        let before = self.commit.taken();
        for (part, no) in parts.iter_mut().zip(logs) {
            for append in &mut part.appends {
                let epoch = Some(target(&mut self.logs, no).epoch());
                append.base = Some(self.push_batch(now, no, epoch, std::mem::take(&mut append.batch), out));
            }
            if let Some(value) = &part.value {
                self.push_value(now, no, Arc::clone(value));
            }
        }
        self.commit.end_change(before);
        Poll::Ready(Ok(()))
    }

    /// Runs every check of a write, and adds its logs to `logs`.
    fn admit(
        &mut self,
        now: Now,
        parts: &[Part],
        logs: &mut SmallVec<LogNo, 1>,
        out: &mut Outbox,
    ) -> Poll<Result<(), AppendError>> {
        let (mut bytes, mut records, mut is_ready) = (0, 0, true);
        for part in parts {
            let no = self.find_no(part.partition);
            logs.push(no.ok_or(AppendError::UnknownPartition(part.partition))?);
            (bytes, records) = (bytes + part.bytes(), records + part.records());
        }
        let is_lone_append = records == 1 && parts[0].value.is_none();
        let mut added = 0;
        for (part, no) in parts.iter().zip(logs.iter()) {
            added += self.check_part(part, *no)?;
            // A record behind an extent would enter a later frame than the others.
            is_ready &=
                is_lone_append || !self.write_path.is_holding(*no) || Canary::ValueOvertakesAppends.is_on();
        }
        if !self.has_snapshot_room(added) {
            return Poll::Ready(Err(AppendError::NoSpace));
        }
        ready!(self.room_for_change(now, bytes + records * RECORD_BYTES))?;
        for (part, no) in parts
            .iter()
            .zip(logs.iter())
            .filter(|(it, _)| !it.appends.is_empty())
        {
            is_ready &= self.prepare_appends(now, part, *no, out)?;
        }
        if is_ready { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Returns by how much the part's value enlarges a snapshot.
    fn check_part(&self, part: &Part, no: LogNo) -> Result<u64, AppendError> {
        let log = self.log(no).expect("it was just found");
        if let Some(reason) = self.fenced.or(log.fenced.filter(|_| !part.appends.is_empty())) {
            return Err(AppendError::Fenced(reason));
        }
        let mut log_end = log.log_end();
        for append in &part.appends {
            if let Some(base) = append
                .base
                .filter(|it| *it != log_end && !Canary::ExpectedOffsetIsIgnored.is_on())
            {
                return Err(AppendError::NotNext { base, log_end });
            }
            log_end = log_end.plus(offsets_of(&append.batch));
        }
        Ok(part.value.as_ref().map_or(0, |value| added_by(value, log)))
    }

    /// A checkpoint that finds no space would keep the journal from taking the trims that free some.
    fn has_snapshot_room(&self, added: u64) -> bool {
        added == 0
            || self.checkpoint.has_room_for(added)
            || (!self.is_disk_full() && self.checkpoint.can_grow_by(added))
    }

    /// Ready once a new log's first epoch would be accepted at once, so that a refused log never exists.
    pub(crate) fn await_room_for_log(&mut self, now: Now) -> Poll<Result<(), CommandError>> {
        if let Some(reason) = self.fenced {
            return Poll::Ready(Err(CommandError::Fenced(reason)));
        }
        if !self.has_snapshot_room(ENTRY_BYTES) {
            return Poll::Ready(Err(CommandError::NoSpace));
        }
        self.room_for_change(now, RECORD_BYTES).map_err(as_command_error)
    }

    /// Returns whether the log has room for the part's batches, and otherwise has it made.
    fn prepare_appends(
        &mut self,
        now: Now,
        part: &Part,
        no: LogNo,
        out: &mut Outbox,
    ) -> Result<bool, AppendError> {
        let (time, bytes) = (self.wall_time(now), part.batch_bytes());
        let offsets = part.appends.iter().map(|it| offsets_of(&it.batch)).sum();
        let room = self.make_room(now, time, no, (offsets, bytes), true, out)?;
        if room == Err(Obstacle::Allocation) {
            target(&mut self.logs, no).wanted = bytes as u64;
            self.advance_active_allocation(now, no, out);
        }
        Ok(room.is_ok())
    }

    /// Ready once the journal can take a change of `bytes`.
    fn room_for_change(&mut self, now: Now, bytes: usize) -> Poll<Result<(), AppendError>> {
        let fits = self
            .growth
            .fits(now, &self.commit, bytes)
            .map_err(AppendError::of_allocation)?;
        let has_room = self.commit.has_data_room(bytes as u64)
            || (bytes <= RESERVE_BYTES && self.commit.has_command_room());
        match has_room {
            true if fits && self.commit.takes_changes() => Poll::Ready(Ok(())),
            false if self.is_out_of_space() => Poll::Ready(Err(AppendError::NoSpace)),
            _ => Poll::Pending,
        }
    }

    /// Accepts a batch and returns its offset. One with an `epoch` is a part of a larger change, and so must take the journal.
    fn push_batch(
        &mut self,
        now: Now,
        no: LogNo,
        epoch: Option<LeaderEpoch>,
        batch: BufSlice,
        out: &mut Outbox,
    ) -> Offset {
        let (time, len) = (self.wall_time(now), batch.len() as u64);
        let log = target(&mut self.logs, no);
        let (log_end, header) = (log.log_end(), batch::peek(&batch).expect("a batch has a header"));
        if log.is_small() {
            self.checkpoint.expect(len, len);
        }
        let request = AppendRequest {
            token: 0,
            partition: log.id,
            epoch: epoch.unwrap_or(log.epoch()),
            batch,
            begins_anywhere: false,
            is_awaited: true,
        };
        // Its piece table can make a batch oversized. A frame has room for that.
        let route = if epoch.is_some() || self.is_oversized(len as usize) {
            Route::Journal
        } else {
            self.route(now, no, &request, out)
        };
        self.accept(
            now,
            time,
            (no, log_end),
            &Checked::new(&request, header),
            route,
            out,
        )
        .base
    }

    fn push_value(&mut self, now: Now, no: LogNo, value: Arc<[u8]>) {
        let log = target(&mut self.logs, no);
        self.checkpoint.expect(added_by(&value, log), 0);
        log.value = Some(Arc::clone(&value));
        let partition = log.id;
        self.commit.push_record(
            now,
            RedoRecord::Value { partition, value },
            Body::None,
            Effect::None,
        );
    }

    /// The log of a command, once the journal can take a record of it at once.
    fn await_command(&mut self, now: Now, partition: PartitionId) -> Poll<Result<LogNo, CommandError>> {
        let no = self.command_target(partition)?;
        let bytes = target(&mut self.logs, no).sequel_bytes.max(RECORD_BYTES);
        let room = ready!(self.room_for_change(now, bytes));
        target(&mut self.logs, no).sequel_bytes = 0;
        room.map_err(as_command_error)?;
        if !self.write_path.is_holding(no) && self.commit.has_command_room() {
            Poll::Ready(Ok(no))
        } else {
            Poll::Pending
        }
    }

    pub(crate) fn start_epoch(
        &mut self,
        now: Now,
        partition: PartitionId,
        epoch: LeaderEpoch,
    ) -> Poll<Result<Begun, CommandError>> {
        let no = ready!(self.await_command(now, partition))?;
        let (before, is_new) = (self.commit.taken(), target(&mut self.logs, no).epochs.is_empty());
        self.try_begin_epoch(now, 0, partition, epoch)?;
        self.commit.end_change(before);
        self.checkpoint.expect(if is_new { ENTRY_BYTES } else { 0 }, 0);
        Poll::Ready(Ok(Begun::Recorded))
    }

    /// Removes the records below `offset`, which is at most the log's end.
    pub(crate) fn trim(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        offset: Offset,
        out: &mut Outbox,
    ) -> Poll<Result<Begun, CommandError>> {
        let no = ready!(self.await_command(now, partition))?;
        let bytes = 2 * SMALL_LOG_BYTES as usize;
        let has_room = self.commit.has_data_room(bytes as u64) && !self.is_disk_full();
        let log = target(&mut self.logs, no);
        if offset <= log.log_start {
            return Poll::Ready(Ok(Begun::Recorded));
        }
        if is_mostly_below(log, offset) && (offset == log.log_end() || has_room) {
            self.begin_truncation(now, token, partition, offset, Reach::Front, |_| true, out);
            return Poll::Ready(Ok(self.after_beginning(now, no, out)));
        }
        let before = self.commit.taken();
        self.raise_log_start(now, no, offset, None);
        self.commit.end_change(before);
        Poll::Ready(Ok(Begun::Recorded))
    }

    /// Removes the records and epochs from `offset` on, or with `is_reset` all records, and continues there.
    pub(crate) fn cut(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        (offset, is_reset): (Offset, bool),
        out: &mut Outbox,
    ) -> Poll<Result<Begun, CommandError>> {
        let no = ready!(self.await_command(now, partition))?;
        let log = target(&mut self.logs, no);
        let before = offset.0.checked_sub(1).filter(|_| offset == log.log_start);
        let reach = match before.and_then(|it| log.epochs.epoch_at(Offset(it))) {
            _ if is_reset => Reach::All(log.epoch()),
            _ if offset > log.log_start => Reach::Record,
            epoch => Reach::All(epoch.unwrap_or_default()),
        };
        let is_valid = |log: &mut Log| is_reset || offset <= log.log_end();
        self.begin_truncation(now, token, partition, offset, reach, is_valid, out);
        Poll::Ready(Ok(self.after_beginning(now, no, out)))
    }

    /// Later changes wait for a truncation only so that its files are renamed first.
    fn after_beginning(&mut self, now: Now, no: LogNo, out: &mut Outbox) -> Begun {
        if !self
            .log(no)
            .is_some_and(|log| log.is_truncation_pending() && log.has_no_files())
        {
            return Begun::Underway;
        }
        self.end_truncation(now, no, out);
        Begun::Recorded
    }

    pub(super) fn check_room_for_sequel(
        &mut self,
        now: Now,
        no: LogNo,
        sequel: &Sequel,
    ) -> Result<(), CommandError> {
        let size: usize = sequel.batches.iter().map(|(_, it)| it.len()).sum();
        let max = self.commit.max_batch_bytes();
        if size > max + max_table_bytes(size) {
            return Err(CommandError::TooLarge { size, max });
        }
        let records = sequel.batches.len() + sequel.epochs.len() + 2;
        let bytes = size + records * RECORD_BYTES + BLOCK;
        let Poll::Ready(room) = self.room_for_change(now, bytes) else {
            target(&mut self.logs, no).sequel_bytes = bytes;
            return Err(CommandError::Busy);
        };
        room.map_err(as_command_error)
    }

    /// The batches need no new space: they are no larger than those that were removed.
    pub(super) fn record_sequel(&mut self, now: Now, no: LogNo, sequel: Sequel, out: &mut Outbox) {
        let log = target(&mut self.logs, no);
        debug_assert_eq!(log.log_end(), sequel.base);
        for entry in sequel.epochs {
            let (partition, epoch, start) = (log.id, entry.epoch, entry.start);
            log.epochs
                .assign(epoch, start)
                .expect("the truncation has removed all later epochs");
            let record = RedoRecord::EpochStart {
                partition,
                epoch,
                start,
            };
            self.commit.push_record(now, record, Body::None, Effect::None);
        }
        let is_inside_batch = log.log_start < sequel.start;
        for (epoch, batch) in sequel.batches {
            self.push_batch(now, no, Some(epoch), batch, out);
        }
        if is_inside_batch {
            self.raise_log_start(now, no, sequel.start, None);
        }
    }
}

/// By how much a snapshot grows with this value.
fn added_by(value: &[u8], log: &Log) -> u64 {
    value
        .len()
        .saturating_sub(log.value.as_ref().map_or(0, |it| it.len())) as u64
}

/// Whether a trim should rewrite a small log, which would otherwise outgrow its limit with deleted records.
fn is_mostly_below(log: &Log, offset: Offset) -> bool {
    let (below, above) = (
        log.bytes_between(Offset(0), offset),
        log.bytes_between(offset, log.log_end()),
    );
    let is_worthwhile = offset == log.log_end() || below >= above.max(SMALL_LOG_BYTES / 4);
    let is_intact = log.fenced.is_none() && !log.has_losses() && !log.epochs.bounded();
    is_worthwhile && is_intact && log.is_small() && Sequel::can_rewrite(log)
}
