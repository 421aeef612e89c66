//! Records damaged ranges, and the operator's decision to skip them.

use std::cmp::Ordering;
use std::ops::Range;

use crate::error::{CommandError, FenceReason};
use crate::journal::RedoRecord;
use crate::journal::commit::Effect;
use crate::partition::damage::{Cause, Damage, GivenUp};
use crate::partition::log::Log;
use crate::partition::segment::SegmentState;
use crate::store::writeback::Usage;
use crate::store::{Outbox, Store};
use crate::types::{LogNo, Now, Offset, PartitionId};

/// Damaged ranges per partition that are logged individually.
const MAX_LOGGED_RANGES: usize = 100;

impl Store {
    /// Records and logs newly detected damage.
    pub(crate) fn note_damage(&mut self, now: Now, no: LogNo, damage: Damage) {
        self.stats.damage_found += 1;
        let damage = Damage {
            since_ms: now.wall_ms,
            ..damage
        };
        let by_scrub = self.scrub.found(no, &damage);
        let Some(log) = self.log_mut(no) else { return };
        // The segment is about to be replaced, and a snapshot must not refer to bytes of the old file.
        if log.compaction.is_swapping(Offset(damage.offsets.start)) {
            return;
        }
        if !log.add_damage(damage.clone()) || damage.offsets.end <= log.log_start.0 {
            return;
        }
        match log.damage.len().cmp(&MAX_LOGGED_RANGES) {
            Ordering::Less => tracing::error!(
                partition = %log.id,
                topic = %log.name,
                from = damage.offsets.start,
                to = damage.offsets.end,
                segment = damage.segment.0,
                at = damage.bytes.start,
                end = damage.bytes.end,
                "damaged offsets: {}", damage.cause
            ),
            Ordering::Equal => tracing::error!(
                partition = %log.id,
                topic = %log.name,
                "{MAX_LOGGED_RANGES} damaged ranges; further ones are not logged, see `ringfence cluster`"
            ),
            Ordering::Greater => {}
        }
        self.stats.scrub_found += u64::from(by_scrub);
    }

    /// Records a range that the device cannot read. Rolls an active segment, because only a sealed one can be rebuilt.
    pub(crate) fn note_unreadable(&mut self, now: Now, no: LogNo, damage: Damage, out: &mut Outbox) {
        let base = damage.segment;
        self.note_damage(now, no, damage);
        self.roll_if_active(no, base, out);
    }

    /// Records the missing file of a sealed segment as damage; the partition stays available. Returns false if the
    /// segment is not sealed.
    pub(crate) fn note_missing_segment(&mut self, now: Now, no: LogNo, base: Offset) -> bool {
        let segment = self.log(no).and_then(|log| log.segment(base));
        let Some(segment) = segment.filter(|s| s.state() == SegmentState::Sealed) else {
            return false;
        };
        let missing = Damage {
            offsets: base.0..segment.next.0,
            segment: base,
            bytes: 0..segment.end().0,
            cause: Cause::Missing,
            since_ms: 0,
        };
        self.note_damage(now, no, missing);
        true
    }

    /// Returns the damaged and given-up ranges of a partition, ordered by offset.
    #[must_use]
    pub fn losses(&self, partition: PartitionId) -> Vec<Damage> {
        let log = self.find_no(partition).and_then(|no| self.log(no));
        log.map_or_else(Vec::new, Log::losses)
    }

    /// The ranges that recovery has lost after a producer's last known batch. They may hold batches of that producer,
    /// whose retries the store would not recognise before a repair.
    pub fn sequence_gaps(
        &self,
        partition: PartitionId,
        producer_id: i64,
    ) -> impl Iterator<Item = Range<u64>> {
        let log = self.find(partition).ok().filter(|log| !log.damage.is_empty());
        log.into_iter().flat_map(move |log| {
            let last = log
                .producers
                .get(producer_id)
                .and_then(|known| known.batches().last());
            let known_to = last.map_or(Offset(0), |batch| batch.end).max(log.log_start);
            let is_gap = move |damage: &&Damage| {
                log.not_given_up(&damage.offsets)
                    .iter()
                    .any(|part| part.end > known_to.0)
            };
            log.lost_ranges().filter(is_gap).flat_map(move |lost| {
                // A missing file is repaired as a whole.
                let whole = log
                    .damage_at(Offset(lost.offsets.start))
                    .filter(|it| it.cause == Cause::Missing);
                log.not_given_up(&whole.unwrap_or(lost).offsets)
            })
        })
    }

