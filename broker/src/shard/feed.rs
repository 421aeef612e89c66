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

use super::epochs::Curious;
use super::fetch::FetchPart;
use super::follow::WORDS_PER_LAG;
use super::{Life, Shard, StoreCall};
use crate::error::WireError;
use crate::event::Outbox;
use crate::native::{Ack, FetchPartition, FetchedPartition};
use crate::replica::acceptance::{ANNOUNCEMENT, Acceptance};
use crate::replica::horizon;
use crate::replica::leader::Asker;
use crate::replica::log_start::{REPORT_EPOCH, is_copied_whole};
use crate::replica::throttle::Throttle;

/// Maximum pending requests per session. One more completes the oldest, so that the follower can send another.
const PLACES: usize = 2;

/// A follower's fetch request that has no response yet.
#[derive(Debug)]
pub(super) struct Place {
    /// The frontend's call id, on this shard.
    pub(super) call: u64,
    /// Monotonic time at which the response is sent even if it is empty.
    pub(super) deadline: u64,
    /// Approximate size limit of the response.
    pub(super) max_bytes: usize,
}

/// A store read for a follower.
#[derive(Debug, Clone, Copy)]
pub(super) struct FeedRead {
    session: u64,
    slot: u32,
    max_bytes: usize,
    outside: bool,
    /// The log's `Horizon::purged` when the read began.
    purged: Offset,
}

/// Bytes that reads have returned or reserved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Weight {
    all: usize,
    /// The share of replicas outside the ISR.
    outside: usize,
}

impl Weight {
    fn of(bytes: usize, outside: bool) -> Weight {
        Weight {
            all: bytes,
            outside: if outside { bytes } else { 0 },
        }
    }

    fn add(&mut self, other: Weight) {
        self.all += other.all;
        self.outside += other.outside;
    }

    fn sub(&mut self, other: Weight) {
        self.all -= other.all;
        self.outside -= other.outside;
    }
}

/// The state of a parked fetch. `Standing` (waiting for the partition to change) is the initial state, and follows an
/// empty read or `Crowded`. `Held` and `Crowded` follow `Standing` or each other. `Reading` follows those three.
/// `Ready` follows any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Standing,
    /// Delayed by the throttle.
    Held,
    /// The response has no room for its records.
    Crowded,
    /// A read with this store token is in flight.
    Reading(u64),
    Ready,
}

#[derive(Debug)]
struct Question {
    part: FetchPart,
    state: State,
    /// Its share of the session's buffered bytes.
    weight: Weight,
}

/// The fetch session of one follower connection.
#[derive(Debug)]
struct Feed {
    asker: Asker,
    heard_at: u64,
    places: VecDeque<Place>,
    /// Parked fetches by partition slot.
    questions: BTreeMap<u32, Question>,
    /// Slots in the order in which they became ready.
    ready: VecDeque<u32>,
    /// Fetches whose divergence check waits for old epochs, with the token of the store call.
    comparing: BTreeMap<PartitionId, u64>,
    /// Fetches that are not parked because they get an error or a divergence.
    refused: Vec<FetchPart>,
    /// Slots to check again because their partition changed.
    moved: Vec<u32>,
    /// Slots to check again, in order, when the response has room.
    crowded: Vec<u32>,
    weight: Weight,
    /// The follower reports its log starts; see [`crate::replica::log_start`].
    reports_starts: bool,
    /// See [`crate::replica::acceptance`].
    accepts_epochs: bool,
    /// The connection is closed.
    closed: bool,
}

impl Feed {
    fn new(asker: Asker) -> Feed {
        Feed {
            asker,
            heard_at: 0,
            places: VecDeque::new(),
            questions: BTreeMap::new(),
            comparing: BTreeMap::new(),
            ready: VecDeque::new(),
            refused: Vec::new(),
            moved: Vec::new(),
            crowded: Vec::new(),
            weight: Weight::default(),
            reports_starts: false,
            accepts_epochs: false,
            closed: false,
        }
    }

    /// Drops a partition's parked fetch, which a new one replaces.
    fn forget(&mut self, partition: PartitionId, slot: u32) {
        self.comparing.remove(&partition);
        if let Some(question) = self.questions.remove(&slot) {
            self.weight.sub(question.weight);
            if question.state == State::Ready {
                self.ready.retain(|other| *other != slot);
            }
        }
    }

    /// Returns how many bytes a read may return now, or `None` if the response has no room.
    fn room(&self, part: &FetchPart, outside: bool) -> Option<usize> {
        let most = self.places.back()?.max_bytes;
        let left = most.saturating_sub(self.weight.all);
        let left = match outside {
            true => left.min((most / 2).saturating_sub(self.weight.outside)),
            false => left,
        };
        (left > 0).then_some(left.min(part.max_bytes).max(1))
    }

