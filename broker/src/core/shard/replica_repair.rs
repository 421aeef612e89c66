//! Repairs damaged ranges from other replicas, and serves their repair reads.
//!
//! The store records each damaged range, whether the scrub, a read or recovery found it. The shard then requests those
//! offsets from one replica at a time: the leader, then the ISR, then the rest. A replica with the same damage returns
//! an error.
//!
//! **Why any replica may be the source.** A leader epoch and an offset identify a record, because one leader wrote it
//! once. Both sides exchange only offsets below their own high watermark, which only an unclean election can truncate.
//! A leader adds the records of earlier epochs, because its high watermark may not show that they are committed.
//! The store also accepts only batches with the epoch that its log has at that offset. The source therefore needs
//! neither a controller session nor the current leader epoch: a deposed leader or a stale follower supplies the right
//! bytes or none.
//!
//! Compacted logs differ between replicas, so the source sends its horizon along and the store decides whether the two can be mixed.
//!
//! A segment file with unreadable sectors is rewritten. Its readable parts come from the local log, so two replicas
//! whose disks fail at different offsets can repair each other.

mod copies;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ringfence_engine::batch::{self, BatchHeader};
use ringfence_engine::compaction::Horizon;
use ringfence_engine::damage::{Cause, Damage};
use ringfence_engine::error::{CommandError, ReadError};
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::restore::RepairableRange;
use ringfence_engine::scheduler::IoClass;
use ringfence_engine::store::{ReadBytes, ReadRequest, Store};
use ringfence_engine::types::{LeaderEpoch, Now, Offset, PartitionId};

use super::partition::Partition;
use super::replica_fetcher::LinkId;
use super::{Shard, StoreCall};
use crate::canary::Mutant;
use crate::core::call::CallRef;
use crate::core::event::Outbox;
use crate::core::metadata::records::PartitionRecord;
use crate::core::metadata_cache::MetadataCache;
use crate::core::metadata_cache::NodeInfo;
use crate::core::replica::follower::Follower;
use crate::core::replica::horizon;
use crate::core::replica::leader::Leader;
use crate::core::work::{FetchResult, WorkResult};
use crate::protocol::error::WireError;
use crate::protocol::native::{FetchPartition, FetchRequest, FetchedPartition, Isolation, Request};
use copies::Copies;

/// Maximum partitions under repair at once.
const MAX_CONCURRENT_REPAIRS: usize = 4;
/// Maximum bytes per repair read. A larger range is fetched in pieces.
const PIECE: u64 = 1 << 20;
/// The largest damaged range at the log start that is buffered in memory.
const MAX_GATHERED_BYTES: u64 = 128 << 20;
/// Timeout of a repair read, after which the next replica is tried.
const REQUEST_TIMEOUT_MS: u64 = 5_000;
/// Backoff after every replica has failed. It doubles up to [`MAX_BACKOFF_DOUBLINGS`] times.
const BACKOFF_MS: u64 = 1_000;
const MAX_BACKOFF_DOUBLINGS: u32 = 6;

/// The state of a partition's repair. `Backoff` is the initial state and follows any. `Reading` and `Fetching` follow it,
/// and `Writing` follows those.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RepairState {
    /// Reading from the local log.
    Reading,
    /// Waiting for a response from `node`, until this monotonic time.
    Fetching { node: u32, until: u64 },
    /// The store is writing the copy.
    Writing,
    /// The next attempt starts at this monotonic time.
    Backoff(u64),
}

impl RepairState {
    fn is_due(self, now: Now) -> bool {
        matches!(self, RepairState::Backoff(at) if at <= now.mono)
    }
}

#[derive(Debug)]
struct Attempt {
    stage: RepairState,
    /// Index of the damaged range to repair. It advances when no replica can supply the range.
    damage_index: usize,
    /// Failed requests since the last successful repair.
    failed: usize,
    /// The replicas that have confirmed that they lack the range too. One that is unreachable, or has just started and
    /// does not know the high watermark, may still have it. Reporting permanent damage then could make an operator give
    /// up recoverable records.
    denied: BTreeSet<u32>,
    copies: Copies,
    /// The local log has already been tried.
    tried_local: bool,
    /// First offset of the range under repair.
    first: Offset,
    /// First offsets of ranges that no replica could supply. Only for these is the leader's given-up marker accepted as
    /// a copy.
    unavailable: BTreeSet<Offset>,
    /// Batches from `first` on that are not yet passed to the store, and the offset after them.
    gathered: Option<(Vec<u8>, Offset)>,
    /// The leader epoch in which this replica has asked for a successor.
    yielded_in: Option<u32>,
    /// This many more failed rounds are followed by no backoff, because an operator waits.
    expedited_rounds: usize,
}

