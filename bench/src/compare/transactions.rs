//! `compare --transactions`: the rate and latency of one producer's transactions, and a coordinator's failover.

mod failover;
mod figures;

use std::collections::BTreeMap;
use std::fs;

use clap::ValueEnum;

use super::cluster::Cluster;
use super::java::JavaClient;
use super::results::System;
use super::{CompareArgs, usage};
use crate::figure::Report;
use crate::host::Host;
use crate::subject::Outcome;

/// It has one partition per broker.
const TOPIC: &str = "transactions";
const STATE_TOPIC: &str = "__transaction_state";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Row {
    /// Transactions per second of one Java producer
    Rate,
    /// From the start of a commit until a consumer has the record, p50
    Latency,
    /// From SIGKILL of the coordinator of 1,000 open transactions until commits succeed
    Failover,
}

/// The result of each round.
type Samples = BTreeMap<System, Vec<f64>>;

/// Replicates Kafka's internal topics as Ringfence does by default.
pub(super) fn kafka_settings(brokers: i16) -> [(&'static str, String); 5] {
    let replicas = brokers.min(3);
    [
        ("offsets.topic.replication.factor", replicas),
        ("transaction.state.log.replication.factor", replicas),
        ("share.coordinator.state.topic.replication.factor", replicas),
        ("share.coordinator.state.topic.min.isr", (replicas - 1).max(1)),
        ("transaction.state.log.min.isr", (replicas - 1).max(1)),
    ]
    .map(|(key, value)| (key, value.to_string()))
}

pub(super) fn run(args: &CompareArgs, rows: &[Row]) -> Outcome<()> {
    let mut systems = args.contenders()?;
    systems.retain(|system| *system != System::KafkaSynced);
    if !systems.contains(&System::Ringfence) {
        return Err("--transactions always measures Ringfence; add it to --systems".into());
    }
    let is_wanted = |row: &Row| rows.is_empty() || rows.contains(row);
    let mut report = Report {
        host: Host::of(&args.data_dir),
        figures: Vec::new(),
    };
    let mut add = |figures| {
        report.figures.extend(figures);
        fs::write(args.out.join("transactions.json"), report.json())
    };
    let java_rows = Vec::from_iter([Row::Rate, Row::Latency].into_iter().filter(is_wanted));
    if !java_rows.is_empty() {
        let mut java = JavaClient::start(
            args,
            "TransactionLoad",
            include_str!("../../kafka/TransactionLoad.java"),
        )?;
        for &replicas in &args.replicas {
            let clusters = warm_clusters(args, &mut java, &systems, replicas)?;
            for &row in &java_rows {
                let samples = alternate(args, row, &systems, |system, _| {
                    measure(args, &mut java, &clusters[&system], row)
                })?;
                add(figures::ratios(row, replicas, &samples))?;
            }
        }
    }
    if is_wanted(&Row::Failover) {
        systems.retain(|system| !system.is_kafka());
        let runs = alternate(args, Row::Failover, &systems, |system, round| {
            failover::measure(start(args, system, failover::BROKERS)?, round)
        })?;
        add(Vec::from_iter(
            runs.iter().map(|(system, runs)| figures::failover(*system, runs)),
        ))?;
    }
    report.print(false);
    Ok(())
}

fn start(args: &CompareArgs, system: System, brokers: i16) -> Outcome<Cluster> {
    let cluster = match system {
        System::Before => Cluster::start(&args.of_earlier_build(), false, brokers, None)?,
        _ => Cluster::start(args, system.is_kafka(), brokers, None)?,
    };
    cluster.admin.create(TOPIC, brokers.try_into()?, brokers, &[])?;
    Ok(cluster)
}

fn warm_clusters(
    args: &CompareArgs,
    java: &mut JavaClient,
    systems: &[System],
    brokers: i16,
) -> Outcome<BTreeMap<System, Cluster>> {
    eprintln!("starting and warming up clusters of {brokers}");
    let mut clusters = BTreeMap::new();
    for &system in systems {
        let cluster = start(args, system, brokers)?;
        let share = if system.is_kafka() { 1.0 } else { 0.2 };
        let rate = java.run(
            "warm-up",
            (&cluster, TOPIC),
            args.jvm_warm_up * f64::from(brokers) * share,
        )?;
        eprintln!(
            "  warm-up {:<26}{rate:.0} transactions/s of many producers",
            system.title()
        );
        wait_for_full_isr(&cluster)?;
        cluster.settle()?;
        clusters.insert(system, cluster);
    }
    Ok(clusters)
}

/// A smaller ISR would make commits cheaper.
fn wait_for_full_isr(cluster: &Cluster) -> Outcome<()> {
    let replicas = usize::try_from(cluster.size.min(3))?;
    Ok(super::cluster::wait_for("all replicas to join the ISR", || {
        let topics = cluster.admin.metadata(&[TOPIC, STATE_TOPIC])?.topics;
        let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
        Ok(partitions.all(|partition| partition.isr_nodes.len() >= replicas))
    })?)
}

fn alternate<T>(
    args: &CompareArgs,
    row: Row,
    systems: &[System],
    mut measure: impl FnMut(System, u16) -> Outcome<T>,
) -> Outcome<BTreeMap<System, Vec<T>>> {
    eprintln!("{}", super::help(&row));
    let (mut order, mut samples) = (systems.to_vec(), BTreeMap::<_, Vec<T>>::new());
    for round in 1..=args.rounds {
        for &system in &order {
            eprint!("  round {round} {:<26}", system.title());
            samples.entry(system).or_default().push(measure(system, round)?);
        }
        order.rotate_left(1);
    }
    Ok(samples)
}

fn measure(args: &CompareArgs, java: &mut JavaClient, cluster: &Cluster, row: Row) -> Outcome<f64> {
    let command = if row == Row::Rate { "rate" } else { "latency" };
    let (value, usage) = usage::during(&cluster.pids(), || {
        java.run(command, (cluster, TOPIC), args.seconds)
    })?;
    let value = value?;
    eprintln!(
        "{value:.2} {}; CPU {:.2} (JIT {:.2}, stolen {:.2})",
        figures::unit(row),
        usage.cpu_cores,
        usage.jit_cores,
        usage.stolen_cores
    );
    cluster.settle()?;
    Ok(value)
}
