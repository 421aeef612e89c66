//! Writing records to the store, and applying them once they are committed.
//!
//! A chunk of partitions is in at most one transaction at a time; other chunks proceed. Transactions stay within etcd's
//! limits.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ringfence_protocol::native::{ElectionKind, ElectionResult, Refusal, Response};

use super::changes::Item;
use super::elections::Decision;
use super::jobs::Job;
use super::lineage::LastWrite;
use super::stored_chunk::StoredChunk;
use super::{ChunkId, Controller, Effect, MS, Outbox, chunk_of, respond};
use crate::limits::tuning::{Threshold, Tuning};
use crate::metadata::records::{
    CHUNK, LAST_WRITE, PartitionRecord, broker_key, encode, partitions_key, tombstone_key,
};
use crate::metadata::topic::Topic;
use crate::metadata::{Commit, MetadataError, Transaction, Version};
use crate::{MonoTime, NodeId, Now, PartitionId, TopicId, WireError};

/// Bytes per transaction; etcd allows 1.5 MiB.
const MAX_BYTES: usize = 900 << 10;

/// The delay before writes to a full store are retried.
const PAUSE_NS: u64 = 1_000 * MS;

/// What to do when a transaction is committed.
#[derive(Debug)]
pub(super) enum Write {
    /// Partitions have new records.
    Chunks(Vec<Decision>),
    /// A broker is registered.
    Broker { node: NodeId, generation: u64 },
    /// One transaction of an admin operation.
    Step(Box<Job>),
    /// The tombstone of a completed deletion is removed.
    TombstoneRemoved(TopicId),
    /// The [kept defaults](super::kept_defaults) are stored.
    Defaults,
    /// Nothing: the write was only housekeeping.
    Sweep,
    /// This term is in the [lineage](super::lineage). These orphaned chunks are removed only afterwards, because an earlier
    /// write would advance `LAST_WRITE` and be attributed to the previous term.
    Lineage(Vec<ChunkId>),
    /// A step of the [reconciliation](super::restored) of restored metadata.
    Reconcile,
    /// A write of the [registrar](super::registrar).
    Registry,
}

/// How long metadata updates are held back for the rest of a decision.
const GROUP_WAIT_NS: u64 = 50 * MS;
/// The same for the first decision of a term. Meanwhile brokers keep the previous term's metadata.
const FIRST_GROUP_WAIT_NS: u64 = 300 * MS;

/// A decision that spans several transactions. Brokers receive it as a whole, so that its new leader epochs share one
/// journal write.
///
/// The first decision of a term is held back even if it is one transaction. Otherwise brokers would process a full
/// update and then the same partitions again, while the leaderless ones wait.
#[derive(Debug)]
struct WriteGroup {
    writes: Range<u64>,
    /// The monotonic time until which updates are held back; 0 until the first transaction completes.
    until: MonoTime,
}

/// Transactions in flight.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// Id of the controller's term.
    term: u64,
    next: u64,
    open: BTreeMap<u64, Write>,
    groups: Vec<WriteGroup>,
    /// Monotonic time of the term's first decision.
    began_at: Option<MonoTime>,
    /// Chunks with a write in flight.
    busy_chunks: BTreeSet<ChunkId>,
    tuning: Tuning,
}

impl Writes {
    pub(super) fn new(term: u64, tuning: Tuning) -> Writes {
        Writes {
            term,
            tuning,
            ..Writes::default()
        }
    }

    /// Ignores the outcomes of the transactions in flight.
    pub(super) fn abandon(&mut self) {
        self.open.clear();
    }

