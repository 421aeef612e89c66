//! A member of a KIP-848 group, and its way from the partitions that it holds to its target.

use std::collections::{BTreeMap, BTreeSet};

use ringfence_protocol::kafka::groups::{AssignedTopic, Assignment};

use crate::group::context::Env;
use crate::group::records::{CurrentValue, HeldTopic, MemberValue};
use crate::{Canary, MonoTime, PartitionId};

pub(super) type Partitions = BTreeSet<PartitionId>;

/// Partitions, and the member epoch at which each was assigned.
type Held = BTreeMap<PartitionId, i32>;

#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) info: MemberValue,
    pub(super) target: Partitions,
    pub(super) epoch: i32,
    previous_epoch: i32,
    assigned: Held,
    /// It was told to give these up, and has not confirmed it.
    revoking: Held,
    expires_at: MonoTime,
    revoke_by: MonoTime,
    /// A classic member is evicted unless it sends the JoinGroup or SyncGroup that is due by then.
    respond_by: Option<MonoTime>,
    /// That of its last heartbeat.
    pub(super) rights_version: Option<u64>,
}

impl Member {
    /// A member that has reached its target.
    pub(super) fn holding(info: MemberValue, epoch: i32, target: Partitions) -> Member {
        Member {
            info,
            epoch,
            previous_epoch: epoch,
            assigned: target.iter().map(|at| (*at, epoch)).collect(),
            target,
            ..Member::default()
        }
    }

    /// Adds its partitions to `taken`, and gives up those that another member has there.
    pub(super) fn claim(&mut self, taken: &mut Partitions) {
        self.assigned.retain(|at, _| taken.insert(*at));
        self.target = self.assigned.keys().copied().collect();
    }

    pub(super) fn assigned(&self) -> impl Iterator<Item = &PartitionId> {
        self.assigned.keys()
    }

    pub(super) fn is_revoking(&self) -> bool {
        !self.revoking.is_empty()
    }

    /// Whether it lacks partitions of its target, and all of those are free.
    pub(super) fn can_take_more(&self, taken: &Partitions) -> bool {
        let mut missing = self.target.iter().filter(|at| !self.assigned.contains_key(at));
        !self.has_target() && missing.all(|at| !taken.contains(at))
    }

    pub(super) fn start_response_timer(&mut self, env: Env<'_>) {
        self.respond_by
            .get_or_insert_with(|| env.after(self.info.rebalance_timeout_ms));
    }

    pub(super) fn owes_response(&self) -> bool {
        self.respond_by.is_some()
    }

    pub(super) fn stop_response_timer(&mut self) {
        self.respond_by = None;
    }

    pub(super) fn restore(&mut self, value: &CurrentValue) {
        (self.epoch, self.previous_epoch) = (value.epoch, value.previous_epoch);
        (self.assigned, self.revoking) = (decode_held(&value.assigned), decode_held(&value.revoking));
    }

    pub(super) fn value(&self) -> CurrentValue {
        let state = match (self.revoking.is_empty(), self.has_target()) {
            (true, true) => 0,
            (false, _) => 1,
            (true, false) => 2,
        };
        CurrentValue {
            epoch: self.epoch,
            previous_epoch: self.previous_epoch,
            state,
            assigned: encode_held(&self.assigned),
            revoking: encode_held(&self.revoking),
        }
    }

    fn has_target(&self) -> bool {
        self.assigned.keys().eq(&self.target)
    }

    pub(super) fn is_reconciled(&self, target_epoch: i32) -> bool {
        self.epoch == target_epoch && self.revoking.is_empty() && self.has_target()
    }

    pub(super) fn assignment(&self) -> Assignment {
        to_assignment(self.assigned.keys())
    }

    /// What no other member may get.
    pub(super) fn held(&self) -> impl Iterator<Item = &PartitionId> {
        self.assigned.keys().chain(self.revoking.keys())
    }

    /// Whether it has held the partition without a break since `epoch` (KIP-1251).
    pub(super) fn has_held_since(&self, at: PartitionId, epoch: i32) -> bool {
        self.assigned
            .get(&at)
            .or(self.revoking.get(&at))
            .is_some_and(|since| *since <= epoch)
    }

