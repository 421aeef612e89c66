//! Journal replay: reads frames from the snapshot's LSN on, tells a torn tail from damage, and applies records to
//! memory.
//!
//! Replay is idempotent: a record below its partition's applied LSN, or whose bytes are already there, changes nothing.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet, VecDeque};

use super::cuts::Cuts;
use super::extents::{ExtentFiles, Found, FrameBytes};
use super::ring::{Rebuilt, Ring};
use super::spill::Spill;
use super::unproven::Unproven;
use super::{Files, RecoverError, RecoveryReport, Snapshots, incarnation};
use crate::canary::Canary;
use crate::config::{StoreConfig, UnnamedLoss};
use crate::error::FenceReason;
use crate::formats::batch::{BatchHeader, batches, peek, verify_crc};
use crate::formats::epochs::EpochTable;
use crate::formats::producers::ProducerTable;
use crate::io::buf::BufSlice;
use crate::io::{DiskOp, Done};
use crate::journal::commit::{Content, Resume, RingFile, RingState};
use crate::journal::{
    Directory, FRAME_HEADER_BYTES, FileHeader, Frame, FrameHeader, PlacedBatch, PlacedRun, RedoRecord,
    frame_time, watermarks,
};
use crate::names;
use crate::partition::damage::{Cause, Damage};
use crate::partition::log::Log;
use crate::partition::segment::{Segment, SegmentState};
use crate::types::{Lsn, Now, Offset, PartitionId, Pos, Term};

/// The size of one read, and the number of concurrent reads.
const WINDOW: u64 = 2 << 20;
const WINDOWS: u64 = 8;
/// The previous LSN of a frame that has no predecessor.
const NO_FRAME: Lsn = Lsn(u64::MAX);

/// The state of a shard after replay.
pub(crate) struct Replayed {
    pub(crate) logs: Vec<Log>,
    /// Partitions whose deletion was replayed.
    pub(crate) dropped: Vec<PartitionId>,
    /// Whether a record that deletes others was replayed.
    pub(crate) has_deletions: bool,
    pub(crate) resume: Resume,
    pub(crate) report: RecoveryReport,
    /// Files below this may be recycled.
    pub(crate) checkpoint_lsn: Lsn,
}

/// Reads one journal file sequentially, with read-ahead.
struct Window {
    file: usize,
    pieces: VecDeque<(u64, BufSlice)>,
}

impl Window {
    fn new(file: usize) -> Window {
        Window {
            file,
            pieces: VecDeque::new(),
        }
    }

    /// Returns the bytes `pos..pos + len`, or fewer at the end of the file. Frees the buffers below `pos`.
    fn get(
        &mut self,
        files: &mut Files<'_>,
        ring: &Ring,
        pos: u64,
        len: usize,
        file_bytes: u64,
    ) -> Result<Vec<u8>, RecoverError> {
        while self
            .pieces
            .front()
            .is_some_and(|(at, bytes)| at + bytes.len() as u64 <= pos)
        {
            self.pieces.pop_front();
        }
        let end = (pos + len as u64).min(file_bytes);
        while self.end(pos) < end {
            self.fill(files, ring, pos, file_bytes)?;
        }
        let mut out = Vec::with_capacity((end - pos) as usize);
        for (at, bytes) in &self.pieces {
            let from = pos.max(*at).min(at + bytes.len() as u64) - at;
            let to = end.min(at + bytes.len() as u64).max(*at) - at;
            if from < to {
                out.extend_from_slice(&bytes[from as usize..to as usize]);
            }
        }
        Ok(out)
    }

    fn end(&self, pos: u64) -> u64 {
        self.pieces
            .back()
            .map_or(pos / WINDOW * WINDOW, |(at, bytes)| at + bytes.len() as u64)
    }

    fn fill(
        &mut self,
        files: &mut Files<'_>,
        ring: &Ring,
        pos: u64,
        file_bytes: u64,
    ) -> Result<(), RecoverError> {
        let from = self.end(pos);
        let found = &ring.files[self.file];
        let ops: Vec<DiskOp> = (0..WINDOWS)
            .map(|i| from + i * WINDOW)
            .filter(|at| *at < file_bytes)
            .map(|at| DiskOp::Read {
                file: found.file,
                pos: at,
                len: WINDOW.min(file_bytes - at) as usize,
            })
            .collect();
        let starts: Vec<u64> = (0..ops.len() as u64).map(|i| from + i * WINDOW).collect();
        for (at, done) in starts.into_iter().zip(files.all(&found.path, ops)?) {
            let Done::Read(bytes) = done else { continue };
            if bytes.is_empty() {
                let what = format!("{} is shorter than it was", found.path);
                return Err(RecoverError::Damaged { shard: 0, what });
            }
            self.pieces.push_back((at, bytes));
        }
        Ok(())
    }
}

/// A position in the journal.
#[derive(Debug, Clone, Copy)]
struct Cursor {
    file: usize,
    first: Lsn,
    incarnation: u64,
    lsn: Lsn,
}

struct Replay<'a> {
    cfg: &'a StoreConfig,
    grain: u64,
    /// Everything below was durable when the snapshot was written.
    applied: Lsn,
    ring: Ring,
    term: Term,
    prev_lsn: Lsn,
    directory: Directory,
    cursor: Cursor,
    window: Window,
    extents: ExtentFiles,
    state: State,
    spill: &'a mut Spill,
    cuts: &'a mut Cuts,
    unproven: Unproven,
    report: RecoveryReport,
}

