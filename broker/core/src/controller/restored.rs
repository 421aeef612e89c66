//! Reconciling metadata that was restored from a backup, or lost, with what the brokers have on disk.
//!
//! A broker whose stamp the [lineage](super::lineage) does not cover is refused until its copy is [merged](super::merge). The controller
//! decides nothing meanwhile and resigns afterwards, so the next term starts from etcd as always. Records below a *floor* of leader epochs
//! then lose their leader and ISR, and are elected by [comparison](super::elections::comparison) once all their replicas have reported. Retention and
//! compaction wait until every broker has been heard, because a missing one may know newer settings.

use std::cmp::Ordering;
use std::collections::{BTreeSet, VecDeque};

use ringfence_protocol::native::{ControllerEpoch, Refusal};
use serde::{Deserialize, Serialize};

use super::balancer::{GOALS, Goals};
use super::changes::Item;
use super::merge::{Gate, Merge};
use super::provenance::{Provenance, Witnesses};
use super::writes::Write;
use super::{Controller, Outbox};
use crate::metadata::copy::{MAX_DELETED, MetadataCopy};
use crate::metadata::quorum::Quorum;
use crate::metadata::records::{
    CONTROLLER_EPOCH, ControllerEpochRecord, PartitionRecord, RESTORED, RestoredRecord, decode, encode,
};
use crate::metadata::stamp::Notice;
use crate::metadata::{MetadataError, Transaction, Version, Versioned};
use crate::settings::held::Limits;
use crate::wire::{Heartbeat, Profile};
use crate::{Canary, MonoTime, NodeId, TopicId, WireError};

/// Key of the [`Recovery`].
const RECOVERY: &str = "recovery";
/// An upper bound on the leader epochs that pass between a backup and its restore.
pub const LEADER_EPOCH_STEP: u32 = 1_000_000;
/// The same for controller epochs that only missing brokers have seen.
const CONTROLLER_STEP: u32 = 1_000;
/// `merged_at` while a merge writes topic records.
const MERGING: u64 = u64::MAX;

/// The stored state of the last reconciliation.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Recovery {
    /// Partitions with a lower leader epoch have not been elected since.
    pub(super) floor: u32,
    /// Brokers that followed no later controller have not been heard since.
    epoch: u32,
    /// Brokers that may have a newer copy. They are members until they are forgotten, although etcd may have lost their records.
    pending: BTreeSet<NodeId>,
    /// Topic records of a later revision were changed by an operator; 0 stands for the revision of this record.
    merged_at: u64,
    /// Ids of topics that an operator changed before that.
    pub(super) altered: BTreeSet<String>,
    /// Ids of the latest topics that an operator deleted since the restore. Their tombstones may be gone.
    #[serde(default)]
    deleted: VecDeque<String>,
    /// Brokers that an operator has removed since. A late copy still lists them.
    #[serde(default)]
    removed: BTreeSet<NodeId>,
    /// Only partial copies were merged. The number of missing replicas is unknown, so the operator starts the
    /// elections.
    is_manual: bool,
}

impl Recovery {
    /// Resolves `merged_at` of the record at `revision`, in a store that is at `latest`. Returns whether the record must
    /// be written again.
    fn resume(&mut self, revision: Version, latest: Version) -> bool {
        let was_interrupted = self.merged_at == MERGING;
        match self.merged_at {
            0 => self.merged_at = revision.0,
            // Its broker may never repeat the merge, so the operator's changes count from here.
            MERGING => self.merged_at = latest.0,
            _ => {}
        }
        was_interrupted
    }
}

/// A copy, and what is known of the broker that has sent it.
#[derive(Debug, Default)]
struct SentCopy {
    copy: MetadataCopy,
    node: NodeId,
    profile: Profile,
    is_stranger: bool,
}

/// The phase of a controller that has detected a restore.
#[derive(Debug)]
enum Restore {
    /// Waits for a broker's copy, but not beyond `until`, and for the writes in flight.
    Collecting {
        followed: ControllerEpoch,
        until: MonoTime,
        best: Option<Box<SentCopy>>,
    },
    /// Commits these transactions one by one, then resigns.
    Writing(VecDeque<Transaction>),
}

