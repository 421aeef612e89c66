//! A view of the cluster, merged from the responses of all brokers.
//!
//! A broker knows only the offsets of its own replicas, and a frozen or partitioned broker returns stale data or
//! nothing. So all brokers are queried in parallel, late ones are left out, and the highest partition epoch wins for
//! each partition.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;
use std::time::Duration;

use ringfence_engine::types::PartitionId;
use ringfence_protocol::native::{ClusterInfo, MetadataResponse, NodeId, PartitionStatus, Request, Response};
use ringfence_protocol::slow_broker::SlowBroker;

use super::{Bytes, Client, ClientError, Connection};
use crate::executor::spawn_local;

/// A snapshot of the cluster's state.
#[derive(Debug, Clone)]
pub struct ClusterView {
    /// The newest metadata. A partition's offsets come from its leader, if that responded. The shards and reports are those of all
    /// brokers that responded. Topics and their partitions are in the order of the names, shards in that of the brokers.
    pub info: ClusterInfo,
    /// The brokers in session.
    pub live: BTreeSet<NodeId>,
    /// Brokers that count as live but did not respond.
    pub silent: BTreeSet<NodeId>,
    /// Brokers that responded, but have no session with a controller.
    pub without_controller: BTreeSet<NodeId>,
    /// Each broker's report of its own replicas.
    replicas: HashMap<(PartitionId, NodeId), PartitionStatus>,
    /// The software name and version of each broker that responded.
    software: HashMap<NodeId, String>,
}

impl ClusterView {
    /// The size of a partition's largest replica among those on `nodes`.
    pub fn bytes(&self, partition: PartitionId, nodes: &[u32]) -> u64 {
        let replicas = nodes
            .iter()
            .filter_map(|node| self.replica(partition, NodeId(*node)));
        replicas.map(|replica| replica.bytes).max().unwrap_or(0)
    }

    /// Whether every broker that responded has the newest state of each partition.
    pub fn is_unanimous(&self) -> bool {
        self.info.partitions.iter().all(|newest| {
            let mut reports = self
                .live
                .iter()
                .filter_map(|node| self.replicas.get(&(newest.partition, *node)));
            reports.all(|it| it.partition_epoch == newest.partition_epoch)
        })
    }

    /// The broker that the controller takes for slow.
    pub fn slow_broker(&self) -> Option<SlowBroker> {
        self.info.reports.iter().find_map(|it| it.slow_broker)
    }

    /// Merges the brokers' responses; `None` if there are none.
    #[must_use]
    pub fn of(responses: BTreeMap<NodeId, ClusterInfo>) -> Option<ClusterView> {
        let authority = authority(&responses)?;
        let mut info = responses.get(&authority)?.clone();
        for (_, other) in responses.iter().filter(|(node, _)| **node != authority) {
            info.shards.extend_from_slice(&other.shards);
            info.reports.extend_from_slice(&other.reports);
        }
        let listed = info.brokers.iter().map(|broker| broker.node);
        let live = listed.clone().collect();
        let silent = listed.filter(|node| !responses.contains_key(node)).collect();
        let detached = responses.iter().filter(|(_, info)| info.controller.is_none());
        let without_controller = detached.map(|(node, _)| *node).collect();
        let mut replicas = HashMap::new();
        for (node, response) in responses {
            for status in response.partitions {
                replicas.insert((status.partition, node), status);
            }
        }
        let mut newest: HashMap<PartitionId, &PartitionStatus> = HashMap::new();
        for status in replicas.values() {
            let best = newest.entry(status.partition).or_insert(status);
            if status.partition_epoch > best.partition_epoch {
                *best = status;
            }
        }
        for status in &mut info.partitions {
            if let Some(newer) = newest.get(&status.partition)
                && newer.partition_epoch > status.partition_epoch
            {
                *status = (*newer).clone();
            }
            let leader = status
                .leader
                .and_then(|leader| replicas.get(&(status.partition, leader)));
            if let Some(leader) = leader {
                take_offsets(status, leader);
            }
        }
        super::broker_state::name_failed_drives(&mut info);
        sort(&mut info);
        Some(ClusterView {
            info,
            live,
            silent,
            without_controller,
            replicas,
            software: HashMap::new(),
        })
    }

    /// The release that a broker runs; `None` when it did not respond.
    pub fn version(&self, node: NodeId) -> Option<&str> {
        let software = self.software.get(&node)?;
        Some(software.strip_prefix("ringfence ").unwrap_or(software))
    }

    /// A broker's report of its own replica; `None` if it did not respond or has no such replica.
    #[must_use]
    pub fn replica(&self, partition: PartitionId, node: NodeId) -> Option<&PartitionStatus> {
        let report = self.replicas.get(&(partition, node));
        report.filter(|status| status.log_end.is_some())
    }
}

