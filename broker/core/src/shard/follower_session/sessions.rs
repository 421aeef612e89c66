//! Parks the followers' fetches, reads their records and builds their responses and pushes.

use std::collections::BTreeSet;

use crate::frontend::PushTarget;
use ringfence_engine::error::ReadError;
use ringfence_engine::formats::epochs::EpochOf;
use ringfence_engine::io::ConnId;
use ringfence_engine::io::scheduler::IoClass;
use ringfence_engine::partition::compaction::Horizon;
use ringfence_engine::store::{LogHandle, ReadBytes, ReadRequest};
use ringfence_protocol::native::FetchPartition;
use ringfence_protocol::native::push::{Push, Registration};
use ringfence_protocol::native::replication::{FetchOutcome, FollowerFetch, Shipment};

use super::parked::{FetchKey, FetchState, ParkedFetch, ParkedFetches, Queues};
use super::session::{BufferedBytes, PUSH_BYTES, Session};
use super::shipment::{len_of, may_stream, must_send_starts, ship, ship_open, span_before};
use super::unclean_copies::{UncleanCopies, purgeable};
use super::window::Window;
use super::{Context, PendingRequest};
use crate::limits::tuning::Threshold;
use crate::metadata_cache::MetadataCache;
use crate::replica::acceptance::Acceptance;
use crate::replica::leader::{FollowerIdentity, Leader};
use crate::replica::moves::is_optional_copy;
use crate::replica::throttle::Throttle;
use crate::shard::StoreCall;
use crate::shard::epochs::EpochLookupWaiter;
use crate::shard::fetch::{FetchPart, expected_bytes};
use crate::shard::partition::Partition;
use crate::shard::partitions::{Slot, not_hosted};
use crate::{BufSlice, Canary, MonoTime, NodeId, Now, Offset, PartitionId, WireError};

/// How long a new high watermark waits for records to travel with. That saves a busy partition every second message.
const WATERMARK_LINGER_MS: u64 = 1;

/// A read for a follower that waits for the disk.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) struct FollowerRead {
    key: FetchKey,
    max_bytes: usize,
    outside_isr: bool,
    /// No commit waits for these records.
    is_catch_up: bool,
    is_throttled: bool,
    /// The log's `Horizon::purged` when the read began.
    purged: Offset,
    /// The same for [`purgeable`].
    purgeable: Offset,
}

