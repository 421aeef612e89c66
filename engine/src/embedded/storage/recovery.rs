//! Creates a journal, or recovers one from its newest snapshot and the frames after that. Recovery needs no space.
//!
//! 1. Each file is synced before it is read: after a kill, a frame or a snapshot may exist only in a cache.
//! 2. The frames are collected from the snapshot's file on. The last frame of a file names the next file. In case that frame is
//!    lost, the first frames of the files that the snapshot does not need are read too.
//! 3. A bad frame at or above the highest address that a frame records as durable is a torn tail. Below it, the frame is damage:
//!    its directory comes from the next frame, and its batches fail their checks when they are read.

use std::collections::{BTreeMap, BTreeSet};

use super::checkpoint::{self, Checkpoints, Head, STEP_BYTES};
use super::files::{Deleted, File, Files, MIN_FILE_BYTES, RESERVE_BYTES, RESERVES, State};
use super::format::{Address, BodyCursor, Digest, Entry, FileNo, HEADER_BYTES, Header, Incarnation, Link};
use super::index::Index;
use super::io::{self, DIRECTORY, Io, id_of, path_of};
use super::journal::{End, Journal, Seq};
use super::{Erasure, Reader, Settings, Storage};
use crate::canary::Canary;
use crate::io::buf::BufSlice;
use crate::io::{Disk, DiskOp, Done, FileClass, FileId, OpenHow};
use crate::limits::BLOCK;
use crate::names::SNAPSHOT_FILES;
use crate::recovery::{Files as Blocking, RecoverError};
use crate::types::Now;

/// So many files are open at once while their first frames are read.
const PROBES: usize = 16;
const READ_BYTES: u32 = 4 << 20;

fn damaged(what: String) -> RecoverError {
    RecoverError::Damaged { shard: 0, what }
}

pub(super) fn snapshot_path(file: usize) -> String {
    format!("{DIRECTORY}/{}", SNAPSHOT_FILES[file])
}

fn open_snapshot(file: usize) -> DiskOp {
    let (class, create, write) = (FileClass::Checkpoint, true, true);
    DiskOp::Open {
        file: FileId(file as u32),
        path: snapshot_path(file),
        how: OpenHow { class, create, write },
    }
}

fn sync_directory(disk: &mut Blocking<'_>) -> Result<(), RecoverError> {
    let path = DIRECTORY.to_owned();
    disk.one(DIRECTORY, DiskOp::SyncDir { path }).map(drop)
}

fn bytes_of(done: Done) -> BufSlice {
    if let Done::Read(bytes) = done { bytes } else { BufSlice::empty() }
}

/// Whether a journal has been made completely.
pub(crate) fn exists(disk: &mut dyn Disk) -> Result<bool, RecoverError> {
    let mut disk = Blocking::new(disk);
    if !has_snapshot_file(&mut disk)? {
        return Ok(false);
    }
    let exists = match load_snapshot(&mut disk) {
        Err(RecoverError::Damaged { .. }) => false,
        found => found.map(|_| true)?,
    };
    let closes = (0..checkpoint::FILES as u32).map(|it| DiskOp::Close { file: FileId(it) });
    disk.all(DIRECTORY, closes.collect()).map(|_| exists)
}

fn has_snapshot_file(disk: &mut Blocking<'_>) -> Result<bool, RecoverError> {
    Ok(disk
        .list(DIRECTORY)?
        .iter()
        .any(|it| SNAPSHOT_FILES.contains(&it.name.as_str())))
}

/// Removes a journal that has never served a call.
pub(crate) fn remove(disk: &mut dyn Disk) -> Result<(), RecoverError> {
    let mut disk = Blocking::new(disk);
    let left = disk
        .list(DIRECTORY)?
        .into_iter()
        .map(|it| format!("{DIRECTORY}/{}", it.name));
    disk.all(DIRECTORY, left.map(|path| DiskOp::Unlink { path }).collect())
        .map(drop)
}