impl Attempt {
    /// Buffers a piece of a damaged range. Returns all pieces once they reach `end`.
    fn gather(&mut self, piece: &[u8], end: Offset) -> Option<Vec<u8>> {
        let (last, _) = batch::batches(piece).map_while(Result::ok).last()?;
        let (mut bytes, _) = self.gathered.take().unwrap_or_default();
        bytes.extend_from_slice(piece);
        if last.next_offset() >= end {
            return Some(bytes);
        }
        self.gathered = Some((bytes, last.next_offset()));
        None
    }
}

/// The repairs in progress.
#[derive(Debug, Default)]
pub(super) struct ReplicaRepairs {
    attempts: BTreeMap<PartitionId, Attempt>,
}

impl ReplicaRepairs {
    /// Whether a repair may bring back batches of a producer that the producer table lacks. A damaged copy counts,
    /// because the damage may be partial or pass.
    pub(super) fn may_restore_batches_of(
        &self,
        store: &Store,
        metadata: &MetadataCache,
        id: PartitionId,
        producer_id: i64,
    ) -> bool {
        let mut gaps = store.sequence_gaps(id, producer_id);
        gaps.any(|gap| {
            self.may_be_elsewhere(metadata, id, |copies, node| {
                copies.ends_before(node, &gap)
                    || (Mutant::SequenceIgnoresDamagedCopy.is_on() && copies.lacks(node, &gap))
            })
        }) && !Mutant::SequenceIgnoresLostBatches.is_on()
    }

    /// Whether a repair may bring back any damaged batch.
    pub(super) fn may_restore_batches(
        &self,
        store: &Store,
        metadata: &MetadataCache,
        id: PartitionId,
    ) -> bool {
        let mut losses = store.losses(id).into_iter();
        losses.any(|loss| {
            loss.cause != Cause::GivenUp
                && self.may_be_elsewhere(metadata, id, |copies, node| copies.lacks(node, &loss.offsets))
        })
    }

    /// The offsets at which every replica has failed.
    pub(super) fn stalls(&self, id: PartitionId) -> Vec<Offset> {
        let attempt = self.attempts.get(&id);
        attempt.map_or_else(Vec::new, |it| it.unavailable.iter().copied().collect())
    }

    /// Whether a leader whose ISR is too small should hand over. Another member has damaged offsets that it supplies only after
    /// a commit, which may need a follower that lacks them. One epoch is enough to try: the successor may be damaged too.
    pub(super) fn wants_successor(
        &mut self,
        store: &Store,
        id: PartitionId,
        record: &PartitionRecord,
    ) -> bool {
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return false;
        };
        let is_in_isr = |loss: &Damage| {
            loss.cause != Cause::GivenUp
                && record
                    .isr
                    .iter()
                    .any(|node| attempt.copies.is_partial(*node, &loss.offsets))
        };
        store.losses(id).iter().any(is_in_isr)
            && *attempt.yielded_in.get_or_insert(record.leader_epoch) == record.leader_epoch
            && !Mutant::DamagedLeaderBlocksIsr.is_on()
    }

    /// Tries each of the damaged `ranges` without a backoff, because an operator waits.
    pub(super) fn expedite(&mut self, id: PartitionId, ranges: usize) {
        if let Some(attempt) = self.attempts.get_mut(&id) {
            attempt.expedited_rounds = ranges.saturating_sub(1);
            if let RepairState::Backoff(until) = &mut attempt.stage {
                *until = 0;
            }
        }
    }

    /// Ends the backoff, because what held up the repair has been given up.
    pub(super) fn on_given_up(&mut self, id: PartitionId) {
        if let Some(attempt) = self.attempts.get_mut(&id)
            && matches!(attempt.stage, RepairState::Backoff(_))
        {
            (attempt.stage, attempt.failed) = (RepairState::Backoff(0), 0);
        }
    }

    fn note_log_end(&mut self, store: &Store, node: u32, part: &FetchedPartition<BufSlice>) {
        // With a horizon, the field has another meaning.
        let end = part.log_end.filter(|_| part.diverging_end.is_none());
        // A replica that has missed the commit supplies its copy only later.
        let is_held_back = |end: Offset| {
            part.error == Some(WireError::OffsetOutOfRange)
                || store
                    .losses(part.partition)
                    .iter()
                    .any(|loss| loss.offsets.contains(&end.0))
        };
        if let Some((attempt, end)) = self.attempts.get_mut(&part.partition).zip(end)
            && part.log_start <= Some(attempt.first)
            && is_held_back(end)
        {
            attempt.copies.note_log_end(node, end);
        }
    }

    /// Whether another replica is not ruled out as a source. It counts even while it is down.
    fn may_be_elsewhere(
        &self,
        metadata: &MetadataCache,
        id: PartitionId,
        is_ruled_out: impl Fn(&Copies, u32) -> bool,
    ) -> bool {
        let attempt = self.attempts.get(&id);
        let lacks = |node: u32| attempt.is_some_and(|it| is_ruled_out(&it.copies, node));
        let (me, record) = (metadata.node().node.0, metadata.partition(id));
        record.is_some_and(|record| record.replicas.iter().any(|node| *node != me && !lacks(*node)))
    }
}

