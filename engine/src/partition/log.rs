//! One partition's log in memory: its offsets, segments, epoch and producer tables, and waiting appends.
//!
//! `log_start <= high_watermark <= log_end`, `durable_end <= log_end`, and on a leader without `durability=memory`
//! `high_watermark <= durable_end`. The last segment is the active one and always exists, in memory at least; segments
//! seal in order: sealed ones, then sealing ones, then the active one.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use crate::canary::Canary;
use crate::clock::{Correction, WallTime};
use crate::error::FenceReason;
use crate::formats::batch::BatchHeader;
use crate::formats::batch::marker::Marker;
use crate::formats::epochs::EpochTable;
use crate::formats::index::SegmentKey;
use crate::formats::producers::ProducerTable;
use crate::io::DiskError;
use crate::limits::{BLOCK, SMALL_LOG_BYTES};
use crate::names::{CLEANING, DIVERGED, REFILL, STAND_IN, SegmentName, segment_base};
use crate::partition::append_times::AppendTimes;
use crate::partition::compaction::Compaction;
use crate::partition::damage::{Damage, GivenUp};
use crate::partition::deleted_prefix::DeletedPrefix;
use crate::partition::first_batches::{FirstBatch, FirstBatches};
use crate::partition::producer_rebuild::Rebuild;
use crate::partition::repair::in_place::Restoring;
use crate::partition::repair::new_file::Refill;
use crate::partition::requests::Waiting;
use crate::partition::segment::{FileState, IndexState, Segment, SegmentState};
use crate::partition::settings::LogSettings;
use crate::partition::snapshot::Entry;
use crate::partition::tiering::Tiering;
use crate::types::{LeaderEpoch, Offset, Owner, PartitionId, Pos, staggered};

/// Segments of at least this size roll slightly early, so that evenly loaded partitions do not roll together.
const STAGGERED_SEGMENT_BYTES: u64 = 256 << 20;
/// The same for their age.
const STAGGERED_SEGMENT_MS: u64 = 600_000;
/// Smallest allocation step.
pub(crate) const MIN_STEP: u64 = 64 << 10;

/// Whether the segments below the active one are known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listing {
    /// The directory has not been listed since startup.
    Unknown,
    /// The directory is being listed.
    Pending,
    /// All segments are in the list.
    Known,
}

/// Whether the partition's directory exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirState {
    /// Not checked since startup.
    Unknown,
    /// The directory is being created, or its `partition.meta` is being written.
    Making,
    /// It exists and names its partition.
    Made,
}

/// Whether the log is open, being truncated or being deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogState {
    /// The log accepts appends and reads.
    Open,
    /// A truncation to `to` waits for writes in flight or, once `recorded`, for its journal record to be durable.
    Cutting {
        token: u64,
        to: Offset,
        reach: Reach,
        recorded: bool,
    },
    /// A deletion waits for its journal record, then for I/O on its files.
    Dropping { token: u64 },
}

/// What a truncation to an offset removes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The batch with that offset, and all later ones.
    Exact,
    /// Earlier batches too, if the bytes at the offset cannot be read.
    Readable,
}

/// The offsets and state of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionView {
    /// First readable offset.
    pub log_start: Offset,
    /// Next offset to assign (`accepted_end`).
    pub log_end: Offset,
    /// End covered by completed journal writes.
    pub durable_end: Offset,
    /// The high watermark that the owner last set. After a restart it is at least the one in the snapshot.
    pub high_watermark: Offset,
    /// Current leader epoch (that of the last epoch entry).
    pub epoch: LeaderEpoch,
    /// Set when the partition takes no writes.
    pub fenced: Option<FenceReason>,
}

