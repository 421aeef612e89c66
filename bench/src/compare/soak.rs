//! `compare --soak`: one cluster of Ringfence at saturation, with a consumer and with retention active.

use std::fs;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::cluster::Cluster;
use super::workload::Workload;
use super::{CompareArgs, chart, usage};
use crate::figure::Target;
use crate::host::Host;
use crate::kafka_load::admin::temporary_name;
use crate::kafka_load::plan::Plan;
use crate::latency::median;
use crate::subject::Outcome;

pub(super) const WORKLOAD: Workload = Workload::Medium;
/// Per partition. With what waits for the next retention check, a replica of the topic takes about 10 GB.
pub(super) const RETENTION: [(&str, &str); 2] =
    [("segment.bytes", "134217728"), ("retention.bytes", "268435456")];

/// One interval of `--seconds`.
#[derive(Debug, Serialize)]
struct Sample {
    minutes: f64,
    mb_per_s: f64,
    p99_ms: f64,
    peak_rss_mib: f64,
    errors: u64,
    device_bytes: f64,
}

#[derive(Debug, Serialize)]
struct Soak {
    setup: Vec<String>,
    memory_limit_mib: f64,
    /// By retention, over all brokers.
    segments_removed: u64,
    samples: Vec<Sample>,
}

pub(super) fn run(args: &CompareArgs, minutes: f64) -> Outcome<()> {
    let cluster = Cluster::start(args, false, args.replicas[0], None)?;
    let partitions = WORKLOAD.partitions().expect("the workload produces");
    let topic = cluster
        .admin
        .create(&temporary_name(), partitions, cluster.size, &RETENTION)?;
    let plan = Plan {
        topic: Some(&topic),
        producers: WORKLOAD.producers(),
        consumers: 1,
        length: Duration::try_from_secs_f64(args.seconds)?,
        ..Plan::default()
    };
    let mut soak = Soak {
        setup: Host::of(&args.data_dir).lines(),
        memory_limit_mib: (cluster.memory_limit.unwrap_or_default() >> 20) as f64,
        segments_removed: 0,
        samples: Vec::new(),
    };
    let start = Instant::now();
    while soak.samples.last().is_none_or(|last| last.minutes < minutes) {
        soak.samples.push(sample(&cluster, &plan, start)?);
        let brokers = cluster.ringfence.iter();
        soak.segments_removed = brokers
            .map(|broker| broker.metric("ringfence_segments_removed_total") as u64)
            .sum();
        fs::write(args.out.join("soak.json"), serde_json::to_string(&soak)? + "\n")?;
        fs::write(args.out.join("soak.svg"), soak.chart())?;
    }
    println!("{}", soak.summary());
    eprintln!("wrote {}", args.out.join("soak.{json,svg}").display());
    Ok(())
}

fn sample(cluster: &Cluster, plan: &Plan<'_>, start: Instant) -> Outcome<Sample> {
    let (measured, usage) = usage::during_on(&cluster.pids(), cluster.dir(), || plan.run(), || Ok(()))?;
    let produced = measured?.produce.expect("the plan has a topic");
    let minutes = start.elapsed().as_secs_f64() / 60.0;
    eprintln!(
        "[{minutes:.1} min] {produced}; RSS {} MiB",
        usage.peak_rss_bytes >> 20
    );
    Ok(Sample {
        minutes,
        mb_per_s: produced.mb_per_s,
        p99_ms: produced.latency.p99_ms,
        peak_rss_mib: (usage.peak_rss_bytes >> 20) as f64,
        errors: produced.errors,
        device_bytes: usage.written_mb_per_s() / produced.mb_per_s / f64::from(cluster.size),
    })
}

type Series = (&'static str, fn(&Sample) -> f64);

const SERIES: [Series; 4] = [
    ("MB/s", |sample| sample.mb_per_s),
    ("p99 ms", |sample| sample.p99_ms),
    ("peak RSS MiB", |sample| sample.peak_rss_mib),
    ("device bytes per payload byte", |sample| sample.device_bytes),
];

impl Soak {
    fn chart(&self) -> String {
        let points = |value: fn(&Sample) -> f64| {
            self.samples
                .iter()
                .map(|sample| (sample.minutes, value(sample)))
                .collect()
        };
        let title = format!("Soak: {}, one consumer, retention active", WORKLOAD.title());
        chart::over_time(&title, &SERIES.map(|(name, value)| (name, points(value))))
    }

    fn summary(&self) -> String {
        let mut lines = Vec::from(SERIES.map(|(name, value)| {
            let mut values = Vec::from_iter(self.samples.iter().map(value));
            values.sort_by(f64::total_cmp);
            let [middle, least, most] =
                [median(&values), values[0], values[values.len() - 1]].map(chart::number);
            format!("{name}: {middle} ({least}–{most})")
        }));
        let peak = self
            .samples
            .iter()
            .map(|sample| sample.peak_rss_mib)
            .fold(0.0, f64::max);
        let (ratio, target) = (peak / self.memory_limit_mib, Target::AtMost(1.0));
        let verdict = if target.is_met_by(ratio) { "met" } else { "MISSED" };
        lines.push(format!(
            "peak RSS / --memory-bytes: {ratio:.2}, target {target}, {verdict}"
        ));
        lines.push(format!(
            "errors: {}",
            self.samples.iter().map(|sample| sample.errors).sum::<u64>()
        ));
        lines.push(match self.segments_removed {
            0 => "retention removed nothing; raise --soak".into(),
            count => format!("retention removed {count} segments"),
        });
        lines.join("\n")
    }
}
