//! Rebuilds a producer table that a truncation, or a replay that began after one, left incomplete.
//!
//! The table caches each producer's last batches. After a truncation removes some, the earlier ones exist only in the
//! log. Without them, a retry of a batch below the truncation point would be rejected, and a producer that lost all its
//! cached batches could not continue. The table is therefore rebuilt from the newest `.producers` file at or below the
//! truncation point, plus the batches after it (`docs/internals/storage.md`). The rebuild is lazy: it starts when the
//! leader gets the first idempotent batch, so a follower that truncates repeatedly never reads.
//!
//! A producer that the rebuild does not find keeps its state if its last batch lies below the first segment. If that
//! batch may be damaged, the producer is rejected until it bumps its epoch. Otherwise its retry could be stored twice.
//! A producer that the rebuild finds keeps those of its cached batches that are damaged.
//!
//! A stale transaction table is rebuilt along with it, on any replica and from the first segment, once the log has no
//! damage that could be repaired.
//!
//! Invariants:
//!
//! - The old table is used until the new one is complete.
//! - A truncation, deletion or fence aborts the rebuild.
//! - A file is trusted only if this run wrote it or a snapshot lists it. After a crash, a file may describe batches
//!   that never became durable.
//! - Memory use is one table and one read of about [`STEP`] bytes.

use crate::canary::Canary;
use crate::config::StoreConfig;
use crate::error::{AppendError, ReadError};
use crate::formats::producers::{ProducerTable, decode_file, encode_file};
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done, FileClass, OpenHow};
use crate::partition::log::{Listing, Log, LogState};
use crate::partition::producer_rebuild::{Rebuild, Step};
use crate::partition::requests::{ReadBytes, ReadRequest};
use crate::store::read::JobKind;
use crate::store::{Outbox, Pending, Store, log_in};
use crate::types::{LogNo, Now, Offset, PartitionId};

/// Bytes of one read of the log.
const STEP: usize = 1 << 20;
/// A larger `.producers` file is not read; the log is instead.
const MAX_FILE: u64 = 256 << 20;
/// Trusted `.producers` files per log. After a truncation below the oldest, the rebuild reads from the first segment.
const MAX_TRUSTED: usize = 8;

impl Log {
    /// Records that the `.producers` file at `base` was written completely.
    pub(crate) fn trust_producers(&mut self, base: Offset) {
        let oldest = self.oldest;
        self.trusted_producers
            .retain(|other| *other >= oldest && *other != base);
        self.trusted_producers.push(base);
        self.trusted_producers.sort_unstable();
        let surplus = self.trusted_producers.len().saturating_sub(MAX_TRUSTED);
        self.trusted_producers.drain(..surplus);
    }

    /// Whether appends or committed reads wait for a rebuild that could begin.
    fn wants_rebuild(&self) -> bool {
        let delays_appends =
            || self.producers.is_stale() && self.waiting.iter().any(|w| !w.copied && w.header.has_producer());
        self.rebuild.is_none()
            && self.state == LogState::Open
            && self.fenced.is_none()
            && (self.wants_transactions() || delays_appends())
    }

    fn wants_transactions(&self) -> bool {
        self.producers.transactions.is_stale() && self.unresolved_damage().is_empty()
    }

    /// The transaction table may skip only batches that no repair brings back.
    fn note_rebuild_read(&mut self, result: &Result<ReadBytes, ReadError>) {
        if let Err(ReadError::Damaged { from, to }) = *result
            && !self.not_given_up(&(from.max(self.log_start).0..to.0)).is_empty()
            && let Some(rebuild) = self.rebuild.as_mut()
        {
            rebuild.transactions = None;
        }
    }

    /// Starts the new table from a `.producers` file. Returns whether the file is valid.
    fn take_producers_file(&mut self, bytes: &[u8], cfg: &StoreConfig) -> bool {
        let Some(base) = self.trusted_producers.last().copied() else {
            return false;
        };
        let Ok((end, table)) = decode_file(self.id, bytes, cfg.producers) else {
            return false;
        };
        let log_end = self.log_end();
        let Some(rebuild) = self.rebuild.as_mut() else {
            return false;
        };
        let good = end == base && base <= log_end && !table.is_stale();
        if good {
            rebuild.table = table;
            (rebuild.first, rebuild.next) = (base, base);
            rebuild.complete = true;
        }
        good
    }
}

