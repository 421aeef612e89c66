//! Repairs damaged ranges from other replicas.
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

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ringfence_engine::error::{CommandError, ReadError};
use ringfence_engine::formats::batch::{self, BatchHeader};
use ringfence_engine::io::scheduler::IoClass;
use ringfence_engine::partition::compaction::Horizon;
use ringfence_engine::partition::damage::{Cause, Damage};
use ringfence_engine::partition::repair::in_place::RepairableRange;
use ringfence_engine::store::{ReadBytes, ReadRequest, Store};
use ringfence_protocol::native::FetchedPartition;
use ringfence_protocol::native::replication::ReadKind;

use super::copies::Copies;
use super::{Context, PIECE, Repairs};
use crate::metadata::records::PartitionRecord;
use crate::metadata_cache::MetadataCache;
use crate::replica::follower::Follower;
use crate::shard::StoreCall;
use crate::shard::partition::Partition;
use crate::shard::peer_reads::{PeerRead, Purpose};
use crate::{BufSlice, Canary, MonoTime, NodeId, Now, Offset, PartitionId, WireError};

/// Maximum partitions under repair at once.
const MAX_CONCURRENT_REPAIRS: usize = 16;

/// The largest damaged range at the log start that is buffered in memory.
const MAX_GATHERED_BYTES: u64 = 128 << 20;

/// Backoff after every replica has failed. It doubles up to [`MAX_BACKOFF_DOUBLINGS`] times.
const BACKOFF_MS: u64 = 1_000;
const MAX_BACKOFF_DOUBLINGS: u32 = 6;

/// The state of a partition's repair. `Backoff` is the initial state and follows any. `Reading` and `Fetching` follow it,
/// and `Writing` follows those.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RepairState {
    /// Reading from the local log.
    Reading,
    /// Waiting for a response from `node`.
    Fetching { node: NodeId },
    /// The store is writing the copy.
    Writing,
    /// The next attempt starts at this monotonic time.
    Backoff(MonoTime),
}

impl RepairState {
    fn is_due(self, now: Now) -> bool {
        matches!(self, RepairState::Backoff(at) if at <= now.instant())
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
    denied: BTreeSet<NodeId>,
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
pub(super) struct Restores {
    attempts: BTreeMap<PartitionId, Attempt>,
}

impl Restores {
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
                    || (Canary::SequenceIgnoresDamagedCopy.is_on() && copies.lacks(node, &gap))
            })
        }) && !Canary::SequenceIgnoresLostBatches.is_on()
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
            && !Canary::DamagedLeaderBlocksIsr.is_on()
    }

    /// Tries each of the damaged `ranges` without a backoff, because an operator waits.
    pub(super) fn expedite(&mut self, id: PartitionId, ranges: usize) {
        if let Some(attempt) = self.attempts.get_mut(&id) {
            attempt.expedited_rounds = ranges.saturating_sub(1);
            if let RepairState::Backoff(until) = &mut attempt.stage {
                *until = MonoTime::ZERO;
            }
        }
    }

    /// Ends the backoff, because what held up the repair has been given up.
    pub(super) fn on_given_up(&mut self, id: PartitionId) {
        if let Some(attempt) = self.attempts.get_mut(&id)
            && matches!(attempt.stage, RepairState::Backoff(_))
        {
            (attempt.stage, attempt.failed) = (RepairState::Backoff(MonoTime::ZERO), 0);
        }
    }

    fn note_log_end(&mut self, store: &Store, node: NodeId, part: &FetchedPartition<BufSlice>) {
        let end = part.log_end;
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
        is_ruled_out: impl Fn(&Copies, NodeId) -> bool,
    ) -> bool {
        let attempt = self.attempts.get(&id);
        let lacks = |node: NodeId| attempt.is_some_and(|it| is_ruled_out(&it.copies, node));
        let (me, record) = (metadata.node().node, metadata.partition(id));
        record.is_some_and(|record| record.replicas.iter().any(|node| *node != me && !lacks(*node)))
    }
}

