//! The controller's registry of brokers: their liveness, incarnation and disk, and which of their replicas may lead.
//!
//! Only [`Broker::enter`] changes a broker's [`BrokerState`]. What a new incarnation has lost is tracked only until its
//! admission; from then on the partition records reflect it.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::drives::Drives;
use ringfence_protocol::native::{BrokerInfo, DiskId, Refusal};
use ringfence_protocol::slow_broker::SlowBroker;

use super::balancer::Goals;
use super::displaced::Directory;
use super::newcomers::Newcomers;
use crate::controller::planner::Availability;
use crate::metadata::Version;
use crate::metadata::drives::{DriveIds, FailedDrives};
use crate::metadata::records::BrokerRecord;
use crate::metadata::rollback::HeartbeatCounts;
use crate::metadata::unreached::Incarnation;
use crate::wire::{Heartbeat, ShardHealth};
use crate::{Canary, LeaderEpoch, MonoTime, NodeId, PartitionId, WireError};

/// A broker's state in the controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BrokerState {
    /// Registered in the store, but without a heartbeat in this term.
    Known,
    /// A new incarnation. It receives no metadata until its partitions' records are updated.
    Arriving,
    /// In session.
    Live,
    /// In session, and in a controlled shutdown.
    Leaving,
    /// Its session timed out, or its process has ended.
    Gone,
    /// Its record is being removed. Meanwhile its heartbeats are refused and it is assigned nothing.
    Forgotten,
}

/// What the partition records must reflect before a new incarnation is admitted.
#[derive(Debug, Default)]
struct PendingAdmission {
    /// Its data directory is not the one with which it joined its ISRs.
    wiped: bool,
    /// The drives with which it joined its ISRs.
    admitted_drives: DriveIds,
    /// The incarnation that joined them; 0 if it is unknown.
    admitted_incarnation: u64,
    /// The latest incarnations of its present directory.
    incarnations: Vec<u64>,
    /// Partitions that may have lost their last records.
    suspect: BTreeSet<PartitionId>,
    /// Its boot generation is not above the previous one, so leaders cannot tell the two incarnations apart.
    rewound: bool,
    /// Partitions that need a new leader epoch to fence its previous incarnation.
    needs_epoch: BTreeSet<PartitionId>,
}

/// A registered broker.
#[derive(Debug)]
pub(super) struct Broker {
    pub(super) info: BrokerInfo,
    pub(super) disk: DiskId,
    pub(super) drives: DriveIds,
    /// The random id of this incarnation; 0 if an earlier release wrote the record.
    incarnation: u64,
    pub(super) state: BrokerState,
    /// The version of its record; 0 before it has one.
    pub(super) version: Version,
    /// The last heartbeat, in monotonic nanoseconds.
    last_heartbeat_at: MonoTime,
    /// The first heartbeat of this incarnation in this term.
    first_heartbeat_at: Option<MonoTime>,
    /// The highest [count](crate::metadata::rollback) that any broker has reported for this incarnation.
    heartbeat_count: Option<u32>,
    /// Its session's connection closed after its last heartbeat.
    disconnected: bool,
    /// The partition records reflect this incarnation's start. Until then its losses must survive a timeout or another
    /// restart. Otherwise a broker that starts twice on an empty disk would keep the ISR memberships of the full one.
    admitted: bool,
    pending: PendingAdmission,
    /// Partitions that it has neither caught up in nor won a [comparison](super::elections::comparison) of since an unclean shutdown.
    unverified: BTreeSet<PartitionId>,
    shards: ShardHealth,
    /// Failed replicas, each with the latest epoch in which it may have reported its offset to a leader.
    suspect: BTreeMap<PartitionId, LeaderEpoch>,
}

/// The id of a data directory as records have it.
pub(super) fn disk_name(disk: DiskId) -> String {
    format!("{:032x}", u128::from_be_bytes(disk.0))
}

impl Broker {
    fn enter(&mut self, state: BrokerState) {
        tracing::info!(node = %self.info.node, from = ?self.state, to = ?state, "broker");
        self.state = state;
    }