    fn is_due(&self, now: Now) -> bool {
        let something = !self.ready.is_empty() || !self.refused.is_empty();
        let late = self
            .places
            .front()
            .is_some_and(|place| place.deadline <= now.mono);
        something || late || self.closed || self.places.len() > PLACES
    }

    /// Removes and returns the partitions of the next response.
    fn take_ready(&mut self, max_bytes: usize) -> Vec<FetchPart> {
        let mut parts = std::mem::take(&mut self.refused);
        let mut bytes = 0;
        while bytes <= max_bytes
            && let Some(slot) = self.ready.pop_front()
        {
            if let Some(question) = self.questions.remove(&slot) {
                self.weight.sub(question.weight);
                bytes += question.weight.all;
                parts.push(question.part);
            }
        }
        if !self.places.is_empty() {
            self.make_room();
        }
        parts
    }

    /// Schedules another check of the fetches that had no room.
    fn make_room(&mut self) {
        for slot in self.crowded.drain(..) {
            if let Some(question) = self.questions.get_mut(&slot)
                && question.state == State::Crowded
            {
                question.state = State::Standing;
                self.moved.push(slot);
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
pub(super) struct Feeds {
    by_session: BTreeMap<u64, Feed>,
    throttle: Throttle,
    /// The queue of throttled fetches, as (session, slot).
    held: VecDeque<(u64, u32)>,
    /// (partition, trim task, part) of deletions that wait for the followers' log starts.
    pub(super) parked_trims: BTreeSet<(PartitionId, u64, u32)>,
}

impl Feeds {
    /// `rate` limits the bytes per second to replicas outside the ISR; 0 is unlimited.
    pub(super) fn new(rate: u64) -> Feeds {
        Feeds {
            by_session: BTreeMap::new(),
            throttle: Throttle::new(rate),
            held: VecDeque::new(),
            parked_trims: BTreeSet::new(),
        }
    }

    /// Monotonic time of the next request deadline or throttle release.
    pub(super) fn next_wake(&self) -> Option<u64> {
        let places = self.by_session.values().filter_map(|feed| feed.places.front());
        let held = (!self.held.is_empty()).then(|| self.throttle.opens_at());
        places.map(|place| place.deadline).chain(held).min()
    }

    /// Takes the (session, slot) of every fetch that needs another check.
    fn take_moved(&mut self) -> Vec<(u64, u32)> {
        let mut all = Vec::new();
        for (session, feed) in &mut self.by_session {
            all.extend(feed.moved.drain(..).map(|slot| (*session, slot)));
        }
        all
    }

    /// Whether a fetch of a replica outside the ISR must queue for the throttle.
    fn must_wait(&self, now: Now) -> bool {
        !self.held.is_empty() || !self.throttle.is_open(now.mono)
    }

    /// Dequeues the next throttled fetch, if the throttle is open.
    fn release(&mut self, now: Now) -> Option<(u64, u32)> {
        match self.throttle.is_open(now.mono) {
            true => self.held.pop_front(),
            false => None,
        }
    }

    /// Changes the state of a fetch that has no read in flight.
    fn enter(&mut self, session: u64, slot: u32, state: State) {
        let Some(feed) = self.by_session.get_mut(&session) else {
            return;
        };
        let Some(question) = feed.questions.get_mut(&slot) else {
            return;
        };
        let before = std::mem::replace(&mut question.state, state);
        match state {
            State::Ready if before != State::Ready => feed.ready.push_back(slot),
            State::Held if before != State::Held => self.held.push_back((session, slot)),
            State::Crowded if before != State::Crowded => feed.crowded.push(slot),
            _ => {}
        }
    }

    fn begin_read(&mut self, now: Now, read: FeedRead, token: u64) {
        if read.outside {
            self.throttle.spend(now.mono, read.max_bytes);
        }
        if let Some(feed) = self.by_session.get_mut(&read.session)
            && let Some(question) = feed.questions.get_mut(&read.slot)
        {
            question.state = State::Reading(token);
            question.weight = Weight::of(read.max_bytes, read.outside);
            feed.weight.add(question.weight);
        }
    }

    /// Schedules a check of every fetch that is parked on this partition.
    pub(super) fn moved(&mut self, slot: u32) {
        for feed in self.by_session.values_mut() {
            if feed.questions.contains_key(&slot) {
                feed.moved.push(slot);
            }
        }
    }

    /// Marks a session whose connection has closed.
    pub(super) fn close(&mut self, session: u64) {
        if let Some(feed) = self.by_session.get_mut(&session) {
            feed.closed = true;
        }
    }

    /// The time of the follower's last request, if its session still exists.
    pub(super) fn heard_at(&self, asker: Asker) -> Option<u64> {
        self.by_session.get(&asker.session).map(|feed| feed.heard_at)
    }

    /// Records activity on the follower's session.
    pub(super) fn heard(&mut self, now: Now, asker: Asker) {
        if let Some(feed) = self.by_session.get_mut(&asker.session) {
            feed.heard_at = now.mono;
        }
    }
}

impl Shard {
    /// Handles a follower's fetch request.
    pub(super) fn begin_feed(
        &mut self,
        now: Now,
        asker: Asker,
        mut place: Place,
        asked: &[FetchPartition],
        out: &mut Outbox,
    ) {
        let feed = self.feeds.by_session.entry(asker.session);
        let feed = feed.or_insert_with(|| Feed::new(asker));
        feed.heard_at = now.mono;
        // The follower derived its wait from its own `replica.lag.time.max.ms`, but the leader's value decides ISR
        // membership.
        place.deadline = place
            .deadline
            .min(now.after_ms(self.limits.replica_lag_ms / WORDS_PER_LAG));
        feed.places.push_back(place);
        feed.make_room();
        for asked in asked {
            self.take_question(now, asker, asked, out);
        }
    }

    /// Handles a `FetchAck`: the follower's synced offsets, log start reports or capability announcements.
    pub(super) fn on_acks(&mut self, now: Now, asker: Asker, acks: Vec<Ack>, out: &mut Outbox) {
        if acks.is_empty() || acks == [ANNOUNCEMENT] {
            let feed = self.feeds.by_session.entry(asker.session);
            let feed = feed.or_insert_with(|| Feed::new(asker));
            feed.reports_starts = true;
            feed.accepts_epochs |= !acks.is_empty();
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
                leader.log_starts.reported(asker, ack.durable_end);
                self.feeds.moved(slot);
                self.wake_trims(now, ack.partition, out);
            } else if leader.acked(now.mono, asker, ack.epoch, ack.durable_end) {
                self.advanced(now, ack.partition, true, out);
            }
        }
    }

    /// Checks a partition's fetch for divergence, then parks it, rejects it, or waits for old epochs.
    fn take_question(&mut self, now: Now, asker: Asker, asked: &FetchPartition, out: &mut Outbox) {
        if let Some(feed) = self.feeds.by_session.get_mut(&asker.session)
            && let Some(state) = self.partitions.get(&asked.partition)
        {
            feed.forget(asked.partition, state.slot());
        }
        let part = match self.fetch_part(0, asked) {
            Ok(part) => part,
            Err(of) => {
                let who = Curious::Follower {
                    session: asker.session,
                    asked: asked.clone(),
                };
                let token = self.read_epochs(now, asked.partition, of, who, out);
                if let Some(feed) = self.feeds.by_session.get_mut(&asker.session) {
                    feed.comparing.insert(asked.partition, token);
                }
                return;
            }
        };
        let feed = self.feeds.by_session.get(&asker.session);
        let mut acceptance = Acceptance::Durable;
        let state = self.partitions.get_mut(&asked.partition);
        if let Some(leader) = state.and_then(|state| state.leader_mut()) {
            leader.log_starts.fetched(asker, asked.offset);
            if feed.is_some_and(|feed| feed.accepts_epochs) {
                acceptance = leader.acceptance(asked);
            }
        }
        self.note_follower(now, asker, &part, acceptance, out);
        let Some(feed) = self.feeds.by_session.get_mut(&asker.session) else {
            return;
        };
        let Some(slot) = part.slot else {
            feed.refused.push(part);
            return;
        };
        let question = Question {
            part,
            state: State::Standing,
            weight: Weight::default(),
        };
        feed.questions.insert(slot, question);
        feed.moved.push(slot);
    }

    /// Resumes a fetch after the store has read, or failed to read, the epochs for its divergence check.
    pub(super) fn on_comparable(
        &mut self,
        now: Now,
        token: u64,
        session: u64,
        asked: &FetchPartition,
        result: Result<(), WireError>,
        out: &mut Outbox,
    ) {
        let Some(feed) = self.feeds.by_session.get_mut(&session) else {
            return;
        };
        // A newer fetch may have replaced this one.
        if feed.comparing.get(&asked.partition) != Some(&token) {
            return;
        }
        feed.comparing.remove(&asked.partition);
        match result {
            Ok(()) => {
                let asker = feed.asker;
                self.take_question(now, asker, asked, out);
            }
            Err(error) => feed.refused.push(FetchPart::failed(asked, error)),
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
        self.feeds.throttle.change(share_of(rate, shards));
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
    pub(super) fn pump_feeds(&mut self, now: Now, out: &mut Outbox) {
        loop {
            let moved = self.feeds.take_moved();
            let mut busy = !moved.is_empty();
            for (session, slot) in moved {
                self.look(now, (session, slot), false, out);
            }
            while let Some(released) = self.feeds.release(now) {
                self.look(now, released, true, out);
            }
            self.pump(now, out);
            let sessions: Vec<u64> = self.feeds.by_session.keys().copied().collect();
            for session in sessions {
                while self.answer_feed(now, session, out) {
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
    fn look(&mut self, now: Now, (session, slot): (u64, u32), released: bool, out: &mut Outbox) {
        let Some(feed) = self.feeds.by_session.get(&session) else {
            return;
        };
        let waits =
            |question: &&Question| matches!(question.state, State::Standing | State::Held | State::Crowded);
        let Some(question) = feed.questions.get(&slot).filter(waits) else {
            return;
        };
        let (asker, part) = (feed.asker, &question.part);
        let leader = self.leading(part.partition, part.epoch);
        let Some(leader) = leader.ok().and_then(|state| state.leader()) else {
            // The response will carry the error.
            return self.feeds.enter(session, slot, State::Ready);
        };
        let limit = match leader.has_replica(asker) {
            // Followers get records as soon as they are accepted, so they sync in parallel with the leader.
            true => leader.accepted_end(),
            false => leader.high_watermark(),
        };
        if limit <= part.next {
            let view = self.store.view(part.partition);
            let moved = view.is_some_and(|view| view.log_start > leader.log_starts.of(asker.node));
            if (moved && leader.has_replica(asker)) || leader.has_news(asker) {
                self.feeds.enter(session, slot, State::Ready);
            }
            return;
        }
        let outside = !leader.waits_for(asker.node);
        if outside && !released && self.feeds.must_wait(now) {
            return self.feeds.enter(session, slot, State::Held);
        }
        // While producers are active, catch-up reads are small: new records queue behind them on this connection and at
        // the follower.
        let piece = self
            .store
            .background_bytes()
            .filter(|_| outside)
            .unwrap_or(usize::MAX);
        let room = feed
            .room(part, outside)
            .filter(|_| feed.weight.outside < piece / 2);
        let Some(room) = room.map(|room| room.min(piece)) else {
            return self.feeds.enter(session, slot, State::Crowded);
        };
        // Reserve only the expected size. Otherwise, with one new record on each of 1,000 partitions, a response would
        // have room for eight partitions, and the follower would write its journal once per eight.
        let max_bytes = room.min(self.expected_bytes(part.partition, part.next, limit));
        let max_bytes = match outside {
            true => max_bytes.min(self.feeds.throttle.portion()),
            false => max_bytes,
        };
        let read = FeedRead {
            session,
            slot,
            max_bytes,
            outside,
            purged: self.store.horizon(part.partition).purged,
        };
        let request = ReadRequest {
            token: self.store_calls.insert(StoreCall::Feed(read)),
            partition: part.partition,
            offset: part.next,
            limit,
            max_bytes,
        };
        self.feeds.begin_read(now, read, request.token);
        let class = if outside {
            IoClass::CatchUp
        } else {
            IoClass::Journal
        };
        self.store.read_as(now, class, request, &mut out.disk);
    }

    /// Handles a completed read for a follower.
    pub(super) fn on_fed(
        &mut self,
        now: Now,
        token: u64,
        read: FeedRead,
        result: Result<ReadBytes, ReadError>,
    ) {
        let pieces = result.as_ref().map_or(&[][..], |read| &read.batches);
        let bytes: usize = pieces.iter().map(|piece| piece.len()).sum();
        if read.outside {
            self.feeds.throttle.give_back(read.max_bytes);
            self.feeds.throttle.spend(now.mono, bytes);
            self.stats.catch_up_bytes.add(bytes as u64);
        }
        let Some(feed) = self.feeds.by_session.get_mut(&read.session) else {
            return;
        };
        let asked = |question: &&mut Question| question.state == State::Reading(token);
        let Some(question) = feed.questions.get_mut(&read.slot).filter(asked) else {
            return;
        };
        feed.weight.sub(question.weight);
        question.weight = Weight::of(bytes, read.outside);
        feed.weight.add(question.weight);
        // After an empty read the fetch stays parked until the partition changes.
        question.state = State::Standing;
        let horizon = self.store.horizon(question.part.partition);
        let state = self.partitions.get(&question.part.partition);
        let leader = state.and_then(|state| state.leader());
        match result {
            // Send the high watermark first; the next fetch gets the error. A follower ignores the high watermark of an
            // error response, and serves repair reads only below its own.
            Err(_) if leader.is_some_and(|leader| leader.owes_high_watermark(feed.asker)) => {}
            Err(error) => question.part.error = Some(WireError::from(&error)),
            Ok(_) if bytes == 0 => return,
            // Read again: the batches may hold records whose tombstones have since been purged.
            Ok(_) if horizon.purged != read.purged => return feed.moved.push(read.slot),
            Ok(read) => {
                question.part.horizon = horizon;
                question.part.next = read.next;
                question.part.records = read.batches;
            }
        }
        self.feeds.enter(read.session, read.slot, State::Ready);
    }

    /// Responds to a session's oldest request if it is due. Returns whether a response was sent.
    fn answer_feed(&mut self, now: Now, session: u64, out: &mut Outbox) -> bool {
        let stopping = self.life != Life::Running;
        let Some(feed) = self.feeds.by_session.get_mut(&session) else {
            return false;
        };
        if !stopping && !feed.is_due(now) {
            return false;
        }
        let Some(place) = feed.places.pop_front() else {
            if feed.closed {
                self.feeds.by_session.remove(&session);
            }
            return false;
        };
        let (asker, parts) = (feed.asker, feed.take_ready(place.max_bytes));
        let answers = parts
            .into_iter()
            .map(|part| self.feed_part(asker, part))
            .collect();
        self.with_frontend(now, out, |frontend, cx| {
            frontend.respond_to_follower(cx, place.call, answers);
        });
        true
    }

    /// Records how a response changes the follower's log start.
    fn note_shipped_start(&mut self, asker: Asker, part: &FetchPart) {
        let state = self.partitions.get_mut(&part.partition);
        let Some(leader) = state.and_then(|state| state.leader_mut()) else {
            return;
        };
        let first = part.records.first().and_then(|piece| batch::peek(piece));
        let first = first.filter(is_copied_whole);
        let base = first.map_or(part.next, |header| header.base_offset);
        leader.log_starts.shipped(asker, base);
        let feed = self.feeds.by_session.get(&asker.session);
        if feed.is_some_and(|feed| !feed.reports_starts)
            && let Some(view) = self.store.view(part.partition)
            && view.log_start <= base
        {
            leader.log_starts.implied(asker, view.log_start);
        }
    }

    /// Builds one partition of a response. Checks leadership again, because it may have changed since the read.
    fn feed_part(&mut self, asker: Asker, mut part: FetchPart) -> FetchedPartition<BufSlice> {
        if part.slot.is_some() {
            if let Err(error) = self.leading(part.partition, part.epoch) {
                part.error = Some(error);
            }
            let state = self.partitions.get_mut(&part.partition);
            match state.and_then(|state| state.leader_mut()) {
                Some(leader) if part.error.is_none() => {
                    leader.shipped(asker, part.next);
                    self.note_shipped_start(asker, &part);
                }
                _ => part.records.clear(),
            }
        }
        let bytes: usize = part.records.iter().map(|piece| piece.len()).sum();
        self.stats.fetched_bytes.add(bytes as u64);
        let source = part.horizon;
        let mut fetched = self.fetched(part);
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
    fn a_question_without_room_is_remembered_once() {
        let asker = Asker {
            node: 2,
            generation: 1,
            session: 9,
        };
        let asked = FetchPartition {
            partition: PartitionId::default(),
            epoch: None,
            offset: Offset(0),
            max_bytes: 1,
            last_fetched_epoch: None,
            durable_end: None,
        };
        let mut feed = Feed::new(asker);
        for slot in [3, 1] {
            let question = Question {
                part: FetchPart::failed(&asked, WireError::OffsetOutOfRange),
                state: State::Standing,
                weight: Weight::default(),
            };
            feed.questions.insert(slot, question);
        }
        let mut feeds = Feeds::new(0);
        feeds.by_session.insert(9, feed);
        for _ in 0..100 {
            feeds.enter(9, 3, State::Crowded);
            feeds.enter(9, 1, State::Crowded);
        }
        let feed = feeds.by_session.get_mut(&9).unwrap();
        assert_eq!(feed.crowded, [3, 1]);
        feed.make_room();
        assert_eq!((&feed.crowded[..], &feed.moved[..]), (&[][..], &[3, 1][..]));
        feeds.enter(9, 3, State::Crowded);
        assert_eq!(feeds.by_session[&9].crowded, [3]);
    }
}
