//! A lane is the queue of one partition's unacknowledged batches: a state machine, driven by `producer/mod.rs`.
//!
//! Invariants:
//! - Batches are sent in the order they were filled, within a window of `in_flight` from the oldest unacknowledged one,
//!   so that the broker still recognizes a retry of that batch.
//! - After a failure nothing is sent until every batch in flight has a result. Then all unacknowledged batches are
//!   resent in order, with their original bytes and sequences, so the broker detects duplicates and nothing is
//!   reordered.
//! - When a batch fails permanently, all later ones fail too, and the next gets a new producer id. The stored batches
//!   are thus a prefix of the submitted ones, and no sequence number is reused for other records.
//! - An acknowledgement proves that all earlier batches are stored, because the broker accepts no sequence gap. Such a
//!   batch is resent only to learn its offset and can no longer fail, so a success is never reported after a failure.
//! - A failed batch is not stored, unless its error is [`ClientError::InDoubt`].

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use ringfence_engine::formats::batch::{BatchBuilder, BatchError, NewRecord, compress};
use ringfence_engine::types::Offset;

use super::receipt::Receipt;
use crate::{Bytes, ClientError, backoff};

#[derive(Debug, Clone, Copy)]
pub(super) struct LaneConfig {
    /// Maximum batches in flight.
    pub(super) in_flight: usize,
    /// A batch is closed before it grows beyond this.
    pub(super) batch_bytes: usize,
    /// How long a batch that is not full waits for more records.
    pub(super) linger: Duration,
    /// A batch that is not acknowledged this long after it was opened has failed.
    pub(super) delivery_timeout: Duration,
    /// Whether batches carry producer id and sequence.
    pub(super) idempotent: bool,
    /// The compression of batches; 0 is none.
    pub(super) codec: u16,
}

/// A producer id with its epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) id: i64,
    pub(super) epoch: i16,
}

/// Identifies a batch in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ticket(u64);

/// The result of one attempt to send a batch.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Outcome {
    /// Acknowledged, with the base offset if the broker returned it.
    Stored(Option<Offset>),
    /// Not acknowledged, but a retry may succeed.
    Retriable(ClientError),
    /// The broker found a sequence gap. An earlier batch's failure caused it, unless this batch is the oldest.
    Gap(ClientError),
    /// Refused with a non-retriable error.
    Refused(ClientError),
}

/// The driver's next action.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Step {
    /// Send these bytes; report with [`Lane::handle_outcome`].
    Send { ticket: Ticket, batch: Bytes },
    /// Get a producer id; report with [`Lane::identify`].
    Identify,
    /// Refresh the leader, then call [`Lane::resume`], or [`Lane::postpone`] on failure.
    Recover,
    /// Wait for a result, or until this time.
    Wait(Option<Instant>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Sends batches as they become ready.
    Flowing,
    /// A batch failed; waits for the responses to the others in flight. Entered from `Flowing`.
    Draining,
    /// Backs off before the next attempt. Entered from `Draining`.
    Pausing { until: Instant },
}

struct Pending {
    ticket: Ticket,
    batch: Batch,
    receipt: Rc<Receipt>,
    deadline: Instant,
    in_flight: bool,
    presence: Presence,
}

/// Whether an unacknowledged batch is in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    /// It was not sent, or every attempt was refused.
    NotStored,
    /// An attempt may have stored it.
    Unknown,
    /// In the log: a later batch was acknowledged.
    Stored,
}

impl Pending {
    fn may_be_stored(&self) -> bool {
        self.in_flight || self.presence != Presence::NotStored
    }
}

enum Batch {
    Closed(BatchBuilder),
    /// Has been sent at least once; its bytes are fixed.
    Sealed(Bytes),
}

struct Open {
    builder: BatchBuilder,
    receipt: Rc<Receipt>,
    opened: Instant,
}

pub(super) struct Lane {
    config: LaneConfig,
    identity: Option<Identity>,
    next_sequence: i32,
    next_ticket: u64,
    queue: VecDeque<Pending>,
    open: Option<Open>,
    state: State,
    tries: u32,
    last_error: Option<ClientError>,
    flushing: bool,
}

