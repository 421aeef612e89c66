//! The cluster's controller: it alone decides the leader and ISR of each partition.
//!
//! The controller is sans-IO: [`Controller::handle`] takes an [`Event`] and emits [`Effect`]s. During its term (one
//! controller epoch) it is the only writer of the cluster metadata in etcd, called the store here; a record is one metadata
//! value, not a message. The term guards every transaction, so a deposed controller changes nothing.
//!
//! - An event only marks the affected chunks as dirty; a chunk is one etcd value with the state of up to `CHUNK`
//!   partitions. [`elections`] computes their new records, which are then written. Events that arrive while a chunk is
//!   being written merge into its next write.
//! - Brokers receive only committed metadata, never a decision that could be lost.
//! - A commit with an unknown outcome ends the term. The next controller starts from the store.

mod admin;
mod alterations;
mod balancer;
mod balancing;
mod brokers;
mod changes;
mod cluster_admin;
mod defaults;
mod deletion;
mod displaced;
pub mod elections;
mod heartbeats;
mod inherited;
#[cfg(any(test, feature = "sim"))]
mod invariants;
mod jobs;
mod kept_defaults;
mod lineage;
mod loading;
mod membership;
mod merge;
mod metrics;
mod min_isr;
mod move_history;
mod newcomers;
mod overload;
mod partition_admin;
pub(crate) mod partition_machine;
mod placement;
pub mod planner;
mod preferred;
mod provenance;
mod registrar;
pub(crate) mod replica_machine;
pub mod restored;
mod shortfall;
mod slow_brokers;
mod stored_chunk;
mod takeover;
#[cfg(test)]
mod tests;
mod topics;
mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::wire::{Heartbeat, Update};
use ringfence_protocol::native::balance::BalanceRequest;
use ringfence_protocol::native::{BrokerInfo, ControllerEpoch, Response};
use ringfence_protocol::timeline::Change;

use crate::controller::planner::Move;
use crate::limits::tuning::Tuning;
use crate::metadata::closing::Closings;
use crate::metadata::records::{CHUNK, PartitionRecord};
use crate::metadata::topic::Topic;
use crate::metadata::topic::command::AdminCommand;
use crate::metadata::topic_memory::TopicBudget;
use crate::metadata::validation::TopicLimits;
use crate::metadata::{Commit, MetadataError, Transaction, Version, Versioned};
use crate::security::registry::wire::{Position, Proposal};
use crate::security::registry::{Listing, Serial};
use crate::settings::live::LiveSettings;
use crate::settings::{Config, TopicSettings};
use crate::{BufSlice, Canary, MonoTime, NodeId, Now, PartitionId, TopicId};
use alterations::{Alterations, Term};
use balancer::Balancer;
use brokers::Brokers;
use changes::{Changes, Item};
use defaults::ClusterDefaults;
use deletion::Deletion;
use elections::Elections;
use heartbeats::Sessions;
use lineage::Lineage;
pub use metrics::{ControllerMetrics, ElectionCause};
use move_history::MoveHistory;
use preferred::PreferredLeaders;
use registrar::Registrar;
use restored::RestoreState;
use takeover::Takeover;
use writes::{Waiter, Write, Writes};

const MS: u64 = 1_000_000;
/// How long a new controller waits for a heartbeat from the previous controller's broker, and from brokers that are no
/// partition's leader, ISR member or eligible replica.
pub(crate) const SHORT_SESSION_NS: u64 = 500 * MS;
/// A longer gap between steps means that the controller was paused and could not receive heartbeats.
const MAX_STEP_GAP_NS: u64 = 500 * MS;

/// The controller's configuration.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The session timeout: a broker without a heartbeat for this long is considered dead.
    pub session_ms: u64,
    /// Defaults of topics.
    pub defaults: TopicSettings,
    /// Partitions of a topic created without a count.
    pub partitions: u32,
    /// Upper limits for topics.
    pub limits: TopicLimits,
    /// The default replication factor; 0 means three, or the number of brokers if that is lower.
    pub replication_factor: u16,
    /// How long a partition waits for its remaining replicas when no live one is known to have its newest records.
    pub recovery_wait_ms: u64,
    /// How long a planned election waits for its leader. See [`crate::metadata::handovers::patience_ms`].
    pub handover_ms: u64,
    /// How long a preferred replica must be in the ISR before it gets the leadership back; 0 disables this.
    pub rebalance_ms: u64,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            session_ms: 3_000,
            handover_ms: crate::metadata::handovers::patience_ms(10_000),
            defaults: TopicSettings::default(),
            partitions: 1,
            limits: TopicLimits::default(),
            replication_factor: 0,
            recovery_wait_ms: 30_000,
            rebalance_ms: 300_000,
        }
    }
}

