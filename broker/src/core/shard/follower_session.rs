//! The leader's side of replication: one fetch session per follower connection.
//!
//! A partition's fetch stays parked in the session until there is something to report: records, a new high watermark or
//! log start, or an error. Each request registers more partitions and allows one response. At the end of a loop turn
//! the oldest pending request gets the partitions that are ready, and no others. Idle partitions therefore cost
//! nothing, and no partition waits for another's read.
//!
//! A fetch counts as follower progress only after the divergence check. If the check needs old epochs, the fetch waits
//! until the store has read them and is then checked again.
//!
//! Replicas outside the ISR are throttled, and get at most half of a response.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringfence_engine::batch;
use ringfence_engine::error::ReadError;
use ringfence_engine::io::buf::BufSlice;
use ringfence_engine::scheduler::IoClass;
use ringfence_engine::store::{ReadBytes, ReadRequest};
use ringfence_engine::types::{Now, Offset, PartitionId};

use super::epochs::EpochLookupWaiter;
use super::fetch::{FetchPart, expected_bytes};
use super::partitions::Slot;
use super::replica_fetcher::FETCHES_PER_LAG;
use super::{RunState, Shard, StoreCall};
use crate::core::event::Outbox;
use crate::core::replica::acceptance::{ANNOUNCEMENT, Acceptance};
use crate::core::replica::horizon;
use crate::core::replica::leader::FollowerIdentity;
use crate::core::replica::log_start::{REPORT_EPOCH, is_copied_whole};
use crate::core::replica::throttle::Throttle;
use crate::protocol::error::WireError;
use crate::protocol::native::{Ack, FetchPartition, FetchedPartition};

/// Maximum pending requests per session. One more completes the oldest, so that the follower can send another.
const MAX_PENDING_REQUESTS: usize = 2;

/// A follower's fetch request that has no response yet.
#[derive(Debug)]
pub(super) struct PendingRequest {
    /// The frontend's call id, on this shard.
    pub(super) call: u64,
    /// Monotonic time at which the response is sent even if it is empty.
    pub(super) deadline: u64,
    /// Approximate size limit of the response.
    pub(super) max_bytes: usize,
}

/// A store read for a follower.
#[derive(Debug, Clone, Copy)]
pub(super) struct FollowerRead {
    session: u64,
    slot: Slot,
    max_bytes: usize,
    outside_isr: bool,
    /// The log's `Horizon::purged` when the read began.
    purged: Offset,
}

/// Bytes that reads have returned or reserved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct BufferedBytes {
    all: usize,
    /// The share of replicas outside the ISR.
    outside_isr: usize,
}

impl BufferedBytes {
    fn of(bytes: usize, outside_isr: bool) -> BufferedBytes {
        BufferedBytes {
            all: bytes,
            outside_isr: if outside_isr { bytes } else { 0 },
        }
    }

    fn add(&mut self, other: BufferedBytes) {
        self.all += other.all;
        self.outside_isr += other.outside_isr;
    }

    fn sub(&mut self, other: BufferedBytes) {
        self.all -= other.all;
        self.outside_isr -= other.outside_isr;
    }
}

/// The state of a parked fetch. `Parked` (waiting for the partition to change) is the initial state, and follows an
/// empty read or `NoRoom`. `Throttled` and `NoRoom` follow `Parked` or each other. `Reading` follows those three.
/// `Ready` follows any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FetchState {
    Parked,
    /// Delayed by the throttle.
    Throttled,
    /// The response has no room for its records.
    NoRoom,
    /// A read with this store token is in flight.
    Reading(u64),
    Ready,
}

#[derive(Debug)]
struct ParkedFetch {
    part: FetchPart,
    state: FetchState,
    /// Its share of the session's buffered bytes.
    buffered: BufferedBytes,
}