/// One partition's log.
#[derive(Debug)]
pub(crate) struct Log {
    pub(crate) id: PartitionId,
    pub(crate) owner: Owner,
    /// What the old library has kept beside the records.
    pub(crate) value: Option<Arc<[u8]>>,
    /// Topic name, for `partition.meta` and for display.
    pub(crate) name: Box<str>,
    pub(crate) settings: LogSettings,
    /// Whether the owner has opened the log since startup. Other logs are strays: they are kept but not served.
    pub(crate) served: bool,
    pub(crate) log_start: Offset,
    /// The log start whose journal record is durable. Only files below it may be deleted, and only it is reported to
    /// the owner.
    pub(crate) durable_start: Offset,
    pub(crate) high_watermark: Offset,
    pub(crate) durable_end: Offset,
    pub(crate) segments: VecDeque<Segment>,
    /// No request waited for the last batch, so no reader is likely to want it soon.
    pub(crate) is_catching_up: bool,
    /// No limit applies to the size of its batches.
    pub(crate) takes_any_batch: bool,
    /// See [`crate::store::Store::set_stopped`].
    pub(crate) is_stopped: bool,
    pub(crate) tiering: Tiering,
    /// Its high watermark waits to be journaled.
    pub(crate) has_new_watermark: bool,
    pub(crate) append_times: AppendTimes,
    pub(crate) first_batches: FirstBatches,
    pub(crate) compaction: Compaction,
    /// The truncation under way removes everything.
    pub(crate) is_clearing: bool,
    /// The known files of batches that were saved before a truncation.
    pub(crate) diverged: Vec<SegmentName>,
    pub(crate) deleted_prefix: Option<DeletedPrefix>,
    /// The segments whose bytes are in a [stand-in](super::stand_in).
    pub(crate) stand_ins: Vec<Offset>,
    /// Stand-ins of an earlier run, until their segments are opened. A later listing must not adopt an unused one.
    pub(crate) spare_stand_ins: Vec<Offset>,
    /// The log end that recovery found.
    pub(crate) recovered_end: Offset,
    /// A search for [returned files](super::returned) is queued or under way.
    pub(crate) is_searched: bool,
    pub(crate) listing: Listing,
    /// Recovery dropped segments whose files may still exist under their original names. The next listing renames those
    /// files for deletion.
    pub(crate) leftovers: bool,
    /// The live segments according to a snapshot that was taken while the directory still had leftover files. From the
    /// first of these on, the next listing accepts no other segment.
    pub(crate) vouched: Vec<Offset>,
    /// Segments that a truncation reopened, whose `.index` files describe removed bytes. Those files are renamed for
    /// deletion, like the files of later segments, before an index is written again.
    pub(crate) stale_indexes: BTreeSet<Offset>,
    /// The number of renames for deletion in flight, of the log's files or its directory.
    pub(crate) renaming: u32,
    /// A file was renamed for deletion during a listing, so the directory must be listed again.
    pub(crate) relist: bool,
    /// Base of the oldest segment that may exist on disk.
    pub(crate) oldest: Offset,
    pub(crate) epochs: EpochTable,
    /// `epochs` changed since the leader-epoch checkpoint was last written.
    pub(crate) epochs_dirty: bool,
    /// The once-per-run rewrite of that file has been requested.
    pub(crate) epochs_told: bool,
    pub(crate) producers: ProducerTable,
    pub(crate) fenced: Option<FenceReason>,
    /// Damaged ranges, which are not served. Sorted by first offset.
    pub(crate) damage: Vec<Damage>,
    /// Lost ranges that a missing file has replaced in `damage`; see [`Log::lost_in_missing_files`].
    pub(crate) superseded_losses: Vec<Damage>,
    /// Ranges whose last read failed with an I/O error.
    pub(crate) unreadable: Vec<Damage>,
    /// Ranges that the operator gave up, by first offset.
    pub(crate) given_up: Vec<GivenUp>,
    /// Give-up commands whose journal records are not durable yet, by token. Their ranges still count as damaged.
    pub(crate) giving_up: Vec<(u64, GivenUp)>,
    /// While fenced as [`FenceReason::Damaged`]: the number of lost journal bytes that may have held records after the
    /// log end.
    pub(crate) unnamed_loss: u64,
    /// Wall time (ms) at which the last completed scrub began.
    pub(crate) scrubbed_ms: Option<i64>,
    pub(crate) dir: DirState,
    /// The log is known to have files on disk, so a missing directory is damage.
    pub(crate) expects_dir: bool,
    pub(crate) state: LogState,
    /// Appends that wait for segment space, for journal or memory room, or for another operation to end; in order.
    pub(crate) waiting: VecDeque<Waiting>,
    /// The log is in the store's queue of logs that wait for room.
    pub(crate) awaits_room: bool,
    /// The store checks the waiting appends for timeouts.
    pub(crate) watched: bool,
    /// The durable end has moved, and the store has yet to report it.
    pub(crate) has_advanced: bool,
    /// In the write-back queue.
    pub(crate) queued: bool,
    /// A running checkpoint waits until the segments below this one are sealed and this one is written up to the
    /// position.
    pub(crate) pin: Option<(Offset, Pos)>,
    /// The `Drop` record is durable.
    pub(crate) dropped: bool,
    /// The sequence number of the `Drop` record in the group commit.
    pub(crate) drop_seq: u64,
    /// Base offsets, ascending, of the newest segments whose `.producers` files are known to be complete and to match
    /// this log.
    pub(crate) trusted_producers: Vec<Offset>,
    /// The rebuild of the producer table, while one is in progress.
    pub(crate) rebuild: Option<Box<Rebuild>>,
    /// The in-place repair of a damaged range, while one is in progress.
    pub(crate) restoring: Option<Box<Restoring>>,
    /// The segment file that repair is rebuilding, and the rebuilds that are paused because no replica had their next
    /// batches.
    pub(crate) refill: Option<Box<Refill>>,
    pub(crate) waiting_refills: Vec<Refill>,
    /// Monotonic time before which a failed allocation is not retried.
    pub(crate) place_retry_at: u64,
    /// Monotonic time before which it takes no appends, because a write-back found no space. They would fill the shard's memory.
    pub(crate) unwritable_until: u64,
    /// The error of the last failed allocation. Appends fail with it until the retry.
    pub(crate) place_error: DiskError,
    /// Accepted bytes failed to get their directory, file or space, whatever the error. Snapshots hold those bytes.
    pub(crate) is_displaced: bool,
    /// Bytes of the next allocation.
    pub(crate) place_step: u64,
    /// [`crate::canary::Canary::DropByName`].
    #[cfg(feature = "canary")]
    pub(crate) dir_by_name: bool,
}

