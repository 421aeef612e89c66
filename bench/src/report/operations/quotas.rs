//! How closely a quota holds, and what a throttled flood does to another client.

use std::time::Duration;
use std::{io, thread};

use ringfence_harness::process::{Broker, Setup};

use super::steady::{self, Steady};
use super::{Pair, admin, fill, flood, folder, ratio, repeat, with_defaults};
use crate::figure::Figure;
use crate::kafka_load::admin::Topic;
use crate::kafka_load::plan::{Backlog, Plan as Load};
use crate::report::Plan;
use crate::subject::{Outcome, program, unpin};

const QUOTA_MB_PER_S: f64 = 20.0;
const PARTITIONS: u32 = 8;
/// More than a shard's default memory.
const FILL_BYTES_PER_SHARD: u64 = 3 << 29;
/// Uses up the quota that an idle client has saved.
const WARM_UP: Duration = Duration::from_secs(1);

struct Run {
    fetched_mb_per_s: f64,
    /// While the broker still takes fresh pages for its buffers.
    cold: Flood,
    warm: Flood,
}

struct Flood {
    produced_mb_per_s: f64,
    p99_ms: Pair,
    /// During the warm-up, when the flood is not throttled yet.
    burst_p99_ms: f64,
}

pub(in crate::report) fn figures(plan: &Plan) -> Outcome<Vec<Figure>> {
    let mut figures = Vec::new();
    for shards in [1, 2] {
        let runs = repeat(plan, || run(plan, shards))?;
        let name = |what| format!("quota, {shards} shard(s): {what}");
        let p99_ms = Vec::from_iter(runs.iter().map(|run| run.warm.p99_ms));
        let mut latency = ratio(
            &name("another client's produce p99 beside a throttled flood"),
            ["ms", "undisturbed"],
            &p99_ms,
            2.0,
        );
        latency.notes.push(steady::description());
        let bursts = Vec::from_iter(runs.iter().map(|run| run.warm.burst_p99_ms));
        latency.notes.push(format!(
            "without the flood's first {WARM_UP:?}, in which it spends saved quota; p99 then: {bursts:.2?} ms"
        ));
        let cold = Vec::from_iter(runs.iter().map(|run| run.cold.p99_ms[0] / run.cold.p99_ms[1]));
        latency.notes.push(format!(
            "right after the start, until the buffers are full: {cold:.2?}"
        ));
        figures.extend([
            deviation(
                &name("deviation of the produce rate"),
                runs.iter().map(|run| run.warm.produced_mb_per_s),
            ),
            deviation(
                &name("deviation of the fetch rate"),
                runs.iter().map(|run| run.fetched_mb_per_s),
            ),
            latency,
        ]);
    }
    Ok(figures)
}

/// Too low a rate misses the target as well.
fn deviation(name: &str, rates: impl Iterator<Item = f64>) -> Figure {
    let pairs = Vec::from_iter(rates.map(|rate| [rate, QUOTA_MB_PER_S]));
    let mut figure = ratio(name, ["MB/s", "quota"], &pairs, 0.1);
    figure.value = (figure.value - 1.0).abs();
    figure.notes.push(format!(
        "the value is that ratio's distance from 1; {} connections that ignore throttle times",
        flood().connections
    ));
    figure
}

fn run(plan: &Plan, shards: u32) -> Outcome<Run> {
    unpin()?;
    let (dir, length) = (folder(plan)?, Duration::from_secs(plan.scaled(5)));
    let broker = with_defaults(Setup::of(program()?, dir.path()))
        .cores(&shards.to_string())
        .start();
    let admin = admin(&broker);
    let flooded = admin.create("flooded", PARTITIONS, 1, &[])?;
    let mut steady = Steady::warmed_up(&admin, &admin.create("steady", PARTITIONS, 1, &[])?.name)?;
    let cold = throttled_flood(&broker, &mut steady, &flooded, length)?;
    broker.run("quotas delete --default-client-id", "");
    fill(&flooded, plan.scaled(FILL_BYTES_PER_SHARD * u64::from(shards)))?;
    // The broker writes the rest of that back.
    steady.measure(length)?;
    Ok(Run {
        cold,
        warm: throttled_flood(&broker, &mut steady, &flooded, length)?,
        fetched_mb_per_s: fetch(&flooded, length)?,
    })
}

fn throttled_flood(broker: &Broker, steady: &mut Steady, topic: &Topic, length: Duration) -> Outcome<Flood> {
    let quota = QUOTA_MB_PER_S * 1e6;
    broker.run(
        &format!("quotas set --default-client-id --produce {quota} --fetch {quota}"),
        "",
    );
    let undisturbed = steady.measure(length)?;
    let (burst, beside, produced) = thread::scope(|scope| {
        let flood = scope.spawn(|| produce(topic, length));
        (steady.measure(WARM_UP), steady.measure(length), flood.join())
    });
    Ok(Flood {
        produced_mb_per_s: produced.map_err(|_| "the flood panicked")??,
        burst_p99_ms: burst?.percentile_ms(99.0),
        p99_ms: [beside?, undisturbed].map(|latencies| latencies.percentile_ms(99.0)),
    })
}

fn produce(topic: &Topic, length: Duration) -> io::Result<f64> {
    let load = Load {
        topic: Some(topic),
        producers: flood(),
        warm_up: WARM_UP,
        length,
        ..Load::default()
    };
    Ok(load.run()?.produce.unwrap_or_default().mb_per_s)
}

fn fetch(topic: &Topic, length: Duration) -> Outcome<f64> {
    let backlog = Backlog {
        topic,
        readers: flood().connections,
        once: false,
    };
    let load = Load {
        backlog: Some(backlog),
        warm_up: WARM_UP,
        length,
        ..Load::default()
    };
    Ok(load.run()?.backlog.ok_or("nothing was fetched")?.mb_per_s)
}