/// The fetch session of one follower connection.
#[derive(Debug)]
struct FollowerSession {
    follower_id: FollowerIdentity,
    heard_at: u64,
    requests: VecDeque<PendingRequest>,
    /// Parked fetches by partition slot.
    fetches: BTreeMap<Slot, ParkedFetch>,
    /// Slots in the order in which they became ready.
    ready: VecDeque<Slot>,
    /// Fetches whose divergence check waits for old epochs, with the token of the store call.
    comparing: BTreeMap<PartitionId, u64>,
    /// Fetches that are not parked because they get an error or a divergence.
    refused: Vec<FetchPart>,
    /// Slots to check again because their partition changed.
    woken: Vec<Slot>,
    /// Slots to check again, in order, when the response has room.
    no_room: Vec<Slot>,
    buffered: BufferedBytes,
    /// The follower reports its log starts; see [`crate::core::replica::log_start`].
    reports_starts: bool,
    /// See [`crate::core::replica::acceptance`].
    accepts_epochs: bool,
    /// The connection is closed.
    closed: bool,
}

impl FollowerSession {
    fn new(follower_id: FollowerIdentity) -> FollowerSession {
        FollowerSession {
            follower_id,
            heard_at: 0,
            requests: VecDeque::new(),
            fetches: BTreeMap::new(),
            comparing: BTreeMap::new(),
            ready: VecDeque::new(),
            refused: Vec::new(),
            woken: Vec::new(),
            no_room: Vec::new(),
            buffered: BufferedBytes::default(),
            reports_starts: false,
            accepts_epochs: false,
            closed: false,
        }
    }

    /// Drops a partition's parked fetch, which a new one replaces.
    fn forget(&mut self, partition: PartitionId, slot: Slot) {
        self.comparing.remove(&partition);
        if let Some(parked) = self.fetches.remove(&slot) {
            self.buffered.sub(parked.buffered);
            if parked.state == FetchState::Ready {
                self.ready.retain(|other| *other != slot);
            }
        }
    }

    /// Returns how many bytes a read may return now, or `None` if the response has no room.
    fn room(&self, part: &FetchPart, outside_isr: bool) -> Option<usize> {
        let max_bytes = self.requests.back()?.max_bytes;
        let left = max_bytes.saturating_sub(self.buffered.all);
        let left = match outside_isr {
            true => left.min((max_bytes / 2).saturating_sub(self.buffered.outside_isr)),
            false => left,
        };
        (left > 0).then_some(left.min(part.max_bytes).max(1))
    }

    fn is_due(&self, now: Now) -> bool {
        let something = !self.ready.is_empty() || !self.refused.is_empty();
        let late = self
            .requests
            .front()
            .is_some_and(|pending| pending.deadline <= now.mono);
        something || late || self.closed || self.requests.len() > MAX_PENDING_REQUESTS
    }

    /// Removes and returns the partitions of the next response.
    fn take_ready(&mut self, max_bytes: usize) -> Vec<FetchPart> {
        let mut parts = std::mem::take(&mut self.refused);
        let mut bytes = 0;
        while bytes <= max_bytes
            && let Some(slot) = self.ready.pop_front()
        {
            if let Some(parked) = self.fetches.remove(&slot) {
                self.buffered.sub(parked.buffered);
                bytes += parked.buffered.all;
                parts.push(parked.part);
            }
        }
        if !self.requests.is_empty() {
            self.make_room();
        }
        parts
    }

    /// Schedules another check of the fetches that had no room.
    fn make_room(&mut self) {
        for slot in self.no_room.drain(..) {
            if let Some(parked) = self.fetches.get_mut(&slot)
                && parked.state == FetchState::NoRoom
            {
                parked.state = FetchState::Parked;
                self.woken.push(slot);
            }
        }
    }
}

/// One shard's share of a node's rate. A rate of 0 (unlimited) stays 0.
pub(super) fn share_of(rate: u64, shards: u16) -> u64 {
    rate.div_ceil(u64::from(shards.max(1)))
}

/// The follower fetch sessions of a shard.
#[derive(Debug)]
pub(super) struct FollowerSessions {
    by_session: BTreeMap<u64, FollowerSession>,
    throttle: Throttle,
    /// The queue of throttled fetches, as (session, slot).
    throttled: VecDeque<(u64, Slot)>,
    /// (partition, trim task, part) of deletions that wait for the followers' log starts.
    pub(super) parked_deletions: BTreeSet<(PartitionId, u64, u32)>,
}

impl FollowerSessions {
    /// `rate` limits the bytes per second to replicas outside the ISR; 0 is unlimited.
    pub(super) fn new(rate: u64) -> FollowerSessions {
        FollowerSessions {
            by_session: BTreeMap::new(),
            throttle: Throttle::new(rate),
            throttled: VecDeque::new(),
            parked_deletions: BTreeSet::new(),
        }
    }