impl Log {
    /// A new, empty log.
    #[must_use]
    pub(crate) fn new(
        id: PartitionId,
        name: &str,
        settings: LogSettings,
        epochs: EpochTable,
        producers: ProducerTable,
    ) -> Log {
        Log {
            id,
            owner: Owner::Broker,
            value: None,
            name: name.into(),
            settings,
            served: false,
            log_start: Offset(0),
            durable_start: Offset(0),
            high_watermark: Offset(0),
            durable_end: Offset(0),
            segments: VecDeque::from([Segment::empty(id, Offset(0))]),
            is_catching_up: false,
            takes_any_batch: false,
            is_stopped: false,
            tiering: Tiering::default(),
            has_new_watermark: false,
            append_times: AppendTimes::default(),
            first_batches: FirstBatches::default(),
            compaction: Compaction::default(),
            is_clearing: false,
            diverged: Vec::new(),
            deleted_prefix: None,
            stand_ins: Vec::new(),
            spare_stand_ins: Vec::new(),
            recovered_end: Offset(0),
            is_searched: false,
            listing: Listing::Known,
            leftovers: false,
            vouched: Vec::new(),
            stale_indexes: BTreeSet::new(),
            renaming: 0,
            relist: false,
            oldest: Offset(0),
            epochs,
            epochs_dirty: false,
            epochs_told: false,
            producers,
            fenced: None,
            damage: Vec::new(),
            superseded_losses: Vec::new(),
            unreadable: Vec::new(),
            given_up: Vec::new(),
            giving_up: Vec::new(),
            unnamed_loss: 0,
            scrubbed_ms: None,
            dir: DirState::Unknown,
            expects_dir: false,
            state: LogState::Open,
            waiting: VecDeque::new(),
            awaits_room: false,
            watched: false,
            has_advanced: false,
            queued: false,
            pin: None,
            dropped: false,
            drop_seq: 0,
            trusted_producers: Vec::new(),
            rebuild: None,
            restoring: None,
            refill: None,
            waiting_refills: Vec::new(),
            place_retry_at: 0,
            unwritable_until: 0,
            place_error: DiskError::NoSpace,
            is_displaced: false,
            place_step: MIN_STEP,
            #[cfg(feature = "canary")]
            dir_by_name: false,
        }
    }

    /// The active segment.
    #[must_use]
    #[inline(always)]
    pub(crate) fn active(&self) -> &Segment {
        self.segments.back().expect("a log always has its active segment")
    }

    /// The active segment.
    #[inline(always)]
    pub(crate) fn active_mut(&mut self) -> &mut Segment {
        self.segments
            .back_mut()
            .expect("a log always has its active segment")
    }

    /// Next offset to assign.
    #[must_use]
    #[inline]
    pub(crate) fn log_end(&self) -> Offset {
        self.active().next
    }

    /// Current leader epoch; 0 before the first.
    #[must_use]
    #[inline]
    pub(crate) fn epoch(&self) -> LeaderEpoch {
        self.epochs.last().map(|entry| entry.epoch).unwrap_or_default()
    }

    /// The state that the owner can see.
    #[must_use]
    #[inline]
    pub(crate) fn view(&self) -> PartitionView {
        PartitionView {
            log_start: self.log_start,
            log_end: self.log_end(),
            durable_end: self.durable_end,
            high_watermark: self.high_watermark,
            epoch: self.epoch(),
            fenced: self.fenced,
        }
    }

    /// Whether it is a log of the old library that has no segment file. All its bytes are in memory.
    #[inline]
    pub(crate) fn is_small(&self) -> bool {
        let is_small = |it: &Segment| {
            it.end().0 <= SMALL_LOG_BYTES
                && it.file == FileState::Closed
                && it.extents.is_empty()
                && [it.allocated, it.submitted, it.tail.start()] == [Pos(0); 3]
        };
        self.owner == Owner::OldLibrary && self.segments.len() == 1 && is_small(self.active())
    }

    /// Estimates the bytes of the records in `from..to`. A partly covered segment counts in proportion to its offsets.
    #[must_use]
    pub(crate) fn bytes_between(&self, from: Offset, to: Offset) -> u64 {
        let first = self.segment_at(from).unwrap_or(0);
        let segments = self.segments.range(first..).take_while(|s| s.base < to);
        let share = |segment: &Segment| {
            let (low, high) = (segment.base.max(from).0, segment.next.min(to).0);
            let all = (segment.next.0 - segment.base.0).max(1);
            let part = u128::from(segment.end().0) * u128::from(high.saturating_sub(low)) / u128::from(all);
            part as u64
        };
        segments.map(share).sum()
    }

