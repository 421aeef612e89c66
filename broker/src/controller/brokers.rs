//! The brokers of a cluster as its controller knows them: who lives, in which life, on which disk, and who may lead.
//!
//! A broker is in one [`Standing`]; [`Broker::enter`] is the one place that changes it. What a new life has lost is known only
//! while it arrives: when it is admitted, the records of its partitions say all that is left to know.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_engine::types::{LeaderEpoch, PartitionId, ShardId};

use crate::canary::Mutant;
use crate::error::WireError;
use crate::features::FeatureLevel;
use crate::metadata::Version;
use crate::metadata::records::BrokerRecord;
use crate::native::{BrokerInfo, DiskId, NodeId, SessionRequest};

/// How a broker stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Standing {
    /// The records speak of it; this controller has not heard of it.
    Known,
    /// A new life: its partitions are looked through before it hears anything.
    Arriving,
    /// In session.
    Live,
    /// In session, and about to stop.
    Leaving,
    /// Silent for too long, or its process has ended.
    Gone,
    /// Its record is being removed: until then nothing counts that it says, and nothing is given to it.
    Forgotten,
}

/// What a new life does not have any more.
#[derive(Debug, Default)]
struct Arrival {
    /// It has another disk than the one that its places were earned with.
    wiped: bool,
    /// Partitions that may have lost their last records.
    suspect: BTreeSet<PartitionId>,
    /// Its boot generation is not above the previous one, so leaders cannot tell the two incarnations apart.
    rewound: bool,
    /// Partitions that need a new leader epoch to fence its previous incarnation.
    void: BTreeSet<PartitionId>,
}

/// One of them.
#[derive(Debug)]
pub(super) struct Broker {
    pub(super) info: BrokerInfo,
    pub(super) disk: DiskId,
    /// Random number of this life; 0 when an earlier version wrote the record.
    life: u64,
    pub(super) standing: Standing,
    /// Of its record; 0 before it has one.
    pub(super) version: Version,
    /// Monotonic nanoseconds.
    heard_at: u64,
    /// The first heartbeat of this incarnation in this term.
    first_heard_at: Option<u64>,
    /// Its session's connection closed after its last heartbeat.
    disconnected: bool,
    /// The records of its partitions were right once in this life. Until then what it has lost must not be forgotten, though it
    /// falls silent or starts again: *it arrives with an empty disk, restarts, and its places would be those of the full one*.
    admitted: bool,
    arrival: Arrival,
    /// Partitions that it has neither caught up in nor won a [comparison](super::comparison) of since an unclean shutdown.
    unverified: BTreeSet<PartitionId>,
    fenced: Vec<ShardId>,
    /// Copies that take no records, and the latest epochs in which they may have told a leader how far they go.
    suspect: BTreeMap<PartitionId, LeaderEpoch>,
}

impl Broker {
    fn enter(&mut self, standing: Standing) {
        tracing::info!(node = %self.info.node, from = ?self.standing, to = ?standing, "broker");
        self.standing = standing;
    }

    /// Whether the data directory of who speaks has what this life left there. One that was put back to an earlier state counts as another.
    fn is_on_disk_of(&self, request: &SessionRequest) -> bool {
        self.disk == request.disk && (self.life == 0 || request.lives.contains(&self.life))
    }

    /// Whether `request` comes from another process while this incarnation may still be running.
    fn excludes(&self, now: u64, session: u64, request: &SessionRequest) -> bool {
        let may_be_running = match self.standing {
            Standing::Known => true,
            Standing::Gone => false,
            _ => now < self.heard_at + session,
        };
        let is_same = self.info.generation == request.broker.generation;
        // A clone presents the same directory as a restart does. A probe cannot show that the previous process ended once the next one
        // listens at its address.
        let is_restart = (&self.info.host, self.info.port) == (&request.broker.host, request.broker.port)
            && (self.disconnected || self.standing == Standing::Known);
        let is_owner = is_same || is_restart || Mutant::CloneDisplacesOwner.is_on();
        may_be_running && !(is_owner && self.is_on_disk_of(request))
    }

    fn is_there(&self) -> bool {
        matches!(
            self.standing,
            Standing::Known | Standing::Arriving | Standing::Live | Standing::Leaving
        )
    }

