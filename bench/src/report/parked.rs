//! 100,000 long polls that wait, each on a connection of its own as far as open files are allowed, and nothing comes.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use ringfence_engine::io::probe::raise_descriptor_limit;
use ringfence_engine::types::PartitionId;
use ringfence_harness::process::PATIENCE;
use ringfence_protocol::kafka;
use ringfence_protocol::kafka::records::{FetchRequest, FetchTopic, FetchTopicPartition};
use ringfence_protocol::native::Acks;
use tokio::net::TcpSocket;

use super::Plan;
use crate::batches::batch;
use crate::figure::{Figure, Target};
use crate::load::generator::Load;
use crate::load::schedule::{Length, Pace};
use crate::subject::{Cost, Outcome, Subject};

const FETCHES: u64 = 100_000;
/// Connections from one address: a loopback address has about 28,000 ports.
const PER_ADDRESS: u64 = 20_000;
/// Files that a process has open besides.
const OTHERS: u64 = 2_000;
const WAIT: Duration = Duration::from_secs(3600);
/// How long it is watched that nothing happens.
const QUIET: Duration = Duration::from_secs(10);
const MIB: u64 = 1 << 20;

/// What parked fetches take of memory, and of the processor while others work.
pub(super) fn figures(plan: &Plan) -> Outcome<Vec<Figure>> {
    let count = plan.scaled(FETCHES);
    let connections = count.min(raise_descriptor_limit()?.saturating_sub(OTHERS));
    // An eighth is kept free for other brokers.
    let most = (connections + connections / 4).to_string();
    let settings = [
        ("max.connections", &*most),
        ("fetch.max.wait.limit.ms", "3600000"),
    ];
    let subject = Subject::start(plan.dir(), &settings)?;
    let quiet = subject.topic("quiet", 16, &[])?;
    let load = Load {
        address: subject.broker.setup.kafka,
        targets: subject.topic("load", 16, &[])?,
        producers: 4,
        pace: Pace::Window(4),
        length: Length::Bytes(plan.scaled(2048 * MIB)),
        acks: Acks::All,
        batch: batch(64 << 10, 1024, 0),
        timeline: false,
        kafka: true,
    };
    // The first lap of the journal touches memory and makes files.
    subject.measure(&load)?;
    let alone = subject.measure(&load)?;

    let resident = || subject.broker.memory("VmRSS");
    let before = resident()?;
    let mut consumers = connect(subject.broker.setup.kafka, connections)?;
    let connected = resident()?;
    for (nth, (partition, _)) in (0..count).zip(quiet.iter().cycle()) {
        let consumer = &mut consumers[(nth % connections) as usize];
        consumer.write_all(&long_poll(*partition))?;
    }
    wait_for(&subject, count)?;
    let idle = watch(&subject)?;
    let parked = resident()?;
    let beside = subject.measure(&load)?;
    // None was answered meanwhile.
    wait_for(&subject, count)?;
    Ok(vec![
        memory((connections, count), [before, connected, parked], idle),
        processor(count, &alone, &beside),
    ])
}

fn memory((connections, count): (u64, u64), [before, connected, parked]: [u64; 3], idle: Duration) -> Figure {
    let each = |from: u64, to: u64, of: u64| to.saturating_sub(from) as f64 / of as f64;
    Figure {
        name: format!("memory of {count} parked fetches on {connections} connections"),
        measured: format!("{} MiB more than without", parked.saturating_sub(before) >> 20),
        reference: format!("{} MiB without", before >> 20),
        value: each(before, parked, count) / 1024.0,
        target: None,
        notes: vec![
            "the value is KiB for each, without the kernel's part".into(),
            format!(
                "{:.0} bytes for a connection, {:.0} for a fetch on it",
                each(before, connected, connections),
                each(connected, parked, count)
            ),
            format!(
                "CPU of the broker while nothing happens: {:.1} ms in a second",
                idle.as_secs_f64() * 1e3 / QUIET.as_secs_f64()
            ),
        ],
    }
}

fn processor(count: u64, alone: &Cost, beside: &Cost) -> Figure {
    Figure {
        name: format!("CPU of the broker per byte with {count} parked fetches, 64 KiB batches"),
        measured: format!("{:.3} s per GB with them", beside.cpu_per_gb()),
        reference: format!("{:.3} s per GB without", alone.cpu_per_gb()),
        value: beside.cpu_per_gb() / alone.cpu_per_gb(),
        target: Some(Target::AtMost(1.1)),
        notes: vec![format!(
            "{:.0} MB/s with them, {:.0} MB/s without",
            beside.sent.mb_per_s(),
            alone.sent.mb_per_s()
        )],
    }
}

fn connect(broker: SocketAddr, count: u64) -> Outcome<Vec<TcpStream>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    runtime.block_on(async {
        let mut consumers = Vec::with_capacity(count as usize);
        for nth in 0..count {
            let socket = TcpSocket::new_v4()?;
            let address = Ipv4Addr::new(127, 9, 9, 1 + (nth / PER_ADDRESS) as u8);
            socket.bind((address, 0).into())?;
            let consumer = socket.connect(broker).await?.into_std()?;
            consumer.set_nonblocking(false)?;
            consumers.push(consumer);
        }
        Ok(consumers)
    })
}

/// A Fetch of the first record of an empty partition.
fn long_poll(partition: PartitionId) -> Vec<u8> {
    let request = FetchRequest {
        max_wait_ms: WAIT.as_millis() as i32,
        min_bytes: 1,
        topics: vec![FetchTopic {
            id: partition.topic,
            partitions: vec![FetchTopicPartition {
                index: partition.index.cast_signed(),
                max_bytes: MIB as i32,
                ..FetchTopicPartition::default()
            }],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let api = kafka::Api::Fetch;
    let header = kafka::RequestHeader {
        correlation: 1,
        client: Some("ringfence-bench".into()),
        ..api.header(api.versions().1)
    };
    header
        .encode_request(&request)
        .iter()
        .flat_map(|piece| piece.to_vec())
        .collect()
}

/// Comes back when all fetches are parked.
fn wait_for(subject: &Subject, count: u64) -> Outcome<()> {
    let start = Instant::now();
    while parked_now(subject) < count {
        if start.elapsed() > PATIENCE {
            return Err(format!(
                "{} of {count} fetches are parked after {PATIENCE:?}",
                parked_now(subject)
            )
            .into());
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

fn parked_now(subject: &Subject) -> u64 {
    subject
        .metrics()
        .get("ringfence_parked_fetches")
        .map_or(0, |count| *count as u64)
}

/// CPU time of the broker while nothing is asked of it.
fn watch(subject: &Subject) -> Outcome<Duration> {
    let before = subject.broker.cpu_time()?;
    std::thread::sleep(QUIET);
    Ok(subject.broker.cpu_time()? - before)
}