    /// The topics that are being created.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn new_topics(&self) -> impl Iterator<Item = &Topic> {
        self.open.values().filter_map(|write| match write {
            Write::Step(job) => job.new_topic(),
            _ => None,
        })
    }

    /// The topics that are being created or changed, as they will be.
    pub(super) fn changed_topics(&self) -> impl Iterator<Item = &Topic> {
        self.open.values().filter_map(|write| match write {
            Write::Step(job) => job.changed_topic(),
            _ => None,
        })
    }

    pub(super) fn in_flight(&self) -> usize {
        self.open.len()
    }

    /// Groups the writes from `first` on into a [`WriteGroup`], with the given [`WriteGroup::until`].
    fn group_writes(&mut self, first: u64, until: MonoTime) {
        let writes = first..self.next + 1;
        let least = if until == MonoTime::ZERO { 2 } else { 1 };
        if writes.end - writes.start >= least {
            self.groups.push(WriteGroup { writes, until });
        }
    }

    fn take(&mut self, now: MonoTime, number: u64) -> Option<Write> {
        let write = self.open.remove(&number)?;
        let mut groups = self.groups.iter_mut();
        if let Some(group) =
            groups.find(|group| group.writes.contains(&number) && group.until == MonoTime::ZERO)
        {
            group.until = now + GROUP_WAIT_NS;
        }
        let open = &self.open;
        self.groups
            .retain(|group| open.range(group.writes.clone()).next().is_some());
        Some(write)
    }

    /// Whether metadata updates are held back for the rest of a decision.
    pub(super) fn is_group_incomplete(&self, now: MonoTime) -> bool {
        self.groups.iter().any(|group| group.until > now)
    }

    /// Whether many more commits are about to finish.
    pub(super) fn is_burst(&self) -> bool {
        self.tuning
            .is_crossed(Threshold::BurstChunks, self.busy_chunks.len())
    }

    pub(super) fn is_writing(&self, chunk: ChunkId) -> bool {
        self.busy_chunks.contains(&chunk)
    }

    pub(super) fn reserve(&mut self, chunk: ChunkId) {
        self.busy_chunks.insert(chunk);
    }

    pub(super) fn release(&mut self, chunk: ChunkId) {
        self.busy_chunks.remove(&chunk);
    }

    /// Releases all chunks of a topic.
    pub(super) fn release_topic(&mut self, topic: TopicId) {
        self.busy_chunks.retain(|(id, _)| *id != topic);
    }

    /// Commits a transaction, whose revision then marks how far this term got.
    pub(super) fn commit(&mut self, mut transaction: Transaction, then: Write, out: &mut Outbox) {
        let (term, write) = (self.term, self.next + 1);
        transaction.put(LAST_WRITE, encode(LastWrite { term, write }));
        self.commit_unmarked(transaction, then, out);
    }

    /// Commits without updating `LAST_WRITE`, which would hide that the store has lost writes of this term.
    pub(super) fn commit_unmarked(&mut self, transaction: Transaction, then: Write, out: &mut Outbox) {
        self.next += 1;
        self.open.insert(self.next, then);
        out.push(Effect::Commit {
            write: self.next,
            transaction,
        });
    }

    /// Removes chunks that belong to no topic.
    pub(super) fn sweep(&mut self, chunks: impl Iterator<Item = ChunkId>, out: &mut Outbox) {
        let mut batch = MetadataBatch::new(&self.tuning);
        for (id, chunk) in chunks {
            batch.remove(partitions_key(id, chunk));
        }
        for transaction in batch.finish() {
            self.commit(transaction, Write::Sweep, out);
        }
    }
}

/// Splits writes into transactions within the store's limits.
#[derive(Debug)]
pub(super) struct MetadataBatch {
    tuning: Tuning,
    full: Vec<Transaction>,
    open: Transaction,
    bytes: usize,
}

impl MetadataBatch {
    pub(super) fn new(tuning: &Tuning) -> MetadataBatch {
        MetadataBatch {
            tuning: tuning.clone(),
            full: Vec::new(),
            open: Transaction::default(),
            bytes: 0,
        }
    }

    /// Whether a write of this size needs a new transaction.
    fn is_full(&self, bytes: usize) -> bool {
        self.tuning
            .is_crossed(Threshold::TransactionWrites, self.open.writes.len() + 1)
            || (self.bytes > 0 && self.bytes + bytes > MAX_BYTES)
    }

    fn make_room(&mut self, bytes: usize) {
        if self.is_full(bytes) {
            self.full.push(std::mem::take(&mut self.open));
            self.bytes = 0;
        }
        self.bytes += bytes;
    }

    /// Adds a write that is guarded by `version`. Returns whether it starts a new transaction.
    pub(super) fn put(&mut self, key: String, version: Version, value: Vec<u8>) -> bool {
        self.make_room(key.len() + value.len());
        self.open.guard(key.as_str(), version);
        self.open.put(key, value);
        self.open.writes.len() == 1
    }

