//! What the scrub makes of the bytes that it has read.

use super::scan::{Doubt, Scan, is_worth_a_look};
use super::{B, Scrub};
use crate::formats::batch::{self, BatchHeader};
use crate::io::buf::BufSlice;
use crate::io::{DiskError, DiskOp, Done};
use crate::maintenance::Context;
use crate::partition::checks::{Checked, batches_are_good, check_bytes};
use crate::partition::damage::{Cause, Damage};
use crate::partition::segment::{FileState, IndexState};
use crate::partition::task::{Purpose, Task};
use crate::types::{LogNo, Offset, Pos};

impl Scrub {
    /// Whether the segment is still there.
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
                // A file that ends early is as bad as one with other bytes.
                let bytes = cx
                    .segment(no, base)
                    .and_then(|segment| segment.complete_range(range.0, range.1, &read));
                let bytes = bytes.unwrap_or_else(|| read.slice(0..0));
                match damage_to_recheck(&scan, cx) {
                    Some(damage) => recheck(&mut scan, &damage, &bytes, cx),
                    None => self.verify(&mut scan, range, &bytes, cx),
                }
            }
            _ if scan.doubt == Doubt::Nothing => scan.doubt = Doubt::Once,
            Err(DiskError::Io(_)) => {
                if let Some(damage) = unreadable(no, base, range, cx) {
                    cx.push(no, Task::NoteUnreadable(damage));
                }
                scan.go_on_at(range.1);
            }
            _ => scan.go_on_at(range.1),
        }
        self.scan = Some(scan);
    }

    fn verify(&mut self, scan: &mut Scan, (from, to): (Pos, Pos), bytes: &BufSlice, cx: &mut Context<'_>) {
        let (no, base) = (scan.log, scan.segment);
        let Some(log) = cx.log(no) else { return };
        let is_in_memory = log.segment(base).is_some_and(|s| s.tail.start() <= from.floor(B));
        match (scan.doubt, check_bytes(log, base, from, bytes)) {
            (doubt, Checked::Good(len @ 1..)) => {
                if doubt == Doubt::Once {
                    tracing::warn!(partition = %log.id, topic = %log.name, segment = base.0, at = from.0,
                        "data that failed its checks was intact when read again");
                }
                let end = from.plus(len as u64);
                let healed = cx.mark_intact(no, base, from.0..end.0);
                cx.stats.scrub_healed += healed;
                if healed > 0 {
                    cx.push(no, Task::Checkpoint);
                }
                scan.go_on_at(end);
            }
            (Doubt::Nothing, _) => scan.doubt = Doubt::Once,
            (Doubt::Once, _) if is_in_memory => {
                scan.doubt = Doubt::Judged;
                self.rewrite(no, base, (from.floor(B), to.ceil(B)), cx);
            }
            (Doubt::Once, _) => {
                scan.doubt = Doubt::Judged;
                self.judged = Some((no, base));
                cx.push(no, Task::InvalidateIndex(base));
            }
            (Doubt::Judged, Checked::Bad(damage)) if !is_in_memory => {
                cx.push(no, Task::NoteDamage(damage));
                scan.go_on_at(to);
            }
            // The walk finds the batches good, or readers are served from memory until a later round.
            (Doubt::Judged, _) => scan.go_on_at(to),
        }
    }

    /// Writes blocks that are wrong in their file again from memory.
    fn rewrite(&mut self, no: LogNo, base: Offset, (from, to): (Pos, Pos), cx: &mut Context<'_>) {
        let fenced = cx.log(no).is_some_and(|log| log.fenced.is_some());
        let Some(segment) = cx.segment_mut(no, base) else {
            return;
        };
        // The last block of a sealed segment would make its file longer: its length is what tells where it ends.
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
            // The journal may have let go of them: until a checkpoint, a power cut would bring the wrong ones back.
            sync: true,
        };
        segment.readers += 1;
        self.busy = true;
        cx.push(no, Task::Disk(Purpose::ScrubWrite { segment: base, from }, write));
    }

    /// A failure is one of the segment: what it leaves of the blocks is not known.
    pub(crate) fn write_done(
        &mut self,
        (no, base): (LogNo, Offset),
        from: Pos,
        result: &Result<Done, DiskError>,
        cx: &mut Context<'_>,
    ) {
        if !self.end_operation(no, base, cx) {
            return;
        }
        match result {
            Ok(_) => cx.stats.scrub_mended += 1,
            Err(DiskError::NoSpace) => {}
            Err(_) => cx.push(no, Task::WriteFailed(base, from)),
        }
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

/// The damage at the scan's position, if the disk may have the right bytes after all.
fn damage_to_recheck(scan: &Scan, cx: &Context<'_>) -> Option<Damage> {
    let log = cx.log(scan.log)?;
    log.damage_on_disk(scan.segment, scan.pos)
        .filter(|damage| is_worth_a_look(log, damage))
        .cloned()
}

/// Bytes that were damaged were read again: when the first batch is whole, the damage is forgotten and the index is
/// rebuilt, which finds what is left of it.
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
    if !whole.is_some_and(|(batch, first, next)| batches_are_good(log, batch, first, Some(next))) {
        scan.go_on_at(Pos(damage.bytes.end));
        return;
    }
    tracing::info!(partition = %log.id, topic = %log.name, from = damage.offsets.start, to = damage.offsets.end,
        segment = base.0, at = damage.bytes.start, "previously damaged offsets are intact again");
    cx.forget_damage(no, damage);
    cx.stats.scrub_healed += 1;
    // So that the next start does not remember it.
    cx.push(no, Task::Checkpoint);
    cx.push(no, Task::InvalidateIndex(base));
    scan.go_on_at(Pos(damage.bytes.start));
}
