//! The table of journal files: what each holds, and which may be written next.
//!
//! Invariants:
//!
//! - A file is reused only when neither of the two newest snapshots needs it.
//! - The two *reserve* files never hold a batch. So snapshots alone free them, and a full disk takes trims for ever.

use super::format::{Address, FileNo, Incarnation, number, put_number, small_number};
use super::index::Place;
use crate::canary::Canary;

pub(super) const RESERVES: [FileNo; 2] = [FileNo(0), FileNo(1)];
pub(super) const RESERVE_BYTES: u32 = 512 << 10;
pub(super) const MIN_FILE_BYTES: u32 = 1 << 20;

/// Who asks for room. A later one gets more of the last space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Claim {
    /// A change that makes the logs larger.
    Growth,
    /// One that does not, and that a full disk should take.
    Upkeep,
    Cleaner,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum State {
    /// It has no space, and may not exist.
    #[default]
    Vacant,
    Free,
    Current,
    Sealed,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct File {
    pub(super) state: State,
    pub(super) len: u32,
    pub(super) incarnation: Incarnation,
    /// Where its frames end, once it is sealed.
    pub(super) used: u32,
    /// The bytes of its spans and values.
    pub(super) live: u32,
    /// Nothing was ever written to its space, so a synced write there needs a commit of the file system.
    pub(super) is_blank: bool,
    /// Its frames have deleted records.
    pub(super) is_tainted: bool,
    /// The oldest use that has left bytes beyond its frames, and where those end.
    pub(super) residue: Option<(Incarnation, u32)>,
}

impl File {
    /// Of its frames, once it is sealed.
    pub(super) fn end(&self) -> Address {
        Address {
            incarnation: self.incarnation,
            pos: self.used,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.state == State::Sealed && self.live == 0
    }
}

/// Sums over the files that are not reserves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) capacity: u64,
    pub(super) free: u64,
    /// Of sealed files that only wait for snapshots.
    pub(super) empty: u64,
    /// What the other sealed files hold, and what they waste.
    pub(super) live: u64,
    pub(super) garbage: u64,
}

impl Totals {
    fn count(&mut self, file: &File, change: impl Fn(&mut u64, u64)) {
        let (len, live) = (u64::from(file.len), u64::from(file.live));
        change(&mut self.capacity, len);
        match file.state {
            State::Free => change(&mut self.free, len),
            State::Sealed if live == 0 => change(&mut self.empty, len),
            State::Sealed => {
                change(&mut self.live, live);
                change(&mut self.garbage, len.saturating_sub(live));
            }
            State::Vacant | State::Current => {}
        }
    }
}

/// What has been deleted since the last call of [`Files::take_deleted`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Deleted {
    Records,
    /// Snapshots have copies of it.
    Value,
}

#[derive(Debug, Default)]
pub(super) struct Files {
    files: Vec<File>,
    totals: Totals,
    free: Vec<FileNo>,
    /// Empty files, each with the number of the checkpoint that frees it.
    draining: Vec<(FileNo, u64)>,
    /// The longest file in use at the last checkpoint, or since.
    longest: u32,
    /// It is being zeroed or shrunk, so its state must not change.
    held: Option<FileNo>,
    deleted: Option<Deleted>,
}

pub(super) fn is_reserve(file: FileNo) -> bool {
    RESERVES.contains(&file)
}