    /// Whether the shard that has the partition takes no writes any more.
    fn is_fenced(&self, at: PartitionId) -> bool {
        !self.fenced.is_empty() && self.fenced.contains(&at.shard(self.info.shards))
    }

    /// Whether its copy takes records.
    fn takes(&self, at: PartitionId) -> bool {
        !self.is_fenced(at) && !self.suspect.contains_key(&at)
    }

    pub(super) fn record(&self) -> BrokerRecord {
        BrokerRecord {
            generation: self.info.generation,
            life: self.life,
            disk: format!("{:032x}", u128::from_be_bytes(self.disk.0)),
            host: self.info.host.clone(),
            port: self.info.port,
            shards: self.info.shards,
            rack: self.info.rack.clone(),
            kafka_host: self.info.kafka_host.clone(),
            kafka_port: self.info.kafka_port,
        }
    }
}

/// What a sign of life means.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Heard {
    /// The life that the records know goes on; this controller had not heard of it.
    Known,
    /// A life goes on; whether it came back, or how it stands changed.
    Again { changed: bool },
    /// A new life.
    New,
    /// A process that must not be in the cluster, or not now, and why.
    Refused(WireError, String),
}

/// All of them.
#[derive(Debug, Default)]
pub(super) struct Brokers {
    all: BTreeMap<u32, Broker>,
    /// A process was refused in this term because its node id was taken.
    contested: bool,
}

impl Brokers {
    /// A registered broker, live or not, that lacks a feature level.
    pub(super) fn first_below(&self, level: FeatureLevel) -> Option<u32> {
        let mut all = self.all.iter();
        all.find(|(_, broker)| FeatureLevel::of(broker.life) < level)
            .map(|(node, _)| *node)
    }

    /// Takes a broker from its record.
    pub(super) fn know(&mut self, node: u32, record: BrokerRecord, version: Version) {
        let disk = u128::from_str_radix(&record.disk, 16).unwrap_or_default();
        let broker = Broker {
            info: BrokerInfo {
                node: NodeId(node),
                generation: record.generation,
                host: record.host,
                port: record.port,
                shards: record.shards,
                kafka_host: record.kafka_host,
                kafka_port: record.kafka_port,
                rack: record.rack,
            },
            disk: DiskId(disk.to_be_bytes()),
            life: record.life,
            standing: Standing::Known,
            version,
            heard_at: 0,
            first_heard_at: None,
            disconnected: false,
            admitted: true,
            arrival: Arrival::default(),
            unverified: BTreeSet::new(),
            fenced: Vec::new(),
            suspect: BTreeMap::new(),
        };
        self.all.insert(node, broker);
    }

    /// Takes a sign of life at `now`, in monotonic nanoseconds. `session` is how long a broker lives without one.
    pub(super) fn hear(&mut self, now: u64, session: u64, request: &SessionRequest) -> Heard {
        let node = request.broker.node.0;
        if let Some(known) = self.all.get_mut(&node) {
            if known.standing == Standing::Forgotten {
                let message = format!(
                    "node {node} is being removed from the cluster; it will then register as a new broker"
                );
                return Heard::Refused(WireError::NotController, message);
            }
            let same_disk = known.is_on_disk_of(request);
            if known.excludes(now, session, request) {
                self.contested = true;
                let BrokerInfo { host, port, .. } = &known.info;
                let message = format!(
                    "node {node} already runs at {host}:{port}, with another data directory or another copy of this one; stop that \
                     process, or choose another node.id and an empty data directory"
                );
                return Heard::Refused(WireError::DuplicateBrokerRegistration, message);
            }
            let goes_on = known.admitted || known.standing == Standing::Arriving;
            if known.info.generation == request.broker.generation && same_disk && goes_on {
                known.heard_at = now;
                known.disconnected = false;
                let first = known.first_heard_at.is_none();
                known.first_heard_at.get_or_insert(now);
                let changed = known.go_on(request);
                return if first {
                    Heard::Known
                } else {
                    Heard::Again { changed }
                };
            }
        }
        self.register(now, request);
        Heard::New
    }

