//! The logs under test, behind one blocking interface. Every append returns only after a sync.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Condvar, Mutex, OnceLock};
use std::time::Instant;

use protobuf::well_known_types::BytesValue;
use raft_engine::{Command, LogBatch, MessageExt, ReadableSize};
use ringfence_engine::{Batch, Engine, LeaderEpoch, LogHandle, Offset, WriteBatch};

/// Logs besides log 0.
pub const LOGS: usize = 1000;
pub const SMALL_LOGS: usize = 100_000;
pub const IN_FLIGHT: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Name {
    Ringfence,
    RaftEngine,
}

/// How much of its logs a workload trims at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trims {
    None,
    Gradual,
    Whole,
}

impl Name {
    /// With trims, the peer gets prefilled files to recycle, as its manual advises. Ringfence always has its defaults.
    pub fn open(self, dir: &Path, logs: usize, trims: Trims) -> Box<dyn System> {
        match self {
            Name::Ringfence => Box::new(Ringfence::open(dir, logs)),
            Name::RaftEngine => Box::new(RaftEngine::open(dir, logs, trims)),
        }
    }
}

/// What a tick does to one Raft group.
pub struct Step<'a> {
    pub log: usize,
    pub records: &'a [&'a [u8]],
    pub value: &'a [u8],
    /// Removes the records below this one, counted from 0.
    pub trim: Option<u64>,
}

