//! The controller of a cluster: it decides which broker leads what, and nobody else does.
//!
//! Plain code: [`Controller::step`] takes an [`Event`] and leaves [`Effect`]s. It is the only writer of the cluster's records while
//! its term lasts; each transaction is guarded by the term, so a controller that was replaced without knowing changes nothing.
//!
//! - Records of partitions are never changed step by step. What happened marks the chunks that it concerns; [`election`] tells what
//!   their records should be, and that is written. While a chunk is on its way to the store it waits, and everything that
//!   happens meanwhile is one change.
//! - Only what the store holds is told: a broker never hears of a decision that could be lost.
//! - A commit whose outcome is not known ends the term. The next one begins with what the store says.

mod answers;
mod balance;
mod brokers;
mod causes;
mod changes;
mod comparison;
pub mod defaults;
mod deletion;
pub mod election;
pub mod exhaustion;
mod figures;
pub(crate) mod history;
mod lineage;
mod merge;
pub mod partition_machine;
mod placement;
pub mod records;
pub mod replica_machine;
pub(crate) mod restored;
mod shortfall;
mod state;
pub mod suspects;
#[cfg(test)]
mod tests;
mod topics;
mod unclean;
mod upkeep;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::types::{Now, PartitionId, TopicId};

use crate::canary::{self, Canary};
use crate::config::TopicSettings;
use crate::config::compaction::Cleanup;
use crate::features::FeatureLevel;
use crate::metadata::catalog::{Topic, TopicLimits};
use crate::metadata::records::{
    BROKERS, BrokerRecord, CHUNK, PARTITIONS, PartitionChunk, PartitionRecord, RESTORED, RestoredRecord,
    THROTTLE, TOMBSTONES, TOPICS, ThrottleRecord, Tombstone, TopicRecord, decode, topic_id,
};
use crate::metadata::{Commit, ControllerEpoch, MetadataError, Transaction, Version, Versioned};
use crate::native::{BrokerInfo, Refusal, Request, Response, SessionRequest};
use answers::Sessions;
use balance::Balance;
use brokers::{Brokers, Heard};
use changes::{Changes, Item};
use comparison::{Verdict, is_candidate};
use defaults::{ClusterDefaults, Profile};
use deletion::Deletion;
use election::{Wanted, Wish};
pub use figures::{Figures, Occasion};
use lineage::Lineage;
use restored::{RECOVERY, Recovery, Restore};
use unclean::Survey;
use writes::{Waiter, Write, Writes};

const MS: u64 = 1_000_000;
/// The broker of the last controller has so long to speak, and so has one that nothing depends on.
pub(crate) const HASTE_NS: u64 = 500 * MS;
/// A controller that was not stepped for longer could not hear anybody.
const DEAF_NS: u64 = 500 * MS;

