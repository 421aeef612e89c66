//! Verifies the bytes that the scrub has read, and handles failures.

use super::scan::{Failures, Scan, is_worth_rechecking};
use super::{B, Scrub};
use crate::error::FenceReason;
use crate::formats::batch::{self, BatchHeader};
use crate::io::buf::BufSlice;
use crate::io::{DiskError, DiskOp, Done};
use crate::maintenance::Context;
use crate::names::SegmentName;
use crate::partition::checks::{Checked, batches_are_good, check_bytes};
use crate::partition::damage::{Cause, Damage};
use crate::partition::first_batches::FirstBatch;
use crate::partition::segment::{FileState, IndexState, Segment};
use crate::partition::task::{Purpose, Task};
use crate::types::{LogNo, Offset, Pos};

impl Scrub {
    /// Ends the scrub's read or write. Returns whether the segment still exists.
    fn end_operation(&mut self, no: LogNo, base: Offset, cx: &mut Context<'_>) -> bool {
        self.busy = false;
        let segment = cx.segment_mut(no, base);
        segment
            .map(|segment| segment.readers = segment.readers.saturating_sub(1))
            .is_some()
    }

    pub(crate) fn read_done(
        &mut self,
        (no, base): (LogNo, Offset),
        range: (Pos, Pos),
        result: Result<Done, DiskError>,
        cx: &mut Context<'_>,
    ) {
        self.end_operation(no, base, cx);
        let Some(mut scan) = self.scan.take() else {
            return;
        };
        match result {
            Ok(Done::Read(read)) => {
                cx.stats.scrubbed_bytes += read.len() as u64;
                // A file that ends early counts as corrupt.
                let bytes = cx
                    .segment(no, base)
                    .and_then(|segment| segment.complete_range(range.0, range.1, &read));
                let bytes = bytes.unwrap_or_else(|| read.slice(0..0));
                match damage_to_recheck(&scan, cx) {
                    Some(damage) => recheck(&mut scan, &damage, &bytes, cx),
                    None => self.verify(&mut scan, range, &bytes, cx),
                }
            }
            _ if scan.failures == Failures::Nothing => scan.failures = Failures::Once,
            Err(DiskError::Io(_)) => {
                if let Some(damage) = unreadable(no, base, range, cx) {
                    cx.push(no, Task::NoteUnreadable(damage));
                }
                scan.continue_at(range.1);
            }
            _ => scan.continue_at(range.1),
        }
        self.scan = Some(scan);
    }

    fn verify(&mut self, scan: &mut Scan, (from, to): (Pos, Pos), bytes: &BufSlice, cx: &mut Context<'_>) {
        let (no, base) = (scan.log, scan.segment);
        let Some(log) = cx.log(no) else { return };
        let is_in_memory = log.segment(base).is_some_and(|s| s.tail.start() <= from.floor(B));
        match (scan.failures, check_bytes(log, base, from, bytes)) {
            (failures, Checked::Good(len @ 1..)) => {
                if failures == Failures::Once {
                    tracing::warn!(partition = %log.id, topic = %log.name, segment = base.0, at = from.0,
                        "data that failed its checks was intact when read again");
                }
                learn_first_batch(no, base, from, bytes, cx);
                let end = from.plus(len as u64);
                let healed = cx.mark_intact(no, base, from.0..end.0);
                cx.stats.scrub_healed += healed;
                if healed > 0 {
                    cx.push(no, Task::Checkpoint);
                }
                scan.continue_at(end);
            }
            (Failures::Nothing, _) => scan.failures = Failures::Once,
            (Failures::Once, _) if is_in_memory => {
                scan.failures = Failures::Twice;
                self.rewrite(no, base, (from.floor(B), to.ceil(B)), cx);
            }
            (Failures::Once, _) => {
                scan.failures = Failures::Twice;
                self.rescanning = Some((no, base));
                cx.push(no, Task::InvalidateIndex(base));
            }
            (Failures::Twice, Checked::Bad(damage)) if !is_in_memory => {
                cx.push(no, Task::NoteDamage(damage));
                scan.continue_at(to);
            }
            // Either the rescan found the batches intact, or reads are served from memory until a later round.
            (Failures::Twice, _) => scan.continue_at(to),
        }
    }