pub trait System: Sync {
    /// Makes all steps durable together.
    fn tick(&self, steps: &[Step<'_>]);
    /// Lets the system free the space of trimmed records.
    fn purge(&self) {}
    /// Replaces the last `count` records of log 0, in one write.
    fn replace(&self, count: u64, records: &[&[u8]]);
    /// Creates a log with these records, and deletes it.
    fn create_and_delete(&self, log: usize, records: &[&[u8]]);
    fn last_index(&self, log: usize) -> u64;
    /// Returns the size of the log's value.
    fn value(&self, log: usize) -> usize;
    fn append(&self, log: usize, records: &[&[u8]]);
    /// Appends to log 0, while other threads do the same.
    fn append_shared(&self, record: &[u8]);
    /// Keeps [`IN_FLIGHT`] records in flight, and returns how many it has written.
    fn pipeline(&self, record: &[u8], until: Instant) -> usize;
    /// Gives each of these logs, which may be new, one record. All are in flight together.
    fn spread(&self, logs: &[usize], record: &[u8]);
    /// Removes the last `count` records of log 0, which are only a part of their batch.
    fn truncate(&self, count: u64, record: &[u8]);
    /// Empties log 0, lets it continue at a later offset in a later term, and appends the records.
    fn reset(&self, records: &[&[u8]]);
    /// Returns the bytes of the last `count` records of log 0.
    fn recent(&self, count: u64) -> usize;
    /// Removes all but the last record of log 0.
    fn trim(&self);
    /// Returns the bytes of all records of log 0.
    fn replay(&self) -> usize;
    /// Returns the size of a record of log 0.
    fn get(&self, index: u64) -> usize;
}

struct Ringfence {
    engine: Engine,
    logs: Vec<OnceLock<LogHandle>>,
    /// Of log 0, unless it is shared or in a pipeline.
    end: AtomicU64,
}

impl Ringfence {
    fn open(dir: &Path, logs: usize) -> Ringfence {
        Ringfence {
            engine: Engine::open(dir).unwrap(),
            logs: vec![OnceLock::new(); logs + 1],
            end: AtomicU64::new(0),
        }
    }

    fn log(&self, number: usize) -> &LogHandle {
        self.logs[number].get_or_init(|| self.engine.log(number as u32).wait().unwrap())
    }
}

impl System for Ringfence {
    fn tick(&self, steps: &[Step<'_>]) {
        let mut write = WriteBatch::new();
        for step in steps {
            let (log, batch) = (self.log(step.log), Batch::of_values(step.records.iter().copied()));
            write.append(log, batch.unwrap()).set_value(log, step.value);
            if let Some(start) = step.trim {
                write.trim(log, Offset(start));
            }
        }
        self.engine.write(write).wait().unwrap();
    }

    fn replace(&self, count: u64, records: &[&[u8]]) {
        let (log, mut write) = (self.log(0), WriteBatch::new());
        let end = self
            .end
            .fetch_add((records.len() as u64).wrapping_sub(count), Relaxed);
        write.truncate(log, Offset(end - count));
        write.append(log, Batch::of_values(records.iter().copied()).unwrap());
        self.engine.write(write).wait().unwrap();
    }

    fn create_and_delete(&self, log: usize, records: &[&[u8]]) {
        let log = self.engine.log(log as u32).wait().unwrap();
        let batch = Batch::of_values(records.iter().copied()).unwrap();
        log.append_batch(batch).wait().unwrap();
        log.delete().wait().unwrap();
    }

    fn last_index(&self, log: usize) -> u64 {
        self.log(log).status().wait().unwrap().end.0
    }

    fn value(&self, log: usize) -> usize {
        self.log(log).value().wait().unwrap().unwrap().len()
    }

    fn append(&self, log: usize, records: &[&[u8]]) {
        let batch = Batch::of_values(records.iter().copied()).unwrap();
        let base = self.log(log).append_batch(batch).wait().unwrap();
        if log == 0 {
            self.end.store(base.0 + records.len() as u64, Relaxed);
        }
    }

    fn spread(&self, logs: &[usize], record: &[u8]) {
        let new = logs.iter().filter(|log| self.logs[**log].get().is_none());
        for (log, opened) in Vec::from_iter(new.map(|log| (*log, self.engine.log(*log as u32)))) {
            self.logs[log].set(opened.wait().unwrap()).unwrap();
        }
        for append in Vec::from_iter(logs.iter().map(|log| self.log(*log).append(record))) {
            append.wait().unwrap();
        }
    }

    fn truncate(&self, count: u64, _: &[u8]) {
        let end = self.end.fetch_sub(count, Relaxed) - count;
        self.log(0).truncate(Offset(end)).wait().unwrap();
    }

    fn reset(&self, records: &[&[u8]]) {
        let (log, start) = (self.log(0), self.end.load(Relaxed) + 10);
        let changes = [
            log.reset(Offset(start)),
            log.start_epoch(LeaderEpoch(start as u32)),
        ];
        self.append(0, records);
        changes.into_iter().for_each(|it| it.wait().unwrap());
    }

    fn recent(&self, count: u64) -> usize {
        let end = self.end.load(Relaxed);
        let read = self
            .log(0)
            .read_range(Offset(end - count)..Offset(end), usize::MAX)
            .wait()
            .unwrap();
        read.records().map(|it| it.unwrap().value.unwrap().len()).sum()
    }

    fn append_shared(&self, record: &[u8]) {
        self.append(0, &[record]);
    }

    fn pipeline(&self, record: &[u8], until: Instant) -> usize {
        let (log, mut count) = (self.log(0), 0);
        let mut window = VecDeque::from_iter((0..IN_FLIGHT).map(|_| log.append(record)));
        while let Some(oldest) = window.pop_front() {
            oldest.wait().unwrap();
            count += 1;
            if Instant::now() < until {
                window.push_back(log.append(record));
            }
        }
        count
    }

    fn trim(&self) {
        let end = self.log(0).status().wait().unwrap().end;
        self.log(0).trim(Offset(end.0 - 1)).wait().unwrap();
    }

    fn replay(&self) -> usize {
        let (mut at, mut bytes) = (Offset(0), 0);
        loop {
            let read = self.log(0).read(at, 1 << 20).wait().unwrap();
            if read.is_empty() {
                return bytes;
            }
            bytes += read
                .records()
                .map(|it| it.unwrap().value.unwrap().len())
                .sum::<usize>();
            at = read.next_offset();
        }
    }

    fn get(&self, index: u64) -> usize {
        let read = self.log(0).read_one(Offset(index)).wait().unwrap();
        let record = read.records().next().unwrap().unwrap();
        assert_eq!(record.offset, Offset(index));
        record.value.unwrap().len()
    }
}

/// An entry begins with its index.
struct Indexed;

impl MessageExt for Indexed {
    type Entry = BytesValue;

    fn index(entry: &BytesValue) -> u64 {
        u64::from_le_bytes(*entry.value.first_chunk().unwrap())
    }
}

/// A Raft group may have only one writer at a time, so one of its callers writes for all who wait.
#[derive(Default)]
struct Group {
    records: Vec<Vec<u8>>,
    begun: u64,
    written: u64,
}

struct RaftEngine {
    engine: raft_engine::Engine,
    next_index: Vec<AtomicU64>,
    group: Mutex<Group>,
    was_written: Condvar,
}

impl RaftEngine {
    fn open(dir: &Path, logs: usize, trims: Trims) -> RaftEngine {
        let mut config = raft_engine::Config {
            dir: dir.to_str().unwrap().into(),
            batch_compression_threshold: ReadableSize(0),
            ..raft_engine::Config::default()
        };
        if trims != Trims::None {
            config.target_file_size = ReadableSize::mb(32);
            // Beyond this, it rewrites the records that are left.
            config.purge_threshold = ReadableSize::mb(if trims == Trims::Whole { 128 } else { 512 });
            config.prefill_for_recycle = true;
            config.prefill_limit = Some(ReadableSize::mb(192));
        }
        let engine = raft_engine::Engine::open(config).unwrap();
        let next = |log: usize| AtomicU64::new(engine.last_index(log as u64).map_or(1, |last| last + 1));
        RaftEngine {
            next_index: (0..=logs).map(next).collect(),
            engine,
            group: Mutex::default(),
            was_written: Condvar::new(),
        }
    }

    fn write(&self, log: usize, records: Vec<Vec<u8>>) {
        let mut batch = LogBatch::default();
        self.add(&mut batch, log, records);
        self.engine.write(&mut batch, true).unwrap();
    }

    fn add(&self, batch: &mut LogBatch, log: usize, records: Vec<Vec<u8>>) {
        let first = self.next_index[log].fetch_add(records.len() as u64, Relaxed);
        let entries = Vec::from_iter(records.into_iter().zip(first..).map(|(mut value, index)| {
            value[..8].copy_from_slice(&index.to_le_bytes());
            BytesValue {
                value,
                ..BytesValue::default()
            }
        }));
        batch.add_entries::<Indexed>(log as u64, &entries).unwrap();
    }
}

fn copies(records: &[&[u8]]) -> Vec<Vec<u8>> {
    records.iter().map(|it| it.to_vec()).collect()
}

const VALUE_KEY: &[u8] = b"state";

impl System for RaftEngine {
    fn tick(&self, steps: &[Step<'_>]) {
        let mut batch = LogBatch::default();
        for step in steps {
            self.add(&mut batch, step.log, copies(step.records));
            (batch.put(step.log as u64, VALUE_KEY.to_vec(), step.value.to_vec())).unwrap();
            if let Some(start) = step.trim {
                batch.add_command(step.log as u64, Command::Compact { index: start + 1 });
            }
        }
        self.engine.write(&mut batch, true).unwrap();
    }

    fn purge(&self) {
        self.engine.purge_expired_files().unwrap();
    }

    fn replace(&self, count: u64, records: &[&[u8]]) {
        self.next_index[0].fetch_sub(count, Relaxed);
        self.append(0, records);
    }

    fn create_and_delete(&self, log: usize, records: &[&[u8]]) {
        self.append(log, records);
        let mut batch = LogBatch::default();
        batch.add_command(log as u64, Command::Clean);
        self.engine.write(&mut batch, true).unwrap();
    }

    fn last_index(&self, log: usize) -> u64 {
        self.engine.last_index(log as u64).unwrap()
    }

    fn value(&self, log: usize) -> usize {
        self.engine.get(log as u64, VALUE_KEY).unwrap().len()
    }

    fn append(&self, log: usize, records: &[&[u8]]) {
        self.write(log, copies(records));
    }

    fn append_shared(&self, record: &[u8]) {
        let mut group = self.group.lock().unwrap();
        group.records.push(record.to_vec());
        let mine = group.begun + 1;
        while group.written < mine {
            if group.written < group.begun {
                group = self.was_written.wait(group).unwrap();
                continue;
            }
            group.begun += 1;
            let records = std::mem::take(&mut group.records);
            drop(group);
            self.write(0, records);
            group = self.group.lock().unwrap();
            group.written = group.begun;
            self.was_written.notify_all();
        }
    }

    fn spread(&self, logs: &[usize], record: &[u8]) {
        let mut batch = LogBatch::default();
        logs.iter()
            .for_each(|log| self.add(&mut batch, *log, vec![record.to_vec()]));
        self.engine.write(&mut batch, true).unwrap();
    }

    /// It truncates by overwriting an entry, here the last one that stays.
    fn truncate(&self, count: u64, record: &[u8]) {
        self.next_index[0].fetch_sub(count + 1, Relaxed);
        self.append(0, &[record]);
    }

    fn reset(&self, records: &[&[u8]]) {
        let mut batch = LogBatch::default();
        batch.add_command(0, Command::Clean);
        self.next_index[0].fetch_add(10, Relaxed);
        self.add(&mut batch, 0, copies(records));
        self.engine.write(&mut batch, true).unwrap();
    }

    fn recent(&self, count: u64) -> usize {
        let (end, mut entries) = (self.next_index[0].load(Relaxed), Vec::new());
        self.engine
            .fetch_entries_to::<Indexed>(0, end - count, end, None, &mut entries)
            .unwrap();
        entries.iter().map(|it| it.value.len()).sum()
    }

    /// Its writes block, so it gets the records as one batch.
    fn pipeline(&self, record: &[u8], until: Instant) -> usize {
        let mut count = 0;
        while Instant::now() < until {
            self.append(0, &[record; IN_FLIGHT]);
            count += IN_FLIGHT;
        }
        count
    }

    fn trim(&self) {
        self.engine.compact_to(0, self.engine.last_index(0).unwrap());
        self.engine.purge_expired_files().unwrap();
    }

    fn replay(&self) -> usize {
        let (mut at, end) = (1, self.next_index[0].load(Relaxed));
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while at < end {
            let to = end.min(at + 1024);
            at += self
                .engine
                .fetch_entries_to::<Indexed>(0, at, to, None, &mut entries)
                .unwrap() as u64;
            bytes += entries.drain(..).map(|it| it.value.len()).sum::<usize>();
        }
        bytes
    }

    fn get(&self, index: u64) -> usize {
        let entry = self.engine.get_entry::<Indexed>(0, index + 1).unwrap();
        entry.unwrap().value.len()
    }
}
