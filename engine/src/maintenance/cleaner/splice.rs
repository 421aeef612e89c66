//! Repairs a segment of a compacted log. Replicas are cleaned differently, so another one's batches do not fit the damaged bytes:
//! the segment is rewritten from its own intact batches and the other's, and swapped like a cleaned one. So is a segment of
//! any log whose repair would need batches that are given up.
//!
//! If the other replica has purged tombstones of that range which this one has not applied yet, the segments before it are replaced
//! too, oldest first.
//!
//! The other replica's batches are refused while they may hold a record whose tombstone this replica has purged. That
//! ends with the other replica's next pass, which the repair fetch requests. That pass runs even if compaction has been
//! disabled or delayed since, and compacts only the records below the requester's `purged`.
//!
//! A repair raises `purged` before its swap, which may then fail and leave both the tombstones and their values. So a
//! log counts as free of deleted values only as far as a pass or a completed repair has reached.
use std::task::{Poll, ready};

use super::Failure;
use super::input::{Input, within};
use super::plan::is_writable;
use super::swap::Swap;
use crate::canary::Canary;
use crate::error::{CommandError, ReadError};
use crate::formats::batch::scheduler::WorkBytes;
use crate::formats::batch::{self, BatchHeader};
use crate::io::buf::BufSlice;
use crate::io::{DiskError, Done};
use crate::maintenance::Context;
use crate::partition::checks::batches_are_good;
use crate::partition::compaction::{CopiedPrefix, Horizon};
use crate::partition::log::{Listing, Log};
use crate::partition::requests::ReadBytes;
use crate::partition::segment::SegmentState;
use crate::partition::task::{Job, Task};
use crate::types::{LogNo, Now, Offset};

/// After this long without a usable copy, the splice yields to other damage.
const COPY_TIMEOUT_MS: u64 = 5_000;
/// Copies are refused while this many bytes wait for the device.
const MAX_QUEUED: usize = 8 << 20;

/// The horizon that a log will have with the copies so far.
#[derive(Debug, Clone, Copy)]
struct Mixture {
    horizon: Horizon,
    prefix: CopiedPrefix,
    first_copy: Option<Offset>,
}

/// How a copy could bring a deleted key back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hazard {
    /// It may hold records whose tombstones are purged here. That ends when its source has cleaned further.
    BringsVictims,
    /// It may lack tombstones below this offset, for records that are still here.
    LacksTombstones(Offset),
}

impl Mixture {
    /// With the offsets `from..to` of `source`, unless that could bring a deleted key back.
    fn with(
        self,
        (from, to): (Offset, Offset),
        log_start: Offset,
        source: Horizon,
    ) -> Result<Mixture, Hazard> {
        let own = self.horizon;
        // Tombstones that the copy may lack; they can only delete records before them.
        let lacks_to = Some(source.purged.min(to))
            .filter(|end| *end > from)
            .unwrap_or_default();
        let mut prefix = self.prefix;
        if from <= log_start {
            (prefix.end, prefix.clean) = (from, source.clean);
        }
        // This also completes an earlier splice that raised `purged` and then failed.
        let clean_to = lacks_to.max(own.purged.min(to));
        let has_no_victims = clean_to <= own.clean || (from <= prefix.end && clean_to <= prefix.clean);
        if !Canary::SpliceIgnoresHorizon.is_on() {
            if own.purged.max(lacks_to) > source.clean.max(from) {
                return Err(Hazard::BringsVictims);
            }
            if !has_no_victims {
                return Err(Hazard::LacksTombstones(clean_to));
            }
        }
        if from <= prefix.end {
            (prefix.end, prefix.clean) = (prefix.end.max(to), prefix.clean.min(source.clean));
        }
        Ok(Mixture {
            prefix,
            horizon: Horizon::new(
                own.removed.max(source.removed),
                own.purged.max(lacks_to),
                own.clean.max(clean_to).min(source.clean.max(from)),
            ),
            first_copy: self.first_copy.or(Some(from)),
        })
    }
}

