//! A fourth broker joins three: how even the result is, what the moves cost, and how long planning takes.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use ringfence_harness::members::Members;
use ringfence_harness::process::{Broker, Setup, wait_until};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use super::steady::{self, Steady};
use super::{Pair, absolute, admin, fill, folder, ratio, repeat, with_defaults};
use crate::figure::Figure;
use crate::host::cpus;
use crate::kafka_load::admin::Admin;
use crate::report::{NO_ETCD, Plan};
use crate::subject::{Outcome, program, unpin};

const TOPIC: &str = "orders";
const PARTITIONS: u32 = 50;
const DATA_BYTES: u64 = 256 << 20;
const PLANNED_TOPICS: u64 = 100;
const PARTITIONS_PER_PLANNED_TOPIC: u32 = 1_000;
/// Much shorter than the copying of a partition.
const POLL: Duration = Duration::from_millis(50);

/// Of `ringfence cluster status`.
#[derive(Deserialize)]
struct Status {
    brokers: Vec<Share>,
}

#[derive(Deserialize)]
struct Share {
    takes_replicas: bool,
    replicas: u32,
    leaders: u32,
}

impl Status {
    fn gap(&self, count: fn(&Share) -> u32) -> f64 {
        let counts = || self.brokers.iter().map(count);
        f64::from(counts().max().unwrap_or(0) - counts().min().unwrap_or(0))
    }
}

/// Of `ringfence cluster rebalance`.
#[derive(Deserialize)]
struct Preview {
    copies: u64,
    planning_ms: f64,
}

struct Run {
    after: Status,
    copies: Pair,
    p99_ms: Pair,
    note: String,
}

pub(in crate::report) fn join(plan: &Plan) -> Outcome<Vec<Figure>> {
    let runs = repeat(plan, || join_under_load(plan))?;
    let gap = |unit: &str, count| {
        let gaps = Vec::from_iter(runs.iter().map(|run| run.after.gap(count)));
        absolute(
            &format!("a fourth broker joins: most minus fewest {unit} of a broker"),
            unit,
            &gaps,
            1.0,
        )
    };
    let (copies, p99_ms): (Vec<_>, Vec<_>) = runs.iter().map(|run| (run.copies, run.p99_ms)).unzip();
    let mut latency = ratio(
        "a fourth broker joins: produce p99 during the rebalance",
        ["ms", "undisturbed"],
        &p99_ms,
        3.0,
    );
    let mib = plan.scaled(DATA_BYTES) >> 20;
    latency.notes.push(format!(
        "{mib} MiB in {PARTITIONS} partitions of three replicas; {}",
        steady::description()
    ));
    latency.notes.extend(runs.iter().map(|run| run.note.clone()));
    Ok(vec![
        gap("replicas", |share| share.replicas),
        gap("leaders", |share| share.leaders),
        ratio(
            "a fourth broker joins: copies made",
            ["replicas", "fewest possible"],
            &copies,
            1.1,
        ),
        latency,
    ])
}

fn join_under_load(plan: &Plan) -> Outcome<Run> {
    let cluster = three_brokers(plan)?;
    let (first, admin) = (&cluster.brokers[0], admin(&cluster.brokers[0]));
    fill(&admin.create(TOPIC, PARTITIONS, 3, &[])?, plan.scaled(DATA_BYTES))?;
    let _fourth = fourth_broker(plan, first)?;
    let mut steady = Steady::warmed_up(&admin, TOPIC)?;
    let before = steady.measure(Duration::from_secs(plan.scaled(10)))?;
    // The newcomer has to reach the average, rounded down.
    let (fewest, began) = (replicas(&admin)?.len() / 4, Instant::now());
    let (during, copies) = steady.during(|| rebalance(first))?;
    Ok(Run {
        note: format!(
            "{:.1?}: {}; undisturbed: {}",
            began.elapsed(),
            during.percentiles(),
            before.percentiles()
        ),
        after: ask(first, "status")?,
        copies: [copies? as f64, fewest as f64],
        p99_ms: [during, before].map(|latencies| latencies.percentile_ms(99.0)),
    })
}

