//! Allocations per request on the hot paths. Each test fails if its count rises; lower the limit when it falls.
//!
//! `scripts/costs` runs the same workloads under Valgrind, for instructions and copied bytes.

use std::assert_matches;

use allocation_counter::AllocationInfo;
use ringfence_protocol::kafka::Api;
use ringfence_protocol::kafka::records::{
    FetchRequest, FetchResponse, FetchTopic, FetchTopicPartition, PartitionProduced, ProduceRequest,
    ProduceResponse, TopicProduced,
};
use ringfence_protocol::kafka::wire::{Field, Records};
use ringfence_protocol::native::{Acks, ProduceBatch};

use super::meter::measure;
use super::replicas::{Nodes, partition};
use super::rig::{Client, MS, Rig, SentRequest, at, batch, batch_of};
use crate::work::{WorkKind, WorkResult};
use crate::{BufSlice, TopicId};

/// Requests that arrive in one turn, each on its own connection.
const CLIENTS: usize = 8;
/// Rounds in which files are created and buffers grow, and rounds that count.
const WARM_UP: u64 = 8;
const ROUNDS: u64 = 24;

struct Bench {
    rig: Rig,
    topic: TopicId,
    clients: Vec<Client>,
}

impl Bench {
    /// The clients are connected to shard 0.
    fn new(shards: u16, partitions: u32) -> Bench {
        let mut rig = Rig::new(shards);
        let topic = rig.topic(1, partitions, &[("retention.ms", "-1")]);
        let clients = (0..CLIENTS).map(|_| rig.dial_kafka()).collect();
        Bench { rig, topic, clients }
    }

    fn round<T: Field>(&mut self, api: Api, version: i16, body: &dyn Field) -> Vec<T> {
        let sent: Vec<SentRequest> = self.rig.send_together(&self.clients, api, version, body);
        while !self.clients.iter().all(|client| self.rig.has_response(*client)) {
            self.rig.run_to_next_completion();
        }
        sent.iter().map(|sent| self.rig.receive_kafka(sent)).collect()
    }