/// The result of reading a frame at the cursor.
enum FrameRead {
    Frame {
        header: FrameHeader,
        bytes: Vec<u8>,
        records: Vec<RedoRecord>,
    },
    Bad {
        header: Option<(FrameHeader, Option<Vec<RedoRecord>>)>,
    },
}

/// The result of scanning the journal after a bad frame.
struct ScanResult {
    /// The highest durable LSN that any later frame records.
    known_durable: Lsn,
    /// The bad frame's records, from the directory copy in the next frame. That frame may be otherwise damaged.
    bad_records: Option<Vec<RedoRecord>>,
    /// The first good frame.
    next: Option<NextFrame>,
}

struct NextFrame {
    cursor: Cursor,
    prev_lsn: Lsn,
    /// The records of the frame before it.
    prev_records: Option<Vec<RedoRecord>>,
}

/// Checks that the snapshot and the journal fit together, and returns a cursor at the snapshot's LSN.
fn begin(
    files: &mut Files<'_>,
    cfg: &StoreConfig,
    grain: usize,
    ring: &mut Ring,
    snapshots: &Snapshots,
    recycled_lsn: Lsn,
) -> Result<Cursor, RecoverError> {
    let damaged = |what: String| RecoverError::Damaged {
        shard: cfg.shard.0,
        what,
    };
    // Every generation after the first starts with complete snapshots.
    if snapshots.number == 0 && cfg.generation > 1 {
        return Err(damaged(format!(
            "generation {} has no usable snapshot, and journals of the one before it are gone",
            cfg.generation
        )));
    }
    if snapshots.lsn < recycled_lsn {
        return Err(damaged(format!(
            "the newest valid snapshot begins at {}, but the journal was recycled up to a snapshot at \
             {recycled_lsn}. Put back the original checkpoint files; without them, `ringfence dump` still reads \
             the segments below logs/",
            snapshots.lsn
        )));
    }
    if ring.max_incarnation() == 0 {
        first_header(files, cfg, grain, ring)?;
    }
    let capacity = cfg.journal_file_bytes - grain as u64;
    let cursor = start_cursor(ring, snapshots.lsn, capacity).ok_or_else(|| {
        damaged(format!(
            "no journal file holds the snapshot's lsn {}",
            snapshots.lsn
        ))
    })?;
    if has_frames_below(files, ring, &cursor, grain as u64)? {
        return Ok(cursor);
    }
    // A file whose last frame ends at the snapshot is not needed, and a crash may have interrupted its erasure.
    start_of_next(ring, cursor.first.plus(capacity), snapshots.lsn).ok_or_else(|| {
        let path = &ring.files[cursor.file].path;
        damaged(format!(
            "{path} is empty, but frames were in it when the snapshot was made. Put back what it held; without that, `ringfence dump` still \
             reads the segments below logs/"
        ))
    })
}

/// Replays the journal. It does so again for the [`Cuts`], and if its bytes exceed `budget`; see [`Spill`].
pub(super) fn run(
    files: &mut Files<'_>,
    cfg: &StoreConfig,
    grain: usize,
    ring: Ring,
    snapshots: &Snapshots,
    budget: u64,
    now: Now,
) -> Result<Replayed, RecoverError> {
    let (mut spill, mut cuts) = (Spill::new(cfg, budget), Cuts::default());
    let mut first = run_once(
        files,
        cfg,
        grain,
        ring.clone(),
        snapshots,
        (&mut spill, &mut cuts),
        now,
    )?;
    if cuts.call_for_replay() {
        drop(first);
        spill = Spill::new(cfg, budget);
        first = run_once(
            files,
            cfg,
            grain,
            ring.clone(),
            snapshots,
            (&mut spill, &mut cuts),
            now,
        )?;
    }
    if !spill.has_dropped_bytes() {
        return Ok(first);
    }
    tracing::info!(
        budget,
        "the journal holds more than fits into memory; replaying it into the segments"
    );
    let report = first.report.clone();
    spill.begin_writing(first, cfg.buffer_bytes());
    let mut second = run_once(files, cfg, grain, ring, snapshots, (&mut spill, &mut cuts), now)?;
    if second.report != report {
        let what = "two reads of it gave different results; check the disk, and start again".to_owned();
        return Err(RecoverError::Damaged {
            shard: cfg.shard.0,
            what,
        });
    }
    spill.write(files, second.logs.iter_mut().collect())?;
    second.logs.iter_mut().for_each(note_written);
    if !Canary::ReplayWritesNotSynced.is_on() {
        files.one(names::LOGS, DiskOp::SyncAll)?;
    }
    Ok(second)
}

fn note_written(log: &mut Log) {
    log.segments.iter_mut().for_each(Segment::pass_extents);
    let has_lost_extents = !log.damage.is_empty() && log.segments.iter().any(|s| !s.extents.is_empty());
    log.expects_dir |= has_lost_extents || log.segments.iter().any(|s| s.written > Pos(0));
}