/// What a controller knows about restores: the last one that the store records, and one that this term has detected.
#[derive(Debug, Default)]
pub(super) struct RestoreState {
    /// The stored epoch floors from the last restore.
    floors: RestoredRecord,
    recovery: Recovery,
    /// The store's revision at the start of this term.
    start_revision: Option<Version>,
    /// Set once a restore is detected.
    phase: Option<Restore>,
    witnesses: Witnesses,
    /// The restore happened during this term.
    has_lost_writes: bool,
    /// Records from the backup still name leaders.
    has_restored_records: bool,
    /// Brokers whose drain was requested in this term, and so is not from a backup.
    requested_drains: BTreeSet<NodeId>,
}

impl RestoreState {
    /// Reads the stored state. The record of an interrupted merge is corrected in `first`, the term's first transaction.
    pub(super) fn load(
        records: &[(String, Versioned)],
        first: &mut Transaction,
    ) -> Result<RestoreState, MetadataError> {
        let mut state = RestoreState::default();
        for (key, found) in records {
            if key == RESTORED {
                state.floors = decode(key, &found.value)?;
            } else if key == RECOVERY {
                state.recovery = decode(key, &found.value)?;
                let latest = records.iter().map(|(_, found)| found.version).max();
                if state
                    .recovery
                    .resume(found.version, latest.unwrap_or(found.version))
                {
                    first.put(RECOVERY, encode(&state.recovery));
                }
            }
        }
        Ok(state)
    }

    pub(super) fn on_records_loaded<'a>(&mut self, records: impl Iterator<Item = &'a PartitionRecord>) {
        self.has_restored_records = self.has_records_below_floor(records);
    }

    pub(super) fn set_start_revision(&mut self, revision: Version) {
        self.start_revision = Some(revision);
    }

    /// Whether this term has detected a restore. It then only reconciles the metadata and resigns.
    pub(super) fn is_reconciling(&self) -> bool {
        self.phase.is_some()
    }

    /// Whether brokers get no metadata, because records from the backup still name leaders.
    pub(super) fn withholds_metadata(&self) -> bool {
        self.has_restored_records
    }

    /// The brokers that have not reported since the restore, registered or not.
    pub(super) fn awaited(&self) -> &BTreeSet<NodeId> {
        &self.recovery.pending
    }

    /// Records below this leader epoch are from a backup; 0 once the recovery is complete.
    pub(super) fn floor(&self) -> u32 {
        self.floors.floor
    }

    /// The floor if the controller itself elects the partitions whose ISR the restore emptied; 0 if the operator must.
    pub(super) fn survey_floor(&self) -> u32 {
        if self.recovery.is_manual { 0 } else { self.floors.floor }
    }

    fn has_records_below_floor<'a>(&self, mut records: impl Iterator<Item = &'a PartitionRecord>) -> bool {
        self.floor() > 0 && records.any(|record| record.leader_epoch < self.floor())
    }

    /// Records a deletion in its transaction, so that no late copy undoes it. Unless this term `has_heard_all` brokers, one
    /// of them may yet reveal a restore.
    pub(super) fn note_deleted(&mut self, id: TopicId, has_heard_all: bool, transaction: &mut Transaction) {
        if self.recovery.floor > 0 || !has_heard_all {
            self.recovery.deleted.push_front(id.to_string());
            self.recovery.deleted.truncate(MAX_DELETED);
            transaction.put(RECOVERY, encode(&self.recovery));
        }
    }

    /// A topic that is restored from the bucket has the id that it had when it was deleted.
    pub(super) fn note_returned(&mut self, id: TopicId, transaction: &mut Transaction) {
        if self.is_deleted(id) {
            self.on_deletion_refused(id);
            transaction.put(RECOVERY, encode(&self.recovery));
        }
    }

    pub(super) fn note_drain(&mut self, node: NodeId) {
        self.requested_drains.insert(node);
    }

    pub(super) fn on_deletion_refused(&mut self, id: TopicId) {
        let id = id.to_string();
        self.recovery.deleted.retain(|other| *other != id);
    }

    pub(super) fn is_deleted(&self, id: TopicId) -> bool {
        self.recovery.deleted.contains(&id.to_string())
    }
}