    /// Adds an unguarded removal.
    pub(super) fn remove(&mut self, key: String) {
        self.make_room(key.len());
        self.open.remove(key);
    }

    pub(super) fn finish(mut self) -> Vec<Transaction> {
        if !self.open.writes.is_empty() {
            self.full.push(self.open);
        }
        self.full
    }
}

/// An action that waits until the records of some chunks are up to date and committed.
#[derive(Debug)]
pub(super) struct Waiter {
    chunks: BTreeSet<ChunkId>,
    then: WaiterAction,
}

#[derive(Debug)]
enum WaiterAction {
    /// Register and admit a new incarnation.
    Admit { node: NodeId },
    /// Respond to an election request.
    Elected {
        call: u64,
        kind: ElectionKind,
        partitions: Vec<PartitionId>,
    },
    /// Respond that a reassignment has started.
    Moved { call: u64, partitions: Vec<PartitionId> },
}

impl Waiter {
    pub(super) fn admission(node: NodeId, chunks: BTreeSet<ChunkId>) -> Waiter {
        Waiter {
            chunks,
            then: WaiterAction::Admit { node },
        }
    }

    pub(super) fn elections(call: u64, kind: ElectionKind, partitions: Vec<PartitionId>) -> Waiter {
        Waiter {
            chunks: partitions.iter().map(|at| chunk_of(*at)).collect(),
            then: WaiterAction::Elected {
                call,
                kind,
                partitions,
            },
        }
    }

    pub(super) fn moves(call: u64, partitions: Vec<PartitionId>) -> Waiter {
        Waiter {
            chunks: partitions.iter().map(|at| chunk_of(*at)).collect(),
            then: WaiterAction::Moved { call, partitions },
        }
    }

    /// Responds like [`Waiter::moves`], once these chunks are committed.
    pub(super) fn chunks(call: u64, chunks: BTreeSet<ChunkId>) -> Waiter {
        Waiter {
            chunks: chunks.into_iter().collect(),
            ..Waiter::moves(call, Vec::new())
        }
    }

    pub(super) fn admits(&self, node: NodeId) -> bool {
        matches!(self.then, WaiterAction::Admit { node: other } if other == node)
    }
}

impl Controller {
    /// Recomputes the dirty chunks and writes those that changed.
    pub(super) fn write_records(&mut self, out: &mut Outbox) {
        if !self.has_taken_over() || self.is_term_over || self.stepped_at < self.paused_until {
            return;
        }
        let mut ready = self
            .elections
            .dirty()
            .iter()
            .copied()
            .filter(|chunk| !self.writes.is_writing(*chunk));
        let chunks = Vec::from_iter(ready.by_ref().take(self.tuning.limit(Threshold::DecidedChunks)));
        self.tuning
            .count_if(Threshold::DecidedChunks, ready.next().is_some());
        let mut batch = MetadataBatch::new(&self.tuning);
        let mut parts: Vec<Vec<Decision>> = Vec::new();
        for chunk in chunks {
            let awaits_copies = self.unreconciled() > 0;
            let (elections, mut cx) = self.elections();
            let Some(change) = elections.decide(&mut cx, chunk, awaits_copies) else {
                continue;
            };
            let key = partitions_key(chunk.0, chunk.1);
            let bytes = StoredChunk::encode(&change.records, &change.moved, change.displaced.clone());
            if batch.put(key, change.version, bytes) {
                parts.push(Vec::new());
            }
            self.writes.reserve(chunk);
            if let Some(part) = parts.last_mut() {
                part.push(change);
            }
        }
        let first = self.writes.next + 1;
        for (transaction, part) in batch.finish().into_iter().zip(parts) {
            self.writes.commit(transaction, Write::Chunks(part), out);
        }
        let began_at = *self.writes.began_at.get_or_insert(self.stepped_at);
        let is_first = self.sessions.has_sent_no_metadata();
        self.writes.group_writes(
            first,
            if is_first { began_at + FIRST_GROUP_WAIT_NS } else { MonoTime::ZERO },
        );
    }