    /// Index in `segments` of the segment that holds `offset` (the active one for the end), when it is known.
    #[must_use]
    #[inline]
    pub(crate) fn segment_at(&self, offset: Offset) -> Option<usize> {
        if self.segments.back()?.base <= offset {
            return Some(self.segments.len() - 1);
        }
        self.segments
            .partition_point(|segment| segment.base <= offset)
            .checked_sub(1)
    }

    /// The segment that begins at `base`.
    #[inline]
    pub(crate) fn segment_mut(&mut self, base: Offset) -> Option<&mut Segment> {
        if self.segments.back()?.base == base {
            return self.segments.back_mut();
        }
        let at = self.segment_at(base)?;
        self.segments.get_mut(at).filter(|segment| segment.base == base)
    }

    /// The segment that begins at `base`.
    #[must_use]
    pub(crate) fn segment(&self, base: Offset) -> Option<&Segment> {
        self.segments
            .get(self.segment_at(base)?)
            .filter(|segment| segment.base == base)
    }

    /// The segments that begin within `offsets`.
    pub(crate) fn segments_in(&self, offsets: &Range<Offset>) -> impl Iterator<Item = &Segment> {
        self.segments.range(self.positions_of(offsets))
    }

    fn positions_of(&self, offsets: &Range<Offset>) -> Range<usize> {
        let position = |offset| self.segments.partition_point(|segment| segment.base < offset);
        position(offsets.start)..position(offsets.end)
    }

    /// Replaces the segments that a cleaned segment covers, drops their damaged ranges, and returns them.
    pub(crate) fn replace_segments(&mut self, segment: Segment) -> Vec<Segment> {
        let offsets = segment.base..segment.next;
        let positions = self.positions_of(&offsets);
        let replaced: Vec<Segment> = self.segments.drain(positions.clone()).collect();
        self.segments.insert(positions.start, segment);
        self.append_times.merge(&offsets, &replaced);
        self.restore_append_times();
        let is_outside = |d: &Damage| d.offsets.end <= offsets.start.0 || offsets.end.0 <= d.offsets.start;
        self.damage.retain(is_outside);
        self.unreadable.retain(is_outside);
        self.deleted_prefix
            .take_if(|prefix| offsets.contains(&prefix.segment));
        self.trusted_producers
            .retain(|base| *base == offsets.start || !offsets.contains(base));
        replaced
    }

    /// Whether `file` is a temporary file, or a segment file that belongs to none of the known segments.
    pub(crate) fn is_leftover(&self, file: &str) -> bool {
        let is_known = |name: SegmentName| self.segment(name.base()).is_some_and(|s| s.file_name() == name);
        SegmentName::parse(file, "log").is_some_and(|name| !is_known(name))
            || SegmentName::parse(file, "index")
                .is_some_and(|name| !is_known(name) || self.stale_indexes.contains(&name.base()))
            || segment_base(file, "producers").is_some_and(|base| self.segment(base).is_none())
            || segment_base(file, REFILL).is_some()
            || segment_base(file, STAND_IN)
                .is_some_and(|base| !self.has_stand_in(base) && !self.may_need_stand_in(base))
            || SegmentName::parse(file, CLEANING).is_some()
    }

    pub(crate) fn note_diverged(&mut self, name: SegmentName) {
        if !self.diverged.contains(&name) {
            self.diverged.push(name);
        }
    }

    /// Forgets a file of diverged batches that the durable log start has passed, and returns its path.
    pub(crate) fn take_expired_diverged(&mut self) -> Option<String> {
        let end = |name: &SegmentName| {
            if Canary::DivergedExpiresEarly.is_on() { Some(name.base().plus(1)) } else { name.next() }
        };
        let has_expired =
            |name: &SegmentName| end(name) <= Some(self.durable_start) && self.state == LogState::Open;
        let at = self.diverged.iter().position(has_expired)?;
        let name = self.diverged.swap_remove(at);
        Some(self.path_of(name, DIVERGED))
    }

    /// Whether a repair is writing to one of the log's files.
    pub(crate) fn is_being_repaired(&self) -> bool {
        self.restoring.is_some() || self.refill.as_ref().is_some_and(|refill| refill.is_busy())
    }

    /// Drops the segments wholly below the log start during recovery. Their files may already be renamed for deletion.
    fn forget_below_start(&mut self) {
        let active = self.active();
        if active.next <= self.log_start && active.next > active.base {
            // Retention rolled before it emptied the log; a roll without a batch after it is not in the journal.
            let end = self.log_end();
            self.push_segment(end);
        }
        while self.segments.len() > 1 && self.segments[0].next <= self.log_start {
            self.segments.pop_front();
            self.oldest = self.segments[0].base;
            self.leftovers = true;
        }
    }

    /// Finishes recovery and marks the directory's contents as unknown. If more than one segment is unsealed, files of
    /// truncated or unused segments may lie between them.
    pub(crate) fn recovered(&mut self) {
        (self.durable_start, self.recovered_end) = (self.log_start, self.log_end());
        self.forget_below_start();
        self.listing = Listing::Unknown;
        self.leftovers |= self.segments.len() > 1 || !self.stale_indexes.is_empty();
    }