/// Makes an empty journal, in place of whatever an interrupted attempt has left.
pub(crate) fn create(disk: &mut dyn Disk) -> Result<(), RecoverError> {
    remove(disk)?;
    let (secret, mut disk) = (disk.secret() as u32, Blocking::new(disk));
    disk.make_dirs(DIRECTORY)?;
    let (first, incarnation, mut files) = (FileNo(RESERVES.len() as u32), Incarnation(1), Files::default());
    RESERVES
        .into_iter()
        .for_each(|file| files.update(file, |it| it.state = State::Free));
    files.begin(first, incarnation);
    let end = End {
        file: first,
        address: Address { incarnation, pos: 0 },
        last: Link::default(),
    };
    let (number, has_deleted) = (1, false);
    let snapshot = Head {
        number,
        secret,
        end,
        has_deleted,
    }
    .encode(&files, &Index::default());

    let journal = RESERVES
        .map(|it| (it, RESERVE_BYTES))
        .into_iter()
        .chain([(first, MIN_FILE_BYTES)]);
    let snapshots = (0..checkpoint::FILES).map(|it| (open_snapshot(it), FileId(it as u32), STEP_BYTES));
    let all =
        Vec::from_iter(snapshots.chain(journal.map(|(it, len)| (io::open(it, true), id_of(it), len.into()))));
    let each = |op: fn(FileId, u64) -> DiskOp| all.iter().map(|(_, file, len)| op(*file, *len)).collect();
    disk.all(DIRECTORY, all.iter().map(|(open, ..)| open.clone()).collect())?;
    disk.all(
        DIRECTORY,
        each(|file, len| DiskOp::Allocate { file, pos: 0, len }),
    )?;
    disk.all(DIRECTORY, each(|file, _| DiskOp::Sync { file }))?;
    sync_directory(&mut disk)?;
    let write = |file| DiskOp::Write {
        file: FileId(file),
        pos: 0,
        bufs: vec![checkpoint::piece(&snapshot, 0, BLOCK)],
        sync: true,
    };
    // Twice, so that one copy may be damaged.
    disk.all(DIRECTORY, vec![write(0), write(1)])?;
    disk.all(DIRECTORY, each(|file, _| DiskOp::Close { file }))
        .map(drop)
}

struct Snapshot {
    head: Head,
    files: Files,
    index: Index,
    checkpoints: Checkpoints,
    /// A newer one may have been damaged, so any file may have been reused.
    may_be_old: bool,
}

fn load_snapshot(disk: &mut Blocking<'_>) -> Result<Snapshot, RecoverError> {
    let each = |op: fn(FileId) -> DiskOp| (0..checkpoint::FILES as u32).map(|it| op(FileId(it))).collect();
    let opened = disk.all(DIRECTORY, (0..checkpoint::FILES).map(open_snapshot).collect())?;
    let lens = std::array::from_fn(|at| if let Done::Opened { len } = opened[at] { len } else { 0 });
    disk.all(DIRECTORY, each(|file| DiskOp::Sync { file }))?;
    let blocks = disk.all(
        DIRECTORY,
        each(|file| DiskOp::Read {
            file,
            pos: 0,
            len: BLOCK,
        }),
    )?;
    let claim = |(at, block)| Head::peek(&bytes_of(block)).map(|(number, len)| (number, at, len));
    let mut claims = Vec::from_iter(blocks.into_iter().enumerate().filter_map(claim));
    let mut may_be_old = claims.len() < checkpoint::FILES;
    claims.sort_unstable();
    while let Some((number, at, len)) = claims.pop() {
        let (path, len) = (snapshot_path(at), len.min(lens[at]));
        match Head::decode(&disk.read(&path, FileId(at as u32), 0, len)?) {
            Some((head, files, index)) => {
                // A damaged number may hide a newer one.
                may_be_old |= claims
                    .iter()
                    .enumerate()
                    .any(|(at, it)| it.0 + (claims.len() - at) as u64 != number);
                let checkpoints = Checkpoints::new(lens, (at, number), len);
                return Ok(Snapshot {
                    head,
                    files,
                    index,
                    checkpoints,
                    may_be_old,
                });
            }
            None => tracing::warn!(path, "this snapshot is not usable"),
        }
        may_be_old = true;
    }
    Err(damaged(format!(
        "{DIRECTORY} has no usable snapshot. Put back what was moved or deleted (is a disk not mounted?); to give the records up, \
         use an empty directory"
    )))
}

