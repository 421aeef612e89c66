//! An idempotent producer for all partitions, built like Kafka's: batches wait in an accumulator, and each node has a sender.
//!
//! A sender writes to everything that its node leads in one request. Often a small request follows before the response, and
//! must not overtake it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;
use ringfence_protocol::native::NodeId;

use super::calls::{Append, Call, Leader, Reply};
use super::producer::{Batch, is_refusal, retry_batch};
use super::role::{Context, Next, Role, Route, retry};
use crate::Violation;

/// Within the smallest `socket.request.max.bytes` of a simulated broker.
const MAX_BATCH_BYTES: usize = 9_000;

struct Queue {
    /// The number and the sequence of the next new record.
    next: u64,
    sequence: i32,
    pending: VecDeque<Batch>,
}

#[derive(Default)]
pub(super) struct Accumulator {
    producer_id: Option<i64>,
    queues: BTreeMap<PartitionId, Queue>,
}

impl Accumulator {
    /// Forgets all other partitions. The records of a new one are numbered from `first`.
    pub(super) fn assign(&mut self, partitions: &[PartitionId], first: u64) {
        self.queues.retain(|at, _| partitions.contains(at));
        for at in partitions {
            self.queues.entry(*at).or_insert(Queue {
                next: first,
                sequence: 0,
                pending: VecDeque::new(),
            });
        }
    }

    pub(super) fn unfinished(&self) -> Option<String> {
        self.queues.iter().find_map(|(at, queue)| {
            Some(format!(
                "record {} of {at} is not acknowledged",
                queue.pending.front()?.first
            ))
        })
    }
}

/// The next attempt at the batch that has `position` pending ones before it. That may be a new batch.
fn attempt(cx: &mut Context<'_>, led: Leader, position: usize) -> Option<(Batch, Append)> {
    let (partition, id) = (led.partition, cx.accumulator.producer_id?);
    let queue = cx.accumulator.queues.get_mut(&partition)?;
    if queue.pending.len() == position && !cx.is_finishing && cx.judge.deletions.of(partition).begin_produce()
    {
        let count = cx.rng.between(1, 3) * (1 + cx.judge.extra_records);
        queue
            .pending
            .push_back(Batch::new(queue.next, count, id, queue.sequence));
        queue.next += count;
        queue.sequence += count as i32;
    }
    let batch = queue.pending.get_mut(position)?;
    let append = Append {
        partition,
        epoch: Some(led.epoch),
        batch: batch.next_attempt(),
    };
    Some((*batch, append))
}

/// Takes one batch's result. Only the oldest pending batch of a partition is completed or must be retriable: a later one depends
/// on it, and an earlier one was completed through another node.
fn settle(
    cx: &mut Context<'_>,
    (at, batch): (PartitionId, Batch),
    result: Result<u64, WireError>,
    follows_error: bool,
) -> Result<(), Violation> {
    if let Some(error) = result.err().filter(|it| is_refusal(cx, *it)) {
        batch.refused(cx, at, error.code());
    }
    let pending = &mut cx
        .accumulator
        .queues
        .get_mut(&at)
        .expect("it was sent from there")
        .pending;
    let is_oldest = pending.front().is_some_and(|it| it.first == batch.first);
    match result {
        Ok(base) if is_oldest => {
            pending.pop_front();
            let has_more = !pending.is_empty();
            batch.acknowledged(cx, at, base)?;
            assert!(
                !has_more || cx.judge.deletions.of(at).begin_produce(),
                "no deletion has begun in between"
            );
            Ok(())
        }
        Ok(base) => cx.judge.acknowledged(at, base, batch.first, batch.count),
        // Unlike Kafka's, each sender has its own metadata. It may go on at a deposed leader, which lacks the batch before.
        Err(WireError::OutOfOrderSequenceNumber) if !cx.judge.is_leader(at, cx.node) => Ok(()),
        Err(error) if is_oldest && !follows_error => retry_batch(cx, at, error).map(drop),
        Err(_) => Ok(()),
    }
}

pub(super) struct Sender {
    node: NodeId,
    /// The attempts in the last call.
    sent: Vec<(PartitionId, Batch)>,
}

impl Sender {
    pub(super) fn new(node: NodeId) -> Sender {
        Sender {
            node,
            sent: Vec::new(),
        }
    }

    /// The oldest batch of as many partitions as fit.
    fn wide_request(&mut self, cx: &mut Context<'_>) -> Vec<Append> {
        let (mut leads, mut chosen, mut bytes) = (cx.leads.to_vec(), BTreeMap::new(), 0);
        while !leads.is_empty() && bytes < MAX_BATCH_BYTES {
            let led = leads.swap_remove(cx.rng.index(leads.len()));
            if let Some((batch, append)) = attempt(cx, led, 0) {
                bytes += append.batch.len();
                if chosen.is_empty() || bytes <= MAX_BATCH_BYTES {
                    chosen.insert(led.partition, (batch, append));
                }
            }
        }
        self.sent = chosen.iter().map(|(at, (batch, _))| (*at, *batch)).collect();
        chosen.into_values().map(|(_, append)| append).collect()
    }

    /// The next batch of one of those.
    fn small_request(&mut self, cx: &mut Context<'_>) -> Option<Vec<Append>> {
        let at = cx.rng.pick(&self.sent).0;
        let led = *cx.leads.iter().find(|led| led.partition == at)?;
        let (batch, append) = attempt(cx, led, 1)?;
        self.sent.push((at, batch));
        Some(vec![append])
    }
}

impl Role for Sender {
    fn route(&self) -> Route {
        Route::Node(self.node)
    }

    fn call(&mut self, cx: &mut Context<'_>) -> Option<Call> {
        if cx.accumulator.producer_id.is_none() {
            return Some(Call::InitProducer);
        }
        let mut requests = vec![Some(self.wide_request(cx)).filter(|it| !it.is_empty())?];
        if cx.rng.odds(1, 2) {
            requests.extend(self.small_request(cx));
        }
        Some(Call::Produce(requests))
    }

    fn on_reply(&mut self, cx: &mut Context<'_>, reply: Reply) -> Result<Next, Violation> {
        match reply {
            Reply::ProducerId(id) => {
                cx.judge.producer_id(id)?;
                cx.accumulator.producer_id.get_or_insert(id);
                Ok(Next::Continue)
            }
            Reply::Produced(results) if results.len() == self.sent.len() => {
                let mut failed = BTreeSet::new();
                for (sent, result) in self.sent.drain(..).zip(results) {
                    settle(cx, sent, result, failed.contains(&sent.0))?;
                    failed.extend(result.is_err().then_some(sent.0));
                }
                Ok(Next::Continue)
            }
            other => retry(cx, "the producer", PartitionId::default(), &other),
        }
    }

    /// The accumulator knows.
    fn unfinished(&self) -> Option<String> {
        None
    }

    /// It must go on while the run winds down, because any node may get a partition with pending batches.
    fn writes(&self) -> bool {
        false
    }
}