    /// The previous epoch passes when the response that raised it may have been lost.
    pub(super) fn accepts_epoch(&self, epoch: i32, owned: Option<&Partitions>) -> bool {
        let owns_nothing_else =
            || owned.is_some_and(|owned| owned.iter().all(|at| self.assigned.contains_key(at)));
        epoch == 0
            || epoch == self.epoch
            || (epoch < self.epoch && epoch == self.previous_epoch && owns_nothing_else())
    }

    pub(super) fn renew(&mut self, env: Env<'_>) {
        let own = self.info.classic().map(|classic| classic.session_timeout_ms);
        self.expires_at = env.after(own.unwrap_or(env.timing.session_timeout_ms));
    }

    pub(super) fn restart_revocation_timer(&mut self, env: Env<'_>) {
        self.revoke_by = env.after(self.info.rebalance_timeout_ms);
    }

    pub(super) fn deadline(&self) -> MonoTime {
        let revoke_by = self.is_revoking().then_some(self.revoke_by);
        revoke_by
            .into_iter()
            .chain(self.respond_by)
            .fold(self.expires_at, MonoTime::min)
    }

    pub(super) fn release_revoked(&mut self, taken: &mut Partitions) {
        for at in std::mem::take(&mut self.revoking).keys() {
            taken.remove(at);
        }
    }

    /// One step towards its target: it revokes first, then moves to the target epoch and gets what others have released.
    /// `owned` is what it reports, if anything; `taken` is what all members hold. Whether its assignment changed.
    pub(super) fn reconcile(
        &mut self,
        env: Env<'_>,
        target_epoch: i32,
        may_gain: bool,
        owned: Option<&Partitions>,
        taken: &mut Partitions,
    ) -> bool {
        let may_own = |held: &Held| held.keys().any(|at| owned.is_none_or(|owned| owned.contains(at)));
        if may_own(&self.revoking) {
            return false;
        }
        self.release_revoked(taken);
        (self.assigned, self.revoking) = std::mem::take(&mut self.assigned)
            .into_iter()
            .partition(|(at, _)| self.target.contains(at));
        if may_own(&self.revoking) {
            self.restart_revocation_timer(env);
            return true;
        }
        let mut has_changed = !self.revoking.is_empty();
        self.release_revoked(taken);
        if self.epoch != target_epoch {
            (self.previous_epoch, self.epoch) = (self.epoch, target_epoch);
        }
        for at in self.target.iter().filter(|_| may_gain) {
            if taken.insert(*at) || Canary::GroupAssignsUnreleased.is_on() {
                self.assigned.insert(*at, target_epoch);
                has_changed = true;
            }
        }
        has_changed
    }
}

/// `partitions` are sorted.
pub(super) fn to_assignment<'a>(partitions: impl IntoIterator<Item = &'a PartitionId>) -> Assignment {
    let partitions: Vec<_> = partitions.into_iter().collect();
    let topics = partitions
        .chunk_by(|a, b| a.topic == b.topic)
        .map(|run| AssignedTopic {
            id: run[0].topic,
            partitions: run.iter().map(|at| at.index.cast_signed()).collect(),
        });
    Assignment {
        topics: topics.collect(),
    }
}

pub(super) fn to_partitions(topics: &[AssignedTopic]) -> Partitions {
    let all = topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|index| PartitionId {
            topic: topic.id,
            index: index.cast_unsigned(),
        })
    });
    all.collect()
}

fn encode_held(held: &Held) -> Vec<HeldTopic> {
    let mut epochs = held.values().copied();
    let topics = to_assignment(held.keys())
        .topics
        .into_iter()
        .map(|topic| HeldTopic {
            id: topic.id,
            epochs: Some(epochs.by_ref().take(topic.partitions.len()).collect()),
            partitions: topic.partitions,
        });
    topics.collect()
}

fn decode_held(topics: &[HeldTopic]) -> Held {
    let all = topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter().map(|index| PartitionId {
            topic: topic.id,
            index: index.cast_unsigned(),
        });
        partitions.zip(topic.epochs.iter().flatten().copied())
    });
    all.collect()
}