/// A piece of a damaged range to request on a link.
#[derive(Debug, Clone, Copy)]
pub(super) struct Piece {
    first: Offset,
    bytes: u32,
    /// The source must scrub its log first. The value is the epoch of the failed replica that waits for that.
    scrub_for: Option<LeaderEpoch>,
    /// The source must be cleaned up to here, because the tombstones below are purged in this log.
    clean_to: Option<Offset>,
    /// The leader epoch of a fork check.
    fork_check: Option<LeaderEpoch>,
    /// Matches the response to a fork check or a copy check.
    token: Option<u64>,
}

impl Piece {
    /// A read that checks the leader's log before a failed replica is deleted.
    pub(super) fn for_verification(first: Offset, scrub_for: Option<LeaderEpoch>) -> Piece {
        Piece {
            first,
            bytes: PIECE as u32,
            scrub_for,
            clean_to: None,
            fork_check: None,
            token: None,
        }
    }

    /// A read of the log of `epoch`'s leader, including its uncommitted records.
    pub(super) fn for_fork_check(first: Offset, bytes: u32, epoch: LeaderEpoch, token: u64) -> Piece {
        Piece {
            bytes,
            fork_check: Some(epoch),
            token: Some(token),
            ..Piece::for_verification(first, None)
        }
    }

    /// A read of one batch, which shows whether a follower has it.
    pub(super) fn for_copy_check(first: Offset, token: u64) -> Piece {
        Piece {
            bytes: 1,
            token: Some(token),
            ..Piece::for_verification(first, None)
        }
    }

    pub(super) fn token(self) -> Option<u64> {
        self.token
    }

    /// Builds the fetch request for the piece.
    pub(super) fn request(self, partition: PartitionId, me: &NodeInfo) -> Request<BufSlice> {
        Request::Fetch(FetchRequest {
            max_wait_ms: 0,
            min_bytes: 0,
            max_bytes: self.bytes,
            isolation: Isolation::Repair,
            replica: Some(me.node),
            generation: me.generation,
            partitions: vec![FetchPartition {
                partition,
                epoch: self.fork_check,
                offset: self.first,
                max_bytes: self.bytes,
                last_fetched_epoch: self.scrub_for,
                durable_end: self.clean_to,
            }],
        })
    }
}

