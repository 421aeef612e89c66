//! Clients of the coordinators that take one step after another, and never back off.
//!
//! A step may be redirected once. Any broker must then name another coordinator, and that one must serve it. Any other
//! error is a violation, and so is a rebalance.

use std::collections::BTreeMap;

use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;
use kafka_protocol::messages::{FindCoordinatorRequest, OffsetCommitRequest};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::group_error::GroupError;
use ringfence_protocol::native::NodeId;

use super::steps::{self, COMMIT_VERSION, Exchange, Knowledge, Step};
use crate::Violation;
use crate::cluster::load::{self, Connection};
use crate::cluster::sickness::scenarios::ensure;
use crate::cluster::{Cluster, MS};
use crate::kafka::text;

/// The longest pause between two steps.
const PAUSE_NS: u64 = 10 * MS;
const METADATA_BYTES: usize = 4_000;

/// Who serves a step. The coordinators have their key types.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Server {
    Groups = 0,
    Transactions = 1,
    Leader,
}

impl Server {
    fn of(step: Step) -> Server {
        match step {
            Step::Produce => Server::Leader,
            Step::Init | Step::AddPartitions | Step::AddOffsets | Step::End => Server::Transactions,
            _ => Server::Groups,
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum State {
    PausesUntil(u64),
    Finding(NodeId),
    Asking(NodeId),
}

pub(super) struct Client {
    knowledge: Knowledge,
    opening: &'static [Step],
    cycle: &'static [Step],
    /// The steps that it has completed.
    steps: usize,
    state: State,
    written: PartitionId,
    servers: BTreeMap<Server, NodeId>,
    connections: BTreeMap<NodeId, Connection>,
    began_at: u64,
    /// The node that has redirected the current step.
    left: Option<NodeId>,
    /// Of the steps at one coordinator, and of those that span partitions.
    pub(super) longest_ns: [u64; 2],
    pub(super) redirections: u64,
}

impl Client {
    /// Two members of classic groups, one of a share group, and a producer of each transaction protocol.
    pub(super) fn all(written: PartitionId) -> Vec<Client> {
        use Step::{
            AddOffsets, AddPartitions, Commit, CommitInTransaction, End, FetchOffset, Heartbeat, Init, Join,
            Produce, ShareHeartbeat, Sync,
        };
        let scripts: [(&str, &[Step], &[Step]); 5] = [
            ("committer", &[Join, Sync], &[Commit]),
            ("member", &[Join, Sync], &[Commit, FetchOffset, Heartbeat]),
            ("sharer", &[ShareHeartbeat], &[ShareHeartbeat]),
            ("modern", &[Init], &[Produce, CommitInTransaction, End]),
            (
                "older",
                &[Init],
                &[AddPartitions, Produce, AddOffsets, CommitInTransaction, End],
            ),
        ];
        let client = |(name, opening, cycle)| Client {
            knowledge: Knowledge::new(name, name == "modern"),
            opening,
            cycle,
            steps: 0,
            state: State::PausesUntil(0),
            written,
            servers: BTreeMap::new(),
            connections: BTreeMap::new(),
            began_at: 0,
            left: None,
            longest_ns: [0; 2],
            redirections: 0,
        };
        scripts.map(client).into()
    }

    pub(super) fn has_cycled(&self) -> bool {
        self.steps >= self.opening.len() + self.cycle.len()
    }

    pub(super) fn in_flight(&self) -> usize {
        usize::from(!matches!(self.state, State::PausesUntil(_)))
    }

    fn step(&self) -> Step {
        let repeated = || self.cycle[(self.steps - self.opening.len()) % self.cycle.len()];
        self.opening.get(self.steps).copied().unwrap_or_else(repeated)
    }

    /// Begins the next step if that is due.
    pub(super) fn proceed(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        if !matches!(self.state, State::PausesUntil(at) if at <= cluster.now) {
            return Ok(());
        }
        (self.began_at, self.left) = (cluster.now, None);
        self.send(cluster)
    }

    fn send(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        let server = Server::of(self.step());
        let known = self.servers.get(&server).copied().filter(|it| cluster.is_up(*it));
        self.state = match known {
            Some(node) => State::Asking(node),
            None if server == Server::Leader => State::Asking(load::leader(cluster, self.written)?),
            None => {
                let up: Vec<_> = cluster
                    .nodes()
                    .into_iter()
                    .filter(|it| cluster.is_up(*it))
                    .collect();
                State::Finding(*cluster.jitter.pick(&up))
            }
        };
        self.connections.retain(|_, it| !it.is_closed(cluster));
        self.advance(cluster, false)
    }

    pub(super) fn poll(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        self.advance(cluster, true)
    }

    fn advance(&mut self, cluster: &mut Cluster, is_sent: bool) -> Result<(), Violation> {
        let (State::Finding(node) | State::Asking(node)) = self.state else {
            return Ok(());
        };
        let (step, server) = (self.step(), Server::of(self.step()));
        let connection = self
            .connections
            .entry(node)
            .or_insert_with(|| Connection::open(cluster, node));
        let is_closed = connection.is_closed(cluster);
        let exchange = Exchange {
            cluster,
            connection,
            is_sent,
        };
        if let State::Asking(_) = self.state {
            if let Some(error) = self.knowledge.advance(step, exchange)? {
                return self.on_response(cluster, node, error);
            }
        } else {
            let request = || {
                FindCoordinatorRequest::default()
                    .with_key(self.knowledge.name.clone())
                    .with_key_type(server as i8)
            };
            if let Some(response) = exchange.of(3, request) {
                let (error, found) = (response.error_code, NodeId(response.node_id.0.cast_unsigned()));
                ensure(
                    error == 0 && self.left != Some(found),
                    format_args!(
                        "node {node} names {found} with error {error} for {step:?}, which {:?} has refused",
                        self.left
                    ),
                )?;
                self.servers.insert(server, found);
                return self.send(cluster);
            }
        }
        if is_closed {
            self.servers.remove(&server);
            return self.send(cluster);
        }
        Ok(())
    }

    fn on_response(&mut self, cluster: &mut Cluster, node: NodeId, error: i16) -> Result<(), Violation> {
        let (step, server) = (self.step(), Server::of(self.step()));
        let (us, began_us, name) = (cluster.now / 1_000, self.began_at / 1_000, &*self.knowledge.name);
        let longest = &mut self.longest_ns[usize::from(step.spans_partitions())];
        if error == 0 {
            if cluster.now - self.began_at > *longest {
                tracing::debug!(
                    us,
                    began_us,
                    node = node.0,
                    name,
                    ?step,
                    "the longest step so far"
                );
                *longest = cluster.now - self.began_at;
            }
            self.servers.insert(server, node);
            self.steps += 1;
            self.state = State::PausesUntil(cluster.now + cluster.jitter.between(1, PAUSE_NS));
            return Ok(());
        }
        let redirection = match server {
            Server::Leader => WireError::NotLeaderOrFollower.code(),
            _ => GroupError::NOT_COORDINATOR.code,
        };
        ensure(
            error == redirection && self.left.is_none(),
            format_args!(
                "node {node} refuses {step:?} of {name} with error {error}, after a redirection by {:?}",
                self.left
            ),
        )?;
        tracing::debug!(us, began_us, node = node.0, name, ?step, "redirected");
        self.redirections += u64::from(server != Server::Leader);
        // Instead of repeating a commit, it checks that the refused one has not been stored.
        self.steps += usize::from(step == Step::Commit && self.cycle.contains(&Step::FetchOffset));
        self.left = Some(node);
        self.servers.remove(&server);
        self.send(cluster)
    }
}

/// Commits so many bytes of offsets in `partitions` for one group.
pub(super) fn add_history(
    cluster: &mut Cluster,
    coordinator: NodeId,
    partitions: u32,
    bytes: usize,
) -> Result<(), Violation> {
    let metadata = text(&"m".repeat(METADATA_BYTES));
    let offset = |index| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_metadata(Some(metadata.clone()))
    };
    let request = steps::commit(
        text("history").into(),
        (0..partitions.cast_signed()).map(offset).collect(),
    );
    let mut connection = Connection::open(cluster, coordinator);
    let count = bytes.div_ceil(partitions as usize * METADATA_BYTES);
    for _ in 0..count {
        connection.send(cluster, COMMIT_VERSION, &request);
        cluster.run_for(10 * MS)?;
    }
    cluster.run_for(500 * MS)?;
    let responses = std::iter::from_fn(|| connection.receive::<OffsetCommitRequest>(cluster, COMMIT_VERSION));
    let stored = responses
        .filter(|(it, _)| it.topics[0].partitions[0].error_code == 0)
        .count();
    connection.close(cluster);
    ensure(stored == count, "a commit of the history fails")
}