impl Lane {
    pub(super) fn new(config: LaneConfig, identity: Option<Identity>) -> Lane {
        Lane {
            config,
            identity,
            next_sequence: 0,
            next_ticket: 0,
            queue: VecDeque::new(),
            open: None,
            state: State::Flowing,
            tries: 0,
            last_error: None,
            flushing: false,
        }
    }

    /// Closes the open batch as soon as possible, whatever the linger.
    pub(super) fn flush(&mut self) {
        self.flushing = self.open.is_some();
    }

    /// Adds a record; `receipt` creates the receipt if a new batch is opened. Returns the batch's receipt and the
    /// record's index in the batch.
    pub(super) fn push(
        &mut self,
        now: Instant,
        record: NewRecord<'_>,
        size: usize,
        receipt: impl FnOnce() -> Rc<Receipt>,
    ) -> Result<(Rc<Receipt>, u32), BatchError> {
        let full = |open: &Open| open.builder.size().saturating_add(size) > self.config.batch_bytes;
        if self.open.as_ref().is_some_and(full) {
            self.close();
        }
        if let Some(open) = self.open.as_mut() {
            open.builder.push(record)?;
            open.receipt.grow(1, size);
            return Ok((Rc::clone(&open.receipt), open.builder.count() - 1));
        }
        let mut builder = BatchBuilder::new();
        builder.push(record)?;
        let receipt = receipt();
        receipt.grow(1, size);
        self.open = Some(Open {
            builder,
            receipt: Rc::clone(&receipt),
            opened: now,
        });
        Ok((receipt, 0))
    }

    /// Adds a whole batch (not empty) behind everything pushed before.
    pub(super) fn push_batch(&mut self, now: Instant, builder: BatchBuilder, receipt: Rc<Receipt>) {
        self.close();
        self.enqueue(now, builder, receipt);
    }

    fn close(&mut self) {
        if let Some(open) = self.open.take() {
            self.flushing = false;
            self.enqueue(open.opened, open.builder, open.receipt);
        }
    }

    fn enqueue(&mut self, opened: Instant, builder: BatchBuilder, receipt: Rc<Receipt>) {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.queue.push_back(Pending {
            ticket,
            batch: Batch::Closed(builder),
            receipt,
            deadline: opened + self.config.delivery_timeout,
            in_flight: false,
            presence: Presence::NotStored,
        });
    }

    /// Returns the driver's next action.
    pub(super) fn step(&mut self, now: Instant) -> Step {
        self.expire(now);
        if self.state == State::Draining && self.in_flight() == 0 {
            self.set_state(State::Pausing {
                until: now + backoff(self.tries),
            });
            self.tries += 1;
        }
        match self.state {
            State::Draining => Step::Wait(self.next_deadline()),
            State::Pausing { until } if until > now => {
                Step::Wait(earliest(Some(until), self.next_deadline()))
            }
            State::Pausing { .. } => Step::Recover,
            State::Flowing => self.flow(now),
        }
    }

    fn flow(&mut self, now: Instant) -> Step {
        let linger = self.close_when_due(now);
        let wait = Step::Wait(earliest(linger, self.next_deadline()));
        let Some(at) = self
            .queue
            .iter()
            .position(|pending| !pending.in_flight)
            .filter(|at| self.is_in_window(self.queue[*at].ticket))
        else {
            return wait;
        };
        let batch = match &self.queue[at].batch {
            Batch::Sealed(bytes) => bytes.clone(),
            Batch::Closed(_) if self.config.idempotent && self.identity.is_none() => {
                // Batches with the old producer id go first: the broker cannot order batches across ids.
                return if at == 0 { Step::Identify } else { wait };
            }
            Batch::Closed(_) => self.seal(at),
        };
        let pending = &mut self.queue[at];
        pending.batch = Batch::Sealed(batch.clone());
        pending.in_flight = true;
        Step::Send {
            ticket: pending.ticket,
            batch,
        }
    }

    /// Whether this batch is within the in-flight window, so that the broker still remembers the oldest batch after it.
    fn is_in_window(&self, ticket: Ticket) -> bool {
        let oldest = self.queue.front().map_or(ticket, |pending| pending.ticket);
        ticket.0 - oldest.0 < self.config.in_flight as u64
    }