fn run_once(
    files: &mut Files<'_>,
    cfg: &StoreConfig,
    grain: usize,
    mut ring: Ring,
    snapshots: &Snapshots,
    (spill, cuts): (&mut Spill, &mut Cuts),
    now: Now,
) -> Result<Replayed, RecoverError> {
    let headers = ring.files.iter().filter_map(|found| found.header);
    let recycled_lsn = headers.map(|header| header.checkpoint_lsn).max();
    let recycled_lsn = recycled_lsn.unwrap_or(Lsn(0));
    let cursor = begin(files, cfg, grain, &mut ring, snapshots, recycled_lsn)?;
    let mut report = RecoveryReport {
        fresh: ring.fresh,
        ..RecoveryReport::default()
    };
    report.snapshot = snapshots.number;
    report.older_snapshot = snapshots.older_used;
    let applied = snapshots
        .entries
        .iter()
        .map(|e| e.applied)
        .max()
        .unwrap_or(snapshots.lsn);
    let mut replay = Replay {
        cfg,
        grain: grain as u64,
        applied,
        window: Window::new(cursor.file),
        ring,
        // The first frame has no predecessor whose term it must reach, so the snapshot's term is used. Otherwise a
        // stale frame that an earlier run left at exactly this LSN would be replayed.
        term: snapshots.term,
        prev_lsn: NO_FRAME,
        directory: Directory::default(),
        cursor,
        extents: ExtentFiles::default(),
        state: State::new(cfg, snapshots, now),
        spill,
        cuts,
        unproven: Unproven::new(applied),
        report,
    };
    for entry in snapshots.entries.iter().filter(|entry| !entry.damage.is_empty()) {
        replay
            .extents
            .recall_carried(files, &mut replay.state.log(entry.id).0)?;
    }
    replay.frames(files)?;
    replay.extents.close(files)?;
    if let Some(failed) = replay.ring.sync_failed.take() {
        replay.unproven.write(files, &replay.ring, replay.cursor.file)?;
        return Err(failed);
    }
    // If the older snapshot's part of the journal is already recycled, only the newest one needs to be covered.
    let keep = if snapshots.keep < recycled_lsn { snapshots.lsn } else { snapshots.keep };
    Ok(replay.finish(keep))
}

/// Whether the file at the cursor still has any of the frames before the cursor. Otherwise a wiped file would look as
/// if nothing had been written since the snapshot, and acknowledged records would be lost silently.
fn has_frames_below(
    files: &mut Files<'_>,
    ring: &Ring,
    cursor: &Cursor,
    grain: u64,
) -> Result<bool, RecoverError> {
    let found = &ring.files[cursor.file];
    let len = cursor.lsn.0 - cursor.first.0;
    let is_one = |bytes: &[u8], at: u64| {
        let header = FrameHeader::decode(bytes, len - at).ok();
        header.is_some_and(|h| h.incarnation == cursor.incarnation && h.lsn.0 == cursor.first.0 + at)
    };
    // The first frame is enough unless its header is destroyed. After an erasure it may be the only one.
    let first = files.read(&found.path, found.file, grain, grain.min(len))?;
    if len == 0 || FrameHeader::resembles(&first, cursor.incarnation, cursor.first) {
        return Ok(true);
    }
    let bytes = files.read(&found.path, found.file, grain, len)?;
    let mut places = (0..bytes.len()).step_by(grain as usize);
    Ok(places.any(|at| is_one(&bytes[at..], at as u64)))
}

/// Writes the first file header of a new ring, which must be durable before the first frame.
fn first_header(
    files: &mut Files<'_>,
    cfg: &StoreConfig,
    grain: usize,
    ring: &mut Ring,
) -> Result<(), RecoverError> {
    let header = FileHeader {
        node: cfg.node,
        generation: cfg.generation,
        shard: cfg.shard.0,
        incarnation: incarnation::unpredictable(0, files.disk),
        first_lsn: Lsn(0),
        prev_end: Lsn(0),
        checkpoint_lsn: Lsn(0),
        grain: grain as u32,
        file_bytes: cfg.journal_file_bytes,
        files: cfg.journal_files as u32,
        usable_bytes: None,
        takes_runs: false,
    };
    let found = &mut ring.files[0];
    let write = DiskOp::Write {
        file: found.file,
        pos: 0,
        bufs: vec![header.encode()],
        sync: false,
    };
    files.one(&found.path, write)?;
    found.header = Some(header);
    Ok(())
}

fn cursor_in(ring: &Ring, first: Lsn, lsn: Lsn) -> Option<Cursor> {
    let file = ring.starting_at(first)?;
    let incarnation = ring.files[file].header?.incarnation;
    Some(Cursor {
        file,
        first,
        incarnation,
        lsn,
    })
}

/// The start of the file at `first`, if the frames before it end at `lsn`. They may end before their file does.
fn start_of_next(ring: &Ring, first: Lsn, lsn: Lsn) -> Option<Cursor> {
    let next = cursor_in(ring, first, first)?;
    (ring.files[next.file].header?.prev_end == lsn).then_some(next)
}

/// The cursor for `lsn`, a frame boundary that a snapshot or a frame's durable LSN refers to.
fn start_cursor(ring: &Ring, lsn: Lsn, capacity: u64) -> Option<Cursor> {
    let at = |first, lsn| cursor_in(ring, first, lsn);
    let start_of_next = |first| start_of_next(ring, first, lsn);
    let first = Lsn(lsn.0 / capacity * capacity);
    if first < lsn {
        // A file whose last frame ends at `lsn` is not needed, and may have been reused.
        return at(first, lsn).or_else(|| start_of_next(first.plus(capacity)));
    }
    // A stale file that a crash disconnected from the journal may begin here too. Then replay starts at the end of the
    // previous file, which is exactly full.
    let full = first
        .0
        .checked_sub(capacity)
        .and_then(|before| at(Lsn(before), lsn));
    start_of_next(first).or(full).or_else(|| at(first, lsn))
}