/// A frame whose header is valid.
struct Found {
    header: Header,
    sum: u32,
    file: FileNo,
    directory: Option<Vec<u8>>,
    previous_directory: Option<Vec<u8>>,
    is_whole: bool,
}

impl Found {
    fn of(file: FileNo, (header, sum): (Header, u32), frame: &[u8]) -> Found {
        let mut rest = frame.get(HEADER_BYTES..).unwrap_or_default();
        let body = rest.split_off(..header.body_bytes as usize);
        let mut section = |digest: Digest| {
            rest.split_off(..digest.len as usize)
                .filter(|it| Digest::of(it) == digest)
        };
        let (directory, previous) = (section(header.directory), section(header.previous_directory));
        let entries = directory.and_then(Entry::decode_all);
        Found {
            header,
            sum,
            file,
            directory: directory.map(<[u8]>::to_vec),
            previous_directory: previous.map(<[u8]>::to_vec),
            is_whole: body
                .zip(entries)
                .is_some_and(|(body, entries)| has_batches(body, &entries)),
        }
    }

    /// The file that one of its directories names for the use after `incarnation`.
    fn next_file(&self, incarnation: Incarnation) -> Option<FileNo> {
        let entries = Entry::decode_all(self.directory.as_deref()?)?;
        let [Entry::Next(file)] = entries[..] else {
            return None;
        };
        (self.header.address.incarnation == incarnation).then_some(file)
    }
}

fn has_batches(body: &[u8], entries: &[Entry]) -> bool {
    let (mut cursor, mut is_damaged) = (BodyCursor::default(), false);
    entries.iter().all(|entry| {
        let is_excused = std::mem::replace(&mut is_damaged, *entry == Entry::Damaged);
        let Entry::Edit(_, edit) = entry else { return true };
        let ((start, before), Some(digest)) = (cursor.pass(edit), edit.digest()) else {
            return true;
        };
        let bytes = body.get((start + before.len) as usize..cursor.end() as usize);
        is_excused
            || bytes.is_some_and(|it| digest.is_completed_by(before, it))
            || Canary::TornBatchIsReplayed.is_on()
    })
}

struct Replay<'a, 'b> {
    disk: &'a mut Blocking<'b>,
    settings: Settings,
    grain: u32,
    head: Head,
    files: Files,
    index: Index,
    /// The files that the first frames name, by their use.
    probed: BTreeMap<Incarnation, FileNo>,
    frames: BTreeMap<Address, Found>,
    /// The first sync that has failed.
    failure: Option<RecoverError>,
    last_directory: Vec<u8>,
    has_damage: bool,
}

impl Replay<'_, '_> {
    /// Gives the files their lengths. One that the snapshot lacks is free, unless the replay finds it in use.
    fn measure_files(&mut self) -> Result<BTreeSet<FileNo>, RecoverError> {
        let mut present = BTreeSet::new();
        for entry in self.disk.list(DIRECTORY)? {
            let number = entry.name.parse().ok().map(FileNo);
            let Some(number) =
                number.filter(|it| path_of(*it).ends_with(&format!("/{}", entry.name)) && it.0 < 1 << 24)
            else {
                continue;
            };
            let len = u32::try_from(entry.len).unwrap_or(u32::MAX >> 1) / self.grain * self.grain;
            present.insert(number);
            self.files.update(number, |it| {
                it.len = len;
                if it.state == State::Vacant {
                    (it.state, it.residue) = (State::Free, Some((Incarnation(0), len)));
                }
            });
        }
        Ok(present)
    }

    fn sync(&mut self, path: &str, files: &[FileNo]) {
        if !Canary::TrustedCache.is_on() {
            let syncs = files.iter().map(|it| DiskOp::Sync { file: id_of(*it) });
            let failure = self.disk.all(path, syncs.collect()).err();
            self.failure = self.failure.take().or(failure);
        }
    }

