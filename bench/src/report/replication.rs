//! Three brokers on this machine: what copies cost, and how long clients wait when one of the brokers dies.
//!
//! Three brokers share the cores and the device here, so latency is taken at a low rate, where neither is short; throughput of
//! copies is a matter for three machines.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_harness::members::Members;
use ringfence_harness::native::Native;
use ringfence_protocol::native::Acks;

use super::Plan;
use crate::batches::batch;
use crate::figure::{Figure, Target};
use crate::host::cpus;
use crate::latency::Latencies;
use crate::load::generator::{self, Load, Sent};
use crate::load::schedule::{Length, Pace};
use crate::subject::{Outcome, load_core, pin, program, unpin};

const BYTES: usize = 1 << 10;
const RATE: f64 = 100.0;
/// Runs of each kind, in turn, so that a busy moment of the machine hits both.
const TURNS: u32 = 4;
/// Lines for a consumer.
const LINES: usize = 400;
const EVERY: Duration = Duration::from_millis(10);
/// A broker is killed so long after the load began.
const LOAD_BEGINS: Duration = Duration::from_secs(1);

pub(super) fn figures(plan: &Plan) -> Outcome<Vec<Figure>> {
    let mut cluster = super::cluster(plan, &[])?;
    let copies = copies(&cluster, plan)?;
    let follower = follower_dies(&mut cluster, plan)?;
    let leader = leader_dies(&mut cluster)?;
    let consumer = consumer_waits(&mut cluster)?;
    Ok(vec![copies, follower, leader, consumer])
}

/// A partition with so many replicas, once all of them are in sync; the first is its leader.
pub(super) fn partition(cluster: &Members, name: &str, replicas: u16) -> PartitionId {
    let least = replicas.min(2).to_string();
    let settings = [("min.insync.replicas", least.as_str())];
    let topic: TopicId = cluster.create_copied(name, 1, replicas, &settings);
    let partition = PartitionId { topic, index: 0 };
    cluster.wait_other_leader(partition, 0);
    partition
}

pub(super) fn load(cluster: &Members, partition: PartitionId, rate: f64, time: Duration) -> Outcome<Load> {
    let leader = cluster.leader(partition).ok_or("the partition has no leader")?;
    Ok(Load {
        address: cluster.brokers[leader as usize - 1].setup.native,
        targets: vec![(partition, partition.shard(1))],
        producers: 1,
        pace: Pace::PerSecond(rate),
        length: Length::Time(time),
        acks: Acks::All,
        batch: batch(BYTES, BYTES, 0),
        timeline: false,
        kafka: false,
    })
}

fn copies(cluster: &Members, plan: &Plan) -> Outcome<Figure> {
    let alone = partition(cluster, "alone", 1);
    let copied = partition(cluster, "copied", 3);
    let time = Duration::from_secs(plan.scaled(10));
    let (mut one, mut three) = (Latencies::new(), Latencies::new());
    pin(load_core())?;
    for _ in 0..TURNS {
        one.add(&generator::run(&load(cluster, alone, RATE, time)?)?.latencies);
        three.add(&generator::run(&load(cluster, copied, RATE, time)?)?.latencies);
    }
    unpin()?;
    let (one, three) = (one.percentiles(), three.percentiles());
    Ok(Figure {
        name: format!(
            "three replicas on one machine, 1 KiB, {RATE} per second: p50 of an ack of all, each synced"
        ),
        measured: three.to_string(),
        reference: format!("one replica in the same cluster, p50 {:.0} us", one.p50_us),
        value: three.p50_us / one.p50_us,
        target: Some(Target::AtMost(2.0)),
        notes: vec![
            format!("one replica: {one}"),
            format!("{} cores carry three brokers, etcd and load", cpus()),
        ],
    })
}

fn follower_dies(cluster: &mut Members, plan: &Plan) -> Outcome<Figure> {
    let partition = partition(cluster, "follower", 3);
    let load = load(cluster, partition, RATE, Duration::from_secs(plan.scaled(20)))?;
    let leader = cluster.leader(partition);
    let follower = (1..=3)
        .find(|node| Some(*node) != leader)
        .ok_or("nobody follows")?;
    let sent: Sent = thread::scope(|scope| -> Outcome<Sent> {
        let running = scope.spawn(|| generator::run(&load).map_err(|error| error.to_string()));
        thread::sleep(LOAD_BEGINS);
        cluster.node(follower).kill();
        Ok(running.join().map_err(|_| "the load broke")??)
    })?;
    let percentiles = sent.latencies.percentiles();
    cluster.restart(follower);
    Ok(Figure {
        name: format!("a follower is killed under {RATE} acks of all per second: longest wait"),
        measured: percentiles.to_string(),
        reference: String::new(),
        value: percentiles.max_us / 1e6,
        target: Some(Target::AtMost(1.0)),
        notes: vec![format!("{} batches refused and sent again", sent.retries)],
    })
}