impl Settings {
    /// The live settings of a node that has only these.
    fn as_live(&self, given: &BTreeMap<String, String>) -> LiveSettings {
        let mut config = Config::of(given);
        (config.topic_defaults, config.num_partitions) = (self.defaults.clone(), self.partitions);
        config.cluster.replication_factor = self.replication_factor;
        LiveSettings::new(config, Default::default(), usize::MAX)
    }
}

/// An input to the controller.
#[derive(Debug)]
pub enum Event {
    /// Time passed. Must be delivered several times per session timeout.
    Tick,
    /// Its response is an [`Effect::Update`] or a refusal.
    Heartbeat { call: u64, heartbeat: Box<Heartbeat> },
    /// `fresh` is a random id for a topic that it may create.
    Command {
        call: u64,
        command: Box<AdminCommand>,
        fresh: TopicId,
    },
    /// The connection of a broker's session closed.
    Disconnected { node: NodeId, generation: u64 },
    /// The result of [`Effect::Probe`]: the port of this broker incarnation refuses connections.
    Refused { node: NodeId, generation: u64 },
    /// The store has lost writes of this term: it was restored from a backup. The driver checks `LAST_WRITE`
    /// before each commit, and from now on discards the transactions that write it.
    Restored,
    /// The result of [`Effect::Commit`].
    Committed {
        write: u64,
        result: Result<Commit, MetadataError>,
    },
    /// A request for the balancer. Its response is a refusal, or [`Response::Reassign`] once it is stored.
    Balance { call: u64, request: BalanceRequest },
    /// The plan for the last [`Controller::take_layout`].
    Planned(Vec<Move>),
    /// A change of settings, users, ACLs or quotas. Its response is a refusal or [`Response::AlterTopic`].
    Proposed { call: u64, proposal: Proposal },
    /// The stored registry, after a write that bypassed the controller.
    Listed(Box<Listing>),
    /// The settings of this node have changed.
    Configured(Arc<LiveSettings>),
}

/// What the driver must do.
#[derive(Debug)]
pub enum Effect {
    /// Send the response to a request.
    Answer {
        call: u64,
        response: Box<Response<BufSlice>>,
    },
    /// Send the response to a heartbeat.
    Update { call: u64, update: Box<Update> },
    /// Commit a transaction, guarded by this term.
    Commit { write: u64, transaction: Transaction },
    /// Check whether a broker's process is still running.
    Probe { broker: BrokerInfo },
    /// End the term. The next one starts from the stored records.
    Resign { why: String },
    /// End the term and let other nodes campaign first, because they may reach more brokers.
    StandBack { why: String },
}

/// Effects in the order in which they were decided.
pub type Outbox = Vec<Effect>;

/// Identifies a stored record of up to [`CHUNK`] partitions.
type ChunkId = (TopicId, u32);

fn chunk_of(at: PartitionId) -> ChunkId {
    (at.topic, at.index / CHUNK)
}

/// A topic as committed in the store.
#[derive(Debug, Clone)]
struct StoredTopic {
    topic: Topic,
    created_ms: i64,
    version: Version,
    /// The version of each chunk of partitions.
    chunks: Vec<Version>,
    moved: MoveHistory,
    displaced: displaced::Displaced,
    /// A write of the topic's own record is in flight.
    busy: bool,
}

impl StoredTopic {
    fn encode_chunk(&self, chunk: u32, records: &[PartitionRecord]) -> Vec<u8> {
        stored_chunk::StoredChunk::encode(
            records,
            &self.moved.of_chunk(chunk),
            self.displaced.of_chunk(chunk),
        )
    }
}

