//! The cluster's controller: it alone decides the leader and ISR of each partition.
//!
//! The controller is sans-IO: [`Controller::step`] takes an [`Event`] and emits [`Effect`]s. During its term it is the
//! only writer of the cluster's records. The term guards every transaction, so a deposed controller changes nothing.
//!
//! - An event only marks the affected chunks of partition records as dirty. [`election`] computes their new records,
//!   which are then written. Events that arrive while a chunk is being written merge into its next write.
//! - Brokers receive only committed metadata, never a decision that could be lost.
//! - A commit with an unknown outcome ends the term. The next controller starts from the store.

mod balance;
mod brokers;
mod causes;
mod changes;
mod cluster_admin;
mod comparison;
pub(crate) mod defaults;
mod deletion;
pub(crate) mod election;
pub(crate) mod exhaustion;
mod heartbeats;
pub(crate) mod history;
mod lineage;
mod merge;
mod metrics;
pub(crate) mod partition_machine;
mod placement;
pub(crate) mod replica_machine;
pub(crate) mod restored;
mod shortfall;
#[cfg(test)]
mod tests;
mod topics;
mod unclean;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{Now, PartitionId, TopicId};

use crate::canary::{self, Canary};
use crate::core::features::FeatureLevel;
use crate::core::metadata::catalog::{Topic, TopicLimits};
use crate::core::metadata::records::{
    BROKERS, BrokerRecord, CHUNK, PARTITIONS, PartitionChunk, PartitionRecord, RESTORED, RestoredRecord,
    THROTTLE, TOMBSTONES, TOPICS, ThrottleRecord, Tombstone, TopicRecord, decode, topic_id,
};
use crate::core::metadata::{Commit, ControllerEpoch, MetadataError, Transaction, Version, Versioned};
use crate::protocol::native::{BrokerInfo, Refusal, Request, Response, SessionRequest};
use crate::settings::TopicSettings;
use crate::settings::compaction::Cleanup;
use balance::Balance;
use brokers::{Brokers, HeartbeatOutcome};
use changes::{Changes, Item};
use comparison::{Verdict, is_candidate};
use defaults::{ClusterDefaults, Profile};
use deletion::Deletion;
use election::{IsrChangeRequest, RequestedElection};
use heartbeats::Sessions;
use lineage::Lineage;
pub use metrics::{ControllerMetrics, ElectionCause};
use restored::{RECOVERY, Recovery, Restore};
use unclean::Survey;
use writes::{Waiter, Write, Writes};

const MS: u64 = 1_000_000;
/// How long a new controller waits for the previous controller's broker, and for brokers that could lead nothing.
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
    /// How long a preferred replica must be in the ISR before it gets the leadership back; 0 disables this.
    pub rebalance_ms: u64,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            session_ms: 3_000,
            defaults: TopicSettings::default(),
            partitions: 1,
            limits: TopicLimits::default(),
            replication_factor: 0,
            recovery_wait_ms: 30_000,
            rebalance_ms: 300_000,
        }
    }
}

/// An input to the controller.
#[derive(Debug)]
pub enum Event {
    /// Time passed. Must be delivered several times per session timeout.
    Tick,
    /// A request from a broker or client. `fresh` is a random id for a topic that it may create.
    Request {
        call: u64,
        request: Box<Request<BufSlice>>,
        fresh: TopicId,
    },
    /// The connection of a broker's session closed.
    Hung { node: u32, generation: u64 },
    /// The result of [`Effect::Probe`]: the port of this broker incarnation refuses connections.
    Refused { node: u32, generation: u64 },
    /// The store has lost writes of this term: it was restored from a backup. The driver checks [`LAST_WRITE`](crate::core::metadata::records::LAST_WRITE)
    /// before each commit, and from now on discards the transactions that write it.
    Restored,
    /// The result of [`Effect::Commit`].
    Committed {
        write: u64,
        result: Result<Commit, MetadataError>,
    },
}