/// Returns how many replicas were added. The controller may plan again, so neither its first plan nor the result tells.
fn rebalance(broker: &Broker) -> Outcome<usize> {
    let admin = admin(broker);
    let (mut known, mut copies) = (replicas(&admin)?, 0);
    thread::scope(|scope| {
        let command = scope.spawn(|| broker.run("cluster rebalance --execute --wait", ""));
        while !command.is_finished() {
            thread::sleep(POLL);
            let current = replicas(&admin)?;
            copies += current.difference(&known).count();
            known = current;
        }
        command.join().map_err(|_| "the rebalance failed")?;
        Ok(copies)
    })
}

/// Partition and broker of each replica.
fn replicas(admin: &Admin) -> Outcome<BTreeSet<(i32, i32)>> {
    let metadata = admin.metadata(&[TOPIC])?;
    let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
    Ok(partitions
        .flat_map(|it| it.replica_nodes.iter().map(|node| (it.partition_index, node.0)))
        .collect())
}

pub(in crate::report) fn planning(plan: &Plan) -> Outcome<Vec<Figure>> {
    let (cluster, topics) = (three_brokers(plan)?, plan.scaled(PLANNED_TOPICS));
    let first = &cluster.brokers[0];
    for number in 0..topics {
        admin(first).create(&format!("topic-{number}"), PARTITIONS_PER_PLANNED_TOPIC, 3, &[])?;
    }
    let _fourth = fourth_broker(plan, first)?;
    let previews: Vec<Preview> = repeat(plan, || ask(first, "rebalance"))?;
    let (times, copies): (Vec<_>, Vec<_>) = previews.iter().map(|it| (it.planning_ms, it.copies)).unzip();
    let partitions = topics * u64::from(PARTITIONS_PER_PLANNED_TOPIC);
    let fewest = partitions * 3 / 4;
    if copies.iter().any(|copies| *copies < fewest) {
        return Err(
            format!("plans of {copies:?} copies cannot even out the cluster, which takes {fewest}").into(),
        );
    }
    let mut figure = absolute(
        &format!("a fourth broker joins: planning for {partitions} partitions"),
        "ms",
        &times,
        1_000.0,
    );
    figure.notes.push(format!("one cluster with empty partitions of three replicas; {copies:?} copies planned, at least {fewest} needed"));
    Ok(vec![figure])
}

fn ask<T: DeserializeOwned>(broker: &Broker, command: &str) -> Outcome<T> {
    Ok(serde_json::from_str(
        &broker.run(&format!("cluster {command} --json"), ""),
    )?)
}

fn on_one_core(node: u32, setup: Setup) -> Setup {
    let core = node as usize % cpus();
    with_defaults(setup).cores(&format!("{core}-{core}"))
}

fn three_brokers(plan: &Plan) -> Outcome<Members> {
    unpin()?;
    let folders = (0..3).map(|_| folder(plan)).collect::<Result<_, _>>()?;
    let cluster = Members::of("report", &program()?, folders, on_one_core).ok_or(NO_ETCD)?;
    wait_for_brokers(&cluster.brokers[0], 3);
    Ok(cluster)
}

fn fourth_broker(plan: &Plan, member: &Broker) -> Outcome<(Broker, TempDir)> {
    let dir = folder(plan)?;
    let mut setup = Setup::of(program()?, dir.path());
    setup.config.clone_from(&member.setup.config);
    let broker = on_one_core(4, setup.config("node.id", "4")).start();
    wait_for_brokers(member, 4);
    Ok((broker, dir))
}

fn wait_for_brokers(member: &Broker, count: usize) {
    wait_until("all brokers taking replicas", || {
        ask(member, "status")
            .is_ok_and(|Status { brokers }| brokers.iter().filter(|it| it.takes_replicas).count() == count)
    });
}
