//! Clients: for each partition a producer, a consumer, and in half of the random runs an administrator who deletes records.
//! A wide run has its producers and consumers for each node instead.
//!
//! A [`Role`] chooses requests and checks responses, a [`Codec`] implements one of the two protocols, and this module
//! handles connections, leader discovery and timeouts. Kafka clients find leaders by Metadata requests. Native clients
//! read the controller's records, and sometimes pick a wrong node on purpose.

mod calls;
mod consumer;
mod deleter;
mod kafka;
mod keyed;
mod native;
mod producer;
mod role;
mod wide;

use ringfence_protocol::native::NodeId;
use std::collections::HashMap;

use ringfence_engine::io::rng::Rng;
use ringfence_engine::types::PartitionId;

pub(super) use producer::number;

use ringfence_core::frontend::KAFKA_LISTENER;
use ringfence_core::metadata::records::PartitionRecord;

use super::compaction::Profile;
use super::network::Arrival;
use super::{Cluster, MS, Plan, SECOND, Scenario, side_topics};
use crate::Violation;
use calls::{Call, Codec, Leader, Reply};
use consumer::Consumer;
use deleter::Deleter;
use kafka::Kafka;
use keyed::KeyedRecords;
use native::Native;
use producer::{Numbered, Producer};
use role::{Context, Next, Role, Route};
use wide::{Accumulator, Sender};

/// A client reconnects after this long without a response.
const TIMEOUT_NS: u64 = 2 * SECOND;
/// The backoff of a client that has nothing to send.
const IDLE_NS: u64 = 20 * MS;
/// How long the client of a node trusts its list of that node's partitions.
const METADATA_AGE_NS: u64 = 400 * MS;
/// The longest pauses between two calls. A wide call does several times the work.
const PAUSE_MS: u64 = 30;
const WIDE_PAUSE_MS: u64 = 240;
/// More records than a run ever writes to one topic.
const RECORDS: u64 = 1 << 24;

struct Connection {
    wire: u64,
    node: NodeId,
    route: Route,
    codec: Box<dyn Codec>,
    inbox: Vec<u8>,
    /// The partitions that the node leads; `None` while a Metadata response is needed.
    leads: Option<Vec<Leader>>,
    leads_expire_at: u64,
}

struct Client {
    role: Box<dyn Role>,
    speaks_kafka: bool,
    connection: Option<Connection>,
    /// The leader that the last Metadata response named.
    redirect: Option<NodeId>,
    is_waiting: bool,
    /// When the client sends its next request, or when the pending one times out.
    next_at: u64,
}

impl Client {
    fn new(role: Box<dyn Role>, speaks_kafka: bool) -> Client {
        Client {
            role,
            speaks_kafka,
            connection: None,
            redirect: None,
            is_waiting: false,
            next_at: 0,
        }
    }
}

pub(super) struct Clients {
    rng: Rng,
    accumulator: Accumulator,
    all: Vec<Client>,
    /// The latest leader epochs that any client has seen.
    epochs: HashMap<PartitionId, u32>,
    /// Clients start no new writes.
    finishing: bool,
    /// Deleters begin no request.
    pub(super) spares_records: bool,
    /// Deleters continue even while `finishing` is set.
    deleting: bool,
}

impl Clients {
    /// Creates the clients of these partitions; `first` is the number of the first record.
    pub(super) fn new(mut rng: Rng, partitions: &[PartitionId], first: u64, plan: Plan) -> Clients {
        let profile = Profile::of(plan);
        let may_delete =
            !plan.plain && plan.scenario.is_none() && profile.is_none_or(|profile| profile.deletes);
        let deletes = (may_delete && rng.odds(1, 2))
            || plan.insists_on("deleted records")
            || plan.scenario == Some(Scenario::StaleStart);
        let mut roles: Vec<Box<dyn Role>> = Vec::new();
        for &at in partitions {
            if !plan.has_wide_produces() {
                let id = plan.plain.then_some(100 + i64::from(at.index));
                roles.push(match profile {
                    Some(_) => Box::new(Producer::new(at, None, KeyedRecords::default())),
                    None => Box::new(Producer::new(at, id, Numbered::starting_at(first))),
                });
                roles.push(Box::new(Consumer::new(at, partitions)));
            }
            if plan.balances() && at.index < 2 {
                roles.push(Box::new(Consumer::with_rack(at)));
            }
            if deletes {
                roles.push(Box::new(Deleter::new(at)));
            }
        }
        let client = |role: Box<dyn Role>| {
            let speaks_kafka = role.has_rack() || (!plan.plain && rng.odds(1, 2));
            Client::new(role, speaks_kafka)
        };
        Clients {
            all: roles.into_iter().map(client).collect(),
            rng,
            accumulator: Accumulator::default(),
            epochs: HashMap::new(),
            finishing: false,
            spares_records: false,
            deleting: false,
        }
    }

