//! Flips one bit at a time, anywhere in a data directory, and checks the next start.
//!
//! An [`Image`] is a small directory with every kind of state: sealed and active segments with their indexes, epochs,
//! producers, both checkpoints, a truncation, a raised log start, and records that only the journal has. Each flip is
//! made on a copy. A node starts on the copy, serves everything, accepts new records, is killed, and repeats that. The
//! results are compared with those of the intact image.

use std::collections::BTreeMap;
use std::fmt;

use ringfence_engine::config::StoreConfig;
use ringfence_engine::error::ReadError;
use ringfence_engine::formats::batch::TimestampType;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::sim::{Crash, SimConfig, SimDisk};
use ringfence_engine::journal::{FileHeader, Frame, FrameHeader, RedoRecord};
use ringfence_engine::limits::BLOCK;
use ringfence_engine::store::{AppendRequest, LogSettings, ReadRequest, StoreEvent};
use ringfence_engine::types::{LeaderEpoch, Offset, PartitionId, ShardId, TopicId};

use super::node::Node;
use crate::batch::{self, Producer, at};

/// The simulated time after which an operation counts as hung.
const TIMEOUT_NS: u64 = 60_000_000_000;
/// Long enough for the Mark window and a write or two.
const QUIET_NS: u64 = 20_000_000;
/// The leader epoch of the first start after a flip.
const EPOCH: u32 = 10;

/// A data directory at rest, and its expected contents.
#[derive(Debug)]
pub struct Image {
    disk: SimDisk,
    config: StoreConfig,
    partitions: BTreeMap<PartitionId, LogSettings>,
    /// The results of two consecutive starts without a flip.
    intact: Vec<Sight>,
    files: Vec<ImageFile>,
}

/// A file of an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageFile {
    /// Relative to the data directory.
    pub path: String,
    /// The kind of file, for the result table.
    pub kind: &'static str,
    /// The length in bytes.
    pub len: u64,
    /// The batches in the file: start and end position, partition and base offset.
    batches: Vec<(u64, u64, PartitionId, u64)>,
    /// For each block, whether the node reads it.
    read: Vec<bool>,
}

impl ImageFile {
    /// Describes a file without known structure, all of which is read.
    #[must_use]
    pub fn plain(path: &str, kind: &'static str, len: u64) -> ImageFile {
        ImageFile {
            path: path.to_owned(),
            kind,
            len,
            batches: Vec::new(),
            read: vec![true; len.div_ceil(BLOCK as u64) as usize],
        }
    }

    /// Returns whether the node reads the block with this byte during a run. Runs are deterministic, so a flip in an
    /// unread block changes nothing.
    #[must_use]
    pub fn is_read(&self, pos: u64) -> bool {
        self.read.get(pos as usize / BLOCK).is_some_and(|read| *read)
    }
}

/// A batch as it was served: its end offset and its bytes.
type Served = (u64, Vec<u8>);

/// The observed state of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct View {
    start: u64,
    end: u64,
    fenced: bool,
    batches: BTreeMap<u64, Served>,
    refused: Vec<(u64, u64)>,
    /// The partition accepted a new record after the reads.
    writable: bool,
}

/// The observed state of a node in one incarnation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Sight {
    partitions: BTreeMap<PartitionId, View>,
    /// Recovery or a read reported damage.
    noticed: bool,
    /// Simulated nanoseconds from the process's start to the last leader epoch.
    ready_ns: u64,
}

/// The result of one flip.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The node reported damage.
    pub noticed: bool,
    /// Records that were refused with a typed error.
    pub refused: u64,
    /// Of those, records outside of the batch that was hit.
    pub beyond: u64,
    /// Violations: a silently lost record, a wrong byte, or a partition that refuses writes.
    pub broken: Vec<String>,
    /// Why the node did not start.
    pub not_started: Option<String>,
    /// Simulated nanoseconds to readiness.
    pub ready_ns: u64,
}

