//! Reads records from memory or from the journal's files, and verifies those from the files.
//!
//! A read is planned from the index at its call, so later changes do not affect it. A file with a read in flight is not reused.

use std::ops::Range;

use foldhash::HashMap;
use smallvec::SmallVec;

use super::files::Files;
use super::format::{Address, Digest, FileNo, LogNumber};
use super::index::{Log, Place, SHARED_SPAN_BYTES};
use super::io::{Io, Job};
use super::journal::Journal;
use crate::canary::Canary;
use crate::error::ReadError;
use crate::formats::batch::{self, pieces::PieceTable, pieces::max_table_bytes};
use crate::io::buf::BufSlice;
use crate::io::{DiskError, DiskOp, Done};
use crate::types::{LeaderEpoch, Now, Offset};

/// One disk read covers spans up to this size, if no more than `GAP_BYTES` lie between them.
const LOAD_BYTES: u32 = 1 << 20;
const GAP_BYTES: u32 = 16 << 10;
/// A read returns early rather than need more disk reads than this.
const MAX_LOADS: usize = 64;
/// A reader that continues where it has ended gets this multiple of its bytes read ahead, for so long.
const AHEAD_FACTOR: usize = 8;
const AHEAD_MS: u64 = 1_000;
const MAX_AHEAD: usize = 64;
const MAX_CURSORS: usize = 1_024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct LoadId(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct ReadId(u64);

/// Batches, each slice with the offsets that count of it.
pub(crate) type Records = SmallVec<(BufSlice, Range<Offset>), 1>;

pub(crate) enum Outcome {
    Now(Result<Records, ReadError>),
    /// [`Reader::next_finished`] will have it.
    Later(ReadId),
}

/// What a read uses of the storage.
pub(super) struct Sources<'a> {
    pub(super) journal: &'a mut Journal,
    pub(super) files: &'a Files,
    pub(super) io: &'a mut Io,
}

#[derive(Debug)]
enum Bytes {
    Missing,
    Loading(LoadId),
    /// They have never left memory.
    Recent(BufSlice),
    Loaded(Result<BufSlice, DiskError>),
}

/// A span of a read.
#[derive(Debug)]
struct Part {
    offsets: Range<Offset>,
    place: Place,
    address: Address,
    bytes: Bytes,
}

/// Whole grains of one use of a file.
#[derive(Debug, Clone, Copy)]
struct Window {
    file: FileNo,
    start: Address,
    len: u32,
}

impl Window {
    fn around(part: &Part, within: Range<u32>, grain: u32) -> Window {
        let pos = (part.place.pos + within.start) / grain * grain;
        Window {
            file: part.place.file,
            start: Address { pos, ..part.address },
            len: (part.place.pos + within.end).next_multiple_of(grain) - pos,
        }
    }

    fn covers(&self, part: &Part) -> bool {
        self.start <= part.address
            && part.address.plus(part.place.digest.len as usize) <= self.start.plus(self.len as usize)
    }

    fn extend(&mut self, next: Window) -> bool {
        let is_near =
            self.start <= next.start && next.start <= self.start.plus((self.len + GAP_BYTES) as usize);
        let joins = is_near && next.start.pos + next.len - self.start.pos <= LOAD_BYTES;
        if joins {
            self.len = self.len.max(next.start.pos + next.len - self.start.pos);
        }
        joins
    }

    /// These bytes of the part, or fewer if its file is too short.
    fn slice(&self, bytes: &BufSlice, part: &Part, within: Range<u32>) -> BufSlice {
        let at = |pos: u32| ((part.place.pos + pos - self.start.pos) as usize).min(bytes.len());
        bytes.slice(at(within.start)..at(within.end))
    }
}

/// How far a read of one record of a large batch has come. If anything does not match, the whole batch is read.
#[derive(Debug)]
enum Shortcut {
    Table(LeaderEpoch),
    Piece(PieceTable),
}

