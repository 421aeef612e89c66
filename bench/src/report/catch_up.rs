//! Followers that have much to fetch, or nothing: what catching up costs the others, what idle partitions cost, and how long
//! acknowledgements wait when a follower's link is cut.

use std::path::Path;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ringfence_engine::types::PartitionId;
use ringfence_harness::members::Members;
use ringfence_harness::process::wait_until;
use ringfence_protocol::native::{Acks, NodeId};

use super::Plan;
use super::replication::{load, partition};
use crate::batches::batch;
use crate::device::Device;
use crate::figure::{Figure, Target};
use crate::host::cpus;
use crate::latency::{Latencies, Percentiles};
use crate::load::generator;
use crate::load::schedule::{Length, Pace};
use crate::subject::Outcome;

const GIB: u64 = 1 << 30;
/// What the follower lacks.
const BEHIND: u64 = 4 * GIB;
/// Acknowledged writes per second beside it.
const RATE: f64 = 200.0;
/// Share of the device's ceiling that the throttle leaves to those who catch up.
const SHARE: f64 = 0.2;
const IDLE_PARTITIONS: u32 = 10_000;
const LAG_LIMIT: Duration = Duration::from_secs(2);

fn cluster(plan: &Plan, settings: &[(&str, String)]) -> Outcome<Members> {
    let own = [
        ("log.journal.bytes", GIB.to_string()),
        ("log.memory.bytes", (GIB / 2).to_string()),
        ("message.max.bytes", "1048576".to_owned()),
    ];
    let settings: Vec<(&str, String)> = own.into_iter().chain(settings.iter().cloned()).collect();
    super::cluster(plan, &settings)
}

/// Bytes that a process has read from devices and written to them.
fn device_bytes(pid: u32) -> u64 {
    let io = std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("io"));
    let io = io.unwrap_or_default();
    let value = |line: &str| {
        let (key, value) = line.split_once(": ")?;
        let counts = ["read_bytes", "write_bytes"].contains(&key);
        counts.then(|| value.parse::<u64>().ok())?
    };
    io.lines().filter_map(value).sum()
}

/// Synced writes of 512 KiB, 8 in flight, in bytes per second.
fn ceiling(plan: &Plan) -> Outcome<f64> {
    let mut device = Device::open(plan.dir(), 256 << 20)?;
    Ok(device.stream(512 << 10, 8, plan.scaled(2 * GIB))?.mb_per_s * 1e6)
}

/// Small synced writes to the device without any broker: p99 in microseconds, alone and beside so many bytes per second.
fn bare(plan: &Plan, bytes_per_second: f64) -> Outcome<[f64; 2]> {
    const LARGE: usize = 512 << 10;
    let count = plan.scaled(2_000);
    let mut small = Device::open(plan.dir(), 16 << 20)?;
    let alone = small.paced(4 << 10, RATE, count)?.latency.p99_us;
    let rate = bytes_per_second / LARGE as f64;
    let begin = Barrier::new(2);
    let own = tempfile::tempdir_in(plan.dir())?;
    let stream = || -> Outcome<()> {
        let device = Device::open(own.path(), 256 << 20);
        begin.wait();
        device?.paced(LARGE, rate, (count as f64 / RATE * rate) as u64)?;
        Ok(())
    };
    thread::scope(|scope| {
        let beside = scope.spawn(|| stream().map_err(|error| error.to_string()));
        begin.wait();
        let latency = small.paced(4 << 10, RATE, count)?.latency;
        beside.join().map_err(|_| "the stream broke")??;
        Ok([alone, latency.p99_us])
    })
}

/// How a follower caught up.
struct CaughtUp {
    bytes: u64,
    took: Duration,
    /// What all brokers read and wrote meanwhile.
    device: u64,
    /// Acknowledgements of small writes before and meanwhile.
    quiet: Percentiles,
    beside: Percentiles,
}

impl CaughtUp {
    fn p99_ratio(&self) -> f64 {
        self.beside.p99_us / self.quiet.p99_us
    }

    fn rate(&self) -> f64 {
        self.bytes as f64 / self.took.as_secs_f64()
    }

    fn text(&self) -> String {
        format!(
            "{:.1} GiB in {:.1} s: {:.0} MB/s copied, {:.0} MB/s read and written by all three",
            self.bytes as f64 / GIB as f64,
            self.took.as_secs_f64(),
            self.rate() / 1e6,
            self.device as f64 / self.took.as_secs_f64() / 1e6
        )
    }
}

/// What a load is like while nothing else happens: the calmer one of two runs, as files of the measurement before this one may still be
/// on their way out.
fn calmer(load: &generator::Load) -> Outcome<Percentiles> {
    let [first, second] =
        [generator::run(load)?, generator::run(load)?].map(|sent| sent.latencies.percentiles());
    Ok(if first.p99_us < second.p99_us {
        first
    } else {
        second
    })
}