/// Chooses the broker whose lists of brokers and topics are used: the controller. If several brokers or none claim that
/// role, the one with the newest partition epochs wins.
fn authority(responses: &BTreeMap<NodeId, ClusterInfo>) -> Option<NodeId> {
    let weight = |(node, info): &(&NodeId, &ClusterInfo)| {
        let epochs = info
            .partitions
            .iter()
            .map(|status| u64::from(status.partition_epoch));
        (info.controller == Some(**node), epochs.sum::<u64>())
    };
    responses.iter().max_by_key(weight).map(|(node, _)| *node)
}

/// Brokers order topics by their ids, which are random.
fn sort(info: &mut ClusterInfo) {
    info.shards.sort_by_key(|it| (it.node, it.shard));
    info.reports.sort_by_key(|it| it.node);
    info.topics.sort_by(|a, b| a.name.cmp(&b.name));
    let ranks: HashMap<_, usize> = info.topics.iter().map(|it| it.id).zip(0..).collect();
    info.partitions
        .sort_by_cached_key(|it| (ranks.get(&it.partition.topic).copied(), it.partition));
}

fn take_offsets(status: &mut PartitionStatus, leader: &PartitionStatus) {
    status.log_start = leader.log_start;
    status.high_watermark = leader.high_watermark;
    status.durable_end = leader.durable_end;
    status.log_end = leader.log_end;
    status.fenced.clone_from(&leader.fenced);
}

#[doc(hidden)]
impl Client {
    /// Queries all brokers, waiting up to `timeout` for each, and fails if none responds. Later requests go to the
    /// controller if it responded, and otherwise to another broker that did.
    pub async fn cluster_view(&self, timeout: Duration) -> Result<ClusterView, ClientError> {
        let mut addresses: BTreeSet<String> = self.config().bootstrap.iter().cloned().collect();
        addresses.extend(self.topology().addresses());
        let request_cluster_info =
            |address: String| spawn_local(request_cluster_info(self.open(&address, None), address, timeout));
        let tasks: Vec<_> = addresses.into_iter().map(request_cluster_info).collect();
        let (mut responses, mut connections) = (BTreeMap::new(), HashMap::new());
        let mut failed = ClientError::NoBootstrap;
        for task in tasks {
            match task.await {
                Ok(Ok((connection, info))) => {
                    let node = connection.hello().node;
                    responses.insert(node, info);
                    connections.insert(node, connection);
                }
                Ok(Err(error)) => failed = error,
                Err(panic) => std::panic::resume_unwind(panic.into_panic()),
            }
        }
        let authority = authority(&responses);
        let mut view = ClusterView::of(responses).ok_or(failed)?;
        let software =
            |(node, connection): (&NodeId, &Connection)| (*node, connection.hello().software.clone());
        view.software = connections.iter().map(software).collect();
        if let Some(connection) = authority.and_then(|node| connections.remove(&node)) {
            *self.inner.any.borrow_mut() = Some(Rc::new(connection));
        }
        self.inner.topology.borrow_mut().learn(MetadataResponse {
            cluster: view.info.cluster,
            controller: view.info.controller,
            brokers: view.info.brokers.clone(),
            topics: Vec::new(),
        });
        Ok(view)
    }

    /// Whether the brokers that responded for `look` still accept a connection. Unlike a new look, this costs them nothing per partition.
    pub async fn still_respond(&self, view: &ClusterView, timeout: Duration) -> bool {
        let responsive = view
            .info
            .brokers
            .iter()
            .filter(|it| !view.silent.contains(&it.node));
        let tasks = Vec::from_iter(responsive.map(|broker| {
            let opening = self.open(&crate::groups::address(&broker.host, broker.port.into()), None);
            spawn_local(async move { matches!(tokio::time::timeout(timeout, opening).await, Ok(Ok(_))) })
        }));
        for task in tasks {
            if !matches!(task.await, Ok(true)) {
                return false;
            }
        }
        true
    }
}