/// The state of the controller during one term.
#[derive(Debug)]
pub struct Controller {
    settings: Settings,
    tuning: Tuning,
    topic_budget: TopicBudget,
    /// At least the weight of the topics on a single broker, which no number of brokers or replicas exceeds. It saves the
    /// pass over all topics until they near the budget.
    topic_weight_bound: usize,
    epoch: ControllerEpoch,
    /// The broker in whose process it runs.
    holder: Option<NodeId>,
    brokers: Brokers,
    defaults: ClusterDefaults,
    inherited_review: inherited::InheritedReview,
    topics: BTreeMap<TopicId, StoredTopic>,
    names: BTreeMap<String, TopicId>,
    deletions: BTreeMap<TopicId, Deletion>,
    closings: Closings,
    alterations: Alterations,
    registrar: Registrar,
    /// The settings of this node, with the registrar's stored ones; `None` until there are any.
    live: Option<LiveSettings>,
    changes: Changes,
    sessions: Sessions,
    elections: Elections,
    slow_brokers: slow_brokers::SlowBrokers,
    writes: Writes,
    waiters: Vec<Waiter>,
    /// Admin requests that wait for the takeover to complete or for a conflicting write.
    delayed: Vec<(u64, AdminCommand, TopicId)>,
    metrics: ControllerMetrics,
    stepped_at: MonoTime,
    takeover: Takeover,
    /// The revision of the last change, and its monotonic time.
    changed: (u64, MonoTime),
    preferred: PreferredLeaders,
    /// All partitions, with those being written, on the brokers that were registered at the last placement.
    load: placement::Load,
    balancer: Balancer,
    /// They wait for the takeover, and while `is_storing_goals`.
    balance_requests: VecDeque<(u64, BalanceRequest)>,
    is_storing_goals: bool,
    /// The balancer's throttle as brokers know it.
    balancer_throttle: u64,
    shortfalls: shortfall::Shortfalls,
    /// The store is full; writes pause until this time.
    paused_until: MonoTime,
    /// Bytes per second that each broker may send to replicas outside the ISR; 0 leaves it to the broker's setting.
    throttle: u64,
    /// The store's revision at the latest write of this term.
    latest_revision: Version,
    lineage: Lineage,
    restore: RestoreState,
    /// Changes whose commit completed in the last step.
    decisions: Vec<(PartitionId, Change)>,
    is_term_over: bool,
}

impl Controller {
    /// Begins a term with the store's records.
    ///
    /// # Errors
    /// When a record is damaged.
    pub fn new(
        settings: Settings,
        epoch: ControllerEpoch,
        records: Vec<(String, Versioned)>,
        now: Now,
        out: &mut Outbox,
    ) -> Result<Controller, MetadataError> {
        Controller::with_tuning(settings, Tuning::default(), epoch, records, now, out)
    }

    pub fn with_tuning(
        settings: Settings,
        tuning: Tuning,
        epoch: ControllerEpoch,
        records: Vec<(String, Versioned)>,
        now: Now,
        out: &mut Outbox,
    ) -> Result<Controller, MetadataError> {
        let lineage = Lineage::begin(&records, epoch, now.wall_ms)?;
        let mut controller = Controller {
            defaults: ClusterDefaults::new(settings.defaults.clone()),
            inherited_review: inherited::InheritedReview::default(),
            settings,
            topic_budget: TopicBudget::default(),
            topic_weight_bound: 0,
            epoch,
            holder: None,
            brokers: Brokers::default(),
            topics: BTreeMap::new(),
            names: BTreeMap::new(),
            deletions: BTreeMap::new(),
            closings: Closings::new(lineage.term()),
            alterations: Alterations::load(&records)?,
            registrar: Registrar::new(lineage.term(), &records)?,
            live: None,
            changes: Changes::default(),
            sessions: Sessions::default(),
            elections: Elections::default(),
            slow_brokers: slow_brokers::SlowBrokers::default(),
            writes: Writes::new(lineage.term(), tuning.clone()),
            tuning,
            waiters: Vec::new(),
            delayed: Vec::new(),
            metrics: ControllerMetrics::default(),
            stepped_at: now.instant(),
            takeover: Takeover::default(),
            changed: (0, MonoTime::ZERO),
            preferred: PreferredLeaders::default(),
            load: placement::Load::default(),
            balancer: Balancer::default(),
            balance_requests: VecDeque::new(),
            is_storing_goals: false,
            balancer_throttle: 0,
            shortfalls: shortfall::Shortfalls::default(),
            paused_until: MonoTime::ZERO,
            throttle: 0,
            latest_revision: Version(0),
            lineage,
            restore: RestoreState::default(),
            decisions: Vec::new(),
            is_term_over: false,
        };
        controller.start_timeouts(now);
        controller.adopt_registry();
        controller.load(records, out)?;
        let unheard = controller.brokers.unheard();
        out.extend(unheard.map(|broker| Effect::Probe {
            broker: broker.info.clone(),
        }));
        Ok(controller)
    }

    /// Adds a committed topic.
    fn add_topic(&mut self, mut stored: StoredTopic) {
        // The defaults may have changed while it was written.
        stored.topic.follow(self.defaults.agreed());
        let id = stored.topic.id;
        self.changes.note(Item::Topic(id));
        for (index, record) in (0u32..).zip(&stored.topic.partitions) {
            let at = PartitionId { topic: id, index };
            self.changes.note(Item::Partition(at));
            self.preferred.track(self.stepped_at, at, record);
        }
        self.names.insert(stored.topic.name.clone(), id);
        self.raise_weight_bound(&stored.topic);
        self.load.count_topic(&stored.topic, 0, placement::Count::Up);
        self.topics.insert(id, stored);
    }