    /// Base of the oldest segment that is not sealed.
    #[must_use]
    pub(crate) fn first_unsealed(&self) -> Option<Offset> {
        let unsealed = self.segments.iter().rev();
        let unsealed = unsealed.take_while(|s| s.state() != SegmentState::Sealed);
        unsealed.last().map(|s| s.base)
    }

    /// Whether write-back has written everything that a checkpoint needs in the segment files.
    #[must_use]
    pub(crate) fn is_written(&self) -> bool {
        self.segments
            .iter()
            .rev()
            .take_while(|s| s.state() != SegmentState::Sealed)
            .all(Segment::is_written)
    }

    /// Whether accepted bytes lie beyond the allocated space. An append is accepted only with allocated space, but a
    /// power loss can undo the allocations of an earlier run.
    #[must_use]
    pub(crate) fn lacks_allocated_space(&self) -> bool {
        let unsealed = self
            .segments
            .iter()
            .rev()
            .take_while(|s| s.state() != SegmentState::Sealed);
        unsealed
            .into_iter()
            .any(|s| !s.is_written() && s.allocated < s.end())
    }

    /// Whether a write-back, an extent or an allocation of its segments is in flight.
    #[must_use]
    pub(crate) fn is_writing(&self) -> bool {
        self.segments.iter().any(|s| {
            !s.in_flight.is_empty() || s.allocating.is_some() || s.extents.iter().any(|e| !e.written)
        })
    }

    /// Whether a segment has had its last append but is not yet on disk with its exact length.
    #[must_use]
    pub(crate) fn is_sealing(&self) -> bool {
        self.segments
            .iter()
            .rev()
            .take_while(|s| s.state() != SegmentState::Sealed)
            .any(|s| s.state() == SegmentState::Sealing)
    }

    /// Whether a file operation is in flight that must complete before the files are renamed for deletion.
    #[must_use]
    pub(crate) fn is_busy_on_disk(&self) -> bool {
        let busy = |s: &Segment| s.file == FileState::Opening || s.readers > 0 || s.cutting || s.is_loading();
        self.is_writing()
            || self.renaming > 0
            || self.compaction.swapping.is_some()
            || self.dir == DirState::Making
            || self.listing == Listing::Pending
            || self.rebuild.as_ref().is_some_and(|r| r.is_in_file())
            || self.refill.as_ref().is_some_and(|r| r.is_busy())
            || self.segments.iter().any(busy)
    }

    /// Whether write-back may run. A truncation needs all I/O to stop while it locates its position and journals its
    /// record, but segments that are sealing must finish first.
    #[must_use]
    pub(crate) fn may_write_back(&self) -> bool {
        let cutting = matches!(self.state, LogState::Cutting { .. });
        self.fenced.is_none() && !self.is_dropping() && (!cutting || self.is_sealing())
    }

    /// The bytes that count against the dirty limit. A fenced log counts none, because it is never written back.
    #[must_use]
    pub(crate) fn counted_dirty(&self) -> u64 {
        if self.fenced.is_some() { 0 } else { self.dirty() }
    }

    /// Whether a truncation is applied in memory but its record is not durable yet. Until then, the files above it must
    /// stay.
    #[must_use]
    pub(crate) fn is_truncation_pending(&self) -> bool {
        matches!(self.state, LogState::Cutting { recorded: true, .. })
    }

    /// Whether the log is being deleted.
    #[must_use]
    pub(crate) fn is_dropping(&self) -> bool {
        matches!(self.state, LogState::Dropping { .. })
    }

    /// Whether the bytes that the running checkpoint captured have been written back.
    #[must_use]
    pub(crate) fn pin_satisfied(&self) -> bool {
        let Some((base, pos)) = self.pin else { return false };
        let behind = |s: &Segment| match s.state() {
            SegmentState::Sealed => false,
            SegmentState::Sealing => true,
            SegmentState::Active => s.base < base || (s.base == base && s.written < pos),
        };
        self.fenced.is_some() || !self.segments.iter().rev().filter(|s| s.base <= base).any(behind)
    }

    /// Bytes accepted and not yet in files.
    #[must_use]
    pub(crate) fn dirty(&self) -> u64 {
        self.segments.iter().map(Segment::dirty).sum()
    }

    /// Bytes of memory that its tails hold.
    #[must_use]
    pub(crate) fn memory(&self) -> u64 {
        self.segments.iter().map(|s| s.tail.memory()).sum()
    }

    #[inline(always)]
    pub(crate) fn rolls_before(&self, time: WallTime, offsets: u64, len: u64) -> bool {
        let active = self.active();
        if active.next == active.base {
            return false;
        }
        let end = active.end().plus(len);
        let next = active.next.plus(offsets);
        let key = SegmentKey {
            partition: self.id,
            base: active.base,
        };
        // Staggering takes off much less than half, so most appends need not compute it.
        let is_old = |age: u64| age >= self.settings.segment_ms / 2 && age >= self.roll_ms();
        let old = active.first_append_ms > 0 && is_old(time.age(active.first_append_ms));
        let full = end.0 > self.settings.segment_bytes / 2 && end.0 > self.roll_bytes();
        full || !key.fits(end, next) || old || self.has_stand_in(active.base)
    }

