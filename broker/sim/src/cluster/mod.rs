//! The cluster simulator. It runs several brokers on disks that lose unsynced writes, over a network that delays,
//! partitions and resets connections, with controller failovers, a slow metadata store and clients that retry. A
//! checker, the judge, watches for violations.
//!
//! Only threads, sockets and clocks are simulated; the broker code is real. A run injects random faults, heals them,
//! and then requires the cluster to converge: every partition has a leader, and all replicas are in sync, identical,
//! and hold every acknowledged record. The seed determines the whole run.

mod administrator;
mod balancing;
mod broker_session;
mod clients;
mod cloned;
mod compaction;
mod conditions;
mod control;
mod control_thread;
mod controller_host;
mod crowd;
mod damaged_winner;
mod drives;
mod early_failure;
mod environment;
mod fault_rng;
mod faults;
mod groups;
mod invariants;
mod judge;
mod late_moves;
mod load;
mod lost_frame;
mod mailbox;
mod mirror;
mod moved_back;
mod network;
mod operations;
mod operator;
mod partial_restore;
mod persisted;
mod plan;
mod process;
mod rebuilt_host;
mod recovered;
mod refusals;
mod resumed_snapshot;
mod rot;
mod round_trips;
mod scenarios;
mod settings;
mod shared_damage;
mod sickness;
mod side_topics;
mod silent_host;
mod stale;
mod store;
mod succession;
mod thin_topic;
mod thresholds;
mod tiering;
mod topology;
mod two_restored;
mod unchosen;
mod unmounted;
mod unreadable_tail;
mod variant;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ringfence_engine::config::StoreConfig;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::io::rng::Rng;
use ringfence_engine::io::sim::{Crash, SimDisk};
use ringfence_engine::io::{ConnId, NetEvent, Socket};
use ringfence_engine::recovery::RecoverError;
use ringfence_engine::types::{Now, PartitionId, ShardId, TopicId};

pub use compaction::{Compaction, EXERCISED};
pub use groups::Transactions;
#[cfg(feature = "canary")]
pub use plan::Bug;
pub use plan::{Plan, Summary};
pub use scenarios::Scenario;

use ringfence_core::controller::Event as ControlEvent;
use ringfence_core::host::drives::ShardStore;
use ringfence_core::limits::tuning::Tuning;
use ringfence_core::mailbox::step::Event;
use ringfence_core::metadata::Transaction;
use ringfence_core::metadata::records::PartitionRecord;
use ringfence_core::metadata::topic::Topic;
use ringfence_core::metadata_cache::NodeInfo;
use ringfence_core::stats::TruncationKind;
use ringfence_core::wire::{Heartbeat, Update};
use ringfence_protocol::connection::HostPort;
use ringfence_protocol::native::{BrokerInfo, ClusterId, CreateTopic, HelloRequest, NodeId, Request};

use crate::{Violation, shared_disk};
use administrator::Administrator;
use broker_session::{BrokerSession, Sender};
use clients::Clients;
use control::{Control, ControllerOutput};
use environment::Environment;
use fault_rng::FaultRng;
use invariants::Invariants;
use judge::Judge;
use mailbox::Delivery;
use network::Network;
use persisted::PersistedState;
use process::Process;
use settings::{NodeSettings, Variety};
use sickness::Sickness;
use store::StoreOperator;

const MS: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MS;
/// Wall clock at simulated time 0, milliseconds since 1970.
const EPOCH_MS: i64 = 1_700_000_000_000;
/// The tick interval of the controller and the control threads.
const TICK_NS: u64 = 20 * MS;
/// The controller expires a broker's session after this long without a heartbeat.
const SESSION_MS: u64 = 1_000;
const KAFKA_PORT: u16 = 9092;
/// The clients' first topic.
const TOPIC: TopicId = TopicId([7; 16]);
/// The maximum number of messages per second between all nodes of an idle cluster.
const MAX_IDLE_MESSAGES: u64 = 150;
/// Two followers, each with six fetches and their responses.
const MAX_IDLE_MESSAGES_PER_PARTITION: u64 = 24;
/// How often the judge reads the disks of the ISR members.
const INSPECTION_NS: u64 = 3 * SECOND;
/// The time that a healed cluster has to converge. Replicas that only a restart repairs are restarted after half of it,
/// and a replica that left the ISR often must then keep up for 30 s.
const CONVERGENCE_NS: u64 = 90 * SECOND;

/// `retention.bytes` in runs with retention.
const RETENTION_BYTES: &str = "130000";

