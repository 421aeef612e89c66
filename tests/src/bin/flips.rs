//! Flips one bit of every byte of a small data directory, one at a time, and reports the result of each start; see
//! `docs/internals/testing.md`.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use ringfence_tests::node_files::NodeFiles;
use ringfence_tests::sim::flips::{Image, ImageFile, Outcome};

/// Starts a store on a small data directory again and again, each time with another bit of one of its files flipped.
///
/// Nothing may be lost or changed without a word. Exit status 1 when something was, or when a node did not start.
#[derive(Parser)]
#[command(after_help = "Examples:
  flips                                     one bit of every byte
  flips --every 1000                        one of a thousand bytes, in seconds
  flips --only segment --bits all           every bit of every segment
  flips --path journal-set --at 17 --bit 3  one flip, with all that is known of it")]
struct Args {
    /// Flips one byte of so many, spread over the files
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    every: u64,
    /// Chooses the bits, and the bytes with --every
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many bits of each byte: one or all
    #[arg(long, default_value = "one", value_parser = ["one", "all"])]
    bits: String,
    /// Only files of this kind, as the table names it
    #[arg(long)]
    only: Option<String>,
    /// Only this file
    #[arg(long)]
    path: Option<String>,
    /// Only this byte of it
    #[arg(long, requires = "path")]
    at: Option<u64>,
    /// Only this bit of it
    #[arg(long, requires = "at", value_parser = clap::value_parser!(u8).range(0..8))]
    bit: Option<u8>,
    /// Starts that go on at the same time
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Violations and refused starts to print in full, per kind of file
    #[arg(long, default_value_t = 3)]
    show: u64,
}

/// Sums over the flips in one kind of file.
#[derive(Default)]
struct Row {
    files: u64,
    bytes: u64,
    flips: u64,
    /// Flips that were not run because nothing reads their byte; not counted in `flips`.
    unread: u64,
    noticed: u64,
    /// Flips after which everything was served and no damage was reported.
    silent: u64,
    /// Flips that cost records, the total of those records, the maximum for one flip, and those outside the batch that
    /// was hit.
    costly: u64,
    refused: u64,
    most: u64,
    beyond: u64,
    broken: u64,
    not_started: u64,
    ready_ns: u64,
}

impl Row {
    fn add(&mut self, outcome: &Outcome) {
        self.flips += 1;
        self.noticed += u64::from(outcome.noticed);
        let is_silent = !outcome.noticed && outcome.refused == 0 && outcome.broken.is_empty();
        self.silent += u64::from(is_silent);
        self.costly += u64::from(outcome.refused > 0);
        self.refused += outcome.refused;
        self.most = self.most.max(outcome.refused);
        self.beyond += outcome.beyond;
        self.broken += u64::from(!outcome.broken.is_empty());
        self.not_started += u64::from(outcome.not_started.is_some());
        self.ready_ns = self.ready_ns.max(outcome.ready_ns);
    }
}

/// Runs are deterministic, so a flip in an unread byte changes nothing. One in this many is tried anyway.
const UNREAD: u64 = 64;
/// A second start follows if the first showed a difference, and for one in this many other flips.
const TWICE: u64 = 16;