impl Shard {
    /// Expires timed-out repair reads and starts the attempts that are due. Called periodically.
    pub(super) fn repair_from_replicas(&mut self, now: Now, out: &mut Outbox) {
        let damaged: BTreeSet<PartitionId> = self.store.repairable_partitions().into_iter().collect();
        let in_store =
            |attempt: &Attempt| matches!(attempt.stage, RepairState::Reading | RepairState::Writing);
        self.replica_repairs
            .attempts
            .retain(|id, attempt| damaged.contains(id) || in_store(attempt));
        let late = |(id, attempt): (&PartitionId, &Attempt)| match attempt.stage {
            RepairState::Fetching { until, .. } if until <= now.mono => Some(*id),
            _ => None,
        };
        let late: Vec<PartitionId> = self.replica_repairs.attempts.iter().filter_map(late).collect();
        late.into_iter().for_each(|id| self.on_repair_failed(now, id));
        let in_backoff = |attempt: &Attempt| matches!(attempt.stage, RepairState::Backoff(_));
        let mut under_way = self
            .replica_repairs
            .attempts
            .values()
            .filter(|own| !in_backoff(own))
            .count();
        for id in damaged {
            if under_way >= MAX_CONCURRENT_REPAIRS {
                return;
            }
            let stage = self
                .replica_repairs
                .attempts
                .get(&id)
                .map(|attempt| attempt.stage);
            if stage.is_none_or(|stage| stage.is_due(now)) {
                under_way += usize::from(self.request_repair_read(now, id, out));
            }
        }
    }

    /// The next damaged range to repair in a partition.
    fn next_damage(&self, id: PartitionId) -> Option<RepairableRange> {
        let nth = self
            .replica_repairs
            .attempts
            .get(&id)
            .map_or(0, |attempt| attempt.damage_index);
        // Other replicas need not have uncommitted records.
        self.store.repairable_range(id, nth, self.repair_limit(id)?)
    }

    /// The end of what this replica repairs and supplies: its high watermark, or all that a leader may have to keep.
    fn repair_limit(&self, id: PartitionId) -> Option<Offset> {
        let state = self.partitions.get(&id)?;
        let leading = state.leader().map(|leader| leader.possibly_committed_end());
        leading.or(state.follower().map(|follower| follower.high_watermark()))
    }

    /// Whether the partition's damage may still be repaired: some live replica has not confirmed that it lacks the
    /// range, and the other replicas' logs do not all end before it.
    pub(super) fn may_repair(&self, id: PartitionId) -> bool {
        let attempt = self.replica_repairs.attempts.get(&id);
        let denied = |node: &u32| attempt.is_some_and(|attempt| attempt.denied.contains(node));
        !self.sources(id).iter().all(denied)
            && self.store.repairable_range(id, 0, Offset(u64::MAX)).is_some()
            && self
                .replica_repairs
                .may_restore_batches(&self.store, &self.metadata, id)
    }

    /// The other live replicas, in the order in which they are tried.
    pub(super) fn sources(&self, id: PartitionId) -> Vec<u32> {
        let topic = self.metadata.topic(id.topic);
        let Some(record) = topic.and_then(|topic| topic.partitions.get(id.index as usize)) else {
            return Vec::new();
        };
        let me = self.metadata.node().node.0;
        let others = record.replicas.iter().copied();
        let mut others: Vec<u32> = others
            .filter(|node| *node != me && self.metadata.brokers().contains_key(node))
            .collect();
        others.sort_by_key(|node| (record.leader != Some(*node), !record.isr.contains(node)));
        others
    }

    /// Requests the next piece of a damaged range. Returns false if there is no such range or no other live replica.
    fn request_repair_read(&mut self, now: Now, id: PartitionId, out: &mut Outbox) -> bool {
        let sources = self.sources(id);
        let Some(damage) = self.next_damage(id).filter(|_| !sources.is_empty()) else {
            return false;
        };
        let attempt = self.replica_repairs.attempts.entry(id).or_insert(Attempt {
            stage: RepairState::Backoff(0),
            damage_index: 0,
            failed: 0,
            denied: BTreeSet::new(),
            copies: Copies::default(),
            tried_local: false,
            first: Offset(0),
            unavailable: BTreeSet::new(),
            gathered: None,
            yielded_in: None,
            expedited_rounds: 0,
        });
        if attempt.first.0 != damage.offsets.start {
            attempt.gathered = None;
        }
        attempt.first = Offset(damage.offsets.start);
        let piece = Piece {
            first: attempt.gathered.as_ref().map_or(attempt.first, |(_, next)| *next),
            bytes: damage.bytes.unwrap_or(PIECE).min(PIECE) as u32,
            scrub_for: None,
            clean_to: Some(self.store.horizon(id).purged).filter(|purged| *purged > attempt.first),
            fork_check: None,
            token: None,
        };
        if damage.ask_yourself && !attempt.tried_local {
            attempt.stage = RepairState::Reading;
            let request = ReadRequest {
                token: self.store_calls.insert(StoreCall::OwnCopy),
                partition: id,
                offset: piece.first,
                limit: Offset(damage.offsets.end),
                max_bytes: piece.bytes as usize,
            };
            self.store.read_as(now, IoClass::CatchUp, request, &mut out.disk);
            return true;
        }
        let node = sources[attempt.failed % sources.len()];
        let until = now.after_ms(REQUEST_TIMEOUT_MS);
        attempt.stage = RepairState::Fetching { node, until };
        if let Some(broker) = self.metadata.brokers().get(&node) {
            let link_id = LinkId::for_repair(id, node, broker.shards.max(1));
            self.links.queue_repair_read(link_id, id, piece);
        }
        true
    }

