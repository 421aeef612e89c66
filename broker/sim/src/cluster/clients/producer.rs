//! An idempotent producer that retries each batch until it is acknowledged, and its workload of numbered records.

use ringfence_engine::formats::batch::{BatchBuilder, NewRecord, field};
use ringfence_engine::types::PartitionId;
use ringfence_protocol::error::WireError;

use super::calls::{Append, Call, Reply};
use super::role::{Context, Next, Role, Route, retry};
use crate::Violation;
use crate::cluster::EPOCH_MS;
use crate::cluster::refusals::{Label, refuses_batch};

/// Derives a record's value, including its length, from its number.
fn value(label @ Label { number, .. }: Label) -> Vec<u8> {
    let len = 8 + (number * 2_654_435_761 % 1500) as usize;
    let mut value = label.bytes().to_vec();
    value.resize(len, number as u8);
    value
}

/// Returns the number in a record's value, or `None` if the value differs from what was written.
pub(in crate::cluster) fn number(found: &[u8]) -> Option<u64> {
    let label = Label::of(found)?;
    (value(label) == found).then_some(label.number)
}

/// Whether a client of this protocol takes its batch as not stored.
pub(super) fn is_refusal(cx: &Context<'_>, error: WireError) -> bool {
    if cx.speaks_kafka { refuses_batch(error.code()) } else { !error.may_follow_append() }
}

/// Judges the error of a partition's oldest pending batch.
pub(super) fn retry_batch(
    cx: &mut Context<'_>,
    partition: PartitionId,
    error: WireError,
) -> Result<Next, Violation> {
    // A replica that never had a record of this producer accepts the batch after a delay.
    let may_be_unknown = cx.judge.deletions.of(partition).may_be_empty() || cx.judge.has_lost_producers;
    match error {
        WireError::UnknownProducerId if may_be_unknown => Ok(Next::Reconnect),
        _ => retry(cx, "the producer", partition, &Reply::Failed(error)),
    }
}

/// What a producer needs to address and number its next batch.
pub(super) struct Session {
    pub(super) partition: PartitionId,
    /// `None` makes the producer request an id.
    pub(super) id: Option<i64>,
    pub(super) sequence: i32,
}

/// The batches that a producer writes, one at a time.
pub(super) trait Workload {
    /// The number of the first record of the batch that is not acknowledged yet.
    fn pending(&self) -> Option<u64>;

    /// The bytes to send for that batch.
    fn next_attempt(&mut self) -> Option<Vec<u8>>;