#[derive(Debug)]
pub(super) struct Splice {
    log: LogNo,
    revision: u64,
    input: Input,
    swap: Swap,
    mixture: Mixture,
    /// None of its own batches are used.
    copies_all: bool,
    /// While it waits for a copy: until when, in mono time.
    deadline: Option<u64>,
}

impl Splice {
    /// Begins with the first damaged segment that ends above `offset`, or with the next one that has to be replaced before it.
    pub(super) fn begin(
        now: Now,
        no: LogNo,
        offset: Offset,
        cx: &mut Context<'_>,
    ) -> Result<Splice, CommandError> {
        let log = cx
            .log(no)
            .filter(|log| is_writable(log))
            .ok_or(CommandError::NoCopy)?;
        let damage = log
            .unresolved_damage()
            .into_iter()
            .find(|damage| damage.offsets.end > offset.0);
        let damaged = Offset(damage.ok_or(CommandError::NoCopy)?.offsets.start);
        if log.listing != Listing::Known {
            cx.push(no, Task::ListSegments);
            return Err(CommandError::Busy);
        }
        let uncopied = log.compaction.prefix.end.max(log.log_start);
        let copies_all = uncopied < log.compaction.recopy_to;
        let target = if copies_all { uncopied } else { damaged };
        let offsets = match log.segment_at(target).map(|at| &log.segments[at]) {
            None => log.oldest.min(log.durable_start)..log.segments[0].base,
            Some(segment) if segment.state() == SegmentState::Sealed => segment.base..segment.next,
            Some(segment) => {
                if segment.state() == SegmentState::Active {
                    cx.push(no, Task::Roll);
                }
                return Err(CommandError::Busy);
            }
        };
        if offsets.end > log.high_watermark || log.is_being_repaired() || log.log_start != log.durable_start {
            return Err(CommandError::Busy);
        }
        let mut splice = Splice {
            log: no,
            revision: log.compaction.revision,
            input: Input::new(no, Job::Splice, offsets.start.max(log.log_start), offsets.end),
            mixture: Mixture {
                horizon: log.compaction.horizon(),
                prefix: log.compaction.prefix,
                first_copy: None,
            },
            copies_all,
            swap: Swap::new(no, log, Job::Splice, offsets),
            deadline: None,
        };
        splice.want_known_damage(now, cx);
        Ok(splice)
    }

    pub(super) fn log(&self) -> LogNo {
        self.log
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        self.deadline
    }

    pub(super) fn read_completed(&mut self, result: Result<ReadBytes, ReadError>) {
        self.input.completed(result);
    }

    pub(super) fn disk_completed(&mut self, result: &Result<Done, DiskError>, cx: &mut Context<'_>) {
        self.swap.completed(result, cx);
    }

    /// Takes batches of another replica, if they are the ones that it waits for.
    pub(super) fn offer(
        &mut self,
        now: Now,
        batches: &BufSlice,
        source: Horizon,
        cx: &mut Context<'_>,
    ) -> Result<(), CommandError> {
        let log = cx
            .log(self.log)
            .filter(|log| self.holds_for(log))
            .ok_or(CommandError::Busy)?;
        let (from, end) = (self.input.position(), self.swap.offsets().end);
        // What justified the source's removals must be committed here too.
        let is_ready = self.deadline.is_some() && source.removed <= log.high_watermark;
        if !is_ready || self.swap.writer.queued() > MAX_QUEUED || !holds(batches, from) {
            return Err(CommandError::Busy);
        }
        let mut usable = usable(log, batches, from, end);
        while let Some(marker) = usable.last().and_then(|(last, _)| marker_after(log, last, end)) {
            usable.push(marker);
        }
        let to = usable.last().ok_or(CommandError::NoCopy)?.0.next_offset();
        self.mixture = match self.mixture.with((from, to), log.log_start, source) {
            Ok(mixture) => mixture,
            Err(Hazard::BringsVictims) => return Err(CommandError::NoCopy),
            Err(Hazard::LacksTombstones(below)) => {
                self.yield_to_prefix(now, below, cx);
                return Err(CommandError::Busy);
            }
        };
        for (header, bytes) in &usable {
            if let Err(failure) = self.swap.writer.keep(header, bytes) {
                tracing::error!(from = from.0, "repair failed: {failure}");
                self.deadline = Some(now.mono);
                return Err(CommandError::NoCopy);
            }
            cx.note_restored(now, self.log, bytes);
        }
        (self.input, self.deadline) = (Input::new(self.log, Job::Splice, to, end), None);
        self.want_known_damage(now, cx);
        Ok(())
    }

