//! Retention by bytes and time, the log start, and the end of a partition.
//!
//! Order of effects: the `LogStart`, `Truncate` or `Drop` record is durable before a file is set aside under a
//! `-delete` name (see [`crate::maintenance::removal`]). `log_start` never passes the high watermark.

use std::ops::Range;

use crate::error::ReadError;
use crate::journal::commit::Effect;
use crate::journal::{Body, Record};
use crate::partition::append_times::is_past;
use crate::partition::log::{Listing, Log, LogState};
use crate::partition::segment::{FileState, Segment, SegmentState};
use crate::store::{Outbox, Store, StoreEvent};
use crate::types::LogNo;
use crate::types::{Now, Offset, PartitionId};

/// Partitions looked at in one tick.
const CHECK_SLICE: usize = 256;
/// Producers are checked for expiry ten times per `producer.id.expiration.ms`, and at least this often.
const PRODUCER_CHECK_MS: u64 = 600_000;
/// Indexes of active segments that one tick starts to load.
const LOADS_PER_SLICE: usize = 16;
/// Extensions of the files that belong to a segment.
const EXTENSIONS: [&str; 3] = ["log", "index", "producers"];

/// When retention looks at which partition.
#[derive(Debug)]
pub(crate) struct Retention {
    next: usize,
    due: u64,
    /// Whether this round expires producers, which walks every table; and when a round does so next.
    expires_producers: bool,
    producers_due: u64,
}

impl Retention {
    pub(crate) fn new() -> Retention {
        Retention {
            next: 0,
            due: 0,
            expires_producers: false,
            producers_due: 0,
        }
    }

    fn begin_round(&mut self, now: Now, producer_expiry_ms: u64) {
        self.expires_producers = now.mono >= self.producers_due;
        if self.expires_producers {
            self.producers_due = now.after_ms(PRODUCER_CHECK_MS.min(producer_expiry_ms / 10));
        }
    }

    pub(crate) fn next_wake(&self) -> Option<u64> {
        Some(self.due)
    }
}

/// Whether retention applies to the log now.
fn is_retained(log: &Log) -> bool {
    let limited = log.settings.retention_bytes.is_some() || log.settings.retention_ms.is_some();
    limited && log.served && log.fenced.is_none() && log.state == LogState::Open
}

impl Store {
    /// About how many bytes the records in `from..to` take; see [`Log::bytes_between`].
    #[must_use]
    pub fn bytes_between(&self, partition: PartitionId, from: Offset, to: Offset) -> u64 {
        let log = self.find_no(partition).and_then(|no| self.log(no));
        log.map_or(0, |log| log.bytes_between(from, to))
    }

    /// Looks at the next partitions when it is time.
    pub(crate) fn run_retention(&mut self, now: Now, out: &mut Outbox) {
        if now.mono < self.retention.due || self.fenced.is_some() {
            return;
        }
        let from = self.retention.next;
        if from == 0 {
            self.retention.begin_round(now, self.cfg.producer_expiry_ms);
        }
        let to = (from + CHECK_SLICE).min(self.logs.len());
        for no in from..to {
            self.check_retention(now, LogNo(no as u32), out);
        }
        self.load_active_indexes(now, from..to, out);
        let done = to == self.logs.len();
        self.retention.next = if done { 0 } else { to };
        self.retention.due = if done {
            now.after_ms(self.cfg.retention_check_ms)
        } else {
            now.mono
        };
    }

    /// After a restart an active segment's index is loaded on demand; retention is such a demand.
    fn load_active_indexes(&mut self, now: Now, logs: Range<usize>, out: &mut Outbox) {
        let wanted = logs.map(|no| LogNo(no as u32)).filter_map(|no| {
            let log = self
                .log(no)
                .filter(|log| is_retained(log) && log.active_age_is_unknown(now))?;
            Some((no, log.active().base))
        });
        for (no, base) in wanted.take(LOADS_PER_SLICE).collect::<Vec<_>>() {
            self.load_index(no, base, out);
        }
    }