/// A node under observation.
struct Session {
    node: Node,
    token: u64,
    noticed: bool,
}

impl Session {
    fn wait<T>(&mut self, what: &str, pick: impl Fn(&StoreEvent) -> Option<T>) -> Result<T, String> {
        let limit = self.node.disk.now() + TIMEOUT_NS;
        loop {
            let events = self.node.take_events();
            if let Some(found) = events.iter().find_map(&pick) {
                return Ok(found);
            }
            if self.node.disk.now() >= limit {
                return Err(format!("no answer to {what}"));
            }
            self.node.turn(limit);
        }
    }

    fn token(&mut self) -> u64 {
        self.token += 1;
        self.token
    }

    fn begin_epoch(&mut self, id: PartitionId, epoch: u32) -> Result<(), String> {
        let expected = self.token();
        let epoch = LeaderEpoch(epoch);
        self.node.call(id, |store, now, out| {
            store.begin_epoch(now, expected, id, epoch, out);
        });
        let result = self.wait("an epoch", |event| match event {
            StoreEvent::Done { token, result, .. } if *token == expected => Some(result.clone()),
            _ => None,
        })?;
        result.map_err(|error| error.to_string())
    }

    /// Appends a batch, waits until it is durable, and returns its base offset.
    fn append(&mut self, id: PartitionId, bytes: &[u8]) -> Result<u64, String> {
        let token = self.token();
        let view = self.node.store_of(id).view(id).ok_or("the partition is gone")?;
        let request = AppendRequest {
            token,
            partition: id,
            epoch: view.epoch,
            batch: BufSlice::copy_of(bytes),
            begins_anywhere: false,
            is_awaited: true,
        };
        self.node
            .call(id, |store, now, out| store.append(now, request, out));
        let result = self.wait("an append", |event| match event {
            StoreEvent::Appended {
                token: found, result, ..
            } if *found == token => Some(result.clone()),
            _ => None,
        })?;
        let appended = result.map_err(|error| error.to_string())?;
        let limit = self.node.disk.now() + TIMEOUT_NS;
        while self
            .node
            .store_of(id)
            .view(id)
            .is_some_and(|view| view.durable_end < appended.end)
        {
            if self.node.disk.now() >= limit {
                return Err("an append does not become durable".to_owned());
            }
            self.node.turn(limit);
        }
        Ok(appended.base.0)
    }

    fn read_all(&mut self, id: PartitionId) -> Result<View, String> {
        let view = self.node.store_of(id).view(id).ok_or("the partition is gone")?;
        let mut seen = View {
            start: view.log_start.0,
            end: view.log_end.0,
            fenced: view.fenced.is_some(),
            ..View::default()
        };
        let mut next = seen.start;
        while next < seen.end {
            let expected = self.token();
            let request = ReadRequest {
                token: expected,
                partition: id,
                offset: Offset(next),
                limit: view.log_end,
                max_bytes: 1 << 20,
            };
            self.node
                .call(id, |store, now, out| store.read(now, request, out));
            let result = self.wait("a read", |event| match event {
                StoreEvent::Read { token, result, .. } if *token == expected => Some(result.clone()),
                _ => None,
            })?;
            match result {
                Ok(bytes) if bytes.next.0 > next => {
                    let pieces: Vec<&[u8]> = bytes.batches.iter().map(|piece| &piece[..]).collect();
                    let run = pieces.concat();
                    for served in batch::split(&run) {
                        let base = batch::i64_at(served, at::BASE_OFFSET) as u64;
                        let end = base + batch::i32_at(served, at::LAST_OFFSET_DELTA) as u64 + 1;
                        seen.batches.insert(base, (end, served.to_vec()));
                    }
                    next = bytes.next.0;
                }
                Ok(_) => {
                    return Err(format!(
                        "a read at {next} below the end {} brings nothing",
                        seen.end
                    ));
                }
                Err(ReadError::Damaged { from, to }) if from.0 <= next && next < to.0 => {
                    self.noticed = true;
                    seen.refused.push((next, to.0));
                    next = to.0;
                }
                Err(error) => return Err(format!("a read at {next}: {error}")),
            }
        }
        Ok(seen)
    }
}