/// Resets a record from before the floor: no leader, no ISR, and epochs above all earlier ones.
pub(super) fn reset_to_floor(record: &PartitionRecord, floor: u32) -> PartitionRecord {
    PartitionRecord {
        leader: None,
        leader_epoch: floor,
        // Clients and brokers keep the record with the highest partition epoch.
        partition_epoch: record.partition_epoch.max(floor) + 1,
        isr: Vec::new(),
        eligible: Vec::new(),
        quorum: Quorum::Off,
        unclean: false,
        truncated: false,
        ..record.clone()
    }
}

/// The first leader epoch of a partition that a lost history may have added too. With equal epochs, replicas would take
/// the two logs for one. With different ones, those with the losing log [stop](crate::replica::safety_stop) and keep it.
pub(super) fn distinct_epoch(term: u64) -> u32 {
    const SPAN: u32 = LEADER_EPOCH_STEP / 10;
    SPAN + (term % u64::from(SPAN)) as u32
}

fn floor_above(epoch: u32) -> u32 {
    (epoch / LEADER_EPOCH_STEP + 1) * LEADER_EPOCH_STEP
}

impl Controller {
    /// Refuses a heartbeat while restored metadata is reconciled, or because it shows that this is necessary.
    pub(super) fn check_history(&mut self, now: MonoTime, request: &Heartbeat) -> Result<(), Refusal> {
        let (node, stamp) = (request.broker.node, request.stamp);
        let is_behind = self.is_store_behind(request) && !Canary::BackupUnnoticed.is_on();
        let is_stranger = self.is_stranger(request);
        if is_behind && !Canary::RefusedCloneIsMerged.is_on() {
            self.check_clone(now, request, is_stranger)?;
        }
        if !is_stranger && self.brokers.is_registered(node) && stamp.revision > 0 {
            self.restore.witnesses.note(node, !is_behind);
        }
        if is_behind {
            self.collect(now, request, is_stranger);
            let message = "etcd lacks metadata that this broker has seen; sending the controller its copy";
            return Err(Refusal::because(MetadataCopy::WANTED, message));
        }
        if self.restore.is_reconciling() {
            return Err(Refusal::because(
                WireError::NotController,
                "the controller is reconciling restored metadata",
            ));
        }
        Ok(())
    }

    /// Whether the store knows this id at another address, or knows only other brokers.
    fn is_stranger(&self, request: &Heartbeat) -> bool {
        let (sender, node) = (&request.broker, request.broker.node);
        let is_known = match self.brokers.get(node) {
            Some(known) => (&known.info.host, known.info.port) == (&sender.host, sender.port),
            None => self.topics.is_empty() || !self.restore.awaited().is_empty(),
        };
        !is_known && !request.stamp.is_import()
    }

    /// Whether a stranger must be a clone. During a recovery, the brokers in session may be the outdated ones.
    fn is_refuted(&self, node: NodeId) -> bool {
        self.restore.awaited().is_empty()
            && self.restore.witnesses.refute(node, self.brokers.nodes().count())
            && !Canary::RefusedCloneIsMerged.is_on()
    }

    /// Refuses the copy of a broker that would be refused itself, or that belongs to a clone of the cluster.
    fn check_clone(&mut self, now: MonoTime, request: &Heartbeat, is_stranger: bool) -> Result<(), Refusal> {
        let node = request.broker.node;
        self.brokers.check_duplicate(now, self.session_ns(), request)?;
        if !is_stranger || !self.is_refuted(node) {
            return Ok(());
        }
        let message = format!(
            "node {node} has metadata from another etcd, while the brokers here follow this one, so it belongs to a copy of this \
             cluster; give it that copy's etcd, or an empty data directory. If this etcd is from a backup, stop the other brokers \
             and start this one first"
        );
        Err(Refusal::because(WireError::DuplicateBrokerRegistration, message))
    }