impl Store {
    /// What a replica that begins at this log's start cannot learn from its batches, for [`Self::adopt_producers`].
    #[doc(hidden)]
    #[must_use]
    pub fn producers_below_start(&self, partition: PartitionId) -> Option<Vec<u8>> {
        let log = self.log(self.find_no(partition)?)?;
        let table = log.producers.below(log.log_start);
        (!table.is_empty()).then(|| encode_file(partition, log.log_start, &table))
    }

    /// Gives them to an empty log with the same start. They are durable with the checkpoint that this requests.
    #[doc(hidden)]
    pub fn adopt_producers(&mut self, partition: PartitionId, bytes: &[u8]) {
        if let Ok((start, table)) = decode_file(partition, bytes, self.cfg.producers)
            && let Some(log) = self.find_no(partition).and_then(|no| self.log_mut(no))
            && (log.log_start, log.log_end()) == (start, start)
        {
            log.producers.keep_known(&table, start);
            self.request_checkpoint();
        }
    }

    /// Begins to rebuild the producer table when appends or committed reads wait for it.
    pub(crate) fn rebuild_producers(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        let max_producers = self.cfg.producers;
        // A log that is recovered, but not opened yet, cannot be read.
        let is_readable =
            |log: &Log| self.find_no(log.id) == Some(no) || Canary::RebuildPrecedesOpening.is_on();
        let begins = self
            .log(no)
            .is_some_and(|log| log.wants_rebuild() && is_readable(log));
        let Some(log) = self.log_mut(no).filter(|_| begins) else {
            return;
        };
        if log.listing != Listing::Known && log.oldest < log.segments[0].base {
            self.files().list_segments(no, out);
            return;
        }
        let (_, first) = log.readable_from(log.segments[0].base);
        log.rebuild = Some(Box::new(Rebuild {
            step: Step::Batches,
            table: ProducerTable::new(max_producers),
            transactions: log.wants_transactions().then(Default::default),
            committed: log.high_watermark,
            first,
            next: first,
            complete: first == Offset(0),
            pending_read: None,
            is_processing: false,
            repaired_batches: Vec::new(),
        }));
        self.rebuild_from_newest_file(now, no, out);
    }

    /// Opens the newest trusted file, or starts with an empty table at the first segment.
    fn rebuild_from_newest_file(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        let file = self.ops.files.take();
        let Some(log) = self.log_mut(no) else { return };
        let first = log.segments[0].base;
        let newest = log.trusted_producers.last().filter(|base| **base > first);
        let path = newest.map(|base| log.path(*base, "producers"));
        let Some(rebuild) = log.rebuild.as_mut() else {
            return;
        };
        let Some(path) = path.filter(|_| rebuild.transactions.is_none()) else {
            rebuild.step = Step::Batches;
            self.ops.files.release(file);
            self.continue_rebuild(now, no, out);
            return;
        };
        rebuild.step = Step::Open { file };
        let how = OpenHow {
            class: FileClass::Epochs,
            create: false,
            write: false,
        };
        let op = self.ops.id(Pending::Rebuild { log: no });
        out.ops.push((op, DiskOp::Open { file, path, how }));
    }

    /// Handles the completion of an operation on a `.producers` file.
    pub(crate) fn rebuild_file_step(
        &mut self,
        now: Now,
        no: LogNo,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let Some(log) = self.log_mut(no) else { return };
        let is_open = log.state == LogState::Open && log.fenced.is_none();
        let Some(rebuild) = log.rebuild.as_mut() else {
            return;
        };
        let step = std::mem::replace(&mut rebuild.step, Step::Batches);
        match (step, result) {
            (Step::Open { file }, Ok(Done::Opened { len })) if is_open && (1..=MAX_FILE).contains(&len) => {
                rebuild.step = Step::Read { file };
                let op = self.ops.id(Pending::Rebuild { log: no });
                let len = len as usize;
                out.ops.push((op, DiskOp::Read { file, pos: 0, len }));
                return;
            }
            (Step::Open { file }, Err(_)) => self.ops.files.release(file),
            (Step::Open { file }, Ok(_)) => self.files().close_file(file, out),
            (Step::Read { file }, read) => {
                self.files().close_file(file, out);
                if let Ok(Done::Read(bytes)) = read
                    && is_open
                    && log_in(&mut self.logs, no)
                        .is_some_and(|log| log.take_producers_file(&bytes, &self.cfg))
                {
                    self.continue_rebuild(now, no, out);
                    return;
                }
            }
            (Step::Batches, _) => return,
        }
        if !is_open {
            self.abandon_rebuild(no);
            return;
        }
        // The file is missing or corrupt: fall back to the previous one, and read more of the log.
        if let Some(log) = self.log_mut(no) {
            log.trusted_producers.pop();
        }
        self.rebuild_from_newest_file(now, no, out);
    }