    /// Monotonic time of the next request deadline or throttle release.
    pub(super) fn next_wake(&self) -> Option<u64> {
        let requests = self
            .by_session
            .values()
            .filter_map(|fetch_session| fetch_session.requests.front());
        let throttled = (!self.throttled.is_empty()).then(|| self.throttle.opens_at());
        requests.map(|pending| pending.deadline).chain(throttled).min()
    }

    /// Takes the (session, slot) of every fetch that needs another check.
    fn take_woken(&mut self) -> Vec<(u64, Slot)> {
        let mut all = Vec::new();
        for (session, fetch_session) in &mut self.by_session {
            all.extend(fetch_session.woken.drain(..).map(|slot| (*session, slot)));
        }
        all
    }

    /// Whether a fetch of a replica outside the ISR must queue for the throttle.
    fn must_wait(&self, now: Now) -> bool {
        !self.throttled.is_empty() || !self.throttle.is_open(now.mono)
    }

    /// Dequeues the next throttled fetch, if the throttle is open.
    fn release(&mut self, now: Now) -> Option<(u64, Slot)> {
        match self.throttle.is_open(now.mono) {
            true => self.throttled.pop_front(),
            false => None,
        }
    }

    /// Changes the state of a fetch that has no read in flight.
    fn enter(&mut self, session: u64, slot: Slot, state: FetchState) {
        let Some(fetch_session) = self.by_session.get_mut(&session) else {
            return;
        };
        let Some(parked) = fetch_session.fetches.get_mut(&slot) else {
            return;
        };
        let before = std::mem::replace(&mut parked.state, state);
        match state {
            FetchState::Ready if before != FetchState::Ready => fetch_session.ready.push_back(slot),
            FetchState::Throttled if before != FetchState::Throttled => {
                self.throttled.push_back((session, slot));
            }
            FetchState::NoRoom if before != FetchState::NoRoom => fetch_session.no_room.push(slot),
            _ => {}
        }
    }

    fn begin_read(&mut self, now: Now, read: FollowerRead, token: u64) {
        if read.outside_isr {
            self.throttle.charge(now.mono, read.max_bytes);
        }
        if let Some(fetch_session) = self.by_session.get_mut(&read.session)
            && let Some(parked) = fetch_session.fetches.get_mut(&read.slot)
        {
            parked.state = FetchState::Reading(token);
            parked.buffered = BufferedBytes::of(read.max_bytes, read.outside_isr);
            fetch_session.buffered.add(parked.buffered);
        }
    }

    /// Schedules a check of every fetch that is parked on this partition.
    pub(super) fn wake(&mut self, slot: Slot) {
        for fetch_session in self.by_session.values_mut() {
            if fetch_session.fetches.contains_key(&slot) {
                fetch_session.woken.push(slot);
            }
        }
    }

    /// Marks a session whose connection has closed.
    pub(super) fn close(&mut self, session: u64) {
        if let Some(fetch_session) = self.by_session.get_mut(&session) {
            fetch_session.closed = true;
        }
    }

    /// Whether the follower is connected and serves consumers. That came in the same release as accepted epochs.
    pub(super) fn serves_consumers(&self, follower_id: FollowerIdentity) -> bool {
        self.by_session
            .get(&follower_id.session)
            .is_some_and(|it| it.accepts_epochs && !it.closed)
    }

    /// The time of the follower's last request, if its session still exists.
    pub(super) fn heard_at(&self, follower_id: FollowerIdentity) -> Option<u64> {
        self.by_session
            .get(&follower_id.session)
            .map(|fetch_session| fetch_session.heard_at)
    }

    /// Records activity on the follower's session.
    pub(super) fn heard(&mut self, now: Now, follower_id: FollowerIdentity) {
        if let Some(fetch_session) = self.by_session.get_mut(&follower_id.session) {
            fetch_session.heard_at = now.mono;
        }
    }
}