impl Replay<'_> {
    fn capacity(&self) -> u64 {
        self.cfg.journal_file_bytes - self.grain
    }

    fn damaged(&self, what: String) -> RecoverError {
        RecoverError::Damaged {
            shard: self.cfg.shard.0,
            what,
        }
    }

    fn frames(&mut self, files: &mut Files<'_>) -> Result<(), RecoverError> {
        loop {
            match self.read_frame(files)? {
                FrameRead::Frame {
                    header,
                    bytes,
                    records,
                } => {
                    let frame = FrameBytes {
                        bytes: &bytes,
                        whole: true,
                    };
                    self.apply(files, header.lsn, &records, frame)?;
                    let pos = self.grain + (header.lsn.0 - self.cursor.first.0);
                    self.unproven.push(self.cursor.file, pos, &header, bytes);
                    self.accept(&header, &records);
                }
                FrameRead::Bad { header } => {
                    if self.next_file() {
                        continue;
                    }
                    if !self.handle_bad_frame(files, header)? {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Applies the records of the frame at `lsn`. `frame` holds its surviving bytes.
    fn apply(
        &mut self,
        files: &mut Files<'_>,
        lsn: Lsn,
        records: &[RedoRecord],
        frame: FrameBytes<'_>,
    ) -> Result<(), RecoverError> {
        let written = frame_time(frame.bytes).filter(|_| frame.whole);
        let wall_ms = written.unwrap_or(self.state.now.wall_ms);
        for record in records {
            match record {
                RedoRecord::Run { run } => self.apply_run(files, (lsn, wall_ms), run, frame)?,
                RedoRecord::Append { batch } if !self.state.is_applied(lsn, record) => {
                    let found = self.extents.find_appended(files, batch, frame)?;
                    self.apply_found(files, (lsn, wall_ms), record, found)?;
                }
                _ => self.apply_found(files, (lsn, wall_ms), record, Found::default())?,
            }
            if matches!(record, RedoRecord::Mark) && frame.whole && !Canary::ReplayForgetsWatermarks.is_on() {
                for (id, offset, is_stopped) in watermarks::decode(frame.bytes) {
                    self.state.raise_high_watermark(lsn, id, offset);
                    self.state.set_stopped(lsn, id, is_stopped);
                }
            }
        }
        Ok(())
    }

    /// Applies each batch of a run like an appended one. A snapshot may have the first of them already.
    fn apply_run(
        &mut self,
        files: &mut Files<'_>,
        (lsn, wall_ms): (Lsn, i64),
        run: &PlacedRun,
        frame: FrameBytes<'_>,
    ) -> Result<(), RecoverError> {
        let mut batches = run.batches().map(|it| it.batch);
        let first = batches.find(|it| !self.state.is_applied(lsn, &RedoRecord::Append { batch: *it }));
        let from = first.map_or(run.bytes().end, |it| it.pos);
        let read = self.extents.read_run(files, (lsn, run), from, frame, self.cuts)?;
        for (batch, found) in read.batches(run, frame) {
            self.apply_found(files, (lsn, wall_ms), &RedoRecord::Append { batch }, found)?;
        }
        Ok(())
    }

    /// Applies one record with the bytes that were found for it.
    fn apply_found(
        &mut self,
        files: &mut Files<'_>,
        (lsn, wall_ms): (Lsn, i64),
        record: &RedoRecord,
        found: Found<'_>,
    ) -> Result<(), RecoverError> {
        if !self.state.is_applied(lsn, record) {
            self.spill.observe(record);
            self.cuts.observe(lsn, record);
        }
        if let RedoRecord::Append { batch } = record
            && let Some(header) = found.bytes.as_deref().and_then(peek)
        {
            self.fill_gap_from_segments(files, batch, &header)?;
        }
        self.state.apply(lsn, record, found, wall_ms);
        if self.spill.is_due() {
            let logs = self.state.logs.values_mut().map(|(log, _)| log);
            self.spill.enforce(files, logs.collect())?;
        }
        Ok(())
    }

    /// Fills the gap before `batch` from the segments, when frames were lost together with their directories. This is
    /// safe only if the records on both sides have the same leader epoch: then no truncation lies in between, and each
    /// offset identifies one record.
    fn fill_gap_from_segments(
        &mut self,
        files: &mut Files<'_>,
        batch: &PlacedBatch,
        next_header: &BatchHeader,
    ) -> Result<(), RecoverError> {
        let now_ms = self.state.now.wall_ms;
        let (log, _) = self.state.log(batch.partition);
        let epoch = log.epochs.last().map(|entry| entry.epoch);
        if epoch != next_header.leader_epoch {
            return Ok(());
        }
        while log.log_end() < batch.base {
            let (segment, from) = (log.active().base, log.active().end());
            let max_end = from.plus(log.unnamed_loss);
            let to = if segment == batch.segment { max_end.min(batch.pos) } else { max_end };
            let written = self.extents.read_written(files, (log.id, segment), from, to)?;
            for (header, bytes) in batches(&written.unwrap_or_default()).map_while(Result::ok) {
                let follows = header.base_offset == log.log_end() && header.next_offset() <= batch.base;
                if !follows || header.leader_epoch != epoch || !verify_crc(bytes) {
                    break;
                }
                append_bytes(log, bytes, header.next_offset(), now_ms);
            }
            let end = log.log_end();
            if segment == batch.segment || end == segment || !self.extents.has(files, (log.id, end))? {
                break;
            }
            log.active_mut().set_state(SegmentState::Sealing);
            log.push_segment(end);
        }
        Ok(())
    }

    /// Reads a bad frame at `lsn` from its start to the end of its last batch. Returns nothing if the frame is in
    /// another file.
    fn read_damaged_frame(
        &mut self,
        files: &mut Files<'_>,
        lsn: Lsn,
        records: &[RedoRecord],
    ) -> Result<Vec<u8>, RecoverError> {
        let file_bytes = self.cfg.journal_file_bytes;
        let pos = self.grain + (lsn.0 - self.cursor.first.0);
        if pos >= file_bytes {
            return Ok(Vec::new());
        }
        let len = records.iter().map(FrameBytes::needed).max().unwrap_or(0);
        self.window.get(files, &self.ring, pos, len, file_bytes)
    }

    fn accept(&mut self, header: &FrameHeader, records: &[RedoRecord]) {
        self.report.frames += 1;
        self.report.bytes += u64::from(header.frame_len);
        self.term = header.term;
        self.prev_lsn = header.lsn;
        self.directory = Directory::of_records(records);
        self.cursor.lsn = header.lsn.plus(u64::from(header.frame_len));
    }

    /// Reads and verifies the frame at the cursor.
    fn read_frame(&mut self, files: &mut Files<'_>) -> Result<FrameRead, RecoverError> {
        let Cursor {
            first,
            incarnation,
            lsn,
            ..
        } = self.cursor;
        let pos = self.grain + (lsn.0 - first.0);
        let room = self.cfg.journal_file_bytes.saturating_sub(pos);
        if room < self.grain {
            return Ok(FrameRead::Bad { header: None });
        }
        let bytes = self.cfg.journal_file_bytes;
        let head = self
            .window
            .get(files, &self.ring, pos, FRAME_HEADER_BYTES, bytes)?;
        let ours = |h: &FrameHeader| h.lsn == lsn && h.incarnation == incarnation && h.term >= self.term;
        let Some(header) = FrameHeader::decode(&head, room).ok().filter(ours) else {
            return Ok(FrameRead::Bad { header: None });
        };
        let bytes = self
            .window
            .get(files, &self.ring, pos, header.frame_len as usize, bytes)?;
        let Ok(frame) = Frame::new(header, &bytes) else {
            return Ok(FrameRead::Bad {
                header: Some((header, None)),
            });
        };
        Ok(match frame.records().ok() {
            Some(records) if frame.verify_body(&records).is_ok() => FrameRead::Frame {
                header,
                bytes,
                records,
            },
            records => FrameRead::Bad {
                header: Some((header, records)),
            },
        })
    }

    /// Moves the cursor to the next file if the journal rolled over at this position.
    fn next_file(&mut self) -> bool {
        let first = Lsn(self.cursor.first.0 + self.capacity());
        let Some(file) = self.ring.starting_at(first) else {
            return false;
        };
        let Some(header) = self.ring.files[file].header else {
            return false;
        };
        let follows = match self.ring.files[file].rebuilt {
            None => header.prev_end == self.cursor.lsn,
            Some(Rebuilt { prev_lsn }) => self.prev_lsn == NO_FRAME || prev_lsn == Some(self.prev_lsn),
        };
        if !follows {
            return false;
        }
        self.cursor = Cursor {
            file,
            first,
            incarnation: header.incarnation,
            lsn: first,
        };
        self.window = Window::new(file);
        true
    }

    /// Handles a bad frame at the cursor. Returns `false` if it is the torn tail, where the journal ends, and `true` if
    /// it is damage and replay continues after it.
    fn handle_bad_frame(
        &mut self,
        files: &mut Files<'_>,
        bad: Option<(FrameHeader, Option<Vec<RedoRecord>>)>,
    ) -> Result<bool, RecoverError> {
        let at = self.cursor.lsn;
        let ScanResult {
            known_durable,
            bad_records,
            next,
        } = self.scan(files)?;
        if known_durable.max(self.applied) <= at {
            self.report.torn = bad.is_some() || next.is_some();
            return Ok(false);
        }
        self.report.damaged_frames += 1;
        tracing::error!(
            lsn = at.0,
            promised = known_durable.0,
            "a journal frame below the recorded durable end is damaged"
        );
        let end = bad
            .as_ref()
            .map(|(header, _)| header.lsn.plus(u64::from(header.frame_len)));
        let known = bad.and_then(|(_, records)| records).or(bad_records);
        // If several consecutive frames are lost, the next valid frame has the directory of the last one.
        let last = next
            .as_ref()
            .and_then(|next| Some((next.prev_lsn, next.prev_records.clone()?)));
        let resume_at = match (end, next) {
            // The bad frame's header gives the start of the next frame, which may be bad too.
            (Some(lsn), _) => Cursor { lsn, ..self.cursor },
            (None, Some(next)) => next.cursor,
            // No valid frame follows, so everything up to the durable LSN is lost. The cursor must advance, or replay
            // would loop on this frame forever.
            (None, None) => {
                let lsn = known_durable.max(self.applied);
                start_cursor(&self.ring, lsn, self.capacity())
                    .ok_or_else(|| self.damaged(format!("no journal file holds lsn {lsn}")))?
            }
        };
        if known.is_none() {
            self.note_unnamed_loss(resume_at.lsn)?;
        }
        let last = last.filter(|(lsn, _)| *lsn > at && *lsn < resume_at.lsn);
        for (lsn, records) in known.map(|records| (at, records)).into_iter().chain(last) {
            let bytes = self.read_damaged_frame(files, lsn, &records)?;
            let frame = FrameBytes {
                bytes: &bytes,
                whole: false,
            };
            self.apply(files, lsn, &records, frame)?;
        }
        if resume_at.file != self.cursor.file {
            self.window = Window::new(resume_at.file);
        }
        self.cursor = resume_at;
        Ok(true)
    }

    /// The frames from the cursor up to `end` are lost, and nothing tells what they held.
    fn note_unnamed_loss(&mut self, end: Lsn) -> Result<(), RecoverError> {
        let bytes = end.0 - self.cursor.lsn.0;
        if self.cfg.unnamed_loss == UnnamedLoss::Refuse {
            let path = &self.ring.files[self.cursor.file].path;
            return Err(self.damaged(format!(
                "{path} has lost up to {bytes} bytes, which may have changed any log. Restore the directory, or open it once \
                 with `Options::accept_loss` to go on without those changes"
            )));
        }
        self.state.suspect_loss_below(end, bytes);
        Ok(())
    }

    /// Scans every grain after the cursor for the highest `durable_lsn` and the first valid frame.
    fn scan(&mut self, files: &mut Files<'_>) -> Result<ScanResult, RecoverError> {
        let mut later_files: Vec<(usize, FileHeader)> = self
            .ring
            .current()
            .filter(|(_, h)| h.first_lsn >= self.cursor.first)
            .collect();
        later_files.sort_by_key(|(_, h)| h.first_lsn);
        let mut later = ScanResult {
            known_durable: Lsn(0),
            bad_records: None,
            next: None,
        };
        for (file, header) in later_files {
            let start = if header.first_lsn == self.cursor.first {
                self.grain * 2 + (self.cursor.lsn.0 - header.first_lsn.0)
            } else {
                self.grain
            };
            self.scan_file(files, file, &header, start, &mut later)?;
        }
        Ok(later)
    }

    fn scan_file(
        &mut self,
        files: &mut Files<'_>,
        file: usize,
        header: &FileHeader,
        start: u64,
        later: &mut ScanResult,
    ) -> Result<(), RecoverError> {
        let file_bytes = self.cfg.journal_file_bytes;
        let mut window = Window::new(file);
        let mut pos = start;
        while pos + self.grain <= file_bytes {
            let lsn = Lsn(header.first_lsn.0 + pos - self.grain);
            let ours =
                |h: &FrameHeader| h.lsn == lsn && h.incarnation == header.incarnation && h.term >= self.term;
            let head = window.get(files, &self.ring, pos, FRAME_HEADER_BYTES, file_bytes)?;
            let found = FrameHeader::decode(&head, file_bytes - pos).ok().filter(ours);
            if let Some(found) = found {
                later.known_durable = later.known_durable.max(found.durable_lsn);
                if later.next.is_none() {
                    let len = found.frame_len as usize;
                    let bytes = window.get(files, &self.ring, pos, len, file_bytes)?;
                    let frame = Frame::new(found, &bytes).ok();
                    if found.prev_lsn == self.cursor.lsn {
                        later.bad_records = frame.and_then(|frame| frame.previous_records().ok());
                    }
                    let good =
                        frame.filter(|f| f.records().and_then(|records| f.verify_body(&records)).is_ok());
                    later.next = good.map(|frame| NextFrame {
                        cursor: Cursor {
                            file,
                            first: header.first_lsn,
                            incarnation: header.incarnation,
                            lsn,
                        },
                        prev_lsn: found.prev_lsn,
                        prev_records: frame.previous_records().ok(),
                    });
                }
            }
            pos += self.grain;
        }
        Ok(())
    }

    fn finish(mut self, checkpoint_lsn: Lsn) -> Replayed {
        self.report.cut = self.cursor.lsn;
        let capacity = self.capacity();
        let current = self.cursor.file;
        let cut = self.cursor.lsn;
        let needed =
            |h: &FileHeader| h.first_lsn < self.cursor.first && h.first_lsn.0 + capacity > checkpoint_lsn.0;
        let mut states = vec![RingState::Free; self.ring.files.len()];
        for (index, header) in self.ring.current() {
            if index == current || needed(&header) {
                states[index] = RingState::Used {
                    first: header.first_lsn,
                    end: Lsn(header.first_lsn.0 + capacity),
                };
            }
        }
        let limit_of = |found: &super::ring::Found| Some(found.header?.limit());
        let usable_bytes = self.ring.files.iter().filter_map(limit_of).max();
        let usable_bytes = usable_bytes.unwrap_or(self.cfg.journal_file_bytes);
        let files = self.ring.files.iter().zip(states).map(|(found, state)| RingFile {
            file: found.file,
            state,
            content: match found.header {
                Some(_) => Content::unknown(usable_bytes),
                None => Content::ZEROS,
            },
        });
        let resume = Resume {
            files: files.collect(),
            current,
            incarnation: self.cursor.incarnation,
            max_incarnation: self.ring.max_incarnation(),
            next_lsn: cut,
            prev_lsn: self.prev_lsn,
            directory: self.directory,
            takes_runs: self.ring.files[current].header.is_some_and(|it| it.takes_runs),
            carried: self.extents.bytes(),
            usable_bytes,
            current_bytes: limit_of(&self.ring.files[current]).unwrap_or(usable_bytes),
        };
        let dropped = std::mem::take(&mut self.state.dropped);
        Replayed {
            has_deletions: self.state.has_deletions,
            logs: self.state.finish(),
            dropped,
            resume,
            report: self.report,
            checkpoint_lsn,
        }
    }
}

/// The partitions in memory.
struct State {
    cfg: StoreConfig,
    logs: HashMap<PartitionId, (Log, Lsn)>,
    /// Partitions whose continuity is in doubt until a later record proves it.
    suspect: HashSet<PartitionId>,
    dropped: Vec<PartitionId>,
    has_deletions: bool,
    now: Now,
}

impl State {
    fn new(cfg: &StoreConfig, snapshots: &Snapshots, now: Now) -> State {
        let logs = snapshots
            .entries
            .iter()
            .map(|entry| {
                let mut log = Log::restored(entry);
                log.owner = cfg.owner;
                log.is_stopped = snapshots.stopped.contains(&entry.id);
                log.append_times = snapshots.append_times.get(&entry.id).cloned().unwrap_or_default();
                log.first_batches = snapshots
                    .first_batches
                    .get(&entry.id)
                    .cloned()
                    .unwrap_or_default();
                log.note_first_batch_of_small_log();
                log.tiering.recorded = snapshots.spans.get(&entry.id).copied().map(Box::new);
                log.restore_append_times();
                log.compaction.progress = snapshots.compaction.get(&entry.id).cloned().unwrap_or_default();
                (entry.id, (log, entry.applied))
            })
            .collect();
        State {
            cfg: cfg.clone(),
            logs,
            suspect: HashSet::new(),
            dropped: Vec::new(),
            has_deletions: false,
            now,
        }
    }

    /// Records that `bytes` of frames below `lsn` are lost. Every partition whose snapshot entry is older may have lost
    /// records.
    fn suspect_loss_below(&mut self, lsn: Lsn, bytes: u64) {
        for (id, (log, _)) in self.logs.iter_mut().filter(|(_, (_, applied))| *applied < lsn) {
            log.unnamed_loss += bytes;
            self.suspect.insert(*id);
        }
    }

    fn log(&mut self, id: PartitionId) -> &mut (Log, Lsn) {
        let cfg = &self.cfg;
        self.logs.entry(id).or_insert_with(|| {
            let epochs = EpochTable::new(cfg.epoch_entries);
            let mut log = Log::new(
                id,
                "",
                Default::default(),
                epochs,
                ProducerTable::new(cfg.producers),
            );
            log.owner = cfg.owner;
            (log, Lsn(0))
        })
    }

    /// Whether the snapshot or an earlier record already covers `record`.
    fn is_applied(&self, lsn: Lsn, record: &RedoRecord) -> bool {
        let known = record.partition().and_then(|id| self.logs.get(&id));
        known.is_some_and(|(log, applied)| match record {
            _ if lsn < *applied => true,
            RedoRecord::Append { batch } => batch.next <= log.log_end() && batch.segment <= log.active().base,
            _ => false,
        })
    }

    /// Applies one record with the bytes that were found for it. A batch without its bytes becomes a damaged range.
    fn apply(&mut self, lsn: Lsn, record: &RedoRecord, found: Found<'_>, wall_ms: i64) {
        let Some(id) = record.partition() else { return };
        if self.logs.get(&id).is_some_and(|(_, applied)| lsn < *applied) {
            return;
        }
        self.has_deletions |= matches!(
            record,
            RedoRecord::Drop { .. }
                | RedoRecord::LogStart { .. }
                | RedoRecord::Truncate { .. }
                | RedoRecord::StartAt { .. }
        );
        if *record == (RedoRecord::Drop { partition: id }) {
            self.logs.remove(&id);
            self.suspect.remove(&id);
            self.dropped.push(id);
            return;
        }
        if settles_log_end(record, self.log(id).0.log_end()) {
            self.suspect.remove(&id);
        }
        let (log, _) = self.log(id);
        match record {
            RedoRecord::Append { batch } => append_to(log, batch, &found, wall_ms),
            RedoRecord::Run { .. } => unreachable!("its batches are applied one by one"),
            RedoRecord::EpochStart { epoch, start, .. } => {
                // An epoch that is not above the table's was captured by the snapshot already.
                let _known = log.epochs.assign(*epoch, *start);
                log.epochs_dirty = true;
                // Epoch 0 follows a truncation below damage.
                if epoch.0 == 0 {
                    log.epochs.set_accepted(*epoch);
                }
            }
            RedoRecord::Truncate {
                offset,
                segment,
                pos,
                prefix,
                ..
            } => {
                let gone = log.truncate(*offset, *segment, *pos, prefix);
                distrust_files(log, &gone);
            }
            RedoRecord::StartAt { offset, .. } => {
                let gone = log.begin_at(*offset);
                distrust_files(log, &gone);
            }
            RedoRecord::LogStart { offset, .. } => log.raise_start(*offset),
            RedoRecord::GiveUp {
                from, to, wall_ms, ..
            } => log.give_up(from.0..to.0, *wall_ms),
            RedoRecord::Horizon {
                removed,
                purged,
                source_epoch,
                ..
            } => log.compaction.progress.replay(*removed, *purged, *source_epoch),
            RedoRecord::RemoteSpan { span, .. } => log.tiering.recorded = Some(Box::new(*span)),
            RedoRecord::Value { value, .. } => log.value = Some(value.clone()),
            RedoRecord::AcceptLoss { .. } => {
                log.fenced = None;
                log.unnamed_loss = 0;
            }
            RedoRecord::Drop { .. } | RedoRecord::Start { .. } | RedoRecord::Mark => {}
        }
    }

    /// Skips a log that may have lost a truncation, because its records at those offsets may not be the committed ones.
    fn raise_high_watermark(&mut self, lsn: Lsn, id: PartitionId, offset: Offset) {
        if let Some((log, applied)) = self.logs.get_mut(&id)
            && lsn >= *applied
            && log.fenced != Some(FenceReason::Damaged)
            && !self.suspect.contains(&id)
        {
            log.raise_high_watermark(offset);
        }
    }

    fn set_stopped(&mut self, lsn: Lsn, id: PartitionId, is_stopped: bool) {
        if let Some((log, applied)) = self.logs.get_mut(&id)
            && lsn >= *applied
        {
            log.is_stopped = is_stopped;
        }
    }

    fn finish(self) -> Vec<Log> {
        let State {
            cfg,
            logs,
            suspect,
            now,
            ..
        } = self;
        let mut logs: Vec<Log> = logs.into_values().map(|(log, _)| log).collect();
        logs.sort_by_key(|log| log.id);
        for log in &mut logs {
            note_written(log);
            let end = log.log_end();
            log.epochs.drop_above(end);
            log.durable_end = end;
            log.recovered();
            // Only committed records are compacted.
            let compacted = log.compaction.progress.horizon().removed;
            log.high_watermark = log.high_watermark.max(compacted).clamp(log.log_start, end);
            if suspect.contains(&log.id) && cfg.unnamed_loss != UnnamedLoss::Accept {
                log.fenced = Some(FenceReason::Damaged);
            }
            if log.fenced.is_none() {
                log.unnamed_loss = 0;
            }
            // Damage without a time was found by this recovery.
            let found = log.damage.iter_mut().filter(|damage| damage.since_ms == 0);
            found.for_each(|damage| damage.since_ms = now.wall_ms);
        }
        logs
    }
}

/// New segments may get the base offsets of those that a truncation has removed, so the old files must not be used.
fn distrust_files(log: &mut Log, gone: &[Segment]) {
    log.leftovers |= !gone.is_empty();
    log.stale_indexes.extend(gone.iter().map(|s| s.base));
}

/// Whether `record` shows where its log ends, so that a frame lost before it cannot have held the log's last records.
fn settles_log_end(record: &RedoRecord, log_end: Offset) -> bool {
    match record {
        RedoRecord::EpochStart { start, .. } => *start == log_end,
        RedoRecord::Append { .. }
        | RedoRecord::Run { .. }
        | RedoRecord::Truncate { .. }
        | RedoRecord::StartAt { .. }
        | RedoRecord::Drop { .. }
        | RedoRecord::AcceptLoss { .. } => true,
        RedoRecord::LogStart { .. }
        | RedoRecord::GiveUp { .. }
        | RedoRecord::Horizon { .. }
        | RedoRecord::RemoteSpan { .. }
        | RedoRecord::Value { .. }
        | RedoRecord::Start { .. }
        | RedoRecord::Mark => false,
    }
}

/// Appends a batch to its log, or records it as damage if its bytes are lost.
fn append_to(log: &mut Log, batch: &PlacedBatch, found: &Found<'_>, now_ms: i64) {
    let end = log.log_end();
    if batch.next <= end && batch.segment <= log.active().base {
        return;
    }
    if batch.segment > log.active().base {
        if batch.segment > end {
            record_loss(log, batch.segment, log.active().end());
        }
        let sealed = log.active_mut();
        if sealed.next > sealed.base {
            sealed.set_state(SegmentState::Sealing);
        }
        log.push_segment(batch.segment);
    }
    let start = log.active().end();
    match (batch.pos.cmp(&start), batch.base.cmp(&log.log_end())) {
        (Ordering::Equal, Ordering::Equal) => {}
        (Ordering::Greater, Ordering::Greater) => record_loss(log, batch.base, batch.pos),
        // The record overlaps another, or leaves a gap in only one of offsets and bytes: the journal contradicts
        // itself.
        _ => {
            log.fenced = Some(FenceReason::Damaged);
            return;
        }
    }
    let start = log.active().end();
    match &found.bytes {
        Some(bytes) => append_bytes(log, bytes, batch.next, now_ms),
        None => {
            record_loss(log, batch.next, start.plus(u64::from(batch.len)));
            if found.follows_loss {
                join_last_losses(log);
            }
            if !found.rest.is_empty() {
                let at = Pos(batch.end().0 - found.rest.len() as u64);
                log.active_mut().tail.replace(at, found.rest);
            }
            // The producer's next sequence still follows the lost batch.
            if let Some(header) = &found.header {
                log.producers.record(header, batch.base, now_ms);
            }
        }
    }
    if let Some(extent) = found.extent {
        log.active_mut().add_written_extent(extent);
    }
}

/// A missing file may have held thousands of small batches, and a snapshot lists every range.
fn join_last_losses(log: &mut Log) {
    if let [.., before, last] = &mut log.damage[..]
        && (before.segment, before.bytes.end) == (last.segment, last.bytes.start)
    {
        (before.offsets.end, before.bytes.end) = (last.offsets.end, last.bytes.end);
        log.damage.pop();
    }
}

fn append_bytes(log: &mut Log, bytes: &[u8], next: Offset, now_ms: i64) {
    let id = log.id;
    let Ok(header) = BatchHeader::parse(bytes) else {
        log.fenced = Some(FenceReason::Damaged);
        return;
    };
    let segment = log.active_mut();
    let pos = segment.end();
    segment.tail.append(bytes);
    segment.durable = segment.end();
    segment.next = next;
    segment.index_batch(id, &header, pos, bytes);
    log.record_append(&header, bytes, now_ms);
}

/// Records the active segment as lost up to offset `next` and position `end`. Zeros fill the gap, so that later batches
/// keep their positions.
fn record_loss(log: &mut Log, next: Offset, end: Pos) {
    let first = log.log_end();
    let segment = log.active_mut();
    let (base, start) = (segment.base, segment.end());
    let zeros = vec![0; end.0.saturating_sub(start.0) as usize];
    segment.tail.append(&zeros);
    segment.durable = segment.end();
    segment.next = next.max(first);
    segment.index_hole(start, end, next.max(first));
    if next > first {
        log.producers.transactions.record_loss();
        log.damage.push(Damage {
            offsets: first.0..next.0,
            segment: base,
            bytes: start.0..end.0,
            cause: Cause::Lost,
            since_ms: 0,
        });
    }
}