    fn expire_producers(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        let expiry = self.cfg.producer_expiry_ms;
        if self
            .log_mut(no)
            .is_some_and(|log| log.producers.expire(now.wall_ms, expiry) > 0)
        {
            // Appends may be waiting for a rebuild of the table that is no longer needed.
            self.drain_waiting(now, no, out);
        }
    }

    fn check_retention(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        self.forget_stale_refills(no, out);
        if self.retention.expires_producers {
            self.expire_producers(now, no, out);
        }
        let Some(log) = self.log_mut(no) else { return };
        log.restore_append_times();
        // Snapshots of earlier versions have no append times: their records count as written now.
        if let Some(last) = log.segments.iter_mut().rev().find(|s| s.next > s.base)
            && last.last_append_ms == 0
        {
            last.last_append_ms = now.wall_ms;
        }
        if !is_retained(log) {
            return;
        }
        if log.listing != Listing::Known && log.oldest < log.segments[0].base {
            self.list_segments(no, out);
            return;
        }
        if log.active_expired(now)
            && self
                .log(no)
                .is_some_and(|log| log.high_watermark == log.log_end())
        {
            self.roll(no, out);
        }
        let start = match self.retention_start(now, no) {
            Ok(start) => start,
            Err(base) => {
                // The index of the oldest segment tells its newest time.
                self.load_index(no, base, out);
                return;
            }
        };
        if let Some(log) = self.log(no)
            && start > log.log_start
            && self.commit.has_command_room()
        {
            self.raise_log_start(now, no, start, None);
        }
    }

    /// The log start that retention asks for; `Err` with a segment whose index must be loaded first.
    fn retention_start(&self, now: Now, no: LogNo) -> Result<Offset, Offset> {
        let Some(log) = self.log(no) else {
            return Ok(Offset(0));
        };
        let mut start = log.log_start;
        let mut total: u64 = log.segments.iter().map(|s| s.end().0).sum();
        for segment in log
            .segments
            .iter()
            .take_while(|s| s.state() == SegmentState::Sealed)
        {
            let too_much = log
                .settings
                .retention_bytes
                .is_some_and(|most| total.saturating_sub(segment.end().0) >= most);
            if !too_much && !Store::segment_expired(log, segment.base, now)? {
                break;
            }
            if segment.next > log.high_watermark {
                break;
            }
            total -= segment.end().0;
            start = start.max(segment.next);
        }
        Ok(start)
    }

    fn segment_expired(log: &Log, base: Offset, now: Now) -> Result<bool, Offset> {
        let Some(keep) = log.settings.retention_ms else {
            return Ok(false);
        };
        // Where not all times are known, or one is in the future, as a client's clock may be absurd, the last append tells. If that is
        // not known, the segment goes when the one behind it goes: it is older.
        let mut newest = -1;
        for segment in log.segments.iter().filter(|s| s.base >= base) {
            let stated = segment.max_timestamp().ok_or(segment.base)?;
            if log.append_times.tells_age(segment, now.wall_ms) {
                return Ok(is_past(keep, newest.max(stated), now));
            }
            if segment.last_append_ms > 0 {
                return Ok(is_past(keep, segment.last_append_ms, now));
            }
            newest = newest.max(if stated > now.wall_ms { -1 } else { stated });
        }
        Ok(false)
    }

    /// Raises the log start in memory and in the journal; files follow when the record is durable.
    pub(crate) fn raise_log_start(&mut self, now: Now, no: LogNo, start: Offset, token: Option<u64>) {
        let Some(log) = self.log_mut(no) else { return };
        log.raise_start(start);
        let record = Record::LogStart {
            partition: log.id,
            offset: start,
        };
        self.journal(
            now,
            no,
            record,
            Body::None,
            Effect::LogStart {
                log: no,
                start,
                token,
            },
        );
    }

