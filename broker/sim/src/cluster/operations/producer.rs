//! A producer without idempotence that follows leader hints and never backs off, so that its waits are the cluster's.
//!
//! It retries every error, as librdkafka does by default. A write in doubt therefore shows as a duplicate.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use ringfence_engine::formats::batch::{BatchBuilder, NewRecord};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::{CreateTopic, NodeId};

use crate::Violation;
use crate::cluster::load::{self, Connection, PRODUCE_VERSION};
use crate::cluster::sickness::scenarios::ensure;
use crate::cluster::{Cluster, EPOCH_MS};

#[derive(Debug, Clone, Copy)]
struct Write {
    partition: u32,
    bytes: usize,
    began_at: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct KnownLeader {
    epoch: u32,
    node: NodeId,
}

pub(super) struct Producer {
    pub(super) name: String,
    pub(super) first: PartitionId,
    acks: i16,
    leaders: BTreeMap<u32, KnownLeader>,
    /// By node, with the writes in flight.
    connections: BTreeMap<NodeId, (Connection, VecDeque<Write>)>,
    /// By partition.
    offsets: BTreeMap<u32, BTreeSet<i64>>,
    /// Whether a write may end as in a failover: in doubt, or refused without a new leader. It is then sent again.
    pub(super) retries_failover: bool,
    pub(super) longest_ns: u64,
    /// Refusals that named the new leader.
    pub(super) redirections: u64,
    /// Writes that met a broker which had stopped.
    pub(super) disconnections: u64,
}

impl Producer {
    pub(super) fn new(cluster: &mut Cluster, topic: CreateTopic, acks: i16) -> Result<Producer, Violation> {
        Ok(Producer {
            name: topic.name.clone(),
            first: load::create(cluster, topic)?,
            acks,
            leaders: BTreeMap::new(),
            connections: BTreeMap::new(),
            offsets: BTreeMap::new(),
            retries_failover: false,
            longest_ns: 0,
            redirections: 0,
            disconnections: 0,
        })
    }

    pub(super) fn partition(&self, index: u32) -> PartitionId {
        PartitionId { index, ..self.first }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.connections.values().map(|(_, writes)| writes.len()).sum()
    }

    pub(super) fn write(
        &mut self,
        cluster: &mut Cluster,
        partition: u32,
        bytes: usize,
    ) -> Result<(), Violation> {
        let began_at = cluster.now;
        self.send(
            cluster,
            Write {
                partition,
                bytes,
                began_at,
            },
        )
    }

    /// Asks for metadata only if the known leader is down.
    fn leader(&mut self, cluster: &Cluster, partition: u32) -> Result<NodeId, Violation> {
        if let Some(known) = self.leaders.get(&partition).filter(|it| cluster.is_up(it.node)) {
            return Ok(known.node);
        }
        let at = self.partition(partition);
        let (epoch, node) = (
            cluster.record(at).map_or(0, |it| it.leader_epoch),
            load::leader(cluster, at)?,
        );
        ensure(
            cluster.is_up(node),
            format_args!("the leader of {at} has stopped"),
        )?;
        self.leaders.insert(partition, KnownLeader { epoch, node });
        Ok(node)
    }

    fn send(&mut self, cluster: &mut Cluster, write: Write) -> Result<(), Violation> {
        let node = self.leader(cluster, write.partition)?;
        let (mut batch, value) = (BatchBuilder::new(), vec![1; write.bytes]);
        let record = NewRecord {
            timestamp: EPOCH_MS,
            value: Some(&value),
            ..NewRecord::default()
        };
        batch.push(record).expect("one record fits");
        let batch = batch.finish().expect("it has a record");
        let request = load::produce_request(&self.name, write.partition as i32, batch).with_acks(self.acks);
        let open = || (Connection::open(cluster, node), VecDeque::new());
        let (connection, writes) = self.connections.entry(node).or_insert_with(open);
        connection.send(cluster, PRODUCE_VERSION, &request);
        writes.push_back(write);
        Ok(())
    }