fn catch_up(plan: &Plan, rate: u64) -> Outcome<CaughtUp> {
    let throttle = ("leader.replication.throttled.rate", rate.to_string());
    let mut cluster = cluster(plan, &[throttle])?;
    let partition = partition(&cluster, "behind", 3);
    cluster.wait_in_sync(partition.topic, 1);
    let small = load(&cluster, partition, RATE, Duration::from_secs(plan.scaled(10)))?;
    // The first writes to a partition make its files, which is no part of its quiet time.
    generator::run(&small)?;
    let quiet = calmer(&small)?;
    let leader = cluster.leader(partition);
    let follower = (1..=3)
        .find(|node| Some(*node) != leader)
        .ok_or("nobody follows")?;
    cluster.node(follower).kill();
    wait_until("the follower is out", || !in_sync(&cluster, partition, follower));
    let bytes = plan.scaled(BEHIND);
    generator::run(&generator::Load {
        pace: Pace::Window(4),
        length: Length::Bytes(bytes),
        batch: batch(512 << 10, 64 << 10, 0),
        acks: Acks::All,
        ..small.clone()
    })?;
    // What this load left to write back is not the follower's doing.
    let dirty = || -> f64 {
        let others = cluster
            .brokers
            .iter()
            .zip(1..)
            .filter(|(_, node)| *node != follower);
        others
            .map(|(broker, _)| broker.metric("ringfence_dirty_bytes"))
            .sum()
    };
    wait_until("what was written is in segments", || dirty() < 4e6);
    let total = |cluster: &Members| -> u64 { cluster.brokers.iter().map(|b| device_bytes(b.pid())).sum() };
    cluster.restart(follower);
    let (before, begin) = (total(&cluster), Instant::now());
    let over = AtomicBool::new(false);
    let second = generator::Load {
        length: Length::Time(Duration::from_secs(1)),
        ..small
    };
    let (took, device, beside) = thread::scope(|scope| -> Outcome<_> {
        let writes = scope.spawn(|| {
            let mut latencies = Latencies::new();
            while !over.load(Ordering::Relaxed) {
                let sent = generator::run(&second).map_err(|error| error.to_string())?;
                latencies.add(&sent.latencies);
            }
            Ok::<_, String>(latencies)
        });
        while !in_sync(&cluster, partition, follower) && !writes.is_finished() {
            thread::sleep(Duration::from_millis(5));
        }
        let (took, device) = (begin.elapsed(), total(&cluster) - before);
        over.store(true, Ordering::Relaxed);
        let beside = writes.join().map_err(|_| "the load broke")??;
        Ok((took, device, beside.percentiles()))
    })?;
    Ok(CaughtUp {
        bytes,
        took,
        device,
        quiet,
        beside,
    })
}

fn in_sync(cluster: &Members, partition: PartitionId, node: u32) -> bool {
    let record = cluster.record(partition);
    record.is_some_and(|record| record.isr.contains(&NodeId(node)))
}

/// A follower that fell behind, with and without the throttle.
pub(super) fn figures(plan: &Plan) -> Outcome<Vec<Figure>> {
    let most = ceiling(plan)?;
    let free = catch_up(plan, 0)?;
    let held = catch_up(plan, (SHARE * most) as u64)?;
    let after = ceiling(plan)?;
    let moved = held.device as f64 / held.took.as_secs_f64();
    let [alone, beside] = bare(plan, moved)?;
    let device = free.device as f64 / free.took.as_secs_f64();
    let ceiling = format!(
        "synced 512 KiB writes, 8 in flight: {:.0} MB/s before, {:.0} MB/s after",
        most / 1e6,
        after / 1e6
    );
    let p99 = |run: &CaughtUp| format!("p99 {:.0} us; {}", run.beside.p99_us, run.text());
    let quiet = |run: &CaughtUp| format!("before: p99 {:.0} us", run.quiet.p99_us);
    Ok(vec![
        Figure {
            name: "a follower catches up: bytes read and written by all brokers per second".into(),
            measured: free.text(),
            reference: ceiling,
            // Devices of virtual machines are not the same for long.
            value: device / f64::midpoint(most, after),
            target: Some(Target::AtLeast(0.7)),
            notes: vec![format!(
                "{} cores carry three brokers, controller and load",
                cpus()
            )],
        },
        Figure {
            name: format!("the same: p99 of {RATE} acks of all per second beside it"),
            measured: p99(&free),
            reference: quiet(&free),
            value: free.p99_ratio(),
            target: None,
            notes: vec![format!("before {}; beside {}", free.quiet, free.beside)],
        },
        Figure {
            name: format!("the same, throttled to {SHARE} of the ceiling"),
            measured: p99(&held),
            reference: quiet(&held),
            value: held.p99_ratio(),
            target: Some(Target::AtMost(1.5)),
            notes: vec![
                format!("before {}; beside {}", held.quiet, held.beside),
                format!(
                    "copied at {:.2} of the rate allowed",
                    held.rate() / (SHARE * most)
                ),
                format!(
                    "the device without brokers: synced 4 KiB writes have a p99 of {alone:.0} us alone, and of {beside:.0} us beside 512 KiB writes of \
                     {:.0} MB/s, which is {:.2} times as much",
                    moved / 1e6,
                    beside / alone
                ),
            ],
        },
    ])
}

