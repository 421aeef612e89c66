//! A replica: its log, and the broker's own leader or follower on top of it. This module reimplements what a shard does
//! between its store and its peers (`broker/core/src/shard/`), with every step completing at once.

use std::fmt;

use ringfence_core::metadata::records::PartitionRecord;
use ringfence_core::replica::follower::{Follower, Stage, Step};
use ringfence_core::replica::leader::{FollowerIdentity, Leader, divergence};
use ringfence_core::settings::{Durability, TopicSettings};
use ringfence_engine::types::{LeaderEpoch, MonoTime, Offset, PartitionId};
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::replication::{Divergence, FetchOutcome};
use ringfence_protocol::native::{FetchedPartition, NodeId};

use super::log::Log;
use super::{Flaw, NODES};

/// A replica's role.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would allocate for every copy of a state"
)]
pub(super) enum Role {
    /// The replica knows no current leader. Everything below the offset is committed.
    Idle(Offset),
    /// The replica leads.
    Leading(Leader),
    /// The replica follows the leader in the partition record, if there is one.
    Following(Follower),
}

/// One replica of the partition, and its process.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Replica {
    /// Identifies the process and its connection to the leader.
    pub(super) identity: FollowerIdentity,
    /// The log on its disk.
    pub(super) log: Log,
    /// The current role.
    pub(super) role: Role,
    /// The version of the newest partition record that the replica applied.
    pub(super) applied_version: u32,
}

/// A follower's fetch request.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct FetchRequest {
    /// The follower's current leader epoch.
    pub(super) epoch: LeaderEpoch,
    /// The follower's log end.
    pub(super) offset: Offset,
    /// The epoch of the follower's last record.
    pub(super) last: Option<LeaderEpoch>,
    /// The follower's durable end.
    pub(super) durable: Offset,
}

/// A leader's fetch response, with at most one record. A record is represented by its epoch.
pub(super) type FetchResponse = FetchedPartition<LeaderEpoch>;

impl Replica {
    /// A replica with an empty disk.
    #[must_use]
    pub(super) fn new(node: NodeId) -> Replica {
        Replica {
            identity: FollowerIdentity {
                node,
                generation: 1,
                session: 1,
            },
            log: Log::default(),
            role: Role::Idle(Offset(0)),
            applied_version: 0,
        }
    }