/// What the driver must do.
#[derive(Debug)]
pub enum Effect {
    /// Send the response to a request.
    Answer {
        call: u64,
        response: Box<Response<BufSlice>>,
    },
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
    /// A write of the topic's own record is in flight.
    busy: bool,
}

/// The state of the controller during one term.
#[derive(Debug)]
pub struct Controller {
    settings: Settings,
    epoch: ControllerEpoch,
    brokers: Brokers,
    defaults: ClusterDefaults,
    topics: BTreeMap<TopicId, StoredTopic>,
    names: BTreeMap<String, TopicId>,
    deletions: BTreeMap<TopicId, Deletion>,
    changes: Changes,
    sessions: Sessions,
    /// Chunks whose records must be recomputed.
    dirty: BTreeSet<ChunkId>,
    isr_requests: BTreeMap<PartitionId, IsrChangeRequest>,
    requested_elections: BTreeMap<PartitionId, RequestedElection>,
    dropped: BTreeMap<PartitionId, Vec<u32>>,
    /// Requested reassignment targets. An empty target cancels the reassignment.
    moves: BTreeMap<PartitionId, Vec<u32>>,
    surveys: BTreeMap<PartitionId, Survey>,
    /// Results of log comparisons that are not written yet.
    verdicts: BTreeMap<PartitionId, Verdict>,
    /// Leaderless partitions that may need a log comparison, and when the wait for missing replicas ends.
    leaderless: BTreeMap<PartitionId, u64>,
    writes: Writes,
    waiters: Vec<Waiter>,
    /// Admin requests that wait for the takeover to complete or for a conflicting write.
    delayed: Vec<(u64, Request<BufSlice>, TopicId)>,
    metrics: ControllerMetrics,
    began_at: u64,
    stepped_at: u64,
    /// The takeover is complete: every registered broker has sent a heartbeat or timed out. Nothing is decided before.
    has_taken_over: bool,
    /// See [`Controller::doubt`].
    previous_controller: Option<u32>,
    /// The revision of the last change, and its monotonic time.
    changed: (u64, u64),
    /// Some broker still runs its registered incarnation, so the whole cluster was not down.
    has_survivor: bool,
    /// Such a broker has unverified replicas: it may have lost records in a power cut.
    has_unverified_survivor: bool,
    /// Brokers that were a leader, an ISR member or an eligible replica when the term began.
    candidate_brokers: BTreeSet<u32>,
    balance: Balance,
    shortfalls: shortfall::Shortfalls,
    /// The store is full; writes pause until this time.
    paused_until: u64,
    /// Bytes per second that each broker may send to replicas outside the ISR; 0 leaves it to the broker's setting.
    throttle: u64,
    /// The stored epoch floors from the last restore.
    restored: RestoredRecord,
    /// The store's revisions at the start of this term and at its latest write.
    start_revision: Version,
    latest_revision: Version,
    lineage: Lineage,
    recovery: Recovery,
    /// Set once a restore is detected. This term then only reconciles the metadata and resigns.
    restore: Option<Restore>,
    /// The restore happened during this term.
    has_lost_writes: bool,
    /// Records from the backup still name leaders, so brokers get no metadata.
    has_restored_records: bool,
    /// Changes whose commit completed in the last step.
    decisions: Vec<(PartitionId, crate::core::timeline::Change)>,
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
        let lineage = Lineage::begin(&records, epoch, now.wall_ms)?;
        let mut controller = Controller {
            defaults: ClusterDefaults::new(settings.defaults.clone()),
            settings,
            epoch,
            brokers: Brokers::default(),
            topics: BTreeMap::new(),
            names: BTreeMap::new(),
            deletions: BTreeMap::new(),
            changes: Changes::default(),
            sessions: Sessions::default(),
            dirty: BTreeSet::new(),
            isr_requests: BTreeMap::new(),
            requested_elections: BTreeMap::new(),
            dropped: BTreeMap::new(),
            moves: BTreeMap::new(),
            surveys: BTreeMap::new(),
            verdicts: BTreeMap::new(),
            leaderless: BTreeMap::new(),
            writes: Writes::new(lineage.term()),
            waiters: Vec::new(),
            delayed: Vec::new(),
            metrics: ControllerMetrics::default(),
            began_at: now.mono,
            stepped_at: now.mono,
            has_taken_over: false,
            previous_controller: None,
            changed: (0, 0),
            has_survivor: false,
            has_unverified_survivor: false,
            candidate_brokers: BTreeSet::new(),
            balance: Balance::default(),
            shortfalls: shortfall::Shortfalls::default(),
            paused_until: 0,
            throttle: 0,
            restored: RestoredRecord::default(),
            start_revision: Version(u64::MAX),
            latest_revision: Version(0),
            lineage,
            recovery: Recovery::default(),
            restore: None,
            has_lost_writes: false,
            has_restored_records: false,
            decisions: Vec::new(),
            is_term_over: false,
        };
        controller.load(records, out)?;
        controller.has_restored_records = controller.has_records_below_floor();
        let unheard = controller.brokers.unheard();
        out.extend(unheard.map(|broker| Effect::Probe {
            broker: broker.info.clone(),
        }));
        Ok(controller)
    }

    fn load(&mut self, records: Vec<(String, Versioned)>, out: &mut Outbox) -> Result<(), MetadataError> {
        let mut chunks: BTreeMap<ChunkId, (Version, Vec<PartitionRecord>)> = BTreeMap::new();
        for (key, found) in &records {
            let value = &found.value;
            if let Some(node) = key.strip_prefix(BROKERS) {
                let record: BrokerRecord = decode(key, value)?;
                if let Ok(node) = node.parse() {
                    self.defaults.set(node, decode(key, value)?);
                    self.brokers.load(node, record, found.version);
                }
            } else if let Some(id) = key.strip_prefix(TOMBSTONES) {
                let record: Tombstone = decode(key, value)?;
                self.deletions.insert(topic_id(key, id)?, Deletion::of(record));
            } else if let Some((id, chunk)) = key.strip_prefix(PARTITIONS).and_then(|at| at.split_once('/')) {
                let record: PartitionChunk = decode(key, value)?;
                let at = (topic_id(key, id)?, chunk.parse().unwrap_or(u32::MAX));
                chunks.insert(at, (found.version, record.partitions));
            } else if key == RESTORED {
                self.restored = decode(key, value)?;
            } else if key == RECOVERY {
                self.recovery = decode(key, value)?;
                if self.recovery.merged_at == 0 {
                    self.recovery.merged_at = found.version.0;
                }
            } else if key == THROTTLE {
                self.throttle = decode::<ThrottleRecord>(key, value)?.bytes_per_second;
            }
        }
        self.exempt_former_members();
        for (key, found) in &records {
            if let Some(name) = key.strip_prefix(TOPICS) {
                self.load_topic(key, name, found, &mut chunks)?;
            }
        }
        let partitions = self.topics.values().flat_map(|stored| &stored.topic.partitions);
        let candidates =
            partitions.flat_map(|record| record.leader.iter().chain(&record.isr).chain(&record.eligible));
        self.candidate_brokers = candidates.copied().collect();
        self.changes.note(Item::Brokers);
        let gone: Vec<TopicId> = self.deletions.keys().copied().collect();
        gone.into_iter()
            .for_each(|id| self.changes.note(Item::Deleted(id)));
        // Chunks left by an interrupted topic creation or tombstone removal.
        let orphans = chunks
            .into_iter()
            .filter(|((id, _), _)| !self.deletions.contains_key(id));
        let then = Write::Lineage(orphans.map(|(at, _)| at).collect());
        self.writes.commit(self.lineage.transaction(), then, out);
        Ok(())
    }

    fn load_topic(
        &mut self,
        key: &str,
        name: &str,
        found: &Versioned,
        chunks: &mut BTreeMap<ChunkId, (Version, Vec<PartitionRecord>)>,
    ) -> Result<(), MetadataError> {
        let record: TopicRecord = decode(key, &found.value)?;
        let id = topic_id(key, &record.id)?;
        let (mut versions, mut partitions) = (Vec::new(), Vec::new());
        for chunk in 0..record.partitions.div_ceil(CHUNK) {
            let (version, records) = chunks.remove(&(id, chunk)).unwrap_or_default();
            versions.push(version);
            partitions.extend(records);
        }
        if partitions.len() != record.partitions as usize {
            return Err(MetadataError::Damaged {
                key: key.to_owned(),
                reason: format!(
                    "{} partitions expected, {} found",
                    record.partitions,
                    partitions.len()
                ),
            });
        }
        self.add_topic(StoredTopic {
            topic: Topic {
                id,
                name: name.to_owned(),
                settings: record.settings.over(self.defaults.agreed()),
                config: record.settings,
                partitions,
            },
            created_ms: record.created_ms,
            version: found.version,
            chunks: versions,
            busy: false,
        });
        Ok(())
    }

    /// Adds a committed topic.
    fn add_topic(&mut self, mut stored: StoredTopic) {
        // The defaults may have changed while it was written.
        stored.topic.settings = stored.topic.config.over(self.defaults.agreed());
        let id = stored.topic.id;
        self.changes.note(Item::Topic(id));
        for (index, record) in (0u32..).zip(&stored.topic.partitions) {
            let at = PartitionId { topic: id, index };
            self.changes.note(Item::Partition(at));
            self.balance.track(self.stepped_at, at, record);
        }
        self.names.insert(stored.topic.name.clone(), id);
        self.topics.insert(id, stored);
    }

    /// Starts the takeover's timeouts now, so that the time spent loading records does not count against the brokers.
    pub(crate) fn start_timeouts(&mut self, now: Now) {
        (self.began_at, self.stepped_at) = (now.mono, now.mono);
    }

    /// Names the previous controller's broker. It is probably dead, so the takeover waits only briefly for it.
    pub fn doubt(&mut self, node: u32) {
        self.previous_controller = Some(node);
    }

    /// Sets the store's revision at the start of this term. A broker that saw a later one before this term reveals a
    /// restore.
    pub fn begins_at(&mut self, revision: Version) {
        (self.start_revision, self.latest_revision) = (revision, revision);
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

    /// Whether the takeover is complete: every registered broker has sent a heartbeat or timed out.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.has_taken_over
    }

    /// The number of brokers that have not reported since the metadata was restored.
    pub(crate) fn unreconciled(&self) -> u32 {
        self.notice().unreconciled
    }

    /// Brokers in session.
    pub fn live(&self) -> impl Iterator<Item = &BrokerInfo> {
        self.brokers.live().map(|broker| &broker.info)
    }

    /// Elections and ISR changes whose commit completed in the last step, without timestamps.
    pub(crate) fn take_decisions(&mut self) -> Vec<(PartitionId, crate::core::timeline::Change)> {
        std::mem::take(&mut self.decisions)
    }

    /// The metrics of this term.
    #[must_use]
    pub fn figures(&self) -> ControllerMetrics {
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
    pub fn step(&mut self, now: Now, event: Event, out: &mut Outbox) {
        self.decisions.clear();
        if self.is_term_over {
            return;
        }
        let pause = now.mono.saturating_sub(self.stepped_at);
        if pause > MAX_STEP_GAP_NS {
            tracing::warn!(
                ms = pause / MS,
                "the controller was paused; extending broker sessions"
            );
            self.brokers.extend_sessions(pause);
        }
        self.stepped_at = now.mono;
        match event {
            Event::Tick => {}
            Event::Request { call, request, fresh } => self.on_request(now, call, *request, fresh, out),
            Event::Hung { node, generation } => self.probe(node, generation, out),
            Event::Refused { node, generation } => self.mark_dead(node, generation),
            Event::Restored if canary::has(Canary::BackupUnnoticed) => {}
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
        if self.restore.is_some() {
            return self.reconcile(now.mono, out);
        }
        for (call, request, fresh) in std::mem::take(&mut self.delayed) {
            self.on_admin_request(now, call, request, fresh, out);
        }
        self.expire_sessions(now.mono, out);
        self.try_complete_takeover(now.mono, out);
        if self.is_term_over {
            return;
        }
        self.rebalance(now.mono);
        self.make_up_shortfalls(now.mono, out);
        self.survey_leaderless(now.mono);
        self.end_surveys(now.mono);
        self.write_records(out);
        self.finish_waiters(out);
        self.remove_tombstones(out);
        self.try_complete_recovery(out);
        self.count_reconciled(out);
        if self.changed.0 != self.changes.last() {
            self.changed = (self.changes.last(), now.mono);
        }
        self.complete_heartbeats(now.mono, out);
    }

    fn on_request(
        &mut self,
        now: Now,
        call: u64,
        request: Request<BufSlice>,
        fresh: TopicId,
        out: &mut Outbox,
    ) {
        match request {
            Request::Session(request) => self.on_heartbeat(now.mono, call, request, out),
            other => self.on_admin_request(now, call, other, fresh, out),
        }
    }

    fn session_ns(&self) -> u64 {
        self.settings.session_ms * MS
    }

    /// A feature in use that a broker at `level` lacks.
    fn feature_above(&self, level: FeatureLevel) -> Option<&'static str> {
        if level < FeatureLevel::GROUPS && self.names.contains_key(crate::core::group::topic::NAME) {
            return Some("consumer groups");
        }
        let mut policies = self.topics.values().map(|stored| stored.topic.config.cleanup());
        (level < FeatureLevel::COMPACTION && policies.any(|policy| policy != Cleanup::DELETE))
            .then_some("compaction")
    }

    fn on_heartbeat(&mut self, now: u64, call: u64, request: Box<SessionRequest>, out: &mut Outbox) {
        let node = request.broker.node.0;
        if let Err(refusal) = self.check_history(now, &request) {
            return respond(call, Response::Refused(refusal), out);
        }
        let level = FeatureLevel::of(request.lives.last().copied().unwrap_or(0));
        if let Some(feature) = self.feature_above(level) {
            let message =
                format!("the cluster uses {feature}, which the release on node {node} lacks; upgrade it");
            let refusal = Refusal::because(crate::protocol::error::WireError::UnsupportedVersion, message);
            return respond(call, Response::Refused(refusal), out);
        }
        self.metrics.returned_brokers += u64::from(self.brokers.was_declared_dead(&request));
        match self.brokers.on_heartbeat(now, self.session_ns(), &request) {
            HeartbeatOutcome::Refused(error, why) => {
                let refusal = Refusal::because(error, why);
                respond(call, Response::Refused(refusal), out);
                return;
            }
            HeartbeatOutcome::Known => {
                if request.rebooted {
                    // The previous controller may have failed before it finished comparing these logs.
                    self.mark_replicas_unverified(node, |record| {
                        record.eligible.contains(&node)
                            || (record.leader.is_none() && is_candidate(record, node))
                    });
                }
                self.has_survivor = true;
                self.has_unverified_survivor |= self.brokers.has_unverified_replicas(node);
                self.on_broker_changed(node);
            }
            HeartbeatOutcome::Repeated { changed: true } => self.on_broker_changed(node),
            HeartbeatOutcome::Repeated { changed: false } => {}
            HeartbeatOutcome::New => {
                self.on_new_incarnation(node);
                if request.rebooted {
                    tracing::info!(
                        node,
                        "no clean shutdown: its replicas lead only after catching up, or after a comparison with the other eligible ones"
                    );
                    self.mark_replicas_unverified(node, |record| record.replicas.contains(&node));
                }
            }
        }
        self.apply_profile(node, Profile::reported(&request.ends));
        for wanted in &request.wanted {
            let isr_request = IsrChangeRequest {
                from: node,
                leader_epoch: wanted.leader_epoch,
                partition_epoch: wanted.partition_epoch,
                isr: wanted
                    .isr
                    .iter()
                    .map(|member| (member.node.0, member.generation))
                    .collect(),
            };
            self.isr_requests.insert(wanted.partition, isr_request);
            self.dirty.insert(chunk_of(wanted.partition));
        }
        for dropped in &request.dropped {
            self.on_dropped(node, dropped);
        }
        self.on_log_reports(node, &request.ends);
        self.park(now, call, &request, out);
    }

    /// Applies a broker's defaults and limits to all topics, if they change anything.
    fn apply_profile(&mut self, node: u32, profile: Profile) {
        if !self.defaults.set(node, profile) {
            return;
        }
        for (id, stored) in &mut self.topics {
            stored.topic.settings = stored.topic.config.over(self.defaults.agreed());
            self.changes.note(Item::Topic(*id));
            self.dirty
                .extend((0..stored.chunks.len() as u32).map(|chunk| (*id, chunk)));
        }
    }

    /// Handles a new incarnation. It is admitted only after the partitions that it led have new leader epochs and it
    /// has left every ISR for which it may lack data.
    fn on_new_incarnation(&mut self, node: u32) {
        let hosted = self.partitions_where(|record| record.replicas.contains(&node));
        self.discard_comparisons(&hosted);
        let needs_epoch = match self.brokers.is_rewound(node) {
            true => hosted,
            false => self.partitions_where(|record| record.leader == Some(node)),
        };
        self.brokers.require_new_epochs(node, needs_epoch.into_iter());
        let chunks = self.mark_broker_dirty(node);
        self.waiters.retain(|waiter| !waiter.admits(node));
        self.waiters.push(Waiter::admission(node, chunks));
    }

    /// Marks a broker's replicas of these partitions as unverified, where there are others to verify them against.
    fn mark_replicas_unverified(&mut self, node: u32, concerned: impl Fn(&PartitionRecord) -> bool) {
        if !canary::has(Canary::CutReplicaLeads) && !canary::has(Canary::LastBackLeads) {
            let partitions = self.partitions_where(|record| record.replicas.len() > 1 && concerned(record));
            self.brokers.mark_unverified(node, partitions.into_iter());
        }
    }

    fn partitions_where(&self, matches: impl Fn(&PartitionRecord) -> bool) -> Vec<PartitionId> {
        let found = self.topics().flat_map(|topic| {
            let records = (0u32..)
                .zip(&topic.partitions)
                .filter(|(_, record)| matches(record));
            records.map(|(index, _)| PartitionId {
                topic: topic.id,
                index,
            })
        });
        found.collect()
    }

    /// Handles a broker that is in session again or has reported a new state.
    pub(in crate::core::controller) fn on_broker_changed(&mut self, node: u32) {
        self.changes.note(Item::Brokers);
        self.mark_broker_dirty(node);
        for (id, deletion) in &mut self.deletions {
            if deletion.on_broker_returned(node) {
                self.changes.note(Item::Deleted(*id));
            }
        }
    }

    /// Marks the chunks that involve a broker as dirty, and returns them.
    fn mark_broker_dirty(&mut self, node: u32) -> BTreeSet<ChunkId> {
        let mut chunks = BTreeSet::new();
        for stored in self.topics.values() {
            for (chunk, records) in (0u32..).zip(stored.topic.partitions.chunks(CHUNK as usize)) {
                let concerned = |record: &PartitionRecord| {
                    record.replicas.contains(&node)
                        || record.leader == Some(node)
                        || record.dropping.contains(&node)
                };
                if records.iter().any(concerned) {
                    chunks.insert((stored.topic.id, chunk));
                }
            }
        }
        self.dirty.extend(&chunks);
        chunks
    }

    fn probe(&mut self, node: u32, generation: u64, out: &mut Outbox) {
        if let Some(broker) = self.brokers.disconnect(node, generation) {
            out.push(Effect::Probe {
                broker: broker.clone(),
            });
        }
    }

    fn mark_dead(&mut self, node: u32, generation: u64) {
        if !self.brokers.mark_dead(node, generation) {
            return;
        }
        self.metrics.lost_brokers += 1;
        self.sessions.forget(node);
        self.waiters.retain(|waiter| !waiter.admits(node));
        self.changes.note(Item::Brokers);
        self.mark_broker_dirty(node);
        for deletion in self.deletions.values_mut() {
            deletion.on_broker_lost(node);
        }
    }

    /// Declares brokers dead whose session has timed out, or resigns if this controller may be the one that is cut off.
    fn expire_sessions(&mut self, now: u64, out: &mut Outbox) {
        let expired = self.brokers.expired(now.saturating_sub(self.session_ns()));
        if expired.is_empty() {
            return;
        }
        if self.has_taken_over && self.is_cut_off(now) {
            self.resign_as_isolated(out);
            return;
        }
        expired
            .into_iter()
            .for_each(|(node, generation)| self.mark_dead(node, generation));
    }

    /// Whether fewer than half of the expected brokers are sending heartbeats. Brokers that are cut off together stop
    /// within one heartbeat interval of each other, so half a session timeout of silence is enough here.
    fn is_cut_off(&self, now: u64) -> bool {
        let since = now.saturating_sub(self.session_ns() / 2);
        self.brokers.hears_minority(since, &self.absent_brokers()) && !canary::has(Canary::DecidesAlone)
    }

    /// Resigns in favor of a node that may reach more brokers.
    ///
    /// A controller that reaches only the store would otherwise move all partitions to its own broker, and writes that
    /// need two replicas would fail although the other brokers are healthy. No broker is evicted: the next term gives
    /// each a new timeout. That term proceeds with the brokers that it hears, however few, so the role does not keep
    /// rotating.
    fn resign_as_isolated(&mut self, out: &mut Outbox) {
        self.is_term_over = true;
        let why = "no heartbeats from most brokers; resigning".to_owned();
        out.push(Effect::StandBack { why });
    }

    /// Completes the takeover once it is known which brokers are alive. After a full outage it waits up to a session
    /// timeout for missing brokers; otherwise the first one back would lead everything.
    ///
    /// A dead host neither sends heartbeats nor refuses connections, so it costs a session timeout. The controller
    /// waits because the broker may be alive and would lose its partitions. A broker that is no leader, ISR member or
    /// eligible replica has none to lose, and gets only [`SHORT_SESSION_NS`]. Otherwise one long-dead host would delay
    /// every controller failover. If it is merely late, it rejoins like any returning broker. It cannot lead anything
    /// that the records omit, because they are read after the previous term's last write.
    fn try_complete_takeover(&mut self, now: u64, out: &mut Outbox) {
        if self.has_taken_over || !self.lineage.is_stored() || self.is_term_over {
            return;
        }
        // After a cluster-wide power cut, the first broker back may have lost records that its disk had acknowledged.
        // It must not lead alone while brokers with longer logs are still starting.
        let has_survivor = self.has_survivor && !self.has_unverified_survivor;
        let is_short_wait_over = now >= self.began_at + SHORT_SESSION_NS;
        let could_lead = |node: u32| !has_survivor || self.candidate_brokers.contains(&node);
        let all_heard = {
            let mut unheard = self.brokers.unheard().map(|broker| broker.info.node.0);
            unheard.all(|node| {
                is_short_wait_over && (Some(node) == self.previous_controller || !could_lead(node))
            })
        };
        let late = now >= self.began_at + self.session_ns();
        if !late && !(all_heard && (has_survivor || !self.brokers.has_dead_broker())) {
            return;
        }
        // Not even the local broker has reached this controller. Proceeding would leave every partition without a
        // leader.
        if !self.brokers.has_any_heartbeat() {
            if late {
                self.resign_as_isolated(out);
            }
            return;
        }
        self.has_taken_over = true;
        let unheard = self.brokers.unheard();
        let unheard: Vec<_> = unheard
            .map(|broker| (broker.info.node.0, broker.info.generation))
            .collect();
        unheard
            .into_iter()
            .for_each(|(node, generation)| self.mark_dead(node, generation));
        for stored in self.topics.values() {
            let chunks = 0..stored.chunks.len() as u32;
            self.dirty.extend(chunks.map(|chunk| (stored.topic.id, chunk)));
        }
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