    /// Whether `request` comes from this incarnation's data directory. One that was rolled back counts as another
    /// directory.
    fn is_on_disk_of(&self, request: &Heartbeat) -> bool {
        self.disk == request.disk
            && (self.incarnation == 0 || request.incarnations.contains(&self.incarnation))
    }

    /// Whether `request` comes from another process while this incarnation may still be running.
    fn excludes(&self, now: MonoTime, session: u64, request: &Heartbeat) -> bool {
        let may_be_running = match self.state {
            BrokerState::Known => true,
            BrokerState::Gone => false,
            _ => now < self.last_heartbeat_at + session,
        };
        let is_same = self.info.generation == request.broker.generation;
        // A clone presents the same directory as a restart does. A probe cannot show that the previous process ended once the next one
        // listens at its address.
        let is_restart = (&self.info.host, self.info.port) == (&request.broker.host, request.broker.port)
            && (self.disconnected || self.state == BrokerState::Known);
        let is_owner = is_same || is_restart || Canary::CloneDisplacesOwner.is_on();
        may_be_running && !(is_owner && self.is_on_disk_of(request))
    }

    fn already_runs(&self) -> String {
        let BrokerInfo { node, host, port, .. } = &self.info;
        format!(
            "node {node} already runs at {host}:{port}, with another data directory or another copy of this one; stop that \
             process, or choose another node.id and an empty data directory"
        )
    }

    fn is_alive(&self) -> bool {
        matches!(
            self.state,
            BrokerState::Known | BrokerState::Arriving | BrokerState::Live | BrokerState::Leaving
        )
    }

    /// Whether the partition's shard is fenced.
    fn is_fenced(&self, at: PartitionId) -> bool {
        !self.shards.failed.is_empty() && self.shards.failed.contains(&at.shard(self.info.shards))
    }

    /// A single directory counts as one drive.
    pub(super) fn failed_drives(&self) -> Drives {
        Drives::of_shards(self.drives.count(), self.shards.failed.iter().copied())
    }

    /// Whether it awaits admission, and the partition's drive is a replacement.
    fn has_new_drive(&self, at: PartitionId) -> bool {
        self.drives.is_replaced(&self.pending.admitted_drives, at) && !Canary::IgnoresDriveId.is_on()
    }

    /// Whether its replica accepts writes.
    fn accepts_writes(&self, at: PartitionId) -> bool {
        !self.is_fenced(at) && !self.suspect.contains_key(&at)
    }

    pub(super) fn record(&self) -> BrokerRecord {
        BrokerRecord {
            generation: self.info.generation,
            life: self.incarnation,
            disk: disk_name(self.disk),
            host: self.info.host.clone(),
            port: self.info.port,
            shards: self.info.shards,
            rack: self.info.rack.clone(),
            kafka_host: self.info.kafka_host.clone(),
            kafka_port: self.info.kafka_port,
        }
    }
}

/// How the controller classifies a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum HeartbeatOutcome {
    /// The first heartbeat in this term from a registered incarnation.
    Known,
    /// A further heartbeat. `changed` is set if the broker came back or reports a new state.
    Repeated { changed: bool },
    /// A new incarnation.
    New,
    /// The process may not join the cluster, at least for now.
    Refused(WireError, String),
}

/// All registered brokers.
#[derive(Debug, Default)]
pub(super) struct Brokers {
    all: BTreeMap<NodeId, Broker>,
    /// A process was refused in this term because its node id was taken.
    contested: bool,
    /// Brokers that lead only what no other can.
    drained: BTreeSet<NodeId>,
    decommissioning: BTreeSet<NodeId>,
    slow: Option<SlowBroker>,
    /// The slow broker, while it is [silent](Brokers::is_silent).
    silent: Option<NodeId>,
    newcomers: Newcomers,
}