/// What a controller goes by.
#[derive(Debug, Clone)]
pub struct Settings {
    /// A broker that says nothing for so long is gone.
    pub session_ms: u64,
    /// Defaults of topics.
    pub defaults: TopicSettings,
    /// Partitions of a topic created without a count.
    pub partitions: u32,
    /// What topics may have at most.
    pub limits: TopicLimits,
    /// Replicas of a topic created without a number; 0 is three, or as many as there are brokers.
    pub replication_factor: u16,
    /// A partition whose newest records were lost everywhere waits so long for the rest of its replicas.
    pub recovery_wait_ms: u64,
    /// Preferred leaders get their partitions back when they have been in sync for so long; 0 is never.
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

/// What happens to a controller.
#[derive(Debug)]
pub enum Event {
    /// Time passed. It has to come several times in a session's time.
    Tick,
    /// A broker or a client asks. `fresh` is a random id for what the request may create.
    Request {
        call: u64,
        request: Box<Request<BufSlice>>,
        fresh: TopicId,
    },
    /// The connection with the session of a broker ended.
    Hung { node: u32, generation: u64 },
    /// The answer to [`Effect::Probe`]: nobody listens where this life of the broker did.
    Refused { node: u32, generation: u64 },
    /// The store has lost writes of this term: it was restored from a backup. The driver checks [`LAST_WRITE`](crate::metadata::records::LAST_WRITE)
    /// before each commit, and from now on discards the transactions that write it.
    Restored,
    /// The answer to [`Effect::Commit`].
    Committed {
        write: u64,
        result: Result<Commit, MetadataError>,
    },
}

/// What the driver must do.
#[derive(Debug)]
pub enum Effect {
    /// Answer a request.
    Answer {
        call: u64,
        response: Box<Response<BufSlice>>,
    },
    /// Commit a transaction, guarded by this term.
    Commit { write: u64, transaction: Transaction },
    /// Find out whether the process of a broker is there at all.
    Probe { broker: BrokerInfo },
    /// The term is over: begin another one from the records.
    Resign { why: String },
    /// The same, but others first: they may hear more brokers than this node does.
    StandBack { why: String },
}

/// In the order they were decided.
pub type Outbox = Vec<Effect>;

/// Place of a record with up to [`CHUNK`] partitions.
type ChunkId = (TopicId, u32);

fn chunk_of(at: PartitionId) -> ChunkId {
    (at.topic, at.index / CHUNK)
}

/// A topic as the store has it.
#[derive(Debug, Clone)]
struct Held {
    topic: Topic,
    created_ms: i64,
    version: Version,
    /// Versions of its partitions' records.
    chunks: Vec<Version>,
    /// A change of the topic's own record is on its way.
    busy: bool,
}

/// A controller in its term.
#[derive(Debug)]
pub struct Controller {
    settings: Settings,
    epoch: ControllerEpoch,
    brokers: Brokers,
    defaults: ClusterDefaults,
    topics: BTreeMap<TopicId, Held>,
    names: BTreeMap<String, TopicId>,
    deletions: BTreeMap<TopicId, Deletion>,
    changes: Changes,
    sessions: Sessions,
    /// Chunks whose records may not be what they should be.
    dirty: BTreeSet<ChunkId>,
    wishes: BTreeMap<PartitionId, Wish>,
    wanted: BTreeMap<PartitionId, Wanted>,
    dropped: BTreeMap<PartitionId, Vec<u32>>,
    /// Where partitions shall be; nowhere takes a move back.
    moves: BTreeMap<PartitionId, Vec<u32>>,
    surveys: BTreeMap<PartitionId, Survey>,
    /// Results of log comparisons that are not written yet.
    fullest: BTreeMap<PartitionId, Verdict>,
    /// Partitions that nobody leads though their topic would have anybody, and when that comes to pass.
    leaderless: BTreeMap<PartitionId, u64>,
    writes: Writes,
    waiters: Vec<Waiter>,
    /// Requests for topics that something is being written of.
    delayed: Vec<(u64, Request<BufSlice>, TopicId)>,
    figures: Figures,
    began_at: u64,
    stepped_at: u64,
    /// Until all known brokers were heard, or had their chance, nothing is decided.
    settled: bool,
    /// See [`Controller::doubt`].
    doubted: Option<u32>,
    /// Revision of the last change, and the mono time when it was new.
    changed: (u64, u64),
    /// A broker goes on in the life that the records know: not everybody was down.
    warm: bool,
    /// One does, but may have lost something with its power, and nobody has led that since.
    in_doubt: bool,
    /// Brokers that lead, or could lead, something by the records that the term began with.
    placed: BTreeSet<u32>,
    balance: Balance,
    shortfalls: shortfall::Shortfalls,
    /// Nothing is written before: the store has no room.
    paused_until: u64,
    /// Bytes per second that each broker sends to replicas outside the in-sync sets; 0 leaves it to them.
    throttle: u64,
    /// What is known of a restored store.
    restored: RestoredRecord,
    /// Revisions of the store: at which this term began, and of its latest write.
    since: Version,
    latest: Version,
    lineage: Lineage,
    recovery: Recovery,
    /// A restore was noticed in this term, which decides nothing more.
    restore: Option<Restore>,
    /// It happened in this term.
    has_lost_writes: bool,
    /// Records from the backup still name leaders, so brokers get no metadata.
    has_restored_records: bool,
    /// Changes that the last step saw committed.
    decisions: Vec<(PartitionId, crate::timeline::Change)>,
    over: bool,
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
            wishes: BTreeMap::new(),
            wanted: BTreeMap::new(),
            dropped: BTreeMap::new(),
            moves: BTreeMap::new(),
            surveys: BTreeMap::new(),
            fullest: BTreeMap::new(),
            leaderless: BTreeMap::new(),
            writes: Writes::new(lineage.term()),
            waiters: Vec::new(),
            delayed: Vec::new(),
            figures: Figures::default(),
            began_at: now.mono,
            stepped_at: now.mono,
            settled: false,
            doubted: None,
            changed: (0, 0),
            warm: false,
            in_doubt: false,
            placed: BTreeSet::new(),
            balance: Balance::default(),
            shortfalls: shortfall::Shortfalls::default(),
            paused_until: 0,
            throttle: 0,
            restored: RestoredRecord::default(),
            since: Version(u64::MAX),
            latest: Version(0),
            lineage,
            recovery: Recovery::default(),
            restore: None,
            has_lost_writes: false,
            has_restored_records: false,
            decisions: Vec::new(),
            over: false,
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
                    self.brokers.know(node, record, found.version);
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
        let partitions = self.topics.values().flat_map(|held| &held.topic.partitions);
        let places =
            partitions.flat_map(|record| record.leader.iter().chain(&record.isr).chain(&record.eligible));
        self.placed = places.copied().collect();
        self.changes.note(Item::Brokers);
        let gone: Vec<TopicId> = self.deletions.keys().copied().collect();
        gone.into_iter().for_each(|id| self.changes.note(Item::Gone(id)));
        // What a topic that was being made, or a deletion that was being finished, left behind.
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
        self.hold(Held {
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

    /// A topic is there from now on.
    fn hold(&mut self, mut held: Held) {
        // The defaults may have changed while it was written.
        held.topic.settings = held.topic.config.over(self.defaults.agreed());
        let id = held.topic.id;
        self.changes.note(Item::Topic(id));
        for (index, record) in (0u32..).zip(&held.topic.partitions) {
            let at = PartitionId { topic: id, index };
            self.changes.note(Item::Partition(at));
            self.balance.saw(self.stepped_at, at, record);
        }
        self.names.insert(held.topic.name.clone(), id);
        self.topics.insert(id, held);
    }

    /// Brokers can reach it from now on: loading the records does not count against their time to be heard.
    pub(crate) fn listens_from(&mut self, now: Now) {
        (self.began_at, self.stepped_at) = (now.mono, now.mono);
    }

    /// The last controller ran on this broker, and is gone or silent: it has less time to speak than the others.
    pub fn doubt(&mut self, node: u32) {
        self.doubted = Some(node);
    }

    /// Where the store stood when this term began: whatever later revision a broker heard of before it heard of this term, the store has forgotten.
    pub fn begins_at(&mut self, revision: Version) {
        (self.since, self.latest) = (revision, revision);
    }

    /// Its epoch.
    #[must_use]
    pub fn epoch(&self) -> ControllerEpoch {
        self.epoch
    }

    /// The record of a partition, as the store has it.
    #[must_use]
    pub fn record(&self, at: PartitionId) -> Option<&PartitionRecord> {
        let held = self.topics.get(&at.topic)?;
        held.topic.partitions.get(at.index as usize)
    }

    /// Every topic, as the store has it.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values().map(|held| &held.topic)
    }

    /// Whether it decides: all known brokers were heard, or had their chance.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.settled
    }

