//! `compare --share-groups`: the rate of a queue beside Kafka's, and its latency beside that of an ordinary consumer.

use std::fs;

use super::cluster::Cluster;
use super::java::JavaClient;
use super::results::System;
use super::{CompareArgs, usage};
use crate::figure::Target::{AtLeast, AtMost};
use crate::figure::{Figure, Report};
use crate::host::Host;
use crate::latency::median;
use crate::subject::Outcome;

/// Each has one partition.
const BACKLOG: &str = "backlog";
const LIGHT: &str = "light";

/// One side of a ratio: a title, a command of the client, and a cluster with a topic.
type Side<'a> = (String, &'a str, (&'a Cluster, &'a str));

pub(super) fn run(args: &CompareArgs) -> Outcome<()> {
    let mut report = Report {
        host: Host::of(&args.data_dir),
        figures: Vec::new(),
    };
    let java = &mut JavaClient::start(args, "QueueLoad", include_str!("../../kafka/QueueLoad.java"))?;
    for &replicas in &args.replicas {
        let (ours, kafka) = (
            start(args, java, false, replicas)?,
            start(args, java, true, replicas)?,
        );
        let sides = [(System::Ringfence, &ours), (System::Kafka, &kafka)]
            .map(|(system, it)| (system.title(), "rate", (it, BACKLOG)));
        let name =
            format!("Records acknowledged per second by 16 consumers of one partition, replicas {replicas}");
        report.figures.push(Figure {
            target: Some(AtLeast(1.5)),
            ..ratio(args, java, name, sides)?
        });
        drop(kafka);
        let sides = [
            ("Share consumer".to_owned(), "share-latency", (&ours, LIGHT)),
            ("Ordinary consumer".to_owned(), "latency", (&ours, LIGHT)),
        ];
        for &(_, command, place) in &sides {
            java.run(command, place, args.jvm_warm_up / 5.0)?;
        }
        let name = format!("Milliseconds from produce to delivery at light load, p50, replicas {replicas}");
        report.figures.push(Figure {
            target: Some(AtMost(1.2)),
            ..ratio(args, java, name, sides)?
        });
        fs::write(args.out.join("share-groups.json"), report.json())?;
    }
    report.print(false);
    Ok(())
}

fn start(args: &CompareArgs, java: &mut JavaClient, is_kafka: bool, brokers: i16) -> Outcome<Cluster> {
    let cluster = Cluster::start(args, is_kafka, brokers, None)?;
    for topic in [BACKLOG, LIGHT] {
        cluster.admin.create(topic, 1, brokers, &[])?;
    }
    java.run("fill", (&cluster, BACKLOG), 0.0)?;
    let share = if is_kafka { 1.0 } else { 0.2 };
    java.run(
        "rate",
        (&cluster, BACKLOG),
        args.jvm_warm_up * f64::from(brokers) * share,
    )?;
    cluster.settle()?;
    Ok(cluster)
}

/// The first side's median by the second's. They take turns to begin a round.
fn ratio(args: &CompareArgs, java: &mut JavaClient, name: String, sides: [Side<'_>; 2]) -> Outcome<Figure> {
    eprintln!("{name}");
    let mut samples = [Vec::new(), Vec::new()];
    for round in 0..usize::from(args.rounds) {
        for at in [round % 2, 1 - round % 2] {
            let (ref title, command, place @ (cluster, _)) = sides[at];
            let (value, usage) = usage::during(&cluster.pids(), || java.run(command, place, args.seconds))?;
            let (value, cpu, jit, stolen) = (value?, usage.cpu_cores, usage.jit_cores, usage.stolen_cores);
            eprintln!("  {title:<26}{value:.2}; CPU {cpu:.2} (JIT {jit:.2}, stolen {stolen:.2})");
            samples[at].push(value);
            cluster.settle()?;
        }
    }
    let [measured, reference] = [0, 1].map(|at| {
        format!(
            "{}: {:.2}, the median of {:.2?}",
            sides[at].0,
            median(&samples[at]),
            samples[at]
        )
    });
    Ok(Figure {
        name,
        measured,
        reference,
        value: median(&samples[0]) / median(&samples[1]),
        target: None,
        notes: Vec::new(),
    })
}
