//! What the Kafka listener costs: the same batches through it and through the native one, in turn.

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use ringfence_harness::process::cpu_time;
use ringfence_protocol::native::Acks;

use super::Plan;
use crate::batches::batch;
use crate::figure::{Figure, Target};
use crate::load::generator::Load;
use crate::load::schedule::{Length, Pace};
use crate::subject::{Cost, Outcome, Subject, load_core, pin, unpin};

const MIB: u64 = 1 << 20;
/// Runs of each.
const ROUNDS: usize = 4;
/// Where `scripts/clients setup` leaves Kafka's tools.
const TOOLS: &str = "target/clients/java/lib";
/// Connections that send garbage.
const STRANGERS: u32 = 3_000;

/// Kafka's own producer at full speed: whose core is the limit.
pub(super) fn client(plan: &Plan) -> Outcome<Vec<Figure>> {
    if !Path::new(TOOLS).exists() {
        return Err(
            format!("{TOOLS} is missing; `scripts/clients setup` installs Kafka's tools there").into(),
        );
    }
    let subject = Subject::start(plan.dir(), &[("log.journal.bytes", "1073741824")])?;
    subject.topic("load", 4, &[])?;
    let records = plan.scaled(4_000_000).to_string();
    let server = format!("bootstrap.servers={}", subject.broker.setup.kafka);
    pin(load_core())?;
    let (start, before) = (Instant::now(), subject.broker.cpu_time()?);
    let mut producer = Command::new("java")
        .args([
            "-cp",
            &format!("{TOOLS}/*"),
            "org.apache.kafka.tools.ProducerPerformance",
        ])
        .args([
            "--topic",
            "load",
            "--record-size",
            "1000",
            "--throughput",
            "-1",
            "--num-records",
            &records,
        ])
        .args([
            "--producer-props",
            &server,
            "acks=all",
            "batch.size=262144",
            "linger.ms=5",
        ])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    unpin()?;
    let mut client = Duration::ZERO;
    while producer.try_wait()?.is_none() {
        // Gone just now: what it had used a moment ago is near enough.
        client = cpu_time(producer.id()).unwrap_or(client);
        thread::sleep(Duration::from_millis(20));
    }
    let (elapsed, broker) = (start.elapsed(), subject.broker.cpu_time()? - before);
    let said = String::from_utf8(producer.wait_with_output()?.stdout)?;
    let share = |cpu: Duration| 100.0 * cpu.as_secs_f64() / elapsed.as_secs_f64();
    Ok(vec![Figure {
        name: "kafka: CPU of the broker while kafka-producer-perf-test sends at full speed, a core for each"
            .into(),
        measured: format!("{:.0} % of its core", share(broker)),
        reference: format!("{:.0} % of the client's core", share(client)),
        value: broker.as_secs_f64() / client.as_secs_f64(),
        target: Some(Target::AtMost(0.8)),
        notes: said.lines().last().map(str::to_owned).into_iter().collect(),
    }])
}

/// Memory of a broker before and after strangers came to its Kafka port.
pub(super) fn garbage(plan: &Plan) -> Outcome<Vec<Figure>> {
    let subject = Subject::start(plan.dir(), &[("log.journal.bytes", "268435456")])?;
    let before = subject.broker.memory("VmRSS")?;
    let mut peak = before;
    // All stay until the last one has come.
    let mut strangers = Vec::new();
    for number in 0..STRANGERS {
        let mut stream = TcpStream::connect(subject.broker.setup.kafka)?;
        let mut bytes = match number % 3 {
            // A length of 2 GiB, the largest that is taken, and whatever these bytes are.
            0 => i32::MAX.to_be_bytes().to_vec(),
            1 => (100i32 << 20).to_be_bytes().to_vec(),
            _ => Vec::new(),
        };
        bytes.extend((0..4096u32).map(|place| (place.wrapping_mul(2_654_435_761) ^ number) as u8));
        // The broker may hang up before it has read everything.
        let _ = stream.write_all(&bytes);
        strangers.push(stream);
        peak = peak.max(subject.broker.memory("VmRSS")?);
    }
    Ok(vec![Figure {
        name: format!(
            "kafka: resident memory while {STRANGERS} connections at once bring garbage and lengths of 2 GiB"
        ),
        measured: format!("{} MiB at most", peak >> 20),
        reference: format!("{} MiB before", before >> 20),
        value: peak as f64 / before as f64,
        target: Some(Target::AtMost(1.1)),
        notes: Vec::new(),
    }])
}

/// CPU of the broker per byte, Kafka's protocol by the native one.
pub(super) fn figures(plan: &Plan) -> Outcome<Vec<Figure>> {
    let subject = Subject::start(plan.dir(), &[("log.journal.bytes", "1073741824")])?;
    let targets = subject.topic("load", 16, &[])?;
    let load = |kafka: bool, bytes: u64| Load {
        address: match kafka {
            true => subject.broker.setup.kafka,
            false => subject.broker.setup.native,
        },
        targets: targets.clone(),
        producers: 4,
        pace: Pace::Window(4),
        length: Length::Bytes(plan.scaled(bytes)),
        acks: Acks::All,
        batch: batch(MIB as usize, 1024, 0),
        timeline: false,
        kafka,
    };
    // The first lap of the journal touches memory and makes files.
    subject.measure(&load(false, 2048 * MIB))?;
    let (mut native, mut kafka) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        native.push(subject.measure(&load(false, 3072 * MIB))?);
        kafka.push(subject.measure(&load(true, 3072 * MIB))?);
    }
    let per_gb = |costs: &[Cost]| {
        let cpu: Duration = costs.iter().map(|cost| cost.cpu).sum();
        let bytes: u64 = costs.iter().map(|cost| cost.sent.bytes).sum();
        cpu.as_secs_f64() / (bytes as f64 / 1e9)
    };
    let speed =
        |costs: &[Cost]| costs.iter().map(|cost| cost.sent.mb_per_s()).sum::<f64>() / costs.len() as f64;
    let pairs = native.iter().zip(&kafka);
    let ratios: Vec<String> = pairs
        .map(|(native, kafka)| format!("{:.2}", kafka.cpu_per_gb() / native.cpu_per_gb()))
        .collect();
    Ok(vec![Figure {
        name: "kafka: CPU of the broker per byte, 1 KiB records in 1 MiB batches, 4 producers".into(),
        measured: format!("{:.3} s per GB through the Kafka listener", per_gb(&kafka)),
        reference: format!("{:.3} s per GB through the native one", per_gb(&native)),
        value: per_gb(&kafka) / per_gb(&native),
        target: Some(Target::AtMost(1.15)),
        notes: vec![
            format!(
                "{ROUNDS} runs of each in turn; their ratios: {}",
                ratios.join(", ")
            ),
            format!(
                "{:.0} MB/s through it, {:.0} MB/s through the native one",
                speed(&kafka),
                speed(&native)
            ),
        ],
    }])
}
