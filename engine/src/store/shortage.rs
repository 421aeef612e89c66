//! Shortages: the store lacks something that new records need, such as space or descriptors.
//!
//! A shortage rejects nothing by itself: logs with allocated space continue. It signals the owner to move work
//! elsewhere. After that, no append may arrive to reveal the end of the shortage, so the store probes: each log that
//! failed must allocate again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::io::DiskError;
use crate::store::{Outbox, Store};
use crate::types::{LogNo, Now};

const SECOND: u64 = 1_000_000_000;
/// Delay from a failure to the next probe.
const PROBE_NS: u64 = SECOND;
/// A shortage lasts this long after its last failure. Each relapse doubles it, so that a nearly full disk does not flap.
const MIN_HOLD_NS: u64 = 2 * SECOND;
const MAX_HOLD_NS: u64 = 32 * SECOND;
/// A shortage that begins within this time after the last one is a relapse.
const RELAPSE_NS: u64 = 60 * SECOND;

/// Why a store cannot take new records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Shortage {
    /// The volume of the segments is out of blocks, inodes or quota.
    Space,
    /// The same for the volume of the journal and its snapshots.
    JournalSpace,
    /// The process or the shard has reached its limit of open files.
    Descriptors,
    /// The file system refuses for another reason: it is read-only, or failing.
    Refused(DiskError),
}

impl Shortage {
    fn of(error: DiskError) -> Shortage {
        match error {
            DiskError::NoSpace => Shortage::Space,
            DiskError::TooManyFiles => Shortage::Descriptors,
            other => Shortage::Refused(other),
        }
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Shortage::Space => f.write_str("the disk is full, or out of inodes or quota"),
            Shortage::JournalSpace => f.write_str("the journal's disk is full, or out of quota"),
            Shortage::Descriptors => DiskError::TooManyFiles.fmt(f),
            Shortage::Refused(error) => write!(f, "the file system refuses writes: {error}"),
        }
    }
}

/// Tracks when shortages begin and end. Times are monotonic nanoseconds.
#[derive(Debug, Default)]
pub(crate) struct ShortageWatch {
    current: Option<Shortage>,
    /// Logs that have not allocated since they failed.
    failed: BTreeSet<LogNo>,
    /// Logs whose failures are injected for them alone, each with whether it has yet to allocate since one.
    excused: BTreeMap<LogNo, bool>,
    probing: Option<LogNo>,
    probe_at: u64,
    free_at: u64,
    failed_at: u64,
    hold: u64,
    ended_at: Option<u64>,
}

impl ShortageWatch {
    fn note(&mut self, now: u64, shortage: Shortage) {
        self.failed_at = now;
        if self.current.replace(shortage).is_some() {
            return;
        }
        tracing::error!("{shortage}: new records are refused until that is resolved");
        let is_relapse = self.ended_at.is_some_and(|at| now - at < RELAPSE_NS);
        self.hold = if is_relapse { (2 * self.hold).min(MAX_HOLD_NS) } else { MIN_HOLD_NS };
    }

    /// A log could not get its directory, a file or space.
    pub(crate) fn log_failed(&mut self, now: u64, no: LogNo, error: DiskError) {
        if let Some(has_failed) = self.excused.get_mut(&no) {
            *has_failed = true;
            return;
        }
        self.failed.insert(no);
        (self.probing, self.probe_at) = (None, now + PROBE_NS);
        self.note(now, Shortage::of(error));
    }

    pub(crate) fn is_excused(&self, no: LogNo) -> bool {
        self.excused.contains_key(&no)
    }

    /// A log has allocated space, or needs none any more.
    pub(crate) fn log_recovered(&mut self, no: LogNo) {
        self.failed.remove(&no);
        if let Some(has_failed) = self.excused.get_mut(&no) {
            *has_failed = false;
        }
        if self.probing.take_if(|probed| *probed == no).is_some() {
            self.probe_at = 0;
        }
    }