fn leader_dies(cluster: &mut Members) -> Outcome<Figure> {
    let mut waits = Vec::new();
    for turn in 0..5 {
        let partition = partition(cluster, &format!("leader-{turn}"), 3);
        cluster.wait_in_sync(partition.topic, 1);
        let leader = cluster.leader(partition).ok_or("the partition has no leader")?;
        let begin = Instant::now();
        cluster.node(leader).kill();
        while !acknowledges(cluster, partition, leader) {
            thread::sleep(Duration::from_millis(1));
        }
        waits.push(begin.elapsed().as_secs_f64());
        cluster.restart(leader);
    }
    waits.sort_by(f64::total_cmp);
    let longest = waits.last().copied().unwrap_or_default();
    Ok(Figure {
        name: "a leader is killed: until the next one acknowledges, synced".into(),
        measured: format!(
            "median {:.0} ms, longest {:.0} ms of {}",
            waits[2] * 1e3,
            longest * 1e3,
            waits.len()
        ),
        reference: String::new(),
        value: longest,
        target: Some(Target::AtMost(1.0)),
        notes: vec!["the controller notices the closed connection; where it was the leader that was killed, another one takes over first".into()],
    })
}

/// What somebody sees who reads along while the leader is killed.
fn consumer_waits(cluster: &mut Members) -> Outcome<Figure> {
    let mut waits = Vec::new();
    for turn in 0..5 {
        let name = format!("consumer-{turn}");
        let partition = partition(cluster, &name, 3);
        cluster.wait_in_sync(partition.topic, 1);
        let leader = cluster.leader(partition).ok_or("the partition has no leader")?;
        waits.push(silence(cluster, &name, leader)?.as_secs_f64());
        cluster.restart(leader);
    }
    waits.sort_by(f64::total_cmp);
    Ok(Figure {
        name: format!(
            "a leader is killed: longest silence for `ringfence consume --follow`, a line every {} ms",
            EVERY.as_millis()
        ),
        measured: format!(
            "median {:.0} ms, longest {:.0} ms of {}",
            waits[2] * 1e3,
            waits[4] * 1e3,
            waits.len()
        ),
        reference: String::new(),
        value: waits[4],
        target: None,
        notes: vec!["with `ringfence produce` writing the lines, acks=all: its wait is in it".into()],
    })
}

/// The longest time without a line after the leader was killed.
fn silence(cluster: &mut Members, topic: &str, leader: u32) -> Outcome<Duration> {
    let other = (1..=3)
        .find(|node| *node != leader)
        .ok_or("there is no other broker")?;
    let address = cluster.node(other).setup.native.to_string();
    let program = program()?;
    let run = |args: &[&str]| {
        let mut command = Command::new(&program);
        command.args(args).args(["--bootstrap", &address]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        command.spawn()
    };
    let (mut producer, mut consumer) = (run(&["produce", topic])?, run(&["consume", topic, "--follow"])?);
    let mut input = producer.stdin.take().ok_or("it was asked for")?;
    let lines = BufReader::new(consumer.stdout.take().ok_or("it was asked for")?).lines();
    let writer = thread::spawn(move || {
        (0..LINES).try_for_each(|line| {
            thread::sleep(EVERY);
            writeln!(input, "{line}")
        })
    });
    let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
    for (number, line) in lines.take(LINES).enumerate() {
        line?;
        if number > LINES / 4 {
            longest = longest.max(last.elapsed());
        }
        last = Instant::now();
        if number == LINES / 4 {
            cluster.node(leader).kill();
        }
    }
    writer.join().map_err(|_| "the writer broke")??;
    producer.wait()?;
    consumer.kill()?;
    consumer.wait()?;
    Ok(longest)
}

/// Whether somebody else leads and takes a batch.
fn acknowledges(cluster: &Members, partition: PartitionId, old: u32) -> bool {
    let Some(leader) = cluster.leader(partition).filter(|leader| *leader != old) else {
        return false;
    };
    let address = cluster.brokers[leader as usize - 1].setup.native;
    let answer = Native::connect(address, None)
        .and_then(|mut native| native.try_produce(partition, &batch(BYTES, BYTES, 0)));
    answer.is_ok_and(|answer| answer.error.is_none())
}
