//! What uploads and remote readers cost a producer, and the speed and memory of those readers.

use std::fs;
use std::time::Duration;

use ringfence_harness::process::{Broker, Setup};
use serde_json::Value;

use super::{Column, SETTLE, temporary_dir};
use crate::compare::CompareArgs;
use crate::compare::cluster::wait_for;
use crate::compare::tls::Tls;
use crate::kafka_load::admin::{Topic, retry};
use crate::kafka_load::plan::{Backlog, Plan, Producers};
use crate::subject::Outcome;

const TIERED: [(&str, &str); 2] = [("remote.storage.enable", "true"), ("local.retention.ms", "2000")];
const BYTES_PER_READER: u64 = 5_000_000;
const USUAL_DELAY: &str = "30";
const STALL: &str = "10m";
const ROUNDS: usize = 3;
const ROUND: Duration = Duration::from_secs(4);
const READ_TIMEOUT: Duration = Duration::from_secs(120);
const MIB: f64 = (1 << 20) as f64;

pub(super) fn measure(args: &CompareArgs, readers: u32) -> Outcome<Column> {
    // A real bucket does not share the broker's device, so TMPDIR can put it elsewhere.
    let (dir, bucket) = (temporary_dir(args)?, tempfile::tempdir()?);
    let mut broker = Setup::of(args.program()?, dir.path())
        .config("log.journal.bytes", super::JOURNAL_BYTES)
        .config("log.memory.bytes", &args.shard_memory().to_string())
        .text(
            "remote.storage.url",
            format!("file://{}", fs::canonicalize(bucket.path())?.display()),
        )
        .disposable()
        .args(&["--enable-fault-injection"])
        .start();
    let bytes = BYTES_PER_READER * u64::from(readers);
    let (long, wide) = (
        fill(&broker, "long", 1, bytes)?,
        fill(&broker, "wide", readers, bytes)?,
    );
    let mut column = Column::new(format!("{} MB, {readers} readers", bytes / 1_000_000));
    for (title, topic, readers) in [("One reader", &long, 1), ("All readers", &wide, readers as usize)] {
        restart(&mut broker)?;
        let before = broker.memory("VmRSS")? as f64;
        let plan = Plan {
            backlog: Some(Backlog {
                topic,
                readers,
                once: true,
            }),
            length: READ_TIMEOUT,
            ..Plan::default()
        };
        column.push(
            format!("{title}: MB/s"),
            plan.run()?.backlog.map(|read| read.mb_per_s),
        );
        column.push(
            format!("{title}: peak RSS growth, MiB"),
            (broker.memory("VmHWM")? as f64 - before) / MIB,
        );
    }
    measure_producer(&broker, &long, &mut column)?;
    Ok(column)
}

/// Returns a topic whose records are only in the bucket.
fn fill(broker: &Broker, name: &str, partitions: u32, bytes: u64) -> Outcome<Topic> {
    let topic = Tls::Off
        .admin(&broker.setup, false)
        .create(name, partitions, 1, &TIERED)?;
    let mut plan = steady(&topic);
    plan.producers = Producers {
        batch_bytes: 128 << 10,
        rate: None,
        bytes: Some(bytes),
        ..plan.producers
    };
    plan.run()?;
    std::thread::sleep(SETTLE);
    wait_for("the upload", || {
        let shown: Value = serde_json::from_str(&broker.run(&format!("topics describe {name} --json"), ""))?;
        Ok(shown["tier"]["local_bytes"] == 0)
    })?;
    Ok(topic)
}

/// Empties the caches, and resets the peak of the resident memory.
fn restart(broker: &mut Broker) -> Outcome<()> {
    if !broker.stop().success() {
        return Err(format!("Ringfence did not stop cleanly:\n{}", broker.output()).into());
    }
    *broker = broker.setup.start();
    retry(|| Tls::Off.admin(&broker.setup, false).existing("wide"))?;
    std::thread::sleep(SETTLE);
    delay_bucket(broker, USUAL_DELAY);
    Ok(fs::write(format!("/proc/{}/clear_refs", broker.pid()), "5")?)
}

fn delay_bucket(broker: &Broker, delay: &str) {
    broker.run("fault clear", "");
    broker.run(&format!("fault scenario slow-bucket --delay-ms {delay}"), "");
}

fn steady(topic: &Topic) -> Plan<'_> {
    Plan {
        topic: Some(topic),
        producers: Producers {
            connections: 1,
            in_flight: 5,
            record_bytes: 1000,
            batch_bytes: 16 << 10,
            width: 1,
            rate: Some(1000.0),
            ..Producers::default()
        },
        length: ROUND,
        ..Plan::default()
    }
}

fn measure_producer(broker: &Broker, remote: &Topic, column: &mut Column) -> Outcome<()> {
    let admin = Tls::Off.admin(&broker.setup, false);
    let (plain, tiered) = (
        admin.create("plain", 1, 1, &[])?,
        admin.create("tiered", 1, 1, &TIERED)?,
    );
    let backlog = Some(Backlog {
        topic: remote,
        readers: 1,
        once: false,
    });
    let mut rows = [
        ("undisturbed", USUAL_DELAY, steady(&plain)),
        (
            "beside a remote reader",
            USUAL_DELAY,
            Plan {
                backlog,
                ..steady(&plain)
            },
        ),
        ("beside a stalled bucket", STALL, steady(&tiered)),
        ("beside uploads", USUAL_DELAY, steady(&tiered)),
    ]
    .map(|row| (row, Vec::new()));
    for _ in 0..ROUNDS {
        for ((title, delay, plan), p99s) in &mut rows {
            delay_bucket(broker, delay);
            let produced = plan.run()?.produce.filter(|it| it.errors == 0);
            p99s.push(
                produced
                    .ok_or_else(|| format!("the producer failed {title}"))?
                    .latency
                    .p99_ms,
            );
        }
        wait_for("the upload", || {
            Ok(broker.metric("ringfence_remote_local_bytes") == 0.0)
        })?;
    }
    for ((title, ..), mut p99s) in rows {
        p99s.sort_by(f64::total_cmp);
        column.push(format!("Producer's p99 {title}, ms"), p99s[ROUNDS / 2]);
    }
    Ok(())
}