/// What 10,000 partitions cost that nobody writes to.
pub(super) fn idle(plan: &Plan) -> Outcome<Vec<Figure>> {
    let cluster = cluster(plan, &[])?;
    let count = plan.scaled(u64::from(IDLE_PARTITIONS)) as u32;
    let topic = cluster.create_copied("idle", count, 3, &[]);
    let partition = |index| PartitionId { topic, index };
    wait_until("all in sync", || {
        let leading: f64 = cluster
            .brokers
            .iter()
            .map(|b| b.metric("ringfence_partitions_leading"))
            .sum();
        let short = |b: &ringfence_harness::process::Broker| {
            b.metric("ringfence_partitions_under_replicated")
                + b.metric("ringfence_follower_lagging_partitions")
        };
        leading as u32 == count && cluster.brokers.iter().map(short).sum::<f64>() == 0.0
    });
    let whole = (0..count).all(|index| cluster.record(partition(index)).is_some());
    assert!(whole, "the controller knows what it made");
    // What the start left to do.
    thread::sleep(Duration::from_secs(5));
    let time = Duration::from_secs(plan.scaled(20).max(5));
    let look = || -> Outcome<Vec<(f64, f64)>> {
        let of = |broker: &ringfence_harness::process::Broker| -> Outcome<_> {
            let bytes =
                broker.metric("ringfence_sent_bytes_total") + broker.metric("ringfence_received_bytes_total");
            Ok((bytes, broker.cpu_time()?.as_secs_f64()))
        };
        cluster.brokers.iter().map(of).collect()
    };
    let (before, begin) = (look()?, Instant::now());
    thread::sleep(time);
    let (after, seconds) = (look()?, begin.elapsed().as_secs_f64());
    let most = |pick: fn(&(f64, f64)) -> f64| {
        let rates = before
            .iter()
            .zip(&after)
            .map(|(old, new)| (pick(new) - pick(old)) / seconds);
        rates.fold(0.0, f64::max)
    };
    // Each leads some of them for two followers.
    let (link, cpu) = (most(|look| look.0) / 2.0 / 1e3, most(|look| look.1));
    let name = |what: &str| format!("{count} idle partitions with 3 replicas: {what}");
    let figure = |name, measured, value, most| Figure {
        name,
        measured,
        reference: String::new(),
        value,
        target: Some(Target::AtMost(most)),
        notes: Vec::new(),
    };
    Ok(vec![
        figure(
            name("KB/s per follower's link"),
            format!("{link:.2} KB/s"),
            link,
            20.0,
        ),
        figure(
            name("share of a core, of the busiest broker"),
            format!("{:.2} %", cpu * 100.0),
            cpu,
            0.02,
        ),
    ])
}

/// The link between a follower and its leader is cut, and no other; in a namespace.
pub(super) fn link(plan: &Plan) -> Outcome<Vec<Figure>> {
    let lag = LAG_LIMIT.as_millis().to_string();
    let cluster = super::cluster(plan, &[("replica.lag.time.max.ms", lag.clone())])?;
    let partition = partition(&cluster, "cut", 3);
    cluster.wait_in_sync(partition.topic, 1);
    let leader = cluster.leader(partition).ok_or("the partition has no leader")?;
    // A leader that does not reach the controller any more is replaced, which is another matter.
    let controller = cluster.controller();
    let follower = (1..=3)
        .find(|node| *node != leader && Some(*node) != controller)
        .ok_or("nobody else follows")?;
    let load = load(
        &cluster,
        partition,
        RATE,
        Duration::from_secs(plan.scaled(10).max(8)),
    )?;
    let sent = thread::scope(|scope| -> Outcome<_> {
        let running = scope.spawn(|| generator::run(&load).map_err(|error| error.to_string()));
        thread::sleep(Duration::from_secs(2));
        cluster.cut(leader, follower);
        cluster.cut(follower, leader);
        Ok(running.join().map_err(|_| "the load broke")??)
    })?;
    let waits = sent.latencies.percentiles();
    Ok(vec![Figure {
        name: "only the link of a follower to its leader is cut: longest wait for an ack of all, in seconds"
            .into(),
        measured: waits.to_string(),
        reference: format!("replica.lag.time.max.ms {lag}"),
        value: waits.max_us / 1e6,
        target: Some(Target::AtMost(LAG_LIMIT.as_secs_f64() + 1.0)),
        notes: vec![
            format!("{RATE} acks per second, {} cores", cpus()),
            format!("{} batches refused and sent again", sent.retries),
        ],
    }])
}