    fn probe(&mut self, may_be_old: bool) -> Result<(), RecoverError> {
        let may_be_reused = |(_, file): &(FileNo, &File)| file.len > 0 && (file.live == 0 || may_be_old);
        let candidates = Vec::from_iter(self.files.iter().filter(may_be_reused).map(|(number, _)| number));
        for files in candidates.chunks(PROBES) {
            let each = |op: fn(FileNo) -> DiskOp| files.iter().copied().map(op).collect();
            self.disk.all(DIRECTORY, each(|it| io::open(it, false)))?;
            // A free file's length must be durable before a frame names it.
            self.sync(DIRECTORY, files);
            let blocks = (self.disk).all(
                DIRECTORY,
                each(|it| DiskOp::Read {
                    file: id_of(it),
                    pos: 0,
                    len: BLOCK,
                }),
            )?;
            self.disk
                .all(DIRECTORY, each(|it| DiskOp::Close { file: id_of(it) }))?;
            for (file, block) in files.iter().zip(blocks) {
                let found =
                    Header::decode(self.head.secret, &bytes_of(block)).map(|(header, _)| header.address);
                let is_later =
                    |it: &Address| it.pos == 0 && it.incarnation > self.head.end.address.incarnation;
                self.probed
                    .extend(found.filter(is_later).map(|it| (it.incarnation, *file)));
            }
        }
        Ok(())
    }

    /// Collects the frames of one use of a file. Returns the file that its last frame names.
    fn scan(&mut self, file: FileNo, from: Address) -> Result<Option<FileNo>, RecoverError> {
        let (path, id, len) = (path_of(file), id_of(file), self.files.get(file).len);
        // A torn tail may name a file that has stayed free, so only the replay can tell whether it is needed.
        if len == 0 {
            return Ok(None);
        }
        self.disk.one(&path, io::open(file, false))?;
        self.sync(&path, &[file]);
        let (mut at, mut next, mut wanted) = (from, None, READ_BYTES);
        while at.pos < len {
            let (start, pos) = (at.pos, at.pos.into());
            let read = DiskOp::Read {
                file: id,
                pos,
                len: wanted.min(len - start) as usize,
            };
            let bytes = bytes_of(self.disk.one(&path, read)?);
            let end = start + bytes.len() as u32;
            while at.pos < end {
                let rest = &bytes[(at.pos - start) as usize..];
                let Some(header) = Header::decode(self.head.secret, rest).filter(|(it, _)| it.address == at)
                else {
                    at = at.plus(BLOCK);
                    continue;
                };
                if at.pos + header.0.len > end && end < len && header.0.len > wanted - (at.pos - start) {
                    wanted = wanted.max(header.0.len);
                    break;
                }
                let found = Found::of(file, header, rest);
                next = next.or(found.next_file(at.incarnation));
                self.frames.insert(at, found);
                at = at.plus(header.0.len as usize);
            }
            if bytes.is_empty() {
                break;
            }
        }
        self.disk.one(&path, DiskOp::Close { file: id })?;
        Ok(next)
    }

    fn collect_frames(&mut self) -> Result<(), RecoverError> {
        let (mut file, mut from) = (self.head.end.file, self.head.end.address);
        self.require(file)?;
        loop {
            let named = self.scan(file, from)?.map(|it| (from.incarnation.next(), it));
            let probed = self
                .probed
                .range(from.incarnation.next()..)
                .next()
                .map(|(it, file)| (*it, *file));
            // After a crash, another file may have been taken for the same use.
            let Some((incarnation, next)) = named.into_iter().chain(probed).min_by_key(|(it, _)| *it) else {
                return Ok(());
            };
            (file, from) = (next, Address { incarnation, pos: 0 });
        }
    }

    fn require(&mut self, file: FileNo) -> Result<(), RecoverError> {
        if self.files.get(file).len > 0 {
            return Ok(());
        }
        self.refuse_loss(&format!("{} is missing or empty", path_of(file)))
    }

    fn refuse_loss(&mut self, what: &str) -> Result<(), RecoverError> {
        self.has_damage = true;
        if self.settings.accepts_loss {
            return Ok(());
        }
        Err(damaged(format!(
            "{what}, which may affect any log. Put back the file or restore the directory, or open it once with \
                 `Options::accept_loss` to go on without those changes"
        )))
    }