    /// The last attempt got an error that says that it is not stored.
    fn refused(&self, cx: &mut Context<'_>, partition: PartitionId, code: i16);

    fn begin(&mut self, cx: &mut Context<'_>, session: &Session, id: i64);

    /// The pending batch was acknowledged at `base`.
    fn acknowledged(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut Session,
        base: u64,
    ) -> Result<Next, Violation>;
}

pub(super) struct Producer<W> {
    session: Session,
    workload: W,
}

impl<W> Producer<W> {
    pub(super) fn new(partition: PartitionId, id: Option<i64>, workload: W) -> Producer<W> {
        let session = Session {
            partition,
            id,
            sequence: 0,
        };
        Producer { session, workload }
    }
}

impl<W: Workload> Role for Producer<W> {
    fn route(&self) -> Route {
        let Session { partition, id, .. } = self.session;
        id.map_or(Route::AnyNode, |_| Route::LeaderOf(partition))
    }

    fn call(&mut self, cx: &mut Context<'_>) -> Option<Call> {
        let Session {
            partition,
            id: Some(id),
            ..
        } = self.session
        else {
            return Some(Call::InitProducer);
        };
        if self.workload.pending().is_none() && cx.judge.deletions.of(partition).begin_produce() {
            self.workload.begin(cx, &self.session, id);
        }
        Some(Call::Produce(vec![vec![Append {
            partition,
            epoch: cx.epoch,
            batch: self.workload.next_attempt()?,
        }]]))
    }

    fn on_reply(&mut self, cx: &mut Context<'_>, reply: Reply) -> Result<Next, Violation> {
        let partition = self.session.partition;
        match reply {
            Reply::ProducerId(id) => {
                cx.judge.producer_id(id)?;
                (self.session.id, self.session.sequence) = (Some(id), 0);
                Ok(Next::Continue)
            }
            Reply::Produced(results) => match results[0] {
                Ok(base) => self.workload.acknowledged(cx, &mut self.session, base),
                Err(error) => {
                    if is_refusal(cx, error) {
                        self.workload.refused(cx, partition, error.code());
                    }
                    retry_batch(cx, partition, error)
                }
            },
            other => retry(cx, "the producer", partition, &other),
        }
    }

    fn unfinished(&self) -> Option<String> {
        let first = self.workload.pending()?;
        Some(format!(
            "record {first} of {} is not acknowledged",
            self.session.partition
        ))
    }

    fn writes(&self) -> bool {
        true
    }
}

/// Numbered records, and the number of the last attempt to send them.
#[derive(Clone, Copy)]
pub(super) struct Batch {
    pub(super) first: u64,
    pub(super) count: u64,
    producer_id: i64,
    sequence: i32,
    attempt: u16,
}

impl Batch {
    pub(super) fn new(first: u64, count: u64, producer_id: i64, sequence: i32) -> Batch {
        Batch {
            first,
            count,
            producer_id,
            sequence,
            attempt: 0,
        }
    }

    pub(super) fn next_attempt(&mut self) -> Vec<u8> {
        self.attempt += 1;
        let mut builder = BatchBuilder::new();
        builder.producer(self.producer_id, 0, self.sequence);
        for number in self.first..self.first + self.count {
            let value = value(Label {
                number,
                attempt: self.attempt,
            });
            let record = NewRecord {
                timestamp: EPOCH_MS,
                value: Some(&value),
                ..NewRecord::default()
            };
            builder.push(record).expect("the batch is small");
        }
        let mut bytes = builder.finish().expect("it has records");
        // The leader must overwrite an epoch that a producer states. The CRC does not cover it.
        bytes[field::LEADER_EPOCH..field::MAGIC].fill(0);
        bytes
    }

    pub(super) fn refused(&self, cx: &mut Context<'_>, partition: PartitionId, code: i16) {
        let label = Label {
            number: self.first,
            attempt: self.attempt,
        };
        cx.judge.refusals.record(partition, label, code);
    }

    pub(super) fn acknowledged(
        &self,
        cx: &mut Context<'_>,
        partition: PartitionId,
        base: u64,
    ) -> Result<(), Violation> {
        let Batch { first, count, .. } = *self;
        tracing::debug!(from = cx.node.0, %partition, base, first, "acknowledged");
        cx.judge.acknowledged(partition, base, first, count)?;
        cx.judge.deletions.of(partition).produced(base + count);
        cx.summary.acknowledged += count;
        Ok(())
    }
}

/// Records that are numbered in the order of their offsets.
pub(super) struct Numbered {
    /// The number of the first record that is not acknowledged.
    next: u64,
    batch: Option<Batch>,
}

impl Numbered {
    pub(super) fn starting_at(next: u64) -> Numbered {
        Numbered { next, batch: None }
    }
}

impl Workload for Numbered {
    fn pending(&self) -> Option<u64> {
        self.batch.as_ref().map(|_| self.next)
    }

    fn refused(&self, cx: &mut Context<'_>, partition: PartitionId, code: i16) {
        if let Some(batch) = self.batch {
            batch.refused(cx, partition, code);
        }
    }

    fn begin(&mut self, cx: &mut Context<'_>, session: &Session, id: i64) {
        let count = cx.rng.between(1, 4) * (1 + cx.judge.extra_records);
        self.batch = Some(Batch::new(self.next, count, id, session.sequence));
    }

    fn next_attempt(&mut self) -> Option<Vec<u8>> {
        self.batch.as_mut().map(Batch::next_attempt)
    }

    fn acknowledged(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut Session,
        base: u64,
    ) -> Result<Next, Violation> {
        let batch = self.batch.take().expect("it waits for this response");
        batch.acknowledged(cx, session.partition, base)?;
        session.sequence += batch.count as i32;
        self.next += batch.count;
        if !cx.plain && cx.rng.odds(1, 60) {
            session.id = None;
        }
        Ok(Next::Continue)
    }
}