impl Brokers {
    /// Adds a broker from its stored record.
    pub(super) fn load(
        &mut self,
        node: NodeId,
        (record, drives): (BrokerRecord, DriveIds),
        version: Version,
    ) {
        let disk = u128::from_str_radix(&record.disk, 16).unwrap_or_default();
        let broker = Broker {
            info: BrokerInfo {
                node,
                generation: record.generation,
                host: record.host,
                port: record.port,
                shards: record.shards,
                kafka_host: record.kafka_host,
                kafka_port: record.kafka_port,
                rack: record.rack,
            },
            disk: DiskId(disk.to_be_bytes()),
            drives,
            incarnation: record.life,
            state: BrokerState::Known,
            version,
            last_heartbeat_at: MonoTime::ZERO,
            first_heartbeat_at: None,
            heartbeat_count: None,
            disconnected: false,
            admitted: true,
            pending: PendingAdmission::default(),
            unverified: BTreeSet::new(),
            shards: ShardHealth::default(),
            suspect: BTreeMap::new(),
        };
        self.all.insert(node, broker);
    }

    /// Refuses a second process beside one that has been heard in this term.
    pub(super) fn check_duplicate(
        &self,
        now: MonoTime,
        session: u64,
        request: &Heartbeat,
    ) -> Result<(), Refusal> {
        match self.get(request.broker.node) {
            Some(known) if known.first_heartbeat_at.is_some() && known.excludes(now, session, request) => {
                Err(Refusal::because(
                    WireError::DuplicateBrokerRegistration,
                    known.already_runs(),
                ))
            }
            _ => Ok(()),
        }
    }

    /// Handles a heartbeat. `now` and the timeout `session` are in monotonic nanoseconds.
    pub(super) fn on_heartbeat(
        &mut self,
        now: MonoTime,
        session: u64,
        request: &Heartbeat,
    ) -> HeartbeatOutcome {
        let node = request.broker.node;
        if let Some(known) = self.all.get_mut(&node) {
            if known.state == BrokerState::Forgotten {
                let message = format!(
                    "node {node} is being removed from the cluster; it will then register as a new broker"
                );
                return HeartbeatOutcome::Refused(WireError::NotController, message);
            }
            let same_disk = known.is_on_disk_of(request);
            if known.excludes(now, session, request) {
                self.contested = true;
                return HeartbeatOutcome::Refused(
                    WireError::DuplicateBrokerRegistration,
                    known.already_runs(),
                );
            }
            let is_resumable = known.admitted || known.state == BrokerState::Arriving;
            if known.info.generation == request.broker.generation && same_disk && is_resumable {
                known.last_heartbeat_at = now;
                known.disconnected = false;
                let first = known.first_heartbeat_at.is_none();
                known.first_heartbeat_at.get_or_insert(now);
                let changed = known.update(request);
                return if first { HeartbeatOutcome::Known } else { HeartbeatOutcome::Repeated { changed } };
            }
        }
        self.register(now, request);
        HeartbeatOutcome::New
    }

    /// Replaces whatever incarnation was known with the one that sent `request`.
    fn register(&mut self, now: MonoTime, request: &Heartbeat) {
        let node = request.broker.node;
        let earlier = self.all.remove(&node);
        let version = earlier.as_ref().map_or(Version(0), |earlier| earlier.version);
        let mut lost = PendingAdmission {
            wiped: earlier
                .as_ref()
                .is_some_and(|earlier| !earlier.is_on_disk_of(request)),
            suspect: request
                .failed_replicas
                .iter()
                .map(|copy| copy.partition)
                .collect(),
            rewound: earlier
                .as_ref()
                .is_some_and(|earlier| earlier.info.generation >= request.broker.generation),
            needs_epoch: BTreeSet::new(),
            admitted_drives: earlier.as_ref().map(|it| it.drives.clone()).unwrap_or_default(),
            admitted_incarnation: earlier.as_ref().map_or(0, |it| it.incarnation),
            incarnations: request.incarnations.clone(),
        };
        if let Some(earlier) = earlier.filter(|earlier| !earlier.admitted) {
            lost.wiped |= earlier.pending.wiped;
            lost.admitted_drives = earlier.pending.admitted_drives;
            lost.admitted_incarnation = earlier.pending.admitted_incarnation;
            lost.rewound |= earlier.pending.rewound;
            lost.suspect.extend(earlier.pending.suspect);
        }
        if lost.wiped {
            tracing::warn!(
                node = node.0,
                "the broker has started with another data directory, and copies its replicas again. If its drives are not mounted, \
                 mount them and restart it"
            );
        }
        let mut broker = Broker {
            info: request.broker.clone(),
            disk: request.disk,
            drives: request.drives.clone(),
            incarnation: request.incarnation(),
            state: BrokerState::Gone,
            version,
            last_heartbeat_at: now,
            first_heartbeat_at: Some(now),
            heartbeat_count: None,
            disconnected: false,
            admitted: false,
            pending: lost,
            unverified: BTreeSet::new(),
            shards: request.shards.clone(),
            suspect: suspects(request),
        };
        broker.enter(BrokerState::Arriving);
        self.all.insert(node, broker);
    }