    fn known_durable(&self) -> Address {
        self.frames
            .values()
            .map(|it| it.header.durable)
            .max()
            .unwrap_or_default()
    }

    /// After a failed sync the next one would succeed, and the frames that only a cache has would pass for durable.
    fn rewrite_unproven(&mut self) -> Result<(), RecoverError> {
        let unproven = self
            .frames
            .range(self.known_durable()..)
            .filter(|(_, it)| it.is_whole);
        for (address, found) in unproven {
            let (path, file, pos) = (path_of(found.file), id_of(found.file), address.pos.into());
            self.disk.one(&path, io::open(found.file, false))?;
            let read = DiskOp::Read {
                file,
                pos,
                len: found.header.len as usize,
            };
            let bufs = vec![bytes_of(self.disk.one(&path, read)?)];
            self.disk.one(
                &path,
                DiskOp::Write {
                    file,
                    pos,
                    bufs,
                    sync: true,
                },
            )?;
            self.disk.one(&path, DiskOp::Close { file })?;
        }
        Ok(())
    }

    fn apply_frames(&mut self) -> Result<(), RecoverError> {
        let (durable, mut frames) = (self.known_durable(), std::mem::take(&mut self.frames));
        while let Some((address, found)) = frames.pop_first() {
            let End {
                address: expected,
                last,
                ..
            } = self.head.end;
            let follows = found.header.previous == last || Canary::NoNewTerm.is_on() && address == expected;
            if address < expected {
                continue;
            }
            if expected >= durable && !(follows && found.is_whole) {
                break;
            }
            if !follows {
                self.has_damage = true;
                match found
                    .previous_directory
                    .filter(|_| found.header.previous.address == expected)
                {
                    Some(directory) => self.apply(directory, self.end_before(address))?,
                    None => self.refuse_loss(&format!("{} has lost frames", path_of(self.head.end.file)))?,
                }
                self.head.end.last = found.header.previous;
            }
            // The lost frame may have been the last that was durable.
            if address >= durable && !found.is_whole {
                break;
            }
            self.continue_at(found.file, address);
            let link = Link {
                address,
                sum: found.sum,
            };
            let copy = || {
                let next = frames
                    .first_key_value()
                    .filter(|(_, it)| it.header.previous == link)?;
                next.1.previous_directory.clone()
            };
            self.has_damage |= !found.is_whole;
            let end = address.pos + found.header.len;
            match found.directory.or_else(copy) {
                Some(directory) => self.apply(directory, end)?,
                None => {
                    self.refuse_loss(&format!("{} has lost a frame", path_of(found.file)))?;
                    self.head.end.address.pos = end;
                }
            }
            self.head.end.last = link;
        }
        Ok(())
    }

    /// Where the lost frame before `next` ends, as far as that is known.
    fn end_before(&self, next: Address) -> u32 {
        let End { file, address, .. } = self.head.end;
        if next.incarnation == address.incarnation { next.pos } else { self.files.get(file).len }
    }

    fn continue_at(&mut self, file: FileNo, address: Address) {
        let end = &mut self.head.end;
        if end.address.incarnation != address.incarnation {
            self.files.seal(end.file, end.address.pos);
            self.files.reuse(file);
            self.files.begin(file, address.incarnation);
        }
        (end.file, end.address) = (file, address);
    }

    /// Applies the frame at the journal's end, which reaches up to `end`.
    fn apply(&mut self, directory: Vec<u8>, end: u32) -> Result<(), RecoverError> {
        let End { file, address, .. } = self.head.end;
        let entries = Entry::decode_all(&directory);
        let entries =
            entries.ok_or_else(|| damaged(format!("{} has an entry of a later release", path_of(file))))?;
        let (body, mut cursor) = (address.plus(HEADER_BYTES).pos, BodyCursor::default());
        self.head.end.address.pos = end;
        for entry in entries {
            match entry {
                Entry::Edit(log, edit) => {
                    let at = (file, body + cursor.pass(&edit).0);
                    self.index.apply(log, edit, at, (Seq(0), Seq(0)), &mut self.files);
                }
                Entry::Next(next) => {
                    self.require(next)?;
                    let incarnation = address.incarnation.next();
                    self.continue_at(next, Address { incarnation, pos: 0 });
                }
                Entry::Damaged => {}
            }
        }
        self.last_directory = directory;
        Ok(())
    }