    /// Adopts the settings of this node that can change at run time. Its view of the stored ones may lag, and is ignored.
    pub fn configure(&mut self, node: &LiveSettings) {
        let live = node.with_stored(self.registrar.settings().clone());
        if self
            .live
            .as_ref()
            .is_none_or(|old| old.config().balance != live.config().balance)
        {
            self.configure_balancer(live.config().balance);
        }
        let live = self.live.insert(live);
        self.settings.partitions = live.config().num_partitions;
        self.settings.replication_factor = live.config().cluster.replication_factor;
        if self.defaults.configure(live) {
            self.refresh_topic_settings();
        }
    }

    /// Gives its node settings that are no defaults of topics.
    #[cfg(feature = "sim")]
    pub fn set_given(&mut self, given: &BTreeMap<String, String>) {
        self.live = Some(
            self.settings
                .as_live(given)
                .with_stored(self.registrar.settings().clone()),
        );
    }

    /// Applies committed changes of the registry. This precedes every later decision.
    fn adopt_registry(&mut self) {
        if self.registrar.take_changed() {
            self.changes.note(Item::Registry);
        }
        let is_late =
            Canary::TopicChangeOvertakesDefault.is_on() && self.stepped_at.0 % (1_000 * MS) > 50 * MS;
        if !is_late && self.registrar.take_new_settings() {
            let node = self
                .live
                .get_or_insert_with(|| self.settings.as_live(&BTreeMap::new()))
                .clone();
            self.configure(&node);
        }
    }

    fn drive_registrar(&mut self, now: Now, out: &mut Outbox) {
        if !self.has_taken_over() {
            return;
        }
        // Until then, those settings may be all that keeps a longer retention.
        if self.defaults.is_written() {
            self.registrar.drop_removed_settings();
        }
        let serial = Serial::at(self.epoch, now.wall_ms.unsigned_abs());
        if let Some(transaction) =
            self.registrar
                .next_write(now.instant(), serial, self.unreconciled() == 0, out)
        {
            self.writes.commit(transaction, Write::Registry, out);
        }
        self.registrar
            .set_rewriting_topics(self.inherited_review.has_pending());
        // A broker that has stopped responding leaves the live ones well before.
        let overdue = now.instant().saturating_sub(2 * self.session_ns());
        let is_live = |node| self.brokers.is_alive(node) && !self.brokers.is_arriving(node);
        self.registrar.respond(overdue, is_live, out);
    }

    pub fn registry_position(&self) -> Position {
        self.registrar.position()
    }

    pub fn configure_balancer(&mut self, config: crate::settings::BalanceConfig) {
        self.balancer.configure(config);
    }

    /// The controller epoch.
    #[must_use]
    pub fn epoch(&self) -> ControllerEpoch {
        self.epoch
    }

    /// The committed record of a partition.
    #[must_use]
    pub fn record(&self, at: PartitionId) -> Option<&PartitionRecord> {
        let stored = self.topics.get(&at.topic)?;
        stored.topic.partitions.get(at.index as usize)
    }

