//! The logs in memory: their offsets, epochs and values, and where their batches lie in the journal.
//!
//! A change and its replay apply the same [`Edit`]. After an accepted loss, an edit may not fit its log, so none is ever refused here.

use std::collections::VecDeque;
use std::ops::Range;

use foldhash::HashMap;
use smallvec::SmallVec;

use super::files::Files;
use super::format::{self, Digest, Edit, FileNo, LogNumber, SmallValue, number, put_number, small_number};
use super::journal::Seq;
use crate::formats::epochs::{EpochEnd, EpochTable};
use crate::types::{LeaderEpoch, Offset};

/// The most that each takes in a snapshot.
pub(crate) const LOG_BYTES: u64 = 64;
pub(crate) const SPAN_BYTES: u64 = 24;
pub(crate) const EPOCH_BYTES: u64 = 16;
/// Batches share a span up to this size. A read of one of them reads all.
pub(super) const SHARED_SPAN_BYTES: usize = 32 << 10;

/// Bytes in a journal file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) file: FileNo,
    pub(super) pos: u32,
    pub(super) digest: Digest,
}

impl Place {
    pub(super) fn end(self) -> u32 {
        self.pos + self.digest.len
    }

    pub(super) fn is_lost(self) -> bool {
        self.digest.len == 0
    }

    fn encode(self, out: &mut Vec<u8>) {
        self.digest.encode(out);
        if !self.is_lost() {
            put_number(out, self.file.0.into());
            put_number(out, self.pos.into());
        }
    }

    fn decode(input: &mut &[u8]) -> Option<Place> {
        let digest = Digest::decode(input)?;
        let mut field = || if digest.len == 0 { Some(0) } else { small_number(input) };
        let (file, pos) = (FileNo(field()?), field()?);
        Some(Place { file, pos, digest })
    }
}

/// Adjacent batches of a log. Their records count up to the next span's base; a truncation may have left later ones.
#[derive(Debug, Clone, Copy)]
struct Span {
    base: Offset,
    place: Place,
}

#[derive(Debug, Default)]
enum Value {
    #[default]
    None,
    /// With the file that has its entry.
    Small(SmallValue, FileNo),
    /// With its bytes, unless they have yet to be read.
    Large(Place, Option<Box<[u8]>>),
}

/// What decides whether a change of a log is valid.
#[derive(Debug, Clone)]
pub(crate) struct Bounds {
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    /// Never empty. It reaches back to the record before the start, in whose epoch a truncation to the start continues.
    epochs: EpochTable,
}

impl Bounds {
    fn empty(start: Offset, epoch: LeaderEpoch) -> Bounds {
        let mut epochs = EpochTable::new(usize::MAX);
        let first = Offset(start.0.saturating_sub(1));
        epochs.assign(epoch, first).expect("the table is empty");
        Bounds {
            start,
            end: start,
            epochs,
        }
    }

    /// A copy that is cheap, for checks that need no epoch.
    pub(crate) fn without_epochs(&self) -> Bounds {
        let epochs = EpochTable::new(usize::MAX);
        Bounds { epochs, ..*self }
    }

    pub(crate) fn epoch(&self) -> LeaderEpoch {
        self.epochs.last().map(|it| it.epoch).unwrap_or_default()
    }

    pub(super) fn epoch_at(&self, offset: Offset) -> LeaderEpoch {
        self.epochs.epoch_at(offset).unwrap_or_default()
    }