/// A deterministic hash of the seed and a number.
fn mix(seed: u64, number: u64) -> u64 {
    let mixed = (number ^ seed.rotate_left(32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ (mixed >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93) >> 32
}

impl Args {
    fn wants(&self, file: &ImageFile) -> bool {
        self.only.as_ref().is_none_or(|kind| kind == file.kind)
            && self.path.as_ref().is_none_or(|path| *path == file.path)
    }

    /// The bits of a byte that are flipped.
    fn bits_of(&self, pos: u64) -> Vec<u8> {
        match (self.bit, self.at) {
            (Some(bit), _) => vec![bit],
            (None, Some(_)) => (0..8).collect(),
            _ if self.bits == "all" => (0..8).collect(),
            _ => vec![(mix(self.seed, pos) % 8) as u8],
        }
    }

    /// The bytes of a file that are flipped: one in each run of `every`, so that the small files get their share.
    fn positions(&self, file: &ImageFile) -> Vec<u64> {
        if let Some(at) = self.at {
            return vec![at];
        }
        let runs = (0..file.len).step_by(self.every as usize);
        let within = |run: u64| run + mix(self.seed, run ^ file.len) % self.every.min(file.len - run);
        runs.map(within).collect()
    }
}

/// Everything in a data directory.
struct Whole {
    stores: Image,
    node: NodeFiles,
}

impl Whole {
    fn files(&self) -> impl Iterator<Item = &ImageFile> {
        self.stores.files().iter().chain(self.node.files())
    }
}

struct Tally {
    rows: BTreeMap<&'static str, Row>,
    /// Counts the failed starts by kind of file and error message.
    start_errors: BTreeMap<(&'static str, String), u64>,
}

impl Tally {
    fn add(&mut self, args: &Args, file: &ImageFile, pos: u64, bit: u8, outcome: &Outcome) {
        let row = self.rows.entry(file.kind).or_default();
        row.add(outcome);
        let place = format!("{} --at {pos} --bit {bit}", file.path);
        if let Some(error) = &outcome.not_started {
            let count = self.start_errors.entry((file.kind, error.clone())).or_default();
            *count += 1;
            if row.not_started <= args.show {
                println!("not started: --path {place}: {error}");
            }
        }
        if !outcome.broken.is_empty() && row.broken <= args.show {
            println!("VIOLATION: --path {place}: {}", outcome.broken.join("; "));
        }
        if args.at.is_some() {
            println!("{place}: {outcome:?}");
        }
    }

    fn print(&self) {
        println!(
            "{:<17} {:>5} {:>8} {:>8} {:>8} {:>8} {:>8} {:>7} {:>8} {:>5} {:>7} {:>5} {:>8} {:>9}",
            "file",
            "files",
            "bytes",
            "flips",
            "not run",
            "noticed",
            "silent",
            "costly",
            "refused",
            "most",
            "beyond",
            "lost",
            "no start",
            "ready ms"
        );
        for (kind, row) in &self.rows {
            println!(
                "{kind:<17} {:>5} {:>8} {:>8} {:>8} {:>8} {:>8} {:>7} {:>8} {:>5} {:>7} {:>5} {:>8} {:>9.1}",
                row.files,
                row.bytes,
                row.flips,
                row.unread,
                row.noticed,
                row.silent,
                row.costly,
                row.refused,
                row.most,
                row.beyond,
                row.broken,
                row.not_started,
                row.ready_ns as f64 / 1e6
            );
        }
        for ((kind, error), count) in &self.start_errors {
            println!("{count:>8} flips of {kind} kept the node from starting: {error}");
        }
    }
}

/// Flips the bits at all positions on `--jobs` threads, and shows progress on a terminal.
fn flip_all(args: &Args, image: &Whole, places: &[(&ImageFile, u64)], tally: &Mutex<Tally>) {
    let next = AtomicU64::new(0);
    let watched = std::io::stderr().is_terminal();
    let work = || {
        let mut shown = Instant::now();
        while let Some((file, pos)) = places.get(next.fetch_add(1, Ordering::Relaxed) as usize) {
            flip_byte(args, image, file, *pos, tally);
            if watched && shown.elapsed() > Duration::from_secs(1) {
                shown = Instant::now();
                eprint!("\r{} of {} bytes ", next.load(Ordering::Relaxed), places.len());
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..args.jobs.max(1) {
            scope.spawn(work);
        }
    });
    if watched {
        eprintln!();
    }
}

fn flip_byte(args: &Args, image: &Whole, file: &ImageFile, pos: u64, tally: &Mutex<Tally>) {
    let chance = mix(args.seed, !pos);
    let count = || tally.lock().expect("counting does not panic");
    for bit in args.bits_of(pos) {
        if args.at.is_none() && !file.is_read(pos) && !chance.is_multiple_of(UNREAD) {
            count().rows.entry(file.kind).or_default().unread += 1;
            continue;
        }
        let twice = args.at.is_some() || chance.is_multiple_of(TWICE);
        let outcome = if image.node.has(file) {
            image.node.flip(file, pos, bit)
        } else {
            image.stores.flip(file, pos, bit, twice)
        };
        count().add(args, file, pos, bit, &outcome);
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    let image = Whole {
        stores: Image::make(),
        node: NodeFiles::make(),
    };
    let files: Vec<&ImageFile> = image.files().filter(|file| args.wants(file)).collect();
    if files.is_empty() {
        eprintln!("no such file; there are:");
        image
            .files()
            .for_each(|file| eprintln!("  {} ({})", file.path, file.kind));
        return ExitCode::from(2);
    }
    let mut tally = Tally {
        rows: BTreeMap::new(),
        start_errors: BTreeMap::new(),
    };
    let mut places = Vec::new();
    for file in files {
        let row = tally.rows.entry(file.kind).or_default();
        row.files += 1;
        row.bytes += file.len;
        places.extend(args.positions(file).into_iter().map(|pos| (file, pos)));
    }
    let start = Instant::now();
    let tally = Mutex::new(tally);
    flip_all(&args, &image, &places, &tally);
    let tally = tally.into_inner().expect("counting does not panic");
    tally.print();
    let sum = |count: fn(&Row) -> u64| tally.rows.values().map(count).sum::<u64>();
    let (flips, bad) = (
        sum(|row| row.flips),
        sum(|row| row.broken) + sum(|row| row.not_started),
    );
    println!(
        "{:.1} ms to readiness without a flip; {:.0} us of this machine per flip",
        image.stores.ready_ns() as f64 / 1e6,
        start.elapsed().as_micros() as f64 * args.jobs.max(1) as f64 / flips.max(1) as f64
    );
    println!("{flips} runs, {bad} violations");
    ExitCode::from(u8::from(bad > 0))
}
