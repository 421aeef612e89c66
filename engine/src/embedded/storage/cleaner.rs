//! Empties a journal file by copying what it still holds to the journal's end. Adjacent small spans of a log become one.

use std::collections::VecDeque;
use std::ops::Range;

use super::files::{File, Files, State, Totals};
use super::format::{Address, Digest, Edit, FileNo, LogNumber};
use super::index::{Index, Log, Place, SHARED_SPAN_BYTES};
use super::io::{Io, Job};
use crate::canary::Canary;
use crate::formats::batch::{self, pieces};
use crate::io::buf::BufSlice;
use crate::io::{DiskError, DiskOp, Done};
use crate::types::Offset;

const READ_BYTES: u32 = 1 << 20;

/// A span, by its base, or a value.
#[derive(Debug, Clone, Copy)]
struct Item {
    log: LogNumber,
    base: Option<Offset>,
    place: Place,
}

impl Item {
    /// The records that it has now, or none for a value. `None` if it is gone.
    fn offsets(&self, log: &Log) -> Option<Range<Offset>> {
        match self.base {
            Some(base) => {
                let (offsets, place) = log.spans_from(base).next()?;
                (offsets.start == base && place == self.place).then_some(offsets)
            }
            None => (log.value_place() == Some(self.place)).then_some(Offset(0)..Offset(0)),
        }
    }
}

/// The next entry that the cleaner has for the journal.
#[derive(Debug)]
pub(super) struct Relocation {
    pub(super) log: LogNumber,
    pub(super) edit: Edit,
    pub(super) bytes: Vec<u8>,
    pub(super) is_damaged: bool,
    items: usize,
}

#[derive(Debug)]
struct Pass {
    file: FileNo,
    /// By position.
    unread: VecDeque<Item>,
    /// Those of the last read, by log and base.
    read: VecDeque<Item>,
    /// Where that began, and its bytes once they are there.
    window: (u32, Option<BufSlice>),
}

#[derive(Debug, Default)]
pub(super) struct Cleaner {
    pass: Option<Pass>,
    /// Its last read gave damaged bytes. They are copied only if the next one does too.
    suspect: Option<FileNo>,
    unreadable: Vec<FileNo>,
    /// The totals at which the last search found no file, and whether the disk was full.
    searched_at: Option<(Totals, bool)>,
}

impl Cleaner {
    pub(super) fn is_idle(&self) -> bool {
        self.pass.is_none()
    }

    pub(super) fn can_read(&self, file: FileNo) -> bool {
        !self.unreadable.contains(&file)
    }

    /// The file that is cheapest to empty, if one before `durable` is worth it. On a full disk, the copies must fit into `room`.
    pub(super) fn choose(&mut self, files: &Files, durable: Address, room: Option<u64>) -> Option<FileNo> {
        let state = Some((files.totals(), room.is_some()));
        if self.searched_at == state {
            return None;
        }
        let is_worthwhile = |file: &File| match room {
            None => file.live <= file.len / 2,
            // What is unused at its end would be so again.
            Some(room) => {
                let gains = file.live <= file.len / 3 || file.used.saturating_sub(file.live) >= file.len / 8;
                gains && u64::from(file.live + file.live / 8) <= room
            }
        };
        let suits = |(number, file): &(FileNo, &File)| {
            file.state == State::Sealed && file.live > 0 && is_worthwhile(file) && self.can_read(*number)
        };
        let share = |(_, file): &(FileNo, &File)| (u64::from(file.live) << 20) / u64::from(file.len.max(1));
        let found = files
            .iter()
            .filter(suits)
            .min_by_key(share)
            .map(|(number, _)| number);
        self.searched_at = state.filter(|_| found.is_none());
        found.filter(|it| files.get(*it).end() <= durable)
    }

    pub(super) fn begin(&mut self, file: FileNo, index: &Index, grain: u32, io: &mut Io) {
        let mut items = Vec::new();
        for (log, state) in index.logs() {
            let spans = state
                .spans_from(Offset(0))
                .map(|(offsets, place)| (Some(offsets.start), place));
            let all = spans.chain(state.value_place().map(|place| (None, place)));
            let here = all.filter(|(_, place)| place.file == file && !place.is_lost());
            items.extend(here.map(|(base, place)| Item { log, base, place }));
        }
        items.sort_unstable_by_key(|it| it.place.pos);
        self.pass = Some(Pass {
            file,
            unread: items.into(),
            read: VecDeque::new(),
            window: (0, None),
        });
        self.read_next(grain, io);
    }

    /// Gives up a pass whose next copy has no room, until the files change.
    pub(super) fn abandon(&mut self, files: &Files) {
        (self.pass, self.searched_at) = (None, Some((files.totals(), true)));
    }