/// The follower fetch sessions of a shard.
#[derive(Debug)]
pub(in crate::shard) struct FollowerSessions {
    /// Sorted by id.
    sessions: Vec<Session>,
    parked: ParkedFetches,
    queues: Queues,
    unclean_copies: UncleanCopies,
    throttle: Throttle,
    /// Empty between two pushes.
    push: Push,
    /// (partition, trim task, part) of deletions that wait for the followers' log starts.
    pub(in crate::shard) parked_deletions: BTreeSet<(PartitionId, u64, u32)>,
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
    pub(in crate::shard) fn new(rate: u64) -> FollowerSessions {
        FollowerSessions {
            sessions: Vec::new(),
            parked: ParkedFetches::default(),
            queues: Queues::default(),
            unclean_copies: UncleanCopies::default(),
            throttle: Throttle::new(rate),
            push: Push::default(),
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
    pub(in crate::shard) fn next_wake(&self) -> Option<MonoTime> {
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
    pub(in crate::shard) fn wake(&mut self, slot: Slot) {
        self.parked.wake(slot, &mut self.queues);
    }

    /// Ends a session whose connection has closed, once its requests have their responses.
    pub(in crate::shard) fn close(&mut self, id: u64) {
        if let Some(at) = position(&self.sessions, id) {
            self.sessions[at].closed = true;
            self.remove_if_ended(at);
        }
    }

    fn remove_if_ended(&mut self, at: usize) {
        if self.sessions[at].closed && self.sessions[at].requests.is_empty() {
            let id = self.sessions.remove(at).id();
            self.parked.remove_session(id);
            self.resize_windows();
            self.queues.woken.retain(|key| key.0 != id);
            self.queues.throttled.retain(|key| key.0 != id);
            self.queues.lingering.retain(|(_, key)| key.0 != id);
        }
    }

    fn of(&self, follower_id: FollowerIdentity) -> Option<&Session> {
        self.sessions.get(position(&self.sessions, follower_id.session)?)
    }

    pub(in crate::shard) fn is_connected(&self, follower_id: FollowerIdentity) -> bool {
        self.of(follower_id).is_some_and(|it| !it.closed)
    }

    /// The time of the follower's last request, if its session still exists.
    pub(in crate::shard) fn heard_at(&self, follower_id: FollowerIdentity) -> Option<MonoTime> {
        self.of(follower_id).map(|session| session.heard_at)
    }

    /// Records activity on the follower's session.
    pub(in crate::shard) fn heard(&mut self, now: Now, follower_id: FollowerIdentity) {
        if let Some(session) = find(&mut self.sessions, follower_id.session) {
            session.heard_at = now.instant();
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

    pub(super) fn on_window(&mut self, follower_id: FollowerIdentity, target: PushTarget, window: Window) {
        let at = self.open(follower_id);
        self.sessions[at].target = Some(target);
        self.sessions[at].window.get_or_insert(window);
        self.resize_windows();
    }

    fn resize_windows(&mut self) {
        let count = self.sessions.iter().filter(|it| it.window.is_some()).count();
        for session in &mut self.sessions {
            let windows = session.window.iter_mut().chain(&mut session.catch_up_window);
            windows.for_each(|window| window.resize(count));
        }
    }

    /// The first credit of a session opens its window for catching up.
    pub(super) fn on_catch_up_credit(
        &mut self,
        now: Now,
        id: u64,
        bytes: usize,
        window: impl FnOnce() -> Window,
    ) {
        let Some(session) = find(&mut self.sessions, id).filter(|it| it.window.is_some()) else {
            return;
        };
        match &mut session.catch_up_window {
            Some(window) => {
                window.on_credit(now.instant(), bytes);
                self.parked.make_room(session, &mut self.queues);
            }
            None => {
                session.catch_up_window = Some(window());
                self.parked.make_room(session, &mut self.queues);
                self.resize_windows();
            }
        }
    }

    pub(super) fn on_credit(&mut self, now: Now, id: u64, bytes: usize) {
        if let Some(session) = find(&mut self.sessions, id)
            && let Some(window) = &mut session.window
        {
            window.on_credit(now.instant(), bytes);
            self.parked.make_room(session, &mut self.queues);
        }
    }

    /// Ends an open fetch that the follower has given up, unless a newer one has replaced it.
    pub(super) fn on_dropped(&mut self, key: FetchKey, registration: Registration) {
        if let Some(session) = find(&mut self.sessions, key.0)
            && self
                .parked
                .get_mut(key)
                .is_some_and(|it| it.is_registered_as(registration))
        {
            self.parked.cancel(session, key.1);
            self.parked.make_room(session, &mut self.queues);
        }
        self.wake(key.1);
    }

    pub(super) fn on_starts_reported(&mut self, key: FetchKey) {
        if let Some(fetch) = self.parked.get_mut(key) {
            fetch.awaits_starts = false;
        }
        self.wake(key.1);
    }

    pub(super) fn on_request(&mut self, now: Now, follower_id: FollowerIdentity, pending: PendingRequest) {
        let at = self.open(follower_id);
        let session = &mut self.sessions[at];
        session.heard_at = now.instant();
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
        registration: Option<Registration>,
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
        self.parked.cancel(session, slot);
        let leading = state.leading(requested.epoch).map(|_| &*state);
        let part = match FetchPart::validate(cx.store, leading, requested) {
            Ok(part) => part,
            Err(of) => {
                read_epochs(cx, session, requested, of);
                return None;
            }
        };
        let is_valid = part.slot.is_some();
        let is_probe = requested.offset == FollowerFetch::OUT_OF_RANGE;
        let registration = registration.filter(|_| session.window.is_some());
        if is_valid {
            self.parked.park((id, slot), part, registration, &mut self.queues);
        } else {
            refuse(cx.metadata, state, session, part, is_probe);
        }
        let leader = state.leader_mut()?;
        let was_waiting = leader.awaits_confirmation();
        if is_probe {
            leader.on_probe(cx.now.instant());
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
            && self.throttle.is_open(cx.now.instant())
            && let Some(key) = self.queues.throttled.pop_front()
        {
            self.check(cx, key, true);
        }
        while let Some((until, key)) = self.queues.lingering.front().copied() {
            if let Some(fetch) = self.parked.get_mut(key)
                && fetch.state() == FetchState::Lingering(until)
            {
                if until > cx.now.instant() && !cx.is_stopping {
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
        if fetch.is_empty_response() && has_first_records(cx, key.1, session.follower_id, fetch.part.next) {
            fetch.withdraw(session);
        }
        if !fetch.begin_check() {
            return;
        }
        let (follower_id, queues) = (session.follower_id, &mut self.queues);
        let state = cx.partitions.get(key.1);
        let Some((leader, log)) = state.and_then(|it| it.leading(fetch.part.epoch).ok().zip(it.log())) else {
            // The response will carry the error.
            return fetch.enter(FetchState::Ready, session, queues);
        };
        let limit = if leader.has_replica(follower_id) {
            // Followers get records as soon as they are accepted, so they sync in parallel with the leader.
            leader.replicated_end()
        } else {
            leader.high_watermark()
        };
        let (next, outside_isr) = (fetch.part.next, !leader.holds_commits(follower_id.node));
        let may_stream = || may_stream(leader, follower_id, next);
        let is_pushed = fetch.choose_delivery(may_stream);
        if limit <= fetch.part.next {
            let state = state_at_end(cx, (leader, log), session, fetch);
            return fetch.enter(state, session, queues);
        }
        if is_pushed && outside_isr && !may_stream() {
            // The last part needs no credit. The follower catches up with ordinary fetches.
            return fetch.enter(FetchState::Ready, session, queues);
        }
        let is_throttled = outside_isr && is_throttled(cx, leader, fetch.part.partition, follower_id.node);
        if is_throttled
            && !released
            && (!queues.throttled.is_empty() || !self.throttle.is_open(cx.now.instant()))
        {
            return fetch.enter(FetchState::Throttled, session, queues);
        }
        // A follower that has been sent all that is committed may be proposed for the ISR at any time.
        let is_catch_up = outside_isr && (!is_pushed || next < leader.high_watermark());
        let room = match is_pushed {
            true if is_catch_up => session.room_to_catch_up(cx.store.background_bytes()),
            true => session.room_to_push(|| cx.store.bytes_between(fetch.part.partition, next, limit)),
            false => session.room(outside_isr.then(|| cx.store.background_bytes().unwrap_or(usize::MAX))),
        };
        let Some(mut room) = room else {
            cx.metadata.tuning().count_if(Threshold::WindowBytes, is_pushed);
            return fetch.enter(FetchState::NoRoom, session, queues);
        };
        if is_throttled {
            room = room.min(self.throttle.max_read_bytes());
        }
        let horizon = cx.store.horizon_at(log);
        if awaits_repair(cx, &fetch.part, horizon, limit) {
            fetch.part.error = Some(WireError::Overloaded);
            return fetch.enter(FetchState::Ready, session, queues);
        }
        let read = FollowerRead {
            key,
            max_bytes: room.min(fetch.part.max_bytes).max(1),
            outside_isr,
            is_catch_up,
            is_throttled,
            purged: horizon.purged,
            purgeable: purgeable(horizon),
        };
        let copies = &mut self.unclean_copies;
        let (bytes, state) = read_records(cx, session, fetch, copies, (log, limit, horizon), read);
        if is_throttled {
            self.throttle.charge(cx.now.instant(), bytes);
        }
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
            self.throttle.charge(cx.now.instant(), bytes);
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
        fetch.set_buffered(BufferedBytes::of(bytes, read.is_catch_up), session);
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
    pub(super) fn next_response(&mut self, cx: &mut Context<'_>) -> Option<(u64, Shipment<BufSlice>)> {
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
                bytes += fetch.set_buffered(BufferedBytes::default(), session).all;
                parts.push(ship(cx, session, slot, &mut fetch.part));
                self.parked.remove(key);
            }
        }
        let mut spans = Vec::new();
        if cx.partitions.has_had_tiered() {
            spans.extend(parts.iter().filter_map(|part| span_before(cx, session, part)));
        }
        if !session.requests.is_empty() || (bytes > 0 && session.window.is_some()) {
            self.parked.make_room(session, &mut self.queues);
        }
        self.remove_if_ended(at);
        Some((pending.call, Shipment { spans, parts }))
    }

    /// Builds a push of the open fetches that are ready, and returns it with its connection.
    pub(super) fn next_push(&mut self, cx: &mut Context<'_>) -> Option<(ConnId, Vec<BufSlice>)> {
        let session = self.sessions.iter_mut().find(|it| !it.ready_to_push.is_empty())?;
        let mut bytes = BufferedBytes::default();
        while bytes.all < PUSH_BYTES
            && let Some(slot) = session.ready_to_push.pop_front()
        {
            let key = (session.id(), slot);
            let Some(fetch) = self.parked.get_mut(key) else {
                continue;
            };
            let buffered = fetch.set_buffered(BufferedBytes::default(), session);
            let mut part = ship_open(cx, session, slot, fetch, &mut self.queues);
            part.header.is_catch_up = buffered.catch_up > 0;
            if part.header.is_last {
                self.parked.remove(key);
            }
            if cx.partitions.has_had_tiered() {
                self.push.spans.extend(span_before(cx, session, &part.fetched));
            }
            bytes.add(BufferedBytes::of(part.credit(), part.header.is_catch_up));
            self.push.parts.push(part);
        }
        let (window, target) = session
            .window
            .as_mut()
            .zip(session.target)
            .expect("a fetch stays open only with a window");
        window.on_pushed(cx.now.instant(), bytes.all - bytes.catch_up);
        if let Some(window) = session.catch_up_window.as_mut().filter(|_| bytes.catch_up > 0) {
            window.on_backlog_pushed(cx.now.instant(), bytes.catch_up, cx.stats.produced_bytes.get());
        }
        if session.ready_to_push.is_empty() {
            self.parked.make_room(session, &mut self.queues);
        }
        Some((target.conn, self.push.encode(target.protocol)))
    }
}

/// Whether the rate limit applies to a replica outside the ISR. The cluster's is for moves. The broker's own is for every
/// catch-up that producers do not wait for.
#[cold]
fn is_throttled(cx: &Context<'_>, leader: &Leader, id: PartitionId, node: NodeId) -> bool {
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
    let acceptance = if Canary::FollowersSkipEmptyEpochs.is_on() {
        Acceptance::Durable
    } else {
        leader.acceptance(requested)
    };
    let synced = requested.durable_end.unwrap_or(Offset(0));
    (is_valid || Canary::UnmatchedAck.is_on())
        && leader.fetched_with(
            now.instant(),
            session.follower_id,
            requested.offset,
            synced,
            acceptance,
        )
}

/// Whether writes have followed a handover. A response without them would cost their commit a round trip.
fn has_first_records(cx: &Context<'_>, slot: Slot, follower_id: FollowerIdentity, next: Offset) -> bool {
    let leader = cx.partitions.get(slot).and_then(Partition::leader);
    leader.is_some_and(|it| {
        it.expects_writes()
            && it.has_replica(follower_id)
            && !it.has_accepted(follower_id)
            && next < it.replicated_end()
    })
}

/// The next state of a fetch that has no records to read.
fn state_at_end(
    cx: &Context<'_>,
    (leader, log): (&Leader, LogHandle),
    session: &Session,
    fetch: &ParkedFetch,
) -> FetchState {
    let (follower_id, state) = (session.follower_id, fetch.state());
    let start = cx.store.view_at(log).map_or(Offset(0), |view| view.log_start);
    match state {
        _ if must_send_starts(cx, leader, session, fetch, start) => FetchState::Ready,
        _ if !leader.needs_response(follower_id) => FetchState::Parked,
        // The first record of an epoch spares the follower a round trip for accepting it.
        _ if !leader.has_accepted(follower_id) && !leader.expects_writes() => FetchState::Ready,
        FetchState::Lingering(_) => state,
        _ => FetchState::Lingering(cx.now.instant().after_ms(WATERMARK_LINGER_MS)),
    }
}

/// Whether a repair may remove tombstones of the records below `limit` without another change of `purged`.
#[inline]
fn awaits_repair(cx: &Context<'_>, part: &FetchPart, horizon: Horizon, limit: Offset) -> bool {
    horizon.clean.max(part.next) < horizon.purged
        && cx.store.repairable_range(part.partition, 0, limit).is_some()
}

/// Takes the records below `limit` from memory, or begins to read them. Returns their bytes and the fetch's next state.
#[inline]
fn read_records(
    cx: &mut Context<'_>,
    session: &mut Session,
    fetch: &mut ParkedFetch,
    unclean_copies: &mut UncleanCopies,
    (log, limit, horizon): (LogHandle, Offset, Horizon),
    read: FollowerRead,
) -> (usize, FetchState) {
    let Some(records) = cx.store.read_cached(log, fetch.part.next..limit, read.max_bytes) else {
        let (bytes, state) = begin_read(cx, &fetch.part, limit, read);
        fetch.set_buffered(BufferedBytes::of(bytes, read.is_catch_up), session);
        return (bytes, state);
    };
    let bytes = len_of(&records.batches);
    if read.outside_isr {
        cx.stats.catch_up_bytes.add(bytes as u64);
    }
    // A backlog takes its whole allowance. Otherwise the next partition would spend its turn on the remainder.
    let has_backlog = fetch.part.next < records.next && records.next < limit;
    let share = if has_backlog { bytes.max(read.max_bytes) } else { bytes };
    fetch.set_buffered(BufferedBytes::of(share, read.is_catch_up), session);
    let horizon = unclean_copies.horizon_for(cx.store, session.follower_id.node, &fetch.part, horizon);
    (bytes, take_records(fetch, records, horizon))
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
    let class = if read.is_catch_up { IoClass::CatchUp } else { IoClass::Journal };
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