    pub(super) fn next_at(&self) -> Option<u64> {
        let working = self.all.iter().filter(|client| !self.is_done(client));
        working.map(|client| client.next_at).min()
    }

    fn is_done(&self, client: &Client) -> bool {
        let goes_on = if client.role.deletes() {
            !self.spares_records && (!self.finishing || self.deleting)
        } else {
            !self.finishing
        };
        !goes_on && client.role.writes() && client.role.unfinished().is_none()
    }

    pub(super) fn finish(&mut self) {
        (self.finishing, self.deleting) = (true, false);
    }

    /// Leaves the producers, which only finish their batches.
    pub(super) fn only_retry(&mut self) {
        self.finish();
        self.all.retain(|client| client.role.writes());
    }

    /// Replaces all clients with one consumer for each of these partitions, which begins at its start.
    pub(super) fn read_again(&mut self, partitions: impl Iterator<Item = PartitionId>) {
        self.all = partitions
            .map(|at| Client::new(Box::new(Consumer::new(at, &[at])), self.rng.odds(1, 2)))
            .collect();
    }

    /// Replaces all clients with one that repeats this deletion until it is acknowledged.
    pub(super) fn trim(&mut self, at: PartitionId, offset: u64) {
        self.finish();
        self.all = vec![Client::new(
            Box::new(Deleter::up_to(at, offset)),
            self.rng.odds(1, 2),
        )];
    }

    pub(super) fn only_delete(&mut self) {
        (self.finishing, self.deleting) = (true, true);
    }

    pub(super) fn resume(&mut self) {
        self.finishing = false;
    }

    /// Describes a write that is not acknowledged yet, if there is one.
    pub(super) fn unfinished(&self) -> Option<String> {
        self.all
            .iter()
            .find_map(|client| client.role.unfinished())
            .or_else(|| self.accumulator.unfinished())
    }
}

impl Cluster {
    /// Moves the clients to a new topic of the same name after theirs was deleted. The new topic uses a different range
    /// of record numbers, and the old one is no longer checked.
    pub(super) fn switch_topic(&mut self) {
        for at in 0..self.clients.all.len() {
            let client = &self.clients.all[at];
            // Drop requests in flight: one that addresses its topic by name would reach the new topic.
            if let Some(connection) = client.connection.as_ref().filter(|_| client.speaks_kafka) {
                self.network.lose_from_client(connection.wire);
            }
            self.disconnect(at);
        }
        self.topic.0[0] += 1;
        self.first += RECORDS;
        let partitions = Vec::from_iter(side_topics::partitions_of((self.topic, &self.wanted)));
        let rng = self.clients.rng.fork();
        self.clients = Clients {
            finishing: self.clients.finishing,
            accumulator: std::mem::take(&mut self.clients.accumulator),
            epochs: std::mem::take(&mut self.clients.epochs),
            ..Clients::new(rng, &partitions, self.first, self.plan)
        };
        self.add_wide_clients();
    }

    pub(super) fn add_wide_clients(&mut self) {
        if !self.plan.has_wide_produces() {
            return;
        }
        let partitions = self.partitions();
        self.clients.accumulator.assign(&partitions, self.first);
        for node in self.nodes() {
            let roles: [Box<dyn Role>; 2] = [
                Box::new(Sender::new(node)),
                Box::new(Consumer::of_node(node, &partitions)),
            ];
            let clients = roles.map(|role| Client::new(role, self.clients.rng.odds(1, 2)));
            self.clients.all.extend(clients);
        }
    }

    pub(super) fn drive_clients(&mut self) -> Result<(), Violation> {
        for at in 0..self.clients.all.len() {
            let client = &self.clients.all[at];
            if client.next_at > self.now || self.clients.is_done(client) {
                continue;
            }
            let is_misrouted = |connection: &Connection| connection.route != client.role.route();
            if client.is_waiting || client.connection.as_ref().is_some_and(is_misrouted) {
                self.disconnect(at);
            } else {
                self.send_next(at);
            }
        }
        Ok(())
    }