    /// Closes the open batch if its linger has expired (or it is flushed) and it can be sent. Returns the end of the
    /// linger if that is still ahead.
    fn close_when_due(&mut self, now: Instant) -> Option<Instant> {
        let due = self.open.as_ref()?.opened + self.config.linger;
        if !self.flushing && due > now {
            return Some(due);
        }
        // While the batch cannot be sent, let it keep filling.
        let waiting = self.queue.iter().any(|pending| !pending.in_flight);
        if self.is_in_window(Ticket(self.next_ticket)) && !waiting {
            self.close();
        }
        None
    }

    /// Finalizes a batch: producer id, sequence, checksum.
    fn seal(&mut self, at: usize) -> Bytes {
        let batch = std::mem::replace(&mut self.queue[at].batch, Batch::Sealed(Bytes::default()));
        let mut builder = match batch {
            Batch::Sealed(bytes) => return bytes,
            Batch::Closed(builder) => builder,
        };
        if let Some(identity) = self.identity {
            builder.producer(identity.id, identity.epoch, self.next_sequence);
            // Sequences wrap from i32::MAX to 0, as Kafka's do.
            let next =
                (i64::from(self.next_sequence) + i64::from(builder.count())) % (i64::from(i32::MAX) + 1);
            self.next_sequence = next as i32;
        }
        let plain = builder
            .finish()
            .expect("a batch is enqueued only with a record in it");
        Bytes::from(self.compressed(&plain).unwrap_or(plain))
    }

    /// Random bytes grow, which must not push a batch over the topic's limit.
    fn compressed(&self, plain: &[u8]) -> Option<Vec<u8>> {
        let codec = Some(self.config.codec).filter(|codec| *codec != 0)?;
        let limit = plain.len().max(self.config.batch_bytes);
        compress(plain, codec).ok().filter(|it| it.len() <= limit)
    }

    /// Handles the response to a batch, or the loss of its connection.
    pub(super) fn handle_outcome(&mut self, ticket: Ticket, outcome: Outcome) {
        // Ignore late responses to batches that already failed along with an earlier one.
        let Some(at) = self.queue.iter().position(|pending| pending.ticket == ticket) else {
            return;
        };
        let pending = &mut self.queue[at];
        pending.in_flight = false;
        if let Outcome::Retriable(error) | Outcome::Refused(error) = &outcome
            && pending.presence == Presence::NotStored
            && error.leaves_doubt()
        {
            pending.presence = Presence::Unknown;
        }
        match outcome {
            Outcome::Stored(base) => self.stored(at, base),
            Outcome::Retriable(error) => self.drain(error),
            Outcome::Gap(error) if at > 0 => self.drain(error),
            // The batch is known to be stored; the retry was only for its offset.
            Outcome::Gap(_) | Outcome::Refused(_) if self.queue[at].presence == Presence::Stored => {
                self.stored(at, None);
            }
            Outcome::Gap(error) | Outcome::Refused(error) => self.fail_from(at, error),
        }
    }

    /// Completes the batch at `at`. Its acknowledgement proves that all earlier batches are stored.
    fn stored(&mut self, at: usize, base: Option<Offset>) {
        if let Some(done) = self.queue.remove(at) {
            done.receipt.settle(Ok(base));
        }
        // Without idempotence nothing is resent.
        if self.config.idempotent {
            let before = self.queue.iter_mut().take(at);
            before.for_each(|pending| pending.presence = Presence::Stored);
        }
        self.tries = 0;
        self.last_error = None;
    }

    fn drain(&mut self, error: ClientError) {
        self.last_error = Some(error);
        self.set_state(State::Draining);
    }

    /// The last error, if the oldest unacknowledged batch was opened before `before`.
    pub(super) fn obstacle(&self, before: Instant) -> Option<&ClientError> {
        let oldest = self.queue.front()?;
        let since = oldest.deadline.checked_sub(self.config.delivery_timeout)?;
        self.last_error.as_ref().filter(|_| since < before)
    }

    /// Sets the producer id for the following batches.
    pub(super) fn identify(&mut self, identity: Identity) {
        self.identity = Some(identity);
        self.next_sequence = 0;
    }

    /// Resumes sending once the leader is known again.
    pub(super) fn resume(&mut self) {
        self.set_state(State::Flowing);
    }