    pub(crate) fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        match self.epochs.end_offset_for(epoch, self.end) {
            EpochEnd::Known { epoch, end } => Some((epoch, end.max(self.start))),
            EpochEnd::Older { .. } | EpochEnd::Empty => None,
        }
    }

    fn restart(&mut self, start: Offset, epoch: LeaderEpoch) {
        *self = Bounds::empty(start, epoch);
    }

    pub(crate) fn apply(&mut self, edit: &Edit) {
        match *edit {
            Edit::Append { next, .. } | Edit::Extend { next, .. } => self.end = next,
            Edit::Truncate(offset) if offset < self.start || offset == Offset(0) => {
                self.restart(offset, LeaderEpoch(0));
            }
            Edit::Truncate(offset) => {
                self.end = self.end.min(offset);
                self.epochs.truncate_from_end(offset);
            }
            Edit::Trim(offset) if offset <= self.end => {
                self.start = self.start.max(offset);
                if self.epochs.len() > 1 {
                    self.epochs
                        .truncate_from_start(Offset(offset.0.saturating_sub(1)));
                }
            }
            Edit::Trim(offset) | Edit::Reset(offset) => self.restart(offset, self.epoch()),
            Edit::StartEpoch(epoch) => _ = self.epochs.assign(epoch, self.end),
            _ => {}
        }
    }
}

#[derive(Debug)]
pub(crate) struct Log {
    bounds: Bounds,
    spans: VecDeque<Span>,
    /// Of all spans.
    bytes: u64,
    value: Value,
    is_fenced: bool,
    /// The frame of its last change that was not an append.
    settled: Seq,
    /// The later frames with appends that may not be durable yet, each with the log's end before it.
    unsynced: SmallVec<(Seq, Offset), 2>,
}

impl Log {
    fn new(bounds: Bounds) -> Log {
        Log {
            bounds,
            spans: VecDeque::new(),
            bytes: 0,
            value: Value::None,
            is_fenced: false,
            settled: Seq::default(),
            unsynced: SmallVec::new(),
        }
    }

    pub(crate) fn bounds(&self) -> &Bounds {
        &self.bounds
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.is_fenced
    }

    /// The frame from which on its start, epochs and value are the durable ones.
    pub(crate) fn settled(&self) -> Seq {
        self.settled
    }

    /// The frame of its last change.
    pub(crate) fn changed(&self) -> Seq {
        self.unsynced.last().map_or(self.settled, |(seq, _)| *seq)
    }

    /// Its end once `durable` and the [settled](Self::settled) frame are durable.
    pub(crate) fn durable_end(&self, durable: Seq) -> Offset {
        let first = self.unsynced.iter().find(|(seq, _)| *seq > durable);
        first.map_or(self.bounds.end, |(_, end)| *end)
    }

    /// Estimates the size of the records below `end`.
    pub(crate) fn bytes_below(&self, end: Offset) -> u64 {
        let later = self.spans.iter().rev().take_while(|it| it.base >= end);
        let later: u64 = later.map(|it| u64::from(it.place.digest.len)).sum();
        let trimmed = self.spans_from(Offset(0)).next().map_or(0, |(offsets, place)| {
            let share = self.bounds.start.0.saturating_sub(offsets.start.0);
            u64::from(place.digest.len).saturating_mul(share) / (offsets.end.0 - offsets.start.0)
        });
        self.bytes.saturating_sub(later + trimmed)
    }

    /// `None` if its value has to be read first.
    pub(crate) fn value(&self) -> Option<Option<&[u8]>> {
        match &self.value {
            Value::None => Some(None),
            Value::Small(bytes, _) => Some(Some(bytes)),
            Value::Large(_, bytes) => bytes.as_deref().map(Some),
        }
    }

    /// What its value takes in a snapshot, and in the journal's files.
    pub(crate) fn value_bytes(&self) -> (usize, usize) {
        match &self.value {
            Value::None => (0, 0),
            Value::Small(bytes, _) => (bytes.len(), 0),
            Value::Large(place, _) => (0, place.digest.len as usize),
        }
    }

    pub(super) fn value_place(&self) -> Option<Place> {
        match self.value {
            Value::Large(place, _) => Some(place),
            _ => None,
        }
    }

    fn position_of(&self, offset: Offset) -> usize {
        match self.spans.back() {
            Some(last) if last.base <= offset => self.spans.len() - 1,
            _ => (self.spans.partition_point(|it| it.base <= offset)).saturating_sub(1),
        }
    }

    fn end_of(&self, position: usize) -> Offset {
        self.spans.get(position + 1).map_or(self.bounds.end, |it| it.base)
    }