impl Shard {
    /// Handles a follower's fetch request.
    pub(super) fn on_follower_fetch(
        &mut self,
        now: Now,
        follower_id: FollowerIdentity,
        mut pending: PendingRequest,
        requested: &[FetchPartition],
        out: &mut Outbox,
    ) {
        let fetch_session = self.follower_sessions.by_session.entry(follower_id.session);
        let fetch_session = fetch_session.or_insert_with(|| FollowerSession::new(follower_id));
        fetch_session.heard_at = now.mono;
        // The follower derived its wait from its own `replica.lag.time.max.ms`, but the leader's value decides ISR
        // membership.
        pending.deadline = pending
            .deadline
            .min(now.after_ms(self.limits.replica_lag_ms / FETCHES_PER_LAG));
        fetch_session.requests.push_back(pending);
        fetch_session.make_room();
        for requested in requested {
            self.register_fetch(now, follower_id, requested, out);
        }
    }

    /// Handles a `FetchAck`: the follower's synced offsets, log start reports or capability announcements.
    pub(super) fn on_acks(
        &mut self,
        now: Now,
        follower_id: FollowerIdentity,
        acks: Vec<Ack>,
        out: &mut Outbox,
    ) {
        if acks.is_empty() || acks == [ANNOUNCEMENT] {
            let fetch_session = self.follower_sessions.by_session.entry(follower_id.session);
            let fetch_session = fetch_session.or_insert_with(|| FollowerSession::new(follower_id));
            fetch_session.reports_starts = true;
            fetch_session.accepts_epochs |= !acks.is_empty();
        }
        for ack in acks {
            let Some(state) = self.partitions.get_mut(&ack.partition) else {
                continue;
            };
            let slot = state.slot();
            let Some(leader) = state.leader_mut() else {
                continue;
            };
            if ack.epoch == REPORT_EPOCH {
                leader.log_starts.reported(follower_id, ack.durable_end);
                self.follower_sessions.wake(slot);
                self.wake_deletions(now, ack.partition, out);
            } else if leader.acked(now.mono, follower_id, ack.epoch, ack.durable_end) {
                self.complete_parked(now, &ack.partition, true, out);
            }
        }
    }

    /// Checks a partition's fetch for divergence, then parks it, rejects it, or waits for old epochs.
    fn register_fetch(
        &mut self,
        now: Now,
        follower_id: FollowerIdentity,
        requested: &FetchPartition,
        out: &mut Outbox,
    ) {
        if let Some(fetch_session) = self.follower_sessions.by_session.get_mut(&follower_id.session)
            && let Some(state) = self.partitions.get(&requested.partition)
        {
            fetch_session.forget(requested.partition, state.slot());
        }
        let part = match FetchPart::validate(
            &self.store,
            self.leading(requested.partition, requested.epoch),
            requested,
        ) {
            Ok(part) => part,
            Err(of) => {
                let waiter = EpochLookupWaiter::Follower {
                    session: follower_id.session,
                    requested: requested.clone(),
                };
                let token = self.read_epochs(now, requested.partition, of, waiter, out);
                if let Some(fetch_session) = self.follower_sessions.by_session.get_mut(&follower_id.session) {
                    fetch_session.comparing.insert(requested.partition, token);
                }
                return;
            }
        };
        let fetch_session = self.follower_sessions.by_session.get(&follower_id.session);
        let mut acceptance = Acceptance::Durable;
        let state = self.partitions.get_mut(&requested.partition);
        if let Some(leader) = state.and_then(|state| state.leader_mut()) {
            leader.log_starts.fetched(follower_id, requested.offset);
            if fetch_session.is_some_and(|fetch_session| fetch_session.accepts_epochs) {
                acceptance = leader.acceptance(requested);
            }
        }
        self.update_follower_state(now, follower_id, &part, acceptance, out);
        let Some(fetch_session) = self.follower_sessions.by_session.get_mut(&follower_id.session) else {
            return;
        };
        let Some(slot) = part.slot else {
            fetch_session.refused.push(part);
            return;
        };
        let parked = ParkedFetch {
            part,
            state: FetchState::Parked,
            buffered: BufferedBytes::default(),
        };
        fetch_session.fetches.insert(slot, parked);
        fetch_session.woken.push(slot);
    }

