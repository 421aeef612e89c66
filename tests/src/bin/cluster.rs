//! Simulates clusters, one seed after the other; see `docs/internals/testing.md`.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use ringfence_tests::cluster::{Compaction, EXERCISED, Plan, Scenario, Transactions, run};

/// A sample of at least this many random `--compaction` runs must exercise everything in `EXERCISED`.
const SAMPLE: u64 = 30;
const CROSSING: &str = "work beyond ";

/// Simulates whole clusters on faulty disks and a faulty network.
///
/// Exit status 1 when one broke a promise.
#[derive(Parser)]
#[command(after_help = "Examples:
  cluster --seed 42               one cluster
  cluster --seed 1 --count 5000   many, on all cores
  cluster --compaction --count 99 compacted topics
  cluster --scenario lost-tail    one that is told")]
struct Args {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// So many seeds
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// Counts seeds up for so many minutes instead
    #[arg(long, conflicts_with = "count")]
    minutes: Option<u64>,
    /// Faults before the cluster is healed
    #[arg(long, default_value_t = 12)]
    faults: u64,
    /// Told instead of random faults
    #[arg(long)]
    scenario: Option<Scenario>,
    /// A variant of the scenario, which the seed would otherwise choose; may be repeated
    #[arg(long, value_name = "NAME")]
    variant: Vec<String>,
    /// No disk rots; else one does in every third cluster
    #[arg(long)]
    no_rot: bool,
    /// The state machines do not check their invariants, so that a run shows what a broken one leads to
    #[arg(long)]
    no_invariants: bool,
    /// One shard per node, equal settings, and only native producers and consumers
    #[arg(long)]
    plain: bool,
    /// Consumer groups instead of producers and consumers
    #[arg(long)]
    groups: bool,
    /// Transactional producers and read_committed consumers instead
    #[arg(long, value_name = "SCENARIO", num_args = 0..=1, default_missing_value = "random")]
    #[arg(conflicts_with_all = ["groups", "scenario", "compaction"])]
    transactions: Option<Transactions>,
    /// A share group that consumes transactions instead
    #[arg(long, conflicts_with_all = ["groups", "transactions", "scenario", "compaction"])]
    shares: bool,
    /// Tiered storage, with a bucket that is slow, fails and corrupts; also with --transactions, --shares or --scenario drives
    #[arg(long, conflicts_with_all = ["groups", "compaction"])]
    tiered: bool,
    /// A compacted topic, under random faults or in a scripted timeline
    #[arg(long, value_name = "SCRIPT", num_args = 0..=1, default_missing_value = "random")]
    #[arg(conflicts_with_all = ["groups", "scenario"])]
    compaction: Option<Compaction>,
    /// Two mirrors copy a model source into one more topic
    #[arg(long, conflicts_with_all = ["groups", "transactions", "shares", "scenario", "compaction", "tiered"])]
    mirror: bool,
    /// Fails unless the seeds cross each threshold of the core that this mode covers
    #[arg(long)]
    require_crossings: bool,
    /// Clusters simulated at the same time
    #[arg(long, default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
    jobs: usize,
}

