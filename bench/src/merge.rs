//! `ringfence-bench merge`: one result from loads that ran on several hosts at once.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Args;
use thiserror::Error;

use crate::kafka_load::measurement::{Consumed, Distribution, Measurement, Period, Produced};
use crate::kafka_load::print;
use crate::latency::Latencies;
use crate::load::result::{LoadResult, Source};
use crate::subject::Outcome;

/// With less, the result is not that of all loads together.
const GOOD_OVERLAP: f64 = 0.9;

#[derive(Debug, Args)]
pub(crate) struct MergeArgs {
    /// Output of `load --json`, or of `merge --json`.
    #[arg(required = true, value_name = "JSON")]
    files: Vec<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Error)]
enum MergeError {
    #[error("cannot read {0}: {1}; expected the output of this release's `load --json`, without --sweep")]
    Unreadable(PathBuf, io::Error),
    #[error("{0} has a missing or damaged histogram; copy the output of `load --json` unchanged")]
    Histogram(PathBuf),
    #[error("a run of host {0:?} is given twice; name each result once")]
    Repeated(String),
    #[error("the workloads differ: {0:?} and {1:?}; give every host the same options")]
    Workloads(String, String),
    #[error(
        "the loads did not run at the same time; synchronize the clocks, and give every host the same --start-at"
    )]
    Disjoint,
}

pub(crate) fn run(args: &MergeArgs) -> Outcome<()> {
    let results = args
        .files
        .iter()
        .map(|path| read(path))
        .collect::<Result<Vec<_>, _>>()?;
    let sources: Vec<_> = results.iter().flat_map(|result| result.sources.clone()).collect();
    let mut ids = HashSet::new();
    if let Some(source) = sources.iter().find(|source| !ids.insert(&source.id)) {
        return Err(MergeError::Repeated(source.host.clone()).into());
    }
    let workload = common_workload(&results)?;
    let mut measurement = Measurement {
        period: span(&sources)?,
        ..Measurement::default()
    };
    for (result, path) in results.iter().zip(&args.files) {
        add(&mut measurement, &result.measurement).ok_or_else(|| MergeError::Histogram(path.clone()))?;
    }
    print(
        &LoadResult {
            measurement,
            workload,
            sources,
        },
        args.json,
    )
}

fn read(path: &Path) -> Result<LoadResult, MergeError> {
    fs::read(path)
        .and_then(|json| Ok(serde_json::from_slice(&json)?))
        .map_err(|error| MergeError::Unreadable(path.to_owned(), error))
}

/// Hosts that only read a backlog go with any producers.
fn common_workload(results: &[LoadResult]) -> Result<String, MergeError> {
    let producing = results
        .iter()
        .filter(|result| result.measurement.produce.is_some());
    let mut workloads = producing.map(|result| result.workload.clone());
    let first = workloads.next().unwrap_or_default();
    match workloads.find(|other| *other != first) {
        Some(other) => Err(MergeError::Workloads(first, other)),
        None => Ok(first),
    }
}

/// From the first start to the last end.
fn span(sources: &[Source]) -> Result<Period, MergeError> {
    let extremes = |time: fn(Period) -> f64| {
        let times = sources.iter().map(|source| time(source.period));
        times.fold((f64::MAX, f64::MIN), |(first, last), time| {
            (first.min(time), last.max(time))
        })
    };
    let (first_start, last_start) = extremes(|period| period.start_unix_s);
    let (first_end, last_end) = extremes(|period| period.start_unix_s + period.seconds);
    if sources.is_empty() || first_end <= last_start {
        return Err(MergeError::Disjoint);
    }
    let seconds = last_end - first_start;
    let overlap = (first_end - last_start) / seconds;
    if overlap < GOOD_OVERLAP {
        eprintln!(
            "warning: all loads ran together for only {:.0} % of the time; use the same --start-at and --seconds",
            overlap * 100.0
        );
    }
    Ok(Period {
        start_unix_s: first_start,
        seconds,
    })
}

/// `None` if a histogram is unusable.
fn add(total: &mut Measurement, part: &Measurement) -> Option<()> {
    // A plain sum of rates would overstate loads that only partly overlap.
    let weight = part.period.seconds / total.period.seconds;
    total.generator = total.generator.and(part.generator);
    if let Some(part) = &part.produce {
        let nothing = || Produced {
            offered_per_s: Some(0.0),
            ..Produced::default()
        };
        add_produced(total.produce.get_or_insert_with(nothing), part, weight)?;
    }
    if let Some(part) = &part.end_to_end {
        add_latencies(total.end_to_end.get_or_insert_default(), part)?;
    }
    for (total, part) in [
        (&mut total.consume, &part.consume),
        (&mut total.backlog, &part.backlog),
    ] {
        if let Some(part) = part {
            add_consumed(total.get_or_insert_default(), part, weight);
        }
    }
    Some(())
}

fn add_produced(total: &mut Produced, part: &Produced, weight: f64) -> Option<()> {
    total.offered_per_s = total
        .offered_per_s
        .zip(part.offered_per_s)
        .map(|(sum, rate)| sum + rate * weight);
    total.batches = total.batches.saturating_add(part.batches);
    total.errors = total.errors.saturating_add(part.errors);
    total.unsent = total.unsent.saturating_add(part.unsent);
    total.batches_per_s += part.batches_per_s * weight;
    total.records_per_s += part.records_per_s * weight;
    total.mb_per_s += part.mb_per_s * weight;
    add_latencies(&mut total.latency, &part.latency)
}

fn add_consumed(total: &mut Consumed, part: &Consumed, weight: f64) {
    total.bytes = total.bytes.saturating_add(part.bytes);
    total.wraps = total.wraps.saturating_add(part.wraps);
    total.mb_per_s += part.mb_per_s * weight;
}

fn add_latencies(total: &mut Distribution, part: &Distribution) -> Option<()> {
    let mut latencies = Latencies::decode(&part.histogram).filter(|decoded| decoded.count() == part.count)?;
    latencies.add(&Latencies::decode(&total.histogram)?);
    *total = Distribution::mergeable(&latencies);
    Some(())
}
