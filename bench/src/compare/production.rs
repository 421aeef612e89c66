//! `compare --production`: three replicas at saturation, with a Java producer, consumers and TLS.

mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use std::{fs, io};

use clap::ValueEnum;
use ringfence_harness::certificates::Authority;
use serde::Serialize;

use super::cluster::Cluster;
use super::disturbance::fill;
use super::java::JavaClient;
use super::results::System;
use super::tls::Tls;
use super::workload::Workload;
use super::{CompareArgs, files, kafka, usage};
use crate::host::Host;
use crate::kafka_load::admin::{Topic, retry};
use crate::kafka_load::measurement::Measurement;
use crate::kafka_load::plan::{Plan, Producers};
use crate::subject::Outcome;
use report::{Report, Sample};

const REPLICAS: i16 = 3;

/// The doc comments are the titles in the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Row {
    /// 16 KB batches
    Replicated,
    /// 16 KB batches, with consumers
    Consumers,
    /// 16 KB batches, with consumers and TLS
    Tls,
    /// Java producer: idempotent, keys, lz4
    Java,
}

impl Row {
    fn workload(self) -> Workload {
        match self {
            Row::Replicated => Workload::Batches,
            Row::Consumers | Row::Tls => Workload::BatchesConsumers,
            Row::Java => Workload::KeyedLz4,
        }
    }
}

/// A failed run is an error, but only after the others are measured and written.
pub(super) fn run(args: &CompareArgs, rows: &[Row]) -> Outcome<()> {
    let rows = if rows.is_empty() {
        Row::value_variants()
    } else {
        rows
    };
    let (start, ca, mut order) = (Instant::now(), Authority::new("bench"), args.contenders()?);
    let has_kafka = order.iter().any(|system| system.is_kafka());
    let mut report = Report {
        host: Host::of(&args.data_dir),
        kafka_version: has_kafka.then(|| kafka::version(&args.kafka_lib)).transpose()?,
        runs: Vec::new(),
        failures: Vec::new(),
    };
    let (mut bench, mut clusters) = (Bench { args, java: None }, BTreeMap::new());
    for system in BTreeSet::from_iter(order.iter().map(|system| system.brokers())) {
        eprintln!(
            "[{} s] starting and warming up: {}",
            start.elapsed().as_secs(),
            system.title()
        );
        clusters.insert(system, bench.start(system, &ca, rows)?);
    }
    for _ in 0..args.rounds {
        for (row, system) in rows
            .iter()
            .flat_map(|row| order.iter().map(|system| (*row, *system)))
        {
            let title = format!("{}; {}", super::help(&row), system.title());
            eprintln!("[{} s] {title}", start.elapsed().as_secs());
            let cluster = clusters
                .get_mut(&system.brokers())
                .expect("every system is started");
            report.add(&title, bench.measure(cluster, system, row));
            fs::write(
                args.out.join("production.json"),
                serde_json::to_string_pretty(&report)?,
            )?;
            fs::write(args.out.join("production.md"), report.markdown())?;
            cluster.retain(|_| false)?;
        }
        order.rotate_left(1);
    }
    print!("{}", report.markdown());
    match report.failures.len() {
        0 => Ok(()),
        count => Err(format!("{count} runs failed; see the list above").into()),
    }
}

struct Bench<'a> {
    args: &'a CompareArgs,
    /// One JVM serves all runs, so it is equally warm for every system.
    java: Option<JavaClient>,
}