    fn produce(&mut self, partitions: std::ops::Range<i32>, records: &BufSlice) {
        let part = |index| PartitionProduced {
            index,
            records: Records(vec![records.clone()]),
        };
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 30_000,
            topics: vec![TopicProduced {
                name: "topic-1".into(),
                id: self.topic,
                partitions: partitions.map(part).collect(),
            }],
            ..ProduceRequest::default()
        };
        for response in self.round::<ProduceResponse>(Api::Produce, 11, &request) {
            assert!(response.topics[0].partitions.iter().all(|part| part.error == 0));
        }
    }

    /// Fetches the batch at `offset`, which must be the last of each partition.
    fn fetch(&mut self, partitions: std::ops::Range<i32>, offset: i64, bytes: usize) {
        let part = |index| FetchTopicPartition {
            index,
            offset,
            max_bytes: 1 << 20,
            ..FetchTopicPartition::default()
        };
        let request = FetchRequest {
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: 50 << 20,
            topics: vec![FetchTopic {
                id: self.topic,
                partitions: partitions.clone().map(part).collect(),
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        for response in self.round::<FetchResponse>(Api::Fetch, 16, &request) {
            assert_eq!(response.topics[0].partitions.len(), partitions.len());
            for part in &response.topics[0].partitions {
                assert_eq!(
                    part.records.0.iter().map(|piece| piece.len()).sum::<usize>(),
                    bytes
                );
            }
        }
    }
}

/// Runs the rounds, of `requests` each, prints the cost of a request and compares its allocations with the limit.
fn assert_cost(limit: f64, requests: usize, mut round: impl FnMut()) {
    (0..WARM_UP).for_each(|_| round());
    let AllocationInfo { count_total, .. } = measure(|| (0..ROUNDS).for_each(|_| round()));
    let requests = ROUNDS * requests as u64;
    let allocations = count_total as f64 / requests as f64;
    println!("requests={requests} allocations={allocations:.1}");
    assert!(
        allocations <= limit,
        "{allocations:.1} allocations per request; the limit is {limit}"
    );
}

/// Makes each workload a test, and lists it for `scripts/costs`.
macro_rules! workloads {
    ($($name:ident),* $(,)?) => {
        #[cfg(costs)]
        const WORKLOADS: &[(&str, fn())] = &[$((stringify!($name), $name)),*];

        mod allocations {
            $(#[test]
            fn $name() {
                super::$name();
            })*
        }
    };
}

workloads![
    small_produce,
    small_produce_with_a_hop,
    produce_of_16_kb,
    produce_to_100_partitions,
    idempotent_produce_to_100_partitions,
    tail_fetch,
    fetch_of_100_partitions,
    parked_fetch_of_100_partitions,
    replicated_append,
    replicated_append_to_100_partitions,
];

/// Runs the workload that the argument names, or lists them all.
#[cfg(costs)]
pub(crate) fn main() {
    let chosen = std::env::args().nth(1);
    for (name, workload) in WORKLOADS {
        match &chosen {
            None => println!("{name}"),
            Some(chosen) if chosen == name => workload(),
            Some(_) => {}
        }
    }
}

fn small_produce() {
    let (mut bench, records) = (Bench::new(1, 1), batch(100));
    assert_cost(4.5, CLIENTS, || bench.produce(0..1, &records));
}

fn produce_of_16_kb() {
    let (mut bench, records) = (Bench::new(1, 1), batch(16_000));
    assert_cost(5.5, CLIENTS, || bench.produce(0..1, &records));
}

fn produce_to_100_partitions() {
    let (mut bench, records) = (Bench::new(1, 100), batch(100));
    assert_cost(18.0, CLIENTS, || bench.produce(0..100, &records));
}

/// The clients would all send the same sequence, so there is only one.
fn idempotent_produce_to_100_partitions() {
    let (mut bench, mut sequence) = (Bench::new(1, 100), 0);
    bench.clients.truncate(1);
    assert_cost(18.0, CLIENTS, || {
        for _ in 0..CLIENTS {
            bench.produce(0..100, &batch_of(100, Some((7, sequence))));
            sequence += 1;
        }
    });
    assert_eq!(bench.rig.stats(0).produced_duplicates.get(), 0);
}

fn small_produce_with_a_hop() {
    let (mut bench, records) = (Bench::new(2, 2), batch(100));
    let remote = i32::from(at(bench.topic, 0).shard(2).0 == 0);
    assert_cost(6.5, CLIENTS, || bench.produce(remote..remote + 1, &records));
    assert_eq!(
        bench.rig.stats(0).forwarded.get(),
        (WARM_UP + ROUNDS) * CLIENTS as u64
    );
}

fn tail_fetch() {
    let (mut bench, records) = (Bench::new(1, 1), batch(100));
    bench.produce(0..1, &records);
    assert_cost(6.5, CLIENTS, || {
        bench.fetch(0..1, CLIENTS as i64 - 1, records.len());
    });
}

fn fetch_of_100_partitions() {
    let (mut bench, records) = (Bench::new(1, 100), batch(100));
    bench.produce(0..100, &records);
    assert_cost(110.0, CLIENTS, || {
        bench.fetch(0..100, CLIENTS as i64 - 1, records.len());
    });
}

/// Consumers with fetch sessions wait for a keyed producer. Each fetch is counted with its share of the produce.
fn parked_fetch_of_100_partitions() {
    let (mut bench, records) = (Bench::new(1, 100), batch(100));
    let consumers = std::mem::replace(&mut bench.clients, vec![bench.rig.dial_kafka()]);
    bench.produce(0..100, &records);
    let (mut sessions, mut session_epoch) = ([0; CLIENTS], 0);
    assert_cost(142.0, CLIENTS, || {
        let part = |index| FetchTopicPartition {
            index,
            offset: i64::from(session_epoch) + 1,
            max_bytes: 1 << 20,
            ..FetchTopicPartition::default()
        };
        let mut request = FetchRequest {
            max_wait_ms: 5_000,
            min_bytes: 1,
            max_bytes: 50 << 20,
            session_epoch,
            topics: vec![FetchTopic {
                id: bench.topic,
                partitions: (0..100).map(part).collect(),
                ..FetchTopic::default()
            }],
            ..FetchRequest::default()
        };
        let mut sent = Vec::new();
        for (consumer, session) in consumers.iter().zip(sessions) {
            request.session = session;
            sent.extend(bench.rig.send_together(&[*consumer], Api::Fetch, 16, &request));
        }
        bench.produce(0..100, &records);
        for (sent, session) in sent.iter().zip(&mut sessions) {
            let response: FetchResponse = bench.rig.receive_kafka(sent);
            let bytes: usize = response.topics[0]
                .partitions
                .iter()
                .map(|part| part.records.len())
                .sum();
            assert_eq!(bytes, 100 * records.len());
            *session = response.session;
        }
        session_epoch += 1;
    });
}

/// One batch at a time on three nodes, from the partition's owner on.
fn replicated_append() {
    let (mut nodes, records) = (Nodes::new(3), batch(100));
    nodes.lead(1, 1, &[1, 2, 3], &[1, 2, 3]);
    assert_cost(31.5, 1, || {
        let batch = ProduceBatch {
            partition: partition(),
            epoch: None,
            records: records.clone(),
        };
        let (acks, batches) = (Acks::All, vec![(0, batch)]);
        let result = nodes.work(1, WorkKind::produce(acks, batches));
        assert_matches!(result, WorkResult::Produce(parts) if parts[0].1.error.is_none());
    });
}

fn replicated_append_to_100_partitions() {
    let (mut nodes, records) = (Nodes::new(3), batch(100));
    nodes.partitions = 100;
    nodes.lead(1, 1, &[1, 2, 3], &[1, 2, 3]);
    nodes.run(500 * MS);
    let round = || {
        let batch = |index| ProduceBatch {
            partition: at(partition().topic, index),
            epoch: None,
            records: records.clone(),
        };
        let (acks, batches) = (Acks::All, (0..100).map(|index| (index, batch(index))).collect());
        nodes.begin(1, WorkKind::produce(acks, batches));
        // The first round creates the files, which can take longer than `Nodes::work` waits.
        let result = (0..10_000).find_map(|_| {
            nodes.run(MS / 10);
            nodes.response()
        });
        assert_matches!(result, Some(WorkResult::Produce(parts)) if parts.iter().all(|part| part.1.error.is_none()));
    };
    assert_cost(501.0, 1, round);
}