    /// Backs off after a failure to find the leader or to get a producer id.
    pub(super) fn postpone(&mut self, error: ClientError) {
        self.drain(error);
    }

    /// Fails all batches, because the producer was dropped.
    pub(super) fn abandon(&mut self) {
        if let Some(open) = self.open.take() {
            open.receipt.settle(Err(ClientError::Closed));
        }
        self.fail_from(0, ClientError::Closed);
    }

    fn expire(&mut self, now: Instant) {
        settle_stored(&mut self.queue, |pending| pending.deadline <= now);
        let Some(at) = self.queue.iter().position(|pending| pending.deadline <= now) else {
            return;
        };
        let last = self.last_error.clone().unwrap_or_else(|| ClientError::Refused {
            error: ringfence_protocol::error::WireError::RequestTimedOut,
            message: "the broker did not respond".to_owned(),
        });
        self.fail_from(at, last.gave_up(self.config.delivery_timeout));
    }

    /// Fails the batch at `at` and all later ones, so that none is stored after a gap. Batches known to be stored
    /// succeed.
    fn fail_from(&mut self, at: usize, error: ClientError) {
        let mut failed = self.queue.split_off(at);
        settle_stored(&mut failed, |_| true);
        // If the first batch is not stored, the broker accepts none of the later ones.
        let in_doubt = failed.front().is_some_and(Pending::may_be_stored);
        let mut error = error;
        for pending in failed {
            let doubt = in_doubt && pending.may_be_stored();
            let reported = error.clone();
            pending
                .receipt
                .settle(Err(if doubt { reported.in_doubt() } else { reported }));
            error = error.of_earlier();
        }
        if let Some(open) = self.open.take() {
            open.receipt.settle(Err(error.of_earlier()));
        }
        self.identity = None;
        if self.queue.is_empty() {
            self.set_state(State::Flowing);
        }
    }

    fn in_flight(&self) -> usize {
        self.queue.iter().filter(|pending| pending.in_flight).count()
    }

    /// The earliest deadline. Deadlines rise along the queue, because batches are opened in order.
    fn next_deadline(&self) -> Option<Instant> {
        self.queue.front().map(|pending| pending.deadline)
    }

    fn set_state(&mut self, next: State) {
        let legal = match next {
            State::Flowing => true,
            State::Draining => true,
            State::Pausing { .. } => self.state == State::Draining,
        };
        assert!(legal, "{next:?} does not follow {:?}", self.state);
        self.state = next;
    }
}

/// Completes, without an offset, the leading batches that are known to be stored and satisfy `is_over`.
fn settle_stored(queue: &mut VecDeque<Pending>, is_over: impl Fn(&Pending) -> bool) {
    while let Some(first) = queue.front()
        && first.presence == Presence::Stored
        && is_over(first)
    {
        first.receipt.settle(Ok(None));
        queue.pop_front();
    }
}

fn earliest(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}

#[cfg(test)]
mod tests {
    use ringfence_protocol::error::WireError;

    use super::super::receipt::BatchMemory;
    use super::*;

    type Fate = Result<Option<Offset>, ClientError>;

    /// A lane driven by the test, with one record per batch.
    struct Rig {
        lane: Lane,
        budget: Rc<BatchMemory>,
        receipts: Vec<Rc<Receipt>>,
        now: Instant,
    }

    impl Rig {
        /// Starts with this many batches queued.
        fn new(batches: usize) -> Rig {
            let config = LaneConfig {
                in_flight: 5,
                batch_bytes: 1000,
                linger: Duration::ZERO,
                delivery_timeout: Duration::from_secs(100),
                idempotent: true,
                codec: 0,
            };
            let mut rig = Rig {
                lane: Lane::new(config, Some(Identity { id: 1, epoch: 0 })),
                budget: Rc::new(BatchMemory::new(1 << 20)),
                receipts: Vec::new(),
                now: Instant::now(),
            };
            (0..batches).for_each(|_| rig.push());
            rig
        }

        fn push(&mut self) {
            let mut builder = BatchBuilder::new();
            builder.push(NewRecord::default()).unwrap();
            let receipt = Receipt::new(&self.budget);
            self.receipts.push(Rc::clone(&receipt));
            self.lane.push_batch(self.now, builder, receipt);
        }

