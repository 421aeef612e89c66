//! The workloads. Each runs in a process of its own, which ends without closing its log.

use std::fs::{self, File};
use std::hint::black_box;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, fadvise, major, minor, syncfs};

use crate::systems::{LOGS, Name, SMALL_LOGS, Step, System, Trims};

const THREADS: usize = 64;
const SMALL_BYTES: usize = 256;
/// Large records are trimmed after this many bytes.
const TRIM_BYTES: usize = 32 << 20;
/// More than either system absorbs before its steady state.
const WARM_UP_BYTES: usize = 768 << 20;
const FILL_RECORDS: usize = 1 << 20;
const FILL_RECORD_BYTES: usize = 1 << 10;
const FILL_BATCH: usize = 128;
/// The records that the small logs get in all, and how many of them are in flight.
const SPREAD_RECORDS: usize = 250_000;
const SPREAD_WINDOW: usize = 1000;
/// A tick gives a tenth of the groups three entries each. Every eighth time, a group is trimmed to its last 32.
const ENTRY_BYTES: usize = 700;
const TICK_ENTRIES: u64 = 3;
const TRIM_TURNS: u64 = 8;
const KEPT_ENTRIES: u64 = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Workload {
    New,
    Lone,
    Threads,
    Pipeline,
    Logs,
    Small,
    Changes,
    Tick,
    WideTick,
    Large,
    Neighbour,
    Fill,
    /// Opens what `Fill` has left.
    Read,
}

pub struct Run<'a> {
    pub name: Name,
    pub dir: &'a Path,
    pub duration: Duration,
}

