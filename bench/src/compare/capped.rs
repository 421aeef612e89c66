//! `compare --capped-drive`: the share of a slow drive's rate that becomes records, once bursts are over.

use std::fs;
use std::time::Instant;

use clap::ValueEnum;

use super::cgroup::CappedGroup;
use super::cluster::Cluster;
use super::results::System;
use super::{CompareArgs, files, usage};
use crate::figure::{Figure, Report};
use crate::host::Host;
use crate::kafka_load::plan::{Plan, Producers};
use crate::latency::median;
use crate::subject::Outcome;

/// The lead-in has this many times the bytes of a run. It ends the burst, and lets write-back catch up with it.
const LEAD_IN: u64 = 2;

/// The doc comments are the titles in the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Row {
    /// One Java producer's requests: 16 batches of 16 KB
    Java,
    /// Four keyed Java producers, 100 partitions
    JavaKeyed,
    /// Single batches of 16 KB
    Batches,
    /// Single batches of 128 KB
    Medium,
    /// Keyed batches of 4 KB, 288 partitions
    Keyed4k,
    /// Keyed batches of 1 KB, 100 partitions
    Keyed1k,
}

impl Row {
    /// The partitions, and their producers.
    fn load(self, bytes: u64) -> (u32, Producers) {
        let (partitions, connections, batch_bytes, width) = match self {
            Row::Java => (16, 1, 16 << 10, 16),
            Row::JavaKeyed => (100, 4, 16 << 10, 60),
            Row::Batches => (16, 8, 16 << 10, 1),
            Row::Medium => (16, 8, 128 << 10, 1),
            Row::Keyed4k => (288, 16, 4200, 96),
            Row::Keyed1k => (100, 8, 1000, 100),
        };
        let producers = Producers {
            connections,
            in_flight: 5,
            record_bytes: 1000,
            batch_bytes,
            width,
            bytes: Some(bytes),
            ..Producers::default()
        };
        (partitions, producers)
    }
}

#[derive(Debug, Clone, Copy)]
struct Run {
    share: f64,
    device_bytes_per_byte: f64,
}

pub(super) fn run(args: &CompareArgs, rows: &[Row]) -> Outcome<()> {
    let mut report = Report {
        host: Host::of(&args.data_dir),
        figures: Vec::new(),
    };
    let systems = args.contenders()?;
    for &row in if rows.is_empty() { Row::value_variants() } else { rows } {
        let name = format!("Records' share of {} MB/s: {}", args.drive_mb, super::help(&row));
        eprintln!("{name}");
        let mut runs = vec![Vec::new(); systems.len()];
        for round in 0..usize::from(args.rounds) {
            for at in (0..systems.len()).map(|it| (it + round) % systems.len()) {
                runs[at].push(measure(args, systems[at], row)?);
            }
        }
        let mut lines = systems
            .iter()
            .zip(&runs)
            .map(|(system, runs)| describe(*system, runs));
        report.figures.push(Figure {
            name,
            measured: lines.next().unwrap_or_default(),
            reference: Vec::from_iter(lines).join("; "),
            value: median_of(&runs[0], |it| it.share),
            target: None,
            notes: Vec::new(),
        });
        fs::write(args.out.join("capped-drive.json"), report.json())?;
    }
    report.print(false);
    Ok(())
}

fn median_of(runs: &[Run], value: fn(&Run) -> f64) -> f64 {
    median(&runs.iter().map(value).collect::<Vec<_>>())
}

fn describe(system: System, runs: &[Run]) -> String {
    let (share, each) = (
        median_of(runs, |it| it.share),
        median_of(runs, |it| it.device_bytes_per_byte),
    );
    format!(
        "{}: {share:.2}, with {each:.2} device bytes per byte",
        system.title()
    )
}

/// Each run has a new broker. Its device bytes are counted up to a final sync. A page cache can take writes faster than the cap,
/// so a run counts as lasting at least as long as the drive would need for those bytes.
fn measure(args: &CompareArgs, system: System, row: Row) -> Outcome<Run> {
    let cap = f64::from(args.drive_mb) * 1e6;
    let group = CappedGroup::new(&args.data_dir, cap as u64, args.drive_iops)?;
    let cluster = match system {
        System::Before => Cluster::start(&args.of_earlier_build(), false, 1)?,
        _ => Cluster::start(args, system.is_kafka(), 1)?,
    };
    let bytes = (cap * args.seconds) as u64;
    let (partitions, producers) = row.load(bytes);
    let topic = cluster
        .admin
        .create("capped", partitions, 1, system.topic_configs())?;
    let plan = |producers| Plan {
        topic: Some(&topic),
        producers,
        ..Plan::default()
    };
    cluster.pids().into_iter().try_for_each(|pid| group.add(pid))?;
    let measured = plan(producers);
    let load = measured.connect()?;
    plan(row.load(LEAD_IN * bytes).1).run()?;
    files::sync(cluster.dir())?;
    let timed = || {
        let start = Instant::now();
        load().map(|_| start.elapsed().as_secs_f64())
    };
    let (seconds, usage) = usage::during_on(&cluster.pids(), cluster.dir(), timed, || {
        files::sync(cluster.dir())
    })?;
    let seconds = seconds?;
    let written = usage.written_mb_per_s() * 1e6 * seconds;
    let run = Run {
        share: bytes as f64 / written.max(cap * seconds),
        device_bytes_per_byte: written / bytes as f64,
    };
    eprintln!("  {}", describe(system, &[run]));
    Ok(run)
}