    fn provenance(&self, sent: &SentCopy) -> Provenance {
        let support = if self.restore.awaited().contains(&sent.node) {
            Ordering::Less
        } else {
            self.restore.witnesses.support_for_store()
        };
        let has_recovered = sent.copy.head.stamp.epoch > self.epoch.0 + CONTROLLER_STEP / 2;
        match (support, has_recovered) {
            _ if sent.is_stranger => Provenance::Disputed,
            (Ordering::Greater, _) | (Ordering::Equal, true) => Provenance::Disputed,
            (Ordering::Equal, false) | (Ordering::Less, true) => Provenance::Doubtful,
            (Ordering::Less, false) => Provenance::Own,
        }
    }

    fn awaits_witnesses(&self, sent: &SentCopy) -> bool {
        let registered = self.brokers.nodes().count();
        (sent.is_stranger || !self.restore.awaited().contains(&sent.node))
            && self.restore.witnesses.are_awaited(sent.is_stranger, registered)
    }

    /// Whether a broker has seen metadata that the store lacks.
    fn is_store_behind(&self, request: &Heartbeat) -> bool {
        let (node, stamp, recovery) = (request.broker.node, request.stamp, &self.restore.recovery);
        if stamp.is_import() {
            // A single node has epoch 0. The logs of a former member add nothing to intact metadata.
            let is_needed = stamp.epoch == 0
                || self.topics.is_empty()
                || (recovery.is_manual && self.restore.floors.floor > 0);
            return is_needed && !self.brokers.is_registered(node) && !self.lineage.covers(stamp);
        }
        if stamp.term != 0 || (recovery.pending.contains(&node) && stamp.epoch <= recovery.epoch) {
            return !self.lineage.covers(stamp) || request.followed > self.epoch;
        }
        // A directory without a stored term knows only epochs and revisions.
        let later = request.followed >= self.epoch
            || self
                .restore
                .start_revision
                .is_some_and(|start| request.seen >= start.0);
        request.followed.0 > self.restore.floors.forgotten
            && (request.followed > self.epoch || (later && !self.sessions.has_sent_metadata(node)))
    }

    /// Suspends decisions, and keeps the newest copy that brokers send. A stranger's comes last.
    fn collect(&mut self, now: MonoTime, request: &Heartbeat, is_stranger: bool) {
        self.takeover.revoke();
        let timeout = self.session_ns();
        let restore = self.restore.phase.get_or_insert(Restore::Collecting {
            followed: request.followed,
            until: now + timeout,
            best: None,
        });
        if let Restore::Collecting { followed, best, .. } = restore {
            *followed = request.followed.max(*followed);
            let sent = request.copy.as_deref().cloned().map(|mut copy| {
                copy.drop_inherited();
                Box::new(SentCopy {
                    copy,
                    node: request.broker.node,
                    profile: request.profile.clone(),
                    is_stranger,
                })
            });
            let copies = best.take().into_iter().chain(sent);
            *best = copies.max_by_key(|it| {
                (
                    !it.is_stranger,
                    !it.copy.head.is_partial,
                    it.copy.head.stamp.position(),
                )
            });
        }
    }

    /// Handles a store that has lost writes of this term. The state in memory no longer matches it, so the next term
    /// merges the copies.
    pub(super) fn on_restored(&mut self, out: &mut Outbox) {
        if self.restore.has_lost_writes {
            return;
        }
        self.restore.has_lost_writes = true;
        self.takeover.revoke();
        self.restore.phase = Some(Restore::Writing(VecDeque::new()));
        self.writes.abandon();
        // It includes the partitions of those writes.
        self.load = Default::default();
        self.begin_recovery(self.epoch, 0);
        let transaction = self.floor_transaction(self.epoch, false);
        self.writes.commit_unmarked(transaction, Write::Reconcile, out);
    }

    /// Takes the next step of a reconciliation, once the writes in flight are done.
    pub(super) fn reconcile(&mut self, now: MonoTime, out: &mut Outbox) {
        if self.writes.in_flight() > 0 {
            return;
        }
        let mut steps = match self.restore.phase.take() {
            // It came before the brokers that refute it. Its next heartbeat is refused.
            Some(Restore::Collecting { best: Some(sent), .. })
                if sent.is_stranger && self.is_refuted(sent.node) =>
            {
                return;
            }
            Some(Restore::Collecting {
                followed,
                until,
                best,
            }) if now >= until || best.as_ref().is_some_and(|it| !self.awaits_witnesses(it)) => {
                self.plan(followed, &best.unwrap_or_default())
            }
            Some(Restore::Writing(steps)) => steps,
            waiting => return self.restore.phase = waiting,
        };
        match steps.pop_front() {
            Some(transaction) => self.writes.commit(transaction, Write::Reconcile, out),
            None => self.resign("the store was restored from a backup".to_owned(), out),
        }
        self.restore.phase = Some(Restore::Writing(steps));
    }