/// A simulated machine, which outlives its broker processes.
struct Host {
    generation: u64,
    /// `None` while the process is down.
    process: Option<Process>,
    /// The settings of the last start.
    settings: NodeSettings,
    disk: Option<SimDisk>,
    /// The drives after the first. Like that one, they are here while the process is down.
    other_disks: Vec<SimDisk>,
    host_drives: drives::HostDrives,
    /// Changes when the disk is replaced.
    disk_id: u64,
    /// The offset of the wall clock.
    skew_ms: i64,
    /// The offset of the monotonic clock from simulated time. A reboot restarts that clock at 0.
    clock: i64,
    persisted: PersistedState,
    /// Decides what each of its crashes leaves behind, and who notices it.
    crash_rng: Rng,
    /// The session with the controller; `None` until the shards have recovered.
    session: Option<BrokerSession>,
}

/// A scheduled event: a timer, or a message within a node or between a node and the controller.
enum SimEvent {
    /// A message between the threads of a process.
    Message {
        node: NodeId,
        generation: u64,
        delivery: Delivery,
    },
    Session {
        from: Sender,
        heartbeat: Box<Heartbeat>,
    },
    Response {
        to: Sender,
        response: Box<Update>,
    },
    Commit {
        term: u64,
        write: u64,
        transaction: Transaction,
    },
    Refused {
        node: NodeId,
        generation: u64,
    },
    /// The session connection of a process closed.
    Disconnected {
        node: NodeId,
        generation: u64,
    },
    Bucket(tiering::Request),
    TakeOver,
    /// The shards of a process have recovered.
    Up {
        node: NodeId,
        generation: u64,
    },
    Tick,
}

struct Cluster {
    plan: Plan,
    /// For faults and the choices of scripts alone.
    rng: FaultRng,
    /// For delays, lost messages, and all else whose number of draws depends on timing.
    jitter: Rng,
    now: u64,
    variety: Variety,
    environment: Environment,
    hosts: BTreeMap<NodeId, Host>,
    network: Network,
    control: Control,
    store_operator: StoreOperator,
    administrator: Administrator,
    sickness: Sickness,
    tiering: tiering::Tiering,
    /// The definition of the clients' topic.
    wanted: CreateTopic,
    side_topics: Vec<(TopicId, CreateTopic)>,
    tuning: Tuning,
    /// The topic's current id, whether it existed at the last tick, and the number of its first record.
    topic: TopicId,
    topic_exists: bool,
    first: u64,
    /// When the judge next checks the partition records, and when it next reads the disks.
    check_at: u64,
    inspect_at: u64,
    /// Nodes that lost durable records (a wiped, restored or lying disk) while the metadata still counts on them.
    data_lost: BTreeSet<NodeId>,
    /// Nodes that are partitioned from the controller.
    isolated: BTreeSet<NodeId>,
    queue: BTreeMap<(u64, u64), SimEvent>,
    scheduled: u64,
    clients: Clients,
    group_arrivals: Vec<network::Arrival>,
    load_inboxes: load::Inboxes,
    mirror_arrivals: Vec<network::Arrival>,
    invariants: Invariants,
    judge: Judge,
    summary: Summary,
    healed: bool,
    /// Whether a node that has stopped cleanly may start again by itself.
    restarts_nodes: bool,
    /// The node whose disk suffers bit rot.
    rotting: Option<NodeId>,
}

/// Simulates a cluster.
///
/// # Errors
/// Returns the first violation that the run finds.
pub fn run(plan: Plan) -> Result<Summary, Violation> {
    #[cfg(feature = "canary")]
    Bug::set(plan.canary);
    plan.check_variants().map_err(Violation)?;
    let mut cluster = Cluster::boot(plan)?;
    if plan.groups {
        groups::GroupRun::run(&mut cluster)?;
    } else if let Some(compaction) = plan.compaction {
        cluster.run_compaction(compaction)?;
    } else if plan.has_mirror {
        mirror::run(&mut cluster)?;
    } else {
        cluster.run_replication()?;
    }
    cluster.summary.simulated_ns = cluster.now;
    cluster.summary.crossings = thresholds::crossings(plan, &cluster.tuning);
    Ok(cluster.summary)
}

impl Cluster {
    fn boot(plan: Plan) -> Result<Cluster, Violation> {
        let mut cluster = Cluster::new(plan);
        cluster.run_for(200 * MS)?;
        if !plan.groups {
            cluster.begin_environment()?;
        }
        Ok(cluster)
    }

    fn run_replication(&mut self) -> Result<(), Violation> {
        match self.plan.scenario {
            // It has no faults to heal, and its records are not judged.
            Some(
                scenario @ (Scenario::RoundTrips
                | Scenario::Operations
                | Scenario::Crowd
                | Scenario::SilentHost),
            ) => {
                return self.run_scenario(scenario);
            }
            Some(scenario) => self.run_scenario(scenario)?,
            None => self.run_random_faults(self.plan.faults)?,
        }
        thresholds::overlap_fork_checks(self)?;
        if self.plan.balances() {
            balancing::BalancingOperator::run(self, self.plan.faults.max(12) / 2)?;
        }
        self.heal();
        self.converge()?;
        if let Some(node) = self.rotting {
            self.await_repair(node)?;
        }
        if self.plan.is_tiered() {
            tiering::checks::finish(self)?;
        }
        self.compare_logs()
    }