    /// Replaces whatever incarnation was known with the one that sent `request`.
    fn register(&mut self, now: u64, request: &SessionRequest) {
        let node = request.broker.node.0;
        let earlier = self.all.remove(&node);
        let version = earlier.as_ref().map_or(Version(0), |earlier| earlier.version);
        let mut lost = Arrival {
            wiped: earlier
                .as_ref()
                .is_some_and(|earlier| !earlier.is_on_disk_of(request)),
            suspect: request.suspect.iter().map(|copy| copy.partition).collect(),
            rewound: earlier
                .as_ref()
                .is_some_and(|earlier| earlier.info.generation >= request.broker.generation),
            void: BTreeSet::new(),
        };
        if let Some(earlier) = earlier.filter(|earlier| !earlier.admitted) {
            lost.wiped |= earlier.arrival.wiped;
            lost.rewound |= earlier.arrival.rewound;
            lost.suspect.extend(earlier.arrival.suspect);
        }
        let mut broker = Broker {
            info: request.broker.clone(),
            disk: request.disk,
            life: request.lives.last().copied().unwrap_or(0),
            standing: Standing::Gone,
            version,
            heard_at: now,
            first_heard_at: Some(now),
            disconnected: false,
            admitted: false,
            arrival: lost,
            unverified: BTreeSet::new(),
            fenced: request.fenced.clone(),
            suspect: suspects(request),
        };
        broker.enter(Standing::Arriving);
        self.all.insert(node, broker);
    }

    /// Notes that the session connection of an incarnation closed. Returns the broker if that is its current one.
    pub(super) fn disconnect(&mut self, node: u32, generation: u64) -> Option<&BrokerInfo> {
        let broker = self.all.get_mut(&node);
        let broker = broker.filter(|broker| broker.info.generation == generation)?;
        broker.disconnected = true;
        Some(&broker.info)
    }

    /// Whether who speaks was taken for gone in this very life.
    pub(super) fn is_gone(&self, request: &SessionRequest) -> bool {
        let known = self.all.get(&request.broker.node.0);
        known.is_some_and(|known| {
            known.standing == Standing::Gone
                && known.info.generation == request.broker.generation
                && known.is_on_disk_of(request)
        })
    }

    /// These partitions need a new leader epoch before the broker is admitted.
    pub(super) fn depose(&mut self, node: u32, led: impl Iterator<Item = PartitionId>) {
        if let Some(broker) = self.all.get_mut(&node) {
            broker.arrival.void = led.collect();
        }
    }

    /// Marks replicas as unverified.
    pub(super) fn doubt(&mut self, node: u32, partitions: impl Iterator<Item = PartitionId>) {
        if let Some(broker) = self.all.get_mut(&node) {
            broker.unverified.extend(partitions);
        }
    }

    /// A new epoch of a partition has begun.
    pub(super) fn led_anew(&mut self, at: PartitionId) {
        for broker in self.all.values_mut() {
            broker.arrival.void.remove(&at);
        }
    }

    /// Marks a replica as verified. A write that completes before admission may have been decided for the previous incarnation.
    pub(super) fn trust(&mut self, node: u32, at: PartitionId) {
        if let Some(broker) = self.all.get_mut(&node).filter(|broker| broker.admitted) {
            broker.unverified.remove(&at);
        }
    }

    /// The records of its partitions are right: it is in the cluster.
    pub(super) fn admit(&mut self, node: u32, version: Version) {
        let Some(broker) = self.all.get_mut(&node) else {
            return;
        };
        // The record is there, though the broker may be gone since.
        broker.version = version;
        if broker.standing == Standing::Arriving {
            broker.arrival = Arrival::default();
            broker.admitted = true;
            broker.enter(Standing::Live);
        }
    }

    /// The record of an earlier life than the present one was written.
    pub(super) fn recorded(&mut self, node: u32, version: Version) {
        if let Some(broker) = self.all.get_mut(&node) {
            broker.version = version;
        }
    }

    /// A broker's process has ended. Whether that is news.
    pub(super) fn lose(&mut self, node: u32, generation: u64) -> bool {
        let broker = self.all.get_mut(&node);
        let there = |broker: &&mut Broker| broker.info.generation == generation && broker.is_there();
        broker.filter(there).is_some_and(|broker| {
            broker.enter(Standing::Gone);
            true
        })
    }