/// Starts a node on `disk`, and returns the results of each start and the final disk. A second start follows if the
/// first differed from the intact image, or if `twice` is set.
fn observe(image: &Image, mut disk: SimDisk, twice: bool) -> Result<(Vec<Sight>, SimDisk), Outcome> {
    let mut observations = Vec::new();
    for incarnation in 0..2 {
        if incarnation == 1 && !twice && observations.first() == image.intact.first() {
            break;
        }
        let began = disk.now();
        let node = Node::start(disk, 1, &image.config).map_err(|(_, error)| Outcome {
            noticed: true,
            not_started: Some(error.to_string()),
            ..Outcome::default()
        })?;
        let mut session = Session {
            noticed: node
                .reports()
                .iter()
                .any(|r| r.damaged_frames > 0 || r.older_snapshot || r.fenced > 0),
            node,
            token: 0,
        };
        let sight = inspect(image, &mut session, EPOCH + incarnation, began);
        observations.push(sight.map_err(|what| Outcome {
            broken: vec![format!("life {}: {what}", incarnation + 1)],
            ..Outcome::default()
        })?);
        disk = session.node.crash(Crash::Kill, u64::from(incarnation));
    }
    Ok((observations, disk))
}

/// Reads every partition completely and appends a new record to each.
fn inspect(image: &Image, session: &mut Session, epoch: u32, began: u64) -> Result<Sight, String> {
    let mut sight = Sight::default();
    for (id, settings) in &image.partitions {
        session
            .node
            .call(*id, |store, _, _| store.create(*id, "flips", settings.clone()));
    }
    for id in image.partitions.keys() {
        session.begin_epoch(*id, epoch)?;
    }
    sight.ready_ns = session.node.disk.now() - began;
    for id in image.partitions.keys() {
        let mut seen = session.read_all(*id)?;
        let record = batch::build(&[b"after the flip"], 1_700_000_000_000, Producer::NONE);
        seen.writable = match session.append(*id, &record) {
            Ok(base) if base != seen.end => {
                return Err(format!("{id}: a new record at {base}, the end is {}", seen.end));
            }
            taken => taken.is_ok(),
        };
        sight.partitions.insert(*id, seen);
    }
    // Wait until a Mark confirms the last record as durable.
    session.pass(QUIET_NS);
    let found = session
        .node
        .stores()
        .iter()
        .any(|store| store.stats().damage_found > 0);
    sight.noticed = session.noticed || found;
    Ok(sight)
}

impl Image {
    /// Builds the directory, with the smallest possible journal.
    ///
    /// # Panics
    /// If a store command fails on the healthy disk, or the intact image shows damage.
    #[must_use]
    pub fn make() -> Image {
        let config = StoreConfig {
            journal_file_bytes: 65 * 4096,
            journal_files: 5,
            frame_bytes: 16 << 10,
            checkpoint_bytes: 1 << 30,
            memory_bytes: 16 << 20,
            dirty_bytes: 1 << 20,
            write_back_bytes: 4 << 10,
            write_back_depth: 4,
            delete_delay_ms: 10,
            retention_check_ms: 1_000,
            stall_ns: 0,
            ..StoreConfig::new(7, ShardId(0))
        };
        let disk = SimDisk::new(1, SimConfig::default());
        let node = Node::start(disk, 1, &config).unwrap_or_else(|(_, error)| panic!("{error}"));
        let mut session = Session {
            node,
            token: 0,
            noticed: false,
        };
        let partitions = fill(&mut session).unwrap_or_else(|error| panic!("{error}"));
        let mut image = Image {
            disk: session.node.crash(Crash::Kill, 1),
            config,
            partitions,
            intact: Vec::new(),
            files: Vec::new(),
        };
        let mut disk = image.disk.clone();
        disk.watch_reads();
        let (intact, after) = observe(&image, disk, true).unwrap_or_else(|out| panic!("{out:?}"));
        let fine = |view: &View| view.writable && !view.fenced && view.refused.is_empty();
        for sight in &intact {
            assert!(!sight.noticed && sight.partitions.values().all(fine), "{sight:?}");
        }
        image.intact = intact;
        image.files = files(&image.disk);
        for file in &mut image.files {
            let blocks = (0..file.len).step_by(BLOCK);
            let read = blocks.map(|pos| after.has_read(&image.disk, &file.path, pos));
            file.read = read.collect();
        }
        image
    }