    fn new(plan: Plan) -> Cluster {
        let mut rng = Rng::new(plan.seed);
        let mut variety = Variety::new(plan);
        let count = *rng.pick(&[3, 3, 4, 5]);
        let count = match plan.scenario {
            Some(Scenario::Balancing) => 5,
            Some(Scenario::Operations) => 4,
            _ if plan.is_scripted() => 3,
            _ => count,
        };
        let condition = conditions::Condition::of(&plan);
        let nodes: Vec<NodeId> = (1..=condition.map_or(count, |it| it.zones.len() as u32))
            .map(NodeId)
            .collect();
        let (mut wanted, environment) = (settings::topic(&mut rng, plan), Environment::new(plan));
        environment.adapt(&mut wanted);
        let (side_topics, tuning) = (side_topics::draw(plan, &mut wanted), thresholds::draw(plan));
        let partitions = Vec::from_iter(side_topics::partitions_of((TOPIC, &wanted)));
        let hosts = nodes.iter().map(|node| {
            let host = Host {
                generation: 0,
                process: None,
                settings: variety.settings(),
                disk: Some(SimDisk::new(rng.bits(), plan.disk())),
                other_disks: (1..plan.drives())
                    .map(|_| SimDisk::new(rng.bits(), plan.disk()))
                    .collect(),
                host_drives: drives::HostDrives::new(plan, *node),
                disk_id: u64::from(node.0),
                skew_ms: plan
                    .scenario
                    .and_then(|scenario| scenario.skew(*node))
                    .unwrap_or(rng.between(0, 20_000) as i64 - 10_000)
                    + unchosen::age_of_records(plan),
                clock: u64::from(node.0) as i64 * 7_000_000_001,
                persisted: PersistedState::new(u64::from(node.0)),
                crash_rng: rng.fork(),
                session: None,
            };
            (*node, host)
        });
        let hosts = hosts.collect();
        let mut cluster = Cluster {
            plan,
            now: 0,
            variety,
            environment,
            hosts,
            network: Network::new(rng.fork(), plan.topology()),
            control: Control::new(
                versions::Versions::of(plan),
                tuning.clone(),
                tiering::broker_settings(plan)
                    .map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .collect(),
            ),
            store_operator: StoreOperator::new(plan),
            administrator: Administrator::new(plan),
            sickness: Sickness::new(plan),
            tiering: tiering::Tiering::new(plan),
            wanted,
            side_topics,
            tuning,
            topic: TOPIC,
            topic_exists: false,
            first: 0,
            check_at: 0,
            // Scenarios may lose synced data on purpose, so their disks are not inspected.
            inspect_at: plan.scenario.map_or(SECOND, |_| u64::MAX),
            data_lost: BTreeSet::new(),
            isolated: BTreeSet::new(),
            queue: BTreeMap::new(),
            scheduled: 0,
            clients: Clients::new(rng.fork(), &partitions, 0, plan),
            group_arrivals: Vec::new(),
            load_inboxes: load::Inboxes::default(),
            mirror_arrivals: Vec::new(),
            invariants: Invariants::new(plan),
            judge: Judge::new(plan.scenario.is_some(), compaction::Keyed::new(plan)),
            summary: Summary::default(),
            healed: false,
            restarts_nodes: true,
            rotting: plan
                .has_rot()
                .then(|| nodes[(plan.seed / 3) as usize % nodes.len()]),
            rng: FaultRng::new(rng.bits()),
            jitter: rng,
        };
        cluster.control.session_ms = broker_session::timing(&plan).session_ns / MS;
        cluster.control.lease_ns = controller_host::lease_ns(&plan);
        cluster.judge.rewinds = plan.is_tiered() && plan.scenario != Some(Scenario::Tiered);
        cluster.add_wide_clients();
        nodes.iter().for_each(|node| cluster.start(*node));
        cluster.schedule(0, SimEvent::TakeOver);
        cluster.schedule(TICK_NS, SimEvent::Tick);
        cluster
    }

    fn now_at(&self, node: NodeId) -> Now {
        let skew = self.hosts.get(&node).map_or(0, |host| host.skew_ms);
        Now {
            mono: self.clock_of(node, self.now),
            wall_ms: EPOCH_MS + skew + self.environment.clocks.error_ms(node) + (self.now / MS) as i64,
        }
    }