    /// Reads the log until a read must wait or the table is complete.
    fn continue_rebuild(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        loop {
            let Some(log) = self.log_mut(no) else { return };
            let partition = log.id;
            // Produce requests wait for the rebuild, but replicated batches do not, so the log end may have moved.
            let end = log.log_end();
            let is_open = log.state == LogState::Open && log.fenced.is_none();
            let Some(rebuild) = log.rebuild.as_mut() else {
                return;
            };
            if !is_open {
                self.abandon_rebuild(no);
                return;
            }
            let end = if Canary::RebuildSkipsCopies.is_on() { rebuild.committed } else { end };
            if rebuild.next >= end {
                self.rebuild_done(now, no, out);
                return;
            }
            rebuild.is_processing = true;
            let request = ReadRequest {
                token: 0,
                partition,
                offset: rebuild.next,
                limit: end,
                max_bytes: STEP,
            };
            self.start_job(now, IoClass::Read, partition, JobKind::Batches(request), out);
            let Some(rebuild) = self.log_mut(no).and_then(|log| log.rebuild.as_mut()) else {
                return;
            };
            rebuild.is_processing = false;
            let Some(result) = rebuild.pending_read.take() else {
                return;
            };
            if let Err(error) = rebuild.apply_read(now, result) {
                self.rebuild_failed(no, &error, out);
                return;
            }
        }
    }

    /// Handles a completed read of the log.
    pub(crate) fn rebuild_read_done(
        &mut self,
        now: Now,
        no: LogNo,
        result: Result<ReadBytes, ReadError>,
        out: &mut Outbox,
    ) {
        let Some(log) = self.log_mut(no) else { return };
        log.note_rebuild_read(&result);
        let Some(rebuild) = log.rebuild.as_mut() else {
            return;
        };
        if rebuild.is_processing {
            rebuild.pending_read = Some(result);
            return;
        }
        match rebuild.apply_read(now, result) {
            Ok(()) => self.continue_rebuild(now, no, out),
            Err(error) => self.rebuild_failed(no, &error, out),
        }
    }

    fn rebuild_done(&mut self, now: Now, no: LogNo, out: &mut Outbox) {
        let stamp = self.wall_time(now).stamp();
        if let Some(log) = self.log_mut(no)
            && let Some(rebuild) = log.rebuild.take()
        {
            let mut table = rebuild.table;
            // If a producer's first remaining batch is in mid-sequence, its earlier batches can no longer be read.
            table.settle();
            table.adopt_lifetimes(&log.producers);
            if !rebuild.complete {
                table.keep_later(&log.producers);
                table.keep_known(&log.producers, rebuild.first);
            }
            for header in &rebuild.repaired_batches {
                table.missed(header, stamp);
            }
            table.transactions =
                (rebuild.transactions).unwrap_or_else(|| std::mem::take(&mut log.producers.transactions));
            log.producers = table;
        }
        self.drain_waiting(now, no, out);
    }

    /// Fails the waiting appends. The next idempotent batch starts a new rebuild.
    fn rebuild_failed(&mut self, no: LogNo, error: &ReadError, out: &mut Outbox) {
        self.abandon_rebuild(no);
        let error = match error {
            ReadError::Disk(disk) => AppendError::of_allocation(*disk),
            _ => AppendError::Busy,
        };
        self.refuse_waiting(no, &error, out);
    }

    fn abandon_rebuild(&mut self, no: LogNo) {
        if let Some(log) = self.log_mut(no) {
            log.rebuild = None;
        }
    }
}