    /// All committed topics.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values().map(|stored| &stored.topic)
    }

    /// The number of brokers that have not reported since the metadata was restored.
    pub fn unreconciled(&self) -> u32 {
        self.notice().unreconciled
    }

    #[cfg(feature = "sim")]
    pub fn slow_broker(&self) -> Option<NodeId> {
        self.brokers.slow().map(|it| it.node)
    }

    /// Stores the elections that wait for their leaders, as a controller of the previous release does after a timeout.
    #[cfg(feature = "sim")]
    pub fn stop_waiting_for_handovers(&mut self) {
        self.elections.stop_waiting_for_handovers();
    }

    /// Whether eviction has backed off, because load made brokers look slow.
    pub fn is_overloaded(&self) -> bool {
        self.slow_brokers.is_overloaded()
    }

    /// Brokers in session.
    pub fn live(&self) -> impl Iterator<Item = &BrokerInfo> {
        self.brokers.live().map(|broker| &broker.info)
    }

    /// Elections and ISR changes whose commit completed in the last step, without timestamps.
    pub fn take_decisions(&mut self) -> Vec<(PartitionId, Change)> {
        std::mem::take(&mut self.decisions)
    }

    /// The metrics of this term.
    #[must_use]
    pub fn metrics(&self) -> ControllerMetrics {
        let partitions = self.topics.values().flat_map(|stored| &stored.topic.partitions);
        ControllerMetrics {
            offline_partitions: partitions.filter(|record| record.leader.is_none()).count() as u64,
            deletions_pending: self
                .deletions
                .values()
                .filter(|deletion| !deletion.is_done())
                .count() as u64,
            commits_in_flight: self.writes.in_flight() as u64,
            illegal_transitions: self.metrics.illegal_transitions
                + self.deletions.values().map(Deletion::refused).sum::<u64>(),
            ..self.metrics
        }
    }

    /// Handles an event.
    pub fn handle(&mut self, now: Now, event: Event, out: &mut Outbox) {
        self.decisions.clear();
        if self.is_term_over {
            return;
        }
        let pause = now.instant().since(self.stepped_at);
        if pause > MAX_STEP_GAP_NS {
            tracing::warn!(
                ms = pause / MS,
                "the controller was paused; extending broker sessions"
            );
            self.brokers.extend_sessions(pause);
        }
        self.stepped_at = now.instant();
        match event {
            Event::Tick => {}
            Event::Balance { call, request } => self.balance_requests.push_back((call, request)),
            Event::Planned(moves) => self.balancer.on_plan(moves),
            Event::Proposed { call, proposal } => self.registrar.propose(call, proposal, out),
            Event::Listed(listing) => self.registrar.on_listing(*listing),
            Event::Configured(node) => self.configure(&node),
            Event::Heartbeat { call, heartbeat } => self.on_heartbeat(now.instant(), call, *heartbeat, out),
            Event::Command { call, command, fresh } => self.on_admin_request(now, call, *command, fresh, out),
            Event::Disconnected { node, generation } => self.probe(node, generation, out),
            Event::Refused { node, generation } => self.mark_dead(node, generation),
            Event::Restored if Canary::BackupUnnoticed.is_on() => {}
            Event::Restored => self.on_restored(out),
            // The scans below visit all pending partitions, which is quadratic if done per commit. The next tick does them.
            Event::Committed { write, result } if self.writes.is_burst() => {
                return self.on_committed(now, write, result, out);
            }
            Event::Committed { write, result } => self.on_committed(now, write, result, out),
        }
        if self.is_term_over {
            return;
        }
        if self.restore.is_reconciling() {
            return self.reconcile(now.instant(), out);
        }
        let (elections, cx) = self.elections();
        elections.review_waits(&cx);
        self.adopt_registry();
        for (call, request, fresh) in std::mem::take(&mut self.delayed) {
            self.on_admin_request(now, call, request, fresh, out);
        }
        self.reopen_topics();
        self.expire_sessions(now.instant(), out);
        self.try_complete_takeover(now.instant(), out);
        if self.is_term_over {
            return;
        }
        self.review_slow_brokers(now.instant());
        self.review_newcomers(now.instant());
        self.rebalance(now.instant());
        self.make_up_shortfalls(now.instant(), out);
        self.drive_balancer(now.instant(), out);
        self.drive_surveys();
        self.write_records(out);
        self.announce_handovers();
        self.follow_defaults(out);
        self.finish_waiters(out);
        self.remove_tombstones(out);
        self.try_complete_recovery(out);
        self.drive_registrar(now, out);
        self.count_reconciled(out);
        if self.changed.0 != self.changes.last() {
            self.changed = (self.changes.last(), now.instant());
        }
        self.complete_heartbeats(now.instant(), out);
    }

    fn elections(&mut self) -> (&mut Elections, elections::Context<'_>) {
        let cx = elections::Context {
            now: self.stepped_at,
            term: self.term(),
            term_age_ns: self.takeover.age_ns(self.stepped_at),
            settings: &self.settings,
            tuning: &self.tuning,
            topics: &self.topics,
            restore: &self.restore,
            brokers: &mut self.brokers,
            sessions: &mut self.sessions,
            metrics: &mut self.metrics,
        };
        (&mut self.elections, cx)
    }

    fn drive_surveys(&mut self) {
        let has_taken_over = self.has_taken_over();
        let (elections, mut cx) = self.elections();
        if has_taken_over {
            elections.survey_leaderless(&mut cx);
        }
        elections.end_surveys(&mut cx);
    }

    fn term(&self) -> Term {
        Term {
            epoch: self.epoch.0,
            id: self.lineage.term(),
        }
    }

    fn session_ns(&self) -> u64 {
        self.settings.session_ms * MS
    }

    fn resign(&mut self, why: String, out: &mut Outbox) {
        self.is_term_over = true;
        out.push(Effect::Resign { why });
    }
}

fn respond(call: u64, response: Response<BufSlice>, out: &mut Outbox) {
    out.push(Effect::Answer {
        call,
        response: Box::new(response),
    });
}