    fn roll_ms(&self) -> u64 {
        match self.settings.segment_ms {
            ms @ STAGGERED_SEGMENT_MS.. => staggered(ms, ms / 256, self.id.index),
            ms => ms,
        }
    }

    fn roll_bytes(&self) -> u64 {
        match self.settings.segment_bytes {
            bytes @ STAGGERED_SEGMENT_BYTES.. => staggered(bytes, bytes / 256, self.id.index),
            bytes => bytes,
        }
    }

    /// Whether all of its records have been deleted, and nothing else is changing it.
    pub(crate) fn is_all_deleted(&self) -> bool {
        self.durable_start == self.log_end() && self.fenced.is_none() && self.state == LogState::Open
    }

    pub(crate) fn is_active_expired(&self, time: WallTime) -> bool {
        let active = self.active();
        let Some(keep) = self.settings.retention_ms.filter(|_| active.next > active.base) else {
            return false;
        };
        self.is_older(active, keep, time) && !self.is_spared(active, keep, time)
    }

    /// Whether retention keeps a segment because of a recent append, whatever its timestamps are.
    pub(crate) fn is_spared(&self, segment: &Segment, keep_ms: u64, time: WallTime) -> bool {
        self.settings.ages_from_append
            && segment.last_append_ms > 0
            && time.age(segment.last_append_ms) <= keep_ms
            && !Canary::DefaultRetentionTrustsTimestamps.is_on()
    }

    /// Whether all records of a segment are older than `keep_ms`, by their timestamps or else by its last append.
    pub(crate) fn is_older(&self, segment: &Segment, keep_ms: u64, time: WallTime) -> bool {
        match segment
            .max_timestamp()
            .filter(|_| self.has_known_age(segment, time))
        {
            Some(newest) => time.has_outlived(newest, keep_ms),
            None => time.age(segment.last_append_ms) > keep_ms,
        }
    }

    /// Whether a segment's largest timestamp gives its age. It does not if compaction left only empty batches.
    pub(crate) fn has_known_age(&self, segment: &Segment, time: WallTime) -> bool {
        let is_emptied =
            segment.max_timestamp() == Some(0) && segment.base < self.compaction.progress.horizon().removed;
        self.append_times.has_known_age(segment, time.earliest()) && !is_emptied
    }

    /// Whether the active segment may be past `retention.ms`, and only its index, which is not loaded, can tell.
    pub(crate) fn active_age_is_unknown(&self, time: WallTime) -> bool {
        let active = self.active();
        let may_be_past = |keep| time.has_outlived(self.append_times.known_max_timestamp(active), keep);
        matches!(active.index, IndexState::Unloaded)
            && self
                .settings
                .retention_ms
                .is_some_and(|keep| may_be_past(keep) && !self.is_spared(active, keep, time))
            && !self.append_times.has_untimed_batch(active)
    }

    /// The offset below which every transaction is decided; `None` until the transaction table is rebuilt.
    pub(crate) fn stable_offset(&self, high_watermark: Offset) -> Option<Offset> {
        let stable = self.producers.transactions.stable_offset(high_watermark)?;
        Some(stable.max(self.log_start).min(high_watermark))
    }

    /// Notes when a batch was appended, for its segment and its producer.
    #[inline(always)]
    pub(crate) fn record_append(&mut self, header: &BatchHeader, batch: &[u8], wall_ms: i64) {
        if header.is_transactional() {
            (self.producers.transactions).record(header, Marker::parse(batch), wall_ms);
        }
        if let Some(active) = self.segments.back_mut() {
            self.append_times.record(active, header.max_timestamp, wall_ms);
            if active.base == header.base_offset {
                self.note_first_batch(
                    SegmentName::plain(header.base_offset),
                    FirstBatch::at_start(header),
                );
            }
        }
        if header.has_producer() {
            self.producers.record(header, header.base_offset, wall_ms);
        }
        // Compaction leaves gaps in a sequence, but keeps all batches that a retry could repeat.
        if header.base_offset < self.compaction.progress.horizon().removed {
            self.producers.settle_one(header.producer_id);
        }
    }

    pub(crate) fn restore_append_times(&mut self) {
        self.append_times.restore(&mut self.segments, self.oldest);
    }

    /// Snapshots of earlier versions have no append times: their records count as written now.
    pub(crate) fn complete_append_times(&mut self, time: WallTime) {
        self.restore_append_times();
        let last = self.segments.iter_mut().rev().find(|s| s.next > s.base);
        if let Some(last) = last.filter(|last| last.last_append_ms == 0) {
            last.last_append_ms = time.stamp();
        }
    }

    /// Corrects the start times of all timers of this log after a clock step.
    pub(crate) fn correct_times(&mut self, correction: &Correction) {
        self.append_times.correct(&mut self.segments, correction);
        self.producers.correct_times(correction);
        self.compaction.progress.correct_times(correction);
        self.scrubbed_ms = None;
    }