    fn read_next(&mut self, grain: u32, io: &mut Io) {
        let Some(pass) = self.pass.as_mut().filter(|it| !it.unread.is_empty()) else {
            self.pass = None;
            return;
        };
        let pos = pass.unread[0].place.pos / grain * grain;
        let count = (pass
            .unread
            .partition_point(|it| it.place.end() <= pos + READ_BYTES))
        .max(1);
        let len = (pass.unread[count - 1].place.end().next_multiple_of(grain) - pos) as usize;
        pass.read = pass.unread.drain(..count).collect();
        pass.read
            .make_contiguous()
            .sort_unstable_by_key(|it| (it.log, it.base));
        pass.window = (pos, None);
        let pos = pos.into();
        io.submit_to(pass.file, Job::Cleaner, |file| DiskOp::Read { file, pos, len });
    }

    pub(super) fn on_read(&mut self, result: Result<Done, DiskError>) {
        let Some(pass) = &mut self.pass else { return };
        let has_all = |bytes: &BufSlice| {
            pass.read
                .iter()
                .all(|it| (it.place.end() - pass.window.0) as usize <= bytes.len())
        };
        match result {
            Ok(Done::Read(bytes)) if has_all(&bytes) => pass.window.1 = Some(bytes),
            failed => {
                let (path, error) = (super::path_of(pass.file), failed.err());
                tracing::warn!(
                    path,
                    ?error,
                    "cannot read this journal file, so it keeps its space until the engine is opened again"
                );
                self.unreadable.push(pass.file);
                self.pass = None;
            }
        }
    }

    /// [`Cleaner::relocated`] follows, unless the journal has no room.
    pub(super) fn next(&mut self, index: &Index, grain: u32, io: &mut Io) -> Option<Relocation> {
        let pass = self.pass.as_mut().filter(|it| it.window.1.is_some())?;
        let is_gone = |it: &mut Item| index.log(it.log).and_then(|log| it.offsets(log)).is_none();
        while pass.read.pop_front_if(is_gone).is_some() {}
        let Some(found) = pass.next(index) else {
            self.read_next(grain, io);
            return None;
        };
        if found.is_damaged && self.suspect.replace(pass.file) != Some(pass.file) {
            self.pass = None;
            return None;
        }
        Some(found)
    }

    pub(super) fn relocated(&mut self, relocation: &Relocation) {
        if let Some(pass) = &mut self.pass {
            pass.read.drain(..relocation.items);
        }
    }
}

impl Pass {
    fn bytes_of(&self, item: &Item) -> &[u8] {
        let (pos, bytes) = &self.window;
        &bytes.as_deref().unwrap_or_default()
            [(item.place.pos - pos) as usize..(item.place.end() - pos) as usize]
    }

    fn is_intact(&self, item: &Item) -> bool {
        let (digest, bytes) = (item.place.digest, self.bytes_of(item));
        digest.is_completed_by(Digest::default(), bytes) || Canary::CleanerSkipsDamage.is_on()
    }

    fn next(&self, index: &Index) -> Option<Relocation> {
        let first = self.read.front()?;
        let log = index.log(first.log)?;
        let Range {
            start: base,
            end: mut next,
        } = first.offsets(log)?;
        let is_damaged = !self.is_intact(first);
        let (mut bytes, mut digest, mut items) = (Vec::new(), first.place.digest, 1);
        if is_damaged || first.base.is_none() {
            bytes.extend_from_slice(self.bytes_of(first));
        } else {
            copy_records(self.bytes_of(first), log.bounds().start..next, &mut bytes);
            while let Some(item) = self
                .read
                .get(items)
                .filter(|it| (it.log, it.base) == (first.log, Some(next)))
                && bytes.len() + item.place.digest.len as usize <= SHARED_SPAN_BYTES
                && let Some(offsets) = item.offsets(log).filter(|_| self.is_intact(item))
            {
                (next, items) = (offsets.end, items + 1);
                copy_records(self.bytes_of(item), offsets, &mut bytes);
            }
            digest = Digest::default().with_batches(&bytes).unwrap_or_default();
        }
        Some(Relocation {
            log: first.log,
            edit: first
                .base
                .map_or(Edit::MoveValue(digest), |_| Edit::Move { base, next, digest }),
            bytes,
            is_damaged,
            items,
        })
    }
}

/// Adds the intact batches that have some of `offsets`. One that a truncation has cut loses the later records.
fn copy_records(batches: &[u8], offsets: Range<Offset>, out: &mut Vec<u8>) {
    for (header, bytes) in batch::batches(batches).flatten() {
        if header.next_offset() <= offsets.start || header.base_offset >= offsets.end {
            continue;
        }
        if header.next_offset() <= offsets.end {
            out.extend_from_slice(bytes);
            continue;
        }
        let records = batch::records(bytes).into_iter().flatten().flatten();
        let kept = Vec::from_iter(records.take_while(|it| it.offset < offsets.end));
        let shorter = pieces::encode_copies(&kept)
            .ok()
            .flatten()
            .expect("they were one batch")
            .bytes;
        let (at, mut new) = (out.len(), batch::peek(&shorter).expect("it was just encoded"));
        out.extend_from_slice(&shorter);
        let epoch = header.leader_epoch.unwrap_or_default();
        batch::stamp(&mut out[at..], &mut new, header.base_offset, epoch, None);
    }
}
