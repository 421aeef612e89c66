//! Parks the followers' fetches, reads their records and builds their responses.

use std::collections::BTreeSet;

use ringfence_engine::batch;
use ringfence_engine::compaction::Horizon;
use ringfence_engine::epochs::EpochOf;
use ringfence_engine::error::ReadError;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::scheduler::IoClass;
use ringfence_engine::store::{LogHandle, ReadBytes, ReadRequest, Store};

use ringfence_engine::types::{Now, Offset, PartitionId};

use super::parked::{FetchKey, FetchState, ParkedFetch, ParkedFetches, Queues};
use super::session::{BufferedBytes, Session};
use super::unclean_copies::{UncleanCopies, purgeable};
use super::{Context, PendingRequest};
use crate::canary::{self, Canary};
use crate::core::metadata_cache::MetadataCache;
use crate::core::replica::acceptance::Acceptance;
use crate::core::replica::leader::{FollowerIdentity, Leader};
use crate::core::replica::log_start::is_copied_whole;
use crate::core::replica::moves::is_optional_copy;
use crate::core::replica::throttle::Throttle;
use crate::core::shard::StoreCall;
use crate::core::shard::epochs::EpochLookupWaiter;
use crate::core::shard::fetch::{FetchPart, expected_bytes};
use crate::core::shard::partition::Partition;
use crate::core::shard::partitions::{Slot, not_hosted};
use crate::core::wire::replication::{Capability, FetchOutcome, FetchPosition, SpanUpdate};
use crate::protocol::error::WireError;
use crate::protocol::native::{FetchPartition, FetchedPartition};

/// How long a new high watermark waits for records to travel with. A response of its own costs another fetch, and records
/// that arrive meanwhile wait for that round trip.
const WATERMARK_LINGER_MS: u64 = 1;

/// A read for a follower that waits for the disk.
#[derive(Debug, Clone, Copy)]
pub(in crate::core::shard) struct FollowerRead {
    key: FetchKey,
    max_bytes: usize,
    outside_isr: bool,
    is_throttled: bool,
    /// The log's `Horizon::purged` when the read began.
    purged: Offset,
    /// The same for [`purgeable`].
    purgeable: Offset,
}

/// The follower fetch sessions of a shard.
#[derive(Debug)]
pub(in crate::core::shard) struct FollowerSessions {
    /// Sorted by id.
    sessions: Vec<Session>,
    parked: ParkedFetches,
    queues: Queues,
    unclean_copies: UncleanCopies,
    throttle: Throttle,
    /// (partition, trim task, part) of deletions that wait for the followers' log starts.
    pub(in crate::core::shard) parked_deletions: BTreeSet<(PartitionId, u64, u32)>,
}

#[inline]
fn position(sessions: &[Session], id: u64) -> Option<usize> {
    sessions.binary_search_by_key(&id, Session::id).ok()
}

#[inline]
fn find(sessions: &mut [Session], id: u64) -> Option<&mut Session> {
    let at = position(sessions, id)?;
    sessions.get_mut(at)
}

impl FollowerSessions {
    /// `rate` limits the bytes per second of [throttled](is_throttled) replicas; 0 is unlimited.
    pub(in crate::core::shard) fn new(rate: u64) -> FollowerSessions {
        FollowerSessions {
            sessions: Vec::new(),
            parked: ParkedFetches::default(),
            queues: Queues::default(),
            unclean_copies: UncleanCopies::default(),
            throttle: Throttle::new(rate),
            parked_deletions: BTreeSet::new(),
        }
    }