impl Args {
    /// The flag that a replay needs for the same mode.
    fn mode(&self) -> &'static str {
        match self.compaction {
            Some(Compaction::Random) => " --compaction",
            None if self.mirror => " --mirror",
            None if self.shares => " --shares",
            None if self.groups => " --groups",
            None if self.transactions == Some(Transactions::Random) => " --transactions",
            _ => "",
        }
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    let variants = &*args
        .variant
        .iter()
        .map(|it| &*it.clone().leak())
        .collect::<Vec<_>>()
        .leak();
    let named = Plan::new(args.seed, args.faults)
        .with_scenario(args.scenario)
        .with_variants(variants);
    if let Err(message) = named.check_variants() {
        Args::command().error(ErrorKind::InvalidValue, message).exit();
    }
    let is_single = args.count == 1 && args.minutes.is_none();
    // Broker logs help with a single run, but would drown the results of many.
    let level = if is_single {
        tracing_subscriber::filter::LevelFilter::DEBUG
    } else {
        tracing_subscriber::filter::LevelFilter::OFF
    };
    tracing_subscriber::fmt()
        .with_max_level(level)
        .with_writer(std::io::stderr)
        .without_time()
        .with_ansi(false)
        .with_target(false)
        .init();
    let (next, started) = (AtomicU64::new(0), Instant::now());
    // A seed is taken only if it will run, so the seeds of a timed run have no gaps.
    let take = |at: u64| match args.minutes {
        Some(minutes) => (started.elapsed() < Duration::from_secs(60 * minutes)).then_some(at + 1),
        None => (at < args.count).then_some(at + 1),
    };
    let totals = Mutex::new((0u64, BTreeMap::<String, u64>::new()));
    let work = || {
        while let Ok(at) = next.try_update(Ordering::Relaxed, Ordering::Relaxed, take) {
            let seed = args.seed + at;
            // Every third cluster has a disk with bit rot, and no wiped disk.
            let rots = seed.is_multiple_of(3) && !args.no_rot && args.scenario.is_none();
            let plan = named
                .with_seed(seed)
                .with_rot(rots)
                .with_invariants(!args.no_invariants)
                .with_plain(args.plain)
                .with_groups(args.groups || args.transactions.is_some())
                .with_transactions(args.transactions)
                .with_compaction(args.compaction)
                .with_share_group(args.shares)
                .with_tiering(args.tiered)
                .with_mirror(args.mirror)
                .with_sick_brokers()
                .with_hosted_controller()
                .with_large_hosts()
                .with_scale();
            let result = catch_unwind(AssertUnwindSafe(|| {
                run(plan).map_err(|violation| violation.to_string())
            }));
            let result = result.unwrap_or_else(|_| Err("a panic".to_owned()));
            let mut totals = totals.lock().expect("counting does not panic");
            match result {
                Ok(summary) => {
                    if is_single {
                        println!("{summary:?}");
                    }
                    if let Some(report) = &summary.round_trips {
                        println!("seed {seed}: {report}");
                    }
                    let counters = [
                        ("records acknowledged", summary.acknowledged),
                        ("records consumed", summary.consumed),
                        ("logs cut", summary.cuts),
                        ("damaged ranges restored", summary.restored),
                        ("copies begun anew", summary.renewed),
                        ("copies inspected", summary.inspected),
                        ("records below the log start", summary.retired),
                        ("simulated seconds", summary.simulated_ns / 1_000_000_000),
                    ];
                    let faults = summary.faults.into_iter().chain(summary.cleaning);
                    for (name, count) in counters.into_iter().chain(faults) {
                        *totals.1.entry(name.to_owned()).or_default() += count;
                    }
                    for (name, count) in summary.crossings {
                        *totals.1.entry(format!("{CROSSING}{name}")).or_default() += count;
                    }
                }
                Err(violation) => {
                    totals.0 += 1;
                    println!(
                        "VIOLATION: --seed {} --faults {}{}{}: {violation}",
                        plan.seed,
                        plan.faults,
                        args.mode(),
                        if args.tiered { " --tiered" } else { "" }
                    );
                }
            }
        }
    };
    std::thread::scope(|scope| {
        (0..args.jobs.max(1)).for_each(|_| {
            scope.spawn(work);
        });
    });
    let (violations, totals) = totals.into_inner().expect("counting does not panic");
    totals
        .iter()
        .for_each(|(name, count)| println!("{count:>10}  {name}"));
    let runs = next.into_inner();
    if args.minutes.is_some() {
        println!("seeds {}..{}", args.seed, args.seed + runs);
    }
    println!("{runs} runs, {violations} violations");
    let is_sample = args.compaction == Some(Compaction::Random) && runs >= SAMPLE && !args.no_rot;
    let is_missing = |name: &&str| is_sample && totals.get(*name).is_none_or(|count| *count == 0);
    let uncrossed = totals
        .iter()
        .filter(|(name, count)| args.require_crossings && name.starts_with(CROSSING) && **count == 0)
        .map(|(name, _)| name.as_str());
    let missing: Vec<&str> = EXERCISED
        .iter()
        .copied()
        .filter(is_missing)
        .chain(uncrossed)
        .collect();
    if !missing.is_empty() {
        println!("VIOLATION: these runs prove too little, as none had any {missing:?}");
    }
    ExitCode::from(u8::from(violations > 0 || !missing.is_empty()))
}