    /// Runs the actions whose chunks are committed.
    pub(super) fn finish_waiters(&mut self, out: &mut Outbox) {
        if !self.has_taken_over() || self.stepped_at < self.paused_until {
            return;
        }
        let waiters = std::mem::take(&mut self.waiters);
        let busy = |chunk: &ChunkId| self.writes.is_writing(*chunk) || self.elections.is_pending(*chunk);
        // The record of a broker's previous incarnation may be in flight.
        let written = |waiter: &Waiter| {
            let mut open = self.writes.open.values();
            open.any(|write| matches!(write, Write::Broker { node, .. } if waiter.admits(*node)))
        };
        let is_deferred = |waiter: &Waiter| {
            let awaits_handover = |chunk: &ChunkId| self.elections.awaits_handover_in(*chunk);
            let awaits_quorum = |chunk: &ChunkId| self.elections.is_deferring(self.stepped_at, *chunk);
            match waiter.then {
                WaiterAction::Admit { .. } => false,
                WaiterAction::Elected { .. } => waiter
                    .chunks
                    .iter()
                    .any(|it| awaits_handover(it) || awaits_quorum(it)),
                WaiterAction::Moved { .. } => waiter.chunks.iter().any(awaits_handover),
            }
        };
        // From the end: chunks are written in order, so the last one is busy longest.
        let (waiting, done) = waiters.into_iter().partition::<Vec<_>, _>(|waiter| {
            waiter.chunks.iter().rev().any(busy) || written(waiter) || is_deferred(waiter)
        });
        self.waiters = waiting;
        for waiter in done {
            match waiter.then {
                WaiterAction::Admit { node } => self.write_broker(node, out),
                WaiterAction::Elected {
                    call,
                    kind,
                    partitions,
                } => {
                    let results = partitions.iter().map(|at| self.election_result(kind, *at));
                    respond(call, Response::Elect(results.collect()), out);
                }
                WaiterAction::Moved { call, partitions } => {
                    // The topic may have been deleted meanwhile.
                    let exists = partitions.iter().all(|at| self.record(*at).is_some());
                    let gone = || Response::Refused(Refusal::of(WireError::UnknownTopicOrPartition));
                    respond(call, if exists { Response::Reassign } else { gone() }, out);
                }
            }
        }
    }

    fn election_result(&self, kind: ElectionKind, at: PartitionId) -> ElectionResult {
        let record = self.record(at);
        let leader = record.and_then(|record| record.leader);
        let preferred = record.and_then(|record| record.replicas.first().copied());
        let error = match (kind, leader) {
            _ if record.is_none() => Some(WireError::UnknownTopicOrPartition),
            (ElectionKind::Unclean | ElectionKind::Truncating, None) => {
                Some(WireError::EligibleLeadersNotAvailable)
            }
            (ElectionKind::Preferred, leader) if leader != preferred => {
                Some(WireError::PreferredLeaderNotAvailable)
            }
            _ => None,
        };
        ElectionResult {
            partition: at.index,
            error,
            leader,
        }
    }

    fn write_broker(&mut self, node: NodeId, out: &mut Outbox) {
        let Some(broker) = self.brokers.get(node) else {
            return;
        };
        let mut transaction = Transaction::default();
        transaction.guard(broker_key(node), broker.version);
        let record = self.defaults.stored_with(node, broker.record());
        transaction.put(broker_key(node), broker.drives.encode_with(record));
        let generation = broker.info.generation;
        self.writes
            .commit(transaction, Write::Broker { node, generation }, out);
    }