    /// Brokers that have said nothing since `before`, in monotonic nanoseconds.
    pub(super) fn silent(&self, before: u64) -> Vec<(u32, u64)> {
        let silent = self.all.iter().filter(|(_, broker)| {
            broker.is_there() && broker.standing != Standing::Known && broker.heard_at < before
        });
        silent
            .map(|(node, broker)| (*node, broker.info.generation))
            .collect()
    }

    /// Whether any broker that lives has spoken in this term. A refused one counts: if all were restored or moved, all are refused until the
    /// controller gives up on their previous incarnations.
    pub(super) fn is_anyone_heard(&self) -> bool {
        let heard = |broker: &Broker| broker.is_there() && broker.standing != Standing::Known;
        self.contested || self.all.values().any(heard)
    }

    /// Whether fewer than half of the brokers were heard since `since`, in monotonic nanoseconds. Lost ones count if they are `expected` back.
    pub(super) fn hears_few(&self, since: u64, expected: &[u32]) -> bool {
        let there = || self.all.values().filter(|broker| broker.is_there());
        let heard = there().filter(|broker| broker.heard_at >= since);
        let lost = expected.iter().filter(|node| !self.is_alive(**node));
        heard.count() * 2 < there().count() + lost.count()
    }

    /// Nobody could be heard for a while, because nobody listened: that is not held against them.
    pub(super) fn excuse(&mut self, nanos: u64) {
        for broker in self.all.values_mut() {
            broker.heard_at += nanos;
        }
    }

    /// Whether somebody is missing.
    pub(super) fn is_anyone_gone(&self) -> bool {
        self.all.values().any(|broker| broker.standing == Standing::Gone)
    }

    /// Those that this controller has not heard of.
    pub(super) fn unheard(&self) -> impl Iterator<Item = &Broker> {
        self.all
            .values()
            .filter(|broker| broker.standing == Standing::Known)
    }

    /// All that were ever in the cluster, but for those that are being forgotten.
    pub(super) fn nodes(&self) -> impl Iterator<Item = u32> {
        let known = |(_, broker): &(&u32, &Broker)| broker.standing != Standing::Forgotten;
        self.all.iter().filter(known).map(|(node, _)| *node)
    }

    /// Whether the records speak of a broker.
    pub(super) fn knows(&self, node: u32) -> bool {
        self.all.contains_key(&node)
    }

    /// The record of a broker that is gone is being removed; or stays after all, with `false`.
    pub(super) fn begin_to_forget(&mut self, node: u32, forget: bool) {
        if let Some(broker) = self.all.get_mut(&node) {
            broker.enter(if forget {
                Standing::Forgotten
            } else {
                Standing::Gone
            });
        }
    }

    /// There is no record of a broker any more: should it come back, it is a new one.
    pub(super) fn forget(&mut self, node: u32) {
        self.all.remove(&node);
    }

    pub(super) fn get(&self, node: u32) -> Option<&Broker> {
        self.all.get(&node)
    }

    /// Those that clients and others can talk to.
    pub(super) fn live(&self) -> impl Iterator<Item = &Broker> {
        let live = |broker: &&Broker| matches!(broker.standing, Standing::Live | Standing::Leaving);
        self.all.values().filter(live)
    }

    fn there(&self, node: u32, at: PartitionId) -> Option<&Broker> {
        self.alive(node).filter(|broker| broker.takes(at))
    }

    fn alive(&self, node: u32) -> Option<&Broker> {
        self.all.get(&node).filter(|broker| broker.is_there())
    }

    /// Whether a broker lives.
    pub(super) fn is_alive(&self, node: u32) -> bool {
        self.alive(node).is_some()
    }

    /// Whether a replica can be in sync.
    pub(super) fn is_there(&self, node: u32, at: PartitionId) -> bool {
        self.there(node, at).is_some()
    }

    /// When this controller first heard the broker's current incarnation.
    pub(super) fn first_heard_at(&self, node: u32) -> Option<u64> {
        self.get(node)?.first_heard_at
    }

    /// Whether an arriving broker reuses a boot generation.
    pub(super) fn is_rewound(&self, node: u32) -> bool {
        self.get(node).is_some_and(|broker| broker.arrival.rewound)
    }

    /// Whether an arriving broker needs a new leader epoch of the partition.
    pub(super) fn awaits_epoch(&self, node: u32, at: PartitionId) -> bool {
        self.alive(node)
            .is_some_and(|broker| broker.arrival.void.contains(&at))
    }