    /// Records the error that fenced the shard. Only a restart ends this shortage.
    pub(crate) fn shard_failed(&mut self, error: DiskError, is_journal: bool) {
        self.current = Some(match error {
            DiskError::NoSpace if is_journal => Shortage::JournalSpace,
            other => Shortage::of(other),
        });
    }

    /// Whether the log has to allocate, although no append may be waiting.
    pub(crate) fn is_probing(&self, no: LogNo) -> bool {
        self.probing == Some(no)
    }

    /// Whether it is time to free descriptors. Unlike a probe, further failures do not postpone that.
    fn frees_descriptors(&mut self, now: u64) -> bool {
        let is_due = self.current == Some(Shortage::Descriptors) && now >= self.free_at;
        if is_due {
            self.free_at = now + PROBE_NS;
        }
        is_due
    }

    /// Picks the next log to probe. Probes run one at a time, because thousands would fail for the same reason.
    fn next_probe(&mut self, now: u64) -> Option<LogNo> {
        let no = self.failed.first().copied().filter(|_| now >= self.probe_at)?;
        (self.probing, self.probe_at) = (Some(no), now + PROBE_NS);
        Some(no)
    }

    fn end_if_over(&mut self, now: u64) {
        if self.failed.is_empty() && now >= self.failed_at + self.hold && self.current.take().is_some() {
            tracing::info!("the disk takes writes again: accepting new records");
            self.ended_at = Some(now);
        }
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        self.current
            .map(|_| if self.failed.is_empty() { self.failed_at + self.hold } else { self.probe_at })
    }
}

impl Store {
    /// Returns why this store cannot accept new records in some or all partitions. A shortage outlasts its cause by a
    /// few seconds. For a fenced shard, it is the error that caused the fence.
    #[must_use]
    pub fn shortage(&self) -> Option<Shortage> {
        self.shortages.current
    }

    /// Ends a shortage at once, for an owner that has removed its cause. The next failure begins a new one.
    pub fn forget_shortage(&mut self) {
        if self.watches_shortages() {
            self.shortages = ShortageWatch::default();
        }
    }

    /// Until [`Store::forget_shortage`], the partition's failures to get space say nothing about the disk.
    /// Returns whether it has had one since it last got space.
    #[doc(hidden)]
    pub fn excuse_failures(&mut self, partition: crate::types::PartitionId) -> bool {
        self.find_no(partition)
            .is_some_and(|no| *self.shortages.excused.entry(no).or_default())
    }

    pub(super) fn watches_shortages(&self) -> bool {
        self.fenced.is_none() && !self.stop.has_begun()
    }

    /// Closes the files of sealed segments. Those that were just written need a checkpoint first.
    fn free_descriptors(&mut self, out: &mut Outbox) {
        self.files().close_sealed_beyond(0, out);
        if !self.checkpoint.sealed.is_empty() {
            self.request_checkpoint();
        }
    }

    /// Updates the shortage and issues probes; called once per turn.
    pub(super) fn watch_shortages(&mut self, now: Now, out: &mut Outbox) {
        if !self.watches_shortages() {
            return;
        }
        if self.checkpoint.is_full() {
            self.shortages.note(now.mono, Shortage::JournalSpace);
        } else if self.removal.is_full() {
            self.shortages.note(now.mono, Shortage::Space);
        }
        if self.shortages.current.is_none() {
            return;
        }
        if self.shortages.frees_descriptors(now.mono) && self.files().is_crowded() {
            self.free_descriptors(out);
        }
        while let Some(no) = self.shortages.next_probe(now.mono) {
            if self
                .log(no)
                .is_some_and(|log| log.fenced.is_none() && !log.is_dropping())
            {
                self.advance_active_allocation(now, no, out);
            } else {
                self.shortages.log_recovered(no);
            }
        }
        // The logs whose accepted bytes had no space may have been deleted.
        if self.shortages.failed.is_empty() {
            self.write_back.set_full(false);
        }
        self.shortages.end_if_over(now.mono);
    }
}