    /// Brokers that have not been heard since the metadata was restored.
    pub(crate) fn unreconciled(&self) -> u32 {
        self.notice().unreconciled
    }

    /// Brokers in session.
    pub fn live(&self) -> impl Iterator<Item = &BrokerInfo> {
        self.brokers.live().map(|broker| &broker.info)
    }

    /// Elections and ISR changes that the last step saw committed, without their time.
    pub(crate) fn take_decisions(&mut self) -> Vec<(PartitionId, crate::timeline::Change)> {
        std::mem::take(&mut self.decisions)
    }

    /// Counts of this term.
    #[must_use]
    pub fn figures(&self) -> Figures {
        let partitions = self.topics.values().flat_map(|held| &held.topic.partitions);
        Figures {
            offline_partitions: partitions.filter(|record| record.leader.is_none()).count() as u64,
            deletions_pending: self
                .deletions
                .values()
                .filter(|deletion| !deletion.is_done())
                .count() as u64,
            commits_in_flight: self.writes.in_flight() as u64,
            illegal_transitions: self.figures.illegal_transitions
                + self.deletions.values().map(Deletion::refused).sum::<u64>(),
            ..self.figures
        }
    }

    /// Takes an event.
    pub fn step(&mut self, now: Now, event: Event, out: &mut Outbox) {
        self.decisions.clear();
        if self.over {
            return;
        }
        let pause = now.mono.saturating_sub(self.stepped_at);
        if pause > DEAF_NS {
            tracing::warn!(
                ms = pause / MS,
                "the controller was paused; extending broker sessions"
            );
            self.brokers.excuse(pause);
        }
        self.stepped_at = now.mono;
        match event {
            Event::Tick => {}
            Event::Request { call, request, fresh } => self.on_request(now, call, *request, fresh, out),
            Event::Hung { node, generation } => self.probe(node, generation, out),
            Event::Refused { node, generation } => self.lose(node, generation),
            Event::Restored if canary::has(Canary::BackupUnnoticed) => {}
            Event::Restored => self.on_restored(out),
            // The scans below visit all pending partitions, which is quadratic if done per commit. The next tick does them.
            Event::Committed { write, result } if self.writes.is_burst() => {
                return self.on_committed(now, write, result, out);
            }
            Event::Committed { write, result } => self.on_committed(now, write, result, out),
        }
        if self.over {
            return;
        }
        if self.restore.is_some() {
            return self.reconcile(now.mono, out);
        }
        for (call, request, fresh) in std::mem::take(&mut self.delayed) {
            self.administer(now, call, request, fresh, out);
        }
        self.look_who_is_silent(now.mono, out);
        self.look_whether_settled(now.mono, out);
        if self.over {
            return;
        }
        self.rebalance(now.mono);
        self.make_up_shortfalls(now.mono, out);
        self.survey_leaderless(now.mono);
        self.end_surveys(now.mono);
        self.write_records(out);
        self.finish_waiters(out);
        self.bury(out);
        self.look_whether_restored(out);
        self.count_reconciled(out);
        if self.changed.0 != self.changes.last() {
            self.changed = (self.changes.last(), now.mono);
        }
        self.answer_sessions(now.mono, out);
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
            Request::Session(request) => self.on_session(now.mono, call, request, out),
            other => self.administer(now, call, other, fresh, out),
        }
    }

