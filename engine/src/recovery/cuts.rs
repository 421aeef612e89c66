//! Restores the block in which a truncation has cut a run.
//!
//! Of a run's batches the journal has only the bytes after its last block. A later truncation between them lets the segment's
//! block at that place be rewritten, which a crash can tear. Its `Truncate` record has the bytes that survive, but replay needs them
//! earlier. So a replay that has missed such bytes collects them, and is repeated.

use std::collections::HashMap;
use std::ops::Range;

use crate::canary::Canary;
use crate::journal::{PlacedBatch, RedoRecord};
use crate::limits::BLOCK;
use crate::types::{Lsn, Offset, PartitionId, Pos};

/// A partition, and the base offset of one of its segments.
pub(super) type SegmentId = (PartitionId, Offset);

#[derive(Debug)]
struct Cut {
    lsn: Lsn,
    segment: SegmentId,
    block: Pos,
    prefix: Vec<u8>,
}

#[derive(Debug, Default)]
pub(super) struct Cuts {
    /// The bytes of runs that this replay has not found.
    missed: HashMap<SegmentId, Vec<Range<Pos>>>,
    /// The truncations that have some of them, in the journal's order: those of this replay, and those of the one before.
    found: Vec<Cut>,
    known: Vec<Cut>,
}

impl Cuts {
    pub(super) fn note_missed(&mut self, batch: &PlacedBatch) {
        let ranges = self.missed.entry((batch.partition, batch.segment)).or_default();
        match ranges.last_mut().filter(|last| last.end == batch.pos) {
            Some(last) => last.end = batch.end(),
            None => ranges.push(batch.pos..batch.end()),
        }
    }

    pub(super) fn observe(&mut self, lsn: Lsn, record: &RedoRecord) {
        if let RedoRecord::Truncate {
            partition,
            segment,
            pos,
            prefix,
            ..
        } = record
            && let (segment, block) = ((*partition, *segment), pos.floor(BLOCK as u64))
            && let Some(missed) = self.missed.get(&segment)
            && missed.iter().any(|it| it.start < *pos && it.end > block)
            && !prefix.is_empty()
        {
            self.found.push(Cut {
                lsn,
                segment,
                block,
                prefix: prefix.clone(),
            });
        }
    }

    /// Ends the first replay. Returns whether another would find more.
    pub(super) fn call_for_replay(&mut self) -> bool {
        self.known = std::mem::take(&mut self.found);
        self.missed.clear();
        !self.known.is_empty() && !Canary::TruncationTearsRun.is_on()
    }

    /// Puts what later truncations have kept into `bytes`, which begin at `from` and belong to a run that was journaled at `lsn`.
    pub(super) fn restore(&self, lsn: Lsn, segment: SegmentId, from: Pos, bytes: &mut [u8]) {
        let later = self
            .known
            .iter()
            .filter(|it| it.segment == segment && it.lsn >= lsn);
        // The first truncation comes last, because it has seen the run's own bytes.
        for cut in later.rev() {
            let kept = cut.prefix.get(from.0.saturating_sub(cut.block.0) as usize..);
            let place = bytes.get_mut(cut.block.0.saturating_sub(from.0) as usize..);
            if let Some((place, kept)) = place.zip(kept) {
                let len = place.len().min(kept.len());
                place[..len].copy_from_slice(&kept[..len]);
            }
        }
    }
}