impl Repairs {
    /// Expires timed-out repair reads and starts the attempts that are due. Called periodically.
    pub(in crate::shard) fn repair_from_replicas(&mut self, cx: &mut Context<'_>) {
        let damaged: BTreeSet<PartitionId> = cx.store.repairable_partitions().into_iter().collect();
        let in_store =
            |attempt: &Attempt| matches!(attempt.stage, RepairState::Reading | RepairState::Writing);
        self.restores
            .attempts
            .retain(|id, attempt| damaged.contains(id) || in_store(attempt));
        let late = |(id, attempt): (&PartitionId, &Attempt)| match attempt.stage {
            RepairState::Fetching { .. } if cx.reads.has_timed_out(cx.now, Purpose::Repair, *id) => Some(*id),
            _ => None,
        };
        let late: Vec<PartitionId> = self.restores.attempts.iter().filter_map(late).collect();
        late.into_iter().for_each(|id| self.on_repair_failed(cx, id));
        let in_backoff = |attempt: &Attempt| matches!(attempt.stage, RepairState::Backoff(_));
        let mut under_way = self
            .restores
            .attempts
            .values()
            .filter(|own| !in_backoff(own))
            .count();
        for id in damaged {
            if under_way >= MAX_CONCURRENT_REPAIRS {
                return;
            }
            let stage = self.restores.attempts.get(&id).map(|attempt| attempt.stage);
            if stage.is_none_or(|stage| stage.is_due(cx.now)) {
                under_way += usize::from(self.request_repair_read(cx, id));
            }
        }
    }

    /// The next damaged range to repair in a partition.
    fn next_damage(&self, cx: &Context<'_>, id: PartitionId) -> Option<RepairableRange> {
        let nth = self
            .restores
            .attempts
            .get(&id)
            .map_or(0, |attempt| attempt.damage_index);
        // Other replicas need not have uncommitted records.
        cx.store.repairable_range(id, nth, cx.repair_limit(id)?)
    }

    /// Whether the partition's damage may still be repaired: some live replica has not confirmed that it lacks the
    /// range, and the other replicas' logs do not all end before it.
    pub(in crate::shard) fn may_repair(&self, cx: &Context<'_>, id: PartitionId) -> bool {
        let attempt = self.restores.attempts.get(&id);
        let denied = |node: &NodeId| attempt.is_some_and(|attempt| attempt.denied.contains(node));
        !cx.sources(id).iter().all(denied)
            && cx.store.repairable_range(id, 0, Offset(u64::MAX)).is_some()
            && self.restores.may_restore_batches(cx.store, cx.metadata, id)
    }