    /// The span with `offset` and the later ones.
    pub(super) fn spans_from(&self, offset: Offset) -> impl Iterator<Item = (Range<Offset>, Place)> {
        let positions = self.position_of(offset)..self.spans.len();
        positions.map(|at| (self.spans[at].base..self.end_of(at), self.spans[at].place))
    }

    /// Its last span, if a batch at this place of frame `seq` would continue it.
    pub(super) fn span_before(&self, seq: Seq, file: FileNo, pos: u32) -> Option<Digest> {
        let last = self.spans.back()?.place;
        let is_whole = self.unsynced.last().is_some_and(|(it, _)| *it == seq) && !last.is_lost();
        (is_whole && (last.file, last.end()) == (file, pos)).then_some(last.digest)
    }

    fn snapshot_bytes(&self) -> u64 {
        let tables = EPOCH_BYTES * self.bounds.epochs.len() as u64 + SPAN_BYTES * self.spans.len() as u64;
        LOG_BYTES + tables + self.value_bytes().0 as u64
    }

    fn push(&mut self, span: Span, files: &mut Files) {
        files.add_live(span.place);
        self.bytes += u64::from(span.place.digest.len);
        self.spans.push_back(span);
    }

    /// The last span grows to `place`. It has ended at `end`.
    fn extend(&mut self, end: Offset, place: Place, files: &mut Files) {
        let is_front = |it: &&mut Span| (it.place.file, it.place.pos) == (place.file, place.pos);
        let Some(last) = self.spans.back_mut().filter(is_front) else {
            return self.push(Span { base: end, place }, files);
        };
        let mut added = place;
        added.digest.len -= std::mem::replace(&mut last.place, place).digest.len;
        files.add_live(added);
        self.bytes += u64::from(added.digest.len);
    }

    /// Removes the spans of the records that are gone. It had `before`.
    fn remove_deleted(&mut self, before: Range<Offset>, keeps_any: bool, files: &mut Files) {
        let Bounds { start, end, .. } = self.bounds;
        let mut remove = |span: Span| {
            files.taint(span.place.file);
            files.remove_live(span.place);
            u64::from(span.place.digest.len)
        };
        let mut cut_at = before.end;
        while let Some(span) = self
            .spans
            .pop_back_if(|it| !keeps_any || start == end || it.base >= end)
        {
            (cut_at, self.bytes) = (span.base, self.bytes - remove(span));
        }
        while self.spans.get(1).is_some_and(|it| it.base <= start)
            && let Some(span) = self.spans.pop_front()
        {
            self.bytes -= remove(span);
        }
        let first = (self.spans.front()).filter(|it| it.base < start && before.start < start);
        let last = self.spans.back().filter(|_| end < cut_at);
        first
            .into_iter()
            .chain(last)
            .for_each(|it| files.taint(it.place.file));
        if self.spans.capacity() > 4 * self.spans.len() + 64 {
            self.spans.shrink_to(2 * self.spans.len());
        }
    }

    fn replace(&mut self, offsets: Range<Offset>, place: Place, files: &mut Files) {
        let first = self.position_of(offsets.start);
        let last = self.position_of(Offset(offsets.end.0.saturating_sub(1)));
        if self.spans.get(first).is_none_or(|it| it.base != offsets.start) || self.end_of(last) != offsets.end
        {
            return;
        }
        files.add_live(place);
        self.bytes += u64::from(place.digest.len);
        let replaced = std::mem::replace(&mut self.spans[first].place, place);
        let merged = self.spans.drain(first + 1..=last).map(|it| it.place);
        for old in merged.chain([replaced]) {
            files.remove_live(old);
            self.bytes -= u64::from(old.digest.len);
        }
    }

    fn set_value(&mut self, value: Value, files: &mut Files) {
        let old = self.value_place();
        self.value = value;
        self.value_place().into_iter().for_each(|it| files.add_live(it));
        old.into_iter().for_each(|it| files.remove_live(it));
    }

