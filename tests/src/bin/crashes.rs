//! Crashes a broker many times under full load and checks after each that nothing acknowledged is lost; see
//! `tests/README.md`. Needs a `ringfence` built in the same profile, which it builds.

#![forbid(unsafe_code)]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use ringfence_tests::campaign::{Campaign, Tally};
use ringfence_tests::process::scratch;
use ringfence_tests::volume::{FileSystem, Volume};

/// Crashes a broker many times under full load and checks after each that nothing acknowledged is lost.
#[derive(Parser)]
struct Args {
    /// What crashes: the power of an ext4 or XFS volume, or the process alone.
    #[arg(long, value_enum)]
    kind: Kind,
    /// How many crashes under load.
    #[arg(long, default_value_t = 5)]
    count: u64,
    /// Fixes workload and plan.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Adds transactional producers, and checks that every transaction stays whole.
    #[arg(long)]
    transactions: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Kind {
    /// Power cuts of ext4.
    Ext4,
    /// Power cuts of XFS.
    Xfs,
    /// SIGKILL.
    Kill,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let dir = scratch();
    let file_system = match args.kind {
        Kind::Ext4 => Some(FileSystem::Ext4),
        Kind::Xfs => Some(FileSystem::Xfs),
        Kind::Kill => None,
    };
    if let Some(reason) = file_system.and_then(FileSystem::missing) {
        eprintln!("crashes: {reason}");
        return ExitCode::FAILURE;
    }
    let began = Instant::now();
    let run = catch_unwind(AssertUnwindSafe(|| {
        let mut campaign = match file_system {
            Some(kind) => Campaign::power_cuts(Volume::new(kind, dir.path(), 1024), dir.path(), args.seed),
            None => Campaign::kills(dir.path(), args.seed),
        };
        if args.transactions {
            campaign = campaign.with_transactions();
        }
        let mut tally = Tally::default();
        for number in 1..=args.count {
            tally.clone_from(campaign.crash());
            if number.is_multiple_of(10) || number == args.count {
                eprintln!("{number} of {}: {}", args.count, line(&tally));
            }
        }
        if args.transactions {
            println!("{} transactions committed, all whole", campaign.commits());
        }
        tally
    }));
    let Ok(tally) = run else {
        eprintln!("the files are kept in {}", dir.keep().display());
        return ExitCode::FAILURE;
    };
    println!("{}", line(&tally));
    let [min, median, max] = tally.ready_times().map(|time| time.as_millis());
    println!(
        "time to ready: {min} ms, median {median} ms, longest {max} ms, {} starts",
        tally.ready.len()
    );
    println!("{} s", began.elapsed().max(Duration::from_secs(1)).as_secs());
    ExitCode::SUCCESS
}

/// A violation ends the run, so what is counted here was all found.
fn line(tally: &Tally) -> String {
    format!(
        "{} crashes under load ({} met the dead disk), {} in a start, {} starts with other shards; {} records \
         acknowledged, 0 lost, {} comparisons; {:.0} % of the bytes bypassed the journal",
        tally.crashes,
        tally.met_dead_disk,
        tally.in_start,
        tally.resharded,
        tally.acknowledged,
        tally.compared,
        100.0 * tally.written.0 / (tally.written.0 + tally.written.1).max(1.0)
    )
}
