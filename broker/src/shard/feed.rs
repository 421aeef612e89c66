//! What followers on other nodes get from the partitions led here: one feed per connection of theirs.
//!
//! A question about a partition stands until there is something to say: records, a watermark that the follower does not know,
//! another log start, an error. A request brings new questions and is a place for an answer: at the end of a turn the oldest
//! place takes all that is ready, and names nothing else. So idle partitions cost nothing, however many there are, and none
//! waits for what is read for another.
//!
//! A question counts only when the logs were compared. If that takes old epochs it stands until the store has read them, and is
//! then asked anew.
//!
//! Those that nobody waits for, outside the in-sync set, take at most half of an answer, at the pace of the throttle.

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

/// Places for answers that a follower keeps here: with one more the oldest is answered, so that it may ask again.
const PLACES: usize = 2;

/// A request that is not answered.
#[derive(Debug)]
pub(super) struct Place {
    /// The call of this shard's home.
    pub(super) call: u64,
    /// Mono time at which it is answered with whatever there is.
    pub(super) deadline: u64,
    /// About how many bytes to answer with.
    pub(super) max_bytes: usize,
}

/// A read of the store for a follower.
#[derive(Debug, Clone, Copy)]
pub(super) struct FeedRead {
    session: u64,
    slot: u32,
    max_bytes: usize,
    outside: bool,
    /// Of the log's horizon, when the read began.
    purged: Offset,
}

/// Bytes that a read brought, or may bring.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Weight {
    all: usize,
    /// Of these, for replicas outside the in-sync set.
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

/// Where a question stands. Standing begins, and follows Reading when the read brought nothing, and Crowded; Held and Crowded follow
/// Standing and each other; Reading follows these three; Ready follows any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Standing,
    /// The throttle holds it back.
    Held,
    /// There was no room for what it would bring.
    Crowded,
    /// The store reads, by the number of the call.
    Reading(u64),
    Ready,
}

#[derive(Debug)]
struct Question {
    part: FetchPart,
    state: State,
    /// What it holds of the feed's memory.
    weight: Weight,
}

/// A follower's connection.
#[derive(Debug)]
struct Feed {
    asker: Asker,
    heard_at: u64,
    places: VecDeque<Place>,
    /// By the partition's slot.
    questions: BTreeMap<u32, Question>,
    /// Slots in the order in which they became ready.
    ready: VecDeque<u32>,
    /// Questions that wait until the logs can be compared, by the number of the store's call.
    comparing: BTreeMap<PartitionId, u64>,
    /// Questions that do not stand: they are answered with an error, or with where the logs part.
    refused: Vec<FetchPart>,
    /// Slots to be looked at, as their partition moved.
    moved: Vec<u32>,
    /// Slots that are looked at when there is room again, in turn.
    crowded: Vec<u32>,
    weight: Weight,
    /// The follower reports its log starts; see [`crate::replica::log_start`].
    reports_starts: bool,
    /// See [`crate::replica::acceptance`].
    accepts_epochs: bool,
    /// The connection is gone.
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

    /// Drops a question that is asked anew.
    fn forget(&mut self, partition: PartitionId, slot: u32) {
        self.comparing.remove(&partition);
        if let Some(question) = self.questions.remove(&slot) {
            self.weight.sub(question.weight);
            if question.state == State::Ready {
                self.ready.retain(|other| *other != slot);
            }
        }
    }

    /// Bytes that a read may bring now; `None` when there is no room.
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

    /// Takes out what the next answer tells.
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

    /// What there was no room for is looked at again.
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

/// What one shard may send of the rate of a node; 0 stays without limit.
pub(super) fn share_of(rate: u64, shards: u16) -> u64 {
    rate.div_ceil(u64::from(shards.max(1)))
}

/// The feeds of a shard.
#[derive(Debug)]
pub(super) struct Feeds {
    by_session: BTreeMap<u64, Feed>,
    throttle: Throttle,
    /// (session, slot) that the throttle holds back, in turn.
    held: VecDeque<(u64, u32)>,
    /// (partition, trim task, part) of deletions that wait for the followers' log starts.
    pub(super) parked_trims: BTreeSet<(PartitionId, u64, u32)>,
}

impl Feeds {
    /// Feeds that send so many bytes per second to replicas outside the in-sync sets; 0 is without limit.
    pub(super) fn new(rate: u64) -> Feeds {
        Feeds {
            by_session: BTreeMap::new(),
            throttle: Throttle::new(rate),
            held: VecDeque::new(),
            parked_trims: BTreeSet::new(),
        }
    }

