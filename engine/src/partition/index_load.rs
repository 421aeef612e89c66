//! Loads a segment's index: takes the valid prefix of the index file, then scans the rest of the segment.

use crate::canary::Canary;
use crate::formats::index::{self, IndexBuilder, Resync, SegmentKey, Stretch, WalkStop};
use crate::io::{DiskError, DiskOp, Done, FileClass, FileId, OpenHow};
use crate::limits::BLOCK;
use crate::partition::damage::{Cause, Damage, damage_at};
use crate::partition::log::Log;
use crate::partition::salvage::{Evidence, Progress, Salvage};
use crate::partition::segment::{FileState, IndexState, SegmentState, TimeSummary};
use crate::types::{Now, Offset, Pos};

const B: u64 = BLOCK as u64;
/// Read size of a segment scan.
const STEP: u64 = 1 << 20;
/// Read size right after damage. With much damage, most of a large read would be repeated many times.
const STEP_AFTER_DAMAGE: u64 = 64 << 10;
/// Linux's default timeout of a disk command. I/O errors that last longer are examined block by block.
const OUTAGE_MS: i64 = 30_000;
/// A smaller index file is loaded as cheaply as its seal.
const MIN_SUMMARIZED_FILE: u64 = 4 * B;
/// Upper bound on the size of an index file.
const MAX_INDEX_FILE: u64 = 16 << 20;

/// The operation that an index load is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Open {
        file: FileId,
    },
    Read {
        file: FileId,
    },
    ReadSeal {
        file: FileId,
        len: u64,
    },
    /// The segment's file is being opened.
    Segment,
    /// The segment is being read from this block on, to index its batches.
    Walk {
        from: Pos,
    },
    /// That read has failed, and is repeated block by block.
    Salvage {
        from: Pos,
        error: DiskError,
    },
}

/// An index load in progress.
#[derive(Debug)]
pub(crate) struct Load {
    builder: IndexBuilder,
    step: Step,
    /// The seal is enough for the reader that began it.
    wants_summary: bool,
    /// The preferred and the minimum size of the next read, in bytes.
    window: u64,
    needed: u64,
    /// The builder started from the index file, or from the index as it was before a truncation.
    from_file: bool,
    /// The position from which the segment was scanned, if it was.
    walked: Option<Pos>,
    salvage: Option<Salvage>,
    bad_blocks: Vec<Pos>,
}

impl Load {
    /// The position of the read in flight, if that is one of the scan.
    pub(crate) fn scans_from(&self) -> Option<Pos> {
        match self.step {
            Step::Walk { from } => Some(from),
            _ => None,
        }
    }

    /// End of the byte range that the next step of the scan covers.
    fn window_end(&self, end: Pos) -> Pos {
        self.builder.end().plus(self.window.max(self.needed)).min(end)
    }

    /// Damage from the scan position to `end`, where offset `next` begins.
    fn damage_until(&self, end: Pos, next: Offset, cause: Cause) -> Damage {
        Damage {
            offsets: self.builder.next_offset().0..next.0,
            segment: self.builder.key().base,
            bytes: self.builder.end().0..end.0,
            cause,
            since_ms: 0,
        }
    }
}

/// What a load needs from the store, or how it has ended.
pub(crate) enum Next {
    Wait,
    /// [`IndexLoader::on_completion`] follows.
    Read(DiskOp),
    /// [`IndexLoader::on_segment_file`] follows.
    OpenSegment,
    /// The index file is no longer needed. [`IndexLoader::scan`] follows.
    Release {
        file: FileId,
        is_open: bool,
    },
    /// [`IndexLoader::on_damage_noted`] follows.
    Damaged(Damage),
    Loaded,
    /// The segment has a summary, and the index file must be closed.
    Summarized(FileId),
    /// This range of the segment could not be read.
    Failed(Damage, DiskError),
    /// The segment's file could not be opened. The next reader starts a new load.
    Abandoned,
}