impl Run<'_> {
    pub fn run(&self, workload: Workload) {
        match workload {
            Workload::New => self.new_engine(),
            Workload::Lone => self.lone(self.warmed_up()),
            Workload::Threads => self.threads(self.warmed_up()),
            Workload::Pipeline => self.pipeline(self.warmed_up()),
            Workload::Logs => self.logs(self.warmed_up()),
            Workload::Small => self.small_logs(),
            Workload::Changes => self.changes(self.warmed_up()),
            Workload::Tick => self.ticks(300),
            Workload::WideTick => self.ticks(3_000),
            Workload::Neighbour => self.neighbour(self.warmed_up()),
            Workload::Large => self.large(self.warmed_up()),
            Workload::Fill => self.fill(),
            Workload::Read => self.read(),
        }
    }

    fn open(&self, trims: Trims) -> &'static dyn System {
        Box::leak(self.name.open(self.dir, LOGS, trims))
    }

    fn warmed_up(&self) -> &'static dyn System {
        let system = self.open(Trims::Whole);
        syncfs(File::open(self.dir).unwrap()).unwrap();
        let record = noise(1 << 20);
        for _ in 0..WARM_UP_BYTES / TRIM_BYTES {
            (0..TRIM_BYTES / record.len()).for_each(|_| system.append(0, &[&record]));
            system.trim();
        }
        system
    }

    /// Calls `step` with 0, 1, 2 and so on for the duration. Returns the time of each call, ascending.
    fn repeat(&self, mut step: impl FnMut(usize)) -> Vec<Duration> {
        let (until, mut times) = (Instant::now() + self.duration, Vec::new());
        while Instant::now() < until {
            times.push(timed(|| step(times.len())).1);
        }
        times.sort_unstable();
        times
    }

    /// The calls per second of all threads.
    fn rate_of_threads(&self, step: impl Fn(usize, usize) + Sync) -> f64 {
        let (calls, time) = timed(|| on_threads(|thread| self.repeat(|turn| step(thread, turn)).len()));
        calls as f64 / time.as_secs_f64()
    }

    fn new_engine(&self) {
        let ((), time) = timed(|| self.open(Trims::None).append(0, &[&noise(SMALL_BYTES)]));
        report(
            "A new engine with one record: time (ms)",
            time.as_secs_f64() * 1e3,
        );
        report("A new engine with one record: disk (MB)", disk_mb(self.dir));
    }

    fn small_logs(&self) {
        let system: &dyn System = Box::leak(self.name.open(self.dir, SMALL_LOGS, Trims::None));
        let (record, logs, cpu_before) = (noise(SMALL_BYTES), Vec::from_iter(1..=SMALL_LOGS), cpu_micros());
        logs.chunks(SPREAD_WINDOW)
            .for_each(|it| system.spread(it, &record));
        report(
            "100,000 logs: CPU for a first record each (ms)",
            (cpu_micros() - cpu_before) / 1e3,
        );
        let mut state = SEED;
        let logs = Vec::from_iter(
            (SMALL_LOGS..SPREAD_RECORDS).map(|_| 1 + random(&mut state) as usize % SMALL_LOGS),
        );
        logs.chunks(SPREAD_WINDOW)
            .for_each(|it| system.spread(it, &record));
        // For a checkpoint that is under way.
        thread::sleep(Duration::from_secs(1));
        report("100,000 logs: disk for 250,000 records (MB)", disk_mb(self.dir));
    }

    fn report_cpu(&self, label: &str, step: impl FnMut(usize)) {
        let cpu_before = cpu_micros();
        let calls = self.repeat(step).len();
        report(label, (cpu_micros() - cpu_before) / calls as f64);
    }

    fn changes(&self, system: &dyn System) {
        let record = noise(SMALL_BYTES);
        self.report_cpu("Two appends and a truncation inside a batch: CPU (µs)", |_| {
            (0..2).for_each(|_| system.append(0, &[&record[..]; 10]));
            system.truncate(5, &record);
        });
        self.report_cpu("A reset and an append: CPU (µs)", |_| system.reset(&[&record]));
        system.append(0, &[&record[..]; 1000]);
        self.report_cpu("16 recent records of a batch of 1,000: CPU (µs)", |_| {
            assert_eq!(system.recent(16), 16 * SMALL_BYTES);
        });
        self.changes_of_a_follower(system);
    }

    fn changes_of_a_follower(&self, system: &dyn System) {
        let entry = noise(ENTRY_BYTES);
        let entries = [&entry[..]; 100];
        let purging = |turn: usize| (turn + 1).is_multiple_of(100).then(|| system.purge());
        self.report_cpu("A reset and an append of 70 KB: CPU (µs)", |turn| {
            system.reset(&entries);
            purging(turn);
        });
        self.report_cpu("Replacing 30 of a log's 100 entries: CPU (µs)", |turn| {
            system.replace(30, &entries[..30]);
            purging(turn);
        });
        self.report_cpu(
            "Creating, filling and deleting a log of 70 KB: CPU (µs)",
            |turn| {
                system.create_and_delete(1, &entries);
                purging(turn);
            },
        );
    }

    fn ticks(&self, groups: usize) {
        let system: &dyn System = Box::leak(self.name.open(self.dir, groups, Trims::Gradual));
        let (entry, value, label) = (
            noise(ENTRY_BYTES),
            noise(24),
            format!("A tick of {} of {groups} groups", groups / 10),
        );
        let (entries, mut ticks) = ([&entry[..]; TICK_ENTRIES as usize], 0);
        let mut tick = || {
            let turn = ticks as u64 / 10 + 1;
            let step = |log: usize| Step {
                log,
                records: &entries,
                value: &value,
                trim: (turn * TICK_ENTRIES)
                    .checked_sub(KEPT_ENTRIES)
                    .filter(|_| (turn + log as u64 / 10).is_multiple_of(TRIM_TURNS)),
            };
            system.tick(&Vec::from_iter((ticks % 10..groups).step_by(10).map(step)));
            ticks += 1;
            if (ticks * groups).is_multiple_of(30_000) {
                system.purge();
            }
        };
        (0..WARM_UP_BYTES / (groups / 10 * entries.len() * ENTRY_BYTES)).for_each(|_| tick());
        let (cpu, written) = (cpu_micros(), device_bytes(self.dir));
        let count = self.repeat(|_| tick()).len() as f64;
        report(&format!("{label}: CPU (µs)"), (cpu_micros() - cpu) / count);
        report(
            &format!("{label}: written (KB)"),
            (device_bytes(self.dir) - written) / 1e3 / count,
        );
        report(&format!("{label}: disk (MB)"), disk_mb(self.dir));
        report(&format!("{label}: memory (MB)"), resident_mb());
        if groups == 3_000 {
            let nanos = |call: &dyn Fn(usize)| {
                timed(|| (0..1_000_000).for_each(|it| call(it % groups)))
                    .1
                    .as_secs_f64()
                    * 1e3
            };
            report(
                "The last index (ns)",
                nanos(&|log| _ = black_box(system.last_index(log))),
            );
            report("A value (ns)", nanos(&|log| _ = black_box(system.value(log))));
        }
    }

    fn neighbour(&self, system: &dyn System) {
        let record = noise(16 << 10);
        let worst = || {
            self.repeat(|_| system.append(0, &[&record]))
                .last()
                .unwrap()
                .as_secs_f64()
                * 1e3
        };
        report("The worst append of 16 KB (ms)", worst());
        fs::write(self.dir.join("unsynced"), vec![1; 1 << 30]).unwrap();
        report("The same beside 1 GB of unsynced files (ms)", worst());
    }

    fn lone(&self, system: &dyn System) {
        let record = noise(SMALL_BYTES);
        let cpu_before = cpu_micros();
        let times = self.repeat(|_| system.append(0, &[&record]));
        report(
            "One writer, 256 B: p50 (µs)",
            times[times.len() / 2].as_secs_f64() * 1e6,
        );
        report(
            "One writer, 256 B: CPU per append (µs)",
            (cpu_micros() - cpu_before) / times.len() as f64,
        );
    }

    fn threads(&self, system: &dyn System) {
        let record = noise(SMALL_BYTES);
        let rate = self.rate_of_threads(|_, _| system.append_shared(&record));
        report("64 threads on one log (records/s)", rate);
    }

    fn pipeline(&self, system: &dyn System) {
        let record = noise(SMALL_BYTES);
        let (count, time) = timed(|| system.pipeline(&record, Instant::now() + self.duration));
        report(
            "One thread, 64 in flight (records/s)",
            count as f64 / time.as_secs_f64(),
        );
    }

    fn logs(&self, system: &dyn System) {
        let record = noise(SMALL_BYTES);
        let logs_of = |thread: usize| (1 + thread..=LOGS).step_by(THREADS);
        let create = |thread| {
            logs_of(thread)
                .inspect(|log| system.append(*log, &[&record]))
                .count()
        };
        report(
            "Creating 1,000 logs (ms)",
            timed(|| on_threads(create)).1.as_secs_f64() * 1e3,
        );
        let log_of = |thread: usize, turn| 1 + thread + THREADS * (turn % (LOGS - thread).div_ceil(THREADS));
        let rate = self.rate_of_threads(|thread, turn| system.append(log_of(thread, turn), &[&record]));
        report("64 threads on 1,000 logs (records/s)", rate);
    }

    fn large(&self, system: &dyn System) {
        for (label, bytes) in [
            ("One writer, 64 KB (MB/s)", 64 << 10),
            ("One writer, 256 KB (MB/s)", 256 << 10),
            ("One writer, 1 MB (MB/s)", 1 << 20),
        ] {
            let record = noise(bytes);
            let step = |turn: usize| {
                system.append(0, &[&record]);
                if (turn + 1).is_multiple_of(TRIM_BYTES / bytes) {
                    system.trim();
                }
            };
            let (times, time) = timed(|| self.repeat(step));
            report(label, (times.len() * bytes) as f64 / 1e6 / time.as_secs_f64());
        }
    }

    fn fill(&self) {
        let (system, bytes) = (self.open(Trims::None), noise(FILL_BATCH * FILL_RECORD_BYTES));
        let batch = Vec::from_iter(bytes.chunks(FILL_RECORD_BYTES));
        (0..FILL_RECORDS / FILL_BATCH).for_each(|_| system.append(0, &batch));
    }

    fn read(&self) {
        evict(self.dir);
        let (system, time) = timed(|| self.open(Trims::None));
        report("Reopening 1 GB after a kill (ms)", time.as_secs_f64() * 1e3);
        evict(self.dir);
        let (bytes, time) = timed(|| system.replay());
        assert_eq!(bytes, FILL_RECORDS * FILL_RECORD_BYTES);
        report("Replay from disk (MB/s)", bytes as f64 / 1e6 / time.as_secs_f64());
        evict(self.dir);
        let (before, mut state) = (bytes_from_disk(), SEED);
        // So few that they rarely find a batch in the page cache.
        let indexes = Vec::from_iter((0..500).map(|_| random(&mut state) % FILL_RECORDS as u64));
        let get = |index: &u64| assert_eq!(system.get(*index), FILL_RECORD_BYTES);
        let ((), time) = timed(|| indexes.iter().for_each(get));
        let reads = indexes.len() as f64;
        report(
            "One random record: read from disk (KB)",
            (bytes_from_disk() - before) / 1e3 / reads,
        );
        report("One random record: time (µs)", time.as_secs_f64() * 1e6 / reads);
    }
}