impl Files {
    pub(super) fn get(&self, file: FileNo) -> File {
        self.files.get(file.0 as usize).copied().unwrap_or_default()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (FileNo, &File)> {
        (0..).map(FileNo).zip(&self.files)
    }

    pub(super) fn totals(&self) -> Totals {
        self.totals
    }

    pub(super) fn update(&mut self, number: FileNo, change: impl FnOnce(&mut File)) {
        let at = number.0 as usize;
        if at >= self.files.len() {
            self.files.resize(at + 1, File::default());
        }
        let file = &mut self.files[at];
        let before = *file;
        change(file);
        if (before.state, before.len) == (State::Current, file.len) && file.state == State::Current {
            return;
        }
        if !is_reserve(number) {
            self.totals.count(&before, |total, bytes| *total -= bytes);
            self.totals.count(file, |total, bytes| *total += bytes);
        }
        match (before.state, file.state) {
            (State::Free, State::Free) => {}
            (State::Free, _) => self.free.retain(|it| *it != number),
            (_, State::Free) => self.free.push(number),
            _ => {}
        }
    }

    pub(super) fn add_live(&mut self, place: Place) {
        if !place.is_lost() {
            debug_assert!(!is_reserve(place.file));
            self.update(place.file, |it| it.live += place.digest.len);
        }
    }

    pub(super) fn remove_live(&mut self, place: Place) {
        if !place.is_lost() {
            self.update(place.file, |it| it.live -= place.digest.len);
        }
    }

    pub(super) fn taint(&mut self, file: FileNo) {
        if let Some(file) = self.files.get_mut(file.0 as usize) {
            file.is_tainted = true;
        }
        self.deleted = self.deleted.max(Some(Deleted::Records));
    }

    pub(super) fn taint_with_value(&mut self, file: FileNo) {
        self.taint(file);
        self.deleted = Some(Deleted::Value);
    }

    pub(super) fn take_deleted(&mut self) -> Option<Deleted> {
        self.deleted.take()
    }

    pub(super) fn hold(&mut self, file: Option<FileNo>) {
        self.held = file;
    }

    pub(super) fn free_files(&self) -> impl Iterator<Item = (FileNo, u32)> {
        let available = self.free.iter().filter(|it| self.held != Some(**it));
        available.map(|it| (*it, self.get(*it).len))
    }

    /// Whether the cleaner could still empty a file that is half full, with `more` to spare, if one of `len` bytes were taken.
    pub(super) fn has_spare_without(&self, len: u32, more: u32) -> bool {
        self.totals.free + self.totals.empty >= u64::from(len + self.longest.max(len) / 2 + more)
    }

    /// The longest free file with room for `bytes` that this claim may take, other than a reserve. They take turns, so none stays blank.
    pub(super) fn pick(&self, bytes: u32, claim: Claim) -> Option<FileNo> {
        let may_take = |len: u32| match claim {
            Claim::Growth => self.has_spare_without(len, MIN_FILE_BYTES),
            Claim::Upkeep => self.has_spare_without(len, 0),
            Claim::Cleaner => true,
        };
        let suits = |(file, len): &(FileNo, u32)| !is_reserve(*file) && *len >= bytes && may_take(*len);
        let oldest_first = self.free_files().filter(suits);
        let longest = oldest_first.min_by_key(|(_, len)| std::cmp::Reverse(*len));
        longest.map(|(file, _)| file)
    }

    pub(super) fn pick_reserve(&self, bytes: u32) -> Option<FileNo> {
        let found = self
            .free_files()
            .find(|(file, len)| is_reserve(*file) && *len >= bytes);
        found.map(|(file, _)| file)
    }

    pub(super) fn has_empty_reserve(&self) -> bool {
        RESERVES.iter().any(|it| self.get(*it).is_empty())
    }

    /// The file that gets space next.
    pub(super) fn first_vacant(&self) -> FileNo {
        let vacant = self.files.iter().position(|it| it.state == State::Vacant);
        FileNo(vacant.unwrap_or(self.files.len()) as u32)
    }

    pub(super) fn begin(&mut self, file: FileNo, incarnation: Incarnation) {
        self.update(file, |it| {
            (it.state, it.incarnation) = (State::Current, incarnation);
            (it.used, it.is_tainted, it.is_blank) = (0, false, false);
        });
        self.longest = self.longest.max(self.get(file).len);
    }

    pub(super) fn seal(&mut self, file: FileNo, used: u32) {
        self.update(file, |it| {
            (it.state, it.used) = (State::Sealed, used);
            it.residue.take_if(|(_, end)| *end <= used);
        });
    }

    /// Notes which files the snapshot of this checkpoint does not need.
    pub(super) fn on_capture(&mut self, checkpoint: u64) {
        let frees = checkpoint + u64::from(!Canary::FreedBelowNewer.is_on());
        let known: foldhash::HashSet<FileNo> = self.draining.iter().map(|(file, _)| *file).collect();
        let empty = self
            .iter()
            .filter(|(number, file)| file.is_empty() && !known.contains(number));
        let empty = Vec::from_iter(empty.map(|(number, _)| (number, frees)));
        self.draining.extend(empty);
        self.longest = self.longest_in_use();
    }

    /// Frees the files that these checkpoints have drained, unless they are still being read.
    pub(super) fn free_drained(&mut self, checkpoints: u64, is_busy: impl Fn(FileNo) -> bool) {
        let held = self.held;
        let is_due =
            |(file, at): &mut (FileNo, u64)| *at <= checkpoints && held != Some(*file) && !is_busy(*file);
        for (file, _) in Vec::from_iter(self.draining.extract_if(.., is_due)) {
            debug_assert!(self.get(file).is_empty());
            self.reuse(file);
        }
    }

    /// Frees a file. Its frames become residue.
    pub(super) fn reuse(&mut self, file: FileNo) {
        self.update(file, |it| {
            let (oldest, end) = it.residue.unwrap_or((it.incarnation, 0));
            it.residue = Some((oldest, end.max(it.used))).filter(|(_, end)| *end > 0);
            (it.state, it.used, it.is_tainted) = (State::Free, 0, false);
        });
    }

    /// Ends a recovery. After a crash, torn frames may lie beyond the journal's end.
    pub(super) fn resume(&mut self, current: FileNo, has_crashed: bool, deleted: Option<Deleted>) {
        self.deleted = self.deleted.max(deleted);
        self.longest = self.longest_in_use();
        if has_crashed {
            self.update(current, |it| {
                it.residue = Some((it.residue.map_or(it.incarnation, |it| it.0), it.len));
            });
        }
    }

    fn longest_in_use(&self) -> u32 {
        let in_use = self
            .files
            .iter()
            .filter(|it| it.live > 0 || it.state == State::Current);
        in_use.map(|it| it.len).max().unwrap_or(0)
    }

    /// The most that the table takes in a snapshot.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        32 * (self.files.len() as u64 + 1)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.files.len() as u64);
        for file in &self.files {
            let (oldest, end) = file.residue.unwrap_or_default();
            let flags = (file.state as u64) << 1 | u64::from(file.is_tainted);
            for field in [flags, file.incarnation.0, file.used.into(), oldest.0, end.into()] {
                put_number(out, field);
            }
        }
    }

    /// The files have no length and nothing live yet.
    pub(super) fn decode(input: &mut &[u8]) -> Option<Files> {
        let mut files = Files::default();
        for file_no in (0..small_number(input)?).map(FileNo) {
            let flags = number(input)?;
            let states = [State::Vacant, State::Free, State::Current, State::Sealed];
            let file = File {
                state: *states.get(flags as usize >> 1)?,
                is_tainted: flags & 1 == 1,
                incarnation: Incarnation(number(input)?),
                used: small_number(input)?,
                residue: Some((Incarnation(number(input)?), small_number(input)?))
                    .filter(|(_, end)| *end > 0),
                ..File::default()
            };
            files.update(file_no, |it| *it = file);
        }
        Some(files)
    }
}
