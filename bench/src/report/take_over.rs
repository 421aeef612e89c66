//! How a controller's take-over grows with the number of topics.

use std::time::{Duration, Instant};

use ringfence_core::metadata::records::{
    CONTROLLER, PartitionChunk, PartitionRecord, TopicRecord, encode, partitions_key, topic_key,
};
use ringfence_core::metadata::{MetadataStore, Transaction};
use ringfence_core::settings::TopicConfig;
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_harness::etcd::Blocking;
use ringfence_harness::members::Members;
use ringfence_harness::native::Native;
use ringfence_harness::process::{Broker, PATIENCE, wait_until};
use ringfence_protocol::native::NodeId;

use super::Plan;
use crate::batches::batch;
use crate::figure::{Figure, Target};
use crate::latency::median;
use crate::subject::Outcome;

const FEW: u64 = 10_000;
const ROUNDS: usize = 3;
const TOPICS_PER_TRANSACTION: usize = 50;
/// Topics that are written to: those with the highest ids, which the controller and the shards handle last.
const SAMPLE: usize = 12;

/// Seconds of one take-over.
struct TakeOver {
    first_decision: f64,
    writable: f64,
}

pub(super) fn figures(plan: &Plan) -> Outcome<Vec<Figure>> {
    let (few, many) = (plan.scaled(FEW), plan.scaled(3 * FEW));
    let (mut small, mut large) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        small.push(take_over(plan, few)?);
        large.push(take_over(plan, many)?);
    }
    let figure = |what: &str, seconds: fn(&TakeOver) -> f64| {
        let [small, large] =
            [&small, &large].map(|runs| median(&runs.iter().map(seconds).collect::<Vec<_>>()));
        Figure {
            name: format!("controller take-over with {many} topics against {few}: {what}"),
            measured: format!("{:.0} ms", large * 1e3),
            reference: format!("{:.0} ms", small * 1e3),
            value: large / small,
            target: Some(Target::AtMost(4.0)),
            notes: vec![format!(
                "median of {ROUNDS} new clusters; each topic has one partition of three replicas"
            )],
        }
    };
    Ok(vec![
        figure("from its election to its first decision", |run| {
            run.first_decision
        }),
        figure(
            "from SIGKILL until the partitions that are decided last take acks=all",
            |run| run.writable,
        ),
    ])
}

fn take_over(plan: &Plan, topics: u64) -> Outcome<TakeOver> {
    let mut cluster = super::cluster(plan, &[("log.journal.bytes", (64 << 20).to_string())])?;
    add_topics(&cluster, topics)?;
    wait_for_total(&cluster.brokers, "ringfence_partitions_leading", topics);
    let mut ids: Vec<TopicId> = (1..=topics).map(topic_id).collect();
    ids.sort_unstable();
    let sample = &ids[ids.len() - SAMPLE..];
    write_to(&cluster.brokers, sample)?;
    // Followers connect, and the controller compacts etcd.
    std::thread::sleep(Duration::from_secs(5));
    wait_for_total(&cluster.brokers, "ringfence_controller_active", 1);
    let controller = cluster.controller().ok_or("there is no controller")?;
    let mut victim = cluster.brokers.remove(controller as usize - 1);
    let begin = Instant::now();
    victim.kill();
    write_to(&cluster.brokers, sample)?;
    Ok(TakeOver {
        writable: begin.elapsed().as_secs_f64(),
        first_decision: total(&cluster.brokers, "ringfence_controller_take_over_ms") / 1e3,
    })
}

/// Offers a batch for each topic to every broker until its leader acknowledges it.
fn write_to(brokers: &[Broker], topics: &[TopicId]) -> Outcome<()> {
    let connections = brokers
        .iter()
        .map(|broker| Native::connect(broker.setup.native, None));
    let mut connections = connections.collect::<Result<Vec<_>, _>>()?;
    let (records, deadline) = (batch(256, 256, 0), Instant::now() + PATIENCE);
    for &topic in topics {
        let partition = PartitionId { topic, index: 0 };
        while connections
            .iter_mut()
            .all(|native| native.produce(partition, &records).is_err())
        {
            if Instant::now() > deadline {
                return Err(format!("no broker takes records for {partition}").into());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    Ok(())
}

fn total(brokers: &[Broker], metric: &str) -> f64 {
    brokers.iter().map(|broker| broker.metric(metric)).sum()
}

fn wait_for_total(brokers: &[Broker], metric: &str, expected: u64) {
    wait_until(&format!("{metric} = {expected}"), || {
        std::thread::sleep(Duration::from_millis(100));
        total(brokers, metric) == expected as f64
    });
}

/// Writes topics straight to etcd, which is much faster than a request for each, and has a new controller load them.
fn add_topics(cluster: &Members, topics: u64) -> Outcome<()> {
    let mut store = Blocking::connect(&cluster.etcd.config())?;
    let numbers: Vec<u64> = (1..=topics).collect();
    for part in numbers.chunks(TOPICS_PER_TRANSACTION) {
        let mut transaction = Transaction::default();
        part.iter()
            .for_each(|number| put_topic(&mut transaction, *number));
        if part.contains(&topics) {
            transaction.remove(CONTROLLER);
        }
        // Without guards there is no conflict.
        let _ = store.commit(transaction)?;
    }
    Ok(())
}

/// Spread like the random ids of real topics.
fn topic_id(number: u64) -> TopicId {
    let spread = u128::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    TopicId(spread.to_be_bytes())
}

fn put_topic(transaction: &mut Transaction, number: u64) {
    let id = topic_id(number);
    let topic = TopicRecord {
        id: id.to_string(),
        partitions: 1,
        settings: TopicConfig::default(),
        created_ms: 0,
    };
    let replicas = (0..3)
        .map(|turn| NodeId(1 + ((number + turn) % 3) as u32))
        .collect();
    let partitions = vec![PartitionRecord::without_leader(replicas)];
    transaction.put(topic_key(&format!("topic-{number}")), encode(topic));
    transaction.put(partitions_key(id, 0), encode(PartitionChunk { partitions }));
}
