//! Records that are older than the cluster: somebody restored etcd from a backup.
//!
//! A store that was restored has forgotten controllers, and what they wrote: who leads, who is in sync, and which epochs there were. *It says that node
//! 1 leads epoch 5; since the backup node 2 led epochs 6 to 8, and node 1 lacks all of that.* Brokers remember the last controller that they followed,
//! and the latest revision of the store. When one names what the store never had, the present controller writes down below which leader epoch the records
//! of partitions count for nothing ([`RESTORED`]), and lets the next one begin, with an epoch above all that brokers know. From then on such a partition has
//! no leader and nobody in sync. All its replicas are asked how far they go, and the one with most leads: each that was in sync at the end has all that was
//! committed, so the one with most has it, too. Where a replica stays away, that is not known, and a person has to decide (`ringfence elect --type unclean`).
//!
//! One thing cannot be noticed: that only brokers are there which were away since the backup. So all brokers should run when etcd comes back.

use super::writes::Write;
use super::{Controller, Outbox};
use crate::metadata::records::{
    CONTROLLER_EPOCH, ControllerEpochRecord, PartitionRecord, RESTORED, RestoredRecord, encode,
};
use crate::metadata::{ControllerEpoch, Transaction};
use crate::native::SessionRequest;

/// Leader epochs that a cluster has between a backup and its use, at most.
const STEP: u32 = 1_000_000;

/// What is left of a record from before the floor.
pub(super) fn begin_again(record: &PartitionRecord, floor: u32) -> PartitionRecord {
    let only = record.replicas.len() == 1;
    PartitionRecord {
        leader: None,
        leader_epoch: floor,
        // Clients and brokers believe the highest one.
        partition_epoch: record.partition_epoch.max(floor) + 1,
        isr: if only { record.replicas.clone() } else { Vec::new() },
        eligible: Vec::new(),
        unclean: false,
        ..record.clone()
    }
}

impl Controller {
    /// Whether a broker heard of something that the store does not know of.
    pub(super) fn is_outgrown_by(&self, request: &SessionRequest) -> bool {
        if request.followed.0 <= self.restored.forgotten {
            return false;
        }
        let heard_here = self.sessions.has_told(request.broker.node.0);
        let later = request.followed >= self.epoch || request.seen >= self.since.0;
        request.followed > self.epoch || (later && !heard_here)
    }

    /// Writes down that the records are old. Should this controller be the old one, the store refuses that.
    pub(super) fn outgrow(&mut self, followed: ControllerEpoch, out: &mut Outbox) {
        if self.outgrown {
            return;
        }
        self.outgrown = true;
        let partitions = self.topics.values().flat_map(|held| &held.topic.partitions);
        let latest = partitions.map(|record| record.leader_epoch).max().unwrap_or(0);
        let floor = (latest.max(self.restored.floor) / STEP + 1) * STEP;
        tracing::error!(
            known = self.epoch.0,
            followed = followed.0,
            floor,
            "etcd was restored from a backup: brokers have seen newer metadata. Collecting the log ends of all replicas"
        );
        let epoch = followed.0.max(self.epoch.0);
        let mut transaction = Transaction::default();
        transaction.put(
            RESTORED,
            encode(RestoredRecord {
                floor,
                forgotten: epoch,
            }),
        );
        transaction.put(CONTROLLER_EPOCH, encode(ControllerEpochRecord { epoch }));
        self.writes.commit(transaction, Write::Outgrown, out);
    }

    /// When every partition has a leader again, or somebody that could lead it, nothing is left to do.
    pub(super) fn look_whether_restored(&mut self, out: &mut Outbox) {
        if self.restored.floor == 0 || !self.settled || !self.is_quiet() {
            return;
        }
        let mut partitions = self.topics.values().flat_map(|held| &held.topic.partitions);
        let waits =
            |record: &PartitionRecord| record.leader_epoch < self.restored.floor || record.has_nobody();
        if partitions.any(waits) {
            return;
        }
        self.restored.floor = 0;
        let mut transaction = Transaction::default();
        transaction.put(RESTORED, encode(self.restored.clone()));
        self.writes.commit(transaction, Write::Sweep, out);
        tracing::info!(
            "recovery from the etcd backup is complete: every partition is led by its longest log"
        );
    }
}
