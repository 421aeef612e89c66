//! A consumer that sticks to its replica as franz-go does, and times its pauses.
//!
//! It leaves a follower only if the leader epoch rises, a response names another replica, or the connection fails.

use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use ringfence_engine::formats::batch;
use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::NodeId;

use super::producer::Producer;
use crate::Violation;
use crate::cluster::load::{self, Connection};
use crate::cluster::sickness::scenarios::ensure;
use crate::cluster::{Cluster, MS};
use crate::kafka::{text, topic_name};

const VERSION: i16 = 12;
/// The default of clients.
const MAX_WAIT_MS: i32 = 500;
/// After an error, as for a request for metadata.
const RETRY_NS: u64 = 20 * MS;

pub(super) struct Consumer {
    topic: String,
    at: PartitionId,
    rack: String,
    /// The leader epoch that it knows.
    epoch: Option<u32>,
    source: NodeId,
    connection: Option<Connection>,
    /// `None` while a fetch is in flight.
    fetches_at: Option<u64>,
    offset: u64,
    read_at: u64,
    longest_ns: u64,
}

impl Consumer {
    /// With the node in whose rack it is.
    pub(super) fn new(cluster: &Cluster, of: &Producer, partition: u32, beside: Option<NodeId>) -> Consumer {
        Consumer {
            topic: of.name.clone(),
            at: of.partition(partition),
            rack: beside.map(|node| cluster.plan.rack(node)).unwrap_or_default(),
            epoch: None,
            source: NodeId(0),
            connection: None,
            fetches_at: Some(0),
            offset: 0,
            read_at: cluster.now,
            longest_ns: 0,
        }
    }

    /// Forgets its pauses so far.
    pub(super) fn begin_timing(&mut self, cluster: &Cluster) -> Result<(), Violation> {
        (self.read_at, self.longest_ns) = (cluster.now, 0);
        ensure(
            self.offset > 0 && (self.rack.is_empty() || self.rack == cluster.plan.rack(self.source)),
            format_args!("the consumer of {} does not read in its rack", self.at),
        )
    }

    /// With the one that lasts.
    pub(super) fn longest_pause_ns(&self, now: u64) -> u64 {
        self.longest_ns.max(now - self.read_at)
    }

    pub(super) fn poll(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        if let Some(connection) = &mut self.connection {
            if let Some((mut response, _)) = connection.receive::<FetchRequest>(cluster, VERSION) {
                let part = response.responses.remove(0).partitions.remove(0);
                self.fetches_at = Some(cluster.now + if part.error_code == 0 { 0 } else { RETRY_NS });
                if part.error_code != 0 {
                    self.refresh(cluster)?;
                } else if let Ok(other) = u32::try_from(part.preferred_read_replica.0) {
                    self.go_to(cluster, NodeId(other));
                }
                self.read(cluster.now, part.records.as_deref().unwrap_or_default())?;
            } else if connection.is_closed(cluster) {
                (self.epoch, self.connection, self.fetches_at) = (None, None, Some(cluster.now + RETRY_NS));
            }
        }
        match self.fetches_at {
            Some(at) if at <= cluster.now => self.fetch(cluster),
            _ => Ok(()),
        }
    }

    fn read(&mut self, now: u64, records: &[u8]) -> Result<(), Violation> {
        batch::batches(records).try_for_each(|found| {
            let (header, _) = found.map_err(|error| Violation(format!("a malformed batch: {error}")))?;
            let expected = std::mem::replace(&mut self.offset, header.next_offset().0);
            (self.longest_ns, self.read_at) = (self.longest_pause_ns(now), now);
            ensure(
                header.base_offset.0 == expected,
                format_args!("the consumer of {} misses offset {expected}", self.at),
            )
        })
    }

    fn refresh(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        let epoch = cluster.record(self.at).map(|it| it.leader_epoch);
        if epoch > self.epoch {
            self.epoch = epoch;
            self.go_to(cluster, load::leader(cluster, self.at)?);
        }
        Ok(())
    }

    fn go_to(&mut self, cluster: &mut Cluster, node: NodeId) {
        self.source = node;
        self.connection
            .take()
            .into_iter()
            .for_each(|it| it.close(cluster));
    }

    fn fetch(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        if self.epoch.is_none() {
            self.refresh(cluster)?;
        }
        if !cluster.is_up(self.source) {
            (self.epoch, self.fetches_at) = (None, Some(cluster.now + RETRY_NS));
            return Ok(());
        }
        let partition = FetchPartition::default()
            .with_partition(self.at.index.cast_signed())
            .with_current_leader_epoch(self.epoch.map_or(-1, u32::cast_signed))
            .with_fetch_offset(self.offset.cast_signed())
            .with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default()
            .with_topic(topic_name(&self.topic))
            .with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_max_wait_ms(MAX_WAIT_MS)
            .with_min_bytes(1)
            .with_rack_id(text(&self.rack))
            .with_topics(vec![topic]);
        let connection = self
            .connection
            .get_or_insert_with(|| Connection::open(cluster, self.source));
        connection.send(cluster, VERSION, &request);
        self.fetches_at = None;
        Ok(())
    }
}