    /// Returns the leader state if the replica leads.
    #[must_use]
    pub(super) fn leader(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leading(leader) => Some(leader),
            _ => None,
        }
    }

    /// Returns the follower state if the replica follows.
    #[must_use]
    pub(super) fn follower(&self) -> Option<&Follower> {
        match &self.role {
            Role::Following(follower) => Some(follower),
            _ => None,
        }
    }

    /// Returns the replica's leader epoch, or 0 while it is idle.
    #[must_use]
    pub(super) fn epoch(&self) -> LeaderEpoch {
        match &self.role {
            Role::Idle(_) => LeaderEpoch(0),
            Role::Leading(leader) => leader.epoch(),
            Role::Following(follower) => follower.epoch(),
        }
    }

    /// Returns the high watermark that the replica knows.
    #[must_use]
    pub(super) fn high_watermark(&self) -> Offset {
        match &self.role {
            Role::Idle(known) => *known,
            Role::Leading(leader) => leader.high_watermark(),
            Role::Following(follower) => follower.high_watermark(),
        }
    }

    /// Gives a follower a newer partition record of its epoch. That only affects whether it would stop, so it needs no
    /// step of its own.
    pub(super) fn update_follower(&mut self, record: &PartitionRecord) {
        if let Role::Following(follower) = &mut self.role {
            follower.update(self.identity.node, record);
            self.applied_version = record.partition_epoch;
        }
    }

    /// Reduces the state of a replica that has not yet learned of a newer epoch. Its further steps in the old epoch
    /// could have happened earlier, so it keeps only its high watermark and, if `keeps_role` is set, its role and peers.
    pub(super) fn retire(&mut self, keeps_role: bool) {
        let known = self.high_watermark();
        let me = self.identity.node;
        let record = |leader: Option<NodeId>, epoch: LeaderEpoch, isr: &[NodeId]| PartitionRecord {
            leader,
            replicas: NODES.to_vec(),
            isr: isr.to_vec(),
            ..PartitionRecord::single(me, epoch)
        };
        self.applied_version = 0;
        match &mut self.role {
            role if !keeps_role => *role = Role::Idle(known),
            Role::Leading(leader) => {
                let record = record(Some(me), leader.epoch(), leader.isr());
                let (end, durable) = (self.log.end(), self.log.durable_end());
                // An unreachable `min.insync.replicas` freezes the high watermark.
                let settings = settings(u32::MAX, None);
                *leader = Leader::new(leader.epoch(), end, durable, &settings).with_replicas(
                    MonoTime::ZERO,
                    me,
                    &record,
                    known,
                );
            }
            Role::Following(follower) if follower.stage() == Stage::Ready => {
                let record = record(follower.leader(), follower.epoch(), &NODES);
                *follower = Follower::new(me, &record, known, false);
            }
            _ => {}
        }
    }

    /// Applies a partition record that is newer than the replica's.
    pub(super) fn apply_record(
        &mut self,
        record: &PartitionRecord,
        settings: &TopicSettings,
        flaw: Option<Flaw>,
    ) {
        let me = self.identity.node;
        let epoch = LeaderEpoch(record.leader_epoch);
        self.applied_version = record.partition_epoch;
        match &mut self.role {
            Role::Leading(leader) if leader.epoch() == epoch => {
                leader.update(MonoTime::ZERO, record);
                return;
            }
            Role::Following(follower) if follower.epoch() == epoch && record.leader != Some(me) => {
                follower.update(me, record);
                return;
            }
            _ => {}
        }
        let known = self.high_watermark();
        self.role = if record.leader == Some(me) {
            Role::Leading(self.lead(record, known, settings, flaw))
        } else {
            if flaw == Some(Flaw::CutToWatermark) {
                self.log.truncate(known);
            }
            Role::Following(Follower::new(me, record, known, false))
        };
    }

    fn lead(
        &mut self,
        record: &PartitionRecord,
        known: Offset,
        settings: &TopicSettings,
        flaw: Option<Flaw>,
    ) -> Leader {
        let epoch = LeaderEpoch(record.leader_epoch);
        self.log.begin(epoch);
        let end = self.log.end();
        // The flaw starts the epoch at the high watermark, and reports the rest of the log afterwards.
        let start = match flaw {
            Some(Flaw::JoinsBelowEpochStart) => known,
            _ => end,
        };
        let mut leader = Leader::new(epoch, start, start, settings).with_replicas(
            MonoTime::ZERO,
            self.identity.node,
            record,
            known,
        );
        leader.durable(end);
        leader
    }

    /// Appends a client's record if the replica leads.
    pub(super) fn write(&mut self) {
        if let Role::Leading(leader) = &mut self.role {
            let taken = self.log.append(leader.epoch());
            assert!(taken, "a leader writes what its own table refuses");
            leader.accepted(self.log.end());
        }
    }

    /// Completes a journal write.
    pub(super) fn sync(&mut self) {
        self.log.sync();
        if let Role::Leading(leader) = &mut self.role {
            leader.durable(self.log.durable_end());
        }
    }

    /// Crashes and restarts the process. Only synced records survive.
    pub(super) fn restart(&mut self) {
        self.log.power_cut();
        self.identity.generation += 1;
        self.role = Role::Idle(Offset(0));
        self.applied_version = 0;
    }

    /// Opens a new connection. Requests on the old one get no response.
    pub(super) fn reconnect(&mut self) {
        self.identity.session += 1;
        if let Role::Following(follower) = &mut self.role
            && matches!(follower.stage(), Stage::Asking(_))
        {
            follower.enter(Stage::Ready);
        }
    }

    /// Starts a fetch from the log end if the follower is ready. Returns the leader and the request.
    pub(super) fn begin_fetch(&mut self) -> Option<(NodeId, FetchRequest)> {
        let Role::Following(follower) = &mut self.role else {
            return None;
        };
        let leader = follower.leader()?;
        if follower.stage() != Stage::Ready {
            return None;
        }
        follower.enter(Stage::Asking(self.log.end()));
        let request = FetchRequest {
            epoch: follower.epoch(),
            offset: self.log.end(),
            last: self.log.records().last().copied(),
            durable: self.log.durable_end(),
        };
        Some((leader, request))
    }

    /// Handles a follower's fetch. Checks role, epoch, divergence and range, in this order.
    pub(super) fn handle_fetch(
        &mut self,
        identity: FollowerIdentity,
        request: &FetchRequest,
        flaw: Option<Flaw>,
    ) -> FetchResponse {
        let id = PartitionId::default();
        let Role::Leading(leader) = &mut self.role else {
            return FetchResponse::failed(id, WireError::NotLeaderOrFollower);
        };
        if flaw != Some(Flaw::UnfencedFetch)
            && let Err(error) = leader.check_epoch(Some(request.epoch))
        {
            return FetchResponse::failed(id, error);
        }
        let diverging = request.last.and_then(|last| {
            let own = self.log.end_of(last).unwrap_or((last, Offset(0)));
            divergence(last, request.offset, own)
        });
        let error =
            (diverging.is_none() && request.offset > self.log.end()).then_some(WireError::OffsetOutOfRange);
        let agrees = diverging.is_none() && error.is_none();
        if agrees || flaw == Some(Flaw::UnmatchedAck) {
            leader.fetched(MonoTime::ZERO, identity, request.offset, request.durable);
        }
        let next = self
            .log
            .records()
            .get(request.offset.0 as usize)
            .filter(|_| agrees);
        if agrees {
            leader.shipped(identity, Offset(request.offset.0 + u64::from(next.is_some())));
        }
        FetchedPartition {
            partition: id,
            error,
            epoch: Some(leader.epoch()),
            high_watermark: Some(leader.high_watermark()),
            log_start: Some(Offset(0)),
            log_end: Some(self.log.end()),
            outcome: diverging.map_or(FetchOutcome::Plain, |(epoch, end)| {
                FetchOutcome::Diverged(Divergence { epoch, end })
            }),
            records: next.copied().into_iter().collect(),
        }
    }

    /// The next part of an open fetch, which is not checked for divergence again. `None` unless the replica leads in `epoch`.
    pub(super) fn continue_fetch(
        &mut self,
        identity: FollowerIdentity,
        epoch: LeaderEpoch,
        offset: Offset,
    ) -> Option<FetchResponse> {
        let Role::Leading(leader) = &mut self.role else {
            return None;
        };
        leader.check_epoch(Some(epoch)).ok()?;
        let next = self.log.records().get(offset.0 as usize);
        leader.shipped(identity, Offset(offset.0 + u64::from(next.is_some())));
        Some(FetchedPartition {
            partition: PartitionId::default(),
            error: None,
            epoch: Some(epoch),
            high_watermark: Some(leader.high_watermark()),
            log_start: Some(Offset(0)),
            log_end: Some(self.log.end()),
            outcome: FetchOutcome::Plain,
            records: next.copied().into_iter().collect(),
        })
    }

    /// Applies a fetch response as the follower decides. Returns whether it truncated the log.
    pub(super) fn handle_response(
        &mut self,
        from: NodeId,
        mut response: FetchResponse,
        at: Offset,
        flaw: Option<Flaw>,
    ) -> bool {
        let view = self.log.view();
        let Role::Following(follower) = &mut self.role else {
            return false;
        };
        if follower.leader() != Some(from) || !matches!(follower.stage(), Stage::Asking(_)) {
            return false;
        }
        if flaw == Some(Flaw::UnfencedFetch) && response.epoch.is_some() {
            response.epoch = Some(follower.epoch());
        }
        let mut step = follower.next_step(&response, &view, |epoch| self.log.end_of(epoch));
        let oldest = response.records.first();
        if step == Step::Take && oldest.is_some_and(|epoch| *epoch < view.epoch) {
            step = Step::Cut(view.log_end);
        }
        match step {
            Step::Take => {
                follower.on_leader_high_watermark(response.high_watermark.unwrap_or(Offset(0)), view.log_end);
                follower.enter(Stage::Busy);
                if let Some(record) = response.records.first()
                    && at == self.log.end()
                    && self.log.append(*record)
                {
                    follower.on_appended(self.log.end());
                }
            }
            Step::Cut(end) | Step::StartAt(end) => {
                follower.enter(Stage::Busy);
                self.log.truncate(end);
            }
            Step::Again | Step::Rest => {}
            Step::Stop => {
                follower.enter(Stage::Stopped);
                return false;
            }
        }
        follower.enter(Stage::Ready);
        matches!(step, Step::Cut(_))
    }
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let epochs =
            |records: &[LeaderEpoch]| -> Vec<String> { records.iter().map(|e| e.0.to_string()).collect() };
        let (synced, all) = (self.log.synced().len(), self.log.records());
        write!(f, "{}: [{}", self.identity.node, epochs(&all[..synced]).join(" "))?;
        if synced < all.len() {
            write!(f, " | {}", epochs(&all[synced..]).join(" "))?;
        }
        write!(f, "] watermark {}", self.high_watermark().0)?;
        match &self.role {
            Role::Idle(_) => write!(f, ", knows no leader"),
            Role::Leading(leader) => write!(f, ", leads epoch {} with {:?}", leader.epoch().0, leader.isr()),
            Role::Following(follower) => {
                let whom = follower
                    .leader()
                    .map_or("nobody".to_owned(), |node| node.to_string());
                write!(f, ", follows {whom} in epoch {}", follower.epoch().0)?;
                match follower.stage() {
                    Stage::Stopped => write!(f, ", stopped"),
                    _ => Ok(()),
                }
            }
        }
    }
}

/// Settings of the topic.
#[must_use]
pub(super) fn settings(min_insync_replicas: u32, flaw: Option<Flaw>) -> TopicSettings {
    TopicSettings {
        min_insync_replicas,
        durability: match flaw {
            Some(Flaw::AckBeforeSync) => Durability::Memory,
            _ => Durability::Sync,
        },
        ..TopicSettings::default()
    }
}
