//! A producer that does not wait for its responses, and times them. It has a topic of its own, whose records are not judged.
//!
//! It is for healthy clusters, so it retries nothing and every error is a violation.

use std::collections::{BTreeMap, VecDeque};

use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest};
use kafka_protocol::protocol::Request as KafkaRequest;
use ringfence_core::coordinator::topic::creation;
use ringfence_core::frontend::KAFKA_LISTENER;
use ringfence_core::metadata::records::PartitionRecord;
use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{PartitionId, TopicId};
use ringfence_protocol::native::{CreateTopic, DeleteTopic, NodeId, Request, Setting};
use ringfence_protocol::topic_name::TRANSACTIONS_TOPIC;

use super::network::Arrival;
use super::sickness::scenarios::ensure;
use super::{Cluster, EPOCH_MS, MS, SECOND};
use crate::Violation;
use crate::kafka::{self, text, topic_name};

/// With this version, a batch adds its partition to its transaction.
pub(super) const PRODUCE_VERSION: i16 = 12;
const INIT_VERSION: i16 = 5;
const TIMEOUT_MS: i32 = 10_000;
const KEYS: i32 = 8;

/// Hands the bytes of the load's connections to it, with the time of their arrival.
#[derive(Default)]
pub(super) struct Inboxes(BTreeMap<u64, Inbox>);

#[derive(Default)]
struct Inbox {
    bytes: Vec<u8>,
    frames: VecDeque<(u64, Vec<u8>)>,
    is_closed: bool,
}

impl Inboxes {
    pub(super) fn on_arrival(&mut self, now: u64, (wire, bytes): Arrival) {
        let Some(inbox) = self.0.get_mut(&wire) else {
            return;
        };
        inbox.is_closed |= bytes.is_none();
        inbox.bytes.extend(bytes.unwrap_or_default());
        while let Some((len, rest)) = inbox.bytes.split_first_chunk()
            && let Some(frame) = rest.get(..u32::from_be_bytes(*len) as usize).map(<[u8]>::to_vec)
        {
            inbox.bytes.drain(..4 + frame.len());
            inbox.frames.push_back((now, frame));
        }
    }
}

pub(super) struct Connection {
    wire: u64,
    /// Of the requests in flight.
    sent_at: VecDeque<u64>,
}

impl Connection {
    pub(super) fn open(cluster: &mut Cluster, node: NodeId) -> Connection {
        let conn = cluster.incoming_conn(node, true);
        let wire = cluster.network.dial((node, conn));
        cluster.accept(node, conn, KAFKA_LISTENER);
        Connection::on(cluster, wire)
    }

    /// For a client that has dialed by itself.
    pub(super) fn on(cluster: &mut Cluster, wire: u64) -> Connection {
        cluster.load_inboxes.0.insert(wire, Inbox::default());
        Connection {
            wire,
            sent_at: VecDeque::new(),
        }
    }

    pub(super) fn send(&mut self, cluster: &mut Cluster, version: i16, request: &impl KafkaRequest) {
        let frame = kafka::encode(0, version, request).expect("the version has these fields");
        cluster.network.send_from_client(cluster.now, self.wire, frame);
        self.sent_at.push_back(cluster.now);
    }

    /// The next response, and how long it took.
    pub(super) fn receive<R: KafkaRequest>(
        &mut self,
        cluster: &mut Cluster,
        version: i16,
    ) -> Option<(R::Response, u64)> {
        let (at, frame) = cluster.load_inboxes.0.get_mut(&self.wire)?.frames.pop_front()?;
        let (_, response) = kafka::decode::<R>(version, &frame).expect("a valid response");
        Some((
            response,
            at - self.sent_at.pop_front().expect("a response has a request"),
        ))
    }

    pub(super) fn in_flight(&self) -> usize {
        self.sent_at.len()
    }

    pub(super) fn is_closed(&self, cluster: &Cluster) -> bool {
        cluster.load_inboxes.0[&self.wire].is_closed
    }