    /// Resumes a fetch after the store has read, or failed to read, the epochs for its divergence check.
    pub(super) fn on_follower_epochs_read(
        &mut self,
        now: Now,
        token: u64,
        session: u64,
        requested: &FetchPartition,
        result: Result<(), WireError>,
        out: &mut Outbox,
    ) {
        let Some(fetch_session) = self.follower_sessions.by_session.get_mut(&session) else {
            return;
        };
        // A newer fetch may have replaced this one.
        if fetch_session.comparing.get(&requested.partition) != Some(&token) {
            return;
        }
        fetch_session.comparing.remove(&requested.partition);
        match result {
            Ok(()) => {
                let follower_id = fetch_session.follower_id;
                self.register_fetch(now, follower_id, requested, out);
            }
            Err(error) => fetch_session.refused.push(FetchPart::failed(requested, error)),
        }
    }

    /// Applies the controller's throttle rate for replicas outside the ISR. With 0 the node's configured rate applies.
    pub(super) fn throttle(&mut self, granted: u64) {
        self.metadata.set_throttle(granted);
        let rate = if granted > 0 {
            granted
        } else {
            self.limits.catch_up_rate
        };
        let shards = if rate > 0 { self.throttled_shards() } else { 1 };
        self.follower_sessions.throttle.set_rate(share_of(rate, shards));
    }

    /// Divides the node's rate again, because other shards may have started or finished serving catch-up reads.
    pub(super) fn review_throttle(&mut self) {
        self.throttle(self.metadata.throttle());
    }

    /// Counts this shard and the others that lead a partition with a live replica outside the ISR. All shards have the
    /// same metadata, so they agree.
    fn throttled_shards(&self) -> u16 {
        let mut shards = BTreeSet::from([self.id]);
        for topic in self.metadata.topics() {
            for (index, record) in (0..).zip(&topic.partitions) {
                let catches_up =
                    |node| !record.isr.contains(node) && self.metadata.brokers().contains_key(node);
                if record.leader == Some(self.metadata.node().node.0)
                    && record.replicas.iter().any(catches_up)
                {
                    shards.insert(
                        PartitionId {
                            topic: topic.id,
                            index,
                        }
                        .shard(self.metadata.node().shards),
                    );
                }
            }
        }
        shards.len() as u16
    }

    /// Starts reads for followers and sends the responses that are due. Called at the end of each loop turn.
    pub(super) fn pump_follower_sessions(&mut self, now: Now, out: &mut Outbox) {
        loop {
            let moved = self.follower_sessions.take_woken();
            let mut busy = !moved.is_empty();
            for (session, slot) in moved {
                self.check_fetch(now, (session, slot), false, out);
            }
            while let Some(released) = self.follower_sessions.release(now) {
                self.check_fetch(now, released, true, out);
            }
            self.pump(now, out);
            let sessions: Vec<u64> = self.follower_sessions.by_session.keys().copied().collect();
            for session in sessions {
                while self.respond_if_due(now, session, out) {
                    busy = true;
                }
            }
            if !busy {
                return;
            }
        }
    }