impl Bench<'_> {
    fn start(&mut self, system: System, ca: &Authority, rows: &[Row]) -> Outcome<Cluster> {
        let args = match system {
            System::Before => &self.args.of_earlier_build(),
            _ => self.args,
        };
        let mut cluster = Cluster::start_with(args, system.is_kafka(), REPLICAS, Tls::SecondListener(ca))?;
        let seconds = args.jvm_warm_up * if system.is_kafka() { REPLICAS.into() } else { 0.2 };
        let length = Duration::try_from_secs_f64(seconds / rows.len() as f64)?;
        // The richest rows come first, so that the JIT compiler need not discard its work for them.
        for &row in rows.iter().rev() {
            self.warm_up(&mut cluster, system, row, length)?;
        }
        if !system.is_kafka() {
            let bytes = args.laps * super::runner::JOURNAL_BYTES * f64::from(cluster.shards);
            fill(
                topic(&mut cluster, system, Row::Replicated)?,
                Workload::Batches,
                bytes as u64,
            )?;
        }
        cluster.retain(|_| false)?;
        Ok(cluster)
    }

    /// Small requests reach the JIT's thresholds soonest, and few of them at once leave the compiler a core.
    fn warm_up(&mut self, cluster: &mut Cluster, system: System, row: Row, length: Duration) -> Outcome<()> {
        let topic = topic(cluster, system, row)?;
        let mut plan = plan(cluster, &topic, row, length)?;
        plan.producers = Producers {
            connections: 1,
            in_flight: 1,
            batch_bytes: 2100,
            ..plan.producers
        };
        plan.consumers = plan.consumers.min(1);
        if row == Row::Java {
            plan.length /= 2;
            self.load(cluster, &topic, row, plan.length)?;
        }
        Ok(plan.run().map(drop)?)
    }

    fn measure(&mut self, cluster: &mut Cluster, system: System, row: Row) -> Outcome<Sample> {
        let topic = topic(cluster, system, row)?;
        let length = Duration::try_from_secs_f64(self.args.seconds)?;
        self.load(cluster, &topic, row, length / 10)?;
        let start = Instant::now();
        let (result, usage) = usage::during(&cluster.pids(), || self.load(cluster, &topic, row, length))?;
        let (seconds, (megabytes, load)) = (start.elapsed().as_secs_f64(), result?);
        if megabytes == 0.0 {
            return Err("nothing was acknowledged; raise --seconds".into());
        }
        let metadata = cluster.admin.metadata(&[&topic.name])?;
        let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
        Ok(Sample {
            row,
            system,
            seconds,
            mb_per_s: megabytes / seconds,
            cpu_s_per_gb: usage.cpu_cores * seconds * 1e3 / megabytes,
            under_replicated_partitions: partitions
                .filter(|it| it.isr_nodes.len() < it.replica_nodes.len())
                .count(),
            usage,
            load,
        })
    }

    /// The acknowledged megabytes, and the details of our own generator. It returns once the consumers have read them all.
    fn load(
        &mut self,
        cluster: &Cluster,
        topic: &Topic,
        row: Row,
        length: Duration,
    ) -> Outcome<(f64, Option<Measurement>)> {
        if row != Row::Java {
            let load = plan(cluster, topic, row, length)?.run()?;
            let rate = load.produce.as_ref().expect("the plan has a topic").mb_per_s;
            return Ok((rate * load.period.seconds, Some(load)));
        }
        // A client that fails has exited, so it is not kept.
        let mut java = match self.java.take() {
            Some(java) => java,
            None => JavaClient::start(self.args, "KeyedLoad", include_str!("../../kafka/KeyedLoad.java"))?,
        };
        let bytes = java.run("produce", (cluster, &topic.name), length.as_secs_f64())?;
        self.java = Some(java);
        Ok((bytes / 1e6, None))
    }
}

/// Its leaders have the addresses of the row's listener.
fn topic(cluster: &mut Cluster, system: System, row: Row) -> io::Result<Topic> {
    let partitions = row.workload().partitions().expect("every row produces");
    let configs = [system.topic_configs(), &[("min.insync.replicas", "2")]].concat();
    let topic = cluster.topic(&format!("{system:?} {partitions}"), |cluster, name| {
        let topic = cluster.admin.create(name, partitions, REPLICAS, &configs)?;
        fill(topic, Workload::Batches, u64::from(partitions) * (32 << 10))
    })?;
    if row != Row::Tls {
        return Ok(topic);
    }
    let admin = cluster.tls_admin.as_ref().expect("it has a second listener");
    retry(|| admin.existing(&topic.name))
}

fn plan<'a>(cluster: &Cluster, topic: &'a Topic, row: Row, length: Duration) -> io::Result<Plan<'a>> {
    Ok(Plan {
        topic: Some(topic),
        producers: Producers {
            max_bytes: Some(files::free_bytes(cluster.dir())? / (REPLICAS as u64 + 1)),
            ..row.workload().producers()
        },
        consumers: row.workload().consumers(),
        length,
        ..Plan::default()
    })
}