#[derive(Debug)]
struct Read {
    offsets: Range<Offset>,
    max_bytes: usize,
    parts: SmallVec<Part, 1>,
    /// With the bytes of the batch that it waits for.
    shortcut: Option<Box<(Shortcut, Range<u32>)>>,
    is_repeated: bool,
}

#[derive(Debug)]
struct Ahead {
    log: LogNumber,
    /// The end of its records.
    next: Offset,
    window: Window,
    load: LoadId,
    bytes: Option<BufSlice>,
    until: u64,
}

#[derive(Debug, Default)]
pub(super) struct Reader {
    grain: u32,
    ahead_limit: usize,
    last_id: u64,
    reads: HashMap<ReadId, Read>,
    loads: HashMap<LoadId, (Window, SmallVec<ReadId, 1>)>,
    finished: Vec<(ReadId, Result<Records, ReadError>)>,
    ahead: Vec<Ahead>,
    /// Where the last read of each log from the disk has ended.
    cursors: HashMap<LogNumber, Offset>,
}

fn parts_of(
    log: &Log,
    offsets: Range<Offset>,
    max_bytes: usize,
    files: &Files,
) -> impl Iterator<Item = Part> {
    let mut bytes = 0;
    let spans = log.spans_from(offsets.start).take_while(move |(span, place)| {
        let is_wanted = span.start < offsets.end && bytes < max_bytes.max(1);
        // Most of the first span may lie before the offsets.
        let is_cut = span.start < offsets.start && place.digest.len as usize <= SHARED_SPAN_BYTES;
        bytes += if is_cut && max_bytes > 1 { 0 } else { place.digest.len.max(1) as usize };
        is_wanted
    });
    spans.map(|(offsets, place)| Part::new(offsets.start.max(log.bounds().start)..offsets.end, place, files))
}

impl Part {
    fn new(offsets: Range<Offset>, place: Place, files: &Files) -> Part {
        let (incarnation, pos) = (files.get(place.file).incarnation, place.pos);
        Part {
            offsets,
            place,
            address: Address { incarnation, pos },
            bytes: if place.is_lost() { Bytes::Loaded(Ok(BufSlice::empty())) } else { Bytes::Missing },
        }
    }

    fn all(&self) -> Range<u32> {
        0..self.place.digest.len
    }

    fn damaged(&self, offsets: Range<Offset>) -> ReadError {
        ReadError::Damaged {
            from: offsets.start.max(self.offsets.start),
            to: offsets.end.min(self.offsets.end),
        }
    }

    /// Adds its batches at `wanted` to `out`, as long as there is `room`. The first always fits.
    fn collect(&self, wanted: &Range<Offset>, room: &mut usize, out: &mut Records) -> Result<(), ReadError> {
        let is_whole = |bytes: &[u8]| {
            !self.place.is_lost() && Digest::default().with_batches(bytes) == Some(self.place.digest)
        };
        let (bytes, is_trusted) = match &self.bytes {
            Bytes::Recent(bytes) => (bytes, true),
            Bytes::Loaded(Ok(bytes)) if is_whole(bytes) || Canary::StaleBatchIsServed.is_on() => {
                (bytes, false)
            }
            Bytes::Loaded(Err(error)) => return Err(ReadError::Disk(*error)),
            _ => return Err(self.damaged(self.offsets.clone())),
        };
        let (start, end) = (
            wanted.start.max(self.offsets.start),
            wanted.end.min(self.offsets.end),
        );
        let (mut taken, mut next, mut result) = (0..0, start, Ok(()));
        for (header, batch) in batch::batches(bytes).flatten() {
            if header.next_offset() <= start {
                taken = taken.end + batch.len()..taken.end + batch.len();
                continue;
            }
            if next >= end || (batch.len() > *room && !(taken.is_empty() && out.is_empty())) {
                break;
            }
            if !is_trusted && batch::check_crc(batch, header.crc).is_err() {
                result = Err(self.damaged(header.base_offset..header.next_offset()));
                break;
            }
            (taken.end, next) = (taken.end + batch.len(), header.next_offset().min(end));
            *room = room.saturating_sub(batch.len());
        }
        if !taken.is_empty() {
            out.push((bytes.slice(taken), start..next));
        }
        if next < end {
            *room = 0;
        }
        result
    }
}

