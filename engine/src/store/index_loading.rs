//! Loads and writes segment indexes. A load takes the valid prefix of the index file, then scans the rest of the
//! segment.
//!
//! An index is derived data and never evidence about the log: a missing or corrupt part only costs a scan. Full index
//! blocks are written once write-back has passed them. A sealed segment's last block and seal are written after its
//! last byte.

use crate::formats::index::{self, IndexBuilder, Resync, SegmentKey, Stretch, WalkStop};
use crate::io::scheduler::IoClass;
use crate::io::{DiskError, DiskOp, Done, FileClass, OpenHow};
use crate::limits::BLOCK;
use crate::partition::damage::{Cause, Damage, damage_at};
use crate::partition::index_load::{Load, Step};
use crate::partition::segment::{FileState, IndexState, Segment, SegmentState};
use crate::store::small_files::SmallKind;
use crate::store::{Outbox, Pending, Store};
use crate::types::LogNo;
use crate::types::{Now, Offset, Pos};

const B: u64 = BLOCK as u64;
/// Read size of a segment scan.
const STEP: u64 = 1 << 20;
/// Read size right after damage. With much damage, most of a large read would be repeated many times.
const STEP_AFTER_DAMAGE: u64 = 64 << 10;
/// Upper bound on the size of an index file.
const MAX_INDEX_FILE: u64 = 16 << 20;

/// How far damage reaches.
enum DamageEnd {
    Until(Damage),
    /// A larger read is needed to find the end.
    More,
}

impl Store {
    /// Starts loading the index of a segment, unless it is loaded or being loaded.
    pub(crate) fn load_index(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(log) = self.log(no) else { return };
        let key = SegmentKey {
            partition: log.id,
            base,
        };
        let path = log.path(base, "index");
        let segment = self.log_mut(no).and_then(|log| log.segment_mut(base));
        let Some(segment) = segment.filter(|s| matches!(s.index, IndexState::Unloaded)) else {
            return;
        };
        let kept = segment.index_kept.take();
        let file = self.ops.files.take();
        let load = Load {
            from_file: kept.is_some(),
            builder: kept.map_or_else(|| IndexBuilder::new(key), IndexBuilder::resume),
            step: Step::Open { file },
            window: STEP,
            needed: 0,
            walked: None,
        };
        self.set_index(no, base, IndexState::Loading(Box::new(load)));
        let how = OpenHow {
            class: FileClass::Index,
            create: false,
            write: false,
        };
        let op = self.ops.id(Pending::IndexLoad { log: no, base });
        out.ops.push((op, DiskOp::Open { file, path, how }));
    }