    /// Handles the local read of a segment file that is being rewritten.
    pub(super) fn on_own_copy(
        &mut self,
        now: Now,
        id: PartitionId,
        result: Result<ReadBytes, ReadError>,
        out: &mut Outbox,
    ) {
        let damage = self.next_damage(id);
        let reading = |attempt: &&mut Attempt| attempt.stage == RepairState::Reading;
        let Some(attempt) = self.replica_repairs.attempts.get_mut(&id).filter(reading) else {
            return;
        };
        let damage = damage.filter(|damage| damage.offsets.start == attempt.first.0);
        let copy = result
            .ok()
            .zip(damage)
            .map(|(read, damage)| usable(&read.batches, &damage, true));
        attempt.stage = RepairState::Backoff(0);
        attempt.tried_local = true;
        match copy.filter(|copy| !copy.is_empty()) {
            Some(copy) => self.put_copy(now, id, (&copy, Horizon::default()), out),
            None => self.repair_from_replicas(now, out),
        }
    }

    /// Passes a piece to the store, or buffers it. Damage at the log start may begin below it, and the store can place
    /// a copy of such a range only as a whole.
    fn put_or_gather(&mut self, now: Now, id: PartitionId, piece: &[u8], out: &mut Outbox) {
        let start = self.store.view(id).map_or(0, |view| view.log_start.0);
        let at_start = self.next_damage(id).filter(|damage| {
            let fits = damage.bytes.is_some_and(|bytes| bytes <= MAX_GATHERED_BYTES);
            start > 0 && damage.offsets.start == start && fits && !damage.ask_yourself
        });
        let (Some(damage), Some(attempt)) = (at_start, self.replica_repairs.attempts.get_mut(&id)) else {
            return self.put_copy(now, id, (piece, Horizon::default()), out);
        };
        attempt.stage = RepairState::Backoff(0);
        match attempt.gather(piece, Offset(damage.offsets.end)) {
            Some(whole) => self.put_copy(now, id, (&whole, Horizon::default()), out),
            None => self.repair_from_replicas(now, out),
        }
    }

    fn put_copy(&mut self, now: Now, id: PartitionId, (copy, source): (&[u8], Horizon), out: &mut Outbox) {
        if let Some(attempt) = self.replica_repairs.attempts.get_mut(&id) {
            attempt.stage = RepairState::Writing;
            attempt.gathered = None;
        }
        let token = self.store_calls.insert(StoreCall::Restore);
        self.store
            .restore_from(now, token, id, (&BufSlice::copy_of(copy), source), &mut out.disk);
    }

    /// Fails a repair read whose connection to `node` has closed, unless the attempt has moved on to another replica.
    pub(super) fn on_repair_link_closed(&mut self, now: Now, node: u32, id: PartitionId) {
        let stage = self
            .replica_repairs
            .attempts
            .get(&id)
            .map(|attempt| attempt.stage);
        if matches!(stage, Some(RepairState::Fetching { node: asked, .. }) if asked == node) {
            self.on_repair_failed(now, id);
        }
    }