    /// Returns the files of the image.
    #[must_use]
    pub fn files(&self) -> &[ImageFile] {
        &self.files
    }

    /// Simulated nanoseconds that a start takes without a flip.
    #[must_use]
    pub fn ready_ns(&self) -> u64 {
        self.intact[0].ready_ns
    }

    /// Flips one bit and checks the result. `twice` forces a second start, whatever the first one showed.
    #[must_use]
    pub fn flip(&self, file: &ImageFile, pos: u64, bit: u8, twice: bool) -> Outcome {
        let mut disk = self.disk.clone();
        assert!(
            disk.flip_bit(&file.path, pos, bit),
            "{} has no byte {pos}",
            file.path
        );
        let observations = match observe(self, disk, twice) {
            Ok((observations, _)) => observations,
            Err(outcome) => return outcome,
        };
        let hit = file
            .batches
            .iter()
            .find(|(from, to, ..)| (*from..*to).contains(&pos));
        let hit = hit.map(|(_, _, id, base)| (*id, *base));
        let mut outcome = Outcome {
            noticed: observations.iter().any(|sight| sight.noticed),
            ready_ns: observations[0].ready_ns,
            ..Outcome::default()
        };
        for (incarnation, sight) in (1..).zip(&observations) {
            for id in self.partitions.keys() {
                // The second start's expected state depends on whether the first appended a record.
                let wrote = incarnation == 2
                    && observations[0]
                        .partitions
                        .get(id)
                        .is_some_and(|seen| seen.writable);
                let intact = &self.intact[usize::from(wrote)].partitions[id];
                let mut judge = Judge {
                    id: *id,
                    incarnation,
                    hit: hit.filter(|(hit, _)| hit == id).map(|(_, base)| base),
                    outcome: Outcome::default(),
                };
                match sight.partitions.get(id) {
                    Some(seen) => judge.compare(intact, seen),
                    None => judge.broken("it is gone"),
                }
                outcome.broken.extend(judge.outcome.broken);
                if incarnation == 1 {
                    outcome.refused += judge.outcome.refused;
                    outcome.beyond += judge.outcome.beyond;
                }
            }
        }
        outcome
    }
}

/// Compares one partition with the intact image.
struct Judge {
    id: PartitionId,
    incarnation: u32,
    /// First offset of the batch that was hit.
    hit: Option<u64>,
    outcome: Outcome,
}

impl Judge {
    fn broken(&mut self, what: impl fmt::Display) {
        let Judge { id, incarnation, .. } = self;
        self.outcome
            .broken
            .push(format!("life {incarnation}, {id}: {what}"));
    }

    fn compare(&mut self, intact: &View, seen: &View) {
        if seen.start != intact.start {
            self.broken(format_args!(
                "it begins at {} instead of {}",
                seen.start, intact.start
            ));
        }
        if !seen.fenced && seen.end < intact.end {
            self.broken(format_args!("it ends at {} instead of {}", seen.end, intact.end));
        }
        if !seen.fenced && !seen.writable {
            self.broken("it takes no records");
        }
        for (base, (end, bytes)) in &intact.batches {
            let refused = seen.refused.iter().any(|(from, to)| from <= base && end <= to);
            match seen.batches.get(base) {
                Some((_, served)) if served == bytes => {}
                Some(_) => self.broken(format_args!("wrong bytes at {base}")),
                // Offsets beyond the end of a fenced partition count as refused.
                None if refused || (seen.fenced && *base >= seen.end) => {
                    self.outcome.refused += end - base;
                    if self.hit != Some(*base) {
                        self.outcome.beyond += end - base;
                    }
                }
                None => self.broken(format_args!("records {base}..{end} are gone without a word")),
            }
        }
        let strange = |base: &&u64| !intact.batches.contains_key(*base) && **base < intact.end;
        if let Some(base) = seen.batches.keys().find(strange) {
            self.broken(format_args!("there was never a batch at {base}"));
        }
    }
}