    /// Checks a parked fetch: starts a read if there are records, or marks it ready if there is anything else to
    /// report. `released` means that it has already waited for the throttle.
    fn check_fetch(&mut self, now: Now, (session, slot): (u64, Slot), released: bool, out: &mut Outbox) {
        let Some(fetch_session) = self.follower_sessions.by_session.get(&session) else {
            return;
        };
        let waits = |parked: &&ParkedFetch| {
            matches!(
                parked.state,
                FetchState::Parked | FetchState::Throttled | FetchState::NoRoom
            )
        };
        let Some(parked) = fetch_session.fetches.get(&slot).filter(waits) else {
            return;
        };
        let (follower_id, part) = (fetch_session.follower_id, &parked.part);
        let leader = self.leading(part.partition, part.epoch);
        let Some(leader) = leader.ok().and_then(|state| state.leader()) else {
            // The response will carry the error.
            return self.follower_sessions.enter(session, slot, FetchState::Ready);
        };
        let limit = match leader.has_replica(follower_id) {
            // Followers get records as soon as they are accepted, so they sync in parallel with the leader.
            true => leader.accepted_end(),
            false => leader.high_watermark(),
        };
        if limit <= part.next {
            let view = self.store.view(part.partition);
            let moved = view.is_some_and(|view| view.log_start > leader.log_starts.of(follower_id.node));
            if (moved && leader.has_replica(follower_id)) || leader.needs_response(follower_id) {
                self.follower_sessions.enter(session, slot, FetchState::Ready);
            }
            return;
        }
        let outside_isr = !leader.waits_for(follower_id.node);
        if outside_isr && !released && self.follower_sessions.must_wait(now) {
            return self.follower_sessions.enter(session, slot, FetchState::Throttled);
        }
        // While producers are active, catch-up reads are small: new records queue behind them on this connection and at
        // the follower.
        let piece = self
            .store
            .background_bytes()
            .filter(|_| outside_isr)
            .unwrap_or(usize::MAX);
        let room = fetch_session
            .room(part, outside_isr)
            .filter(|_| fetch_session.buffered.outside_isr < piece / 2);
        let Some(room) = room.map(|room| room.min(piece)) else {
            return self.follower_sessions.enter(session, slot, FetchState::NoRoom);
        };
        // Reserve only the expected size. Otherwise, with one new record on each of 1,000 partitions, a response would
        // have room for eight partitions, and the follower would write its journal once per eight.
        let max_bytes = room.min(expected_bytes(&self.store, part.partition, part.next, limit));
        let max_bytes = match outside_isr {
            true => max_bytes.min(self.follower_sessions.throttle.max_read_bytes()),
            false => max_bytes,
        };
        let read = FollowerRead {
            session,
            slot,
            max_bytes,
            outside_isr,
            purged: self.store.horizon(part.partition).purged,
        };
        let request = ReadRequest {
            token: self.store_calls.insert(StoreCall::FollowerRead(read)),
            partition: part.partition,
            offset: part.next,
            limit,
            max_bytes,
        };
        self.follower_sessions.begin_read(now, read, request.token);
        let class = if outside_isr {
            IoClass::CatchUp
        } else {
            IoClass::Journal
        };
        self.store.read_as(now, class, request, &mut out.disk);
    }

    /// Handles a completed read for a follower.
    pub(super) fn on_follower_read(
        &mut self,
        now: Now,
        token: u64,
        read: FollowerRead,
        result: Result<ReadBytes, ReadError>,
    ) {
        let pieces = result.as_ref().map_or(&[][..], |read| &read.batches);
        let bytes: usize = pieces.iter().map(|piece| piece.len()).sum();
        if read.outside_isr {
            self.follower_sessions.throttle.refund(read.max_bytes);
            self.follower_sessions.throttle.charge(now.mono, bytes);
            self.stats.catch_up_bytes.add(bytes as u64);
        }
        let Some(fetch_session) = self.follower_sessions.by_session.get_mut(&read.session) else {
            return;
        };
        let requested = |parked: &&mut ParkedFetch| parked.state == FetchState::Reading(token);
        let Some(parked) = fetch_session.fetches.get_mut(&read.slot).filter(requested) else {
            return;
        };
        fetch_session.buffered.sub(parked.buffered);
        parked.buffered = BufferedBytes::of(bytes, read.outside_isr);
        fetch_session.buffered.add(parked.buffered);
        // After an empty read the fetch stays parked until the partition changes.
        parked.state = FetchState::Parked;
        let horizon = self.store.horizon(parked.part.partition);
        let state = self.partitions.get(&parked.part.partition);
        let leader = state.and_then(|state| state.leader());
        match result {
            // Send the high watermark first; the next fetch gets the error. A follower ignores the high watermark of an
            // error response, and serves repair reads only below its own.
            Err(_) if leader.is_some_and(|leader| leader.owes_high_watermark(fetch_session.follower_id)) => {}
            Err(error) => parked.part.error = Some(WireError::from(&error)),
            Ok(_) if bytes == 0 => return,
            // Read again: the batches may hold records whose tombstones have since been purged.
            Ok(_) if horizon.purged != read.purged => return fetch_session.woken.push(read.slot),
            Ok(read) => {
                parked.part.horizon = horizon;
                parked.part.next = read.next;
                parked.part.records = read.batches;
            }
        }
        self.follower_sessions
            .enter(read.session, read.slot, FetchState::Ready);
    }

