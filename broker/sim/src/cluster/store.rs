//! An operator who backs the metadata store up, restores it, and loses it.
//!
//! A restore can only be noticed through a broker that has seen newer metadata, so one such broker stays within reach until the controller has
//! acted. The others may be down, and may know more. The judge allows no loss.

use ringfence_core::metadata::memory::Memory;
use ringfence_core::metadata::topic::Topic;
use ringfence_engine::types::TopicId;

use super::environment::Workload;
use super::fault_rng::FaultRng;
use super::{Cluster, Plan, Process};
use crate::Violation;

/// The step by which a restore raises leader epochs.
pub(super) const EPOCH_STEP: u32 = 1_000_000;

#[derive(Clone, Default)]
pub(super) struct Backup {
    store: Memory,
    /// The revision of the last write of a controller.
    revision: u64,
    topic: TopicId,
}

pub(super) struct StoreOperator {
    rng: FaultRng,
    is_enabled: bool,
    backup: Option<Backup>,
    restores: u32,
}

impl StoreOperator {
    pub(super) fn new(plan: Plan) -> StoreOperator {
        let mut rng = FaultRng::new(plan.seed.rotate_left(17) ^ 0x5707e);
        StoreOperator {
            is_enabled: plan.insists_on("store restores")
                || (!plan.plain && !plan.is_scripted() && rng.odds(1, 2)),
            rng,
            backup: None,
            restores: 0,
        }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub(super) fn restores(&self) -> u32 {
        self.restores
    }
}

/// Performs a random action between two faults.
pub(super) fn act(workload: &mut impl Workload) -> Result<(), Violation> {
    let cluster = workload.cluster();
    if !cluster.store_operator.is_enabled {
        return Ok(());
    }
    let topic = cluster.topic;
    cluster.store_operator.rng.next_fault();
    let backup = match cluster.store_operator.rng.below(24) {
        0..4 => {
            cluster.store_operator.backup = Some(cluster.back_up_store());
            None
        }
        // The judge cannot check a deleted topic that returns.
        4..7 => cluster
            .store_operator
            .backup
            .clone()
            .filter(|backup| backup.topic == topic),
        7 => Some(Backup::default()),
        _ => None,
    };
    match backup.filter(|backup| cluster.may_restore_store(backup)) {
        Some(backup) => restore(workload, backup),
        None => Ok(()),
    }
}

/// Replaces the store, and waits until no partition's record is from the backup.
pub(super) fn restore(workload: &mut impl Workload, backup: Backup) -> Result<(), Violation> {
    let cluster = workload.cluster();
    cluster.count(if backup.revision == 0 { "lost store" } else { "restored store" });
    let floor = cluster
        .partition_epochs()
        .map(|epoch| (epoch / EPOCH_STEP + 1) * EPOCH_STEP)
        .max();
    let operator = &mut cluster.store_operator;
    (operator.backup, operator.restores) = (None, operator.restores + 1);
    cluster
        .control
        .restore(backup.store, operator.rng.below(2) * 1_000);
    cluster.judge.suspend();
    cluster.isolated.clear();
    // No heartbeat is lost meanwhile.
    let healed = std::mem::replace(&mut cluster.healed, true);

    workload.expect("the restore is noticed", |cluster| {
        let stays = cluster.missing_topics().next().is_none() || cluster.plan.groups;
        stays && cluster.control.live() > 0 && cluster.partition_epochs().min() >= floor
    })?;
    let cluster = workload.cluster();
    (cluster.healed, cluster.judge.is_suspended) = (healed, false);
    Ok(())
}

impl Cluster {
    pub(super) fn back_up_store(&self) -> Backup {
        Backup {
            store: self.control.backup(),
            revision: self.control.last_write().0,
            topic: self.topic,
        }
    }

    /// Replaces the store while all brokers are down. No partition may have changed since the backup.
    pub(super) fn restore_store_unnoticed(&mut self, backup: Backup) {
        self.count("restored store");
        self.store_operator.restores += 1;
        self.control.kill();
        self.control.restore(backup.store, 0);
    }

    /// Whether a running broker has seen more than the backup has, and knows every topic as of the last recovery.
    pub(super) fn may_restore_store(&self, backup: &Backup) -> bool {
        let topics = self.topics();
        let sessions = self
            .hosts
            .values()
            .filter_map(|host| host.session.as_ref().zip(host.process.as_ref()));
        let witnesses = sessions.filter(|(session, _)| {
            let (revision, restores) = session.applied;
            restores == self.store_operator.restores
                && revision > backup.revision
                && !session.member.is_leaving()
        });
        let recoveries = |topic: &Topic| topic.partitions[0].leader_epoch / EPOCH_STEP;
        let is_known = |(_, process): (_, &Process)| {
            let own = process.admin.topics().expect("it has joined");
            let known = |topic: &Topic| {
                own.iter()
                    .find(|own| own.id == topic.id)
                    .map(|own| recoveries(own))
            };
            // The copy lacks a topic, or its new epochs, until the last page of its update has arrived.
            let copy = process.admin.copy();
            let is_copied = |topic: &Topic| {
                copy.topics().any(|(id, _)| id == topic.id)
                    && copy.head.leader_epoch / EPOCH_STEP >= recoveries(topic)
            };
            topics
                .iter()
                .all(|topic| known(topic) == Some(recoveries(topic)) && is_copied(topic))
        };
        let witnesses: Vec<bool> = witnesses.map(is_known).collect();
        let is_settled =
            self.topic_exists && self.missing_topics().next().is_none() && self.control.deletions() == 0;
        is_settled && self.data_lost.is_empty() && !witnesses.is_empty() && !witnesses.contains(&false)
    }

    fn partition_epochs(&self) -> impl Iterator<Item = u32> {
        let partitions = self.topics().into_iter().flat_map(|topic| topic.partitions);
        partitions.map(|record| record.leader_epoch)
    }
}