    /// The transactions that merge a copy. The first sets the floor and the last marks the copy as merged, so an
    /// interruption anywhere is safe.
    fn plan(&mut self, followed: ControllerEpoch, sent: &SentCopy) -> VecDeque<Transaction> {
        let (copy, gate) = (&sent.copy, self.gate(sent));
        let is_late = self.restore.recovery.floor > 0 && followed.0 <= self.restore.recovery.epoch;
        if is_late {
            self.note_altered();
        } else {
            self.begin_recovery(followed, copy.head.leader_epoch);
            self.restore.recovery.is_manual = copy.head.is_partial;
        }
        let merge = Merge::new(self, is_late.then_some(&self.restore.recovery), gate);
        let mut steps = if Canary::RestoreIgnoresCopies.is_on() {
            VecDeque::new()
        } else {
            merge.transactions(copy)
        };
        let recovery = &mut self.restore.recovery;
        for partition in copy.topics().flat_map(|(_, topic)| &topic.partitions) {
            let holders = partition.replicas.iter().chain(&partition.dropping);
            recovery.pending.extend(holders);
        }
        recovery.pending.extend(copy.brokers());
        recovery
            .pending
            .retain(|node| !recovery.removed.contains(node) || Canary::LateCopyUndoesRemoval.is_on());
        recovery.floor = recovery.floor.max(floor_above(copy.head.leader_epoch));
        recovery.is_manual &= copy.head.is_partial || !copy.exists();
        recovery.merged_at = MERGING;
        steps.push_front(self.floor_transaction(followed, is_late));
        self.lineage.cover(copy.head.stamp);
        self.restore.recovery.merged_at = 0;
        let mut last = self.lineage.transaction();
        last.put(RECOVERY, encode(&self.restore.recovery));
        self.defaults.recover(copy, &mut last);
        steps.push_back(last);
        steps
    }

    fn gate(&self, sent: &SentCopy) -> Option<Gate> {
        let provenance = self.provenance(sent);
        let prevailing = |key: &str| Some(sent.copy.defaults.as_ref()?.ranks.get(key)?.0);
        (provenance != Provenance::Own && !sent.copy.head.is_partial).then(|| Gate {
            is_disputed: provenance == Provenance::Disputed,
            stored_defaults: Limits::new(|key| self.defaults.prevailing(key)),
            copied_defaults: Limits::new(|key| prevailing(key).or(sent.profile.get(key))),
        })
    }

    /// Starts a recovery: the floor rises above all known leader epochs, and every broker must report again.
    fn begin_recovery(&mut self, followed: ControllerEpoch, leader_epoch: u32) {
        let epochs = self
            .topics()
            .flat_map(|topic| &topic.partitions)
            .map(|record| record.leader_epoch);
        let latest = epochs.fold(
            leader_epoch
                .max(self.restore.floors.floor)
                .max(self.restore.recovery.floor),
            u32::max,
        );
        self.restore.recovery = Recovery {
            floor: floor_above(latest),
            epoch: followed.max(self.epoch).0 + CONTROLLER_STEP,
            pending: self
                .brokers
                .nodes()
                .chain(self.restore.recovery.pending.iter().copied())
                .collect(),
            deleted: std::mem::take(&mut self.restore.recovery.deleted),
            ..Recovery::default()
        };
    }

    fn note_altered(&mut self) {
        let merged_at = self.restore.recovery.merged_at;
        let altered = self.topics.values().filter(|stored| stored.version.0 > merged_at);
        self.restore
            .recovery
            .altered
            .extend(altered.map(|stored| stored.topic.id.to_string()));
    }