    /// Moves on to the next replica, with a backoff after each full round.
    pub(super) fn on_repair_failed(&mut self, now: Now, id: PartitionId) {
        self.links.cancel_repair_reads(id);
        let sources = self.sources(id).len().max(1);
        if let Some(attempt) = self.replica_repairs.attempts.get_mut(&id) {
            attempt.failed += 1;
            let rounds = (attempt.failed / sources) as u32;
            let is_round = attempt.failed.is_multiple_of(sources);
            let backs_off = is_round && attempt.expedited_rounds == 0;
            if is_round {
                attempt.damage_index += 1;
                attempt.expedited_rounds = attempt.expedited_rounds.saturating_sub(1);
                attempt
                    .unavailable
                    .extend(attempt.gathered.take().map(|(_, next)| next));
                attempt.tried_local = false;
                attempt.unavailable.insert(attempt.first);
            }
            let backoff_ms = match backs_off {
                true => BACKOFF_MS << rounds.saturating_sub(1).min(MAX_BACKOFF_DOUBLINGS),
                false => 0,
            };
            attempt.stage = RepairState::Backoff(now.after_ms(backoff_ms));
        }
    }

    /// Handles the response to a repair read.
    pub(super) fn on_copy(
        &mut self,
        now: Now,
        from: u32,
        part: &FetchedPartition<BufSlice>,
        out: &mut Outbox,
    ) {
        self.replica_repairs.note_log_end(&self.store, from, part);
        self.copy_checks.on_repair_response(from, part);
        let id = part.partition;
        let damage = self.next_damage(id);
        let is_source =
            |own: &&Attempt| matches!(own.stage, RepairState::Fetching { node, .. } if node == from);
        let Some(attempt) = self.replica_repairs.attempts.get(&id).filter(is_source) else {
            return;
        };
        let damage = damage.filter(|damage| damage.offsets.start == attempt.first.0);
        let leads = |state: &Partition| state.follower().and_then(Follower::leader) == Some(from);
        let follows = self.partitions.get(&id).is_some_and(leads);
        if let Some(damage) = damage.as_ref().filter(|_| follows)
            && let Some(offsets) = given_up_part(&part.records, damage)
            && self.store.check_give_up_part(id, &offsets).is_ok()
        {
            self.give_up_too(now, id, offsets, out);
            return;
        }
        let is_unavailable = attempt.unavailable.contains(&attempt.first);
        let source = horizon::of_repair_source(part);
        if let Some(piece) = part
            .records
            .first()
            .filter(|_| self.store.needs_splice(id, attempt.first, source))
        {
            let batches = batch::batches(piece).map_while(Result::ok);
            let wanted =
                batches.take_while(|(header, _)| !header.is_given_up() || (follows && is_unavailable));
            return match wanted.map(|(header, _)| header.size).sum() {
                0 => self.has_no_copy(now, from, part, out),
                len => self.put_copy(now, id, (&piece[..len], source), out),
            };
        }

        let copy = damage.map(|damage| {
            // A given-up marker is shorter than the records that it replaces.
            let or_given_up = follows && is_unavailable && damage.bytes.is_none();
            usable(&part.records, &damage, or_given_up)
        });
        match copy.filter(|copy| part.error.is_none() && !copy.is_empty()) {
            Some(copy) => self.put_or_gather(now, id, &copy, out),
            None => self.has_no_copy(now, from, part, out),
        }
    }

    fn has_no_copy(&mut self, now: Now, from: u32, part: &FetchedPartition<BufSlice>, out: &mut Outbox) {
        let id = part.partition;
        tracing::debug!(partition = %id, from, error = ?part.error, "a replica has no copy of damaged offsets");
        let was_repairable = self.may_repair(id);
        if let Some(attempt) = self.replica_repairs.attempts.get_mut(&id) {
            let is_denial = part.error.is_none_or(|error| error == WireError::DamagedRange);
            if is_denial {
                attempt.denied.insert(from);
            }
            if is_denial || part.log_end.is_some_and(|end| end <= attempt.first) {
                attempt.copies.note_lacking(from, attempt.first);
            }
        }
        self.on_repair_failed(now, id);
        if self.may_repair(id) {
            return;
        }
        self.keep_partial_file(now, id, out);
        if was_repairable {
            tracing::error!(
                partition = %id,
                "no live replica has a copy of damaged offsets; consumers and followers cannot read past them. `ringfence cluster` \
                 lists them, and `ringfence repair --skip-range` gives them up; see 'Damaged data' in docs/troubleshooting.md"
            );
        }
    }