    /// Adds a new active segment that begins at `base`.
    pub(crate) fn push_segment(&mut self, base: Offset) {
        self.segments.push_back(Segment::empty(self.id, base));
    }

    /// Restores a log from its snapshot entry.
    #[must_use]
    pub(crate) fn restored(entry: &Entry) -> Log {
        let (epochs, producers) = (entry.epochs.clone(), entry.producers.clone());
        let mut log = Log::new(entry.id, "", LogSettings::default(), epochs, producers);
        log.segments = entry
            .segments
            .iter()
            .map(|s| Segment::resumed(entry.id, s.base, s.next, s.end, &s.tail))
            .collect();
        let last = log.segments.len() - 1;
        log.segments
            .iter_mut()
            .take(last)
            .for_each(|s| s.set_state(SegmentState::Sealing));
        log.value = entry.extras.as_ref().and_then(|it| it.value.clone());
        log.log_start = entry.log_start;
        log.high_watermark = entry.high_watermark;
        log.durable_end = log.log_end();
        log.oldest = entry.oldest;
        log.fenced = entry.damaged.then_some(FenceReason::Damaged);
        log.damage = entry.damage.clone();
        log.restore_deleted_prefix();
        // The snapshot lists pending commands last, whatever their offsets.
        for range in &entry.given_up {
            log.give_up(range.offsets.clone(), range.since_ms);
        }
        log.unnamed_loss = entry.unnamed_loss;
        log.trusted_producers = entry.trusted_producers.clone();
        log.leftovers = !entry.vouched.is_empty();
        // The snapshot does not record which of these indexes predate a truncation, so all of them are rebuilt.
        log.stale_indexes.extend(&entry.vouched);
        log.vouched = entry.vouched.clone();
        log.listing = if log.oldest < log.segments[0].base { Listing::Unknown } else { Listing::Known };
        log.expects_dir = log.listing == Listing::Unknown || log.segments.iter().any(|s| s.written > Pos(0));
        log
    }

    /// Requests a rewrite of the leader-epoch checkpoint, once per run. The engine never reads that file, so it cannot
    /// know what an earlier run left there. The file is for operators, and for tools that have the segments without the
    /// journal.
    pub(crate) fn request_epoch_checkpoint(&mut self) {
        self.epochs_dirty |= !std::mem::replace(&mut self.epochs_told, true) && !self.epochs.is_empty();
    }

    /// Raises the high watermark, at most to the log end. Returns whether it rose.
    #[inline]
    pub(crate) fn raise_high_watermark(&mut self, offset: Offset) -> bool {
        let before = self.high_watermark;
        self.high_watermark = before.max(offset.min(self.log_end()));
        self.producers.transactions.settle(self.high_watermark);
        self.high_watermark > before
    }

    /// Raises the log start in memory.
    pub(crate) fn raise_start(&mut self, start: Offset) {
        self.log_start = self.log_start.max(start.min(self.log_end()));
        self.high_watermark = self.high_watermark.max(self.log_start);
        // A library continues in the epoch of the last deleted record after a truncation to the start.
        let kept = u64::from(self.owner == Owner::OldLibrary);
        self.epochs
            .truncate_from_start(Offset(self.log_start.0.saturating_sub(kept)));
        self.epochs_dirty = true;
        self.drop_damage_below(self.log_start);
    }

    /// Whether `offset` is below the log start or above the log end, so that the log cannot be truncated to it.
    #[must_use]
    pub(crate) fn lies_outside(&self, offset: Offset) -> bool {
        offset > self.log_end() || offset < self.log_start
    }

    /// Empties the log and restarts it at `offset`, which lies outside it. Returns the removed segments.
    pub(crate) fn begin_at(&mut self, offset: Offset) -> Vec<Segment> {
        let gone = self.segments.drain(..).collect();
        self.push_segment(offset);
        self.epochs.truncate_from_end(Offset(0));
        self.epochs.set_accepted(LeaderEpoch(0));
        self.epochs_dirty = true;
        self.append_times = AppendTimes::default();
        self.first_batches = FirstBatches::default();
        self.compaction.truncate(Offset(0));
        self.producers.clear();
        self.trusted_producers.clear();
        self.vouched.clear();
        self.deleted_prefix = None;
        self.drop_damage_below(Offset(u64::MAX));
        self.place_step = self.place_step.min(MIN_STEP);
        self.oldest = offset;
        self.log_start = offset;
        self.durable_start = offset;
        self.high_watermark = offset;
        self.durable_end = offset;
        gone
    }

    /// Directory of the partition, relative to the data directory.
    #[must_use]
    pub(crate) fn dir(&self) -> String {
        #[cfg(feature = "canary")]
        if self.dir_by_name {
            return format!("logs/{}", self.name);
        }
        format!("logs/{}", self.id.dir_name())
    }