    /// Whether a later heartbeat of the same incarnation is known: this one was delayed, or its sender was rolled back.
    pub(super) fn is_superseded(&self, request: &Heartbeat) -> bool {
        self.get(request.broker.node).is_some_and(|known| {
            let count = request.counts.get(known.incarnation);
            request.incarnations.last() == Some(&known.incarnation)
                && count.is_some()
                && count < known.heartbeat_count
        })
    }

    /// Adopts the higher counts of a heartbeat. Returns the brokers whose count rose.
    pub(super) fn raise_counts(&mut self, counts: &HeartbeatCounts) -> Vec<NodeId> {
        let mut raised = Vec::new();
        for (node, broker) in &mut self.all {
            let count = counts.get(broker.incarnation);
            if count > broker.heartbeat_count {
                broker.heartbeat_count = count;
                raised.push(*node);
            }
        }
        raised
    }

    pub(super) fn heartbeat_counts(&self) -> HeartbeatCounts {
        let count = |broker: &Broker| Some((broker.incarnation, broker.heartbeat_count?));
        self.all.values().filter_map(count).collect()
    }

    /// Notes that the session connection of an incarnation closed. Returns the broker if that is its current one.
    pub(super) fn disconnect(&mut self, node: NodeId, generation: u64) -> Option<&BrokerInfo> {
        let broker = self.all.get_mut(&node);
        let broker = broker.filter(|broker| broker.info.generation == generation)?;
        broker.disconnected = true;
        Some(&broker.info)
    }

    /// Whether the incarnation that sent `request` had been declared dead.
    pub(super) fn was_declared_dead(&self, request: &Heartbeat) -> bool {
        let known = self.all.get(&request.broker.node);
        known.is_some_and(|known| {
            known.state == BrokerState::Gone
                && known.info.generation == request.broker.generation
                && known.is_on_disk_of(request)
        })
    }

    /// These partitions need a new leader epoch before the broker is admitted.
    pub(super) fn require_new_epochs(&mut self, node: NodeId, led: impl Iterator<Item = PartitionId>) {
        if let Some(broker) = self.all.get_mut(&node) {
            broker.pending.needs_epoch = led.collect();
        }
    }

    /// Marks replicas as unverified.
    pub(super) fn mark_unverified(&mut self, node: NodeId, partitions: impl Iterator<Item = PartitionId>) {
        if let Some(broker) = self.all.get_mut(&node) {
            broker.unverified.extend(partitions);
        }
    }

    /// Notes that a new leader epoch of the partition is committed.
    pub(super) fn on_new_epoch(&mut self, at: PartitionId) {
        for broker in self.all.values_mut() {
            broker.pending.needs_epoch.remove(&at);
        }
    }

    /// Marks a replica as verified. A write that completes before admission may have been decided for the previous incarnation.
    pub(super) fn mark_verified(&mut self, node: NodeId, at: PartitionId) {
        if let Some(broker) = self.all.get_mut(&node).filter(|broker| broker.admitted) {
            broker.unverified.remove(&at);
        }
    }