    /// Puts the part of a missing file to use that other replicas could supply.
    fn keep_partial_file(&mut self, now: Now, id: PartitionId, out: &mut Outbox) {
        let attempt = self.replica_repairs.attempts.get_mut(&id);
        let Some(attempt) = attempt.filter(|_| self.store.has_partial_file(id)) else {
            return;
        };
        attempt.stage = RepairState::Writing;
        let token = self.store_calls.insert(StoreCall::Restore);
        self.store.finish_partial_file(now, token, id, &mut out.disk);
    }

    fn give_up_too(&mut self, now: Now, id: PartitionId, offsets: Range<u64>, out: &mut Outbox) {
        let (first, next) = (offsets.start, offsets.end);
        tracing::warn!(partition = %id, first, next, "skipping damaged offsets that the leader has given up");
        if let Some(attempt) = self.replica_repairs.attempts.get_mut(&id) {
            attempt.stage = RepairState::Writing;
        }
        let token = self.store_calls.insert(StoreCall::Restore);
        self.store.give_up_part(now, token, id, offsets, &mut out.disk);
    }

    /// Handles the result of writing a copy.
    pub(super) fn on_restored(
        &mut self,
        now: Now,
        id: PartitionId,
        result: &Result<(), CommandError>,
        out: &mut Outbox,
    ) {
        match result {
            Ok(()) => {
                if let Some(attempt) = self.replica_repairs.attempts.get_mut(&id) {
                    attempt.stage = RepairState::Backoff(0);
                    attempt.failed = 0;
                    attempt.denied.clear();
                    attempt.tried_local = false;
                }
                self.repair_from_replicas(now, out);
            }
            Err(CommandError::Busy) => {
                if let Some(attempt) = self.replica_repairs.attempts.get_mut(&id) {
                    attempt.stage = RepairState::Backoff(now.after_ms(BACKOFF_MS / 10));
                    attempt.tried_local = false;
                }
            }
            Err(error) => {
                tracing::warn!(partition = %id, %error, "cannot repair damaged offsets with another replica's copy");
                self.on_repair_failed(now, id);
            }
        }
    }

    /// Serves a repair read of committed records. Any replica may do so, whatever its role.
    pub(super) fn serve_repair_read(
        &mut self,
        now: Now,
        call: CallRef,
        (index, request): (u32, &FetchPartition),
        out: &mut Outbox,
    ) {
        let partition = request.partition;
        if let Some(end) = request.durable_end {
            self.store.request_cleaning(partition, end);
        }
        let own = self.store.horizon(partition);
        if own.clean.max(request.offset) < own.purged {
            // The requester refuses these batches until a pass has proved the log clean.
            self.store.request_cleaning(partition, own.purged);
        }
        let end = match request.epoch {
            // A fork check, which stores nothing of what it reads.
            Some(_) => self
                .leading(partition, request.epoch)
                .ok()
                .and_then(Partition::leader)
                .map(Leader::accepted_end),
            None => self.repair_limit(partition),
        };
        let limit = match (end, self.store.view(partition)) {
            (None, _) | (_, None) => Err(WireError::NotLeaderOrFollower),
            _ if request.last_fetched_epoch.is_some() && !self.scrub_for_resync(now, partition) => {
                Err(WireError::Overloaded)
            }
            (Some(limit), Some(view)) if (view.log_start..limit).contains(&request.offset) => Ok(limit),
            _ => Err(WireError::OffsetOutOfRange),
        };
        match limit {
            Ok(limit) => {
                let token = self.store_calls.insert(StoreCall::RepairRead {
                    call,
                    index,
                    offset: request.offset,
                    horizon: own,
                });
                let read = ReadRequest {
                    token,
                    partition,
                    offset: request.offset,
                    limit,
                    max_bytes: request.max_bytes as usize,
                };
                self.store.read_as(now, IoClass::CatchUp, read, &mut out.disk);
            }
            Err(error) => self.respond_to_repair_read(now, call, index, partition, Err((error, None)), out),
        }
    }