    pub(super) fn close(self, cluster: &mut Cluster) {
        cluster.load_inboxes.0.remove(&self.wire);
        cluster.network.close_from_client(cluster.now, self.wire);
    }
}

/// A topic with three replicas.
pub(super) fn topic(name: &str, partitions: u32, settings: &[(&str, &str)]) -> CreateTopic {
    let setting = |(key, value): &(&str, &str)| Setting {
        key: (*key).to_owned(),
        value: (*value).to_owned(),
    };
    CreateTopic {
        name: name.to_owned(),
        partitions,
        replication_factor: 3,
        assignment: Vec::new(),
        settings: settings
            .iter()
            .chain(&[("min.insync.replicas", "2")])
            .map(setting)
            .collect(),
        validate_only: false,
    }
}

pub(super) fn administer(cluster: &mut Cluster, request: Request<BufSlice>, fresh: TopicId) {
    cluster
        .control
        .administer(cluster.now_at(NodeId(0)), request, fresh);
    cluster.flush_controller();
}

/// Returns the first partition, once the followers have had time to fetch.
pub(super) fn create(cluster: &mut Cluster, topic: CreateTopic) -> Result<PartitionId, Violation> {
    let first = PartitionId {
        topic: TopicId([220 + cluster.topics().len() as u8; 16]),
        index: 0,
    };
    let last = PartitionId {
        index: topic.partitions.saturating_sub(1),
        ..first
    };
    administer(cluster, Request::CreateTopic(topic), first.topic);
    let is_led = cluster.wait(10 * SECOND, |it| {
        it.record(last).is_some_and(|it| it.leader.is_some())
    })?;
    ensure(is_led, "the load's topic is not created")?;
    cluster.run_for(2 * SECOND + u64::from(last.index) * MS / 2)?;
    Ok(first)
}

/// With `acks=all`.
pub(super) fn produce_request(topic: &str, partition: i32, batch: Vec<u8>) -> ProduceRequest {
    let partition = PartitionProduceData::default()
        .with_index(partition)
        .with_records(Some(batch.into()));
    let topic = TopicProduceData::default()
        .with_name(topic_name(topic))
        .with_partition_data(vec![partition]);
    ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(TIMEOUT_MS)
        .with_topic_data(vec![topic])
}

pub(super) fn leader(cluster: &Cluster, at: PartitionId) -> Result<NodeId, Violation> {
    cluster
        .record(at)
        .and_then(|it| it.leader)
        .ok_or_else(|| Violation(format!("{at} has no leader")))
}

pub(super) struct Load {
    name: String,
    first: PartitionId,
    value: Vec<u8>,
    /// The producer id and epoch.
    transaction: Option<(i64, i16)>,
    /// By partition.
    sequences: Vec<i32>,
    /// By node.
    connections: BTreeMap<NodeId, Connection>,
    latencies: Vec<u64>,
}

impl Load {
    /// Creates the topic. Each batch will have one record with a value of `bytes`.
    pub(super) fn new(cluster: &mut Cluster, topic: CreateTopic, bytes: usize) -> Result<Load, Violation> {
        Ok(Load {
            name: topic.name.clone(),
            sequences: vec![0; topic.assignment.len().max(topic.partitions as usize)],
            first: create(cluster, topic)?,
            value: vec![1; bytes],
            transaction: None,
            connections: BTreeMap::new(),
            latencies: Vec::new(),
        })
    }

    pub(super) fn set_value_bytes(&mut self, bytes: usize) {
        self.value.resize(bytes, 1);
    }

    pub(super) fn first_partition(&self) -> PartitionId {
        self.first
    }

    /// Of the first partition.
    pub(super) fn record(&self, cluster: &Cluster) -> PartitionRecord {
        cluster.record(self.first).expect("the topic was created")
    }