    /// Closes a client's connection. The client retries its request on a new one.
    fn disconnect(&mut self, at: usize) {
        let pause = self.clients.rng.between(5, 60) * MS;
        let client = &mut self.clients.all[at];
        (client.is_waiting, client.next_at) = (false, self.now + pause);
        if let Some(connection) = client.connection.take() {
            self.network.close_from_client(self.now, connection.wire);
        }
    }

    /// Returns a partition's record as clients see it. A record with an older leader epoch than they have seen, as
    /// after a restore of the store, is ignored.
    fn visible_record(&mut self, partition: PartitionId) -> Option<PartitionRecord> {
        let record = self.record(partition)?;
        let latest = self.clients.epochs.entry(partition).or_default();
        *latest = record.leader_epoch.max(*latest);
        (record.leader_epoch >= *latest).then_some(record)
    }

    /// Returns the node that a native client takes for the leader, which is sometimes a random one.
    fn guess_leader(&mut self, partition: PartitionId) -> Option<NodeId> {
        let known = self.visible_record(partition).and_then(|record| record.leader);
        let nodes: Vec<NodeId> = self.hosts.keys().copied().collect();
        let node = if self.clients.rng.odds(1, 12) { *self.clients.rng.pick(&nodes) } else { known? };
        self.is_up(node).then_some(node)
    }

    fn connect(&mut self, at: usize) -> Option<Connection> {
        let nodes = self.nodes();
        let client = &mut self.clients.all[at];
        let (route, speaks_kafka) = (client.role.route(), client.speaks_kafka);
        let node = match (client.redirect.take(), route) {
            (Some(node), _) | (_, Route::Node(node)) => node,
            (None, Route::LeaderOf(partition)) if !speaks_kafka => self.guess_leader(partition)?,
            (None, _) => *self.clients.rng.pick(&nodes),
        };
        if !self.is_up(node) {
            return None;
        }
        let conn = self.incoming_conn(node, speaks_kafka);
        let wire = self.network.dial((node, conn));
        let codec: Box<dyn Codec> = if speaks_kafka {
            self.accept(node, conn, KAFKA_LISTENER);
            let has_zstd = self.plan.compaction.is_some();
            let rack = self.clients.all[at].role.has_rack().then(|| self.plan.rack(node));
            let topics = self
                .client_topics()
                .map(|(id, topic)| (id, topic.name.clone()))
                .collect();
            Box::new(Kafka::new(self.clients.rng.fork(), topics, has_zstd).in_rack(rack.unwrap_or_default()))
        } else {
            self.accept(node, conn, 0);
            // A Hello that names a shard moves the connection there.
            let shard = self.shards(node).nth(self.jitter.index(4));
            let (codec, hello) = Native::open(shard.map(|shard| shard.0));
            self.network.send_from_client(self.now, wire, hello);
            Box::new(codec)
        };
        let leads = (!speaks_kafka || route == Route::AnyNode).then(Vec::new);
        Some(Connection {
            wire,
            node,
            route,
            codec,
            inbox: Vec::new(),
            leads,
            leads_expire_at: 0,
        })
    }

    /// Returns a connected client's role and context; `None` while the connection needs metadata.
    fn role(&mut self, at: usize) -> Option<(&mut dyn Role, Context<'_>)> {
        let epoch = match self.clients.all[at].role.route() {
            Route::AnyNode | Route::Node(_) => None,
            Route::LeaderOf(partition) => {
                self.visible_record(partition);
                self.clients.epochs.get(&partition).copied()
            }
        };
        let is_node_in_the_past = self.is_in_the_past(self.clients.all[at].connection.as_ref()?.node);
        let client = &mut self.clients.all[at];
        let connection = client.connection.as_ref()?;
        let cx = Context {
            rng: &mut self.clients.rng,
            judge: &mut self.judge,
            summary: &mut self.summary,
            accumulator: &mut self.clients.accumulator,
            is_finishing: self.clients.finishing,
            now: self.now,
            plain: self.plan.plain,
            rots: self.rotting.is_some(),
            is_node_in_the_past,
            speaks_kafka: client.speaks_kafka,
            node: connection.node,
            leads: connection.leads.as_deref()?,
            epoch,
        };
        Some((client.role.as_mut(), cx))
    }