    pub(super) fn on_committed(
        &mut self,
        now: Now,
        write: u64,
        result: Result<Commit, MetadataError>,
        out: &mut Outbox,
    ) {
        let Some(write) = self.writes.take(now.instant(), write) else {
            return;
        };
        let version = match result {
            Ok(Commit::Applied(version)) => {
                self.latest_revision = self.latest_revision.max(version);
                version
            }
            // Brokers that are starting write the registry too.
            Ok(Commit::Conflict { .. }) if matches!(write, Write::Registry) => {
                return self.registrar.on_written(now.instant(), result, out);
            }
            Ok(Commit::Conflict { key }) => {
                return self.resign(format!("conflicting write to metadata record '{key}'"), out);
            }
            Err(error @ MetadataError::Full) => return self.on_store_full(now, write, &error, out),
            Err(error) => return self.resign(error.to_string(), out),
        };
        match write {
            Write::Chunks(changes) => {
                for change in changes {
                    self.writes.release(change.chunk);
                    self.apply_records(change, version);
                }
            }
            Write::TombstoneRemoved(id) => self.on_tombstone_removed(id),
            Write::Broker { node, generation } => self.admit(node, generation, version),
            Write::Step(job) => self.on_step(*job, version, out),
            Write::Defaults => self.defaults.on_written(true),
            Write::Sweep => {}
            Write::Lineage(orphans) => {
                self.lineage.mark_stored();
                self.writes.sweep(orphans.into_iter(), out);
            }
            Write::Reconcile => {}
            Write::Registry => self
                .registrar
                .on_written(now.instant(), Ok(Commit::Applied(version)), out),
        }
    }

    /// Handles a write that a full store rejected. Nothing was changed; required writes are retried later.
    fn on_store_full(&mut self, now: Now, write: Write, error: &MetadataError, out: &mut Outbox) {
        tracing::error!(%error, "the controller cannot write its decisions");
        self.paused_until = now.instant() + PAUSE_NS;
        match write {
            Write::Chunks(changes) => {
                let chunks: BTreeSet<ChunkId> = changes.iter().map(|change| change.chunk).collect();
                changes
                    .into_iter()
                    .for_each(|change| self.elections.on_rejected(change));
                chunks.iter().for_each(|chunk| self.writes.release(*chunk));
                self.refuse_waiters(&chunks, error, out);
            }
            Write::TombstoneRemoved(id) => self.retry_tombstone_removal(id),
            Write::Broker { node, .. } => self.waiters.push(Waiter::admission(node, BTreeSet::new())),
            Write::Step(job) => self.abort_job(*job, error, out),
            Write::Defaults => self.defaults.on_written(false),
            // The next controller repeats the cleanup.
            Write::Sweep => {}
            Write::Registry => self.registrar.on_written(now.instant(), Err(error.clone()), out),
            Write::Lineage(_) | Write::Reconcile => self.resign(error.to_string(), out),
        }
    }

    /// Fails and cancels the elections and reassignments that wait for these chunks. Otherwise an unclean election
    /// could lose records hours after it was refused. The controller's own decisions recur when the chunks are
    /// recomputed.
    fn refuse_waiters(&mut self, chunks: &BTreeSet<ChunkId>, error: &MetadataError, out: &mut Outbox) {
        let waits = |waiter: &Waiter| {
            matches!(waiter.then, WaiterAction::Admit { .. }) || waiter.chunks.is_disjoint(chunks)
        };
        let (waiting, refused) = std::mem::take(&mut self.waiters).into_iter().partition(waits);
        self.waiters = waiting;
        for waiter in refused {
            let (WaiterAction::Elected { call, partitions, .. } | WaiterAction::Moved { call, partitions }) =
                waiter.then
            else {
                continue;
            };
            for at in &partitions {
                self.elections.cancel(*at);
            }
            let refusal = Refusal::because(WireError::StorageError, error.to_string());
            respond(call, Response::Refused(refusal), out);
        }
    }

    fn admit(&mut self, node: NodeId, generation: u64, version: Version) {
        // A restored directory can repeat the generation.
        let is_superseded = self.waiters.iter().any(|waiter| waiter.admits(node));
        if !is_superseded
            && self
                .brokers
                .get(node)
                .is_some_and(|broker| broker.info.generation == generation)
        {
            self.brokers.admit(node, version);
            self.defaults.warn_of_differences();
            self.on_broker_changed(node);
        } else {
            // A newer incarnation has arrived. Its own record will overwrite this one.
            self.brokers.set_version(node, version);
        }
    }