fn partition(number: u8) -> PartitionId {
    PartitionId {
        topic: TopicId([number; 16]),
        index: u32::from(number),
    }
}

fn value(len: usize, salt: usize) -> Vec<u8> {
    (0..len).map(|i| (i + i / 251 + salt * 7) as u8).collect()
}

/// Writes the contents of the image, and returns the partitions with their settings.
fn fill(session: &mut Session) -> Result<BTreeMap<PartitionId, LogSettings>, String> {
    let settings = |segment_bytes| LogSettings {
        segment_bytes,
        segment_ms: u64::MAX,
        retention_bytes: None,
        retention_ms: None,
        max_message_bytes: 64 << 10,
        ages_from_append: false,
        timestamp_type: TimestampType::CreateTime,
        memory: false,
    };
    let [rolled, truncated, raised, late] = [1, 2, 3, 4].map(partition);
    let partitions = BTreeMap::from([
        (rolled, settings(16 << 10)),
        (truncated, settings(1 << 20)),
        (raised, settings(16 << 10)),
        (late, settings(1 << 20)),
    ]);
    for (id, settings) in &partitions {
        session
            .node
            .call(*id, |store, _, _| store.create(*id, "flips", settings.clone()));
        session.begin_epoch(*id, 1)?;
    }
    let mut sequence = 0;
    let mut append = |session: &mut Session, id: PartitionId, len: usize| {
        let producer = Producer {
            id: 5,
            epoch: 0,
            sequence,
        };
        let (first, second) = (value(len, sequence as usize), value(30, 1));
        let producer = if id == rolled {
            sequence += 2;
            producer
        } else {
            Producer::NONE
        };
        let bytes = batch::build(&[&first, &second], 1_700_000_000_000, producer);
        session.append(id, &bytes).map(drop)
    };
    for round in 0..2 {
        for len in [300, 5_000, 2_500, 6_000] {
            append(session, rolled, len)?;
            append(session, truncated, len / 3)?;
            append(session, raised, len)?;
        }
        session.truncate(truncated, if round == 0 { 4 } else { 10 })?;
        session.begin_epoch(truncated, 2 + round)?;
        append(session, truncated, 700)?;
        session.raise_start(raised, 6)?;
        session.checkpoint()?;
    }
    // The remaining records are only in the journal, unless they are written back.
    for len in [200, 900, 3_000] {
        append(session, rolled, len)?;
        append(session, late, len)?;
        append(session, truncated, len)?;
    }
    session.pass(QUIET_NS);
    Ok(partitions)
}

impl Session {
    fn pass(&mut self, nanos: u64) {
        let until = self.node.disk.now() + nanos;
        while self.node.disk.now() < until {
            self.node.turn(until);
        }
    }

    fn done(&mut self, what: &str, expected: u64) -> Result<(), String> {
        let result = self.wait(what, |event| match event {
            StoreEvent::Done { token, result, .. } if *token == expected => Some(result.clone()),
            _ => None,
        })?;
        result.map_err(|error| format!("{what}: {error}"))
    }

    fn truncate(&mut self, id: PartitionId, offset: u64) -> Result<(), String> {
        let token = self.token();
        self.node.call(id, |store, now, out| {
            store.truncate(now, token, id, Offset(offset), out);
        });
        self.done("a cut", token)
    }