/// A load and its log, for the length of one step.
pub(crate) struct IndexLoader<'a> {
    log: &'a mut Log,
    /// The segment's position in the log.
    at: usize,
    load: Box<Load>,
    read_bytes: &'a mut u64,
}

impl IndexLoader<'_> {
    /// Returns the first operation of a load, unless the index is loaded or being loaded.
    pub(crate) fn begin(
        log: &mut Log,
        base: Offset,
        wants_summary: bool,
        file: impl FnOnce() -> FileId,
    ) -> Option<DiskOp> {
        let key = SegmentKey {
            partition: log.id,
            base,
        };
        let segment = log
            .segment_mut(base)
            .filter(|it| matches!(it.index, IndexState::Unloaded))?;
        let (kept, file) = (segment.index_kept.take(), file());
        segment.index = IndexState::Loading(Box::new(Load {
            wants_summary: wants_summary
                && kept.is_none()
                && segment.summary.is_none()
                && segment.state() == SegmentState::Sealed,
            from_file: kept.is_some(),
            builder: kept.map_or_else(|| IndexBuilder::new(key), IndexBuilder::resume),
            step: Step::Open { file },
            window: STEP,
            needed: 0,
            walked: None,
            salvage: None,
            bad_blocks: Vec::new(),
        }));
        let how = OpenHow {
            class: FileClass::Index,
            create: false,
            write: false,
        };
        let path = log.path(base, "index");
        Some(DiskOp::Open { file, path, how })
    }

    /// Runs a step of the segment's load, if it has one. Bytes read from the segment are added to `read_bytes`.
    pub(crate) fn run(
        log: &mut Log,
        base: Offset,
        read_bytes: &mut u64,
        step: impl FnOnce(&mut IndexLoader<'_>) -> Next,
    ) -> Option<Next> {
        let at = log.segment_at(base)?;
        let index = &mut log.segment_mut(base)?.index;
        let load = match std::mem::replace(index, IndexState::Unloaded) {
            IndexState::Loading(load) => load,
            other => {
                *index = other;
                return None;
            }
        };
        let mut loader = IndexLoader {
            log,
            at,
            load,
            read_bytes,
        };
        let next = step(&mut loader);
        match next {
            Next::Loaded => loader.finish(),
            Next::Failed(..) | Next::Abandoned | Next::Summarized(_) => {}
            _ => loader.log.segments[at].index = IndexState::Loading(loader.load),
        }
        Some(next)
    }

    fn finish(self) {
        let segment = &mut self.log.segments[self.at];
        let (base, walked) = (segment.base, self.load.walked);
        segment.index = IndexState::Ready(self.load.builder);
        segment.index_distrusted = false;
        (segment.summary, segment.excerpt) = (None, None);
        segment.index_salvages = false;
        segment.index_hint = None;
        let since_ms = self
            .log
            .unreadable
            .iter()
            .filter(|it| it.segment == base)
            .map(|it| it.since_ms)
            .min();
        if let Some(walked) = walked {
            // The scan has read the ranges that were recorded as unreadable.
            self.log
                .unreadable
                .retain(|it| it.segment != base || it.bytes.start < walked.0);
        }
        self.log.mark_unreadable(base, &self.load.bad_blocks, since_ms);
    }

    pub(crate) fn on_completion(&mut self, now: Now, result: Result<Done, DiskError>) -> Next {
        let segment = &self.log.segments[self.at];
        match (self.load.step, result) {
            (Step::Open { file }, Ok(Done::Opened { len })) if len > 0 && !segment.index_distrusted => {
                if !self.load.wants_summary || len < MIN_SUMMARIZED_FILE {
                    return self.read_index_file(file, len);
                }
                self.load.step = Step::ReadSeal { file, len };
                Next::Read(DiskOp::Read {
                    file,
                    pos: (len / B - 1) * B,
                    len: BLOCK,
                })
            }
            (Step::ReadSeal { file, len }, Ok(Done::Read(block))) => self.on_seal(file, len, &block),
            (Step::ReadSeal { file, len }, _) => self.read_index_file(file, len),
            (Step::Open { file }, result) => Next::Release {
                file,
                is_open: result.is_ok(),
            },
            (Step::Read { file }, result) => {
                if let Ok(Done::Read(bytes)) = result {
                    self.take_index_file(&bytes);
                }
                Next::Release { file, is_open: true }
            }
            (Step::Walk { from }, Ok(Done::Read(bytes))) => {
                *self.read_bytes += bytes.len() as u64;
                self.scan_window(&self.window(from, &bytes))
            }
            (Step::Walk { from }, Err(error @ DiskError::Io(_))) => self.on_io_error(now, from, error),
            (Step::Salvage { from, error }, Ok(Done::Read(block))) if !block.is_empty() => {
                self.salvage(from, Some(&block), error)
            }
            (Step::Salvage { from, error }, Ok(_) | Err(DiskError::Io(_))) => self.salvage(from, None, error),
            (Step::Walk { .. } | Step::Salvage { .. }, Err(error)) => {
                Next::Failed(self.rest(Cause::Unreadable), error)
            }
            (Step::Segment | Step::Walk { .. }, _) => Next::Wait,
        }
    }

    fn read_index_file(&mut self, file: FileId, len: u64) -> Next {
        self.load.step = Step::Read { file };
        Next::Read(DiskOp::Read {
            file,
            pos: 0,
            len: len.min(MAX_INDEX_FILE) as usize,
        })
    }

    fn on_seal(&mut self, file: FileId, len: u64, block: &[u8]) -> Next {
        let segment = &mut self.log.segments[self.at];
        let seal = index::decode_seal(self.load.builder.key(), (len / B - 1) as usize, block);
        let Some(seal) = seal.filter(|it| (it.end, it.next) == (segment.end(), segment.next)) else {
            return self.read_index_file(file, len);
        };
        segment.summary = Some(TimeSummary {
            max_timestamp: seal.max_timestamp,
            is_untimed: None,
        });
        Next::Summarized(file)
    }

    /// Damage from the scan position to the segment's end.
    fn rest(&self, cause: Cause) -> Damage {
        let segment = &self.log.segments[self.at];
        self.load.damage_until(segment.tail.end(), segment.next, cause)
    }

    /// No record of the segment is served without its index, so a lasting error must not end every scan.
    fn on_io_error(&mut self, now: Now, from: Pos, error: DiskError) -> Next {
        let (segment, rest) = (&self.log.segments[self.at], self.rest(Cause::Unreadable));
        let has_lasted = |it: &Damage| it.segment == segment.base && it.since_ms + OUTAGE_MS <= now.wall_ms;
        let evidence = if segment.index_salvages {
            Evidence::AnyFailure
        } else if !rest.offsets.is_empty() && self.log.not_given_up(&rest.offsets).is_empty() {
            return Next::Damaged(self.rest(Cause::Rotten));
        } else if self.log.unreadable.iter().any(has_lasted)
            || self.log.is_given_up_in(segment.base, segment.next)
        {
            Evidence::SameFailures
        } else {
            return Next::Failed(rest, error);
        };
        self.load.salvage = Some(Salvage::new(from, evidence));
        self.load.step = Step::Salvage { from, error };
        self.read_block(from)
    }

    /// Adds a block to the window that starts at `from`. The zeros for bad blocks fail the scan like any damage.
    fn salvage(&mut self, from: Pos, block: Option<&[u8]>, error: DiskError) -> Next {
        let (segment, load) = (&self.log.segments[self.at], &mut *self.load);
        let end = load.window_end(segment.end()).min(segment.tail.start());
        match load.salvage.as_mut().map(|salvage| salvage.on_block(block, end)) {
            Some(Progress::Read(pos)) => self.read_block(pos),
            Some(Progress::Done { bytes, bad }) => {
                // A tail that is about to be truncated needs no new file.
                load.bad_blocks
                    .extend(bad.into_iter().filter(|_| !segment.index_salvages));
                self.scan_window(&self.window(from, &bytes))
            }
            Some(Progress::Inconclusive) | None => Next::Failed(self.rest(Cause::Unreadable), error),
        }
    }

    fn read_block(&mut self, pos: Pos) -> Next {
        match self.log.segments[self.at].file {
            FileState::Open(file) => Next::Read(DiskOp::Read {
                file,
                pos: pos.0,
                len: BLOCK,
            }),
            FileState::Closed | FileState::Opening => self.scan(),
        }
    }

    /// Handles the result of opening the segment's file, also if a read or an append opened it.
    pub(crate) fn on_segment_file(&mut self, is_open: bool) -> Next {
        match self.load.step {
            Step::Segment if is_open => self.scan(),
            Step::Segment => Next::Abandoned,
            _ => Next::Wait,
        }
    }

    /// Continues behind damage that ends at position `end`.
    pub(crate) fn on_damage_noted(&mut self, end: u64) -> Next {
        let segment = &self.log.segments[self.at];
        // Appends are indexed only if the index reaches the segment's end.
        let has_more = end < segment.end().0
            || (segment.state() == SegmentState::Active && !Canary::IndexEndsAtDamage.is_on());
        if has_more && self.skip_known_damage() { self.scan() } else { Next::Loaded }
    }

    fn take_index_file(&mut self, bytes: &[u8]) {
        let (segment, load) = (&mut self.log.segments[self.at], &mut *self.load);
        let end = segment.end();
        let mut read = index::decode(load.builder.key(), bytes);
        // Bytes in memory are served unchecked. After journal damage they may differ from those that an earlier run
        // wrote and indexed, so they are scanned again.
        read.index.truncate(end.min(segment.tail.start()));
        if read.index.next_offset() > segment.next {
            // The index file describes a different segment end.
            return;
        }
        segment.index_blocks = read.index.full_blocks();
        segment.index_sealed = read.seal.is_some() && read.index.end() == end;
        load.builder = IndexBuilder::resume(read.index);
        load.from_file = true;
    }

    /// Continues the scan from the builder's end: through the file below the tail, then through memory.
    pub(crate) fn scan(&mut self) -> Next {
        let (segment, load) = (&self.log.segments[self.at], &mut *self.load);
        let (at, end, tail_start) = (load.builder.end(), segment.end(), segment.tail.start());
        if at >= tail_start || at >= end {
            return self.scan_memory();
        }
        load.step = Step::Segment;
        match segment.file {
            FileState::Open(file) => {
                let from = at.floor(B);
                let to = load.window_end(end).min(tail_start).ceil(B);
                load.step = Step::Walk { from };
                load.walked = Some(load.walked.map_or(from, |first| first.min(from)));
                let (pos, len) = (from.0, (to.0 - from.0) as usize);
                Next::Read(DiskOp::Read { file, pos, len })
            }
            FileState::Closed => Next::OpenSegment,
            FileState::Opening => Next::Wait,
        }
    }

    /// The bytes to scan next: those read from the file at `from`, plus the following ones in memory.
    fn window(&self, from: Pos, read: &[u8]) -> Vec<u8> {
        let segment = &self.log.segments[self.at];
        let (at, to) = (self.load.builder.end(), self.load.window_end(segment.end()));
        // The tail may have moved while the read was in flight: bytes it no longer holds are read again.
        let tail_start = segment.tail.start();
        let in_file = to
            .min(tail_start.max(at))
            .min(from.plus(read.len() as u64))
            .max(at);
        let range = (at.0 - from.0) as usize..(in_file.0 - from.0) as usize;
        let mut bytes = read.get(range).unwrap_or_default().to_vec();
        if in_file >= tail_start && to > in_file {
            for slice in segment.tail.slices(in_file, to) {
                bytes.extend_from_slice(&slice);
            }
        }
        bytes
    }

    fn scan_window(&mut self, bytes: &[u8]) -> Next {
        if let Some(damage) = self.overwritten(bytes) {
            return Next::Damaged(damage);
        }
        let (segment, load) = (&self.log.segments[self.at], &mut *self.load);
        let at = load.builder.end();
        load.builder.set_limit(segment.next);
        let stop = index::walk(&mut load.builder, bytes, Some(&self.log.epochs));
        let moved = load.builder.end() > at;
        if moved {
            load.needed = 0;
        }
        let rest = &bytes[(load.builder.end().0 - at.0) as usize..];
        match stop {
            WalkStop::Fault(fault) => self.scan_failed(&fault.to_string(), rest),
            WalkStop::Incomplete { needed } if load.builder.end().plus(needed as u64) > segment.end() => {
                self.scan_failed("the last batch is truncated", rest)
            }
            WalkStop::Incomplete { needed } if moved || needed as u64 > load.needed => {
                load.needed = needed as u64;
                if moved {
                    load.window = STEP.min(load.window * 2);
                }
                self.scan()
            }
            WalkStop::End if !bytes.is_empty() => {
                load.needed = 0;
                load.window = STEP.min(load.window * 2);
                self.scan()
            }
            WalkStop::End | WalkStop::Incomplete { .. } => self.scan_failed("the file ends too early", &[]),
        }
    }

    /// All that only the file has, if another file was copied over it after it was opened.
    fn overwritten(&self, bytes: &[u8]) -> Option<Damage> {
        let segment = &self.log.segments[self.at];
        if self.load.builder.end() > Pos(0) || !self.log.begins_with_foreign(segment.base, bytes) {
            return None;
        }
        self.log.report_foreign(segment.file_name());
        let lost = self.log.lost_with_file(segment)?;
        let (end, next) = (Pos(lost.bytes.end), Offset(lost.offsets.end));
        Some(self.load.damage_until(end, next, Cause::Rotten))
    }

    /// Scans the in-memory tail, which completes the load.
    fn scan_memory(&mut self) -> Next {
        let (segment, load) = (&self.log.segments[self.at], &mut *self.load);
        let end = segment.end();
        load.builder.set_limit(segment.next);
        let mut window = vec![0; STEP.min(end.0.saturating_sub(load.builder.end().0)) as usize];
        let why = loop {
            if load.builder.end() >= end {
                return Next::Loaded;
            }
            let had = segment.tail.copy_to(load.builder.end(), &mut window);
            match index::walk(&mut load.builder, &window[..had], Some(&self.log.epochs)) {
                WalkStop::End => {}
                WalkStop::Incomplete { needed } if load.builder.end().plus(needed as u64) <= end => {
                    window.resize(window.len().max(needed), 0);
                }
                WalkStop::Incomplete { .. } => break "the last batch is truncated".to_owned(),
                WalkStop::Fault(found) => break found.to_string(),
            }
        };
        window.resize(STEP.max(load.needed) as usize, 0);
        let had = segment.tail.copy_to(load.builder.end(), &mut window);
        self.scan_failed(&why, &window[..had])
    }

    /// Handles invalid bytes at the builder's end; `bytes` is the part that was read. The damage extends to the next
    /// plausible batch. The scan continues there, so a wrong guess is harmless.
    fn scan_failed(&mut self, why: &str, bytes: &[u8]) -> Next {
        if self.skip_deleted_prefix() || self.skip_known_damage() || self.discard_index_file() {
            return self.scan();
        }
        let Some((end, next)) = self.find_damage_end(bytes) else {
            return self.scan();
        };
        let damage = self.load.damage_until(end, next, Cause::Rotten);
        let (segment, at, to) = (damage.segment.0, damage.bytes.start, end.0);
        tracing::error!(segment, at, to, "segment scan stopped: {why}");
        Next::Damaged(damage)
    }

    /// Skips the rest of a prefix whose blocks were freed. Returns whether the scan was in one.
    fn skip_deleted_prefix(&mut self) -> bool {
        let (segment, load) = (&self.log.segments[self.at], &mut *self.load);
        let (end, next) = self.log.readable_from(segment.base);
        // With -1 for its timestamp, the hole would make the segment's age unknown.
        let skipped = load.builder.end() < end && end <= segment.end() && load.builder.add_hole(end, next, 0);
        if skipped {
            load.needed = 0;
        }
        skipped
    }

    /// Skips known damage at the scan position. Returns whether there was any.
    fn skip_known_damage(&mut self) -> bool {
        let (segment, load) = (&self.log.segments[self.at], &mut *self.load);
        let (pos, first) = (load.builder.end(), load.builder.next_offset());
        let hint = segment.index_hint.as_ref().and_then(|hint| hint.covering(pos));
        let known = damage_at(&self.log.damage, first)
            .filter(|d| d.segment == segment.base && d.bytes.contains(&pos.0));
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

    /// Restarts the scan from the segment's start if it had resumed from the index file, and returns whether it did. An
    /// index file from before a truncation may end anywhere, so it is no evidence of damage.
    fn discard_index_file(&mut self) -> bool {
        let (segment, load) = (&mut self.log.segments[self.at], &mut *self.load);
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

    /// Finds the end of the damage at the builder's end; `None` if that needs a larger read. The upper bound is the next
    /// interval of a discarded index if there is one, otherwise the segment's end.
    fn find_damage_end(&mut self, bytes: &[u8]) -> Option<(Pos, Offset)> {
        let (segment, load) = (&self.log.segments[self.at], &mut *self.load);
        let (at, first) = (load.builder.end(), load.builder.next_offset());
        let hint = segment.index_hint.as_ref().and_then(|hint| hint.covering(at));
        let (end, next) = hint
            .filter(|i| {
                (i.first..i.next).contains(&first) && i.next <= segment.next && i.end <= segment.end()
            })
            .map_or((segment.end(), segment.next), |i| (i.end, i.next));
        let stretch = Stretch {
            first,
            next,
            len: end.0 - at.0,
            epochs: &self.log.epochs,
        };
        match stretch.resync(bytes) {
            Resync::At { skip, next } => Some((at.plus(skip), next)),
            Resync::More { needed } if needed > load.needed => {
                load.needed = needed;
                None
            }
            // If the larger window was already requested and is still too small, the file ends early.
            Resync::More { .. } | Resync::Nothing => Some((end, next)),
        }
    }
}

/// The new damage if a segment's batches end before the next segment's base, which means that a file between them is
/// missing.
pub(crate) fn gap_after(log: &Log, base: Offset) -> Option<Damage> {
    let segment = log.segment(base)?;
    let IndexState::Ready(builder) = &segment.index else {
        return None;
    };
    let (from, end) = (builder.next_offset(), builder.end().0);
    // Damage that a snapshot remembers in the missing file does not explain the gap.
    let is_known = |damage: &Damage| damage.segment == base || damage.needs_file();
    (from < segment.next && !log.damage_at(from).is_some_and(is_known)).then_some(Damage {
        offsets: from.0..segment.next.0,
        segment: base,
        bytes: end..end,
        cause: Cause::Missing,
        since_ms: 0,
    })
}

/// The largest timestamp of a segment whose index is loaded.
#[must_use]
pub(crate) fn newest_time(index: &IndexState) -> Option<i64> {
    match index {
        IndexState::Ready(builder) => Some(builder.max_timestamp()),
        IndexState::Unloaded | IndexState::Loading(_) => None,
    }
}