    /// Makes all further batches part of one transaction, and adds every partition to it.
    pub(super) fn begin_transaction(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        let state = create(
            cluster,
            CreateTopic {
                partitions: 1,
                ..creation(TRANSACTIONS_TOPIC, 3)
            },
        )?;
        let mut coordinator = Connection::open(cluster, leader(cluster, state)?);
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(text(&self.name).into()))
            .with_transaction_timeout_ms(60_000);
        for _ in 0..10 {
            coordinator.send(cluster, INIT_VERSION, &request);
            cluster.run_for(SECOND / 2)?;
            // It refuses while it loads its state, or waits for producer ids.
            if let Some((response, _)) = coordinator.receive::<InitProducerIdRequest>(cluster, INIT_VERSION)
                && response.error_code == 0
            {
                self.transaction = Some((response.producer_id.0, response.producer_epoch));
                break;
            }
        }
        coordinator.close(cluster);
        ensure(self.transaction.is_some(), "the load gets no producer id")?;
        (0..self.sequences.len()).try_for_each(|index| {
            self.send_to(cluster, index)?;
            self.finish(cluster).map(drop)
        })
    }

    /// Sends a batch to a random partition.
    pub(super) fn send(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        let index = cluster.jitter.index(self.sequences.len());
        self.send_to(cluster, index)
    }

    fn send_to(&mut self, cluster: &mut Cluster, index: usize) -> Result<(), Violation> {
        let node = leader(
            cluster,
            PartitionId {
                index: index as u32,
                ..self.first
            },
        )?;
        let batch = self.next_batch(index);
        let request = produce_request(&self.name, index as i32, batch)
            .with_transactional_id(self.transaction.map(|_| text(&self.name).into()));
        let connection = self
            .connections
            .entry(node)
            .or_insert_with(|| Connection::open(cluster, node));
        connection.send(cluster, PRODUCE_VERSION, &request);
        Ok(())
    }

    fn next_batch(&mut self, index: usize) -> Vec<u8> {
        let (mut batch, sequence) = (BatchBuilder::new(), self.sequences[index]);
        self.sequences[index] += 1;
        if let Some((id, epoch)) = self.transaction {
            batch.producer(id, epoch, sequence).transactional();
        }
        let key = (sequence % KEYS).to_be_bytes();
        let record = NewRecord {
            timestamp: EPOCH_MS,
            key: Some(&key),
            value: Some(&self.value),
            headers: &[],
        };
        batch.push(record).expect("one record fits");
        batch.finish().expect("it has a record")
    }

    /// Takes the responses that have arrived, and returns the number of requests in flight.
    pub(super) fn poll(&mut self, cluster: &mut Cluster) -> Result<usize, Violation> {
        for connection in self.connections.values_mut() {
            ensure(
                !connection.is_closed(cluster),
                "a broker closes the load's connection",
            )?;
            while let Some((response, nanos)) = connection.receive::<ProduceRequest>(cluster, PRODUCE_VERSION)
            {
                let error = response.responses[0].partition_responses[0].error_code;
                ensure(
                    error == 0,
                    format_args!("the load gets error {error} after {} ms", nanos / MS),
                )?;
                cluster.summary.acknowledged += 1;
                self.latencies.push(nanos);
            }
        }
        Ok(self.connections.values().map(|it| it.sent_at.len()).sum())
    }

    /// Waits for all responses. Returns the latencies since the last call, in ascending order.
    pub(super) fn finish(&mut self, cluster: &mut Cluster) -> Result<Vec<u64>, Violation> {
        let deadline = cluster.now + 2 * TIMEOUT_MS as u64 * MS;
        while self.poll(cluster)? > 0 {
            ensure(cluster.now < deadline, "the load gets no response")?;
            cluster.run_for(MS)?;
        }
        self.latencies.sort_unstable();
        Ok(std::mem::take(&mut self.latencies))
    }

    pub(super) fn delete(self, cluster: &mut Cluster) -> Result<(), Violation> {
        self.connections.into_values().for_each(|it| it.close(cluster));
        let request = Request::DeleteTopic(DeleteTopic {
            name: self.name,
            id: self.first.topic,
        });
        administer(cluster, request, TopicId::default());
        cluster.run_for(SECOND)
    }
}