impl Read {
    fn is_loaded(&self) -> bool {
        !self.parts.iter().any(|it| matches!(it.bytes, Bytes::Loading(_)))
    }

    /// The records up to the first that cannot be read. The next read then meets the error.
    fn records(&self) -> Result<Records, ReadError> {
        let (mut records, mut room) = (Records::new(), self.max_bytes);
        for part in &self.parts {
            match part.collect(&self.offsets, &mut room, &mut records) {
                Err(error) if records.is_empty() => return Err(error),
                Ok(()) if room > 0 => {}
                _ => break,
            }
        }
        Ok(records)
    }
}

impl Reader {
    pub(super) fn new(grain: u32, ahead_limit: usize) -> Reader {
        Reader {
            grain,
            ahead_limit,
            ..Reader::default()
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.reads.is_empty() && self.finished.is_empty()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.ahead.iter().map(|it| it.window.len as usize).sum()
    }

    pub(super) fn next_finished(&mut self) -> Option<(ReadId, Result<Records, ReadError>)> {
        self.finished.pop()
    }

    pub(super) fn next_wake(&self) -> Option<u64> {
        self.ahead.first().map(|it| it.until)
    }

    pub(super) fn expire(&mut self, now: Now) {
        self.ahead.retain(|it| now.mono < it.until);
    }

    /// Reads the log's records at `offsets`, which it has.
    pub(super) fn read(
        &mut self,
        now: impl FnOnce() -> Now,
        (number, log): (LogNumber, &Log),
        (offsets, max_bytes): (Range<Offset>, usize),
        sources: &mut Sources<'_>,
    ) -> Outcome {
        let max_bytes = max_bytes.min(MAX_LOADS * LOAD_BYTES as usize);
        let mut read = Read {
            parts: parts_of(log, offsets.clone(), max_bytes, sources.files).collect(),
            offsets,
            max_bytes,
            shortcut: None,
            is_repeated: false,
        };
        if self.find_in_memory(&mut read, sources) {
            return Outcome::Now(read.records());
        }
        let (Range { start, end }, next) = (read.offsets.clone(), read.parts.last().map(|it| it.offsets.end));
        if let [part] = &read.parts[..]
            && (start.plus(1) == end && part.offsets.end > part.offsets.start.plus(1))
            && (matches!(part.bytes, Bytes::Missing) && part.place.digest.len as usize > SHARED_SPAN_BYTES)
        {
            let len = part.place.digest.len;
            let table = len - max_table_bytes(len as usize) as u32..len;
            read.shortcut = Some(Box::new((Shortcut::Table(log.bounds().epoch_at(start)), table)));
        }
        let (first, bytes) = (
            read.parts[0].offsets.clone(),
            read.parts.iter().map(|it| it.all().len()).sum::<usize>(),
        );
        let is_single = start.plus(1) == end;
        let outcome = self.begin(read, sources.io);
        if let Some(next) = next.filter(|_| !is_single) {
            self.ahead.retain(|it| it.log != number || it.next > start);
            if self.cursors.len() >= MAX_CURSORS {
                self.cursors.clear();
            }
            // The last read may have stopped short of its last span.
            let before = self.cursors.insert(number, next);
            if before.is_some_and(|it| first.start <= it && it <= first.end && it < next) {
                self.read_ahead(now(), (number, log), (next, AHEAD_FACTOR * bytes), sources);
            }
        }
        outcome
    }

    /// Reads the batch of a large value.
    pub(super) fn read_value(&mut self, place: Place, sources: &mut Sources<'_>) -> Outcome {
        let offsets = Offset(0)..Offset(1);
        let mut read = Read {
            parts: SmallVec::from([Part::new(offsets.clone(), place, sources.files)]),
            offsets,
            max_bytes: usize::MAX,
            shortcut: None,
            is_repeated: false,
        };
        self.find_in_memory(&mut read, sources);
        self.begin(read, sources.io)
    }

    /// Returns whether all parts are recent.
    fn find_in_memory(&self, read: &mut Read, sources: &mut Sources<'_>) -> bool {
        for part in read.parts.iter_mut().filter(|it| !it.place.is_lost()) {
            let len = part.all().len();
            if let Some(bytes) = sources.journal.recent(part.address, len) {
                let is_trusted = !sources.journal.has_copied_damage();
                part.bytes = if is_trusted { Bytes::Recent(bytes) } else { Bytes::Loaded(Ok(bytes)) };
                continue;
            }
            let uses = sources.journal.end().address.incarnation.0 - part.address.incarnation.0;
            (sources.journal).on_miss(len, uses * u64::from(sources.files.get(part.place.file).len));
            if let Some(ahead) = self.ahead.iter().find(|it| it.window.covers(part)) {
                part.bytes = match &ahead.bytes {
                    Some(bytes) => Bytes::Loaded(Ok(ahead.window.slice(bytes, part, part.all()))),
                    None => Bytes::Loading(ahead.load),
                };
            }
        }
        read.parts.iter().all(|it| matches!(it.bytes, Bytes::Recent(_)))
    }

    fn load(&mut self, window: Window, io: &mut Io) -> LoadId {
        self.last_id += 1;
        let (id, pos, len) = (LoadId(self.last_id), window.start.pos.into(), window.len as usize);
        self.loads.insert(id, (window, SmallVec::new()));
        io.submit_to(window.file, Job::Load(id), |file| DiskOp::Read { file, pos, len });
        id
    }

    /// The next window for the missing parts from `first` on, and the end of the parts that it reaches.
    fn window_from(&self, parts: &[Part], first: usize) -> (Window, usize) {
        let window_of = |part: &Part| Window::around(part, part.all(), self.grain);
        let mut window = window_of(&parts[first]);
        let joins = |it: &&Part| matches!(it.bytes, Bytes::Missing) && window.extend(window_of(it));
        let end = first + 1 + parts[first + 1..].iter().take_while(joins).count();
        (window, end)
    }

    fn load_missing(&mut self, read: &mut Read, io: &mut Io) {
        if let Some((_, within)) = read.shortcut.as_deref() {
            let window = Window::around(&read.parts[0], within.clone(), self.grain);
            read.parts[0].bytes = Bytes::Loading(self.load(window, io));
        }
        let (mut at, mut loads) = (0, 0);
        while let Some(skipped) = read.parts[at..]
            .iter()
            .position(|it| matches!(it.bytes, Bytes::Missing))
        {
            if loads == MAX_LOADS {
                return read.parts.truncate(at + skipped);
            }
            let (window, end) = self.window_from(&read.parts, at + skipped);
            let id = self.load(window, io);
            read.parts[at + skipped..end]
                .iter_mut()
                .for_each(|it| it.bytes = Bytes::Loading(id));
            (at, loads) = (end, loads + 1);
        }
    }

    fn begin(&mut self, read: Read, io: &mut Io) -> Outcome {
        self.last_id += 1;
        let id = ReadId(self.last_id);
        self.advance(id, read, io)
            .map_or(Outcome::Later(id), Outcome::Now)
    }

    /// Returns the result, or has the read wait for the disk.
    fn advance(&mut self, id: ReadId, mut read: Read, io: &mut Io) -> Option<Result<Records, ReadError>> {
        self.load_missing(&mut read, io);
        if read.is_loaded() {
            let result = read.records();
            // The damage may have been in memory.
            if result.is_ok()
                || read.parts[0].place.is_lost()
                || std::mem::replace(&mut read.is_repeated, true)
            {
                return Some(result);
            }
            read.parts.truncate(1);
            read.parts[0].bytes = Bytes::Missing;
            return self.advance(id, read, io);
        }
        for part in &read.parts {
            if let Bytes::Loading(load) = part.bytes
                && let Some((_, reads)) = self
                    .loads
                    .get_mut(&load)
                    .filter(|(_, reads)| !reads.contains(&id))
            {
                reads.push(id);
            }
        }
        self.reads.insert(id, read);
        None
    }

    fn read_ahead(
        &mut self,
        now: Now,
        (number, log): (LogNumber, &Log),
        (from, bytes): (Offset, usize),
        sources: &mut Sources<'_>,
    ) {
        let (bytes, end) = (bytes.min(self.ahead_limit / 2), log.bounds().end);
        let is_needed = |part: &Part| {
            let is_stored = matches!(part.bytes, Bytes::Missing) && part.offsets.start >= from;
            is_stored
                && !self.ahead.iter().any(|it| it.window.covers(part))
                && sources.journal.recent(part.address, 0).is_none()
        };
        let parts = Vec::from_iter(parts_of(log, from..end, bytes, sources.files).filter(is_needed));
        let mut at = 0;
        while at < parts.len() && self.ahead.len() < MAX_AHEAD && self.memory_bytes() < self.ahead_limit {
            let (window, end) = self.window_from(&parts, at);
            let load = self.load(window, sources.io);
            self.ahead.push(Ahead {
                log: number,
                next: parts[end - 1].offsets.end,
                window,
                load,
                bytes: None,
                until: now.after_ms(AHEAD_MS),
            });
            at = end;
        }
    }

    pub(super) fn on_loaded(&mut self, load: LoadId, result: Result<Done, DiskError>, io: &mut Io) {
        let Some((window, reads)) = self.loads.remove(&load) else {
            return;
        };
        let bytes = result.map(|done| if let Done::Read(bytes) = done { bytes } else { BufSlice::empty() });
        self.ahead.retain_mut(|it| {
            if it.load == load {
                it.bytes = bytes.clone().ok();
            }
            it.load != load || it.bytes.is_some()
        });
        for id in reads {
            let Some(mut read) = self.reads.remove(&id) else {
                continue;
            };
            let result = match read.shortcut.take() {
                Some(shortcut) => {
                    let found = bytes
                        .as_ref()
                        .ok()
                        .map(|it| window.slice(it, &read.parts[0], shortcut.1.clone()));
                    read.parts[0].bytes = Bytes::Missing;
                    found
                        .and_then(|it| take_shortcut(&mut read, shortcut.0, &it))
                        .map(Ok)
                }
                None => {
                    for part in read
                        .parts
                        .iter_mut()
                        .filter(|it| matches!(it.bytes, Bytes::Loading(it) if it == load))
                    {
                        part.bytes =
                            Bytes::Loaded(bytes.clone().map(|it| window.slice(&it, part, part.all())));
                    }
                    None
                }
            };
            let result = result.or_else(|| self.advance(id, read, io));
            self.finished.extend(result.map(|it| (id, it)));
        }
    }
}

/// Returns the record, or gives the read its next shortcut if there is one.
fn take_shortcut(read: &mut Read, shortcut: Shortcut, bytes: &[u8]) -> Option<Records> {
    let (part, offset) = (&read.parts[0], read.offsets.start);
    match shortcut {
        Shortcut::Table(epoch) => {
            let table = PieceTable::decode(bytes, part.offsets.end, epoch)?;
            let is_own = Digest::default().with_batch(table.label(), table.size()) == part.place.digest;
            let piece = table
                .locate(offset)
                .filter(|_| is_own || Canary::PieceTableIsTrusted.is_on())?;
            read.shortcut = Some(Box::new((
                Shortcut::Piece(table),
                piece.start as u32..piece.end as u32,
            )));
            None
        }
        Shortcut::Piece(table) => {
            let (batch, _) = table.batch_of(offset, bytes)?;
            Some(SmallVec::from([(batch, read.offsets.clone())]))
        }
    }
}