    /// Scrubs a partition whose other copy is about to be deleted. Returns whether the scrub is complete.
    fn scrub_for_resync(&mut self, now: Now, id: PartitionId) -> bool {
        let Some(leader) = self.partitions.get_mut(&id).and_then(Partition::leader_mut) else {
            return false;
        };
        let now_ms = self.store.wall_time(now).steady();
        let since_ms = *leader.scrub_since_ms.get_or_insert(now_ms);
        let is_done = self.store.scrub(id, since_ms).is_some_and(|scrub| scrub.done);
        leader.scrub_since_ms.take_if(|_| is_done).is_some()
    }

    pub(super) fn on_repair_read(
        &mut self,
        now: Now,
        (call, index): (CallRef, u32),
        (partition, offset, before): (PartitionId, Offset, Horizon),
        result: Result<ReadBytes, ReadError>,
        out: &mut Outbox,
    ) {
        let horizon = horizon::spanning(before, self.store.horizon(partition));
        let result = result.map(|read| (read, horizon)).map_err(|error| {
            (
                WireError::from(&error),
                damage_end(&self.store, partition, offset, &error),
            )
        });
        self.respond_to_repair_read(now, call, index, partition, result, out);
    }

    fn respond_to_repair_read(
        &mut self,
        now: Now,
        call: CallRef,
        index: u32,
        partition: PartitionId,
        result: Result<(ReadBytes, Horizon), (WireError, Option<Offset>)>,
        out: &mut Outbox,
    ) {
        let response = match result {
            Err((error @ WireError::OffsetOutOfRange, _)) => FetchedPartition {
                epoch: self.leading(partition, None).ok().map(Partition::assigned_epoch),
                high_watermark: self.repair_limit(partition),
                log_start: self.store.view(partition).map(|view| view.log_start),
                log_end: self.store.view(partition).map(|view| view.log_end),
                ..FetchedPartition::failed(partition, error)
            },
            Err((error, damage_end)) => FetchedPartition {
                // The offsets after this replica's damage must not be given up with it.
                log_start: damage_end,
                ..FetchedPartition::failed(partition, error)
            },
            Ok((read, source)) => {
                let view = self.store.view(partition);
                let mut part = FetchedPartition {
                    partition,
                    error: None,
                    epoch: None,
                    high_watermark: self.repair_limit(partition),
                    log_start: view.map(|view| view.log_start),
                    log_end: view.map(|view| view.log_end),
                    diverging_epoch: None,
                    diverging_end: None,
                    records: read.batches,
                };
                horizon::put_for_repair(&mut part, source);
                part
            }
        };
        let mut response = FetchResult::from(response);
        response.extra.is_for_repair = true;
        self.finish(now, call, WorkResult::Fetch(vec![(index, response)]), out);
    }
}

/// The end of the offsets whose reads fail like that of `offset`. After an I/O error it is known once the scrub has been there.
fn damage_end(store: &Store, id: PartitionId, offset: Offset, error: &ReadError) -> Option<Offset> {
    match error {
        ReadError::Damaged { to, .. } => Some(*to),
        ReadError::Disk(_) => {
            let loss = store
                .losses(id)
                .into_iter()
                .find(|loss| loss.offsets.contains(&offset.0));
            loss.map(|loss| Offset(loss.offsets.end))
        }
        _ => None,
    }
}

/// The beginning of a damaged range that a response's first batch marks as given up. A file of no prescribed length can
/// store a marker for a part of it instead.
fn given_up_part(records: &[BufSlice], damage: &RepairableRange) -> Option<Range<u64>> {
    let marker = batch::peek(records.first()?).filter(BatchHeader::is_given_up)?;
    let part = damage.offsets.start..damage.offsets.end.min(marker.next_offset().0);
    (marker.base_offset.0 <= part.start && (part == damage.offsets || damage.bytes.is_some())).then_some(part)
}

/// Returns the batches of a response that lie within the damaged range. `or_given_up` includes given-up markers.
fn usable(records: &[BufSlice], damage: &RepairableRange, or_given_up: bool) -> Vec<u8> {
    let mut bytes: Vec<u8> = records.iter().flat_map(|piece| piece.iter().copied()).collect();
    let within = batch::batches(&bytes)
        .map_while(Result::ok)
        .take_while(|(header, _)| header.next_offset().0 <= damage.offsets.end)
        .take_while(|(header, _)| header.count > 0 || or_given_up);
    let len = within.map(|(_, batch)| batch.len()).sum();
    bytes.truncate(len);
    bytes
}