async fn request_cluster_info(
    opening: impl Future<Output = Result<Connection, ClientError>>,
    address: String,
    timeout: Duration,
) -> Result<(Connection, ClusterInfo), ClientError> {
    let response = async {
        let connection = opening.await?;
        let request: Request<Bytes> = Request::ClusterInfo;
        match connection.request(&request).await? {
            Response::ClusterInfo(info) => Ok((connection, info)),
            other => Err(connection.unexpected(&other)),
        }
    };
    let response = tokio::time::timeout(timeout, response).await;
    response.unwrap_or_else(|_| Err(ClientError::silent(&address, timeout)))
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::{LeaderEpoch, Offset, ShardId, TopicId};
    use ringfence_protocol::native::{BrokerInfo, ClusterId, ShardStatus, TopicName};

    use super::*;

    const AT: PartitionId = PartitionId {
        topic: TopicId([5; 16]),
        index: 0,
    };

    fn broker(node: u32) -> BrokerInfo {
        BrokerInfo {
            node: NodeId(node),
            generation: 1,
            host: "h".to_owned(),
            port: 1,
            shards: 1,
            kafka_host: String::new(),
            kafka_port: 0,
            rack: String::new(),
        }
    }

    /// A broker's response for one partition on brokers 1 to 3.
    fn report(controller: u32, leader: u32, epoch: u32, end: u64) -> ClusterInfo {
        let all = || (1..=3).map(NodeId).collect();
        ClusterInfo {
            cluster: ClusterId([1; 16]),
            controller: Some(NodeId(controller)),
            brokers: (1..=3).map(broker).collect(),
            topics: Vec::new(),
            partitions: vec![PartitionStatus {
                partition: AT,
                leader: Some(NodeId(leader)),
                leader_epoch: LeaderEpoch(epoch),
                partition_epoch: epoch,
                shard: ShardId(0),
                replicas: all(),
                isr: all(),
                eligible: Vec::new(),
                unclean: false,
                adding: Vec::new(),
                removing: Vec::new(),
                log_start: Some(Offset(0)),
                high_watermark: None,
                durable_end: Some(Offset(end)),
                log_end: Some(Offset(end)),
                bytes: 0,
                fenced: String::new(),
            }],
            shards: Vec::new(),
            throttle: 0,
            reports: Vec::new(),
        }
    }

    fn merged(responses: &[(u32, ClusterInfo)]) -> ClusterView {
        let responses = responses.iter().map(|(node, info)| (NodeId(*node), info.clone()));
        ClusterView::of(responses.collect()).unwrap()
    }

    #[test]
    fn offsets_are_the_leaders() {
        let view = merged(&[(1, report(1, 2, 4, 70)), (2, report(1, 2, 4, 90))]);
        assert_eq!(view.info.partitions[0].log_end, Some(Offset(90)));
        assert_eq!(view.silent, BTreeSet::from([NodeId(3)]));
        let end = |node| view.replica(AT, NodeId(node)).and_then(|status| status.log_end);
        assert_eq!(
            [end(1), end(2), end(3)],
            [Some(Offset(70)), Some(Offset(90)), None]
        );
    }

    #[test]
    fn topics_and_shards_are_sorted_whoever_is_the_controller() {
        let responses = [1, 2].map(|node| {
            let mut info = report(2, 1, 4, 70);
            let template = info.partitions.remove(0);
            for (id, name) in [(1, "c"), (2, "a"), (3, "b")] {
                let (id, name) = (TopicId([id; 16]), name.to_owned());
                info.topics.push(TopicName { id, name });
                info.partitions.extend([2, 10].map(|index| PartitionStatus {
                    partition: PartitionId { topic: id, index },
                    ..template.clone()
                }));
            }
            info.shards.push(ShardStatus {
                node: NodeId(node),
                shard: ShardId(0),
                fenced: String::new(),
                figures: Vec::new(),
            });
            (node, info)
        });
        let info = merged(&responses).info;
        assert!(info.topics.iter().map(|it| &it.name).eq(["a", "b", "c"]));
        let partitions = info.partitions.iter().map(|it| it.partition);
        assert_eq!(
            Vec::from_iter(partitions.map(|it| (it.topic.0[0], it.index))),
            [(2, 2), (2, 10), (3, 2), (3, 10), (1, 2), (1, 10)]
        );
        assert!(info.shards.iter().map(|it| it.node.0).eq([1, 2]));
    }

    #[test]
    fn a_frozen_broker_does_not_hide_newer_metadata() {
        // Broker 1 does not know yet that it is no longer the controller.
        let view = merged(&[(1, report(1, 1, 4, 70)), (2, report(2, 3, 5, 90))]);
        assert_eq!(view.info.controller, Some(NodeId(2)));
        assert_eq!(view.info.partitions[0].leader, Some(NodeId(3)));
    }

    #[test]
    fn the_newest_record_of_a_partition_counts() {
        let view = merged(&[(1, report(1, 1, 4, 70)), (2, report(1, 3, 5, 90))]);
        assert_eq!(view.info.partitions[0].leader, Some(NodeId(3)));
        assert!(ClusterView::of(BTreeMap::new()).is_none());
    }
}