    /// The records between its end and `base` can differ only after an accepted loss.
    fn continue_at(&mut self, base: Offset, at: (FileNo, u32), files: &mut Files) {
        let (end, digest) = (self.bounds.end, Digest::default());
        if base < end {
            self.apply(Edit::Truncate(base), at, files);
        } else if base > end {
            let (base, next) = (end, base);
            self.apply(Edit::Append { base, next, digest }, at, files);
        }
    }

    fn apply(&mut self, edit: Edit, (file, pos): (FileNo, u32), files: &mut Files) {
        let place = |digest| Place { file, pos, digest };
        if let Edit::Append { base, .. } = edit {
            self.continue_at(base, (file, pos), files);
        }
        let before = self.bounds.start..self.bounds.end;
        self.bounds.apply(&edit);
        match edit {
            Edit::Append { base, digest, .. } => {
                let place = place(digest);
                self.push(Span { base, place }, files);
            }
            Edit::Extend { digest, .. } => self.extend(before.end, place(digest), files),
            Edit::Move { base, next, digest } => self.replace(base..next, place(digest), files),
            Edit::Truncate(_) | Edit::Trim(_) => self.remove_deleted(before, true, files),
            Edit::Reset(_) => self.remove_deleted(before, false, files),
            Edit::SetValue(bytes) => self.set_value(Value::Small(bytes, file), files),
            Edit::SetLargeValue(digest) => self.set_value(Value::Large(place(digest), None), files),
            Edit::MoveValue(digest) => {
                if let Value::Large(_, bytes) = &mut self.value {
                    let moved = Value::Large(place(digest), bytes.take());
                    self.set_value(moved, files);
                }
            }
            Edit::Delete => self.clear(files),
            Edit::Fence => self.is_fenced = true,
            Edit::Create | Edit::StartEpoch(_) => {}
        }
    }

    fn clear(&mut self, files: &mut Files) {
        self.remove_deleted(self.bounds.start..self.bounds.end, false, files);
        match self.value {
            Value::None => {}
            Value::Small(_, file) => files.taint_with_value(file),
            Value::Large(place, _) => files.taint(place.file),
        }
        self.set_value(Value::None, files);
    }