    /// Converts the simulated time `at` to a node's monotonic clock.
    fn clock_of(&self, node: NodeId, at: u64) -> u64 {
        let clock = self.hosts.get(&node).map_or(0, |host| host.clock);
        at.saturating_add_signed(clock)
    }

    fn schedule(&mut self, after: u64, event: SimEvent) {
        self.scheduled += 1;
        self.queue.insert((self.now + after, self.scheduled), event);
    }

    // Processes.

    fn start(&mut self, node: NodeId) {
        self.set_boot_clock(node);
        let now = self.now_at(node);
        let Some(host) = self.hosts.get_mut(&node) else {
            return;
        };
        let Some(mut disk) = host.disk.take() else { return };
        let mut other_disks = std::mem::take(&mut host.other_disks);
        let mut disks: Vec<_> = std::iter::once(&mut disk).chain(&mut other_disks).collect();
        for disk in &mut disks {
            disk.clear_faults();
            disk.set_capacity(None);
            if disk.now() < self.now {
                disk.pass_time(self.now);
            }
        }
        self.variety.reconfigure(&mut host.settings);
        let resize_journal = self.environment.limits.apply(node, &mut host.settings);
        host.persisted.limits.read(&host.settings.config);
        let applied = host.settings.within(&host.persisted.limits).config;
        host.generation += 1;
        // The sizes are tiny, so that a short run wraps the journal and rolls segments.
        let config = StoreConfig {
            journal_file_bytes: host.settings.journal_file_bytes,
            journal_files: 8,
            resize_journal,
            frame_bytes: 64 << 10,
            checkpoint_bytes: 300 << 10,
            memory_bytes: 8 << 20,
            dirty_bytes: 1 << 20,
            write_back_bytes: 16 << 10,
            delete_delay_ms: 100,
            producer_expiry_ms: host.settings.config.producer_expiry_ms,
            // The storage simulator has the stalls that last long enough for refusals.
            stall_ns: 0,
            // It would find nothing without bit rot, and take most of the run's time.
            scrub_bytes_per_second: if self.rotting.is_some() { 16 << 20 } else { 0 },
            scrub_interval_ms: 400,
            mark_ns: if self.plan.has_large_hosts() { 100 * MS } else { 2 * MS },
            retention_check_ms: if self.plan.compaction.is_some()
                || self.plan.transactions.is_some()
                || self.plan.has_load()
            {
                100
            } else {
                5_000
            },
            ..StoreConfig::new(node.0, ShardId(0))
        };
        let config = if self.plan.has_load() && !crowd::has_small_store(&self.plan) {
            settings::store_for_load(config)
        } else if self.plan.has_extents() {
            StoreConfig {
                burst_bytes: 0,
                extent_bytes: 0,
                ..config
            }
        } else {
            config
        };
        let (mut stores, space) = match host
            .host_drives
            .open(&mut disks, &config, host.settings.shards, now)
        {
            // Too much durable data is lost, so the operator gives the node an empty directory.
            Err(RecoverError::Damaged { .. }) if self.data_lost.contains(&node) => {
                self.wipe(node);
                return self.start(node);
            }
            recovered => recovered.expect("a healthy disk"),
        };
        let mut recovered = Vec::from_iter(stores.iter_mut().map(ShardStore::recovered));
        if self.plan.has_large_hosts() {
            process::share_drives(&mut recovered, self.plan.drives(), self.plan.seed);
        }
        for store in recovered.into_iter().flatten() {
            process::prepare(store, self.plan, self.judge.keyed.as_ref());
        }
        stores.extend((0..host.settings.connection_shards).map(|_| ShardStore::Absent(config.clone())));
        let info = NodeInfo {
            cluster: ClusterId([3; 16]),
            node,
            generation: host.generation,
            host: format!("node-{node}"),
            port: 9192,
            shards: host.settings.shards,
            kafka: Some(HostPort {
                host: format!("node-{node}"),
                port: KAFKA_PORT,
            }),
            config: Arc::new(applied.clone()),
            space: Arc::new(space),
            protocol: self.control.versions.of_broker(node, host.generation),
            ..NodeInfo::default()
        };
        let ready = disks
            .iter()
            .map(|disk| disk.now())
            .max()
            .unwrap_or(0)
            .saturating_sub(self.now);
        let (config, generation) = (&applied, host.generation);
        let process = host.process.insert(Process::new(
            (disk, other_disks),
            stores,
            &info,
            config,
            (&host.persisted, now),
            self.tuning.clone(),
            self.tiering.site(node),
        ));
        process.set_first_producer_epoch(groups::first_producer_epoch(self.plan.seed));
        self.schedule(ready, SimEvent::Up { node, generation });
    }