    /// Admits a broker, now that its partitions' records and its registration are committed.
    pub(super) fn admit(&mut self, node: NodeId, version: Version) {
        let Some(broker) = self.all.get_mut(&node) else {
            return;
        };
        // The record is committed even if the broker has died since.
        broker.version = version;
        if broker.state == BrokerState::Arriving {
            broker.pending = PendingAdmission::default();
            broker.admitted = true;
            broker.enter(BrokerState::Live);
        }
    }

    /// Notes that a previous incarnation's record was committed.
    pub(super) fn set_version(&mut self, node: NodeId, version: Version) {
        if let Some(broker) = self.all.get_mut(&node) {
            broker.version = version;
        }
    }

    /// Declares an incarnation dead. Returns whether it was alive.
    pub(super) fn mark_dead(&mut self, node: NodeId, generation: u64) -> bool {
        let broker = self.all.get_mut(&node);
        let alive = |broker: &&mut Broker| broker.info.generation == generation && broker.is_alive();
        broker.filter(alive).is_some_and(|broker| {
            broker.enter(BrokerState::Gone);
            true
        })
    }

    /// Brokers without a heartbeat since `before`, in monotonic nanoseconds.
    pub(super) fn expired(&self, before: MonoTime) -> Vec<(NodeId, u64)> {
        let expired = self.all.iter().filter(|(_, broker)| {
            broker.is_alive() && broker.state != BrokerState::Known && broker.last_heartbeat_at < before
        });
        expired
            .map(|(node, broker)| (*node, broker.info.generation))
            .collect()
    }

    /// Whether any live broker has sent a heartbeat in this term. A refused one counts: if all were restored or moved,
    /// all are refused until the controller gives up on their previous incarnations.
    pub(super) fn has_any_heartbeat(&self) -> bool {
        let heard = |broker: &Broker| broker.is_alive() && broker.state != BrokerState::Known;
        self.contested || self.all.values().any(heard)
    }

    /// Whether fewer than half of the brokers were heard since `since`, in monotonic nanoseconds. Lost ones count if they are `expected` back.
    pub(super) fn hears_minority(&self, since: MonoTime, expected: &[NodeId]) -> bool {
        let alive = || self.all.values().filter(|broker| broker.is_alive());
        let heard = alive().filter(|broker| broker.last_heartbeat_at >= since);
        let lost = expected.iter().filter(|node| !self.is_alive(**node));
        heard.count() * 2 < alive().count() + lost.count()
    }

    /// Extends all sessions by the time for which the controller was paused.
    pub(super) fn extend_sessions(&mut self, nanos: u64) {
        for broker in self.all.values_mut() {
            broker.last_heartbeat_at += nanos;
        }
    }

    /// Whether any registered broker is considered dead.
    pub(super) fn has_dead_broker(&self) -> bool {
        self.all.values().any(|broker| broker.state == BrokerState::Gone)
    }

    /// Registered brokers that have neither sent a heartbeat in this term nor been declared dead.
    pub(super) fn unheard(&self) -> impl Iterator<Item = &Broker> {
        self.all
            .values()
            .filter(|broker| broker.state == BrokerState::Known)
    }