    /// Path of a file that belongs to the segment at `base`.
    #[must_use]
    pub(crate) fn path(&self, base: Offset, extension: &str) -> String {
        let segment = self
            .segment(base)
            .filter(|_| matches!(extension, "log" | "index"));
        match segment.map_or(SegmentName::plain(base), Segment::file_name) {
            name if extension == "log" && name.generation() == 0 && self.has_stand_in(base) => {
                self.path_of(name, STAND_IN)
            }
            name => self.path_of(name, extension),
        }
    }

    pub(crate) fn path_of(&self, name: SegmentName, extension: &str) -> String {
        format!("{}/{name}.{extension}", self.dir())
    }

    /// Applies a new or replayed truncation in memory and returns the segments removed above it. `offset` is at byte
    /// `pos` of `segment`, and `prefix` holds the bytes of that block before `pos`.
    pub(crate) fn truncate(
        &mut self,
        offset: Offset,
        segment: Offset,
        pos: Pos,
        prefix: &[u8],
    ) -> Vec<Segment> {
        let last = self.active();
        let removes_nothing =
            (last.base, last.end()) == (segment, pos) && last.state() == SegmentState::Active;
        let mut gone = Vec::new();
        while self.segments.back().is_some_and(|s| s.base > segment) {
            gone.extend(self.segments.pop_back());
        }
        match self.segments.back_mut().filter(|s| s.base == segment) {
            Some(last) => last.reopen(self.id, pos, offset, prefix),
            None => {
                // Replay only: the journal does not record a roll without a following batch, but it does record a
                // truncation to the start of that segment.
                if let Some(last) = self.segments.back_mut().filter(|s| s.next > s.base) {
                    last.set_state(SegmentState::Sealing);
                }
                self.segments
                    .push_back(Segment::resumed(self.id, segment, offset, pos, prefix));
            }
        }
        if !removes_nothing {
            // Index entries above the truncation point could match later appends in offsets and positions, and be taken
            // for valid.
            self.active_mut().index_distrusted = true;
            self.stale_indexes.insert(segment);
            self.append_times.truncate(segment, offset);
            self.restore_append_times();
        }
        // A running checkpoint can only wait for the bytes that remain. Replay applies the truncation after that
        // snapshot.
        self.pin = self.pin.map(|pin| pin.min((segment, pos.floor(BLOCK as u64))));
        self.first_batches.forget(offset..Offset(u64::MAX));
        self.producers.truncate(offset);
        self.compaction.truncate(offset);
        self.trusted_producers.retain(|base| *base <= segment);
        self.vouched.retain(|base| *base <= segment);
        self.deleted_prefix.take_if(|prefix| offset < prefix.next);
        self.oldest = self.oldest.min(segment);
        self.log_start = self.log_start.min(offset);
        self.durable_start = self.durable_start.min(offset);
        self.high_watermark = self.high_watermark.min(offset);
        self.durable_end = self.durable_end.min(offset);
        self.epochs.set_accepted(self.epochs.accepted());
        self.epochs.truncate_from_end(offset);
        self.epochs_dirty = true;
        self.truncate_damage(offset, segment, pos.0);
        gone
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_segments_of_a_topic_roll_apart_and_within_their_limit() {
        let settings = LogSettings {
            segment_bytes: 1 << 30,
            ..LogSettings::default()
        };
        let logs: Vec<_> = (0..100)
            .map(|index| {
                let id = PartitionId {
                    index,
                    ..PartitionId::default()
                };
                Log::new(
                    id,
                    "",
                    settings.clone(),
                    EpochTable::default(),
                    ProducerTable::new(4),
                )
            })
            .collect();
        let mut ages: Vec<_> = logs.iter().map(Log::roll_ms).collect();
        ages.sort_unstable();
        assert!(ages[0] > settings.segment_ms / 100 * 99 && ages[99] <= settings.segment_ms);
        assert!(ages.windows(2).all(|pair| pair[1] - pair[0] > 1000));
        let mut sizes: Vec<_> = logs.iter().map(Log::roll_bytes).collect();
        sizes.sort_unstable();
        assert!(sizes[0] > 1020 << 20 && sizes[99] <= 1 << 30);
        assert!(sizes.windows(2).all(|pair| pair[1] - pair[0] > 16 << 10));
    }

    /// Three segments: 100 records in 1000 bytes, 10 in 4000, and the active one, which is empty.
    #[test]
    fn bytes_are_counted_by_segments_and_shares_of_them() {
        let epochs = EpochTable::default();
        let producers = ProducerTable::new(4);
        let mut log = Log::new(
            PartitionId::default(),
            "",
            LogSettings::default(),
            epochs,
            producers,
        );
        log.segments = VecDeque::from([
            Segment::sealed(Offset(0), Offset(100), 1000),
            Segment::sealed(Offset(100), Offset(110), 4000),
            Segment::empty(log.id, Offset(110)),
        ]);
        for (from, to, bytes) in [
            (0, 110, 5000),
            (100, 110, 4000),
            (50, 105, 2500),
            (3, 4, 10),
            (110, 110, 0),
            (105, 100, 0),
        ] {
            assert_eq!(log.bytes_between(Offset(from), Offset(to)), bytes, "{from}..{to}");
        }
    }
}