    fn crash(&mut self, node: NodeId, kind: Crash) {
        tracing::debug!(us = self.now / 1000, node = node.0, ?kind, "crash");
        let Some(host) = self.hosts.get_mut(&node) else {
            return;
        };
        host.session = None;
        self.sickness.on_crash(node);
        if self.control.host() == node {
            self.control.kill();
        }
        if let Some(mut process) = host.process.take() {
            let seed = host.crash_rng.bits();
            self.summary.cuts += process.total(|stats| stats.cuts[TruncationKind::Diverged as usize].get());
            if self.plan.compaction.is_some() {
                compaction::add_totals(&mut self.summary, &process);
            }
            if self.plan.has_extents() && process.total(|stats| stats.extents.get()) > 0 {
                *self.summary.faults.entry("crash after extents").or_default() += 1;
            }
            if kind == Crash::Power {
                host.persisted.machine += 1;
                host.clock = -(self.now as i64);
            }
            if process.is_stopped() {
                process.shut_down();
            }
            let (closes, generation) = (kind == Crash::Kill || process.is_stopped(), host.generation);
            host.disk = Some(process.disk.crash(kind, seed));
            host.other_disks = process
                .other_disks
                .into_iter()
                .map(|disk| disk.crash(kind, seed))
                .collect::<Vec<_>>();
            self.network.host_died(self.now, node);
            // Sometimes the controller learns of the crash only from the session timeout. That is always so while a
            // wiped node is in the ISR, which must not shrink to that node alone.
            if closes && self.data_lost.is_empty() && !seed.is_multiple_of(3) {
                self.schedule(10 * MS, SimEvent::Disconnected { node, generation });
            }
        }
    }

    fn unpaused_nodes(&self) -> Vec<NodeId> {
        let nodes = self.hosts.keys().copied();
        nodes
            .filter(|node| self.sickness.resumes_at(*node) <= self.now)
            .collect()
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.hosts.get(&node).is_some_and(|host| host.process.is_some())
    }

    fn process(&mut self, node: NodeId) -> Option<&mut Process> {
        self.hosts.get_mut(&node)?.process.as_mut()
    }

    fn shards(&self, node: NodeId) -> impl ExactSizeIterator<Item = ShardId> + use<> {
        (0..self.hosts[&node].settings.shards).map(ShardId)
    }

    /// The owners and the connection shards.
    fn all_shards(&self, node: NodeId) -> impl ExactSizeIterator<Item = ShardId> + use<> {
        let settings = &self.hosts[&node].settings;
        (0..settings.shards + settings.connection_shards).map(ShardId)
    }

    // The controller.

    fn info(&self, node: NodeId) -> BrokerInfo {
        BrokerInfo {
            node,
            generation: self.hosts.get(&node).map_or(0, |host| host.generation),
            host: format!("node-{node}"),
            port: 9192,
            shards: self.hosts[&node].settings.shards,
            kafka_host: format!("node-{node}"),
            kafka_port: KAFKA_PORT,
            rack: self.plan.rack(node),
        }
    }

    fn topics(&self) -> Vec<Topic> {
        self.control.topics(self.now_at(NodeId(0)))
    }

    /// The topics of the producers and consumers, beginning with the main one.
    fn client_topics(&self) -> impl Iterator<Item = (TopicId, &CreateTopic)> {
        std::iter::once((self.topic, &self.wanted))
            .chain(self.side_topics.iter().map(|(id, topic)| (*id, topic)))
    }

    /// Of those topics.
    fn partitions(&self) -> Vec<PartitionId> {
        self.client_topics()
            .flat_map(side_topics::partitions_of)
            .collect()
    }

    /// Those that the controller does not have.
    fn missing_topics(&self) -> impl Iterator<Item = (TopicId, &CreateTopic)> {
        self.client_topics()
            .filter(|&(topic, _)| self.record(PartitionId { topic, index: 0 }).is_none())
    }

    fn record(&self, partition: PartitionId) -> Option<PartitionRecord> {
        self.control.record(self.now_at(NodeId(0)), partition)
    }

    /// Draws whether a message between a node and the controller is lost. None is lost after healing.
    fn is_lost(&mut self, one_in: u64) -> bool {
        !self.healed && self.jitter.odds(1, one_in)
    }

    fn tick(&mut self) {
        self.vary_environment();
        controller_host::check_lease(self);
        let now = self.now_at(NodeId(0));
        if controller_host::paused_for(self) == 0 {
            self.control.step(now, ControlEvent::Tick);
        }
        self.control.run_planner(now);
        if self.now % (500 * MS) < TICK_NS {
            self.control.check_store(now);
        }
        if !self.judge.is_suspended {
            self.ensure_topic(now);
        }
        for node in self.unpaused_nodes() {
            self.send_heartbeat(node);
            self.finish_shutdown(node);
        }
        self.flush_controller();
    }