    fn raise_start(&mut self, id: PartitionId, offset: u64) -> Result<(), String> {
        let token = self.token();
        self.node.call(id, |store, now, out| {
            store.set_high_watermark(id, Offset(offset));
            store.set_log_start(now, token, id, Offset(offset), out);
        });
        self.done("a log start", token)
    }

    fn checkpoint(&mut self) -> Result<(), String> {
        let count = |session: &Session| session.node.stores()[0].stats().checkpoints;
        let before = count(self);
        self.node.call_all(|store, _, _| store.request_checkpoint());
        let limit = self.node.disk.now() + TIMEOUT_NS;
        while count(self) == before {
            if self.node.disk.now() >= limit {
                return Err("a checkpoint does not end".to_owned());
            }
            self.node.turn(limit);
        }
        Ok(())
    }
}

/// Every file below the data directory.
fn files(disk: &SimDisk) -> Vec<ImageFile> {
    let mut found = Vec::new();
    let mut dirs = vec![String::new()];
    while let Some(dir) = dirs.pop() {
        for entry in disk
            .names(if dir.is_empty() { "." } else { &dir })
            .unwrap_or_default()
        {
            let path = if dir.is_empty() { entry.name.clone() } else { format!("{dir}/{}", entry.name) };
            if entry.is_dir { dirs.push(path) } else { found.push(image_file(disk, path)) }
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

fn image_file(disk: &SimDisk, path: String) -> ImageFile {
    let bytes = disk.peek(&path).unwrap_or_default();
    let name = path.rsplit('/').next().unwrap_or(&path);
    let kind = match name.rsplit('.').next().unwrap_or(name) {
        "log" => "segment",
        "index" => "index",
        "producers" => "producers",
        "meta" => "partition.meta",
        "leader-epoch-checkpoint" => "epochs",
        "journal-set" => "journal-set",
        "spare" => "journal-set.spare",
        _ if name.starts_with("checkpoint-") => "checkpoint",
        _ if path.starts_with("journal/") => "journal",
        _ => "other",
    };
    let batches = match kind {
        "segment" => segment_batches(&path, &bytes),
        "journal" => journal_batches(&bytes),
        _ => Vec::new(),
    };
    ImageFile {
        len: bytes.len() as u64,
        path,
        kind,
        batches,
        read: Vec::new(),
    }
}

fn segment_batches(path: &str, bytes: &[u8]) -> Vec<(u64, u64, PartitionId, u64)> {
    let ids = (1..=4).map(partition);
    let Some(id) = ids.into_iter().find(|id| path.contains(&id.dir_name())) else {
        return Vec::new();
    };
    let mut batches = Vec::new();
    let mut pos = 0;
    while bytes.len() >= pos + at::RECORDS {
        let len = batch::i32_at(&bytes[pos..], at::LENGTH) as usize + 12;
        if len == 12 {
            break;
        }
        let base = batch::i64_at(&bytes[pos..], at::BASE_OFFSET) as u64;
        batches.push((pos as u64, (pos + len) as u64, id, base));
        pos += len;
    }
    batches
}

/// Returns the positions of the batches in the valid frames of a journal file.
fn journal_batches(bytes: &[u8]) -> Vec<(u64, u64, PartitionId, u64)> {
    let mut batches = Vec::new();
    let Ok(file) = FileHeader::decode(bytes) else {
        return batches;
    };
    let mut pos = file.grain as usize;
    while pos < bytes.len() {
        let Ok(header) = FrameHeader::decode(&bytes[pos..], (bytes.len() - pos) as u64) else {
            break;
        };
        let frame = Frame::new(header, &bytes[pos..]).and_then(|frame| frame.records());
        for record in frame.unwrap_or_default() {
            if let RedoRecord::Append { batch } = record {
                let from = pos as u64 + u64::from(batch.body_at);
                batches.push((from, from + u64::from(batch.len), batch.partition, batch.base.0));
            }
        }
        pos += header.frame_len as usize;
    }
    batches
}