    /// Mono time at which something is due.
    pub(super) fn next_wake(&self) -> Option<u64> {
        let places = self.by_session.values().filter_map(|feed| feed.places.front());
        let held = (!self.held.is_empty()).then(|| self.throttle.opens_at());
        places.map(|place| place.deadline).chain(held).min()
    }

    /// (session, slot) of the questions that have to be looked at.
    fn take_moved(&mut self) -> Vec<(u64, u32)> {
        let mut all = Vec::new();
        for (session, feed) in &mut self.by_session {
            all.extend(feed.moved.drain(..).map(|slot| (*session, slot)));
        }
        all
    }

    /// Whether a replica outside the in-sync set has to queue.
    fn must_wait(&self, now: Now) -> bool {
        !self.held.is_empty() || !self.throttle.is_open(now.mono)
    }

    /// The next one that the throttle lets through.
    fn release(&mut self, now: Now) -> Option<(u64, u32)> {
        match self.throttle.is_open(now.mono) {
            true => self.held.pop_front(),
            false => None,
        }
    }

    /// Moves a question that is not being read, or no longer.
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

    /// Something about a partition changed.
    pub(super) fn moved(&mut self, slot: u32) {
        for feed in self.by_session.values_mut() {
            if feed.questions.contains_key(&slot) {
                feed.moved.push(slot);
            }
        }
    }

    /// The follower's connection is gone.
    pub(super) fn close(&mut self, session: u64) {
        if let Some(feed) = self.by_session.get_mut(&session) {
            feed.closed = true;
        }
    }

    /// When a follower spoke last on a connection that is open.
    pub(super) fn heard_at(&self, asker: Asker) -> Option<u64> {
        self.by_session.get(&asker.session).map(|feed| feed.heard_at)
    }

    /// A follower spoke.
    pub(super) fn heard(&mut self, now: Now, asker: Asker) {
        if let Some(feed) = self.by_session.get_mut(&asker.session) {
            feed.heard_at = now.mono;
        }
    }
}

impl Shard {
    /// Takes a follower's request.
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
        // The follower chose its wait by its own `replica.lag.time.max.ms`, but it is judged by the leader's.
        place.deadline = place
            .deadline
            .min(now.after_ms(self.limits.replica_lag_ms / WORDS_PER_LAG));
        feed.places.push_back(place);
        feed.make_room();
        for asked in asked {
            self.take_question(now, asker, asked, out);
        }
    }

    /// What a follower has synced since.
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

    /// Compares the logs; then the question stands, is refused, or waits until they can be compared.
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

    /// The store has read the epochs that a question waits for, or cannot.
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
        // It may have been asked anew since.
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

    /// The cluster grants the node another pace for replicas outside the in-sync sets, or none of its own (0).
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

    /// Divides the node's rate again: other shards may have begun or finished copying.
    pub(super) fn review_throttle(&mut self) {
        self.throttle(self.metadata.throttle());
    }

    /// This shard, and the others that lead a partition with a live replica outside the ISR. All shards have the same records, so they agree.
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

    /// Reads for followers and answers them. To be called at the end of each turn.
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

    /// Whether there is something to say about a partition; reads it when that is records. `released` has waited for the throttle.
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
            // The answer says why.
            return self.feeds.enter(session, slot, State::Ready);
        };
        let limit = match leader.has_replica(asker) {
            // Followers get bytes as soon as they are accepted, and sync them at the same time.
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
        // Beside producers, catch-up moves in small pieces: their records queue behind it on this link and at the follower.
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
        // Only what it may bring takes room from the others: *a thousand partitions get a record each, and an answer has room for eight; for each
        // eight the follower writes its journal.*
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

    /// The store has read for a follower.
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
        // With nothing to say it stands on until the partition moves.
        question.state = State::Standing;
        let horizon = self.store.horizon(question.part.partition);
        let state = self.partitions.get(&question.part.partition);
        let leader = state.and_then(|state| state.leader());
        match result {
            // A follower takes no high watermark from an error, and lends nothing above its own for the repair. The next fetch gets the error.
            Err(_) if leader.is_some_and(|leader| leader.owes_high_watermark(feed.asker)) => {}
            Err(error) => question.part.error = Some(WireError::from(&error)),
            Ok(_) if bytes == 0 => return,
            // The batches may hold records whose tombstones are purged by now.
            Ok(_) if horizon.purged != read.purged => return feed.moved.push(read.slot),
            Ok(read) => {
                question.part.horizon = horizon;
                question.part.next = read.next;
                question.part.records = read.batches;
            }
        }
        self.feeds.enter(read.session, read.slot, State::Ready);
    }

    /// Answers a follower's oldest request, if that is due.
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

    /// Notes what a response does to the follower's log start.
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

    /// What is said about a partition. It may have another leader since it was read.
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

    /// While the follower is frozen every append looks at its question again.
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