    /// Creates the clients' topics, and recreates the main one after a deletion. The judge has to know their ids, so the
    /// controller does not get to adjust them as it does in the server.
    fn ensure_topic(&mut self, now: Now) {
        let (topic, index) = (self.topic, 0);
        let is_there = self.record(PartitionId { topic, index }).is_some();
        // The topic may have been created and deleted between two ticks, and its id must not be reused.
        if (self.topic_exists && !is_there) || self.control.is_deleted(topic) {
            self.switch_topic();
            self.judge.requests.on_new_topic();
        }
        self.topic_exists = is_there;
        for (id, topic) in Vec::from_iter(self.missing_topics().map(|(id, topic)| (id, topic.clone()))) {
            self.control.administer(now, Request::CreateTopic(topic), id);
        }
    }

    /// Schedules the delivery of the controller's outgoing messages.
    fn flush_controller(&mut self) {
        for output in std::mem::take(&mut self.control.out) {
            let delay = self.jitter.between(50_000, 20 * MS);
            match output {
                ControllerOutput::Response { to, response } => {
                    let delay = self.control_delay(to.node).unwrap_or(delay);
                    if controller_host::is_linked(self, to.node) && !self.is_lost(20) {
                        self.schedule(delay, SimEvent::Response { to, response });
                    }
                }
                ControllerOutput::CopyWanted { node } => {
                    if let Some(session) = self.hosts.get_mut(&node).and_then(|host| host.session.as_mut()) {
                        session.member.on_copy_wanted();
                    }
                }
                ControllerOutput::Commit {
                    term,
                    write,
                    transaction,
                } => self.schedule(
                    if self.plan.has_exact_control() { self.control.write_ns } else { delay },
                    SimEvent::Commit {
                        term,
                        write,
                        transaction,
                    },
                ),
                ControllerOutput::Probe { broker } => {
                    let (node, generation) = (broker.node, broker.generation);
                    // A host without power does not refuse connections, so some probes get no result.
                    if !self.is_running(node, generation) && self.jitter.odds(2, 3) {
                        self.schedule(delay, SimEvent::Refused { node, generation });
                    }
                }
            }
        }
        if !self.control.is_there()
            && !self
                .queue
                .values()
                .any(|event| matches!(event, SimEvent::TakeOver))
        {
            let delay = self.jitter.between(20, 800) * MS;
            self.schedule(
                silent_host::election_ns(&self.plan).unwrap_or(delay),
                SimEvent::TakeOver,
            );
        }
    }

    /// How long a message between a node and the controller takes, where that is not drawn.
    fn control_delay(&self, node: NodeId) -> Option<u64> {
        operations::control_delay(&self.plan, node).or(silent_host::control_delay(self, node))
    }

    fn is_running(&self, node: NodeId, generation: u64) -> bool {
        let host = self.hosts.get(&node);
        host.is_some_and(|host| host.generation == generation && host.process.is_some())
    }

    fn notify_controller(&mut self, event: ControlEvent) {
        self.control.step(self.now_at(NodeId(0)), event);
        self.flush_controller();
    }

    /// For how much longer the process that gets an event is paused.
    fn pause_before(&self, event: &SimEvent) -> u64 {
        match event {
            SimEvent::Message { node, .. }
            | SimEvent::Response {
                to: Sender { node, .. },
                ..
            } => self.sickness.resumes_at(*node).saturating_sub(self.now),
            SimEvent::Session { .. } | SimEvent::Commit { .. } => controller_host::paused_for(self),
            _ => 0,
        }
    }

    fn on_event(&mut self, event: SimEvent) -> Result<(), Violation> {
        if let wait @ 1.. = self.pause_before(&event) {
            self.schedule(wait, event);
            return Ok(());
        }
        match event {
            SimEvent::Up { node, generation } => {
                if self.is_running(node, generation) {
                    self.join(node);
                }
            }
            SimEvent::Tick => {
                tiering::faults::end_expired(self)?;
                tiering::inherited::observe(self);
                tiering::checks::on_tick(self)?;
                self.tick();
                self.schedule(TICK_NS, SimEvent::Tick);
            }
            SimEvent::Bucket(request) => tiering::complete(self, request),
            SimEvent::TakeOver => {
                controller_host::elect(self);
                self.flush_controller();
            }
            SimEvent::Session { from, heartbeat } => {
                let now = self.now_at(NodeId(0));
                if !self.isolated.contains(&from.node) && from.connection == self.control.connection() {
                    self.control.on_heartbeat(now, from, *heartbeat);
                    self.flush_controller();
                }
            }
            SimEvent::Response { to, response } => {
                if !self.isolated.contains(&to.node) && self.is_running(to.node, to.generation) {
                    self.on_heartbeat_response(to, *response)?;
                }
            }
            SimEvent::Commit {
                term,
                write,
                transaction,
            } => {
                let now = self.now_at(NodeId(0));
                let loss_rng = (!self.healed).then_some(&mut self.jitter);
                self.control.commit(now, term, write, transaction, loss_rng);
                self.flush_controller();
            }
            SimEvent::Disconnected { node, generation } => {
                self.notify_controller(ControlEvent::Disconnected { node, generation });
            }
            SimEvent::Refused { node, generation } => {
                self.notify_controller(ControlEvent::Refused { node, generation });
            }
            SimEvent::Message {
                node,
                generation,
                delivery,
            } => {
                if self.is_running(node, generation) {
                    self.dispatch(node, delivery);
                }
            }
        }
        Ok(())
    }