    fn check_files(&mut self, present: &BTreeSet<FileNo>) -> Result<(), RecoverError> {
        for (number, file) in Vec::from_iter(self.files.iter().map(|(number, file)| (number, *file))) {
            match file.state {
                State::Sealed if file.live > 0 && !present.contains(&number) => {
                    self.refuse_loss(&format!("{} is missing", path_of(number)))?;
                    self.index.lose(number, &mut self.files);
                    self.files.update(number, |it| *it = File::default());
                }
                State::Free | State::Sealed if file.live == 0 && file.len < RESERVE_BYTES => {
                    self.files.update(number, |it| *it = File::default());
                }
                _ => {}
            }
        }
        let End { file, address, .. } = self.head.end;
        // It was lost, or has been moved to a device with larger blocks.
        let len = address.pos.next_multiple_of(self.grain)
            + (self.last_directory.len() as u32 + 256).next_multiple_of(self.grain);
        if self.files.get(file).len < len {
            let (path, id) = (path_of(file), id_of(file));
            let allocate = DiskOp::Allocate {
                file: id,
                pos: 0,
                len: len.into(),
            };
            for op in [
                io::open(file, true),
                allocate,
                DiskOp::Sync { file: id },
                DiskOp::Close { file: id },
            ] {
                self.disk.one(&path, op)?;
            }
            self.files.update(file, |it| it.len = len);
        }
        Ok(())
    }
}

/// # Errors
/// If the disk fails, or changes that were durable are lost.
pub(crate) fn recover(disk: &mut dyn Disk, settings: Settings, now: Now) -> Result<Storage, RecoverError> {
    let grain = if Canary::SmallGrain.is_on() { BLOCK } else { disk.grain() };
    let (nonce, mut disk) = (disk.secret() as u64, Blocking::new(disk));
    if !has_snapshot_file(&mut disk)? {
        return Err(damaged(format!(
            "{DIRECTORY} has no snapshot, but the engine has stored its logs there. Put back what was moved or deleted (is a disk \
             not mounted?); to give the records up, use an empty directory"
        )));
    }
    let Snapshot {
        head,
        files,
        index,
        checkpoints,
        may_be_old,
    } = load_snapshot(&mut disk)?;
    let mut replay = Replay {
        disk: &mut disk,
        settings,
        grain: grain as u32,
        head,
        files,
        index,
        probed: BTreeMap::new(),
        frames: BTreeMap::new(),
        failure: None,
        last_directory: Vec::new(),
        has_damage: false,
    };
    let present = replay.measure_files()?;
    replay.probe(may_be_old)?;
    replay.collect_frames()?;
    if let Some(failure) = replay.failure.take() {
        return replay.rewrite_unproven().and(Err(failure));
    }
    let has_frames = !replay.frames.is_empty();
    replay.apply_frames()?;
    replay.check_files(&present)?;
    sync_directory(replay.disk)?;
    let Replay {
        head,
        mut files,
        index,
        last_directory,
        has_damage,
        ..
    } = replay;
    files.resume(
        head.end.file,
        has_frames,
        head.has_deleted.then_some(Deleted::Value),
    );
    let memory = settings.memory_bytes;
    Ok(Storage {
        settings,
        grain: grain as u32,
        index,
        files,
        journal: Journal::new(head.end, last_directory, (head.secret, nonce), grain, memory / 2),
        io: Io::new(settings.open_files),
        space: Default::default(),
        // Neither snapshot may lead the next open to a loss that this one has passed.
        required: checkpoints.completed() + if has_damage { 2 } else { 0 },
        checkpoints,
        cleaner: Default::default(),
        erasure: Erasure::new(2 * settings.journal_bytes),
        reader: Reader::new(grain as u32, (memory / 8).min(32 << 20)),
        fence: None,
        awaited_bytes: None,
        captured: (now.mono, 0),
        is_outdated: has_frames || head.has_deleted,
        is_closing: false,
        last_written_at: now.mono,
        surplus_since: None,
        next_wake: Some(0),
    })
}