    /// Has the client of a node find out again what that node leads.
    fn refresh_leads(&mut self, at: usize) {
        let client = &self.clients.all[at];
        let expired = client
            .connection
            .as_ref()
            .filter(|it| it.leads_expire_at <= self.now);
        let Some(Route::Node(node)) = expired.map(|it| it.route) else {
            return;
        };
        let (speaks_kafka, partitions) = (client.speaks_kafka, self.partitions());
        let leads: Vec<_> = partitions
            .into_iter()
            .filter_map(|partition| {
                let epoch = self
                    .visible_record(partition)
                    .filter(|it| it.leader == Some(node))?
                    .leader_epoch;
                Some(Leader {
                    partition,
                    node,
                    epoch,
                })
            })
            .collect();
        if let Some(connection) = &mut self.clients.all[at].connection {
            connection.leads = (!speaks_kafka).then_some(leads);
            connection.leads_expire_at = self.now + METADATA_AGE_NS;
        }
    }

    fn send_next(&mut self, at: usize) {
        self.clients.all[at].next_at = self.now + IDLE_NS;
        if self.clients.all[at].connection.is_none() {
            self.clients.all[at].connection = self.connect(at);
        }
        self.refresh_leads(at);
        let call = self
            .role(at)
            .map_or(Some(Call::Metadata), |(role, mut cx)| role.call(&mut cx));
        let client = &mut self.clients.all[at];
        if let (Some(call), Some(connection)) = (call, &mut client.connection) {
            self.network
                .send_from_client(self.now, connection.wire, connection.codec.encode(call));
            (client.is_waiting, client.next_at) = (true, self.now + TIMEOUT_NS);
        }
    }

    pub(super) fn on_arrival(&mut self, (wire, bytes): Arrival) -> Result<(), Violation> {
        if self.plan.groups {
            self.group_arrivals.push((wire, bytes));
            return Ok(());
        }
        let mut connections = self
            .clients
            .all
            .iter_mut()
            .enumerate()
            .filter_map(|(at, client)| Some((at, client.connection.as_mut()?)));
        let Some((at, connection)) = connections.find(|(_, connection)| connection.wire == wire) else {
            if self.plan.has_mirror {
                self.mirror_arrivals.push((wire, bytes));
            } else {
                self.load_inboxes.on_arrival(self.now, (wire, bytes));
            }
            return Ok(());
        };
        let Some(bytes) = bytes else {
            self.disconnect(at);
            return Ok(());
        };
        connection.inbox.extend(bytes);
        let reply = connection.codec.decode(&mut connection.inbox);
        let reply = reply.map_err(|error| Violation(format!("a response cannot be read: {error}")))?;
        reply.map_or(Ok(()), |reply| self.on_reply(at, reply))
    }

    fn on_reply(&mut self, at: usize, reply: Reply) -> Result<(), Violation> {
        let longest = match (self.clients.all[at].role.route(), &reply) {
            (Route::Node(_), Reply::Produced(_) | Reply::Fetched(_)) => WIDE_PAUSE_MS,
            _ => PAUSE_MS,
        };
        let pause = self.clients.rng.between(0, longest) * MS;
        let _time = tracing::debug_span!("client", us = self.now / 1000).entered();
        let next = match self.role(at) {
            Some((role, mut cx)) => role.on_reply(&mut cx, reply)?,
            None => self.on_metadata(at, reply)?,
        };
        let client = &mut self.clients.all[at];
        client.is_waiting = false;
        match next {
            Next::Continue => client.next_at = self.now + pause,
            Next::Sleep(nanos) => client.next_at = self.now + nanos,
            Next::Reconnect => self.disconnect(at),
        }
        Ok(())
    }

    /// Keeps the connection if its node leads the client's partition, and otherwise redirects the client to the leader.
    fn on_metadata(&mut self, at: usize, reply: Reply) -> Result<Next, Violation> {
        let mut leaders = match reply {
            Reply::Metadata(leaders) => leaders,
            other => return Err(Violation(format!("Metadata gets {other:?}"))),
        };
        leaders.retain(|it| self.client_topics().any(|(id, _)| id == it.partition.topic));
        // Clients ignore metadata older than what they have seen (KIP-320).
        let is_current = |it: &Leader| self.clients.epochs.get(&it.partition) <= Some(&it.epoch);
        let client = &mut self.clients.all[at];
        let leader = match client.role.route() {
            Route::LeaderOf(partition) => leaders
                .iter()
                .find(|it| it.partition == partition && is_current(it))
                .map(|it| it.node),
            Route::Node(node) => {
                leaders.retain(is_current);
                Some(node)
            }
            Route::AnyNode => None,
        };
        let Some(connection) = client
            .connection
            .as_mut()
            .filter(|connection| Some(connection.node) == leader)
        else {
            client.redirect = leader;
            return Ok(Next::Reconnect);
        };
        leaders.retain(|leader| leader.node == connection.node);
        connection.leads = Some(leaders);
        Ok(Next::Continue)
    }
}