    /// Takes the responses that have arrived, and repeats the writes that were refused.
    pub(super) fn poll(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        let (mut responses, mut lost) = (Vec::new(), Vec::new());
        self.connections.retain(|node, (connection, writes)| {
            while let Some((mut response, _)) = connection.receive::<ProduceRequest>(cluster, PRODUCE_VERSION)
            {
                let write = writes.pop_front().expect("a response has a request");
                responses.push((
                    *node,
                    write,
                    response.responses.remove(0).partition_responses.remove(0),
                ));
            }
            let is_closed = connection.is_closed(cluster);
            lost.extend(writes.iter().copied().filter(|_| is_closed));
            !is_closed
        });
        for (node, write, response) in responses {
            self.on_response(cluster, node, write, &response)?;
        }
        self.disconnections += lost.len() as u64;
        for write in lost {
            self.leaders.remove(&write.partition);
            self.send(cluster, write)?;
        }
        Ok(())
    }

    fn on_response(
        &mut self,
        cluster: &mut Cluster,
        node: NodeId,
        write: Write,
        response: &PartitionProduceResponse,
    ) -> Result<(), Violation> {
        let (error, at) = (response.error_code, self.partition(write.partition));
        if error == 0 {
            cluster.summary.acknowledged += 1;
            if cluster.now - write.began_at > self.longest_ns {
                let (us, began_us) = (cluster.now / 1_000, write.began_at / 1_000);
                tracing::debug!(us, began_us, node = node.0, %at, "the longest write so far");
                self.longest_ns = cluster.now - write.began_at;
            }
            let is_new = self
                .offsets
                .entry(at.index)
                .or_default()
                .insert(response.base_offset);
            return ensure(
                is_new,
                format_args!("{at} has lost the record at {}", response.base_offset),
            );
        }
        let is_in_doubt = error == WireError::RequestTimedOut.code();
        if self.retries_failover && (is_in_doubt || error == WireError::NotLeaderOrFollower.code()) {
            self.redirections += 1;
            self.leaders.remove(&at.index);
            return self.send(cluster, write);
        }
        ensure(
            !is_in_doubt,
            format_args!("a write to {at} ends in doubt on node {node}"),
        )?;
        let hint = &response.current_leader;
        let hint = u32::try_from(hint.leader_epoch)
            .ok()
            .zip(u32::try_from(hint.leader_id.0).ok().map(NodeId));
        let hint = hint.map(|(epoch, node)| KnownLeader { epoch, node });
        let known = self.leaders.get(&at.index).copied();
        // A hint that is older than an earlier one sends the client back and forth.
        let is_redirected = error == WireError::NotLeaderOrFollower.code()
            && hint.is_some_and(|it| it.node != node)
            && hint >= known;
        ensure(
            is_redirected,
            format_args!("node {node} refuses a write to {at} with error {error} and {hint:?}"),
        )?;
        let (us, began_us) = (cluster.now / 1_000, write.began_at / 1_000);
        tracing::debug!(us, began_us, node = node.0, %at, "redirected");
        self.redirections += 1;
        self.leaders.extend(hint.map(|it| (at.index, it)));
        self.send(cluster, write)
    }

    /// Checks that each log has exactly the acknowledged records.
    pub(super) fn check_logs(&self, cluster: &Cluster) -> Result<(), Violation> {
        self.offsets.iter().try_for_each(|(index, offsets)| {
            let at = self.partition(*index);
            let process = cluster.hosts[&load::leader(cluster, at)?].process.as_ref();
            let stored = process
                .and_then(|it| it.view(at))
                .map_or(0, |view| view.log_end.0);
            ensure(
                stored == offsets.len() as u64 || (self.retries_failover && stored > offsets.len() as u64),
                format_args!("{at} has {stored} records for {} writes", offsets.len()),
            )
        })
    }
}