    pub(crate) fn log_start_durable(
        &mut self,
        now: Now,
        no: LogNo,
        start: Offset,
        token: Option<u64>,
        out: &mut Outbox,
    ) {
        let Some(log) = self.log_mut(no) else { return };
        // A later raise may be under way, and a cut may have come between.
        log.durable_start = log.durable_start.max(start.min(log.log_start));
        let (partition, start) = (log.id, log.durable_start);
        out.events.push(StoreEvent::LogStart { partition, start });
        if let Some(token) = token {
            out.events.push(StoreEvent::Done {
                token,
                partition,
                result: Ok(()),
            });
        }
        self.set_aside_below(now, no, out);
    }

    /// Sets the files of segments aside that lie wholly below the log start.
    pub(crate) fn set_aside_below(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        loop {
            let Some(log) = self.log_mut(no) else { return };
            let start = log.durable_start;
            let gone = log.segments.len() > 1
                && log.segments.front().is_some_and(|s| {
                    s.next <= start
                        && s.state() == SegmentState::Sealed
                        && s.in_flight.is_empty()
                        && s.file != FileState::Opening
                        && s.readers == 0
                        && !s.is_loading()
                });
            if !gone {
                return;
            }
            let Some(segment) = log.segments.pop_front() else {
                return;
            };
            log.oldest = segment.next;
            self.write_back.memory = self.write_back.memory.saturating_sub(segment.tail.memory());
            self.reads_were_cut(now, no, out);
            if let FileState::Open(file) = segment.file {
                self.close_file(file, out);
            }
            self.rename_segment(no, segment.base, out);
        }
    }

    fn rename_segment(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        self.stats.segments_removed += 1;
        for extension in EXTENSIONS {
            let Some(path) = self.log(no).map(|log| log.path(base, extension)) else {
                return;
            };
            self.set_aside(no, path, false, None, out);
        }
    }

    /// Remembers the segments that a cut removed; their files go when the cut is durable.
    pub(crate) fn set_aside_after(&mut self, no: LogNo, gone: Vec<Segment>) {
        self.removal
            .cut
            .extend(gone.into_iter().map(|segment| (no, segment.base, segment.file)));
    }

    /// The cut of `no` is durable: its segments' files go.
    pub(crate) fn set_aside_cut(&mut self, no: LogNo, out: &mut Outbox) {
        let all = std::mem::take(&mut self.removal.cut);
        for (owner, base, file) in all {
            if owner != no {
                self.removal.cut.push((owner, base, file));
                continue;
            }
            if let FileState::Open(file) = file {
                self.close_file(file, out);
            }
            self.rename_segment(no, base, out);
        }
    }

    /// The drop is durable: the partition's directory is set aside as soon as nothing of it is in flight.
    pub(crate) fn drop_durable(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        if let Some(log) = self.log_mut(no) {
            log.dropped = true;
        }
        self.drop_may_go_on(now, no, out);
    }

    /// Goes on with a drop once its record is durable and nothing of the partition is in flight.
    pub(crate) fn drop_may_go_on(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        let Some(log) = self.log(no) else { return };
        let LogState::Dropping { token } = log.state else {
            return;
        };
        if !log.dropped || log.is_busy_on_disk() || self.small.is_writing_any(no) {
            return;
        }
        if !self.removal.admits_drop(self.io.is_gentle()) {
            return self.removal.defer_drop(no);
        }
        let (partition, dir) = (log.id, log.dir());
        self.fail_reads(now, no, &ReadError::UnknownPartition(partition), out);
        if let Some(log) = self.log_mut(no)
            && log.pin.take().is_some()
        {
            self.checkpoint.release_pin();
        }
        let Some(log) = self.logs[no.0 as usize].take() else {
            return;
        };
        self.by_id.remove(&partition);
        self.write_back.dirty = self.write_back.dirty.saturating_sub(log.counted_dirty());
        self.write_back.memory = self.write_back.memory.saturating_sub(log.memory());
        for segment in &log.segments {
            if let FileState::Open(file) = segment.file {
                self.close_file(file, out);
            }
        }
        self.removal.dropping.retain(|other| *other != no);
        self.set_aside(no, dir, true, Some((token, partition)), out);
    }
}