    /// Opens a connection from a node's shard to another node.
    fn dial(&mut self, from: NodeId, to: NodeId) -> Socket {
        let conn = self.incoming_conn(to, false);
        let socket = self.network.connect(from, (to, conn));
        self.accept(to, conn, 0);
        socket
    }

    /// Allocates the id of a new connection to a running node, on a random shard as the kernel would.
    fn incoming_conn(&mut self, node: NodeId, speaks_kafka: bool) -> ConnId {
        let shards = if speaks_kafka { self.all_shards(node).len() } else { self.shards(node).len() };
        let shard = ShardId(self.jitter.index(shards) as u16);
        self.process(node)
            .expect("the caller knows that it is up")
            .next_conn(shard)
    }

    /// Sends native requests on a new connection. Nobody reads the responses.
    fn send_requests(&mut self, node: NodeId, requests: impl IntoIterator<Item = Request<BufSlice>>) {
        let conn = self.incoming_conn(node, false);
        let wire = self.network.dial((node, conn));
        self.accept(node, conn, 0);
        let requests =
            std::iter::once(Request::Hello(HelloRequest::of_client(None, "tests"))).chain(requests);
        let bytes = (1..)
            .zip(requests)
            .flat_map(|(correlation, request)| request.encode(correlation).into_vec());
        self.network.send_from_client(self.now, wire, bytes.collect());
    }

    fn accept(&mut self, node: NodeId, conn: ConnId, listener: u16) {
        let peer = "127.0.0.1:9".parse().expect("an address");
        self.step_net(node, conn, NetEvent::Accepted { conn, listener, peer });
    }

    // Time.

    fn step(&mut self, node: NodeId, shard: ShardId, event: Event<'_>) {
        let now = self.now_at(node);
        if let Some(process) = self.process(node) {
            process.step(shard, now, event);
            self.flush(node, shard);
        }
    }

    fn step_net(&mut self, node: NodeId, conn: ConnId, event: NetEvent<'_>) {
        self.step(node, process::shard_of(conn), Event::Net(event));
    }

    fn run_for(&mut self, nanos: u64) -> Result<(), Violation> {
        let end = self.now + nanos;
        while self.now < end {
            let next = self.next_at().min(end);
            self.now = next.max(self.now + 1);
            self.advance()?;
        }
        Ok(())
    }

    fn next_at(&self) -> u64 {
        let running = self.hosts.iter().filter_map(|(node, host)| {
            let process = host.process.as_ref()?;
            let wake = process
                .next_wake()
                .map(|at| at.saturating_add_signed(-host.clock));
            let first = process.next_completion_at().into_iter().chain(wake).min()?;
            Some(first.max(self.sickness.resumes_at(*node)))
        });
        let queue = self.queue.keys().next().map(|(at, _)| *at);
        let others = [
            queue,
            self.network.next_at(),
            self.clients.next_at().filter(|_| !self.plan.groups),
        ];
        running
            .chain(others.into_iter().flatten())
            .min()
            .unwrap_or(u64::MAX)
    }