    /// For a partition fenced as [`FenceReason::Damaged`], returns the lost journal bytes that may have held records
    /// beyond its log end, or 0 if unknown.
    #[must_use]
    pub fn unnamed_loss(&self, partition: PartitionId) -> u64 {
        let log = self.find_no(partition).and_then(|no| self.log(no));
        log.map_or(0, |log| log.unnamed_loss)
    }

    /// Checks that `offsets` consists of whole damaged ranges, and so can be given up.
    ///
    /// # Errors
    /// [`CommandError::NotDamaged`], which lists the damaged ranges.
    pub fn check_give_up(&self, partition: PartitionId, offsets: &Range<u64>) -> Result<(), CommandError> {
        let log = self.find_no(partition).and_then(|no| self.log(no));
        let log = log.ok_or(CommandError::UnknownPartition(partition))?;
        if log.is_damaged_throughout(offsets) {
            return Ok(());
        }
        let damaged = log.unresolved_damage().into_iter();
        Err(CommandError::NotDamaged {
            asked: offsets.clone(),
            damaged: damaged.map(|d| d.offsets).collect(),
        })
    }

    /// Gives up damaged offsets: readers skip them permanently. Only whole damaged ranges can be given up. `Done` when
    /// durable.
    pub fn give_up(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        offsets: Range<u64>,
        out: &mut Outbox,
    ) {
        let checked = self.check_give_up(partition, &offsets).map(|()| offsets);
        self.journal_give_up(now, token, partition, checked, out);
    }

    /// Like [`Store::check_give_up`], but `offsets` may begin and end within damaged ranges.
    #[doc(hidden)]
    pub fn check_give_up_part(
        &self,
        partition: PartitionId,
        offsets: &Range<u64>,
    ) -> Result<(), CommandError> {
        let mut whole = offsets.clone();
        for loss in self.losses(partition) {
            if loss.offsets.start.max(offsets.start) < loss.offsets.end.min(offsets.end) {
                whole = whole.start.min(loss.offsets.start)..whole.end.max(loss.offsets.end);
            }
        }
        self.check_give_up(partition, &whole)
    }

    /// Like [`Store::give_up`], but `offsets` may begin and end within damaged ranges, whose rest stays repairable.
    #[doc(hidden)]
    pub fn give_up_part(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        offsets: Range<u64>,
        out: &mut Outbox,
    ) {
        let checked = self.check_give_up_part(partition, &offsets).map(|()| offsets);
        self.journal_give_up(now, token, partition, checked, out);
    }

    fn journal_give_up(
        &mut self,
        now: Now,
        token: u64,
        partition: PartitionId,
        offsets: Result<Range<u64>, CommandError>,
        out: &mut Outbox,
    ) {
        let result = self.command_target(partition).and_then(|no| {
            let offsets = offsets?;
            let log = self
                .log_mut(no)
                .ok_or(CommandError::UnknownPartition(partition))?;
            let meets = |(_, other): &(u64, GivenUp)| {
                other.offsets.start < offsets.end && offsets.start < other.offsets.end
            };
            if log.is_being_repaired() || log.compaction.swapping.is_some() || log.giving_up.iter().any(meets)
            {
                return Err(CommandError::Busy);
            }
            let record = RedoRecord::GiveUp {
                partition,
                from: Offset(offsets.start),
                to: Offset(offsets.end),
                wall_ms: now.wall_ms,
            };
            let since_ms = now.wall_ms;
            log.giving_up.push((token, GivenUp { offsets, since_ms }));
            self.journal(now, no, record, Effect::Command { log: no, token });
            Ok(())
        });
        crate::store::report_failure(token, partition, result, out);
    }

    /// Unfences a partition for which recovery could not determine the lost offsets. Any records beyond its log end are
    /// given up, and the next append gets that offset. `Done` when durable.
    pub fn accept_loss(&mut self, now: Now, token: u64, partition: PartitionId, out: &mut Outbox) {
        let result = self.command_target(partition).and_then(|no| {
            let log = self
                .log_mut(no)
                .ok_or(CommandError::UnknownPartition(partition))?;
            match log.fenced {
                Some(FenceReason::Damaged) => {}
                Some(reason) => return Err(CommandError::Fenced(reason)),
                None => return Err(CommandError::NotFenced),
            }
            log.fenced = None;
            log.unnamed_loss = 0;
            let (dirty, leftovers) = (log.counted_dirty(), log.leftovers);
            // The bytes of a fenced log were excluded from write-back and from the dirty limit.
            self.write_back.add(Usage::dirty(dirty));
            if leftovers {
                self.pending_removals.leftovers.push(no);
            }
            let effect = Effect::Command { log: no, token };
            self.journal(now, no, RedoRecord::AcceptLoss { partition }, effect);
            self.queue_write_back(no);
            Ok(())
        });
        crate::store::report_failure(token, partition, result, out);
    }
}