    /// Ends this splice. The next ones replace the log up to its end, by copies without victims of the tombstones `below`.
    fn yield_to_prefix(&mut self, now: Now, below: Offset, cx: &mut Context<'_>) {
        let end = self.swap.offsets().end;
        if let Some(state) = cx.compaction(self.log) {
            if state.prefix.clean < below || self.copies_all {
                state.prefix = CopiedPrefix::default();
            }
            state.recopy_to = state.recopy_to.max(end);
        }
        (self.deadline, self.copies_all) = (Some(now.mono), false);
    }

    /// Works until `budget` is spent or it has to wait. Ready when the log can [switch](Splice::switch).
    pub(super) fn poll(
        &mut self,
        now: Now,
        budget: &mut WorkBytes,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), Failure>> {
        let is_valid = !cx.store.is_halted && cx.log(self.log).is_some_and(|log| self.holds_for(log));
        if (!is_valid && !self.swap.is_committing()) || self.deadline.is_some_and(|at| at <= now.mono) {
            self.deadline = None;
            return Poll::Ready(Err(Failure::Stale));
        }
        if !self.swap.is_finished() && self.deadline.is_none() {
            match self.copy_own(budget, cx) {
                Poll::Pending => self.input.read_ahead(cx),
                Poll::Ready(Ok(())) => self.finish(cx)?,
                Poll::Ready(Err(Failure::Read(_))) => self.want(now, self.swap.offsets().end, cx),
                Poll::Ready(Err(failure)) => return Poll::Ready(Err(failure)),
            }
        }
        self.swap.poll(cx)
    }

    pub(super) fn switch(self, cx: &mut Context<'_>) {
        let (no, offsets) = (self.log, self.swap.offsets().clone());
        if let Some(state) = cx.compaction(no) {
            state.prefix = self.mixture.prefix;
            state.copied_clean = self.mixture.horizon.clean;
            if state.recopy_to <= state.prefix.end {
                state.recopy_to = Offset(0);
            }
        }
        let bytes = self.swap.switch(cx);
        if let Some(log) = cx.log(no) {
            tracing::info!(partition = %log.id, from = offsets.start.0, to = offsets.end.0, bytes, "rewrote a damaged segment");
        }
        cx.stats.restored_ranges += 1;
        // Until a snapshot forgets the damage too, a start would refuse the range again.
        cx.push(no, Task::Checkpoint);
    }

    pub(super) fn discard(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.deadline = None;
        // Another replica may have the damaged range with its tombstones.
        if let Some(state) = cx.compaction(self.log).filter(|_| self.copies_all) {
            state.recopy_to = Offset(0);
        }
        if self.input.is_idle() { self.swap.discard(cx) } else { Poll::Pending }
    }

    fn holds_for(&self, log: &Log) -> bool {
        is_writable(log) && log.compaction.revision == self.revision
    }

    fn copy_own(&mut self, budget: &mut WorkBytes, cx: &Context<'_>) -> Poll<Result<(), Failure>> {
        while !budget.is_spent() && !self.swap.is_congested(cx) {
            let Some((header, bytes)) = ready!(self.input.next(cx))? else {
                return Poll::Ready(Ok(()));
            };
            budget.spend(header.size);
            self.swap.writer.keep(&header, &bytes)?;
        }
        Poll::Pending
    }