    /// Requests the next piece of a damaged range. Returns false if there is no such range or no other live replica.
    fn request_repair_read(&mut self, cx: &mut Context<'_>, id: PartitionId) -> bool {
        let sources = cx.sources(id);
        let Some(damage) = self.next_damage(cx, id).filter(|_| !sources.is_empty()) else {
            return false;
        };
        let attempt = self.restores.attempts.entry(id).or_insert(Attempt {
            stage: RepairState::Backoff(MonoTime::ZERO),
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
        let offset = attempt.gathered.as_ref().map_or(attempt.first, |(_, next)| *next);
        let max_bytes = damage.bytes.unwrap_or(PIECE).min(PIECE) as u32;
        if damage.ask_yourself && !attempt.tried_local {
            attempt.stage = RepairState::Reading;
            let request = ReadRequest {
                token: cx.store_calls.insert(StoreCall::OwnCopy),
                partition: id,
                offset,
                limit: Offset(damage.offsets.end),
                max_bytes: max_bytes as usize,
            };
            cx.store
                .read_as(cx.now, IoClass::CatchUp, request, &mut cx.out.disk);
            return true;
        }
        let node = sources[attempt.failed % sources.len()];
        attempt.stage = RepairState::Fetching { node };
        let clean_to = Some(cx.store.horizon(id).purged).filter(|purged| *purged > attempt.first);
        let read = PeerRead {
            node,
            partition: id,
            kind: ReadKind::Repair { clean_to },
            offset,
            max_bytes,
            token: None,
        };
        cx.reads.begin(cx.now, cx.metadata, read);
        true
    }

    /// Handles the local read of a segment file that is being rewritten.
    pub(in crate::shard) fn on_own_copy(
        &mut self,
        cx: &mut Context<'_>,
        id: PartitionId,
        result: Result<ReadBytes, ReadError>,
    ) {
        let damage = self.next_damage(cx, id);
        let reading = |attempt: &&mut Attempt| attempt.stage == RepairState::Reading;
        let Some(attempt) = self.restores.attempts.get_mut(&id).filter(reading) else {
            return;
        };
        let damage = damage.filter(|damage| damage.offsets.start == attempt.first.0);
        let copy = result
            .ok()
            .zip(damage)
            .map(|(read, damage)| usable(&read.batches, &damage, true));
        attempt.stage = RepairState::Backoff(MonoTime::ZERO);
        attempt.tried_local = true;
        match copy.filter(|copy| !copy.is_empty()) {
            Some(copy) => self.put_copy(cx, id, (&copy, Horizon::default())),
            None => self.repair_from_replicas(cx),
        }
    }

    /// Passes a piece to the store, or buffers it. Damage at the log start may begin below it, and the store can place
    /// a copy of such a range only as a whole.
    fn put_or_gather(&mut self, cx: &mut Context<'_>, id: PartitionId, piece: &[u8]) {
        let start = cx.store.view(id).map_or(0, |view| view.log_start.0);
        let at_start = self.next_damage(cx, id).filter(|damage| {
            let fits = damage.bytes.is_some_and(|bytes| bytes <= MAX_GATHERED_BYTES);
            start > 0 && damage.offsets.start == start && fits && !damage.ask_yourself
        });
        let (Some(damage), Some(attempt)) = (at_start, self.restores.attempts.get_mut(&id)) else {
            return self.put_copy(cx, id, (piece, Horizon::default()));
        };
        attempt.stage = RepairState::Backoff(MonoTime::ZERO);
        match attempt.gather(piece, Offset(damage.offsets.end)) {
            Some(whole) => self.put_copy(cx, id, (&whole, Horizon::default())),
            None => self.repair_from_replicas(cx),
        }
    }

    fn put_copy(&mut self, cx: &mut Context<'_>, id: PartitionId, (copy, source): (&[u8], Horizon)) {
        if let Some(attempt) = self.restores.attempts.get_mut(&id) {
            attempt.stage = RepairState::Writing;
            attempt.gathered = None;
        }
        let token = cx.store_calls.insert(StoreCall::Restore);
        cx.store.restore_from(
            cx.now,
            token,
            id,
            (&BufSlice::copy_of(copy), source),
            &mut cx.out.disk,
        );
    }

    /// Fails a repair read whose connection to `node` has closed, unless the attempt has moved on to another replica.
    pub(super) fn on_repair_link_closed(&mut self, cx: &mut Context<'_>, node: NodeId, id: PartitionId) {
        let stage = self.restores.attempts.get(&id).map(|attempt| attempt.stage);
        if matches!(stage, Some(RepairState::Fetching { node: asked, .. }) if asked == node) {
            self.on_repair_failed(cx, id);
        }
    }

    /// Moves on to the next replica, with a backoff after each full round.
    pub(super) fn on_repair_failed(&mut self, cx: &mut Context<'_>, id: PartitionId) {
        cx.reads.cancel(Purpose::Repair, id);
        let sources = cx.sources(id).len().max(1);
        if let Some(attempt) = self.restores.attempts.get_mut(&id) {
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
            let backoff_ms = if backs_off {
                BACKOFF_MS << rounds.saturating_sub(1).min(MAX_BACKOFF_DOUBLINGS)
            } else {
                0
            };
            attempt.stage = RepairState::Backoff(cx.now.instant().after_ms(backoff_ms));
        }
    }

    /// Handles the response to a repair read.
    pub(super) fn on_copy(&mut self, cx: &mut Context<'_>, from: NodeId, part: &FetchedPartition<BufSlice>) {
        self.restores.note_log_end(cx.store, from, part);
        self.copy_checks.on_repair_response(from, part);
        let id = part.partition;
        let damage = self.next_damage(cx, id);
        let is_source =
            |own: &&Attempt| matches!(own.stage, RepairState::Fetching { node, .. } if node == from);
        let Some(attempt) = self.restores.attempts.get(&id).filter(is_source) else {
            return;
        };
        let damage = damage.filter(|damage| damage.offsets.start == attempt.first.0);
        let leads = |state: &Partition| state.follower().and_then(Follower::leader) == Some(from);
        let follows = cx.partitions.get(&id).is_some_and(leads);
        if let Some(damage) = damage.as_ref().filter(|_| follows)
            && let Some(offsets) = given_up_part(&part.records, damage)
            && cx.store.check_give_up_part(id, &offsets).is_ok()
        {
            self.give_up_too(cx, id, offsets);
            return;
        }
        let is_unavailable = attempt.unavailable.contains(&attempt.first);
        let source = part.outcome.horizon();
        if let Some(piece) = part
            .records
            .first()
            .filter(|_| cx.store.needs_splice(id, attempt.first, source))
        {
            let batches = batch::batches(piece).map_while(Result::ok);
            let wanted =
                batches.take_while(|(header, _)| !header.is_given_up() || (follows && is_unavailable));
            return match wanted.map(|(header, _)| header.size).sum() {
                0 => self.has_no_copy(cx, from, part),
                len => self.put_copy(cx, id, (&piece[..len], source)),
            };
        }

        let copy = damage.map(|damage| {
            // A given-up marker is shorter than the records that it replaces.
            let or_given_up = follows && is_unavailable && damage.bytes.is_none();
            usable(&part.records, &damage, or_given_up)
        });
        match copy.filter(|copy| part.error.is_none() && !copy.is_empty()) {
            Some(copy) => self.put_or_gather(cx, id, &copy),
            None => self.has_no_copy(cx, from, part),
        }
    }

    fn has_no_copy(&mut self, cx: &mut Context<'_>, from: NodeId, part: &FetchedPartition<BufSlice>) {
        let id = part.partition;
        tracing::debug!(partition = %id, from = from.0, error = ?part.error, "a replica has no copy of damaged offsets");
        let was_repairable = self.may_repair(cx, id);
        if let Some(attempt) = self.restores.attempts.get_mut(&id) {
            let is_denial = part.error.is_none_or(|error| error == WireError::DamagedRange);
            if is_denial {
                attempt.denied.insert(from);
            }
            if is_denial || part.log_end.is_some_and(|end| end <= attempt.first) {
                attempt.copies.note_lacking(from, attempt.first);
            }
        }
        self.on_repair_failed(cx, id);
        if self.may_repair(cx, id) {
            return;
        }
        self.keep_partial_file(cx, id);
        if was_repairable {
            tracing::error!(
                partition = %id,
                "no live replica has a copy of damaged offsets; consumers and followers cannot read past them. `ringfence cluster` \
                 lists them, and `ringfence repair --skip-range` gives them up; see 'Damaged data' in docs/troubleshooting.md"
            );
        }
    }

    /// Puts the part of a missing file to use that other replicas could supply.
    fn keep_partial_file(&mut self, cx: &mut Context<'_>, id: PartitionId) {
        let attempt = self.restores.attempts.get_mut(&id);
        let Some(attempt) = attempt.filter(|_| cx.store.has_partial_file(id)) else {
            return;
        };
        attempt.stage = RepairState::Writing;
        let token = cx.store_calls.insert(StoreCall::Restore);
        cx.store.finish_partial_file(cx.now, token, id, &mut cx.out.disk);
    }

    fn give_up_too(&mut self, cx: &mut Context<'_>, id: PartitionId, offsets: Range<u64>) {
        let (first, next) = (offsets.start, offsets.end);
        tracing::warn!(partition = %id, first, next, "skipping damaged offsets that the leader has given up");
        if let Some(attempt) = self.restores.attempts.get_mut(&id) {
            attempt.stage = RepairState::Writing;
        }
        let token = cx.store_calls.insert(StoreCall::Restore);
        cx.store
            .give_up_part(cx.now, token, id, offsets, &mut cx.out.disk);
    }

    /// Handles the result of writing a copy.
    pub(in crate::shard) fn on_restored(
        &mut self,
        cx: &mut Context<'_>,
        id: PartitionId,
        result: &Result<(), CommandError>,
    ) {
        match result {
            Ok(()) => {
                if let Some(attempt) = self.restores.attempts.get_mut(&id) {
                    attempt.stage = RepairState::Backoff(MonoTime::ZERO);
                    attempt.failed = 0;
                    attempt.denied.clear();
                    attempt.tried_local = false;
                }
                self.repair_from_replicas(cx);
            }
            Err(CommandError::Busy) => {
                if let Some(attempt) = self.restores.attempts.get_mut(&id) {
                    attempt.stage = RepairState::Backoff(cx.now.instant().after_ms(BACKOFF_MS / 10));
                    attempt.tried_local = false;
                }
            }
            Err(error) => {
                tracing::warn!(partition = %id, %error, "cannot repair damaged offsets with another replica's copy");
                self.on_repair_failed(cx, id);
            }
        }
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
        .take_while(|(header, _)| !header.is_given_up() || or_given_up);
    let len = within.map(|(_, batch)| batch.len()).sum();
    bytes.truncate(len);
    bytes
}