    /// Whether a replica may lack records that it had acknowledged.
    pub(super) fn is_unverified(&self, node: u32, at: PartitionId) -> bool {
        self.get(node)
            .is_some_and(|broker| broker.unverified.contains(&at))
    }

    /// The same of any of its replicas.
    pub(super) fn is_in_doubt(&self, node: u32) -> bool {
        self.get(node).is_some_and(|broker| !broker.unverified.is_empty())
    }

    /// The latest epoch in which a copy that shall begin anew may have told a leader how far it goes.
    pub(super) fn spoke_in(&self, node: u32, at: PartitionId) -> Option<LeaderEpoch> {
        self.get(node)?.suspect.get(&at).copied()
    }

    /// Whether a replica can be in sync, in this life of its broker; 0 is any.
    pub(super) fn lives_as(&self, node: u32, generation: u64, at: PartitionId) -> bool {
        let broker = self.there(node, at);
        broker.is_some_and(|broker| [0, broker.info.generation].contains(&generation))
    }

    /// Whether a replica can be made leader.
    pub(super) fn may_lead(&self, node: u32, at: PartitionId) -> bool {
        self.there(node, at)
            .is_some_and(|broker| broker.standing == Standing::Live)
    }

    /// Whether a replica's shard lacks a resource for new records: see [`super::exhaustion`].
    pub(super) fn is_exhausted(&self, node: u32, at: PartitionId) -> bool {
        let reports = self.get(node).filter(|broker| !broker.fenced.is_empty());
        reports.is_some_and(|broker| {
            broker
                .fenced
                .contains(&super::exhaustion::marked(at.shard(broker.info.shards)))
        })
    }

    /// Whether a replica can at least serve what it has.
    pub(super) fn may_serve(&self, node: u32, at: PartitionId) -> bool {
        self.alive(node)
            .is_some_and(|broker| broker.standing == Standing::Live && !broker.is_fenced(at))
    }

    /// Whether a leader can go on. One whose copy takes no records has to, until another one can lead.
    pub(super) fn may_stay(&self, node: u32, at: PartitionId) -> bool {
        self.alive(node)
            .is_some_and(|broker| !broker.arrival.void.contains(&at))
    }

    /// Whether a new life is on its way in.
    pub(super) fn is_arriving(&self, node: u32) -> bool {
        self.get(node)
            .is_some_and(|broker| broker.standing == Standing::Arriving)
    }

    /// Whether it wants to stop.
    pub(super) fn is_leaving(&self, node: u32) -> bool {
        self.get(node)
            .is_some_and(|broker| broker.standing == Standing::Leaving)
    }

    /// Whether a broker arrives with an empty disk, or another one.
    pub(super) fn is_wiped(&self, node: u32) -> bool {
        self.get(node).is_some_and(|broker| broker.arrival.wiped)
    }

    /// Whether a broker that arrives has lost what its place in the in-sync set of a partition stands for.
    pub(super) fn has_lost(&self, node: u32, at: PartitionId) -> bool {
        let arriving = self
            .get(node)
            .filter(|broker| broker.standing == Standing::Arriving);
        arriving.is_some_and(|broker| broker.arrival.wiped || broker.arrival.suspect.contains(&at))
    }
}

fn suspects(request: &SessionRequest) -> BTreeMap<PartitionId, LeaderEpoch> {
    let suspects = request.suspect.iter();
    suspects.map(|copy| (copy.partition, copy.epoch)).collect()
}

impl Broker {
    /// The same life says how it stands now. Whether that changes anything for its partitions.
    fn go_on(&mut self, request: &SessionRequest) -> bool {
        let moved = self.info != request.broker;
        let suspect = suspects(request);
        let fenced = self.fenced != request.fenced || self.suspect != suspect;
        self.info.clone_from(&request.broker);
        self.fenced.clone_from(&request.fenced);
        self.suspect = suspect;
        let standing = match (self.standing, request.leaving) {
            (Standing::Arriving, _) => Standing::Arriving,
            (_, true) => Standing::Leaving,
            (_, false) => Standing::Live,
        };
        let changed = standing != self.standing;
        if changed {
            self.enter(standing);
        }
        changed || moved || fenced
    }
}
