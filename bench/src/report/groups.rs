//! Consumer groups and fetch sessions: commit latency, coordinator failover, a long history, many idle partitions.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    FetchRequest, FindCoordinatorRequest, JoinGroupRequest, OffsetCommitRequest, SyncGroupRequest,
};
use ringfence_harness::kafka::{Client, fetch_request, text, topic_name};
use ringfence_harness::process::{Broker, PATIENCE};

use super::Plan;
use crate::batches::batch;
use crate::figure::{Figure, Target};
use crate::subject::{Outcome, Subject};

const GROUPS: u64 = 1_000;
/// Offsets of each group.
const PARTITIONS: i32 = 100;
/// COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE and NOT_COORDINATOR.
const RETRIABLE: [i16; 3] = [14, 15, 16];

pub(super) fn figures(plan: &Plan) -> Outcome<Vec<Figure>> {
    let mut figures = vec![latency(plan)?, failover(plan)?, sessions(plan)?];
    figures.extend(history(plan)?);
    Ok(figures)
}

pub(super) fn ratio(name: &str, unit: &str, [measured, reference]: [f64; 2], most: f64) -> Figure {
    Figure {
        name: name.to_owned(),
        measured: format!("{measured:.3} {unit}"),
        reference: format!("{reference:.3} {unit}"),
        value: measured / reference,
        target: Some(Target::AtMost(most)),
        notes: Vec::new(),
    }
}

pub(super) fn succeeded(error: i16) -> Outcome<()> {
    if error == 0 {
        Ok(())
    } else {
        Err(format!("a request failed with Kafka error {error}").into())
    }
}

fn milliseconds(work: impl FnOnce() -> Outcome<()>) -> Outcome<f64> {
    let begin = Instant::now();
    work().map(|()| begin.elapsed().as_secs_f64() * 1e3)
}

/// Creates topic `t` and the offsets topic, and connects to every broker.
pub(super) fn prepare(brokers: &[SocketAddr], partitions: i32) -> Outcome<Vec<Client>> {
    let mut clients = brokers
        .iter()
        .copied()
        .map(Client::connect)
        .collect::<Result<Vec<_>, _>>()?;
    succeeded(clients[0].create_topic("t", partitions, -1, &[]).error_code)?;
    for client in &mut clients {
        client.call(3, &FindCoordinatorRequest::default().with_key(text("g")))?;
    }
    Ok(clients)
}

pub(super) fn commit_request(group: u64, partitions: i32) -> OffsetCommitRequest {
    let partitions = (0..partitions).map(|index| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_offset(1)
    });
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name("t"))
        .with_partitions(partitions.collect());
    OffsetCommitRequest::default()
        .with_group_id(text(&format!("group-{group}")).into())
        .with_topics(vec![topic])
}

/// Offers the commit to each broker until one acknowledges it; which one did.
pub(super) fn commit(clients: &mut [Client], request: &OffsetCommitRequest) -> Outcome<usize> {
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        for (number, client) in clients.iter_mut().enumerate() {
            let error = client.call(8, request)?.topics[0].partitions[0].error_code;
            if !RETRIABLE.contains(&error) {
                return succeeded(error).map(|()| number);
            }
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    Err("no broker coordinates the group".into())
}

fn latency(plan: &Plan) -> Outcome<Figure> {
    let subject = Subject::start(plan.dir(), &[])?;
    let clients = &mut prepare(&[subject.broker.setup.kafka], 1)?;
    let (request, records) = (commit_request(0, 1), batch(256, 256, 0));
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..plan.scaled(5_000) {
        times[0].push(milliseconds(|| commit(clients, &request).map(drop))?);
        times[1].push(milliseconds(|| {
            succeeded(clients[0].produce("t", 0, &records).error_code)
        })?);
    }
    Ok(ratio(
        "p50 of a commit against a small acks=all produce, alternating",
        "ms",
        times.map(|times| crate::latency::median(&times)),
        1.3,
    ))
}

/// Makes the committer the only member of its group.
fn join(client: &mut Client, request: &mut OffsetCommitRequest) -> Outcome<()> {
    let join = JoinGroupRequest::default()
        .with_group_id(request.group_id.clone())
        .with_session_timeout_ms(300_000)
        .with_protocol_type(text("bench"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("bench"))]);
    let joined = client.call(3, &join)?;
    let sync = SyncGroupRequest::default()
        .with_group_id(join.group_id)
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone());
    (request.member_id, request.generation_id_or_member_epoch) = (joined.member_id, joined.generation_id);
    succeeded(client.call(3, &sync)?.error_code)
}

/// Members commit in their first generation, so a rebalance would fail the run.
fn failover(plan: &Plan) -> Outcome<Figure> {
    let settings = [
        ("log.journal.bytes", (128 << 20).to_string()),
        ("group.initial.rebalance.delay.ms", "0".to_owned()),
    ];
    let mut cluster = super::cluster(plan, &settings)?;
    let addresses: Vec<_> = cluster.brokers.iter().map(|broker| broker.setup.kafka).collect();
    let mut clients = prepare(&addresses, PARTITIONS)?;
    let victim = cluster.controller().ok_or("there is no controller")? as usize - 1;
    let mut orphans = Vec::new();
    for group in 0..plan.scaled(GROUPS) {
        let coordinator = commit(&mut clients, &commit_request(group, PARTITIONS))?;
        let mut request = commit_request(group, 1);
        join(&mut clients[coordinator], &mut request)?;
        orphans.extend((coordinator == victim).then_some(request));
    }
    clients.remove(victim);
    let all = milliseconds(|| {
        cluster.brokers[victim].kill();
        orphans
            .iter()
            .try_for_each(|request| commit(&mut clients, request).map(drop))
    })?;
    let name = format!(
        "SIGKILL of a coordinator that is the controller too, until its {} of {} groups with {PARTITIONS} offsets each have committed in turn, against 1 s",
        orphans.len(),
        plan.scaled(GROUPS)
    );
    Ok(ratio(&name, "ms", [all, 1e3], 1.0))
}