        /// Returns the batches sent until the lane waits. Backoffs are skipped.
        fn send(&mut self) -> Vec<u64> {
            let mut sent = Vec::new();
            loop {
                match self.lane.step(self.now) {
                    Step::Send { ticket, .. } => sent.push(ticket.0),
                    Step::Recover => self.lane.resume(),
                    Step::Wait(_) if matches!(self.lane.state, State::Pausing { .. }) => {
                        self.now += Duration::from_secs(1);
                    }
                    Step::Wait(_) => return sent,
                    Step::Identify => panic!("the identity is good"),
                }
            }
        }

        fn respond(&mut self, ticket: u64, outcome: Outcome) {
            self.lane.handle_outcome(Ticket(ticket), outcome);
        }

        fn fate(&self, batch: usize) -> Fate {
            let receipt = Rc::clone(&self.receipts[batch]);
            crate::executor::run(async move { receipt.wait().await.0 }).unwrap()
        }
    }

    fn refusal(error: WireError) -> ClientError {
        ClientError::refused(error, "")
    }

    fn stored(offset: u64) -> Outcome {
        Outcome::Stored(Some(Offset(offset)))
    }

    fn put_off() -> Outcome {
        Outcome::Retriable(refusal(WireError::NotEnoughReplicasAfterAppend))
    }

    #[test]
    fn a_batch_before_an_acknowledged_one_cannot_fail_any_more() {
        let too_late = Duration::from_secs(200);
        for refused in [true, false] {
            let mut rig = Rig::new(2);
            assert_eq!(rig.send(), [0, 1]);
            rig.respond(0, put_off());
            rig.respond(1, stored(7));
            assert_eq!(rig.send(), [0], "for its offset");
            if refused {
                rig.respond(0, Outcome::Refused(refusal(WireError::MessageTooLarge)));
            } else {
                rig.now += too_late;
            }
            // The producer keeps its id: there is no gap in its sequences.
            rig.push();
            assert_eq!(rig.send(), [2]);
            assert_eq!((rig.fate(0), rig.fate(1)), (Ok(None), Ok(Some(Offset(7)))));
        }
    }

    #[test]
    fn nothing_is_sent_that_makes_the_broker_forget_the_oldest() {
        let mut rig = Rig::new(9);
        assert_eq!(rig.send(), [0, 1, 2, 3, 4]);
        for _ in 0..3 {
            rig.respond(0, put_off());
            (1..5).for_each(|ticket| rig.respond(ticket, stored(ticket)));
            assert_eq!(rig.send(), [0]);
        }
        rig.respond(0, stored(0));
        assert_eq!(rig.send(), [5, 6, 7, 8]);
        assert_eq!(rig.fate(0), Ok(Some(Offset(0))));
    }

    #[test]
    fn an_error_tells_whether_the_batch_may_be_stored() {
        let too_large = || refusal(WireError::MessageTooLarge);
        // The first batch gets `first`, then a permanent refusal. The second is in flight; the third was never sent.
        let check = |first: Option<Outcome>, in_doubt: bool| {
            let mut rig = Rig::new(2);
            rig.send();
            if let Some(first) = first {
                rig.respond(0, first);
                rig.respond(1, Outcome::Gap(refusal(WireError::OutOfOrderSequenceNumber)));
                assert_eq!(rig.send(), [0, 1]);
            }
            rig.push();
            rig.respond(0, Outcome::Refused(too_large()));
            let reported = |error: ClientError| Err(if in_doubt { error.in_doubt() } else { error });
            assert_eq!(rig.fate(0), reported(too_large()));
            assert_eq!(rig.fate(1), reported(too_large().of_earlier()));
            assert_eq!(rig.fate(2), Err(too_large().of_earlier()));
        };
        check(None, false);
        check(Some(Outcome::Retriable(refusal(WireError::DiskFull))), false);
        check(
            Some(Outcome::Retriable(refusal(WireError::RequestTimedOut))),
            true,
        );
        let lost = ClientError::Disconnected {
            address: String::new(),
            cause: String::new(),
        };
        check(Some(Outcome::Retriable(lost)), true);
    }
}