    /// Applies committed partition records.
    fn apply_records(&mut self, change: Decision, version: Version) {
        let (id, chunk) = change.chunk;
        let Some(stored) = self.topics.get_mut(&id) else {
            return;
        };
        stored.chunks[chunk as usize] = version;
        stored.moved.extend(change.moved);
        // The right directory may have arrived before the wrong one was admitted, and so before its entry existed.
        if !change.displaced.is_empty() && change.displaced != stored.displaced.of_chunk(chunk) {
            self.elections.mark_dirty([change.chunk]);
        }
        stored.displaced.replace_chunk(chunk, change.displaced);
        // A record may only have inherited its mark, so the decision tells which elections are unclean.
        let unclean = change.timeline.iter().filter(|(_, decision)| decision.unclean);
        let unclean: Vec<PartitionId> = unclean.map(|(at, _)| *at).collect();
        self.decisions.extend(change.timeline);
        for occasion in change.elections {
            self.metrics.elections[occasion as usize] += 1;
        }
        for (index, record) in (chunk * CHUNK..).zip(change.records) {
            let Some(old) = stored.topic.partitions.get_mut(index as usize) else {
                break;
            };
            if old.is_same(&record) {
                continue;
            }
            let at = PartitionId { topic: id, index };
            for node in &record.replicas {
                let in_sync = record.isr.contains(node);
                let joined = in_sync && !old.isr.contains(node);
                // A replica that joined the ISR is verified. One that is no candidate needs no mark: it must catch up
                // first.
                if joined || !(in_sync || record.eligible.contains(node)) {
                    self.brokers.mark_verified(*node, at);
                }
            }
            if old.leader_epoch != record.leader_epoch {
                self.brokers.on_new_epoch(at);
                log_election(&stored.topic.name, index, &record, unclean.contains(&at));
            }
            self.preferred.track(self.stepped_at, at, &record);
            self.load.replace(at, &old.replicas, &record.replicas);
            *old = record;
            self.changes.note(Item::Partition(at));
        }
    }

    /// Removes the tombstones and remaining chunks of deletions that all brokers have completed.
    pub(super) fn remove_tombstones(&mut self, out: &mut Outbox) {
        if self.stepped_at < self.paused_until {
            return;
        }
        let busy_chunks = &self.writes.busy_chunks;
        let ready = self.deletions.iter_mut().filter_map(|(id, deletion)| {
            let idle = busy_chunks.range((*id, 0)..=(*id, u32::MAX)).next().is_none();
            (idle && deletion.is_done() && deletion.begin_tombstone_removal())
                .then_some((*id, deletion.partitions))
        });
        let ready: Vec<(TopicId, u32)> = ready.collect();
        for (id, partitions) in ready {
            let chunks = (0..partitions.div_ceil(CHUNK)).map(|chunk| (id, chunk));
            self.writes.sweep(chunks, out);
            let mut last = Transaction::default();
            last.remove(tombstone_key(id));
            self.alterations.remove(id, &mut last);
            self.writes.commit(last, Write::TombstoneRemoved(id), out);
        }
    }
}

fn log_election(topic: &str, index: u32, record: &PartitionRecord, is_unclean: bool) {
    match record.leader {
        Some(leader) if is_unclean => {
            tracing::warn!(
                topic,
                index,
                leader = leader.0,
                epoch = record.leader_epoch,
                "unclean election"
            );
        }
        Some(leader) => tracing::debug!(
            topic,
            index,
            leader = leader.0,
            epoch = record.leader_epoch,
            "election"
        ),
        None if record.has_voters() => tracing::debug!(
            topic,
            index,
            epoch = record.leader_epoch,
            "comparing the voters' logs"
        ),
        None => tracing::warn!(
            topic,
            index,
            epoch = record.leader_epoch,
            "partition offline: no replica can be elected"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brokers_wait_for_the_whole_decision_but_not_for_ever() {
        let mut writes = Writes::default();
        let mut commit = |count: u64| {
            let first = writes.next + 1;
            (0..count).for_each(|_| writes.commit(Transaction::default(), Write::Sweep, &mut Outbox::new()));
            writes.group_writes(first, MonoTime::ZERO);
            assert!(!writes.is_group_incomplete(MonoTime(1)), "nothing of it is done");
        };
        commit(1);
        commit(3);
        let mut done = |number| {
            writes.take(MonoTime(1), number).expect("it is under way");
            [1, GROUP_WAIT_NS + 1].map(|now| writes.is_group_incomplete(MonoTime(now)))
        };
        assert_eq!(done(1), [false, false]);
        assert_eq!(done(3), [true, false]);
        assert_eq!(done(2), [true, false]);
        assert_eq!(done(4), [false, false]);
    }
}