fn sessions(plan: &Plan) -> Outcome<Figure> {
    let cpu = [cpu_per_record(plan, 3_000)?, cpu_per_record(plan, 1)?];
    Ok(ratio(
        "broker CPU per record for a fetch session of 3,000 partitions against one",
        "ms",
        cpu,
        3.0,
    ))
}

/// Each record goes to the next partition while the consumer waits.
fn cpu_per_record(plan: &Plan, partitions: i32) -> Outcome<f64> {
    let subject = Subject::start(plan.dir(), &[])?;
    let [mut producer, mut consumer] = [
        Client::connect(subject.broker.setup.kafka)?,
        Client::connect(subject.broker.setup.kafka)?,
    ];
    succeeded(producer.create_topic("t", partitions, -1, &[]).error_code)?;
    let all: Vec<_> = (0..partitions).map(|index| (index, 0)).collect();
    let session = consumer
        .call(
            12,
            &fetch_request("t", &all).with_max_wait_ms(0).with_session_epoch(0),
        )?
        .session_id;
    let (records, count, before) = (
        batch(256, 256, 0),
        plan.scaled(20_000) as i32,
        subject.broker.cpu_time()?,
    );
    let per_batch =
        ringfence_engine::formats::batch::peek(&records).map_or(1, |header| i64::from(header.count));
    let mut moved = (0, 0);
    for number in 0..count {
        let request = fetch_request("t", &[moved])
            .with_min_bytes(1)
            .with_max_wait_ms(10_000);
        consumer.send(
            12,
            &request.with_session_id(session).with_session_epoch(number + 1),
        )?;
        moved = (
            number % partitions,
            producer.produce("t", number % partitions, &records).base_offset + per_batch,
        );
        let (_, response) = consumer.receive::<FetchRequest>(12)?;
        let parts = response.responses.iter().flat_map(|topic| &topic.partitions);
        if parts
            .flat_map(|part| &part.records)
            .map(|bytes| bytes.len())
            .sum::<usize>()
            != records.len()
        {
            return Err(format!("the session did not return the record: {response:?}").into());
        }
    }
    Ok((subject.broker.cpu_time()? - before).as_secs_f64() * 1e3 / f64::from(count))
}

fn history(plan: &Plan) -> Outcome<Vec<Figure>> {
    let settings = [("file.delete.delay.ms", "0"), ("log.memory.bytes", "134217728")];
    let mut subject = Subject::start(plan.dir(), &settings)?;
    prepare(&[subject.broker.setup.kafka], PARTITIONS)?;
    let rounds = plan.scaled(100);
    let (short, long) = (
        age(&mut subject.broker, rounds / 2)?,
        age(&mut subject.broker, rounds / 2)?,
    );
    let commits = rounds * GROUPS * PARTITIONS as u64;
    let figures = [
        ("disk use", "MiB"),
        ("resident memory", "MiB"),
        ("load time", "ms"),
    ]
    .into_iter()
    .enumerate();
    let name = |what| {
        format!("{what} with 100,000 live offsets after {commits} offset commits against half as many")
    };
    Ok(figures
        .map(|(at, (what, unit))| ratio(&name(what), unit, [long[at], short[at]], 1.5))
        .collect())
}

/// Commits every offset so many more times. Returns disk use, memory, and the time to commit in every partition after a restart.
fn age(broker: &mut Broker, rounds: u64) -> Outcome<[f64; 3]> {
    let requests: Vec<_> = (0..GROUPS)
        .map(|group| commit_request(group, PARTITIONS))
        .collect();
    let clients = &mut [Client::connect(broker.setup.kafka)?];
    for request in requests.iter().cycle().take((rounds * GROUPS) as usize) {
        commit(clients, request)?;
    }
    // Until retention has run.
    std::thread::sleep(Duration::from_secs(6));
    let [disk, memory] = [
        disk_use(&broker.setup.data.join("logs"))?,
        broker.memory("VmRSS")?,
    ]
    .map(|bytes| bytes as f64 / f64::from(1 << 20));
    broker.kill_and_restart();
    let clients = &mut [Client::connect(broker.setup.kafka)?];
    Ok([
        disk,
        memory,
        milliseconds(|| {
            requests[..200]
                .iter()
                .try_for_each(|request| commit(clients, request).map(drop))
        })?,
    ])
}

fn disk_use(path: &Path) -> std::io::Result<u64> {
    match path.is_dir() {
        true => path.read_dir()?.map(|entry| disk_use(&entry?.path())).sum(),
        false => Ok(path.metadata().map_or(0, |file| file.blocks() * 512)),
    }
}