    /// The transaction after which no controller trusts the records below the floor, and the next has an epoch that all brokers obey.
    fn floor_transaction(&self, followed: ControllerEpoch, is_late: bool) -> Transaction {
        let floor = self.restore.recovery.floor;
        tracing::error!(
            known = self.epoch.0,
            followed = followed.0,
            floor,
            "etcd was restored from a backup, or lost: brokers have newer metadata. Merging it, and comparing the logs of all replicas"
        );
        let forgotten = self.restore.recovery.epoch;
        let epoch = forgotten.max(self.epoch.0).max(followed.0);
        let mut transaction = Transaction::default();
        transaction.put(RESTORED, encode(RestoredRecord { floor, forgotten }));
        if !is_late {
            self.reset_goals(&mut transaction);
        } else if Canary::LateCopyUndoesDrain.is_on() {
            transaction.remove(GOALS);
        }
        transaction.put(CONTROLLER_EPOCH, encode(ControllerEpochRecord { epoch }));
        transaction.put(RECOVERY, encode(&self.restore.recovery));
        transaction
    }

    /// Drops the balancer's goals, which may have been cancelled since the backup, except the drains of this term.
    fn reset_goals(&self, transaction: &mut Transaction) {
        let drained = &self.balancer.goals().drained & &self.restore.requested_drains;
        if drained.is_empty() {
            transaction.remove(GOALS);
        } else {
            transaction.put(GOALS, encode(Goals::draining(drained)));
        }
    }

    pub(super) fn notice(&self) -> Notice {
        Notice {
            term: self.lineage.term(),
            unreconciled: self.restore.recovery.pending.len() as u32,
        }
    }

    /// Stops waiting for the brokers that have reported since the restore.
    pub(super) fn count_reconciled(&mut self, out: &mut Outbox) {
        if self.restore.recovery.pending.is_empty() || !self.has_taken_over() {
            return;
        }
        let is_missing = |node: &NodeId| {
            self.brokers.first_heartbeat_at(*node).is_none() || self.registrar.awaits_copy(*node)
        };
        let missing: BTreeSet<NodeId> = self
            .restore
            .recovery
            .pending
            .iter()
            .copied()
            .filter(is_missing)
            .collect();
        if missing != self.restore.recovery.pending {
            self.await_only(missing, out);
        }
    }

    /// Stops waiting for a broker that the operator has removed.
    pub(super) fn stop_awaiting(&mut self, node: NodeId, out: &mut Outbox) {
        let recovery = &mut self.restore.recovery;
        if !recovery.pending.is_empty() {
            recovery.removed.insert(node);
            let mut missing = recovery.pending.clone();
            missing.remove(&node);
            self.await_only(missing, out);
        }
    }

    fn await_only(&mut self, missing: BTreeSet<NodeId>, out: &mut Outbox) {
        if missing.is_empty() {
            tracing::info!("the metadata is reconciled with all brokers");
        } else {
            tracing::warn!(
                ?missing,
                "retention and compaction are suspended until these brokers start or are forgotten"
            );
        }
        self.restore.recovery.pending = missing;
        self.changes.note(Item::Brokers);
        let mut transaction = Transaction::default();
        transaction.put(RECOVERY, encode(&self.restore.recovery));
        self.writes.commit(transaction, Write::Sweep, out);
    }

    /// Removes the floor when every partition has a leader again, or a candidate.
    pub(super) fn try_complete_recovery(&mut self, out: &mut Outbox) {
        if self.restore.floors.floor == 0 || !self.has_taken_over() || !self.is_quiet() {
            return;
        }
        let is_below = self
            .restore
            .has_records_below_floor(self.topics().flat_map(|topic| &topic.partitions));
        self.restore.has_restored_records &= is_below;
        if is_below
            || self
                .topics()
                .flat_map(|topic| &topic.partitions)
                .any(PartitionRecord::has_no_candidate)
        {
            return;
        }
        self.restore.floors.floor = 0;
        let mut transaction = Transaction::default();
        transaction.put(RESTORED, encode(self.restore.floors.clone()));
        self.writes.commit(transaction, Write::Sweep, out);
        tracing::info!(
            "recovery from the etcd backup is complete: every partition is led by its longest log"
        );
    }
}