    /// Rewrites corrupt blocks of the file from memory.
    fn rewrite(&mut self, no: LogNo, base: Offset, (from, to): (Pos, Pos), cx: &mut Context<'_>) {
        let fenced = cx.log(no).is_some_and(|log| log.fenced.is_some());
        let Some(segment) = cx.segment_mut(no, base) else {
            return;
        };
        // Do not write a sealed segment's last block: that would extend the file, whose length marks the segment's end.
        let whole = segment.written.min(segment.end().floor(B));
        let FileState::Open(file) = segment.file else {
            return;
        };
        if fenced || to > whole {
            return;
        }
        tracing::warn!(
            segment = base.0,
            at = from.0,
            end = to.0,
            "a segment file is corrupt; rewriting the range from memory"
        );
        let write = DiskOp::Write {
            file,
            pos: from.0,
            bufs: segment.write_buffers(from, to),
            // The journal may no longer hold these bytes, so a power loss before the next checkpoint would undo an
            // unsynced write.
            sync: true,
        };
        segment.readers += 1;
        self.busy = true;
        cx.push(no, Task::Disk(Purpose::ScrubWrite { segment: base }, write));
    }

    /// Handles a completed rewrite. The write is synced, so its failure fences the shard.
    pub(crate) fn write_done(
        &mut self,
        (no, base): (LogNo, Offset),
        result: &Result<Done, DiskError>,
        cx: &mut Context<'_>,
    ) {
        if result.as_ref().is_err_and(|error| error.may_be_failed_flush()) {
            cx.push(no, Task::FenceShard(FenceReason::SyncFailed));
        }
        if self.end_operation(no, base, cx) && result.is_ok() {
            cx.stats.scrub_mended += 1;
        }
    }
}

/// Completes the log's [first batches](crate::partition::first_batches) from `bytes`, which match the index.
fn learn_first_batch(no: LogNo, base: Offset, from: Pos, bytes: &[u8], cx: &mut Context<'_>) {
    let segment = cx.segment(no, base).filter(|_| from == Pos(0));
    let unknown = |name: &SegmentName| cx.log(no).is_some_and(|log| !log.knows_first_batch(*name));
    if let Some((name, first)) = segment
        .map(Segment::file_name)
        .filter(unknown)
        .zip(batch::peek(bytes))
    {
        cx.note_first_batch(no, name, FirstBatch::at_start(&first));
    }
}

fn unreadable(no: LogNo, base: Offset, (from, to): (Pos, Pos), cx: &Context<'_>) -> Option<Damage> {
    let IndexState::Ready(builder) = &cx.segment(no, base)?.index else {
        return None;
    };
    let interval = builder.index().covering(from)?;
    Some(Damage {
        offsets: interval.first.0..interval.next.0,
        segment: base,
        bytes: from.0..to.0,
        cause: Cause::Unreadable,
        since_ms: 0,
    })
}

/// Returns the damage at the scan's position, if it is worth rechecking.
fn damage_to_recheck(scan: &Scan, cx: &Context<'_>) -> Option<Damage> {
    let log = cx.log(scan.log)?;
    log.damage_on_disk(scan.segment, scan.pos)
        .filter(|damage| is_worth_rechecking(log, damage))
        .cloned()
}

/// Checks a reread damaged range. If its first batch is intact, clears the damage and rebuilds the index, which finds
/// any damage that remains.
fn recheck(scan: &mut Scan, damage: &Damage, bytes: &BufSlice, cx: &mut Context<'_>) {
    let (no, base) = (scan.log, scan.segment);
    let Some(log) = cx.log(no) else { return };
    let fits = |h: &BatchHeader| {
        h.base_offset.0 == damage.offsets.start
            && h.next_offset().0 <= damage.offsets.end
            && h.size as u64 <= damage.bytes.end - damage.bytes.start
    };
    let header = batch::peek(bytes).filter(fits);
    if let Some(header) = header.filter(|h| h.size > bytes.len() && scan.needed < h.size as u64) {
        scan.needed = header.size as u64;
        return;
    }
    let whole = header.and_then(|h| Some((bytes.get(..h.size)?, h.base_offset, h.next_offset())));
    let is_foreign = damage.bytes.start == 0 && log.begins_with_foreign(base, bytes);
    if is_foreign
        || !whole.is_some_and(|(batch, first, next)| batches_are_good(log, batch, first, Some(next)))
    {
        scan.continue_at(Pos(damage.bytes.end));
        return;
    }
    tracing::info!(partition = %log.id, topic = %log.name, from = damage.offsets.start, to = damage.offsets.end,
        segment = base.0, at = damage.bytes.start, "previously damaged offsets are intact again");
    cx.forget_damage(no, damage);
    cx.stats.scrub_healed += 1;
    // Persist the change, so that the damage does not return after a restart.
    cx.push(no, Task::Checkpoint);
    cx.push(no, Task::InvalidateIndex(base));
    scan.continue_at(Pos(damage.bytes.start));
}