    /// The horizon is in both snapshots before the file has its name.
    fn finish(&mut self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let Mixture {
            horizon, first_copy, ..
        } = self.mixture;
        let state = cx.compaction(self.log).ok_or(Failure::Stale)?;
        // Until the switch, only what holds for both the old and the new segment is known.
        state.copied_clean = state.horizon().clean.min(horizon.clean);
        let progress = &mut state.progress;
        progress.dirty_from(first_copy.unwrap_or(Offset(u64::MAX)));
        if progress.raise(horizon.removed.max(self.swap.offsets().end), horizon.purged) {
            cx.push(self.log, Task::RecordHorizon);
        }
        self.swap.finish(cx.checkpoints_from_now())
    }

    fn want_known_damage(&mut self, now: Now, cx: &mut Context<'_>) {
        let (at, end) = (self.input.position(), self.swap.offsets().end);
        let is_wanted = |log: &Log| log.damage_at(at).is_some() && log.given_up_at(at).is_none();
        if at < end && (self.copies_all || cx.log(self.log).is_some_and(is_wanted)) {
            self.want(now, end, cx);
        }
    }

    fn want(&mut self, now: Now, end: Offset, cx: &mut Context<'_>) {
        let at = self.input.position();
        let known = cx.log(self.log).and_then(|log| log.damage_at(at));
        let end = known.map_or(end.0, |damage| damage.offsets.end.min(end.0));
        self.deadline = Some(now.after_ms(COPY_TIMEOUT_MS));
        if let Some(state) = cx.compaction(self.log) {
            state.wanted = Some(at.0..end);
        }
    }
}

fn holds(batches: &[u8], offset: Offset) -> bool {
    batch::peek(batches).is_some_and(|first| (first.base_offset..first.next_offset()).contains(&offset))
}

/// The marker for given-up offsets that follow a copied batch. A local read may not know their epoch before the repair.
fn marker_after(log: &Log, last: &BatchHeader, end: Offset) -> Option<(BatchHeader, BufSlice)> {
    let from = Some(last.next_offset()).filter(|from| *from < end && log.epoch_of(*from).is_err())?;
    let (marker, _) = log.filler_after(from, last.leader_epoch?)?;
    within(batch::peek(&marker)?, BufSlice::copy_of(&marker), from, end).ok()
}

/// The leading batches that are intact, belong to this log and lie within `from..end`.
fn usable(log: &Log, batches: &BufSlice, mut from: Offset, end: Offset) -> Vec<(BatchHeader, BufSlice)> {
    let (mut usable, mut pos) = (Vec::new(), 0);
    while from < end
        && let Ok(header) = BatchHeader::parse(&batches[pos..])
        && batch::verify_crc(&batches[pos..pos + header.size])
        && let Ok((part, bytes)) = within(header, batches.slice(pos..pos + header.size), from, end)
        && part.next_offset() <= end
        && batches_are_good(log, &bytes, part.base_offset, None)
    {
        (from, pos) = (part.next_offset(), pos + header.size);
        usable.push((part, bytes));
    }
    usable
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mix(own: [u64; 2], source: [u64; 2], from: u64) -> Option<[u64; 2]> {
        let horizon = |[purged, clean]: [u64; 2]| Horizon::new(Offset(100), Offset(purged), Offset(clean));
        let own = Mixture {
            horizon: horizon(own),
            prefix: CopiedPrefix::default(),
            first_copy: None,
        };
        let mixed = own
            .with((Offset(from), Offset(from + 10)), Offset(0), horizon(source))
            .ok()?;
        Some([mixed.horizon.purged.0, mixed.horizon.clean.0])
    }

    #[test]
    fn a_copy_without_its_tombstones_needs_a_log_without_their_victims() {
        assert_eq!(mix([0, 15], [50, 60], 10), None);
        assert_eq!(mix([0, 20], [50, 60], 10), Some([20, 20]));
        assert_eq!(
            mix([0, 0], [50, 60], 0),
            Some([10, 10]),
            "nothing precedes the log start"
        );
    }

    #[test]
    fn a_copy_must_not_hold_what_a_purged_tombstone_deleted() {
        assert_eq!(mix([50, 60], [0, 40], 10), None);
        assert_eq!(mix([50, 60], [0, 50], 10), Some([50, 50]));
        assert_eq!(
            mix([50, 60], [0, 0], 50),
            Some([50, 50]),
            "the tombstones precede the copy"
        );
    }
}