    fn set_index(&mut self, no: LogNo, base: Offset, index: IndexState) {
        if let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) {
            segment.index = index;
        }
    }

    /// Discards an index that disagrees with valid batches. The next load scans the segment from its start.
    pub(crate) fn drop_index(&mut self, no: LogNo, base: Offset) {
        let segment = self.log_mut(no).and_then(|log| log.segment_mut(base));
        if let Some(segment) = segment
            && let IndexState::Ready(builder) = &segment.index
        {
            segment.index_hint = Some(builder.index().clone());
            segment.index = IndexState::Unloaded;
            segment.index_distrusted = true;
            segment.index_blocks = 0;
        }
    }

    /// Discards an index that is wrong or outdated, and has its file rewritten after the next scan.
    pub(crate) fn invalidate_index(&mut self, no: LogNo, base: Offset) {
        self.drop_index(no, base);
        if let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) {
            segment.index_sealed = false;
        }
    }

    /// Handles the completion of a step of an index load.
    pub(crate) fn index_step(
        &mut self,
        now: Now,
        no: LogNo,
        base: Offset,
        result: Result<Done, DiskError>,
        out: &mut Outbox,
    ) {
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        let IndexState::Loading(load) = &mut segment.index else {
            return;
        };
        match (load.step, result) {
            (Step::Open { file }, Ok(Done::Opened { len })) if len > 0 && !segment.index_distrusted => {
                load.step = Step::Read { file };
                let len = len.min(MAX_INDEX_FILE) as usize;

                self.schedule(
                    IoClass::Read,
                    Pending::IndexLoad { log: no, base },
                    DiskOp::Read { file, pos: 0, len },
                    out,
                );
            }
            (Step::Open { file }, Ok(_)) => {
                self.close_file(file, out);
                self.continue_scan(now, no, base, out);
            }
            (Step::Open { file }, Err(_)) => {
                self.ops.files.release(file);
                self.continue_scan(now, no, base, out);
            }
            (Step::Read { file }, result) => {
                self.close_file(file, out);
                if let Ok(Done::Read(bytes)) = result {
                    self.take_index_file(no, base, &bytes);
                }
                self.continue_scan(now, no, base, out);
            }
            (Step::Walk { from }, Ok(Done::Read(bytes))) => {
                self.stats.read_bytes += bytes.len() as u64;
                self.walked(now, no, base, from, &bytes, out);
            }
            (Step::Walk { .. }, Err(error)) => {
                let unread = Damage {
                    offsets: load.builder.next_offset().0..segment.next.0,
                    segment: base,
                    bytes: load.builder.end().0..segment.tail.end().0,
                    cause: Cause::Unreadable,
                    since_ms: 0,
                };
                self.set_index(no, base, IndexState::Unloaded);
                if let DiskError::Io(_) = error {
                    self.note_unreadable(now, no, unread, out);
                }
                self.reads_of_segment_failed(now, no, base, error, out);
            }
            (Step::Segment | Step::Walk { .. }, _) => {}
        }
    }

    fn take_index_file(&mut self, no: LogNo, base: Offset, bytes: &[u8]) {
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        let (end, next) = (segment.end(), segment.next);
        let IndexState::Loading(load) = &mut segment.index else {
            return;
        };
        let mut read = index::decode(load.builder.key(), bytes);
        // Bytes in memory are served unchecked. After journal damage they may differ from those that an earlier run
        // wrote and indexed, so they are scanned again.
        read.index.truncate(end.min(segment.tail.start()));
        if read.index.next_offset() > next {
            // The index file describes a different segment end.
            return;
        }
        segment.index_blocks = read.index.full_blocks();
        segment.index_sealed = read.seal.is_some() && read.index.end() == end;
        load.builder = IndexBuilder::resume(read.index);
        load.from_file = true;
    }

    /// Continues the scan from the builder's end: through the file below the tail, then through memory.
    pub(crate) fn continue_scan(&mut self, now: Now, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        let (file, end, tail_start) = (segment.file, segment.end(), segment.tail.start());
        let IndexState::Loading(load) = &mut segment.index else {
            return;
        };
        let at = load.builder.end();
        if at >= tail_start || at >= end {
            self.scan_memory(now, no, base, out);
            return;
        }
        match file {
            FileState::Open(file) => {
                let from = at.floor(B);
                let to = load.window_end(end).min(tail_start).ceil(B);
                load.step = Step::Walk { from };
                load.walked = Some(load.walked.map_or(from, |first| first.min(from)));

                self.schedule(
                    IoClass::Read,
                    Pending::IndexLoad { log: no, base },
                    DiskOp::Read {
                        file,
                        pos: from.0,
                        len: (to.0 - from.0) as usize,
                    },
                    out,
                );
            }
            FileState::Closed => {
                load.step = Step::Segment;
                self.open_segment(no, base, false, out);
            }
            FileState::Opening => load.step = Step::Segment,
        }
    }

    /// Abandons a load whose segment file could not be opened. The next reader starts a new one.
    pub(crate) fn abandon_index_load(&mut self, no: LogNo, base: Offset) {
        if let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base))
            && matches!(&segment.index, IndexState::Loading(load) if load.step == Step::Segment)
        {
            segment.index = IndexState::Unloaded;
        }
    }

    /// Resumes a load that waited for its segment's file.
    pub(crate) fn resume_load(&mut self, now: Now, no: LogNo, base: Offset, out: &mut Outbox) {
        let segment = self.log(no).and_then(|log| log.segment(base));
        if segment
            .is_some_and(|s| matches!(&s.index, IndexState::Loading(load) if load.step == Step::Segment))
        {
            self.continue_scan(now, no, base, out);
        }
    }

    /// Scans bytes read from the file, plus the following bytes in memory if the window includes them.
    fn walked(&mut self, now: Now, no: LogNo, base: Offset, from: Pos, read: &[u8], out: &mut Outbox) {
        let Some(log) = self.logs.get_mut(no.0 as usize).and_then(|l| l.as_deref_mut()) else {
            return;
        };
        let Some(at) = log.segment_at(base) else { return };
        let Some(segment) = log.segments.get_mut(at).filter(|s| s.base == base) else {
            return;
        };
        let (end, tail_start) = (segment.end(), segment.tail.start());
        let IndexState::Loading(load) = &mut segment.index else {
            return;
        };
        let (at, to) = (load.builder.end(), load.window_end(end));
        // The tail may have moved while the read was in flight: bytes it no longer holds are read again.
        let in_file = to
            .min(tail_start.max(at))
            .min(from.plus(read.len() as u64))
            .max(at);
        let skip = (at.0 - from.0) as usize;
        let mut bytes = read
            .get(skip..(in_file.0 - from.0) as usize)
            .unwrap_or_default()
            .to_vec();
        if in_file >= tail_start && to > in_file {
            bytes.extend(
                segment
                    .tail
                    .slices(in_file, to)
                    .iter()
                    .flat_map(|s| s.iter().copied()),
            );
        }
        let had = bytes.len();
        load.builder.set_limit(segment.next);
        let stop = index::walk(&mut load.builder, &bytes, Some(&log.epochs));
        let moved = load.builder.end() > at;
        if moved {
            load.needed = 0;
        }
        bytes.drain(..(load.builder.end().0 - at.0) as usize);
        match stop {
            WalkStop::Fault(fault) => self.scan_failed(now, no, base, &fault.to_string(), &bytes, out),
            WalkStop::Incomplete { needed } if load.builder.end().plus(needed as u64) > end => {
                self.scan_failed(now, no, base, "the last batch is truncated", &bytes, out);
            }
            WalkStop::Incomplete { needed } if moved || needed as u64 > load.needed => {
                load.needed = needed as u64;
                if moved {
                    load.window = STEP.min(load.window * 2);
                }
                self.continue_scan(now, no, base, out);
            }
            WalkStop::End if had > 0 => {
                load.needed = 0;
                load.window = STEP.min(load.window * 2);
                self.continue_scan(now, no, base, out);
            }
            WalkStop::End | WalkStop::Incomplete { .. } => {
                self.scan_failed(now, no, base, "the file ends too early", &[], out);
            }
        }
    }

    /// Scans the in-memory tail, which completes the load.
    fn scan_memory(&mut self, now: Now, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(log) = self.logs.get_mut(no.0 as usize).and_then(|l| l.as_deref_mut()) else {
            return;
        };
        let Some(at) = log.segment_at(base) else { return };
        let Some(segment) = log.segments.get_mut(at).filter(|s| s.base == base) else {
            return;
        };
        let end = segment.end();
        let IndexState::Loading(load) = &mut segment.index else {
            return;
        };
        load.builder.set_limit(segment.next);
        let mut window = vec![0; STEP as usize];
        let mut fault = None;
        while load.builder.end() < end && fault.is_none() {
            let had = segment.tail.copy_to(load.builder.end(), &mut window);
            match index::walk(&mut load.builder, &window[..had], Some(&log.epochs)) {
                WalkStop::End => {}
                WalkStop::Incomplete { needed } if load.builder.end().plus(needed as u64) <= end => {
                    window.resize(window.len().max(needed), 0);
                }
                WalkStop::Incomplete { .. } => fault = Some("the last batch is truncated".to_owned()),
                WalkStop::Fault(found) => fault = Some(found.to_string()),
            }
        }
        let Some(why) = fault else {
            self.index_loaded(now, no, base, out);
            return;
        };
        window.resize(STEP.max(load.needed) as usize, 0);
        let had = segment.tail.copy_to(load.builder.end(), &mut window);
        self.scan_failed(now, no, base, &why, &window[..had], out);
    }

    /// Skips known damage at the scan position. Returns whether there was any.
    fn skip_known_damage(&mut self, no: LogNo, base: Offset) -> bool {
        let Some(log) = self.log_mut(no) else { return false };
        let Some(at) = log.segment_at(base) else {
            return false;
        };
        let segment = &mut log.segments[at];
        let IndexState::Loading(load) = &mut segment.index else {
            return false;
        };
        let (pos, first) = (load.builder.end(), load.builder.next_offset());
        let hint = segment.index_hint.as_ref().and_then(|hint| hint.covering(pos));
        let known = damage_at(&log.damage, first).filter(|d| d.segment == base && d.bytes.contains(&pos.0));
        let skipped = known.is_some_and(|d| {
            let (end, next) = (Pos(d.bytes.end), Offset(d.offsets.end));
            // Keep the old index's maximum timestamp, so that lookups by time can skip the hole if it is too old.
            let covering_interval = hint.filter(|i| i.first <= first && next <= i.next && end <= i.end);
            load.builder
                .add_hole(end, next, covering_interval.map_or(-1, |i| i.max_timestamp))
        });
        if skipped {
            load.needed = 0;
            load.window = STEP_AFTER_DAMAGE;
        }
        skipped
    }

    /// Handles invalid bytes at the builder's end; `bytes` is the part that was read. The damage extends to the next
    /// plausible batch. The scan continues there, so a wrong guess is harmless.
    fn scan_failed(&mut self, now: Now, no: LogNo, base: Offset, why: &str, bytes: &[u8], out: &mut Outbox) {
        if self.skip_known_damage(no, base) || self.discard_index_file(no, base) {
            self.continue_scan(now, no, base, out);
            return;
        }
        let damage = match self.find_damage_end(no, base, bytes) {
            Some(DamageEnd::Until(damage)) => damage,
            Some(DamageEnd::More) => {
                self.continue_scan(now, no, base, out);
                return;
            }
            None => return,
        };
        let (at, to) = (damage.bytes.start, damage.bytes.end);
        tracing::error!(segment = base.0, at, to, "segment scan stopped: {why}");
        let segment = self.log(no).and_then(|log| log.segment(base));
        let goes_on = segment.is_some_and(|s| to < s.end().0);
        self.note_damage(now, no, damage);
        if goes_on && self.skip_known_damage(no, base) {
            self.continue_scan(now, no, base, out);
        } else {
            self.index_loaded(now, no, base, out);
        }
    }

    /// Restarts the scan from the segment's start if it had resumed from the index file, and returns whether it did. An
    /// index file from before a truncation may end anywhere, so it is no evidence of damage.
    fn discard_index_file(&mut self, no: LogNo, base: Offset) -> bool {
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return false;
        };
        let IndexState::Loading(load) = &mut segment.index else {
            return false;
        };
        if !std::mem::take(&mut load.from_file) {
            return false;
        }
        let rebuilt = IndexBuilder::new(load.builder.key());
        let distrusted = std::mem::replace(&mut load.builder, rebuilt);
        load.needed = 0;
        segment.index_hint = Some(distrusted.into_index());
        segment.index_blocks = 0;
        segment.index_sealed = false;
        true
    }

    /// Finds the end of the damage at the builder's end. The upper bound is the next interval of a discarded index if
    /// there is one, otherwise the segment's end.
    fn find_damage_end(&mut self, no: LogNo, base: Offset, bytes: &[u8]) -> Option<DamageEnd> {
        let log = self.logs.get_mut(no.0 as usize).and_then(|l| l.as_deref_mut())?;
        let at = log.segment_at(base)?;
        let segment = log.segments.get_mut(at).filter(|s| s.base == base)?;
        let (end, next) = (segment.end(), segment.next);
        let IndexState::Loading(load) = &mut segment.index else {
            return None;
        };
        let (at, first) = (load.builder.end(), load.builder.next_offset());
        let hinted = segment
            .index_hint
            .as_ref()
            .and_then(|hint| hint.covering(at))
            .filter(|i| (i.first..i.next).contains(&first) && i.next <= next && i.end <= end)
            .map(|i| (i.end, i.next));
        let until = |end: Pos, next: Offset| {
            DamageEnd::Until(Damage {
                offsets: first.0..next.0,
                segment: base,
                bytes: at.0..end.0,
                cause: Cause::Rotten,
                since_ms: 0,
            })
        };
        let (end, next) = hinted.unwrap_or((end, next));
        let stretch = Stretch {
            first,
            next,
            len: end.0 - at.0,
            epochs: &log.epochs,
        };
        Some(match stretch.resync(bytes) {
            Resync::At { skip, next } => until(at.plus(skip), next),
            // The larger window was already requested and is still too small: the file ends early.
            Resync::More { needed } if needed > load.needed => {
                load.needed = needed;
                DamageEnd::More
            }
            Resync::More { .. } | Resync::Nothing => until(end, next),
        })
    }

    fn index_loaded(&mut self, now: Now, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        let index = std::mem::replace(&mut segment.index, IndexState::Unloaded);
        let mut walked = None;
        if let IndexState::Loading(load) = index {
            walked = load.walked;
            segment.index = IndexState::Ready(load.builder);
        }
        segment.index_distrusted = false;
        segment.index_hint = None;
        let is_sealed = segment.state() == SegmentState::Sealed;
        if let (Some(log), Some(walked)) = (self.log_mut(no), walked) {
            // The scan has read the ranges that were recorded as unreadable.
            let is_read = |d: &Damage| d.segment == base && d.bytes.start >= walked.0;
            log.unreadable.retain(|damage| !is_read(damage));
        }
        if is_sealed {
            self.write_seal(no, base, out);
        }
        self.note_missing(now, no, base);
        self.resume_reads(now, no, base, out);
    }

    /// Records damage if a segment's batches end before the next segment's base, which means that a file between them
    /// is missing.
    fn note_missing(&mut self, now: Now, no: LogNo, base: Offset) {
        let Some(log) = self.log(no) else { return };
        let Some(segment) = log.segment(base) else { return };
        let IndexState::Ready(builder) = &segment.index else {
            return;
        };
        let (from, end) = (builder.next_offset(), builder.end().0);
        // Damage that a snapshot remembers in the missing file does not explain the gap.
        let is_known = |damage: &Damage| damage.segment == base || damage.needs_file();
        if from < segment.next && !log.damage_at(from).is_some_and(is_known) {
            let missing = Damage {
                offsets: from.0..segment.next.0,
                segment: base,
                bytes: end..end,
                cause: Cause::Missing,
                since_ms: 0,
            };
            self.note_damage(now, no, missing);
        }
    }

    /// Writes the full index blocks that write-back has passed.
    pub(crate) fn write_index_blocks(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(segment) = self.log(no).and_then(|log| log.segment(base)) else {
            return;
        };
        let IndexState::Ready(builder) = &segment.index else {
            return;
        };
        let index = builder.index();
        let from = segment.index_blocks;
        let passed = |block: &usize| {
            index
                .get((block + 1) * index::BLOCK_ENTRIES - 1)
                .is_some_and(|last| last.end <= segment.written)
        };
        let to = (from..index.full_blocks())
            .take_while(passed)
            .last()
            .map_or(from, |block| block + 1);
        self.write_blocks(no, base, from, to, false, out);
    }

    /// Writes the seals that waited for renames to end.
    pub(crate) fn write_seals(&mut self, no: LogNo, out: &mut Outbox) {
        let sealed = |s: &&Segment| s.state() == SegmentState::Sealed && !s.index_sealed;
        let bases: Vec<Offset> = self.log(no).map_or_else(Vec::new, |log| {
            log.segments.iter().filter(sealed).map(|s| s.base).collect()
        });
        for base in bases {
            self.write_seal(no, base, out);
        }
    }

    /// Writes the rest of a sealed segment's index, and its seal.
    pub(crate) fn write_seal(&mut self, no: LogNo, base: Offset, out: &mut Outbox) {
        let Some(segment) = self.log_mut(no).and_then(|log| log.segment_mut(base)) else {
            return;
        };
        let end = segment.end();
        let IndexState::Ready(builder) = &mut segment.index else {
            return;
        };
        if segment.index_sealed || builder.end() < end {
            return;
        }
        builder.close();
        let (from, to) = (segment.index_blocks, builder.index().blocks());
        self.write_blocks(no, base, from, to, true, out);
    }

    fn write_blocks(
        &mut self,
        no: LogNo,
        base: Offset,
        from: usize,
        to: usize,
        seal: bool,
        out: &mut Outbox,
    ) {
        let kind = SmallKind::Index { segment: base };
        if (from == to && !seal) || self.small.is_writing(no, kind) {
            return;
        }
        let Some(log) = self.log_mut(no) else { return };
        // A file of the same name may be about to be renamed for removal.
        if log.renaming > 0 || log.stale_indexes.contains(&base) {
            return;
        }
        let path = log.path(base, "index");
        let Some(segment) = log.segment_mut(base) else {
            return;
        };
        let IndexState::Ready(builder) = &segment.index else {
            return;
        };
        let index = builder.index();
        let mut bytes: Vec<u8> = (from..to)
            .filter_map(|block| index.encode_block(block))
            .flatten()
            .collect();
        if seal {
            bytes.extend(index.encode_seal());
        }
        segment.index_blocks = index.full_blocks().min(to);
        segment.index_sealed = seal;
        self.write_small(
            no,
            kind,
            FileClass::Index,
            path,
            from as u64 * B,
            &bytes,
            seal,
            out,
        );
    }
}
