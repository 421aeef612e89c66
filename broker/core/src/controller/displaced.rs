//! Candidates of leaderless partitions whose broker has started with another directory, such as an empty mount point.
//!
//! Such a replica stops being a candidate. But nothing is committed without a leader, so its earlier directory still has every
//! committed record, and is eligible again if it returns in the same leader epoch. The entries are stored in the chunks of
//! partitions, and so change atomically with the candidates.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::brokers::Brokers;
use super::elections::comparison::candidates;
use crate::host::drives::DriveId;
use crate::metadata::quorum::Quorum;
use crate::metadata::records::{CHUNK, PartitionRecord};
use crate::settings::{Durability, TopicSettings};
use crate::{Canary, NodeId, PartitionId};

/// Identifies the directory of a replica, and tells it from its own earlier backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Directory {
    /// The last incarnation that was admitted with it.
    pub(super) incarnation: u64,
    /// `None` on a broker with one directory.
    pub(super) drive: Option<DriveId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DisplacedReplica {
    index: u32,
    node: NodeId,
    /// The entry is void in any other epoch.
    leader_epoch: u32,
    directory: Directory,
    is_voter: bool,
}

impl DisplacedReplica {
    fn applies_to(&self, record: &PartitionRecord, settings: &TopicSettings) -> bool {
        record.leader.is_none()
            && record.leader_epoch == self.leader_epoch
            && record.replicas.contains(&self.node)
            && settings.durability == Durability::Sync
    }

    /// Precedes an election. The broker may have started with the wrong directory again before the right one was admitted.
    pub(super) fn withhold(&self, record: &mut PartitionRecord, settings: &TopicSettings, brokers: &Brokers) {
        if self.applies_to(record, settings) && brokers.is_arriving(self.node) {
            record.eligible.retain(|node| *node != self.node);
        }
    }

    /// Follows an election, so the replica leads only once its broker is admitted.
    pub(super) fn reinstate(
        &self,
        record: &mut PartitionRecord,
        at: PartitionId,
        settings: &TopicSettings,
        brokers: &Brokers,
    ) {
        let is_back = brokers.arrives_with(self.node, at, self.directory)
            || (Canary::AnyDirectoryIsReinstated.is_on() && brokers.is_arriving(self.node));
        // A damaged sole replica serves its intact records.
        let is_usable = record.replicas.len() == 1 || !brokers.arrives_damaged(self.node, at);
        if self.applies_to(record, settings) && is_back && is_usable {
            debug_assert!(
                candidates(record).all(|node| node != self.node),
                "it was withheld"
            );
            record.eligible.push(self.node);
            if self.is_voter {
                record.quorum = Quorum::On;
            }
        }
    }
}

/// The displaced replicas of a topic, by partition index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Displaced(BTreeMap<u32, Vec<DisplacedReplica>>);

impl Displaced {
    pub(super) fn load(&mut self, replicas: impl IntoIterator<Item = DisplacedReplica>) {
        for replica in replicas {
            self.0.entry(replica.index).or_default().push(replica);
        }
    }

    pub(super) fn of_partition(&self, index: u32) -> &[DisplacedReplica] {
        self.0.get(&index).map_or(&[], Vec::as_slice)
    }

    pub(super) fn of_chunk(&self, chunk: u32) -> Vec<DisplacedReplica> {
        let partitions = self.0.range(chunk * CHUNK..(chunk + 1) * CHUNK);
        partitions.flat_map(|(_, replicas)| replicas).copied().collect()
    }

    pub(super) fn replace_chunk(&mut self, chunk: u32, replicas: Vec<DisplacedReplica>) {
        while let Some((&index, _)) = self.0.range(chunk * CHUNK..(chunk + 1) * CHUNK).next() {
            self.0.remove(&index);
        }
        self.load(replicas);
    }

    /// A partition's entries once `next` has replaced `record`.
    pub(super) fn after(
        &self,
        at: PartitionId,
        (record, next): (&PartitionRecord, &PartitionRecord),
        settings: &TopicSettings,
        brokers: &Brokers,
    ) -> Vec<DisplacedReplica> {
        if next.leader.is_some() {
            return Vec::new();
        }
        let mut entries = self.of_partition(at.index).to_vec();
        let is_settled = |node| next.eligible.contains(&node) && brokers.may_serve(node, at);
        entries.retain(|it| it.applies_to(next, settings) && !is_settled(it.node));
        // After the minimum was lowered, commits may have passed the eligible replicas.
        let trusts_eligible = record.has_voters() || (record.isr.len() as u32) < record.min_isr(settings);
        let complete = candidates(record).filter(|node| trusts_eligible || record.isr.contains(node));
        for node in complete.filter(|node| candidates(next).all(|other| other != *node)) {
            let entry = brokers
                .displaced_directory(node, at)
                .map(|directory| DisplacedReplica {
                    index: at.index,
                    node,
                    leader_epoch: next.leader_epoch,
                    directory,
                    is_voter: record.has_voters(),
                });
            let is_known = entries.iter().any(|it| it.node == node);
            entries.extend(entry.filter(|it| !is_known && it.applies_to(next, settings)));
        }
        entries
    }
}