    /// Processes all events that are due now.
    fn advance(&mut self) -> Result<(), Violation> {
        let nodes = self.unpaused_nodes();
        for node in &nodes {
            loop {
                let now = self.now;
                let process = self.hosts.get_mut(node).and_then(|host| host.process.as_mut());
                let Some(completion) = process.and_then(|process| process.next_completion(now)) else {
                    break;
                };
                let (shard, completion) = shared_disk::route(completion);
                self.step(*node, shard, Event::Disk(completion));
            }
            let clock = self.clock_of(*node, self.now);
            let mut from = 0;
            while let Some(shard) = self
                .process(*node)
                .and_then(|process| process.next_due(from, clock))
            {
                from = shard.0 + 1;
                self.step(*node, shard, Event::Tick);
            }
        }
        while let Some((key, _)) = self
            .queue
            .first_key_value()
            .filter(|((at, _), _)| *at <= self.now)
        {
            let key = *key;
            if let Some(event) = self.queue.remove(&key) {
                let is_commit = matches!(event, SimEvent::Commit { .. });
                self.on_event(event)?;
                self.invariants.after_event(self.now, &self.control, is_commit)?;
            }
        }
        self.tiering.verdict()?;
        self.drive_administrator()?;
        self.note_watermarks();
        self.deliver()?;
        self.note_watermarks();
        if !self.plan.groups {
            self.drive_clients()?;
        }
        if !self.plan.groups && !self.judge.is_suspended && self.check_at <= self.now {
            self.check_at = self.now + TICK_NS;
            self.check_records()?;
            if self.inspect_at <= self.now {
                self.inspect_at = self.now + INSPECTION_NS;
                match self.plan.compaction {
                    Some(_) => self.inspect_tables()?,
                    None => self.inspect()?,
                }
            }
        }
        for node in nodes {
            let mut from = 0;
            while let Some(shard) = self.process(node).and_then(|process| process.next_turning(from)) {
                from = shard.0 + 1;
                let now = self.now_at(node);
                self.process(node)
                    .expect("its shard is in a turn")
                    .turn_end(shard, now);
                self.note_repair(node, shard);
                self.flush(node, shard);
                self.invariants
                    .after_turn(self.now, node, &self.hosts[&node], shard)?;
            }
            self.reap_if_stopped(node);
        }
        Ok(())
    }

    /// Checks that an idle cluster sends only the followers' periodic fetches.
    fn check_idle_traffic(&mut self) -> Result<(), Violation> {
        let mut before = 0;
        // A cluster that elects a preferred leader is not idle.
        for _ in 0..5 {
            let epochs = self.leader_epochs();
            self.run_for(SECOND)?;
            before = self.network.between_nodes;
            self.run_for(SECOND)?;
            if epochs == self.leader_epochs() {
                break;
            }
        }
        // With many shards, each partition has connections of its own.
        let copies = if self.plan.has_mirror { mirror::PARTITIONS } else { 0 };
        let partitions = self.partitions().len() as u64 + u64::from(copies);
        let allowed = MAX_IDLE_MESSAGES.max(MAX_IDLE_MESSAGES_PER_PARTITION * partitions);
        let shards = self
            .hosts
            .values()
            .map(|host| u64::from(host.settings.shards))
            .sum();
        match self.network.between_nodes - before {
            count if count <= allowed + self.sickness.pings_per_second(shards) => Ok(()),
            many => Err(Violation(format!(
                "the nodes of an idle cluster send each other {many} messages in a second"
            ))),
        }
    }

    /// Waits until every partition has a leader and a full ISR, and the clients have no pending requests.
    fn converge(&mut self) -> Result<(), Violation> {
        let end = self.now + CONVERGENCE_NS;
        let mut has_restarted = false;
        self.clients.finish();
        loop {
            self.run_for(100 * MS)?;
            if !has_restarted && self.now > end - CONVERGENCE_NS / 2 {
                has_restarted = true;
                self.restart_damaged();
            }
            let problem = self.topics().iter().find_map(|topic| {
                let problem = topic.partitions.iter().position(|record| {
                    record.leader.is_none()
                        || record.isr.len() < record.replicas.len()
                        || record.adding.len() + record.removing.len() + record.dropping.len() > 0
                })?;
                Some(format!("partition {problem}: {:?}", topic.partitions[problem]))
            });
            let problem = problem.or_else(|| {
                self.missing_topics()
                    .next()
                    .map(|(_, it)| format!("there is no topic {}", it.name))
            });
            // The partition records look healthy until the controller learns of a restart.
            let absent = self
                .hosts
                .keys()
                .find(|node| !self.control.is_live(&self.info(**node)));
            let problem = problem.or_else(|| absent.map(|node| format!("node {node} is not in session")));
            let problem = problem.or_else(|| match self.control.deletions() {
                0 => None,
                count => Some(format!("{count} deletions are not over")),
            });
            let held = self
                .confirm_held()
                .map(|name| format!("a change of topic {name} is held back"));
            let problem = problem.or(held).or_else(|| self.unsettled_change());
            let problem = problem.or_else(|| self.lagging_voter());
            match problem.or_else(|| self.clients.unfinished()) {
                None if self.control.illegal() > 0 => {
                    return Err(Violation(
                        "the controller wanted an illegal transition".to_owned(),
                    ));
                }
                None => return self.check_idle_traffic(),
                Some(problem) if self.now > end + self.sickness.max_probation() => {
                    return Err(Violation(format!(
                        "the healed cluster does not come together: {problem}"
                    )));
                }
                Some(_) => {}
            }
        }
    }
}