    pub(super) fn set_rate(&mut self, rate: u64) {
        self.throttle.set_rate(rate);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    pub(super) fn has_woken(&self) -> bool {
        !self.queues.woken.is_empty()
    }

    /// Monotonic time at which a request, the throttle or a high watermark is next due.
    pub(in crate::core::shard) fn next_wake(&self) -> Option<u64> {
        let requests = self
            .sessions
            .iter()
            .filter_map(|session| session.requests.front());
        let throttled = (!self.queues.throttled.is_empty()).then(|| self.throttle.opens_at());
        let lingering = self.queues.lingering.front().map(|(until, _)| *until);
        requests
            .map(|pending| pending.deadline)
            .chain(throttled)
            .chain(lingering)
            .min()
    }

    /// Schedules a check of every fetch that is parked on this partition.
    #[inline]
    pub(in crate::core::shard) fn wake(&mut self, slot: Slot) {
        self.parked.wake(slot, &mut self.queues);
    }

    /// Ends a session whose connection has closed, once its requests have their responses.
    pub(in crate::core::shard) fn close(&mut self, id: u64) {
        if let Some(at) = position(&self.sessions, id) {
            self.sessions[at].closed = true;
            self.remove_if_ended(at);
        }
    }

    fn remove_if_ended(&mut self, at: usize) {
        if self.sessions[at].closed && self.sessions[at].requests.is_empty() {
            let id = self.sessions.remove(at).id();
            self.parked.remove_session(id);
            self.queues.woken.retain(|key| key.0 != id);
            self.queues.throttled.retain(|key| key.0 != id);
            self.queues.lingering.retain(|(_, key)| key.0 != id);
        }
    }

    fn of(&self, follower_id: FollowerIdentity) -> Option<&Session> {
        self.sessions.get(position(&self.sessions, follower_id.session)?)
    }

    /// Whether the follower is connected and serves consumers. That came in the same release as accepted epochs.
    pub(in crate::core::shard) fn serves_consumers(&self, follower_id: FollowerIdentity) -> bool {
        self.of(follower_id)
            .is_some_and(|it| it.accepts_epochs && !it.closed)
    }

    /// The time of the follower's last request, if its session still exists.
    pub(in crate::core::shard) fn heard_at(&self, follower_id: FollowerIdentity) -> Option<u64> {
        self.of(follower_id).map(|session| session.heard_at)
    }

    /// Records activity on the follower's session.
    pub(in crate::core::shard) fn heard(&mut self, now: Now, follower_id: FollowerIdentity) {
        if let Some(session) = find(&mut self.sessions, follower_id.session) {
            session.heard_at = now.mono;
        }
    }

    /// Returns the position of the follower's session, which is created if necessary.
    fn open(&mut self, follower_id: FollowerIdentity) -> usize {
        let found = self
            .sessions
            .binary_search_by_key(&follower_id.session, Session::id);
        found.unwrap_or_else(|at| {
            self.sessions.insert(at, Session::new(follower_id));
            at
        })
    }

    pub(super) fn on_announcement(&mut self, follower_id: FollowerIdentity, capability: Capability) {
        let at = self.open(follower_id);
        self.sessions[at].reports_starts = true;
        self.sessions[at].accepts_epochs |= capability == Capability::AcceptsEpochs;
        self.sessions[at].keeps_spans |= capability == Capability::KeepsSpans;
    }

    /// Whether the session is that of a follower of 0.4.0.
    pub(in crate::core::shard) fn ignores_spans(&self, id: u64) -> bool {
        position(&self.sessions, id).is_some_and(|at| !self.sessions[at].keeps_spans)
    }

    pub(super) fn on_request(&mut self, now: Now, follower_id: FollowerIdentity, pending: PendingRequest) {
        let at = self.open(follower_id);
        let session = &mut self.sessions[at];
        session.heard_at = now.mono;
        session.requests.push_back(pending);
        self.parked.make_room(session, &mut self.queues);
    }

    /// Checks a partition's fetch for divergence, then parks it, rejects it, or waits for old epochs. It replaces an
    /// earlier one. Returns the slot if the high watermark has risen.
    pub(super) fn register(
        &mut self,
        cx: &mut Context<'_>,
        id: u64,
        requested: &FetchPartition,
    ) -> Option<Slot> {
        let session = find(&mut self.sessions, id)?;
        let Some(state) = cx.partitions.get_mut(&requested.partition) else {
            session.refused.push(FetchPart::failed(
                requested,
                not_hosted(cx.metadata, requested.partition),
            ));
            return None;
        };
        let slot = state.slot();
        if !session.comparing.is_empty() {
            session.comparing.remove(&requested.partition);
        }
        if let Some(earlier) = self.parked.get_mut((id, slot)) {
            earlier.set_buffered(BufferedBytes::default(), session);
            if earlier.state() == FetchState::Ready {
                session.ready.retain(|other| *other != slot);
            }
            self.parked.remove((id, slot));
        }
        let leading = state.leading(requested.epoch).map(|_| &*state);
        let part = match FetchPart::validate(cx.store, leading, requested) {
            Ok(part) => part,
            Err(of) => {
                read_epochs(cx, session, requested, of);
                return None;
            }
        };
        let is_valid = part.slot.is_some();
        let is_probe = FetchPosition::of(requested) == FetchPosition::Probe;
        match is_valid {
            true => self.parked.park((id, slot), part, &mut self.queues),
            false => refuse(cx.metadata, state, session, part, is_probe),
        }
        let leader = state.leader_mut()?;
        let was_waiting = leader.awaits_confirmation();
        if is_probe {
            leader.on_probe(cx.now.mono);
        }
        let has_advanced = record_fetch(cx.now, leader, session, requested, is_valid);
        if was_waiting || leader.awaits_confirmation() {
            self.wake(slot);
        }
        has_advanced.then_some(slot)
    }

    /// Ends a fetch's wait for old epochs. Returns whether it must be registered again.
    pub(super) fn on_epochs_read(
        &mut self,
        id: u64,
        token: u64,
        requested: &FetchPartition,
        result: Result<(), WireError>,
    ) -> bool {
        // A newer fetch may have replaced this one.
        let waits = |session: &&mut Session| session.comparing.get(&requested.partition) == Some(&token);
        let Some(session) = find(&mut self.sessions, id).filter(waits) else {
            return false;
        };
        session.comparing.remove(&requested.partition);
        session
            .refused
            .extend(result.err().map(|error| FetchPart::failed(requested, error)));
        result.is_ok()
    }

    /// Checks the fetches whose partition has changed or whose wait is over.
    pub(super) fn check_due(&mut self, cx: &mut Context<'_>) {
        while let Some(key) = self.queues.woken.pop_front() {
            self.check(cx, key, false);
        }
        while !self.queues.throttled.is_empty()
            && self.throttle.is_open(cx.now.mono)
            && let Some(key) = self.queues.throttled.pop_front()
        {
            self.check(cx, key, true);
        }
        while let Some((until, key)) = self.queues.lingering.front().copied() {
            if let Some(fetch) = self.parked.get_mut(key)
                && fetch.state() == FetchState::Lingering(until)
            {
                if until > cx.now.mono && !cx.is_stopping {
                    return;
                }
                if let Some(session) = find(&mut self.sessions, key.0) {
                    fetch.enter(FetchState::Ready, session, &mut self.queues);
                }
            }
            self.queues.lingering.pop_front();
        }
    }

    /// Reads a fetch's records, or marks it ready if there is anything else to report. `released` means that it has
    /// already waited for the throttle.
    fn check(&mut self, cx: &mut Context<'_>, key: FetchKey, released: bool) {
        let (Some(fetch), Some(session)) = (self.parked.get_mut(key), find(&mut self.sessions, key.0)) else {
            return;
        };
        if !fetch.begin_check() {
            return;
        }
        let (follower_id, queues) = (session.follower_id, &mut self.queues);
        let state = cx.partitions.get(key.1);
        let Some((leader, log)) = state.and_then(|it| it.leading(fetch.part.epoch).ok().zip(it.log())) else {
            // The response will carry the error.
            return fetch.enter(FetchState::Ready, session, queues);
        };
        let limit = match leader.has_replica(follower_id) {
            // Followers get records as soon as they are accepted, so they sync in parallel with the leader.
            true => leader.replicated_end(),
            false => leader.high_watermark(),
        };
        if limit <= fetch.part.next {
            let state = match cx.partitions.has_had_tiered()
                && owes_span(cx.store, leader, session, fetch.part.partition)
            {
                true => FetchState::Ready,
                false => state_at_end(cx, (leader, log), follower_id, fetch.state()),
            };
            return fetch.enter(state, session, queues);
        }
        let outside_isr = !leader.waits_for(follower_id.node);
        let is_throttled = outside_isr && is_throttled(cx, leader, fetch.part.partition, follower_id.node);
        if is_throttled && !released && (!queues.throttled.is_empty() || !self.throttle.is_open(cx.now.mono))
        {
            return fetch.enter(FetchState::Throttled, session, queues);
        }
        // While producers are active, catch-up reads are small: new records queue behind them on this connection and at
        // the follower.
        let piece = outside_isr.then(|| cx.store.background_bytes().unwrap_or(usize::MAX));
        let Some(room) = session.room(piece) else {
            return fetch.enter(FetchState::NoRoom, session, queues);
        };
        let allowed = if is_throttled {
            self.throttle.max_read_bytes()
        } else {
            usize::MAX
        };
        let max_bytes = room.min(allowed).min(fetch.part.max_bytes).max(1);
        let horizon = cx.store.horizon_at(log);
        if horizon.clean.max(fetch.part.next) < horizon.purged
            && cx
                .store
                .repairable_range(fetch.part.partition, 0, limit)
                .is_some()
        {
            // The repair may remove tombstones of these records without another change of `purged`.
            fetch.part.error = Some(WireError::Overloaded);
            return fetch.enter(FetchState::Ready, session, queues);
        }
        let cached = cx.store.read_cached(log, fetch.part.next..limit, max_bytes);
        // A backlog takes its whole allowance. Otherwise the next partition would spend its turn on the remainder.
        let has_backlog = cached
            .as_ref()
            .is_some_and(|it| fetch.part.next < it.next && it.next < limit);
        let (bytes, state) = match cached {
            Some(records) => {
                let bytes = len_of(&records.batches);
                if outside_isr {
                    cx.stats.catch_up_bytes.add(bytes as u64);
                }
                let horizon =
                    self.unclean_copies
                        .horizon_for(cx.store, follower_id.node, &fetch.part, horizon);
                (bytes, take_records(fetch, records, horizon))
            }
            None => begin_read(
                cx,
                &fetch.part,
                limit,
                FollowerRead {
                    key,
                    max_bytes,
                    outside_isr,
                    is_throttled,
                    purged: horizon.purged,
                    purgeable: purgeable(horizon),
                },
            ),
        };
        if is_throttled {
            self.throttle.charge(cx.now.mono, bytes);
        }
        let share = if has_backlog { bytes.max(max_bytes) } else { bytes };
        fetch.set_buffered(BufferedBytes::of(share, outside_isr), session);
        fetch.enter(state, session, queues);
    }

    pub(super) fn on_read(
        &mut self,
        cx: &Context<'_>,
        token: u64,
        read: FollowerRead,
        result: Result<ReadBytes, ReadError>,
    ) {
        let bytes = result.as_ref().map_or(0, |records| len_of(&records.batches));
        if read.is_throttled {
            self.throttle.refund(read.max_bytes);
            self.throttle.charge(cx.now.mono, bytes);
        }
        if read.outside_isr {
            cx.stats.catch_up_bytes.add(bytes as u64);
        }
        let fetch = self
            .parked
            .get_mut(read.key)
            .filter(|it| it.state() == FetchState::Reading(token));
        let (Some(fetch), Some(session)) = (fetch, find(&mut self.sessions, read.key.0)) else {
            return;
        };
        fetch.set_buffered(BufferedBytes::of(bytes, read.outside_isr), session);
        let horizon = cx.store.horizon(fetch.part.partition);
        let leader = cx.partitions.get(read.key.1).and_then(Partition::leader);
        let state = match result {
            // Send the high watermark first; the next fetch gets the error. A follower ignores the high watermark of an
            // error response, and serves repair reads only below its own.
            Err(_) if leader.is_some_and(|leader| leader.owes_high_watermark(session.follower_id)) => {
                FetchState::Ready
            }
            Err(error) => {
                fetch.part.error = Some(WireError::from(&error));
                FetchState::Ready
            }
            // Read again: the batches may hold records whose tombstones have since been purged.
            Ok(_) if (horizon.purged, purgeable(horizon)) != (read.purged, read.purgeable) => {
                fetch.set_buffered(BufferedBytes::default(), session);
                fetch.wake(&mut self.queues);
                FetchState::Parked
            }
            Ok(records) => {
                let node = session.follower_id.node;
                let horizon = self
                    .unclean_copies
                    .horizon_for(cx.store, node, &fetch.part, horizon);
                take_records(fetch, records, horizon)
            }
        };
        fetch.enter(state, session, &mut self.queues);
    }

    /// Builds the response to a request that is due, and returns it with the request's call id.
    pub(super) fn next_response(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Option<(u64, Vec<FetchedPartition<BufSlice>>)> {
        let at = self
            .sessions
            .iter()
            .position(|session| session.is_due(cx.now, cx.is_stopping))?;
        let session = &mut self.sessions[at];
        let pending = session.requests.pop_front()?;
        let mut parts = Vec::with_capacity(session.refused.len() + session.ready.len());
        let mut producer_bytes = 0;
        for part in &mut session.refused {
            let state = part.state(cx.partitions);
            producer_bytes += part.add_producers(cx.store, state, producer_bytes);
            parts.push(part.respond(cx.store, state));
        }
        session.refused = Vec::new();
        let mut bytes = 0;
        while bytes <= pending.max_bytes
            && let Some(slot) = session.ready.pop_front()
        {
            let key = (session.id(), slot);
            if let Some(fetch) = self.parked.get_mut(key) {
                bytes += fetch.set_buffered(BufferedBytes::default(), session);
                parts.push(ship(cx, session, slot, &mut fetch.part));
                self.parked.remove(key);
            }
        }
        if session.keeps_spans && cx.partitions.has_had_tiered() {
            add_spans(cx, session, &mut parts);
        }
        if !session.requests.is_empty() {
            self.parked.make_room(session, &mut self.queues);
        }
        self.remove_if_ended(at);
        Some((pending.call, parts))
    }
}

fn owes_span(store: &Store, leader: &Leader, session: &Session, id: PartitionId) -> bool {
    session.keeps_spans
        && leader.has_replica(session.follower_id)
        && store
            .remote_span(id)
            .is_some_and(|it| leader.log_starts.lacks_span(session.follower_id.node, it))
}

/// Puts the spans that the follower lacks in front of a response.
#[inline(never)]
fn add_spans(cx: &mut Context<'_>, session: &Session, parts: &mut Vec<FetchedPartition<BufSlice>>) {
    let answered = parts
        .iter()
        .filter(|it| matches!(it.error, None | Some(WireError::OffsetOutOfRange)));
    let spans = Vec::from_iter(answered.filter_map(|part| {
        let leader = cx.partitions.get_mut(&part.partition)?.leader_mut()?;
        // A log that has to restart may be another one than that which got the last span.
        let is_refused = part.error.is_some() || part.diverging_epoch.is_some();
        let span = cx
            .store
            .remote_span(part.partition)
            .filter(|it| is_refused || leader.log_starts.lacks_span(session.follower_id.node, *it))?;
        leader.log_starts.sent_span(session.follower_id, span);
        Some(SpanUpdate(span).encode(part.partition))
    }));
    parts.splice(..0, spans);
}

fn len_of(pieces: &[BufSlice]) -> usize {
    pieces.iter().map(|piece| piece.len()).sum()
}

/// Whether the rate limit applies to a replica outside the ISR. The cluster's is for moves. The broker's own is for every
/// catch-up that producers do not wait for.
#[cold]
fn is_throttled(cx: &Context<'_>, leader: &Leader, id: PartitionId, node: u32) -> bool {
    if cx.metadata.throttle() == 0 {
        return leader.has_min_isr();
    }
    let is_live = |node| cx.metadata.is_replica_online(node, id);
    let record = cx.metadata.partition(id);
    record.is_some_and(|record| is_optional_copy(cx.now, (leader, record), node, is_live))
}

/// Queues the response to a fetch that is invalid or has diverged.
#[cold]
fn refuse(
    metadata: &MetadataCache,
    state: &Partition,
    session: &mut Session,
    mut part: FetchPart,
    is_probe: bool,
) {
    if is_probe {
        let node = session.follower_id.node;
        let is_awaited = state.leader().is_some_and(|leader| leader.waits_for(node));
        let record = metadata.partition(part.partition);
        if !is_awaited && !record.is_some_and(|record| record.eligible.contains(&node)) {
            part.outcome = FetchOutcome::NoCandidate;
        }
    }
    session.refused.push(part);
}

#[cold]
fn read_epochs(cx: &mut Context<'_>, session: &mut Session, requested: &FetchPartition, of: EpochOf) {
    let waiter = EpochLookupWaiter::Follower {
        session: session.id(),
        requested: requested.clone(),
    };
    let token = cx.store_calls.insert(StoreCall::Epochs(waiter));
    session.comparing.insert(requested.partition, token);
    cx.store
        .read_epochs(cx.now, token, requested.partition, of, &mut cx.out.disk);
}

/// Records a follower's progress, which only a valid fetch shows. Returns whether the high watermark has risen.
fn record_fetch(
    now: Now,
    leader: &mut Leader,
    session: &Session,
    requested: &FetchPartition,
    is_valid: bool,
) -> bool {
    leader
        .log_starts
        .fetched(session.follower_id, requested.offset, is_valid);
    let acceptance = match session.accepts_epochs {
        true => leader.acceptance(requested),
        false => Acceptance::Durable,
    };
    let synced = requested.durable_end.unwrap_or(Offset(0));
    (is_valid || canary::has(Canary::UnmatchedAck))
        && leader.fetched_with(
            now.mono,
            session.follower_id,
            requested.offset,
            synced,
            acceptance,
        )
}

/// The next state of a fetch that has no records to read.
fn state_at_end(
    cx: &Context<'_>,
    (leader, log): (&Leader, LogHandle),
    follower_id: FollowerIdentity,
    state: FetchState,
) -> FetchState {
    let start = cx.store.view_at(log).map_or(Offset(0), |view| view.log_start);
    let lacks_start = start > leader.log_starts.of(follower_id.node) && leader.has_replica(follower_id);
    match state {
        _ if lacks_start => FetchState::Ready,
        _ if !leader.needs_response(follower_id) => FetchState::Parked,
        _ if !leader.has_accepted(follower_id) => FetchState::Ready,
        FetchState::Lingering(_) => state,
        _ => FetchState::Lingering(cx.now.after_ms(WATERMARK_LINGER_MS)),
    }
}

/// Starts a read that needs the disk. Returns the bytes to reserve and the fetch's state.
fn begin_read(
    cx: &mut Context<'_>,
    part: &FetchPart,
    limit: Offset,
    mut read: FollowerRead,
) -> (usize, FetchState) {
    // Reserve only the expected size. Otherwise, with one new record on each of 1,000 partitions, a response would
    // have room for eight partitions, and the follower would write its journal once per eight.
    read.max_bytes = read
        .max_bytes
        .min(expected_bytes(cx.store, part.partition, part.next, limit));
    let token = cx.store_calls.insert(StoreCall::FollowerRead(read));
    let request = ReadRequest {
        token,
        partition: part.partition,
        offset: part.next,
        limit,
        max_bytes: read.max_bytes,
    };
    let class = if read.outside_isr {
        IoClass::CatchUp
    } else {
        IoClass::Journal
    };
    cx.store.read_as(cx.now, class, request, &mut cx.out.disk);
    (read.max_bytes, FetchState::Reading(token))
}

/// Returns the fetch's next state. After an empty read it stays parked until the partition changes.
#[inline]
fn take_records(fetch: &mut ParkedFetch, records: ReadBytes, horizon: Horizon) -> FetchState {
    if records.batches.iter().all(|piece| piece.is_empty()) {
        return FetchState::Parked;
    }
    fetch.part.horizon = horizon;
    fetch.part.next = records.next;
    fetch.part.records = records.batches;
    FetchState::Ready
}

/// Builds one partition of a response. Checks leadership again, because it may have changed since the read.
fn ship(
    cx: &mut Context<'_>,
    session: &Session,
    slot: Slot,
    part: &mut FetchPart,
) -> FetchedPartition<BufSlice> {
    let Some(state) = cx.partitions.get_mut(slot) else {
        return FetchedPartition::failed(part.partition, not_hosted(cx.metadata, part.partition));
    };
    part.error = state.leading(part.epoch).err().or(part.error);
    match state.leader_mut() {
        Some(leader) if part.error.is_none() => record_shipment(cx.store, leader, session, part),
        _ => {
            part.records.clear();
            // The follower fetches again, and gets the producers with that refusal.
            if state.is_tiered() && part.error == Some(WireError::OffsetOutOfRange) {
                part.error = Some(WireError::OffsetNotAvailable);
            }
        }
    }
    cx.stats.fetched_bytes.add(len_of(&part.records) as u64);
    let mut fetched = part.respond(cx.store, Some(&*state));
    if fetched.error.is_none() && state.leader().is_some_and(Leader::withholds_tail) {
        // A follower accepts an empty epoch when the log ends match.
        fetched.log_end = None;
    }
    FetchOutcome::of_records(part.horizon).add_to(&mut fetched);
    fetched
}

/// Records how a response changes the end and the start of the follower's log.
fn record_shipment(store: &Store, leader: &mut Leader, session: &Session, part: &FetchPart) {
    leader.shipped(session.follower_id, part.next);
    let first = part.records.first().and_then(|piece| batch::peek(piece));
    let base = first
        .filter(is_copied_whole)
        .map_or(part.next, |header| header.base_offset);
    leader.log_starts.shipped(session.follower_id, base);
    if !session.reports_starts
        && let Some(view) = store.view(part.partition)
        && view.log_start <= base
    {
        leader.log_starts.implied(session.follower_id, view.log_start);
    }
}
