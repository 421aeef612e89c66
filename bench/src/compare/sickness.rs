//! `compare --sick-broker`: one producer's latency while one broker of three is slow, cut off or paused.

mod hung_drive;
mod pauses;
mod saturation;
mod timeline;

use std::fs;
use std::time::Duration;

use clap::ValueEnum;
use ringfence_harness::process::Broker;

use super::CompareArgs;
use super::cluster::{Cluster, wait_for};
use crate::figure::{Figure, Report, Target};
use crate::host::Host;
use crate::kafka_load::admin::temporary_name;
use crate::latency::median;
use crate::subject::Outcome;
use timeline::Timeline;

const BROKERS: i16 = 3;
/// Before the fault, in seconds.
const UNDISTURBED: f64 = 2.0;
/// How long a fault lasts. A miss of the targets for recovery shows as this.
const SLOWNESS: f64 = 5.0;
const ISOLATION: f64 = 20.0;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Row {
    /// 50 ms more for each write of one broker
    SlowDisk,
    /// 50 ms more for all that one broker sends
    SlowLink,
    /// The leader is cut off from its followers
    IsolatedLeader,
    /// A follower is paused for 100 ms of every second
    PausedFollower,
    /// One drive of two hangs, on a single broker
    HungDrive,
    /// Equal brokers at saturation, with and without slow.broker.eviction.enable
    Saturation,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Leader,
    Follower,
}

/// A topic of one partition, with three replicas in sync.
struct Partition {
    topic: String,
    leader: i32,
    /// The highest id, because Kafka's controller runs in broker 1.
    follower: i32,
}

impl Partition {
    fn create(cluster: &Cluster, configs: &[(&str, &str)]) -> Outcome<Partition> {
        let (topic, configs) = (
            temporary_name(),
            [configs, &[("min.insync.replicas", "2")]].concat(),
        );
        cluster.admin.create(&topic, 1, BROKERS, &configs)?;
        let state = || {
            Ok::<_, std::io::Error>(
                cluster
                    .admin
                    .metadata(&[&topic])?
                    .topics
                    .remove(0)
                    .partitions
                    .remove(0),
            )
        };
        wait_for("all replicas to join the ISR", || {
            Ok(state()?.isr_nodes.len() == BROKERS as usize)
        })?;
        let leader = state()?.leader_id.0;
        Ok(Partition {
            follower: if leader == 3 { 2 } else { 3 },
            leader,
            topic,
        })
    }

    fn node(&self, role: Role) -> i32 {
        match role {
            Role::Leader => self.leader,
            Role::Follower => self.follower,
        }
    }
}

pub(super) fn run(args: &CompareArgs, rows: &[Row]) -> Outcome<()> {
    let mut report = Report {
        host: Host::of(&args.data_dir),
        figures: Vec::new(),
    };
    let cluster = Cluster::start(args, false, BROKERS)?;
    for row in Row::value_variants()
        .iter()
        .filter(|row| rows.is_empty() || rows.contains(row))
    {
        eprintln!("{}", super::help(row));
        report.figures.extend(match row {
            Row::SlowDisk => slowness(args, &cluster, *row, "slow-disk")?,
            Row::SlowLink => slowness(args, &cluster, *row, "slow-network")?,
            Row::IsolatedLeader => vec![isolation(args, &cluster)?],
            Row::PausedFollower => pauses::measure(args, &cluster)?,
            Row::HungDrive => vec![hung_drive::measure(args, &cluster)?],
            Row::Saturation => saturation::measure(args, &cluster)?,
        });
        fs::write(args.out.join("sick-broker.json"), report.json())?;
    }
    report.print(false);
    Ok(())
}

fn command(broker: &Broker, line: &str) -> Outcome<()> {
    let output = broker.cli(&line.split(' ').collect::<Vec<_>>(), b"");
    match output.code {
        0 => Ok(()),
        _ => Err(format!("`ringfence {line}` failed: {}", output.stderr).into()),
    }
}

/// Starts a scenario after [`UNDISTURBED`], and measures for `seconds` more or until `is_over`.
fn with_scenario(
    cluster: &Cluster,
    (scenario, role): (&str, Role),
    seconds: f64,
    is_over: impl Fn(&Partition) -> bool + Sync,
) -> Outcome<Timeline> {
    let partition = Partition::create(cluster, &[])?;
    let node = partition.node(role);
    // The sick broker itself takes the command, so the fault begins within a moment.
    let broker = &cluster.ringfence[usize::try_from(node - 1)?];
    let timeline = Timeline::record(&cluster.admin, &partition.topic, |clock| {
        clock.sleep_until(UNDISTURBED);
        command(broker, &format!("fault scenario {scenario} --broker {node}"))?;
        while clock.seconds() < UNDISTURBED + seconds && !is_over(&partition) {
            std::thread::sleep(Duration::from_millis(200));
        }
        clock.sleep_until(UNDISTURBED + SLOWNESS);
        Ok(())
    });
    command(broker, "fault clear")?;
    cluster.admin.delete(&partition.topic)?;
    timeline
}

fn figure(name: String, seconds: &[f64], limit: f64, notes: Vec<String>) -> Figure {
    Figure {
        name,
        measured: format!("{:.2} s", median(seconds)),
        reference: String::new(),
        value: median(seconds),
        target: Some(Target::AtMost(limit)),
        notes,
    }
}

fn slowness(args: &CompareArgs, cluster: &Cluster, row: Row, scenario: &str) -> Outcome<Vec<Figure>> {
    let of_role = |role: Role| {
        let (mut seconds, mut notes) = (Vec::new(), Vec::new());
        for _ in 0..args.rounds {
            let timeline = with_scenario(cluster, (&format!("{scenario} --delay-ms 50"), role), 0.0, |_| {
                true
            })?;
            let (before, end) = (
                timeline.percentile(1.0..UNDISTURBED, 50.0),
                UNDISTURBED + SLOWNESS,
            );
            let back = timeline.settles_at(UNDISTURBED..end, 2.0 * before) - UNDISTURBED;
            let after = timeline.percentile(end - 2.0..end, 50.0);
            notes.push(format!(
                "back after {back:.2} s; p50 {before:.2} ms before, {after:.2} ms at the end"
            ));
            seconds.push(back);
        }
        let name = format!(
            "{}, on the {role:?}: until p50 is within twice undisturbed",
            super::help(&row)
        );
        Ok(figure(name, &seconds, 3.0, notes))
    };
    [Role::Follower, Role::Leader].into_iter().map(of_role).collect()
}

fn isolation(args: &CompareArgs, cluster: &Cluster) -> Outcome<Figure> {
    let has_yielded = |partition: &Partition| {
        let topics = cluster
            .admin
            .metadata(&[&partition.topic])
            .into_iter()
            .flat_map(|it| it.topics);
        (topics.flat_map(|it| it.partitions)).any(|it| ![-1, partition.leader].contains(&it.leader_id.0))
    };
    let mut seconds = Vec::new();
    for _ in 0..args.rounds {
        let timeline = with_scenario(
            cluster,
            ("partition-network", Role::Leader),
            ISOLATION,
            has_yielded,
        )?;
        seconds.push(timeline.percentile(UNDISTURBED..f64::MAX, 100.0) / 1e3);
    }
    let notes = seconds.iter().map(|it| format!("{it:.2} s")).collect();
    let name = format!("{}: until writes resume", super::help(&Row::IsolatedLeader));
    Ok(figure(name, &seconds, 15.0, notes))
}