    /// All registered brokers, except those that are being removed.
    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        let known = |(_, broker): &(&NodeId, &Broker)| broker.state != BrokerState::Forgotten;
        self.all.iter().filter(known).map(|(node, _)| *node)
    }

    /// Whether a broker is registered.
    pub(super) fn is_registered(&self, node: NodeId) -> bool {
        self.all.contains_key(&node)
    }

    /// Marks a broker as being removed. After `false` it counts as dead until its next heartbeat.
    pub(super) fn set_removing(&mut self, node: NodeId, forget: bool) {
        if let Some(broker) = self.all.get_mut(&node) {
            broker.enter(if forget { BrokerState::Forgotten } else { BrokerState::Gone });
        }
    }

    /// Removes a broker whose record is deleted. If it returns, it registers as a new one.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.all.remove(&node);
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Broker> {
        self.all.get(&node)
    }

    /// Brokers that are admitted and in session.
    pub(super) fn live(&self) -> impl Iterator<Item = &Broker> {
        let live = |broker: &&Broker| matches!(broker.state, BrokerState::Live | BrokerState::Leaving);
        self.all.values().filter(live)
    }

    /// Brokers that are registered but not in session.
    pub(super) fn fenced(&self) -> impl Iterator<Item = &Broker> {
        use BrokerState::{Arriving, Gone, Known};
        (self.all.values()).filter(|broker| matches!(broker.state, Known | Arriving | Gone))
    }

    fn online_replica(&self, node: NodeId, at: PartitionId) -> Option<&Broker> {
        self.alive(node).filter(|broker| broker.accepts_writes(at))
    }

    fn alive(&self, node: NodeId) -> Option<&Broker> {
        self.all.get(&node).filter(|broker| broker.is_alive())
    }

    /// Whether a broker is registered and not considered dead.
    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.alive(node).is_some()
    }

    /// Whether a replica can be in the ISR: its broker is alive and it accepts writes.
    pub(super) fn is_replica_online(&self, node: NodeId, at: PartitionId) -> bool {
        self.online_replica(node, at).is_some()
    }

    /// When this controller first heard the broker's current incarnation.
    pub(super) fn first_heartbeat_at(&self, node: NodeId) -> Option<MonoTime> {
        self.get(node)?.first_heartbeat_at
    }

    /// Whether every registered broker has sent a heartbeat in this term. Otherwise one may yet reveal a restore.
    pub(super) fn has_heard_all(&self) -> bool {
        self.nodes().all(|node| self.first_heartbeat_at(node).is_some())
    }

    /// Whether an arriving broker reuses a boot generation.
    pub(super) fn is_rewound(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|broker| broker.pending.rewound)
    }

    /// Whether an arriving broker needs a new leader epoch of the partition.
    pub(super) fn awaits_epoch(&self, node: NodeId, at: PartitionId) -> bool {
        self.alive(node)
            .is_some_and(|broker| broker.pending.needs_epoch.contains(&at))
    }

    /// Whether a replica may lack records that it had acknowledged.
    pub(super) fn is_unverified(&self, node: NodeId, at: PartitionId) -> bool {
        self.get(node)
            .is_some_and(|broker| broker.unverified.contains(&at))
    }

    /// Whether a broker has any unverified replica.
    pub(super) fn has_unverified_replicas(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|broker| !broker.unverified.is_empty())
    }

    /// The latest epoch in which a failed replica may have reported its offset to a leader.
    pub(super) fn last_reported_epoch(&self, node: NodeId, at: PartitionId) -> Option<LeaderEpoch> {
        self.get(node)?.suspect.get(&at).copied()
    }

    /// Whether a replica can be in the ISR and its broker has this boot generation; 0 matches any.
    pub(super) fn is_online_in_generation(&self, node: NodeId, generation: u64, at: PartitionId) -> bool {
        let broker = self.online_replica(node, at);
        broker.is_some_and(|broker| [0, broker.info.generation].contains(&generation))
    }

    /// Whether a replica can be made leader.
    pub(super) fn may_lead(&self, node: NodeId, at: PartitionId) -> bool {
        self.online_replica(node, at)
            .is_some_and(|broker| broker.state == BrokerState::Live)
    }

    /// Whether a replica's shard lacks a resource for new records: see [`ShardHealth`].
    pub(super) fn is_exhausted(&self, node: NodeId, at: PartitionId) -> bool {
        let reports = self
            .get(node)
            .filter(|broker| !broker.shards.exhausted.is_empty());
        reports.is_some_and(|broker| broker.shards.exhausted.contains(&at.shard(broker.info.shards)))
    }

    /// Whether a broker is in session, stays so, and accepts writes on all its shards.
    pub(super) fn can_write(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|broker| {
            broker.state == BrokerState::Live && broker.shards.impaired().next().is_none()
        })
    }

    /// What a broker may be given. Everything that picks brokers for replicas goes by this.
    pub(super) fn availability(&self, node: NodeId) -> Availability {
        let live = self.get(node).filter(|broker| broker.state == BrokerState::Live);
        let impaired = live.map_or(Drives::ALL, |broker| {
            Drives::of_shards(broker.drives.count(), broker.shards.impaired())
        });
        Availability::of(self.decommissioning.contains(&node), true, self.is_drained(node)).without(impaired)
    }

    pub(super) fn failed_drives(&self) -> FailedDrives {
        let failed = |broker: &Broker| (broker.info.node, broker.failed_drives());
        FailedDrives(
            self.live()
                .filter(|it| it.drives.are_several())
                .map(failed)
                .collect(),
        )
    }

    /// Whether an arriving broker has replaced the partition's drive.
    pub(super) fn has_new_drive(&self, node: NodeId, at: PartitionId) -> bool {
        self.get(node).is_some_and(|broker| broker.has_new_drive(at))
    }

    pub(super) fn set_goals(&mut self, goals: &Goals) {
        self.drained.clone_from(&goals.drained);
        self.decommissioning.clone_from(&goals.decommissioning);
    }

    pub(super) fn is_drained(&self, node: NodeId) -> bool {
        self.drained.contains(&node)
    }

    pub(super) fn slow(&self) -> Option<SlowBroker> {
        self.slow
    }

    pub(super) fn is_slow(&self, node: NodeId, at: PartitionId) -> bool {
        self.slow.is_some_and(|slow| slow.covers(node, at))
    }

    pub(super) fn set_slow(&mut self, slow: Option<SlowBroker>) {
        self.slow = slow;
    }

    /// Whether a broker is slow because it does not respond at all, so that nothing may wait for it. Its partitions are
    /// computed again when this changes.
    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        self.silent == Some(node)
    }

    /// Returns whether that is news.
    pub(super) fn set_silent(&mut self, silent: Option<NodeId>) -> bool {
        std::mem::replace(&mut self.silent, silent) != silent
    }

    /// Whether a broker has sent no heartbeat for this long, or none in this term.
    pub(super) fn is_quiet_for(&self, node: NodeId, now: MonoTime, nanos: u64) -> bool {
        self.get(node)
            .is_some_and(|it| it.first_heartbeat_at.is_none() || now >= it.last_heartbeat_at + nanos)
    }

    pub(super) fn newcomers(&self) -> &Newcomers {
        &self.newcomers
    }

    pub(super) fn on_reach(&mut self, now: MonoTime, request: &mut Heartbeat) {
        let sender = Incarnation {
            node: request.broker.node,
            id: request.incarnation(),
        };
        self.newcomers
            .on_heartbeat(now, sender, std::mem::take(&mut request.reach));
    }

    /// See [`Newcomers::review`].
    pub(super) fn review_newcomers(&mut self, now: MonoTime) -> BTreeSet<NodeId> {
        let is_alive = |node| self.all.get(&node).is_some_and(Broker::is_alive);
        let is_witness = |node| is_alive(node) && self.slow.is_none_or(|it| it.node != node);
        self.newcomers.review(now, is_alive, is_witness)
    }

    pub(super) fn is_unreached(&self, node: NodeId) -> bool {
        self.newcomers.unreached().contains(node)
    }

    /// Whether a candidate would be a sound leader.
    pub(super) fn may_take_over(&self, node: NodeId, at: PartitionId) -> bool {
        self.may_lead(node, at)
            && !self.is_unreached(node)
            && !(self.is_slow(node, at) || self.is_exhausted(node, at) || self.is_unverified(node, at))
    }

    /// Whether it would, and no operator objects.
    pub(super) fn may_relieve(&self, node: NodeId, at: PartitionId) -> bool {
        self.may_take_over(node, at) && !self.is_drained(node)
    }

    /// Whether a replica can at least serve reads.
    pub(super) fn may_serve(&self, node: NodeId, at: PartitionId) -> bool {
        self.alive(node)
            .is_some_and(|broker| broker.state == BrokerState::Live && !broker.is_fenced(at))
    }

    /// Whether a leader can keep its leader epoch. One with a failed replica keeps leading until it has a successor.
    pub(super) fn may_keep_epoch(&self, node: NodeId, at: PartitionId) -> bool {
        self.alive(node)
            .is_some_and(|broker| !broker.pending.needs_epoch.contains(&at))
    }

    /// Whether a new incarnation awaits admission.
    pub(super) fn is_arriving(&self, node: NodeId) -> bool {
        self.arriving(node).is_some()
    }

    /// Whether a broker is in a controlled shutdown.
    pub(super) fn is_shutting_down(&self, node: NodeId) -> bool {
        self.get(node)
            .is_some_and(|broker| broker.state == BrokerState::Leaving)
    }

    /// Whether a broker awaits admission with an empty or different disk.
    pub(super) fn is_wiped(&self, node: NodeId, at: PartitionId) -> bool {
        self.get(node)
            .is_some_and(|broker| broker.pending.wiped || broker.has_new_drive(at))
    }

    /// Whether a broker that awaits admission has lost records of the partition that an ISR member must have.
    pub(super) fn has_lost_records(&self, node: NodeId, at: PartitionId) -> bool {
        (self.is_arriving(node) && self.is_wiped(node, at)) || self.arrives_damaged(node, at)
    }

    fn arriving(&self, node: NodeId) -> Option<&Broker> {
        self.get(node)
            .filter(|broker| broker.state == BrokerState::Arriving)
    }

    /// Whether a broker awaits admission with a replica that may have lost its last records.
    pub(super) fn arrives_damaged(&self, node: NodeId, at: PartitionId) -> bool {
        self.arriving(node)
            .is_some_and(|broker| broker.pending.suspect.contains(&at))
    }

    /// Whether a broker awaits admission with the replica in this directory.
    pub(super) fn arrives_with(&self, node: NodeId, at: PartitionId, directory: Directory) -> bool {
        self.arriving(node).is_some_and(|broker| {
            let has_run = |incarnation| broker.pending.incarnations.contains(&incarnation);
            // A broker that is no backup gives a replaced drive its id back only if that drive is unchanged.
            let has_swapped_back = broker.has_new_drive(at) && has_run(broker.pending.admitted_incarnation);
            (has_run(directory.incarnation) || has_swapped_back)
                && broker.drives.of_partition(at) == directory.drive
        })
    }

    /// The directory that held the replica, if its broker awaits admission with another one.
    pub(super) fn displaced_directory(&self, node: NodeId, at: PartitionId) -> Option<Directory> {
        let pending = &self.arriving(node)?.pending;
        (self.is_wiped(node, at) && pending.admitted_incarnation != 0).then(|| Directory {
            incarnation: pending.admitted_incarnation,
            drive: pending.admitted_drives.of_partition(at),
        })
    }
}

fn suspects(request: &Heartbeat) -> BTreeMap<PartitionId, LeaderEpoch> {
    let suspects = request.failed_replicas.iter();
    suspects.map(|copy| (copy.partition, copy.epoch)).collect()
}

impl Broker {
    /// Applies a heartbeat of the same incarnation. Returns whether the broker's partitions must be recomputed.
    fn update(&mut self, request: &Heartbeat) -> bool {
        let moved = self.info != request.broker;
        let suspect = suspects(request);
        let fenced = self.shards != request.shards || self.suspect != suspect;
        self.info.clone_from(&request.broker);
        self.shards.clone_from(&request.shards);
        self.suspect = suspect;
        let state = match (self.state, request.is_leaving) {
            (BrokerState::Arriving, _) => BrokerState::Arriving,
            (_, true) => BrokerState::Leaving,
            (_, false) => BrokerState::Live,
        };
        let changed = state != self.state;
        if changed {
            self.enter(state);
        }
        changed || moved || fenced
    }
}