    fn note_change(&mut self, edit: &Edit, seq: Seq, durable: Seq) {
        match edit {
            Edit::Move { .. } | Edit::MoveValue(_) => {}
            Edit::Append { .. } | Edit::Extend { .. } => {
                if self.unsynced.last().is_none_or(|(last, _)| *last < seq) {
                    self.unsynced.retain(|(it, _)| *it > durable);
                    self.unsynced.push((seq, self.bounds.end));
                }
            }
            _ => {
                self.settled = seq;
                self.unsynced.clear();
            }
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let base = self.spans.front().map_or(self.bounds.end, |it| it.base);
        let counts = [self.bounds.epochs.len(), self.spans.len(), self.is_fenced.into()];
        let numbers = counts
            .map(|it| it as u64)
            .into_iter()
            .chain([self.bounds.start.0, base.0]);
        numbers.for_each(|it| put_number(out, it));
        for entry in self.bounds.epochs.iter() {
            put_number(out, entry.epoch.0.into());
            put_number(out, entry.start.0);
        }
        for (offsets, place) in self.spans_from(Offset(0)) {
            put_number(out, offsets.end.0 - offsets.start.0);
            place.encode(out);
        }
        match &self.value {
            Value::None => out.push(0),
            Value::Small(bytes, file) => {
                out.push(1);
                format::put_bytes(out, bytes);
                put_number(out, file.0.into());
            }
            Value::Large(place, _) => {
                out.push(2);
                place.encode(out);
            }
        }
    }

    fn decode(input: &mut &[u8], files: &mut Files) -> Option<Log> {
        let (epochs, spans, is_fenced) = (number(input)?, number(input)?, number(input)? == 1);
        let mut log = Log::new(Bounds {
            start: Offset(number(input)?),
            end: Offset(number(input)?),
            epochs: EpochTable::new(usize::MAX),
        });
        log.is_fenced = is_fenced;
        for _ in 0..epochs {
            let (epoch, start) = (LeaderEpoch(small_number(input)?), Offset(number(input)?));
            log.bounds.epochs.assign(epoch, start).ok()?;
        }
        log.spans.reserve_exact(input.len().min(spans as usize));
        for _ in 0..spans {
            let (base, records) = (log.bounds.end, number(input)?);
            let place = Place::decode(input)?;
            log.bounds.end = base.plus(records);
            log.push(Span { base, place }, files);
        }
        let value = match input.split_off_first()? {
            0 => Value::None,
            1 => Value::Small(format::bytes(input)?.into(), FileNo(small_number(input)?)),
            _ => Value::Large(Place::decode(input)?, None),
        };
        log.set_value(value, files);
        Some(log)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Index {
    logs: HashMap<LogNumber, Log>,
    /// The most that they take in a snapshot.
    snapshot_bytes: u64,
    last_deletion: Seq,
}

impl Index {
    pub(crate) fn log(&self, number: LogNumber) -> Option<&Log> {
        self.logs.get(&number)
    }

    pub(crate) fn logs(&self) -> impl Iterator<Item = (LogNumber, &Log)> {
        self.logs.iter().map(|(number, log)| (*number, log))
    }

    /// The frame from which on a log that is missing here is durably so.
    pub(crate) fn last_deletion(&self) -> Seq {
        self.last_deletion
    }

    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes
    }

    /// Applies an entry of the frame `seq`. Its span or value begins `at` that position of the frame's file.
    pub(super) fn apply(
        &mut self,
        number: LogNumber,
        edit: Edit,
        at: (FileNo, u32),
        (seq, durable): (Seq, Seq),
        files: &mut Files,
    ) {
        let log = self.logs.entry(number).or_insert_with(|| {
            let log = Log::new(Bounds::empty(Offset(0), LeaderEpoch(0)));
            self.snapshot_bytes += log.snapshot_bytes();
            log
        });
        self.snapshot_bytes -= log.snapshot_bytes();
        let is_deleted = edit == Edit::Delete;
        log.note_change(&edit, seq, durable);
        log.apply(edit, at, files);
        if is_deleted {
            self.last_deletion = seq;
            self.logs.remove(&number);
        } else {
            self.snapshot_bytes += log.snapshot_bytes();
        }
    }

    /// Gives up the spans and values of a missing file.
    pub(super) fn lose(&mut self, file: FileNo, files: &mut Files) {
        for log in self.logs.values_mut() {
            let value = if let Value::Large(place, _) = &mut log.value { Some(place) } else { None };
            let places = log.spans.iter_mut().map(|it| &mut it.place).chain(value);
            for place in places.filter(|it| it.file == file) {
                files.remove_live(*place);
                place.digest = Digest::default();
            }
            log.bytes = log.spans.iter().map(|it| u64::from(it.place.digest.len)).sum();
        }
    }

    /// Keeps the bytes of a large value in memory, unless the log has another by now.
    pub(super) fn keep_value(&mut self, number: LogNumber, digest: Digest, bytes: Box<[u8]>) {
        if let Some(Value::Large(place, kept)) = self.logs.get_mut(&number).map(|it| &mut it.value)
            && place.digest == digest
        {
            *kept = Some(bytes);
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.logs.len() as u64);
        for (number, log) in &self.logs {
            let before = out.len();
            put_number(out, number.0.into());
            log.encode(out);
            debug_assert!((out.len() - before) as u64 <= log.snapshot_bytes());
        }
    }

    pub(super) fn decode(input: &mut &[u8], files: &mut Files) -> Option<Index> {
        let (mut index, count) = (Index::default(), number(input)?);
        index.logs.reserve(input.len().min(count as usize));
        for _ in 0..count {
            let (number, log) = (LogNumber(small_number(input)?), Log::decode(input, files)?);
            index.snapshot_bytes += log.snapshot_bytes();
            index.logs.insert(number, log);
        }
        Some(index)
    }
}