    fn session_ns(&self) -> u64 {
        self.settings.session_ms * MS
    }

    /// A feature in use that a broker at `level` lacks.
    fn feature_above(&self, level: FeatureLevel) -> Option<&'static str> {
        if level < FeatureLevel::GROUPS && self.names.contains_key(crate::group::topic::NAME) {
            return Some("consumer groups");
        }
        let mut policies = self.topics.values().map(|held| held.topic.config.cleanup());
        (level < FeatureLevel::COMPACTION && policies.any(|policy| policy != Cleanup::DELETE))
            .then_some("compaction")
    }

    fn on_session(&mut self, now: u64, call: u64, request: Box<SessionRequest>, out: &mut Outbox) {
        let node = request.broker.node.0;
        if let Err(refusal) = self.check_history(now, &request) {
            return answer(call, Response::Refused(refusal), out);
        }
        let level = FeatureLevel::of(request.lives.last().copied().unwrap_or(0));
        if let Some(feature) = self.feature_above(level) {
            let message =
                format!("the cluster uses {feature}, which the release on node {node} lacks; upgrade it");
            let refusal = Refusal::because(crate::error::WireError::UnsupportedVersion, message);
            return answer(call, Response::Refused(refusal), out);
        }
        self.figures.returned_brokers += u64::from(self.brokers.is_gone(&request));
        match self.brokers.hear(now, self.session_ns(), &request) {
            Heard::Refused(error, why) => {
                let refusal = Refusal::because(error, why);
                answer(call, Response::Refused(refusal), out);
                return;
            }
            Heard::Known => {
                if request.rebooted {
                    // The controller before may have ended while it compared them.
                    self.doubt_places(node, |record| {
                        record.eligible.contains(&node)
                            || (record.leader.is_none() && is_candidate(record, node))
                    });
                }
                self.warm = true;
                self.in_doubt |= self.brokers.is_in_doubt(node);
                self.came_back(node);
            }
            Heard::Again { changed: true } => self.came_back(node),
            Heard::Again { changed: false } => {}
            Heard::New => {
                self.arrive(node);
                if request.rebooted {
                    tracing::info!(
                        node,
                        "no clean shutdown: its replicas lead only after catching up, or after a comparison with the other eligible ones"
                    );
                    self.doubt_places(node, |record| record.replicas.contains(&node));
                }
            }
        }
        self.take_profile(node, Profile::reported(&request.ends));
        for wanted in &request.wanted {
            let wish = Wish {
                from: node,
                leader_epoch: wanted.leader_epoch,
                partition_epoch: wanted.partition_epoch,
                isr: wanted
                    .isr
                    .iter()
                    .map(|member| (member.node.0, member.generation))
                    .collect(),
            };
            self.wishes.insert(wanted.partition, wish);
            self.dirty.insert(chunk_of(wanted.partition));
        }
        for dropped in &request.dropped {
            self.on_dropped(node, dropped);
        }
        self.on_ends(node, &request.ends);
        self.park(now, call, &request, out);
    }

    /// Applies a broker's defaults and limits to all topics, if they change anything.
    fn take_profile(&mut self, node: u32, profile: Profile) {
        if !self.defaults.set(node, profile) {
            return;
        }
        for (id, held) in &mut self.topics {
            held.topic.settings = held.topic.config.over(self.defaults.agreed());
            self.changes.note(Item::Topic(*id));
            self.dirty
                .extend((0..held.chunks.len() as u32).map(|chunk| (*id, chunk)));
        }
    }

    /// A new life of a broker: what the last one led has to begin anew, and what it lost must be known first.
    fn arrive(&mut self, node: u32) {
        let hosted = self.partitions_where(|record| record.replicas.contains(&node));
        self.discard_comparisons(&hosted);
        let void = match self.brokers.is_rewound(node) {
            true => hosted,
            false => self.partitions_where(|record| record.leader == Some(node)),
        };
        self.brokers.depose(node, void.into_iter());
        let chunks = self.touch(node);
        self.waiters.retain(|waiter| !waiter.admits(node));
        self.waiters.push(Waiter::admission(node, chunks));
    }

    /// Marks a broker's replicas of these partitions as unverified, where there are others to verify them against.
    fn doubt_places(&mut self, node: u32, concerned: impl Fn(&PartitionRecord) -> bool) {
        if !canary::has(Canary::CutReplicaLeads) && !canary::has(Canary::LastBackLeads) {
            let partitions = self.partitions_where(|record| record.replicas.len() > 1 && concerned(record));
            self.brokers.doubt(node, partitions.into_iter());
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

    /// A broker is in session again, or stands otherwise than before.
    pub(in crate::controller) fn came_back(&mut self, node: u32) {
        self.changes.note(Item::Brokers);
        self.touch(node);
        for (id, deletion) in &mut self.deletions {
            if deletion.broker_came(node) {
                self.changes.note(Item::Gone(*id));
            }
        }
    }

    /// Something is different with a broker: its partitions are looked at.
    fn touch(&mut self, node: u32) -> BTreeSet<ChunkId> {
        let mut chunks = BTreeSet::new();
        for held in self.topics.values() {
            for (chunk, records) in (0u32..).zip(held.topic.partitions.chunks(CHUNK as usize)) {
                let concerned = |record: &PartitionRecord| {
                    record.replicas.contains(&node)
                        || record.leader == Some(node)
                        || record.dropping.contains(&node)
                };
                if records.iter().any(concerned) {
                    chunks.insert((held.topic.id, chunk));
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

    fn lose(&mut self, node: u32, generation: u64) {
        if !self.brokers.lose(node, generation) {
            return;
        }
        self.figures.lost_brokers += 1;
        self.sessions.forget(node);
        self.waiters.retain(|waiter| !waiter.admits(node));
        self.changes.note(Item::Brokers);
        self.touch(node);
        for deletion in self.deletions.values_mut() {
            deletion.broker_left(node);
        }
    }

    /// Loses brokers that say nothing.
    fn look_who_is_silent(&mut self, now: u64, out: &mut Outbox) {
        let silent = self.brokers.silent(now.saturating_sub(self.session_ns()));
        if silent.is_empty() {
            return;
        }
        if self.settled && self.is_cut_off(now) {
            self.stand_back(out);
            return;
        }
        silent
            .into_iter()
            .for_each(|(node, generation)| self.lose(node, generation));
    }

    /// Whether fewer than half of the brokers are heard that should be there. Those who fall silent together do so within the time between two
    /// signs of life, so who has said nothing for half a session's time counts as silent.
    fn is_cut_off(&self, now: u64) -> bool {
        let since = now.saturating_sub(self.session_ns() / 2);
        self.brokers.hears_few(since, &self.away()) && !canary::has(Canary::DecidesAlone)
    }

    /// Leaves the decision to a node that hears more brokers, if there is one. *The switch port of the controller's host fails, but not its way to the store. It
    /// would give all partitions to its own broker, and whoever wants two copies could write no more, though the others are all there.* Nothing
    /// is held against those that were not heard: the next term begins with time for everybody. It goes on with those that speak then, however few,
    /// so the office is not passed round.
    fn stand_back(&mut self, out: &mut Outbox) {
        self.over = true;
        let why = "no heartbeats from most brokers; resigning".to_owned();
        out.push(Effect::StandBack { why });
    }

    /// A term begins with a look at who lives. When everybody was down, those who come later have a moment to do so: else the
    /// first one would lead everything.
    ///
    /// A host that is gone without a word neither speaks nor refuses, and costs a session's time. It is waited for because its partitions
    /// would go to others though it may live. One that leads nothing, and is neither in sync nor eligible anywhere, has none: whether it
    /// lives changes no record. *Node 4 burned down last week and was replaced; each new controller would leave the partitions of the last
    /// one's host without a leader for 3 s.* So it gets no more than the time in which everybody who lives speaks; should it be late, it is
    /// taken in as one that was away. It leads nothing that the records do not know of: they are read after the last term's last write.
    fn look_whether_settled(&mut self, now: u64, out: &mut Outbox) {
        if self.settled || !self.lineage.is_stored() || self.over {
            return;
        }
        // Where the power went everywhere, those may be on their way back that have more: *node 3 lost what its disk had promised, and speaks; the others
        // just start again; it leads alone*.
        let warm = self.warm && !self.in_doubt;
        let hasty = now >= self.began_at + HASTE_NS;
        let has_place = |node: u32| !warm || self.placed.contains(&node);
        let all_heard = {
            let mut unheard = self.brokers.unheard().map(|broker| broker.info.node.0);
            unheard.all(|node| hasty && (Some(node) == self.doubted || !has_place(node)))
        };
        let late = now >= self.began_at + self.session_ns();
        if !late && !(all_heard && (warm || !self.brokers.is_anyone_gone())) {
            return;
        }
        // Not even this host's own broker has found its new controller: each partition would lose its leader.
        if !self.brokers.is_anyone_heard() {
            if late {
                self.stand_back(out);
            }
            return;
        }
        self.settled = true;
        let unheard = self.brokers.unheard();
        let unheard: Vec<_> = unheard
            .map(|broker| (broker.info.node.0, broker.info.generation))
            .collect();
        unheard
            .into_iter()
            .for_each(|(node, generation)| self.lose(node, generation));
        for held in self.topics.values() {
            let chunks = 0..held.chunks.len() as u32;
            self.dirty.extend(chunks.map(|chunk| (held.topic.id, chunk)));
        }
    }

    fn resign(&mut self, why: String, out: &mut Outbox) {
        self.over = true;
        out.push(Effect::Resign { why });
    }
}

fn answer(call: u64, response: Response<BufSlice>, out: &mut Outbox) {
    out.push(Effect::Answer {
        call,
        response: Box::new(response),
    });
}