fn report(label: &str, value: f64) {
    println!("{label}\t{value}");
}

fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let start = Instant::now();
    (work(), start.elapsed())
}

/// Returns the sum of the threads' results.
fn on_threads(work: impl Fn(usize) -> usize + Sync) -> usize {
    thread::scope(|scope| {
        let work = &work;
        let threads = Vec::from_iter((0..THREADS).map(|thread| scope.spawn(move || work(thread))));
        threads.into_iter().map(|it| it.join().unwrap()).sum()
    })
}

const SEED: u64 = 0x9e37_79b9_7f4a_7c15;

/// Marsaglia's xorshift.
fn random(state: &mut u64) -> u64 {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    *state
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut state = SEED;
    std::iter::repeat_with(|| random(&mut state) as u8)
        .take(bytes)
        .collect()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|it| it.unwrap().path());
    paths
        .flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] })
        .collect()
}

fn disk_mb(dir: &Path) -> f64 {
    let blocks = files(dir)
        .into_iter()
        .filter_map(|it| Some(it.metadata().ok()?.blocks()));
    blocks.sum::<u64>() as f64 * 512e-6
}

/// Takes the files of `dir` out of the page cache. One may have been renamed or removed meanwhile.
fn evict(dir: &Path) {
    for file in files(dir).iter().filter_map(|path| File::open(path).ok()) {
        file.sync_data().unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    }
}

fn bytes_from_disk() -> f64 {
    let text = fs::read_to_string("/proc/self/io").unwrap();
    let bytes = text.lines().find_map(|line| line.strip_prefix("read_bytes: "));
    bytes.unwrap().parse().unwrap()
}

/// All that was written to the device of `dir`. A process's own count would have whole folios of the page cache.
fn device_bytes(dir: &Path) -> f64 {
    let device = dir.metadata().unwrap().dev();
    let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    let text = fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("{dir:?} must be on a block device; {path}: {error}"));
    text.split_whitespace().nth(6).unwrap().parse::<f64>().unwrap() * 512.0
}

fn resident_mb() -> f64 {
    let text = fs::read_to_string("/proc/self/status").unwrap();
    let kib = text
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
    kib.unwrap().parse::<f64>().unwrap() * 1024e-6
}

fn cpu_micros() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}