    /// Responds to a session's oldest request if it is due. Returns whether a response was sent.
    fn respond_if_due(&mut self, now: Now, session: u64, out: &mut Outbox) -> bool {
        let stopping = self.run_state != RunState::Running;
        let Some(fetch_session) = self.follower_sessions.by_session.get_mut(&session) else {
            return false;
        };
        if !stopping && !fetch_session.is_due(now) {
            return false;
        }
        let Some(pending) = fetch_session.requests.pop_front() else {
            if fetch_session.closed {
                self.follower_sessions.by_session.remove(&session);
            }
            return false;
        };
        let (follower_id, parts) = (
            fetch_session.follower_id,
            fetch_session.take_ready(pending.max_bytes),
        );
        let responses = parts
            .into_iter()
            .map(|part| self.response_part(follower_id, part))
            .collect();
        self.with_frontend(now, out, |frontend, cx| {
            frontend.respond_to_follower(cx, pending.call, responses);
        });
        true
    }

    /// Records how a response changes the follower's log start.
    fn note_shipped_start(&mut self, follower_id: FollowerIdentity, part: &FetchPart) {
        let state = self.partitions.get_mut(&part.partition);
        let Some(leader) = state.and_then(|state| state.leader_mut()) else {
            return;
        };
        let first = part.records.first().and_then(|piece| batch::peek(piece));
        let first = first.filter(is_copied_whole);
        let base = first.map_or(part.next, |header| header.base_offset);
        leader.log_starts.shipped(follower_id, base);
        let fetch_session = self.follower_sessions.by_session.get(&follower_id.session);
        if fetch_session.is_some_and(|fetch_session| !fetch_session.reports_starts)
            && let Some(view) = self.store.view(part.partition)
            && view.log_start <= base
        {
            leader.log_starts.implied(follower_id, view.log_start);
        }
    }

    /// Builds one partition of a response. Checks leadership again, because it may have changed since the read.
    fn response_part(
        &mut self,
        follower_id: FollowerIdentity,
        mut part: FetchPart,
    ) -> FetchedPartition<BufSlice> {
        if part.slot.is_some() {
            if let Err(error) = self.leading(part.partition, part.epoch) {
                part.error = Some(error);
            }
            let state = self.partitions.get_mut(&part.partition);
            match state.and_then(|state| state.leader_mut()) {
                Some(leader) if part.error.is_none() => {
                    leader.shipped(follower_id, part.next);
                    self.note_shipped_start(follower_id, &part);
                }
                _ => part.records.clear(),
            }
        }
        let bytes: usize = part.records.iter().map(|piece| piece.len()).sum();
        self.stats.fetched_bytes.add(bytes as u64);
        let source = part.horizon;
        let mut fetched = part.respond(&self.store, part.state(&self.partitions));
        horizon::put_for_follower(&mut fetched, source);
        fetched
    }
}

#[cfg(test)]
mod tests {
    use ringfence_engine::types::Offset;

    use super::*;

    /// While the follower is frozen, every append checks its parked fetch again.
    #[test]
    fn a_fetch_without_room_is_remembered_once() {
        let follower_id = FollowerIdentity {
            node: 2,
            generation: 1,
            session: 9,
        };
        let requested = FetchPartition {
            partition: PartitionId::default(),
            epoch: None,
            offset: Offset(0),
            max_bytes: 1,
            last_fetched_epoch: None,
            durable_end: None,
        };
        let mut fetch_session = FollowerSession::new(follower_id);
        for slot in [3, 1].map(Slot::at) {
            let parked = ParkedFetch {
                part: FetchPart::failed(&requested, WireError::OffsetOutOfRange),
                state: FetchState::Parked,
                buffered: BufferedBytes::default(),
            };
            fetch_session.fetches.insert(slot, parked);
        }
        let mut follower_sessions = FollowerSessions::new(0);
        follower_sessions.by_session.insert(9, fetch_session);
        for _ in 0..100 {
            follower_sessions.enter(9, 3, FetchState::NoRoom);
            follower_sessions.enter(9, 1, FetchState::NoRoom);
        }
        let fetch_session = follower_sessions.by_session.get_mut(&9).unwrap();
        assert_eq!(fetch_session.no_room, [3, 1]);
        fetch_session.make_room();
        assert_eq!(
            (&fetch_session.no_room[..], &fetch_session.woken[..]),
            (&[][..], &[3, 1][..])
        );
        follower_sessions.enter(9, 3, FetchState::NoRoom);
        assert_eq!(follower_sessions.by_session[&9].no_room, [3]);
    }
}
